#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""The one version of all that this tree ships.

version.py           prints the version, and fails unless every file has the same
version.py VERSION   writes a version into every file: 0.3.0 for a release, and 0.4.0-dev in the commit after it
"""

import pathlib
import re
import sys

TREE = pathlib.Path(__file__).resolve().parent.parent
# The text before each place that has the version.
PLACES = {
    "meson.build": r"^  version: '",
    "dist/chart/Chart.yaml": r"^(?:version|appVersion): ",
    "dist/chart/values.yaml": r"^image: lockstep:",
    "clients/python/pyproject.toml": r'^version = "',
    "clients/node/package.json": r'^  "version": "',
    "clients/node/package-lock.json": r'"name": "lockstep-client",\s+"version": "',
    "sdk/typescript/lockstep-machine/package.json": r'^  "version": "',
    "sdk/rust/Cargo.toml": r'^version = "',
}
VERSION = r"\d+\.\d\d?\.\d+(?:-dev)?"


def read():
    found = {
        name: set(re.findall(f"{before}({VERSION})", (TREE / name).read_text(), re.M))
        for name, before in PLACES.items()
    }
    if any(len(versions) != 1 or versions != found["meson.build"] for versions in found.values()):
        sys.exit(
            "the versions differ; run dist/version.py VERSION\n"
            + "\n".join(f"  {name}: {' '.join(found[name])}" for name in found)
        )
    return found["meson.build"].pop()


def write(version):
    if not re.fullmatch(VERSION, version):
        sys.exit(f"'{version}' is no version; write 0.3.0 or 0.3.0-dev")
    for name, before in PLACES.items():
        (TREE / name).write_text(
            re.sub(f"({before}){VERSION}", rf"\g<1>{version}", (TREE / name).read_text(), flags=re.M)
        )


if __name__ == "__main__":
    if len(sys.argv) > 1:
        write(sys.argv[1])
    print(read())
