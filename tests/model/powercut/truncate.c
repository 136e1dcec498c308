/* SPDX-License-Identifier: Apache-2.0 */
/* truncate.c - see truncate.h. */
#include "tests/model/powercut/truncate.h"

#include <ftw.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/crc32c.h"
#include "base/random.h"
#include "storage/directory/inspect.h"
#include "storage/directory/record_file.h"

enum { JOURNAL_WEIGHT = 4, NEAR_END_PAGES = 8 };

/* nftw() passes no context. */
static struct {
    uint64_t seed, highest_lot;
    char path[STORAGE_PATH_BYTES_MAX];
    uint64_t bytes;
} chosen;

/* Each file draws lots by its name, so that the order of the directory's entries does not matter for a replay. */
static int truncate_draw_lots(const char *path, const struct stat *status, int type, struct FTW *at)
{
    if (type != FTW_F || status->st_size == 0) return 0;

    const char *name = path + at->base;
    struct random dice;
    random_seed(&dice, chosen.seed ^ crc32c(name, strlen(name)));
    for (int lots = strcmp(name, "journal") == 0 ? JOURNAL_WEIGHT : 1; lots > 0; lots--) {
        const uint64_t lot = random_u64(&dice);
        if (lot < chosen.highest_lot) continue;

        chosen.highest_lot = lot;
        chosen.bytes = (uint64_t)status->st_size;
        snprintf(chosen.path, sizeof chosen.path, "%s", path);
    }
    return 0;
}

/* The offset after the file's last byte that is not zero. */
static uint64_t truncate_used_bytes(const char *path)
{
    FILE *file = fopen(path, "rbe");
    lk_assert(file != NULL);

    uint64_t offset = 0, used = 0;
    for (int byte = getc_unlocked(file); byte != EOF; byte = getc_unlocked(file)) {
        offset++;
        if (byte != 0) used = offset;
    }
    fclose(file);
    return used;
}

/* Any offset can be chosen. But the journal and data.mdb end in zeros, so prefer the end of the data, and pages. */
static uint64_t truncate_choose_offset(struct random *dice)
{
    uint64_t offset = random_below(dice, chosen.bytes);
    if (random_chance(dice, 2, 3)) {
        const uint64_t end = MIN(truncate_used_bytes(chosen.path) + 2 * (uint64_t)FRAME_PAGE_BYTES, chosen.bytes);
        offset = end - 1 - random_below(dice, MIN(end, (uint64_t)NEAR_END_PAGES * FRAME_PAGE_BYTES));
    }
    return random_chance(dice, 1, 2) ? offset - offset % FRAME_PAGE_BYTES : offset;
}

static enum truncate_outcome truncate_inspect(const char *directory)
{
    const struct inspect_options options = {.directory = directory, .disk = disk_posix(), .kv = kv_lmdb()};
    struct inspection *inspection = NULL;
    char why[1024];
    int rc = inspect_open(&options, &inspection, why, sizeof why);
    if (rc == 0) rc = inspect_verify(inspection);
    lk_assert(rc == 0);

    size_t count = 0;
    const struct inspect_issue *issues = inspect_issues(inspection, &count);
    enum truncate_outcome outcome = count == 0 ? TRUNCATE_INTACT : TRUNCATE_REJECTED;
    if (count != 0 && strstr(issues[0].file, MANIFEST_DIRECTORY "/") != NULL) outcome = TRUNCATE_NOTHING_TO_OPEN;

    inspect_close(inspection);
    return outcome;
}

enum truncate_outcome truncate_any_file(const char *directory, uint64_t seed)
{
    struct boot boot;
    if (boot_read(disk_posix(), directory, &boot) != 0 || boot.stored == 0) return TRUNCATE_NOTHING_TO_OPEN;

    chosen.seed = seed;
    chosen.highest_lot = 0;
    int rc = nftw(directory, truncate_draw_lots, 16, FTW_PHYS);
    lk_assert(rc == 0);

    struct random dice;
    random_seed(&dice, seed);
    rc = truncate(chosen.path, (off_t)truncate_choose_offset(&dice));
    lk_assert(rc == 0);
    return truncate_inspect(directory);
}
