/* SPDX-License-Identifier: Apache-2.0 */
/* indexes.c - a table whose two versions have the same version text, and share only one of their indexes. The runtime's
 * own invariant compares the indexes with the rows. */
#include "lockstep/table.h"

enum { IDS = 24, GROUPS = 3, TAGS = 4 };

struct item {
    uint8_t id, group, tags;
};

static void item_add_key(struct lockstep_index_keys *keys, unsigned number)
{
    uint8_t key[LOCKSTEP_KEY_NUMBER_BYTES];
    (void)lockstep_key_encode_number(key, false, number);
    lockstep_index_add(keys, (struct lockstep_bytes){key, sizeof key});
}

static const struct item *item_of(const void *row)
{
    return ((const struct lockstep_bytes *)row)->at;
}

static bool item_group_keys(struct lockstep_index_keys *keys, const void *row)
{
    item_add_key(keys, item_of(row)->group);
    return true;
}

static bool item_own_keys(struct lockstep_index_keys *keys, const void *row)
{
    const struct item *item = item_of(row);
    if (VERSION == 2) item_add_key(keys, item->group * (unsigned)IDS + item->id);

    for (unsigned tag = 0; VERSION == 1 && tag < TAGS; tag++)
        if ((item->tags >> tag & 1) != 0) item_add_key(keys, tag);
    return true;
}

static const struct lockstep_index_spec by_group = {.name = "group", .keys = item_group_keys};
static const struct lockstep_index_spec by_own = {
    .name = VERSION == 1 ? "tag" : "place", .keys = item_own_keys, .is_unique = VERSION == 2};
static const struct lockstep_table_spec items = {.name = "item", .indexes = {&by_group, &by_own}};

/* One row for each step, so that faults and further upgrades meet the builds. */
static const struct lockstep_schema schema = {.size = sizeof schema, .tables = {&items}, .step_cost = 1};

/* The reply shows when the index has become ready, on which the replicas must agree. */
static int indexes_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const uint64_t draw = state->command->position * 0x9e3779b97f4a7c15 >> 32;
    const struct item item = {(uint8_t)(draw % IDS), (uint8_t)((draw >> 8) % GROUPS), (uint8_t)(draw >> 16)};
    const struct lockstep_bytes id = {&item.id, sizeof item.id};
    (void)command;

    if ((draw >> 24) % 5 == 0)
        (void)lockstep_table_delete(state, &items, id);
    else
        (void)lockstep_table_put(state, &items, id, (struct lockstep_bytes){&item, sizeof item}, NULL);

    if ((draw >> 24) % 7 == 0) return lockstep_reject(state, 1, "undone");
    return lockstep_printf(state, "%d", lockstep_index_is_ready(state, &items, &by_own));
}

static int indexes_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    (void)query;
    for (struct lockstep_scan scan = {.table = &items, .index = &by_own}; lockstep_scan_next(state, &scan);)
        (void)lockstep_reply(state, scan.row);
    return 0;
}

/* Both versions have this index, so no upgrade, restart or state transfer may rebuild it. */
static int indexes_invariant(struct lockstep_state *state)
{
    return lockstep_index_is_ready(state, &items, &by_group) ? 0 : lockstep_reject(state, 1, "an index was rebuilt");
}

LOCKSTEP_MANAGED("indexes", "1", .apply = indexes_apply, .query = indexes_query, .invariant = indexes_invariant,
                 .schema = &schema);
