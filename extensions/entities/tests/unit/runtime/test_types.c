/* SPDX-License-Identifier: Apache-2.0 */
/* test_types.c - an author's mistakes are named when the plugin is loaded, or when the upgrade is tried. */
#include <stdlib.h>
#include <string.h>

#include "statemachine/records/conversion.h"
#include "extensions/entities/tests/unit/runtime/zoo.h"
#include "tests/support/unit.h"

/* clang-format off */
struct sound { uint32_t a; };             LOCKSTEP_LAYOUT(sound, a);
#define FIELD(...) {"f", __VA_ARGS__}
static const struct lockstep_layout
    huge_layout = {"huge", 16001, 1, {FIELD(LOCKSTEP_TEXT, 0, 16001, 16001, 0, 0, NULL)}},
    outside_layout = {"outside", 4, 1, {FIELD(LOCKSTEP_SIGNED, 0xfffffffe, 4, 4, 0, 0, NULL)}},
    cycle_layout = {"cycle", 4, 1, {FIELD(LOCKSTEP_STRUCT, 0, 4, 4, 0, 0, &cycle_layout)}};
struct flag { bool is_set; };                               LOCKSTEP_LAYOUT(flag, is_set);
struct wordy { LOCKSTEP_LIST(struct flag, 6000) flags; };   LOCKSTEP_LAYOUT(wordy, STRUCT_LIST(flags, flag));
struct indexed { uint8_t a, b, c; struct sound inner; LOCKSTEP_LIST(struct sound, 2) many; char essay[513]; };
LOCKSTEP_LAYOUT(indexed, a, b, c, STRUCT(inner, sound), STRUCT_LIST(many, sound), essay);

#define RULES(...) .rules = (const struct lockstep_rule[]){__VA_ARGS__, {0}}
#define PHASES(...) .phases = (const char *const[]){__VA_ARGS__, NULL}
static const struct {
    struct lockstep_behaviour behaviour; /* missing members are filled in */
    const char *why;
} mistakes[] = {
    {{.record = &outside_layout}, "type t: outside.f has an impossible kind, size or place"},
    {{.record = &cycle_layout}, "with cycle.f, a record has more than 31 nested structs"},
    {{.record = &wordy_layout}, "struct wordy can take 108012 bytes as JSON"},
    {{.record = &huge_layout}, "the limit is 16000"},
    {{.type = "a:b"}, "the type of behaviour 2 must have"},
    {{.type = "dog"}, "two types are named dog"},
    {{PHASES("a", "a")}, "two phases are named a"},
    {{PHASES("a b")}, "the name of phase 0"},
    {{RULES(LOCKSTEP_ON(0, outside, NULL, 0))}, "rule 1: outside.f has"},
    {{RULES(LOCKSTEP_ON(3, sound, NULL, 0))}, "rule 1: it names an unknown phase"},
    {{RULES(LOCKSTEP_ON(0, sound, NULL, LOCKSTEP_ANY))}, "rule 1: it names an unknown phase"},
    {{RULES(LOCKSTEP_ON(0, sound, NULL, 0), LOCKSTEP_ON(0, sound, NULL, 1))}, "rule 2: rule 1 is for the same case"},
    {{RULES(LOCKSTEP_AFTER(0, 0, NULL, 0), LOCKSTEP_AFTER(0, 0, NULL, 1))}, "rule 2: rule 1 is for the same case"},
    {{RULES(LOCKSTEP_AFTER(15, 0, NULL, 0))}, "a timer takes 1 ms"},
    {{.indexes = "key, plans"}, "index `plans`: animal has no such field; write key, phase, FIELD or phase+FIELD; the fields are n, plan"},
    {{.indexes = "n+plan"}, "index `n+plan`: animal has no such field"},
    {{.indexes = "n.a"}, "index `n.a`: n is not a struct"},
    {{.record = &indexed_layout, .indexes = "inner"}, "inner is a struct; name a field of it, as in inner.FIELD"},
    {{.record = &indexed_layout, .indexes = "inner.b"}, "index `inner.b`: sound has no such field"},
    {{.record = &indexed_layout, .indexes = "many.a"}, "many is a list, and an index needs a single value"},
    {{.record = &indexed_layout, .indexes = "essay"}, "an indexed text may have 512 bytes, and essay has 513"},
    {{.record = &indexed_layout, .indexes = "key phase a b c phase+a phase+b phase+c inner.a"}, "more than 8 indexes"},
    {{.indexes = "phase+"}, "index `phase+`: animal has no such field"},
    {{.indexes = "phase, n, phase+key"}, "index `phase+key`: an earlier index is the same"},
    {{.on_fault = LOCKSTEP_ESCALATE}, "need each other"},
    {{.on_fault = LOCKSTEP_ESCALATE, .supervisor = "elk"}, "the supervisor elk is not a known type"},
    {{.on_fault = LOCKSTEP_ESCALATE, .supervisor = "dog"}, "needs a rule LOCKSTEP_ON_FAULT"},
    {{.on_fault = LOCKSTEP_ESCALATE, .supervisor = "t", RULES(LOCKSTEP_ON_FAULT(0, NULL, 0))}, "form a cycle"},
};

/* Changes of a list of two items of two bytes. */
static const struct {
    uint32_t from, to, item_bytes, items;
    const char *why; /* "" = the change is allowed */
} changes[] = {
    {LOCKSTEP_UNSIGNED, LOCKSTEP_SIGNED, 4, 2, ""},
    {LOCKSTEP_SIGNED, LOCKSTEP_SIGNED, 2, 3, ""},
    {LOCKSTEP_UNSIGNED, LOCKSTEP_SIGNED, 2, 2, "gets a sign"},
    {LOCKSTEP_SIGNED, LOCKSTEP_UNSIGNED, 8, 2, "loses its sign"},
    {LOCKSTEP_SIGNED, LOCKSTEP_SIGNED, 8, 1, "becomes shorter"},
    {LOCKSTEP_SIGNED, LOCKSTEP_SIGNED, 1, 8, "becomes narrower"},
    {LOCKSTEP_SIGNED, LOCKSTEP_DOUBLE, 8, 2, ""},
    {LOCKSTEP_SIGNED, LOCKSTEP_SIGNED, 8, 0, "between a list and a single value"},
    {LOCKSTEP_SIGNED, LOCKSTEP_TEXT, 4, 8, "changes its kind"},
    {LOCKSTEP_UNSIGNED, LOCKSTEP_BOOL, 1, 2, "changes its kind"},
    {LOCKSTEP_TEXT, LOCKSTEP_TEXT, 3, 2, ""},
    {LOCKSTEP_TEXT, LOCKSTEP_TEXT, 1, 4, "becomes shorter"},
};
/* clang-format on */

TEST_LOOP(mistake_in_a_behaviour_is_named, 0, sizeof mistakes / sizeof mistakes[0])
{
    char why[WHY_BYTES] = "";
    struct lockstep_entities zoo = zoo_versions[_i % ZOO_VERSIONS];
    ck_assert_msg(entities_check(&zoo, why), "%s", why);
    const struct lockstep_behaviour *dog = zoo_versions[0].behaviours[1];
    struct lockstep_behaviour wrong = mistakes[_i].behaviour;
    wrong.size = sizeof wrong;
    if (wrong.type == NULL) wrong.type = "t";
    if (wrong.record == NULL) wrong.record = dog->record;
    if (wrong.phases == NULL) wrong.phases = dog->phases;
    if (wrong.rules == NULL) wrong.rules = dog->rules;
    zoo.behaviours = (const struct lockstep_behaviour *const[]){dog, &wrong, NULL};
    ck_assert(!entities_check(&zoo, why));
    ck_assert_msg(strstr(why, mistakes[_i].why) != NULL, "%s", why);
}

TEST_LOOP(field_may_change_only_if_every_value_fits, 0, sizeof changes / sizeof changes[0])
{
    char why[WHY_BYTES] = "";
    uint32_t items = changes[_i].items, item = changes[_i].item_bytes, bytes = items != 0 ? 4 + items * item : item;
    const struct lockstep_layout from = {"r", 8, 1, {FIELD(changes[_i].from, 0, 8, 2, 2, 0, NULL)}};
    const struct lockstep_layout to = {"r", bytes, 1, {FIELD(changes[_i].to, 0, bytes, item, items, 0, NULL)}};
    struct conversion conversion;
    ck_assert(conversion_plan(&from, &to, NULL, NULL, &conversion, why) == (changes[_i].why[0] == 0));
    ck_assert_msg(strstr(why, changes[_i].why) != NULL, "%s", why);
}

struct cart {
    uint32_t total;
    LOCKSTEP_LIST(uint32_t, 200) items;
};
LOCKSTEP_LAYOUT(cart, total, LIST(items));

TEST(last_list_is_stored_up_to_its_last_item)
{
    ck_assert_uint_eq(record_stored_bytes(&cart_layout, &(struct cart){0}), 4);
    ck_assert_uint_eq(record_stored_bytes(&cart_layout, &(struct cart){.items.count = 3}), 20);
}

TEST_LOOP(snapshot_with_an_unsound_nested_layout_is_refused, 0, 4)
{
    static struct direct machine;
    const struct lockstep_machine table = entities_machine(&zoo_versions[0]);
    size_t bytes;
    direct_open(&machine, &table);
    uint8_t *snapshot = direct_snapshot(&machine, &bytes);
    uint8_t *name = memmem(snapshot, bytes, "egg", sizeof "egg");
    ck_assert_ptr_nonnull(name);
    struct lockstep_layout *egg = (struct lockstep_layout *)(void *)(name - offsetof(struct lockstep_layout, name));
    ck_assert_uint_eq(egg->field_count, 4);
    uint32_t *const numbers[] = {&egg->bytes, &egg->field_count, &egg->fields[0].kind, &egg->fields[2].items_max};
    *numbers[_i] = LOCKSTEP_STRUCT;
    ck_assert_int_ne(direct_restore(&machine, snapshot, bytes, SIZE_MAX), 0);
    direct_close(&machine);
    free(snapshot);
}
