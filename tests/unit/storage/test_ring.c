/* SPDX-License-Identifier: Apache-2.0 */
/* test_ring.c - the ring: claim, publish, truncate, release, pins; and that readers on other threads see whole
 * entries. */
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/time.h>
#include <unistd.h>

#include "base/random.h"
#include "lockstep/errors.h"
#include "storage/log/ring.h"
#include "tests/support/entries.h"
#include "tests/support/unit.h"

enum { RING_BYTES = 65536, ENTRY_MAX = 16384 };

static struct ring *ring;

static void setup(void)
{
    const struct ring_options options = {.bytes = RING_BYTES, .entry_bytes_max = ENTRY_MAX};
    ck_assert_int_eq(ring_open(&options, &ring), 0);
    ring_start(ring, &(struct entry_base){.next_position = 1});
}

static void teardown(void)
{
    ring_close(ring);
    ring = NULL;
}

TEST_FIXTURE(setup, teardown);

/* Append an entry with one command and a total size of `bytes`. Returns 0 or EFULL. */
static int append(raft_term term, uint32_t bytes)
{
    uint8_t *at = NULL;
    int rc = ring_claim(ring, bytes, &at);
    if (rc != 0) return rc;
    struct entry_base base = ring_last(ring);
    struct entry_header header;
    entries_make(at, &base, term, 1, bytes - ENTRY_HEADER_BYTES - COMMAND_HEADER_BYTES, base.index + 1, &header);
    ck_assert_uint_eq(header.bytes, bytes);
    ring_publish(ring, &header);
    return 0;
}

static void append_many(int count, uint32_t bytes)
{
    for (int i = 0; i < count; i++) ck_assert_int_eq(append(1, bytes), 0);
}

static void truncate_from(raft_index index)
{
    ring_epoch_begin(ring);
    ring_truncate(ring, index);
    ring_epoch_end(ring, 1, false);
}

static void store_up_to(raft_index index)
{
    ring_commit(ring, index);
    ring_release(ring, index);
}

static bool entry_is_whole(const struct ring_slot *slot)
{
    struct entry_header header;
    const uint8_t *entry = ring_at(ring, slot->pos);
    return entry_header_read(entry, slot->bytes, &header) == 0 && header.index == slot->index &&
           header.term == slot->term && header.bytes == slot->bytes && header.header_crc == slot->header_crc &&
           entry_body_check(entry, &header) == 0;
}

TEST(published_entry_is_found_whole)
{
    append_many(3, 1024);
    struct ring_slot slot;
    for (raft_index i = 1; i <= 3; i++) {
        ck_assert_int_eq(ring_find(ring, i, &slot), 0);
        ck_assert(entry_is_whole(&slot));
    }
    ck_assert_int_eq(ring_find(ring, 4, &slot), LOCKSTEP_ENOTFOUND);
    ck_assert_int_eq(ring_find(ring, 0, &slot), LOCKSTEP_ENOTFOUND);
    ck_assert_uint_eq(ring_last(ring).index, 3);
}

TEST(claim_is_invisible_until_published)
{
    uint8_t *at;
    struct ring_status before, after;
    ring_status_read(ring, &before);
    ck_assert_int_eq(ring_claim(ring, 1024, &at), 0);
    ring_status_read(ring, &after);
    ck_assert_uint_eq(before.tail, after.tail);
    ring_abandon(ring);
    append_many(1, 1024);
    struct ring_slot slot;
    ck_assert_int_eq(ring_find(ring, 1, &slot), 0);
    ck_assert_uint_eq(slot.pos, before.tail);
}

TEST(publish_takes_less_than_was_claimed)
{
    uint8_t *at;
    struct entry_base base = ring_last(ring);
    struct entry_header header;
    ck_assert_int_eq(ring_claim(ring, ENTRY_MAX, &at), 0);
    ck_assert_uint_eq((uintptr_t)at % 8, 0);
    entries_make(at, &base, 1, 1, 8, 1, &header);
    ring_publish(ring, &header);
    struct ring_status status;
    ring_status_read(ring, &status);
    ck_assert_uint_eq(status.tail, header.bytes);
}

TEST(full_ring_refuses_until_entries_are_released)
{
    append_many(64, 1024);
    ck_assert_int_eq(append(1, 1024), LOCKSTEP_EFULL);
    ck_assert_uint_eq(ring_space(ring, 1024), 0);
    store_up_to(2);
    ck_assert_uint_eq(ring_space(ring, 4096), 2048);
    ck_assert_int_eq(append(1, 2048), 0);
    ck_assert_int_eq(append(1, 1024), LOCKSTEP_EFULL);
}

TEST(released_entries_stay_readable_until_the_space_is_needed)
{
    append_many(32, 1024);
    store_up_to(32);
    struct ring_slot slot;
    ck_assert_int_eq(ring_find(ring, 1, &slot), 0);
    append_many(32, 1024);
    ck_assert_int_eq(ring_find(ring, 1, &slot), 0);
    append_many(1, 1024);
    ck_assert_int_eq(ring_find(ring, 1, &slot), LOCKSTEP_ENOTFOUND);
    ck_assert_int_eq(ring_find(ring, 2, &slot), 0);
    ck_assert_uint_eq(ring_first_index(ring), 2);
}

TEST(entry_across_the_end_of_memory_is_contiguous)
{
    append_many(4, 15000);
    store_up_to(4);
    append_many(1, 15000); /* 60,000 .. 75,000: over the end at 65,536 */
    struct ring_slot slot;
    ck_assert_int_eq(ring_find(ring, 5, &slot), 0);
    ck_assert_uint_lt(slot.pos, RING_BYTES);
    ck_assert_uint_gt(slot.pos + slot.bytes, RING_BYTES);
    ck_assert(entry_is_whole(&slot));
}

TEST(range_of_entries_is_batched_within_the_budget)
{
    append_many(8, 1024);
    raft_index last = 0;
    ck_assert_uint_eq(ring_batch(ring, 2, 8, 3000, &last), 2048);
    ck_assert_uint_eq(last, 3);
    ck_assert_uint_eq(ring_batch(ring, 2, 8, 1, &last), 1024); /* always at least one entry */
    ck_assert_uint_eq(last, 2);
    ck_assert_uint_eq(ring_batch(ring, 2, 100, UINT64_MAX, &last), 7 * 1024);
    ck_assert_uint_eq(last, 8);
    ck_assert_uint_eq(ring_batch(ring, 9, 9, UINT64_MAX, &last), 0);
}

TEST(range_stops_at_the_gap_that_a_truncation_left)
{
    append_many(5, 1024);
    truncate_from(4);
    append_many(2, 1024);
    raft_index last = 0;
    ck_assert_uint_eq(ring_batch(ring, 2, 5, UINT64_MAX, &last), 2 * 1024);
    ck_assert_uint_eq(last, 3);
    ck_assert_uint_eq(ring_batch(ring, 4, 5, UINT64_MAX, &last), 2 * 1024);
    ck_assert_uint_eq(last, 5);
}

TEST(truncated_entries_are_gone_and_their_place_is_not_used_twice)
{
    append_many(5, 1024);
    struct ring_slot before, after;
    ck_assert_int_eq(ring_find(ring, 3, &before), 0);
    struct entry_header header;
    memcpy(&header, ring_at(ring, before.pos), sizeof header);
    truncate_from(3);
    ck_assert_uint_eq(ring_last(ring).index, 2);
    ck_assert_uint_eq(ring_last(ring).crc, header.previous_crc);
    ck_assert_int_eq(ring_find(ring, 3, &after), LOCKSTEP_ENOTFOUND);
    ck_assert_int_eq(append(2, 1024), 0);
    ck_assert_int_eq(ring_find(ring, 3, &after), 0);
    ck_assert_uint_gt(after.pos, before.pos);
    ck_assert_uint_eq(after.term, 2);
    ck_assert_int_eq(memcmp(&header, ring_at(ring, before.pos), sizeof header), 0); /* intact for a late send */
}

TEST(everything_uncommitted_may_be_truncated_even_if_older_entries_left_the_ring)
{
    append_many(4, 1024);
    store_up_to(4);
    append_many(60, 1024);
    append_many(4, 1024); /* takes the place of 1..4 */
    ck_assert_uint_eq(ring_first_index(ring), 5);
    truncate_from(5);
    ck_assert_uint_eq(ring_last(ring).index, 4);
    ck_assert_int_eq(append(2, 1024), 0); /* chains to entry 4, which is no longer here */
    struct ring_status status;
    ring_status_read(ring, &status);
    ck_assert_uint_eq(status.live_bytes, 1024);
    ck_assert_uint_eq(status.dead_bytes, 0); /* no live entry precedes the truncated bytes, so the head passed them */
}

TEST(space_that_was_promised_is_there_for_entries_of_any_size)
{
    struct random random;
    random_seed(&random, unit_seed(0x40a3));
    for (uint64_t round = 0; round < unit_rounds(2000); round++) {
        uint64_t asked = random_below(&random, 2 * RING_BYTES), capacity = ring_space(ring, asked);
        ck_assert_uint_ge(capacity, asked < RING_BYTES / 8 ? asked : RING_BYTES / 8);
        while (capacity >= 96) {
            uint64_t bytes = random_between(&random, 12, capacity < ENTRY_MAX ? capacity / 8 : ENTRY_MAX / 8) * 8;
            if (append(1, (uint32_t)bytes) != 0) ck_abort_msg("round %d: %d bytes", (int)round, (int)bytes);
            capacity -= bytes;
        }
        store_up_to(ring_last(ring).index);
    }
}

TEST(pinned_bytes_are_not_reused)
{
    append_many(64, 1024);
    store_up_to(64);
    struct ring_slot slot;
    ck_assert_int_eq(ring_find(ring, 2, &slot), 0);
    ck_assert_int_eq(ring_pin(ring, RING_PIN_LOG, slot.pos), 0);
    ck_assert_int_eq(append(1, 1024), 0);              /* in the place of entry 1 */
    ck_assert_int_eq(append(1, 1024), LOCKSTEP_EFULL); /* would overwrite entry 2 */
    ck_assert(entry_is_whole(&slot));
    ring_unpin(ring, RING_PIN_LOG);
    ck_assert_int_eq(append(1, 1024), 0);
}

TEST(pin_below_the_head_is_refused_and_the_old_one_stays)
{
    append_many(64, 1024);
    store_up_to(64);
    ck_assert_int_eq(append(1, 1024), 0); /* head at 1024 */
    ck_assert_int_eq(ring_pin(ring, RING_PIN_PEER, 0), LOCKSTEP_ELAPPED);
    ck_assert_int_eq(ring_pin(ring, RING_PIN_PEER, 2048), 0);
    ck_assert_int_eq(ring_pin(ring, RING_PIN_PEER, 0), LOCKSTEP_ELAPPED);
    ck_assert_int_eq(append(1, 1024), 0);
    ck_assert_int_eq(append(1, 1024), LOCKSTEP_EFULL);        /* the head may advance, but the pin stays at 2048 */
    ck_assert_int_eq(ring_pin(ring, RING_PIN_PEER, 3072), 0); /* a pin can always move forward */
    ck_assert_int_eq(append(1, 1024), 0);
}

TEST(space_that_was_promised_survives_a_later_pin)
{
    append_many(64, 1024);
    store_up_to(64);
    struct ring_slot slot;
    ck_assert_int_eq(ring_find(ring, 1, &slot), 0);
    ck_assert_uint_eq(ring_space(ring, 4096), 4096);
    ck_assert_int_eq(ring_pin(ring, RING_PIN_LOG, slot.pos), LOCKSTEP_ELAPPED);
    append_many(4, 1024);
}

TEST(index_map_bounds_the_entries_that_are_not_released)
{
    int count = 0;
    while (append(1, 96) == 0) count++;
    ck_assert_int_eq(count, RING_BYTES / 256);
    ck_assert_uint_eq(ring_space(ring, 96), 0);
    store_up_to(1);
    ck_assert_uint_eq(ring_space(ring, 4096), 64); /* one slot: space for one entry of the smallest size */
    ck_assert_int_eq(append(1, 96), 0);
}

TEST(live_entries_move_after_dead_bytes) /* R10 */
{
    append_many(8, 1024); /* entries 1..8 are never committed, so the head cannot advance */
    for (int i = 0; i < 100; i++) {
        int rc = append(1, 4096);
        if (rc == LOCKSTEP_EFULL) {
            struct ring_status status;
            ring_status_read(ring, &status);
            ck_assert_uint_gt(status.dead_bytes, 0);
            ring_epoch_begin(ring);
            ck_assert_int_eq(ring_republish(ring, 1), 0); /* space for this was kept */
            ring_epoch_end(ring, 1, false);
            rc = append(1, 4096);
        }
        ck_assert_int_eq(rc, 0);
        truncate_from(9);
    }
    struct ring_slot slot;
    for (raft_index i = 1; i <= 8; i++) {
        ck_assert_int_eq(ring_find(ring, i, &slot), 0);
        ck_assert(entry_is_whole(&slot));
    }
    ck_assert_uint_eq(ring_last(ring).index, 8);
}

TEST(ring_goes_on_after_any_base)
{
    const struct entry_base base = {.index = 1000, .term = 7, .crc = 99, .next_position = 5001, .time_ns = 12};
    ring_start(ring, &base);
    ck_assert_uint_eq(ring_first_index(ring), 1001);
    ck_assert_int_eq(append(7, 1024), 0);
    struct ring_slot slot;
    ck_assert_int_eq(ring_find(ring, 1001, &slot), 0);
    ck_assert_int_eq(ring_find(ring, 1000, &slot), LOCKSTEP_ENOTFOUND);
}

TEST(bad_sizes_are_refused)
{
    struct ring *bad = NULL;
    ck_assert_int_eq(ring_open(&(struct ring_options){.bytes = 65535, .entry_bytes_max = 4096}, &bad), LOCKSTEP_EINVAL);
    ck_assert_int_eq(ring_open(&(struct ring_options){.bytes = 4096, .entry_bytes_max = 64}, &bad), LOCKSTEP_EINVAL);
    ck_assert_int_eq(ring_open(&(struct ring_options){.bytes = 65536, .entry_bytes_max = 65536}, &bad),
                     LOCKSTEP_EINVAL);
    ck_assert_int_eq(ring_open(&(struct ring_options){.bytes = 65536, .entry_bytes_max = 8}, &bad), LOCKSTEP_EINVAL);
}

/* --- readers on other threads ---------------------------------------------------------------------------------- */

static _Atomic uint64_t shared_commit;
static _Atomic bool writer_done;

struct reader {
    pthread_t thread;
    unsigned owner;
    uint64_t seed, lapped;
    _Atomic uint64_t read, torn;
};

static void *reader_main(void *argument)
{
    struct reader *reader = argument;
    struct random random;
    random_seed(&random, reader->seed);
    while (!atomic_load(&writer_done)) {
        uint64_t commit = atomic_load_explicit(&shared_commit, memory_order_acquire);
        if (commit == 0) continue;
        raft_index back = random_below(&random, 200);
        raft_index index = commit > back ? commit - back : 1;
        struct ring_slot slot;
        if (ring_find(ring, index, &slot) != 0 || ring_pin(ring, reader->owner, slot.pos) != 0) {
            reader->lapped++;
            continue;
        }
        if (entry_is_whole(&slot))
            atomic_fetch_add_explicit(&reader->read, 1, memory_order_relaxed);
        else
            atomic_fetch_add_explicit(&reader->torn, 1, memory_order_relaxed);
        ring_unpin(ring, reader->owner);
    }
    return NULL;
}

static void on_signal(int number)
{
    (void)number;
}

TEST(memory_is_reserved_though_signals_come) /* older kernels undo an interrupted reservation */
{
    const struct ring_options large = {.bytes = 64 << 20, .entry_bytes_max = 4 << 20};
    const struct sigaction handled = {.sa_handler = on_signal};
    const struct itimerval each_ms = {.it_interval = {.tv_usec = 1000}, .it_value = {.tv_usec = 1000}}, never = {0};
    struct sigaction before;
    ck_assert_int_eq(sigaction(SIGALRM, &handled, &before), 0);
    ck_assert_int_eq(setitimer(ITIMER_REAL, &each_ms, NULL), 0);
    for (int i = 0; i < 5; i++) {
        struct ring *one;
        ck_assert_int_eq(ring_open(&large, &one), 0);
        ring_close(one);
    }
    ck_assert_int_eq(setitimer(ITIMER_REAL, &never, NULL), 0);
    ck_assert_int_eq(sigaction(SIGALRM, &before, NULL), 0);
}

TEST(readers_on_other_threads_see_whole_entries_or_none)
{
    enum { READERS = 3 };
    struct reader readers[READERS] = {0};
    struct random random;
    uint64_t seed = unit_seed(0x51a9), rounds = unit_rounds(40000), full = 0;
    random_seed(&random, seed);
    atomic_store(&shared_commit, 0);
    atomic_store(&writer_done, false);
    for (unsigned i = 0; i < READERS; i++) {
        readers[i] = (struct reader){.owner = RING_PIN_LOG + i, .seed = seed + i + 1};
        pthread_create(&readers[i].thread, NULL, reader_main, &readers[i]);
    }
    for (uint64_t i = 0; i < rounds; i++) {
        uint32_t bytes = (uint32_t)random_between(&random, 12, 500) * 8;
        if (append(1, bytes) != 0) full++; /* a pin is in the way; the writer does not wait */
        raft_index last = ring_last(ring).index;
        if (random_chance(&random, 1, 8) && last > atomic_load(&shared_commit) + 1) {
            truncate_from(last); /* uncommitted */
            last--;
        }
        if (last > atomic_load(&shared_commit) + 2) {
            store_up_to(last - 2);
            atomic_store_explicit(&shared_commit, last - 2, memory_order_release);
        }
    }
    for (unsigned i = 0; i < READERS; i++) UNIT_WAIT_UNTIL(readers[i].read + readers[i].torn > 0, usleep(1000));
    atomic_store(&writer_done, true);
    for (unsigned i = 0; i < READERS; i++) {
        pthread_join(readers[i].thread, NULL);
        ck_assert_uint_eq(readers[i].torn, 0);
    }
    ck_assert_uint_lt(full, rounds);
}
