# SPDX-License-Identifier: Apache-2.0
"""Draws the README's plot from the tables of the performance guide, so that separate runs can each update a part."""

import pathlib
import re

import plot

GUIDE, RESULTS, SUMMARY_PLOT = "docs/performance.md", "tests/bench/results.md", "docs/summary.svg"

# The plot has the first row of each of these loads. `run --compare` and `services` publish the tables.
SHOWN = {
    "services_local": ("the shop", "TPC-C-like"),
    "compare": (
        "64 writes at a time",
        "batches, 2 million keys",
        "1 write at a time",
        "cloud: 1 write",
        "leader killed",
    ),
}


def read_table(guide: str, name: str) -> tuple[str, list[list[str]]]:
    """Return the CPUs of a published table's host, and its rows with the heading first. Both may be empty."""
    (section,) = re.findall(rf"(?s)<!-- bench: {name} -->\n(.*?)<!-- bench: end -->", guide)
    host = re.search(r"(?m)^\d+ .*?\)", section)
    lines = [line for line in section.splitlines() if line.startswith("| ")]
    return host[0] if host else "", [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]


def draw_summary(tree: pathlib.Path) -> None:
    guide = (tree / GUIDE).read_text()
    hosts, bars = [], []

    for name, loads in SHOWN.items():
        host, rows = read_table(guide, name)
        if not rows:
            continue

        hosts.append(host)
        heading, *rows = rows
        columns = [number for number, system in enumerate(heading) if system.split()[0] in plot.SYSTEM_COLOURS]
        for row in (row for row in rows if row[0] in loads):
            load, unit = row[:2] if name == "compare" else (f"{row[0]}, {row[1]} at a time", heading[0])
            values = {heading[column]: float(row[column].replace(",", "")) for column in columns}
            bars.append((unit == "per second", load, unit, values))

    footer = f"3 nodes by TCP, and the client, on {' or '.join(dict.fromkeys(hosts))}"
    (tree / SUMMARY_PLOT).write_text(plot.draw(bars, footer))
