/* SPDX-License-Identifier: Apache-2.0 */
/* test_identity.c - a data directory has one bootstrap record and a lock; a foreign directory is refused (I2, J14). */
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/crc32c.h"
#include "lockstep/errors.h"
#include "storage/directory/identity.h"
#include "storage/directory/record_file.h"
#include "tests/support/unit.h"

static char parent[64], path[128], file_path[160], why[512];
static struct identity_directory *directory;
static struct identity identity;

static void setup(void)
{
    snprintf(parent, sizeof parent, "/tmp/lockstep-identity-XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(parent));
    snprintf(path, sizeof path, "%s/n1", parent);
    snprintf(file_path, sizeof file_path, "%s/identity", path);
    directory = NULL;
    why[0] = '\0';
}

static void teardown(void)
{
    identity_close(directory);
    unit_folder_remove(parent);
}

TEST_FIXTURE(setup, teardown);

static int open_as(const char *name)
{
    return identity_open(disk_posix(), path, name, 0xabcdef, &directory, &identity, why, sizeof why);
}

static void reopen(void)
{
    identity_close(directory);
    directory = NULL;
    ck_assert_int_eq(open_as("n1"), 0);
}

static struct bootstrap_record bootstrap(void)
{
    struct bootstrap_record record = {
        .cluster_id = 42,
        .time_ns = 1700000000000000000,
        .configuration = {.uncommitted_bytes_max = 16 << 20, .level = DURABILITY_LEVEL_FSYNC, .member_count = 3},
        .cluster = "demo",
        .machine = "kv"};
    for (uint32_t i = 0; i < 3; i++) {
        struct configuration_member *member = &record.configuration.members[i];
        member->id = 100 + i;
        member->role = CONFIGURATION_VOTER;
        snprintf(member->name, sizeof member->name, "n%u", i + 1);
        snprintf(member->client, sizeof member->client, "127.0.0.1:740%u", i + 1);
        snprintf(member->peer, sizeof member->peer, "127.0.0.1:750%u", i + 1);
    }
    return record;
}

enum { FILE_BYTES = 2 * RECORD_FILE_PAGE_BYTES }; /* two copies of a short record */

static size_t read_file(uint8_t to[FILE_BYTES])
{
    int fd = open(file_path, O_RDONLY);
    ssize_t n = read(fd, to, FILE_BYTES);
    close(fd);
    ck_assert_int_gt(n, 0);
    return (size_t)n;
}

static void write_file(const uint8_t *from, size_t bytes)
{
    int fd = open(file_path, O_WRONLY | O_TRUNC);
    ck_assert_int_eq(write(fd, from, bytes), (ssize_t)bytes);
    close(fd);
}

TEST(new_directory_is_fresh_and_keeps_its_member_id) /* I1 */
{
    ck_assert_int_eq(open_as("n1"), 0);
    ck_assert_int_eq(identity.state, IDENTITY_FRESH);
    ck_assert_uint_eq(identity.member_id, 0xabcdef);
    identity_close(directory);
    directory = NULL;
    ck_assert_int_eq(identity_open(disk_posix(), path, "n1", 0x999, &directory, &identity, why, sizeof why), 0);
    ck_assert_uint_eq(identity.member_id, 0xabcdef); /* the second random id is not used */
}

/* The directories that were flushed on the real disk. */
static char flushed[1024];

static int watch_flush_directory(void *context, const char *name)
{
    size_t at = strlen(flushed);
    snprintf(flushed + at, sizeof flushed - at, "%s;", name);
    return disk_posix()->flush_directory(context, name);
}

TEST(names_are_flushed_before_anybody_hears_of_them) /* I1, J3; ./dev powercut found both */
{
    static struct disk disk; /* static, because teardown still uses the disk */
    char expected[400];
    disk = *disk_posix();
    disk.flush_directory = watch_flush_directory;
    flushed[0] = '\0';
    ck_assert_int_eq(identity_open(&disk, path, "n1", 0xabcdef, &directory, &identity, why, sizeof why), 0);
    snprintf(expected, sizeof expected, "%s/..;%s;", path, path); /* the directory's name, then the file's name */
    ck_assert_str_eq(flushed, expected);
    identity_close(directory);
    directory = NULL;
    flushed[0] = '\0'; /* the previous process may have been killed between rename and flush */
    ck_assert_int_eq(identity_open(&disk, path, "n1", 0xabcdef, &directory, &identity, why, sizeof why), 0);
    snprintf(expected, sizeof expected, "%s;", path);
    ck_assert_str_eq(flushed, expected);
}

TEST(bootstrap_is_pending_then_complete_and_survives) /* I2 */
{
    ck_assert_int_eq(open_as("n1"), 0);
    identity.state = IDENTITY_PENDING;
    identity.bootstrap = bootstrap();
    ck_assert_int_eq(identity_store(directory, &identity), 0);
    reopen();
    ck_assert_int_eq(identity.state, IDENTITY_PENDING);
    identity.bootstrap.cluster_id = 43; /* a newer pending record replaces the older record */
    ck_assert_int_eq(identity_store(directory, &identity), 0);
    identity.state = IDENTITY_COMPLETE;
    ck_assert_int_eq(identity_store(directory, &identity), 0);
    reopen();
    ck_assert_int_eq(identity.state, IDENTITY_COMPLETE);
    ck_assert_uint_eq(identity.bootstrap.cluster_id, 43);
    ck_assert_uint_eq(identity.bootstrap.configuration.member_count, 3);
    ck_assert_str_eq(identity.bootstrap.configuration.members[2].name, "n3");
    ck_assert_str_eq(identity.bootstrap.machine, "kv");
}

TEST(directory_in_use_is_refused) /* J14 */
{
    ck_assert_int_eq(open_as("n1"), 0);
    struct identity_directory *second = NULL;
    struct identity other;
    ck_assert_int_eq(identity_open(disk_posix(), path, "n1", 1, &second, &other, why, sizeof why), LOCKSTEP_ELOCKED);
    ck_assert_ptr_nonnull(strstr(why, path));
    ck_assert_ptr_nonnull(strstr(why, "in use by another process"));
}

TEST(only_an_identity_that_never_joined_is_said_to_be_disposable)
{
    struct identity_directory *claimed;
    ck_assert_int_eq(open_as("n1"), 0);
    identity_close(directory);
    ck_assert_int_eq(identity_claim(disk_posix(), path, &claimed, why, sizeof why), LOCKSTEP_EEXIST);
    ck_assert_ptr_nonnull(strstr(why, "never joined"));

    ck_assert_int_eq(open_as("n1"), 0);
    identity.state = IDENTITY_PENDING;
    identity.bootstrap = bootstrap();
    ck_assert_int_eq(identity_store(directory, &identity), 0);
    identity_close(directory);
    directory = NULL;
    ck_assert_int_eq(identity_claim(disk_posix(), path, &claimed, why, sizeof why), LOCKSTEP_EEXIST);
    ck_assert_ptr_null(strstr(why, "delete"));
}

TEST(directory_of_another_node_is_refused) /* J14 */
{
    ck_assert_int_eq(open_as("n1"), 0);
    identity_close(directory);
    directory = NULL;
    ck_assert_int_eq(open_as("n2"), LOCKSTEP_EFOREIGN);
    ck_assert_ptr_nonnull(strstr(why, "belongs to node 'n1'"));
    ck_assert_int_eq(open_as("n1"), 0); /* untouched */
}

TEST(one_corrupt_copy_is_made_good_and_two_are_refused_untouched) /* J14 */
{
    ck_assert_int_eq(open_as("n1"), 0);
    identity.state = IDENTITY_PENDING;
    identity.bootstrap = bootstrap();
    ck_assert_int_eq(identity_store(directory, &identity), 0);
    identity_close(directory);
    directory = NULL;
    uint8_t good[FILE_BYTES], bad[FILE_BYTES], after[FILE_BYTES];
    size_t bytes = read_file(good), used = bytes / 2;
    while (good[used - 1] == 0) used--;
    for (size_t bit = 0; bit < used * 8; bit += 71) { /* a sample: each try waits for the disk */
        uint8_t flipped = (uint8_t)(1u << bit % 8);
        for (size_t copy = 0; copy < 2; copy++) {
            memcpy(bad, good, bytes);
            bad[copy * bytes / 2 + bit / 8] ^= flipped;
            write_file(bad, bytes);
            ck_assert_int_eq(open_as("n1"), 0);
            identity_close(directory);
            directory = NULL;
            ck_assert_uint_eq(read_file(after), bytes);
            ck_assert_mem_eq(after, good, bytes);
        }
        bad[bit / 8] ^= flipped; /* now both copies are corrupt */
        write_file(bad, bytes);
        ck_assert_int_eq(open_as("n1"), LOCKSTEP_ECORRUPT);
        ck_assert_ptr_null(directory);
        ck_assert_uint_eq(read_file(after), bytes);
        ck_assert_mem_eq(after, bad, bytes);
    }
    write_file(good, used / 2);
    ck_assert_int_eq(open_as("n1"), LOCKSTEP_ECORRUPT);
    ck_assert_ptr_nonnull(strstr(why, "member replace"));
}

TEST(wiped_identity_beside_a_log_is_refused) /* J14 */
{
    ck_assert_int_eq(open_as("n1"), 0);
    identity_close(directory);
    directory = NULL;
    unlink(file_path);
    char boot[192];
    snprintf(boot, sizeof boot, "%s/boot", path);
    close(open(boot, O_CREAT | O_WRONLY, 0600));
    ck_assert_int_eq(open_as("n1"), LOCKSTEP_ECORRUPT);
    ck_assert_ptr_nonnull(strstr(why, "'identity' is missing"));
    ck_assert_int_ne(access(file_path, F_OK), 0);
}

TEST(other_formats_are_refused_by_version_with_the_way_over) /* J14 */
{
    static const struct {
        uint32_t format;
        const char *version, *advice;
    } others[] = {{10200, "needs a newer release (format level 10200)", "use lockstep 1.2"},
                  {4, "from before the first release", "tools/migrate/migrate.py"}};
    ck_assert_int_eq(open_as("n1"), 0);
    identity_close(directory);
    directory = NULL;
    uint8_t bytes[FILE_BYTES];
    (void)read_file(bytes);
    for (size_t i = 0; i < sizeof others / sizeof others[0]; i++) {
        uint32_t count, crc;
        memcpy(&count, bytes + 12, 4);
        memcpy(bytes + 8, &others[i].format, 4);
        crc = crc32c(bytes + 8, count - 8);
        memcpy(bytes + 4, &crc, 4);
        write_file(bytes, sizeof bytes);
        ck_assert_int_eq(open_as("n1"), LOCKSTEP_EVERSION);
        ck_assert_ptr_nonnull(strstr(why, others[i].version));
        ck_assert_ptr_nonnull(strstr(why, others[i].advice));
    }
}

TEST(directory_that_cannot_be_made_is_named)
{
    snprintf(path, sizeof path, "%s/missing/n1", parent);
    ck_assert_int_ne(open_as("n1"), 0);
    ck_assert_ptr_nonnull(strstr(why, path));
}

TEST(bootstrap_record_travels_as_bytes)
{
    uint8_t bytes[BOOTSTRAP_RECORD_BYTES_MAX];
    struct bootstrap_record record = bootstrap(), read;
    uint32_t count = bootstrap_record_write(&record, bytes);
    ck_assert_int_eq(bootstrap_record_read(bytes, count, &read), 0);
    uint8_t again[BOOTSTRAP_RECORD_BYTES_MAX];
    ck_assert_uint_eq(bootstrap_record_write(&read, again), count);
    ck_assert_mem_eq(bytes, again, count);
    for (uint32_t length = 0; length < count; length++)
        ck_assert_int_eq(bootstrap_record_read(bytes, length, &read), LOCKSTEP_ECORRUPT);
    for (uint32_t bit = 0; bit < count * 8; bit++) {
        bytes[bit / 8] ^= (uint8_t)(1u << bit % 8);
        ck_assert_int_eq(bootstrap_record_read(bytes, count, &read), LOCKSTEP_ECORRUPT);
        bytes[bit / 8] ^= (uint8_t)(1u << bit % 8);
    }
}
