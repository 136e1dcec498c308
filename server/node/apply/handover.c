/* SPDX-License-Identifier: Apache-2.0 */
/* handover.c - X10: moves leadership from a slow node to a much faster one, whatever makes it slow.
 * Thread: loop. Owns: the evidence against this leader, and all that the core is told about who should lead.
 *   - Each member reports its delay: how long a command would take if the member led (lag.c). Delays are only compared
 *     with each other, so leadership stays where all are slow.
 *   - A leader also carries the clients' load, and only a handover can show whether the load or the node is to blame.
 *     So a leader that hands over keeps reporting its delay for a while (X15). It does not get leadership back, and a
 *     successor that is just as slow stays.
 *   - All replicas may fail at the same command, and a machine change needs a leader. So a leader whose replica is
 *     blocked hands over only to a member that has come further. */
#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

#include "server/node/apply/apply.h"

#define HANDOVER_CHECK_NS    (50 * NODE_MS)     /* between two comparisons, unless there is news */
#define HANDOVER_RETRY_NS    (1000 * NODE_MS)   /* between two transfers */
#define HANDOVER_EVIDENCE_NS (15000 * NODE_MS)  /* a leader must be slower for this long */
#define HANDOVER_MEMORY_NS   (300000 * NODE_MS) /* how long a former leader keeps reporting its delay (X15) */

enum {
    HANDOVER_MARGINS_PER_TIMEOUT = 10, /* a smaller difference in delay is not worth a handover */
    HANDOVER_SEVERE_WEIGHT = 3,        /* of the time in which the difference exceeds a whole election timeout */
    HANDOVER_DECAY_WEIGHT = 2,         /* of the time in which there is no difference, so that bursts do not add up */
};

struct node_handover {
    uint64_t checked_ns;
    bool defers;                           /* this node is not caught up, and another follower is */
    uint64_t leader_ns;                    /* when a leader was last known */
    raft_member avoided[RAFT_MEMBERS_MAX]; /* as told to the core */

    /* Zero unless this node leads. */
    struct handover_term {
        uint64_t evidence_ns[RAFT_MEMBERS_MAX]; /* by peer number: for how long that voter has been much faster */
        uint64_t unrivalled_ns;                 /* for how long no voter has been much faster */
        bool has_led_well;                      /* that has lasted, so the load was not what slowed the predecessor */
        raft_member target;                     /* while apply->holds_commands */
        uint64_t hold_until_ns, retry_ns;
    } term;
};

/* --- comparing the members --- */

/* Whether delay_ns > 2 * other_ns + margin_ns, without overflow for DELAY_CANNOT_SERVE. */
static bool delay_is_much_longer(uint64_t delay_ns, uint64_t other_ns, uint64_t margin_ns)
{
    return delay_ns / 2 > other_ns && delay_ns - 2 * other_ns > margin_ns;
}

static uint8_t handover_own_priority(const struct apply *apply)
{
    const struct configuration *c = &node_configuration(&apply->replication)->configuration;
    const struct configuration_member *self = configuration_find(c, apply->identity.member_id);
    return self != NULL ? self->priority : 0;
}

static bool handover_is_candidate(const struct apply *apply, const struct configuration_member *m)
{
    bool will_vote = m->role == CONFIGURATION_VOTER || m->role == CONFIGURATION_INCOMING;
    return will_vote && m->id != apply->identity.member_id && node_member_progress(apply, m->id).is_caught_up;
}

/* The place that a member must have passed to be ahead of this node's replica. */
static struct log_point handover_next_point(const struct apply *apply)
{
    if (node_state_differs(apply)) return (struct log_point){apply->diverged_at, 0};
    if (apply->machine->halt.at.position != 0) return apply->machine->halt.at;
    if (node_machine_hangs_in_apply(apply)) return node_machine_status(apply)->call.at;

    return (struct log_point){MIN(apply->machine->reached.index + 1, raft_commit_index(apply->raft)), 0};
}

/* Whether both members are halted, and the first at a later command. Only that member could decide about its
 * command. */
static bool handover_halted_later(const struct apply *apply, raft_member id, raft_member other_id)
{
    const struct report *a = node_report_of(apply, id), *b = node_report_of(apply, other_id);
    if (a == NULL || b == NULL || a->change_index != b->change_index) return false;
    if (a->halted_at.position == 0 || b->halted_at.index == 0) return false;

    return log_point_compare(a->halted_at, b->halted_at) > 0;
}

/* How strongly this moment speaks for a handover to a candidate with this delay; 0 = not at all. */
static uint64_t handover_weight(const struct apply *apply, const struct configuration_member *m, uint64_t delay_ns,
                                bool commands_wait)
{
    const uint64_t timeout_ns = apply->options.election_timeout_ns;
    const uint64_t own_ns = node_delay_ns(apply);

    if (delay_is_much_longer(own_ns, delay_ns, timeout_ns)) {
        /* Without waiting commands a handover costs nothing, and queries need not wait for this replica's replay.
         * A leader is also late while it waits for a commit, but then its replica is not the cause. */
        bool has_backlog = node_machine_status(apply)->applied_index < raft_commit_index(apply->raft);
        bool is_free = !commands_wait && has_backlog && node_machine_is_late(apply) &&
                       node_member_has_passed(apply, m->id, handover_next_point(apply));
        return MAX(HANDOVER_SEVERE_WEIGHT, is_free ? HANDOVER_EVIDENCE_NS / timeout_ns : 0);
    }

    /* A small gain does not overrule the operator. An older build leaves disk and network out of its delay. */
    if (m->priority < handover_own_priority(apply)) return 0;
    if (node_report_of(apply, m->id)->format_level < apply->options.build.levels.max) return 0;
    return delay_is_much_longer(own_ns, delay_ns, timeout_ns / HANDOVER_MARGINS_PER_TIMEOUT) ? 1 : 0;
}

/* X15: the delay that any leader must be expected to have under the present load; 0 = not known. */
static uint64_t handover_load_delay_ns(const struct apply *apply)
{
    const struct configuration *c = &node_configuration(&apply->replication)->configuration;
    uint64_t delay_ns = 0;
    if (apply->handover->term.has_led_well) return 0;

    for (const struct configuration_member *m = c->members; m < c->members + c->member_count; m++) {
        const struct report *report = node_report_of(apply, m->id);
        if (report == NULL || m->id == apply->identity.member_id || report->delay_ns == DELAY_CANNOT_SERVE) continue;
        if ((report->flags & REPORT_LED_SLOWLY) != 0) delay_ns = MAX(delay_ns, report->delay_ns);
    }

    /* The queue of a saturated link may have grown since the handover. */
    return delay_ns != 0 ? MAX(delay_ns, node_majority_round_trip_ns(&apply->replication)) : 0;
}

/* Updates each voter's evidence, a leaky bucket: it fills while the voter is much faster, and drains otherwise. */
static void handover_collect_evidence(struct apply *apply, uint64_t passed_ns, bool commands_wait)
{
    const struct configuration *c = &node_configuration(&apply->replication)->configuration;
    struct handover_term *term = &apply->handover->term;
    const uint64_t load_delay_ns = handover_load_delay_ns(apply);

    /* A slow query is no evidence, because its client would take it to the next leader. */
    bool runs_slow_query = node_machine_status(apply)->call.kind == CALL_QUERY &&
                           apply->machine->child->stuck_ns > apply->options.election_timeout_ns;
    term->unrivalled_ns += passed_ns;

    for (const struct configuration_member *m = c->members; m < c->members + c->member_count; m++) {
        unsigned peer = node_peer_of(&apply->replication, m->id);
        if (peer == RAFT_MEMBERS_MAX) continue;

        uint64_t weight = 0;
        if (!runs_slow_query && node_can_serve(apply) && handover_is_candidate(apply, m)) {
            uint64_t delay_ns = node_report_of(apply, m->id)->delay_ns;
            if (handover_weight(apply, m, delay_ns, commands_wait) != 0) term->unrivalled_ns = 0;
            weight = handover_weight(apply, m, MAX(delay_ns, load_delay_ns), commands_wait);
        }

        uint64_t *evidence_ns = &term->evidence_ns[peer];
        if (weight != 0)
            *evidence_ns = MIN(*evidence_ns + weight * passed_ns, HANDOVER_EVIDENCE_NS);
        else
            *evidence_ns -= MIN(*evidence_ns, HANDOVER_DECAY_WEIGHT * passed_ns);
    }
    term->has_led_well |= term->unrivalled_ns >= HANDOVER_EVIDENCE_NS;
}

/* Whether this leader serves no commands at all, so that it needs no evidence. */
static bool handover_is_urgent(const struct apply *apply)
{
    return !node_can_serve(apply) || node_machine_hangs_in_apply(apply);
}

static bool handover_is_justified(const struct apply *apply, raft_member id)
{
    if (apply_machine_refuses(apply) || node_machine_hangs_in_apply(apply))
        return node_member_has_passed(apply, id, handover_next_point(apply));

    unsigned peer = node_peer_of(&apply->replication, id);
    if (!node_can_serve(apply)) return node_clock_is_echoed(&apply->replication, peer);
    return apply->handover->term.evidence_ns[peer] == HANDOVER_EVIDENCE_NS;
}

/* The voter that should lead instead of this node; 0 = none. */
static raft_member handover_choose(const struct apply *apply)
{
    const struct configuration *c = &node_configuration(&apply->replication)->configuration;
    raft_member fastest = 0, halted_later = 0;
    uint64_t least_ns = DELAY_CANNOT_SERVE;

    for (const struct configuration_member *m = c->members; m < c->members + c->member_count; m++) {
        if (m->role == CONFIGURATION_VOTER && apply_machine_refuses(apply) &&
            handover_halted_later(apply, m->id, apply->identity.member_id))
            halted_later = m->id;
        if (!handover_is_candidate(apply, m) || !handover_is_justified(apply, m->id)) continue;

        uint64_t delay_ns = node_report_of(apply, m->id)->delay_ns;
        if (delay_ns >= least_ns) continue;
        least_ns = delay_ns;
        fastest = m->id;
    }
    return fastest != 0 ? fastest : halted_later;
}

/* --- handing over --- */

/* Stops accepting commands, so that the target can catch up before the transfer starts. */
static void handover_begin(struct apply *apply, raft_member target)
{
    lk_assert(raft_is_leader(apply->raft));
    lk_assert(target != apply->identity.member_id);

    struct handover_term *term = &apply->handover->term;
    term->target = target;
    term->hold_until_ns = apply->now_ns;
    apply->holds_commands = true;
    if (handover_is_urgent(apply)) return;

    /* A slow link may need longer for the entries in its queue than the core allows for a transfer. */
    const uint64_t delay_ns = node_delay_ns(apply);
    term->hold_until_ns += MIN(2 * delay_ns, HANDOVER_EVIDENCE_NS);

    /* A replay is temporary, and says nothing about this node's speed. */
    if (!node_machine_is_starting(apply)) node_delay_remember(apply, HANDOVER_MEMORY_NS);
    node_reports_soon(apply);

    const char *name = apply->options.members[node_peer_of(&apply->replication, target)].name;
    const uint64_t target_ms = node_report_of(apply, target)->delay_ns / NODE_MS;
    node_log(apply, NODE_LOG_WARN,
             "handing leadership to a faster voter: target=%s delay_ms=%" PRIu64 " target_delay_ms=%" PRIu64, name,
             delay_ns / NODE_MS, target_ms);
    node_event_log_add(&apply->common, LEVEL_WARN, apply->identity.name,
                       "%s hands leadership to %s: its delay is %" PRIu64 " ms, against %" PRIu64 " ms.",
                       apply->identity.name, name, delay_ns / NODE_MS, target_ms);
}

static void handover_transfer_when_drained(struct apply *apply)
{
    struct handover_term *term = &apply->handover->term;
    bool is_drained = raft_acked_index(apply->raft, term->target) == raft_last_index(apply->raft);

    /* Commands must not wait for a target that has failed meanwhile. */
    bool has_target = node_report_of(apply, term->target) != NULL &&
                      !node_peer_at(&apply->replication, node_peer_of(&apply->replication, term->target))->lost;
    if (has_target && !is_drained && apply->now_ns < term->hold_until_ns) return;

    /* If the transfer fails, the next one needs new evidence. */
    memset(term->evidence_ns, 0, sizeof term->evidence_ns);
    term->retry_ns = apply->now_ns + HANDOVER_RETRY_NS;
    apply->holds_commands = false;
    apply->changed = true;
    node_step(&apply->replication,
              (struct raft_event){.type = RAFT_EVENT_TRANSFER, .as.transfer.target = term->target});
}

/* --- advice for the core --- */

/* Whether this caught-up member would only hand leadership back if it got it for its priority. */
static bool handover_would_return(const struct apply *apply, const struct configuration_member *m)
{
    if (!node_can_serve(apply) || m->priority <= handover_own_priority(apply)) return false;

    const struct report *report = node_report_of(apply, m->id);
    return (report->flags & REPORT_LED_SLOWLY) != 0 ||
           delay_is_much_longer(report->delay_ns, node_delay_ns(apply), apply->options.election_timeout_ns);
}

/* Tells the core which members to avoid. The core chooses the successor when this leader stops, is removed or has a
 * lower priority, but knows nothing about the members' replicas. */
static void handover_advise_core(struct apply *apply)
{
    const struct configuration *c = &node_configuration(&apply->replication)->configuration;
    struct node_handover *h = apply->handover;
    raft_member avoided[RAFT_MEMBERS_MAX] = {0};
    bool has_successor = false;

    for (uint32_t i = 0; i < c->member_count; i++) {
        const struct configuration_member *m = &c->members[i];
        bool is_candidate = handover_is_candidate(apply, m);
        has_successor |= is_candidate && m->id != apply->leader;
        if (!is_candidate || handover_would_return(apply, m)) avoided[i] = m->id;
    }
    h->defers = has_successor && !node_member_progress(apply, apply->identity.member_id).is_caught_up;

    /* For a leader that exits anyway, any successor is better than none. */
    if (apply->stopping && !has_successor) memset(avoided, 0, sizeof avoided);

    if (memcmp(avoided, h->avoided, sizeof avoided) == 0) return;
    memcpy(h->avoided, avoided, sizeof avoided);
    node_step(&apply->replication, (struct raft_event){.type = RAFT_EVENT_AVOID, .as.avoid.members = avoided});
}

/* X4: a node in trouble declines a transfer, and campaigns an election timeout later than the others. M5: a parked
 * machine never continues, so its node does not lead at all. */
static void handover_decline_leadership(struct apply *apply)
{
    struct node_handover *h = apply->handover;
    if (apply->leader != 0 || h->leader_ns == 0) h->leader_ns = apply->now_ns;

    bool in_trouble = apply_machine_refuses(apply) || h->defers;
    bool waits =
        apply->effects.role == RAFT_FOLLOWER && apply->now_ns - h->leader_ns < apply->options.election_timeout_ns;
    bool declines_leadership =
        node_machine_status(apply)->parked ||
        (in_trouble && waits && !handover_halted_later(apply, apply->identity.member_id, apply->leader));
    if (declines_leadership == apply->declines_leadership) return;

    apply->declines_leadership = declines_leadership;
    node_step(&apply->replication,
              (struct raft_event){.type = RAFT_EVENT_DECLINE_LEADERSHIP,
                                  .as.decline_leadership.declines_leadership = declines_leadership});
    node_wake(apply, NODE_LOOP); /* the next iteration hands leadership over */
    apply->changed = true;
}

/* --- the step --- */

static void handover_check(struct apply *apply, bool commands_wait)
{
    struct node_handover *h = apply->handover;
    const uint64_t passed_ns = MIN(apply->now_ns - h->checked_ns, HANDOVER_CHECK_NS + apply->passed_ns);
    h->checked_ns = apply->now_ns;
    apply->has_member_news = false;

    handover_advise_core(apply);
    if (!raft_is_leader(apply->raft) || apply->stopping) { /* stop.c makes its own transfer */
        h->term = (struct handover_term){.target = 0};
        apply->holds_commands = false;
        return;
    }

    handover_collect_evidence(apply, passed_ns, commands_wait);
    if (raft_is_transferring(apply->raft)) h->term.retry_ns = apply->now_ns + HANDOVER_RETRY_NS;
    if (!apply->holds_commands && apply->now_ns >= h->term.retry_ns) {
        raft_member target = handover_choose(apply);
        if (target != 0) handover_begin(apply, target);
    }
    if (apply->holds_commands) handover_transfer_when_drained(apply);
}

void node_handover_step(struct apply *apply, bool commands_wait)
{
    const struct node_handover *h = apply->handover;
    bool is_due = apply->has_member_news || apply->now_ns - h->checked_ns >= HANDOVER_CHECK_NS;

    if (is_due || h->defers || apply->holds_commands || !node_can_serve(apply)) handover_check(apply, commands_wait);
    handover_decline_leadership(apply);
}

const struct apply_module node_handover_module = {NODE_STATE(handover)};
