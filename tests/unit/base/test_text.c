/* SPDX-License-Identifier: Apache-2.0 */
/* test_text.c - tests encodings, truncation, quoting for a shell, and the reader of lines. */
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/text.h"
#include "base/text_reader.h"
#include "tests/support/unit.h"

#define MARK           "\xef\xbb\xbf"
#define BYTES(literal) ((struct slice){literal, sizeof(literal) - 1})

TEST(every_code_point_is_read_as_written_unless_it_is_a_surrogate)
{
    for (uint32_t code = 0; code <= 0x110000; code += code < 0x10000 ? 1 : 0x40) {
        char text[TEXT_UTF8_BYTES_MAX];
        const size_t bytes = text_utf8_write(text, code);
        const bool is_valid = code < 0xd800 || (code > 0xdfff && code <= 0x10ffff);

        ck_assert_uint_eq(text_utf8_bytes((const uint8_t *)text, bytes), is_valid ? bytes : 0);
        if (bytes > 1) ck_assert(!text_is_utf8((const uint8_t *)text, bytes - 1));
    }
}

TEST(overlong_forms_are_not_utf8)
{
    static const char *const forms[] = {"\xc1\xbf", "\xe0\x9f\xbf", "\xf0\x8f\xbf\xbf"};
    for (size_t i = 0; i < 3; i++) ck_assert(!text_is_utf8((const uint8_t *)forms[i], strlen(forms[i])));
}

TEST(a_text_is_truncated_between_characters)
{
    static const char text[] = "aé残😀";
    static const size_t kept[] = {0, 1, 1, 3, 3, 3, 6, 6, 6, 6, 10};

    for (size_t bytes_max = 0; bytes_max < sizeof text; bytes_max++) {
        char to[sizeof text];
        text_format(to, bytes_max + 1, "%s", text);
        ck_assert_uint_eq(strlen(to), kept[bytes_max]);
        ck_assert_uint_eq(text_utf8_truncate(text, strlen(text), bytes_max), kept[bytes_max]);
    }
}

TEST(a_word_is_quoted_only_if_a_shell_would_change_it)
{
    unit_assert_text(text_shell_word("/var/lib/n-1.toml").text, "/var/lib/n-1.toml");
    unit_assert_text(text_shell_word("").text, "''");
    unit_assert_text(text_shell_word("~/$a b").text, "'~/$a b'");
    unit_assert_text(text_shell_word("Bob's").text, "'Bob'\\''s'");
}

/* --- the reader --- */

static struct text_reader reader;
static struct buffer input_read;

/* Read a file with this content into `input_read`. */
static bool input_read_all(struct slice content, bool is_binary, size_t bytes_max)
{
    const int fd = memfd_create("input", 0);
    ck_assert_int_eq(pwrite(fd, content.data, content.size, 0), (ssize_t)content.size);
    buffer_close(&input_read);
    buffer_open(&input_read, bytes_max);

    text_reader_open(&reader, fd, is_binary);
    const bool is_read = text_reader_read_all(&reader, &input_read);
    text_reader_close(&reader);
    close(fd);
    return is_read;
}

TEST(marks_and_line_ends_do_not_change_a_text)
{
    static const char *const forms[] = {"\n \na\t1\n\né\n\t\n", "a\t1\n\né", "a\t1\r\n\r\né\r\n",
                                        MARK "a\t1\n\n" MARK "é\r"};

    for (size_t i = 0; i < sizeof forms / sizeof forms[0]; i++) {
        ck_assert(input_read_all(slice_of(forms[i]), false, 100));
        ck_assert(slice_is(slice_of_buffer(&input_read), "a\t1\n\né"));
    }
}

TEST(the_first_line_that_is_not_text_is_named)
{
    const struct {
        struct slice content;
        const char *why;
    } cases[] = {
        {BYTES("a\ncaf\xe9\n\xff"), "line 2 is not UTF-8"},   {BYTES("\xff\xfex\0\n\0"), "line 1 is in UTF-16"},
        {BYTES("x\0y\0\n\0"), "line 1 is in UTF-16"},         {BYTES("\n\nab\0\n"), "line 3 has a NUL byte"},
        {BYTES("a\rb\r"), "line 1 has a stray carriage ret"},
    };

    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        ck_assert(!input_read_all(cases[i].content, false, 100));
        ck_assert_int_eq(reader.status, TEXT_READER_NOT_TEXT);
        ck_assert_ptr_eq(strstr(reader.why, cases[i].why), reader.why);
    }
}

TEST(binary_input_is_not_changed)
{
    ck_assert(input_read_all(BYTES(MARK "\xff\0\r\n"), true, 100));
    ck_assert(slice_equals(slice_of_buffer(&input_read), BYTES(MARK "\xff\0\r\n")));
}

TEST(a_line_and_the_whole_input_have_limits)
{
    static char line[TEXT_READER_BYTES_MAX + 1];
    memset(line, 'x', sizeof line);

    ck_assert(input_read_all((struct slice){line, sizeof line - 1}, false, 2 * sizeof line));
    ck_assert(!input_read_all((struct slice){line, sizeof line}, false, 2 * sizeof line));
    ck_assert_ptr_nonnull(strstr(reader.why, "line 1 is longer than"));

    ck_assert(input_read_all(slice_of("a\nb\n"), false, 3));
    ck_assert(!input_read_all(slice_of("a\nbc\n"), false, 3));
    ck_assert_int_eq(reader.status, TEXT_READER_TOO_LONG);
}

TEST(a_read_error_does_not_end_an_unfinished_line)
{
    int ends[2];
    ck_assert_int_eq(socketpair(AF_UNIX, SOCK_STREAM, 0, ends), 0);
    ck_assert_int_eq(write(ends[1], "1999\n19", 7), 7);
    text_reader_open(&reader, ends[0], false);
    ck_assert_str_eq(text_reader_next(&reader), "1999");

    /* Closing a socket that has unread bytes resets the connection. */
    ck_assert_int_eq(write(ends[0], "x", 1), 1);
    close(ends[1]);
    ck_assert_ptr_null(text_reader_next(&reader));
    ck_assert_str_eq(reader.why, "line 2 cannot be read: Connection reset by peer");

    text_reader_close(&reader);
    close(ends[0]);
}
