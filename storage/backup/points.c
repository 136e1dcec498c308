/* SPDX-License-Identifier: Apache-2.0 */
/* points.c - stores the restore points in the backup of a sharded application.
 *
 * Each shard has its own log and its own continuous backup. A restore point lists one position for each shard, such
 * that the shards can be restored to these positions together.
 *
 * Backup files never change, but keeping a file for every point would leave too many. So points are grouped into
 * blocks of up to 256, and each new file repeats the earlier points of its block. Eventually only the last file of
 * each block is kept. points.h has the layout. */
#include "storage/backup/points.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "lockstep/errors.h"

enum { POINTS_MAGIC = 0x5052534c /* "LSRP" */, BLOCK_POINTS = 256, BLOCK_BYTES = 256 << 10 };

struct points_head {
    uint32_t magic, crc, version, zero;
};

/* The fields of a file name. */
struct points_file {
    uint64_t block, count, time_s;
    uint64_t writer; /* 0 = the name has none, as in release 0.4 */
    bool is_unfinished;
};

/* The stored size of a restore point with `count` shards. Unused elements of the array are not stored. */
static size_t point_bytes(uint64_t count)
{
    return offsetof(struct restore_point, shards) + count * sizeof(struct point_shard);
}

struct archive_path points_shard_folder(const char *directory, uint32_t shard)
{
    struct archive_path path = {""};
    text_append(path.text, sizeof path.text, "%s", directory);
    if (shard > 1) text_append(path.text, sizeof path.text, "/shard-%" PRIu32, shard);
    return path;
}

/* The path of a file of points, or of their directory if `file` is NULL. */
static struct archive_path points_path(const char *directory, const struct points_file *file)
{
    struct archive_path path = {""};
    text_append(path.text, sizeof path.text, "%s/points", directory);
    if (file == NULL) return path;

    text_append(path.text, sizeof path.text, "/%08" PRIu64 "-%03" PRIu64 "-%" PRIu64, file->block, file->count,
                file->time_s);
    if (file->writer != 0) text_append(path.text, sizeof path.text, "-%020" PRIu64, file->writer);
    if (file->is_unfinished) text_append(path.text, sizeof path.text, ".new");
    return path;
}

/* Parse a file name. The name is formatted again and compared, so only names that this module writes are accepted. */
static void points_on_name(void *files, const char *name)
{
    uint64_t numbers[4] = {0};
    char *end = (char *)(uintptr_t)name;
    for (int i = 0; i < 4; i++) {
        if (*end == '-') end++;
        numbers[i] = strtoull(end, &end, 10);
    }

    const struct points_file file = {.block = numbers[0],
                                     .count = numbers[1],
                                     .time_s = numbers[2],
                                     .writer = numbers[3],
                                     .is_unfinished = *end != 0};
    const struct archive_path path = points_path("", &file);
    if (strcmp(strrchr(path.text, '/') + 1, name) == 0) (void)buffer_append(files, &file, sizeof file);
}

static int points_compare_files(const void *one, const void *other)
{
    const struct points_file *a = one, *b = other;
    if (a->block != b->block) return a->block > b->block ? -1 : 1;
    if (a->writer != b->writer) return a->writer > b->writer ? -1 : 1;
    if (a->count != b->count) return a->count > b->count ? -1 : 1;
    return 0;
}

static bool points_same_block(const struct points_file *one, const struct points_file *other)
{
    return one->block == other->block && one->writer == other->writer;
}

/* List the files, each host's newest first. The caller closes *ret. */
static int points_list(const struct disk *disk, const char *directory, struct buffer *ret)
{
    const struct archive_path folder = points_path(directory, NULL);
    buffer_open(ret, SIZE_MAX / 4);
    int rc = disk->list(disk->context, folder.text, points_on_name, ret);

    if (buffer_count(ret) > 0)
        qsort(ARCHIVE_ITEMS(struct points_file, *ret), ARCHIVE_COUNT(struct points_file, *ret),
              sizeof(struct points_file), points_compare_files);
    return rc == 0 && ret->incomplete ? LOCKSTEP_ENOMEM : rc;
}

/* --- reading --- */

bool points_is_later(const struct restore_point *one, const struct restore_point *other)
{
    /* Log time can go backwards (M12), but positions cannot. Shards keep their places unless the map has changed. */
    for (uint64_t i = 0; i < MIN(one->count, other->count); i++) {
        const struct point_shard *a = &one->shards[i], *b = &other->shards[i];
        if (a->cluster_id == b->cluster_id && a->position != b->position) return a->position > b->position;
    }
    return one->time_ns > other->time_ns;
}

struct points_reading {
    uint32_t version; /* of the file */
    struct restore_point point;
    uint8_t bytes[sizeof(struct points_head) + BLOCK_BYTES + sizeof(struct restore_point)];
    size_t count;
};

/* Read a whole file into r->bytes, and verify its checksum and version. */
static int points_load(const struct disk *disk, const char *path, struct points_reading *r)
{
    struct disk_file *file = NULL;
    struct points_head head;
    int rc = disk->open(disk->context, path, DISK_READ_ONLY, &file);
    if (rc == 0) rc = disk->pread(file, r->bytes, sizeof r->bytes, 0, &r->count);
    disk->close(file);
    if (rc != 0) return rc;

    memcpy(&head, r->bytes, sizeof head);
    if (r->count < sizeof head || head.magic != POINTS_MAGIC || head.crc != storage_record_crc(r->bytes, r->count))
        return LOCKSTEP_ECORRUPT;

    r->version = head.version;
    return FORMAT_IS_READ(BACKUP_POINTS, head.version) ? 0 : LOCKSTEP_EVERSION;
}

/* Decode the point at offset *at into r->point, and advance *at. Returns false at the end of the file, or if the
 * point is malformed. */
static bool points_next(struct points_reading *r, size_t *at)
{
    if (r->count - *at < point_bytes(0)) return false;
    memcpy(&r->point, r->bytes + *at, point_bytes(0));

    if (r->point.count > POINT_SHARDS_MAX || r->count - *at < point_bytes(r->point.count)) return false;
    memcpy(&r->point, r->bytes + *at, point_bytes(r->point.count));
    *at += point_bytes(r->point.count);

    for (struct point_shard *shard = r->point.shards; shard < r->point.shards + r->point.count; shard++) {
        shard->version[sizeof shard->version - 1] = 0;
        if (shard->number == 0 || shard->number > POINT_SHARDS_MAX) return false;
    }
    return true;
}

int points_read(const struct disk *disk, const char *directory,
                bool (*visit)(void *context, const struct restore_point *point), void *context, char *why,
                size_t why_capacity)
{
    struct buffer list;
    struct points_reading *r = calloc(1, sizeof *r);
    struct archive_path path = points_path(directory, NULL);
    int rc = points_list(disk, directory, &list);
    if (r == NULL) rc = LOCKSTEP_ENOMEM;

    const struct points_file *files = ARCHIVE_ITEMS(struct points_file, list);
    const struct points_file *read = NULL;
    bool wants_more = true;
    int corruption = 0;
    for (size_t i = 0; rc == 0 && wants_more && i < ARCHIVE_COUNT(struct points_file, list); i++) {
        /* A block's newest file has all of the block's points. The older files serve only if that one is unreadable. */
        if (files[i].is_unfinished || (read != NULL && points_same_block(read, &files[i]))) continue;

        path = points_path(directory, &files[i]);
        rc = points_load(disk, path.text, r);
        if (rc == 0) read = &files[i];

        size_t at = sizeof(struct points_head);
        if (rc == 0 && visit != NULL)
            while (wants_more && points_next(r, &at)) wants_more = visit(context, &r->point);

        /* Continue after a bad file, because the other points can still be restored. Corruption is reported at the
         * end. A missing file is no error: the writer may have removed it since the listing. */
        if (rc == LOCKSTEP_ECORRUPT)
            corruption =
                text_fail(rc, why, why_capacity, "%s: is corrupt; take the file from a copy of the backup", path.text);
        if (rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_ENOTFOUND) rc = 0;
    }

    if (rc == LOCKSTEP_EVERSION)
        (void)text_fail(rc, why, why_capacity, "%s: %s", path.text, format_refusal(r->version).text);
    free(r);
    buffer_close(&list);

    if (rc == LOCKSTEP_EVERSION) return rc;
    if (rc == 0) return corruption;
    if (rc == LOCKSTEP_ENOTFOUND || rc == LOCKSTEP_EINVAL) return LOCKSTEP_ENOTFOUND;
    return text_fail(rc, why, why_capacity, "%s: cannot be read: %s; check the disk", path.text,
                     lockstep_error_text(rc));
}

/* --- writing --- */

static int points_fail(int rc, const char *directory, char *why, size_t why_capacity)
{
    return text_fail(rc, why, why_capacity, "%s/points: cannot be written: %s; check the directory and the disk",
                     directory, lockstep_error_text(rc));
}

int points_begin(const struct points_writer *w, char *why, size_t why_capacity)
{
    const struct archive_path folder = points_path(w->directory, NULL);
    int rc = w->disk->make_directory(w->disk->context, folder.text);
    if (rc == 0) rc = storage_name_flush(w->disk, folder.text);
    return rc == 0 ? 0 : points_fail(rc, w->directory, why, why_capacity);
}

/* Begin a new block, and remove unfinished, superseded and expired files. The newest existing block keeps all of its
 * finished files. */
static int points_begin_block(struct points_writer *w, uint64_t now_ns)
{
    struct buffer list;
    int rc = points_list(w->disk, w->directory, &list);
    const struct points_file *files = ARCHIVE_ITEMS(struct points_file, list);
    const size_t count = ARCHIVE_COUNT(struct points_file, list);

    const struct points_file *kept = NULL, *newest = NULL;
    for (size_t i = 0; rc == 0 && i < count; i++) {
        const struct points_file *file = &files[i];
        if (newest == NULL && !file->is_unfinished) newest = file;
        const bool is_merged = kept != NULL && points_same_block(kept, file);
        const bool has_expired = file->time_s < (now_ns - MIN(now_ns, w->keep_ns)) / ARCHIVE_NS_PER_S;

        const struct archive_path path = points_path(w->directory, file);
        if (file->is_unfinished || (file->block != newest->block && (is_merged || has_expired)))
            (void)w->disk->unlink(w->disk->context, path.text);
        else
            kept = file;
    }

    if (rc == 0) {
        uint64_t newest_block = count > 0 ? files[0].block : 0;
        w->block = MAX(w->block, newest_block) + 1;
        w->count = 0;
    }
    buffer_close(&list);
    return rc;
}

int points_add(struct points_writer *w, const struct restore_point *point, uint64_t wall_ns, char *why,
               size_t why_capacity)
{
    struct points_head head = {.magic = POINTS_MAGIC, .version = FORMAT_WRITTEN(BACKUP_POINTS, FORMAT_LEVEL_MIN)};
    struct backup_writer writer;
    struct buffer next;

    /* Expiry uses the earlier of the cluster's clock and the local one, so one wrong clock cannot remove points
     * (BK3). */
    const bool is_full = w->count == BLOCK_POINTS || buffer_count(&w->points) >= BLOCK_BYTES;
    int rc = w->count == 0 || is_full ? points_begin_block(w, MIN(point->time_ns, wall_ns)) : 0;

    /* The header is in the buffer only for the checksum. The points are kept for the next call. */
    buffer_open(&next, SIZE_MAX / 4);
    (void)buffer_append(&next, &head, sizeof head);
    (void)buffer_append(&next, point, point_bytes(point->count));
    if (w->count > 0) (void)buffer_append(&next, buffer_bytes(&w->points), buffer_count(&w->points));
    if (rc == 0 && next.incomplete) rc = LOCKSTEP_ENOMEM;
    if (rc != 0) {
        buffer_close(&next);
        return points_fail(rc, w->directory, why, why_capacity);
    }

    const struct points_file file = {
        .block = w->block, .count = w->count + 1, .time_s = point->time_ns / ARCHIVE_NS_PER_S, .writer = w->writer};
    const struct archive_path path = points_path(w->directory, &file);
    head.crc = storage_record_crc(buffer_bytes(&next), buffer_count(&next));
    buffer_consume(&next, sizeof head);

    rc = backup_writer_open(&writer, &(struct backup_target){w->disk, path.text, NULL}, why, why_capacity);
    if (rc == 0) {
        rc = backup_write_bytes(&writer, &head, sizeof head, buffer_bytes(&next), buffer_count(&next));
        rc = backup_writer_close(&writer, rc, why, why_capacity);
    }

    /* After a failure the buffer holds a point that was not stored, so the next call begins a new block. */
    buffer_close(&w->points);
    w->points = next;
    w->count = rc == 0 ? w->count + 1 : 0;
    return rc;
}
