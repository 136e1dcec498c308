# SPDX-License-Identifier: Apache-2.0
"""Plants bugs in a small tree, and runs the real clang-tidy, mypy and tsc on it, as `./dev test lint` does."""

import pathlib
import re
import shutil
import subprocess
import tempfile
import unittest

ROOT = pathlib.Path(__file__).resolve().parent.parent

USE_AFTER_FREE = "#include <stdlib.h>\nint f(int *p)\n{\n    free(p);\n    return *p;\n}\n"
SIZE_OF_A_CONSTANT = "static inline unsigned long size(void)\n{\n    return sizeof(42);\n}\n"
DOUBLE_DELETE = "void f(int *p)\n{\n    delete p;\n    delete p;\n}\n"


class Analysers(unittest.TestCase):
    def setUp(self):
        self.tree = pathlib.Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.tree)

        (self.tree / "tools/lint").mkdir(parents=True)
        for path in ("build", ".clang-tidy", "tools/dev", "tools/lint/mypy.ini", "tools/lint/tidy.sh"):
            (self.tree / path).symlink_to(ROOT / path)

    def run_check(self, function, files, exempt):
        """Returns the exit code and the output of a function of tools/dev/analyse.sh."""
        for path, text in {**files, "tools/lint/exempt.txt": "\n".join(["# a comment", *exempt, ""])}.items():
            (self.tree / path).parent.mkdir(parents=True, exist_ok=True)
            (self.tree / path).write_text(text)

        script = f"set -uo pipefail; processors=1; source tools/dev/lint.sh; source tools/dev/analyse.sh; {function}"
        done = subprocess.run(["bash", "-c", script], cwd=self.tree, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout + done.stderr

    def check_findings(self, function, files, exempt, expected):
        """expected: for each file that must be blamed, a part of its error message."""
        code, output = self.run_check(function, files, exempt)
        errors = dict(re.findall(r"(?m)^(?:\S*/)?([\w.]+)[:(][\d:,)]+ error(.*)", output))

        self.assertNotEqual(code, 0, output)
        self.assertEqual(errors.keys(), expected.keys(), output)
        for name, message in expected.items():
            self.assertIn(message, errors[name])

    def test_clang_tidy_checks_new_sources_headers_and_tests(self):
        files = {
            "base/old.c": USE_AFTER_FREE,
            "base/old.h": SIZE_OF_A_CONSTANT,
            "base/correct.c": '#include "base/old.h"\n',
            "base/new.c": USE_AFTER_FREE,
            "base/new.h": SIZE_OF_A_CONSTANT,
            "tests/test_new.cpp": DOUBLE_DELETE,
        }
        expected = {"new.c": "after it is released", "new.h": "sizeof", "test_new.cpp": "already released memory"}
        self.check_findings("analyse_c", files, ["base/old.c", "base/old.h"], expected)

    def test_mypy_checks_new_sources_and_requires_annotations(self):
        files = {
            "base/old.py": "count: int = 'one'\n",
            "base/new.py": "import old\nname: str = old.count\n",
            "base/bare.py": "def f(x):\n    return x\n",
            "tests/test_new.py": "count: int = 'one'\n",
        }
        expected = {"new.py": "[assignment]", "bare.py": "[no-untyped-def]"}
        self.check_findings("analyse_python", files, ["base/old.py"], expected)

    def test_tsc_checks_new_sources_in_both_languages(self):
        files = {
            "base/old.mjs": "export const count = 1;\ncount.trim();\n",
            "base/correct.mjs": "import 'node:fs';\nimport other from 'other';\nother(process.argv);\n",
            "base/new.mjs": "import { count } from './old.mjs';\ncount.trim();\n",
            "base/new.ts": "export const count: number = 'one';\n",
            "tests/test_new.ts": "export const count: number = 'one';\n",
        }
        expected = {"new.mjs": "'trim' does not exist", "new.ts": "not assignable"}
        self.check_findings("analyse_javascript", files, ["base/old.mjs"], expected)

    def test_a_listed_file_must_exist_unless_its_extension_was_removed(self):
        listed = ["base/old.c", "extensions/removed/old.c"]
        self.assertEqual(self.run_check("check_exempt_list", {"base/old.c": ""}, listed), (0, ""))

        code, output = self.run_check("check_exempt_list", {}, [*listed, "base/gone.c"])
        self.assertEqual(code, 1)
        self.assertIn("there is no base/gone.c", output)


if __name__ == "__main__":
    unittest.main()
