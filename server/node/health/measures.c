/* SPDX-License-Identifier: Apache-2.0 */
/* measures.c - see measures.h.
 * Owns: a ring of the sealed blocks that have not passed every stage. Blocks pass each stage in order, so a stage is a
 * cursor in that ring. A block costs three readings of the clock, and a command costs nothing. */
#include "server/node/health/measures.h"

#include "server/node/apply/machine.h"
#include "server/node/requests/proposals.h"
#include "server/node/requests/reads.h"

enum { FOLLOWED_MAX = 1024 }; /* while so many blocks are under way, further blocks are not measured */

struct followed_block {
    raft_index index;
    log_position last;
    uint64_t came_ns;
    uint32_t count;
};

struct node_measures {
    struct node_host host;
    struct node_durations durations;
    struct followed_block followed[FOLLOWED_MAX];
    uint64_t passed[NODE_STAGES]; /* how many blocks have passed each stage */
    log_position uncounted;       /* the first command that is new to this node; 0 = not known yet */
    struct {
        uint64_t at_ns, commands;
        struct durations_seen commit, flush;
    } taken; /* by the previous node_interval_take() */
};

const char *const node_queue_names[NODE_QUEUES] = {
    [NODE_QUEUE_RING] = "ring",
    [NODE_QUEUE_JOURNAL] = "journal",
    [NODE_QUEUE_PROPOSALS] = "proposals",
    [NODE_QUEUE_QUERIES] = "queries",
    [NODE_QUEUE_REPLIES] = "replies",
    [NODE_QUEUE_SESSIONS] = "sessions",
    [NODE_QUEUE_CONNECTIONS] = "connections",
    [NODE_QUEUE_DESCRIPTORS] = "descriptors",
};

void node_host_set(struct node *node, const struct node_host *host)
{
    node->measures->host = *host;
}

const struct node_host *node_host_of(const struct node *node)
{
    return &node->measures->host;
}

struct node_durations *node_durations_of(const struct node *node)
{
    return &node->measures->durations;
}

static uint64_t measures_rise(uint64_t from, uint64_t to)
{
    return to > from ? to - from : 0;
}

/* --- the stages of a block --- */

static void stage_pass(struct node_measures *m, enum node_stage stage, uint64_t now_ns)
{
    const struct followed_block *block = &m->followed[m->passed[stage]++ % FOLLOWED_MAX];
    durations_add(&m->durations.commit[stage], measures_rise(block->came_ns, now_ns), block->count);
}

void node_measures_sealed(struct node *node, uint32_t count, uint64_t came_ns)
{
    struct node_measures *m = node->measures;
    uint64_t sealed = m->passed[NODE_STAGE_SEALED];
    for (enum node_stage stage = 0; stage < NODE_STAGES; stage++)
        if (sealed - m->passed[stage] == FOLLOWED_MAX) return;
    struct block_base base = ring_last(node->ring);
    m->followed[sealed % FOLLOWED_MAX] = (struct followed_block){base.index, base.next_position - 1, came_ns, count};
    stage_pass(m, NODE_STAGE_SEALED, node_clock_ns(node));
}

void node_measures_lose(struct node *node)
{
    for (enum node_stage stage = 0; stage < NODE_STAGES; stage++) node->measures->passed[stage] = 0;
}

/* Whether the next block in front of a stage has reached the stage. */
static bool stage_is_reached(const struct node *node, enum node_stage stage)
{
    const struct node_measures *m = node->measures;
    if (m->passed[stage] == m->passed[NODE_STAGE_SEALED]) return false;
    const struct followed_block *block = &m->followed[m->passed[stage] % FOLLOWED_MAX];
    if (stage == NODE_STAGE_DURABLE) return block->index <= raft_durable_index(node->raft);
    if (stage == NODE_STAGE_COMMITTED) return block->index <= raft_commit_index(node->raft);
    if (stage == NODE_STAGE_APPLIED && block->last <= node_machine_status(node)->applied_position) return true;
    return block->last < node_proposals_unanswered(node);
}

/* A command is no load if it was in the log at the node's start, came in a snapshot, or is applied again. */
static void measures_count_applied(struct node *node, struct node_measures *m)
{
    const struct child *child = node_machine_child(node);
    if (m->uncounted == 0) m->uncounted = ring_last(node->ring).next_position;
    if (!child_runs(child)) return;
    m->uncounted += measures_rise(m->uncounted, child->base.next_position);
    uint64_t count = measures_rise(m->uncounted, child->status.applied_position + 1);
    node->counters.commands_applied += count;
    m->uncounted += count;
}

/* Answering is the work of this turn. The other stages were reached by the time that the turn read its input. */
static void measures_turn(struct node *node)
{
    measures_count_applied(node, node->measures);
    for (enum node_stage stage = NODE_STAGE_DURABLE; stage < NODE_STAGES; stage++)
        while (stage_is_reached(node, stage))
            stage_pass(node->measures, stage, stage == NODE_STAGE_ANSWERED ? node_clock_ns(node) : node->now_ns);
}

/* --- reading --- */

struct node_interval node_interval_take(struct node *node)
{
    struct node_measures *m = node->measures;
    struct node_interval ret = {.commit = durations_since(&m->durations.commit[NODE_STAGE_ANSWERED], &m->taken.commit),
                                .flush = durations_since(&m->durations.flush, &m->taken.flush)};
    uint64_t commands = node->counters.commands_applied;
    uint64_t passed_ms = measures_rise(m->taken.at_ns, node->now_ns) / NODE_MS;
    if (passed_ms > 0) ret.commands_per_s = ((commands - m->taken.commands) * 1000 + passed_ms / 2) / passed_ms;
    m->taken.at_ns = node->now_ns;
    m->taken.commands = commands;
    return ret;
}

/* X1: `used` may come from the machine's memory, and be any number. */
static void gauges_set(struct node_gauges *gauges, enum node_queue queue, uint64_t used, uint64_t limit)
{
    if (used > limit) used = limit;
    gauges->queues[queue] = (struct queue_use){used, limit, limit > 0 ? (double)used / (double)limit : 0};
    if (gauges->queues[queue].ratio > gauges->queues[gauges->fullest].ratio) gauges->fullest = queue;
}

struct node_gauges node_gauges_read(const struct node *node)
{
    const struct node_host *host = node_host_of(node);
    struct node_gauges ret = {.fullest = NODE_QUEUE_RING};
    gauges_set(&ret, NODE_QUEUE_CONNECTIONS, host->connections, host->connections_max);
    gauges_set(&ret, NODE_QUEUE_DESCRIPTORS, host->descriptors, host->descriptors_max);
    if (!node_is_alive(node)) return ret;

    struct ring_status ring;
    struct storage_status storage;
    ring_status_read(node->ring, &ring);
    storage_status_read(node->storage, &storage);
    gauges_set(&ret, NODE_QUEUE_RING, ring.live_bytes, ring.bytes);
    gauges_set(&ret, NODE_QUEUE_JOURNAL, storage.journal_used_bytes, storage.journal_bytes);
    gauges_set(&ret, NODE_QUEUE_PROPOSALS, node_proposals_waiting(node), node->options.proposals_max);
    gauges_set(&ret, NODE_QUEUE_QUERIES, node_reads_waiting(node), node->options.queries_max);
    gauges_set(&ret, NODE_QUEUE_SESSIONS, node_machine_status(node)->sessions, node_sessions(node)->sessions_max);

    const struct child *child = node_machine_child(node);
    if (child == NULL || child->process == NULL || child_has_ended(child)) return ret;
    gauges_set(&ret, NODE_QUEUE_REPLIES, mailbox_unread_bytes(&child->channel.answers),
               child->channel.answers.capacity);
    if (child->status.call.kind != CALL_NONE) ret.machine_call_ns = child->stuck_ns;
    return ret;
}

const struct node_part node_measures_part = {.state = NODE_STATE(measures), .turn = measures_turn};
