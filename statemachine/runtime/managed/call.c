/* SPDX-License-Identifier: Apache-2.0 */
/* call.c - implements the API of lockstep/state.h, and makes each call of the author's code atomic.
 *
 * A "call" is one run of one of the author's functions, between managed_call_begin() and managed_call_end(). A
 * change goes into the host's map immediately, so the call reads its own writes. The end of the call commits the
 * changes, or rolls them back. Events are buffered, and published only on success (MS2 in README.md).
 *
 * The API returns no error codes for the author to check. The first misuse is recorded in call->failure, and
 * overrides whatever the author's function returns.
 *
 * Thread: the state machine thread. Owns: a call's reply, events and scratch memory. */
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/copy.h"
#include "statemachine/runtime/managed/managed_internal.h"

enum {
    LIST_KEPT_BYTES_MAX = 4 << 20, /* a larger list of events is freed after its call */
    PAIRS_PER_POLL = 32,           /* a poll costs about as much as a pair */
    POLL_BYTES_PER_PAIR = 4096,    /* a large value counts as further pairs */
    CHANGE_OVERHEAD_BYTES =
        2 * LOCKSTEP_STATE_OVERHEAD_BYTES, /* a record or tombstone, and its entry in the undo log */
    /* Only the entity runtime distinguishes jobs by bucket. */
    JOB_BUCKET = 0,
};

/* The header of a buffered event. The event's name and content follow it. */
struct held_event {
    uint32_t name_bytes, count;
};

struct scratch_chunk {
    struct scratch_chunk *older;
    _Alignas(max_align_t) uint8_t bytes[];
};

static struct managed_call *managed_call_of(struct lockstep_state *state)
{
    return (struct managed_call *)(void *)state;
}

static struct managed *managed_of_call(struct managed_call *call)
{
    return (struct managed *)((uintptr_t)call - offsetof(struct managed, call));
}

/* --- checks --- */

/* Check a size against its limits, and reject the call if it is outside them. `what` names the object in the error. */
static bool managed_call_allows_size(struct managed_call *call, const char *what, size_t bytes, size_t least,
                                     size_t most)
{
    if (bytes >= least && bytes <= most) return true;

    managed_call_refuse(call, LOCKSTEP_BAD_SIZE, "%s must have %zu to %zu bytes, but has %zu", what, least, most,
                        bytes);
    return false;
}

static bool managed_call_allows_key(struct managed_call *call, struct lockstep_bytes key)
{
    return managed_call_allows_size(call, "a key", key.count, 1, LOCKSTEP_STATE_KEY_BYTES_MAX);
}

bool managed_call_allows_change(struct managed_call *call, const char *function)
{
    if (!call->may_change)
        managed_call_refuse(call, LOCKSTEP_READ_ONLY, "only a command may call %s(); %s", function,
                            call->interface.call != NULL ? "give this method the kind LOCKSTEP_METHOD_COMMAND"
                                                         : "use `lockstep propose`");
    return call->may_change;
}

/* Reject a call that has written too much, and ignore its further changes (MS17). */
__attribute__((cold, noinline)) static void managed_call_refuse_writes(struct managed_call *call)
{
    /* No client can cause init() or convert(), and the runtime's own changes between calls cannot be undone. */
    if (!call->is_open || call->interface.command == &call->no_command) return;

    call->may_change = false;
    managed_call_refuse(call, LOCKSTEP_BAD_SIZE,
                        "one call may write %" PRIu64
                        " MiB, and this one needs more; change or delete fewer keys at a time",
                        lockstep_write_bytes_max(&call->interface) >> 20);
}

/* Count memory that is held until the call ends. Replicas must agree, so where a pair is stored does not matter (DK2). */
static inline void managed_call_count_write(struct managed_call *call, size_t bytes)
{
    call->written_bytes += bytes;
    if (call->written_bytes > lockstep_write_bytes_max(&call->interface)) managed_call_refuse_writes(call);
}

/* --- changes --- */

void managed_call_progresses(const struct managed_call *call)
{
    call->interface.host->progress(call->interface.host->context);
}

/* Only a bounded number of changes count as progress, so that an endless loop still times out. */
static inline void managed_change_begin(struct managed_call *call)
{
    if (call->progress_left == 0) return;

    call->progress_left--;
    managed_call_progresses(call);
}

/* Each KiB of the value counts as a further change against the budget of a tick. */
static inline void managed_change_end(struct managed_call *call, size_t value_bytes)
{
    call->change_count += 1 + value_bytes / 1024;

    /* Outside a call nothing is ever undone. */
    if (!call->is_open && call->map->commit(call->map) != 0) managed_call_fail_no_memory(call);
}

void managed_call_put(struct managed_call *call, enum managed_keyspace keyspace, struct lockstep_bytes key,
                      struct lockstep_bytes value)
{
    managed_change_begin(call);
    managed_call_count_write(call, CHANGE_OVERHEAD_BYTES + key.count + value.count);
    (void)managed_budget_spend(call, value.count);
    if (call->map->put(call->map, keyspace, key, value) == 0)
        managed_change_end(call, value.count);
    else
        managed_call_fail_no_memory(call);
}

bool managed_call_remove(struct managed_call *call, enum managed_keyspace keyspace, struct lockstep_bytes key)
{
    managed_change_begin(call);
    (void)managed_budget_spend(call, 0);
    const int value_bytes = call->map->remove(call->map, keyspace, key);
    if (value_bytes == LOCKSTEP_ENOMEM) managed_call_fail_no_memory(call);
    if (value_bytes < 0) return false;

    managed_call_count_write(call, CHANGE_OVERHEAD_BYTES + key.count);
    managed_change_end(call, (size_t)value_bytes);
    return true;
}

/* --- the map --- */

static bool managed_get(struct lockstep_state *state, struct lockstep_bytes key, struct lockstep_bytes *ret_value)
{
    struct managed_call *call = managed_call_of(state);
    if (!managed_call_allows_key(call, key)) return false;

    const struct lockstep_bytes value = call->map->get(call->map, MANAGED_PAIRS, key);
    if (value.at != NULL && ret_value != NULL) *ret_value = value;

    /* Far beyond the budget the value is still set, for code that ignores the result. */
    return managed_budget_spend(call, value.count) && value.at != NULL;
}

/* Nearly every command comes here, and flattening saves it a call. */
__attribute__((flatten)) static void managed_put(struct lockstep_state *state, struct lockstep_bytes key,
                                                 struct lockstep_bytes value)
{
    struct managed_call *call = managed_call_of(state);
    if (!managed_call_allows_change(call, "lockstep_put") || !managed_call_allows_key(call, key) ||
        !managed_call_allows_size(call, "a value", value.count, 0, LOCKSTEP_STATE_VALUE_BYTES_MAX))
        return;

    managed_call_put(call, MANAGED_PAIRS, key, value);
}

static bool managed_remove(struct lockstep_state *state, struct lockstep_bytes key)
{
    struct managed_call *call = managed_call_of(state);
    return managed_call_allows_change(call, "lockstep_delete") && managed_call_allows_key(call, key) &&
           managed_call_remove(call, MANAGED_PAIRS, key);
}

/* Whether the host has interrupted a query, and will drop its result (H9). After that, every check polls, so that all
 * further loops end too. */
static bool managed_call_is_interrupted(struct managed_call *call, const struct lockstep_range *range)
{
    const size_t pairs = 1 + range->value.count / POLL_BYTES_PER_PAIR;
    if (call->pairs_until_poll >= pairs) {
        call->pairs_until_poll -= pairs;
        return false;
    }

    const bool is_interrupted = lockstep_should_return(&call->interface);
    call->pairs_until_poll = is_interrupted ? 0 : PAIRS_PER_POLL;
    return is_interrupted;
}

/* A failed call finds no further pairs. Otherwise a query that loops until it has
 * deleted a range would never end, because its deletions have no effect. */
bool managed_call_next(struct managed_call *call, enum managed_keyspace keyspace, struct lockstep_range *range)
{
    /* An interrupted query still gets the first pair of each range, because the author may know that it exists. */
    if (!call->may_change && range->key.count > 0 && managed_call_is_interrupted(call, range)) return false;

    if (call->failure != 0) return false;

    const bool exists = call->map->next(call->map, keyspace, range);
    (void)managed_budget_spend(call, exists ? range->value.count : 0);
    return exists;
}

static bool managed_next(struct lockstep_state *state, struct lockstep_range *range)
{
    return managed_call_next(managed_call_of(state), MANAGED_PAIRS, range);
}

static uint64_t managed_count(struct lockstep_state *state, const struct lockstep_range *range)
{
    struct managed_call *call = managed_call_of(state);

    /* Just beyond the budget, the author may still divide by the count. */
    if (call->failure != 0 && !managed_budget_is_exceeded(call)) return 0;

    return managed_budget_spend(call, 0) ? call->map->count(call->map, MANAGED_PAIRS, range) : 0;
}

static struct lockstep_usage managed_usage(struct lockstep_state *state)
{
    const struct managed *managed = managed_of_call(managed_call_of(state));
    return (struct lockstep_usage){managed_usage_bytes(managed), managed_quota_bytes(managed)};
}

/* --- scratch memory --- */

/* Allocate memory that lives until the call ends: from the inline buffer while it lasts, and then from malloc(). */
static void *managed_scratch(struct lockstep_state *state, size_t bytes)
{
    struct managed_call *call = managed_call_of(state);
    if (bytes <= sizeof call->scratch - call->scratch_used_bytes) {
        uint8_t *memory = call->scratch + call->scratch_used_bytes;
        call->scratch_used_bytes += roundup(bytes, _Alignof(max_align_t));
        return memory;
    }

    /* The cap keeps the addition from overflowing. An allocation of that size fails anyway. */
    struct scratch_chunk *chunk = malloc(sizeof *chunk + MIN(bytes, SIZE_MAX / 4));
    if (chunk == NULL) {
        managed_call_fail_no_memory(call);
        return NULL;
    }

    chunk->older = call->scratch_chunks;
    call->scratch_chunks = chunk;
    return chunk->bytes;
}

__attribute__((format(printf, 2, 0))) static struct lockstep_bytes managed_format(struct lockstep_state *state,
                                                                                  const char *format, va_list arguments)
{
    char first_try[256];
    va_list again;
    va_copy(again, arguments);

    /* Most texts fit into the stack buffer, and are formatted only once. */
    int result = vsnprintf(first_try, sizeof first_try, format, arguments);
    size_t count = (size_t)MAX(result, 0);
    char *text = result >= 0 ? managed_scratch(state, count + 1) : NULL;
    if (text != NULL && count < sizeof first_try) memcpy(text, first_try, count + 1);
    if (text != NULL && count >= sizeof first_try) result = vsnprintf(text, count + 1, format, again);
    va_end(again);

    if (result < 0 && errno == ENOMEM) managed_call_fail_no_memory(managed_call_of(state)); /* printf may allocate */
    if (result < 0) managed_call_refuse(managed_call_of(state), LOCKSTEP_BAD_SIZE, "printf cannot format this text");
    return text != NULL && result >= 0 ? (struct lockstep_bytes){text, count} : lockstep_text("");
}

/* --- replies and events --- */

static void managed_reply_append(struct managed_call *call, struct lockstep_bytes bytes)
{
    size_t total = call->reply_bytes + MIN(bytes.count, SIZE_MAX / 4);
    if (call->failure != 0 || !managed_call_allows_size(call, "a reply", total, 0, sizeof call->reply)) return;

    if (bytes.count > 0) memcpy(call->reply + call->reply_bytes, bytes.at, bytes.count);
    call->reply_bytes = total;
}

static void managed_reply(struct lockstep_state *state, struct lockstep_bytes bytes)
{
    if (state->call != NULL)
        state->call->write(state->call, bytes.at, bytes.count);
    else
        managed_reply_append(managed_call_of(state), bytes);
}

static void managed_reject(struct lockstep_state *state, struct lockstep_bytes why)
{
    struct managed_call *call = managed_call_of(state);
    if (call->failure == 0) call->reply_bytes = 0;
    managed_reply_append(call, why);
}

/* Buffer an event. Events are only published if the call succeeds (MS2). */
static void managed_emit(struct lockstep_state *state, struct lockstep_bytes name, const struct lockstep_bytes *parts,
                         size_t part_count)
{
    struct managed_call *call = managed_call_of(state);
    size_t bytes = 0;
    for (size_t i = 0; i < part_count; i++)
        if (__builtin_add_overflow(bytes, parts[i].count, &bytes)) bytes = SIZE_MAX;

    if (!managed_call_allows_change(call, "lockstep_emit") ||
        !managed_call_allows_size(call, "the name of an event", name.count, 1, LOCKSTEP_EVENT_NAME_BYTES_MAX) ||
        !managed_call_allows_size(call, "an event", bytes, 0, LOCKSTEP_EVENT_BYTES_MAX))
        return;

    const struct held_event event = {(uint32_t)name.count, (uint32_t)bytes};
    uint8_t *to = buffer_claim(&call->events, sizeof event + name.count + bytes);
    if (to == NULL) {
        managed_call_fail_no_memory(call);
        return;
    }

    memcpy(to, &event, sizeof event);
    to = copy_bytes(to + sizeof event, name.at, name.count);
    for (size_t i = 0; i < part_count; i++) to = copy_bytes(to, parts[i].at, parts[i].count);
    buffer_commit(&call->events, sizeof event + name.count + bytes);
    managed_call_count_write(call, sizeof event + name.count + bytes);
}

void managed_call_add_events(struct managed_call *call, struct slice bytes)
{
    if (bytes.size == 0) return;

    uint8_t *to = buffer_claim(&call->events, bytes.size);
    if (to == NULL) {
        managed_call_fail_no_memory(call);
        return;
    }

    memcpy(to, bytes.data, bytes.size);
    buffer_commit(&call->events, bytes.size);
}

/* --- timers and jobs --- */

static bool managed_call_allows_timer(struct managed_call *call, struct lockstep_bytes name)
{
    return managed_call_allows_size(call, "the name of a timer", name.count, 1, LOCKSTEP_TIMER_NAME_BYTES_MAX);
}

/* Implements lockstep_timer_set(). A time in the past is moved to just after the current command. Otherwise a timer
 * that keeps setting itself to time 0 would always be the oldest, and no other timer would fire (MS13). */
static void managed_timer_set(struct lockstep_state *state, struct lockstep_bytes name, uint64_t time_ns,
                              struct lockstep_bytes bytes)
{
    struct managed_call *call = managed_call_of(state);
    struct managed *managed = managed_of_call(call);
    if (!managed_call_allows_change(call, "lockstep_timer_set") || !managed_call_allows_timer(call, name) ||
        !managed_call_allows_size(call, "a timer", bytes.count, 0, LOCKSTEP_WORK_BYTES_MAX))
        return;

    if (managed->definition->on_timer == NULL)
        managed_call_refuse(call, LOCKSTEP_NO_RULE, "a timer needs .on_timer in LOCKSTEP_MANAGED");
    system_row_store(&managed->background, MANAGED_ROW_TIMER, slice_of_bytes(name.at, name.count), "", 0,
                     slice_of_bytes(bytes.at, bytes.count), MAX(time_ns, managed->time_ns + 1));
}

static bool managed_timer_get(struct lockstep_state *state, struct lockstep_bytes name, uint64_t *ret_time_ns)
{
    struct managed_call *call = managed_call_of(state);
    struct system_row row;
    const bool exists = managed_call_allows_timer(call, name) && managed_budget_spend(call, 0) &&
                        managed_rows_find(&managed_of_call(call)->background, MANAGED_ROW_TIMER,
                                          slice_of_bytes(name.at, name.count), &row);
    if (exists && ret_time_ns != NULL) *ret_time_ns = row.due_ns;
    return exists;
}

static bool managed_timer_cancel(struct lockstep_state *state, struct lockstep_bytes name)
{
    struct managed_call *call = managed_call_of(state);
    if (!managed_call_allows_change(call, "lockstep_timer_cancel") || !managed_timer_get(state, name, NULL))
        return false;

    system_row_remove(&managed_of_call(call)->background, MANAGED_ROW_TIMER, slice_of_bytes(name.at, name.count));
    return true;
}

static void managed_hold_job_event(struct lockstep_replies *events, const void *name, size_t name_bytes,
                                   const void *bytes, size_t count)
{
    struct managed_call *call = (void *)((char *)events - offsetof(struct managed_call, job_events));
    managed_emit(&call->interface, (struct lockstep_bytes){name, name_bytes}, &(struct lockstep_bytes){bytes, count},
                 1);
}

/* Implements lockstep_job(). Returns the job's id in scratch memory, or "" if the call has failed. */
static const char *managed_job(struct lockstep_state *state, const char *queue, struct lockstep_bytes request)
{
    struct managed_call *call = managed_call_of(state);
    struct managed *managed = managed_of_call(call);
    struct lockstep_replies *events = managed->events;
    struct job job;
    char id[JOB_ID_BYTES];

    if (!name_is_valid(queue)) managed_call_refuse(call, LOCKSTEP_BAD_SIZE, "the name of a queue must have " NAME_FORM);
    if (!managed_call_allows_change(call, "lockstep_job") ||
        !managed_call_allows_size(call, "the request of a job", request.count, 0, LOCKSTEP_WORK_BYTES_MAX) ||
        call->failure != 0)
        return "";

    /* The job counters are outside the map, so a rollback does not cover them. */
    if (!call->has_jobs) call->before_jobs = managed->counts;
    call->has_jobs = true;

    uint64_t owner = JOB_UNDECLARED;
    if (managed_handles(managed, LOCKSTEP_WORK_ANSWER, slice_of(queue)))
        owner = JOB_AWAITED;
    else if (LOCKSTEP_HAS(managed->definition, handles) && managed_handles(managed, LOCKSTEP_WORK_JOB, slice_of(queue)))
        owner = JOB_IGNORED;

    /* Adding a job may emit an event that wakes workers. Buffer that event too, in case the call is undone. */
    managed->events = &call->job_events;
    jobs_add(&managed->background, queue, JOB_BUCKET, owner, slice_of_bytes(request.at, request.count), &job);
    managed->events = events;

    return lockstep_string(state, bytes_of_slice(job_id(&job, id)));
}

static void managed_report_backfill(struct lockstep_state *state, const char *name, uint64_t done, uint64_t total,
                                    bool is_running)
{
    const struct managed *managed = managed_of_call(managed_call_of(state));
    struct application *report = managed->report;
    if (report == NULL || report->backfill_count >= APPLICATION_BACKFILLS_MAX) return;

    struct application_backfill *backfill = &report->backfills[report->backfill_count++];
    *backfill = (struct application_backfill){.done = done, .total = total};
    snprintf(backfill->name, sizeof backfill->name, "%s", name);

    if (!is_running)
        backfill->is_stopped = BACKFILL_FAILED;
    else if (managed_work_needs_space(managed))
        backfill->is_stopped = BACKFILL_NEEDS_SPACE;
}

/* The kit replaces this function. */
static void managed_ignore_advice(struct lockstep_state *state, const char *text)
{
    (void)state, (void)text;
}

static const struct lockstep_state_calls managed_calls = {
    .size = sizeof managed_calls,
    .get = managed_get,
    .put = managed_put,
    .remove = managed_remove,
    .next = managed_next,
    .count = managed_count,
    .reply = managed_reply,
    .reject = managed_reject,
    .emit = managed_emit,
    .scratch = managed_scratch,
    .format = managed_format,
    .usage = managed_usage,
    .timer_set = managed_timer_set,
    .timer_get = managed_timer_get,
    .timer_cancel = managed_timer_cancel,
    .job = managed_job,
    .report_backfill = managed_report_backfill,
    .fault = managed_fault,
    .prefetch = managed_prefetch_keys,
    .new_id = managed_new_id,
    .advise = managed_ignore_advice,
    .allow = managed_allow,
};

/* --- the beginning and the end of a call --- */

struct lockstep_state *managed_call_begin(struct managed_call *call, const struct lockstep_command *command,
                                          bool may_change)
{
    if (command == NULL) call->no_command.time_ns = managed_now_ns(managed_of_call(call));
    call->interface.command = command != NULL ? command : &call->no_command;
    call->interface.call = NULL;
    call->is_open = true;
    call->may_change = may_change;
    call->has_jobs = false;
    call->scanned_tables = 0;

    /* Within the default budget, no change counts as progress, so the CPU limit covers the whole call. */
    managed_budget_set(call, command != NULL ? call->default_budget : BUDGET_UNLIMITED);
    call->progress_left = call->free_steps = 0;
    if (call->budget > LOCKSTEP_BUDGET_DEFAULT) managed_budget_allow_progress(call);

    call->written_bytes = 0;
    call->failure = 0;
    call->reply_bytes = 0;
    return &call->interface;
}

struct lockstep_state *managed_call_begin_query(struct managed_call *call, const struct lockstep_command *asker)
{
    /* The first poll comes early, so that the kit can interrupt a loop over only a few pairs. */
    call->pairs_until_poll = 0;
    struct lockstep_state *state = managed_call_begin(call, asker, false);

    managed_budget_begin_query(call);
    return state;
}

static void managed_events_publish(const struct managed_call *call, struct lockstep_replies *replies)
{
    struct held_event event;
    const uint8_t *at = buffer_bytes(&call->events);
    const uint8_t *end = at + buffer_count(&call->events);
    for (; (size_t)(end - at) >= sizeof event; at += sizeof event + event.name_bytes + event.count) {
        memcpy(&event, at, sizeof event);

        /* Deferred events come from a snapshot, which may be corrupt. */
        if (sizeof event + event.name_bytes + event.count > (size_t)(end - at)) return;

        replies->event(replies, at + sizeof event, event.name_bytes, at + sizeof event + event.name_bytes, event.count);
        managed_call_progresses(call);
    }
}

/* Empty a buffer for the next call. A large buffer is freed, so that one huge call does not hold its memory forever. */
static void managed_list_clear(struct buffer *list)
{
    buffer_clear(list);
    if (list->capacity_bytes <= LIST_KEPT_BYTES_MAX) return;

    buffer_close(list);
    buffer_open(list, SIZE_MAX / 4);
}

static void managed_scratch_free(struct managed_call *call)
{
    call->scratch_used_bytes = 0;
    while (call->scratch_chunks != NULL) {
        struct scratch_chunk *chunk = call->scratch_chunks;
        call->scratch_chunks = chunk->older;
        free(chunk);
    }
}

int managed_call_end(struct managed_call *call, int returned, struct lockstep_replies *events)
{
    /* An invalid return value is a fault. A negative one keeps the author's explanation, if there is any. */
    if (!managed_is_result(returned) && (returned > 0 || call->reply_bytes == 0))
        managed_call_refuse(call, returned < 0 ? returned : LOCKSTEP_EINVAL,
                            "it returned %d; return 0, or a code of 1 to %d to refuse", returned, MANAGED_CODE_MAX);

    int result = call->failure != 0 ? call->failure : returned;
    call->is_open = false;

    if (call->budget_left < call->budget >> 1) managed_budget_end_costly(call);
    managed_budget_set(call, BUDGET_UNLIMITED);

    /* Only a rejection is undone. After a fault the state is discarded anyway. */
    if (result > 0 && call->has_jobs) managed_of_call(call)->counts = call->before_jobs;
    const int rc = result > 0 ? call->map->rollback(call->map) : call->map->commit(call->map);
    if (rc != 0) {
        managed_call_fail_no_memory(call);
        return LOCKSTEP_ENOMEM;
    }

    if (result == 0 && events != NULL) managed_events_publish(call, events);

    managed_list_clear(&call->events);
    managed_scratch_free(call);
    return result;
}

void managed_call_open(struct managed_call *call, const struct lockstep_host *host)
{
    memset(call, 0, offsetof(struct managed_call, scratch));
    call->interface = (struct lockstep_state){.size = sizeof call->interface, .calls = &managed_calls, .host = host};
    buffer_open(&call->events, SIZE_MAX / 4);
    call->job_events.event = managed_hold_job_event;
    call->no_command = (struct lockstep_command){.size = sizeof call->no_command, .client = ""};
    managed_budget_open(call, host->definition);

    call->map = host->map;
    for (unsigned i = 0; i < MANAGED_KEYSPACES; i++) call->totals[i] = call->map->totals(call->map, i);
}

void managed_call_close(struct managed_call *call)
{
    buffer_close(&call->events);
    managed_scratch_free(call);
}
