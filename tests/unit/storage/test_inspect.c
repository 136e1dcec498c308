/* SPDX-License-Identifier: Apache-2.0 */
/* test_inspect.c - inspects a directory on the real disk and LMDB. An inspection shows the valid state, names
 * corruption by file, offset and entry, reports a newer format with both version numbers, and never writes. */
#include <dirent.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/crc32c.h"
#include "lockstep/errors.h"
#include "storage/directory/inspect.h"
#include "storage/directory/record_file.h"
#include "tests/support/entries.h"
#include "tests/support/store.h"
#include "tests/support/unit.h"

enum { ENTRIES = 40, STORED = 30, CHANGED = 36, PAYLOAD_BYTES = 200, RECORD_CAPACITY = 4096 };

static char directory[64], path[384], why[1024];
static struct inspection *inspection;
static struct identity identity;

static const char *path_of(const char *name)
{
    snprintf(path, sizeof path, "%s/%s", directory, name);
    return path;
}

static void teardown(void)
{
    inspect_close(inspection);
    inspection = NULL;
    unit_folder_remove(directory);
}

static void bootstrapped(void)
{
    struct identity_directory *own;
    int rc = identity_open(disk_posix(), directory, "n1", 0xabcdef, &own, &identity, why, sizeof why);
    ck_assert_int_eq(rc, 0);
    identity.state = IDENTITY_COMPLETE;
    identity.bootstrap = (struct bootstrap_record){.cluster_id = 42,
                                                   .time_ns = 1000,
                                                   .cluster = "demo",
                                                   .machine = "kv",
                                                   .configuration = {.level = DURABILITY_LEVEL_FSYNC,
                                                                     .member_count = 1,
                                                                     .members = {{.id = identity.member_id,
                                                                                  .role = CONFIGURATION_VOTER,
                                                                                  .name = "n1",
                                                                                  .client = "a:1",
                                                                                  .peer = "a:2"}}}};
    ck_assert_int_eq(identity_store(own, &identity), 0);
    identity_close(own);
}

/* The bootstrap configuration with another role for n1, and with a second member. Role 0 = there is no second one. */
static struct configuration configuration_with(const uint8_t roles[2])
{
    struct configuration c = identity.bootstrap.configuration;
    c.members[0].role = roles[0];
    if (roles[1] != 0)
        c.members[c.member_count++] =
            (struct configuration_member){.id = 2, .role = roles[1], .name = "n2", .client = "b:1", .peer = "b:2"};
    return c;
}

/* Make a directory without a clean stop: ENTRIES entries, STORED of them in data.mdb. Entry 20 is a configuration with
 * `roles`. Unless `later_roles` is NULL, entry CHANGED is one, too. */
static void directory_make(const uint8_t roles[2], const uint8_t later_roles[2])
{
    struct store store;
    inspection = NULL;
    snprintf(directory, sizeof directory, "/tmp/lockstep-inspect-XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(directory));
    bootstrapped();
    store_options(&store, directory, disk_posix(), kv_lmdb());
    store.options.member_id = identity.member_id;
    ck_assert_int_eq(store_open(&store), 0);
    store.hard_state = (struct storage_hard_state){.term = 3, .vote = identity.member_id};
    for (uint64_t i = 1; i <= ENTRIES; i++) {
        if (i == 20 || (i == CHANGED && later_roles != NULL)) {
            const struct configuration configuration = configuration_with(i == 20 ? roles : later_roles);
            uint8_t *at, bytes[CONFIGURATION_BYTES_MAX];
            uint32_t count = configuration_write(&configuration, bytes);
            struct entry_base base = ring_last(store.ring);
            struct entry_header header = {.type = ENTRY_CONFIGURATION,
                                          .bytes = ENTRY_HEADER_BYTES + count,
                                          .index = i,
                                          .term = i == 20 ? 2 : 3,
                                          .time_ns = base.time_ns,
                                          .first_position = base.next_position,
                                          .previous_crc = base.crc};
            ck_assert_int_eq(ring_claim(store.ring, header.bytes, &at), 0);
            memcpy(at + ENTRY_HEADER_BYTES, bytes, count);
            entry_seal(at, &header);
            ring_publish(store.ring, &header);
        } else {
            ck_assert(store_append(&store, i < 10 ? 1 : i < 35 ? 2 : 3, PAYLOAD_BYTES, i));
        }
        if (i % 5 != 0) continue;
        store_persist(&store, i - 4, true);
        store_run_journal(&store, 0);
        if (i > STORED) continue;
        storage_commit(store.storage, i);
        store_run_log(&store, 1000000000);
    }
    store_run_journal(&store, 5000000); /* a marker records that all frames were flushed */
    ck_assert_uint_eq(storage_stored(store.storage), STORED);
    store_close(&store);
}

static void setup(void)
{
    directory_make((const uint8_t[]){CONFIGURATION_VOTER, 0}, NULL);
}

TEST_FIXTURE(setup, teardown);

static const struct inspect_view *look(void)
{
    const struct inspect_options options = {.directory = directory, .disk = disk_posix(), .kv = kv_lmdb()};
    int rc = inspect_open(&options, &inspection, why, sizeof why);
    ck_assert_msg(rc == 0, "%s", why);
    ck_assert_int_eq(inspect_verify(inspection), 0);
    return inspect_view(inspection);
}

static void check_whole(void)
{
    size_t count;
    const struct inspect_issue *issues = inspect_issues(inspection, &count);
    ck_assert_msg(count == 0, "%s: %s", issues[0].file, issues[0].text);
}

/* Return the issue about `file` that contains `words`. */
static const struct inspect_issue *found(const char *file, const char *words)
{
    size_t count;
    const struct inspect_issue *issues = inspect_issues(inspection, &count);
    for (size_t i = 0; i < count; i++)
        if (strcmp(issues[i].file, file) == 0 && strstr(issues[i].text, words) != NULL) return &issues[i];
    for (size_t i = 0; i < count; i++) printf("found: %s: %s\n", issues[i].file, issues[i].text);
    ck_abort_msg("nothing about %s says \"%s\"", file, words);
}

static void flip(const char *name, uint64_t offset)
{
    uint8_t byte;
    int fd = open(path_of(name), O_RDWR);
    ck_assert_int_ge(fd, 0);
    ck_assert_int_eq(pread(fd, &byte, 1, (off_t)offset), 1);
    byte ^= 0x10;
    ck_assert_int_eq(pwrite(fd, &byte, 1, (off_t)offset), 1);
    close(fd);
}

/* Write a format number at offset `at` of the record that begins at `from`, and correct the checksum. */
static void patch_file(const char *name, uint64_t from, uint64_t bytes, uint64_t at, uint32_t format,
                       size_t format_bytes)
{
    uint8_t record[RECORD_CAPACITY];
    int fd = open(path_of(name), O_RDWR);
    ck_assert_uint_le(bytes, sizeof record);
    ck_assert_int_eq(pread(fd, record, bytes, (off_t)from), (ssize_t)bytes);
    memcpy(record + at, &format, format_bytes);
    uint32_t crc = crc32c(record + 8, bytes - 8);
    memcpy(record + 4, &crc, sizeof crc);
    ck_assert_int_eq(pwrite(fd, record, bytes, (off_t)from), (ssize_t)bytes);
    close(fd);
}

/* Like patch_file(), for a value in data.mdb. The checksum covers crc_bytes; 0 = the whole value. */
static void patch_value(uint32_t table, uint64_t key, size_t at, uint32_t format, size_t format_bytes, size_t crc_bytes)
{
    const struct kv *kv = kv_lmdb();
    struct kv_map *map;
    struct kv_txn *txn;
    const void *value;
    size_t count;
    uint8_t copy[RECORD_CAPACITY];
    ck_assert_int_eq(kv->open(kv->context, directory, KV_WRITE, 1 << 30, TABLES, &map, why, sizeof why), 0);
    ck_assert_int_eq(kv->begin_write(map, &txn), 0);
    ck_assert_int_eq(kv->get(txn, table, key, &value, &count), 0);
    ck_assert_uint_le(count, sizeof copy);
    memcpy(copy, value, count);
    memcpy(copy + at, &format, format_bytes);
    uint32_t crc = crc32c(copy + 8, (crc_bytes != 0 ? crc_bytes : count) - 8);
    memcpy(copy + 4, &crc, sizeof crc);
    ck_assert_int_eq(kv->put(txn, table, key, copy, count), 0);
    ck_assert_int_eq(kv->commit(txn), 0);
    kv->close(map);
}

/* A checksum of the names, sizes and times of all files. */
static uint32_t fingerprint(void)
{
    uint32_t sum = 0;
    DIR *list = opendir(directory);
    for (struct dirent *file; (file = readdir(list)) != NULL;) {
        struct stat s;
        if (file->d_name[0] == '.') continue;
        ck_assert_int_eq(stat(path_of(file->d_name), &s), 0);
        uint32_t one = crc32c(file->d_name, strlen(file->d_name));
        const uint64_t numbers[] = {(uint64_t)s.st_size, (uint64_t)s.st_mtim.tv_sec, (uint64_t)s.st_mtim.tv_nsec,
                                    (uint64_t)s.st_ctim.tv_nsec, (uint64_t)s.st_ino};
        sum += crc32c_extend(one, numbers, sizeof numbers); /* independent of the order */
    }
    closedir(list);
    return sum;
}

TEST(a_whole_directory_is_shown_as_the_next_start_finds_it)
{
    uint32_t before = fingerprint();
    const struct inspect_view *v = look();
    check_whole();
    ck_assert(v->has_identity && v->has_boot && v->has_table && v->has_tail);
    ck_assert_str_eq(v->identity.name, "n1");
    ck_assert_uint_eq(boot_counter(v->boot.boot), 1);
    ck_assert_uint_eq(v->hard_state.term, 3);
    ck_assert_uint_eq(v->hard_state.vote, identity.member_id);
    ck_assert_uint_eq(v->first, 1);
    ck_assert_uint_eq(v->stored, STORED);
    ck_assert_uint_eq(v->last, ENTRIES);
    ck_assert_uint_eq(v->configuration.index, 20);
    for (raft_index i = 1; i <= ENTRIES; i++) {
        const uint8_t *entry;
        const char *file;
        uint64_t offset;
        uint8_t there[ENTRY_HEADER_BYTES];
        struct entry_header header;
        ck_assert_int_eq(inspect_entry(inspection, i, &entry, &header, &file, &offset), 0);
        ck_assert_uint_eq(header.index, i);
        ck_assert_str_eq(file, i <= STORED ? "data.mdb" : "journal");
        int fd = open(path_of(file), O_RDONLY);
        ck_assert_int_eq(pread(fd, there, sizeof there, (off_t)offset), sizeof there);
        close(fd);
        ck_assert_mem_eq(there, entry, sizeof there); /* the reported offset is correct */
    }
    inspect_close(inspection);
    inspection = NULL;
    ck_assert_uint_eq(fingerprint(), before);
}

TEST_LOOP(entries_for_which_the_node_is_the_only_voter_count_as_committed, 0, 6)
{
    static const struct {
        uint8_t roles[2], later_roles[2];
        raft_index commit;
    } cases[] = {
        {{CONFIGURATION_VOTER, 0}, {CONFIGURATION_VOTER, CONFIGURATION_LEARNER}, ENTRIES},
        {{CONFIGURATION_VOTER, CONFIGURATION_LEAVING}, {CONFIGURATION_VOTER, 0}, ENTRIES},
        {{CONFIGURATION_VOTER, CONFIGURATION_LEARNER}, {CONFIGURATION_VOTER, CONFIGURATION_INCOMING}, CHANGED - 1},
        {{CONFIGURATION_VOTER, CONFIGURATION_VOTER}, {CONFIGURATION_VOTER, CONFIGURATION_LEAVING}, STORED},
        {{CONFIGURATION_VOTER, CONFIGURATION_VOTER}, {CONFIGURATION_VOTER, CONFIGURATION_VOTER}, STORED},
        {{CONFIGURATION_LEARNER, CONFIGURATION_VOTER}, {CONFIGURATION_LEARNER, CONFIGURATION_VOTER}, STORED},
    };
    teardown();
    directory_make(cases[_i].roles, cases[_i].later_roles);

    const struct inspect_view *v = look();
    check_whole();
    ck_assert_uint_eq(v->commit, cases[_i].commit);
    ck_assert_uint_eq(v->committed.index, cases[_i].commit >= CHANGED ? CHANGED : 20);
}

TEST(a_directory_in_use_is_refused_by_its_lock)
{
    struct identity_directory *own;
    struct identity there;
    ck_assert_int_eq(identity_open(disk_posix(), directory, "n1", 1, &own, &there, why, sizeof why), 0);
    const struct inspect_options options = {.directory = directory, .disk = disk_posix(), .kv = kv_lmdb()};
    ck_assert_int_eq(inspect_open(&options, &inspection, why, sizeof why), LOCKSTEP_ELOCKED);
    ck_assert_ptr_nonnull(strstr(why, "'lock'"));
    identity_close(own);
    look(); /* closing an inspection releases the lock, too */
    inspect_close(inspection);
    look();
}

TEST(a_folder_that_is_no_data_directory_stays_empty)
{
    char other[64];
    snprintf(other, sizeof other, "/tmp/lockstep-inspect-XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(other));
    const struct inspect_options options = {.directory = other, .disk = disk_posix(), .kv = kv_lmdb()};
    ck_assert_int_eq(inspect_open(&options, &inspection, why, sizeof why), LOCKSTEP_ENOTFOUND);
    ck_assert_int_eq(rmdir(other), 0);
}

TEST(a_corrupt_entry_in_the_log_is_named_with_its_place_and_others_are_read) /* T53 */
{
    const uint8_t *entry;
    struct entry_header header;
    uint64_t offset;
    look();
    ck_assert_int_eq(inspect_entry(inspection, 7, &entry, &header, NULL, &offset), 0);
    inspect_close(inspection);
    flip("data.mdb", offset + ENTRY_HEADER_BYTES + 50);
    look();
    const struct inspect_issue *issue = found("data.mdb", "entry 7 is corrupt");
    ck_assert_uint_eq(issue->index, 7);
    ck_assert_uint_eq(issue->offset, offset);
    ck_assert_int_eq(issue->error, LOCKSTEP_ECORRUPT);
    ck_assert_int_eq(inspect_entry(inspection, 7, &entry, &header, NULL, NULL), LOCKSTEP_ECORRUPT);
    ck_assert_int_eq(inspect_entry(inspection, 8, &entry, &header, NULL, NULL), 0);
}

TEST(every_corrupt_entry_is_named_not_the_first_alone)
{
    uint64_t offset[3];
    static const raft_index corrupt[] = {3, 4, STORED};
    const uint8_t *entry;
    struct entry_header header;
    size_t count;
    look();
    for (int i = 0; i < 3; i++)
        ck_assert_int_eq(inspect_entry(inspection, corrupt[i], &entry, &header, NULL, &offset[i]), 0);
    inspect_close(inspection);
    for (int i = 0; i < 3; i++) flip("data.mdb", offset[i] + 20);
    look();
    const struct inspect_issue *issues = inspect_issues(inspection, &count);
    uint64_t seen = 0;
    for (size_t i = 0; i < count; i++)
        for (int k = 0; k < 3; k++)
            if (issues[i].index == corrupt[k] && issues[i].offset == offset[k]) seen |= 1u << k;
    ck_assert_uint_eq(seen, 7);
}

TEST(a_corrupt_frame_that_was_flushed_is_named_with_its_place) /* J2 */
{
    const uint8_t *entry;
    struct entry_header header;
    uint64_t offset;
    look();
    ck_assert_int_eq(inspect_entry(inspection, STORED + 7, &entry, &header, NULL, &offset), 0);
    inspect_close(inspection);
    flip("journal", offset + 70);
    look();
    const struct inspect_issue *issue = found("journal", "corrupt");
    ck_assert(issue->offset <= offset && offset < issue->offset + 4096);
    ck_assert_ptr_nonnull(strstr(issue->text, "entry 37"));
}

TEST(files_that_are_missing_are_named)
{
    static const char *const names[] = {"boot", "journal", "data.mdb"};
    for (size_t i = 0; i < sizeof names / sizeof names[0]; i++) {
        char away[400], there[384];
        snprintf(there, sizeof there, "%s", path_of(names[i]));
        snprintf(away, sizeof away, "%s.away", there);
        ck_assert_int_eq(rename(there, away), 0);
        look();
        size_t count;
        ck_assert_ptr_nonnull(inspect_issues(inspection, &count));
        ck_assert_uint_ge(count, 1);
        ck_assert_int_eq(found(names[i], "")->error, LOCKSTEP_ECORRUPT);
        inspect_close(inspection);
        inspection = NULL;
        ck_assert_int_eq(rename(away, there), 0);
    }
    look();
    check_whole();
}

TEST(corruption_of_both_copies_of_small_files_is_named_and_the_log_is_still_read)
{
    static const char *const names[] = {"identity", "boot"};
    for (size_t copy = 0; copy < 2; copy++) {
        look();
        check_whole(); /* one copy is enough */
        inspect_close(inspection);
        for (size_t i = 0; i < 2; i++) flip(names[i], copy * RECORD_FILE_PAGE_BYTES + 40);
    }
    const struct inspect_view *v = look();
    ck_assert_int_eq(found("identity", "corrupt")->error, LOCKSTEP_ECORRUPT);
    ck_assert_int_eq(found("boot", "corrupt")->error, LOCKSTEP_ECORRUPT);
    ck_assert(v->has_tail);
    ck_assert_uint_eq(v->last, ENTRIES);
}

/* --- unknown formats ---------------------------------------------------------------------------------------------- */

/* A start fails with both version numbers and changes nothing. An inspection names the file. */
static void check_refused(const char *file, const char *advice)
{
    struct identity_directory *own = NULL;
    struct identity there;
    struct store store;
    int rc = identity_open(disk_posix(), directory, "n1", 1, &own, &there, why, sizeof why);
    if (rc == 0) {
        store_options(&store, directory, disk_posix(), kv_lmdb());
        store.options.member_id = identity.member_id;
        rc = store_open(&store);
        snprintf(why, sizeof why, "%s", store.why);
        identity_close(own);
    }
    ck_assert_msg(rc == LOCKSTEP_EVERSION, "%s: %d %s", file, rc, why);
    ck_assert_msg(strstr(why, advice) != NULL, "%s", why);
    ck_assert_msg(strstr(why, file) != NULL, "%s does not name %s", why, file);
    look();
    ck_assert_int_eq(found(file[0] != 0 ? file : "boot", advice)->error, LOCKSTEP_EVERSION);
}

enum { FUTURE = 10200 };

TEST(a_newer_identity_is_refused_with_the_release_to_use)
{
    patch_file("identity", 0, 112 + 160 + CONFIGURATION_BYTES_MIN, 8, FUTURE, 4);
    check_refused("identity", "use lockstep 1.2");
    size_t before, after;
    (void)inspect_issues(inspection, &before);
    inspect_verify_versions(inspection); /* the identity would have named the first version */
    (void)inspect_issues(inspection, &after);
    ck_assert_uint_eq(after, before);
}

TEST(a_newer_bootstrap_record_is_refused_with_the_release_to_use)
{
    patch_file("identity", 112, 160 + CONFIGURATION_BYTES_MIN, 8, FUTURE, 4);
    patch_file("identity", 0, 112 + 160 + CONFIGURATION_BYTES_MIN, 0, 0, 0);
    check_refused("identity", "use lockstep 1.2");
}

TEST(a_newer_configuration_in_the_bootstrap_record_is_refused_with_the_release_to_use)
{
    patch_file("identity", 112 + 160, CONFIGURATION_BYTES_MIN, 8, FUTURE, 4);
    patch_file("identity", 112, 160 + CONFIGURATION_BYTES_MIN, 0, 0, 0);
    patch_file("identity", 0, 112 + 160 + CONFIGURATION_BYTES_MIN, 0, 0, 0);
    check_refused("identity", "use lockstep 1.2");
}

TEST(a_newer_boot_counter_is_refused_with_the_release_to_use)
{
    patch_file("boot", 0, RECORD_FILE_PAGE_BYTES, 8, FUTURE, 4);
    check_refused("boot", "use lockstep 1.2");
}

TEST(a_directory_whose_level_has_risen_is_refused_with_the_release_to_use) /* U9 */
{
    patch_file("boot", 0, RECORD_FILE_PAGE_BYTES, offsetof(struct boot, format_level), FUTURE, 4);
    check_refused("", "use lockstep 1.2");
}

TEST(a_newer_level_in_the_log_is_refused_with_the_release_to_use) /* U9: its layout is the same */
{
    patch_value(TABLE_CONFIGURATIONS, 20, 60, FUTURE, 4, 0);
    check_refused("data.mdb", "use lockstep 1.2");
}

TEST(a_newer_journal_is_refused_with_the_release_to_use)
{
    patch_file("journal", 0, 4096, 8, FUTURE, 4);
    check_refused("journal", "use lockstep 1.2");
}

TEST(a_newer_frame_is_refused_with_the_release_to_use)
{
    const uint8_t *entry;
    struct entry_header header;
    uint64_t offset;
    look();
    ck_assert_int_eq(inspect_entry(inspection, STORED + 1, &entry, &header, NULL, &offset), 0); /* begins a frame */
    inspect_close(inspection);
    patch_file("journal", offset - offset % FRAME_PAGE_BYTES, offset % FRAME_PAGE_BYTES, 8, FUTURE, 2);
    check_refused("journal", "use lockstep 1.2");
}

TEST(a_newer_entry_in_the_journal_is_refused_with_the_release_to_use)
{
    const uint8_t *entry;
    struct entry_header header;
    uint64_t offset;
    look();
    ck_assert_int_eq(inspect_entry(inspection, STORED + 4, &entry, &header, NULL, &offset), 0);
    inspect_close(inspection);
    patch_file("journal", offset, ENTRY_HEADER_BYTES, 16, FUTURE, 2);
    check_refused("journal", "use lockstep 1.2");
}

TEST(a_newer_state_record_is_refused_with_the_release_to_use)
{
    patch_value(TABLE_STATE, 1, 8, FUTURE, 4, 0);
    check_refused("data.mdb", "use lockstep 1.2");
}

TEST(an_older_state_record_is_refused_with_the_release_to_use) /* another layout, not corruption */
{
    patch_value(TABLE_STATE, 1, 8, 1, 4, 0);
    check_refused("data.mdb", "tools/migrate/migrate.py");
}

TEST(a_newer_entry_in_the_log_is_refused_with_the_release_to_use)
{
    patch_value(TABLE_ENTRIES, STORED, 16, FUTURE, 2, ENTRY_HEADER_BYTES);
    check_refused("data.mdb", "use lockstep 1.2");
}

TEST(a_newer_configuration_in_the_log_is_refused_with_the_release_to_use)
{
    patch_value(TABLE_CONFIGURATIONS, 20, 8, FUTURE, 4, 0);
    check_refused("data.mdb", "use lockstep 1.2");
}
