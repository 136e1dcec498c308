# SPDX-License-Identifier: Apache-2.0
"""The command line behind a forwarded port. test_clients.py has the same for the client packages."""

import re

from harness import process, settings
from harness.case import Case, main
from harness.cluster import STEADY, until


class BehindAForwardedPort(Case):
    """The client can reach one follower, but none of the addresses that the cluster advertises."""

    def setUp(self):
        super().setUp()
        cluster = self.cluster(nodes=3)
        cluster.advertise_closed_ports()
        cluster.start()
        self.follower = cluster.followers(cluster.settled())[0]

    def test_a_stream_is_forwarded_in_order(self):
        lines = "".join(f"append log {number}.\n" for number in range(300)) + "get log\n"
        seconds = settings.timeout(30)  # each command waits for the flushes of all commands before it
        code, out, err = process.run(
            [settings.PROGRAM, "propose", "-", "--to", self.follower.client_endpoint, "--timeout", f"{seconds}s"],
            seconds=seconds,
            stdin=lines.encode(),
        )
        self.assertEqual(code, 0, err)
        self.assertEqual(out.splitlines()[-1], "".join(f"{number}." for number in range(300)))

    def test_status_shows_what_the_follower_knows(self):
        wanted = r"(?m)^n\d has led for .*\. Any 1 of the 3 nodes may fail"
        command = [settings.PROGRAM, "status", "--to", self.follower.client_endpoint]
        found = until(
            lambda: (done := process.run(command))[0] == 0 and re.search(wanted, done[1]), settings.timeout(30), wanted
        )
        self.assertNotIn("does not answer", found.string)


class BesideAnotherCluster(Case):
    def test_the_cluster_at_the_advertised_address_serves_no_request(self):  # C15
        def lockstep(*words, stdin=b"", variables=None):
            timeout = f"{settings.timeout(30)}s"
            command = [settings.PROGRAM, *words, "--to", follower.client_endpoint, "--timeout", timeout]
            code, out, err = process.run(command, seconds=settings.timeout(40), environment=variables, stdin=stdin)
            self.assertEqual(code, 0, err)
            return out.split()

        stranger = self.cluster(nodes=1, directory=f"{self.directory}/other").start().settled()
        stranger.write(b"put count 100")

        cluster = self.cluster(nodes=3, sections=STEADY)
        leader, follower, _ = cluster.nodes
        cluster.config.write_text(cluster.config.read_text().replace(leader.client_endpoint, stranger.client_endpoint))
        leader.environment["LOCKSTEP_LISTEN_CLIENT"] = leader.client_endpoint
        for node in cluster.nodes:
            node.start(bootstrap=node is follower)
        cluster.settled()
        cluster.hand_over(leader)

        self.assertEqual(lockstep("propose", "incr count 1"), ["1"])
        self.assertEqual(lockstep("propose", "-", stdin=b"incr count 1\n" * 2), ["2", "3"])
        self.assertEqual(lockstep("query", "get count"), ["3"])

        required = {"LOCKSTEP_CLUSTER_ID": f"{leader.status_now().cluster_id:016x}"}
        self.assertEqual(lockstep("propose", "incr count 1", variables=required), ["4"])
        self.assertEqual(lockstep("propose", "-", stdin=b"incr count 1\n", variables=required), ["5"])
        self.assertEqual(stranger.read(b"get count").reply, b"100")


if __name__ == "__main__":
    main()
