/* SPDX-License-Identifier: Apache-2.0 */
/* mistaken_managed.c - a managed machine for test_kit.py, with the mistake that the variable MACHINE_MISTAKE names.
 * `add N` adds, `mark` remembers the total for a second, and `recall` and every query answer the remembered total. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#include "lockstep/state.h"

#ifndef VERSION
#define VERSION "1"
#endif
#ifndef SPOILS_CONVERT /* 1 = the mistakes of spoil() are made only in convert() */
#define SPOILS_CONVERT 0
#endif

static long static_mark;
static const volatile char *kept_mark;

static bool makes(const char *mistake)
{
    return getenv("MACHINE_MISTAKE") != NULL && strcmp(getenv("MACHINE_MISTAKE"), mistake) == 0;
}

static long number_at(struct lockstep_state *state, const char *key)
{
    struct lockstep_bytes value = {"0", 1};
    lockstep_get(state, lockstep_text(key), &value);
    return atol(makes("unterminated") ? (const char *)value.at : lockstep_string(state, value));
}

static void number_put(struct lockstep_state *state, const char *key, long number)
{
    lockstep_put(state, lockstep_text(key), lockstep_format(state, "%ld", number));
}

static long nanoseconds(void)
{
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    return now.tv_nsec;
}

/* Each of these mistakes is possible in every function that changes the map. */
static void spoil(struct lockstep_state *state)
{
    struct {
        char kind;
        long number;
    } padded[24];
    struct lockstep_range all = {0};
    struct lockstep_bytes value;
    for (size_t i = 0; i < sizeof padded / sizeof padded[0]; i++) padded[i].kind = 'p', padded[i].number = 0;
    if (makes("get") && lockstep_get(state, lockstep_text("total"), &value)) *(char *)value.at = 'x';
    if (makes("next key") && lockstep_next(state, &all)) *(char *)all.key.at = 'x';
    if (makes("padded value"))
        lockstep_put(state, lockstep_text("pad"), (struct lockstep_bytes){padded, sizeof padded});
    if (makes("padded key")) lockstep_put(state, (struct lockstep_bytes){padded, sizeof padded}, lockstep_text(""));
    if (makes("scratch"))
        lockstep_put(state, lockstep_text("new"), (struct lockstep_bytes){lockstep_scratch(state, 4), 4});
    if (makes("clock")) number_put(state, "noise", nanoseconds());
    if (makes("rand")) number_put(state, "noise", rand());
}

/* Caches the number of keys until the next command, even if the loop was interrupted. */
static int count_keys_once(struct lockstep_state *state)
{
    static uint64_t counted_ns = UINT64_MAX;
    static long count;

    if (counted_ns != state->command->time_ns) {
        counted_ns = state->command->time_ns;
        count = 0;
        for (struct lockstep_range all = {0}; lockstep_next(state, &all);) count++;
    }
    return lockstep_printf(state, "%ld", count);
}

static int mistaken_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    struct lockstep_range all = {0};
    (void)query;
    if (makes("query next") && lockstep_next(state, &all)) *(char *)all.value.at = 'x';
    if (makes("query put") && state->command->position == 0) number_put(state, "asked", 1);
    if (makes("query emit") && state->command->position == 0) lockstep_emit(state, lockstep_text("asked"), query);
    if (makes("query timer") && state->command->position == 0) lockstep_timer_cancel(state, lockstep_text("due"));
    if (makes("query code") && state->command->position == 0) return -1;
    if (makes("partial") && state->command->position == 0) return count_keys_once(state);
    const bool keeps = makes("kept") || makes("kept command") || makes("kept text");
    if (keeps && kept_mark != NULL) return lockstep_printf(state, "%d", *kept_mark);
    if (makes("new key") && strcmp(VERSION, "1") != 0) return lockstep_printf(state, "%ld", number_at(state, "mark2"));
    return lockstep_printf(state, "%ld", makes("static") ? static_mark : number_at(state, "mark"));
}

/* No two of these timers are due at the same time. */
static void invoice_schedule(struct lockstep_state *state)
{
    const uint64_t position = state->command->position;
    const struct lockstep_bytes name = lockstep_format(state, "invoice %c", (int)('a' + position % 26));
    lockstep_timer_set(state, name, state->command->time_ns + 1000 + position, lockstep_text(""));
}

static int invoice_write(struct lockstep_state *state, struct lockstep_bytes name)
{
    struct lockstep_bytes key = lockstep_format(state, "invoice/%012ld", (long)state->command->position);
    if (makes("constant key")) key = lockstep_text("v2/shard/3/4/5/6/7/8/9"); /* the positions of a short script */
    if (makes("position collects")) (void)lockstep_get(state, key, NULL);

    lockstep_put(state, key, name);
    return 0;
}

/* A correct recurring timer without drift. After an outage, it fires once for each missed period. */
static int meter_schedule(struct lockstep_state *state, uint64_t previous_ns)
{
    const uint64_t due_ns = previous_ns + 60000000000;
    lockstep_timer_set(state, lockstep_text("meter"), due_ns, lockstep_format(state, "%" PRIu64, due_ns));
    return 0;
}

static int mistaken_init(struct lockstep_state *state)
{
    return makes("catches up") ? meter_schedule(state, state->command->time_ns) : 0;
}

static int mistaken_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *line = lockstep_string(state, command);
    struct lockstep_bytes mark;
    long amount;
    if (strcmp(line, "recall") == 0) return mistaken_query(state, command);
    if (sscanf(line, "add %9ld", &amount) == 1) {
        number_put(state, "total", number_at(state, "total") + amount);
        return 0;
    }
    if (strcmp(line, "mark") != 0) return makes("code") ? 1000 : lockstep_reject(state, 1, "no such command");
    static_mark = number_at(state, "total");
    number_put(state, "mark", static_mark);
    if (makes("new key") && strcmp(VERSION, "1") != 0) number_put(state, "mark2", static_mark);
    lockstep_timer_set(state, lockstep_text("due"), state->command->time_ns + 1000000000, lockstep_text("3"));
    if (makes("position") || makes("position collects") || makes("constant key")) invoice_schedule(state);
    if (makes("hidden row")) state->calls->advise(state, "a scan of marks has left out a new row");
    (void)lockstep_job(state, "audits", lockstep_format(state, "%ld", static_mark));
    if (lockstep_get(state, lockstep_text("mark"), &mark)) kept_mark = mark.at;
    if (makes("kept command")) kept_mark = command.at;
    if (makes("kept text")) kept_mark = lockstep_format(state, "%ld", static_mark).at;
    if (makes("prefetch pointer")) lockstep_prefetch_keys(state, &(struct lockstep_bytes){NULL, 1}, 1);
    if (!SPOILS_CONVERT) spoil(state);
    return 0;
}

/* A timer may leave work for its next call. The bytes are the number of calls that are left. */
static int mistaken_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    if (*(const char *)name.at == 'i') return invoice_write(state, name);
    if (*(const char *)name.at == 'm') return meter_schedule(state, strtoull(lockstep_string(state, bytes), NULL, 10));
    if (makes("timer crash")) abort();
    if (makes("timer refusal")) return lockstep_reject(state, 7, "not now");
    const long left = atol(makes("timer unterminated") ? (const char *)bytes.at : lockstep_string(state, bytes)) -
                      !makes("timer endless");
    if (left > 0) {
        lockstep_timer_set(state, name, 0, lockstep_format(state, "%ld", left));
        return 0;
    }
    lockstep_delete(state, lockstep_text("mark"));
    lockstep_delete(state, lockstep_text("mark2"));
    return 0;
}

static int mistaken_on_answer(struct lockstep_state *state, const struct lockstep_job *job,
                              struct lockstep_bytes answer)
{
    lockstep_emit(state, lockstep_format(state, "%s/%s", job->queue, lockstep_string(state, job->request)), answer);
    return 0;
}

/* Refuses unless it is called for an upgrade from version 1. */
static int mistaken_convert(struct lockstep_state *state, const char *from_version)
{
    if (strcmp(from_version, "1") != 0 || makes("refusal")) return lockstep_reject(state, 1, "too old");
    spoil(state);
    return 0;
}

static void mistaken_prefetch(struct lockstep_prefetch *prefetch, struct lockstep_bytes command)
{
    if (makes("prefetch crash")) abort();
    lockstep_prefetch_key(prefetch, command);
}

LOCKSTEP_MANAGED("mistaken", VERSION, .apply = mistaken_apply, .query = mistaken_query, .on_timer = mistaken_on_timer,
                 .on_answer = mistaken_on_answer, .on_failure = mistaken_on_answer, .convert = mistaken_convert,
                 .prefetch = mistaken_prefetch, .init = mistaken_init);
