#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""targets.py BUILD SUITE...: prints the ninja targets that the tests outside these suites need, one per line."""

import json
import os
import pathlib
import sys


def main():
    build = pathlib.Path(sys.argv[1]).resolve()
    excluded = {f"lockstep:{suite}" for suite in sys.argv[2:]}
    tests = json.loads((build / "meson-info/intro-tests.json").read_text())
    targets = json.loads((build / "meson-info/intro-targets.json").read_text())

    needed = {target for test in tests if excluded.isdisjoint(test["suite"]) for target in test["depends"]}
    for target in targets:
        if target["id"] in needed:
            print(os.path.relpath(target["filename"][0], build))


if __name__ == "__main__":
    main()
