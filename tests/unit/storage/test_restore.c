/* SPDX-License-Identifier: Apache-2.0 */
/* test_restore.c - backup, restore and recover on the real disk and LMDB. Committed entries survive, legal steps lead
 * from the old members to a single member, a corrupt backup creates nothing, and a directory in use stays unchanged. */
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/crc32c.h"
#include "lockstep/errors.h"
#include "storage/backup/backup.h"
#include "storage/directory/boot.h"
#include "storage/directory/builder.h"
#include "storage/backup/restore.h"
#include "tests/support/entries.h"
#include "kit/sim/host/sim_disk.h"
#include "tests/support/unit.h"

enum { SELF = 0x1111, SECOND = 0x2222, THIRD = 0x3333, SNAPSHOT_AT = 5, ENTRIES = 24, CONFIGURATION_AT = 12 };

static char folder[64], path[384], why[1024];
static struct bootstrap_record bootstrap;

static const char *path_of(const char *name)
{
    snprintf(path, sizeof path, "%s/%s", folder, name);
    return path;
}

static struct version_file first_file;

static void setup(void)
{
    static uint8_t code[] = "version 1";
    first_file = (struct version_file){version_id_of(code, sizeof code), code, sizeof code};
    snprintf(folder, sizeof folder, "/tmp/lockstep-epoch-XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(folder));
    bootstrap = (struct bootstrap_record){
        .cluster_id = 42,
        .time_ns = 1000,
        .cluster = "demo",
        .machine = "kv",
        .configuration = {
            .level = DURABILITY_LEVEL_FSYNC,
            .uncommitted_bytes_max = 16384,
            .cluster_id = 42,
            .incarnation = 1,
            .machine.active = {.id = first_file.id, .text = "1"},
            .member_count = 3,
            .members = {{.id = SELF, .role = CONFIGURATION_VOTER, .name = "n1", .client = "a:1", .peer = "a:2"},
                        {.id = SECOND, .role = CONFIGURATION_VOTER, .name = "n2", .client = "b:1", .peer = "b:2"},
                        {.id = THIRD, .role = CONFIGURATION_VOTER, .name = "n3", .client = "c:1", .peer = "c:2"}}}};
}

static void teardown(void)
{
    unit_folder_remove(folder);
}

TEST_FIXTURE(setup, teardown);

static struct storage_options sizes(const char *directory)
{
    return (struct storage_options){.directory = directory,
                                    .ring_bytes = 2 * 65536,
                                    .journal_bytes = 8 * 65536,
                                    .map_bytes = 1 << 30,
                                    .entry_bytes_max = ENTRY_BYTES_MAX,
                                    .keep_bytes = UINT64_MAX,
                                    .disk = disk_posix(),
                                    .kv = kv_lmdb()};
}

static void check(struct builder *builder, int rc)
{
    ck_assert_msg(rc == 0, "%s", builder_why(builder));
}

/* Make arbitrary but repeatable bytes for a snapshot. */
static void state_make(uint8_t *to, size_t count)
{
    for (size_t i = 0; i < count; i++) to[i] = (uint8_t)(i * 7 + i / 256);
}

/* Make the directory of n1 with entries up to ENTRIES; entry `changed_at` is a configuration. With `snapshot`, the log
 * begins after a snapshot, which may cover that configuration. */
static void old_directory_at(const char *directory, bool snapshot, const struct configuration *configuration,
                             raft_index changed_at)
{
    static uint8_t entry[65536], state[3000];
    struct identity_directory *own;
    struct builder *builder;
    struct storage_options options = sizes(directory);
    struct entry_base base = {.next_position = 1, .time_ns = bootstrap.time_ns};
    options.member_id = SELF;
    options.random_id = 77;
    options.level = DURABILITY_LEVEL_FSYNC;
    options.bootstrap = base;
    ck_assert_int_eq(identity_claim(disk_posix(), directory, &own, why, sizeof why), 0);
    int rc = builder_open(&options, &builder, why, sizeof why);
    ck_assert_msg(rc == 0, "%s", why);
    if (snapshot) {
        struct storage_snapshot is = {.base = {.index = SNAPSHOT_AT, .term = 1, .next_position = 9, .crc = 5},
                                      .bytes = sizeof state};
        static struct storage_install_configuration counts;
        counts.index = changed_at < SNAPSHOT_AT ? changed_at : 0;
        counts.count = configuration_write(configuration, counts.bytes);
        is.base.time_ns = 2000;
        state_make(state, sizeof state);
        is.checksum = crc32c(state, sizeof state);
        for (size_t at = 0; at < sizeof state; at += 1000)
            check(builder, builder_snapshot(builder, &is, state + at, 1000));
        check(builder, builder_install(builder, &is, &counts));
        base = is.base;
    }
    while (base.index < ENTRIES) {
        struct entry_header header;
        if (base.index + 1 == changed_at) {
            uint32_t bytes = configuration_write(configuration, entry + ENTRY_HEADER_BYTES);
            header = (struct entry_header){.type = ENTRY_CONFIGURATION,
                                           .bytes = ENTRY_HEADER_BYTES + bytes,
                                           .index = base.index + 1,
                                           .term = 1,
                                           .time_ns = base.time_ns,
                                           .first_position = base.next_position,
                                           .previous_crc = base.crc};
            entry_seal(entry, &header);
            base = entry_base_after(&header);
        } else {
            entries_make(entry, &base, base.index < 15 ? 1 : 4, 2, 100, base.index, &header);
        }
        check(builder, builder_entry(builder, entry, &header));
    }
    check(builder, builder_finish(builder));
    ck_assert_uint_eq(storage_stored(builder_storage(builder)), ENTRIES);
    builder_close(builder);
    struct identity identity = {.member_id = SELF, .name = "n1", .state = IDENTITY_COMPLETE, .bootstrap = bootstrap};
    ck_assert_int_eq(identity_store(own, &identity), 0);
    ck_assert_int_eq(version_file_store(disk_posix(), directory, &first_file), 0);
    identity_close(own);
}

static void old_directory(const char *directory, bool snapshot, const struct configuration *configuration)
{
    old_directory_at(directory, snapshot, configuration, CONFIGURATION_AT);
}

static struct inspection *look(const char *directory)
{
    const struct inspect_options options = {.directory = directory, .disk = disk_posix(), .kv = kv_lmdb()};
    struct inspection *inspection;
    size_t count;
    int rc = inspect_open(&options, &inspection, why, sizeof why);
    ck_assert_msg(rc == 0, "%s", why);
    ck_assert_int_eq(inspect_verify(inspection), 0);
    const struct inspect_issue *issues = inspect_issues(inspection, &count);
    ck_assert_msg(count == 0, "%s: %s", issues[0].file, issues[0].text);
    return inspection;
}

static int restore_file(const struct restore_options *options, const char *file, struct backup_summary *ret_summary,
                        struct restore_result *ret)
{
    static struct backup_plan plan;
    int rc =
        backup_plan_open(&plan, disk_posix(), file, (struct backup_until){BACKUP_UNTIL_END, 0}, NULL, why, sizeof why);
    if (rc == 0) rc = restore_from_backup(options, &plan, ret, why, sizeof why);
    *ret_summary = plan.summary;
    backup_plan_close(&plan);
    return rc;
}

static void backup_make(const char *directory, const char *file)
{
    struct backup_summary summary;
    struct inspection *inspection = look(directory);
    int rc = backup_create(inspection, &(struct backup_target){disk_posix(), file, NULL}, 5000, NULL, &summary, why,
                           sizeof why);
    ck_assert_msg(rc == 0, "%s", why);
    ck_assert_uint_eq(summary.head.last, ENTRIES);
    inspect_close(inspection);
}

static struct restore_options epoch_of(const char *directory)
{
    return (struct restore_options){.storage = sizes(directory),
                                    .cluster = "again",
                                    .node = "n1",
                                    .client = "x:1",
                                    .peer = "x:2",
                                    .cluster_id = 4711,
                                    .random_id = 0xabc};
}

static void check_same(struct inspection *one, struct inspection *other, raft_index index)
{
    struct entry_header h, o;
    const uint8_t *entry;
    ck_assert_int_eq(inspect_entry(one, index, &entry, &h, NULL, NULL), 0);
    ck_assert_int_eq(inspect_entry(other, index, &entry, &o, NULL, NULL), 0);
    ck_assert_uint_eq(h.header_crc, o.header_crc); /* the crc identifies this entry and all earlier entries */
}

static struct configuration configuration_in(struct inspection *inspection, raft_index index)
{
    const uint8_t *entry;
    struct entry_header header;
    struct configuration configuration;
    ck_assert_int_eq(inspect_entry(inspection, index, &entry, &header, NULL, NULL), 0);
    ck_assert_uint_eq(header.type, ENTRY_CONFIGURATION);
    ck_assert_int_eq(configuration_read(entry + ENTRY_HEADER_BYTES, header.bytes - ENTRY_HEADER_BYTES, &configuration),
                     0);
    return configuration;
}

static void check_alone(const struct configuration *configuration, raft_member id)
{
    ck_assert_uint_eq(configuration->member_count, 1);
    ck_assert_uint_eq(configuration->members[0].id, id);
    ck_assert_int_eq(configuration->members[0].role, CONFIGURATION_VOTER);
    ck_assert_str_eq(configuration->members[0].peer, "x:2");
    ck_assert_uint_eq(configuration->uncommitted_bytes_max, 16384); /* the group's constants stay */
    ck_assert_uint_eq(configuration->cluster_id, 4711);
    ck_assert_uint_eq(configuration->incarnation, 2);
}

TEST(a_restored_directory_holds_all_that_was_committed_and_is_another_cluster)
{
    for (int snapshot = 0; snapshot < 2; snapshot++) {
        char old[128], file[128], again[128];
        struct backup_summary summary;
        struct restore_result result;
        snprintf(old, sizeof old, "%s/old%d", folder, snapshot);
        snprintf(file, sizeof file, "%s/file%d", folder, snapshot);
        snprintf(again, sizeof again, "%s/again%d", folder, snapshot);
        old_directory(old, snapshot != 0, &bootstrap.configuration);
        backup_make(old, file);
        const struct restore_options options = epoch_of(again);
        int rc = restore_file(&options, file, &summary, &result);
        ck_assert_msg(rc == 0, "%s", why);
        struct inspection *before = look(old), *after = look(again);
        const struct inspect_view *v = inspect_view(after);
        for (raft_index i = snapshot != 0 ? SNAPSHOT_AT + 1 : 1; i <= ENTRIES; i++) check_same(before, after, i);
        ck_assert_uint_eq(v->table.snapshot.base.index, snapshot != 0 ? SNAPSHOT_AT : 0);
        ck_assert_uint_eq(v->last, ENTRIES + 2);
        ck_assert_uint_eq(v->commit, ENTRIES + 2);
        ck_assert_uint_eq(v->identity.bootstrap.cluster_id, 42); /* the bootstrap record keeps the old id */
        ck_assert_str_eq(v->identity.bootstrap.cluster, "again");
        ck_assert_uint_eq(v->identity.member_id, 0xabc);
        ck_assert_int_eq(v->identity.state, IDENTITY_COMPLETE);
        ck_assert_uint_eq(v->identity.joined.index, ENTRIES + 2);
        ck_assert_uint_eq(v->hard_state.term, 5); /* higher than the last entry's term */
        /* R6: first a joint configuration with the old voters, then the new voter alone. */
        struct configuration joint = configuration_in(after, ENTRIES + 1), alone = configuration_in(after, ENTRIES + 2);
        ck_assert_uint_eq(joint.member_count, 4);
        ck_assert_int_eq(configuration_find(&joint, 0xabc)->role, CONFIGURATION_INCOMING);
        ck_assert_int_eq(configuration_find(&joint, SECOND)->role, CONFIGURATION_LEAVING);
        check_alone(&alone, 0xabc);
        inspect_close(before);
        inspect_close(after);
    }
}

static unsigned writes_left; /* until the disk is full */

static int filling_pwritev(struct disk_file *file, const struct iovec *parts, int count, uint64_t offset)
{
    if (writes_left == 0) return LOCKSTEP_ENOSPC;
    writes_left--;
    return disk_posix()->pwritev(file, parts, count, offset);
}

TEST(a_restore_that_fills_the_disk_at_any_write_can_be_repeated)
{
    char old[128], file[128], again[128];
    struct backup_summary summary;
    struct restore_result result;
    snprintf(old, sizeof old, "%s/old", folder);
    snprintf(file, sizeof file, "%s/file", folder);
    snprintf(again, sizeof again, "%s/again", folder);
    old_directory(old, true, &bootstrap.configuration);
    backup_make(old, file);

    struct disk disk = *disk_posix();
    struct restore_options options = epoch_of(again);
    disk.pwritev = filling_pwritev;
    options.storage.disk = &disk;
    for (unsigned writes = 0;; writes++) {
        writes_left = writes;
        int rc = restore_file(&options, file, &summary, &result);
        if (rc == 0) break;

        ck_assert_msg(rc == LOCKSTEP_ENOSPC && strstr(why, "the disk is full") != NULL, "write %u: %s", writes, why);
        ck_assert_int_ne(access(path_of("again/snapshot-5"), F_OK), 0);
    }

    struct inspection *before = look(old), *after = look(again);
    for (raft_index i = SNAPSHOT_AT + 1; i <= ENTRIES; i++) check_same(before, after, i);
    inspect_close(before);
    inspect_close(after);
}

TEST(a_restore_makes_the_folder_of_the_journal_on_its_disk)
{
    char old[128], file[128], again[128], disk[128], journals[160];
    struct backup_summary summary;
    struct restore_result result;
    snprintf(old, sizeof old, "%s/journal-old", folder);
    snprintf(file, sizeof file, "%s/journal-file", folder);
    snprintf(again, sizeof again, "%s/journal-again", folder);
    snprintf(disk, sizeof disk, "%s/journal-disk", folder);
    snprintf(journals, sizeof journals, "%s/n1", disk);
    old_directory(old, false, &bootstrap.configuration);
    backup_make(old, file);
    struct restore_options options = epoch_of(again);
    options.storage.journal_directory = journals;
    ck_assert_int_ne(restore_file(&options, file, &summary, &result), 0); /* the disk is not mounted */
    ck_assert_msg(strstr(why, "create its parent directory") != NULL, "%s", why);
    ck_assert_int_ne(access(again, F_OK), 0);
    ck_assert_int_eq(mkdir(disk, 0700), 0);
    int rc = restore_file(&options, file, &summary, &result);
    ck_assert_msg(rc == 0, "%s", why);
    snprintf(disk, sizeof disk, "%.100s/journal", journals);
    ck_assert_int_eq(access(disk, F_OK), 0);
}

TEST(the_members_in_a_backups_snapshot_are_those_who_leave) /* R6 */
{
    char old[128], file[128], again[128];
    struct backup_summary summary;
    struct restore_result result;
    struct configuration later = bootstrap.configuration;
    struct storage_configuration there;
    later.members[2] = (struct configuration_member){
        .id = 0x4444, .role = CONFIGURATION_VOTER, .name = "n4", .client = "d:1", .peer = "d:2"};
    snprintf(old, sizeof old, "%s/old", folder);
    snprintf(file, sizeof file, "%s/file", folder);
    snprintf(again, sizeof again, "%s/again", folder);
    old_directory_at(old, true, &later, SNAPSHOT_AT - 2);
    backup_make(old, file);
    const struct restore_options options = epoch_of(again);
    int rc = restore_file(&options, file, &summary, &result);
    ck_assert_msg(rc == 0, "%s", why);
    struct inspection *after = look(again);
    struct configuration joint = configuration_in(after, ENTRIES + 1), alone = configuration_in(after, ENTRIES + 2);
    ck_assert_ptr_null(configuration_find(&joint, THIRD));
    ck_assert_ptr_nonnull(configuration_find(&joint, 0x4444));
    ck_assert_int_eq(configuration_find(&joint, 0x4444)->role, CONFIGURATION_LEAVING);
    check_alone(&alone, 0xabc);
    inspect_configuration(after, SNAPSHOT_AT, &there);
    ck_assert_uint_eq(there.index, SNAPSHOT_AT - 2);
    ck_assert_ptr_nonnull(configuration_find(&there.configuration, 0x4444));
    inspect_close(after);
}

TEST(a_directory_that_holds_a_node_is_not_restored_into)
{
    char old[128], file[128];
    struct backup_summary summary;
    struct restore_result result;
    snprintf(old, sizeof old, "%s/old", folder);
    snprintf(file, sizeof file, "%s/file", folder);
    old_directory(old, false, &bootstrap.configuration);
    backup_make(old, file);
    const struct restore_options options = epoch_of(old);
    ck_assert_int_eq(restore_file(&options, file, &summary, &result), LOCKSTEP_EEXIST);
    ck_assert_ptr_nonnull(strstr(why, "nothing was changed"));
    struct inspection *inspection = look(old);
    ck_assert_uint_eq(inspect_view(inspection)->identity.bootstrap.cluster_id, 42);
    ck_assert_uint_eq(inspect_view(inspection)->last, ENTRIES);
    inspect_close(inspection);
}

TEST(a_directory_that_was_half_restored_is_refused_by_a_start_and_by_a_restore)
{
    struct identity_directory *own;
    struct identity identity;
    ck_assert_int_eq(identity_claim(disk_posix(), path_of("half"), &own, why, sizeof why), 0);
    identity_close(own);
    char boot[400];
    snprintf(boot, sizeof boot, "%s/boot", path_of("half"));
    int fd = open(boot, O_CREAT | O_WRONLY, 0600); /* the storage's first file; the identity comes last */
    ck_assert_int_ge(fd, 0);
    close(fd);
    ck_assert_int_eq(identity_open(disk_posix(), path_of("half"), "n1", 1, &own, &identity, why, sizeof why),
                     LOCKSTEP_ECORRUPT);
    ck_assert_int_eq(identity_claim(disk_posix(), path_of("half"), &own, why, sizeof why), LOCKSTEP_EEXIST);
}

TEST(a_survivor_goes_on_alone_with_all_that_it_has)
{
    char old[128];
    struct restore_result result;
    snprintf(old, sizeof old, "%s/old", folder);
    old_directory(old, true, &bootstrap.configuration);
    const struct restore_options options = epoch_of(old);
    int rc = restore_from_survivor(&options, &result, why, sizeof why);
    ck_assert_msg(rc == 0, "%s", why);
    ck_assert_uint_eq(result.last.index, ENTRIES + 2);
    struct inspection *inspection = look(old);
    const struct inspect_view *v = inspect_view(inspection);
    ck_assert_uint_eq(v->identity.bootstrap.cluster_id, 42); /* the bootstrap record keeps the old id */
    ck_assert_uint_eq(v->configuration.configuration.cluster_id, 4711);
    ck_assert_uint_eq(v->identity.member_id, SELF);
    ck_assert_uint_eq(v->commit, ENTRIES + 2);
    struct configuration joint = configuration_in(inspection, ENTRIES + 1),
                         alone = configuration_in(inspection, ENTRIES + 2);
    ck_assert_int_eq(configuration_find(&joint, SELF)->role, CONFIGURATION_VOTER);
    ck_assert_int_eq(configuration_find(&joint, THIRD)->role, CONFIGURATION_LEAVING);
    check_alone(&alone, SELF);
    inspect_close(inspection);
}

TEST(without_flushes_what_restore_and_recover_wrote_still_outlives_the_host)
{
    char old[128], file[128], again[128];
    struct backup_summary summary;
    struct restore_result result;
    struct boot boot;
    bootstrap.configuration.level = DURABILITY_LEVEL_OS;
    snprintf(old, sizeof old, "%s/old", folder);
    snprintf(file, sizeof file, "%s/file", folder);
    snprintf(again, sizeof again, "%s/again", folder);
    old_directory(old, true, &bootstrap.configuration);
    backup_make(old, file);
    struct restore_options options = epoch_of(again);
    ck_assert_int_eq(restore_file(&options, file, &summary, &result), 0);
    options = epoch_of(old);
    ck_assert_int_eq(restore_from_survivor(&options, &result, why, sizeof why), 0);
    ck_assert_int_eq(boot_read(disk_posix(), again, &boot), 0);
    ck_assert(boot.clean);
    ck_assert_int_eq(boot_read(disk_posix(), old, &boot), 0);
    ck_assert(boot.clean);
}

TEST(a_change_of_members_that_was_under_way_is_ended_first) /* R6 */
{
    char old[128];
    struct restore_result result;
    struct configuration joint = bootstrap.configuration;
    joint.members[1].role = CONFIGURATION_LEAVING;
    joint.members[joint.member_count++] = (struct configuration_member){
        .id = 0x4444, .role = CONFIGURATION_INCOMING, .name = "n4", .client = "d:1", .peer = "d:2"};
    snprintf(old, sizeof old, "%s/old", folder);
    old_directory(old, false, &joint);
    const struct restore_options options = epoch_of(old);
    ck_assert_int_eq(restore_from_survivor(&options, &result, why, sizeof why), 0);
    ck_assert_uint_eq(result.last.index, ENTRIES + 3);
    struct inspection *inspection = look(old);
    struct configuration ended = configuration_in(inspection, ENTRIES + 1),
                         next = configuration_in(inspection, ENTRIES + 2),
                         alone = configuration_in(inspection, ENTRIES + 3);
    ck_assert(!configuration_is_joint(&ended));
    ck_assert_ptr_null(configuration_find(&ended, SECOND));
    ck_assert_int_eq(configuration_find(&ended, 0x4444)->role, CONFIGURATION_VOTER);
    ck_assert_int_eq(configuration_find(&next, 0x4444)->role, CONFIGURATION_LEAVING);
    check_alone(&alone, SELF);
    inspect_close(inspection);
}

/* --- reading a backup --------------------------------------------------------------------------------------------------- */

struct memory {
    const uint8_t *bytes;
    size_t count;
};

static int error_at_the_end; /* of a read after the last byte */

/* A disk with a single file: the struct memory in the context. */
static int open_memory(void *context, const char *name, int flags, struct disk_file **ret)
{
    (void)name;
    (void)flags;
    *ret = context;
    return 0;
}

static void close_memory(struct disk_file *file)
{
    (void)file;
}

static int read_memory(struct disk_file *file, void *to, size_t bytes, uint64_t offset, size_t *ret_count)
{
    const struct memory *from = (const void *)file;
    *ret_count = 0;
    if (offset >= from->count) return error_at_the_end;
    *ret_count = bytes < from->count - offset ? bytes : from->count - (size_t)offset;
    memcpy(to, from->bytes + offset, *ret_count);
    return 0;
}

static int read_bytes(const uint8_t *bytes, size_t count)
{
    struct memory memory = {bytes, count};
    const struct disk disk = {.context = &memory, .open = open_memory, .close = close_memory, .pread = read_memory};
    struct backup_summary summary;
    why[0] = 0;
    int rc = backup_read_file(&disk, "memory", NULL, &summary, why, sizeof why);
    ck_assert_uint_le(summary.bytes, count);
    return rc;
}

static uint8_t *backup_bytes(size_t *ret_count)
{
    char old[128], file[128];
    struct stat status;
    snprintf(old, sizeof old, "%s/old", folder);
    snprintf(file, sizeof file, "%s/file", folder);
    old_directory(old, true, &bootstrap.configuration);
    backup_make(old, file);
    int fd = open(file, O_RDONLY);
    ck_assert_int_eq(fstat(fd, &status), 0);
    uint8_t *bytes = malloc((size_t)status.st_size + 1);
    ck_assert_int_eq(read(fd, bytes, (size_t)status.st_size), status.st_size);
    close(fd);
    *ret_count = (size_t)status.st_size;
    return bytes;
}

TEST(a_backup_with_any_byte_changed_or_missing_is_refused_with_its_place)
{
    size_t count;
    uint8_t *bytes = backup_bytes(&count);
    ck_assert_int_eq(read_bytes(bytes, count), 0);
    for (size_t i = 0; i < count; i++) {
        bytes[i] ^= (uint8_t)(1u << i % 8);
        ck_assert_msg(read_bytes(bytes, count) == LOCKSTEP_ECORRUPT, "byte %zu: %s", i, why);
        ck_assert_ptr_nonnull(strstr(why, "at byte"));
        bytes[i] ^= (uint8_t)(1u << i % 8);
    }
    for (size_t i = 0; i < count; i += 13) ck_assert_int_eq(read_bytes(bytes, i), LOCKSTEP_ECORRUPT);
    bytes[count] = 0;
    ck_assert_int_eq(read_bytes(bytes, count + 1), LOCKSTEP_ECORRUPT);
    error_at_the_end = LOCKSTEP_EIO;
    ck_assert_int_eq(read_bytes(bytes, count), LOCKSTEP_EIO);
    error_at_the_end = 0;
    ck_assert_ptr_nonnull(strstr(why, "cannot be read"));
    free(bytes);
}

TEST(a_backup_of_another_format_is_refused_with_the_release_to_use)
{
    size_t count;
    uint32_t head_bytes, version = 10200;
    uint8_t *bytes = backup_bytes(&count);
    memcpy(&head_bytes, bytes + 12, sizeof head_bytes);
    memcpy(bytes + 8, &version, sizeof version);
    uint32_t crc = crc32c(bytes + 8, head_bytes - 8);
    memcpy(bytes + 4, &crc, sizeof crc);
    ck_assert_int_eq(read_bytes(bytes, count), LOCKSTEP_EVERSION);
    ck_assert_ptr_nonnull(strstr(why, "use lockstep 1.2"));
    free(bytes);
}

TEST_LOOP(a_backup_with_a_newer_layout_or_level_in_a_record_is_not_called_corrupt, 0, 2)
{
    size_t count;
    uint8_t *bytes = backup_bytes(&count), *configuration = memmem(bytes, count, "LSCG", 4);
    uint8_t *const records[] = {configuration, memmem(bytes, count, "LSBT", 4), bytes}; /* each within the next */
    memcpy(configuration + (_i == 0 ? 8 : 60), &(uint32_t){10200}, 4);
    for (size_t i = 0; i < 3; i++) {
        uint32_t record_bytes;
        memcpy(&record_bytes, records[i] + 12, sizeof record_bytes);
        const uint32_t crc = crc32c(records[i] + 8, record_bytes - 8);
        memcpy(records[i] + 4, &crc, sizeof crc);
    }
    ck_assert_int_eq(read_bytes(bytes, count), LOCKSTEP_EVERSION);
    ck_assert_ptr_nonnull(strstr(why, "use lockstep 1.2"));
    free(bytes);
}

/* The cluster is bootstrapped at one level with one runtime, and a configuration at `changed_at` has others. */
static const struct age {
    uint32_t levels[2];
    const char *runtimes[2];
    raft_index changed_at;
    const char *advice; /* NULL = the cluster is not too old */
} ages[] = {
    {{200, 200}, {"", ""}, CONFIGURATION_AT, "(format level below 400); " FORMAT_MIGRATE},
    {{200, 400}, {"", ""}, CONFIGURATION_AT, NULL},
    {{400, 400}, {"managed 0.3.0", "managed 0.3.0"}, CONFIGURATION_AT, "older than 0.4; " FORMAT_MIGRATE},
    {{400, 400}, {"entities 0.3.0", "entities 0.4.0"}, CONFIGURATION_AT, "older than 0.4; " FORMAT_MIGRATE},
    {{400, 400}, {"managed 0.4.0", "managed 0.2.0"}, CONFIGURATION_AT, "older than 0.4; " FORMAT_MIGRATE},
    {{200, 400}, {"managed 0.3.0", "managed 0.4.0"}, SNAPSHOT_AT - 1, NULL},
    {{200, 400}, {"managed 0.4.0-dev", "managed 0.4.0-dev"}, CONFIGURATION_AT, "older than 0.4; " FORMAT_MIGRATE},
    {{400, 500}, {"managed 0.3.0", "managed 0.5.0"}, CONFIGURATION_AT, "older than 0.4; " FORMAT_MIGRATE},
    {{400, 500}, {"managed 0.4.0-dev", "managed 0.4.0-dev"}, CONFIGURATION_AT, NULL},
    {{400, 400}, {"managed 0.4.1-dev", "managed 0.5.0-dev"}, CONFIGURATION_AT, NULL},
};

static void configurations_age(const struct age *age, struct configuration *changed)
{
    struct configuration *const configurations[] = {&bootstrap.configuration, changed};
    for (int i = 0; i < 2; i++) {
        configurations[i]->format_level = age->levels[i];
        strcpy(configurations[i]->machine.active.runtime.text, age->runtimes[i]);
    }
}

static void aged_directory(const char *directory, const struct age *age)
{
    struct configuration changed = bootstrap.configuration;
    configurations_age(age, &changed);
    old_directory_at(directory, true, &changed, age->changed_at);
}

static void expect_age(int rc, const struct age *age)
{
    ck_assert_msg(rc == (age->advice != NULL ? LOCKSTEP_EVERSION : 0), "%d: %s", rc, why);
    if (age->advice != NULL) ck_assert_msg(strstr(why, age->advice) != NULL, "%s", why);
}

/* A checksum of the files that hold the directory's log and identity. */
static uint32_t directory_crc(const char *directory)
{
    static const char *const names[] = {"identity", "boot", "journal", "data.mdb"};
    uint32_t crc = 0;
    for (size_t i = 0; i < sizeof names / sizeof names[0]; i++) {
        char file[STORAGE_PATH_BYTES_MAX], bytes[4096];
        ck_assert_int_eq(storage_path(file, directory, names[i]), 0);
        FILE *stream = fopen(file, "rb");
        ck_assert_ptr_nonnull(stream);
        for (size_t count; (count = fread(bytes, 1, sizeof bytes, stream)) > 0;) crc = crc32c_extend(crc, bytes, count);
        fclose(stream);
    }
    return crc;
}

TEST_LOOP(a_directory_from_before_the_oldest_level_is_refused_unchanged, 0, sizeof ages / sizeof *ages) /* U9 */
{
    char old[128];
    struct restore_result result;
    snprintf(old, sizeof old, "%s/old", folder);
    aged_directory(old, &ages[_i]);
    const uint32_t crc = directory_crc(old);

    const struct restore_options options = epoch_of(old);
    expect_age(restore_from_survivor(&options, &result, why, sizeof why), &ages[_i]);

    if (ages[_i].advice != NULL) ck_assert_uint_eq(directory_crc(old), crc);
}

/* Write a backup with no snapshot and a single entry, as backup_create() would not for a directory that is too old. */
static void aged_backup(const char *file, const struct age *age)
{
    static uint8_t entry[ENTRY_HEADER_BYTES + CONFIGURATION_BYTES_MAX];
    struct configuration changed = bootstrap.configuration;
    configurations_age(age, &changed);

    struct entry_header header = {.type = ENTRY_CONFIGURATION,
                                  .bytes =
                                      ENTRY_HEADER_BYTES + configuration_write(&changed, entry + ENTRY_HEADER_BYTES),
                                  .index = 1,
                                  .term = 1,
                                  .time_ns = bootstrap.time_ns,
                                  .first_position = 1};
    entry_seal(entry, &header);

    const struct backup_head head = {.member_id = SELF, .node = "n1", .bootstrap = bootstrap, .last = 1};
    struct backup_summary summary;
    backup_summary_begin(&summary, &head);
    ck_assert_int_eq(backup_summary_add(&summary, entry, &header), 0);

    struct backup_writer writer;
    ck_assert_int_eq(backup_writer_open(&writer, &(struct backup_target){disk_posix(), file, NULL}, why, sizeof why),
                     0);
    ck_assert_int_eq(backup_write_head(&writer, &head), 0);
    ck_assert_int_eq(backup_write_entry(&writer, entry, header.bytes), 0);
    ck_assert_int_eq(backup_write_file(&writer, &first_file), 0);
    ck_assert_int_eq(backup_writer_close(&writer, backup_write_end(&writer, &summary), why, sizeof why), 0);
}

TEST_LOOP(a_backup_from_before_the_oldest_level_makes_no_directory, 0, sizeof ages / sizeof *ages) /* U9 */
{
    char old[128], again[128];
    struct backup_summary summary;
    struct restore_result result;
    snprintf(old, sizeof old, "%s/old", folder);
    snprintf(again, sizeof again, "%s/again", folder);
    if (ages[_i].advice != NULL) {
        aged_backup(path_of("file"), &ages[_i]);
    } else {
        aged_directory(old, &ages[_i]);
        backup_make(old, path_of("file"));
    }

    const struct restore_options options = epoch_of(again);
    expect_age(restore_file(&options, path_of("file"), &summary, &result), &ages[_i]);

    ck_assert_int_eq(stat(again, &(struct stat){0}) == 0, ages[_i].advice == NULL);
}

TEST(a_corrupt_backup_makes_no_directory)
{
    size_t count;
    char file[128], again[128];
    struct backup_summary summary;
    struct restore_result result;
    struct stat status;
    snprintf(file, sizeof file, "%s/file", folder);
    snprintf(again, sizeof again, "%s/again", folder);
    free(backup_bytes(&count));
    ck_assert_int_eq(truncate(file, (off_t)count - 1), 0);
    const struct restore_options options = epoch_of(again);
    ck_assert_int_eq(restore_file(&options, file, &summary, &result), LOCKSTEP_ECORRUPT);
    ck_assert_int_ne(stat(again, &status), 0);
}

TEST(a_backup_that_cannot_get_its_name_leaves_nothing) /* so that the next backup can succeed */
{
    char old[128];
    const enum sim_disk_full_at full[] = {SIM_DISK_FULL_AT_RENAME, SIM_DISK_FULL_AT_NAMES, SIM_DISK_FULL_NOWHERE};
    struct sim_disk *disk = sim_disk_open(1);
    snprintf(old, sizeof old, "%s/old", folder);
    old_directory(old, true, &bootstrap.configuration);
    for (int i = 0; i < 3; i++) {
        struct inspection *inspection = look(old);
        struct backup_summary summary;
        bool there = false;
        sim_disk_full_at(disk, full[i]);
        why[0] = 0;
        int rc = backup_create(inspection, &(struct backup_target){sim_disk(disk), "b/file", NULL}, 1, NULL, &summary,
                               why, sizeof why);
        ck_assert_msg(rc == (i < 2 ? LOCKSTEP_ENOSPC : 0), "%d: %d %s", i, rc, why);
        ck_assert_int_eq(sim_disk(disk)->exists(sim_disk(disk)->context, "b/file", &there), 0);
        ck_assert_msg(there == (i == 2), "%d: %s", i, why);
        ck_assert_int_eq(sim_disk(disk)->exists(sim_disk(disk)->context, "b/file.new", &there), 0);
        ck_assert(!there);
        inspect_close(inspection);
    }
    sim_disk_close(disk);
}

/* NFS grants an exclusive lock only on a file that is open for writing. */
static int open_on_nfs(void *context, const char *name, int flags, struct disk_file **ret)
{
    if ((flags & DISK_LOCK) != 0 && (flags & DISK_READ_ONLY) != 0) return LOCKSTEP_EIO;
    return disk_posix()->open(context, name, flags, ret);
}

static int open_without_lock_server(void *context, const char *name, int flags, struct disk_file **ret)
{
    return (flags & DISK_LOCK) != 0 ? LOCKSTEP_EIO : disk_posix()->open(context, name, flags, ret);
}

TEST_LOOP(an_overlapping_backup_leaves_the_first_one_its_file, 0, 2) /* BK2 */
{
    struct disk disk = *disk_posix();
    disk.open = _i == 0 ? open_on_nfs : open_without_lock_server;
    const char *file = path_of("file");
    struct backup_writer first, second;
    ck_assert_int_eq(backup_writer_open(&first, &(struct backup_target){disk_posix(), file, NULL}, why, sizeof why), 0);
    ck_assert_int_eq(backup_write_bytes(&first, "whole", 5, NULL, 0), 0);

    ck_assert_int_eq(backup_writer_open(&second, &(struct backup_target){&disk, file, NULL}, why, sizeof why),
                     _i == 0 ? LOCKSTEP_ELOCKED : LOCKSTEP_EIO);

    struct stat status;
    ck_assert_int_eq(backup_writer_close(&first, 0, why, sizeof why), 0);
    ck_assert_int_eq(stat(file, &status), 0);
    ck_assert_int_eq(status.st_size, 5);
}

static struct backup_writer earlier_writer;

static int open_after_earlier_writer(void *context, const char *name, int flags, struct disk_file **ret)
{
    if (earlier_writer.file != NULL) ck_assert_int_eq(backup_writer_close(&earlier_writer, 0, why, sizeof why), 0);
    earlier_writer.file = NULL;
    return disk_posix()->open(context, name, flags, ret);
}

TEST(a_backup_does_not_replace_one_that_has_finished_just_before_it_got_the_lock)
{
    struct disk disk = *disk_posix();
    disk.open = open_after_earlier_writer;
    const char *file = path_of("file");
    struct backup_writer later;
    ck_assert_int_eq(
        backup_writer_open(&earlier_writer, &(struct backup_target){disk_posix(), file, NULL}, why, sizeof why), 0);

    ck_assert_int_eq(backup_writer_open(&later, &(struct backup_target){&disk, file, NULL}, why, sizeof why),
                     LOCKSTEP_EEXIST);
    ck_assert_int_ne(access(path_of("file.new"), F_OK), 0);
}

static int no_pread(struct disk_file *file, void *to, size_t bytes, uint64_t offset, size_t *ret_bytes)
{
    (void)file;
    (void)to;
    (void)bytes;
    (void)offset;
    (void)ret_bytes;
    return LOCKSTEP_EIO;
}

TEST(a_snapshot_that_cannot_be_read_is_not_called_a_file_that_cannot_be_written)
{
    char old[128];
    struct disk disk = *disk_posix();
    const struct inspect_options options = {.directory = old, .disk = &disk, .kv = kv_lmdb()};
    struct inspection *inspection;
    struct backup_summary summary;
    snprintf(old, sizeof old, "%s/old", folder);
    old_directory(old, true, &bootstrap.configuration);
    ck_assert_int_eq(inspect_open(&options, &inspection, why, sizeof why), 0);
    disk.pread = no_pread;
    ck_assert_int_eq(backup_create(inspection, &(struct backup_target){disk_posix(), path_of("file"), NULL}, 1, NULL,
                                   &summary, why, sizeof why),
                     LOCKSTEP_EIO);
    ck_assert_msg(strstr(why, "its snapshot cannot be read") != NULL && strstr(why, "another node") != NULL, "%s", why);
    inspect_close(inspection);
}

TEST(a_corrupt_directory_is_not_backed_up)
{
    char old[128], file[128];
    struct backup_summary summary;
    struct inspection *inspection;
    struct stat status;
    snprintf(old, sizeof old, "%s/old", folder);
    snprintf(file, sizeof file, "%s/file", folder);
    old_directory(old, false, &bootstrap.configuration);
    snprintf(why, sizeof why, "%s/boot", old);
    ck_assert_int_eq(truncate(why, 10), 0);
    const struct inspect_options options = {.directory = old, .disk = disk_posix(), .kv = kv_lmdb()};
    ck_assert_int_eq(inspect_open(&options, &inspection, why, sizeof why), 0);
    ck_assert_int_eq(backup_create(inspection, &(struct backup_target){disk_posix(), file, NULL}, 1, NULL, &summary,
                                   why, sizeof why),
                     LOCKSTEP_ECORRUPT);
    inspect_close(inspection);
    ck_assert_int_ne(stat(file, &status), 0);
}

/* --- the machine's versions --------------------------------------------------------------------------------------------- */

/* Make a directory whose log changes the version at entry `at`. The configuration is as large as a
 * new incarnation allows, and the second file needs several parts of a backup. Returns the newest record. */
static struct machine_record upgraded_directory(const char *directory, raft_index at)
{
    static uint8_t bytes[(1 << 20) + 5];
    state_make(bytes, sizeof bytes);
    const struct version_file second = {version_id_of(bytes, sizeof bytes), bytes, sizeof bytes};
    struct configuration later = bootstrap.configuration;
    for (; later.member_count < RAFT_MEMBERS_MAX - 1; later.member_count++) {
        later.members[later.member_count] = later.members[1];
        later.members[later.member_count].id = later.member_count;
        later.members[later.member_count].role = later.member_count == 3 ? CONFIGURATION_INCOMING : CONFIGURATION_VOTER;
    }
    later.machine.active = (struct machine_version){.id = second.id, .text = "2"};
    later.machine.newest = (struct machine_change){MACHINE_CHANGE_VERSION, 0, CONFIGURATION_AT, 0, {at, 0}};
    later.machine.skipped_count = 100;
    later.machine.skipped[SKIPPED_KEPT - 1].position = 3;
    old_directory(directory, true, &later);
    ck_assert_int_eq(version_file_store(disk_posix(), directory, &second), 0);
    return later.machine;
}

TEST(restore_and_recover_keep_the_machines_record_and_files) /* U2 */
{
    char directories[2][128];
    struct backup_summary summary;
    struct restore_result result;
    for (int i = 0; i < 2; i++) snprintf(directories[i], sizeof directories[i], "%s/%d", folder, i);
    struct machine_record record = upgraded_directory(directories[0], CONFIGURATION_AT);
    backup_make(directories[0], path_of("file"));
    struct restore_options options = epoch_of(directories[0]);
    ck_assert_msg(restore_from_survivor(&options, &result, why, sizeof why) == 0, "%s", why);
    options = epoch_of(directories[1]);
    ck_assert_msg(restore_file(&options, path_of("file"), &summary, &result) == 0, "%s", why);
    for (int i = 0; i < 2; i++) {
        struct inspection *inspection = look(directories[i]);
        size_t issues;
        inspect_verify_versions(inspection);
        (void)inspect_issues(inspection, &issues);
        ck_assert_uint_eq(issues, 0);
        ck_assert_uint_eq(inspect_view(inspection)->versions.count, 2);
        for (raft_index index = ENTRIES + 1; index <= ENTRIES + INCARNATION_STEPS_MAX; index++) {
            struct configuration step = configuration_in(inspection, index);
            ck_assert_mem_eq(&step.machine, &record, sizeof record);
        }
        inspect_close(inspection);
    }
}

TEST(a_directory_from_which_no_machine_can_start_is_not_backed_up)
{
    static const char *const reasons[] = {".so is missing", ".so is corrupt", "has changed a command"};
    for (int i = 0; i < 3; i++) {
        char old[128], plugin[256];
        struct backup_summary summary;
        size_t count;
        snprintf(old, sizeof old, "%s/%d", folder, i);
        (void)upgraded_directory(old, i < 2 ? CONFIGURATION_AT : SNAPSHOT_AT);
        snprintf(plugin, sizeof plugin, "%s/plugins/%s.so", old, version_hex(&first_file.id).text);
        if (i < 2) ck_assert_int_eq(i == 0 ? unlink(plugin) : truncate(plugin, 8), 0);
        struct inspection *inspection = look(old);
        ck_assert_int_eq(backup_create(inspection, &(struct backup_target){disk_posix(), path_of("file"), NULL}, 1,
                                       NULL, &summary, why, sizeof why),
                         LOCKSTEP_ECORRUPT);
        ck_assert_msg(strstr(why, reasons[i]) != NULL, "%s", why);
        ck_assert_int_ne(access(path_of("file"), F_OK), 0);
        inspect_verify_versions(inspection);
        const struct inspect_issue *issue = inspect_issues(inspection, &count);
        if (i < 2) ck_assert(count == 1 && strstr(issue->text, reasons[i]) != NULL);
        inspect_close(inspection);
    }
}
