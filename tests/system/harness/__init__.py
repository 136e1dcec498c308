# SPDX-License-Identifier: Apache-2.0
"""Shared code of the system tests: clusters of real processes, a load that records every outcome, and the history
checker.

The modules in extensions/NAME/tests/system/harness belong to this package, too. The test files of an extension can be
imported by name, like those of the core."""

import pathlib
import sys

for _directory in sorted(pathlib.Path(__file__).resolve().parents[3].glob("extensions/*/tests/system")):
    __path__.append(str(_directory / "harness"))
    sys.path.append(str(_directory))
