# SPDX-License-Identifier: Apache-2.0
"""Rows of `./dev bench features`: the command line and HTTP, with a running node."""

import collections
import json

from workbench import CURL, SECONDS_MAX, Row, Scenario, Workbench

from harness.waiting import until

CALLS = 1000  # of a row whose calls wait for each other
RUNS = 20  # of a command that does the same work at every size
FILL_ROWS = 1000  # in one command
CALLS_IN_FLIGHT = 32

FROM_START = "--from 1 --count $COUNT"
LIMIT = '"{\\"rows\\": $COUNT}"'
POST = f"{CURL} --header 'grpc-timeout: 10M' --json {LIMIT}"
SERVICE = "http://$LOCKSTEP_ENDPOINTS/catalog.v1.Catalog"


def repeated(command: str) -> str:
    return f"for run in $(seq {RUNS}); do {command}; done"


def start_with_history(bench: Workbench) -> None:
    """A node keeps many events and results only after it has had a watcher."""
    bench.start(bench.build.catalog())
    bench.shell("lockstep propose put key first; lockstep watch key --from 1 --count 1")


def propose_values(bench: Workbench, value: str) -> None:
    start_with_history(bench)
    bench.write("commands", (f"put key{number % 1000} {value}" for number in range(bench.count)))
    bench.shell("lockstep propose - <commands")


def write_fills(bench: Workbench, first: int, end: int) -> None:
    """Write the commands that add these rows."""
    bench.write("commands", (f"fill {row} {min(FILL_ROWS, end - row)}" for row in range(first, end, FILL_ROWS)))


def fill_table(bench: Workbench, is_indexed: bool = False) -> None:
    bench.start(bench.build.catalog(is_indexed))
    write_fills(bench, 0, bench.count)
    bench.shell("lockstep propose - <commands")

    ids = [f"{number * 7919 % bench.count:09}" for number in range(CALLS)]
    bench.write("ids", (json.dumps({"id": id}) for id in ids))
    bench.write("rows", (json.dumps({"id": id, "text": "changed"}) for id in ids))


def add_index(bench: Workbench) -> None:
    bench.shell(f"lockstep machine upgrade {bench.build.catalog(is_indexed=True)} --confirm bench")
    until(lambda: bench.node.read(b"scan 1").code == 0, SECONDS_MAX, "the index is ready", pause=0.2)


def prepare_index(bench: Workbench) -> None:
    fill_table(bench)
    bench.build.catalog(is_indexed=True)


def fill_indexed_table(bench: Workbench) -> None:
    fill_table(bench, is_indexed=True)
    write_fills(bench, bench.count, 2 * bench.count)


def call_service(bench: Workbench) -> None:
    start_with_history(bench)
    put = bench.node.client.channel.unary_unary("/catalog.v1.Catalog/Put")

    in_flight: collections.deque = collections.deque()
    for number in range(bench.count):
        in_flight.append(put.future(b"\x0a\x09%09d\x12\x50%080d" % (number, number), timeout=SECONDS_MAX))
        if len(in_flight) == CALLS_IN_FLIGHT:
            in_flight.popleft().result()
    for call in in_flight:
        call.result()


SCENARIOS = [
    Scenario(
        100_000,
        lambda bench: propose_values(bench, "a short text, " * 6),
        [
            Row("`tail`", "command", f"lockstep tail {FROM_START}"),
            Row("`tail -o json`", "command", f"lockstep tail {FROM_START} -o json"),
            Row("`watch`", "event", f"lockstep watch key {FROM_START}"),
            Row("`watch -o json`", "event", f"lockstep watch key {FROM_START} -o json"),
            Row("`propose -`", "command", "lockstep propose - <commands", prints_items=False),
            Row("`propose - -o json`", "command", "lockstep propose - -o json <commands"),
        ],
    ),
    Scenario(
        2000,
        lambda bench: propose_values(bench, "a long text, " * 770),
        [
            Row("`tail`, 10 KB", "command", f"lockstep tail {FROM_START}"),
            Row("`tail -o json`, 10 KB", "command", f"lockstep tail {FROM_START} -o json"),
        ],
    ),
    Scenario(
        10_000,
        call_service,
        [
            Row("`tail` of service calls", "call", f"lockstep tail {FROM_START}"),
            Row("`tail --results` of service calls", "call", f"lockstep tail {FROM_START} --results"),
            Row("`machine calls`", "run", repeated("lockstep machine calls"), RUNS),
        ],
    ),
    Scenario(
        20_000,
        fill_table,
        [
            Row("one JSON response over HTTP", "row", f"{POST} {SERVICE}/List", prints_items=False),
            Row("a JSON stream over HTTP", "row", f"{POST} {SERVICE}/Scan"),
            Row("`call`, one response", "row", f"lockstep call List {LIMIT}", prints_items=False),
            Row("`call`, a stream", "row", f"lockstep call Scan {LIMIT}"),
            Row("`call -o json`, a stream", "row", f"lockstep call Scan {LIMIT} -o json"),
            Row("`call -`, queries", "call", "lockstep call Get - <ids", CALLS),
            Row("`call -`, commands", "call", "lockstep call Put - <rows", CALLS),
        ],
    ),
    Scenario(
        200_000,
        fill_table,
        [
            Row("`state list`", "key", "lockstep state list"),
            Row("`state list -o json`", "key", "lockstep state list -o json"),
            Row("`state list --local`", "key", "lockstep state list --local"),
            Row("`list TABLE`", "row", "lockstep list row"),
            Row("`list TABLE -o json`", "row", "lockstep list row -o json"),
            Row("`list TABLE --export`", "row", "lockstep list row --export"),
            Row("`show TABLE/ID`", "run", repeated("lockstep show row/000000000"), RUNS),
            Row("`status`", "run", repeated("lockstep status"), RUNS),
        ],
    ),
    Scenario(
        200_000,
        prepare_index,
        [Row("an upgrade that adds an index", "row", add_index, prints_items=False)],
    ),
    Scenario(
        200_000,
        fill_indexed_table,
        [
            Row("a scan through an index", "row", "lockstep query scan $COUNT", prints_items=False),
            Row("inserts with an index", "row", "lockstep propose - <commands", prints_items=False),
        ],
    ),
]
