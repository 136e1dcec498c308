/* SPDX-License-Identifier: Apache-2.0 */
/* test_key_text.c - the keys of tables as text. */
#include "tests/support/unit.h"

#include "base/random.h"
#include "statemachine/records/key_text.h"

static struct buffer text;

static void text_open(void)
{
    buffer_open(&text, 1 << 16);
}

static void text_close(void)
{
    buffer_close(&text);
}

TEST_FIXTURE(text_open, text_close);

static struct slice slice_of_key(const struct lockstep_key *key)
{
    return slice_of_bytes(key->bytes, key->count);
}

static void expect_key(const char *typed, const char *shown)
{
    struct lockstep_key key;
    ck_assert_msg(key_text_read(slice_of(typed), &key), "%s", typed);

    buffer_clear(&text);
    key_text_write(slice_of_key(&key), &text);
    ck_assert_msg(slice_is(slice_of_buffer(&text), shown), "%.*s", SLICE_WHOLE(slice_of_buffer(&text)));
}

TEST(a_key_is_a_number_a_word_a_string_or_a_list)
{
    expect_key("7", "\\(7)");
    expect_key("007", "\\(\"007\")");
    expect_key("7 up", "\\(\"7 up\")");
    expect_key("\"7\"", "\\(\"7\")");
    expect_key("", "\\(\"\")");
    expect_key("[0, -9223372036854775808,18446744073709551615]", "\\(0,-9223372036854775808,18446744073709551615)");
    expect_key("[\"\\n\\/\\\"\\u0000\\u00e9\\ud83d\\ude00\\udcff\"]", "\\(\"\\u000a/\\\"\\u0000é😀\\udcff\")");
}

TEST(malformed_lists_are_rejected)
{
    static const char *const texts[] = {
        "[]",
        "[1,]",
        "[1] ",
        "[1.5]",
        "[-0]",
        "[a]",
        "[\"a]",
        "\"\\x41\"",
        "\"\\ud83d\"",
        "\"\\udc41\"",
        "\"\\u12\"",
        "\"\\",
        "\\(1]",
        "[18446744073709551616]",
        "[-9223372036854775809]",
    };
    struct lockstep_key key;
    for (size_t i = 0; i < sizeof texts / sizeof *texts; i++)
        ck_assert_msg(!key_text_read(slice_of(texts[i]), &key), "%s", texts[i]);

    char long_text[2 * LOCKSTEP_STATE_KEY_BYTES_MAX];
    memset(long_text, 'a', sizeof long_text);
    ck_assert(!key_text_read((struct slice){long_text, sizeof long_text}, &key));
    long_text[0] = long_text[sizeof long_text - 1] = '"';
    ck_assert(!key_text_read((struct slice){long_text, sizeof long_text}, &key));
}

TEST(an_id_is_a_tuple_only_if_it_is_no_printable_text)
{
    ck_assert(key_text_is_tuple(slice_of_bytes("sada", 5)));
    ck_assert(key_text_decodes(slice_of("new order")) && !key_text_is_tuple(slice_of("new order")));
    ck_assert(!key_text_read_tuple(slice_of("(1)"), &(struct lockstep_key){}));
}

TEST(a_binary_part_is_a_column_of_hexadecimal_digits)
{
    struct lockstep_key key;
    ck_assert(key_text_read(slice_of("[-7,\"é\",\"a\\udcff\",\"\\u0000\\u0001\",\"\\\\x\"]"), &key));

    buffer_clear(&text);
    for (struct slice rest = slice_of_key(&key); rest.size > 0;) key_text_write_column(&rest, &text);
    ck_assert(slice_is(slice_of_buffer(&text), "-7\"é\"\"\\\\x61ff\"\"\\\\x0001\"\"\\\\x5c78\""));
}

TEST(any_bytes_that_decode_are_read_back)
{
    static const char alphabet[] = "\0\0\0\1\1\2\3sssnm\"\\,)\x7f\xc2\x80\xc3\xa9\xed\xb3\xff";
    struct random random;
    random_seed(&random, unit_seed(1));

    for (uint64_t round = 0; round < unit_rounds(100000); round++) {
        char bytes[12];
        const struct slice id = {bytes, 1 + random_below(&random, sizeof bytes)};
        for (size_t i = 0; i < id.size; i++) bytes[i] = alphabet[random_below(&random, sizeof alphabet - 1)];
        if (!key_text_decodes(id)) continue;

        struct lockstep_key key;
        buffer_clear(&text);
        key_text_write(id, &text);
        ck_assert(text_is_utf8(buffer_bytes(&text), buffer_count(&text)));
        ck_assert(key_text_read(slice_of_buffer(&text), &key) && slice_equals(slice_of_key(&key), id));
    }
}
