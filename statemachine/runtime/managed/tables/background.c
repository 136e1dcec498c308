/* SPDX-License-Identifier: Apache-2.0 */
/* background.c - runs the steps of unfinished indexes in ticks, stops one that fails, and reports their progress.
 *
 * A step is one more kind of work for background_tick(), which thus also finds an index function that crashes (BG1).
 * A tick begins with one step. If no timer is due, that is all, so that commands take turns with the steps. Otherwise a
 * build gets a further step after every few timers, which may themselves be waiting for its index.
 *
 * No timer drives the steps, because an older runtime would deliver it to the author after a rollback. For the same
 * reason, the dead letter of an index is stored as a truncated answer, which no runtime resends.
 *
 * Thread: the state machine thread. */
#include <stdio.h>
#include <sys/param.h>
#include <xxhash.h>

#include "statemachine/runtime/managed/tables/internal.h"

/* Replicas cannot agree on durations, so the share of a build is a number of timers. A step counts against the tick's
 * budget of changes, so ticks stay as short as without a build. */
enum { TIMERS_PER_STEP = 32 };

/* --- dead letters --- */

/* The stored message of an index's dead letter: a truncated answer, with the name of the index as that of its timer. */
static struct pb_kept_message index_letter_message(const struct index *index)
{
    return (struct pb_kept_message){
        .kind = slice_of("answer"), .timer = slice_of(index_name(index)), .code = LOCKSTEP_MALFORMED};
}

/* The name of the index in such a message. Empty for any other message, because a real answer has no timer. */
static struct slice index_letter_name(const struct pb_kept_message *stored)
{
    return slice_is(stored->kind, "answer") ? stored->timer : slice_of("");
}

struct pb_dead_letter indexes_describe_dead_letter(struct background *b, struct slice text)
{
    struct pb_dead_letter letter = managed_hooks.describe_dead_letter(b, text);
    const struct slice name = index_letter_name(&letter.message);
    if (name.size == 0) return letter;

    letter.message = (struct pb_kept_message){.kind = slice_of("index"), .timer = name, .code = LOCKSTEP_FAULTED};
    return letter;
}

static void index_stop(struct managed *managed, const struct index *index, int code, const char *why)
{
    const struct pb_dead_letter letter = {.message = index_letter_message(index), .why = slice_of(why)};

    /* As in delivery.c, the text begins with the name of a client, which is empty here. */
    managed->written[0] = 0;
    const char *end = pb_write(managed->written + 1, &letter);
    dead_letters_keep(&managed->background, slice_between(managed->written, end), managed->command->position);

    struct index_record record = catalog_load(managed, index);
    if (code == LOCKSTEP_GRPC_ALREADY_EXISTS) record.state.flaws |= INDEX_HAS_DUPLICATES;
    record.state.dead_letter = managed->counts.last_dead_letter;
    catalog_store(managed, index, &record);
}

bool indexes_resend(struct managed *managed, uint64_t id, int32_t *ret_code)
{
    struct dead_letter letter;
    struct index index = {0};
    bool is_found = false;
    while (!is_found && catalog_next(managed, &index)) is_found = catalog_load(managed, &index).state.dead_letter == id;
    if (!is_found || dead_letter_find(&managed->background, id, &letter) != 0) return false;

    *ret_code = index_step(managed, &index, &(uint64_t){0}, managed->why);
    if (*ret_code != 0) return true;

    dead_letter_remove_copies(&managed->background, &letter, letter.head.copies);
    indexes_schedule(managed);
    return true;
}

/* --- ticks --- */

static uint64_t index_due_ns(const struct managed *managed, const struct index_state *state)
{
    if (state->phase == INDEX_READY || index_is_stopped(managed, state)) return NEVER;

    /* After a rewind of log time, the wait ends immediately. */
    const bool waits = state->waits_since_ns != 0 && state->waits_since_ns <= managed->time_ns;
    return waits ? state->waits_since_ns + BACKGROUND_RETRY_NS : 0;
}

/* A build that has passed a faulty row stays a backfill, so that `machine upgrade` waits for the dead letter. */
static bool index_is_backfill(const struct index_state *state)
{
    return !index_is_readable(state) || (state->flaws & (INDEX_HAS_DUPLICATES | INDEX_HAS_GAPS)) != 0;
}

/* An operator may be waiting for any backfill, and calls wait only for an index that cannot be read. */
enum index_urgency { URGENCY_NONE, URGENCY_LOW, URGENCY_MEDIUM, URGENCY_HIGH };

static enum index_urgency index_urgency_of(const struct index_state *state)
{
    if (!index_is_readable(state)) return URGENCY_HIGH;
    return index_is_backfill(state) ? URGENCY_MEDIUM : URGENCY_LOW;
}

/* Choose the index for the next step, and update the summary of the catalog. */
static enum index_urgency indexes_choose(struct managed *managed, struct index *ret)
{
    struct table_engine *engine = &managed->tables;
    enum index_urgency highest = URGENCY_NONE;
    if (engine->due_ns == NEVER) return highest;

    engine->due_ns = NEVER;
    engine->has_unfinished = false;
    engine->has_sweep = false;

    for (struct index index = {0}; catalog_next(managed, &index);) {
        const struct index_state state = catalog_load(managed, &index).state;
        const uint64_t due_ns = index_due_ns(managed, &state);
        engine->due_ns = MIN(engine->due_ns, due_ns);
        engine->has_unfinished |= state.phase != INDEX_READY;
        engine->has_sweep |= state.phase == INDEX_SWEEPING;

        const enum index_urgency urgency = index_urgency_of(&state);
        if (due_ns > managed->time_ns || urgency <= highest) continue;

        *ret = index;
        highest = urgency;
    }

    /* Writes and scans skip the catalog if no index is unfinished. */
    lk_assert(engine->has_unfinished || !engine->has_sweep);
    lk_assert(engine->has_unfinished || engine->due_ns == NEVER);
    return highest;
}

void indexes_schedule(struct managed *managed)
{
    managed->tables.due_ns = 0;
    (void)indexes_choose(managed, &(struct index){0});
}

static uint64_t index_mark(const struct index *index)
{
    return XXH3_64bits(index->prefix, index->prefix_bytes);
}

void indexes_begin_tick(struct managed *managed)
{
    managed->tables.tick = (struct tick_share){0};
}

/* Whether the next work is a step. In a search, each tick does one piece of work, so steps and timers alternate. */
static bool indexes_come_next(struct managed *managed, struct index *ret)
{
    const struct tick_share *tick = &managed->tables.tick;
    const enum index_urgency urgency = indexes_choose(managed, ret);
    if (urgency == URGENCY_NONE || managed->call.failure < 0) return false;
    if (tick->has_stepped) return urgency == URGENCY_HIGH && tick->other_work >= TIMERS_PER_STEP;

    /* A timer that is the suspect of a search must run first. */
    uint64_t mark;
    const struct search *search = &managed->counts.search;
    return search->ticks_left == 0 || !managed_hooks.find_work(&managed->background, &mark) || mark != search->suspect;
}

bool indexes_find_work(struct background *b, uint64_t *ret_mark)
{
    struct index index;
    if (!indexes_come_next(managed_of(b), &index)) return managed_hooks.find_work(b, ret_mark);

    if (ret_mark != NULL) *ret_mark = index_mark(&index);
    return true;
}

static void index_advance(struct managed *managed, const struct index *index)
{
    const struct lockstep_host *host = managed->call.interface.host;
    const bool is_verified = catalog_load(managed, index).state.phase == INDEX_VERIFYING;
    char why[WHY_BYTES];

    lockstep_name_call(&managed->call.interface, "index");
    const int result = index_step(managed, index, &(uint64_t){0}, why);
    if (result >= 0 && LOCKSTEP_HAS(host, end_call)) host->end_call(host->context, result, why, strlen(why));

    if (result == LOCKSTEP_OVER_QUOTA) {
        struct index_record record = catalog_load(managed, index);
        record.state.waits_since_ns = managed->time_ns;
        catalog_store(managed, index, &record);
    } else if (result > 0) {
        index_stop(managed, index, result, why);
    } else if (result == 0 && is_verified && why[0] != 0) {
        char line[WHY_BYTES];
        reason_format(line, "the index %s differs from its rows, and is repaired", index_name(index));
        host->log(host->context, line);
    }
}

void indexes_do_work(struct background *b, bool is_blamed)
{
    struct managed *managed = managed_of(b);
    struct index index;
    if (!indexes_come_next(managed, &index)) {
        managed->tables.tick.other_work++;
        managed_hooks.do_work(b, is_blamed);
        return;
    }

    managed->tables.tick = (struct tick_share){.has_stepped = true};
    if (is_blamed)
        index_stop(managed, &index, LOCKSTEP_FAULTED,
                   "this index broke the machine; see `lockstep machine skip --list`");
    else
        index_advance(managed, &index);
    indexes_schedule(managed);
}

/* --- progress --- */

/* A build counts rows. A sweep and the removal of an index count entries. */
static struct application_backfill index_progress(const struct managed *managed, const struct index *index,
                                                  const struct index_record *record)
{
    struct lockstep_map *map = managed->call.map;
    if (index->spec == NULL || record->state.phase == INDEX_CLEARING) {
        struct lockstep_range entries = index_entries(index);
        entries.key = record->cursor;

        const uint64_t done = record->state.removed_entries;
        return (struct application_backfill){.done = done, .total = done + map->count(map, MANAGED_ROWS, &entries)};
    }

    char buffer[TABLE_PREFIX_BYTES_MAX + 1];
    const bool is_sweep = record->state.phase == INDEX_SWEEPING;
    const enum managed_keyspace keyspace = is_sweep ? MANAGED_ROWS : MANAGED_PAIRS;
    struct lockstep_range range = is_sweep ? index_entries(index) : table_rows(index->table, buffer);

    const uint64_t total = map->count(map, keyspace, &range);
    range.key = record->cursor;
    return (struct application_backfill){.done = total - map->count(map, keyspace, &range), .total = total};
}

/* The node shows only a name of the form NAME_FORM. */
static void index_name_backfill(const struct index *index, char name[LOCKSTEP_WORD_BYTES])
{
    snprintf(name, LOCKSTEP_WORD_BYTES, "%.*s", LOCKSTEP_WORD_BYTES - 1, index_name(index));
    for (char *mark = strpbrk(name, ".-"); mark != NULL; mark = strpbrk(mark, ".-")) *mark = '_';
}

void indexes_report(struct managed *managed, struct application *ret)
{
    for (struct index index = {0}; ret->backfill_count < APPLICATION_BACKFILLS_MAX && catalog_next(managed, &index);) {
        const struct index_record record = catalog_load(managed, &index);
        if (!index_is_backfill(&record.state)) continue;

        struct application_backfill *backfill = &ret->backfills[ret->backfill_count++];
        *backfill = index_progress(managed, &index, &record);
        index_name_backfill(&index, backfill->name);

        if (index_is_stopped(managed, &record.state))
            backfill->is_stopped = BACKFILL_FAILED;
        else if (record.state.waits_since_ns != 0)
            backfill->is_stopped = BACKFILL_NEEDS_SPACE;
    }
}
