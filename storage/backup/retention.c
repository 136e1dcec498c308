/* SPDX-License-Identifier: Apache-2.0 */
/* retention.c - see retention.h. */
#include "storage/backup/retention.h"

#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "base/units.h"
#include "lockstep/errors.h"
#include "storage/backup/points.h"

#define RETENTION_PREFIX "keep-"

/* The periods that a directory records; 0 = there is none. */
struct retention_records {
    uint64_t shortest_s, longest_s;
};

static struct archive_path retention_path(const char *directory, uint64_t keep_s)
{
    struct archive_path path = {""};
    text_append(path.text, sizeof path.text, "%s/" RETENTION_PREFIX "%" PRIu64, directory, keep_s);
    return path;
}

static void retention_on_name(void *context, const char *name)
{
    struct retention_records *records = context;
    if (strncmp(name, RETENTION_PREFIX, strlen(RETENTION_PREFIX)) != 0) return;

    const char *digits = name + strlen(RETENTION_PREFIX);
    uint64_t keep_s;
    if (digits[0] == '0' || !text_parse_u64(digits, &keep_s) || keep_s > UINT64_MAX / NS_PER_SECOND) return;

    records->shortest_s = records->shortest_s == 0 ? keep_s : MIN(records->shortest_s, keep_s);
    records->longest_s = MAX(records->longest_s, keep_s);
}

static int retention_list(const struct disk *disk, const char *directory, struct retention_records *ret)
{
    *ret = (struct retention_records){0};
    return disk->list(disk->context, directory, retention_on_name, ret);
}

/* --- reading --- */

/* Count the bases from before limit_ns, in all incarnations of one shard. */
static int retention_count_old_bases(const struct disk *disk, const char *directory, uint64_t limit_ns, size_t *ret)
{
    char ignored[1] = "";
    struct buffer folders;
    int rc = archive_folders(disk, directory, &folders, ignored, sizeof ignored);

    *ret = 0;
    for (size_t i = 0; rc == 0 && i < ARCHIVE_COUNT(struct archive_folder, folders); i++) {
        const struct archive_folder *folder = &ARCHIVE_ITEMS(struct archive_folder, folders)[i];
        struct archive archive;
        rc = archive_load(&archive, disk, folder->path.text, ignored, sizeof ignored);

        for (size_t nth = 0; nth < archive_base_count(&archive); nth++)
            if (archive_bases(&archive)[nth].made_ns < limit_ns) (*ret)++;
        archive_close(&archive);
    }

    buffer_close(&folders);
    return rc;
}

/* Whether a directory without a record, as release 0.5 writes it, may have had the default period. That period leaves
 * a single base that is older than itself. The extra day allows for the time since the directory was last written. */
static bool retention_fits_default(const struct disk *disk, const char *directory, uint64_t wall_ns)
{
    const uint64_t limit_ns = wall_ns - MIN(wall_ns, RETENTION_DEFAULT_NS + NS_PER_DAY);
    for (uint32_t shard = 1; shard <= POINT_SHARDS_MAX; shard++) {
        const struct archive_path folder = points_shard_folder(directory, shard);
        size_t count;
        const int rc = retention_count_old_bases(disk, folder.text, limit_ns, &count);
        if (count > 1 || (rc != 0 && rc != LOCKSTEP_ENOTFOUND)) return false;
    }
    return true;
}

uint64_t retention_read(const struct disk *disk, const char *directory, uint64_t wall_ns)
{
    struct retention_records records;
    const int rc = retention_list(disk, directory, &records);
    if (rc == LOCKSTEP_ENOTFOUND) return RETENTION_DEFAULT_NS;
    if (rc != 0) return RETENTION_UNKNOWN;

    if (records.longest_s != 0) return MAX(records.longest_s * NS_PER_SECOND, RETENTION_DEFAULT_NS);
    return retention_fits_default(disk, directory, wall_ns) ? RETENTION_DEFAULT_NS : RETENTION_UNKNOWN;
}

/* --- writing --- */

static int retention_create(const struct disk *disk, const char *directory, uint64_t keep_s)
{
    struct disk_file *file = NULL;
    int rc = disk->open(disk->context, retention_path(directory, keep_s).text, DISK_CREATE, &file);
    if (rc == 0) rc = disk->flush(file, true);
    disk->close(file);

    return rc == 0 ? disk->flush_directory(disk->context, directory) : rc;
}

static int retention_remove_others(const struct disk *disk, const char *directory, uint64_t keep_s)
{
    for (;;) {
        struct retention_records records;
        int rc = retention_list(disk, directory, &records);
        if (rc != 0) return rc;

        const uint64_t other_s = records.shortest_s != keep_s ? records.shortest_s : records.longest_s;
        if (other_s == keep_s) return disk->flush_directory(disk->context, directory);

        rc = disk->unlink(disk->context, retention_path(directory, other_s).text);
        if (rc != 0) return rc;
    }
}

int retention_store(const struct disk *disk, const char *directory, uint64_t keep_ns, char *why, size_t why_capacity)
{
    const uint64_t keep_s = (keep_ns + NS_PER_SECOND - 1) / NS_PER_SECOND;

    /* The new record comes first, so that a crash never leaves the directory without one. */
    int rc = retention_create(disk, directory, keep_s);
    if (rc == 0) rc = retention_remove_others(disk, directory, keep_s);
    if (rc == 0) return 0;

    return text_fail(rc, why, why_capacity, "%s: cannot be written: %s; check the directory and the disk",
                     retention_path(directory, keep_s).text, lockstep_error_text(rc));
}
