/* SPDX-License-Identifier: Apache-2.0 */
/* limits.c - a call's budgets of steps, heap, stack and written bytes, which are equal on all replicas (SQ3).
 *
 * The first exceeded limit decides the call's result. SQLite then gets an error wherever it can handle one, so that the
 * author's function returns normally. If the call still continues, its reserve of steps runs out, and longjmp() ends it.
 * That is safe, because the heap is restored and the map is rolled back. */
#include <stdlib.h>
#include <sys/param.h>
#include <sys/resource.h>

#include "extensions/sql/runtime/runtime.h"

enum {
    CALL_STEPS = 1000000000,
    RESERVE_STEPS = CALL_STEPS / 10,
    STEPS_PER_STATE_BYTE = 1000, /* in addition, for a call that may visit the whole state */
    ALLOCATION_STEPS = 8,
    STEPS_PER_POLL = 4096,
    INTERRUPTED_STEPS = 1000000, /* the reserve of an interrupted query; commands wait while it is spent */
    WRITTEN_BYTES_MAX = 256 << 20,
    STACK_BYTES_MAX = 1 << 20,
    PROCESS_STACK_BYTES = 120 << 20, /* Linux leaves at least 128 MiB free below the stack */
};

#define TOO_MANY_STEPS "interrupted: the call takes too many steps"
#define HEAP_IS_FULL   "out of memory: SQLite may use 64 MiB in one call"
#define TOO_MANY_BYTES                                                                                                 \
    "database or disk is full: one call may write 256 MiB of pages and temporary files, or the cluster's initial "     \
    "quota if that is less"
#define MEMORY_IS_FULL                                                                                                 \
    "the schema change does not fit in memory: its pages and temporary files may take almost twice the cluster's "     \
    "initial quota"

struct sql_call sql_call;

static struct {
    size_t written_bytes, written_bytes_max;
    uintptr_t stack_end;

    /* For schema statements. */
    bool is_wide, has_been_wide;
    int64_t further_steps; /* that they have not used yet */
    int64_t narrow_steps;  /* that the call had before the current one */
} budget;

static void sql_fail(int code, const char *message)
{
    if (sql_call.failure_code != SQLITE_OK) return;

    sql_call.failure_code = code;
    sql_call.failure = message;
    engine_steps = MIN(engine_steps, RESERVE_STEPS);
}

void sql_stop(int code, const char *message)
{
    if (sql_call.state == NULL) abort(); /* SQLite was used outside a call of LOCKSTEP_SQL */

    sql_fail(code, message);
    longjmp(*sql_call.stop, 1);
}

static void sql_stop_for_steps(const char *unused)
{
    (void)unused;
    sql_stop(SQLITE_INTERRUPT, TOO_MANY_STEPS);
}

static void sql_stop_for_memory(const char *unused)
{
    (void)unused;
    sql_stop(SQLITE_NOMEM, HEAP_IS_FULL);
}

void sql_limits_allow_interrupt(void)
{
    if (!sql_call.may_write) engine_poll_steps = engine_steps - STEPS_PER_POLL;
}

__attribute__((cold)) void sql_poll(void)
{
    if (engine_steps < 0) engine_stop_at_limit();

    engine_poll_steps = MAX(engine_steps - STEPS_PER_POLL, 0);
    if (sql_call.state == NULL || !lockstep_should_return(sql_call.state)) return;

    /* The host drops the result. As at a limit, the author's function gets an error, and can clean up. */
    sql_fail(SQLITE_INTERRUPT, "interrupted");
    engine_steps = MIN(engine_steps, INTERRUPTED_STEPS);
    engine_poll_steps = 0;
}

int sql_spend_steps(uint64_t steps)
{
    sql_charge(steps);
    if (engine_steps < RESERVE_STEPS) sql_fail(SQLITE_INTERRUPT, TOO_MANY_STEPS);

    /* A long migration must not be mistaken for a hang. */
    if (sql_call.visits_all || budget.is_wide) sql_call.state->host->progress(sql_call.state->host->context);
    return sql_call.failure_code;
}

int sql_spend_bytes(size_t bytes)
{
    budget.written_bytes += bytes;
    if (budget.written_bytes > budget.written_bytes_max && !sql_call.visits_all)
        sql_fail(SQLITE_FULL, budget.has_been_wide ? MEMORY_IS_FULL : TOO_MANY_BYTES);

    return sql_spend_steps(bytes / BYTES_PER_STEP);
}

void sql_limits_begin(void)
{
    engine_poll_steps = 0;
    engine_steps = CALL_STEPS + RESERVE_STEPS;
    if (sql_call.visits_all) engine_steps += (int64_t)lockstep_usage(sql_call.state).bytes * STEPS_PER_STATE_BYTE;

    /* Fail well before the managed runtime would ignore a page that SQLite reads again (MS17). */
    budget.written_bytes_max = MIN(lockstep_write_bytes_max(sql_call.state) / 2, WRITTEN_BYTES_MAX);
    budget.written_bytes = 0;
    budget.stack_end = (uintptr_t)__builtin_frame_address(0) - STACK_BYTES_MAX;
    budget.is_wide = false;
    budget.has_been_wide = false;
}

bool sql_limits_widen(void)
{
    if (!sql_call.may_write || sql_call.visits_all) return false;
    if (budget.is_wide || sql_call.failure_code != SQLITE_OK) return false;

    /* A migration that runs out of memory only fails its dry run, but a command would be a fault. So this keeps the
     * managed runtime's limit, less what that counts for each page (MS17). The commit needs it, too. */
    if (!budget.has_been_wide) {
        budget.further_steps = (int64_t)lockstep_usage(sql_call.state).bytes * STEPS_PER_STATE_BYTE;
        budget.written_bytes_max = lockstep_write_bytes_max(sql_call.state) / 16 * 15;
    }

    budget.is_wide = true;
    budget.has_been_wide = true;
    budget.narrow_steps = engine_steps;
    engine_steps += budget.further_steps;
    return true;
}

void sql_limits_narrow(void)
{
    budget.is_wide = false;
    budget.further_steps = MAX(engine_steps - budget.narrow_steps, 0);
    engine_steps -= budget.further_steps;
}

/* --- SQLite's allocator --- */

static inline bool sql_memory_allows(int bytes)
{
    /* SQLite does not limit how deeply views, triggers and subqueries nest, but it allocates at each level. */
    if ((uintptr_t)__builtin_frame_address(0) < budget.stack_end)
        sql_stop(SQLITE_TOOBIG, "the statement is nested too deeply");
    sql_charge(ALLOCATION_STEPS);
    sql_compiler_note_allocation();

    /* The heap adds a header, and rounds up by at most a quarter. */
    const size_t chunk_bytes_max = 16 + (size_t)bytes + (size_t)bytes / 4;
    if (heap_used_bytes() + chunk_bytes_max <= HEAP_BYTES) return true;

    sql_fail(SQLITE_NOMEM, HEAP_IS_FULL);
    return false;
}

static void *sql_memory_allocate(int bytes)
{
    return sql_memory_allows(bytes) ? heap_allocate(NULL, (size_t)bytes) : NULL;
}

static void *sql_memory_resize(void *old, int bytes)
{
    return sql_memory_allows(bytes) ? heap_resize(NULL, old, (size_t)bytes) : NULL;
}

static void sql_memory_free(void *content)
{
    heap_free(NULL, content);
}

static int sql_memory_size(void *content)
{
    return (int)heap_usable_bytes(content);
}

static int sql_memory_round_up(int bytes)
{
    return bytes;
}

static int sql_memory_init(void *unused)
{
    (void)unused;
    sql_memory_reset();
    return SQLITE_OK;
}

void sql_memory_reset(void)
{
    heap_reset(sql_stop_for_memory);
}

/* A few of SQLite's recursions do not allocate, such as those over a long full-text query. The heap bounds the trees
 * that they walk, but the default stack is too small for the deepest ones. */
static void sql_stack_enlarge(void)
{
    struct rlimit stack;
    if (getrlimit(RLIMIT_STACK, &stack) != 0 || stack.rlim_cur >= PROCESS_STACK_BYTES) return;

    stack.rlim_cur = MIN(stack.rlim_max, PROCESS_STACK_BYTES);
    (void)setrlimit(RLIMIT_STACK, &stack);
}

void sql_limits_install(void)
{
    static const sqlite3_mem_methods methods = {
        .xMalloc = sql_memory_allocate,
        .xFree = sql_memory_free,
        .xRealloc = sql_memory_resize,
        .xSize = sql_memory_size,
        .xRoundup = sql_memory_round_up,
        .xInit = sql_memory_init,
    };

    steps_set_stop(sql_stop_for_steps);
    engine_steps = CALL_STEPS;
    sql_stack_enlarge();

    /* Without mutexes, statistics and a shared page pool, SQLite keeps nothing of a connection outside the heap. */
    sqlite3_config(SQLITE_CONFIG_MALLOC, &methods);
    sqlite3_config(SQLITE_CONFIG_SINGLETHREAD);
    sqlite3_config(SQLITE_CONFIG_MEMSTATUS, 0);
    sqlite3_config(SQLITE_CONFIG_PAGECACHE, NULL, 0, 0);
    sqlite3_config(SQLITE_CONFIG_LOOKASIDE, 0, 0);
}
