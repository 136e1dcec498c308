# SPDX-License-Identifier: Apache-2.0
"""An author sees where a machine crashes: backtraces, core dumps, and the kit under gdb."""
import shutil

from harness import process, settings
from harness.case import main
from test_kit import KitCase

SOURCE = settings.SOURCE / "tests" / "system" / "crashing.c"


def place(text, name="crashing.c"):
    """The file and the number of the line that has this text."""
    return f"{name}:{next(n for n, line in enumerate(SOURCE.read_text().splitlines(), 1) if text in line)}"


class CrashCase(KitCase):
    def setUp(self):
        super().setUp()
        shutil.copy(SOURCE, self.directory)
        self.machine("build crashing.c")


class Debugger(CrashCase):
    def test_run_stops_at_a_breakpoint_without_a_timeout_and_at_the_crash(self):
        self.file("lines").write_text("fine\ndivide\n")
        out = self.machine("run crashing.so lines --gdb --call-timeout 1ms", 1,
                           "tbreak crash\ncontinue\nshell sleep 0.2\ncontinue\nbacktrace\n")
        self.assertRegex(out, r'Temporary breakpoint 1, crash \(way=.*"fine"\)')
        self.assertRegex(out, rf"SIGFPE(.*\n)*.*return 100 / people;\n(.*\n)*.*#0 .*share_of_each .* at .*{place('100 /')}")

    def test_a_failure_of_the_test_is_repeated_under_gdb(self):
        self.file("lines").write_text("fine\nread\n")
        out = self.machine("test crashing.so lines --gdb --length 4", 1, "continue\n")
        self.assertRegex(out, rf"FAILED  crashes(.*\n)*.*SIGSEGV.*\n(.*\n)*.* at \./crashing\.c:")

    def test_gdb_needs_to_be_installed_and_needs_the_terminal(self):
        self.assertIn("put the lines into a file", self.machine("run crashing.so --gdb", 2))
        code, _, errors = process.run(["env", "PATH=/nowhere", settings.PROGRAM, "machine", "run", "crashing.so", "/dev/null", "--gdb"],
                                      settings.timeout(60), {}, self.directory)
        self.assertEqual(code, 1)
        self.assertIn("sudo apt install gdb", errors)


if __name__ == "__main__":
    main()
