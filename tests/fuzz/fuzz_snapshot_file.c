/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_snapshot_file.c - a snapshot file and the stream in its chunks must be refused or read within bounds. Checksums
 * are corrected first, because reading stops at a wrong checksum. Input: chunk_bytes and bytes of the header (8 bytes,
 * of which few bits count), then the contents of the chunks. */
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/crc32c.h"
#include "storage/snapshot/compress.h"
#include "storage/snapshot/file.h"
#include "kit/sim/host/sim_disk.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

enum { CHUNK_MAX = 256 };

static void expand(const uint8_t *bytes, size_t count)
{
    uint8_t to[512];
    struct expand *stream;
    struct compress_in in = {.bytes = bytes, .count = count};
    bool ended = false;
    if (expand_open(&stream) != 0) abort();
    for (int turns = 0; turns < 10000 && !ended; turns++) {
        struct compress_out out = {.bytes = to, .capacity = sizeof to};
        if (expand_work(stream, &in, &out, &ended) != 0) break;
        lk_assert(out.done <= out.capacity);
        lk_assert(in.done <= in.count);
        if (out.done == 0 && in.done == in.count) break;
    }
    expand_close(stream);
}

/* Compressing and expanding must restore the bytes. A corrupt stream may be refused or give other bytes. */
static void there_and_back(const uint8_t *bytes, size_t count)
{
    static uint8_t made[1 << 17], again[1 << 17];
    struct compress *stream;
    struct expand *back;
    bool ended = false;
    if (count > sizeof again / 2) count = sizeof again / 2;
    if (compress_open(&stream) != 0) abort();
    struct compress_in in = {.bytes = bytes, .count = count};
    struct compress_out out = {.bytes = made, .capacity = sizeof made};
    int rc = compress_work(stream, &in, &out, true, &ended);
    lk_assert(rc == 0);
    lk_assert(ended);
    compress_close(stream);
    if (expand_open(&back) != 0) abort();
    struct compress_in from = {.bytes = made, .count = out.done};
    struct compress_out to = {.bytes = again, .capacity = sizeof again};
    rc = expand_work(back, &from, &to, &ended);
    lk_assert(rc == 0);
    lk_assert(ended);
    lk_assert(to.done == count);
    lk_assert(count == 0 || memcmp(again, bytes, count) == 0);
    expand_close(back);
    for (size_t i = 0; i + 2 < count && i < 9; i += 3)
        made[((uint64_t)bytes[i] << 8 | bytes[i + 1]) % out.done] ^= bytes[i + 2];
    expand(made, out.done);
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    static uint8_t chunk[SNAPSHOT_CHUNK_BYTES_MAX];
    struct snapshot_file *file = NULL;
    struct snapshot_file_header header = {.version = SNAPSHOT_FILE_VERSION, .chunk_bytes = CHUNK_MAX};
    if (count < 8) return 0;
    struct sim_disk *sim = sim_disk_open(1);
    const struct disk *disk = sim_disk(sim);
    header.chunk_bytes = 1 + bytes[0];
    header.version += bytes[1] == 77;
    header.group = bytes[2] & 1;
    header.is.base.index = bytes[3];
    header.is.bytes = bytes[4] | (uint64_t)(bytes[5] & 63) << 8 | (uint64_t)(bytes[6] & 1) << 40;
    const uint8_t *from = bytes + 8;
    size_t left = count - 8;
    if (snapshot_file_create(disk, "d", "f", &file) != 0 || snapshot_file_write_header(file, &header) != 0) abort();
    for (uint32_t number = 0; left > 0 && number < 64; number++) {
        uint32_t now = left < header.chunk_bytes ? (uint32_t)left : header.chunk_bytes;
        if (snapshot_file_write(file, header.chunk_bytes, number + (bytes[7] == number), from, now) != 0) abort();
        from += now;
        left -= now;
    }
    snapshot_file_close(file);
    file = NULL;
    if (snapshot_file_open(disk, "d", "f", false, &file, &header) == 0) {
        uint64_t offset;
        uint32_t checksum;
        int rc = snapshot_file_scan(file, &header, chunk, &offset, &checksum);
        lk_assert(rc == 0);
        lk_assert(offset <= header.is.bytes);
    }
    snapshot_file_close(file);
    sim_disk_close(sim);
    expand(bytes + 8, count - 8);
    there_and_back(bytes, count);
    return 0;
}
