/* SPDX-License-Identifier: Apache-2.0 */
/* verification.c - checks a snapshot that this node has written, before the snapshot replaces the previous one (N5).
 * Owns: the child that restores the written snapshot.
 *
 * Snapshots are written by user code, and the log is compacted afterwards. A snapshot that cannot be restored would
 * therefore lose data, and nobody would notice until the next restart. A typical defect is a state that is not
 * "frozen": commands that are applied during the write change what the snapshot contains.
 *
 *   WRITTEN ──> VERIFYING: a child restores the file, and compares hash() ──> VERIFIED, or REJECTED
 *      └──────> the machine has checked the bytes, or another member has ───> VERIFIED
 *
 * - Members write equal snapshots at the same time. The first member to begin verifies for all of them.
 * - Without hash(), a restore cannot show that the state was frozen. So commands pause during the write.
 * - A rejected snapshot is retaken immediately with commands paused, which works even if the state is not frozen.
 * - A spooled snapshot was written between two commands, so it counts as written with a pause. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/snapshots.h"
#include "server/node/apply/versions.h"

#define VERIFICATION_WAIT_NS (1000 * NODE_MS) /* added to the cost of a snapshot, in each wait for a snapshot */

struct node_verification {
    struct snapshot_report report;
    struct child *child;
    uint64_t expected_ns;
    bool is_checked;      /* a built-in runtime wrote the snapshot, and has checked it */
    bool is_flush;        /* members flush at different entries, so none waits for this verification */
    bool was_paused;      /* no command was applied while the snapshot was written */
    bool is_provable;     /* one of these holds, or a hash can be compared */
    bool pauses, is_owed; /* the next snapshot is taken with a pause; that snapshot is not requested yet */
    /* Why a snapshot was rejected; "" = a snapshot has passed since, in a way that clears the state machine. */
    char why[CHANNEL_TEXT_BYTES_MAX];
    enum snapshot_flaw flaw;
    struct version_id version; /* that wrote the snapshot */
};

const struct snapshot_report *node_verification_report(const struct apply *apply)
{
    return &apply->verification->report;
}

void node_verification_expect(struct apply *apply, const struct child *writer, const char *failure, bool was_paused)
{
    struct node_verification *v = apply->verification;
    v->expected_ns = apply->now_ns;
    if (!version_same(&v->version, &writer->version.id)) v->flaw = FLAW_NONE;
    v->version = writer->version.id;

    v->is_flush = writer->tables.flush_generation != 0;
    v->is_checked = writer->status.has_runtime;
    v->was_paused = was_paused || writer->status.spools;
    v->is_provable = v->was_paused || v->is_checked || writer->status.has_state_hash;
    v->pauses &= !writer->status.spools; /* an earlier version has needed the pause */
    if (failure != NULL) snprintf(v->why, sizeof v->why, "%s", failure);
}

/* Whether the snapshot was written so recently that its verification is still worth waiting for. */
static bool verification_is_young(const struct apply *apply)
{
    uint64_t since_ns = apply->verification->expected_ns;
    return since_ns != 0 && apply->now_ns - since_ns < VERIFICATION_WAIT_NS + node_snapshot_cost_ns(apply);
}

bool node_verification_is_awaited(const struct apply *apply)
{
    return verification_is_young(apply) && node_snapshots_busy(apply);
}

bool node_verification_needs_pause(const struct apply *apply)
{
    const struct runner_status *status = node_machine_status(apply);
    return !status->spools && (apply->verification->pauses || !status->has_state_hash);
}

bool node_verification_has_failed(const struct apply *apply)
{
    return apply->verification->why[0] != 0;
}

enum snapshot_flaw node_snapshot_flaw(const struct apply *apply)
{
    const struct node_verification *v = apply->verification;
    return v->flaw != FLAW_NONE && version_same(&v->version, &node_record(apply)->active.id) ? v->flaw : FLAW_NONE;
}

/* Changes the state, and closes any verifying child. A final state also keeps or deletes the snapshot's file. */
static void verification_set(struct apply *apply, enum verification_state state)
{
    struct node_verification *v = apply->verification;
    if (v->report.state == state) return;

    v->report.state = state;
    node_child_close(apply, &v->child);
    if (state == SNAPSHOT_VERIFIED || state == SNAPSHOT_REJECTED)
        node_snapshot_conclude(apply, state == SNAPSHOT_VERIFIED);
    if (!v->is_flush) node_reports_soon(apply);
}

static void verification_pass(struct apply *apply)
{
    struct node_verification *v = apply->verification;

    /* If only the retry with a pause was good, snapshot_begin() does not freeze the state. */
    bool needed_pause = v->was_paused && (v->flaw == FLAW_NOT_FROZEN || v->pauses);
    v->flaw = needed_pause ? FLAW_NOT_FROZEN : FLAW_NONE;
    if (v->flaw == FLAW_NONE) v->why[0] = 0;

    v->pauses = false;
    verification_set(apply, SNAPSHOT_VERIFIED);
}

static void verification_fail(struct apply *apply, const struct child *child)
{
    struct node_verification *v = apply->verification;
    if (strcmp(v->why, child->why) != 0)
        node_log(apply, NODE_LOG_ERROR, "snapshot rejected: index=%" PRIu64 ": %s", v->report.index, child->why);
    memcpy(v->why, child->why, sizeof v->why);

    /* Retry once with commands paused, unless this attempt was already paused. */
    v->pauses = v->is_owed = child_is_blamed(child) && !v->was_paused && !v->pauses;
    if (v->was_paused && child_found_state_wrong(child)) v->flaw = FLAW_LOSES_STATE;

    apply->counters.snapshots_rejected++;
    verification_set(apply, SNAPSHOT_REJECTED);
}

/* Returns VERIFIED if another member has verified an identical snapshot, VERIFYING if we should leave the work to a
 * member that is doing so, and otherwise REJECTED, which here only means that nobody helps. If two members have both
 * begun, the one with the lower id continues. */
static enum verification_state verification_elsewhere(struct apply *apply)
{
    struct node_verification *v = apply->verification;
    const struct configuration *c = &node_configuration_latest(&apply->replication)->configuration;
    enum verification_state furthest = SNAPSHOT_REJECTED;
    for (const struct configuration_member *member = c->members; member < c->members + c->member_count; member++) {
        const struct report *report = node_report_of(apply, member->id);
        if (member->id == apply->identity.member_id || report == NULL || report->snapshot.index != v->report.index)
            continue;
        if (report->snapshot.bytes != v->report.bytes || report->snapshot.checksum != v->report.checksum) continue;

        if (report->snapshot.state == SNAPSHOT_VERIFIED) return SNAPSHOT_VERIFIED;
        if (report->snapshot.state == SNAPSHOT_VERIFYING &&
            (v->child == NULL || member->id < apply->identity.member_id))
            furthest = SNAPSHOT_VERIFYING;
    }

    return furthest;
}

void node_verification_step(struct apply *apply)
{
    struct node_verification *v = apply->verification;
    const struct storage_snapshot *written = node_snapshot_written(apply);
    if (v->is_owed && node_snapshot_want(apply)) v->is_owed = false;
    if (written == NULL) return;

    raft_index index = written->base.index;

    /* The previous verification has ended, so this is a new snapshot. */
    if (v->report.state == SNAPSHOT_VERIFIED || v->report.state == SNAPSHOT_REJECTED)
        v->report = (struct snapshot_report){
            .index = index, .bytes = written->bytes, .checksum = written->checksum, .state = SNAPSHOT_WRITTEN};

    enum verification_state elsewhere = verification_elsewhere(apply);
    bool is_urgent = apply->stopping || !node_machine_status(apply)->started;
    const bool may_be_wrong = node_state_differs(apply) || node_substitute_goal(apply) != 0;

    if (may_be_wrong || node_machine_changes_reach_back(apply, index, index)) {
        /* The state has turned out to be wrong (D2), is a substitute's that has not been compared yet (D5), or was
         * rewritten by a later skip or upgrade (X6). */
        verification_set(apply, SNAPSHOT_REJECTED);
    } else if (node_snapshot_contradicts_log(apply)) {
        /* No claim of the state machine or of another member outweighs our own log (X1). */
        strcpy(v->why,
               "its last log entry or its members differ from the log, so the state machine is faulty or hostile");
        node_log(apply, NODE_LOG_ERROR, "snapshot rejected: index=%" PRIu64 ": %s", index, v->why);
        apply->counters.snapshots_rejected++;
        verification_set(apply, SNAPSHOT_REJECTED);
    } else if (!v->is_provable) {
        strcpy(v->why,
               "the state machine's hash() has failed, and the state machine wrote nothing for runner.call_timeout");
        verification_set(apply, SNAPSHOT_REJECTED);
    } else if (v->is_checked || elsewhere == SNAPSHOT_VERIFIED || child_runs(v->child)) {
        /* The snapshot is good, but an uncommitted change may still affect one of its commands. */
        if (index <= node_machine_changes_limit(apply)) verification_pass(apply);
    } else if (child_has_ended(v->child)) {
        verification_fail(apply, v->child);
    } else if (verification_is_young(apply) && elsewhere == SNAPSHOT_VERIFYING && !is_urgent) {
        /* Save the memory and CPU time: another member is verifying the same bytes. */
        verification_set(apply, SNAPSHOT_WRITTEN);
    } else if (v->child == NULL) {
        verification_set(apply, SNAPSHOT_VERIFYING);
        v->child = node_child_open(apply, &(struct child_plan){.source = CHILD_FROM_WRITTEN, .is_dry_run = true});
    }
}

static void verification_status(const struct apply *apply, struct node_status *ret)
{
    const struct node_verification *v = apply->verification;
    if (node_snapshot_flaw(apply) == FLAW_LOSES_STATE) {
        struct problem_text text = problem_fact("the state machine's snapshots lose state, so the log grows");
        problem_advise(&text, NODE_SUBSTITUTE_ADVICE, version_hex(&v->version).text);
        node_warn_about(ret, NODE_WARNING_OWN, PROBLEM_MACHINE_DEGRADED, &text);
    } else if (v->flaw == FLAW_NOT_FROZEN) {
        const char *advice = node_machine_status(apply)->forks
                                 ? "upgrade to a state machine whose state a fork can copy, or without snapshot_in_fork"
                                 : "upgrade to a state machine whose snapshot_begin() freezes the state";
        node_warn_advising(ret, PROBLEM_MACHINE_DEGRADED, advice,
                           "the state machine cannot restore a snapshot that it writes concurrently with commands, so "
                           "commands wait for its snapshots");
    } else if (v->why[0] != 0) {
        node_warn(ret, PROBLEM_MACHINE_DEGRADED, "the newest snapshot is not used, so the log grows: %s", v->why);
    }
}

const struct apply_module node_verification_module = {NODE_STATE(verification), .status = verification_status};
