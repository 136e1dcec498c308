/* SPDX-License-Identifier: Apache-2.0 */
/* test_numbers.c - checksums, randomness, histograms, and numbers as people write them. */
#include "base/crc32c.h"
#include "base/histogram.h"
#include "base/random.h"
#include "base/text.h"
#include "tests/support/unit.h"

#include <stdlib.h>
#include <string.h>

TEST(an_error_is_split_at_its_first_free_semicolon)
{
    struct text_error parts = text_split_error("x is \"a; b\" (c; d); do this; or that");
    ck_assert_int_eq(parts.problem_bytes, 18);
    ck_assert_str_eq(parts.advice, "do this; or that");
    parts = text_split_error("a;b");
    ck_assert_int_eq(parts.problem_bytes, 3);
    ck_assert_str_eq(parts.line_break, "");
}

TEST(crc32c_has_the_standard_values) /* RFC 3720 B.4 and the usual check value */
{
    uint8_t bytes[32];
    ck_assert_uint_eq(crc32c("123456789", 9), 0xe3069283);
    ck_assert_uint_eq(crc32c("", 0), 0);
    memset(bytes, 0, sizeof bytes);
    ck_assert_uint_eq(crc32c(bytes, sizeof bytes), 0x8a9136aa);
    memset(bytes, 0xff, sizeof bytes);
    ck_assert_uint_eq(crc32c(bytes, sizeof bytes), 0x62a8ab43);
    ck_assert_uint_eq(crc32c_extend_by_table(0, "123456789", 9), 0xe3069283);
}

TEST(crc32c_of_chunks_equals_crc32c_of_the_whole_and_the_table_agrees)
{
    struct random r;
    random_seed(&r, unit_seed(0xc3c));
    static uint8_t bytes[5000];
    for (uint64_t i = 0; i < unit_rounds(2000); i++) {
        size_t count = random_below(&r, random_chance(&r, 1, 2) ? 100 : sizeof bytes);
        size_t from = random_between(&r, 0, sizeof bytes - count); /* at any alignment */
        size_t split = random_between(&r, 0, count);
        random_fill(&r, bytes + from, count);
        uint32_t whole = crc32c(bytes + from, count);
        ck_assert_uint_eq(crc32c_extend(crc32c(bytes + from, split), bytes + from + split, count - split), whole);
        ck_assert_uint_eq(crc32c_extend_by_table(0, bytes + from, count), whole);
    }
}

TEST(random_numbers_are_the_published_sequence) /* xoshiro256** from state 1, 2, 3, 4 */
{
    struct random r = {{1, 2, 3, 4}};
    static const uint64_t expected[] = {11520, 0, 1509978240, 1215971899390074240};
    for (int i = 0; i < 4; i++) ck_assert_uint_eq(random_u64(&r), expected[i]);
}

TEST(random_repeats_from_its_seed_and_differs_between_seeds)
{
    struct random a, b, c;
    random_seed(&a, 0);
    random_seed(&b, 0);
    random_seed(&c, 1);
    uint8_t bytes_a[37], bytes_b[37], bytes_c[37];
    random_fill(&a, bytes_a, sizeof bytes_a);
    random_fill(&b, bytes_b, sizeof bytes_b);
    random_fill(&c, bytes_c, sizeof bytes_c);
    ck_assert_mem_eq(bytes_a, bytes_b, sizeof bytes_a);
    ck_assert_mem_ne(bytes_a, bytes_c, sizeof bytes_a);
}

TEST(random_below_is_even_and_stays_below)
{
    struct random r;
    random_seed(&r, unit_seed(7));
    uint32_t seen[6] = {0};
    for (int i = 0; i < 60000; i++) {
        uint64_t number = random_below(&r, 6);
        ck_assert_uint_lt(number, 6);
        seen[number]++;
    }
    for (int i = 0; i < 6; i++) ck_assert(seen[i] > 9500 && seen[i] < 10500); /* 5 standard deviations */
    /* 2^63 + 1: a plain remainder would give the lower half of the range twice as often */
    uint64_t limit = (UINT64_C(1) << 63) + 1, low = 0;
    for (int i = 0; i < 10000; i++) low += random_below(&r, limit) < limit / 2;
    ck_assert(low > 4700 && low < 5300);
}

TEST(random_between_reaches_both_ends)
{
    struct random r;
    random_seed(&r, 3);
    bool first = false, last = false;
    for (int i = 0; i < 1000; i++) {
        uint64_t number = random_between(&r, 10, 13);
        ck_assert(number >= 10 && number <= 13);
        first = first || number == 10;
        last = last || number == 13;
    }
    ck_assert(first && last);
    ck_assert_uint_eq(random_between(&r, 5, 5), 5);
    random_between(&r, 0, UINT64_MAX);
    ck_assert(random_chance(&r, 1, 1));
    ck_assert(!random_chance(&r, 0, 1));
}

TEST(a_time_needs_its_zone)
{
    static const char *const bad[] = {"",
                                      "2001-09-09",
                                      "2001-09-09T01:46:40",
                                      "2001-02-30T01:46:40Z",
                                      "1969-12-31T23:59:59Z",
                                      "9999-01-01T00:00:00Z",
                                      "2001-09-09T01:46:40Z!",
                                      "2001-09-09T25:00:00Z"};
    uint64_t ns;
    ck_assert(text_parse_time("2001-09-09T01:46:40Z", &ns));
    ck_assert_uint_eq(ns, UINT64_C(1000000000000000000));
    const struct text_bytes brief = text_write_time(ns + 999999, 3), whole = text_write_time(ns + 1, 9);
    ck_assert_str_eq(brief.text, "2001-09-09T01:46:40.000Z");
    ck_assert_str_eq(whole.text, "2001-09-09T01:46:40.000000001Z");
    ck_assert(text_parse_time("2001-09-08 23:16:40.2500000019-02:30", &ns));
    ck_assert_uint_eq(ns, UINT64_C(1000000000250000001));
    for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) ck_assert_msg(!text_parse_time(bad[i], &ns), "%s", bad[i]);
}

TEST(sizes_and_durations_are_read_as_written)
{
    static const struct {
        const char *text;
        uint64_t value;
    } sizes[] = {{"0B", 0},
                 {"1B", 1},
                 {"64KiB", 65536},
                 {"64MiB", UINT64_C(64) << 20},
                 {"3GiB", UINT64_C(3) << 30},
                 {"1TiB", UINT64_C(1) << 40}},
      durations[] = {{"0s", 0},
                     {"15ns", 15},
                     {"7us", 7000},
                     {"300ms", 300000000},
                     {"10s", UINT64_C(10000000000)},
                     {"2m", UINT64_C(120000000000)},
                     {"1h", UINT64_C(3600000000000)},
                     {"1d", UINT64_C(86400000000000)}};
    uint64_t value;
    for (size_t i = 0; i < sizeof sizes / sizeof sizes[0]; i++) {
        ck_assert(text_parse_bytes(sizes[i].text, &value));
        ck_assert_uint_eq(value, sizes[i].value);
        ck_assert(text_parse_bytes(text_write_bytes(value).text, &value)); /* round trip */
        ck_assert_uint_eq(value, sizes[i].value);
    }
    unit_assert_text(text_write_bytes(64 << 20).text, "64MiB");
    unit_assert_text(text_write_bytes((64 << 20) + 1).text, "67108865B");
    unit_assert_text(text_write_bytes(0).text, "0B");
    unit_assert_text(text_write_duration(900000000000).text, "15m");
    unit_assert_text(text_write_duration(1500000000).text, "1500ms");
    for (size_t i = 0; i < sizeof durations / sizeof durations[0]; i++) {
        ck_assert(text_parse_duration(durations[i].text, &value));
        ck_assert_uint_eq(value, durations[i].value);
    }
    ck_assert(text_parse_u64("18446744073709551615", &value));
    ck_assert_uint_eq(value, UINT64_MAX);
}

TEST(numbers_that_are_not_quite_right_are_refused_and_change_nothing)
{
    static const char *const bad[] = {"",      "64",     "MiB",    "64MB",  "64mib", "64 MiB", " 64MiB",
                                      "-1MiB", "+1MiB",  "1.5MiB", "0x1B",  "1MiB ", "1MiBx",  "99999999999999999999B",
                                      "1e3B",  "1_000B", "ms",     "1.5ms", "300MS", "1min",   "300",
                                      "-3s",   "213504d"};
    uint64_t value = 77;
    for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
        ck_assert_msg(!text_parse_bytes(bad[i], &value), "%s", bad[i]);
        ck_assert_msg(!text_parse_duration(bad[i], &value), "%s", bad[i]);
    }
    ck_assert(!text_parse_bytes("16777216TiB", &value)); /* 2^64 */
    ck_assert(!text_parse_u64("18446744073709551616", &value));
    ck_assert(!text_parse_u64("12x", &value));
    ck_assert(!text_parse_u64("", &value));
    ck_assert_uint_eq(value, 77);
}

TEST(mistyped_word_finds_the_nearest_or_none)
{
    static const char *const words[] = {"heartbeat", "election_timeout", "ring", "entry", "map"};
    static const char *const meant[][2] = {
        {"heartbeet", "heartbeat"},
        {"hartbeat", "heartbeat"},
        {"heatrbeat", "heartbeat"},
        {"rnig", "ring"},
        {"rings", "ring"},
        {"entyr", "entry"},
        {"map", "map"},
        {"electiontimeout", "election_timeout"},
        {"journal", NULL},
        {"", NULL},
        {"rg", NULL},
    };
    for (size_t i = 0; i < sizeof meant / sizeof *meant; i++) {
        const char *nearest = text_nearest(meant[i][0], words, 5, false);
        if (meant[i][1] == NULL)
            ck_assert_msg(nearest == NULL, "%s", meant[i][0]);
        else
            ck_assert_str_eq(nearest, meant[i][1]);
    }
    ck_assert_pstr_eq(text_nearest("hea", words, 5, true), "heartbeat");
    ck_assert_ptr_null(text_nearest("hea", words, 5, false));
}

TEST(names_need_no_quotes_anywhere)
{
    static const char *const good[] = {"n1", "_", "9", "eu-west.rack_7"};
    static const char *const bad[] = {"", ".n1", "-n1", "n 1", "n\"1", "n\\1", "n=1", "n\n1", "n\xc3\xa4", "n\x7f"};
    char longest[65] = "";
    for (size_t i = 0; i < sizeof good / sizeof *good; i++) ck_assert_msg(text_is_name(good[i]), "%s", good[i]);
    for (size_t i = 0; i < sizeof bad / sizeof *bad; i++) ck_assert_msg(!text_is_name(bad[i]), "%s", bad[i]);
    memset(longest, 'n', 63);
    ck_assert(text_is_name(longest));
    longest[63] = 'n';
    ck_assert(!text_is_name(longest));
}

TEST(untrusted_bytes_become_a_printable_text_that_fits)
{
    char text[8];
    text_printable(text, sizeof text, " ~\0\n\x7f\xff", 6);
    ck_assert_str_eq(text, " ~????");
    text_printable(text, sizeof text, "12345678", 8);
    ck_assert_str_eq(text, "1234567");
    text_printable(text, sizeof text, text + 1, 3);
    ck_assert_str_eq(text, "234");
    text_printable(text, 1, "a", 1);
    ck_assert_str_eq(text, "");
}

TEST(appended_text_is_truncated_where_the_space_ends)
{
    static const char *const expected[] = {"0, ", "0, 1, ", "0, 1, 2", "0, 1, 2"};
    char text[8] = "";
    for (unsigned i = 0; i < 4; i++) {
        text_append(text, sizeof text, "%u, ", i);
        ck_assert_str_eq(text, expected[i]);
    }
}

TEST(duration_is_rounded_up_to_two_digits)
{
    static const uint64_t rows[][2] = {{0, 0},
                                       {1, 100},
                                       {10000, 10000},
                                       {10001, 11000},
                                       {99001, 100000},
                                       {250000000, 250000000},
                                       {250000001, 260000000},
                                       {HISTOGRAM_NS_MAX - 1, HISTOGRAM_NS_MAX},
                                       {UINT64_MAX, HISTOGRAM_NS_MAX}};
    static struct histogram durations;
    static struct histogram_seen seen;
    for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
        histogram_add(&durations, rows[i][0], 1);
        ck_assert_uint_eq(histogram_since(&durations, &seen).p50_ns, rows[i][1]);
    }
    ck_assert_uint_eq(histogram_up_to(&durations, 250000000), 6);
    ck_assert_uint_eq(histogram_up_to(&durations, UINT64_MAX), 9);
    ck_assert_double_eq_tol(durations.sum_s, 2000.5, 0.001);
}

TEST(quantile_is_interpolated_within_its_bucket)
{
    static struct histogram histogram;
    ck_assert_uint_eq(histogram_quantile(&histogram, 1, 2), 0);
    for (uint64_t us = 1; us <= 1250; us++) histogram_add(&histogram, us * 1000, 1);
    ck_assert_uint_eq(histogram_quantile(&histogram, 1, 2), 625000);
    ck_assert_uint_eq(histogram_quantile(&histogram, 9, 10), 1125000);
    ck_assert_uint_eq(histogram_quantile(&histogram, 1, 1), 1250000);
}

TEST(summary_has_the_quantiles_of_the_new_durations)
{
    static struct histogram durations;
    static struct histogram_seen seen;
    for (uint64_t ms = 1; ms <= 100; ms++) histogram_add(&durations, ms * 1000000, 3);
    struct histogram_summary first = histogram_since(&durations, &seen), second = histogram_since(&durations, &seen);
    ck_assert_uint_eq(first.count, 300);
    ck_assert_uint_eq(first.p50_ns, 50000000);
    ck_assert_uint_eq(first.p99_ns, 99000000);
    ck_assert_uint_eq(second.count + second.p50_ns + second.p99_ns, 0);
}

TEST(numbers_in_sentences_are_short)
{
#define expect_text(call, expected) ck_assert(strcmp((call).text, expected) == 0)
    expect_text(text_write_count(999), "999");
    expect_text(text_write_count(UINT64_MAX), "18,446,744,073,709,551,615");
    expect_text(text_about_bytes(0), "0 B");
    expect_text(text_about_bytes(1000), "1.0 KiB");
    expect_text(text_about_bytes(UINT64_MAX), "16 EiB");
    expect_text(text_about_duration(119999), "119 s");
    expect_text(text_about_duration(120000), "2 min");
    expect_text(text_about_duration(UINT64_C(9) * 86400000), "9 days");
}
