/* SPDX-License-Identifier: Apache-2.0 */
/* managed_internal.h - the data that the files of this directory share. Thread: the state machine thread. */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_MANAGED_INTERNAL_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_MANAGED_INTERNAL_H

#include "base/buffer.h"
#include "lockstep/service.h"
#include "statemachine/host_map.h"
#include "statemachine/runtime/background/background.h"
#include "statemachine/runtime/managed/managed.h"
#include "statemachine/runtime/managed/tables/tables.h"

enum {
    SCRATCH_INLINE_BYTES = 64 << 10,
    MANAGED_ROW_KEY_BYTES_MAX = LOCKSTEP_TIMER_NAME_BYTES_MAX + 10,
    MANAGED_ROW_BYTES_MAX = 2 * LOCKSTEP_WORK_BYTES_MAX + 2048, /* the longest row has a request and an answer */
};
static_assert(MANAGED_ROW_BYTES_MAX + 2048 <= SYSTEM_ROW_BYTES_MAX,
              "any row can become a dead letter, with a name and a reason");

/* The further types of system rows. These numbers are part of a snapshot. */
enum {
    MANAGED_ROW_DUE = 0, /* not a row: an entry in the index of rows by due time */
    MANAGED_ROW_TIMER = SYSTEM_ROW_OWN,
    MANAGED_ROW_ANSWER,       /* a job's answer that waits for free space */
    MANAGED_ROW_EVENTS,       /* a chunk of the events of convert() (MS16) */
    MANAGED_ROW_REWINDS,      /* the only row has a struct rewinds, and the last key that its pass has visited */
    MANAGED_ROW_INDEX,        /* the phase of an index (tables/catalog.c) */
    MANAGED_ROW_ENTRY,        /* not a row: an entry of an index (tables/entries.c) */
    MANAGED_ROW_LAST_ID,      /* the last result of lockstep_new_id(), and its lead over log time (ids.c) */
    MANAGED_ROW_SEARCH,       /* the only row has the struct search of a running search for work that crashes (BG1) */
    MANAGED_ROW_INDEX_REPAIR, /* what is wrong with an index (tables/catalog.c) */
};

/* The `owner` of a job says what the version that added the job would do with its answer. */
enum {
    JOB_UNDECLARED, /* that version has neither on_answer() nor handles() */
    JOB_AWAITED,
    JOB_IGNORED, /* its handles() says that the answer does not matter */
};

/* The keyspaces of the host's map: the author's pairs, the system rows, and notes that the state's hash leaves out. */
enum managed_keyspace { MANAGED_PAIRS = MAP_AUTHOR_KEYSPACE, MANAGED_ROWS, MANAGED_NOTES, MANAGED_KEYSPACES };

/* One run of one of the author's functions, and all that the run has done so far. */
struct managed_call {
    struct lockstep_state interface; /* must be first: the author gets a pointer to this member */
    struct lockstep_map *map;
    const struct map_totals *totals[MANAGED_KEYSPACES];
    bool is_open; /* false: the runtime itself changes the rows, and nothing is undone */
    bool may_change, has_jobs;
    bool is_counted; /* managed_fault() has reported the call to the host; whoever reads this clears it first */
    struct background_state before_jobs; /* if has_jobs: the counters to restore on undo */
    struct lockstep_replies job_events;  /* buffers the events of queues together with the author's */
    struct lockstep_command no_command;
    /* 0; or lockstep's own result, which overrides the author's: a code of enum lockstep_refusal, or
     * LOCKSTEP_ENOMEM. */
    int failure;
    uint64_t scanned_tables; /* a bit for each table of the schema, once this call may meet its own writes there */
    int64_t budget;          /* of this call; or BUDGET_UNLIMITED, also between calls; or BUDGET_OF_QUERY */
    int64_t budget_left;     /* negative once the budget is exceeded */
    int64_t default_budget;  /* of commands, timers and answers */
    uint32_t cpu_limit_ms;   /* 0 = none */
    uint64_t free_steps;     /* that this call's counts have made during a sweep */
    uint64_t progress_left;  /* how many more changes count as progress */
    uint64_t change_count;   /* since the start; a change counts once more for each KiB */
    uint64_t written_bytes;  /* by this call (MS17) */
    size_t pairs_until_poll; /* lockstep_next() finds so many more pairs before it polls the host (H9) */
    const volatile uint8_t *abandoned; /* with BUDGET_OF_QUERY: from the host; may be NULL */
    struct buffer events;
    struct scratch_chunk *scratch_chunks; /* from malloc, the newest first */
    size_t scratch_used_bytes, reply_bytes;
    _Alignas(max_align_t) uint8_t scratch[SCRATCH_INLINE_BYTES];
    char reply[LOCKSTEP_REPLY_BYTES_MAX];
};

struct managed {
    const struct lockstep_managed *definition;
    int (*catch_exceptions)(struct lockstep_state *state, int (*function)(void *argument), void *argument);
    uint64_t quota_bytes;           /* replicated, like the map. 0 = no operator has set a quota */
    struct background_state counts; /* replicated */

    /* The current command. */
    const struct lockstep_command *command;
    uint64_t tick_first_change;    /* call.change_count when the tick began */
    uint64_t tick_accesses;        /* of the timers and answers of this tick */
    uint32_t work_before_backfill; /* in this tick, until the timer of a backfill is next */

    bool has_deferred_events; /* there are rows of the type MANAGED_ROW_EVENTS */
    struct rewinds rewinds;   /* as in the row MANAGED_ROW_REWINDS */
    bool is_in_rewind_step, is_converting;
    struct table_engine tables;

    /* These only decide what the operator sees. */
    struct application *report; /* during the author's report(); otherwise NULL */
    uint64_t refused_bytes;     /* the growth that the quota last rejected; 0 = a later command did grow the state */
    uint64_t delayed_bytes;     /* the same for timers and answers */

    /* The rest is large, so open does not zero all of it. The members of struct background are members of this
     * struct, too. */
    union {
        struct background background;
        struct background;
    };
    char loaded[SYSTEM_ROW_BYTES_MAX], written[SYSTEM_ROW_BYTES_MAX]; /* a row's record; the text of a delivery */
    uint8_t row_value[sizeof(uint64_t) + SYSTEM_ROW_BYTES_MAX];       /* of the row that is being stored */
    struct managed_call call;
};

static inline struct managed *managed_of(const struct background *b)
{
    return (struct managed *)((uintptr_t)b - offsetof(struct managed, background));
}

static inline struct managed *managed_of_state(struct lockstep_state *state)
{
    return (struct managed *)((uintptr_t)state - offsetof(struct managed, call));
}

static inline struct lockstep_bytes bytes_of_slice(struct slice word)
{
    return (struct lockstep_bytes){word.data, word.size};
}

/* The time of a call that is not in the log: that of the last command, or else of the bootstrap. The latter stays out of
 * managed->time_ns, where a first command with a slightly earlier time would look like a rewind. */
static inline uint64_t managed_now_ns(const struct managed *managed)
{
    const struct lockstep_host *host = managed->call.interface.host;
    if (managed->time_ns != 0 || !LOCKSTEP_HAS(host, bootstrap_ns)) return managed->time_ns;

    return host->bootstrap_ns(host->context);
}

/* --- call.c --- */

void managed_call_open(struct managed_call *call, const struct lockstep_host *host);
void managed_call_close(struct managed_call *call);

/* Begin a call, and return the argument for the author's function. command: NULL = there is none. */
struct lockstep_state *managed_call_begin(struct managed_call *call, const struct lockstep_command *command,
                                          bool may_change);

/* The same for a read-only call that answers a client. The host may interrupt it (H9). */
struct lockstep_state *managed_call_begin_query(struct managed_call *call, const struct lockstep_command *asker);

/* Whether the call may change the state. If not, reject it, and name the function of state.h that it has called. */
bool managed_call_allows_change(struct managed_call *call, const char *function);

/* Keep or undo the changes (MS2). The reply stays in the call.
 * returned  the result of the author's function
 * events    takes the events if the changes are kept; NULL = drop them
 * Returns 0, the code of a rejection, or a negative number for a fault. After a fault the state must not be used any
 * more. */
int managed_call_end(struct managed_call *call, int returned, struct lockstep_replies *events);

/* Change the map, without a check of sizes. A lack of memory sets call->failure. */
void managed_call_put(struct managed_call *call, enum managed_keyspace keyspace, struct lockstep_bytes key,
                      struct lockstep_bytes value);
bool managed_call_remove(struct managed_call *call, enum managed_keyspace keyspace, struct lockstep_bytes key);

/* lockstep_next() in any keyspace. */
bool managed_call_next(struct managed_call *call, enum managed_keyspace keyspace, struct lockstep_range *range);

/* Append bytes from the `events` of an earlier call. A lack of memory sets call->failure. */
void managed_call_add_events(struct managed_call *call, struct slice bytes);

/* Tells the node's watchdog that the call is not hung. */
void managed_call_progresses(const struct managed_call *call);

/* --- failure.c --- */

/* Let the call fail with this code and reply, unless it has failed already. */
__attribute__((format(printf, 3, 4))) void managed_call_refuse(struct managed_call *call, int code, const char *format,
                                                               ...);

/* The same for a lack of memory, which overrides an earlier rejection. */
void managed_call_fail_no_memory(struct managed_call *call);

/* --- budget.c --- */

static constexpr int64_t BUDGET_UNLIMITED = INT64_MAX;
static constexpr int64_t BUDGET_OF_QUERY = 0;

/* For struct lockstep_machine. */
uint32_t managed_cpu_limit_ms(const struct lockstep_managed *definition);
void managed_budget_open(struct managed_call *call, const struct lockstep_managed *definition);

/* Implements lockstep_allow(). */
void managed_allow(struct lockstep_state *state, uint64_t budget);

/* Count CPU time anew, up to this limit, until the current command or query ends. 0 = no limit. */
void managed_limit_cpu(const struct managed_call *call, uint32_t ms);

/* Let enough of the call's changes count as progress to rewrite the whole map. */
void managed_budget_allow_progress(struct managed_call *call);

void managed_budget_begin_query(struct managed_call *call);

/* The open call ends with less than half of its budget left. */
void managed_budget_end_costly(struct managed_call *call);

/* The part of managed_budget_spend() for a call that has nothing left. */
bool managed_budget_overrun(struct managed_call *call);

static inline void managed_budget_set(struct managed_call *call, int64_t budget)
{
    call->budget = call->budget_left = budget;
}

/* The cost of the open call so far. */
static inline uint64_t managed_budget_used(const struct managed_call *call)
{
    return (uint64_t)call->budget - (uint64_t)call->budget_left;
}

static inline bool managed_budget_is_exceeded(const struct managed_call *call)
{
    return call->budget_left < 0 && call->budget != BUDGET_OF_QUERY;
}

/* Charge one access, and reject the call if that exceeds its budget (MS18). Returns false if the call has gone on for
 * so long after that, that a lookup must fail to end its loop. */
static inline bool managed_budget_spend(struct managed_call *call, size_t value_bytes)
{
    call->budget_left -= (int64_t)(1 + value_bytes / 1024);
    return __builtin_expect(call->budget_left >= 0, true) || managed_budget_overrun(call);
}

/* --- exceptions.c --- */

/* Implements lockstep_fault(). */
int managed_fault(struct lockstep_state *state, struct lockstep_bytes why);

/* Return function(argument), which runs the author's code in the open call; or the code for its C++ exception. */
static inline int managed_run_author(struct managed *managed, int (*function)(void *argument), void *argument)
{
    if (managed->catch_exceptions == NULL) return function(argument);
    return managed->catch_exceptions(&managed->call.interface, function, argument);
}

/* --- ids.c --- */

/* Implements lockstep_new_id(). */
uint64_t managed_new_id(struct lockstep_state *state);
/* Log time has been rewound to time_ns. */
void managed_ids_rewind(struct managed *managed, uint64_t time_ns);

/* --- rows.c --- */

struct due_row {
    uint64_t due_ns; /* NEVER = no row has a timer */
    uint8_t type;
    struct slice key; /* valid until the next change */
};

/* Members of struct background_hooks. */
bool managed_rows_find(const struct background *b, uint8_t type, struct slice key, struct system_row *ret);
void managed_rows_write(struct background *b, uint8_t type, struct slice key, struct slice head, struct slice text,
                        uint64_t due_ns);
void managed_rows_remove(struct background *b, uint8_t type, struct slice key);

/* The row in a value of MANAGED_ROWS. false = the value is absent, or is no row. */
bool managed_row_read(struct lockstep_bytes value, struct system_row *ret);

uint64_t managed_rows_count(const struct managed *managed, uint8_t type);
struct due_row managed_rows_earliest(const struct managed *managed);

/* Advance *key to the next row of a type, or return false. Begin with an empty key. The key is copied to `buffer`. */
bool managed_rows_next(const struct managed *managed, uint8_t type, char buffer[MANAGED_ROW_KEY_BYTES_MAX],
                       struct slice *key);

/* Adjust the next rows for the oldest of managed->rewinds, and store what remains to be done. */
void managed_rewind_step(struct managed *managed);

/* Read managed->rewinds from a restored map. */
void managed_rewind_restore(struct managed *managed);

/* --- quota.c: usage and quota --- */

/* The cause of growth: a client's command, or a timer or job that the state machine has already accepted. */
enum managed_growth { GROWTH_OF_COMMAND, GROWTH_OF_PROMISED_WORK };

uint64_t managed_usage_bytes(const struct managed *managed);
uint64_t managed_quota_bytes(const struct managed *managed);

/* Whether the timer or answer that the quota last delayed would still not fit. Only for the operator. */
bool managed_work_needs_space(const struct managed *managed);

/* Reject the open call if the usage has risen from `before_bytes` to more than such growth may reach. */
void managed_check_quota(struct managed *managed, uint64_t before_bytes, enum managed_growth growth);

/* --- delivery.c. After a fault of the author's function, call.failure is negative. --- */

extern const struct background_hooks managed_hooks;
void managed_tick(struct managed *managed, bool follows_skip);
void managed_search_restore(struct managed *managed); /* read counts.search from a restored map */
int32_t managed_finish_job(struct managed *managed, const struct pb_finish_request *answer);
int32_t managed_resend_dead_letter(struct managed *managed, uint64_t id);

/* Whether this version has a handler for the work with this name. */
bool managed_handles(const struct managed *managed, enum lockstep_work work, struct slice name);

/* Look for pending work that this version cannot handle. Returns 0, or a code with the reason in `why`.
 * O(timers + jobs). */
int32_t managed_check_pending_work(struct managed *managed);

/* --- migration.c. A lack of memory sets call.failure. --- */

/* Store the events of the open call in the state (MS16). */
void managed_events_defer(struct managed *managed);

/* Publish those events as a part of the current command, and remove them. No call may be open. */
void managed_events_release(struct managed *managed);

/* Members of struct lockstep_runtime. */
int managed_check_rows(void *machine, struct runtime_check *ret);
struct unreadable_rows managed_describe_unreadable_rows(void *machine);

/* --- operator.c: the methods of workers and operators (MS8) --- */

/* Serve the request of a method, outside a call. The reply is the response, or an Error. Returns 0, or the code of
 * the rejection. */
int32_t managed_operate(struct managed *managed, uint32_t kind, bool is_query, struct slice request);
void managed_report(void *machine, struct application *ret);

/* --- tables.c and row_json.c: the tables that the author describes --- */

/* Add the response to the empty reply, and return 0; or return a code with the reason in `why`. */
int32_t managed_list_tables(struct managed *managed);
int32_t managed_list_rows(struct managed *managed, const struct pb_list_rows_request *request);

/* Get the JSON of the row TABLE/ID, or the reason why it cannot be shown. This uses the reply, which must be empty.
 * Returns false if there is no such table or row. */
bool managed_find_row(struct managed *managed, struct slice address, struct lockstep_bytes *ret_text);

/* Append a JSON object without its whitespace. Returns false if the text is anything else. */
bool managed_row_json_rewrite(struct slice text, struct buffer *to);

/* --- snapshot.c: a checksum, and members of struct lockstep_machine --- */

/* What the last 8 bytes of a snapshot's head must be. */
uint64_t managed_head_checksum(const void *head);
int managed_snapshot_begin(void *machine, void **ret_snapshot);
int managed_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer);
void managed_snapshot_end(void *machine, void *snapshot);
int managed_restore(void *machine, struct lockstep_reader *reader);

/* --- prefetch.c --- */

/* A smaller map stays in the CPU cache, where prefetching would only repeat each search. */
enum { MANAGED_CACHED_PAIRS_MAX = 1 << 15 };

/* Implements lockstep_prefetch_keys(). */
void managed_prefetch_keys(struct lockstep_state *state, const struct lockstep_bytes *keys, size_t count);

struct prefetch_batch {
    struct lockstep_batch interface; /* must be first */
    struct lockstep_batch *inner;
    const struct managed *managed;
    size_t announced_count; /* of the commands after the current one */
};

/* A batch with the same commands, which prefetches their keys if the author names them. Lives as long as `wrapper`. */
struct lockstep_batch *managed_prefetch_wrap(const struct managed *managed, struct lockstep_batch *batch,
                                             struct prefetch_batch *wrapper);

#endif
