/* SPDX-License-Identifier: Apache-2.0 */
/* boxes.c - the entities of test_entity_clients.py: a box counts, keeps values, defers a reply, and asks for jobs.
 * A pallet has every other kind of field. */
#include <stdbool.h>
#include <string.h>

#include "lockstep/entity.h"

/* clang-format off */
struct box { uint64_t count, high; int64_t low; uint64_t reply; char text[64]; }; LOCKSTEP_LAYOUT(box, count, high, low, reply, text);
struct set { uint64_t high; int64_t low; char text[64]; };                       LOCKSTEP_LAYOUT(set, high, low, text);
struct counted { uint64_t count; };                                              LOCKSTEP_LAYOUT(counted, count);
struct times { uint64_t factor; };                                               LOCKSTEP_LAYOUT(times, factor);
struct hold { uint64_t timeout_ms; };                                            LOCKSTEP_LAYOUT(hold, timeout_ms);
struct release { int32_t code; };                                                LOCKSTEP_LAYOUT(release, code);
struct order { char queue[32]; };                                                LOCKSTEP_LAYOUT(order, queue);
LOCKSTEP_LAYOUT_EMPTY(add);
LOCKSTEP_LAYOUT_EMPTY(end);

struct part { int64_t serial; double kg; bool is_fragile; };
LOCKSTEP_LAYOUT(part, serial, kg, is_fragile);
struct pallet {
    struct part __proto__; /* in JavaScript, an assignment to this name would change the record's prototype */
    LOCKSTEP_LIST(uint64_t, 4) numbers;
    LOCKSTEP_LIST(double, 8) weights;
    LOCKSTEP_TEXT_LIST(32, 4) labels;
    LOCKSTEP_LIST(struct part, 4) parts;
};
LOCKSTEP_LAYOUT(pallet, STRUCT(__proto__, part), LIST(numbers), LIST(weights), LIST(labels), STRUCT_LIST(parts, part));
/* clang-format on */

enum { OPEN, HELD };

static int box_add(struct lockstep_turn *turn, void *record, const void *message)
{
    struct box *box = record;
    (void)message;
    box->count++;
    LOCKSTEP_ANSWER(turn, counted, .count = box->count);
    return 0;
}

static int box_set(struct lockstep_turn *turn, void *record, const void *message)
{
    struct box *box = record;
    const struct set *set = message;
    box->high = set->high;
    box->low = set->low;
    memcpy(box->text, set->text, sizeof box->text);
    lockstep_answer(turn, &set_layout, set);
    return 0;
}

static int box_times(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct box *box = record;
    const struct times *times = message;
    if (times->factor == 0) return lockstep_refuse(turn, 7, "no factor");
    LOCKSTEP_ANSWER(turn, counted, .count = box->count * times->factor);
    return 0;
}

static int box_hold(struct lockstep_turn *turn, void *record, const void *message)
{
    struct box *box = record;
    const struct hold *hold = message;
    box->count++;
    box->reply =
        lockstep_defer(turn, hold->timeout_ms != 0 ? LOCKSTEP_MILLISECONDS(hold->timeout_ms) : LOCKSTEP_HOURS(1));
    return 0;
}

static int box_release(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct box *box = record;
    const struct release *release = message;
    if (release->code != 0)
        lockstep_refuse_deferred(turn, box->reply, release->code, "sold out");
    else
        LOCKSTEP_ANSWER_DEFERRED(turn, box->reply, counted, .count = box->count);
    return 0;
}

static int box_order(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct order *order = message;
    (void)record;
    LOCKSTEP_JOB(turn, order->queue, times, .factor = UINT64_MAX);
    return 0;
}

static int box_end(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)record;
    (void)message;
    lockstep_end(turn);
    return 0;
}

static const char *const box_phases[] = {"open", "held", NULL};
static const struct lockstep_rule box_rules[] = {
    LOCKSTEP_ON(OPEN, add, box_add, OPEN),
    LOCKSTEP_ON(OPEN, set, box_set, OPEN),
    LOCKSTEP_ON_QUERY(OPEN, times, box_times, counted),
    LOCKSTEP_ON(OPEN, hold, box_hold, HELD),
    LOCKSTEP_ON(HELD, release, box_release, OPEN),
    LOCKSTEP_ON(OPEN, order, box_order, OPEN),
    LOCKSTEP_ON(LOCKSTEP_ANY, end, box_end, LOCKSTEP_SAME),
    {0},
};

static const struct lockstep_behaviour box = {
    .size = sizeof box, .type = "box", .record = &box_layout, .phases = box_phases, .rules = box_rules};

/* The same with indexes. */
static const struct lockstep_behaviour crate = {.size = sizeof crate,
                                                .type = "crate",
                                                .record = &box_layout,
                                                .phases = box_phases,
                                                .rules = box_rules,
                                                .indexes = "key, high"};

static int pallet_replace(struct lockstep_turn *turn, void *record, const void *message)
{
    memcpy(record, message, sizeof(struct pallet));
    lockstep_answer(turn, &pallet_layout, record);
    return 0;
}

static const struct lockstep_rule pallet_rules[] = {LOCKSTEP_ON(OPEN, pallet, pallet_replace, OPEN), {0}};

static const struct lockstep_behaviour pallet = {
    .size = sizeof pallet, .type = "pallet", .record = &pallet_layout, .phases = box_phases, .rules = pallet_rules};

LOCKSTEP_ENTITIES("boxes", "1", &box, &crate, &pallet);
