/* SPDX-License-Identifier: Apache-2.0 */
/* state.h - the plugin interface for managed state machines: you write apply(), and lockstep keeps the data. C11 and
 * C++20; state.hpp is more convenient in C++.
 *
 * The state is an ordered map from keys to values, with timers and jobs. lockstep hashes the state, snapshots and
 * restores it, limits its size, and hands it to the next version. docs/managed-machine.md is the guide.
 * That runtime is linked into the plugin, so upgrading lockstep never changes a plugin's behaviour:
 *     lockstep machine build bank.c
 *
 * A call is one run of a function in struct lockstep_managed. A call reads its own writes. Its changes, timers, jobs
 * and events take effect together if it returns 0. If it returns a code of 1 to 999, they are undone, and the client
 * gets the code. The same holds for LOCKSTEP_MALFORMED, LOCKSTEP_FAULTED and LOCKSTEP_NOT_YET. Any other number is a
 * fault (see "Faults" in machine.h); a query with a fault is rejected with LOCKSTEP_FAULTED. A C++ exception that
 * leaves a call is passed to lockstep_fault(), unless memory has run out.
 *
 * The functions of this header copy their arguments. The bytes that they return are read-only, have no alignment (read
 * numbers with memcpy), and stay valid until the call returns, even if their key is overwritten or deleted meanwhile.
 * So do the arguments of a call. Never keep a pointer for a later call; `lockstep machine test` detects its use.
 *
 * No function here returns an error. An operation that exceeds a limit, or a change in a query, does nothing, and
 * lockstep then rejects the call with a code of enum lockstep_refusal (errors.h), whatever the call returns. If memory
 * runs out, the replica restarts. In both cases every lockstep_next() of the call returns false from then on.
 *
 * A call has a budget of accesses to the state, and a limit of CPU time; see lockstep_allow().
 *
 * lockstep may interrupt a long query, drop its result, and run it again in another process. A loop over a range then
 * ends early; see lockstep_should_return().
 *
 * A call must depend only on its arguments and the map: no static variables, clock, random numbers or files (see
 * "Determinism" in machine.h). Calls run one at a time, on a single thread. Structs with a `size` grow only at their
 * end. */
#ifndef LOCKSTEP_STATE_H
#define LOCKSTEP_STATE_H

#include <stdarg.h>
#include <stdbool.h>
#include <string.h>

#include "lockstep/errors.h"
#include "lockstep/machine.h"

#ifdef __cplusplus
extern "C" {
#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wshadow" /* as with stat(), a function may have the name of a struct */
#endif

/* The time of a timer that never fires. */
#define LOCKSTEP_NEVER UINT64_MAX

/* For lockstep_table(): the number of rows is unknown, because counting them would take a scan. */
#define LOCKSTEP_UNCOUNTED UINT64_MAX

/* The default limits of a call; see lockstep_allow(). */
#define LOCKSTEP_BUDGET_DEFAULT       100000
#define LOCKSTEP_CPU_LIMIT_MS_DEFAULT 2000

/* The most keys that are prefetched together. */
#define LOCKSTEP_PREFETCH_KEYS_MAX 16

enum {
    LOCKSTEP_STATE_KEY_BYTES_MAX = 4096, /* a key has at least 1 byte */
    LOCKSTEP_STATE_VALUE_BYTES_MAX = 2 << 20,
    LOCKSTEP_TIMER_NAME_BYTES_MAX = 1024, /* a name has at least 1 byte */
    LOCKSTEP_WORK_BYTES_MAX = 64 << 10,   /* of a timer, of a job's request, and of a worker's answer */
    LOCKSTEP_STATE_OVERHEAD_BYTES = 64    /* what each pair adds to the quota usage besides its key and value */
};

struct lockstep_bytes {
    const void *at; /* may be NULL if count is 0 */
    size_t count;
};

/* The keys that begin with `prefix` and lie in from <= key < to. An empty member sets no limit, so {0} is the whole
 * map. Keys are ordered as by memcmp, and a key comes before the longer keys that begin with it. */
struct lockstep_range {
    struct lockstep_bytes prefix LOCKSTEP_OPTIONAL, from LOCKSTEP_OPTIONAL, to LOCKSTEP_OPTIONAL;
    bool reverse LOCKSTEP_OPTIONAL; /* go from the last key to the first */
    /* The pair that lockstep_next() has found last. Begin with an empty key, or with the key after which to
     * continue. */
    struct lockstep_bytes key LOCKSTEP_OPTIONAL, value LOCKSTEP_OPTIONAL;
};

/* The same on every replica. */
struct lockstep_usage {
    /* All keys and values, plus LOCKSTEP_STATE_OVERHEAD_BYTES per pair, plus timers, jobs and dead letters. */
    uint64_t bytes;
    uint64_t quota_bytes;
};

/* A job that has ended. Valid until the call returns. */
struct lockstep_job {
    uint32_t size, reserved;
    const char *id, *queue;
    struct lockstep_bytes request; /* the bytes of lockstep_job() */
};

/* The kinds of pending work, for `handles` in struct lockstep_managed. */
enum lockstep_work {
    LOCKSTEP_WORK_TIMER = 1,  /* a timer with this name */
    LOCKSTEP_WORK_JOB = 2,    /* a job in the queue with this name */
    LOCKSTEP_WORK_ANSWER = 3, /* the answer to such a job; false for a queue whose answers do not matter */
};

/* An operator's request, for `tables` in struct lockstep_managed. Valid until the call returns. */
struct lockstep_page {
    uint32_t size;
    bool reverse;                /* list the rows in descending order */
    bool has_more;               /* you may set this after adding a row, to end an expensive page early */
    const char *table;           /* whose rows are wanted; NULL = only the names and sizes of the tables are */
    struct lockstep_bytes id;    /* if not empty, only the row with this id is wanted */
    struct lockstep_bytes after; /* if not empty, continue after this id, whose row may have been deleted */
    /* For lockstep_table() and lockstep_row(). */
    bool (*add_table)(struct lockstep_page *page, const char *name, uint64_t row_count);
    bool (*add_row)(struct lockstep_page *page, struct lockstep_bytes id, struct lockstep_bytes json);
    /* If not empty, only the ids that begin with this are wanted. Set `seeks_prefix` before each call of
     * lockstep_table() for a table that can find them. Any other table rejects such a request. */
    struct lockstep_bytes prefix;
    bool seeks_prefix;
};

/* The position of a dry run's pass over the map, for `check` in struct lockstep_managed. */
struct lockstep_check {
    uint32_t size, reserved;
    /* Empty in the first call. Set it to up to 8 KiB for the next call, such as the last key. Empty ends the pass. */
    struct lockstep_bytes cursor;
    uint64_t done, total; /* rows, for the operator. They start at 0, and keep their values between calls */
    bool is_rollback;     /* the upgrade may be urgent, so reject it only if data would be misread or lost */
};

/* Collects the keys that commands will use, for `prefetch` in struct lockstep_managed. Valid until the call returns. */
struct lockstep_prefetch {
    uint32_t size, reserved;
    /* For lockstep_prefetch_key(). */
    void (*add_key)(struct lockstep_prefetch *prefetch, struct lockstep_bytes key);
};

struct lockstep_state;
struct lockstep_schema; /* lockstep/table.h */
struct lockstep_table_calls;

/* The functions that the inline functions below call. */
struct lockstep_state_calls {
    uint32_t size, reserved;
    bool (*get)(struct lockstep_state *state, struct lockstep_bytes key, struct lockstep_bytes *ret_value);
    void (*put)(struct lockstep_state *state, struct lockstep_bytes key, struct lockstep_bytes value);
    bool (*remove)(struct lockstep_state *state, struct lockstep_bytes key);
    bool (*next)(struct lockstep_state *state, struct lockstep_range *range);
    uint64_t (*count)(struct lockstep_state *state, const struct lockstep_range *range);
    void (*reply)(struct lockstep_state *state, struct lockstep_bytes bytes);
    void (*reject)(struct lockstep_state *state, struct lockstep_bytes why);
    void (*emit)(struct lockstep_state *state, struct lockstep_bytes name, const struct lockstep_bytes *parts,
                 size_t count);
    void *(*scratch)(struct lockstep_state *state, size_t bytes);
    struct lockstep_bytes (*format)(struct lockstep_state *state, const char *format, va_list arguments);
    struct lockstep_usage (*usage)(struct lockstep_state *state);
    void (*timer_set)(struct lockstep_state *state, struct lockstep_bytes name, uint64_t time_ns,
                      struct lockstep_bytes bytes);
    bool (*timer_get)(struct lockstep_state *state, struct lockstep_bytes name, uint64_t *ret_time_ns);
    bool (*timer_cancel)(struct lockstep_state *state, struct lockstep_bytes name);
    const char *(*job)(struct lockstep_state *state, const char *queue, struct lockstep_bytes request);
    void (*report_backfill)(struct lockstep_state *state, const char *name, uint64_t done, uint64_t total,
                            bool is_running);
    int (*fault)(struct lockstep_state *state, struct lockstep_bytes why);
    const struct lockstep_table_calls *tables;
    void (*prefetch)(struct lockstep_state *state, const struct lockstep_bytes *keys, size_t count); /* may be NULL */
    uint64_t (*new_id)(struct lockstep_state *state);
    /* For libraries: tell the author of something that may be a mistake. Only the kit shows the text. */
    void (*advise)(struct lockstep_state *state, const char *text);
    void (*allow)(struct lockstep_state *state, uint64_t budget);
};

/* The first argument of every call; valid until the call returns. */
struct lockstep_state {
    uint32_t size, reserved;
    const struct lockstep_state_calls *calls;
    /* Never NULL. The command, with its time_ns, position and client; a timer has the client "", and an answer has its
     * worker. Timers that fire together share a position, so name rows with lockstep_new_id().
     * Every other call has the time_ns of the newest command, or 0 before the first. For a linearizable query, lockstep
     * normally keeps that time under a second old. A query also has `client`, and in a service `method` and
     * `cluster_id`. */
    const struct lockstep_command *command;
    const struct lockstep_host *host; /* for log() and metric() */
    struct lockstep_call *call;       /* in a query of a service (lockstep/service.h): its step; otherwise NULL */
    bool must_return;                 /* far beyond its budget, or abandoned; see lockstep_allow() */
};

#ifdef __cpp_exceptions
extern "C++" {
namespace lockstep
{
namespace detail
{
inline int catch_exceptions(lockstep_state *state, int (*function)(void *argument), void *argument);
}
} // namespace lockstep
}
#define LOCKSTEP_CATCHER = lockstep::detail::catch_exceptions
#else
#define LOCKSTEP_CATCHER LOCKSTEP_OPTIONAL
#endif

/* A state machine needs apply or a service. All other members may be NULL. */
struct lockstep_managed {
    uint32_t size;
    const char *name, *version; /* as in struct lockstep_machine */

    /* Apply a client's command. If the command makes the state grow beyond its quota, lockstep undoes and rejects
     * it. */
    int (*apply)(struct lockstep_state *state, struct lockstep_bytes command) LOCKSTEP_OPTIONAL;

    /* Answer a query. A query may not change the map, nor emit an event. */
    int (*query)(struct lockstep_state *state, struct lockstep_bytes query) LOCKSTEP_OPTIONAL;

    /* A timer is due, and is removed. If this call rejects or crashes, the timer becomes a dead letter, and the others
     * fire. This call and the next two may take the state up to twice its quota. Beyond that they are undone, and made
     * again later. They can ask for the same by returning LOCKSTEP_PENDING, for example until an index is built. */
    int (*on_timer)(struct lockstep_state *state, struct lockstep_bytes name,
                    struct lockstep_bytes bytes) LOCKSTEP_OPTIONAL;

    /* A worker has done a job, which is removed. Only the first answer counts. If this call rejects, the answer
     * becomes a dead letter. If this function is missing, so does an answer that is not empty, or whose job was added
     * by a version that had this function. After a crash the job stays, and lockstep's own workers send their answer
     * again as a dead letter. */
    int (*on_answer)(struct lockstep_state *state, const struct lockstep_job *job,
                     struct lockstep_bytes answer) LOCKSTEP_OPTIONAL;

    /* A job's last attempt has failed, for this reason. Unless this call returns 0, the job stays for `lockstep jobs
     * --retry`. */
    int (*on_failure)(struct lockstep_state *state, const struct lockstep_job *job,
                      struct lockstep_bytes why) LOCKSTEP_OPTIONAL;

    /* Create the initial state of a new cluster, such as a timer that repeats. The time is that of the bootstrap
     * (host->bootstrap_ns). No quota applies. Events are dropped, unless a table emits its changes. A rejection keeps the
     * state machine from starting. */
    int (*init)(struct lockstep_state *state) LOCKSTEP_OPTIONAL;

    /* Adapt the map of a version with another `version` text. Runs once, at an upgrade or a rollback, before any other
     * call, while commands wait. The time is normally under a second old. No quota applies, and watchers get its events before those of the next command. To
     * reject the upgrade, return lockstep_reject(); the operator sees the reason. Without this function, the map is
     * taken as it is. To find a forgotten `version` text, a dry run may also call it read-only, with this file's own
     * text or an unknown one. It must not change the map for its own text. */
    int (*convert)(struct lockstep_state *state, const char *from_version) LOCKSTEP_OPTIONAL;

    /* The state machine's own gRPC service, in which each method has a handler (lockstep/service.h). */
    const struct lockstep_service *service LOCKSTEP_OPTIONAL;

    /* Check what must be true after every command, such as "all balances add up to zero"; otherwise return
     * lockstep_reject(). The call may only read. Nodes never call it, so it may visit every key. */
    int (*invariant)(struct lockstep_state *state) LOCKSTEP_OPTIONAL;

    /* Set metrics of the state for /metrics, with state->host->metric(). Each node makes this call after its start, and
     * soon after the state has changed. The call may only read, and commands wait meanwhile. */
    void (*report)(struct lockstep_state *state) LOCKSTEP_OPTIONAL;

    /* Whether this version knows a timer or a queue. An upgrade or a rollback to this version is rejected
     * while other work is pending. If the operator forces it, that work becomes dead letters. The result must depend
     * only on the arguments. Without this function, on_timer() and on_answer() are taken to know every name. */
    bool (*handles)(enum lockstep_work work, struct lockstep_bytes name) LOCKSTEP_OPTIONAL;

    /* Set this if no query reads `time_ns`. Queries then never wait for a tick that refreshes the time. */
    bool queries_ignore_time LOCKSTEP_OPTIONAL;

    /* Describe data outside `schema` as tables of JSON rows, for `lockstep list`, `show`, `machine replay --key` and the
     * dashboard. Call lockstep_prefix_table() or lockstep_table() once for each table. The call may only read, and
     * can be interrupted like a query. */
    int (*tables)(struct lockstep_state *state, struct lockstep_page *page) LOCKSTEP_OPTIONAL;

    /* Check that this version can read the next 1,000 or so rows. The dry run of an upgrade without --force
     * repeats this read-only call after convert(), while the old version keeps serving. lockstep_reject() rejects the
     * upgrade, and a reply becomes a warning for the operator. */
    int (*check)(struct lockstep_state *state, struct lockstep_check *check) LOCKSTEP_OPTIONAL;

    /* Set by LOCKSTEP_SQL; leave it NULL. Serves a step of `lockstep import sql`, like a command whose request and
     * reply are the messages of lockstep.v1.State/ImportSql. */
    int (*import_database)(struct lockstep_state *state, struct lockstep_bytes request) LOCKSTEP_OPTIONAL;

    /* Name the keys that apply() will probably use for this command, in that order, with lockstep_prefetch_key(). In a
     * large state, lockstep then loads the keys of several commands into the CPU cache together. This only affects
     * speed. Each replica calls it for other commands, and also for invalid ones, so it must accept any bytes, and must
     * have no other effect. */
    void (*prefetch)(struct lockstep_prefetch *prefetch, struct lockstep_bytes command) LOCKSTEP_OPTIONAL;

    /* Set automatically in C++. lockstep makes each call through this function, which returns function(argument), or
     * else the code for the exception that it has caught. */
    int (*catch_exceptions)(struct lockstep_state *state, int (*function)(void *argument),
                            void *argument) LOCKSTEP_CATCHER;

    /* The tables whose indexes lockstep maintains, and whose rows the tools show (lockstep/table.h). */
    const struct lockstep_schema *schema LOCKSTEP_OPTIONAL;

    /* The budget of each command, timer and answer; see lockstep_allow(). 0 = LOCKSTEP_BUDGET_DEFAULT. A larger budget
     * raises the CPU limit of all calls in proportion, so UINT64_MAX removes both limits. */
    uint64_t budget LOCKSTEP_OPTIONAL;
};
#undef LOCKSTEP_CATCHER

/* Export the state machine, outside any namespace: LOCKSTEP_MANAGED("bank", "1", .apply = bank_apply, .query =
 * bank_query); */
#define LOCKSTEP_MANAGED(its_name, its_version, ...)                                                                   \
    static const struct lockstep_managed lockstep_definition = {                                                       \
        .size = sizeof(struct lockstep_managed), .name = (its_name), .version = (its_version), __VA_ARGS__};           \
    LOCKSTEP_WITH_RUNTIME(lockstep_managed_load, lockstep_definition)

/* --- the map. Each operation takes logarithmic time, whatever the keys are. --- */

/* Look up a key, and return whether it exists. ret_value may be NULL, and is unchanged if the key does not exist. */
static inline bool lockstep_get(struct lockstep_state *state, struct lockstep_bytes key,
                                struct lockstep_bytes *ret_value)
{
    return state->calls->get(state, key, ret_value);
}

/* Insert a key, or replace its value. Both are copied. The key has 1 to LOCKSTEP_STATE_KEY_BYTES_MAX bytes, and the
 * value at most LOCKSTEP_STATE_VALUE_BYTES_MAX. Not allowed in a query. */
static inline void lockstep_put(struct lockstep_state *state, struct lockstep_bytes key, struct lockstep_bytes value)
{
    state->calls->put(state, key, value);
}

/* Delete a key, and return whether it existed. Not allowed in a query. */
static inline bool lockstep_delete(struct lockstep_state *state, struct lockstep_bytes key)
{
    return state->calls->remove(state, key);
}

/* Set range->key and range->value to the next pair of the range, or return false. The search continues after range->key
 * in the map as it is now, so a loop may put and delete, and may end early:
 *     for (struct lockstep_range bids = {.prefix = lockstep_text("bid/")}; lockstep_next(state, &bids);) ...
 * In a query, this also returns false if range->key is set and lockstep_should_return() is true. */
static inline bool lockstep_next(struct lockstep_state *state, struct lockstep_range *range)
{
    return state->calls->next(state, range);
}

/* Return the number of keys that lockstep_next() would still find in the range. No key is visited, so this also gives a
 * rank. */
static inline uint64_t lockstep_count(struct lockstep_state *state, const struct lockstep_range *range)
{
    return state->calls->count(state, range);
}

/* Name the keys that this call will probably get, put or delete next, in that order. In a large state, lockstep loads
 * them into the CPU cache together. This only affects speed, and the keys need not exist. Keys after the first
 * LOCKSTEP_PREFETCH_KEYS_MAX are ignored, so use the keys before you name the next ones. */
static inline void lockstep_prefetch_keys(struct lockstep_state *state, const struct lockstep_bytes *keys, size_t count)
{
    if (LOCKSTEP_HAS(state->calls, prefetch)) state->calls->prefetch(state, keys, count);
}

/* Name a key in `prefetch` of struct lockstep_managed. The key is copied, and need not exist. Keys after a command's
 * first 16 are ignored. */
static inline void lockstep_prefetch_key(struct lockstep_prefetch *prefetch, struct lockstep_bytes key)
{
    prefetch->add_key(prefetch, key);
}

/* Return the size of the state, including this call's changes, and the quota. Use it to free space before lockstep
 * rejects a command. */
static inline struct lockstep_usage lockstep_usage(struct lockstep_state *state)
{
    return state->calls->usage(state);
}

/* Return how much one command, timer or answer may write, because its changes stay in memory until it ends. Keys, new
 * values and events count, plus 128 bytes for each put or deletion. A call that exceeds this is rejected with
 * LOCKSTEP_BAD_SIZE, and its further changes have no effect. The limit is the same on all replicas. */
static inline uint64_t lockstep_write_bytes_max(const struct lockstep_state *state)
{
    const uint64_t bytes = 2 * state->host->first_quota_bytes;
    const uint64_t bytes_min = 32 << 20;
    return bytes > bytes_min ? bytes : bytes_min;
}

/* Raise the budget of this call to at least `budget`, and lift its CPU limit. Call this before the work, with 0 if that is
 * an initialization on first use. All other calls wait meanwhile, so prefer to split large work into batches.
 *
 * Each get, put, deletion, count or step of a scan costs 1, also for an index entry, plus 1 for each KiB that it finds or
 * stores. A command, timer or answer that exceeds its budget is rejected with LOCKSTEP_BAD_SIZE on all replicas. Its
 * scans then end. If it continues for another 10,000, state->must_return is set: lockstep_get() sets the value but
 * returns false, counts are 0, and changes are ignored. C++, Rust and Go then unwind the call.
 *
 * A command, timer or answer that uses LOCKSTEP_CPU_LIMIT_MS_DEFAULT of CPU time counts as a crash. So does a query that
 * uses as much without any access to the state. Queries have no budget, but one that has cost as much, and has outlived
 * its client by the CPU limit, gets state->must_return. Its lookups stay true. Other calls have neither limit. */
static inline void lockstep_allow(struct lockstep_state *state, uint64_t budget)
{
    state->calls->allow(state, budget);
}

/* --- timers and jobs. They count towards the quota, and outlive upgrades. --- */

/* Set a timer: on_timer() receives this name and these bytes once, at this log time or later. A timer of the same name
 * is replaced. Timers fire in the order of their times, and then of their names. A time that has passed counts as the
 * next nanosecond. A due timer whose name begins with ".backfill/" gets a turn after every 64 others, so that a backlog
 * cannot hold up a migration.
 * time_ns  since 1970, such as state->command->time_ns + 10000000000 */
static inline void lockstep_timer_set(struct lockstep_state *state, struct lockstep_bytes name, uint64_t time_ns,
                                      struct lockstep_bytes bytes)
{
    state->calls->timer_set(state, name, time_ns, bytes);
}

/* Look up a timer, and return whether it exists. ret_time_ns may be NULL, and is unchanged if the timer does not
 * exist. */
static inline bool lockstep_timer_get(struct lockstep_state *state, struct lockstep_bytes name, uint64_t *ret_time_ns)
{
    return state->calls->timer_get(state, name, ret_time_ns);
}

/* Cancel a timer, and return whether it existed. */
static inline bool lockstep_timer_cancel(struct lockstep_state *state, struct lockstep_bytes name)
{
    return state->calls->timer_cancel(state, name);
}

/* Queue a job for a worker outside the cluster. The job runs at least once. on_answer() or on_failure() then gets the
 * request back.
 * queue  1 to 31 of a-z A-Z 0-9 _
 * Returns the job's id, which its worker sees, too, and which no other job gets; "" if the call has failed. */
static inline const char *lockstep_job(struct lockstep_state *state, const char *queue, struct lockstep_bytes request)
{
    return state->calls->job(state, queue, request);
}

/* Show the progress of an unfinished background migration in `lockstep status` and `lockstep machine upgrade`. This
 * has an effect only in report(), and for the first 16 backfills.
 * name        1 to 31 of a-z A-Z 0-9 _
 * is_running  whether the backfill's timer exists; it does not if it has become a dead letter */
static inline void lockstep_report_backfill(struct lockstep_state *state, const char *name, uint64_t done,
                                            uint64_t total, bool is_running)
{
    state->calls->report_backfill(state, name, done, total, is_running);
}

/* This name is reserved. LOCKSTEP_SQL reports an unfinished import under it, which `status` shows as a problem. */
#define LOCKSTEP_IMPORT_BACKFILL "lockstep_import"

/* --- making keys and values --- */

/* Return an id for a row or a timer. It is greater than every id that this call or an earlier successful one has got,
 * also across upgrades and rollbacks. It has 16 decimal digits, so ids are ordered as text too, and it is below 2^53.
 * Ids grow with the log time in microseconds, so they have gaps, and can be guessed. They stay ahead of it after a
 * rewind. Not allowed in a query; returns 0 there. */
static inline uint64_t lockstep_new_id(struct lockstep_state *state)
{
    return state->calls->new_id(state);
}

/* Return the bytes of a C string, without the terminating zero. They are not copied. */
static inline struct lockstep_bytes lockstep_text(const char *text)
{
    struct lockstep_bytes bytes = {text, strlen(text)};
    return bytes;
}

/* Allocate memory with the alignment of malloc, which lockstep frees when the call returns. Returns NULL if out of
 * memory; your function may then return any code. */
static inline void *lockstep_scratch(struct lockstep_state *state, size_t bytes)
{
    return state->calls->scratch(state, bytes);
}

/* Format a string as printf does, such as lockstep_format(state, "bid/%s", name). The result is followed by a zero
 * byte that is not counted, and is valid until the call returns. It is empty if out of memory. */
__attribute__((format(printf, 2, 3))) static inline struct lockstep_bytes lockstep_format(struct lockstep_state *state,
                                                                                          const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    struct lockstep_bytes text = state->calls->format(state, format, arguments);
    va_end(arguments);
    return text;
}

/* Return a copy of the bytes as a C string, for example for sscanf. Never NULL; "" if memory has run out. */
static inline const char *lockstep_string(struct lockstep_state *state, struct lockstep_bytes bytes)
{
    char *copy = (char *)lockstep_scratch(state, bytes.count + 1);
    if (copy == NULL) return "";
    if (bytes.count > 0) memcpy(copy, bytes.at, bytes.count);
    copy[bytes.count] = 0;
    return copy;
}

/* --- replies and events --- */

/* Append bytes to the reply. The total is limited to LOCKSTEP_REPLY_BYTES_MAX, or to LOCKSTEP_STEP_BYTES_MAX in a
 * query of a service. Returns 0, for `return lockstep_reply(...)`. */
static inline int lockstep_reply(struct lockstep_state *state, struct lockstep_bytes bytes)
{
    state->calls->reply(state, bytes);
    return 0;
}

/* Append text to the reply, formatted as by printf. The limits of lockstep_reply() apply. Returns 0. */
__attribute__((format(printf, 2, 3))) static inline int lockstep_printf(struct lockstep_state *state,
                                                                        const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    struct lockstep_bytes text = state->calls->format(state, format, arguments);
    va_end(arguments);
    return lockstep_reply(state, text);
}

/* Replace the reply by a reason, and return the code: return lockstep_reject(state, 4, "lack of funds"); */
static inline int lockstep_reject(struct lockstep_state *state, int code, const char *why)
{
    state->calls->reject(state, lockstep_text(why));
    return code;
}

/* Fail the call because of a bug, such as an exception that you have caught, and return LOCKSTEP_FAULTED. The call is
 * undone, whatever it returns; static variables are not. `why` goes to the node's log and to `lockstep machine calls`,
 * and may differ between replicas. A reply or a dead letter gets the text of lockstep_fault_text() instead. */
static inline int lockstep_fault(struct lockstep_state *state, struct lockstep_bytes why)
{
    return state->calls->fault(state, why);
}

/* Emit an event, which watchers receive if the call returns 0. The limits are those of `event` in machine.h. */
static inline void lockstep_emit(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    state->calls->emit(state, name, &bytes, 1);
}

/* Like lockstep_emit(), but the event's data is the concatenation of `count` parts. This saves copying a large
 * event. */
static inline void lockstep_emit_parts(struct lockstep_state *state, struct lockstep_bytes name,
                                       const struct lockstep_bytes *parts, size_t count)
{
    state->calls->emit(state, name, parts, count);
}

/* --- describing tables; docs/data.md is the guide --- */

/* Declare a table, and return whether its rows are wanted. If so, pass those that `page` selects to lockstep_row().
 * name       1 to 255 bytes of UTF-8. The command line can address only names without a slash
 * row_count  may be LOCKSTEP_UNCOUNTED; used only if page->table is NULL */
static inline bool lockstep_table(struct lockstep_page *page, const char *name, uint64_t row_count)
{
    return page->add_table(page, name, row_count);
}

/* Offer the next row. Returns false if the page is full, and you should stop. Any fixed order of the ids will do.
 * id    1 to 8,192 bytes, unique in the table; preferably text that people can type
 * json  an object. Any other text is shown as this row's error message */
static inline bool lockstep_row(struct lockstep_page *page, struct lockstep_bytes id, struct lockstep_bytes json)
{
    return page->add_row(page, id, json);
}

/* Describe the keys that begin with `prefix` as a table. A row's id is the rest of its key, so the prefix itself is no
 * row. to_json() returns a row's JSON object, for example from lockstep_format(). */
static inline void
lockstep_prefix_table(struct lockstep_state *state, struct lockstep_page *page, const char *name, const char *prefix,
                      struct lockstep_bytes (*to_json)(struct lockstep_state *state, struct lockstep_bytes id,
                                                       struct lockstep_bytes value))
{
    /* The lowest key with an id is the prefix followed by a zero byte. */
    const size_t prefix_bytes = strlen(prefix);
    const struct lockstep_bytes none = {prefix, 0}, lowest = {prefix, prefix_bytes + 1};
    struct lockstep_range range = {lockstep_text(prefix), lowest, none, page->reverse, none, none};
    page->seeks_prefix = true;
    if (!lockstep_table(page, name, page->table == NULL ? lockstep_count(state, &range) : 0)) return;

    /* Turn the ids of the request into keys. */
    const struct lockstep_bytes ids[] = {page->id.count > 0 ? page->id : page->after, page->prefix};
    struct lockstep_bytes *const keys[] = {&range.key, &range.prefix};
    for (size_t i = 0; i < 2; i++) {
        if (ids[i].count == 0) continue;

        char *key = (char *)lockstep_scratch(state, prefix_bytes + ids[i].count);
        if (key == NULL) return;

        memcpy(key, lowest.at, prefix_bytes);
        memcpy(key + prefix_bytes, ids[i].at, ids[i].count);
        keys[i]->at = key;
        keys[i]->count = prefix_bytes + ids[i].count;
    }

    if (page->id.count > 0) {
        if (lockstep_get(state, range.key, &range.value))
            (void)lockstep_row(page, page->id, to_json(state, page->id, range.value));
        return;
    }

    while (lockstep_next(state, &range)) {
        const struct lockstep_bytes id = {(const char *)range.key.at + prefix_bytes, range.key.count - prefix_bytes};
        if (!lockstep_row(page, id, to_json(state, id, range.value))) return;
    }
}

/* Return the bytes as a JSON string, with its quotes and escapes. Valid until the call returns; "" if memory has run
 * out. Bytes that are not UTF-8 are left for lockstep_row(), which writes them as \udc80 to \udcff. */
static inline const char *lockstep_json_string(struct lockstep_state *state, struct lockstep_bytes bytes)
{
    char *text = (char *)lockstep_scratch(state, bytes.count * strlen("\\u0000") + sizeof "\"\"");
    if (text == NULL) return "";

    char *end = text;
    *end++ = '"';
    for (size_t i = 0; i < bytes.count; i++) {
        const unsigned char byte = ((const unsigned char *)bytes.at)[i];
        if (byte < ' ') {
            const char escape[] = {'\\', 'u', '0', '0', "01"[byte / 16], "0123456789abcdef"[byte % 16]};
            memcpy(end, escape, sizeof escape);
            end += sizeof escape;
        } else {
            if (byte == '"' || byte == '\\') *end++ = '\\';
            *end++ = (char)byte;
        }
    }

    memcpy(end, "\"", sizeof "\"");
    return text;
}

/* --- long queries; docs/long-queries.md is the guide --- */

/* Return whether lockstep has interrupted this query, because it has used up its time slice. If so, return soon, with
 * any result. lockstep drops that result, and runs the query again beside the commands, in a forked copy of the process.
 * lockstep_next() polls this for you, so only other long loops need it. After a loop over a range, check it before you
 * assert that the loop has seen every pair, or cache its result in a static variable.
 * Always false outside queries and tables(). See also `should_return` in machine.h. */
static inline bool lockstep_should_return(struct lockstep_state *state)
{
    return LOCKSTEP_HAS(state->host, should_return) && state->host->should_return(state->host->context) != 0;
}

/* What to tell a client about a fault with this text, which could quote any of your data. That is the text itself in
 * the kit, and a fixed sentence on a node. Report the text with `end_call` of machine.h. */
static inline const char *lockstep_fault_text(const struct lockstep_host *host, const char *why)
{
    if (LOCKSTEP_HAS(host, shows_faults) && host->shows_faults(host->context) != 0) return why;
    return "the handler has failed; an operator can see why with `lockstep machine calls`";
}

/* --- monitoring --- */

/* Name the method that this call runs, such as "transfer". The metrics and the dashboard then count and time the call
 * under that name instead of "apply", "query" or "on_timer". The limits are those of `name_call` in machine.h. */
static inline void lockstep_name_call(struct lockstep_state *state, const char *name)
{
    if (LOCKSTEP_HAS(state->host, name_call)) state->host->name_call(state->host->context, "", name);
}

#ifdef __cplusplus
#pragma GCC diagnostic pop
}
#endif

#ifdef __cpp_exceptions
extern "C++" {
#include "lockstep/exception.hpp"
}
#endif

#endif
