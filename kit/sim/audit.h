/* SPDX-License-Identifier: Apache-2.0 */
/* audit.h - checks three state machines through their queries: the locks and the indexes (tests/model/sim/machines/),
 * and the accounts (extensions/entities/tests/model/sim/accounts.c). Does nothing for other state machines.
 * The witness calls these functions between commands, when the state machine's state is complete. */
#ifndef LOCKSTEP_KIT_SIM_AUDIT_H
#define LOCKSTEP_KIT_SIM_AUDIT_H

#include "proto/api/methods.h"
#include "kit/sim/world.h"

#define AUDIT_ACCOUNTS "sim-accounts"
#define AUDIT_LOCKS    "sim-locks"
#define AUDIT_INDEXES  "sim-indexes"
#define AUDIT_QUEUE    "statements"
/* The last command of a run. No other command sets this quota. */
#define AUDIT_LAST_LINE       "! .limits {\"quota\":999999999,\"turns\":10000}"
#define AUDIT_LOCKS_LAST_LINE "! .limits {\"quota\":999999999}"
enum { AUDIT_QUOTA_LAST = 999999999 };

/* For one machine. The witness sets the first three members, and zeroes the others. */
struct audit {
    struct member *m;
    const struct lockstep_machine *table;
    void *machine;
    uint64_t tick_ns; /* of the last tick that had to run all timers; 0 = none */

    /* Only for the indexes. */
    unsigned idle_ticks; /* in a row, in which no build has advanced */
    bool has_bad_rows;   /* after the last command; see table_checks_state() */

    /* The command under way. */
    struct audit_command {
        bool is_open, is_first; /* is_first: no other replica has applied the command */
        enum audit_kind { AUDIT_TICK, AUDIT_MESSAGE, AUDIT_CONFIGURE, AUDIT_ANSWER, AUDIT_AGAIN, AUDIT_OTHER } kind;
        uint32_t method; /* enum pb_kind */
        log_position position;
        uint64_t time_ns;
        int32_t code;
        char text[128], reply[128]; /* the beginnings of a message's fields, and of the reply in the notation */
        unsigned events;
        unsigned replies, late_replies; /* that tellers have given; that have become dead letters */
        struct pb_usage usage;          /* before the command */
        struct lockstep_hash hash;
        bool has_backfill; /* before the command */
        uint64_t progress; /* of the builds of the indexes, before the command */
    } command;
    struct lockstep_command marked;
};

/* Whether a backfill of this type, or with NULL of any, is unfinished. */
bool audit_has_backfill(const struct audit *audit, const char *type);

/* The state machine gets this command next. Returns the money that the command deletes at an operator's request. A
 * timer or a job of the locks counts as a cent.
 * counts  the state machine must agree with the truth */
int64_t audit_begin(struct audit *audit, const struct lockstep_command *command, bool counts);
/* The command as the state machine must get it, after audit_begin(): resumed_ns is odd if and only if a dead letter
 * is sent again.
 * The term is 0 if a timer may crash in this tick. A replay may lack that mark, so no state may depend on its
 * field. */
const struct lockstep_command *audit_mark(struct audit *audit, const struct lockstep_command *command);
void audit_event(struct audit *audit, struct lockstep_payload name, struct lockstep_payload content);
void audit_answered(struct audit *audit, int32_t code, const void *bytes, size_t count);
/* The command is applied. */
void audit_end(struct audit *audit);
/* Look at the whole state. dropped_cents: the sum of audit_begin() over all commands. is_converted: by an upgrade,
 * just now. */
void audit_state(const struct audit *audit, log_position position, int64_t dropped_cents, bool is_converted);

/* Whether the entities' kept replies may use over an eighth of the quota. Only then do shares limit new keys. */
bool audit_may_limit_keys(const struct audit *audit);

/* Whether a dry run must reject the state, although the simulation needs the upgrade. */
bool audit_forces_upgrade(const struct audit *audit);

/* --- for transfers.c, lists.c, notes.c and table_checks.c --- */

/* Tolerates no rejection. `request` and `ret` are the structs of the method's messages. The response is valid until
 * the next query. */
void audit_call(const struct audit *audit, enum pb_kind kind, const void *request, void *ret);
struct pb_usage audit_read_usage(const struct audit *audit);
/* Whether the command under way has changed the state, or has had an event. */
bool audit_has_effect(const struct audit *audit);

/* Ask the state machine under the clients' name, in the notation. The reply is valid until the next query.
 * audit_ask() tolerates no rejection. */
char *audit_query(const struct audit *audit, const char *query, int32_t *ret_code);
char *audit_ask(const struct audit *audit, const char *query);
/* The number after the label; 0 if the line has no such label. */
int64_t audit_number_after(const char *line, const char *label);
bool audit_has_start(const char *text, const char *start);

/* Both only for the first replica that applies a command.
 * pending  the state machine's count of pending replies after the command
 * due_ns   no pending reply may have an earlier deadline */
void transfers_event(struct audit *audit, const char *name, const char *line);
void transfers_end(const struct audit *audit, int64_t pending, uint64_t due_ns);

void lists_check(const struct audit *audit, log_position position);

/* For the locks, in place of the checks of the accounts. Only the first replica that applies a command reports its
 * events. */
void notes_check(const struct audit *audit, int64_t dropped_count);
void notes_event(const struct audit *audit, const char *name, const char *line);
void notes_end(struct audit *audit, const struct pb_usage *after);

/* For the indexes, in place of the checks of the accounts. */
void table_checks_begin(struct audit *audit);
void table_checks_end(struct audit *audit);
/* Check the state. Returns whether it has an unreadable row or an old duplicate, which the runtime's own checks
 * reject. */
bool table_checks_state(const struct audit *audit);

#endif
