/* SPDX-License-Identifier: Apache-2.0 */
/* validator.h - checks that bytes are a well-formed protobuf message of a type in a FileDescriptorSet, without
 * decoding.
 * Pure; any thread. The descriptors are untrusted too: bad descriptors can at worst cause a wrong result.
 *
 * Like protobuf's parsers, the check rejects a bad wire format, invalid UTF-8 in proto3 strings, and deep nesting. A
 * field with an unexpected wire type counts as unknown, and unknown fields and Any are not inspected. Unlike those
 * parsers, the check ignores proto2's required fields, and treats extensions as unknown. It also rejects a
 * singular message field that occurs twice, which no encoder writes, and which not every decoder merges.
 *
 * Source: the protobuf project's encoding document. */
#ifndef LOCKSTEP_PROTO_VALIDATOR_H
#define LOCKSTEP_PROTO_VALIDATOR_H

#include "base/slice.h"

enum { VALIDATOR_NESTING_MAX = 100 }; /* as in the libraries for C++ and Java */
enum { VALIDATOR_FIELDS_MAX = 4096 }; /* of one type; further fields may occur twice */

/* The fields whose content has a format, of a whole set or of one type. Zero: only the wire format is checked. */
struct validator {
    const struct validator_field *fields;
    size_t count;
};

struct validator_mistake {
    const char *text;   /* static, such as "is not UTF-8" */
    struct slice field; /* name of the innermost field; empty = the top-level message */
};

/* The memory that validator_make() needs for a set: at most 12 times the set's size. */
size_t validator_bytes(struct slice set);

/* Prepare the checks for all types of a set, in O(n log n). The result points into `set` and `memory`.
 * memory  validator_bytes() bytes, aligned to 8 */
struct validator validator_make(struct slice set, void *memory);

/* The validator for the type with this full name, such as "bank.v1.Account". O(log n). */
struct validator validator_of_type(struct validator whole, struct slice name);

/* Whether the message is well-formed; otherwise *ret says why not. Takes time linear in the message, and never
 * allocates. */
bool validator_accepts(struct validator type, struct slice message, struct validator_mistake *ret);

#endif
