/* SPDX-License-Identifier: Apache-2.0 */
/* snapshots.c - takes this node's snapshots, and replaces a corrupt snapshot or entry.
 * Thread: loop, except functions marked control or snapshots. Owns: the log's base as the core knows it.
 *
 * The child process serializes its state, but cannot write files. The loop passes the bytes to the thread "snapshots",
 * which stores them. Only a verified snapshot replaces the previous one and lets the log be compacted. The log's "base"
 * is the last entry that compaction has removed.
 *
 * This file also schedules snapshots, rereads the newest one periodically to find corruption ("scrubbing"), and takes
 * a new one in place of corrupt data ("healing").
 *
 *   take     the machine writes ──> mailbox ──> thread snapshots writes a file ──> verification.c
 *            ──> log thread moves the log's base ──> core gets COMPACTED
 *
 * Readers never postpone a snapshot. They pin the one that they read. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/snapshots.h"
#include "server/node/apply/versions.h"
#include "storage/snapshot/file.h"

#define NODE_HEAL_RETRY_NS  (1000 * NODE_MS)
#define NODE_SPACE_RETRY_NS (10000 * NODE_MS)
#define AGE_CHECK_NS        (1000 * NODE_MS)
#define PACE_STEP_NS        UINT64_C(50000) /* about the time of a wake-up: shorter steps would mostly rest */
#define PACE_REST_NS_MAX    (100 * NODE_MS) /* for the case that the disk or the host was paused meanwhile */

/* The time that the thread "snapshots" sleeps, as a multiple of the time that it has worked. Work on SSTables sleeps
 * longer, because it recurs every few seconds under load, and on all members at once. */
enum { REST_PER_SNAPSHOT_WORK = 1, REST_PER_TABLES_WORK = 3 };

/* The snapshot schedule. The apply time between two snapshots is at least WORK_PER_COST times a snapshot's
 * cost. A replay of less than 1 / WORK_PER_SHORT_REPLAY of the interval is not worth a snapshot. */
enum { WORK_PER_COST = 4, WORK_PER_SHORT_REPLAY = 20 };
enum { TIME_PER_IDLE_WORK = 1000 }; /* an idle machine may still apply a few ticks and KeepAlives */
enum { TIME_PER_BUSY_WORK = 2 };    /* a state machine is busy if it works for more than half of the time */
enum { DISPUTE_INTERVALS_MAX = 4 }; /* a dispute postpones snapshots for at most this many intervals (D7) */
enum { AGE_STEPS = 24 };            /* an idle log is shortened this many times per storage.snapshot_age */
enum { SINK_BYTES = 8 * CHANNEL_STATE_BYTES_MAX };
/* How often the newest snapshot is read to find corruption. Corruption that is not found before the process exits costs
 * a cluster of one node its state; any other node has to wait until the others have sent the state again. */
#define LOOK_NS (3600 * 1000 * NODE_MS)

/* J7: corruption on this node's disk that a new snapshot can replace, because the state machine still has the state. */
struct node_heal {
    bool is_snapshot;  /* true: the snapshot is corrupt; false: an entry of the log */
    raft_index index;  /* the corrupt entry, or the last entry of the corrupt snapshot; 0 = no corruption is left */
    uint64_t again_ns; /* no new snapshot is requested before then */
    uint64_t shown_until_ns; /* the alert outlasts the repair */
    struct problem_text why;
};

/* The regular check that the newest snapshot can still be read. Only the thread "snapshots" uses this struct. */
struct node_look {
    uint64_t due_ns; /* when to read the next chunk; 0 = not decided yet */
    uint64_t offset;
    uint8_t *chunk; /* SNAPSHOT_CHUNK_BYTES_MAX, allocated during a check */
};

/* The log's own data at a snapshot's last entry, to check the snapshot against (X1). The loop fills in the parts
 * that data.mdb may still lack; then the thread "snapshots" owns this struct. Index 0 = look in data.mdb. */
struct node_logged {
    struct entry_base base;
    struct storage_configuration configuration;
};

/* The snapshot that is being written. Only the thread "snapshots" uses this struct. */
struct node_taking {
    struct mailbox records;
    struct state_begin begin;
    struct manifest base;       /* below the memtable; the loop pins it before it sends BEGIN */
    uint64_t generation;        /* of a flush; set with `base` */
    struct manifest spilled;    /* pinned; belongs to the loop in step TAKING_NONE */
    bool is_open;               /* the storage has begun a snapshot */
    bool is_finished;           /* the next record says whether the snapshot is kept */
    struct storage_snapshot is; /* the loop reads this in step TAKING_WRITTEN */
    bool contradicts_log;       /* the same */
    uint8_t head[RUNNER_PEEK_BYTES];
    struct disk_file *evidence;
    uint64_t offset;
    int error;
    uint64_t began_ns;
    uint64_t since_ns; /* start of the present stretch of work without a pause */
};

/* The thread "snapshots" leaves WRITING, and the loop leaves the other steps. */
enum taking_step { TAKING_NONE, TAKING_WRITING, TAKING_WRITTEN };

struct node_snapshots {
    struct mailbox_counters counters;
    struct mailbox sink;                  /* the loop's end of taking.records */
    _Atomic int step;                     /* enum taking_step */
    _Atomic bool hurries;                 /* the thread "snapshots" does not rest */
    _Atomic uint64_t cache_bytes;         /* how much of the SSTables that thread reads ahead */
    _Atomic uint64_t rejected_generation; /* see node_flush_rejected() */
    uint64_t begun;                       /* see node_snapshots_begun() */
    uint64_t began_ns, cost_ns;           /* when the last snapshot began; the estimated time to write and verify one */
    uint64_t idle_since_ns, idle_apply_ns; /* when the machine has last worked, and its apply_ns then */
    bool abort_due;                        /* an ABORT record is waiting for space in the mailbox */
    struct node_logged logged;
    struct node_taking taking;
    struct node_heal heal;
    struct node_look look;
    uint64_t space_again_ns;  /* a snapshot that failed for lack of space is not tried again before then */
    uint64_t space_snapshots; /* the storage's count when space_step() last requested one */
    uint64_t age_again_ns;    /* when age_step() is due */
    uint64_t kept_bytes;      /* the extra log that backups need, as told to the storage */
    uint64_t interval_bytes;  /* the log between two snapshots, according to the last child that ran */
    raft_index base_told;     /* the start of the log that the core knows */
    raft_index snapshot_told; /* the newest snapshot that a log line has named */
};

bool node_base_same(const struct entry_base *a, const struct entry_base *b)
{
    return a->index == b->index && a->term == b->term && a->crc == b->crc && a->next_position == b->next_position &&
           a->time_ns == b->time_ns;
}

void node_snapshot_configuration(const struct apply *apply, const struct runner_configuration *from,
                                 struct configuration *ret)
{
    *ret = apply->identity.bootstrap.configuration;
    int rc = from->index != 0 ? configuration_read(from->bytes, from->count, ret) : 0;
    lk_assert(rc == 0);
}

/* --- taking: loop ------------------------------------------------------------------------------------------------- */

uint64_t node_snapshots_begun(const struct apply *apply)
{
    return apply->snapshots->begun;
}

bool node_snapshots_busy(const struct apply *apply)
{
    return apply->snapshots->step != TAKING_NONE || storage_snapshot_busy(apply->storage);
}

bool node_machine_may_snapshot(const struct apply *apply)
{
    const struct node_machine *m = apply->machine;
    if (!child_runs(m->child) || node_child_fails_snapshots(apply, m->child)) return false;
    if (node_state_differs(apply) || m->faults != 0 || apply->delays_flushes) return false;
    if (node_substitute_goal(apply) != 0) return false;

    /* A snapshot between a command and its skip would contain the command's effect, or lack the skip (X6). */
    return !node_machine_change_is_pending(apply) && m->child->status.applied_index >= node_machine_change_index(apply);
}

/* Whether commands must pause during the next snapshot. One reason is that the last attempt ran out of memory: a
 * snapshot with a pause is allowed to use more. */
static bool snapshots_need_pause(const struct apply *apply)
{
    return node_verification_needs_pause(apply) || node_snapshot_lacked_memory(apply);
}

void node_snapshot_request(struct apply *apply)
{
    apply->machine->child->channel.board->snapshot_pauses = snapshots_need_pause(apply);
    child_want_state(apply->machine->child, STATE_FOR_STORAGE);
}

bool node_snapshot_want(struct apply *apply)
{
    if (apply->options.snapshot_after_bytes == 0 || !node_machine_may_snapshot(apply) || node_snapshots_busy(apply))
        return false;

    node_snapshot_request(apply);
    return true;
}

/* Finds the entry `index`, and the newest configuration up to there, among the entries that data.mdb still lacks. */
static void logged_read_ring(struct apply *apply, raft_index index, struct node_logged *ret)
{
    raft_index stored = storage_stored(apply->storage);
    struct entry_base last = ring_last(apply->ring);
    struct entry_header header;
    struct ring_slot slot;

    ret->base = last.index == index ? last : (struct entry_base){0};
    ret->configuration.index = 0;

    for (raft_index at = index; (at == index || at > stored) && ring_find(apply->ring, at, &slot) == 0; at--) {
        const uint8_t *entry = ring_at(apply->ring, slot.pos);
        memcpy(&header, entry, sizeof header);
        if (at == index) ret->base = entry_base_after(&header);
        if (header.type != ENTRY_CONFIGURATION) continue;

        if (configuration_read(entry + ENTRY_HEADER_BYTES, header.bytes - ENTRY_HEADER_BYTES,
                               &ret->configuration.configuration) == 0)
            ret->configuration.index = at;
        return;
    }
}

bool node_snapshots_begin(struct apply *apply, const struct state_begin *begin, const struct child_tables *tables,
                          struct mailbox **ret_sink)
{
    struct node_snapshots *s = apply->snapshots;
    *ret_sink = NULL;

    /* A diverged state must only be written as evidence. And the header comes from the child, so check it. */
    if (node_state_differs(apply) != (begin->purpose == STATE_FOR_EVIDENCE)) return true;
    if (begin->base.index == 0 || begin->base.index > raft_commit_index(apply->raft)) return true;

    /* A spill must leave a place in the manifest for the flush after its entry. */
    const uint64_t tables_max = MANIFEST_TABLES_MAX - (begin->purpose == STATE_FOR_SPILL ? 1 : 0);
    if (begin->flushes && tables->manifest.count >= tables_max) return true;

    /* Make the child wait while the previous snapshot is being written, but not for a verification: drop the
     * snapshot then. */
    int step = s->step;
    if (step != TAKING_NONE) return step == TAKING_WRITTEN;

    s->step = TAKING_WRITING;
    s->begun++;
    s->began_ns = apply->now_ns - begin->spool_ns;
    logged_read_ring(apply, begin->base.index, &s->logged);
    if (begin->flushes || begin->purpose == STATE_FOR_EVIDENCE)
        storage_manifest_replace(apply->storage, &s->taking.base, &tables->manifest);
    s->taking.generation = tables->flush_generation;

    bool fits = mailbox_put(&s->sink, RECORD_STATE_BEGIN, begin, sizeof *begin);
    lk_assert(fits); /* the mailbox is empty between two snapshots */
    *ret_sink = &s->sink;
    return true;
}

uint64_t node_flush_rejected(const struct apply *apply)
{
    return apply->snapshots->rejected_generation;
}

const struct manifest *node_spill_result(const struct apply *apply, uint64_t generation)
{
    const struct node_snapshots *s = apply->snapshots;
    return s->step == TAKING_NONE && s->taking.spilled.generation == generation ? &s->taking.spilled : NULL;
}

/* Releases the result of a spill when its child has taken it, or has ended. */
static void snapshots_release_spill(struct apply *apply)
{
    struct manifest *spilled = &apply->snapshots->taking.spilled;
    if (apply->snapshots->step != TAKING_NONE || spilled->count == 0) return;

    const struct child *child = apply->machine->child;
    if (child == NULL || child->tables.flush_generation != spilled->generation)
        storage_manifest_replace(apply->storage, spilled, NULL);
}

void node_snapshots_abort(struct apply *apply)
{
    /* If the mailbox is full, node_snapshots_step() tries again. */
    apply->snapshots->abort_due = !mailbox_put(&apply->snapshots->sink, RECORD_STATE_ABORT, NULL, 0);
    node_wake(apply, NODE_SNAPSHOTS);
}

const struct storage_snapshot *node_snapshot_written(const struct apply *apply)
{
    return apply->snapshots->step == TAKING_WRITTEN ? &apply->snapshots->taking.is : NULL;
}

bool node_snapshot_contradicts_log(const struct apply *apply)
{
    return apply->snapshots->taking.contradicts_log;
}

void node_snapshot_conclude(struct apply *apply, bool keep)
{
    struct node_snapshots *s = apply->snapshots;
    lk_assert(s->step == TAKING_WRITTEN);

    /* The estimate rises in steps, so that a disk that stalled once does not put off the next snapshots. */
    s->cost_ns = MIN(apply->now_ns - s->began_ns, 2 * s->cost_ns + apply->options.snapshot_work_ns);

    s->step = TAKING_WRITING;
    bool fits = mailbox_put(&s->sink, keep ? RECORD_STATE_END : RECORD_STATE_ABORT, NULL, 0);
    lk_assert(fits);
    node_wake(apply, NODE_SNAPSHOTS);
}

uint64_t node_snapshot_cost_ns(const struct apply *apply)
{
    return apply->snapshots->cost_ns;
}

uint64_t node_snapshot_worth_ns(const struct apply *apply)
{
    uint64_t work_ns = apply->options.snapshot_work_ns;
    return work_ns != 0 ? MAX(work_ns / WORK_PER_SHORT_REPLAY, apply->snapshots->cost_ns) : UINT64_MAX;
}

/* --- taking: thread snapshots ------------------------------------------------------------------------------------- */

/* How long to sleep after working this long; 0 = keep working.
 *
 * Sleeping lets urgent work run. A low priority would not: a thread that wakes up still waits until the running
 * thread sleeps or uses up its time slice. And an unprivileged process could not raise the priority again when the
 * snapshot must hurry. */
static uint64_t pace_rest_ns(uint64_t worked_ns, uint64_t rest_per_work)
{
    return worked_ns < PACE_STEP_NS ? 0 : MIN(rest_per_work * worked_ns, PACE_REST_NS_MAX);
}

static void taking_begin(struct apply *apply, struct node_taking *t, const struct mailbox_record *record)
{
    memcpy(&t->begin, record->bytes, sizeof t->begin);
    bool is_evidence = t->begin.purpose == STATE_FOR_EVIDENCE;
    t->error = is_evidence ? node_evidence_open(apply, t->begin.base.index, &t->base, &t->evidence)
                           : storage_snapshot_begin(apply->storage, &t->begin.base);
    if (t->error == LOCKSTEP_EFULL)
        t->error = LOCKSTEP_ECLOSED; /* superfluous: the last snapshot is still being stored */

    t->is_open = !is_evidence && t->error == 0;
    t->offset = 0;
    t->began_ns = t->since_ns;

    if (t->is_open && t->begin.flushes) storage_flush_begin(apply->storage, &t->base, t->generation);
    storage_manifest_replace(apply->storage, &t->base, NULL);
}

/* Writes the next bytes of the snapshot, or of the evidence. */
static int taking_write_state(struct apply *apply, struct node_taking *t, const uint8_t *bytes, size_t count)
{
    /* Keep the head for taking_compare_with_log(). */
    if (t->offset < sizeof t->head) memcpy(t->head + t->offset, bytes, MIN(count, sizeof t->head - t->offset));

    const struct iovec part = {(void *)(uintptr_t)bytes, count};
    int rc = t->is_open ? storage_snapshot_write(apply->storage, bytes, count)
                        : apply->options.disk->pwritev(t->evidence, &part, 1, t->offset);
    t->offset += count;
    return rc;
}

/* Writes a record in small steps, and sleeps between them. Returns ECLOSED if the process is exiting. */
static int taking_write(struct apply *apply, struct node_taking *t, const struct mailbox_record *record)
{
    const uint64_t rest_per_work = t->begin.flushes ? REST_PER_TABLES_WORK : REST_PER_SNAPSHOT_WORK;

    for (size_t at = 0, step; at < record->count; at += step) {
        step = MIN(record->count - at, SNAPSHOT_STEP_BYTES);
        int rc = record->type == RECORD_MEMTABLE ? storage_flush_write(apply->storage, record->bytes + at, step)
                                                 : taking_write_state(apply, t, record->bytes + at, step);
        if (rc != 0) return rc;

        uint64_t rest_ns = pace_rest_ns(node_clock_ns(apply) - t->since_ns, rest_per_work);
        if (rest_ns == 0) continue;
        if (!apply->env.pause(apply->env.context, apply->snapshots->hurries ? 0 : rest_ns)) return LOCKSTEP_ECLOSED;
        t->since_ns = node_clock_ns(apply);
    }

    return 0;
}

/* Completes `logged` from data.mdb, where logged_read_ring() has left gaps. Returns ECLOSED if a snapshot of the
 * same or a later entry has replaced this part of the log. */
static int logged_read_storage(struct storage_reader *reader, raft_index index, struct node_logged *logged)
{
    const uint8_t *entry;
    struct entry_header header;
    int rc = logged->configuration.index == 0 ? storage_configuration_at(reader, index, &logged->configuration) : 0;
    if (rc != 0 || logged->base.index != 0) return rc;

    rc = storage_read(reader, index, &entry, &header);
    storage_read_end(reader);
    if (rc == 0) logged->base = entry_base_after(&header);
    return rc == LOCKSTEP_EGONE ? LOCKSTEP_ECLOSED : rc;
}

/* Checks the snapshot's head against the log (X1). The child can write any bytes, and nodes take the log's base and
 * the membership from that head. */
static int taking_compare_with_log(struct apply *apply, struct node_taking *t)
{
    struct node_logged *logged = &apply->snapshots->logged;
    struct entry_base base;
    struct runner_configuration named;
    uint8_t expected[CONFIGURATION_BYTES_MAX];

    int rc = logged_read_storage(apply->snapshot_reader, t->begin.base.index, logged);
    if (rc != 0) return rc;
    if (t->begin.base.index < node_snapshot_index(apply)) return LOCKSTEP_ECLOSED; /* T41: an install was faster */

    uint32_t count =
        logged->configuration.index != 0 ? configuration_write(&logged->configuration.configuration, expected) : 0;
    rc = runner_snapshot_peek(t->head, MIN(t->offset, sizeof t->head), apply->options.plugin->name, &base, &named);

    bool has_base = rc == 0 && node_base_same(&base, &logged->base) && node_base_same(&t->begin.base, &logged->base);
    bool has_members = rc == 0 && named.index == logged->configuration.index && named.count == count &&
                       memcmp(named.bytes, expected, count) == 0;
    t->contradicts_log = !has_base || !has_members;
    return 0;
}

/* Completes the SSTable of a flush. EPROTO: the snapshot's head does not describe what the runner has sent. */
static int taking_finish_flush(struct apply *apply, struct node_taking *t)
{
    struct lsm_totals state;
    bool is_flushed;
    int rc = runner_snapshot_peek_map(t->head, MIN(t->offset, sizeof t->head), &is_flushed, &state);
    if (rc != 0 || is_flushed != (t->begin.flushes != 0)) return LOCKSTEP_EPROTO;

    return is_flushed ? storage_flush_finish(apply->storage, &t->begin.sums, &state) : 0;
}

/* Closes the file, and keeps it if is_whole is set and no error has occurred. After an error this is called
 * immediately, without waiting for the last record, to free the disk space. */
static void taking_end(struct apply *apply, struct node_taking *t, bool is_whole)
{
    int rc = t->is_open ? storage_snapshot_end(apply->storage, is_whole && t->error == 0) : 0;
    if (t->is_open && is_whole && t->error == 0 && rc == 0)
        histogram_add(&apply->durations.snapshot, node_clock_ns(apply) - t->began_ns, 1);

    apply->options.disk->close(t->evidence);
    t->evidence = NULL;
    t->is_open = t->is_finished = false;

    if (t->error != 0) rc = t->error;
    if (rc == LOCKSTEP_EPROTO) apply->snapshots->rejected_generation = t->generation;
    t->error = LOCKSTEP_ECLOSED; /* ignore the snapshot's remaining records */
    if (t->begin.purpose == STATE_FOR_EVIDENCE) node_evidence_done(apply);
    if (rc != 0 && rc != LOCKSTEP_ECLOSED)
        node_log(apply, NODE_LOG_WARN, "snapshot abandoned: index=%llu: %s; the log is kept and the next one is tried",
                 (unsigned long long)t->begin.base.index, lockstep_error_text(rc));
}

/* Keeps the SSTable of a spill, and drops its snapshot, which contains a part of an entry. */
static void taking_end_spill(struct apply *apply, struct node_taking *t)
{
    storage_manifest_replace(apply->storage, &t->spilled, NULL);
    t->error = taking_finish_flush(apply, t);
    if (t->error == 0) t->error = storage_manifest_of(apply->storage, STORAGE_SNAPSHOT_WRITTEN, NULL, &t->spilled);
    if (t->error == 0) storage_spills_merge(apply->storage, &t->spilled, apply->env.pause, apply->env.context);
    taking_end(apply, t, false);
}

/* Processes the records from the loop. A snapshot is BEGIN, any number of STATE and MEMTABLE, and END or ABORT.
 * After the END, the file stays open during verification; a second END then keeps the file, and ABORT deletes it. */
static void snapshots_take(struct apply *apply)
{
    struct node_taking *t = &apply->snapshots->taking;
    struct mailbox_record record;
    t->since_ns = node_clock_ns(apply);
    while (mailbox_peek(&t->records, &record)) {
        bool is_last = record.type == RECORD_STATE_END || record.type == RECORD_STATE_ABORT;
        if (record.type == RECORD_STATE_BEGIN) taking_begin(apply, t, &record);
        bool has_bytes = record.type == RECORD_STATE || record.type == RECORD_MEMTABLE;
        if (has_bytes && t->error == 0) t->error = taking_write(apply, t, &record);
        if (record.type == RECORD_STATE_END && t->is_open && t->begin.purpose == STATE_FOR_SPILL)
            taking_end_spill(apply, t);

        bool finishes = record.type == RECORD_STATE_END && t->is_open && !t->is_finished;
        if (finishes) t->error = taking_compare_with_log(apply, t);
        if (finishes && t->error == 0 && !t->contradicts_log) t->error = taking_finish_flush(apply, t);
        if (finishes && t->error == 0) t->error = storage_snapshot_finish(apply->storage, &t->is);
        t->is_finished = finishes && t->error == 0;
        if ((is_last && !t->is_finished) || t->error != 0) taking_end(apply, t, record.type == RECORD_STATE_END);

        mailbox_pass(&t->records);
        bool loop_waits = mailbox_release(&t->records);
        if (is_last) apply->snapshots->step = t->is_finished ? TAKING_WRITTEN : TAKING_NONE;
        if (is_last || loop_waits) node_wake(apply, NODE_LOOP);
    }
}

/* --- the step ---------------------------------------------------------------------------------------------------- */

/* Tells the core about a compaction. During an installation the base jumps beyond the core's log, and install.c
 * tells the core instead. */
static void snapshots_tell_base(struct apply *apply, const struct storage_status *status)
{
    if (node_install_replaces_log(apply) || status->base <= apply->snapshots->base_told) return;

    apply->snapshots->base_told = status->base;
    node_step(&apply->replication,
              (struct raft_event){.type = RAFT_EVENT_COMPACTED, .as.compacted.index = status->base});
}

/* Log when a new snapshot is complete. */
static void snapshots_log(struct apply *apply, const struct storage_status *status)
{
    if (status->snapshot > apply->snapshots->snapshot_told && !node_install_replaces_log(apply)) {
        apply->snapshots->snapshot_told = status->snapshot;
        node_log(apply, NODE_LOG_INFO, "snapshot: index=%llu log_bytes=%llu cost_ms=%llu",
                 (unsigned long long)status->snapshot, (unsigned long long)status->log_bytes,
                 (unsigned long long)(apply->snapshots->cost_ns / NODE_MS));
    }
}

/* --- corruption that a new snapshot repairs ---------------------------------------------------------------------- */

/* Report corruption in the log, and in the status from now on. index 0: the corruption reported before has been
 * repaired. */
static void heal_say(struct apply *apply, bool is_snapshot, raft_index index)
{
    struct node_heal *heal = &apply->snapshots->heal;
    bool healed = index == 0;
    if (healed) {
        is_snapshot = heal->is_snapshot;
        index = heal->index;
    }

    heal->why = problem_fact(
        "%s %llu%s cannot be read from the disk of %.90s: %s", is_snapshot ? "the snapshot of entry" : "entry",
        (unsigned long long)index, is_snapshot ? "" : " of the log", apply->options.data_directory,
        healed ? "a snapshot has taken its place" : "a snapshot of the state machine's state will take its place");
    problem_advise(&heal->why, "check that disk");
    node_log(apply, NODE_LOG_WARN, "%s", heal->why.line);

    heal->is_snapshot = is_snapshot;
    heal->index = healed ? 0 : index;
    heal->shown_until_ns = healed ? apply->now_ns + PROBLEM_INCIDENT_NS : UINT64_MAX;
    apply->changed = true;
}

/* J7: if the disk cannot return an entry or the newest snapshot, take a new snapshot: the state machine still has the
 * state. */
static void heal_step(struct apply *apply, const struct storage_status *status)
{
    struct node_heal *heal = &apply->snapshots->heal;
    bool is_snapshot = status->corrupt_snapshot != 0;
    raft_index index = is_snapshot ? status->corrupt_snapshot : status->corrupt_entry;
    if (index != heal->index || (index != 0 && is_snapshot != heal->is_snapshot)) heal_say(apply, is_snapshot, index);

    if (!is_snapshot && index <= status->snapshot)
        return; /* no corruption, or a snapshot covers the entry and the log thread erases it */
    if (apply->now_ns < heal->again_ns || node_snapshots_busy(apply)) return;
    if (node_install_runs(apply) || node_machine_status(apply)->applied_index < index) return;

    heal->again_ns = apply->now_ns + NODE_HEAL_RETRY_NS;

    /* Without snapshots, only a restart can repair an entry. But if the snapshot is corrupt, the running process may
     * hold the only copy of the state, so the node must not exit. */
    if (apply->options.snapshot_after_bytes != 0 &&
        (is_snapshot || !node_child_fails_snapshots(apply, apply->machine->child)))
        (void)node_snapshot_want(apply);
    else
        node_fail(apply, LOCKSTEP_ECORRUPT,
                  "%s: entry %llu of the log cannot be read, and machine %s takes no snapshot that could replace it; "
                  "start the node again: it gets the entry back from the others, and check its disk",
                  apply->options.data_directory, (unsigned long long)index, apply->options.plugin->name);
}

/* Takes a snapshot early if the log has outgrown the disk budget (J11), or has run out of space (J8). A snapshot of an
 * entry that is not stored replaces the whole log, so commands continue even if data.mdb accepts no entry at all. */
static void space_step(struct apply *apply, const struct storage_status *status)
{
    struct node_snapshots *s = apply->snapshots;

    /* During a dispute, the log is kept for as long as it fits (D7). */
    bool is_due = status->log_stalled || (status->log_over_budget && apply->disputed_ns == 0);
    if (!is_due || node_machine_status(apply)->applied_index <= status->snapshot) return;
    if (status->keeps_whole_log && status->snapshot == 0) return;
    if (node_snapshots_busy(apply) || node_install_runs(apply)) return;

    /* The last request may have failed, or the state machine may not have answered it yet. */
    bool is_answered = status->snapshots != s->space_snapshots;
    bool may_repeat = !status->snapshot_failed && (is_answered || status->log_stalled);
    if (!may_repeat && apply->now_ns < s->space_again_ns) return;

    if (!node_snapshot_want(apply)) return;
    s->space_again_ns = apply->now_ns + NODE_SPACE_RETRY_NS;
    s->space_snapshots = status->snapshots;
}

/* Enforces storage.snapshot_age while no entries arrive, so that an idle cluster erases deleted data too. The
 * runner and the storage measure age by the newest entry. Here the majority's time takes its place, because a single
 * wrong clock must not discard the log. Nothing is appended, so this ends when the log is empty. */
static void age_step(struct apply *apply, const struct storage_status *status)
{
    struct node_snapshots *s = apply->snapshots;
    const uint64_t age_ns = apply->options.snapshot_age_ns;
    if (apply->now_ns < s->age_again_ns) return;
    s->age_again_ns = apply->now_ns + AGE_CHECK_NS;

    const struct entry_base last = ring_last(apply->ring);
    const uint64_t time_ns = node_majority_time(&apply->replication).reached_ns;
    const uint64_t step_ns = MAX(age_ns / AGE_STEPS, AGE_CHECK_NS);
    const bool is_idle = time_ns >= last.time_ns + step_ns && node_machine_status(apply)->applied_index == last.index;
    if (age_ns == 0 || !is_idle || status->base == last.index) return;

    /* An absent voter needs the log to break a tie (D7). */
    if (apply->disputed_ns != 0 || node_install_runs(apply)) return;

    const uint64_t expired_ns = time_ns - MIN(age_ns, time_ns);
    const uint64_t saved_ns = status->snapshot != 0 ? status->snapshot_ns : last.time_ns;
    if (status->snapshot < last.index && saved_ns < expired_ns) (void)node_snapshot_want(apply);
    storage_expire(apply->storage, expired_ns);

    /* A snapshot that keeps failing is repeated only this often. */
    s->age_again_ns = apply->now_ns + step_ns;
}

/* Returns whether this leader should append a snapshot marker, which makes all replicas take a snapshot at the same
 * entry. The interval is measured in the state machine's working time, because that is what a replay after a restart
 * would cost. */
static bool snapshots_schedule(struct apply *apply, struct child *child)
{
    struct node_snapshots *s = apply->snapshots;
    if (apply->options.snapshot_work_ns == 0 || apply->options.snapshot_after_bytes == 0) return false;

    if (s->cost_ns == 0) s->cost_ns = child->start_ns; /* writing takes about as long as restoring */
    uint64_t interval_ns = MAX(apply->options.snapshot_work_ns, WORK_PER_COST * s->cost_ns);

    /* A replica that is slower than the leader does more work between two markers. Give it a limit at which it takes
     * a snapshot on its own. */
    uint64_t overdue_ns = interval_ns + MAX(WORK_PER_COST * s->cost_ns, node_snapshot_worth_ns(apply));
    if (child->channel.board->snapshot_overdue_ns != overdue_ns) child->channel.board->snapshot_overdue_ns = overdue_ns;

    if (!raft_is_leader(apply->raft)) {
        child->marked_ns = child->saved_ns;
        return false;
    }

    bool is_due = child->status.apply_ns - child->marked_ns >= interval_ns;
    if (is_due) child->marked_ns = child->status.apply_ns;
    return is_due;
}

/* Whether the state machine has been idle for an interval, and a restart would spend much of its time on a
 * replay. */
static bool snapshots_suit_idle_machine(struct apply *apply, const struct child *child)
{
    struct node_snapshots *s = apply->snapshots;
    uint64_t work_ns = apply->options.snapshot_work_ns, apply_ns = child->status.apply_ns;
    if (work_ns == 0) return false;

    bool is_idle = apply_ns - s->idle_apply_ns <= work_ns / TIME_PER_IDLE_WORK;
    if (is_idle && apply->now_ns - s->idle_since_ns < work_ns) return false;

    s->idle_since_ns = apply->now_ns;
    s->idle_apply_ns = apply_ns;
    return is_idle && apply_ns >= child->saved_ns + MAX(work_ns / WORK_PER_SHORT_REPLAY, s->cost_ns / WORK_PER_COST);
}

/* Whether to write without sleeping: commands are waiting for this snapshot, or a busy state machine is
 * lengthening the next replay. */
static bool snapshot_must_hurry(const struct apply *apply, const struct child *child)
{
    if (!child_runs(child)) return false;
    if (child->channel.board->paused_index != 0 || child_is_stalled(child) || apply->delays_flushes) return true;
    if (child->tables.has_spilled || child->status.at_end) return true;

    uint64_t worked_ns = child->status.apply_ns - child->saved_ns;
    return worked_ns > (apply->now_ns - apply->snapshots->began_ns) / TIME_PER_BUSY_WORK;
}

void node_snapshots_step(struct apply *apply)
{
    struct storage_status status;
    storage_status_read(apply->storage, &status);
    heal_step(apply, &status);
    space_step(apply, &status);
    age_step(apply, &status);
    snapshots_tell_base(apply, &status);
    snapshots_log(apply, &status);
    snapshots_release_spill(apply);

    apply->snapshots->hurries = status.log_over_budget || snapshot_must_hurry(apply, apply->machine->child);
    apply->snapshots->cache_bytes = apply->host.memory_bytes_max / 2;
    if (apply->snapshots->abort_due) node_snapshots_abort(apply);
}

bool node_snapshots_plan(struct apply *apply, uint64_t kept_bytes)
{
    struct child *child = apply->machine->child;
    struct storage_status status;
    storage_status_read(apply->storage, &status);

    if (kept_bytes != apply->snapshots->kept_bytes) {
        apply->snapshots->kept_bytes = kept_bytes;
        storage_keep_more(apply->storage, kept_bytes);
    }

    if (child_runs(child)) apply->snapshots->interval_bytes = child->status.snapshot_interval;
    node_retention_step(&apply->replication,
                        MAX(apply->snapshots->interval_bytes, apply->options.snapshot_after_bytes));

    if (!child_runs(child)) return false;
    node_machine_changes_forget(apply, MIN(status.snapshot, child->status.applied_index));

    /* Postpone snapshots while states differ without a majority. An absent voter can break the tie only by applying
     * the log itself. After a compaction it would have to copy one side's snapshot instead (D7). */
    bool is_postponed = apply->disputed_ns != 0 &&
                        status.log_bytes < kept_bytes + DISPUTE_INTERVALS_MAX * child->status.snapshot_interval;
    bool allowed =
        !is_postponed && !node_snapshots_busy(apply) && !node_install_runs(apply) && node_machine_may_snapshot(apply);
    bool pauses = snapshots_need_pause(apply);
    bool needs_marker = snapshots_schedule(apply, child);
    if (snapshots_suit_idle_machine(apply, child) && allowed && !pauses) (void)node_snapshot_want(apply);

    /* Write to the board only on a change, because its cache lines are shared with the child. */
    if (child->channel.board->snapshot_pauses != pauses) child->channel.board->snapshot_pauses = pauses;
    if (child->channel.board->snapshot_allowed != allowed) child->channel.board->snapshot_allowed = allowed;
    return needs_marker;
}

/* --- checking the newest snapshot: thread snapshots --------------------------------------------------------------- */

/* Read the next chunk of the newest snapshot from the disk, not from the page cache. The storage notes corruption, and
 * heal_step() acts on it. A snapshot that replaces this one meanwhile is checked after the next interval. Returns the
 * ns until the next chunk is due. */
static uint64_t snapshots_scrub(struct apply *apply)
{
    struct node_look *look = &apply->snapshots->look;
    uint64_t interval_ns = apply->options.snapshot_look_ns != 0 ? apply->options.snapshot_look_ns : LOOK_NS;
    uint64_t began_ns = node_clock_ns(apply);
    if (look->due_ns == 0) look->due_ns = began_ns + interval_ns; /* the machine read the snapshot at the start */
    if (began_ns < look->due_ns) return look->due_ns - began_ns;

    if (look->chunk == NULL) look->chunk = malloc(SNAPSHOT_CHUNK_BYTES_MAX);
    if (look->offset == 0) storage_snapshot_uncache(apply->snapshot_reader);

    struct storage_snapshot is = {0};
    size_t count = 0;
    int rc = LOCKSTEP_ENOMEM;
    if (look->chunk != NULL)
        rc =
            storage_chunk_read(apply->snapshot_reader, STORAGE_SNAPSHOT_NEWEST, look->offset, &is, look->chunk, &count);
    look->offset += count;

    uint64_t now_ns = node_clock_ns(apply);
    if (rc == 0 && look->offset < is.bytes) return pace_rest_ns(now_ns - began_ns, REST_PER_SNAPSHOT_WORK);

    storage_snapshot_uncache(apply->snapshot_reader); /* free the page cache for others */
    free(look->chunk);
    *look = (struct node_look){.due_ns = now_ns + interval_ns};
    return interval_ns;
}

/* Does one step of the work on SSTables. Returns the ns until the next one. */
static uint64_t snapshots_maintain_tables(struct apply *apply)
{
    uint64_t began_ns = node_clock_ns(apply);
    uint64_t wait_ns = storage_tables_work(apply->storage, apply->snapshots->cache_bytes, began_ns);
    if (node_evidence_work(apply)) wait_ns = 0;
    if (wait_ns != 0 || apply->snapshots->hurries) return wait_ns;

    return pace_rest_ns(node_clock_ns(apply) - began_ns, REST_PER_TABLES_WORK);
}

/* Thread: snapshots. This work takes long, so it has a thread of its own: loads for peers never wait for it. */
uint64_t node_snapshots_work(struct apply *apply)
{
    snapshots_take(apply);

    uint64_t tables_ns = snapshots_maintain_tables(apply);
    uint64_t scrub_ns = snapshots_scrub(apply);
    return MIN(tables_ns, scrub_ns);
}

/* --- the module -------------------------------------------------------------------------------------------------- */

void node_snapshots_start(struct apply *apply, const struct storage_recovered *recovered)
{
    apply->snapshots->base_told = recovered->base.index;
    apply->snapshots->snapshot_told = recovered->snapshot.base.index;
}

void node_snapshots_installed(struct apply *apply, raft_index base)
{
    apply->snapshots->base_told = base;
}

bool node_snapshots_healing(const struct apply *apply)
{
    return apply->snapshots->heal.index != 0;
}

static void snapshots_status(const struct apply *apply, struct node_status *ret)
{
    const struct node_heal *heal = &apply->snapshots->heal;
    if (apply->now_ns < heal->shown_until_ns) node_warn_about(ret, NODE_WARNING_OWN, PROBLEM_DISK_CORRUPT, &heal->why);
}

static void snapshots_close(struct apply *apply)
{
    free(apply->snapshots->look.chunk);
    apply->options.disk->close(apply->snapshots->taking.evidence);
}

static int snapshots_open(struct apply *apply)
{
    struct node_snapshots *s = apply->snapshots;
    s->sink = s->taking.records = (struct mailbox){
        .counters = &s->counters, .bytes = node_reserve(&apply->common, SINK_BYTES), .capacity = SINK_BYTES};
    return s->sink.bytes != NULL ? 0 : LOCKSTEP_ENOMEM;
}

const struct apply_module node_snapshots_module = {NODE_STATE(snapshots), .open = snapshots_open,
                                                   .close = snapshots_close, .status = snapshots_status};
