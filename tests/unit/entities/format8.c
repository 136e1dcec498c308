/* SPDX-License-Identifier: Apache-2.0 */
/* format8.c - writes a state as release 0.3 did; see zoo.h. tests/system/test_builds.py uses the real release. */
#include <stdlib.h>

#include "statemachine/runtime/entities/store/store.h"
#include "tests/unit/entities/zoo.h"

struct file_writer {
    struct lockstep_writer face; /* first */
    FILE *file;
};

static int file_writer_write(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    return fwrite(bytes, count, 1, ((struct file_writer *)(void *)writer)->file) == 1 ? 0 : -1;
}

static void format8_write_row(FILE *file, const struct row *row)
{
    size_t bytes = fwrite(row, 1, sizeof *row + row->key_bytes + row->record_bytes, file);
    for (; bytes < row_bytes(row); bytes++) fputc(0, file);
}

uint8_t *format8_snapshot(const struct direct *direct, size_t *ret_bytes)
{
    const struct entities *e = direct->machine;
    char *bytes;
    FILE *file = open_memstream(&bytes, ret_bytes);

    const uint8_t start[] = {'L', 'S', 'E', 'N', 8, 0, e->type_count, 0};
    const uint64_t row_count = rows_total(e->rows) + rows_total(e->system_rows) + rows_total(e->kept_rows);
    const uint64_t numbers[] = {row_count, e->position, e->time_ns, e->resumed_ns, e->kept_lag_ns};
    fwrite(start, sizeof start, 1, file);
    fwrite(numbers, sizeof numbers, 1, file);
    fwrite(&e->metadata, sizeof e->metadata, 1, file);
    lk_assert(types_write(e, &(struct file_writer){.face.write = file_writer_write, .file = file}.face) == 0);

    struct slot slot;
    for (uint8_t type = 0; type < e->type_count; type++)
        for (struct row_cursor at = {0}; entity_next(e, type, &at, BUCKETS, &slot);) format8_write_row(file, slot.row);
    for (uint8_t type = SYSTEM_ROW_FIRST; type < TYPE_UNKNOWN; type++) {
        struct rows *rows = entities_store_of(e, type);
        uint64_t left = rows_count(rows, type);
        for (struct row_cursor at = {0}; rows_next(rows, type, &at, BUCKET_NONE + 1, &slot); left--)
            format8_write_row(file, slot.row);

        /* rows_next() may leave out the empty key. */
        if (left > 0) format8_write_row(file, rows_find(rows, type, "", 0).row);
    }

    fclose(file);
    return (uint8_t *)bytes;
}
