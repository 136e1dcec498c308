/* SPDX-License-Identifier: Apache-2.0 */
/* test_machine_change.c - places in the log, the texts of faults, and the check of the machine's record. */
#include <signal.h>
#include <string.h>

#include "lockstep/errors.h"
#include "storage/machine_change.h"
#include "tests/support/unit.h"

TEST(the_start_of_an_entry_comes_before_its_commands)
{
    static const struct log_point rising[] = {{0, 0}, {4, 0}, {4, 7}, {4, 8}, {5, 0}, {5, UINT64_MAX}};
    for (int a = 0; a < 6; a++)
        for (int b = 0; b < 6; b++) ck_assert_int_eq(log_point_compare(rising[a], rising[b]), (a > b) - (a < b));
}

TEST(a_place_is_passed_with_its_command_or_with_its_whole_entry)
{
    ck_assert(!log_point_is_passed((struct log_point){4, 7}, 3, 6));
    ck_assert(log_point_is_passed((struct log_point){4, 7}, 3, 7));
    ck_assert(!log_point_is_passed((struct log_point){4, 0}, 3, 6));
    ck_assert(log_point_is_passed((struct log_point){4, 0}, 4, 6));
}

TEST(every_fault_has_a_text_even_with_unknown_numbers)
{
    static const struct {
        struct machine_fault fault;
        const char *text;
    } cases[] = {
        {{CALL_APPLY, CAUSE_SIGNAL, SIGSEGV}, "apply() ended with signal 11 (Segmentation fault)"},
        {{CALL_HASH, CAUSE_SIGNAL, -5}, "hash() ended with signal -5"},
        {{CALL_OPEN, CAUSE_EXIT, 0}, "open() ended with exit status 0"},
        {{UINT16_MAX, UINT16_MAX, 1}, "the machine's process failed"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct fault_text is = fault_text(cases[i].fault);
        ck_assert_str_eq(is.text, cases[i].text);
    }
    for (uint16_t call = 0; call <= CALL_KINDS; call++)
        for (uint16_t cause = 0; cause <= CAUSE_KINDS; cause++) {
            struct fault_text is = fault_text((struct machine_fault){call, cause, INT32_MIN});
            ck_assert_ptr_null(strstr(is.text, "(null)"));
            ck_assert_uint_lt(strlen(is.text), sizeof is.text - 1);
        }
}

TEST(an_impossible_record_is_refused)
{
    static const struct {
        const char *what;
        struct machine_change machine_change;
        uint64_t skipped_count;
        bool valid;
    } cases[] = {
        {"the bootstrap", {MACHINE_CHANGE_NONE, 0, 0, 0, {0, 0}}, 0, true},
        {"an upgrade", {MACHINE_CHANGE_VERSION, 0, 9, 0, {9, 0}}, 0, true},
        {"a return", {MACHINE_CHANGE_ROLLBACK, 0, 9, 8, {8, 0}}, 0, true},
        {"a skip", {MACHINE_CHANGE_SKIP, 0, 9, 0, {7, 3}}, 1, true},
        {"an entry without a kind", {MACHINE_CHANGE_NONE, 0, 9, 0, {9, 0}}, 0, false},
        {"an unknown kind", {MACHINE_CHANGE_SKIP + 1, 0, 9, 0, {9, 0}}, 0, false},
        {"a chain without an end", {MACHINE_CHANGE_VERSION, 0, 9, 9, {9, 0}}, 0, false},
        {"no place", {MACHINE_CHANGE_VERSION, 0, 9, 0, {0, 0}}, 0, false},
        {"a place in the future", {MACHINE_CHANGE_VERSION, 0, 9, 0, {10, 0}}, 0, false},
        {"a skip without a skipped command", {MACHINE_CHANGE_SKIP, 0, 9, 0, {7, 3}}, 0, false},
        {"a skip without a command", {MACHINE_CHANGE_SKIP, 0, 9, 0, {7, 0}}, 1, false},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct machine_record record = {.newest = cases[i].machine_change, .skipped_count = cases[i].skipped_count};
        ck_assert_msg(machine_record_valid(&record) == cases[i].valid, "%s", cases[i].what);
    }
    ck_assert(!machine_record_valid(&(struct machine_record){.active.text = "1\n"}));
    ck_assert(!machine_record_valid(&(struct machine_record){.previous.text = "\xe4"}));
    struct machine_record endless = {.active_from = 1};
    memset(endless.active.text, 'x', sizeof endless.active.text);
    ck_assert(!machine_record_valid(&endless));
}
