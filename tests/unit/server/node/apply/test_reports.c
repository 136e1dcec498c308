/* SPDX-License-Identifier: Apache-2.0 */
/* test_reports.c - D1 to D8: members compare their hashes, and repair a replica that differs. The simulator checks
 * that equal replicas raise no alarm. */
#include "server/node/layers.h"
#include "storage/directory/record_file.h"
#include "tests/unit/server/node/machines.h"

static void expect_alarm_only(unsigned i, const char *words)
{
    expect_words(warnings_of(i), words);
    ck_assert(status_of(cluster, i).ready);
    ck_assert_uint_eq(status_of(cluster, i).counters.state_differs, 1);
}

static void make_differ(unsigned i)
{
    cluster_machine_skew(cluster, i, 1);
    propose_to(0);
    cluster_run(cluster, 4 * SECOND);
}

static void expect_repaired(unsigned odd, uint64_t state_transfers)
{
    expect_healthy(CLUSTER_V1);
    cluster_run(cluster, 3 * SECOND);
    for (unsigned i = 0; i < 3; i++) {
        ck_assert_str_eq(warnings_of(i), "");
        ck_assert_uint_eq(status_of(cluster, i).counters.state_transfers, i == odd ? state_transfers : 0);
    }
}

TEST_FIXTURE(NULL, finish);

/* _i: bit 0 = the replica follows; bit 1 = the cluster never rests. A full disk delays the repair. */
TEST_LOOP(replica_that_differs_from_the_majority_is_not_ready_within_seconds, 0, 4) /* D2 */
{
    begin();
    unsigned odd = _i & 1 ? follower : leader;
    cluster_files_full(cluster, odd, true);
    cluster_machine_skew(cluster, odd, 1);
    for (unsigned ms = 0; ms < 8000; ms += 5) {
        if (ms == 0 || _i & 2) propose_to(0);
        cluster_run(cluster, 5 * CLUSTER_MS);
        if (ms < 4000) continue;
        ck_assert(!status_of(cluster, odd).ready);
        expect_words(warnings_of(odd), "it rejects requests until a state transfer");
        expect_alarm_only(other, "a majority agrees with this node");
        ck_assert_uint_ne(leader_of(cluster), odd);
    }
    ck_assert_int_eq(answer_of(cluster_query(cluster, odd, NODE_LOCAL, false)), LOCKSTEP_EUNAVAILABLE);
    cluster_files_full(cluster, odd, false);
    expect_repaired(odd, 1);
}

TEST(leader_that_differs_hands_over_keeps_the_evidence_and_takes_a_state) /* D2 */
{
    char name[64];
    uint64_t bytes;
    begin();
    raft_index index = status_of(cluster, leader).raft.last_index + 1;
    make_differ(leader);
    ck_assert_uint_ne(leader_of(cluster), leader);
    expect_repaired(leader, 1);

    snprintf(name, sizeof name, "divergence-%" PRIu64 "/hashes.txt", index);
    const uint8_t *hashes = cluster_file(cluster, leader, name, &bytes);
    ck_assert_ptr_nonnull(hashes);
    for (unsigned i = 0; i < 3; i++) {
        snprintf(name, sizeof name, "member=n%u index=%" PRIu64 " state=", i + 1, index);
        ck_assert_ptr_nonnull(memmem(hashes, bytes, name, strlen(name)));
    }
    snprintf(name, sizeof name, "divergence-%" PRIu64 "/state", index);
    ck_assert_ptr_nonnull(cluster_file(cluster, leader, name, &bytes));
    ck_assert_uint_gt(bytes, 0);
}

TEST(only_the_newest_three_folders_of_evidence_stay) /* D2 */
{
    raft_index indexes[4];
    char name[64];
    uint64_t bytes;
    begin();
    for (unsigned k = 0; k < 4; k++) {
        indexes[k] = status_of(cluster, leader).raft.last_index + 1;
        make_differ(follower);
        expect_repaired(follower, 1);
        restart_with(follower, CLUSTER_V1, false); /* otherwise a second divergence is not repaired */
        expect_repaired(follower, 0);
    }
    for (unsigned k = 0; k < 8; k++) {
        snprintf(name, sizeof name, "divergence-%" PRIu64 "/%s", indexes[k / 2], k % 2 ? "state" : "hashes.txt");
        ck_assert_msg((cluster_file(cluster, follower, name, &bytes) != NULL) == (k >= 2), "%s", name);
    }
}

TEST(replica_that_differs_again_within_an_hour_stays_stopped)
{
    begin();
    make_differ(follower);
    expect_repaired(follower, 1);
    sleep_through(HOUR);
    make_differ(follower);
    expect_repaired(follower, 2);
    sleep_through(59 * MINUTE);
    make_differ(follower);
    sleep_through(HOUR);
    expect_words(warnings_of(follower), "again within an hour, so it stays stopped");
    ck_assert(!status_of(cluster, follower).ready);
    restart_with(follower, CLUSTER_V1, false);
    expect_repaired(follower, 1); /* D8 */
}

TEST(replica_that_differs_applies_the_log_again_if_snapshots_are_turned_off)
{
    begin_with((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG});
    make_differ(follower);
    ck_assert_uint_eq(status_of(cluster, follower).counters.state_differs, 1);
    expect_repaired(follower, 0);
}

TEST_LOOP(replicas_that_all_differ_warn_and_stay_ready, 2, 4) /* D2 */
{
    begin_with((struct cluster_options){.nodes = (unsigned)_i});
    for (unsigned i = 0; i < node_count; i++) cluster_machine_skew(cluster, i, i);
    make_differ(1);
    for (unsigned i = 0; i < node_count; i++) expect_alarm_only(i, "no majority agrees");
}

TEST(member_that_agreed_before_the_difference_began_makes_no_majority)
{
    begin();
    propose_to(0); /* a checkpoint at which all three agree */
    cluster_run(cluster, 2 * SECOND);
    cluster_crash(cluster, other);
    make_differ(follower);
    expect_alarm_only(leader, "no majority agrees");
    expect_alarm_only(follower, "no majority agrees");
}

TEST(majority_counts_also_if_it_reports_after_the_replica_that_differs_has_stopped) /* D2 */
{
    begin();
    sim_net_partition(cluster_net(cluster), other, leader, true);
    cluster_files_full(cluster, follower, true); /* delays the repair */
    make_differ(follower);
    for (unsigned i = 0; i < REPORT_HASHES; i++) { /* then the reports have no checkpoint in common */
        propose_to(0);
        cluster_run(cluster, 2 * SECOND);
    }
    expect_alarm_only(leader, "no majority agrees");
    sim_net_partition(cluster_net(cluster), other, leader, false);
    cluster_run(cluster, 4 * SECOND);
    expect_alarm_only(leader, "a majority agrees with this node");
}

TEST(machine_that_starts_after_the_last_checkpoint_is_compared_in_an_idle_cluster) /* D1 */
{
    begin();
    for (unsigned i = 0; i < 12; i++) {
        propose_to(0);
        cluster_run(cluster, SECOND);
    }
    propose_to(0);
    cluster_run(cluster, 50 * CLUSTER_MS);
    cluster_machine_kill(cluster,
                         follower); /* the next machine takes a snapshot, from which the third machine starts */
    cluster_run(cluster, 250 * CLUSTER_MS);
    cluster_machine_kill(cluster, follower);
    cluster_run(cluster, 50 * CLUSTER_MS);
    make_differ(follower);
    ck_assert_uint_eq(status_of(cluster, follower).counters.state_transfers, 1);
}

/* The member without a hash takes no snapshots either, so asking that member would cost 5 s. */
TEST_LOOP(state_comes_from_the_majority_and_not_from_a_member_without_a_hash, 0, 3)
{
    begin_with((struct cluster_options){.nodes = 5});
    unsigned odd = leader == 4 ? 3 : 4;
    for (unsigned i = 0; i < 2; i++) {
        cluster_machine_fault(cluster, (unsigned)_i,
                              (struct cluster_fault){.call = i == 0 ? CALL_HASH : CALL_SNAPSHOT});
        fill_log();
    }
    make_differ(odd);
    ck_assert_uint_eq(status_of(cluster, odd).counters.state_transfers, 1);
}

/* --- D2, D7: partial partitions --- */

static void cut_link(unsigned a, unsigned b)
{
    sim_net_partition(cluster_net(cluster), a, b, true);
    sim_net_partition(cluster_net(cluster), b, a, true);
}

/* Keep the cluster busy, so that only checkpoints can be compared. */
static void load_for(uint64_t ns, uint32_t meaning)
{
    for (uint64_t passed_ns = 0; passed_ns < ns; passed_ns += 50 * CLUSTER_MS) {
        propose_to(meaning);
        cluster_run(cluster, 50 * CLUSTER_MS);
    }
}

static void expect_serves_nothing(unsigned odd)
{
    struct backup_answer answer;
    for (unsigned i = 0; i < node_count; i++) ck_assert_int_eq(status_of(cluster, i).state_differs, i == odd);
    ck_assert(!status_of(cluster, odd).ready);
    ck_assert_int_eq(answer_of(cluster_query(cluster, odd, NODE_LOCAL, false)), LOCKSTEP_EUNAVAILABLE);
    ck_assert_int_eq(answer_of(cluster_query(cluster, odd, NODE_FOLLOWER, false)), LOCKSTEP_EUNAVAILABLE);
    ck_assert_uint_eq(node_watch_view(cluster_node(cluster, odd)).last, 0);

    struct backup_request request = {.part = BACKUP_HEAD, .cluster_id = node_cluster_id(cluster_node(cluster, odd))};
    ck_assert_int_eq(cluster_backup(cluster, odd, &request, &answer), LOCKSTEP_EUNAVAILABLE);
    request.part = BACKUP_SNAPSHOT;
    ck_assert_int_eq(cluster_backup(cluster, odd, &request, &answer), LOCKSTEP_EUNAVAILABLE);
}

/* _i: bit 0 = five nodes; bit 1 = under load; bit 2 = only a reply is wrong */
TEST_LOOP(follower_that_hears_only_the_leader_learns_that_it_is_outvoted, 0, 8)
{
    begin_with((struct cluster_options){.nodes = _i & 1 ? 5 : 3});
    for (unsigned i = 0; i < node_count; i++)
        if (i != leader && i != follower) cut_link(follower, i);
    cluster_files_full(cluster, follower, true); /* delays the repair */

    cluster_machine_skew(cluster, follower, _i & 4 ? 0 : 1);
    cluster_reply_skew(cluster, follower, _i & 4 ? 1 : 0);
    propose_to(CLUSTER_CLOCK);
    if (_i & 2)
        load_for(4 * SECOND, 0);
    else
        cluster_run(cluster, 4 * SECOND);

    expect_serves_nothing(follower);
    ck_assert_int_eq(cluster_transfer(cluster, leader, cluster_node(cluster, follower)->identity.name),
                     LOCKSTEP_EUNAVAILABLE);
    cluster_files_full(cluster, follower, false);
    expect_healthy(CLUSTER_V1);
}

TEST(majority_is_passed_on_by_a_member_that_does_not_hear_it_either)
{
    begin_with((struct cluster_options){.nodes = 5});
    for (unsigned k = 3; k < 5; k++) {
        cut_link(follower, (leader + k) % 5);
        cut_link(other, (leader + k) % 5);
    }
    cluster_files_full(cluster, follower, true);
    cluster_machine_skew(cluster, follower, 1);
    const raft_index index = status_of(cluster, leader).raft.last_index + 1;
    propose_to(0);
    run_until(status_of(cluster, follower).runner.applied_index >= index, SECOND);
    cut_link(follower, leader);

    cluster_run(cluster, 4 * SECOND);
    expect_serves_nothing(follower);
}

/* _i: the number of nodes is 3 or 5. The leader reaches a bare majority, so the other voters get no entries. */
TEST_LOOP(wrong_leader_that_is_partitioned_from_the_deciding_voters_is_outvoted, 0, 2) /* D7 */
{
    begin_with((struct cluster_options){.nodes = _i ? 5 : 3});
    for (unsigned k = node_count / 2 + 1; k < node_count; k++) cut_link(leader, (leader + k) % node_count);
    cluster_files_full(cluster, leader, true);
    make_differ(leader);

    cluster_run(cluster, 6 * SECOND);
    expect_serves_nothing(leader);
    ck_assert_uint_ne(leader_of(cluster), leader);
}

TEST(voter_that_returns_decides_a_dispute_by_the_log) /* D7 */
{
    begin();
    cluster_kill(cluster, other);
    make_differ(leader);
    const raft_index snapshot = status_of(cluster, follower).storage.snapshot;
    propose_many(cluster, leader, 300, 10); /* more than two snapshot intervals */
    ck_assert_uint_eq(status_of(cluster, follower).storage.snapshot, snapshot);

    start_node(other);
    cluster_run(cluster, 4 * SECOND);
    ck_assert_uint_eq(status_of(cluster, leader).counters.state_transfers, 1);
}

TEST(copy_of_a_disputed_snapshot_makes_no_majority) /* D7 */
{
    begin();
    cluster_kill(cluster, other);
    make_differ(follower);
    fill_log();
    fill_log();

    start_node(other);
    cluster_run(cluster, 6 * SECOND);
    ck_assert_uint_eq(status_of(cluster, other).storage.installs, 1);
    ck_assert_uint_eq(status_of(cluster, follower).counters.state_transfers, 0);
    expect_words(warnings_of(leader), "no majority agrees");
}

TEST(outvoted_leader_gives_no_snapshot_to_a_follower_that_needs_one) /* D2 */
{
    begin_with((struct cluster_options){.nodes = 5});
    cluster_kill(cluster, other);
    fill_log();
    cluster_files_full(cluster, follower, true);
    make_differ(follower);

    /* Of the three members that are left, only the outvoted one has the newest entry, so it must lead. */
    const unsigned halted = (leader + 3) % 5;
    cluster_kill(cluster, halted);
    cluster_machine_fault(cluster, halted, (struct cluster_fault){.call = CALL_RESTORE});
    outcome_of(propose_to(0));
    cluster_kill(cluster, leader);
    cluster_kill(cluster, (leader + 4) % 5);
    start_node(halted);
    start_node(other);

    cluster_run(cluster, 10 * SECOND);
    ck_assert_uint_eq(status_of(cluster, follower).raft.role, RAFT_LEADER);
    ck_assert_uint_eq(status_of(cluster, other).storage.installs, 0);
}

/* --- D8: restarts --- */

/* Node i is outvoted, and its full disk delays the repair. */
static void outvote(unsigned i)
{
    cluster_run(cluster, SECOND);
    cluster_files_full(cluster, i, true);
    make_differ(i);
    ck_assert(status_of(cluster, i).state_differs);
}

/* _i: 0 = the process is killed; 1 = the power fails */
TEST_LOOP(outvoted_replica_serves_nothing_after_restarts_until_its_state_transfer, 0, 2)
{
    begin();
    outvote(follower);
    isolate(follower, true);
    for (unsigned k = 0; k < 2; k++) {
        (_i == 0 ? cluster_kill : cluster_crash)(cluster, follower);
        cluster_files_full(cluster, follower, false);
        start_node(follower);
        ck_assert(status_of(cluster, follower).state_differs);
        cluster_run(cluster, 10 * SECOND);
        expect_serves_nothing(follower);
    }

    isolate(follower, false);
    expect_repaired(follower, 1);

    isolate(follower, true);
    cluster_crash(cluster, follower);
    start_node(follower);
    ck_assert(!status_of(cluster, follower).state_differs);
}

TEST(outvoted_replica_waits_for_members_that_start_slowly)
{
    begin();
    outvote(follower);
    cluster_machine_delay(cluster, leader, 15 * SECOND);
    cluster_machine_delay(cluster, other, 15 * SECOND);
    cluster_files_full(cluster, follower, false);
    power_cut_everywhere();

    cluster_run(cluster, 14 * SECOND);
    ck_assert(status_of(cluster, follower).state_differs);
    expect_repaired(follower, 1);
}

TEST(outvoted_replica_serves_after_recover)
{
    begin();
    outvote(follower);
    for (unsigned i = 0; i < 3; i++) cluster_kill(cluster, i);
    cluster_files_full(cluster, follower, false);

    ck_assert_int_eq(cluster_recover(cluster, follower), 0);
    start_node(follower);
    ck_assert(!status_of(cluster, follower).state_differs);
    run_until(status_of(cluster, follower).ready, 5 * SECOND);
}

/* Only changing majorities can outvote all members, so the test sets that result. _i: 1 = all nodes restart */
TEST_LOOP(restart_revives_a_cluster_whose_members_have_all_diverged, 0, 2)
{
    begin();
    for (unsigned i = 0; i < 3; i++)
        cluster_node(cluster, i)->apply.diverged_at = status_of(cluster, i).raft.last_index;
    cluster_run(cluster, 10 * SECOND);
    for (unsigned i = 0; i < 3; i++) ck_assert(status_of(cluster, i).state_differs);

    if (_i == 1)
        power_cut_everywhere();
    else
        restart_with(follower, CLUSTER_V1, false);
    expect_healthy(CLUSTER_V1);
}

/* --- replies that differ --- */

/* From now on, every replica has its own reply to a command for CLUSTER_CLOCK, like a reply with an address. */
static void make_replies_differ(void)
{
    for (unsigned i = 0; i < node_count; i++) cluster_reply_skew(cluster, i, i ^ leader_of(cluster));
}

/* _i: 1 = a member that has differed does not come back */
TEST_LOOP(alert_for_one_reply_names_its_command_and_clears, 0, 2)
{
    begin();
    make_replies_differ();
    cluster_run(cluster, 2 * SECOND);
    propose_to(CLUSTER_CLOCK);
    cluster_run(cluster, 3 * SECOND);
    for (unsigned i = 0; i < 3; i++) expect_alarm_only(i, "replies to commands 2 to 2 differ");
    if (_i == 1) cluster_kill(cluster, other);

    cluster_run(cluster, 10 * SECOND);
    ck_assert_str_eq(warnings_of(leader), "");
    ck_assert_str_eq(warnings_of(follower), "");
    if (_i == 0) expect_repaired(follower, 0);
}

/* _i: 1 = all replays have differed, too, so the replicas have abstained (D5) */
TEST_LOOP(wrong_state_is_repaired_while_replies_keep_differing, 0, 2)
{
    begin_with((struct cluster_options){.snapshot_after_bytes = 1 << 20});
    if (_i == 1) {
        load_for(SECOND, CLUSTER_CLOCK);
        cluster_run(cluster, SECOND);
        for (unsigned i = 0; i < 3; i++) {
            isolate(i, true);
            cluster_clock_set(cluster, i + 1, true);
            cluster_machine_kill(cluster, i);
            run_until(node_replay_abstains(&cluster_node(cluster, i)->apply) != 0, SECOND);
        }
        cluster_clock_set(cluster, 0, true);
        for (unsigned i = 0; i < 3; i++) isolate(i, false);
    }
    make_replies_differ();
    load_for(15 * SECOND, CLUSTER_CLOCK);

    cluster_machine_skew(cluster, follower, 1);
    load_for(4 * SECOND, CLUSTER_CLOCK);
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(status_of(cluster, i).counters.state_transfers, i == follower);
}

TEST(agreement_after_a_reset_does_not_outvote_a_member_that_is_still_before_it)
{
    begin();
    make_replies_differ();
    propose_to(CLUSTER_CLOCK);
    cluster_run(cluster, 8 * SECOND);
    cluster_machine_slow(cluster, follower, 4 * SECOND);
    for (unsigned i = 0; i < 3; i++) {
        propose_to(0);
        cluster_run(cluster, SECOND);
    }
    cluster_run(cluster, 12 * SECOND);
    cluster_machine_slow(cluster, follower, 0);
    expect_repaired(follower, 0);
}

/* --- D5: a replay that differs --- */

/* A command reads the clock in the middle of a second, so not at a checkpoint. Then the clock moves on. */
static void answer_by_the_clock(bool in_replies)
{
    outcome_of(propose_to(0));
    outcome_of(propose_to(CLUSTER_CLOCK));
    cluster_run(cluster, 3 * SECOND); /* a report goes out, and is compared at the receiver's next report */
    cluster_clock_set(cluster, 1, in_replies);
}

static void replay(unsigned i, bool restarts_node)
{
    if (restarts_node) {
        cluster_kill(cluster, i);
        start_node(i);
    } else {
        cluster_machine_kill(cluster, i);
    }
}

static bool replay_alarm(unsigned i)
{
    return strstr(warnings_of(i), "again, and got other answers or another state") != NULL;
}

/* Do the kernel's write-back of the file, because a node that fails here also loses its power. */
static void hashes_write_back(unsigned i)
{
    const struct node_options *options = &cluster_node(cluster, i)->options;
    const struct disk *disk = options->disk;
    char path[STORAGE_PATH_BYTES_MAX];
    struct disk_file *file = nullptr;

    ck_assert_int_eq(storage_path(path, options->data_directory, "hashes"), 0);
    ck_assert_int_eq(disk->open(disk->context, path, 0, &file), 0);
    ck_assert_int_eq(disk->flush(file, true), 0);
    ck_assert_int_eq(disk->flush_directory(disk->context, options->data_directory), 0);
    disk->close(file);
}

static void expect_substitute_stopped(void)
{
    cluster_machine_configure(cluster, leader, CLUSTER_V1_MENDED, true);
    start_node(leader);
    run_until(!cluster_runs(cluster, leader), MINUTE);
    expect_words(cluster_why(cluster), "the substitute computes other replies or another state");
}

/* A command hangs once, late in the replay, which leaves time for a snapshot.
 * _i: 0 = the replies differ; 1 = the state does; 2 = it is on disk */
TEST_LOOP(substitute_whose_replay_differs_ends_the_node_and_changes_nothing, 0, 3)
{
    begin_with((struct cluster_options){.nodes = 1, .memtable_bytes = _i == 2 ? 16 << 10 : 0});
    fault_everywhere((struct cluster_fault){.call = CALL_SNAPSHOT, .version = CLUSTER_V1});
    outcome_of(propose_to(CLUSTER_CLOCK));
    fill_log();
    outcome_of(propose_to(CLUSTER_FAULTY));
    cluster_run(cluster, 5 * SECOND);
    hashes_write_back(leader);
    cluster_kill(cluster, leader);

    cluster_clock_set(cluster, 1, _i == 0);
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS, .times = 1});
    expect_substitute_stopped();
    expect_substitute_stopped();

    /* The substitute has been corrected. */
    cluster_clock_set(cluster, 0, _i == 0);
    start_node(leader);
    cluster_run(cluster, 2 * SECOND);
    expect_healthy(CLUSTER_V1);
    ck_assert(!replay_alarm(leader));
}

TEST(substitute_is_also_compared_after_a_recovery)
{
    begin_with((struct cluster_options){.nodes = 1});
    answer_by_the_clock(false);
    cluster_kill(cluster, leader);
    ck_assert_int_eq(cluster_recover(cluster, leader), 0);

    expect_substitute_stopped();
}

TEST(substitute_answers_nothing_before_its_replay_is_compared)
{
    begin_with((struct cluster_options){.nodes = 1, .command_ns = 500 * CLUSTER_MS});
    answer_by_the_clock(false);
    cluster_kill(cluster, leader);
    cluster_machine_configure(cluster, leader, CLUSTER_V1_MENDED, true);
    start_node(leader);
    run_until(status_of(cluster, leader).runner.started, SECOND);

    const uint32_t query = cluster_query_with(cluster, leader, &(struct node_query){.consistency = NODE_LOCAL}, false);
    const uint32_t command = propose_to(0);
    run_until(!cluster_runs(cluster, leader), MINUTE);
    ck_assert_uint_eq(cluster_query_result(cluster, query)->iteration, 0);
    ck_assert_int_ne(cluster_proposal(cluster, command)->state, PROPOSAL_APPLIED);
}

/* _i: 0 = the machines restart; 1 = the nodes restart; 2 = the machines restart, and only the state differs */
TEST_LOOP(majority_whose_replay_differs_takes_the_state_of_the_member_that_has_not_restarted, 0, 3)
{
    begin();
    answer_by_the_clock(_i != 2);
    const struct runner_status first = status_of(cluster, other).runner;
    replay(leader, _i == 1);
    replay(follower, _i == 1);
    cluster_run(cluster, 8 * SECOND);
    for (unsigned i = 0; i < 3; i++) {
        const struct node_status status = status_of(cluster, i);
        ck_assert(status.runner.reply_hash.low == first.reply_hash.low);
        ck_assert(status.runner.state_hash.low == first.state_hash.low);
        ck_assert_uint_eq(status.counters.state_transfers, i != other);
        ck_assert_int_eq(replay_alarm(i), i != other);
    }
    expect_healthy(CLUSTER_V1);
}

/* _i: 0 = the machines restart; 1 = the nodes restart; 2 = a later command crashes the machines, and is skipped */
TEST_LOOP(replays_that_all_differ_alike_raise_a_lasting_alarm_and_go_on, 0, 3)
{
    begin();
    answer_by_the_clock(true);
    fault_everywhere(apply_crashes);
    for (unsigned i = 0; i < 3 && _i != 2; i++) replay(i, _i == 1);
    if (_i == 2) ck_assert_int_eq(outcome_of(propose_to(CLUSTER_FAULTY)).error, LOCKSTEP_ESKIPPED);
    cluster_run(cluster, MINUTE);
    for (unsigned i = 0; i < 3; i++) ck_assert(replay_alarm(i));
    expect_healthy(CLUSTER_V1);

    make_differ(follower); /* the replicas count for a majority again */
    ck_assert_uint_eq(status_of(cluster, follower).counters.state_transfers, 1);
}

/* _i: 0 = the leader has the state of the given answer; 1 = it cannot give that state, so the late member does */
TEST_LOOP(replica_that_has_copied_a_state_does_not_help_a_late_member_to_a_majority, 0, 2)
{
    begin();
    cluster_kill(cluster, other);
    answer_by_the_clock(true);
    const struct runner_status first = status_of(cluster, leader).runner;
    cluster_files_full(cluster, leader, _i == 1);
    replay(follower, true);
    run_until(replay_alarm(follower), SECOND);
    cluster_clock_set(cluster, 2, true);
    start_node(other);
    cluster_run(cluster, 9 * SECOND); /* until just before the reply hash is reset */
    ck_assert(!status_of(cluster, leader).state_differs);
    ck_assert(status_of(cluster, leader).runner.reply_hash.low == first.reply_hash.low);
    expect_words(warnings_of(leader), "no majority agrees");

    cluster_run(cluster, 11 * SECOND);
    ck_assert_uint_eq(status_of(cluster, follower).counters.state_transfers, 1);
    ck_assert(!status_of(cluster, leader).state_differs);
    ck_assert_uint_eq(status_of(cluster, leader).counters.state_transfers, 0);
}

TEST(state_transfer_does_not_end_an_abstention_while_states_differ)
{
    begin();
    cluster_kill(cluster, other);
    answer_by_the_clock(false);
    replay(follower, false);
    run_until(replay_alarm(follower), SECOND);

    /* The late member computes a third state, so any state that the follower copies would have two votes. */
    cluster_clock_set(cluster, 2, false);
    start_node(other);
    run_until(status_of(cluster, follower).counters.state_transfers == 1, MINUTE);
    cluster_run(cluster, 3 * SECOND);

    ck_assert(!status_of(cluster, leader).state_differs && !status_of(cluster, other).state_differs);
    ck_assert_uint_ne(node_replay_abstains(&cluster_node(cluster, follower)->apply), 0);
}

/* An unflushed write may survive by chance, so the power fails several times. */
TEST(abstention_survives_a_power_failure)
{
    begin();
    cluster_kill(cluster, other);
    make_differ(leader); /* agreement would end the abstention */
    cluster_run(cluster, 3 * SECOND);

    for (raft_index index = 1; index <= 12; index++) {
        node_replay_abstain(&cluster_node(cluster, follower)->apply, index);
        cluster_run(cluster, SECOND);
        cluster_crash(cluster, follower);
        start_node(follower);
        ck_assert_uint_eq(node_replay_abstains(&cluster_node(cluster, follower)->apply), index);
    }
}

TEST(node_exits_if_its_disk_fails_to_store_an_abstention) /* R8; seed 0xf0497490 */
{
    begin();
    cluster_kill(cluster, other);
    make_differ(leader); /* agreement would end the abstention */
    cluster_run(cluster, 3 * SECOND);

    cluster_disk_break(cluster, follower);
    node_replay_abstain(&cluster_node(cluster, follower)->apply, 1);
    cluster_run(cluster, SECOND);

    ck_assert(!cluster_runs(cluster, follower));
    ck_assert_ptr_nonnull(strstr(cluster_why(cluster), "the file 'hashes' could not be written or flushed"));
}

TEST(member_without_a_state_hash_does_not_give_replays_their_votes_back)
{
    begin();
    cluster_machine_fault(cluster, other, (struct cluster_fault){.call = CALL_HASH});
    for (unsigned k = 0; k < 3; k++) outcome_of(propose_to(0)), cluster_run(cluster, SECOND);
    expect_words(warnings_of(other), "failed twice in hash()");
    answer_by_the_clock(false);
    replay(leader, false);
    replay(follower, false);
    run_until(replay_alarm(leader) && replay_alarm(follower), 3 * SECOND);
    cluster_run(cluster, 5 * SECOND);
    ck_assert_uint_ne(node_replay_abstains(&cluster_node(cluster, leader)->apply), 0);
}

TEST(replicas_go_on_when_the_last_member_with_the_old_state_restarts)
{
    begin();
    answer_by_the_clock(true);
    cluster_files_full(cluster, other, true); /* so that this member cannot give its state */
    replay(leader, false);
    replay(follower, false);
    run_until(status_of(cluster, leader).state_differs && status_of(cluster, follower).state_differs, 3 * SECOND);
    replay(other, false);
    cluster_run(cluster, 8 * SECOND);
    cluster_files_full(cluster, other, false);
    expect_healthy(CLUSTER_V1);
}

TEST(replicas_go_on_when_the_last_member_with_the_old_state_reports_but_hears_nothing)
{
    begin();
    answer_by_the_clock(true);
    for (unsigned i = 0; i < 3; i++) sim_net_partition(cluster_net(cluster), i, other, true);
    replay(leader, false);
    replay(follower, false);
    run_until(status_of(cluster, leader).state_differs && status_of(cluster, follower).state_differs, 3 * SECOND);
    run_until(status_of(cluster, leader).ready && status_of(cluster, follower).ready, MINUTE);
    ck_assert_int_eq(outcome_of(propose_to(0)).error, 0);
}

/* The third member lags, so its newest hashes are those of checkpoints that the slow replays pass. */
TEST(replay_has_no_vote_before_it_is_compared)
{
    begin();
    answer_by_the_clock(true);
    cluster_machine_slow(cluster, other, 4 * SECOND);
    for (unsigned i = 0; i < 8; i++) {
        propose_to(0);
        cluster_run(cluster, SECOND);
    }
    cluster_machine_slow(cluster, leader, SECOND);
    cluster_machine_slow(cluster, follower, SECOND);
    replay(leader, false);
    replay(follower, false);
    for (unsigned i = 0; i < 100; i++) {
        cluster_run(cluster, 100 * CLUSTER_MS);
        ck_assert(!status_of(cluster, other).state_differs);
    }
}

TEST(hash_that_covers_an_address_stops_no_replica_after_a_replay) /* D2 */
{
    begin();
    for (unsigned i = 0; i < 3; i++) cluster_machine_skew(cluster, i, i + 1);
    make_differ(0);
    replay(follower, false);
    for (unsigned i = 0; i < 50; i++) {
        cluster_run(cluster, 100 * CLUSTER_MS);
        ck_assert(status_of(cluster, follower).ready);
    }
    ck_assert(replay_alarm(follower));
}
