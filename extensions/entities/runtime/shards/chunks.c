/* SPDX-License-Identifier: Apache-2.0 */
/* chunks.c - turns the rows of a bucket into chunks and back, in steps of bounded size.
 *
 * To move a bucket, the giving shard "packs" it: each row is removed from the store and appended to a chunk. The
 * receiving shard "unpacks" the chunks into rows again. A bucket can be large, so both happen over several ticks,
 * with the progress saved in struct bucket, while the shard keeps serving its other buckets.
 *
 * A chunk is a system row that holds whole *items*: a struct row, a key and a record, without alignment. Most items
 * are copies of rows. A row that is linked into a list of the shard is packed and unpacked by its own module. Chunks
 * have no timers and are in no list, so a bucket that is packed cannot act. Chunks are untrusted: an item is checked
 * before it is unpacked. An entity is packed as it is read: with the layout and the numbers of this version.
 * Rules, defined in server/shards/README.md: SH1 bucket-is-the-unit; SH7 move. */
#include <xxhash.h>

#include "extensions/entities/runtime/shards/shards.h"

enum { STEP_ROWS = 4096, STEP_CHUNKS = 8, STEP_LINKS = 4 * STEP_ROWS, STEP_CHUNKS_DROPPED = 256 };
/* The stages of packing, in order. Waiting messages come first, because removing one updates its sender's system
 * row, which must not have been packed yet. */
enum { STAGE_WAITING, STAGE_DEAD_LETTERS, STAGE_ENTITIES, STAGE_SYSTEM_ROWS, STAGE_KEPT, STAGES };

static_assert(sizeof(struct row) + UINT8_MAX + ITEM_BYTES_MAX <= CHUNK_BYTES_MAX, "a chunk holds any item");
static_assert((int)CHUNK_BYTES_MAX <= (int)ROW_BYTES_MAX, "the scratch memory holds a chunk");

/* --- chunks as rows --- */

static uint64_t chunk_number(uint32_t bucket, uint32_t index)
{
    return (uint64_t)index * BUCKETS + bucket;
}

struct slice chunks_find(const struct entities *e, uint32_t bucket, uint32_t index)
{
    const struct row *row = system_row_find(e, SYSTEM_ROW_CHUNK, NUMBER_KEY(chunk_number(bucket, index))).row;
    return row != NULL ? (struct slice){row_record(row), row->record_bytes} : slice_of("");
}

void chunks_append(struct entities *e, uint32_t number, struct bucket *bucket, struct slice chunk)
{
    lk_assert(chunk.size > 0 && chunk.size <= CHUNK_BYTES_MAX);
    lk_assert(bucket->state == BUCKET_STATE_PACKING || bucket->state == BUCKET_STATE_RECEIVING);

    system_row_write(&e->background, SYSTEM_ROW_CHUNK, NUMBER_KEY(chunk_number(number, bucket->chunk_end++)),
                     chunk.data, chunk.size);
    bucket->bytes += chunk.size;
    bucket->sum = XXH3_64bits_withSeed(chunk.data, chunk.size, bucket->sum);
}

bool chunks_drop(struct entities *e, uint32_t number, struct bucket *bucket)
{
    for (unsigned i = 0; i < STEP_CHUNKS_DROPPED && bucket->chunk_first < bucket->chunk_end; i++)
        system_row_remove(&e->background, SYSTEM_ROW_CHUNK, NUMBER_KEY(chunk_number(number, bucket->chunk_first++)));
    return bucket->chunk_first == bucket->chunk_end;
}

/* --- packing --- */

/* The state of one step of packing. */
struct packing {
    struct entities *e;
    uint32_t number;
    struct bucket *bucket;
    size_t bytes; /* in e->scratch.chunks.chunk */
    uint32_t rows_left, chunk_limit;
};

static bool packing_has_budget(const struct packing *packing)
{
    return packing->rows_left > 0 && packing->bucket->chunk_end < packing->chunk_limit &&
           !entities_have_failed(packing->e);
}

static void packing_flush(struct packing *packing)
{
    if (packing->bytes > 0)
        chunks_append(packing->e, packing->number, packing->bucket,
                      (struct slice){packing->e->scratch.chunks.chunk, packing->bytes});
    packing->bytes = 0;
}

/* Append an item to the current chunk, or to a new chunk if it does not fit. The caller has put the item's record
 * into e->scratch.chunks.item. */
static void packing_add(struct packing *packing, struct row head, const char *key)
{
    struct entities *e = packing->e;
    lk_assert(packing->rows_left > 0);

    size_t bytes = sizeof head + head.key_bytes + head.record_bytes;
    if (packing->bytes + bytes > CHUNK_BYTES_MAX) packing_flush(packing);

    char *to = mempcpy(e->scratch.chunks.chunk + packing->bytes, &head, sizeof head);
    memcpy(mempcpy(to, key, head.key_bytes), e->scratch.chunks.item, head.record_bytes);
    packing->bytes += bytes;
    packing->rows_left--;
}

/* Walk a list of the shard, and take the bucket's rows in their order. Returns true at the end of the list. */
static bool packing_walk(struct packing *packing, const struct list *list, uint8_t type,
                         char *(*pack)(struct entities *e, char *to, uint64_t number, uint32_t bucket))
{
    struct entities *e = packing->e;
    struct links links;
    uint64_t *next = &packing->bucket->cursor;

    /* Start from the beginning if this is the first step, or if the row at the cursor has been removed since. */
    if (!system_row_read(&e->background, type, NUMBER_KEY(*next), &links, sizeof links)) *next = list->first;

    for (unsigned i = 0; *next != 0 && i < STEP_LINKS && packing_has_budget(packing); i++, *next = links.next) {
        char *item = e->scratch.chunks.item, *end = NULL;
        if (system_row_read(&e->background, type, NUMBER_KEY(*next), &links, sizeof links))
            end = pack(e, item, *next, packing->number);
        if (end != NULL) packing_add(packing, (struct row){.type = type, .record_bytes = (uint32_t)(end - item)}, "");
    }
    return *next == 0;
}

/* Account for a row that leaves the shard, or that arrives. sign: -1 or 1. */
static void item_account(struct entities *e, const struct row *head, const char *key, const void *record, int sign)
{
    if (head->type == SYSTEM_ROW_PENDING) replies_account(e, record, head->record_bytes, sign);
    outbox_account(e, head, key, record, sign);
}

/* Remove one row from the store and pack it. An entity has not ended, so its removal emits no event. */
static void packing_take(struct packing *packing, const struct slot *slot)
{
    struct entities *e = packing->e;
    struct rows *rows = entities_store_of(e, slot->type);
    char *item = e->scratch.chunks.item;

    struct row head = *slot->row;
    if (head.type == SYSTEM_ROW_JOB || head.type == SYSTEM_ROW_WORKER) {
        if (jobs_pack(e, slot->key, &head, item)) packing_add(packing, head, slot->key);
        return;
    }

    memcpy(item, row_record(slot->row), head.record_bytes);
    /* Each shard has its own clock for replies. */
    if (rows == e->kept_rows) head.due_ns = kept_time_left_ns(e, head.due_ns);

    if (rows == e->rows) {
        entity_announce_conversion(e, slot); /* no backfill will see the old layout any more */
        entity_write(e, slot, NULL, NULL);
    } else {
        rows_remove(rows, slot);
    }

    item_account(e, &head, slot->key, item, -1);
    packing_add(packing, head, slot->key);
}

static bool packing_next(const struct packing *packing, uint8_t type, struct row_cursor *cursor, struct slot *ret)
{
    const uint32_t end = packing->number + 1;
    if (type < SYSTEM_ROW_FIRST) return entity_next(packing->e, type, cursor, end, ret);

    return rows_next(entities_store_of(packing->e, type), type, cursor, end, ret);
}

/* Pack as many of the bucket's rows as the budget allows, of the types first <= type < end. Returns true if none is
 * left. */
static bool packing_drain_types(struct packing *packing, uint8_t first, uint8_t end)
{
    for (uint8_t type = first; type < end; type++) {
        struct row_cursor cursor = {.bucket = packing->number};
        for (struct slot slot; packing_next(packing, type, &cursor, &slot);) {
            if (!packing_has_budget(packing)) return false;
            packing_take(packing, &slot);
        }
    }
    return true;
}

static bool packing_do_stage(struct packing *packing)
{
    struct entities *e = packing->e;
    switch (packing->bucket->stage) {
    case STAGE_WAITING: return packing_walk(packing, &e->metadata.waiting, SYSTEM_ROW_WAITING, waiting_pack);
    case STAGE_DEAD_LETTERS:
        return packing_walk(packing, &e->metadata.background.dead_letters, SYSTEM_ROW_DEAD_LETTER, dead_letters_pack);
    case STAGE_ENTITIES: return packing_drain_types(packing, 0, e->type_count);
    case STAGE_SYSTEM_ROWS: return packing_drain_types(packing, SYSTEM_ROW_FIRST, KEPT_ROW_RESULT);
    default: return packing_drain_types(packing, KEPT_ROW_RESULT, TYPE_UNKNOWN);
    }
}

bool chunks_pack(struct entities *e, uint32_t number, struct bucket *bucket)
{
    lk_assert(!bucket_is_served(e, number)); /* SH7: no turn changes what is packed */

    struct packing packing = {e, number, bucket, 0, STEP_ROWS, bucket->chunk_end + STEP_CHUNKS};
    while (bucket->stage < STAGES && packing_has_budget(&packing) && packing_do_stage(&packing)) bucket->stage++;
    packing_flush(&packing);
    return bucket->stage >= STAGES;
}

/* --- unpacking --- */

struct item {
    struct row head;
    const char *key;
    struct slice record;
    struct record_capacity entity; /* the record of an entity, aligned and whole */
};

/* Validate an entity from a chunk against its type, and copy its record to item->entity. */
static bool item_is_sound_entity(struct entities *e, struct item *item)
{
    const struct type *type = &e->types[item->head.type];
    const struct lockstep_layout *layout = type->behaviour->record;
    if (key_flaw((struct slice){item->key, item->head.key_bytes}) != NULL || item->head.phase >= type->phase_count ||
        item->head.condition > CONDITION_OVERDUE || item->record.size > layout->bytes)
        return false;

    entity_load(e, item->head.type, NULL, &item->entity);
    memcpy(&item->entity, item->record.data, item->record.size);
    return record_clean(layout, &item->entity, e->why) &&
           record_stored_bytes(layout, &item->entity) == item->record.size;
}

/* Parse and validate the next item, and advance *chunk past it. Returns false at the end of the chunk, and for an
 * item that is malformed or belongs to another bucket. */
static bool item_read(struct entities *e, uint32_t bucket, struct slice *chunk, struct item *ret)
{
    struct row *head = &ret->head;
    if (chunk->size < sizeof *head) return false;
    memcpy(head, chunk->data, sizeof *head);

    size_t bytes = sizeof *head + head->key_bytes + head->record_bytes;
    if (bytes > chunk->size || head->record_bytes > (head->type == SYSTEM_ROW_JOB ? ITEM_BYTES_MAX : LINE_BYTES_MAX))
        return false;

    ret->key = chunk->data + sizeof *head;
    ret->record = (struct slice){ret->key + head->key_bytes, head->record_bytes};
    *chunk = slice_between(chunk->data + bytes, chunk->data + chunk->size);

    if (head->type < e->type_count)
        return bucket_of_key(ret->key, head->key_bytes) == bucket && item_is_sound_entity(e, ret);
    if (head->type == SYSTEM_ROW_WAITING || head->type == SYSTEM_ROW_DEAD_LETTER) return true;
    return head->type != SYSTEM_ROW_WORKER && system_row_is_sound(head) &&
           system_row_bucket(head->type, ret->key, head->key_bytes) == bucket;
}

bool chunks_are_sound(struct entities *e, uint32_t bucket, struct slice chunk)
{
    struct item item;
    bool is_sound = chunk.size > 0 && chunk.size <= CHUNK_BYTES_MAX;
    while (is_sound && chunk.size > 0) is_sound = item_read(e, bucket, &chunk, &item);
    return is_sound;
}

static void item_put(struct entities *e, struct item *item)
{
    const uint8_t type = item->head.type;
    const struct slice key = {item->key, item->head.key_bytes};
    const bool is_entity = type < SYSTEM_ROW_FIRST;
    const struct slot slot = is_entity ? entity_find_key(e, type, key) : system_row_find(e, type, key);
    if (slot.row != NULL) return;

    /* An upgrade during the move may have removed the rule for a timer that a handler has set. */
    if (is_entity && e->types[type].timers[item->head.phase] == NULL) entity_cancel_timer(&item->head);

    if (is_entity)
        entity_write(e, &slot, &item->head, &item->entity);
    else
        rows_put(entities_store_of(e, type), &slot, item->head, 0, item->record.data);
    item_account(e, &item->head, item->key, item->record.data, 1);
}

/* Insert one item. `packed_ns` is the log time at which the item was packed, and is only in the future after a
 * rewind. */
static void item_unpack(struct entities *e, struct item *item, uint32_t bucket, uint64_t packed_ns)
{
    /* Get a writable pointer to the record, which lies in e->scratch.chunks.chunk. */
    char *record = e->scratch.chunks.chunk + (item->record.data - e->scratch.chunks.chunk);

    const struct rewind rewind = {.from_ns = packed_ns, .to_ns = e->time_ns, .last_reply = UINT64_MAX};
    if (packed_ns > e->time_ns && item->head.type < KEPT_ROW_RESULT && item->head.type != SYSTEM_ROW_WAITING)
        item->head.due_ns = rewind_row(e, &rewind, &item->head, record);
    if (entities_store_of(e, item->head.type) == e->kept_rows) kept_unpack(e, &item->head, record);

    switch (item->head.type) {
    case SYSTEM_ROW_WAITING: waiting_unpack(e, item->record, bucket); break;
    case SYSTEM_ROW_DEAD_LETTER: dead_letters_unpack(e, item->record); break;
    case SYSTEM_ROW_JOB: jobs_unpack(e, item->key, item->head.due_ns, item->record); break;
    case SYSTEM_ROW_SENDER: sender_unpack(e, (struct slice){item->key, item->head.key_bytes}, item->record); break;
    default: item_put(e, item);
    }
}

bool chunks_unpack(struct entities *e, uint32_t number, struct bucket *bucket)
{
    lk_assert(bucket->state == BUCKET_STATE_UNPACKING);
    struct item item;

    for (unsigned rows = 0, chunks = 0;
         bucket->chunk_first < bucket->chunk_end && rows < STEP_ROWS && chunks < STEP_CHUNKS; chunks++) {
        /* Work on a copy, because unpacking changes the store that holds the chunk. */
        struct slice chunk = chunks_find(e, number, bucket->chunk_first);
        chunk.data = memcpy(e->scratch.chunks.chunk, chunk.data, chunk.size);
        system_row_remove(&e->background, SYSTEM_ROW_CHUNK, NUMBER_KEY(chunk_number(number, bucket->chunk_first++)));
        for (; !entities_have_failed(e) && item_read(e, number, &chunk, &item); rows++)
            item_unpack(e, &item, number, bucket->time_ns);
    }
    return bucket->chunk_first == bucket->chunk_end;
}
