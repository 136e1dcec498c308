/* SPDX-License-Identifier: Apache-2.0 */
/* Reports, may_fail, readiness, history and events of simulated clusters. */
#include "base/text.h"
#include "server/node/layers.h"
#include "tests/unit/server/node/overviews.h"

/* Whether some node answers a new command, after time for an election. */
static bool commands_go_on(void)
{
    cluster_run(cluster, 3 * SECOND);
    int now = cluster_run_until_writable(cluster, 3 * SECOND);
    return now >= 0 && outcome_of(cluster_propose(cluster, (unsigned)now, false)).state == PROPOSAL_APPLIED;
}

static const char *events_of(unsigned i)
{
    static char text[EVENT_LOG_MAX * OVERVIEW_TEXT_BYTES];
    const struct overview *o = view(i);
    text[0] = 0;
    for (uint32_t k = o->event_count; k-- > 0;) text_append(text, sizeof text, "%s\n", o->events[k].text);
    return text;
}

TEST_FIXTURE(NULL, finish);

TEST_LOOP(healthy_cluster_has_never_had_a_problem, 1, 6)
{
    static const char *const promises[] = {"",
                                           "It is the only voter",
                                           "If one voter fails",
                                           "Any 1 of the 3 nodes",
                                           "Any 1 of the 4 nodes",
                                           "Any 2 of the 5 nodes"};
    begin_with((struct cluster_options){.nodes = (unsigned)_i});
    trickle(5);
    for (unsigned i = 0; i < node_count; i++) {
        const struct overview *o = view(i);
        ck_assert_str_eq(o->headline, "Working normally");
        expect_words(o->sentence, promises[_i]);
        ck_assert(o->problem_count == 0 && o->self == i && o->leader == leader && o->leader_changes == 0);
        ck_assert_msg(o->event_count == 1, "%s", events_of(i)); /* the first leader */
    }
}

enum { NO_HARM, STOPPED, EMPTIED, FLUSH_HANGS, HEARS_NOBODY, IS_NOT_HEARD, MACHINES_WAIT, HARMS };

static void harm_follower(int harm)
{
    if (harm == STOPPED) cluster_pause(cluster, follower, true);
    if (harm == FLUSH_HANGS) cluster_disk_delay(cluster, follower, HOUR);
    if (harm == EMPTIED) {
        cluster_kill(cluster, follower);
        cluster_wipe(cluster, follower);
        start_node(follower);
    }
    for (unsigned i = 0; i < node_count; i++) {
        if (harm == HEARS_NOBODY) sim_net_partition(cluster_net(cluster), i, follower, true);
        if (harm == IS_NOT_HEARD) sim_net_partition(cluster_net(cluster), follower, i, true);
        if (harm != MACHINES_WAIT || i == leader || i == other) continue;
        cluster_machine_delay(cluster, i, HOUR);
        restart_with(i, CLUSTER_V1, false);
    }
}

TEST_LOOP(commands_go_on_without_may_fail_voters_and_not_without_one_more, 0, HARMS)
{
    begin_with((struct cluster_options){.nodes = 5});
    harm_follower(_i);
    trickle(6);
    const unsigned may_fail = view(other)->may_fail, victims[] = {leader, other, (other + 1) % 5};
    ck_assert_uint_eq(view(leader)->may_fail, may_fail);
    for (unsigned k = 0; k < may_fail; k++) cluster_crash(cluster, victims[k]);
    ck_assert(commands_go_on());
    ck_assert_uint_eq(view(victims[may_fail])->may_fail, 0);
    cluster_crash(cluster, victims[may_fail]);
    ck_assert(!commands_go_on());
    ck_assert_int_eq(view((other + 2) % 5)->level, LEVEL_BAD);
}

TEST(followers_that_do_not_hear_each_other_need_their_leader)
{
    begin();
    sim_net_partition(cluster_net(cluster), follower, other, true);
    trickle(6);
    for (unsigned i = 0; i < node_count; i++) ck_assert_uint_eq(view(i)->may_fail, 0);
    expect_words(shown(other, PROBLEM_MEMBER_UNREACHABLE)->advice, "Check the network between");
    cluster_crash(cluster, leader);
    ck_assert(!commands_go_on());
    expect_words(shown(other, PROBLEM_NO_LEADER)->text, "1 of 3 voters is available, 2 are needed.");
    expect_words(view(other)->sentence, "it is isolated");
}

TEST(node_that_stalls_often_blames_the_stopped_member_and_no_other)
{
    begin();
    cluster_pause(cluster, follower, true);
    for (unsigned stall = 0; stall < 4; stall++) {
        cluster_pause(cluster, other, true);
        cluster_run(cluster, 3 * SECOND);
        cluster_pause(cluster, other, false);
        cluster_run(cluster, SECOND);
    }
    expect_words(shown(other, PROBLEM_MEMBER_UNREACHABLE)->text, "sends nothing");
    ck_assert(view(other)->nodes[follower].level == LEVEL_WARN && view(other)->nodes[leader].level == LEVEL_OK);
}

/* Two voters, and the learner n3. */
static void begin_with_learner(void)
{
    begin_with((struct cluster_options){.nodes = 3, .listed = 2});
    struct node_change_request add = {.kind = NODE_CHANGE_ADD,
                                      .name = "n3",
                                      .client = "n3:1",
                                      .peer = "2:2",
                                      .learner = true,
                                      .timeout_ns = 10 * SECOND};
    ck_assert_int_eq(cluster_change_wait(cluster, cluster_change(cluster, leader, &add), 10 * SECOND), 0);
    trickle(2);
}

/* A change may wait for a heartbeat, by when the steps of run_until() are longer than the joint configuration lasts. */
static void run_until_joint(void)
{
    const uint64_t step_ns = CLUSTER_MS / 50;
    for (uint64_t passed_ns = 0; !status_of(cluster, leader).joint; passed_ns += step_ns) {
        ck_assert_uint_lt(passed_ns, SECOND);
        cluster_run(cluster, step_ns);
    }
}

TEST(learner_does_not_count_and_joint_configuration_counts_its_weaker_side) /* R6 */
{
    begin_with_learner();
    ck_assert(view(leader)->node_count == 3 && view(leader)->voters == 2 && view(leader)->may_fail == 0);
    for (unsigned voters = 3; voters >= 2; voters--) {
        int change =
            cluster_change_kind(cluster, leader, voters == 3 ? NODE_CHANGE_PROMOTE : NODE_CHANGE_REMOVE, 2, SECOND);
        run_until_joint();
        ck_assert_uint_eq(view(leader)->may_fail, 0);
        ck_assert_int_eq(cluster_change_wait(cluster, change, SECOND), 0);
        ck_assert_uint_eq(view(leader)->may_fail, voters - 2);
    }
    expect_words(events_of(leader), "n3 is admitted.\nn3 is a voter now.\nn3 (member ");
}

TEST(leader_without_a_majority_of_disks_is_not_ready)
{
    begin();
    cluster_log_full(cluster, follower, true);
    cluster_log_full(cluster, other, true);
    trickle(2);
    ck_assert_str_eq(view(other)->headline, "Commands are rejected");
    expect_words(view(other)->sentence, "1 of 3 voters can store commands, and 2 are needed.");
    ck_assert(!status_of(cluster, leader).ready);
}

TEST(nodes_with_full_disks_still_serve_queries_unless_they_lose_the_leader)
{
    begin();
    cluster_log_full(cluster, follower, true);
    trickle(2);
    ck_assert(!status_of(cluster, follower).only_queries); /* the other nodes can serve everything */

    cluster_log_full(cluster, other, true);
    trickle(2);
    ck_assert(status_of(cluster, leader).only_queries);
    ck_assert(status_of(cluster, follower).only_queries);

    cluster_kill(cluster, leader);
    cluster_kill(cluster, other);
    cluster_run(cluster, 2 * SECOND);
    ck_assert(!status_of(cluster, follower).only_queries);
}

TEST(node_without_a_cluster_names_the_nodes_that_it_waits_for)
{
    cluster = cluster_open(&(struct cluster_options){.nodes = 4, .seed = unit_seed(1)});
    start_node(0);
    ck_assert_str_eq(view(0)->headline, "No cluster yet; waiting for n2, n3 and n4");
    start_node(2);
    cluster_run(cluster, 5 * SECOND);
    ck_assert_str_eq(view(0)->headline, "No cluster yet; waiting for n2 and n4");
}

static bool may_stop(unsigned i)
{
    return node_may_stop(cluster_node(cluster, i));
}

TEST(node_that_wants_to_stop_waits_until_the_cluster_can_spare_it)
{
    begin();
    cluster_kill(cluster, other);
    ck_assert(!may_stop(follower));
    fill_log();
    cluster_run(cluster, MINUTE);
    ck_assert(!may_stop(follower));
    cluster_pause(cluster, leader, true); /* a short outage must not become a long one */
    cluster_run(cluster, 3 * SECOND);
    ck_assert(!may_stop(follower));
    cluster_pause(cluster, leader, false);
    start_node(other);
    run_until(may_stop(follower), 10 * SECOND);
    ck_assert_uint_eq(status_of(cluster, other).runner.applied_position,
                      status_of(cluster, leader).runner.applied_position);
}

TEST(node_that_wants_to_stop_waits_for_a_voter_that_has_the_log_but_is_still_starting)
{
    begin();
    cluster_kill(cluster, other);
    cluster_machine_delay(cluster, other, 5 * SECOND);
    start_node(other);

    run_until(may_stop(follower), MINUTE);
    ck_assert(status_of(cluster, other).runner.started);
}

TEST(of_two_nodes_that_want_to_stop_only_one_may_but_all_may_stop_together)
{
    begin();
    ck_assert(!may_stop(follower) && !may_stop(other));
    cluster_run(cluster, 5 * SECOND);
    ck_assert_int_eq(may_stop(follower) + may_stop(other), 1);
    ck_assert(!may_stop(leader));
    cluster_run(cluster, 5 * SECOND);
    ck_assert(may_stop(leader) && may_stop(follower) && may_stop(other));
}

TEST(neither_a_frozen_voter_nor_its_removal_lets_a_needed_node_stop)
{
    begin();
    cluster_pause(cluster, other, true);
    for (int i = 0; i < 50; i++, cluster_run(cluster, 100 * CLUSTER_MS)) ck_assert(!may_stop(follower));
    struct node_change_request remove = {
        .kind = NODE_CHANGE_REMOVE, .name = {'n', (char)('1' + other)}, .force = true, .timeout_ns = 5 * SECOND};
    ck_assert_int_eq(cluster_change_wait(cluster, cluster_change(cluster, leader, &remove), 5 * SECOND), 0);
    cluster_run(cluster, 5 * SECOND);
    ck_assert(!may_stop(follower));
}

TEST(last_running_node_does_not_wait_for_ever)
{
    begin();
    cluster_kill(cluster, other);
    cluster_kill(cluster, follower);
    run_until(may_stop(leader), 20 * SECOND);
}

TEST(single_node_does_not_wait_to_stop)
{
    begin_with((struct cluster_options){.nodes = 1});
    (void)may_stop(0);
    cluster_run(cluster, 300 * CLUSTER_MS);
    ck_assert(may_stop(0));
}

/* _i: the node catches up 0 = from the log, 1 = from a snapshot */
TEST_LOOP(restarted_node_is_ready_only_when_it_has_caught_up, 0, 2)
{
    begin_with((struct cluster_options){.snapshot_after_bytes = _i == 0 ? KEEPS_LOG : 0});
    cluster_kill(cluster, follower);
    fill_log();
    raft_index commit = status_of(cluster, leader).raft.commit;
    start_node(follower);
    run_until(status_of(cluster, follower).ready, 10 * SECOND);
    ck_assert_uint_ge(status_of(cluster, follower).runner.applied_index, commit);
    ck_assert_uint_ge(status_of(cluster, follower).raft.durable_index, commit);
}

/* _i: the partitioned link leads 0 = to the leader, 1 = to the other follower, 2 = from the other follower */
TEST_LOOP(restarted_node_is_ready_only_when_it_is_linked_with_the_others, 0, 3)
{
    begin();
    unsigned from = _i == 2 ? other : follower, to = _i == 0 ? leader : _i == 1 ? other : follower;
    cluster_kill(cluster, follower);
    cluster_run(cluster, 3 * SECOND);
    sim_net_partition(cluster_net(cluster), from, to, true);
    start_node(follower);
    for (unsigned ms = 0; ms < 6000; ms += 10) {
        cluster_run(cluster, 10 * CLUSTER_MS);
        ck_assert(!status_of(cluster, follower).ready);
    }
    sim_net_partition(cluster_net(cluster), from, to, false);
    run_until(status_of(cluster, follower).ready, 3 * SECOND);

    sim_net_partition(cluster_net(cluster), from, to, true); /* later on, only the link with the leader counts */
    trickle(5);
    ck_assert(status_of(cluster, follower).ready == (_i != 0));
    ck_assert(status_of(cluster, other).ready);
}

TEST_LOOP(harmed_member_does_not_keep_a_restarted_node_from_being_ready, 0, 4)
{
    static const int harms[] = {STOPPED, EMPTIED, FLUSH_HANGS, IS_NOT_HEARD};
    begin_with((struct cluster_options){.nodes = 5});
    harm_follower(harms[_i]);
    trickle(6);
    cluster_kill(cluster, other);
    start_node(other);
    run_until(status_of(cluster, other).ready, 5 * SECOND);
}

TEST_LOOP(partition_between_a_voter_and_a_learner_keeps_neither_from_being_ready, 0, 2)
{
    begin_with_learner();
    unsigned voter = 1 - leader, learner = 2;
    sim_net_partition(cluster_net(cluster), voter, learner, true);
    unsigned restarted = _i == 0 ? voter : learner;
    cluster_kill(cluster, restarted);
    start_node(restarted);
    run_until(status_of(cluster, restarted).ready, 10 * SECOND);
}

TEST(beginning_and_end_of_a_problem_are_reported_at_once)
{
    begin();
    for (unsigned round = 1; round <= 4; round++) {
        set_host(follower, (struct node_host){.connections = round % 2, .connections_max = 1});
        cluster_run(cluster, 260 * CLUSTER_MS);
        ck_assert_uint_eq(view(other)->problem_count, round % 2);
    }
}

TEST(ages_survive_a_restart_of_the_asked_node_and_ignore_wall_clocks)
{
    begin();
    cluster_wall_clock(cluster, follower, (int64_t)HOUR);
    set_host(follower, (struct node_host){.connections = 1, .connections_max = 1});
    cluster_run(cluster, 18500 * CLUSTER_MS);
    restart_with(other, CLUSTER_V1, false);
    ck_assert_uint_eq(shown(other, PROBLEM_CLIENT_LIMIT_NEAR)->age_ms / 1000, 20);
    ck_assert_uint_gt(view(other)->leader_ms, 21000);
    ck_assert_uint_le(view(leader)->nodes[other].figures.running_ms, 2000);
}

TEST(events_tell_why_the_leader_changed)
{
    begin();
    cluster_pause(cluster, leader, true);
    cluster_run(cluster, 5 * SECOND);
    cluster_pause(cluster, leader, false);
    cluster_run(cluster, 3 * SECOND);
    unsigned next = leader_of(cluster);
    ck_assert_uint_eq(view(next)->leader_changes, 1);
    expect_words(events_of(next), "was silent for an election timeout.\n");
    expect_words(events_of(next), "answers again, after ");
    ck_assert_msg(strstr(events_of(leader), "does not answer") == NULL, "%s", events_of(leader));
}

TEST(events_blame_only_the_replica_that_differs)
{
    char words[32];
    begin();
    cluster_machine_skew(cluster, follower, 1);
    cluster_pause(cluster, other, true); /* so that the deciding report comes last */
    propose_to(0);
    run_until(strstr(warnings_of(leader), "no majority agrees") != NULL, 3 * SECOND);
    cluster_run(cluster, 300 * CLUSTER_MS);
    cluster_pause(cluster, other, false);
    trickle(5);
    snprintf(words, sizeof words, "\nn%u's state ", follower + 1);
    for (unsigned i = 0; i < node_count; i++) {
        expect_words(events_of(i), words);
        ck_assert_msg(strstr(events_of(i), "no majority") == NULL, "%s", events_of(i));
    }
}

/* Remove the majority that a report passes on. */
static void report_without_majority(uint8_t *body, size_t *bytes)
{
    struct report report;
    (void)bytes;
    memcpy(&report, body, sizeof report);
    report.flags &= (1u << REPORT_CONFIRMED_SHIFT) - 1;
    memcpy(body, &report, sizeof report);
}

TEST(replica_that_has_not_heard_the_majority_is_not_shown_as_stopped) /* D2 */
{
    begin();
    sim_net_edit_reports(cluster_net(cluster), leader, report_without_majority);
    sim_net_partition(cluster_net(cluster), other, follower, true);
    cluster_files_full(cluster, follower, true); /* delays the repair */
    cluster_machine_skew(cluster, follower, 1);
    trickle(6);
    ck_assert(status_of(cluster, follower).ready);
    ck_assert_int_eq(cluster_transfer(cluster, leader, cluster_node(cluster, follower)->identity.name),
                     LOCKSTEP_EUNAVAILABLE);
    for (unsigned i = 0; i < node_count; i++)
        ck_assert(shown(i, PROBLEM_STATES_DISAGREE) != NULL && shown(i, PROBLEM_STATE_DIVERGED) == NULL);
    sim_net_partition(cluster_net(cluster), other, follower, false);
    trickle(6);
    ck_assert(!status_of(cluster, follower).ready);
    for (unsigned i = 0; i < node_count; i++)
        ck_assert(shown(i, PROBLEM_STATES_DISAGREE) == NULL && shown(i, PROBLEM_STATE_DIVERGED) != NULL);
}

TEST(history_has_a_row_for_each_of_the_last_600_seconds)
{
    begin();
    sleep_through(HOUR);
    uint64_t next = view(other)->rows_next;
    ck_assert(next > 3600 && view(other)->rows_first == next - OVERVIEW_ROWS_MAX);
    propose_many(cluster, leader_of(cluster), 4000, 1);
    const struct overview *o = view(other);
    const struct overview_row *row = &o->rows[(o->rows_next - 1) % OVERVIEW_ROWS_MAX];
    ck_assert(o->rows_next >= next + 3 && o->rows_next <= next + 5);
    ck_assert(row->commands > 990 && row->commands < 1010 && row->commit_p50_us > 0);
    ck_assert_uint_eq(row->leader, status_of(cluster, other).raft.term);
}

static void report_garbled(uint8_t *body, size_t *bytes)
{
    /* Claim that the last problem's fact is also its command. */
    if (*bytes > offsetof(struct report_body, problems)) {
        struct problem_parts parts;
        memcpy(&parts, body + *bytes - sizeof parts, sizeof parts);
        parts.command = parts.fact;
        memcpy(body + *bytes - sizeof parts, &parts, sizeof parts);
    }

    struct random *random = cluster_random(cluster);
    for (size_t at = sizeof(struct report), odds = random_between(random, 1, 20); at < *bytes; at++)
        if (random_below(random, at < offsetof(struct report_body, health.state) ? 40 : odds) == 0)
            body[at] = (uint8_t)random_between(random, 1, 255);
    if (random_chance(random, 1, 4)) *bytes = random_between(random, sizeof(struct report), *bytes);
}

static void expect_printable(const char *text)
{
    for (; *text != 0; text++)
        if (*text < ' ' || *text > '~') ck_abort_msg("byte %d", *text);
}

TEST(hostile_report_yields_only_printable_text_and_plain_commands)
{
    static const struct node_owner_warning warning = {PROBLEM_ADDRESS_DIFFERS, "lockstep member move $(reboot)", NULL};
    begin();
    cluster_owner_warns(cluster, follower, &warning);
    sim_net_edit_reports(cluster_net(cluster), follower, report_garbled);
    for (unsigned round = 0; round < 1000; round++) {
        node_reports_soon(&cluster_node(cluster, follower)->apply);
        cluster_run(cluster, CLUSTER_MS);
        const struct overview *o = view(leader);
        expect_printable(o->nodes[follower].figures.version);
        expect_printable(o->nodes[follower].role);
        for (const struct overview_problem *p = o->problems; p < o->problems + o->problem_count; p++) {
            expect_printable(p->name);
            expect_printable(p->text);
            expect_printable(p->advice);
            ck_assert(p->code < PROBLEM_ROWS && strchr(p->name, '"') == NULL && p->level <= LEVEL_BAD &&
                      strchr(p->command, '$') == NULL);
        }
    }
    expect_healthy(CLUSTER_V1);
}

static const struct node_owner_warning punctuated = {PROBLEM_CERTIFICATE_EXPIRING,
                                                     "this node has a; b: lockstep member list", "renew it"};

TEST(no_member_advises_a_restart_when_only_finalizing_is_left)
{
    node_count = 3;
    cluster = cluster_open(&(struct cluster_options){.nodes = node_count, .seed = unit_seed(1)});
    for (unsigned i = 0; i < node_count; i++) {
        cluster_build_install(cluster, i, (struct node_build){.levels = {FORMAT_LEVEL, FORMAT_LEVEL}});
        start_node(i);
    }
    cluster_run(cluster, 3 * SECOND);

    for (unsigned i = 0; i < node_count; i++)
        cluster_build_install(cluster, i, (struct node_build){.levels = {FORMAT_LEVEL, FORMAT_LEVEL + 1}});
    power_cut_everywhere();
    cluster_run(cluster, 5 * SECOND);

    const struct overview_problem *problem = shown((leader_of(cluster) + 1) % node_count, PROBLEM_UPGRADE_OPEN);
    ck_assert_ptr_nonnull(problem);
    expect_words(problem->advice, "finalize-upgrade");
    ck_assert_ptr_null(strstr(problem->advice, "estart"));
}

TEST(punctuation_in_a_fact_is_not_mistaken_for_advice_or_a_command)
{
    begin();
    cluster_owner_warns(cluster, follower, &punctuated);
    cluster_run(cluster, 2000 * CLUSTER_MS);

    const struct overview_problem *problem = shown(leader, PROBLEM_CERTIFICATE_EXPIRING);
    ck_assert_str_eq(problem->text + strlen("n1"), " has a; b: lockstep member list.");
    ck_assert_str_eq(problem->advice, "Renew it.");
    ck_assert_str_eq(problem->command, "");
}

TEST(truncated_command_is_not_suggested)
{
    struct problem_text text = problem_fact("halted");
    problem_suggest(&text, "lockstep machine skip 1234");
    struct problem_fields fields = problem_fields_of(text.line, text.parts);
    ck_assert_str_eq(fields.command, "lockstep machine skip 1234");

    text.line[strlen(text.line) - 1] = 0;
    fields = problem_fields_of(text.line, text.parts);
    ck_assert_str_eq(fields.command, "");
}

TEST(problems_are_found_after_the_fields_of_a_newer_build)
{
    static struct report_body got;
    const struct {
        struct report report;
        struct member_health health;
        uint64_t newer;
        struct reported_problem problem;
        struct problem_parts parts;
    } sent = {.health = {.bytes = sizeof(struct member_health) + 8, .problem_count = 1}, .problem.line = "found"};
    const size_t bytes = offsetof(__typeof__(sent), parts) + sizeof sent.parts;

    ck_assert(report_body_read((const uint8_t *)&sent, bytes, &got));
    ck_assert_str_eq(got.problems[0].line, "found");
    ck_assert(!report_body_read((const uint8_t *)&sent, bytes - 1, &got));
}
