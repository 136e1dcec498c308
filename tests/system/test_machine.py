# SPDX-License-Identifier: Apache-2.0
"""The lifecycle of a machine, with real processes. The author of examples/bank/bank.c ships a second version;
faulty.c breaks in every way that docs/faults.md names."""

import contextlib
import hashlib
import json
import os
import pathlib
import re
import resource
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import unittest.mock
import urllib.request

import grpc

from harness import network, ports, privileges, process, settings
from harness.api import CALL_SECONDS, pb, trailers
from harness.case import Case, full_length_only, main, say
from harness.clients import Failure, open_clients
from harness.cluster import Cluster, until

BANK, FAULTY = settings.SOURCE / "examples/bank/bank.c", settings.SOURCE / "tests/system/faulty.c"
SEGV = "ended with signal 11"


def build(source, file, *flags):
    subprocess.run(["cc", *flags, source, *settings.MACHINE_FLAGS, "-o", file], check=True)
    return pathlib.Path(file)


def sha256(file):
    return hashlib.sha256(file.read_bytes()).hexdigest()


def metric_lines(node):
    with urllib.request.urlopen(f"http://{node.client_endpoint}/metrics", timeout=CALL_SECONDS) as answer:
        return answer.read().decode().splitlines()


def metric(node, name):
    values = dict(line.rsplit(" ", 1) for line in metric_lines(node))
    return int(values.get(f"lockstep_{name}", -1))


def is_bad(node, code):
    """Whether the node or the whole cluster has this problem, at the level bad."""
    return any(
        metric(node, f'problem{{code="{code}",level="bad",subject="{subject}"}}') == 1
        for subject in (node.name, "cluster")
    )


def machines_of(node):
    """The pids of the node's child processes, except those that verify a snapshot."""
    found = []
    for stat in pathlib.Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            name, _, fields = stat.read_text().rpartition(")")
            state, parent = fields.split()[:2]
            if int(parent) == node.pid and state != "Z" and name.endswith("(ls-machine"):
                found.append(int(stat.parent.name))
    return found


@contextlib.contextmanager
def switched_on(name, *nodes):
    """Turn a switch of faulty.c on."""
    files = [pathlib.Path(f"{node.data}.{name}") for node in nodes]
    for file in files:
        file.touch()
    try:
        yield
    finally:
        for file in files:
            file.unlink()


def start_faulty(cluster, durability="fsync", steady=False):
    build(FAULTY, cluster.directory / cluster.machine)
    for node in cluster.nodes:
        node.environment.update(MACHINE_FAULTY=str(node.data), LOCKSTEP_DURABILITY=durability)
        for name in ("ASAN_OPTIONS", "UBSAN_OPTIONS", "TSAN_OPTIONS"):  # the machine's crashes are no findings
            node.environment[name] = os.environ.get(name, "") + ":handle_segv=0"
    if steady:
        cluster.start_steady()
    return cluster.start()


class MachineCase(Case):
    nodes = None

    def command(self, *words, to=None):
        return [settings.PROGRAM, *words, "--to", to or ",".join(n.client_endpoint for n in self.nodes.running())]

    def lockstep(self, *words, code=0, to=None, **options):
        """Run a command and check its exit code. Returns standard output, then standard error."""
        ended, out, errors = process.run_through_stalls(
            self.command(*words, to=to), seconds=settings.timeout(140), **options
        )
        self.assertEqual(ended, code, out + errors)
        return out + process.without_retries(errors)

    def json(self, *words, **options):
        """The last object that the command prints."""
        return [
            json.loads(line) for line in self.lockstep(*words, "-o", "json", **options).splitlines() if line[0] == "{"
        ][-1]

    def background(self, command, **options):
        popen = self.enterContext(
            subprocess.Popen(
                process.dies_with_us(command),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
                env=process.clean_environment(),
                **options,
            )
        )
        self.addCleanup(process.end, popen)
        return popen

    def wait(self, condition, seconds=20):
        return until(condition, settings.timeout(seconds), "the condition of this test", pause=0.05)

    def wait_warning(self, node, text):
        say(self.wait(lambda: next((w for w in node.warnings() if text in w), None)))

    def wait_level(self):
        """Wait until all replicas are ready and equal."""
        self.wait(lambda: all(node.readyz()[0] == 200 for node in self.nodes.nodes))
        self.nodes.wait_equal()
        self.nodes.wait_hashes()

    def count(self):
        return int(self.nodes.leader().read(b"count").reply)

    @contextlib.contextmanager
    def under_load(self, what):
        """Keep 64 commands in flight.

        Each must be answered, and applied once. The caller counts its own applied commands in self.applied.
        """
        self.applied = self.count()
        load = self.background([settings.IN_FLIGHT, ",".join(self.nodes.endpoints())])
        self.assertEqual(load.stdout.readline(), "ready\n")
        yield
        out = load.communicate(timeout=settings.timeout(120))[0]
        self.assertEqual(load.returncode, 0, out)
        applied, longest_ms = map(int, out.split())
        say(f"{what}: the longest pause of {applied} other commands was {longest_ms} ms")
        self.assertEqual(self.count(), self.applied + applied)

    def check_costs_one_error(self, command, reason):  # X5
        self.wait_level()
        before = self.json("machine", "skip", "--list")["skipped_total"]
        with self.under_load(command):
            result = self.json("propose", command, "--timeout", "60s", code=5)
        self.assertEqual((result["outcome"], result["error"]), ("skipped", "ESKIPPED"))
        self.assertIn(f"command {result['position']} was skipped: apply() {reason}", result["text"])
        self.wait_level()
        after = self.json("machine", "skip", "--list")
        self.assertEqual((after["skipped_total"], after["skipped"][0]["position"]), (before + 1, result["position"]))
        self.assertEqual(metric(self.nodes["n1"], "commands_skipped_total"), before + 1)


class SharedFaulty(MachineCase):
    """The tests of a class share a cluster of faulty.c.

    The leader is steady, because a new leader would leave a skip to the operator (X5).
    """

    size, durability, sections = 3, "fsync", {}

    @classmethod
    def setUpClass(cls):
        settings.TEMPORARY.mkdir(parents=True, exist_ok=True)
        directory = cls.enterClassContext(
            tempfile.TemporaryDirectory(prefix=f"{cls.__name__}-", dir=settings.TEMPORARY)
        )
        cls.nodes = Cluster(directory, nodes=cls.size, machine="./faulty.so", sections=cls.sections)
        cls.addClassCleanup(cls.nodes.close)
        start_faulty(cls.nodes, cls.durability, steady=True)

    def setUp(self):
        super().setUp()
        self.addCleanup(lambda: say(self.nodes.tails()) if self.failed() else None)
        self.nodes.start().settled()
        self.wait_level()
        self.leader = self.nodes.settled()
        self.follower, self.other = self.nodes.followers(self.leader) or (None, None)

    def failure(self, call, *arguments, **options):
        with self.assertRaises(grpc.RpcError) as caught:
            call(*arguments, **options)
        return caught.exception


class Crash(SharedFaulty):
    """This class also runs under the sanitizers."""

    def test_a_command_that_crashes_every_replica_costs_one_error(self):
        with switched_on("slow-start", *self.nodes.nodes):
            self.check_costs_one_error("null at fsync", SEGV)
        advice = self.lockstep("machine", "skip", "--list").rpartition("\n  lockstep ")[2].split()
        self.assertIn("null at fsync", self.lockstep(*advice, to=self.leader.client_endpoint))

    def test_a_repetition_is_skipped_again_and_the_same_bytes_are_quarantined(self):  # X7
        stub = self.leader.client.lockstep
        session = stub.OpenSession(pb.OpenSessionRequest(), timeout=CALL_SECONDS).session
        errors = [
            self.failure(n.client.propose, b"null again", session=session, seq=1) for n in (self.leader, self.follower)
        ]
        position = trailers(errors[0])["lockstep-position"]
        for error in errors:
            self.assertEqual((error.code(), error.details()), (grpc.StatusCode.ABORTED, errors[0].details()))
            self.assertEqual(trailers(error), {"lockstep-outcome": "skipped", "lockstep-position": position})
        self.assertIn(f"command {position} was skipped", errors[0].details())
        quarantined = self.failure(self.follower.client.propose, b"null again", session=session, seq=2)
        self.assertEqual(trailers(quarantined), {"lockstep-outcome": "not-appended", "lockstep-cause": "machine"})
        self.leader.client.propose(b"add", session=session, seq=3)

        out = self.lockstep(
            "propose",
            "-",
            "--no-session",
            "--timeout",
            "60s",
            code=5,
            stdin=b"add\nnull again\nreturn\nnull in a stream\nadd\n",
        )
        self.assertRegex(out, f"^ok\n.*in the last minute.*\n.*skipped.*returned -1\n.*skipped.*{SEGV}.*\nok\n")

    def test_a_query_that_crashes_the_machine_fails_alone(self):
        before = metric(self.leader, "machine_faults_total")
        with self.under_load("a crash in query()"):
            self.assertIn(f"query() {SEGV}", self.lockstep("query", "null", code=1))
            self.assertEqual(self.failure(self.follower.client.query, b"null").code(), grpc.StatusCode.INTERNAL)
        self.assertEqual(metric(self.leader, "machine_faults_total"), before + 1)

    def test_an_upgrade_under_load_loses_no_command(self):
        mib = settings.by_length(1, 32, 1024)
        second = build(FAULTY, f"{self.directory}/second.so", '-DVERSION="2"')
        self.leader.write(f"grow {mib}".encode())
        self.wait_level()
        with self.under_load(f"an upgrade with {mib} MiB of state"):
            say(self.lockstep("machine", "upgrade", second, "--confirm", self.nodes.name))
        self.wait_level()
        for node in self.nodes.nodes:
            self.assertEqual(metric(node, f'machine_info{{name="faulty",version="2",sha256="{sha256(second)}"}}'), 1)


class BadRelease(SharedFaulty):
    size, durability = 1, "os"

    def test_status_prints_the_command_that_goes_back_without_the_file(self):  # U6, X7
        self.lockstep("machine", "upgrade", build(FAULTY, f"{self.directory}/bad.so", '-DVERSION="bad"'))
        for number in range(3):
            self.lockstep("propose", f"order {number}", "--timeout", "60s", code=5)
        problems = self.wait(
            lambda: [
                p
                for p in json.loads(process.run(self.command("status", "-o", "json"))[1])["problems"]
                if p["code"] == "bad_release"
            ]
        )
        self.assertIn("faulty bad is a bad release", problems[0]["text"])
        ended, out, errors = process.run(
            [settings.PROGRAM, *problems[0]["command"].split()[1:]], seconds=settings.timeout(60)
        )
        self.assertEqual(ended, 0, out + errors)
        self.lockstep("propose", "order 0")
        self.assertIn("has no such version", self.lockstep("machine", "upgrade", "0" * 12, code=5))


class FaultyCommands(SharedFaulty):
    """The kinds of fault differ only in how one node notices them."""

    size, durability, sections = 1, "os", {"runner": {"memory": "64MiB"}}

    def wait_snapshots(self):
        """Wait for the snapshots that follow the newest machine change."""
        self.wait(
            lambda: all(n.metric("snapshot_index") >= n.overview().cluster.configuration for n in self.nodes.nodes)
        )

    def test_a_full_memory_leaves_space_for_a_snapshot(self):
        self.leader.write(b"fill")
        self.check_costs_one_error("null when full", SEGV)
        self.wait_snapshots()

    @full_length_only
    def test_a_state_in_the_reserve_is_restored_by_a_restart_and_an_upgrade(self):
        self.nodes = start_faulty(self.cluster(nodes=1, machine="./faulty.so", sections=self.sections))
        node = self.nodes.settled()
        index = node.write(b"grow 70").index
        self.wait(lambda: node.metric("snapshot_index") >= index)
        self.wait_warning(node, "runner.memory is 64")
        self.nodes.stop()
        self.nodes.start().settled()
        self.lockstep("machine", "upgrade", build(FAULTY, f"{self.directory}/second.so", '-DVERSION="2"'))
        node.write(b"leak")
        self.assertEqual(metric(node, "machine_faults_total"), 0)

    def test_a_crash_for_a_full_memory_skips_nothing_and_more_memory_is_advised(self):  # X11
        self.nodes = start_faulty(self.cluster(nodes=1, machine="./faulty.so", sections=self.sections))
        node = self.nodes.settled()
        node.write(b"grow 50")
        self.background(self.command("propose", "grow 51", "--no-session"), stderr=subprocess.DEVNULL)
        self.wait(lambda: is_bad(node, "memory"))
        status = self.lockstep("status")
        self.assertIn("Raise runner.memory, which is 64", status)
        self.assertNotIn("skip", status)
        self.nodes.stop()
        node.environment.update(LOCKSTEP_RUNNER_MEMORY="256MiB")
        self.nodes.start().settled()
        self.assertEqual(self.count(), 2)

    def test_the_last_words_before_a_crash_are_logged_and_only_the_first_crash_may_dump_core(self):
        self.nodes = start_faulty(self.cluster(nodes=1, machine="./faulty.so"))
        node = self.nodes.settled()
        allowed = (min(1, resource.getrlimit(resource.RLIMIT_CORE)[1] % 2**64),) * 2  # too small for a real dump
        resource.prlimit(node.pid, resource.RLIMIT_CORE, allowed)
        os.kill(self.wait(lambda: machines_of(node))[0], signal.SIGKILL)
        self.count()
        self.assertEqual(resource.prlimit(min(machines_of(node)), resource.RLIMIT_CORE), allowed)
        self.check_costs_one_error("null after words", SEGV)
        self.assertEqual(resource.prlimit(min(machines_of(node)), resource.RLIMIT_CORE), (0, 0))
        self.wait(lambda: "printed null after words\n" in node.output.read_text())
        self.wait(lambda: "machine: the last word position=" in node.output.read_text())

    def test_a_query_that_the_machine_does_not_answer_is_named_so(self):
        self.assertIn("the state machine does not answer this query", self.lockstep("query", "minus", code=5))

    def test_every_kind_of_fault_costs_one_error(self):
        for command, reason in (
            ("null at memory", SEGV),
            ("exit", "ended with exit status 0"),
            ("return", "returned -1"),
            ("long reply", "gave a reply longer"),
            ("malloc 4 GiB", SEGV),
        ):
            self.check_costs_one_error(command, reason)
        self.check_costs_one_error("overflow", SEGV)  # a write after the payload

    def test_an_endless_loop_costs_one_error(self):
        """The short limit has a node to itself, because a stalled host would trip it in the other tests."""
        self.nodes = start_faulty(
            self.cluster(nodes=1, machine="./faulty.so", sections={"runner": {"call_timeout": "1s"}})
        )
        self.check_costs_one_error("loop", "did not return")

    def test_a_backup_during_a_hanging_command_includes_its_skip(self):  # BK9
        sections = {"runner": {"call_timeout": "1s"}}
        self.nodes = start_faulty(self.cluster(nodes=1, machine="./faulty.so", sections=sections))
        node, file = self.nodes.ready(), f"{self.directory}/backup"
        hanging = node.client.lockstep.Propose.future(pb.ProposeRequest(command=b"loop"), settings.timeout(120))

        def backup_with_the_command():
            # Without --alone, the query for the shard map would wait for the skip first.
            create = ["backup", "create", "--alone", "--from", node.client_endpoint, "--to", file, "--timeout", "2m"]
            code, out, errors = process.run([settings.PROGRAM, *create], settings.timeout(120))
            self.assertEqual(code, 0, errors)
            os.remove(file)
            return ", position 1," in out and out

        self.assertRegex(self.wait(backup_with_the_command, 120), "skipped +1 command")
        self.assertIsNotNone(hanging.exception())

    @full_length_only
    def test_a_leak_costs_a_new_start_each_time_the_memory_is_used_up(self):
        with switched_on("slow-start", self.leader), self.under_load("leak"):
            for _ in range(3):
                faults = metric(self.leader, "machine_faults_total")
                for _ in range(11):  # 8 MiB each: more than the limit and its reserve
                    index = self.leader.client.propose(b"leak").index
                    self.applied += 1
                    if metric(self.leader, "machine_faults_total") > faults:
                        break
                self.wait(lambda: self.leader.metric("snapshot_index") >= index)

    @full_length_only
    def test_a_leak_that_outruns_the_snapshots_does_not_halt_the_machine_for_ever(self):
        self.nodes = start_faulty(self.cluster(nodes=1, machine="./faulty.so", sections=self.sections))
        node = self.nodes.settled()
        node.write(b"grow 40")  # so a snapshot takes longer than the leaks that fill the reserve
        with switched_on("copy", node):
            for _ in range(12):
                self.lockstep("propose", "leak", "--timeout", "60s")
        self.assertEqual(self.count(), 13)

    def propose_entries(self, *entries):
        """Returns the results, from a node that has a state of 24 MiB. Each entry is a list of commands."""
        sections = {**self.sections, "testing": {"window": 64}}  # admission control would split the entries
        self.nodes = start_faulty(self.cluster(nodes=1, machine="./faulty.so", sections=sections))
        node = self.nodes.settled()
        node.write(b"grow 24")

        def requests():
            for commands in entries:
                index = node.status_now().last_index
                yield pb.ProposeStreamRequest(commands=[pb.ProposeRequest(command=command) for command in commands])
                self.wait(lambda index=index: node.status_now().last_index > index)

        with switched_on("copy", node):
            answers = node.client.lockstep.ProposeStream(requests(), timeout=settings.timeout(60))
            return [result for answer in answers for result in answer.results]

    def test_a_leak_of_several_times_the_memory_within_one_log_entry_halts_nothing(self):
        results = self.propose_entries([b"leak"] * 30, [b"leak"] * 30)
        self.assertEqual([result.outcome for result in results], [pb.OUTCOME_APPLIED] * 60)
        self.assertEqual(len({result.response.index for result in results}), 2)
        self.assertEqual(self.count(), 61)
        self.assertEqual(metric(self.nodes.nodes[0], "machine_faults_total"), 2)

    def test_a_command_that_crashes_after_such_a_leak_is_skipped(self):
        results = self.propose_entries([b"leak"] * 15 + [b"null", b"order"])
        self.assertEqual([result.outcome == pb.OUTCOME_APPLIED for result in results], [True] * 15 + [False, True])
        self.assertEqual(self.count(), 17)

    @full_length_only
    def test_a_snapshot_that_lacked_memory_is_taken_again_with_more(self):
        self.nodes = start_faulty(
            self.cluster(nodes=1, machine="./faulty.so", sections={**self.sections, "storage": {"snapshot_age": "1s"}})
        )
        node = self.nodes.settled()
        with switched_on("copy", node):
            node.write(b"grow 56")  # with its copy: more than 1.5 times the limit, and less than twice
            for _ in range(3):  # the faults must not add up
                index = node.write(b"more").index
                self.wait(lambda: node.write(b"more") and node.metric("snapshot_index") >= index)

    def test_the_client_packages_do_not_repeat_a_skipped_command(self):
        for client in open_clients(self, [self.leader.client_endpoint]):
            with self.assertRaisesRegex(Failure, f"^Skipped.*{SEGV}"):
                client.propose(command=f"null from {client.driver.language}")

    def test_the_operator_must_confirm_the_skip_of_a_command_that_was_answered(self):  # X5
        self.wait_snapshots()
        before = self.count()
        position = self.leader.write(b"fragile").position
        self.wait_level()
        with switched_on("fragile", *self.nodes.nodes):
            for pid in [pid for node in self.nodes.nodes for pid in machines_of(node)]:
                os.kill(pid, signal.SIGKILL)
            self.wait(lambda: all(is_bad(node, "machine_halted") for node in self.nodes.nodes))
            self.assertIn(f"lockstep machine skip {position}", self.lockstep("status"))
            self.assertRegex(
                self.lockstep("machine", "skip", position, code=5), "(?s)may have seen.*confirmation is required"
            )
            say(self.lockstep("machine", "skip", position, "--confirm", self.nodes.name))
            self.wait_level()
        self.assertEqual(self.count(), before)


class OneReplica(SharedFaulty):
    durability, sections = "os", {"storage": {"snapshot_age": "1s"}}

    def kill_machine(self, node):
        os.kill(self.wait(lambda: machines_of(node))[0], signal.SIGKILL)

    def restart(self, node):
        self.assertEqual(node.terminate(), 0)
        node.start()

    def test_a_command_that_crashes_every_replica_costs_one_error(self):
        self.check_costs_one_error("null at os", SEGV)

    def test_a_machine_that_the_memory_killer_ends_is_started_again(self):
        with self.under_load("kill -9 of the leader's machine"):
            self.kill_machine(self.leader)
            self.count()

    def test_a_replica_that_crashes_while_it_starts_halts_and_the_others_go_on(self):  # X4
        self.wait(lambda: self.leader.write(b"add") and self.follower.metric("snapshot_index") > 0)
        for call in ("open", "restore"):
            with switched_on(call, self.follower):
                self.kill_machine(self.follower)
                self.wait_warning(self.follower, f"{call}() {SEGV}")
                self.wait(lambda: is_bad(self.follower, "machine_halted") and self.follower.readyz()[0] == 503)
                self.follower.write(b"add")
                self.wait(lambda: [node.get("same") for node in self.json("status")["nodes"]] == [True] * 3)
            self.wait_level()

    def test_a_replica_that_crashes_in_hash_or_a_snapshot_goes_on_without_them(self):
        for call, warning in (("hash", "twice in hash()"), ("snapshot", "twice in a snapshot call")):
            with switched_on(call, self.follower):
                self.wait(lambda: self.leader.write(b"add") and warning in str(self.follower.warnings()))
                self.assertEqual(
                    int(self.follower.read(b"count", consistency=pb.CONSISTENCY_FOLLOWER).reply), self.count()
                )
        self.restart(self.follower)

    def test_a_crash_of_the_writer_is_not_blamed_on_the_command_beside_it(self):
        log, before = self.follower.output, len(self.follower.output.read_text())
        with switched_on("beside", self.follower), switched_on("wait", self.follower):
            self.wait(lambda: self.leader.write(b"add") and "the writer waits" in log.read_text()[before:])
            self.leader.write(b"wait")
            self.wait(lambda: " failed" in log.read_text()[before:])
        self.assertRegex(log.read_text()[before:], f"the writer waits\n(.*\n)*?.* failed: a snapshot call {SEGV}")
        self.restart(self.follower)

    def test_a_replica_that_differs_keeps_its_evidence_and_is_repaired(self):  # D1, D2
        before, began = metric(self.other, "state_transfers_total"), time.monotonic()
        with switched_on("differ", self.other):
            self.leader.write(b"differ")
            self.wait(lambda: metric(self.other, "state_transfers_total") == before + 1)
        say(f"repaired after {time.monotonic() - began:.1f} s")
        self.wait_level()
        self.assertTrue(list(self.other.data.glob("divergence-*/hashes.txt")))

    def test_a_slow_leader_says_so_and_its_client_is_answered_by_another(self):
        before = metric(self.leader, "machine_faults_total")
        with switched_on("wait", self.leader):
            self.lockstep("propose", "wait", "--timeout", "60s")
            self.wait(lambda: "does not return from apply() at command" in self.leader.readyz()[1])
            self.assertTrue(is_bad(self.leader, "machine_stalled"))
        self.wait_level()
        self.assertEqual(metric(self.leader, "machine_faults_total"), before)

    def test_a_node_that_is_killed_three_times_leaves_no_orphan_and_then_only_votes(self):  # X1
        node, crashes = self.follower, self.follower.data / "crashes"
        with switched_on("hog", node):
            self.restart(node)
            for count in (1, 2, 3):
                self.wait(lambda: crashes.exists() and crashes.stat().st_size == count)
                (machine,) = machines_of(node)
                node.kill()
                self.wait(lambda: not process.is_alive(machine))
                node.start()
            self.wait_warning(node, "killed three times")
            self.other.kill()
            self.leader.write(b"add")
            self.assertEqual(machines_of(node), [])
        if not settings.FULL:
            self.restart(node)  # a clean stop spares the minute
        self.wait(lambda: node.readyz()[0] == 200 and not crashes.exists(), 60)

    def test_an_upgrade_goes_on_with_the_next_leader(self):
        second = build(FAULTY, f"{self.directory}/second.so", '-DVERSION="2"')
        command = self.command("machine", "upgrade", second, "--confirm", self.nodes.name)
        with switched_on("wait-2", self.leader):
            interrupted = self.background(command, stderr=subprocess.STDOUT)
            self.wait(lambda: len(machines_of(self.leader)) == 2)
            interrupted.send_signal(signal.SIGINT)
            self.assertIn("an upgrade that has started continues", interrupted.stdout.read())
            upgrade = self.background(command, stderr=subprocess.STDOUT)
            say(upgrade.stdout.readline())  # a line of progress: this leader has the request
            if settings.FULL:
                time.sleep(11)  # longer than the default deadline of a call
            self.leader.kill()
        self.assertIn("active from position", upgrade.communicate(timeout=settings.timeout(60))[0])
        self.leader.start()
        self.wait_level()
        self.assertEqual(self.leader.status_now().machine_version, "2")


class Backups(MachineCase):
    def test_the_offline_commands_tell_that_a_replica_has_diverged(self):  # D8
        self.nodes = start_faulty(self.cluster(nodes=3, machine="./faulty.so"), steady=True)
        leader = self.nodes.settled()
        node, backup = self.nodes.followers(leader)[0], self.nodes.directory / "backup"
        self.wait_level()

        def offline(*words):
            code, out, errors = process.run([settings.PROGRAM, *words], seconds=settings.timeout(60), stdin=b"")
            return code, out + errors

        # The first divergence is repaired. After the second one, the replica stays stopped.
        with switched_on("differ", node):
            leader.write(b"differ")
            self.wait(lambda: metric(node, "state_transfers_total") == 1)
            self.wait_level()
            leader.write(b"differ")
            self.wait(lambda: node.readyz()[0] != 200 and b"outvoted" in (node.data / "hashes").read_bytes())
        self.assertEqual(node.terminate(), 0)

        inspect = ("inspect", node.data)
        recover = ("recover", "--config", self.nodes.config, "--node", node.name)
        for words, expected in ((inspect, 0), ((*inspect, "--verify"), 0), (recover, 5)):
            code, text = offline(*words)
            self.assertEqual(code, expected, text)
            self.assertRegex(text, r"differed from the majority's at entry \d+.*\n.*another survivor")
            self.assertGreater(json.loads(offline(*words, "-o", "json")[1].splitlines()[0])["diverged_at"], 0)
        code, text = offline("backup", "create", node.data, "--to", backup)
        self.assertEqual((code, backup.exists()), (7, False), text)
        self.assertIn("make the backup from another node", text)

        # The mark belongs to the old cluster.
        self.assertEqual(offline(*recover, "--confirm", self.nodes.name)[0], 0)
        self.assertNotIn("differed", offline(*inspect)[1])
        self.assertEqual(offline("backup", "create", node.data, "--to", backup)[0], 0)

    def start(self, nodes, **sections):
        self.nodes = start_faulty(self.cluster(nodes=nodes, machine="./faulty.so", sections=sections), steady=True)
        self.node = self.nodes.settled()

    def back_up(self):
        self.nodes.stop()
        self.backup = f"{self.directory}/backup"
        self.assertEqual(process.run([settings.PROGRAM, "backup", "create", self.node.data, "--to", self.backup])[0], 0)

    def verify(self, *words, code=0):
        ended, out, errors = process.run(
            [settings.PROGRAM, "backup", "verify", self.backup, *words], settings.timeout(60), self.node.environment
        )
        self.assertEqual(ended, code, out + errors)
        return out + process.without_retries(errors)

    def test_verify_restores_the_snapshot_only_on_request_and_compares_its_hash(self):
        self.start(1, storage={"snapshot_age": "1s"})
        index = self.node.write(b"grow 20").index  # more than an inbox holds
        self.wait(lambda: self.node.write(b"add") and self.node.metric("snapshot_index") >= index)
        count = self.count()
        self.back_up()
        self.assertRegex(
            self.verify("--restore"), rf"has the hash\(\) that the snapshot names\n.*{20 << 20:016x}{count:016x}"
        )
        for switch, reason in (("restore", f"restore() {SEGV}"), ("restore-wrongly", "has a different hash()")):
            with switched_on(switch, self.node):
                self.assertIn("--restore tries that", self.verify())
                self.assertIn(reason, self.verify("--restore", code=7))
        with switched_on("restore", self.node):
            self.assertIn("\n    faulty_restore at ", self.verify("--restore", code=7))

    @full_length_only
    def test_verify_applies_the_log_with_its_skips_and_versions(self):  # X6
        """The backup is of a follower whose machine never ran, because a machine takes a snapshot after each machine
        change."""
        self.start(3, runner={"on_fault": "stop"})
        leader, self.node = self.node, self.nodes.followers(self.node)[0]
        second, third = (build(FAULTY, f"{self.directory}/{n}.so", f'-DVERSION="{n}"') for n in (2, 3))
        for file in (second, third):
            self.lockstep("machine", "store", file, to=self.node.client_endpoint)
        self.assertEqual(self.node.terminate(), 0)
        leader.write(b"grow 20")
        leader.write(b"fragile")
        for command, cure in (("null", None), ("old bug", second)):
            stream = self.background(self.command("propose", "-", "--timeout", "60s"), stderr=subprocess.STDOUT)
            stream.stdin.write(f"add\n{command}\nadd\n")
            stream.stdin.close()
            self.wait(lambda: all(is_bad(node, "machine_halted") for node in self.nodes.running()))
            position = re.search(r"machine skip (\d+)", str(self.nodes.leader().warnings()))[1]
            self.lockstep("machine", *(("upgrade", cure) if cure else ("skip", position, "--confirm", self.nodes.name)))
            stream.wait(settings.timeout(60))
        self.lockstep("machine", "upgrade", third)
        index = self.nodes.leader().write(b"add").index
        count = self.count()
        with switched_on("open", self.node):
            self.node.start()
            self.wait(lambda: (status := self.node.status()) and status.commit_index >= index)
            self.back_up()
        restored = json.loads(self.verify("--restore", "-o", "json"))["restored"]
        self.assertEqual(
            (restored["skipped"], restored["versions"], restored["state_hash"]), (1, 3, f"{20 << 20:016x}{count:016x}")
        )
        with switched_on("fragile", self.node):
            self.assertRegex(
                self.verify("--restore", code=7),
                rf"version 1 of the state machine fails after command \d+: apply.. {SEGV}",
            )


class BankCase(MachineCase):
    def setUp(self):
        super().setUp()
        self.first = build(BANK, f"{self.directory}/bank.so")
        self.second = build(BANK, f"{self.directory}/bank-2.so", "-DBANK_VERSION=2")

    def refuse_a_transfer(self, **options):
        out = self.lockstep("propose", "-", stdin=b"open alice\nopen bob\ntransfer alice bob 500\n", code=5, **options)
        self.assertIn("lack of funds", out)

    def start_bank(self, **options):
        self.nodes = self.cluster(machine=str(self.first), **options).start()
        self.nodes.settled()
        self.refuse_a_transfer()

    def check_replicas(self, version, balance):
        self.wait_level()
        for node in self.nodes.nodes:
            self.assertEqual(node.read(b"balance bob", consistency=pb.CONSISTENCY_FOLLOWER).reply, balance)
            self.assertEqual(node.status_now().machine_version, version)
            self.assertEqual([metric(node, name) for name in ("state_diverged_total", "machine_faults_total")], [0, 0])


class Versions(BankCase):
    def test_a_refused_transfer_stays_refused_under_a_version_that_allows_it(self):  # U1, U6
        self.start_bank()
        self.assertIn("is the machine kv", self.lockstep("machine", "upgrade", settings.BUILD / "kv.so", code=5))

        for _ in range(2):  # a repetition does no harm
            self.assertEqual(self.json("machine", "upgrade", self.second)["step"], "done")
        self.lockstep("propose", "transfer alice bob 30")
        self.check_replicas("2", b"30")
        for end in ("terminate", "kill", "restart_host"):
            for node in self.nodes.nodes:
                node.terminate() if end == "terminate" else node.kill()
                if end == "restart_host":
                    node.restart_host()
            self.nodes.start()
            self.check_replicas("2", b"30")
            self.assertEqual(self.nodes.leader().read(b"overdrafts").reply, b"1")

        self.assertIn("an account is overdrawn", self.lockstep("machine", "upgrade", self.first, code=5))
        self.lockstep("propose", "deposit alice 30")
        self.lockstep("machine", "upgrade", self.first)
        self.check_replicas("1", b"30")
        versions = self.json("machine", "versions")
        self.assertEqual(
            [versions[key]["sha256"] for key in ("active", "previous")], [sha256(self.first), sha256(self.second)]
        )
        self.assertEqual(versions["stored"], sorted(versions["stored"]))
        self.assertRegex(self.lockstep("machine", "versions"), f"active .*{sha256(self.first)[:12]}")

    def test_a_plain_state_with_another_hash_under_the_same_version_text_needs_confirmation(self):
        def variant(name, old, new):
            source = pathlib.Path(self.directory, f"{name}.c")
            source.write_text(FAULTY.read_text().replace(old, new))
            return build(source, f"{self.directory}/{name}.so")

        self.nodes = self.cluster(nodes=1, machine=str(build(FAULTY, f"{self.directory}/faulty.so")))
        self.nodes.start_steady().write(b"one")
        self.lockstep("machine", "upgrade", variant("fixed", "old bug", "no bug"))

        narrower = variant(
            "narrower", "uint64_t count, ballast_bytes;", "uint32_t flags, count; uint64_t ballast_bytes;"
        )
        self.assertIn("a different hash() after restore()", self.lockstep("machine", "upgrade", narrower, code=5))

        rehashed = ("{faulty->head.count,", "{~faulty->head.count,")
        self.lockstep("machine", "upgrade", variant("rehashed", *rehashed), "--confirm", self.nodes.name)
        self.lockstep("machine", "upgrade", build(FAULTY, f"{self.directory}/second.so", '-DVERSION="2"'))
        self.assertEqual(self.nodes.leader().read(b"count").reply, b"1")

    def test_without_certificates_a_file_comes_only_from_a_directory_of_the_same_user(self):  # U8
        self.nodes = self.cluster(nodes=2, machine=str(self.first))
        leader = self.nodes.start_steady()
        (leader.data / "plugins").chmod(0o777)
        self.assertIn("lockstep machine store", self.lockstep("machine", "upgrade", self.second, code=5))
        (leader.data / "plugins").chmod(0o700)
        self.lockstep("machine", "upgrade", self.second)
        follower = self.nodes.followers(leader)[0]
        self.wait(
            lambda: re.search(
                f"{sha256(self.second)} .* from the directory of {leader.name}", follower.output.read_text()
            )
        )

    @full_length_only
    def test_local_keeps_its_version_until_the_rebuilt_file_is_activated(self):  # U1
        port = ports.free_base()
        to, hint = f"127.0.0.1:{port}", "lockstep machine upgrade --configured"
        for is_rebuilt in (False, True):
            local = self.background(
                [settings.PROGRAM, "local", "--dir", f"{self.directory}/local", "--port", port, "--machine", self.first]
            )
            line = next(line for line in local.stdout if "active version" in line or "writable" in line)
            self.assertIn(f"bank.so is not the active version, bank 1 is; '{hint}'" if is_rebuilt else "writable", line)
            if is_rebuilt:
                self.wait(
                    lambda: f"\n$ {hint}\n" in (out := self.lockstep("status", to=to)) and "working normally" in out
                )
                self.assertEqual(self.json("machine", "versions", to=to)["active"]["version"], "1")
                self.assertRegex(self.lockstep(*hint.split()[1:], to=to), "bank 2 .* active from position")
                self.assertEqual(self.json("query", "balance bob", to=to)["reply"], "0")
            else:
                self.refuse_a_transfer(to=to)
                shutil.copy(self.second, self.first)
            self.assertNotIn(hint, self.lockstep("status", to=to))
            local.send_signal(signal.SIGINT)
            self.assertEqual(local.wait(settings.timeout(30)), 0)

    @full_length_only
    def test_the_bank_refuses_a_zero_byte_and_the_map_of_an_unknown_version(self):
        self.start_bank(nodes=1)
        self.assertEqual(self.nodes["n1"].write(b"open carol\0and more").code, 1)
        source = pathlib.Path(self.directory, "third.c")
        source.write_text(BANK.read_text().replace('? "2" : "1"', '? "2" : "3"'))
        self.lockstep("machine", "upgrade", build(source, f"{self.directory}/third.so"))
        self.assertIn("version 3: its format is unknown", self.lockstep("machine", "upgrade", self.first, code=5))

    @full_length_only
    def test_upgrade_asks_only_about_errors_of_the_check_that_are_new(self):
        self.start_bank(nodes=1)

        def calling(name, expression):
            source = pathlib.Path(self.directory, f"{name}.c")
            includes = f'#include "{BANK}"\n#include <stdlib.h>\n#include <time.h>\n'
            source.write_text(f"{includes}long {name}(void) {{ return {expression}; }}\n")
            return build(source, f"{self.directory}/{name}.so")

        timed = calling("timed", "time(NULL)")
        errors = self.lockstep("machine", "upgrade", timed, code=5)
        self.assertIn("warning: the state machine uses a clock (time)", errors)
        self.assertIn("errors (time) that the active version lacks", errors)
        self.lockstep("machine", "upgrade", timed, "--confirm", self.json("machine", "versions")["cluster"])

        self.assertIn(
            "errors (rand) ", self.lockstep("machine", "upgrade", calling("worse", "time(0) + rand()"), code=5)
        )
        alike = calling("alike", "time(NULL) + 1")
        self.lockstep("machine", "upgrade", alike)
        self.lockstep("machine", "upgrade", self.first)
        self.lockstep("machine", "upgrade", alike)  # a rollback
        for words in ([], ["--configured", self.second]):
            self.assertIn("either a file or --configured", self.lockstep("machine", "upgrade", *words, code=2))

    def test_repaired_file_substitutes_for_the_named_version(self):
        self.start_bank(nodes=1)
        node, repaired = self.nodes["n1"], pathlib.Path(self.directory, "repaired.so")
        repaired.write_bytes(pathlib.Path(self.first).read_bytes() + b"repaired")
        self.nodes.stop()
        (node.data / "plugins" / f"{sha256(self.first)}.so").unlink()
        node.start(["--machine", repaired, "--substitute-for", sha256(self.first)[:4]])
        self.assertEqual(node.wait_exit(), 2, node.tail())
        node.start(["--machine", repaired, "--substitute-for", sha256(self.first)[:12]])
        self.check_replicas("1", b"0")
        self.assertIn(sha256(repaired)[:12], self.lockstep("machine", "upgrade", "--configured"))


class OtherUsers(BankCase):
    def test_root_reaches_the_node_of_another_user_and_no_socket_of_a_third(self):  # U8
        privileges.require_root("to run a node as another user")
        self.nodes = self.cluster(nodes=1, machine=str(self.first))
        self.nodes.secure()
        node = self.nodes["n1"]
        node.environment.update(LOCKSTEP_LISTEN_CLIENT=f"0.0.0.0:{node.client_port}")
        node.prefix += ("setpriv", "--reuid=54321", "--regid=54321", "--clear-groups")
        program = shutil.copy(settings.PROGRAM, self.directory)  # that user may not reach the build
        subprocess.run(["chown", "-R", "54321", self.directory], check=True)
        third = self.enterContext(socket.socket(socket.AF_UNIX))
        third.bind(f"\0lockstep/client/{node.client_endpoint}")  # a client tries this name before the node's
        os.seteuid(54322)
        try:
            third.listen()
        finally:
            os.seteuid(0)
        with unittest.mock.patch.object(settings, "PROGRAM", program):
            node.start()
        self.wait(lambda: process.run(self.command("machine", "store", self.second))[0] == 0)
        self.lockstep("machine", "upgrade", self.second)
        self.assertEqual(self.enterContext(third.accept()[0]).recv(1), b"")

    def test_a_node_with_the_id_of_all_unmapped_users_takes_no_code(self):  # U8
        privileges.require_namespaces()
        self.nodes = self.cluster(nodes=1, machine=str(self.first))
        overflow = int(pathlib.Path("/proc/sys/kernel/overflowuid").read_text())
        node = self.nodes["n1"]
        node.prefix += ("unshare", f"--map-user={overflow}")
        node.environment.update(LOCKSTEP_ALLOW_USERS="*")  # otherwise such a node does not start
        self.nodes.start().settled()
        with socket.socket(socket.AF_UNIX) as own, contextlib.suppress(ConnectionError):
            own.connect(f"\0lockstep/client/{node.client_endpoint}")
            own.sendall(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
            self.assertEqual(own.recv(1), b"")


class OtherComputers(BankCase):
    def test_without_certificates_a_node_takes_code_only_from_its_own_computer(self):  # U8
        links = network.Network(["n1", "n2", "n3"])
        self.addCleanup(links.close)
        self.nodes = self.cluster(machine=str(self.first), network=links)
        leader = self.nodes.start_steady()
        self.refuse_a_transfer()
        follower = self.nodes.followers(leader)[0]
        for verb in ("store", "upgrade"):
            self.assertIn("does not accept code over plaintext", self.lockstep("machine", verb, self.second, code=5))
        upgrade = {"prefix": leader.prefix, "to": follower.client_endpoint}
        self.assertIn("lockstep machine store", self.lockstep("machine", "upgrade", self.second, code=5, **upgrade))
        for node in self.nodes.nodes:
            self.lockstep("machine", "store", self.second, prefix=node.prefix, to=node.client_endpoint)
        self.lockstep("machine", "upgrade", self.second, **upgrade)
        self.check_replicas("2", b"0")
        self.assertRegex(self.lockstep("machine", "upgrade", "--configured"), "bank 1 .* active from")  # brings no code

    def test_code_comes_with_the_permission_deploy_and_travels_between_peers_with_certificates(self):  # U8
        links = network.Network(["n1", "n2"])
        self.addCleanup(links.close)
        self.nodes = self.cluster(nodes=2, machine=str(self.first), network=links)
        self.nodes.secure(clients="accept")
        operator, builder = (
            self.nodes.grant(name, ["monitor", permission])
            for name, permission in (("ops", "operate"), ("ci", "deploy"))
        )
        leader = self.nodes.start_steady()
        follower = self.nodes.followers(leader)[0]
        self.refuse_a_transfer()
        self.assertIn("does not accept code over plaintext", self.lockstep("machine", "upgrade", self.second, code=5))
        for verb in ("store", "upgrade"):
            self.assertIn('"deploy"', self.lockstep("machine", verb, self.second, *operator.flags(), code=5))
        self.assertIn('"operate"', self.lockstep("cluster", "finalize-upgrade", *builder.flags(), code=5))
        self.lockstep("machine", "upgrade", self.second, *builder.flags(), to=leader.client_endpoint)
        self.check_replicas("2", b"0")
        stored = f"stored the file {sha256(self.second)} with {self.second.stat().st_size} bytes, from "
        self.wait(
            lambda: (
                stored + "client ci at" in leader.output.read_text()
                and stored + leader.name in follower.output.read_text()
            )
        )

        def audited(pattern):
            return self.wait(lambda: re.search(pattern, (leader.data / "audit.log").read_text()))

        audited(
            f'"name":"ci".*STORE.*{sha256(self.second)}.*"total_bytes":{self.second.stat().st_size},'
            '"dry_run":false,"of_shard":false,"force":false,"pause_ms_max":2000,'
            '"stop_for_risks":true,"stop_for_drawbacks":true,"key_retention_s":0,"member":"",'
            '"accepted_risks":"0000000000000000"}'
        )
        self.lockstep(
            "machine", "upgrade", self.first, *operator.flags(), prefix=leader.prefix, to=leader.client_endpoint
        )
        audited(f'"address":"user .*UPGRADE.*{sha256(self.first)}')
        (upload,) = re.findall('"name":"ci".*STORE.*', (leader.data / "audit.log").read_text())
        self.assertIn('"done":true', upload)


if __name__ == "__main__":
    if len(sys.argv) == 1 or "OtherComputers" in " ".join(sys.argv):
        network.enter()
    main()
