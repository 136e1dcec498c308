/* SPDX-License-Identifier: Apache-2.0 */
/* guard.c - see guard.h. During a call, state->calls points to the guard's functions, which call lockstep's.
 *
 * In a node, lockstep_get() returns a pointer directly into the map. A handler that writes through that pointer,
 * reads past the value, or keeps the pointer for a later call often appears to work. The guard returns a *loan*
 * instead: a copy, followed by filler bytes. The filler differs between an ordinary and a poisoned process, so a read
 * past the value makes their results differ. When the handler returns, a changed loan reveals the write. All loans
 * then expire, and their next use is a crash. */
#include "kit/harness/guard.h"

#include <stdio.h>
#include <sys/param.h>

#include "base/text.h"
#include "kit/harness/lender.h"
#include "kit/harness/shared_position.h"
#include "lockstep/service.h"
#include "lockstep/table.h"
#include "statemachine/runtime/managed/managed.h"

enum {
    LOAN_TAIL_BYTES = 2,
    STUCK_TICKS_MAX = 500, /* consecutive ticks that each set a timer to fire immediately */
};

/* Memory that a handler may use until the call ends. */
struct loan {
    struct loan *older;
    const void *original; /* in the map; NULL = the state machine may write to the bytes */
    struct lockstep_bytes key;
    size_t count;
    _Alignas(max_align_t) uint8_t bytes[];
};

static struct {
    const struct lockstep_managed *definition; /* the user's handlers */
    struct lockstep_managed table;             /* the wrappers that the runtime calls instead */
    struct lockstep_service service;
    struct lockstep_method methods[LOCKSTEP_METHODS_MAX];
    struct guard_report *report;
    bool is_poisoned, shifts_positions;

    /* The call. */
    const struct lockstep_state_calls *real; /* the runtime's implementation of state.h */
    const struct lockstep_command *real_command;
    struct lockstep_state_calls calls;
    struct lockstep_table_calls table_calls;
    bool may_change;      /* false in a query or the invariant */
    struct loan *loans;   /* newest first */
    const char *function; /* that runs, or ran last */

    /* The timers. */
    uint64_t immediate_at_ns; /* the time of the last call that set a timer to fire immediately */
    unsigned stuck_ticks;
    struct shared_position shared_position;
} guard;

/* Record a mistake. Only the first one is kept. */
__attribute__((format(printf, 2, 3))) static void guard_report_mistake(enum guard_mistake mistake, const char *format,
                                                                       ...)
{
    va_list arguments;
    if (guard.report->mistake != MISTAKE_NONE) return;

    guard.report->mistake = mistake;
    va_start(arguments, format);
    text_vformat(guard.report->text, sizeof guard.report->text, format, arguments);
    va_end(arguments);
}

/* Called in a signal handler, just before the crash. */
static void guard_on_late_use(const char *borrower)
{
    guard.report->mistake = MISTAKE_NONE;
    guard_report_mistake(MISTAKE_LATE_USE,
                         "the state machine uses bytes that were valid only during an earlier call of %.60s(); keep no "
                         "pointer or view for a later call",
                         borrower);
}

/* --- the functions of state.h --- */

/* The runtime's functions leave the same bytes on the stack in every process, which would hide an uninitialised
 * variable in a handler. So fill the stack again after each of them. */
__attribute__((noinline, no_sanitize_address)) static void guard_fill_stack(void)
{
    char below[8 << 10];
    memset(below, guard.is_poisoned ? 0x5a : 0, sizeof below);
    __asm__ volatile("" : : "r"(below) : "memory"); /* the compiler must not drop the filling */
}

/* Poison with a digit, so that parsing a number past its end changes the result. The final NUL bounds such a read. */
static void guard_fill(struct loan *loan)
{
    memset(loan->bytes, guard.is_poisoned ? '7' : 0, loan->count + LOAN_TAIL_BYTES - 1);
    loan->bytes[loan->count + LOAN_TAIL_BYTES - 1] = 0;
}

/* Returns NULL if no memory is available for a loan. The caller then falls back to the runtime's own memory. */
static struct loan *guard_lend(size_t count)
{
    struct loan *loan = count < SIZE_MAX / 2 ? lender_allocate(sizeof *loan + count + LOAN_TAIL_BYTES) : NULL;
    if (loan == NULL) return NULL;

    *loan = (struct loan){.older = guard.loans, .count = count};
    guard.loans = loan;
    guard_fill(loan);
    return loan;
}

/* Lend a read-only copy of bytes of the map. `key` names the pair in a report, and must stay valid during the call. */
static struct lockstep_bytes guard_copy(struct lockstep_bytes key, struct lockstep_bytes bytes)
{
    struct loan *loan = guard_lend(bytes.count);
    if (loan == NULL) return bytes;

    loan->original = bytes.at;
    loan->key = key;
    return (struct lockstep_bytes){memcpy(loan->bytes, bytes.at, bytes.count), bytes.count};
}

/* Arguments are not NUL-terminated. The poison after this copy exposes a handler that assumes so. The copy is as
 * misaligned as the original, so that a sanitizer still sees a misaligned access. */
static struct lockstep_bytes guard_lend_copy(struct lockstep_bytes bytes)
{
    const size_t offset = (uintptr_t)bytes.at % _Alignof(max_align_t);
    struct loan *loan = guard_lend(offset + bytes.count);
    if (loan == NULL) return bytes;

    if (bytes.count > 0) memcpy(loan->bytes + offset, bytes.at, bytes.count);
    return (struct lockstep_bytes){loan->bytes + offset, bytes.count};
}

/* Lend a text together with the NUL that follows it. */
static struct lockstep_bytes guard_lend_text(struct lockstep_bytes text)
{
    text.at = guard_lend_copy((struct lockstep_bytes){text.at, text.count + 1}).at;
    return text;
}

static const struct lockstep_job *guard_lend_job(const struct lockstep_job *job)
{
    static struct lockstep_job copy;
    copy = *job;
    copy.request = guard_lend_copy(job->request);
    return &copy;
}

static void *guard_scratch(struct lockstep_state *state, size_t bytes)
{
    struct loan *loan = guard_lend(bytes);
    return loan != NULL ? loan->bytes : guard.real->scratch(state, bytes);
}

static bool guard_get(struct lockstep_state *state, struct lockstep_bytes key, struct lockstep_bytes *ret_value)
{
    shared_position_note_read(&guard.shared_position, key);
    bool exists = guard.real->get(state, key, ret_value);

    /* The handler's key may not outlive this function. Looking up the map's own copy would cost the call's budget. */
    void *key_copy = exists && ret_value != NULL ? guard.real->scratch(state, key.count) : NULL;
    if (key_copy != NULL)
        *ret_value = guard_copy((struct lockstep_bytes){memcpy(key_copy, key.at, key.count), key.count}, *ret_value);
    guard_fill_stack();
    return exists;
}

static bool guard_next(struct lockstep_state *state, struct lockstep_range *range)
{
    if (!guard.real->next(state, range)) return false;
    range->value = guard_copy(range->key, range->value);
    range->key = guard_copy(range->key, range->key);
    guard_fill_stack();
    return true;
}

__attribute__((format(printf, 2, 0))) static struct lockstep_bytes guard_format(struct lockstep_state *state,
                                                                                const char *format, va_list arguments)
{
    struct lockstep_bytes text = guard_lend_text(guard.real->format(state, format, arguments));
    guard_fill_stack();
    return text;
}

/* Report a mistake if a query or the invariant calls the named function, which changes the state. */
static void guard_expect_command(const char *name)
{
    if (!guard.may_change) guard_report_mistake(MISTAKE_QUERY, "%s calls %s()", guard.report->function, name);
}

/* Report a mistake if the timers of a tick overwrite each other. table: "" = the map. */
static void guard_expect_own_key(const char *table, struct lockstep_bytes key)
{
    if (!shared_position_note_write(&guard.shared_position, table, key)) return;

    char text[64];
    text_printable(text, sizeof text, key.at, key.count);
    guard_report_mistake(MISTAKE_TICK,
                         "%s overwrites %.31s%s%s, because all timers of a tick have the same position; take a unique "
                         "name from lockstep_new_id()",
                         guard.report->function, table, table[0] != 0 ? "/" : "", text);
}

static void guard_put(struct lockstep_state *state, struct lockstep_bytes key, struct lockstep_bytes value)
{
    /* Log the put, so that a probe can show which write differs between two runs. */
    struct guard_report *report = guard.report;
    const struct lockstep_bytes parts[] = {key, lockstep_text(" = "), value, lockstep_text("\n")};
    for (size_t i = 0; i < sizeof parts / sizeof parts[0]; i++) {
        size_t count = MIN(parts[i].count, sizeof report->puts - report->puts_bytes);
        if (count > 0) memcpy(report->puts + report->puts_bytes, parts[i].at, count);
        report->puts_bytes += (uint32_t)count;
    }

    guard_expect_command("lockstep_put");
    guard_expect_own_key("", key);
    guard.real->put(state, key, value);
    guard_fill_stack();
}

static bool guard_remove(struct lockstep_state *state, struct lockstep_bytes key)
{
    guard_expect_command("lockstep_delete");
    return guard.real->remove(state, key);
}

static void guard_emit(struct lockstep_state *state, struct lockstep_bytes name, const struct lockstep_bytes *parts,
                       size_t count)
{
    guard_expect_command("lockstep_emit");
    guard.real->emit(state, name, parts, count);
}

static void guard_timer_set(struct lockstep_state *state, struct lockstep_bytes name, uint64_t time_ns,
                            struct lockstep_bytes bytes)
{
    const uint64_t now_ns = state->command->time_ns;
    guard_expect_command("lockstep_timer_set");
    if (guard.definition->on_timer == NULL)
        guard_report_mistake(MISTAKE_TICK, "%s sets a timer, but LOCKSTEP_MANAGED has no .on_timer",
                             guard.report->function);

    guard.real->timer_set(state, name, time_ns, bytes);
    guard_fill_stack();

    /* A timer may reschedule immediately to continue long work, but that work must end. Count the consecutive ticks,
     * which are 1 ns apart, that do so. */
    if (time_ns > now_ns + 1 || now_ns == guard.immediate_at_ns) return;
    guard.stuck_ticks = now_ns == guard.immediate_at_ns + 1 ? guard.stuck_ticks + 1 : 0;
    guard.immediate_at_ns = now_ns;
    if (guard.stuck_ticks >= STUCK_TICKS_MAX)
        guard_report_mistake(MISTAKE_ENDLESS_TIMER, "%s still sets a timer that fires immediately, after %d ticks",
                             guard.report->function, STUCK_TICKS_MAX);
}

static bool guard_timer_cancel(struct lockstep_state *state, struct lockstep_bytes name)
{
    guard_expect_command("lockstep_timer_cancel");
    return guard.real->timer_cancel(state, name);
}

static const char *guard_job(struct lockstep_state *state, const char *queue, struct lockstep_bytes request)
{
    guard_expect_command("lockstep_job");
    const char *id = guard_lend_text(lockstep_text(guard.real->job(state, queue, request))).at;
    guard_fill_stack();
    return id;
}

static uint64_t guard_new_id(struct lockstep_state *state)
{
    guard_expect_command("lockstep_new_id");
    const uint64_t id = guard.real->new_id(state);
    guard_fill_stack();
    return id;
}

static void guard_advise(struct lockstep_state *state, const char *text)
{
    struct guard_report *report = guard.report;
    if (report->advice[0] == 0) text_printable(report->advice, sizeof report->advice, text, strlen(text));
    state->host->log(state->host->context, text);
}

static bool guard_table_get(struct lockstep_state *state, const struct lockstep_table_spec *table,
                            struct lockstep_bytes id, struct lockstep_bytes *ret_row)
{
    shared_position_note_read(&guard.shared_position, id);
    return guard.real->tables->get(state, table, id, ret_row);
}

static bool guard_table_put(struct lockstep_state *state, const struct lockstep_table_spec *table,
                            struct lockstep_bytes id, struct lockstep_bytes row, const void *decoded)
{
    const bool is_stored = guard.real->tables->put(state, table, id, row, decoded);
    if (is_stored) guard_expect_own_key(table->name, id);
    return is_stored;
}

/* --- the payloads of a plain state machine --- */

struct lockstep_bytes guard_lend_payload(const char *function, struct lockstep_bytes payload)
{
    guard.function = function;
    return guard_lend_copy(payload);
}

void guard_expire(void)
{
    guard.loans = NULL;
    lender_expire(guard.function);
}

/* Read a key as the runtime does to prefetch it, so that an invalid pointer crashes even in a small state. */
static void guard_read_key(struct lockstep_bytes key)
{
    const volatile uint8_t *bytes = key.at;
    if (key.count > LOCKSTEP_STATE_KEY_BYTES_MAX) return;

    for (size_t i = 0; i < key.count; i++) (void)bytes[i];
}

static void guard_prefetch_keys(struct lockstep_state *state, const struct lockstep_bytes *keys, size_t count)
{
    (void)state;
    for (size_t i = 0; i < count && i < LOCKSTEP_PREFETCH_KEYS_MAX; i++) guard_read_key(keys[i]);
}

/* --- wrappers around the user's handlers --- */

/* Prepare for one of the user's handlers: record the handler's name for error reports, and route the functions of
 * state.h through the guard until guard_end(). */
static void guard_begin(struct lockstep_state *state, const char *function, bool may_change)
{
    snprintf(guard.report->function, sizeof guard.report->function, "%.60s()", function);
    guard.function = function;
    guard.may_change = may_change;

    guard.real_command = state->command;
    guard.real = state->calls;
    memcpy(&guard.calls, guard.real, MIN(guard.real->size, sizeof guard.calls)); /* older plugins have fewer */
    guard.calls.get = guard_get;
    guard.calls.put = guard_put;
    guard.calls.remove = guard_remove;
    guard.calls.next = guard_next;
    guard.calls.emit = guard_emit;
    guard.calls.scratch = guard_scratch;
    guard.calls.format = guard_format;
    guard.calls.timer_set = guard_timer_set;
    guard.calls.timer_cancel = guard_timer_cancel;
    guard.calls.job = guard_job;
    guard.calls.prefetch = guard_prefetch_keys;
    guard.calls.new_id = guard_new_id;
    guard.calls.advise = guard_advise;

    if (LOCKSTEP_HAS(guard.real, tables)) {
        memcpy(&guard.table_calls, guard.real->tables, MIN(guard.real->tables->size, sizeof guard.table_calls));
        guard.table_calls.get = guard_table_get;
        guard.table_calls.put = guard_table_put;
        guard.calls.tables = &guard.table_calls;
    }

    state->calls = &guard.calls;
    guard_fill_stack();
}

/* Detect writes to the lent copies; the originals stay valid until the call ends. */
static int guard_end(struct lockstep_state *state, int returned)
{
    for (struct loan *loan = guard.loans; loan != NULL; loan = loan->older) {
        if (loan->original != NULL && memcmp(loan->bytes, loan->original, loan->count) != 0) {
            char key[64];
            text_printable(key, sizeof key, loan->key.at, loan->key.count);
            guard_report_mistake(MISTAKE_POINTER,
                                 "%s writes into the bytes that it has read from the map, at the key %s",
                                 guard.report->function, key);
        }
    }

    shared_position_end_call(&guard.shared_position);
    guard_expire();
    state->calls = guard.real;
    state->command = guard.real_command;
    return returned;
}

/* Run a command or query handler under the guard. An invalid result of a query is no fault of the runner, and would
 * otherwise go unreported. */
static int guard_request(struct lockstep_state *state, const char *function, bool is_command,
                         int (*handler)(struct lockstep_state *, struct lockstep_bytes), struct lockstep_bytes request)
{
    guard_begin(state, function, is_command);
    int returned = guard_end(state, handler(state, guard_lend_copy(request)));

    if (!is_command && !managed_is_result(returned))
        guard_report_mistake(MISTAKE_QUERY, "%s() returns %d, which is neither 0 nor a code of 1 to 999", function,
                             returned);
    return returned;
}

static void guard_prefetch_key(struct lockstep_prefetch *prefetch, struct lockstep_bytes key)
{
    (void)prefetch;
    guard_read_key(key);
}

/* The runtime calls prefetch() only in a large state, which a test rarely has. */
static void guard_prefetch(struct lockstep_state *state, struct lockstep_bytes command)
{
    struct lockstep_prefetch prefetch = {.size = sizeof prefetch, .add_key = guard_prefetch_key};
    if (!LOCKSTEP_HAS(guard.definition, prefetch)) return;

    guard_begin(state, "prefetch", false);
    guard.definition->prefetch(&prefetch, command);
    (void)guard_end(state, 0);
}

static int guard_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    guard_prefetch(state, command);
    return guard_request(state, "apply", true, guard.definition->apply, command);
}

static int guard_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    return guard_request(state, "query", false, guard.definition->query, query);
}

static int guard_method(struct lockstep_state *state, struct lockstep_bytes request)
{
    const struct lockstep_method *method = &guard.definition->service->methods[state->command->method];
    return guard_request(state, strrchr(method->path, '/') + 1, state->call == NULL, method->handler, request);
}

static int guard_convert(struct lockstep_state *state, const char *from_version)
{
    guard_begin(state, "convert", true);
    return guard_end(state, guard.definition->convert(state, from_version));
}

static int guard_invariant(struct lockstep_state *state)
{
    guard_begin(state, "invariant", false);
    return guard_end(state, guard.definition->invariant(state));
}

static int guard_init(struct lockstep_state *state)
{
    guard_begin(state, "init", true);
    return guard_end(state, guard.definition->init(state));
}

static int guard_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    guard_begin(state, "on_timer", true);
    if (guard.shifts_positions) state->command = shared_position_begin_call(&guard.shared_position, state->command);

    return guard_end(state, guard.definition->on_timer(state, guard_lend_copy(name), guard_lend_copy(bytes)));
}

static int guard_on_answer(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes answer)
{
    guard_begin(state, "on_answer", true);
    return guard_end(state, guard.definition->on_answer(state, guard_lend_job(job), guard_lend_copy(answer)));
}

static int guard_on_failure(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes why)
{
    guard_begin(state, "on_failure", true);
    return guard_end(state, guard.definition->on_failure(state, guard_lend_job(job), guard_lend_copy(why)));
}

/* An exception unwinds the wrappers above, which then do not reach guard_end(). */
static int guard_catch_exceptions(struct lockstep_state *state, int (*function)(void *argument), void *argument)
{
    const int returned = guard.definition->catch_exceptions(state, function, argument);
    return state->calls == &guard.calls ? guard_end(state, returned) : returned;
}

/* plugin_load() has checked the service. */
static const struct lockstep_service *guard_wrap_service(const struct lockstep_service *service)
{
    guard.service = *service;
    guard.service.methods = guard.methods;
    for (uint32_t i = 0; i < service->method_count; i++) {
        guard.methods[i] = service->methods[i];
        guard.methods[i].handler = guard_method;
    }
    return &guard.service;
}

void guard_open(struct guard_report *report, bool is_poisoned, bool shifts_positions)
{
    guard.report = report;
    guard.is_poisoned = is_poisoned;
    guard.shifts_positions = shifts_positions;
    lender_open(guard_on_late_use);
}

const struct lockstep_managed *guard_wrap(const struct lockstep_managed *definition)
{
    guard.definition = definition;

    /* Absent handlers stay NULL, so that the runtime sees the same capabilities as without the guard. */
    guard.table = (struct lockstep_managed){
        .size = sizeof(struct lockstep_managed),
        .name = definition->name,
        .version = definition->version,
        .apply = definition->apply != NULL ? guard_apply : NULL,
        .query = definition->query != NULL ? guard_query : NULL,
        .on_timer = definition->on_timer != NULL ? guard_on_timer : NULL,
        .on_answer = definition->on_answer != NULL ? guard_on_answer : NULL,
        .on_failure = definition->on_failure != NULL ? guard_on_failure : NULL,
        .init = definition->init != NULL ? guard_init : NULL,
        .convert = definition->convert != NULL ? guard_convert : NULL,
        .service = definition->service != NULL ? guard_wrap_service(definition->service) : NULL,
        .invariant = definition->invariant != NULL ? guard_invariant : NULL,
        .handles = LOCKSTEP_HAS(definition, handles) ? definition->handles : NULL,
        .tables = LOCKSTEP_HAS(definition, tables) ? definition->tables : NULL,
        .check = LOCKSTEP_HAS(definition, check) ? definition->check : NULL,
        .catch_exceptions = LOCKSTEP_HAS(definition, catch_exceptions) ? guard_catch_exceptions : NULL,
        .schema = LOCKSTEP_HAS(definition, schema) ? definition->schema : NULL,
        .budget = runtime_declared_budget(definition),
    };
    return &guard.table;
}
