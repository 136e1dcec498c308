# SPDX-License-Identifier: Apache-2.0
"""Layouts against real compilers, and records against Python's json. tests/unit/runtime/records.txt has the single
cases."""

import decimal
import json
import math
import pathlib
import re
import struct

from harness import process, settings
from harness.case import Case, main

SOURCE = """#include <lockstep/entity.h>
struct line { bool is_gift; int16_t cents; LOCKSTEP_TEXT_LIST(41, 3) tags; };
LOCKSTEP_LAYOUT(line, is_gift, REQUIRED(cents), REQUIRED(LIST(tags)));
struct r { FIELDS };
LOCKSTEP_LAYOUT(r, NAMES);
static int keep(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)turn;
    *(struct r *)record = *(const struct r *)message;
    return 0;
}
static const char *const phases[] = {"open", NULL};
static const struct lockstep_rule rules[2] = {LOCKSTEP_ON(0, r, keep, 0)};
static const struct lockstep_behaviour r = {
    .size = sizeof r, .type = "r", .record = &r_layout, .phases = phases, .rules = rules};
LOCKSTEP_ENTITIES("records", "1", &r);
"""
ALL_KINDS = (
    "uint8_t a; uint64_t b; int64_t c; char text[41]; struct line best; LOCKSTEP_LIST(struct line, 3) lines;"
    "LOCKSTEP_LIST(double, 50) sizes;",
    "a, b, c, text, STRUCT(best, line), STRUCT_LIST(lines, line), LIST(sizes)",
)
MANY = [f"f{i}" for i in range(1, 26)]
HIDDEN = "uint8_t a; bool hidden; uint32_t b; char text[4]; struct line best;", "a, b, text, STRUCT(best, line)"
MISTAKES = [
    ("uint32_t *p;", "p", "r.p must be an integer"),
    ("float kg;", "kg", "r.kg must be an integer"),
    ("uint32_t cents[8];", "cents", "r.cents is an array, which has no length; use LOCKSTEP_LIST"),
    ("uint32_t cents;", "cnets", "member named .cnets"),
    ("uint32_t a, b;", "b", "r.b is not the first field"),
    ("uint32_t a, b;", "a", "r.a is not the last field"),
    ("uint32_t a, b, c;", "a, c, b", "r.a is not followed by c"),
    ("uint32_t a; bool b, hidden;", "a, b", "r.b is followed by a field that the layout omits"),
    (*HIDDEN, "r.a is followed by a field that the layout omits"),
    (f"bool {', '.join(MANY)};", ", ".join(MANY), "r.f25 is field 25"),
    ("struct line best;", "best", "r.best needs a marker"),
    ("uint32_t a;", "STRUCT(a, line)", "r.a is marked as STRUCT"),
    ("LOCKSTEP_LIST(struct line, 2) lines;", "LIST(lines)", r"write STRUCT_LIST\(lines, NAME\)"),
    ("struct { uint32_t count, head; uint64_t items[4]; } ring;", "LIST(ring)", "r.ring is marked as a list"),
]


def source(fields, names):
    return SOURCE.replace("FIELDS", fields).replace("NAMES", names)


class Records(Case):
    def build(self, name, text, *words):
        pathlib.Path(self.directory, name).write_text(text)
        code, _, errors = process.run(
            [settings.PROGRAM, "machine", "build", name, *words], 120, directory=self.directory
        )
        if "build are missing" in errors:
            self.skipTest(errors.strip())
        return code, errors

    def test_a_wrong_layout_gives_one_short_error_that_names_the_field(self):
        in_cpp = [*MISTAKES[:3], (*HIDDEN, "struct r has a field that its layout omits"), MISTAKES[-1]]
        for name, mistakes in ("r.c", MISTAKES), ("r.cpp", in_cpp):
            for fields, names, expected in mistakes:
                for words in (
                    [[], ["--native"]]
                    if settings.FULL or "hidden" in fields
                    else [self.random.choice([[], ["--native"]])]
                ):
                    code, errors = self.build(name, source(fields, names), *words)
                    self.assertEqual((code, errors.count("error:")), (1, 1), errors)
                    self.assertRegex(errors, rf"{name}:5:.*error: .*{expected}")
                    self.assertLessEqual(errors.count("\n"), 12, errors)

    def test_a_right_layout_gives_no_warning(self):
        layouts = source(*ALL_KINDS).partition("static")[0]
        for compiler in "gcc", "clang":
            for language in ["-xc", "-std=c11"], ["-xc++", "-std=c++20"]:
                command = [
                    compiler,
                    *language,
                    "-fsyntax-only",
                    "-Wall",
                    "-Wextra",
                    "-Wpedantic",
                    "-Wconversion",
                    "-Wno-unused-function",
                ]
                self.assertEqual(
                    process.run([*command, "-I", settings.SOURCE / "sdk/include", "-"], stdin=layouts.encode()),
                    (0, "", ""),
                )

    def some_text(self):
        limits = self.random.choices([0x20, 0x7F, 0x7FF, 0xD7FF, 0x10FFFF], k=self.random.randint(0, 10))
        return "".join(chr(self.random.randint(0xE000 if limit > 0xFFFF else 1, limit)) for limit in limits)

    def some_double(self):
        any_bits = struct.unpack("d", self.random.randbytes(8))[0]
        short = round(self.random.uniform(-1000, 1000), self.random.randint(0, 14))
        return self.random.choice(
            [any_bits if math.isfinite(any_bits) else -0.0, short, short * 10.0 ** self.random.randint(-20, 20)]
        )

    def some_record(self, sizes):
        def line():
            return {
                "is_gift": self.random.random() < 0.5,
                "cents": self.random.randint(-(2**15), 2**15 - 1),
                "tags": [self.some_text() for _ in range(self.random.randint(0, 3))],
            }

        return {
            "a": self.random.getrandbits(8),
            "b": self.random.getrandbits(64),
            "c": self.random.getrandbits(64) - 2**63,
            "text": self.some_text(),
            "best": line(),
            "lines": [line() for _ in range(self.random.randint(0, 3))],
            "sizes": sizes,
        }

    def spell(self, value):
        """One of the ways in which a program may write the value."""
        if isinstance(value, dict):
            fields = self.random.sample(list(value.items()), len(value))
            text = "{" + ", ".join(f'"{name}" : {self.spell(field)}' for name, field in fields) + "}"
        elif isinstance(value, list):
            text = "[" + ",".join(map(self.spell, value)) + "]"
        elif isinstance(value, (str, bool)) or self.random.random() < 0.5:
            text = json.dumps(value, ensure_ascii=self.random.random() < 0.5)
        else:
            text = format(decimal.Decimal(value), self.random.choice("eEf"))  # with all digits
        return text

    def test_records_come_back_as_python_writes_them(self):
        self.assertEqual(self.build("r.c", source(*ALL_KINDS), "--native"), (0, ""))
        doubles = [2.0**power for power in range(-1074, 1024)] + [self.some_double() for _ in range(10000)]
        records = [self.some_record(doubles[at : at + 50]) for at in range(0, len(doubles), 50)]
        lines = "".join(f"r/{key} r {self.spell(record)}\n" for key, record in enumerate(records))
        code, out, errors = process.run(
            [settings.PROGRAM, "machine", "run", "r.so", "-o", "json"], directory=self.directory, stdin=lines.encode()
        )
        results = [json.loads(line) for line in out.removesuffix("\n").split("\n")]
        self.assertEqual((code, [result["reply"] for result in results]), (0, ["open"] * len(records)), errors)
        for record, result in zip(records, results):
            text = result["events"][0]["content"].removeprefix("open running 0 ")
            self.assertEqual(json.loads(text), record)
            shortest = [re.sub(r"e\+?(-?)0*", r"e\1", repr(size)) for size in record["sizes"]]
            self.assertEqual(json.loads(text, parse_float=str)["sizes"], shortest)


if __name__ == "__main__":
    main()
