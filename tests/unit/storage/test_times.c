/* SPDX-License-Identifier: Apache-2.0 */
/* test_times.c - a start and an inspection refuse files from different times and journals of other directories. They
 * name the problem and write nothing (J14, J3). Uses the real disk and LMDB. */
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/random.h"
#include "lockstep/errors.h"
#include "storage/directory/boot.h"
#include "storage/directory/inspect.h"
#include "tests/support/store.h"
#include "tests/support/unit.h"

enum { BOOT, DATA, JOURNAL, FILES, MOMENTS = 5 };

static const char *const names[FILES] = {"boot", "data.mdb", "journal"};
static char parent[64], directory[96];
static struct store store;

struct content {
    size_t bytes;
    uint8_t *at;
};

/* The directory's files as they were at some moment. */
struct moment {
    struct content files[FILES];
};

static void setup(void)
{
    snprintf(parent, sizeof parent, "%s/lockstep-times-XXXXXX",
             access("/dev/shm", W_OK) == 0 ? "/dev/shm" : "/tmp"); /* no power is cut */
    ck_assert_ptr_nonnull(mkdtemp(parent));
    snprintf(directory, sizeof directory, "%s/n1", parent);
    ck_assert_int_eq(mkdir(directory, 0700), 0);
    store_options(&store, directory, disk_posix(), kv_lmdb());
    store.options.start_random = 17;
}

static void teardown(void)
{
    store_close(&store);
    unit_folder_remove(parent);
}

TEST_FIXTURE(setup, teardown);

static const char *path_of(const char *folder, const char *name)
{
    static char path[256];
    snprintf(path, sizeof path, "%s/%s", folder, name);
    return path;
}

static struct content file_content(const char *folder, const char *name)
{
    struct stat status;
    int fd = open(path_of(folder, name), O_RDONLY);
    ck_assert_int_ge(fd, 0);
    ck_assert_int_eq(fstat(fd, &status), 0);
    struct content content = {.bytes = (size_t)status.st_size, .at = malloc((size_t)status.st_size + 1)};
    ck_assert_int_eq(read(fd, content.at, content.bytes), status.st_size);
    close(fd);
    return content;
}

static void put_file(const char *folder, const char *name, const struct content *content)
{
    int fd = open(path_of(folder, name), O_CREAT | O_TRUNC | O_WRONLY, 0600);
    ck_assert_int_ge(fd, 0);
    ck_assert_int_eq(write(fd, content->at, content->bytes), (ssize_t)content->bytes);
    close(fd);
}

static void keep(struct moment *moment)
{
    for (int i = 0; i < FILES; i++) moment->files[i] = file_content(directory, names[i]);
}

static void forget(struct moment *moments, size_t count)
{
    for (size_t m = 0; m < count; m++)
        for (int i = 0; i < FILES; i++) free(moments[m].files[i].at);
}

static void put(const struct moment *boot, const struct moment *data, const struct moment *journal)
{
    put_file(directory, "boot", &boot->files[BOOT]);
    put_file(directory, "data.mdb", &data->files[DATA]);
    put_file(directory, "journal", &journal->files[JOURNAL]);
}

static void open_store(void)
{
    store.options.start_random += 1000003;
    ck_assert_msg(store_open(&store) == 0, "%s", store.why);
}

/* Append durable entries. With `commit`, also store them in data.mdb. */
static void append(int count, bool commit)
{
    raft_index first = ring_last(store.ring).index + 1;
    for (int i = 0; i < count; i++) ck_assert(store_append(&store, 1, 40, 7));
    store.hard_state = (struct storage_hard_state){.term = 1, .vote = 9};
    store_persist(&store, first, true);
    store_run_journal(&store, 5000000);
    if (!commit) return;
    storage_commit(store.storage, ring_last(store.ring).index);
    store_run_log(&store, 1000000000);
}

/* Whether `inspect --verify` would say "whole". */
static bool looks_whole(void)
{
    const struct inspect_options options = {.directory = directory, .disk = disk_posix(), .kv = kv_lmdb()};
    struct inspection *inspection;
    char why[512];
    size_t count;
    ck_assert_msg(inspect_open(&options, &inspection, why, sizeof why) == 0, "%s", why);
    const struct inspect_issue *issues = inspect_issues(inspection, &count);
    bool told = count > 0 && strstr(issues[count - 1].text, "different times") != NULL;
    ck_assert_msg(count == 0 || told, "%s: %s", issues[0].file, issues[0].text);
    inspect_close(inspection);
    return count == 0;
}

static void check_refused(const char *what)
{
    ck_assert_msg(!looks_whole(), "%s: a look finds nothing wrong", what);
    struct content before = file_content(directory, "journal");
    store.options.start_random++;
    int rc = store_open(&store);
    ck_assert_msg(rc == LOCKSTEP_ECORRUPT, "%s: %d %s", what, rc, store.why);
    ck_assert_msg(strstr(store.why, "different times") != NULL, "%s: %s", what, store.why);
    ck_assert_msg(strstr(store.why, "member replace") != NULL, "%s: %s", what, store.why);
    struct content after = file_content(directory, "journal");
    ck_assert_uint_eq(after.bytes, before.bytes);
    ck_assert_mem_eq(after.at, before.at, before.bytes);
    free(before.at);
    free(after.at);
}

static void make_identity(void)
{
    struct identity_directory *own = NULL;
    struct identity identity;
    int rc = identity_open(disk_posix(), directory, "n1", store.options.member_id, &own, &identity, store.why,
                           sizeof store.why);
    ck_assert_msg(rc == 0, "%s", store.why);
    identity_close(own);
}

TEST(files_of_different_starts_are_refused_in_every_combination)
{
    struct moment moments[MOMENTS];
    make_identity();
    for (int m = 0; m < MOMENTS; m++) {
        open_store();
        if (m != 2) append(3, m % 2 == 0); /* one start appends nothing */
        store_close(&store);
        keep(&moments[m]);
    }
    for (int b = 0; b < MOMENTS; b++)
        for (int d = 0; d < MOMENTS; d++)
            for (int j = 0; j < MOMENTS; j++) {
                char what[96];
                snprintf(what, sizeof what, "boot of start %d, data.mdb of %d, journal of %d", b + 1, d + 1, j + 1);
                put(&moments[b], &moments[d], &moments[j]);
                if (b != d || d != j) {
                    check_refused(what);
                    continue;
                }
                ck_assert_msg(looks_whole(), "%s", what);
                ck_assert_msg(store_open(&store) == 0, "%s: %s", what, store.why);
                store_close(&store);
            }
    forget(moments, MOMENTS);
}

TEST(a_journal_from_earlier_in_the_same_start_is_refused)
{
    struct moment moments[2];
    make_identity();
    open_store();
    append(3, true);
    keep(&moments[0]);
    append(3, true);
    store_close(&store);
    keep(&moments[1]);
    put(&moments[1], &moments[1], &moments[0]);
    check_refused("the journal as it was before the last entries");
    forget(moments, 2);
}

TEST(a_data_mdb_from_earlier_in_the_same_start_loses_nothing_or_is_refused)
{
    struct moment moments[3];
    make_identity();
    open_store();
    append(3, true);
    keep(&moments[0]);
    append(3, true);
    keep(&moments[1]);
    for (uint64_t pages = 0; pages < 2 * store.options.journal_bytes / FRAME_PAGE_BYTES; pages++) append(1, true);
    store_close(&store);
    keep(&moments[2]);
    put(&moments[2], &moments[0], &moments[2]);
    check_refused("data.mdb as it was a lap of the journal ago");
    put(&moments[1], &moments[0], &moments[1]); /* the journal has the entries that data.mdb lacks */
    ck_assert(looks_whole());
    open_store();
    ck_assert_uint_eq(store.recovered.last.index, 6);
    forget(moments, 3);
}

TEST(one_corrupt_frame_is_not_taken_for_an_older_journal) /* the newest frame; data.mdb has the same data */
{
    struct moment moment;
    make_identity();
    open_store();
    append(3, true);
    store_close(&store);
    keep(&moment);
    struct content *journal = &moment.files[JOURNAL];
    size_t newest = 0;
    for (size_t at = FRAME_PAGE_BYTES; at < journal->bytes; at += FRAME_PAGE_BYTES) {
        struct frame_header header;
        if (frame_header_read(journal->at + at, journal->bytes - at, &header) == 0) newest = at;
    }
    journal->at[newest + 50] ^= 4;
    put(&moment, &moment, &moment);
    ck_assert(looks_whole());
    open_store();
    ck_assert_uint_eq(store.recovered.last.index, 3);
    forget(&moment, 1);
}

TEST(directory_that_is_known_to_be_an_older_copy_refuses_every_start)
{
    make_identity();
    open_store();
    append(3, true);
    storage_fail_as_stale_copy(store.storage, true);
    const char *why = "";
    ck_assert_int_eq(storage_failed(store.storage, &why), LOCKSTEP_ECORRUPT);
    ck_assert_ptr_nonnull(strstr(why, "older copy"));
    store_close(&store);
    for (int i = 0; i < 2; i++) {
        ck_assert_int_eq(store_open(&store), LOCKSTEP_ECORRUPT);
        ck_assert_msg(strstr(store.why, "older copy") != NULL, "%s", store.why);
    }
}

/* --- journals of other directories -------------------------------------------------------------------------------- */

/* Run a node's first start, with the journal in the folder `journal`. */
static int start_elsewhere(const char *data, const char *journal, uint64_t random_id)
{
    store_options(&store, data, disk_posix(), kv_lmdb());
    store.options.journal_directory = journal;
    store.options.random_id = random_id;
    int rc = store_open(&store);
    store_close(&store);
    return rc;
}

TEST(the_second_try_of_a_first_start_leaves_the_journal_of_another_node_alone)
{
    char own[128], others[128], data[128];
    snprintf(own, sizeof own, "%s/own", parent);
    snprintf(others, sizeof others, "%s/others", parent);
    snprintf(data, sizeof data, "%s/n2", parent);
    ck_assert_int_eq(mkdir(others, 0700), 0);
    ck_assert_int_eq(mkdir(data, 0700), 0);
    ck_assert_int_eq(start_elsewhere(directory, others, 0x111), 0);
    struct content before = file_content(others, "journal");
    for (int attempt = 0; attempt < 3; attempt++) {
        /* The first attempt fails midway on a missing folder. Later attempts get another node's folder. */
        int rc = start_elsewhere(data, attempt == 0 ? own : others, 0x222 + (uint64_t)attempt);
        ck_assert_int_ne(rc, 0);
        if (attempt == 0) continue;
        ck_assert_int_eq(rc, LOCKSTEP_EIO);
        ck_assert_msg(strstr(store.why, others) != NULL && strstr(store.why, "journal_dir") != NULL, "%s", store.why);
    }
    struct content after = file_content(others, "journal");
    ck_assert_uint_eq(after.bytes, before.bytes);
    ck_assert_mem_eq(after.at, before.at, before.bytes);
    free(before.at);
    free(after.at);
    ck_assert_int_eq(mkdir(own, 0700), 0);
    ck_assert_int_eq(start_elsewhere(data, own, 0x333), 0);
}

/* --- the starts --------------------------------------------------------------------------------------------------------------- */

TEST(a_directory_knows_its_starts_and_no_others)
{
    struct boot boot = {0};
    uint64_t starts[3 * BOOT_EARLIER_MAX];
    struct random random;
    random_seed(&random, unit_seed(1));
    for (uint64_t i = 0; i < 3 * BOOT_EARLIER_MAX; i++) {
        uint32_t bits = (uint32_t)random_u64(&random);
        boot_advance(&boot, bits);
        starts[i] = boot.boot;
        ck_assert_uint_eq(boot.boot, (i + 1) << 32 | bits);
    }
    const uint64_t one = UINT64_C(1) << 32, newest = starts[3 * BOOT_EARLIER_MAX - 1];
    for (uint64_t i = 0; i < 3 * BOOT_EARLIER_MAX; i++) {
        bool remembered = i + 1 + BOOT_EARLIER_MAX >= 3 * BOOT_EARLIER_MAX;
        ck_assert(boot_knows(&boot, starts[i]));
        ck_assert_int_eq(boot_knows(&boot, starts[i] ^ 1), !remembered); /* a very old start counts as known */
    }
    ck_assert(!boot_knows(&boot, newest + one));
}
