/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed_traps.c - mistakes with indexes, cursors and online builds against which other databases warn.
 * tests/scenarios.md has the list, and the sources. */
#include "tests/support/direct.h"
#include "tests/support/unit.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/text.h"
#include "lockstep/table.h"
#include "statemachine/runtime.h"
#include "statemachine/runtime/managed/managed.h"

/* --- the state machine --- */

/* A row is text. Commas separate its keys, dots separate the parts of a key, and "-" has no key. A row that begins with
 * '?' can be decoded only by a version with READS_ALL. */
enum { PLAIN = 0, INDEXED = 1, UNIQUE = 3, READS_ALL = 4 };
enum { STEP_COST = 4, MANY = 40 /* more rows than an upgrade indexes by itself */ };

static struct direct machine;
static struct {
    unsigned features;
    char text[16];
    struct lockstep_index_spec by_word;
    struct lockstep_table_spec notes;
    struct lockstep_schema schema;
    struct lockstep_managed definition;
    struct lockstep_machine table;
} version;

static void *note_decode(const struct lockstep_table_spec *table, struct lockstep_bytes row)
{
    (void)table;
    const size_t marks = *(const char *)row.at == '?' ? 1 : 0;
    if (marks > 0 && (version.features & READS_ALL) == 0) return NULL;
    return strndup((const char *)row.at + marks, row.count - marks);
}

static void note_release(const struct lockstep_table_spec *table, void *note)
{
    (void)table;
    free(note);
}

static bool note_add_keys(struct lockstep_index_keys *keys, const void *row)
{
    if (strcmp(row, "-") == 0) return true;

    struct lockstep_key key = {0};
    for (const char *part = row;; part++) {
        const size_t length = strcspn(part, ".,");
        lockstep_key_text(&key, (struct lockstep_bytes){part, length});
        part += length;
        if (*part == '.') continue;

        lockstep_index_add(keys, lockstep_key_bytes(&key));
        key.count = 0;
        if (*part == 0) return true;
    }
}

/* ID=ROW puts a row, and ID alone deletes it. Like a wrapper, this passes the row that it has encoded. */
static void note_write(struct lockstep_state *state, const char *word)
{
    const char *equals = strchrnul(word, '=');
    const struct lockstep_bytes id = {word, (size_t)(equals - word)};
    if (*equals == 0) {
        (void)lockstep_table_delete(state, &version.notes, id);
        return;
    }

    const char *row = equals + 1;
    (void)lockstep_table_put(state, &version.notes, id, lockstep_text(row), *row == '?' ? row + 1 : row);
}

/* A command has words for note_write(). "next" advances one scan of the index, and replies with the id. "rest" does so
 * until the end. "id" replies with a new id. */
static int notes_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    char words[2 * LOCKSTEP_STATE_KEY_BYTES_MAX];
    struct lockstep_scan scan = {.table = &version.notes, .index = &version.by_word};
    text_format(words, sizeof words, "%s", lockstep_string(state, command));

    char *rest = words;
    for (const char *word = strsep(&rest, " "); word != NULL; word = strsep(&rest, " ")) {
        if (strcmp(word, "id") == 0) {
            (void)lockstep_printf(state, "%" PRIu64, lockstep_new_id(state));
        } else if (strcmp(word, "next") == 0 || strcmp(word, "rest") == 0) {
            while (lockstep_scan_next(state, &scan) && lockstep_reply(state, scan.id) == 0 && *word == 'r') continue;
        } else {
            note_write(state, word);
        }
    }
    return 0;
}

static struct {
    size_t size;
    char token[256];
    uint64_t count; /* by lockstep_scan_count(), before the first row */
} page;

/* Reply with the ids of the next page, without separators. */
static int notes_query(struct lockstep_state *state, struct lockstep_bytes token)
{
    struct lockstep_scan scan = {.table = &version.notes, .index = &version.by_word, .page_token = token};
    page.count = lockstep_scan_count(state, &scan);
    for (size_t i = 0; i < page.size && lockstep_scan_next(state, &scan); i++) (void)lockstep_reply(state, scan.id);

    text_format(page.token, sizeof page.token, "%s", (const char *)lockstep_scan_token(state, &scan).at);
    return 0;
}

static void notes_open_version(unsigned features)
{
    version.features = features;
    text_format(version.text, sizeof version.text, "%u", features);
    version.by_word =
        (struct lockstep_index_spec){.name = "word", .keys = note_add_keys, .is_unique = (features & UNIQUE) == UNIQUE};
    version.notes = (struct lockstep_table_spec){.name = "note",
                                                 .decode = note_decode,
                                                 .release = note_release,
                                                 .indexes = {(features & INDEXED) != 0 ? &version.by_word : NULL}};
    version.schema =
        (struct lockstep_schema){.size = sizeof version.schema, .tables = {&version.notes}, .step_cost = STEP_COST};
    version.definition = (struct lockstep_managed){.size = sizeof version.definition,
                                                   .name = "notes",
                                                   .version = version.text,
                                                   .apply = notes_apply,
                                                   .query = notes_query,
                                                   .schema = &version.schema};
    version.table = managed_machine(&version.definition);
    direct_open(&machine, &version.table);
}

/* --- driving it --- */

static void notes_open(void)
{
    notes_open_version(PLAIN);
}

static void notes_close(void)
{
    direct_close(&machine);
}

TEST_FIXTURE(notes_open, notes_close);

/* An upgrade without a dry run; or a restart, if the features stay. */
static void switch_to(unsigned features)
{
    static char written_by[sizeof version.text];
    const uint64_t position = machine.position;
    size_t bytes;
    uint8_t *snapshot = direct_snapshot(&machine, &bytes);
    memcpy(written_by, version.text, sizeof written_by);

    direct_close(&machine);
    notes_open_version(features);
    machine.position = position;
    machine.written_by = written_by;
    ck_assert_int_eq(direct_restore(&machine, snapshot, bytes, SIZE_MAX), 0);
    free(snapshot);
}

static bool tick_if_due(void)
{
    if (version.table.due_ns(machine.machine) == UINT64_MAX) return false;

    direct_tick(&machine, LOCKSTEP_TICK);
    return true;
}

static unsigned tick_until_idle(void)
{
    unsigned ticks = 0;
    for (; tick_if_due(); ticks++) ck_assert_uint_lt(ticks, 1000);
    return ticks;
}

static bool can_list(void)
{
    page.size = SIZE_MAX;
    return direct_ask(&machine, "") == 0;
}

/* Add rows that have no key, and whose ids begin with this letter. */
static void add_fillers(char letter, unsigned count)
{
    static unsigned number;
    for (unsigned i = 0; i < count; i++) {
        char command[16];
        text_format(command, sizeof command, "%c%06u=-", letter, number++);
        ck_assert_int_eq(direct_say(&machine, command), 0);
    }
}

#define SAY(command, wanted_code) ck_assert_int_eq(direct_say(&machine, (command)), (wanted_code))

#define EXPECT_REPLY(text) ck_assert_str_eq((const char *)machine.reply, (text))

/* For ids of one letter. */
#define EXPECT_INDEX(ids)                                                                                              \
    do {                                                                                                               \
        ck_assert(can_list());                                                                                         \
        EXPECT_REPLY(ids);                                                                                             \
        ck_assert_uint_eq(page.count, strlen(ids));                                                                    \
    } while (0)

/* --- unique indexes --- */

TEST(a_key_that_the_same_call_has_freed_can_be_taken)
{
    switch_to(UNIQUE);
    SAY("a=x b=y", 0);

    SAY("a=x a=x,x", 0);
    SAY("a c=x", 0);
    SAY("b=z d=y", 0);
    EXPECT_INDEX("cdb");
}

TEST(uniqueness_is_checked_at_each_write_and_a_violation_undoes_the_whole_call)
{
    switch_to(UNIQUE);
    SAY("a=x b=y", 0);

    SAY("c=z a=y b=x", LOCKSTEP_GRPC_ALREADY_EXISTS);
    SAY("c=z d=z", LOCKSTEP_GRPC_ALREADY_EXISTS);
    EXPECT_INDEX("ab");

    SAY("a=- b=x a=y c=z", 0);
    EXPECT_INDEX("bac");
}

TEST(rows_without_a_key_never_conflict_but_an_empty_text_is_a_key)
{
    switch_to(UNIQUE);
    SAY("a=- b=- c=,x", 0);

    SAY("a=x", LOCKSTEP_GRPC_ALREADY_EXISTS);
    SAY("a=,y", LOCKSTEP_GRPC_ALREADY_EXISTS);
    SAY("c=- a=x", 0);
    EXPECT_INDEX("a");
}

/* The byte 's' also begins each part of an encoded key. */
TEST(keys_conflict_only_if_all_their_parts_are_equal)
{
    switch_to(UNIQUE);

    SAY("a=x.y b=x s=xy c=x.y. d=x.s e=xs", 0);
    SAY("f=x.y", LOCKSTEP_GRPC_ALREADY_EXISTS);
    EXPECT_INDEX("bdaces");
}

TEST(a_key_that_is_too_long_is_rejected_and_an_old_one_can_be_repaired)
{
    char long_row[LOCKSTEP_ENTRY_BYTES_MAX + 3] = "a=";
    memset(long_row + 2, 'k', LOCKSTEP_ENTRY_BYTES_MAX);
    SAY(long_row, 0);
    SAY("b=y", 0);
    switch_to(UNIQUE);
    (void)tick_until_idle();

    long_row[0] = 'c';
    SAY(long_row, LOCKSTEP_BAD_SIZE);
    SAY("c=y", LOCKSTEP_GRPC_ALREADY_EXISTS);
    SAY("a=x", 0);
    EXPECT_INDEX("ab");
}

/* --- cursors --- */

TEST(a_scan_never_finds_a_row_that_its_call_has_deleted)
{
    switch_to(INDEXED);
    SAY("a=1 b=2 c=3 d=4", 0);

    SAY("next a c rest", 0);
    EXPECT_REPLY("abd");
}

TEST(a_scan_finds_neither_an_inserted_row_nor_an_earlier_one_that_was_moved_ahead)
{
    switch_to(INDEXED);
    SAY("a=1 b=2 c=3", 0);

    SAY("next next a=8 b=9 d=7 c=6 rest", 0);
    EXPECT_REPLY("abc");
}

TEST(pages_neither_skip_nor_repeat_rows_with_equal_keys_whatever_happens_to_the_last_one)
{
    switch_to(INDEXED);
    SAY("b=x d=x f=x h=x j=x l=x", 0);
    page.size = 2;
    ck_assert_int_eq(direct_ask(&machine, ""), 0);
    EXPECT_REPLY("bd");

    SAY("d a=x c=x", 0);
    ck_assert_int_eq(direct_ask(&machine, page.token), 0);
    EXPECT_REPLY("fh");

    SAY("h=a", 0);
    ck_assert_int_eq(direct_ask(&machine, page.token), 0);
    EXPECT_REPLY("jl");
    ck_assert_str_eq(page.token, "");
}

TEST(the_id_of_the_newest_row_is_not_used_again_after_its_deletion_and_a_restart)
{
    char id[32];
    char put[40];
    SAY("id", 0);
    text_format(id, sizeof id, "%s", (const char *)machine.reply);
    text_format(put, sizeof put, "%s=x", id);
    SAY(put, 0);
    SAY(id, 0);

    switch_to(PLAIN);
    SAY("id", 0);
    ck_assert_str_gt((const char *)machine.reply, id);
}

/* --- online builds --- */

TEST(a_build_has_the_writes_on_both_sides_of_its_cursor)
{
    SAY("a=1 b=2 y=3 z=4", 0);
    add_fillers('m', MANY);
    switch_to(INDEXED);
    ck_assert(!can_list());

    SAY("a=9 b c=5 x=6 y z=0", 0);
    (void)tick_until_idle();
    EXPECT_INDEX("zcxa");
}

TEST(a_build_continues_after_a_restart)
{
    add_fillers('m', MANY);
    switch_to(INDEXED);

    for (unsigned restarts = 0; tick_if_due(); restarts++) {
        ck_assert_uint_lt(restarts, MANY / STEP_COST);
        switch_to(INDEXED);
    }
    ck_assert(can_list());
}

TEST(a_build_finishes_although_rows_are_appended_faster_than_it_advances)
{
    add_fillers('m', MANY);
    switch_to(INDEXED);

    for (unsigned ticks = 0; !can_list(); ticks++) {
        ck_assert_uint_lt(ticks, MANY);
        add_fillers('m', 2 * STEP_COST);
        ck_assert(tick_if_due());
    }
}

TEST(an_index_that_returns_while_it_is_being_removed_has_none_of_its_old_entries)
{
    switch_to(UNIQUE);
    SAY("a=1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16,17,18,19,20,21,22,23,24 b=x c=y", 0);
    switch_to(PLAIN);
    ck_assert(tick_if_due());

    SAY("a b=z c=x", 0);
    switch_to(UNIQUE);
    (void)tick_until_idle();
    EXPECT_INDEX("cb");
    SAY("d=y", 0);
}

TEST(the_index_of_an_empty_table_can_be_used_immediately)
{
    switch_to(UNIQUE);

    SAY("a=x", 0);
    EXPECT_INDEX("a");
}

/* --- rows on which the index fails --- */

TEST_LOOP(an_unreadable_row_that_is_replaced_during_a_build_leaves_no_entry, 0, 2)
{
    add_fillers('m', MANY);
    switch_to(INDEXED);

    SAY("a=?x", 0);
    SAY(_i == 0 ? "a" : "a=y", 0);
    while (!can_list()) ck_assert(tick_if_due());
    EXPECT_INDEX(_i == 0 ? "" : "a");
}

TEST(a_row_that_a_build_could_not_read_is_not_missing_for_a_version_that_can)
{
    add_fillers('m', MANY);
    SAY("z=?x", 0);
    switch_to(UNIQUE);
    (void)tick_until_idle();

    switch_to(UNIQUE | READS_ALL);
    do {
        ck_assert_int_ne(direct_say(&machine, "b=x"), 0);
        if (can_list()) EXPECT_INDEX("z");
    } while (tick_if_due());
    EXPECT_INDEX("z");
}

TEST(a_row_that_a_sweep_could_not_read_has_no_old_entry_for_a_version_that_can)
{
    add_fillers('m', MANY);
    switch_to(INDEXED);
    (void)tick_until_idle();
    SAY("z=?x", 0);
    SAY("z=?y", 0);
    (void)tick_until_idle();

    switch_to(INDEXED | READS_ALL);
    do EXPECT_INDEX("z");
    while (tick_if_due());
}

TEST(a_scan_does_not_meet_an_unreadable_row_again_that_it_has_repaired)
{
    switch_to(INDEXED);
    SAY("a=?1 b=2 c=3", 0);

    SAY("next next a=9 rest", 0);
    EXPECT_REPLY("abc");
}
