# SPDX-License-Identifier: Apache-2.0
"""A node's data directory is replaced by an older copy. The peers know of the node's later promises, so the node exits
with code 7 before taking part. The test then replaces the node as the error message advises."""
import shutil

from harness import settings
from harness.case import Case, main
from harness.cluster import STEADY, until


class Copies(Case):
    def make(self):
        cluster = self.cluster(nodes=3, sections=STEADY).start()
        leader = cluster.leader()
        leader.write(b"put before 1")
        return cluster, leader, cluster.followers(leader)[0]

    def put_back(self, node, copy):
        shutil.rmtree(node.data)
        copy.rename(node.data)

    def ends_and_is_replaced(self, cluster, node):
        for attempt in range(3):  # each start raises the copy's counter, even above the value that the peers saw
            if attempt == 1:  # restarted peers forget the node's past, so the directory must record the refusal
                for other in cluster.nodes:
                    if other is not node:
                        other.terminate()
                        other.start()
                cluster.leader()
            node.output.write_bytes(b"")
            node.start()
            self.assertEqual(node.wait_exit(), 7, node.tail())
            self.assertIn("this directory is an older copy", node.output.read_text())
            self.assertIn("give the node an empty directory and run member replace", node.output.read_text())
        shutil.rmtree(node.data)
        node.start()
        until(lambda: b"no voter" in node.output.read_bytes(), settings.patience(30), node.tail)
        code, out, errors = cluster.member("replace", node.name)
        self.assertEqual(code, 0, f"{out}{errors}\n{cluster.tails()}")
        self.assertEqual(cluster.leader().read(b"get account").reply, b"100")
        cluster.wait_equal(settings.patience(60))

    def test_a_copy_from_before_the_last_start_ends(self):
        cluster, leader, node = self.make()
        copy = cluster.directory / "copy"
        node.terminate()
        shutil.copytree(node.data, copy)
        node.start()
        cluster.wait_equal()
        leader.write(b"put account 100")
        node.terminate()
        self.put_back(node, copy)
        self.ends_and_is_replaced(cluster, node)

    def test_a_copy_of_the_running_node_that_lacks_what_it_acknowledged_ends(self):
        cluster, leader, node = self.make()
        other = next(one for one in cluster.followers(leader) if one is not node)
        copy = cluster.directory / "copy"
        node.pause()
        shutil.copytree(node.data, copy)
        node.resume()
        other.pause()  # so that the commit needs the acknowledgement of `node`
        leader.write(b"put account 100")
        other.resume()
        node.kill()
        self.put_back(node, copy)
        self.ends_and_is_replaced(cluster, node)


if __name__ == "__main__":
    main()
