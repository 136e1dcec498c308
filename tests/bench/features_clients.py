# SPDX-License-Identifier: Apache-2.0
"""Rows of `./dev bench features`: workers, and the Python and Node.js libraries."""

from workbench import Row, Scenario, Workbench

from harness import node, settings

VALUE_BYTES = 64
LARGE_REPLIES = 40
PROGRAMS = {
    "Python": f"/usr/bin/python3 -B {settings.SOURCE}/tests/bench/library_load.py",
    "Node.js": f"node {settings.SOURCE}/tests/bench/library_load.js",
}


def prepare(bench: Workbench, value_bytes: int = VALUE_BYTES) -> None:
    """Start a node with one key and one row, and use the libraries of the build's own source tree."""
    is_release = bench.build.directory != settings.BUILD.resolve()
    source = bench.build.directory.parent if is_release else settings.SOURCE
    bench.environment["PYTHONPATH"] = str(source / "clients/python")
    bench.environment["LOCKSTEP_PACKAGE"] = str(node.package(source, bench.build.directory))

    bench.start(bench.build.catalog())
    bench.write("commands", [f"put key {'x' * value_bytes}", "fill 0 1"])
    bench.shell("lockstep propose - <commands")


def library_rows(name: str, item: str, arguments: str, set_up: str = "") -> list[Row]:
    return [
        Row(f"{language}: {name}", item, f"{set_up}{program} {arguments}", prints_items=False)
        for language, program in PROGRAMS.items()
    ]


ADD_JOBS = "lockstep propose jobs $COUNT; "
SCENARIOS = [
    Scenario(
        500,
        prepare,
        [Row("`work --parallel 64`", "job", ADD_JOBS + "lockstep work mail --exec true --parallel 64 --count $COUNT")],
    ),
    Scenario(
        2000,
        prepare,
        [
            *library_rows("a worker, 64 jobs at a time", "job", "work $COUNT 64", set_up=ADD_JOBS),
            *library_rows("queries, one at a time", "query", "query $COUNT 1"),
        ],
    ),
    Scenario(
        10_000,
        prepare,
        [
            *library_rows("queries, 64 at a time", "query", "query $COUNT 64"),
            *library_rows("`call()`, 64 at a time", "call", "call $COUNT 64"),
        ],
    ),
    Scenario(
        1500,
        lambda bench: prepare(bench, 1000 * bench.count),
        library_rows(f"{LARGE_REPLIES} large replies", "KB", f"query {LARGE_REPLIES} 1"),
    ),
]
