/* SPDX-License-Identifier: Apache-2.0 */
/* dry_run.c - tries another version beside the running machine.
 * Owns: the candidate's child, a child that restores the candidate's own snapshot, and those with the active version.
 *
 * Once an upgrade is in the log, a version that does not start halts every replica. So the new version, the
 * "candidate", is first started in a temporary process whose results no client sees (U6). The candidate starts
 * from a snapshot of the running machine, as it will at the upgrade. It cannot compare the hash of that snapshot, so
 * the active version restores such a snapshot first (N5).
 *
 * The leader also examines what the upgrade would do. Each arrow is a snapshot, and the children in brackets run
 * the active version on the leader only. At most two of these children exist at a time.
 *
 *   running machine ─> [original] ─> candidate ─> reader
 *                                 └> [control] └> [way_back]
 *
 * If the candidate cannot read some rows, the dry run starts over with `control`, which checks the same rows.
 *
 * For a plain state machine, the child that has verified the snapshot has the place of `original`, on every member. So
 * the running machine takes one snapshot at most. */
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "server/node/apply/children.h"
#include "server/node/apply/dry_run_plan.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/snapshots.h"
#include "server/node/apply/versions.h"

enum { DRY_RUN_STARTS_MAX = 3 };

/* The candidate checks its rows, and compares the versions' declarations, during all of these. */
enum dry_run_phase {
    DRY_RUN_COMPARES,
    DRY_RUN_READS_OWN_SNAPSHOT,
    DRY_RUN_GOES_BACK,
    DRY_RUN_AWAITS_FINDINGS,
    DRY_RUN_AWAITS_ROWS
};

struct node_dry_run {
    struct dry_run_report report;
    struct dry_run_details details;
    bool is_own; /* this node asks the others for the dry run */
    struct dry_run_scope scope;
    struct child *candidate;      /* runs the new version */
    struct child *reader;         /* runs the new version too, and restores a snapshot that `candidate` writes */
    struct child *active;         /* runs the current version, and verifies that version's snapshot */
    struct child *replay;         /* runs the current version from the log, in place of the running machine */
    struct child *earlier_replay; /* has replayed up to an upgrade, and hands its state to `replay` */
    struct child *original;       /* runs the current version, and keeps the state that `candidate` has converted */
    struct child *way_back;       /* runs the current version, and restores a snapshot that `candidate` writes */
    struct child *control;        /* runs the current version, and checks the rows of `original` */
    struct control_result {
        enum { CONTROL_NOT_NEEDED, CONTROL_NEEDED, CONTROL_DONE } progress;
        struct unreadable_rows unreadable;
        char why[NODE_WHY_BYTES_MAX]; /* why the current version has rejected its own rows; "" = it has not */
    } control_result;
    enum dry_run_phase phase;              /* of the started candidate */
    bool changes_state;                    /* a managed state has another hash after the conversion */
    char original_why[NODE_WHY_BYTES_MAX]; /* why `original` has failed; "" = it has not */
    uint64_t paused_ns;                    /* for how long the running machine has paused for this dry run */
    bool candidate_pauses;          /* the candidate's snapshot adds to that, because the running machine takes it */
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
    node_child_close(apply, &apply->dry_run->control);
    node_child_close(apply, &apply->dry_run->way_back);
    node_child_close(apply, &apply->dry_run->reader);
    node_child_close(apply, &apply->dry_run->candidate);
    node_child_close(apply, &apply->dry_run->original);
    node_child_close(apply, &apply->dry_run->active);
    node_child_close(apply, &apply->dry_run->replay);
    node_child_close(apply, &apply->dry_run->earlier_replay);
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

void node_dry_run_begin(struct apply *apply, const struct version_id *id, struct dry_run_scope scope)
{
    dry_run_set(apply, apply->env.random(apply->env.context) | 1, id); /* never 0 */
    apply->dry_run->is_own = true;
    apply->dry_run->scope = scope;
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
    const struct dry_run_scope scope = apply->dry_run->scope;
    return (scope.checks_work || scope.examines) && node_record(apply)->active.runtime.format != 0;
}

static bool dry_run_may_use_live_state(const struct apply *apply)
{
    const struct runner_status *running = node_machine_status(apply);
    return node_snapshot_flaw(apply) != FLAW_NOT_FROZEN && running->applied_index != 0 && !running->at_end &&
           !node_machine_fails(apply);
}

/* Whether commands would wait for the running machine's snapshot. */
static bool dry_run_would_pause(const struct apply *apply)
{
    return node_machine_status(apply)->spools && dry_run_may_use_live_state(apply);
}

uint64_t node_dry_run_expected_pause_ns(const struct apply *apply)
{
    return dry_run_would_pause(apply) ? apply->machine->child->last_spool_ns : 0;
}

/* The entry before which a replay of the log takes the place of the running machine; 0 = none does.
 * - A replica that fails at a command offers no state, and its newest snapshot lacks the recent timers, jobs and rows
 *   that the candidate has to check.
 * - A pause whose length has never been measured could be one that the operator would not accept. */
static raft_index dry_run_replay_end(const struct apply *apply)
{
    if (dry_run_has_work_to_check(apply) && apply->machine->suspects_last != 0) return apply->machine->fault_at.index;

    const bool has_unknown_pause = dry_run_would_pause(apply) && apply->machine->child->last_spool_ns == 0;
    return has_unknown_pause ? node_machine_status(apply)->applied_index + 1 : 0;
}

/* Replays the log if necessary, and returns false while that goes on. If the replay fails, t->replay is NULL and the
 * dry run continues without it, because the upgrade may be the fix. */
static bool dry_run_replay_is_over(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    if (t->replay == NULL) {
        const raft_index end_index = dry_run_replay_end(apply);
        if (end_index == 0 || t->starts > 0) return true;

        const struct child_plan plan = {
            .is_dry_run = true, .applies = true, .end = {end_index, 0}, .answer_from = UINT64_MAX};
        t->replay = node_child_open(apply, &plan);
        return t->replay == NULL;
    }

    const struct runner_status *status = &t->replay->status;
    const struct log_point end = t->replay->plan.end;
    const bool has_entries_left = !status->at_end && status->applied_index + 1 < end.index;
    if (t->replay->plan.parent == NULL || child_has_ended(t->earlier_replay))
        node_child_close(apply, &t->earlier_replay);
    if (!child_has_ended(t->replay) && (!status->started || has_entries_left)) return false;

    /* An upgrade since the snapshot gives the child an earlier end, where the next version continues. That is the usual
     * history of a bad release. If that end is within an entry, the child takes no snapshot there. */
    const struct log_point reached = t->replay->end;
    if (child_runs(t->replay) && status->applied_index != 0 && reached.index < end.index && reached.position == 0) {
        struct child_plan next = t->replay->plan;
        next.source = CHILD_FROM_PARENT;
        next.parent = t->earlier_replay = t->replay;
        t->replay = node_child_open(apply, &next);
        if (t->replay != NULL) return false;

        node_child_close(apply, &t->earlier_replay);
        return true;
    }

    const bool has_arrived = child_runs(t->replay) && log_point_compare(t->replay->end, end) == 0;
    if (!has_arrived || status->applied_index == 0) node_child_close(apply, &t->replay);
    return true;
}

/* Opens the candidate, with the source in `plan`. Whatever an earlier attempt has found is forgotten. */
static void dry_run_open_candidate(struct apply *apply, struct child_plan plan)
{
    struct node_dry_run *t = apply->dry_run;
    t->phase = DRY_RUN_COMPARES;
    t->changes_state = false;
    t->details = (struct dry_run_details){.misses_recent_work = t->details.misses_recent_work};

    plan.runs_candidate = true;
    plan.candidate = t->report.id;
    plan.checks_work = t->scope.checks_work;
    plan.is_examined = t->scope.examines;
    t->candidate = node_child_open(apply, &plan);
    if (t->candidate == NULL) dry_run_close_children(apply);
}

/* The running state machine moves on, and clients wait for it. So the rows before the upgrade are counted in a copy. */
static bool dry_run_needs_original(const struct apply *apply)
{
    const struct node_dry_run *t = apply->dry_run;
    const bool has_runtime = node_record(apply)->active.runtime.format != 0;
    return t->scope.examines && has_runtime && !node_machine_status(apply)->has_entities && t->original_why[0] == 0;
}

/* Whether the child is still checking its rows (BG5). */
static bool dry_run_checks_rows(const struct child *child)
{
    return child_runs(child) && child->plan.checks_work && (child->channel.board->flags & RUNNER_CHECKED) == 0;
}

static struct unreadable_rows dry_run_unreadable_rows(const struct child *child)
{
    return (struct unreadable_rows){child->channel.board->unreadable_count, child->channel.board->unreadable_hash};
}

/* Lets the active version check its own rows if that is needed, and returns false while that goes on. */
static bool dry_run_control_is_over(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    struct control_result *result = &t->control_result;
    if (result->progress != CONTROL_NEEDED) return true;

    const struct child_plan plan = {.source = CHILD_FROM_PARENT,
                                    .parent = t->original,
                                    .is_dry_run = true,
                                    .checks_work = true,
                                    .is_examined = true};
    if (t->control == NULL) t->control = node_child_open(apply, &plan);

    if (child_has_ended(t->control)) {
        if (fault_is_refusal(t->control->fault)) snprintf(result->why, sizeof result->why, "%s", t->control->why);
    } else if (child_runs(t->control) && !dry_run_checks_rows(t->control)) {
        result->unreadable = dry_run_unreadable_rows(t->control);
    } else {
        t->details.checking_ns += apply->passed_ns;
        return false;
    }

    result->progress = CONTROL_DONE;
    node_child_close(apply, &t->control);
    return true;
}

/* Opens the candidate as soon as `original` has started. A state without any entry cannot be handed over. */
static void dry_run_start_from_original(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    if (!child_runs(t->original)) return;

    if (t->original->status.applied_index == 0) node_child_close(apply, &t->original);
    if (t->original != NULL && (!dry_run_control_is_over(apply) || !dry_run_plan_get_declarations(t->original))) return;

    dry_run_open_candidate(apply,
                           (struct child_plan){.source = t->original != NULL ? CHILD_FROM_PARENT : CHILD_FROM_NEWEST,
                                               .parent = t->original,
                                               .compares_with_parent = t->original != NULL,
                                               .is_dry_run = true});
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
    const bool uses_live_state = dry_run_may_use_live_state(apply);
    bool loses;
    if (is_verified)
        loses = child_found_state_wrong(t->active);
    else
        loses = !uses_live_state && node_snapshot_flaw(apply) == FLAW_LOSES_STATE;

    /* After a failed fork, the next snapshot would pause commands, and the operator has not been asked. */
    const bool has_no_snapshot = child_has_ended(t->active) && t->active->fault.cause == CAUSE_STATE &&
                                 t->active->fault.detail == LOCKSTEP_ENOTFOUND;
    if (has_no_snapshot && running->forks && t->replay == NULL) {
        dry_run_fail(apply, "", t->active->why);
        return;
    }

    if (t->active != NULL && t->replay == NULL) t->paused_ns += t->active->spool_ns;
    if (!child_runs(t->active)) node_child_close(apply, &t->active);

    if (loses || (!is_verified && t->starts++ == DRY_RUN_STARTS_MAX)) {
        dry_run_fail_active(apply,
                            loses ? "cannot write its whole state (if it only forgets to freeze it, try without load)"
                                  : "has exited in each attempt, perhaps in a snapshot");
        return;
    }

    if (t->active != NULL) {
        node_child_close(apply, &t->replay);
        plan.parent = t->active;
    } else if (t->replay != NULL) {
        plan.parent = t->replay;
    } else if (uses_live_state) {
        plan.parent = apply->machine->child;
    }
    plan.source = plan.parent != NULL ? CHILD_FROM_PARENT : CHILD_FROM_NEWEST;
    t->candidate_pauses = plan.parent == apply->machine->child;

    /* Verify first, if a hash allows it. The built-in runtimes check their snapshots themselves. */
    if (uses_live_state && running->has_state_hash && !running->has_runtime && !is_verified) {
        t->active = node_child_open(apply, &plan);
        return;
    }

    t->details.misses_recent_work = dry_run_has_work_to_check(apply) && node_machine_fails(apply) && t->replay == NULL;

    if (dry_run_needs_original(apply)) {
        plan.is_examined = true;
        t->original = node_child_open(apply, &plan);
    } else {
        dry_run_open_candidate(apply, plan);
    }
}

/* The version whose state the candidate would take over. The dry run itself may start from an older snapshot. */
static const struct machine_version *dry_run_predecessor(const struct apply *apply)
{
    const struct machine_halt *halt = &apply->machine->halt;
    const bool is_halted_at_command = halt->at.index != 0 && halt->fault.call == CALL_APPLY;
    return is_halted_at_command ? &halt->version : &node_record(apply)->active;
}

/* Notes the signs that the candidate misreads the state, which it has accepted without an error. */
static void dry_run_note_misreading(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    const uint32_t flags = t->candidate->channel.board->flags;
    const char *old = dry_run_predecessor(apply)->text, *new = t->candidate->version.text;

    if ((flags & RUNNER_LACKS_CONVERT) != 0 && strcmp(old, new) != 0)
        DRY_RUN_NOTE(t->details.risks,
                     "version %s has no convert(), so it takes the map of version %s as it is; that is safe only if "
                     "both store keys and values in the same format",
                     new, old);

    if ((flags & RUNNER_HASH_CHANGED) != 0)
        DRY_RUN_NOTE(t->details.risks,
                     "the version text stays \"%s\", but the state has a different hash() after restore(); that is "
                     "safe only if you have changed hash(), and not the format of snapshots",
                     new);
}

/* Finds out what the conversion has done to the data. Returns false while the rows are being counted. */
static bool dry_run_has_compared(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    struct dry_run_details *details = &t->details;

    /* Most deployments convert nothing, and need not read any table. */
    const bool is_comparable = t->original != NULL && !t->original->status.has_entities;
    if (is_comparable) {
        const struct lockstep_hash before = t->original->status.state_hash, after = t->candidate->status.state_hash;
        t->changes_state = before.low != after.low || before.high != after.high || !t->original->status.has_state_hash;
    }

    if (is_comparable && t->changes_state) {
        details->is_counting = !dry_run_plan_add_losses(details, t->original, t->candidate,
                                                        node_version_is_rollback(apply, &t->report.id));
        if (details->is_counting) return false;
    } else if (t->original_why[0] != 0) {
        details->is_counting = false;
        DRY_RUN_NOTE(details->notes, "the rows were not compared, because the active version has failed: %s",
                     t->original_why);
    }

    dry_run_note_misreading(apply);
    dry_run_plan_add_warnings(details, t->candidate);
    if (node_machine_status(apply)->started && node_machine_status(apply)->cpu_limit_ms == 0)
        dry_run_plan_add_long_calls(apply, details, t->candidate);

    node_child_close(apply, &t->original);
    return true;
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

/* Lets the active version take the candidate's state, as in a rollback. Returns whether the result is known. */
static bool dry_run_has_tried_way_back(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    const struct machine_version *active = &node_record(apply)->active;
    if (!t->scope.examines || t->candidate->status.applied_index == 0) return true;

    /* Commands are waiting for the fix, and nobody wants the failing version back. */
    if (node_machine_fails(apply)) {
        DRY_RUN_NOTE(t->details.notes, "the way back was not tried, because the active version is failing");
        return true;
    }

    /* The active version can use its own work and rows, unless the conversion has changed them. */
    const struct child_plan plan = {.source = CHILD_FROM_PARENT,
                                    .parent = t->candidate,
                                    .is_dry_run = true,
                                    .runs_candidate = true,
                                    .candidate = *node_version_file(apply, active),
                                    .checks_work = t->scope.checks_work && t->changes_state,
                                    .is_examined = true,
                                    .is_rollback = true};
    if (t->way_back == NULL) t->way_back = node_child_open(apply, &plan);

    if (child_has_ended(t->way_back)) {
        if (child_is_blamed(t->way_back))
            DRY_RUN_NOTE(t->details.drawbacks, "there is no way back, because a rollback to version %s would fail: %s",
                         active->text, t->way_back->why);
        else
            DRY_RUN_NOTE(t->details.notes, "the way back could not be tried: %s", t->way_back->why);
        return true;
    }
    if (!child_runs(t->way_back) || dry_run_checks_rows(t->way_back)) return false;

    /* With the same version text no convert() has run, so only the indexes have changed. */
    const bool is_converted = t->changes_state && strcmp(active->text, t->candidate->version.text) != 0;
    if (is_converted && (t->way_back->channel.board->flags & RUNNER_LACKS_CONVERT) != 0)
        DRY_RUN_NOTE(t->details.drawbacks,
                     "there may be no way back, because version %s has no convert() and would get the new map as it is",
                     active->text);
    return true;
}

/* Notes the started candidate's progress, and returns whether it has no rows left to check (BG5). */
static bool dry_run_has_checked_rows(struct apply *apply)
{
    const struct child *candidate = apply->dry_run->candidate;
    const struct channel_board *board = candidate->channel.board;
    struct dry_run_details *details = &apply->dry_run->details;
    const bool is_done = !dry_run_checks_rows(candidate);
    const bool reads_rows =
        !is_done || details->is_counting || details->is_comparing || dry_run_checks_rows(apply->dry_run->way_back);

    details->switch_pause_ns = candidate->spool_ns + board->restore_ns;
    details->pause_ns = apply->dry_run->paused_ns + details->switch_pause_ns;
    if (apply->dry_run->candidate_pauses) details->pause_ns += candidate->spool_ns;
    details->checking_ns = reads_rows ? details->checking_ns + apply->passed_ns : 0;
    details->checked_rows = board->checked_rows;
    details->check_total = board->check_total;
    if (!is_done) return false;

    const size_t warning_bytes = strnlen(board->check_warning, sizeof board->check_warning);
    text_printable(details->warning, sizeof details->warning, board->check_warning, warning_bytes);
    return true;
}

/* Rows that the candidate cannot read fail the dry run, unless the active version fails at the same rows. The upgrade
 * may then be their repair. Returns whether the dry run may pass now. */
static bool dry_run_tolerates_unreadable_rows(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    const struct unreadable_rows rows = dry_run_unreadable_rows(t->candidate);
    struct control_result *control = &t->control_result;
    if (rows.count == 0 || rows.hash == control->unreadable.hash) return true;

    if (control->progress == CONTROL_NOT_NEEDED) {
        control->progress = CONTROL_NEEDED;
        t->details.is_examined = false; /* the operator need not confirm a plan that may yet be rejected */
        t->starts = 0;
        dry_run_close_children(apply);
        return false;
    }

    /* The operator must judge whether fewer rows are a subset. A runtime of 0.6 only names the first one. */
    if (rows.count < control->unreadable.count)
        snprintf(control->why, sizeof control->why, "it cannot read %s rows",
                 text_write_count(control->unreadable.count).text);

    if (control->why[0] != 0) {
        DRY_RUN_NOTE(t->details.risks, "the new version cannot read every row: %s; the active version fails too: %s",
                     t->details.warning, control->why);
        t->details.warning[0] = 0;
        return true;
    }

    dry_run_fail(apply, "", t->details.warning);
    return false;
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

/* Takes the started candidate through its phases. */
static void dry_run_advance(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    if (t->phase == DRY_RUN_COMPARES && dry_run_has_compared(apply)) t->phase = DRY_RUN_READS_OWN_SNAPSHOT;

    if (t->phase == DRY_RUN_READS_OWN_SNAPSHOT && dry_run_reads_own_snapshot(apply)) {
        node_child_close(apply, &t->reader);
        t->phase = DRY_RUN_GOES_BACK;
    }

    if (t->phase == DRY_RUN_GOES_BACK && dry_run_has_tried_way_back(apply)) {
        node_child_close(apply, &t->way_back);
        t->phase = DRY_RUN_AWAITS_FINDINGS;
    }

    if (t->phase == DRY_RUN_AWAITS_FINDINGS && dry_run_plan_add_findings(&t->details, t->candidate)) {
        t->phase = DRY_RUN_AWAITS_ROWS;
        t->details.is_examined = true;
    }

    t->details.is_going_back = t->phase == DRY_RUN_GOES_BACK;
    t->details.is_comparing = t->phase == DRY_RUN_AWAITS_FINDINGS;
    if (!dry_run_has_checked_rows(apply) || t->phase != DRY_RUN_AWAITS_ROWS) return;
    if (dry_run_tolerates_unreadable_rows(apply)) dry_run_pass(apply);
}

/* A fault of `original` does not block the upgrade, which may be the fix. The dry run then continues without that child,
 * or starts over if the candidate still needs its state. */
static void dry_run_original_ended(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    if (t->original->fault.cause == CAUSE_OUTDATED) {
        dry_run_close_children(apply);
        return;
    }

    node_child_close(apply, &t->control);
    snprintf(t->original_why, sizeof t->original_why, "%s", t->original->why);
    node_child_close(apply, &t->original);
}

/* Fails the dry run because the candidate or its reader has ended, or starts it over if the cause is temporary. */
static void dry_run_child_ended(struct apply *apply, const struct child *child)
{
    struct node_dry_run *t = apply->dry_run;

    /* If the plugin has turned out to be corrupt, it is no longer listed as stored. Start over, which fetches it
     * again. */
    const bool was_corrupt = child->process != NULL && !node_version_is_stored(apply, &t->report.id);
    if ((was_corrupt && t->starts < DRY_RUN_STARTS_MAX) || child->fault.cause == CAUSE_OUTDATED) {
        dry_run_close_children(apply);
        return;
    }

    const char *prefix = "";
    if (child == t->reader)
        prefix = "the file cannot read its own snapshot: ";
    else if (t->details.is_counting && (child->channel.board->flags & RUNNER_COUNTED) == 0 &&
             !fault_is_refusal(child->fault))
        prefix = "the file fails in tables() while its rows are counted (--force with --confirm skips that): ";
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
    if (child_has_ended(t->original)) dry_run_original_ended(apply);

    const bool needs_candidate = t->report.number != 0 && t->report.state == DRY_RUN_RUNS && t->candidate == NULL;
    if (needs_candidate && t->original == NULL)
        dry_run_start(apply);
    else if (needs_candidate)
        dry_run_start_from_original(apply);

    /* Free a parent once it has handed its state over. If it has failed instead, closing it restarts the dry run. */
    const bool has_handed_over = t->candidate != NULL && t->candidate->plan.parent == NULL;
    if (has_handed_over || child_has_ended(t->replay)) node_child_close(apply, &t->replay);
    if (has_handed_over || (t->candidate != NULL && child_has_ended(t->active))) node_child_close(apply, &t->active);

    if (child_has_ended(t->candidate)) dry_run_child_ended(apply, t->candidate);
    if (child_has_ended(t->reader)) dry_run_child_ended(apply, t->reader);
    if (t->way_back != NULL && t->way_back->fault.cause == CAUSE_OUTDATED) dry_run_close_children(apply);

    const struct child *successor = t->original != NULL ? t->original : t->active;
    if (t->candidate != NULL) successor = t->candidate;
    if (successor != NULL && successor->plan.parent != NULL && node_child_writes_slowly(apply, successor->plan.parent))
        dry_run_fail_active(apply,
                            "writes nothing in snapshot_write() (if the call is only slow, raise runner.call_timeout)");

    if (child_runs(t->candidate)) dry_run_advance(apply);
}

const struct apply_module node_dry_run_module = {NODE_STATE(dry_run)};
