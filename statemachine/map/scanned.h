/* SPDX-License-Identifier: Apache-2.0 */
/* scanned.h - which keys of a memtable were scanned recently, and therefore go to its trees.
 *
 * A "family" is the keys of a keyspace that have the same prefix, such as the rows of a table, the entries of an index,
 * or the timers by their time. A scan affects only its family, so the other keys stay in the hash table.
 * Thread: the state machine thread. */
#ifndef LOCKSTEP_STATEMACHINE_MAP_SCANNED_H
#define LOCKSTEP_STATEMACHINE_MAP_SCANNED_H

#include "storage/lsm/record.h"

constexpr size_t SCANNED_FAMILIES_MAX = 32;
constexpr size_t SCANNED_PREFIX_BYTES_MAX = 112;

struct scanned_family {
    uint32_t changes_left; /* so many more go to the trees, unless another scan comes */
    uint8_t space;
    uint8_t prefix_bytes; /* at least 1 */
    uint8_t filter_index; /* of the byte before the separator, in which similar prefixes usually differ */
    bool is_hashed;       /* the hash table has keys of this family, from before its first scan */
    bool is_inherited;    /* from the previous memtable, and not scanned since */
    uint8_t prefix[SCANNED_PREFIX_BYTES_MAX];
};

/* Empty when zeroed. */
struct scanned {
    uint32_t changes_left[LSM_SPACES]; /* as for a family, but for a whole keyspace */
    bool has_strays[LSM_SPACES];       /* the trees may have keys of no listed family */
    size_t family_count;
    struct scanned_family families[SCANNED_FAMILIES_MAX];
};

/* Where a memtable can have a key. */
struct scanned_places {
    bool in_hash_table, in_trees;
};

static inline bool scanned_family_has(const struct scanned_family *family, struct lsm_key key)
{
    if (family->space != key.space || family->prefix_bytes > key.bytes) return false;
    if (family->prefix[0] != key.at[0]) return false;
    if (family->prefix[family->filter_index] != key.at[family->filter_index]) return false;

    return memcmp(family->prefix, key.at, family->prefix_bytes) == 0;
}

/* Every lookup asks this. */
static inline struct scanned_places scanned_places_of(const struct scanned *scanned, struct lsm_key key)
{
    for (size_t i = 0; i < scanned->family_count; i++) {
        const struct scanned_family *family = &scanned->families[i];
        if (scanned_family_has(family, key))
            return (struct scanned_places){.in_hash_table = family->is_hashed, .in_trees = true};
    }
    return (struct scanned_places){.in_hash_table = true, .in_trees = scanned->has_strays[key.space]};
}

/* The prefix of a family that contains the whole range. It is empty if only the keyspace does. */
struct lockstep_bytes scanned_prefix_of(const struct lockstep_range *range);

/* Returns NULL if there is no such family. */
struct scanned_family *scanned_find(struct scanned *scanned, unsigned space, struct lockstep_bytes prefix);

/* Add a family, whose `changes_left` and `is_hashed` the caller sets. NULL = the prefix is empty, or the list was
 * full. A full list loses all families of this keyspace, because each one slows down every lookup. */
struct scanned_family *scanned_add(struct scanned *scanned, unsigned space, struct lockstep_bytes prefix);

/* Count a change of a key that has no entry in the hash table. Returns whether its record belongs in a tree. */
bool scanned_takes_change(struct scanned *scanned, struct lsm_key key);

/* Begin the list of an empty memtable with what was scanned in its predecessor. */
void scanned_inherit(struct scanned *scanned, const struct scanned *previous);

#endif
