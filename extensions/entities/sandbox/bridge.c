/* SPDX-License-Identifier: Apache-2.0 */
/* bridge.c - makes the guest look like an ordinary entity plugin. The runtime gets a copy of the guest's tables in
 * which every handler is bridge_turn(), and the guest's calls are passed on to lockstep.
 *
 * The *guest* is the author's code, compiled to WebAssembly and back to C, with a check on every memory access. Its
 * pointers are 32-bit offsets into sandbox_memory. A *turn* is one call of a handler: the message and the entity's
 * record are copied in, the handler runs, and the record is copied back. A *fault*, such as a bad pointer, leaves the
 * guest by longjmp() and fails only that turn. Work is counted in *steps* instead of time, so that an endless loop is
 * stopped at the same point on every replica.
 *
 * Every number from the guest is untrusted input. No host address may reach the guest, because addresses differ
 * between replicas. */
#include <stdio.h>
#include <stdlib.h>

#include "lockstep/entity.h"
#include "extensions/entities/sandbox/runtime.h"

enum { RULES_MAX = 16384, CALL_STEPS = 20, LAYOUT_CHAINS = 251 };

/* The structs of entity.h with pointers of 32 bits. guest.c checks their sizes. */
struct guest_address {
    uint32_t type, text;
    uint64_t number;
};

struct guest_field {
    char before_layout[offsetof(struct lockstep_field, layout)];
    uint32_t layout;
};

struct guest_layout {
    char before_fields[offsetof(struct lockstep_layout, fields)];
    struct guest_field fields[LOCKSTEP_FIELDS_MAX];
};

struct guest_rule {
    uint32_t kind, phase, next, message, handler;
    uint64_t after_ns;
    uint32_t answer, access;
};

struct guest_behaviour {
    uint32_t size, type, record, phases, rules, on_fault, supervisor;
    uint64_t count_max;
    uint32_t renamed, dropped, indexes, invariant;
};

struct guest_entities {
    uint32_t size, name, version, behaviours;
};

struct guest_turn {
    uint32_t size, phase, calls, rule;
    struct guest_address self, sender;
    uint64_t time_ns, position;
    int32_t code, steps;
    uint32_t client, zero;
    uint64_t resumed_ns;
};

/* The facts that bridge_turn() needs for the rule with the same index. */
struct route {
    uint32_t rule, handler;
    uint32_t record_bytes, message_bytes;
};

static struct lockstep_rule rules[RULES_MAX];
static struct route routes[RULES_MAX];
static struct lockstep_behaviour behaviours[LOCKSTEP_TYPES_MAX + 1];
static uint32_t guest_behaviours[LOCKSTEP_TYPES_MAX + 1], guest_calls;
/* At most one of these is set. */
static struct lockstep_turn *current_turn;
static struct lockstep_view *current_view;

/* --- guest pointers. NULL is passed through, for the runtime to check. --- */

/* Read a value by copying, because a guest address need not be aligned. */
#define GUEST_READ(type, address) (*(type *)memcpy(&(type){0}, sandbox_readable(address, sizeof(type)), sizeof(type)))

/* Validate a string in the guest's memory, and return a host pointer to it. */
static const char *bridge_text(uint32_t address)
{
    if (address == 0) return NULL;

    /* The final check includes the terminating zero, so an unterminated string is a fault. */
    size_t bytes = strnlen(sandbox_readable(address, 1), sandbox.end - address);
    sandbox_spend(bytes / STEP_BYTES);
    return sandbox_readable(address, bytes + 1);
}

/* Return whether the layout lies in the guest's constant data. The runtime keeps a layout beyond the turn and checks
 * most layouts only once, so a layout on the stack or the heap could change after its check. */
static bool bridge_is_static_layout(uint32_t address)
{
    return address >= NULL_BYTES && (uint64_t)address + sizeof(struct guest_layout) <= sandbox.constant_end &&
           address % _Alignof(struct guest_layout) == 0;
}

/* Return the host's copy of a layout, which is cached at its first use. That turn differs between replicas, so the
 * translation must neither cost steps nor fault. */
static const struct lockstep_layout *bridge_translate_layout(uint32_t address)
{
    struct translation {
        struct translation *next;
        uint32_t address;
        struct lockstep_layout layout;
    };
    static struct translation *chains[LAYOUT_CHAINS];

    struct translation **link = &chains[address % LAYOUT_CHAINS];
    while (*link != NULL && (*link)->address != address) link = &(*link)->next;
    if (*link != NULL) return &(*link)->layout;

    /* Insert the entry before recursing, so that a layout that refers to itself terminates. */
    *link = calloc(1, sizeof **link);
    if (*link == NULL) abort();
    (*link)->address = address;

    struct lockstep_layout *layout = &(*link)->layout;
    const struct guest_layout *guest = (const struct guest_layout *)(sandbox_memory + address);
    memcpy(layout, guest, sizeof guest->before_fields);
    for (uint32_t i = 0; i < layout->field_count && i < LOCKSTEP_FIELDS_MAX; i++) {
        const struct guest_field *field = &guest->fields[i];
        memcpy(&layout->fields[i], field, sizeof field->before_layout);
        if (layout->fields[i].kind == LOCKSTEP_STRUCT && bridge_is_static_layout(field->layout))
            layout->fields[i].layout = bridge_translate_layout(field->layout);
    }
    return layout;
}

static const struct lockstep_layout *bridge_layout(uint32_t address)
{
    if (address == 0) return NULL;
    (void)sandbox_readable(address, sizeof(struct guest_layout));
    if (!bridge_is_static_layout(address)) sandbox_fault("a layout that is not static");
    return bridge_translate_layout(address);
}

static const void *bridge_message(const struct lockstep_layout *layout, uint32_t address)
{
    if (layout == NULL || layout->bytes == 0 || address == 0) return NULL;
    sandbox_spend(layout->bytes / STEP_BYTES);
    return sandbox_readable(address, layout->bytes);
}

/* --- the functions that guest.c imports --- */

/* Begin a call of lockstep, and return the real turn. */
static struct lockstep_turn *bridge_call(void)
{
    if (current_turn == NULL) sandbox_fault("a call of lockstep outside a turn");
    sandbox_spend(CALL_STEPS);
    return current_turn;
}

void IMPORTED(tell, uint32_t turn, uint32_t to_at, uint32_t layout_at, uint32_t message)
{
    struct guest_address to = GUEST_READ(struct guest_address, to_at);
    struct lockstep_address address = {bridge_text(to.type), bridge_text(to.text), to.number};
    const struct lockstep_layout *layout = bridge_layout(layout_at);
    lockstep_tell(bridge_call(), address, layout, bridge_message(layout, message));
}

void IMPORTED(job, uint32_t turn, uint32_t queue, uint32_t layout_at, uint32_t message)
{
    const struct lockstep_layout *layout = bridge_layout(layout_at);
    lockstep_turn_job(bridge_call(), bridge_text(queue), layout, bridge_message(layout, message));
}

void IMPORTED(answer, uint32_t turn, uint32_t layout_at, uint32_t message)
{
    const struct lockstep_layout *layout = bridge_layout(layout_at);
    lockstep_answer(bridge_call(), layout, bridge_message(layout, message));
}

void IMPORTED(explain, uint32_t turn, uint32_t why)
{
    (void)lockstep_refuse(bridge_call(), 0, bridge_text(why));
}

void IMPORTED(become, uint32_t turn, uint32_t phase)
{
    lockstep_become(bridge_call(), phase);
}

void IMPORTED(timer_at, uint32_t turn, uint64_t time_ns)
{
    lockstep_timer_at(bridge_call(), time_ns);
}

void IMPORTED(end, uint32_t turn)
{
    lockstep_end(bridge_call());
}

void IMPORTED(decide, uint32_t turn, uint32_t type, uint32_t strategy)
{
    lockstep_decide(bridge_call(), bridge_text(type), strategy);
}

uint64_t IMPORTED(defer, uint32_t turn, uint64_t timeout_ns)
{
    return lockstep_defer(bridge_call(), timeout_ns);
}

void IMPORTED(answer_deferred, uint32_t turn, uint64_t number, uint32_t layout_at, uint32_t message)
{
    const struct lockstep_layout *layout = bridge_layout(layout_at);
    lockstep_answer_deferred(bridge_call(), number, layout, bridge_message(layout, message));
}

void IMPORTED(refuse_deferred, uint32_t turn, uint64_t number, uint32_t code, uint32_t why)
{
    lockstep_refuse_deferred(bridge_call(), number, (int32_t)code, bridge_text(why));
}

void IMPORTED(log_line, uint32_t turn, uint32_t line)
{
    struct lockstep_turn *real = bridge_call();
    real->calls->log_line(real, bridge_text(line));
}

uint32_t IMPORTED(allocate, uint64_t bytes)
{
    return sandbox_allocate(bytes);
}

void IMPORTED(fault, uint32_t why)
{
    sandbox_fault(why != 0 ? bridge_text(why) : "an abort");
}

/* --- a turn --- */

/* Copy bytes into the guest's heap, and return their guest address. */
static uint32_t bridge_pass(const void *bytes, size_t count)
{
    uint32_t address = sandbox_allocate(count);
    memcpy(sandbox_memory + address, bytes, count);
    return address;
}

/* Return a guest address for a string. A string that already lies in the guest's constant data needs no copy. */
static uint32_t bridge_pass_text(const char *text)
{
    if (text == NULL) return 0;
    uintptr_t address = (uintptr_t)text - (uintptr_t)sandbox_memory; /* the names of types are the guest's own */
    return address < sandbox.constant_end ? (uint32_t)address : bridge_pass(text, strlen(text) + 1);
}

static struct guest_address bridge_pass_address(const struct lockstep_address *address)
{
    return (struct guest_address){bridge_pass_text(address->type), bridge_pass_text(address->text), address->number};
}

/* Copy the turn's inputs into the guest, call the handler, and copy the record back. This must not be inlined into
 * bridge_try(), because compilers hardly optimise a function that calls setjmp(). */
__attribute__((noinline)) static int bridge_run(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct route *route = &routes[turn->rule - rules];

    /* A missing client name points at the turn's own `zero` member, which saves an allocation. */
    uint32_t turn_at = sandbox_allocate(sizeof(struct guest_turn));
    *(struct guest_turn *)(sandbox_memory + turn_at) = (struct guest_turn){
        .size = sizeof(struct guest_turn),
        .phase = turn->phase,
        .calls = guest_calls,
        .rule = route->rule,
        .self = bridge_pass_address(&turn->self),
        .sender = bridge_pass_address(&turn->sender),
        .time_ns = turn->time_ns,
        .position = turn->position,
        .code = turn->code,
        .client = turn->client[0] != 0 ? bridge_pass_text(turn->client) : turn_at + offsetof(struct guest_turn, zero),
        .resumed_ns = turn->resumed_ns,
    };

    uint32_t message_at = message != NULL ? bridge_pass(message, route->message_bytes) : 0;
    uint32_t record_at = bridge_pass(record, route->record_bytes); /* last, so that running over the end is a fault */

    uint32_t result = EXPORTED(lockstep_guest_turn, route->handler, turn_at, record_at, message_at);
    memcpy(record, sandbox_memory + record_at, route->record_bytes);
    return (int)result;
}

/* Run the handler, and turn a fault into a failed turn. The record is not copied back in that case. */
static int bridge_try(struct lockstep_turn *turn, void *record, const void *message)
{
    current_turn = turn;
    current_view = NULL;
    if (setjmp(sandbox.on_fault) != 0) return lockstep_fail(current_turn, sandbox.why);
    return bridge_run(turn, record, message);
}

/* Run one turn in fresh memory. The runtime adds up the steps of a command's turns, and defers further messages to
 * later ticks (Y15). */
static int bridge_turn(struct lockstep_turn *turn, void *record, const void *message)
{
    sandbox_reset();
    int result = bridge_try(turn, record, message);

    int64_t steps_left = sandbox.steps_left > 0 ? sandbox.steps_left : 0; /* negative after exceeding the limit */
    turn->steps += (uint32_t)(STEPS_MAX - steps_left);
    return result;
}

/* --- an invariant --- */

static struct lockstep_view *bridge_view(void)
{
    if (current_view == NULL) sandbox_fault("a view of the entities outside an invariant");
    sandbox_spend(CALL_STEPS);
    return current_view;
}

/* Both calls copy the entity, because the guest's pointer need not be aligned. */
uint32_t IMPORTED(find, uint32_t view, uint32_t address_at, uint32_t entity_at, uint32_t record, uint32_t record_bytes)
{
    struct guest_address address = GUEST_READ(struct guest_address, address_at);
    struct lockstep_entity entity = GUEST_READ(struct lockstep_entity, entity_at);
    bool exists = lockstep_entity_find(
        bridge_view(), (struct lockstep_address){bridge_text(address.type), bridge_text(address.text), address.number},
        &entity, record != 0 ? sandbox_writable(record, record_bytes) : NULL, record_bytes);
    memcpy(sandbox_writable(entity_at, sizeof entity), &entity, sizeof entity);
    return exists;
}

/* The limit of steps holds for each entity, because a state may have any number of entities. */
uint32_t IMPORTED(next, uint32_t view, uint32_t type, uint32_t entity_at, uint32_t record, uint32_t record_bytes)
{
    struct lockstep_entity entity = GUEST_READ(struct lockstep_entity, entity_at);
    bool exists = lockstep_entity_next(bridge_view(), bridge_text(type), &entity,
                                       record != 0 ? sandbox_writable(record, record_bytes) : NULL, record_bytes);
    memcpy(sandbox_writable(entity_at, sizeof entity), &entity, sizeof entity);
    if (exists) sandbox.steps_left = STEPS_MAX;
    return exists;
}

/* Run the guest's invariant in fresh memory. A fault counts as a violation, so that a broken check cannot pass. */
static int bridge_invariant(struct lockstep_view *view)
{
    sandbox_reset();
    current_turn = NULL;
    current_view = view;
    if (setjmp(sandbox.on_fault) != 0)
        return lockstep_broken(current_view, "the invariant itself has a fault: %s", sandbox.why);

    uint32_t reason_at = sandbox_allocate(LOCKSTEP_REASON_BYTES);
    uint32_t result = EXPORTED(lockstep_guest_invariant, guest_behaviours[view->behaviour - behaviours], view->is_quiet,
                               view->is_partial, reason_at, view->time_ns);
    memcpy(view->reason, sandbox_memory + reason_at, LOCKSTEP_REASON_BYTES);
    return (int)result;
}

/* --- the tables. An overlong list is truncated one item past its limit, so entities_check() rejects it. --- */

static uint32_t bridge_layout_bytes(const struct lockstep_layout *layout)
{
    return layout != NULL ? layout->bytes : 0;
}

/* Append a type's rules to rules[], including the terminator, and return the first. All types share the array, so
 * that a rule's address gives the index of its route. */
static const struct lockstep_rule *bridge_rules(uint32_t address, const struct lockstep_layout *record)
{
    static size_t count;
    if (address == 0) return NULL;

    for (size_t first = count; count < RULES_MAX; address += sizeof(struct guest_rule)) {
        struct guest_rule rule = GUEST_READ(struct guest_rule, address);
        size_t i = count++;
        rules[i].kind = rule.kind;
        if (rule.kind == 0 || rule.kind > LOCKSTEP_QUERY) return &rules[first];

        const struct lockstep_layout *message = bridge_layout(rule.message);
        rules[i] = (struct lockstep_rule){
            .kind = rule.kind,
            .phase = rule.phase,
            .next = rule.next,
            .message = message,
            .handler = rule.handler != 0 ? bridge_turn : NULL,
            .after_ns = rule.after_ns,
            .answer = bridge_layout(rule.answer),
            .access = rule.access,
        };
        routes[i] = (struct route){
            .rule = address,
            .handler = rule.handler,
            .record_bytes = bridge_layout_bytes(record),
            .message_bytes = rule.kind == LOCKSTEP_FAULT ? sizeof(struct lockstep_fault) : bridge_layout_bytes(message),
        };
    }
    sandbox_fault("more than 16,000 rules");
}

/* Build the host's copy of one entity type. Returns NULL for the NULL pointer that ends the guest's list. */
static const struct lockstep_behaviour *bridge_behaviour(uint32_t address, size_t type)
{
    static const char *phases[LOCKSTEP_TYPES_MAX + 1][LOCKSTEP_PHASES_MAX + 2];
    if (address == 0) return NULL;

    struct guest_behaviour behaviour = GUEST_READ(struct guest_behaviour, address);
    for (size_t i = 0; behaviour.phases != 0 && i <= LOCKSTEP_PHASES_MAX; i++) {
        phases[type][i] = bridge_text(GUEST_READ(uint32_t, behaviour.phases + i * sizeof(uint32_t)));
        if (phases[type][i] == NULL) break;
    }

    const struct lockstep_layout *record = bridge_layout(behaviour.record);
    behaviours[type] = (struct lockstep_behaviour){
        .size = behaviour.size >= sizeof behaviour ? sizeof behaviours[0] : 0,
        .type = bridge_text(behaviour.type),
        .record = record,
        .phases = phases[type],
        .rules = bridge_rules(behaviour.rules, record),
        .on_fault = behaviour.on_fault,
        .supervisor = bridge_text(behaviour.supervisor),
        .count_max = behaviour.count_max,
        .renamed = bridge_text(behaviour.renamed),
        .dropped = bridge_text(behaviour.dropped),
        .indexes = bridge_text(behaviour.indexes),
        .invariant = behaviour.invariant != 0 ? bridge_invariant : NULL,
    };

    guest_behaviours[type] = address;
    return &behaviours[type];
}

/* Exported, so that `machine check` recognises the sandbox. */
LOCKSTEP_MACHINE_EXPORT struct lockstep_entities lockstep_sandbox;

static void bridge_export(void)
{
    static const struct lockstep_behaviour *list[LOCKSTEP_TYPES_MAX + 2];
    struct guest_entities all = GUEST_READ(struct guest_entities, *EXPORTED(lockstep_entities));
    for (size_t i = 0; i <= LOCKSTEP_TYPES_MAX; i++) {
        list[i] = bridge_behaviour(GUEST_READ(uint32_t, all.behaviours + i * sizeof(uint32_t)), i);
        if (list[i] == NULL) break;
    }

    guest_calls = *EXPORTED(lockstep_guest_calls);
    lockstep_sandbox =
        (struct lockstep_entities){sizeof lockstep_sandbox, bridge_text(all.name), bridge_text(all.version), list};
}

/* The plugin's entry point: run the guest's constructors, translate its tables, and load them like those of a native
 * plugin. */
static int bridge_load(const void *definition, struct lockstep_machine *ret, char *why, size_t why_capacity)
{
    if (setjmp(sandbox.on_fault) != 0) {
        snprintf(
            why, why_capacity,
            "the sandbox cannot start: %s; check the constructors, and that phases end with NULL and rules with {0}",
            sandbox.why);
        return LOCKSTEP_EINVAL;
    }

    sandbox_start();
    bridge_export();
    return lockstep_entities_load(definition, ret, why, why_capacity);
}

LOCKSTEP_WITH_RUNTIME(bridge_load, lockstep_sandbox);
