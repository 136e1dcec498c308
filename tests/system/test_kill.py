# SPDX-License-Identifier: Apache-2.0
"""kill -9 of leaders and followers under load, and restarts: nothing acknowledged is lost, nothing is applied twice.

How long until a command that was sent after the kill is acknowledged is measured and printed, not asserted.
"""

import statistics
import time

from harness import settings
from harness.case import Case, main, say
from harness.cluster import until

ROUNDS = settings.by_length(1, 2, 20)
KILLS = settings.by_length(2, 4, 200)


class Kills:
    nodes, path, sections = 3, "shared memory", {}

    def test_nothing_acknowledged_is_lost_when_leader_and_followers_are_killed(self):
        cluster = self.cluster(nodes=self.nodes, sections=self.sections).start()
        cluster.leader()
        times = {"leader": [], "follower": []}
        with self.load(cluster) as load:
            for number in range(ROUNDS):
                for role in ("leader", "follower"):
                    seconds = self.kill(cluster, load, role)
                    times[role].append(seconds)
                    say(f"round {number + 1}/{ROUNDS}: {role} killed, writable again after {seconds * 1e3:.0f} ms")
            if self.nodes == 5:
                self.kill(cluster, load, "leader", count=2)
            load.wait_reads(20)
        for role, seconds in times.items():
            say(
                f"{self.nodes} nodes, {role} killed {len(seconds)} times: writable again after median "
                f"{statistics.median(seconds) * 1e3:.0f} ms, max {max(seconds) * 1e3:.0f} ms"
            )
        say(f"at most {load.in_flight_max} in flight")
        self.judge(cluster, load)

    def kill(self, cluster, load, role, count=1):
        leader = cluster.leader()
        victims = self.random.sample(cluster.followers(leader), count)
        if role == "leader":
            victims[0] = leader
        time.sleep(self.random.uniform(0, 0.1))
        load.wait_in_flight()
        killed = time.monotonic()
        for victim in victims:
            victim.kill()
        dead = time.monotonic()  # a victim may have answered commands sent before now
        seconds = load.wait_writable(dead) + dead - killed
        load.wait_acknowledged(200)
        cluster.start()
        goal = cluster.leader().status_now().commit_index
        until(
            lambda: all((s := victim.status()) is not None and s.applied_index >= goal for victim in victims),
            settings.timeout(30),
            lambda: f"the victims have caught up with index {goal}\n{cluster.tails()}",
        )
        cluster.wait_paths(lambda leader, name: "tcp" if settings.SHARED_MEMORY == "off" else self.path)
        return seconds


class KillsOfThree(Kills, Case):
    nodes = 3


class KillsOfFive(Kills, Case):
    nodes, path, sections = 5, "tcp", {"transport": {"shared_memory": "off"}}


class KillLoop:
    """Kills random sets of nodes at random moments, also during a start.

    A small journal forces laps and relocations.
    """

    nodes = 1

    def test_what_was_acknowledged_outlives_a_loop_of_kills(self):
        cluster = self.cluster(nodes=self.nodes, ring=8 << 20)
        cluster.start()
        cluster.leader()
        with self.load(cluster, bytes_max=8192) as load:
            for number in range(KILLS):
                load.wait_acknowledged(self.random.randrange(1, 400))
                victims = self.random.sample(cluster.nodes, self.random.randint(1, self.nodes))
                for _ in range(1 + number % 3):  # the second and the third kill meet the start
                    for victim in victims:
                        victim.kill()
                    cluster.start()
                    time.sleep(self.random.uniform(0, 0.1))
            load.wait_writable(time.monotonic())
            say(f"{self.nodes} nodes: {KILLS} rounds of kills; {load.acknowledged} acknowledged")
        self.judge(cluster, load)


class OneInALoop(KillLoop, Case):
    """A single node has no peer that could restore lost data."""

    nodes = 1


class ThreeInALoop(KillLoop, Case):
    nodes = 3


if __name__ == "__main__":
    main()
