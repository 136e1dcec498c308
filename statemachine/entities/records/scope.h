/* SPDX-License-Identifier: Apache-2.0 */
/* scope.h - what the API server knows about the texts of entities, whichever runtime the machine's file has. */
#ifndef LOCKSTEP_STATEMACHINE_ENTITIES_RECORDS_SCOPE_H
#define LOCKSTEP_STATEMACHINE_ENTITIES_RECORDS_SCOPE_H

#include "statemachine/entities/records/record.h"

/* Y29: the part of the state that a request touches, for permissions that are limited to a type or a queue. */
struct entities_scope {
    enum entities_reach {
        REACH_ALL, /* more than one type or queue; also a text that cannot be read */
        REACH_NOTHING,
        REACH_TYPE,
        REACH_QUEUE,
        REACH_OWN_JOB, /* a job of the queue that the client has taken (Y30) */
    } reach;
    char name[LOCKSTEP_WORD_BYTES]; /* of the type or the queue, which need not exist */
};
/* These functions read at most two words, and need no machine. Any thread. */
struct entities_scope entities_command_scope(const uint8_t *text, size_t bytes);
struct entities_scope entities_query_scope(const uint8_t *text, size_t bytes);
/* The scope of all events whose names have this prefix. exact  the prefix is the whole name */
struct entities_scope entities_events_scope(const uint8_t *prefix, size_t bytes, bool exact);

/* SH11: after .list and this mark, which no JSON has, comes the page that other shards have gathered. A client that cannot carry
 * such a page sends GATHER_NOTHING. */
#define GATHER_MARK    '\x1e'
#define GATHER_NOTHING "none"

#endif
