/* SPDX-License-Identifier: Apache-2.0 */
/* stock.c - many entities from few commands, in three versions, for tests and benchmarks of migrations.
 * Version 2 drops `note`, and adds a field and an index. Version 3 renames the indexed field, and adds `note` again. */
#include "lockstep/entity.h"

/* clang-format off */
#if !defined VERSION || VERSION == 1
struct item { uint64_t visits, serial, note, a, b, c, d, e; };
LOCKSTEP_LAYOUT(item, visits, serial, note, a, b, c, d, e);
#define TEXT "1"
#define CHANGES .indexes = NULL
#define SET(item, number) ((item)->serial = (number), (item)->note = 7)
#elif VERSION == 2
struct item { uint64_t added, visits, serial, a, b, c, d, e, f; };
LOCKSTEP_LAYOUT(item, added, visits, serial, a, b, c, d, e, f);
#define TEXT "2"
#define CHANGES .indexes = "serial", .dropped = "note"
#define SET(item, number) ((item)->serial = (number))
#else
struct item { uint64_t code, note, added, visits, a, b, c, d, e, f; };
LOCKSTEP_LAYOUT(item, code, note, added, visits, a, b, c, d, e, f);
#define TEXT "3"
#define CHANGES .indexes = "code, visits", .renamed = "serial->code"
#define SET(item, number) ((item)->code = (number))
#endif

struct tour { uint64_t from, count, stride, size; };
LOCKSTEP_LAYOUT(tour, from, count, stride, size);
LOCKSTEP_LAYOUT_EMPTY(visit);
/* clang-format on */

static int clerk_tour(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct tour *tour = message;
    (void)record;

    for (uint64_t i = tour->from; i < tour->from + tour->count; i++)
        lockstep_tell(turn, lockstep_address_number("item", i * tour->stride % tour->size), &visit_layout, NULL);
    return 0;
}

static int item_visit(struct lockstep_turn *turn, void *record, const void *message)
{
    struct item *item = record;
    (void)message;

    if (item->visits == 0) SET(item, turn->self.number);
    item->visits++;
    return 0;
}

static const char *const phases[] = {"open", NULL};
static const struct lockstep_rule clerk_rules[] = {LOCKSTEP_ON(0, tour, clerk_tour, 0), {0}};
static const struct lockstep_rule item_rules[] = {LOCKSTEP_ON(0, visit, item_visit, 0), {0}};

static const struct lockstep_behaviour clerk = {
    .size = sizeof clerk, .type = "clerk", .record = &tour_layout, .phases = phases, .rules = clerk_rules};
static const struct lockstep_behaviour item = {
    .size = sizeof item, .type = "item", .record = &item_layout, .phases = phases, .rules = item_rules, CHANGES};

LOCKSTEP_ENTITIES("stock", TEXT, &clerk, &item);
