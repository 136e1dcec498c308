/* SPDX-License-Identifier: Apache-2.0 */
/* dry_run.c - tries another version beside the running machine.
 * Owns: the candidate's child, a child that restores the candidate's own snapshot, and a child with the active version.
 *
 * Once an upgrade is in the log, a version that does not start halts every replica. So the new version, the
 * "candidate", is first started in a temporary process whose results no client sees (U6). The candidate starts
 * from a snapshot of the running machine, as it will at the upgrade. It cannot compare the hash of that snapshot, so
 * the active version restores such a snapshot first (N5). */
#include <string.h>

#include "base/text.h"
#include "server/node/apply/apply.h"

enum { DRY_RUN_STARTS_MAX = 3 };

struct node_dry_run {
    struct dry_run_report report;
    struct dry_run_details details;
    bool is_own;                    /* this node asks the others for the dry run */
    bool checks_work;               /* only on the leader, because all members have the same work and rows */
    struct child *candidate;        /* runs the new version */
    struct child *reader;           /* runs the new version too, and restores a snapshot that `candidate` writes */
    struct child *active;           /* runs the current version, and verifies that version's snapshot */
    struct child *replay;           /* runs the current version up to the entry at which the replica fails */
    unsigned starts;                /* the attempts so far */
    struct machine_version version; /* of the candidate, once it has passed */
};

const struct dry_run_report *node_dry_run_report(const struct apply *apply)
{
    return &apply->dry_run->report;
}

const struct dry_run_details *node_dry_run_details(const struct apply *apply)
{
    return &apply->dry_run->details;
}

struct machine_version node_dry_run_version(const struct apply *apply)
{
    return apply->dry_run->version;
}

static void dry_run_close_children(struct apply *apply)
{
    node_child_close(apply, &apply->dry_run->reader);
    node_child_close(apply, &apply->dry_run->candidate);
    node_child_close(apply, &apply->dry_run->active);
    node_child_close(apply, &apply->dry_run->replay);
    apply->dry_run->details.checking_ns = 0;
}

void node_dry_run_end(struct apply *apply)
{
    dry_run_close_children(apply);
    *apply->dry_run = (struct node_dry_run){.report.number = 0};
    node_reports_soon(apply);
}

static void dry_run_set(struct apply *apply, uint64_t number, const struct version_id *id)
{
    node_dry_run_end(apply);
    apply->dry_run->report = (struct dry_run_report){.number = number, .id = *id};
}

void node_dry_run_begin(struct apply *apply, const struct version_id *id, bool is_forced)
{
    dry_run_set(apply, apply->env.random(apply->env.context) | 1, id); /* never 0 */
    apply->dry_run->is_own = true;
    apply->dry_run->checks_work = !is_forced;
}

static void dry_run_fail(struct apply *apply, const char *prefix, const char *why)
{
    struct dry_run_report *report = &apply->dry_run->report;
    struct dry_run_details *details = &apply->dry_run->details;
    report->state = DRY_RUN_FAILED;
    text_append(report->why, sizeof report->why, "%s%s", prefix, why);
    text_append(details->why, sizeof details->why, "%s%s", prefix, why);
    dry_run_close_children(apply);
    node_reports_soon(apply);
}

static void dry_run_fail_active(struct apply *apply, const char *why)
{
    char text[NODE_WHY_BYTES_MAX] = "";
    text_append(text, sizeof text, "%s; " NODE_SUBSTITUTE_ADVICE, why,
                version_hex(&node_record(apply)->active.id).text);
    dry_run_fail(apply, "the active version ", text);
}

static bool dry_run_has_work_to_check(const struct apply *apply)
{
    return apply->dry_run->checks_work && node_record(apply)->active.runtime.format != 0;
}

/* A replica that fails at a command offers no state, and its newest snapshot lacks the recent timers, jobs and rows
 * that the candidate has to check (MS15). So a child replays the log up to that command's entry. Returns false while
 * that goes on. If the replay fails, t->replay is NULL and the snapshot must do, because the upgrade may be the fix. */
static bool dry_run_replay_is_over(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    if (t->replay == NULL) {
        if (!dry_run_has_work_to_check(apply) || apply->machine->suspects_last == 0 || t->starts > 0) return true;

        const struct child_plan plan = {
            .is_dry_run = true, .applies = true, .end = {apply->machine->fault_at.index, 0}, .answer_from = UINT64_MAX};
        t->replay = node_child_open(apply, &plan);
        return t->replay == NULL;
    }

    const struct runner_status *status = &t->replay->status;
    const struct log_point end = t->replay->plan.end;
    const bool has_entries_left = !status->at_end && status->applied_index + 1 < end.index;
    if (!child_has_ended(t->replay) && (!status->started || has_entries_left)) return false;

    /* An earlier upgrade gives the child another end, perhaps within an entry, where it takes no snapshot. */
    const bool has_arrived = child_runs(t->replay) && log_point_compare(t->replay->end, end) == 0;
    if (!has_arrived || status->applied_index == 0) node_child_close(apply, &t->replay);
    return true;
}

/* Opens the dry run's next child. Called in each iteration until the candidate exists. */
static void dry_run_start(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    const struct runner_status *running = node_machine_status(apply);
    struct child_plan plan = {.is_dry_run = true};

    /* The upgrade will need a snapshot of the running state machine, so a dry run without that snapshot would prove
     * less. But a state machine that fails at a command may never take that snapshot, so then a replay or the newest
     * snapshot must do. */
    if (!running->started && !node_machine_fails(apply)) return;
    if (t->active != NULL && !child_runs(t->active) && !child_has_ended(t->active)) return;
    if (!dry_run_replay_is_over(apply)) return;

    /* `active`, if any, has now tried to restore the running version's snapshot. A fault of that child does not
     * block the upgrade, which may be the fix. Only a snapshot that silently loses state does. */
    bool is_verified = child_runs(t->active) || (t->active != NULL && child_is_blamed(t->active));
    bool uses_live_state = node_snapshot_flaw(apply) != FLAW_NOT_FROZEN && running->applied_index != 0 &&
                           !running->at_end && !node_machine_fails(apply);
    bool loses;
    if (is_verified)
        loses = child_found_state_wrong(t->active);
    else
        loses = !uses_live_state && node_snapshot_flaw(apply) == FLAW_LOSES_STATE;
    node_child_close(apply, &t->active);

    if (loses || (!is_verified && t->starts++ == DRY_RUN_STARTS_MAX)) {
        dry_run_fail_active(apply,
                            loses ? "cannot write its whole state (if it only forgets to freeze it, try without load)"
                                  : "has exited in each attempt, perhaps in a snapshot");
        return;
    }

    if (t->replay != NULL) {
        plan.source = CHILD_FROM_PARENT;
        plan.parent = t->replay;
    } else if (uses_live_state) {
        plan.source = CHILD_FROM_PARENT;
        plan.parent = apply->machine->child;

        /* Verify first, if a hash allows it. The built-in runtimes check their snapshots themselves. */
        if (running->has_state_hash && !running->has_runtime && !is_verified) {
            t->active = node_child_open(apply, &plan);
            return;
        }
    }

    t->details.misses_recent_work = dry_run_has_work_to_check(apply) && node_machine_fails(apply) && t->replay == NULL;

    plan.runs_candidate = true;
    plan.candidate = t->report.id;
    plan.checks_work = t->checks_work;
    t->candidate = node_child_open(apply, &plan);
    if (t->candidate == NULL) dry_run_close_children(apply);
}

/* Checks that the new version can read its own snapshots, and starts the child for that if necessary. Returns true
 * once the check has passed, or the candidate has nothing to write. */
static bool dry_run_reads_own_snapshot(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    if (child_runs(t->reader) || t->candidate->status.applied_index == 0) return true;

    struct child_plan plan = {.source = CHILD_FROM_PARENT,
                              .parent = t->candidate,
                              .is_dry_run = true,
                              .runs_candidate = true,
                              .candidate = t->report.id};
    if (t->reader == NULL) t->reader = node_child_open(apply, &plan);
    return false;
}

/* Notes the started candidate's progress, and returns whether it has no rows left to check (DK17). */
static bool dry_run_has_checked_rows(struct apply *apply)
{
    const struct child *candidate = apply->dry_run->candidate;
    const struct channel_board *board = candidate->channel.board;
    struct dry_run_details *details = &apply->dry_run->details;
    const bool is_done = !candidate->plan.checks_work || (board->flags & RUNNER_CHECKED) != 0;

    details->pause_ns = candidate->spool_ns + board->restore_ns;
    details->checking_ns = is_done ? 0 : details->checking_ns + apply->passed_ns;
    details->checked_rows = board->checked_rows;
    details->check_total = board->check_total;
    if (!is_done) return false;

    const size_t warning_bytes = strnlen(board->check_warning, sizeof board->check_warning);
    text_printable(details->warning, sizeof details->warning, board->check_warning, warning_bytes);
    return true;
}

static void dry_run_pass(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    t->version = t->candidate->version;
    t->report.state = DRY_RUN_PASSED;
    t->report.start_ns = t->candidate->start_ns;
    t->report.resident_bytes = t->candidate->process->resident_bytes(t->candidate->process);
    t->report.state_bytes = t->candidate->state_bytes;

    /* Each host has its own libraries, so each member reports how they affect the plugin. */
    const struct channel_board *board = t->candidate->channel.board;
    const size_t warning_bytes = strnlen(board->linkage_warning, sizeof board->linkage_warning);
    text_printable(t->report.why, sizeof t->report.why, board->linkage_warning, warning_bytes);

    dry_run_close_children(apply);
    node_reports_soon(apply);
}

/* Fails the dry run because the candidate or its reader has ended, or starts it over if the cause is temporary. */
static void dry_run_child_ended(struct apply *apply, const struct child *child)
{
    struct node_dry_run *t = apply->dry_run;

    /* If the plugin has turned out to be corrupt, it is no longer listed as stored. Start over, which fetches it
     * again (U5). */
    const bool was_corrupt = child->process != NULL && !node_version_is_stored(apply, &t->report.id);
    if ((was_corrupt && t->starts < DRY_RUN_STARTS_MAX) || child->fault.cause == CAUSE_OUTDATED) {
        dry_run_close_children(apply);
        return;
    }

    const char *prefix = "";
    if (child == t->reader)
        prefix = "the file cannot read its own snapshot: ";
    else if (child->fault.call == CALL_RESTORE && !fault_is_refusal(child->fault))
        prefix = "the file cannot read the active version's state: ";
    dry_run_fail(apply, prefix, child->why);
}

/* A member runs the dry run that its leader reports. */
static void dry_run_follow_leader(struct apply *apply)
{
    const struct report *leader =
        apply->leader != 0 && !raft_is_leader(apply->raft) ? node_report_of(apply, apply->leader) : NULL;
    uint64_t asked = leader != NULL ? leader->dry_run.number : 0;
    if (asked == apply->dry_run->report.number) return;

    if (asked != 0)
        dry_run_set(apply, asked, &leader->dry_run.id);
    else
        node_dry_run_end(apply);
}

void node_dry_run_step(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    if (!t->is_own) dry_run_follow_leader(apply);
    if (t->report.number != 0 && t->report.state == DRY_RUN_RUNS && t->candidate == NULL) dry_run_start(apply);

    /* Free the replay once it has handed its state over. If it has failed instead, closing it restarts the dry run. */
    const bool has_handed_over = t->candidate != NULL && t->candidate->plan.parent == NULL;
    if (has_handed_over || child_has_ended(t->replay)) node_child_close(apply, &t->replay);

    if (child_has_ended(t->candidate)) dry_run_child_ended(apply, t->candidate);
    if (child_has_ended(t->reader)) dry_run_child_ended(apply, t->reader);

    const struct child *successor = t->candidate != NULL ? t->candidate : t->active;
    if (successor != NULL && successor->plan.parent != NULL && node_child_writes_slowly(apply, successor->plan.parent))
        dry_run_fail_active(apply,
                            "writes nothing in snapshot_write() (if the call is only slow, raise runner.call_timeout)");

    if (child_runs(t->candidate) && dry_run_has_checked_rows(apply) && dry_run_reads_own_snapshot(apply))
        dry_run_pass(apply);
}

const struct apply_module node_dry_run_module = {NODE_STATE(dry_run)};
