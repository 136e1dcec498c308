/* SPDX-License-Identifier: Apache-2.0 */
/* dry_run_comparison.c - the runner's part in comparing two versions (statemachine/comparison/README.md).
 *
 * The runner of the active version writes its declarations into its channel, and the node copies them into that of the
 * candidate. The candidate's runner watches its convert(), then examines its rows in steps, and publishes the findings.
 *
 * Thread: the state machine thread. Owns: runner->comparing. */
#include <stdlib.h>

#include "proto/api/pb.h"
#include "statemachine/comparison/feed_plan.h"
#include "statemachine/comparison/index_plan.h"
#include "statemachine/runner/internal.h"

struct usage_reply {
    struct lockstep_replies interface; /* must be first: the runtime gets a pointer to this member */
    struct pb_usage usage;
};

static void usage_reply_take(struct lockstep_replies *replies, enum lockstep_outcome outcome, int32_t,
                             const void *bytes, size_t count)
{
    struct usage_reply *reply = (struct usage_reply *)(void *)replies;
    if (outcome == LOCKSTEP_OK) (void)pb_read(slice_of_bytes(bytes, count), &reply->usage);
}

/* All zero if the runtime does not answer. */
static struct pb_usage runner_read_usage(struct runner *runner)
{
    struct usage_reply reply = {
        .interface = {.size = sizeof reply.interface, .answer = usage_reply_take, .client = ""}};
    if (runner->runtime->kind == RUNTIME_MANAGED)
        (void)runner->runtime->answer(runner->machine, KIND_GET_USAGE, (const uint8_t *)"", 0, &reply.interface);
    return reply.usage;
}

static void runner_describe_version(const struct runner *runner, struct declarations *ret)
{
    static const struct lockstep_managed no_definition;
    const struct lockstep_managed *definition = runtime_definition(&runner->table, RUNTIME_MANAGED);
    declarations_describe(definition != nullptr ? definition : &no_definition, runner->env.drops_nested_fields, ret);
}

void runner_publish_declarations(struct runner *runner)
{
    if (!runner->board->declarations_wanted || (runner->board->flags & RUNNER_DECLARED) != 0) return;

    runner_enter(runner, CALL_RESTORE);
    runner_describe_version(runner, runner->channel.declarations);
    runner->channel.declarations->usage_bytes = runner_read_usage(runner).bytes;
    runner_enter(runner, CALL_NONE);

    if (!runner->stopped) board_flag(runner, RUNNER_DECLARED);
}

/* Returns false if memory has run out. */
static bool runner_begin_comparison(struct runner *runner)
{
    struct runner_comparing *comparing = &runner->comparing;
    comparing->own = malloc(sizeof *comparing->own);
    if (comparing->own == nullptr) return false;

    runner_describe_version(runner, comparing->own);
    comparing->versions = (struct compared_versions){.old = runner->channel.declarations,
                                                     .new = comparing->own,
                                                     .is_rollback = runner->setup.is_rollback,
                                                     .map = map_interface(runner->map)};

    comparing->comparison = comparison_open(&comparing->versions);
    return comparing->comparison != nullptr;
}

static void runner_on_converted_key(void *comparison, struct lockstep_bytes key, struct lockstep_bytes old_value)
{
    comparison_note_write(comparison, key, old_value);
}

int runner_restore_observed(struct runner *runner, struct lockstep_reader *reader)
{
    if (!runner->board->has_predecessor || runner->map == nullptr)
        return runner->table.restore(runner->machine, reader);
    if (!runner_begin_comparison(runner)) return LOCKSTEP_ENOMEM;

    map_observe(runner->map, (struct map_observer){runner_on_converted_key, runner->comparing.comparison});
    const int rc = runner->table.restore(runner->machine, reader);
    map_observe(runner->map, (struct map_observer){0});
    return rc;
}

static bool runner_awaits_forecast(const struct runner *runner)
{
    return runner->setup.checks_work && LOCKSTEP_HAS(runner->runtime, forecast_indexes) &&
           index_plan_adds_index(&runner->comparing.versions);
}

static void runner_report_comparison(struct runner *runner)
{
    struct runner_comparing *comparing = &runner->comparing;
    const struct pb_usage usage = runner_read_usage(runner);
    const struct index_outlook outlook = {
        .usage_bytes = usage.bytes,
        .quota_bytes = usage.quota,
        .is_old_runtime = !LOCKSTEP_HAS(runner->runtime, forecast_indexes),
        .forecast = runner_awaits_forecast(runner) ? runner->runtime->forecast_indexes(runner->machine) : nullptr,
    };

    const uint64_t work_count =
        usage.timers + usage.jobs + usage.failed_jobs + usage.dead_letters + usage.waiting_messages;
    *runner->channel.findings = (struct findings){0};
    comparison_report(comparing->comparison, work_count, runner->channel.findings);

    /* The sizes of the kit's states mean nothing, and their feeds have no consumers. */
    if (runner->setup.is_examined) {
        const struct compared_versions *versions = &comparing->versions;
        index_plan_report(versions, &outlook, runner->channel.findings);
        feed_plan_report_stops(versions->old, versions->new, FINDING_RISK, runner->channel.findings);
        feed_plan_report_starts(versions->old, versions->new, versions->map, runner->channel.findings);
    }
    (void)comparing->versions.map->commit(comparing->versions.map);
}

bool runner_compare_versions(struct runner *runner)
{
    struct runner_comparing *comparing = &runner->comparing;
    if (!runner->board->has_predecessor || (runner->board->flags & RUNNER_COMPARED) != 0) return false;

    /* The new version is not managed, and has accepted the state all the same. */
    if (comparing->comparison == nullptr) {
        *runner->channel.findings = (struct findings){0};
        board_flag(runner, RUNNER_COMPARED);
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
    free(runner->comparing.own);
}
