/* SPDX-License-Identifier: Apache-2.0 */
/* test_runner_snapshot.c - when snapshots are taken, their contents, and how they are restored. The machine is
 * kv, through its plugin. Arguments: a folder for the copies, kv.so. */
#include "tests/support/unit.h"
#include "tests/unit/statemachine/runner_rig.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "lockstep/errors.h"

static struct plugin kv_plugin;
static struct runner_rig rig, other;
static unsigned control_wakes;

struct bytes {
    struct lockstep_writer writer;
    struct lockstep_reader reader;
    uint8_t at[1 << 18];
    size_t count, read, piece;
    size_t fail_at; /* writing beyond this offset fails */
};

static struct bytes first, second;

static int keep(struct lockstep_writer *writer, const void *from, size_t count)
{
    struct bytes *bytes = (struct bytes *)(void *)writer;
    if (bytes->count + count > bytes->fail_at) return LOCKSTEP_ENOSPC;
    ck_assert_uint_le(bytes->count + count, sizeof bytes->at);
    memcpy(bytes->at + bytes->count, from, count);
    bytes->count += count;
    return 0;
}

static int give(struct lockstep_reader *reader, void *to, size_t room, size_t *ret_count)
{
    struct bytes *bytes = (struct bytes *)(void *)((uint8_t *)reader - offsetof(struct bytes, reader));
    size_t count = bytes->count - bytes->read;
    if (count > room) count = room;
    if (count > bytes->piece) count = bytes->piece;
    memcpy(to, bytes->at + bytes->read, count);
    bytes->read += count;
    *ret_count = count;
    return 0;
}

static void bytes_start(struct bytes *bytes)
{
    bytes->writer = (struct lockstep_writer){.size = sizeof bytes->writer, .write = keep};
    bytes->reader = (struct lockstep_reader){.size = sizeof bytes->reader, .read = give};
    bytes->count = bytes->read = 0;
    bytes->piece = 4096;
    bytes->fail_at = sizeof bytes->at;
}

static void wake_snapshots(void *context)
{
    (void)context;
    control_wakes++;
}

static void start(struct runner_rig *one, uint64_t after)
{
    rig_open(one, 1 << 20);
    one->options.plugin = &kv_plugin;
    one->options.snapshot_after_bytes = after;
    one->options.wake_snapshots = wake_snapshots;
    rig_start(one);
    runner_snapshot_allow(one->runner, true);
    control_wakes = 0;
}

static void run(struct runner_rig *one)
{
    rig_commit(one);
    rig_run(one);
}

/* Write the frozen snapshot to `to`, and release the snapshot. */
static struct block_base take(struct runner_rig *one, struct bytes *to)
{
    struct block_base base;
    bytes_start(to);
    ck_assert(runner_snapshot_ready(one->runner, &base));
    ck_assert_int_eq(runner_snapshot_write(one->runner, &to->writer), 0);
    runner_snapshot_done(one->runner);
    rig_run(one);
    ck_assert(!runner_snapshot_ready(one->runner, &base));
    return base;
}

static void fill(struct runner_rig *one, int from, int to)
{
    char text[64];
    for (int i = from; i < to; i++) {
        snprintf(text, sizeof text, "put key%d value%d", i, i * i);
        block(one, text, "append log .");
    }
}

static bool hashes_equal(struct lockstep_hash a, struct lockstep_hash b)
{
    return a.low == b.low && a.high == b.high;
}

static void check_same(void)
{
    struct runner_status a = rig_status(&rig), b = rig_status(&other);
    ck_assert_uint_eq(a.applied_index, b.applied_index);
    ck_assert_uint_eq(a.applied_position, b.applied_position);
    ck_assert_uint_eq(a.hash_index, b.hash_index);
    ck_assert(hashes_equal(a.state_hash, b.state_hash));
    ck_assert(hashes_equal(a.reply_hash, b.reply_hash));
}

/* Copy the blocks from index `from` on, from `rig` to `other`. */
static void copy_log(raft_index from)
{
    for (raft_index i = from; i <= rig.last.index; i++) {
        struct ring_slot slot;
        struct block_header header;
        uint8_t *to;
        ck_assert_int_eq(ring_find(rig.storage.ring, i, &slot), 0);
        ck_assert_int_eq(ring_claim(other.storage.ring, slot.bytes, &to), 0);
        memcpy(to, ring_at(rig.storage.ring, slot.pos), slot.bytes);
        memcpy(&header, to, sizeof header);
        ring_publish(other.storage.ring, &header);
        other.last = block_base_after(&header);
    }
}

/* Start the rig `other` from a snapshot that was taken at `base`. */
static void start_other_from(struct bytes *snapshot, const struct block_base *base, uint64_t after)
{
    const struct ring_options ring_options = {.bytes = 1 << 20, .block_bytes_max = 1 << 18};
    rig_open(&other, 1 << 20);
    other.options.plugin = &kv_plugin;
    other.options.snapshot_after_bytes = after;
    other.options.wake_snapshots = wake_snapshots;
    snapshot->read = 0;
    other.options.restore = &snapshot->reader;
    ring_close(other.storage.ring);
    ck_assert_int_eq(ring_open(&ring_options, &other.storage.ring), 0);
    ring_start(other.storage.ring, base);
    other.last = *base;
    rig_start(&other);
}

START_TEST(a_snapshot_is_due_after_so_many_bytes_and_stands_at_a_blocks_end)
{
    struct block_base base;
    start(&rig, 1500);
    fill(&rig, 0, 5);
    run(&rig);
    ck_assert(!runner_snapshot_ready(rig.runner, &base));
    fill(&rig, 5, 40);
    run(&rig);
    base = take(&rig, &first);
    ck_assert_uint_eq(control_wakes, 1);
    ck_assert_uint_gt(base.index, 5);
    ck_assert_uint_lt(base.index, 20);
    ck_assert_uint_eq(rig_status(&rig).applied_index, 40); /* the runner did not wait for the snapshot */
    fill(&rig, 40, 41);
    run(&rig);
    ck_assert_uint_gt(take(&rig, &first).index, base.index); /* the next snapshot became due meanwhile */
    rig_close(&rig);
}
END_TEST

START_TEST(the_next_snapshot_waits_until_the_log_is_four_times_the_last_ones_size) /* thesis 5.1.2 */
{
    struct block_base base;
    start(&rig, 100);
    fill(&rig, 0, 1);
    run(&rig);
    take(&rig, &first);
    ck_assert_uint_gt(4 * first.count, 100);
    ck_assert_uint_eq(runner_snapshot_interval(rig.runner), 4 * first.count);
    struct ring_slot slot;
    uint64_t since = 0;
    for (int i = 1; !runner_snapshot_ready(rig.runner, &base); i++) {
        ck_assert_uint_lt(since, 4 * first.count);
        fill(&rig, i, i + 1);
        ck_assert_int_eq(ring_find(rig.storage.ring, rig.last.index, &slot), 0);
        since += slot.bytes;
        run(&rig);
    }
    ck_assert_uint_ge(since, 4 * first.count);
    base = take(&rig, &second);
    start_other_from(&second, &base, 100); /* a restored runner has the same interval */
    ck_assert_uint_eq(runner_snapshot_interval(other.runner), 4 * second.count);
    ck_assert_uint_eq(runner_snapshot_interval(rig.runner), 4 * second.count);
    rig_close(&other);
    rig_close(&rig);
}
END_TEST

START_TEST(the_next_snapshot_does_not_wait_for_more_than_the_log_has_room_for)
{
    rig_open(&rig, 1 << 20);
    rig.options.plugin = &kv_plugin;
    rig.options.snapshot_after_bytes = 100;
    rig.options.log_bytes_max = 101;
    rig.options.wake_snapshots = wake_snapshots;
    rig_start(&rig);
    runner_snapshot_allow(rig.runner, true);
    fill(&rig, 0, 1);
    run(&rig);
    take(&rig, &first);
    ck_assert_uint_gt(4 * first.count, 101);
    ck_assert_uint_eq(runner_snapshot_interval(rig.runner), 101);
    rig_close(&rig);
}
END_TEST

START_TEST(a_snapshot_is_due_at_the_first_block_that_is_so_much_log_time_behind_the_last_one) /* R9: log time */
{
    struct block_base base;
    rig_open(&rig, 1 << 20);
    rig.options.plugin = &kv_plugin;
    rig.options.snapshot_after_bytes = 1 << 20;
    rig.options.snapshot_age_ns = 5000; /* each block adds 1,000 ns */
    rig.options.wake_snapshots = wake_snapshots;
    rig_start(&rig);
    runner_snapshot_allow(rig.runner, true);
    fill(&rig, 0, 5);
    run(&rig);
    ck_assert(!runner_snapshot_ready(rig.runner, &base));
    fill(&rig, 5, 9);
    run(&rig);
    base = take(&rig, &first);
    ck_assert_uint_eq(base.index, 6); /* the first block's time counts as that of a snapshot */
    fill(&rig, 9, 10);
    run(&rig);
    ck_assert(!runner_snapshot_ready(rig.runner, &base));
    fill(&rig, 10, 20);
    run(&rig);
    ck_assert_uint_eq(take(&rig, &second).index, 11);
    rig_close(&rig);
}
END_TEST

START_TEST(replicas_take_the_same_snapshots_at_the_same_blocks) /* T44 */
{
    start(&rig, 3000);
    start(&other, 3000);
    fill(&rig, 0, 30);
    copy_log(1);
    for (raft_index i = 1; i <= 30; i++) { /* `rig` applies block by block, `other` all at once */
        runner_commit(rig.runner, i);
        rig_run(&rig);
    }
    run(&other);
    struct block_base base = take(&rig, &first), same = take(&other, &second);
    ck_assert_uint_eq(base.index, same.index);
    ck_assert_uint_eq(first.count, second.count);
    ck_assert_mem_eq(first.at, second.at, first.count);
    rig_close(&rig);
    rig_close(&other);
}
END_TEST

START_TEST(nothing_is_taken_unless_it_is_allowed)
{
    struct block_base base;
    start(&rig, 1);
    runner_snapshot_allow(rig.runner, false);
    fill(&rig, 0, 10);
    run(&rig);
    ck_assert(!runner_snapshot_ready(rig.runner, &base));
    runner_snapshot_allow(rig.runner, true);
    fill(&rig, 10, 11);
    run(&rig);
    ck_assert_uint_eq(take(&rig, &first).index, 11);
    rig_close(&rig);
}
END_TEST

START_TEST(a_machine_without_snapshots_takes_none_and_says_so)
{
    struct block_base base;
    rig_open(&rig, 1 << 20);
    rig.options.snapshot_after_bytes = 1;
    rig_start(&rig); /* the probe machine has no snapshots */
    runner_snapshot_allow(rig.runner, true);
    block(&rig, "e1");
    run(&rig);
    ck_assert(!runner_snapshot_ready(rig.runner, &base));
    ck_assert(!rig_status(&rig).can_snapshot);
    rig_close(&rig);
    start(&rig, 1);
    ck_assert(rig_status(&rig).can_snapshot);
    rig_close(&rig);
}
END_TEST

START_TEST(a_runner_that_starts_from_a_snapshot_goes_on_as_if_it_had_applied_all) /* T48, T51 */
{
    start(&rig, 3000);
    fill(&rig, 0, 60);
    run(&rig);
    struct block_base base = take(&rig, &first);
    for (size_t piece = 1; piece < 5000; piece = piece * 7 + 1) {
        first.piece = piece;
        start_other_from(&first, &base, 3000);
        ck_assert_uint_eq(rig_status(&other).applied_index, base.index);
        ck_assert_uint_eq(rig_status(&other).applied_position, base.next_position - 1);
        copy_log(base.index + 1);
        run(&other);
        check_same();
        rig_close(&other);
    }
    rig_close(&rig);
}
END_TEST

START_TEST(a_repeated_command_is_known_after_a_restore) /* M1, T59 */
{
    struct runner_answer answer;
    start(&rig, 1);
    rig.kind = COMMAND_SESSION_OPEN;
    block(&rig, "");
    rig.kind = 0;
    rig.session = 1;
    rig.seq = 5;
    runner_snapshot_allow(rig.runner, false);
    block(&rig, "incr n 3");
    run(&rig);
    runner_snapshot_allow(rig.runner, true);
    block_empty(&rig, BLOCK_TERM);
    run(&rig);
    take(&rig, &first);
    struct runner_state *state;
    char why[256] = "";
    ck_assert_msg(runner_state_read(rig.runner, &first.reader, &state, why, sizeof why) == 0, "%s", why);
    ck_assert_uint_eq(runner_state_base(state).index, 3);
    start(&other, 0);
    ck_assert(runner_goes_on(other.runner));
    runner_halt(other.runner);
    rig_run(&other);
    ck_assert(runner_halted(other.runner));
    ring_epoch_begin(other.storage.ring);
    struct block_base base = runner_state_base(state);
    ring_restart(other.storage.ring, &base);
    ring_epoch_end(other.storage.ring, 3, false);
    other.last = base;
    runner_replace(other.runner, state);
    ck_assert(
        !runner_goes_on(other.runner)); /* the machine is slow: the next install waits (tests/sim: seed 0x186ad) */
    rig_run(&other);
    ck_assert(runner_goes_on(other.runner));
    ck_assert(!runner_halted(other.runner));
    ck_assert_uint_eq(rig_status(&other).applied_index, 3);
    runner_answer_from(other.runner, 1);
    other.session = 1;
    other.seq = 5;
    block(&other, "incr n 3");
    other.session = other.seq = 0;
    block(&other, "get n");
    run(&other);
    ck_assert(runner_answer_next(other.runner, &answer));
    ck_assert_uint_eq(answer.reply.position, 2);
    ck_assert_uint_eq(answer.reply.body_bytes, 1);
    ck_assert_uint_eq(answer.reply.body[0], '3');
    ck_assert(runner_answer_next(other.runner, &answer));
    ck_assert_uint_eq(answer.reply.body[0], '3'); /* and not 6 */
    rig_close(&rig);
    rig_close(&other);
}
END_TEST

START_TEST(a_state_takes_the_machines_place_in_one_step_behind_a_halt) /* T40, T48 */
{
    struct runner_state *state;
    char why[256];
    start(&rig, 3000);
    fill(&rig, 0, 60);
    run(&rig);
    struct block_base base = take(&rig, &first);
    start(&other, 0);
    block(&other, "put old state");
    run(&other);
    ck_assert_int_eq(runner_state_read(rig.runner, &first.reader, &state, why, sizeof why), 0);
    first.read = 0;
    runner_state_free(rig.runner, state);
    ck_assert_int_eq(runner_state_read(other.runner, &first.reader, &state, why, sizeof why), 0);
    runner_halt(other.runner);
    block(&other, "put never applied");
    run(&other);
    ck_assert(runner_halted(other.runner));
    ck_assert_uint_eq(rig_status(&other).applied_index, 1);
    ck_assert_int_eq(runner_query(other.runner, 1, 0, 1, (const uint8_t *)"get old", 7), 0); /* the old state answers */
    rig_run(&other);
    struct runner_answer answer;
    ck_assert(runner_answer_next(other.runner, &answer));
    ck_assert_uint_eq(answer.reply.body_bytes, 5);
    ck_assert(!runner_answer_next(other.runner, &answer));
    ring_epoch_begin(other.storage.ring);
    ring_cut(other.storage.ring, 3);
    ring_restart(other.storage.ring, &base);
    ring_epoch_end(other.storage.ring, 3, false);
    other.last = base;
    runner_replace(other.runner, state);
    runner_commit(other.runner, base.index);
    rig_run(&other);
    ck_assert_uint_eq(rig_status(&other).hash_index, base.index);
    copy_log(base.index + 1);
    run(&other);
    check_same();
    ck_assert_int_eq(runner_query(other.runner, 2, 0, 1, (const uint8_t *)"get old", 7), 0);
    rig_run(&other);
    ck_assert(runner_answer_next(other.runner, &answer));
    ck_assert_int_eq(answer.reply.code, 1); /* no such key */
    rig_close(&rig);
    rig_close(&other);
}
END_TEST

START_TEST(a_state_waits_until_the_old_machines_snapshot_is_let_go) /* T41 */
{
    struct runner_state *state;
    struct block_base base;
    char why[256], large[2048] = "put large ";
    memset(large + strlen(large), 'x', sizeof large - strlen(large) - 1);
    start(&rig, 1);
    fill(&rig, 0, 1);
    run(&rig);
    take(&rig, &first);
    block(&rig, large, "append log .");
    run(&rig);
    ck_assert(runner_snapshot_ready(rig.runner, &base)); /* the control thread has not written the snapshot yet */
    ck_assert_int_eq(runner_state_read(rig.runner, &first.reader, &state, why, sizeof why), 0);
    runner_halt(rig.runner);
    rig_run(&rig);
    runner_replace(rig.runner, state);
    rig_run(&rig);
    ck_assert(runner_halted(rig.runner));
    bytes_start(&second);
    ck_assert_int_eq(runner_snapshot_write(rig.runner, &second.writer), 0);
    runner_snapshot_done(rig.runner);
    rig_run(&rig);
    ck_assert(!runner_halted(rig.runner));
    ck_assert_uint_eq(rig_status(&rig).applied_index, 2); /* the runner continued after block 1 */
    rig_close(&rig);
}
END_TEST

START_TEST(the_newest_configuration_goes_along) /* R6 */
{
    struct runner_state *state;
    char why[256];
    start(&rig, 1);
    runner_snapshot_allow(rig.runner, false);
    block(&rig, "put a b");
    block_configuration(&rig, 7);
    run(&rig);
    runner_snapshot_allow(rig.runner, true);
    block(&rig, "put a c");
    run(&rig);
    take(&rig, &first);
    ck_assert_int_eq(runner_state_read(rig.runner, &first.reader, &state, why, sizeof why), 0);
    const struct runner_configuration *configuration = runner_state_configuration(state);
    ck_assert_uint_eq(configuration->index, 2);
    struct configuration members;
    ck_assert_int_eq(configuration_read(configuration->bytes, configuration->count, &members), 0);
    ck_assert_uint_eq(members.cluster_id, 7);
    runner_state_free(rig.runner, state);
    rig_close(&rig);
}
END_TEST

START_TEST(a_snapshot_says_in_which_life_it_was_taken) /* E7 */
{
    start(&rig, 1);
    runner_snapshot_allow(rig.runner, false);
    block_configuration(&rig, 7);
    rig.kind = COMMAND_SESSION_OPEN;
    block(&rig, "");
    rig.kind = 0;
    run(&rig);
    runner_snapshot_allow(rig.runner, true);
    block(&rig, "put a b");
    run(&rig);
    struct block_base base = take(&rig, &first);
    block_configuration(&rig, 7); /* a change of members */
    run(&rig);
    start_other_from(&first, &base, 0);
    copy_log(base.index + 1);
    run(&other);
    ck_assert_uint_eq(rig_status(&other).sessions, 1);
    check_same();
    rig_close(&other);
    rig_close(&rig);
}
END_TEST

START_TEST(damaged_foreign_and_newer_snapshots_are_refused)
{
    struct runner_state *state;
    char why[256];
    start(&rig, 200);
    fill(&rig, 0, 4);
    run(&rig);
    take(&rig, &first);
    for (size_t cut = 0; cut < first.count; cut++) {
        bytes_start(&second);
        memcpy(second.at, first.at, cut);
        second.count = cut;
        ck_assert_int_ne(runner_state_read(rig.runner, &second.reader, &state, why, sizeof why), 0);
    }
    for (size_t at = 0; at < first.count; at++) {
        bytes_start(&second);
        memcpy(second.at, first.at, first.count);
        second.count = first.count;
        second.at[at] ^= (uint8_t)(1 << at % 8);
        int rc = runner_state_read(rig.runner, &second.reader, &state, why, sizeof why);
        ck_assert_msg(rc != 0, "byte %zu of %zu", at, first.count);
    }
    bytes_start(&second);
    memcpy(second.at, first.at, first.count);
    second.count = first.count;
    rig_open(&other, 1 << 20);
    rig_start(&other); /* runs the probe machine, not kv */
    ck_assert_int_eq(runner_state_read(other.runner, &second.reader, &state, why, sizeof why), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(why, "probe"));
    rig_close(&other);
    rig_close(&rig);
}
END_TEST

START_TEST(a_writer_that_fails_ends_the_snapshot)
{
    struct block_base base;
    start(&rig, 1);
    fill(&rig, 0, 1);
    run(&rig);
    bytes_start(&first);
    first.fail_at = 200;
    ck_assert(runner_snapshot_ready(rig.runner, &base));
    ck_assert_int_eq(runner_snapshot_write(rig.runner, &first.writer), LOCKSTEP_ENOSPC);
    runner_snapshot_done(rig.runner);
    rig_run(&rig);
    fill(&rig, 1, 2);
    run(&rig);
    ck_assert_uint_eq(take(&rig, &first).index, 2);
    rig_close(&rig);
}
END_TEST

static void add(TCase *tests)
{
    tcase_add_test(tests, a_snapshot_is_due_after_so_many_bytes_and_stands_at_a_blocks_end);
    tcase_add_test(tests, the_next_snapshot_waits_until_the_log_is_four_times_the_last_ones_size);
    tcase_add_test(tests, the_next_snapshot_does_not_wait_for_more_than_the_log_has_room_for);
    tcase_add_test(tests, a_snapshot_is_due_at_the_first_block_that_is_so_much_log_time_behind_the_last_one);
    tcase_add_test(tests, replicas_take_the_same_snapshots_at_the_same_blocks);
    tcase_add_test(tests, nothing_is_taken_unless_it_is_allowed);
    tcase_add_test(tests, a_machine_without_snapshots_takes_none_and_says_so);
    tcase_add_test(tests, a_runner_that_starts_from_a_snapshot_goes_on_as_if_it_had_applied_all);
    tcase_add_test(tests, a_repeated_command_is_known_after_a_restore);
    tcase_add_test(tests, a_state_takes_the_machines_place_in_one_step_behind_a_halt);
    tcase_add_test(tests, a_state_waits_until_the_old_machines_snapshot_is_let_go);
    tcase_add_test(tests, the_newest_configuration_goes_along);
    tcase_add_test(tests, a_snapshot_says_in_which_life_it_was_taken);
    tcase_add_test(tests, damaged_foreign_and_newer_snapshots_are_refused);
    tcase_add_test(tests, a_writer_that_fails_ends_the_snapshot);
}

int main(int argc, char **argv)
{
    char why[1024];
    if (argc != 3) return 2;
    if (plugin_load(argv[2], argv[1], "kv", &kv_plugin, why, sizeof why) != 0) {
        fprintf(stderr, "%s\n", why);
        return 2;
    }
    return unit_main("runner snapshot", add);
}
