/* SPDX-License-Identifier: Apache-2.0 */
/* shipments.c - entities for test_entity_page.py. A shipment has ten phases and a nested record. A depot has a single phase. */
#include "lockstep/entity.h"

/* clang-format off */
struct place { char name[100]; uint32_t zip; };    LOCKSTEP_LAYOUT(place, name, zip);
struct item { char name[20]; int64_t cents; };     LOCKSTEP_LAYOUT(item, name, cents);
struct shipment {
    uint64_t tracking;
    double kg;
    bool is_fragile;
    char note[20];
    struct place to;
    LOCKSTEP_LIST(uint32_t, 4) stops;
    LOCKSTEP_LIST(struct item, 4) items;
};
LOCKSTEP_LAYOUT(shipment, tracking, kg, is_fragile, note, STRUCT(to, place), LIST(stops), STRUCT_LIST(items, item));
LOCKSTEP_LAYOUT_EMPTY(collect);  LOCKSTEP_LAYOUT_EMPTY(sort);     LOCKSTEP_LAYOUT_EMPTY(declare);
LOCKSTEP_LAYOUT_EMPTY(cleared);  LOCKSTEP_LAYOUT_EMPTY(load);     LOCKSTEP_LAYOUT_EMPTY(scan);
LOCKSTEP_LAYOUT_EMPTY(miss);     LOCKSTEP_LAYOUT_EMPTY(leave);    LOCKSTEP_LAYOUT_EMPTY(deliver);
LOCKSTEP_LAYOUT_EMPTY(lose);     LOCKSTEP_LAYOUT_EMPTY(inspect);  LOCKSTEP_LAYOUT_EMPTY(flood);
/* clang-format on */

enum { NEW, ANNOUNCED, COLLECTED, SORTED, IN_CUSTOMS, ON_THE_ROAD, AT_PICKUP_POINT, DELIVERED, RETURNING, LOST };
static const char *const shipment_phases[] = {"new",         "announced",       "collected", "sorted",    "in_customs",
                                              "on_the_road", "at_pickup_point", "delivered", "returning", "lost",
                                              NULL};

static int shipment_announce(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)turn;
    *(struct shipment *)record = *(const struct shipment *)message;
    return 0;
}

static int depot_flood(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)record, (void)message;
    return lockstep_fail(turn, "the roof leaks");
}

static const struct lockstep_rule shipment_rules[] = {
    LOCKSTEP_ON(NEW, shipment, shipment_announce, ANNOUNCED),
    LOCKSTEP_ON(ANNOUNCED, collect, NULL, COLLECTED),
    LOCKSTEP_AFTER(LOCKSTEP_HOURS(72), ANNOUNCED, NULL, NEW),
    LOCKSTEP_ON(COLLECTED, sort, NULL, SORTED),
    LOCKSTEP_ON(SORTED, declare, NULL, IN_CUSTOMS),
    LOCKSTEP_ON(SORTED, load, NULL, ON_THE_ROAD),
    LOCKSTEP_ON_INTERNAL(IN_CUSTOMS, cleared, NULL, SORTED),
    LOCKSTEP_ON_RETURN(IN_CUSTOMS, inspect, NULL, RETURNING),
    LOCKSTEP_ON(ON_THE_ROAD, scan, NULL, LOCKSTEP_SAME),
    LOCKSTEP_ON(ON_THE_ROAD, miss, NULL, SORTED),
    LOCKSTEP_ON(ON_THE_ROAD, leave, NULL, AT_PICKUP_POINT),
    LOCKSTEP_ON(ON_THE_ROAD, deliver, NULL, DELIVERED),
    LOCKSTEP_ON(AT_PICKUP_POINT, collect, NULL, DELIVERED),
    LOCKSTEP_ON(AT_PICKUP_POINT, miss, NULL, RETURNING),
    LOCKSTEP_AFTER(0, AT_PICKUP_POINT, NULL, RETURNING),
    LOCKSTEP_ON(RETURNING, deliver, NULL, NEW),
    LOCKSTEP_ON(LOCKSTEP_ANY, lose, NULL, LOST),
    {0},
};
static const struct lockstep_rule depot_rules[] = {
    LOCKSTEP_ON(0, flood, depot_flood, 0),
    LOCKSTEP_AFTER(LOCKSTEP_MINUTES(90), 0, NULL, 0),
    {0},
};
static const struct lockstep_behaviour shipment = {.size = sizeof shipment,
                                                   .type = "shipment",
                                                   .record = &shipment_layout,
                                                   .phases = shipment_phases,
                                                   .rules = shipment_rules};
static const struct lockstep_behaviour depot = {.size = sizeof depot,
                                                .type = "depot",
                                                .record = &place_layout,
                                                .phases = (const char *const[]){"open", NULL},
                                                .rules = depot_rules,
                                                .on_fault = LOCKSTEP_STOP};
LOCKSTEP_ENTITIES("post", "1", &shipment, &depot);
