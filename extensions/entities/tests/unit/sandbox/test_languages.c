/* SPDX-License-Identifier: Apache-2.0 */
/* test_languages.c - entities in C, C++ and Rust behave in the sandbox as their transcripts say (Y15). */
#include <string.h>

#include "extensions/entities/tests/unit/runtime/zoo.h"
#include "extensions/entities/tests/unit/sandbox/builder.h"
#include "tests/support/unit.h"

TEST(transcripts_of_native_entities_hold_in_the_sandbox)
{
    static const char *const names[] = {"text", "turns",    "messages", "timers", "supervision",
                                        "jobs", "upgrades", "outages",  "records"};
    struct lockstep_machine zoo = build_and_load("extensions/entities/tests/unit/sandbox/zoo.c");
    for (size_t i = 0; i < sizeof names / sizeof names[0]; i++)
        transcript_check(&zoo, SOURCE "/extensions/entities/tests/unit/runtime", names[i]);
}

static const struct {
    const char *arguments, *transcript;
} languages[] = {
    {"extensions/entities/examples/languages/seat.cpp", "seat"},
    {"extensions/entities/examples/languages/seat.cpp --native", "seat"},
    {"extensions/entities/examples/languages/seat.rs --flags -Dwarnings", "seat"},
    {"extensions/entities/tests/unit/sandbox/siblings.cpp", "siblings"},
    {"extensions/entities/tests/unit/sandbox/family.rs --flags -Dwarnings", "family"},
};

TEST_LOOP(entities_work_in_other_languages, 0, sizeof languages / sizeof languages[0])
{
    struct lockstep_machine machine = build_and_load(languages[_i].arguments);
    transcript_check(&machine, SOURCE "/extensions/entities/tests/unit/sandbox", languages[_i].transcript);
}

TEST_LOOP(a_turn_knows_the_name_of_its_client, 0, 2)
{
    static struct direct direct;
    struct lockstep_machine family =
        build_and_load("extensions/entities/tests/unit/sandbox/family.rs --flags -Dwarnings");
    direct_open(&direct, &family);
    direct.client = _i == 0 ? "billing" : "";
    ck_assert_int_eq(direct_say(&direct, "parent/1 wake"), 0);
    ck_assert_int_eq(direct_ask(&direct, "parent/1"), 0);
    ck_assert_msg(strstr((char *)direct.reply, _i == 0 ? "\"heard\":\"billing\"" : "\"heard\":\"\"") != NULL, "%s",
                  direct.reply);
    direct_close(&direct);
}

TEST(an_invariant_in_rust_reads_entities)
{
    static struct direct direct;
    char why[256];
    struct lockstep_machine family =
        build_and_load("extensions/entities/tests/unit/sandbox/family.rs --flags -Dwarnings");
    direct_open(&direct, &family);
    ck_assert_int_eq(direct_say(&direct, "parent/1 poke {\"at\":1}"), 0);
    ck_assert_int_eq(direct_say(&direct, "child/2 poke {\"at\":1}"), 0);
    ck_assert_int_ne(family.invariant(direct.machine, why, sizeof why), 0);
    ck_assert_str_eq(why, "2 poked, Some(1), false, true");
    direct_close(&direct);
}

int main(void)
{
    return builder_run(
        "extensions/entities/tests/unit/sandbox/siblings.cpp extensions/entities/tests/unit/sandbox/family.rs");
}
