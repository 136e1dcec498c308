/* SPDX-License-Identifier: Apache-2.0 */
/* system_rows.c - rows for the machine's own use, and doubly linked lists of them. As rows they need no code for
 * snapshots. A system row from a snapshot is input: a short record reads as zeros, and a link to a missing row leads
 * nowhere. */
#include <sys/param.h>

#include "statemachine/entities/store/store.h"

uint64_t system_row_new_number(struct entities *e, uint8_t type)
{
    lk_assert(type >= SYSTEM_ROW_FIRST && type < SYSTEM_ROW_PENDING);
    return ++e->metadata.last_numbers[type - SYSTEM_ROW_FIRST];
}

uint64_t system_row_new_number_in(struct entities *e, uint8_t type, uint32_t bucket)
{
    lk_assert(bucket < BUCKETS);
    return system_row_new_number(e, type) * BUCKETS + bucket;
}

static uint32_t bucket_of_address_text(const char *text, size_t bytes)
{
    const char *slash = memchr(text, '/', bytes);
    return slash != NULL ? bucket_of_key(slash + 1, (size_t)(text + bytes - slash - 1)) : BUCKET_NONE;
}

uint32_t system_row_bucket(uint8_t type, const char *key, size_t key_bytes)
{
    uint64_t number;
    switch (type) {
    case SYSTEM_ROW_JOB:
    case SYSTEM_ROW_WORKER:
    case SYSTEM_ROW_OUTBOX:
    case SYSTEM_ROW_SENT:
    case SYSTEM_ROW_HANDLED:
        if (key_bytes != sizeof number) return BUCKET_NONE;
        memcpy(&number, key, sizeof number);
        return number % BUCKETS;
    case SYSTEM_ROW_SENDER:
    case SYSTEM_ROW_PENDING: return bucket_of_address_text(key, key_bytes);
    case KEPT_ROW_RESULT: return bucket_of_address_text(key, key_bytes - MIN(key_bytes, sizeof number));
    case KEPT_ROW_KEY: return bucket_of_key(key, key_bytes - MIN(key_bytes, sizeof(struct kept_id)));
    default: return BUCKET_NONE;
    }
}

bool system_row_is_sound(const struct row *head)
{
    switch (head->type) {
    case SYSTEM_ROW_JOB: return head->key_bytes == sizeof(uint64_t);
    case SYSTEM_ROW_PENDING: return head->key_bytes < ADDRESS_BYTES;
    case KEPT_ROW_RESULT:
    case KEPT_ROW_KEY: return true;
    default: return head->type > SYSTEM_ROW_JOB && head->type < TYPE_UNKNOWN && head->due_ns == NEVER;
    }
}

struct slot system_row_find(const struct entities *e, uint8_t type, struct word key)
{
    lk_assert(type >= SYSTEM_ROW_FIRST && type < TYPE_UNKNOWN);
    return rows_find(entities_store_of(e, type), type, key.text, key.bytes);
}

static const struct row *system_row_copy(const struct entities *e, uint8_t type, struct word key, void *to,
                                         size_t bytes)
{
    const struct row *row = system_row_find(e, type, key).row;
    memset(to, 0, bytes);
    if (row != NULL) memcpy(to, row_record(row), MIN(row->record_bytes, bytes));
    return row;
}

bool system_row_read(const struct entities *e, uint8_t type, struct word key, void *to, size_t bytes)
{
    return system_row_copy(e, type, key, to, bytes) != NULL;
}

bool system_row_load(struct entities *e, uint8_t type, uint64_t number, void *head, size_t head_bytes, char *to,
                     struct word *ret_text)
{
    const struct row *row = system_row_copy(e, type, NUMBER_KEY(number), head, head_bytes);
    *ret_text = (struct word){to, 0};
    if (row == NULL || row->record_bytes <= head_bytes) return row != NULL;
    ret_text->bytes = row->record_bytes - head_bytes;
    memcpy(to, row_record(row) + head_bytes, ret_text->bytes);
    return true;
}

void system_row_write(struct entities *e, uint8_t type, struct word key, const void *from, size_t bytes)
{
    struct slot slot = system_row_find(e, type, key);
    rows_put(entities_store_of(e, type), &slot, (struct row){.due_ns = NEVER, .record_bytes = (uint32_t)bytes}, from);
}

void system_row_store(struct entities *e, uint8_t type, struct word key, const void *head, size_t head_bytes,
                      struct word text, uint64_t due_ns)
{
    lk_assert(head_bytes + text.bytes <= sizeof e->scratch.system_rows);
    struct slot slot = system_row_find(e, type, key);
    memcpy(mempcpy(e->scratch.system_rows, head, head_bytes), text.text, text.bytes);
    rows_put(entities_store_of(e, type), &slot,
             (struct row){.due_ns = due_ns, .record_bytes = (uint32_t)(head_bytes + text.bytes)},
             e->scratch.system_rows);
}

void system_row_set_timer(struct entities *e, uint8_t type, struct word key, uint64_t due_ns)
{
    const struct row *row = system_row_find(e, type, key).row;
    if (row != NULL) system_row_store(e, type, key, "", 0, (struct word){row_record(row), row->record_bytes}, due_ns);
}

void system_row_remove(struct entities *e, uint8_t type, struct word key)
{
    struct slot slot = system_row_find(e, type, key);
    rows_remove(entities_store_of(e, type), &slot);
}

/* --- lists --- */

/* Set a link of the system row `number`, or the list's own end if that number is 0. */
static void list_link(struct entities *e, uint8_t type, uint64_t number, size_t link_at, uint64_t *end, uint64_t value)
{
    if (number == 0) {
        *end = value;
        return;
    }
    struct slot slot = system_row_find(e, type, NUMBER_KEY(number));
    if (slot.row == NULL) return;
    memcpy(e->scratch.system_rows, row_record(slot.row), slot.row->record_bytes);
    memcpy(e->scratch.system_rows + link_at, &value, sizeof value);
    rows_put(e->system_rows, &slot, *slot.row, e->scratch.system_rows);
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

uint64_t list_reply(struct entities *e, const struct list *list, uint8_t type, uint64_t from,
                    void (*add)(struct entities *e, uint64_t number))
{
    struct links links;
    uint64_t number = system_row_find(e, type, NUMBER_KEY(from)).row != NULL ? from : list->first;
    for (; number != 0 && !entities_reply_is_full(e); number = links.next) {
        (void)system_row_read(e, type, NUMBER_KEY(number), &links, sizeof links);
        add(e, number);
    }
    return number;
}
