/* SPDX-License-Identifier: Apache-2.0 */
/* index_entry.h - writes values and keys as bytes whose order by memcmp is the order of a list. Pure functions; any
 * thread.
 *
 *   an entry   [the phase] · [the field's value] · the entity's key
 *
 * No value is a prefix of another value, so entries are ordered by value first. The bytes of a number do not depend
 * on the width or the sign of its field, so a cursor outlives an upgrade that widens the field. Writers return the
 * end of their bytes.
 * Source: the tuple layer of FoundationDB. */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_STORE_INDEX_ENTRY_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_STORE_INDEX_ENTRY_H

#include "base/slice.h"
#include "lockstep/entity.h"

enum {
    INDEX_TEXT_BYTES_MAX = 512,                           /* of an indexed text, with its final 0 */
    INDEX_KEY_BYTES_MAX = 2 * LOCKSTEP_KEY_BYTES_MAX + 2, /* of a written key; "1/1/1" grows most */
    INDEX_ENTRY_BYTES_MAX = 1 + INDEX_TEXT_BYTES_MAX + INDEX_KEY_BYTES_MAX,
};

/* number  in two's complement if is_negative. A bool is the number 0 or 1. */
uint8_t *index_entry_write_number(uint8_t *to, uint64_t number, bool is_negative);
uint8_t *index_entry_write_double(uint8_t *to, double number);
uint8_t *index_entry_write_text(uint8_t *to, struct slice text);
uint8_t *index_entry_write_key(uint8_t *to, struct slice key);

/* The keys with a prefix lie in one or more ranges: "4" also begins the numbers 40 to 49, 400 to 499, and so on.
 * index_entry_write_prefix() writes the bytes that begin all keys of the nth range, counted from 0 in rising order. */
unsigned index_entry_count_ranges(struct slice prefix);
uint8_t *index_entry_write_prefix(uint8_t *to, struct slice prefix, unsigned nth);

/* The size of the value that begins here. */
size_t index_entry_value_bytes(const uint8_t *value, bool is_text);

/* Read the key between `at` and `end` into `to`. */
struct slice index_entry_read_key(const uint8_t *at, const uint8_t *end, char to[LOCKSTEP_KEY_BYTES_MAX]);

#endif
