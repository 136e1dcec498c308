# SPDX-License-Identifier: Apache-2.0
"""Corrupts the files of one of three nodes.

A start must repair the corruption from the peers or report it, and never serve corrupt data. LOCKSTEP_FULL=1 runs a
thousand cases. A start must also refuse an older copy of the whole directory. A running node must survive corruption of
its data.mdb, or name it and exit with 7.
"""

import contextlib
import shutil
import struct

import grpc

from harness import settings
from harness.case import Case, main, say
from harness.cluster import until

PAGE = 4096
ENTRY_MAGIC = b"LSLK"
FILES = ("journal", "data.mdb", "identity", "boot")


def lmdb_targets(content):
    """The byte ranges of data.mdb that are in use, by their kind. storage/log/kv_lmdb_check.c describes the layout."""
    (page_bytes,) = struct.unpack_from("<I", content, 40)
    targets = {"meta page": [(0, 152), (page_bytes, 152)]}

    def walk(tree, number):
        if number == 2**64 - 1:
            return
        page = number * page_bytes
        flags, lower = struct.unpack_from("<HH", content, page + 10)
        targets.setdefault(f"page header of {tree}", []).append((page, lower))

        for (offset,) in struct.iter_unpack("<H", content[page + 16 : page + lower]):
            node = page + offset
            size, node_flags, key_bytes = struct.unpack_from("<IHH", content, node)
            value = node + 8 + key_bytes
            targets.setdefault(f"node of {tree}", []).append((node, 8 + key_bytes))
            if flags & 1:  # a branch, whose size field is a page number
                walk(tree, size)
            elif node_flags & 1:  # the value has pages of its own
                (first,) = struct.unpack_from("<Q", content, value)
                targets.setdefault(f"overflow page of {tree}", []).extend([(value, 8), (first * page_bytes, 80)])
            else:
                targets.setdefault(f"value of {tree}", []).append((value, size))
                if node_flags & 2:  # the value is a table
                    walk(content[node + 8 : value].decode(), *struct.unpack_from("<Q", content, value + 40))

    meta = max(0, page_bytes, key=lambda at: struct.unpack_from("<Q", content, at + 144))
    walk("the free list", *struct.unpack_from("<Q", content, meta + 80))
    walk("the tables", *struct.unpack_from("<Q", content, meta + 128))
    return targets


class RunningNode(Case):
    def setUp(self):
        super().setUp()
        self.nodes = self.cluster(nodes=1, ring=8 << 20, sections={"storage": {"snapshot_after": "64KiB"}}).start()
        self.node = self.nodes.leader()
        self.compact()
        for _ in range(12):  # several pages of entries
            self.node.write(b"put k " + b"x" * 1000)
        self.node.terminate()
        self.copy = shutil.copytree(self.node.data, self.nodes.directory / "copy")

    def compact(self):
        """Write until two more snapshots have shortened the log, or the node has exited."""

        def snapshots():
            return self.node.output.read_text(errors="replace").count("snapshot: index")

        def step():
            with contextlib.suppress(grpc.RpcError):  # the node may exit at any moment
                for _ in range(30):
                    self.node.client.propose(b"put k " + b"x" * self.random.choice((1000, 1000, 1000, 5000)))
            return not self.node.running() or snapshots() >= goal

        goal = snapshots() + 2
        until(step, settings.timeout(30), self.node.tail)

    def survive(self, choose):
        """Let choose(targets, content) return an offset and the bytes to write there. Returns the exit code."""
        node = self.node
        shutil.rmtree(node.data)
        shutil.copytree(self.copy, node.data)
        node.output.write_bytes(b"")
        node.start()
        self.nodes.leader()

        node.pause()
        with open(node.data / "data.mdb", "r+b") as file:
            content = file.read()
            offset, garbage = choose(lmdb_targets(content), content)
            file.seek(offset)
            file.write(garbage)
        node.resume()

        self.compact()
        code = node.terminate() if node.running() else node.wait_exit()
        text = node.output.read_text(errors="replace")
        self.assertIn(code, (0, 7), text)
        self.assertNotRegex(text, "machine.* failed|halted|disk is full")
        if code == 7:
            self.assertRegex(text, r"data\.mdb is corrupt|corrupt.* in data\.mdb")
        return code

    def test_corruption_anywhere_in_data_mdb_is_survived_or_named(self):
        def choose(targets, content):
            kind = self.random.choice(sorted(targets))
            start, count = self.random.choice(targets[kind])
            offset = start + self.random.randrange(count)
            flipped = bytes([content[offset] ^ 1 << self.random.randrange(8)])
            garbage = self.random.choice(
                (flipped, flipped, self.random.randbytes(8), self.random.randbytes(512), bytes(512))
            )
            say(f"{len(garbage)} bytes at byte {offset - start} of a {kind}")
            return offset, garbage

        codes = [self.survive(choose) for _ in range(settings.by_length(1, 2, 500))]
        say(f"{codes.count(0)} survived, {codes.count(7)} named")

    def test_a_page_that_makes_lmdb_abort_is_named(self):
        def choose(targets, _):
            oldest_leaf, _ = targets["page header of t1"][1]
            return oldest_leaf + 10, struct.pack("<HH", 1, 18)  # a branch with a single child

        self.assertEqual(self.survive(choose), 7)


class Corruption(Case):
    def begin(self, commands):
        """Run some load on a cluster, kill one node, and copy that node's directory."""
        cluster = self.cluster(nodes=3, ring=8 << 20)
        cluster.start()
        cluster.leader()
        with self.load(cluster, bytes_max=2000) as load:
            load.wait_acknowledged(commands)
        cluster.wait_equal()
        node = cluster.followers(cluster.leader())[0]
        until(lambda: ENTRY_MAGIC in (node.data / "data.mdb").read_bytes(), settings.timeout(30), "entries in the log")
        until(lambda: node.metric("stored_index") > 0, settings.timeout(30), "their transaction is committed")
        node.kill()
        copy = cluster.directory / "copy"
        shutil.copytree(node.data, copy)
        return cluster, load, node, copy

    def corrupt(self, node):
        """Corrupt one bit, sector or page in the written part of one file."""
        name = self.random.choices(FILES, weights=(60, 60, 2, 2))[0]
        path = node.data / name
        content = bytearray(path.read_bytes())
        used = len(content.rstrip(b"\0")) or 1
        at, kind = self.random.randrange(used), self.random.choice(("bit", "bit", "sector", "page"))
        if kind == "bit":
            content[at] ^= 1 << self.random.randrange(8)
        else:
            size = 512 if kind == "sector" else PAGE
            at -= at % size
            content[at : at + size] = self.random.randbytes(len(content[at : at + size]))
        path.write_bytes(content)
        return f"{kind} of {name} at {at}"

    def settle(self, cluster, node):
        """Wait until the node has caught up or exited. Returns the exit code, or None."""

        def settled():
            if not node.running():
                return True
            seen = [n.status(0.5) for n in cluster.nodes]
            return all(s is not None for s in seen) and len({s.applied_index for s in seen}) == 1

        until(settled, settings.timeout(60), lambda: f"{node.name} is ready or ends\n{node.tail()}")
        return None if node.running() else node.wait_exit()

    def test_corruption_on_a_minority_is_repaired_by_the_others_or_named(self):
        cluster, load, node, copy = self.begin(300)
        seen = {"as if nothing was": 0, "repaired": 0, "named": 0}
        for _ in range(settings.by_length(2, 5, 1000)):
            what = self.corrupt(node)
            node.output.write_bytes(b"")
            node.start()
            code = self.settle(cluster, node)
            text = node.output.read_text(errors="replace")
            if code is not None:
                self.assertEqual(code, 7, f"{what}\n{text}")
                self.assertIn(str(node.data), node.last_message(), what)
                self.assertNotIn(" operational: ", text, what)  # the node promised nothing, so the copy may be put back
                seen["named"] += 1
                say(f"{what}: {node.last_message()[:200]}")
                shutil.rmtree(node.data)
                shutil.copytree(copy, node.data)
                continue
            self.assertNotIn("member replace", text, what)  # the repair needs no operator
            cluster.wait_hashes()
            node.kill()
            seen["repaired" if "repair: done" in text else "as if nothing was"] += 1
            shutil.rmtree(copy)
            shutil.copytree(node.data, copy)
        say(f"{seen}")
        node.start()
        self.judge(cluster, load)

    def test_corrupt_log_entries_are_fetched_from_the_others(self):
        """Random corruption often hits unused bytes. This hits every entry in data.mdb."""
        cluster, load, node, _ = self.begin(100)
        path = node.data / "data.mdb"
        path.write_bytes(path.read_bytes().replace(ENTRY_MAGIC, b"????"))

        node.start()
        until(lambda: b"repair: done" in node.output.read_bytes(), settings.timeout(60), node.tail)
        self.judge(cluster, load)

    def test_an_older_copy_of_the_directory_is_refused_and_the_node_is_replaced(self):
        """The peers know of the node's later start, so the node exits before taking part."""
        cluster = self.cluster(ring=8 << 20).start()
        node, copy = cluster.followers(cluster.settled())[0], cluster.directory / "copy"
        node.terminate()
        shutil.copytree(node.data, copy)
        node.start()
        cluster.leader().write(b"put account 100")
        cluster.wait_equal()
        node.terminate()
        shutil.rmtree(node.data)
        copy.rename(node.data)
        for attempt in range(3):  # each start raises the copy's counter, even above the value that the peers saw
            if attempt == 1:  # restarted peers forget the node's past, so the directory must record the refusal
                for other in cluster.running():
                    other.terminate()
                    other.start()
            node.output.write_bytes(b"")
            node.start()
            self.assertEqual(node.wait_exit(), 7, node.tail())
            self.assertIn("this directory is an older copy", node.output.read_text())
            self.assertIn("give the node an empty directory and run member replace", node.output.read_text())
        shutil.rmtree(node.data)
        node.start()
        until(
            lambda: (
                node.has_problem("not_admitted", node=node.name)
                and f"lockstep member replace {node.name}" in node.tail()
            ),
            settings.timeout(30),
            node.tail,
        )
        self.assertEqual(node.status_now().role, "starting")
        code, out, errors = cluster.member("replace", node.name)
        self.assertEqual(code, 0, f"{out}{errors}\n{cluster.tails()}")
        self.assertEqual(cluster.leader().read(b"get account").reply, b"100")
        cluster.wait_equal(60)


if __name__ == "__main__":
    main()
