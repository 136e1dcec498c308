/* SPDX-License-Identifier: Apache-2.0 */
/* boot.c - reads and writes the file `boot`, which lists the starts of a data directory.
 *
 * A start is identified by a counter in the upper 32 bits and a random number in the lower 32. If another file, or
 * another member, knows a start that this file does not list, the file is an outdated copy.
 *
 * The file stores this record twice (record_file.h):
 *    0 magic u32   4 crc u32 (bytes 8..)   8 version u32   12 bytes u32 (whole record)   16 boot u64   24 stored u64
 *   32 journal_id u64   40 member_id u64   48 host_boot u64   56 promise_ns u64   64 clean u32   68 outdated u16
 *   70 truncated u16   72 format_level u32   76 earlier u32[]
 *
 * Releases before 0.6 read `truncated` as a part of `outdated`, and so reject such a directory, too. */
#include "storage/directory/boot.h"

#include <assert.h>
#include <stddef.h>
#include <string.h>

#include "lockstep/errors.h"
#include "storage/directory/record_file.h"

enum { BOOT_MAGIC = 0x5442534c /* "LSBT" */ };
static_assert(sizeof(struct boot) == RECORD_FILE_PAGE_BYTES, "as documented");

void boot_advance(struct boot *boot, uint32_t random)
{
    memmove(boot->earlier + 1, boot->earlier, sizeof boot->earlier - sizeof boot->earlier[0]);
    boot->earlier[0] = (uint32_t)boot->boot;

    /* The random half tells this start apart from a start with the same counter in a copy of the directory. */
    boot->boot = (boot_counter(boot->boot) + 1) << 32 | random;
}

bool boot_knows(const struct boot *boot, uint64_t start)
{
    uint64_t newest = boot_counter(boot->boot), counter = boot_counter(start);
    if (counter >= newest) return start == boot->boot;

    /* A start that is too old for the list cannot be checked, and is accepted. */
    uint64_t place = newest - counter - 1;
    return place >= BOOT_EARLIER_MAX || boot->earlier[place] == (uint32_t)start;
}

bool boot_counts_as_wiped(const struct boot *boot, enum durability_level level, uint64_t host_boot)
{
    bool flushes = level != DURABILITY_LEVEL_OS;
    return !flushes && !boot->clean && boot->host_boot != host_boot;
}

static int boot_parse(void *context, const uint8_t *at, size_t capacity)
{
    struct boot *ret = context;
    struct boot boot;
    if (capacity < sizeof boot) return LOCKSTEP_ECORRUPT;
    memcpy(&boot, at, sizeof boot);

    /* Use the stored length for the checksum, so that a record in another format gives EVERSION, not ECORRUPT. */
    if (boot.magic != BOOT_MAGIC || boot.bytes < offsetof(struct boot, boot) || boot.bytes > capacity)
        return LOCKSTEP_ECORRUPT;
    if (boot.crc != storage_record_crc(at, boot.bytes)) return LOCKSTEP_ECORRUPT;

    *ret = (struct boot){.version = boot.version};
    if (!FORMAT_IS_READ(BOOT, boot.version)) return LOCKSTEP_EVERSION;
    if (boot.bytes != sizeof boot) return LOCKSTEP_ECORRUPT;

    *ret = boot;
    return 0;
}

int boot_read(const struct disk *disk, const char *directory, struct boot *ret)
{
    bool alike; /* not needed: each start writes both copies again */
    return record_file_read(disk, directory, "boot", boot_parse, ret, &alike);
}

int boot_write(const struct disk *disk, const char *directory, const struct boot *boot)
{
    struct boot record = *boot;
    record.magic = BOOT_MAGIC;
    record.version = FORMAT_WRITTEN(BOOT, boot->format_level);
    record.bytes = sizeof record;
    record.crc = storage_record_crc(&record, sizeof record);

    int rc = record_file_replace(disk, directory, "boot", &record, sizeof record, 2);
    if (rc != LOCKSTEP_ENOSPC) return rc;

    /* Every start writes this file, and a node must start on a full disk (J8). */
    struct boot old;
    return record_file_overwrite(disk, directory, "boot", &record, sizeof record, boot_parse, &old);
}
