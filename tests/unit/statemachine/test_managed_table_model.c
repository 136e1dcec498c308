/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed_table_model.c - checks the promises of tables against a model, after every call.
 *
 * The table is small and the steps are tiny, so most calls happen in the middle of a build, a verification or a sweep.
 * Between them come upgrades, restarts, searches for a crashing timer, and rows that cannot be decoded. */
#include "tests/unit/statemachine/items_rig.h"

#include <stdlib.h>
#include <sys/param.h>

#include "base/random.h"

enum { ROWS = 40, CODES = 30, INDEXES = 3 };

TEST_FIXTURE(items_open, items_close);

static const struct lockstep_index_spec *const specs[INDEXES] = {&by_group, &by_tag, &by_code};
static struct random dice;
static unsigned complete; /* the indexes that could be read after the last call, as bits */

static bool has_had_unreadable_row; /* since all indexes were last ready */

static unsigned roll(unsigned sides)
{
    return (unsigned)random_below(&dice, sides);
}

/* No row of the model has the rank 100, so OTHER_GROUP is another build with an equal index. */
static unsigned model_declared(void)
{
    return (version.indexes & ALL) | ((version.indexes & OTHER_GROUP) != 0 ? GROUP : 0);
}

/* --- scans --- */

/* A scan, with its keys as numbers. */
struct model_scan {
    struct lockstep_scan scan;
    struct lockstep_key keys[3];
    unsigned from, to;
};

static unsigned model_group_key(unsigned group, int rank)
{
    return 256 * group + (unsigned)(rank + 128);
}

/* index: NULL = by id */
static void model_draw_scan(const struct lockstep_index_spec *index, struct model_scan *ret)
{
    ret->scan = (struct lockstep_scan){.table = &version.items, .index = index, .reverse = roll(2) == 0};
    ret->from = 0;
    ret->to = UINT16_MAX;
    if (index != &by_group) return;

    const unsigned group = roll(GROUPS);
    if (roll(2) == 0) {
        ret->scan.prefix = items_group_key(&ret->keys[0], group, NULL);
        ret->from = model_group_key(group, -128);
        ret->to = model_group_key(group + 1, -128);
    }
    if (roll(3) == 0) {
        const int from = (int)roll(8) - 4;
        const int to = from + (int)roll(8);
        ret->scan.from = items_group_key(&ret->keys[1], group, &from);
        ret->scan.to = items_group_key(&ret->keys[2], group, &to);
        ret->from = model_group_key(group, from);
        ret->to = model_group_key(group, to);
    }
}

/* Append the places at which the scan should find an item, and return their number. A place is a key and an id. */
static size_t model_places(const struct model_scan *drawn, unsigned id, const struct item *item, unsigned *to)
{
    const struct lockstep_index_spec *index = drawn->scan.index;
    const unsigned group_key = model_group_key(item->group, item->rank);
    size_t count = 0;
    if (!item->exists) return 0;

    if (index == NULL) to[count++] = id;
    if (index == &by_group && group_key >= drawn->from && group_key < drawn->to) to[count++] = group_key * IDS + id;
    if (index == &by_code && item->code != 0) to[count++] = (unsigned)item->code * IDS + id;
    for (unsigned tag = 0; index == &by_tag && tag < TAGS; tag++)
        if ((item->tags >> tag & 1) != 0) to[count++] = tag * IDS + id;
    return count;
}

static int model_compare_places(const void *a, const void *b)
{
    return (int)*(const unsigned *)a - (int)*(const unsigned *)b;
}

/* Compare a scan with the model, unless its index is incomplete. An index may lack an unreadable row. */
static bool model_check_scan(const struct lockstep_index_spec *index)
{
    struct model_scan drawn;
    model_draw_scan(index, &drawn);
    const int32_t code = items_read_all(drawn.scan, 1 + roll(ROWS));
    if (code == LOCKSTEP_GRPC_FAILED_PRECONDITION && items_report()->backfill_count > 0) return false;

    unsigned places[TAGS * ROWS];
    size_t count = 0;
    for (unsigned id = 0; id < ROWS; id++)
        if (!model[id].is_unreadable) count += model_places(&drawn, id, &model[id], places + count);
    qsort(places, count, sizeof *places, model_compare_places);

    size_t found = 0;
    ck_assert(code == 0 && reading.first_count == reading.count);
    for (size_t i = 0; i < reading.count; i++) {
        if (model[reading.ids[i]].is_unreadable) continue;
        if (found == count || reading.ids[i] != places[drawn.scan.reverse ? count - 1 - found : found] % IDS)
            ck_abort_msg("the scan finds the row %u at the place %zu", reading.ids[i], found);
        found++;
    }
    ck_assert_uint_eq(found, count);
    return true;
}

/* Every answer is right, and an index that could be read still can. */
static void model_check(void)
{
    unsigned readable = 0;
    (void)model_check_scan(NULL);
    for (unsigned i = 0; i < INDEXES; i++)
        if ((model_declared() >> i & 1) != 0 && model_check_scan(specs[i])) readable |= 1U << i;

    ck_assert_uint_eq(complete & model_declared() & ~readable, 0);
    complete = readable;

    if (!items_have_work() && items_report()->backfill_count == 0) has_had_unreadable_row = false;
    for (unsigned id = 0; id < ROWS; id++) has_had_unreadable_row |= model[id].is_unreadable;
}

/* --- single writes --- */

static bool model_has_code(unsigned except_id, uint16_t code, bool is_unreadable)
{
    for (unsigned id = 0; id < ROWS; id++)
        if (id != except_id && code != 0 && model[id].code == code && model[id].is_unreadable == is_unreadable)
            return true;
    return false;
}

static struct item model_draw_item(void)
{
    if (roll(5) == 0) return (struct item){0};
    return (struct item){.exists = true,
                         .group = (uint8_t)roll(GROUPS),
                         .tags = (uint8_t)roll(1 << TAGS),
                         .rank = (int8_t)((int)roll(7) - 3),
                         .code = (uint16_t)(roll(2) == 0 ? roll(CODES) : 0)};
}

static void model_write(void)
{
    struct write wanted = {
        .id = roll(ROWS), .item = model_draw_item(), .is_raw = roll(4) == 0, .code = roll(8) == 0 ? 99 : 0};
    const struct item old = model[wanted.id];
    const uint16_t code = wanted.item.code;

    wanted.item.is_unreadable = wanted.item.exists && !wanted.is_raw && roll(25) == 0;

    const bool adds_key = (version.indexes & CODE) != 0 && code != 0 && (old.code != code || old.is_unreadable);
    int32_t expected = wanted.code;
    if (adds_key && model_has_code(wanted.id, code, false)) expected = LOCKSTEP_GRPC_ALREADY_EXISTS;
    if (adds_key && (complete & CODE) == 0) expected = LOCKSTEP_NOT_YET;

    /* An unreadable row keeps the entries that it has. */
    const int32_t result = items_write(wanted);
    const bool may_collide = adds_key && model_has_code(wanted.id, code, true);
    if (!may_collide || result != LOCKSTEP_GRPC_ALREADY_EXISTS) ck_assert_int_eq(result, expected);
}

/* --- loops that write --- */

static struct model_loop {
    struct model_scan drawn;
    struct item before[ROWS];
    bool is_written[ROWS];
    unsigned visits[ROWS];
} loop;

static void model_loop_write(struct lockstep_state *state, unsigned id)
{
    if (model[id].is_unreadable) return;

    struct write wanted = {.id = id, .item = model_draw_item(), .is_raw = roll(4) == 0};
    wanted.item.code = wanted.item.exists ? model[id].code : 0;
    items_write_in(state, wanted);
    model[id] = wanted.item;
    loop.is_written[id] = true;
}

/* Some loops continue in pages. */
static int model_run_loop(struct lockstep_state *state)
{
    struct lockstep_scan scan = loop.drawn.scan;
    unsigned places[TAGS];

    while (lockstep_scan_next(state, &scan)) {
        const unsigned id = items_id(state, &scan);
        ck_assert(memcmp(scan.row.at, &model[id], sizeof model[id]) == 0);
        ck_assert(model[id].is_unreadable || model_places(&loop.drawn, id, &model[id], places) > 0);
        loop.visits[id]++;

        const struct lockstep_bytes token = roll(8) == 0 ? lockstep_scan_token(state, &scan) : lockstep_text("");
        for (unsigned i = roll(3); i > 0; i--) model_loop_write(state, roll(2) == 0 ? id : roll(ROWS));
        if (token.count == 0) continue;

        scan = loop.drawn.scan;
        scan.page_token = token;

        struct lockstep_scan look_ahead = scan;
        for (unsigned i = roll(4); i > 0; i--) (void)lockstep_scan_next(state, &look_ahead);
    }
    return 0;
}

static void model_loop(void)
{
    const unsigned choice = roll(INDEXES + 1);
    const bool has_index = choice < INDEXES && (complete >> choice & 1) != 0;
    memset(&loop, 0, sizeof loop);
    memcpy(loop.before, model, sizeof loop.before);
    model_draw_scan(has_index ? specs[choice] : NULL, &loop.drawn);

    action = model_run_loop;
    ck_assert_int_eq(direct_say(&machine, "loop"), 0);

    for (unsigned id = 0; id < ROWS; id++) {
        if (model[id].is_unreadable) continue;

        unsigned places[TAGS];
        const size_t keys = model_places(&loop.drawn, id, &loop.before[id], places);
        const size_t most = loop.before[id].exists ? MAX(keys, 1) : 0;
        const size_t least = loop.is_written[id] ? 0 : keys;
        if (loop.visits[id] < least || loop.visits[id] > most)
            ck_abort_msg("the row %u had %zu keys, and was found %u times", id, keys, loop.visits[id]);
    }
}

/* --- versions, crashes and repairs --- */

/* A restart changes nothing, whatever phase the indexes are in. */
static void model_restart(void)
{
    const struct lockstep_hash hash = direct_hash(&machine);
    const bool had_work = items_have_work();
    items_upgrade(version.indexes);
    ck_assert_uint_eq(direct_hash(&machine).low, hash.low);
    ck_assert(had_work || !items_have_work()); /* a rejected call may have asked for a needless tick */
}

static void model_upgrade(void)
{
    const unsigned indexes = roll(2) == 0 ? roll(ALL + 1) : version.indexes;
    const bool may_have_gaps = items_report()->backfill_count > 0 && has_had_unreadable_row;
    const bool swaps_build = (indexes & (GROUP | OTHER_GROUP)) != 0 && roll(2) == 0;
    items_upgrade(swaps_build ? indexes ^ GROUP ^ OTHER_GROUP : indexes);

    /* The new build may be able to read a row that the unique index lacks. */
    if (may_have_gaps) complete &= ~(unsigned)CODE;
}

/* This takes all indexes out of service. */
static void model_write_in_old_runtime(void)
{
    const unsigned id = roll(ROWS);
    model[id] = model_draw_item();
    model[id].exists = true;
    items_write_in_old_runtime(id, (struct lockstep_bytes){&model[id], sizeof model[id]});
    complete = 0;
}

/* The next ticks search for the cause, and may blame a timer or an index. */
static void model_crash(void)
{
    items_set_timers(roll(5));
    direct_tick(&machine, LOCKSTEP_TICK_AFTER_SKIP);
}

static void model_repair(void)
{
    for (unsigned id = 0; id < ROWS; id++) {
        if (!model[id].is_unreadable && !model_has_code(id, model[id].code, false)) continue;

        ck_assert_int_eq(DELETE(id), 0);
        model_check();
    }

    const struct managed *managed = machine.machine;
    while (managed->counts.dead_letters.count > 0) {
        const struct pb_drop_dead_letter_request drop = {.id = managed->counts.dead_letters.first};
        ck_assert_int_eq(direct_method(&machine, KIND_DROP_DEAD_LETTER, &drop), 0);
    }
}

static void model_step(void)
{
    const unsigned choice = roll(200);
    machine.time_ns += LOCKSTEP_SECONDS(1);

    if (choice < 70)
        model_write();
    else if (choice < 175)
        direct_tick(&machine, LOCKSTEP_TICK);
    else if (choice < 187)
        model_loop();
    else if (choice < 191)
        model_upgrade();
    else if (choice < 194)
        model_restart();
    else if (choice < 197)
        model_crash();
    else if (choice < 199)
        model_repair();
    else if (roll(2) == 0)
        model_write_in_old_runtime();
}

TEST(tables_keep_their_promises_after_every_call)
{
    random_seed(&dice, unit_seed(1));
    complete = 0;
    step_cost = 16;
    items_upgrade(0);

    for (uint64_t round = 0; round < unit_rounds(20000); round++) {
        model_step();
        model_check();
    }

    model_repair();
    items_upgrade(ALL);
    complete &= ~(unsigned)CODE;
    model_check();

    machine.time_ns += BACKGROUND_RETRY_NS;
    while (items_have_work()) {
        machine.time_ns += LOCKSTEP_SECONDS(1);
        direct_tick(&machine, LOCKSTEP_TICK);
        model_check();
    }

    ck_assert(complete == ALL && items_report()->backfill_count == 0);
    ck_assert_str_eq(items_broken_invariant(), "");
}
