/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_archive.c - reads the input as a file's name in a continuous backup, as a log file, and as the entries in a log
 * file. The checksums of the entries are corrected, to reach the later checks. Every entry that is returned must be valid. */
#include <string.h>

#include "base/assert.h"
#include "base/text.h"
#include "storage/backup/archive.h"
#include "storage/snapshot/compress.h"
#include "kit/sim/host/sim_disk.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

enum { INPUT_BYTES_MAX = 4096 };

static void put_file(const struct disk *disk, const char *path, const void *bytes, size_t count)
{
    struct disk_file *file;
    if (disk->open(disk->context, path, DISK_CREATE, &file) != 0) return;
    if (count > 0) (void)disk->pwritev(file, &(struct iovec){(void *)(uintptr_t)bytes, count}, 1, 0);
    disk->close(file);
}

static void put_sealed_entry(const struct disk *disk, const uint8_t *bytes, size_t count)
{
    static uint8_t entry[ENTRY_HEADER_BYTES + INPUT_BYTES_MAX], file[2 * sizeof entry];
    struct entry_header header = {.bytes = (uint32_t)(ENTRY_HEADER_BYTES + count / 8 * 8),
                                  .type = (uint8_t)(count % 4),
                                  .count = count % 8 / 4,
                                  .index = 2};
    const uint32_t head[] = {0x4c42534c, BACKUP_LOG_VERSION, header.bytes, 0};
    struct compress_out out = {memcpy(file, head, sizeof head), sizeof file, sizeof head};
    struct compress *stream;
    bool has_ended;
    if (count > 0) memcpy(entry + ENTRY_HEADER_BYTES, bytes, count);
    entry_seal(entry, &header);
    if (compress_open(&stream) != 0) return;
    (void)compress_work(stream, &(struct compress_in){entry, header.bytes, 0}, &out, true, &has_ended);
    compress_close(stream);
    put_file(disk, "a/log-000000000002-000000000002-0-change", file, out.done);
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    char why[2048], path[128] = "a/log-";
    struct archive archive;
    if (count > INPUT_BYTES_MAX) return 0;
    struct sim_disk *sim = sim_disk_open(1);
    const struct disk *disk = sim_disk(sim);
    text_printable(path + strlen(path), 64, bytes, count);
    (void)disk->make_directory(disk->context, "a");
    put_file(disk, path, bytes, count);
    put_file(disk, "a/base-000000000000", bytes, count);
    put_file(disk, "a/log-000000000001-000000000001-0", bytes, count);
    put_sealed_entry(disk, bytes, count);
    (void)archive_load(&archive, disk, "a", why, sizeof why);
    for (size_t i = 0; i < ARCHIVE_COUNT(struct archive_log, archive.logs); i++) {
        const struct archive_log *log = &ARCHIVE_ITEMS(struct archive_log, archive.logs)[i];
        struct entry_header header;
        const uint8_t *entry;
        if (archive_log_read(&archive, log, NULL, why, sizeof why) != 0) continue;
        for (size_t at = 0; (entry = archive_entry_next(&archive, &at, &header)) != NULL;)
            lk_assert(entry_body_check(entry, &header) == 0 && header.index >= log->first && header.index <= log->last);
    }
    archive_close(&archive);
    sim_disk_close(sim);
    return 0;
}
