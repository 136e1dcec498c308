/* SPDX-License-Identifier: Apache-2.0 */
/* queries.c - shows entities and types. Nothing here changes the state.
 * Rule, worded in README.md: Y18 listed-once. */
#include <inttypes.h>
#include <stdio.h>

#include "base/text.h"
#include "statemachine/entities/entities_internal.h"

enum { LIST_CELLS_MAX = 4096 };

static void queries_format_entity(struct entities *e, const struct cell *cell)
{
    struct address address;
    address_of_cell(e, cell, &address);
    entity_load(e, cell->type, cell);
    e->reply_end = entity_format(e, format_word(format_address(e->reply_end, &address), " "), cell);
}

/* Y36 */
static int32_t queries_run_rule(struct entities *e, const struct address *address, struct scan *scan)
{
    struct envelope envelope = {.kind = LOCKSTEP_QUERY, .to = *address};
    dispatcher_begin(e);
    int32_t code = message_read(e, scan, &envelope);
    if (code == 0) code = turn_take(e, &envelope);
    if (code == 0) e->reply_end = turn_format_reply(e, e->reply_end, e->turn.answer, &e->answer);
    return code;
}

static int32_t queries_address(struct entities *e, struct scan *scan, bool may_run_rule)
{
    struct address address;
    if (address_read(e, scan_word(scan), &address) != 0 || address_check_type(e, &address) != 0)
        return LOCKSTEP_MALFORMED;
    if (!scan_is_at_end(scan))
        return may_run_rule ? queries_run_rule(e, &address, scan)
                            : REFUSE(e, LOCKSTEP_MALFORMED, ".show takes only an address");
    const struct cell *cell = entity_find(e, &address).cell;
    if (cell == NULL) return REFUSE(e, LOCKSTEP_ABSENT, "%s does not exist", address.text);
    queries_format_entity(e, cell);
    return 0;
}

int32_t queries_entity(struct entities *e, struct scan *scan)
{
    return queries_address(e, scan, true);
}

int32_t queries_show(struct entities *e, struct scan *scan)
{
    int32_t code = queries_address(e, scan, false);
    e->reply_end += sprintf(e->reply_end, "%s{\"position\":%" PRIu64 "}", code == 0 ? "\n" : "", e->position);
    return code != LOCKSTEP_ABSENT ? code : 0;
}

struct selection {
    uint64_t from;
    uint32_t count, stopped;
    char phase[LOCKSTEP_WORD_BYTES];
};
LOCKSTEP_LAYOUT(selection, from, count, stopped, phase);

struct listing {
    struct entities *e;
    struct selection wanted;
    uint8_t type; /* TYPE_UNKNOWN = all */
    struct word prefix;
    uint32_t visited, listed;
};

static bool listing_wants(const struct listing *listing, const struct cell *cell)
{
    const struct selection *wanted = &listing->wanted;
    if (listing->type != TYPE_UNKNOWN && cell->type != listing->type) return false;
    if (cell->key_bytes < listing->prefix.bytes ||
        memcmp(cell_key(cell), listing->prefix.text, listing->prefix.bytes) != 0)
        return false;
    if (wanted->stopped != 0 && cell->condition == CONDITION_RUNNING) return false;
    return wanted->phase[0] == 0 ||
           strcmp(wanted->phase, listing->e->types[cell->type].behaviour->phases[cell->phase]) == 0;
}

/* A page ends when the reply is half full. The other half is for entities with the same hash as the last entity. */
static bool listing_visit(void *context, const struct cell *cell)
{
    struct listing *listing = context;
    struct entities *e = listing->e;
    if (listing_wants(listing, cell) && e->reply_end - e->reply < REPLY_BYTES_FULL) {
        queries_format_entity(e, cell);
        *e->reply_end++ = '\n';
        listing->listed++;
    }
    return ++listing->visited < LIST_CELLS_MAX &&
           (listing->wanted.count == 0 || listing->listed < listing->wanted.count) &&
           e->reply_end - e->reply < REPLY_BYTES_FULL / 2;
}

static int32_t listing_check_phase(struct entities *e, const struct type *type, const char *phase)
{
    if (phase[0] == 0 || type_phase(type, phase) < type->phase_count) return 0;
    why_say(e->why, "%s has no phase %s; it has", type->behaviour->type, phase);
    for (uint32_t i = 0; i < type->phase_count; i++)
        text_append(e->why, WHY_BYTES, "%s %s", i > 0 ? "," : "", type->behaviour->phases[i]);
    return LOCKSTEP_MALFORMED;
}

int32_t queries_list(struct entities *e, struct scan *scan)
{
    struct listing listing = {.e = e};
    struct address start;
    if (address_read_prefix(e, scan_word(scan), &start) != 0) return LOCKSTEP_MALFORMED;
    if (address_type(&start).bytes > 0 && address_check_type(e, &start) != 0) return LOCKSTEP_MALFORMED;
    listing.type = start.type;
    listing.prefix = address_key(&start);
    if (!scan_record(scan, &selection_layout, &listing.wanted)) return LOCKSTEP_MALFORMED;
    if (listing.type != TYPE_UNKNOWN && listing_check_phase(e, &e->types[listing.type], listing.wanted.phase) != 0)
        return LOCKSTEP_MALFORMED;
    uint64_t next = cells_walk(e->cells, listing.wanted.from, listing_visit, &listing);
    e->reply_end += sprintf(e->reply_end, "{\"next\":%" PRIu64 "}", next);
    return 0;
}

int32_t queries_types(struct entities *e, struct scan *scan)
{
    struct word name = scan_word(scan);
    if (!scan_is_at_end(scan)) return REFUSE(e, LOCKSTEP_MALFORMED, ".types takes at most one type");
    for (uint8_t i = 0; i < e->type_count; i++) {
        const struct lockstep_behaviour *behaviour = e->types[i].behaviour;
        if (name.bytes != 0 && !word_is(name, behaviour->type)) continue;
        e->reply_end += sprintf(e->reply_end, "%s %" PRIu64, behaviour->type, cells_count(e->cells, i));
        for (const char *const *phase = behaviour->phases; *phase != NULL; phase++)
            e->reply_end += sprintf(e->reply_end, " %s", *phase);
        *e->reply_end++ = '\n';
    }
    return 0;
}
