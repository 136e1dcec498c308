/* SPDX-License-Identifier: Apache-2.0 */
/* rows.h - rows in the host's map, each with a type, a key, a timer and a record.
 * Thread: the state machine thread. */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_STORE_ROWS_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_STORE_ROWS_H

#include "statemachine/host_map.h"
#include "statemachine/runtime/background/background.h"

enum {
    ROW_BYTES_MAX = 128 << 10,
    ROW_TYPES = 64, /* the types of one store differ modulo this number */
};

/* A store has one keyspace for its rows, and the next one for their timers. These numbers are part of a snapshot. */
enum keyspace {
    KEYSPACE_ENTITIES = 0,
    KEYSPACE_SYSTEM = 2,
    KEYSPACE_KEPT = 4,
    KEYSPACE_INDEXES = 6,
    KEYSPACE_REWINDS,
    KEYSPACES,
};

/* The head of a row that was read, or that lies in a chunk. The key and the record follow. */
struct row {
    uint64_t due_ns; /* NEVER = the row has no timer */
    uint32_t record_bytes;
    uint8_t type, key_bytes;
    uint8_t phase, condition; /* of an entity */
};

static inline const char *row_key(const struct row *row)
{
    return (const char *)(row + 1);
}

/* The record has no alignment. */
static inline const char *row_record(const struct row *row)
{
    return row_key(row) + row->key_bytes;
}

/* The rounded size of a row with this head, as the quota counts it; 0 = more than ROW_BYTES_MAX. */
uint32_t row_bytes(const struct row *head);

/* The result of a search. It can be used for one change, if the row has not changed otherwise. */
struct slot {
    /* A copy that the caller may edit, valid until the store returns another slot. NULL = there is no such row. */
    struct row *row;
    const char *key;
    uint8_t type, key_bytes;
    uint8_t layout; /* of an entity's stored record (BG5) */
    uint32_t bucket;
    struct row stored; /* the head as the map has it */
};

static inline char *slot_record(const struct slot *slot)
{
    return (char *)(slot->row + 1) + slot->key_bytes;
}

/* A place among the rows of a type: after this key, or with an empty key at the start of the bucket. */
struct row_cursor {
    uint32_t bucket;
    uint8_t key_bytes;
    char key[UINT8_MAX];
};

/* The state of a store besides its pairs. Snapshots take these bytes as they are. */
struct row_counts {
    uint64_t used_bytes;
    uint64_t of_type[ROW_TYPES];
};

/* A row's head and key, without its record. */
struct row_timer {
    struct row head;
    char key[UINT8_MAX];
};

/* The bucket of the row with this type and key, which may be any bytes; BUCKET_NONE = the row belongs to no bucket. */
typedef uint32_t row_bucket_function(uint8_t type, const char *key, size_t key_bytes);

/* A store. Other files only read `counts`, and set `timer_mark`. */
struct rows {
    struct lockstep_map *map;
    enum keyspace keyspace;
    const struct map_totals *totals;
    row_bucket_function *bucket_of;
    bool has_failed, keeps_undo, knows_earliest;
    size_t undo_bytes;
    uint64_t written_bytes, written_bytes_before_undo;
    struct slice timer_mark; /* is stored with each timer that is set */
    struct row_counts counts, counts_before_undo;
    struct row_timer earliest;

    /* These buffers are not zeroed. */
    struct row found[ROW_BYTES_MAX / sizeof(struct row)]; /* a head, and space for the rest */
    uint8_t value[ROW_BYTES_MAX];
};

/* Returns a store for free(); NULL = out of memory.
 * bucket_of  NULL = the keys are those of entities */
struct rows *rows_open(struct lockstep_map *map, enum keyspace keyspace, row_bucket_function *bucket_of);

/* Take the counts of a snapshot whose pairs the host has restored. false = they do not match. */
bool rows_restore(struct rows *rows, const struct row_counts *counts);

/* `key` must outlive the slot, and must not lie in a row. */
struct slot rows_find(struct rows *rows, uint8_t type, const char *key, size_t key_bytes);

struct row_name {
    uint8_t type;
    struct slice key;
};

/* Announce up to MAP_PREFETCH_KEYS_MAX rows that will probably be searched next. This only affects speed. */
void rows_prefetch(const struct rows *rows, const struct row_name *names, size_t count);

/* Read a row without copying it, so that earlier slots stay valid. The record is valid until any row changes. */
bool rows_peek(const struct rows *rows, uint8_t type, struct slice key, struct system_row *ret);

/* Advance the cursor to the next row of a type, by bucket and key. The slot's key lies in the cursor. Returns false
 * if there is none before the bucket `end`. Takes at most two searches for each bucket that it passes.
 * A row with an empty key may be left out. Only a system row outside all buckets can have one. */
bool rows_next(struct rows *rows, uint8_t type, struct row_cursor *cursor, uint32_t end, struct slot *ret);

/* The first bucket from `from` on that has a row; BUCKET_NONE = there is none. */
uint32_t rows_next_bucket(const struct rows *rows, uint32_t from);

/* Add or replace the row at this slot. The slot provides the type and the key. `layout` is 0 for a system row. */
void rows_put(struct rows *rows, const struct slot *slot, struct row head, uint8_t layout, const void *record);

/* Does nothing if the slot has no row. */
void rows_remove(struct rows *rows, const struct slot *slot);

/* Whether memory has run out. Changes are then ignored, and the state must be thrown away. */
static inline bool rows_have_failed(const struct rows *rows)
{
    return rows->has_failed;
}

/* From rows_begin_undo() on, changes are not committed, and rows_undo() rolls the map back. Call each function for all
 * stores of the map. rows_undo_bytes() estimates the memory that the open changes hold. */
void rows_begin_undo(struct rows *rows);
size_t rows_undo_bytes(const struct rows *rows);
void rows_undo(struct rows *rows);

/* The size of all values that this process has put and not undone. Only differences are equal on all replicas. */
static inline uint64_t rows_written_bytes(const struct rows *rows)
{
    return rows->written_bytes;
}

static inline uint64_t rows_total(const struct rows *rows)
{
    return rows->totals->count;
}

/* A small store stays in the CPU cache, where prefetching would only repeat each search. */
static inline bool rows_need_prefetch(const struct rows *rows)
{
    enum { CACHED_ROWS_MAX = 1 << 15 };
    return rows_total(rows) > CACHED_ROWS_MAX;
}

static inline uint64_t rows_count(const struct rows *rows, uint8_t type)
{
    return rows->counts.of_type[type % ROW_TYPES];
}

/* The sum of row_bytes(), and 16 more bytes for each row. */
static inline uint64_t rows_used_bytes(const struct rows *rows)
{
    return rows->counts.used_bytes;
}

/* Takes logarithmic time. */
uint32_t rows_count_in_bucket(const struct rows *rows, uint32_t bucket);

/* Advance to the next timer, by time, type and key. Zero *timer to begin. false = there is none. */
bool rows_next_timer(const struct rows *rows, struct row_timer *timer);

/* The mark of a row's timer, valid until any row changes. */
struct slice rows_timer_mark(const struct rows *rows, const struct slot *slot);

/* The time, type and key of the earliest timer, valid until a timer changes. Without timers, the time is NEVER. */
const struct row *rows_earliest(struct rows *rows);

static inline uint64_t rows_due_ns(struct rows *rows)
{
    return rows_earliest(rows)->due_ns;
}

#endif
