/* SPDX-License-Identifier: Apache-2.0 */
/* restore.c - prepares a data directory for `lockstep backup restore` and `lockstep recover`.
 *
 * Both commands begin a new incarnation: a cluster that continues the old log, but has a new id and this node as its
 * only member. The new id keeps surviving members of the old cluster from talking to the new one.
 *
 * A recovery uses the log that the node already has. A restore first rebuilds the log from a backup, by passing the
 * backup's parts to a builder, which runs the normal storage code without threads. */
#include "storage/backup/restore.h"

#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "storage/backup/time_file.h"
#include "storage/budget.h"
#include "storage/directory/builder.h"
#include "storage/directory/incarnation_files.h"
#include "storage/snapshot/file.h"
#include "storage/snapshot/tables.h"

/* Complete the caller's storage options with the values that a running node would take from its identity. */
static struct storage_options storage_of(const struct restore_options *options, const struct identity *identity)
{
    struct storage_options storage = options->storage;
    storage.member_id = identity->member_id;
    storage.random_id = options->random_id;
    storage.start_random = (uint32_t)options->cluster_id; /* cluster_id is random and used only once */
    storage.level = (enum durability_level)identity->bootstrap.configuration.level;
    storage.bootstrap = bootstrap_record_base(&identity->bootstrap);
    storage.uncommitted_bytes_max = identity->bootstrap.configuration.uncommitted_bytes_max;
    storage.format_level = identity_format_level(identity);
    storage.bootstrap_runtime = identity->bootstrap.configuration.machine.active.runtime;
    return storage;
}

/* Begin the new incarnation in a directory that holds the old log. storage_open() does the work: it appends the
 * configurations that make this node the only member, and commits them atomically. */
static int restore_begin(const struct restore_options *options, const struct identity *identity,
                         struct restore_result *ret, char *why, size_t why_capacity)
{
    /* The file must exist before the incarnation does, or a crash could leave one that skips its probation (I8). */
    const char *directory = options->storage.directory;
    int rc = incarnation_file_create(options->storage.disk, directory, INCARNATION_PROBATION, options->cluster_id, "");

    /* The old incarnation's backups must not show in the status of the new one, which has none. */
    if (rc == 0) rc = storage_file_remove(options->storage.disk, directory, BACKUP_TIME_FILE_NAME);
    if (rc == 0) rc = storage_file_remove(options->storage.disk, directory, BACKUP_MARK);
    if (rc != 0)
        return text_fail(rc, why, why_capacity, "data directory %s: cannot be written: %s; check the disk", directory,
                         lockstep_error_text(rc));

    const struct configuration *joined = &identity->joined.configuration;
    struct incarnation incarnation = {.cluster_id = options->cluster_id,
                                      .member = {.id = identity->member_id, .role = CONFIGURATION_VOTER},
                                      .number_before = joined->incarnation,
                                      .time_ns = MAX(options->time_ns, joined->incarnation_ns + 1),
                                      .bootstrap = identity->bootstrap.configuration};
    snprintf(incarnation.member.name, sizeof incarnation.member.name, "%s", options->node);
    snprintf(incarnation.member.client, sizeof incarnation.member.client, "%s", options->client);
    snprintf(incarnation.member.peer, sizeof incarnation.member.peer, "%s", options->peer);

    struct storage_options storage = storage_of(options, identity);
    struct builder *builder = NULL;
    storage.new_incarnation = &incarnation;
    rc = builder_open(&storage, &builder, why, why_capacity);
    if (rc != 0) return rc;

    const struct storage_recovered *recovered = builder_recovered(builder);
    *ret = (struct restore_result){.bootstrap = identity->bootstrap,
                                   .member_id = identity->member_id,
                                   .configuration = recovered->configurations[recovered->configuration_count - 1],
                                   .last = recovered->last};

    /* So far, the file `boot` has only the level of the bootstrap, which `config check` could take for too old. */
    storage_format_level_raise(builder_storage(builder), ret->configuration.configuration.format_level);

    /* The new incarnation has begun. If a full disk keeps entries out of data.mdb, they stay in the journal, and the
     * node stores them later. */
    (void)builder_finish(builder);
    builder_close(builder);
    return 0;
}

/* --- restore ------------------------------------------------------------------------------------------------------ */

struct restoring {
    const struct restore_options *options;
    struct builder *builder;
    struct identity identity;
    struct storage_snapshot snapshot;
    struct manifest manifest;                           /* of the snapshot's pairs */
    struct storage_install_configuration configuration; /* at the snapshot */
    uint64_t sstable_bytes, log_bytes;                  /* of the snapshot's pairs; of the entries after it */
    bool is_disk_too_small;
    char *why;
    size_t why_capacity;
};

/* A node whose SSTables only just fit would start, but could never compact them. Deleting data would then take the rest
 * of its disk, instead of freeing any (J11). */
static int restore_check_space(struct restoring *r, const struct backup_head *head)
{
    const struct storage_options *o = &r->options->storage;
    uint64_t free_bytes, size_bytes;
    if (!head->has_pairs || o->disk->space(o->disk->context, o->directory, &free_bytes, &size_bytes) != 0) return 0;

    r->sstable_bytes = sstable_estimate_bytes(lsm_totals_sum(&head->pairs));
    const uint64_t journal_bytes = o->journal_directory == NULL ? o->journal_bytes : 0;
    const uint64_t needed_bytes = budget_minimum_bytes(r->sstable_bytes) + journal_bytes;
    if (free_bytes >= needed_bytes) return 0;

    r->is_disk_too_small = true;
    return text_fail(LOCKSTEP_ENOSPC, r->why, r->why_capacity,
                     "data directory %s: the disk has %s free, but this state needs at least %s to be compacted, so "
                     "nothing was restored; free some space or use a larger disk, and repeat the command",
                     o->directory, text_about_bytes(free_bytes).text, text_about_bytes(needed_bytes).text);
}

/* The space that the finished directory lacks if every command in its log adds to the state. The commands may as well
 * overwrite each other, and only the state machine knows, so this is no reason to reject a restore. */
static uint64_t restore_missing_bytes(const struct restoring *r)
{
    const struct storage_options *o = &r->options->storage;
    uint64_t free_bytes, size_bytes;
    if (o->disk->space(o->disk->context, o->directory, &free_bytes, &size_bytes) != 0) return 0;

    const uint64_t needed_bytes = budget_minimum_bytes(r->sstable_bytes + r->log_bytes) - r->sstable_bytes;
    return needed_bytes > free_bytes ? needed_bytes - free_bytes : 0;
}

/* Create the empty storage. This has to wait for the backup's head, which holds the cluster's settings. */
static int take_head(void *context, const struct backup_head *head)
{
    struct restoring *r = context;
    int rc = restore_check_space(r, head);
    if (rc != 0) return rc;

    /* Keep the bootstrap record, which the log builds on. Only the cluster's name may change. */
    r->identity.bootstrap = head->bootstrap;
    memset(r->identity.bootstrap.cluster, 0, sizeof r->identity.bootstrap.cluster);
    snprintf(r->identity.bootstrap.cluster, sizeof r->identity.bootstrap.cluster, "%s", r->options->cluster);

    r->snapshot = head->snapshot;
    struct storage_options storage = storage_of(r->options, &r->identity);
    r->configuration.index = head->configuration.index;
    if (head->configuration.index != 0) {
        storage.uncommitted_bytes_max = head->configuration.configuration.uncommitted_bytes_max;
        r->configuration.count = configuration_write(&head->configuration.configuration, r->configuration.bytes);
    }

    return builder_open(&storage, &r->builder, r->why, r->why_capacity);
}

/* Pass on a builder's result, with the builder's message after an error. */
static int restore_builder_result(struct restoring *r, int rc)
{
    if (rc != 0) snprintf(r->why, r->why_capacity, "%s", builder_why(r->builder));
    return rc;
}

static int restore_name_table(void *context, struct sstable_target *ret)
{
    struct restoring *r = context;
    int rc = storage_table_new(builder_storage(r->builder), ret);
    if (rc == 0) return 0;

    return text_fail(rc, r->why, r->why_capacity, "data directory %s: an SSTable cannot be created: %s; check the disk",
                     r->options->storage.directory, lockstep_error_text(rc));
}

static void restore_take_table(void *context, const struct manifest *manifest)
{
    struct restoring *r = context;
    r->manifest = *manifest;
}

static int restore_take_chunk(void *context, const uint8_t *bytes, size_t count)
{
    struct restoring *r = context;
    return restore_builder_result(r, builder_snapshot(r->builder, &r->snapshot, bytes, count));
}

static int take_snapshot_end(void *context)
{
    struct restoring *r = context;
    if (r->manifest.count > 0) storage_incoming_manifest_set(builder_storage(r->builder), &r->manifest);
    return restore_builder_result(r, builder_install(r->builder, &r->snapshot, &r->configuration));
}

static int restore_take_entry(void *context, const uint8_t *entry, const struct entry_header *header)
{
    struct restoring *r = context;
    r->log_bytes += header->bytes;
    return restore_builder_result(r, builder_entry(r->builder, entry, header));
}

static int restore_take_file(void *context, const struct version_file *file)
{
    struct restoring *r = context;
    const struct storage_options *storage = &r->options->storage;
    int rc = version_file_store(storage->disk, storage->directory, file);
    if (rc != 0)
        snprintf(r->why, r->why_capacity,
                 "data directory %s: version %.12s of the state machine cannot be stored: %s; check the disk",
                 storage->directory, version_hex(&file->id).text, lockstep_error_text(rc));
    return rc;
}

/* Create the node's journal directory, which does not exist yet on a new host. Its parent is deliberately not
 * created, because a missing parent may mean that the disk is not mounted; see server_run(). */
static int journal_directory_make(const struct storage_options *storage, char *why, size_t why_capacity)
{
    if (storage->journal_directory == NULL) return 0;

    int rc = storage->disk->make_directory(storage->disk->context, storage->journal_directory);
    if (rc != 0)
        snprintf(why, why_capacity, "journal directory %s: cannot be created: %s; create its parent directory",
                 storage->journal_directory, lockstep_error_text(rc));
    return rc;
}

/* Returns whether the file is gone. */
static bool restore_remove(const struct disk *disk, const char *directory, const char *name)
{
    char path[STORAGE_PATH_BYTES_MAX];
    int rc = storage_path(path, directory, name);
    if (rc == 0) rc = disk->unlink(disk->context, path);
    return rc == 0 || rc == LOCKSTEP_ENOTFOUND;
}

/* Remove the log and the state that a failed restore has written, so that their space is free and the command can be
 * repeated. identity_claim() has checked that the directory had no log. Returns false if files remain. */
static bool restore_undo(const struct restoring *r)
{
    const struct storage_options *o = &r->options->storage;
    const char *journal_directory = o->journal_directory != NULL ? o->journal_directory : o->directory;
    char snapshot[SNAPSHOT_NAME_BYTES], table[sizeof MANIFEST_DIRECTORY + SSTABLE_NAME_BYTES] = MANIFEST_DIRECTORY "/";
    snapshot_file_name(snapshot, r->snapshot.base.index);
    sstable_name(table + strlen(table), r->manifest.tables[0].id);

    const struct incarnation_file_name probation = incarnation_file_name(INCARNATION_PROBATION, r->options->cluster_id);
    const char *const names[] = {"identity", table,  snapshot,      SNAPSHOT_NAME_INCOMING,
                                 "data.mdb", "boot", probation.text};
    for (size_t i = 0; i < sizeof names / sizeof names[0]; i++)
        if (!restore_remove(o->disk, o->directory, names[i])) return false;
    return restore_remove(o->disk, journal_directory, "journal");
}

int restore_from_backup(const struct restore_options *options, struct backup_plan *backup, struct restore_result *ret,
                        char *why, size_t why_capacity)
{
    const struct disk *disk = options->storage.disk;
    struct identity_directory *directory = NULL;
    struct restoring r = {.options = options, .why = why, .why_capacity = why_capacity};
    const struct backup_sink sink = {.context = &r,
                                     .head = take_head,
                                     .chunk = restore_take_chunk,
                                     .snapshot_end = take_snapshot_end,
                                     .entry = restore_take_entry,
                                     .file = restore_take_file,
                                     .table = restore_name_table,
                                     .table_end = restore_take_table};
    lk_assert(options->random_id != 0 && options->cluster_id != 0);

    int rc =
        storage_journal_absent(disk, options->storage.directory, options->storage.journal_directory, why, why_capacity);
    if (rc == 0) rc = journal_directory_make(&options->storage, why, why_capacity);
    if (rc == 0) rc = identity_claim(disk, options->storage.directory, &directory, why, why_capacity);
    if (rc != 0) return rc;

    /* First rebuild the old log as it was. */
    r.identity = (struct identity){.member_id = options->random_id, .state = IDENTITY_COMPLETE};
    snprintf(r.identity.name, sizeof r.identity.name, "%s", options->node);
    rc = backup_plan_read(backup, &sink, why, why_capacity);
    if (rc == 0) rc = restore_builder_result(&r, builder_finish(r.builder));
    builder_close(r.builder);

    /* Then reopen the storage as a new incarnation. The identity is written last, so that no node can start from a
     * partly restored directory. */
    if (rc == 0) rc = restore_begin(options, &r.identity, ret, why, why_capacity);
    if (rc == 0) {
        /* The bootstrap record names members of the old cluster. This member was admitted by the new configuration. */
        r.identity.joined = ret->configuration;
        rc = identity_store(directory, &r.identity);
        if (rc != 0)
            snprintf(why, why_capacity, "data directory %s: its identity cannot be stored: %s; check the disk",
                     options->storage.directory, lockstep_error_text(rc));
    }

    if (rc == 0) ret->missing_bytes = restore_missing_bytes(&r);

    /* Whichever file found no space, the remedy is the same. */
    if (rc == LOCKSTEP_ENOSPC && !r.is_disk_too_small)
        snprintf(why, why_capacity,
                 "data directory %s: the disk is full, so nothing was restored; free some space for the journal of %s, "
                 "the state and the log, and repeat the command",
                 options->storage.directory, text_about_bytes(options->storage.journal_bytes).text);
    if (rc != 0 && !restore_undo(&r))
        text_append(why, why_capacity, ". Delete the unfinished %s before you try again", options->storage.directory);
    identity_close(directory);
    return rc;
}

/* --- recover ------------------------------------------------------------------------------------------------------ */

int restore_from_survivor(const struct restore_options *options, struct restore_result *ret, char *why,
                          size_t why_capacity)
{
    const char *path = options->storage.directory;
    struct identity_directory *directory;
    struct identity identity;
    int rc = identity_open(options->storage.disk, path, options->node, options->random_id, &directory, &identity, why,
                           why_capacity);
    if (rc != 0) return rc;

    if (identity.state != IDENTITY_COMPLETE)
        rc = text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                       "data directory %s: the node was never part of a cluster; start it normally", path);
    if (rc == 0) rc = restore_begin(options, &identity, ret, why, why_capacity);

    identity_close(directory);
    return rc;
}
