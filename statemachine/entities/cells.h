/* SPDX-License-Identifier: Apache-2.0 */
/* cells.h - the memory of the entities' machine: cells, each with a type, a key, a timer and a record.
 * Thread: the machine's, except cells_write().
 *
 * Cells of one size lie on a shelf without gaps: the last cell fills the place of a removed cell. A shelf consists of pages.
 * Rules, worded in README.md: Y22 only-cells-are-state; Y23 equal-snapshots. */
#ifndef LOCKSTEP_STATEMACHINE_ENTITIES_CELLS_H
#define LOCKSTEP_STATEMACHINE_ENTITIES_CELLS_H

#include "lockstep/machine.h"
#include "statemachine/entities/hash_table.h"
#include "statemachine/entities/timers.h"

enum { CELL_BYTES_MAX = 128 << 10, CELL_TYPES = 256, CELL_PHASES = 64, SHELF_CELLS_MAX = 1 << 29 };

/* The head of a cell, in memory and in a snapshot. The key, the record and zeros follow, up to cell_bytes(). */
struct cell {
    uint64_t due_ns; /* NEVER = the cell has no timer */
    uint32_t record_bytes;
    uint8_t type, key_bytes;
    uint8_t phase, condition; /* of an entity */
};

static inline const char *cell_key(const struct cell *cell)
{
    return (const char *)(cell + 1);
}

/* The record has no alignment. */
static inline const char *cell_record(const struct cell *cell)
{
    return cell_key(cell) + cell->key_bytes;
}

/* The size of a cell with this head; 0 = more than CELL_BYTES_MAX. */
uint32_t cell_bytes(const struct cell *head);

/* The result of a search. Like every pointer to a cell, it is valid until the next change of any cell. */
struct spot {
    const struct cell *cell; /* NULL = there is no such cell */
    const char *key;
    uint8_t type, key_bytes;
    uint64_t hash, place;
};

/* Only for a cell that belongs to a bucket. */
static inline uint32_t spot_bucket(const struct spot *spot)
{
    return (uint32_t)(spot->hash >> HASH_TABLE_TAG_BITS);
}

struct cells;

/* The bucket of the cell with this type and key, which may be any bytes; BUCKET_NONE = the cell belongs to no bucket. */
typedef uint32_t cell_bucket_function(uint8_t type, const char *key, size_t key_bytes);

/* The secret decides the hashes of addresses, and so the order of a walk within a bucket. NULL = out of memory.
 * bucket_of  NULL = the keys are those of entities */
struct cells *cells_open(const uint8_t secret[LOCKSTEP_SECRET_BYTES], cell_bucket_function *bucket_of);
void cells_close(struct cells *cells); /* takes NULL */
/* Only while there is no cell. */
void cells_change_secret(struct cells *cells, const uint8_t secret[LOCKSTEP_SECRET_BYTES]);
/* Hash the addresses of a type by this name, so that the order of hashes outlives an upgrade. Call this first. */
void cells_name_type(struct cells *cells, uint8_t type, const char *name);

/* `key` must outlive the spot, and must not lie in a cell. */
struct spot cells_find(const struct cells *cells, uint8_t type, const char *key, size_t key_bytes);
/* Add or replace the cell at this spot. The spot provides the head's type and key. `record` must not lie in a cell. */
void cells_put(struct cells *cells, const struct spot *spot, struct cell head, const void *record);
/* Does nothing if the spot has no cell. */
void cells_remove(struct cells *cells, const struct spot *spot);
/* Whether memory has run out. Changes are then ignored, and the state must be thrown away. */
bool cells_have_failed(const struct cells *cells);

/* From cells_begin_undo() on, each change keeps a copy of the cell before. cells_undo() takes those changes back, and frees
 * the copies. Cells may then lie in other places than before. */
void cells_begin_undo(struct cells *cells);
size_t cells_undo_bytes(const struct cells *cells);
void cells_undo(struct cells *cells);

/* The number of cells: all, those of a type, those in a phase, and those whose condition is not 0. */
uint64_t cells_total(const struct cells *cells);
uint64_t cells_count(const struct cells *cells, uint8_t type);
uint64_t cells_count_in_phase(const struct cells *cells, uint8_t type, uint8_t phase);
uint64_t cells_count_stopped(const struct cells *cells, uint8_t type);
uint32_t cells_count_in_bucket(const struct cells *cells, uint32_t bucket);
/* The sum of cell_bytes(), and 16 bytes for each cell's share of the hash table. Equal states give equal sums. */
uint64_t cells_used_bytes(const struct cells *cells);
struct lockstep_hash cells_hash(const struct cells *cells);

/* The time of the earliest timer, or NEVER; and that timer's cell, if the time is not NEVER. */
uint64_t cells_due_ns(const struct cells *cells);
const struct cell *cells_earliest(const struct cells *cells);
/* Let `change` return a new timer for each cell. `change` may also overwrite the cell's record. Cannot be undone. */
void cells_change_all(struct cells *cells, uint64_t (*change)(void *context, const struct cell *cell, char *record),
                      void *context);

/* Visit all cells of a type, in the order in which they lie in memory. Takes time for all cells of all types. */
void cells_each(const struct cells *cells, uint8_t type, void (*visit)(void *context, const struct cell *cell),
                void *context);
/* Visit about `count` cells of a bucket, or all of them. All replicas visit the same cells, but not in the same order. */
void cells_sample(const struct cells *cells, uint32_t bucket, uint32_t count,
                  void (*visit)(void *context, const struct cell *cell), void *context);
/* Visit cells by buckets, and then by hashes, beginning at the cursor `from`; 0 = at the first. Once `visit` has returned false,
 * only cells with the same hash follow. Returns the cursor at which to go on; 0 = all cells were visited. A cursor is an
 * encrypted hash, so a client may see it.
 * end  the walk ends before this bucket, and then returns cells_cursor_of() that bucket */
uint64_t cells_walk(const struct cells *cells, uint64_t from, uint32_t end,
                    bool (*visit)(void *context, const struct cell *cell), void *context);
/* The cursor at which a bucket begins, or 0 for BUCKETS; and the bucket of a cursor, or BUCKET_NONE. */
uint64_t cells_cursor_of(const struct cells *cells, uint32_t bucket);
uint32_t cells_cursor_bucket(const struct cells *cells, uint64_t cursor);

/* Load the cells with these hashes into the processor's cache, so that their misses overlap. Overwrites the hashes. */
uint64_t cells_address_hash(const struct cells *cells, uint8_t type, const char *key, size_t key_bytes);
void cells_prefetch(const struct cells *cells, uint64_t *hashes, size_t count);

/* A snapshot. cells_freeze() takes constant time, and returns the number of cells. cells_write() may then be called once, from
 * any thread; it returns 0, ENOMEM, the writer's error, or ECORRUPT: the written cells do not have the hash of the frozen state.
 * Putting the cells back in that order gives the same shelves. */
uint64_t cells_freeze(struct cells *cells);
int cells_write(struct cells *cells, struct lockstep_writer *writer);
void cells_thaw(struct cells *cells);

#endif
