/* SPDX-License-Identifier: Apache-2.0 */
/* test_versions.c - upgrades on whole simulated nodes. cluster_check() demands one version at each position. */
#include "server/node/layers.h"
#include "storage/snapshot/tables.h"
#include "storage/directory/boot.h"
#include "storage/directory/record_file.h"
#include "tests/unit/server/node/machines.h"

/* The stored file of a version at node i; NULL = the node has none. */
static uint8_t *file_at(unsigned i, enum cluster_version version)
{
    char name[96];
    uint64_t bytes;
    snprintf(name, sizeof name, VERSION_FOLDER "/%s.so", version_hex(&cluster_version_file(cluster, version)->id).text);
    return cluster_file(cluster, i, name, &bytes);
}

static struct machine_record record_at(unsigned i)
{
    struct node_machine_overview overview;
    ck_assert_int_eq(node_machine_overview(cluster_node(cluster, i), &overview), 0);
    return overview.record;
}

static const struct cluster_fault v2_does_not_start = {
    .call = CALL_RESTORE, .version = CLUSTER_V2, .spares_dry_runs = true};

TEST_FIXTURE(NULL, finish);

/* --- upgrades --- */

/* _i: bit 0 = a power cut, and not a kill; bit 1 = each start applies the whole log */
TEST_LOOP(refused_command_stays_refused_under_a_version_that_allows_it, 0, 4) /* U1 */
{
    begin_with((struct cluster_options){.snapshot_after_bytes = _i & 2 ? KEEPS_LOG : 0});
    uint32_t refused = cluster_propose_to(cluster, leader, CLUSTER_OVERDRAFT, session_open(), 1);
    ck_assert_int_eq(outcome_of(refused).code, 4);
    expect_done(upgrade(CLUSTER_V2));
    expect_words(result.text, "starts on n1, n2, n3 in");
    expect_words(result.text, "active from position 4 on");

    for (unsigned i = 0; i < 3; i++) (_i & 1 ? cluster_crash : cluster_kill)(cluster, i);
    for (unsigned i = 0; i < 3; i++) {
        cluster_machine_configure(cluster, i, CLUSTER_V2, false);
        start_node(i);
    }
    expect_healthy(CLUSTER_V2);
    ck_assert_int_eq(cluster_applied_by(cluster, follower, outcome_of(refused).position), CLUSTER_V1);
    ck_assert_int_eq(outcome_of(cluster_propose_again(cluster, refused, leader, true)).code, 4);
    ck_assert_int_eq(outcome_of(propose_to(CLUSTER_OVERDRAFT)).code, 0);
}

TEST_LOOP(upgrade_and_way_back_under_load_cost_no_command_and_raise_no_alarm, 1, 4)
{
    begin_with((struct cluster_options){.nodes = (unsigned)_i});
    for (unsigned back = 0; back < 2; back++) {
        struct node_machine_request request = upgrade_ask(back ? CLUSTER_V1 : CLUSTER_V2);
        propose_many(cluster, leader, 500, 2);
        expect_done(operate(leader, request));
        expect_healthy(back ? CLUSTER_V1 : CLUSTER_V2);
    }
    for (uint32_t p = 0; p < cluster_proposal_count(cluster); p++)
        ck_assert_int_eq(outcome_of(p).state, PROPOSAL_APPLIED);
    for (unsigned i = 0; i < node_count; i++) {
        ck_assert_uint_eq(status_of(cluster, i).counters.state_differs, 0);
        ck_assert_uint_eq(status_of(cluster, i).counters.machine_faults, 0);
    }
}

TEST(old_version_answers_local_queries_while_commands_wait_for_its_successor)
{
    begin();
    fault_everywhere(
        (struct cluster_fault){.call = CALL_RESTORE, .how = CLUSTER_LOOPS, .times = 1, .spares_dry_runs = true});
    upgrade_ask(CLUSTER_V2);
    cluster_run(cluster, 28 * SECOND);
    uint32_t command = propose_to(0), newest = cluster_query(cluster, leader, NODE_LINEARIZABLE, false);
    cluster_run(cluster, 100 * CLUSTER_MS);
    for (unsigned i = 0; i < 3; i++) ck_assert_int_eq(answer_of(cluster_query(cluster, i, NODE_LOCAL, false)), 0);
    ck_assert_int_eq(cluster_proposal(cluster, command)->state, PROPOSAL_WAITING);

    ck_assert_int_eq(outcome_of(command).state, PROPOSAL_APPLIED); /* the second start works */
    ck_assert_int_eq(answer_of(newest), 0);
    expect_healthy(CLUSTER_V2);
}

TEST(pause_above_the_limit_needs_confirmation)
{
    begin_with((struct cluster_options){.convert_ns = 2500 * CLUSTER_MS});
    struct node_machine_request request = request_for(leader, NODE_MACHINE_UPGRADE, CLUSTER_V2);
    request.pause_ms_max = 2000;
    expect_refusal(operate(leader, request), "pauses all commands for about 2.5 s");
    ck_assert(result.needs_confirmation);
    ck_assert_uint_eq(result.pause_ms, 2500);
    expect_healthy(CLUSTER_V1);

    request.ticket++;
    request.pause_ms_max = 0;
    expect_done(operate(leader, request));
    expect_words(result.text, "pauses commands for about 2.5 s");
    expect_healthy(CLUSTER_V2);
}

/* The cluster's snapshots are spooled, and each takes 3 s. */
static struct node_machine_request begin_with_slow_snapshots(uint32_t pause_ms_max)
{
    begin_with((struct cluster_options){.nodes = 1, .spools_from = CLUSTER_V1, .spool_ns = 3 * SECOND});
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);

    struct node_machine_request request = request_for(leader, NODE_MACHINE_UPGRADE, CLUSTER_V2);
    request.pause_ms_max = pause_ms_max;
    return request;
}

/* Returns the first result that is not a timeout. */
static int operate_patiently(struct node_machine_request request)
{
    int rc = LOCKSTEP_ETIMEDOUT;
    for (unsigned i = 0; i < 10 && rc == LOCKSTEP_ETIMEDOUT; i++) rc = operate(leader, request);
    return rc;
}

TEST(rollback_does_not_stop_for_its_pause_but_the_next_upgrade_does)
{
    begin_with((struct cluster_options){.nodes = 1, .convert_ns = 2500 * CLUSTER_MS});
    expect_done(operate_patiently(request_for(leader, NODE_MACHINE_UPGRADE, CLUSTER_V2)));

    struct node_machine_request request = request_for(leader, NODE_MACHINE_UPGRADE, CLUSTER_V1);
    request.pause_ms_max = 2000;
    expect_done(operate_patiently(request));
    expect_healthy(CLUSTER_V1);

    request = request_for(leader, NODE_MACHINE_UPGRADE, CLUSTER_V2);
    request.pause_ms_max = 2000;
    expect_refusal(operate_patiently(request), "pauses all commands");
}

TEST(dry_run_replays_the_log_instead_of_risking_a_pause_of_unknown_length)
{
    const struct node_machine_request request = begin_with_slow_snapshots(2000);

    expect_refusal(operate_patiently(request), "pauses all commands for about 3.0 s");
    ck_assert_uint_eq(cluster_node(cluster, leader)->machine->child->last_spool_ns, 0);
}

TEST(dry_run_that_would_pause_for_long_asks_first_and_then_pauses_once)
{
    struct node_machine_request request = begin_with_slow_snapshots(2000);
    propose_many(cluster, leader, 200, 1);
    run_until(node_snapshot_index(&cluster_node(cluster, leader)->apply) != 0, MINUTE);
    const uint64_t starts = status_of(cluster, leader).counters.machine_starts;

    expect_refusal(operate(leader, request), "twice: for about 3.0 s for the snapshot of its dry run");
    ck_assert(result.needs_confirmation && result.pause_ms != 0);
    ck_assert_uint_eq(status_of(cluster, leader).counters.machine_starts, starts);

    request.ticket++;
    request.pause_ms_max = 0;
    expect_done(operate_patiently(request));
    expect_words(result.text, "pauses commands for about 6.0 s");
}

TEST(upgrade_without_a_way_back_stops_only_a_request_that_asks_for_that)
{
    begin();
    struct node_machine_request request = request_for(leader, NODE_MACHINE_UPGRADE, CLUSTER_V2);
    request.stops_for_drawbacks = true;
    request.is_dry_run = true;
    expect_done(operate(leader, request));

    fault_everywhere((struct cluster_fault){.call = CALL_RESTORE, .how = CLUSTER_FAILS, .version = CLUSTER_V1});
    request.ticket++;
    request.is_dry_run = false;
    expect_refusal(operate(leader, request), "there is no way back, because a rollback to version 1 would fail");
    ck_assert(result.needs_confirmation && result.has_drawbacks && !result.has_risks);
    expect_healthy(CLUSTER_V1);

    request.ticket++;
    request.stops_for_drawbacks = false;
    expect_done(operate(leader, request));
    expect_words(result.text, "\nwarning: there is no way back");
    expect_healthy(CLUSTER_V2);
}

TEST(check_of_rows_shows_progress_and_is_neither_a_pause_nor_a_hang) /* BG5 */
{
    begin_with((struct cluster_options){.memtable_bytes = 1 << 20, .rows = 450});
    struct node_machine_request request = request_for(leader, NODE_MACHINE_UPGRADE, CLUSTER_V2);
    request.pause_ms_max = 2000;

    for (unsigned i = 0; i < 4; i++) {
        ck_assert_int_eq(operate(leader, request), LOCKSTEP_ETIMEDOUT);
        expect_words(result.text, " of 450 rows");
        ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);
    }

    expect_done(operate(leader, request));
    expect_words(result.text, "\nwarning: row 450 is odd");
    expect_healthy(CLUSTER_V2);
}

TEST(bad_row_rejects_the_upgrade_unless_a_forced_request_joins_it) /* BG5 */
{
    begin_with((struct cluster_options){.memtable_bytes = 1 << 20, .rows = 50, .bad_row = 30});
    expect_refusal(upgrade(CLUSTER_V2), "row 30 is odd");
    expect_healthy(CLUSTER_V1);

    struct node_machine_request request = upgrade_ask(CLUSTER_V2);
    cluster_run(cluster, SECOND);
    request.is_forced = true;
    expect_done(operate(leader, request));
    expect_healthy(CLUSTER_V2);
}

TEST(faulty_command_is_skipped_during_a_long_check_of_rows) /* U6 */
{
    begin_with((struct cluster_options){.memtable_bytes = 1 << 20, .rows = 100000});
    struct node_machine_request request = upgrade_ask(CLUSTER_V2);
    cluster_run(cluster, 3 * SECOND);

    fault_everywhere((struct cluster_fault){.call = CALL_APPLY});
    (void)propose_to(CLUSTER_FAULTY);
    run_until(record_at(leader).skipped_count == 1, 10 * SECOND);

    request.is_forced = true;
    expect_done(operate(leader, request));
    expect_healthy(CLUSTER_V2);
}

TEST(dry_run_that_fails_on_one_member_changes_nothing) /* U6 */
{
    static const struct {
        struct cluster_fault fault;
        enum cluster_version version;
        bool disk_is_full;
        const char *words;
    } rows[] = {
        {{.call = CALL_OPEN}, CLUSTER_V2, false, "open() ended with signal 11"},
        {{.call = CALL_RESTORE, .how = CLUSTER_FAILS}, CLUSTER_V2, false, "restore() returned -1"},
        {{.call = CALL_SNAPSHOT, .how = CLUSTER_FAILS},
         CLUSTER_V2,
         false,
         "has changed: the running version could not take a snapshot"},
        {{.call = CALL_NONE}, CLUSTER_V3, true, "space"},
    };
    begin();
    for (int row = 0; row < ROWS(rows); row++) {
        cluster_machine_fault(cluster, follower, rows[row].fault);
        cluster_files_full(cluster, follower, rows[row].disk_is_full);
        expect_refusal(upgrade(rows[row].version), rows[row].words);
        expect_healthy(CLUSTER_V1);
    }
    expect_refusal(store(follower, CLUSTER_V3), "cannot store the file");
    cluster_files_full(cluster, follower, false);
    expect_done(upgrade(CLUSTER_V3));
}

TEST(version_is_named_only_when_a_majority_has_stored_it) /* U2 */
{
    begin();
    upgrade_ask(CLUSTER_V2);
    run_until(status_of(cluster, leader).configuration_index != 0, SECOND);
    ck_assert(file_at(follower, CLUSTER_V2) != NULL || file_at(other, CLUSTER_V2) != NULL);
}

/* _i: 0 = the process crashes; 1 = the disk has no space for the file */
TEST_LOOP(replica_that_cannot_start_the_new_version_is_halted_until_it_can, 0, 2) /* U4 */
{
    begin();
    isolate(follower, true);
    expect_done(upgrade(CLUSTER_V2));
    cluster_machine_fault(cluster, follower, _i == 0 ? v2_does_not_start : no_fault);
    cluster_files_full(cluster, follower, _i == 1);
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);
    isolate(follower, false);
    cluster_run(cluster, 5 * SECOND);
    expect_words(warnings_of(follower), "is halted at entry");
    ck_assert_uint_le(cluster_applied_count(cluster, follower), 1);
    ck_assert_uint_eq(status_of(cluster, follower).raft.commit, status_of(cluster, leader).raft.commit);

    cluster_machine_fault(cluster, follower, no_fault);
    cluster_files_full(cluster, follower, false);
    expect_healthy(CLUSTER_V2);
}

TEST(leader_that_cannot_start_the_new_version_hands_over) /* U4, X4 */
{
    begin();
    cluster_machine_fault(cluster, leader, v2_does_not_start);
    struct node_machine_request request = upgrade_ask(CLUSTER_V2);
    run_until(leader_of(cluster) != leader, 3 * SECOND);
    ck_assert_int_eq(operate(leader, request), LOCKSTEP_ENOTLEADER);
    expect_done(operate(leader_of(cluster), request));
    cluster_machine_fault(cluster, leader, no_fault);
    expect_healthy(CLUSTER_V2);
}

TEST_LOOP(version_that_starts_nowhere_is_taken_back_at_the_same_position, 0, 2) /* X5 */
{
    begin_with((struct cluster_options){.snapshot_after_bytes = _i ? KEEPS_LOG : 0});
    fault_everywhere(v2_does_not_start);
    struct node_machine_request request = upgrade_ask(CLUSTER_V2);
    propose_many(cluster, leader, 100, 1);
    expect_refusal(operate(leader, request),
                   "started on no member, so witness 1 remains active: restore() ended with signal 11");
    expect_healthy(CLUSTER_V1);
    fault_everywhere(no_fault);
    power_cut_everywhere();
    expect_healthy(CLUSTER_V1);
    for (log_position position = 1; position <= cluster_applied_count(cluster, 0); position++)
        ck_assert_int_eq(cluster_applied_by(cluster, 0, position), CLUSTER_V1);
}

TEST(upgrade_does_not_wait_for_a_member_that_reports_but_hears_nothing) /* U6 */
{
    begin();
    sim_net_partition(cluster_net(cluster), leader, follower, true);
    expect_done(upgrade(CLUSTER_V2));
    isolate(follower, false);
    expect_healthy(CLUSTER_V2);
}

TEST(dry_run_that_begins_late_on_the_other_members_can_still_fail) /* U6 */
{
    begin();
    for (unsigned i = 0; i < node_count; i++) cluster_election_timeout(cluster, i, 10 * SECOND);
    power_cut_everywhere();
    ck_assert_int_ge(cluster_run_until_writable(cluster, MINUTE), 0);
    expect_healthy(CLUSTER_V1);
    leader = leader_of(cluster);
    for (unsigned i = 0; i < node_count; i++) {
        if (i == leader) continue;
        cluster_machine_fault(cluster, i, (struct cluster_fault){.call = CALL_OPEN, .version = CLUSTER_V2});
        cluster_pause(cluster, i, true);
    }
    struct node_machine_request request = upgrade_ask(CLUSTER_V2);
    cluster_run(cluster, 6 * SECOND);
    for (unsigned i = 0; i < node_count; i++) cluster_pause(cluster, i, false);
    expect_refusal(operate(leader, request), "the dry run failed on");
}

TEST(version_that_starts_nowhere_is_taken_back_also_after_a_later_skip) /* X5 */
{
    begin();
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS});
    for (unsigned i = 0; i < node_count; i++) expect_done(store(i, CLUSTER_V2));
    upgrade_ask(CLUSTER_V2);
    /* The command comes after the dry runs, which need a running machine, and before the machine change. */
    for (unsigned i = 0; i < node_count; i++)
        run_until(node_dry_run_report(&cluster_node(cluster, i)->apply)->state == DRY_RUN_PASSED, SECOND);
    uint32_t faulty = propose_to(CLUSTER_FAULTY);
    run_until(record_at(leader).active_index != 0, SECOND);
    cluster_run(cluster, 45 * SECOND); /* the second try hangs */
    /* The dry run at the command fails, too, so the command is left to the skip. */
    fault_everywhere((struct cluster_fault){.call = CALL_OPEN, .version = CLUSTER_V2});
    cluster_run(cluster, 20 * SECOND);
    ck_assert_int_eq(outcome_of(faulty).error, LOCKSTEP_ESKIPPED);
    expect_healthy(CLUSTER_V1);
}

/* _i: the leader dies 0 = in the dry run; when the machine change is 1 = appended, 2 = at a follower, 3 = committed */
TEST_LOOP(upgrade_can_be_repeated_whenever_the_leader_dies, 0, 4) /* U1 */
{
    begin();
    upgrade_ask(CLUSTER_V2);
    cluster_run(cluster, CLUSTER_MS / 4);
    run_until(_i < 1 || status_of(cluster, leader).configuration_index != 0, SECOND);
    run_until(_i < 2 || status_of(cluster, follower).configuration_index != 0, SECOND);
    run_until(_i < 3 || record_at(leader).active_index != 0, SECOND);
    isolate(leader, true);
    cluster_propose(cluster, leader, false);
    cluster_run(cluster, CLUSTER_MS);
    cluster_crash(cluster, leader);
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);

    expect_done(upgrade(CLUSTER_V2));
    expect_done(upgrade(CLUSTER_V2));
    isolate(leader, false);
    start_node(leader);
    expect_healthy(CLUSTER_V2);
    ck_assert_uint_eq(record_at(leader).newest.previous, 0); /* the log has a single machine change */
}

TEST(shard_is_upgraded_without_the_callers_knowledge_only_if_halted_and_that_is_no_success)
{
    begin_with((struct cluster_options){.stops_on_fault = true});
    cluster_node(cluster, leader)->apply.machine->is_shard = true;
    expect_refusal(upgrade(CLUSTER_V2), "has not named the other shards");
    expect_healthy(CLUSTER_V1);

    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .version = CLUSTER_V1});
    propose_to(CLUSTER_FAULTY);
    run_until(is_halted(leader), SECOND);
    expect_refusal(upgrade(CLUSTER_V2), "in this shard only");
    expect_healthy(CLUSTER_V2);
}

TEST(of_two_upgrades_at_once_the_first_wins) /* U1 */
{
    begin();
    struct node_machine_request second = request_for(leader, NODE_MACHINE_UPGRADE, CLUSTER_V3);
    struct node_machine_request first = upgrade_ask(CLUSTER_V2);
    expect_refusal(operate(leader, second), "is in progress");
    expect_done(operate(leader, first));
    expect_healthy(CLUSTER_V2);
}

/* --- files --- */

/* _i: 1 = the other members have deleted version 2 meanwhile */
TEST_LOOP(node_that_missed_several_upgrades_fetches_the_files_or_else_a_state, 0, 2)
{
    begin();
    cluster_crash(cluster, follower);
    expect_done(upgrade(CLUSTER_V2));
    log_position position = outcome_of(propose_to(0)).position;
    expect_done(upgrade(CLUSTER_V1));
    expect_done(upgrade(CLUSTER_V3));
    cluster_run(cluster, SECOND);
    sleep_through(_i ? HOUR : 0);
    start_node(follower);
    expect_healthy(CLUSTER_V3);
    ck_assert_int_eq(cluster_applied_by(cluster, follower, position), CLUSTER_V2);
    ck_assert_int_eq(file_at(follower, CLUSTER_V2) == NULL, _i);
    ck_assert_int_eq((int)status_of(cluster, follower).counters.state_transfers, _i);
}

TEST(way_back_fetches_a_previous_file_that_is_corrupt)
{
    begin();
    expect_done(upgrade(CLUSTER_V2));
    expect_done(upgrade(CLUSTER_V3));
    file_at(leader, CLUSTER_V2)[0] ^= 1;
    expect_done(upgrade(CLUSTER_V2));
    expect_healthy(CLUSTER_V2);
}

TEST(way_back_asks_the_caller_for_a_previous_file_that_no_member_has)
{
    begin_with((struct cluster_options){.nodes = 1});
    expect_done(upgrade(CLUSTER_V2));
    expect_done(upgrade(CLUSTER_V3));
    file_at(leader, CLUSTER_V2)[0] ^= 1;

    const struct node_machine_request request = request_for(leader, NODE_MACHINE_UPGRADE, CLUSTER_V2);
    ck_assert_int_eq(operate(leader, request), LOCKSTEP_ENOTFOUND);
    expect_done(store(leader, CLUSTER_V2));
    expect_done(operate(leader, request));
    expect_healthy(CLUSTER_V2);
}

TEST(previous_file_outlives_the_members_that_ran_it) /* U2 */
{
    begin();
    expect_done(upgrade(CLUSTER_V2));
    expect_done(upgrade(CLUSTER_V3));
    fill_log();

    for (unsigned i = 0; i < 3; i++) {
        cluster_kill(cluster, i);
        cluster_wipe(cluster, i);
        start_node(i);
        cluster_run(cluster, 3 * SECOND);

        const int change = cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_REPLACE, i, 20 * SECOND);
        ck_assert_int_eq(cluster_change_wait(cluster, change, 20 * SECOND), 0);
        expect_healthy(CLUSTER_V3);
    }

    const struct node_machine_request by_hash = {
        .action = NODE_MACHINE_UPGRADE, .id = cluster_version_file(cluster, CLUSTER_V2)->id, .ticket = UINT64_MAX};
    expect_done(operate(leader_of(cluster), by_hash));
    expect_healthy(CLUSTER_V2);
}

TEST_LOOP(file_is_deleted_after_an_hour_unless_a_start_needs_it, 0, 2) /* U2 */
{
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = _i ? KEEPS_LOG : 0});
    expect_done(upgrade(CLUSTER_V2));
    expect_done(upgrade(CLUSTER_V1_MENDED));
    expect_done(upgrade(CLUSTER_V3));
    sleep_through(59 * MINUTE);
    ck_assert_ptr_nonnull(file_at(0, CLUSTER_V2));
    sleep_through(MINUTE);
    ck_assert_int_eq(file_at(0, CLUSTER_V2) != NULL, _i);
    ck_assert_ptr_nonnull(file_at(0, CLUSTER_V1_MENDED)); /* the way back */
    power_cut_everywhere();
    expect_healthy(CLUSTER_V3);
}

TEST_LOOP(upgrades_of_an_idle_cluster_wait_for_no_timer, 1, 6)
{
    begin_with((struct cluster_options){.nodes = (unsigned)_i});
    const enum cluster_version versions[] = {CLUSTER_V2, CLUSTER_V3, CLUSTER_V2};
    for (size_t i = 0; i < sizeof versions / sizeof versions[0]; i++) {
        const struct node_machine_request request = upgrade_ask(versions[i]);
        cluster_run(cluster, 50 * CLUSTER_MS);

        node_machine_request(cluster_node(cluster, leader), &request, &result);
        ck_assert_msg(result.done, "upgrade %zu: %s", i, result.text);
    }
}

TEST(least_recently_used_files_make_space_for_any_number_of_new_ones) /* U2 */
{
    begin_with((struct cluster_options){.nodes = 1});
    expect_done(upgrade(CLUSTER_V2));
    expect_done(store(0, CLUSTER_V1_MENDED));

    for (uint8_t n = 0; n < VERSION_FILES_MAX; n++) {
        if (n == VERSION_FILES_MAX - 10) expect_done(store(0, CLUSTER_V3));
        expect_done(operate(0, (struct node_machine_request){.action = NODE_MACHINE_STORE,
                                                             .client = "",
                                                             .id = version_id_of(&n, 1),
                                                             .total_bytes = 1,
                                                             .chunk = &n,
                                                             .chunk_bytes = 1}));
    }

    ck_assert_ptr_null(file_at(0, CLUSTER_V1_MENDED));
    ck_assert_ptr_nonnull(file_at(0, CLUSTER_V3));
    power_cut_everywhere();
    expect_healthy(CLUSTER_V2);
}

TEST(snapshot_of_a_new_version_replaces_the_log_only_after_that_version_has_read_it)
{
    begin();
    raft_index last = status_of(cluster, follower).raft.last_index;
    cluster_kill(cluster, follower);
    expect_done(upgrade(CLUSTER_V2));
    fill_log();
    cluster_machine_fault(cluster, follower, v2_does_not_start);
    start_node(follower);
    cluster_run(cluster, 3 * SECOND);
    ck_assert_ptr_nonnull(file_at(follower, CLUSTER_V2));
    ck_assert_uint_eq(status_of(cluster, follower).raft.last_index, last);
    ck_assert_uint_eq(status_of(cluster, follower).storage.snapshot, 0);

    cluster_machine_fault(cluster, follower, no_fault);
    expect_healthy(CLUSTER_V2);
    ck_assert_uint_eq(status_of(cluster, follower).storage.installs, 1);
}

TEST(files_that_may_not_travel_are_stored_by_the_operator) /* U8 */
{
    begin_with((struct cluster_options){.files_stay = true});
    cluster_crash(cluster, other);
    cluster_run(cluster, 3 * SECOND);
    expect_refusal(upgrade(CLUSTER_V2), "run `lockstep machine store FILE`");
    expect_done(store(follower, CLUSTER_V2));
    expect_done(upgrade(CLUSTER_V2));

    start_node(other);
    cluster_run(cluster, 10 * SECOND);
    expect_words(warnings_of(other), "run `lockstep machine store FILE`");
    ck_assert_ptr_null(file_at(other, CLUSTER_V2));
    expect_done(store(other, CLUSTER_V2));
    run_until(!is_halted(other), SECOND);
    expect_healthy(CLUSTER_V2);
}

/* _i: which other member's copy is corrupt, too */
TEST_LOOP(corrupt_file_is_replaced_by_an_intact_copy, 0, 2)
{
    begin();
    expect_done(upgrade(CLUSTER_V2));
    expect_healthy(CLUSTER_V2);
    file_at(follower, CLUSTER_V2)[0] = file_at(_i ? other : leader, CLUSTER_V2)[0] = 0;
    restart_with(follower, CLUSTER_V1, false);
    expect_healthy(CLUSTER_V2);
    ck_assert_uint_ne(file_at(follower, CLUSTER_V2)[0], 0);
}

TEST(upgrade_does_not_fail_because_a_disk_was_full_earlier)
{
    begin();
    const struct version_file *file = cluster_version_file(cluster, CLUSTER_V2);
    const struct node_machine_request request = {.action = NODE_MACHINE_STORE,
                                                 .id = file->id,
                                                 .chunk = file->bytes,
                                                 .chunk_bytes = file->count,
                                                 .total_bytes = file->count};
    cluster_files_full(cluster, follower, true);
    node_machine_request(cluster_node(cluster, follower), &request, &result); /* nobody asks for the result */
    cluster_run(cluster, SECOND);
    cluster_files_full(cluster, follower, false);
    cluster_run(cluster, 5 * SECOND);
    expect_done(upgrade(CLUSTER_V2));
}

/* --- the configured file --- */

static int upgrade_to_configured(void)
{
    static uint64_t ticket = UINT32_MAX;
    return operate(leader_of(cluster),
                   (struct node_machine_request){.action = NODE_MACHINE_CONFIGURED, .ticket = ++ticket});
}

TEST(configured_file_is_not_advised_after_an_upgrade_has_replaced_it) /* U1 */
{
    begin();
    expect_done(upgrade(CLUSTER_V2));
    expect_healthy(CLUSTER_V2);
    restart_with(0, CLUSTER_V1, false);
    expect_healthy(CLUSTER_V2);
    for (unsigned i = 0; i < 3; i++) ck_assert(!status_of(cluster, i).may_upgrade);
    expect_done(upgrade(CLUSTER_V3));
    expect_healthy(CLUSTER_V3);
    ck_assert(!status_of(cluster, 1).may_upgrade);
}

TEST(configured_file_becomes_active_on_request_when_all_members_have_it) /* U1 */
{
    begin_with((struct cluster_options){.files_stay = true});
    ck_assert(!status_of(cluster, 0).may_upgrade);
    for (unsigned i = 0; i < 2; i++) {
        restart_with(i, CLUSTER_V2, false);
        expect_healthy(CLUSTER_V1);
    }
    ck_assert(!status_of(cluster, 0).may_upgrade);
    expect_refusal(upgrade_to_configured(), "does not report the configured file");
    cluster_kill(cluster, 2);
    cluster_run(cluster, 5 * SECOND);
    expect_refusal(upgrade_to_configured(), "n3 does not report the configured file");
    cluster_machine_configure(cluster, 2, CLUSTER_V2, false);
    start_node(2);
    sleep_through(2 * MINUTE);
    expect_healthy(CLUSTER_V1);
    for (unsigned i = 0; i < 3; i++) ck_assert(status_of(cluster, i).may_upgrade);

    expect_done(upgrade_to_configured());
    expect_healthy(CLUSTER_V2);
    ck_assert(!status_of(cluster, 0).may_upgrade);
    cluster_kill(cluster, leader_of(cluster));
    cluster_run(cluster, 5 * SECOND);
    expect_done(upgrade_to_configured());
    expect_words(result.text, "is already active");
}

TEST(new_member_needs_only_the_configured_file_after_an_upgrade_to_it)
{
    begin_with((struct cluster_options){.files_stay = true});
    for (unsigned i = 0; i < 3; i++) restart_with(i, CLUSTER_V2, false);
    expect_done(upgrade_to_configured());
    follower = (leader_of(cluster) + 1) % 3;
    cluster_kill(cluster, follower);
    cluster_wipe(cluster, follower);
    start_node(follower);
    cluster_run(cluster, 2 * SECOND);
    int change = cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_REPLACE, follower, 20 * SECOND);
    ck_assert_int_eq(cluster_change_wait(cluster, change, 20 * SECOND), 0);
    expect_healthy(CLUSTER_V2);
}

TEST(withdrawn_version_does_not_come_back_with_a_restart_and_is_no_problem) /* U1 */
{
    begin();
    expect_done(upgrade(CLUSTER_V2));
    expect_done(upgrade(CLUSTER_V1));
    for (unsigned i = 0; i < 3; i++) restart_with(i, CLUSTER_V2, false);
    sleep_through(2 * MINUTE);
    expect_healthy(CLUSTER_V1);
    for (unsigned i = 0; i < 3; i++) ck_assert_str_eq(warnings_of(i), "");
}

/* _i: 0 = each member is restarted; 1 = each member is replaced */
TEST_LOOP(old_configured_file_does_not_come_back_after_an_upgrade, 0, 2) /* U1 */
{
    begin();
    expect_done(upgrade(CLUSTER_V2));
    for (unsigned i = 0; i < 3; i++) {
        cluster_crash(cluster, i);
        if (_i) cluster_wipe(cluster, i);
        start_node(i);
        cluster_run(cluster, 2 * SECOND);
        if (_i) {
            int change = cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_REPLACE, i, 20 * SECOND);
            ck_assert_int_eq(cluster_change_wait(cluster, change, 20 * SECOND), 0);
        }
        cluster_run(cluster, 2 * SECOND);
        expect_healthy(CLUSTER_V2);
    }
}

TEST(dry_run_fails_if_the_running_version_crashes_in_its_snapshot) /* U6 */
{
    begin();
    fault_everywhere((struct cluster_fault){.call = CALL_SNAPSHOT, .version = CLUSTER_V1, .in_writer = true});
    expect_refusal(upgrade(CLUSTER_V2), "nothing has changed");
    expect_healthy(CLUSTER_V1);
}

TEST(dry_run_fails_if_the_running_version_hangs_in_its_snapshot) /* U6 */
{
    begin();
    fault_everywhere((struct cluster_fault){.call = CALL_SNAPSHOT, .how = CLUSTER_LOOPS, .in_writer = true});
    struct node_machine_request request = upgrade_ask(CLUSTER_V2);
    cluster_run(cluster, 30 * SECOND);
    expect_refusal(operate(leader, request), "writes nothing in snapshot_write()");
    ck_assert_uint_eq(status_of(cluster, leader).counters.machine_faults, 0);
}

TEST(configured_file_still_substitutes_when_it_has_become_active)
{
    begin_with((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG});
    fault_everywhere((struct cluster_fault){.call = CALL_OPEN, .version = CLUSTER_V1});
    for (unsigned i = 0; i < 3; i++) restart_with(i, CLUSTER_V1_MENDED, true);
    expect_done(upgrade(CLUSTER_V1_MENDED));
    power_cut_everywhere();
    expect_healthy(CLUSTER_V1);
}

TEST(configured_file_with_another_text_substitutes_for_nothing)
{
    begin();
    restart_with(follower, CLUSTER_V2, true);
    expect_healthy(CLUSTER_V1);
}

TEST(configured_file_substitutes_only_for_the_named_version)
{
    begin();
    expect_done(upgrade(CLUSTER_V2));
    expect_done(upgrade(CLUSTER_V1_MENDED));
    cluster_machine_fault(cluster, follower, (struct cluster_fault){.call = CALL_OPEN, .version = CLUSTER_V1});
    cluster_run(cluster, 2 * SECOND);
    restart_with(follower, CLUSTER_V1, true); /* has the active version's text, and would not start */
    expect_healthy(CLUSTER_V1);
    ck_assert_uint_eq(status_of(cluster, follower).counters.machine_faults, 0);
}

TEST(snapshot_waits_for_a_file_that_may_not_travel) /* U8 */
{
    begin_with((struct cluster_options){.files_stay = true});
    cluster_kill(cluster, follower);
    expect_done(store(other, CLUSTER_V2));
    expect_done(upgrade(CLUSTER_V2));
    fill_log();
    start_node(follower);
    cluster_run(cluster, 5 * SECOND);
    expect_words(warnings_of(follower), "run `lockstep machine store FILE`");
    ck_assert(!status_of(cluster, follower).ready);
    expect_done(store(follower, CLUSTER_V2));
    expect_healthy(CLUSTER_V2);
}

TEST(configured_file_substitutes_for_a_version_that_cannot_hand_its_state_over)
{
    begin();
    fault_everywhere((struct cluster_fault){.call = CALL_OPEN, .version = CLUSTER_V1});
    power_cut_everywhere();
    char flag[32];
    snprintf(flag, sizeof flag, "--substitute-for %.12s",
             version_hex(&cluster_version_file(cluster, CLUSTER_V1)->id).text);
    expect_refusal(upgrade(CLUSTER_V1_MENDED), flag);
    for (unsigned i = 0; i < 3; i++) restart_with(i, CLUSTER_V1_MENDED, true);
    expect_healthy(CLUSTER_V1);
    expect_done(upgrade_to_configured());
    expect_healthy(CLUSTER_V1);
    for (unsigned i = 0; i < 3; i++) restart_with(i, CLUSTER_V1_MENDED, false);
    expect_healthy(CLUSTER_V1);
}

/* --- format levels --- */

enum { NEXT_LEVEL = FORMAT_LEVEL + 1 }; /* of a build that exists only in tests */

static struct node_build build_of_level(uint32_t level)
{
    return (struct node_build){.levels = {FORMAT_LEVEL, level}};
}

static void restart_with_build(unsigned i, uint32_t format_level)
{
    cluster_build_install(cluster, i, build_of_level(format_level));
    restart_with(i, CLUSTER_V1, false);
    expect_healthy(CLUSTER_V1);
}

/* Every start that writes anything begins with the file `boot`. */
static void expect_start_refused(unsigned i, const char *words)
{
    uint8_t before[RECORD_FILE_PAGE_BYTES];
    uint64_t bytes;
    memcpy(before, cluster_file(cluster, i, "boot", &bytes), sizeof before);
    ck_assert(!cluster_start(cluster, i));
    expect_words(cluster_why(cluster), words);
    ck_assert_mem_eq(cluster_file(cluster, i, "boot", &bytes), before, sizeof before);
}

/* The level at which a node would write its next SSTable. */
static uint32_t sstable_level_of(unsigned i)
{
    struct storage *storage = cluster_node(cluster, i)->storage;
    struct sstable_target target;
    ck_assert_int_eq(storage_table_new(storage, &target), 0);

    storage_table_release(storage, target.id);
    return target.format_level;
}

TEST(level_is_raised_only_when_all_members_answer_and_read_it) /* U10 */
{
    const struct node_change_request add = {
        .kind = NODE_CHANGE_ADD, .name = "n4", .client = "n4:1", .peer = "3:2", .timeout_ns = SECOND};
    begin();
    for (unsigned i = 0; i < 3; i++) restart_with_build(i, NEXT_LEVEL);
    leader = leader_of(cluster);
    follower = (leader + 1) % 3;
    expect_words(warnings_of(leader), "run `lockstep cluster finalize-upgrade`");
    ck_assert_int_eq(operate(follower, (struct node_machine_request){.action = NODE_MACHINE_FINALIZE_UPGRADE}),
                     LOCKSTEP_ENOTLEADER);
    ck_assert_int_ge(cluster_change(cluster, leader, &add), 0);
    cluster_run(cluster, CLUSTER_MS);
    expect_refusal(raise_level(), "a change of members is in progress");
    isolate(follower, true);
    cluster_run(cluster, 4 * SECOND);
    expect_refusal(raise_level(), "does not answer");
    isolate(follower, false);
    restart_with_build(follower, FORMAT_LEVEL); /* the way back is still open */
    expect_refusal(raise_level(), "cannot read format level 801");
    restart_with_build(follower, NEXT_LEVEL);
    expect_done(operate(leader_of(cluster),
                        (struct node_machine_request){.action = NODE_MACHINE_FINALIZE_UPGRADE, .is_dry_run = true}));
    cluster_run(cluster, SECOND);
    ck_assert_uint_eq(status_of(cluster, follower).format_level, FORMAT_LEVEL);
    ck_assert_uint_eq(sstable_level_of(follower), FORMAT_LEVEL);

    expect_done(raise_level());
    ck_assert_str_eq(warnings_of(leader), "");
    ck_assert_uint_eq(sstable_level_of(leader), NEXT_LEVEL);
    expect_done(upgrade(CLUSTER_V2));
    fill_log();
    power_cut_everywhere();
    expect_healthy(CLUSTER_V2);
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(status_of(cluster, i).format_level, NEXT_LEVEL);
}

TEST(old_build_neither_starts_nor_joins_after_the_raise) /* U9 */
{
    begin();
    for (unsigned i = 0; i < 3; i++) restart_with_build(i, NEXT_LEVEL);
    expect_done(raise_level());
    expect_healthy(CLUSTER_V1);
    cluster_kill(cluster, follower);
    cluster_build_install(cluster, follower, build_of_level(FORMAT_LEVEL));
    expect_start_refused(follower, "needs a newer release (format level 801); use lockstep 0.8");

    cluster_wipe(cluster, follower);
    start_node(follower);
    cluster_run(cluster, 3 * SECOND);
    int change = cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_REPLACE, follower, 5 * SECOND);
    ck_assert_int_ne(cluster_change_wait(cluster, change, 20 * SECOND), 0);
    ck_assert(cluster_runs(cluster, follower) && !status_of(cluster, follower).operational);
}

TEST(leader_with_the_old_build_does_not_call_the_upgrade_finalized) /* U10 */
{
    begin();
    restart_with_build(follower, NEXT_LEVEL);
    restart_with_build(other, NEXT_LEVEL);
    ck_assert_uint_eq(leader_of(cluster), leader);
    expect_refusal(raise_level(), "runs a build that cannot read format level 801");
}

TEST(member_that_has_just_stopped_keeps_its_way_back) /* U10 */
{
    begin();
    for (unsigned i = 0; i < 3; i++) restart_with_build(i, NEXT_LEVEL);
    cluster_kill(cluster, (leader_of(cluster) + 1) % 3);
    cluster_run(cluster, 200 * CLUSTER_MS);
    expect_refusal(raise_level(), "does not answer");
}

TEST(file_boot_tells_of_a_raise_at_once) /* U9: `config check` reads only this file */
{
    struct boot boot;
    uint64_t bytes;
    begin();
    for (unsigned i = 0; i < 3; i++) restart_with_build(i, NEXT_LEVEL);
    expect_done(raise_level());
    cluster_run(cluster, SECOND);
    for (unsigned i = 0; i < 3; i++) {
        memcpy(&boot, cluster_file(cluster, i, "boot", &bytes), sizeof boot);
        ck_assert_uint_eq(boot.format_level, NEXT_LEVEL);
    }
}

TEST(build_that_has_dropped_the_level_neither_starts_nor_joins) /* U9 */
{
    begin();
    cluster_kill(cluster, follower);
    cluster_build_install(cluster, follower, (struct node_build){.levels = {900, 1000}});
    expect_start_refused(follower, "too old for this release (format level 800); use lockstep 0.9 first");
    cluster_wipe(cluster, follower);
    start_node(follower);
    cluster_run(cluster, 3 * SECOND);
    expect_words(status_of(cluster, leader).members[follower].note, "use lockstep 0.8 on both");
}

/* Bootstraps a cluster with the builds of the oldest level, and stops it. */
static void begin_at_oldest_level(void)
{
    cluster = cluster_open(&(struct cluster_options){.nodes = 3, .seed = unit_seed(400)});
    for (unsigned i = 0; i < 3; i++) {
        cluster_build_install(cluster, i, (struct node_build){.levels = {FORMAT_LEVEL_OLDEST, FORMAT_LEVEL_OLDEST}});
        ck_assert(cluster_start(cluster, i));
    }
    ck_assert_int_ge(cluster_run_until_writable(cluster, 10 * SECOND), 0);
    fill_log();
}

TEST(stopped_cluster_skips_a_release) /* U9 */
{
    begin_at_oldest_level();
    for (unsigned i = 0; i < 3; i++) cluster_build_install(cluster, i, (struct node_build){0});
    power_cut_everywhere();
    expect_healthy(CLUSTER_V1);
    ck_assert_uint_eq(status_of(cluster, 0).format_level, FORMAT_LEVEL_OLDEST);

    expect_done(raise_level());
    expect_healthy(CLUSTER_V1);
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(status_of(cluster, i).format_level, FORMAT_LEVEL);
}

TEST(running_cluster_passes_through_each_release_but_need_not_be_finalized) /* U9 */
{
    const struct node_build previous = {.levels = {FORMAT_LEVEL_OLDEST, FORMAT_LEVEL_MIN}};
    begin_at_oldest_level();
    leader = leader_of(cluster);
    follower = (leader + 1) % 3;

    cluster_kill(cluster, follower);
    cluster_build_install(cluster, follower, (struct node_build){0});
    ck_assert(cluster_start(cluster, follower));
    cluster_run(cluster, 3 * SECOND);
    expect_words(status_of(cluster, leader).members[follower].note, "use lockstep 0.7 on both");

    for (unsigned i = 0; i < 3; i++) {
        if (i == follower) continue;
        cluster_kill(cluster, i);
        cluster_build_install(cluster, i, previous);
        ck_assert(cluster_start(cluster, i));
    }
    expect_healthy(CLUSTER_V1);
}

TEST(empty_node_of_the_release_before_joins_during_an_upgrade) /* U9 */
{
    begin();
    for (unsigned i = 0; i < 3; i++) restart_with_build(i, NEXT_LEVEL);
    expect_done(raise_level());
    cluster_build_install(cluster, other, (struct node_build){.levels = {NEXT_LEVEL, NEXT_LEVEL + 1}});
    restart_with(other, CLUSTER_V1, false);
    cluster_kill(cluster, follower);
    cluster_wipe(cluster, follower);
    start_node(follower);
    cluster_run(cluster, 3 * SECOND);
    ck_assert_ptr_null(strstr(status_of(cluster, other).members[follower].note, "format levels"));
}

TEST(build_between_releases_refuses_other_commits_and_a_release_does_not) /* U13 */
{
    begin();
    cluster_build_install(cluster, follower, (struct node_build){.commit = "bbb", .needs_own_commit = true});
    restart_with(follower, CLUSTER_V1, false);
    ck_assert(!status_of(cluster, follower).ready);
    expect_words(status_of(cluster, leader).members[follower].note, "a development build of another commit");
    cluster_build_install(cluster, follower, (struct node_build){.commit = "bbb"});
    restart_with(follower, CLUSTER_V1, false);
    expect_healthy(CLUSTER_V1);
}

/* --- a start with another build --- */

static void start_with_commit(unsigned i, const char *commit)
{
    struct node_build build = {0};
    strcpy(build.commit, commit);
    cluster_build_install(cluster, i, build);
    start_node(i);
}

/* _i: the new build computes another result for a command that came while the node was down */
TEST_LOOP(new_build_is_ready_only_after_its_replica_has_agreed, 0, 2) /* U14 */
{
    bool was_ready = false;
    begin();
    cluster_kill(cluster, follower);
    propose_to(CLUSTER_CLOCK);
    cluster_run(cluster, SECOND);
    cluster_clock_set(cluster, _i == 1, true);
    start_with_commit(follower, "new");
    for (unsigned ms = 0; ms < 8000; ms += 5) { /* a busy cluster compares only its checkpoints */
        propose_to(0);
        cluster_run(cluster, 5 * CLUSTER_MS);
        was_ready |= status_of(cluster, follower).ready;
        if (status_of(cluster, follower).state_differs) expect_words(warnings_of(follower), "try the previous build");
    }
    ck_assert(was_ready == !_i);
    ck_assert(!status_of(cluster, follower).state_differs); /* a state transfer has repaired the replica */
    cluster_kill(cluster, follower);
    start_with_commit(follower, "");
    run_until(status_of(cluster, follower).ready, 5 * SECOND);
}

TEST(stall_does_not_make_a_new_build_ready) /* U14 */
{
    begin();
    cluster_kill(cluster, follower);
    propose_to(CLUSTER_CLOCK);
    cluster_run(cluster, SECOND);
    cluster_clock_set(cluster, 1, true);
    start_with_commit(follower, "new");
    cluster_run(cluster, 8 * SECOND);
    for (unsigned i = 0; i < 3; i++) cluster_pause(cluster, i, true);
    cluster_run(cluster, 4 * SECOND);
    cluster_pause(cluster, follower, false);
    for (unsigned us = 0; us < 10000; us += 10) {
        cluster_run(cluster, 10000);
        ck_assert(node_reports_await_agreement(&cluster_node(cluster, follower)->apply));
        ck_assert(!status_of(cluster, follower).ready);
    }
}

TEST(only_member_has_nobody_to_be_compared_with) /* U14: otherwise it would stop being ready when a member joins */
{
    begin_with((struct cluster_options){.nodes = 1});
    cluster_run(cluster, SECOND);
    cluster_kill(cluster, 0);
    start_with_commit(0, "new");
    cluster_run(cluster, 3 * SECOND);
    ck_assert(!node_build_is_new(&cluster_node(cluster, 0)->apply));
}

TEST(whole_cluster_starts_with_a_new_build_although_no_replica_agrees) /* U14 */
{
    begin_with((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG});
    propose_to(CLUSTER_CLOCK);
    cluster_run(cluster, SECOND);
    for (unsigned i = 0; i < 3; i++) cluster_kill(cluster, i);
    cluster_clock_set(cluster, 1, false);
    for (unsigned i = 0; i < 3; i++) start_with_commit(i, "new");
    for (unsigned i = 0; i < 3; i++) run_until(status_of(cluster, i).ready, 10 * SECOND);
}

TEST(operator_reads_why_restore_has_failed)
{
    begin();
    cluster_machine_fault(cluster, follower, (struct cluster_fault){.call = CALL_RESTORE, .how = CLUSTER_FAILS});
    expect_refusal(upgrade(CLUSTER_V2), "the field?cents is missing");
}
