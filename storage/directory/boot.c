/* SPDX-License-Identifier: Apache-2.0 */
/* boot.c - see boot.h. The file stores the record twice (record_file.h).
 *    0 magic u32   4 crc u32 (bytes 8..)   8 version u32   12 bytes u32 (whole record)   16 boot u64   24 stored u64
 *   32 journal_id u64   40 member_id u64   48 host_boot u64   56 promise_ns u64   64 clean u32   68 outdated u32
 *   72 earlier u32[] */
#include "storage/directory/boot.h"

#include <assert.h>
#include <stddef.h>
#include <string.h>

#include "lockstep/errors.h"
#include "storage/directory/record_file.h"

enum { BOOT_MAGIC = 0x5442534c /* "LSBT" */ };

struct boot_bytes {
    uint32_t magic, crc, version, bytes;
    uint64_t boot, stored, journal_id, member_id, host_boot, promise_ns;
    uint32_t clean, outdated;
    uint32_t earlier[BOOT_EARLIER_MAX];
};
static_assert(sizeof(struct boot_bytes) == RECORD_FILE_PAGE_BYTES, "as documented");

void boot_advance(struct boot *boot, uint32_t random)
{
    memmove(boot->earlier + 1, boot->earlier, sizeof boot->earlier - sizeof boot->earlier[0]);
    boot->earlier[0] = (uint32_t)boot->boot;
    boot->boot = (boot_counter(boot->boot) + 1) << 32 | random;
}

bool boot_knows(const struct boot *boot, uint64_t start)
{
    uint64_t newest = boot_counter(boot->boot), counter = boot_counter(start);
    if (counter >= newest) return start == boot->boot;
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
    struct boot_bytes bytes;
    if (capacity < sizeof bytes) return LOCKSTEP_ECORRUPT;
    memcpy(&bytes, at, sizeof bytes);
    if (bytes.magic != BOOT_MAGIC || bytes.bytes < offsetof(struct boot_bytes, boot) || bytes.bytes > capacity)
        return LOCKSTEP_ECORRUPT;
    if (bytes.crc != storage_record_crc(at, bytes.bytes)) return LOCKSTEP_ECORRUPT;
    *ret = (struct boot){.version = bytes.version};
    if (!FORMAT_IS_READ(BOOT, bytes.version)) return LOCKSTEP_EVERSION;
    if (bytes.bytes != sizeof bytes) return LOCKSTEP_ECORRUPT;
    ret->boot = bytes.boot;
    ret->stored = bytes.stored;
    ret->journal_id = bytes.journal_id;
    ret->member_id = bytes.member_id;
    ret->host_boot = bytes.host_boot;
    ret->promise_ns = bytes.promise_ns;
    ret->clean = bytes.clean != 0;
    ret->outdated = bytes.outdated != 0;
    memcpy(ret->earlier, bytes.earlier, sizeof ret->earlier);
    return 0;
}

int boot_read(const struct disk *disk, const char *directory, struct boot *ret)
{
    bool alike; /* not needed: each start writes both copies again */
    return record_file_read(disk, directory, "boot", boot_parse, ret, &alike);
}

int boot_write(const struct disk *disk, const char *directory, const struct boot *boot)
{
    struct boot_bytes bytes = {.magic = BOOT_MAGIC,
                               .version = BOOT_VERSION,
                               .bytes = sizeof bytes,
                               .boot = boot->boot,
                               .stored = boot->stored,
                               .journal_id = boot->journal_id,
                               .member_id = boot->member_id,
                               .host_boot = boot->host_boot,
                               .promise_ns = boot->promise_ns,
                               .clean = boot->clean,
                               .outdated = boot->outdated};
    memcpy(bytes.earlier, boot->earlier, sizeof bytes.earlier);
    bytes.crc = storage_record_crc(&bytes, sizeof bytes);
    return record_file_replace(disk, directory, "boot", &bytes, sizeof bytes, 2);
}
