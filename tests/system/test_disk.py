# SPDX-License-Identifier: Apache-2.0
"""Full disks, on small file systems in a private mount namespace that ends with this process."""

import base64
import contextlib
import errno
import fcntl
import itertools
import os
import shutil
import struct
import subprocess
import time

import grpc

from harness import privileges, process, settings
from harness.case import Case, main
from harness.cluster import until
from test_machine import build

FICLONERANGE = 0x4020940D
OVER_QUOTA = 1007
PAGE = os.sysconf("SC_PAGE_SIZE")
LARGE = {
    "bytes_min": 128 << 10,
    "bytes_max": 256 << 10,
    "unary": 4,
    "streams": 1,
    "per_message": 2,
}  # a load that fills disks


def fill(path):
    """Fill all free space with an unrelated file."""
    with open(path, "wb", buffering=0) as file:
        for size in (16 << 20, 1 << 20):  # allocating is cheaper than writing
            with contextlib.suppress(OSError):
                while True:
                    os.posix_fallocate(file.fileno(), file.seek(0, os.SEEK_END), size)
        file.seek(0, os.SEEK_END)
        try:
            while file.write(bytes(4096)):
                pass
        except OSError as error:
            assert error.errno == errno.ENOSPC, error


def says_full(node):
    node.cluster.check_alive()
    return node.has_problem("disk_space", level="bad", node=node.name)


def wait_full(node, full=True):
    until(lambda: says_full(node) == full, settings.timeout(60), node.tail)


def wait_refused(load):
    """Wait until the ring is full too, so that commands are rejected. Queries must still be answered."""
    load.wait(
        lambda: any("RESOURCE_EXHAUSTED" in c.why for c in load.commands[-100:]), settings.timeout(60), "a refusal"
    )
    load.wait_reads(10)


class DiskCase(Case):
    def make(self, nodes, tmpfs, snapshot_after="1TiB"):
        """Return a cluster with journals of 32 MiB. tmpfs: mount options by node name."""
        cluster = self.cluster(nodes=nodes, ring=8 << 20, sections={"storage": {"snapshot_after": snapshot_after}})
        for name, options in tmpfs.items():
            privileges.mount_tmpfs(self, cluster[name].data, options)
        return cluster


class CopyingDisks(DiskCase):
    """On copy-on-write file systems, overwriting old bytes may need new space."""

    def node_on(self, kind):
        privileges.require_root(f"to mount {kind} on a loop device")
        if not shutil.which(f"mkfs.{kind}") or not os.path.exists("/dev/loop-control"):
            self.skipTest(f"this test needs mkfs.{kind} and loop devices: install the program, and run modprobe loop")
        cluster = self.make(1, {})
        [node] = cluster.nodes
        image = cluster.directory / "disk"
        with open(image, "wb") as file:
            file.truncate(1 << 30)  # for a quota that the load does not reach
        subprocess.run([f"mkfs.{kind}", "-q", image], check=True, stdout=subprocess.DEVNULL)
        privileges.mount(self, node.data, "-o", "loop", image)
        cluster.start().leader()
        return cluster, node

    def goes_on(self, kind, share):
        cluster, node = self.node_on(kind)
        filler = node.data / "somebody-elses"
        with self.load(cluster, **LARGE) as load:
            load.wait_acknowledged(30)
            share(node.data)
            stored = node.metric(
                "stored_index"
            )  # a commit that meets both the copy and the full disk: FULL_META in test_bad_disk.py
            until(lambda: node.metric("stored_index") > stored, settings.timeout(60), node.tail, pause=0.005)
            fill(filler)
            wait_full(node)
            wait_refused(load)
            filler.unlink()
            subprocess.run(["sync", "--file-system", node.data], check=True)  # else btrfs frees the space after 30 s
            wait_full(node, False)
            load.wait_acknowledged(30)
        self.judge(cluster, load)

    def test_a_node_starts_on_a_full_xfs(self):
        cluster, node = self.node_on("xfs")
        node.write(b"put a 1")
        node.kill()
        fill(node.data / "somebody-elses")
        self.assertEqual(cluster.start().leader().read(b"get a").reply, b"1")

    def test_on_btrfs(self):
        self.goes_on("btrfs", lambda data: None)

    def test_on_btrfs_with_a_snapshot_of_the_file_system(self):
        self.goes_on(
            "btrfs",
            lambda data: subprocess.run(
                ["btrfs", "subvolume", "snapshot", data, data / "copy"], check=True, stdout=subprocess.DEVNULL
            ),
        )

    def test_on_xfs_with_a_copy_of_the_directory(self):
        def share(data):
            (data / "copy").mkdir()
            subprocess.run(["cp", "--reflink=always", data / "journal", data / "data.mdb", data / "copy"], check=True)

        self.goes_on("xfs", share)

    def goes_on_with_shared_pages(self, pages):
        """A copy shares only these pages of data.mdb, as if the node had rewritten all other pages."""
        cluster, node = self.node_on("xfs")

        def all_is_stored():
            status = cluster.check_alive() or node.status_now()
            return node.metric("stored_index") == status.last_index

        def commit_finds_no_space():
            """XFS may give reserved space back after fill(). The commit then succeeds, and the attempt is repeated."""
            filler.unlink(missing_ok=True)
            with open(node.data / "data.mdb", "rb") as original, open(node.data / "copy", "wb") as copy:
                for page in pages:
                    fcntl.ioctl(
                        copy, FICLONERANGE, struct.pack("qQQQ", original.fileno(), page * PAGE, PAGE, page * PAGE)
                    )
            fill(filler)
            node.write(b"put behind " + value)
            until(lambda: says_full(node) or all_is_stored(), settings.timeout(60), node.tail)
            return says_full(node)

        value, filler = b"v" * 100_000, node.data / "somebody-elses"
        node.write(b"put before " + value)
        until(all_is_stored, settings.timeout(30), node.tail)
        until(commit_finds_no_space, settings.timeout(60), node.tail)
        filler.unlink()
        until(all_is_stored, settings.timeout(60), node.tail)

    def test_on_xfs_when_only_the_meta_page_of_a_commit_finds_no_space(self):
        self.goes_on_with_shared_pages([0, 1])

    def test_on_xfs_when_the_space_ends_in_the_middle_of_a_write(self):
        self.goes_on_with_shared_pages(range(50, 200, 10))


class SmallDisks(DiskCase):
    def test_a_node_runs_its_machine_from_a_disk_that_is_mounted_noexec(self):
        self.assertEqual(self.make(1, {"n1": "noexec"}).start().leader().write(b"put a 1").code, 0)

    def test_a_data_directory_on_a_disk_that_is_full_from_the_start_is_named(self):
        [node] = self.make(1, {"n1": "size=1m"}).start().nodes
        self.assertEqual(node.wait_exit(), 1, node.tail())
        self.assertRegex(node.tail(), r"(?i)space|full|ENOSPC")
        self.assertIn(str(node.data), node.tail())

    def test_a_snapshot_that_a_disk_has_no_space_for_is_told_and_goes_on_with_space(self):
        cluster = self.make(3, {"n2": "size=37m"}, snapshot_after="512KiB")
        away = cluster["n2"]
        cluster.start().leader().write(b"put a 1")
        cluster.wait_equal()
        away.kill()
        leader, n = cluster.leader(), 0
        index = 0
        while n < 30 or min(node.metric("base_index") for node in cluster.running()) < index:
            written = leader.write(b"put key%d %s" % (n, self.random.randbytes(200_000).hex().encode()))
            n += 1
            if n <= 30:  # these keys need at least 6 MB in a snapshot, and 5 are free
                index = written.index
        away.start()
        words = "that the leader sends does not fit"
        until(
            lambda: (
                (answer := away.readyz())[0] == 503 and words in answer[1] and words in away.tail() and says_full(away)
            ),
            settings.timeout(60),
            lambda: f"{away.readyz()}\n{away.tail()}",
        )
        privileges.resize_tmpfs(away.data, "1g")
        cluster.wait_equal()
        until(lambda: away.readyz()[0] == 200, settings.timeout(30), lambda: f"{away.readyz()}\n{away.tail()}")

    def test_a_small_disk_gets_early_snapshots_and_a_node_starts_when_it_is_full(self):
        """The disk cannot even hold the entries that a snapshot would keep.

        The test writes twice the free space to a few keys.
        """
        cluster = self.make(1, {"n1": "size=68m"}, snapshot_after="128MiB")
        node = cluster.start().leader()
        values = [self.random.randbytes(30000).hex().encode() for _ in range(100)]
        for n in range(1200):
            node.write(b"put key%d %d%s" % (n % 100, n, values[n % 100]))
        for n in range(100):
            self.assertEqual(node.read(b"get key%d" % n).reply, b"%d%s" % (1100 + n, values[n]))
        cluster.stop()
        fill(node.data / "somebody-elses")
        cluster.start().leader()
        self.assertEqual(node.read(b"get key99").reply, b"1199" + values[99])

    def test_the_quota_rejects_writes_before_the_disk_is_full_even_if_it_was_raised(self):
        cluster = self.make(1, {"n1": "size=112m"}, snapshot_after="256MiB")
        node = cluster.start().leader()
        keys, indexes = [], []

        def snapshots_keep_up():
            base_index = node.metric("base_index")
            return sum(index > base_index for index in indexes) < 48  # the budget is 45 of these entries

        def grow_to_the_quota():
            while True:
                key = b"key%d" % len(keys)
                result = node.write(b"put %s %s" % (key, base64.b85encode(self.random.randbytes(200_000))))
                indexes.append(result.index)
                if result.code != 0:
                    return self.assertEqual(result.code, OVER_QUOTA)
                keys.append(key)
                until(snapshots_keep_up, settings.timeout(60), node.tail)

        grow_to_the_quota()
        self.assertEqual(node.metric("state_quota_bytes"), 15 << 20)

        out = process.run([settings.PROGRAM, "state", "quota", "1GiB", "--to", node.client_endpoint])[1]
        self.assertIn("the disk of n1 has 112", out)
        until(lambda: node.has_problem("disk_space", level="warn"), settings.timeout(30), node.tail)
        grow_to_the_quota()

        for key in keys:
            self.assertEqual(node.write(b"del " + key).code, 0)
        self.assertEqual(node.write(b"put a 1").code, 0)
        self.assertNotIn("the disk is full", node.tail(1000))

    def test_deletions_continue_and_the_quota_returns_if_another_program_fills_the_disk(self):  # J11
        cluster = self.make(1, {"n1": "size=200m"}, snapshot_after="8MiB")
        node = cluster.start().leader()
        values = [base64.b85encode(self.random.randbytes(160_000)) for _ in range(50)]

        def overwrite():
            for n, value in enumerate(values):
                self.assertEqual(node.write(b"put key%d %s" % (n, value)).code, 0)

        overwrite()
        until(lambda: node.metric("base_index") > 0, settings.timeout(60), node.tail)
        quota_bytes = node.metric("state_quota_bytes")
        for n in range(4):  # more than the ring and the free pages of the log hold
            fill(node.data / f"somebody-elses-{n}")
            overwrite()

        def grow():
            """Take the state to over half of what the node's space sustains. Returns whether the quota is lowered."""
            for n, value in enumerate(values[:35]):
                self.assertIn(node.write(b"put more%d %s" % (n, value[::-1])).code, (0, OVER_QUOTA))
            return node.metric("state_quota_bytes") < quota_bytes

        until(grow, settings.timeout(60), node.tail)
        self.assertEqual(node.write(b"del key0").code, 0)

        # The later files are usually empty, but get the node's space if it is just moving between two of its files.
        cluster.stop()
        for file in node.data.glob("somebody-elses-*"):
            file.unlink()
        cluster.start().leader()
        until(lambda: node.metrics().get("state_quota_bytes") == quota_bytes, settings.timeout(60), node.tail)


class SstablesOnSmallDisks(Case):
    def make(self, memtable, mount_options):
        storage = {"memtable": memtable, "snapshot_after": "256MiB"}
        cluster = self.cluster(nodes=1, ring=8 << 20, sections={"storage": storage})
        privileges.mount_tmpfs(self, cluster["n1"].data, mount_options)

        # A flush or a compaction that is still under way must not find the disk unmounted.
        self.addCleanup(lambda: [node.kill() for node in cluster.running()])
        return cluster

    def put_values(self, node, count):
        for n in range(count):
            self.assertEqual(node.write(b"put key%d %s" % (n, self.random.randbytes(50_000).hex().encode())).code, 0)

    def lockstep(self, *words):
        code, out, errors = process.run_through_stalls([settings.PROGRAM, *words], settings.timeout(60))
        return code, out + errors

    def test_deleted_values_leave_the_disk_without_further_writes(self):
        node = self.make("1MiB", "size=200m").start().leader()
        self.put_values(node, 100)
        until(lambda: node.metric("sstable_bytes") > 8 << 20, settings.timeout(60), node.tail)

        for n in range(100):
            self.assertEqual(node.write(b"del key%d" % n).code, 0)

        until(lambda: node.metric("sstable_bytes") < 1 << 20, settings.timeout(60), node.tail)

    def test_a_raised_quota_is_lowered_although_the_snapshots_compress_well(self):  # J11
        node = self.make("64MiB", "size=150m").start().leader()
        self.assertEqual(self.lockstep("state", "quota", "1GiB", "--to", node.client_endpoint)[0], 0)

        def overwrite_until_snapshot():
            snapshot_index = node.metric("snapshot_index")
            while node.metric("snapshot_index") == snapshot_index:
                self.assertEqual(node.write(b"put key0 %s" % bytes(200_000)).code, 0)

        # The disk sustains 23 MiB. The leader acts at half of that.
        for n in range(45):
            self.assertEqual(node.write(b"put key%d %s" % (n, bytes(400_000))).code, 0)
        overwrite_until_snapshot()
        overwrite_until_snapshot()

        until(lambda: node.metric("state_quota_bytes") < 32 << 20, settings.timeout(60), node.tail)
        time.sleep(2.5)  # the leader reconsiders the quota every second
        self.assertLess(node.metric("state_quota_bytes"), 32 << 20)
        self.assertNotIn("quota is raised", node.output.read_text())

    def test_a_flush_that_cannot_create_its_files_is_shown_as_a_lack_of_space(self):
        node = self.make("1MiB", "size=200m,nr_inodes=64").start().leader()
        with contextlib.suppress(OSError):
            for n in itertools.count():
                (node.data / f"somebody-elses-{n}").touch()

        # These values fill the memtable twice over, so further commands would wait for the flush.
        for n in range(3):
            self.assertEqual(node.write(b"put key%d %s" % (n, bytes(900_000))).code, 0)

        until(lambda: node.has_problem("disk_space"), settings.timeout(60), node.tail)

    def back_up_and_stop(self, cluster):
        endpoint, backup = cluster["n1"].client_endpoint, cluster.directory / "backup"
        self.assertEqual(self.lockstep("backup", "create", "--from", endpoint, "--to", backup)[0], 0)
        cluster.stop()

    def restore_on_empty_disk(self, cluster, size):
        for path in cluster["n1"].data.iterdir():
            (shutil.rmtree if path.is_dir() else os.unlink)(path)
        privileges.resize_tmpfs(cluster["n1"].data, size)

        backup = cluster.directory / "backup"
        return self.lockstep("backup", "restore", backup, "--config", cluster.config, "--node", "n1")

    def test_a_restore_is_rejected_if_the_state_could_never_be_compacted(self):  # J11
        cluster = self.make("1MiB", "size=200m")
        node = cluster.start().leader()
        self.put_values(node, 100)
        until(lambda: node.metric("sstable_bytes") > 8 << 20, settings.timeout(60), node.tail)
        self.back_up_and_stop(cluster)

        code, said = self.restore_on_empty_disk(cluster, "52m")  # enough for the journal and one copy of the state
        self.assertNotEqual(code, 0)
        self.assertIn("to be compacted, so nothing was restored", said)

        code, said = self.restore_on_empty_disk(cluster, "80m")
        self.assertEqual(code, 0, said)

    def test_a_restore_warns_if_the_log_may_add_more_than_fits(self):  # J11
        cluster = self.make("64MiB", "size=400m")
        self.put_values(cluster.start().leader(), 100)
        self.back_up_and_stop(cluster)

        code, said = self.restore_on_empty_disk(cluster, "62m")  # enough for the journal and the log
        self.assertEqual(code, 0, said)
        self.assertIn("the state may outgrow the disk", said)

        code, said = self.restore_on_empty_disk(cluster, "100m")
        self.assertEqual(code, 0, said)
        self.assertNotIn("the state may outgrow the disk", said)


class FullDisks(DiskCase):
    def test_a_plain_state_that_has_outgrown_the_disk_can_be_deleted_after_a_restart(self):
        sections = {"storage": {"snapshot_after": "256MiB"}}
        cluster = self.cluster(nodes=1, machine="./hoard.so", ring=8 << 20, sections=sections)
        privileges.mount_tmpfs(self, cluster["n1"].data, "size=100m")
        build(settings.SOURCE / "tests/system/hoard.c", cluster.directory / cluster.machine)
        node = cluster.start().leader()
        sizes = []

        def accepts(command):
            try:
                sizes.append(int(node.client.propose(command).reply))
            except grpc.RpcError:
                return False
            return True

        def is_outgrown():
            while accepts(self.random.randbytes(200_000)):
                pass
            return says_full(node) and "snapshot abandoned" in node.tail(1000)

        until(is_outgrown, settings.timeout(120), node.tail)
        acknowledged_bytes = sizes[-1] + 200_000
        node.kill()

        cluster.start()
        until(lambda: accepts(b"x"), settings.timeout(120), node.tail)
        self.assertGreaterEqual(sizes[-1], acknowledged_bytes)
        until(lambda: accepts(b"halve") and sizes[-1] < 500_000, settings.timeout(120), node.tail)
        wait_full(node, False)

    def test_full_disks_refuse_commands_and_answer_queries_until_a_majority_has_space(self):
        cluster = self.make(3, {name: "size=1g" for name in ("n1", "n2", "n3")}).start()
        cluster.leader()
        for node in cluster.nodes:  # after the bootstrap, so that the quota does not protect the disks
            privileges.resize_tmpfs(node.data, "40m")
        with self.load(cluster, **LARGE) as load:
            until(lambda: sum(map(says_full, cluster.nodes)) >= 2, settings.timeout(60), cluster.tails)
            wait_refused(load)
            cluster.leader().kill()  # the others still vote, and a start needs no space
            full = cluster.leader()
            cluster.start()
            for node in cluster.followers(full):
                privileges.resize_tmpfs(node.data, "1g")
            load.wait_acknowledged(30)
            wait_full(full)
            until(lambda: cluster.leader() is not full, settings.timeout(60), "a node with space leads")
            load.wait_writable(time.monotonic())
        privileges.resize_tmpfs(full.data, "1g")
        for node in cluster.nodes:
            wait_full(node, False)
        self.judge(cluster, load)

    def test_a_recovery_needs_no_free_space(self):
        cluster = self.make(3, {"n1": "size=40m"}).start()
        cluster.leader().write(b"put a 1")
        cluster.wait_equal()
        one = cluster["n1"]
        for node in cluster.nodes:
            node.kill()
        recover = [
            settings.PROGRAM,
            "recover",
            "--config",
            cluster.config,
            "--node",
            one.name,
            "--confirm",
            cluster.name,
        ]
        fill(one.data / "somebody-elses")
        code, out, errors = process.run(recover)
        self.assertEqual(code, 0, f"{out}{errors}")
        one.start()
        until(lambda: (s := one.status()) is not None and s.role == "leader", settings.timeout(30), one.tail)
        self.assertEqual(one.read(b"get a").reply, b"1")


if __name__ == "__main__":
    privileges.enter()
    main()
