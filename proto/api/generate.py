#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Generates the structs for pb.h and the field tables for pb.c.

    generate.py DESCRIPTOR_SET HEADER TABLES

protoc must write the descriptor set with --include_source_info, because comments matter: a string field holds JSON if
its comment begins with the word "JSON".
"""

import pathlib
import re
import sys

from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet

# From this file, only the messages that the C client needs are generated. protobuf-c handles the others.
CLIENT_FILE = "lockstep/v1/lockstep.proto"
CLIENT_MESSAGES = [
    "ProposeStreamRequest",
    "ProposeStreamResponse",
    "QueryRequest",
    "QueryResponse",
    "BatchRequest",
    "BatchResponse",
    "OpenSessionResponse",
    "KeepAliveRequest",
    "WatchRequest",
    "WatchResponse",
    "LocateResponse",
]

# These messages are read or written for every command, so they get specialised functions.
FREQUENT_MESSAGES = [
    "ProposeStreamRequest",
    "ProposeStreamResponse",
    "ProposeRequest",
    "ProposeResponse",
    "ProposeResult",
    "QueryRequest",
    "QueryResponse",
    "BatchRequest",
    "BatchCall",
    "BatchResponse",
    "BatchResult",
    "Trailer",
    "AskRequest",
    "AskResponse",
    "Entity",
    "Event",
]

# The scalar types that pb.c supports: their C type, and their kind in pb.h.
SCALARS = {
    FieldDescriptorProto.TYPE_INT32: ("int32_t", "PB_INT32"),
    FieldDescriptorProto.TYPE_UINT32: ("uint32_t", "PB_UINT32"),
    FieldDescriptorProto.TYPE_UINT64: ("uint64_t", "PB_UINT64"),
    FieldDescriptorProto.TYPE_FIXED64: ("uint64_t", "PB_FIXED64"),
    FieldDescriptorProto.TYPE_BOOL: ("bool", "PB_BOOL"),
    FieldDescriptorProto.TYPE_STRING: ("struct slice", "PB_STRING"),
    FieldDescriptorProto.TYPE_BYTES: ("struct slice", "PB_BYTES"),
}

FIELDS_MAX = 32  # the reader tracks the fields that it has seen in a 32-bit mask


def snake_case(name):
    return re.sub(r"(?<!^)([A-Z])", r"_\1", name).lower()


def unqualified(type_name):
    return type_name.rpartition(".")[2]


def c_name(type_name):
    return "pb_" + snake_case(unqualified(type_name))


def initializer(items):
    return "{" + ", ".join(items) + "}"


def json_fields(file):
    """Yield (message name, field name) for each field with a comment that begins with "JSON"."""
    field_path = [FileDescriptorProto.MESSAGE_TYPE_FIELD_NUMBER, DescriptorProto.FIELD_FIELD_NUMBER]

    for location in file.source_code_info.location:
        # A path alternates between field numbers of descriptor.proto and indexes into those repeated fields.
        path = list(location.path)
        if len(path) != 4 or path[0::2] != field_path:
            continue

        comments = (location.leading_comments, location.trailing_comments)
        if any(comment.lstrip().startswith("JSON") for comment in comments):
            message = file.message_type[path[1]]
            yield message.name, message.field[path[3]].name


class Generator:
    def __init__(self, files):
        self.messages = {message.name: message for file in files for message in file.message_type}
        self.unwritten_enums = {enum.name: enum for file in files for enum in file.enum_type}
        self.json_fields = {field for file in files for field in json_fields(file)}

        # For each message written so far: the initializer of its empty value, or None if that is all zeros.
        self.empty_values = {}
        self.header = []
        self.tables = ["static const union pb_any pb_zeros;"]

    def write_enum(self, name):
        enum = self.unwritten_enums.pop(name, None)
        if enum is None:
            return

        symbol = c_name(name)
        constants = [f"{value.name} = {value.number}" for value in enum.value]
        self.header.append(f"enum {symbol} {{ {', '.join(constants)} }};")
        self.header.append(f"extern const struct pb_enum {symbol};")

        # Users see a value without the prefix of its enum, in lower case.
        prefix = snake_case(name) + "_"
        labels = [f'[{value.number}] = "{value.name[len(prefix) :].lower()}"' for value in enum.value]
        count = max(value.number for value in enum.value) + 1
        self.tables.append(f"const struct pb_enum {symbol} = {{{count}, (const char *const[]){initializer(labels)}}};")

    def resolve_type(self, message, field):
        """Return the field's C type and the kind for its table row. Writes the type first, as the struct embeds it."""
        symbol = c_name(field.type_name)
        if field.type == field.TYPE_MESSAGE:
            self.write_message(unqualified(field.type_name))
            return f"struct {symbol}", f".kind = PB_MESSAGE, .message = &{symbol}"
        if field.type == field.TYPE_ENUM:
            self.write_enum(unqualified(field.type_name))
            return f"enum {symbol}", f".kind = PB_ENUM, .values = &{symbol}"
        if field.type not in SCALARS:
            sys.exit(f"{message.name}.{field.name}: pb.c does not support {field.Type.Name(field.type)}")

        c_type, kind = SCALARS[field.type]
        if (message.name, field.name) in self.json_fields:
            kind = "PB_JSON"
        return c_type, f".kind = {kind}"

    def empty_value(self, field):
        """An absent string reads as "" rather than NULL, including the strings of an embedded message."""
        if field.type == field.TYPE_MESSAGE:
            return self.empty_values[unqualified(field.type_name)]
        if field.type in (field.TYPE_STRING, field.TYPE_BYTES):
            return '{"", 0}'
        return None

    def write_message(self, name):
        if name in self.empty_values:
            return

        message = self.messages[name]
        if len(message.field) > FIELDS_MAX:
            sys.exit(f"{name}: pb.c supports at most {FIELDS_MAX} fields per message")

        symbol = c_name(name)
        members, rows, defaults = [], [], []
        for field in message.field:
            c_type, kind = self.resolve_type(message, field)
            offset = f"offsetof(struct {symbol}, {field.name})"
            row = [f'.name = "{field.name}"', f".number = {field.number}", f".offset = {offset}", kind]

            if field.label == field.LABEL_REPEATED:
                c_type = "struct pb_list"
                row.append(".is_repeated = true")
            elif field.HasField("oneof_index"):  # the API declares an optional field as a oneof with one member
                row.append(".is_optional = true")
            elif self.empty_value(field):
                defaults.append(f".{field.name} = {self.empty_value(field)}")

            members.append(f"{c_type} {field.name};")
            rows.append(initializer(row))

        # C allows neither an empty struct nor an empty array, so a message without fields gets placeholders.
        self.header.append(f"struct {symbol} {{ {' '.join(members) or 'char nothing;'} }};")
        self.header.append(f"extern const struct pb_type {symbol};")
        self.empty_values[name] = initializer(defaults) if defaults else None
        self.write_table(name, rows)

    def write_table(self, name, rows):
        symbol = c_name(name)
        empty = self.empty_values[name]

        functions = "pb_any"
        if name in FREQUENT_MESSAGES:
            functions = symbol
            self.tables.append(f"PB_SPECIALIZE({symbol})")

        members = [
            f'"{name}"',
            f"sizeof(struct {symbol})",
            str(len(rows)),
            f"(const struct pb_field[]){initializer(rows)}" if rows else "(const struct pb_field[1]){{.name = NULL}}",
            f"&(const struct {symbol}){empty}" if empty else "&pb_zeros",
            f"PB_FUNCTIONS({functions})",
        ]
        self.tables.append(f"const struct pb_type {symbol} = {initializer(members)};")

    def write_union(self):
        """Write the two definitions that list every message."""
        members = [f"struct {c_name(name)} {snake_case(name)};" for name in self.empty_values]
        self.header.append(f"union pb_any {{ {' '.join(members)} }};")

        choices = [f"struct {c_name(name)}: &{c_name(name)}" for name in self.empty_values]
        self.header.append(f"#define PB_TYPE_OF(message) _Generic(*(message), {', '.join(choices)})")

    def write_methods(self, package, service):
        for method in service.method:
            if method.client_streaming or method.server_streaming:
                continue

            macro = f"PB_METHOD_KIND_{snake_case(method.name).upper()}"
            path = f"/{package}.{service.name}/{method.name}"
            self.header.append(f'#define {macro} "{path}", &{c_name(method.input_type)}, &{c_name(method.output_type)}')


def main():
    descriptor_set, header, tables = map(pathlib.Path, sys.argv[1:])
    files = FileDescriptorSet.FromString(descriptor_set.read_bytes()).file
    whole_files = [file for file in files if file.name != CLIENT_FILE]
    generator = Generator(files)

    for name in CLIENT_MESSAGES:
        generator.write_message(name)
    for file in whole_files:
        for message in file.message_type:
            generator.write_message(message.name)
    generator.write_union()

    for file in whole_files:
        for service in file.service:
            generator.write_methods(file.package, service)

    header.write_text("\n".join(generator.header) + "\n")
    tables.write_text("\n".join(generator.tables) + "\n")


if __name__ == "__main__":
    main()
