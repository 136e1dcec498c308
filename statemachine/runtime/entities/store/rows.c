/* SPDX-License-Identifier: Apache-2.0 */
/* rows.c - the in-memory store of the entity runtime. See rows.h for the interface.
 *
 * A row is a head, a key and a record in one piece of memory. Rows of the same rounded size form a "size class": an
 * array without gaps, allocated in "pages" of 4 or 64 rows. A row's "place" is its size class and its index there,
 * and the hash table maps a type and key to that place. Removing a row moves the last row of its class into the
 * hole, so no pointer to a row survives a change.
 *
 * A timer is only a word in its row. To find the earliest, one tournament tree (timers.h) selects the size class, a
 * second selects the page, and the page is scanned.
 *
 * A snapshot "freezes" the rows by recording the count of each size class. From then on each page is copied once, by
 * whichever thread needs it first: the state machine thread before a change, or the snapshot writer. The writer
 * sends and frees the copies. A lock is held only during one copy, so commands never wait for the writer's I/O.
 *
 * Owns: the pages, the hash table and the timers. */
#include "statemachine/runtime/entities/store/rows.h"

#include <assert.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#define XXH_INLINE_ALL
#include <xxhash.h>

#include "base/assert.h"
#include "base/buffer.h"
#include "lockstep/errors.h"

enum {
    SIZE_CLASSES = 128,
    /* A place is the number of the size class in 7 bits, followed by the row's number within that class. */
    NUMBER_BITS = HASH_TABLE_PLACE_BITS - 7,
    SMALL_ROW_BYTES_MAX = 1024, /* a page has 64 small rows, or 4 large rows */
    HASH_TABLE_BYTES = 16,      /* for each row, roughly */
    LOCKS = 32,                 /* so that the two threads rarely want the same lock */
    CURSOR_HALF_BITS = (HASH_TABLE_HASH_BITS + 1) / 2,
    CURSOR_ROUNDS = 8,
    UNLINKED_ROWS_MAX = 32,
};
static_assert(sizeof(struct row) == 16, "no padding is hashed or written");
static_assert(SIZE_CLASS_ROWS_MAX == 1 << NUMBER_BITS, "each row has a place");

struct page_copy {
    uint64_t snapshot; /* the last snapshot for which the page was copied */
    uint8_t *bytes;    /* NULL: the copy is written, or there was no memory for it */
};

struct size_class {
    uint32_t row_bytes, page_shift; /* a page has 1 << page_shift rows */
    uint32_t count, frozen_count;   /* of rows: now, and in the snapshot */
    /* Each array has timers.capacity items, one for each page. */
    uint8_t **pages;
    struct page_copy *copies;
    struct timers timers;
};

struct rows {
    struct size_class size_classes[SIZE_CLASSES];
    struct timers timers; /* an item for each size class */
    struct hash_table table;
    row_bucket_function *bucket_of;
    struct {
        uint64_t addresses[XXH3_SECRET_DEFAULT_SIZE / 8], cursors[XXH3_SECRET_DEFAULT_SIZE / 8];
    } secrets;
    uint64_t seeds[ROW_TYPES], counts[ROW_TYPES], stopped_counts[ROW_TYPES];
    uint64_t total, used_bytes;
    struct {
        uint64_t hash, place;
    } unlinked[UNLINKED_ROWS_MAX]; /* restored rows, batched so that their hash table inserts can be prefetched */
    uint32_t unlinked_count;
    bool keeps_undo;
    struct buffer undo; /* for each change: the key, the record, and a struct undo */
    struct lockstep_hash hash;
    struct lockstep_hash unwritten; /* the hash of the frozen rows that rows_write() has not passed yet */
    bool failed;                    /* memory has run out, and all further changes are ignored */
    uint64_t snapshot;              /* counts the calls of rows_freeze() */
    bool is_written;                /* the current snapshot has written and freed all its copies */
    pthread_mutex_t locks[LOCKS];   /* by the page's number */
    uint64_t phase_counts[ROW_TYPES][ROW_PHASES];
};

/* The trailer of an undo record: the row's previous head, or just its type and key size if the row did not exist. */
struct undo {
    struct row head;
    uint64_t existed;
};

/* --- sizes and places --- */

/* Return log2 of the granularity to which a row of this size is rounded up. Sizes grow by 8 bytes up to 128, and
 * then in eight steps per doubling, so rounding adds at most an eighth to a larger row. */
static uint32_t size_step_bits(uint32_t bytes)
{
    return bytes <= 128 ? 3 : 28 - (uint32_t)__builtin_clz(bytes - 1);
}

uint32_t row_bytes(const struct row *head)
{
    uint64_t used = sizeof *head + head->key_bytes + (uint64_t)head->record_bytes;
    if (used > ROW_BYTES_MAX) return 0;

    uint32_t step = 1u << size_step_bits((uint32_t)used);
    return ((uint32_t)used + step - 1) & ~(step - 1);
}

static uint32_t size_class_number(uint32_t bytes)
{
    return 8 * (size_step_bits(bytes) - 3) + (bytes >> size_step_bits(bytes));
}

static uint32_t place_number(uint64_t place)
{
    return place & ((1u << NUMBER_BITS) - 1);
}

static uint32_t size_class_offset(const struct size_class *size_class, uint32_t number)
{
    return (number & ((1u << size_class->page_shift) - 1)) * size_class->row_bytes;
}

static struct row *size_class_row(const struct size_class *size_class, uint32_t number)
{
    return (void *)(size_class->pages[number >> size_class->page_shift] + size_class_offset(size_class, number));
}

static struct row *rows_at(const struct rows *rows, uint64_t place)
{
    return size_class_row(&rows->size_classes[place >> NUMBER_BITS], place_number(place));
}

/* The used bytes of a page, if the size class has `count` rows. */
static size_t page_bytes(const struct size_class *size_class, uint32_t page, uint32_t count)
{
    uint32_t first = page << size_class->page_shift;
    uint32_t end = (page + 1) << size_class->page_shift;
    return count > first ? (size_t)(MIN(count, end) - first) * size_class->row_bytes : 0;
}

/* Add a row to a hash (sign 1), or subtract it (sign -1). The state's hash is a sum, so a change only needs to
 * rehash the row that it touches (Y23). */
static void row_hash_add(struct lockstep_hash *sum, const struct row *row, int sign)
{
    XXH128_hash_t hash = XXH3_128bits(row, sizeof *row + row->key_bytes + row->record_bytes);
    sum->low += (uint64_t)sign * hash.low64;
    sum->high += (uint64_t)sign * hash.high64;
}

/* --- snapshots --- */

/* Copy a page for the current snapshot, unless already copied. The caller holds the page's lock. If memory runs out,
 * only the snapshot fails. */
static struct page_copy *page_copy_once(const struct rows *rows, struct size_class *size_class, uint32_t page)
{
    struct page_copy *copy = &size_class->copies[page];
    if (copy->snapshot == rows->snapshot) return copy;

    size_t bytes = page_bytes(size_class, page, size_class->frozen_count);
    *copy = (struct page_copy){rows->snapshot, malloc(bytes)};
    if (copy->bytes != NULL) memcpy(copy->bytes, size_class->pages[page], bytes);
    return copy;
}

/* Return a writable row, after saving its page for a snapshot in progress. Every change to a row must go through
 * here (Y22). */
static struct row *rows_make_writable(struct rows *rows, uint64_t place)
{
    struct size_class *size_class = &rows->size_classes[place >> NUMBER_BITS];
    uint32_t number = place_number(place);
    uint32_t page = number >> size_class->page_shift;

    if (number < size_class->frozen_count) {
        pthread_mutex_lock(&rows->locks[page % LOCKS]);
        (void)page_copy_once(rows, size_class, page);
        pthread_mutex_unlock(&rows->locks[page % LOCKS]);
    }
    return size_class_row(size_class, number);
}

uint64_t rows_freeze(struct rows *rows)
{
    for (unsigned i = 0; i < SIZE_CLASSES; i++) rows->size_classes[i].frozen_count = rows->size_classes[i].count;

    rows->snapshot++;
    rows->is_written = false;
    rows->unwritten = rows->hash;
    return rows->total;
}

/* Write the copy of a page, and subtract its rows from rows->unwritten. Each row's size is checked first, because
 * hashing a row with a corrupt length could read beyond the copy. */
static int page_write(struct rows *rows, const struct size_class *size_class, const uint8_t *copy, size_t bytes,
                      struct lockstep_writer *writer)
{
    for (size_t at = 0; at < bytes; at += size_class->row_bytes) {
        const struct row *row = (const void *)(copy + at);
        if (row_bytes(row) != size_class->row_bytes) return LOCKSTEP_ECORRUPT;
        row_hash_add(&rows->unwritten, row, -1);
    }
    return writer->write(writer, copy, bytes);
}

static int size_class_write(struct rows *rows, struct size_class *size_class, struct lockstep_writer *writer)
{
    int rc = 0;
    for (uint32_t page = 0; rc == 0 && page << size_class->page_shift < size_class->frozen_count; page++) {
        /* Take ownership of the copy under the lock, but write it outside, because the writer may block. */
        pthread_mutex_lock(&rows->locks[page % LOCKS]);
        struct page_copy *copy = page_copy_once(rows, size_class, page);
        uint8_t *bytes = copy->bytes;
        copy->bytes = NULL;
        pthread_mutex_unlock(&rows->locks[page % LOCKS]);

        rc = bytes != NULL
                 ? page_write(rows, size_class, bytes, page_bytes(size_class, page, size_class->frozen_count), writer)
                 : LOCKSTEP_ENOMEM;
        free(bytes);
    }
    return rc;
}

int rows_write(struct rows *rows, struct lockstep_writer *writer)
{
    int rc = 0;
    for (struct size_class *size_class = rows->size_classes; rc == 0 && size_class < rows->size_classes + SIZE_CLASSES;
         size_class++)
        if (size_class->frozen_count != 0) rc = size_class_write(rows, size_class, writer);
    rows->is_written = rc == 0;

    /* Every written row was subtracted from the frozen hash. A remainder means that memory was corrupted. */
    return rc == 0 && (rows->unwritten.low | rows->unwritten.high) != 0 ? LOCKSTEP_ECORRUPT : rc;
}

void rows_thaw(struct rows *rows)
{
    for (struct size_class *size_class = rows->size_classes; size_class < rows->size_classes + SIZE_CLASSES;
         size_class++) {
        /* A complete snapshot has already freed all copies. */
        for (uint32_t page = 0; !rows->is_written && page << size_class->page_shift < size_class->frozen_count;
             page++) {
            free(size_class->copies[page].bytes);
            size_class->copies[page].bytes = NULL;
        }
        size_class->frozen_count = 0;
    }
}

/* --- timers --- */

/* The first row of a page with the earliest timer. The search ends early at a timer that is due at `lowest_ns`. */
static const struct row *page_earliest(const struct size_class *size_class, uint32_t page, uint64_t lowest_ns)
{
    const struct row *earliest = (const void *)size_class->pages[page];
    size_t bytes = page_bytes(size_class, page, size_class->count);
    for (size_t at = size_class->row_bytes; at < bytes && earliest->due_ns != lowest_ns; at += size_class->row_bytes) {
        const struct row *row = (const void *)(size_class->pages[page] + at);
        if (row->due_ns < earliest->due_ns) earliest = row;
    }
    return earliest;
}

/* Change a row's timer, and update the minimum of its page and size class. `row` is from rows_make_writable(). */
static void rows_set_due(struct rows *rows, uint64_t place, struct row *row, uint64_t due_ns)
{
    if (row->due_ns == due_ns) return;

    struct size_class *size_class = &rows->size_classes[place >> NUMBER_BITS];
    uint32_t page = place_number(place) >> size_class->page_shift;
    uint64_t page_ns = timers_get(&size_class->timers, page);
    bool was_earliest = row->due_ns == page_ns;
    row->due_ns = due_ns;
    if (due_ns >= page_ns && !was_earliest) return;

    /* The page only needs a scan if its earliest timer was postponed. */
    timers_set(&size_class->timers, page, due_ns < page_ns ? due_ns : page_earliest(size_class, page, page_ns)->due_ns);
    timers_set(&rows->timers, (uint32_t)(place >> NUMBER_BITS), timers_earliest_ns(&size_class->timers));
}

uint64_t rows_due_ns(const struct rows *rows)
{
    return timers_earliest_ns(&rows->timers);
}

const struct row *rows_earliest(const struct rows *rows)
{
    lk_assert(rows_due_ns(rows) != NEVER);
    const struct size_class *size_class = &rows->size_classes[timers_winner(&rows->timers)];
    return page_earliest(size_class, timers_winner(&size_class->timers), rows_due_ns(rows));
}

void rows_change_all(struct rows *rows, uint64_t (*change)(void *context, const struct row *row, char *record),
                     void *context)
{
    lk_assert(!rows->keeps_undo);

    for (uint64_t size_class = 0; size_class < SIZE_CLASSES && !rows->failed; size_class++)
        for (uint32_t number = 0; number < rows->size_classes[size_class].count; number++) {
            uint64_t place = size_class << NUMBER_BITS | number;
            struct row *row = rows_make_writable(rows, place);
            row_hash_add(&rows->hash, row, -1);
            rows_set_due(rows, place, row, change(context, row, (char *)(row + 1) + row->key_bytes));
            row_hash_add(&rows->hash, row, 1);
        }
}

/* --- finding --- */

/* The hash starts with the bucket, so that each bucket has its own subtable. XXH3 gets a whole secret instead of a
 * seed, because some keys collide under every seed (Y18). */
uint64_t rows_address_hash(const struct rows *rows, uint8_t type, const char *key, size_t key_bytes)
{
    uint64_t hash = XXH3_64bits_withSecret(key, key_bytes, rows->secrets.addresses, sizeof rows->secrets.addresses);
    uint64_t bucket = rows->bucket_of == NULL ? bucket_of_key(key, key_bytes) : rows->bucket_of(type, key, key_bytes);
    if (bucket == BUCKET_NONE) bucket = BUCKETS + hash % BUCKETS;
    return bucket << HASH_TABLE_TAG_BITS | (hash ^ rows->seeds[type]) >> (64 - HASH_TABLE_TAG_BITS);
}

static struct slot rows_find_by_hash(const struct rows *rows, uint8_t type, const char *key, size_t key_bytes,
                                     uint64_t hash)
{
    lk_assert(key_bytes <= UINT8_MAX);
    struct slot slot = {NULL, key, type, (uint8_t)key_bytes, hash, 0};

    for (uint32_t nth = 0; slot.row == NULL; nth++) {
        slot.place = hash_table_place(&rows->table, slot.hash, nth);
        if (slot.place == 0) break;

        const struct row *row = rows_at(rows, slot.place);
        /* Different addresses can have the same hash (Y1). */
        if (row->type == type && row->key_bytes == key_bytes && memcmp(row_key(row), key, key_bytes) == 0)
            slot.row = row;
    }
    return slot;
}

struct slot rows_find(const struct rows *rows, uint8_t type, const char *key, size_t key_bytes)
{
    return rows_find_by_hash(rows, type, key, key_bytes, rows_address_hash(rows, type, key, key_bytes));
}

void rows_prefetch(const struct rows *rows, uint64_t *hashes, size_t count)
{
    uint64_t *places = hashes;

    /* Each pass depends on the memory that the previous pass requested, so the cache misses within a pass overlap. */
    for (size_t i = 0; i < count; i++) hash_table_prefetch(&rows->table, hashes[i]);
    for (size_t i = 0; i < count; i++) places[i] = hash_table_place(&rows->table, hashes[i], 0);
    for (size_t i = 0; i < count; i++) {
        if (places[i] == 0) continue;
        const char *row = (const char *)rows_at(rows, places[i]);
        __builtin_prefetch(row);
        __builtin_prefetch(row + rows->size_classes[places[i] >> NUMBER_BITS].row_bytes - 1);
    }
}

/* A cursor is the number of a size class, and in its lower half the number of a row. */
const struct row *rows_next(const struct rows *rows, uint8_t type, uint64_t *cursor)
{
    for (; *cursor >> 32 < SIZE_CLASSES; *cursor = (*cursor | UINT32_MAX) + 1) {
        const struct size_class *size_class = &rows->size_classes[*cursor >> 32];
        while ((uint32_t)*cursor < size_class->count) {
            const struct row *row = size_class_row(size_class, (uint32_t)*cursor);
            (*cursor)++;
            if (row->type == type) return row;
        }
    }
    return NULL;
}

void rows_each(const struct rows *rows, uint8_t type, void (*visit)(void *context, const struct row *row),
               void *context)
{
    uint64_t cursor = 0;
    for (const struct row *row; (row = rows_next(rows, type, &cursor)) != NULL;) visit(context, row);
}

struct sampling {
    const struct rows *rows;
    void (*visit)(void *context, const struct row *row);
    void *context;
};

static void sampling_visit(void *context, uint64_t place)
{
    const struct sampling *sampling = context;
    sampling->visit(sampling->context, rows_at(sampling->rows, place));
}

void rows_sample(const struct rows *rows, uint32_t bucket, uint32_t count,
                 void (*visit)(void *context, const struct row *row), void *context)
{
    hash_table_sample(&rows->table, bucket, count, sampling_visit, &(struct sampling){rows, visit, context});
}

/* Encrypt or decrypt a number of 2 * CURSOR_HALF_BITS bits with a Feistel network. A listing's cursor is a position
 * in hash order, and is given to clients. Without encryption it would reveal the hashes of keys, which helps an
 * attacker to find keys that collide. */
static uint64_t cursor_permute(const struct rows *rows, uint64_t number, bool is_inverse)
{
    const uint64_t mask = (1u << CURSOR_HALF_BITS) - 1;
    uint64_t halves[2] = {number & mask, number >> CURSOR_HALF_BITS};

    for (unsigned i = 0; i < CURSOR_ROUNDS; i++) {
        unsigned round = is_inverse ? CURSOR_ROUNDS - 1 - i : i;
        const uint64_t input[2] = {halves[round % 2], round};
        halves[1 - round % 2] ^=
            XXH3_64bits_withSecret(input, sizeof input, rows->secrets.cursors, sizeof rows->secrets.cursors) & mask;
    }
    return halves[1] << CURSOR_HALF_BITS | halves[0];
}

/* Turn a hash into a cursor. The XOR makes cursor 0 stand for hash 0, so that 0 means "from the beginning" whatever
 * the secret is. */
static uint64_t cursor_of_hash(const struct rows *rows, uint64_t hash)
{
    return cursor_permute(rows, hash, false) ^ cursor_permute(rows, 0, false);
}

/* The inverse of cursor_of_hash(). A cursor that is out of range gives UINT64_MAX, which lies after every row. */
static uint64_t cursor_to_hash(const struct rows *rows, uint64_t cursor)
{
    if (cursor >> 2 * CURSOR_HALF_BITS != 0) return UINT64_MAX;
    return cursor_permute(rows, cursor ^ cursor_permute(rows, 0, false), true);
}

uint64_t rows_cursor_of(const struct rows *rows, uint32_t bucket)
{
    return cursor_of_hash(rows, (uint64_t)(bucket % BUCKETS) << HASH_TABLE_TAG_BITS);
}

uint32_t rows_cursor_bucket(const struct rows *rows, uint64_t cursor)
{
    return (uint32_t)MIN(cursor_to_hash(rows, cursor) >> HASH_TABLE_TAG_BITS, BUCKET_NONE);
}

uint64_t rows_walk(const struct rows *rows, uint64_t from, uint32_t end,
                   bool (*visit)(void *context, const struct row *row), void *context)
{
    bool wants_more = true;

    for (uint64_t hash = cursor_to_hash(rows, from); hash_table_seek(&rows->table, &hash); hash++) {
        if (hash >> HASH_TABLE_TAG_BITS >= end) break;
        if (!wants_more) return cursor_of_hash(rows, hash);

        /* A cursor cannot point between rows with the same hash, so visit all of them. */
        for (uint32_t nth = 0;; nth++) {
            uint64_t place = hash_table_place(&rows->table, hash, nth);
            if (place == 0) break;
            wants_more &= visit(context, rows_at(rows, place));
        }
    }
    return rows_cursor_of(rows, end);
}

/* --- changing --- */

/* Add a row to the hash and to the counts by phase (sign 1), or take it out of them (sign -1). */
static void rows_account(struct rows *rows, const struct row *row, int sign)
{
    row_hash_add(&rows->hash, row, sign);
    rows->phase_counts[row->type][row->phase % ROW_PHASES] += (uint64_t)sign;
    if (row->condition != 0) rows->stopped_counts[row->type] += (uint64_t)sign;
}

/* Account for a row that is added (sign 1) or removed (sign -1). */
static void rows_account_size(struct rows *rows, uint8_t type, uint32_t bytes, int sign)
{
    rows->counts[type] += (uint64_t)sign;
    rows->total += (uint64_t)sign;
    rows->used_bytes += (uint64_t)sign * (bytes + HASH_TABLE_BYTES);
}

/* Append the current content of a slot to the undo log. Call this before the row changes. */
static void rows_keep_undo(struct rows *rows, const struct slot *slot)
{
    struct undo undo = {{.type = slot->type, .key_bytes = slot->key_bytes}, slot->row != NULL};
    if (undo.existed) undo.head = *slot->row;

    /* The struct comes last, so that rows_undo() can read the log backwards. */
    const char *key_and_record = undo.existed ? row_key(slot->row) : slot->key;
    bool is_saved = buffer_append(&rows->undo, key_and_record, undo.head.key_bytes + undo.head.record_bytes) &&
                    buffer_append(&rows->undo, &undo, sizeof undo);
    if (!is_saved) rows->failed = true;
}

/* Double the number of pages that a size class can hold. The snapshot writer reads both arrays under any one of the
 * locks, so all locks are held while realloc() moves them. */
static bool size_class_grow(struct rows *rows, struct size_class *size_class)
{
    uint32_t before = size_class->timers.capacity;
    uint32_t capacity = before != 0 ? 2 * before : 1;

    for (unsigned i = 0; i < LOCKS; i++) pthread_mutex_lock(&rows->locks[i]);
    uint8_t **pages = realloc(size_class->pages, capacity * sizeof *pages);
    struct page_copy *copies = realloc(size_class->copies, capacity * sizeof *copies);
    if (pages != NULL) size_class->pages = pages;
    if (copies != NULL) size_class->copies = copies;
    for (unsigned i = 0; i < LOCKS; i++) pthread_mutex_unlock(&rows->locks[i]);
    if (pages == NULL || copies == NULL) return false;

    memset(copies + before, 0, (capacity - before) * sizeof *copies);
    return timers_grow(&size_class->timers, capacity);
}

/* Add a row without a timer to the end of its size class. Returns the place; 0 = out of memory. */
static uint64_t rows_append(struct rows *rows, uint32_t bytes)
{
    struct size_class *size_class = &rows->size_classes[size_class_number(bytes)];
    if (size_class->row_bytes == 0) {
        size_class->row_bytes = bytes;
        size_class->page_shift = bytes <= SMALL_ROW_BYTES_MAX ? 6 : 2;
    }

    if (size_class_offset(size_class, size_class->count) == 0) {
        uint32_t page = size_class->count >> size_class->page_shift;
        if (size_class->count == SIZE_CLASS_ROWS_MAX) return 0;
        if (page == size_class->timers.capacity && !size_class_grow(rows, size_class)) return 0;

        size_class->pages[page] = malloc((size_t)bytes << size_class->page_shift);
        if (size_class->pages[page] == NULL) return 0;
    }

    uint64_t place = (uint64_t)size_class_number(bytes) << NUMBER_BITS | size_class->count++;
    rows_make_writable(rows, place)->due_ns = NEVER;
    return place;
}

void rows_remove(struct rows *rows, const struct slot *slot)
{
    if (slot->row == NULL || rows->failed) return;
    if (rows->keeps_undo) rows_keep_undo(rows, slot);

    struct size_class *size_class = &rows->size_classes[slot->place >> NUMBER_BITS];
    uint64_t last_place = slot->place - place_number(slot->place) + size_class->count - 1;
    struct row *row = rows_make_writable(rows, slot->place);
    struct row *last = rows_make_writable(rows, last_place);

    rows_account(rows, row, -1);
    rows_account_size(rows, row->type, size_class->row_bytes, -1);
    hash_table_remove(&rows->table, slot->hash, slot->place);

    /* Move the last row into the hole. Without gaps, a restore puts every row back in the same place (Y23). */
    if (row != last) {
        hash_table_move(&rows->table, rows_address_hash(rows, last->type, row_key(last), last->key_bytes), last_place,
                        slot->place);
        rows_set_due(rows, slot->place, row, last->due_ns);
        memcpy(row, last, size_class->row_bytes);
    }

    rows_set_due(rows, last_place, last, NEVER);
    size_class->count--;
    if (size_class_offset(size_class, size_class->count) == 0)
        free(size_class->pages[size_class->count >> size_class->page_shift]);
}

/* Write a row's content to its place. The caller has already taken any previous content out of the hash. */
static void rows_fill(struct rows *rows, uint64_t place, struct row head, const char *key, const void *record)
{
    struct row *row = rows_make_writable(rows, place);
    rows_set_due(rows, place, row, head.due_ns);
    *row = head;

    /* The padding is written to snapshots, and must therefore be zero. */
    char *end = mempcpy(row + 1, key, head.key_bytes);
    end = mempcpy(end, record, head.record_bytes);
    memset(end, 0, (size_t)((char *)row + rows->size_classes[place >> NUMBER_BITS].row_bytes - end));
    rows_account(rows, row, 1);
}

void rows_put(struct rows *rows, const struct slot *slot, struct row head, const void *record)
{
    if (rows->keeps_undo) rows_keep_undo(rows, slot);
    if (rows->failed) return;

    head.type = slot->type;
    head.key_bytes = slot->key_bytes;
    uint32_t bytes = row_bytes(&head);
    uint64_t place = slot->place;
    lk_assert(bytes != 0);

    /* Overwrite in place, unless the row moves to another size class. */
    if (slot->row != NULL && row_bytes(slot->row) == bytes) {
        rows_account(rows, slot->row, -1);
    } else {
        rows_remove(rows, slot);
        place = rows_append(rows, bytes);
        rows->failed |= place == 0 || !hash_table_add(&rows->table, slot->hash, place);
        if (rows->failed) return;
        rows_account_size(rows, head.type, bytes, 1);
    }
    rows_fill(rows, place, head, slot->key, record);
}

bool rows_restore(struct rows *rows, struct row head, const char *key, const void *record)
{
    const uint32_t bytes = row_bytes(&head);
    lk_assert(bytes != 0);

    const uint64_t hash = rows_address_hash(rows, head.type, key, head.key_bytes);
    const uint64_t place = rows_append(rows, bytes);
    rows->failed |= place == 0;
    if (rows->failed) return false;

    rows_account_size(rows, head.type, bytes, 1);
    rows_fill(rows, place, head, key, record);

    rows->unlinked[rows->unlinked_count].hash = hash;
    rows->unlinked[rows->unlinked_count++].place = place;
    return rows->unlinked_count < UNLINKED_ROWS_MAX || rows_link_restored(rows);
}

bool rows_link_restored(struct rows *rows)
{
    const uint32_t count = rows->unlinked_count;
    rows->unlinked_count = 0;

    for (uint32_t i = 0; i < count; i++) hash_table_prefetch(&rows->table, rows->unlinked[i].hash);
    for (uint32_t i = 0; i < count && !rows->failed; i++) {
        const struct row *row = rows_at(rows, rows->unlinked[i].place);
        if (rows_find_by_hash(rows, row->type, row_key(row), row->key_bytes, rows->unlinked[i].hash).row != NULL)
            return false;
        rows->failed = !hash_table_add(&rows->table, rows->unlinked[i].hash, rows->unlinked[i].place);
    }
    return !rows->failed;
}

/* --- undoing --- */

void rows_begin_undo(struct rows *rows)
{
    buffer_open(&rows->undo, INT32_MAX);
    rows->keeps_undo = true;
}

size_t rows_undo_bytes(const struct rows *rows)
{
    return buffer_count(&rows->undo);
}

void rows_undo(struct rows *rows)
{
    struct undo undo;
    rows->keeps_undo = false;

    /* Undo the newest change first, so that a row that changed several times ends up with its original content. Rows
     * are looked up by key, because they may have moved. */
    for (size_t end = buffer_count(&rows->undo); end > 0 && !rows->failed;) {
        memcpy(&undo, buffer_bytes(&rows->undo) + end - sizeof undo, sizeof undo);
        end -= sizeof undo + undo.head.key_bytes + undo.head.record_bytes;
        const char *key = (const char *)buffer_bytes(&rows->undo) + end;

        struct slot slot = rows_find(rows, undo.head.type, key, undo.head.key_bytes);
        if (undo.existed)
            rows_put(rows, &slot, undo.head, key + undo.head.key_bytes);
        else
            rows_remove(rows, &slot);
    }

    buffer_close(&rows->undo);
}

/* --- totals, open and close --- */

bool rows_have_failed(const struct rows *rows)
{
    return rows->failed;
}

uint64_t rows_count(const struct rows *rows, uint8_t type)
{
    return rows->counts[type];
}

uint64_t rows_total(const struct rows *rows)
{
    return rows->total;
}

uint64_t rows_count_in_phase(const struct rows *rows, uint8_t type, uint8_t phase)
{
    return rows->phase_counts[type][phase % ROW_PHASES];
}

uint64_t rows_count_stopped(const struct rows *rows, uint8_t type)
{
    return rows->stopped_counts[type];
}

uint32_t rows_count_in_bucket(const struct rows *rows, uint32_t bucket)
{
    return rows->table.subtables[bucket].count;
}

uint64_t rows_used_bytes(const struct rows *rows)
{
    return rows->used_bytes;
}

struct lockstep_hash rows_hash(const struct rows *rows)
{
    return rows->hash;
}

void rows_name_type(struct rows *rows, uint8_t type, const char *name)
{
    rows->seeds[type] = XXH3_64bits(name, strlen(name));
}

/* The secrets are derived by hand. XXH3_generateSecret() is not a stable part of xxHash, and all builds must compute
 * the same cursors. */
void rows_change_secret(struct rows *rows, const uint8_t secret[LOCKSTEP_SECRET_BYTES])
{
    lk_assert(rows->total == 0);
    for (uint64_t i = 0; i < sizeof rows->secrets.addresses / sizeof(uint64_t); i++) {
        rows->secrets.addresses[i] = XXH3_64bits_withSeed(secret, LOCKSTEP_SECRET_BYTES, 2 * i);
        rows->secrets.cursors[i] = XXH3_64bits_withSeed(secret, LOCKSTEP_SECRET_BYTES, 2 * i + 1);
    }
}

struct rows *rows_open(const uint8_t secret[LOCKSTEP_SECRET_BYTES], row_bucket_function *bucket_of)
{
    struct rows *rows = calloc(1, sizeof *rows);
    if (rows == NULL) return NULL;

    rows->bucket_of = bucket_of;
    rows_change_secret(rows, secret);
    for (uint64_t type = 0; type < ROW_TYPES; type++) rows->seeds[type] = XXH3_64bits(&type, sizeof type);
    for (unsigned i = 0; i < LOCKS; i++) pthread_mutex_init(&rows->locks[i], NULL);
    if (timers_grow(&rows->timers, SIZE_CLASSES)) return rows;

    rows_close(rows);
    return NULL;
}

void rows_close(struct rows *rows)
{
    if (rows == NULL) return;

    rows_thaw(rows);
    for (struct size_class *size_class = rows->size_classes; size_class < rows->size_classes + SIZE_CLASSES;
         size_class++) {
        for (uint32_t page = 0; page << size_class->page_shift < size_class->count; page++)
            free(size_class->pages[page]);
        free(size_class->pages);
        free(size_class->copies);
        free(size_class->timers.tree);
    }

    free(rows->timers.tree);
    hash_table_close(&rows->table);
    for (unsigned i = 0; i < LOCKS; i++) pthread_mutex_destroy(&rows->locks[i]);
    free(rows);
}
