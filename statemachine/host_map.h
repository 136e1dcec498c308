/* SPDX-License-Identifier: Apache-2.0 */
/* host_map.h - the ordered map that the server offers to a runtime, as `map` of struct lockstep_host.
 *
 * The map has independent keyspaces. Each has the limits and the order of lockstep/state.h. The server stores the
 * map, so a runtime's snapshot_write() writes no pairs. restore() finds the map of the snapshot, without the pairs
 * that open() has put.
 *
 * A server runs the plugins of every release since 0.4, so struct lockstep_map may only grow at the end.
 *
 * Thread: the state machine thread.
 * Rule, defined in storage/lsm/README.md: DK2 storage-is-no-behaviour. */
#ifndef LOCKSTEP_STATEMACHINE_HOST_MAP_H
#define LOCKSTEP_STATEMACHINE_HOST_MAP_H

#include "lockstep/state.h"

enum { MAP_KEYSPACES = 16, MAP_PREFETCH_KEYS_MAX = 16 };

/* Where the managed runtime of every release keeps the author's pairs. */
enum { MAP_AUTHOR_KEYSPACE = 0 };

/* Sums over the pairs of a keyspace. */
struct map_totals {
    uint64_t count;
    uint64_t bytes; /* of keys and values */
    uint64_t hash;
};

/* The caller has checked the sizes of keys and values. Arguments are copied. Returned bytes are read-only, and stay
 * valid even if their key changes: until commit() or rollback(), but at most until the server's call returns.
 *
 * A function that returns an int may return LOCKSTEP_ENOMEM. The runtime must then report a fault. */
struct lockstep_map {
    uint32_t size, reserved;

    /* The value of a key. Its member `at` is NULL if, and only if, the key is absent. */
    struct lockstep_bytes (*get)(struct lockstep_map *map, uint32_t keyspace, struct lockstep_bytes key);

    /* Add a pair, or replace its value. Returns 0. */
    int (*put)(struct lockstep_map *map, uint32_t keyspace, struct lockstep_bytes key, struct lockstep_bytes value);

    /* Delete a pair. Returns the size of its value, or LOCKSTEP_ENOTFOUND. */
    int (*remove)(struct lockstep_map *map, uint32_t keyspace, struct lockstep_bytes key);

    /* As lockstep_next() and lockstep_count(). */
    bool (*next)(struct lockstep_map *map, uint32_t keyspace, struct lockstep_range *range);
    uint64_t (*count)(struct lockstep_map *map, uint32_t keyspace, const struct lockstep_range *range);

    /* The result follows every change, and stays at its address. */
    const struct map_totals *(*totals)(struct lockstep_map *map, uint32_t keyspace);

    /* Keep or undo all changes since the last call of either function. No change may be left open when the server's
     * call returns. Both return 0. */
    int (*commit)(struct lockstep_map *map);
    int (*rollback)(struct lockstep_map *map);

    /* Announce up to MAP_PREFETCH_KEYS_MAX keys that will probably be used next, in this order. Their CPU cache misses
     * then overlap. This only affects speed. */
    void (*prefetch)(struct lockstep_map *map, uint32_t keyspace, const struct lockstep_bytes *keys, size_t count);
};

#endif
