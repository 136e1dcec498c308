/* SPDX-License-Identifier: Apache-2.0 */
/* test_slow.c - R13: elections and transfers when disks or links are slower than the election timeout of 300 ms.
 * All times are simulated. */
#include "tests/support/unit.h"
#include "tests/unit/raft/cores.h"

#define MS      UINT64_C(1000000)
#define SECOND  (1000 * MS)
#define TICK_NS (5 * MS)

static struct cores *c;
static uint64_t flush_ns[CORES_MAX], delay_ns;

static void open_with_leader(uint32_t count, int seed)
{
    c = cores_open(count, 0, (uint64_t)seed + 1);
    cores_start_all(c);
    cores_elect(c, 1);
}

static void close_cores(void)
{
    cores_close(c);
}

TEST_FIXTURE(NULL, close_cores);

static void set_hardware(uint64_t each_flush_ns, uint64_t one_way_ns)
{
    for (unsigned i = 0; i < CORES_MAX; i++) flush_ns[i] = each_flush_ns;
    delay_ns = one_way_ns;
}

/* A flush covers the writes that were waiting when it began. */
static void tick_disk(struct cores_core *core)
{
    if (core->pending_count > 0 && core->pending[0].done_at_ns == 0)
        for (uint32_t i = 0; i < core->pending_count; i++)
            core->pending[i].done_at_ns = c->now_ns + flush_ns[core->id - 1];

    while (core->pending_count > 0 && core->pending[0].done_at_ns != 0 && core->pending[0].done_at_ns <= c->now_ns)
        cores_disk_done(core, false);
}

static void tick(void)
{
    cores_pass(c, TICK_NS, false);

    for (uint32_t i = 0; i < c->count; i++)
        if (c->cores[i].up) tick_disk(&c->cores[i]);

    for (uint32_t i = 0; i < c->message_count; i++)
        if (c->messages[i]->deliver_at_ns == 0) c->messages[i]->deliver_at_ns = c->now_ns + delay_ns;
    while (c->message_count > 0 && c->messages[0]->deliver_at_ns != 0 && c->messages[0]->deliver_at_ns <= c->now_ns)
        cores_deliver(c, 0, false, false);
}

/* Crash the leader, and expect that another one commits an entry in time. Returns how many terms that took. */
static raft_term fail_over(uint64_t within_ns)
{
    raft_member old = cores_leader(c);
    raft_term term = cores_status(c, old).term;
    cores_crash(c, old, 0);

    for (uint64_t end_ns = c->now_ns + within_ns; c->committed_in[c->committed_last] <= term; tick())
        ck_assert_msg(c->now_ns < end_ns, "no new leader has committed an entry");

    cores_start(c, old);
    return c->committed_in[c->committed_last] - term;
}

TEST_LOOP(equally_slow_disks_elect_a_leader_in_the_first_term, 0, 8)
{
    const uint64_t each_flush_ns = _i % 2 == 0 ? 400 * MS : 2 * SECOND;
    open_with_leader(_i < 4 ? 3 : 5, _i);
    set_hardware(each_flush_ns, 0);

    ck_assert_uint_eq(fail_over(3 * each_flush_ns + SECOND), 1);
}

TEST_LOOP(fast_candidate_waits_for_the_slow_voter_that_it_needs, 0, 8)
{
    open_with_leader(3, _i);
    set_hardware(0, 0);
    flush_ns[2] = 2 * SECOND;

    fail_over(15 * SECOND);
}

TEST_LOOP(round_trips_longer_than_the_timeout_elect_a_leader_that_stays, 0, 8)
{
    open_with_leader(_i < 4 ? 3 : 5, _i);
    set_hardware(0, 400 * MS);

    fail_over(30 * SECOND);
}

TEST(failover_is_fast_again_once_the_disks_are)
{
    open_with_leader(3, 0);
    set_hardware(2 * SECOND, 0);
    fail_over(10 * SECOND);

    set_hardware(0, 0);
    for (uint64_t end_ns = c->now_ns + 3 * SECOND; c->now_ns < end_ns;) tick();

    ck_assert_uint_eq(fail_over(400 * MS), 1);
}

/* Returns how long core 1 stays in its term. */
static uint64_t await_next_term(void)
{
    const uint64_t start_ns = c->now_ns;
    for (raft_term term = cores_status(c, 1).term; cores_status(c, 1).term == term; tick())
        ck_assert_msg(c->now_ns < start_ns + 30 * SECOND, "the term does not rise");

    return c->now_ns - start_ns;
}

TEST(outdated_term_does_not_cost_another_backoff)
{
    /* Only core 1 campaigns. Core 2's term is several steps ahead (R12), and the last step is an ordinary one. */
    enum { STEPS = 4 };
    const raft_term log[] = {1}, far_term = 1 + STEPS * RAFT_TERM_RISE_MAX;
    c = cores_open(2, 0, 1);
    cores_lay_log(c, 1, log, 1, 0, (struct raft_hard_state){.term = 1});
    cores_lay_log(c, 2, log, 1, 0, (struct raft_hard_state){.term = far_term});
    cores_start_all(c);
    struct raft_event decline = {.type = RAFT_EVENT_DECLINE_LEADERSHIP, .as.decline_leadership = {true}};
    cores_step(cores_core(c, 2), &decline, false);

    /* One slow write makes core 1 back off to 4 s. */
    set_hardware(2 * SECOND, 0);
    await_next_term();
    tick();
    set_hardware(0, 0);
    ck_assert_uint_gt(await_next_term(), 4 * SECOND);

    /* The remaining steps and the campaign each follow after a configured timeout, which is below 600 ms. */
    while (cores_status(c, 1).term <= far_term) ck_assert_uint_lt(await_next_term(), 700 * MS);
}

TEST(transfer_under_load_succeeds_with_slow_disks)
{
    open_with_leader(3, 0);
    set_hardware(400 * MS, 0);
    const raft_term term = cores_status(c, 1).term;

    for (unsigned ticks = 0; ticks < 6 * SECOND / TICK_NS; ticks++) {
        if (ticks == 2 * SECOND / TICK_NS) ck_assert_int_eq(cores_transfer(cores_core(c, 1), 3), 0);
        if (ticks % 20 == 0 && cores_status(c, 1).writable) cores_propose(cores_core(c, 1), 64, false);
        tick();
    }

    ck_assert_uint_eq(cores_leader(c), 3);
    ck_assert_uint_eq(cores_status(c, 3).term, term + 1);
}

TEST(leader_stays_while_one_entry_takes_many_timeouts_to_arrive)
{
    open_with_leader(2, 0);
    set_hardware(0, 0);
    const raft_term term = cores_status(c, 1).term;
    c->partitioned[0][1] = true; /* the heartbeats wait behind the entry */

    for (uint64_t end_ns = c->now_ns + 3 * SECOND; c->now_ns < end_ns; tick()) {
        struct raft_event contact = {.type = RAFT_EVENT_CONTACT, .as.contact = {.from = 1, .term = term}};
        cores_step(cores_core(c, 2), &contact, false);
    }

    ck_assert_uint_eq(cores_leader(c), 1);
}
