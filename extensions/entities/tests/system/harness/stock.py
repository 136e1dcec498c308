# SPDX-License-Identifier: Apache-2.0
"""The state machine stock.c."""

import json
import pathlib

from harness import programs, settings

TOUR = 500


def build(directory, version, program=programs.TODAY):
    """Returns the path of VERSION.so."""
    source = pathlib.Path(directory, f"{version}.c")
    source.write_text(
        f"#define VERSION {version}\n" + (settings.SOURCE / "extensions/entities/tests/system/stock.c").read_text()
    )
    return program.machine(source)


def tours(count, size, stride=1):
    """Yield inputs for `lockstep propose -`, which together make `count` visits to `size` items.

    A snapshot can only come between log entries, so each input is short.
    """
    fields = [
        {"from": at, "count": min(TOUR, count - at), "stride": stride, "size": size} for at in range(0, count, TOUR)
    ]
    for at in range(0, len(fields), 100):
        yield "".join(f"clerk/1 tour {json.dumps(tour)}\n" for tour in fields[at : at + 100]).encode()
