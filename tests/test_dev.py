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
[ "$1" != test ] || cat results >build/meson-logs/testlog.json"""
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

    def test_only_the_tests_turn_warnings_into_errors_and_link_without_optimising(self):
        self.assertEqual(self.dev("build"), (0, "meson setup -Dtests=disabled -Dwerror=false -Db_lto=true build\n"))
        self.assertIn("-Dwerror=true -Db_lto=false", self.dev("test", results=[PASSED])[1])

    def test_a_skipped_test_is_reported_with_its_reason(self):
        code, output = self.dev("test", results=[PASSED, SKIPPED])
        self.assertEqual(code, 0, output)
        self.assertRegex(output, r"skipped: build: two: this test needs root\n\d+ passed, 0 failed, 1 skipped\n$")

    def test_a_skipped_test_fails_in_ci(self):
        code, output = self.dev("test", results=[PASSED, SKIPPED], CI="true")
        self.assertEqual(code, 1, output)
        self.assertRegex(output, r"failed: build: two: skipped: this test needs root\n\d+ passed, 1 failed\n$")

    def test_a_failed_test_a_failed_build_and_a_run_without_tests_all_fail(self):
        self.assertEqual(self.dev("test", results=[PASSED, {"name": "two", "result": "TIMEOUT"}])[0], 1)
        self.assertEqual(self.dev("test", results=[])[0], 1)
        self.fake_tool("ninja", "exit 1")
        self.assertEqual(self.dev("test", results=[PASSED])[0], 1)


unittest.main()
