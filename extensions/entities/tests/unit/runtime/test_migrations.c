/* SPDX-License-Identifier: Apache-2.0 */
/* test_migrations.c - upgrades that convert entities when they are read, and finish in the background (BG5, BG6).
 * The limit `turns` makes a few entities count as many. upgrades.txt has the rules for matching fields. */
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

#include "base/random.h"
#include "extensions/entities/tests/unit/runtime/zoo.h"
#include "tests/support/unit.h"

enum { SEATS = 40, STEP = 4 };

/* clang-format off */
struct first { uint32_t price, note; };                 LOCKSTEP_LAYOUT(first, price, note);
struct wider { uint64_t price, note, added; };          LOCKSTEP_LAYOUT(wider, price, note, added);
struct narrower { uint64_t price, note; };              LOCKSTEP_LAYOUT(narrower, price, note);
struct renamed { uint32_t added, cost; };               LOCKSTEP_LAYOUT(renamed, added, cost);
struct again { uint32_t fee, note; };                   LOCKSTEP_LAYOUT(again, fee, note);
struct real { double price; uint32_t note; };           LOCKSTEP_LAYOUT(real, price, note);
struct huge { char text[1000]; uint32_t price, note; }; LOCKSTEP_LAYOUT(huge, text, price, note);
/* clang-format on */

static int seat_set(struct lockstep_turn *turn, void *record, const void *message)
{
    memcpy(record, message, turn->rule->message->bytes);
    return 0;
}

#define SET_RULES LOCKSTEP_ON(LOCKSTEP_ANY, first, seat_set, LOCKSTEP_SAME), LOCKSTEP_ON(0, wider, seat_set, 0)
static const struct lockstep_rule plain_rules[] = {SET_RULES, {0}};
static const struct lockstep_rule timed_rules[] = {SET_RULES, LOCKSTEP_AFTER(LOCKSTEP_SECONDS(10), 0, NULL, 1), {0}};
static const char *const phases[] = {"held", "free", NULL};

static struct version {
    struct lockstep_behaviour seat;
    const struct lockstep_behaviour *behaviours[2];
    struct lockstep_entities definition;
    struct lockstep_machine table;
    struct direct machine;
} versions[2], *version;

static unsigned events[SEATS + 1];
static struct application report;

static void count_event(struct lockstep_replies *replies, const void *name, size_t name_bytes, const void *bytes,
                        size_t count)
{
    struct slice key = slice_of_bytes(name, name_bytes);
    (void)replies, (void)bytes, (void)count;
    if (slice_is(slice_split(&key, '/'), "seat")) events[slice_to_number(key)]++;
}

static void version_open(struct version *v, struct lockstep_behaviour seat)
{
    v->seat = seat;
    v->seat.size = sizeof seat;
    v->seat.type = "seat";
    if (seat.phases == NULL) v->seat.phases = phases;
    if (seat.rules == NULL) v->seat.rules = plain_rules;

    v->behaviours[0] = &v->seat;
    v->definition = (struct lockstep_entities){sizeof v->definition, "seats", "1", v->behaviours};
    ck_assert(entities_check(&v->definition, (char[WHY_BYTES]){0}));
    v->table = entities_machine(&v->definition);
    direct_open(&v->machine, &v->table);
    v->machine.replies.event = count_event;
}

/* Returns the reason of a rejection, or "". */
static const char *restore_as(struct lockstep_behaviour seat, uint8_t *snapshot, size_t bytes)
{
    struct version *next = &versions[version == versions];
    version_open(next, seat);
    next->machine.time_ns = version->machine.time_ns;
    next->machine.position = version->machine.position;
    next->machine.checks_work = true;
    const bool is_restored = direct_restore(&next->machine, snapshot, bytes, SIZE_MAX) == 0;
    free(snapshot);

    direct_close(is_restored ? &version->machine : &next->machine);
    if (is_restored) version = next;
    return is_restored ? "" : (const char *)next->machine.reply;
}

static const char *try_upgrade(struct lockstep_behaviour seat)
{
    size_t bytes;
    uint8_t *snapshot = direct_snapshot(&version->machine, &bytes);
    return restore_as(seat, snapshot, bytes);
}
#define SEAT(layout, ...) ((struct lockstep_behaviour){.record = &layout##_layout, __VA_ARGS__})
#define UPGRADE(...)      ck_assert_str_eq(try_upgrade(SEAT(__VA_ARGS__)), "")

__attribute__((format(printf, 1, 2))) static int32_t say(const char *format, ...)
{
    char line[128];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(line, sizeof line, format, arguments);
    va_end(arguments);
    return direct_operate(&version->machine, line);
}

/* How often a text occurs in the reply or the rejection. */
static unsigned count_in(const char *query, const char *text)
{
    unsigned count = 0;
    (void)direct_ask(&version->machine, query);
    for (const char *at = (const char *)version->machine.reply; (at = strstr(at, text)) != NULL; at++) count++;
    return count;
}

static uint64_t count_backfills(void)
{
    entities_runtime.report(version->machine.machine, &report);
    return report.backfill_count;
}

/* A tick, and then a restart, which must change nothing. */
static void tick(void)
{
    direct_tick(&version->machine, LOCKSTEP_TICK);
    const uint64_t hash = direct_hash(&version->machine).low;
    ck_assert_str_eq(try_upgrade(version->seat), "");
    ck_assert_uint_eq(direct_hash(&version->machine).low, hash);
}

static void tick_while_due(void)
{
    for (unsigned i = 0; version->table.due_ns(version->machine.machine) <= version->machine.time_ns + 1; i++) {
        ck_assert_uint_lt(i, 4 * SEATS);
        direct_tick(&version->machine, LOCKSTEP_TICK);
    }
}

static void check_events(unsigned count)
{
    for (unsigned i = 0; i < SEATS; i++) ck_assert_uint_eq(events[i], count);
}

static void setup(void)
{
    version_open(version = versions, SEAT(first, .indexes = "price"));
    version->machine.time_ns = LOCKSTEP_SECONDS(1000);

    ck_assert_int_eq(say(".limits {\"turns\":%d}", STEP), 0);
    for (unsigned i = 0; i < SEATS; i++) ck_assert_int_eq(say("seat/%u first {\"price\":5,\"note\":7}", i), 0);
    memset(events, 0, sizeof events);
}

static void teardown(void)
{
    direct_close(&version->machine);
}

TEST_FIXTURE(setup, teardown);

TEST(an_upgrade_visits_no_entity_and_the_backfill_announces_each_once)
{
    UPGRADE(wider, .indexes = "price, note");
    ck_assert_uint_eq(version->machine.progress, 0);
    ck_assert_uint_eq(count_in(".list", "{\"price\":5,\"note\":7,\"added\":0}"), SEATS);

    tick();
    ck_assert_uint_eq(count_backfills(), 1);
    ck_assert_uint_eq(report.backfills[0].done, STEP);
    ck_assert_uint_eq(report.backfills[0].total, SEATS);

    tick_while_due();
    ck_assert_uint_eq(count_backfills(), 0);
    ck_assert_uint_eq(count_in(".list", "{\"price\":5,\"note\":7,\"added\":0}"), SEATS);
    check_events(1);
}

TEST(removing_an_undeclared_field_from_many_entities_is_announced)
{
    UPGRADE(wider, .dropped = NULL);
    ck_assert_str_eq(version->machine.warning, "");

    UPGRADE(narrower, .dropped = NULL);
    ck_assert_ptr_nonnull(strstr(version->machine.warning, "reads all 40 entities"));

    UPGRADE(wider, .dropped = NULL);
    UPGRADE(narrower, .dropped = "added");
    ck_assert_str_eq(version->machine.warning, "");
}

TEST(a_new_index_is_rejected_until_it_is_complete)
{
    static struct runtime_check check;
    UPGRADE(first, .indexes = "key, note, price");
    ck_assert_int_eq(entities_runtime.check_rows(version->machine.machine, &check), 0);
    ck_assert_str_eq(strchr(check.text, ':'), ": seat by key, seat by note");

    tick();
    ck_assert_uint_eq(count_in(".list seat {\"by\":\"note\"}", "still being built"), 1);
    ck_assert_uint_eq(count_in(".list seat {\"by\":\"price\"}", "seat/"), SEATS);
    ck_assert_uint_eq(count_in(".list seat", "seat/"), SEATS);

    /* The second index needs the entities that the cursor has passed already. */
    UPGRADE(first, .indexes = "key, note, price, phase");
    tick_while_due();
    ck_assert_uint_eq(count_in(".list seat {\"by\":\"note\",\"equal\":7}", "seat/"), SEATS);
    ck_assert_uint_eq(count_in(".list seat {\"phase\":\"held\"}", "seat/"), SEATS);
    check_events(0);
}

TEST(a_backfill_advances_in_every_tick_beside_a_backlog_of_timers)
{
    static const struct lockstep_rule busy_rules[] = {SET_RULES, LOCKSTEP_AFTER(LOCKSTEP_SECONDS(1), 0, NULL, 0), {0}};
    UPGRADE(first, .indexes = "price", .rules = busy_rules);
    tick_while_due();
    UPGRADE(first, .indexes = "price, note", .rules = busy_rules);

    /* Each tick has turns for only a few of the timers, and those are due again in the next. */
    for (unsigned i = 0; i <= SEATS / STEP; i++) {
        ck_assert_uint_eq(count_backfills(), 1);
        version->machine.time_ns += LOCKSTEP_SECONDS(1);
        tick();
        ck_assert_uint_le(version->table.due_ns(version->machine.machine), version->machine.time_ns + 1);
    }

    ck_assert_uint_eq(count_in(".list seat {\"by\":\"note\",\"equal\":7}", "seat/"), SEATS);
}

TEST(a_second_upgrade_during_the_backfill_applies_both_conversions_in_order)
{
    UPGRADE(renamed, .renamed = "price->cost", .dropped = "note", .indexes = "cost");
    tick();
    UPGRADE(again, .renamed = "cost->fee", .indexes = "fee");

    ck_assert_uint_eq(count_in(".list seat {\"by\":\"fee\"}", "{\"fee\":5,\"note\":0}"), SEATS);
    tick_while_due();
    ck_assert_uint_eq(count_in(".list seat {\"by\":\"fee\"}", "{\"fee\":5,\"note\":0}"), SEATS);
}

TEST(an_index_is_rebuilt_if_its_field_becomes_a_double)
{
    UPGRADE(real, .indexes = "price");
    tick_while_due();
    ck_assert_uint_eq(count_in(".list seat {\"by\":\"price\",\"equal\":5}", "seat/"), SEATS);
}

TEST(a_dropped_index_is_deleted_in_the_background)
{
    UPGRADE(first, .indexes = "");
    ck_assert_uint_eq(count_backfills(), 1);
    ck_assert_uint_eq(count_in(".usage", "\"index_bytes\":0"), 0);

    tick_while_due();
    ck_assert_uint_eq(count_in(".usage", "\"index_bytes\":0"), 1);
}

TEST(reordered_phases_need_no_backfill)
{
    static const char *const reordered[] = {"new", "sold", "held", NULL};
    UPGRADE(first, .indexes = "phase");
    tick_while_due();

    UPGRADE(first, .indexes = "phase", .phases = reordered);
    ck_assert_int_eq(say("seat/%d first", SEATS), 0);
    ck_assert_uint_eq(count_backfills(), 0);
    ck_assert_uint_eq(report.types[0].phases[2].entities, SEATS);
    ck_assert_uint_eq(count_in(".list seat {\"phase\":\"held\"}", " held "), SEATS);
    ck_assert_uint_eq(count_in(".list seat {\"phase\":\"new\"}", " new "), 1);
}

TEST(a_forgotten_field_is_found_in_entities_that_have_an_older_layout)
{
    UPGRADE(again, .renamed = "price->fee");
    ck_assert_ptr_nonnull(strstr(try_upgrade(SEAT(first, .indexes = "")), "seat.fee is missing, but holds data"));
}

TEST(an_added_timer_counts_from_the_upgrade_and_follows_a_rewind)
{
    UPGRADE(first, .indexes = "price", .rules = timed_rules);
    version->machine.time_ns += LOCKSTEP_SECONDS(9);
    tick();
    ck_assert_uint_eq(count_in(".list", " 1010000000000 "), SEATS);

    version->machine.time_ns = LOCKSTEP_SECONDS(100);
    tick();
    ck_assert_uint_eq(count_in(".list", " 110000000000 "), SEATS);

    version->machine.time_ns = LOCKSTEP_SECONDS(110);
    tick_while_due();
    ck_assert_uint_eq(count_in(".list", " free "), SEATS);
}

TEST(a_running_timer_keeps_its_time_when_the_record_is_converted)
{
    UPGRADE(first, .rules = timed_rules);
    tick_while_due();

    version->machine.time_ns += LOCKSTEP_SECONDS(5);
    tick();
    UPGRADE(wider, .rules = timed_rules);
    tick_while_due();
    ck_assert_uint_eq(count_in(".list", " 1010000000000 "), SEATS);
}

TEST(a_cancelled_timer_does_not_fire_before_the_backfill_removes_it)
{
    UPGRADE(first, .rules = timed_rules);
    tick_while_due();
    UPGRADE(first, .rules = plain_rules);

    version->machine.time_ns += LOCKSTEP_SECONDS(10);
    tick_while_due();
    ck_assert_uint_eq(count_in(".list", " held running 0 "), SEATS);
    ck_assert_uint_eq(count_in(".usage", "\"dead_letters\":0"), 1);
}

TEST(a_full_state_accepts_changes_that_only_the_upgrade_makes_larger)
{
    (void)count_backfills();
    ck_assert_int_eq(say(".limits {\"quota\":%u}", (unsigned)report.totals.bytes - 1), 0);
    UPGRADE(wider, .indexes = "price, note");

    ck_assert_int_eq(say("seat/1 wider {\"price\":6,\"note\":8}"), 0);
    ck_assert_int_eq(say("seat/2 wider {\"price\":6,\"note\":256}"), LOCKSTEP_OVER_QUOTA); /* by one byte of an index */
    ck_assert_int_eq(say("seat/%d wider", SEATS), LOCKSTEP_OVER_QUOTA);

    tick_while_due();
    ck_assert_uint_eq(count_in(".list seat {\"by\":\"note\"}", "seat/"), SEATS);
    check_events(1);
}

TEST(the_backfill_waits_above_twice_the_quota)
{
    ck_assert_int_eq(say(".limits {\"quota\":1}"), 0);
    UPGRADE(wider, .indexes = "price");
    tick_while_due();
    ck_assert_uint_eq(count_backfills(), 1);
    ck_assert_uint_ne(report.backfills[0].is_stopped, 0);
    check_events(0);

    ck_assert_int_eq(say(".limits {\"quota\":1000000}"), 0);
    tick_while_due();
    check_events(1);
}

static unsigned state_bytes(void)
{
    (void)count_backfills();
    return (unsigned)report.totals.bytes;
}

TEST(the_dry_run_warns_of_a_backfill_that_exceeds_the_quota)
{
    static struct runtime_check fits, exceeds;
    ck_assert_int_eq(say(".limits {\"quota\":%u}", 2 * state_bytes()), 0);

    UPGRADE(first, .indexes = "price, note");
    ck_assert_int_eq(entities_runtime.check_rows(version->machine.machine, &fits), 0);
    ck_assert_ptr_null(strstr(fits.text, "quota"));

    UPGRADE(first, .indexes = "price, note, key, phase");
    ck_assert_int_eq(entities_runtime.check_rows(version->machine.machine, &exceeds), 0);
    ck_assert_ptr_nonnull(strstr(exceeds.text, "quota"));
    ck_assert_ptr_nonnull(strstr(exceeds.text, "cannot be read"));
}

TEST(a_rollback_frees_the_space_that_a_backfill_has_filled)
{
    const unsigned before_bytes = state_bytes();
    ck_assert_int_eq(say(".limits {\"quota\":%u}", before_bytes), 0);
    UPGRADE(huge, .indexes = "price");
    tick_while_due();
    ck_assert_uint_gt(state_bytes(), 2 * before_bytes);

    UPGRADE(first, .indexes = "price");
    ck_assert_uint_eq(count_backfills(), 1);
    ck_assert_uint_eq(report.backfills[0].is_stopped, 0);
    tick_while_due();
    ck_assert_uint_eq(state_bytes(), before_bytes);
    ck_assert_uint_eq(count_backfills(), 0);
}

TEST(commands_do_not_convert_entities_beyond_three_times_the_quota)
{
    const unsigned quota_bytes = state_bytes();
    ck_assert_int_eq(say(".limits {\"quota\":%u}", quota_bytes), 0);
    UPGRADE(huge, .indexes = "price");

    int32_t code = 0;
    for (unsigned i = 0; i < SEATS && code == 0; i++) code = say("seat/%u first {\"price\":%d}", i, 'a');
    ck_assert_int_eq(code, LOCKSTEP_OVER_QUOTA);
    ck_assert_uint_eq(state_bytes() / quota_bytes, 3);
}

TEST(a_rewind_does_not_visit_the_timers_that_are_too_late_to_move)
{
    UPGRADE(first, .rules = timed_rules);
    tick_while_due();

    version->machine.progress = 0;
    version->machine.time_ns -= LOCKSTEP_SECONDS(1);
    direct_tick(&version->machine, LOCKSTEP_TICK);
    ck_assert_uint_eq(version->machine.progress, 0);
}

static int seat_hold_until(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct first *request = message;
    (void)record;
    lockstep_timer_at(turn, LOCKSTEP_SECONDS(request->note));
    return 0;
}

/* The second run has another rewind during the pass of the first. */
TEST_LOOP(a_large_rewind_takes_steps_and_spares_the_timers_that_are_set_meanwhile, 0, 2)
{
    enum { MANY = 10000 };
    static const struct lockstep_rule rules[] = {
        LOCKSTEP_ON(0, first, seat_hold_until, 0), LOCKSTEP_AFTER(0, 0, NULL, 1), {0}};
    UPGRADE(first, .rules = rules);
    tick_while_due();
    version->machine.replies.event = NULL;
    for (unsigned i = 0; i < MANY; i++) ck_assert_int_eq(say("seat/%u first {\"note\":1010}", i), 0);
    ck_assert_int_eq(say("seat/0 first {\"note\":1020}"), 0);

    version->machine.time_ns = LOCKSTEP_SECONDS(500);
    tick();
    ck_assert_uint_eq(count_in("seat/0", " 1020000000000 "), 1);
    ck_assert_int_eq(say("seat/1 first {\"note\":1030}"), 0);
    ck_assert_int_eq(say("seat/2 first {\"note\":530}"), 0);

    if (_i == 1) version->machine.time_ns = LOCKSTEP_SECONDS(100);
    tick();
    tick_while_due();
    ck_assert_uint_eq(count_in("seat/0", _i == 0 ? " 540000000000 " : " 180000000000 "), 1);
    ck_assert_uint_eq(count_in("seat/1", " 1030000000000 "), 1);
    ck_assert_uint_eq(count_in("seat/2", _i == 0 ? " 530000000000 " : " 160000000000 "), 1);
    ck_assert_uint_eq(count_in("seat/3", _i == 0 ? " 520000000000 " : " 140000000000 "), 1);
}

/* Many of these upgrades are rejected. */
static void upgrade_at_random(struct random *random)
{
    static const char *const reordered[] = {"free", "held", "sold", NULL};
    const struct lockstep_behaviour choices[] = {
        SEAT(first, .renamed = "fee->price, cost->price", .dropped = "added", .indexes = "price, note"),
        SEAT(first, .renamed = "fee->price", .indexes = "key, phase+price"),
        SEAT(renamed, .renamed = "price->added, note->cost", .dropped = "fee", .indexes = "cost, phase"),
        SEAT(again, .renamed = "price->fee, added->note", .dropped = "cost", .indexes = "fee, note, phase"),
        SEAT(again, .dropped = "price", .indexes = "fee"),
    };

    struct lockstep_behaviour seat = choices[random_below(random, sizeof choices / sizeof *choices)];
    if (random_chance(random, 1, 2)) seat.rules = timed_rules;
    if (random_chance(random, 1, 4)) seat.phases = reordered;
    (void)try_upgrade(seat);
}

static uint64_t add_reply(uint64_t hash, const char *query)
{
    (void)direct_ask(&version->machine, query);
    for (size_t i = 0; i < version->machine.reply_bytes; i++) hash = hash * 1000003 + version->machine.reply[i];
    return hash;
}

/* Let timers fire while the backfill ends, and then read every index. */
static uint64_t add_finished_state(uint64_t hash)
{
    static const char *const fields[] = {"key", "price", "note", "cost", "fee"};
    version->machine.time_ns += LOCKSTEP_SECONDS(6);
    tick();
    tick_while_due();

    for (size_t i = 0; i < sizeof fields / sizeof *fields; i++) {
        char query[64];
        snprintf(query, sizeof query, ".list seat {\"by\":\"%s\",\"phase\":\"held\"}", fields[i]);
        hash = add_reply(hash, query);
    }
    return add_reply(hash, ".usage");
}

/* Returns a hash of all that a client has seen. */
static uint64_t run_history(uint64_t seed, bool awaits_backfills)
{
    enum { UPGRADES = 3, TICKS = 6, COMMANDS = 15, CHOICES };
    struct random random;
    uint64_t hash = 0;
    random_seed(&random, seed);

    for (uint64_t left = unit_rounds(300); left > 0; left--) {
        const uint64_t choice = random_below(&random, CHOICES);
        const unsigned key = (unsigned)random_below(&random, SEATS + 1);
        const unsigned value = (unsigned)random_below(&random, 500);

        if (choice < UPGRADES)
            upgrade_at_random(&random);
        else if (choice < TICKS)
            tick();
        else if (choice < COMMANDS)
            ck_assert_int_eq(say("seat/%u first {\"price\":%u,\"note\":%u}", key, value, value % 3), 0);
        else
            hash = add_finished_state(hash);

        if (awaits_backfills) tick_while_due();
        hash = add_reply(hash, ".list");
    }
    return hash;
}

TEST(no_answer_depends_on_how_far_a_backfill_has_come)
{
    const uint64_t seed = unit_seed(1);
    const uint64_t expected = run_history(seed, true);

    teardown();
    setup();
    ck_assert_uint_eq(run_history(seed, false), expected);
}

TEST(unfinished_upgrades_are_limited_and_the_numbers_of_layouts_wrap_around)
{
    const unsigned rounds = getenv("LOCKSTEP_FULL") != NULL ? 5 : 1;
    for (unsigned round = 0; round < rounds; round++) {
        for (unsigned i = 0; i < 32; i++) {
            UPGRADE(again, .renamed = "price->fee");
            UPGRADE(first, .renamed = "fee->price");
        }
        ck_assert_ptr_nonnull(strstr(try_upgrade(SEAT(wider, .indexes = "")), "wait until"));

        tick_while_due();
        ck_assert_uint_eq(count_in(".list", "{\"price\":5,\"note\":7}"), SEATS);
    }
}

static int count_pairs(struct lockstep_view *view)
{
    unsigned count = 0;
    struct first seat;
    for (struct lockstep_entity one = {0}; lockstep_entity_next(view, "seat", &one, NULL, 0);)
        for (struct lockstep_entity other = {0}; lockstep_entity_next(view, "seat", &other, &seat, sizeof seat);)
            count += seat.price == 5;
    return lockstep_broken(view, "%u", count);
}

TEST(an_invariant_sees_converted_entities_in_nested_loops)
{
    char why[WHY_BYTES];
    ck_assert_int_eq(say("seat/1/a first"), 0); /* a second entity in a bucket */
    UPGRADE(again, .renamed = "price->fee", .invariant = count_pairs);

    ck_assert_int_ne(version->table.invariant(version->machine.machine, why, sizeof why), 0);
    ck_assert_int_eq(atoi(why), (SEATS + 1) * SEATS);
}
