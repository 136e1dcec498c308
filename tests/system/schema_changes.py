# SPDX-License-Identifier: Apache-2.0
"""Changes to a .proto file, and what an upgrade and its rollback must say about each.

`old` and `new` are the body of the message Row, optionally followed by further declarations after a "|". The old
version stores `row`, in protobuf's text format. After the upgrade, the new version replaces it by `later_row`, if there
is one. `forward` and `back` are a part of the warning that needs confirmation, or None if nothing may ask.

If the WIRE rules of `buf breaking` judge the upgrade differently, `unlike_buf` says why.
"""

from dataclasses import dataclass

FITS = "no stored row is affected"
KEPT = "the bytes of a deleted field stay in the row"
STRUCTURE = "types are compared by their structure"
NAMES = "WIRE ignores names, which are the only evidence of a number's meaning"
HISTORY = "only the rows show what an even older version has stored"


@dataclass(frozen=True)
class Change:
    name: str
    old: str
    new: str
    row: str | bytes
    forward: str | None = None
    later_row: str | None = None
    back: str | None = None
    unlike_buf: str | None = None
    syntax: str = "proto3"
    new_package: str = "t"


STATUS = "Status s = 1; | enum Status { PLACED = 0; PAID = 1; }"
CANCELLED = "Status s = 1; | enum Status { PLACED = 0; PAID = 1; CANCELLED = 2; }"
ANY = "google.protobuf.Any a = 1; | message Gift { int64 cents = 1; }"
GIFT = "a { [type.googleapis.com/t.Gift] { cents: 5 } }"
ENTRIES = "repeated Entry m = 1; | message Entry { string key = 1; int32 value = 2; }"
MAP = "map<string, int32> m = 1;"

# fmt: off
HARMLESS = [
    Change("a field is added", "int32 a = 1;", "int32 a = 1; string b = 2;", "a: 1", later_row='a: 1 b: "x"'),
    Change("a nested message is added", "int32 a = 1;", "int32 a = 1; Row b = 2;", "a: 1",
           later_row="b { b { a: 1 } }"),
    Change("a field is deleted", "int32 a = 1; string b = 2;", "int32 a = 1;", 'a: 1 b: "x"', unlike_buf=KEPT),
    Change("a field is deleted and reserved", "int32 a = 1; string b = 2;", "int32 a = 1; reserved 2;", 'b: "x"'),
    Change("a field is renamed", "int32 a = 1;", "int32 b = 1;", "a: 1"),
    Change("fields are reordered", "int32 a = 1; string b = 2;", "string b = 2; int32 a = 1;", 'a: 1 b: "x"'),
    Change("a message is renamed", "A a = 1; | message A { int32 x = 1; }", "B a = 1; | message B { int32 y = 1; }",
           "a { x: 1 }", unlike_buf=STRUCTURE),
    Change("a message and all its fields are renamed", "A a = 1; | message A { int64 amount = 1; string unit = 2; }",
           "B a = 1; | message B { int64 amount_cents = 1; string unit_code = 2; }", "a { amount: 1 }",
           unlike_buf=STRUCTURE),
    Change("a field is renamed beside a similar new one", "string user = 1;",
           "string owner = 1; string user_agent = 2;", 'user: "ada"'),
    Change("the package is renamed", STATUS, STATUS, "s: PAID", new_package="t.v2", unlike_buf=STRUCTURE),
    Change("a message is copied", "A a = 1; | message A { int32 x = 1; }",
           "B a = 1; | message A { int32 x = 1; } message B { int32 x = 1; }", "a { x: 1 }", unlike_buf=STRUCTURE),
    Change("int32 is widened", "int32 a = 1;", "int64 a = 1;", "a: -7"),
    Change("sint32 is widened", "sint32 a = 1;", "sint64 a = 1;", "a: -7"),
    Change("narrowing fits", "repeated int64 a = 1;", "repeated int32 a = 1;", "a: [-1, 2147483647]"),
    Change("a sign change fits", "fixed32 a = 1;", "sfixed32 a = 1;", "a: 7"),
    Change("bool becomes a number", "bool a = 1;", "uint32 a = 1;", "a: true"),
    Change("string becomes bytes", "string a = 1;", "bytes a = 1;", 'a: "Zoë"'),
    Change("a message becomes bytes", "Row a = 1;", "bytes a = 1;", "a { a {} }", unlike_buf=FITS),
    Change("a string becomes repeated", "string a = 1;", "repeated string a = 1;", 'a: "x"', unlike_buf=FITS),
    Change("packing is turned off", "repeated int32 a = 1;", "repeated int32 a = 1 [packed = false];", "a: [1, 2]"),
    Change("a field becomes optional", "int32 a = 1;", "optional int32 a = 1;", "a: 1"),
    Change("an unused field changes", "int32 a = 1; int64 b = 2;", "int32 a = 1; double b = 2;", "a: 1",
           unlike_buf=FITS),
    Change("an enum value is added", STATUS, CANCELLED, "s: PAID"),
    Change("an unused enum value is deleted", CANCELLED, STATUS, "s: PAID", unlike_buf=FITS),
    Change("an enum value is renamed", STATUS, "Status s = 1; | enum Status { PLACED = 0; SETTLED = 1; }", "s: PAID"),
    Change("enum values get a prefix", STATUS, "Status s = 1; | enum Status { STATUS_PLACED = 0; STATUS_PAID = 1; }",
           ""),
    Change("an enum becomes a number", STATUS, "int32 s = 1;", "s: PAID", unlike_buf=FITS),
    Change("exclusive fields join a oneof", "int32 a = 1; int32 b = 2;", "oneof o { int32 a = 1; int32 b = 2; }",
           "b: 1", unlike_buf=FITS),
    Change("a oneof gains a member", "oneof o { int32 a = 1; }", "oneof o { int32 a = 1; int32 b = 2; }", "a: 1"),
    Change("a map becomes a list", MAP, ENTRIES, 'm { key: "a" value: 1 }', later_row='m { key: "a" } m { key: "b" }',
           unlike_buf=STRUCTURE),
    Change("the type in an Any gains a field", ANY, ANY.replace("1; }", "1; string note = 2; }"), GIFT),
    Change("a changed default is unused", "optional int32 a = 1 [default = 1];", "optional int32 a = 1 [default = 2];",
           "a: 5", syntax="proto2", unlike_buf=FITS),
    Change("an enum value is renamed beside a similar one", "S s = 1; | enum S { NEW = 0; PAID = 1; NOT_PAID = 2; }",
           "S s = 1; | enum S { NEW = 0; SETTLED = 1; NOT_PAID = 2; LOST = 3; }", "s: PAID"),
]

HARMFUL = [
    Change("int64 becomes sint64", "int64 a = 1;", "sint64 a = 1;", "a: 25", "t.Row.a changes from int64 to sint64",
           back="t.Row.a changes from sint64 to int64"),
    Change("a nested number becomes double", "B b = 1; | message B { int64 cents = 1; }",
           "B b = 1; | message B { double cents = 1; }", "b { cents: 700 }", "t.B.cents changes from int64 to double",
           "b { cents: 1.5 }", "from double to int64"),
    Change("a string becomes an enum", "string s = 1;", STATUS, 's: "PAID"', "from string to t.Status", "s: PAID",
           "from t.Status to string"),
    Change("float becomes double", "float a = 1;", "double a = 1;", "a: 1.5", "from float to double", "a: 1.5",
           "to float"),
    Change("fixed32 becomes float", "fixed32 a = 1;", "float a = 1;", "a: 1", "to float", "a: 1", "to fixed32"),
    Change("narrowing does not fit", "repeated int64 a = 1;", "repeated int32 a = 1;", "a: [1, 2147483648]",
           "from int64 to int32", "a: 1", unlike_buf="WIRE allows a change that truncates"),
    Change("a negative number loses its sign", "int32 a = 1;", "uint32 a = 1;", "a: -1", "from int32 to uint32", "a: 1",
           unlike_buf="WIRE allows a change that truncates"),
    Change("a number becomes bool", "int32 a = 1;", "bool a = 1;", "a: 2", "from int32 to bool", "a: true",
           unlike_buf="WIRE allows a change that truncates"),
    Change("a widened field gets a large value", "int32 a = 1;", "int64 a = 1;", "a: 1", None, "a: 4294967296",
           "from int64 to int32"),
    Change("bytes become a string", "bytes a = 1;", "string a = 1;", r'a: "\377"', "from bytes to string", 'a: "x"'),
    Change("a string becomes a message", "string a = 1;", "Row a = 1;", 'a: "x"', "from string to t.Row", "a {}",
           "to string"),
    Change("numbers are exchanged", "int64 fee = 1; int64 refund = 2;", "int64 refund = 1; int64 fee = 2;", "fee: 5",
           "t.Row.fee moves from number 1 to 2", back="t.Row.refund moves from number 1 to 2", unlike_buf=NAMES),
    Change("a field gets a new number", "int64 a = 1;", "reserved 1; int64 a = 2;", "a: 5", "moves from number 1 to 2",
           "a: 5", "moves from number 2 to 1", unlike_buf=NAMES),
    Change("a field takes another's number", "int64 a = 1; int64 b = 2;", "int64 b = 1;", "a: 5",
           "t.Row.a is read as b", back="t.Row.b moves from number 1 to 2"),
    Change("a list becomes singular", "repeated string a = 1;", "string a = 1;",
           'a: ["x", "y"]', "is no longer repeated"),
    Change("a packed list becomes singular", "repeated int32 a = 1;", "int32 a = 1;", "a: 1", "is no longer repeated",
           "a: 1"),
    Change("a list with equal keys becomes a map", ENTRIES, MAP, 'm { key: "a" } m { key: "a" }', "becomes a map"),
    Change("the values of a map change", MAP, "map<string, sint32> m = 1;", 'm { key: "a" value: 1 }',
           "t.Row.MEntry.value changes", back="t.Row.MEntry.value changes"),
    Change("a recursive message changes", "Row next = 1; int32 a = 2;", "Row next = 1; sint32 a = 2;",
           "next { next { a: 1 } }", "t.Row.a changes", back="t.Row.a changes"),
    Change("a used enum value is deleted", CANCELLED, STATUS, "s: CANCELLED", "t.Row.s loses the value CANCELLED"),
    Change("a new enum value is used", STATUS, CANCELLED, "s: PAID", None, "s: CANCELLED", "loses the value CANCELLED"),
    Change("the unstored zero is renumbered", STATUS,
           "Status s = 1; | enum Status { UNKNOWN = 0; PAID = 1; PLACED = 2; }", "", "reads PLACED as UNKNOWN",
           back="reads UNKNOWN as PLACED", unlike_buf=NAMES),
    Change("enum values get a prefix and move", STATUS,
           "Status s = 1; | enum Status { STATUS_UNSPECIFIED = 0; STATUS_PLACED = 1; STATUS_PAID = 2; }", "s: PAID",
           "reads PAID as STATUS_PLACED", back="reads STATUS_PLACED as PAID", unlike_buf=NAMES),
    Change("a number is no value of its enum", "int32 s = 1;", STATUS, "s: 7", "from int32 to t.Status"),
    Change("a field gets another enum", f"{STATUS} enum Role {{ ADMIN = 0; GUEST = 1; }}",
           f"{STATUS.replace('Status s', 'Role s')} enum Role {{ ADMIN = 0; GUEST = 1; }}", "s: PAID",
           "reads PAID as GUEST", back="reads GUEST as PAID"),
    Change("a field gets another message", "A a = 1; | message A { int32 cents = 1; } message B { int32 days = 1; }",
           "B a = 1; | message A { int32 cents = 1; } message B { int32 days = 1; }", "a { cents: 1 }",
           "t.A.cents is read as days", back="t.B.days is read as cents"),
    Change("a time becomes a duration", "google.protobuf.Timestamp a = 1;", "google.protobuf.Duration a = 1;",
           "a { seconds: 1 }", "to google.protobuf.Duration", back="to google.protobuf.Timestamp"),
    Change("two set fields join a oneof", "int32 a = 1; int32 b = 2;", "oneof o { int32 a = 1; int32 b = 2; }",
           "a: 1 b: 2", "t.Row.b shares a oneof"),
    Change("a new member of a oneof is used", "oneof o { int32 a = 1; }", "oneof o { int32 a = 1; int32 b = 2; }",
           "a: 1", None, "b: 1", "t.Row.b is deleted from its oneof"),
    Change("a default changes", "optional int32 a = 1 [default = 1];", "optional int32 a = 1;", "",
           "t.Row.a gets another default", back="gets another default", syntax="proto2"),
    Change("the first value of an enum changes", f"optional {STATUS}",
           "optional Status s = 1; | enum Status { PAID = 1; PLACED = 0; }", "", "gets another default",
           back="gets another default", syntax="proto2"),
    Change("a missing field becomes required", "optional int32 a = 1;", "required int32 a = 1;", "", "becomes required",
           syntax="proto2"),
    Change("the type in an Any changes", ANY, ANY.replace("int64", "sint64"), GIFT, "t.Gift.cents changes",
           back="t.Gift.cents changes"),
    Change("the type in an Any is renamed", ANY, ANY.replace("Gift", "Present"), GIFT, "an Any holds a t.Gift",
           unlike_buf="an Any stores the name of its type"),
    Change("an old number comes back as a string", "", "string a = 1;", b"\x08\x05", "t.Row.a reuses the number 1",
           unlike_buf=HISTORY),
    Change("an old number comes back as a message", "", "Row a = 1;", b"\x0a\x03abc", "reuses the number 1",
           unlike_buf=HISTORY),
    Change("an old number comes back narrower", "", "uint32 a = 1;", b"\x08\x80\x80\x80\x80\x10", "are not uint32",
           unlike_buf=HISTORY),
    Change("a reserved number and name are reused", 'reserved 1; reserved "a";', "sint32 a = 1;", b"\x08\x05",
           "whose number 1 was reserved"),
    Change("a reserved enum value is reused", STATUS.replace("1; }", "1; reserved 2; }"), CANCELLED, b"\x08\x02",
           "reads a deleted value as CANCELLED", back="loses the value CANCELLED"),
    Change("only some enum values get a prefix", STATUS,
           "Status s = 1; | enum Status { UNSPECIFIED = 0; ORDER_PLACED = 1; ORDER_PAID = 2; }", "s: PAID",
           "reads PAID as ORDER_PLACED", back="reads ORDER_PLACED as PAID", unlike_buf=NAMES),
    Change("an enum is rewritten", STATUS, "Status s = 1; | enum Status { NONE = 0; OPEN = 1; CLOSED = 2; }", "s: PAID",
           "reads PAID as OPEN", back="reads OPEN as PAID", unlike_buf=NAMES),
    Change("an enum is replaced", STATUS, "Role s = 1; | enum Role { ADMIN = 0; GUEST = 1; }", "s: PAID",
           "reads PAID as GUEST", back="reads GUEST as PAID"),
    Change("a flag becomes an enum", "bool s = 1;", STATUS, "s: true", "from bool to t.Status",
           back="from t.Status to bool"),
    Change("a time becomes a date", "google.protobuf.Timestamp a = 1;", "D a = 1; | message D { int64 year = 1; }",
           "a { seconds: 1 }", "seconds is read as year", back="year is read as seconds"),
    Change("an enum value is respelled and moves", CANCELLED.replace("CANCELLED", "CANCELED"),
           CANCELLED.replace("CANCELLED = 2;", "SENT = 2; CANCELLED = 3;"), "s: CANCELED", "reads CANCELED as SENT",
           "s: CANCELLED", "loses the value CANCELLED", unlike_buf=NAMES),
    Change("fields get a suffix and are exchanged", "int64 fee = 1; int64 refund = 2;",
           "int64 refund_cents = 1; int64 fee_cents = 2;", "fee: 5", "t.Row.fee moves from number 1 to 2",
           back="t.Row.refund_cents moves from number 1 to 2", unlike_buf=NAMES),
    Change("an unstored enum value becomes a string", STATUS, "string s = 1;", "", "from t.Status to string"),
    Change("similar enum values get a prefix and move", "S s = 1; | enum S { NOT_PAID = 0; PAID = 1; }",
           "S s = 1; | enum S { UNSPECIFIED = 0; S_NOT_PAID = 1; S_PAID = 2; }", "s: PAID", "reads PAID as S_NOT_PAID",
           back="reads S_NOT_PAID as PAID", unlike_buf=NAMES),
]
# fmt: on

CHANGES = HARMLESS + HARMFUL
