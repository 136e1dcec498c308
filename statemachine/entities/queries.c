/* SPDX-License-Identifier: Apache-2.0 */
/* queries.c - shows entities and types. Nothing here changes the state. */
#include <inttypes.h>
#include <stdio.h>

#include "statemachine/entities/internal.h"

void queries_format_entity(struct entities *e, const struct row *row)
{
    struct address address;
    address_of_row(e, row, &address);
    e->reply_end = entity_format(e, format_word(format_address(e->reply_end, &address), " "), row);
}

/* Y36 */
static int32_t queries_run_rule(struct entities *e, const struct address *address, struct scan *scan)
{
    struct envelope envelope = {.kind = LOCKSTEP_QUERY, .to = *address};
    struct record_capacity record;
    run_queue_begin(e);
    int32_t code = message_read(e, scan, &envelope, &record);
    if (code == 0) code = turn_take(e, &envelope, &record);
    if (code == 0) e->reply_end = turn_format_reply(e, e->reply_end);
    return code;
}

static int32_t queries_address(struct entities *e, struct scan *scan, bool may_run_rule, struct address *address)
{
    if (address_read(e, scan_word(scan), address) != 0) return LOCKSTEP_MALFORMED;
    if (address_check_type(e, address) != 0) return LOCKSTEP_NO_SUCH_NAME;
    int32_t code = address_check_served(e, address);
    if (code != 0) return code;
    if (!scan_is_at_end(scan))
        return may_run_rule ? queries_run_rule(e, address, scan)
                            : REFUSE(e, LOCKSTEP_MALFORMED, ".show takes only an address");
    const struct row *row = entity_find(e, address).row;
    if (row == NULL) return REFUSE(e, LOCKSTEP_ABSENT, "%s does not exist", address->text);
    queries_format_entity(e, row);
    return 0;
}

int32_t queries_entity(struct entities *e, struct scan *scan)
{
    struct address address;
    return queries_address(e, scan, true, &address);
}

int32_t queries_show(struct entities *e, struct scan *scan)
{
    struct address address;
    int32_t code = queries_address(e, scan, false, &address);
    if (code == LOCKSTEP_MOVED) return code;
    e->reply_end += sprintf(e->reply_end, "%s{\"position\":%" PRIu64, code == 0 ? "\n" : "", e->position);
    if (e->shards != NULL && (code == 0 || code == LOCKSTEP_ABSENT))
        e->reply_end +=
            sprintf(e->reply_end, ",\"epoch\":%" PRIu64, e->shards->buckets[address_bucket(&address)].epoch);
    *e->reply_end++ = '}';
    return code != LOCKSTEP_ABSENT ? code : 0;
}

int32_t queries_types(struct entities *e, struct scan *scan)
{
    struct word name = scan_word(scan);
    if (!scan_is_at_end(scan)) return REFUSE(e, LOCKSTEP_MALFORMED, ".types takes at most one type");
    for (uint8_t i = 0; i < e->type_count; i++) {
        const struct lockstep_behaviour *behaviour = e->types[i].behaviour;
        if (name.bytes != 0 && !word_is(name, behaviour->type)) continue;
        e->reply_end += sprintf(e->reply_end, "%s %" PRIu64, behaviour->type, rows_count(e->rows, i));
        for (const char *const *phase = behaviour->phases; *phase != NULL; phase++)
            e->reply_end += sprintf(e->reply_end, " %s", *phase);
        *e->reply_end++ = '\n';
    }
    return 0;
}
