/* SPDX-License-Identifier: Apache-2.0 */
/* machine.c - connects the node with the runner of the user's machine: opens the runner, hands its answers to
 * proposals and reads, and reacts when the machine cannot go on.
 * Thread: loop, except the callbacks of the runner. */
#include "server/node/machine.h"

#include "server/node/proposals.h"
#include "server/node/reads.h"
#include "server/node/watchdog.h"

enum {
    /* Answers of the machine handled in one turn; one answer is always handled. */
    NODE_ANSWERS_BYTES_MAX = 1 << 20,
    NODE_ANSWER_BYTES_MIN = 64, /* a shorter answer counts as this many bytes */
};

/* M4: most bytes of blocks that the machine takes at once. An eighth of the ring is the limit too, because a hung
 * machine keeps these blocks in the ring. */
enum { MACHINE_BATCH_BYTES = 1 << 20 };

struct node_machine {
    struct session_limits sessions; /* the limits that all members share */
    bool stands_back;               /* the core was told not to lead */
};

static void runner_wake_loop(void *context)
{
    struct node *node = context;
    node_wake(node, NODE_LOOP);
}

static void runner_wake_machine(void *context)
{
    struct node *node = context;
    node_wake(node, NODE_MACHINE);
}

static void runner_wake_snapshots(void *context)
{
    struct node *node = context;
    node_wake(node, NODE_SNAPSHOTS);
}

static void node_runner_log(void *context, const char *line)
{
    struct node *node = context;
    node->env.log(node->env.context, NODE_LOG_INFO, "machine", line);
}

int node_runner_open(struct node *node, struct storage *storage, raft_index start_index,
                     struct lockstep_reader *restore, struct runner **ret)
{
    const struct node_options *o = &node->options;
    const struct configuration *first = &node->identity.birth.configuration;
    node->machine->sessions = (struct session_limits){.window = first->session_window,
                                                      .sessions_max = first->sessions_max,
                                                      .replies_bytes = first->session_replies_bytes,
                                                      .expiry_ns = first->session_expiry_ms * NODE_MS};
    const struct runner_options options = {
        .plugin = o->plugin,
        .storage = storage,
        .start_index = start_index,
        .replies_bytes = o->replies_bytes != 0 ? o->replies_bytes : 16 << 20,
        .queries_bytes = o->queries_bytes != 0 ? o->queries_bytes : 16 << 20,
        .batch_bytes_max =
            (uint32_t)(o->ring_bytes / 8 < MACHINE_BATCH_BYTES ? o->ring_bytes / 8 : MACHINE_BATCH_BYTES),
        .sessions = node->machine->sessions,
        .cluster_id = first->cluster_id,
        .wake_loop = runner_wake_loop,
        .wake_machine = runner_wake_machine,
        .wake_snapshots = runner_wake_snapshots,
        .snapshot_after_bytes = o->snapshot_after_bytes,
        .log_bytes_max = o->map_bytes / NODE_MAP_PER_LOG,
        .snapshot_age_ns = o->snapshot_age_ns,
        .restore = restore,
        .log = node_runner_log,
        .context = node,
    };
    return runner_open(&options, ret);
}

const struct session_limits *node_sessions(const struct node *node)
{
    return node_is_alive(node) ? &node->machine->sessions : &node->options.sessions;
}

bool node_machine_stands_back(const struct node *node)
{
    return node->machine->stands_back;
}

/* The machine can produce long replies faster than clients receive them. Replies beyond the limit wait for the next
 * turn, so that peers and timers are served in time. */
static void answers_turn(struct node *node)
{
    struct runner_answer answer;
    size_t bytes = 0;
    while (bytes < NODE_ANSWERS_BYTES_MAX && runner_answer_next(node->runner, &answer)) {
        bytes += NODE_ANSWER_BYTES_MIN + answer.reply.body_bytes;
        if (answer.type == RUNNER_ANSWER_APPLIED)
            node_proposals_answer(node, &answer);
        else
            node_reads_answer(node, &answer);
    }
    if (bytes >= NODE_ANSWERS_BYTES_MAX) node_wake(node, NODE_LOOP);
}

/* A node whose machine applies nothing could answer no client, so the node must not lead. It still votes.
 * M5: that holds while the machine is parked. X9: a slow machine only declines to take over from another leader, even
 * with a higher priority. Without a leader the node campaigns as usual, because all machines may be slow. */
static void machine_stand_back(struct node *node, bool parked)
{
    bool follows = node->leader != 0 && !raft_is_leader(node->raft);
    bool stands_back = parked || (follows && node_machine_is_slow(node));
    if (stands_back == node->machine->stands_back) return;
    struct raft_event event = {.type = RAFT_EVENT_STAND_BACK, .now_ns = node->now_ns};
    struct raft_result result;
    node->machine->stands_back = event.as.stand_back.stands_back = stands_back;
    node_step(node, &event, &result);
    node_wake(node, NODE_LOOP); /* the next turn hands leadership over */
    node->changed = true;
}

static void machine_turn(struct node *node)
{
    struct runner_status runner;
    runner_status_read(node->runner, &runner);
    machine_stand_back(node, runner.parked);
    if (runner.error == LOCKSTEP_ECORRUPT)
        node_fail(node, runner.error,
                  "%s: block %llu of the log is damaged, machine %s cannot go on behind it; start the node again: it "
                  "gets the block back from the others; and look at its disk",
                  node->options.data_directory, (unsigned long long)runner.error_index, node->options.plugin->name);
    else if (runner.error != 0)
        node_fail(node, runner.error, "machine %s stopped at index %llu, position %llu: %s", node->options.plugin->name,
                  (unsigned long long)runner.error_index, (unsigned long long)runner.error_position,
                  runner.error == LOCKSTEP_EINVAL ? "it said FATAL; this replica cannot go on, the others can"
                                                  : lockstep_error_text(runner.error));
}

static int machine_open(struct node *node)
{
    node->machine = node_alloc(node, sizeof *node->machine);
    return node->machine != NULL ? 0 : LOCKSTEP_ENOMEM;
}

const struct node_part node_machine_part = {.open = machine_open, .turn = machine_turn};

const struct node_part node_answers_part = {.turn = answers_turn};
