# SPDX-License-Identifier: Apache-2.0
"""Backups of a running cluster, with real processes. tests/unit/server/node/requests/test_backups.c has the rules;
these tests add the command line, the client port, and kill -9. How much a continuous backup lacks at its end is
measured and printed, not asserted."""

import datetime
import json
import os
import pty
import shutil
import signal
import subprocess
import time

import grpc

from harness import process, settings
from harness.api import APPLIED, NOT_APPENDED, fate, trailers
from harness.case import Case, main, say
from harness.cluster import until

KILLS = settings.by_length(2, 3, 40)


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


class Continuous(BackupCase):
    def follow(self, endpoints):
        command = [
            settings.PROGRAM,
            "backup",
            "follow",
            self.folder,
            "--from",
            ",".join(endpoints),
            "--base-every",
            "1s",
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
        self.assertIn("in use", self.lockstep("backup", "follow", self.folder, code=5))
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
            self.wait(lambda: len(list(self.folder.glob("0001-*/base-*"))) > 1, "a second base")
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
        for position in (skipped, *(self.random.randint(1, end) for _ in range(5))):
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
            "its parent directory", self.lockstep("backup", "follow", next(self.folder.glob("0001-*")), code=5)
        )
        self.assertIn("with its zone", self.lockstep("backup", "verify", self.folder, "--until", text[:19], code=2))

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
