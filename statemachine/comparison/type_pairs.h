/* SPDX-License-Identifier: Apache-2.0 */
/* type_pairs.h - compares the message types of two versions, and finds the *suspects*: fields whose stored values the
 * new version might read differently. Types are compared by their structure, so their names may change.
 * Thread: each set of pairs has one owner. */
#ifndef LOCKSTEP_STATEMACHINE_COMPARISON_TYPE_PAIRS_H
#define LOCKSTEP_STATEMACHINE_COMPARISON_TYPE_PAIRS_H

#include "statemachine/comparison/declarations.h"
#include "statemachine/runtime/managed/tables/message_types.h"

/* Each is a bit in a set. The comment says which messages are affected. */
enum suspicion : uint32_t {
    SUSPECT_MOVED = 1 << 0,       /* those with the field: its name or its number now belongs to another one */
    SUSPECT_RETYPED = 1 << 1,     /* those with a value that the new type reads differently */
    SUSPECT_SINGULAR = 1 << 2,    /* those with several values, or packed ones */
    SUSPECT_KEYED = 1 << 3,       /* those whose list a map would reorder or shorten */
    SUSPECT_ENUM_VALUE = 1 << 4,  /* those with one of `changed_values` */
    SUSPECT_DEFAULT = 1 << 5,     /* those without the field */
    SUSPECT_REQUIRED = 1 << 6,    /* likewise */
    SUSPECT_ONEOF = 1 << 7,       /* those with another member of the field's new oneof */
    SUSPECT_LOST_MEMBER = 1 << 8, /* those with the field: its oneof would seem to be empty */
    SUSPECT_RESERVED = 1 << 9,    /* those with the number, which the old version had given up */
    /* These hold for many harmless changes, so they are not worth a word unless a message is affected. */
    SUSPECT_ADDED = 1 << 10,     /* those with a value from an even older version, which the new type cannot read */
    SUSPECT_DROPPED = 1 << 11,   /* nested ones with a field that the new version does not know, and would erase */
    SUSPECT_LOST_TYPE = 1 << 12, /* an Any with a type that the new version does not know */
};

/* A value of an enum whose number has lost its meaning. */
struct changed_value {
    int32_t number;
    struct slice old_name, new_name; /* the latter is empty if the new enum lacks the number */
};

/* One field number in both versions. */
struct field_pair {
    uint32_t number;
    struct message_field old, new; /* all zero in a version that lacks the number */
    uint32_t suspicions;
    struct type_pair *inner; /* if the new field is a message, and the old one may be */

    uint32_t moved_to; /* the new number of the old name; 0 = none */
    struct message_type new_enum;
    struct changed_value *changed_values; /* sorted by number */
    size_t changed_value_count;
    int32_t default_value;                 /* of the old enum */
    bool retypes_default;                  /* SUSPECT_RETYPED also affects the messages without the field */
    struct slice renamed_from, renamed_to; /* of the field, or of a value of its enum; empty = nothing seems renamed */

    /* For misreadings.c: what the message with the number `message` has of this field. */
    struct field_usage {
        uint64_t message, count;
        struct lockstep_wire_field last;
    } usage;
    /* The key of the first row in which an added field finds a value; "" = there is none. Some older version has stored
     * it, either in the same field or in a deleted one. */
    char first_inheriting_key[80];
};

struct type_pair {
    struct type_pair *next;          /* in the order of their creation */
    struct slice old_name, new_name; /* the former is empty if only the new version describes the bytes */
    bool is_any;                     /* then it has no fields, because each message names its own type */
    bool is_undescribed;             /* some descriptors lack the type, so nothing is known about it */
    bool has_suspects;               /* also in the types that it contains */
    struct field_pair *fields;       /* sorted by number */
    size_t field_count;
    char names[];
};

struct type_pairs {
    const struct declarations *old, *new;
    bool is_rollback;
    struct type_pair *first, *last;
    bool lacks_memory; /* some pairs are missing */
};

/* Set the first three members, and zero the rest, to open a set. */
void type_pairs_close(struct type_pairs *pairs);

/* Compare two types and all that they contain, unless that has been done. Copies the names. NULL = out of memory. */
struct type_pair *type_pairs_get(struct type_pairs *pairs, struct slice old_name, struct slice new_name);

/* These return NULL if there is none. */
struct type_pair *type_pairs_find(const struct type_pairs *pairs, struct slice old_name, struct slice new_name);
struct field_pair *type_pair_find_field(const struct type_pair *pair, uint32_t number);
const struct changed_value *field_pair_find_value(const struct field_pair *field, int32_t number);

#endif
