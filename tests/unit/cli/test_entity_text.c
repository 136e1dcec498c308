/* SPDX-License-Identifier: Apache-2.0 */
/* test_entity_text.c - the translation between the entities' text and the form for people. */
#include <stdlib.h>

#include "cli/common/entity_text.h"
#include "tests/support/unit.h"

static char why[WHY_BYTES];

static void command_check(char *command, const char *expected)
{
    ck_assert_pstr_eq(command, expected);
    free(command);
}

TEST(the_value_of_a_shell_word_is_taken_as_it_is)
{
    const char *words[] = {"a/1", "put", "n=-7", "text=\"x\" =\n\xff", "empty=", "stray"};
    command_check(entity_text_from_words(words, 2, why), "a/1 put");
    command_check(entity_text_from_words(words, 5, why),
                  "a/1 put {\"n\":\"-7\",\"text\":\"\\\"x\\\" =\\u000a\\udcff\",\"empty\":\"\"}");
    command_check(entity_text_from_words(words, 6, why), NULL);
    ck_assert_ptr_nonnull(strstr(why, "'stray' is not NAME=VALUE"));
}

TEST(a_line_has_quoted_values_or_a_json_object)
{
    command_check(entity_text_from_line(" \n", why), "");
    command_check(entity_text_from_line("put  a=\"x \\\" y\" b=1,2\r\n", why),
                  "put {\"a\":\"x \\\" y\",\"b\":\"1,2\"}");
    command_check(entity_text_from_line("put {\"a\": \"x=y\"}", why), "put {\"a\": \"x=y\"}");
    command_check(entity_text_from_line("put a=x y", why), NULL);
}

TEST(people_write_plain_addresses)
{
    const char *words[] = {"a/x=1 {50%}\n", "put", "path=b/c d"};
    command_check(entity_text_from_words(words, 3, why), "a/x=1%20%7B50%25}%0A put {\"path\":\"b/c d\"}");
    command_check(entity_text_from_line("\"a/x \\\" y\\n\" put", why), "a/x%20\"%20y%0A put");
    command_check(entity_text_from_line(".show a/50%", why), ".show a/50%25");
}

TEST(an_entity_is_printed_with_its_condition_fields_and_timer)
{
    static const struct {
        const char *address, *phase;
        bool stopped;
        uint64_t timer_ns;
        const char *record, *printed;
    } cases[] = {
        {"a/1", "new", false, 0, "{}", "a/1  new"},
        {"a/{é%", "new", false, 0, "{}", "a/{é%  new"},
        {"a/x y\n\x1b\xc2\x9b", "new", false, 0, "{}", "\"a/x y\\n\\x1b\\xc2\\x9b\"  new"},
        {"a/1", "on", true, 5, "{\"n\":-1,\"l\":[1,2]}", "a/1  on, stopped  n=-1 l=1,2  timer due"},
        {"a/1", "on", false, 0, "{\"b\":[true],\"d\":1.5,\"t\":[\"x,]\"],\"s\":{\"l\":[{\"t\":\"} \"}]}}",
         "a/1  on  b=true d=1.5 t=[\"x,]\"] s={\"l\":[{\"t\":\"} \"}]}"},
        {"a/1", "on", false, 888000000000, "{\"s\":\"x\",\"t\":\"x, }\"}", "a/1  on  s=x t=\"x, }\"  timer in 14m48s"},
        {"a/1", "on", false, 90000000000000, "{\"s\":\"\xc2\x9b\"}", "a/1  on  s=\\xc2\\x9b  timer in 1d1h"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        const struct pb_entity entity = {.address = slice_of(cases[i].address),
                                         .phase = slice_of(cases[i].phase),
                                         .stopped = cases[i].stopped,
                                         .timer_ns = cases[i].timer_ns,
                                         .record = slice_of(cases[i].record)};
        char printed[100];
        FILE *to = fmemopen(printed, sizeof printed, "w");
        entity_print(to, &entity, 5);
        fclose(to);
        ck_assert_str_eq(printed, cases[i].printed);
    }
}

TEST(a_dead_letter_is_printed_with_its_count_and_an_answer_may_be_any_text)
{
    static const struct {
        uint64_t id, copies;
        const char *kind, *from, *to, *message, *fields, *printed;
    } cases[] = {
        {7, 1, "message", "a/1", "b/2", "put", "{\"n\":1}", "dead letter 7: put n=1 from a/1 to b/2: no"},
        {7, 1, "message", "a/-", "b/\t", "put", "{}", "dead letter 7: put from a/- to \"b/\\t\": no"},
        {8, 1200, "timer", "", "b/2", ".timer", "{}", "dead letter 8, 1,200 times: .timer to b/2: no"},
        {9, 1, "answer", "", "b/2", "paid", "{\"n\": \x1b", "dead letter 9: answer paid {\"n\": \\x1b to b/2: no"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        const struct pb_kept_message message = {.kind = slice_of(cases[i].kind),
                                                .from = slice_of(cases[i].from),
                                                .to = slice_of(cases[i].to),
                                                .code = 1002,
                                                .message = slice_of(cases[i].message),
                                                .fields = slice_of(cases[i].fields)};
        char printed[100];
        FILE *to = fmemopen(printed, sizeof printed, "w");
        dead_letter_print(to, &(struct pb_dead_letter){cases[i].id, cases[i].copies, message, slice_of("no")});
        fclose(to);
        ck_assert_str_eq(printed, cases[i].printed);
    }
}
