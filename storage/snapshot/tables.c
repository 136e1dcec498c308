/* SPDX-License-Identifier: Apache-2.0 */
/* tables.c - counts the references to each SSTable, and deletes the files that have none.
 * Thread: any. newest_lock protects the list of files, and is never held during a disk operation.
 *
 * The references are not stored. A file is durable before a manifest names it, and the manifest in force holds a
 * reference until a transaction has replaced it. So a start can remove every file that this manifest lacks (DK4). */
#include <stdlib.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "storage/lsm/batch.h"
#include "storage/state.h"

int storage_file_error(struct storage *s, int rc)
{
    if (rc == 0 || rc == LOCKSTEP_ENOSPC || rc == LOCKSTEP_ENOMEM || rc == LOCKSTEP_EPROTO) return rc;

    if (rc == LOCKSTEP_EINVAL)
        storage_fail(s, LOCKSTEP_EIO,
                     "a snapshot file or an SSTable may not be written: check the owner and the permissions of the "
                     "data directory's contents, and that the disk is not read-only, then start again");
    else
        storage_fail(
            s, LOCKSTEP_EIO,
            "a snapshot file could not be written, flushed, renamed or removed: replace the disk, then start again");
    s->wake(s->wake_context, STORAGE_LOOP);
    return LOCKSTEP_EIO;
}

uint64_t storage_free_bytes(const struct storage *s)
{
    uint64_t free_bytes, size_bytes;
    return s->disk->space(s->disk->context, s->directory, &free_bytes, &size_bytes) == 0 ? free_bytes : UINT64_MAX;
}

uint64_t storage_wall_ns(const struct storage *s)
{
    return s->wall_ns != NULL ? s->wall_ns(s->wake_context) : 0;
}

bool storage_period_has_changed(const struct storage *s, uint64_t length_ns, uint64_t then_ns, uint64_t now_ns)
{
    if (length_ns == 0) return false;

    /* The offset is a fraction of the period, and spreads similar ids as well as random ones. */
    const uint64_t golden_ratio = 0x9e3779b97f4a7c15;
    const uint64_t fraction = s->tables.member_id * golden_ratio >> 48;
    const uint64_t offset_ns = (length_ns >> 16) * fraction;

    return (then_ns + offset_ns) / length_ns != (now_ns + offset_ns) / length_ns;
}

/* --- files --- */

struct table_file *storage_table_find(const struct storage *s, uint64_t id)
{
    for (size_t i = 0; i < s->tables.file_count; i++)
        if (s->tables.files[i].info.id == id) return &s->tables.files[i];
    return NULL;
}

static int table_file_add(struct storage *s, uint64_t id, uint32_t references)
{
    struct storage_tables *t = &s->tables;

    pthread_mutex_lock(&s->shared.newest_lock);
    struct table_file *files = realloc(t->files, (t->file_count + 1) * sizeof *files);
    if (files != NULL) {
        files[t->file_count++] = (struct table_file){.info.id = id, .references = references};
        t->files = files;
        t->is_used = true;
    }
    pthread_mutex_unlock(&s->shared.newest_lock);

    return files != NULL ? 0 : LOCKSTEP_ENOMEM;
}

/* Deleting a large file takes long, so that is left to a background thread. */
static void table_file_release(struct storage *s, uint64_t id)
{
    struct table_file *file = storage_table_find(s, id);
    lk_assert(file != NULL && file->references > 0);

    file->references--;
    if (file->references == 0 && !s->tables.is_closing) s->wake(s->wake_context, STORAGE_SNAPSHOTS);
}

int storage_tables_make_directory(struct storage *s)
{
    return s->disk->make_directory(s->disk->context, s->tables.directory);
}

uint64_t storage_generation_new(struct storage *s)
{
    return ++s->tables.last_id;
}

int storage_table_new(struct storage *s, struct sstable_target *ret)
{
    const uint64_t id = storage_generation_new(s);
    int rc = storage_tables_make_directory(s);
    if (rc == 0) rc = s->disk->flush_directory(s->disk->context, s->directory);
    if (rc == 0) rc = table_file_add(s, id, 1);
    if (rc != 0) return rc;

    *ret = (struct sstable_target){.disk = s->disk,
                                   .directory = s->tables.directory,
                                   .id = id,
                                   .seed = s->tables.seed,
                                   .is_tiny = s->chunk_bytes < SNAPSHOT_CHUNK_BYTES,
                                   .format_level = s->tables.format_level};
    return 0;
}

void storage_table_release(struct storage *s, uint64_t id)
{
    if (id == 0) return;

    pthread_mutex_lock(&s->shared.newest_lock);
    table_file_release(s, id);
    pthread_mutex_unlock(&s->shared.newest_lock);
}

bool storage_tables_delete_step(struct storage *s)
{
    struct storage_tables *t = &s->tables;
    uint64_t id = 0;
    struct lsm_import *abandoned = NULL;

    pthread_mutex_lock(&s->shared.newest_lock);
    for (size_t i = 0; i < t->file_count && id == 0; i++) {
        if (t->files[i].references > 0) continue;
        id = t->files[i].info.id;
        abandoned = t->files[i].abandoned;
    }
    pthread_mutex_unlock(&s->shared.newest_lock);

    /* After a failed transaction, the state record on the disk may name either manifest. */
    if (id == 0 || s->shared.failed != 0) return false;

    lsm_import_close(abandoned);
    (void)storage_file_error(s, sstable_remove(s->disk, t->directory, id));

    /* Deleting takes a while, and the disk budget counts the file until then. */
    pthread_mutex_lock(&s->shared.newest_lock);
    struct table_file *file = storage_table_find(s, id);
    *file = t->files[--t->file_count];
    pthread_mutex_unlock(&s->shared.newest_lock);
    return true;
}

void storage_table_set_health(struct storage *s, uint64_t id, enum table_health health)
{
    pthread_mutex_lock(&s->shared.newest_lock);
    struct table_file *file = storage_table_find(s, id);
    if (file != NULL && file->health != TABLE_CORRUPT) {
        const bool is_known_to_be_worse = health == TABLE_SUSPECT && file->health == TABLE_INACCESSIBLE;
        if (!is_known_to_be_worse) file->health = health;
    }
    pthread_mutex_unlock(&s->shared.newest_lock);

    s->wake(s->wake_context, STORAGE_LOOP);
}

void storage_tables_suspect(struct storage *s, uint64_t id)
{
    pthread_mutex_lock(&s->shared.newest_lock);
    const bool suspects_all = storage_table_find(s, id) == NULL;
    for (size_t i = 0; i < s->tables.newest.count; i++) {
        struct table_file *file = storage_table_find(s, s->tables.newest.tables[i].id);
        if (file->health == TABLE_TRUSTED && (suspects_all || file->info.id == id)) file->health = TABLE_SUSPECT;
    }
    pthread_mutex_unlock(&s->shared.newest_lock);

    s->wake(s->wake_context, STORAGE_SNAPSHOTS);
}

/* --- manifests --- */

void storage_manifest_replace_locked(struct storage *s, struct manifest *pin, const struct manifest *by)
{
    for (size_t i = 0; by != NULL && i < by->count; i++) {
        struct table_file *file = storage_table_find(s, by->tables[i].id);
        lk_assert(file != NULL);
        file->info = by->tables[i];
        file->references++;
    }

    for (size_t i = 0; i < pin->count; i++) table_file_release(s, pin->tables[i].id);
    *pin = by != NULL ? *by : (struct manifest){0};
}

void storage_manifest_replace(struct storage *s, struct manifest *pin, const struct manifest *by)
{
    pthread_mutex_lock(&s->shared.newest_lock);
    storage_manifest_replace_locked(s, pin, by);
    pthread_mutex_unlock(&s->shared.newest_lock);
}

uint64_t storage_manifest_bytes(const struct manifest *manifest)
{
    uint64_t bytes = 0;
    for (size_t i = 0; i < manifest->count; i++) bytes += manifest->tables[i].file_bytes;
    return bytes;
}

void storage_manifest_newest(struct storage *s, struct manifest *ret)
{
    ret->count = 0;
    storage_manifest_replace(s, ret, &s->tables.newest);
}

int storage_manifest_of(struct storage *s, enum storage_which which, const struct storage_snapshot *snapshot,
                        struct manifest *ret)
{
    const struct manifest *const manifests[] = {[STORAGE_SNAPSHOT_NEWEST] = &s->tables.newest,
                                                [STORAGE_SNAPSHOT_INCOMING] = &s->tables.incoming,
                                                [STORAGE_SNAPSHOT_WRITTEN] = &s->tables.taken};
    ret->count = 0;

    pthread_mutex_lock(&s->shared.newest_lock);
    const bool is_gone = which == STORAGE_SNAPSHOT_NEWEST && !snapshot_same(snapshot, &s->shared.newest);
    if (!is_gone) storage_manifest_replace_locked(s, ret, manifests[which]);
    pthread_mutex_unlock(&s->shared.newest_lock);

    return is_gone ? LOCKSTEP_EGONE : 0;
}

struct lsm_tables storage_tables_of(const struct storage *s, const struct manifest *manifest)
{
    return (struct lsm_tables){s->disk, s->tables.directory, manifest->tables, manifest->count};
}

void storage_incoming_manifest_set(struct storage *s, const struct manifest *manifest)
{
    lk_assert(manifest->count == 1);

    struct manifest incoming = *manifest;
    incoming.generation = storage_generation_new(s);
    storage_manifest_replace(s, &s->tables.incoming, &incoming);
    storage_table_release(s, incoming.tables[0].id);
}

bool storage_incoming_manifest(struct storage *s, struct manifest *ret)
{
    pthread_mutex_lock(&s->shared.newest_lock);
    *ret = s->tables.incoming;
    pthread_mutex_unlock(&s->shared.newest_lock);

    return ret->count != 0;
}

void storage_tables_status_read(const struct storage *s, struct storage_tables_status *ret)
{
    const struct storage_tables *t = &s->tables;
    pthread_mutex_t *lock = (pthread_mutex_t *)(uintptr_t)&s->shared.newest_lock;

    pthread_mutex_lock(lock);
    *ret = t->counts;
    ret->count = t->newest.count;
    ret->state_bytes = lsm_totals_sum(&t->newest.state).bytes;
    for (size_t i = 0; i < t->file_count; i++) ret->disk_bytes += t->files[i].info.file_bytes;

    for (const struct sstable_info *table = t->newest.tables; table < t->newest.tables + t->newest.count; table++) {
        ret->bytes += table->file_bytes;

        const enum table_health health = storage_table_find(s, table->id)->health;
        if (health == TABLE_CORRUPT || health == TABLE_INACCESSIBLE) {
            ret->corrupt_id = table->id;
            ret->is_inaccessible = health == TABLE_INACCESSIBLE;
        }
    }

    const bool awaits_space = t->flush_lacks_space && t->compacts_fully;
    ret->delays_flushes = ret->backlog_steps > 0 || ret->count == MANIFEST_TABLES_MAX || awaits_space;
    pthread_mutex_unlock(lock);
}

/* --- opening and closing --- */

struct table_listing {
    struct storage *storage;
    bool adds_files;
    int error;
};

static void table_listing_add(struct table_listing *listing, uint64_t id)
{
    struct storage *s = listing->storage;
    if (id > s->tables.last_id) s->tables.last_id = id;

    if (listing->adds_files && listing->error == 0 && storage_table_find(s, id) == NULL)
        listing->error = table_file_add(s, id, 0);
}

static void table_listing_visit(void *context, const char *name)
{
    uint64_t id;
    if (sstable_name_id(name, &id) && id != 0) table_listing_add(context, id);
}

int storage_tables_recover(struct storage *s, const struct manifest *manifest)
{
    struct storage_tables *t = &s->tables;
    struct table_listing listing = {.storage = s, .adds_files = manifest != NULL};
    t->last_id = manifest != NULL ? manifest->generation : 0;

    int rc = s->disk->list(s->disk->context, t->directory, table_listing_visit, &listing);
    if (rc != 0 && rc != LOCKSTEP_ENOTFOUND) return rc;
    if (manifest == NULL) return 0;

    /* A missing file does not prevent the start. The node can still vote, and repairs the file like a corrupt one. */
    for (size_t i = 0; i < manifest->count; i++) table_listing_add(&listing, manifest->tables[i].id);
    if (listing.error != 0) return listing.error;

    storage_manifest_replace(s, &t->newest, manifest);
    s->snapshots.ahead.manifest = *manifest;
    while (storage_tables_delete_step(s)) continue;
    return s->shared.failed;
}

void storage_tables_stop(struct storage *s)
{
    s->tables.is_closing = true;
}

void storage_tables_close(struct storage *s)
{
    struct storage_tables *t = &s->tables;
    for (unsigned i = 0; i < s->snapshots.compaction_count; i++) lsm_compaction_close(s->snapshots.compactions[i].work);
    sstable_writer_close(s->snapshots.flush.writer);
    sstable_close(s->snapshots.check.table);
    s->disk->close(s->snapshots.ahead.file);
    for (size_t i = 0; i < t->file_count; i++) lsm_import_close(t->files[i].abandoned);
    free(t->files);
}
