# SPDX-License-Identifier: Apache-2.0
"""SIGSTOP: a process is paused, is deposed, and resumes with outdated state."""
import threading
import time

import grpc

from harness import api, settings
from harness.api import Client, pb
from harness.case import Case, main, say
from harness.cluster import until
from harness.history import Command
from harness.load import Load

ROUNDS = settings.by_length(1, 1, 10)


class Pauses(Case):
    def test_a_stopped_leader_is_deposed_and_loses_nothing_when_it_goes_on(self):
        cluster = self.cluster(nodes=3).start()
        cluster.leader()
        with self.load(cluster) as load:
            for number in range(ROUNDS):
                leader = cluster.leader()
                load.wait_in_flight()
                leader.pause()
                stopped = time.monotonic()
                seconds = load.wait_writable(stopped)
                say(f"round {number + 1}/{ROUNDS}: leader stopped, writable again after {seconds * 1e3:.0f} ms")
                others = [n for n in cluster.nodes if n is not leader]
                term = cluster.leader(among=others).status_now().term
                load.wait_acknowledged(200)
                leader.resume()
                until(lambda: (s := leader.status()) is not None and s.term >= term, settings.timeout(30),
                      f"{leader.name} learns of term {term}")
                load.wait_reads(20)
        self.judge(cluster, load)

    def test_a_follower_that_the_ring_has_lapped_several_times_catches_up_from_the_log(self):
        cluster = self.cluster(nodes=3, ring=8 << 20, journal=32 << 20).start()
        follower = cluster.followers(cluster.settled())[0]
        follower.pause()
        with Load([n.client_endpoint for n in cluster.nodes if n is not follower], self.seed(), per_message=2,
                  bytes_min=100 << 10, bytes_max=200 << 10) as load:
            goal = settings.by_length(20 << 20, 40 << 20, 200 << 20)
            while sum(len(c.payload) for c in load.commands if c.outcome == api.APPLIED) < goal:
                load.wait_acknowledged(50)
            after = max(c.index for c in load.commands)
            follower.resume()
            began = time.monotonic()
            until(lambda: (s := follower.status()) is not None and s.applied_index >= after, settings.timeout(60),
                  lambda: f"{follower.name} has caught up\n{cluster.tails()}")
            say(f"caught up with index {after} after {time.monotonic() - began:.2f} s, under load")
        self.judge(cluster, load)

    def test_a_deposed_leader_that_wakes_up_shows_no_stale_read_and_acknowledges_nothing_of_its_own(self):
        """Commands and reads wait in the paused leader's sockets while the other nodes go on."""
        cluster = self.cluster(nodes=3).start()
        old = cluster.leader()
        late = Command(b"put late 1", time.monotonic())
        answers, threads = {}, []

        def ask(name, call):
            try:
                answers[name] = call()
            except grpc.RpcError as error:
                answers[name] = error
        with Client(old.client_endpoint) as client:
            api.again(lambda: client.propose(b"put k before"))
            old.pause()
            new = cluster.leader(among=[n for n in cluster.nodes if n is not old])
            index = new.write(b"put k after").index
            for name, call in (("read", lambda: client.query(b"get k", forward=False)),
                               ("write", lambda: client.propose(late.payload, forward=False))):
                threads.append(threading.Thread(target=ask, args=(name, call)))
                threads[-1].start()
            time.sleep(0.5)  # lets the requests reach the paused leader's sockets
            old.resume()
            for thread in threads:
                thread.join()
        read, write = answers["read"], answers["write"]
        say(f"read: {read!r}"[:300])
        say(f"write: {write!r}"[:300])
        if isinstance(read, pb.QueryResponse):
            self.assertEqual(read.reply, b"after")
            self.assertGreaterEqual(read.index, index)
        if isinstance(write, pb.ProposeResponse):
            self.assertGreater(write.index, index, "acknowledged below what the new leader had acknowledged")
        cluster.wait_equal()
        cluster.stop()
        count = sum(c.payload == late.payload for c in cluster["n1"].dump())
        if isinstance(write, pb.ProposeResponse):
            self.assertEqual(count, 1)
        elif api.fate(write) == api.NOT_APPENDED:
            self.assertEqual(count, 0)
        self.assertLessEqual(count, 1)


if __name__ == "__main__":
    main()
