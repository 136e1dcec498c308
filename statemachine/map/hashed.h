/* SPDX-License-Identifier: Apache-2.0 */
/* hashed.h - the records of a memtable's keyspace that are kept in a hash table, because nobody has read their order.
 *
 * Each key has an "entry" in a slot of the table. Entries that have arrived together are sorted in bulk into a "run",
 * which costs far less than inserting each into a tree. Only the entries that have arrived since the last run are
 * unsorted, so the work before a scan does not depend on the size of the memtable.
 *
 * An entry stays in its run when its record changes. If the record is removed, the entry becomes "vacant".
 *
 * Thread: the state machine thread. Once the table is sorted and no longer changes, any thread may use a cursor. */
#ifndef LOCKSTEP_STATEMACHINE_MAP_HASHED_H
#define LOCKSTEP_STATEMACHINE_MAP_HASHED_H

#include "statemachine/map/pair_arena.h"
#include "storage/lsm/record.h"

enum {
    HASHED_KEY_BYTES_MAX = 128, /* the time for sorting grows with the prefix that keys share */
    HASHED_RUN_KEYS_MAX = 32000,
    HASHED_RUNS_MAX = 64, /* a scan visits every run */
    HASHED_PROBES_MAX = 256,
};

struct hashed_options {
    uint64_t seed;       /* of the hash function. Clients must not be able to guess it */
    uint32_t run_keys;   /* up to HASHED_RUN_KEYS_MAX */
    uint32_t probes_max; /* of a new key; up to HASHED_PROBES_MAX */
};

/* Four entries share a CPU cache line, so a search waits for memory once for the entry, and once for its pair. */
struct hashed_entry {
    struct pair *pair; /* in a vacant entry, only the key. NULL = the entry was dropped, or the slot is free */
    uint32_t hash;
    uint16_t position; /* in its run. An unsorted entry has the next run, and its number of arrival */
    int8_t weight;     /* 0 in a vacant entry */
    unsigned run : 6;
    bool is_vacant : 1;
    bool is_used : 1; /* false = the slot is free */
};

struct hashed_run {
    uint32_t first, count; /* of its entries, and likewise of its positions */
    uint32_t last_seek;
};

/* Only hashed.c changes the members. */
struct hashed {
    struct tree_totals totals[3]; /* of the records of each weight, from LSM_DELETED on */
    uint64_t idle_bytes;          /* about how much memory the vacant and the dropped entries take */
    struct hashed_options options;
    struct pair_arena *arena;
    uint32_t expected_count; /* of entries; the table grows to this capacity in at most two steps */

    struct hashed_entry *slots;
    uint32_t slot_count;             /* a power of two, or 0 */
    uint32_t longest_probes;         /* no entry needs more */
    struct hashed_entry *next_slots; /* empty; NULL unless the table is about to grow */

    struct hashed_position *positions;
    struct hashed_sort_item *sort_items; /* reserved, so that sorting cannot fail */
    uint32_t entry_count, entry_capacity, sorted_count;
    struct hashed_entry *found; /* by the last search, or NULL */

    uint32_t run_count;
    struct hashed_run runs[HASHED_RUNS_MAX];
};

/* Begin with an empty table, which allocates nothing before its first entry. The pairs belong to the arena. */
void hashed_open(struct hashed *hashed, struct hashed_options options, struct pair_arena *arena,
                 uint32_t expected_count);
void hashed_close(struct hashed *hashed); /* also accepts a zeroed table */

/* --- keys --- */

/* The key's entry, which may be vacant; or NULL. Valid until an entry is added or dropped. */
struct hashed_entry *hashed_find(struct hashed *hashed, struct lockstep_bytes key);

/* Whether the last search has found this key, so that the next one costs nothing. */
bool hashed_has_found(const struct hashed *hashed, struct lockstep_bytes key);

/* Start loading the slot at which hashed_find() begins. */
void hashed_prefetch_slot(const struct hashed *hashed, struct lockstep_bytes key);

/* As tree_prefetch(). */
void hashed_prefetch(const struct hashed *hashed, const struct lockstep_bytes *keys, size_t count, bool *is_likely);

/* Add the record of a key that has no entry. false = the record must go elsewhere: its key is too long or collides with
 * too many others, the table is full, or memory has run out. */
bool hashed_add(struct hashed *hashed, struct pair *pair, int8_t weight);

/* Replace an entry's record, or remove it if `pair` is NULL. false = out of memory; nothing has changed.
 * ret_old  the pair that has left the table, or NULL */
bool hashed_replace(struct hashed *hashed, struct hashed_entry *entry, struct pair *pair, int8_t weight,
                    struct pair **ret_old);

/* --- order. The functions after the first need a table that has no unsorted entries. --- */

/* Make a run of the unsorted entries, of which there are fewer than options.run_keys. */
void hashed_sort(struct hashed *hashed);

/* The number of a run's entries that come before the key. Logarithmic time; constant near the previous result. */
uint32_t hashed_run_seek(struct hashed *hashed, unsigned run, struct lockstep_bytes key);

/* Whether the key of any entry begins with this prefix. */
bool hashed_has_prefix(struct hashed *hashed, struct lockstep_bytes prefix);

/* The sum of the weights of a run's first `count` entries. Logarithmic time. */
int64_t hashed_run_weight(const struct hashed *hashed, unsigned run, uint32_t count);

/* The entry that has `position` entries before it in the run, or NULL. */
const struct hashed_entry *hashed_run_at(const struct hashed *hashed, unsigned run, uint64_t position);

/* The last entry of the last run; NULL = the table is empty. */
const struct hashed_entry *hashed_last(const struct hashed *hashed);

/* Drop that entry. Unless it is vacant, its pair passes to the caller. */
void hashed_drop_last(struct hashed *hashed);

/* Merges the runs. */
struct hashed_cursor {
    const struct hashed *hashed;
    unsigned leaf_count;
    struct hashed_cursor_run {
        uint64_t heads[2];                /* the start of the entry's key, for comparing */
        const struct hashed_entry *entry; /* NULL = the run has ended */
        uint32_t next_position;
    } runs[HASHED_RUNS_MAX];
    uint8_t winners[2 * HASHED_RUNS_MAX]; /* a tournament tree of run numbers, with its root at 1 */
};

void hashed_cursor_open(struct hashed_cursor *cursor, const struct hashed *hashed);

/* The next entry in the order of the keys that is not vacant, or NULL. */
const struct hashed_entry *hashed_cursor_next(struct hashed_cursor *cursor);

#endif
