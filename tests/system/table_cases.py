# SPDX-License-Identifier: Apache-2.0
"""What tables promise, as one table of cases for the wrappers of all languages. test_tables.py runs it against C, C++
and Rust, and the Go extension against Go.

Each language has a state machine with the table `item`, the indexes `rank`, `tag` and `email`, and these commands. The
index of addresses is unique, and leaves out the rows whose EMAIL is "-".

  put ID RANK EMAIL [TAG...]   write a row
  list ORDER                   reply "ID:RANK," for each row, by id, rank or tag
  find EMAIL                   reply the row's id, or "none". "-" looks up the empty key
  walk ORDER ACTION [ID]       scan, reply "ID," for each row, and then do one of these:
                                 raise    add 10 to its rank
                                 retag    put "z" before each of its tags
                                 copy     copy it to ID+ with a rank that is 10 higher, and without an address
                                 nest     reply the result of "walk rank raise" in parentheses
                                 push ID  add 100 to the rank of that row
                                 drop ID  delete that row
  store PLACE FLAW [LEVELS]    write the item "x" as a row, a value, a timer, a job or a reply. FLAW is one of these:
                                 none, text (half a letter in a string), repeated, key, value, nested (the same in such
                                 a place), mistyped (a field of another wire type), deep (LEVELS nested messages)
  read                         read the row "x"
  renew COUNT                  set timers for the same time. Each adds a row under a new id, whose rank is the row count
  page [TOKEN]                 reply "ID," for two rows by rank, and the next token

All but C also have the table `line`, whose ids are Key(TEXT, NUMBER), and which emits its changes:

  require ID                   reply the rank of an item that must exist
  raise ID                     add 10 to the rank of such an item in place, and reply the new rank
  first ORDER [reverse]        reply the first id by id or rank, or "none"
  line TEXT NUMBER [KIB]       write a line of that size. In TEXT, the digits 0 and 1 stand for those bytes
  lines TEXT [TOKEN]           reply the count of the lines of TEXT, "TEXT/NUMBER," for a page of 10, and the next token
  ? TEXT [TOKEN]               the same as a query
  decode SHAPE TEXT NUMBER     decode Key(TEXT, NUMBER), and reply the number. SHAPE is one of these:
                                 byte (text and 8 unsigned bits), rest (text and a key), short (only text),
                                 long (text and two numbers), swapped (a number and text)
"""

import dataclasses
import json
import re

from harness import process, settings

ALL = ("c", "c++", "rust", "go")
WRAPPERS = ("c++", "rust", "go")
WITH_PROTOBUF = ("c++", "go")  # the others have a decoder of their own, and store messages only in tables

FAULT = "1002: .*"
DUPLICATE = "6: another row has the same key in the unique index item.email"
MISSING = "5: the table item has no row with this id"
MISMATCH = FAULT + "the parts of a key do not match.*"
FILL = [("put a 1 ada x y", "ok"), ("put b 2 - y", "ok"), ("put c 3 -", "ok")]


@dataclasses.dataclass
class Case:
    name: str
    script: list[tuple[str, str]]  # a command, and a pattern for its reply or for "CODE: TEXT"
    languages: tuple[str, ...] = ALL


CASES = [
    # What a call stores can be read again.
    Case(
        "an unreadable row is rejected, and the old one stays",
        [("store row none", "ok"), ("store row text", FAULT), ("read", "ok"), ("list rank", "x:0,")],
    ),
    *(
        Case(
            f"an unreadable {place} is rejected with its cause",
            [
                (f"store {place} none", "ok"),
                *(
                    (f"store {place} {flaw}", FAULT + "UTF-8.*")
                    for flaw in ("text", "repeated", "key", "value", "nested")
                ),
                (f"store {place} mistyped", FAULT + "cases.v1.Item.email has a value of another type.*"),
                (f"store {place} deep 10001", FAULT + "(levels deep|recursion depth).*"),
                (f"store {place} deep 100", "ok"),
            ],
            WITH_PROTOBUF,
        )
        for place in ("row", "value", "timer", "job")
    ),
    Case("the deepest row of C++ can be read", [("store row deep 100", "ok"), ("read", "ok")], WITH_PROTOBUF),
    Case("C++ rejects the next level", [("store row deep 101", FAULT + "cases.v1.Item.child is nested.*")], ("c++",)),
    Case("Go reads more levels", [("store row deep 9999", "ok"), ("read", "ok")], ("go",)),
    Case(
        "a reply fails only for what no client can read",
        [("store reply nested", FAULT + "UTF-8.*"), ("store reply deep 101", "(?!1002).*")],
        WITH_PROTOBUF,
    ),
    # A unique index is never violated.
    Case(
        "a duplicate is rejected, but rows without a key are none",
        [*FILL, ("put d 4 ada", DUPLICATE), ("put b 9 ada", DUPLICATE), ("list rank", "a:1,b:2,c:3,")],
    ),
    Case(
        "a row keeps its unique key, or hands it on",
        [*FILL, ("put a 5 ada", "ok"), ("put a 5 -", "ok"), ("put b 2 ada", "ok"), ("find ada", "b")],
    ),
    # A scan does not meet its own writes.
    Case("a moved row comes once", [*FILL, ("walk rank raise", "a,b,c,"), ("list rank", "a:11,b:12,c:13,")]),
    Case("a row that is moved before its turn comes once", [*FILL, ("walk rank push b", "a,c,b,")]),
    Case("a row that is deleted before its turn does not come", [*FILL, ("walk rank drop b", "a,c,")]),
    *(
        Case(
            f"a created row does not come by {order}",
            [*FILL, (f"walk {order} copy", "a,b,c,"), ("list rank", r"a:1,b:2,c:3,a\+:11,b\+:12,c\+:13,")],
        )
        for order in ("id", "rank")
    ),
    Case(
        "a row comes once for each of its keys", [*FILL, ("walk tag raise", "a,a,b,"), ("list rank", "c:3,b:12,a:21,")]
    ),
    Case(
        "a row whose key is moved comes once",
        [("put a 1 - x", "ok"), ("put b 2 - y", "ok"), ("walk tag retag", "a,b,")],
    ),
    Case(
        "an inner scan finds what earlier ones have moved",
        [*FILL, ("walk rank nest", r"a,\(a,b,c,\)b,\(a,b,c,\)c,\(a,b,c,\)"), ("list rank", "a:31,b:32,c:33,")],
    ),
    # A lookup finds only what matches.
    Case("a part of a string finds nothing", [*FILL, ("find ada", "a"), ("find ad", "none"), ("find adam", "none")]),
    Case("the empty key finds nothing", [*FILL, ("find -", "none")], WRAPPERS),
    Case(
        "a row that is required or updated must exist",
        [*FILL, ("require b", "2"), ("require d", MISSING), ("raise d", MISSING), ("list id", "a:1,b:2,c:3,")],
        WRAPPERS,
    ),
    Case("an update moves its row", [*FILL, ("raise a", "11"), ("list rank", "b:2,c:3,a:11,")], WRAPPERS),
    Case(
        "the first row of a range comes with its id",
        [("first id", "none"), *FILL, ("raise a", "11"), ("first id", "a"), ("first rank", "b")]
        + [("first id reverse", "c"), ("first rank reverse", "a")],
        WRAPPERS,
    ),
    # A composite id is a tuple.
    Case(
        "a key selects the ids with its parts, which are decoded again",
        [(f"line {parts}", "ok") for parts in ("a01b 10", "a01b -9223372036854775808", "a01b 9", "a 1", "a01bc 1")]
        + [("lines a01b", "3,a01b/-9223372036854775808,a01b/9,a01b/10,"), ("lines a0", "0,")],
        WRAPPERS,
    ),
    Case(
        "a key is decoded only into types that match",
        [("decode byte a 255", "255"), ("decode rest a -7", "-7")]
        + [
            (f"decode {words}", MISMATCH)
            for words in ("byte a 256", "byte a -1", "short a 1", "long a 1", "swapped a 1")
        ]
        + [("decode swapped 12345678 1", MISMATCH)],
        WRAPPERS,
    ),
    Case(
        "a query's page ends before it is too large for a reply, and a command's is whole",
        [(f"line a {number} 900", "ok") for number in (1, 2, 3)]
        + [("lines a", "3,a/1,a/2,a/3,"), ("? a", "3,a/1,a/2,(?P<token>[0-9a-f]+)"), ("? a {token}", "3,a/3,")],
        WRAPPERS,
    ),
    # Nothing leaks, and nothing is overwritten.
    Case(
        "the timers of one tick get different, ordered ids",
        [("renew 20", "ok"), ("+ 1h", ""), ("list id", "".join(rf"\d{{16}}:{rank}," for rank in range(20)))],
    ),
    Case(
        "a page token shows neither the key nor the id",
        [
            ("put a 1 -", "ok"),
            ("put hidden 183500 -", "ok"),
            ("put c 183501 -", "ok"),
            ("page", f"a,hidden,(?!.*({183500:08x}|{b'hidden'.hex()}|hidden))(?P<token>.+)"),
            ("page {token}", "c,"),
            ("page {token}00", "3: the page token is invalid.*"),
        ],
    ),
]


def commands_of(plugin, lines):
    """Run the lines in the kit, and return its record of each command and query."""
    script = "".join(f"{line}\n" for line in lines).encode()
    _, out, errors = process.run([settings.PROGRAM, "machine", "run", plugin, "-o", "json"], stdin=script)

    calls = [call for call in map(json.loads, out.splitlines()) if call["kind"] in ("command", "query")]
    assert len(calls) == sum(not line.startswith("+") for line in lines), out + errors
    return calls


def replies(plugin, lines):
    calls = commands_of(plugin, lines)
    return [(f"{call['code']}: " if call.get("code") else "") + call.get("reply", "") for call in calls]


def check_script(test, plugin, script):
    """A later command may use a group that a pattern has named. The script then runs again with its value."""
    groups = {}
    needs_groups = [index for index, (line, _) in enumerate(script) if "{" in line]
    for end in (*needs_groups[:1], len(script)):
        steps = [(line.format_map(groups), pattern) for line, pattern in script[:end]]
        commands = [step for step in steps if not step[0].startswith("+")]

        for (line, pattern), reply in zip(commands, replies(plugin, [line for line, _ in steps]), strict=True):
            found = re.fullmatch(pattern, reply, re.DOTALL)
            test.assertTrue(found, f"{line}: {reply[:500]!r} does not match {pattern!r}")
            groups.update(found.groupdict())


def check(test, plugin, language):
    assert language in ALL
    for case in CASES:
        if language in case.languages:
            with test.subTest(case.name):
                check_script(test, plugin, case.script)

    if language in WRAPPERS:
        with test.subTest("only the table that is declared so emits its changes"):
            calls = commands_of(plugin, ["put a 1 -", "line a 1"])
            test.assertEqual([[event["name"] for event in call["events"]] for call in calls], [[], [".row/line"]])
