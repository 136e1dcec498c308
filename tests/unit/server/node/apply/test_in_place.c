/* SPDX-License-Identifier: Apache-2.0 */
/* test_in_place.c - a machine and a peer read old entries in the log's map, but cannot hold the map for long.
 * tests/bench/cost shows with real processes that nothing is copied otherwise. */
#include "server/node/layers.h"
#include "tests/unit/server/node/machines.h"

TEST_FIXTURE(NULL, finish);

TEST(slow_machine_goes_on_with_copies)
{
    enum { RUNS = 10, COMMANDS = 1 + 20 * RUNS };
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    for (int i = 0; i < RUNS; i++) {
        propose_many(cluster, 0, 20, 10);
        cluster_run(cluster, SECOND); /* a run ends at each checkpoint */
    }
    cluster_kill(cluster, 0);
    cluster_machine_slow(cluster, 0, SECOND / 2);
    start_node(0);
    run_until(cluster_log_readers(cluster, 0) == 1, SECOND);
    run_until(cluster_log_readers(cluster, 0) == 0, 2 * SECOND);
    ck_assert_uint_lt(cluster_applied_count(cluster, 0), COMMANDS);
    cluster_machine_slow(cluster, 0, 0);
    expect_healthy(CLUSTER_V1);
    ck_assert_uint_eq(status_of(cluster, 0).counters.machine_faults, 0);
    cluster_check(cluster);
}

TEST(machine_that_cannot_map_the_log_holds_no_range) /* nothing would wake the node at the end of such a range */
{
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    fill_log();
    cluster_kill(cluster, 0);
    cluster_machine_without_mapping(cluster, 0);
    cluster_machine_slow(cluster, 0, SECOND / 10);
    start_node(0);
    for (int ms = 0; ms < 1000; ms++, cluster_run(cluster, CLUSTER_MS))
        ck_assert_uint_eq(cluster_log_readers(cluster, 0), 0);
    cluster_machine_slow(cluster, 0, 0);
    expect_healthy(CLUSTER_V1);
}

TEST(machine_that_keeps_its_pointers_starts_again_without_the_map)
{
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    propose_to(CLUSTER_FAULTY);
    cluster_run(cluster, SECOND);
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS});
    restart_with(0, CLUSTER_V1, false);
    ck_assert_uint_eq(cluster_log_readers(cluster, 0), 1);
    for (int seconds = 0; seconds < 200; seconds++, cluster_run(cluster, SECOND))
        cluster_node(cluster, 0)->machine->child->channel.board->call_progress++;
    ck_assert_uint_eq(cluster_log_readers(cluster, 0), 0);
    ck_assert_uint_eq(status_of(cluster, 0).counters.machine_starts, 2);
    ck_assert_uint_eq(status_of(cluster, 0).counters.machine_faults, 0);
}

/* _i: the machine 0 = crashes; 1 = is slow, and would get copies; 2 = finishes its range */
TEST_LOOP(entry_that_goes_bad_under_the_machine_is_not_blamed_on_it, 0, 3)
{
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    for (int i = 0; i < 10; i++) {
        propose_many(cluster, 0, 20, 10);
        cluster_run(cluster, SECOND);
    }
    propose_to(CLUSTER_FAULTY);
    cluster_run(cluster, SECOND);
    cluster_kill(cluster, 0);
    cluster_machine_slow(cluster, 0, _i == 1 ? SECOND / 2 : SECOND / 50);
    if (_i == 0) fault_everywhere(apply_crashes);
    start_node(0);
    run_until(cluster_log_readers(cluster, 0) == 1, SECOND);

    run_until(cluster_applied_count(cluster, 0) > 0, SECOND);
    cluster_corrupt(cluster, 0, 2);

    while (cluster_runs(cluster, 0) && cluster_log_readers(cluster, 0) == 1) cluster_run(cluster, CLUSTER_MS);
    ck_assert(!cluster_runs(cluster, 0));
    expect_words(cluster_why(cluster), "in data.mdb");
}

static const struct transport_ops *real_ops;
static const struct iovec *unsent;

static int stalled_send(struct transport *t, const struct transport_send *send)
{
    if (send->entries_bytes == 0) return real_ops->send(t, send);
    unsent = send->entries;
    return 0;
}

static bool stalled_entries_idle(struct transport *t, unsigned peer)
{
    return unsent == NULL && real_ops->entries_idle(t, peer);
}

TEST(slow_peer_goes_on_with_copies)
{
    begin_with((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG});
    isolate(other, true);
    fill_log();
    struct transport *transport = cluster_node(cluster, leader)->transport;
    struct transport_ops stalled = *(real_ops = transport->ops);
    stalled.send = stalled_send;
    stalled.entries_idle = stalled_entries_idle;
    transport->ops = &stalled;
    isolate(other, false);
    run_until(unsent != NULL, 2 * SECOND);
    const void *original = unsent->iov_base;
    cluster_run(cluster, SECOND / 2);
    ck_assert_uint_eq(cluster_log_readers(cluster, leader), 1);
    ck_assert_ptr_eq(unsent->iov_base, original);

    cluster_run(cluster, SECOND);
    ck_assert_uint_eq(cluster_log_readers(cluster, leader), 0);
    ck_assert_ptr_ne(unsent->iov_base, original);
    ck_assert_mem_eq(unsent->iov_base, original, unsent->iov_len);
    transport->ops = real_ops;
    expect_healthy(CLUSTER_V1);
    ck_assert_uint_eq(cluster_log_readers(cluster, leader), 0);
}
