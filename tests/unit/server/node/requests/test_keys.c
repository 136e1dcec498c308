/* SPDX-License-Identifier: Apache-2.0 */
/* test_keys.c - idempotency keys over whole nodes: the retention, the change of level, and the time (E11, E12). */
#include <inttypes.h>

#include "tests/unit/server/node/machines.h"

TEST_FIXTURE(NULL, finish);

static uint32_t propose_key(unsigned i, unsigned number, uint64_t date_ms)
{
    const struct key_id id = key_id_of("ann", &number, sizeof number);
    return cluster_propose_as(
        cluster, i,
        (struct node_command){.session = id.session, .seq = id.seq, .key_date_ms = date_ms, .client = "ann"});
}

/* Propose a command with a generated key as this client. */
static uint32_t propose_generated(unsigned i, const char *client, const char *key)
{
    const struct key_id id = key_id_of(client, key, strlen(key));
    return cluster_propose_as(cluster, i,
                              (struct node_command){.session = id.session,
                                                    .seq = id.seq,
                                                    .key_date_ms = key_text_date_ms(key, strlen(key)),
                                                    .shared_key = key_shared_id_of(client, key, strlen(key)),
                                                    .client = client});
}

static uint64_t wall_ms(void)
{
    return cluster_wall_ns(cluster) / CLUSTER_MS;
}

static int set_retention(uint32_t seconds)
{
    return operate(leader_of(cluster),
                   (struct node_machine_request){.action = NODE_MACHINE_KEY_RETENTION, .key_retention_s = seconds});
}

enum { LEVEL_WITHOUT_RETENTION = 500 };

static void install_builds(uint32_t level)
{
    for (unsigned i = 0; i < node_count; i++)
        cluster_build_install(cluster, i, (struct node_build){.levels = {LEVEL_WITHOUT_RETENTION, level}});
}

/* A cluster that was bootstrapped at one level, and is ready to be finalized at the next. */
static void begin_upgraded(uint32_t level, uint32_t next_level)
{
    struct cluster_options options = {
        .nodes = node_count = 3, .seed = unit_seed(1), .sessions = cluster_session_limits()};
    options.sessions.keys_max = 4;
    cluster = cluster_open(&options);
    install_builds(level);
    for (unsigned i = 0; i < node_count; i++) start_node(i);
    ck_assert_int_ge(cluster_run_until_writable(cluster, 10 * SECOND), 0);

    install_builds(next_level);
    power_cut_everywhere();
    expect_healthy(CLUSTER_V1);
    leader = leader_of(cluster);
    follower = (leader + 1) % node_count;
}

TEST(retention_of_a_new_cluster_can_be_changed_within_limits_and_survives_a_restart)
{
    begin();
    expect_done(set_retention(0));
    ck_assert_str_eq(result.text, "idempotency keys are kept for at least 10m");
    expect_refusal(set_retention(9), "from 10s to 1h");
    expect_refusal(set_retention(3601), "from 10s to 1h");
    expect_done(set_retention(3600));

    fill_log();
    power_cut_everywhere();
    expect_healthy(CLUSTER_V1);
    for (unsigned i = 0; i < node_count; i++) ck_assert_uint_eq(node_key_retention_ns(cluster_node(cluster, i)), HOUR);
}

TEST(upgrade_keeps_the_keys_and_the_old_retention_until_the_operator_sets_one)
{
    begin_upgraded(LEVEL_WITHOUT_RETENTION, FORMAT_LEVEL);
    expect_refusal(set_retention(600), "finalize-upgrade");
    const uint32_t first = propose_key(follower, 0, wall_ms());
    const log_position position = outcome_of(first).position;

    expect_done(raise_level());
    cluster_run(cluster, SECOND);
    expect_words(warnings_of(leader), "idempotency keys are guaranteed for only 1m");
    for (unsigned number = 1; number < 20; number++)
        ck_assert_int_eq(outcome_of(propose_key(number % 3, number, wall_ms() + number)).state, PROPOSAL_APPLIED);
    ck_assert_uint_eq(outcome_of(cluster_propose_again(cluster, first, follower, true)).position, position);

    expect_done(set_retention(60));
    ck_assert_str_eq(warnings_of(leader), "");
    expect_healthy(CLUSTER_V1);
}

TEST(follower_that_has_missed_the_upgrade_cannot_bring_an_evicted_key_back) /* E12 */
{
    begin_upgraded(LEVEL_WITHOUT_RETENTION, 600);
    const struct node_machine_request finalize = {.action = NODE_MACHINE_FINALIZE_UPGRADE};
    cluster_pause(cluster, follower, true);
    expect_done(operate(leader, finalize));

    const uint32_t first = propose_key(leader, 0, wall_ms());
    for (unsigned number = 1; number <= 4; number++)
        ck_assert_int_eq(outcome_of(propose_key(leader, number, wall_ms() + number)).state, PROPOSAL_APPLIED);

    /* The follower forwards the copy before it has read what it has missed. */
    cluster_pause(cluster, follower, false);
    const uint32_t stale = cluster_propose_again(cluster, first, follower, true);
    ck_assert_int_eq(cluster_proposal(cluster, stale)->state, PROPOSAL_WAITING);
    ck_assert_int_eq(outcome_of(stale).error, LOCKSTEP_EUNAVAILABLE);

    cluster_run(cluster, SECOND);
    ck_assert_int_eq(outcome_of(cluster_propose_again(cluster, first, follower, true)).error, LOCKSTEP_EWINDOW);
    expect_words(warnings_of(leader), "the client ann has sent an idempotency key whose date is too old");
}

/* _i: 0 = the keys of clients become shared at level 700; 1 = those of callers do at level 800 */
TEST_LOOP(generated_key_is_applied_once_although_a_follower_has_missed_the_change_of_level, 0, 2) /* E11 */
{
    const char *sender = _i == 0 ? "ann" : "gw1/ada";
    const char *second_sender = _i == 0 ? "bob" : "gw2/ada";
    const uint32_t level = _i == 0 ? 600 : 700;
    char before[64], after[64];
    begin_upgraded(level, level + 100);
    snprintf(before, sizeof before, "lockstep-%013" PRIu64 "-%032d", wall_ms(), 1);
    snprintf(after, sizeof after, "lockstep-%013" PRIu64 "-%032d", wall_ms(), 2);

    /* The log has no shared id for this sender yet, so the key stays with it. */
    const uint32_t old = propose_generated(leader, sender, before);
    const log_position old_position = outcome_of(old).position;
    ck_assert_uint_eq(outcome_of(cluster_propose_again(cluster, old, follower, true)).position, old_position);
    cluster_pause(cluster, follower, true);
    expect_done(operate(leader, (struct node_machine_request){.action = NODE_MACHINE_FINALIZE_UPGRADE}));

    const uint32_t first = propose_generated(leader, sender, after);
    const log_position position = outcome_of(first).position;

    /* The follower forwards the copy before it has read what it has missed. */
    cluster_pause(cluster, follower, false);
    ck_assert_int_eq(outcome_of(cluster_propose_again(cluster, first, follower, true)).error, LOCKSTEP_EUNAVAILABLE);

    cluster_run(cluster, SECOND);
    ck_assert_uint_eq(outcome_of(cluster_propose_again(cluster, first, follower, true)).position, position);
    ck_assert_uint_eq(outcome_of(cluster_propose_again(cluster, old, follower, true)).position, old_position);

    /* The rig gives each proposal a payload of its own, so another client's use of a key is another request. */
    ck_assert_int_eq(outcome_of(propose_generated(follower, second_sender, after)).error, LOCKSTEP_EINVAL);
    ck_assert_int_eq(outcome_of(propose_generated(follower, second_sender, before)).state, PROPOSAL_APPLIED);
    expect_healthy(CLUSTER_V1);
}

TEST(node_tells_the_time_of_the_majority_only_for_a_wrong_date)
{
    begin();
    cluster_wall_clock(cluster, follower, (int64_t)HOUR);
    cluster_run(cluster, 20 * SECOND);

    const struct node *node = cluster_node(cluster, follower);
    ck_assert_uint_eq(node_key_time_ms(node, wall_ms(), false), 0);
    for (int64_t error_ms = -60000; error_ms <= 60000; error_ms += 120000) {
        const uint64_t time_ms = node_key_time_ms(node, wall_ms() + (uint64_t)error_ms, false);
        ck_assert(time_ms <= wall_ms() && time_ms + 100 > wall_ms());
    }
}
