#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Summarises meson's JSON test log for ./dev.

Prints one tab-separated row per test: result, name, CPU time in milliseconds, and why it failed or was skipped.
For a test that passed, the last column has the lines that it began with `notice: `.
"""

import argparse
import json
import re

NOT_FAILED = ("OK", "EXPECTEDFAIL", "SKIP", "UNFINISHED")
REASON_CHARACTERS_MAX = 600

SKIP_REASON = re.compile(r"(?m)^skipped: (.*)")
NOTICE = re.compile(r"(?m)^notice: (.*)")
C_FAILURE = re.compile(r"(?m)^(?:.*:[EF]:|SUMMARY: ).*")  # from check, or from a sanitizer
PYTHON_FAILURE = re.compile(r"(?m)^(?:FAIL|ERROR): (\w+).*\n-+\nTraceback.*\n((?: .*\n)+)(.*)")
# tests/timed writes these lines.
TIMEOUT_OR_LOAD = re.compile(r"(?m)^(?:timeout|host load): .*")
CPU_SECONDS = re.compile(r"processor seconds: (\S+) (\S+)")


def name(test):
    return test["name"].split(" / ")[-1]


def streams(test):
    return [test.get("stdout") or "", test.get("stderr") or ""]


def reason(test):
    if test["result"] == "UNFINISHED":  # from tests/budget.py
        return f"stopped after {test['duration']:.0f} s"

    output = "\n".join(streams(test))
    if test["result"] == "OK":
        return "; ".join(NOTICE.findall(output))

    causes = SKIP_REASON.findall(output) + C_FAILURE.findall(output)
    for case, stack, error in PYTHON_FAILURE.findall(output):
        lines_in_tests = re.findall(r"test_\w+.py.(, line \d+)", stack)
        causes.append("".join([case, *lines_in_tests[-1:], ": ", error]))

    shortened = "; ".join(causes)[:REASON_CHARACTERS_MAX]
    return "; ".join(filter(None, [shortened, *TIMEOUT_OR_LOAD.findall(output)]))


def cpu_ms(test):
    reports = CPU_SECONDS.findall("\n".join(streams(test)))
    user, system = reports[-1] if reports else (0, 0)
    return round(1000 * (float(user) + float(system)))


def print_failure(test, line_count):
    print(f"  {name(test)}: {test['result']}")

    # A test prints its seed first, and the failure cannot be replayed without it.
    for seed in re.findall(r"LOCKSTEP_SEED=\w+", "\n".join(streams(test)))[-1:]:
        print(f"    {seed}")

    for stream in streams(test):
        for line in stream.splitlines()[-line_count:]:
            print(f"    {line}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--failures", type=int, metavar="N", help="print the last N lines of each failed test instead")
    parser.add_argument("log")
    options = parser.parse_args()

    with open(options.log, encoding="utf-8") as log:
        for test in map(json.loads, log):
            if options.failures is None:
                print(test["result"], name(test), cpu_ms(test), reason(test), sep="\t")
            elif test["result"] not in NOT_FAILED:
                print_failure(test, options.failures)


if __name__ == "__main__":
    main()
