# SPDX-License-Identifier: Apache-2.0
"""raft.lease_reads on the real clock, which goes on while a process is stopped. V6 detects stale reads.
tests/unit/server/node/replication/test_leases.c has the partitions and the drifting clocks."""
import time

from harness import settings
from harness.api import CALL_SECONDS, pb
from harness.case import Case, main
from harness.history import REGISTER, Read

ROUNDS = settings.by_length(1, 2, 10)


class Leases(Case):
    def test_a_leader_that_was_stopped_answers_no_stale_read(self):
        """Reads wait in the paused leader's sockets. On resuming, the leader must see that the lease has expired."""
        cluster = self.cluster(sections={"raft": {"lease_reads": True}}).start()
        query = pb.QueryRequest(query=b"get " + REGISTER)
        with self.load(cluster) as load:
            for _ in range(ROUNDS):
                load.wait_in_flight()
                leader = cluster.leader()
                leader.pause()
                load.wait_writable(time.monotonic())
                began = time.monotonic()
                asked = [leader.client.lockstep.Query.future(query, timeout=CALL_SECONDS) for _ in range(64)]
                load.wait_acknowledged(100)  # meanwhile the requests reach the socket
                leader.resume()
                load.reads += [Read(began, time.monotonic(), call.result()) for call in asked if call.exception() is None]
                load.wait_reads(10)
        self.judge(cluster, load)


if __name__ == "__main__":
    main()
