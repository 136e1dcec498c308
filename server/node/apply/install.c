/* SPDX-License-Identifier: Apache-2.0 */
/* install.c - this node takes the snapshot of another member, in place of its log or beside it.
 * Owns: the incoming snapshot, and the child that restores it.
 *
 *   FETCH the chunks ──> fetch the PAIRS, if the donor has them in SSTables (DK10)
 *                    ──> RESTORE: a second machine starts from both ──> PLACE the snapshot, adopt that machine
 *
 * - A follower that lags behind the leader's log fetches from the leader, and keeps that donor after a change of
 *   leader (DK10). If the core agrees, one transaction replaces the log, and ring, core and machine continue after
 *   the snapshot. This case has priority.
 * - State transfer: a replica that is halted or differs fetches from a healthy member. Its log stays.
 * - Until PLACE the node works as if no snapshot had come. A snapshot is placed only after its donor has confirmed the
 *   stored checksum, and a machine has read it completely with the right hash.
 * - The node keeps asking during RESTORE, so that the donor keeps the log after the snapshot. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/snapshots.h"
#include "server/node/apply/versions.h"

#define INSTALL_PAUSE_NS     (500 * NODE_MS) /* after a failure; doubles in a state transfer */
#define INSTALL_PAUSE_NS_MAX (60000 * NODE_MS)
#define INSTALL_SILENCE_NS   (5000 * NODE_MS) /* without a chunk, a state transfer asks the next member */

enum install_step { INSTALL_IDLE, INSTALL_FETCH, INSTALL_PAIRS, INSTALL_RESTORE, INSTALL_PLACE };

struct node_install {
    struct raft_message announced; /* the newest InstallSnapshot */
    enum install_step step;
    bool for_log; /* a leader has asked for the snapshot, which is to replace the log */
    raft_member donor;
    bool is_disputed;                    /* D7: by the donor's last report */
    raft_index needed;                   /* the snapshot must contain this entry */
    struct storage_snapshot snapshot;    /* that the newest chunk belongs to */
    uint64_t chunk_ns;                   /* when that chunk came; in a state transfer also when FETCH began */
    uint64_t busy_ns;                    /* when our own storage last kept us from taking a chunk */
    struct storage_incoming_pairs pairs; /* of that snapshot, for the status */
    const char *setback;                 /* why the pairs are being fetched again; NULL = this is the first attempt */
    struct child *child;
    uint64_t installs; /* the storage's count before PLACE */
    uint64_t failed_ns, pause_ns;
    char why[CHANNEL_TEXT_BYTES_MAX]; /* why the last machine did not start from a leader's snapshot; "" = it started */
};

void node_install_announced(struct apply *apply, const struct raft_message *message)
{
    apply->install->announced = *message;
}

/* Whether a leader has announced a snapshot that reaches beyond our commit index. */
static bool install_log_lags(const struct apply *apply)
{
    return apply->install->announced.as.install.index > raft_commit_index(apply->raft);
}

/* Returns the entry that another member's snapshot must contain in order to repair this halted or diverged replica.
 * Returns 0 if the replica needs no state transfer, or must not have one now. */
static raft_index install_state_needed(const struct apply *apply)
{
    raft_index needed = node_state_differs(apply) ? apply->diverged_at : apply->machine->halt.at.index;
    if (needed == 0 || (node_state_differs(apply) && !node_divergence_wants_state(apply))) return 0;

    /* The next attempt has no CPU limit, and costs less than a transfer. */
    if (!node_state_differs(apply) && fault_is_cpu_limit(apply->machine->halt.fault)) return 0;

    /* Another member's state may contain the very command that is about to be skipped (X5). */
    if (apply->skip_promise.at.index != 0 || node_machine_change_is_pending(apply)) return 0;
    if (apply->options.snapshot_after_bytes == 0) return 0;

    /* The new snapshot must not be older than the newest state machine change, or than our own snapshot. */
    if (needed > apply->effects.commit) needed = apply->effects.commit;
    if (needed < node_machine_change_index(apply)) needed = node_machine_change_index(apply);
    return needed > node_snapshot_index(apply) ? needed : node_snapshot_index(apply);
}

/* Stops the install. Unless drops_chunks is set, a later attempt can continue with the chunks that are stored. */
static void install_cancel(struct apply *apply, bool drops_chunks)
{
    node_child_close(apply, &apply->install->child);
    apply->install->step = INSTALL_IDLE;
    if (drops_chunks) storage_install_drop(apply->storage);
}

/* Stops the install, and schedules another attempt. */
static void install_retry(struct apply *apply, bool drops_chunks)
{
    struct node_install *in = apply->install;
    in->failed_ns = apply->now_ns;
    in->pause_ns = in->pause_ns == 0 || in->for_log ? INSTALL_PAUSE_NS : 2 * in->pause_ns;
    if (in->pause_ns > INSTALL_PAUSE_NS_MAX) in->pause_ns = INSTALL_PAUSE_NS_MAX;
    install_cancel(apply, drops_chunks);
}

/* Gives up after the snapshot could not be restored or placed, and schedules another attempt. */
static void install_fail(struct apply *apply, const char *why)
{
    struct node_install *in = apply->install;
    lk_assert(in->child != NULL);

    /* If the snapshot is not to blame, its chunks stay. */
    bool is_blamed = in->child->fault.cause != CAUSE_FILE && in->child->fault.cause != CAUSE_PROCESS;
    if (is_blamed || !in->for_log)
        node_log(apply, NODE_LOG_WARN, "install abandoned: index=%" PRIu64 ": %s; requesting it again",
                 in->snapshot.base.index, why);

    install_retry(apply, is_blamed);
}

/* Notes that the pairs so far are lost. */
static void install_setback(struct apply *apply, const char *why)
{
    struct node_install *in = apply->install;
    if (in->setback != why)
        node_log(apply, NODE_LOG_WARN, "install: index=%" PRIu64 " begins again, because %s", in->snapshot.base.index,
                 why);
    in->setback = why;
}

static void install_restore_begin(struct apply *apply)
{
    struct node_install *in = apply->install;
    in->child = node_child_open(apply, &(struct child_plan){.source = CHILD_FROM_INCOMING});
    if (in->child != NULL) in->step = INSTALL_RESTORE;
}

static const char *install_pairs_failure(int error)
{
    switch (error) {
    case 0: return "the sender has restarted, or could not keep or read that state";
    case LOCKSTEP_ECORRUPT: return "the received data was corrupt";
    case LOCKSTEP_ENOSPC: return "the disk was full";
    default: return "the received data could not be stored";
    }
}

/* Stores the next pairs, and starts the restoring child when they are complete. */
static void install_fetch_pairs(struct apply *apply, const struct storage_incoming *held)
{
    struct node_install *in = apply->install;
    if (held->pairs.offset != 0) in->pairs = held->pairs;
    if (held->pairs.complete) {
        install_restore_begin(apply);
        return;
    }

    struct fetch_chunk chunk = {0};
    if (held->pairs.error == 0 && !node_fetch_pairs(&apply->replication, held, in->donor, &chunk)) return;
    if (chunk.count > 0) {
        in->chunk_ns = apply->now_ns;
        storage_install_pairs(apply->storage, chunk.bytes, chunk.count);
        return;
    }

    install_setback(apply, install_pairs_failure(held->pairs.error));
    install_retry(apply, true);
}

/* Stores the next fetched chunk, and starts the restoring child when the snapshot is complete. During RESTORE the
 * replies are ignored: the requests then only make the donor keep its log. */
static void install_fetch(struct apply *apply, const struct storage_incoming *held)
{
    struct node_install *in = apply->install;
    struct fetch_chunk chunk;
    if (!node_fetch_snapshot(&apply->replication, held, in->needed, in->donor, &chunk)) return;

    struct storage_snapshot is = snapshot_from_bytes(&chunk.head.snapshot);
    if (in->step != INSTALL_FETCH || is.base.index < in->needed) return;

    if (!snapshot_same(&in->snapshot, &is))
        node_log(apply, NODE_LOG_INFO, "install: index=%" PRIu64 " bytes=%" PRIu64 " held=%" PRIu64, is.base.index,
                 is.bytes, chunk.head.offset);
    in->snapshot = is;
    in->chunk_ns = apply->now_ns;

    /* No more bytes: the donor confirms that we hold its whole snapshot. */
    if (chunk.count == 0) {
        if (!held->complete || !snapshot_same(&held->snapshot, &is)) return;

        if (chunk.head.has_pairs)
            in->step = INSTALL_PAIRS;
        else
            install_restore_begin(apply);
        node_wake(apply, NODE_LOOP);
        return;
    }

    int rc = storage_install_chunk(apply->storage, &is, chunk.head.offset, chunk.bytes, chunk.count);
    if (rc != 0) storage_install_drop(apply->storage); /* the chunk does not fit the chunks that are stored */
}

/* Ask the core whether the snapshot may replace the log, and begin that. */
static void install_replace_log(struct apply *apply, const struct entry_base *base)
{
    const struct runner_configuration *from = &apply->install->child->configuration;
    struct storage_install_configuration configuration = {.index = from->index, .count = from->count};
    const struct raft_event event = {.type = RAFT_EVENT_INSTALL,
                                     .as.install = {.index = base->index, .term = base->term}};
    const struct raft_result result = node_step(&apply->replication, event);
    if (result.error == LOCKSTEP_EPROTO)
        node_fail(apply, LOCKSTEP_ECORRUPT,
                  "a snapshot of entry %" PRIu64
                  " contradicts what is committed here: the cluster's safety is violated; keep all data directories as "
                  "they are and find the corrupt one",
                  base->index);

    /* EUNAVAILABLE is temporary. Any other error means that the snapshot is not needed. */
    if (result.error != 0 && result.error != LOCKSTEP_EUNAVAILABLE) install_cancel(apply, true);
    if (result.error != 0) return;

    memcpy(configuration.bytes, from->bytes, from->count);
    storage_install(apply->storage, &configuration);
    apply->install->step = INSTALL_PLACE;
}

/* Waits until the child has restored the snapshot, which proves that the snapshot is usable, and then places it. */
static void install_restore(struct apply *apply, const struct storage_status *status)
{
    struct node_install *in = apply->install;
    const struct entry_base *base = &in->snapshot.base;
    if (!child_runs(in->child) && !child_has_ended(in->child)) return;

    if (in->for_log) memcpy(in->why, in->child->why, sizeof in->why);
    if (child_has_ended(in->child)) {
        install_fail(apply, in->child->why);
    } else if (!node_base_same(&in->child->base, base)) {
        install_fail(apply, "the snapshot does not match its sender's description");
    } else if (in->for_log) {
        install_replace_log(apply, base);
    } else if (base->index <= status->stored && base->index >= status->snapshot && !node_snapshots_busy(apply)) {
        /* In a state transfer our log stays, so the stored log had to reach the snapshot first. */
        node_machine_end(apply); /* a try of the halted machine must not store a snapshot meanwhile */
        in->installs = status->installs;
        in->step = INSTALL_PLACE;
        storage_install_beside(apply->storage);
    }
}

/* The snapshot has replaced the log on the disk: ring and core continue after it. False: the disk has failed. */
static bool install_log_replaced(struct apply *apply)
{
    struct node_install *in = apply->install;
    raft_index configuration_index = in->child->configuration.index;
    struct configuration configuration;
    struct raft_configuration core;
    struct entry_base base;
    struct raft_result result;

    node_take_and_perform(&apply->replication); /* perform what refers to the old log while the log still exists */
    ring_epoch_begin(apply->ring);
    bool done = storage_install_done(apply->storage, &base);
    ring_epoch_end(apply->ring, apply->ring_term, apply->ring_leads);
    if (!done) return false;

    node_snapshot_configuration(apply, &in->child->configuration, &configuration);
    node_configuration_install(&apply->replication, configuration_index, &configuration);
    node_configuration_to_raft(&configuration, &core);

    /* Step the core directly. The ring is already empty, so no effects for the old log may be taken in between. */
    const struct raft_event event = {.type = RAFT_EVENT_INSTALLED,
                                     .now_ns = apply->now_ns,
                                     .as.install = {.index = base.index,
                                                    .term = base.term,
                                                    .configuration = &core,
                                                    .configuration_index = configuration_index}};
    raft_step(apply->raft, &event, &result);

    node_snapshots_installed(apply, base.index);
    node_log(apply, NODE_LOG_INFO, "installed: index=%" PRIu64 " term=%" PRIu64 " bytes=%" PRIu64, base.index,
             base.term, in->snapshot.bytes);
    return true;
}

/* The storage has finished placing the snapshot. The child that restored it becomes the running state machine. */
static void install_placed(struct apply *apply, const struct storage_status *status)
{
    struct node_install *in = apply->install;
    lk_assert(in->step == INSTALL_PLACE);
    lk_assert(in->child != NULL);

    if (in->for_log) {
        if (!install_log_replaced(apply)) return;
    } else if (status->installs == in->installs) {
        install_fail(apply, "the disk is full");
        return;
    } else {
        node_log(apply, NODE_LOG_INFO, "state transfer complete: member=%016" PRIx64 " index=%" PRIu64, in->donor,
                 in->snapshot.base.index);
        apply->counters.state_transfers++;
    }

    if (in->is_disputed) node_replay_abstain(apply, in->snapshot.base.index);
    apply->on_state_replaced(apply->listener, in->child->base.next_position, in->for_log);
    node_machine_adopt(apply, &in->child);
    in->step = INSTALL_IDLE;
    in->pause_ns = 0;
    in->pairs = (struct storage_incoming_pairs){0};
    in->setback = NULL;
}

/* Chooses the donor and enters FETCH, unless the pause after a failure is still running or no donor is known. */
static void install_begin(struct apply *apply, bool for_log, raft_index needed)
{
    struct node_install *in = apply->install;
    uint64_t pause_ns = for_log ? INSTALL_PAUSE_NS : in->pause_ns;
    if (in->pause_ns != 0 && apply->now_ns - in->failed_ns < pause_ns) return;

    in->donor = for_log ? in->announced.from : node_member_past(apply, (struct log_point){needed, 0});
    if (in->donor == 0) return;

    in->step = INSTALL_FETCH;
    in->chunk_ns = for_log ? 0 : apply->now_ns;
    in->for_log = for_log;
    in->needed = needed;
}

/* Whether the donor of a snapshot for the log has begun to send it, and still does. A donor that is down is noticed by
 * its missing reports, and one that cannot read its state by the missing chunks. */
static bool install_donor_answers(const struct apply *apply)
{
    const struct node_install *in = apply->install;
    if (!in->for_log || in->step == INSTALL_IDLE || in->chunk_ns == 0) return false;

    uint64_t silence_ns = apply->now_ns - MAX(in->chunk_ns, in->busy_ns);
    return node_report_of(apply, in->donor) != NULL && silence_ns <= FETCH_PAIRS_SILENCE_NS;
}

/* Whether the running install still serves this need. The leader's log may have been compacted since it began. */
static bool install_is_useful(const struct apply *apply, bool for_log, raft_index needed)
{
    const struct node_install *in = apply->install;
    if (needed == 0 || for_log != in->for_log) return false;
    if (in->step == INSTALL_RESTORE) return needed <= (for_log ? in->snapshot.base.index : in->needed);

    /* Each member has its own snapshot, so another donor would have to start from the beginning (DK10). */
    bool keeps_donor = in->donor == in->announced.from || install_donor_answers(apply);
    if (in->step == INSTALL_PAIRS && for_log) return needed <= in->snapshot.base.index && keeps_donor;
    if (in->step == INSTALL_PAIRS)
        return needed <= in->snapshot.base.index && apply->now_ns - in->chunk_ns <= FETCH_PAIRS_SILENCE_NS;

    /* With frequent flushes, the leader's base can move more often than once per round trip. Starting over each time
     * would never let a reply arrive, so only a snapshot that has become too old is given up. */
    bool is_too_old = in->chunk_ns != 0 && in->snapshot.base.index < needed;
    bool asks_too_much = in->chunk_ns == 0 && needed < in->needed;
    if (for_log) return !is_too_old && !asks_too_much && keeps_donor;

    return needed <= in->needed && apply->now_ns - in->chunk_ns <= INSTALL_SILENCE_NS;
}

void node_install_step(struct apply *apply)
{
    struct node_install *in = apply->install;
    struct storage_incoming held;
    struct storage_status status;

    /* A new leader may still have the entries, so a new transfer waits for its InstallSnapshot. */
    bool is_announced = in->announced.term == raft_current_term(apply->raft);
    bool for_log =
        install_log_lags(apply) && (is_announced || install_donor_answers(apply) || node_install_runs(apply));
    raft_index needed = for_log ? in->announced.as.install.index : install_state_needed(apply);
    if (needed == 0 && in->step == INSTALL_IDLE) return;

    /* The storage is still busy with our last request. */
    if (!storage_incoming(apply->storage, &held)) {
        in->busy_ns = apply->now_ns;
        return;
    }

    storage_status_read(apply->storage, &status);

    /* Placing cannot be cancelled, so finish it even if the snapshot is no longer needed. */
    if (in->step == INSTALL_PLACE) {
        install_placed(apply, &status);
        return;
    }

    if (in->step != INSTALL_IDLE && !install_is_useful(apply, for_log, needed)) {
        bool is_over = needed == 0 && !install_log_lags(apply);
        bool is_outgrown = for_log && needed > in->snapshot.base.index;
        if (in->step == INSTALL_PAIRS && !is_over)
            install_setback(apply,
                            is_outgrown ? "the leader could not keep the log for that long" : "its sender was lost");
        install_cancel(apply, is_over);
    }
    if (in->step == INSTALL_IDLE && needed != 0) install_begin(apply, for_log, needed);

    if (in->step == INSTALL_PAIRS)
        install_fetch_pairs(apply, &held);
    else if (in->step != INSTALL_IDLE)
        install_fetch(apply, &held);

    const struct report *donor = in->step != INSTALL_IDLE ? node_report_of(apply, in->donor) : NULL;
    if (donor != NULL) in->is_disputed = (donor->flags & REPORT_SNAPSHOT_DISPUTED) != 0;
    if (in->step == INSTALL_RESTORE) install_restore(apply, &status);
}

bool node_install_runs(const struct apply *apply)
{
    return apply->install->for_log && apply->install->step >= INSTALL_RESTORE;
}

bool node_install_replaces_log(const struct apply *apply)
{
    return apply->install->for_log && apply->install->step == INSTALL_PLACE;
}

bool node_install_restores(const struct apply *apply)
{
    return apply->install->child != NULL;
}

struct install_progress node_install_progress(const struct apply *apply)
{
    const struct node_install *in = apply->install;
    return (struct install_progress){in->for_log ? in->chunk_ns : 0, in->snapshot.bytes + in->pairs.total_bytes};
}

/* Describes the size of the incoming state, and how much of its pairs has arrived. */
static void install_describe(const struct node_install *in, char *to, size_t capacity)
{
    snprintf(to, capacity, "%s", text_about_bytes(in->snapshot.bytes + in->pairs.total_bytes).text);
    if (in->pairs.total_bytes != 0)
        text_append(to, capacity, ", of which %.0f%% has arrived",
                    100 * (double)in->pairs.bytes / (double)in->pairs.total_bytes);
    if (in->setback != NULL) text_append(to, capacity, " (the transfer began again, because %s)", in->setback);
}

static void install_status(const struct apply *apply, struct node_status *ret)
{
    const struct node_install *in = apply->install;
    if (!ret->operational || in->snapshot.bytes == 0) return;
    if (!install_log_lags(apply) && in->step != INSTALL_PAIRS) return;

    char progress[160];
    install_describe(in, progress, sizeof progress);

    if (!install_log_lags(apply))
        text_append(ret->members[apply->options.self].note, sizeof ret->members->note, "is receiving a state of %s",
                    progress);
    else if (in->why[0] != 0)
        node_warn(ret, PROBLEM_SNAPSHOT_INSTALL_FAILED, "this node cannot take the leader's snapshot: %s", in->why);
    else if (node_disk_trouble(&apply->replication) == NULL) /* otherwise the disk is the problem to name */
        node_warn(ret, PROBLEM_NEEDS_SNAPSHOT, "this node stores no commands until it has the leader's snapshot of %s",
                  progress);
}

const struct apply_module node_install_module = {NODE_STATE(install), .status = install_status};
