/* SPDX-License-Identifier: Apache-2.0 */
/* indexes.c - a table that checks the promises of lockstep/table.h in each of its calls. The reference is the raw map.
 *
 * A command is a verb and a seed, from which it draws all its choices:
 *     put, delete   change one row
 *     undo          put a row, and reject
 *     loop          scan, and meanwhile move, create and delete rows
 *     later, crash  set a timer that does one of the above, or crashes in a tick that the audit has marked
 *     backlog       while an index is being built, set a timer that uses up the budget of each tick
 *
 * Both versions have the same version text, and the indexes `rank`, `code` and `nick`. Version 2 makes `nick` unique,
 * and has the unique `mail` instead of `tag`. So each upgrade builds one index, removes one, and verifies three.
 *
 * Rules, defined in kit/sim/README.md: A43 unique-stays-unique; A44 indexes-equal-the-table; A45 scans-miss-own-writes;
 * A46 ids-rise. */
#include "tests/model/sim/audit/indexes.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "tests/model/sim/audit/locks.h"
#include "lockstep/table.h"

enum { IDS = 16, KEYS = 64, RANKS = 8, CODES = 24, TAGS = 3 };
enum { CODE_UNDONE = 1, CODE_BROKEN = 2, CODE_SYNTAX = 3 };

/* --- broken promises --- */

/* lockstep's own rejection overrides that of a call, so the first broken promise waits here for INDEXES_CHECK. */
static char broken_promise[128];

#define PROMISE(condition, ...)                                                                                        \
    ((condition) || broken_promise[0] != 0 ? (void)0                                                                   \
                                           : (void)snprintf(broken_promise, sizeof broken_promise, __VA_ARGS__))

/* --- the table --- */

enum item_form {
    FORM_ABSENT,
    FORM_PLAIN,
    FORM_TORN,  /* no version can decode the row, as if its writer had cut a character in two */
    FORM_NEWER, /* only version 2 can */
};

struct item {
    uint8_t form, rank;
    uint8_t code, nick, mail; /* 0 = none */
    uint8_t tags;             /* a bit for each */
};

static bool item_is_readable(const struct item *item)
{
    return item->form == FORM_PLAIN || (item->form == FORM_NEWER && VERSION == 2);
}

static bool item_is_unreadable(const struct item *item)
{
    return item->form != FORM_ABSENT && !item_is_readable(item);
}

static void *item_decode(const struct lockstep_table_spec *table, struct lockstep_bytes row)
{
    (void)table;
    struct item *item = item_is_readable(row.at) ? malloc(sizeof *item) : NULL;
    return item != NULL ? memcpy(item, row.at, sizeof *item) : NULL;
}

static void item_release(const struct lockstep_table_spec *table, void *item)
{
    (void)table;
    free(item);
}

static bool item_add_keys(struct lockstep_index_keys *keys, const void *row);

enum { BY_RANK, BY_CODE, BY_NICK, BY_OWN, INDEXES, BY_ID = INDEXES };

static const struct lockstep_index_spec indexes[INDEXES] = {
    [BY_RANK] = {.name = "rank", .keys = item_add_keys},
    [BY_CODE] = {.name = "code", .keys = item_add_keys, .is_unique = true},
    [BY_NICK] = {.name = "nick", .keys = item_add_keys, .is_unique = VERSION == 2},
    [BY_OWN] = {.name = VERSION == 1 ? "tag" : "mail", .keys = item_add_keys, .is_unique = VERSION == 2},
};
static const struct lockstep_table_spec items = {.name = "item",
                                                 .decode = item_decode,
                                                 .release = item_release,
                                                 .indexes = {&indexes[0], &indexes[1], &indexes[2], &indexes[3]}};

/* One row for each step, so that faults and further upgrades meet the builds. */
static const struct lockstep_schema schema = {.size = sizeof schema, .tables = {&items}, .step_cost = 1};

static uint64_t optional_key(unsigned number)
{
    return number != 0 ? UINT64_C(1) << number : 0;
}

/* A bit for each key that the row has in this order. The order by id has one key for all rows. */
static uint64_t item_keys(const struct item *item, size_t order)
{
    if (item->form == FORM_ABSENT) return 0;

    switch (order) {
    case BY_RANK: return UINT64_C(1) << item->rank;
    case BY_CODE: return optional_key(item->code);
    case BY_NICK: return optional_key(item->nick);
    case BY_OWN: return VERSION == 1 ? item->tags : optional_key(item->mail);
    default: return 1;
    }
}

static struct lockstep_bytes item_encode_key(uint8_t key[LOCKSTEP_KEY_NUMBER_BYTES], unsigned number)
{
    (void)lockstep_key_encode_number(key, false, number);
    return (struct lockstep_bytes){key, LOCKSTEP_KEY_NUMBER_BYTES};
}

static bool item_add_keys(struct lockstep_index_keys *keys, const void *row)
{
    uint8_t key[LOCKSTEP_KEY_NUMBER_BYTES];
    for (uint64_t left = item_keys(row, (size_t)(keys->index - indexes)); left != 0; left &= left - 1)
        lockstep_index_add(keys, item_encode_key(key, (unsigned)__builtin_ctzll(left)));
    return true;
}

/* --- the reference --- */

/* One call, with its copy of the table. */
struct model {
    struct lockstep_state *state;
    uint64_t random;
    struct item rows[IDS];
};

static struct model model_load(struct lockstep_state *state, uint64_t seed)
{
    struct model model = {.state = state, .random = seed};
    for (struct lockstep_range pairs = {.prefix = lockstep_text("item/")}; lockstep_next(state, &pairs);)
        memcpy(&model.rows[((const uint8_t *)pairs.key.at)[pairs.prefix.count]], pairs.value.at, sizeof(struct item));
    return model;
}

/* Source: Knuth's linear congruential generator for MMIX. */
static uint8_t model_draw(struct model *model, unsigned limit)
{
    model->random = model->random * 6364136223846793005 + 1442695040888963407;
    return (uint8_t)((model->random >> 33) % limit);
}

static uint8_t model_draw_or_zero(struct model *model, unsigned limit)
{
    return model_draw(model, 2) == 0 ? 0 : model_draw(model, limit);
}

static bool model_has_unreadable_row(const struct model *model)
{
    for (size_t id = 0; id < IDS; id++)
        if (item_is_unreadable(&model->rows[id])) return true;
    return false;
}

/* The keys of all other rows. An index that is built after a row has become unreadable cannot know that row's keys. */
static uint64_t model_taken_keys(const struct model *model, size_t order, size_t own_id)
{
    uint64_t keys = 0;
    for (size_t id = 0; id < IDS; id++)
        if (id != own_id && (order != BY_OWN || item_is_readable(&model->rows[id])))
            keys |= item_keys(&model->rows[id], order);
    return keys;
}

static bool model_has_duplicate(const struct model *model, size_t order)
{
    for (size_t id = 0; id < IDS && indexes[order].is_unique; id++)
        if ((item_keys(&model->rows[id], order) & model_taken_keys(model, order, id)) != 0) return true;
    return false;
}

static bool model_can_scan(const struct model *model, size_t order)
{
    return order == BY_ID || lockstep_index_is_ready(model->state, &items, &indexes[order]);
}

static const char *order_name(size_t order)
{
    return order == BY_ID ? "id" : indexes[order].name;
}

/* --- reading --- */

struct listing {
    size_t order;
    unsigned from, to; /* keys */
    bool is_reverse;
    unsigned page_rows; /* 0 = all */
};

enum { LISTED_MAX = IDS * KEYS };

/* Write the ids of the readable rows that a listing must have, and return their number. */
static size_t listing_expect(const struct model *model, const struct listing *listing, uint8_t ret_ids[LISTED_MAX])
{
    uint64_t keys[IDS];
    uint64_t all_keys = 0;
    for (size_t id = 0; id < IDS; id++) {
        keys[id] = item_is_readable(&model->rows[id]) ? item_keys(&model->rows[id], listing->order) : 0;
        all_keys |= keys[id];
    }

    size_t count = 0;
    for (unsigned key = listing->from; key < listing->to; key++)
        for (uint8_t id = 0; id < IDS && (all_keys >> key & 1) != 0; id++)
            if ((keys[id] >> key & 1) != 0) ret_ids[count++] = id;
    return count;
}

/* Compare a scan with the table, and return a bit for each row that it has found. An unreadable row may be found under
 * any key that it has ever had. */
static uint32_t listing_check(const struct model *model, const struct listing *listing)
{
    struct lockstep_state *state = model->state;
    const char *name = order_name(listing->order);
    uint8_t expected[LISTED_MAX];
    const size_t expected_count = listing_expect(model, listing, expected);

    uint8_t from[LOCKSTEP_KEY_NUMBER_BYTES];
    uint8_t to[LOCKSTEP_KEY_NUMBER_BYTES];
    const struct lockstep_scan unopened = {.table = &items,
                                           .index = &indexes[listing->order],
                                           .from = item_encode_key(from, listing->from),
                                           .to = item_encode_key(to, listing->to),
                                           .reverse = listing->is_reverse};
    struct lockstep_scan scan = unopened;
    const uint64_t counted = lockstep_scan_count(state, &scan);

    uint32_t found_ids = 0;
    size_t found_count = 0;
    size_t matched_count = 0;
    while (lockstep_scan_next(state, &scan)) {
        const uint8_t id = *(const uint8_t *)scan.id.at;
        found_ids |= 1U << id;
        found_count++;
        PROMISE(memcmp(scan.row.at, &model->rows[id], sizeof(struct item)) == 0, "A44: %s has an old row %u", name, id);

        if (!item_is_unreadable(&model->rows[id])) {
            const size_t at = listing->is_reverse ? expected_count - 1 - matched_count : matched_count;
            PROMISE(at < expected_count && expected[at] == id, "A44: %s has the row %u in a wrong place", name, id);
            matched_count++;
        }
        if (listing->page_rows == 0 || found_count % listing->page_rows != 0) continue;

        const struct lockstep_bytes token = lockstep_scan_token(state, &scan);
        PROMISE((token.count == 0) == (found_count == counted), "A44: the last page of %s is not marked so", name);
        if (token.count == 0) break;

        (void)lockstep_reply(state, token);
        scan = unopened;
        scan.page_token = token;
    }

    PROMISE(matched_count == expected_count, "A44: %s has %zu of %zu rows", name, matched_count, expected_count);
    PROMISE(counted == found_count, "A44: %s counts %" PRIu64 " rows, and lists %zu", name, counted, found_count);
    return found_ids;
}

static void model_check(const struct model *model)
{
    PROMISE(!model_has_duplicate(model, BY_CODE), "A43: two rows have the same code");

    for (size_t order = 0; order < INDEXES; order++) {
        const bool is_ready = model_can_scan(model, order);
        PROMISE(is_ready || order == BY_OWN, "A44: the complete index %s cannot be read", order_name(order));
        if (!is_ready) continue;

        /* The indexes of both versions have seen every row being written, and so have the unreadable ones, too. */
        const uint32_t found_ids = listing_check(model, &(struct listing){.order = order, .to = KEYS});
        for (size_t id = 0; id < IDS && order != BY_OWN; id++)
            PROMISE((found_ids >> id & 1) != 0 || item_keys(&model->rows[id], order) == 0,
                    "A44: %s has lost the row %zu", order_name(order), id);
    }
}

/* --- writing. A function returns false if lockstep has rejected the call. --- */

static bool model_put(struct model *model, uint8_t id, struct item item)
{
    const char *obstacle = NULL;
    bool has_unique_key = false;
    for (size_t order = 0; order < INDEXES; order++) {
        const uint64_t keys = indexes[order].is_unique ? item_keys(&item, order) : 0;
        const uint64_t added = keys & ~item_keys(&model->rows[id], order);
        has_unique_key |= keys != 0;
        if (added != 0 && !model_can_scan(model, order)) obstacle = "adds a key to an incomplete unique index";
        if ((added & model_taken_keys(model, order, id)) != 0) obstacle = "creates a duplicate";
    }

    /* The engine trusts the decoded row, which is how an unreadable one gets into a table. */
    const bool is_put = lockstep_table_put(model->state, &items, (struct lockstep_bytes){&id, sizeof id},
                                           (struct lockstep_bytes){&item, sizeof item}, &item);

    /* Nobody knows which keys an unreadable row has, so such a row may be in the way of any unique key. */
    const bool may_be_rejected = obstacle != NULL || (has_unique_key && model_has_unreadable_row(model));
    PROMISE(is_put || may_be_rejected, "A43: a valid write of the row %u is rejected", id);
    PROMISE(!is_put || obstacle == NULL, "A43: a write of the row %u is accepted, and %s", id, obstacle);

    if (is_put) model->rows[id] = item;
    return is_put;
}

static void model_delete(struct model *model, uint8_t id)
{
    const bool existed = lockstep_table_delete(model->state, &items, (struct lockstep_bytes){&id, sizeof id});
    PROMISE(existed == (model->rows[id].form != FORM_ABSENT), "A44: the deletion of the row %u has a wrong result", id);
    model->rows[id] = (struct item){0};
}

/* Half of the writes keep each optional key, and a quarter remove it. */
static uint8_t model_draw_key(struct model *model, uint8_t old, unsigned limit)
{
    return model_draw(model, 2) == 0 ? old : model_draw_or_zero(model, limit);
}

static bool model_put_any(struct model *model)
{
    const uint8_t id = model_draw(model, IDS);
    const unsigned form = model_draw(model, 32);
    struct item item = model->rows[id];

    item.form = FORM_PLAIN;
    if (form == 0) item.form = FORM_TORN;
    if (form <= 2 && form > 0 && VERSION == 2) item.form = FORM_NEWER;

    item.rank = model_draw(model, RANKS);
    item.code = model_draw_key(model, item.code, CODES);
    item.nick = model_draw_key(model, item.nick, KEYS);
    item.mail = model_draw_key(model, item.mail, KEYS);
    item.tags = model_draw(model, 1 << TAGS);
    return model_put(model, id, item);
}

static uint64_t model_new_id(const struct model *model)
{
    uint64_t last = 0;
    struct lockstep_bytes stored;
    if (lockstep_get(model->state, lockstep_text("last id"), &stored)) memcpy(&last, stored.at, sizeof last);

    const uint64_t id = lockstep_new_id(model->state);
    PROMISE(id > last, "A46: the id %" PRIu64 " follows %" PRIu64, id, last);
    PROMISE(id >= 1'000'000'000'000'000 && id < UINT64_C(1) << 53, "A46: the id %" PRIu64 " is out of range", id);
    lockstep_put(model->state, lockstep_text("last id"), (struct lockstep_bytes){&id, sizeof id});
    return id;
}

/* --- a scan that writes --- */

struct loop {
    struct model *model;
    size_t order;
    bool is_reverse;
    unsigned cursor;                         /* the place of the last row by rank */
    unsigned turns_min[IDS], turns_max[IDS]; /* how often each row must and may still be found */
};

static unsigned loop_place(const struct loop *loop, uint8_t id)
{
    const unsigned place = loop->model->rows[id].rank * (unsigned)IDS + id;
    return loop->is_reverse ? RANKS * IDS - place : place;
}

/* Delete, create or move one row. Only the rank changes, so no unique index has a reason to object. */
static bool loop_write(struct loop *loop, uint8_t id)
{
    struct model *model = loop->model;
    struct item item = model->rows[id];
    if (item_is_unreadable(&item) || model_draw(model, 8) == 0) {
        model_delete(model, id);
        loop->turns_min[id] = 0; /* if the row is put again, it counts as moved */
        return true;
    }

    if (item.form == FORM_ABSENT) item = (struct item){.form = FORM_PLAIN, .tags = model_draw(model, 1 << TAGS)};
    item.rank = model_draw(model, RANKS);
    if (!model_put(model, id, item)) return false;

    if (loop->order == BY_RANK && loop_place(loop, id) <= loop->cursor) loop->turns_min[id] = 0;
    return true;
}

static bool model_loop(struct model *model)
{
    struct loop loop = {.model = model};
    loop.order = model_draw(model, 2) == 0 ? BY_RANK : model_draw(model, INDEXES + 1);
    loop.is_reverse = model_draw(model, 2) == 0;
    const char *name = order_name(loop.order);

    for (size_t id = 0; id < IDS; id++) {
        const bool is_known = loop.order == BY_ID || !item_is_unreadable(&model->rows[id]);
        loop.turns_min[id] = is_known ? (unsigned)__builtin_popcountll(item_keys(&model->rows[id], loop.order)) : 0;
        loop.turns_max[id] = is_known ? loop.turns_min[id] : KEYS;
    }

    const bool is_ready = model_can_scan(model, loop.order);
    struct lockstep_scan scan = {
        .table = &items, .index = loop.order != BY_ID ? &indexes[loop.order] : NULL, .reverse = loop.is_reverse};
    const bool is_open = lockstep_scan_open(model->state, &scan);
    PROMISE(is_open == is_ready, "A44: a scan by %s is %s", name, is_open ? "accepted too early" : "rejected");
    if (!is_open) return false;

    while (broken_promise[0] == 0 && lockstep_scan_next(model->state, &scan)) {
        const uint8_t id = *(const uint8_t *)scan.id.at;
        PROMISE(model->rows[id].form != FORM_ABSENT, "A45: a scan by %s finds the deleted row %u", name, id);
        PROMISE(loop.turns_max[id] > 0, "A45: a scan by %s meets its own write of the row %u", name, id);
        loop.turns_max[id]--;
        if (loop.turns_min[id] > 0) loop.turns_min[id]--;
        loop.cursor = loop_place(&loop, id);

        const uint8_t written_id = model_draw(model, 2) == 0 ? id : model_draw(model, IDS);
        if (!loop_write(&loop, written_id)) return false;
    }

    for (size_t id = 0; id < IDS; id++)
        PROMISE(loop.turns_min[id] == 0, "A45: a scan by %s that writes has left out the row %zu", name, id);
    return true;
}

/* --- commands and timers --- */

enum { BACKLOG_TICKS = 12, TICK_CHANGES = 4096, DELAY_MS_MAX = 200 };

static void model_set_timer(struct model *model, const char *verb)
{
    struct lockstep_state *state = model->state;
    const uint64_t delay_ns = model_draw_or_zero(model, DELAY_MS_MAX) * UINT64_C(1000000);
    lockstep_timer_set(state, lockstep_format(state, "%" PRIu64, model_new_id(model)),
                       state->command->time_ns + delay_ns, lockstep_format(state, "%s %" PRIu64, verb, model->random));
}

/* Keep a timer due in the next ticks, which leaves no budget for anything after it. */
static void model_keep_busy(const struct model *model, uint64_t ticks_left)
{
    struct lockstep_state *state = model->state;
    if (ticks_left == 0 || model_can_scan(model, BY_OWN)) return;

    lockstep_timer_set(state, lockstep_text("busy"), 0, lockstep_format(state, "busy %" PRIu64, ticks_left - 1));
    for (unsigned i = 0; i < TICK_CHANGES && ticks_left < BACKLOG_TICKS; i++)
        lockstep_put(state, lockstep_text("b"), lockstep_text(""));
}

/* Returns the result of the call. */
static int model_act(struct model *model, const char *verb, uint64_t number)
{
    static const char *const delayed[] = {"put", "put", "delete", "loop"};
    const struct lockstep_command *command = model->state->command;
    const bool is_tick = command->kind == LOCKSTEP_TICK || command->kind == LOCKSTEP_TICK_AFTER_SKIP;

    if (strcmp(verb, "put") == 0) return model_put_any(model) ? 0 : CODE_UNDONE;
    if (strcmp(verb, "undo") == 0) return model_put_any(model) ? CODE_UNDONE : CODE_BROKEN;
    if (strcmp(verb, "loop") == 0) return model_loop(model) ? 0 : CODE_UNDONE;
    if (strcmp(verb, "crashing") == 0) return is_tick && command->term == 0 ? LOCKS_CODE_CRASHED : 0;

    if (strcmp(verb, "delete") == 0)
        model_delete(model, model_draw(model, IDS));
    else if (strcmp(verb, "later") == 0)
        for (unsigned left = 1 + model_draw(model, 3); left > 0; left--)
            model_set_timer(model, delayed[model_draw(model, sizeof delayed / sizeof *delayed)]);
    else if (strcmp(verb, "crash") == 0)
        model_set_timer(model, model_draw(model, 4) == 0 ? "crashing" : "put"); /* a crash costs seconds */
    else if (strcmp(verb, "backlog") == 0)
        model_keep_busy(model, BACKLOG_TICKS);
    else if (strcmp(verb, "busy") == 0)
        model_keep_busy(model, number);
    else
        return CODE_SYNTAX;
    return 0;
}

/* The number after the first word of a line, which then ends after that word. */
static uint64_t line_split(struct lockstep_bytes line, char *ret_verb, size_t capacity)
{
    (void)snprintf(ret_verb, capacity, "%.*s", (int)line.count, line.count > 0 ? (const char *)line.at : "");
    char *space = strchr(ret_verb, ' ');
    if (space == NULL) return 0;

    *space = 0;
    return strtoull(space + 1, NULL, 10);
}

/* The reply shows when the index has become ready, on which the replicas must agree. */
static int indexes_apply(struct lockstep_state *state, struct lockstep_bytes line)
{
    char verb[32];
    const uint64_t number = line_split(line, verb, sizeof verb);
    struct model model = model_load(state, number);
    const uint64_t id = model_new_id(&model);

    const int code = model_act(&model, verb, number);
    if (code != 0) return code;

    /* The audit sees the state only after a whole tick, so each timer checks what it leaves. */
    model_check(&model);
    return lockstep_printf(state, "id=%" PRIu64 " ready=%d", id, model_can_scan(&model, BY_OWN));
}

static int indexes_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes line)
{
    (void)name;
    return indexes_apply(state, line);
}

/* Begin with a full table, so that even the first build takes a while. */
static int indexes_init(struct lockstep_state *state)
{
    struct model model = {.state = state};
    for (uint8_t id = 0; id < (uint8_t)IDS; id++) {
        const uint8_t key = id % 2 == 0 ? 0 : id;
        (void)model_put(&model, id, (struct item){FORM_PLAIN, id % RANKS, key, key, key, id % (1 << TAGS)});
    }
    return 0;
}

/* --- queries --- */

/* The reply has the page tokens, on which the replicas must agree. */
static int indexes_list(struct model *model)
{
    struct listing listing = {.order = model_draw(model, INDEXES)};
    listing.from = model_draw_or_zero(model, RANKS);
    listing.to = model_draw(model, 2) == 0 ? KEYS : listing.from + model_draw(model, RANKS);
    listing.is_reverse = model_draw(model, 2) == 0;
    listing.page_rows = 1 + model_draw(model, 5);

    if (!model_can_scan(model, listing.order)) return 0;

    /* The loops of an interrupted query end early, so its findings do not count. */
    const bool was_intact = broken_promise[0] == 0;
    (void)listing_check(model, &listing);
    if (was_intact && lockstep_should_return(model->state)) broken_promise[0] = 0;
    return 0;
}

static int indexes_query(struct lockstep_state *state, struct lockstep_bytes line)
{
    char verb[32];
    struct model model = model_load(state, line_split(line, verb, sizeof verb));
    if (strcmp(verb, INDEXES_CHECK) != 0) return indexes_list(&model);

    model_check(&model);
    if (broken_promise[0] != 0) return lockstep_reject(state, CODE_BROKEN, broken_promise);

    const struct indexes_state found = {.has_unreadable_row = model_has_unreadable_row(&model),
                                        .has_old_duplicate = model_has_duplicate(&model, BY_NICK) ||
                                                             model_has_duplicate(&model, BY_OWN)};
    return lockstep_reply(state, (struct lockstep_bytes){&found, sizeof found});
}

LOCKSTEP_MANAGED("sim-indexes", "1", .apply = indexes_apply, .query = indexes_query, .on_timer = indexes_on_timer,
                 .init = indexes_init, .schema = &schema);
