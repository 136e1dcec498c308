/* SPDX-License-Identifier: Apache-2.0 */
/* disk.c - hands the core's writes to the journal, reports their completion, and reacts to a disk that is full or
 * does not complete its writes (J8).
 * Thread: loop. Nothing here waits for a disk.
 *
 * An entry is stored in three places in turn. It is appended to the ring, in memory. The journal makes the entry
 * durable, along with the term and the vote; one such write request is a "persist". Once committed, the entry is copied
 * to the log, data.mdb, and its space in the ring and the journal can be reused.
 *
 * So trouble with the journal affects Raft immediately, whereas the ring and the journal absorb trouble with the log
 * for a while. In every case, a leader hands over if another voter can serve (membership/handover.c), and the node
 * resumes automatically when the disk works again. */
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "server/node/replication/replication.h"

#define NODE_STALL_TIMEOUTS 10               /* election timeouts without a completed write: disk is stalled */
#define NODE_SPACE_NS       (2500 * NODE_MS) /* above 1 s: the storage looks for free space once a second */

enum trouble {
    TROUBLE_NONE,
    /* data.mdb cannot grow. Commands are rejected once the ring or the journal is full. Votes and reads continue. */
    TROUBLE_LOG_FULL,
    /* The journal finds no space, which happens on copy-on-write file systems. No entry or vote can become durable. */
    TROUBLE_JOURNAL_FULL,
    /* The snapshot that the leader is sending does not fit. */
    TROUBLE_SNAPSHOT_FULL,
    /* The journal has work, but completes no write. The node abstains: it neither leads nor votes. */
    TROUBLE_JOURNAL_STALLED,
    /* data.mdb has work, but completes no write. The effect is that of TROUBLE_LOG_FULL. */
    TROUBLE_LOG_STALLED,
};

/* Which trouble the disk has, and since when. */
struct node_disk {
    uint64_t asked_seq;     /* number of the newest persist that was requested */
    uint64_t persisted_seq; /* number of the newest persist that the core knows to be durable */
    uint64_t previous_seq;  /* persisted_seq as of the last iteration, to detect progress */
    /* How long the journal, or the log, has made no progress although it had work. */
    uint64_t journal_wait_ns, log_wait_ns;
    uint64_t journal_took_ns, log_took_ns; /* how long their last progress took */
    raft_index stored;                     /* the last entry that the log had stored at the last iteration */
    uint64_t measured_at_ns;               /* when the last iteration was */
    uint64_t since_ns;                     /* when the present trouble began */
    bool abstains;                         /* the core was told neither to vote nor to lead */
    enum trouble trouble;
    enum trouble full; /* the last lack of space, seen at full_at_ns; TROUBLE_NONE = there is space again */
    uint64_t full_at_ns;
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

/* Tells the core which persists have become durable. An I/O error is fatal instead: after a failed write or flush,
 * the node cannot know what the disk holds, and must not acknowledge anything more (R8). */
static void disk_report_completions(struct replication *replication)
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
    /* A healthy write can take twice as long as the last one, if it has to wait for the journal's flush marker
     * first. Allow twice that as a margin. */
    return MAX(disk_stall_ns(replication), 4 * last_write_ns);
}

/* Measure for how long journal and log have made no progress although they had work. */
static void disk_measure(struct replication *replication, const struct storage_status *status)
{
    struct node_disk *d = replication->disk;

    /* Count at most an election timeout per iteration. A longer gap means that the whole process was stopped, and
     * the disk must not be blamed for that time. */
    uint64_t passed = MIN(replication->now_ns - d->measured_at_ns, replication->options.election_timeout_ns);
    if (d->measured_at_ns == 0) passed = 0;
    d->measured_at_ns = replication->now_ns;

    bool journal_idle = d->persisted_seq >= d->asked_seq;
    bool journal_advanced = d->persisted_seq != d->previous_seq;
    if (journal_advanced) d->journal_took_ns = d->journal_wait_ns;
    d->journal_wait_ns = journal_idle || journal_advanced ? 0 : d->journal_wait_ns + passed;
    d->previous_seq = d->persisted_seq;

    /* Only entries that are durable here can be stored in the log. */
    raft_index storable = MIN(raft_commit_index(replication->raft), raft_durable_index(replication->raft));
    bool log_idle = status->stored >= storable || storage_installing(replication->storage);
    bool log_advanced = status->stored != d->stored;
    if (log_advanced) d->log_took_ns = d->log_wait_ns;
    d->log_wait_ns = log_idle || log_advanced ? 0 : d->log_wait_ns + passed;
    d->stored = status->stored;
}

/* Which lack of space there is now. A snapshot needs no space any more when the leader has stopped sending it. */
static enum trouble disk_space_trouble(const struct replication *replication, const struct storage_status *status)
{
    if (status->journal_full) return TROUBLE_JOURNAL_FULL;

    bool is_receiving = storage_installing(replication->storage) ||
                        replication->now_ns - replication->disk->install.chunk_ns < disk_stall_ns(replication);
    /* This comes first: the snapshot would replace the log, and then the log has space again. */
    if (status->install_full && is_receiving) return TROUBLE_SNAPSHOT_FULL;

    /* Despite its name, the storage's log_stalled flag means that the log lacks space. */
    return status->log_stalled ? TROUBLE_LOG_FULL : TROUBLE_NONE;
}

/* Determines the disk's present trouble, and remembers a lack of space. */
static enum trouble disk_trouble_detect(struct replication *replication, const struct storage_status *status)
{
    struct node_disk *d = replication->disk;
    enum trouble full = disk_space_trouble(replication, status);
    if (full != TROUBLE_NONE) {
        d->full = full;
        d->full_at_ns = replication->now_ns;
    }

    /* The disk counts as full until NODE_SPACE_NS have passed without a lack of space. Under load, one write may
     * find a little space and the next one fail again, which would make the state flap. */
    if (replication->now_ns - d->full_at_ns >= NODE_SPACE_NS) d->full = TROUBLE_NONE;

    /* A full disk also makes no progress, so it takes precedence over a stall. */
    if (d->full != TROUBLE_NONE) return d->full;

    if (d->journal_wait_ns >= disk_write_timeout_ns(replication, d->journal_took_ns)) return TROUBLE_JOURNAL_STALLED;
    return d->log_wait_ns >= disk_write_timeout_ns(replication, d->log_took_ns) ? TROUBLE_LOG_STALLED : TROUBLE_NONE;
}

/* Updates the description of the trouble, and logs it when it changes. */
static void disk_trouble_describe(struct replication *replication, enum trouble trouble)
{
    struct node_disk *d = replication->disk;
    const struct node_options *o = &replication->options;
    const char *journal = o->journal_directory[0] != 0 ? o->journal_directory : o->data_directory;
    struct problem_text why = {.line = ""};

    switch (trouble) {
    case TROUBLE_NONE: break;
    case TROUBLE_LOG_FULL:
        why = problem_fact("the disk is full: the log in %.512s cannot grow, so this node stores commands only while "
                           "its ring and journal have space (any free space is reserved for snapshots)",
                           o->data_directory);
        problem_advise(&why, "free some space, and this node resumes automatically. Or stop the writers, restart this "
                             "node, and delete data");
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
    disk_report_completions(replication);
    if (replication->failed != 0) return;

    storage_status_read(replication->storage, &status);
    disk_measure(replication, &status);
    d->trouble = disk_trouble_detect(replication, &status);
    if (d->trouble != TROUBLE_NONE || d->why.line[0] != 0) disk_trouble_describe(replication, d->trouble);

    /* With a stalled journal, no vote or entry can become durable, so the node abstains. That makes a leader step
     * down. A leader therefore gets one more election timeout, in which a handover can spare the cluster an election
     * timeout of its own. */
    bool abstains = d->trouble == TROUBLE_JOURNAL_STALLED;
    if (abstains && raft_is_leader(replication->raft))
        abstains = d->journal_wait_ns >=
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
