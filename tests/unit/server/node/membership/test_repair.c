/* SPDX-License-Identifier: Apache-2.0 */
/* test_repair.c - whole nodes with a corrupt journal or log: entries come back from the others (J7, T53, T54). */
#include <stdio.h>
#include <string.h>

#include "base/random.h"
#include "storage/log/frame.h"
#include "tests/unit/server/node/nodes.h"

static struct cluster *start(uint64_t seed)
{
    return nodes_start(
        &(struct cluster_options){.nodes = 3, .seed = seed, .ring_bytes = 1 << 20, .payload_bytes = 300});
}

static void propose(struct cluster *cluster, unsigned count)
{
    unsigned leader = leader_of(cluster);
    for (unsigned k = 0; k < count; k++) {
        cluster_propose(cluster, leader, false);
        if (k % 4 == 3) cluster_run(cluster, CLUSTER_MS);
    }
    cluster_run(cluster, 100 * CLUSTER_MS);
}

TEST(corrupt_entry_of_the_log_comes_back_from_another_node) /* J7 */
{
    struct cluster *cluster = start(unit_seed(41));
    propose(cluster, 200);
    cluster_run(cluster, SECOND);
    unsigned hurt = (leader_of(cluster) + 1) % 3;
    raft_index stored = status_of(cluster, hurt).storage.stored;
    cluster_crash(cluster, hurt);
    for (raft_index index = 3; index < stored; index += 5) cluster_corrupt(cluster, hurt, index);
    cluster_corrupt(cluster, hurt, stored); /* the state record identifies the last entry */
    propose(cluster, 20);
    ck_assert_msg(cluster_start(cluster, hurt), "%s", cluster_why(cluster));
    ck_assert(!status_of(cluster, hurt).ready);
    ck_assert_ptr_nonnull(strstr(status_of(cluster, hurt).not_ready, "is corrupt"));
    ck_assert(cluster_run_until_level(cluster, 60 * SECOND));
    ck_assert_uint_eq(cluster_applied_count(cluster, hurt), 220);
    cluster_check(cluster);
    cluster_crash(cluster, hurt);
    ck_assert(cluster_start(cluster, hurt));
    ck_assert(status_of(cluster, hurt).operational); /* at once: nothing is missing any more */
    cluster_close(cluster);
}

/* the cluster id is in the log, which is unreadable */
TEST(corrupt_entry_comes_back_in_a_later_incarnation_of_the_cluster)
{
    struct cluster *cluster = start(unit_seed(43));
    propose(cluster, 50);
    for (unsigned i = 0; i < 3; i++) cluster_crash(cluster, i);
    for (unsigned i = 1; i < 3; i++) cluster_wipe(cluster, i);
    ck_assert_msg(cluster_recover(cluster, 0) == 0, "%s", cluster_why(cluster));
    for (unsigned i = 0; i < 3; i++) ck_assert(cluster_start(cluster, i));
    for (unsigned i = 1; i < 3; i++) {
        int change = cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_ADD, i, 20 * SECOND);
        ck_assert_int_eq(cluster_change_wait(cluster, change, 30 * SECOND), 0);
    }
    propose(cluster, 50);
    cluster_run(cluster, SECOND);
    cluster_crash(cluster, 0);
    cluster_corrupt(cluster, 0, 7);
    ck_assert_msg(cluster_start(cluster, 0), "%s", cluster_why(cluster));
    ck_assert(!status_of(cluster, 0).operational);
    ck_assert(cluster_run_until_level(cluster, 60 * SECOND));
    ck_assert_uint_eq(cluster_applied_count(cluster, 0), cluster_applied_count(cluster, 1));
    cluster_close(cluster);
}

TEST(who_waits_for_an_entry_neither_votes_nor_leads) /* J7 */
{
    struct cluster *cluster = start(unit_seed(42));
    propose(cluster, 50);
    cluster_run(cluster, SECOND);
    for (unsigned i = 0; i < 3; i++) cluster_crash(cluster, i);
    for (unsigned i = 0; i < 2; i++) cluster_corrupt(cluster, i, 7);
    ck_assert(cluster_start(cluster, 0) && cluster_start(cluster, 1));
    ck_assert_int_eq(cluster_run_until_writable(cluster, 10 * SECOND),
                     -1); /* a majority runs, and cannot read its log */
    for (unsigned i = 0; i < 2; i++) ck_assert(!status_of(cluster, i).operational);
    ck_assert(cluster_start(cluster, 2));
    leader_of(cluster);
    ck_assert(cluster_run_until_level(cluster, 60 * SECOND));
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(cluster_applied_count(cluster, i), 50);
    cluster_check(cluster);
    cluster_close(cluster);
}

static struct cluster *start_with_snapshots(unsigned nodes, uint64_t seed)
{
    return nodes_start(&(struct cluster_options){
        .nodes = nodes, .seed = unit_seed(seed), .snapshot_after_bytes = 20000, .payload_bytes = 100});
}

/* Run until node i works as a member again, or time is up. */
static bool run_until_operational(struct cluster *cluster, unsigned i)
{
    for (unsigned ms = 0; ms < 20000 && cluster_runs(cluster, i) && !status_of(cluster, i).operational; ms++)
        cluster_run(cluster, CLUSTER_MS);
    return cluster_runs(cluster, i) && status_of(cluster, i).operational;
}

TEST(corrupt_snapshot_comes_back_from_another_node) /* J7: the peers have compacted their logs meanwhile */
{
    struct cluster *cluster = start_with_snapshots(3, 43);
    unsigned leader = leader_of(cluster), hurt = (leader + 1) % 3;
    propose_many(cluster, leader, 800, 4);
    cluster_run(cluster, SECOND);
    corrupt_snapshot(cluster, hurt);
    cluster_crash(cluster, hurt);
    propose_many(cluster, leader, 800, 4);
    ck_assert_msg(cluster_start(cluster, hurt), "%s", cluster_why(cluster));
    ck_assert(!status_of(cluster, hurt).ready);
    ck_assert_ptr_nonnull(strstr(status_of(cluster, hurt).not_ready, "the snapshot in n"));
    ck_assert_ptr_nonnull(strstr(status_of(cluster, hurt).not_ready, "neither votes nor leads"));
    ck_assert(run_until_operational(cluster, hurt));
    ck_assert_uint_eq(status_of(cluster, hurt).storage.installs, 0); /* the repair needed no install from the leader */
    propose_many(cluster, leader, 10, 4);
    ck_assert(cluster_run_until_level(cluster, 20 * SECOND));
    ck_assert_uint_eq(cluster_applied_count(cluster, hurt), 1610);
    cluster_check(cluster);
    cluster_crash(cluster, hurt);
    ck_assert(cluster_start(cluster, hurt));
    ck_assert(status_of(cluster, hurt).operational);
    cluster_close(cluster);
}

/* The corrupt nodes hold the newest entry. Their logs begin after the third node's snapshot, so that node must take
 * a new snapshot. */
TEST(a_majority_with_corrupt_snapshots_keeps_what_it_acknowledged) /* J7 */
{
    for (uint64_t round = 0; round < unit_rounds(4); round++) {
        struct cluster *cluster = start_with_snapshots(3, 44 + round);
        unsigned leader = leader_of(cluster), other = (leader + 2) % 3;
        raft_index corrupt[3];
        propose_many(cluster, leader, 800, 4);
        cluster_run(cluster, SECOND);
        for (unsigned i = 0; i < 3; i++) corrupt[i] = status_of(cluster, i).storage.snapshot;
        cluster_crash(cluster, other);
        propose_many(cluster, leader, 7, 4); /* no snapshot is due */
        while (cluster_proposal(cluster, 806)->state != PROPOSAL_APPLIED) cluster_run(cluster, CLUSTER_MS / 10);
        cluster_run(cluster, random_below(cluster_random(cluster), 200 * CLUSTER_MS));
        for (unsigned i = 0; i < 3; i++) {
            if (i == other) continue;
            corrupt[i] = status_of(cluster, i).storage.snapshot;
            cluster_crash(cluster, i);
            corrupt_snapshot_of(cluster, i, corrupt[i]);
            ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
        }
        ck_assert_int_eq(cluster_run_until_writable(cluster, 5 * SECOND), -1);
        ck_assert(cluster_start(cluster, other));
        leader_of(cluster);
        ck_assert(cluster_run_until_level(cluster, 20 * SECOND));
        for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(cluster_applied_count(cluster, i), 807);
        cluster_check(cluster);
        cluster_close(cluster);
    }
}

TEST(who_has_a_corrupt_snapshot_and_is_alone_is_told_what_to_do)
{
    struct cluster *cluster = start_with_snapshots(1, 48);
    propose_many(cluster, leader_of(cluster), 800, 4);
    cluster_run(cluster, SECOND);
    raft_index corrupt = corrupt_snapshot(cluster, 0);
    cluster_crash(cluster, 0);
    ck_assert(!cluster_start(cluster, 0));
    char what[64];
    snprintf(what, sizeof what, "snapshot-%" PRIu64 " is corrupt or missing", corrupt);
    ck_assert_msg(strstr(cluster_why(cluster), what) != NULL && strstr(cluster_why(cluster), "backup") != NULL, "%s",
                  cluster_why(cluster));
    cluster_close(cluster);
}

TEST(a_full_disk_is_named_when_it_keeps_a_corrupt_snapshot_from_being_repaired)
{
    struct cluster *cluster = start_with_snapshots(3, 49);
    unsigned leader = leader_of(cluster), hurt = (leader + 1) % 3;
    propose_many(cluster, leader, 800, 4);
    cluster_run(cluster, SECOND);
    corrupt_snapshot(cluster, hurt);
    cluster_crash(cluster, hurt);
    cluster_files_full(cluster, hurt, true);
    ck_assert_msg(cluster_start(cluster, hurt), "%s", cluster_why(cluster));
    cluster_run(cluster, SECOND);
    ck_assert_ptr_nonnull(strstr(status_of(cluster, hurt).not_ready, "no space left"));
    cluster_files_full(cluster, hurt, false);
    ck_assert(run_until_operational(cluster, hurt));
    cluster_close(cluster);
}

TEST(repair_of_a_snapshot_survives_crashes_on_both_sides) /* J7, T40 */
{
    uint64_t resumed = 0;
    for (uint64_t round = 0; round < unit_rounds(10); round++) {
        struct cluster *cluster = start_with_snapshots(3, 0x4400 + round);
        struct random *dice = cluster_random(cluster);
        unsigned hurt = (leader_of(cluster) + 1) % 3;
        propose_many(cluster, leader_of(cluster), 1500, 4);
        cluster_run(cluster, SECOND);
        corrupt_snapshot(cluster, hurt);
        cluster_crash(cluster, hurt);
        if (random_chance(dice, 1, 2)) propose_many(cluster, leader_of(cluster), 300, 4);
        for (unsigned starts = 0; starts < 20; starts++) {
            unsigned i = random_chance(dice, 2, 3) ? hurt : (unsigned)random_below(dice, 3);
            if (cluster_runs(cluster, i))
                cluster_crash(cluster, i);
            else
                ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
            if (cluster_runs(cluster, hurt) && !status_of(cluster, hurt).operational) resumed++;
            cluster_run(cluster, random_below(dice, 20 * CLUSTER_MS));
        }
        for (unsigned i = 0; i < 3; i++)
            if (!cluster_runs(cluster, i)) ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
        ck_assert(run_until_operational(cluster, hurt));
        ck_assert(cluster_run_until_level(cluster, 20 * SECOND));
        cluster_check(cluster);
        cluster_close(cluster);
    }
    printf("starts of a node without a snapshot: %" PRIu64 "\n", resumed);
    ck_assert_uint_gt(resumed, 0);
}

/* Corrupt a random place in the journal's frames, before the first page that was never written. */
static void corrupt_journal(struct cluster *cluster, unsigned i, struct random *dice)
{
    uint64_t bytes, end = FRAME_PAGE_BYTES;
    uint8_t *file = cluster_file(cluster, i, "journal", &bytes);
    while (end < bytes && file[end] != 0) end += FRAME_PAGE_BYTES;
    uint64_t at = FRAME_PAGE_BYTES + random_below(dice, end - FRAME_PAGE_BYTES);
    uint64_t length = random_chance(dice, 1, 2) ? 1 : 512;
    if (length > 1) at &= ~UINT64_C(511);
    for (uint64_t k = 0; k < length; k++) file[at + k] ^= (uint8_t)(1 + random_below(dice, 255));
}

TEST(corruption_on_a_minority_is_repaired_or_named) /* J7 */
{
    uint64_t seed = unit_seed(0x3a37), named = 0, waited = 0, rounds = unit_rounds(60);
    for (uint64_t round = 0; round < rounds; round++) {
        struct cluster *cluster = start(seed + round);
        struct random dice;
        random_seed(&dice, seed ^ round);
        propose(cluster, 20 + (unsigned)random_below(&dice, 100));
        cluster_run(cluster, random_below(&dice, 300) * CLUSTER_MS);
        unsigned hurt = (unsigned)random_below(&dice, 3);
        propose(cluster, 1 + (unsigned)random_below(&dice, 40));
        raft_index stored = status_of(cluster, hurt).storage.stored;
        cluster_crash(cluster, hurt);
        if (stored > 0 && random_chance(&dice, 1, 3))
            cluster_corrupt(cluster, hurt, 1 + random_below(&dice, stored));
        else
            corrupt_journal(cluster, hurt, &dice);
        propose(cluster, 10);
        if (!cluster_start(cluster, hurt)) {
            ck_assert_msg(strstr(cluster_why(cluster), "member replace") != NULL, "%s", cluster_why(cluster));
            named++;
        } else {
            waited += !status_of(cluster, hurt).operational;
            ck_assert_msg(cluster_run_until_level(cluster, 60 * SECOND), "round %lu: %s", (unsigned long)round,
                          cluster_runs(cluster, hurt) ? status_of(cluster, hurt).not_ready : cluster_why(cluster));
            ck_assert(cluster_runs(cluster, hurt));
        }
        cluster_check(cluster);
        cluster_close(cluster);
    }
    printf("%lu corruptions: %lu repaired by the others, %lu named\n", (unsigned long)rounds, (unsigned long)waited,
           (unsigned long)named);
    if (rounds >= 60) ck_assert_uint_gt(waited, 0); /* in a short run all corruption may be harmless */
}

TEST(a_corrupt_entry_that_the_own_snapshot_contains_needs_no_other_member) /* J7 */
{
    struct cluster *cluster = start_with_snapshots(1, 50);
    for (unsigned k = 0; k < 40; k++) propose(cluster, 10);
    cluster_run(cluster, SECOND);
    const struct storage_status before = status_of(cluster, 0).storage;
    ck_assert_uint_lt(before.base, before.snapshot);
    cluster_crash(cluster, 0);
    cluster_corrupt(cluster, 0, before.snapshot);

    ck_assert_msg(cluster_start(cluster, 0), "%s", cluster_why(cluster));

    ck_assert_uint_eq(status_of(cluster, 0).storage.base, before.snapshot);
    ck_assert_uint_lt(status_of(cluster, 0).storage.log_bytes, before.log_bytes);
    propose(cluster, 400);
    ck_assert_uint_eq(cluster_applied_count(cluster, 0), 800);
    cluster_close(cluster);
}

/* Corrupt the first entry of the frame that ends with this entry. */
static void corrupt_frame_of(struct cluster *cluster, unsigned i, raft_index last)
{
    uint64_t bytes;
    uint8_t *file = cluster_file(cluster, i, "journal", &bytes);
    for (uint64_t at = FRAME_PAGE_BYTES; at < bytes; at += FRAME_PAGE_BYTES) {
        struct frame_header frame;
        if (frame_header_read(file + at, bytes - at, &frame) == 0 && frame.entry_count > 0 &&
            frame.group.last_index == last)
            file[at + frame.header_bytes + ENTRY_HEADER_BYTES] ^= 1;
    }
}

static void expect_repaired_for_good(struct cluster *cluster, unsigned hurt)
{
    ck_assert_msg(cluster_start(cluster, hurt), "%s", cluster_why(cluster));
    ck_assert(!status_of(cluster, hurt).operational);
    ck_assert_msg(run_until_operational(cluster, hurt), "%s", cluster_why(cluster));

    cluster_crash(cluster, hurt);
    ck_assert_msg(cluster_start(cluster, hurt), "%s", cluster_why(cluster));
    ck_assert(status_of(cluster, hurt).operational);
    propose(cluster, 400);
    ck_assert(cluster_run_until_level(cluster, 20 * SECOND));
    cluster_check(cluster);
    cluster_close(cluster);
}

/* _i: bit 0 = an entry after the snapshot; bit 1 = the last entry in data.mdb; bit 2 = the journal; bit 3 = the snapshot */
TEST_LOOP(a_repair_falls_back_to_a_snapshot_if_the_others_have_compacted_the_entry, 1, 16) /* J7 */
{
    struct cluster *cluster = start_with_snapshots(3, 51);
    unsigned leader = leader_of(cluster), hurt = (leader + 1) % 3;
    propose(cluster, 200);
    cluster_run(cluster, SECOND);
    propose_many(cluster, leader, 4, 1);
    cluster_run(cluster, 20 * CLUSTER_MS);
    const struct node_status before = status_of(cluster, hurt);
    cluster_kill(cluster, hurt);

    if (_i & 1) cluster_corrupt(cluster, hurt, before.storage.snapshot + 1);
    if (_i & 2) cluster_corrupt(cluster, hurt, before.storage.stored);
    if (_i & 4) corrupt_frame_of(cluster, hurt, before.raft.last_index);
    if (_i & 8) corrupt_snapshot_of(cluster, hurt, before.storage.snapshot);
    propose(cluster, 400);
    cluster_run(cluster, SECOND);
    for (unsigned i = 0; i < 3; i++) { /* empty the rings */
        if (i == hurt) continue;
        cluster_kill(cluster, i);
        ck_assert(cluster_start(cluster, i));
    }

    expect_repaired_for_good(cluster, hurt);
}

TEST(a_corrupt_entry_that_no_other_member_ever_had_is_overruled_by_a_snapshot) /* J7 */
{
    struct cluster *cluster = start_with_snapshots(3, 52);
    unsigned hurt = leader_of(cluster);
    propose(cluster, 20);
    cluster_run(cluster, SECOND);
    for (unsigned i = 0; i < 3; i++) sim_net_partition(cluster_net(cluster), hurt, i, true);
    propose_many(cluster, hurt, 20, 1);
    cluster_run(cluster, 20 * CLUSTER_MS);
    raft_index last = status_of(cluster, hurt).raft.last_index;
    cluster_kill(cluster, hurt);

    corrupt_frame_of(cluster, hurt, last);
    for (unsigned i = 0; i < 3; i++) sim_net_partition(cluster_net(cluster), hurt, i, false);
    ck_assert_uint_lt(status_of(cluster, leader_of(cluster)).raft.last_index, last);

    expect_repaired_for_good(cluster, hurt);
}
