/* SPDX-License-Identifier: Apache-2.0 */
/* manual_snapshot.c - takes a snapshot at an operator's request, for `lockstep member snapshot`.
 * Thread: loop. Owns: the progress of the newest request, which advances only while its caller repeats it.
 *
 * The log is then compacted as after any snapshot. In a dispute, though, the snapshot is the operator's choice of a
 * state (D9), and a replay of the log would give another state. So the whole log before the snapshot is erased, whoever
 * still needs it, and every member that lacks it has to install the snapshot. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/snapshots.h"

enum { MANUAL_ATTEMPTS_MAX = 2 }; /* a rejected snapshot may succeed with commands paused */

struct node_manual_snapshot {
    uint64_t ticket;
    raft_index goal;  /* the snapshot must contain this entry */
    uint64_t begun;   /* node_snapshots_begun() when the request arrived */
    raft_index erase; /* the log is being erased up to this entry; 0 = that has not begun */
};

/* Why this node will not get the snapshot; NULL = it may. */
static const char *manual_snapshot_obstacle(const struct apply *apply)
{
    const struct child *child = apply->machine->child;
    const uint64_t attempts = node_snapshots_begun(apply) - apply->manual_snapshot->begun;

    if (apply->options.snapshot_after_bytes == 0) return "its configuration turns snapshots off";
    if (apply_machine_refuses(apply) || node_machine_status(apply)->parked)
        return "its replica is stopped; `lockstep status` says why";
    if (child_runs(child) && node_child_fails_snapshots(apply, child))
        return "its state machine fails in snapshot calls; `lockstep status` names the next step";
    if (attempts >= MANUAL_ATTEMPTS_MAX && !node_snapshots_busy(apply))
        return "the snapshot could not be stored, or failed its verification; the node's log says why";
    return NULL;
}

static void manual_snapshot_take(struct apply *apply, struct node_machine_result *ret)
{
    const char *name = apply->identity.name;
    const char *obstacle = manual_snapshot_obstacle(apply);
    const raft_index goal = apply->manual_snapshot->goal;

    if (obstacle != NULL) {
        ret->error =
            text_fail(LOCKSTEP_EINVAL, ret->text, sizeof ret->text, "%s has taken no snapshot: %s", name, obstacle);
    } else if (node_machine_status(apply)->applied_index < goal) {
        snprintf(ret->text, sizeof ret->text, "waiting until %s has applied log entry %" PRIu64, name, goal);
    } else {
        (void)node_snapshot_want(apply);
        snprintf(ret->text, sizeof ret->text, "%s is writing and verifying the snapshot", name);
    }
}

/* Returns whether the log before the snapshot is gone for good. */
static bool manual_snapshot_erase_log(struct apply *apply, raft_index snapshot)
{
    struct node_manual_snapshot *m = apply->manual_snapshot;
    if (m->erase == 0) {
        m->erase = snapshot;
        node_log(apply, NODE_LOG_WARN, "an operator keeps this node's state: erasing the log up to entry %" PRIu64,
                 snapshot);
        storage_compact_through(apply->storage, snapshot);
    }
    return !storage_compaction_is_owed(apply->storage);
}

void node_manual_snapshot_request(struct apply *apply, const struct node_machine_request *request,
                                  struct node_machine_result *ret)
{
    struct node_manual_snapshot *m = apply->manual_snapshot;
    const char *name = apply->identity.name;

    /* A client moves to another endpoint when it loses its connection. */
    if (strcmp(request->member, name) != 0) {
        ret->error = text_fail(LOCKSTEP_EINVAL, ret->text, sizeof ret->text,
                               "%s has answered in place of %s; check `lockstep status`", name, request->member);
        return;
    }

    if (m->ticket != request->ticket) {
        if ((apply->disputed_ns != 0 || apply->rejects_calls) && !request->confirmed) {
            ret->needs_confirmation = true;
            ret->error = text_fail(
                LOCKSTEP_EINVAL, ret->text, sizeof ret->text,
                "the members' states differ. To keep the state of %s, it takes a snapshot and erases its log up to "
                "there. Deploy a deterministic version first. Afterwards, make %s the leader and replace the others",
                name, name);
            return;
        }

        *m = (struct node_manual_snapshot){.ticket = request->ticket,
                                           .goal = MAX(raft_commit_index(apply->raft), 1),
                                           .begun = node_snapshots_begun(apply)};
    }

    /* The storage shows a snapshot only once it is verified and durable (N5). */
    ret->index = node_snapshot_index(apply);
    if (ret->index < m->goal) {
        manual_snapshot_take(apply, ret);
    } else if (request->confirmed && !manual_snapshot_erase_log(apply, ret->index)) {
        snprintf(ret->text, sizeof ret->text, "%s is erasing its log", name);
    } else {
        ret->done = true;
        snprintf(ret->text, sizeof ret->text, "%s has a verified snapshot of log entry %" PRIu64 "%s", name, ret->index,
                 request->confirmed ? ", and no log before it" : "");
    }
}

const struct apply_module node_manual_snapshot_module = {NODE_STATE(manual_snapshot)};
