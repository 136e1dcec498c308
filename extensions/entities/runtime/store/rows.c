/* SPDX-License-Identifier: Apache-2.0 */
/* rows.c - encodes rows and their timers as pairs of the host's map. See rows.h for the interface.
 *
 *   a row       key: bucket u16 · type · the row's key     value: struct value_head · [due_ns] · the record
 *   its timer   key: due_ns u64 · type · the row's key     value: its mark, usually empty
 *
 * Numbers in keys are big-endian. So a bucket is a range of keys, and the first timer is the earliest.
 *
 * A turn works on a copy, and needs no rollback (Y3). So each change is committed immediately, except in a dry run,
 * and a command with many turns holds no replaced pairs. */
#include "extensions/entities/runtime/store/rows.h"

#include <endian.h>
#include <stdlib.h>

#include "base/copy.h"

enum {
    ROW_OVERHEAD_BYTES = 16,
    UNDO_OVERHEAD_BYTES = 24,
    ROW_PREFIX_BYTES = sizeof(uint16_t) + 1,
    TIMER_PREFIX_BYTES = sizeof(uint64_t) + 1,
    PAIR_KEY_BYTES_MAX = TIMER_PREFIX_BYTES + UINT8_MAX,
};
static_assert(sizeof(struct row) == 16, "no padding is written");

struct value_head {
    uint8_t phase, condition, layout, has_timer;
};

/* Sizes grow by 8 bytes up to 128, and then in eight steps per doubling. */
uint32_t row_bytes(const struct row *head)
{
    const uint64_t used = sizeof *head + head->key_bytes + (uint64_t)head->record_bytes;
    if (used > ROW_BYTES_MAX) return 0;

    const uint32_t step = used <= 128 ? 8 : 1u << (28 - __builtin_clz((uint32_t)used - 1));
    return ((uint32_t)used + step - 1) & ~(step - 1);
}

/* --- keys and values --- */

/* Copy a row's key into the key of a pair, or back. Numbered system rows have little-endian keys. Reversing those
 * keeps jobs in the order of their creation when their leases end together, and when they move. */
static inline void rows_copy_key(const struct rows *rows, void *to, const void *from, size_t bytes)
{
    uint64_t number;
    lk_assert(bytes <= UINT8_MAX);

    if (rows->keyspace == KEYSPACE_SYSTEM && bytes == sizeof number) {
        memcpy(&number, from, sizeof number);
        number = __builtin_bswap64(number);
        memcpy(to, &number, sizeof number);
    } else {
        copy_bytes(to, from, bytes);
    }
}

static inline struct lockstep_bytes rows_pair_key(const struct rows *rows, uint8_t to[PAIR_KEY_BYTES_MAX],
                                                  uint32_t bucket, uint8_t type, struct slice key)
{
    to[0] = (uint8_t)(bucket >> 8);
    to[1] = (uint8_t)bucket;
    to[2] = type;
    rows_copy_key(rows, to + ROW_PREFIX_BYTES, key.data, key.size);
    return (struct lockstep_bytes){to, ROW_PREFIX_BYTES + key.size};
}

static uint32_t pair_key_bucket(const uint8_t *key)
{
    return (uint32_t)key[0] << 8 | key[1];
}

static struct lockstep_bytes rows_timer_key(const struct rows *rows, uint8_t to[PAIR_KEY_BYTES_MAX], uint64_t due_ns,
                                            uint8_t type, struct slice key)
{
    memcpy(to, &(uint64_t){htobe64(due_ns)}, sizeof due_ns);
    to[sizeof due_ns] = type;
    rows_copy_key(rows, to + TIMER_PREFIX_BYTES, key.data, key.size);
    return (struct lockstep_bytes){to, TIMER_PREFIX_BYTES + key.size};
}

static inline struct system_row row_value_read(struct lockstep_bytes value, struct value_head *ret_head)
{
    const char *bytes = value.at;
    lk_assert(value.count >= sizeof *ret_head);
    memcpy(ret_head, bytes, sizeof *ret_head);

    uint64_t due_ns = NEVER;
    const size_t record_at = sizeof *ret_head + (ret_head->has_timer ? sizeof due_ns : 0);
    lk_assert(value.count >= record_at);
    if (ret_head->has_timer) memcpy(&due_ns, bytes + sizeof *ret_head, sizeof due_ns);

    return (struct system_row){{bytes + record_at, value.count - record_at}, due_ns};
}

/* --- finding --- */

static inline uint32_t rows_bucket(const struct rows *rows, uint8_t type, struct slice key)
{
    return rows->bucket_of == NULL ? bucket_of_key(key.data, key.size) : rows->bucket_of(type, key.data, key.size);
}

/* Fill the slot for a pair, which may be absent. */
static inline void rows_fill_slot(struct rows *rows, uint32_t bucket, uint8_t type, struct slice key,
                                  struct lockstep_bytes value, struct slot *ret)
{
    struct row head = {.due_ns = NEVER, .type = type, .key_bytes = (uint8_t)key.size};
    *ret = (struct slot){.key = key.data, .type = type, .key_bytes = head.key_bytes, .bucket = bucket, .stored = head};
    if (value.at == NULL) return;

    struct value_head value_head;
    const struct system_row content = row_value_read(value, &value_head);
    lk_assert(sizeof head + key.size + content.record.size <= sizeof rows->found);

    head.due_ns = content.due_ns;
    head.record_bytes = (uint32_t)content.record.size;
    head.phase = value_head.phase;
    head.condition = value_head.condition;

    ret->layout = value_head.layout;
    ret->stored = head;
    ret->row = rows->found;
    *ret->row = head;
    uint8_t *record = copy_bytes((uint8_t *)rows->found + sizeof head, key.data, key.size);
    copy_bytes(record, content.record.data, content.record.size);
}

struct slot rows_find(struct rows *rows, uint8_t type, const char *key, size_t key_bytes)
{
    uint8_t bytes[PAIR_KEY_BYTES_MAX];
    const struct slice word = {key, key_bytes};
    const uint32_t bucket = rows_bucket(rows, type, word);
    const struct lockstep_bytes pair_key = rows_pair_key(rows, bytes, bucket, type, word);

    struct slot slot;
    rows_fill_slot(rows, bucket, type, word, rows->map->get(rows->map, rows->keyspace, pair_key), &slot);
    return slot;
}

void rows_prefetch(const struct rows *rows, const struct row_name *names, size_t count)
{
    uint8_t bytes[MAP_PREFETCH_KEYS_MAX][PAIR_KEY_BYTES_MAX];
    struct lockstep_bytes keys[MAP_PREFETCH_KEYS_MAX];
    lk_assert(count <= MAP_PREFETCH_KEYS_MAX);
    if (count == 0) return;

    for (size_t i = 0; i < count; i++) {
        const uint32_t bucket = rows_bucket(rows, names[i].type, names[i].key);
        keys[i] = rows_pair_key(rows, bytes[i], bucket, names[i].type, names[i].key);
    }
    rows->map->prefetch(rows->map, rows->keyspace, keys, count);
}

bool rows_peek(const struct rows *rows, uint8_t type, struct slice key, struct system_row *ret)
{
    /* Most state machines have no row of many types, so the count saves a search. */
    if (rows_count(rows, type) == 0) return false;

    uint8_t bytes[PAIR_KEY_BYTES_MAX];
    const struct lockstep_bytes pair_key = rows_pair_key(rows, bytes, rows_bucket(rows, type, key), type, key);
    const struct lockstep_bytes value = rows->map->get(rows->map, rows->keyspace, pair_key);
    if (value.at == NULL) return false;

    *ret = row_value_read(value, &(struct value_head){0});
    return true;
}

bool rows_next(struct rows *rows, uint8_t type, struct row_cursor *cursor, uint32_t end, struct slot *ret)
{
    uint8_t bytes[PAIR_KEY_BYTES_MAX];
    struct slice key = {cursor->key, cursor->key_bytes};
    if (rows_count(rows, type) == 0) return false;

    for (uint32_t bucket = cursor->bucket; bucket < end; key.size = 0) {
        struct lockstep_range rest = {.key = rows_pair_key(rows, bytes, bucket, type, key)};
        if (!rows->map->next(rows->map, rows->keyspace, &rest)) return false;

        /* At a row of another type, jump to the next place where this type can be. */
        const uint8_t *found = rest.key.at;
        const uint8_t found_type = found[ROW_PREFIX_BYTES - 1];
        bucket = pair_key_bucket(found) + (found_type > type);
        if (found_type != type || bucket >= end) continue;

        key.size = rest.key.count - ROW_PREFIX_BYTES;
        rows_copy_key(rows, cursor->key, found + ROW_PREFIX_BYTES, key.size);
        cursor->key_bytes = (uint8_t)key.size;
        cursor->bucket = bucket;
        rows_fill_slot(rows, bucket, type, key, rest.value, ret);
        return true;
    }
    return false;
}

uint32_t rows_next_bucket(const struct rows *rows, uint32_t from)
{
    const uint16_t start = htobe16((uint16_t)from);
    struct lockstep_range rest = {.from = {&start, sizeof start}};
    return rows->map->next(rows->map, rows->keyspace, &rest) ? pair_key_bucket(rest.key.at) : BUCKET_NONE;
}

uint32_t rows_count_in_bucket(const struct rows *rows, uint32_t bucket)
{
    const uint16_t prefix = htobe16((uint16_t)bucket);
    const struct lockstep_range range = {.prefix = {&prefix, sizeof prefix}};
    return (uint32_t)rows->map->count(rows->map, rows->keyspace, &range);
}

/* --- timers --- */

bool rows_next_timer(const struct rows *rows, struct row_timer *timer)
{
    uint8_t bytes[PAIR_KEY_BYTES_MAX];
    const struct slice last = {timer->key, timer->head.key_bytes};
    struct lockstep_range rest = {.key = rows_timer_key(rows, bytes, timer->head.due_ns, timer->head.type, last)};
    if (!rows->map->next(rows->map, rows->keyspace + 1, &rest)) return false;

    const uint8_t *found = rest.key.at;
    const size_t key_bytes = rest.key.count - TIMER_PREFIX_BYTES;
    rows_copy_key(rows, timer->key, found + TIMER_PREFIX_BYTES, key_bytes);

    uint64_t due;
    memcpy(&due, found, sizeof due);
    timer->head = (struct row){.due_ns = be64toh(due), .type = found[sizeof due], .key_bytes = (uint8_t)key_bytes};
    return true;
}

struct slice rows_timer_mark(const struct rows *rows, const struct slot *slot)
{
    uint8_t bytes[PAIR_KEY_BYTES_MAX];
    const struct slice key = {slot->key, slot->key_bytes};
    const struct lockstep_bytes timer = rows_timer_key(rows, bytes, slot->stored.due_ns, slot->stored.type, key);

    const struct lockstep_bytes mark = rows->map->get(rows->map, rows->keyspace + 1, timer);
    return slice_of_bytes(mark.at, mark.count);
}

/* The runner asks after every batch, so the answer is cached. */
const struct row *rows_earliest(struct rows *rows)
{
    if (!rows->knows_earliest) {
        rows->earliest.head = (struct row){0};
        if (!rows_next_timer(rows, &rows->earliest)) rows->earliest.head.due_ns = NEVER;
        rows->knows_earliest = true;
    }
    return &rows->earliest.head;
}

static void rows_move_timer(struct rows *rows, const struct slot *slot, uint64_t due_ns)
{
    uint8_t bytes[PAIR_KEY_BYTES_MAX];
    const struct slice key = {slot->key, slot->key_bytes};
    const uint64_t old_ns = slot->stored.due_ns;
    if (old_ns <= rows->earliest.head.due_ns || due_ns <= rows->earliest.head.due_ns) rows->knows_earliest = false;

    if (old_ns != NEVER) {
        const struct lockstep_bytes timer = rows_timer_key(rows, bytes, old_ns, slot->stored.type, key);
        rows->has_failed |= rows->map->remove(rows->map, rows->keyspace + 1, timer) == LOCKSTEP_ENOMEM;
    }
    if (due_ns != NEVER) {
        const struct lockstep_bytes timer = rows_timer_key(rows, bytes, due_ns, slot->stored.type, key);
        const struct lockstep_bytes mark = {rows->timer_mark.data, rows->timer_mark.size};
        rows->has_failed |= rows->map->put(rows->map, rows->keyspace + 1, timer, mark) != 0;
    }
}

/* --- changing --- */

/* Account for a row that is added (sign 1) or removed (sign -1). */
static void rows_account(struct rows *rows, const struct row *head, int sign)
{
    const uint32_t bytes = row_bytes(head);
    lk_assert(bytes != 0);

    rows->counts.of_type[head->type % ROW_TYPES] += (uint64_t)sign;
    rows->counts.used_bytes += (uint64_t)sign * (bytes + ROW_OVERHEAD_BYTES);
}

static inline void rows_end_change(struct rows *rows, const struct slot *slot, uint64_t due_ns)
{
    if (due_ns != slot->stored.due_ns) rows_move_timer(rows, slot, due_ns);

    if (rows->keeps_undo)
        rows->undo_bytes += slot->stored.record_bytes + slot->key_bytes + UNDO_OVERHEAD_BYTES;
    else
        rows->has_failed |= rows->map->commit(rows->map) != 0;
}

void rows_put(struct rows *rows, const struct slot *slot, struct row head, uint8_t layout, const void *record)
{
    if (rows->has_failed) return;

    head.type = slot->stored.type;
    head.key_bytes = slot->key_bytes;
    if (slot->row == NULL || head.record_bytes != slot->stored.record_bytes) {
        if (slot->row != NULL) rows_account(rows, &slot->stored, -1);
        rows_account(rows, &head, 1);
    }

    const struct value_head value_head = {head.phase, head.condition, layout, head.due_ns != NEVER};
    uint8_t *end = copy_bytes(rows->value, &value_head, sizeof value_head);
    if (value_head.has_timer) end = copy_bytes(end, &head.due_ns, sizeof head.due_ns);
    end = copy_bytes(end, record, head.record_bytes);

    uint8_t bytes[PAIR_KEY_BYTES_MAX];
    const struct slice key = {slot->key, slot->key_bytes};
    const struct lockstep_bytes pair_key = rows_pair_key(rows, bytes, slot->bucket, head.type, key);
    const struct lockstep_bytes value = {rows->value, (size_t)(end - rows->value)};
    rows->written_bytes += value.count;
    rows->has_failed = rows->map->put(rows->map, rows->keyspace, pair_key, value) != 0;
    rows_end_change(rows, slot, head.due_ns);
}

void rows_remove(struct rows *rows, const struct slot *slot)
{
    if (slot->row == NULL || rows->has_failed) return;

    uint8_t bytes[PAIR_KEY_BYTES_MAX];
    const struct slice key = {slot->key, slot->key_bytes};
    const struct lockstep_bytes pair_key = rows_pair_key(rows, bytes, slot->bucket, slot->stored.type, key);
    rows->has_failed = rows->map->remove(rows->map, rows->keyspace, pair_key) == LOCKSTEP_ENOMEM;

    rows_account(rows, &slot->stored, -1);
    rows_end_change(rows, slot, NEVER);
}

/* --- undoing --- */

void rows_begin_undo(struct rows *rows)
{
    rows->keeps_undo = true;
    rows->undo_bytes = 0;
    rows->counts_before_undo = rows->counts;
    rows->written_bytes_before_undo = rows->written_bytes;
}

size_t rows_undo_bytes(const struct rows *rows)
{
    return rows->undo_bytes;
}

void rows_undo(struct rows *rows)
{
    rows->has_failed |= rows->map->rollback(rows->map) != 0;
    rows->keeps_undo = false;
    rows->knows_earliest = false;
    rows->counts = rows->counts_before_undo;
    rows->written_bytes = rows->written_bytes_before_undo;
}

/* --- open and restore --- */

struct rows *rows_open(struct lockstep_map *map, enum keyspace keyspace, row_bucket_function *bucket_of)
{
    struct rows *rows = malloc(sizeof *rows);
    if (rows == NULL) return NULL;

    memset(rows, 0, offsetof(struct rows, found));
    rows->map = map;
    rows->keyspace = keyspace;
    rows->totals = map->totals(map, keyspace);
    rows->bucket_of = bucket_of;
    rows->timer_mark = slice_of("");
    return rows;
}

bool rows_restore(struct rows *rows, const struct row_counts *counts)
{
    rows->counts = *counts;
    rows->knows_earliest = false;

    uint64_t total = 0;
    for (unsigned type = 0; type < ROW_TYPES; type++) total += counts->of_type[type];
    return total == rows_total(rows);
}
