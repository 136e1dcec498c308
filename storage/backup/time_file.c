/* SPDX-License-Identifier: Apache-2.0 */
/* time_file.c - see time_file.h.
 *
 * The file stores this record twice (record_file.h):
 *    0 magic u32   4 crc u32 (bytes 8..)   8 version u32   12 bytes u32 (whole record)   16 time_ms u64
 * It is written at every format level, because releases that do not know the file ignore it. */
#include "storage/backup/time_file.h"

#include <string.h>

#include "base/formats.h"
#include "lockstep/errors.h"
#include "storage/directory/record_file.h"

enum { BACKUP_TIME_MAGIC = 0x5442534c /* "LSBT" */ };

struct backup_time_record {
    uint32_t magic, crc, version, bytes;
    uint64_t time_ms;
};
static_assert(sizeof(struct backup_time_record) == 24, "the stored layout");

static int backup_time_file_parse(void *context, const uint8_t *at, size_t capacity)
{
    struct backup_time_record record;
    if (capacity < sizeof record) return LOCKSTEP_ECORRUPT;
    memcpy(&record, at, sizeof record);

    if (record.magic != BACKUP_TIME_MAGIC || record.version != BACKUP_TIME_VERSION) return LOCKSTEP_ECORRUPT;
    if (record.bytes != sizeof record) return LOCKSTEP_ECORRUPT;
    if (record.crc != storage_record_crc(&record, sizeof record)) return LOCKSTEP_ECORRUPT;

    uint64_t *ret_time_ms = context;
    *ret_time_ms = record.time_ms;
    return 0;
}

int backup_time_file_read(const struct disk *disk, const char *directory, uint64_t *ret_time_ms)
{
    bool alike = false; /* not needed: a node that has lost both copies assumes that there is a backup */
    return record_file_read(disk, directory, BACKUP_TIME_FILE_NAME, backup_time_file_parse, ret_time_ms, &alike);
}

int backup_time_file_write(const struct disk *disk, const char *directory, uint64_t time_ms)
{
    struct backup_time_record record = {
        .magic = BACKUP_TIME_MAGIC, .version = BACKUP_TIME_VERSION, .bytes = sizeof record, .time_ms = time_ms};
    record.crc = storage_record_crc(&record, sizeof record);

    return record_file_replace(disk, directory, BACKUP_TIME_FILE_NAME, &record, sizeof record, 2);
}
