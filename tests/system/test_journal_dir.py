# SPDX-License-Identifier: Apache-2.0
"""storage.journal_dir: each node's journal is in a separate folder on another disk. A missing or foreign folder is
named and refused, and nothing is changed. A node that has lost its journal must be replaced."""

import shutil
import zlib

from harness import process, settings
from harness.case import Case, main
from harness.cluster import free_port, until


class JournalDir(Case):
    def make(self, nodes=3):
        cluster = self.cluster(
            nodes=nodes, ring=8 << 20, sections={"storage": {"journal_dir": f"{self.directory}/journals"}}
        )
        self.journals = cluster.directory / "journals"
        self.journals.mkdir()
        cluster.start().leader().write(b"put key value")
        cluster.wait_equal()
        return cluster

    def values(self, cluster):
        cluster.wait_equal(60)
        self.assertEqual(cluster.leader().read(b"get key").reply, b"value")

    def contents(self, node):
        """Hash the files in the node's data and journal folders, except the lock files."""
        return {
            str(path): zlib.crc32(path.read_bytes()) if path.is_file() else None
            for folder in (node.data, self.journals / node.name)
            for path in sorted(folder.rglob("*"))
            if not path.name.endswith("lock")
        }

    def refused(self, node, code, *words):
        before = self.contents(node)
        node.output.write_bytes(b"")
        node.start()
        self.assertEqual(node.wait_exit(), code, node.tail())
        for word in words:
            self.assertIn(word, node.output.read_text())
        self.assertEqual(self.contents(node), before)

    def test_killed_nodes_need_their_journals_and_change_no_wrong_or_missing_folder(self):
        cluster = self.make()
        one, other, _ = cluster.nodes
        own, others = self.journals / one.name, self.journals / other.name
        for node in cluster.nodes:
            node.kill()
            self.assertTrue((self.journals / node.name / "journal").exists())
            self.assertFalse((node.data / "journal").exists())
        own.rename(self.journals / "kept")
        self.refused(one, 1, str(own), "mount its disk, or correct journal_dir")
        self.assertFalse(own.exists())
        self.journals.rename(cluster.directory / "unmounted")  # as if the disk were not mounted
        one.output.write_bytes(b"")
        one.start()
        self.assertEqual(one.wait_exit(), 1, one.tail())
        self.assertIn(f"journal directory {own}: cannot be created", one.output.read_text())
        self.assertFalse(self.journals.exists())
        (cluster.directory / "unmounted").rename(self.journals)
        shutil.copytree(others, own)
        self.refused(one, 1, str(own), "belongs to another directory")
        shutil.rmtree(own)
        (self.journals / "kept").rename(own)
        cluster.start()
        self.values(cluster)

    def test_two_copies_of_a_directory_do_not_share_its_journal(self):
        cluster = self.make(nodes=1)
        [one] = cluster.nodes
        one.terminate()
        copy = cluster.directory / "copy"
        shutil.copytree(one.data, copy)
        one.start()
        one.status_now()
        config = cluster.directory / "copy.toml"
        text = cluster.config.read_text().replace(f'data = "{one.name}"', 'data = "copy"')
        for endpoint in (one.client_endpoint, one.peer_endpoint):
            text = text.replace(endpoint, f"127.0.0.1:{free_port()}")
        config.write_text(text)
        code, _, errors = process.run(
            [settings.PROGRAM, "serve", "--config", config, "--node", one.name], seconds=settings.timeout(30)
        )
        self.assertEqual(code, 1, errors)
        self.assertIn("is in use by another process, which runs in a copy of this directory", errors)
        self.values(cluster)

    def test_a_node_whose_journal_is_lost_is_replaced(self):
        cluster = self.make()
        lost = cluster.followers(cluster.leader())[0]
        lost.kill()
        shutil.rmtree(self.journals / lost.name)
        self.refused(lost, 1, "if the journal is lost, give the node an empty directory", "member replace")
        shutil.rmtree(lost.data)  # as the error message advises
        (self.journals / lost.name).mkdir()
        left = self.journals / lost.name / "journal"
        shutil.copy(self.journals / cluster.running()[0].name / "journal", left)  # a stray journal without a store
        before = left.read_bytes()
        lost.start()
        self.assertEqual(lost.wait_exit(), 1, lost.tail())
        self.assertIn(f"{left}: already exists", lost.output.read_text())
        self.assertEqual(left.read_bytes(), before)
        left.unlink()
        lost.start()
        until(
            lambda: f"lockstep member replace {lost.name} --client" in lost.output.read_text(),
            settings.timeout(30),
            lost.tail,
        )
        code, out, errors = cluster.member("replace", lost.name)
        self.assertEqual(code, 0, f"{out}{errors}\n{cluster.tails()}")
        self.assertTrue((self.journals / lost.name / "journal").exists())
        self.values(cluster)


if __name__ == "__main__":
    main()
