/* SPDX-License-Identifier: Apache-2.0 */
/* disk.c - see disk.h. */
#include "tests/unit/conformance/disk.h"

#include <stdio.h>
#include <string.h>

#include "lockstep/errors.h"
#include "tests/support/unit.h"

static char directory[256];
static const struct disk *disk;
static struct disk_file *file;

static void setup(void)
{
    disk = conformance_disk_begin(directory);
    file = NULL;
}

static void teardown(void)
{
    disk->close(file);
    conformance_disk_end();
}

TEST_FIXTURE(setup, teardown);

static const char *path_of(const char *name)
{
    static char path[2][512];
    static unsigned turn;
    char *to = path[turn++ % 2];
    snprintf(to, sizeof path[0], "%s/%s", directory, name);
    return to;
}

static void open_new(const char *name)
{
    ck_assert_int_eq(disk->open(disk->context, path_of(name), DISK_CREATE | DISK_EXCLUSIVE, &file), 0);
}

static void write_text(const char *text, uint64_t offset)
{
    const struct iovec part = {.iov_base = (void *)(uintptr_t)text, .iov_len = strlen(text)};
    ck_assert_int_eq(disk->pwritev(file, &part, 1, offset), 0);
}

static size_t read_some(void *to, size_t bytes, uint64_t offset)
{
    size_t count = 12345;
    ck_assert_int_eq(disk->pread(file, to, bytes, offset, &count), 0);
    return count;
}

TEST(missing_file_is_not_found)
{
    ck_assert_int_eq(disk->open(disk->context, path_of("none"), 0, &file), LOCKSTEP_ENOTFOUND);
    ck_assert_int_eq(disk->unlink(disk->context, path_of("none")), LOCKSTEP_ENOTFOUND);
    ck_assert_int_eq(disk->rename(disk->context, path_of("none"), path_of("other")), LOCKSTEP_ENOTFOUND);
    bool there = true;
    ck_assert_int_eq(disk->exists(disk->context, path_of("none"), &there), 0);
    ck_assert(!there);
}

TEST(exclusive_create_refuses_what_is_there)
{
    open_new("f");
    struct disk_file *second = NULL;
    ck_assert_int_eq(disk->open(disk->context, path_of("f"), DISK_CREATE | DISK_EXCLUSIVE, &second), LOCKSTEP_EEXIST);
    ck_assert_int_eq(disk->open(disk->context, path_of("f"), DISK_CREATE, &second), 0);
    disk->close(second);
    bool there = false;
    ck_assert_int_eq(disk->exists(disk->context, path_of("f"), &there), 0);
    ck_assert(there);
}

TEST(what_is_written_is_read_and_gaps_are_zero)
{
    char bytes[64];
    uint64_t size = 0;
    open_new("f");
    write_text("hello", 0);
    write_text("there", 20);
    ck_assert_int_eq(disk->size(file, &size), 0);
    ck_assert_uint_eq(size, 25);
    ck_assert_uint_eq(read_some(bytes, sizeof bytes, 0), 25); /* a short read at the end of the file */
    ck_assert_mem_eq(bytes, "hello\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0there", 25);
    ck_assert_uint_eq(read_some(bytes, 3, 21), 3);
    ck_assert_mem_eq(bytes, "her", 3);
    ck_assert_uint_eq(read_some(bytes, 8, 25), 0);
    ck_assert_uint_eq(read_some(bytes, 8, 1000), 0);
}

TEST(parts_are_written_in_order_empty_ones_too)
{
    enum { PARTS = 200 };
    struct iovec parts[PARTS];
    char bytes[PARTS], read[PARTS];
    for (int i = 0; i < PARTS; i++) {
        bytes[i] = (char)('a' + i % 26);
        parts[i] = (struct iovec){.iov_base = &bytes[i], .iov_len = i % 7 != 0};
    }
    open_new("f");
    ck_assert_int_eq(disk->pwritev(file, parts, PARTS, 10), 0);
    size_t expected = 0;
    for (int i = 0; i < PARTS; i++) {
        if (i % 7 != 0) bytes[expected++] = bytes[i];
    }
    ck_assert_uint_eq(read_some(read, PARTS, 10), expected);
    ck_assert_mem_eq(read, bytes, expected);
}

TEST(flush_and_drop_keep_what_was_written)
{
    char bytes[8];
    open_new("f");
    write_text("hello", 0);
    ck_assert_int_eq(disk->flush(file, false), 0);
    ck_assert_int_eq(disk->flush(file, true), 0);
    ck_assert_int_eq(disk->drop_cache(file), 0);
    ck_assert_uint_eq(read_some(bytes, 8, 0), 5);
    ck_assert_mem_eq(bytes, "hello", 5);
}

TEST(reads_past_the_cache_may_begin_and_end_anywhere)
{
    enum { BYTES = (2 << 20) + 4099, OFFSET = 4001 };
    static uint8_t bytes[BYTES], read[BYTES];
    for (size_t i = 0; i < sizeof bytes; i++) bytes[i] = (uint8_t)(i % 251);
    open_new("f");
    ck_assert_int_eq(disk->pwritev(file, &(struct iovec){bytes, BYTES}, 1, 0), 0);
    disk->close(file);
    ck_assert_int_eq(disk->open(disk->context, path_of("f"), DISK_READ_ONLY | DISK_UNCACHED, &file), 0);

    ck_assert_uint_eq(read_some(read, 100, OFFSET), 100);
    ck_assert_mem_eq(read, bytes + OFFSET, 100);
    ck_assert_uint_eq(read_some(read, BYTES, OFFSET), BYTES - OFFSET);
    ck_assert_mem_eq(read, bytes + OFFSET, BYTES - OFFSET);
    ck_assert_uint_eq(read_some(read, 1, BYTES + 1), 0);
}

TEST(writes_past_the_cache_arrive_whole_from_any_memory)
{
    enum { PAGE = 4096, BYTES = (2 << 20) + 3 * PAGE };
    static uint8_t bytes[1 + BYTES], read[BYTES + 5];
    for (size_t i = 0; i < sizeof bytes; i++) bytes[i] = (uint8_t)(i % 251);
    const struct iovec parts[] = {{bytes + 1, 99}, {bytes, 0}, {bytes + 100, BYTES - 99}};
    open_new("f");
    disk->bypass_cache(file);
    ck_assert_int_eq(disk->pwritev(file, parts, 3, PAGE), 0);
    write_text("hello", PAGE + BYTES); /* as on a disk with sectors larger than a page */
    ck_assert_int_eq(disk->flush(file, false), 0);
    disk->close(file);
    ck_assert_int_eq(disk->open(disk->context, path_of("f"), DISK_READ_ONLY, &file), 0);
    ck_assert_uint_eq(read_some(read, sizeof read, PAGE), sizeof read);
    ck_assert(memcmp(read, bytes + 1, BYTES) == 0);
    ck_assert_mem_eq(read + BYTES, "hello", 5);
}

TEST(reserved_space_changes_neither_size_nor_content)
{
    char text[16];
    uint64_t bytes = 0;
    open_new("f");
    write_text("hello", 0);
    ck_assert_int_eq(disk->reserve(file, 1 << 20), 0);
    ck_assert_int_eq(disk->reserve(file, 4096), 0);
    ck_assert_int_eq(disk->size(file, &bytes), 0);
    ck_assert_uint_eq(bytes, 5);
    ck_assert_uint_eq(read_some(text, sizeof text, 0), 5);
    ck_assert_mem_eq(text, "hello", 5);
}

TEST(renamed_file_replaces_the_other)
{
    char bytes[16];
    open_new("old");
    write_text("old", 0);
    disk->close(file);
    open_new("new");
    write_text("newer", 0);
    ck_assert_int_eq(disk->rename(disk->context, path_of("new"), path_of("old")), 0);
    ck_assert_int_eq(disk->flush_directory(disk->context, directory), 0);
    disk->close(file);
    file = NULL;
    ck_assert_int_eq(disk->open(disk->context, path_of("new"), 0, &file), LOCKSTEP_ENOTFOUND);
    ck_assert_int_eq(disk->open(disk->context, path_of("old"), DISK_READ_ONLY, &file), 0);
    ck_assert_uint_eq(read_some(bytes, 16, 0), 5);
    ck_assert_mem_eq(bytes, "newer", 5);
}

TEST(unlinked_file_is_gone)
{
    open_new("f");
    ck_assert_int_eq(disk->unlink(disk->context, path_of("f")), 0);
    struct disk_file *again = NULL;
    ck_assert_int_eq(disk->open(disk->context, path_of("f"), 0, &again), LOCKSTEP_ENOTFOUND);
}

TEST(lock_is_held_until_close) /* J14 */
{
    struct disk_file *second = NULL;
    ck_assert_int_eq(disk->open(disk->context, path_of("lock"), DISK_CREATE | DISK_LOCK, &file), 0);
    ck_assert_int_eq(disk->open(disk->context, path_of("lock"), DISK_CREATE | DISK_LOCK, &second), LOCKSTEP_ELOCKED);
    disk->close(file);
    file = NULL;
    ck_assert_int_eq(disk->open(disk->context, path_of("lock"), DISK_LOCK, &second), 0);
    disk->close(second);
}

TEST(directory_is_made_once_and_may_be_there)
{
    ck_assert_int_eq(disk->make_directory(disk->context, path_of("sub")), 0);
    ck_assert_int_eq(disk->make_directory(disk->context, path_of("sub")), 0);
    ck_assert_int_eq(disk->flush_directory(disk->context, path_of("sub")), 0);
    ck_assert_int_eq(disk->open(disk->context, path_of("sub/f"), DISK_CREATE, &file), 0);
    disk->close(file);
    file = NULL;
    ck_assert_int_eq(disk->unlink(disk->context, path_of("sub/f")), 0);
    ck_assert_int_eq(disk->unlink(disk->context, path_of("sub")), 0);
    ck_assert_int_eq(disk->unlink(disk->context, path_of("sub")), LOCKSTEP_ENOTFOUND);
}

static void note(void *context, const char *name)
{
    char *all = context;
    strcat(strcat(all, name), " ");
}

TEST(everything_in_a_directory_is_listed_once)
{
    char all[64] = "";
    open_new("f");
    ck_assert_int_eq(disk->make_directory(disk->context, path_of("sub")), 0);
    ck_assert_int_eq(disk->list(disk->context, directory, note, all), 0);
    ck_assert_msg(strcmp(all, "f sub ") == 0 || strcmp(all, "sub f ") == 0, "%s", all);
    all[0] = 0;
    ck_assert_int_eq(disk->list(disk->context, path_of("sub"), note, all), 0);
    ck_assert_str_eq(all, "");
}

TEST(its_kind_can_be_asked)
{
    char name[32] = "";
    ck_assert_int_eq(disk->file_system(disk->context, directory, name, sizeof name), 0);
    ck_assert_uint_gt(strlen(name), 0);
}

TEST(the_host_was_started_once)
{
    uint64_t one = 0, again = 0;
    ck_assert_int_eq(disk->host_boot(disk->context, &one), 0);
    ck_assert_int_eq(disk->host_boot(disk->context, &again), 0);
    ck_assert_uint_ne(one, 0);
    ck_assert_uint_eq(one, again);
}

TEST(a_mapping_outlives_its_file)
{
    const void *mapping;
    open_new("a");
    write_text("hello", 0);
    ck_assert_int_eq(disk->map(file, 5, &mapping), 0);

    disk->close(file);
    file = NULL;
    ck_assert_int_eq(disk->unlink(disk->context, path_of("a")), 0);

    disk->read_ahead((const char *)mapping + 1, 4);
    ck_assert_mem_eq(mapping, "hello", 5);
    disk->unmap(mapping, 5);
}
