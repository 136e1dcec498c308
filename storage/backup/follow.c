/* SPDX-License-Identifier: Apache-2.0 */
/* follow.c - see follow.h. */
#include "storage/backup/follow.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "lockstep/errors.h"

enum { LOG_PER_SNAPSHOT = 4, REMOVALS_MAX = 256 /* in one call, so that the log does not wait for them */ };
enum { MERGE_PERIOD_S = 300 };                 /* BK7 */
#define SNAPSHOT_WAIT_NS UINT64_C(10000000000) /* before the members are asked again for a newer snapshot */

struct backup_follow {
    struct follow_options options;
    struct follow_point point;
    struct disk_file *lock;
    struct backup_fetch fetch;
    struct archive_folder folder; /* cluster_id 0 = no archive is open */
    struct archive archive;
    struct entry_base cursor; /* the next log file begins after this entry */
    raft_index unbroken;      /* the log has no gap from the entry after this one on */
    uint64_t bytes_since_base, base_again_ns;
    raft_index checked;    /* after the index of the newest base that this process has written or read; 0 = none */
    raft_index merged;     /* the log files up to this entry need no merging */
    bool is_full;          /* a file has found no space since the last expiry */
    bool has_earlier;      /* the directory may have earlier incarnations */
    struct buffer expired; /* paths to remove, in this order; each ends with a zero */
};

__attribute__((format(printf, 3, 4))) static void follow_tell(struct backup_follow *f, enum follow_event event,
                                                              const char *format, ...)
{
    char text[STORAGE_PATH_BYTES_MAX + 512];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    f->options.tell(f->options.context, event, text);
}

static int follow_disk_fail(int rc, const char *path, char *why, size_t why_capacity)
{
    return text_fail(rc, why, why_capacity, "%s: cannot be written: %s; check the folder, its permissions and the disk",
                     path, rc == LOCKSTEP_EINVAL ? "it is no folder, or access is denied" : lockstep_error_text(rc));
}

static int follow_make_folder(const struct disk *disk, const char *path, char *why, size_t why_capacity)
{
    int rc = disk->make_directory(disk->context, path);
    if (rc == 0) rc = storage_name_flush(disk, path);
    return rc == 0 ? 0 : follow_disk_fail(rc, path, why, why_capacity);
}

int backup_follow_open(const struct follow_options *options, struct backup_follow **ret, char *why, size_t why_capacity)
{
    char path[STORAGE_PATH_BYTES_MAX];
    const struct disk *disk = options->disk;
    struct backup_follow *f = calloc(1, sizeof *f);
    if (f == NULL) return text_fail(LOCKSTEP_ENOMEM, why, why_capacity, "out of memory; free some");
    f->options = *options;
    f->fetch = (struct backup_fetch){.client = options->for_log, .is_continuous = !options->is_single};
    buffer_open(&f->expired, SIZE_MAX / 4);
    int rc = follow_make_folder(disk, options->directory, why, why_capacity);
    if (rc != 0) goto fail;
    if (archive_load(&f->archive, disk, options->directory, why, why_capacity) == 0 &&
        buffer_count(&f->archive.bases) + buffer_count(&f->archive.logs) > 0) {
        rc = text_fail(LOCKSTEP_EEXIST, why, why_capacity,
                       "%s: is the folder of one incarnation; name the folder above it", options->directory);
        goto fail;
    }
    rc = storage_path(path, options->directory, "lock");
    if (rc == 0) rc = disk->open(disk->context, path, DISK_CREATE | DISK_LOCK, &f->lock);
    if (rc == 0) {
        *ret = f;
        return 0;
    }
    if (rc == LOCKSTEP_ELOCKED)
        snprintf(why, why_capacity, "%s: is in use by another process; name another folder", options->directory);
    else
        (void)follow_disk_fail(rc, options->directory, why, why_capacity);
fail:
    backup_follow_close(f);
    return rc;
}

void backup_follow_close(struct backup_follow *f)
{
    if (f == NULL) return;
    archive_close(&f->archive);
    buffer_close(&f->expired);
    f->options.disk->close(f->lock);
    free(f);
}

/* The newest base up to this position that can be restored and that the log continues; NULL = there is none. */
static const struct archive_base *follow_base_for(const struct backup_follow *f, log_position position)
{
    for (size_t i = ARCHIVE_COUNT(struct archive_base, f->archive.bases); i-- > 0;) {
        const struct archive_base *base = &ARCHIVE_ITEMS(struct archive_base, f->archive.bases)[i];
        if (base->snapshot.next_position - 1 > position) continue;
        if (base->snapshot.index >= f->unbroken && !archive_base_is_outdated(&f->archive, base)) return base;
    }
    return NULL;
}

static const struct archive_base *follow_base(const struct backup_follow *f)
{
    return follow_base_for(f, UINT64_MAX);
}

uint64_t backup_follow_folder_with(const struct backup_follow *f, uint64_t cluster_id, log_position position)
{
    const bool has_log = f->folder.cluster_id == cluster_id && f->cursor.next_position > position;
    return has_log && follow_base_for(f, position) != NULL ? f->folder.number : 0;
}

void backup_follow_set_point(struct backup_follow *f, struct follow_point point)
{
    f->point = point;
}

bool backup_follow_is_whole(const struct backup_follow *f)
{
    return follow_base(f) != NULL;
}

/* BK5: only a backup that can be restored counts. */
static void follow_report(struct backup_follow *f, char *why, size_t why_capacity)
{
    struct backup_fetch fetch = f->fetch;
    fetch.why = why;
    fetch.why_capacity = why_capacity;
    if (!f->point.is_outdated && follow_base(f) != NULL && f->cursor.index >= fetch.newest &&
        fetch.cluster_id == f->folder.cluster_id)
        backup_fetch_done(&fetch);
}

/* --- opening an archive --- */

/* BK3: a cluster that was made anew, perhaps by mistake, must not let the backups of the old cluster expire. */
static int follow_check_owner(struct backup_follow *f, const struct buffer *folders, const struct backup_head *head)
{
    uint64_t owner = 0;
    int rc = 0;
    for (size_t i = ARCHIVE_COUNT(struct archive_folder, *folders); rc == 0 && owner == 0 && i-- > 0;) {
        struct archive other;
        rc = archive_load(&other, f->options.disk, ARCHIVE_ITEMS(struct archive_folder, *folders)[i].path.text,
                          f->fetch.why, f->fetch.why_capacity);
        if (buffer_count(&other.bases) > 0) owner = ARCHIVE_ITEMS(struct archive_base, other.bases)->first_cluster_id;
        archive_close(&other);
    }
    if (rc != 0 || owner == 0 || owner == head->bootstrap.cluster_id) return rc;
    return text_fail(LOCKSTEP_EEXIST, f->fetch.why, f->fetch.why_capacity,
                     "%s: has the backup of another cluster than this cluster %s; name another folder",
                     f->options.directory, head->bootstrap.cluster);
}

static void follow_begin_after(struct backup_follow *f, const struct backup_head *head)
{
    f->cursor = backup_head_base(head);
    f->unbroken = f->cursor.index;
    f->base_again_ns = 0;
}

/* Remove the strays, and go on after the newest log file that can be read, or else after the newest base.
 * ENOTFOUND: the archive is empty. */
static int follow_resume(struct backup_follow *f)
{
    struct archive *a = &f->archive;
    const struct disk *disk = f->options.disk;
    for (; buffer_count(&a->strays) > 0;
         buffer_consume(&a->strays, strlen((const char *)buffer_bytes(&a->strays)) + 1)) {
        const char *name = (const char *)buffer_bytes(&a->strays);
        char path[STORAGE_PATH_BYTES_MAX];
        if (storage_path(path, a->folder.text, name) != 0) continue;
        if (strchr(name, '.') == NULL) follow_tell(f, FOLLOW_CORRUPT, "%s is corrupt, and is removed", path);
        (void)disk->unlink(disk->context, path);
    }
    for (size_t count; (count = ARCHIVE_COUNT(struct archive_log, a->logs)) > 0;) {
        const struct archive_log *first = ARCHIVE_ITEMS(struct archive_log, a->logs), *log = first + count - 1;
        const struct archive_path path = archive_log_path(a, log);
        int rc = archive_log_read(a, log, &f->cursor, f->fetch.why, f->fetch.why_capacity);
        if (rc != LOCKSTEP_ECORRUPT) {
            while (log > first && log[-1].last + 1 == log->first) log--;
            f->unbroken = log->first - 1;
            return rc == LOCKSTEP_ENOTFOUND ? LOCKSTEP_EIO : rc;
        }
        follow_tell(f, FOLLOW_CORRUPT, "%s is corrupt, and is fetched again", path.text);
        rc = disk->unlink(disk->context, path.text);
        if (rc != 0) return follow_disk_fail(LOCKSTEP_EIO, path.text, f->fetch.why, f->fetch.why_capacity);
        buffer_truncate(&a->logs, (count - 1) * sizeof *log);
    }
    if (buffer_count(&a->bases) == 0) return LOCKSTEP_ENOTFOUND;
    f->cursor = ARCHIVE_ITEMS(struct archive_base, a->bases)[ARCHIVE_COUNT(struct archive_base, a->bases) - 1].snapshot;
    f->unbroken = f->cursor.index;
    return 0;
}

/* Open the archive of the incarnation that has answered. */
static int follow_attach(struct backup_follow *f)
{
    const struct follow_options *o = &f->options;
    char *why = f->fetch.why;
    size_t why_capacity = f->fetch.why_capacity;
    struct backup_head head;
    struct buffer folders;
    struct archive_folder folder = archive_folder_of(o->directory, 1, f->fetch.cluster_id);
    bool is_new = true;
    f->folder.cluster_id = 0;
    int rc = archive_folders(o->disk, o->directory, &folders, why, why_capacity);
    /* A restore takes the last folder. So an incarnation that comes back after another one gets a new folder, too. */
    if (buffer_count(&folders) > 0) {
        const struct archive_folder *last =
            &ARCHIVE_ITEMS(struct archive_folder, folders)[ARCHIVE_COUNT(struct archive_folder, folders) - 1];
        is_new = last->cluster_id != f->fetch.cluster_id;
        folder = archive_folder_of(o->directory, last->number + is_new, f->fetch.cluster_id);
    }
    if (rc == 0 && is_new) rc = backup_fetch_head(&f->fetch, 0, &head);
    if (rc == 0 && is_new && !o->takes_any_cluster) rc = follow_check_owner(f, &folders, &head);
    buffer_close(&folders);
    archive_close(&f->archive);
    if (rc == 0) rc = follow_make_folder(o->disk, folder.path.text, why, why_capacity);
    /* A process that was killed may have left a name that is not durable yet. */
    if (rc == 0 && (rc = o->disk->flush_directory(o->disk->context, folder.path.text)) != 0)
        rc = follow_disk_fail(rc, folder.path.text, why, why_capacity);
    if (rc == 0) rc = archive_load(&f->archive, o->disk, folder.path.text, why, why_capacity);
    if (rc != 0) return rc;
    rc = follow_resume(f);
    if (rc == LOCKSTEP_ENOTFOUND) {
        rc = is_new ? 0 : backup_fetch_head(&f->fetch, 0, &head);
        if (rc == 0) follow_begin_after(f, &head);
        if (rc == 0) f->fetch.newest = MAX(f->fetch.newest, f->cursor.index);
    }
    if (rc != 0) return rc;
    f->folder = folder;
    f->has_earlier = true;
    f->checked = f->merged = 0;
    f->bytes_since_base = f->base_again_ns = 0;
    follow_tell(f, FOLLOW_BEGINS, "copying the log to %s, from position %" PRIu64 " on", folder.path.text,
                f->cursor.next_position);
    return 0;
}

/* --- the log --- */

/* U2: a version's file is durable before the log file that names the version. */
static int follow_store_version(struct backup_follow *f, const uint8_t *entry, const struct entry_header *header)
{
    struct configuration configuration;
    const struct machine_record *record = &configuration.machine;
    struct version_file file;
    if (header->type != ENTRY_CONFIGURATION) return 0;
    int rc = configuration_read(entry + ENTRY_HEADER_BYTES, header->bytes - ENTRY_HEADER_BYTES, &configuration);
    if (rc != 0 || record->newest.index != header->index || record->newest.kind == MACHINE_CHANGE_SKIP) return 0;
    rc = backup_fetch_file(&f->fetch, &record->active.id, &file);
    if (rc != 0) return rc;
    rc = version_file_store(f->options.disk, f->folder.path.text, &file);
    free(file.bytes);
    return rc == 0 ? 0 : follow_disk_fail(rc, f->folder.path.text, f->fetch.why, f->fetch.why_capacity);
}

static int follow_write_log(struct backup_follow *f, raft_index last)
{
    struct archive *a = &f->archive;
    struct entry_base cursor = f->cursor;
    struct entry_header header;
    const uint8_t *entry;
    buffer_clear(&a->entries);
    int rc = backup_fetch_entries(&f->fetch, &cursor, last, ARCHIVE_LOG_BYTES, &a->entries);
    if (buffer_count(&a->entries) == 0) return rc;
    /* The entries before an error are stored, and the next request meets the error again. */
    size_t whole = 0;
    for (size_t at = 0; (entry = archive_entry_next(a, &at, &header)) != NULL; whole = at) {
        rc = follow_store_version(f, entry, &header);
        if (rc != 0) break;
        cursor = entry_base_after(&header);
    }
    if (whole == 0) return rc;
    buffer_truncate(&a->entries, whole);
    rc = archive_log_write(a, f->fetch.why, f->fetch.why_capacity);
    if (rc == LOCKSTEP_EEXIST || rc == LOCKSTEP_ENOTFOUND) { /* the folder is not as this process knows it */
        f->folder.cluster_id = 0;
        rc = LOCKSTEP_EIO;
    }
    if (rc != 0) return rc;
    f->cursor = cursor;
    f->bytes_since_base += buffer_count(&a->entries);
    return 0;
}

/* Fetch the entries from the end of the unbroken log after `start` up to the next file. Returns whether any have come. */
static bool follow_fill_gap(struct backup_follow *f, struct entry_base start)
{
    struct archive *a = &f->archive;
    const struct entry_base end = f->cursor;
    const raft_index reach = archive_reach(a, start.index);
    const struct archive_log *before = archive_log_find(a, reach), *next = ARCHIVE_ITEMS(struct archive_log, a->logs);
    if (reach >= f->unbroken) return false;
    while (next->first <= reach) next++;
    const raft_index last = next->first - 1;
    f->cursor = start;
    int rc = before != NULL ? archive_log_read(a, before, &f->cursor, f->fetch.why, f->fetch.why_capacity) : 0;
    while (rc == 0 && f->cursor.index < last) rc = follow_write_log(f, last);
    bool has_fetched = f->cursor.index > reach;
    f->cursor = end;
    if (has_fetched)
        follow_tell(f, FOLLOW_CORRUPT, "%s lacked the log after entry %" PRIu64 ", which was fetched again",
                    f->folder.path.text, reach);
    return has_fetched;
}

/* Open the archive. If no base follows its newest gap, files may have been lost, and the members may still have their entries. */
static int follow_attach_whole(struct backup_follow *f)
{
    for (;;) {
        struct backup_head head;
        int rc = follow_attach(f);
        if (rc != 0 || follow_base(f) != NULL || buffer_count(&f->archive.logs) == 0) return rc;
        size_t bases = ARCHIVE_COUNT(struct archive_base, f->archive.bases);
        if (bases == 0 && backup_fetch_head(&f->fetch, 0, &head) != 0) return 0;
        if (!follow_fill_gap(f, bases > 0 ? ARCHIVE_ITEMS(struct archive_base, f->archive.bases)[bases - 1].snapshot
                                          : backup_head_base(&head)))
            return 0;
    }
}

/* Go on after a snapshot, which will be the next base. */
static int follow_leap(struct backup_follow *f)
{
    struct backup_head head;
    const log_position lost = f->cursor.next_position;
    int rc = backup_fetch_head(&f->fetch, f->cursor.index + 1, &head);
    if (rc != 0) return rc;
    follow_begin_after(f, &head);
    if (f->cursor.next_position > lost)
        follow_tell(f, FOLLOW_GAP,
                    "gap: the members no longer have the log, or a version that applies it, from position %" PRIu64
                    " on; the backup needs a new base at position %" PRIu64
                    ", and no point between the two can be restored",
                    lost, f->cursor.next_position - 1);
    return 0;
}

int backup_follow_log(struct backup_follow *f, char *why, size_t why_capacity)
{
    f->fetch.why = why;
    f->fetch.why_capacity = why_capacity;
    int rc = backup_fetch_newest(&f->fetch, false);
    if (rc == 0 && f->fetch.cluster_id != f->folder.cluster_id) rc = follow_attach_whole(f);
    if (rc == 0 && f->fetch.newest < f->cursor.index)
        return text_fail(LOCKSTEP_ECORRUPT, why, why_capacity,
                         "the cluster's log ends at entry %" PRIu64 ", and the backup at %" PRIu64
                         ": the cluster has lost committed entries; keep this backup, and begin another one",
                         f->fetch.newest, f->cursor.index);
    while (rc == 0 && f->cursor.index < f->fetch.newest) {
        rc = follow_write_log(f, f->fetch.newest);
        if (rc == LOCKSTEP_EGONE) rc = follow_leap(f);
    }
    if (rc == 0) follow_report(f, why, why_capacity);
    f->is_full |= rc == LOCKSTEP_ENOSPC;
    return rc;
}

/* --- checking a base --- */

static int follow_on_chunk(void *context, const uint8_t *bytes, size_t count)
{
    const struct follow_options *o = context;
    (void)bytes, (void)count;
    return o->meanwhile == NULL || o->meanwhile(o->context) ? 0 : LOCKSTEP_ECLOSED;
}

/* Read a whole base, or only look for its file. A base that is corrupt or gone leaves the archive. The archive's lists may have
 * moved afterwards. */
static bool follow_base_is_good(struct backup_follow *f, struct archive *a, raft_index index, bool reads)
{
    const struct disk *disk = f->options.disk;
    const struct archive_path path = archive_base_path(a, index);
    const struct archive_folder folder = f->folder;
    struct backup_summary summary;
    char why[512];
    bool is_there = true;
    int rc = reads ? backup_read_file(disk, path.text, &(struct backup_sink){&f->options, .chunk = follow_on_chunk},
                                      &summary, why, sizeof why)
                   : disk->exists(disk->context, path.text, &is_there);
    if (folder.number != f->folder.number || folder.cluster_id != f->folder.cluster_id) return false;
    if (rc != LOCKSTEP_ECORRUPT && rc != LOCKSTEP_ENOTFOUND && is_there) return rc == 0;
    follow_tell(f, FOLLOW_CORRUPT, "%s is corrupt or gone, and no longer counts", path.text);
    (void)disk->unlink(disk->context, path.text);
    struct archive_base *bases = ARCHIVE_ITEMS(struct archive_base, a->bases);
    size_t kept = 0;
    for (size_t i = 0; i < ARCHIVE_COUNT(struct archive_base, a->bases); i++)
        if (bases[i].snapshot.index != index) bases[kept++] = bases[i];
    buffer_truncate(&a->bases, kept * sizeof *bases);
    return false;
}

/* --- expiry --- */

static void follow_expire(struct backup_follow *f, const char *path)
{
    (void)buffer_append(&f->expired, path, strlen(path) + 1); /* without memory, the file stays until the next start */
}

/* BK7: let merged files expire: those up to an entry, and those of periods before a time. */
static void follow_expire_merged(struct backup_follow *f, struct archive *a, raft_index index, uint64_t time_s)
{
    const struct archive_log *log;
    while (buffer_count(&a->merged) > 0 && ((log = ARCHIVE_ITEMS(struct archive_log, a->merged))->last <= index ||
                                            log->time_s / MERGE_PERIOD_S + 1 < time_s / MERGE_PERIOD_S)) {
        follow_expire(f, archive_log_path(a, log).text);
        buffer_consume(&a->merged, sizeof *log);
    }
}

/* Let the files expire that a restore from this base on does not need. Bases go first, so that no base is left without its log. */
static void follow_expire_before(struct backup_follow *f, struct archive *a, raft_index index)
{
    const struct archive_base *base;
    const struct archive_log *log;
    while (buffer_count(&a->bases) > 0 &&
           (base = ARCHIVE_ITEMS(struct archive_base, a->bases))->snapshot.index < index) {
        const struct archive_path path = archive_base_path(a, base->snapshot.index);
        follow_tell(f, FOLLOW_EXPIRED, "%s has expired, with its log", path.text);
        follow_expire(f, path.text);
        buffer_consume(&a->bases, sizeof *base);
    }
    follow_expire_merged(f, a, index, 0);
    while (buffer_count(&a->logs) > 0 && (log = ARCHIVE_ITEMS(struct archive_log, a->logs))->last <= index) {
        follow_expire(f, archive_log_path(a, log).text);
        buffer_consume(&a->logs, sizeof *log);
    }
}

static void follow_expire_incarnation(struct backup_follow *f, struct archive *old)
{
    const char *folder = old->folder.text;
    struct version_list versions = {0};
    char path[STORAGE_PATH_BYTES_MAX];
    follow_expire_before(f, old, UINT64_MAX);
    for (size_t at = 0; at < buffer_count(&old->strays);
         at += strlen((const char *)buffer_bytes(&old->strays) + at) + 1)
        if (storage_path(path, folder, (const char *)buffer_bytes(&old->strays) + at) == 0) follow_expire(f, path);
    (void)version_files_list(f->options.disk, folder, &versions);
    for (unsigned i = 0; i < versions.count; i++) (void)version_file_remove(f->options.disk, folder, &versions.ids[i]);
    if (storage_path(path, folder, VERSION_FOLDER) == 0) follow_expire(f, path);
    follow_expire(f, folder);
}

/* BK3: an archive's newest base that is older than `limit_ns` stays with all that follows. It is read before anything else is
 * removed. Returns whether there is such a base, and so no earlier archive is needed. BK8: the newest restore point keeps its base. */
static bool follow_expire_archive(struct backup_follow *f, struct archive *a, uint64_t cluster_id, uint64_t limit_ns,
                                  bool has_earlier)
{
    const bool has_point = f->point.cluster_id == cluster_id;
    for (size_t i = ARCHIVE_COUNT(struct archive_base, a->bases); i-- > 0;) {
        const struct archive_base base = ARCHIVE_ITEMS(struct archive_base, a->bases)[i];
        if (MAX(base.snapshot.time_ns, base.made_ns) > limit_ns || archive_base_is_outdated(a, &base)) continue;
        if (a == &f->archive && base.snapshot.index > f->cursor.index) continue;
        if (has_point && base.snapshot.next_position - 1 > f->point.position) continue;
        if ((i == 0 && !has_earlier) || !follow_base_is_good(f, a, base.snapshot.index, true)) return false;
        follow_expire_before(f, a, base.snapshot.index);
        return has_point || f->point.cluster_id == 0;
    }
    return false;
}

/* BK3: the time is that of both clocks, the local clock and the cluster's. Nothing here needs space on the disk. */
static void follow_find_expired(struct backup_follow *f)
{
    const struct backup_client *client = f->options.for_log;
    const uint64_t now_ns = MIN(client->wall_ns(), MAX(f->cursor.time_ns, f->fetch.time_ns));
    const uint64_t limit_ns = now_ns - MIN(now_ns, f->options.keep_ns);
    const bool is_full = f->is_full, is_attached = f->folder.cluster_id != 0;
    f->is_full = false;
    if (is_attached) follow_expire_merged(f, &f->archive, is_full ? UINT64_MAX : 0, now_ns / 1000000000);
    bool has_kept =
        is_attached && follow_expire_archive(f, &f->archive, f->folder.cluster_id, limit_ns, f->has_earlier);
    if (has_kept ? !f->has_earlier : !is_full) return;
    /* A new incarnation may find the disk full before it has a base. Then the earlier incarnations lose their oldest files. */
    struct buffer folders;
    const bool is_listed = archive_folders(f->options.disk, f->options.directory, &folders, (char[1]){0}, 1) == 0;
    if (has_kept && is_listed) f->has_earlier = false;
    for (size_t i = ARCHIVE_COUNT(struct archive_folder, folders); i-- > 0;) {
        const struct archive_folder *folder = &ARCHIVE_ITEMS(struct archive_folder, folders)[i];
        struct archive earlier;
        if (is_attached && folder->number >= f->folder.number) continue;
        const bool is_loaded = archive_load(&earlier, f->options.disk, folder->path.text, (char[1]){0}, 1) == 0;
        if (is_loaded) follow_expire_merged(f, &earlier, UINT64_MAX, 0);
        if (is_loaded && has_kept) follow_expire_incarnation(f, &earlier);
        if (is_loaded && !has_kept) has_kept = follow_expire_archive(f, &earlier, folder->cluster_id, limit_ns, i > 0);
        archive_close(&earlier);
    }
    buffer_close(&folders);
}

/* --- merging --- */

/* BK7: merge some files of a period that is over. Files that cannot be merged now stay as they are, until the next start. */
static void follow_merge(struct backup_follow *f)
{
    struct archive *a = &f->archive;
    const struct archive_log *logs = ARCHIVE_ITEMS(struct archive_log, a->logs);
    const size_t count = ARCHIVE_COUNT(struct archive_log, a->logs);
    char why[STORAGE_PATH_BYTES_MAX + 256];
    size_t first = count, fitting = 0;
    while (first > 0 && logs[first - 1].last > f->merged) first--;
    for (; fitting < 2; first++) {
        size_t end = first + 1;
        while (end < count && logs[end].first == logs[end - 1].last + 1 &&
               logs[end].time_s / MERGE_PERIOD_S == logs[first].time_s / MERGE_PERIOD_S)
            end++;
        if (end >= count) return;
        fitting = end - first > 1 ? archive_logs_fitting(a, first, end - first) : 1;
        f->merged = logs[first + MAX(fitting, 1) - 1].last;
    }
    if (archive_logs_merge(a, first - 1, fitting, why, sizeof why) == LOCKSTEP_ECORRUPT)
        follow_tell(f, FOLLOW_CORRUPT, "%s", why);
}

/* --- bases --- */

static int follow_fetch_base(struct backup_follow *f, raft_index index_min, char *why, size_t why_capacity)
{
    struct backup_fetch fetch = {f->options.for_bases, !f->options.is_single, why, why_capacity,
                                 .cluster_id = f->folder.cluster_id};
    struct backup_head head;
    struct backup_summary summary;
    int rc = backup_fetch_head(&fetch, index_min, &head);
    if (rc != 0 || fetch.cluster_id != f->folder.cluster_id) return rc;
    const struct archive_path path = archive_base_path(&f->archive, head.last);
    rc = backup_fetch_whole(&fetch, &head, &(struct backup_target){f->options.disk, path.text, NULL}, &summary);
    if (rc != 0 || fetch.cluster_id != f->folder.cluster_id) return rc;
    if (archive_base_add(&f->archive, &head) != 0)
        return text_fail(LOCKSTEP_ENOMEM, why, why_capacity, "out of memory; free some");
    f->bytes_since_base = 0;
    f->checked = head.last + 1;
    follow_tell(f, FOLLOW_BASE, "%s has the state after position %" PRIu64 ", %" PRIu64 " bytes", path.text,
                summary.base.next_position - 1, summary.bytes);
    follow_report(f, why, why_capacity);
    return 0;
}

int backup_follow_tend(struct backup_follow *f, char *why, size_t why_capacity)
{
    const struct follow_options *o = &f->options;
    if (buffer_count(&f->expired) == 0) follow_find_expired(f);
    for (unsigned i = 0; i < REMOVALS_MAX && buffer_count(&f->expired) > 0; i++) {
        const char *path = (const char *)buffer_bytes(&f->expired);
        (void)o->disk->unlink(o->disk->context, path);
        buffer_consume(&f->expired, strlen(path) + 1);
    }
    if (f->folder.cluster_id == 0) return 0;
    follow_merge(f);
    const struct archive_base *base = follow_base(f);
    if (base != NULL) {
        raft_index index = base->snapshot.index;
        if (follow_base_is_good(f, &f->archive, index, f->checked != index + 1)) f->checked = index + 1;
        base = follow_base(f);
    }
    if (f->folder.cluster_id == 0) return 0;
    uint64_t now_ns = o->for_bases->now_ns();
    /* A base from the future counts as old, too. */
    bool is_due = base == NULL || o->for_bases->wall_ns() - base->made_ns >= o->base_every_ns ||
                  f->bytes_since_base >= MAX(o->base_after_bytes, LOG_PER_SNAPSHOT * base->snapshot_bytes);
    if (!is_due || now_ns < f->base_again_ns) return 0;
    size_t count = ARCHIVE_COUNT(struct archive_base, f->archive.bases);
    raft_index newer =
        count > 0 ? ARCHIVE_ITEMS(struct archive_base, f->archive.bases)[count - 1].snapshot.index + 1 : 0;
    bool has_base = base != NULL;
    int rc = follow_fetch_base(f, MAX(newer, f->unbroken), why, why_capacity);
    uint64_t ended_ns = o->for_bases->now_ns();
    f->is_full |= rc == LOCKSTEP_ENOSPC;
    /* A base that cannot be stored must leave disk and members to the log for most of the time. */
    if (rc != 0)
        f->base_again_ns =
            ended_ns + MAX(2 * (ended_ns - now_ns), has_base ? MIN(SNAPSHOT_WAIT_NS, o->base_every_ns) : 0);
    if (rc != LOCKSTEP_EGONE) return rc;
    return has_base
               ? 0
               : text_fail(
                     rc, why, why_capacity,
                     "no member has a snapshot that is new enough yet; the newest log cannot be restored until then");
}
