/* SPDX-License-Identifier: Apache-2.0 */
/* notes.c - compares the notes of tests/model/sim/machines/locks.c with the timers, the jobs and the dead letters
 * that its runtime lists.
 * The state machine itself finds a call that comes twice or early. This file finds the work that is lost, is left
 * over, or is late.
 * Rules, defined in kit/sim/README.md: A32 timers-fire-once; A33 jobs-end-once.
 *
 * A *note* is a key that the state machine puts into its own map when it sets a timer or creates a job, and deletes
 * when that work ends. The notes are thus an independent list of the work that the runtime still owes. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "statemachine/runtime/background/background.h"
#include "tests/model/sim/audit/audit.h"
#include "tests/model/sim/audit/locks.h"

enum { NOTE_KEY_BYTES = 64 };

struct note {
    char key[NOTE_KEY_BYTES]; /* without the prefix */
    uint64_t time_ns;         /* of a timer */
    bool is_listed;
};

/* The notes of one kind, in the order of their keys. */
struct notes {
    const struct audit *audit;
    const char *rule, *prefix;
    struct note *list;
    size_t count, listed_count;
};

/* The state of a run is so small that every list has a single page. */
static struct pb_list notes_list_pairs(const struct audit *audit, const char *prefix, bool timers, size_t *ret_count)
{
    struct pb_list_keys_response page;
    struct pb_stored_pair pair;
    audit_call(audit, KIND_LIST_KEYS, &(struct pb_list_keys_request){.prefix = slice_of(prefix), .timers = timers},
               &page);
    lk_assert(page.left == 0);

    *ret_count = 0;
    for (struct pb_list rest = page.pairs; pb_next(&rest, &pair);) ++*ret_count;
    return page.pairs;
}

static struct notes notes_read(const struct audit *audit, const char *rule, const char *prefix)
{
    struct notes notes = {audit, rule, prefix, NULL, 0, 0};
    struct pb_list pairs = notes_list_pairs(audit, prefix, false, &notes.count);
    struct note *note = notes.list = calloc(notes.count + 1, sizeof *note);
    lk_assert(note != NULL);

    for (struct pb_stored_pair pair; pb_next(&pairs, &pair); note++) {
        memcpy(note->key, pair.key.data + strlen(prefix), pair.key.size - strlen(prefix));
        note->time_ns = slice_to_number(pair.value);
    }
    return notes;
}

static int notes_compare(const void *key, const void *note)
{
    return strcmp(key, ((const struct note *)note)->key);
}

static void notes_expect(const struct notes *notes, bool holds, struct slice key, const char *otherwise)
{
    const struct member *m = notes->audit->m;
    if (!holds)
        world_violated(m->world, "%s: %s%.*s on n%u %s", notes->rule, notes->prefix, SLICE_WHOLE(key), m->i + 1,
                       otherwise);
}

/* Mark the note of a timer or job that the runtime lists. Fails if there is no such note, or if the note was already
 * marked. */
static const struct note *notes_match(struct notes *notes, struct slice key)
{
    char text[NOTE_KEY_BYTES];
    snprintf(text, sizeof text, "%.*s", SLICE_WHOLE(key));
    struct note *note = bsearch(text, notes->list, notes->count, sizeof *note, notes_compare);
    notes_expect(notes, note != NULL, key, "is listed, though the machine has ended it");
    notes_expect(notes, !note->is_listed, key, "is listed twice");

    note->is_listed = true;
    notes->listed_count++;
    return note;
}

/* Match each listed timer with its note, and check that the timer has the right time and is not overdue. */
static void notes_match_timers(struct notes *timers)
{
    size_t count;
    struct pb_list pairs = notes_list_pairs(timers->audit, "", true, &count);
    for (struct pb_stored_pair timer; pb_next(&pairs, &timer);) {
        const uint64_t set_ns = notes_match(timers, timer.value)->time_ns;
        notes_expect(timers, timer.due_ns == set_ns || timer.due_ns >= set_ns + BACKGROUND_RETRY_NS, timer.value,
                     "has neither its own time, nor that of a timer that waits for the quota");
        notes_expect(timers, timer.due_ns > timers->audit->tick_ns, timer.value, "was left out by a tick");
    }
}

static uint64_t notes_match_jobs(struct notes *jobs, bool failed)
{
    const size_t before = jobs->listed_count;
    struct pb_list_jobs_response page;
    audit_call(jobs->audit, KIND_LIST_JOBS, &(struct pb_list_jobs_request){slice_of(AUDIT_QUEUE), failed, 0}, &page);
    lk_assert(page.next == 0);
    for (struct pb_listed_job listed; pb_next(&page.jobs, &listed);) (void)notes_match(jobs, listed.job.id);
    return jobs->listed_count - before;
}

/* Whether a timer has a valid reason for being a dead letter: its handler rejects or crashes on purpose. An innocent
 * timer may be blamed only if the witness has injected a failure into a tick (BG1). */
static bool notes_excuse_timer(const struct world *world, const struct pb_kept_message *timer)
{
    if (timer->code != LOCKSTEP_FAULTED)
        return timer->code == LOCKS_CODE_REFUSED && timer->data.data[0] == LOCKS_REFUSES;
    return timer->data.data[0] == LOCKS_CRASHES || world->ticks.has_failure;
}

static uint64_t notes_match_dead_letters(struct notes *timers, struct notes *jobs)
{
    uint64_t copies = 0;
    struct pb_list_dead_letters_response page;
    audit_call(jobs->audit, KIND_LIST_DEAD_LETTERS, &(struct pb_page_request){0}, &page);
    lk_assert(page.next == 0);

    for (struct pb_dead_letter letter; pb_next(&page.dead_letters, &letter); copies += letter.copies) {
        const struct pb_kept_message *message = &letter.message;
        const bool is_timer = slice_is(message->kind, "timer");
        (void)notes_match(is_timer ? timers : jobs, is_timer ? message->data : message->job);
        notes_expect(timers, !is_timer || notes_excuse_timer(jobs->audit->m->world, message), message->data,
                     "is a dead letter without a fault of its own");
    }
    return copies;
}

void notes_check(const struct audit *audit, int64_t dropped_count)
{
    const struct member *m = audit->m;
    struct notes timers = notes_read(audit, "A32", LOCKS_TIMER_NOTE);
    struct notes jobs = notes_read(audit, "A33", LOCKS_JOB_NOTE);

    notes_match_timers(&timers);
    const uint64_t timer_count = timers.listed_count;
    const uint64_t open_jobs = notes_match_jobs(&jobs, false);
    const uint64_t failed_jobs = notes_match_jobs(&jobs, true);
    const uint64_t dead_letters = notes_match_dead_letters(&timers, &jobs);

    /* A note without a listed timer or job is lost work, unless its answer is waiting or an operator has deleted the
     * work. */
    const struct pb_usage usage = audit_read_usage(audit);
    const size_t unlisted_timers = timers.count - timers.listed_count, unlisted_jobs = jobs.count - jobs.listed_count;
    if (unlisted_timers + unlisted_jobs != usage.waiting_messages + (uint64_t)dropped_count)
        world_violated(m->world,
                       "A32, A33: n%u lacks %zu timers and %zu jobs, but %" PRIu64
                       " answers wait, and operators have deleted %" PRId64,
                       m->i + 1, unlisted_timers, unlisted_jobs, usage.waiting_messages, dropped_count);

    if (timer_count != usage.timers || open_jobs != usage.jobs || failed_jobs != usage.failed_jobs ||
        dead_letters != usage.dead_letters)
        world_violated(m->world, "A32, A33: n%u counts differently than it lists: %s", m->i + 1,
                       audit_ask(audit, ".usage"));

    free(timers.list);
    free(jobs.list);
}

/* --- a single command --- */

void notes_event(const struct audit *audit, const char *name, const char *line)
{
    uint64_t *counts = audit->m->world->counts;
    if (strcmp(name, "fired") == 0) counts[COUNT_FIRED]++;
    if (strcmp(name, "answered") == 0) counts[COUNT_ANSWERED]++;
    if (strcmp(name, "given up") == 0) counts[COUNT_GIVEN_UP]++;
    if (strcmp(name, EVENT_DEAD_LETTER) == 0)
        counts[strstr(line, "broke the machine") != NULL ? COUNT_BLAMED : COUNT_REFUSED]++;
}

/* Whether no timer, lease or pause is left, and no answer waits. */
static bool notes_are_drained(const struct audit *audit, const struct pb_usage *usage)
{
    struct pb_queue queue;
    if (usage->quota != AUDIT_QUOTA_LAST || usage->timers != 0 || usage->waiting_messages != 0) return false;
    audit_call(audit, KIND_GET_QUEUE, &(struct pb_queue_name){slice_of(AUDIT_QUEUE)}, &queue);
    return queue.waiting == usage->jobs;
}

void notes_end(struct audit *audit, const struct pb_usage *after)
{
    const struct audit_command *c = &audit->command;
    struct world *world = audit->m->world;
    if (c->code != 0 && audit_has_effect(audit))
        world_violated(world, "A33: a command on n%u is rejected with the code %d, and has had an effect",
                       audit->m->i + 1, c->code);

    /* After a skipped tick, a tick does a single piece of work (BG1). */
    if (c->kind == AUDIT_TICK && world->counts[COUNT_TICKS_AFTER_SKIP] == 0) audit->tick_ns = c->time_ns;

    if (!c->is_first) return;
    if (c->method == KIND_RENEW && c->code == 0) world->counts[COUNT_RENEWED]++;
    if (c->kind == AUDIT_ANSWER && c->code == LOCKSTEP_ABSENT) world->counts[COUNT_ANSWERED_AGAIN]++;
    if (after->waiting_messages > c->usage.waiting_messages) world->counts[COUNT_ANSWERS_WAITED]++;
    if (after->failed_jobs > c->usage.failed_jobs) world->counts[COUNT_JOBS_LEFT_FAILED]++;
    if (c->kind == AUDIT_AGAIN && c->code == 0) world->counts[COUNT_RESENT]++;

    world->audit->has_locks = true;
    world->audit->is_drained |= notes_are_drained(audit, after);
}
