#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Reads or sets the version number that all released artifacts share.

version.py           prints the version, and fails unless every file has the same
version.py VERSION   writes a version into every file: 0.4.0 for a release, and 0.5.0-dev in the commit after it
"""

import pathlib
import re
import sys

TREE = pathlib.Path(__file__).resolve().parents[2]
# For each file, a pattern for the text that precedes the version.
PLACES = {
    "meson.build": r"^  version: '",
    "tools/dist/chart/Chart.yaml": r"^(?:version|appVersion): ",
    "tools/dist/chart/values.yaml": r"^image: lockstep:",
    "clients/python/pyproject.toml": r'^version = "',
    "clients/python/lockstep/__init__.py": r'^__version__ = "',
    "clients/node/package.json": r'^  "version": "',
    "clients/node/package-lock.json": r'"name": "lockstep-client",\s+"version": "',
    "sdk/rust/Cargo.toml": r'^version = "',
}
if (TREE / "extensions/typescript").exists():
    PLACES["extensions/typescript/lockstep-machine/package.json"] = r'^  "version": "'
VERSION = r"\d+\.\d\d?\.\d+(?:-dev)?"


def read():
    found = {}
    for name, prefix in PLACES.items():
        text = (TREE / name).read_text()
        found[name] = set(re.findall(f"{prefix}({VERSION})", text, re.M))

    expected = found["meson.build"]
    if len(expected) != 1 or any(versions != expected for versions in found.values()):
        listing = "\n".join(f"  {name}: {' '.join(versions)}" for name, versions in found.items())
        sys.exit(f"the versions differ; run tools/dist/version.py VERSION\n{listing}")
    return expected.pop()


def write(version):
    if not re.fullmatch(VERSION, version):
        sys.exit(f"'{version}' is not a valid version; use the form 0.4.0 or 0.4.0-dev")

    for name, prefix in PLACES.items():
        file = TREE / name
        updated = re.sub(f"({prefix}){VERSION}", rf"\g<1>{version}", file.read_text(), flags=re.M)
        file.write_text(updated)


if __name__ == "__main__":
    if len(sys.argv) > 1:
        write(sys.argv[1])
    print(read())
