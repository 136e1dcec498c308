/* SPDX-License-Identifier: Apache-2.0 */
/* types.c - validates the entity types that a plugin defines, and finds the rule for a message.
 *
 * A "behaviour" is the author's definition of a type: the layout of its record, its "phases" (the states that an
 * entity can be in), and its rules. A "rule" names the handler and the next phase for one kind of message in one
 * phase. entities_check() validates all of this when the plugin is loaded, so that turns can rely on it.
 *
 * Each snapshot also stores a description of the types, from which a later version converts the records. */
#include <xxhash.h>

#include "base/text.h"
#include "extensions/entities/runtime/store/store.h"

/* Count the phases. The result is LOCKSTEP_PHASES_MAX + 1 if the list is too long. */
static uint32_t behaviour_phase_count(const struct lockstep_behaviour *behaviour)
{
    uint32_t count = 0;
    while (count <= LOCKSTEP_PHASES_MAX && behaviour->phases[count] != NULL) count++;
    return count;
}

static bool rule_has_message(const struct lockstep_rule *rule)
{
    return rule->kind == LOCKSTEP_MESSAGE || rule->kind == LOCKSTEP_RETURN || rule->kind == LOCKSTEP_QUERY;
}

/* Whether a rule handles this kind and message, in whatever phase. Messages match by name, because sender and
 * receiver may define their layouts in different source files. */
static bool rule_is_for(const struct lockstep_rule *rule, uint32_t kind, const struct lockstep_layout *layout)
{
    return rule->kind == kind &&
           (!rule_has_message(rule) || rule->message == layout || strcmp(rule->message->name, layout->name) == 0);
}

/* --- checks --- */

static bool phases_check(const struct lockstep_behaviour *behaviour, char *why)
{
    uint32_t count = behaviour->phases != NULL ? behaviour_phase_count(behaviour) : 0;
    if (count == 0 || count > LOCKSTEP_PHASES_MAX)
        return reason_format(why, "`phases` needs 1 to %d names, and then NULL", LOCKSTEP_PHASES_MAX);

    for (uint32_t i = 0; i < count; i++) {
        if (!name_is_valid(behaviour->phases[i]))
            return reason_format(why, "the name of phase %u must have " NAME_FORM "; end the list with NULL", i);
        for (uint32_t k = 0; k < i; k++)
            if (strcmp(behaviour->phases[i], behaviour->phases[k]) == 0)
                return reason_format(why, "two phases are named %s", behaviour->phases[i]);
    }
    return true;
}

static bool rules_answer_alike(const struct lockstep_rule *a, const struct lockstep_rule *b)
{
    if (a->answer == NULL || b->answer == NULL) return a->answer == b->answer;
    return strcmp(a->answer->name, b->answer->name) == 0 && layout_equal(a->answer, b->answer);
}

static bool rule_check(const struct lockstep_behaviour *behaviour, const struct lockstep_rule *rule, char *why)
{
    uint32_t phases = behaviour_phase_count(behaviour);
    if (rule->kind > LOCKSTEP_QUERY) return reason_format(why, "this is not a valid rule; end the rules with {0}");
    if ((rule->phase >= phases && rule->phase != LOCKSTEP_ANY) || (rule->next >= phases && rule->next != LOCKSTEP_SAME))
        return reason_format(why, "it names an unknown phase; `phases` has %u names", phases);

    if (rule_has_message(rule) && !layout_check(rule->message, why)) return false;
    if ((rule->answer != NULL || rule->kind == LOCKSTEP_QUERY) && !layout_check(rule->answer, why)) return false;
    if (rule->access > (rule->kind == LOCKSTEP_MESSAGE ? LOCKSTEP_ENTITIES_ONLY : LOCKSTEP_PUBLIC))
        return reason_format(why, "`access` is only for a message, and is an enum lockstep_access");
    if (rule->kind == LOCKSTEP_QUERY && rule->handler == NULL) return reason_format(why, "a query needs a handler");
    if (rule->after_ns > INT64_MAX || (rule->after_ns != 0 && rule->after_ns < LOCKSTEP_MILLISECONDS(1)))
        return reason_format(why, "a timer takes 1 ms to 290 years; write a duration such as LOCKSTEP_SECONDS(5)");

    /* Compare with the earlier rules for the same message. Clients do not know the phase, so layouts and answers
     * must agree across phases. */
    for (const struct lockstep_rule *other = behaviour->rules; other < rule; other++) {
        if (!rule_is_for(other, rule->kind, rule->message)) continue;
        if (other->phase == rule->phase)
            return reason_format(why, "rule %td is for the same case; remove one of the two",
                                 other - behaviour->rules + 1);
        if (rule_has_message(rule) && !layout_equal(other->message, rule->message))
            return reason_format(why, "two different structs are named %s", rule->message->name);
        if (rule->access == LOCKSTEP_PUBLIC && other->access == LOCKSTEP_PUBLIC && !rules_answer_alike(other, rule))
            return reason_format(why,
                                 "rule %td declares another answer to the same message; declare the same in all phases",
                                 other - behaviour->rules + 1);
    }
    return true;
}

static bool behaviour_check(const struct lockstep_behaviour *behaviour, char *why)
{
    if (!layout_check(behaviour->record, why) || !phases_check(behaviour, why)) return false;
    if (behaviour->rules == NULL) return reason_format(why, "it has no `rules`");

    for (const struct lockstep_rule *rule = behaviour->rules; rule->kind != 0; rule++)
        if (!rule_check(behaviour, rule, why))
            return reason_format(why, "rule %td: %s", rule - behaviour->rules + 1, why);

    if (behaviour->on_fault > LOCKSTEP_ESCALATE)
        return reason_format(why, "`on_fault` is not an enum lockstep_strategy");
    if ((behaviour->on_fault == LOCKSTEP_ESCALATE) != (behaviour->supervisor != NULL))
        return reason_format(why, "`supervisor` and `on_fault = LOCKSTEP_ESCALATE` need each other");
    return indexes_read(behaviour, (struct index[INDEXES_MAX]){0}, &(uint32_t){0}, why);
}

/* The number of the first behaviour of this type, or that of the list's end. */
static size_t behaviours_find(const struct lockstep_behaviour *const *all, const char *type)
{
    size_t i = 0;
    while (all[i] != NULL && strcmp(all[i]->type, type) != 0) i++;
    return i;
}

/* Check that a fault can be escalated: each supervisor exists and has a rule for faults, and the chain has no cycle.
 * A chain that is longer than the maximum number of types must repeat one. */
static bool supervisors_check(const struct lockstep_behaviour *const *all, const struct lockstep_behaviour *behaviour,
                              char *why)
{
    for (unsigned steps = 0; behaviour->supervisor != NULL; steps++) {
        const char *name = behaviour->supervisor;
        behaviour = all[behaviours_find(all, name)];
        if (behaviour == NULL) return reason_format(why, "the supervisor %.40s is not a known type", name);
        if (steps == LOCKSTEP_TYPES_MAX) return reason_format(why, "its supervisors form a cycle");

        const struct lockstep_rule *rule = behaviour->rules;
        while (rule->kind != 0 && rule->kind != LOCKSTEP_FAULT) rule++;
        if (rule->kind == 0) return reason_format(why, "the supervisor %s needs a rule LOCKSTEP_ON_FAULT", name);
    }
    return true;
}

bool entities_check(const struct lockstep_entities *definition, char *why)
{
    const struct lockstep_behaviour *const *all = definition->behaviours;
    if (all == NULL || all[0] == NULL) return reason_format(why, "it has no types");

    for (size_t i = 0; all[i] != NULL; i++) {
        if (i == LOCKSTEP_TYPES_MAX) return reason_format(why, "it has more than %d types", LOCKSTEP_TYPES_MAX);
        if (all[i]->size < sizeof *all[i])
            return reason_format(why, "behaviour %zu needs .size = sizeof(struct lockstep_behaviour)", i + 1);
        if (!name_is_valid(all[i]->type))
            return reason_format(why, "the type of behaviour %zu must have " NAME_FORM, i + 1);
        if (behaviours_find(all, all[i]->type) != i) return reason_format(why, "two types are named %s", all[i]->type);
        if (!behaviour_check(all[i], why)) return reason_format(why, "type %s: %s", all[i]->type, why);
    }

    /* Supervisors refer to other types, so check them once all types are known to be valid. */
    for (size_t i = 0; all[i] != NULL; i++)
        if (!supervisors_check(all, all[i], why)) return reason_format(why, "type %s: %s", all[i]->type, why);
    return true;
}

/* --- preparing --- */

void type_link(struct entities *e, uint8_t number)
{
    struct type *type = &e->types[number];
    e->type_numbers[type->state.id] = number;
    type->state.index_count = type->index_count;
    type->state.phases_with_timer = 0;

    for (uint8_t phase = 0; phase < type->phase_count; phase++) {
        const uint8_t id = type->state.phase_ids[phase];
        type->phase_numbers[id] = phase;
        if (type->timers[phase] != NULL) type->state.phases_with_timer |= UINT64_C(1) << id;
    }
}

void type_begin(struct entities *e, uint8_t number, uint8_t id)
{
    struct type *type = &e->types[number];
    type->state = (struct type_state){.id = id};

    for (uint8_t phase = 0; phase < type->phase_count; phase++) type->state.phase_ids[phase] = phase;
    for (uint32_t i = 0; i < type->index_count; i++)
        type->state.indexes[i] = index_describe(&type->indexes[i], ++e->catalog.last_index, true);
    type_link(e, number);
}

void types_prepare(struct entities *e, const struct lockstep_entities *definition)
{
    const struct lockstep_behaviour *const *all = definition->behaviours;

    for (; all[e->type_count] != NULL; e->type_count++) {
        lk_assert(e->type_count < LOCKSTEP_TYPES_MAX);
        struct type *type = &e->types[e->type_count];
        type->behaviour = all[e->type_count];
        type->phase_count = behaviour_phase_count(type->behaviour);

        for (uint32_t phase = 0; phase < type->phase_count; phase++)
            type->timers[phase] = type_rule(type, phase, LOCKSTEP_TIMER, NULL);

        /* entities_check() has accepted the list when the plugin was loaded. */
        const bool is_read = indexes_read(type->behaviour, type->indexes, &type->index_count, e->why);
        lk_assert(is_read);
        type_begin(e, e->type_count, e->type_count);

        unsigned rank = 0;
        for (size_t i = 0; all[i] != NULL; i++) rank += strcmp(all[i]->type, type->behaviour->type) < 0;
        e->types_by_name[rank] = e->type_count;
    }
}

/* --- searches --- */

uint8_t types_find(const struct entities *e, struct slice name)
{
    for (uint8_t i = 0; i < e->type_count; i++)
        if (slice_is(name, e->types[i].behaviour->type)) return i;
    return TYPE_UNKNOWN;
}

int32_t types_refuse_unknown(struct entities *e, struct slice name)
{
    reason_format(e->why, "there is no type %.*s; the types are", SLICE_SHOWN(name));
    for (uint8_t i = 0; i < e->type_count; i++)
        text_append(e->why, WHY_BYTES, "%s %s", i > 0 ? "," : "", e->types[i].behaviour->type);
    return LOCKSTEP_NO_SUCH_NAME;
}

uint32_t type_phase(const struct type *type, const char *name)
{
    uint32_t phase = 0;
    while (phase < type->phase_count && strcmp(type->behaviour->phases[phase], name) != 0) phase++;
    return phase;
}

/* A rule for the exact phase takes precedence over a rule for LOCKSTEP_ANY. */
const struct lockstep_rule *type_rule(const struct type *type, uint32_t phase, uint32_t kind,
                                      const struct lockstep_layout *layout)
{
    lk_assert(phase < type->phase_count);

    const struct lockstep_rule *general = NULL;
    for (const struct lockstep_rule *rule = type->behaviour->rules; rule->kind != 0; rule++) {
        if (rule->phase == phase && rule_is_for(rule, kind, layout)) return rule;
        if (rule->phase == LOCKSTEP_ANY && rule_is_for(rule, kind, layout)) general = rule;
    }
    return general;
}

/* --- for snapshots and moves --- */

static int stored_type_write(const struct type *type, struct lockstep_writer *writer)
{
    struct stored_type stored = {.record = *type->behaviour->record};
    struct lockstep_layout nested[LOCKSTEP_NESTED_MAX];
    stored.nested_count = (uint64_t)(layout_detach(&stored.record, nested) - nested);

    strcpy(stored.type, type->behaviour->type);
    for (uint32_t i = 0; i < type->phase_count; i++) {
        strcpy(stored.phases[i], type->behaviour->phases[i]);
        if (type->timers[i] != NULL && type->timers[i]->after_ns != 0) stored.timed_phases |= UINT64_C(1) << i;
    }

    int rc = writer->write(writer, &stored, sizeof stored);
    if (rc != 0 || stored.nested_count == 0) return rc;
    return writer->write(writer, nested, stored.nested_count * sizeof nested[0]);
}

int types_write(const struct entities *e, struct lockstep_writer *writer)
{
    int rc = 0;
    for (uint8_t i = 0; rc == 0 && i < e->type_count; i++) rc = stored_type_write(&e->types[i], writer);
    return rc;
}

struct hashing {
    struct lockstep_writer writer; /* must be first */
    uint64_t hash;
};

static int hashing_write(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    struct hashing *hashing = (struct hashing *)(void *)writer;
    hashing->hash = XXH3_64bits_withSeed(bytes, count, hashing->hash);
    return 0;
}

uint64_t types_hash(const struct entities *e)
{
    struct hashing hashing = {.writer.write = hashing_write};
    (void)types_write(e, &hashing.writer);
    return hashing.hash;
}
