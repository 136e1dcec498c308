/* SPDX-License-Identifier: Apache-2.0 */
/* system_rows.c - keeps the system rows of statemachine/runtime/background/ in the store of the entities.
 *
 * A system row holds the runtime's own data, such as a job, a dead letter or a message for another shard. Storing
 * these like entities gives them hashing, snapshots, timers and undo without further code. */
#include <sys/param.h>

#include "extensions/entities/runtime/store/store.h"

uint64_t system_row_new_number(struct entities *e, uint8_t type)
{
    lk_assert(type >= SYSTEM_ROW_OWN && type < SYSTEM_ROW_PENDING);
    return ++e->metadata.last_numbers[type - SYSTEM_ROW_OWN];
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

/* Derive from a system row's key the bucket with which the row moves to another shard. BUCKET_NONE means that the
 * row stays with the shard or, like a waiting message, is found through a list when its bucket moves. */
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

/* Only the types that a tick knows how to handle may have a timer. */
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

struct slot system_row_find(const struct entities *e, uint8_t type, struct slice key)
{
    lk_assert(type >= SYSTEM_ROW_FIRST && type < TYPE_UNKNOWN);
    return rows_find(entities_store_of(e, type), type, key.data, key.size);
}

bool system_rows_on_find(const struct background *b, uint8_t type, struct slice key, struct system_row *ret)
{
    return rows_peek(entities_store_of(entities_of(b), type), type, key, ret);
}

void system_rows_on_write(struct background *b, uint8_t type, struct slice key, struct slice head, struct slice text,
                          uint64_t due_ns)
{
    struct entities *e = entities_of(b);
    lk_assert(head.size + text.size <= sizeof e->scratch.system_rows);

    const struct slot slot = system_row_find(e, type, key);
    if (text.size > 0) memcpy(mempcpy(e->scratch.system_rows, head.data, head.size), text.data, text.size);
    rows_put(entities_store_of(e, type), &slot,
             (struct row){.due_ns = due_ns, .record_bytes = (uint32_t)(head.size + text.size)}, 0,
             text.size > 0 ? e->scratch.system_rows : head.data);
}

void system_rows_on_remove(struct background *b, uint8_t type, struct slice key)
{
    struct entities *e = entities_of(b);
    if (rows_count(entities_store_of(e, type), type) == 0) return;

    const struct slot slot = system_row_find(e, type, key);
    rows_remove(entities_store_of(e, type), &slot);
}
