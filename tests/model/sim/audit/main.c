/* SPDX-License-Identifier: Apache-2.0 */
/* main.c - audited-sim: the simulator with hooks for the accounts, the locks and the indexes. With any other state
 * machine, it makes the same runs as lockstep-sim. */
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "kit/sim/program.h"
#include "tests/model/sim/audit/audit.h"

enum { ACCOUNTS_KEPT_BYTES_MAX = 512 }; /* a row with the longest reply of the accounts */

static struct audit_run *audit_run_open()
{
    struct audit_run *run = calloc(1, sizeof *run);
    lk_assert(run != nullptr);
    return run;
}

static void audit_run_close(struct world *world)
{
    transfers_close(world);
    free(world->audit);
}

/* audit_find_hooks() adds what differs between the state machines. */
static struct sim_hooks audit_hooks = {
    .program = "audited-sim",

    .run_open = audit_run_open,
    .run_close = audit_run_close,
    .forget_from = transfers_forget_from,
    .lag_think_ns = audit_lag_think_ns,
    .run_phases = audit_run_phases,

    .await_result = transfers_await,
    .make_query = transfers_make_query,
    .result_answered = transfers_answered,
    .probe_answered = query_time_check,

    .process_open = audit_open,
    .process_close = audit_close,
    .command_begin = audit_begin,
    .command_event = audit_event,
    .command_answer = audit_answered,
    .command_end = audit_end,
    .check_state = audit_state,
    .forces_upgrade = audit_forces_upgrade,

    .print_counts = audit_print_counts,
    .is_untested = audit_is_untested,
};

static const struct sim_hooks *audit_find_hooks(const char *machine)
{
    if (strcmp(machine, AUDIT_ACCOUNTS) == 0) {
        audit_hooks.commands = accounts_commands;
        audit_hooks.queries = accounts_queries;
        audit_hooks.transfers = accounts_transfers;
        audit_hooks.kept_reply_bytes_max = ACCOUNTS_KEPT_BYTES_MAX;
    } else if (strcmp(machine, AUDIT_LOCKS) == 0) {
        audit_hooks.commands = locks_commands;
        audit_hooks.queries = locks_queries;
        audit_hooks.wants_watchers = true;
    } else if (strcmp(machine, AUDIT_INDEXES) == 0) {
        audit_hooks.commands = indexes_commands;
        audit_hooks.queries = indexes_queries;
        audit_hooks.adjust_plan = plan_meet_builds;
    } else {
        return nullptr;
    }
    return &audit_hooks;
}

int main(int argc, char **argv)
{
    return sim_program_run(argc, argv, audit_find_hooks);
}
