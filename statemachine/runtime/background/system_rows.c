/* SPDX-License-Identifier: Apache-2.0 */
/* system_rows.c - stores a runtime's own data, such as jobs and dead letters, and links it into lists.
 *
 * A "system row" has a type, a key, a record and an optional timer. It lives in the runtime's store, reached through
 * struct background_hooks, so it is hashed and written to snapshots like the user's data. Lists link rows by number
 * instead of by pointer, and so survive a restore.
 *
 * Rows may come from a corrupt snapshot. A missing row, or the missing end of a short one, therefore reads as zeros,
 * and a link to a missing row ends the list. Many callers rely on this and ignore the result of a read. */
#include <sys/param.h>

#include "statemachine/runtime/background/background.h"

static bool system_row_copy(const struct background *b, uint8_t type, struct slice key, void *to, size_t bytes,
                            struct system_row *ret)
{
    const bool exists = b->hooks->find(b, type, key, ret);
    memset(to, 0, bytes);
    if (exists) memcpy(to, ret->record.data, MIN(ret->record.size, bytes));
    return exists;
}

bool system_row_read(const struct background *b, uint8_t type, struct slice key, void *to, size_t bytes)
{
    return system_row_copy(b, type, key, to, bytes, &(struct system_row){0});
}

bool system_row_load(const struct background *b, uint8_t type, struct slice key, void *head, size_t head_bytes,
                     char *to, struct slice *ret_text)
{
    struct system_row row;
    const bool exists = system_row_copy(b, type, key, head, head_bytes, &row);
    *ret_text = (struct slice){to, 0};
    if (!exists || row.record.size <= head_bytes) return exists;

    ret_text->size = row.record.size - head_bytes;
    memcpy(to, row.record.data + head_bytes, ret_text->size);
    return true;
}

void system_row_write(struct background *b, uint8_t type, struct slice key, const void *from, size_t bytes)
{
    b->hooks->write(b, type, key, slice_of_bytes(from, bytes), slice_of(""), NEVER);
}

void system_row_store(struct background *b, uint8_t type, struct slice key, const void *head, size_t head_bytes,
                      struct slice text, uint64_t due_ns)
{
    b->hooks->write(b, type, key, slice_of_bytes(head, head_bytes), text, due_ns);
}

/* Find a row, and copy its record to b->linked_row. The `write` hook must not be given bytes that lie in a row. */
static bool system_row_detach(struct background *b, uint8_t type, struct slice key, struct system_row *ret)
{
    if (!b->hooks->find(b, type, key, ret)) return false;
    ret->record.data = memcpy(b->linked_row, ret->record.data, ret->record.size);
    return true;
}

void system_row_set_timer(struct background *b, uint8_t type, struct slice key, uint64_t due_ns)
{
    struct system_row row;
    if (system_row_detach(b, type, key, &row)) b->hooks->write(b, type, key, row.record, slice_of(""), due_ns);
}

void system_row_remove(struct background *b, uint8_t type, struct slice key)
{
    b->hooks->remove(b, type, key);
}

/* --- lists --- */

/* Set a link of the system row `number`, or the list's own end if that number is 0. */
static void list_link(struct background *b, uint8_t type, uint64_t number, size_t link_at, uint64_t *end,
                      uint64_t value)
{
    if (number == 0) {
        *end = value;
        return;
    }

    struct system_row row;
    if (!system_row_detach(b, type, NUMBER_KEY(number), &row)) return;

    memcpy(b->linked_row + link_at, &value, sizeof value);
    b->hooks->write(b, type, NUMBER_KEY(number), row.record, slice_of(""), row.due_ns);
}

struct links list_append(struct background *b, struct list *list, uint8_t type, size_t links_at, uint64_t number)
{
    struct links links = {.previous = list->last};
    list_link(b, type, list->last, links_at + offsetof(struct links, next), &list->first, number);
    list->last = number;
    list->count++;
    return links;
}

void list_remove(struct background *b, struct list *list, uint8_t type, size_t links_at, struct links links)
{
    list_link(b, type, links.previous, links_at + offsetof(struct links, next), &list->first, links.next);
    list_link(b, type, links.next, links_at + offsetof(struct links, previous), &list->last, links.previous);
    list->count--;
}

uint64_t list_reply(struct background *b, const struct list *list, uint8_t type, uint64_t from,
                    void (*add)(struct background *b, uint64_t number))
{
    struct links links;
    uint64_t number = system_row_read(b, type, NUMBER_KEY(from), &links, sizeof links) ? from : list->first;

    for (; number != 0 && !background_reply_is_full(b); number = links.next) {
        (void)system_row_read(b, type, NUMBER_KEY(number), &links, sizeof links);
        add(b, number);
    }
    return number;
}
