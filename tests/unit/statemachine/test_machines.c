/* SPDX-License-Identifier: Apache-2.0 */
/* test_machines.c - the machines that are shipped, through nothing but their plugin. Arguments: counter.so, kv.so. */
#include "tests/support/direct.h"
#include "tests/support/load.h"
#include "tests/support/unit.h"

#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/random.h"

static struct plugin counter_plugin, kv_plugin;
static struct direct machine, other;

#define says(command, expected_code, expected_reply)                                                                   \
    do {                                                                                                               \
        ck_assert_int_eq(direct_say(&machine, command), expected_code);                                                \
        ck_assert_str_eq((const char *)machine.reply, expected_reply);                                                 \
    } while (0)

#define asked(query, expected_code, expected_reply)                                                                    \
    do {                                                                                                               \
        ck_assert_int_eq(direct_ask(&machine, query), expected_code);                                                  \
        ck_assert_str_eq((const char *)machine.reply, expected_reply);                                                 \
    } while (0)

static bool hashes_equal(struct lockstep_hash a, struct lockstep_hash b)
{
    return a.low == b.low && a.high == b.high;
}

/* --- counter --- */

TEST(counter_adds_and_tells)
{
    direct_open(&machine, &counter_plugin.machine);
    says("get", 0, "0");
    says("add 5", 0, "5");
    says("add -7\n", 0, "-2");
    asked("get", 0, "-2");
    asked("get\n", 0, "-2");
    direct_close(&machine);
}

TEST(counter_rejects_what_leaves_64_bits_and_stays_as_it_was)
{
    direct_open(&machine, &counter_plugin.machine);
    says("add 9223372036854775807", 0, "9223372036854775807");
    says("add 1", 6, "out of range");
    says("add 9223372036854775808", 6, "out of range");
    says("get", 0, "9223372036854775807");
    says("add -9223372036854775808", 0, "-1");
    says("add -9223372036854775807", 0, "-9223372036854775808");
    says("add -1", 6, "out of range");
    says("add -99999999999999999999999999999999", 6, "out of range");
    says("get", 0, "-9223372036854775808");
    direct_close(&machine);
}

TEST(counter_rejects_what_is_no_number_or_no_command)
{
    direct_open(&machine, &counter_plugin.machine);
    says("add", 4, "syntax: add N | get");
    says("", 4, "syntax: add N | get");
    says("get 1", 4, "syntax: add N | get");
    says("add ", 2, "not a number");
    says("add -", 2, "not a number");
    says("add 1x", 2, "not a number");
    says("add 99999999999999999999x", 2, "not a number");
    says("add  1", 2, "not a number");
    asked("add 1", 4, "syntax: get");
    says("get", 0, "0");
    direct_close(&machine);
}

TEST(counter_hash_follows_the_value)
{
    direct_open(&machine, &counter_plugin.machine);
    struct lockstep_hash zero = direct_hash(&machine);
    direct_say(&machine, "add 3");
    ck_assert(!hashes_equal(zero, direct_hash(&machine)));
    direct_say(&machine, "add -3");
    ck_assert(hashes_equal(zero, direct_hash(&machine)));
    direct_close(&machine);
}

/* --- kv: text --- */

TEST(kv_does_what_its_words_say)
{
    direct_open(&machine, &kv_plugin.machine);
    says("get a", 1, "no such key");
    says("put a 1", 0, "");
    says("get a", 0, "1");
    asked("get a", 0, "1");
    says("del a", 0, "");
    says("del a", 1, "no such key");
    says("cas a 1 2", 1, "no such key");
    says("put a 1", 0, "");
    says("cas a 2 3", 3, "compare failed");
    says("cas a 11 3", 3, "compare failed");
    says("cas a 1 3", 0, "");
    says("get a", 0, "3");
    says("incr a 4", 0, "7");
    says("incr a -10", 0, "-3");
    says("incr new 1", 0, "1");
    says("append log one", 0, "3");
    says("append log , two", 0, "8");
    says("get log", 0, "one, two");
    says("incr log 1", 2, "not a number");
    says("create once first", 0, "");
    says("create once second", 7, "the key exists");
    says("get once", 0, "first");
    direct_close(&machine);
}

TEST(kv_value_is_the_rest_of_the_line)
{
    direct_open(&machine, &kv_plugin.machine);
    says("put k a b  c ", 0, "");
    says("get k", 0, "a b  c ");
    says("put k  two spaces", 0, "");
    says("get k", 0, " two spaces");
    says("put k it says \"hello\"\n", 0, "");
    says("get k", 0, "it says \"hello\"");
    says("put k two\n\n", 0, "");
    says("get k", 0, "two\n");
    says("put k ", 0, "");
    says("get k", 0, "");
    says("  put   spaced v", 0, "");
    says("get   spaced  ", 0, "v");
    direct_close(&machine);
}

TEST(kv_quotes_hold_spaces_and_escapes)
{
    direct_open(&machine, &kv_plugin.machine);
    says("put \"a key\" \"a\\tvalue\\n\\\"\\\\\\x41\\x7a\"", 0, "");
    says("get \"a key\"", 0, "a\tvalue\n\"\\Az");
    says("cas \"a key\" \"a\\tvalue\\n\\\"\\\\Az\" \"new one\"", 0, "");
    says("get \"a key\"", 0, "new one");
    says("put e \"\"", 0, "");
    says("get e", 0, "");
    says("cas e \"\" x", 0, "");
    says("get e", 0, "x");
    says("put a\"b 1", 0, ""); /* a quote inside a bare word is a character like others */
    says("get \"a\\\"b\"", 0, "1");
    direct_apply(&machine, "put \"z\\x00\" \"\\x00\\xff\"", strlen("put \"z\\x00\" \"\\x00\\xff\""));
    direct_apply(&machine, "get z\0", 6);
    ck_assert_uint_eq(machine.reply_bytes, 2);
    ck_assert_mem_eq(machine.reply, "\0\xff", 2);
    direct_close(&machine);
}

TEST(kv_rejects_bad_syntax_and_changes_nothing)
{
    direct_open(&machine, &kv_plugin.machine);
    direct_say(&machine, "put k v");
    struct lockstep_hash before = direct_hash(&machine);
    static const char *const bad[] = {
        "",           "\n",        "   ",           "put",           "put k",          "put \"\" v",  "put \"k v",
        "put \"k\"v", "put k \"v", "put k \"v\" w", "put k \"\\q\"", "put k \"\\x4\"", "put k \"\\",  "get",
        "get k k",    "del",       "del k k",       "cas k",         "cas k v",        "cas k v w x", "incr k",
        "incr k 1 1", "append k",  "PUT k v",       "pu k v",        "\"put\" k v",    "putk v",      "get \"k\"x",
        "create k",   "count k k", "list", /* only a query */
    };
    for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
        ck_assert_msg(direct_say(&machine, bad[i]) == 4, "%s: code %d", bad[i], machine.code);
        ck_assert_msg(strncmp((const char *)machine.reply, "syntax: ", 8) == 0, "%s", bad[i]);
    }
    static const char *const bad_queries[] = {
        "",
        "get",
        "put k v",
        "del k",
        "get k k",
        "incr k 1",
        "create n v",
        "list k k",
        "list k after",
        "list k after \"\"",
        "list k limit",
        "list \"k",
        "list k after \"a\" after \"a\" after \"a\" after \"a\"", /* each quoted word takes memory */
    };
    for (size_t i = 0; i < sizeof bad_queries / sizeof bad_queries[0]; i++)
        ck_assert_msg(direct_ask(&machine, bad_queries[i]) == 4, "%s", bad_queries[i]);
    ck_assert_int_eq(direct_ask(&machine, "get absent"), 1);
    ck_assert(hashes_equal(before, direct_hash(&machine)));
    says("get k", 0, "v");
    direct_close(&machine);
}

TEST(kv_numbers_have_64_bits_and_nothing_else)
{
    direct_open(&machine, &kv_plugin.machine);
    says("incr n 9223372036854775807", 0, "9223372036854775807");
    says("incr n 1", 6, "out of range");
    says("incr n 0", 0, "9223372036854775807");
    says("put n -9223372036854775808", 0, "");
    says("incr n -1", 6, "out of range");
    says("incr n 0", 0, "-9223372036854775808");
    says("incr n 9223372036854775808", 6, "out of range");
    says("incr n -9223372036854775809", 6, "out of range");
    says("incr n 1x", 2, "not a number");
    says("incr n +1", 2, "not a number");
    says("incr n \"\"", 2, "not a number");
    says("put n 1 ", 0, "");
    says("incr n 1", 2, "not a number");
    says("put n 99999999999999999999", 0, "");
    says("incr n 1", 6, "out of range");
    direct_close(&machine);
}

/* `prefix` and then `count` times c, as a command. Returns the code. */
static int32_t say_long(const char *prefix, size_t count, char c, const char *suffix)
{
    size_t before = strlen(prefix), after = strlen(suffix);
    char *text = malloc(before + count + after);
    memcpy(text, prefix, before);
    memset(text + before, c, count);
    memcpy(text + before + count, suffix, after);
    direct_apply(&machine, text, before + count + after);
    free(text);
    return machine.code;
}

enum { VALUE_MAX = 1 << 20, KEY_MAX = 1024 };

TEST(kv_bounds_keys_and_values)
{
    direct_open(&machine, &kv_plugin.machine);
    ck_assert_int_eq(say_long("put ", KEY_MAX, 'k', " v"), 0);
    ck_assert_int_eq(say_long("put ", KEY_MAX + 1, 'k', " v"), 5);
    ck_assert_int_eq(say_long("get \"", KEY_MAX + 1, 'k', "\""), 5);
    ck_assert_int_eq(say_long("get \"", KEY_MAX, 'k', "\""), 0);
    ck_assert_int_eq(say_long("put v ", 65, '0', ""), 0);
    ck_assert_int_eq(direct_say(&machine, "incr v 1"), 2);
    ck_assert_int_eq(say_long("put v ", VALUE_MAX, 'x', ""), 0);
    ck_assert_int_eq(direct_say(&machine, "get v"), 0);
    ck_assert_uint_eq(machine.reply_bytes, VALUE_MAX);
    ck_assert_int_eq(direct_say(&machine, "append v y"), 5);
    ck_assert_int_eq(say_long("put v ", VALUE_MAX + 1, 'x', ""), 5);
    ck_assert_int_eq(say_long("put v \"", VALUE_MAX + 1, 'x', "\""), 5);
    ck_assert_int_eq(say_long("put v \"", VALUE_MAX, 'x', "\""), 0);
    ck_assert_int_eq(say_long("cas v a ", VALUE_MAX + 1, 'x', ""), 5);
    ck_assert_int_eq(say_long("\"", 3 * VALUE_MAX, 'x', "\" k v"), 4); /* a verb is not unquoted */
    ck_assert_int_eq(say_long("", 3 * VALUE_MAX, 'x', ""), 4);
    ck_assert_int_eq(direct_say(&machine, "get v"), 0);
    ck_assert_uint_eq(machine.reply_bytes, VALUE_MAX);
    direct_close(&machine);
}

TEST(kv_unquotes_a_key_and_two_values_of_full_length_at_once)
{
    direct_open(&machine, &kv_plugin.machine);
    size_t capacity = KEY_MAX + 2 * (size_t)VALUE_MAX + 64;
    char *text = malloc(capacity);
    size_t at = 0;
    memcpy(text, "put \"", 5), at = 5;
    memset(text + at, 'k', KEY_MAX), at += KEY_MAX;
    memcpy(text + at, "\" \"", 3), at += 3;
    memset(text + at, 'o', VALUE_MAX), at += VALUE_MAX;
    text[at++] = '"';
    direct_apply(&machine, text, at);
    ck_assert_int_eq(machine.code, 0);
    memcpy(text, "cas", 3);
    memcpy(text + at, " \"", 2), at += 2;
    memset(text + at, 'n', VALUE_MAX), at += VALUE_MAX;
    text[at++] = '"';
    direct_apply(&machine, text, at);
    ck_assert_int_eq(machine.code, 0);
    free(text);
    ck_assert_int_eq(say_long("get ", KEY_MAX, 'k', ""), 0);
    ck_assert_uint_eq(machine.reply_bytes, VALUE_MAX);
    ck_assert_int_eq(machine.reply[0], 'n');
    ck_assert_int_eq(machine.reply[VALUE_MAX - 1], 'n');
    direct_close(&machine);
}

/* --- kv: events, list and count --- */

static char events[256];

static void note_event(struct lockstep_replies *replies, const void *name, size_t name_bytes, const void *bytes,
                       size_t count)
{
    (void)replies;
    size_t used = strlen(events);
    snprintf(events + used, sizeof events - used, "%.*s: %.*s\n", (int)name_bytes, (const char *)name, (int)count,
             (const char *)bytes);
}

TEST(kv_emits_an_event_for_each_change)
{
    static const char *const commands[] = {"put a 1",   "create a 2", "create b 2", "cas a 0 3",
                                           "cas a 1 3", "incr a 4",   "append b x", "incr b 1",
                                           "get a",     "count",      "del a",      "del a"};
    direct_open(&machine, &kv_plugin.machine);
    machine.replies.event = note_event;
    for (size_t i = 0; i < sizeof commands / sizeof commands[0]; i++) direct_say(&machine, commands[i]);
    ck_assert_str_eq(events, "a: put 1\nb: put 2\na: put 3\na: put 7\nb: append x\na: del\n");
    direct_close(&machine);
}

TEST(kv_lists_and_counts_by_prefix)
{
    direct_open(&machine, &kv_plugin.machine);
    asked("list", 0, "");
    asked("count", 0, "0");
    static const char *const commands[] = {"put b/2 two words", "put b/1 1", "put b/3 ",
                                           "put a 0",           "put b0 4",  "put ... 5"};
    for (size_t i = 0; i < sizeof commands / sizeof commands[0]; i++) says(commands[i], 0, "");
    asked("list", 0, "\"...\"\na\nb/1\nb/2\nb/3\nb0");
    asked("list b/ values", 0, "b/1 1\nb/2 \"two words\"\nb/3 \"\"");
    asked("list b/ limit 3", 0, "b/1\nb/2\nb/3");
    asked("list b/ values limit 1 after a", 0, "b/1 1\n... 2 more: list b/ after b/1 limit 1 values");
    asked("list \"\" after b/11", 0, "b/2\nb/3\nb0");
    asked("list b/ after b/3", 0, "");
    asked("list b limit 0", 6, "out of range");
    asked("list b limit 10001", 6, "out of range");
    asked("list b limit many", 2, "not a number");
    asked("count", 0, "6");
    says("count b/", 0, "3");
    asked("count c", 0, "0");
    asked("list after b/3", 0, "b0");
    asked("list values after b/3", 0, "b0 4");
    asked("list  limit 1 after a", 0, "b/1\n... 3 more: list \"\" after b/1 limit 1");
    says("put values1 1", 0, "");
    says("put values2 2", 0, "");
    asked("list \"values\" limit 1", 0, "values1\n... 1 more: list \"values\" after values1 limit 1");
    direct_close(&machine);
}

/* Follow the pages from this query on, and give each line to `other`, after "create ". So each key must come once, and all
 * quoting must read back. Returns the number of pages. */
static unsigned copy_pages(const char *first_query)
{
    static char query[16384], command[LOCKSTEP_REPLY_BYTES_MAX + 16];
    snprintf(query, sizeof query, "%s", first_query);
    unsigned pages = 0;
    for (; query[0] != 0; pages++) {
        ck_assert_int_eq(direct_ask(&machine, query), 0);
        query[0] = 0;
        for (char *rest, *line = strtok_r((char *)machine.reply, "\n", &rest); line != NULL;
             line = strtok_r(NULL, "\n", &rest)) {
            ck_assert_str_eq(query, ""); /* only the last line has a query */
            if (sscanf(line, "... %*u more: %16383[^\n]", query) == 1) continue;
            snprintf(command, sizeof command, "create %s", line);
            ck_assert_int_eq(direct_say(&other, command), 0);
        }
    }
    return pages;
}

static const struct {
    unsigned keys, value_bytes;
    const char *query;
    unsigned pages;
} pagings[] = {
    {256, 0, "list \"\" values limit 1", 256},
    {2001, 0, "list \"\" values", 3},
    {2001, 0, "list \"\" limit 10000 values", 1},
    {7, 300000, "list \"\" values", 3},
};

TEST_LOOP(kv_pages_lead_through_every_key_once_with_any_bytes, 0, sizeof pagings / sizeof *pagings)
{
    char text[64];
    direct_open(&machine, &kv_plugin.machine);
    direct_open(&other, &kv_plugin.machine);
    for (unsigned i = 0; i < pagings[_i].keys; i++) {
        snprintf(text, sizeof text, "put \"\\x%02x%.0u\" \"\\x%02x", i % 256, i / 256, i % 256);
        ck_assert_int_eq(say_long(text, pagings[_i].value_bytes, 'x', i % 3 == 0 ? "\\\\\"" : "\""), 0);
    }
    ck_assert_uint_eq(copy_pages(pagings[_i].query), pagings[_i].pages);
    ck_assert(hashes_equal(direct_hash(&machine), direct_hash(&other)));
    direct_close(&other);
    direct_close(&machine);
}

TEST(kv_lists_a_value_that_fits_on_no_page_by_its_key_alone)
{
    direct_open(&machine, &kv_plugin.machine);
    says("put a 1", 0, "");
    ck_assert_int_eq(say_long("put b ", VALUE_MAX, 'x', ""), 0);
    ck_assert_int_eq(say_long("put c ", VALUE_MAX / 4, '\1', ""), 0); /* too long when it is quoted */
    asked("list \"\" values", 0, "a 1\n... 2 more: list \"\" after a values");
    asked("list \"\" after a values", 0, "b\n... 1 more: list \"\" after b values");
    asked("list \"\" after b values", 0, "c");
    direct_close(&machine);
}

TEST(kv_has_space_for_the_longest_last_line_after_a_full_page)
{
    char value[16];
    direct_open(&machine, &kv_plugin.machine);
    for (int i = 0; i < 300; i++) {
        snprintf(value, sizeof value, "%03d v", i);
        ck_assert_int_eq(say_long("put ", 1021, '\1', value), 0);
    }
    char query[1100] = "list ";
    strcpy((char *)memset(query + 5, '\1', 1021) + 1021, " limit 10000 values");
    ck_assert_int_eq(direct_ask(&machine, query), 0);
    ck_assert_uint_gt(machine.reply_bytes, 1000000);
    ck_assert_ptr_nonnull(strstr((const char *)machine.reply, " more: list "));
    direct_close(&machine);
}

/* --- kv: state --- */

TEST(kv_hash_is_the_same_in_every_build) /* replicas may be built by other compilers */
{
    direct_open(&machine, &kv_plugin.machine);
    direct_say(&machine, "put alpha 1");
    direct_say(&machine, "put \"a key\" a value that is longer than sixteen bytes");
    direct_say(&machine, "incr n 41");
    ck_assert_uint_eq(direct_hash(&machine).low, UINT64_C(0xdc6d4fb4b1a5a551));
    ck_assert_uint_eq(direct_hash(&machine).high, UINT64_C(0x56c997c32a280f19));
    direct_close(&machine);
}

/* --- snapshots --- */

/* Check that every truncated snapshot is refused, and that a flipped byte is refused or gives a different hash. */
static void check_corruption(const struct plugin *plugin, const uint8_t *bytes, size_t count, struct lockstep_hash hash)
{
    uint8_t *corrupt = malloc(count + 1);
    ck_assert_ptr_nonnull(corrupt);
    for (size_t length = 0; length < count; length++) {
        direct_open(&other, &plugin->machine);
        ck_assert_int_lt(direct_restore(&other, bytes, length, 7), 0);
        direct_close(&other);
    }
    for (size_t at = 0; at < count; at++) {
        memcpy(corrupt, bytes, count);
        corrupt[at] ^= (uint8_t)(1 + at % 255);
        direct_open(&other, &plugin->machine);
        if (direct_restore(&other, corrupt, count, 4096) == 0) ck_assert(!hashes_equal(direct_hash(&other), hash));
        direct_close(&other);
    }
    memcpy(corrupt, bytes, count);
    corrupt[count] = 0;
    direct_open(&other, &plugin->machine);
    ck_assert_int_lt(direct_restore(&other, corrupt, count + 1, 4096), 0); /* a trailing byte */
    direct_close(&other);
    free(corrupt);
}

TEST(counter_comes_back_from_its_snapshot)
{
    size_t count = 0;
    direct_open(&machine, &counter_plugin.machine);
    says("add -1234567890123", 0, "-1234567890123");
    uint8_t *bytes = direct_snapshot(&machine, &count);
    direct_open(&other, &counter_plugin.machine);
    ck_assert_int_eq(direct_restore(&other, bytes, count, 3), 0);
    ck_assert(hashes_equal(direct_hash(&other), direct_hash(&machine)));
    direct_close(&other);
    check_corruption(&counter_plugin, bytes, count, direct_hash(&machine));
    free(bytes);
    direct_close(&machine);
}

/* A frozen state that a separate thread writes out. */
struct outgoing {
    struct lockstep_writer interface; /* must be the first member */
    void *frozen;
    uint8_t *bytes;
    size_t count, capacity;
    int rc;
};

static int outgoing_take(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    struct outgoing *to = (struct outgoing *)(void *)writer;
    if (to->count + count > to->capacity) {
        to->capacity = 2 * (to->count + count);
        to->bytes = realloc(to->bytes, to->capacity);
    }
    memcpy(to->bytes + to->count, bytes, count);
    to->count += count;
    return 0;
}

static void *outgoing_run(void *context)
{
    struct outgoing *to = context;
    to->rc = direct_write(&machine, to->frozen, &to->interface);
    return NULL;
}

static void change_anything(struct random *random, unsigned keys)
{
    static char text[1 << 17], value[1 << 16];
    unsigned key = (unsigned)random_below(random, keys);
    size_t bytes = random_chance(random, 1, 500) ? 65530 : random_below(random, 120);
    memset(value, 'a' + (int)random_below(random, 26), bytes);
    value[bytes] = 0;
    switch (random_below(random, 4)) {
    case 0: snprintf(text, sizeof text, "del key%u", key); break;
    case 1: snprintf(text, sizeof text, "append key%u x%.100s", key, value); break;
    default: snprintf(text, sizeof text, "put key%u x%s", key, value);
    }
    direct_say(&machine, text);
}

TEST(kv_state_that_is_frozen_stays_while_another_thread_writes_it_and_everything_changes)
{
    struct random random;
    random_seed(&random, unit_seed(0xf7023));
    direct_open(&machine, &kv_plugin.machine);
    unsigned keys = 100;
    for (uint64_t round = 0; round < 7; round++, keys = keys * 2) {
        size_t expected_count = 0;
        uint8_t *expected = direct_snapshot(&machine, &expected_count);
        struct outgoing to = {.interface = {.size = sizeof to.interface, .write = outgoing_take}};
        to.frozen = direct_freeze(&machine);
        unsigned before = round % 2 ? keys : 0; /* some changes surely come before the first byte is written */
        for (unsigned i = 0; i < before; i++) change_anything(&random, keys);
        pthread_t thread;
        ck_assert_int_eq(pthread_create(&thread, NULL, outgoing_run, &to), 0);
        for (unsigned i = 0; i < 2 * keys; i++) change_anything(&random, keys);
        ck_assert_int_eq(pthread_join(thread, NULL), 0);
        ck_assert_int_eq(to.rc, 0);
        ck_assert_uint_eq(to.count, expected_count);
        ck_assert_mem_eq(to.bytes, expected, expected_count);
        if (round % 3 == 2) /* changes made during the freeze must leave a valid state */
            for (unsigned i = 0; i < keys; i++) change_anything(&random, keys);
        direct_thaw(&machine, to.frozen);
        free(to.bytes);
        free(expected);
        for (unsigned i = 0; i < keys; i++) change_anything(&random, keys); /* reuses the snapshot's memory */
        expected = direct_snapshot(&machine, &expected_count);
        direct_open(&other, &kv_plugin.machine);
        ck_assert_int_eq(direct_restore(&other, expected, expected_count, 4096), 0);
        ck_assert(hashes_equal(direct_hash(&other), direct_hash(&machine)));
        direct_close(&other);
        free(expected);
    }
    direct_close(&machine);
}

int main(int argc, char **argv)
{
    char why[1024];
    if (argc != 3) return 2;
    if (load_plugin(argv[1], "counter", &counter_plugin, why, sizeof why) != 0 ||
        load_plugin(argv[2], "kv", &kv_plugin, why, sizeof why) != 0) {
        fprintf(stderr, "%s\n", why);
        return 2;
    }
    return unit_run();
}
