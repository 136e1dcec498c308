/* SPDX-License-Identifier: Apache-2.0 */
/* layers.h - an ordered map in three layers: the active memtable, the sealed memtable that is being flushed, and
 * mapped SSTables. The newest record of a key hides all others.
 *
 * Functions return 0, ENOMEM, or ECORRUPT for an SSTable. After an error, only layers_release(), layers_free_pair(),
 * layers_failed_table() and layers_close() may be called. A returned pair stays valid until its change is released,
 * or until the next layers_seal() or layers_adopt().
 * Thread: the state machine thread, except where noted. */
#ifndef LOCKSTEP_STATEMACHINE_MAP_LAYERS_H
#define LOCKSTEP_STATEMACHINE_MAP_LAYERS_H

#include "statemachine/runtime/tree.h"
#include "storage/lsm/merge.h"

struct layers;

struct layers *layers_open(void);         /* an empty map; NULL = out of memory */
void layers_close(struct layers *layers); /* takes NULL */

/* Size the caches for memtables of this size: the gaps take up to an eighth of it, and so do the block caches of all
 * SSTables together. 0 = the default of `storage.memtable`. Call this before the map gets SSTables. */
void layers_size_caches(struct layers *layers, uint64_t memtable_bytes);

/* For tests: limit the hash tables of later memtables, so that a few keys already give several runs and collisions. */
void layers_use_tiny_hash_tables(struct layers *layers, uint64_t seed);

/* Until something lies below the active memtable, a keyspace is one plain tree, which the caller may read, change and
 * freeze directly. NULL after layers_seal(), and after layers_adopt() with a table. */
static inline struct tree *layers_only_tree(const struct layers *layers, unsigned space)
{
    return ((struct tree *const *)(const void *)layers)[space]; /* the first member */
}

/* --- reading. As in tree.h; *ret is NULL if there is no such pair. --- */

int layers_get(struct layers *layers, unsigned space, struct lockstep_bytes key, const struct pair **ret);
int layers_next(struct layers *layers, unsigned space, const struct lockstep_range *range, const struct pair **ret);
int layers_count(struct layers *layers, unsigned space, const struct lockstep_range *range, uint64_t *ret);
struct tree_totals layers_totals(const struct layers *layers, unsigned space);

/* As prefetch() of host_map.h. Corruption is reported by the lookup that follows. */
void layers_prefetch(struct layers *layers, unsigned space, const struct lockstep_bytes *keys, size_t count);

/* About how much memory the active memtable takes. Visits every keyspace. */
uint64_t layers_memtable_bytes(const struct layers *layers);
uint64_t layers_sealed_bytes(const struct layers *layers); /* the same for the sealed one, which must exist */

/* --- changing --- */

/* What a put or a removal has done to the active memtable. */
struct layers_change {
    struct pair *removed;      /* the record that has left, which the change owns; or NULL */
    struct pair *added;        /* the record that has come, or NULL */
    struct tree_totals hidden; /* of the pair in a lower layer that was visible before */
    uint8_t space;
    int8_t removed_weight, added_weight;
    bool existed; /* the map had the key */
};

/* A pair for the next layers_put(), whose bytes the caller fills. NULL = out of memory; the map is still usable. */
struct pair *layers_allocate_pair(struct layers *layers, size_t key_bytes, size_t value_bytes);

/* Free the pair that a change owns, in place of layers_release(), if the map is about to be closed. Accepts NULL. */
void layers_free_pair(struct layers *layers, struct pair *pair);

/* pair  from layers_allocate_pair(); belongs to the map, also after an error
 * ret   set also after an error. Pass it to layers_release() in the end. */
int layers_put(struct layers *layers, unsigned space, struct pair *pair, struct layers_change *ret);
int layers_remove(struct layers *layers, unsigned space, struct lockstep_bytes key, struct layers_change *ret);

/* Take back the newest change that is not yet undone. It must still be released. */
int layers_undo(struct layers *layers, struct layers_change *change);

/* Free what the change owns. Fails only while the caller has frozen a plain tree. */
int layers_release(struct layers *layers, struct layers_change *change);

/* --- flushing. All changes must be released, and no tree be frozen by the caller. --- */

/* Seal the active memtable, and begin an empty one. Bounded time, unless a sealed memtable is left because its flush
 * was dropped: then the two are merged, and no thread may still read the older one.
 * ret  the sums that the sealed records have, unless their memory was overwritten (MS5) */
int layers_seal(struct layers *layers, struct lsm_sums *ret);

/* Visit the sealed records in order, until a visit returns another number than 0. Returns that number, ENOMEM or 0.
 * Any thread, also during a layers_adopt() that keeps the sealed memtable. */
int layers_sealed_each(const struct layers *layers,
                       int (*visit)(void *context, struct lsm_record record, const struct pair *pair), void *context);

/* What the map no longer needs. Freeing a memtable and unmapping a large file are slow, so any thread may do that. */
struct layers_garbage;
void layers_garbage_free(struct layers_garbage *garbage); /* takes NULL */

/* Switch to other SSTables, which hold the same pairs as the current ones. Tables that are open already are kept.
 * covers_sealed  they also hold the sealed memtable, which is dropped
 * ret_garbage    NULL = free it now
 * Errors as for sstable_open(); the map is then unchanged and still usable. */
int layers_adopt(struct layers *layers, const struct lsm_tables *tables, bool covers_sealed,
                 struct layers_garbage **ret_garbage);

/* Give a new, empty map its SSTables, whose live pairs have these totals. Records of a memtable can follow as puts and
 * removals. Errors as for sstable_open(). */
int layers_restore(struct layers *layers, const struct lsm_tables *tables, const struct lsm_totals *totals);

/* --- faults --- */

/* The id of the SSTable that has caused the last error; 0 = none. */
uint64_t layers_failed_table(const struct layers *layers);

/* The id of the SSTable that is mapped at this address; 0 = none. Async-signal-safe. */
uint64_t layers_table_at(const struct layers *layers, const void *address);

#endif
