/* SPDX-License-Identifier: Apache-2.0 */
/* test_runner.c - the runner on one thread: applying, answering, hashing and stopping (M2, M4, M6, H1 to H4). */
#include "tests/support/unit.h"
#include "tests/unit/statemachine/runner_rig.h"

#include <malloc.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/random.h"
#include "lockstep/errors.h"

enum { RING_BYTES = 1 << 20 };

static struct runner_rig rig;

static void open_world(void)
{
    rig_open(&rig, RING_BYTES);
}

static void start_world(void)
{
    open_world();
    rig_start(&rig);
}

static void expect_applied(log_position position, int32_t code, const char *reply)
{
    struct runner_answer answer;
    ck_assert(runner_answer_next(rig.runner, &answer));
    ck_assert_int_eq(answer.type, RUNNER_ANSWER_APPLIED);
    ck_assert_int_eq(answer.reply.error, 0);
    ck_assert_uint_eq(answer.position, position);
    ck_assert_int_eq(answer.reply.code, code);
    ck_assert_uint_eq(answer.reply.body_bytes, strlen(reply));
    ck_assert_mem_eq(answer.reply.body, reply, answer.reply.body_bytes);
}

static void expect_query(uint64_t tag, int error, int32_t code, raft_index index, const char *reply)
{
    struct runner_answer answer;
    ck_assert(runner_answer_next(rig.runner, &answer));
    ck_assert_int_eq(answer.type, RUNNER_ANSWER_QUERY);
    ck_assert_uint_eq(answer.tag, tag);
    ck_assert_int_eq(answer.reply.error, error);
    ck_assert_int_eq(answer.reply.code, code);
    ck_assert_uint_eq(answer.reply.index, index);
    ck_assert_uint_eq(answer.reply.body_bytes, strlen(reply));
    ck_assert_mem_eq(answer.reply.body, reply, answer.reply.body_bytes);
}

static void expect_no_answer(void)
{
    struct runner_answer answer;
    ck_assert(!runner_answer_next(rig.runner, &answer));
}

static int ask(uint64_t tag, raft_index min_index, const char *query)
{
    return runner_query(rig.runner, tag, 5, min_index, (const uint8_t *)query, (uint32_t)strlen(query));
}

static bool hash_equal(struct lockstep_hash a, struct lockstep_hash b)
{
    return a.low == b.low && a.high == b.high;
}

/* --- applying --- */

START_TEST(committed_commands_are_applied_in_order_each_with_its_place)
{
    start_world();
    rig.seq = 22; /* without a session, seq is only passed through */
    rig.entity = 33;
    block(&rig, "ea", "ebc");
    block(&rig, "e");
    raft_index last = block(&rig, "edef");
    ring_commit(rig.storage.ring, last);
    runner_commit(rig.runner, 2); /* two of the three blocks */
    ck_assert_uint_eq(rig.machine_wakes, 1);
    ck_assert_uint_eq(rig_run(&rig), 1);
    ck_assert_uint_eq(runner_applied_index(rig.runner), 2);
    ck_assert_uint_eq(rig_probe()->applied, 3);
    runner_commit(rig.runner, 3);
    runner_commit(rig.runner, 2); /* an older index changes nothing */
    runner_commit(rig.runner, 3);
    ck_assert_uint_eq(rig.machine_wakes, 2);
    rig_run(&rig);
    static const struct {
        raft_index index;
        size_t bytes;
    } expected[] = {{1, 2}, {1, 3}, {2, 1}, {3, 4}};
    ck_assert_uint_eq(rig_probe()->applied, 4);
    for (unsigned i = 0; i < 4; i++) {
        const struct probe_seen *seen = &rig_probe()->seen[i];
        ck_assert_uint_eq(seen->index, expected[i].index);
        ck_assert_uint_eq(seen->position, i + 1);
        ck_assert_uint_eq(seen->payload_bytes, expected[i].bytes);
        ck_assert_uint_eq(seen->term, 3);
        ck_assert_uint_eq(seen->time_ns, 1000 * expected[i].index);
        ck_assert_uint_eq(seen->session, 0);
        ck_assert_uint_eq(seen->seq, 22);
        ck_assert_uint_eq(seen->entity, 33);
    }
    ck_assert_uint_eq(rig_status(&rig).applied_position, 4);
    ck_assert_uint_eq(rig_status(&rig).commands, 4);
    ck_assert_uint_eq(rig_status(&rig).batches, 2);
    rig_close(&rig);
}
END_TEST

START_TEST(payloads_are_read_where_they_lie)
{
    start_world();
    block(&rig, "ea", "eb");
    rig_commit(&rig);
    rig_run(&rig);
    const uint8_t *ring = ring_at(rig.storage.ring, 0);
    for (unsigned i = 0; i < 2; i++) {
        const uint8_t *payload = rig_probe()->seen[i].payload;
        ck_assert(payload >= ring);
        ck_assert(payload < ring + RING_BYTES);
    }
    rig_close(&rig);
}
END_TEST

START_TEST(blocks_without_commands_pass_and_nothing_is_applied)
{
    start_world();
    block_empty(&rig, BLOCK_TERM);
    block_configuration(&rig, 0);
    block_empty(&rig, BLOCK_COMMANDS);
    block_empty(&rig, BLOCK_TYPE_IGNORABLE | 77);
    rig_commit(&rig);
    rig_run(&rig);
    ck_assert_uint_eq(runner_applied_index(rig.runner), 4);
    ck_assert_uint_eq(rig_probe()->batches, 0);
    block(&rig, "ex");
    rig_commit(&rig);
    rig_run(&rig);
    ck_assert_uint_eq(rig_probe()->applied, 1);
    ck_assert_uint_eq(rig_probe()->seen[0].position, 1);
    rig_close(&rig);
}
END_TEST

START_TEST(commands_inside_an_ignored_block_take_their_positions_and_are_not_applied)
{
    start_world();
    block_begin(&rig);
    block_add(&rig, "ex");
    block_add(&rig, "ey");
    block_end(&rig, BLOCK_TYPE_IGNORABLE | 1);
    block(&rig, "ez");
    rig_commit(&rig);
    rig_run(&rig);
    ck_assert_uint_eq(rig_probe()->applied, 1);
    ck_assert_uint_eq(rig_probe()->seen[0].position, 3);
    rig_close(&rig);
}
END_TEST

START_TEST(an_unknown_block_parks_and_nothing_behind_it_is_applied) /* T61 */
{
    start_world();
    block(&rig, "ea");
    block_empty(&rig, 9);
    block(&rig, "eb");
    ring_commit(rig.storage.ring, 3);
    runner_commit(rig.runner, 1);
    rig_run(&rig);
    ck_assert(!rig_status(&rig).parked);
    ck_assert_int_eq(ask(1, 1, "count"), 0);
    ck_assert_int_eq(ask(2, 2, "count"), 0);
    ck_assert_int_eq(ask(3, 1, "count"), 0);
    runner_commit(rig.runner, 3);
    unsigned wakes = rig.loop_wakes;
    rig_run(&rig);
    ck_assert(rig_status(&rig).parked);
    ck_assert_int_eq(rig_status(&rig).error, 0);
    ck_assert_uint_gt(rig.loop_wakes, wakes);
    ck_assert_uint_eq(runner_applied_index(rig.runner), 1);
    ck_assert_uint_eq(rig_probe()->applied, 1);
    ck_assert_ptr_nonnull(strstr(rig.log, "block 2 is of type 9"));
    expect_query(1, 0, 0, 1, "1");
    expect_query(2, LOCKSTEP_EUNAVAILABLE, 0, 1, ""); /* block 2 will never be applied */
    expect_query(3, 0, 0, 1, "1");
    expect_no_answer();
    rig_run(&rig);
    ck_assert_uint_eq(rig_probe()->applied, 1);
    rig_close(&rig);
}
END_TEST

START_TEST(an_unknown_block_inside_a_run_ends_it)
{
    start_world();
    block(&rig, "ea");
    block_empty(&rig, 9);
    rig_commit(&rig);
    rig_run(&rig);
    ck_assert(rig_status(&rig).parked);
    ck_assert_uint_eq(runner_applied_index(rig.runner), 1);
    rig_close(&rig);
}
END_TEST

START_TEST(a_step_is_bounded_in_bytes_and_one_block_always_fits)
{
    open_world();
    rig.options.batch_bytes_max = 300;
    rig_start(&rig);
    for (unsigned i = 0; i < 6; i++) block(&rig, "ea", "eb"); /* 64 + 2 * 40 = 144 bytes: two blocks per batch */
    rig_commit(&rig);
    ck_assert(runner_work(rig.runner));
    ck_assert_uint_eq(runner_applied_index(rig.runner), 2);
    ck_assert_uint_eq(rig_run(&rig), 2);
    ck_assert_uint_eq(runner_applied_index(rig.runner), 6);
    ck_assert_uint_eq(rig_status(&rig).batches, 3);
    rig_close(&rig);

    open_world();
    rig.options.batch_bytes_max = 1;
    rig_start(&rig);
    for (unsigned i = 0; i < 3; i++) block(&rig, "ea", "eb");
    rig_commit(&rig);
    ck_assert_uint_eq(rig_run(&rig), 3);
    ck_assert_uint_eq(runner_applied_index(rig.runner), 3);
    rig_close(&rig);
}
END_TEST

/* --- the log --- */

START_TEST(what_the_ring_has_passed_is_read_from_the_log_and_then_the_ring_again) /* T60, T62 */
{
    start_world();
    for (unsigned i = 0; i < 5; i++) block(&rig, "ea", "eb");
    rig_store(&rig, 5);
    rig_flush_ring(&rig);
    for (unsigned i = 0; i < 5; i++) block(&rig, "ec", "ed");
    rig_commit(&rig);
    rig_run(&rig);
    ck_assert_uint_eq(runner_applied_index(rig.runner), 10);
    ck_assert_uint_eq(rig_probe()->applied, 20);
    for (unsigned i = 0; i < 20; i++) {
        ck_assert_uint_eq(rig_probe()->seen[i].position, i + 1);
        ck_assert_uint_eq(rig_probe()->seen[i].index, i / 2 + 1);
    }
    ck_assert_uint_eq(rig_status(&rig).log_reads, 5);
    ck_assert_uint_eq(rig_status(&rig).batches, 5 + 1); /* one batch per stored block, then one for the ring */
    ck_assert_uint_eq((uintptr_t)rig_probe()->seen[0].payload % 2, 1); /* from an odd address */
    rig_close(&rig);
}
END_TEST

START_TEST(a_block_that_cannot_be_read_stops_the_machine_and_is_named)
{
    static const int errors[] = {LOCKSTEP_ECORRUPT, LOCKSTEP_EIO, LOCKSTEP_EGONE};
    for (unsigned i = 0; i < 3; i++) {
        start_world();
        for (unsigned j = 0; j < 4; j++) block(&rig, "ea");
        rig_store(&rig, 4);
        rig_flush_ring(&rig);
        rig.storage.fail_index = 3;
        rig.storage.fail_error = errors[i];
        runner_commit(rig.runner, 4);
        rig_run(&rig);
        struct runner_status status = rig_status(&rig);
        ck_assert_int_eq(status.error, errors[i]);
        ck_assert_uint_eq(status.error_index, 3);
        ck_assert_uint_eq(status.error_position, 0);
        ck_assert_uint_eq(status.applied_index, 2);
        ck_assert_uint_gt(rig.loop_wakes, 0);
        rig.storage.fail_index = 0;
        rig_run(&rig);
        ck_assert_uint_eq(runner_applied_index(rig.runner), 2); /* the machine stays stopped */
        rig_close(&rig);
    }
}
END_TEST

START_TEST(a_committed_block_that_is_nowhere_is_damage)
{
    start_world();
    block(&rig, "ea");
    rig_store(&rig, 1);
    rig_flush_ring(&rig);
    atomic_store(&rig.storage.stored, 0);
    runner_commit(rig.runner, 1);
    rig_run(&rig);
    ck_assert_int_eq(rig_status(&rig).error, LOCKSTEP_ECORRUPT);
    ck_assert_uint_eq(rig_status(&rig).error_index, 1);
    rig_close(&rig);
}
END_TEST

START_TEST(a_block_in_the_ring_that_is_not_what_its_slot_says_is_damage)
{
    start_world();
    block(&rig, "ea");
    struct ring_slot slot;
    struct block_header header;
    ck_assert_int_eq(ring_find(rig.storage.ring, 1, &slot), 0);
    uint8_t *bytes = (uint8_t *)(uintptr_t)ring_at(rig.storage.ring, slot.pos);
    ck_assert_int_eq(block_header_read(bytes, slot.bytes, &header), 0);
    header.term++;
    block_seal(bytes, &header); /* the block is valid, but does not match its slot */
    rig_commit(&rig);
    rig_run(&rig);
    ck_assert_int_eq(rig_status(&rig).error, LOCKSTEP_ECORRUPT);
    ck_assert_uint_eq(rig_status(&rig).error_index, 1);
    ck_assert_uint_eq(rig_probe()->applied, 0);
    rig_close(&rig);
}
END_TEST

START_TEST(a_gap_in_the_positions_is_damage)
{
    start_world();
    block(&rig, "ea", "eb");
    rig_store(&rig, 1);
    rig_commit(&rig);
    rig_run(&rig);
    block(&rig, "ec");
    rig_store(&rig, 2);
    rig_flush_ring(&rig);
    struct block_header header;
    ck_assert_int_eq(block_header_read(rig.storage.blocks[2], 4096, &header), 0);
    header.first_position++;
    block_seal(rig.storage.blocks[2], &header);
    runner_commit(rig.runner, 2);
    rig_run(&rig);
    ck_assert_int_eq(rig_status(&rig).error, LOCKSTEP_ECORRUPT);
    ck_assert_uint_eq(rig_status(&rig).error_index, 2);
    ck_assert_uint_eq(rig_probe()->applied, 2);
    rig_close(&rig);
}
END_TEST

START_TEST(applying_begins_behind_the_last_compacted_block)
{
    open_world();
    block(&rig, "ea", "eb");
    block(&rig, "ec");
    rig.options.start_index = 2;
    rig_start(&rig);
    ck_assert_uint_eq(runner_applied_index(rig.runner), 1);
    ck_assert_uint_eq(rig_status(&rig).hash_index, 1);
    rig_commit(&rig);
    rig_run(&rig);
    ck_assert_uint_eq(rig_probe()->applied, 1);
    ck_assert_uint_eq(rig_probe()->seen[0].position, 3);
    rig_close(&rig);
}
END_TEST

/* --- answers --- */

START_TEST(commands_of_this_node_are_answered_in_order_and_others_are_not)
{
    start_world();
    block(&rig, "ea", "eb");
    block(&rig, "ec", "rno", "n");
    runner_answer_from(rig.runner, 2);
    rig_commit(&rig);
    rig_run(&rig);
    ck_assert_uint_eq(rig.loop_wakes, 1);
    expect_applied(2, 0, "b");
    expect_applied(3, 0, "c");
    expect_applied(4, 7, "no");
    expect_applied(5, 0, ""); /* not answered by the machine: OK and empty */
    expect_no_answer();
    runner_answer_from(rig.runner, UINT64_MAX);
    block(&rig, "ed");
    rig_commit(&rig);
    rig_run(&rig);
    expect_no_answer();
    ck_assert_uint_eq(rig.loop_wakes, 1);
    rig_close(&rig);
}
END_TEST

START_TEST(an_answer_carries_index_position_and_up_to_a_mebibyte)
{
    start_world();
    char text[32];
    snprintf(text, sizeof text, "b%d", LOCKSTEP_REPLY_BYTES_MAX);
    runner_answer_from(rig.runner, 1);
    block(&rig, "ea");
    block(&rig, text);
    rig_commit(&rig);
    rig_run(&rig);
    struct runner_answer answer;
    expect_applied(1, 0, "a");
    ck_assert(runner_answer_next(rig.runner, &answer));
    ck_assert_uint_eq(answer.reply.index, 2);
    ck_assert_uint_eq(answer.reply.body_bytes, LOCKSTEP_REPLY_BYTES_MAX);
    ck_assert_int_eq(answer.reply.body[LOCKSTEP_REPLY_BYTES_MAX - 1], 'b');
    rig_close(&rig);
}
END_TEST

START_TEST(a_full_answer_queue_stops_the_machine_inside_a_block_and_the_loop_wakes_it)
{
    start_world();
    runner_answer_from(rig.runner, 1);
    /* Each answer is large. The runner pauses when the queue has no room for a reply of the maximum size. */
    block_begin(&rig);
    for (unsigned i = 0; i < 9; i++) block_add(&rig, "b1000000");
    block_end(&rig, BLOCK_COMMANDS);
    block(&rig, "eend");
    rig_commit(&rig);
    ck_assert_int_eq(ask(77, 1, "count"), 0);
    ck_assert_int_eq(ask(78, 0, "count"), 0);
    ck_assert(!runner_work(rig.runner)); /* the runner sleeps although work is left */
    uint64_t before = rig_probe()->applied;
    ck_assert_uint_gt(before, 0);
    ck_assert_uint_lt(before, 9);
    ck_assert_uint_eq(runner_applied_index(rig.runner), 0); /* H1: a partly applied block does not count */
    ck_assert(!runner_work(rig.runner));
    ck_assert_uint_eq(rig_probe()->applied, before);
    ck_assert_uint_eq(rig.loop_wakes, 1);
    unsigned wakes = rig.machine_wakes;
    log_position position = 1;
    struct runner_answer answer;
    unsigned rounds = 0;
    while (position <= 9) {
        while (runner_answer_next(rig.runner, &answer)) {
            ck_assert_int_eq(answer.type, RUNNER_ANSWER_APPLIED); /* no query ran inside the block */
            ck_assert_uint_eq(answer.position, position);
            ck_assert_uint_eq(answer.reply.body_bytes, 1000000);
            position++;
            if (position > 9) break;
        }
        if (position > 9) break;
        ck_assert_uint_gt(rig.machine_wakes, wakes); /* taking the answers must wake the runner */
        wakes = rig.machine_wakes;
        (void)runner_work(rig.runner);
        ck_assert_uint_lt(rounds++, 20);
    }
    rig_run(&rig);
    expect_applied(10, 0, "end");
    expect_query(77, 0, 0, 2, "10");
    expect_query(78, 0, 0, 2, "10");
    expect_no_answer();
    ck_assert_uint_eq(runner_applied_index(rig.runner), 2);
    ck_assert_uint_eq(rig_probe()->applied, 10);
    for (unsigned i = 0; i < 10; i++) ck_assert_uint_eq(rig_probe()->seen[i].position, i + 1);
    rig_close(&rig);
}
END_TEST

static void take_all_answers(void)
{
    struct runner_answer answer;
    while (runner_answer_next(rig.runner, &answer)) ck_assert_int_eq(answer.type, RUNNER_ANSWER_APPLIED);
}

START_TEST(no_query_runs_inside_a_block_though_there_is_room_for_its_answer) /* H1 */
{
    start_world();
    runner_answer_from(rig.runner, 1);
    block_begin(&rig);
    for (unsigned i = 0; i < 6; i++) block_add(&rig, "b1000000");
    block_end(&rig, BLOCK_COMMANDS);
    rig_commit(&rig);
    ck_assert_int_eq(ask(1, 0, "count"), 0);
    rig_probe()->at_end = take_all_answers; /* as the loop might, at the worst moment */
    ck_assert(runner_work(rig.runner));
    ck_assert_uint_gt(rig_probe()->applied, 0);
    ck_assert_uint_lt(rig_probe()->applied, 6);
    expect_no_answer();
    rig_probe()->at_end = NULL;
    rig_run(&rig);
    struct runner_answer answer;
    while (runner_answer_next(rig.runner, &answer) && answer.type == RUNNER_ANSWER_APPLIED) continue;
    ck_assert_uint_eq(answer.reply.index, 1);
    ck_assert_mem_eq(answer.reply.body, "6", answer.reply.body_bytes);
    rig_close(&rig);
}
END_TEST

START_TEST(a_follower_applies_though_nobody_takes_answers)
{
    start_world();
    for (unsigned i = 0; i < 50; i++) block(&rig, "b1000000");
    rig_commit(&rig);
    rig_run(&rig);
    ck_assert_uint_eq(runner_applied_index(rig.runner), 50);
    ck_assert_uint_eq(rig.loop_wakes, 0);
    rig_close(&rig);
}
END_TEST

START_TEST(nothing_is_allocated_after_open) /* H5; the log of this test gives out copies made before */
{
    open_world();
    for (unsigned i = 0; i < 300; i++) block(&rig, "ea", "rb");
    rig_store(&rig, 300);
    rig_flush_ring(&rig);
    for (unsigned i = 0; i < 300; i++) block(&rig, "ea", "rb");
    rig_start(&rig);
    runner_answer_from(rig.runner, 1);
    ck_assert(true); /* Check allocates the last assertion's file name; make that equal in both measurements */
    struct mallinfo2 before = mallinfo2();
    rig_commit(&rig);
    for (uint64_t i = 0; i < 20; i++) ck_assert_int_eq(ask(i, 600, "count"), 0);
    rig_run(&rig);
    struct runner_answer answer;
    unsigned answers = 0;
    while (runner_answer_next(rig.runner, &answer)) answers++;
    ck_assert_uint_eq(answers, 1220);
    struct mallinfo2 behind = mallinfo2();
    ck_assert_uint_eq(before.uordblks, behind.uordblks);
    ck_assert_uint_eq(before.hblkhd, behind.hblkhd);
    rig_close(&rig);
}
END_TEST

START_TEST(a_long_run_wakes_the_loop_before_its_end)
{
    start_world();
    runner_answer_from(rig.runner, 1);
    for (unsigned i = 0; i < 100; i++) block(&rig, "ea", "eb", "ec", "ed", "ee", "ef");
    rig_commit(&rig);
    ck_assert_uint_eq(rig_run(&rig), 1);
    ck_assert_uint_eq(rig.loop_wakes, 600 / 256 + 1);
    rig_close(&rig);
}
END_TEST

/* --- queries --- */

START_TEST(a_query_waits_for_its_index_and_the_others_wait_behind_it) /* T48 */
{
    start_world();
    block(&rig, "ea");
    block(&rig, "eb");
    ring_commit(rig.storage.ring, 2);
    ck_assert_int_eq(ask(1, 0, "count"), 0);
    ck_assert_int_eq(ask(2, 2, "count"), 0);
    ck_assert_int_eq(ask(3, 0, "echo:third"), 0);
    rig_run(&rig);
    expect_query(1, 0, 0, 0, "0");
    expect_no_answer();
    runner_commit(rig.runner, 1);
    rig_run(&rig);
    expect_no_answer();
    runner_commit(rig.runner, 2);
    rig_run(&rig);
    expect_query(2, 0, 0, 2, "2");
    expect_query(3, 0, 0, 2, "third");
    expect_no_answer();
    ck_assert_uint_eq(rig_status(&rig).queries, 3);
    rig_close(&rig);
}
END_TEST

START_TEST(a_query_of_a_committed_index_is_answered_in_the_step_that_applies_it)
{
    start_world();
    block(&rig, "ea");
    rig_commit(&rig);
    ck_assert_int_eq(ask(1, 1, "count"), 0);
    ck_assert(!runner_work(rig.runner));
    expect_query(1, 0, 0, 1, "1");
    rig_close(&rig);
}
END_TEST

START_TEST(a_query_that_fails_fails_alone)
{
    start_world();
    static const char *const failing[] = {"E", "2", "F", "n", "L"};
    for (uint64_t i = 0; i < 5; i++) ck_assert_int_eq(ask(i, 0, failing[i]), 0);
    ck_assert_int_eq(ask(5, 0, "r"), 0);
    ck_assert_int_eq(ask(6, 0, "echo:"), 0);
    rig_run(&rig);
    for (uint64_t i = 0; i < 5; i++) expect_query(i, LOCKSTEP_EINVAL, 0, 0, "");
    expect_query(5, 0, 7, 0, "entity 5");
    expect_query(6, 0, 0, 0, "");
    ck_assert_int_eq(rig_status(&rig).error, 0);
    block(&rig, "ea");
    rig_commit(&rig);
    rig_run(&rig);
    ck_assert_uint_eq(runner_applied_index(rig.runner), 1);
    rig_close(&rig);
}
END_TEST

START_TEST(a_machine_without_query_says_so)
{
    open_world();
    rig.plugin.machine.query = NULL;
    rig_start(&rig);
    ck_assert_int_eq(ask(1, 0, "count"), 0);
    rig_run(&rig);
    expect_query(1, LOCKSTEP_EINVAL, 0, 0, "");
    rig_close(&rig);
}
END_TEST

START_TEST(a_full_query_queue_refuses_and_a_query_too_long_for_it_too)
{
    start_world();
    static uint8_t bytes[4096];
    memcpy(bytes, "echo:", 5);
    ck_assert_int_eq(runner_query(rig.runner, 1, 0, 0, bytes, 2048), LOCKSTEP_ETOOBIG);
    ck_assert_int_eq(runner_query(rig.runner, 1, 0, 0, bytes, UINT32_MAX), LOCKSTEP_ETOOBIG);
    unsigned taken = 0;
    while (runner_query(rig.runner, taken, 0, 0, bytes, 200) == 0) taken++;
    ck_assert_uint_gt(taken, 10);
    ck_assert_int_eq(runner_query(rig.runner, 99, 0, 0, bytes, 200), LOCKSTEP_EFULL);
    rig_run(&rig);
    ck_assert_int_eq(runner_query(rig.runner, 100, 0, 0, bytes, 200), 0);
    for (unsigned i = 0; i < taken; i++) {
        struct runner_answer answer;
        ck_assert(runner_answer_next(rig.runner, &answer));
        ck_assert_uint_eq(answer.tag, i);
        ck_assert_uint_eq(answer.reply.body_bytes, 195);
    }
    rig_close(&rig);
}
END_TEST

START_TEST(queries_wait_for_room_for_their_answers)
{
    start_world();
    for (uint64_t i = 0; i < 9; i++) ck_assert_int_eq(ask(i, 0, "b"), 0);
    ck_assert(!runner_work(rig.runner));
    uint64_t tag = 0;
    struct runner_answer answer;
    for (unsigned rounds = 0; tag < 9; rounds++) {
        ck_assert_uint_lt(rounds, 20);
        while (runner_answer_next(rig.runner, &answer)) {
            ck_assert_uint_eq(answer.tag, tag++);
            ck_assert_uint_eq(answer.reply.body_bytes, LOCKSTEP_REPLY_BYTES_MAX);
        }
        (void)runner_work(rig.runner);
    }
    expect_no_answer();
    rig_close(&rig);
}
END_TEST

START_TEST(queries_do_not_keep_commands_waiting)
{
    open_world();
    rig.options.queries_bytes = 1 << 20;
    rig_start(&rig);
    for (uint64_t i = 0; i < 2000; i++) ck_assert_int_eq(ask(i, 0, "count"), 0);
    block(&rig, "ea");
    rig_commit(&rig);
    ck_assert(runner_work(rig.runner)); /* a step runs a bounded number of queries */
    ck_assert_uint_eq(runner_applied_index(rig.runner), 1);
    ck_assert_uint_lt(rig_status(&rig).queries, 1000);
    rig_run(&rig);
    ck_assert_uint_eq(rig_status(&rig).queries, 2000);
    rig_close(&rig);
}
END_TEST

/* --- stopping --- */

static const struct breach {
    const char *command, *says;
} breaches[] = {
    {"F", "outcome 3, code 42: out of memory"},
    {"P", "outcome 2, code 0"}, /* POISON is FATAL while nobody supervises */
    {"U", "outcome 99"},
    {"E", "apply returned an error"},
    {"2", "answered a command twice"},
    {"c", "OK with a code"},
    {"0", "REJECT without a code"},
    {"L", "longer than LOCKSTEP_REPLY_BYTES_MAX"},
    {"N", "NULL, but has a length"},
    {"q", "before the end of the batch"},
};

START_TEST(fatal_and_each_breach_of_the_contract_stop_the_machine_for_good)
{
    for (size_t i = 0; i < sizeof breaches / sizeof breaches[0]; i++) {
        start_world();
        runner_answer_from(rig.runner, 1);
        block(&rig, "ea");
        block(&rig, "eb", breaches[i].command, "ec");
        block(&rig, "ed");
        rig_commit(&rig);
        ck_assert_int_eq(ask(9, 3, "count"), 0);
        ck_assert(!runner_work(rig.runner));
        struct runner_status status = rig_status(&rig);
        ck_assert_int_eq(status.error, LOCKSTEP_EINVAL);
        ck_assert_uint_eq(status.error_index, 2);
        ck_assert_uint_eq(status.error_position, 3);
        ck_assert_uint_eq(status.applied_index, 1); /* H1 */
        ck_assert_msg(strstr(rig.log, breaches[i].says) != NULL, "\"%s\" is not in: %s", breaches[i].says, rig.log);
        ck_assert_ptr_nonnull(strstr(rig.log, "probe 1 stops at index 2, position 3"));
        ck_assert_uint_eq(rig_probe()->applied, 3);
        ck_assert_uint_eq(rig.loop_wakes, 1);
        expect_applied(1, 0, "a"); /* earlier commands keep their answers */
        expect_applied(2, 0, "b");
        struct runner_answer answer;
        while (runner_answer_next(rig.runner, &answer) && answer.type == RUNNER_ANSWER_APPLIED)
            ck_assert_uint_eq(answer.position, 3); /* the first of two answers, say */
        ck_assert_int_eq(answer.reply.error, LOCKSTEP_EUNAVAILABLE);
        ck_assert_uint_eq(answer.tag, 9);

        block(&rig, "ee");
        rig_commit(&rig);
        ck_assert_int_eq(ask(10, 0, "count"), 0);
        ck_assert(!runner_work(rig.runner));
        expect_query(10, LOCKSTEP_EUNAVAILABLE, 0, 1, ""); /* the state may be half of block 2 */
        ck_assert_uint_eq(rig_probe()->applied, 3);
        ck_assert_uint_eq(runner_applied_index(rig.runner), 1);
        rig_fill_ring(&rig); /* the pin is gone */
        rig_close(&rig);
    }
}
END_TEST

START_TEST(an_answer_without_a_command_stops_the_machine)
{
    start_world();
    block(&rig, "ea", "a");
    rig_commit(&rig);
    rig_run(&rig);
    ck_assert_int_eq(rig_status(&rig).error, LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(rig.log, "answered no command"));
    rig_close(&rig);
}
END_TEST

START_TEST(an_apply_that_fails_before_it_takes_a_command_names_the_first)
{
    start_world();
    block(&rig, "ea");
    rig_commit(&rig);
    rig_run(&rig);
    block(&rig, "eb");
    rig_probe()->fails_at_once = true;
    rig_commit(&rig);
    rig_run(&rig);
    ck_assert_int_eq(rig_status(&rig).error, LOCKSTEP_EINVAL);
    ck_assert_uint_eq(rig_status(&rig).error_index, 2);
    ck_assert_uint_eq(rig_status(&rig).error_position, 2);
    rig_close(&rig);
}
END_TEST

static int open_fails(const struct lockstep_host *host, void **ret_machine)
{
    ck_assert_uint_eq(host->abi, LOCKSTEP_MACHINE_ABI);
    ck_assert_uint_eq(host->size, sizeof *host);
    *ret_machine = &rig;
    return -1;
}

START_TEST(a_machine_that_does_not_open_is_an_error_and_is_not_closed)
{
    open_world();
    rig.plugin.machine.open = open_fails;
    struct runner *runner = NULL;
    ck_assert_int_eq(runner_open(&rig.options, &runner), LOCKSTEP_EINVAL);
    ck_assert_ptr_null(runner);
    rig_close(&rig);
}
END_TEST

START_TEST(sizes_out_of_range_are_refused_before_the_machine_is_opened)
{
    open_world();
    struct runner *runner = NULL;
    struct runner_options options = rig.options;
    options.replies_bytes = RUNNER_REPLIES_BYTES_MIN / 2;
    ck_assert_int_eq(runner_open(&options, &runner), LOCKSTEP_EINVAL);
    options.replies_bytes = RUNNER_REPLIES_BYTES_MIN + 8;
    ck_assert_int_eq(runner_open(&options, &runner), LOCKSTEP_EINVAL);
    options = rig.options;
    options.queries_bytes = 5000;
    ck_assert_int_eq(runner_open(&options, &runner), LOCKSTEP_EINVAL);
    options = rig.options;
    options.start_index = 0;
    ck_assert_int_eq(runner_open(&options, &runner), LOCKSTEP_EINVAL);
    ck_assert_ptr_null(runner);
    runner_close(NULL);
    rig_close(&rig);
}
END_TEST

START_TEST(a_line_of_the_machine_reaches_the_log)
{
    start_world();
    rig_probe()->host->log(rig_probe()->host->context, "a line");
    ck_assert_str_eq(rig.log, "a line\n");
    rig_close(&rig);
}
END_TEST

/* --- hashes --- */

/* Apply the history from `seed` in batches and at times chosen by `way`. Returns the status once the runner is idle. */
static struct runner_status apply_history(uint64_t seed, struct random *way, bool answered)
{
    struct random history;
    random_seed(&history, seed);
    open_world();
    rig.options.batch_bytes_max = (uint32_t)random_between(way, 1, 5000);
    rig_start(&rig);
    if (answered) runner_answer_from(rig.runner, random_between(way, 1, 100));
    for (unsigned i = 0; i < 1500; i++) {
        uint64_t commands = random_below(&history, 4);
        block_begin(&rig);
        for (uint64_t j = 0; j < commands; j++) {
            char text[32];
            static const char kinds[] = "ern";
            snprintf(text, sizeof text, "%c%llu", kinds[random_below(&history, 3)],
                     (unsigned long long)random_below(&history, 1000));
            block_add(&rig, text);
        }
        block_end(&rig, BLOCK_COMMANDS);
        if (random_below(way, 40) == 0) {
            rig_store(&rig, rig.last.index);
            rig_flush_ring(&rig);
        }
        if (random_below(way, 10) == 0) rig_commit(&rig);
        if (random_below(way, 10) == 0) (void)runner_work(rig.runner);
        struct runner_answer answer;
        if (random_below(way, 20) == 0)
            while (runner_answer_next(rig.runner, &answer)) continue;
    }
    rig_commit(&rig);
    rig_run(&rig);
    struct runner_status status = rig_status(&rig);
    rig_close(&rig);
    return status;
}

START_TEST(hashes_do_not_depend_on_how_the_log_was_cut_into_runs)
{
    uint64_t seed = unit_seed(0x68617368);
    struct random way;
    random_seed(&way, seed + 1);
    struct runner_status first = apply_history(seed, &way, false);
    ck_assert_uint_eq(first.hash_index, 1500);
    ck_assert(first.has_state_hash);
    for (uint64_t i = 0; i < unit_rounds(20); i++) {
        struct runner_status again = apply_history(seed, &way, i % 2 == 0);
        ck_assert_uint_eq(again.applied_index, first.applied_index);
        ck_assert_uint_eq(again.hash_index, first.hash_index);
        ck_assert(hash_equal(again.state_hash, first.state_hash));
        ck_assert(hash_equal(again.reply_hash, first.reply_hash));
    }
    struct runner_status other = apply_history(seed + 7, &way, false);
    ck_assert(!hash_equal(other.state_hash, first.state_hash));
    ck_assert(!hash_equal(other.reply_hash, first.reply_hash));
}
END_TEST

static struct lockstep_hash reply_hash_of(const char *first, const char *second)
{
    start_world();
    block(&rig, first, second);
    rig_commit(&rig);
    rig_run(&rig);
    struct lockstep_hash hash = rig_status(&rig).reply_hash;
    rig_close(&rig);
    return hash;
}

START_TEST(the_reply_hash_sees_bytes_codes_and_order)
{
    struct lockstep_hash hash = reply_hash_of("ea", "eb");
    ck_assert(hash_equal(hash, reply_hash_of("ea", "eb")));
    ck_assert(!hash_equal(hash, reply_hash_of("eb", "ea")));
    ck_assert(!hash_equal(hash, reply_hash_of("ea", "rb"))); /* another code, the same bytes */
    ck_assert(!hash_equal(hash, reply_hash_of("eab", "e")));
    ck_assert(!hash_equal(hash, reply_hash_of("ea", "ec")));
    ck_assert(hash_equal(reply_hash_of("n", "ea"), reply_hash_of("e", "ea"))); /* no answer counts as an empty OK */
}
END_TEST

START_TEST(at_rest_the_hash_is_that_of_the_commit_index_however_it_was_reached)
{
    for (unsigned way = 0; way < 3; way++) {
        start_world();
        ck_assert_uint_eq(rig_status(&rig).hash_index, 0); /* before the first block, too */
        for (unsigned i = 1; i <= 2100; i++) {
            block_empty(&rig, BLOCK_TERM);
            ring_commit(rig.storage.ring, i);
            if (way == 0) runner_commit(rig.runner, i);
            if (way == 0 || (way == 1 && i % 100 == 0)) rig_run(&rig);
            if (way == 0) ck_assert_uint_eq(rig_status(&rig).hash_index, i);
        }
        runner_commit(rig.runner, 2100);
        rig_run(&rig);
        ck_assert_uint_eq(rig_status(&rig).hash_index, 2100);
        rig_close(&rig);
    }
}
END_TEST

START_TEST(a_replica_that_never_rests_shows_multiples_of_1024)
{
    start_world();
    for (unsigned i = 1; i <= 4000; i++) block_empty(&rig, BLOCK_TERM);
    rig_commit(&rig);
    for (raft_index expected = 1024; expected <= 3072; expected += 1024) {
        ck_assert(runner_work(rig.runner));
        ck_assert_uint_eq(rig_status(&rig).hash_index, expected);
        ck_assert_uint_eq(runner_applied_index(rig.runner), expected); /* hashed exactly there */
    }
    rig_run(&rig);
    ck_assert_uint_eq(rig_status(&rig).hash_index, 4000);
    rig_close(&rig);
}
END_TEST

START_TEST(a_machine_without_hash_has_none)
{
    open_world();
    rig.plugin.machine.hash = NULL;
    rig_start(&rig);
    block(&rig, "ea");
    rig_commit(&rig);
    rig_run(&rig);
    ck_assert(!rig_status(&rig).has_state_hash);
    ck_assert_uint_eq(rig_status(&rig).hash_index, 1);
    rig_close(&rig);
}
END_TEST

static void add(TCase *tests)
{
    tcase_add_test(tests, committed_commands_are_applied_in_order_each_with_its_place);
    tcase_add_test(tests, payloads_are_read_where_they_lie);
    tcase_add_test(tests, blocks_without_commands_pass_and_nothing_is_applied);
    tcase_add_test(tests, commands_inside_an_ignored_block_take_their_positions_and_are_not_applied);
    tcase_add_test(tests, an_unknown_block_parks_and_nothing_behind_it_is_applied);
    tcase_add_test(tests, an_unknown_block_inside_a_run_ends_it);
    tcase_add_test(tests, a_step_is_bounded_in_bytes_and_one_block_always_fits);
    tcase_add_test(tests, what_the_ring_has_passed_is_read_from_the_log_and_then_the_ring_again);
    tcase_add_test(tests, a_block_that_cannot_be_read_stops_the_machine_and_is_named);
    tcase_add_test(tests, a_committed_block_that_is_nowhere_is_damage);
    tcase_add_test(tests, a_block_in_the_ring_that_is_not_what_its_slot_says_is_damage);
    tcase_add_test(tests, a_gap_in_the_positions_is_damage);
    tcase_add_test(tests, applying_begins_behind_the_last_compacted_block);
    tcase_add_test(tests, commands_of_this_node_are_answered_in_order_and_others_are_not);
    tcase_add_test(tests, an_answer_carries_index_position_and_up_to_a_mebibyte);
    tcase_add_test(tests, a_full_answer_queue_stops_the_machine_inside_a_block_and_the_loop_wakes_it);
    tcase_add_test(tests, no_query_runs_inside_a_block_though_there_is_room_for_its_answer);
    tcase_add_test(tests, a_follower_applies_though_nobody_takes_answers);
    tcase_add_test(tests, nothing_is_allocated_after_open);
    tcase_add_test(tests, a_long_run_wakes_the_loop_before_its_end);
    tcase_add_test(tests, a_query_waits_for_its_index_and_the_others_wait_behind_it);
    tcase_add_test(tests, a_query_of_a_committed_index_is_answered_in_the_step_that_applies_it);
    tcase_add_test(tests, a_query_that_fails_fails_alone);
    tcase_add_test(tests, a_machine_without_query_says_so);
    tcase_add_test(tests, a_full_query_queue_refuses_and_a_query_too_long_for_it_too);
    tcase_add_test(tests, queries_wait_for_room_for_their_answers);
    tcase_add_test(tests, queries_do_not_keep_commands_waiting);
    tcase_add_test(tests, fatal_and_each_breach_of_the_contract_stop_the_machine_for_good);
    tcase_add_test(tests, an_answer_without_a_command_stops_the_machine);
    tcase_add_test(tests, an_apply_that_fails_before_it_takes_a_command_names_the_first);
    tcase_add_test(tests, a_machine_that_does_not_open_is_an_error_and_is_not_closed);
    tcase_add_test(tests, sizes_out_of_range_are_refused_before_the_machine_is_opened);
    tcase_add_test(tests, a_line_of_the_machine_reaches_the_log);
    tcase_add_test(tests, hashes_do_not_depend_on_how_the_log_was_cut_into_runs);
    tcase_add_test(tests, the_reply_hash_sees_bytes_codes_and_order);
    tcase_add_test(tests, at_rest_the_hash_is_that_of_the_commit_index_however_it_was_reached);
    tcase_add_test(tests, a_replica_that_never_rests_shows_multiples_of_1024);
    tcase_add_test(tests, a_machine_without_hash_has_none);
}

int main(void)
{
    return unit_main("runner", add);
}
