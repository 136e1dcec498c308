# SPDX-License-Identifier: Apache-2.0
"""Backups of a running cluster, with real processes. tests/unit/server/node/requests/test_backups*.c has the rules;
these tests add the command line, the client port, and kill -9. How much a continuous backup lacks at its end is
measured and printed, not asserted."""

import contextlib
import datetime
import fcntl
import json
import os
import pathlib
import pty
import re
import shutil
import signal
import subprocess
import time

import grpc

from harness import process, settings
from harness.api import APPLIED, NOT_APPENDED, fate, trailers
from harness.case import Case, full_length_only, main, say
from harness.cluster import until

KILLS = settings.by_length(2, 3, 40)
RESTORES = settings.by_length(2, 2, 5)  # to random positions


class BackupCase(Case):
    environment = None

    def lockstep(self, *words, code=0, **options):
        options.setdefault("environment", self.environment)
        ended, out, errors = process.run_through_stalls([settings.PROGRAM, *words], settings.timeout(120), **options)
        self.assertEqual(ended, code, out + errors)
        return out + errors

    def json(self, *words, **options):
        return json.loads(self.lockstep(*words, "-o", "json", **options).splitlines()[0])

    def wait(self, condition, what):
        return until(condition, settings.timeout(60), what, pause=0.05)

    def restored(self, cluster, backup, *flags, **options):
        """Put the backup in the place of the stopped cluster. Returns its running node, and the command's result."""
        node = cluster["n1"]
        node.close()
        shutil.rmtree(node.data)
        words = ("backup", "restore", backup, "--config", cluster.config, "--node", "n1", "-o", "json", *flags)
        result = json.loads(self.lockstep(*words, **options))
        node.start(bootstrap=False)
        self.wait(
            lambda: (status := node.status()) is not None and status.applied_index > result["last"], "the node replays"
        )
        return node, result


class Single(BackupCase):
    def test_a_follower_gives_a_backup_to_a_client_with_the_permission(self):
        cluster = self.cluster(tls=True, sections={"storage": {"snapshot_after": "3MiB"}})
        keeper, writer = (
            cluster.grant("keeper", ["backup"]),
            cluster.grant("writer", ["read", "write", "operate", "monitor"]),
        )
        leader = cluster.start().ready()  # a machine that is still starting postpones its snapshot to the next entry
        source = cluster.followers(leader)[0]
        values = [
            self.random.randbytes(350_000).hex().encode() for _ in range(7)
        ]  # several answers, which end within entries
        for number, value in enumerate(values):
            position = leader.write(b"put key%d %s" % (number, value)).position
        self.wait(lambda: source.metric("snapshot_index") > 0, "a snapshot")
        status = ("status", "--to", leader.client_endpoint, *writer.flags())
        self.assertEqual(self.json(*status)["cluster"]["backup_ms"], 0)

        file = cluster.directory / "one"
        create = ("backup", "create", "--from", source.client_endpoint, "--to")
        self.assertIn('"backup"', self.lockstep(*create, file, *writer.flags(), code=5))
        self.assertIn("--from", self.lockstep("backup", "create", "--to", source.client_endpoint, code=2))
        self.assertEqual(self.json(*create, file, *keeper.flags())["last_position"], position)
        self.assertIn("already exists", self.lockstep(*create, file, *keeper.flags(), code=5))
        self.wait(lambda: self.json(*status)["cluster"]["backup_ms"] > 0, "the leader knows of the backup")
        self.assertFalse(self.json(*status)["cluster"]["backup_is_continuous"])

        ours, theirs = pty.openpty()
        piped = subprocess.run(
            [settings.PROGRAM, *create, "-", *keeper.flags()],
            stdout=subprocess.PIPE,
            stderr=theirs,
            env=process.clean_environment(),
            timeout=settings.timeout(60),
            check=True,
        ).stdout
        self.assertRegex(os.read(ours, 65536).decode(), r"(?s)snapshot \[#+\] 100%.*standard output: cluster")
        os.close(ours)
        os.close(theirs)
        self.assertEqual(self.json("backup", "verify", "-", stdin=piped)["last_position"], position)

        for node in cluster.nodes:
            if node is not source:
                node.kill()
        self.assertIn("--stale", self.lockstep(*create, f"{file}.2", "--timeout", "1s", *keeper.flags(), code=3))
        self.assertEqual(self.json(*create, f"{file}.2", "--stale", *keeper.flags())["last_position"], position)
        cluster.stop()
        lines = [json.loads(line) for line in (source.data / "backups.log").read_text().splitlines()]
        self.assertLessEqual({line["name"] for line in lines}, {"keeper"})
        self.assertIn(len(lines), range(2, 8), "a line for each connection, not for each request")

        node, _ = self.restored(cluster, "-", stdin=piped)
        self.assertEqual([node.read(b"get key%d" % number).reply for number in range(7)], values)

    def test_an_interrupted_backup_removes_only_its_own_unfinished_file(self):
        cluster = self.cluster().start()
        node = cluster.followers(cluster.ready())[0]
        file, unfinished = cluster.directory / "one", cluster.directory / "one.new"
        for other in cluster.nodes:
            if other is not node:
                other.kill()

        def interrupt_backup():
            words = ("backup", "create", "--alone", "--from", node.client_endpoint, "--to", file, "--timeout", "10m")
            backup = process.start([settings.PROGRAM, *words], cluster.directory / "create.txt")
            self.addCleanup(process.end, backup)

            def catches_signal():
                caught = re.search(r"SigCgt:\s*(\w+)", pathlib.Path(f"/proc/{backup.pid}/status").read_text())
                return int(caught[1], 16) >> (signal.SIGTERM - 1) & 1

            self.wait(catches_signal, "the backup waits for a leader")
            backup.terminate()
            self.assertEqual(backup.wait(settings.timeout(60)), -signal.SIGTERM)

        with unfinished.open("w") as of_another_backup:
            fcntl.flock(of_another_backup, fcntl.LOCK_EX)
            interrupt_backup()
            self.assertTrue(unfinished.exists())

        interrupt_backup()
        self.assertFalse(unfinished.exists())

    def test_before_stops_a_replay_and_a_restore_at_the_same_command(self):
        cluster = self.cluster(nodes=1).start()
        node, file = cluster.ready(), cluster.directory / "one"
        put, deletion = (node.write(command).position for command in (b"put a 1", b"del a"))
        self.lockstep("backup", "create", "--from", node.client_endpoint, "--to", file)
        before, until = ("--before", str(deletion)), ("--until", str(deletion))

        self.assertRegex(self.lockstep("machine", "replay", file, *before, stdin=b"? count a\n"), r"\n1\n$")
        self.assertEqual(self.json("backup", "verify", file, *before)["last_position"], deletion - 1)
        self.assertIn("omit one", self.lockstep("backup", "verify", file, *before, *until, code=2))
        self.assertIn("counted from 1", self.lockstep("backup", "verify", file, "--before", "0", code=2))

        printed_time = self.lockstep("backup", "verify", file, *until).partition(f"position {deletion}, ")[2].split()[0]
        self.assertEqual(self.json("backup", "verify", file, "--until", printed_time)["last_position"], deletion)
        exact_ns = self.json("backup", "verify", file, *until)["last_time_ns"]
        exact_time = f"{printed_time.partition('.')[0]}.{exact_ns % 10**9:09}Z"
        self.assertEqual(self.json("backup", "verify", file, "--before", exact_time)["last_position"], deletion - 1)

        node, result = self.restored(cluster, file, *before)
        self.assertEqual((node.read(b"get a").reply, result["last_command"]["position"]), (b"1", put))

        node.close()
        shutil.rmtree(node.data)
        printed = self.lockstep("backup", "restore", file, "--config", cluster.config, "--node", "n1", *until)
        self.assertIn(f"last command kept: position {deletion}, del a\n", printed)


class PreviousVersion(BackupCase):
    def test_a_restored_cluster_rolls_back_by_hash_and_a_backup_does_not_need_that_plugin(self):
        cluster = self.cluster(nodes=1, sections={"storage": {"snapshot_after": "16KiB"}})
        node = cluster.start().ready()
        to, source = ("--to", node.client_endpoint), ("--from", node.client_endpoint)
        previous, active = cluster.directory / "previous.so", cluster.directory / "active.so"
        for plugin in (previous, active):
            plugin.write_bytes((settings.BUILD / "kv.so").read_bytes() + plugin.name.encode())
            self.lockstep("machine", "upgrade", plugin, *to)

        upgraded = node.status_now().last_index
        self.wait(
            lambda: node.write(b"put key " + b"v" * 20000) and node.metric("snapshot_index") > upgraded, "a snapshot"
        )
        sha256 = self.json("machine", "versions", *to)["previous"]["sha256"]
        stored = node.data / "plugins" / f"{sha256}.so"
        online, offline, without = (cluster.directory / name for name in ("online", "offline", "without"))
        self.lockstep("backup", "create", *source, "--to", online)
        cluster.stop()
        self.lockstep("backup", "create", node.data, "--to", offline)

        self.restored(cluster, offline)
        self.assertEqual(stored.read_bytes(), previous.read_bytes())
        stored.unlink()
        self.lockstep("backup", "create", *source, "--to", without)

        self.restored(cluster, online)
        self.assertIn("active from", self.lockstep("machine", "upgrade", sha256, *to))

        self.restored(cluster, without)
        self.assertIn("specify the plugin file", self.lockstep("machine", "upgrade", sha256, *to, code=5))
        self.assertIn("active from", self.lockstep("machine", "upgrade", previous, *to))


class OnDisk(BackupCase):
    """A state in SSTables."""

    def setUp(self):
        super().setUp()
        self.values = {}

    def start(self, **options):
        cluster = self.cluster(**options)
        self.temporary = cluster.directory / "tmp"
        self.temporary.mkdir()
        self.environment = {"TMPDIR": str(self.temporary), "LOCKSTEP_STORAGE_MEMTABLE": "1MiB"}
        for node in cluster.nodes:
            node.environment = {"LOCKSTEP_STORAGE_MEMTABLE": "1MiB"}
        cluster.start().ready()
        return cluster

    def write(self, cluster, count):
        """Put and delete keys, with values on both sides of the size from which they are stored apart."""
        lines = []
        for _ in range(count):
            key = b"disk%d" % self.random.randrange(600)
            if key in self.values and self.random.random() < 0.2:
                del self.values[key]
                lines.append(b"del %s\n" % key)
            else:
                self.values[key] = self.random.randbytes(self.random.choice((20, 8000))).hex().encode()
                lines.append(b"put %s %s\n" % (key, self.values[key]))
        self.lockstep("propose", "-", "--to", ",".join(cluster.endpoints()), "--timeout", "100s", stdin=b"".join(lines))

    def backup_with_pairs(self, node, file):
        def create():
            file.unlink(missing_ok=True)
            return self.json("backup", "create", "--from", node.client_endpoint, "--to", file)["pairs_bytes"] > 1 << 20

        self.wait(create, "a flushed snapshot with several batches")

    def expect_values(self, node):
        self.assertEqual(int(node.read(b"count disk").reply), len(self.values))
        for key, value in self.values.items():
            self.assertTrue(node.read(b"get " + key).reply == value, key)

    def test_a_backup_under_load_is_restored_with_progress(self):
        cluster = self.start()
        file = cluster.directory / "one"
        self.write(cluster, 900)
        with self.load(cluster, unary=1, streams=1, readers=0, bytes_max=4000) as load:
            load.wait_acknowledged(100)
            acknowledged = [command.payload for command in list(load.commands) if command.outcome == APPLIED]
            self.backup_with_pairs(cluster.followers(cluster.settled())[0], file)
        cluster.stop()

        ours, theirs = pty.openpty()
        shutil.rmtree(cluster["n1"].data)
        restore = process.start_on(
            [settings.PROGRAM, "backup", "restore", file, "--config", cluster.config, "--node", "n1"], theirs
        )
        os.close(theirs)
        shown = b""
        with open(ours, "rb", buffering=0) as terminal, contextlib.suppress(OSError):  # EIO is the terminal's end
            while more := terminal.read(4096):
                shown += more
        self.assertEqual(restore.wait(), 0, shown)
        self.assertRegex(shown.decode(), r"(?s)checking \[#+\] 100%.*restore +\[#+\] 100%")

        node, _ = self.restored(cluster, file)
        self.expect_values(node)
        for verb, key, value in (payload.split(b" ", 2) for payload in acknowledged[-100:]):
            if verb == b"put":
                self.assertEqual(node.read(b"get " + key).reply, value, key)

    def test_a_backup_starts_over_at_another_member_if_an_sstable_is_corrupt(self):
        self.back_up_despite_corruption(with_dead_member=False)

    @full_length_only
    def test_a_backup_starts_over_at_another_member_while_a_third_is_down(self):
        self.back_up_despite_corruption(with_dead_member=True)

    def back_up_despite_corruption(self, with_dead_member):
        cluster = self.start()
        cluster.machine_may_fail = True
        file = cluster.directory / "one"

        # Another member could continue the backup if it had a snapshot of the same entry.
        source = cluster.followers(cluster.settled())[0]
        source.kill()
        source.environment = {"LOCKSTEP_STORAGE_MEMTABLE": "3MiB"}
        source.start()
        cluster.ready()

        for number in range(40):  # so much that the member's own repair takes longer than the backup's attempts
            cluster.leader().write(b"put large%d %s" % (number, self.random.randbytes(250_000).hex().encode()))
        cluster.wait_equal()
        self.backup_with_pairs(source, file)
        file.unlink()

        if with_dead_member:
            next(node for node in cluster.followers(cluster.leader()) if node is not source).kill()

        for path in source.data.glob("state/*.sst"):
            with contextlib.suppress(FileNotFoundError), path.open("r+b") as sstable:
                for offset in range(0, path.stat().st_size // 2, 250_000):
                    os.pwrite(sstable.fileno(), b"!", offset)

        members = ",".join(node.client_endpoint for node in sorted(cluster.nodes, key=lambda node: node is not source))
        self.lockstep("backup", "create", "--from", members, "--to", file)
        self.lockstep("backup", "verify", file)

    def test_a_replay_flushes_and_upgrades_and_leaves_no_files(self):
        cluster = self.start(nodes=1)
        node, folder = cluster["n1"], cluster.directory / "continuous"
        self.write(cluster, 600)
        self.backup_with_pairs(node, cluster.directory / "one")
        follow = process.start(
            [settings.PROGRAM, "backup", "follow", folder, "--from", node.client_endpoint, "--every", "100ms"],
            cluster.directory / "follow.log",
        )
        self.addCleanup(process.end, follow)
        self.wait(lambda: any(folder.glob("*/base-*[0-9]")), "a base")

        early = node.write(b"put moment early").position
        self.write(cluster, 800)
        plugin = cluster.directory / "next.so"
        plugin.write_bytes((settings.BUILD / "kv.so").read_bytes() + b"another version")
        self.lockstep("machine", "upgrade", plugin, "--to", node.client_endpoint, "--timeout", "100s")
        self.write(cluster, 800)
        last = node.write(b"put moment late").position
        self.wait(lambda: self.json("backup", "verify", folder)["last_position"] >= last, "the backup has everything")
        process.end(follow)

        restored = self.json("backup", "verify", "--restore", folder)["restored"]
        self.assertEqual((restored["hash_compared"], restored["versions"]), (True, 2))
        lines = f"? get moment\n? count disk\n.goto {early + 1}\n? get moment\n"
        said = self.lockstep("machine", "replay", folder, "--before", "end", stdin=lines.encode())
        self.assertRegex(said, rf"(?s)late.*\b{len(self.values)}\n.*early")
        self.assertEqual(list(self.temporary.iterdir()), [])

        command = [settings.PROGRAM, "machine", "replay", folder, "--before", "end"]
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, env=process.clean_environment(self.environment)
        ) as replay:
            self.wait(lambda: any(int(f.stem, 16) > 5 for f in self.temporary.glob("*/*.sst")), "the replay flushes")
            replay.kill()
        self.wait(lambda: not any(self.temporary.iterdir()), "the temporary directory is removed")

    def test_offline_commands_read_the_sstables_and_notice_corruption(self):
        cluster = self.start(nodes=1)
        node, file = cluster["n1"], cluster.directory / "offline"
        self.write(cluster, 600)
        self.backup_with_pairs(node, cluster.directory / "one")
        cluster.stop()

        self.lockstep("inspect", node.data, "--verify")
        self.assertRegex(self.lockstep("inspect", node.data), r"and \d+ SSTables? in state/")
        self.assertGreater(self.json("backup", "create", node.data, "--to", file)["pairs"], 0)
        recover = ("recover", "--config", cluster.config, "--node", "n1", "--confirm", cluster.name)
        self.lockstep(*recover)
        node.start(bootstrap=False)
        cluster.ready()
        self.expect_values(node)
        cluster.stop()

        for table in node.data.glob("state/*.sst"):
            with open(table, "r+b") as content:
                content.write(bytes(table.stat().st_size // 2))
        self.assertRegex(self.lockstep("inspect", node.data, "--verify", code=7), r"state/\w+\.sst.*is corrupt")
        self.assertIn("SSTables", self.lockstep("backup", "create", node.data, "--to", f"{file}.2", code=7))
        self.lockstep(*recover, code=7)

        self.expect_values(self.restored(cluster, file)[0])


class Continuous(BackupCase):
    def follow(self, endpoints, *flags, base_every="1s"):
        command = [
            settings.PROGRAM,
            "backup",
            "follow",
            self.folder,
            "--from",
            ",".join(endpoints),
            "--base-every",
            base_every,
            *flags,
        ]
        popen = process.start(command, self.said)
        self.addCleanup(process.end, popen)
        return popen

    def reached(self):
        code, out, _ = process.run([settings.PROGRAM, "backup", "verify", "--list", self.folder, "-o", "json"])
        ranges = json.loads(out)["incarnations"][-1]["ranges"] if code == 0 else []
        return ranges[-1]["to"]["position"] if ranges else -1

    def poison(self, cluster, number):
        """Let the cluster skip a command, and return its position."""

        def skipped():
            try:
                cluster.settled().client.propose(b"put poison%d yes" % number, timeout=settings.timeout(60))
            except grpc.RpcError as error:
                self.assertTrue(fate(error) == NOT_APPENDED or "lockstep-position" in trailers(error), error)
                return int(trailers(error).get("lockstep-position", 0))
            return self.fail("the command was applied")

        return self.wait(skipped, "a command is skipped")

    def test_the_cluster_goes_back_to_any_position_after_kills_and_its_loss(self):
        cluster = self.cluster(machine="./kv.so", sections={"storage": {"snapshot_after": "4MiB"}})
        subprocess.run(
            [
                "cc",
                "-O1",
                settings.SOURCE / "tests/system/poisoned_kv.c",
                *settings.MACHINE_FLAGS,
                "-o",
                cluster.directory / "kv.so",
            ],
            check=True,
        )
        self.folder, self.said = cluster.directory / "backup", cluster.directory / "follow.txt"
        cluster.start_steady()
        follower = self.follow(cluster.endpoints()[:1])
        self.wait(lambda: self.reached() >= 0, "the first base")
        refusal = self.lockstep("backup", "follow", self.folder, code=5)
        self.assertRegex(refusal, rf"in use by (process {follower.pid}|another process)\s+stop that process")
        with self.load(cluster) as load:
            load.wait_acknowledged(200)
            skipped = self.poison(cluster, 0)
            for number in range(KILLS):
                victim = cluster.leader() if number > 0 else cluster["n1"]  # the only node that the command line names
                load.wait_in_flight()
                victim.kill()
                load.wait_writable(time.monotonic())
                load.wait_acknowledged(200)
                for _ in range(
                    5
                ):  # enough for a snapshot. A short snapshot_age would erase entries that the backup lacks.
                    cluster.leader().write(b"get " + b"x" * 900_000)
                goal = cluster.leader().status_now().applied_position
                self.wait(lambda: self.reached() >= goal, lambda: f"the backup goes on:\n{self.said.read_text()}")
                victim.start()
                cluster.settled()
                if number % 2 == 1:
                    process.end(follower)
                    starts = self.said.read_text().count("copying the log")
                    follower = self.follow(cluster.endpoints())
                    self.wait(lambda: self.said.read_text().count("copying the log") > starts, "the backup goes on")
                    follower.send_signal(signal.SIGTERM)
                    self.assertEqual(follower.wait(settings.timeout(60)), 0)
                    follower = self.follow(cluster.endpoints())
            self.wait(lambda: len(list(self.folder.glob("*/base-*[0-9]"))) > 1, "a second base")
            self.assertIn("The continuous backup is ", self.lockstep("status", "--to", ",".join(cluster.endpoints())))
            time.sleep(self.random.uniform(0, 1))
            load.wait_in_flight()
            for node in cluster.nodes:
                node.kill()
        follower.send_signal(signal.SIGTERM)
        self.assertIn(follower.wait(settings.timeout(60)), (3, 4), "the last copy has failed")
        self.assertNotIn("gap", self.said.read_text())
        self.assertIn("every byte was checked", self.lockstep("backup", "verify", self.folder, "--restore"))

        cluster.sections["raft"].update(election_timeout="1s")  # a restored node waits for its first election
        cluster.write_config()
        end, applied = self.reached(), [command for command in load.commands if command.outcome == APPLIED]
        lost = [command.ended for command in applied if command.position > end]
        say(
            f"{len(applied)} commands; the backup lacks the last {len(lost)}, "
            f"of {max(lost, default=0) - min(lost, default=0):.2f} s"
        )
        self.assertIn(f"--until {end}", self.lockstep("backup", "verify", self.folder, "--until", str(end + 1), code=5))
        for position in (skipped, *(self.random.randint(1, end) for _ in range(RESTORES))):
            node, result = self.restored(cluster, self.folder, "--until", str(position))
            self.check_state(node, applied, position)
        moment = datetime.datetime.fromtimestamp(
            result["last_time_ns"] // 10**9, datetime.timezone(datetime.timedelta(hours=2))
        )
        text = moment.isoformat().replace("+", f".{result['last_time_ns'] % 10**9:09}+")
        node, timed = self.restored(cluster, self.folder, "--until", text)
        self.assertEqual(timed["last_time_ns"], result["last_time_ns"])
        self.check_state(node, applied, timed["last_position"])
        self.assertIn("checks nothing", self.lockstep("backup", "verify", "--list", "--restore", self.folder, code=2))
        listed = self.lockstep("backup", "verify", "--list", self.folder).splitlines()[-1].split()[3]
        self.assertIn(f"position {end},", self.lockstep("backup", "verify", self.folder, "--until", listed))
        self.assertIn(
            "its parent directory", self.lockstep("backup", "follow", next(self.folder.glob("*/base-*")).parent, code=5)
        )
        self.assertIn("with its zone", self.lockstep("backup", "verify", self.folder, "--until", text[:19], code=2))

    def test_a_gap_is_reported_only_after_waiting_for_the_members_that_are_down(self):
        cluster = self.cluster(sections={"storage": {"snapshot_after": "64KiB"}})
        keeper = cluster["n3"]
        keeper.environment["LOCKSTEP_STORAGE_SNAPSHOT_AFTER"] = "1GiB"
        cluster.start().ready()
        self.folder, self.said = cluster.directory / "backup", cluster.directory / "follow.txt"
        follower = self.follow(cluster.endpoints(), base_every="1h")
        self.wait(lambda: self.reached() >= 0, "the first base")

        def leave_log_only_at_keeper():
            process.end(follower)
            for _ in range(12):
                position = cluster.settled().write(b"get " + b"x" * 100_000).position
            self.wait(lambda: keeper.status_now().applied_position >= position, "the keeper has the log")
            keeper.kill()
            return position

        def follow_until_it_waits():
            self.said.write_text("")
            waiting = self.follow(cluster.endpoints(), "--timeout", "10m", base_every="1h")
            self.wait(lambda: "for the others" in self.said.read_text(), self.said.read_text)
            return waiting

        position = leave_log_only_at_keeper()
        follower = follow_until_it_waits()
        follower.terminate()
        follower.wait(settings.timeout(60))
        self.assertNotIn("gap:", self.said.read_text())

        follower = follow_until_it_waits()
        keeper.start()
        self.wait(lambda: self.reached() >= position, self.said.read_text)
        self.assertNotIn("gap:", self.said.read_text())

        leave_log_only_at_keeper()
        self.follow(cluster.endpoints(), "--timeout", "1s", base_every="1h")
        self.wait(lambda: "gap:" in self.said.read_text(), self.said.read_text)

    def test_only_the_flag_shortens_the_retention_period(self):
        cluster, other = (self.cluster(nodes=1, directory=f"{self.directory}/{name}").start() for name in "ab")
        node, stranger = cluster.ready(), other.ready()
        self.folder, self.said = cluster.directory / "backup", cluster.directory / "follow.txt"

        def period_of_run(*flags):
            position = node.write(b"put key value").position
            follower = self.follow([node.client_endpoint], *flags)
            self.wait(lambda: self.reached() >= position and len(list(self.folder.glob("keep-*"))) == 1, "a round")
            process.end(follower)
            return re.findall(r"retention period of \S+ is (\w+)", self.said.read_text())[-1]

        self.assertEqual(period_of_run("--keep", "90d"), "90d")
        self.lockstep("backup", "follow", self.folder, "--from", stranger.client_endpoint, "--keep", "1s", code=5)
        self.assertEqual(period_of_run(), "90d")

        follower = self.follow([node.client_endpoint], "--keep", "2d")
        self.wait(lambda: [path.name for path in self.folder.glob("keep-*")] == ["keep-172800"], "the shorter period")
        process.end(follower)
        self.assertEqual(period_of_run(), "7d")

    def test_a_base_comes_from_a_member_that_joined_later_and_a_new_host_adds_to_the_bucket(self):
        cluster = self.cluster(nodes=1).start()
        first, late = cluster.ready(), cluster.newcomer("n2")
        self.addCleanup(late.close)
        self.folder, self.said = cluster.directory / "old", cluster.directory / "follow.txt"
        follower = self.follow([first.client_endpoint], base_every="1h")
        self.wait(lambda: self.reached() >= 0, "the first base")

        late.start(bootstrap=False)
        late.status_now()
        cluster.change("add", "n2", "--learner", "--client", late.client_endpoint, "--peer", late.peer_endpoint)
        joined = first.write(b"put key joined").position
        self.wait(lambda: self.reached() >= joined, "a round after the join")
        self.wait(lambda: late.status_now().applied_position >= joined, "the learner has the command")

        first.kill()
        late.kill()
        self.lockstep("recover", "--config", late.config, "--node", "n2", "--confirm", cluster.name)
        late.start(bootstrap=False)
        self.wait(lambda: late.readyz()[0] == 200, "the recovered node serves")
        recovered = late.write(b"put key recovered").position
        self.wait(lambda: self.reached() >= recovered, self.said.read_text)
        process.end(follower)

        bucket = shutil.copytree(self.folder, cluster.directory / "bucket", ignore=shutil.ignore_patterns("*.new"))
        newest = late.write(b"put key newest").position
        self.folder = cluster.directory / "new"
        follower = self.follow([late.client_endpoint], base_every="1h")
        self.wait(lambda: self.reached() >= newest, self.said.read_text)
        process.end(follower)

        def files(directory):
            return {path.relative_to(directory) for path in directory.glob("*/*")}

        self.assertEqual(files(bucket) & files(self.folder), set())
        shutil.copytree(self.folder, bucket, dirs_exist_ok=True)
        self.assertEqual(self.json("backup", "verify", bucket)["last_position"], newest)

    def check_state(self, node, applied, position):
        self.assertEqual(node.status_now().applied_position, position)
        self.assertNotEqual(node.read(b"get poison0").code, 0)
        puts = [command for command in applied if command.payload.startswith(b"put key")]
        nearest = sorted(puts, key=lambda command: abs(command.position - position))[:500]
        for command in puts if len(puts) < 2000 or settings.FULL else nearest + self.random.sample(puts, 500):
            _, key, value = command.payload.split(b" ", 2)
            answer = node.read(b"get " + key)
            self.assertEqual(
                answer.reply if answer.code == 0 else None,
                value if command.position <= position else None,
                f"position {command.position}, restored to {position}",
            )


if __name__ == "__main__":
    main()
