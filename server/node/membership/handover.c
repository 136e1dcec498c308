/* SPDX-License-Identifier: Apache-2.0 */
/* handover.c - moves leadership away from a node that is slow or cannot serve commands.
 * Thread: loop. Owns: the evidence against this leader, and the advice to the Raft core about who should lead.
 *
 * Raft replaces a leader only when its heartbeats stop. A leader with a slow disk or a crashed state machine keeps
 * sending heartbeats, and holds up the whole cluster. The Raft core cannot see the state machine, so this layer decides
 * when to transfer leadership. Labels such as X4 refer to the rules in server/node/apply/README.md.
 *
 * A slow leader. Each member continuously estimates its own "delay", the time that a command would take if the
 * member led (delay.c), and reports it to the others. The leader collects "evidence" for each voter: the weighted time
 * for which that voter has been much faster. With enough evidence, the leader stops accepting commands, waits until the
 * voter has the whole log, and starts a transfer. Delays are only compared with each other, so nothing happens if all
 * members are slow.
 *
 * A leader may also be slow merely because it carries the clients' load. Every follower then looks faster, and
 * leadership would circle forever. So a former leader keeps reporting the delay that it had as the leader. It does not
 * get leadership back, and a successor that is just as slow stays.
 *
 * A leader that cannot serve needs no evidence. Either its disk is full or stalled, or its replica is "blocked":
 *   halted    the state machine has failed twice at the same place
 *   diverged  its state differs from the majority's
 *   hanging   apply() has not returned for seconds
 * A bad command blocks all replicas alike, and the cluster then needs a stable leader to skip the command. So a blocked
 * leader hands over only to a member that has got further in the log (X4). */
#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

#include "server/node/apply/machine.h"
#include "server/node/apply/progress.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/snapshots.h"
#include "server/node/apply/versions.h"
#include "server/node/membership/membership.h"

#define HANDOVER_CHECK_NS    (50 * NODE_MS)     /* between two comparisons, unless a report arrives */
#define HANDOVER_RETRY_NS    (1000 * NODE_MS)   /* between two transfers */
#define HANDOVER_EVIDENCE_NS (15000 * NODE_MS)  /* a leader must be slower for this long */
#define HANDOVER_MEMORY_NS   (300000 * NODE_MS) /* how long a former leader keeps reporting its delay */

enum {
    /* A gain of less than an election timeout divided by this number is not worth a handover. */
    HANDOVER_MARGINS_PER_TIMEOUT = 10,
    /* Evidence grows this many times faster while the gain exceeds a whole election timeout. */
    HANDOVER_SEVERE_WEIGHT = 3,
    /* Evidence drains this many times faster than it normally grows, so that occasional bursts do not add up. */
    HANDOVER_DECAY_WEIGHT = 2,
};

struct node_handover {
    uint64_t checked_at_ns;                /* when the members were last compared */
    bool lags_behind_follower;             /* this node is not caught up, and another follower is */
    uint64_t leader_seen_at_ns;            /* when a leader was last known */
    raft_member avoided[RAFT_MEMBERS_MAX]; /* the members that the core should not choose as a successor */

    /* The state of the current period of leadership. All zero unless this node leads. */
    struct handover_leadership {
        uint64_t evidence_ns[RAFT_MEMBERS_MAX]; /* by peer number: for how long that voter has been much faster */
        uint64_t unrivalled_ns;                 /* for how long no voter has been much faster */

        /* No voter was much faster for a whole HANDOVER_EVIDENCE_NS. This node has therefore coped with the load, and
         * the load is no longer an excuse if the node becomes slow later. */
        bool has_led_well;

        raft_member target;     /* the chosen successor; valid while apply->holds_commands */
        uint64_t hold_until_ns; /* the transfer starts by then, even if the target still lacks entries */
        uint64_t retry_at_ns;   /* no new handover begins before then */
    } leading;
};

/* --- comparing the members --- */

/* Whether delay_ns > 2 * other_ns + margin_ns, without overflow for DELAY_CANNOT_SERVE. */
static bool delay_is_much_longer(uint64_t delay_ns, uint64_t other_ns, uint64_t margin_ns)
{
    return delay_ns / 2 > other_ns && delay_ns - 2 * other_ns > margin_ns;
}

static uint8_t handover_own_priority(const struct apply *apply)
{
    const struct configuration *c = &node_configuration_latest(&apply->replication)->configuration;
    const struct configuration_member *self = configuration_find(c, apply->identity.member_id);
    return self != NULL ? self->priority : 0;
}

/* Whether the member is another voter that could take over now. A caught-up member has reported recently, so
 * node_report_of() is not NULL for a candidate. */
static bool handover_is_candidate(const struct apply *apply, const struct configuration_member *m)
{
    bool will_vote = m->role == CONFIGURATION_VOTER || m->role == CONFIGURATION_INCOMING;
    return will_vote && m->id != apply->identity.member_id && node_member_progress(apply, m->id).is_caught_up;
}

/* The place that a member must have passed to be ahead of this node's replica. */
static struct log_point handover_next_point(const struct apply *apply)
{
    if (node_state_differs(apply)) return (struct log_point){apply->diverged_at, 0};

    /* Positions start at 1. A halt has position 0 if there is no halt, or if the fault was not in a command. */
    if (apply->machine->halt.at.position != 0) return apply->machine->halt.at;
    if (node_machine_hangs_in_apply(apply)) return node_machine_status(apply)->call.at;

    /* Otherwise use our next entry. Cap it at the commit index, since no member can have applied more than that. */
    return (struct log_point){MIN(apply->machine->reached.index + 1, raft_commit_index(apply->raft)), 0};
}

/* Whether both members are halted, and `id` at a later command than `other_id`. A leader can skip only the command
 * at which its own replica is halted, so the member that has got further should lead. */
static bool handover_halted_later(const struct apply *apply, raft_member id, raft_member other_id)
{
    const struct report *a = node_report_of(apply, id), *b = node_report_of(apply, other_id);

    /* The places are comparable only if both members know the same skips and upgrades. */
    if (a == NULL || b == NULL || a->change_index != b->change_index) return false;

    /* The two tests differ: `id` must be halted where a leader can help, at a command or at the start of a version.
     * The other member may be halted anywhere, for example while restoring a snapshot. */
    const bool can_be_helped = a->halted_at.position != 0 || node_upgrade_begins_at(apply, a->halted_at);
    if (!can_be_helped || b->halted_at.index == 0) return false;

    return log_point_compare(a->halted_at, b->halted_at) > 0;
}

/* Returns the factor by which the elapsed time counts as evidence for a candidate with this delay. 0 means that the
 * candidate is not sufficiently faster. commands_wait says whether any accepted command still awaits its answer. */
static uint64_t handover_weight(const struct apply *apply, const struct configuration_member *m, uint64_t delay_ns,
                                bool commands_wait)
{
    const uint64_t timeout_ns = apply->options.election_timeout_ns;
    const uint64_t own_ns = node_delay_ns(apply);

    /* The leader's write stalls pace the clients, so an equal follower looks fast whenever its compaction has less to
     * do at the moment. It would stall just as much if it led. That excuses no other cause of the delay. */
    const bool stalls_alike = node_flushes_stall_alike(apply, node_report_of(apply, m->id));
    if (stalls_alike && node_slowest_worker(apply) == NODE_WORKER_MACHINE) return 0;

    if (delay_is_much_longer(own_ns, delay_ns, timeout_ns)) {
        /* Hand over sooner if our replica is working through a backlog, as after a restart, and no command is
         * waiting. The handover then disturbs no client, and spares queries the wait for the backlog. Being late
         * does not prove a backlog, because a leader is also late while it waits for a commit. */
        bool has_backlog = node_machine_status(apply)->applied_index < raft_commit_index(apply->raft);
        bool is_costless = !commands_wait && has_backlog && node_machine_is_late(apply) &&
                           node_member_has_passed(apply, m->id, handover_next_point(apply));
        if (!is_costless) return HANDOVER_SEVERE_WEIGHT;

        /* With this weight, the evidence is complete after about one election timeout. */
        return MAX(HANDOVER_SEVERE_WEIGHT, HANDOVER_EVIDENCE_NS / timeout_ns);
    }

    /* The gain is moderate at best, which does not justify overruling the operator's priorities. */
    if (m->priority < handover_own_priority(apply)) return 0;

    return delay_is_much_longer(own_ns, delay_ns, timeout_ns / HANDOVER_MARGINS_PER_TIMEOUT) ? 1 : 0;
}

/* Estimates the delay that any leader would have under the present load, from the delays of recent leaders that
 * handed over for being slow. Returns 0 if there is no reason to blame the load. */
static uint64_t handover_load_delay_ns(const struct membership *membership)
{
    const struct configuration *c = &node_configuration_latest(&membership->replication)->configuration;
    uint64_t delay_ns = 0;
    if (membership->handover->leading.has_led_well) return 0;

    for (const struct configuration_member *m = c->members; m < c->members + c->member_count; m++) {
        const struct report *report = node_report_of(&membership->apply, m->id);
        if (report == NULL || m->id == membership->identity.member_id || report->delay_ns == DELAY_CANNOT_SERVE)
            continue;
        if ((report->flags & REPORT_LED_SLOWLY) != 0) delay_ns = MAX(delay_ns, report->delay_ns);
    }

    /* The queue of a saturated link may have grown since the handover. */
    return delay_ns != 0 ? MAX(delay_ns, node_majority_round_trip_ns(&membership->replication)) : 0;
}

/* Updates each voter's evidence, a leaky bucket: it fills while the voter is much faster, and drains otherwise. */
static void handover_collect_evidence(struct membership *membership, uint64_t passed_ns, bool commands_wait)
{
    const struct configuration *c = &node_configuration_latest(&membership->replication)->configuration;
    struct handover_leadership *leading = &membership->handover->leading;
    const uint64_t load_delay_ns = handover_load_delay_ns(membership);
    leading->unrivalled_ns += passed_ns;

    for (const struct configuration_member *m = c->members; m < c->members + c->member_count; m++) {
        unsigned peer = node_peer_of(&membership->replication, m->id);
        if (peer == RAFT_MEMBERS_MAX) continue;

        uint64_t weight = 0;
        if (node_can_serve(&membership->apply) && handover_is_candidate(&membership->apply, m)) {
            uint64_t delay_ns = node_report_of(&membership->apply, m->id)->delay_ns;

            /* The voter's reported delay decides whether this node is leading well. */
            if (handover_weight(&membership->apply, m, delay_ns, commands_wait) != 0) leading->unrivalled_ns = 0;

            /* For the evidence, assume that the load would slow the voter as much as it slowed our predecessor. */
            weight = handover_weight(&membership->apply, m, MAX(delay_ns, load_delay_ns), commands_wait);
        }

        uint64_t *evidence_ns = &leading->evidence_ns[peer];
        if (weight != 0)
            *evidence_ns = MIN(*evidence_ns + weight * passed_ns, HANDOVER_EVIDENCE_NS);
        else
            *evidence_ns -= MIN(*evidence_ns, HANDOVER_DECAY_WEIGHT * passed_ns);
    }
    leading->has_led_well |= leading->unrivalled_ns >= HANDOVER_EVIDENCE_NS;
}

/* Whether this leader serves no commands at all, so that it needs no evidence. */
static bool handover_is_urgent(const struct apply *apply)
{
    return !node_can_serve(apply) || node_machine_hangs_in_apply(apply);
}

/* Whether there is enough reason to hand over to the candidate `id`. */
static bool handover_is_justified(const struct membership *membership, raft_member id)
{
    /* Our replica is blocked. A candidate that has not passed the same place may be about to get stuck there too. */
    if (apply_machine_refuses(&membership->apply) || node_machine_hangs_in_apply(&membership->apply))
        return node_member_has_passed(&membership->apply, id, handover_next_point(&membership->apply));

    unsigned peer = node_peer_of(&membership->replication, id);

    /* Our disk is the problem, so any reachable candidate is better. Its reports only prove that we can hear it. An
     * echo of our own report proves that it also hears us, which the transfer needs. */
    if (!node_can_serve(&membership->apply)) return node_clock_is_echoed(&membership->replication, peer);

    return membership->handover->leading.evidence_ns[peer] == HANDOVER_EVIDENCE_NS;
}

/* Returns the voter that should lead instead of this node, or 0 if this node should stay. The fastest justified
 * candidate is preferred. Failing that, a halted leader chooses a voter that is halted at a later command. */
static raft_member handover_choose(const struct membership *membership)
{
    const struct configuration *c = &node_configuration_latest(&membership->replication)->configuration;
    raft_member fastest = 0, halted_later = 0;
    uint64_t least_ns = DELAY_CANNOT_SERVE;

    for (const struct configuration_member *m = c->members; m < c->members + c->member_count; m++) {
        if (m->role == CONFIGURATION_VOTER && apply_machine_refuses(&membership->apply) &&
            handover_halted_later(&membership->apply, m->id, membership->identity.member_id))
            halted_later = m->id;
        if (!handover_is_candidate(&membership->apply, m) || !handover_is_justified(membership, m->id)) continue;

        uint64_t delay_ns = node_report_of(&membership->apply, m->id)->delay_ns;
        if (delay_ns >= least_ns) continue;
        least_ns = delay_ns;
        fastest = m->id;
    }
    return fastest != 0 ? fastest : halted_later;
}

/* --- handing over --- */

/* Stops accepting commands, so that the target can catch up before the transfer starts. */
static void handover_begin(struct membership *membership, raft_member target)
{
    lk_assert(raft_is_leader(membership->raft));
    lk_assert(target != membership->identity.member_id);

    struct handover_leadership *leading = &membership->handover->leading;
    leading->target = target;
    leading->hold_until_ns = membership->now_ns;
    membership->holds_commands = true;

    /* In an urgent case the hold has already expired, so the transfer starts in this iteration. */
    if (handover_is_urgent(&membership->apply)) return;

    /* The core gives up a transfer after a short timeout, and a slow link may need longer to deliver the entries in
     * its queue. So let the queue drain first. */
    const uint64_t delay_ns = node_delay_ns(&membership->apply);
    leading->hold_until_ns += MIN(2 * delay_ns, HANDOVER_EVIDENCE_NS);

    /* Keep reporting this delay, or this node would look fast as a follower and get leadership back. The delay
     * of a replay is not kept: it is temporary, and says nothing about this node's speed. */
    if (!node_machine_is_starting(&membership->apply)) node_delay_remember(&membership->apply, HANDOVER_MEMORY_NS);
    node_reports_soon(&membership->apply);

    const char *name = membership->options.members[node_peer_of(&membership->replication, target)].name;
    const uint64_t target_ms = node_report_of(&membership->apply, target)->delay_ns / NODE_MS;
    const char *cause = node_delay_cause(&membership->apply);
    node_log(membership, NODE_LOG_WARN,
             "handing leadership to a faster voter: target=%s delay_ms=%" PRIu64 " target_delay_ms=%" PRIu64
             " cause=\"%s\"",
             name, delay_ns / NODE_MS, target_ms, cause);
    node_event_log_add(&membership->common, LEVEL_WARN, membership->identity.name,
                       "%s hands leadership to %s: its delay is %" PRIu64 " ms (%s), against %" PRIu64 " ms.",
                       membership->identity.name, name, delay_ns / NODE_MS, cause, target_ms);
}

/* Starts the transfer once the target has acknowledged the whole log, or further waiting is pointless. */
static void handover_transfer_when_drained(struct membership *membership)
{
    struct handover_leadership *leading = &membership->handover->leading;
    bool is_drained = raft_acked_index(membership->raft, leading->target) == raft_last_index(membership->raft);

    /* Commands must not wait for a target that has failed meanwhile. */
    bool has_target =
        node_report_of(&membership->apply, leading->target) != NULL &&
        !node_peer_at(&membership->replication, node_peer_of(&membership->replication, leading->target))->lost;
    if (has_target && !is_drained && membership->now_ns < leading->hold_until_ns) return;

    /* If the transfer fails, the next one needs new evidence. */
    memset(leading->evidence_ns, 0, sizeof leading->evidence_ns);
    leading->retry_at_ns = membership->now_ns + HANDOVER_RETRY_NS;
    membership->holds_commands = false;
    membership->changed = true;
    node_step(&membership->replication,
              (struct raft_event){.type = RAFT_EVENT_TRANSFER, .as.transfer.target = leading->target});
}

/* --- advice for the core --- */

/* Whether this candidate has a higher priority than we have, but is too slow to lead. The core would transfer
 * leadership to it because of the priority, and the member would hand it back because of the delay, over and over. */
static bool handover_would_return(const struct apply *apply, const struct configuration_member *m)
{
    if (!node_can_serve(apply) || m->priority <= handover_own_priority(apply)) return false;

    const struct report *report = node_report_of(apply, m->id);
    return (report->flags & REPORT_LED_SLOWLY) != 0 ||
           delay_is_much_longer(report->delay_ns, node_delay_ns(apply), apply->options.election_timeout_ns);
}

/* Tells the core which members to avoid. The core chooses the successor when this leader stops, is removed or has a
 * lower priority, but knows nothing about the members' replicas. */
static void handover_advise_core(struct membership *membership)
{
    const struct configuration *c = &node_configuration_latest(&membership->replication)->configuration;
    struct node_handover *h = membership->handover;
    raft_member avoided[RAFT_MEMBERS_MAX] = {0};
    bool has_successor = false;

    for (uint32_t i = 0; i < c->member_count; i++) {
        const struct configuration_member *m = &c->members[i];
        bool is_candidate = handover_is_candidate(&membership->apply, m);
        has_successor |= is_candidate && m->id != membership->leader;
        if (!is_candidate || handover_would_return(&membership->apply, m)) avoided[i] = m->id;
    }
    h->lags_behind_follower =
        has_successor && !node_member_progress(&membership->apply, membership->identity.member_id).is_caught_up;

    /* For a leader that exits anyway, any successor is better than none. */
    if (membership->stopping && !has_successor) memset(avoided, 0, sizeof avoided);

    if (memcmp(avoided, h->avoided, sizeof avoided) == 0) return;
    memcpy(h->avoided, avoided, sizeof avoided);
    node_step(&membership->replication, (struct raft_event){.type = RAFT_EVENT_AVOID, .as.avoid.members = avoided});
}

/* Tells the core whether this node should currently decline to become the leader.
 *
 * A follower with a blocked or lagging replica declines until it has been without a leader for an election timeout.
 * That gives healthy members a head start, yet still yields a leader if all members are in trouble (X4). */
static void handover_decline_leadership(struct membership *membership)
{
    struct node_handover *h = membership->handover;
    if (membership->leader != 0 || h->leader_seen_at_ns == 0) h->leader_seen_at_ns = membership->now_ns;

    bool in_trouble = apply_machine_refuses(&membership->apply) || h->lags_behind_follower;
    bool gives_head_start = membership->effects.role == RAFT_FOLLOWER &&
                            membership->now_ns - h->leader_seen_at_ns < membership->options.election_timeout_ns;

    /* A parked state machine never continues with this build, so its node always declines (M5). A node that is
     * halted later than the leader must accept, because handover_choose() picks it on purpose. */
    bool declines_leadership =
        node_machine_status(&membership->apply)->parked ||
        (in_trouble && gives_head_start &&
         !handover_halted_later(&membership->apply, membership->identity.member_id, membership->leader));

    /* I6: the copy of a single voter would need nobody's vote. */
    if (replication_may_be_copy(&membership->replication)) declines_leadership = true;

    /* I7, I8: without a leader, an incarnation accepts no command, fires no timer and offers no job. */
    if (node_incarnations_wait(&membership->replication)) declines_leadership = true;
    if (declines_leadership == membership->declines_leadership) return;

    membership->declines_leadership = declines_leadership;
    node_step(&membership->replication,
              (struct raft_event){.type = RAFT_EVENT_DECLINE_LEADERSHIP,
                                  .as.decline_leadership.declines_leadership = declines_leadership});
    node_wake(membership, NODE_LOOP); /* the next iteration hands leadership over */
    membership->changed = true;
}

/* --- the step --- */

/* Compares the members and advises the core. On the leader, also begins or continues a handover. */
static void handover_check(struct membership *membership, bool commands_wait)
{
    struct node_handover *h = membership->handover;

    /* Count the time since the last check, but at most one check interval plus one loop iteration. The iteration's
     * membership->passed_ns is capped, so a host that was suspended does not gain all the evidence in one step. */
    const uint64_t passed_ns = MIN(membership->now_ns - h->checked_at_ns, HANDOVER_CHECK_NS + membership->passed_ns);
    h->checked_at_ns = membership->now_ns;
    membership->has_member_news = false;

    handover_advise_core(membership);
    if (!raft_is_leader(membership->raft) || membership->stopping) { /* stop.c makes its own transfer */
        h->leading = (struct handover_leadership){.target = 0};
        membership->holds_commands = false;
        return;
    }

    handover_collect_evidence(membership, passed_ns, commands_wait);

    /* Do not interfere with a transfer that is under way, whoever has started it. */
    if (raft_is_transferring(membership->raft)) h->leading.retry_at_ns = membership->now_ns + HANDOVER_RETRY_NS;
    if (!membership->holds_commands && membership->now_ns >= h->leading.retry_at_ns) {
        raft_member target = handover_choose(membership);
        if (target != 0) handover_begin(membership, target);
    }
    if (membership->holds_commands) handover_transfer_when_drained(membership);
}

void node_handover_step(struct membership *membership, bool commands_wait)
{
    const struct node_handover *h = membership->handover;
    bool is_due = membership->has_member_news || membership->now_ns - h->checked_at_ns >= HANDOVER_CHECK_NS;

    /* Check in every step while commands or an election may be waiting for the result. */
    if (is_due || h->lags_behind_follower || membership->holds_commands || !node_can_serve(&membership->apply))
        handover_check(membership, commands_wait);
    handover_decline_leadership(membership);
}

const struct membership_module node_handover_module = {NODE_STATE(handover)};
