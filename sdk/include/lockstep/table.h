/* SPDX-License-Identifier: Apache-2.0 */
/* table.h - tables and indexes for a managed state machine. C11 and C++20; table.hpp is more convenient in C++.
 * docs/tables.md is the guide.
 *
 * A row is the value of the key TABLE/ID in the map, normally a protobuf message. An index is a function that returns
 * the keys of a row. List your tables in `schema` of struct lockstep_managed. lockstep then maintains the indexes in
 * every write, builds a new index in the background, and removes one that is no longer declared. lockstep_put() and
 * lockstep_delete() on the key of a row maintain the indexes, too.
 *
 * The rules of state.h apply: arguments are copied, and results are valid until the call returns. If an operation
 * fails, lockstep rejects the call, whatever the call returns:
 *     ALREADY_EXISTS (6)       another row has the same key in a unique index
 *     LOCKSTEP_NOT_YET         a command reads an index that is still being built, or adds a key to such a unique
 *                              index. Clients retry it. A timer or an answer is delivered again later instead
 *     FAILED_PRECONDITION (9)  a query reads such an index
 *     INVALID_ARGUMENT (3)     a page token is invalid, or an id is empty
 *     LOCKSTEP_BAD_SIZE        an id or an index key is too long, or a row is too large for its event
 *     LOCKSTEP_FAULTED         a row cannot be decoded, an index function fails, or the schema lacks the table */
#ifndef LOCKSTEP_TABLE_H
#define LOCKSTEP_TABLE_H

#include "lockstep/service.h"

#ifdef __cplusplus
extern "C" {
#endif

enum {
    LOCKSTEP_TABLES_MAX = 64,
    LOCKSTEP_INDEXES_MAX = 16,       /* of one table */
    LOCKSTEP_ENTRY_BYTES_MAX = 4000, /* of an index key and its row's id together */
    LOCKSTEP_KEY_NUMBER_BYTES = 9,   /* of an encoded integer */
};

/* --- keys --- */

/* A tuple of strings and integers, encoded so that memcmp() orders tuples by their parts. A tuple's encoding begins
 * with that of each shorter tuple that it extends. Begin with {0}, and append the parts. */
struct lockstep_key {
    size_t count;
    /* A key that does not fit fills this array, and so exceeds every limit. */
    uint8_t bytes[LOCKSTEP_STATE_KEY_BYTES_MAX + 1];
};

/* Encode a string as a part of a key, and return the end of the output. `to` needs 2 * text.count + 2 bytes. The
 * format is 's', the bytes with 0 written as 1 1 and 1 as 1 2, and a final 0. */
static inline uint8_t *lockstep_key_encode_text(uint8_t *to, struct lockstep_bytes text)
{
    *to++ = 's';
    for (size_t i = 0; i < text.count; i++) {
        const uint8_t byte = ((const uint8_t *)text.at)[i];
        if (byte <= 1) *to++ = 1;
        *to++ = byte <= 1 ? (uint8_t)(byte + 1) : byte;
    }

    *to++ = 0;
    return to;
}

/* Encode an integer as a part of a key, and return the end of the output. `to` needs LOCKSTEP_KEY_NUMBER_BYTES. The
 * format is 'm' if the number is negative and otherwise 'n', and then its two's complement in big-endian order. */
static inline uint8_t *lockstep_key_encode_number(uint8_t *to, bool is_negative, uint64_t bits)
{
    /* Compilers turn this into one instruction, but not a loop. */
    const uint8_t digits[] = {(uint8_t)(bits >> 56), (uint8_t)(bits >> 48), (uint8_t)(bits >> 40),
                              (uint8_t)(bits >> 32), (uint8_t)(bits >> 24), (uint8_t)(bits >> 16),
                              (uint8_t)(bits >> 8),  (uint8_t)bits};

    *to++ = is_negative ? 'm' : 'n';
    memcpy(to, digits, sizeof digits);
    return to + sizeof digits;
}

/* Append parts that are encoded already. */
static inline void lockstep_key_append(struct lockstep_key *key, const uint8_t *parts, const uint8_t *end)
{
    while (parts < end && key->count < sizeof key->bytes) key->bytes[key->count++] = *parts++;
}

/* Append a string, which may contain any bytes. */
static inline void lockstep_key_text(struct lockstep_key *key, struct lockstep_bytes text)
{
    uint8_t part[2 * LOCKSTEP_STATE_KEY_BYTES_MAX + 2];
    if (text.count > LOCKSTEP_STATE_KEY_BYTES_MAX) text.count = LOCKSTEP_STATE_KEY_BYTES_MAX;
    lockstep_key_append(key, part, lockstep_key_encode_text(part, text));
}

/* Append a signed integer. Equal numbers have equal encodings, whether they are signed or not. */
static inline void lockstep_key_int(struct lockstep_key *key, int64_t number)
{
    uint8_t part[LOCKSTEP_KEY_NUMBER_BYTES];
    lockstep_key_append(key, part, lockstep_key_encode_number(part, number < 0, (uint64_t)number));
}

/* Append an unsigned integer. */
static inline void lockstep_key_uint(struct lockstep_key *key, uint64_t number)
{
    uint8_t part[LOCKSTEP_KEY_NUMBER_BYTES];
    lockstep_key_append(key, part, lockstep_key_encode_number(part, false, number));
}

/* Return the bytes of a key, for an index, a scan or a composite id. They are not copied. */
static inline struct lockstep_bytes lockstep_key_bytes(const struct lockstep_key *key)
{
    struct lockstep_bytes bytes = {key->bytes, key->count};
    return bytes;
}

/* --- declaring tables --- */

/* Collects the keys of one row in one index. Valid until the index function returns. */
struct lockstep_index_keys {
    const struct lockstep_index_spec *index;
    const struct lockstep_host *host; /* for log() */
    /* For lockstep_index_add(). */
    void (*add)(struct lockstep_index_keys *keys, struct lockstep_bytes key);
};

/* Add a key for the row, in an index function. The key is copied, and counts once if it is added twice. */
static inline void lockstep_index_add(struct lockstep_index_keys *keys, struct lockstep_bytes key)
{
    keys->add(keys, key);
}

struct lockstep_index_spec {
    const char *name; /* 1 to 31 of a-z A-Z 0-9 _ -. Use a new name whenever the function changes */
    /* Call lockstep_index_add() for each key of the row: never, once or several times. The keys must depend only on
     * the row. Return false if the function fails.
     * row  the result of the table's decode(); without that function, a const struct lockstep_bytes * */
    bool (*keys)(struct lockstep_index_keys *keys, const void *row);
    bool is_unique LOCKSTEP_OPTIONAL;      /* no two rows may have the same key */
    const void *context LOCKSTEP_OPTIONAL; /* for your own use, as keys->index->context */
};

struct lockstep_table_spec {
    const char *name; /* 1 to 31 of a-z A-Z 0-9 _ - */
    /* The protobuf message of a row, such as "shop.v1.Order". If the descriptors have it, the tools show the rows as
     * JSON, and a put fails if a string of proto3 has invalid UTF-8, or messages are nested more than 100 levels deep.
     * find_type names the message without that check, for a language that has its own. If both are NULL, you can
     * describe the table in `tables` of struct lockstep_managed. */
    const char *type LOCKSTEP_OPTIONAL;
    /* Parse a row, or return NULL if it is invalid. An invalid row is not stored. If memory has run out,
     * return NULL with errno set to ENOMEM, as malloc() does. release() frees the result. Both may be NULL. */
    void *(*decode)(const struct lockstep_table_spec *table, struct lockstep_bytes row)LOCKSTEP_OPTIONAL;
    void (*release)(const struct lockstep_table_spec *table, void *decoded) LOCKSTEP_OPTIONAL;
    const struct lockstep_index_spec *indexes[LOCKSTEP_INDEXES_MAX] LOCKSTEP_OPTIONAL; /* the first NULL ends them */
    /* For a language in which `type` is not a constant: return that name. */
    struct lockstep_bytes (*find_type)(const struct lockstep_table_spec *table) LOCKSTEP_OPTIONAL;
    const void *context LOCKSTEP_OPTIONAL; /* for your own use */
    /* Since 0.7. Each put and deletion emits the event .row/NAME, whose data is a lockstep.v1.RowChange. Only clients
     * with the permission `tail` see it. docs/change-feed.md is the guide. */
    bool emits_changes LOCKSTEP_OPTIONAL;
};

struct lockstep_schema {
    uint32_t size;
    const struct lockstep_table_spec *tables[LOCKSTEP_TABLES_MAX]; /* the first NULL ends them */
    /* Describes the messages of the rows, as in struct lockstep_service. Empty = use those of the service. */
    struct lockstep_bytes descriptors LOCKSTEP_OPTIONAL;
    /* How much of an index is built while commands wait. A row, a key and a KiB of a row each count 1. 0 = 1,000. */
    uint32_t step_cost LOCKSTEP_OPTIONAL;
    /* Since 0.7. Leave this 0. It raises `size`, by which lockstep knows that the tables have `emits_changes`. */
    uint64_t reserved LOCKSTEP_OPTIONAL;
};

/* --- reading and writing rows --- */

/* The rows whose key begins with `prefix` and lies in from <= key < to. An empty member sets no limit. With an index,
 * those are the index's keys, and rows with equal keys are ordered by id. Without one, they are the ids. */
struct lockstep_scan {
    const struct lockstep_table_spec *table;
    const struct lockstep_index_spec *index LOCKSTEP_OPTIONAL;
    struct lockstep_bytes prefix LOCKSTEP_OPTIONAL, from LOCKSTEP_OPTIONAL, to LOCKSTEP_OPTIONAL;
    /* Empty; or the result of lockstep_scan_token() for the same table, index, prefix and direction. */
    struct lockstep_bytes page_token LOCKSTEP_OPTIONAL;
    bool reverse LOCKSTEP_OPTIONAL;
    struct lockstep_bytes id LOCKSTEP_OPTIONAL, row LOCKSTEP_OPTIONAL; /* what lockstep_scan_next() has found last */
    struct lockstep_range position LOCKSTEP_OPTIONAL;                  /* belongs to lockstep; begin with zeros */
};

/* The functions that the inline functions below call. */
struct lockstep_table_calls {
    uint32_t size, reserved;
    bool (*get)(struct lockstep_state *state, const struct lockstep_table_spec *table, struct lockstep_bytes id,
                struct lockstep_bytes *ret_row);
    bool (*put)(struct lockstep_state *state, const struct lockstep_table_spec *table, struct lockstep_bytes id,
                struct lockstep_bytes row, const void *decoded);
    bool (*remove)(struct lockstep_state *state, const struct lockstep_table_spec *table, struct lockstep_bytes id);
    bool (*is_ready)(struct lockstep_state *state, const struct lockstep_table_spec *table,
                     const struct lockstep_index_spec *index);
    bool (*open)(struct lockstep_state *state, struct lockstep_scan *scan);
    bool (*next)(struct lockstep_state *state, struct lockstep_scan *scan);
    uint64_t (*count)(struct lockstep_state *state, struct lockstep_scan *scan);
    struct lockstep_bytes (*token)(struct lockstep_state *state, struct lockstep_scan *scan);
    bool (*next_in_page)(struct lockstep_state *state, struct lockstep_scan *scan, size_t *page_bytes);
};

/* Look up a row, and return whether it exists. ret_row may be NULL, and is unchanged if the row does not exist. */
static inline bool lockstep_table_get(struct lockstep_state *state, const struct lockstep_table_spec *table,
                                      struct lockstep_bytes id, struct lockstep_bytes *ret_row)
{
    return state->calls->tables->get(state, table, id, ret_row);
}

/* Insert or replace a row, and update its indexes. Returns false if the call has failed.
 * decoded  the row as decode() would return it, which saves that call and its check; or NULL */
static inline bool lockstep_table_put(struct lockstep_state *state, const struct lockstep_table_spec *table,
                                      struct lockstep_bytes id, struct lockstep_bytes row, const void *decoded)
{
    return state->calls->tables->put(state, table, id, row, decoded);
}

/* Delete a row with its index entries, and return whether it existed. */
static inline bool lockstep_table_delete(struct lockstep_state *state, const struct lockstep_table_spec *table,
                                         struct lockstep_bytes id)
{
    return state->calls->tables->remove(state, table, id);
}

/* Return whether an index can be scanned. Use this to read an old index until its replacement is built. */
static inline bool lockstep_index_is_ready(struct lockstep_state *state, const struct lockstep_table_spec *table,
                                           const struct lockstep_index_spec *index)
{
    return state->calls->tables->is_ready(state, table, index);
}

/* Check a scan, and copy its keys and its token. Returns false if the call has failed. The functions below do this if
 * you have not. */
static inline bool lockstep_scan_open(struct lockstep_state *state, struct lockstep_scan *scan)
{
    return state->calls->tables->open(state, scan);
}

/* Set scan->id and scan->row to the next row, or return false. The loop ends early in an interrupted query. A row is
 * found once for each of its keys in the range.
 * The loop may write, and sees each row as it is now. It finds no row that the call has created since the scan was
 * opened, and no row again because the call has changed its keys:
 *     for (struct lockstep_scan all = {.table = &orders}; lockstep_scan_next(state, &all);) ... */
static inline bool lockstep_scan_next(struct lockstep_state *state, struct lockstep_scan *scan)
{
    return state->calls->tables->next(state, scan);
}

/* Like lockstep_scan_next(), but in a query also return false before a row that would make the page too large for a
 * reply. lockstep_scan_token() then continues with that row. The limit is a little under 4 MiB in a service, which is
 * what gRPC clients accept, and otherwise under 2 MiB. The first row always fits. The page of a command, a timer or any
 * other call never ends early.
 * page_bytes  the size of the page so far, with its ids; begin with 0 */
static inline bool lockstep_scan_next_in_page(struct lockstep_state *state, struct lockstep_scan *scan,
                                              size_t *page_bytes)
{
    return state->calls->tables->next_in_page(state, scan, page_bytes);
}

/* Return the number of rows that the rest of the range has now, also if this scan would skip some as its call's own
 * writes. The rows are visited only while their index is being repaired. */
static inline uint64_t lockstep_scan_count(struct lockstep_state *state, struct lockstep_scan *scan)
{
    return state->calls->tables->count(state, scan);
}

/* Return the page token that continues after the last row that was found; empty if no row follows. It consists of hex
 * digits, and is followed by a zero byte that is not counted. It is encrypted, and equal on all replicas. */
static inline struct lockstep_bytes lockstep_scan_token(struct lockstep_state *state, struct lockstep_scan *scan)
{
    return state->calls->tables->token(state, scan);
}

#ifdef __cplusplus
}
#endif

#endif
