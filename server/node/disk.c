/* SPDX-License-Identifier: Apache-2.0 */
/* disk.c - J8: reacts to a disk that is full or does not complete its writes.
 * Thread: loop. Nothing here waits for a disk. Its state is judged by the progress of journal and log.
 *
 *   full      data.mdb cannot grow. New blocks stay in ring and journal until both are full. Then commands are
 *             refused, but votes and reads go on. A leader offers leadership to the other voters, one after the
 *             other, and keeps leading if none of them takes it. The node does the same if the journal finds no
 *             space, which happens on file systems that copy on write. But then no vote becomes durable either.
 *             The disk counts as full until NODE_SPACE_NS have passed without a lack of space. Under load, one write
 *             may find a little space and the next one fails again.
 *   stalled   The journal completed no write for NODE_STALL_TIMEOUTS election timeouts although it had work. A
 *             leader offers leadership once, then gives it up. Until a write completes, this node neither leads nor
 *             votes.
 *   slow log  The same for data.mdb. Commands are accepted while the ring has room, so the node reacts as to a full
 *             disk.
 *
 * Each of these states ends by itself. Only the time in which turns run is counted, so a disk does not count as
 * stalled because the process was stopped. */
#include <stdio.h>
#include <string.h>

#include "server/node/core.h"

enum trouble { TROUBLE_NONE, TROUBLE_FULL, TROUBLE_JOURNAL_FULL, TROUBLE_SNAPSHOT_FULL, TROUBLE_JOURNAL, TROUBLE_LOG };

static uint64_t bound_ns(const struct node *node)
{
    return NODE_STALL_TIMEOUTS * node->options.election_timeout_ns;
}

/* Measure for how long journal and log have made no progress although they had work. */
static void measure(struct node *node, const struct storage_status *status)
{
    struct node_disk *d = &node->disk;
    uint64_t passed = node->now_ns - d->turn_ns, most = node->options.election_timeout_ns;
    if (d->turn_ns == 0) passed = 0;
    if (passed > most) passed = most; /* turns are closer together than this, unless the process was stopped */
    d->turn_ns = node->now_ns;
    bool journal_idle = node->persisted_seq >= d->asked_seq;
    d->journal_ns = journal_idle || node->persisted_seq != d->done_seq ? 0 : d->journal_ns + passed;
    d->done_seq = node->persisted_seq;
    /* Only blocks that are durable here can be stored in the log. */
    raft_index may = raft_commit_index(node->raft);
    if (raft_durable_index(node->raft) < may) may = raft_durable_index(node->raft);
    bool log_idle = status->stored >= may || storage_installing(node->storage);
    d->log_ns = log_idle || status->stored != d->stored ? 0 : d->log_ns + passed;
    d->stored = status->stored;
}

/* Which lack of space there is now. A snapshot needs no space any more when the leader has stopped sending it. */
static enum trouble judge_space(const struct node *node, const struct storage_status *status)
{
    if (status->journal_full) return TROUBLE_JOURNAL_FULL;
    bool comes = storage_installing(node->storage) || node->now_ns - node->install.piece_ns < bound_ns(node);
    /* This comes first: the snapshot would replace the log, and then the log has space again. */
    if (status->install_full && comes) return TROUBLE_SNAPSHOT_FULL;
    return status->log_stalled ? TROUBLE_FULL : TROUBLE_NONE;
}

static enum trouble disk_trouble_judge(struct node *node, const struct storage_status *status)
{
    struct node_disk *d = &node->disk;
    enum trouble full = judge_space(node, status);
    if (full != TROUBLE_NONE) {
        d->full = (int)full;
        d->full_ns = node->now_ns;
    }
    if (node->now_ns - d->full_ns >= NODE_SPACE_NS) d->full = TROUBLE_NONE;
    if (d->full != TROUBLE_NONE) return (enum trouble)d->full;
    if (d->journal_ns >= bound_ns(node)) return TROUBLE_JOURNAL;
    return d->log_ns >= bound_ns(node) ? TROUBLE_LOG : TROUBLE_NONE;
}

static void disk_trouble_say(struct node *node, enum trouble trouble)
{
    struct node_disk *d = &node->disk;
    const struct node_options *o = &node->options;
    const char *journal = o->journal_directory[0] != 0 ? o->journal_directory : o->data_directory;
    char why[NODE_WHY_BYTES_MAX] = "";
    switch (trouble) {
    case TROUBLE_NONE: break;
    case TROUBLE_FULL:
        snprintf(
            why, sizeof why,
            "the disk is full: the log in %.512s cannot grow, and commands are refused once ring and journal are full; "
            "free some space, it goes on by itself",
            o->data_directory);
        break;
    case TROUBLE_JOURNAL_FULL:
        snprintf(
            why, sizeof why,
            "the disk is full: the journal in %.512s cannot be written, so this node refuses commands and casts no "
            "vote; free some space, it goes on by itself",
            journal);
        break;
    case TROUBLE_SNAPSHOT_FULL:
        snprintf(why, sizeof why,
                 "the disk is full: the snapshot of %llu bytes that the leader sends finds no room in %.512s; free so "
                 "much, it goes on by itself",
                 (unsigned long long)node->install.snapshot.bytes, o->data_directory);
        break;
    case TROUBLE_JOURNAL:
        snprintf(
            why, sizeof why,
            "the disk of the journal in %.512s does not complete a write; until it does this node neither leads nor "
            "votes",
            journal);
        break;
    case TROUBLE_LOG:
        snprintf(why, sizeof why,
                 "the disk of the log in %.512s does not complete a write; until it does this node gives leadership to "
                 "others, and commands are refused once the ring is full",
                 o->data_directory);
        break;
    }
    if (strcmp(why, d->why) == 0) return;
    if (why[0] != 0) {
        if (d->why[0] == 0) d->since_ns = node->now_ns;
        node_log(node, NODE_LOG_WARN, "%s", why);
    } else {
        node_log(node, NODE_LOG_INFO, "the disk is well again: after_ms=%llu",
                 (unsigned long long)((node->now_ns - d->since_ns) / NODE_MS));
        d->offers = 0;
    }
    snprintf(d->why, sizeof d->why, "%s", why);
    d->offer_ns = node->now_ns;
    node->changed = true;
}

/* Offer leadership to another voter. This node does not know which of them has free space, so each call begins with
 * the next member. Returns false if no voter can take leadership now. */
static bool offer_leadership(struct node *node)
{
    struct node_disk *d = &node->disk;
    const struct configuration *c = &node_configuration(node)->configuration;
    uint32_t self = 0;
    while (self < c->member_count && c->members[self].id != node->identity.member_id) self++;
    uint64_t wait_ns = bound_ns(node) << (d->offers < 16 ? d->offers : 16);
    d->offer_ns = node->now_ns + (wait_ns < NODE_HAND_OVER_NS_MAX ? wait_ns : NODE_HAND_OVER_NS_MAX);
    for (uint32_t i = 1; i <= c->member_count; i++) {
        uint32_t next = (self + i + d->offers) % c->member_count;
        if (next == self) continue;
        struct raft_event event = {
            .type = RAFT_EVENT_TRANSFER, .now_ns = node->now_ns, .as.transfer.target = c->members[next].id};
        struct raft_result result;
        node_step(node, &event, &result);
        if (result.error != 0) continue; /* a learner, or a member that is not heard */
        d->offers++;
        return true;
    }
    return false;
}

static void abstain(struct node *node, bool abstains)
{
    struct raft_event event = {.type = RAFT_EVENT_ABSTAIN, .now_ns = node->now_ns, .as.abstain.abstains = abstains};
    struct raft_result result;
    if (node->disk.abstains == abstains) return;
    node->disk.abstains = abstains;
    node_step(node, &event, &result);
}

void node_disk_turn(struct node *node)
{
    struct node_disk *d = &node->disk;
    struct storage_status status;
    if (node->failed != 0) return;
    storage_status_read(node->storage, &status);
    measure(node, &status);
    enum trouble trouble = disk_trouble_judge(node, &status);
    disk_trouble_say(node, trouble);
    d->refuses = trouble == TROUBLE_JOURNAL_FULL;
    bool stalled = trouble == TROUBLE_JOURNAL, leads = raft_is_leader(node->raft);
    if (!stalled) {
        d->handing_over = false;
        abstain(node, false);
    } else if (!leads || d->handing_over) {
        if (!leads || !raft_is_transferring(node->raft)) abstain(node, true);
        return;
    }
    if (trouble == TROUBLE_NONE || !leads || raft_is_transferring(node->raft)) return;
    if (!stalled && node->now_ns < d->offer_ns) return;
    (void)offer_leadership(node);
    d->handing_over = stalled;
}
