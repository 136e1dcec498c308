/* SPDX-License-Identifier: Apache-2.0 */
/* dry_run.c - tries another version beside the running machine.
 * Owns: the candidate's child, a child that restores the candidate's own snapshot, and a child with the active version.
 *
 * Once an upgrade is in the log, a version that does not start halts every replica. So the new version, the
 * "candidate", is first started in a temporary process whose results no client sees (U6). There are two uses:
 *   - Before an upgrade, the candidate starts from a snapshot of the running machine, as it will at the upgrade. The
 *     candidate cannot compare the hash of that snapshot, so the active version restores such a snapshot first (N5).
 *   - In `machine try`, both children start from the newest snapshot on the disk and get the same entries. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "server/node/apply/apply.h"
#include "statemachine/records/notation.h"
#include "statemachine/rejection.h"

enum {
    DRY_RUN_ITERATION_BYTES_MAX = 256 << 10,
    DRY_RUN_ANSWER_BYTES_MIN = 64,
    DRY_RUN_LINE_BYTES = 512,
    DRY_RUN_LINES_BYTES = 4000,
    DRY_RUN_STARTS_MAX = 3
};
#define DRY_RUN_UNASKED_NS (5000 * NODE_MS) /* `machine try` ends when nobody has asked for this long */

struct node_dry_run {
    struct dry_run_report report;
    struct dry_run_details details;
    bool is_own;                    /* this node asks the others for the dry run */
    bool checks_work;               /* only on the leader, because all members have the same work and rows */
    bool is_try;                    /* `machine try` runs, and report.number is its ticket */
    uint64_t asked_ns;              /* when its result was last asked for */
    raft_index try_to;              /* the last entry that `machine try` must compare */
    struct log_point end;           /* `machine try` stops here, where the replica is halted; index 0 = nowhere */
    struct child *candidate;        /* runs the new version */
    struct child *reader;           /* runs the new version too, and restores a snapshot that `candidate` writes */
    struct child *active;           /* runs the current version, for verification or comparison */
    struct child *replay;           /* runs the current version up to the entry at which the replica fails */
    unsigned starts;                /* the attempts so far */
    struct machine_version version; /* of the candidate, once it has passed */
    raft_index compared; /* all answers up to this entry are compared; UINT64_MAX = up to the dry run's end */
    uint64_t commands, differences;
    log_position next_position;      /* of the first command that is not compared yet */
    char lines[DRY_RUN_LINES_BYTES]; /* the differences that nobody has been told yet, as far as they fit */
};

const struct dry_run_report *node_dry_run_report(const struct apply *apply)
{
    static const struct dry_run_report none;
    return apply->dry_run->is_try ? &none : &apply->dry_run->report;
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
    struct child_plan plan = {.is_dry_run = true, .applies = t->is_try, .end = t->end, .answer_from = t->next_position};

    /* The upgrade will need a snapshot of the running state machine, so a dry run without that snapshot would prove
     * less. But a state machine that fails at a command may never take that snapshot, so then a replay or the newest
     * snapshot must do. */
    if (!t->is_try && !running->started && !node_machine_fails(apply)) return;
    if (t->active != NULL && !child_runs(t->active) && !child_has_ended(t->active)) return;
    if (!dry_run_replay_is_over(apply)) return;

    /* `active`, if any, has now tried to restore the running version's snapshot. A fault of that child does not
     * block the upgrade, which may be the fix. Only a snapshot that silently loses state does. */
    bool is_verified = child_runs(t->active) || (t->active != NULL && child_is_blamed(t->active));
    bool uses_live_state = !t->is_try && node_snapshot_flaw(apply) != FLAW_NOT_FROZEN && running->applied_index != 0 &&
                           !running->at_end && !node_machine_fails(apply);
    bool loses;
    if (is_verified)
        loses = child_found_state_wrong(t->active);
    else
        loses = !uses_live_state && !t->is_try && node_snapshot_flaw(apply) == FLAW_LOSES_STATE;
    node_child_close(apply, &t->active);

    if (loses || (!is_verified && t->starts++ == DRY_RUN_STARTS_MAX)) {
        dry_run_fail_active(apply,
                            loses ? "cannot write its whole state (if it only forgets to freeze it, try without load)"
                                  : "has exited in each attempt, perhaps in a snapshot");
        return;
    }

    if (t->is_try) {
        t->active = node_child_open(apply, &plan);
    } else if (t->replay != NULL) {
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
    if (t->candidate == NULL || (t->is_try && t->active == NULL)) dry_run_close_children(apply);
}

/* Checks that the new version can read its own snapshots, and starts the child for that if necessary. Returns true
 * once the check has passed, or the candidate has nothing to write. */
static bool dry_run_reads_own_snapshot(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    const struct runner_status *status = &t->candidate->status;
    if (status->at_end || child_runs(t->reader)) return true;
    if (status->applied_index == 0) return !t->is_try;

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
    if (!t->is_try) text_printable(t->report.why, sizeof t->report.why, board->linkage_warning, warning_bytes);

    node_child_close(apply, &t->reader);
    if (!t->is_try) dry_run_close_children(apply);
    node_reports_soon(apply);
}

/* --- comparing ---------------------------------------------------------------------------------------------------- */

static bool dry_run_is_pending(const struct runner_answer *answer)
{
    return command_is_method(answer->kind) && answer->reply.code == LOCKSTEP_PENDING;
}

/* Appends one version's answer to the line, in readable form. */
static void dry_run_describe(const struct apply *apply, const struct child *child, const struct runner_answer *answer,
                             char line[DRY_RUN_LINE_BYTES])
{
    const struct reply *reply = &answer->reply;
    struct word text = word_of_bytes(reply->body, reply->body_bytes);
    struct buffer notation;
    char body[48], hex[2 * sizeof body + 1];

    buffer_open(&notation, 2 * LOCKSTEP_REPLY_BYTES_MAX);
    if (reply->error == 0 && pb_method_of(answer->kind) != NULL) {
        notation_write_reply(&notation, (enum pb_kind)answer->kind, reply->code, text);
        text = word_of_buffer(&notation);
    }

    *text_write_hex(hex, reply->body, MIN(reply->body_bytes, sizeof body)) = 0;
    text_printable(body, sizeof body, text.text, text.bytes);
    buffer_close(&notation);

    text_append(line, DRY_RUN_LINE_BYTES, "%s %s ", apply->options.plugin->name, child->version.text);
    if (reply->error != 0)
        text_append(line, DRY_RUN_LINE_BYTES, "says: %s", lockstep_error_text(reply->error));
    else if (dry_run_is_pending(answer))
        text_append(line, DRY_RUN_LINE_BYTES, "defers its reply");
    else if (reply->code != 0)
        text_append(line, DRY_RUN_LINE_BYTES, "rejects it (%d: %s)", rejection_of(reply->code).status, body);
    else if (answer->kind == COMMAND_CALL)
        text_append(line, DRY_RUN_LINE_BYTES, "answers with the message %s%s", reply->body_bytes > 0 ? hex : "{}",
                    reply->body_bytes > sizeof body ? "..." : "");
    else
        text_append(line, DRY_RUN_LINE_BYTES, "answers \"%s\"%s", body, text.bytes >= sizeof body ? "..." : "");
}

/* Describes a command for the operator. An answer carries only the first bytes of its command, the "echo". So a
 * request is shown as its method, and the text fields that are complete. */
static void dry_run_name_command(const struct runner_answer *answer, char *to, size_t capacity)
{
    const struct pb_method *method = pb_method_of(answer->kind);
    struct lockstep_wire wire = lockstep_wire_of(answer->echo, answer->echo_bytes);
    char text[CHANNEL_ECHO_BYTES_MAX + 1];
    if (method == NULL) {
        text_printable(to, capacity, answer->echo,
                       answer->kind == COMMAND_CALL ? call_view_of(answer->echo, answer->echo_bytes).path_bytes
                                                    : answer->echo_bytes);
        return;
    }

    snprintf(to, capacity, "%s", answer->kind == KIND_ASK ? "" : strrchr(method->path, '/') + 1);
    for (struct lockstep_wire_field field; lockstep_wire_next(&wire, &field) == 1;) {
        if (field.type != LOCKSTEP_WIRE_BYTES || field.count == 0) continue;
        text_printable(text, sizeof text, field.bytes, field.count);
        text_append(to, capacity, "%s%s", to[0] != 0 ? " " : "", text);
    }

    if (answer->echo_bytes == CHANNEL_ECHO_BYTES_MAX) text_append(to, capacity, "...");
}

static void dry_run_note_difference(struct apply *apply, const struct runner_answer *old,
                                    const struct runner_answer *newer)
{
    struct node_dry_run *t = apply->dry_run;
    char line[DRY_RUN_LINE_BYTES], command[2 * CHANNEL_ECHO_BYTES_MAX];
    t->differences++;
    if (strlen(t->lines) + sizeof line >= sizeof t->lines) return;

    dry_run_name_command(old, command, sizeof command);
    snprintf(line, sizeof line, "position %" PRIu64 " \"%s\": ", old->position, command);
    dry_run_describe(apply, t->active, old, line);
    text_append(line, sizeof line, ", ");
    dry_run_describe(apply, t->candidate, newer, line);
    text_append(t->lines, sizeof t->lines, "%s\n", line);
}

/* The number of a deferred reply depends on the replies before it, and means nothing to a client. */
static bool dry_run_replies_equal(const struct runner_answer *old, const struct runner_answer *newer)
{
    const struct reply *a = &old->reply, *b = &newer->reply;
    if (dry_run_is_pending(old)) return dry_run_is_pending(newer);
    return a->error == b->error && a->code == b->code && a->body_bytes == b->body_bytes &&
           memcmp(a->body, b->body, a->body_bytes) == 0;
}

/* Compares the two children's answers pairwise. Both apply the same commands in the same order. */
static void dry_run_compare(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    struct child *a = t->active, *b = t->candidate;
    struct runner_answer old, newer;
    size_t bytes = 0;

    while (bytes < DRY_RUN_ITERATION_BYTES_MAX && channel_peek_answer(&a->channel, &old) &&
           channel_peek_answer(&b->channel, &newer)) {
        bytes += DRY_RUN_ANSWER_BYTES_MIN + old.reply.body_bytes;
        t->commands++;
        t->next_position = old.position + 1;
        if (!dry_run_replies_equal(&old, &newer)) dry_run_note_difference(apply, &old, &newer);
        mailbox_pass(&a->channel.answers);
        mailbox_pass(&b->channel.answers);
    }

    child_answers_release(a);
    child_answers_release(b);

    /* The statuses were read before the answers, so all entries that both statuses show as applied are compared. */
    raft_index applied = MIN(a->status.applied_index, b->status.applied_index);
    if (a->status.at_end && b->status.at_end) applied = UINT64_MAX;
    if (bytes >= DRY_RUN_ITERATION_BYTES_MAX || applied != t->compared) node_wake(apply, NODE_LOOP);
    if (bytes < DRY_RUN_ITERATION_BYTES_MAX && !a->channel.answers.broken && !b->channel.answers.broken)
        t->compared = applied;

    if (a->status.at_end && log_point_compare(a->end, t->end) != 0)
        dry_run_fail(apply, "", "the active version has changed since the newest snapshot; try again in a moment");
}

/* --- the step ----------------------------------------------------------------------------------------------------- */

/* Fails the dry run with an explanation, or starts it over if the cause is temporary. */
static void dry_run_child_ended(struct apply *apply, const struct child *child)
{
    char prefix[80] = "";
    if (child == apply->dry_run->active)
        text_append(prefix, sizeof prefix, "the active version: ");
    else if (child == apply->dry_run->reader)
        text_append(prefix, sizeof prefix, "the file cannot read its own snapshot: ");
    else if (child->fault.call == CALL_RESTORE && !fault_is_refusal(child->fault))
        text_append(prefix, sizeof prefix, "the file cannot read the active version's state: ");
    if (child->fault.call == CALL_APPLY)
        text_append(prefix, sizeof prefix, "at position %" PRIu64 ", ", child->status.call.at.position);

    /* If the plugin has turned out to be corrupt, it is no longer listed as stored. Start over, which fetches it
     * again (U5). */
    struct node_dry_run *t = apply->dry_run;
    bool may_pass = child != t->active && child->process != NULL && !node_version_is_stored(apply, &t->report.id);
    may_pass &= t->starts < DRY_RUN_STARTS_MAX;
    if (may_pass) t->report.state = DRY_RUN_RUNS;
    if (may_pass || (child->fault.cause == CAUSE_OUTDATED && t->report.state == DRY_RUN_RUNS))
        dry_run_close_children(apply);
    else
        dry_run_fail(apply, prefix, child->why);
}

/* A dry run never flushes. So `machine try` starts again from a newer snapshot when its memtable has grown too large,
 * or when the flushes have compacted the log that it needs (DK31). */
static void dry_run_renew_try(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    const uint64_t bytes_max = MEMTABLES_PER_STALL * node_memtable_bytes(apply);
    if (!t->is_try || t->report.state != DRY_RUN_PASSED || bytes_max == 0 || !t->active->status.uses_map) return;

    const bool is_large = t->active->channel.board->memtable_bytes >= bytes_max;
    const bool is_outdated = t->active->fault.cause == CAUSE_OUTDATED || t->candidate->fault.cause == CAUSE_OUTDATED;
    if ((!is_large && !is_outdated) || node_snapshot_index(apply) <= t->active->base.index) return;
    if (child_is_blamed(t->candidate)) return;

    dry_run_close_children(apply);
    t->report.state = DRY_RUN_RUNS;
    t->starts = 0;
}

/* A member runs the dry run that its leader reports. That dry run takes precedence over `machine try`. */
static void dry_run_follow_leader(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    const struct report *leader =
        apply->leader != 0 && !raft_is_leader(apply->raft) ? node_report_of(apply, apply->leader) : NULL;
    uint64_t asked = leader != NULL ? leader->dry_run.number : 0;

    if (asked != 0 && asked != t->report.number)
        dry_run_set(apply, asked, &leader->dry_run.id);
    else if (asked != t->report.number && (!t->is_try || apply->now_ns - t->asked_ns > DRY_RUN_UNASKED_NS))
        node_dry_run_end(apply);
}

void node_dry_run_step(struct apply *apply)
{
    struct node_dry_run *t = apply->dry_run;
    if (!t->is_own) dry_run_follow_leader(apply);
    dry_run_renew_try(apply);
    if (t->report.number != 0 && t->report.state == DRY_RUN_RUNS && t->candidate == NULL) dry_run_start(apply);

    /* Free the replay once it has handed its state over. If it has failed instead, closing it restarts the dry run. */
    const bool has_handed_over = t->candidate != NULL && t->candidate->plan.parent == NULL;
    if (has_handed_over || child_has_ended(t->replay)) node_child_close(apply, &t->replay);

    if (child_has_ended(t->candidate)) dry_run_child_ended(apply, t->candidate);
    if (child_has_ended(t->reader)) dry_run_child_ended(apply, t->reader);
    if (child_has_ended(t->active) && t->is_try) dry_run_child_ended(apply, t->active);

    const struct child *successor = t->candidate != NULL ? t->candidate : t->active;
    if (successor != NULL && successor->plan.parent != NULL && node_child_writes_slowly(apply, successor->plan.parent))
        dry_run_fail_active(apply,
                            "writes nothing in snapshot_write() (if the call is only slow, raise runner.call_timeout)");

    if (!child_runs(t->candidate) || (t->is_try && !child_runs(t->active))) return;
    if (t->is_try && t->active->base.index != t->candidate->base.index) {
        dry_run_close_children(apply); /* a new snapshot came between the two starts */
        t->starts = 0;
        return;
    }

    if (t->report.state == DRY_RUN_RUNS && dry_run_has_checked_rows(apply) && dry_run_reads_own_snapshot(apply))
        dry_run_pass(apply);
    if (t->is_try) dry_run_compare(apply);
}

/* Starts `machine try`, or polls it if the ticket is known. Each call returns the differences found since the last
 * one. */
void node_dry_run_request(struct apply *apply, const struct node_machine_request *request,
                          struct node_machine_result *ret)
{
    struct node_dry_run *t = apply->dry_run;
    if (t->report.number != 0 && (!t->is_try || t->report.number != request->ticket)) {
        ret->error = text_fail(LOCKSTEP_EINVAL, ret->text, sizeof ret->text,
                               "%s is trying another version; try again in a few seconds", apply->identity.name);
        return;
    }

    if (t->report.number == 0) {
        dry_run_set(apply, request->ticket, &request->id);
        t->is_try = true;
        t->end = apply->machine->halt.at;
        t->try_to = node_machine_limit(apply);
    }

    t->asked_ns = apply->now_ns;
    ret->commands = t->commands;
    ret->differences = t->differences;

    /* Deliver the remaining differences before reporting a failure. */
    snprintf(ret->text, sizeof ret->text, "%s", t->lines[0] != 0 ? t->lines : t->report.why);
    if (t->report.state == DRY_RUN_FAILED && t->lines[0] == 0) ret->error = LOCKSTEP_EINVAL;
    t->lines[0] = 0;

    ret->done = t->report.state == DRY_RUN_PASSED && t->compared >= (request->follows ? UINT64_MAX : t->try_to);
    if (ret->done || ret->error != 0) node_dry_run_end(apply);
}

const struct apply_module node_dry_run_module = {NODE_STATE(dry_run)};
