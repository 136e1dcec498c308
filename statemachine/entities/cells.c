/* SPDX-License-Identifier: Apache-2.0 */
/* cells.c - see cells.h.
 * Owns: the pages, the hash table and the timers.
 *
 * - A timer is only a word in its cell. Each shelf knows the earliest timer of each page.
 * - During a snapshot, each page is copied once, by the thread that needs the page first: the machine's thread before a change,
 *   or the writer's thread. The writer writes and frees the copies. A lock is held only for the time of one copy. */
#include "statemachine/entities/cells.h"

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
    SHELVES = 128,
    NUMBER_BITS = HASH_TABLE_PLACE_BITS - 7, /* a place is the shelf's number, then the cell's number on the shelf */
    SMALL_CELL_BYTES_MAX = 1024,             /* a page has 64 small cells, or 4 large cells */
    HASH_TABLE_BYTES = 16,                   /* for each cell, roughly */
    LOCKS = 32,                              /* so that the two threads rarely want the same lock */
    CURSOR_HALF_BITS = (HASH_TABLE_HASH_BITS + 1) / 2,
    CURSOR_ROUNDS = 8,
};
static_assert(sizeof(struct cell) == 16, "no padding is hashed or written");
static_assert(SHELF_CELLS_MAX == 1 << NUMBER_BITS, "each cell has a place");

struct page_copy {
    uint64_t snapshot; /* the last snapshot for which the page was copied */
    uint8_t *bytes;    /* NULL: the copy is written, or there was no memory for it */
};

struct shelf {
    uint32_t cell_bytes, page_shift; /* a page has 1 << page_shift cells */
    uint32_t count, frozen_count;    /* of cells: now, and in the snapshot */
    /* Each array has timers.capacity items, one for each page. */
    uint8_t **pages;
    struct page_copy *copies;
    struct timers timers;
};

struct cells {
    struct shelf shelves[SHELVES];
    struct timers timers; /* an item for each shelf */
    struct hash_table table;
    cell_bucket_function *bucket_of;
    struct {
        uint64_t addresses[XXH3_SECRET_DEFAULT_SIZE / 8], cursors[XXH3_SECRET_DEFAULT_SIZE / 8];
    } secrets;
    uint64_t seeds[CELL_TYPES], counts[CELL_TYPES], stopped_counts[CELL_TYPES];
    uint64_t total, used_bytes;
    bool keeps_undo;
    struct buffer undo; /* for each change: the key, the record, and a struct undo */
    struct lockstep_hash hash;
    struct lockstep_hash unwritten; /* the hash of the frozen cells that cells_write() has not passed yet */
    bool failed;
    uint64_t snapshot; /* counts the calls of cells_freeze() */
    bool is_written;
    pthread_mutex_t locks[LOCKS]; /* by the page's number */
    uint64_t phase_counts[CELL_TYPES][CELL_PHASES];
};

struct undo {
    struct cell head;
    uint64_t existed;
};

/* --- sizes and places --- */

/* Sizes rise by 8 bytes up to 128, and then in eight steps for each doubling. */
static uint32_t size_step_bits(uint32_t bytes)
{
    return bytes <= 128 ? 3 : 28 - (uint32_t)__builtin_clz(bytes - 1);
}

uint32_t cell_bytes(const struct cell *head)
{
    uint64_t used = sizeof *head + head->key_bytes + (uint64_t)head->record_bytes;
    if (used > CELL_BYTES_MAX) return 0;
    uint32_t step = 1u << size_step_bits((uint32_t)used);
    return ((uint32_t)used + step - 1) & ~(step - 1);
}

static uint32_t shelf_number(uint32_t bytes)
{
    return 8 * (size_step_bits(bytes) - 3) + (bytes >> size_step_bits(bytes));
}

static uint32_t place_number(uint64_t place)
{
    return place & ((1u << NUMBER_BITS) - 1);
}

static uint32_t shelf_offset(const struct shelf *shelf, uint32_t number)
{
    return (number & ((1u << shelf->page_shift) - 1)) * shelf->cell_bytes;
}

static struct cell *shelf_cell(const struct shelf *shelf, uint32_t number)
{
    return (void *)(shelf->pages[number >> shelf->page_shift] + shelf_offset(shelf, number));
}

static struct cell *cells_at(const struct cells *cells, uint64_t place)
{
    return shelf_cell(&cells->shelves[place >> NUMBER_BITS], place_number(place));
}

/* The used bytes of a page, if the shelf has `count` cells. */
static size_t page_bytes(const struct shelf *shelf, uint32_t page, uint32_t count)
{
    uint32_t first = page << shelf->page_shift, end = (page + 1) << shelf->page_shift;
    return count > first ? (size_t)((count < end ? count : end) - first) * shelf->cell_bytes : 0;
}

/* Y23: the state's hash is the sum of the cells' hashes. sign: 1 or -1. */
static void cell_hash_add(struct lockstep_hash *sum, const struct cell *cell, int sign)
{
    XXH128_hash_t hash = XXH3_128bits(cell, sizeof *cell + cell->key_bytes + cell->record_bytes);
    sum->low += (uint64_t)sign * hash.low64;
    sum->high += (uint64_t)sign * hash.high64;
}

/* --- snapshots --- */

/* The caller holds the page's lock. Without memory the snapshot fails, and the machine goes on. */
static struct page_copy *page_copy_once(const struct cells *cells, struct shelf *shelf, uint32_t page)
{
    struct page_copy *copy = &shelf->copies[page];
    if (copy->snapshot == cells->snapshot) return copy;
    size_t bytes = page_bytes(shelf, page, shelf->frozen_count);
    *copy = (struct page_copy){cells->snapshot, malloc(bytes)};
    if (copy->bytes != NULL) memcpy(copy->bytes, shelf->pages[page], bytes);
    return copy;
}

/* Y22: every change of a cell begins here. */
static struct cell *cells_unfreeze(struct cells *cells, uint64_t place)
{
    struct shelf *shelf = &cells->shelves[place >> NUMBER_BITS];
    uint32_t number = place_number(place), page = number >> shelf->page_shift;
    if (number < shelf->frozen_count) {
        pthread_mutex_lock(&cells->locks[page % LOCKS]);
        (void)page_copy_once(cells, shelf, page);
        pthread_mutex_unlock(&cells->locks[page % LOCKS]);
    }
    return shelf_cell(shelf, number);
}

uint64_t cells_freeze(struct cells *cells)
{
    uint64_t count = 0;
    for (struct shelf *shelf = cells->shelves; shelf < cells->shelves + SHELVES; shelf++) {
        shelf->frozen_count = shelf->count;
        count += shelf->count;
    }
    cells->snapshot++;
    cells->is_written = false;
    cells->unwritten = cells->hash;
    return count;
}

static int page_write(struct cells *cells, const struct shelf *shelf, const uint8_t *copy, size_t bytes,
                      struct lockstep_writer *writer)
{
    for (size_t at = 0; at < bytes; at += shelf->cell_bytes) {
        const struct cell *cell = (const void *)(copy + at);
        if (cell_bytes(cell) != shelf->cell_bytes) return LOCKSTEP_ECORRUPT;
        cell_hash_add(&cells->unwritten, cell, -1);
    }
    return writer->write(writer, copy, bytes);
}

static int shelf_write(struct cells *cells, struct shelf *shelf, struct lockstep_writer *writer)
{
    int rc = 0;
    for (uint32_t page = 0; rc == 0 && page << shelf->page_shift < shelf->frozen_count; page++) {
        pthread_mutex_lock(&cells->locks[page % LOCKS]);
        struct page_copy *copy = page_copy_once(cells, shelf, page);
        uint8_t *bytes = copy->bytes;
        copy->bytes = NULL;
        pthread_mutex_unlock(&cells->locks[page % LOCKS]);
        rc = bytes != NULL ? page_write(cells, shelf, bytes, page_bytes(shelf, page, shelf->frozen_count), writer)
                           : LOCKSTEP_ENOMEM;
        free(bytes);
    }
    return rc;
}

int cells_write(struct cells *cells, struct lockstep_writer *writer)
{
    int rc = 0;
    for (struct shelf *shelf = cells->shelves; rc == 0 && shelf < cells->shelves + SHELVES; shelf++)
        if (shelf->frozen_count != 0) rc = shelf_write(cells, shelf, writer);
    cells->is_written = rc == 0;
    return rc == 0 && (cells->unwritten.low | cells->unwritten.high) != 0 ? LOCKSTEP_ECORRUPT : rc;
}

void cells_thaw(struct cells *cells)
{
    for (struct shelf *shelf = cells->shelves; shelf < cells->shelves + SHELVES; shelf++) {
        for (uint32_t page = 0; !cells->is_written && page << shelf->page_shift < shelf->frozen_count; page++) {
            free(shelf->copies[page].bytes);
            shelf->copies[page].bytes = NULL;
        }
        shelf->frozen_count = 0;
    }
}

/* --- timers --- */

/* The first cell of a page with the earliest timer. The search ends early at a timer that is due at `lowest_ns`. */
static const struct cell *page_earliest(const struct shelf *shelf, uint32_t page, uint64_t lowest_ns)
{
    const struct cell *earliest = (const void *)shelf->pages[page];
    size_t bytes = page_bytes(shelf, page, shelf->count);
    for (size_t at = shelf->cell_bytes; at < bytes && earliest->due_ns != lowest_ns; at += shelf->cell_bytes) {
        const struct cell *cell = (const void *)(shelf->pages[page] + at);
        if (cell->due_ns < earliest->due_ns) earliest = cell;
    }
    return earliest;
}

/* Change the timer of a cell that is not frozen. */
static void cells_set_due(struct cells *cells, uint64_t place, struct cell *cell, uint64_t due_ns)
{
    if (cell->due_ns == due_ns) return;
    struct shelf *shelf = &cells->shelves[place >> NUMBER_BITS];
    uint32_t page = place_number(place) >> shelf->page_shift;
    uint64_t page_ns = timers_get(&shelf->timers, page);
    bool was_earliest = cell->due_ns == page_ns;
    cell->due_ns = due_ns;
    if (due_ns >= page_ns && !was_earliest) return;
    timers_set(&shelf->timers, page, due_ns < page_ns ? due_ns : page_earliest(shelf, page, page_ns)->due_ns);
    timers_set(&cells->timers, (uint32_t)(place >> NUMBER_BITS), timers_earliest_ns(&shelf->timers));
}

uint64_t cells_due_ns(const struct cells *cells)
{
    return timers_earliest_ns(&cells->timers);
}

const struct cell *cells_earliest(const struct cells *cells)
{
    lk_assert(cells_due_ns(cells) != NEVER);
    const struct shelf *shelf = &cells->shelves[timers_winner(&cells->timers)];
    return page_earliest(shelf, timers_winner(&shelf->timers), cells_due_ns(cells));
}

void cells_change_all(struct cells *cells, uint64_t (*change)(void *context, const struct cell *cell, char *record),
                      void *context)
{
    lk_assert(!cells->keeps_undo);
    for (uint64_t shelf = 0; shelf < SHELVES && !cells->failed; shelf++)
        for (uint32_t number = 0; number < cells->shelves[shelf].count; number++) {
            uint64_t place = shelf << NUMBER_BITS | number;
            struct cell *cell = cells_unfreeze(cells, place);
            cell_hash_add(&cells->hash, cell, -1);
            cells_set_due(cells, place, cell, change(context, cell, (char *)(cell + 1) + cell->key_bytes));
            cell_hash_add(&cells->hash, cell, 1);
        }
}

/* --- finding --- */

/* Y18. XXH3 gets a whole secret, because some keys collide under every seed. */
uint64_t cells_address_hash(const struct cells *cells, uint8_t type, const char *key, size_t key_bytes)
{
    uint64_t hash = XXH3_64bits_withSecret(key, key_bytes, cells->secrets.addresses, sizeof cells->secrets.addresses);
    uint64_t bucket = cells->bucket_of == NULL ? bucket_of_key(key, key_bytes) : cells->bucket_of(type, key, key_bytes);
    if (bucket == BUCKET_NONE) bucket = BUCKETS + hash % BUCKETS;
    return bucket << HASH_TABLE_TAG_BITS | (hash ^ cells->seeds[type]) >> (64 - HASH_TABLE_TAG_BITS);
}

struct spot cells_find(const struct cells *cells, uint8_t type, const char *key, size_t key_bytes)
{
    lk_assert(key_bytes <= UINT8_MAX);
    struct spot spot = {NULL, key, type, (uint8_t)key_bytes, cells_address_hash(cells, type, key, key_bytes), 0};
    for (uint32_t nth = 0; spot.cell == NULL && (spot.place = hash_table_place(&cells->table, spot.hash, nth)) != 0;
         nth++) {
        const struct cell *cell = cells_at(cells, spot.place);
        /* Y1: equal hashes do not make equal addresses */
        if (cell->type == type && cell->key_bytes == key_bytes && memcmp(cell_key(cell), key, key_bytes) == 0)
            spot.cell = cell;
    }
    return spot;
}

void cells_prefetch(const struct cells *cells, uint64_t *hashes, size_t count)
{
    uint64_t *places = hashes;
    for (size_t i = 0; i < count; i++) hash_table_prefetch(&cells->table, hashes[i]);
    for (size_t i = 0; i < count; i++) places[i] = hash_table_place(&cells->table, hashes[i], 0);
    for (size_t i = 0; i < count; i++) {
        if (places[i] == 0) continue;
        const char *cell = (const char *)cells_at(cells, places[i]);
        __builtin_prefetch(cell);
        __builtin_prefetch(cell + cells->shelves[places[i] >> NUMBER_BITS].cell_bytes - 1);
    }
}

void cells_each(const struct cells *cells, uint8_t type, void (*visit)(void *context, const struct cell *cell),
                void *context)
{
    for (const struct shelf *shelf = cells->shelves; shelf < cells->shelves + SHELVES; shelf++)
        for (uint32_t number = 0; number < shelf->count; number++)
            if (shelf_cell(shelf, number)->type == type) visit(context, shelf_cell(shelf, number));
}

struct sampling {
    const struct cells *cells;
    void (*visit)(void *context, const struct cell *cell);
    void *context;
};

static void sampling_visit(void *context, uint64_t place)
{
    const struct sampling *sampling = context;
    sampling->visit(sampling->context, cells_at(sampling->cells, place));
}

void cells_sample(const struct cells *cells, uint32_t bucket, uint32_t count,
                  void (*visit)(void *context, const struct cell *cell), void *context)
{
    hash_table_sample(&cells->table, bucket, count, sampling_visit, &(struct sampling){cells, visit, context});
}

/* A secret permutation of the numbers with 2 * CURSOR_HALF_BITS bits, or its inverse: a Feistel network. */
static uint64_t cursor_permute(const struct cells *cells, uint64_t number, bool is_inverse)
{
    const uint64_t mask = (1u << CURSOR_HALF_BITS) - 1;
    uint64_t halves[2] = {number & mask, number >> CURSOR_HALF_BITS};
    for (unsigned i = 0; i < CURSOR_ROUNDS; i++) {
        unsigned round = is_inverse ? CURSOR_ROUNDS - 1 - i : i;
        const uint64_t input[2] = {halves[round % 2], round};
        halves[1 - round % 2] ^=
            XXH3_64bits_withSecret(input, sizeof input, cells->secrets.cursors, sizeof cells->secrets.cursors) & mask;
    }
    return halves[1] << CURSOR_HALF_BITS | halves[0];
}

/* The cursor 0 stands for the hash 0. */
static uint64_t cursor_of_hash(const struct cells *cells, uint64_t hash)
{
    return cursor_permute(cells, hash, false) ^ cursor_permute(cells, 0, false);
}

static uint64_t cursor_to_hash(const struct cells *cells, uint64_t cursor)
{
    if (cursor >> 2 * CURSOR_HALF_BITS != 0) return UINT64_MAX;
    return cursor_permute(cells, cursor ^ cursor_permute(cells, 0, false), true);
}

uint64_t cells_cursor_of(const struct cells *cells, uint32_t bucket)
{
    return cursor_of_hash(cells, (uint64_t)(bucket % BUCKETS) << HASH_TABLE_TAG_BITS);
}

uint32_t cells_cursor_bucket(const struct cells *cells, uint64_t cursor)
{
    return (uint32_t)MIN(cursor_to_hash(cells, cursor) >> HASH_TABLE_TAG_BITS, BUCKET_NONE);
}

uint64_t cells_walk(const struct cells *cells, uint64_t from, uint32_t end,
                    bool (*visit)(void *context, const struct cell *cell), void *context)
{
    bool goes_on = true;
    for (uint64_t hash = cursor_to_hash(cells, from), place;
         hash_table_seek(&cells->table, &hash) && hash >> HASH_TABLE_TAG_BITS < end; hash++) {
        if (!goes_on) return cursor_of_hash(cells, hash);
        for (uint32_t nth = 0; (place = hash_table_place(&cells->table, hash, nth)) != 0; nth++)
            goes_on &= visit(context, cells_at(cells, place));
    }
    return cells_cursor_of(cells, end);
}

/* --- changing --- */

static void cells_account(struct cells *cells, const struct cell *cell, int sign)
{
    cell_hash_add(&cells->hash, cell, sign);
    cells->phase_counts[cell->type][cell->phase % CELL_PHASES] += (uint64_t)sign;
    if (cell->condition != 0) cells->stopped_counts[cell->type] += (uint64_t)sign;
}

/* A cell of so many bytes comes or goes. */
static void cells_account_size(struct cells *cells, uint8_t type, uint32_t bytes, int sign)
{
    cells->counts[type] += (uint64_t)sign;
    cells->total += (uint64_t)sign;
    cells->used_bytes += (uint64_t)sign * (bytes + HASH_TABLE_BYTES);
}

/* Call this before the cell at this spot changes. */
static void cells_keep_undo(struct cells *cells, const struct spot *spot)
{
    struct undo undo = {{.type = spot->type, .key_bytes = spot->key_bytes}, spot->cell != NULL};
    if (undo.existed) undo.head = *spot->cell;
    cells->failed |= !buffer_append(&cells->undo, undo.existed ? cell_key(spot->cell) : spot->key,
                                    undo.head.key_bytes + undo.head.record_bytes) ||
                     !buffer_append(&cells->undo, &undo, sizeof undo);
}

/* Double the capacity for pages. The writer's thread uses the lists, so they move only under all locks. */
static bool shelf_grow(struct cells *cells, struct shelf *shelf)
{
    uint32_t before = shelf->timers.capacity, capacity = before != 0 ? 2 * before : 1;
    for (unsigned i = 0; i < LOCKS; i++) pthread_mutex_lock(&cells->locks[i]);
    uint8_t **pages = realloc(shelf->pages, capacity * sizeof *pages);
    struct page_copy *copies = realloc(shelf->copies, capacity * sizeof *copies);
    if (pages != NULL) shelf->pages = pages;
    if (copies != NULL) shelf->copies = copies;
    for (unsigned i = 0; i < LOCKS; i++) pthread_mutex_unlock(&cells->locks[i]);
    if (pages == NULL || copies == NULL) return false;
    memset(copies + before, 0, (capacity - before) * sizeof *copies);
    return timers_grow(&shelf->timers, capacity);
}

/* Add a cell without a timer to the end of its shelf. Returns the place; 0 = out of memory. */
static uint64_t cells_append(struct cells *cells, uint32_t bytes)
{
    struct shelf *shelf = &cells->shelves[shelf_number(bytes)];
    if (shelf->cell_bytes == 0) {
        shelf->cell_bytes = bytes;
        shelf->page_shift = bytes <= SMALL_CELL_BYTES_MAX ? 6 : 2;
    }
    if (shelf_offset(shelf, shelf->count) == 0) {
        uint32_t page = shelf->count >> shelf->page_shift;
        if (shelf->count == SHELF_CELLS_MAX || (page == shelf->timers.capacity && !shelf_grow(cells, shelf))) return 0;
        shelf->pages[page] = malloc((size_t)bytes << shelf->page_shift);
        if (shelf->pages[page] == NULL) return 0;
    }
    uint64_t place = (uint64_t)shelf_number(bytes) << NUMBER_BITS | shelf->count++;
    cells_unfreeze(cells, place)->due_ns = NEVER;
    return place;
}

void cells_remove(struct cells *cells, const struct spot *spot)
{
    if (spot->cell == NULL || cells->failed) return;
    if (cells->keeps_undo) cells_keep_undo(cells, spot);
    struct shelf *shelf = &cells->shelves[spot->place >> NUMBER_BITS];
    uint64_t last_place = spot->place - place_number(spot->place) + shelf->count - 1;
    struct cell *cell = cells_unfreeze(cells, spot->place), *last = cells_unfreeze(cells, last_place);
    cells_account(cells, cell, -1);
    cells_account_size(cells, cell->type, shelf->cell_bytes, -1);
    hash_table_remove(&cells->table, spot->hash, spot->place);
    if (cell != last) {
        hash_table_move(&cells->table, cells_address_hash(cells, last->type, cell_key(last), last->key_bytes),
                        last_place, spot->place);
        cells_set_due(cells, spot->place, cell, last->due_ns);
        memcpy(cell, last, shelf->cell_bytes);
    }
    cells_set_due(cells, last_place, last, NEVER);
    shelf->count--;
    if (shelf_offset(shelf, shelf->count) == 0) free(shelf->pages[shelf->count >> shelf->page_shift]);
}

void cells_put(struct cells *cells, const struct spot *spot, struct cell head, const void *record)
{
    if (cells->keeps_undo) cells_keep_undo(cells, spot);
    if (cells->failed) return;
    head.type = spot->type;
    head.key_bytes = spot->key_bytes;
    uint32_t bytes = cell_bytes(&head);
    uint64_t place = spot->place;
    lk_assert(bytes != 0);
    if (spot->cell != NULL && cell_bytes(spot->cell) == bytes) {
        cells_account(cells, spot->cell, -1);
    } else {
        cells_remove(cells, spot);
        place = cells_append(cells, bytes);
        cells->failed |= place == 0 || !hash_table_add(&cells->table, spot->hash, place);
        if (cells->failed) return;
        cells_account_size(cells, head.type, bytes, 1);
    }
    struct cell *cell = cells_unfreeze(cells, place);
    cells_set_due(cells, place, cell, head.due_ns);
    *cell = head;
    char *end = mempcpy(mempcpy(cell + 1, spot->key, head.key_bytes), record, head.record_bytes);
    memset(end, 0, (size_t)((char *)cell + bytes - end));
    cells_account(cells, cell, 1);
}

/* --- undoing --- */

void cells_begin_undo(struct cells *cells)
{
    buffer_open(&cells->undo, INT32_MAX);
    cells->keeps_undo = true;
}

size_t cells_undo_bytes(const struct cells *cells)
{
    return buffer_count(&cells->undo);
}

void cells_undo(struct cells *cells)
{
    struct undo undo;
    cells->keeps_undo = false;
    for (size_t end = buffer_count(&cells->undo); end > 0 && !cells->failed;) {
        memcpy(&undo, buffer_bytes(&cells->undo) + end - sizeof undo, sizeof undo);
        end -= sizeof undo + undo.head.key_bytes + undo.head.record_bytes;
        const char *key = (const char *)buffer_bytes(&cells->undo) + end;
        struct spot spot = cells_find(cells, undo.head.type, key, undo.head.key_bytes);
        if (undo.existed)
            cells_put(cells, &spot, undo.head, key + undo.head.key_bytes);
        else
            cells_remove(cells, &spot);
    }
    buffer_close(&cells->undo);
}

/* --- the whole --- */

bool cells_have_failed(const struct cells *cells)
{
    return cells->failed;
}

uint64_t cells_count(const struct cells *cells, uint8_t type)
{
    return cells->counts[type];
}

uint64_t cells_total(const struct cells *cells)
{
    return cells->total;
}

uint64_t cells_count_in_phase(const struct cells *cells, uint8_t type, uint8_t phase)
{
    return cells->phase_counts[type][phase % CELL_PHASES];
}

uint64_t cells_count_stopped(const struct cells *cells, uint8_t type)
{
    return cells->stopped_counts[type];
}

uint32_t cells_count_in_bucket(const struct cells *cells, uint32_t bucket)
{
    return cells->table.subtables[bucket].count;
}

uint64_t cells_used_bytes(const struct cells *cells)
{
    return cells->used_bytes;
}

struct lockstep_hash cells_hash(const struct cells *cells)
{
    return cells->hash;
}

void cells_name_type(struct cells *cells, uint8_t type, const char *name)
{
    cells->seeds[type] = XXH3_64bits(name, strlen(name));
}

/* XXH3_generateSecret() is no stable part of its library, and all builds must compute the same cursors. */
void cells_change_secret(struct cells *cells, const uint8_t secret[LOCKSTEP_SECRET_BYTES])
{
    lk_assert(cells->total == 0);
    for (uint64_t i = 0; i < sizeof cells->secrets.addresses / sizeof(uint64_t); i++) {
        cells->secrets.addresses[i] = XXH3_64bits_withSeed(secret, LOCKSTEP_SECRET_BYTES, 2 * i);
        cells->secrets.cursors[i] = XXH3_64bits_withSeed(secret, LOCKSTEP_SECRET_BYTES, 2 * i + 1);
    }
}

struct cells *cells_open(const uint8_t secret[LOCKSTEP_SECRET_BYTES], cell_bucket_function *bucket_of)
{
    struct cells *cells = calloc(1, sizeof *cells);
    if (cells == NULL) return NULL;
    cells->bucket_of = bucket_of;
    cells_change_secret(cells, secret);
    for (uint64_t type = 0; type < CELL_TYPES; type++) cells->seeds[type] = XXH3_64bits(&type, sizeof type);
    for (unsigned i = 0; i < LOCKS; i++) pthread_mutex_init(&cells->locks[i], NULL);
    if (timers_grow(&cells->timers, SHELVES)) return cells;
    cells_close(cells);
    return NULL;
}

void cells_close(struct cells *cells)
{
    if (cells == NULL) return;
    cells_thaw(cells);
    for (struct shelf *shelf = cells->shelves; shelf < cells->shelves + SHELVES; shelf++) {
        for (uint32_t page = 0; page << shelf->page_shift < shelf->count; page++) free(shelf->pages[page]);
        free(shelf->pages);
        free(shelf->copies);
        free(shelf->timers.tree);
    }
    free(cells->timers.tree);
    hash_table_close(&cells->table);
    for (unsigned i = 0; i < LOCKS; i++) pthread_mutex_destroy(&cells->locks[i]);
    free(cells);
}
