/* SPDX-License-Identifier: Apache-2.0 */
/* test_runner_snapshot.c - when snapshots are taken, their contents, and how they are restored. The machine is
 * kv, which is linked in. */
#include "tests/support/kv_inside.h"
#include "tests/support/unit.h"
#include "tests/unit/statemachine/runner_rig.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/crc32c.h"
#include "lockstep/errors.h"
#include "statemachine/runner/snapshots/spool.h"

static struct runner_rig rig;

static struct taken {
    struct state_begin begin;
    uint8_t at[1 << 16];
    size_t count;
    char failure[CHANNEL_TEXT_BYTES_MAX];
} first, second;

static void setup(void)
{
    rig_open(&rig);
    rig.machine = kv_machine();
}

static void teardown(void)
{
    rig_close(&rig);
    memset(&rig, 0, sizeof rig); /* after a failure, check runs the teardown twice */
}

TEST_FIXTURE(setup, teardown);

/* Start with an empty state. after: the bytes between two snapshots. */
static void start(uint64_t after)
{
    rig.setup.restores = false;
    rig.setup.first_position = 0;
    rig.setup.snapshot_after_bytes = after;
    rig_start(&rig);
    rig.channel.board->snapshot_allowed = true;
}

/* Start from a snapshot, which arrives in records of `chunk` bytes. Returns whether the machine has started. */
static bool restore_in_chunks(const struct taken *from, size_t chunk)
{
    rig.setup.restores = true;
    rig_start(&rig);
    for (size_t at = 0; at < from->count; at += chunk)
        ck_assert(mailbox_put(&rig.channel.inbox, RECORD_STATE, from->at + at,
                              from->count - at < chunk ? from->count - at : chunk));
    ck_assert(mailbox_put(&rig.channel.inbox, RECORD_STATE_END, NULL, 0));
    rig.channel.board->state_ready = true;
    rig.given = from->begin.base.index;
    rig_run(&rig);
    ck_assert_int_ne(rig_status(&rig).started, rig_status(&rig).failed);
    return rig_status(&rig).started;
}

static bool restore(const struct taken *from)
{
    return restore_in_chunks(from, CHANNEL_STATE_BYTES_MAX);
}

static void run(void)
{
    rig_commit(&rig);
    rig_run(&rig);
}

/* Do the writer's work, and collect the snapshot. Returns the type of the last record; 0 = no state was frozen. */
static uint32_t collect(struct taken *to)
{
    struct mailbox_record record = {.type = 0};
    runner_write(rig.runner);
    for (to->count = 0; mailbox_peek(&rig.channel.state, &record); mailbox_pass(&rig.channel.state)) {
        if (record.type == RECORD_STATE_BEGIN) memcpy(&to->begin, record.bytes, sizeof to->begin);
        if (record.type == RECORD_STATE_ABORT)
            snprintf(to->failure, sizeof to->failure, "%.*s", (int)record.count, (const char *)record.bytes);
        if (record.type != RECORD_STATE) continue;
        ck_assert_uint_le(to->count + record.count, sizeof to->at);
        memcpy(to->at + to->count, record.bytes, record.count);
        to->count += record.count;
    }
    (void)mailbox_release(&rig.channel.state);
    rig_run(&rig);
    return record.type;
}

/* Collect a whole snapshot, and return its index. */
static raft_index take(struct taken *to)
{
    ck_assert_uint_eq(collect(to), RECORD_STATE_END);
    ck_assert_uint_eq(to->begin.base_crc, channel_base_crc(&to->begin.base));
    return to->begin.base.index;
}

static void want(enum state_purpose purpose)
{
    rig.channel.board->snapshot_wanted = purpose;
    rig_run(&rig);
}

/* Apply all entries, and take the snapshot `first` after them. */
static void take_now(void)
{
    run();
    want(STATE_FOR_STORAGE);
    ck_assert_uint_eq(take(&first), rig.last.index);
}

/* Write and apply entries of two commands each, up to the index `last`. */
static void fill(unsigned last)
{
    char text[64];
    for (unsigned i = (unsigned)rig.last.index; i < last; i++) {
        snprintf(text, sizeof text, "put key%u value%u", i, i * i);
        entry(&rig, text, "append log .");
    }
    run();
}

/* Further commands belong to a new session. */
static void session_begin(void)
{
    rig.kind = COMMAND_SESSION_OPEN;
    rig.session = rig.last.next_position;
    entry(&rig, "");
    rig.kind = 0;
}

static void expect_same(struct runner_status expected)
{
    struct runner_status now = rig_status(&rig);
    ck_assert_uint_eq(now.applied_index, expected.applied_index);
    ck_assert_uint_eq(now.applied_position, expected.applied_position);
    ck_assert_uint_eq(now.hash_index, expected.hash_index);
    ck_assert_mem_eq(&now.state_hash, &expected.state_hash, sizeof now.state_hash);
    ck_assert_mem_eq(&now.reply_hash, &expected.reply_hash, sizeof now.reply_hash);
}

static struct reply expect_reply(const char *text)
{
    struct runner_answer answer;
    ck_assert(rig_answer(&rig, &answer));
    ck_assert_uint_eq(answer.reply.body_bytes, strlen(text));
    ck_assert_mem_eq(answer.reply.body, text, strlen(text));
    return answer.reply;
}

/* --- taking --- */

TEST(a_snapshot_is_due_after_so_many_bytes_and_lies_at_the_end_of_an_entry)
{
    start(1500);
    fill(5);
    ck_assert(!collect(&first));
    fill(40);
    ck_assert_uint_eq(rig_status(&rig).applied_index, 40); /* the runner did not wait for the snapshot */
    raft_index index = take(&first);
    ck_assert_uint_eq(first.begin.purpose, STATE_FOR_STORAGE);
    ck_assert_uint_eq(rig.wakes[RUNNER_WRITER], 1);
    ck_assert_uint_gt(index, 5);
    ck_assert_uint_lt(index, 20);
    fill(41);
    ck_assert_uint_eq(take(&first), 41); /* the next snapshot became due meanwhile */
}

TEST(the_next_snapshot_waits_until_the_log_is_four_times_the_last_ones_size) /* thesis 5.1.2 */
{
    start(100);
    fill(1);
    take(&first);
    ck_assert_uint_gt(4 * first.count, 100);
    ck_assert_uint_eq(rig_status(&rig).snapshot_interval, 4 * first.count);
    uint64_t since = 0;
    for (unsigned i = 2; !collect(&second); i++) {
        ck_assert_uint_lt(since, 4 * first.count);
        fill(i);
        since += rig.open.bytes;
    }
    ck_assert_uint_ge(since, 4 * first.count);
    ck_assert_uint_eq(rig_status(&rig).snapshot_interval, 4 * second.count);
    ck_assert(restore(&second));
    ck_assert_uint_eq(rig_status(&rig).snapshot_interval, 4 * second.count);
}

TEST(the_next_snapshot_does_not_wait_for_more_than_the_log_has_space_for)
{
    rig.setup.log_bytes_max = 101;
    start(100);
    fill(1);
    take(&first);
    ck_assert_uint_gt(4 * first.count, 101);
    ck_assert_uint_eq(rig_status(&rig).snapshot_interval, 101);
}

TEST(a_snapshot_is_due_at_the_first_entry_that_is_so_much_log_time_after_the_last_one) /* R9: log time */
{
    rig.setup.snapshot_age_ns = 5000; /* each entry adds 1,000 ns */
    start(1 << 20);
    fill(5);
    ck_assert(!collect(&first));
    fill(9);
    ck_assert_uint_eq(take(&first), 6); /* the first entry's time counts as that of a snapshot */
    fill(10);
    ck_assert(!collect(&first));
    fill(20);
    ck_assert_uint_eq(take(&first), 11);
}

TEST(replicas_take_the_same_snapshots_at_the_same_entries) /* T44 */
{
    start(3000);
    for (unsigned i = 1; i <= 30; i++) fill(i); /* entry by entry */
    raft_index index = take(&first);
    start(3000);
    run(); /* all at once */
    ck_assert_uint_eq(take(&second), index);
    ck_assert_uint_eq(first.count, second.count);
    ck_assert_mem_eq(first.at, second.at, first.count);
}

TEST(nothing_is_taken_unless_it_is_allowed)
{
    start(1);
    rig.channel.board->snapshot_allowed = false;
    fill(10);
    ck_assert(!collect(&first));
    rig.channel.board->snapshot_allowed = true;
    fill(11);
    ck_assert_uint_eq(take(&first), 11);
}

TEST(a_wanted_snapshot_waits_until_the_frozen_state_is_written) /* T41 */
{
    start(1);
    fill(3);
    want(STATE_FOR_DRY_RUN);
    ck_assert_uint_eq(take(&first), 1);
    ck_assert_uint_eq(take(&first), 3);
    ck_assert_uint_eq(first.begin.purpose, STATE_FOR_DRY_RUN);
    ck_assert(!collect(&first));
}

static void start_with_many_replies(void)
{
    static char put[8000] = "put key ";
    memset(put + strlen(put), 'x', sizeof put - 1 - strlen(put));
    rig.setup.sessions.replies_bytes = 4 << 20;
    start(0);
    entry(&rig, put);
    for (unsigned i = 0; i < rig.setup.sessions.sessions_max; i++) {
        session_begin();
        for (rig.seq = 1; rig.seq <= rig.setup.sessions.window; rig.seq++) entry(&rig, "get key");
        run();
    }
}

TEST(slow_commands_hold_a_snapshot_of_many_replies_back_for_one_entry)
{
    rig.look_ns = 20000000;
    start_with_many_replies();
    raft_index applied = rig.last.index;
    for (unsigned i = 0; i < 3; i++) entry(&rig, "get key");
    rig_commit(&rig);
    rig.channel.board->snapshot_wanted = STATE_FOR_STORAGE;
    (void)runner_work(rig.runner);
    ck_assert_uint_eq(rig_status(&rig).applied_index, applied + 1);
    ck_assert_uint_eq(rig.wakes[RUNNER_WRITER], 1);
}

TEST(a_snapshot_of_many_replies_rests_between_its_steps)
{
    rig.look_ns = 1000;
    rig.rests = true;
    start_with_many_replies();
    ck_assert_uint_eq(runner_rest_ns(rig.runner), UINT64_MAX);

    rig.channel.board->snapshot_wanted = STATE_FOR_STORAGE;
    ck_assert(!runner_work(rig.runner));
    ck_assert_uint_gt(runner_rest_ns(rig.runner), 0);

    /* While the clock stands still, no wake-up leads to another step. */
    rig.look_ns = 0;
    for (unsigned i = 0; i < 100; i++) ck_assert(!runner_work(rig.runner));
    ck_assert_uint_eq(rig.wakes[RUNNER_WRITER], 0);

    for (uint64_t rest_ns; (rest_ns = runner_rest_ns(rig.runner)) != UINT64_MAX; (void)runner_work(rig.runner))
        rig.now_ns += rest_ns;
    ck_assert_uint_eq(rig.wakes[RUNNER_WRITER], 1);
}

TEST_LOOP(a_snapshot_does_not_rest_while_commands_wait_for_it, 0, 2)
{
    rig.look_ns = 1000;
    rig.rests = true;
    start_with_many_replies();

    rig.channel.board->snapshot_pauses = _i == 0;
    rig.channel.board->snapshot_wanted = _i == 0 ? STATE_FOR_STORAGE : STATE_FOR_SUCCESSOR;
    while (runner_work(rig.runner)) continue;
    ck_assert_uint_eq(rig.wakes[RUNNER_WRITER], 1);
}

static unsigned snapshot_begins;

static int begin_fails_first(void *machine, void **ret_snapshot)
{
    return ++snapshot_begins == 1 ? -1 : kv_machine().snapshot_begin(machine, ret_snapshot);
}

static int write_fails_second(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    return snapshot_begins == 2 ? -1 : kv_machine().snapshot_write(machine, snapshot, writer);
}

TEST(an_error_of_a_snapshot_call_ends_only_that_snapshot)
{
    rig.machine.snapshot_begin = begin_fails_first;
    rig.machine.snapshot_write = write_fails_second;
    start(1);
    for (unsigned i = 1; i <= 2; i++) {
        fill(i);
        ck_assert_uint_eq(collect(&first), RECORD_STATE_ABORT);
    }
    fill(3);
    ck_assert_uint_eq(take(&first), 3);
}

/* --- a machine without snapshot_begin --- */

static int kv_write_at_once(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    ck_assert_ptr_null(snapshot);
    ck_assert_int_eq(rig_status(&rig).call.kind, CALL_SNAPSHOT); /* a crash here is no fault of a command */
    ck_assert_int_eq(kv_machine().snapshot_begin(machine, &snapshot), 0);
    int rc = kv_machine().snapshot_write(machine, snapshot, writer);
    kv_machine().snapshot_end(machine, snapshot);
    return rc;
}

static void start_spooling(int (*write)(void *machine, void *snapshot, struct lockstep_writer *writer))
{
    rig.machine.snapshot_begin = NULL;
    rig.machine.snapshot_write = write;
    rig.machine.snapshot_end = NULL;
    start(0);
}

TEST(commands_go_on_before_a_spooled_snapshot_is_written_and_do_not_show_in_it)
{
    start(0);
    fill(5);
    take_now();
    start_spooling(kv_write_at_once);
    run();
    want(STATE_FOR_STORAGE);
    fill(9);
    ck_assert_uint_eq(rig_status(&rig).applied_index, 9);
    ck_assert_uint_eq(take(&second), 5);
    ck_assert_uint_eq(second.count, first.count);
    ck_assert_mem_eq(second.at, first.at, first.count);
}

static int spool_failures;

/* Fails first by itself, then by too many bytes, whose error it ignores, and then works. */
static int write_fails_twice(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    static const uint8_t bytes[1000];
    if (++spool_failures > 2) return kv_write_at_once(machine, snapshot, writer);
    ck_assert_int_eq(writer->write(writer, bytes, sizeof bytes), 0);
    if (spool_failures == 1) return -1;
    ck_assert_int_eq(writer->write(writer, bytes, 1), LOCKSTEP_ENOMEM);
    return 0;
}

TEST(a_spooled_snapshot_that_fails_says_why_and_leaves_no_bytes_for_the_next)
{
    static const char *const failures[] = {"snapshot_write() returned an error", "more than runner.memory"};
    spool_failures = 0;
    rig.setup.memory_bytes = 1000;
    start_spooling(write_fails_twice);
    fill(1);
    for (unsigned i = 0; i < 2; i++) {
        want(STATE_FOR_STORAGE);
        ck_assert_uint_eq(collect(&first), RECORD_STATE_ABORT);
        ck_assert_ptr_nonnull(strstr(first.failure, failures[i]));
    }
    take_now();
    ck_assert(restore(&first));
}

static int write_and_watch_the_board(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    static const uint8_t bytes[1024];
    (void)machine;
    (void)snapshot;
    ck_assert_uint_gt(rig.node_wakes, 0);
    uint64_t number = rig_status(&rig).call.number;
    for (unsigned i = 1; i <= 200; i++) {
        ck_assert_int_eq(writer->write(writer, bytes, sizeof bytes), 0);
        ck_assert_uint_eq(rig_status(&rig).call.number, number + i / 64);
    }
    return 0;
}

TEST(spooling_wakes_the_node_first_and_shows_progress_for_every_64_kib)
{
    start_spooling(write_and_watch_the_board);
    entry(&rig, "put a 1");
    rig_commit(&rig);
    rig.node_wakes = 0;
    want(STATE_FOR_STORAGE);
    ck_assert_uint_eq(rig.wakes[RUNNER_WRITER], 1);
}

static uint8_t spooled[2 * SPOOL_CHUNK_BYTES + 100];
static size_t drained_bytes;

static int compare_with_spooled(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    (void)writer;
    ck_assert_uint_le(count, sizeof spooled - drained_bytes);
    ck_assert(memcmp(bytes, spooled + drained_bytes, count) == 0);
    drained_bytes += count;
    return 0;
}

/* The memory that RLIMIT_DATA counts. */
static uint64_t data_bytes(void)
{
    char line[256];
    unsigned long kib = 0;
    FILE *status = fopen("/proc/self/status", "re");
    ck_assert_ptr_nonnull(status);
    while (fgets(line, sizeof line, status) != NULL && sscanf(line, "VmData: %lu", &kib) != 1) continue;
    fclose(status);
    ck_assert_uint_ne(kib, 0);
    return (uint64_t)kib << 10;
}

TEST_LOOP(a_spool_keeps_its_bytes_in_order_and_outside_the_machines_memory, 0, 2)
{
    struct spool spool = {0};
    for (size_t i = 0; i < sizeof spooled; i += 1021) spooled[i] = (uint8_t)(i / 1021);
    size_t head_bytes = _i == 0 ? 7 : SPOOL_CHUNK_BYTES;
    uint64_t before_bytes = data_bytes();
    ck_assert(spool_add(&spool, spooled, head_bytes));
    ck_assert(spool_add(&spool, spooled + head_bytes, sizeof spooled - head_bytes));
    ck_assert_uint_lt(data_bytes(), before_bytes + sizeof spooled);
    drained_bytes = 0;
    spool_drain(&spool, &(struct lockstep_writer){.write = compare_with_spooled});
    ck_assert_uint_eq(drained_bytes, sizeof spooled);
}

TEST(a_reader_does_not_inherit_a_spool) /* H9 */
{
    struct spool spool = {0};
    ck_assert(spool_add(&spool, "state", strlen("state")));

    /* mincore() fails for an unmapped page. The raw exit skips the hooks of sanitizers. */
    const pid_t reader = fork();
    if (reader == 0) syscall(SYS_exit_group, mincore(spool.first, 1, &(unsigned char){0}) == 0);

    int status;
    ck_assert_int_eq(waitpid(reader, &status, 0), reader);
    ck_assert_int_eq(status, 0);
    spool_drain(&spool, NULL);
}

/* --- restoring --- */

TEST(a_runner_that_starts_from_a_snapshot_goes_on_as_if_it_had_applied_all) /* T48, T51 */
{
    start(3000);
    fill(60);
    raft_index index = take(&first);
    struct runner_status expected = rig_status(&rig);
    for (size_t chunk = 1; chunk < 5000; chunk = chunk * 7 + 1) {
        ck_assert(restore_in_chunks(&first, chunk));
        ck_assert_uint_eq(rig_status(&rig).applied_index, index);
        ck_assert_uint_eq(rig_status(&rig).hash_index, index);
        ck_assert_uint_eq(rig_status(&rig).applied_position, 2 * index);
        run();
        expect_same(expected);
    }
}

TEST(no_query_is_answered_before_the_state_is_restored) /* N3, T40, T48 */
{
    struct runner_answer answer;
    rig.setup.restores = true;
    rig_start(&rig);
    ck_assert(rig_ask(&rig, (struct query_record){0}, "get log"));
    rig_run(&rig);
    ck_assert(!rig_answer(&rig, &answer));
    ck_assert(mailbox_put(&rig.channel.inbox, RECORD_STATE_ABORT, NULL, 0));
    rig.channel.board->state_ready = true;
    rig_run(&rig);
    expect_fault(&rig, CAUSE_STATE, LOCKSTEP_ECORRUPT);
    ck_assert(!rig_answer(&rig, &answer));
}

TEST(a_repeated_command_is_known_after_a_restore) /* E10, T59 */
{
    start(0);
    session_begin();
    rig.seq = 5;
    entry(&rig, "incr n 3");
    take_now();
    ck_assert(restore(&first));
    rig.channel.board->answer_from = 1;
    entry(&rig, "incr n 3");
    rig.seq = 6;
    entry(&rig, "get n");
    run();
    ck_assert_uint_eq(expect_reply("3").position, 2);
    expect_reply("3"); /* and not 6 */
}

TEST(a_skipped_command_is_known_after_a_restore_with_or_without_its_reply) /* X7 */
{
    static char large[5011] = "put large ";
    memset(large + 10, 'x', 5000);
    rig.setup.sessions.replies_bytes = 1 << 14;
    start(0);
    entry(&rig, large);
    session_begin();
    rig_skip(&rig, 3, rig.session, 1);
    rig_skip(&rig, 9, rig.session, 7);
    for (rig.seq = 1; rig.seq <= 7; rig.seq++) entry(&rig, "get large"); /* the reply to seq 1 is dropped */
    entry_configuration(&rig, 0);
    take_now();
    for (rig.seq = 1; rig.seq <= 7; rig.seq += 6) entry(&rig, "get large");
    run();
    struct runner_status expected = rig_status(&rig);

    ck_assert(restore(&first));
    rig.channel.board->answer_from = 1;
    run();
    for (log_position position = 3; position <= 9; position += 6) {
        struct runner_answer answer;
        ck_assert(rig_answer(&rig, &answer));
        ck_assert_int_eq(answer.reply.error, LOCKSTEP_ESKIPPED);
        ck_assert_uint_eq(answer.reply.position, position == 3 ? 0 : 9); /* only a kept reply has the details */
        ck_assert_uint_eq(answer.reply.index, position == 3 ? 0 : 9);
        if (position == 9) ck_assert_mem_eq(answer.reply.body, &rig_fault, sizeof rig_fault);
    }
    ck_assert_uint_eq(rig_status(&rig).skipped, 2);
    expect_same(expected);
}

TEST(the_newest_configuration_goes_along) /* R6 */
{
    struct entry_base base;
    struct runner_configuration configuration;
    struct configuration members;
    start(0);
    fill(1);
    entry_configuration(&rig, 7);
    fill(3);
    take_now();
    ck_assert_int_eq(runner_snapshot_peek(first.at, first.count, "kv", &base, &configuration), 0);
    ck_assert_uint_eq(channel_base_crc(&base), channel_base_crc(&rig.last));
    ck_assert_uint_eq(configuration.index, 2);
    ck_assert_int_eq(configuration_read(configuration.bytes, configuration.count, &members), 0);
    ck_assert_uint_eq(members.cluster_id, 7);
    ck_assert_int_eq(runner_snapshot_peek(first.at, first.count, "bank", &base, &configuration), LOCKSTEP_EFOREIGN);
    ck_assert_int_eq(runner_snapshot_peek(first.at, 300, "kv", &base, &configuration), LOCKSTEP_ECORRUPT);
}

TEST(a_snapshot_says_in_which_incarnation_it_was_taken) /* E7 */
{
    start(0);
    entry_configuration(&rig, 7);
    session_begin();
    take_now();
    entry_configuration(&rig, 7); /* a change of members */
    run();
    struct runner_status expected = rig_status(&rig);
    ck_assert(restore(&first));
    run();
    ck_assert_uint_eq(rig_status(&rig).sessions, 1);
    expect_same(expected);
}

TEST(corrupt_foreign_and_newer_snapshots_are_refused) /* N4 */
{
    start(0);
    fill(2);
    take_now();
    second = first;
    for (second.count = 0; second.count <= first.count + 1; second.count++)
        ck_assert_int_eq(restore(&second), second.count == first.count);
    for (size_t at = 0; at < first.count; at++) {
        second = first;
        second.at[at] ^= (uint8_t)(1 << at % 8);
        ck_assert_msg(!restore(&second), "byte %zu of %zu", at, first.count);
    }
    second = first;
    second.at[8]++; /* the version; runner/snapshots/snapshot.c describes the head */
    uint32_t crc = crc32c(second.at + 8, 160);
    memcpy(second.at + 4, &crc, sizeof crc);
    restore(&second);
    expect_fault(&rig, CAUSE_STATE, LOCKSTEP_EVERSION);
    rig.machine.name = "bank";
    restore(&first);
    expect_fault(&rig, CAUSE_STATE, LOCKSTEP_EFOREIGN);
}

/* --- from one version to the next --- */

/* Entry 1 opens a session. Entries 2 to 4 count to 9 in that session, at the positions 2 to 10. */
static void count_to_nine(void)
{
    session_begin();
    for (unsigned i = 0; i < 3; i++) {
        entry_begin(&rig);
        for (unsigned j = 0; j < 3; j++) {
            rig.seq++;
            entry_add(&rig, "incr n 1");
        }
        entry_end(&rig, ENTRY_COMMANDS);
    }
}

static void run_to(struct log_point end)
{
    rig.channel.board->end_index = end.index;
    rig.channel.board->end_position = end.position;
    run();
    ck_assert(rig_status(&rig).at_end);
    ck_assert_uint_eq(rig_status(&rig).applied_index, end.index - 1);
}

static void hand_over(log_position first_position)
{
    want(STATE_FOR_SUCCESSOR);
    take(&first);
    rig.setup.first_position = first_position;
    ck_assert(restore(&first));
}

TEST(a_successor_continues_exactly_at_the_end_of_its_predecessor)
{
    static const struct {
        log_position end, applied;
    } cases[] = {{0, 4}, {5, 4}, {6, 5}, {7, 6}};
    start(0);
    count_to_nine();
    run();
    struct runner_status expected = rig_status(&rig);
    for (unsigned i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        start(0);
        run_to((struct log_point){3, cases[i].end});
        ck_assert_uint_gt(rig.node_wakes, 0);
        ck_assert_uint_eq(rig_status(&rig).applied_position, cases[i].applied);
        hand_over(cases[i].end);
        ck_assert_uint_eq(rig_status(&rig).applied_position, cases[i].applied);
        run();
        ck_assert_uint_eq(rig_status(&rig).commands, 10 - cases[i].applied);
        expect_same(expected);
    }
    start(0);
    for (log_position end = 5; end <= 7; end++) { /* several versions within one entry */
        run_to((struct log_point){3, end});
        hand_over(end);
    }
    run();
    expect_same(expected);
}

TEST(a_runner_that_ends_before_an_entry_still_answers_queries)
{
    start(0);
    count_to_nine();
    run_to((struct log_point){3, 0});
    ck_assert(rig_ask(&rig, (struct query_record){.min_index = 2}, "get n"));
    rig_run(&rig);
    expect_reply("3");
}

static void expect_state_is_hidden(void)
{
    struct runner_answer answer;
    ck_assert(rig_ask(&rig, (struct query_record){0}, "get n"));
    want(STATE_FOR_STORAGE);
    ck_assert(!rig_answer(&rig, &answer));
    ck_assert(!collect(&second));
    ck_assert_uint_eq(rig_status(&rig).hash_index, 0);
}

TEST(a_state_within_an_entry_is_not_queried_hashed_or_stored) /* H1 */
{
    start(0);
    count_to_nine();
    run_to((struct log_point){3, 6});
    expect_state_is_hidden();
    hand_over(6);
    expect_state_is_hidden();
    run();
    expect_reply("9");
    ck_assert_uint_eq(take(&second), 4);
}

static int restore_only_from_old(void *machine, struct lockstep_reader *reader)
{
    ck_assert_uint_eq(reader->size, sizeof *reader);
    return strcmp(reader->version, "old") == 0 ? kv_machine().restore(machine, reader) : -5;
}

TEST(restore_learns_which_version_wrote_the_state_and_may_refuse)
{
    start(0);
    fill(2);
    take_now();
    rig.machine.restore = restore_only_from_old;
    strcpy(rig.setup.written_by, "old");
    ck_assert(restore(&first));
    strcpy(rig.setup.written_by, "newer");
    restore(&first);
    expect_fault(&rig, CAUSE_RETURNED, -5);
    ck_assert_int_eq(rig.channel.board->fault.call, CALL_RESTORE);
}

static struct lockstep_hash hash_of_next_version(void *machine)
{
    struct lockstep_hash hash = kv_machine().hash(machine);
    hash.low++;
    return hash;
}

TEST(the_restored_state_may_have_another_hash_only_if_another_version_wrote_it)
{
    start(0);
    fill(2);
    take_now();
    rig.machine.hash = hash_of_next_version;
    restore(&first);
    expect_fault(&rig, CAUSE_STATE, LOCKSTEP_ECORRUPT);
    ck_assert_ptr_nonnull(strstr(rig.channel.board->why, "a different hash()"));
    rig.setup.converts = true;
    ck_assert(restore(&first));
    ck_assert((rig.channel.board->flags & RUNNER_HASH_COMPARED) == 0);
}

static bool limit_is_of_a_pause;

static void limit_note(void *context, bool active, uint64_t sessions_bytes)
{
    (void)context;
    (void)sessions_bytes;
    limit_is_of_a_pause = active && rig.channel.board->paused_index != 0;
}

TEST(command_after_a_pause_does_not_get_the_memory_of_the_paused_snapshot) /* X13 */
{
    rig.snapshotting = limit_note;
    start(0);
    entry(&rig, "put a 1");
    run();
    rig.channel.board->snapshot_pauses = true;
    want(STATE_FOR_STORAGE);
    ck_assert(limit_is_of_a_pause);

    rig.channel.board->paused_index = 0; /* the writer is not done yet */
    entry(&rig, "put a 2");
    run();
    ck_assert(!limit_is_of_a_pause);
}
