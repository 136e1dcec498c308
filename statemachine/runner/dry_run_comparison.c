/* SPDX-License-Identifier: Apache-2.0 */
/* dry_run_comparison.c - the runner's part in comparing two versions (statemachine/comparison/README.md).
 *
 * The runner of the active version writes its declarations into its channel, and the node copies them into that of the
 * candidate. The candidate's runner then examines its rows in steps, and publishes the findings.
 *
 * Thread: the state machine thread. Owns: runner->comparing. */
#include <stdlib.h>

#include "proto/api/pb.h"
#include "statemachine/comparison/index_plan.h"
#include "statemachine/runner/internal.h"

/* All zero if the runtime does not answer. */
static struct pb_usage runner_read_usage(struct runner *runner)
{
    const struct reply reply =
        runner_ask(runner, &(struct query_record){.kind = KIND_GET_USAGE}, (const uint8_t *)"", 0);
    struct pb_usage usage = {0};
    if (reply.error == 0 && reply.code == 0) (void)pb_read(slice_of_bytes(reply.body, reply.body_bytes), &usage);
    return usage;
}

static void runner_describe_version(struct runner *runner, struct declarations *ret)
{
    static const struct lockstep_managed no_definition;
    const struct lockstep_managed *definition = runtime_definition(&runner->table, RUNTIME_MANAGED);

    runner_enter(runner, CALL_RESTORE);
    declarations_describe(definition != nullptr ? definition : &no_definition, runner->env.drops_nested_fields, ret);
    runner_enter(runner, CALL_NONE);

    ret->usage_bytes = runner_read_usage(runner).bytes;
}

void runner_publish_declarations(struct runner *runner)
{
    if (!runner->board->declarations_wanted || (runner->board->flags & RUNNER_DECLARED) != 0) return;

    runner_describe_version(runner, runner->channel.declarations);
    if (!runner->stopped) board_flag(runner, RUNNER_DECLARED);
}

/* Returns false if memory has run out. */
static bool runner_begin_comparison(struct runner *runner)
{
    struct runner_comparing *comparing = &runner->comparing;
    comparing->own = malloc(sizeof *comparing->own);
    if (comparing->own == nullptr) return false;

    runner_describe_version(runner, comparing->own);
    const struct pb_usage usage = runner_read_usage(runner);
    comparing->quota_bytes = usage.quota;
    comparing->versions = (struct compared_versions){
        .old = runner->channel.declarations,
        .new = comparing->own,
        .is_rollback = runner->setup.is_rollback,
        .map = map_interface(runner->map),
        .converted = &comparing->converted,
        .pending_work = usage.timers + usage.jobs + usage.failed_jobs + usage.dead_letters + usage.waiting_messages,
    };

    comparing->comparison = comparison_open(&comparing->versions);
    return comparing->comparison != nullptr;
}

static bool runner_awaits_forecast(const struct runner *runner)
{
    return runner->setup.checks_work && LOCKSTEP_HAS(runner->runtime, forecast_indexes) &&
           index_plan_adds_index(&runner->comparing.versions);
}

static void runner_report_comparison(struct runner *runner)
{
    struct runner_comparing *comparing = &runner->comparing;
    const struct index_outlook outlook = {
        .quota_bytes = comparing->quota_bytes,
        .is_old_runtime = !LOCKSTEP_HAS(runner->runtime, forecast_indexes),
        .forecast = runner_awaits_forecast(runner) ? runner->runtime->forecast_indexes(runner->machine) : nullptr,
    };

    comparison_report(comparing->comparison, runner->channel.findings);

    /* The sizes of the kit's states mean nothing. */
    if (runner->setup.is_examined) index_plan_report(&comparing->versions, &outlook, runner->channel.findings);
    (void)comparing->versions.map->commit(comparing->versions.map);
}

bool runner_compare_versions(struct runner *runner)
{
    struct runner_comparing *comparing = &runner->comparing;
    if (!runner->board->has_predecessor || (runner->board->flags & RUNNER_COMPARED) != 0) return false;

    if (comparing->comparison == nullptr) {
        *runner->channel.findings = (struct findings){0};
        if (runner->map == nullptr) {
            board_flag(runner, RUNNER_COMPARED);
        } else if (!runner_begin_comparison(runner)) {
            runner->board->out_of_memory = true;
            runner_stop(runner, CAUSE_PROCESS, LOCKSTEP_ENOMEM, "out of memory for comparing the versions");
        }
        return true;
    }

    /* Unlike a query, these steps may wait for a cold disk. */
    runner_enter(runner, CALL_RESTORE);
    const bool has_rows_left = comparison_step(comparing->comparison);
    const bool is_complete = !has_rows_left && (runner->check.is_complete || !runner_awaits_forecast(runner));
    if (is_complete) runner_report_comparison(runner);
    runner_enter(runner, CALL_NONE);

    if (is_complete && !runner->stopped) board_flag(runner, RUNNER_COMPARED);
    return true;
}

void runner_comparison_close(struct runner *runner)
{
    comparison_close(runner->comparing.comparison);
    hash_set_close(&runner->comparing.converted);
    free(runner->comparing.own);
}
