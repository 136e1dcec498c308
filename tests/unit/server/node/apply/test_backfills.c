/* SPDX-License-Identifier: Apache-2.0 */
/* test_backfills.c - a managed state machine's backfill on whole simulated nodes. The state machine's
 * invariant says that each migration takes effect once per row, and that the index equals a scan. */
#include "kit/sim/host/sim_disk.h"
#include "proto/api/methods.h"
#include "statemachine/runtime/managed/managed.h"
#include "storage/backup/follow.h"
#include "storage/backup/plan.h"
#include "tests/unit/server/node/machines.h"

#define VERSION 1
#include "tests/model/sim/machines/backfill.c"

#define BACKFILL_NS (12 * SECOND) /* a timer that waits for space is tried every 10 s */

enum { ROW_COUNT = 8, LARGE_QUOTA_BYTES = 1 << 20 };

static struct lockstep_machine machines[CLUSTER_VERSIONS];

/* What the last query saw. */
static struct {
    struct row totals;
    uint64_t usage_bytes;
} seen;

static int apply_and_echo(struct lockstep_state *state, struct lockstep_bytes command)
{
    (void)backfill_apply(state, command);
    return lockstep_reply(state, (struct lockstep_bytes){command.at, sizeof(uint64_t)});
}

static int count_old_rows(struct lockstep_state *state, struct lockstep_bytes query)
{
    (void)query;
    ck_assert_int_eq(backfill_invariant(state), 0);
    seen.totals = totals_of(state);
    seen.usage_bytes = state->calls->usage(state).bytes;

    uint64_t count = 0;
    for (struct lockstep_range rows = {.prefix = ROW_PREFIX}; lockstep_next(state, &rows);)
        count += stored_row_of(rows.value).migrations != seen.totals.migrations;
    return lockstep_reply(state, (struct lockstep_bytes){&count, sizeof count});
}

static void make_versions(void)
{
    static const char *const texts[CLUSTER_VERSIONS] = {NULL, "1", "2", "3", "1"};
    static struct lockstep_managed definitions[CLUSTER_VERSIONS];

    for (enum cluster_version version = CLUSTER_V1; version < CLUSTER_VERSIONS; version++) {
        definitions[version] = lockstep_definition;
        definitions[version].version = texts[version];
        definitions[version].apply = apply_and_echo;
        definitions[version].query = count_old_rows;
        machines[version] = managed_machine(&definitions[version]);
    }
}

TEST_FIXTURE(make_versions, finish);

static uint64_t old_rows_at(unsigned i)
{
    const uint32_t query = cluster_query(cluster, i, NODE_FOLLOWER, true);
    ck_assert_int_eq(answer_of(query), 0);
    return cluster_query_result(cluster, query)->applied_count;
}

/* After enough time for a whole backfill, this many rows remain on every node. */
static void expect_old_rows(uint64_t count)
{
    (void)leader_of(cluster);
    cluster_run(cluster, BACKFILL_NS);
    for (unsigned i = 0; i < node_count; i++) ck_assert_uint_eq(old_rows_at(i), count);
}

static void propose_quota(uint64_t bytes)
{
    static uint8_t payload[16];
    const struct pb_limits limits = {.quota = bytes};
    (void)pb_write(payload, &limits);

    const struct node_command command = {
        .kind = KIND_SET_LIMITS, .payload = payload, .payload_bytes = (uint32_t)pb_bytes(&limits)};
    const struct cluster_proposal outcome = outcome_of(cluster_propose_as(cluster, leader_of(cluster), command));
    ck_assert_int_eq(outcome.state, PROPOSAL_APPLIED);
    ck_assert_int_eq(outcome.code, 0);
}

/* A backfill waits at twice the quota. Half a row is for its cursor. */
static void allow_rows(uint64_t count)
{
    propose_quota((seen.usage_bytes + count * GROWTH_BYTES + GROWTH_BYTES / 2) / 2);
}

static void expect_completion(int migrations)
{
    propose_quota(LARGE_QUOTA_BYTES);
    expect_old_rows(0);
    ck_assert_int_eq(seen.totals.migrations, migrations);
    ck_assert_int_eq(seen.totals.value, ROW_COUNT * (1 + migrations));
}

static int ask_leader_for_backup(void *context, const struct backup_request *request, struct backup_answer *ret,
                                 char *why, size_t why_capacity)
{
    (void)context;
    snprintf(why, why_capacity, "the leader rejects the request");

    int rc;
    run_until((rc = cluster_backup(cluster, leader_of(cluster), request, ret)) != LOCKSTEP_EFULL, 10 * SECOND);
    return rc;
}

static uint64_t backup_clock_ns(void)
{
    return cluster_wall_ns(cluster);
}

/* Back up the running cluster, and restore it as a cluster of one node, which is not started yet. */
static struct cluster *restored_copy(uint64_t memtable_bytes)
{
    static struct backup_summary summary;
    static struct backup_plan plan;
    char why[2048];
    struct sim_disk *disk = sim_disk_open(1);
    const struct backup_client client = {NULL, ask_leader_for_backup, backup_clock_ns, backup_clock_ns, NULL};
    const struct backup_target target = {sim_disk(disk), "f/backup", NULL};
    struct backup_fetch fetch = {.client = &client, .why = why, .why_capacity = sizeof why};

    ck_assert_int_eq(sim_disk(disk)->make_directory(sim_disk(disk)->context, "f"), 0);
    ck_assert_msg(backup_fetch_create(&fetch, false, &target, &summary) == 0, "%s", why);

    const struct backup_until end = {BACKUP_UNTIL_END, 0};
    struct cluster *copy = cluster_open(&(struct cluster_options){.nodes = 1,
                                                                  .seed = 1,
                                                                  .snapshot_after_bytes = 64 << 10,
                                                                  .memtable_bytes = memtable_bytes,
                                                                  .machines = machines});
    ck_assert_msg(backup_plan_open(&plan, sim_disk(disk), "f/backup", end, NULL, why, sizeof why) == 0, "%s", why);
    ck_assert_msg(cluster_restore(copy, 0, &plan) == 0, "%s", cluster_why(copy));

    cluster_bootstrap(copy, false);
    cluster_run(copy, cluster_wall_ns(cluster) - cluster_wall_ns(copy));
    backup_plan_close(&plan);
    sim_disk_close(disk);
    return copy;
}

/* The rows are in the memtable, or in SSTables. */
TEST_LOOP(backfill_meets_a_full_quota_a_killed_leader_a_second_upgrade_and_a_restore, 0, 2)
{
    const uint64_t memtable_bytes = _i == 0 ? 1 << 20 : 1 << 10;
    begin_with((struct cluster_options){.memtable_bytes = memtable_bytes, .machines = machines});
    propose_many(cluster, leader, ROW_COUNT - 1, ROW_COUNT);
    cluster_run(cluster, SECOND);
    ck_assert_uint_eq(old_rows_at(leader), 0);

    /* The quota stops the backfill midway. */
    allow_rows(5);
    expect_done(upgrade(CLUSTER_V2));
    cluster_run(cluster, 2 * SECOND);

    const uint64_t waiting = old_rows_at(leader);
    ck_assert_uint_gt(waiting, 2);
    ck_assert_uint_lt(waiting, ROW_COUNT);

    /* There is space for two more rows, and the leader dies between them. */
    allow_rows(2);
    for (uint64_t waited_ns = 0; old_rows_at(leader) != waiting - 1; waited_ns += STEP_NS / 2) {
        ck_assert_uint_lt(waited_ns, BACKFILL_NS);
        cluster_run(cluster, STEP_NS / 2);
    }

    cluster_crash(cluster, leader);
    (void)leader_of(cluster);
    start_node(leader);
    expect_old_rows(waiting - 2);

    /* After the second upgrade, the rows lack zero, one or two migrations. */
    expect_done(upgrade(CLUSTER_V3));
    allow_rows(1);
    expect_old_rows(ROW_COUNT - 1);

    struct cluster *copy = restored_copy(memtable_bytes);
    power_cut_everywhere();
    expect_completion(2);

    finish();
    cluster = copy;
    node_count = 1;
    start_node(0);
    expect_old_rows(ROW_COUNT - 1);
    expect_completion(2);
}
