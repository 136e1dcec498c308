#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""node_calls.py LIBNODE.A: checks the calls between the files of server/node/, by the symbols of their objects.

No file calls a layer above its own, and no cycle of calls has more than CYCLE_FILES_MAX files. Prints every cycle, the largest
first. First it shows itself that both rules still bite.
"""
import os
import subprocess
import sys

sys.dont_write_bytecode = True
from include_table import NODE_LAYERS

CYCLE_FILES_MAX = 8


def read_calls(library):
    """{file: {file that it calls: [symbols]}}. Meson names the object of apply/machine.c apply_machine.c.o."""
    homes, uses = {}, {}
    for line in subprocess.run(["nm", "-A", "-P", "-g", library], stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines():
        member, symbol = line.rsplit("]: ", 1)
        file = os.path.basename(member.rsplit("[", 1)[1]).removesuffix(".o")
        file = file.replace("_", "/", 1) if file.split("_")[0] in NODE_LAYERS else file
        name, kind = symbol.split()[:2]
        uses.setdefault(file, [])
        if kind == "U":
            uses[file].append(name)
        else:
            homes[name] = file
    return {file: {home: [n for n in names if homes.get(n) == home] for home in {homes[n] for n in names if n in homes}}
            for file, names in uses.items()}


def height(file):
    """The files outside the layers' folders are above all layers."""
    return NODE_LAYERS.index(file.split("/")[0]) if "/" in file else len(NODE_LAYERS)


def cycles(calls):
    """The sets of files that all reach each other, the largest first."""
    reach = {file: set(called) for file, called in calls.items()}
    for via in calls:
        for file in calls:
            if via in reach[file]:
                reach[file] |= reach[via]
    found = {tuple(sorted(other for other in reach[file] if file in reach[other])) for file in calls}
    return sorted(filter(None, found), key=lambda cycle: (-len(cycle), cycle))


def violations(calls):
    for file in sorted(calls):
        for called, names in sorted(calls[file].items()):
            if height(called) > height(file):
                yield f"{file} calls upwards, {', '.join(names)} of {called}; move the function down, or raise an event"
    for cycle in cycles(calls):
        if len(cycle) > CYCLE_FILES_MAX:
            yield f"{len(cycle)} files form one cycle of calls, more than {CYCLE_FILES_MAX}; move what they share to a file below them"


def self_test():
    def ring(count):
        return {f"apply/{i}.c": {f"apply/{(i + 1) % count}.c": ["f"]} for i in range(count)}

    assert not list(violations({**ring(CYCLE_FILES_MAX), "node.c": {"apply/0.c": ["f"]}}))
    assert "one cycle" in next(violations(ring(CYCLE_FILES_MAX + 1)))
    assert "upwards" in next(violations({"apply/a.c": {"requests/b.c": ["f"]}, "requests/b.c": {}}))
    assert "upwards" in next(violations({"health/a.c": {"node.c": ["f"]}, "node.c": {}}))


def main():
    self_test()
    calls = read_calls(sys.argv[1])
    assert calls["node.c"], "nm shows no calls"
    for cycle in cycles(calls):
        print(f"cycle of {len(cycle)}: {' '.join(cycle)}")
    found = list(violations(calls))
    for violation in found:
        print(violation)
    pairs = sum(file in calls[called] for file in calls for called in calls[file]) // 2
    print(f"node calls: {len(calls)} files, {pairs} pairs call each other, {len(found)} violations")
    return 1 if found else 0


sys.exit(main())
