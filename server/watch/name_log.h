/* SPDX-License-Identifier: Apache-2.0 */
/* name_log.h - the names of the newest events, without their contents. A typical name takes about 7 bytes, so this log
 * reaches much further back than the history. It can prove that a watcher with an old bookmark has missed nothing.
 * Thread: the node's loop. */
#ifndef LOCKSTEP_SERVER_WATCH_NAME_LOG_H
#define LOCKSTEP_SERVER_WATCH_NAME_LOG_H

#include "server/watch/history.h"

struct name_log;

/* An overlong name from a faulty state machine is truncated to a length that no watcher can request. */
enum { NAME_LOG_NAME_BYTES_MAX = LOCKSTEP_EVENT_NAME_BYTES_MAX + 1 };

/* A reader, and the name that it has read last. Invalid after name_log_rewind(). */
struct name_cursor {
    uint64_t page;
    uint32_t offset, name_bytes;
    struct event_place place;
    uint8_t name[NAME_LOG_NAME_BYTES_MAX];
};

/* capacity: at least 16 KiB. The memory is touched as it fills. NULL = out of memory. */
struct name_log *name_log_open(uint64_t capacity);
void name_log_close(struct name_log *log); /* takes NULL */

/* Append a name. Positions must not decrease. */
void name_log_add(struct name_log *log, struct event_place place, struct lockstep_payload name);

/* Forget the names of this command and of all later commands. With `after_gap`, forget all names. */
void name_log_rewind(struct name_log *log, log_position position, bool after_gap);

/* No name is lost from this place on. */
struct event_place name_log_oldest(const struct name_log *log);

/* Set the cursor to a name at or before this place, or else to the oldest name. */
void name_log_seek(const struct name_log *log, struct event_place place, struct name_cursor *ret);

/* Read the next name into the cursor. Returns 1; 0: there is none; EGONE: it was overwritten. */
int name_log_next(const struct name_log *log, struct name_cursor *cursor);

#endif
