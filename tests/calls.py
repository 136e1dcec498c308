#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""calls.py BUILD: checks the calls between the files of the product, by the symbols of their objects.

No cycle of calls has more than CYCLE_FILES_MAX files, and no file of server/node/ or server/api/ calls a layer above
its own. Prints every cycle, the largest first.

No two files of a library define a static variable of the same name. A unity build would merge them without a warning,
if one of them has no initialiser. So BUILD must have an object for each file.

The script first checks that it still detects a violation of each rule.
"""

import collections
import json
import os
import subprocess
import sys

sys.dont_write_bytecode = True
from include_table import API_LAYERS, NODE_LAYERS  # noqa: E402 (the line above must come first)

CYCLE_FILES_MAX = 7
LAYERS = {"server/node/": NODE_LAYERS, "server/api/": API_LAYERS}


def read_objects(build):
    """{object: its source file} for the C files of the product's libraries."""
    root = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
    with open(os.path.join(build, "compile_commands.json")) as commands:
        found = {
            os.path.join(build, c["output"]): os.path.relpath(os.path.join(c["directory"], c["file"]), root)
            for c in json.load(commands)
        }
    return {
        path: file
        for path, file in found.items()
        if ".a.p/" in path and os.path.exists(path) and "tests" not in os.path.relpath(path, build).split("/")
    }


def read_symbols(objects):
    """[(object, name, nm's letter for its kind)]"""
    listing = subprocess.run(["nm", "-A", "-P", *objects], stdout=subprocess.PIPE, text=True, check=True).stdout
    rows = (line.rsplit(": ", 1) for line in listing.splitlines())
    return [(path, *symbol.split()[:2]) for path, symbol in rows]


def read_calls(objects, symbols):
    """{file: {file that it calls: [symbols]}}"""
    homes, uses = {}, {file: set() for file in objects.values()}
    for path, name, kind in symbols:
        if kind == "U":
            uses[objects[path]].add(name)
        elif kind.isupper():
            homes[name] = objects[path]
    return {
        file: {
            home: sorted(n for n in names if homes.get(n) == home) for home in {homes[n] for n in names if n in homes}
        }
        for file, names in uses.items()
    }


def height(part, file):
    """Of a file of a part with layers. The files outside the layers' folders are above all layers."""
    folder, slash, _ = file.removeprefix(part).partition("/")
    return LAYERS[part].index(folder) if slash else len(LAYERS[part])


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
            if any(
                file.startswith(part) and called.startswith(part) and height(part, called) > height(part, file)
                for part in LAYERS
            ):
                yield f"{file} calls upwards, {', '.join(names)} of {called}; move the function down, or raise an event"
    for cycle in cycles(calls):
        if len(cycle) > CYCLE_FILES_MAX:
            yield (
                f"{len(cycle)} files form one cycle of calls, more than {CYCLE_FILES_MAX}; "
                "move what they share to a file below them"
            )


def shared_variables(objects, symbols):
    definitions = collections.defaultdict(dict)
    for path, name, kind in symbols:
        # nm marks static variables with b if they start as zero, and otherwise with d.
        if kind in "bd":
            definitions[os.path.dirname(path), name][objects[path]] = kind

    for (_, name), kinds in definitions.items():
        is_in_function = "." in name
        is_from_header = name.startswith("_ZSt")  # of namespace std, which a unity build includes only once
        if len(kinds) > 1 and "b" in kinds.values() and not is_in_function and not is_from_header:
            yield f"{' and '.join(sorted(kinds))} each define the static variable {name}; rename one"


def self_test():
    def ring(count):
        return {f"server/node/apply/{i}.c": {f"server/node/apply/{(i + 1) % count}.c": ["f"]} for i in range(count)}

    assert not list(violations({**ring(CYCLE_FILES_MAX), "server/node/node.c": {"server/node/apply/0.c": ["f"]}}))
    assert "one cycle" in next(violations(ring(CYCLE_FILES_MAX + 1)))
    assert "upwards" in next(
        violations({"server/node/apply/a.c": {"server/node/requests/b.c": ["f"]}, "server/node/requests/b.c": {}})
    )
    assert "upwards" in next(
        violations({"server/node/health/a.c": {"server/node/node.c": ["f"]}, "server/node/node.c": {}})
    )
    assert "upwards" in next(
        violations({"server/api/port/a.c": {"server/api/grpc/b.c": ["f"]}, "server/api/grpc/b.c": {}})
    )

    objects = {"lib/a.o": "a.c", "lib/b.o": "b.c", "other/c.o": "c.c"}
    assert not list(shared_variables(objects, [("lib/a.o", "zeros", "b"), ("other/c.o", "zeros", "b")]))
    assert "zeros" in next(shared_variables(objects, [("lib/a.o", "zeros", "b"), ("lib/b.o", "zeros", "d")]))


def main():
    self_test()
    objects = read_objects(os.path.abspath(sys.argv[1]))
    symbols = read_symbols(objects)
    calls = read_calls(objects, symbols)
    assert all(
        calls[file]
        for file in (
            "server/node/node.c",
            "raft/raft.c",
            "clients/c/client.c",
            "statemachine/runtime/managed/managed.c",
        )
    ), "nm shows no calls"
    for cycle in cycles(calls):
        print(f"cycle of {len(cycle)}: {' '.join(cycle)}")
    found = [*violations(calls), *shared_variables(objects, symbols)]
    for violation in found:
        print(violation)
    pairs = sum(file in calls[called] for file in calls for called in calls[file]) // 2
    print(f"calls: {len(calls)} files, {pairs} pairs call each other, {len(found)} violations")
    return 1 if found else 0


sys.exit(main())
