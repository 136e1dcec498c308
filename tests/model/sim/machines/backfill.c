/* SPDX-License-Identifier: Apache-2.0 */
/* backfill.c - a managed state machine in which every upgrade migrates all rows and rebuilds their index, in the
 * background. Each migration adds 1 to each row, so the invariant sees one that is lost or repeated. */
#include "lockstep/state.h"

enum { STEP_NS = 100000000 }; /* one row at a time, so that faults and further upgrades meet the backfill */
enum { GROWTH_BYTES = 200 };  /* of a row's index entry in each migration, so that a quota can stop the backfill */

#define ROW_PREFIX lockstep_text("row/")
#define BACKFILL   lockstep_text("backfill") /* the timer, and the key of its cursor */

struct row {
    int migrations, value;
};

/* The migrations so far, and the sum of all converted rows. */
static struct row totals_of(struct lockstep_state *state)
{
    struct row totals = {0};
    struct lockstep_bytes value;
    if (lockstep_get(state, lockstep_text("totals"), &value)) memcpy(&totals, value.at, sizeof totals);
    return totals;
}

static void totals_add(struct lockstep_state *state, int migrations, int value)
{
    const struct row old = totals_of(state);
    const struct row totals = {old.migrations + migrations, old.value + value};
    lockstep_put(state, lockstep_text("totals"), (struct lockstep_bytes){&totals, sizeof totals});
}

static struct row stored_row_of(struct lockstep_bytes value)
{
    struct row row;
    memcpy(&row, value.at, sizeof row);
    return row;
}

static int converted_value_of(struct lockstep_state *state, struct lockstep_bytes value)
{
    const struct row row = stored_row_of(value);
    return row.value + totals_of(state).migrations - row.migrations;
}

static struct lockstep_bytes index_key_of(struct lockstep_state *state, struct lockstep_bytes key, int value)
{
    return lockstep_format(state, "index/%d/%s", value, lockstep_string(state, key));
}

static void migrated_row_add(struct lockstep_state *state, struct lockstep_bytes key, int amount)
{
    struct row row = {totals_of(state).migrations, amount};
    struct lockstep_bytes old;
    if (lockstep_get(state, key, &old)) {
        row.value += converted_value_of(state, old);
        (void)lockstep_delete(state, index_key_of(state, key, stored_row_of(old).value));
    }

    const int padding_bytes = row.migrations * GROWTH_BYTES;
    lockstep_put(state, key, (struct lockstep_bytes){&row, sizeof row});
    lockstep_put(state, index_key_of(state, key, row.value), lockstep_format(state, "%*s", padding_bytes, ""));
    lockstep_emit(state, key, lockstep_format(state, "%d", row.value));
    totals_add(state, 0, amount);
}

static int backfill_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    (void)command;
    migrated_row_add(state, lockstep_format(state, "row/%d", (int)(state->command->position % 8)), 1);
    return 0;
}

static int backfill_continue_after(struct lockstep_state *state, struct lockstep_bytes key)
{
    lockstep_put(state, BACKFILL, key);
    lockstep_timer_set(state, BACKFILL, state->command->time_ns + STEP_NS, lockstep_text(""));
    return 0;
}

static int backfill_convert(struct lockstep_state *state, const char *from_version)
{
    totals_add(state, 1, (int)lockstep_count(state, &(struct lockstep_range){.prefix = ROW_PREFIX}));
    lockstep_emit(state, lockstep_text("converted"), lockstep_text(from_version));
    return backfill_continue_after(state, lockstep_text(""));
}

static int backfill_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    struct lockstep_range rest = {.prefix = ROW_PREFIX};
    (void)name, (void)bytes;

    (void)lockstep_get(state, BACKFILL, &rest.key);
    (void)lockstep_delete(state, BACKFILL);
    if (!lockstep_next(state, &rest)) return 0;

    migrated_row_add(state, rest.key, 0);
    return backfill_continue_after(state, rest.key);
}

static int backfill_check(struct lockstep_state *state, struct lockstep_check *check)
{
    struct lockstep_range rest = {.prefix = ROW_PREFIX, .key = check->cursor};
    check->cursor = lockstep_next(state, &rest) ? rest.key : lockstep_text("");
    return 0;
}

static int backfill_invariant(struct lockstep_state *state)
{
    const bool is_complete = !lockstep_get(state, BACKFILL, NULL);
    uint64_t entries = lockstep_count(state, &(struct lockstep_range){.prefix = lockstep_text("index/")});
    int sum = 0;

    for (struct lockstep_range rows = {.prefix = ROW_PREFIX}; lockstep_next(state, &rows); entries--) {
        const int value = converted_value_of(state, rows.value);
        sum += value;
        if (is_complete && !lockstep_get(state, index_key_of(state, rows.key, value), NULL))
            return lockstep_reject(state, 1, "the index lacks a row");
    }

    if (entries != 0) return lockstep_reject(state, 1, "the index has an obsolete entry");
    return sum == totals_of(state).value ? 0 : lockstep_reject(state, 1, "a migration was lost or repeated");
}

LOCKSTEP_MANAGED("backfill", VERSION == 1 ? "1" : "2", .apply = backfill_apply, .on_timer = backfill_on_timer,
                 .convert = backfill_convert, .invariant = backfill_invariant, .check = backfill_check);
