# SPDX-License-Identifier: Apache-2.0
"""./dev on a distribution without apt, where meson, ninja and the other tools are fakes."""
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import unittest

DEV = pathlib.Path(__file__).resolve().parent.parent / "dev"
REAL_TOOLS = ("awk", "bash", "cat", "dirname", "find", "mkdir", "nproc", "xargs")
MESON = """echo "meson $*"
mkdir -p build/meson-logs
[ "$1" != test ] || cat results >build/meson-logs/testlog-timed.json"""
PASSED = {"name": "one", "result": "OK"}
SKIPPED = {"name": "two", "result": "SKIP", "stdout": "seed 1\nskipped: this test needs root\n"}


class Dev(unittest.TestCase):
    def setUp(self):
        self.tree = pathlib.Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.tree)
        shutil.copy(DEV, self.tree)
        for folder in ("bin", "tests"):
            (self.tree / folder).mkdir()
        for lint in ("include_table.py", "links.py"):
            (self.tree / "tests" / lint).touch()
        shutil.copy(DEV.parent / "tests/times.py", self.tree / "tests")
        (self.tree / "tests/times.json").write_text("{}")
        for tool in REAL_TOOLS:
            (self.tree / "bin" / tool).symlink_to(shutil.which(tool))
        for tool in re.findall(r"(?m) command ([\w.+-]+)$", DEV.read_text()):
            self.fake_tool(tool, "")
        self.fake_tool("python3", f'exec {sys.executable} "$@"')
        self.fake_tool("meson", MESON)

    def fake_tool(self, tool, script):
        path = self.tree / "bin" / tool
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def dev(self, *words, results=(), **environment):
        (self.tree / "results").write_text("".join(json.dumps(result) + "\n" for result in results))
        done = subprocess.run([self.tree / "dev", *words], env={"PATH": os.fspath(self.tree / "bin"), **environment},
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        return done.returncode, done.stdout

    def test_a_missing_library_is_named_and_nothing_is_built(self):
        self.fake_tool("pkg-config", '[ "$2" != lmdb ]')
        code, output = self.dev("build")
        self.assertEqual((code, output.splitlines()[1:]), (2, ["  library  lmdb                 (in Debian: liblmdb-dev)"]))

    def options(self, command, **environment):
        return set(re.search(r"meson setup (.*) build\n", self.dev(command, results=[PASSED], **environment)[1])[1].split())

    def test_the_program_and_the_tests_share_their_flags_and_only_ci_turns_warnings_into_errors(self):
        for_users = self.options("test")
        self.assertEqual(self.options("build") ^ for_users, {"-Dtests=disabled", "-Dtests=enabled"})
        self.assertEqual(self.options("test", CI="true") - for_users, {"-Dwerror=true"})

    def test_the_five_dearest_parts_are_shown_beside_the_recorded_figures_and_fail_nothing(self):
        def results(factor):
            return [{"name": f"lockstep:unit / t{n}", "result": "OK", "stderr": f"processor seconds: {factor * n}.0 0.5\n"} for n in range(8)]
        self.dev("test", "--record", results=results(100))
        code, output = self.dev("test", results=results(1000))
        self.assertEqual(code, 0, output)
        self.assertEqual(re.findall(r"(?m)^  build: (t\d) +(\S+) +(\S+)$", output),
                         [(f"t{n}", f"{n}000.5", f"{n}00.5") for n in range(7, 2, -1)])
        self.assertRegex(output, r"(?m)^  total +[\d.]+ +[\d.]+$")

    def test_the_weekly_workflow_runs_every_long_form(self):
        workflow = (DEV.parent / ".github/workflows/test.yml").read_text()
        self.assertEqual(re.search(r"part: \[(.*)\]", workflow)[1].split(", "), re.search(r"long_parts=\((.*)\)", DEV.read_text())[1].split())

    def test_a_skipped_test_is_reported_with_its_reason(self):
        code, output = self.dev("test", results=[PASSED, SKIPPED])
        self.assertEqual(code, 0, output)
        self.assertRegex(output, r"skipped: build: two: this test needs root\n\d+ passed, 0 failed, 1 skipped\n$")

    def test_a_skipped_test_fails_in_ci(self):
        code, output = self.dev("test", results=[PASSED, SKIPPED], CI="true")
        self.assertEqual(code, 1, output)
        self.assertRegex(output, r"failed: build: two: skipped: this test needs root\n\d+ passed, 1 failed\n$")

    def test_the_last_lines_name_each_failed_case_and_its_error(self):
        stack = 'ok\nERROR: test_a (x)\n-----\nTraceback:\n  File "test_b.py", line 7, in test_a\n  File "c.py", line 9\nKeyError: 3\n\nRan 2\n'
        output = self.dev("test", results=[{"name": "one", "result": "FAIL", "stderr": stack},
                                           {"name": "two", "result": "FAIL", "stdout": "50%\nd.c:4:F:d.c:e:0: f == 1\n"}])[1]
        self.assertEqual(output.splitlines()[-3:-1], ["dev: failed: build: one: test_a, line 7: KeyError: 3",
                                                      "dev: failed: build: two: d.c:4:F:d.c:e:0: f == 1"])

    def test_a_failed_test_a_failed_build_and_a_run_without_tests_all_fail(self):
        self.assertEqual(self.dev("test", results=[PASSED, {"name": "two", "result": "TIMEOUT"}])[0], 1)
        self.assertEqual(self.dev("test", results=[])[0], 1)
        self.fake_tool("ninja", "exit 1")
        self.assertEqual(self.dev("test", results=[PASSED])[0], 1)


unittest.main()
