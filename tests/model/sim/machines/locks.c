/* SPDX-License-Identifier: Apache-2.0 */
/* locks.c - a managed machine with timers and jobs, in two versions.
 *     hold NAME MS HOW      take a lock that ends by a timer; HOW is a letter of locks.h
 *     extend NAME MS HOW    replace the lock's timer
 *     free NAME             cancel that timer
 *     print HOW             ask for a job
 * The map has "name/NAME" with the lock's ticket, in decimal in version 1, and in hexadecimal in version 2. The lock's timer has
 * the same name. The map also has a note for each timer and each job, which the handler removes. A handler that finds no note
 * has a fault, and so the seed fails. ../notes.c compares the notes with the runtime's lists. */
#include "tests/model/sim/audit/locks.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "lockstep/state.h"

#if VERSION == 1
#define VERSION_TEXT  "1"
#define TICKET_FORMAT "%c%" PRIu64
enum { BASE = 10, OTHER_BASE = 16 };
#else
#define VERSION_TEXT  "2"
#define TICKET_FORMAT "%c%" PRIx64
enum { BASE = 16, OTHER_BASE = 10 };
#endif

enum { HELD = 1, FREE = 2, SYNTAX = 3, BROKEN = -1, GROWTH_BYTES = 1000, MS = 1000000 };

static char locks_how(struct lockstep_bytes bytes)
{
    return bytes.count > 0 ? *(const char *)bytes.at : LOCKS_PLAIN;
}

static uint64_t locks_ticket_number(struct lockstep_state *state, struct lockstep_bytes ticket, int base)
{
    return strtoull(lockstep_string(state, ticket) + 1, NULL, base);
}

/* A timer's bytes are its ticket in decimal, because convert() cannot change the bytes of a dead letter. */
static struct lockstep_bytes lock_timer_bytes(struct lockstep_state *state, struct lockstep_bytes ticket)
{
    return lockstep_format(state, "%c%" PRIu64, locks_how(ticket), locks_ticket_number(state, ticket, BASE));
}

static struct lockstep_bytes locks_timer_note(struct lockstep_state *state, struct lockstep_bytes bytes)
{
    return lockstep_format(state, LOCKS_TIMER_NOTE "%s", lockstep_string(state, bytes));
}

/* Returns whether the lock is held. The note stays if the timer is gone, because the timer is then a dead letter. */
static bool lock_forget_timer(struct lockstep_state *state, struct lockstep_bytes name)
{
    struct lockstep_bytes ticket;
    if (!lockstep_get(state, name, &ticket)) return false;
    if (lockstep_timer_get(state, name, NULL))
        (void)lockstep_delete(state, locks_timer_note(state, lock_timer_bytes(state, ticket)));
    return true;
}

/* Take the lock, from its holder if there is one. Returns whether there was one. */
static bool lock_take(struct lockstep_state *state, struct lockstep_bytes name, uint64_t ms, char how)
{
    const bool was_held = lock_forget_timer(state, name);
    const uint64_t end_ns = state->command->time_ns + ms * MS;
    struct lockstep_bytes last = lockstep_text("0");
    (void)lockstep_get(state, lockstep_text("tickets"), &last);
    const uint64_t number = strtoull(lockstep_string(state, last), NULL, 10) + 1;
    const struct lockstep_bytes ticket = lockstep_format(state, TICKET_FORMAT, how, number),
                                bytes = lock_timer_bytes(state, ticket);
    lockstep_put(state, lockstep_text("tickets"), lockstep_format(state, "%" PRIu64, number));
    lockstep_put(state, name, ticket);
    lockstep_put(state, locks_timer_note(state, bytes), lockstep_format(state, "%" PRIu64, end_ns + (ms == 0)));
    lockstep_timer_set(state, name, end_ns, bytes);
    lockstep_emit(state, name, lockstep_text("held"));
    return was_held;
}

static int lock_free(struct lockstep_state *state, struct lockstep_bytes name)
{
    if (!lock_forget_timer(state, name)) return lockstep_reject(state, FREE, "nobody holds the lock");
    (void)lockstep_timer_cancel(state, name);
    (void)lockstep_delete(state, name);
    lockstep_emit(state, name, lockstep_text("free"));
    return 0;
}

static void locks_print(struct lockstep_state *state, char how)
{
    const struct lockstep_bytes request = lockstep_format(state, "%c%" PRIu64, how, state->command->position);
    lockstep_put(state, lockstep_format(state, LOCKS_JOB_NOTE "%s", lockstep_job(state, "statements", request)),
                 request);
}

/* The changes come before the tests, so that a refusal has something to undo. */
static int locks_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *line = lockstep_string(state, command);
    char verb[8], word[16], how = LOCKS_PLAIN;
    uint64_t ms = 0;
    if (sscanf(line, "%7s %15s %" SCNu64 " %c", verb, word, &ms, &how) < 2) return SYNTAX;
    const struct lockstep_bytes name = lockstep_format(state, "name/%s", word);
    if (strcmp(verb, "hold") == 0)
        return lock_take(state, name, ms, how) ? lockstep_reject(state, HELD, "somebody holds the lock") : 0;
    if (strcmp(verb, "extend") == 0)
        return lock_take(state, name, ms, how) ? 0 : lockstep_reject(state, FREE, "nobody holds the lock");
    if (strcmp(verb, "free") == 0) return lock_free(state, name);
    locks_print(state, word[0]);
    return strcmp(verb, "print") == 0 ? 0 : SYNTAX;
}

static int locks_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    (void)query;
    return lockstep_printf(state, "%" PRIu64,
                           lockstep_count(state, &(struct lockstep_range){.prefix = lockstep_text("name/")}));
}

/* The common end of all handlers. The audit marks a tick that may crash, and a dead letter that is sent again. */
static int locks_behave(struct lockstep_state *state, const char *event, char how, struct lockstep_bytes name)
{
    const bool is_tick = state->command->kind == LOCKSTEP_TICK || state->command->kind == LOCKSTEP_TICK_AFTER_SKIP;
    const bool is_marked = state->command->term == 0;
    lockstep_emit(state, lockstep_text(event), name);
    if (how == LOCKS_CRASHES && is_tick && is_marked) return LOCKS_CODE_CRASHED;
    if (how == LOCKS_GROWS && !lockstep_delete(state, lockstep_text("ballast")))
        lockstep_put(state, lockstep_text("ballast"), lockstep_format(state, "%*d", GROWTH_BYTES, 0));
    if (how != LOCKS_AGAIN && how != LOCKS_REFUSES) return 0;
    (void)lock_take(state, name, 0, LOCKS_PLAIN);
    locks_print(state, LOCKS_PLAIN);
    return how == LOCKS_REFUSES && (is_tick || !is_marked) ? LOCKS_CODE_REFUSED : 0;
}

static int locks_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    const struct lockstep_bytes note = locks_timer_note(state, bytes);
    struct lockstep_bytes end, ticket;
    if (!lockstep_get(state, note, &end))
        return lockstep_reject(state, BROKEN, "A32: a timer fires twice, or was cancelled or replaced");
    if (state->command->time_ns < strtoull(lockstep_string(state, end), NULL, 10))
        return lockstep_reject(state, BROKEN, "A32: a timer fires early");
    (void)lockstep_delete(state, note);
    /* The lock of a dead letter may have been taken again. */
    if (lockstep_get(state, name, &ticket) &&
        locks_ticket_number(state, ticket, BASE) == locks_ticket_number(state, bytes, 10))
        (void)lockstep_delete(state, name);
    return locks_behave(state, "fired", locks_how(bytes), name);
}

static int locks_end_job(struct lockstep_state *state, const struct lockstep_job *job, const char *event, char how)
{
    const struct lockstep_bytes note = lockstep_format(state, LOCKS_JOB_NOTE "%s", job->id);
    struct lockstep_bytes request;
    if (!lockstep_get(state, note, &request)) return lockstep_reject(state, BROKEN, "A33: a job ends twice");
    if (strcmp(lockstep_string(state, request), lockstep_string(state, job->request)) != 0)
        return lockstep_reject(state, BROKEN, "A33: a job comes back with another request");
    (void)lockstep_delete(state, note);
    return locks_behave(state, event, how, lockstep_text("name/1"));
}

static int locks_on_answer(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes answer)
{
    return locks_end_job(state, job, "answered", locks_how(answer));
}

static int locks_on_failure(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes why)
{
    (void)why;
    return locks_end_job(state, job, "given up", locks_how(job->request));
}

static int locks_convert(struct lockstep_state *state, const char *from_version)
{
    (void)from_version;
    for (struct lockstep_range names = {.prefix = lockstep_text("name/")}; lockstep_next(state, &names);)
        lockstep_put(state, names.key,
                     lockstep_format(state, TICKET_FORMAT, locks_how(names.value),
                                     locks_ticket_number(state, names.value, OTHER_BASE)));
    return 0;
}

/* A lock outlives its timer only as long as the note does. */
static int locks_invariant(struct lockstep_state *state)
{
    for (struct lockstep_range names = {.prefix = lockstep_text("name/")}; lockstep_next(state, &names);)
        if (!lockstep_get(state, locks_timer_note(state, lock_timer_bytes(state, names.value)), NULL))
            return lockstep_reject(state, HELD, "a lock is held, though its timer has fired");
    return 0;
}

LOCKSTEP_MANAGED("sim-locks", VERSION_TEXT, .apply = locks_apply, .query = locks_query, .on_timer = locks_on_timer,
                 .on_answer = locks_on_answer, .on_failure = locks_on_failure, .convert = locks_convert,
                 .invariant = locks_invariant);
