/* SPDX-License-Identifier: Apache-2.0 */
/* watchdog.c - X9: notices a call from which the machine does not return, and moves leadership if that helps.
 * Thread: loop. The call itself is never interrupted. */
#include "server/node/watchdog.h"

#include <inttypes.h>
#include <stdio.h>

#include "server/node/configurations.h"
#include "server/node/reports.h"

#define WATCHDOG_SLOW_NS (5000 * NODE_MS)
/* A look counts for this long at most, so a host that stood still does not blame the machine. peers.c asks for a turn
 * twice as often. */
#define WATCHDOG_LOOK_NS_MAX (500 * NODE_MS)
#define WATCHDOG_LOOK_NS_MIN (100 * NODE_MS)
#define WATCHDOG_OFFER_NS    (1000 * NODE_MS) /* between two offers of leadership */

struct node_watchdog {
    struct runner_call call;      /* as seen by the last look */
    uint64_t look_ns;             /* when that look was */
    uint64_t call_ns;             /* for how long the looks have seen this call */
    uint64_t offer_ns;            /* leadership is not offered before then */
    char why[NODE_WHY_BYTES_MAX]; /* "" = the machine is not slow */
};

static void watchdog_alarm(struct node *node)
{
    struct node_watchdog *w = node->watchdog;
    char command[48] = "";
    if (w->call.position != 0) snprintf(command, sizeof command, " at command %" PRIu64, w->call.position);
    snprintf(w->why, sizeof w->why,
             "machine %s does not return from %s()%s; this node still replicates and votes; find the cause with a "
             "debugger, then start the node again",
             node->options.plugin->name, w->call.function, command);
    node_log(node, NODE_LOG_WARN, "%s", w->why);
    node->changed = true;
}

/* Only a member that has applied the slow command can do better than this leader. */
static void watchdog_hand_over(struct node *node)
{
    struct node_watchdog *w = node->watchdog;
    if (w->call.position == 0 || !raft_is_leader(node->raft) || node->now_ns < w->offer_ns) return;
    w->offer_ns = node->now_ns + WATCHDOG_OFFER_NS;
    /* A copy, because a step of the core may change the list of configurations. */
    const struct configuration members = node_configuration(node)->configuration;
    for (uint32_t i = 0; i < members.member_count && !raft_is_transferring(node->raft); i++) {
        raft_member id = members.members[i].id;
        if (node_reported_position(node, id) < w->call.position) continue;
        struct raft_event event = {.type = RAFT_EVENT_TRANSFER, .now_ns = node->now_ns, .as.transfer.target = id};
        struct raft_result result;
        node_step(node, &event, &result); /* the core refuses a learner, and a member that is not heard */
    }
}

static void watchdog_turn(struct node *node)
{
    struct node_watchdog *w = node->watchdog;
    uint64_t passed_ns = node->now_ns - w->look_ns;
    if (passed_ns < WATCHDOG_LOOK_NS_MIN) return;
    w->look_ns = node->now_ns;
    struct runner_status runner;
    runner_status_read(node->runner, &runner);
    bool same = runner.call.function != NULL && runner.call.number == w->call.number &&
                runner.call.position == w->call.position;
    w->call = runner.call;
    if (!same) {
        if (w->why[0] != 0) {
            node_log(node, NODE_LOG_INFO, "the machine goes on: after_ms=%" PRIu64, w->call_ns / NODE_MS);
            node->changed = true;
        }
        w->why[0] = 0;
        w->call_ns = 0;
        return;
    }
    w->call_ns += passed_ns < WATCHDOG_LOOK_NS_MAX ? passed_ns : WATCHDOG_LOOK_NS_MAX;
    if (w->call_ns < WATCHDOG_SLOW_NS) return;
    if (w->why[0] == 0) watchdog_alarm(node);
    watchdog_hand_over(node);
}

bool node_machine_is_slow(const struct node *node)
{
    return node->watchdog->why[0] != 0;
}

static void watchdog_status(const struct node *node, struct node_status *ret)
{
    ret->machine_is_slow = node_machine_is_slow(node);
    if (!ret->machine_is_slow) return;
    ret->not_ready = node->watchdog->why;
    node_warn(ret, "%s", node->watchdog->why);
}

static int watchdog_open(struct node *node)
{
    node->watchdog = node_alloc(node, sizeof *node->watchdog);
    return node->watchdog != NULL ? 0 : LOCKSTEP_ENOMEM;
}

const struct node_part node_watchdog_part = {.open = watchdog_open, .turn = watchdog_turn, .status = watchdog_status};
