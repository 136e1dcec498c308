/* SPDX-License-Identifier: Apache-2.0 */
/* open.c - opens a data directory: checks the files, recovers the log, and prepares the storage for new writes.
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
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "storage/advice.h"
#include "storage/directory/boot.h"
#include "storage/directory/incarnation.h"
#include "storage/directory/version_file.h"
#include "storage/log/recovery.h"
#include "storage/state.h"

enum { BOOT_COMMIT_SPACE_BYTES = 256 << 10 }; /* space in data.mdb for the transaction of boot_commit() */
enum { SHRINK_BYTES_MIN = 8 << 20 };
enum { SHRINK_PER_KEPT = 8 }; /* a node keeps a quarter of a snapshot interval, so this is two intervals */

/* The state of storage_open(). */
struct opening {
    const struct storage_options *options;
    const char *journal_directory;
    struct format_levels levels;
    struct storage *storage;
    struct boot boot;         /* the current content of the file `boot` */
    struct boot next;         /* the record to write, which includes this start */
    uint64_t host_boot;       /* changes whenever the host reboots; 0 = not known */
    bool power_lost;          /* the host went down, and written frames that were not flushed may be missing */
    bool has_table;           /* data.mdb holds a state record */
    bool restarts_log;        /* options->replacement ends after data.mdb, and no transaction has stored that yet */
    struct kv_txn *txn;       /* reads data.mdb during the checks; NULL after boot_commit() */
    struct recovery recovery; /* the result of replaying the journal */
    struct storage_recovered *result; /* collects the corruption that the checks find */
    char *why;
    size_t why_capacity;
};

/* Write the error message for the user, and return rc. */
__attribute__((format(printf, 3, 4))) static int opening_refuse(struct opening *o, int rc, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    int count = snprintf(o->why, o->why_capacity, "data directory %s: ", o->options->directory);
    if (count > 0 && (size_t)count < o->why_capacity)
        vsnprintf(o->why + count, o->why_capacity - (size_t)count, format, arguments);
    va_end(arguments);
    return rc;
}

/* Pass on the result of a disk operation. If rc is an error, write a message that begins with `failure`. */
static int opening_check_disk(struct opening *o, int rc, const char *failure)
{
    return rc == 0 ? 0 : opening_refuse(o, rc, "%s: %s; %s", failure, lockstep_error_text(rc), ADVICE_DISK);
}

static int refuse_format(struct opening *o, const char *what, uint32_t version)
{
    return opening_refuse(o, LOCKSTEP_EVERSION, "%s %s", what, format_refusal(version).text);
}

static int opening_check_level(struct opening *o, uint32_t level)
{
    if (format_levels_have(o->levels, level)) return 0;
    return opening_refuse(o, LOCKSTEP_EVERSION, "its cluster %s", format_refusal_by(o->levels, level).text);
}

/* --- boot --------------------------------------------------------------------------------------------------------- */

/* A first start writes `boot` before any other file. If `boot` is missing and another file is there, the directory has
 * lost its promises. */
static int first_start_check(struct opening *o)
{
    static const char *const others[] = {"data.mdb", "journal"};
    for (size_t i = 0; i < sizeof others / sizeof others[0]; i++) {
        int rc = storage_file_absent(o->options->disk, o->options->directory, others[i]);
        if (rc == LOCKSTEP_EEXIST)
            return opening_refuse(o, LOCKSTEP_ECORRUPT,
                                  "the file 'boot' is missing but '%s' exists: acknowledged data was lost; %s",
                                  others[i], ADVICE_LOST);
        if (rc != 0)
            return opening_refuse(o, rc, "cannot check for '%s': %s; %s", others[i], lockstep_error_text(rc),
                                  ADVICE_DISK);
    }
    return 0;
}

int storage_journal_absent(const struct disk *disk, const char *directory, const char *journal_directory, char *why,
                           size_t why_capacity)
{
    int rc = journal_directory != NULL ? storage_file_absent(disk, journal_directory, "journal") : 0;
    if (rc == LOCKSTEP_EEXIST)
        snprintf(why, why_capacity,
                 "%s/journal: already exists, and no log in %s belongs to it; it was not modified: move the journal "
                 "away if it is left over from this node, or set a different journal_dir",
                 journal_directory, directory);
    else if (rc != 0)
        snprintf(why, why_capacity, "cannot check for a journal in %s: %s; check the directory and its permissions",
                 journal_directory, lockstep_error_text(rc));
    return rc;
}

/* Until a first start has completed, every start creates the journal anew, replacing any existing one. Make sure
 * that this cannot destroy the journal of another node, for example one with the same journal_dir. A journal from
 * this directory's own interrupted start is recognized by its id, which is stored in `boot` beforehand. */
static int journal_absent_or_own(struct opening *o)
{
    struct journal journal;
    if (o->boot.stored != 0) return 0;

    int rc = journal_open(&journal, o->options->disk, o->journal_directory, true);
    bool own = rc == LOCKSTEP_ENOTFOUND || (rc == 0 && o->boot.boot != 0 && journal.id == o->boot.journal_id);
    journal_close(&journal);
    if (own) return 0;

    if (rc != 0 && rc != LOCKSTEP_ECORRUPT && rc != LOCKSTEP_EVERSION)
        return opening_refuse(o, rc, "cannot check for a journal in %s: %s; %s", o->journal_directory,
                              lockstep_error_text(rc), ADVICE_DISK);

    /* With a separate journal_dir, the data disk may merely not be mounted yet. EIO lets the start be retried. */
    bool separate_journal = o->journal_directory != o->options->directory;
    return opening_refuse(o, separate_journal ? LOCKSTEP_EIO : LOCKSTEP_ECORRUPT,
                          "this node has no log yet, but there is a journal in %s that it did not create and has not "
                          "modified: mount the data disk, or set a different journal_dir; or, if the journal is left "
                          "over from this node, move it away, and %s",
                          o->journal_directory, ADVICE_LOST);
}

/* Read and validate the file `boot`, and prepare this start's record in o->next. Writes nothing. */
static int boot_prepare(struct opening *o)
{
    const struct storage_options *options = o->options;
    struct boot boot = {0};
    int rc = options->disk->host_boot(options->disk->context, &o->host_boot);
    if (rc != 0 && options->level != DURABILITY_LEVEL_FSYNC)
        return opening_refuse(o, rc,
                              "cannot read the host's boot id (/proc/sys/kernel/random/boot_id): %s; only durability "
                              "\"fsync\" works without it",
                              lockstep_error_text(rc));

    rc = boot_read(options->disk, options->directory, &boot);
    if (rc == LOCKSTEP_ENOTFOUND) {
        rc = first_start_check(o);
        if (rc != 0) return rc;
        boot = (struct boot){.member_id = options->member_id, .journal_id = options->random_id};
    }

    switch (rc) {
    case 0: break;
    case LOCKSTEP_ECORRUPT: return opening_refuse(o, rc, "both copies in its file 'boot' are corrupt; %s", ADVICE_LOST);
    case LOCKSTEP_EVERSION: return refuse_format(o, "its file 'boot'", boot.version);
    default: return opening_check_disk(o, rc, "its file 'boot' cannot be read");
    }

    o->boot = boot;
    if (boot.format_level > o->levels.max) return opening_check_level(o, boot.format_level);

    if (boot.member_id != options->member_id)
        return opening_refuse(o, LOCKSTEP_EFOREIGN,
                              "its file 'boot' belongs to member %016" PRIx64 ", this is %016" PRIx64 "; %s",
                              boot.member_id, options->member_id, ADVICE_LOST);

    /* Without flushes, a host crash can lose votes and acknowledged entries. Such a node must not rejoin as the same
     * member; only a new incarnation may use the remaining data. */
    o->power_lost = boot.stored != 0 && boot_counts_as_wiped(&boot, options->level, o->host_boot);
    if (o->power_lost && options->new_incarnation == NULL)
        return opening_refuse(o, LOCKSTEP_ECORRUPT,
                              "the host restarted without a clean stop of this node: unflushed writes may be lost, so "
                              "the directory counts as wiped; " ADVICE_POWER_LOST);
    if (boot.outdated) return opening_refuse(o, LOCKSTEP_ECORRUPT, "%s", ADVICE_OUTDATED);

    o->next = boot;
    boot_advance(&o->next, options->start_random);

    /* After a power loss, keep the old host_boot until the new incarnation is stored. Otherwise a crash in the
     * middle of `recover` would leave a directory that looks intact, and the node could vote in the old cluster
     * despite its lost promises. */
    if (!o->power_lost) o->next.host_boot = o->host_boot;
    o->next.clean = false;
    o->next.format_level = MAX(boot.format_level, options->format_level);

    /* A leader may still rely on a lease that the previous process granted. If the lease setting was lowered since,
     * keep the longer duration until storage_promise_over() reports that it has passed. */
    o->next.promise_ns = MAX(options->promise_ns, boot.promise_ns);
    return 0;
}

/* Write the file `boot` with this start. `stored`: the start that data.mdb names, or will name. */
static int boot_store(struct opening *o, uint64_t stored)
{
    o->next.stored = stored;
    int rc = boot_write(o->options->disk, o->options->directory, &o->next);
    if (rc != 0) return opening_check_disk(o, rc, "its file 'boot' cannot be written");
    o->boot = o->next;
    return 0;
}

/* --- the log ------------------------------------------------------------------------------------------------------ */

/* Open data.mdb, and check that the state record belongs with this member and the file `boot`. */
static int table_open(struct opening *o)
{
    struct storage *s = o->storage;
    const struct storage_options *options = o->options;

    /* Once a start has completed, a missing data.mdb means lost promises, and must not be silently recreated. */
    enum kv_mode mode = o->boot.stored != 0 ? KV_WRITE : KV_CREATE;
    int rc = options->kv->open(options->kv->context, options->directory, mode, options->map_bytes, TABLES, &s->map,
                               o->why, o->why_capacity);
    if (rc != 0) return rc == LOCKSTEP_ENOTFOUND ? LOCKSTEP_ECORRUPT : rc;

    rc = options->kv->begin_read(s->map, &o->txn);
    if (rc != 0) return opening_check_disk(o, rc, "data.mdb cannot be read");
    rc = table_state_read(options->kv, o->txn, &s->log.table);

    /* An empty data.mdb is expected as long as no start has completed. has_table stays false in that case. */
    if (rc == LOCKSTEP_ENOTFOUND && o->boot.stored == 0) return 0;
    switch (rc) {
    case 0: break;
    case LOCKSTEP_ENOTFOUND:
        return opening_refuse(o, LOCKSTEP_ECORRUPT, "its log was lost: data.mdb is empty; %s", ADVICE_LOST);
    case LOCKSTEP_EVERSION: return refuse_format(o, "the state record in data.mdb", s->log.table.format);
    default:
        return opening_refuse(o, rc, "the state record in data.mdb is corrupt, votes may be lost; %s", ADVICE_LOST);
    }

    if (s->log.table.member_id != options->member_id || s->log.table.group != options->group)
        return opening_refuse(o, LOCKSTEP_EFOREIGN,
                              "data.mdb belongs to member %016" PRIx64 ", group %" PRIu32 ", this is %016" PRIx64
                              ", group %" PRIu32 "; %s",
                              s->log.table.member_id, s->log.table.group, options->member_id, options->group,
                              ADVICE_LOST);

    /* A crash during a start leaves data.mdb at one of these two starts; see the table at the top of the file (J14). */
    if (s->log.table.boot != o->boot.boot && s->log.table.boot != o->boot.stored)
        return opening_refuse(o, LOCKSTEP_ECORRUPT,
                              "data.mdb is from start %" PRIu64 " and the file 'boot' from start %" PRIu64
                              ": " ADVICE_TIMES,
                              boot_counter(s->log.table.boot), boot_counter(o->boot.boot));

    /* The state machine restores the snapshot and then applies the log, so there must be no gap between the two. */
    const struct table_state *table = &s->log.table;
    raft_index snapshot = table->snapshot.base.index;
    if (table->base.index > snapshot || snapshot > table->last_index)
        return opening_refuse(o, LOCKSTEP_ECORRUPT,
                              "data.mdb has compacted its log up to entry %" PRIu64 " and has no snapshot of it; %s",
                              table->base.index, ADVICE_LOST);

    o->has_table = true;
    return 0;
}

/* Read the whole newest snapshot, because the state machine starts from it. This check comes last: if only the snapshot
 * is corrupt, the directory can be repaired (J7). */
static int snapshots_check(struct opening *o)
{
    char name[SNAPSHOT_NAME_BYTES] = "";
    uint32_t version = 0;
    if (!o->has_table) return 0;

    int rc = storage_snapshot_check(o->storage, o->options->replacement != NULL, name, &version);
    o->result->snapshot_corrupt = rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_EIO;
    switch (rc) {
    case 0: return 0;
    case LOCKSTEP_EVERSION: return refuse_format(o, name, version);
    case LOCKSTEP_ECORRUPT: return opening_refuse(o, rc, "%s is corrupt or missing; %s", name, ADVICE_STATE);
    case LOCKSTEP_EIO:
        return opening_refuse(o, LOCKSTEP_ECORRUPT, "%s cannot be read: %s; %s", name, lockstep_error_text(rc),
                              ADVICE_STATE);
    default: return opening_refuse(o, rc, "%s cannot be read: %s; %s", name, lockstep_error_text(rc), ADVICE_DISK);
    }
}

static int snapshots_recover(struct opening *o)
{
    return opening_check_disk(o, storage_snapshot_recover(o->storage),
                              "leftover snapshot files cannot be read or removed");
}

/* Initialize the state record of an empty log for a first start. boot_commit() writes the record later. */
static void table_bootstrap(struct opening *o)
{
    const struct storage_options *options = o->options;
    o->storage->log.table = (struct table_state){.group = options->group,
                                                 .member_id = options->member_id,
                                                 .journal_id = o->boot.journal_id,
                                                 .base = options->bootstrap,
                                                 .last_index = options->bootstrap.index,
                                                 .last_crc = options->bootstrap.crc,
                                                 .checkpoint = journal_bootstrap()};
}

/* Report a range of entries that the caller should fetch from other members. Ranges that do not fit the result are
 * found again by the next attempt to open. */
static void missing_add(struct opening *o, const struct storage_missing *missing)
{
    if (o->result->missing_count < STORAGE_MISSING_MAX) o->result->missing[o->result->missing_count++] = *missing;
}

/* Repair data.mdb with the caller's patches. A patch is an intact copy of an entry that an earlier storage_open()
 * reported as missing. The report included the entry's checksum, taken from the next entry or the state record, so
 * the caller could fetch the right version from any member. */
static int log_patch(struct opening *o)
{
    struct storage *s = o->storage;
    const struct table_state *table = &s->log.table;
    for (uint32_t i = 0; o->has_table && i < o->options->patch_count; i++) {
        const struct storage_patch *patch = &o->options->patches[i];
        const uint8_t *entry = NULL;
        struct entry_header header;
        struct kv_txn *txn = NULL;

        /* Patches for later entries belong to the journal, and opening_replay() uses those. */
        if (patch->index <= table->base.index || patch->index > table->last_index) continue;
        if (table_entry_read(s->kv, o->txn, patch->index, &entry, &header) == 0) continue;

        s->kv->abort(o->txn); /* an open read transaction would keep old pages in use */
        o->txn = NULL;
        int rc = storage_grow(s, patch->bytes);
        if (rc == 0) rc = s->kv->begin_write(s->map, &txn);
        if (rc == 0) rc = s->kv->put(txn, TABLE_ENTRIES, patch->index, patch->entry, patch->bytes);
        rc = table_finish(s->kv, txn, rc);
        if (rc == 0) rc = s->kv->begin_read(s->map, &o->txn);
        if (rc != 0)
            return opening_refuse(o, rc, "entry %" PRIu64 " in data.mdb is corrupt and cannot be repaired: %s; %s",
                                  patch->index, lockstep_error_text(rc), ADVICE_LOST);
    }
    return 0;
}

/* Verify the log down to the entry `first`, newest entry first. Each entry holds the checksum of the previous one, so
 * reading backwards identifies a corrupt or missing entry. The state machine would read the log now anyway.
 * A corrupt entry that the snapshot covers is not needed, and the log then begins after the snapshot (J7). */
static int log_check(struct opening *o, raft_index first)
{
    struct storage *s = o->storage;
    struct table_state *table = &s->log.table;
    uint64_t bytes_after_snapshot = 0;
    struct storage_missing run = {0}; /* the current run of consecutive bad entries; index 0 = none */
    uint32_t expected = table->last_crc;
    raft_index bad = 0; /* the lowest bad entry */

    for (raft_index i = table->last_index; o->has_table && i > table->base.index && i >= first; i--) {
        const uint8_t *entry = NULL;
        struct entry_header header;
        int rc = table_entry_read(s->kv, o->txn, i, &entry, &header);
        if (rc == LOCKSTEP_EVERSION) return refuse_format(o, "an entry in data.mdb", header.version);
        if (rc == LOCKSTEP_EIO || rc == LOCKSTEP_ENOMEM) return opening_check_disk(o, rc, "data.mdb cannot be read");

        /* Below a bad entry the chain is broken and the expected checksum is unknown, so any readable entry ends the
         * run. */
        bool good = rc == 0 && (run.index != 0 || header.header_crc == expected);
        if (good && run.index != 0) missing_add(o, &run);
        if (good) {
            run.index = 0;
            expected = header.previous_crc;
            if (i > table->snapshot.base.index) bytes_after_snapshot += header.bytes;
            continue;
        }

        /* The snapshot already contains the effect of this entry, so no repair is needed. Treat the log as compacted
         * up to the snapshot, which only costs the older entries that were kept for lagging followers. */
        if (i <= table->snapshot.base.index) {
            o->result->dropped_entry = i;
            table->base = table->snapshot.base;
            expected = table->base.crc;
            break;
        }

        bad = i;
        if (run.index == 0) run = (struct storage_missing){.index = i, .crc = expected};
        run.first = i;
    }
    if (o->result->dropped_entry != 0 || o->options->replacement != NULL) table->entries_bytes = bytes_after_snapshot;

    if (run.index != 0) missing_add(o, &run);
    bool reaches_base = o->has_table && first <= table->base.index + 1;
    if (bad == 0 && reaches_base && expected != table->base.crc)
        bad = table->base.index + 1; /* no other record names this entry's checksum */

    if (bad == 0) return 0;
    return opening_refuse(o, LOCKSTEP_ECORRUPT, "entry %" PRIu64 " in data.mdb is corrupt or missing; %s", bad,
                          ADVICE_LOST);
}

/* Set stored_base from the last entry in data.mdb, after checking that the state record names that same entry. The
 * checksum chain alone would not reveal entries that are missing from the end. */
static int table_last(struct opening *o)
{
    struct storage *s = o->storage;
    uint64_t last = 0;
    if (!o->has_table || s->log.table.last_index == s->log.table.base.index) {
        s->log.stored_base = s->log.table.base;
        return 0;
    }

    int rc = s->kv->last(o->txn, TABLE_ENTRIES, &last);
    const uint8_t *entry = NULL;
    struct entry_header header;
    if (rc == 0) rc = table_entry_read(s->kv, o->txn, s->log.table.last_index, &entry, &header);
    if (rc == LOCKSTEP_EVERSION) return refuse_format(o, "an entry in data.mdb", header.version);
    if (rc == LOCKSTEP_EIO) return opening_check_disk(o, rc, "data.mdb cannot be read");

    if (rc != 0 || last != s->log.table.last_index || header.header_crc != s->log.table.last_crc)
        return opening_refuse(o, LOCKSTEP_ECORRUPT, "entry %" PRIu64 " in data.mdb is corrupt or missing; %s",
                              s->log.table.last_index, ADVICE_LOST);

    s->log.stored_base = entry_base_after(&header);
    return 0;
}

/* --- the journal -------------------------------------------------------------------------------------------------- */

/* Open the journal that data.mdb names. A first start creates the journal. */
static int journal_find(struct opening *o)
{
    struct storage *s = o->storage;
    const struct disk *disk = o->options->disk;
    int rc = 0;
    if (!o->has_table && o->journal_directory != o->options->directory)
        rc = storage_name_flush(disk, o->journal_directory);
    if (rc == 0 && !o->has_table) rc = journal_create(disk, o->journal_directory, s->log.table.journal_id);
    if (rc == 0) rc = journal_open(&s->journal.file, disk, o->journal_directory, false);

    /* A new incarnation needs a journal to write to. The replay still finds an empty one truncated. */
    if (rc == 0 && journal_lacks_header(&s->journal.file) && o->options->new_incarnation != NULL) {
        journal_close(&s->journal.file);
        rc = journal_create(disk, o->journal_directory, s->log.table.journal_id);
        if (rc == 0) rc = journal_open(&s->journal.file, disk, o->journal_directory, false);
    }

    switch (rc) {
    case 0: break;
    case LOCKSTEP_ENOTFOUND:
        if (o->journal_directory != o->options->directory)
            return opening_refuse(o, LOCKSTEP_EIO, /* the disk may not be mounted yet */
                                  "there is no journal in %s: mount its disk, or correct journal_dir; if the journal "
                                  "is lost, give the node an empty directory and run member replace",
                                  o->journal_directory);
        return opening_refuse(o, LOCKSTEP_ECORRUPT, "the journal is missing: acknowledged data was lost; %s",
                              ADVICE_LOST);
    case LOCKSTEP_ELOCKED:
        return opening_refuse(o, rc,
                              "its journal in %s is in use by another process, which runs in a copy of this directory; "
                              "stop that process first, and keep only one of the directories",
                              o->journal_directory);
    case LOCKSTEP_ECORRUPT: return opening_refuse(o, rc, "the first page of its journal is corrupt; %s", ADVICE_LOST);
    case LOCKSTEP_EVERSION: return refuse_format(o, "its journal", s->journal.file.version);
    default:
        return opening_refuse(o, rc, "its journal in %s cannot be opened: %s; %s", o->journal_directory,
                              lockstep_error_text(rc), ADVICE_DISK);
    }

    if (s->journal.file.id != s->log.table.journal_id && !journal_lacks_header(&s->journal.file))
        return opening_refuse(o, LOCKSTEP_EFOREIGN,
                              "the journal in %s belongs to another directory; correct journal_dir, or %s",
                              o->journal_directory, ADVICE_LOST);
    return 0;
}

/* Allocate all of the journal's space now, so that the node can still vote and acknowledge entries if the disk fills
 * up later (J8). */
static int journal_reserve(struct opening *o)
{
    struct storage *s = o->storage;
    int rc = s->journal.file.disk->reserve(s->journal.file.file, s->shape.bytes);
    if (rc == 0) return 0;
    return opening_refuse(
        o, rc, "no space for a journal of %" PRIu64 " bytes in %s: %s; free some disk space or lower [storage] journal",
        s->shape.bytes, o->journal_directory, lockstep_error_text(rc));
}

/* Replay the journal's entries that data.mdb lacks. */
static int opening_replay(struct opening *o)
{
    struct storage *s = o->storage;
    if (!o->has_table) {
        o->recovery.end = s->log.table.checkpoint;
        o->recovery.commit = s->log.table.base.index;
        return 0;
    }

    char why[512] = "";
    int rc =
        recovery_replay(&s->journal.file, s->kv, o->txn, &s->log.table, &s->log.stored_base, &o->boot,
                        o->options->patches, o->options->patch_count, o->power_lost, &o->recovery, why, sizeof why);
    if (o->recovery.missing.index != 0) missing_add(o, &o->recovery.missing);
    return rc == 0 ? 0 : opening_refuse(o, rc, "%s", why);
}

/* The replay compares frames with their entries in data.mdb, and log_check() has left out those before the snapshot.
 * Such an entry must not prevent a start. So after a failure, verify them too, and try again if they are dropped. */
static int opening_replay_with_fallback(struct opening *o)
{
    int rc = opening_replay(o);
    if (rc != LOCKSTEP_ECORRUPT || o->result->dropped_entry != 0) return rc;

    int checked = log_check(o, 0);
    if (checked != 0) return checked;
    if (o->result->dropped_entry == 0) return rc;

    o->result->missing_count = 0;
    return opening_replay(o);
}

/* A node with a truncated journal may have lost promises, so only a new incarnation may use its data (J15). */
static int opening_check_truncation(struct opening *o)
{
    if (!o->recovery.truncated) return 0;
    if (o->options->new_incarnation == NULL)
        return opening_refuse(o, LOCKSTEP_ECORRUPT, "its journal was truncated: " ADVICE_TRUNCATED);

    /* This start extends the file, which hides the truncation. Record it in `boot` first. Otherwise a crash in the
     * middle of `recover` would leave a directory that looks intact, and the node could vote in the old cluster. */
    o->next.truncated = true;
    return 0;
}

/* --- configurations ----------------------------------------------------------------------------------------------- */

/* Append an element to s->configurations for the caller to fill. Returns NULL if out of memory. */
static struct storage_configuration *configuration_add(struct storage *s, raft_index index)
{
    struct storage_configuration *more =
        realloc(s->configurations, (s->configuration_count + 1) * sizeof *s->configurations);
    if (more == NULL) return NULL;
    s->configurations = more;
    struct storage_configuration *added = &more[s->configuration_count++];
    added->index = index;
    return added;
}

/* Read the newest configuration in data.mdb. It is committed; configurations of later entries may still be
 * truncated. */
static int configuration_stored(struct opening *o)
{
    struct storage *s = o->storage;
    if (!o->has_table || s->log.table.configuration_index == 0) return 0;

    struct storage_configuration *stored = configuration_add(s, s->log.table.configuration_index);
    if (stored == NULL) return opening_refuse(o, LOCKSTEP_ENOMEM, "out of memory; free some memory");
    int rc = table_configuration_read(s->kv, o->txn, stored->index, &stored->configuration);
    if (rc == 0) return 0;

    const void *value = NULL;
    size_t count = 0;
    if (rc == LOCKSTEP_EVERSION && s->kv->get(o->txn, TABLE_CONFIGURATIONS, stored->index, &value, &count) == 0)
        return refuse_format(o, "a configuration in data.mdb", configuration_unread_version(value));
    return opening_refuse(o, rc, "the configuration of entry %" PRIu64 " in data.mdb is corrupt or missing; %s",
                          stored->index, ADVICE_LOST);
}

/* Return the format level that this build must support to use the directory. The newest configuration counts even if
 * this node does not know it to be committed, because the other members may have committed it (U9). */
static uint32_t opening_newest_level(const struct opening *o)
{
    const struct storage *s = o->storage;
    const uint32_t count = s->configuration_count;
    return MAX(o->next.format_level, count != 0 ? s->configurations[count - 1].configuration.format_level : 0);
}

/* Find the versions of the state machine from the snapshot on. An unreadable configuration is left out, because the
 * code that needs it reports the corruption. */
static void opening_find_versions(const struct opening *o, struct version_needs *ret)
{
    const struct storage *s = o->storage;
    struct storage_configuration next = {.configuration.machine.active.runtime = o->options->bootstrap_runtime};
    *ret = (struct version_needs){.base = s->log.table.snapshot.base.index};

    if (!o->has_table || table_configuration_at(s->kv, o->txn, ret->base, &next) == 0) version_needs_follow(ret, &next);

    next.index = ret->base;
    while (o->has_table && s->kv->seek(o->txn, TABLE_CONFIGURATIONS, next.index + 1, &next.index) == 0 &&
           next.index < s->log.table.configuration_index)
        if (table_configuration_read(s->kv, o->txn, next.index, &next.configuration) == 0)
            version_needs_follow(ret, &next);

    for (uint32_t i = 0; i < s->configuration_count; i++) version_needs_follow(ret, &s->configurations[i]);
}

/* Reject a log that this release cannot continue (U9). An empty log needs nothing, whatever its bootstrap record says:
 * a new member and a restore begin with a later snapshot. */
static int opening_check_age(struct opening *o)
{
    if (ring_last(o->storage->ring).index == 0) return 0;

    struct version_needs versions;
    opening_find_versions(o, &versions);

    const char *reason = version_needs_too_old(&versions, opening_newest_level(o));
    return reason == NULL ? 0 : opening_refuse(o, LOCKSTEP_EVERSION, "its cluster %s", reason);
}

/* --- the ring ----------------------------------------------------------------------------------------------------- */

/* Reject a ring that is smaller than the cluster agreed on. The leader may append entries that such a ring cannot
 * hold, and this node would then fall behind unnoticed (R10). */
static int ring_check(struct opening *o, uint64_t uncommitted_bytes_max)
{
    uint64_t ring_bytes = o->options->ring_bytes, needed = RING_PER_UNCOMMITTED * uncommitted_bytes_max;
    if (ring_bytes >= needed) return 0;
    return opening_refuse(o, LOCKSTEP_EINVAL,
                          "the members of its cluster agreed on rings of at least %s, and limits.ring is %s; set it to "
                          "%s or more: the agreed size cannot be reduced",
                          text_write_bytes(needed).text, text_write_bytes(ring_bytes).text,
                          text_write_bytes(needed).text);
}

/* Load the live entries into the ring, and collect the configurations among them. The replay kept only the location
 * of each entry, so the bytes are read a second time here and must be verified again. */
static int ring_fill(struct opening *o, uint32_t entry_bytes_max)
{
    struct storage *s = o->storage;
    const struct recovery *recovery = &o->recovery;
    for (size_t i = 0; i < recovery->entry_count; i++) {
        const struct recovery_entry *from = &recovery->entries[i];
        struct entry_header header;
        uint8_t *to = NULL;
        size_t count = from->bytes;
        struct entry_base last = ring_last(s->ring);

        int rc = from->bytes <= entry_bytes_max ? ring_claim(s->ring, from->bytes, &to) : LOCKSTEP_EFULL;
        if (rc != 0)
            return opening_refuse(o, LOCKSTEP_EINVAL,
                                  "its journal holds an entry of %" PRIu32 " bytes, too large for a ring of %" PRIu64
                                  "; set [limits] ring to its old, larger size",
                                  from->bytes, s->ring_bytes);

        if (from->patch != NULL)
            memcpy(to, from->patch, from->bytes);
        else
            rc = s->journal.file.disk->pread(s->journal.file.file, to, from->bytes, from->offset, &count);
        if (rc != 0) return opening_check_disk(o, rc, "its journal cannot be read");

        rc = entry_header_read(to, count, &header);
        if (rc == 0) rc = header.header_crc == from->crc ? entry_body_check(to, &header) : LOCKSTEP_ECORRUPT;
        if (rc == 0) rc = entry_chain_check(&last, &header);

        if (rc == 0 && header.type == ENTRY_CONFIGURATION) {
            struct storage_configuration *configuration = configuration_add(s, header.index);
            if (configuration == NULL) return opening_refuse(o, LOCKSTEP_ENOMEM, "out of memory; free some memory");
            rc = configuration_read(to + ENTRY_HEADER_BYTES, header.bytes - ENTRY_HEADER_BYTES,
                                    &configuration->configuration);
            if (rc == LOCKSTEP_EVERSION)
                return refuse_format(o, "a configuration in its journal",
                                     configuration_unread_version(to + ENTRY_HEADER_BYTES));
            if (rc == 0 && ring_check(o, configuration->configuration.uncommitted_bytes_max) != 0)
                return LOCKSTEP_EINVAL;
        }

        if (rc != 0)
            return opening_refuse(o, LOCKSTEP_ECORRUPT, "entry %" PRIu64 " in its journal is corrupt; %s", from->index,
                                  ADVICE_LOST);
        ring_publish(s->ring, &header);
    }
    return 0;
}

/* --- repair from another member's snapshot (J7) ------------------------------------------------------------------- */

/* The replacement is a snapshot that was fetched from another member to repair this directory. Adopt it in the
 * in-memory state record, so that the following checks skip the entries that it covers. The record on disk changes
 * only in boot_commit(), so an interrupted repair loses no vote and no entry. */
static int replacement_adopt(struct opening *o)
{
    struct table_state *table = &o->storage->log.table;
    if (o->options->replacement == NULL) return 0;

    const struct storage_snapshot *snapshot = &o->options->replacement->snapshot;
    if (snapshot->base.index < table->base.index)
        return opening_refuse(o, LOCKSTEP_ECORRUPT, "the snapshot of entry %" PRIu64 " is older than its log; %s",
                              snapshot->base.index, ADVICE_LOST);

    /* If the snapshot ends after data.mdb, move the base only to the last stored entry for now, because the
     * journal's entries continue from there. replacement_restart_log() moves the base the rest of the way after the
     * replay. */
    const struct entry_base last = {.index = table->last_index, .crc = table->last_crc};
    o->restarts_log = snapshot->base.index > last.index;
    table->snapshot = *snapshot;
    table->manifest = o->options->replacement->manifest;
    table->manifest.garbage_ns = snapshot->base.time_ns;
    table->base = o->restarts_log ? last : snapshot->base;
    return 0;
}

/* Make the log in data.mdb begin and end at the snapshot. Called after the journal has been replayed. */
static int replacement_restart_log(struct opening *o)
{
    struct storage *s = o->storage;
    s->log.stored_base = s->log.table.base = s->log.table.snapshot.base;
    s->log.table.last_index = s->log.stored_base.index;
    s->log.table.last_crc = s->log.stored_base.crc;

    const struct storage_install_configuration *from = &o->options->replacement->configuration;
    s->log.table.configuration_index = from->index;
    s->configuration_count = 0;
    if (from->index == 0) return 0;

    struct storage_configuration *added = configuration_add(s, from->index);
    if (added == NULL) return opening_refuse(o, LOCKSTEP_ENOMEM, "out of memory; free some memory");
    if (configuration_read(from->bytes, from->count, &added->configuration) != 0)
        return opening_refuse(o, LOCKSTEP_ECORRUPT, "the received snapshot has a corrupt configuration; %s",
                              ADVICE_LOST);
    return ring_check(o, added->configuration.uncommitted_bytes_max);
}

/* Give the received snapshot its final file name. This must precede boot_commit(), so that the state record never
 * refers to a file that does not exist. */
static int replacement_publish(struct opening *o)
{
    const struct storage *s = o->storage;
    if (o->options->replacement == NULL) return 0;

    int rc = snapshot_file_publish(s->disk, s->directory, SNAPSHOT_NAME_INCOMING, s->log.table.snapshot.base.index);
    return opening_check_disk(o, rc, "the received snapshot cannot be renamed");
}

/* The part of boot_commit()'s transaction that restarts the log at the received snapshot. */
static int replacement_store(struct opening *o, struct kv_txn *txn, struct table_state *next)
{
    const struct kv *kv = o->storage->kv;
    const struct storage_install_configuration *configuration = &o->options->replacement->configuration;
    o->restarts_log = false; /* boot_commit() runs twice */

    int rc = table_runs_trim(kv, txn, next, true);
    if (rc != 0 || configuration->index == 0) return rc;
    return kv->put(txn, TABLE_CONFIGURATIONS, configuration->index, configuration->bytes, configuration->count);
}

/* --- a new incarnation -------------------------------------------------------------------------------------------- */

/* Append a configuration entry to the ring. opening_relocate() makes the entry durable with the rest of the tail. */
static int configuration_append(struct opening *o, const struct configuration *configuration, raft_term term)
{
    struct storage *s = o->storage;
    struct entry_base last = ring_last(s->ring);
    struct storage_configuration *added = configuration_add(s, last.index + 1);
    uint8_t body[CONFIGURATION_BYTES_MAX], *to = NULL;
    if (added == NULL) return opening_refuse(o, LOCKSTEP_ENOMEM, "out of memory; free some memory");
    added->configuration = *configuration;

    uint32_t bytes = configuration_write(configuration, body);
    struct entry_header header = {.type = ENTRY_CONFIGURATION,
                                  .bytes = ENTRY_HEADER_BYTES + bytes,
                                  .index = last.index + 1,
                                  .term = term,
                                  .time_ns = last.time_ns,
                                  .first_position = last.next_position,
                                  .previous_crc = last.crc};

    int rc = ring_claim(s->ring, header.bytes, &to);
    lk_assert(rc == 0); /* memory_open() made space for it */

    memcpy(to + ENTRY_HEADER_BYTES, body, bytes);
    entry_seal(to, &header);
    ring_publish(s->ring, &header);
    o->recovery.entries_bytes += header.bytes;
    return 0;
}

/* Begin a new incarnation with its first configurations. Their entries have a term of their own, as if this node had
 * won an election alone: one above the last entry's term. A higher term that this node heard of belongs to the old
 * incarnation. */
static int incarnation_begin(struct opening *o, uint32_t *run_count)
{
    struct storage *s = o->storage;
    const struct incarnation *incarnation = o->options->new_incarnation;
    struct configuration steps[INCARNATION_STEPS_MAX];

    const struct configuration *newest = &incarnation->bootstrap;
    if (s->configuration_count != 0) newest = &s->configurations[s->configuration_count - 1].configuration;
    uint32_t count = incarnation_steps(incarnation, newest, steps);
    if (count == 0)
        return opening_refuse(o, LOCKSTEP_EFULL,
                              "the cluster has %d voters: there is no capacity to add this node as a voter",
                              RAFT_MEMBERS_MAX);

    struct entry_base last = ring_last(s->ring);
    s->runs[(*run_count)++] = (struct storage_term_run){.first_index = last.index + 1, .term = last.term + 1};
    for (uint32_t i = 0; i < count; i++) {
        int rc = configuration_append(o, &steps[i], last.term + 1);
        if (rc != 0) return rc;
    }

    /* This node is now the only voter, so the whole log is committed. */
    o->recovery.hard_state = (struct storage_hard_state){.term = last.term + 1, .vote = o->options->member_id};
    o->recovery.commit = last.index + count;
    return 0;
}

/* --- this boot ---------------------------------------------------------------------------------------------------- */

/* Rewrite the live tail in frames of this boot, with the hard state in each frame. Writes at least one frame. */
static int opening_relocate(struct opening *o)
{
    struct storage *s = o->storage;
    struct entry_base last = ring_last(s->ring);
    raft_index first = s->log.stored_base.index + 1;

    /* Until boot_commit(), a crash recovers from the old frames. So stop one lap after the old checkpoint. */
    uint64_t checkpoint_lsn = journal_lsn(&s->shape, s->log.table.checkpoint.lap, s->log.table.checkpoint.offset);
    uint64_t limit = checkpoint_lsn + journal_span(&s->shape);

    struct request request = {
        .has_hard_state = true, .hard_state = o->recovery.hard_state, .commit = o->recovery.commit, .relocation = true};
    s->journal.group_now = (struct frame_group){.group = s->log.table.group,
                                                .term = o->recovery.hard_state.term,
                                                .vote = o->recovery.hard_state.vote,
                                                .last_index = last.index,
                                                .last_crc = last.crc,
                                                .commit = o->recovery.commit};

    do {
        if (first <= last.index) {
            request.first = first;
            request.pos = ring_held(s->ring, first).pos;
            request.bytes = (uint32_t)ring_batch(s->ring, first, last.index,
                                                 s->shape.frame_bytes_max - FRAME_HEADER_BYTES_MAX, &request.last);
            request.count = (uint32_t)(request.last - first + 1);
            first = request.last + 1;
        }

        storage_batch_add(s, &request);
        if (journal_end_after(&s->journal.file, FRAME_HEADER_BYTES_MAX + request.bytes + FRAME_PAGE_BYTES) > limit)
            return opening_refuse(o, LOCKSTEP_ENOSPC,
                                  "its journal of %" PRIu64 " bytes has no space for the %" PRIu64
                                  " bytes of live entries; set [storage] journal to a larger size",
                                  s->shape.bytes, o->recovery.entries_bytes);

        int rc = storage_frame_write(s);
        if (rc != 0) return opening_check_disk(o, rc, "its journal cannot be written");
    } while (first <= last.index);
    s->journal.relocation_from_seq = 0;
    return 0;
}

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

/* --- the whole sequence ------------------------------------------------------------------------------------------- */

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

/* Build the term runs of the whole log in s->runs. A run is a sequence of consecutive entries with the same term;
 * the runs give Raft the term of any entry without a disk read. The runs from data.mdb come first, followed by those
 * of the replayed entries. */
static int recovered_runs(struct opening *o, uint32_t *ret_count)
{
    struct storage *s = o->storage;
    const struct recovery *recovery = &o->recovery;
    uint32_t more = (uint32_t)recovery->entry_count + 1; /* + 1 for a new incarnation */
    int rc = table_runs_read(s->kv, o->txn, &s->log.table, more, &s->runs);
    if (rc == LOCKSTEP_ENOMEM) return opening_refuse(o, rc, "out of memory; free some memory");

    /* The newest run must have the term of the last stored entry. */
    uint32_t count = o->restarts_log ? 0 : (uint32_t)s->log.table.run_count;
    raft_index base = s->log.table.base.index;
    raft_term term = count != 0 && rc == 0 ? s->runs[count - 1].term : s->log.table.base.term;
    if (rc != 0 || term != s->log.stored_base.term)
        return opening_refuse(o, LOCKSTEP_ECORRUPT, "the terms of the log in data.mdb are corrupt; %s", ADVICE_LOST);

    /* A stored run may lie partly or wholly in the compacted part of the log. Drop the runs that end at or below the
     * base, and make the first remaining run begin directly after the base. */
    uint32_t gone = 0;
    while (gone < count) {
        raft_index run_last = gone + 1 < count ? s->runs[gone + 1].first_index - 1 : s->log.stored_base.index;
        if (run_last > base) break;
        gone++;
    }
    count -= gone;
    memmove(s->runs, s->runs + gone, count * sizeof *s->runs);
    if (count != 0 && s->runs[0].first_index <= base) s->runs[0].first_index = base + 1;

    for (size_t i = 0; i < recovery->entry_count; i++) {
        const struct recovery_entry *entry = &recovery->entries[i];
        if (count != 0 && s->runs[count - 1].term == entry->term) continue;
        s->runs[count++] = (struct storage_term_run){.first_index = entry->index, .term = entry->term};
    }

    *ret_count = count;
    return 0;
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

int storage_promise_over(struct storage *s)
{
    pthread_mutex_lock(&s->shared.boot_lock);
    s->shared.boot.promise_ns = s->promise_ns;
    int rc = boot_write(s->disk, s->directory, &s->shared.boot);
    pthread_mutex_unlock(&s->shared.boot_lock);
    return rc;
}

void storage_format_level_raise(struct storage *s, uint32_t level)
{
    if (level <= s->shared.boot.format_level) return;

    pthread_mutex_lock(&s->shared.boot_lock);
    s->shared.boot.format_level = level;
    (void)boot_write(s->disk, s->directory, &s->shared.boot); /* after an error, a start finds the level in the log */
    pthread_mutex_unlock(&s->shared.boot_lock);

    s->tables.format_level = level;
}

bool storage_knows_start(const struct storage *s, uint64_t start)
{
    return boot_knows(&s->shared.boot, start);
}

void storage_fail_as_stale_copy(struct storage *s, bool for_good)
{
    pthread_mutex_lock(&s->shared.boot_lock);
    bool must_write = for_good && !s->shared.boot.outdated;
    s->shared.boot.outdated |= for_good;
    if (must_write)
        (void)boot_write(s->disk, s->directory, &s->shared.boot); /* on error, the members will report it again */
    pthread_mutex_unlock(&s->shared.boot_lock);
    storage_fail(s, LOCKSTEP_ECORRUPT, ADVICE_OUTDATED);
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
