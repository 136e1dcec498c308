// SPDX-License-Identifier: Apache-2.0
// An entity type. Each entity sums numbers, and closes ten seconds after the first one.
// Entities run in a sandbox, which does not support exceptions.
#include <lockstep/entity.h>

enum { kBadAmount = 1 }; // your own error codes, from 1 to 999

// Every entity, such as NAME/1, starts in the first phase.
enum Phase { kNew, kOpen, kClosed };
static const char *const phases[] = {"new", "open", "closed", nullptr};

// The state of one entity. lockstep/layout.h lists the supported field types.
struct record {
    uint64_t total;
    uint64_t closed_ns;
};
LOCKSTEP_LAYOUT(record, total, closed_ns);

// The messages. Clients use the names of these structs.
struct add {
    uint32_t amount;
};
LOCKSTEP_LAYOUT(add, amount);
LOCKSTEP_LAYOUT_EMPTY(reopen);

// A handler is a transaction: the changes take effect only if it returns 0.
// Handlers must be deterministic, so use no static variables, clocks or files.
static int OnAdd(lockstep_turn *turn, void *data, const void *message)
{
    auto *self = static_cast<record *>(data);
    const auto *request = static_cast<const add *>(message);

    if (request->amount == 0)
        return lockstep_refuse(turn, kBadAmount, "the amount must be 1 or more");

    self->total += request->amount;
    return 0;
}

static int OnTimer(lockstep_turn *turn, void *data, const void *)
{
    auto *self = static_cast<record *>(data);

    self->closed_ns = turn->time_ns;
    return 0;
}

// The transitions: phase, message, handler, next phase. All other messages are rejected.
static const lockstep_rule rules[] = {
    LOCKSTEP_ON(kNew, add, OnAdd, kOpen),
    LOCKSTEP_ON(kOpen, add, OnAdd, kOpen),
    LOCKSTEP_AFTER(LOCKSTEP_SECONDS(10), kOpen, OnTimer, kClosed),
    LOCKSTEP_ON(kClosed, reopen, nullptr, kOpen),
    {},
};

// `lockstep machine test` calls this after every command and tick. Nodes never call it.
static int CheckInvariant(lockstep_view *view)
{
    lockstep_entity entity = {};
    record self;

    while (lockstep_entity_next(view, "NAME", &entity, &self, sizeof self)) {
        if (self.total == 0)
            return lockstep_broken(view, "%s has no total", entity.key);
    }
    return 0;
}

static const lockstep_behaviour behaviour = {
    .size = sizeof behaviour,
    .type = "NAME",
    .record = &record_layout,
    .phases = phases,
    .rules = rules,
    .invariant = CheckInvariant,
};

// The state machine's name and version, followed by the behaviour of each entity type.
LOCKSTEP_ENTITIES("NAME", "1", &behaviour);
