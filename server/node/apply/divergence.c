/* SPDX-License-Identifier: Apache-2.0 */
/* divergence.c - stops a replica whose hashes differ from those of a majority, and keeps the evidence.
 *
 *   differs ──> answers nothing ──> writes divergence-INDEX/ ──> its machine ends ──> install.c brings another state
 *
 * evidence.c writes that directory. On a full disk only the evidence is lost. */
#include <inttypes.h>
#include <stdio.h>

#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/snapshots.h"
#include "server/node/apply/versions.h"

#define DIVERGENCE_AGAIN_NS (3600 * 1000 * NODE_MS) /* a second divergence within this time is not repaired */
#define DIVERGENCE_DONOR_NS (5000 * NODE_MS)        /* how long to wait for a member with the original state (D5) */

struct node_divergence {
    uint64_t repaired_ns; /* when the last divergence ended; 0 = there was none */
    uint64_t donor_ns;    /* when a member may last have had the state that this replica needs */
    raft_index version;   /* the machine-change entry of the version that has diverged last */
    bool is_inherited;    /* D8: an earlier process has found the present divergence */
    _Atomic bool kept;    /* the thread "snapshots" has finished with the evidence */
    /* For the thread "snapshots". These two change only when a repair begins. */
    raft_index evidence_index;
    char hashes[DIVERGENCE_TEXT_BYTES];
    struct problem_text why;
    struct evidence_copy *copy; /* belongs to the thread "snapshots"; NULL = none */
};

bool node_divergence_wants_state(const struct apply *apply)
{
    return node_state_differs(apply) && !apply->stays_stopped && apply->machine->child == NULL;
}

void node_divergence_start(struct apply *apply)
{
    struct node_divergence *d = apply->divergence;
    apply->diverged_at = node_replays_recover_outvoted(apply);
    if (!node_state_differs(apply)) return;

    d->is_inherited = true;
    d->donor_ns = apply->now_ns;
    d->why = problem_fact("%s's state diverged at log entry %" PRIu64 " before its restart", apply->identity.name,
                          apply->diverged_at);
    problem_advise(&d->why, "it rejects requests until a state transfer");
    node_log(apply, NODE_LOG_ERROR, "%s", d->why.line);
}

/* Whether every member reports that it has diverged, so that waiting for a state transfer is hopeless. A member that
 * is down, starting or halted may still have a good state (D8). */
static bool divergence_is_everywhere(const struct apply *apply)
{
    const struct configuration *c = &node_configuration_latest(&apply->replication)->configuration;
    for (uint32_t i = 0; i < c->member_count; i++) {
        const struct report *report = node_report_of(apply, c->members[i].id);
        if (report == NULL || (report->flags & REPORT_DIVERGED) == 0) return false;
    }
    return true;
}

/* Forgets earlier divergences when the version has changed, because the upgrade may have fixed their cause. */
static void divergence_follow_upgrade(struct apply *apply)
{
    struct node_divergence *d = apply->divergence;
    const raft_index version = node_record(apply)->active_index;
    if (d->version == version) return;

    if (apply->stays_stopped) {
        d->why = problem_fact("%s's state diverged before the upgrade", apply->identity.name);
        problem_advise(&d->why, "it rejects requests until a state transfer");
    }
    apply->stays_stopped = false;
    d->repaired_ns = 0;
    if (!node_state_differs(apply)) d->version = version;
}

void node_divergence_check(struct apply *apply)
{
    struct difference found;
    divergence_follow_upgrade(apply);
    if (node_state_differs(apply) || !node_reports_judge(apply, &found)) return;

    struct node_divergence *d = apply->divergence;
    apply->diverged_at = found.index;
    node_build_compared(apply, false);
    d->donor_ns = apply->now_ns;

    /* A second divergence so soon means nondeterminism, which another state transfer would not cure. */
    apply->stays_stopped = d->repaired_ns != 0 && apply->now_ns - d->repaired_ns < DIVERGENCE_AGAIN_NS;
    if (!apply->stays_stopped) {
        d->kept = false;
        d->evidence_index = found.index;
        snprintf(d->hashes, sizeof d->hashes, "%s", found.hashes);
    }

    d->why = problem_fact("%s's state differs from that of %.512s at log entry %" PRIu64 "%s", apply->identity.name,
                          found.names, found.index,
                          apply->stays_stopped ? " again within an hour, so it stays stopped" : "");
    const char *advice = apply->stays_stopped ? "upgrade to a deterministic state machine, or restart this node; see"
                                              : "it rejects requests until a state transfer, and keeps the evidence in";
    problem_advise(&d->why, "%s divergence-%" PRIu64 "/", advice, d->evidence_index);
    node_build_advise(apply, &d->why);

    node_log(apply, NODE_LOG_ERROR, "%s", d->why.line);
    node_reports_soon(apply);
}

void node_divergence_end(struct apply *apply)
{
    struct node_divergence *d = apply->divergence;
    if (apply->stays_stopped) return;

    if (apply->diverged_at != 0 && !d->is_inherited) d->repaired_ns = apply->now_ns;
    d->is_inherited = false;
    apply->diverged_at = 0;
    node_reports_forget(apply);
    apply->changed = true;
}

int node_evidence_open(struct apply *apply, raft_index index, const struct manifest *tables, struct disk_file **ret)
{
    struct node_divergence *d = apply->divergence;
    const char *note =
        "note: 'state' has only the memtable; the SSTables below it follow as 'pairs', if there is space\n";
    char text[DIVERGENCE_TEXT_BYTES + 160];
    snprintf(text, sizeof text, "%sstate: index=%" PRIu64 "\n%s", d->hashes, index, tables->count != 0 ? note : "");

    node_evidence_copy_close(apply, &d->copy);
    int rc = node_evidence_create(apply, d->evidence_index, text, ret);
    if (rc == 0 && tables->count != 0) d->copy = node_evidence_copy_open(apply, d->evidence_index, tables);
    return rc;
}

bool node_evidence_work(struct apply *apply)
{
    if (apply->divergence->copy == NULL) return false;

    node_evidence_copy_step(apply, &apply->divergence->copy);
    return true;
}

void node_evidence_done(struct apply *apply)
{
    apply->divergence->kept = true;
}

/* Advances a diverged replica: saves the evidence, ends the process, and gives up waiting for a state transfer if
 * none can come. */
void node_divergence_step(struct apply *apply)
{
    struct node_divergence *d = apply->divergence;
    struct child *child = apply->machine->child;
    struct runner_answer answer;
    if (apply->diverged_at == 0) return;

    /* Keep the process alive until it has written its state as evidence. */
    bool can_write = child_runs(child) && !child->status.at_end && !node_child_writes_slowly(apply, child);
    if (can_write && !d->kept && !apply->stays_stopped) {
        /* The runner takes a snapshot only at the end of an entry, and needs space for its answers to get there. */
        child->plan.applies = false;
        while (channel_peek_answer(&child->channel, &answer)) mailbox_pass(&child->channel.answers);
        child_answers_release(child);
        if (!node_snapshots_busy(apply)) child_want_state(child, STATE_FOR_EVIDENCE);
        return;
    }

    if (child != NULL) node_machine_end(apply);

    /* If a replay has diverged and no member has the original state any more, waiting cannot bring it back (D5). */
    if (node_replay_differs(apply) == 0 || apply->leader == 0 ||
        node_member_past(apply, (struct log_point){apply->diverged_at, 0}) != 0)
        d->donor_ns = apply->now_ns;
    bool is_lost = apply->now_ns - d->donor_ns > DIVERGENCE_DONOR_NS;

    if (d->is_inherited && divergence_is_everywhere(apply)) {
        node_log(apply, NODE_LOG_WARN,
                 "all members have diverged, so this node continues from its own snapshot and log");
        is_lost = true;
    }

    if (is_lost) apply->stays_stopped = false;
    /* With snapshots turned off there is no state to take over, so the state machine applies the whole log again. */
    if (is_lost || apply->options.snapshot_after_bytes == 0) node_divergence_end(apply);
}

static void divergence_status(const struct apply *apply, struct node_status *ret)
{
    ret->state_differs = node_state_differs(apply);
    if (ret->state_differs) node_warn_about(ret, NODE_WARNING_OWN, PROBLEM_STATE_DIVERGED, &apply->divergence->why);
}

static void divergence_close(struct apply *apply)
{
    node_evidence_copy_close(apply, &apply->divergence->copy);
}

const struct apply_module node_divergence_module = {NODE_STATE(divergence), .close = divergence_close,
                                                    .status = divergence_status};
