# SPDX-License-Identifier: Apache-2.0
"""A rolling restart raises the limits. R10: a command too large for any one ring is refused, and nothing stops."""

import re

import grpc

from harness import settings
from harness.api import is_passing
from harness.case import Case, main
from harness.cluster import until

OLD = {"ring": "8MiB"}
NEW = {"ring": "16MiB", "command": "3MiB"}
LARGE = b"put large " + b"x" * 2_500_000


class Limits(Case):
    def set(self, cluster, limits):
        """Set the limits for nodes that start from now on."""
        cluster.sections["limits"] = dict(limits)
        cluster.write_config()

    def refusal(self, node):
        """Propose LARGE at a leader. Returns the reason of a refusal; "" if the command was accepted; None if the node
        does not lead. kv's reply is ignored: kv rejects values this long."""
        try:
            node.client.propose(LARGE, forward=False)
            return ""
        except grpc.RpcError as error:
            if is_passing(error):
                return None
            self.assertEqual(error.code(), grpc.StatusCode.INVALID_ARGUMENT)
            return error.details()

    def test_larger_commands_are_taken_once_all_nodes_have_the_new_limits(self):
        cluster = self.cluster(nodes=3, sections={"limits": OLD}).start()
        cluster.settled()
        self.set(cluster, NEW)
        first = cluster.nodes[0]

        def first_names_the_smaller_ring():
            cluster.hand_over(first)
            reason = self.refusal(first)
            self.assertNotEqual(reason, "", "a command was accepted that a member's ring cannot hold")
            return (
                reason
                and re.search("limit of 2097056 bytes: .*n[23] has 8MiB, this node 16MiB", reason)
                and re.search("n[23] has 8MiB", str(first.warnings()))
            )

        for node in cluster.nodes:
            self.assertEqual(node.terminate(), 0)
            node.start()
            cluster.wait_equal()
            if node is not cluster.nodes[-1]:
                until(first_names_the_smaller_ring, settings.timeout(30), cluster.tails)
                self.assertEqual(first.write(b"put small x").code, 0)
        until(
            lambda: self.refusal(cluster.leader()) == "",
            settings.timeout(30),
            "the leader finds that all members have space",
        )
        cluster.wait_equal()
        until(lambda: not any(node.warnings() for node in cluster.nodes), settings.timeout(30), cluster.tails)

        # Lowering the limits again is refused, and changes nothing.
        self.set(cluster, OLD)
        self.assertEqual(first.terminate(), 0)
        first.start()
        self.assertEqual(first.wait_exit(), 2)
        self.assertIn("at least 16MiB, and limits.ring is 8MiB\n  set it to 16MiB or more", first.output.read_text())
        self.set(cluster, NEW)
        first.start()
        cluster.wait_equal()


if __name__ == "__main__":
    main()
