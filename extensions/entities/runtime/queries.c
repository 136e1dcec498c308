/* SPDX-License-Identifier: Apache-2.0 */
/* queries.c - shows entities and types. Nothing here changes the state. */
#include "extensions/entities/runtime/internal.h"

struct pb_entity queries_describe(struct entities *e, const struct row *row, struct address *address)
{
    struct record_capacity record;
    entity_load(e, row->type, row, &record);
    struct pb_entity entity = entity_describe(e, row, &record);
    address_of_row(e, row, address);
    entity.address = address_text(address);
    return entity;
}

static int32_t queries_address(struct entities *e, struct slice text, struct address *ret)
{
    int32_t code = address_read(e, text, ret);
    if (code == 0) code = address_check_type(e, ret);
    return code != 0 ? code : address_check_served(e, ret);
}

/* Run a query rule. turn_take() discards any effects of its handler (Y36). */
int32_t queries_read(struct entities *e, const struct pb_ask_request *request)
{
    struct envelope envelope = {.kind = LOCKSTEP_QUERY};
    struct record_capacity record;
    run_queue_begin(e);

    int32_t code = queries_address(e, request->address, &envelope.to);
    if (code == 0) code = message_read(e, request->message, request->fields, false, &envelope, &record);
    if (code == 0) code = turn_take(e, &envelope, &record);
    if (code == 0) turn_reply(e);
    return code;
}

int32_t queries_show(struct entities *e, const struct pb_show_request *request)
{
    struct address address;
    int32_t code = queries_address(e, request->address, &address);
    if (code != 0) return code;

    const struct row *row = entity_find(e, &address).row;
    if (row == NULL && !request->allow_absent) return REFUSE(e, LOCKSTEP_ABSENT, "%s does not exist", address.text);

    struct pb_show_response response = {
        .position = e->position, .epoch = e->shards != NULL ? e->shards->buckets[address_bucket(&address)].epoch : 0};
    if (row != NULL) response.entity = queries_describe(e, row, &address);
    return REPLY(e, &response);
}

int32_t queries_types(struct entities *e, struct slice name)
{
    for (uint8_t i = 0; i < e->type_count; i++) {
        const struct lockstep_behaviour *behaviour = e->types[i].behaviour;
        struct slice phases[LOCKSTEP_PHASES_MAX];
        if (name.size != 0 && !slice_is(name, behaviour->type)) continue;

        for (uint32_t phase = 0; phase < e->types[i].phase_count; phase++)
            phases[phase] = slice_of(behaviour->phases[phase]);
        const struct pb_type_summary type = {slice_of(behaviour->type), entity_count(e, i),
                                             PB_ITEMS(phases, e->types[i].phase_count)};
        (void)REPLY(e, &(struct pb_list_types_response){PB_ITEMS(&type, 1)});
    }
    return 0;
}
