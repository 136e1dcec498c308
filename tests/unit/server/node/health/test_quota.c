/* SPDX-License-Identifier: Apache-2.0 */
/* test_quota.c - a quota that the leader has lowered for lack of disk space returns, and an operator's quota stays
 * (J11). Whole simulated nodes run a managed state machine, and the test tells them how large their disks are. */
#include "base/random.h"
#include "proto/api/methods.h"
#include "statemachine/runtime/managed/managed.h"
#include "tests/unit/server/node/requests/backups.h"
#include "tests/unit/server/node/overviews.h"

#define MIB (UINT64_C(1) << 20)

enum { VALUE_BYTES = 64 << 10, VALUE_COUNT = 20, WANTED_MIB = 100, LARGE_MIB = 1000 };

static struct lockstep_machine machines[CLUSTER_VERSIONS];

/* Each of the first commands stores a value that does not compress. The state then has 1.25 MiB. */
static int store_random_value(struct lockstep_state *state, struct lockstep_bytes command)
{
    static uint64_t value[VALUE_BYTES / sizeof(uint64_t)];
    struct random random;
    uint32_t number;
    memcpy(&number, command.at, sizeof number);

    if (number < VALUE_COUNT) {
        random_seed(&random, number);
        for (int i = 0; i < ROWS(value); i++) value[i] = random_u64(&random);
        lockstep_put(state, (struct lockstep_bytes){&number, sizeof number},
                     (struct lockstep_bytes){value, sizeof value});
    }
    return lockstep_reply(state, (struct lockstep_bytes){command.at, sizeof(uint64_t)});
}

LOCKSTEP_MANAGED("test", "1", .apply = store_random_value);

static void set_up_machines(void)
{
    set_up();
    for (enum cluster_version version = CLUSTER_V1; version < CLUSTER_VERSIONS; version++)
        machines[version] = managed_machine(&lockstep_definition);
}

TEST_FIXTURE(set_up_machines, tear_down);

static uint64_t quota_bytes(void)
{
    return view(leader_of(cluster))->application.figures->totals.quota_bytes;
}

/* Give each running node a disk that sustains a state of this size, and let the leader react. */
static void give_disks(uint64_t state_mib)
{
    for (unsigned i = 0; i < node_count; i++) {
        if (!cluster_runs(cluster, i)) continue;
        const uint64_t bytes = 5 * state_mib * MIB + cluster_node(cluster, i)->options.journal_bytes;
        set_host(i, (struct node_host){.data = {.free_bytes = bytes, .size_bytes = bytes}});
    }
    cluster_run(cluster, 4 * SECOND);
}

static uint32_t ask_for_quota(unsigned i, uint64_t bytes)
{
    static uint8_t payload[16];
    const struct pb_limits limits = {.quota = bytes};
    const uint32_t count = (uint32_t)((uint8_t *)pb_write(payload, &limits) - payload);
    return cluster_propose_as(
        cluster, i, (struct node_command){.kind = KIND_SET_LIMITS, .payload = payload, .payload_bytes = count});
}

static void set_quota(unsigned i, uint64_t bytes)
{
    ck_assert_int_eq(outcome_of(ask_for_quota(i, bytes)).state, PROPOSAL_APPLIED);
    cluster_run(cluster, SECOND);
}

/* The values go to SSTables, because a simulated snapshot cannot hold them. */
static void cluster_open_with(unsigned nodes)
{
    node_count = nodes;
    cluster = cluster_open(&(struct cluster_options){.nodes = nodes,
                                                     .seed = 1,
                                                     .payload_bytes = 500,
                                                     .snapshot_after_bytes = 64 << 10,
                                                     .memtable_bytes = 2 * VALUE_BYTES,
                                                     .machines = machines});
}

/* Bootstrap a cluster at this format level, fill its state, and give it disks that lower the quota to 2 MiB. */
static void begin_lowered(unsigned nodes, uint32_t level)
{
    cluster_open_with(nodes);
    for (unsigned i = 0; i < nodes; i++) {
        cluster_build_install(cluster, i, (struct node_build){.levels = {FORMAT_LEVEL_OLDEST, level}});
        start_node(i);
    }

    /* The builds of an older level cannot be peers of this one, so such a cluster continues unfinalized. */
    if (level < FORMAT_LEVEL_MIN) {
        ck_assert_int_ge(cluster_run_until_writable(cluster, 10 * SECOND), 0);
        for (unsigned i = 0; i < nodes; i++)
            cluster_build_install(cluster, i, (struct node_build){.levels = {FORMAT_LEVEL_OLDEST, FORMAT_LEVEL_MIN}});
        power_cut_everywhere();
    }
    leader = leader_of(cluster);

    for (unsigned k = 0; k < VALUE_COUNT; k++) ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);
    set_quota(leader, WANTED_MIB * MIB);
    give_disks(2);
    ck_assert_uint_eq(quota_bytes(), 2 * MIB);
}

static void restart_all(void)
{
    power_cut_everywhere();
    leader = leader_of(cluster);
    cluster_run(cluster, 3 * SECOND);
}

static void expect_quota_to_return(void)
{
    give_disks(LARGE_MIB);
    ck_assert_uint_eq(quota_bytes(), WANTED_MIB * MIB);
    ck_assert_ptr_null(strstr(warnings_of(leader_of(cluster)), "quota is lowered"));
}

static struct quota_record record_of(unsigned i)
{
    return node_configuration_latest(&cluster_node(cluster, i)->replication)->configuration.quota;
}

/* With one node and with three; with the record in the log, and only in a snapshot. */
TEST_LOOP(quota_stays_low_after_a_restart_until_the_disks_have_space, 0, 4)
{
    begin_lowered(_i % 2 == 0 ? 1 : 3, FORMAT_LEVEL);
    const raft_index lowered_index = status_of(cluster, leader).raft.commit;
    for (unsigned round = 0; _i >= 2 && status_of(cluster, leader).raft.base_index < lowered_index; round++) {
        ck_assert_uint_lt(round, 100);
        propose_many(cluster, leader, 1000, 10);
        cluster_run(cluster, SECOND);
    }

    restart_all();
    ck_assert_uint_eq(quota_bytes(), 2 * MIB); /* no disk is measured yet */
    give_disks(2);
    expect_words(warnings_of(leader), "the quota is lowered from 100 MiB to 2");

    expect_quota_to_return();
    ck_assert_uint_eq(record_of(leader).wanted_bytes, 0);
}

TEST(quota_returns_in_a_cluster_that_is_restored_from_a_backup)
{
    begin_lowered(3, FORMAT_LEVEL);
    expect_ok(create("f/backup", false));
    expect_ok(plan_for("f/backup", the_end));
    const uint64_t wall_ns = cluster_wall_ns(cluster);
    finish();

    cluster_open_with(1);
    ck_assert_msg(cluster_restore(cluster, 0, &plan) == 0, "%s", cluster_why(cluster));
    cluster_bootstrap(cluster, false);
    cluster_run(cluster, wall_ns - cluster_wall_ns(cluster));
    start_node(0);
    expect_quota_to_return();
}

TEST(quota_returns_if_the_log_ends_between_a_record_and_its_command)
{
    begin_lowered(1, FORMAT_LEVEL);
    struct configuration next;
    struct requests *requests = &cluster_node(cluster, leader)->requests;
    ck_assert_int_eq(node_configuration_prepare(requests, &next), 0);
    next.quota = (struct quota_record){.wanted_bytes = WANTED_MIB * MIB, .before_bytes = 2 * MIB, .after_bytes = MIB};
    ck_assert_int_eq(node_propose_configuration(requests, &next), 0);

    expect_quota_to_return();
}

TEST(quota_that_was_lowered_twice_returns_to_the_first_value)
{
    begin_lowered(3, FORMAT_LEVEL);
    give_disks(1);
    ck_assert_uint_lt(quota_bytes(), 2 * MIB);

    restart_all();
    expect_quota_to_return();
}

/* The operator asks a follower for a lower quota, for the lowered one, or for one that the leader lowers again. */
TEST_LOOP(operators_quota_is_the_one_that_stays, 0, 3)
{
    const uint64_t bytes[] = {3 * MIB / 2, 2 * MIB, 50 * MIB};
    begin_lowered(3, FORMAT_LEVEL);
    set_quota((leader + 1) % node_count, bytes[_i]);
    give_disks(2);

    restart_all();
    give_disks(LARGE_MIB);
    ck_assert_uint_eq(quota_bytes(), bytes[_i]);
}

TEST(leader_does_not_undo_an_operators_command_that_it_has_not_applied_yet)
{
    begin_lowered(1, FORMAT_LEVEL);
    cluster_machine_slow(cluster, leader, 2 * SECOND);
    propose_to(0);
    cluster_run(cluster, 10 * CLUSTER_MS);

    (void)ask_for_quota(leader, 3 * MIB / 2);
    cluster_machine_slow(cluster, leader, 0);
    give_disks(LARGE_MIB);
    ck_assert_uint_eq(quota_bytes(), 3 * MIB / 2);
}

TEST(members_remember_the_quota_until_the_upgrade_is_finalized_and_then_record_it)
{
    begin_lowered(3, 500);

    /* A rolling upgrade, in which every member forgets what it knew. */
    for (unsigned i = 0; i < node_count; i++) {
        cluster_build_install(cluster, i, (struct node_build){0});
        restart_with(i, CLUSTER_V1, false);
        give_disks(2);
    }
    expect_words(warnings_of(leader_of(cluster)), "finalize-upgrade`, run `lockstep state quota SIZE`");
    ck_assert_uint_eq(record_of(leader_of(cluster)).wanted_bytes, 0);

    expect_done(raise_level());
    cluster_run(cluster, SECOND);
    restart_all();
    expect_quota_to_return();
}
