/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed_feed.c - the events of a table that emits its changes. */
#include "tests/support/direct.h"
#include "tests/support/unit.h"

#include <stdlib.h>

#include "base/text.h"
#include "lockstep/table.h"
#include "statemachine/runtime.h"
#include "statemachine/runtime/managed/managed.h"

static const struct lockstep_table_spec notes = {.name = "note", .emits_changes = true};
static const struct lockstep_table_spec drafts = {.name = "draft"};

static struct lockstep_schema schema;
static struct lockstep_managed definition;
static struct lockstep_machine table;
static struct direct machine;
static int (*action)(struct lockstep_state *state);
static char events[256];
static char large[LOCKSTEP_STATE_VALUE_BYTES_MAX];

/* Append "NAME put ID=ROW;", "NAME delete ID;" or "NAME;". */
static void feed_note_event(struct lockstep_replies *, const void *name, size_t name_bytes, const void *bytes,
                            size_t count)
{
    struct pb_row_change change;
    ck_assert(pb_read(slice_of_bytes(bytes, count), &change));
    ck_assert_uint_le(count, LOCKSTEP_EVENT_BYTES_MAX);

    text_append(events, sizeof events, "%.*s", (int)name_bytes, (const char *)name);
    if (change.deleted)
        text_append(events, sizeof events, " delete %.*s", SLICE_WHOLE(change.id));
    else if (count > 0)
        text_append(events, sizeof events, " put %.*s=%.*s", SLICE_WHOLE(change.id), SLICE_WHOLE(change.row));
    text_append(events, sizeof events, ";");
}

static int feed_put(struct lockstep_state *state, const char *id, const char *row)
{
    return !lockstep_table_put(state, &notes, lockstep_text(id), lockstep_text(row), nullptr);
}

static int feed_apply(struct lockstep_state *state, struct lockstep_bytes)
{
    return action(state);
}

static int feed_on_timer(struct lockstep_state *state, struct lockstep_bytes, struct lockstep_bytes)
{
    return feed_put(state, "t", "timer");
}

static int feed_convert(struct lockstep_state *state, const char *)
{
    return feed_put(state, "c", "converted");
}

static void feed_reopen(void)
{
    direct_close(&machine);
    table = managed_machine(&definition);
    direct_open(&machine, &table);
}

static void feed_open(void)
{
    schema = (struct lockstep_schema){.size = sizeof schema, .tables = {&drafts, &notes}};
    definition = (struct lockstep_managed){.size = sizeof definition,
                                           .name = "notes",
                                           .version = "2",
                                           .apply = feed_apply,
                                           .on_timer = feed_on_timer,
                                           .convert = feed_convert,
                                           .schema = &schema};
    table = managed_machine(&definition);
    direct_open(&machine, &table);
}

static void feed_close(void)
{
    direct_close(&machine);
}

TEST_FIXTURE(feed_open, feed_close);

/* Run the function as a command, or a tick if it is NULL. */
static const char *events_of(int (*function)(struct lockstep_state *state))
{
    events[0] = 0;
    action = function;
    machine.replies.event = feed_note_event;

    if (function != nullptr)
        (void)direct_say(&machine, "run");
    else
        direct_tick(&machine, LOCKSTEP_TICK);
    return events;
}

static int write_in_every_way(struct lockstep_state *state)
{
    (void)feed_put(state, "a", "one");
    lockstep_emit(state, lockstep_text("own"), lockstep_text(""));
    lockstep_put(state, lockstep_text("note/b/c"), lockstep_text(""));
    (void)lockstep_table_delete(state, &notes, lockstep_text("a"));
    (void)lockstep_delete(state, lockstep_text("note/b/c"));
    return 0;
}

TEST(each_put_and_deletion_has_an_event_in_order) /* TB1 */
{
    ck_assert_str_eq(events_of(write_in_every_way),
                     ".row/note put a=one;own;.row/note put b/c=;.row/note delete a;.row/note delete b/c;");
}

static int change_no_note(struct lockstep_state *state)
{
    lockstep_put(state, lockstep_text("draft/a"), lockstep_text("x"));
    lockstep_put(state, lockstep_text("note/"), lockstep_text("x"));
    (void)lockstep_delete(state, lockstep_text("draft/a"));
    return lockstep_table_delete(state, &notes, lockstep_text("absent"));
}

static int put_and_reject(struct lockstep_state *state)
{
    (void)feed_put(state, "a", "one");
    return 1;
}

TEST(what_changes_no_row_of_the_table_has_no_event)
{
    ck_assert_str_eq(events_of(change_no_note), "");
    ck_assert_int_eq(machine.code, 0);
    ck_assert_str_eq(events_of(put_and_reject), "");
}

static int set_feed_timer(struct lockstep_state *state)
{
    lockstep_timer_set(state, lockstep_text("soon"), 0, lockstep_text(""));
    return 0;
}

TEST(a_timer_emits_its_changes)
{
    (void)events_of(set_feed_timer);
    ck_assert_str_eq(events_of(nullptr), ".row/note put t=timer;");
}

static int put_first_note(struct lockstep_state *state)
{
    return feed_put(state, "i", "initial");
}

TEST(the_rows_of_init_come_once_with_the_first_tick)
{
    definition.init = put_first_note;
    feed_reopen();
    ck_assert_uint_ne(table.due_ns(machine.machine), LOCKSTEP_NEVER);
    ck_assert_str_eq(events_of(nullptr), ".row/note put i=initial;");

    size_t bytes;
    uint8_t *snapshot = direct_snapshot(&machine, &bytes);
    feed_reopen();
    ck_assert_int_eq(direct_restore(&machine, snapshot, bytes, bytes), 0);
    free(snapshot);
    ck_assert_str_eq(events_of(nullptr), "");
}

TEST(the_changes_of_convert_come_with_the_next_tick)
{
    size_t bytes;
    uint8_t *snapshot = direct_snapshot(&machine, &bytes);
    feed_reopen();
    machine.written_by = "1";
    ck_assert_int_eq(direct_restore(&machine, snapshot, bytes, bytes), 0);
    free(snapshot);

    ck_assert_str_eq(events_of(nullptr), ".row/note put c=converted;");
}

static int emit_forged_change(struct lockstep_state *state)
{
    lockstep_emit(state, lockstep_text(".row/note"), lockstep_text(""));
    return 0;
}

TEST(a_handler_cannot_emit_a_change_itself)
{
    ck_assert_str_eq(events_of(emit_forged_change), "");
    ck_assert_int_eq(machine.code, LOCKSTEP_GRPC_INVALID_ARGUMENT);
}

static size_t id_bytes, row_count;

static int put_largest_rows(struct lockstep_state *state)
{
    for (size_t i = 0; i < row_count; i++)
        (void)lockstep_table_put(state, &notes, (struct lockstep_bytes){large, id_bytes},
                                 (struct lockstep_bytes){large, sizeof large}, nullptr);
    return 0;
}

TEST(the_largest_row_may_have_an_id_of_1000_bytes_and_a_longer_one_is_explained)
{
    row_count = 1;
    id_bytes = 1000;
    ck_assert_str_ne(events_of(put_largest_rows), "");

    id_bytes = 1100;
    ck_assert_str_eq(events_of(put_largest_rows), "");
    ck_assert_int_eq(machine.code, LOCKSTEP_BAD_SIZE);
    ck_assert_ptr_nonnull(strstr((const char *)machine.reply, "the table note emits its changes, so a row and its id"));
}

TEST(a_schema_of_release_0_6_has_no_feed_whatever_follows_its_tables)
{
    schema.size = offsetof(struct lockstep_schema, reserved);
    feed_reopen();

    ck_assert_str_eq(events_of(put_first_note), "");
    ck_assert_uint_eq(table.abi, LOCKSTEP_RUNTIME_ABI);
}

static void ignore_feed_log(void *, const char *)
{
}

TEST(a_node_that_would_show_the_rows_to_every_reader_cannot_run_a_feed) /* F13 */
{
    ck_assert_uint_eq(table.abi, 700);

    void *opened;
    struct lockstep_host old_host = machine.host;
    old_host.size = offsetof(struct lockstep_host, is_substitute);
    old_host.log = ignore_feed_log;
    ck_assert_int_eq(table.open(&old_host, &opened), LOCKSTEP_EVERSION);
}
