# SPDX-License-Identifier: Apache-2.0
"""Rows of `./dev bench features`: firing timers, in memory and from SSTables."""

import functools
import time

from features_cli import FILL_ROWS
from workbench import SECONDS_MAX, Row, Scenario, Workbench, cpu_seconds_when_idle

from harness.waiting import until

FILLER_MEGABYTES = 70  # more than the default memtable
FIRST_LEAD_SECONDS = 3
QUIET_SECONDS = 0.5  # between the set-up and the timers


def has_sstables(bench: Workbench) -> bool:
    return any(bench.node.data.rglob("*.sst"))


def set_timers(bench: Workbench, due_ns: int, is_on_disk: bool) -> None:
    firsts = range(0, bench.count, FILL_ROWS)
    commands = [f"timers {first} {min(FILL_ROWS, bench.count - first)} {due_ns}" for first in firsts]
    if is_on_disk:
        commands += [f"put filler{number} {'x' * 1_000_000}" for number in range(FILLER_MEGABYTES)]

    bench.write("commands", commands)
    bench.shell("lockstep propose - <commands")
    until(lambda: has_sstables(bench) == is_on_disk, SECONDS_MAX, "the state is where it should be")
    cpu_seconds_when_idle()


def prepare_timers(bench: Workbench, is_on_disk: bool) -> None:
    """Return just before the timers are due. If setting them has taken too long, set them again for a later time."""
    bench.start(bench.build.catalog())

    lead_seconds = FIRST_LEAD_SECONDS
    while True:
        due = time.time() + lead_seconds
        set_timers(bench, round(1e9 * due), is_on_disk)
        if (pause := due - QUIET_SECONDS - time.time()) > 0:
            break
        lead_seconds *= 2
    time.sleep(pause)


def await_timers(bench: Workbench) -> None:
    until(lambda: bench.node.read(b"idle").code == 0, SECONDS_MAX, "all timers have fired", pause=0.2)


SCENARIOS = [
    Scenario(
        100_000,
        functools.partial(prepare_timers, is_on_disk=is_on_disk),
        [Row(f"firing timers, {place}", "timer", await_timers, prints_items=False)],
    )
    for place, is_on_disk in (("state in memory", False), ("state on disk", True))
]
