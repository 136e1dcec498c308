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
 * before it is unpacked.
 * Rules, defined in ../README.md: SH1 bucket-is-the-unit; SH7 move. */
#include <stdlib.h>
#include <xxhash.h>

#include "statemachine/runtime/entities/shards/shards.h"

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

struct word chunks_find(const struct entities *e, uint32_t bucket, uint32_t index)
{
    const struct row *row = system_row_find(e, SYSTEM_ROW_CHUNK, NUMBER_KEY(chunk_number(bucket, index))).row;
    return row != NULL ? (struct word){row_record(row), row->record_bytes} : word_of("");
}

void chunks_append(struct entities *e, uint32_t number, struct bucket *bucket, struct word chunk)
{
    lk_assert(chunk.bytes > 0 && chunk.bytes <= CHUNK_BYTES_MAX);
    lk_assert(bucket->state == BUCKET_STATE_PACKING || bucket->state == BUCKET_STATE_RECEIVING);

    system_row_write(&e->background, SYSTEM_ROW_CHUNK, NUMBER_KEY(chunk_number(number, bucket->chunk_end++)),
                     chunk.text, chunk.bytes);
    bucket->bytes += chunk.bytes;
    bucket->sum = XXH3_64bits_withSeed(chunk.text, chunk.bytes, bucket->sum);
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
    struct buffer chosen; /* a struct chosen_row for each row of this step */
};

struct chosen_row {
    uint8_t type, key_bytes;
    char key[UINT8_MAX];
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
                      (struct word){packing->e->scratch.chunks.chunk, packing->bytes});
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

/* Remove one row from the store and pack it. No event is emitted, because the entity has not ended. */
static void packing_take(struct packing *packing, struct rows *rows, const struct chosen_row *chosen)
{
    struct entities *e = packing->e;
    char *item = e->scratch.chunks.item;
    struct slot slot = rows_find(rows, chosen->type, chosen->key, chosen->key_bytes);
    if (slot.row == NULL) return; /* already packed together with its job */

    struct row head = *slot.row;
    if (head.type == SYSTEM_ROW_JOB || head.type == SYSTEM_ROW_WORKER) {
        if (jobs_pack(e, chosen->key, &head, item)) packing_add(packing, head, chosen->key);
        return;
    }

    memcpy(item, row_record(slot.row), head.record_bytes);
    if (rows == e->rows) indexes_update(e, &slot, NULL, NULL);
    /* Each shard has its own clock for replies. */
    if (rows == e->kept_rows) head.due_ns = kept_time_left_ns(e, head.due_ns);

    rows_remove(rows, &slot);
    item_account(e, &head, chosen->key, item, -1);
    packing_add(packing, head, chosen->key);
}

/* Remember a row's key for packing. The row cannot be removed yet, because that would disturb the hash table that is
 * being visited. */
static void packing_choose(void *context, const struct row *row)
{
    struct packing *packing = context;
    struct chosen_row chosen = {.type = row->type, .key_bytes = row->key_bytes};
    memcpy(chosen.key, row_key(row), row->key_bytes);
    packing->e->has_failed |= !buffer_append(&packing->chosen, &chosen, sizeof chosen);
}

/* Order rows by type and key. Keys are compared from their last byte, which sorts little-endian numbers by value, so
 * the jobs of one step keep their order. */
static int chosen_row_compare(const void *left, const void *right)
{
    const struct chosen_row *a = left, *b = right;
    if (a->type != b->type) return a->type - b->type;
    if (a->key_bytes != b->key_bytes) return a->key_bytes - b->key_bytes;
    for (size_t i = a->key_bytes; i-- > 0;)
        if (a->key[i] != b->key[i]) return (uint8_t)a->key[i] - (uint8_t)b->key[i];
    return 0;
}

/* Pack as many of the bucket's rows in this store as the budget allows. Returns true if none is left.
 *
 * The rows are sorted first. Replicas visit rows with equal hashes in different orders, and would otherwise build
 * different chunks and diverge (Y23). */
static bool packing_drain_store(struct packing *packing, struct rows *rows)
{
    buffer_clear(&packing->chosen);
    rows_sample(rows, packing->number, STEP_ROWS, packing_choose, packing);

    size_t count = buffer_count(&packing->chosen) / sizeof(struct chosen_row);
    struct chosen_row *chosen = (void *)packing->chosen.memory;
    if (count > 0) qsort(chosen, count, sizeof *chosen, chosen_row_compare);
    for (size_t i = 0; i < count && packing_has_budget(packing); i++) packing_take(packing, rows, &chosen[i]);
    return rows_count_in_bucket(rows, packing->number) == 0;
}

static bool packing_do_stage(struct packing *packing)
{
    struct entities *e = packing->e;
    switch (packing->bucket->stage) {
    case STAGE_WAITING: return packing_walk(packing, &e->metadata.waiting, SYSTEM_ROW_WAITING, waiting_pack);
    case STAGE_DEAD_LETTERS:
        return packing_walk(packing, &e->metadata.background.dead_letters, SYSTEM_ROW_DEAD_LETTER, dead_letters_pack);
    case STAGE_ENTITIES: return packing_drain_store(packing, e->rows);
    case STAGE_SYSTEM_ROWS: return packing_drain_store(packing, e->system_rows);
    default: return packing_drain_store(packing, e->kept_rows);
    }
}

bool chunks_pack(struct entities *e, uint32_t number, struct bucket *bucket)
{
    lk_assert(!bucket_is_served(e, number)); /* SH7: no turn changes what is packed */

    struct packing packing = {e, number, bucket, 0, STEP_ROWS, bucket->chunk_end + STEP_CHUNKS, {0}};
    buffer_open(&packing.chosen, INT32_MAX);
    while (bucket->stage < STAGES && packing_has_budget(&packing) && packing_do_stage(&packing)) bucket->stage++;
    packing_flush(&packing);
    buffer_close(&packing.chosen);
    return bucket->stage >= STAGES;
}

/* --- unpacking --- */

struct item {
    struct row head;
    const char *key;
    struct word record;
    struct record_capacity entity; /* the record of an entity, aligned and whole */
};

/* Validate an entity from a chunk against its type, and copy its record to item->entity. */
static bool item_is_sound_entity(struct entities *e, struct item *item)
{
    const struct type *type = &e->types[item->head.type];
    const struct lockstep_layout *layout = type->behaviour->record;
    if (key_flaw((struct word){item->key, item->head.key_bytes}) != NULL || item->head.phase >= type->phase_count ||
        item->head.condition > CONDITION_OVERDUE || item->record.bytes > layout->bytes)
        return false;

    entity_load(e, item->head.type, NULL, &item->entity);
    memcpy(&item->entity, item->record.text, item->record.bytes);
    return record_clean(layout, &item->entity, e->why) &&
           record_stored_bytes(layout, &item->entity) == item->record.bytes;
}

/* Parse and validate the next item, and advance *chunk past it. Returns false at the end of the chunk, and for an
 * item that is malformed or belongs to another bucket. */
static bool item_read(struct entities *e, uint32_t bucket, struct word *chunk, struct item *ret)
{
    struct row *head = &ret->head;
    if (chunk->bytes < sizeof *head) return false;
    memcpy(head, chunk->text, sizeof *head);

    size_t bytes = sizeof *head + head->key_bytes + head->record_bytes;
    if (bytes > chunk->bytes || head->record_bytes > (head->type == SYSTEM_ROW_JOB ? ITEM_BYTES_MAX : LINE_BYTES_MAX))
        return false;

    ret->key = chunk->text + sizeof *head;
    ret->record = (struct word){ret->key + head->key_bytes, head->record_bytes};
    *chunk = word_between(chunk->text + bytes, chunk->text + chunk->bytes);

    if (head->type < e->type_count)
        return bucket_of_key(ret->key, head->key_bytes) == bucket && item_is_sound_entity(e, ret);
    if (head->type == SYSTEM_ROW_WAITING || head->type == SYSTEM_ROW_DEAD_LETTER) return true;
    return head->type != SYSTEM_ROW_WORKER && system_row_is_sound(head) &&
           system_row_bucket(head->type, ret->key, head->key_bytes) == bucket;
}

bool chunks_are_sound(struct entities *e, uint32_t bucket, struct word chunk)
{
    struct item item;
    bool is_sound = chunk.bytes > 0 && chunk.bytes <= CHUNK_BYTES_MAX;
    while (is_sound && chunk.bytes > 0) is_sound = item_read(e, bucket, &chunk, &item);
    return is_sound;
}

static void item_put(struct entities *e, struct item *item)
{
    struct rows *rows = entities_store_of(e, item->head.type);
    struct slot slot = rows_find(rows, item->head.type, item->key, item->head.key_bytes);
    if (slot.row != NULL) return;

    if (rows == e->rows) indexes_update(e, &slot, &item->head, &item->entity);
    rows_put(rows, &slot, item->head, rows == e->rows ? (const void *)&item->entity : item->record.text);
    item_account(e, &item->head, item->key, item->record.text, 1);
}

/* Insert one item. `packed_ns` is the log time at which the item was packed, and is only in the future after a
 * rewind. */
static void item_unpack(struct entities *e, struct item *item, uint32_t bucket, uint64_t packed_ns)
{
    /* Get a writable pointer to the record, which lies in e->scratch.chunks.chunk. */
    char *record = e->scratch.chunks.chunk + (item->record.text - e->scratch.chunks.chunk);
    if (packed_ns > e->time_ns && item->head.type < KEPT_ROW_RESULT && item->head.type != SYSTEM_ROW_WAITING)
        item->head.due_ns = tick_rewind_row(e, packed_ns, &item->head, record);
    if (entities_store_of(e, item->head.type) == e->kept_rows) kept_unpack(e, &item->head, record);

    switch (item->head.type) {
    case SYSTEM_ROW_WAITING: waiting_unpack(e, item->record, bucket); break;
    case SYSTEM_ROW_DEAD_LETTER: dead_letters_unpack(e, item->record); break;
    case SYSTEM_ROW_JOB: jobs_unpack(e, item->key, item->head.due_ns, item->record); break;
    case SYSTEM_ROW_SENDER: sender_unpack(e, (struct word){item->key, item->head.key_bytes}, item->record); break;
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
        struct word chunk = chunks_find(e, number, bucket->chunk_first);
        chunk.text = memcpy(e->scratch.chunks.chunk, chunk.text, chunk.bytes);
        system_row_remove(&e->background, SYSTEM_ROW_CHUNK, NUMBER_KEY(chunk_number(number, bucket->chunk_first++)));
        for (; !entities_have_failed(e) && item_read(e, number, &chunk, &item); rows++)
            item_unpack(e, &item, number, bucket->time_ns);
    }
    return bucket->chunk_first == bucket->chunk_end;
}
