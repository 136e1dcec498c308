/* SPDX-License-Identifier: Apache-2.0 */
/* A simulated cluster meets every problem of the table, shows it, and gets rid of it. */
#include "proto/api/shard_map.h"
#include "server/node/layers.h"
#include "tests/unit/server/node/disputes.h"
#include "tests/unit/server/node/overviews.h"

/* Each function brings a problem about, or with `on` = false does what the advice says. A fault of the state
 * machine belongs to a version, so that only an operator's means can end it. */

static void restart(unsigned i)
{
    cluster_kill(cluster, i);
    start_node(i);
}

static void change(enum node_change_kind kind)
{
    int number = cluster_change_kind(cluster, leader_of(cluster), kind, follower, 10 * SECOND);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 10 * SECOND), 0);
}

static void set_isolated(bool on)
{
    isolate(other, on);
}

static void stopped(bool on)
{
    cluster_pause(cluster, follower, on);
}

static void partition_one_way(bool on)
{
    sim_net_partition(cluster_net(cluster), other, follower, on);
}

static void started_alone(bool on)
{
    if (on) {
        finish();
        cluster = cluster_open(&(struct cluster_options){.nodes = 3, .seed = 1});
    }
    for (unsigned i = 0; i < node_count; i++)
        if ((i == other) == on) start_node(i);
}

static void emptied(bool on)
{
    if (on) {
        cluster_kill(cluster, follower);
        cluster_wipe(cluster, follower);
        start_node(follower);
    } else {
        change(NODE_CHANGE_REPLACE);
    }
}

static void network_slow(bool on)
{
    uint64_t delay_ns = on ? 50 * CLUSTER_MS : 50000;
    sim_net_faults_set(cluster_net(cluster),
                       &(struct sim_net_faults){.delay_ns_min = delay_ns, .delay_ns_max = delay_ns});
}

/* The slow network makes the repair last. */
static void corrupt_at_start(bool on)
{
    if (on) {
        fill_log();
        corrupt_snapshot(cluster, follower);
        restart(follower);
    }
    network_slow(on);
}

static void corrupt_while_running(bool on)
{
    if (on) {
        fill_log();
        corrupt_snapshot(cluster, follower);
    } else {
        cluster_run(cluster, 5 * SECOND);
        ck_assert_ptr_nonnull(shown(other, PROBLEM_DISK_CORRUPT));
        sleep_through(HOUR);
    }
}

/* Every command of this cluster has an event that is larger than the history. */
static void watched_with_large_events(bool on)
{
    if (on) {
        trickle(1);
        cluster_run(cluster, 5 * SECOND);
        ck_assert_ptr_null(shown(other, PROBLEM_EVENTS_TOO_LARGE));
        (void)node_watch_view(cluster_node(cluster, other));
        trickle(1);
    } else {
        sleep_through(HOUR);
    }
}

static void log_full(bool on)
{
    cluster_log_full(cluster, follower, on);
    trickle(1);
}

static void flush_hangs(bool on)
{
    cluster_disk_delay(cluster, follower, on ? 10 * SECOND : 0);
    trickle(2);
}

static void little_space(bool on)
{
    set_host(follower, (struct node_host){.data = {(on ? 1229u : 2048u) << 20, UINT64_C(20) << 30}});
}

static void little_memory(bool on)
{
    set_host(follower, (struct node_host){.machine_allocated_bytes = (on ? 930u : 920u) << 20});
}

/* Simulated time does not advance inside a flush, so the test adds the measurements. */
static void flush_slow(bool on)
{
    for (unsigned half_s = 0; on && half_s < 124; half_s++) {
        ck_assert(half_s > 116 || shown(other, PROBLEM_DISK_SLOW) == NULL);
        histogram_add(&node_durations_of(cluster_node(cluster, follower))->flush, 140 * CLUSTER_MS, 1);
        cluster_run(cluster, SECOND / 2);
    }
}

static void report_far_ahead(uint8_t *body, size_t *bytes)
{
    (void)bytes;
    memcpy(body + offsetof(struct report, applied_index), &(raft_index){48212}, sizeof(raft_index));
}

static void leader_far_ahead(bool on)
{
    sim_net_edit_reports(cluster_net(cluster), leader, on ? report_far_ahead : NULL);
    if (!on) return;
    cluster_run(cluster, 1900 * CLUSTER_MS);
    ck_assert_ptr_null(shown(other, PROBLEM_APPLY_LAG_HIGH));
}

static void cannot_restore(bool on)
{
    if (!on) {
        expect_done(upgrade(CLUSTER_V2));
        return;
    }
    cluster_machine_fault(cluster, follower, (struct cluster_fault){.call = CALL_RESTORE, .version = CLUSTER_V1});
    cluster_kill(cluster, follower);
    fill_log();
    start_node(follower);
}

/* The slow network makes the snapshot's way last. */
static void far_behind(bool on)
{
    if (on) {
        cluster_kill(cluster, follower);
        fill_log();
        start_node(follower);
    }
    network_slow(on);
}

static void machine_loops(bool on)
{
    if (!on) {
        cluster_run(cluster, MINUTE); /* two call timeouts, and then a state transfer */
        return;
    }
    cluster_machine_fault(cluster, follower, (struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS});
    propose_to(CLUSTER_FAULTY);
}

static void command_fails_until_upgrade(bool on, struct cluster_fault fault)
{
    if (!on) {
        expect_done(upgrade(CLUSTER_V2));
        return;
    }
    fault.version = CLUSTER_V1;
    fault_everywhere(fault);
    propose_to(CLUSTER_FAULTY);
}

static void version_crashes(bool on)
{
    command_fails_until_upgrade(on, apply_crashes);
}

static void version_leaks(bool on)
{
    command_fails_until_upgrade(on, (struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_NO_MEMORY});
}

/* The snapshots have passed their verification, but no later process can read them. */
static void version_cannot_start(bool on)
{
    if (on) {
        fill_log();
        fault_everywhere((struct cluster_fault){.call = CALL_RESTORE, .version = CLUSTER_V1});
        power_cut_everywhere();
        return;
    }
    for (unsigned i = 0; i < node_count; i++) restart_with(i, CLUSTER_V1_MENDED, true);
}

static void new_version_cannot_start(bool on)
{
    if (!on) {
        expect_done(upgrade(CLUSTER_V1));
        return;
    }
    fault_everywhere((struct cluster_fault){.call = CALL_RESTORE, .version = CLUSTER_V2, .spares_dry_runs = true});
    (void)upgrade(CLUSTER_V2);
}

static void command_crashes(bool on)
{
    fault_everywhere(apply_crashes);
    if (on)
        propose_to(CLUSTER_FAULTY);
    else
        expect_done(skip(2, true));
}

/* The fault stands for the limit of a container, which the operator raises. */
static void memory_full(bool on)
{
    fault_everywhere(on ? (struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_NO_MEMORY} : no_fault);
    if (on) propose_to(CLUSTER_FAULTY);
}

static void command_crashes_unheard(bool on)
{
    raft_index last = status_of(cluster, follower).raft.last_index;
    if (on) command_crashes(true);
    run_until(!on || status_of(cluster, follower).raft.last_index > last, SECOND);
    isolate(follower, on);
}

static void release_crashes(bool on)
{
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .version = CLUSTER_V2});
    expect_done(upgrade(on ? CLUSTER_V2 : CLUSTER_V1));
    for (unsigned k = 0; on && k < 3; k++) {
        ck_assert_ptr_null(strstr(warnings_of(leader), "bad release"));
        ck_assert_int_eq(outcome_of(propose_to(CLUSTER_FAULTY)).error, LOCKSTEP_ESKIPPED);
    }
}

static void replay_changes(bool on)
{
    if (!on) {
        cluster_run(cluster, 5 * SECOND);
        sleep_through(HOUR);
        return;
    }
    propose_to(CLUSTER_CLOCK);
    cluster_run(cluster, SECOND);
    cluster_clock_set(cluster, 1, true);
    cluster_machine_kill(cluster, follower);
}

static void replay_changes_until_upgrade(bool on)
{
    if (on) {
        replay_changes(true);
        cluster_run(cluster, 5 * SECOND);
    } else {
        expect_done(upgrade(CLUSTER_V2));
    }
}

static void killed_thrice(bool on)
{
    cluster_machine_delay(cluster, follower, 5 * SECOND);
    if (on) restart(follower);
}

static void hash_crashes(bool on)
{
    cluster_machine_fault(cluster, follower, (struct cluster_fault){.call = CALL_HASH, .version = CLUSTER_V1});
    if (!on) expect_done(upgrade(CLUSTER_V2));
    trickle(3);
}

static void one_differs(bool on)
{
    if (on) cluster_machine_skew(cluster, follower, 1);
    propose_to(0);
    for (unsigned step = 0; on && step < 30000 && !status_of(cluster, follower).state_differs; step++)
        cluster_run(cluster, 100000);
}

static void one_differs_twice(bool on)
{
    if (!on) {
        expect_done(upgrade(CLUSTER_V2));
        return;
    }
    for (unsigned round = 0; round < 2; round++) {
        cluster_machine_skew(cluster, follower, 1);
        trickle(6);
    }
}

static void one_reply_differs(bool on)
{
    if (!on) return;
    for (unsigned i = 0; i < node_count; i++) cluster_reply_skew(cluster, i, i ^ leader);
    propose_to(CLUSTER_CLOCK);
}

static void all_differ(bool on)
{
    if (on)
        make_all_differ();
    else
        keep_state_of(follower);
}

static void all_differ_in_managed_state(bool on)
{
    if (on) {
        finish();
        begin_with((struct cluster_options){.trusts_hash = true});
    }
    all_differ(on);
}

static void moved(bool on)
{
    cluster_port(cluster, follower, 9, true);
    if (on) {
        power_cut_everywhere(); /* the other nodes read the new address, and dial it */
    } else {
        change(NODE_CHANGE_MOVE);
    }
}

static void all_moved(bool on)
{
    for (unsigned i = 0; i < node_count; i++) {
        cluster_port(cluster, i, 9, true);
        if (!on) cluster_confirm_move(cluster, i);
    }
    power_cut_everywhere();

    for (unsigned i = 0; !on && i < node_count; i++) {
        int number = cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_MOVE, i, 10 * SECOND);
        ck_assert_int_eq(cluster_change_wait(cluster, number, 10 * SECOND), 0);
    }
}

static void moved_with_old_files(bool on)
{
    if (on) {
        cluster_port(cluster, follower, 9, true);
        restart(follower);
        change(NODE_CHANGE_MOVE);
    } else {
        power_cut_everywhere();
    }
}

static void clock_late(bool on)
{
    cluster_wall_clock(cluster, follower, on ? -(int64_t)HOUR : 0);
}

static void clocks_set_back(bool on)
{
    for (unsigned i = 0; i < node_count; i++) cluster_wall_clock(cluster, i, on ? -(int64_t)HOUR : 0);
}

static void set_key_retention(uint32_t seconds)
{
    expect_done(operate(leader_of(cluster), (struct node_machine_request){.action = NODE_MACHINE_KEY_RETENTION,
                                                                          .key_retention_s = seconds}));
}

static void keys_sent(unsigned count, bool on)
{
    for (unsigned number = 0; on && number < count; number++) {
        const struct key_id id = key_id_of("bulk", &number, sizeof number);
        (void)outcome_of(cluster_propose_as(
            cluster, leader, (struct node_command){.session = id.session, .seq = id.seq, .client = "bulk"}));
    }
    if (!on) set_key_retention(60);
}

static void many_keys(bool on)
{
    keys_sent(9, on);
}

static void too_many_keys(bool on)
{
    keys_sent(17, on);
}

static void just_upgraded(bool on)
{
    if (!on) {
        set_key_retention(600);
        return;
    }

    finish();
    cluster = cluster_open(&(struct cluster_options){.nodes = 3, .seed = 1});
    for (unsigned i = 0; i < node_count; i++) {
        cluster_build_install(cluster, i, (struct node_build){.levels = {500, 500}});
        start_node(i);
        cluster_build_install(cluster, i, (struct node_build){0});
    }
    ck_assert_int_ge(cluster_run_until_writable(cluster, 10 * SECOND), 0);
    power_cut_everywhere();
    expect_healthy(CLUSTER_V1);
    expect_done(raise_level());
}

static void certificate_old(bool on)
{
    static const struct node_owner_warning warning = {PROBLEM_CERTIFICATE_EXPIRING, "this node's certificate expires",
                                                      NULL};
    cluster_owner_warns(cluster, follower, on ? &warning : NULL);
}

static void plain_text(bool on)
{
    static const struct node_owner_warning warning = {PROBLEM_TLS_OPTIONAL, "clients need no TLS", "require it"};
    cluster_owner_warns(cluster, follower, on ? &warning : NULL);
}

static void crl_old(bool on)
{
    static const struct node_owner_warning warning = {PROBLEM_CRL_OUTDATED, "this node's revocation list is outdated",
                                                      NULL};
    cluster_owner_warns(cluster, follower, on ? &warning : NULL);
}

static void calls_fail(bool on)
{
    static const struct node_owner_warning warning = {PROBLEM_CALLS_REJECTED,
                                                      "this node does not serve 60 % of the calls", NULL};
    cluster_owner_warns(cluster, follower, on ? &warning : NULL);
}

static void peer_claims(bool on)
{
    struct transport_owner owner = node_transport_owner(cluster_node(cluster, other));
    struct transport_handshake handshake;
    char reason[TRANSPORT_REASON_BYTES_MAX];
    isolate(other, on);
    cluster_run(cluster, 3 * SECOND);
    node_transport_handshake(cluster_node(cluster, follower), &handshake);
    handshake.member_id = handshake.configuration_index = 4711;
    snprintf(handshake.name, sizeof handshake.name, "n9");
    ck_assert_int_eq(owner.handshake_check(owner.context, &(unsigned){RAFT_MEMBERS_MAX}, &handshake, reason),
                     LOCKSTEP_EDENIED);
}

static void newer_incarnation_dials(bool on)
{
    struct transport_owner owner = node_transport_owner(cluster_node(cluster, follower));
    struct transport_handshake handshake;
    char reason[TRANSPORT_REASON_BYTES_MAX];
    if (!on) {
        sleep_through(HOUR);
        return;
    }

    node_transport_handshake(cluster_node(cluster, other), &handshake);
    handshake.cluster_id++;
    handshake.lineage.incarnation++;
    ck_assert_int_eq(owner.handshake_check(owner.context, &(unsigned){RAFT_MEMBERS_MAX}, &handshake, reason),
                     LOCKSTEP_EFOREIGN);
}

static void backup_silent(bool on)
{
    struct backup_answer answer;
    const struct backup_request done = {.part = BACKUP_DONE,
                                        .is_continuous = true,
                                        .cluster_id = node_cluster_id(cluster_node(cluster, follower)),
                                        .age_ms = on ? 300000 : 0};
    ck_assert_int_eq(cluster_backup(cluster, follower, &done, &answer), 0);
}

static void many_clients(bool on)
{
    set_host(follower, (struct node_host){.connections = on ? 9412 : 9000, .connections_max = 10000});
}

static void two_builds(bool on)
{
    for (unsigned i = 0; i < node_count; i++) {
        struct node_build *build = &cluster_node(cluster, i)->options.build;
        strcpy(build->version, "0.4.0");
        strcpy(build->commit, on && i == follower ? "bbb" : "aaa");
    }
    if (!on) return;
    cluster_run(cluster, 2 * SECOND);
    sleep_through(59 * MINUTE);
    ck_assert_ptr_null(shown(other, PROBLEM_UPGRADE_OPEN));
    sleep_through(MINUTE);
}

static void settings_set(enum equal_setting setting, uint64_t of_follower)
{
    for (unsigned i = 0; i < node_count; i++) {
        struct node_host host = {0};
        host.settings.of[setting] = i == follower ? of_follower : 1;
        host.settings.of[EQUAL_CAS] = i == other ? 0 : 7; /* an unknown digest differs from none */
        set_host(i, host);
    }
}

static void rollout_runs(bool on)
{
    settings_set(EQUAL_ON_FAULT, on ? 2 : 1);
    if (!on) return;
    cluster_run(cluster, 4 * MINUTE); /* a rolling restart takes longer than a reload */
    ck_assert_ptr_null(shown(other, PROBLEM_SETTINGS_DIFFER));
}

static void file_forgotten(bool on)
{
    settings_set(EQUAL_ACCESS, on ? 2 : 1);
    if (!on) return;
    cluster_run(cluster, 2 * SECOND);
    ck_assert_uint_eq(view(other)->problem_count, 0);
    cluster_run(cluster, 2 * MINUTE);
    sleep_through(MINUTE); /* the difference keeps its age through a silence */
    ck_assert_ptr_null(shown(other, PROBLEM_SETTINGS_DIFFER));
    cluster_run(cluster, MINUTE);
}

static void file_mistyped(bool on)
{
    struct node_host host = {0};
    if (on) strcpy(host.refused[1], "this node keeps its previous permissions: a.toml:3:1: no such key; leave it out");
    set_host(follower, host);
}

static void report_of_previous_level(uint8_t *body, size_t *bytes)
{
    (void)bytes;
    memcpy(body + offsetof(struct report, format_level), &(uint32_t){FORMAT_LEVEL - 1}, sizeof(uint32_t));
}

static void old_build(bool on)
{
    sim_net_edit_reports(cluster_net(cluster), follower, on ? report_of_previous_level : NULL);
}

static void next_level(bool on)
{
    for (unsigned i = 0; i < node_count; i++)
        cluster_build_install(cluster, i, (struct node_build){.levels = {FORMAT_LEVEL, FORMAT_LEVEL + on}});
    power_cut_everywhere();
}

static void build_differs(bool on)
{
    cluster_build_install(cluster, follower, on ? (struct node_build){.version = "9.0.0"} : (struct node_build){0});
    if (on) propose_to(CLUSTER_CLOCK);
    cluster_run(cluster, SECOND);
    cluster_clock_set(cluster, on, true);
    restart(follower);
}

static void report_of_new_problem(uint8_t *body, size_t *bytes)
{
    if (*bytes > offsetof(struct report_body, problems))
        strcpy((char *)body + offsetof(struct report_body, problems), "too_hot");
}

static void new_build(bool on)
{
    sim_net_edit_reports(cluster_net(cluster), follower, report_of_new_problem);
    many_clients(on);
}

/* The simulated machine has no figures, so these two functions answer the nodes in its place. */
static struct application figures;

static struct application *figures_begin(void)
{
    const struct node *node = cluster_node(cluster, leader);
    figures = (struct application){.totals = {.time_ns = node->env.wall_ns(node->env.context),
                                              .quota_bytes = 100 << 20,
                                              .type_count = 1,
                                              .queue_count = 2},
                                   .queues = {{.name = "mails"}, {.name = "payments"}},
                                   .types = {{.name = "order"}},
                                   .index = status_of(cluster, leader).raft.commit};
    return &figures;
}

/* After the first figures, a node asks the machine once more if that has applied anything since the last request. */
static void figures_publish(void)
{
    for (unsigned round = 0; round < 2; round++) {
        for (unsigned i = 0; i < node_count; i++) {
            struct channel *channel = &cluster_node(cluster, i)->machine->child->channel;
            *channel->application = figures;
            channel->board->application_step = APPLICATION_READY;
        }
        cluster_run(cluster, SECOND / 2);
    }
}

static void quota_above_memory(bool on)
{
    set_host(follower, (struct node_host){.memory_bytes_max = (on ? 199u : 200u) << 20});
    figures_begin();
    figures_publish();
}

static void state_of_mib(uint64_t mib)
{
    figures_begin()->totals.bytes = mib << 20;
    figures_publish();
}

static void state_large(bool on)
{
    state_of_mib(on ? 80 : 79);
}

static void state_full(bool on)
{
    state_of_mib(on ? 200 : 1);
}

static void state_doubled(bool on)
{
    state_of_mib(on ? 201 : 1);
}

static void calls_fault(unsigned i, enum profile_kind kind, bool on)
{
    struct profile_table *table = cluster_node(cluster, i)->machine->child->channel.profile;
    if (on)
        table->rows[PROFILE_ROW_UNNAMED + kind].calls[PROFILE_FAULTED] += 5;
    else
        sleep_through(MINUTE);
}

static void commands_throw(bool on)
{
    calls_fault(other, PROFILE_COMMAND, on);
}

static void queries_throw(bool on)
{
    calls_fault(follower, PROFILE_QUERY, on);
}

static void call_is_costly(bool on)
{
    struct profile_row *row = &cluster_node(cluster, other)->machine->child->channel.profile->rows[PROFILE_COMMAND];
    row->budget_used = 60000;
    row->budget = 100000;
    row->costly_calls += on;
    if (!on) sleep_through(25 * HOUR);
}

/* The query is still too short for the watchdog. A kill ends it, and the next process finds no fault. */
static void query_holds_thread(bool on)
{
    if (!on) {
        cluster_machine_kill(cluster, follower);
        return;
    }

    cluster_machine_fault(cluster, follower,
                          (struct cluster_fault){.call = CALL_QUERY, .how = CLUSTER_LOOPS, .times = 1});
    cluster_query_with(cluster, follower, &(struct node_query){CLUSTER_FAULTY_QUERY, .consistency = NODE_LOCAL}, false);
    cluster_run(cluster, 100 * CLUSTER_MS);
    propose_to(0);
}

static void jobs_given_up(bool on)
{
    struct application *f = figures_begin();
    f->queues[0].failed = on ? 2 : 0;
    f->queues[1].failed = on ? 5000 : 0;
    f->totals.failed_jobs = on ? 5002 : 0;
    figures_publish();
}

/* No command comes meanwhile, so only the node can tell that time passes. */
static void let_work_age(enum problem_code code)
{
    sleep_through(4 * MINUTE + 50 * SECOND);
    figures_publish();
    ck_assert_ptr_null(shown(other, code));
    ck_assert_str_eq(view(other)->headline, "Working normally");
}

static void no_worker(bool on)
{
    struct application *f = figures_begin();
    f->queues[1].jobs = f->totals.jobs = on;
    f->queues[1].oldest_ns = on ? f->totals.time_ns : 0;
    figures_publish();
    if (on) let_work_age(PROBLEM_JOBS_STUCK);
}

static void messages_left_waiting(bool on)
{
    struct application *f = figures_begin();
    f->totals.waiting_messages = on ? 3904 : 0;
    f->totals.oldest_message_ns = on ? f->totals.time_ns : 0;
    figures_publish();
    if (on) let_work_age(PROBLEM_MESSAGES_STUCK);
}

static void import_interrupted(bool on)
{
    struct application *f = figures_begin();
    f->backfill_count = 1;
    f->backfills[0] = (struct application_backfill){LOCKSTEP_IMPORT_BACKFILL, .done = 30, .total = 120};
    if (!on) strcpy(f->backfills[0].name, "orders"); /* an ordinary backfill rejects nothing */
    figures_publish();
}

static void shard_restored(bool on)
{
    figures_begin()->totals.shard =
        (struct application_shard){.number = 2, .mode = on ? SHARD_MODE_FENCED : SHARD_MODE_SERVING};
    figures_publish();
}

static void shards_held(bool on)
{
    figures_begin()->totals.shard = (struct application_shard){
        .number = 2, .mode = on ? SHARD_MODE_REJOINING : SHARD_MODE_SERVING, .outbox_messages = 1200};
    figures_publish();
}

static void messages_unconfirmed(bool on)
{
    struct application *f = figures_begin();
    f->totals.shard =
        (struct application_shard){.number = 2, .outbox_messages = on, .outbox_ns = on ? f->totals.time_ns : 0};
    figures_publish();
    if (on) sleep_through(5 * SECOND);
    figures_publish();
    if (on) ck_assert_ptr_null(shown(other, PROBLEM_SHARD_STUCK));
}

static void bucket_not_taken(bool on)
{
    struct application *f = figures_begin();
    f->totals.shard = (struct application_shard){.number = 2, .moves = on, .move_ns = on ? f->totals.time_ns : 0};
    figures_publish();
    if (on) sleep_through(5 * SECOND);
    figures_publish();
}

static void timers_overdue(bool on)
{
    struct application *f = figures_begin();
    f->totals.timer_ns = on ? f->totals.time_ns : UINT64_MAX;
    figures_publish();
    if (on) let_work_age(PROBLEM_TIMERS_LATE);
}

static void backfill_publish(struct application_backfill backfill, uint64_t dead_letters)
{
    struct application *f = figures_begin();
    f->totals.dead_letters = dead_letters;
    f->backfill_count = 1;
    f->backfills[0] = backfill;
    figures_publish();
}

/* New rows raise the total, which is no progress. */
static void backfill_starved(bool on)
{
    backfill_publish((struct application_backfill){"orders", .done = on ? 5500 : 5501, .total = 200000}, 0);
    if (!on) return;

    cluster_run(cluster, 4 * MINUTE + 55 * SECOND);
    backfill_publish((struct application_backfill){"orders", .done = 5500, .total = 200001}, 0);
    ck_assert_str_eq(view(other)->headline, "Working normally");
}

static void index_meets_duplicate(bool on)
{
    backfill_publish((struct application_backfill){"member_email", .total = 9, .is_stopped = on ? BACKFILL_FAILED : 0},
                     on);
    if (on) cluster_run(cluster, 6 * MINUTE);
    ck_assert_ptr_null(shown(other, PROBLEM_BACKFILL_STUCK));
}

static void messages_undelivered(bool on)
{
    figures_begin()->totals.dead_letters = on;
    figures_publish();
}

static void entity_faulted(bool on)
{
    figures_begin()->types[0].stopped = on ? 2 : 0;
    figures_publish();
}

static void wants_to_stop(bool on)
{
    if (on) ck_assert(!node_may_stop(cluster_node(cluster, follower)));
    if (!on) restart(follower);
}

static void started_read_only(bool on)
{
    cluster_read_only(cluster, on);
    restart(follower);
}

/* The words are a part of "TEXT|ADVICE|COMMAND" at the node `other`; F and O stand for `follower` and `other`. */
static const struct {
    enum problem_code code;
    void (*set)(bool on);
    enum problem_level cluster_level;
    unsigned may_fail;
    const char *words;
} cases[] = {
    {PROBLEM_NO_LEADER, set_isolated, LEVEL_BAD, 0, "Commands are rejected: "},
    {PROBLEM_MEMBER_UNREACHABLE, stopped, LEVEL_WARN, 0, "|Check whether the node runs, and read its log.|"},
    {PROBLEM_NETWORK_PARTITION, partition_one_way, LEVEL_WARN, 0, "nF receives nothing from nO.|"},
    {PROBLEM_NOT_BOOTSTRAPPED, started_alone, LEVEL_BAD, 0,
     "restore a backup. Bootstrap a cluster only if it is new.|lockstep cluster init"},
    {PROBLEM_NOT_ADMITTED, emptied, LEVEL_WARN, 0, "|lockstep member replace nF"},
    {PROBLEM_REPAIRING, corrupt_at_start, LEVEL_WARN, 0, "nF neither votes nor leads"},
    {PROBLEM_DISK_FULL, log_full, LEVEL_WARN, 0, "nF: the disk is full"},
    {PROBLEM_DISK_STALLED, flush_hangs, LEVEL_WARN, 0, "does not complete a write.|Until it does, nF neither"},
    {PROBLEM_DISK_LOW, little_space, LEVEL_WARN, 1, "nF has 1.2 GiB of disk left"},
    {PROBLEM_DISK_SLOW, flush_slow, LEVEL_WARN, 1, "nF needs 140 ms to flush.|See what else"},
    {PROBLEM_DISK_CORRUPT, corrupt_while_running, LEVEL_WARN, 1, "cannot be read from the disk of nF"},
    {PROBLEM_APPLY_LAG_HIGH, leader_far_ahead, LEVEL_WARN, 1, "is 2 s behind: it lacks log entries that the leader"},
    {PROBLEM_SNAPSHOT_INSTALL_FAILED, cannot_restore, LEVEL_WARN, 0, "nF cannot take the leader's snapshot"},
    {PROBLEM_MACHINE_STALLED, machine_loops, LEVEL_WARN, 1, "does not return from apply() at command 2.|nF still"},
    {PROBLEM_MACHINE_STALLED, machine_loops, LEVEL_WARN, 1, "deploy a fix now.|lockstep explain machine_stalled"},
    {PROBLEM_MACHINE_HALTED, command_crashes, LEVEL_BAD, 0, "|lockstep machine skip 2"},
    {PROBLEM_MACHINE_HALTED, version_crashes, LEVEL_BAD, 0, "or upgrade to a fixed state machine"},
    {PROBLEM_MACHINE_HALTED, version_cannot_start, LEVEL_BAD, 0, "a fixed build and --substitute-for "},
    {PROBLEM_MACHINE_HALTED, new_version_cannot_start, LEVEL_BAD, 0, "roll back"},
    {PROBLEM_OUT_OF_MEMORY, version_leaks, LEVEL_BAD, 0, "leaks, upgrade it"},
    {PROBLEM_OUT_OF_MEMORY, killed_thrice, LEVEL_WARN, 1, "nF was killed three times"},
    {PROBLEM_MACHINE_DEGRADED, hash_crashes, LEVEL_WARN, 1, "nF: the state machine has failed twice in hash()"},
    {PROBLEM_MEMORY_LOW, little_memory, LEVEL_WARN, 1, "the state machine uses 930 MiB, and runner.memory is 1"},
    {PROBLEM_BAD_RELEASE, release_crashes, LEVEL_WARN, 1, ".|lockstep machine upgrade "},
    {PROBLEM_SKIP_IN_DOUBT, command_crashes_unheard, LEVEL_BAD, 0, "does not decide automatically"},
    {PROBLEM_STATE_DIVERGED, one_differs, LEVEL_WARN, 1, "nF"},
    {PROBLEM_STATE_DIVERGED, one_differs_twice, LEVEL_WARN, 1, "so it stays stopped.|Upgrade"},
    {PROBLEM_REPLIES_DISAGREE, one_reply_differs, LEVEL_WARN, 1, " to 2 differ from those of other members"},
    {PROBLEM_REPLAY_DIFFERS, replay_changes_until_upgrade, LEVEL_WARN, 1, "and upgrade to that version"},
    {PROBLEM_STATES_DISAGREE, all_differ, LEVEL_WARN, 1, "no majority agrees.|Start any missing voters, and deploy"},
    {PROBLEM_STATES_DISAGREE, all_differ_in_managed_state, LEVEL_BAD, 0, "wrong.|lockstep explain states_disagree"},
    {PROBLEM_MAY_BE_COPY, all_moved, LEVEL_BAD, 0, "Otherwise tell the cluster.|lockstep member move nO --client "},
    {PROBLEM_ADDRESS_DIFFERS, moved, LEVEL_WARN, 1, "|lockstep member move nF --client nF:1 --peer "},
    {PROBLEM_SETTINGS_CHANGING, moved_with_old_files, LEVEL_OK, 1, "the file says that nF has peer address"},
    {PROBLEM_CLOCK_SKEW, clock_late, LEVEL_WARN, 1, " behind the majority's clocks.|Set the clock"},
    {PROBLEM_LOG_TIME_AHEAD, clocks_set_back, LEVEL_WARN, 1, "or rewind log time.|lockstep time rewind"},
    {PROBLEM_CERTIFICATE_EXPIRING, certificate_old, LEVEL_WARN, 1, "nF's certificate expires.|"},
    {PROBLEM_TLS_OPTIONAL, plain_text, LEVEL_OK, 1, "nF: clients need no TLS.|Require it.|"},
    {PROBLEM_CRL_OUTDATED, crl_old, LEVEL_WARN, 1, "nF's revocation list is outdated.|"},
    {PROBLEM_PEER_UNKNOWN, peer_claims, LEVEL_BAD, 0, "rejects n9, which its log and file lack"},
    {PROBLEM_SPLIT_BRAIN, newer_incarnation_dials, LEVEL_WARN, 1, "nO of another incarnation has served"},
    {PROBLEM_CLIENT_LIMIT_NEAR, many_clients, LEVEL_WARN, 1,
     "nF has 9,412 of 10,000 connections.|See which clients hold the most, or raise "
     "limits.connections.|lockstep status --clients --to nF:1"},
    {PROBLEM_KEY_RETENTION_INHERITED, just_upgraded, LEVEL_OK, 1, "|lockstep cluster key-retention 10m"},
    {PROBLEM_KEY_SHARE_NEAR, many_keys, LEVEL_WARN, 1, "client bulk has used half of its share of idempotency keys"},
    {PROBLEM_KEYS_REJECTED, too_many_keys, LEVEL_WARN, 1,
     "client bulk has used its share of idempotency keys, which are kept for 10m"},
    {PROBLEM_UPGRADE_OPEN, two_builds, LEVEL_OK, 1, "nO runs 0.4.0 (aaa), and nF runs 0.4.0 (bbb).|Restart the nodes"},
    {PROBLEM_BUILD_DIFFERS, build_differs, LEVEL_WARN, 1, "and its replica has differed.|Stop the rollout"},
    {PROBLEM_BUILD_TOO_OLD, old_build, LEVEL_WARN, 1, "nF runs a build that cannot read format level"},
    {PROBLEM_UPGRADE_OPEN, next_level, LEVEL_OK, 1, "run `lockstep cluster finalize-upgrade`"},
    {PROBLEM_NEEDS_SNAPSHOT, far_behind, LEVEL_OK, 0, "nF stores no commands until it has the leader's snapshot"},
    {PROBLEM_REPLAY_DIFFERS, replay_changes, LEVEL_WARN, 1, "again, and got other answers or another state.|Make"},
    {PROBLEM_OUT_OF_MEMORY, memory_full, LEVEL_BAD, 0, "has run out of memory at command 2, and tries again.|"},
    {PROBLEM_MEMORY_LOW, quota_above_memory, LEVEL_WARN, 1,
     "nF has 199 MiB of memory, and the state may grow to twice"},
    {PROBLEM_QUOTA_NEAR, state_large, LEVEL_WARN, 1, "The state uses 80 MiB, and its quota is 100 MiB.|Remove data"},
    {PROBLEM_QUOTA_REACHED, state_full, LEVEL_WARN, 1, "`lockstep state quota SIZE`.|lockstep state quota"},
    {PROBLEM_QUOTA_REACHED, state_doubled, LEVEL_WARN, 1, "timers and messages wait"},
    {PROBLEM_BUDGET_NEAR, call_is_costly, LEVEL_WARN, 1,
     "apply has used 60,000 of its budget of 100,000 accesses.|Split"},
    {PROBLEM_CALLS_FAULTING, commands_throw, LEVEL_WARN, 1, "has faulted in 5 calls, most recently in apply.|Read"},
    {PROBLEM_CALLS_FAULTING, queries_throw, LEVEL_WARN, 1, "roll it back.|lockstep machine calls --to "},
    {PROBLEM_CALLS_REJECTED, calls_fail, LEVEL_WARN, 1, "cheaper.|lockstep status --clients --to nF:1"},
    {PROBLEM_QUERIES_DELAY_COMMANDS, query_holds_thread, LEVEL_WARN, 1,
     "on nF mostly wait for queries, above all for the method `query`.|Let"},
    {PROBLEM_EVENTS_TOO_LARGE, watched_with_large_events, LEVEL_WARN, 1, "keeps for watchers.|Raise limits.ring"},
    {PROBLEM_JOBS_FAILED, jobs_given_up, LEVEL_WARN, 1,
     "Queue payments has 5,000 failed jobs, and 2 in other queues.|Fix"},
    {PROBLEM_JOBS_STUCK, no_worker, LEVEL_WARN, 1,
     "payments --exec PROGRAM`, or see why the jobs do not finish.|lockstep jobs payments"},
    {PROBLEM_MESSAGES_STUCK, messages_left_waiting, LEVEL_WARN, 1, "3,904 messages wait, the oldest for 5 min.|"},
    {PROBLEM_IMPORT_OPEN, import_interrupted, LEVEL_WARN, 1, "import is at 25%, and all other SQL is rejected.|If"},
    {PROBLEM_SHARD_FENCED, shard_restored, LEVEL_WARN, 1, "serve again.|lockstep shard rejoin"},
    {PROBLEM_SHARD_REJOINING, shards_held, LEVEL_WARN, 1,
     "A rejoin has not ended, and 1,200 messages wait for other shards.|"},
    {PROBLEM_SHARD_STUCK, messages_unconfirmed, LEVEL_WARN, 1, "1 message waits for other shards"},
    {PROBLEM_SHARD_STUCK, bucket_not_taken, LEVEL_WARN, 1, "A bucket has been moving for 1"},
    {PROBLEM_TIMERS_LATE, timers_overdue, LEVEL_WARN, 1, "Timers fire 5 min late.|"},
    {PROBLEM_BACKFILL_STUCK, backfill_starved, LEVEL_WARN, 1,
     "The backfill of orders has not advanced for 5 min, and is at 5,500 of 200,001 rows.|"},
    {PROBLEM_DEAD_LETTERS, index_meets_duplicate, LEVEL_WARN, 1,
     "The backfill of member_email has stopped, and 1 dead letter waits.|"},
    {PROBLEM_DEAD_LETTERS, messages_undelivered, LEVEL_WARN, 1, "or drop it.|lockstep dead-letters"},
    {PROBLEM_ENTITIES_STOPPED, entity_faulted, LEVEL_WARN, 1, ".restart or .end.|lockstep list order --stopped"},
    {PROBLEM_SETTINGS_CHANGING, rollout_runs, LEVEL_OK, 1, "The nodes differ in runner.on_fault (n"},
    {PROBLEM_SETTINGS_DIFFER, file_forgotten, LEVEL_WARN, 1, "The nodes still differ in [access] (n"},
    {PROBLEM_RELOAD_FAILED, file_mistyped, LEVEL_WARN, 1,
     "nF keeps its previous permissions: a.toml:3:1: no such key; leave it out.|Fix the file"},
    {PROBLEM_BACKUP_STALLED, backup_silent, LEVEL_WARN, 1, "continuous backup has stored nothing for 5 min.|Check"},
    {PROBLEM_STOP_WAITS, wants_to_stop, LEVEL_OK, 1, "nF stops when the cluster can spare it.|"},
    {PROBLEM_READ_ONLY, started_read_only, LEVEL_WARN, 1, "nF"},
    {PROBLEM_OF_NEWER_BUILD, new_build, LEVEL_WARN, 1, "nF has 9,412 of 10,000 connections.|Ask nF itself"},
};

static void expect_said(const struct overview_problem *problem, const char *pattern)
{
    char said[3 * OVERVIEW_TEXT_BYTES], words[OVERVIEW_TEXT_BYTES];
    snprintf(said, sizeof said, "%s|%s|%s", problem->text, problem->advice, problem->command);
    printf("%s: %s\n", problem_kinds[problem->code].code, said);
    snprintf(words, sizeof words, "%s", pattern);
    for (char *at = words; *at != 0; at++)
        if (at[0] == 'n' && (at[1] == 'F' || at[1] == 'O')) at[1] = (char)('1' + (at[1] == 'F' ? follower : other));
    expect_words(said, words);
}

TEST_FIXTURE(NULL, finish);

TEST_LOOP(every_problem_has_a_case_and_one_explanation, 0, PROBLEM_CODES)
{
    const struct problem_kind *kind = &problem_kinds[_i];
    unsigned case_count = 0, explanations = 0;
    for (int i = 0; i < ROWS(cases); i++) case_count += (int)cases[i].code == _i;
    ck_assert_msg(kind->code != NULL && case_count > 0, "problem %d needs a row and a case", _i);
    ck_assert_uint_le(strlen(kind->cell), 16);
    ck_assert_uint_lt(strlen(kind->code), PROBLEM_NAME_BYTES_MAX);
    ck_assert_int_eq(problem_find(kind->code, kind->level), _i); /* a report names the row by these two */
    for (const struct problem_kind *level = problem_kinds; level < problem_kinds + PROBLEM_CODES; level++)
        explanations += strcmp(level->code, kind->code) == 0 && level->sentence != NULL && level->meaning != NULL &&
                        level->by_itself != NULL && level->to_do != NULL;
    ck_assert_uint_eq(explanations, 1);
}

/* Whether the cause is the binary, a setting that is read at startup, that a node has yet to join or stop, or a state
 * that has to be replaced. */
static bool cause_needs_restart(void (*set)(bool on))
{
    return set == started_alone || set == emptied || set == moved_with_old_files || set == build_differs ||
           set == all_moved || set == next_level || set == wants_to_stop || set == started_read_only ||
           set == version_cannot_start || set == all_differ || set == all_differ_in_managed_state;
}

static uint64_t count_starts(void)
{
    uint64_t starts = 0;
    for (unsigned i = 0; i < node_count; i++) starts += cluster_runs(cluster, i) ? cluster_node(cluster, i)->boot : 0;
    return starts;
}

/* A restart would hide an alert that nothing clears, so a problem must end in the process that has raised it. */
TEST_LOOP(every_problem_is_shown_and_ends, 0, ROWS(cases))
{
    enum problem_code code = cases[_i].code;
    begin_with((struct cluster_options){.stops_on_fault = code == PROBLEM_MACHINE_HALTED,
                                        .event_padding_bytes = code == PROBLEM_EVENTS_TOO_LARGE ? 64 << 10 : 0,
                                        .snapshot_look_ns = code == PROBLEM_DISK_CORRUPT ? SECOND : 0});
    ck_assert_uint_eq(view(other)->problem_count, 0);

    cases[_i].set(true);
    run_until(shown(other, code) != NULL && view(other)->level == cases[_i].cluster_level &&
                  view(other)->may_fail == cases[_i].may_fail,
              10 * SECOND);
    expect_said(shown(other, code), cases[_i].words);
    ck_assert_str_eq(shown(other, code)->name, code == PROBLEM_OF_NEWER_BUILD ? "too_hot" : problem_kinds[code].code);
    if (cases[_i].cluster_level == LEVEL_BAD) ck_assert(!status_of(cluster, other).ready);

    const uint64_t starts = count_starts();
    cases[_i].set(false);
    if (!cause_needs_restart(cases[_i].set)) ck_assert_uint_eq(count_starts(), starts);
    for (unsigned i = 0; i < node_count; i++)
        run_until(shown(i, code) == NULL && view(i)->level == LEVEL_OK && view(i)->may_fail == 1 &&
                      status_of(cluster, i).ready,
                  MINUTE);
}

/* _i: 0 = inserts outrun the backfill; 1 = it deletes its rows */
TEST_LOOP(slow_backfill_is_no_problem, 0, 2)
{
    begin();
    for (uint64_t step = 0; step < 2; step++) {
        backfill_publish(_i == 0 ? (struct application_backfill){"orders", .done = step, .total = 100 + 10 * step}
                                 : (struct application_backfill){"orders", .total = 100 - step},
                         0);
        cluster_run(cluster, 3 * MINUTE);
        ck_assert_str_eq(view(other)->headline, "Working normally");
    }
}

TEST(backfill_that_waits_for_its_turn_is_not_stuck)
{
    begin();
    for (uint64_t done = 1; done <= 3; done++) {
        struct application *f = figures_begin();
        f->backfill_count = 2;
        f->backfills[0] = (struct application_backfill){"user_email", .done = done, .total = 100};
        f->backfills[1] = (struct application_backfill){"user_zip", .total = 100};
        figures_publish();

        cluster_run(cluster, 3 * MINUTE);
        ck_assert_str_eq(view(other)->headline, "Working normally");
    }
}

TEST(outage_does_not_count_against_a_backfill)
{
    begin();
    backfill_publish((struct application_backfill){"orders", .total = 100}, 0);

    cluster_kill(cluster, leader);
    cluster_kill(cluster, follower);
    cluster_run(cluster, 6 * MINUTE);
    ck_assert_ptr_nonnull(view(other)->application.figures);
    ck_assert_ptr_null(shown(other, PROBLEM_BACKFILL_STUCK));
}

/* A node that has just started has no history of commits, so it cannot measure that voter's lag yet. */
TEST(restarted_node_does_not_count_a_voter_that_needs_a_snapshot)
{
    begin();
    far_behind(true);
    run_until(shown(other, PROBLEM_NEEDS_SNAPSHOT) != NULL, 10 * SECOND);

    cluster_kill(cluster, other);
    start_node(other);
    for (unsigned step = 0; step < 300; step++) {
        cluster_run(cluster, 10 * CLUSTER_MS);
        if (shown(other, PROBLEM_NEEDS_SNAPSHOT) != NULL) ck_assert_uint_eq(view(other)->may_fail, 0);
    }
}

TEST(stuck_work_leaves_every_node_ready)
{
    begin();
    struct application *f = figures_begin();
    f->totals.bytes = 3 * f->totals.quota_bytes;
    f->totals.dead_letters = f->totals.failed_jobs = f->types[0].stopped = f->queues[0].failed =
        f->queues[0].oldest_ns = f->totals.oldest_message_ns = 1;
    figures_publish();
    for (unsigned i = 0; i < node_count; i++) {
        ck_assert_str_eq(view(i)->headline, "Working, with 6 problems");
        ck_assert_uint_eq(view(i)->may_fail, 1);
        ck_assert(status_of(cluster, i).ready);
    }
}

TEST(state_that_moves_around_its_quota_is_one_problem)
{
    static const struct {
        uint64_t kib;
        bool is_reached;
    } steps[] = {{102400, false}, {102401, true}, {102300, true}, {101000, false}, {102300, false}};
    begin();
    for (int i = 0; i < ROWS(steps); i++) {
        figures_begin()->totals.bytes = steps[i].kib << 10;
        figures_publish();
        ck_assert_ptr_nonnull(shown(other, steps[i].is_reached ? PROBLEM_QUOTA_REACHED : PROBLEM_QUOTA_NEAR));
    }
}

TEST(problem_of_the_cluster_ends_with_an_event_but_not_when_it_gets_worse)
{
    static const struct {
        uint64_t mib;
        const char *newest_event;
    } steps[] = {{85, "The state uses 85 MiB"}, {110, "rejected"}, {1, "The cluster: \"quota reached\" has ended"}};
    begin();
    for (int i = 0; i < ROWS(steps); i++) {
        figures_begin()->totals.bytes = steps[i].mib << 20;
        figures_publish();
        cluster_run(cluster, SECOND);
        expect_words(view(other)->events[0].text, steps[i].newest_event);
    }
}

TEST(managed_state_reaches_its_quota_within_the_margin_and_no_timer_waits)
{
    static const struct {
        uint64_t mib;
        enum problem_code code;
    } steps[] = {
        {95, PROBLEM_QUOTA_NEAR}, {96, PROBLEM_QUOTA_REACHED}, {300, PROBLEM_QUOTA_REACHED}, {93, PROBLEM_QUOTA_NEAR}};
    begin();
    for (int i = 0; i < ROWS(steps); i++) {
        struct application_totals *totals = &figures_begin()->totals;
        totals->is_managed = true;
        totals->bytes = steps[i].mib << 20;
        totals->margin_bytes = 5 << 20;
        figures_publish();
        ck_assert_ptr_nonnull(shown(other, steps[i].code));
    }
}

TEST_LOOP(overwritten_figures_show_no_wrong_name_and_no_impossible_count, 0, 2) /* X1 */
{
    begin();
    memset(&figures, '"', sizeof figures);
    figures.totals.queue_count = figures.totals.type_count = _i == 0 ? 1 : UINT64_MAX;
    figures_publish();
    const struct application *shown_figures = view(other)->application.figures;
    ck_assert_uint_eq(shown_figures->totals.queue_count + shown_figures->totals.type_count, _i == 0 ? 2 : 0);
    if (_i == 1) return;
    ck_assert_str_eq(shown_figures->queues[0].name, "_");
    ck_assert_str_eq(shown_figures->types[0].name, "_");
    ck_assert_uint_eq(shown_figures->types[0].phase_count, 0);
}

TEST(a_new_member_takes_no_figures_from_the_state_before_its_admission)
{
    begin();
    trickle(1);
    emptied(true);
    network_slow(true);
    (void)cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_REPLACE, follower, 10 * SECOND);

    const struct node *node = cluster_node(cluster, follower);
    const struct child *child = NULL;
    for (unsigned ms = 0; child == NULL || child->channel.board->application_step == APPLICATION_NEVER_WANTED; ms++) {
        ck_assert_uint_lt(ms, 10000);
        cluster_run(cluster, CLUSTER_MS);
        child = node->machine->child;
    }

    ck_assert_uint_gt(node->identity.joined.index, 0);
    ck_assert_uint_ge(child->status.applied_index, node->identity.joined.index);
    network_slow(false);
    cluster_run(cluster, 5 * SECOND);
}

TEST(timers_are_stopped_at_what_the_disks_hold_and_the_next_leader_knows_the_quota) /* J11 */
{
    begin();
    for (unsigned i = 0; i < 3; i++)
        set_host(i, (struct node_host){.data = {.free_bytes = 500 << 20, .size_bytes = 550 << 20}});
    cluster_run(cluster, 2 * SECOND);

    state_of_mib(120);
    figures.totals.quota_bytes = 60 << 20; /* as if it had applied the leader's command */
    figures_publish();
    cluster_run(cluster, 2 * SECOND);
    cluster_kill(cluster, leader);
    cluster_run(cluster, 5 * SECOND);
    start_node(leader);
    cluster_run(cluster, SECOND);

    figures_publish();
    expect_words(warnings_of(leader_of(cluster)), "the quota is lowered from 100 MiB to 60 MiB");
}

TEST(growth_lowers_the_quota_before_a_snapshot_shows_it) /* J11 */
{
    begin();
    const uint64_t size_bytes = (400 << 20) + cluster_node(cluster, leader)->options.journal_bytes;
    for (unsigned i = 0; i < 3; i++)
        set_host(i, (struct node_host){.data = {.free_bytes = 400 << 20, .size_bytes = size_bytes}});
    cluster_run(cluster, 2 * SECOND);

    state_of_mib(64);
    figures.totals.quota_bytes = 80 << 20; /* as if it had applied the leader's command */
    figures_publish();
    expect_words(warnings_of(leader), "the quota is lowered from 100 MiB to 80 MiB");
}

TEST(a_lowering_that_is_not_applied_is_proposed_and_logged_once) /* J11 */
{
    begin();
    const uint64_t size_bytes = (400 << 20) + cluster_node(cluster, leader)->options.journal_bytes;
    for (unsigned i = 0; i < 3; i++)
        set_host(i, (struct node_host){.data = {.free_bytes = 400 << 20, .size_bytes = size_bytes}});
    cluster_run(cluster, 2 * SECOND);
    state_of_mib(64);

    const uint64_t warnings = cluster_warning_count(cluster, leader);
    const raft_index commit = status_of(cluster, leader).raft.commit;
    for (int second = 0; second < 5; second++) figures_publish();

    ck_assert_uint_eq(status_of(cluster, leader).raft.commit, commit);
    ck_assert_uint_eq(cluster_warning_count(cluster, leader), warnings);
}

TEST_LOOP(a_state_without_a_quota_is_reported_when_it_exceeds_its_share, 0, 2) /* J11 */
{
    static struct node_status status;
    begin();
    set_host(leader, (struct node_host){.data = {.free_bytes = 400 << 20, .size_bytes = 550 << 20}});
    status = (struct node_status){.storage = {.space_bytes = 500 << 20, .snapshot_bytes = (100u << 20) + (unsigned)_i}};

    node_quota_warn(&cluster_node(cluster, leader)->health, &(struct application_totals){0}, &status);
    ck_assert_int_eq(status.warning_count, _i);
}
