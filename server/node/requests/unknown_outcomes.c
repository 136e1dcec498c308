/* SPDX-License-Identifier: Apache-2.0 */
/* doubts.c - determines the outcome of a traced command after its leader was lost, by reading this node's own log.
 * Thread: loop. Owns: the commands that are in doubt.
 *
 * When a leader fails, the commands that it has not answered may or may not be committed. Retrying such a command could
 * apply it twice, and reporting "unknown" leaves the problem to the client. A "traced" command can be recognized in the
 * log, so this node waits for the next leader's first commit, and then looks.
 *
 *   in doubt ──┬─ the command is in a committed entry ──> its outcome, from the watchers' history
 *              ├─ an entry of a later term is committed first ──> ENOTLEADER: not appended
 *              └─ the ring or the history has moved on, or the time is over ──> EUNKNOWN
 *
 * A traced command can only be appended in the term in which it was sent (M13). Only the node's own ring can prove that
 * the command is absent, never data written by the state machine (X1). The outcome is read in the same way as a watcher
 * reads it, so that no skip can take it back (W3). */
#include <string.h>
#include <sys/param.h>
#include <sys/queue.h>

#include "server/node/requests/requests.h"

#define DOUBT_WAIT_NS (3000 * NODE_MS) /* besides DOUBT_ELECTIONS election timeouts */

enum { DOUBT_ELECTIONS = 3, DOUBTS_ITERATION_BYTES = 4 << 20 };

struct doubt {
    struct command_trace trace; /* term 0 = this slot is free */
    log_position position;      /* of the command in a committed entry; 0 = not found so far */
    uint64_t until_ns;
    TAILQ_ENTRY(doubt) link;
};

struct node_doubts {
    struct doubt table[NODE_FORWARDS_MAX]; /* by trace.number, modulo the table's size */
    TAILQ_HEAD(, doubt) open;              /* the oldest first */
    raft_index next;                       /* no earlier entry has a command that is in doubt and not found */
    raft_term searched_term;               /* of the entry before `next`; 0 = not known */
};

void node_doubts_add(struct requests *requests, const struct command_trace *trace)
{
    struct node_doubts *d = requests->doubts;
    struct doubt *doubt = &d->table[trace->number % NODE_FORWARDS_MAX];

    /* The slot is taken by another command. "Unknown" is always a correct answer. */
    if (doubt->trace.term != 0) {
        requests->owner.proposed(requests->owner.context, trace->tag, &(struct reply){.error = LOCKSTEP_EUNKNOWN});
        return;
    }

    *doubt = (struct doubt){.trace = *trace,
                            .until_ns = requests->now_ns + DOUBT_WAIT_NS +
                                        DOUBT_ELECTIONS * requests->options.election_timeout_ns};

    /* The search may have to go back for the new command. */
    d->next = TAILQ_EMPTY(&d->open) ? trace->first_index : MIN(d->next, trace->first_index);
    d->searched_term = 0;
    TAILQ_INSERT_TAIL(&d->open, doubt, link);
    node_wake(requests, NODE_LOOP);
}

static void doubt_settle(struct requests *requests, struct doubt *doubt, const struct reply *outcome)
{
    lk_assert(doubt->trace.term != 0); /* each command gets exactly one outcome */

    doubt->trace.term = 0;
    TAILQ_REMOVE(&requests->doubts->open, doubt, link);
    requests->owner.proposed(requests->owner.context, doubt->trace.tag, outcome);
}

/* --- the log --- */

/* If a command in doubt has this term and number, records the position at which it was committed. */
static void doubts_match(struct node_doubts *d, raft_term term, bool is_position, uint64_t number,
                         log_position position)
{
    struct doubt *doubt = &d->table[number % NODE_FORWARDS_MAX];
    if (doubt->trace.term == term && doubt->trace.is_position == is_position && doubt->trace.number == number)
        doubt->position = position;
}

static void doubts_search_entry(struct node_doubts *d, const uint8_t *entry)
{
    struct entry_header header;
    struct command_view command;
    memcpy(&header, entry, sizeof header);
    d->searched_term = header.term;
    if (header.type != ENTRY_COMMANDS) return;

    for (struct entry_cursor cursor = entry_cursor(entry, &header); entry_cursor_next(&cursor, &command);) {
        /* A former leader knows its commands by position. A forwarded command carries the forward's id as its seq. */
        doubts_match(d, header.term, true, command.position, command.position);
        if (command.header.session == 0) doubts_match(d, header.term, false, command.header.seq, command.position);
    }
}

/* Continues the search through the committed entries. Returns false if the next entry has left the ring. */
static bool doubts_search(struct requests *requests)
{
    struct node_doubts *d = requests->doubts;
    struct ring_slot slot;
    for (size_t bytes = 0; d->next <= raft_commit_index(requests->raft); d->next++, bytes += slot.bytes) {
        if (bytes >= DOUBTS_ITERATION_BYTES) {
            node_wake(requests, NODE_LOOP);
            break;
        }

        if (ring_find(requests->ring, d->next, &slot) != 0) return false;
        doubts_search_entry(d, ring_at(requests->ring, slot.pos));
    }

    return true;
}

/* --- the outcome --- */

/* Report the outcome of a command that was found. false = the history does not show that command yet. */
static bool doubt_answer(struct requests *requests, struct doubt *doubt, struct node_watch_view view)
{
    struct history_cursor cursor = {.commands = true, .position = doubt->position};
    struct history_item item;
    struct reply outcome = {.error = LOCKSTEP_EUNKNOWN};
    struct fault_text why;
    if (doubt->position > view.last) return false;

    /* The history may have dropped the reply already. The outcome then stays unknown, although the command was
     * committed. */
    if (history_next(topics_history(view.topics), &cursor, doubt->position, &(int64_t){INT64_MAX}, &item) == 1) {
        outcome = (struct reply){.error = item.record.error,
                                 .code = item.record.code,
                                 .index = item.record.index,
                                 .position = doubt->position,
                                 .body = item.content.bytes,
                                 .body_bytes = item.content.count};
        node_reply_explain_skip(&outcome, &why);
        requests->counters.doubts_answered++;
    }

    doubt_settle(requests, doubt, &outcome);
    return true;
}

void node_doubts_step(struct requests *requests)
{
    struct node_doubts *d = requests->doubts;
    if (TAILQ_EMPTY(&d->open)) return;

    const bool has_gap = !doubts_search(requests);
    const struct node_watch_view view = requests_watch_view(requests);

    for (struct doubt *next, *doubt = TAILQ_FIRST(&d->open); doubt != NULL; doubt = next) {
        next = TAILQ_NEXT(doubt, link);
        if (doubt->position != 0 && doubt_answer(requests, doubt, view)) continue;

        /* Terms never decrease along the log. Once the search has reached a later term, the command can no longer
         * appear, so the caller may safely retry. */
        if (doubt->position == 0 && d->searched_term > doubt->trace.term) {
            requests->counters.doubts_not_appended++;
            doubt_settle(requests, doubt, &(struct reply){.error = LOCKSTEP_ENOTLEADER});
        } else if ((doubt->position == 0 && has_gap) || requests->now_ns >= doubt->until_ns || requests->stopping) {
            doubt_settle(requests, doubt, &(struct reply){.error = LOCKSTEP_EUNKNOWN});
        }
    }
}

static uint64_t doubts_deadline_ns(const struct requests *requests)
{
    const struct doubt *oldest = TAILQ_FIRST(&requests->doubts->open);
    return oldest != NULL ? oldest->until_ns : UINT64_MAX;
}

static int doubts_open(struct requests *requests)
{
    TAILQ_INIT(&requests->doubts->open);
    return 0;
}

const struct requests_module node_doubts_module = {NODE_STATE(doubts), .open = doubts_open,
                                                   .deadline_ns = doubts_deadline_ns};
