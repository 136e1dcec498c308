/* SPDX-License-Identifier: Apache-2.0 */
/* The method GetSchema. tests/system/test_http_entities.py gives a whole document to a generator. */
#include <stdio.h>
#include <string.h>

#include "extensions/entities/tests/unit/runtime/zoo.h"
#include "tests/support/unit.h"

enum { MESSAGES_MAX = 100 };

/* clang-format off */
struct note { uint8_t small; int32_t medium; uint64_t large; char text[9]; LOCKSTEP_LIST(bool, 3) flags; };
LOCKSTEP_LAYOUT(note, REQUIRED(small), medium, large, text, LIST(flags));
LOCKSTEP_LAYOUT_EMPTY(poke);
/* clang-format on */

static const char *const phases[] = {"new", "old", NULL};
static struct lockstep_layout messages[MESSAGES_MAX];
static struct lockstep_rule rules[MESSAGES_MAX + 1];
static struct lockstep_behaviour behaviours[LOCKSTEP_TYPES_MAX];
static struct direct machine;

/* All types have `rules`. Returns the code of the query. */
static int32_t describe(size_t type_count, const char *query)
{
    static char names[LOCKSTEP_TYPES_MAX][8], why[WHY_BYTES];
    const struct lockstep_behaviour *all[LOCKSTEP_TYPES_MAX + 1] = {NULL};
    for (size_t i = 0; i < type_count; i++) {
        snprintf(names[i], sizeof names[i], "t%u", (uint8_t)i);
        behaviours[i] = (struct lockstep_behaviour){.size = sizeof behaviours[i],
                                                    .type = names[i],
                                                    .record = &note_layout,
                                                    .phases = phases,
                                                    .rules = rules,
                                                    .indexes = "small, phase, phase+small"};
        all[i] = &behaviours[i];
    }
    const struct lockstep_entities definition = {sizeof definition, "a", "1'\"", all};
    ck_assert_msg(entities_check(&definition, why), "%s", why);
    const struct lockstep_machine table = entities_machine(&definition);
    direct_open(&machine, &table);
    (void)direct_ask(&machine, query);
    direct_close(&machine);
    return machine.code;
}

/* The text is written with ' for ". */
static bool document_has(const char *text)
{
    char wanted[1024] = "";
    for (size_t i = 0; text[i] != 0; i++) wanted[i] = text[i] == '\'' ? '"' : text[i];
    return strstr((const char *)machine.reply, wanted) != NULL;
}

TEST(document_has_the_limits_of_fields_and_the_rules_of_types)
{
    const struct lockstep_rule few[] = {LOCKSTEP_ON(0, note, NULL, 1),
                                        LOCKSTEP_ON_INTERNAL(LOCKSTEP_ANY, poke, NULL, LOCKSTEP_SAME),
                                        LOCKSTEP_AFTER(LOCKSTEP_SECONDS(2), 1, NULL, 0),
                                        {0}};
    memcpy(rules, few, sizeof few);
    ck_assert_int_eq(describe(2, ".schema t1"), 0);
    ck_assert(document_has("'note.input':{'type':'object','additionalProperties':false,'properties':{"
                           "'small':{'type':'integer','format':'int32','minimum':0,'maximum':255},"
                           "'medium':{'type':'integer','format':'int32','minimum':-2147483648,'maximum':2147483647},"
                           "'large':{'$ref':'#/components/schemas/lockstep.uint64'},"
                           "'text':{'type':'string','maxLength':8},"
                           "'flags':{'type':'array','maxItems':3,'items':{'type':'boolean'}}},'required':['small']}"));
    ck_assert(document_has("'x-lockstep-types':{'t1':{'phases':['new','old'],'indexes':['small','phase','phase+small'],"
                           "'rules':[{'kind':'message','phase':'new','next':'old','message':'note'},"
                           "{'kind':'message','phase':null,'next':null,'message':'poke','internal':true},"
                           "{'kind':'timer','phase':'old','next':'new','after_ms':2000}]}}}"));
    ck_assert(document_has("'enum':['small','key']") && !document_has("/poke") && !document_has("t0"));
    ck_assert_ptr_nonnull(strstr((const char *)machine.reply, "\"version\":\"1'\\\"\""));
}

TEST(different_structs_of_one_name_get_different_components)
{
    messages[0] = poke_layout;
    strcpy(messages[0].name, "note");
    rules[0] = (struct lockstep_rule){.kind = LOCKSTEP_MESSAGE, .message = &poke_layout, .answer = &messages[0]};
    rules[1].kind = 0;
    ck_assert_int_eq(describe(1, ".schema"), 0);
    ck_assert(document_has("'note':{'type':'object','properties':{}}"));
    ck_assert(document_has("'record':{'$ref':'#/components/schemas/note.2'}"));
    ck_assert(document_has("'note.2':{'type':'object','properties':{'small'"));
}

TEST(all_64_types_with_40_messages_fit_and_more_are_described_by_type)
{
    for (unsigned i = 0; i < MESSAGES_MAX; i++) {
        messages[i] = note_layout;
        snprintf(messages[i].name, sizeof messages[i].name, "message_%u", i);
        rules[i] = (struct lockstep_rule){.kind = LOCKSTEP_MESSAGE, .message = &messages[i]};
    }
    ck_assert_int_eq(describe(LOCKSTEP_TYPES_MAX, ".schema"), LOCKSTEP_BAD_SIZE);
    ck_assert_int_eq(describe(LOCKSTEP_TYPES_MAX, ".schema t63"), 0);
    rules[40].kind = 0;
    ck_assert_int_eq(describe(LOCKSTEP_TYPES_MAX, ".schema"), 0);
}
