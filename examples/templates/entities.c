/* SPDX-License-Identifier: Apache-2.0 */
/* NAME.c - entities of the type NAME. Each adds numbers up, and closes ten seconds after its first number. */
#include <lockstep/entity.h>

/* The phases of an entity. Every address, such as NAME/1, begins in the first phase. */
enum { NEW, OPEN, CLOSED };
static const char *const phases[] = {"new", "open", "closed", NULL};

/* The data of an entity. Fields are integers, bools, doubles, texts (char name[24]), lists and structs: see layout.h. */
struct record {
    uint64_t total, closed_ns;
};
LOCKSTEP_LAYOUT(record, total, closed_ns);

/* The messages. */
struct add {
    uint32_t amount;
};
LOCKSTEP_LAYOUT(add, amount);
LOCKSTEP_LAYOUT_EMPTY(reopen);

/* A handler's changes count only if it returns 0. Use only the arguments: no static variables, clocks or files. */
static int on_add(struct lockstep_turn *turn, void *record, const void *message)
{
    struct record *self = record;
    const struct add *add = message;
    if (add->amount == 0) return lockstep_refuse(turn, 1, "the amount must be 1 or more");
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

/* In this phase, on this message, call this handler; then be in that phase. All other messages are refused. */
static const struct lockstep_rule rules[] = {
    LOCKSTEP_ON(NEW, add, on_add, OPEN),
    LOCKSTEP_ON(OPEN, add, on_add, OPEN),
    LOCKSTEP_AFTER(LOCKSTEP_SECONDS(10), OPEN, on_timer, CLOSED),
    LOCKSTEP_ON(CLOSED, reopen, NULL, OPEN),
    {0},
};

/* `lockstep machine test` checks this after every command and tick. No node calls it. */
static int invariant(struct lockstep_view *view)
{
    struct record self;
    for (struct lockstep_entity at = {0}; lockstep_entity_next(view, "NAME", &at, &self, sizeof self);)
        if (self.total == 0) return lockstep_broken(view, "%s has no total", at.key);
    return 0;
}

static const struct lockstep_behaviour behaviour = {.size = sizeof behaviour,
                                                    .type = "NAME",
                                                    .record = &record_layout,
                                                    .phases = phases,
                                                    .rules = rules,
                                                    .invariant = invariant};

/* The machine's name, its version, and the behaviour of each type. */
LOCKSTEP_ENTITIES("NAME", "1", &behaviour);
