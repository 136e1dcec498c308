# SPDX-License-Identifier: Apache-2.0
"""Tests the program without a cluster: help, version, and starts that fail."""

import itertools
import json
import os
import pathlib
import re
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import unittest

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "system"))
from harness import ports, process, settings
from harness.waiting import until

LOCKSTEP, LOCKSTEP_WITH_FAULTS = sys.argv.pop(1), sys.argv.pop(1)
WAIT_SECONDS = settings.timeout(50)


def run(*words):
    done = subprocess.run([LOCKSTEP, *words], capture_output=True, text=True, timeout=WAIT_SECONDS)
    return done.returncode, done.stdout, done.stderr


class Program(unittest.TestCase):
    def start_local(self, *words, program=LOCKSTEP, environment=None):
        """Starts `lockstep local` for this test. Returns the process and a function that lists its events so far."""
        directory = tempfile.mkdtemp()
        self.addCleanup(shutil.rmtree, directory, ignore_errors=True)
        output = os.path.join(directory, "local.out")
        local = process.start(
            [
                program,
                "local",
                "--dir",
                os.path.join(directory, "data"),
                "--port",
                ports.free_base(),
                "-o",
                "json",
                *words,
            ],
            output,
            {**os.environ, **(environment or {})},
        )

        def end():  # SIGINT lets `local` stop its nodes before exiting.
            if local.poll() is None:
                local.send_signal(signal.SIGINT)
            try:
                local.wait(WAIT_SECONDS)
            finally:
                process.end(local)

        self.addCleanup(end)

        def events():
            with open(output, encoding="utf-8") as file:
                return [json.loads(line) for line in file.read().splitlines(keepends=True) if line.endswith("}\n")]

        return local, events

    def test_the_examples_of_explain_work(self):
        codes = re.findall(r"(?m)^ +lockstep explain (\S+)$", run("help", "explain")[1])
        self.assertGreater(len(codes), 1)
        for code in codes:
            self.assertEqual(run("explain", code)[0], 0, code)

    def test_flags_in_the_place_of_a_command_are_help_and_version(self):
        self.assertEqual(run("--version"), run("version"))
        self.assertRegex(run("--version")[1], r"^lockstep \d")
        self.assertEqual(run("--help"), run("help"))
        self.assertEqual(run("-h"), run("help"))
        self.assertEqual(run("help")[0], 0)

    def test_help_of_a_noun_lists_its_commands(self):
        for noun, verbs in (
            ("member", ("list", "add", "promote", "remove", "replace", "move", "set-priority", "snapshot")),
            ("backup", ("create", "follow", "verify", "restore")),
            (
                "machine",
                (
                    "new",
                    "build",
                    "run",
                    "check",
                    "test",
                    "replay",
                    "upgrade",
                    "store",
                    "calls",
                    "versions",
                    "skip",
                    *(["schema"] if (settings.SOURCE / "extensions/entities").exists() else []),
                ),
            ),
        ):
            code, out, err = run("help", noun)
            self.assertEqual((code, err), (0, ""))
            self.assertEqual(re.findall(rf"^  {noun} ([\w-]+)", out, re.MULTILINE), list(verbs))
            self.assertEqual(run(noun, "--help")[:2], (0, out))
            self.assertEqual(
                [json.loads(c)["name"] for c in run("help", noun, "-o", "json")[1].splitlines()],
                [f"{noun} {v}" for v in verbs],
            )

    def test_help_and_the_manual_group_the_commands_with_the_common_ones_first_and_the_extensions_last(self):
        groups = dict(re.findall(r"(?m)^(\S.*)\n((?:  .*\n)+)", run("help")[1]))
        core = [title for title in groups if not title.startswith("Extensions: ")]
        self.assertEqual(core[0], "Common commands")
        self.assertEqual(re.findall(r"(?m)^  (\w+)", groups[core[0]]), ["local", "status", "call", "propose", "query"])

        commands = [json.loads(line) for line in run("help", "-o", "json")[1].splitlines()]
        titles = [title for title, _ in itertools.groupby(command["group"] for command in commands)]
        self.assertEqual(titles, core + [title for title in titles if title.startswith("Extension: ")])
        for command in commands:
            if command["group"] in core and command["name"] != "complete":  # only shells run it
                self.assertRegex(groups[command["group"]], rf"(?m)^  {command['name']}\s+\w")

        sections = re.findall(r"(?m)^\.SH (.*)\n\.SS ", run("help", "--man")[1])
        self.assertEqual(sections, [title.upper() for title in titles])

    def test_help_has_one_line_for_the_commands_of_the_extensions_that_are_present(self):
        extensions = {
            "entities": ("entities and shards", ["ask", "state limits", "machine schema", "shard"]),
            "sql": ("SQL", ["import", "export"]),
            "etcd": ("etcd API", ["import", "export"]),
        }
        present = [row for name, row in extensions.items() if (settings.SOURCE / "extensions" / name).exists()]
        titles = ", ".join(title for title, _ in present)
        names = list(dict.fromkeys(name for _, commands in present for name in commands))

        overview = run("help")[1]
        expected = [f"Extensions: {titles}\n  {', '.join(names)}\n"] if present else []
        self.assertEqual(re.findall(r"(?m)^Extension.*\n(?:  .*\n)*", overview), expected)
        self.assertRegex(overview, r"(?m)^  ask\b")  # without entities, it is among the other commands
        for name in names:
            self.assertEqual(run("help", *name.split())[0], 0, name)

    def test_help_and_the_manual_show_the_flags_for_entities_apart(self):
        general, entities = run("help", "list")[1].split("\nFlags for entities:\n")
        self.assertEqual(re.findall(r"(?m)^  --([\w-]+)", entities), ["phase", "stopped", "types"])

        flags = [flag["name"] for flag in json.loads(run("help", "list", "-o", "json")[1])["flags"]]
        self.assertCountEqual(re.findall(r"(?m)^  --([\w-]+)", general + entities), flags)

        section = run("help", "--man")[1].split(".SS lockstep list ")[1].split(".SS ")[0]
        entities = section.replace("\\-", "-").split("\nFlags for entities:\n")[1]
        self.assertEqual(re.findall(r"(?m)^\.TP\n.*?--([\w-]+)", entities), ["phase", "stopped", "types"])

    def test_the_last_output_flag_counts(self):
        self.assertEqual(run("version", "-o", "json", "-o", "table"), run("version"))

    def test_every_help_text_fits_into_80_columns(self):
        names = [json.loads(command)["name"].split() for command in run("help", "-o", "json")[1].splitlines()]
        nouns = {(name[0],) for name in names if len(name) > 1}
        for words in ((), *nouns, *names):
            code, out, _ = run("help", *words)
            self.assertEqual((code, [line for line in out.splitlines() if len(line) > 80]), (0, []), words)

    def test_an_error_has_its_advice_on_a_second_line(self):
        self.assertEqual(run("statsu")[2], "lockstep: statsu: there is no such command\n  did you mean 'status'?\n")
        self.assertRegex(
            run("status", "--to", "127.0.0.1:1,127.0.0.1:2")[2],
            r"\Alockstep: status: .*:1: .*:2: .*\n  is it running\?.*\n\Z",
        )

    def test_a_wrong_file_or_position_is_refused_before_a_node_is_asked(self):
        for words in (("upgrade", __file__), ("store", "/nowhere/bank.so"), ("skip", "last")):
            code, _, err = run("machine", *words, "--to", "127.0.0.1:1")
            self.assertEqual(code, 2, err)
            self.assertIn(words[1], err)

    def test_a_level_that_there_is_not_is_refused_before_anything_is_made(self):
        with tempfile.TemporaryDirectory() as parent:
            for command, directory in (("local", os.path.join(parent, "data")), ("bench", parent)):
                code, out, err = run(command, "--dir", directory, "--durability", "fast")
                self.assertEqual((code, out), (2, ""))
                self.assertIn("fsync", err)
                self.assertFalse(os.path.exists(os.path.join(directory, "lockstep.toml")))

    def test_local_that_finds_no_leader_ends_when_it_is_told_to(self):
        local, events = self.start_local(program=LOCKSTEP_WITH_FAULTS, environment=settings.faults("partition"))
        until(lambda: len(events()) == 3, WAIT_SECONDS, lambda: f"three nodes: {events()}")
        local.send_signal(signal.SIGINT)
        self.assertEqual(local.wait(WAIT_SECONDS), 0, events())
        self.assertEqual([e["event"] for e in events()], ["started"] * 3)

    def test_local_exits_as_the_node_whose_file_is_wrong(self):
        with tempfile.TemporaryDirectory() as directory:
            with open(os.path.join(directory, "lockstep.toml"), "w", encoding="utf-8") as out:
                out.write(
                    'cluster = "c"\nmachine = "kv"\ndurability = "fast"\n[node.n1]\n'
                    f'client = "127.0.0.1:{ports.free_port()}"\npeer = "127.0.0.1:{ports.free_port()}"\ndata = "n1"\n'
                )
            code, _, err = run("local", "--dir", directory)
            self.assertEqual(code, 2, err)
            self.assertIn("lockstep.toml:3:14", err)

    def test_what_could_not_be_written_is_an_error_in_every_form(self):
        for words in (("version",), ("version", "-o", "json"), ("help", "status")):
            with open("/dev/full", "w", encoding="utf-8") as full:
                done = subprocess.run(
                    [LOCKSTEP, *words], stdout=full, stderr=subprocess.PIPE, text=True, timeout=WAIT_SECONDS
                )
            self.assertEqual(
                (done.returncode, done.stderr), (1, "lockstep: standard output: cannot be written\n"), words
            )

    def test_closed_standard_descriptors_are_taken_by_nothing_else(self):
        """The signal pipe must not take stderr's descriptor and receive log lines: SIGTERM still stops the node."""
        with tempfile.TemporaryDirectory() as directory:
            client = f"127.0.0.1:{ports.free_port()}"
            config = os.path.join(directory, "lockstep.toml")
            with open(config, "w", encoding="utf-8") as out:
                out.write(
                    f'cluster = "c"\nmachine = "kv"\n[node.n1]\nclient = "{client}"\n'
                    f'peer = "127.0.0.1:{ports.free_port()}"\ndata = "n1"\n'
                )
            node = subprocess.Popen(
                process.dies_with_us(
                    ["sh", "-c", 'exec "$0" serve --config "$1" --node n1 <&- >&- 2>&-', LOCKSTEP, config]
                )
            )
            self.addCleanup(process.end, node)
            self.assertEqual(run("cluster", "init", "--at-once", "--to", client)[0], 0)
            until(lambda: run("status", "--to", client)[0] == 0 or node.poll() is not None, WAIT_SECONDS, "it leads")
            self.assertIsNone(node.poll())
            self.assertEqual([os.readlink(f"/proc/{node.pid}/fd/{fd}") for fd in range(3)], ["/dev/null"] * 3)
            node.send_signal(signal.SIGTERM)
            self.assertEqual(node.wait(WAIT_SECONDS), 0)

    def test_a_line_that_is_too_long_does_not_hide_an_unknown_outcome(self):
        _, events = self.start_local("--nodes", "1")
        until(
            lambda: [e["event"] for e in events()] == ["started", "writable"],
            WAIT_SECONDS,
            lambda: f"it leads: {events()}",
        )
        node = events()[0]
        with subprocess.Popen(
            [LOCKSTEP, "propose", "-", "--to", node["client"], "--no-session", "--timeout", "10m"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        ) as propose:
            self.addCleanup(process.end, propose)
            propose.stdin.write(b"put a 1\n")
            propose.stdin.flush()
            self.assertTrue(
                select.select([propose.stdout], [], [], WAIT_SECONDS)[0], "no answer while the input is open"
            )
            self.assertEqual(propose.stdout.readline(), b"ok\n")
            os.kill(node["pid"], signal.SIGSTOP)
            try:
                until(lambda: process.is_stopped(node["pid"]), WAIT_SECONDS, "the node is paused")
                propose.stdin.write(b"put b 2\n")  # The program sends this line before reading more.
                propose.stdin.write(b"x" * ((2 << 20) + 4096))  # The pipe takes what the program does not read.
                propose.stdin.flush()
                self.assertTrue(
                    select.select([propose.stderr], [], [], WAIT_SECONDS)[0], "the long line is not refused"
                )
            finally:
                os.kill(node["pid"], signal.SIGKILL)
            err = propose.communicate(timeout=WAIT_SECONDS)[1].decode()
        self.assertIn("line 3 is longer", err)
        self.assertIn("line 2: ", err)
        self.assertEqual(propose.returncode, 6, err)


if __name__ == "__main__":
    unittest.main(verbosity=2)
