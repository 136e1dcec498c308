/* SPDX-License-Identifier: Apache-2.0 */
/* test_ring_reader.c - tests mapping and reading another process's ring. No writer can cause a read outside the ring
 * (S1, S2, S3, S5, S7). `./dev ring` tests the interleavings of single accesses. */
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "lockstep/errors.h"
#include "storage/shared_ring/ring_reader.h"
#include "storage/log/ring.h"
#include "tests/support/entries.h"
#include "tests/support/unit.h"

enum { BYTES = 65536, ENTRY_MAX = 16384, SEALS = F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_FUTURE_WRITE };

static struct ring *ring;
static struct ring_reader *reader;
static uint8_t buffer[2 * BYTES];

static void setup(void)
{
    const struct ring_options options = {
        .bytes = BYTES, .entry_bytes_max = ENTRY_MAX, .group = 3, .cluster_id = 0xc1, .member_id = 0x3e, .boot = 7};
    ck_assert_int_eq(ring_open(&options, &ring), 0);
    ring_start(ring, &(struct entry_base){.next_position = 1});
    ck_assert_int_eq(ring_reader_open(ring_fd(ring), &reader), 0);
}

static void teardown(void)
{
    ring_reader_close(reader);
    ring_close(ring);
    reader = NULL;
    ring = NULL;
}

TEST_FIXTURE(setup, teardown);

static void append(raft_term term, uint32_t bytes)
{
    uint8_t *at = NULL;
    ck_assert_int_eq(ring_claim(ring, bytes, &at), 0);
    struct entry_base base = ring_last(ring);
    struct entry_header header;
    entries_make(at, &base, term, 1, bytes - ENTRY_HEADER_BYTES - COMMAND_HEADER_BYTES, base.index + 1, &header);
    ring_publish(ring, &header);
}

static void append_many(int count, uint32_t bytes)
{
    for (int i = 0; i < count; i++) append(1, bytes);
}

static void store_all(void)
{
    ring_commit(ring, ring_last(ring).index);
    ring_release(ring, ring_last(ring).index);
}

static struct ring_view look(void)
{
    struct ring_view view;
    ck_assert_int_eq(ring_reader_look(reader, &view), 0);
    return view;
}

static int copy(const struct ring_view *view, raft_index first, size_t capacity, struct ring_entries *ret)
{
    return ring_reader_copy(reader, view, first, view->last_index, buffer, capacity, ret);
}

/* Checks that the buffer holds complete entries, from index `first` on. */
static void expect_entries(raft_index first, const struct ring_entries *entries)
{
    size_t at = 0;
    for (raft_index i = first; i <= entries->last; i++) {
        struct entry_header header;
        ck_assert_int_eq(entry_header_read(buffer + at, entries->bytes - at, &header), 0);
        ck_assert_uint_eq(header.index, i);
        ck_assert_int_eq(entry_body_check(buffer + at, &header), 0);
        at += header.bytes;
    }
    ck_assert_uint_eq(at, entries->bytes);
}

/* --- views and copies --------------------------------------------------------------------------------------------- */

TEST(reader_knows_whose_ring_it_is)
{
    struct ring_identity identity = ring_reader_identity(reader);
    ck_assert_uint_eq(identity.group, 3);
    ck_assert_uint_eq(identity.cluster_id, 0xc1);
    ck_assert_uint_eq(identity.member_id, 0x3e);
    ck_assert_uint_eq(identity.boot, 7);
    ck_assert_uint_eq(identity.bytes, BYTES);
}

TEST(published_entries_are_seen_and_copied_whole)
{
    struct ring_view view = look();
    ck_assert_uint_ne(view.epoch, 0);
    ck_assert_uint_eq(view.last_index, 0);
    ring_epoch_begin(ring);
    ring_epoch_end(ring, 5, true);
    append_many(3, 1024);
    ring_commit(ring, 2);
    ck_assert(ring_reader_moved(reader, &view));
    view = look();
    ck_assert(!ring_reader_moved(reader, &view));
    ck_assert_uint_eq(view.epoch, ring_epoch(ring));
    ck_assert_uint_eq(view.term, 5);
    ck_assert(view.leads);
    ck_assert_uint_eq(view.last_index, 3);
    ck_assert_uint_eq(view.commit, 2);
    ck_assert_uint_eq(view.tail, 3072);
    struct ring_entries entries;
    ck_assert_int_eq(copy(&view, 1, sizeof buffer, &entries), 0);
    ck_assert_uint_eq(entries.last, 3);
    ck_assert_uint_eq(entries.last_term, 1);
    ck_assert_uint_eq(entries.end, 3072);
    expect_entries(1, &entries);
    ck_assert_int_eq(copy(&view, 4, sizeof buffer, &entries), LOCKSTEP_ENOTFOUND);
}

TEST(copy_takes_what_fits_and_ends_at_a_gap)
{
    append_many(4, 1024);
    ring_epoch_begin(ring);
    ring_truncate(ring, 4);
    ring_epoch_end(ring, 1, false);
    append_many(2, 1024);
    struct ring_view view = look();
    struct ring_entries entries;
    ck_assert_int_eq(copy(&view, 1, 2500, &entries), 0);
    ck_assert_uint_eq(entries.last, 2);
    expect_entries(1, &entries);
    ck_assert_int_eq(copy(&view, 2, sizeof buffer, &entries), 0);
    ck_assert_uint_eq(entries.last, 3); /* dead bytes follow entry 3 */
    ck_assert_int_eq(copy(&view, 4, sizeof buffer, &entries), 0);
    ck_assert_uint_eq(entries.last, 5);
    ck_assert_int_eq(ring_reader_copy(reader, &view, 4, 4, buffer, sizeof buffer, &entries), 0);
    ck_assert_uint_eq(entries.last, 4);
    ck_assert_int_eq(copy(&view, 1, 1023, &entries), LOCKSTEP_ETOOBIG);
    ck_assert_uint_eq(entries.bytes, 1024);
}

TEST(entry_across_the_end_of_memory_is_copied_in_one)
{
    append_many(4, 15000);
    store_all();
    append_many(1, 15000);
    struct ring_view view = look();
    struct ring_entries entries;
    ck_assert_int_eq(copy(&view, 5, sizeof buffer, &entries), 0);
    ck_assert_uint_gt(entries.end, BYTES);
    expect_entries(5, &entries);
}

TEST(heartbeats_are_seen_and_their_rounds_end_with_the_term)
{
    struct ring_view before = look();
    ring_beat(ring, 17);
    ck_assert(ring_reader_moved(reader, &before));
    struct ring_view view = look();
    ck_assert_uint_eq(view.beat, before.beat + 1);
    ck_assert_uint_eq(view.round, 17);
    ring_epoch_begin(ring); /* as for a truncation */
    ring_epoch_end(ring, view.term, view.leads);
    ck_assert_uint_eq(look().round, 17);
    ring_epoch_begin(ring);
    ring_epoch_end(ring, view.term + 1, true);
    ck_assert_uint_eq(look().round, 0);
}

/* --- too late, or in the middle of a change ----------------------------------------------------------------------- */

TEST(lapped_reader_is_told_so) /* S1 */
{
    append_many(64, 1024);
    store_all();
    struct ring_view view = look();
    struct ring_entries entries;
    struct ring_slot slot;
    ck_assert_int_eq(copy(&view, 1, 1024, &entries), 0);
    append_many(2, 1024); /* overwrites entries 1 and 2 */
    ck_assert_int_eq(copy(&view, 2, 1024, &entries), LOCKSTEP_ELAPPED);
    ck_assert_int_eq(ring_reader_find(reader, &view, 2, &slot), LOCKSTEP_ELAPPED);
    ck_assert_int_eq(copy(&view, 3, 1024, &entries), 0);
    expect_entries(3, &entries);
}

TEST(truncation_ends_what_was_seen_before_it) /* S3 */
{
    append_many(3, 1024);
    struct ring_view view = look();
    struct ring_entries entries;
    struct ring_slot slot;
    ring_epoch_begin(ring);
    ring_truncate(ring, 3);
    ring_epoch_end(ring, 1, false);
    ck_assert_int_eq(copy(&view, 3, 1024, &entries), LOCKSTEP_EUNAVAILABLE);
    ck_assert_int_eq(copy(&view, 1, 1024, &entries), LOCKSTEP_EUNAVAILABLE);
    ck_assert_int_eq(ring_reader_find(reader, &view, 1, &slot), LOCKSTEP_EUNAVAILABLE);
    view = look();
    ck_assert_uint_eq(view.last_index, 2);
    ck_assert_int_eq(copy(&view, 3, 1024, &entries), LOCKSTEP_ENOTFOUND);
}

TEST(published_again_is_found_at_its_new_place) /* R10 */
{
    append_many(3, 1024);
    ring_commit(ring, 1);
    struct ring_view view = look();
    struct ring_slot before, after;
    struct ring_entries entries;
    ck_assert_int_eq(ring_reader_find(reader, &view, 2, &before), 0);
    ring_epoch_begin(ring);
    ck_assert_int_eq(ring_republish(ring, 2), 0);
    ring_epoch_end(ring, 1, true);
    ck_assert_int_eq(copy(&view, 2, 1024, &entries), LOCKSTEP_EUNAVAILABLE);
    view = look();
    ck_assert_int_eq(ring_reader_find(reader, &view, 2, &after), 0);
    ck_assert_uint_gt(after.pos, before.pos);
    ck_assert_uint_eq(after.header_crc, before.header_crc);
    ck_assert_int_eq(copy(&view, 2, sizeof buffer, &entries), 0);
    ck_assert_uint_eq(entries.last, 3);
    expect_entries(2, &entries);
}

TEST(restart_after_a_snapshot_leaves_nothing_of_before)
{
    append_many(3, 1024);
    struct ring_view view = look();
    struct ring_entries entries;
    const struct entry_base base = {.index = 100, .term = 2, .crc = 1, .next_position = 50};
    ring_epoch_begin(ring);
    ring_restart(ring, &base);
    ring_epoch_end(ring, 2, false);
    ck_assert_int_eq(copy(&view, 1, 1024, &entries), LOCKSTEP_EUNAVAILABLE);
    view = look();
    ck_assert_uint_eq(view.last_index, 100);
    ck_assert_uint_eq(view.commit, 100);
    ck_assert_int_eq(copy(&view, 100, 1024, &entries), LOCKSTEP_ELAPPED);
}

TEST(epoch_that_stays_odd_holds_nobody) /* S4 */
{
    append_many(1, 1024);
    struct ring_view view = look(), other;
    struct ring_entries entries;
    ring_epoch_begin(ring); /* the writer stops here */
    ck_assert_int_eq(ring_reader_look(reader, &other), LOCKSTEP_EUNAVAILABLE);
    ck_assert_int_eq(copy(&view, 1, 1024, &entries), LOCKSTEP_EUNAVAILABLE);
    ck_assert(ring_reader_moved(reader, &view));
    ring_epoch_end(ring, 1, false);
    ck_assert_int_eq(ring_reader_look(reader, &other), 0);
}

/* --- mapping ------------------------------------------------------------------------------------------------------ */

TEST(nobody_who_is_handed_the_ring_can_write_to_it_or_take_its_memory)
{
    int fd = ring_fd(ring);
    char path[64];
    ck_assert_int_ge(fd, 0);
    ck_assert_ptr_eq(mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0), MAP_FAILED);
    ck_assert_int_eq(errno, EPERM);
    ck_assert_int_lt(pwrite(fd, "x", 1, 0), 0);
    ck_assert_int_ne(ftruncate(fd, 4096), 0);
    ck_assert_int_ne(fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, 0, 4096), 0);
    ck_assert_int_ne(fcntl(fd, F_ADD_SEALS, F_SEAL_WRITE), 0);
    void *at = mmap(NULL, 4096, PROT_READ, MAP_SHARED, fd, 0);
    ck_assert_ptr_ne(at, MAP_FAILED);
    ck_assert_int_ne(mprotect(at, 4096, PROT_READ | PROT_WRITE), 0);
    munmap(at, 4096);
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    int again = open(path, O_RDWR);
    if (again >= 0) {
        ck_assert_ptr_eq(mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, again, 0), MAP_FAILED);
        ck_assert_int_lt(pwrite(again, "x", 1, 0), 0);
        close(again);
    }
    append_many(1, 1024); /* the ring's owner can still write */
}

/* A hostile writer's segment, which was mapped for writing before being sealed. */
struct hostile {
    int fd;
    struct ring_segment *segment;
    struct ring_map_slot *slots;
    size_t bytes;
};

static struct hostile hostile_make(const struct ring_segment *header, size_t bytes, int seals)
{
    struct hostile h = {.fd = ring_segment_make("hostile", bytes), .bytes = bytes};
    ck_assert_int_ge(h.fd, 0);
    ck_assert_int_eq(pwrite(h.fd, header, sizeof *header, 0), sizeof *header);
    void *at = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, h.fd, 0);
    ck_assert_ptr_ne(at, MAP_FAILED);
    h.segment = at;
    h.slots = (struct ring_map_slot *)(void *)((uint8_t *)at + RING_SEGMENT_PAGE_BYTES);
    ck_assert_int_eq(fcntl(h.fd, F_ADD_SEALS, seals), 0);
    return h;
}

static void hostile_end(struct hostile *h)
{
    munmap(h->segment, h->bytes);
    close(h->fd);
}

static struct ring_segment good_header(void)
{
    struct ring_segment header = {.magic = RING_SEGMENT_MAGIC,
                                  .version = RING_SEGMENT_VERSION,
                                  .slot_count = BYTES / RING_BYTES_PER_SLOT,
                                  .bytes = BYTES,
                                  .bytes_at = ring_segment_bytes_at(BYTES / RING_BYTES_PER_SLOT)};
    atomic_init(&header.epoch, 2);
    return header;
}

static int open_with(const struct ring_segment *header, size_t bytes, int seals)
{
    struct hostile h = hostile_make(header, bytes, seals);
    struct ring_reader *other = NULL;
    int rc = ring_reader_open(h.fd, &other);
    ring_reader_close(other);
    hostile_end(&h);
    return rc;
}

/* Released readers compute the same offset, and reject a ring that has another. */
TEST(entries_begin_on_the_first_kernel_page_after_the_index_map)
{
    const uint64_t map_bytes = 8 << 20;
    const uint64_t page_bytes = (uint64_t)sysconf(_SC_PAGESIZE);

    ck_assert_uint_eq(ring_segment_bytes_at(ring_segment_slots(64 << 20)), map_bytes + page_bytes);
}

TEST(memory_that_could_go_away_is_not_mapped) /* S5: no SIGBUS */
{
    const struct ring_segment header = good_header();
    size_t bytes = header.bytes_at + header.bytes;
    ck_assert_int_eq(open_with(&header, bytes, SEALS), 0);
    ck_assert_int_eq(open_with(&header, bytes, SEALS | F_SEAL_SEAL), 0);
    ck_assert_int_eq(open_with(&header, bytes, SEALS & ~F_SEAL_SHRINK), LOCKSTEP_EINVAL);
    ck_assert_int_eq(open_with(&header, bytes, SEALS & ~F_SEAL_GROW), LOCKSTEP_EINVAL);
    ck_assert_int_eq(open_with(&header, bytes, SEALS & ~F_SEAL_FUTURE_WRITE), LOCKSTEP_EINVAL);
    int pipes[2], zero = open("/dev/zero", O_RDWR | O_CLOEXEC);
    struct ring_reader *other = NULL;
    ck_assert_int_eq(pipe2(pipes, O_CLOEXEC), 0);
    ck_assert_int_eq(ring_reader_open(zero, &other), LOCKSTEP_EINVAL);
    ck_assert_int_eq(ring_reader_open(pipes[0], &other), LOCKSTEP_EINVAL);
    ck_assert_int_eq(ring_reader_open(-1, &other), LOCKSTEP_EINVAL);
    close(zero);
    close(pipes[0]);
    close(pipes[1]);
    const off_t page = sysconf(_SC_PAGESIZE);
    int holes = ring_segment_make("holes", bytes);
    ck_assert_int_eq(pwrite(holes, &header, sizeof header, 0), sizeof header);
    ck_assert_int_eq(fallocate(holes, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, (off_t)bytes - page, page), 0);
    ck_assert_int_eq(fcntl(holes, F_ADD_SEALS, SEALS), 0);
    ck_assert_int_eq(ring_reader_open(holes, &other), LOCKSTEP_EINVAL);
    close(holes);
    int huge = memfd_create("huge", MFD_CLOEXEC | MFD_ALLOW_SEALING | MFD_HUGETLB);
    if (huge >= 0 && ftruncate(huge, 2 << 20) == 0 && fcntl(huge, F_ADD_SEALS, SEALS) == 0)
        ck_assert_int_eq(ring_reader_open(huge, &other), LOCKSTEP_EINVAL);
    if (huge >= 0) close(huge);
}

TEST(segment_that_contradicts_itself_is_not_mapped) /* S5 */
{
    const struct ring_segment good = good_header();
    const size_t bytes = good.bytes_at + good.bytes;
    struct ring_segment header = good;
    header.magic++;
    ck_assert_int_eq(open_with(&header, bytes, SEALS), LOCKSTEP_EINVAL);
    header = good;
    header.version++;
    ck_assert_int_eq(open_with(&header, bytes, SEALS), LOCKSTEP_EVERSION);
    const uint64_t sizes[] = {0,       1,          4096,       BYTES / 2,         BYTES + 8,         BYTES * 2,
                              1 << 20, 1ull << 40, 1ull << 41, (uint64_t)1 << 63, UINT64_MAX - 4096, UINT64_MAX};
    for (size_t i = 0; i < sizeof sizes / sizeof sizes[0]; i++) {
        header = good;
        header.bytes = sizes[i];
        ck_assert_int_eq(open_with(&header, bytes, SEALS), LOCKSTEP_EINVAL);
        header.slot_count = ring_segment_slots(sizes[i]); /* the header is consistent but does not fit the file */
        header.bytes_at = ring_segment_bytes_at(header.slot_count);
        ck_assert_int_eq(open_with(&header, bytes, SEALS), LOCKSTEP_EINVAL);
        header = good;
        header.bytes_at = sizes[i];
        ck_assert_int_eq(open_with(&header, bytes, SEALS), LOCKSTEP_EINVAL);
        header = good;
        header.slot_count = (uint32_t)sizes[i];
        ck_assert_int_eq(open_with(&header, bytes, SEALS), LOCKSTEP_EINVAL);
    }
    ck_assert_int_eq(open_with(&good, bytes - 4096, SEALS), LOCKSTEP_EINVAL);
    ck_assert_int_eq(open_with(&good, bytes + 4096, SEALS), LOCKSTEP_EINVAL);
    ck_assert_int_eq(open_with(&good, sizeof good, SEALS), LOCKSTEP_EINVAL);
}

TEST(ring_larger_than_its_slots_can_be_counted_is_not_mapped) /* S5: 1 TiB caused a division by 0 */
{
    struct ring_segment header = good_header();
    struct ring_reader *other = NULL;
    int fd = memfd_create("hostile", MFD_CLOEXEC | MFD_ALLOW_SEALING);
    header.bytes = (uint64_t)1 << 40;
    header.slot_count = (uint32_t)(header.bytes / RING_BYTES_PER_SLOT);
    header.bytes_at = ring_segment_bytes_at(header.slot_count);
    ck_assert_int_eq(pwrite(fd, &header, sizeof header, 0), sizeof header);
    ck_assert_int_eq(ftruncate(fd, (off_t)(header.bytes_at + header.bytes)), 0);
    ck_assert_int_eq(fcntl(fd, F_ADD_SEALS, SEALS), 0);
    ck_assert_int_eq(ring_reader_open(fd, &other), LOCKSTEP_EINVAL);
    close(fd);
}

TEST(numbers_that_cannot_be_are_refused) /* S5 */
{
    const struct ring_segment header = good_header();
    struct hostile h = hostile_make(&header, header.bytes_at + header.bytes, SEALS);
    struct ring_reader *other = NULL;
    struct ring_view view;
    ck_assert_int_eq(ring_reader_open(h.fd, &other), 0);
    ck_assert_int_eq(ring_reader_look(other, &view), 0);

    atomic_store(&h.segment->epoch, 0);
    ck_assert_int_eq(ring_reader_look(other, &view), LOCKSTEP_ECORRUPT);
    atomic_store(&h.segment->epoch, 2);
    atomic_store(&h.segment->head, 8);
    ck_assert_int_eq(ring_reader_look(other, &view), LOCKSTEP_ECORRUPT);
    atomic_store(&h.segment->head, 0);
    atomic_store(&h.segment->tail, 1025);
    ck_assert_int_eq(ring_reader_look(other, &view), LOCKSTEP_ECORRUPT);
    atomic_store(&h.segment->tail, UINT64_MAX - 7);
    atomic_store(&h.segment->commit, 1);
    ck_assert_int_eq(ring_reader_look(other, &view), LOCKSTEP_ECORRUPT);
    atomic_store(&h.segment->last_index, UINT64_MAX);
    ck_assert_int_eq(ring_reader_look(other, &view), 0);

    struct ring_map_slot *slot = &h.slots[1];
    struct ring_entries entries;
    struct ring_slot found;
    const struct {
        uint64_t pos, bytes;
    } bad[] = {{0, 0},
               {0, 63},
               {0, 65},
               {0, ENTRY_BYTES_MAX + 8},
               {0, 0xfffffff8},
               {0, BYTES + 8},
               {4, 64},
               {UINT64_MAX - 7, 64},
               {UINT64_MAX - 63, 64},
               {UINT64_MAX - 70, 64},
               {UINT64_MAX, 64},
               {UINT64_MAX - 3, 4}};
    atomic_store(&slot->index, 1);
    for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
        atomic_store(&slot->pos, bad[i].pos);
        atomic_store(&slot->bytes_crc, bad[i].bytes);
        ck_assert_int_eq(ring_reader_find(other, &view, 1, &found), LOCKSTEP_ECORRUPT);
        ck_assert_int_eq(ring_reader_copy(other, &view, 1, 1, buffer, sizeof buffer, &entries), LOCKSTEP_ECORRUPT);
    }
    atomic_store(&h.segment->epoch, 4); /* in a new epoch, bad numbers may come from a half-seen change */
    ck_assert_int_eq(ring_reader_find(other, &view, 1, &found), LOCKSTEP_EUNAVAILABLE);
    ring_reader_close(other);
    hostile_end(&h);
}

TEST(last_index_that_comes_after_its_tail_is_seen) /* found by `./dev ring`: a reader missed an entry */
{
    const struct ring_segment header = good_header();
    struct hostile h = hostile_make(&header, header.bytes_at + header.bytes, SEALS);
    struct ring_reader *other = NULL;
    struct ring_view view;
    ck_assert_int_eq(ring_reader_open(h.fd, &other), 0);
    atomic_store(&h.segment->tail, 1024);
    ck_assert_int_eq(ring_reader_look(other, &view), 0);
    ck_assert(!ring_reader_moved(other, &view));
    atomic_store(&h.segment->last_index, 1);
    ck_assert(ring_reader_moved(other, &view));
    ring_reader_close(other);
    hostile_end(&h);
}

TEST(longest_copy_stays_within_the_ring_and_the_buffer) /* S5 */
{
    const struct ring_segment header = good_header();
    struct hostile h = hostile_make(&header, header.bytes_at + header.bytes, SEALS);
    struct ring_reader *other = NULL;
    struct ring_view view;
    struct ring_entries entries;
    ck_assert_int_eq(ring_reader_open(h.fd, &other), 0);
    atomic_store(&h.segment->last_index, UINT64_MAX);
    atomic_store(&h.segment->tail, 100 * BYTES);
    /* Every slot names an entry, and the first entry starts at the ring's last word. */
    const ring_pos first = BYTES - 8;
    for (uint64_t i = 0; i < header.slot_count; i++) {
        atomic_store(&h.slots[i].index, i == 0 ? header.slot_count : i);
        atomic_store(&h.slots[i].pos, first + ((i == 0 ? header.slot_count : i) - 1) * 4096);
        atomic_store(&h.slots[i].bytes_crc, 4096);
    }
    ck_assert_int_eq(ring_reader_look(other, &view), 0);
    ck_assert_int_eq(ring_reader_copy(other, &view, 1, UINT64_MAX, buffer, sizeof buffer, &entries), 0);
    ck_assert_uint_eq(entries.bytes, BYTES);
    ck_assert_uint_eq(entries.last, BYTES / 4096);
    memset(buffer, 0xee, sizeof buffer);
    ck_assert_int_eq(ring_reader_copy(other, &view, 1, UINT64_MAX, buffer, 9000, &entries), 0);
    ck_assert_uint_eq(entries.bytes, 8192);
    ck_assert_uint_eq(buffer[8192], 0xee);
    ring_reader_close(other);
    hostile_end(&h);
}

/* --- a reader's slot ---------------------------------------------------------------------------------------------- */

TEST(ack_counts_under_its_epoch_alone) /* S2 */
{
    const struct ring_reader_page *seen;
    struct ring_reader_page *slot;
    struct ring_ack ack;
    int fd;
    ck_assert_int_eq(ring_reader_page_make(&fd, &seen), 0);
    ck_assert_int_eq(ring_reader_page_map(fd, &slot), 0);
    close(fd);
    ck_assert(!ring_ack_load(seen, 2, &ack));
    ring_ack_store(slot, &(struct ring_ack){.epoch = 2, .durable = 5, .validated = 6, .round = 7});
    ck_assert(ring_ack_load(seen, 2, &ack));
    ck_assert_uint_eq(ack.durable, 5);
    ck_assert_uint_eq(ack.validated, 6);
    ck_assert_uint_eq(ack.round, 7);
    ck_assert(!ring_ack_load(seen, 4, &ack));
    ring_ack_store(slot, &(struct ring_ack){.epoch = 0});
    ck_assert(!ring_ack_load(seen, 2, &ack));
    ck_assert_uint_eq(ring_word_load(&seen->durable_index), 0);
    ring_reader_page_unmap(slot);
    ring_reader_page_unmap(seen);
}

TEST(readers_page_is_sealed)
{
    const struct {
        off_t bytes;
        int seals, rc;
    } cases[] = {{4096, F_SEAL_SHRINK | F_SEAL_GROW, 0},
                 {4096, F_SEAL_SHRINK, LOCKSTEP_EINVAL},
                 {4096, F_SEAL_GROW, LOCKSTEP_EINVAL},
                 {8192, F_SEAL_SHRINK | F_SEAL_GROW, LOCKSTEP_EINVAL},
                 {0, F_SEAL_SHRINK | F_SEAL_GROW, LOCKSTEP_EINVAL}};
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct ring_reader_page *slot = NULL;
        int fd = ring_segment_make("slot", (uint64_t)cases[i].bytes);
        ck_assert_int_eq(fcntl(fd, F_ADD_SEALS, cases[i].seals), 0);
        ck_assert_int_eq(ring_reader_page_map(fd, &slot), cases[i].rc);
        ring_reader_page_unmap(slot);
        close(fd);
    }
}

TEST(doorbell_is_rung_once_for_each_sleep) /* S7 */
{
    const ring_word *sleeps = ring_reader_writer_sleeps(reader);
    uint64_t rung = 0;
    ck_assert(!ring_sleeps_look(sleeps, &rung));
    ring_sleeps(ring, true);
    ring_sleeps(ring, true);
    ck_assert(ring_sleeps_look(sleeps, &rung));
    ck_assert(!ring_sleeps_look(sleeps, &rung));
    ring_sleeps(ring, false);
    ck_assert(!ring_sleeps_look(sleeps, &rung));
    ring_sleeps(ring, true);
    ck_assert(ring_sleeps_look(sleeps, &rung));
}
