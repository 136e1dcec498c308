# SPDX-License-Identifier: Apache-2.0
"""Truncates the journal of a killed node. That node must not vote, but a last survivor keeps its ways out."""

import json
import os
import shutil

from harness import process, settings
from harness.case import Case, main

PAGE = 4096


def lockstep(*words):
    return process.run([settings.PROGRAM, *words], seconds=settings.timeout(60))


def truncate_journal(node, pages):
    """Remove the last pages that hold frames, and the zeros after them."""
    path = node.data / "journal"
    used_pages = -(-len(path.read_bytes().rstrip(b"\0")) // PAGE)
    os.truncate(path, (used_pages - pages) * PAGE)


class TruncatedJournal(Case):
    def directory_check(self, node):
        _, out, _ = lockstep("config", "check", "--config", node.config, "--node", node.name, "-o", "json")
        return next(check["result"] for check in json.loads(out)["checks"] if check["name"] == "directory")

    def test_the_node_forms_no_majority_with_a_member_that_missed_the_commands(self):
        cluster = self.cluster(nodes=3, ring=8 << 20).start()
        leader = cluster.settled()
        victim, absent = cluster.followers(leader)
        absent.kill()
        for number in range(10):
            leader.write(b"put last %d" % number)
        victim.kill()
        leader.kill()

        self.assertEqual(self.directory_check(victim), "ok")
        truncate_journal(victim, pages=6)
        self.assertEqual(self.directory_check(victim), "failed")
        code, _, errors = lockstep("inspect", "--verify", victim.data)
        self.assertEqual(code, 7)
        self.assertIn("journal: was truncated", errors)

        absent.start()
        victim.start()
        self.assertEqual(victim.wait_exit(), 7, victim.tail())
        self.assertRegex(victim.tail(), r"(?s)journal was truncated.*member replace")

        leader.start()
        self.assertEqual(cluster.leader(among=[leader, absent]).read(b"get last").reply, b"9")

    def test_a_last_survivor_is_backed_up_and_recovered(self):
        cluster = self.cluster(nodes=1, ring=8 << 20).start()
        node, backup = cluster.leader(), cluster.directory / "backup"
        node.write(b"put kept yes")
        for number in range(10):
            node.write(b"put last %d" % number)
        node.kill()
        truncate_journal(node, pages=3)

        create = ("backup", "create", node.data, "--to", backup)
        code, _, errors = lockstep(*create)
        self.assertEqual((code, backup.exists()), (7, False))
        self.assertIn("add --stale", errors)

        code, out, errors = lockstep(*create, "--stale", "-o", "json")
        self.assertEqual(code, 0, errors)
        made = json.loads(out)
        self.assertTrue(made["tail_lost"])
        self.assertIn(f"acknowledged commands after entry {made['last']} may be lost", errors)

        own = ("--config", cluster.config, "--node", node.name)
        code, out, errors = lockstep("recover", *own, "--confirm", made["cluster"])
        self.assertEqual(code, 0, errors)
        self.assertRegex(out, rf"(?s)every entry after {made['last']} .*journal was truncated")
        node.start()
        self.assertEqual(cluster.leader().read(b"get kept").reply, b"yes")

        node.terminate()
        shutil.rmtree(node.data)
        self.assertEqual(lockstep("backup", "restore", backup, *own)[0], 0)
        node.start()
        self.assertEqual(cluster.leader().read(b"get kept").reply, b"yes")


if __name__ == "__main__":
    main()
