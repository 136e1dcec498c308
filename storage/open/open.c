/* SPDX-License-Identifier: Apache-2.0 */
/* open.c - opens a data directory by running the steps of opening.h, commits the start, and closes the storage.
 *
 * Raft is safe only if a node never forgets a promise, that is, a term, a vote or an acknowledged entry. Opening must
 * therefore recover all promises after a crash, and reject a directory that may have lost one. open_steps() runs the
 * whole sequence on the caller's thread, before the storage's threads exist.
 *
 * Being readable does not make data durable: a killed process may have left it only in the page cache. So each file is
 * flushed and dropped from the cache before it is read. The live tail, meaning the entries that are in the journal but
 * not yet in data.mdb, is then written again in new frames (J3 in storage/README.md).
 *
 * Each start (or "boot") of the node has a number, which every frame carries. Recovery uses only the frames of the
 * start that data.mdb names, so one transaction switches from the old tail to the rewritten one. Three files take part:
 *
 *   boot       this start, and the start that data.mdb named when this start began
 *   data.mdb   the log; names the journal by id and the start whose frames count
 *   journal    frames
 *
 * The steps of a start, and the start that each file names after the step. A crash can leave any of these rows. Every
 * other combination means that files are from different times, and is rejected (J14).
 *
 *                                    boot       data.mdb   newest frame
 *   before                           {4, 4}     4          4
 *   boot_store                       {5, 4}     4          4
 *   relocate                         {5, 4}     4          5, ignored until data.mdb names it
 *   boot_commit, twice               {5, 4}     5          5
 *   boot_store                       {5, 5}     5          5
 *
 * A first start writes {1, none} and the id of its future journal, before it creates data.mdb and the journal. Until it
 * writes {1, 1}, the node has promised nothing, and the next start repeats the work. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "storage/directory/boot.h"
#include "storage/directory/incarnation.h"
#include "storage/open/opening.h"

enum { BOOT_COMMIT_SPACE_BYTES = 256 << 10 }; /* space in data.mdb for the transaction of boot_commit() */
enum { SHRINK_BYTES_MIN = 8 << 20 };
enum { SHRINK_PER_KEPT = 8 }; /* a node keeps a quarter of a snapshot interval, so this is two intervals */

/* Give the free pages of data.mdb back to the file system, if they are most of the file and more than the log will
 * soon use again. LMDB never does that itself. A crash leaves either file, and both have the same content. */
static int table_shrink(struct opening *o)
{
    struct storage *s = o->storage;
    const struct storage_options *options = o->options;
    uint64_t tail_bytes, free_bytes;
    int rc = s->kv->space(s->map, &tail_bytes, &free_bytes);
    if (rc != 0) return opening_check_disk(o, rc, "data.mdb cannot be read");

    bool is_mostly_free = free_bytes > MAX(s->kv->file_bytes(s->map) / 2, SHRINK_BYTES_MIN);
    bool is_surplus =
        free_bytes / SHRINK_PER_KEPT > s->keep_bytes || free_bytes > budget_log_bytes(s->from_log.space_bytes);
    if (!is_mostly_free || !is_surplus) return 0;

    s->kv->abort(o->txn);
    o->txn = NULL;
    rc = s->kv->shrink(s->map, s->directory, STORAGE_KEPT_BACK_BYTES);
    if (rc == LOCKSTEP_ENOSPC) return 0;
    if (rc != 0) return opening_check_disk(o, rc, "data.mdb cannot be replaced");

    s->kv->close(s->map);
    s->map = NULL;
    return s->kv->open(s->kv->context, s->directory, KV_WRITE, options->map_bytes, TABLES, &s->map, o->why,
                       o->why_capacity);
}

/* Commit the transaction that makes this start take effect. The checkpoint moves past all frames of the previous
 * start, so the next recovery reads only the frames that opening_relocate() wrote, and their successors. */
static int boot_commit(struct opening *o)
{
    struct storage *s = o->storage;
    s->kv->abort(o->txn); /* an open read transaction would keep old pages in use */
    o->txn = NULL;

    struct table_state next = s->log.table;
    next.boot = o->boot.boot;
    next.keeps_spare_page = true;
    next.shape = s->shape;
    next.checkpoint = o->recovery.end;
    next.hard_state = o->recovery.hard_state;
    next.flushed_seq = s->journal.file.last.seq;
    next.install_index = 0; /* referred to frames of the previous boot */

    struct kv_txn *txn = NULL;
    int rc = s->kv->grow(s->map, BOOT_COMMIT_SPACE_BYTES, 0);
    if (rc == 0) rc = s->kv->begin_write(s->map, &txn);
    if (rc == 0 && o->restarts_log) rc = replacement_store(o, txn, &next);
    if (rc == 0) rc = table_state_write(s->kv, txn, &next);
    rc = table_finish(s->kv, txn, rc);
    if (rc == LOCKSTEP_EFULL) rc = LOCKSTEP_ENOSPC; /* the map is closed after either error */
    if (rc != 0) return opening_check_disk(o, rc, "data.mdb cannot be written");

    s->log.table = next;
    return 0;
}

static int check_options(struct opening *o)
{
    const struct storage_options *options = o->options;
    lk_assert(options->member_id != 0);
    if (options->journal_bytes < 4 * options->ring_bytes)
        return opening_refuse(o, LOCKSTEP_EINVAL,
                              "a journal of %" PRIu64 " bytes is smaller than 4 rings of %" PRIu64
                              "; raise [storage] journal or lower [limits] ring",
                              options->journal_bytes, options->ring_bytes);
    return ring_check(o, options->uncommitted_bytes_max);
}

/* Return the size for the ring: the configured size, doubled until all live entries fit. They may not fit at first
 * if the previous process had a larger ring, or if a new incarnation adds entries to a ring that was full. */
static uint64_t ring_bytes_needed(const struct opening *o)
{
    uint64_t ring_bytes = o->options->ring_bytes;
    lk_assert(ring_bytes != 0);

    uint64_t bytes = o->recovery.entries_bytes;
    uint64_t count = o->recovery.entry_count + 1;
    if (o->options->new_incarnation != NULL) {
        bytes += INCARNATION_STEPS_MAX * (ENTRY_HEADER_BYTES + CONFIGURATION_BYTES_MAX);
        count += INCARNATION_STEPS_MAX;
    }

    while (ring_bytes < bytes || ring_segment_slots(ring_bytes) < count) ring_bytes *= 2;
    return ring_bytes;
}

/* Allocate the ring and the buffers that the threads share. After a failure, storage_close() frees whatever exists. */
static int memory_open(struct opening *o, uint32_t entry_bytes_max)
{
    struct storage *s = o->storage;
    const struct ring_options ring_options = {.bytes = ring_bytes_needed(o),
                                              .entry_bytes_max = entry_bytes_max,
                                              .group = o->options->group,
                                              .member_id = o->options->member_id,
                                              .boot = o->next.boot};
    int rc = ring_open(&ring_options, &s->ring);
    if (rc == LOCKSTEP_EINVAL)
        return opening_refuse(
            o, rc, "a ring of %" PRIu64 " bytes is not a power of two of at least 64KiB; change [limits] ring",
            o->options->ring_bytes);

    /* The most frames that fit between the checkpoint and the newest frame; each takes at least a page. */
    s->from_journal.frame_capacity = journal_span(&s->shape) / FRAME_PAGE_BYTES + 2;
    s->from_journal.frames = calloc(s->from_journal.frame_capacity, sizeof *s->from_journal.frames);
    s->install.bytes = malloc(SNAPSHOT_INSTALL_BYTES_MAX);

    if (rc != 0 || s->from_journal.frames == NULL || s->install.bytes == NULL ||
        !mpsc_open(&s->from_loop.requests, STORAGE_REQUESTS_MAX, sizeof(struct request)))
        return opening_refuse(o, LOCKSTEP_ENOMEM,
                              "no memory for a ring of %" PRIu64 " bytes; free some memory or lower [limits] ring",
                              o->options->ring_bytes);
    return 0;
}

/* Initialize the progress counters of all three threads. At this point the whole recovered log is durable, and no
 * request is outstanding. */
static void counters_start(struct opening *o)
{
    struct storage *s = o->storage;
    struct ring_status ring;
    ring_status_read(s->ring, &ring);
    struct entry_base last = ring_last(s->ring);

    s->loop.submitted_pos = ring.tail;
    s->loop.submitted_last = last.index;
    s->loop.submitted_crc = last.crc;
    s->loop.hard_state = o->recovery.hard_state;
    s->log.hard_state_durable = o->recovery.hard_state;

    s->log.frames_seen = s->log.table.checkpoint.seq;
    storage_frames_poll(s);

    atomic_store(&s->from_journal.durable_pos, ring.tail);
    atomic_store(&s->from_journal.taken_space_bytes, 0);
    atomic_store(&s->from_journal.durable_ticket, 0);
    atomic_store(&s->from_log.stored, s->log.stored_base.index);
    atomic_store(&s->from_loop.commit, s->log.stored_base.index);
    atomic_store(&s->from_log.base_index, s->log.table.base.index);
    atomic_store(&s->from_log.snapshot_bytes, s->log.table.snapshot.bytes);
    atomic_store(&s->from_log.snapshot_ns, s->log.table.snapshot.base.time_ns);
    atomic_store(&s->from_log.snapshot_index, s->log.table.snapshot.base.index);
    atomic_store(&s->from_log.entries_bytes, s->log.table.entries_bytes);
    atomic_store(&s->from_log.reclaimed,
                 journal_lsn(&s->shape, s->log.table.checkpoint.lap, s->log.table.checkpoint.offset));
}

/* Run all steps of a start, and fill o->result. The order of the writes is the one in the table at the top of the
 * file. */
static int open_steps(struct opening *o)
{
    const struct storage_options *options = o->options;
    struct storage *s = o->storage;
    uint32_t entry_bytes_max = (uint32_t)MIN(options->ring_bytes / RING_PER_UNCOMMITTED, options->entry_bytes_max);
    uint32_t run_count = 0;

    /* Establish that the files belong to this member and to each other. Only a first start writes `boot` this early. */
    int rc = check_options(o);
    if (rc == 0) rc = boot_prepare(o);
    if (rc == 0) rc = journal_absent_or_own(o);
    if (rc == 0 && o->boot.boot == 0) rc = boot_store(o, 0);
    if (rc == 0) rc = table_open(o);
    if (rc == 0) rc = configuration_stored(o);
    if (rc == 0 && s->configuration_count != 0)
        rc = ring_check(o, s->configurations[0].configuration.uncommitted_bytes_max);
    if (rc != 0) return rc;

    if (!o->has_table) table_bootstrap(o);
    storage_space_measure(s);

    /* An existing journal never shrinks, even if a smaller size is configured. */
    s->shape = journal_shape(MAX(options->journal_bytes, s->log.table.shape.bytes), entry_bytes_max);
    s->shape.frame_bytes_max = MAX(s->shape.frame_bytes_max, s->log.table.shape.frame_bytes_max);

    /* Verify the log in data.mdb, and find the live tail in the journal. Entries before the snapshot's last one serve
     * only other readers, and can be as large as the state. storage_read() verifies them (J7). */
    rc = replacement_adopt(o);
    if (rc == 0) rc = log_patch(o);
    if (rc == 0) rc = log_check(o, s->log.table.snapshot.base.index);
    if (rc == 0) rc = table_last(o);
    if (rc == 0) rc = journal_find(o);
    if (rc == 0) rc = opening_replay_with_fallback(o);
    if (rc == 0) rc = opening_check_truncation(o);
    if (rc == 0 && o->restarts_log) rc = replacement_restart_log(o);
    if (rc == 0) rc = recovered_runs(o, &run_count);
    if (rc == 0) rc = memory_open(o, entry_bytes_max);
    if (rc != 0) return rc;

    /* Load the tail and finish the checks. The start is recorded only after all of them have passed, so that a
     * rejected directory stays as it was (J14). */
    ring_start(s->ring, &s->log.stored_base);
    rc = ring_fill(o, entry_bytes_max);
    if (rc == 0) rc = opening_check_level(o, opening_newest_level(o));
    if (rc == 0) rc = opening_check_age(o);
    if (rc == 0) rc = snapshots_check(o);
    if (rc == 0 && options->new_incarnation != NULL) rc = incarnation_begin(o, &run_count);
    if (rc == 0) rc = table_shrink(o);
    if (rc == 0) rc = journal_reserve(o);
    if (rc == 0 && o->boot.boot != o->next.boot) rc = boot_store(o, o->has_table ? s->log.table.boot : 0);
    if (rc != 0) return rc;

    /* Rewrite the tail, and then switch to the new frames atomically (J3). */
    journal_start(&s->journal.file, &s->shape, &o->recovery.end, o->boot.boot);
    if (options->level == DURABILITY_LEVEL_FSYNC) s->disk->bypass_cache(s->journal.file.file);
    rc = opening_relocate(o); /* flushed at every durability level, because data.mdb will rely on these frames */
    s->journal.file.unflushed = options->level != DURABILITY_LEVEL_FSYNC;
    if (rc == 0) rc = replacement_publish(o);

    /* Commit twice, so that both of LMDB's meta pages name this start. A flipped bit can make LMDB choose the older
     * meta page. If that page named the previous start, the directory would be rejected (J3). */
    if (rc == 0) rc = boot_commit(o);
    if (rc == 0) rc = boot_commit(o);

    /* Old snapshot files may be removed only now that the state record is final. */
    if (rc == 0) rc = snapshots_recover(o);
    o->next.host_boot = o->host_boot;
    o->next.truncated = false;
    if (rc == 0) rc = boot_store(o, o->boot.boot); /* last: from now on, a crash of the host can lose promises */
    if (rc != 0) return rc;

    s->shared.boot = o->boot;
    s->tables.format_level = o->boot.format_level;
    s->promise_ns = options->promise_ns;
    counters_start(o);

    *o->result = (struct storage_recovered){.hard_state = o->recovery.hard_state,
                                            .base = s->log.table.base,
                                            .snapshot = s->log.table.snapshot,
                                            .last = ring_last(s->ring),
                                            .commit = o->recovery.commit,
                                            .stored = s->log.stored_base.index,
                                            .boot = o->boot.boot,
                                            .promise_ns = o->boot.promise_ns,
                                            .runs = s->runs,
                                            .run_count = run_count,
                                            .dropped_entry = o->result->dropped_entry,
                                            .configurations = s->configurations,
                                            .configuration_count = s->configuration_count};
    return 0;
}

/* Allocate a storage and copy the options into it, without opening any file. Returns NULL if out of memory. */
static struct storage *storage_allocate(const struct storage_options *options)
{
    struct storage *s = calloc(1, sizeof *s);
    if (s == NULL) return NULL;

    pthread_mutex_init(&s->shared.newest_lock, NULL);
    pthread_mutex_init(&s->shared.boot_lock, NULL);
    s->kv = options->kv;
    s->disk = options->disk;
    snprintf(s->directory, sizeof s->directory, "%s", options->directory);
    snprintf(s->tables.directory, sizeof s->tables.directory, "%s/" MANIFEST_DIRECTORY, options->directory);
    s->tables.seed = options->random_id;
    s->tables.member_id = options->member_id;
    s->ring_bytes = options->ring_bytes;
    s->group = options->group;
    s->wake = options->wake;
    s->wake_context = options->wake_context;
    s->flush_times = options->flush_times;
    s->from_journal.frame_mean_ns = STORAGE_SLOW_FRAME_NS;
    s->clock_ns = options->clock_ns;
    s->wall_ns = options->wall_ns;
    s->chunk_bytes = options->chunk_bytes != 0 ? options->chunk_bytes : SNAPSHOT_CHUNK_BYTES;
    s->keep_bytes = options->keep_bytes;
    s->keep_ns = options->keep_ns;
    s->keep_more_bytes_at_open = options->keep_more_bytes_at_open;
    lk_assert(s->chunk_bytes <= SNAPSHOT_CHUNK_BYTES_MAX);
    return s;
}

/* Remove the SSTables that interrupted repairs have left, which could fill the disk. Only the state record tells them
 * from those in force, so all files stay if it cannot be read. */
static int receiver_recover_tables(struct storage *s, const struct storage_options *options)
{
    /* No record names the SSTable of an earlier round of this repair, but it may still be used. */
    if (options->replacement != NULL) return storage_tables_recover(s, NULL);

    const struct kv *kv = options->kv;
    struct kv_map *map = NULL;
    struct kv_txn *txn = NULL;
    struct table_state table;
    char why[256];

    int rc = kv->open(kv->context, options->directory, KV_WRITE, options->map_bytes, TABLES, &map, why, sizeof why);
    if (rc == 0) rc = kv->begin_read(map, &txn);
    if (rc == 0) rc = table_state_read(kv, txn, &table);
    if (txn != NULL) kv->abort(txn);
    if (map != NULL) kv->close(map);

    return storage_tables_recover(s, rc == 0 ? &table.manifest : NULL);
}

int storage_receiver_open(const struct storage_options *options, struct storage **ret)
{
    struct storage *s = storage_allocate(options);
    if (s == NULL) return LOCKSTEP_ENOMEM;

    s->install.bytes = malloc(SNAPSHOT_INSTALL_BYTES_MAX);
    int rc = s->install.bytes != NULL ? storage_incoming_recover(s) : LOCKSTEP_ENOMEM;
    if (rc == 0) rc = receiver_recover_tables(s, options);
    if (rc != 0) {
        storage_close(s);
        return rc;
    }
    *ret = s;
    return 0;
}

int storage_open(const struct storage_options *options, struct storage **ret, struct storage_recovered *ret_recovered,
                 char *why, size_t why_capacity)
{
    struct format_levels levels = options->format_levels;
    if (levels.max == 0) levels = (struct format_levels){0, FORMAT_LEVEL_READ_MAX};

    const char *journal_directory =
        options->journal_directory != NULL ? options->journal_directory : options->directory;
    struct opening o = {.options = options,
                        .journal_directory = journal_directory,
                        .levels = levels,
                        .result = ret_recovered,
                        .why = why,
                        .why_capacity = why_capacity};

    if (strlen(options->directory) >= sizeof o.storage->directory)
        return opening_refuse(&o, LOCKSTEP_EINVAL, "its path is too long; choose a shorter one");
    o.storage = storage_allocate(options);
    if (o.storage == NULL) return opening_refuse(&o, LOCKSTEP_ENOMEM, "out of memory; free some memory");

    *ret_recovered = (struct storage_recovered){0};
    int rc = open_steps(&o);
    if (o.txn != NULL) options->kv->abort(o.txn);
    recovery_free(&o.recovery);

    /* After corruption, tell the caller enough to fetch the missing data from other members. */
    if (rc == LOCKSTEP_ECORRUPT) {
        ret_recovered->boot = o.boot.boot;
        ret_recovered->stored = o.storage->log.table.last_index;
        ret_recovered->base = o.storage->log.table.base;
        uint32_t count = o.storage->configuration_count;
        if (count != 0) ret_recovered->members = o.storage->configurations[count - 1];
    } else if (rc != 0) {
        *ret_recovered = (struct storage_recovered){0};
    }

    if (rc != 0) {
        storage_close(o.storage);
        return rc;
    }
    *ret = o.storage;
    return 0;
}

/* With durability "os", flush the journal at shutdown and record a clean stop in `boot`, so that the directory
 * remains usable after the host reboots. If the flush fails, promises may be lost even without a reboot. Clearing
 * host_boot makes the next start treat that like a power loss. */
static void clean_stop_record(struct storage *s)
{
    struct boot boot = s->shared.boot;
    if (!s->journal.file.unflushed || boot.boot == 0 || atomic_load(&s->shared.failed) != 0) return;

    boot.clean = journal_flush(&s->journal.file) == 0;
    if (!boot.clean) boot.host_boot = 0;
    (void)boot_write(s->disk, s->directory, &boot);
}

void storage_close(struct storage *s)
{
    if (s == NULL) return;
    clean_stop_record(s);

    journal_close(&s->journal.file);
    if (s->map != NULL) s->kv->close(s->map);
    mpsc_close(&s->from_loop.requests);
    storage_snapshot_close(s);
    storage_tables_close(s);
    ring_close(s->ring);
    pthread_mutex_destroy(&s->shared.boot_lock);
    pthread_mutex_destroy(&s->shared.newest_lock);

    free(s->install.bytes);
    free(s->from_journal.frames);
    free(s->runs);
    free(s->configurations);
    free(s);
}
