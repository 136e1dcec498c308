/* SPDX-License-Identifier: Apache-2.0 */
/* kv_store.c - a hash table with open addressing. Its slots are stored in chunks, its entries in slabs by size.
 * Thread: the machine's; another thread may read a frozen state. Owns: tables, slabs, large entries.
 *
 *   table -> chunks of slots {hash, entry} -> entry {hash of the value's whole 16-byte blocks,
 *                                                    lengths, key, value, unused space}
 *
 * KV1 same-on-all-replicas: the hash function has no seed. The price: a client can choose keys that collide. An
 *     operation then costs O(collisions), but memory use does not grow.
 * KV2 hash-of-a-set: the state's hash is the sum of a 128-bit hash for each entry, so insertion order, table size and
 *     memory layout do not matter. A change only needs the hash of the changed entry.
 * KV3 cheap-append: an entry's hash starts from the hash of its key and then takes 16 bytes of the value at a time. The
 *     entry keeps the intermediate result after the last whole 16 bytes. So an append only hashes the new bytes, and a
 *     removal only the last few.
 * KV4 growth-in-steps: when the table is 5/8 full, a table of twice the size is made, and each change moves
 *     OLD_SLOTS_A_CHANGE slots. A key is in exactly one of the two tables. The old table is empty before the new table
 *     can be 5/8 full: the next 5/8 n changes move at least 4 * 5/8 n > n slots, and then free a chunk each. The chunks
 *     of the new table are allocated on first use.
 * KV5 copy-on-write: freezing copies only the list of chunks, 8 bytes for 1,024 slots. While a state is frozen, its
 *     chunks and entries do not change: a chunk is copied before its first change, and an entry is replaced instead of
 *     changed. The replaced chunks and entries are `retired`; after the thaw, each change frees a few of them.
 * Source: the mixing step is the 64x64 -> 128 multiplication of wyhash. The inputs are also xored into the result, so
 * that no input word is lost. */
#include "statemachine/machines/kv_store.h"

#include <stdlib.h>
#include <string.h>

__extension__ typedef unsigned __int128 uint128;

enum {
    CHUNK_SLOTS = 1024,
    SLOTS_MIN = CHUNK_SLOTS,
    OLD_SLOTS_A_CHANGE = 4,
    RETIRED_A_BLOCK = 510,
    FREED_A_CHANGE = 4,
    UNIT_BYTES = 16,      /* the sizes of entries are multiples of this */
    SLAB_BYTES = 1 << 20, /* small entries are allocated from slabs of this size */
    SLAB_CLASSES = 44,    /* for entries up to 64 KiB; larger entries use malloc */
    VACATED = 1,          /* hash value of an emptied slot in the old table, so that a search continues after it */
};

struct entry {
    uint64_t low, high; /* intermediate hash (KV3) */
    uint32_t value_bytes;
    uint32_t epoch; /* the store's epoch when the entry was made (KV5) */
    uint16_t key_bytes;
    uint8_t size_class;
    uint8_t bytes[]; /* key, value, unused space */
};

struct slot {
    uint64_t hash;
    struct entry *entry;
};

struct chunk {
    uint32_t epoch;
    struct slot slots[CHUNK_SLOTS];
};

struct table {
    struct chunk **chunks; /* NULL = all slots of this chunk are empty */
    uint64_t mask;         /* number of slots - 1 */
};

/* Chunks and entries that a frozen state may still use; they are freed later. Bit 0 of an item is 1 for a chunk
 * and 0 for an entry. */
struct retired {
    struct retired *next;
    uint64_t count;
    uintptr_t items[RETIRED_A_BLOCK];
};

struct retired_list {
    struct retired *first, *last;
};

struct slab {
    struct slab *next;
    uint64_t unused;
    uint8_t bytes[SLAB_BYTES];
};

struct free_entry {
    struct free_entry *next;
};

struct kv_store {
    struct table table;
    struct table old; /* if chunks is NULL, there is nothing to move */
    /* all slots of the old table below this number have moved. Beyond the last slot, this counts the freed chunks */
    uint64_t old_next;
    uint32_t epoch; /* how often the store was frozen */
    bool frozen;
    struct retired_list retired; /* replaced since the store was frozen */
    struct retired_list free;    /* no longer used by a frozen state: may be freed */
    uint64_t count;
    struct lockstep_hash sum; /* of the entries' hashes (KV2) */
    struct slab *slabs;
    size_t slab_used; /* bytes used in the first slab */
    struct free_entry *free_entries[SLAB_CLASSES];
};

/* --- hashing --- */

static uint64_t hash_mix(uint64_t a, uint64_t b)
{
    uint128 product = (uint128)a * b;
    return (uint64_t)product ^ (uint64_t)(product >> 64) ^ a ^ b;
}

static struct lockstep_hash absorb(struct lockstep_hash hash, uint64_t first, uint64_t second)
{
    struct lockstep_hash next;
    next.low = hash_mix(first ^ UINT64_C(0xa0761d6478bd642f), second ^ hash.low);
    next.high = hash_mix(second ^ UINT64_C(0xe7037ed1a0b428db), first ^ hash.high);
    return next;
}

static uint64_t word_at(const uint8_t *at)
{
    uint64_t word;
    memcpy(&word, at, sizeof word); /* only for little-endian computers, like the log */
    return word;
}

/* Hash the whole 16-byte blocks of bytes[0..count). */
static struct lockstep_hash absorb_blocks(struct lockstep_hash hash, const uint8_t *bytes, size_t count)
{
    for (; count >= 16; bytes += 16, count -= 16) hash = absorb(hash, word_at(bytes), word_at(bytes + 8));
    return hash;
}

/* Finish a hash over `count` bytes: the whole 16-byte blocks are hashed already, and `tail` has the
 * last count % 16 bytes. */
static struct lockstep_hash hash_finish(struct lockstep_hash hash, const uint8_t *tail, uint64_t count)
{
    uint8_t last[16] = {0};
    if (count % 16 != 0) memcpy(last, tail, count % 16);
    hash = absorb(hash, word_at(last), word_at(last + 8));
    struct lockstep_hash end;
    end.low = hash_mix(hash.low ^ UINT64_C(0x8ebc6af09c88c6e3), hash.high ^ count);
    end.high = hash_mix(hash.high ^ UINT64_C(0x589965cc75374cc3), hash.low + count);
    return end;
}

static struct lockstep_hash hash_key(struct kv_bytes key)
{
    struct lockstep_hash start = {UINT64_C(0x9e3779b97f4a7c15), UINT64_C(0xc2b2ae3d27d4eb4f)};
    return hash_finish(absorb_blocks(start, key.at, key.count), key.at + key.count / 16 * 16, key.count);
}

static uint8_t *entry_value(const struct entry *entry)
{
    return (uint8_t *)(uintptr_t)entry->bytes + entry->key_bytes;
}

static struct lockstep_hash entry_hash(const struct entry *entry)
{
    struct lockstep_hash partial = {entry->low, entry->high};
    return hash_finish(partial, entry_value(entry) + entry->value_bytes / 16 * 16, entry->value_bytes);
}

static void sum_add(struct kv_store *store, const struct entry *entry)
{
    struct lockstep_hash hash = entry_hash(entry);
    store->sum.low += hash.low;
    store->sum.high += hash.high;
}

static void sum_take(struct kv_store *store, const struct entry *entry)
{
    struct lockstep_hash hash = entry_hash(entry);
    store->sum.low -= hash.low;
    store->sum.high -= hash.high;
}

/* --- memory: size classes every 16 bytes up to 128 bytes, then four for each doubling --- */

static unsigned class_of(size_t bytes)
{
    uint64_t units = (bytes + UNIT_BYTES - 1) / UNIT_BYTES;
    if (units <= 8) return (unsigned)units - 1;
    unsigned shift = (unsigned)(63 - __builtin_clzll(units - 1)) - 2;
    return 8 + (shift - 1) * 4 + (unsigned)((units - 1) >> shift) - 4;
}

static size_t class_bytes(unsigned size_class)
{
    if (size_class < 8) return (size_class + 1) * (size_t)UNIT_BYTES;
    unsigned shift = (size_class - 8) / 4 + 1;
    return ((size_t)((size_class - 8) % 4 + 5) << shift) * UNIT_BYTES;
}

static void *class_allocate(struct kv_store *store, unsigned size_class)
{
    if (size_class >= SLAB_CLASSES) return malloc(class_bytes(size_class));
    struct free_entry *again = store->free_entries[size_class];
    if (again != NULL) {
        store->free_entries[size_class] = again->next;
        return again;
    }
    if (store->slabs == NULL || SLAB_BYTES - store->slab_used < class_bytes(size_class)) {
        struct slab *slab = malloc(sizeof *slab);
        if (slab == NULL) return NULL;
        slab->next = store->slabs;
        store->slabs = slab;
        store->slab_used = 0;
    }
    void *at = store->slabs->bytes + store->slab_used;
    store->slab_used += class_bytes(size_class);
    return at;
}

static void kv_entry_free(struct kv_store *store, struct entry *entry)
{
    unsigned size_class = entry->size_class;
    if (size_class >= SLAB_CLASSES) {
        free(entry);
        return;
    }
    struct free_entry *again = (struct free_entry *)(void *)entry;
    again->next = store->free_entries[size_class];
    store->free_entries[size_class] = again;
}

static unsigned entry_class(size_t key_bytes, size_t value_bytes)
{
    return class_of(offsetof(struct entry, bytes) + key_bytes + value_bytes);
}

/* Make an entry with an empty value, and space for value_bytes. NULL = out of memory. */
static struct entry *entry_make(struct kv_store *store, struct kv_bytes key, struct lockstep_hash key_hash,
                                size_t value_bytes)
{
    unsigned size_class = entry_class(key.count, value_bytes);
    struct entry *entry = class_allocate(store, size_class);
    if (entry == NULL) return NULL;
    entry->low = key_hash.low;
    entry->high = key_hash.high;
    entry->value_bytes = 0;
    entry->epoch = store->epoch;
    entry->key_bytes = (uint16_t)key.count;
    entry->size_class = (uint8_t)size_class;
    memcpy(entry->bytes, key.at, key.count);
    return entry;
}

/* Add bytes to the end of the value. The entry must have enough space. */
static void entry_extend(struct entry *entry, struct kv_bytes bytes)
{
    if (bytes.count == 0) return;
    uint8_t *value = entry_value(entry);
    size_t hashed = entry->value_bytes / 16 * 16;
    memcpy(value + entry->value_bytes, bytes.at, bytes.count);
    entry->value_bytes += (uint32_t)bytes.count;
    struct lockstep_hash partial = {entry->low, entry->high};
    partial = absorb_blocks(partial, value + hashed, entry->value_bytes - hashed);
    entry->low = partial.low;
    entry->high = partial.high;
}

/* --- memory that a frozen state uses --- */

static bool is_shown(const struct kv_store *store, uint32_t epoch)
{
    return store->frozen && epoch != store->epoch;
}

/* Make space in the list `retired` for two more items. false = out of memory. */
static bool retire_reserve(struct kv_store *store)
{
    struct retired_list *list = &store->retired;
    if (list->first != NULL && list->first->count + 2 <= RETIRED_A_BLOCK) return true;
    struct retired *block = malloc(sizeof *block);
    if (block == NULL) return false;
    block->count = 0;
    block->next = list->first;
    list->first = block;
    if (list->last == NULL) list->last = block;
    return true;
}

static void retire_item(struct kv_store *store, uintptr_t item)
{
    struct retired *block = store->retired.first;
    block->items[block->count++] = item;
}

static void free_item(struct kv_store *store, uintptr_t item)
{
    if (item & 1)
        free((void *)(item & ~(uintptr_t)1));
    else
        kv_entry_free(store, (struct entry *)item);
}

/* Free a few retired items that no frozen state uses. */
static void free_some(struct kv_store *store)
{
    struct retired_list *list = &store->free;
    for (unsigned i = 0; i < FREED_A_CHANGE && list->first != NULL; i++) {
        struct retired *block = list->first;
        if (block->count > 0) free_item(store, block->items[--block->count]);
        if (block->count > 0) continue;
        list->first = block->next;
        if (list->first == NULL) list->last = NULL;
        free(block);
    }
}

/* Call retire_reserve() first. */
static void chunk_drop(struct kv_store *store, struct chunk *chunk)
{
    if (chunk != NULL && is_shown(store, chunk->epoch))
        retire_item(store, (uintptr_t)chunk | 1);
    else
        free(chunk);
}

static void entry_drop(struct kv_store *store, struct entry *entry)
{
    if (is_shown(store, entry->epoch))
        retire_item(store, (uintptr_t)entry);
    else
        kv_entry_free(store, entry);
}

/* --- the table --- */

static const struct slot *slot_at(const struct table *table, uint64_t i)
{
    static const struct slot empty;
    const struct chunk *chunk = table->chunks[i / CHUNK_SLOTS];
    return chunk != NULL ? &chunk->slots[i % CHUNK_SLOTS] : &empty;
}

/* Get a slot in order to change it; copy its chunk first if a frozen state uses it. Uses at most one of the two items
 * that retire_reserve() provides. NULL = out of memory. */
static struct slot *slot_writable(struct kv_store *store, struct table *table, uint64_t i)
{
    struct chunk **chunk = &table->chunks[i / CHUNK_SLOTS];
    if (*chunk == NULL) {
        *chunk = calloc(1, sizeof **chunk);
        if (*chunk == NULL) return NULL;
        (*chunk)->epoch = store->epoch;
    } else if (is_shown(store, (*chunk)->epoch)) {
        struct chunk *copy = retire_reserve(store) ? malloc(sizeof *copy) : NULL;
        if (copy == NULL) return NULL;
        memcpy(copy, *chunk, sizeof *copy);
        copy->epoch = store->epoch;
        chunk_drop(store, *chunk);
        *chunk = copy;
    }
    return &(*chunk)->slots[i % CHUNK_SLOTS];
}

/* Find a key. Entries in slots below `moved` are no longer in this table. */
static bool table_find(const struct table *table, uint64_t moved, uint64_t hash, struct kv_bytes key, uint64_t *ret)
{
    for (uint64_t i = hash & table->mask;; i = (i + 1) & table->mask) {
        const struct slot *slot = slot_at(table, i);
        if (slot->entry == NULL) {
            if (slot->hash == VACATED) continue;
            return false;
        }
        if (i >= moved && slot->hash == hash && slot->entry->key_bytes == key.count &&
            memcmp(slot->entry->bytes, key.at, key.count) == 0) {
            *ret = i;
            return true;
        }
    }
}

/* The table that holds the key; NULL = there is no such key. */
static const struct table *table_with_key(const struct kv_store *store, uint64_t hash, struct kv_bytes key,
                                          uint64_t *ret)
{
    if (table_find(&store->table, 0, hash, key, ret)) return &store->table;
    if (store->old.chunks != NULL && store->old_next <= store->old.mask &&
        table_find(&store->old, store->old_next, hash, key, ret))
        return &store->old;
    return NULL;
}

/* Get a slot for a new key. NULL = out of memory. */
static struct slot *table_slot_for(struct kv_store *store, uint64_t hash)
{
    uint64_t i = hash & store->table.mask;
    while (slot_at(&store->table, i)->entry != NULL) i = (i + 1) & store->table.mask;
    return slot_writable(store, &store->table, i);
}

/* Empty a slot of the current table. Later entries move up where necessary, so that searches still find them. false =
 * out of memory; nothing has moved. */
static bool table_remove(struct kv_store *store, uint64_t hole)
{
    struct table *table = &store->table;
    for (uint64_t i = hole; slot_at(table, i)->entry != NULL; i = (i + 1) & table->mask)
        if ((i == hole || i % CHUNK_SLOTS == 0) && slot_writable(store, table, i) == NULL) return false;
    for (uint64_t i = (hole + 1) & table->mask; slot_at(table, i)->entry != NULL; i = (i + 1) & table->mask) {
        uint64_t home = slot_at(table, i)->hash & table->mask;
        /* this entry's first choice is after the hole: leave it */
        if (((i - home) & table->mask) < ((i - hole) & table->mask)) continue;
        *slot_writable(store, table, hole) = *slot_at(table, i);
        hole = i;
    }
    *slot_writable(store, table, hole) = (struct slot){0};
    return true;
}

/* Move a few slots of the old table. After the last slot, free a chunk with each call. false = out of memory. */
static bool move_old_slots(struct kv_store *store)
{
    struct table *old = &store->old;
    if (old->chunks == NULL) return true;
    if (store->old_next > old->mask) {
        if (store->frozen && !retire_reserve(store)) return false;
        chunk_drop(store, old->chunks[store->old_next++ - old->mask - 1]);
        if (store->old_next - old->mask - 1 <= old->mask / CHUNK_SLOTS) return true;
        free(old->chunks);
        old->chunks = NULL;
        return true;
    }
    for (unsigned i = 0; i < OLD_SLOTS_A_CHANGE && store->old_next <= old->mask; i++) {
        const struct slot *slot = slot_at(old, store->old_next);
        if (slot->entry != NULL) { /* an empty slot stays empty, because it ends a search */
            struct slot *to = table_slot_for(store, slot->hash);
            if (to == NULL) return false;
            *to = *slot;
        }
        store->old_next++;
    }
    return true;
}

/* Grow the table if necessary, so that it has space for a new key. false = out of memory. */
static bool table_make_space(struct kv_store *store)
{
    uint64_t slots = store->table.mask + 1;
    if ((store->count + 1) * 8 <= slots * 5) return true;
    struct chunk **larger = calloc(slots * 2 / CHUNK_SLOTS, sizeof(struct chunk *));
    if (larger == NULL) return false;
    store->old = store->table; /* KV4: the previous old table is empty by now */
    store->old_next = 0;
    store->table.chunks = larger;
    store->table.mask = slots * 2 - 1;
    return true;
}

/* --- operations --- */

struct kv_store *kv_store_open(void)
{
    struct kv_store *store = calloc(1, sizeof *store);
    if (store == NULL) return NULL;
    store->table.chunks = calloc(SLOTS_MIN / CHUNK_SLOTS, sizeof(struct chunk *));
    store->table.mask = SLOTS_MIN - 1;
    if (store->table.chunks == NULL) {
        free(store);
        return NULL;
    }
    return store;
}

static void table_close(struct table *table, uint64_t moved)
{
    if (table->chunks == NULL) return;
    for (uint64_t i = moved; i <= table->mask; i++) {
        struct entry *entry = slot_at(table, i)->entry;
        if (entry != NULL && entry->size_class >= SLAB_CLASSES) free(entry);
    }
    uint64_t gone = moved > table->mask ? moved - table->mask - 1 : 0;
    for (uint64_t i = gone; i <= table->mask / CHUNK_SLOTS; i++) free(table->chunks[i]);
    free(table->chunks);
}

void kv_store_close(struct kv_store *store)
{
    if (store == NULL) return;
    while (store->free.first != NULL) free_some(store);
    table_close(&store->table, 0);
    table_close(&store->old, store->old_next);
    while (store->slabs != NULL) {
        struct slab *slab = store->slabs;
        store->slabs = slab->next;
        free(slab);
    }
    free(store);
}

bool kv_store_get(const struct kv_store *store, struct kv_bytes key, struct kv_bytes *ret_value)
{
    uint64_t i;
    const struct table *table = table_with_key(store, hash_key(key).low, key, &i);
    if (table == NULL) return false;
    const struct entry *entry = slot_at(table, i)->entry;
    ret_value->at = entry_value(entry);
    ret_value->count = entry->value_bytes;
    return true;
}

/* Call this before every change. false = out of memory. */
static bool prepare(struct kv_store *store)
{
    free_some(store);
    return move_old_slots(store) && (!store->frozen || retire_reserve(store));
}

/* Set the value of `key` to `bytes`, or append them if keep_value is true. */
static bool kv_change(struct kv_store *store, struct kv_bytes key, bool keep_value, struct kv_bytes bytes)
{
    if (!prepare(store)) return false;
    struct lockstep_hash key_hash = hash_key(key);
    uint64_t i = 0;
    const struct table *table = table_with_key(store, key_hash.low, key, &i);
    struct entry *entry = table != NULL ? slot_at(table, i)->entry : NULL;
    size_t kept = keep_value && entry != NULL ? entry->value_bytes : 0;
    unsigned size_class = entry_class(key.count, kept + bytes.count);
    if (entry == NULL && !table_make_space(store)) return false;

    struct entry *target = entry;
    struct slot *slot = NULL;
    if (entry == NULL || entry->size_class != size_class || is_shown(store, entry->epoch)) {
        slot = entry == NULL ? table_slot_for(store, key_hash.low)
                             : slot_writable(store, table == &store->old ? &store->old : &store->table, i);
        if (slot != NULL) target = entry_make(store, key, key_hash, kept + bytes.count);
        if (slot == NULL || target == NULL) return false;
    }
    if (entry != NULL) sum_take(store, entry);
    if (target == entry && kept == 0) {
        entry->low = key_hash.low;
        entry->high = key_hash.high;
        entry->value_bytes = 0;
    } else if (target != entry && kept > 0) {
        memcpy(entry_value(target), entry_value(entry), kept);
        target->low = entry->low;
        target->high = entry->high;
        target->value_bytes = (uint32_t)kept;
    }
    entry_extend(target, bytes);
    sum_add(store, target);

    if (slot == NULL) return true;
    *slot = (struct slot){.hash = key_hash.low, .entry = target};
    if (entry == NULL)
        store->count++;
    else
        entry_drop(store, entry);
    return true;
}

bool kv_store_put(struct kv_store *store, struct kv_bytes key, struct kv_bytes value)
{
    return kv_change(store, key, false, value);
}

bool kv_store_append(struct kv_store *store, struct kv_bytes key, struct kv_bytes bytes)
{
    return kv_change(store, key, true, bytes);
}

int kv_store_delete(struct kv_store *store, struct kv_bytes key)
{
    if (!prepare(store)) return -1;
    uint64_t i, hash = hash_key(key).low;
    const struct table *table = table_with_key(store, hash, key, &i);
    if (table == NULL) return 0;
    struct entry *entry = slot_at(table, i)->entry;
    if (table == &store->old) {
        struct slot *slot = slot_writable(store, &store->old, i);
        if (slot == NULL) return -1;
        *slot = (struct slot){.hash = VACATED};
    } else if (!table_remove(store, i)) {
        return -1;
    }
    sum_take(store, entry);
    entry_drop(store, entry);
    store->count--;
    return 1;
}

struct lockstep_hash kv_store_hash(const struct kv_store *store)
{
    struct lockstep_hash hash = store->sum;
    return hash_finish(absorb(hash, store->count, 0), NULL, 0);
}

/* --- freezing --- */

struct kv_frozen {
    struct table table, old;
    uint64_t old_next, count;
};

static bool table_share(const struct table *from, struct table *to)
{
    if (from->chunks == NULL) return true;
    size_t bytes = (from->mask / CHUNK_SLOTS + 1) * sizeof(struct chunk *);
    to->mask = from->mask;
    to->chunks = malloc(bytes);
    if (to->chunks == NULL) return false;
    memcpy(to->chunks, from->chunks, bytes);
    return true;
}

static void kv_frozen_free(struct kv_frozen *frozen)
{
    free(frozen->table.chunks);
    free(frozen->old.chunks);
    free(frozen);
}

struct kv_frozen *kv_store_freeze(struct kv_store *store)
{
    if (store->frozen) return NULL;
    struct kv_frozen *frozen = calloc(1, sizeof *frozen);
    if (frozen == NULL) return NULL;
    if (!table_share(&store->table, &frozen->table) || !table_share(&store->old, &frozen->old)) {
        kv_frozen_free(frozen);
        return NULL;
    }
    frozen->old_next = store->old_next;
    frozen->count = store->count;
    store->frozen = true;
    store->epoch++;
    return frozen;
}

void kv_store_thaw(struct kv_store *store, struct kv_frozen *frozen)
{
    if (frozen == NULL) return;
    store->frozen = false;
    struct retired_list *list = &store->retired;
    if (list->first != NULL) { /* put them before the items that are left from earlier */
        list->last->next = store->free.first;
        if (store->free.last == NULL) store->free.last = list->last;
        store->free.first = list->first;
        *list = (struct retired_list){0};
    }
    kv_frozen_free(frozen);
}

uint64_t kv_frozen_count(const struct kv_frozen *frozen)
{
    return frozen->count;
}

static void table_each(const struct table *table, uint64_t moved, void (*each)(void *, struct kv_bytes, uint32_t),
                       void *context)
{
    if (table->chunks == NULL) return;
    for (uint64_t i = moved; i <= table->mask; i++) {
        const struct entry *entry = slot_at(table, i)->entry;
        if (entry != NULL) each(context, (struct kv_bytes){entry->bytes, entry->key_bytes}, entry->value_bytes);
    }
}

void kv_frozen_each(const struct kv_frozen *frozen,
                    void (*each)(void *context, struct kv_bytes key, uint32_t value_bytes), void *context)
{
    table_each(&frozen->table, 0, each, context);
    table_each(&frozen->old, frozen->old_next, each, context);
}
