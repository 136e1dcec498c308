/* SPDX-License-Identifier: Apache-2.0 */
/* test_faults.c - faults of the state machine on whole simulated nodes. Unless a test opens a session, the faulty command has
 * position 2. */
#include "server/node/layers.h"
#include "tests/unit/server/node/machines.h"

static uint64_t skipped_count(void)
{
    return status_of(cluster, leader_of(cluster)).commands_skipped;
}

/* --- a command that no replica can apply --- */

static const struct cluster_options layouts[] = {
    {.level = DURABILITY_LEVEL_FSYNC},
    {.level = DURABILITY_LEVEL_OS},
    {.nodes = 1},
    {.nodes = 2},
};

TEST_FIXTURE(NULL, finish);

TEST_LOOP(command_that_crashes_every_replica_costs_one_error, 0, ROWS(layouts)) /* X5 */
{
    begin_with(layouts[_i]);
    fault_everywhere(apply_crashes);
    uint32_t before = propose_to(0), faulty = propose_to(CLUSTER_FAULTY), after = propose_to(0);
    run_until(cluster_proposal(cluster, after)->state == PROPOSAL_APPLIED, SECOND / 2);
    ck_assert_int_eq(outcome_of(before).state, PROPOSAL_APPLIED);
    ck_assert_int_eq(outcome_of(faulty).error, LOCKSTEP_ESKIPPED);
    expect_words(cluster_reason(cluster), "apply() ended with signal 11");
    expect_healthy(CLUSTER_V1);
    ck_assert_uint_eq(skipped_count(), 1);
    ck_assert_uint_eq(status_of(cluster, leader).counters.machine_faults, 2); /* with the third start, the pause ends */
}

TEST(several_faulty_commands_in_flight_cost_one_error_each) /* X5 */
{
    begin();
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_FAILS});
    for (unsigned i = 0; i < 3; i++) cluster_disk_delay(cluster, i, 20 * CLUSTER_MS);
    propose_many(cluster, leader, 1, 1);
    for (unsigned k = 0; k < 64; k++) {
        cluster_propose_to(cluster, follower, k % 20 < 2 ? CLUSTER_FAULTY : 0, 0, 0);
        cluster_run(cluster, 10000);
    }
    for (uint32_t p = 0; p < cluster_proposal_count(cluster); p++) {
        struct cluster_proposal outcome = outcome_of(p);
        ck_assert_int_eq(outcome.state, outcome.meaning == CLUSTER_FAULTY ? PROPOSAL_SKIPPED : PROPOSAL_APPLIED);
    }
    expect_words(cluster_reason(cluster), "apply() returned -1");
    expect_healthy(CLUSTER_V1);
}

/* _i: 0 = 20 commands; 1 = 200 commands */
TEST_LOOP(faulty_commands_with_the_same_bytes_cost_as_much_as_one, 0, 2) /* X7 */
{
    unsigned count = _i ? 200 : 20;
    begin();
    fault_everywhere(apply_crashes);
    uint32_t first = propose_to(CLUSTER_FAULTY), between = propose_to(0);
    for (unsigned k = 1; k < count; k++) cluster_propose_again(cluster, first, leader, false);
    uint32_t after = propose_to(0);
    ck_assert_int_eq(outcome_of(after).state, PROPOSAL_APPLIED);
    for (uint32_t p = first; p < after; p++)
        ck_assert_int_eq(outcome_of(p).state, p == between ? PROPOSAL_APPLIED : PROPOSAL_SKIPPED);
    ck_assert_uint_eq(status_of(cluster, leader).counters.machine_faults, 2);
    expect_healthy(CLUSTER_V1);
    ck_assert_uint_eq(skipped_count(), count);
    power_cut_everywhere();
    expect_healthy(CLUSTER_V1);
    ck_assert_uint_eq(skipped_count(), count);
}

/* _i: the doubt. 0 = the commands are of an earlier term; 1 = a member is lost; 2 = a member is frozen; 3 = the commands
 * were answered */
TEST_LOOP(one_confirmation_covers_all_faulty_commands_in_the_log, 0, 4) /* X5 */
{
    begin();
    if (_i != 3) fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS});
    for (unsigned k = 0; k < 5; k++) propose_to(CLUSTER_FAULTY);
    cluster_run(cluster, 100 * CLUSTER_MS);
    fault_everywhere(apply_crashes);
    if (_i == 0) power_cut_everywhere();
    if (_i == 1) cluster_crash(cluster, other);
    if (_i == 2) cluster_pause(cluster, other, true);
    for (unsigned i = 0; i < 3; i++)
        if (cluster_runs(cluster, i)) cluster_machine_kill(cluster, i);
    cluster_run(cluster, 5 * SECOND);
    expect_refusal(skip(2, false), "also covers the other commands up to position 6 that fail");
    expect_done(skip(2, true));
    run_until(skipped_count() == 5, SECOND);
}

TEST(start_knows_more_skipped_commands_than_the_record_keeps) /* X6 */
{
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    fault_everywhere(apply_crashes);
    for (unsigned k = 0; k < SKIPPED_KEPT + 2; k++) propose_to(CLUSTER_FAULTY);
    run_until(skipped_count() == SKIPPED_KEPT + 2, 20 * SECOND);
    fill_log();
    power_cut_everywhere();
    expect_healthy(CLUSTER_V1);
    ck_assert_uint_eq(status_of(cluster, 0).counters.machine_faults, 0);
}

/* A second faulty command halts the replay before the first command's machine change. */
TEST(no_snapshot_lies_between_a_command_and_its_machine_change) /* X6 */
{
    begin_with((struct cluster_options){.nodes = 1});
    cluster_files_full(cluster, 0, true); /* so that the log grows without a snapshot */
    propose_to(CLUSTER_FAULTY);
    fill_log();
    fill_log(); /* a replay takes this log in several iterations, and a snapshot is due between them */
    ck_assert_uint_eq(outcome_of(propose_to(CLUSTER_FAULTY)).position, 3003);
    fault_everywhere(apply_crashes);
    cluster_machine_kill(cluster, 0);
    run_until(is_halted(0), SECOND);
    cluster_files_full(cluster, 0, false);

    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS, .times = 1});
    cluster_revoke(cluster, 2);
    expect_done(skip(2, true));
    cluster_run(cluster, 20 * SECOND);
    expect_words(warnings_of(0), "does not return from apply() at command 3003");
    ck_assert_uint_eq(status_of(cluster, 0).storage.snapshot, 0);
    expect_healthy(CLUSTER_V1);
    ck_assert_uint_ge(status_of(cluster, 0).storage.snapshot, status_of(cluster, 0).configuration_index);
}

TEST(repetition_gets_the_same_error_and_the_same_bytes_are_refused_for_a_minute) /* X7 */
{
    begin();
    fault_everywhere(apply_crashes);
    uint32_t numbered = cluster_propose_to(cluster, leader, CLUSTER_FAULTY, session_open(), 1);
    uint32_t plain = propose_to(CLUSTER_FAULTY);
    ck_assert_int_eq(outcome_of(plain).error, LOCKSTEP_ESKIPPED);
    for (unsigned i = 0; i < 3; i++) {
        ck_assert_int_eq(outcome_of(cluster_propose_again(cluster, numbered, i, true)).error, LOCKSTEP_ESKIPPED);
    }
    ck_assert_uint_eq(skipped_count(), 2);
    sleep_through(55 * SECOND);
    for (unsigned i = 0; i < 3; i++)
        ck_assert_int_eq(outcome_of(cluster_propose_again(cluster, plain, i, true)).error, LOCKSTEP_EQUARANTINED);
    cluster_run(cluster, 3 * SECOND);
    ck_assert_int_eq(outcome_of(cluster_propose_again(cluster, plain, leader, true)).error, LOCKSTEP_ESKIPPED);
}

TEST(a_request_that_broke_the_machine_is_refused_only_to_its_own_client) /* X7 */
{
    begin();
    fault_everywhere(apply_crashes);
    uint32_t command = cluster_propose_by(cluster, leader, CLUSTER_FAULTY, "mallory");
    ck_assert_int_eq(outcome_of(command).error, LOCKSTEP_ESKIPPED);
    ck_assert_int_eq(outcome_of(cluster_propose_again(cluster, command, leader, false)).error, LOCKSTEP_EQUARANTINED);
    fault_everywhere((struct cluster_fault){.call = CALL_QUERY, .times = 1});
    ck_assert_int_eq(outcome_of(cluster_propose_again_as(cluster, command, leader, "billing")).error, 0);

    struct node_query query = {CLUSTER_FAULTY_QUERY, .client = "mallory"};
    for (unsigned i = 0; i < 2; i++)
        ck_assert_int_eq(answer_of(cluster_query_with(cluster, leader, &query, false)), LOCKSTEP_EMACHINE);
    query.client = "billing";
    ck_assert_int_eq(answer_of(cluster_query_with(cluster, leader, &query, false)), 0);
}

TEST(failed_rehearsals_are_quarantined_for_a_minute_and_displace_no_skipped_command)
{
    begin();
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .version = CLUSTER_V1});
    uint32_t command = propose_to(CLUSTER_FAULTY);
    ck_assert_int_eq(outcome_of(command).state, PROPOSAL_SKIPPED);

    struct node *node = cluster_node(cluster, leader);
    const struct command_mark rehearsed = {.hash = 100};
    for (uint64_t hash = 1; hash <= rehearsed.hash; hash++) node_note_failed_rehearsal(node, hash);
    ck_assert_int_eq(node_quarantine_of(node, rehearsed), NODE_QUARANTINE_REHEARSED);
    ck_assert_int_eq(outcome_of(cluster_propose_again(cluster, command, leader, false)).error, LOCKSTEP_EQUARANTINED);

    sleep_through(MINUTE);
    ck_assert_int_eq(node_quarantine_of(node, rehearsed), NODE_QUARANTINE_RELEASED);
    expect_done(upgrade(CLUSTER_V2));
    cluster_run(cluster, SECOND);
    ck_assert_int_eq(node_quarantine_of(node, rehearsed), NODE_QUARANTINE_NONE);
}

TEST(a_surviving_rehearsal_erases_only_its_own_failures_and_only_after_their_minute)
{
    begin();
    struct node *node = cluster_node(cluster, leader);
    const struct command_mark skipped = {.hash = 1}, rehearsed = {.hash = 2}, unrelated = {.hash = 3};
    node_quarantine_command(&node->apply, &skipped);
    node_note_failed_rehearsal(node, rehearsed.hash);
    node_note_failed_rehearsal(node, unrelated.hash);

    node_note_survived_rehearsal(node, skipped.hash);
    ck_assert_int_eq(node_quarantine_of(node, skipped), NODE_QUARANTINE_SKIPPED);

    sleep_through(MINUTE);
    node_note_survived_rehearsal(node, skipped.hash);
    node_note_survived_rehearsal(node, rehearsed.hash);
    ck_assert_int_eq(node_quarantine_of(node, skipped), NODE_QUARANTINE_NONE);
    ck_assert_int_eq(node_quarantine_of(node, rehearsed), NODE_QUARANTINE_NONE);
    ck_assert_int_eq(node_quarantine_of(node, unrelated), NODE_QUARANTINE_RELEASED);
}

TEST(large_query_fails_when_its_process_ends_after_the_first_chunk)
{
    begin();
    fault_everywhere((struct cluster_fault){.call = CALL_QUERY, .how = CLUSTER_LOOPS, .times = 1});
    uint32_t query = cluster_query_with(cluster, leader, &(struct node_query){CLUSTER_FAULTY_QUERY}, false);
    cluster_run(cluster, SECOND);
    struct mailbox producer = cluster_node(cluster, leader)->machine->child->channel.answers;
    ck_assert(mailbox_put(&producer, RECORD_DEFERRED_CHUNK, &(struct answer_record){0}, sizeof(struct answer_record)));
    cluster_run(cluster, SECOND);
    ck_assert(!cluster_query_result(cluster, query)->done);
    cluster_machine_kill(cluster, leader);
    ck_assert_int_eq(answer_of(query), LOCKSTEP_EUNAVAILABLE);
}

TEST(repaired_version_gets_the_same_bytes_at_once) /* X7 */
{
    begin();
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .version = CLUSTER_V1});
    uint32_t command = propose_to(CLUSTER_FAULTY);
    ck_assert_int_eq(outcome_of(command).state, PROPOSAL_SKIPPED);
    ck_assert_int_eq(outcome_of(cluster_propose_again(cluster, command, leader, false)).error, LOCKSTEP_EQUARANTINED);
    expect_done(upgrade(CLUSTER_V2));
    ck_assert_int_eq(cluster_proposal(cluster, cluster_propose_again(cluster, command, leader, false))->state,
                     PROPOSAL_WAITING);
}

TEST(endless_loop_costs_one_error_after_two_call_timeouts_and_no_session) /* X7 */
{
    begin();
    uint64_t session = session_open();
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS});
    uint32_t faulty = propose_to(CLUSTER_FAULTY);
    cluster_run(cluster, 59 * SECOND);
    ck_assert_uint_eq(skipped_count(), 0);
    uint32_t waiting = cluster_propose_in(cluster, leader, false, session, 1);
    run_until(cluster_proposal(cluster, faulty)->state == PROPOSAL_SKIPPED, 3 * SECOND);
    expect_words(cluster_reason(cluster), "apply() did not return within runner.call_timeout");
    ck_assert_int_eq(outcome_of(waiting).state, PROPOSAL_APPLIED);
    expect_healthy(CLUSTER_V1);
}

TEST(call_timeout_counts_from_the_last_progress)
{
    begin_with((struct cluster_options){.nodes = 1});
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS});
    (void)propose_to(CLUSTER_FAULTY);
    cluster_run(cluster, 20 * SECOND);
    cluster_node(cluster, leader)->machine->child->channel.board->call_progress++;
    cluster_run(cluster, 20 * SECOND);
    ck_assert_uint_eq(status_of(cluster, leader).counters.machine_faults, 0);
    ck_assert(!status_of(cluster, leader).ready);
    run_until(status_of(cluster, leader).counters.machine_faults == 1, 15 * SECOND);
}

/* _i: 0 = the timeout is shorter than the 5 s after which every call is reported; 1 = it is longer */
TEST_LOOP(status_names_a_command_that_outlasts_the_call_timeout, 0, 2)
{
    const unsigned timeout_s = _i == 0 ? 2 : 8;
    begin_with((struct cluster_options){.nodes = 1});
    cluster_node(cluster, leader)->options.call_timeout_ns = timeout_s * SECOND;
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS});
    (void)propose_to(CLUSTER_FAULTY);

    for (unsigned second = 0; second <= timeout_s; second++) {
        if (second < timeout_s) ck_assert_ptr_null(strstr(warnings_of(leader), "has spent more"));
        cluster_run(cluster, SECOND);
        cluster_node(cluster, leader)->machine->child->channel.board->call_progress++;
    }

    expect_words(warnings_of(leader), "has spent more than runner.call_timeout in apply() at command");
    ck_assert_uint_eq(status_of(cluster, leader).counters.machine_faults, 0);
}

/* --- a lack of memory --- */

static const struct cluster_fault no_memory = {.call = CALL_APPLY, .how = CLUSTER_NO_MEMORY};

static void expect_advice_of_memory(void)
{
    for (unsigned i = 0; i < node_count; i++) {
        expect_words(warnings_of(i), "more memory");
        ck_assert_ptr_null(strstr(warnings_of(i), "skip"));
        ck_assert_ptr_null(strstr(warnings_of(i), "does not decide"));
    }
}

/* _i: 0 = an allocation fails; 1 = the process is killed; 2 = as 0, but the leader crashes; 3 = only the leader lacks memory */
TEST_LOOP(full_memory_skips_nothing_and_the_command_is_applied_when_memory_is_back, 0, 4) /* X11 */
{
    begin();
    fault_everywhere(_i == 1   ? (struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_IS_KILLED}
                     : _i == 3 ? apply_crashes
                               : no_memory);
    if (_i >= 2) cluster_machine_fault(cluster, leader, _i == 2 ? apply_crashes : no_memory);
    uint32_t command = propose_to(CLUSTER_FAULTY);
    cluster_run(cluster, 20 * SECOND);
    ck_assert_uint_eq(skipped_count(), 0);
    if (_i < 2) expect_advice_of_memory();
    fault_everywhere(no_fault);
    run_until(cluster_proposal(cluster, command)->state != PROPOSAL_WAITING, MINUTE);
    run_until(!is_halted(0) && !is_halted(1) && !is_halted(2), MINUTE);
    expect_healthy(CLUSTER_V1);
    ck_assert_uint_eq(skipped_count(), 0);
}

/* _i: odd = the command was acknowledged, when the machines had more memory; 2, 3 = no allocation fails, and the kernel kills */
TEST_LOOP(command_that_takes_all_memory_is_skipped_unless_it_was_acknowledged, 0, 4) /* X11 */
{
    const struct cluster_fault devours = {.call = CALL_APPLY,
                                          .how = _i < 2 ? CLUSTER_DEVOURS : CLUSTER_DEVOURS_UNTIL_KILLED};
    bool is_new = _i % 2 == 0;
    begin();
    if (is_new) fault_everywhere(devours);
    ck_assert_int_eq(outcome_of(propose_to(CLUSTER_FAULTY)).error, is_new ? LOCKSTEP_ESKIPPED : 0);
    if (is_new) return;
    fault_everywhere(devours);
    power_cut_everywhere();
    cluster_run(cluster, 10 * SECOND);
    expect_advice_of_memory();
    ck_assert_uint_eq(skipped_count(), 0);
}

/* _i: 0 = by an upgrade; 1 = by a skip */
TEST_LOOP(operator_can_pass_a_command_for_which_no_memory_suffices, 0, 2) /* X11 */
{
    begin();
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_NO_MEMORY, .version = CLUSTER_V1});
    uint32_t command = propose_to(CLUSTER_FAULTY);
    cluster_run(cluster, SECOND);
    expect_refusal(skip(2, false), "more memory lets it continue");
    expect_done(_i == 0 ? upgrade(CLUSTER_V2) : skip(2, true));
    ck_assert_int_eq(outcome_of(command).state, _i == 0 ? PROPOSAL_APPLIED : PROPOSAL_SKIPPED);
}

/* --- when the leader must not decide --- */

/* _i: 1 = the member's machine can apply the command */
TEST_LOOP(member_that_is_down_since_before_the_command_is_not_waited_for, 0, 2) /* X5 */
{
    begin();
    cluster_crash(cluster, other);
    cluster_run(cluster, SECOND);
    fault_everywhere(apply_crashes);
    ck_assert_int_eq(outcome_of(propose_to(CLUSTER_FAULTY)).error, LOCKSTEP_ESKIPPED);
    if (_i) {
        fault_everywhere(no_fault);
        cluster_revoke(cluster, 2); /* X6: the member may get the command before the machine change */
    }
    start_node(other);
    expect_healthy(CLUSTER_V1);
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(cluster_applied(cluster, i, 2), CLUSTER_NOTHING);
}

/* _i: 0 = the member freezes before the command; 1 = it wakes up again before the command, and freezes with it */
TEST_LOOP(frozen_member_is_waited_for_only_if_it_may_have_the_command, 0, 2) /* X5 */
{
    begin();
    cluster_pause(cluster, other, true);
    cluster_run(cluster, 3 * SECOND);
    cluster_pause(cluster, other, !_i);
    cluster_run(cluster, 100 * CLUSTER_MS);
    cluster_pause(cluster, other, true);
    fault_everywhere(apply_crashes);
    uint32_t faulty = propose_to(CLUSTER_FAULTY);
    ck_assert_int_eq(outcome_of(faulty).state, _i ? PROPOSAL_WAITING : PROPOSAL_SKIPPED);
    cluster_pause(cluster, other, false);
    ck_assert_int_eq(outcome_of(faulty).state, PROPOSAL_SKIPPED);
    expect_healthy(CLUSTER_V1);
}

TEST(member_that_hears_the_leader_but_is_not_heard_gets_no_command) /* X5 */
{
    begin();
    sim_net_partition(cluster_net(cluster), other, leader, true);
    cluster_run(cluster, 3 * SECOND);
    raft_index last = status_of(cluster, other).raft.last_index;
    ck_assert_int_eq(outcome_of(propose_to(0)).error, 0);
    cluster_run(cluster, SECOND);
    ck_assert_uint_eq(status_of(cluster, other).raft.last_index, last);
}

/* A member that is not waited for may get a skipped command before the machine change, and has not promised.
 * _i: 0 = messages are lost, but the connections stay; 1 = the connections end; 2 = the term ends; 3 = like 0,
 * until the member counts as silent */
TEST_LOOP(read_from_before_a_new_connection_or_term_shows_no_later_entry, 0, 4) /* X5 */
{
    begin();
    struct node_query query = {.consistency = NODE_FOLLOWER,
                               .min_index = status_of(cluster, other).raft.last_index + 1};
    uint32_t read = cluster_query_with(cluster, other, &query, false);
    cluster_run(cluster, 50 * CLUSTER_MS);
    isolate(other, true);
    if (_i == 1) sim_net_disconnect(cluster_net(cluster), leader, other);
    if (_i == 2) ck_assert_int_eq(cluster_transfer(cluster, leader, (char[]){'n', (char)('1' + follower), 0}), 0);
    cluster_run(cluster, _i == 3 ? 3 * SECOND : SECOND);
    ck_assert_int_eq(outcome_of(propose_to(0)).error, 0);
    isolate(other, false);
    ck_assert_int_eq(answer_of(read), _i == 0 ? 0 : LOCKSTEP_EUNAVAILABLE);
    ck_assert_int_eq(answer_of(cluster_query_with(cluster, other, &query, false)), 0);
}

/* The member `other` gets the faulty command and is then isolated. Returns the proposal. */
static uint32_t lose_member_after_command(void)
{
    raft_index last = status_of(cluster, other).raft.last_index;
    fault_everywhere(apply_crashes);
    uint32_t faulty = propose_to(CLUSTER_FAULTY);
    run_until(status_of(cluster, other).raft.last_index > last, SECOND);
    isolate(other, true);
    cluster_run(cluster, 5 * SECOND);
    ck_assert_uint_eq(skipped_count(), 0);
    expect_words(warnings_of(leader), "the leader does not decide automatically");
    return faulty;
}

TEST(operator_may_skip_without_a_member_that_reports_but_hears_nothing) /* X5 */
{
    begin();
    uint32_t faulty = lose_member_after_command();
    sim_net_partition(cluster_net(cluster), other, leader, false);
    cluster_run(cluster, 8 * SECOND);
    expect_refusal(skip(2, false), "does not hear the leader");
    expect_done(skip(2, true));
    ck_assert_int_eq(outcome_of(faulty).error, LOCKSTEP_ESKIPPED);
    isolate(other, false);
    expect_healthy(CLUSTER_V1);
}

TEST(member_that_is_lost_after_the_command_is_waited_for) /* X5 */
{
    begin();
    uint32_t faulty = lose_member_after_command();
    isolate(other, false);
    ck_assert_int_eq(outcome_of(faulty).error, LOCKSTEP_ESKIPPED);
    expect_healthy(CLUSTER_V1);
}

/* The old incarnation may have skipped or answered the command; the survivor cannot know. */
TEST(survivor_whose_log_ends_before_the_machine_change_waits_for_the_operator) /* X5 */
{
    begin();
    (void)lose_member_after_command();
    expect_done(skip(2, true));
    for (unsigned i = 0; i < node_count; i++) cluster_kill(cluster, i);
    ck_assert_int_eq(cluster_recover(cluster, other), 0);
    start_node(other);
    cluster_run(cluster, 3 * SECOND);
    expect_refusal(skip(2, false), "earlier term");
    expect_done(skip(2, true));
    ck_assert_int_eq(outcome_of(propose_to(0)).error, 0);
}

/* _i: 1 = the member comes back as a new process, which cannot know what the old process has answered */
TEST_LOOP(operator_must_confirm_a_skip_if_a_member_is_lost_or_was_restarted, 0, 2) /* X5 */
{
    begin();
    uint32_t faulty = lose_member_after_command();
    cluster_crash(cluster, other);
    isolate(other, false);
    if (_i) start_node(other);
    cluster_run(cluster, 3 * SECOND);
    expect_refusal(skip(2, false), _i ? "was restarted since" : "does not answer");
    ck_assert(result.needs_confirmation);
    expect_done(skip(2, true));
    ck_assert_int_eq(outcome_of(faulty).error, LOCKSTEP_ESKIPPED);
    if (!_i) start_node(other);
    expect_healthy(CLUSTER_V1);
}

/* _i: bit 0 = the nodes restart, and not only the machines; bit 1 = the operator upgrades, and does not skip */
TEST_LOOP(answered_command_that_crashes_every_replay_waits_for_the_operator, 0, 4) /* X5 */
{
    const char *words = _i & 1 ? "a leader of an earlier term" : "has applied it before";
    begin();
    propose_to(CLUSTER_FAULTY);
    expect_healthy(CLUSTER_V1);
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .version = CLUSTER_V1});
    for (unsigned i = 0; i < 3; i++) cluster_machine_kill(cluster, i);
    if (_i & 1) power_cut_everywhere();
    cluster_run(cluster, 10 * SECOND);
    ck_assert_uint_eq(skipped_count(), 0);

    if (_i & 2) {
        expect_refusal(upgrade(CLUSTER_V1_MENDED), words);
        struct node_machine_request request = upgrade_ask(CLUSTER_V1_MENDED);
        request.confirmed = true;
        expect_done(operate(leader_of(cluster), request));
    } else {
        expect_refusal(skip(2, false), words);
        cluster_revoke(cluster, 2);
        expect_done(skip(2, true));
    }
    expect_healthy(CLUSTER_V1);
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(cluster_applied(cluster, i, 2), _i & 2 ? 1 : CLUSTER_NOTHING);
}

TEST(confirmation_of_an_upgrade_does_not_cover_a_place_where_the_machine_is_halted_later) /* X5 */
{
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    ck_assert_int_eq(outcome_of(propose_to(CLUSTER_FAULTY)).state, PROPOSAL_APPLIED);
    struct node_machine_request request = request_for(0, NODE_MACHINE_UPGRADE, CLUSTER_V2);
    request.confirmed = true;
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS, .version = CLUSTER_V1});
    cluster_machine_kill(cluster, 0);
    cluster_run(cluster, 55 * SECOND); /* the second try still hangs */
    expect_refusal(operate(0, request), "has applied it before");
}

/* _i: 1 = the replica's snapshot contains the command */
TEST_LOOP(replica_that_has_applied_a_skipped_command_gives_its_state_up, 0, 2) /* X6 */
{
    begin();
    cluster_machine_fault(cluster, other, (struct cluster_fault){.call = _i ? CALL_APPLY : CALL_NONE, .times = 1});
    propose_to(CLUSTER_FAULTY);
    expect_healthy(CLUSTER_V1);
    ck_assert_int_eq(status_of(cluster, other).storage.snapshot != 0, _i);
    isolate(other, true);
    cluster_run(cluster, 4 * SECOND);
    fault_everywhere(apply_crashes);
    cluster_machine_kill(cluster, leader);
    cluster_machine_kill(cluster, follower);
    cluster_run(cluster, SECOND);
    cluster_revoke(cluster, 2);
    expect_done(skip(2, true));

    isolate(other, false);
    expect_healthy(CLUSTER_V1);
    ck_assert_uint_eq(cluster_applied(cluster, other, 2), CLUSTER_NOTHING);
    ck_assert_int_eq((int)status_of(cluster, other).counters.state_transfers, _i);
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(status_of(cluster, i).counters.state_differs, 0);
}

TEST(cluster_that_stops_on_faults_refuses_requests_and_keeps_its_sessions_until_the_skip) /* X4, X7 */
{
    begin_with((struct cluster_options){.stops_on_fault = true});
    uint64_t session = session_open();
    fault_everywhere(apply_crashes);
    uint32_t faulty = propose_to(CLUSTER_FAULTY);
    run_until(is_halted(leader), SECOND);
    /* A follower that promises before its second fault is not halted, so the leader must not hear of a majority yet. */
    for (unsigned i = 0; i < 3; i++) sim_net_partition(cluster_net(cluster), i, leader, true);
    run_until(is_halted(follower) && is_halted(other), SECOND);
    isolate(leader, false);
    cluster_run(cluster, 25 * SECOND);
    for (unsigned i = 0; i < 3; i++) {
        ck_assert(!status_of(cluster, i).ready);
        expect_words(warnings_of(i), "is halted at command 3: apply() ended with signal 11");
        expect_words(status_of(cluster, i).not_ready, "run `lockstep machine skip 3`");
        ck_assert_int_eq(outcome_of(cluster_propose(cluster, i, true)).error, LOCKSTEP_EUNAVAILABLE);
        ck_assert_int_eq(answer_of(cluster_query(cluster, i, NODE_LOCAL, false)), LOCKSTEP_EUNAVAILABLE);
    }
    expect_refusal(skip(1, true), "is not halted at command 1");
    expect_done(skip(3, false));
    expect_done(skip(3, false));
    ck_assert_int_eq(outcome_of(faulty).error, LOCKSTEP_ESKIPPED);
    expect_healthy(CLUSTER_V1);
    ck_assert_int_eq(outcome_of(cluster_propose_in(cluster, leader, false, session, 1)).state, PROPOSAL_APPLIED);
}

TEST(leader_whose_machine_does_not_start_gives_way_to_a_voter_that_is_halted_at_the_command) /* X4 */
{
    begin();
    fault_everywhere(apply_crashes);
    propose_to(CLUSTER_FAULTY);
    cluster_machine_fault(cluster, leader, (struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS});
    run_until(is_halted(follower) && is_halted(other), SECOND);
    cluster_machine_fault(cluster, leader, (struct cluster_fault){.call = CALL_OPEN});
    cluster_machine_kill(cluster, leader);
    cluster_run(cluster, 3 * SECOND);
    expect_done(skip(2, true));
}

TEST(operator_may_skip_when_the_other_voters_never_reach_the_command) /* X5 */
{
    begin();
    fault_everywhere((struct cluster_fault){.call = CALL_OPEN});
    cluster_machine_fault(cluster, leader, apply_crashes);
    cluster_machine_kill(cluster, follower);
    cluster_machine_kill(cluster, other);
    uint32_t command = propose_to(CLUSTER_FAULTY);
    run_until(is_halted(leader), SECOND);
    expect_refusal(skip(2, false), "most voters have not failed there yet");
    expect_done(skip(2, true));
    ck_assert_int_eq(outcome_of(command).state, PROPOSAL_SKIPPED);
}

TEST(machine_that_starts_again_and_meets_a_corrupt_entry_gets_it_back_at_the_next_start) /* J7 */
{
    begin_with((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG});
    fill_log();
    cluster_corrupt(cluster, follower, 2);
    cluster_machine_kill(cluster, follower);
    run_until(!cluster_runs(cluster, follower), SECOND);
    expect_words(cluster_why(cluster), "entry 2 in data.mdb; start the node again");
    start_node(follower);
    expect_healthy(CLUSTER_V1);
}

TEST(halted_leader_gives_no_read_index) /* X4 */
{
    begin();
    cluster_machine_fault(cluster, leader, apply_crashes);
    cluster_machine_fault(cluster, follower, apply_crashes);
    cluster_machine_fault(cluster, other, (struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS});
    cluster_pause(cluster, follower, true); /* so that no machine change comes */
    propose_to(CLUSTER_FAULTY);
    run_until(is_halted(leader), SECOND);
    uint32_t query = cluster_query(cluster, other, NODE_FOLLOWER, false);
    run_until(cluster_query_result(cluster, query)->done, SECOND);
    ck_assert_int_eq(answer_of(query), LOCKSTEP_EUNAVAILABLE);
}

TEST_LOOP(repaired_version_takes_over_within_the_entry, 0, 2) /* X5 */
{
    begin_with((struct cluster_options){.stops_on_fault = true, .snapshot_after_bytes = _i ? KEEPS_LOG : 0});
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .version = CLUSTER_V1});
    uint32_t before = propose_to(CLUSTER_OVERDRAFT), faulty = propose_to(CLUSTER_FAULTY);
    ck_assert_int_eq(outcome_of(before).code, 4);
    run_until(is_halted(leader), SECOND);
    expect_done(upgrade(CLUSTER_V2));
    expect_words(result.text, "active from position 3 on");
    ck_assert_int_eq(outcome_of(faulty).state, PROPOSAL_APPLIED);
    power_cut_everywhere();
    expect_healthy(CLUSTER_V2);
    ck_assert_int_eq(cluster_applied_by(cluster, follower, 2), CLUSTER_V1);
    ck_assert_int_eq(cluster_applied_by(cluster, follower, 3), CLUSTER_V2);
}

/* The operator asks for this version while a faulty command arrives every millisecond. Returns the request's error. */
static int upgrade_under_load(enum cluster_version version, bool confirmed)
{
    struct node_machine_request request = request_for(leader_of(cluster), NODE_MACHINE_UPGRADE, version);
    request.confirmed = confirmed;
    for (unsigned ms = 0; ms < 70000; ms++) {
        node_machine_request(cluster_node(cluster, leader_of(cluster)), &request, &result);
        if (result.done || result.error != 0) return result.error;
        if (ms < 100 || ms % 1000 == 0) propose_to(CLUSTER_FAULTY);
        cluster_run(cluster, CLUSTER_MS);
    }
    return LOCKSTEP_ETIMEDOUT;
}

/* _i: 0 = the release crashes; 1 = it hangs; 2 = it crashes, and a new leader is in doubt */
TEST_LOOP(bad_release_is_replaced_under_load_without_a_further_skip, 0, 3) /* U6 */
{
    enum cluster_version bad = CLUSTER_V2;
    begin();
    expect_done(upgrade(bad));
    fault_everywhere(
        (struct cluster_fault){.call = CALL_APPLY, .how = _i == 1 ? CLUSTER_LOOPS : CLUSTER_CRASHES, .version = bad});
    for (unsigned k = 0; k < (_i == 2 ? 50 : 0); k++) propose_to(CLUSTER_FAULTY);
    if (_i == 2) {
        run_until(skipped_count() > 0, SECOND);
        power_cut_everywhere();
        cluster_run(cluster, 3 * SECOND);
    }
    uint64_t skipped = skipped_count();
    expect_done(upgrade_under_load(CLUSTER_V1, _i == 2));
    expect_healthy(CLUSTER_V1);
    ck_assert_uint_eq(skipped_count(), skipped);
}

TEST(upgrade_of_a_halted_cluster_ends_if_the_new_version_crashes_too)
{
    begin();
    ck_assert_int_eq(outcome_of(propose_to(CLUSTER_FAULTY)).state, PROPOSAL_APPLIED);
    fault_everywhere(apply_crashes);
    power_cut_everywhere();
    cluster_run(cluster, 3 * SECOND);

    ck_assert_int_eq(upgrade_under_load(CLUSTER_V2, true), LOCKSTEP_EINVAL);
    expect_words(result.text, "is now active, but is halted");

    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .version = CLUSTER_V2});
    expect_done(upgrade_under_load(CLUSTER_V1, true));
    expect_healthy(CLUSTER_V1);
    ck_assert_uint_eq(skipped_count(), 0);
}

TEST(dry_run_does_not_wait_for_the_snapshot_of_a_machine_that_has_failed_at_a_command) /* U6 */
{
    begin();
    cluster_machine_fault(cluster, other,
                          (struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS, .version = CLUSTER_V1});
    propose_to(CLUSTER_FAULTY);
    run_until(status_of(cluster, other).counters.machine_faults == 1, 35 * SECOND);
    cluster_run(cluster, SECOND); /* the second try hangs */
    expect_done(upgrade(CLUSTER_V2));
}

TEST(upgrade_that_is_appended_after_a_faulty_command_begins_at_that_command) /* U6 */
{
    begin();
    struct node_machine_request request = request_for(leader, NODE_MACHINE_UPGRADE, CLUSTER_V2);
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS, .version = CLUSTER_V1});
    cluster_disk_delay(cluster, follower, 50 * CLUSTER_MS); /* so the command is committed only after the dry runs */
    cluster_disk_delay(cluster, other, 50 * CLUSTER_MS);
    expect_done(store(follower, CLUSTER_V2));
    expect_done(store(other, CLUSTER_V2));
    uint32_t faulty = propose_to(CLUSTER_FAULTY);
    node_machine_request(cluster_node(cluster, leader), &request, &result);
    cluster_run(cluster, SECOND);
    node_machine_request(cluster_node(cluster, leader), &request, &result);
    expect_words(result.text, "switching to the new version");
    cluster_run(cluster, MINUTE);
    expect_done(operate(leader, request));
    ck_assert_int_eq(outcome_of(faulty).state, PROPOSAL_APPLIED);
    expect_healthy(CLUSTER_V2);
}

/* --- faults of some replicas --- */

TEST(client_does_not_notice_a_single_crash)
{
    begin();
    for (unsigned round = 0; round < 6; round++) {
        unsigned victim = round % 3;
        cluster_machine_fault(cluster, victim, (struct cluster_fault){.call = CALL_APPLY, .times = 1});
        ck_assert_int_eq(outcome_of(propose_to(CLUSTER_FAULTY)).state, PROPOSAL_APPLIED);
        expect_healthy(CLUSTER_V1);
        ck_assert_uint_eq(status_of(cluster, victim).counters.machine_faults, 1 + round / 3);
        ck_assert_uint_eq(status_of(cluster, victim).counters.state_transfers, 0);
    }
}

/* _i: bit 0 = the leader crashes; bit 1 = a follower crashes */
TEST_LOOP(replica_that_always_crashes_takes_the_state_of_a_member_that_has_applied_the_command, 1, 4) /* X4 */
{
    begin();
    uint32_t faulty = cluster_propose_to(cluster, leader, CLUSTER_FAULTY, session_open(), 1);
    if (_i & 1) cluster_machine_fault(cluster, leader, apply_crashes);
    if (_i & 2) cluster_machine_fault(cluster, follower, apply_crashes);
    /* Two replicas that crash before the third has heard of the commit may skip the command (X5). */
    cluster_pause(cluster, follower, true);
    run_until(status_of(cluster, other).runner.applied_position == 3, SECOND);
    cluster_pause(cluster, follower, false);
    cluster_run(cluster, 3 * SECOND);
    expect_healthy(CLUSTER_V1);
    ck_assert_int_eq(outcome_of(cluster_propose_again(cluster, faulty, leader, true)).state, PROPOSAL_APPLIED);
    ck_assert_int_eq((int)status_of(cluster, leader).counters.state_transfers, _i & 1);
    ck_assert_int_eq((int)status_of(cluster, follower).counters.state_transfers, _i >> 1);
    power_cut_everywhere();
    expect_healthy(CLUSTER_V1);
}

/* _i: the state transfer 0 = finds the disk full; 1 = hangs while it reads the state */
TEST_LOOP(install_of_the_leader_replaces_a_state_transfer, 0, 2)
{
    begin();
    cluster_machine_fault(cluster, follower, apply_crashes);
    cluster_files_full(cluster, follower, true);
    propose_to(CLUSTER_FAULTY);
    run_until(is_halted(follower), SECOND);
    cluster_run(cluster, 4 * SECOND);
    if (_i)
        cluster_machine_fault(cluster, follower,
                              (struct cluster_fault){.call = CALL_RESTORE, .how = CLUSTER_LOOPS, .times = 1});
    cluster_files_full(cluster, follower, !_i);
    run_until(!_i || node_install_restores(&cluster_node(cluster, follower)->apply), MINUTE);
    cluster_run(cluster, SECOND);
    isolate(follower, true);
    cluster_run(cluster, SECOND);
    fill_log();
    ck_assert(is_halted(follower));

    cluster_files_full(cluster, follower, false);
    isolate(follower, false);
    run_until(status_of(cluster, follower).ready, 20 * SECOND); /* a disk counts as full for a few more seconds */
    expect_healthy(CLUSTER_V1);
    ck_assert_uint_eq(status_of(cluster, follower).counters.state_transfers, 0);
}

/* --- other calls --- */

/* _i: bit 0 = restore(), and not open(); bit 1 = on all replicas */
TEST_LOOP(replica_whose_machine_does_not_start_halts_and_votes, 0, 4) /* X4 */
{
    struct cluster_fault fault = {.call = _i & 1 ? CALL_RESTORE : CALL_OPEN};
    begin();
    fill_log();
    cluster_machine_fault(cluster, follower, fault);
    if (_i & 2) fault_everywhere(fault);
    power_cut_everywhere();
    cluster_crash(cluster, other);
    cluster_run(cluster, 4 * SECOND);
    expect_words(warnings_of(follower),
                 _i & 1 ? "tries again: restore() ended with" : "tries again: open() ended with");
    ck_assert_int_eq(outcome_of(propose_to(0)).state, _i & 2 ? PROPOSAL_NOT_APPENDED : PROPOSAL_APPLIED);
    fault_everywhere(no_fault);
    start_node(other);
    expect_healthy(CLUSTER_V1);
}

static const struct {
    struct cluster_fault fault;
    const char *words;
} optional_calls[] = {
    {{.call = CALL_HASH}, "failed twice in hash()"},
    {{.call = CALL_SNAPSHOT}, "failed twice in a snapshot call"},
    {{.call = CALL_SNAPSHOT, .in_writer = true}, "failed twice in a snapshot call"},
};

TEST_LOOP(machine_goes_on_without_a_hash_or_a_snapshot_call_that_fails, 0, ROWS(optional_calls))
{
    begin();
    cluster_machine_fault(cluster, leader, optional_calls[_i].fault);
    fill_log();
    expect_words(warnings_of(leader), optional_calls[_i].words);
    expect_healthy(CLUSTER_V1);
    for (uint32_t p = 0; p < cluster_proposal_count(cluster); p++)
        ck_assert_int_eq(outcome_of(p).state, PROPOSAL_APPLIED);
    ck_assert_uint_eq(status_of(cluster, leader).counters.machine_faults, 2);
    ck_assert_uint_eq(status_of(cluster, leader).counters.state_differs, 0);
}

TEST(slow_snapshot_is_a_warning_and_is_not_blamed_for_a_crash_in_apply)
{
    begin();
    fault_everywhere((struct cluster_fault){.call = CALL_SNAPSHOT, .in_writer = true, .how = CLUSTER_LOOPS});
    fill_log();
    cluster_run(cluster, 62 * SECOND);
    expect_words(warnings_of(leader), "snapshot_write() has written nothing");
    ck_assert_uint_eq(status_of(cluster, leader).counters.machine_faults, 0);
    fault_everywhere(apply_crashes);
    ck_assert_int_eq(outcome_of(propose_to(CLUSTER_FAULTY)).error, LOCKSTEP_ESKIPPED);
    ck_assert_uint_eq(status_of(cluster, leader).counters.machine_faults, 2);
    expect_healthy(CLUSTER_V1);
}

TEST(query_that_crashes_fails_alone_and_is_refused_for_a_minute)
{
    const struct node_query query = {CLUSTER_FAULTY_QUERY};
    begin();
    fault_everywhere((struct cluster_fault){.call = CALL_QUERY, .times = 1});
    uint32_t before = cluster_query(cluster, follower, NODE_LINEARIZABLE, true);
    uint32_t faulty = cluster_query_with(cluster, follower, &query, true);
    uint32_t after = cluster_query(cluster, follower, NODE_LINEARIZABLE, true);
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);
    ck_assert_int_eq(answer_of(faulty), LOCKSTEP_EMACHINE);
    expect_words(cluster_reason(cluster), "query() ended with signal 11");
    ck_assert_int_eq(answer_of(before), 0);
    ck_assert_int_eq(answer_of(after), 0);
    cluster_run(cluster, 59 * SECOND);
    ck_assert_int_eq(answer_of(cluster_query_with(cluster, leader, &query, false)), LOCKSTEP_EMACHINE);
    cluster_run(cluster, 2 * SECOND);
    ck_assert_int_eq(answer_of(cluster_query_with(cluster, leader, &query, false)), 0);
}

TEST(garbage_in_any_word_of_the_board_neither_ends_nor_blocks_the_node) /* X1 */
{
    begin_with((struct cluster_options){.nodes = 1});
    for (size_t offset = 0; offset <= offsetof(struct channel_board, abandoned); offset += 8) {
        fault_everywhere(
            (struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_SCRIBBLES, .offset = offset, .times = 1});
        for (unsigned k = 0; k < 2; k++) {
            uint32_t command = propose_to(CLUSTER_FAULTY), query = cluster_query(cluster, 0, NODE_LOCAL, false);
            cluster_run(cluster, 10 * CLUSTER_MS);
            if (cluster_proposal(cluster, command)->state == PROPOSAL_WAITING ||
                !cluster_query_result(cluster, query)->done)
                cluster_run(cluster, 32 * SECOND);
            ck_assert_msg(cluster_proposal(cluster, command)->state == PROPOSAL_APPLIED, "offset %zu", offset);
            ck_assert_msg(cluster_query_result(cluster, query)->done, "offset %zu", offset);
        }
        cluster_machine_kill(cluster, 0);
        expect_healthy(CLUSTER_V1);
    }
}

#define BOARD(member) offsetof(struct channel_board, member)

static const struct cluster_fault lies[] = {
    {.claim = {CALL_APPLY, CAUSE_LOG, LOCKSTEP_ECORRUPT}},
    {.claim = {CALL_NONE, CAUSE_LOG, LOCKSTEP_EIO}},
    {.claim = {CALL_NONE, CAUSE_STATE, LOCKSTEP_ECORRUPT}},
    {.claim = {CALL_NONE, CAUSE_FILE, LOCKSTEP_ECORRUPT}},
    {.claim = {CALL_NONE, CAUSE_OUTDATED, 0}},
    {.claim = {UINT16_MAX, UINT16_MAX, INT32_MIN}},
    {.offset = BOARD(call_position), .word = 0, .claim = {CALL_APPLY, CAUSE_RETURNED, 1}},
    {.offset = BOARD(call_position), .word = 1000000, .claim = {CALL_APPLY, CAUSE_RETURNED, 1}},
    {.offset = BOARD(call_index), .word = 0, .claim = {CALL_APPLY, CAUSE_RETURNED, 1}},
    {.offset = BOARD(flags), .word = RUNNER_STARTED | RUNNER_PARKED},
    {.offset = BOARD(shards), .word = 2},
};

TEST_LOOP(machines_that_lie_at_every_member_leave_the_nodes_running_with_a_leader, 0, ROWS(lies)) /* X1 */
{
    struct cluster_fault lie = lies[_i];
    lie.call = CALL_APPLY;
    lie.how = CLUSTER_LIES;
    begin();
    fault_everywhere(lie);
    propose_to(CLUSTER_FAULTY);
    cluster_run(cluster, 5 * SECOND);
    unsigned leaders = 0;
    for (unsigned i = 0; i < 3; i++) {
        const char *why = "";
        ck_assert_msg(cluster_runs(cluster, i) && node_failed(cluster_node(cluster, i), &why) == 0, "%s", why);
        ck_assert_uint_eq(node_shards(cluster_node(cluster, i)), 0);
        ck_assert(!status_of(cluster, i).runner.parked);
        ck_assert_uint_lt(status_of(cluster, i).counters.machine_starts, 20);
        leaders += node_is_leading(cluster_node(cluster, i));
    }
    ck_assert_uint_eq(leaders, 1);
    ck_assert_uint_eq(skipped_count(), _i == 0);
    fault_everywhere((struct cluster_fault){.call = CALL_NONE});
    power_cut_everywhere();
    expect_healthy(CLUSTER_V1);
}
