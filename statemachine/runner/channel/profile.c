/* SPDX-License-Identifier: Apache-2.0 */
/* profile.c - counts and times the calls of the state machine by method, and reports faults and slow calls.
 *
 * A command or a query is one call, unless the state machine divides it with host->end_call(), as the runtimes do for
 * the timers of a tick and the turns of entities.
 *
 * Reading the clock costs a tenth of a quick call. So time is measured per "span": consecutive calls of one method
 * within a log entry, at whose end the runner reads the clock anyway. A method that takes long enough to pay for the
 * clock gets a span for each call, which gives a slow call its exact position.
 *
 * Thread: the state machine thread. Owns: runner->profile, and the channel's table. */
#include <stdio.h>
#include <sys/param.h>

#include "proto/api/methods.h"
#include "statemachine/runner/internal.h"

enum {
    NS_PER_CLOCK_READ = 5000, /* keeps the cost of timing near 1 % */
    FIRST_TIMED_CALLS = 100,  /* of a method whose speed is not known yet */
};

const char *const profile_kind_names[] = {"command", "query", "timer"};
const char *const profile_outcome_names[] = {"ok", "rejected", "faulted"};

const struct profile_key profile_fixed_keys[] = {
    {PROFILE_COMMAND, "apply"},   {PROFILE_QUERY, "query"},   {PROFILE_TIMER, "tick"},
    {PROFILE_COMMAND, "(other)"}, {PROFILE_QUERY, "(other)"}, {PROFILE_TIMER, "(other)"},
};

bool profile_key_is_valid(const struct profile_key *key)
{
    static const char allowed[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-./()";
    const size_t bytes = strnlen(key->name, sizeof key->name);

    return key->kind < PROFILE_KINDS && bytes > 0 && bytes < sizeof key->name && strspn(key->name, allowed) == bytes;
}

/* --- rows --- */

static uint32_t profile_add_row(struct runner *runner, const struct profile_key *key)
{
    struct profile_table *table = runner->channel.profile;
    const uint32_t row = runner->profile.row_count++;
    table->rows[row] = (struct profile_row){.key = *key};
    runner->profile.timed_calls[row] = FIRST_TIMED_CALLS;

    /* release: pairs with the acquire load in profile_collect_counts() */
    atomic_store_explicit(&table->count, row + 1, memory_order_release);
    return row;
}

void runner_profile_open(struct runner *runner)
{
    for (size_t i = 0; i < PROFILE_FIXED_ROWS; i++) (void)profile_add_row(runner, &profile_fixed_keys[i]);
}

/* FNV-1a, including the final 0. */
static uint64_t profile_hash_text(uint64_t hash, const char *text)
{
    const uint64_t prime = UINT64_C(0x100000001b3);
    for (; *text != 0; text++) hash = (hash ^ (uint8_t)*text) * prime;
    return hash * prime;
}

/* Find or add the row of a method. Only hashes are compared: a collision would merely merge two rows. */
static uint32_t profile_find_row(struct runner *runner, enum profile_kind kind, const char *scope, const char *name)
{
    struct runner_profile *profile = &runner->profile;
    const uint64_t seed = UINT64_C(0xcbf29ce484222325) * (kind + 1);
    const uint64_t hash = profile_hash_text(profile_hash_text(seed, scope), name);

    size_t slot = hash % PROFILE_SLOTS;
    for (; profile->slots[slot].row != 0; slot = (slot + 1) % PROFILE_SLOTS)
        if (profile->slots[slot].hash == hash) return profile->slots[slot].row;
    if (profile->row_count == PROFILE_METHODS_MAX) return PROFILE_ROW_OTHER + kind;

    struct profile_key key = {.kind = (uint8_t)kind};
    const int bytes = snprintf(key.name, sizeof key.name, "%s%s%s", scope, scope[0] != 0 ? "." : "", name);
    if ((size_t)bytes >= sizeof key.name || !profile_key_is_valid(&key)) return PROFILE_ROW_OTHER + kind;

    profile->slots[slot] = (struct profile_slot){hash, profile_add_row(runner, &key)};
    return profile->slots[slot].row;
}

static uint64_t profile_count_calls(const struct profile_row *row)
{
    return row->calls[PROFILE_OK] + row->calls[PROFILE_REJECTED] + row->calls[PROFILE_FAULTED];
}

/* --- spans --- */

/* Tell the node about a call. If the mailbox is full, the call is only counted. */
static void profile_put_record(struct runner *runner, enum record_type type, const struct profile_record *record,
                               struct slice text)
{
    const size_t text_bytes = MIN(text.size, PROFILE_TEXT_BYTES_MAX - 1);
    uint8_t *place = mailbox_claim(&runner->channel.calls, sizeof *record + text_bytes);
    if (place == NULL) return;

    memcpy(place, record, sizeof *record);
    if (text_bytes > 0) memcpy(place + sizeof *record, text.data, text_bytes);
    mailbox_publish(&runner->channel.calls, type, sizeof *record + text_bytes);
}

/* Report a call of the current span. */
__attribute__((cold)) static void profile_report(struct runner *runner, enum record_type type, log_position first,
                                                 uint64_t spent_ns, struct slice text)
{
    struct profile_record record = {.row = runner->profile.span_row, .spent_ns = spent_ns};
    if (runner->profile.runs_queries) {
        record.position = record.last_position = runner->board->applied_position;
    } else {
        record.position = first;
        record.last_position = runner->board->call_position;
        record.index = runner->run.command.index;
        record.time_ns = runner->run.command.time_ns;
    }

    if (type == RECORD_FAULTED_CALL && runner->profile.stack[0] != 0)
        memcpy(record.backtrace, runner->profile.stack, sizeof record.backtrace);
    profile_put_record(runner, type, &record, text);
}

void runner_profile_end_span(struct runner *runner, uint64_t now_ns)
{
    struct runner_profile *profile = &runner->profile;
    struct profile_row *row = &runner->channel.profile->rows[profile->span_row];
    const uint64_t calls = profile_count_calls(row) - profile->calls_before_span;
    const uint64_t spent_ns = now_ns - profile->span_ns;
    const log_position first = profile->span_position;

    profile->span_ns = now_ns;
    profile->span_position = runner->run.cursor.position;
    if (calls == 0) return;

    profile->calls_before_span += calls;
    profile_counter_add(&row->spent_ns, spent_ns);
    if (spent_ns < calls * NS_PER_CLOCK_READ) return;

    /* The longer this span took, the more of the method's next calls are timed one by one. */
    uint64_t *timed_calls = &profile->timed_calls[profile->span_row];
    *timed_calls = MAX(*timed_calls, spent_ns / NS_PER_CLOCK_READ);
    profile->quick_counter = NULL;

    if (spent_ns > row->longest_ns) row->longest_ns = spent_ns;
    if (spent_ns >= PROFILE_SLOW_NS) profile_report(runner, RECORD_SLOW_CALL, first, spent_ns, slice_of(""));
}

/* Continue with a span of another method. If the old span has no calls, its time passes to the new one. */
static void profile_switch_span(struct runner *runner, uint32_t row)
{
    struct runner_profile *profile = &runner->profile;
    const struct profile_row *rows = runner->channel.profile->rows;
    if (profile_count_calls(&rows[profile->span_row]) != profile->calls_before_span)
        runner_profile_end_span(runner, runner_clock_ns(runner));

    profile->span_row = row;
    profile->span_position = runner->run.command.position;
    profile->calls_before_span = profile_count_calls(&rows[row]);
}

/* --- calls --- */

static enum profile_kind profile_current_kind(const struct runner *runner)
{
    if (runner->profile.runs_queries) return PROFILE_QUERY;
    return command_is_tick(runner->run.command.kind) ? PROFILE_TIMER : PROFILE_COMMAND;
}

/* Whether an earlier process has counted the current command. */
static bool profile_is_replay(const struct runner *runner)
{
    const struct lockstep_command *command = &runner->run.command;
    if (runner->profile.runs_queries) return false;

    return command->index <= runner->setup.counted_index || command->position <= runner->setup.counted_position;
}

static void profile_set_running(struct runner *runner, uint32_t row)
{
    runner->profile.running = row;
    runner->profile.quick_counter = NULL;
    atomic_store_explicit(&runner->channel.profile->running, row, memory_order_relaxed);
}

static void profile_begin_call(struct runner *runner, uint32_t row)
{
    profile_set_running(runner, row);
    if (row != runner->profile.span_row) profile_switch_span(runner, row);
}

static inline uint32_t profile_current_row(const struct runner *runner)
{
    const uint32_t running = runner->profile.running;
    return running != 0 ? running : PROFILE_ROW_UNNAMED + profile_current_kind(runner);
}

static inline void profile_count_call(struct runner *runner, enum profile_outcome outcome, struct slice why)
{
    struct runner_profile *profile = &runner->profile;
    const uint32_t row = profile_current_row(runner);
    profile_set_running(runner, 0);
    if (profile_is_replay(runner)) {
        profile->stack[0] = 0;
        return;
    }

    if (row != profile->span_row) profile_switch_span(runner, row);
    _Atomic uint64_t *calls = runner->channel.profile->rows[row].calls;
    profile_counter_add(&calls[outcome], 1);
    if (outcome == PROFILE_FAULTED) profile_report(runner, RECORD_FAULTED_CALL, runner->run.command.position, 0, why);
    profile->stack[0] = 0;
    if (profile->runs_queries) return; /* the runner ends a span after each query */

    if (profile->timed_calls[row] > 0) {
        profile->timed_calls[row]--;
        profile->span_position = runner->run.command.position;
        runner_profile_end_span(runner, runner_clock_ns(runner));
    } else if (row == PROFILE_ROW_UNNAMED + PROFILE_COMMAND && !profile->is_divided) {
        profile->quick_counter = &calls[PROFILE_OK];
    } else {
        /* An earlier span may have ended within this command. */
        profile->span_position = MIN(profile->span_position, runner->run.command.position);
    }
}

/* The outcome for a code of enum lockstep_refusal, or of the author. */
static enum profile_outcome profile_outcome_of(int32_t code)
{
    if (code == 0 || code == LOCKSTEP_PENDING) return PROFILE_OK;
    return code == LOCKSTEP_FAULTED || code == LOCKSTEP_READ_ONLY ? PROFILE_FAULTED : PROFILE_REJECTED;
}

void runner_profile_begin_method(struct runner *runner, const struct service_method *method)
{
    uint32_t *row = &runner->profile.service_rows[method - runner->service->methods];
    if (*row == 0) *row = profile_find_row(runner, profile_current_kind(runner), "", method->path);

    profile_begin_call(runner, *row);
}

void runner_profile_answer(struct runner *runner, uint32_t kind, int32_t code, struct slice reply)
{
    struct runner_profile *profile = &runner->profile;
    if (profile->is_divided) {
        profile->is_divided = false;
        if (profile->running == 0) return;
    }

    /* A plain state machine may use any code for its rejections. */
    enum profile_outcome outcome = code < 0 ? PROFILE_FAULTED : profile_outcome_of(code);
    if (code > 0 && runner->runtime->kind == RUNTIME_NONE) outcome = PROFILE_REJECTED;

    const struct pb_method *built_in = command_is_method(kind) ? pb_method_of(kind) : NULL;

    /* Clients probe for shards and entities in this way, which is no error of the application. */
    if (built_in != NULL && profile->running == 0 && code == LOCKSTEP_NO_METHOD) return;

    if (built_in != NULL && profile->running == 0)
        profile->running = profile_find_row(runner, profile_current_kind(runner), "", built_in->path);
    if (built_in != NULL && outcome == PROFILE_FAULTED && code > 0) reply = pb_error_of(code, reply).message;

    profile_count_call(runner, outcome, reply);
}

/* --- queries that continue in a reader --- */

void runner_profile_drop_call(struct runner *runner)
{
    struct runner_profile *profile = &runner->profile;
    const uint32_t row = profile->running != 0 ? profile->running : PROFILE_ROW_UNNAMED + PROFILE_QUERY;
    const uint64_t now_ns = runner_clock_ns(runner);

    profile_counter_add(&runner->channel.profile->rows[row].spent_ns, now_ns - profile->span_ns);
    profile->span_ns = now_ns;
    profile->is_divided = false;
    profile->stack[0] = 0;
    profile_set_running(runner, 0);
}

uint32_t runner_profile_row_of_reader(struct runner *runner, const struct channel *reader)
{
    /* A reader begins with the fixed rows. Its table is untrusted, so check a copy of the key. */
    const struct profile_key key = reader->profile->rows[PROFILE_FIXED_ROWS].key;
    if (!profile_key_is_valid(&key)) return PROFILE_ROW_UNNAMED + PROFILE_QUERY;

    return profile_find_row(runner, PROFILE_QUERY, "", key.name);
}

/* The row of the call in which a rehearsal has ended. The same crash in the log would count there. */
static uint32_t profile_row_of_rehearsal(struct runner *runner, const struct channel *reader)
{
    const uint32_t running = reader->profile->running;
    if (running < PROFILE_FIXED_ROWS || running >= PROFILE_METHODS_MAX) return PROFILE_ROW_UNNAMED + PROFILE_COMMAND;

    const struct profile_key key = reader->profile->rows[running].key;
    if (!profile_key_is_valid(&key)) return PROFILE_ROW_UNNAMED + PROFILE_COMMAND;

    return profile_find_row(runner, PROFILE_COMMAND, "", key.name);
}

/* Count calls that have run elsewhere, and so belong to no span. */
static void profile_add_foreign_calls(struct runner *runner, uint32_t row, enum profile_outcome outcome, uint64_t calls)
{
    profile_counter_add(&runner->channel.profile->rows[row].calls[outcome], calls);
    if (row == runner->profile.span_row) runner->profile.calls_before_span += calls;
}

void runner_profile_merge(struct runner *runner, uint32_t row, struct channel *reader)
{
    const uint32_t row_count = reader->profile->count;
    for (uint32_t i = 0; i < MIN(row_count, PROFILE_METHODS_MAX); i++) {
        const struct profile_row *from = &reader->profile->rows[i];
        profile_counter_add(&runner->channel.profile->rows[row].spent_ns, from->spent_ns);
        for (enum profile_outcome outcome = 0; outcome < PROFILE_OUTCOMES; outcome++)
            profile_add_foreign_calls(runner, row, outcome, from->calls[outcome]);
    }

    struct profile_record record;
    for (struct mailbox_record report; mailbox_peek(&reader->calls, &report); mailbox_pass(&reader->calls)) {
        if (report.count < sizeof record) continue;

        memcpy(&record, report.bytes, sizeof record);
        record.row = row;
        profile_put_record(runner, report.type, &record,
                           slice_of_bytes(report.bytes + sizeof record, report.count - sizeof record));
    }
}

void runner_profile_add_crash(struct runner *runner, const struct channel *reader, enum reader_use use,
                              const struct backtrace *backtrace, const char *why)
{
    const bool is_rehearsal = use == READER_FOR_REHEARSAL;
    const uint32_t row =
        is_rehearsal ? profile_row_of_rehearsal(runner, reader) : runner_profile_row_of_reader(runner, reader);

    const log_position position = runner->board->applied_position;
    struct profile_record record = {
        .row = row, .position = position, .last_position = position, .is_rehearsal = is_rehearsal};
    memcpy(record.backtrace, backtrace->offsets, sizeof record.backtrace);

    profile_add_foreign_calls(runner, row, PROFILE_FAULTED, 1);
    profile_put_record(runner, RECORD_FAULTED_CALL, &record, slice_of(why));
}

/* --- the functions of struct lockstep_host --- */

/* A handler may share its code with init() or convert(), which are not counted. */
static bool profile_is_in_call(const struct runner *runner)
{
    if (runner->profile.runs_queries) return runner->board->call == CALL_QUERY;
    return runner->run.state == COMMAND_TAKEN;
}

void runner_profile_name_call(void *context, const char *scope, const char *name)
{
    struct runner *runner = context;
    if (scope == NULL || name == NULL || !profile_is_in_call(runner)) return;

    profile_begin_call(runner, profile_find_row(runner, profile_current_kind(runner), scope, name));
}

void runner_profile_end_call(void *context, int32_t code, const char *why, size_t why_bytes)
{
    struct runner *runner = context;
    if (!profile_is_in_call(runner)) return;

    /* A fault after an interruption is dropped with the result (H9). */
    if (runner_in_query == runner && runner->readers.is_interrupted) return;

    runner->profile.is_divided = true;
    profile_count_call(runner, profile_outcome_of(code), slice_of_bytes(why, why != NULL ? why_bytes : 0));
}

void runner_profile_report_budget(void *context, uint64_t used, uint64_t budget)
{
    struct runner *runner = context;
    if (!profile_is_in_call(runner)) return;

    struct profile_row *row = &runner->channel.profile->rows[profile_current_row(runner)];
    row->budget_used = used;
    row->budget = budget;
    row->costly_calls++;
}

void runner_profile_record_stack(void *context)
{
    struct runner *runner = context;
    if (runner->env.read_stack == NULL || !profile_is_in_call(runner)) return;

    runner->env.read_stack(runner->profile.stack);
    runner->profile.quick_counter = NULL; /* the end of the call must clear the stack */
}
