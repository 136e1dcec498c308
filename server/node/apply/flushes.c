/* SPDX-License-Identifier: Apache-2.0 */
/* flushes.c - decides when the replica flushes its memtable and when its commands wait for that, and
 * reacts to corrupt SSTables.
 * Thread: loop.
 *
 * A flush is a snapshot, so snapshots.c stores it. The runner only shows the size of its memtable, and begins no entry
 * while that size is above the limit that this module sets: a "write stall". The limit must be lifted wherever a flush
 * needs further entries first, or the replica would wait forever. */
#include <sys/param.h>

#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/snapshots.h"
#include "server/node/apply/versions.h"

#define FLUSH_RETRY_NS  (1000 * NODE_MS) /* after a flush that did not come into force */
#define DISK_SAMPLE_NS  (100 * NODE_MS)
#define READ_AHEAD_NS   (10000 * NODE_MS)  /* between two passes, because the SSTables may be evicted again at once */
#define STALL_MEMORY_NS (300000 * NODE_MS) /* spans the easier phases of compaction under a sustained load */
#define STALL_STUCK_NS  (10000 * NODE_MS)  /* a stall that admits no command for this long no longer paces them */

enum { DISK_SAMPLES = 64 };           /* the bits of disk_samples and stall_samples */
enum { BYTES_PER_FAULT = 128 << 10 }; /* a disk reads about so much in sequence in the time of one page fault */

struct node_flushes {
    uint64_t stalled_ns;        /* when the present write stall was last counted; 0 = there is none */
    uint64_t sampled_ns;        /* when the newest sample was taken */
    uint64_t disk_samples;      /* a bit for each recent sample: the state machine was waiting for the disk */
    uint64_t stall_samples;     /* the same: commands were waiting for a flush */
    raft_index sampled_index;   /* the applied index at the newest sample */
    uint64_t flowed_ns;         /* the newest sample without a stall, or with a new applied index */
    uint64_t major_faults;      /* of the state machine's process, at the newest sample */
    uint64_t missed_bytes;      /* BYTES_PER_FAULT for each fault since the SSTables were last read ahead */
    uint64_t read_ahead_due_ns; /* they are not read ahead again before then */
    uint64_t corrupt_id;        /* as in the storage's status */
    bool is_inaccessible;       /* the same */
    uint64_t corruption_shown_until_ns;
    struct problem_text corruption;
};

/* --- flushes and write stalls --- */

/* Whether a snapshot at the replica's present entry could come into force. This allows more than
 * node_machine_may_snapshot(), because a replica that catches up must flush before it reaches the newest machine
 * change. */
static bool flush_is_possible(const struct apply *apply, const struct child *child, raft_index snapshot)
{
    const raft_index applied = child->status.applied_index;
    if (applied <= snapshot || applied < child->start.index || child->status.at_end) return false;
    if (node_child_fails_snapshots(apply, child) || node_state_differs(apply)) return false;
    if (node_substitute_goal(apply) != 0) return false;

    /* No snapshot may lie between a command and the machine change that affects it (X6). */
    return applied <= node_machine_changes_limit(apply) && !node_machine_changes_reach_back(apply, applied, applied);
}

/* Whether a flush must wait for the previous one, for compaction, or for an install. */
static bool flush_must_wait(const struct apply *apply, const struct child *child)
{
    const struct child_tables *t = &child->tables;
    if (t->flush_generation != 0 || node_snapshots_busy(apply)) return true;
    if (t->dropped_ns != 0 && apply->now_ns - t->dropped_ns < FLUSH_RETRY_NS) return true;
    return apply->delays_flushes || node_install_runs(apply);
}

/* Tombstones are tiny, so deleting large values hardly fills the memtable. But until they are flushed, those values
 * keep their disk space, and are part of every state transfer and backup. */
static bool flush_frees_most_data(const struct apply *apply, const struct child *child)
{
    const uint64_t flushed_bytes = lsm_totals_sum(&child->tables.manifest.state).bytes;
    const bool keeps_log = apply->disputed_ns != 0; /* an absent voter needs it to break the tie (D7) */

    return !keeps_log && child->channel.board->live_bytes < flushed_bytes / 2;
}

/* The size of the memtable at which commands wait. While compaction works off the backlog of a flush, this limit rises
 * in step, so commands slow down evenly instead of all waiting for its end. */
static uint64_t flush_stall_bytes(const struct storage_tables_status *tables, uint64_t full_bytes)
{
    /* A backlog is known only after its flush, when the memtable would already have grown to the maximum. */
    const bool expects_backlog = tables->is_compacting && tables->backlog_steps == 0;
    const uint64_t steps = expects_backlog ? TABLES_BACKLOG_STEPS : tables->backlog_steps;

    /* Even the lowest limit leaves time to begin a flush. */
    const uint64_t lowest_bytes = full_bytes + full_bytes / 8;
    const uint64_t highest_bytes = MEMTABLES_PER_STALL * full_bytes;

    return highest_bytes - (highest_bytes - lowest_bytes) * steps / TABLES_BACKLOG_STEPS;
}

static void flushes_control(struct apply *apply, struct child *child, const struct storage_status *status)
{
    const uint64_t full_bytes = node_memtable_bytes(apply);
    if (full_bytes == 0 || !child->status.uses_map) return;

    const bool is_full = child->channel.board->memtable_bytes >= full_bytes;
    const bool is_due = is_full || flush_frees_most_data(apply, child);
    const bool is_possible = is_due && flush_is_possible(apply, child, status->snapshot);
    if (is_possible && !flush_must_wait(apply, child)) node_snapshot_request(apply);

    /* Commands wait for the disk, but not for a state machine whose snapshots are broken. */
    const bool is_broken = node_verification_has_failed(apply) || node_child_writes_slowly(apply, child);
    const bool must_grow = is_full && (!is_possible || is_broken);
    child_stall_at(child, must_grow ? 0 : flush_stall_bytes(&status->tables, full_bytes));
}

static void flushes_count_stall(struct apply *apply)
{
    struct node_flushes *f = apply->flushes;
    const bool is_stalled = child_is_stalled(apply->machine->child);

    if (f->stalled_ns != 0)
        apply->counters.write_stall_ns += apply->now_ns - f->stalled_ns;
    else if (is_stalled)
        apply->counters.write_stalls++;
    f->stalled_ns = is_stalled ? apply->now_ns : 0;
}

static bool flushes_see_cold_cache(const struct node_flushes *f)
{
    return __builtin_popcountll(f->disk_samples) > DISK_SAMPLES / 2;
}

/* Have the SSTables read back into the page cache, once the page faults have cost as much as that will. Samples of the
 * thread's state would miss this on a busy host, where the thread waits far longer for a CPU after each read. */
static void flushes_count_faults(struct apply *apply, const struct child *child, uint64_t tables_bytes)
{
    struct node_flushes *f = apply->flushes;
    const uint64_t faults = child->process->major_faults(child->process);

    /* The count of a new process begins at zero. */
    f->missed_bytes += (faults - MIN(f->major_faults, faults)) * BYTES_PER_FAULT;
    f->major_faults = faults;
    if (f->missed_bytes < tables_bytes || apply->now_ns < f->read_ahead_due_ns) return;

    f->missed_bytes = 0;
    f->read_ahead_due_ns = apply->now_ns + READ_AHEAD_NS;
    storage_tables_cache_is_cold(apply->storage);
}

static void flushes_sample_waits(struct apply *apply, const struct child *child, const struct storage_status *status)
{
    struct node_flushes *f = apply->flushes;
    if (apply->now_ns - f->sampled_ns < DISK_SAMPLE_NS) return;

    const bool may_wait = child_runs(child) && child->tables.manifest.count != 0;
    const bool waits = may_wait && child->process->waits_for_disk(child->process);
    f->disk_samples = f->disk_samples << 1 | waits;
    f->stall_samples = f->stall_samples << 1 | child_is_stalled(child);
    f->sampled_ns = apply->now_ns;
    if (child_is_stalled(child)) apply->stall_remembered_until_ns = apply->now_ns + STALL_MEMORY_NS;

    const raft_index applied = node_machine_status(apply)->applied_index;
    if (!child_is_stalled(child) || applied != f->sampled_index) f->flowed_ns = apply->now_ns;
    f->sampled_index = applied;

    if (may_wait) flushes_count_faults(apply, child, status->tables.bytes);
}

bool node_flushes_stall_alike(const struct apply *apply, const struct report *other)
{
    const struct node_flushes *f = apply->flushes;

    /* A flush that hangs, or keeps failing for lack of space, is this node's own problem. */
    const bool is_stuck = apply->now_ns - f->flowed_ns >= STALL_STUCK_NS;
    return f->stall_samples != 0 && !is_stuck && (other->flags & REPORT_HAS_STALLED) != 0;
}

/* --- corrupt SSTables --- */

static void corruption_report(struct apply *apply, const struct storage_tables_status *tables)
{
    struct node_flushes *f = apply->flushes;
    const uint64_t id = tables->corrupt_id;
    char name[SSTABLE_NAME_BYTES];
    sstable_name(name, id != 0 ? id : f->corrupt_id);

    const char *fact = "is corrupt";
    const char *advice = "this node fetches the state of a healthy member. If there is none, restore a backup. Check "
                         "that disk";
    if (id == 0) {
        fact = f->is_inaccessible ? "could not be opened, and is back or has been replaced"
                                  : "was corrupt, and has been replaced";
        advice = "check that disk";
    } else if (tables->is_inaccessible) {
        fact = "is missing or cannot be opened";
        advice = "check its owner and permissions. If it is lost and no member is healthy, restore a backup";
    }

    f->corruption = problem_fact("%.200s/" MANIFEST_DIRECTORY "/%s %s", apply->options.data_directory, name, fact);
    problem_advise(&f->corruption, "%s", advice);
    node_log(apply, id != 0 ? NODE_LOG_ERROR : NODE_LOG_WARN, "%s", f->corruption.line);

    f->corrupt_id = id;
    f->is_inaccessible = tables->is_inaccessible;
    f->corruption_shown_until_ns = id != 0 ? UINT64_MAX : apply->now_ns + PROBLEM_INCIDENT_NS;
    apply->changed = true;
}

static bool corruption_has_donor(const struct apply *apply, raft_index snapshot)
{
    const struct configuration *c = &node_configuration_latest(&apply->replication)->configuration;
    for (uint32_t i = 0; i < c->member_count; i++)
        if (node_member_has_passed(apply, c->members[i].id, (struct log_point){snapshot, 0})) return true;
    return false;
}

/* Halt the replica, so that it gets a state transfer. Without a donor that would gain nothing, so the replica then
 * serves what it can still read (DK30). */
static void corruption_step(struct apply *apply, const struct storage_status *status)
{
    const struct node_flushes *f = apply->flushes;
    if (status->tables.corrupt_id != f->corrupt_id || status->tables.is_inaccessible != f->is_inaccessible)
        corruption_report(apply, &status->tables);

    apply->awaits_tables = status->tables.corrupt_id != 0 && corruption_has_donor(apply, status->snapshot);
    if (apply->awaits_tables && child_runs(apply->machine->child)) node_child_lose_tables(apply, apply->machine->child);
}

/* --- the module --- */

void node_flushes_step(struct apply *apply)
{
    struct child *child = apply->machine->child;
    struct storage_status status;
    storage_status_read(apply->storage, &status);

    corruption_step(apply, &status);
    flushes_count_stall(apply);
    flushes_sample_waits(apply, child, &status);
    if (!child_runs(child)) return;

    const bool has_full_manifest = child->tables.manifest.count == MANIFEST_TABLES_MAX;
    apply->delays_flushes = has_full_manifest || (status.tables.delays_flushes && child->status.uses_map);
    flushes_control(apply, child, &status);

    /* Only the manifest in force is compacted, so this child could never flush again. */
    if (has_full_manifest && child->tables.is_superseded) node_machine_end(apply);
}

static void flushes_status(const struct apply *apply, struct node_status *ret)
{
    const struct node_flushes *f = apply->flushes;
    const struct child *child = apply->machine->child;
    ret->memtable_bytes = child_runs(child) ? child->channel.board->memtable_bytes : 0;

    if (apply->now_ns < f->corruption_shown_until_ns)
        node_warn_about(ret, NODE_WARNING_OWN, PROBLEM_DISK_CORRUPT, &f->corruption);

    const bool lacks_space = ret->storage.snapshot_failed || ret->storage.tables.compaction_full;
    if (lacks_space && child_is_stalled(child))
        node_warn_advising(ret, PROBLEM_DISK_LOW, "free some space, and this node resumes automatically",
                           "there is no disk space to flush the memtable, so this node applies no commands");
    else if (ret->storage.tables.compaction_full)
        node_warn_advising(ret, PROBLEM_DISK_LOW, "free some space, or delete data",
                           "there is no disk space to compact the SSTables, so they keep old and deleted values");
    else if (__builtin_popcountll(f->stall_samples) > DISK_SAMPLES / 2)
        node_warn_advising(ret, PROBLEM_DISK_SLOW, "if that persists, write less, or use a faster disk",
                           "commands are slowed down, because flushes and compaction cannot keep up with them");

    if (flushes_see_cold_cache(f))
        node_warn_advising(ret, PROBLEM_DISK_SLOW, "if that persists, give the host more memory or a faster disk",
                           "the state machine mostly waits for the disk, because its keys are not in the page cache");
}

const struct apply_module node_flushes_module = {NODE_STATE(flushes), .status = flushes_status};
