# SPDX-License-Identifier: Apache-2.0
"""An author sees where a machine crashes: backtraces, core dumps, and the kit under gdb."""

import json
import pathlib
import re
import resource
import shutil

from harness import process, settings
from harness.case import full_length_only, main
from test_kit import KitCase
from test_machine import MachineCase, start_faulty, switched_on

SOURCE = settings.SOURCE / "tests" / "system" / "crashing.c"


def place(text):
    """The file and the number of the line that has this text."""
    return f"crashing.c:{next(n for n, line in enumerate(SOURCE.read_text().splitlines(), 1) if text in line)}"


def calls(way):
    """The outer frames of the backtrace for a command."""
    line = place(f'"{way}"')
    return [f"crash at {line}", f"serve at {place('crash(way)')}"]


def indented(frames):
    return "".join(f"    {frame}\n" for frame in frames)


def frames_of(message):
    return [f"{frame['function']} at {frame['file']}:{frame['line']}" for frame in message["backtrace"]]


DIVIDE = [f"share_of_each at {place('100 /')}", *calls("divide")]
READ = [f"second_letter at {place('text[1]')}", *calls("read")]  # the first function is inlined


class CrashCase(KitCase):
    def setUp(self):
        super().setUp()
        shutil.copy(SOURCE, self.directory)
        self.machine("build crashing.c")


class Kit(CrashCase):
    def test_each_kind_of_crash_shows_the_frames_of_the_author_and_no_others(self):
        for line, ending, frames in (
            ("divide", "(Floating point exception)", DIVIDE),
            ("read", "(Segmentation fault)", READ),
            ("? read", "query() ended with signal 11 (Segmentation fault)", READ),
            ("libc", "(Segmentation fault)", calls("libc")),
            ("call", "(Segmentation fault)", calls("call")),
            ("abort", "(Aborted)", calls("abort")),
            ("assert", "(Aborted)", calls("assert")),
            ("exit", "status 3", calls("exit")),
            ("overflow", f"descend at {place('descend(depth + 1)')} (recursive)", calls("overflow")),
        ):
            with self.subTest(line):
                self.assertIn(
                    f"{ending}\n{indented(frames)}  the state machine restarts",
                    self.machine("run crashing.so", 1, line),
                )

    @full_length_only
    def test_a_call_that_hangs_shows_where(self):
        self.assertIn(f"hangs\n{indented(calls('hang'))}", self.machine("run crashing.so --call-timeout 4s", 1, "hang"))

    def test_a_failed_test_has_the_frames_for_people_and_as_json(self):
        self.assertIn(indented(DIVIDE), self.machine("test crashing.so - --length 4", 1, "divide"))
        self.assertEqual(
            frames_of(json.loads(self.machine("test crashing.so - --length 4 -o json", 1, "divide"))["failure"]), DIVIDE
        )

    @full_length_only
    def test_the_names_of_cpp_are_demangled(self):
        shutil.copy(SOURCE, self.file("crashing.cpp"))
        self.machine("build crashing.cpp")
        self.assertIn("    share_of_each(int) at crashing.cpp:", self.machine("run crashing.so", 1, "divide"))

    def test_a_stripped_file_gives_the_command_that_finds_the_lines(self):
        self.assertEqual(process.run(["strip", "crashing.so", "-o", "stripped.so"], directory=self.directory)[0], 0)
        command = re.search(r"at offset 0x(?:.*\n)*.*: (addr2line .*)", self.machine("run stripped.so", 1, "divide"))[1]
        out = process.run(command.replace("FILE", "crashing").split(), directory=self.directory)[1]
        self.assertRegex(out, f"^share_of_each at .*{place('100 /')}")


class Nodes(CrashCase, MachineCase):
    def logs(self, node, frames):
        self.wait(lambda: "\n".join(frames) in "\n".join(re.findall(r"backtrace: (.*)", node.output.read_text())))

    def test_the_log_and_the_skip_have_the_frames_at_each_member_also_after_a_restart(self):
        self.nodes = self.cluster(nodes=3, machine=f"{self.directory}/crashing.so")
        self.nodes.start_steady()
        leader = self.nodes.start().settled()
        self.lockstep("propose", "divide", "--timeout", "60s", code=5)
        self.logs(leader, DIVIDE)
        self.assertIn(indented(DIVIDE), self.lockstep("machine", "skip", "--list", to=leader.client_endpoint))
        follower = self.nodes.followers(leader)[0]
        self.assertEqual(follower.terminate(), 0)
        follower.start()
        self.wait_level()
        self.assertEqual(
            frames_of(self.json("machine", "skip", "--list", to=follower.client_endpoint)["skipped"][0]), DIVIDE
        )

    @full_length_only
    def test_the_log_shows_where_a_query_hangs(self):
        self.nodes = self.cluster(
            nodes=1, machine=f"{self.directory}/crashing.so", sections={"runner": {"call_timeout": "1s"}}
        )
        node = self.nodes.start().settled()
        self.background(self.command("query", "hang", "--timeout", "60s"))
        self.logs(node, calls("hang"))

    def test_the_log_shows_a_crash_of_the_snapshot_writer(self):
        self.nodes = self.cluster(nodes=1, machine="./faulty.so", sections={"storage": {"snapshot_age": "1s"}})
        node = start_faulty(self.nodes).settled()
        with switched_on("snapshot", node):
            self.wait(lambda: node.write(b"add") and "backtrace: faulty_snapshot_write at " in node.output.read_text())

    @full_length_only
    def test_the_log_names_the_core_dump_and_gdb_finds_the_symbols(self):
        if resource.getrlimit(resource.RLIMIT_CORE)[1] != resource.RLIM_INFINITY:
            self.skipTest("this user may not dump cores")
        self.nodes = self.cluster(nodes=1, machine=f"{self.directory}/crashing.so")
        self.nodes["n1"].wrapper = ["env", "-C", self.directory, "prlimit", "--core=unlimited"]
        self.nodes["n1"].environment.update(
            LOCKSTEP_RUNNER_CONFINEMENT="off"
        )  # before Linux 6.5, Landlock prevents the dump
        node = self.nodes.start().settled()
        self.lockstep("propose", "divide", "--timeout", "60s", code=5)
        self.logs(node, DIVIDE)
        (command,) = re.findall(r"core dump goes to .* run: (.*)", node.output.read_text())
        if pathlib.Path("/proc/sys/kernel/core_pattern").read_text()[0] in "|@":
            self.assertRegex(command, r"^coredumpctl debug \d+$")
        else:
            out = process.run(["sh", "-c", f"{command} -batch -ex backtrace"], settings.timeout(60))[1]
            self.assertRegex(out, rf"#0 .*share_of_each .* at .*{place('100 /')}")


class Debugger(CrashCase):
    def test_run_stops_at_a_breakpoint_without_a_timeout_and_at_the_crash(self):
        self.file("lines").write_text("fine\ndivide\n")
        out = self.machine(
            "run crashing.so lines --gdb --call-timeout 1ms",
            1,
            "tbreak crash\ncontinue\nshell sleep 0.2\ncontinue\nbacktrace\n",
        )
        self.assertRegex(out, r'Temporary breakpoint 1, crash \(way=.*"fine"\)')
        self.assertRegex(
            out, rf"SIGFPE(.*\n)*.*return 100 / people;\n(.*\n)*.*#0 .*share_of_each .* at .*{place('100 /')}"
        )

    @full_length_only
    def test_a_gdb_that_follows_the_child_stops_at_the_crash(self):
        self.file("lines").write_text("divide\n")
        _, out, _ = process.run(
            [
                "gdb",
                "-batch",
                "-ex",
                "set follow-fork-mode child",
                "-ex",
                "run",
                "-ex",
                "backtrace",
                "--args",
                settings.PROGRAM,
                "machine",
                "run",
                "crashing.so",
                "lines",
            ],
            settings.timeout(60),
            {},
            self.directory,
        )
        self.assertRegex(out, rf"#0 .*share_of_each .* at .*{place('100 /')}")

    @full_length_only
    def test_a_failure_of_the_test_is_repeated_under_gdb(self):
        self.file("lines").write_text("fine\nread\n")
        out = self.machine("test crashing.so lines --gdb --length 4", 1, "continue\n")
        self.assertRegex(out, r"FAILED  crashes(.*\n)*.*SIGSEGV.*\n(.*\n)*.* at \./crashing\.c:")

    def test_gdb_needs_to_be_installed_and_needs_the_terminal(self):
        self.assertIn("put the lines into a file", self.machine("run crashing.so --gdb", 2))
        code, _, errors = process.run(
            ["env", "PATH=/nowhere", settings.PROGRAM, "machine", "run", "crashing.so", "/dev/null", "--gdb"],
            settings.timeout(60),
            {},
            self.directory,
        )
        self.assertEqual(code, 1)
        self.assertIn("sudo apt install gdb", errors)


if __name__ == "__main__":
    main()
