/* SPDX-License-Identifier: Apache-2.0 */
/* validator.h - checks that bytes are a protobuf message of a type from a FileDescriptorSet, without decoding them.
 * Pure; any thread. The descriptors are input, too: wrong descriptors can only make a check give the wrong answer.
 *
 * A check refuses what protobuf's own parsers refuse: a wrong wire format, a proto3 string that is not UTF-8, and deep nesting.
 * Like those parsers, a check takes a field with an unexpected wire type for an unknown field, and does not look into an unknown
 * field or an Any. Unlike them, a check does not ask for the required fields of proto2, and takes an extension for an unknown field.
 * Source: the protobuf project's encoding document. */
#ifndef LOCKSTEP_PROTO_VALIDATOR_H
#define LOCKSTEP_PROTO_VALIDATOR_H

#include "base/word.h"

enum { VALIDATOR_NESTING_MAX = 100 }; /* as in the libraries for C++ and Java */

/* The fields whose content has a format, of a whole set or of one type. Zero: only the wire format is checked. */
struct validator {
    const struct validator_field *fields;
    size_t count;
};

struct validator_mistake {
    const char *text; /* static, such as "is not UTF-8" */
    struct word
        field; /* the name of the innermost field, within the set; empty = the mistake is in the message itself */
};

/* The memory that validator_make() needs for a set: at most 12 times the set's size. */
size_t validator_bytes(struct word set);
/* Prepare the checks for all types of a set, in O(n log n). The result points into `set` and `memory`.
 * memory  validator_bytes() bytes, aligned to 8 */
struct validator validator_make(struct word set, void *memory);
/* The validator for the type with this full name, such as "bank.v1.Account". O(log n). */
struct validator validator_of_type(struct validator whole, struct word name);

/* Whether the message is well-formed; otherwise *ret says why not. Takes time linear in the message, and never allocates. */
bool validator_accepts(struct validator type, struct word message, struct validator_mistake *ret);

#endif
