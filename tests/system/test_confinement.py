# SPDX-License-Identifier: Apache-2.0
"""X12: every process that loads a machine's file is confined, and machines in other languages still run.
tests/unit/statemachine/test_confinement.c tries the single system calls."""

import ctypes
import os
import pathlib
import re
import subprocess

from harness import process, settings
from harness.case import full_length_only, main
from test_machine import BANK, MachineCase, build

LANGUAGES = settings.SOURCE / "tests/system/languages"
HAS_LANDLOCK = ctypes.CDLL(None).syscall(444, None, 0, 1) >= 1  # landlock_create_ruleset: the version
CONFINED = f"no network, {'no ' * HAS_LANDLOCK}file, no password, no descriptor"
FREE = "network, file, password, no descriptor"


def findings(output):
    return re.findall("prying: (.*)", output)


class Reach(MachineCase):
    def setUp(self):
        super().setUp()
        self.file = build(
            BANK, f"{self.directory}/bank.so", settings.SOURCE / "tests/system/prying.c", f'-DSECRET_FILE="{BANK}"'
        )

    def test_a_node_confines_its_machine_or_says_that_it_does_not(self):
        self.nodes = self.cluster(nodes=2, machine=str(self.file))
        confined, free = self.nodes.nodes
        confined.environment.update(PASSWORD="x")
        free.environment.update(PASSWORD="x", LOCKSTEP_RUNNER_CONFINEMENT="off")
        self.nodes.start()
        for node, reach in ((confined, CONFINED), (free, FREE)):
            self.wait(lambda: len(findings(node.output.read_text())) >= 2)  # the file is described, and then it runs
            self.assertEqual(set(findings(node.output.read_text())), {reach})

        def status():
            return " ".join(self.lockstep("status", to=confined.client_endpoint).split())

        self.nodes.settled()
        self.wait(lambda: "The state machine is not confined, because runner.confinement is off on n2." in status())
        self.assertIn(
            "The state machine is not confined, because runner.confinement is off on n2.", self.json("status")["notes"]
        )
        self.assertEqual("because Landlock is missing or forbidden on n1." in status(), not HAS_LANDLOCK)

    def test_commands_confine_a_file_that_they_only_look_at(self):
        inherit = ["bash", "-c", 'exec "$@" 99</dev/null', "bash"]
        for words in (["machine", "run", self.file], ["machine", "store", self.file, "--to", "127.0.0.1:1"]):
            for setting, reach in (("auto", CONFINED), ("off", FREE)):
                errors = process.run(
                    [*inherit, "env", "PASSWORD=x", f"LOCKSTEP_RUNNER_CONFINEMENT={setting}", settings.PROGRAM, *words],
                    seconds=settings.timeout(60),
                    stdin=b"open alice\n",
                )[2]
                self.assertEqual(set(findings(errors)), {reach}, errors)


class Languages(MachineCase):
    def run_machine(self, *compiler):
        """The compiler makes shell.so from shell.o and its language's file."""
        folder = pathlib.Path(self.directory)
        for command in (
            ["cc", "-c", "-fPIC", "-I", settings.SOURCE, "-I", settings.SOURCE / "sdk/include", LANGUAGES / "shell.c"],
            *compiler,
        ):
            subprocess.run(command, cwd=folder, check=True, env={**os.environ, "GOCACHE": str(folder / "go")})
        self.nodes = self.cluster(nodes=1, machine=str(folder / "shell.so"))
        self.nodes["n1"].environment.update(RUST_BACKTRACE="1")
        self.assertEqual(self.nodes.start().leader().write(b"work").reply, b"42")
        return self.nodes["n1"].output.read_text()

    def test_cpp(self):
        self.assertIn(
            "caught 42",
            self.run_machine(["g++", "-shared", "-fPIC", LANGUAGES / "work.cpp", "shell.o", "-o", "shell.so"]),
        )

    def test_rust_with_a_backtrace(self):
        output = self.run_machine(
            ["rustc", "--edition=2021", "--crate-type=staticlib", LANGUAGES / "work.rs"],
            ["cc", "-shared", "shell.o", "libwork.a", "-o", "shell.so"],
        )
        self.assertRegex(output, r"stack backtrace:\n(.*\n)*.*work::language_work")

    @full_length_only
    def test_go(self):
        self.run_machine(
            [
                "go",
                "build",
                "-buildmode=c-shared",
                "-ldflags",
                f"-extldflags={self.directory}/shell.o",
                "-o",
                "shell.so",
                LANGUAGES / "work.go",
            ]
        )


if __name__ == "__main__":
    main()
