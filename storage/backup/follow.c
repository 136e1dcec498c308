/* SPDX-License-Identifier: Apache-2.0 */
/* follow.c - keeps a continuous backup up to date, for `lockstep backup follow`.
 *
 * The caller alternates between two jobs. backup_follow_log() copies newly committed entries into log files; one such
 * call is a round. backup_follow_maintain() removes expired files, merges small log files, and occasionally fetches a
 * new base, which is a snapshot for a restore to start from.
 *
 * A point in the log can be restored if there is a base before it and no gap in between. A gap arises when the members
 * compact entries before they are copied. Copying then continues after a member's snapshot, and a new base is due.
 *
 * Each incarnation of the cluster has its own archive (archive.c). This module is "attached" to the archive that it
 * writes, and switches when the cluster id changes.
 *
 * Fetching or verifying a base can take a long time, so callbacks run backup_follow_log() in the middle of those
 * operations. Afterwards, the lists of files may have changed, and so may the archive itself.
 *
 * The rules BK1 to BK10 are in cli/README.md. */
#include "storage/backup/follow.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "lockstep/errors.h"
#include "storage/backup/incarnation_order.h"
#include "storage/backup/plan.h"

enum {
    LOG_PER_SNAPSHOT = 4, /* log growth alone makes a base due no sooner than at this multiple of the snapshot's size */
    DISK_PER_RECENT_LOG = 2, /* a base is recent until its log is half as large as the disk */
    REMOVALS_MAX = 256,      /* per call, so that removals do not delay copying the log */
    MERGE_PERIOD_S = 300,    /* the log files of one such period are merged into one (BK7) */
};

#define SNAPSHOT_WAIT_NS UINT64_C(10000000000) /* before the members are asked again for a newer snapshot */
#define URGENT_WAIT_NS   UINT64_C(1000000000)  /* the same while the log waits for a base */

struct backup_follow {
    struct follow_options options;
    struct follow_point point;
    struct disk_file *lock;
    struct backup_fetch fetch;
    struct archive_folder folder; /* cluster_id 0 = no archive is open */
    struct archive archive;
    uint64_t writer;          /* in the names of log files */
    struct entry_base cursor; /* the next log file begins after this entry */
    raft_index unbroken;      /* the log after this index, up to the cursor, has no gap or other known fault */
    uint64_t bytes_since_base;
    uint64_t base_again_ns; /* after a failure, no base is fetched before this time */
    raft_index checked;     /* 1 + the index of the newest base that this process has written or verified; 0 = none */
    raft_index merged;      /* the log files up to this entry need no merging */
    bool is_full;           /* a write has run out of space since the last expiry */
    bool needs_base;        /* the log waits, because the remaining space is for a new base */
    bool base_is_too_large; /* that base did not fit, so the log may use the space */
    uint64_t others_end_ns; /* the earliest end of another incarnation; 0 = not known, UINT64_MAX = there is none */
    struct buffer expired;  /* paths to remove, in this order; each ends with a zero */
};

__attribute__((format(printf, 3, 4))) static void follow_notify(struct backup_follow *f, enum follow_event event,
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
    return text_fail(rc, why, why_capacity,
                     "%s: cannot be written: %s; check the directory, its permissions and the disk", path,
                     rc == LOCKSTEP_EINVAL ? "it is not a directory, or access is denied" : lockstep_error_text(rc));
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
    if (f == NULL) return text_fail(LOCKSTEP_ENOMEM, why, why_capacity, "out of memory; free some memory");
    f->options = *options;
    f->fetch = (struct backup_fetch){.client = options->for_log, .is_continuous = !options->is_single};
    buffer_open(&f->expired, SIZE_MAX / 4);

    int rc = follow_make_folder(disk, options->directory, why, why_capacity);
    if (rc != 0) goto fail;

    /* Backup files directly in this directory mean that the user named one level too deep. */
    if (archive_load(&f->archive, disk, options->directory, why, why_capacity) == 0 &&
        buffer_count(&f->archive.bases) + buffer_count(&f->archive.logs) > 0) {
        rc = text_fail(LOCKSTEP_EEXIST, why, why_capacity,
                       "%s: is the directory of one incarnation; specify its parent directory", options->directory);
        goto fail;
    }

    rc = storage_path(path, options->directory, "lock");
    if (rc == 0) rc = disk->open(disk->context, path, DISK_CREATE | DISK_LOCK, &f->lock);
    if (rc == 0) {
        *ret = f;
        return 0;
    }

    if (rc == LOCKSTEP_ELOCKED)
        snprintf(why, why_capacity, "%s: is in use by another process; stop that process, or wait until it has exited",
                 options->directory);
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

/* Return the newest base from which `position` can be restored, or NULL. Only bases after the newest gap count, and
 * only those that this release can restore, and that no later skip or upgrade has invalidated. */
static const struct archive_base *follow_base_for(const struct backup_follow *f, log_position position)
{
    for (size_t i = archive_base_count(&f->archive); i-- > 0;) {
        const struct archive_base *base = &archive_bases(&f->archive)[i];
        if (base->snapshot.next_position - 1 > position || base->has_old_runtime) continue;
        if (base->snapshot.index >= f->unbroken && !archive_base_is_outdated(&f->archive, base)) return base;
    }
    return NULL;
}

/* Return the base from which the end of the copied log would be restored, or NULL if a new base is needed. */
static const struct archive_base *follow_base(const struct backup_follow *f)
{
    return follow_base_for(f, UINT64_MAX);
}

bool backup_follow_has(const struct backup_follow *f, uint64_t cluster_id, log_position position)
{
    const bool has_log = f->folder.cluster_id == cluster_id && f->cursor.next_position > position;
    return has_log && follow_base_for(f, position) != NULL;
}

void backup_follow_set_point(struct backup_follow *f, struct follow_point point)
{
    f->point = point;
}

bool backup_follow_is_whole(const struct backup_follow *f)
{
    return follow_base(f) != NULL;
}

/* Tell the cluster that the backup is up to date, but only if the backup can be restored. */
static void follow_report(struct backup_follow *f, char *why, size_t why_capacity)
{
    struct backup_fetch fetch = f->fetch;
    fetch.why = why;
    fetch.why_capacity = why_capacity;

    bool is_restorable = !f->point.is_outdated && follow_base(f) != NULL;
    bool is_current = f->cursor.index >= fetch.newest && fetch.cluster_id == f->folder.cluster_id;
    if (is_restorable && is_current) backup_fetch_done(&fetch);
}

/* --- opening an archive --- */

/* Reject a directory that has backups, but none of this cluster. A cluster that was bootstrapped again, perhaps by
 * mistake, must not expire the backups of the old one (BK3). */
static int follow_check_owner(struct backup_follow *f, const struct buffer *folders, const struct backup_head *head)
{
    bool has_owner = false, is_ours = false;
    int rc = 0;
    for (size_t i = 0; rc == 0 && !is_ours && i < ARCHIVE_COUNT(struct archive_folder, *folders); i++) {
        struct archive other;
        rc = archive_load(&other, f->options.disk, ARCHIVE_ITEMS(struct archive_folder, *folders)[i].path.text,
                          f->fetch.why, f->fetch.why_capacity);
        if (archive_base_count(&other) > 0) {
            has_owner = true;
            is_ours = archive_bases(&other)->first_cluster_id == head->bootstrap.cluster_id;
        }
        archive_close(&other);
    }

    if (rc != 0 || !has_owner || is_ours) return rc;
    return text_fail(LOCKSTEP_EEXIST, f->fetch.why, f->fetch.why_capacity,
                     "%s: contains the backup of another cluster, not of this cluster %s; specify another directory",
                     f->options.directory, head->bootstrap.cluster);
}

/* Before continuing an archive whose newest base this release cannot restore, check that the cluster has a
 * better snapshot. Otherwise the directory must stay as it is, for the release that has written it. EVERSION. */
static int follow_check_cluster_age(struct backup_follow *f, const struct archive_folder *folder)
{
    struct archive archive;
    const int rc = archive_load(&archive, f->options.disk, folder->path.text, f->fetch.why, f->fetch.why_capacity);
    const size_t count = archive_base_count(&archive);
    const bool is_too_old = count > 0 && archive_bases(&archive)[count - 1].has_old_runtime;
    archive_close(&archive);

    struct backup_head head;
    return rc == 0 && is_too_old ? backup_fetch_head(&f->fetch, 0, &head) : rc;
}

/* Keep release 0.4 from restoring any incarnation in the directory, because it would miss the newest files. */
static int follow_mark_continued(struct backup_follow *f, const struct buffer *folders)
{
    int rc = 0;
    for (size_t i = 0; rc == 0 && i < ARCHIVE_COUNT(struct archive_folder, *folders); i++)
        rc = archive_mark_continued(f->options.disk, &ARCHIVE_ITEMS(struct archive_folder, *folders)[i], f->fetch.why,
                                    f->fetch.why_capacity);
    return rc;
}

/* Continue copying the log after the snapshot that `head` describes. Nothing after that point can be restored
 * without a new base, so cancel any back-off for fetching one. */
static void follow_begin_after(struct backup_follow *f, const struct backup_head *head)
{
    f->cursor = backup_head_base(head);
    f->unbroken = f->cursor.index;
    f->base_again_ns = 0;
}

/* Remove unfinished files and corrupt bases. */
static void follow_remove_strays(struct backup_follow *f)
{
    struct archive *a = &f->archive;
    const struct disk *disk = f->options.disk;

    while (buffer_count(&a->strays) > 0) {
        const struct archive_stray *stray = ARCHIVE_ITEMS(struct archive_stray, a->strays);
        const struct archive_path path = archive_stray_path(a, stray);
        const bool is_unfinished = strchr(stray->name, '.') != NULL;

        if (!is_unfinished) follow_notify(f, FOLLOW_CORRUPT, "%s is corrupt, and is removed", path.text);
        (void)disk->unlink(disk->context, path.text);
        buffer_consume(&a->strays, sizeof *stray);
    }
}

/* Set the cursor from the files of an existing archive: after the newest readable log file, or else after the newest
 * base. Corrupt log files at the end are removed, so that their entries are fetched again. Returns ENOTFOUND if the
 * archive is empty. */
static int follow_resume(struct backup_follow *f)
{
    struct archive *a = &f->archive;
    const struct disk *disk = f->options.disk;
    follow_remove_strays(f);

    for (size_t count = archive_log_count(a); count > 0; count--) {
        const struct archive_log *first = archive_logs(a);
        const struct archive_log *log = first + count - 1;
        const struct archive_path path = archive_log_path(a, log);
        int rc = archive_log_read(a, log, &f->cursor, f->fetch.why, f->fetch.why_capacity);
        if (rc != LOCKSTEP_ECORRUPT) {
            /* Walk back to the newest gap. */
            while (log > first && log[-1].last + 1 >= log->first) log--;
            f->unbroken = log->first - 1;
            return rc == LOCKSTEP_ENOTFOUND ? LOCKSTEP_EIO : rc; /* ENOTFOUND would mean "empty" */
        }

        follow_notify(f, FOLLOW_CORRUPT, "%s is corrupt, and is fetched again", path.text);
        rc = disk->unlink(disk->context, path.text);
        if (rc != 0) return follow_disk_fail(LOCKSTEP_EIO, path.text, f->fetch.why, f->fetch.why_capacity);
        buffer_truncate(&a->logs, (count - 1) * sizeof *log);
    }

    if (buffer_count(&a->bases) == 0) return LOCKSTEP_ENOTFOUND;
    f->cursor = archive_bases(a)[archive_base_count(a) - 1].snapshot;
    f->unbroken = f->cursor.index;
    return 0;
}

/* Open or create the archive for the cluster id in f->fetch, and find where to continue. After an error, no archive
 * is attached, and the next round tries again. */
static int follow_attach(struct backup_follow *f)
{
    const struct follow_options *o = &f->options;
    char *why = f->fetch.why;
    size_t why_capacity = f->fetch.why_capacity;
    struct backup_head head;
    struct buffer folders;
    const struct archive_folder folder = archive_folder_of(o->directory, f->fetch.cluster_id);
    const struct archive_folder *existing = NULL;

    f->folder.cluster_id = 0;
    int rc = archive_folders(o->disk, o->directory, &folders, why, why_capacity);
    for (size_t i = 0; i < ARCHIVE_COUNT(struct archive_folder, folders); i++) {
        const struct archive_folder *other = &ARCHIVE_ITEMS(struct archive_folder, folders)[i];
        if (other->cluster_id == folder.cluster_id) existing = other;
    }
    const bool is_new = existing == NULL;

    if (rc == 0 && is_new) rc = backup_fetch_head(&f->fetch, 0, &head);
    if (rc == 0 && is_new && !o->takes_any_cluster) rc = follow_check_owner(f, &folders, &head);
    if (rc == 0 && !is_new) rc = follow_check_cluster_age(f, existing);
    if (rc == 0) rc = follow_mark_continued(f, &folders);
    buffer_close(&folders);

    archive_close(&f->archive);
    if (rc == 0) rc = follow_make_folder(o->disk, folder.path.text, why, why_capacity);
    if (rc != 0) return rc;

    /* A killed process may have renamed a file without flushing the directory. Flush now, before new files build on
     * that one and the cluster is told that it is backed up. */
    rc = o->disk->flush_directory(o->disk->context, folder.path.text);
    if (rc != 0) return follow_disk_fail(rc, folder.path.text, why, why_capacity);

    rc = archive_load(&f->archive, o->disk, folder.path.text, why, why_capacity);
    if (rc != 0) return rc;

    rc = follow_resume(f);
    if (rc == LOCKSTEP_ENOTFOUND) {
        /* An empty archive begins after a member's snapshot. That snapshot may be newer than the index fetched at
         * the start of this round. Raise the index, or the cluster would appear to have lost entries that the backup
         * has. */
        rc = is_new ? 0 : backup_fetch_head(&f->fetch, 0, &head);
        if (rc == 0) follow_begin_after(f, &head);
        if (rc == 0) f->fetch.newest = MAX(f->fetch.newest, f->cursor.index);
    }
    if (rc != 0) return rc;

    f->folder = folder;
    f->writer = o->new_writer();
    f->others_end_ns = 0;
    f->checked = f->merged = 0;
    f->bytes_since_base = f->base_again_ns = 0;

    follow_notify(f, FOLLOW_BEGINS, "copying the log to %s, from position %" PRIu64 " on", folder.path.text,
                  f->cursor.next_position);
    return 0;
}

/* --- the log --- */

/* If the entry is an upgrade, store the plugin. The plugin must be durable before the log file that names it (U2). */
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

static uint64_t follow_base_file_bytes(const struct backup_follow *f, const struct archive_base *base)
{
    const struct disk *disk = f->options.disk;
    struct disk_file *file = NULL;
    uint64_t bytes = 0;
    const struct archive_path path = archive_base_path(&f->archive, base->snapshot.index, base->origin);
    if (disk->open(disk->context, path.text, DISK_READ_ONLY, &file) == 0) (void)disk->size(file, &bytes);
    disk->close(file);
    return bytes;
}

/* Estimate the size of the base that will follow this one. */
static uint64_t follow_next_base_bytes(const struct backup_follow *f, const struct archive_base *base)
{
    uint64_t bytes = follow_base_file_bytes(f, base);

    /* Until the members have a newer snapshot, only the log tells how much the state may have grown. */
    uint64_t state_bytes = f->fetch.state_bytes;
    bool is_newer = state_bytes != 0 && state_bytes != base->snapshot_bytes;
    bytes += is_newer ? state_bytes - MIN(base->snapshot_bytes, state_bytes) : f->bytes_since_base;
    return bytes + bytes / 4;
}

/* Check that a second base has a chance to fit beside the only one. A hopeless attempt would fill the disk, and so stop
 * the log. The only base is never removed to make space (BK3). ENOSPC. */
static int follow_check_base_space(const struct backup_follow *f, char *why, size_t why_capacity)
{
    const struct disk *disk = f->options.disk;
    uint64_t free_bytes, size_bytes;
    if (archive_base_count(&f->archive) != 1 || f->options.is_single) return 0;
    if (disk->space(disk->context, f->options.directory, &free_bytes, &size_bytes) != 0) return 0;

    /* Expect a base of the same size, or a smaller one if the state has shrunk. */
    const struct archive_base *base = archive_bases(&f->archive);
    const uint64_t file_bytes = follow_base_file_bytes(f, base);
    const uint64_t shrunk_bytes = base->snapshot_bytes - MIN(f->fetch.state_bytes, base->snapshot_bytes);
    if (free_bytes + shrunk_bytes >= file_bytes) return 0;

    return text_fail(
        LOCKSTEP_ENOSPC, why, why_capacity,
        "%s: the disk has %s free, and a second base needs about %s, so nothing can expire, and the log is "
        "copied only until the disk is full; free some space or enlarge the disk, and the backup resumes "
        "automatically",
        f->options.directory, text_about_bytes(free_bytes).text,
        text_about_bytes(follow_next_base_bytes(f, base)).text);
}

/* Whether a log file of this size would take the space of the next base. Only a later base lets the log expire, so a
 * log that filled the disk would stay forever (BK3). */
static bool follow_log_must_wait(struct backup_follow *f, uint64_t log_bytes)
{
    const struct disk *disk = f->options.disk;
    const struct archive_base *base = follow_base(f);
    uint64_t free_bytes, size_bytes;
    if (base == NULL || base->snapshot.index >= f->cursor.index || f->options.is_single) return false;
    if (disk->space(disk->context, f->options.directory, &free_bytes, &size_bytes) != 0) return false;

    uint64_t base_bytes = follow_next_base_bytes(f, base);
    if (free_bytes >= base_bytes + log_bytes) {
        f->base_is_too_large = false;
        return false;
    }

    char ignored[1];
    if (follow_check_base_space(f, ignored, sizeof ignored) != 0) return false;

    /* After a recent base, expiring the earlier ones frees more than another base could. */
    bool is_recent = archive_base_count(&f->archive) > 1 && f->bytes_since_base < size_bytes / DISK_PER_RECENT_LOG;
    return !is_recent && !f->base_is_too_large;
}

/* Fetch entries after the cursor, at most up to `last`, and write them as one log file. */
static int follow_write_log(struct backup_follow *f, raft_index last)
{
    struct archive *a = &f->archive;
    struct entry_base cursor = f->cursor;

    buffer_clear(&a->entries);
    int rc = backup_fetch_entries(&f->fetch, &cursor, last, ARCHIVE_LOG_BYTES, &a->entries);
    if (buffer_count(&a->entries) == 0) return rc;

    /* Store the plugins that these entries need. If that or the fetch above fails partway, still write the entries
     * before the failure. The next call begins at the failing entry, and reports the error if it persists. */
    size_t whole = 0;
    for (size_t at = 0; at < buffer_count(&a->entries);) {
        struct entry_header header;
        const uint8_t *entry = archive_entry_next(a, &at, &header);
        rc = follow_store_version(f, entry, &header);
        if (rc != 0) break;

        whole = at;
        cursor = entry_base_after(&header);
    }
    if (whole == 0) return rc;

    f->needs_base = follow_log_must_wait(f, whole);
    if (f->needs_base)
        return text_fail(
            LOCKSTEP_ENOSPC, f->fetch.why, f->fetch.why_capacity,
            "%s: the disk is almost full, and the log waits for a new base; free some space, or lower --keep",
            f->folder.path.text);

    buffer_truncate(&a->entries, whole);
    rc = archive_log_write(a, f->writer, f->fetch.why, f->fetch.why_capacity);
    if (rc == LOCKSTEP_EEXIST || rc == LOCKSTEP_ENOTFOUND) {
        /* Something else has changed the directory. Detach, so that the next round loads the archive again. */
        f->folder.cluster_id = 0;
        rc = LOCKSTEP_EIO;
    }
    if (rc != 0) return rc;

    f->cursor = cursor;
    f->bytes_since_base += buffer_count(&a->entries);
    return 0;
}

/* Fill the first gap in the log after `start`. Returns whether any entries were fetched. */
static bool follow_fill_gap(struct backup_follow *f, struct entry_base start)
{
    struct archive *a = &f->archive;
    const struct entry_base end = f->cursor;
    const raft_index reach = archive_reach(a, start.index);
    if (reach >= f->unbroken) return false;

    /* Find the files on both sides of the gap. A later file exists, because the gap lies before f->unbroken. */
    const struct archive_log *before = archive_log_find(a, reach);
    const struct archive_log *next = archive_logs(a);
    while (next->first <= reach) next++;
    const raft_index last = next->first - 1;

    /* follow_write_log() writes at the cursor, so move the cursor to the gap temporarily. */
    f->cursor = start;
    int rc = before != NULL ? archive_log_read(a, before, &f->cursor, f->fetch.why, f->fetch.why_capacity) : 0;
    while (rc == 0 && f->cursor.index < last) rc = follow_write_log(f, last);
    bool has_fetched = f->cursor.index > reach;
    f->cursor = end;

    if (has_fetched)
        follow_notify(f, FOLLOW_CORRUPT, "%s lacked the log after entry %" PRIu64 ", which was fetched again",
                      f->folder.path.text, reach);
    return has_fetched;
}

/* Open the archive. If no base follows the newest gap, files may have been lost, and the members may still have
 * their entries. Filling a gap leaves the list of log files unsorted, so the archive is loaded again each time. */
static int follow_attach_whole(struct backup_follow *f)
{
    for (;;) {
        struct backup_head head;
        int rc = follow_attach(f);
        if (rc != 0 || follow_base(f) != NULL || buffer_count(&f->archive.logs) == 0) return rc;

        size_t bases = archive_base_count(&f->archive);
        if (bases == 0 && backup_fetch_head(&f->fetch, 0, &head) != 0) return 0;
        struct entry_base start = bases > 0 ? archive_bases(&f->archive)[bases - 1].snapshot : backup_head_base(&head);
        if (!follow_fill_gap(f, start)) return 0;
    }
}

/* The members no longer have the next entry. Leave a gap, and continue after a snapshot, which will be the next
 * base. */
static int follow_skip_gap(struct backup_follow *f)
{
    struct backup_head head;
    const log_position lost = f->cursor.next_position;
    int rc = backup_fetch_head(&f->fetch, f->cursor.index + 1, &head);
    if (rc != 0) return rc;

    follow_begin_after(f, &head);
    if (f->cursor.next_position > lost)
        follow_notify(f, FOLLOW_GAP,
                      "gap: the members no longer have the log, or a version that applies it, from position %" PRIu64
                      " on; the backup needs a new base at position %" PRIu64
                      ", and no point between the two can be restored",
                      lost, f->cursor.next_position - 1);
    return 0;
}

/* The members' states have differed, and the one that was kept cannot be computed from the log (D9). So only a later
 * base counts. Each round repeats this, so a process that restarts before it has that base learns of it again. */
static void follow_drop_disputed_bases(struct backup_follow *f)
{
    if (f->fetch.base_min <= f->unbroken || f->fetch.base_min > f->cursor.index) return;

    const bool had_base = follow_base(f) != NULL;
    f->unbroken = f->fetch.base_min;
    f->base_again_ns = 0;
    if (had_base && follow_base(f) == NULL)
        follow_notify(f, FOLLOW_GAP, "a new base is needed, because the members' states differed until entry %" PRIu64,
                      f->unbroken);
}

int backup_follow_log(struct backup_follow *f, char *why, size_t why_capacity)
{
    f->fetch.why = why;
    f->fetch.why_capacity = why_capacity;

    int rc = backup_fetch_newest(&f->fetch, false);
    if (rc == 0 && f->fetch.cluster_id != f->folder.cluster_id) rc = follow_attach_whole(f);

    /* The backup holds only committed entries, so a healthy cluster is never behind it. Continuing would mix two
     * different histories in one archive. */
    if (rc == 0 && f->fetch.newest < f->cursor.index)
        return text_fail(LOCKSTEP_ECORRUPT, why, why_capacity,
                         "the cluster's log ends at entry %" PRIu64 ", and the backup at %" PRIu64
                         ": the cluster has lost committed entries; keep this backup, and start a new one",
                         f->fetch.newest, f->cursor.index);

    if (rc == 0 && f->cursor.index < f->fetch.newest) rc = backup_fetch_await_applied(&f->fetch);
    while (rc == 0 && f->cursor.index < f->fetch.newest) {
        rc = follow_write_log(f, f->fetch.newest);
        if (rc == LOCKSTEP_EGONE) rc = follow_skip_gap(f);
    }

    if (rc == 0) follow_drop_disputed_bases(f);
    if (rc == 0) follow_report(f, why, why_capacity);
    if (rc == LOCKSTEP_ENOSPC) f->is_full = true;
    return rc;
}

/* --- checking a base --- */

/* Called for each part while a base is verified, so that the caller can keep copying the log, or cancel. */
static int follow_on_progress(void *context, uint64_t offset, uint64_t file_bytes)
{
    const struct follow_options *o = context;
    (void)offset;
    (void)file_bytes;

    return o->should_continue == NULL || o->should_continue(o->context) ? 0 : LOCKSTEP_ECLOSED;
}

/* Check a base, and return whether it is known to be good. With `reads`, the whole file is verified; otherwise it
 * only has to exist. A corrupt or missing base is deleted and dropped from the archive. Invalidates pointers into
 * the archive's lists. */
static bool follow_base_check(struct backup_follow *f, struct archive *a, struct archive_base base, bool reads)
{
    const struct disk *disk = f->options.disk;
    const struct archive_path path = archive_base_path(a, base.snapshot.index, base.origin);
    const uint64_t cluster_id = f->folder.cluster_id;

    bool is_there = true;
    int rc;
    if (reads) {
        const struct backup_sink sink = {.context = &f->options, .progress = follow_on_progress};
        struct backup_summary summary;
        char why[512];
        rc = backup_read_file(disk, path.text, &sink, &summary, why, sizeof why);
    } else {
        rc = disk->exists(disk->context, path.text, &is_there);
    }

    /* The `should_continue` callback may have switched to the archive of another incarnation. */
    if (cluster_id != f->folder.cluster_id) return false;

    /* Other errors say nothing about the content, so the base stays. */
    if (rc != LOCKSTEP_ECORRUPT && rc != LOCKSTEP_ENOTFOUND && is_there) return rc == 0;

    follow_notify(f, FOLLOW_CORRUPT, "%s is corrupt or missing, and was dropped from the backup", path.text);
    (void)disk->unlink(disk->context, path.text);

    struct archive_base *bases = archive_bases(a);
    size_t kept = 0;
    for (size_t i = 0; i < archive_base_count(a); i++)
        if (bases[i].snapshot.index != base.snapshot.index || !archive_origin_same(bases[i].origin, base.origin))
            bases[kept++] = bases[i];
    buffer_truncate(&a->bases, kept * sizeof *bases);
    return false;
}

/* Check a base that this process has not written, and then the log and the plugins after it, as a restore would. If the
 * restore would fail, only a later base counts from now on. Returns whether the restore would succeed. */
static bool follow_restore_check(struct backup_follow *f, struct archive_base base)
{
    if (!follow_base_check(f, &f->archive, base, true)) return false;

    const struct archive_folder folder = f->folder;
    const struct archive_path path = archive_base_path(&f->archive, base.snapshot.index, base.origin);
    const raft_index last = f->cursor.index;
    char why[STORAGE_PATH_BYTES_MAX + 512];
    const int rc = backup_plan_check(f->options.disk, folder.path.text, path.text, last, follow_on_progress,
                                     &f->options, why, sizeof why);
    if (folder.cluster_id != f->folder.cluster_id) return false;

    /* Other errors say nothing about the content, so the check is repeated. */
    if (rc != LOCKSTEP_ECORRUPT && rc != LOCKSTEP_EGONE && rc != LOCKSTEP_EVERSION) return rc == 0;

    follow_notify(f, FOLLOW_CORRUPT, "a new base is needed, because a restore would fail: %s", why);
    f->unbroken = MAX(f->unbroken, MAX(last, base.snapshot.index + 1));
    f->base_again_ns = 0;
    return false;
}

/* --- expiry --- */

/* Queue a file for removal by backup_follow_maintain(). */
static void follow_expire(struct backup_follow *f, const char *path)
{
    (void)buffer_append(&f->expired, path, strlen(path) + 1); /* without memory, the file stays until the next start */
}

/* Queue the input files of earlier merges for removal. They are normally kept until one more period has passed at
 * time_s, so that a tool that is copying the backup still finds the files it has listed (BK7). Files up to entry
 * `index` are removed regardless of age. Either argument can be 0 to disable that criterion. */
static void follow_expire_merged(struct backup_follow *f, struct archive *a, raft_index index, uint64_t time_s)
{
    while (buffer_count(&a->merged) > 0) {
        const struct archive_log *log = ARCHIVE_ITEMS(struct archive_log, a->merged);
        bool is_old = log->time_s / MERGE_PERIOD_S + 1 < time_s / MERGE_PERIOD_S;
        if (log->last > index && !is_old) break;

        follow_expire(f, archive_log_path(a, log).text);
        buffer_consume(&a->merged, sizeof *log);
    }
}

/* Expire the files that a restore from the base at `index` does not need. Bases go first, so that a crash leaves no
 * base without its log. */
static void follow_expire_before(struct backup_follow *f, struct archive *a, raft_index index)
{
    while (archive_base_count(a) > 0) {
        const struct archive_base *base = archive_bases(a);
        if (base->snapshot.index >= index) break;

        const struct archive_path path = archive_base_path(a, base->snapshot.index, base->origin);
        follow_notify(f, FOLLOW_EXPIRED, "%s has expired, with its log", path.text);
        follow_expire(f, path.text);
        buffer_consume(&a->bases, sizeof *base);
    }

    follow_expire_merged(f, a, index, 0);
    while (archive_log_count(a) > 0) {
        const struct archive_log *log = archive_logs(a);
        if (log->last > index) break;

        follow_expire(f, archive_log_path(a, log).text);
        buffer_consume(&a->logs, sizeof *log);
    }
}

/* Expire what remains of a folder without its bases and log files. Directories are queued after their contents, because
 * only an empty one can be removed. */
static void follow_expire_folder(struct backup_follow *f, const char *folder)
{
    struct version_list versions = {0};
    char path[STORAGE_PATH_BYTES_MAX];

    (void)version_files_list(f->options.disk, folder, &versions);
    for (unsigned i = 0; i < versions.count; i++) (void)version_file_remove(f->options.disk, folder, &versions.ids[i]);
    if (storage_path(path, folder, VERSION_FOLDER) == 0) follow_expire(f, path);
    if (storage_path(path, folder, ARCHIVE_CONTINUED_NAME) == 0) follow_expire(f, path);

    follow_expire(f, folder);
}

static void follow_expire_incarnation(struct backup_follow *f, struct archive *old)
{
    follow_expire_before(f, old, UINT64_MAX);
    for (size_t i = 0; i < ARCHIVE_COUNT(struct archive_stray, old->strays); i++)
        follow_expire(f, archive_stray_path(old, &ARCHIVE_ITEMS(struct archive_stray, old->strays)[i]).text);

    for (size_t i = 0; i < ARCHIVE_COUNT(uint64_t, old->folders); i++)
        follow_expire_folder(f, archive_folder_path(old, ARCHIVE_ITEMS(uint64_t, old->folders)[i]).text);
}

/* Expire the files of one archive that are not needed to restore limit_ns or any later time. Restoring limit_ns
 * itself takes the newest base before that time, so that base is the oldest one to keep (BK3).
 *
 * Returns true if there is such a base and the incarnations that had ended by limit_ns are no longer needed. */
static bool follow_expire_archive(struct backup_follow *f, struct archive *a, uint64_t cluster_id, uint64_t limit_ns,
                                  bool has_earlier)
{
    const bool has_point = f->point.cluster_id == cluster_id;
    for (size_t i = archive_base_count(a); i-- > 0;) {
        const struct archive_base base = archive_bases(a)[i];
        if (MAX(base.snapshot.time_ns, base.made_ns) > limit_ns || archive_base_is_outdated(a, &base)) continue;

        /* A base that is ahead of the copied log cannot replace the older ones yet, unless the disk is too full to
         * catch up. Nor can a base after the newest restore point of a sharded application, because restoring that
         * point needs an earlier base (BK8). */
        if (a == &f->archive && base.snapshot.index > f->cursor.index && !f->is_full) continue;
        if (has_point && base.snapshot.next_position - 1 > f->point.position) continue;

        /* Verify the base before removing the alternatives. That is expensive, so skip it if nothing older exists. */
        if (base.snapshot.index == archive_bases(a)->snapshot.index && !has_earlier) return false;
        if (!follow_base_check(f, a, base, true)) return false;

        follow_expire_before(f, a, base.snapshot.index);
        if (a == &f->archive && base.snapshot.index > f->cursor.index) {
            f->cursor = base.snapshot;
            f->unbroken = base.snapshot.index;
        }
        return has_point || f->point.cluster_id == 0;
    }
    return false;
}

/* Expire the files of the incarnations other than the attached one.
 * has_kept  the attached incarnation has a verified base that covers the retention period */
static void follow_expire_others(struct backup_follow *f, uint64_t limit_ns, bool has_kept)
{
    char ignored[1] = "";
    struct buffer list;
    int rc = backup_order_list(f->options.disk, f->options.directory, ORDER_NEWEST, &list, ignored, sizeof ignored);
    const uint64_t attached_id = f->folder.cluster_id;
    uint64_t others_end_ns = UINT64_MAX;

    /* Go from newer to older archives. Once one has a base that covers the retention period, the archives that have
     * nothing in that period expire completely. An old cluster may have returned, so the attached incarnation is not
     * always the newest, and an earlier one may have recent commands. */
    for (size_t i = ARCHIVE_COUNT(struct order_item, list); rc == 0 && i-- > 0;) {
        const struct order_item *item = &ARCHIVE_ITEMS(struct order_item, list)[i];
        const uint64_t cluster_id = item->folder.cluster_id;
        const bool has_expired = has_kept && item->end_ns <= limit_ns;
        struct archive other;
        if (cluster_id == attached_id) continue;

        if (archive_load(&other, f->options.disk, item->folder.path.text, ignored, sizeof ignored) == 0) {
            follow_expire_merged(f, &other, UINT64_MAX, 0);
            if (has_expired)
                follow_expire_incarnation(f, &other);
            else if (!has_kept)
                has_kept = follow_expire_archive(f, &other, cluster_id, limit_ns, i > 0);
        }
        archive_close(&other);

        if (!has_expired) others_end_ns = MIN(others_end_ns, item->end_ns);
    }

    /* If the list is unreadable, do not verify the base in every round only to try again. */
    if (attached_id == f->folder.cluster_id) f->others_end_ns = others_end_ns;
    buffer_close(&list);
}

/* Queue all files that have left the retention period. This writes nothing, so it also works on a full disk. */
static void follow_find_expired(struct backup_follow *f)
{
    /* Use the earlier of the local clock and the cluster's, so that one wrong clock cannot expire a backup (BK3). */
    const struct backup_client *client = f->options.for_log;
    const uint64_t now_ns = MIN(client->wall_ns(), MAX(f->cursor.time_ns, f->fetch.time_ns));
    const uint64_t limit_ns = now_ns - MIN(now_ns, f->options.keep_ns);

    const bool is_attached = f->folder.cluster_id != 0;
    const bool is_full = f->is_full;
    if (is_attached) follow_expire_merged(f, &f->archive, is_full ? UINT64_MAX : 0, now_ns / ARCHIVE_NS_PER_S);

    const bool has_earlier = f->others_end_ns <= limit_ns;
    const bool has_kept =
        is_attached && follow_expire_archive(f, &f->archive, f->folder.cluster_id, limit_ns, has_earlier);
    f->is_full = false;

    /* Earlier incarnations expire once this one has an old enough base. Until then they are trimmed only on a full
     * disk, which would otherwise keep a new incarnation from storing its first base. */
    if (has_kept ? has_earlier : is_full) follow_expire_others(f, limit_ns, has_kept);
}

/* --- merging --- */

/* Merge the small log files of one finished period into a single file, so that the directory does not keep one file
 * for every round (BK7). Does at most one merge per call. A failed merge is not retried until the next start. */
static void follow_merge(struct backup_follow *f)
{
    struct archive *a = &f->archive;
    const struct archive_log *logs = archive_logs(a);
    const size_t count = archive_log_count(a);

    size_t first = count;
    while (first > 0 && logs[first - 1].last > f->merged) first--;

    for (; first < count; first++) {
        /* Find the consecutive files of one period. The period is finished only if another file follows. */
        uint64_t period = logs[first].time_s / MERGE_PERIOD_S;
        size_t end = first + 1;
        while (end < count && logs[end].first == logs[end - 1].last + 1 && logs[end].time_s / MERGE_PERIOD_S == period)
            end++;
        if (end == count) return;

        size_t fitting = end - first > 1 ? archive_logs_fitting(a, first, end - first) : 1;
        f->merged = logs[first + MAX(fitting, 1) - 1].last;
        if (fitting < 2) continue;

        char why[STORAGE_PATH_BYTES_MAX + 256];
        if (archive_logs_merge(a, first, fitting, f->writer, why, sizeof why) == LOCKSTEP_ECORRUPT)
            follow_notify(f, FOLLOW_CORRUPT, "%s", why);
        return;
    }
}

/* --- bases --- */

/* Store a member's snapshot of entry index_min or later as a new base. Returns EGONE if no member has one. Returns 0
 * without adding a base if the cluster id changes in the meantime. */
static int follow_fetch_base(struct backup_follow *f, raft_index index_min, char *why, size_t why_capacity)
{
    struct backup_fetch fetch = {.client = f->options.for_bases,
                                 .is_continuous = !f->options.is_single,
                                 .why = why,
                                 .why_capacity = why_capacity,
                                 .cluster_id = f->folder.cluster_id,
                                 .wants_snapshot = f->needs_base || follow_base(f) == NULL,
                                 .is_base = true};
    struct backup_head head;
    struct backup_summary summary;

    /* The log is copied during these requests too, and may move to another incarnation. So check after each one. */
    int rc = backup_fetch_head(&fetch, index_min, &head);
    if (rc != 0 || fetch.cluster_id != f->folder.cluster_id) return rc;

    /* Two bases of one entry differ, even from one member, so each base has its own writer. */
    const struct archive_origin origin = {.writer = f->options.new_writer()};
    const struct archive_path path = archive_base_path(&f->archive, head.last, origin);
    rc = backup_fetch_whole(&fetch, &head, &(struct backup_target){f->options.disk, path.text, NULL}, &summary);
    if (rc != 0 || fetch.cluster_id != f->folder.cluster_id) return rc;

    if (archive_base_add(&f->archive, &head, origin.writer) != 0)
        return text_fail(LOCKSTEP_ENOMEM, why, why_capacity, "out of memory; free some memory");

    f->bytes_since_base = 0;
    f->needs_base = f->base_is_too_large = false;
    if (backup_summary_too_old(&summary) == NULL) f->checked = head.last + 1; /* or else the later log decides */
    follow_notify(f, FOLLOW_BASE, "%s has the state after position %" PRIu64 ", %" PRIu64 " bytes", path.text,
                  summary.base.next_position - 1, summary.bytes);

    follow_report(f, why, why_capacity);
    return 0;
}

int backup_follow_maintain(struct backup_follow *f, char *why, size_t why_capacity)
{
    const struct follow_options *o = &f->options;

    /* Remove files first: on a full disk, that makes space for the steps below. */
    if (buffer_count(&f->expired) == 0) follow_find_expired(f);
    for (unsigned i = 0; i < REMOVALS_MAX && buffer_count(&f->expired) > 0; i++) {
        const char *path = (const char *)buffer_bytes(&f->expired);
        (void)o->disk->unlink(o->disk->context, path);
        buffer_consume(&f->expired, strlen(path) + 1);
    }

    if (f->folder.cluster_id == 0) return 0;
    follow_merge(f);

    /* Verify a restore from the newest base once per process. After that, only check that the base exists. */
    const struct archive_base *base = follow_base(f);
    if (base != NULL) {
        raft_index index = base->snapshot.index;
        if (f->checked == index + 1)
            (void)follow_base_check(f, &f->archive, *base, false);
        else if (follow_restore_check(f, *base))
            f->checked = index + 1;
        base = follow_base(f);
    }
    if (f->folder.cluster_id == 0) return 0;

    /* Report this even if no base is due, so that the operator can act before the log stops. */
    int rc = follow_check_base_space(f, why, why_capacity);
    if (rc != 0) {
        f->is_full = true;
        return rc;
    }

    uint64_t now_ns = o->for_bases->now_ns();
    /* A new base is due by age, or when the log since the last base has become long. If the clock was set back, the
     * unsigned age wraps around, and the base deliberately counts as old. */
    bool is_due = base == NULL || f->needs_base || o->for_bases->wall_ns() - base->made_ns >= o->base_every_ns ||
                  f->bytes_since_base >= MAX(o->base_after_bytes, LOG_PER_SNAPSHOT * base->snapshot_bytes);
    if (!is_due || now_ns < f->base_again_ns) return 0;

    /* A snapshot is useful only if it is newer than all existing bases, and does not lie before a gap. */
    size_t count = archive_base_count(&f->archive);
    raft_index newer = count > 0 ? archive_bases(&f->archive)[count - 1].snapshot.index + 1 : 0;
    bool has_base = base != NULL;
    rc = follow_fetch_base(f, MAX(newer, f->unbroken), why, why_capacity);
    uint64_t ended_ns = o->for_bases->now_ns();
    if (rc == LOCKSTEP_ENOSPC) f->is_full = f->base_is_too_large = true;

    /* Back off for twice the duration of the attempt, so that a failing base leaves the disk and the members to the
     * log most of the time. */
    if (rc != 0) {
        uint64_t attempt_ns = ended_ns - now_ns;
        uint64_t wait_ns_min = has_base ? MIN(f->needs_base ? URGENT_WAIT_NS : SNAPSHOT_WAIT_NS, o->base_every_ns) : 0;
        f->base_again_ns = ended_ns + MAX(2 * attempt_ns, wait_ns_min);
    }
    if (rc != LOCKSTEP_EGONE) return rc;

    /* The lack of a newer snapshot is harmless while an older base still works. */
    if (has_base) return 0;
    return text_fail(rc, why, why_capacity,
                     "no member has a snapshot that is new enough yet; the newest log cannot be restored until then");
}
