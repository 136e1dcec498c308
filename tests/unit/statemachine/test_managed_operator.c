/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed_operator.c - the requests for the operator's entity of a managed machine, and the figures for `status`. */
#include "tests/support/direct.h"
#include "tests/support/unit.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "statemachine/managed/managed.h"

static struct direct machine;
static struct lockstep_machine table;
static uint64_t wanted_ns; /* the result of due_ns() */

/* "KEY SIZE" stores so many bytes 'v', and "KEY" deletes the key. */
static int sized_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *text = lockstep_string(state, command), *space = strchr(text, ' ');
    if (space == NULL) return lockstep_delete(state, command) ? 0 : 1;
    size_t bytes = strtoul(space + 1, NULL, 10);
    lockstep_put(state, (struct lockstep_bytes){text, (size_t)(space - text)},
                 (struct lockstep_bytes){memset(lockstep_scratch(state, bytes), 'v', bytes), bytes});
    return 0;
}

static uint64_t sized_due_ns(struct lockstep_state *state)
{
    (void)state;
    return wanted_ns;
}

static int sized_tick(struct lockstep_state *state)
{
    (void)state;
    return 0;
}

static void sized_open(void)
{
    static const struct lockstep_managed sized = {.size = sizeof(struct lockstep_managed),
                                                  .name = "sized",
                                                  .version = "1",
                                                  .apply = sized_apply,
                                                  .due_ns = sized_due_ns,
                                                  .tick = sized_tick};
    table = managed_machine(&sized);
    direct_open(&machine, &table);
}

static void sized_close(void)
{
    direct_close(&machine);
}

TEST_FIXTURE(sized_open, sized_close);

static int32_t operate(int32_t (*call)(struct direct *direct, const char *text), const char *text)
{
    machine.entity = LOCKSTEP_ENTITY_OPERATOR;
    int32_t code = call(&machine, text);
    machine.entity = 0;
    return code;
}

#define expect_answer(query, expected)                                                                                 \
    do {                                                                                                               \
        ck_assert_int_eq(operate(direct_ask, query), 0);                                                               \
        ck_assert_str_eq((const char *)machine.reply, expected);                                                       \
    } while (0)

static struct application_totals figures_now(void)
{
    static struct application figures;
    managed_runtime.report(machine.machine, &figures);
    return figures.totals;
}

TEST(usage_counts_keys_and_values_and_limits_sets_the_quota) /* MS6, MS8 */
{
    direct_say(&machine, "ab 10");
    expect_answer(".usage", "{\"bytes\":76,\"quota\":2147483648,\"keys\":1}");
    ck_assert_int_eq(operate(direct_say, ".limits {\"quota\":100}"), 0);
    ck_assert_int_eq(operate(direct_say, ".limits {\"quota\":0}"), 0);
    expect_answer(".usage", "{\"bytes\":76,\"quota\":100,\"keys\":1}");
    const struct application_totals figures = figures_now();
    ck_assert(figures.is_managed && figures.keys == 1 && figures.bytes == 76 && figures.quota_bytes == 100);
}

TEST(pairs_are_listed_by_prefix_after_a_key_up_to_a_limit)
{
    expect_answer(".pairs", "{\"left\":0}");
    direct_say(&machine, "a 0");
    direct_say(&machine, "b\xff 2");
    direct_say(&machine, "b 1");
    expect_answer(".pairs prefix= after=", "61 0 \n62 1 76\n62ff 2 7676\n{\"left\":0}");
    expect_answer(".pairs prefix=62 limit=1", "62 1 76\n{\"left\":1}");
    expect_answer(".pairs prefix=62 after=62", "62ff 2 7676\n{\"left\":0}");
    expect_answer(".pairs after=62FF", "{\"left\":0}");
}

TEST(page_of_the_longest_keys_and_values_fits_into_a_reply)
{
    char text[2 * LOCKSTEP_STATE_KEY_BYTES_MAX + 32];
    for (int i = 0; i < 250; i++) {
        snprintf(text, sizeof text, "%0*d %d", LOCKSTEP_STATE_KEY_BYTES_MAX, i,
                 i == 0 ? LOCKSTEP_STATE_VALUE_BYTES_MAX : 300);
        ck_assert_int_eq(direct_say(&machine, text), 0);
    }
    ck_assert_int_eq(operate(direct_ask, ".pairs"), 0);
    const char *page = (const char *)machine.reply, *size = strchr(page, ' ');
    ck_assert_int_eq(size - page, 2 * LOCKSTEP_STATE_KEY_BYTES_MAX);
    ck_assert_mem_eq(size, " 2097152 76", 11);
    ck_assert_uint_eq(strcspn(size + 9, "\n"), 2 * MANAGED_LISTED_BYTES_MAX);
    ck_assert_str_eq(strrchr(page, '\n'), "\n{\"left\":11}");

    snprintf(text, sizeof text, ".pairs after=%0*d", 2 * LOCKSTEP_STATE_KEY_BYTES_MAX, 0);
    ck_assert_int_eq(operate(direct_ask, text), 0);
    strcat(text, "00");
    ck_assert_int_eq(operate(direct_ask, text), LOCKSTEP_MALFORMED);
}

TEST(page_has_at_most_10000_pairs)
{
    char text[32];
    for (int i = 0; i < 10003; i++) {
        snprintf(text, sizeof text, "%d 0", i);
        direct_say(&machine, text);
    }
    ck_assert_int_eq(operate(direct_ask, ".pairs limit=20000"), 0);
    ck_assert_str_eq(strrchr((const char *)machine.reply, '\n'), "\n{\"left\":3}");
}

TEST(malformed_requests_are_refused_and_change_nothing)
{
    static const char *const queries[] = {"",
                                          "a 1",
                                          ".usage now",
                                          ".limits {\"quota\":5}",
                                          ".pairs {}",
                                          ".pairs 61",
                                          ".pairs prefix=6",
                                          ".pairs prefix=6g",
                                          ".pairs after=\xff\xff",
                                          ".pairs limit",
                                          ".pairs limit=0",
                                          ".pairs limit=-1",
                                          ".pairs limit=18446744073709551616",
                                          ".pairs =",
                                          ".pairs to=61"};
    static const char *const commands[] = {"",
                                           "a 1",
                                           ".pairs",
                                           ".limits 5",
                                           ".limits {\"quota\":5",
                                           ".limits {\"quota\":-5}",
                                           ".limits {\"quota\":5,\"turns\":5}",
                                           ".limits {\"quota\":5} x"};
    for (size_t i = 0; i < sizeof queries / sizeof *queries; i++)
        ck_assert_msg(operate(direct_ask, queries[i]) == LOCKSTEP_MALFORMED, "%s", queries[i]);
    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++)
        ck_assert_msg(operate(direct_say, commands[i]) == LOCKSTEP_MALFORMED, "%s", commands[i]);
    expect_answer(".usage", "{\"bytes\":0,\"quota\":2147483648,\"keys\":0}");
}

TEST(margin_is_a_hundredth_an_average_pair_or_the_refused_growth) /* MS10 */
{
    operate(direct_say, ".limits {\"quota\":10000}");
    direct_say(&machine, "a 5");
    ck_assert_uint_eq(figures_now().margin_bytes, 100);
    direct_say(&machine, "b 865");
    ck_assert_uint_eq(figures_now().margin_bytes, 500);
    ck_assert_int_eq(direct_say(&machine, "c 9435"), LOCKSTEP_OVER_QUOTA);
    ck_assert_int_eq(direct_say(&machine, "a 5"), 0);
    ck_assert_uint_eq(figures_now().margin_bytes, 9500);
    ck_assert_int_eq(direct_say(&machine, "c 135"), 0);
    ck_assert_uint_eq(figures_now().margin_bytes, 400);
}

/* Apply a tick that achieves nothing, and return the time of the timer that `status` then gets. */
static uint64_t timer_after_tick(uint64_t time_ns, uint64_t due_ns)
{
    machine.time_ns = time_ns;
    wanted_ns = due_ns;
    direct_tick(&machine, LOCKSTEP_TICK);
    ck_assert_uint_eq(table.due_ns(machine.machine), due_ns);
    return figures_now().timer_ns;
}

TEST(timer_counts_from_its_time_or_from_the_command_that_has_made_it_due)
{
    ck_assert_uint_eq(timer_after_tick(100, 500), 500);
    ck_assert_uint_eq(timer_after_tick(600, 500), 500);
    ck_assert_uint_eq(timer_after_tick(700, LOCKSTEP_NEVER), LOCKSTEP_NEVER);
    ck_assert_uint_eq(timer_after_tick(800, 0), 800);
    ck_assert_uint_eq(timer_after_tick(900, 1), 800);
}
