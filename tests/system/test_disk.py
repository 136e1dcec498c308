# SPDX-License-Identifier: Apache-2.0
"""Full disks, on small file systems in a private mount namespace that ends with this process."""
import ctypes
import errno
import fcntl
import os
import struct
import subprocess
import threading
import time

from harness import process, settings
from harness.case import Case, main, say
from harness.cluster import until

CLONE_NEWNS = 0x00020000
FICLONERANGE = 0x4020940D
PAGE = os.sysconf("SC_PAGE_SIZE")
FULL = r"(?i)space|full|ENOSPC"


def enter():
    """Mounts made from here on are seen by nobody else."""
    assert threading.active_count() == 1
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(CLONE_NEWNS) != 0:
        raise AssertionError(f"mount namespaces cannot be used here, and this test is nothing without them: "
                             f"{os.strerror(ctypes.get_errno())}; run it as root")
    mount("--make-rprivate", "/")


def mount(*words):
    done = subprocess.run(["mount", *words], capture_output=True, check=False, timeout=20)
    assert done.returncode == 0, f"mount {words}: {done.stderr.decode()}"


class NoExec(Case):
    def test_a_node_runs_its_machine_from_a_disk_that_is_mounted_noexec(self):
        cluster = self.cluster(nodes=1)
        node = cluster.nodes[0]
        node.data.mkdir()
        mount("-t", "tmpfs", "-o", "mode=700,noexec", "tmpfs", str(node.data))
        self.addCleanup(subprocess.run, ["umount", "--lazy", str(node.data)], check=False)
        cluster.start()
        self.assertEqual(cluster.leader().client.propose(b"put a 1").code, 0)


def fill(path):
    """Fill all free space with an unrelated file."""
    with open(path, "wb", buffering=0) as file:
        for size in (1 << 20, 4096):
            try:
                while file.write(bytes(size)):
                    pass
            except OSError as error:
                assert error.errno == errno.ENOSPC, error


def says_full(node):
    status = node.status()
    return status is not None and any("the disk is full" in warning for warning in status.warnings)


class CopyingDisks(Case):
    """On copy-on-write file systems, overwriting old bytes may need new space."""

    def node_on(self, kind):
        cluster = self.cluster(nodes=1, ring=8 << 20, journal=32 << 20)
        [node] = cluster.nodes
        image = cluster.directory / "disk"
        with open(image, "wb") as file:
            file.truncate(320 << 20)
        subprocess.run([f"mkfs.{kind}", "-q", image], check=True, stdout=subprocess.DEVNULL)
        node.data.mkdir()
        mount("-o", "loop", str(image), str(node.data))
        self.addCleanup(subprocess.run, ["umount", "--lazy", str(node.data)], check=False)
        cluster.start().leader()
        return cluster, node

    def goes_on(self, kind, share):
        cluster, node = self.node_on(kind)
        filler = node.data / "somebody-elses"
        with self.load(cluster, bytes_min=16 << 10, bytes_max=64 << 10, unary=16, streams=2, per_message=2) as load:
            load.wait_acknowledged(200, settings.patience(30))
            share(node.data)
            fill(filler)
            until(lambda: cluster.check_alive() or says_full(node), settings.patience(60), node.tail)
            until(lambda: "RESOURCE_EXHAUSTED" in load.last_trouble, settings.patience(60),
                  lambda: f"commands are refused: {load.last_trouble}\n{node.tail()}")
            say(node.status().warnings[0])
            reads = len(load.reads)
            until(lambda: len(load.reads) > reads + 10, settings.patience(60), "queries are answered")
            filler.unlink()
            until(lambda: cluster.check_alive() or not says_full(node), settings.patience(60), node.tail)
            load.wait_acknowledged(200, settings.patience(30))
        self.judge(cluster, load)

    def test_on_btrfs(self):
        self.goes_on("btrfs", lambda data: None)

    def test_on_btrfs_with_a_snapshot_of_the_file_system(self):
        self.goes_on("btrfs", lambda data: subprocess.run(
            ["btrfs", "subvolume", "snapshot", data, data / "copy"], check=True, stdout=subprocess.DEVNULL))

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
            return status.stored_index == status.last_index

        value = b"v" * 100_000
        node.write(b"put before " + value)
        until(all_is_stored, settings.patience(30), node.tail)
        with open(node.data / "data.mdb", "rb") as original, open(node.data / "copy", "wb") as copy:
            for page in pages:
                fcntl.ioctl(copy, FICLONERANGE, struct.pack("qQQQ", original.fileno(), page * PAGE, PAGE, page * PAGE))
        filler = node.data / "somebody-elses"
        fill(filler)
        node.write(b"put behind " + value)
        until(lambda: cluster.check_alive() or says_full(node), settings.patience(60), node.tail)
        filler.unlink()
        until(all_is_stored, settings.patience(60), node.tail)

    def test_on_xfs_when_only_the_meta_page_of_a_commit_finds_no_space(self):
        self.goes_on_with_shared_pages([0, 1])

    def test_on_xfs_when_the_space_ends_in_the_middle_of_a_write(self):
        self.goes_on_with_shared_pages(range(50, 200, 10))


class SmallDisks(Case):
    def test_a_snapshot_that_a_disk_has_no_room_for_is_told_and_goes_on_with_room(self):
        cluster = self.cluster(nodes=3, ring=8 << 20, journal=32 << 20, sections={"storage": {"snapshot_after": "512KiB"}})
        away = cluster["n2"]
        away.data.mkdir()
        mount("-t", "tmpfs", "-o", "mode=700,size=37m", "tmpfs", str(away.data))
        self.addCleanup(subprocess.run, ["umount", "--lazy", str(away.data)], check=False)
        cluster.start().leader().write(b"put a 1")
        cluster.wait_equal()
        away.kill()
        leader = cluster.leader()
        n = 0
        while leader.status_now().snapshot_index < 200:  # 30 KB a key: at least 6 MB, and 5 are free
            leader.write(b"put key%d %s" % (n, self.random.randbytes(30000).hex().encode()))
            n += 1
        away.start()
        until(lambda: away.readyz()[0] == 503 and "that the leader sends finds no room" in away.readyz()[1],
              settings.patience(60), lambda: f"{away.readyz()}\n{away.tail()}")
        self.assertTrue(says_full(away), away.status())
        self.assertIn("that the leader sends finds no room", away.tail())
        say(away.readyz()[1])
        mount("-o", "remount,size=1g", str(away.data))
        cluster.wait_equal()
        until(lambda: away.readyz()[0] == 200, settings.patience(30), lambda: f"{away.readyz()}\n{away.tail()}")

    def test_a_log_that_finds_no_space_gets_a_snapshot_and_goes_on(self):
        """The disk fills up before a snapshot is due. The test writes three times the free space to a few keys."""
        cluster = self.cluster(nodes=1, ring=8 << 20, journal=32 << 20, sections={"storage": {"snapshot_after": "64MiB"}})
        [node] = cluster.nodes
        node.data.mkdir()
        mount("-t", "tmpfs", "-o", "mode=700,size=100m", "tmpfs", str(node.data))
        self.addCleanup(subprocess.run, ["umount", "--lazy", str(node.data)], check=False)
        cluster.start().leader()
        values = [self.random.randbytes(30000).hex().encode() for _ in range(8)]
        for n in range(3000):
            node.write(b"put key%d %d%s" % (n % 8, n, values[n % 8]))
        for n in range(8):
            self.assertEqual(node.read(b"get key%d" % n).reply, b"%d%s" % (2992 + n, values[n]))
        self.assertIn("the disk is full", node.tail(1000))
        say(node.tail(12))
        cluster.stop()
        cluster.start().leader()
        self.assertEqual(node.read(b"get key7").reply, b"2999" + values[7])


class FullDisks(Case):
    """A file system of 64 MiB holds the journal of 32 MiB and not much of a log."""

    def make(self, small):
        cluster = self.cluster(nodes=3, ring=8 << 20, journal=32 << 20)
        for node in cluster.nodes:
            if node.name in small:
                node.data.mkdir()
                mount("-t", "tmpfs", "-o", "mode=700,size=64m", "tmpfs", str(node.data))
                self.addCleanup(subprocess.run, ["umount", "--lazy", str(node.data)], check=False)
        return cluster.start()

    def fill(self, cluster, load, small, seconds):
        """Wait until most nodes with a small disk report a full disk. After that, no writes fill the rest."""
        def full():
            cluster.check_alive()
            return sum(says_full(node) for node in small) > len(small) // 2
        until(full, settings.patience(seconds), lambda: f"the disks are full; {load.acknowledged} acknowledged")

    def grow(self, node):
        mount("-o", "remount,size=1g", str(node.data))

    def come_back(self, cluster, node):
        """The node must still be running, and must resume without help once the disk is enlarged."""
        cluster.check_alive()
        say(f"{node.name} runs on: {node.status() and node.status().role}")
        self.grow(node)
        until(lambda: node.status() is not None and not says_full(node), settings.patience(30), node.tail)

    def test_a_node_with_a_full_disk_says_so_and_the_others_go_on(self):
        cluster = self.make(["n2"])
        cluster.leader()
        node = cluster["n2"]
        with self.load(cluster, bytes_min=16 << 10, bytes_max=64 << 10, unary=16, streams=2, per_message=2) as load:
            self.fill(cluster, load, [node], 120)
            load.wait_writable(time.monotonic(), settings.patience(30))
            load.wait_acknowledged(200, settings.patience(30))
            until(lambda: cluster.leader() is not node, settings.patience(30), "another one leads")
            self.come_back(cluster, node)
            load.wait_acknowledged(200, settings.patience(30))
        self.judge(cluster, load)

    def test_all_disks_full_refuse_commands_answer_queries_and_go_on_with_room(self):
        cluster = self.make(["n1", "n2", "n3"])
        cluster.leader()
        with self.load(cluster, bytes_min=16 << 10, bytes_max=64 << 10, unary=16, streams=2, per_message=2) as load:
            self.fill(cluster, load, cluster.nodes, 120)
            say(f"full after {load.acknowledged} acknowledgements; last trouble: {load.last_trouble}")
            until(lambda: "RESOURCE_EXHAUSTED" in load.last_trouble, settings.patience(120),
                  lambda: f"ring and journal are full too, and refuse: {load.last_trouble}")
            reads = len(load.reads)
            until(lambda: len(load.reads) > reads + 100, settings.patience(60), "queries are answered")
        cluster.leader().kill()  # the others still vote, and a start needs no space
        cluster.leader()
        cluster.start()
        for node in cluster.nodes:
            self.come_back(cluster, node)
        with self.load(cluster, tag=b"b") as more:
            more.wait_writable(time.monotonic(), settings.patience(60))
        load.commands += more.commands
        load.reads += more.reads
        self.judge(cluster, load)

    def test_a_recovery_on_a_full_disk_changes_nothing_and_ends_no_node(self):
        cluster = self.make(["n1"])
        cluster.leader().write(b"put a 1")
        cluster.wait_equal()
        one, *others = cluster.nodes
        for node in others:
            node.kill()
        until(lambda: (s := one.status()) is not None and not s.leader, settings.patience(30), one.tail)
        before = one.status_now()
        recover = [settings.PROGRAM, "recover", "--online", "--to", one.client_endpoint, "--confirm", cluster.name]
        filler = one.data / "somebody-elses"
        fill(filler)
        code, out, errors = process.run([*recover, "--timeout", "5s"], seconds=settings.patience(60))
        self.assertEqual(code, 6, f"{out}{errors}\n{one.tail()}")
        until(lambda: b"opens again when there is space" in one.output.read_bytes(), settings.patience(30), one.tail)
        filler.unlink()
        after = until(one.status, settings.patience(30), one.tail)
        self.assertEqual((after.cluster_id, after.member_id), (before.cluster_id, before.member_id))
        code, out, errors = process.run([*recover, "--timeout", "60s"], seconds=settings.patience(90))
        self.assertEqual(code, 0, f"{out}{errors}\n{one.tail()}")
        self.assertEqual(one.read(b"get a").reply, b"1")

    def test_a_data_directory_on_a_disk_that_is_full_from_the_start_is_named(self):
        cluster = self.cluster(nodes=1, ring=8 << 20, journal=32 << 20)
        [node] = cluster.nodes
        node.data.mkdir()
        mount("-t", "tmpfs", "-o", "mode=700,size=1m", "tmpfs", str(node.data))
        self.addCleanup(subprocess.run, ["umount", "--lazy", str(node.data)], check=False)
        node.start()
        self.assertEqual(node.wait_exit(), 1, node.tail())
        self.assertRegex(node.tail(), FULL)
        self.assertIn(str(node.data), node.tail())


if __name__ == "__main__":
    enter()
    main()
