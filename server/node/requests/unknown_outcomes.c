/* SPDX-License-Identifier: Apache-2.0 */
/* unknown_outcomes.c - finds the outcome of a traced command in this node's own log, after its leader was lost.
 * Thread: loop. Owns: the commands whose outcome is still unknown.
 *
 * When a leader fails, the commands that it has not answered may or may not be committed. Retrying such a command could
 * apply it twice, and reporting "unknown" leaves the problem to the client. A "traced" command can be recognized in the
 * log, so this node waits for the next leader's first commit, and then looks.
 *
 *   waiting ───┬─ the command is in a committed entry ──> its outcome, from the watchers' history
 *              ├─ an entry of a later term is committed first ──> ENOTLEADER: not appended
 *              └─ the ring or the history has moved on, or the time is over ──> EUNKNOWN
 *
 * A traced command can only be appended in the term in which it was sent (M13). Only the node's own ring can prove that
 * the command is absent, never data written by the state machine (X1). The outcome is read in the same way as a watcher
 * reads it, so that no skip can take it back (W3). */
#include <string.h>
#include <sys/param.h>
#include <sys/queue.h>

#include "server/node/apply/machine.h"
#include "server/node/requests/requests.h"

#define UNKNOWN_OUTCOME_WAIT_NS (3000 * NODE_MS) /* besides UNKNOWN_OUTCOME_ELECTIONS election timeouts */

enum { UNKNOWN_OUTCOME_ELECTIONS = 3, UNKNOWN_OUTCOMES_ITERATION_BYTES = 4 << 20 };

struct unknown_outcome {
    struct command_trace trace; /* term 0 = this slot is free */
    log_position position;      /* of the command in a committed entry; 0 = not found so far */
    uint64_t until_ns;
    TAILQ_ENTRY(unknown_outcome) link;
};

struct node_unknown_outcomes {
    struct unknown_outcome table[NODE_FORWARDS_MAX]; /* by trace.number, modulo the table's size */
    TAILQ_HEAD(, unknown_outcome) open;              /* the oldest first */
    raft_index next;                                 /* no earlier entry has a waiting command that is not found yet */
    raft_term searched_term;                         /* of the entry before `next`; 0 = not known */
};

void node_unknown_outcomes_add(struct requests *requests, const struct command_trace *trace)
{
    struct node_unknown_outcomes *unknowns = requests->unknown_outcomes;
    struct unknown_outcome *unknown = &unknowns->table[trace->number % NODE_FORWARDS_MAX];

    /* The slot is taken by another command. "Unknown" is always a correct answer. */
    if (unknown->trace.term != 0) {
        requests->owner.proposed(requests->owner.context, trace->tag, &(struct reply){.error = LOCKSTEP_EUNKNOWN});
        return;
    }

    *unknown = (struct unknown_outcome){.trace = *trace,
                                        .until_ns = requests->now_ns + UNKNOWN_OUTCOME_WAIT_NS +
                                                    UNKNOWN_OUTCOME_ELECTIONS * requests->options.election_timeout_ns};

    /* The search may have to go back for the new command. */
    unknowns->next = TAILQ_EMPTY(&unknowns->open) ? trace->first_index : MIN(unknowns->next, trace->first_index);
    unknowns->searched_term = 0;
    TAILQ_INSERT_TAIL(&unknowns->open, unknown, link);
    node_wake(requests, NODE_LOOP);
}

static void unknown_outcome_settle(struct requests *requests, struct unknown_outcome *unknown,
                                   const struct reply *outcome)
{
    lk_assert(unknown->trace.term != 0); /* each command gets exactly one outcome */

    unknown->trace.term = 0;
    TAILQ_REMOVE(&requests->unknown_outcomes->open, unknown, link);
    requests->owner.proposed(requests->owner.context, unknown->trace.tag, outcome);
}

/* --- the log --- */

/* If a waiting command has this term and number, records the position at which it was committed. */
static void unknown_outcomes_match(struct node_unknown_outcomes *unknowns, raft_term term, bool is_position,
                                   uint64_t number, log_position position)
{
    struct unknown_outcome *unknown = &unknowns->table[number % NODE_FORWARDS_MAX];
    if (unknown->trace.term == term && unknown->trace.is_position == is_position && unknown->trace.number == number)
        unknown->position = position;
}

static void unknown_outcomes_search_entry(struct node_unknown_outcomes *unknowns, const uint8_t *entry)
{
    struct entry_header header;
    struct command_view command;
    memcpy(&header, entry, sizeof header);
    unknowns->searched_term = header.term;
    if (header.type != ENTRY_COMMANDS) return;

    for (struct entry_cursor cursor = entry_cursor(entry, &header); entry_cursor_next(&cursor, &command);) {
        /* A former leader knows its commands by position, and a follower by the id of its forward. */
        unknown_outcomes_match(unknowns, header.term, true, command.position, command.position);
        if (command.header.session == 0)
            unknown_outcomes_match(unknowns, header.term, false, command.header.forward_id, command.position);
    }
}

/* Continues the search through the committed entries. Returns false if the next entry has left the ring. */
static bool unknown_outcomes_search(struct requests *requests)
{
    struct node_unknown_outcomes *unknowns = requests->unknown_outcomes;
    struct ring_slot slot;
    for (size_t bytes = 0; unknowns->next <= raft_commit_index(requests->raft); unknowns->next++, bytes += slot.bytes) {
        if (bytes >= UNKNOWN_OUTCOMES_ITERATION_BYTES) {
            node_wake(requests, NODE_LOOP);
            break;
        }

        if (ring_find(requests->ring, unknowns->next, &slot) != 0) return false;
        unknown_outcomes_search_entry(unknowns, ring_at(requests->ring, slot.pos));
    }

    return true;
}

/* --- the outcome --- */

/* Report the outcome of a command that was found. false = the history does not show that command yet. */
static bool unknown_outcome_answer(struct requests *requests, struct unknown_outcome *unknown,
                                   struct node_watch_view view)
{
    struct history_cursor cursor = {.commands = true, .position = unknown->position};
    struct history_item item;
    struct reply outcome = {.error = LOCKSTEP_EUNKNOWN};
    struct fault_text why;
    if (unknown->position > view.last) return false;

    /* The history may have dropped the reply already. The outcome then stays unknown, although the command was
     * committed. */
    if (history_next(topics_history(view.topics), &cursor, unknown->position, &(int64_t){INT64_MAX}, &item) == 1) {
        outcome = (struct reply){.error = item.record.error,
                                 .code = item.record.code,
                                 .index = item.record.index,
                                 .position = unknown->position,
                                 .body = item.content.bytes,
                                 .body_bytes = item.content.count};
        node_reply_explain_skip(&outcome, &why);
        requests->counters.traced_answered++;
    }

    unknown_outcome_settle(requests, unknown, &outcome);
    return true;
}

void node_unknown_outcomes_step(struct requests *requests)
{
    struct node_unknown_outcomes *unknowns = requests->unknown_outcomes;
    if (TAILQ_EMPTY(&unknowns->open)) return;

    const bool has_gap = !unknown_outcomes_search(requests);
    const struct node_watch_view view = requests_watch_view(requests);

    for (struct unknown_outcome *next, *unknown = TAILQ_FIRST(&unknowns->open); unknown != NULL; unknown = next) {
        next = TAILQ_NEXT(unknown, link);
        if (unknown->position != 0 && unknown_outcome_answer(requests, unknown, view)) continue;

        /* Terms never decrease along the log. Once the search has reached a later term, the command can no longer
         * appear, so the caller may safely retry. */
        if (unknown->position == 0 && unknowns->searched_term > unknown->trace.term) {
            requests->counters.traced_not_appended++;
            unknown_outcome_settle(requests, unknown, &(struct reply){.error = LOCKSTEP_ENOTLEADER});
        } else if ((unknown->position == 0 && has_gap) || requests->now_ns >= unknown->until_ns || requests->stopping) {
            unknown_outcome_settle(requests, unknown, &(struct reply){.error = LOCKSTEP_EUNKNOWN});
        }
    }
}

static uint64_t unknown_outcomes_deadline_ns(const struct requests *requests)
{
    const struct unknown_outcome *oldest = TAILQ_FIRST(&requests->unknown_outcomes->open);
    return oldest != NULL ? oldest->until_ns : UINT64_MAX;
}

static int unknown_outcomes_open(struct requests *requests)
{
    TAILQ_INIT(&requests->unknown_outcomes->open);
    return 0;
}

const struct requests_module node_unknown_outcomes_module = {
    NODE_STATE(unknown_outcomes), .open = unknown_outcomes_open, .deadline_ns = unknown_outcomes_deadline_ns};
