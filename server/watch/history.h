/* SPDX-License-Identifier: Apache-2.0 */
/* history.h - the newest records of the mailbox `events`, in the node's own memory. New records overwrite the oldest.
 * A reader is only a cursor: the history does not know its readers, and never waits for them.
 * Thread: the node's loop. */
#ifndef LOCKSTEP_SERVER_WATCH_HISTORY_H
#define LOCKSTEP_SERVER_WATCH_HISTORY_H

#include "statemachine/runner/channel/channel.h"

struct history;

/* The place of an event among all events. It means the same at every replica. */
struct event_place {
    log_position position;
    uint32_t number;
};

static inline bool event_place_is_before(struct event_place a, struct event_place b)
{
    return a.position != b.position ? a.position < b.position : a.number < b.number;
}

/* An event or a command. The pointers are valid until the history changes, and at most for this loop iteration. */
struct history_item {
    struct command_record record;          /* an event has only `head` */
    struct lockstep_payload name, content; /* of a command: the payload and the reply */
    struct lockstep_payload client;        /* of a command */
};

/* Set the fields before `edition`, and zero the rest. Position and number are valid at every replica. */
struct history_cursor {
    bool commands;                  /* read the commands, and not the events */
    bool exact;                     /* `prefix` is the whole name or payload */
    struct lockstep_payload prefix; /* of the name or the payload */
    log_position position;          /* all items before this command's event `number` have been read */
    uint32_t number;
    uint64_t edition, offset; /* cached location in the buffer; valid while the edition matches */
};

/* Access to the Raft log, from which the history reads commands instead of storing copies. */
struct history_log {
    /* A checked entry; NULL = it is not in the log. Takes the cost of a read from a budget, as of history_next(). */
    const uint8_t *(*entry)(const void *context, raft_index index, int64_t *budget);
    log_position (*first_position)(const void *context); /* of the oldest entry, or else of the next */
    const void *context;
};

/* capacity  a power of two, at least 64 KiB. The memory is touched as it fills.
 * log       is copied; NULL = every RECORD_OUTCOME is malformed
 * Returns NULL if memory has run out. */
struct history *history_open(uint64_t capacity, const struct history_log *log);
void history_close(struct history *history); /* takes NULL */

/* Raise the capacity to this power of two. The records and the cursors stay. false = out of memory; nothing has
 * changed. */
bool history_grow(struct history *history, uint64_t capacity);

/* Prepare to receive the records of this command, discarding any from this position on. If that would leave a gap,
 * discard everything. */
void history_rewind(struct history *history, log_position position);

/* Copy a record. false = the record is malformed or out of order (X1), and was not added. */
bool history_add(struct history *history, const struct mailbox_record *record);

/* The record that history_add() has just added. false = it is a command that has left the log; only ret->record.head is
 * set. */
bool history_last_added(const struct history *history, int64_t *budget, struct history_item *ret);

/* The first position from which no event is lost; or no command, if `commands` is set. */
log_position history_oldest(const struct history *history, bool commands);

/* The position of the newest record. */
log_position history_newest(const struct history *history);

/* The newest command whose records did not fit, and so overwrote each other; 0 = none at the present capacity. */
log_position history_last_overflow(const struct history *history);

/* Find the cursor's next item, and move the cursor past that item.
 * last    no later command is read; the history must have got all records of this command
 * budget  bytes of work, reduced for every record that is looked at
 * Returns 1 and *ret; 0: the cursor is after `last`, or the budget is used up; EGONE. */
int history_next(const struct history *history, struct history_cursor *cursor, log_position last, int64_t *budget,
                 struct history_item *ret);

#endif
