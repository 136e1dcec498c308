/* SPDX-License-Identifier: Apache-2.0 */
/* system_cells.c - cells for the machine's own use, and doubly linked lists of them. As cells they need no code for
 * snapshots. A system cell from a snapshot is input: a short record reads as zeros, and a link to a missing cell leads
 * nowhere. */
#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

#include "statemachine/entities/entities_internal.h"

uint64_t system_cell_new_number(struct entities *e, uint8_t type)
{
    return ++e->ledger.last_numbers[type - SYSTEM_CELL_FIRST];
}

uint64_t system_cell_new_number_in(struct entities *e, uint8_t type, uint32_t bucket)
{
    return system_cell_new_number(e, type) * BUCKETS + bucket;
}

static uint32_t bucket_of_address_text(const char *text, size_t bytes)
{
    const char *slash = memchr(text, '/', bytes);
    return slash != NULL ? bucket_of_key(slash + 1, (size_t)(text + bytes - slash - 1)) : BUCKET_NONE;
}

uint32_t system_cell_bucket(uint8_t type, const char *key, size_t key_bytes)
{
    uint64_t number;
    switch (type) {
    case SYSTEM_CELL_JOB:
    case SYSTEM_CELL_WORKER:
    case SYSTEM_CELL_OUTBOX:
    case SYSTEM_CELL_SENT:
    case SYSTEM_CELL_HANDLED:
        if (key_bytes != sizeof number) return BUCKET_NONE;
        memcpy(&number, key, sizeof number);
        return number % BUCKETS;
    case SYSTEM_CELL_SENDER:
    case SYSTEM_CELL_PENDING: return bucket_of_address_text(key, key_bytes);
    case KEPT_CELL_RESULT: return bucket_of_address_text(key, key_bytes - MIN(key_bytes, sizeof number));
    case KEPT_CELL_KEY: return bucket_of_key(key, key_bytes - MIN(key_bytes, sizeof(struct kept_id)));
    default: return BUCKET_NONE;
    }
}

bool system_cell_is_sound(const struct cell *head)
{
    switch (head->type) {
    case SYSTEM_CELL_JOB: return head->key_bytes == sizeof(uint64_t);
    case SYSTEM_CELL_PENDING: return head->key_bytes < ADDRESS_BYTES;
    case KEPT_CELL_RESULT:
    case KEPT_CELL_KEY: return true;
    default: return head->type > SYSTEM_CELL_JOB && head->type < TYPE_UNKNOWN && head->due_ns == NEVER;
    }
}

static struct spot system_cell_find(const struct entities *e, uint8_t type, struct word key)
{
    return cells_find(e->system_cells, type, key.text, key.bytes);
}

static const struct cell *system_cell_copy(const struct entities *e, uint8_t type, struct word key, void *to,
                                           size_t bytes)
{
    const struct cell *cell = system_cell_find(e, type, key).cell;
    memset(to, 0, bytes);
    if (cell != NULL) memcpy(to, cell_record(cell), cell->record_bytes < bytes ? cell->record_bytes : bytes);
    return cell;
}

bool system_cell_read(const struct entities *e, uint8_t type, struct word key, void *to, size_t bytes)
{
    return system_cell_copy(e, type, key, to, bytes) != NULL;
}

bool system_cell_load(struct entities *e, uint8_t type, uint64_t number, void *head, size_t head_bytes,
                      struct word *ret_text)
{
    const struct cell *cell = system_cell_copy(e, type, NUMBER_KEY(number), head, head_bytes);
    *ret_text = (struct word){e->text, 0};
    if (cell == NULL || cell->record_bytes <= head_bytes) return cell != NULL;
    ret_text->bytes = cell->record_bytes - head_bytes;
    memcpy(e->text, cell_record(cell) + head_bytes, ret_text->bytes);
    return true;
}

void system_cell_write(struct entities *e, uint8_t type, struct word key, const void *from, size_t bytes)
{
    struct spot spot = system_cell_find(e, type, key);
    cells_put(e->system_cells, &spot, (struct cell){.due_ns = NEVER, .record_bytes = (uint32_t)bytes}, from);
}

void system_cell_store(struct entities *e, uint8_t type, uint64_t number, const void *head, size_t head_bytes,
                       struct word text, uint64_t due_ns)
{
    struct spot spot = system_cell_find(e, type, NUMBER_KEY(number));
    memcpy(mempcpy(e->system_cell, head, head_bytes), text.text, text.bytes);
    cells_put(e->system_cells, &spot,
              (struct cell){.due_ns = due_ns, .record_bytes = (uint32_t)(head_bytes + text.bytes)}, e->system_cell);
}

void system_cell_remove(struct entities *e, uint8_t type, struct word key)
{
    struct spot spot = system_cell_find(e, type, key);
    cells_remove(e->system_cells, &spot);
}

/* --- lists --- */

/* Set a link of the system cell `number`, or the list's own end if that number is 0. */
static void list_link(struct entities *e, uint8_t type, uint64_t number, size_t link_at, uint64_t *end, uint64_t value)
{
    if (number == 0) {
        *end = value;
        return;
    }
    struct spot spot = system_cell_find(e, type, NUMBER_KEY(number));
    if (spot.cell == NULL) return;
    memcpy(e->system_cell, cell_record(spot.cell), spot.cell->record_bytes);
    memcpy(e->system_cell + link_at, &value, sizeof value);
    cells_put(e->system_cells, &spot, *spot.cell, e->system_cell);
}

struct links list_append(struct entities *e, struct list *list, uint8_t type, size_t links_at, uint64_t number)
{
    struct links links = {.previous = list->last};
    list_link(e, type, list->last, links_at + offsetof(struct links, next), &list->first, number);
    list->last = number;
    list->count++;
    return links;
}

void list_remove(struct entities *e, struct list *list, uint8_t type, size_t links_at, struct links links)
{
    list_link(e, type, links.previous, links_at + offsetof(struct links, next), &list->first, links.next);
    list_link(e, type, links.next, links_at + offsetof(struct links, previous), &list->last, links.previous);
    list->count--;
}

int32_t list_reply(struct entities *e, const struct list *list, uint8_t type, uint64_t from, line_function *format_line)
{
    struct links links;
    uint64_t number = system_cell_find(e, type, NUMBER_KEY(from)).cell != NULL ? from : list->first;
    for (; number != 0 && e->reply_end - e->reply < REPLY_BYTES_FULL; number = links.next) {
        (void)system_cell_read(e, type, NUMBER_KEY(number), &links, sizeof links);
        e->reply_end = stpcpy(format_line(e, e->reply_end, number), "\n");
    }
    e->reply_end += sprintf(e->reply_end, "{\"next\":%" PRIu64 "}", number);
    return 0;
}

struct page {
    uint64_t from;
};
LOCKSTEP_LAYOUT(page, from);

int32_t list_query(struct entities *e, struct scan *scan, const struct list *list, uint8_t type,
                   line_function *format_line)
{
    struct page page;
    return scan_record(scan, &page_layout, &page) ? list_reply(e, list, type, page.from, format_line)
                                                  : LOCKSTEP_MALFORMED;
}
