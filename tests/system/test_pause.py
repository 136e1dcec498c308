# SPDX-License-Identifier: Apache-2.0
"""SIGSTOP: a process is paused, is deposed, and resumes with outdated state."""

import time

from harness import api, settings
from harness.api import CALL_SECONDS, pb
from harness.case import Case, main, say
from harness.cluster import until
from harness.history import REGISTER, Read
from harness.load import Load

ROUNDS = settings.by_length(1, 1, 10)


class Pauses(Case):
    def stop_leaders(self, lease_reads):
        """Commands and reads wait in the stopped leader's sockets while the other nodes go on.

        V6 detects a stale read.
        """
        cluster = self.cluster(sections={"raft": {"lease_reads": lease_reads}}).start()
        query = pb.QueryRequest(query=b"get " + REGISTER)
        with self.load(cluster) as load:
            for number in range(ROUNDS):
                load.wait_in_flight()
                leader = cluster.leader()
                leader.pause()
                seconds = load.wait_writable(time.monotonic())
                say(f"round {number + 1}/{ROUNDS}: leader stopped, writable again after {seconds * 1e3:.0f} ms")
                term = cluster.leader(among=cluster.followers(leader)).status_now().term
                began = time.monotonic()
                asked = [leader.client.lockstep.Query.future(query, timeout=CALL_SECONDS) for _ in range(64)]
                load.wait_acknowledged(200)  # meanwhile the requests reach the socket
                leader.resume()
                load.reads += [
                    Read(began, time.monotonic(), call.result()) for call in asked if call.exception() is None
                ]
                until(
                    lambda: (s := leader.status()) is not None and s.term >= term,
                    settings.timeout(30),
                    f"{leader.name} learns of term {term}",
                )
                cluster.wait_paths(lambda leader, name: "tcp" if settings.SHARED_MEMORY == "off" else "shared memory")
                load.wait_reads(20)
        self.judge(cluster, load)

    def test_a_stopped_leader_is_deposed_and_neither_loses_a_command_nor_answers_a_stale_read(self):
        self.stop_leaders(lease_reads=False)

    def test_a_lease_expires_while_its_leader_is_stopped(self):
        self.stop_leaders(lease_reads=True)

    def test_a_follower_that_the_ring_has_lapped_several_times_catches_up_from_the_log(self):
        cluster = self.cluster(nodes=3, ring=8 << 20).start()
        follower = cluster.followers(cluster.settled())[0]
        follower.pause()
        with Load(
            [n.client_endpoint for n in cluster.nodes if n is not follower],
            self.seed(),
            per_message=2,
            bytes_min=100 << 10,
            bytes_max=200 << 10,
        ) as load:
            goal = settings.by_length(20 << 20, 20 << 20, 200 << 20)
            while sum(len(c.payload) for c in load.commands if c.outcome == api.APPLIED) < goal:
                load.wait_acknowledged(50)
            after = max(c.index for c in load.commands)
            follower.resume()
            began = time.monotonic()
            until(
                lambda: (s := follower.status()) is not None and s.applied_index >= after,
                settings.timeout(60),
                lambda: f"{follower.name} has caught up\n{cluster.tails()}",
            )
            say(f"caught up with index {after} after {time.monotonic() - began:.2f} s, under load")
        self.judge(cluster, load)


if __name__ == "__main__":
    main()
