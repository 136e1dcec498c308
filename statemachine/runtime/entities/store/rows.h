/* SPDX-License-Identifier: Apache-2.0 */
/* rows.h - the memory of the entity runtime: rows, each with a type, a key, a timer and a record.
 * Thread: the state machine thread, except rows_write().
 *
 * Rows of one size lie in a size class without gaps: the last row fills the place of a removed row. A size class
 * consists of pages.
 * Rules, defined in ../README.md: Y22 only-rows-are-state; Y23 equal-snapshots. */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_ENTITIES_STORE_ROWS_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_ENTITIES_STORE_ROWS_H

#include "lockstep/machine.h"
#include "statemachine/runtime/entities/store/hash_table.h"
#include "statemachine/runtime/entities/store/timers.h"

enum { ROW_BYTES_MAX = 128 << 10, ROW_TYPES = 256, ROW_PHASES = 64, SIZE_CLASS_ROWS_MAX = 1 << 29 };

/* The head of a row, in memory and in a snapshot. The key, the record and zeros follow, up to row_bytes(). */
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

/* The size of a row with this head; 0 = more than ROW_BYTES_MAX. */
uint32_t row_bytes(const struct row *head);

/* The result of a search. Like every pointer to a row, it is valid until the next change of any row. */
struct slot {
    const struct row *row; /* NULL = there is no such row */
    const char *key;
    uint8_t type, key_bytes;
    uint64_t hash, place;
};

/* Only for a row that belongs to a bucket. */
static inline uint32_t slot_bucket(const struct slot *slot)
{
    return (uint32_t)(slot->hash >> HASH_TABLE_TAG_BITS);
}

struct rows;

/* The bucket of the row with this type and key, which may be any bytes; BUCKET_NONE = the row belongs to no bucket. */
typedef uint32_t row_bucket_function(uint8_t type, const char *key, size_t key_bytes);

/* The secret decides the hashes of addresses, and so the order of a walk within a bucket. NULL = out of memory.
 * bucket_of  NULL = the keys are those of entities */
struct rows *rows_open(const uint8_t secret[LOCKSTEP_SECRET_BYTES], row_bucket_function *bucket_of);
void rows_close(struct rows *rows); /* accepts NULL */

/* Only while there is no row. */
void rows_change_secret(struct rows *rows, const uint8_t secret[LOCKSTEP_SECRET_BYTES]);

/* Hash the addresses of a type by this name, so that the order of hashes outlives an upgrade. Call this first. */
void rows_name_type(struct rows *rows, uint8_t type, const char *name);

/* `key` must outlive the slot, and must not lie in a row. */
struct slot rows_find(const struct rows *rows, uint8_t type, const char *key, size_t key_bytes);

/* Add or replace the row at this slot. The slot provides the head's type and key. `record` must not lie in a row. */
void rows_put(struct rows *rows, const struct slot *slot, struct row head, const void *record);

/* Add a row of a snapshot, with a complete head. After the last row, call rows_link_restored() before any other
 * function. Both return false if two rows have the same address, or if rows_have_failed(). */
bool rows_restore(struct rows *rows, struct row head, const char *key, const void *record);
bool rows_link_restored(struct rows *rows);

/* Does nothing if the slot has no row. */
void rows_remove(struct rows *rows, const struct slot *slot);

/* Whether memory has run out. Changes are then ignored, and the state must be thrown away. */
bool rows_have_failed(const struct rows *rows);

/* From rows_begin_undo() on, each change keeps a copy of the row before. rows_undo() takes those changes back, and
 * frees the copies. Rows may then lie in other places than before. */
void rows_begin_undo(struct rows *rows);
size_t rows_undo_bytes(const struct rows *rows);
void rows_undo(struct rows *rows);

/* The number of rows: all, those of a type, those in a phase, and those whose condition is not 0. */
uint64_t rows_total(const struct rows *rows);
uint64_t rows_count(const struct rows *rows, uint8_t type);
uint64_t rows_count_in_phase(const struct rows *rows, uint8_t type, uint8_t phase);
uint64_t rows_count_stopped(const struct rows *rows, uint8_t type);
uint32_t rows_count_in_bucket(const struct rows *rows, uint32_t bucket);

/* The sum of row_bytes(), and 16 bytes for each row's share of the hash table. Equal states give equal sums. */
uint64_t rows_used_bytes(const struct rows *rows);
struct lockstep_hash rows_hash(const struct rows *rows);

/* The time of the earliest timer, or NEVER; and that timer's row, if the time is not NEVER. */
uint64_t rows_due_ns(const struct rows *rows);
const struct row *rows_earliest(const struct rows *rows);

/* Let `change` return a new timer for each row. `change` may also overwrite the row's record. Cannot be undone. */
void rows_change_all(struct rows *rows, uint64_t (*change)(void *context, const struct row *row, char *record),
                     void *context);

/* Visit all rows of a type, in the order in which they lie in memory. Takes time for all rows of all types. */
void rows_each(const struct rows *rows, uint8_t type, void (*visit)(void *context, const struct row *row),
               void *context);

/* The same for one row at a time, while no row changes. *cursor begins at 0, and may be any number. NULL = there is
 * no further row. */
const struct row *rows_next(const struct rows *rows, uint8_t type, uint64_t *cursor);

/* Visit about `count` rows of a bucket, or all of them. All replicas visit the same rows, but not in the same order. */
void rows_sample(const struct rows *rows, uint32_t bucket, uint32_t count,
                 void (*visit)(void *context, const struct row *row), void *context);

/* Visit rows by buckets, and then by hashes, beginning at the cursor `from`; 0 = at the first. Once `visit` has
 * returned false, only rows with the same hash follow. Returns the cursor at which to continue; 0 = all rows were
 * visited. A cursor is an encrypted hash, so a client may see it.
 * end  the walk ends before this bucket, and then returns rows_cursor_of() that bucket */
uint64_t rows_walk(const struct rows *rows, uint64_t from, uint32_t end,
                   bool (*visit)(void *context, const struct row *row), void *context);

/* The cursor at which a bucket begins, or 0 for BUCKETS; and the bucket of a cursor, or BUCKET_NONE. */
uint64_t rows_cursor_of(const struct rows *rows, uint32_t bucket);
uint32_t rows_cursor_bucket(const struct rows *rows, uint64_t cursor);

/* Load the rows with these hashes into the CPU cache, so that their misses overlap. Overwrites the hashes. */
uint64_t rows_address_hash(const struct rows *rows, uint8_t type, const char *key, size_t key_bytes);
void rows_prefetch(const struct rows *rows, uint64_t *hashes, size_t count);

/* A snapshot. rows_freeze() takes constant time, and returns the number of rows. rows_write() may then be called
 * once, from any thread; it returns 0, ENOMEM, the writer's error, or ECORRUPT: the written rows do not have the
 * hash of the frozen state. Putting the rows back in that order gives the same size classes. */
uint64_t rows_freeze(struct rows *rows);
int rows_write(struct rows *rows, struct lockstep_writer *writer);
void rows_thaw(struct rows *rows);

#endif
