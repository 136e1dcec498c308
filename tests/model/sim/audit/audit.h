/* SPDX-License-Identifier: Apache-2.0 */
/* audit.h - checks three state machines through their queries: the locks and the indexes (tests/model/sim/machines/),
 * and the accounts (extensions/entities/tests/model/sim/accounts.c). All files of this directory share this header.
 * The simulator calls them only through the table in main.c; kit/sim/hooks.h has the contracts. Thread: one. */
#ifndef LOCKSTEP_TESTS_MODEL_SIM_AUDIT_AUDIT_H
#define LOCKSTEP_TESTS_MODEL_SIM_AUDIT_AUDIT_H

#include "proto/api/methods.h"
#include "kit/sim/inspection.h"
#include "kit/sim/world.h"

#define AUDIT_ACCOUNTS "sim-accounts"
#define AUDIT_LOCKS    "sim-locks"
#define AUDIT_INDEXES  "sim-indexes"
#define AUDIT_QUEUE    "statements"
/* The last command of a run. No other command sets this quota. */
#define AUDIT_LAST_LINE       "! .limits {\"quota\":999999999,\"turns\":10000}"
#define AUDIT_LOCKS_LAST_LINE "! .limits {\"quota\":999999999}"
enum { AUDIT_QUOTA_LAST = 999999999 };

/* The cases that the summary counts, after those of enum count. */
enum audit_count {
    /* Only for the accounts. */
    COUNT_WAITED = COUNTS,
    COUNT_CONVERTED_WAITING,
    COUNT_PASSED_QUOTA,
    COUNT_HELD_TICKS,
    COUNT_FAILED_JOBS,
    COUNT_BEYOND_TOTAL,
    COUNT_LATE,
    COUNT_UNREADABLE,
    COUNT_SENT_AGAIN,
    COUNT_DROPPED,
    COUNT_INDEXED_ROWS,
    COUNT_DURING_BACKFILL,
    /* Only in the seeds with transfers. */
    COUNT_REPLIES_AT_ONCE,
    COUNT_REPLIES_LATER,
    COUNT_REPLIES_BY_JOBS,
    COUNT_REPLIES_TIMED_OUT,
    COUNT_REPLIES_ENDED,
    COUNT_REPLIES_LATE,
    COUNT_RESULTS_FETCHED,
    COUNT_CONVERTED_PENDING,
    /* Only for tests/model/sim/machines/locks.c. */
    COUNT_FIRED,
    COUNT_ANSWERED,
    COUNT_ANSWERED_AGAIN,
    COUNT_RENEWED,
    COUNT_GIVEN_UP,
    COUNT_JOBS_LEFT_FAILED,
    COUNT_ANSWERS_WAITED,
    COUNT_REFUSED,
    COUNT_BLAMED,
    COUNT_RESENT,
    /* Only for tests/model/sim/machines/indexes.c. */
    COUNT_BESIDE_BUILDS,
    COUNT_BESIDE_UNREADABLE,
    COUNT_BESIDE_DUPLICATES,
    COUNT_DUPLICATES_REJECTED,
    COUNT_NOT_YET,
    COUNT_CONVERTED_SEARCHES,
    AUDIT_COUNTS_END,
};
static_assert((int)AUDIT_COUNTS_END <= COUNTS_WITH_HOOKS, "world.counts must have an element for each count");

/* For one run. */
struct audit_run {
    bool has_accounts, has_locks;
    bool is_drained;   /* the limits were lifted, and then no message, reply or timer was left waiting */
    bool is_searching; /* the indexes have had work due ever since a tick was skipped (BG1) */
    struct {
        uint64_t asked_ns, log_ns; /* when the query with the tag SIM_PROBE was sent, and the leader's log time then */
    } probe;
    struct transfers {
        struct transfer *list; /* by rising numbers of their replies */
        struct awaited *awaited;
        struct teller_turn *turns; /* by rising positions */
        size_t count, awaited_count, turn_count;
    } transfers;
};

/* For one process of a state machine. */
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

/* --- the hooks --- */

/* audit.c */
struct audit *audit_open(const struct inspection *process);
void audit_close(struct audit *audit);
const struct lockstep_command *audit_begin(struct audit *audit, const struct lockstep_command *command, bool counts,
                                           int64_t *dropped_cents);
void audit_event(struct audit *audit, struct lockstep_payload name, struct lockstep_payload content);
bool audit_answered(struct audit *audit, int32_t code, const void *bytes, size_t count);
bool audit_end(struct audit *audit);
void audit_state(const struct audit *audit, log_position position, int64_t dropped_cents, bool is_converted);
bool audit_forces_upgrade(const struct audit *audit);

/* counts.c */
void audit_print_counts(const char *machine, const _Atomic uint64_t *counts);
bool audit_is_untested(const char *machine, const _Atomic uint64_t *counts, uint64_t seeds, bool has_second);

/* lines.c */
extern const char *const accounts_commands[], *const accounts_transfers[], *const accounts_queries[];
extern const char *const locks_commands[], *const locks_queries[];
extern const char *const indexes_commands[], *const indexes_queries[];

/* phases.c */
/* For the indexes: upgrade often, and keep the clients busy enough to meet the builds. */
void plan_meet_builds(struct sim_plan *plan);
uint64_t audit_lag_think_ns(const struct world *world);
void audit_run_phases(struct world *world);

/* transfers.c */
void transfers_close(struct world *world);
void transfers_forget_from(struct world *world, log_position position); /* as checks_forget_from() */
/* A client was told to send this query. Any client may do so, because all have the same name. */
void transfers_await(struct world *world, const char *query);
/* Now and then, make the operation such a query. Allocates its payload. */
bool transfers_make_query(struct world *world, struct workload_operation *ret);
void transfers_answered(struct world *world, uint64_t number, int32_t code, const char *text);

/* query_time.c */
/* Send a query to some member of a healthy cluster, and check the time that it sees (A40). */
void query_time_probe(struct world *world);
void query_time_check(struct member *m, uint64_t seen_ns);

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
