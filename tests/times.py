#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Prints the CPU seconds of a level of ./dev and of its five most expensive parts, beside the figures of times.json.

build/logs/times.json gets a copy of that file, in which every part of this level has the figure of this run.
Hosts differ, so no figure makes anything fail. Compare a part's ratio with the ratio of the total.
"""

import argparse
import collections
import json
import pathlib

FILE = pathlib.Path(__file__).with_name("times.json")
LATEST = FILE.parent.parent / "build/logs/times.json"
PARTS_SHOWN = 5
UNASSIGNED = "in no part"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--record", action="store_true", help="replace the level's figures in times.json")
    parser.add_argument("level")
    parser.add_argument("parts", nargs="+", metavar="NAME=MILLISECONDS", help="one of the names is `total`")
    options = parser.parse_args()

    seconds = collections.Counter()
    for name, _, ms in (part.rpartition("=") for part in options.parts):
        seconds[name] += int(ms) / 1000
    total = seconds.pop("total")
    sums = [("total", total), (UNASSIGNED, max(0, total - seconds.total()))]

    levels = json.loads(FILE.read_text())
    recorded = levels.get(options.level, {})
    print(f"{'CPU seconds of ./dev ' + options.level:64} {'now':>7} {'recorded':>9}")
    for name, now in sums + seconds.most_common(PARTS_SHOWN):
        print(f"  {name:62} {now:7.1f} {recorded.get(name, '-'):>9}")

    levels[options.level] = {name: round(now, 1) for name, now in sums + seconds.most_common()}
    text = json.dumps(levels, indent=2) + "\n"
    LATEST.parent.mkdir(parents=True, exist_ok=True)
    LATEST.write_text(text)
    if options.record:
        FILE.write_text(text)


if __name__ == "__main__":
    main()
