/* SPDX-License-Identifier: Apache-2.0 */
/* test_verification.c - which snapshots come into force (N5), and how snapshots bound a replay. */
#include "server/node/layers.h"
#include "tests/unit/server/node/machines.h"

static uint64_t sum_of(uint64_t (*figure)(struct node_status status))
{
    uint64_t sum = 0;
    for (unsigned i = 0; i < node_count; i++) sum += figure(status_of(cluster, i));
    return sum;
}

static uint64_t rejected(struct node_status status)
{
    return status.counters.snapshots_rejected;
}

static uint64_t restored(struct node_status status)
{
    return status.counters.snapshots_restored;
}

static raft_index snapshot_of(unsigned i)
{
    return status_of(cluster, i).storage.snapshot;
}

TEST_FIXTURE(NULL, finish);

/* --- N5 --- */

TEST_LOOP(snapshot_that_cannot_be_restored_replaces_neither_log_nor_snapshot, 0, 2)
{
    begin();
    fill_log();
    struct storage_status before = status_of(cluster, leader).storage;
    fault_everywhere((struct cluster_fault){.call = CALL_RESTORE, .how = _i == 0 ? CLUSTER_FAILS : CLUSTER_CRASHES});
    fill_log();
    ck_assert_uint_ne(before.snapshot, 0);
    ck_assert_uint_eq(snapshot_of(leader), before.snapshot);
    ck_assert_uint_eq(status_of(cluster, leader).storage.base, before.base);
    expect_words(warnings_of(leader), "the newest snapshot is not used, so the log grows: restore()");
    ck_assert_uint_eq(status_of(cluster, leader).counters.machine_faults, 0);

    fault_everywhere(no_fault);
    fill_log();
    fill_log();
    ck_assert_uint_gt(snapshot_of(leader), before.snapshot);
    ck_assert_str_eq(warnings_of(leader), "");
}

/* X1 */
TEST_LOOP(snapshot_that_contradicts_the_log_does_not_come_into_force, CLUSTER_FORGES_MEMBERS,
          CLUSTER_FORGES_LATER_INDEX + 1)
{
    struct cluster_fault forgery = {.call = CALL_SNAPSHOT, .how = (unsigned)_i};
    begin();
    expect_done(upgrade(CLUSTER_V2)); /* the log has a configuration now */
    fill_log();
    raft_index before = snapshot_of(leader);
    ck_assert_uint_eq(sum_of(rejected), 0);
    forgery.times = _i == CLUSTER_FORGES_LATER_INDEX;
    fault_everywhere(forgery);
    fill_log();
    if (_i == CLUSTER_FORGES_LATER_INDEX) {
        ck_assert_uint_eq(status_of(cluster, leader).counters.machine_faults, 1);
    } else {
        ck_assert_uint_eq(snapshot_of(leader), before);
        expect_words(warnings_of(leader), "its last log entry or its members differ from the log");
    }
    fault_everywhere(no_fault);
    fill_log();
    ck_assert_uint_gt(snapshot_of(leader), before);
    expect_healthy(CLUSTER_V2);
}

TEST_LOOP(snapshot_call_that_returns_an_error_is_a_warning, 0, 2)
{
    begin();
    fault_everywhere((struct cluster_fault){.call = CALL_SNAPSHOT, .how = CLUSTER_FAILS, .in_writer = _i});
    propose_many(cluster, leader, 200, 1);
    cluster_run(cluster, SECOND);
    expect_words(warnings_of(leader), _i ? "the log grows: snapshot_write() returned an error"
                                         : "the log grows: snapshot_begin() returned an error");
    fault_everywhere(no_fault);
    fill_log();
    ck_assert_str_eq(warnings_of(leader), "");
}

TEST(verifier_that_is_killed_causes_no_pause)
{
    begin_with((struct cluster_options){.nodes = 1});
    fault_everywhere((struct cluster_fault){.call = CALL_RESTORE, .how = CLUSTER_LOOPS, .times = 1});
    propose_many(cluster, leader, 200, 1);
    cluster_run(cluster, SECOND);
    cluster_machine_kill(cluster, leader);
    run_until(sum_of(rejected) == 1, SECOND);
    expect_words(warnings_of(leader), "the newest snapshot is not used");
    run_until(snapshot_of(leader) != 0, 5 * SECOND);
    ck_assert_str_eq(warnings_of(leader),
                     ""); /* after a snapshot with a pause, the machine would count as not frozen */
}

/* After two faults in hash(), a version continues without that function. */
static void lose_hash(void)
{
    fault_everywhere((struct cluster_fault){.call = CALL_HASH});
    propose_to(0);
    cluster_run(cluster, 5 * SECOND);
    for (unsigned i = 0; i < node_count; i++) ck_assert(!status_of(cluster, i).runner.has_state_hash);
}

static const struct cluster_options not_frozen = {.is_not_frozen = true, .writer_delay_ns = 5 * CLUSTER_MS};

TEST_LOOP(machine_that_forgets_to_freeze_gets_good_snapshots_with_a_pause, 0, 2)
{
    begin_with(not_frozen);
    if (_i == 1) lose_hash();
    propose_many(cluster, leader_of(cluster), 200, 1);
    if (_i == 0) expect_words(warnings_of(leader), "snapshot_begin() freezes the state");
    cluster_run(cluster, 3 * SECOND);
    for (unsigned i = 0; i < node_count; i++) ck_assert_uint_ne(snapshot_of(i), 0);
    power_cut_everywhere();
    expect_healthy(CLUSTER_V1);
}

TEST(machine_that_forgets_to_freeze_is_tried_with_its_stored_snapshot) /* U6 */
{
    begin_with(not_frozen);
    propose_many(cluster, leader, 200, 1);
    fault_everywhere((struct cluster_fault){.call = CALL_SNAPSHOT, .version = CLUSTER_V1, .how = CLUSTER_FAILS});
    upgrade_ask(CLUSTER_V2);
    run_until(node_machine_change_index(&cluster_node(cluster, leader)->apply) != 0, SECOND);
}

TEST(pause_that_expires_is_not_repeated_for_ever)
{
    begin_with((struct cluster_options){.nodes = 1, .writer_delay_ns = 31 * SECOND});
    lose_hash();
    propose_many(cluster, leader, 200, 1);
    cluster_run(cluster, 150 * SECOND);
    expect_words(warnings_of(leader), "hash() has failed, and the state machine wrote nothing");
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);
}

TEST(replica_that_differs_gives_up_its_evidence_if_the_snapshot_hangs) /* D2 */
{
    begin();
    cluster_machine_fault(
        cluster, follower,
        (struct cluster_fault){.call = CALL_SNAPSHOT, .how = CLUSTER_LOOPS, .in_writer = true, .times = 1});
    cluster_machine_skew(cluster, follower, 1);
    propose_to(0);
    run_until(status_of(cluster, follower).counters.state_transfers == 1, MINUTE);
}

static const struct cluster_fault forgets = {
    .call = CALL_SNAPSHOT, .how = CLUSTER_FORGETS, .in_writer = true, .version = CLUSTER_V1};

/* _i: 0 = no snapshot was due yet; 1 = one was rejected, and the machine is halted, so it writes none for the dry
 * run */
TEST_LOOP(upgrade_from_a_version_whose_snapshots_lose_state_is_refused, 0, 2) /* U6 */
{
    begin_with((struct cluster_options){.stops_on_fault = true});
    fault_everywhere(forgets);
    if (_i == 1) {
        propose_many(cluster, leader, 200, 1);
        cluster_run(cluster, SECOND);
        expect_words(warnings_of(leader), "lose state, so the log grows; start the nodes with a fixed build");
        fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .version = CLUSTER_V1});
        propose_to(CLUSTER_FAULTY);
        run_until(is_halted(leader), 5 * SECOND);
    }
    expect_refusal(upgrade(CLUSTER_V2), "cannot write its whole state");
    fault_everywhere((struct cluster_fault){
        .call = CALL_SNAPSHOT, .how = CLUSTER_FORGETS, .in_writer = true, .version = CLUSTER_V1_MENDED});
    for (unsigned i = 0; i < node_count; i++) restart_with(i, CLUSTER_V1_MENDED, true);
    expect_refusal(upgrade(CLUSTER_V2), "--substitute-for"); /* a substitute with the same fault does not help */
    fault_everywhere(no_fault);
    expect_done(upgrade(CLUSTER_V2));
    expect_healthy(CLUSTER_V2);
}

TEST(member_that_writes_later_needs_no_second_process)
{
    begin();
    cluster_pause(cluster, follower, true);
    propose_many(cluster, leader, 150, 10);
    cluster_pause(cluster, follower, false);
    cluster_run(cluster, SECOND);
    ck_assert_uint_ne(snapshot_of(follower), 0);
    ck_assert_uint_eq(restored(status_of(cluster, follower)), 0);
    ck_assert_uint_ge(sum_of(restored), 1);
    ck_assert_uint_eq(sum_of(rejected), 0);
}

TEST(member_that_writes_other_bytes_later_verifies_them_itself) /* N5 */
{
    begin();
    cluster_machine_fault(cluster, follower, forgets);
    cluster_pause(cluster, follower, true);
    propose_many(cluster, leader, 150, 10);
    cluster_pause(cluster, follower, false);
    cluster_run(cluster, SECOND);
    ck_assert_uint_ne(snapshot_of(leader), 0);
    ck_assert_uint_eq(snapshot_of(follower), 0);
    ck_assert_uint_ge(rejected(status_of(cluster, follower)), 1);
}

TEST(upgrade_to_a_version_that_cannot_read_its_own_snapshot_is_refused) /* U6 */
{
    begin();
    fault_everywhere((struct cluster_fault){
        .call = CALL_RESTORE, .how = CLUSTER_FAILS, .version = CLUSTER_V2, .spares_conversions = true});
    expect_refusal(upgrade(CLUSTER_V2), "the file cannot read its own snapshot");
    expect_healthy(CLUSTER_V1);
}

/* --- spooled snapshots --- */

TEST(spooled_snapshot_without_a_hash_needs_no_pause)
{
    begin_with((struct cluster_options){.nodes = 1, .spools_from = CLUSTER_V1});
    lose_hash();
    propose_many(cluster, leader, 200, 1);
    run_until(snapshot_of(leader) != 0, SECOND);
    ck_assert(!cluster_node(cluster, leader)->machine->child->channel.board->snapshot_pauses);
    power_cut_everywhere();
    expect_healthy(CLUSTER_V1);
}

TEST_LOOP(crash_or_hang_in_a_spooled_snapshot_costs_no_command, 0, 2)
{
    begin_with((struct cluster_options){.spools_from = CLUSTER_V1});
    fault_everywhere((struct cluster_fault){.call = CALL_SNAPSHOT, .how = _i == 0 ? CLUSTER_CRASHES : CLUSTER_LOOPS});
    for (unsigned i = 0; i < 3; i++) {
        propose_many(cluster, leader_of(cluster), 200, 1); /* a leader whose machine hangs may hand over */
        cluster_run(cluster, _i == 0 ? SECOND : 40 * SECOND);
    }
    expect_words(warnings_of(leader), "failed twice in a snapshot call");
    expect_healthy(CLUSTER_V1);
    for (uint32_t p = 0; p < cluster_proposal_count(cluster); p++)
        ck_assert_int_eq(outcome_of(p).state, PROPOSAL_APPLIED);
}

TEST(crash_in_a_spooled_snapshot_is_forgiven_after_a_good_snapshot)
{
    begin_with((struct cluster_options){.nodes = 1, .spools_from = CLUSTER_V1});
    for (unsigned i = 1; i <= 2; i++) {
        fault_everywhere((struct cluster_fault){.call = CALL_SNAPSHOT, .times = 1});
        fill_log();
        fill_log();
        ck_assert_uint_eq(status_of(cluster, leader).counters.machine_faults, i);
    }
    ck_assert_str_eq(warnings_of(leader), "");
}

TEST(time_of_spooling_counts_as_the_cost_of_a_snapshot)
{
    begin_with((struct cluster_options){
        .nodes = 1, .spools_from = CLUSTER_V1, .spool_ns = 2 * SECOND, .snapshot_work_ns = 5 * SECOND});
    propose_many(cluster, leader, 200, 1);
    run_until(snapshot_of(leader) != 0, MINUTE);
    /* A simulated host also starts the second process that much later. */
    ck_assert_uint_ge(node_snapshot_cost_ns(&cluster_node(cluster, leader)->apply), 2 * SECOND + 2 * SECOND);
}

TEST(version_that_spools_is_not_blamed_for_a_pause_that_its_predecessor_owes)
{
    begin_with((struct cluster_options){.nodes = 1, .spools_from = CLUSTER_V2});
    fault_everywhere((struct cluster_fault){.call = CALL_RESTORE, .how = CLUSTER_LOOPS, .times = 1});
    propose_many(cluster, leader, 200, 1);
    fault_everywhere((struct cluster_fault){.call = CALL_SNAPSHOT, .how = CLUSTER_FAILS, .times = 1});
    run_until(sum_of(rejected) == 1, MINUTE);
    cluster_run(cluster, SECOND);
    ck_assert(node_verification_needs_pause(&cluster_node(cluster, leader)->apply));
    expect_done(upgrade(CLUSTER_V2));
    fill_log();
    ck_assert_str_eq(warnings_of(leader), "");
    expect_done(upgrade(CLUSTER_V3));
    expect_healthy(CLUSTER_V3);
}

/* --- a command takes 10 ms, and has too few bytes to cause a snapshot --- */

static void begin_slowly(void)
{
    begin_with((struct cluster_options){
        .snapshot_work_ns = 5 * SECOND, .command_ns = 10 * CLUSTER_MS, .snapshot_after_bytes = 1 << 30});
}

static void work_for(uint64_t ns)
{
    for (uint64_t done_ns = 0; done_ns < ns; done_ns += 100 * CLUSTER_MS) {
        propose_many(cluster, leader, 10, 10);
        cluster_run(cluster, 100 * CLUSTER_MS);
    }
}

/* Propose a command that crashes every replica. Returns the simulated time until the next command is answered. */
static uint64_t pause_for_a_crash(void)
{
    uint64_t began_ns = cluster_wall_ns(cluster);
    fault_everywhere(apply_crashes);
    ck_assert_int_eq(outcome_of(propose_to(CLUSTER_FAULTY)).error, LOCKSTEP_ESKIPPED);
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);
    return cluster_wall_ns(cluster) - began_ns;
}

TEST_LOOP(snapshot_does_not_rest_beside_a_busy_machine_or_while_commands_wait, 0, 2)
{
    begin_with((struct cluster_options){.nodes = 1,
                                        .snapshot_work_ns = 5 * SECOND,
                                        .command_ns = 10 * CLUSTER_MS,
                                        .snapshot_after_bytes = 1 << 30,
                                        .writer_delay_ns = SECOND / 2});
    cluster_writer_works(cluster, leader, CLUSTER_MS, false);
    work_for(_i == 0 ? 7 * SECOND : 3 * SECOND);
    if (_i == 1) fault_everywhere(apply_crashes), propose_to(CLUSTER_FAULTY);
    run_until(snapshot_of(leader) != 0, MINUTE);
    ck_assert_uint_eq(cluster_writer_rested_ns(cluster, leader), 0);
}

TEST(snapshot_rests_beside_a_machine_that_works_a_third_of_the_time)
{
    /* The load must last long enough to outweigh the idle seconds of the bootstrap. */
    begin_with((struct cluster_options){.nodes = 1,
                                        .snapshot_work_ns = 10 * SECOND,
                                        .command_ns = 10 * CLUSTER_MS,
                                        .writer_delay_ns = SECOND / 2,
                                        .snapshot_after_bytes = 1 << 30});
    cluster_writer_works(cluster, leader, CLUSTER_MS, false);

    for (unsigned round = 0; snapshot_of(leader) == 0; round++) {
        ck_assert_uint_lt(round, 2000);
        propose_many(cluster, leader, 1, 1);
        cluster_run(cluster, 30 * CLUSTER_MS);
    }
    ck_assert_uint_gt(cluster_writer_rested_ns(cluster, leader), 0);
}

TEST(all_replicas_take_a_snapshot_at_the_leaders_marker)
{
    begin_slowly();
    work_for(4500 * CLUSTER_MS);
    ck_assert_uint_eq(snapshot_of(leader), 0);
    work_for(SECOND);
    ck_assert_uint_ne(snapshot_of(leader), 0);
    for (unsigned i = 0; i < node_count; i++) ck_assert_uint_eq(snapshot_of(i), snapshot_of(leader));
    raft_index last = status_of(cluster, leader).raft.commit;
    cluster_run(cluster, 8 * SECOND);
    ck_assert_uint_eq(status_of(cluster, leader).raft.commit, last);
}

TEST(replica_takes_a_snapshot_by_itself_when_the_marker_is_far_back_in_the_queue)
{
    begin_slowly();
    raft_index first = status_of(cluster, leader).raft.last_index;
    uint64_t end_ns = cluster_wall_ns(cluster) + 30 * SECOND;
    for (unsigned k = 0; k < 1500; k++) {
        cluster_propose(cluster, leader, false);
        if (k % 50 == 0) cluster_run(cluster, 5 * CLUSTER_MS);
    }
    while (snapshot_of(follower) == 0 && cluster_wall_ns(cluster) < end_ns) cluster_run(cluster, CLUSTER_MS);
    ck_assert_uint_ne(snapshot_of(follower), 0);
    ck_assert_uint_le(snapshot_of(follower), first + 12); /* an entry is half a second of work */
}

TEST(log_time_advances_while_the_machine_works_through_a_queue) /* M8 */
{
    begin_with((struct cluster_options){.nodes = 1, .command_ns = CLUSTER_MS / 10, .snapshot_after_bytes = KEEPS_LOG});
    propose_many(cluster, leader, 20000, 20); /* 2 s of work in 1 s */
    uint64_t before_ns = node_proposals_log_ns(&cluster_node(cluster, leader)->requests);
    propose_many(cluster, leader, 1000, 20);
    ck_assert(node_machine_is_late(&cluster_node(cluster, leader)->apply));
    ck_assert_uint_gt(node_proposals_log_ns(&cluster_node(cluster, leader)->requests), before_ns);
}

TEST(crashing_command_costs_one_replay_of_one_interval)
{
    begin_slowly();
    work_for(19 * SECOND);
    ck_assert_uint_lt(pause_for_a_crash(), 5 * SECOND);
}

TEST(second_crashing_query_costs_no_replay)
{
    const struct node_query query = {CLUSTER_FAULTY_QUERY};
    begin_slowly();
    work_for(4 * SECOND);
    cluster_machine_fault(cluster, leader, (struct cluster_fault){.call = CALL_QUERY, .times = 1});
    ck_assert_int_eq(answer_of(cluster_query_with(cluster, leader, &query, true)), LOCKSTEP_EMACHINE);
    raft_index commit = status_of(cluster, leader).raft.commit;
    run_until(snapshot_of(leader) != 0, 10 * SECOND);
    ck_assert_uint_eq(snapshot_of(leader), commit);
}

/* _i: 0 = the machine crashes; 1 = an allocation fails; 2 = the process is killed */
TEST_LOOP(short_replay_is_saved_before_the_suspect_only_after_a_lack_of_memory, 0, 3)
{
    const struct cluster_fault faults[] = {
        apply_crashes, {.call = CALL_APPLY, .how = CLUSTER_NO_MEMORY}, {.call = CALL_APPLY, .how = CLUSTER_IS_KILLED}};
    begin_slowly();
    work_for(100 * CLUSTER_MS);
    raft_index before = status_of(cluster, leader).raft.last_index;
    cluster_machine_fault(cluster, follower, faults[_i]);
    propose_to(CLUSTER_FAULTY);
    run_until(snapshot_of(follower) != 0, MINUTE); /* at the latest by a state transfer */
    ck_assert_uint_eq(snapshot_of(follower), _i == 0 ? before + 1 : before);
}

/* _i: 0 = the machine crashes; 1 = an allocation fails. The verifier hangs, so the wait is as long as it can be. */
TEST_LOOP(machine_waits_for_a_slow_verification_only_after_a_lack_of_memory, 0, 2)
{
    begin_with((struct cluster_options){.nodes = 1});
    fault_everywhere((struct cluster_fault){.call = CALL_RESTORE, .how = CLUSTER_LOOPS});
    fill_log();
    fault_everywhere(
        (struct cluster_fault){.call = CALL_APPLY, .how = _i == 0 ? CLUSTER_CRASHES : CLUSTER_NO_MEMORY, .times = 1});
    uint32_t command = propose_to(CLUSTER_FAULTY);
    cluster_run(cluster, 5 * SECOND);
    ck_assert_int_eq(status_of(cluster, leader).runner.started, _i == 0);
    cluster_run(cluster, MINUTE);
    ck_assert_int_eq(outcome_of(command).state, PROPOSAL_APPLIED);
}

TEST_LOOP(clean_stop_takes_a_snapshot_if_that_spares_a_replay, 0, 2)
{
    begin_slowly();
    work_for(_i == 0 ? 100 * CLUSTER_MS : 2 * SECOND);
    node_stop(cluster_node(cluster, leader));
    run_until(node_drained(cluster_node(cluster, leader)), SECOND);
    ck_assert_int_eq(snapshot_of(leader) != 0, _i);
}

TEST_LOOP(idle_replicas_take_a_snapshot_if_that_spares_a_replay, 0, 2)
{
    begin_slowly();
    work_for(_i == 0 ? 100 * CLUSTER_MS : 2 * SECOND);
    cluster_run(cluster, 4 * SECOND);
    ck_assert_uint_eq(snapshot_of(leader), 0);
    cluster_run(cluster, 2 * SECOND);
    raft_index commit = status_of(cluster, leader).raft.commit;
    for (unsigned i = 0; i < node_count; i++) ck_assert_uint_eq(snapshot_of(i), _i == 0 ? 0 : commit);
}
