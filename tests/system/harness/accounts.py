# SPDX-License-Identifier: Apache-2.0
"""The bank of tests/system/accounts: its rows, its keys, and a build of its unique index that a test can hold.

A release of 0.6 stops the build of a unique index at a duplicate, until that is repaired. So a table with duplicates
has an unfinished index for as long as a test needs, however fast the host is."""

import re
import shutil
import time
import uuid

from harness import programs, settings

SOURCES = settings.SOURCE / "tests/system/accounts"
PROTO = SOURCES / "accounts.proto"


def name_of(number):
    return f"a{number:06}"


def rows_with_duplicates(count, duplicates):
    """Return the rows by name. The owners are in the opposite order of the names.
    duplicates: the numbers of the rows that have the owner and the cents of the previous row."""
    rows = {}
    for number in range(count):
        original = number - 1 if number in duplicates else number
        name = name_of(number)
        rows[name] = {"name": name, "cents": 1 + original * 7919 % 1000, "owner": f"owner-{count - original:06}"}
    return rows


def repair(row):
    row["owner"] = f"heir-{row['name']}"
    return row


def in_order(rows, field):
    return sorted(rows.values(), key=lambda row: (row[field], row["name"]))


def parsed(rows):
    """JSON has an int64 as a string, and omits a 0."""
    return [{**row, "cents": int(row.get("cents", 0))} for row in rows]


def new_keys():
    """One key of each kind: a client's own, a dated one, one as the clients generate it, and one from a fast clock."""
    now_ms = time.time_ns() // 1_000_000
    return [
        str(uuid.uuid4()),
        f"lockstep-{now_ms}-{uuid.uuid4().hex[:12]}",
        f"lockstep-{now_ms}-{uuid.uuid4().hex}",
        f"lockstep-{now_ms + 3_600_000}-{uuid.uuid4().hex}",
    ]


def copy_source(source, folder, **values):
    """Copy a source file with other values for its constants, and accounts.proto."""
    text = source.read_text()
    for name, value in values.items():
        text = re.sub(rf"({name}(: bool)? = )\w+", rf"\g<1>{str(value).lower()}", text)

    folder.mkdir(parents=True, exist_ok=True)
    (folder / source.name).write_text(text)
    shutil.copy(PROTO, folder)


def build(program, folder, file, has_owner_index, step_cost=0):
    """Build accounts.c or accounts.cpp."""
    copy_source(SOURCES / file, folder, HAS_OWNER_INDEX=has_owner_index, STEP_COST=step_cost)
    programs.run(program.path, "machine", "build", file, PROTO.name, directory=folder)
    return folder / "accounts.so"
