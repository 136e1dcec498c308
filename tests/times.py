#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Prints the processor seconds of a level of ./dev and of its five dearest parts, beside the figures of times.json.

Hosts differ, so no figure makes anything fail. Compare a part's ratio with the ratio of the total.
"""

import argparse
import collections
import json
import pathlib

FILE = pathlib.Path(__file__).with_name("times.json")
SHOWN, RECORDED = 5, 20  # parts


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--record", action="store_true", help="replace the level's figures in times.json")
    parser.add_argument("level")
    parser.add_argument("parts", nargs="+", metavar="NAME=MILLISECONDS", help="one of the names is `total`")
    options = parser.parse_args()
    seconds = collections.Counter()
    for name, _, ms in (part.rpartition("=") for part in options.parts):
        seconds[name] += int(ms) / 1000
    total = [("total", seconds.pop("total"))]
    levels = json.loads(FILE.read_text())
    recorded = levels.get(options.level, {})
    print(f"{'processor seconds of ./dev ' + options.level:64} {'now':>7} {'recorded':>9}")
    for name, now in total + seconds.most_common(SHOWN):
        print(f"  {name:62} {now:7.1f} {recorded.get(name, '-'):>9}")
    if options.record:
        levels[options.level] = {name: round(now, 1) for name, now in total + seconds.most_common(RECORDED)}
        FILE.write_text(json.dumps(levels, indent=2) + "\n")


if __name__ == "__main__":
    main()
