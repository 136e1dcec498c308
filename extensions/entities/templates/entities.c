/* SPDX-License-Identifier: Apache-2.0 */
/* An entity type. Each entity sums numbers, and closes ten seconds after the first one. */
#include <lockstep/entity.h>

enum { BAD_AMOUNT = 1 }; /* your own error codes, from 1 to 999 */

/* Every entity, such as NAME/1, starts in the first phase. */
enum { NEW, OPEN, CLOSED };
static const char *const phases[] = {"new", "open", "closed", NULL};

/* The state of one entity. lockstep/layout.h lists the supported field types. */
struct record {
    uint64_t total;
    uint64_t closed_ns;
};
LOCKSTEP_LAYOUT(record, total, closed_ns);

/* The messages. */
struct add {
    uint32_t amount;
};
LOCKSTEP_LAYOUT(add, amount);
LOCKSTEP_LAYOUT_EMPTY(reopen);

/* A handler is a transaction: the changes take effect only if it returns 0.
 * Handlers must be deterministic, so use no static variables, clocks or files. */
static int on_add(struct lockstep_turn *turn, void *record, const void *message)
{
    struct record *self = record;
    const struct add *add = message;

    if (add->amount == 0)
        return lockstep_refuse(turn, BAD_AMOUNT, "the amount must be 1 or more");

    self->total += add->amount;
    return 0;
}

static int on_timer(struct lockstep_turn *turn, void *record, const void *message)
{
    struct record *self = record;
    (void)message; /* NULL for a timer */

    self->closed_ns = turn->time_ns;
    return 0;
}

/* The transitions: phase, message, handler, next phase. All other messages are rejected. */
static const struct lockstep_rule rules[] = {
    LOCKSTEP_ON(NEW, add, on_add, OPEN),
    LOCKSTEP_ON(OPEN, add, on_add, OPEN),
    LOCKSTEP_AFTER(LOCKSTEP_SECONDS(10), OPEN, on_timer, CLOSED),
    LOCKSTEP_ON(CLOSED, reopen, NULL, OPEN),
    {0},
};

/* `lockstep machine test` calls this after every command and tick. Nodes never call it. */
static int invariant(struct lockstep_view *view)
{
    struct lockstep_entity entity = {0};
    struct record self;

    while (lockstep_entity_next(view, "NAME", &entity, &self, sizeof self)) {
        if (self.total == 0)
            return lockstep_broken(view, "%s has no total", entity.key);
    }
    return 0;
}

static const struct lockstep_behaviour behaviour = {
    .size = sizeof behaviour,
    .type = "NAME",
    .record = &record_layout,
    .phases = phases,
    .rules = rules,
    .invariant = invariant,
};

/* The state machine's name and version, followed by the behaviour of each entity type. */
LOCKSTEP_ENTITIES("NAME", "1", &behaviour);
