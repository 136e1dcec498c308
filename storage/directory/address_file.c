/* SPDX-License-Identifier: Apache-2.0 */
/* address_file.c - see address_file.h.
 *
 * The file stores this record twice (record_file.h):
 *    0 magic u32   4 crc u32 (bytes 8..)   8 version u32   12 bytes u32 (whole record)   16 struct address_record
 * It is written at every format level, because releases that do not know the file ignore it. */
#include "storage/directory/address_file.h"

#include <assert.h>
#include <string.h>

#include "base/formats.h"
#include "lockstep/errors.h"
#include "storage/directory/record_file.h"

#define ADDRESS_FILE_NAME "addresses"

enum { ADDRESS_FILE_MAGIC = 0x4441534c /* "LSAD" */ };

struct address_file {
    uint32_t magic, crc, version, bytes;
    struct address_record record;
};
static_assert(sizeof(struct address_file) == 9680, "the stored layout");

static int address_file_parse(void *context, const uint8_t *at, size_t capacity)
{
    struct address_file file;
    if (capacity < sizeof file) return LOCKSTEP_ECORRUPT;
    memcpy(&file, at, sizeof file);

    if (file.magic != ADDRESS_FILE_MAGIC || file.version != ADDRESS_FILE_VERSION) return LOCKSTEP_ECORRUPT;
    if (file.bytes != sizeof file || file.crc != storage_record_crc(&file, sizeof file)) return LOCKSTEP_ECORRUPT;

    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) {
        const struct address_file_member *member = &file.record.others[i];
        if (member->client[sizeof member->client - 1] != 0 || member->peer[sizeof member->peer - 1] != 0)
            return LOCKSTEP_ECORRUPT;
    }

    struct address_record *ret = context;
    *ret = file.record;
    return 0;
}

int address_file_read(const struct disk *disk, const char *directory, struct address_record *ret)
{
    bool alike = false; /* not needed: a member that has lost the record only waits until it is dialled again */
    return record_file_read(disk, directory, ADDRESS_FILE_NAME, address_file_parse, ret, &alike);
}

int address_file_write(const struct disk *disk, const char *directory, const struct address_record *record)
{
    struct address_file file = {
        .magic = ADDRESS_FILE_MAGIC, .version = ADDRESS_FILE_VERSION, .bytes = sizeof file, .record = *record};
    file.crc = storage_record_crc(&file, sizeof file);

    return record_file_replace(disk, directory, ADDRESS_FILE_NAME, &file, sizeof file, 2);
}

int address_file_remove(const struct disk *disk, const char *directory)
{
    return storage_file_remove(disk, directory, ADDRESS_FILE_NAME);
}
