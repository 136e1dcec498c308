/* SPDX-License-Identifier: Apache-2.0 */
/* disk.c - hands the core's writes to the journal, reports their completion, and reacts to a disk that is full or
 * does not complete its writes (J8).
 * Thread: loop. Nothing here waits for a disk. Its state is judged by the progress of journal and log.
 *
 *   full      data.mdb cannot grow. New entries stay in the ring and the journal until both are full. Then commands
 *             are rejected, but votes and reads continue. A leader hands over if another voter can serve (X10). The
 *             same applies if the journal finds no space, which happens on copy-on-write file systems, except that
 *             votes cannot become durable either.
 *             The disk counts as full until NODE_SPACE_NS have passed without a lack of space. Under load, one write
 *             may find a little space and the next one fails again.
 *   stalled   The journal completed no write for NODE_STALL_TIMEOUTS election timeouts although it had work. A
 *             leader hands over (X10), or else steps down. Until a write completes, this node neither leads nor
 *             votes.
 *   slow log  The same for data.mdb. Commands are accepted while the ring has space, so the node reacts as to a full
 *             disk.
 *
 * Each of these states ends automatically. Only the time in which iterations run counts, so a disk does not count as
 * stalled because the process was stopped. */
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "server/node/replication/replication.h"

#define NODE_STALL_TIMEOUTS 10               /* election timeouts without a completed write: disk is stalled */
#define NODE_SPACE_NS       (2500 * NODE_MS) /* above 1 s: the storage looks for free space once a second */

enum trouble {
    TROUBLE_NONE,
    TROUBLE_LOG_FULL,
    TROUBLE_JOURNAL_FULL,
    TROUBLE_SNAPSHOT_FULL,
    TROUBLE_JOURNAL_STALLED,
    TROUBLE_LOG_STALLED,
};

/* Which trouble the disk has, and since when. */
struct node_disk {
    uint64_t asked_seq;     /* number of the newest persist that was requested */
    uint64_t persisted_seq; /* number of the newest persist that the core knows to be durable */
    uint64_t done_seq;      /* number of the newest persist that was durable at the last iteration */
    /* How long the journal, or the log, has made no progress although it had work. */
    uint64_t journal_ns, log_ns;
    uint64_t journal_took_ns, log_took_ns; /* how long their last progress took */
    raft_index stored;                     /* the last entry that the log had stored at the last iteration */
    uint64_t iteration_ns;                 /* when the last iteration was */
    uint64_t since_ns;                     /* when the present trouble began */
    bool abstains;                         /* the core was told neither to vote nor to lead */
    enum trouble trouble;
    enum trouble full; /* the last lack of space, seen at full_ns; TROUBLE_NONE = there is space again */
    uint64_t full_ns;
    struct install_progress install;
    struct problem_text why; /* the description of the trouble; "" = the disk works */
};

void node_disk_persist(struct replication *replication, const struct raft_effects *fx)
{
    lk_assert(fx->persist_seq > replication->disk->asked_seq);

    struct storage_persist persist = {
        .seq = fx->persist_seq,
        .has_hard_state = fx->persist_hard_state,
        .hard_state = {.term = fx->hard_state.term, .vote = fx->hard_state.vote},
        .first = fx->persist_first,
        .last = fx->persist_last,
        .commit = fx->commit,
    };
    storage_persist(replication->storage, &persist);
    replication->disk->asked_seq = fx->persist_seq;
}

/* Tell the core how far the journal has come, or that the disk has failed (R8). */
static void disk_completions(struct replication *replication)
{
    const char *why;
    int error = storage_failed(replication->storage, &why);
    if (error != 0 && replication->failed == 0) {
        node_fail(replication, error, "%s: %s", replication->options.data_directory, why);
        node_step(replication, (struct raft_event){.type = RAFT_EVENT_DISK_FAILED});
    }

    uint64_t seq = storage_persisted(replication->storage);
    if (seq == replication->disk->persisted_seq) return;
    lk_assert(seq <= replication->disk->asked_seq);

    replication->disk->persisted_seq = seq;
    node_step(replication, (struct raft_event){.type = RAFT_EVENT_PERSISTED, .as.persisted.seq = seq});
}

static uint64_t disk_stall_ns(const struct replication *replication)
{
    return NODE_STALL_TIMEOUTS * replication->options.election_timeout_ns;
}

/* How long a write may take before the disk counts as stalled. A disk that is always slow is not stalled: if all
 * disks are like that, stepping down only does harm. */
static uint64_t disk_write_timeout_ns(const struct replication *replication, uint64_t last_write_ns)
{
    /* A write takes twice as long behind a flush marker, and that must not come near the limit. */
    return MAX(disk_stall_ns(replication), 4 * last_write_ns);
}

/* Measure for how long journal and log have made no progress although they had work. */
static void disk_measure(struct replication *replication, const struct storage_status *status)
{
    struct node_disk *d = replication->disk;

    /* Iterations are closer together than an election timeout, unless the process was stopped. */
    uint64_t passed = MIN(replication->now_ns - d->iteration_ns, replication->options.election_timeout_ns);
    if (d->iteration_ns == 0) passed = 0;
    d->iteration_ns = replication->now_ns;

    bool journal_idle = d->persisted_seq >= d->asked_seq;
    bool journal_advanced = d->persisted_seq != d->done_seq;
    if (journal_advanced) d->journal_took_ns = d->journal_ns;
    d->journal_ns = journal_idle || journal_advanced ? 0 : d->journal_ns + passed;
    d->done_seq = d->persisted_seq;

    /* Only entries that are durable here can be stored in the log. */
    raft_index storable = MIN(raft_commit_index(replication->raft), raft_durable_index(replication->raft));
    bool log_idle = status->stored >= storable || storage_installing(replication->storage);
    bool log_advanced = status->stored != d->stored;
    if (log_advanced) d->log_took_ns = d->log_ns;
    d->log_ns = log_idle || log_advanced ? 0 : d->log_ns + passed;
    d->stored = status->stored;
}

/* Which lack of space there is now. A snapshot needs no space any more when the leader has stopped sending it. */
static enum trouble disk_space_judge(const struct replication *replication, const struct storage_status *status)
{
    if (status->journal_full) return TROUBLE_JOURNAL_FULL;

    bool is_receiving = storage_installing(replication->storage) ||
                        replication->now_ns - replication->disk->install.chunk_ns < disk_stall_ns(replication);
    /* This comes first: the snapshot would replace the log, and then the log has space again. */
    if (status->install_full && is_receiving) return TROUBLE_SNAPSHOT_FULL;
    return status->log_stalled ? TROUBLE_LOG_FULL : TROUBLE_NONE;
}

static enum trouble disk_trouble_judge(struct replication *replication, const struct storage_status *status)
{
    struct node_disk *d = replication->disk;
    enum trouble full = disk_space_judge(replication, status);
    if (full != TROUBLE_NONE) {
        d->full = full;
        d->full_ns = replication->now_ns;
    }

    /* A full disk also makes no progress, so it takes precedence over a stall. */
    if (replication->now_ns - d->full_ns >= NODE_SPACE_NS) d->full = TROUBLE_NONE;
    if (d->full != TROUBLE_NONE) return d->full;

    if (d->journal_ns >= disk_write_timeout_ns(replication, d->journal_took_ns)) return TROUBLE_JOURNAL_STALLED;
    return d->log_ns >= disk_write_timeout_ns(replication, d->log_took_ns) ? TROUBLE_LOG_STALLED : TROUBLE_NONE;
}

/* Updates the description of the trouble, and logs it when it changes. */
static void disk_trouble_say(struct replication *replication, enum trouble trouble)
{
    struct node_disk *d = replication->disk;
    const struct node_options *o = &replication->options;
    const char *journal = o->journal_directory[0] != 0 ? o->journal_directory : o->data_directory;
    struct problem_text why = {.line = ""};

    switch (trouble) {
    case TROUBLE_NONE: break;
    case TROUBLE_LOG_FULL:
        why = problem_fact("the disk is full: the log in %.512s cannot grow, so this node stores commands only while "
                           "its ring and journal have space",
                           o->data_directory);
        problem_advise(&why, "free some space, and this node resumes automatically");
        break;
    case TROUBLE_JOURNAL_FULL:
        why = problem_fact("the disk is full: the journal in %.512s cannot be written, so this node rejects commands "
                           "and casts no vote",
                           journal);
        problem_advise(&why, "free some space, and this node resumes automatically");
        break;
    case TROUBLE_SNAPSHOT_FULL:
        why = problem_fact("the disk is full: the snapshot of %llu bytes that the leader sends does not fit in %.512s",
                           (unsigned long long)d->install.bytes, o->data_directory);
        problem_advise(&why, "free that much, and this node resumes automatically");
        break;
    case TROUBLE_JOURNAL_STALLED:
        why = problem_fact("the disk of the journal in %.512s does not complete a write", journal);
        problem_advise(&why, "until it does, this node neither leads nor votes");
        break;
    case TROUBLE_LOG_STALLED:
        why = problem_fact("the disk of the log in %.512s does not complete a write", o->data_directory);
        problem_advise(
            &why,
            "until it does, this node gives leadership to others, and commands are rejected once the ring is full");
        break;
    }

    if (strcmp(why.line, d->why.line) == 0) return;
    if (why.line[0] != 0) {
        if (d->why.line[0] == 0) d->since_ns = replication->now_ns;
        node_log(replication, NODE_LOG_WARN, "%s", why.line);
    } else {
        node_log(replication, NODE_LOG_INFO, "the disk has recovered: after_ms=%llu",
                 (unsigned long long)((replication->now_ns - d->since_ns) / NODE_MS));
    }

    d->why = why;
    replication->changed = true;
}

static void disk_abstain(struct replication *replication, bool abstains)
{
    if (replication->disk->abstains == abstains) return;
    replication->disk->abstains = abstains;
    node_step(replication, (struct raft_event){.type = RAFT_EVENT_ABSTAIN, .as.abstain.abstains = abstains});
}

void node_disk_step(struct replication *replication, struct install_progress install)
{
    struct node_disk *d = replication->disk;
    struct storage_status status;
    d->install = install;
    disk_completions(replication);
    if (replication->failed != 0) return;

    storage_status_read(replication->storage, &status);
    disk_measure(replication, &status);
    d->trouble = disk_trouble_judge(replication, &status);
    if (d->trouble != TROUBLE_NONE || d->why.line[0] != 0) disk_trouble_say(replication, d->trouble);

    /* A node with a stalled journal can promise nothing. A leader first gets the time for a handover. */
    bool abstains = d->trouble == TROUBLE_JOURNAL_STALLED;
    if (abstains && raft_is_leader(replication->raft))
        abstains = d->journal_ns >=
                   disk_write_timeout_ns(replication, d->journal_took_ns) + replication->options.election_timeout_ns;
    disk_abstain(replication, abstains);
}

bool node_disk_refuses(const struct replication *replication)
{
    return replication->disk->trouble == TROUBLE_JOURNAL_FULL;
}

bool node_disk_abstains(const struct replication *replication)
{
    return replication->disk->abstains;
}

const char *node_disk_trouble(const struct replication *replication)
{
    return replication->disk->trouble != TROUBLE_NONE ? replication->disk->why.line : NULL;
}

static void disk_status(const struct replication *replication, struct node_status *ret)
{
    enum problem_code code = replication->disk->full != TROUBLE_NONE ? PROBLEM_DISK_FULL : PROBLEM_DISK_STALLED;
    if (replication->disk->trouble != TROUBLE_NONE)
        node_warn_about(ret, NODE_WARNING_OWN, code, &replication->disk->why);
}

const struct replication_module node_disk_module = {NODE_STATE(disk), .status = disk_status};
