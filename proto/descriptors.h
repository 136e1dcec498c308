/* SPDX-License-Identifier: Apache-2.0 */
/* descriptors.h - searches a FileDescriptorSet, as protoc --descriptor_set_out writes it, without decoding it first.
 * Pure; any thread. The set is input: a search ends at the first malformed field, and takes time linear in the set's
 * size.
 * All results point into the set.
 * Source: the protobuf project's descriptor.proto. */
#ifndef LOCKSTEP_PROTO_DESCRIPTORS_H
#define LOCKSTEP_PROTO_DESCRIPTORS_H

#include "base/slice.h"
#include "lockstep/wire.h"

/* The numbers of the fields. Every descriptor has its name in field 1. */
enum {
    DESCRIPTOR_NAME = 1,
    DESCRIPTOR_SET_FILE = 1,
    DESCRIPTOR_FILE_PACKAGE = 2,
    DESCRIPTOR_FILE_IMPORT = 3,
    DESCRIPTOR_FILE_MESSAGE = 4,
    DESCRIPTOR_FILE_ENUM = 5,
    DESCRIPTOR_FILE_SERVICE = 6,
    DESCRIPTOR_FILE_SYNTAX = 12,
    DESCRIPTOR_MESSAGE_FIELD = 2,
    DESCRIPTOR_MESSAGE_NESTED = 3,
    DESCRIPTOR_MESSAGE_ENUM = 4,
    DESCRIPTOR_MESSAGE_OPTIONS = 7,
    DESCRIPTOR_FIELD_NUMBER = 3,
    DESCRIPTOR_FIELD_LABEL = 4,
    DESCRIPTOR_FIELD_TYPE = 5,
    DESCRIPTOR_FIELD_TYPE_NAME = 6,
    DESCRIPTOR_FIELD_ONEOF = 9,
    DESCRIPTOR_ENUM_VALUE = 2,
    DESCRIPTOR_VALUE_NUMBER = 2,
    DESCRIPTOR_SERVICE_METHOD = 2,
    DESCRIPTOR_METHOD_REQUEST = 2,
    DESCRIPTOR_METHOD_RESPONSE = 3,
    DESCRIPTOR_METHOD_OPTIONS = 4,
    DESCRIPTOR_METHOD_STREAMS_REQUESTS = 5,
    DESCRIPTOR_METHOD_STREAMS_RESPONSES = 6,
    DESCRIPTOR_OPTIONS_MAP_ENTRY = 7,
    DESCRIPTOR_OPTIONS_HTTP_RULE = 72295728, /* google/api/annotations.proto */
};

/* Some values of a field's label and type. */
enum {
    DESCRIPTOR_LABEL_REQUIRED = 2,
    DESCRIPTOR_LABEL_REPEATED = 3,
    DESCRIPTOR_TYPE_DOUBLE = 1,
    DESCRIPTOR_TYPE_FLOAT = 2,
    DESCRIPTOR_TYPE_INT64 = 3,
    DESCRIPTOR_TYPE_UINT64 = 4,
    DESCRIPTOR_TYPE_FIXED64 = 6,
    DESCRIPTOR_TYPE_FIXED32 = 7,
    DESCRIPTOR_TYPE_BOOL = 8,
    DESCRIPTOR_TYPE_STRING = 9,
    DESCRIPTOR_TYPE_GROUP = 10,
    DESCRIPTOR_TYPE_MESSAGE = 11,
    DESCRIPTOR_TYPE_BYTES = 12,
    DESCRIPTOR_TYPE_ENUM = 14,
    DESCRIPTOR_TYPE_SFIXED32 = 15,
    DESCRIPTOR_TYPE_SFIXED64 = 16,
    DESCRIPTOR_TYPE_SINT64 = 18,
};

enum descriptor_kind { DESCRIBES_NOTHING, DESCRIBES_MESSAGE, DESCRIBES_ENUM, DESCRIBES_SERVICE, DESCRIBES_METHOD };

struct descriptor {
    enum descriptor_kind kind;
    struct slice file, element;
};

/* The next field of bytes with this number. false = there is none. */
bool descriptor_next(struct lockstep_wire *wire, uint32_t number, struct slice *ret);

/* The first field of bytes with this number; empty if there is none. */
struct slice descriptor_field(struct slice message, uint32_t number);

/* The value of an integer, an enum or a bool with this number; 0 if there is none. */
uint64_t descriptor_value(struct slice message, uint32_t number);

/* Find a file by its name, such as "bank.proto". */
bool descriptors_find_file(struct slice set, struct slice name, struct slice *ret);

/* Find what a full name, such as "bank.v1.Bank.Deposit", stands for. */
struct descriptor descriptors_find_symbol(struct slice set, struct slice symbol);

#endif
