/* SPDX-License-Identifier: Apache-2.0 */
/* dry_run_checks.c - examines the restored state in the leader's dry run: counts its rows, lets the runtime check them
 * (BG5), and compares the versions. The work is done in steps, one for each runner_work(), and the results are published on the board.
 *
 * Thread: the state machine thread. Owns: runner->check. */
#include <stdio.h>

#include "statemachine/runner/internal.h"

/* Whether the check has failed only for rows that cannot be decoded, and the node will decide what that means. */
static bool runner_reports_unreadable_rows(struct runner *runner)
{
    if (!runner->setup.is_examined || !runner->check.is_complete ||
        !LOCKSTEP_HAS(runner->runtime, describe_unreadable_rows))
        return false;

    const struct unreadable_rows rows = runner->runtime->describe_unreadable_rows(runner->machine);
    board_set(&runner->board->unreadable_count, rows.count);
    board_set(&runner->board->unreadable_hash, rows.hash);
    return true;
}

/* Let the runtime check the next rows, and return whether any remain (BG5). Each step is a call of its own, so
 * neither the call timeout nor the memory limit depends on the number of rows. */
static bool runner_check_rows(struct runner *runner)
{
    struct runtime_check *check = &runner->check;
    struct channel_board *board = runner->board;
    if (check->is_complete) return false;

    if (runner->runtime->check_rows != NULL) {
        runner_enter(runner, CALL_RESTORE);
        const int rc = runner->runtime->check_rows(runner->machine, check);
        if (rc != 0 && !runner_reports_unreadable_rows(runner)) runner_stop(runner, CAUSE_RETURNED, rc, check->text);
        runner_enter(runner, CALL_NONE);
    } else {
        check->is_complete = true;
    }
    if (runner->stopped) return false;

    board_set(&board->checked_rows, check->done);
    board_set(&board->check_total, check->total);
    if (!check->is_complete) return true;

    snprintf(board->check_warning, sizeof board->check_warning, "%s", check->text);
    board_flag(runner, RUNNER_CHECKED);
    return false;
}

bool runner_examine_state(struct runner *runner)
{
    runner_publish_declarations(runner);
    if (runner->stopped) return false;

    if (runner->board->counts_wanted && (runner->board->flags & RUNNER_COUNTED) == 0) {
        /* Unlike a query, this call may wait for a cold disk. */
        runner_enter(runner, CALL_RESTORE);
        const bool has_more = runner_count_rows(runner);
        runner_enter(runner, CALL_NONE);

        if (!has_more && !runner->stopped) board_flag(runner, RUNNER_COUNTED);
        return true;
    }

    const bool checks_more = runner->setup.checks_work && runner_check_rows(runner);
    const bool compares_more = !runner->stopped && runner_compare_versions(runner);
    return checks_more || compares_more;
}
