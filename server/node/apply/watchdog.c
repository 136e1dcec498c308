/* SPDX-License-Identifier: Apache-2.0 */
/* watchdog.c - keeps leadership away from a node whose machine lags (X10). Thread: loop.
 * A node whose machine lags can answer no client. But all machines may have the same trouble, and a machine change
 * needs a leader. So lags are only compared with each other, and leadership moves only to a member that has come
 * further (X10). */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "server/node/apply/apply.h"

#define WATCHDOG_SLOW_NS  (5000 * NODE_MS)
#define WATCHDOG_OFFER_NS (1000 * NODE_MS) /* between two offers of leadership */

struct node_watchdog {
    raft_member avoided[RAFT_MEMBERS_MAX]; /* as told to the core */
    uint64_t leader_ns;                    /* when a leader was last known */
    uint64_t offer_ns;                     /* leadership is not offered before then */
    uint64_t level_ns;                     /* when this leader last knew no member that had come further */
    char why[NODE_WHY_BYTES_MAX];          /* "" = the machine is not slow */
};

static uint64_t watchdog_stuck_ns(const struct apply *apply)
{
    return apply->machine->child != NULL ? apply->machine->child->stuck_ns : 0;
}

static void watchdog_alarm(struct apply *apply)
{
    struct node_watchdog *w = apply->watchdog;
    bool is_slow = watchdog_stuck_ns(apply) >= WATCHDOG_SLOW_NS;
    if (is_slow == (w->why[0] != 0)) return;
    apply->changed = true;
    w->why[0] = 0;
    if (!is_slow) {
        if (child_runs(apply->machine->child)) node_log(apply, NODE_LOG_INFO, "the machine goes on");
        return;
    }
    const struct runner_call *call = &apply->machine->child->status.call;
    char command[48] = "";
    if (call->kind == CALL_APPLY) snprintf(command, sizeof command, " at command %" PRIu64, call->at.position);
    snprintf(w->why, sizeof w->why,
             "machine %s does not return from %s%s; this node still replicates and votes, and restarts the machine "
             "after runner.call_timeout",
             apply->options.plugin->name, machine_call_text(call->kind), command);
    node_log(apply, NODE_LOG_WARN, "%s", w->why);
}

/* The place that another member must have passed to do better than this node; index 0 = this node is not in trouble.
 * A slow query moves nothing, because its client would take it to the next leader. The same holds for an upgrade. */
static struct log_point watchdog_trouble(const struct apply *apply)
{
    const struct runner_status *status = node_machine_status(apply);
    raft_index next = apply->machine->reached.index + 1, commit = raft_commit_index(apply->raft);
    if (node_state_differs(apply)) return (struct log_point){apply->diverged_at, 0};
    if (apply->machine->halt.at.position != 0) return apply->machine->halt.at;
    if (apply->watchdog->why[0] != 0 && status->call.kind == CALL_APPLY) return status->call.at;
    if (status->call.kind == CALL_QUERY && watchdog_stuck_ns(apply) > apply->options.election_timeout_ns)
        return (struct log_point){0, 0};
    if (apply_machine_refuses(apply) || node_machine_is_late(apply))
        return (struct log_point){next < commit ? next : commit, 0};
    return (struct log_point){0, 0};
}

/* Whether both members are halted, and the first at a later command. Only that member could decide about its
 * command. */
static bool watchdog_halted_later(const struct apply *apply, raft_member id, raft_member other_id)
{
    const struct report *a = node_report_of(apply, id), *b = node_report_of(apply, other_id);
    return a != NULL && b != NULL && a->change_index == b->change_index && a->halted_at.position != 0 &&
           b->halted_at.index != 0 && log_point_compare(a->halted_at, b->halted_at) > 0;
}

/* A voter that would be a better leader; 0 = none. */
static raft_member watchdog_better_leader(struct apply *apply, struct log_point trouble)
{
    const struct configuration *c = &node_configuration(&apply->replication)->configuration;
    raft_member healthy = node_member_past(apply, trouble, true);
    for (uint32_t i = 0; i < c->member_count && healthy == 0; i++)
        if (c->members[i].role == CONFIGURATION_VOTER &&
            watchdog_halted_later(apply, c->members[i].id, apply->identity.member_id))
            return c->members[i].id;
    return healthy;
}

static void watchdog_hand_over(struct apply *apply, bool commands_wait, struct log_point trouble)
{
    struct node_watchdog *w = apply->watchdog;
    raft_member target = trouble.index != 0 && raft_is_leader(apply->raft) ? watchdog_better_leader(apply, trouble) : 0;
    if (target == 0) w->level_ns = apply->now_ns;
    if (target == 0 || apply->now_ns < w->offer_ns) return;
    /* A transfer leaves the outcome of waiting commands unknown, so a machine that only lags gets more time. */
    bool only_lags = !apply_machine_refuses(apply) && w->why[0] == 0;
    uint64_t wait_ns = !commands_wait ? apply->options.election_timeout_ns : WATCHDOG_SLOW_NS;
    if (only_lags && apply->now_ns - w->level_ns < wait_ns) return;
    w->offer_ns = apply->now_ns + WATCHDOG_OFFER_NS;
    node_step(&apply->replication, (struct raft_event){.type = RAFT_EVENT_TRANSFER, .as.transfer.target = target});
}

/* X4, X10: a node in trouble declines a transfer, and campaigns an election timeout later than the others. M5: a parked
 * machine never goes on, so its node does not lead at all. */
static void watchdog_decline_leadership(struct apply *apply, bool in_trouble)
{
    struct node_watchdog *w = apply->watchdog;
    if (apply->leader != 0 || w->leader_ns == 0) w->leader_ns = apply->now_ns;
    bool waits =
        apply->effects.role == RAFT_FOLLOWER && apply->now_ns - w->leader_ns < apply->options.election_timeout_ns;
    bool declines_leadership =
        node_machine_status(apply)->parked ||
        (in_trouble && waits && !watchdog_halted_later(apply, apply->identity.member_id, apply->leader));
    if (declines_leadership == apply->declines_leadership) return;
    apply->declines_leadership = declines_leadership;
    node_step(&apply->replication,
              (struct raft_event){.type = RAFT_EVENT_DECLINE_LEADERSHIP,
                                  .as.decline_leadership.declines_leadership = declines_leadership});
    node_wake(apply, NODE_LOOP); /* the next iteration hands leadership over */
    apply->changed = true;
}

/* The core chooses a successor when this leader stops, is removed or has a lower priority. */
static void watchdog_avoid(struct apply *apply)
{
    const struct configuration *c = &node_configuration(&apply->replication)->configuration;
    raft_member lagging[RAFT_MEMBERS_MAX] = {0};
    for (uint32_t i = 0; i < c->member_count; i++)
        if (node_member_lags(apply, c->members[i].id)) lagging[i] = c->members[i].id;
    if (memcmp(lagging, apply->watchdog->avoided, sizeof lagging) == 0) return;
    memcpy(apply->watchdog->avoided, lagging, sizeof lagging);
    node_step(&apply->replication, (struct raft_event){.type = RAFT_EVENT_AVOID, .as.avoid.members = lagging});
}

void node_watchdog_step(struct apply *apply, bool commands_wait)
{
    watchdog_alarm(apply);
    watchdog_avoid(apply);
    watchdog_hand_over(apply, commands_wait, watchdog_trouble(apply));
    watchdog_decline_leadership(apply,
                                apply_machine_refuses(apply) || node_member_lags(apply, apply->identity.member_id));
}

static void watchdog_status(const struct apply *apply, struct node_status *ret)
{
    ret->machine_is_slow = apply->watchdog->why[0] != 0;
    if (ret->machine_is_slow) node_warn(ret, PROBLEM_MACHINE_STALLED, "%s", apply->watchdog->why);
}

const struct apply_module node_watchdog_module = {NODE_STATE(watchdog), .status = watchdog_status};
