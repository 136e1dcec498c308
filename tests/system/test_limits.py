# SPDX-License-Identifier: Apache-2.0
"""A rolling restart raises the limits. R10: a command too large for any one ring is refused, and nothing stops."""
import grpc

from harness.case import Case, main
from harness.cluster import until

OLD = {"ring": "8MiB"}
NEW = {"ring": "16MiB", "block": "4MiB", "command": "3MiB", "grpc_message": "8MiB"}
LARGE = b"put large " + b"x" * 2_500_000


class Limits(Case):
    def set(self, cluster, limits):
        """Set the limits for nodes that start from now on."""
        cluster.sections["limits"] = dict(limits)
        cluster.write_config()

    def taken(self, cluster, command):
        """Return whether the cluster accepted the command. kv's reply is ignored: kv rejects values this long."""
        try:
            cluster.leader().write(command)
            return True
        except grpc.RpcError as error:
            self.assertEqual(error.code(), grpc.StatusCode.INVALID_ARGUMENT)
            return False

    def test_larger_commands_are_taken_once_all_nodes_have_the_new_limits(self):
        cluster = self.cluster(nodes=3, sections={"limits": OLD}).start()
        cluster.leader()
        self.set(cluster, NEW)
        first = cluster.nodes[0]
        for node in cluster.nodes:
            self.assertEqual(node.terminate(), 0)
            node.start()
            cluster.wait_equal()
            if node is cluster.nodes[-1]:
                break
            cluster.hand_over(first)
            with self.assertRaises(grpc.RpcError) as refused:
                first.write(LARGE)
            self.assertEqual(refused.exception.code(), grpc.StatusCode.INVALID_ARGUMENT)
            self.assertRegex(refused.exception.details(), "limit of 2097056 bytes: .*n[23] has 8MiB, this node 16MiB")
            self.assertRegex(" ".join(first.status_now().warnings), "n[23] has 8MiB")
            self.assertTrue(self.taken(cluster, b"put small x"))
        until(lambda: self.taken(cluster, LARGE), 20, "the leader finds that all members have room")
        cluster.wait_equal()
        self.assertEqual([w for node in cluster.nodes for w in node.status_now().warnings], [])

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
