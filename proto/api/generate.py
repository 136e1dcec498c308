#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""generate.py HEADER TABLES lockstep.proto FILE.proto... - writes the structs for pb.h, and the tables for pb.c.

Of the first file only the messages of the C client are taken. protoc checks the same files, so this reads only their
usual layout: a field on each line. A string is JSON if its comment begins with that word.
"""

import re
import sys

OF_C_CLIENT = [
    "ProposeStreamRequest",
    "ProposeStreamResponse",
    "QueryRequest",
    "QueryResponse",
    "OpenSessionResponse",
    "KeepAliveRequest",
    "WatchRequest",
    "WatchResponse",
    "LocateResponse",
]
# These messages are read or written for each command, so they get functions of their own.
FREQUENT = [
    "ProposeStreamRequest",
    "ProposeStreamResponse",
    "ProposeRequest",
    "ProposeResponse",
    "ProposeResult",
    "QueryRequest",
    "QueryResponse",
    "AskRequest",
    "AskResponse",
    "Entity",
    "Event",
]
SCALARS = {
    "int32": "int32_t",
    "uint32": "uint32_t",
    "uint64": "uint64_t",
    "fixed64": "uint64_t",
    "bool": "bool",
    "string": "struct word",
    "bytes": "struct word",
}
FIELD = re.compile(r"^  (oneof \w+ \{ )?(repeated )?(\w+) (\w+) = (\d+);(?: \})? *(// JSON)?", re.M)


def snake(name):
    return re.sub(r"(?<!^)([A-Z])", r"_\1", name).lower()


def blocks(keyword, text):
    return dict(re.findall(rf"^{keyword} (\w+) \{{(|\n.*?^)\}}$", text, re.M | re.S))


def write_enum(name):
    values = re.findall(r"^  (\w+) = (\d+);", enums.pop(name), re.M)
    header.append(f"enum pb_{snake(name)} {{ {', '.join(f'{value} = {number}' for value, number in values)} }};")
    header.append(f"extern const struct pb_enum pb_{snake(name)};")
    names = ", ".join(f'[{number}] = "{value[len(snake(name)) + 1 :].lower()}"' for value, number in values)
    source.append(
        f"const struct pb_enum pb_{snake(name)} = {{{int(values[-1][1]) + 1}, (const char *const[]){{{names}}}}};"
    )


def write_message(name):
    """A struct contains its enums and its nested structs, so those come first."""
    if name in empty:
        return
    own, members, rows, defaults = "pb_" + snake(name), [], [], []
    for is_optional, is_repeated, kind, field, number, is_json in FIELD.findall(messages[name]):
        other = "pb_" + snake(kind)
        if kind in enums:
            write_enum(kind)
        if kind in messages:
            write_message(kind)
            member, row = f"struct {other}", f".kind = PB_MESSAGE, .message = &{other}"
        elif kind not in SCALARS:
            member, row = f"enum {other}", f".kind = PB_ENUM, .values = &{other}"
        else:
            member, row = SCALARS[kind], f".kind = PB_{'JSON' if is_json else kind.upper()}"
        if not is_repeated and not is_optional and (empty.get(kind) or member == "struct word"):
            defaults.append(f".{field} = " + (empty[kind] if kind in messages else '{"", 0}'))
        members.append(f"{'struct pb_list' if is_repeated else member} {field};")
        flags = ", .is_repeated = true" * bool(is_repeated) + ", .is_optional = true" * bool(is_optional)
        rows.append(
            f'{{.name = "{field}", .number = {number}, .offset = offsetof(struct {own}, {field}), {row}{flags}}}'
        )
    header.append(f"struct {own} {{ {' '.join(members) or 'char nothing;'} }};\nextern const struct pb_type {own};")
    fields = f"(const struct pb_field[]){{{', '.join(rows)}}}" if rows else "(const struct pb_field[1]){{.name = NULL}}"
    empty[name] = f"{{{', '.join(defaults)}}}" if defaults else ""
    unset = f"&(const struct {own}){empty[name]}" if defaults else "&pb_zeros"
    assert len(rows) <= 32, f"{name}: the reader has 32 bits for the fields that it has seen"
    source.append(f"PB_SPECIALIZE({own})" * (name in FREQUENT))
    source.append(
        f'const struct pb_type {own} = {{"{name}", sizeof(struct {own}), {len(rows)}, {fields}, {unset}, '
        f"PB_FUNCTIONS({own if name in FREQUENT else 'pb_any'})}};"
    )


first, *others = [open(path, encoding="utf-8").read() for path in sys.argv[3:]]
text = "\n".join(others)
enums, messages, empty = blocks("enum", first + text), blocks("message", first + text), {}
header, source = [], ["static const union pb_any pb_zeros;"]
for message in [*OF_C_CLIENT, *blocks("message", text)]:
    write_message(message)
names = [snake(name) for name in empty]
header.append(f"union pb_any {{ {' '.join(f'struct pb_{name} {name};' for name in names)} }};")
choices = ", ".join(f"struct pb_{name}: &pb_{name}" for name in names)
header.append(f"#define PB_TYPE_OF(message) _Generic(*(message), {choices})")
for service, body in blocks("service", text).items():
    for method, request, response in re.findall(r"^  rpc (\w+)\((\w+)\) returns \((\w+)\);", body, re.M):
        header.append(
            f'#define PB_METHOD_KIND_{snake(method).upper()} "/lockstep.v1.{service}/{method}", '
            f"&pb_{snake(request)}, &pb_{snake(response)}"
        )
for path, lines in zip(sys.argv[1:], (header, source)):
    with open(path, "w", encoding="utf-8") as file:
        file.write("\n".join(lines) + "\n")
