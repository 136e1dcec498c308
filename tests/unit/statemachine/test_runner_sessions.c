/* SPDX-License-Identifier: Apache-2.0 */
/* test_runner_sessions.c - sessions in the runner: which commands reach the machine, and the answers (E10, X7). */
#include "tests/support/unit.h"
#include "tests/unit/statemachine/runner_rig.h"

#include <string.h>

#include "lockstep/errors.h"
#include "statemachine/runtime.h"

static struct runner_rig rig;

static void start(void)
{
    rig_open(&rig);
    rig_start(&rig);
}

static void run(void)
{
    rig_commit(&rig);
    rig_run(&rig);
}

/* An entry with one command. Returns its position, which is also the default id of a new session. */
static log_position put(uint16_t kind, uint64_t session, uint64_t seq, const char *text)
{
    rig.kind = kind;
    log_position position = rig.last.next_position;
    rig.session = kind == COMMAND_SESSION_OPEN && session == 0 ? position : session;
    rig.seq = seq;
    entry(&rig, text);
    rig.kind = 0;
    rig.session = rig.seq = 0;
    return position;
}

static struct runner_answer answer;

static void expect(log_position position, int error, log_position first, const char *reply)
{
    ck_assert(rig_answer(&rig, &answer));
    ck_assert_uint_eq(answer.position, position);
    ck_assert_int_eq(answer.reply.error, error);
    if (error == 0) ck_assert_uint_eq(answer.reply.position, first);
    if (error == 0) ck_assert_uint_eq(answer.reply.index, first); /* one command an entry here */
    ck_assert_uint_eq(answer.reply.body_bytes, strlen(reply));
    ck_assert_mem_eq(answer.reply.body, reply, answer.reply.body_bytes);
}

/* The reply is the session's id. */
static void expect_open(log_position position, uint64_t id)
{
    ck_assert(rig_answer(&rig, &answer));
    ck_assert_uint_eq(answer.position, position);
    ck_assert_int_eq(answer.reply.error, 0);
    ck_assert_uint_eq(answer.reply.body_bytes, sizeof id);
    ck_assert_mem_eq(answer.reply.body, &id, sizeof id);
}

TEST(a_command_with_a_key_reaches_the_machine_once) /* E11 */
{
    const struct key_id key = key_id_of("", "7f3a", 4);
    start();
    rig.channel.board->answer_from = 1;
    put(0, key.session, key.seq, "eone");
    put(0, key.session, key.seq, "eone");
    put(0, key.session, key.seq, "etwo");
    run();
    expect(1, 0, 1, "one");
    expect(2, 0, 1, "one");
    expect(3, LOCKSTEP_EINVAL, 0, "");
    ck_assert_uint_eq(rig_status(&rig).keys, 1);
    ck_assert_uint_eq(rig_status(&rig).repeated, 1);
    rig_close(&rig);
}

TEST(a_repeated_command_reaches_the_machine_once_and_is_answered_alike) /* T59 */
{
    start();
    rig.channel.board->answer_from = 1;
    log_position session = put(COMMAND_SESSION_OPEN, 0, 0, "");
    ck_assert_uint_eq(session, 1);
    put(0, session, 1, "eone");
    put(0, session, 1, "eone");
    put(0, 0, 0, "eno session");
    put(0, session, 2, "rtwo");
    put(0, session, 2, "rtwo");
    put(0, session, 1, "eone");
    run();
    ck_assert_uint_eq(rig_probe()->applied, 3);
    ck_assert_uint_eq(rig_probe()->seen[0].session, session);
    ck_assert_uint_eq(rig_probe()->seen[0].seq, 1);
    ck_assert_uint_eq(rig_probe()->seen[2].position, 5);
    expect_open(1, session);
    expect(2, 0, 2, "one");
    expect(3, 0, 2, "one");
    expect(4, 0, 4, "no session");
    expect(5, 0, 5, "two");
    ck_assert_int_eq(answer.reply.code, 7);
    expect(6, 0, 5, "two");
    ck_assert_int_eq(answer.reply.code, 7);
    expect(7, 0, 2, "one");
    ck_assert_uint_eq(rig_status(&rig).commands, 7);
    ck_assert_uint_eq(rig_status(&rig).repeated, 3);
    ck_assert_uint_eq(rig_status(&rig).applied_index, 7);
    ck_assert_uint_eq(rig_status(&rig).applied_position, 7);
    rig_close(&rig);
}

TEST(a_machine_is_not_called_for_what_is_not_its)
{
    start();
    log_position session = put(COMMAND_SESSION_OPEN, 0, 0, "");
    put(COMMAND_SESSION_KEEP, session, 0, "");
    put(COMMAND_SESSION_KEEP, session + 1, 0, "");
    put(0, 12345, 1, "e");
    put(COMMAND_SESSION_CLOSE, session, 0, "");
    run();
    ck_assert_uint_eq(rig_probe()->batches, 0);
    ck_assert_uint_eq(rig_status(&rig).commands, 5);
    ck_assert_uint_eq(rig_status(&rig).applied_index, 5);
    rig_close(&rig);
}

TEST(refusals_of_sessions_are_told_and_are_no_ones_end)
{
    start();
    rig.channel.board->answer_from = 1;
    put(0, 99, 1, "e");
    log_position session = put(COMMAND_SESSION_OPEN, 0, 0, "");
    put(0, session, 0, "e");
    put(0, session, 20, "e");
    put(0, session, 12, "e");
    put(COMMAND_SESSION_CLOSE, session, 0, "");
    put(COMMAND_SESSION_CLOSE, session, 0, "");
    put(COMMAND_SESSION_KEEP, session, 0, "");
    put(0, session, 21, "e");
    put(0, 0, 0, "eon");
    run();
    expect(1, LOCKSTEP_ENOTFOUND, 0, "");
    expect_open(2, session);
    expect(3, LOCKSTEP_EINVAL, 0, "");
    expect(4, 0, 4, "");
    expect(5, LOCKSTEP_EWINDOW, 0, "");
    expect(6, 0, 6, "");
    expect(7, LOCKSTEP_ENOTFOUND, 0, "");
    expect(8, LOCKSTEP_ENOTFOUND, 0, "");
    expect(9, LOCKSTEP_ENOTFOUND, 0, "");
    expect(10, 0, 10, "on");
    ck_assert_uint_eq(rig_probe()->applied, 2);
    for (unsigned i = 0; i < 16; i++) put(COMMAND_SESSION_OPEN, 0, 0, "");
    run();
    for (unsigned i = 11; i < 27; i++) expect_open(i, i);
    ck_assert_uint_eq(rig_status(&rig).sessions, 16);
    put(COMMAND_SESSION_OPEN, 0, 0, "");
    run();
    expect(27, LOCKSTEP_EFULL, 0, "");
    rig_close(&rig);
}

TEST(a_session_ends_at_the_first_entry_that_is_late_also_an_empty_one) /* R9, T64 */
{
    start();
    rig.channel.board->answer_from = 1;
    ck_assert_uint_eq(rig_status(&rig).session_due_ns, UINT64_MAX);
    log_position session = put(COMMAND_SESSION_OPEN, 0, 0, ""); /* at 1000 ns; sessions last 100000 ns */
    run();
    ck_assert_uint_eq(rig_status(&rig).session_due_ns, 101000);
    entry_begin(&rig);
    rig.open.time_ns = 500000;
    rig.open.flags = ENTRY_RESUMES;
    entry_end(&rig, ENTRY_TERM);
    run();
    ck_assert_uint_eq(rig_status(&rig).sessions, 1);
    ck_assert_uint_eq(rig_status(&rig).session_due_ns, 600000);
    entry_begin(&rig);
    rig.open.time_ns = 600000;
    entry_end(&rig, ENTRY_COMMANDS);
    run();
    ck_assert_uint_eq(rig_status(&rig).sessions, 0);
    ck_assert_uint_eq(rig_status(&rig).session_due_ns, UINT64_MAX);
    entry_begin(&rig);
    rig.session = session;
    rig.seq = 1;
    entry_add(&rig, "e");
    rig.open.time_ns = 600000;
    entry_end(&rig, ENTRY_COMMANDS);
    run();
    expect_open(1, session);
    expect(2, LOCKSTEP_ENOTFOUND, 0, "");
    rig_close(&rig);
}

TEST(a_session_has_the_id_that_its_command_names) /* E1 */
{
    const uint64_t id = session_id(0x123456789abcdef0, 1);
    start();
    rig.channel.board->answer_from = 1;
    put(COMMAND_SESSION_OPEN, id, 0, "");
    put(0, id, 1, "eone");
    put(0, 1, 1, "eby position"); /* the id of no session */
    put(COMMAND_SESSION_OPEN, id, 0, "");
    put(COMMAND_SESSION_OPEN, id | UINT64_C(1) << 63, 0, "");
    run();
    expect_open(1, id);
    expect(2, 0, 2, "one");
    expect(3, LOCKSTEP_ENOTFOUND, 0, "");
    expect(4, LOCKSTEP_EINVAL, 0, "");
    expect(5, LOCKSTEP_EINVAL, 0, "");
    ck_assert_uint_eq(rig_status(&rig).sessions, 1);
    rig_close(&rig);
}

TEST(all_sessions_end_where_the_cluster_begins_another_incarnation) /* E7 */
{
    rig_open(&rig);
    rig.setup.cluster_id = 7;
    rig_start(&rig);
    rig.channel.board->answer_from = 1;
    log_position session = put(COMMAND_SESSION_OPEN, 0, 0, "");
    put(0, session, 1, "eone");
    entry_configuration(&rig, 7); /* a change of members */
    put(0, session, 2, "etwo");
    run();
    ck_assert_uint_eq(rig_status(&rig).sessions, 1);
    entry_configuration(&rig, 8);
    run();
    ck_assert_uint_eq(rig_status(&rig).sessions, 0);
    put(0, session, 3, "ethree");
    put(0, session, 1, "eone");
    put(COMMAND_SESSION_KEEP, session, 0, "");
    run();
    expect_open(1, session);
    ck_assert(rig_answer(&rig, &answer));
    ck_assert(rig_answer(&rig, &answer));
    ck_assert_int_eq(answer.reply.error, 0);
    for (log_position position = 4; position < 7; position++) expect(position, LOCKSTEP_ENOTFOUND, 0, "");
    ck_assert_uint_eq(rig_probe()->applied, 2);
    rig_close(&rig);
}

TEST(a_configuration_that_cannot_be_read_stops_the_machine)
{
    start();
    entry_empty(&rig, ENTRY_CONFIGURATION);
    run();
    expect_fault(&rig, CAUSE_LOG, LOCKSTEP_ECORRUPT);
    ck_assert_uint_eq(rig_status(&rig).applied_index, 0);
    rig_close(&rig);
}

TEST(a_command_of_an_unknown_kind_is_never_passed_over) /* T61 */
{
    start();
    put(0, 0, 0, "e");
    put(9, 0, 0, "e");
    put(0, 0, 0, "e");
    run();
    expect_fault(&rig, CAUSE_LOG, LOCKSTEP_EVERSION);
    ck_assert_ptr_nonnull(strstr(rig_line(&rig), "position 2 is of kind 9"));
    ck_assert_uint_eq(rig_probe()->applied, 1);
    rig_close(&rig);
}

static struct lockstep_hash reply_hash_of(uint64_t second_seq, uint64_t third_seq)
{
    start();
    log_position session = put(COMMAND_SESSION_OPEN, 0, 0, "");
    put(0, session, 5, "e");
    put(0, session, second_seq, "e");
    put(0, session, third_seq, "e");
    run();
    struct lockstep_hash hash = rig_status(&rig).reply_hash;
    rig_close(&rig);
    return hash;
}

TEST(the_reply_hash_covers_the_table) /* H11 */
{
    struct lockstep_hash hash = reply_hash_of(2, 3), same = reply_hash_of(2, 3), other = reply_hash_of(3, 2);
    ck_assert_uint_eq(hash.low, same.low);
    ck_assert_uint_eq(hash.high, same.high);
    ck_assert_uint_ne(hash.low, other.low); /* positions, replies and seqs are equal, but the seqs' order differs */
    other = reply_hash_of(2, 4);
    ck_assert_uint_ne(hash.low, other.low);
}

TEST(a_run_that_ends_inside_an_entry_judges_no_command_twice)
{
    start();
    rig.channel.board->answer_from = 1;
    log_position session = put(COMMAND_SESSION_OPEN, 0, 0, "");
    entry_begin(&rig);
    rig.session = session;
    for (rig.seq = 1; rig.seq <= 8; rig.seq++) entry_add(&rig, "b2000000"); /* fills the queue of answers */
    entry_end(&rig, ENTRY_COMMANDS);
    rig_commit(&rig);
    unsigned answers = 0;
    while (answers < 9) {
        rig_run(&rig);
        while (rig_answer(&rig, &answer)) {
            ck_assert_int_eq(answer.reply.error, 0);
            ck_assert_uint_eq(answer.reply.position, ++answers);
        }
    }
    ck_assert_uint_eq(rig_status(&rig).repeated, 0);
    ck_assert_uint_eq(rig_probe()->applied, 8);
    rig_close(&rig);
}

/* --- skipped commands (X7) --- */

/* position: of this copy of the command, or 0 for the answer to a question. */
static void expect_skipped(log_position position, log_position first)
{
    ck_assert(rig_answer(&rig, &answer));
    ck_assert_uint_eq(answer.position, position);
    ck_assert_int_eq(answer.reply.error, LOCKSTEP_ESKIPPED);
    ck_assert_int_eq(answer.reply.code, 0);
    ck_assert_uint_eq(answer.reply.position, first);
    ck_assert_uint_eq(answer.reply.body_bytes, sizeof rig_fault);
    ck_assert_mem_eq(answer.reply.body, &rig_fault, sizeof rig_fault);
}

TEST(a_skipped_command_is_answered_with_the_fault_and_its_neighbours_are_applied)
{
    start();
    rig.channel.board->answer_from = 1;
    entry(&rig, "ea", "F", "F", "eb");
    rig_skip(&rig, 2, 0, 0);
    rig_skip(&rig, 3, 0, 0);
    run();
    expect(1, 0, 1, "a");
    expect_skipped(2, 2);
    expect_skipped(3, 3);
    ck_assert_uint_eq(rig_probe()->applied, 2);
    ck_assert_uint_eq(rig_probe()->seen[1].position, 4);
    rig_close(&rig);
}

TEST(a_skipped_command_counts_as_seen_in_its_session)
{
    start();
    rig.channel.board->answer_from = 2;
    log_position session = put(COMMAND_SESSION_OPEN, 0, 0, "");
    rig_skip(&rig, put(0, session, 1, "F"), session, 1);
    put(0, session, 1, "F");
    put(0, session, 2, "eon");
    run();
    ck_assert_msg(!rig_status(&rig).failed, "the repetition of a skipped command reached the machine");
    expect_skipped(2, 2);
    expect_skipped(3, 2);
    expect(4, 0, 4, "on");
    rig_close(&rig);
}

/* A runtime that keeps the idempotency keys in its own state, as that of entities does. */
static struct keeper {
    bool is_over_quota; /* reject all commands, and keep no key */
    unsigned applied;
    struct lockstep_command commands[4]; /* without their payloads */
} keeper;

#define KEEPER_REPLY "done"

static int keeper_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    (void)machine;
    for (const struct lockstep_command *command; (command = batch->next(batch)) != NULL;) {
        if (keeper.is_over_quota) {
            replies->answer(replies, LOCKSTEP_REJECT, LOCKSTEP_OVER_QUOTA, NULL, 0);
            continue;
        }

        ck_assert_uint_lt(keeper.applied, sizeof keeper.commands / sizeof *keeper.commands);
        keeper.commands[keeper.applied++] = *command;
        replies->answer(replies, LOCKSTEP_OK, 0, KEEPER_REPLY, strlen(KEEPER_REPLY));
    }
    return 0;
}

static int keeper_recall_key(void *machine, const struct lockstep_command *command, struct runtime_answer *ret)
{
    const struct lockstep_payload reply = {(const uint8_t *)KEEPER_REPLY, strlen(KEEPER_REPLY)};
    (void)machine;

    for (const struct lockstep_command *kept = keeper.commands; kept < keeper.commands + keeper.applied; kept++) {
        if (kept->session != command->session || kept->seq != command->seq) continue;

        *ret = (struct runtime_answer){.index = kept->index, .position = kept->position, .reply = reply};
        return RUNTIME_KEY_REPEATED;
    }
    return RUNTIME_KEY_NEW;
}

static void start_keeper(void)
{
    static const struct lockstep_runtime runtime = {.size = sizeof runtime, .recall_key = keeper_recall_key};
    keeper = (struct keeper){0};

    rig_open(&rig);
    rig.machine.apply = keeper_apply;
    rig.machine.runtime = &runtime;
    rig_start(&rig);
    rig.channel.board->answer_from = 1;
}

static log_position put_with_key(struct key_id key)
{
    return put(0, key.session, key.seq, "message");
}

TEST(a_command_whose_key_the_runtime_keeps_gets_the_first_answer_even_if_it_is_skipped) /* X7 */
{
    const struct key_id applied = key_id_of("", "a", 1), skipped = key_id_of("", "b", 1);
    start_keeper();

    put_with_key(applied);
    rig_skip(&rig, put_with_key(applied), applied.session, applied.seq);
    put_with_key(applied);
    run();
    for (log_position position = 1; position <= 3; position++) expect(position, 0, 1, KEEPER_REPLY);
    ck_assert_uint_eq(rig_status(&rig).keys, 0);

    rig_skip(&rig, put_with_key(skipped), skipped.session, skipped.seq);
    put_with_key(skipped);
    put(0, 0, 0, "message");
    run();
    expect_skipped(4, 4);
    expect_skipped(5, 4);
    expect(6, 0, 6, KEEPER_REPLY);
    ck_assert_uint_eq(keeper.applied, 2);
    rig_close(&rig);
}

TEST(a_skipped_command_keeps_its_shared_key) /* X7 */
{
    const struct key_id ann = key_id_of("ann", "a", 1), bob = key_id_of("bob", "a", 1);
    start_keeper();
    rig.shared_key = key_id_of("", "a", 1);

    rig_skip(&rig, put_with_key(ann), ann.session, ann.seq);
    run();
    expect_skipped(1, 1);

    put_with_key(bob);
    run();
    expect_skipped(2, 1);
    ck_assert_uint_eq(keeper.applied, 0);
    rig_close(&rig);
}

TEST(a_skipped_message_is_called_skipped_even_if_the_table_of_keys_is_full) /* X7 */
{
    start_keeper();
    for (log_position position = 1; position <= rig.setup.sessions.keys_max + 1; position++) {
        const struct key_id key = key_id_of("", &position, sizeof position);
        rig_skip(&rig, put_with_key(key), key.session, key.seq);
        run();
        expect_skipped(position, position);
    }
    ck_assert_uint_eq(rig.channel.board->skipped, rig.setup.sessions.keys_max + 1);
    rig_close(&rig);
}

TEST(a_late_copy_of_a_message_that_the_quota_has_refused_is_not_applied)
{
    const struct key_id key = key_id_of("", "a", 1);
    start_keeper();

    keeper.is_over_quota = true;
    put_with_key(key);
    run();

    keeper.is_over_quota = false;
    put_with_key(key);
    run();

    for (log_position position = 1; position <= 2; position++) {
        expect(position, 0, 1, "");
        ck_assert_int_eq(answer.reply.code, LOCKSTEP_OVER_QUOTA);
    }
    ck_assert_uint_eq(keeper.applied, 0);
    rig_close(&rig);
}

/* A state machine that rejects every command until its index is complete. */
static struct builder {
    bool is_complete;
    unsigned applied;
} builder;

static int builder_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    (void)machine;
    while (batch->next(batch) != NULL) {
        if (builder.is_complete)
            builder.applied++;
        else
            replies->answer(replies, LOCKSTEP_REJECT, LOCKSTEP_NOT_YET, NULL, 0);
    }
    return 0;
}

static void start_builder(enum runtime_kind kind, uint32_t format_level)
{
    static const struct lockstep_managed definition = {.size = sizeof definition};
    static struct lockstep_runtime runtime;
    runtime = (struct lockstep_runtime){.size = sizeof runtime, .kind = kind};
    builder = (struct builder){};

    rig_open(&rig);
    rig.machine.apply = builder_apply;
    rig.machine.runtime = &runtime;
    rig.machine.definition = &definition;
    rig.setup.format_level = format_level;
    rig.setup.key_retention_s = 600;
    rig_start(&rig);
    rig.channel.board->answer_from = 1;
}

static void expect_answer(int32_t code, bool is_repeated, bool is_provisional)
{
    run();
    ck_assert(rig_answer(&rig, &answer));
    ck_assert_int_eq(answer.reply.error, 0);
    ck_assert_int_eq(answer.reply.code, code);
    ck_assert_int_eq(answer.reply.is_repeated, is_repeated);
    ck_assert_int_eq(answer.reply.is_provisional, is_provisional);
}

/* _i: 0 = an ordinary key; 1 = a dated key */
TEST_LOOP(no_key_remembers_that_an_index_was_incomplete, 0, 2) /* E11 */
{
    struct key_id key = key_id_of("", "a", 1);
    if (_i == 1) key.seq = UINT64_C(1) << KEY_DATE_SHIFT;
    ck_assert_int_eq(key_seq_is_dated(key.seq), _i);
    start_builder(RUNTIME_MANAGED, FORMAT_LEVEL);

    for (int copy = 0; copy < 2; copy++) {
        put_with_key(key);
        expect_answer(LOCKSTEP_NOT_YET, false, true);
    }
    ck_assert_uint_eq(rig_status(&rig).keys, 0);

    builder.is_complete = true;
    for (int copy = 0; copy < 2; copy++) {
        put_with_key(key);
        expect_answer(0, copy > 0, false);
    }
    ck_assert_uint_eq(builder.applied, 1);
    rig_close(&rig);
}

TEST(a_key_from_before_level_700_keeps_that_rejection_also_afterwards) /* U9 */
{
    const struct key_id before = key_id_of("", "a", 1), after = key_id_of("", "b", 1);
    start_builder(RUNTIME_MANAGED, 600);

    put_with_key(before);
    expect_answer(LOCKSTEP_NOT_YET, false, false);
    put(0, 0, 0, "message");
    expect_answer(LOCKSTEP_NOT_YET, false, false);

    rig.format_level = 700;
    entry_configuration(&rig, 0);
    put_with_key(before);
    expect_answer(LOCKSTEP_NOT_YET, true, false);
    put_with_key(after);
    expect_answer(LOCKSTEP_NOT_YET, false, true);
    put(0, 0, 0, "message");
    expect_answer(LOCKSTEP_NOT_YET, false, true);
    rig_close(&rig);
}

TEST(a_session_remembers_that_an_index_was_incomplete) /* E10 */
{
    start_builder(RUNTIME_MANAGED, FORMAT_LEVEL);
    const log_position session = put(COMMAND_SESSION_OPEN, 0, 0, "");
    expect_answer(0, false, false);

    put(0, session, 1, "message");
    expect_answer(LOCKSTEP_NOT_YET, false, false);

    builder.is_complete = true;
    put(0, session, 1, "message");
    expect_answer(LOCKSTEP_NOT_YET, true, false);
    rig_close(&rig);
}

TEST_LOOP(another_programming_model_uses_that_code_as_an_ordinary_rejection, 0, 2)
{
    const struct key_id key = key_id_of("", "a", 1);
    start_builder(_i == 0 ? RUNTIME_NONE : RUNTIME_ENTITIES, FORMAT_LEVEL);

    for (int copy = 0; copy < 2; copy++) {
        put_with_key(key);
        expect_answer(LOCKSTEP_NOT_YET, copy > 0, false);
    }
    rig_close(&rig);
}

TEST(a_skipped_command_is_not_called_applied_after_its_reply_was_dropped) /* E3 */
{
    start();
    log_position session = put(COMMAND_SESSION_OPEN, 0, 0, "");
    rig_skip(&rig, put(0, session, 1, "F"), session, 1);
    for (uint64_t seq = 2; seq <= 6; seq++) put(0, session, seq, "b30000");
    rig.channel.board->answer_from = put(0, session, 2, "b30000");
    put(0, session, 1, "F");
    run();
    expect(8, LOCKSTEP_EREPLIED, 0, ""); /* even a later reply is gone */
    expect(9, LOCKSTEP_ESKIPPED, 0, "");
    ck_assert_uint_eq(rig_status(&rig).skipped, 1);
    rig_close(&rig);
}

TEST(sessions_without_a_name_count_for_the_address_in_the_opening_command) /* E9 */
{
    static const char *const addresses[] = {"10.0.0.1", "10.0.0.11", "10.0.0.1"};
    start();
    rig.channel.board->answer_from = 1;
    for (unsigned i = 0; i < 3; i++) put(COMMAND_SESSION_OPEN, 0, 1, addresses[i]);
    run();
    for (unsigned i = 0; i < 3; i++) {
        ck_assert(rig_answer(&rig, &answer));
        ck_assert_int_eq(answer.reply.error, i < 2 ? 0 : LOCKSTEP_EFULL);
    }
    rig_close(&rig);
}

TEST(a_skip_covers_later_commands_with_the_same_bytes_up_to_its_last_position)
{
    start();
    rig.channel.board->answer_from = 1;
    for (unsigned position = 1; position <= 6; position++) put(0, 0, 0, position == 3 ? "eb" : "ea");
    rig_skip(&rig, 2, 0, 0);
    rig.record.skipped[0].mark.hash = channel_request_hash(0, "", (const uint8_t *)"ea", 2);
    rig.record.skipped[0].last = 5;
    run();
    expect(1, 0, 1, "a");
    expect_skipped(2, 2);
    expect(3, 0, 3, "b");
    expect_skipped(4, 4);
    expect_skipped(5, 5);
    expect(6, 0, 6, "a");
    ck_assert_uint_eq(rig_status(&rig).skipped, 3);
    rig_close(&rig);
}

TEST(a_skip_changes_neither_a_session_command_nor_the_answer_to_an_applied_command)
{
    start();
    rig.channel.board->answer_from = 1;
    log_position session = put(COMMAND_SESSION_OPEN, 0, 0, "");
    rig_skip(&rig, session, 0, 0);
    put(0, session, 1, "eone");
    rig_skip(&rig, put(0, session, 1, "eone"), session, 1);
    run();
    expect_open(1, session);
    expect(2, 0, 2, "one");
    expect(3, 0, 2, "one");
    rig_close(&rig);
}
