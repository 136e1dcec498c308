/* SPDX-License-Identifier: Apache-2.0 */
/* file.c - reads and writes snapshot files, in the format that file.h describes.
 *
 * A file gets its final name only after a flush, so a file with such a name is always complete. This code treats the
 * chunks as opaque bytes: snapshot.c compresses them, and content.c expands them. */
#include "storage/snapshot/file.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/crc32c.h"
#include "lockstep/errors.h"
#include "storage/directory/record_file.h"

enum { MAGIC = 0x4653534c /* "LSSF" */, CHUNK_CRC_FROM = 4 };

struct header_bytes {
    uint32_t magic, crc, version, group;
    struct snapshot_bytes is;
    uint32_t chunk_bytes;
    uint8_t zero[SNAPSHOT_FILE_HEADER_BYTES - 68];
} __attribute__((packed));
static_assert(sizeof(struct header_bytes) == SNAPSHOT_FILE_HEADER_BYTES, "as documented");

struct chunk_header {
    uint32_t crc, number, count, zero;
};
static_assert(sizeof(struct chunk_header) == SNAPSHOT_CHUNK_HEADER_BYTES, "as documented");

struct snapshot_file {
    const struct disk *disk;
    struct disk_file *file;
};

/* --- as bytes ----------------------------------------------------------------------------------------------------- */

struct base_bytes base_to_bytes(const struct entry_base *base)
{
    return (struct base_bytes){.index = base->index,
                               .term = base->term,
                               .next_position = base->next_position,
                               .time_ns = base->time_ns,
                               .crc = base->crc};
}

struct entry_base base_from_bytes(const struct base_bytes *bytes)
{
    return (struct entry_base){.index = bytes->index,
                               .term = bytes->term,
                               .crc = bytes->crc,
                               .next_position = bytes->next_position,
                               .time_ns = bytes->time_ns};
}

struct snapshot_bytes snapshot_to_bytes(const struct storage_snapshot *snapshot)
{
    return (struct snapshot_bytes){
        .base = base_to_bytes(&snapshot->base), .bytes = snapshot->bytes, .checksum = snapshot->checksum};
}

struct storage_snapshot snapshot_from_bytes(const struct snapshot_bytes *bytes)
{
    return (struct storage_snapshot){
        .base = base_from_bytes(&bytes->base), .bytes = bytes->bytes, .checksum = bytes->checksum};
}

bool snapshot_same(const struct storage_snapshot *a, const struct storage_snapshot *b)
{
    /* Compare the packed encodings, because the structs themselves have padding. */
    struct snapshot_bytes x = snapshot_to_bytes(a), y = snapshot_to_bytes(b);
    return memcmp(&x, &y, sizeof x) == 0;
}

static uint32_t chunk_crc(const struct chunk_header *header, const void *bytes)
{
    uint32_t crc = crc32c((const uint8_t *)header + CHUNK_CRC_FROM, sizeof *header - CHUNK_CRC_FROM);
    return crc32c_extend(crc, bytes, header->count);
}

uint64_t snapshot_chunk_place(uint32_t chunk_bytes, uint64_t number)
{
    return SNAPSHOT_FILE_HEADER_BYTES + number * (SNAPSHOT_CHUNK_HEADER_BYTES + (uint64_t)chunk_bytes);
}

/* --- names -------------------------------------------------------------------------------------------------------- */

static const char PREFIX[] = "snapshot-";

void snapshot_file_name(char to[SNAPSHOT_NAME_BYTES], raft_index index)
{
    int bytes = snprintf(to, SNAPSHOT_NAME_BYTES, "%s%" PRIu64, PREFIX, index);
    lk_assert(bytes > 0 && bytes < SNAPSHOT_NAME_BYTES);
}

bool snapshot_file_index(const char *name, raft_index *ret)
{
    char again[SNAPSHOT_NAME_BYTES];
    if (strncmp(name, PREFIX, sizeof PREFIX - 1) != 0) return false;

    /* Format the number again and compare, to reject signs, leading zeros, suffixes and overflow. */
    *ret = strtoull(name + sizeof PREFIX - 1, NULL, 10);
    snapshot_file_name(again, *ret);
    return strcmp(name, again) == 0;
}

/* --- files -------------------------------------------------------------------------------------------------------- */

static int file_open(const struct disk *disk, const char *directory, const char *name, int flags,
                     struct snapshot_file **ret)
{
    char path[STORAGE_PATH_BYTES_MAX];
    int rc = storage_path(path, directory, name);
    if (rc != 0) return rc;

    struct snapshot_file *file = calloc(1, sizeof *file);
    if (file == NULL) return LOCKSTEP_ENOMEM;
    file->disk = disk;

    rc = disk->open(disk->context, path, flags, &file->file);
    if (rc != 0) {
        free(file);
        return rc;
    }

    *ret = file;
    return 0;
}

int snapshot_file_create(const struct disk *disk, const char *directory, const char *name, struct snapshot_file **ret)
{
    int rc = snapshot_file_remove(disk, directory, name);
    return rc != 0 ? rc : file_open(disk, directory, name, DISK_CREATE | DISK_EXCLUSIVE, ret);
}

static int snapshot_header_read(struct snapshot_file *file, struct snapshot_file_header *ret)
{
    struct header_bytes bytes;
    size_t count = 0;
    int rc = file->disk->pread(file->file, &bytes, sizeof bytes, 0, &count);
    if (rc != 0) return rc;
    if (count != sizeof bytes || bytes.magic != MAGIC || bytes.crc != storage_record_crc(&bytes, sizeof bytes))
        return LOCKSTEP_ECORRUPT;

    *ret = (struct snapshot_file_header){.version = bytes.version};
    if (!FORMAT_IS_READ(SNAPSHOT_FILE, bytes.version)) return LOCKSTEP_EVERSION;
    ret->group = bytes.group;
    ret->chunk_bytes = bytes.chunk_bytes;
    ret->is = snapshot_from_bytes(&bytes.is);

    if (ret->is.base.index == 0 || ret->is.bytes == 0 || ret->chunk_bytes == 0) return LOCKSTEP_ECORRUPT;
    if (ret->chunk_bytes > SNAPSHOT_CHUNK_BYTES_MAX || ret->chunk_bytes > ret->is.bytes) return LOCKSTEP_ECORRUPT;

    uint64_t last_chunk_number = (ret->is.bytes - 1) / ret->chunk_bytes;
    return last_chunk_number > UINT32_MAX ? LOCKSTEP_ECORRUPT : 0;
}

int snapshot_file_open(const struct disk *disk, const char *directory, const char *name, bool writable,
                       struct snapshot_file **ret, struct snapshot_file_header *ret_header)
{
    struct snapshot_file *file = NULL;
    int rc = file_open(disk, directory, name, writable ? 0 : DISK_READ_ONLY, &file);
    if (rc == 0) rc = snapshot_header_read(file, ret_header);
    if (rc != 0) {
        snapshot_file_close(file);
        return rc;
    }

    *ret = file;
    return 0;
}

void snapshot_file_close(struct snapshot_file *file)
{
    if (file == NULL) return;
    file->disk->close(file->file);
    free(file);
}

int snapshot_file_write_header(struct snapshot_file *file, const struct snapshot_file_header *header)
{
    struct header_bytes bytes = {.magic = MAGIC,
                                 .version = header->version,
                                 .group = header->group,
                                 .is = snapshot_to_bytes(&header->is),
                                 .chunk_bytes = header->chunk_bytes};
    bytes.crc = storage_record_crc(&bytes, sizeof bytes);

    const struct iovec part = {.iov_base = &bytes, .iov_len = sizeof bytes};
    return file->disk->pwritev(file->file, &part, 1, 0);
}

int snapshot_file_write(struct snapshot_file *file, uint32_t chunk_bytes, uint32_t number, const void *bytes,
                        uint32_t count)
{
    struct chunk_header header = {.number = number, .count = count};
    header.crc = chunk_crc(&header, bytes);

    const struct iovec parts[] = {{.iov_base = &header, .iov_len = sizeof header},
                                  {.iov_base = (void *)(uintptr_t)bytes, .iov_len = count}};
    return file->disk->pwritev(file->file, parts, 2, snapshot_chunk_place(chunk_bytes, number));
}

int snapshot_file_flush(struct snapshot_file *file)
{
    return file->disk->flush(file->file, true);
}

int snapshot_file_publish(const struct disk *disk, const char *directory, const char *name, raft_index index)
{
    char from[STORAGE_PATH_BYTES_MAX], to[STORAGE_PATH_BYTES_MAX], name_now[SNAPSHOT_NAME_BYTES];
    snapshot_file_name(name_now, index);

    int rc = storage_path(from, directory, name);
    if (rc == 0) rc = storage_path(to, directory, name_now);
    if (rc == 0) rc = disk->rename(disk->context, from, to);
    if (rc != 0) return rc;

    /* If the new name cannot be made durable, restore the old one, so that the caller can retry or remove the file. */
    rc = disk->flush_directory(disk->context, directory);
    if (rc != 0 && disk->rename(disk->context, to, from) != 0) return LOCKSTEP_EIO;
    return rc;
}

int snapshot_file_remove(const struct disk *disk, const char *directory, const char *name)
{
    char path[STORAGE_PATH_BYTES_MAX];
    int rc = storage_path(path, directory, name);
    if (rc == 0) rc = disk->unlink(disk->context, path);
    return rc == LOCKSTEP_ENOTFOUND ? 0 : rc;
}

int snapshot_file_read(struct snapshot_file *file, const struct snapshot_file_header *header, uint64_t offset, void *to,
                       size_t *ret_count)
{
    if (offset >= header->is.bytes || offset % header->chunk_bytes != 0) return LOCKSTEP_ENOTFOUND;

    uint64_t left = header->is.bytes - offset;
    uint64_t number = offset / header->chunk_bytes;
    uint64_t place = snapshot_chunk_place(header->chunk_bytes, number);
    size_t expected = left < header->chunk_bytes ? (size_t)left : header->chunk_bytes;

    size_t count = 0;
    struct chunk_header chunk;
    int rc = file->disk->pread(file->file, &chunk, sizeof chunk, place, &count);
    if (rc != 0) return rc;
    if (count != sizeof chunk || chunk.number != number || chunk.count != expected || chunk.zero != 0)
        return LOCKSTEP_ECORRUPT;

    rc = file->disk->pread(file->file, to, expected, place + sizeof chunk, &count);
    if (rc != 0) return rc;
    if (count != expected || chunk.crc != chunk_crc(&chunk, to)) return LOCKSTEP_ECORRUPT;

    *ret_count = expected;
    return 0;
}

int snapshot_file_scan(struct snapshot_file *file, const struct snapshot_file_header *header, void *buffer,
                       uint64_t *ret_offset, uint32_t *ret_checksum)
{
    *ret_offset = 0;
    *ret_checksum = 0;

    while (*ret_offset < header->is.bytes) {
        size_t count = 0;
        int rc = snapshot_file_read(file, header, *ret_offset, buffer, &count);

        /* A bad chunk only ends the scan, since a partly received file is expected to have one. The caller compares
         * the offset with the snapshot's size. */
        if (rc == LOCKSTEP_ECORRUPT) return 0;
        if (rc != 0) return rc;

        *ret_checksum = crc32c_extend(*ret_checksum, buffer, count);
        *ret_offset += count;
    }
    return 0;
}

int snapshot_file_uncache(struct snapshot_file *file)
{
    return file->disk->drop_cache(file->file);
}
