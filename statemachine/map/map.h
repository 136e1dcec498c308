/* SPDX-License-Identifier: Apache-2.0 */
/* map.h - the server's side of host_map.h: the map with its undo log, its snapshots and its SSTables.
 * Thread: the state machine thread, between two calls of the state machine, except where noted.
 * Rule, defined in storage/lsm/README.md: DK2 storage-is-no-behaviour. */
#ifndef LOCKSTEP_STATEMACHINE_MAP_MAP_H
#define LOCKSTEP_STATEMACHINE_MAP_MAP_H

#include "statemachine/host_map.h"
#include "storage/lsm/merge.h"

struct map;

/* Both functions get host->context. They may be NULL for a map that is never flushed and gets no SSTables. */
struct map_env {
    const struct lockstep_host *host; /* for log() and progress(); must outlive the map */
    uint64_t memtable_bytes;          /* `storage.memtable`, of which the caches get a share; 0 = its default */

    /* An SSTable is unreadable (table_id 0 = unknown), or memory has run out outside a change. From now on the map
     * finds no pair, and every change fails. Need not return. */
    void (*on_failure)(void *context, uint64_t table_id, int error);

    /* Called after every few operations that may have waited for the disk. */
    void (*on_reads)(void *context);
};

/* Tune glibc's malloc to avoid long pauses, and to avoid a system call for each large value. The settings apply to the
 * whole process, so only a process that is dedicated to one state machine calls this. */
void map_tune_malloc(void);

/* Create an empty map. ENOMEM. */
int map_open(const struct map_env *env, struct map **ret);

/* No other thread may use the map any more. Accepts NULL. */
void map_close(struct map *map);

/* The value for host->map. */
struct lockstep_map *map_interface(struct map *map);

/* Is told before each put or deletion in the author's keyspace. The `at` of old_value is NULL if the key is absent. */
struct map_observer {
    void (*on_write)(void *context, struct lockstep_bytes key, struct lockstep_bytes old_value);
    void *context;
};

/* An observer of all zeros ends this. Without an observer, writes pay nothing. */
void map_observe(struct map *map, struct map_observer observer);

struct lsm_totals map_all_totals(const struct map *map);

/* About how much memory the records take that are neither in an SSTable nor being flushed. */
uint64_t map_memtable_bytes(const struct map *map);

/* Return memory to the system if the map has shrunk. Call this after each batch. */
void map_release_memory(struct map *map);

/* --- writing a snapshot --- */

/* Preserve the memtable for map_write(), until map_thaw(). Takes bounded time, unless an earlier memtable has to be
 * merged because it was frozen above SSTables and not stored.
 * flushes  the records are for an SSTable. Report the result with map_set_tables() before the next freeze.
 * EINVAL: the map is frozen already. ENOMEM: the map has failed. */
int map_freeze(struct map *map, bool flushes);

/* Does nothing unless the map is frozen. */
void map_thaw(struct map *map);

const struct lsm_sums *map_frozen_sums(const struct map *map);

/* Write the records of the frozen memtable in order (storage/lsm/record.h). Aborts the process if its memory was
 * overwritten (MS5). Returns 0, ENOMEM, or the writer's error. Any thread. */
int map_write(const struct map *map, struct lockstep_writer *writer);

/* --- restoring a snapshot: map_clear(), map_set_tables() if there are any, and map_read() --- */

/* Remove all pairs of a map that was never frozen. ENOMEM: the map is unchanged. */
int map_clear(struct map *map);

/* Add the records of a memtable, up to the end of the reader, and check that the map then has these totals.
 * ECORRUPT, ENOMEM, or the reader's error. */
int map_read(struct map *map, struct lockstep_reader *reader, const struct lsm_totals *totals);

/* --- SSTables --- */

enum flush_result {
    FLUSH_NONE,    /* the SSTables hold the same pairs as before, or are those of a snapshot to restore */
    FLUSH_STORED,  /* they also hold the flushed memtable */
    FLUSH_DROPPED, /* they hold the same pairs as before, and the flush has failed */
};

/* Switch to other SSTables, whose live pairs have these totals. With a result, the map must be thawed. An error is
 * reported through on_failure(). */
void map_set_tables(struct map *map, const struct lsm_tables *tables, const struct lsm_totals *totals,
                    enum flush_result result);

/* Free the memtable and unmap the files that map_set_tables() has replaced. That is slow, so any thread may do it. */
void map_collect(struct map *map);

bool map_has_tables(const struct map *map);

/* The id of the SSTable that is mapped at this address; 0 = none. Async-signal-safe. */
uint64_t map_table_at(const struct map *map, const void *address);

#endif
