/* SPDX-License-Identifier: Apache-2.0 */
/* profile.h - the calls of a state machine by method, on their way through the channel to the node.
 * None of this is replicated state: each process of the state machine begins with an empty table. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_CHANNEL_PROFILE_H
#define LOCKSTEP_STATEMACHINE_RUNNER_CHANNEL_PROFILE_H

#include <stdatomic.h>

#include "base/ids.h"
#include "lockstep/service.h"
#include "storage/configuration.h" /* BACKTRACE_CALLS_MAX */

enum {
    PROFILE_METHODS_MAX = 256,
    PROFILE_TEXT_BYTES_MAX = 2048, /* of a fault, with the final 0 */
    PROFILE_SLOW_NS = 50000000,
};

/* What has caused a call. Everything that a tick does counts as a timer. */
enum profile_kind { PROFILE_COMMAND, PROFILE_QUERY, PROFILE_TIMER, PROFILE_KINDS };
extern const char *const profile_kind_names[PROFILE_KINDS];

enum profile_outcome { PROFILE_OK, PROFILE_REJECTED, PROFILE_FAULTED, PROFILE_OUTCOMES };
extern const char *const profile_outcome_names[PROFILE_OUTCOMES];

struct profile_key {
    uint8_t kind; /* enum profile_kind */
    char name[LOCKSTEP_METHOD_PATH_BYTES_MAX + 1];
};

/* Every table begins with these rows. Add a kind to find the row for calls without a name, or for those whose name is
 * invalid or does not fit into the table. */
enum { PROFILE_ROW_UNNAMED = 0, PROFILE_ROW_OTHER = PROFILE_KINDS, PROFILE_FIXED_ROWS = 2 * PROFILE_KINDS };
extern const struct profile_key profile_fixed_keys[PROFILE_FIXED_ROWS];

/* Rows are only added, and a row's key never changes. */
struct profile_table {
    _Atomic uint32_t count;
    _Atomic uint32_t running; /* the row of the current call, for the report of a crash; 0 = it has no name */
    struct profile_row {
        _Atomic uint64_t calls[PROFILE_OUTCOMES], spent_ns;
        _Atomic uint64_t longest_ns;          /* of a call, or of calls that were timed together */
        _Atomic uint64_t costly_calls;        /* that have used more than half of their budget */
        _Atomic uint64_t budget_used, budget; /* of the latest one */
        struct profile_key key;
    } rows[PROFILE_METHODS_MAX];
};

/* The head of a RECORD_FAULTED_CALL or a RECORD_SLOW_CALL. */
struct profile_record {
    uint64_t row;
    /* The command; for a query or a rehearsal, the last command before it. The two differ if commands were timed together. */
    log_position position, last_position;
    raft_index index;                        /* of the command's log entry; 0 = a query or a crash */
    uint64_t time_ns;                        /* the command's log time; 0 = a query */
    uint64_t spent_ns;                       /* only of a slow call */
    uint64_t is_rehearsal;                   /* not 0: the command has run only in a reader */
    uint32_t backtrace[BACKTRACE_CALLS_MAX]; /* of an exception or a reader's crash: the offsets of struct backtrace */
};

/* Whether the kind is in range, and the name is terminated and needs no escaping. Any thread. */
bool profile_key_is_valid(const struct profile_key *key);

#endif
