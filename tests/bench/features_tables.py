# SPDX-License-Identifier: Apache-2.0
"""Rows of `./dev bench features`: selecting, paging and exporting the rows of a table, its feed, and upgrades."""

import contextlib
import functools
import http.client
import json
import urllib.parse

from features_backups import follow_commands, forget_events
from features_cli import FROM_START, RUNS, fill_indexed_table, fill_table, repeated, write_fills
from google.protobuf.wrappers_pb2 import StringValue
from workbench import CURL, SECONDS_MAX, Row, Scenario, Workbench

from harness import settings

SELECTIONS = 200  # over one HTTP connection, whose URL has a range of numbers
ROWS_URL = "http://$LOCKSTEP_ENDPOINTS/v1/state/rows?table=row"
PAGE_ROWS = 10  # as in catalog.c
WATCH = f"lockstep watch .row/row {FROM_START}"


def selection_rows(name: str, words: str, parameters: str) -> list[Row]:
    command = repeated(f"lockstep list {words} --count {PAGE_ROWS}")
    request = f'{CURL} --fail-early --write-out "\\n" "{ROWS_URL}&count={PAGE_ROWS}&{parameters}"'
    return [
        Row(f"`list`, {PAGE_ROWS} rows by {name}", "run", command, RUNS),
        Row(f"HTTP, {PAGE_ROWS} rows by {name}", "call", request, SELECTIONS),
    ]


# The clients of the next three rows run in this process, so their CPU time does not count.


def page_over_grpc(bench: Workbench) -> None:
    """StringValue has the same first field as the request and the response."""
    page = bench.node.client.channel.unary_unary(
        "/catalog.v1.Catalog/Page", StringValue.SerializeToString, StringValue.FromString
    )
    token = ""
    while token := page(StringValue(value=token), SECONDS_MAX).value:
        pass


def page_over_http(bench: Workbench) -> None:
    with contextlib.closing(http.client.HTTPConnection(bench.node.client_endpoint)) as connection:
        token = ""
        while token is not None:
            connection.request("POST", "/catalog.v1.Catalog/Page", json.dumps({"token": token}))
            page = json.load(connection.getresponse())
            assert "rows" in page, page
            token = page.get("token")


def browse_over_http(bench: Workbench) -> None:
    with contextlib.closing(http.client.HTTPConnection(bench.node.client_endpoint)) as connection:
        page = {"more": True, "next": ""}
        while page["more"]:
            query = urllib.parse.urlencode({"table": "row", "index": "text", "after": page["next"]})
            connection.request("GET", f"/v1/state/rows?{query}")
            page = json.load(connection.getresponse())


def version_with_fields(bench: Workbench, count: int) -> str:
    """A new field makes an upgrade compare every row, because its number may have been used before."""
    fields = "".join(f"  string added_{number} = {number};\n" for number in range(4, 4 + count))
    original = (settings.SOURCE / "tests/bench/catalog.proto").read_text()
    proto = bench.directory / "catalog.proto"
    proto.write_text(original.replace("message Row {\n", "message Row {\n" + fields))
    return str(bench.build.plugin(f"fields-{count}", "tests/bench/catalog.c", str(proto)))


def prepare_upgrades(bench: Workbench) -> None:
    fill_table(bench)
    bench.environment |= {f"VERSION_{count}": version_with_fields(bench, count) for count in (1, 2)}


def start_for_inserts(bench: Workbench, has_feed: bool) -> None:
    bench.start(bench.build.catalog(has_feed=has_feed))
    write_fills(bench, 0, bench.count)


def fill_watched_table(bench: Workbench) -> None:
    """A node keeps many events only after it has had a watcher."""
    start_for_inserts(bench, has_feed=True)
    bench.shell("lockstep propose put key first; lockstep watch key --from 1 --count 1; lockstep propose - <commands")


def lose_changes(bench: Workbench) -> None:
    start_for_inserts(bench, has_feed=True)
    follow_commands(bench)
    forget_events(bench)


def insert_row(name: str) -> Row:
    return Row(name, "row", "lockstep propose - <commands", prints_items=False)


def upgrade_row(name: str, words: str) -> Row:
    return Row(name, "row", f"lockstep machine upgrade {words} --confirm bench", prints_items=False)


EXPORT = "lockstep list --export --out tables; cat tables/row.jsonl"
CATCH_UP = f"{WATCH} -o json --backup continuous 2>notes; grep -q 'catching up' notes"
SCENARIOS = [
    Scenario(
        200_000,
        fill_indexed_table,
        [
            Row("`list --export --out`", "row", EXPORT),
            *selection_rows("a prefix", "row/00000000", "prefix=[00000000-00000199]"),
            *selection_rows("an index", "row --by text --from 0a", "index=text&from=[100-299]a"),
            Row("`list --by`, all rows", "row", "lockstep list row --by text"),
            Row("HTTP, all rows by an index", "row", browse_over_http, prints_items=False),
        ],
    ),
    Scenario(
        50_000,
        fill_indexed_table,
        [
            Row(f"pages of {PAGE_ROWS} with tokens, gRPC", "row", page_over_grpc, prints_items=False),
            Row(f"pages of {PAGE_ROWS} with tokens, HTTP", "row", page_over_http, prints_items=False),
        ],
    ),
    Scenario(
        200_000,
        prepare_upgrades,
        [
            upgrade_row("an upgrade that adds a field", "$VERSION_1"),
            upgrade_row("the same upgrade with `--force`", "$VERSION_2 --force"),
        ],
    ),
    Scenario(100_000, functools.partial(start_for_inserts, has_feed=False), [insert_row("inserts")]),
    Scenario(100_000, functools.partial(start_for_inserts, has_feed=True), [insert_row("inserts with a feed")]),
    Scenario(
        100_000,
        fill_watched_table,
        [
            Row("`watch` of a feed", "row", WATCH),
            Row("`watch -o json` of a feed", "row", f"{WATCH} -o json"),
        ],
    ),
    Scenario(100_000, lose_changes, [Row("`watch --backup` of a feed", "row", CATCH_UP)]),
]
