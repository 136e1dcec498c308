/* SPDX-License-Identifier: Apache-2.0 */
/* dry_run_plan.c - see dry_run_plan.h. A child may have written anything into its channel (X1). */
#include "server/node/apply/dry_run_plan.h"

#include <string.h>

struct dry_run_quote {
    char text[384];
};

/* Copies a text from a child's memory, where it may lack its final zero. */
static struct dry_run_quote dry_run_quote(const char *text, size_t capacity)
{
    struct dry_run_quote quote;
    text_printable(quote.text, sizeof quote.text, text, strnlen(text, capacity));
    return quote;
}

/* Sets a word on the child's board, and returns whether the child has answered with this flag. */
static bool dry_run_child_delivers(struct child *child, _Atomic uint32_t *request, enum runner_flag answer)
{
    if (!atomic_exchange(request, true)) child->process->wake(child->process, RUNNER_MACHINE);
    return (child->channel.board->flags & answer) != 0;
}

bool dry_run_plan_get_declarations(struct child *original)
{
    return dry_run_child_delivers(original, &original->channel.board->declarations_wanted, RUNNER_DECLARED);
}

bool dry_run_plan_add_losses(struct dry_run_details *details, struct child *original, struct child *candidate,
                             bool is_rollback)
{
    const bool has_before = dry_run_child_delivers(original, &original->channel.board->counts_wanted, RUNNER_COUNTED);
    const bool has_after = dry_run_child_delivers(candidate, &candidate->channel.board->counts_wanted, RUNNER_COUNTED);
    if (!has_before || !has_after) return false;

    const struct row_counts *before = original->channel.row_counts;
    const struct row_counts *after = candidate->channel.row_counts;
    const struct row_counts *failed = before->failure[0] != 0 ? before : after;
    if (failed->failure[0] != 0) {
        DRY_RUN_NOTE(details->notes, "the rows were not compared, because the %s version cannot count them: %s",
                     failed == before ? "active" : "new", dry_run_quote(failed->failure, sizeof failed->failure).text);
        return true;
    }

    char losses[1024];
    row_counts_find_losses(before, after, is_rollback, losses, sizeof losses);
    if (losses[0] != 0) DRY_RUN_NOTE(details->risks, "this upgrade deletes data: %s", losses);
    return true;
}

bool dry_run_plan_add_findings(struct dry_run_details *details, const struct child *candidate)
{
    if (!candidate->plan.compares_with_parent) return true;
    if ((candidate->channel.board->flags & RUNNER_COMPARED) == 0) return false;

    const struct findings *findings = candidate->channel.findings;
    struct finding line;
    for (size_t i = 0; findings_get(findings, FINDING_RISK, i, &line); i++)
        DRY_RUN_NOTE(details->risks, "%s", line.text);

    for (size_t i = 0; findings_get(findings, FINDING_DRAWBACK, i, &line); i++)
        DRY_RUN_NOTE(details->drawbacks, "%s", line.text);

    for (size_t i = 0; findings_get(findings, FINDING_NOTE, i, &line); i++)
        text_append(details->notes, sizeof details->notes, "\nnote: %s", line.text);
    return true;
}

void dry_run_plan_add_warnings(struct dry_run_details *details, const struct child *candidate)
{
    const struct channel_board *board = candidate->channel.board;
    const struct dry_run_quote risk = dry_run_quote(board->restore_risk, sizeof board->restore_risk);
    const struct dry_run_quote warning = dry_run_quote(board->restore_warning, sizeof board->restore_warning);

    if (risk.text[0] != 0) DRY_RUN_NOTE(details->risks, "%s", risk.text);
    if (warning.text[0] != 0) DRY_RUN_NOTE(details->drawbacks, "%s", warning.text);
}

void dry_run_plan_add_long_calls(const struct apply *apply, struct dry_run_details *details,
                                 const struct child *candidate)
{
    const struct call_limits limits = {candidate->status.cpu_limit_ms, .has_budget = candidate->status.has_runtime};
    if (limits.cpu_ms == 0) return;

    char methods[1024] = "";
    apply->list_long_calls(apply->listener, limits, methods, sizeof methods);

    const char *remedy = limits.has_budget ? "lockstep_allow()" : "host->limit_cpu()";
    if (methods[0] != 0)
        DRY_RUN_NOTE(details->drawbacks,
                     "the new version limits what a call may cost, so these methods fail unless they fit, or raise "
                     "their limit with %s: %s",
                     remedy, methods);
    else
        text_append(details->notes, sizeof details->notes,
                    "\nnote: the new version limits what a call may cost, unless it uses %s; this node has seen no "
                    "long call, but knows only those since its start",
                    remedy);
}
