/* SPDX-License-Identifier: Apache-2.0 */
/* scans.c - reads whole SSTables in the background: to check them, and to fill the page cache after a start.
 * Thread: the one that takes snapshots. Neither scan pins its files, because a deleted file needs no scan. */
#include "lockstep/errors.h"
#include "storage/state.h"

#define SCRUB_INTERVAL_NS (UINT64_C(7) * 24 * 3600 * 1000000000)

/* --- checking --- */

/* A state without garbage, or without spare disk space, is never compacted fully. Corruption in unread values would
 * then accumulate, until no member has an intact copy to transfer. The wall clock decides, so that a node that restarts
 * every day is checked, too. */
void storage_tables_scrub_if_due(struct storage *s, uint64_t wall_ns)
{
    struct storage_tables *t = &s->tables;
    if (s->snapshots.scrub_ns == 0) s->snapshots.scrub_ns = wall_ns;
    if (!storage_period_has_changed(s, SCRUB_INTERVAL_NS, s->snapshots.scrub_ns, wall_ns)) return;
    s->snapshots.scrub_ns = wall_ns;

    pthread_mutex_lock(&s->shared.newest_lock);
    for (size_t i = 0; i < t->newest.count; i++) storage_table_find(s, t->newest.tables[i].id)->awaits_scrub = true;
    pthread_mutex_unlock(&s->shared.newest_lock);
}

/* The id is 0 if no file is suspect. */
static struct sstable_info scan_find_suspect(struct storage *s)
{
    struct sstable_info suspect = {0};

    pthread_mutex_lock(&s->shared.newest_lock);
    for (size_t i = 0; i < s->tables.file_count; i++)
        if (s->tables.files[i].health == TABLE_SUSPECT) suspect = s->tables.files[i].info;
    pthread_mutex_unlock(&s->shared.newest_lock);

    return suspect;
}

/* The oldest file in force that awaits the periodic check. The id is 0 if there is none. */
static struct sstable_info scan_find_unscrubbed(struct storage *s)
{
    const struct manifest *m = &s->tables.newest;
    struct sstable_info oldest = {0};

    pthread_mutex_lock(&s->shared.newest_lock);
    for (size_t i = 0; i < m->count && oldest.id == 0; i++)
        if (storage_table_find(s, m->tables[i].id)->awaits_scrub) oldest = m->tables[i];
    pthread_mutex_unlock(&s->shared.newest_lock);

    return oldest;
}

static void scan_note_scrubbed(struct storage *s, uint64_t id)
{
    pthread_mutex_lock(&s->shared.newest_lock);
    struct table_file *file = storage_table_find(s, id);
    if (file != NULL) file->awaits_scrub = false;
    pthread_mutex_unlock(&s->shared.newest_lock);
}

/* Every second, the inaccessible files are tried again in the order of their ids. The id is 0 if none is due. */
static struct sstable_info scan_next_inaccessible(struct storage *s, uint64_t now_ns)
{
    struct storage_tables *t = &s->tables;
    struct sstable_info next = {0};
    if (now_ns < s->snapshots.reopen_ns) return next;

    pthread_mutex_lock(&s->shared.newest_lock);
    for (size_t i = 0; i < t->file_count; i++) {
        const struct table_file *file = &t->files[i];
        if (file->health != TABLE_INACCESSIBLE || file->info.id <= s->snapshots.reopened_id) continue;
        if (next.id == 0 || file->info.id < next.id) next = file->info;
    }
    pthread_mutex_unlock(&s->shared.newest_lock);

    s->snapshots.reopened_id = next.id;
    if (next.id == 0) s->snapshots.reopen_ns = now_ns + STORAGE_STALL_RETRY_NS;
    return next;
}

static void scan_end_check(struct table_check *check)
{
    sstable_close(check->table);
    *check = (struct table_check){0};
}

/* The file to check in this step. The id is 0 if there is none. */
static struct sstable_info scan_choose_check(struct storage *s, uint64_t now_ns)
{
    struct table_check *check = &s->snapshots.check;
    if (check->table != NULL && !check->is_scrub) return *sstable_about(check->table);

    struct sstable_info info = scan_find_suspect(s);
    if (info.id == 0 && check->table == NULL) info = scan_next_inaccessible(s, now_ns);

    const bool is_scrub = info.id == 0;
    if (is_scrub) info = scan_find_unscrubbed(s);

    /* A periodic check gives way to a suspect. It also ends when its file is replaced, to release the disk space. */
    if (check->table != NULL && (!is_scrub || info.id != sstable_about(check->table)->id)) scan_end_check(check);
    check->is_scrub = is_scrub;
    return info;
}

bool storage_tables_check_step(struct storage *s, uint64_t now_ns)
{
    struct table_check *check = &s->snapshots.check;
    const struct sstable_info info = scan_choose_check(s, now_ns);
    if (info.id == 0) return false;

    /* A periodic check must read the disk, and must not evict the keys that are in use. A suspect is read as its
     * readers see it. */
    const bool is_scrub = check->is_scrub;
    const enum sstable_access access = is_scrub ? SSTABLE_UNCACHED : SSTABLE_BUFFERED;

    int rc = 0;
    if (check->table == NULL) rc = sstable_open(s->disk, s->tables.directory, &info, access, &check->table);
    if (rc == 0) rc = sstable_check(check->table, &check->position, SNAPSHOT_CHUNK_BYTES);
    if (rc == 0 && check->position != SSTABLE_CHECKED) return true;

    scan_end_check(check);
    if (rc == LOCKSTEP_ENOMEM) return false; /* the file is tried again */

    scan_note_scrubbed(s, info.id);
    if (rc == 0 && is_scrub) return true; /* a reader may just have found the file suspect */

    const bool is_inaccessible = rc == LOCKSTEP_ENOTFOUND || rc == LOCKSTEP_EINVAL;
    const enum table_health failure = is_inaccessible ? TABLE_INACCESSIBLE : TABLE_CORRUPT;
    storage_table_set_health(s, info.id, rc == 0 ? TABLE_TRUSTED : failure);
    return true;
}

/* --- reading ahead --- */

/* Open the next extent of the current visit. false = the visit is over, or the file has been compacted.
 * Every lookup reads the hash indexes, so those come first. Newer tables have the keys that were used last. */
static bool scan_open_extent(struct storage *s, struct table_read_ahead *ahead)
{
    const uint64_t count = ahead->manifest.count;
    const struct sstable_info *info = &ahead->manifest.tables[count - 1 - ahead->visit % count];
    uint64_t offset = 0, bytes = info->file_bytes;
    bool has_extent = ahead->extent == 0;

    if (ahead->visit < count) {
        struct sstable *table = NULL;
        int rc = sstable_open(s->disk, s->tables.directory, info, SSTABLE_BUFFERED, &table);
        has_extent = rc == 0 && sstable_index_extent(table, ahead->extent, &offset, &bytes);
        sstable_close(table);
    }

    char name[SSTABLE_NAME_BYTES], path[STORAGE_PATH_BYTES_MAX];
    sstable_name(name, info->id);
    if (!has_extent || storage_path(path, s->tables.directory, name) != 0) return false;

    ahead->extent++;
    ahead->offset = offset;
    ahead->end = offset + bytes;
    return s->disk->open(s->disk->context, path, DISK_READ_ONLY, &ahead->file) == 0;
}

void storage_tables_cache_is_cold(struct storage *s)
{
    s->tables.is_cache_cold = true;
    s->wake(s->wake_context, STORAGE_SNAPSHOTS);
}

/* Another program, or a kernel that reclaims idle memory, can evict the SSTables at any time. One sequential pass
 * brings them back much sooner than a page fault for every key. If they do not all fit, it would only evict the pages
 * that are in use. */
static void scan_begin_again(struct storage *s, uint64_t cache_bytes)
{
    pthread_mutex_lock(&s->shared.newest_lock);
    const struct manifest manifest = s->tables.newest;
    pthread_mutex_unlock(&s->shared.newest_lock);

    if (storage_manifest_bytes(&manifest) <= cache_bytes)
        s->snapshots.ahead = (struct table_read_ahead){.manifest = manifest};
}

bool storage_tables_read_ahead_step(struct storage *s, uint64_t cache_bytes)
{
    struct table_read_ahead *ahead = &s->snapshots.ahead;
    if (ahead->file == NULL) {
        const bool is_over = ahead->visit == 2 * ahead->manifest.count || ahead->read_bytes >= cache_bytes;
        if (is_over) {
            if (!atomic_exchange(&s->tables.is_cache_cold, false)) return false;

            scan_begin_again(s, cache_bytes);
            return true;
        }
        if (scan_open_extent(s, ahead)) return true;

        ahead->visit++;
        ahead->extent = 0;
        return true;
    }

    /* Unlike advice to the kernel, a read waits for the disk. So the state machine's reads meet no long queue. */
    uint8_t ignored[SNAPSHOT_CHUNK_BYTES];
    const size_t wanted = MIN(sizeof ignored, ahead->end - ahead->offset);
    size_t count;
    int rc = s->disk->pread(ahead->file, ignored, wanted, ahead->offset, &count);
    ahead->offset += wanted;
    ahead->read_bytes += wanted;

    if (rc != 0 || ahead->offset == ahead->end || ahead->read_bytes >= cache_bytes) {
        s->disk->close(ahead->file);
        ahead->file = NULL;
    }
    return true;
}
