/* SPDX-License-Identifier: Apache-2.0 */
/* skip_promises.c - finds out whether the leader can safely skip the command at which it is halted (X5).
 * Owns: this node's skip promise, and the leader's knowledge of which entries each member can have.
 *
 * A command that crashes the state machine blocks the log until it is skipped. But the crash need not happen
 * everywhere: one follower may have applied the command, and shown the result to a client. A skip would then undo a
 * write that was already seen. So the leader skips automatically only after every member that may have received the
 * command has given a "skip promise". If that is impossible, the skip is "in doubt", and an operator must decide.
 * Requests and promises travel in the members' periodic reports (apply/reports.c).
 *
 *   a majority is halted ──> the leader promises ──> each member that may have the command promises ──> skip
 *
 * - A skip promise says two things: no machine of this process has passed the place, and none will. An earlier process
 *   of the member may have, so only a process that the leader knew before it appended the command can promise.
 * - A skip promise ends when a machine change or an entry of a later term is committed. Before that, a machine change
 *   of the old leader may still be committed. The leader can also take its request back, as long as it has appended no
 *   machine change.
 * - Skip promises are not stored. A restarted member has no queries from before, and a halted leader gives it no read
 *   index.
 * - A member that is connected but silent is not waited for at the commands after a log entry that names the member.
 *   The leader sends it no entries, and sees whether it reads the ring. Any sign of life makes it count again.
 * - A member that is not waited for may have an open read from before; see node_era().
 * tests/model/explore/skip.c is a model of this file. */
#include <inttypes.h>
#include <string.h>

#include "base/text.h"
#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/versions.h"
#include "server/node/requests/requests.h"

#define SKIP_PROMISES_LOOK_NS   (100 * NODE_MS)
#define SKIP_PROMISES_ALONE_NS  (5000 * NODE_MS) /* without a majority for this long, the operator may decide */
#define SKIP_PROMISES_ANSWER_NS (5000 * NODE_MS) /* a member that hears the leader promises within this time */
#define SKIP_PROMISES_SILENT_NS (2000 * NODE_MS) /* a member that runs sends at least a report a second */

/* Which entries a member may have received from this leader. Only members that may have the command must promise. */
struct exposure {
    raft_member id;
    bool connected;   /* at the last look */
    raft_index index; /* this leader cannot have given the member a later entry */
    uint64_t heard_ns;
    uint64_t read_to; /* the member's position in the ring when it fell silent */
};

struct node_skip_promises {
    uint64_t own_ns;                             /* when this node last gave a skip promise */
    raft_index change_index;                     /* the newest machine change when the skip promise was made */
    struct exposure exposures[RAFT_MEMBERS_MAX]; /* by peer number */
    raft_index removed_index;                    /* the highest exposure of all former members */
    log_position unanswered; /* the first command without an answer when this leader last appended a skip */
    uint64_t look_ns;
    uint64_t halted_ns; /* since when this leader has been halted */
    enum skip_safety safety;
    bool has_deaf_member; /* a member reports, but does not hear this leader */
    char why[NODE_WHY_BYTES_MAX];
};

enum skip_safety node_skip_safety(const struct requests *requests, const char **ret_why)
{
    *ret_why = requests->skip_promises->why;
    return raft_is_leader(requests->raft) ? requests->skip_promises->safety : SKIP_NOT_NEEDED;
}

/* Whether a replica that has got as far as `reached` has applied the command at `at`. */
static bool reach_passes(struct log_point reached, struct log_point at)
{
    return log_point_is_passed(at, reached.index, reached.position);
}

/* Gives a promise, or with at.index 0 withdraws one. */
static void skip_promise_set(struct requests *requests, struct skip_promise promise)
{
    const struct child *child = requests->machine->child;

    /* A state machine that already has the entry could apply the command at any moment. */
    if (promise.at.index != 0 && child != NULL && child->granted >= promise.at.index &&
        !reach_passes(requests->machine->reached, promise.at))
        node_machine_end(&requests->apply);

    /* Check only now: ending the process has updated how far it got. A node that has passed the place cannot
     * promise. */
    if (reach_passes(requests->machine->reached, promise.at)) promise.at = (struct log_point){0, 0};
    requests->skip_promise = promise;
    if (promise.at.index != 0) requests->skip_promises->own_ns = requests->now_ns;
    requests->skip_promises->change_index = node_machine_change_index(&requests->apply);
    node_reports_soon(&requests->apply);
}

/* Ends the promise once the skip is committed, or can never be committed. */
static void skip_promise_expire(struct requests *requests)
{
    struct node_skip_promises *p = requests->skip_promises;
    if (requests->skip_promise.at.index == 0) return;

    bool is_decided = p->change_index != node_machine_change_index(&requests->apply);
    if (is_decided || raft_term_at(requests->raft, requests->effects.commit) > requests->skip_promise.term)
        skip_promise_set(requests, (struct skip_promise){.term = requests->skip_promise.term,
                                                         .round = requests->skip_promise.round});
}

/* On a follower, copies the request in the leader's report. */
static void skip_promise_follow_leader(struct requests *requests)
{
    const struct skip_promise *own = &requests->skip_promise;
    const struct report *leader = node_report_of(&requests->apply, requests->leader);
    if (leader == NULL || leader->skip_promise.term != raft_current_term(requests->raft)) return;
    if (leader->change_index != node_machine_change_index(&requests->apply)) return;

    /* Only the leader that asked can replace a promise. A new leader must wait for it to expire, because the old
     * leader's skip may still be committed. */
    bool is_same_leader = leader->skip_promise.term == own->term;
    bool may_replace = is_same_leader ? leader->skip_promise.round > own->round : own->at.index == 0;
    if (may_replace) skip_promise_set(requests, leader->skip_promise);
}

/* --- the leader ------------------------------------------------------------------------------------------------- */

void node_member_heard(struct requests *requests, unsigned peer)
{
    requests->skip_promises->exposures[peer].heard_ns = requests->now_ns;
    requests->silent_terms[peer] = 0;
}

/* Updates the exposures. They may be too high, which only causes doubt, but must never be too low. */
static void exposures_update(struct requests *requests)
{
    struct node_skip_promises *p = requests->skip_promises;
    bool is_due = requests->now_ns >= p->look_ns;
    if (is_due) p->look_ns = requests->now_ns + SKIP_PROMISES_LOOK_NS;

    for (unsigned peer = 0; peer < requests->peers_used; peer++) {
        struct exposure *e = &p->exposures[peer];
        const struct node_peer *known = node_peer_at(&requests->replication, peer);
        raft_member id = known->kind == NODE_PEER_MEMBER ? known->id : 0;
        bool is_silent = node_member_is_silent(&requests->replication, peer);
        if (e->connected && !is_silent) e->index = raft_last_index(requests->raft);

        /* The peer number has changed hands. A removed member can no longer promise, but may have the command. */
        if (e->id != id) {
            if (p->removed_index < e->index) p->removed_index = e->index;
            *e = (struct exposure){.id = id, .heard_ns = requests->now_ns};
            requests->silent_terms[peer] = 0;
        }

        /* A new connection must be noticed immediately. Noticing a disconnection late is safe. */
        if (id == 0 || peer == requests->options.self || (e->connected && !is_silent && !is_due)) continue;
        const struct transport_peer_status status = node_peer_link(&requests->replication, peer);
        e->connected = status.connected_in || status.connected_out || status.shared_memory;

        /* A member on this host reads the ring directly, without being sent anything. */
        bool has_read = is_silent && status.read_to != e->read_to;
        if (has_read) node_member_heard(requests, peer);
        if (!has_read && (!e->connected || node_member_is_silent(&requests->replication, peer))) continue;

        /* Stop sending to a frozen member, so that it does not block the skip of every later command. */
        if (requests->now_ns - e->heard_ns > SKIP_PROMISES_SILENT_NS && node_propose_silence(requests, id)) {
            requests->silent_terms[peer] = raft_current_term(requests->raft);
            e->read_to = status.read_to;
        }
        e->index = raft_last_index(requests->raft);
    }
}

/* Whether the state machine is halted because the newest version does not start. */
static bool skip_promises_halted_at_version(const struct requests *requests)
{
    const struct machine_record *record = node_record(&requests->apply);
    const struct machine_halt *halt = &requests->machine->halt;
    return halt->fault.call != CALL_APPLY && node_upgrade_begins_at(&requests->apply, halt->at) &&
           !version_same(&record->previous.id, &record->active.id);
}

/* Whether the promises would lead to a skip, rather than to an upgrade or a rollback. The difference matters because
 * a lack of memory never justifies a skip, although another version may take over (X11). */
static bool skip_promises_are_for_skip(const struct requests *requests)
{
    return requests->machine->halt.fault.call == CALL_APPLY && !node_upgrade_has_priority(requests);
}

static bool report_is_halted_here(const void *context, const struct report *report)
{
    const struct requests *requests = context;
    if ((report->flags & REPORT_LACKS_MEMORY) != 0 && skip_promises_are_for_skip(requests)) return false;
    return report->change_index == node_machine_change_index(&requests->apply) &&
           log_point_compare(report->halted_at, requests->machine->halt.at) == 0;
}

/* Adds a reason why the leader cannot skip automatically. */
static void skip_promises_doubt(struct node_skip_promises *p, const char *name, const char *reason)
{
    text_append(p->why, sizeof p->why, "%s%s %s", p->why[0] != 0 ? ", " : "", name, reason);
}

static void skip_promises_doubt_deaf(struct node_skip_promises *p, const char *name)
{
    p->has_deaf_member = true;
    skip_promises_doubt(p, name, "does not hear the leader");
}

/* Returns true if no further promise is worth waiting for. Each reason why a result may have been seen is added to
 * p->why, so the skip is safe only if the result is true and p->why is empty. */
static bool skip_promises_collect(struct requests *requests, struct log_point at)
{
    struct node_skip_promises *p = requests->skip_promises;

    /* Over a link that works one way, a member reports but follows neither a request nor its withdrawal. */
    bool is_overdue = requests->skip_promise.term == raft_current_term(requests->raft) &&
                      requests->now_ns - p->own_ns > SKIP_PROMISES_ANSWER_NS;
    bool complete = requests->skip_promise.term == raft_current_term(requests->raft) &&
                    log_point_compare(requests->skip_promise.at, at) == 0;

    /* If an earlier command was skipped after this one was appended, that skip has already voided all results of
     * this command. A member can have produced a new result only after receiving the skip, so exposure counts from
     * the skip's entry. */
    const struct machine_change *d = &node_record(&requests->apply)->newest;
    bool follows_skip = d->kind == MACHINE_CHANGE_SKIP && log_point_compare(d->at, at) < 0 && at.index < d->index;
    raft_index since = follows_skip ? d->index : at.index;
    log_position unanswered = follows_skip && p->unanswered > at.position ? p->unanswered : at.position;

    /* Exposures and answers are known only for the current term. */
    if (raft_term_at(requests->raft, since) != raft_current_term(requests->raft))
        skip_promises_doubt(p, "a leader of an earlier term", "accepted the command");
    else if (reach_passes(requests->machine->reached, at) ||
             (at.position != 0 && node_proposals_unanswered(requests) > unanswered))
        skip_promises_doubt(p, requests->identity.name, "has applied it before");
    if (p->removed_index >= since) skip_promises_doubt(p, "a member", "was removed since");

    /* A member that cannot vouch for its past causes doubt. A member that has merely not promised yet is waited for. */
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const struct exposure *e = &p->exposures[peer];
        const char *name = requests->options.members[peer].name;
        if (e->index < since) continue;

        const struct report *report = node_report_of(&requests->apply, e->id);
        if (report == NULL)
            skip_promises_doubt(p, name, "does not answer");
        else if (node_report_known_since(&requests->apply, peer) >= since)
            skip_promises_doubt(p, name, "was restarted since");
        else if (reach_passes(report->reached, at))
            skip_promises_doubt(p, name, "has applied it");
        else if (is_overdue && (report->skip_promise.term != requests->skip_promise.term ||
                                report->skip_promise.round != requests->skip_promise.round))
            skip_promises_doubt_deaf(p, name);
        else if (memcmp(&report->skip_promise, &requests->skip_promise, sizeof requests->skip_promise) != 0)
            complete = false;
    }

    return complete;
}

/* Append the skip of the command at which the state machine is halted, and of later commands with the same bytes
 * (X7). */
int node_skip_halting_command(struct requests *requests)
{
    const struct machine_halt *halt = &requests->machine->halt;
    struct configuration next;
    struct machine_record *record = &next.machine;
    int rc = node_machine_change_begin(requests, MACHINE_CHANGE_SKIP, halt->at, &next);
    if (rc != 0) return rc;

    memmove(&record->skipped[1], &record->skipped[0], (SKIPPED_KEPT - 1) * sizeof *record->skipped);

    /* The skip also covers the identical commands that are in the log by now, each of which would cause another
     * halt. It ends where a newer version begins, because that version may handle them (X7). */
    log_position end =
        record->active_from > halt->at.position ? record->active_from : ring_last(requests->ring).next_position;
    record->skipped[0] =
        (struct skipped_command){halt->at.position, halt->mark, halt->shown_fault, end - 1, halt->backtrace};
    record->skipped_count++;

    rc = node_propose_configuration(requests, &next);
    if (rc == 0) requests->skip_promises->unanswered = node_proposals_unanswered(requests);
    return rc;
}

/* On the leader, asks for promises when a majority is halted at the same place. Once that is safe, skips the command
 * or rolls back the version that does not start. */
static void skip_promises_lead(struct requests *requests)
{
    struct node_skip_promises *p = requests->skip_promises;
    const struct machine_halt *halt = &requests->machine->halt;
    struct skip_promise wanted = {.term = raft_current_term(requests->raft), .round = requests->skip_promise.round + 1};

    /* A promise must stand while a change is pending, or while an earlier leader's change may still be committed. */
    if (node_machine_change_is_pending(&requests->apply)) return;
    if (requests->skip_promise.at.index != 0 && requests->skip_promise.term != wanted.term) return;

    if (halt->at.index != 0 && (halt->fault.call == CALL_APPLY || skip_promises_halted_at_version(requests))) {
        bool complete = skip_promises_collect(requests, halt->at);
        bool has_majority = node_reports_majority(&requests->apply, report_is_halted_here, requests);

        /* Without a skip promise the members keep trying, so they continue when memory is free again. */
        if (node_machine_lacks_memory(&requests->apply) && skip_promises_are_for_skip(requests))
            skip_promises_doubt(p, requests->identity.name, "only lacks memory");
        else if (!has_majority && requests->now_ns - p->halted_ns > SKIP_PROMISES_ALONE_NS)
            skip_promises_doubt(p, "most voters", "have not failed there yet");

        if (p->why[0] == 0 && has_majority) wanted.at = halt->at;
        if (p->why[0] != 0)
            p->safety = SKIP_IN_DOUBT;
        else
            p->safety = complete && wanted.at.index != 0 ? SKIP_SAFE : SKIP_PENDING;
    }

    /* Publish the request in our report. If wanted.at is zero, this withdraws an earlier request. */
    if (log_point_compare(wanted.at, requests->skip_promise.at) != 0) skip_promise_set(requests, wanted);
    if (p->safety != SKIP_SAFE || requests->options.stops_on_fault || node_upgrade_has_priority(requests)) return;

    lk_assert(halt->at.index != 0);
    if (halt->fault.call == CALL_APPLY)
        (void)node_skip_halting_command(requests); /* if this fails, the next iteration tries again */
    else
        (void)node_append_version_change(requests, MACHINE_CHANGE_ROLLBACK, node_record(&requests->apply)->previous,
                                         halt->at, node_record(&requests->apply)->active_from);
}

void node_skip_promises_step(struct requests *requests)
{
    if (requests->skip_promises->safety == SKIP_NOT_NEEDED) requests->skip_promises->halted_ns = requests->now_ns;
    requests->skip_promises->safety = SKIP_NOT_NEEDED;
    requests->skip_promises->has_deaf_member = false;
    requests->skip_promises->why[0] = 0;

    skip_promise_expire(requests);
    if (raft_is_leader(requests->raft)) {
        exposures_update(requests);
        skip_promises_lead(requests);
    } else if (requests->leader != 0) {
        skip_promise_follow_leader(requests);
    }
}

/* Only a member that is away can still remove the doubt, or supply a state. If all are here, waiting helps only if one
 * of them has got past the place. */
static void skip_promises_advise(const struct requests *requests, struct problem_text *text)
{
    const struct configuration *c = &node_configuration_latest(&requests->replication)->configuration;
    const struct machine_halt *halt = &requests->machine->halt;
    bool lacks_member = requests->skip_promises->has_deaf_member;

    for (const struct configuration_member *member = c->members; member < c->members + c->member_count; member++) {
        if (node_member_has_passed(&requests->apply, member->id, halt->at)) {
            problem_advise(text, "wait until the halted members have caught up with %s, which has not failed there",
                           member->name);
            return;
        }
        lacks_member |= node_report_of(&requests->apply, member->id) == nullptr;
    }

    const char *first_step = lacks_member ? "bring all members back, or " : "";
    if (halt->fault.call == CALL_APPLY)
        problem_advise(text, "%supgrade to a fixed state machine, or run `lockstep machine skip %" PRIu64 "`",
                       first_step, halt->at.position);
    else
        problem_advise(text, "%sroll back with `lockstep machine upgrade`", first_step);
}

static void skip_promises_status(const struct requests *requests, struct node_status *ret)
{
    const struct node_skip_promises *p = requests->skip_promises;
    if (p->safety != SKIP_IN_DOUBT || requests->machine->halt.memory_fault != MEMORY_FAULT_NONE) return;

    struct problem_text text =
        problem_fact("the leader does not decide automatically, because a client may have seen a result: %s", p->why);
    skip_promises_advise(requests, &text);
    node_warn_about(ret, NODE_WARNING_OWN, PROBLEM_SKIP_IN_DOUBT, &text);
}

const struct requests_module node_skip_promises_module = {NODE_STATE(skip_promises), .status = skip_promises_status};
