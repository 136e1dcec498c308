/* SPDX-License-Identifier: Apache-2.0 */
/* migration.c - passes the events of convert() on to watchers, and runs the author's check() in a dry run.
 *
 * An event belongs to a command, and convert() runs outside any command. So its events wait in system rows until the
 * next one. As a part of the state, they reach the same position on every replica, even across a snapshot.
 *
 * Thread: the state machine thread. Rules: MS16 convert-is-watched; BG5 convert-on-read. */
#include <endian.h>
#include <stdio.h>
#include <sys/param.h>

#include "statemachine/runtime/managed/managed_internal.h"

/* An event may be longer than a row, so the call's buffer is split without regard to the events in it. */
enum { EVENTS_CHUNK_BYTES = 64 << 10 };

/* The key of a chunk. The time is that of the last command, so it is the same in all keys. */
struct events_key {
    uint64_t time_ns;
    uint64_t number; /* big-endian, for the order */
};

void managed_events_defer(struct managed *managed)
{
    const struct buffer *events = &managed->call.events;
    uint64_t number = managed_rows_count(managed, MANAGED_ROW_EVENTS); /* an upgrade may directly follow another */

    for (size_t at = 0; at < buffer_count(events); at += EVENTS_CHUNK_BYTES) {
        const struct events_key key = {managed->time_ns, htobe64(number++)};
        const size_t bytes = MIN(buffer_count(events) - at, EVENTS_CHUNK_BYTES);
        managed_rows_write(&managed->background, MANAGED_ROW_EVENTS, slice_of_bytes(&key, sizeof key), slice_of(""),
                           slice_of_bytes(buffer_bytes(events) + at, bytes), NEVER);
    }
}

void managed_events_release(struct managed *managed)
{
    struct managed_call *call = &managed->call;
    char key_buffer[MANAGED_ROW_KEY_BYTES_MAX];
    struct slice key = slice_of("");

    (void)managed_call_begin(call, NULL, true);
    while (managed_rows_next(managed, MANAGED_ROW_EVENTS, key_buffer, &key)) {
        struct system_row row;
        if (managed_rows_find(&managed->background, MANAGED_ROW_EVENTS, key, &row))
            managed_call_add_events(call, row.record);
        managed_rows_remove(&managed->background, MANAGED_ROW_EVENTS, key);
    }

    (void)managed_call_end(call, 0, managed->events);
    managed->has_deferred_events = false;
}

struct check_run {
    struct managed *managed;
    struct lockstep_check *check;
};

static int managed_enter_check(void *argument)
{
    const struct check_run *run = argument;
    return run->managed->definition->check(&run->managed->call.interface, run->check);
}

int managed_check_rows(void *machine, struct runtime_check *ret)
{
    struct managed *managed = machine;
    struct managed_call *call = &managed->call;
    if (tables_need_check(managed)) return tables_check_rows(managed, ret);

    ret->is_complete = managed->definition->check == NULL;
    if (ret->is_complete) return tables_finish_check(managed, ret);

    struct lockstep_check check = {.size = sizeof check,
                                   .cursor = {ret->cursor, ret->cursor_bytes},
                                   .done = ret->done,
                                   .total = ret->total,
                                   .is_rollback = managed->tables.is_rollback};
    (void)managed_call_begin(call, NULL, false);
    const int returned = managed_run_author(managed, managed_enter_check, &(struct check_run){managed, &check});

    /* The cursor is only valid until the call ends. One that does not move would keep the dry run busy forever. */
    const struct lockstep_bytes cursor = returned == 0 ? check.cursor : lockstep_text("");
    if (cursor.count > sizeof ret->cursor)
        managed_call_refuse(call, LOCKSTEP_BAD_SIZE, "the cursor of check() has more than %zu bytes",
                            sizeof ret->cursor);
    else if (cursor.count > 0 && cursor.count == ret->cursor_bytes && memcmp(cursor.at, ret->cursor, cursor.count) == 0)
        managed_call_refuse(call, LOCKSTEP_FAULTED, "check() must advance its cursor, or clear it at the end");
    else if (cursor.count > 0)
        memmove(ret->cursor, cursor.at, cursor.count);

    const int result = managed_call_end(call, returned, NULL);
    if (call->reply_bytes > 0 || result != 0)
        snprintf(ret->text, sizeof ret->text, "%.*s", (int)call->reply_bytes, call->reply);
    if (result != 0) return result < 0 ? result : LOCKSTEP_EINVAL;

    ret->cursor_bytes = cursor.count;
    ret->is_complete = cursor.count == 0;
    ret->done = check.done;
    ret->total = check.total;
    return ret->is_complete ? tables_finish_check(managed, ret) : 0;
}

struct unreadable_rows managed_describe_unreadable_rows(void *machine)
{
    const struct managed *managed = machine;
    return managed->tables.unreadable;
}
