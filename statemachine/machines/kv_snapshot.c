/* SPDX-License-Identifier: Apache-2.0 */
/* kv_snapshot.c - writes and reads the state of the machine `kv`.
 *
 *    0 magic u32   4 version u32   8 entries u64, then the entries, sorted by key (bytes, then length):
 *        0 key_bytes u32   4 value_bytes u32   8 key, value
 *
 * Thread: restore runs on the machine's thread; write runs on any other thread at the same time. The entries
 * are sorted because their order in the table depends on earlier insertions and removals, while equal states
 * must give equal bytes.
 * A snapshot comes from another process, so lengths are checked before memory is allocated for them. */
#include <stdlib.h>
#include <string.h>

#include "statemachine/machines/kv_store.h"

enum { MAGIC = 0x3153564b /* "KVS1" */, VERSION = 1, HEAD_BYTES = 16, ENTRY_HEAD_BYTES = 8 };

/* An entry of the frozen state. The value follows the key in memory. */
struct place {
    const uint8_t *key;
    uint32_t key_bytes, value_bytes;
};

struct places {
    uint64_t count;
    struct place *list;
};

static void put32(uint8_t *to, uint32_t value)
{
    memcpy(to, &value, sizeof value); /* only for little-endian computers, like the log */
}

static uint32_t get32(const uint8_t *at)
{
    uint32_t value;
    memcpy(&value, at, sizeof value);
    return value;
}

static void note_entry(void *context, struct kv_bytes key, uint32_t value_bytes)
{
    struct places *places = context;
    places->list[places->count++] = (struct place){key.at, (uint32_t)key.count, value_bytes};
}

static int compare_keys(const uint8_t *a, size_t a_bytes, const uint8_t *b, size_t b_bytes)
{
    int order = memcmp(a, b, a_bytes < b_bytes ? a_bytes : b_bytes);
    if (order != 0) return order;
    return a_bytes < b_bytes ? -1 : a_bytes > b_bytes;
}

static int compare_places(const void *a, const void *b)
{
    const struct place *x = a, *y = b;
    return compare_keys(x->key, x->key_bytes, y->key, y->key_bytes);
}

int kv_snapshot_write(const struct kv_frozen *frozen, struct lockstep_writer *writer)
{
    uint8_t head[HEAD_BYTES], entry_head[ENTRY_HEAD_BYTES];
    struct places places = {.list = malloc((kv_frozen_count(frozen) + 1) * sizeof(struct place))};
    if (places.list == NULL) return -1;
    kv_frozen_each(frozen, note_entry, &places);
    qsort(places.list, places.count, sizeof *places.list, compare_places);
    put32(head, MAGIC);
    put32(head + 4, VERSION);
    memcpy(head + 8, &places.count, sizeof places.count);
    int rc = writer->write(writer, head, sizeof head);
    for (uint64_t i = 0; i < places.count && rc == 0; i++) {
        const struct place *place = &places.list[i];
        put32(entry_head, place->key_bytes);
        put32(entry_head + 4, place->value_bytes);
        rc = writer->write(writer, entry_head, sizeof entry_head);
        if (rc == 0) rc = writer->write(writer, place->key, (size_t)place->key_bytes + place->value_bytes);
    }
    free(places.list);
    return rc;
}

/* Read exactly `bytes` bytes. Returns a negative number if there are fewer, or the reader's error. */
static int kv_read_exactly(struct lockstep_reader *reader, uint8_t *to, size_t bytes)
{
    while (bytes > 0) {
        size_t count = 0;
        int rc = reader->read(reader, to, bytes, &count);
        if (rc != 0) return rc;
        if (count == 0 || count > bytes) return -1;
        to += count;
        bytes -= count;
    }
    return 0;
}

/* Read an entry; its key must come after the key `before`. scratch: space for two keys and a value. */
static int restore_entry(struct kv_store *store, struct lockstep_reader *reader, uint8_t *scratch, uint8_t *before,
                         size_t *before_bytes)
{
    uint8_t head[ENTRY_HEAD_BYTES];
    int rc = kv_read_exactly(reader, head, sizeof head);
    if (rc != 0) return rc;
    size_t key_bytes = get32(head), value_bytes = get32(head + 4);
    if (key_bytes == 0 || key_bytes > KV_KEY_BYTES_MAX || value_bytes > KV_VALUE_BYTES_MAX) return -1;
    rc = kv_read_exactly(reader, scratch, key_bytes + value_bytes);
    if (rc != 0) return rc;
    if (*before_bytes > 0 && compare_keys(before, *before_bytes, scratch, key_bytes) >= 0) return -1;
    memcpy(before, scratch, key_bytes);
    *before_bytes = key_bytes;
    bool stored =
        kv_store_put(store, (struct kv_bytes){scratch, key_bytes}, (struct kv_bytes){scratch + key_bytes, value_bytes});
    return stored ? 0 : -1;
}

int kv_snapshot_restore(struct kv_store *store, struct lockstep_reader *reader)
{
    uint8_t head[HEAD_BYTES], before[KV_KEY_BYTES_MAX], after;
    size_t before_bytes = 0, more = 0;
    uint64_t count;
    int rc = kv_read_exactly(reader, head, sizeof head);
    if (rc != 0) return rc;
    if (get32(head) != MAGIC || get32(head + 4) != VERSION) return -1;
    memcpy(&count, head + 8, sizeof count);
    uint8_t *scratch = malloc(KV_KEY_BYTES_MAX + KV_VALUE_BYTES_MAX);
    if (scratch == NULL) return -1;
    for (; count > 0 && rc == 0; count--) rc = restore_entry(store, reader, scratch, before, &before_bytes);
    free(scratch);
    if (rc == 0) rc = reader->read(reader, &after, 1, &more);
    if (rc == 0 && more != 0) rc = -1;
    return rc;
}
