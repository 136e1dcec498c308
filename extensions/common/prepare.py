#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Copies sources of QuickJS or musl into the build directory, patches them, and makes each function count a step.

meson could apply the patches itself, but only when it unpacks an archive. An existing checkout would then silently miss
a new fix.
"""

import argparse
import pathlib
import re
import subprocess

# A definition starts in the first column, may continue on indented lines, and ends with its opening brace.
FUNCTION_HEAD = re.compile(rb"^\w(?:[^;{}=\n]|\n[ \t])*\)\s*\{", re.MULTILINE)


def count_calls(source):
    """counted.h counts loops, but recursion needs no loop. Inline functions are small, and stay free of charge."""
    return FUNCTION_HEAD.sub(
        lambda head: head[0] if re.search(rb"\b(force_)?inline\b", head[0]) else head[0] + b" engine_charge(1);", source
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for option in ("--directories", "--patches", "--outputs"):
        parser.add_argument(option, type=pathlib.Path, nargs="+", required=True)
    options = parser.parse_args()

    originals = {file.name: file for directory in options.directories for file in directory.iterdir()}
    for output in options.outputs:
        output.write_bytes(originals[output.name].read_bytes())

    for patch in options.patches:
        command = ["patch", "--strip=1", "--fuzz=0", "--force", "--silent", "--no-backup-if-mismatch"]
        subprocess.run([*command, "--input", patch.resolve()], cwd=options.outputs[0].parent, check=True)

    for output in options.outputs:
        if output.suffix == ".c":
            output.write_bytes(count_calls(output.read_bytes()))


if __name__ == "__main__":
    main()
