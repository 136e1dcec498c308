/* SPDX-License-Identifier: Apache-2.0 */
/* phases.c - what the tests' state machines change in the course of a run: its plan, and two further phases.
 *   idle   for the accounts and the locks, a query must see a recent time while the clients rest
 *   drain  then the limits are lifted, and no work and no caller may wait any longer */
#include "kit/sim/workload.h"
#include "tests/model/sim/audit/audit.h"

void plan_meet_builds(struct sim_plan *plan)
{
    struct random r;
    random_seed(&r, plan->seed ^ UINT64_C(0x696e646578));

    plan->troubles_machine = true;
    if (plan->call_timeout_ns == 0) plan->call_timeout_ns = 2 * SIM_S;
    plan->fault_ns[FAULT_UPGRADE] = plan_log_uniform(&r, 300 * SIM_MS, 2 * SIM_S);

    /* Other faults leave little time for upgrades, so most seeds have fewer of them. */
    const uint64_t thinning = plan_log_uniform(&r, 1, 16);
    for (enum plan_fault kind = 0; kind < FAULT_UPGRADE; kind++) plan->fault_ns[kind] *= thinning;
    plan->safety_ns /= 2;

    /* Only a managed state machine can make a key forget its answer. The node trusts its snapshots. */
    plan->shows_runtime = true;
    plan->writes_wrong_snapshots = false;

    /* Only the calls of a service have idempotency keys. */
    if (!plan->has_service && !plan->has_stubs) plan->sessions.keys_max = 2048;
    plan->has_service |= !plan->has_stubs;

    /* A step of a build is a tick, which takes as long as a command. */
    plan->command_ns = plan_log_uniform(&r, SIM_MS, 8 * SIM_MS);
    plan->think_ns_max = plan->clients * plan_log_uniform(&r, 40 * SIM_MS, 200 * SIM_MS);
}

uint64_t audit_lag_think_ns(const struct world *world)
{
    /* That phase cannot be shortened for a heavy load, and each replay of a long log of accounts would take many
     * seconds. */
    return world->audit->has_accounts ? 200 * SIM_MS : 0;
}

/* Only for the simulator's own state machines, which tolerate any query. */
static void run_idle(struct world *world)
{
    run_enter_phase(world, "idle", 20);
    world_run_until(world, world->now_ns + 2 * SIM_S);

    query_time_probe(world);
    world_run_until(world, world->now_ns + SIM_S);
}

/* Lift all limits, and check that all postponed work completes and that every waiting client gets its result. */
static void run_drain(struct world *world)
{
    /* Each attempt runs a second of ticks. After a skip, 4,096 ticks may deliver only one message each (BG1). */
    enum { ATTEMPTS = 1000 };

    run_enter_phase(world, "drain", 9);
    workload_repeat(world->workload, world->audit->has_locks ? AUDIT_LOCKS_LAST_LINE : AUDIT_LAST_LINE);
    const uint64_t pause_ns = world->audit->has_locks ? SIM_S : 50 * SIM_MS; /* so that all deadlines pass */

    for (unsigned i = 0; i < ATTEMPTS && !world->audit->is_drained; i++) {
        const uint64_t pause_end_ns = world->now_ns + (i > 0 ? pause_ns : 0);
        world_run_until(world, pause_end_ns);
        run_until_progress(world, "the nodes");
    }
    if (!world->audit->is_drained)
        world_violated(world, "A26: messages, replies, timers or leases still wait, though the limits were lifted");

    for (size_t left = ATTEMPTS + 2 * world->audit->transfers.awaited_count; world->audit->transfers.awaited_count > 0;
         left--) {
        if (left == 0) world_violated(world, "L11: a client still waits for its result");
        /* A query at which an injected fault has ended the state machine is rejected for a minute. The last attempts
         * outlast that. */
        const uint64_t pause_end_ns = world->now_ns + (left <= 100 ? SIM_S : 0);
        world_run_until(world, pause_end_ns);
        run_until_progress(world, "the nodes");
    }
}

void audit_run_phases(struct world *world)
{
    if (!world->audit->has_accounts && !world->audit->has_locks) return;

    run_idle(world);
    run_drain(world);
}
