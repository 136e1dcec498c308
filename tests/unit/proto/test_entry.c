/* SPDX-License-Identifier: Apache-2.0 */
/* test_entry.c - tests the entry format: entries are read back as written, and corrupt entries are refused. */
#include <string.h>

#include "base/crc32c.h"
#include "lockstep/errors.h"
#include "proto/log/entry.h"
#include "tests/support/entries.h"
#include "tests/support/unit.h"

static uint8_t entry[4096];
static struct entry_header header;
static struct entry_base base;

static void make(uint32_t commands, uint32_t payload_bytes)
{
    base = (struct entry_base){.index = 6, .term = 2, .crc = 77, .next_position = 41, .time_ns = 1000};
    struct entry_base after = base;
    entries_make(entry, &after, 3, commands, payload_bytes, 5, &header);
}

static int check(void)
{
    struct entry_header read;
    int rc = entry_header_read(entry, sizeof entry, &read);
    return rc != 0 ? rc : entry_body_check(entry, &read);
}

/* Recomputes the checksums after a test changed the header, so that only the changed field is wrong. */
static void reseal(void)
{
    entry_seal(entry, &header);
}

TEST(header_bytes_are_where_the_format_says)
{
    make(2, 5);
    uint32_t magic, bytes, count, previous_crc;
    uint64_t index, term, first_position;
    memcpy(&magic, entry, 4);
    memcpy(&bytes, entry + 12, 4);
    memcpy(&count, entry + 20, 4);
    memcpy(&index, entry + 24, 8);
    memcpy(&term, entry + 32, 8);
    memcpy(&first_position, entry + 48, 8);
    memcpy(&previous_crc, entry + 60, 4);
    ck_assert_mem_eq(entry, "LSLK", 4);
    ck_assert_uint_eq(bytes, 64 + 2 * 40);
    ck_assert_uint_eq(count, 2);
    ck_assert_uint_eq(index, 7);
    ck_assert_uint_eq(term, 3);
    ck_assert_uint_eq(first_position, 41);
    ck_assert_uint_eq(previous_crc, 77);
}

TEST(commands_are_walked_in_order_with_their_positions)
{
    make(3, 13);
    ck_assert_int_eq(check(), 0);
    struct entry_cursor cursor = entry_cursor(entry, &header);
    struct command_view view;
    for (log_position position = 41; position < 44; position++) {
        ck_assert(entry_cursor_next(&cursor, &view));
        ck_assert_uint_eq(view.position, position);
        ck_assert_uint_eq(view.header.bytes, 13);
        ck_assert_uint_eq(view.header.seq, 5);
    }
    ck_assert(!entry_cursor_next(&cursor, &view));
}

TEST(entry_is_read_at_an_odd_address)
{
    make(3, 13);
    static uint8_t odd[4097];
    memcpy(odd + 1, entry, header.bytes);
    struct entry_header read;
    ck_assert_int_eq(entry_header_read(odd + 1, header.bytes, &read), 0);
    ck_assert_int_eq(entry_body_check(odd + 1, &read), 0);
    struct entry_cursor cursor = entry_cursor(odd + 1, &read);
    struct command_view view;
    uint32_t count = 0;
    while (entry_cursor_next(&cursor, &view)) count++;
    ck_assert_uint_eq(count, 3);
}

TEST(empty_entry_is_good_and_has_no_commands)
{
    make(0, 0);
    ck_assert_uint_eq(header.bytes, ENTRY_HEADER_BYTES);
    ck_assert_int_eq(check(), 0);
    struct entry_cursor cursor = entry_cursor(entry, &header);
    struct command_view view;
    ck_assert(!entry_cursor_next(&cursor, &view));
}

TEST(every_flipped_bit_is_found)
{
    make(2, 21);
    for (uint32_t bit = 0; bit < header.bytes * 8; bit++) {
        entry[bit / 8] ^= (uint8_t)(1u << bit % 8);
        ck_assert_int_eq(check(), LOCKSTEP_ECORRUPT);
        entry[bit / 8] ^= (uint8_t)(1u << bit % 8);
    }
    ck_assert_int_eq(check(), 0);
}

TEST(header_that_is_truncated_is_not_looked_at)
{
    make(1, 8);
    struct entry_header read;
    ck_assert_int_eq(entry_header_read(entry, ENTRY_HEADER_BYTES - 1, &read), LOCKSTEP_EINVAL);
}

TEST(newer_version_is_told_from_corruption)
{
    make(1, 8);
    header.version = ENTRY_VERSION + 1;
    memcpy(entry, &header, sizeof header);
    uint32_t crc = crc32c(entry + 8, ENTRY_HEADER_BYTES - 8);
    memcpy(entry + 4, &crc, 4);
    ck_assert_int_eq(check(), LOCKSTEP_EVERSION);
}

TEST(hostile_lengths_are_refused)
{
    static const uint32_t lengths[] = {0, 63, 65, 72 + 1, ENTRY_BYTES_MAX + 8, UINT32_MAX};
    for (size_t i = 0; i < sizeof lengths / sizeof lengths[0]; i++) {
        make(1, 8);
        memcpy(entry + 12, &lengths[i], 4);
        uint32_t crc = crc32c(entry + 8, ENTRY_HEADER_BYTES - 8);
        memcpy(entry + 4, &crc, 4);
        ck_assert_int_eq(check(), LOCKSTEP_ECORRUPT);
    }
}

TEST(commands_must_fill_the_body_exactly)
{
    make(2, 8);
    header.count = 1; /* a command is left over */
    reseal();
    ck_assert_int_eq(check(), LOCKSTEP_ECORRUPT);
    header.count = 3; /* a command is missing */
    reseal();
    ck_assert_int_eq(check(), LOCKSTEP_ECORRUPT);
    header.count = UINT32_MAX; /* T53: a corrupt header's huge count */
    reseal();
    ck_assert_int_eq(check(), LOCKSTEP_ECORRUPT);
}

TEST(command_longer_than_the_body_is_refused)
{
    static const uint32_t lengths[] = {9, 41, 4096, UINT32_MAX - 7, UINT32_MAX};
    for (size_t i = 0; i < sizeof lengths / sizeof lengths[0]; i++) {
        make(1, 8);
        memcpy(entry + ENTRY_HEADER_BYTES, &lengths[i], 4);
        reseal();
        ck_assert_int_eq(check(), LOCKSTEP_ECORRUPT);
    }
}

TEST(padding_that_is_not_zero_is_refused)
{
    make(1, 5);
    entry[header.bytes - 1] = 1;
    reseal();
    ck_assert_int_eq(check(), LOCKSTEP_ECORRUPT);
}

TEST(name_must_be_printable_and_end_within_its_command)
{
    static const char *const names[] = {"ops", "opsx", "o\ns", "o\0s"};
    make(1, 9);
    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        command_write(entry + ENTRY_HEADER_BYTES, &(struct command_header){.bytes = 5, .client_bytes = 4}, "put a",
                      names[i]);
        reseal();
        ck_assert_int_eq(check(), i == 0 ? 0 : LOCKSTEP_ECORRUPT);
    }
}

TEST(shared_key_follows_the_name_and_needs_version_700)
{
    struct command_header command = {.bytes = 5, .client_bytes = 4, .shared_key_bytes = COMMAND_SHARED_KEY_BYTES};
    make(1, 25);
    command_write(entry + ENTRY_HEADER_BYTES, &command, "put a", "ops");
    command_write_shared_key(entry + ENTRY_HEADER_BYTES, &command, "0123456789abcdef");
    reseal();
    ck_assert_int_eq(check(), LOCKSTEP_ECORRUPT);

    header.version = ENTRY_VERSION_WITH_SHARED_KEYS;
    reseal();
    ck_assert_int_eq(check(), 0);

    struct entry_cursor cursor = entry_cursor(entry, &header);
    struct command_view view;
    ck_assert(entry_cursor_next(&cursor, &view) && cursor.at == cursor.end);
    ck_assert_str_eq(view.client, "ops");
    ck_assert_mem_eq(command_shared_key(&view), "0123456789abcdef", COMMAND_SHARED_KEY_BYTES);

    command.shared_key_bytes++;
    memcpy(entry + ENTRY_HEADER_BYTES, &command, sizeof command);
    reseal();
    ck_assert_int_eq(check(), LOCKSTEP_ECORRUPT);
}

TEST(term_entry_with_a_body_is_refused)
{
    make(1, 5);
    header.type = ENTRY_TERM;
    reseal();
    ck_assert_int_eq(check(), LOCKSTEP_ECORRUPT);
}

TEST(entry_follows_only_the_entry_it_names)
{
    make(2, 8);
    ck_assert_int_eq(entry_chain_check(&base, &header), 0);
    struct entry_header next = header;
    next.index++;
    ck_assert_int_eq(entry_chain_check(&base, &next), LOCKSTEP_ECORRUPT);
    next = header;
    next.previous_crc ^= 1;
    ck_assert_int_eq(entry_chain_check(&base, &next), LOCKSTEP_ECORRUPT);
    next = header;
    next.first_position++;
    ck_assert_int_eq(entry_chain_check(&base, &next), LOCKSTEP_ECORRUPT);
    next = header;
    next.term = base.term - 1;
    ck_assert_int_eq(entry_chain_check(&base, &next), LOCKSTEP_ECORRUPT);
    next = header;
    next.time_ns = base.time_ns - 1;
    ck_assert_int_eq(entry_chain_check(&base, &next), LOCKSTEP_ECORRUPT);
    next.flags = ENTRY_REWINDS;
    ck_assert_int_eq(entry_chain_check(&base, &next), 0);
    next = header;
    next.time_ns = base.time_ns; /* time need not advance */
    ck_assert_int_eq(entry_chain_check(&base, &next), 0);
}

TEST(base_after_an_entry_is_what_the_next_one_follows)
{
    make(4, 8);
    struct entry_base after = entry_base_after(&header);
    ck_assert_uint_eq(after.index, 7);
    ck_assert_uint_eq(after.next_position, 45);
    static uint8_t next[4096];
    struct entry_header next_header;
    struct entry_base moving = after;
    entries_make(next, &moving, 3, 1, 8, 9, &next_header);
    ck_assert_int_eq(entry_chain_check(&after, &next_header), 0);
}
