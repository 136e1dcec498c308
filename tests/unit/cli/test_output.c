/* SPDX-License-Identifier: Apache-2.0 */
/* test_output.c - how the program prints bytes that come from a machine. */
#include <stdio.h>
#include <string.h>

#include "cli/common/output.h"
#include "tests/support/unit.h"

TEST_LOOP(only_a_terminal_gets_a_reply_without_its_control_characters, 0, 2)
{
    static const char reply[] = "\033[2J\t\xc3\xa4\xc2\x9b\x7f\n";
    char shown[64];
    bool is_terminal = _i == 1;
    FILE *to = fmemopen(shown, sizeof shown, "w");
    show_reply(to, is_terminal, (const uint8_t *)reply, strlen(reply));
    fclose(to);
    ck_assert_str_eq(shown, is_terminal ? "\\x1b[2J\t\xc3\xa4\\xc2\\x9b\\x7f\n" : reply);
}

TEST(a_word_is_quoted_only_if_it_needs_to_be)
{
    static const char *const rows[][2] = {
        {"", "\"\""},
        {"b\xc3\xa4r", "b\xc3\xa4r"},
        {"two words", "\"two words\""},
        {"\"a\\\n\t\xc3\xa4\xc2\x9b\x7f\xffz", "\"\\\"a\\\\\\n\\t\xc3\xa4\\xc2\\x9b\\x7f\\xffz\""},
    };
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        char shown[64];
        FILE *to = fmemopen(shown, sizeof shown, "w");
        show_word(to, (const uint8_t *)rows[i][0], strlen(rows[i][0]));
        fclose(to);
        ck_assert_str_eq(shown, rows[i][1]);
    }
}
