/* SPDX-License-Identifier: Apache-2.0 */
/* key_ranges.c - see key_ranges.h.
 *
 * Think of the keys as the leaves of a binary trie. A range is the rest of the subtree in which it starts. If that has
 * too many keys, we descend to a subtree eight times as wide as the last page. If it has few, we ascend to one that is
 * eight times as wide. So apart from the first descent, a large subtree is counted only at the boundaries of its
 * sixteen parts, and a gap between keys takes under three requests for each byte of their length. Both costs depend on
 * the length of the keys, and not on their number. */
#include "extensions/etcd/cli/key_ranges.h"

#include <limits.h>
#include <sys/param.h>

enum {
    STEP_BITS = 3,
    /* etcd counts about a thousand keys in the time of one request. The limits are far apart, so that most ranges stay
     * between them, even where the keys form clusters. */
    RANGE_KEYS_MIN = 500,
    RANGE_KEYS_MAX = 16000,
    BOUND_BYTES_MAX = 1 << 30,
};

void key_ranges_open(struct key_ranges *ranges)
{
    *ranges = (struct key_ranges){0};
    buffer_open(&ranges->start, BOUND_BYTES_MAX);
    buffer_open(&ranges->end, BOUND_BYTES_MAX);
    (void)buffer_append(&ranges->start, "", 1); /* a zero byte is the smallest key of etcd */
}

void key_ranges_close(struct key_ranges *ranges)
{
    buffer_close(&ranges->end);
    buffer_close(&ranges->start);
}

static size_t key_ranges_common_bits(struct slice one, struct slice other)
{
    const size_t bits_max = CHAR_BIT * MIN(one.size, other.size);
    size_t bits = 0;
    for (; bits < bits_max; bits++) {
        const uint8_t difference = (uint8_t)(one.data[bits / CHAR_BIT] ^ other.data[bits / CHAR_BIT]);
        if ((difference & (0x80U >> bits % CHAR_BIT)) != 0) break;
    }
    return bits;
}

static size_t key_ranges_widen(size_t prefix_bits)
{
    return prefix_bits > STEP_BITS ? prefix_bits - STEP_BITS : 0;
}

/* Set the end to the first key after all that have the prefix. There is none if the prefix has only ones. */
static void key_ranges_find_end(struct key_ranges *ranges)
{
    const uint8_t *start = buffer_bytes(&ranges->start);
    size_t bits = ranges->prefix_bits;

    /* To add 1 to the prefix, drop its trailing ones, and set the zero before them. */
    while (bits > 0 && (start[(bits - 1) / CHAR_BIT] & (0x80U >> (bits - 1) % CHAR_BIT)) != 0) bits--;
    buffer_truncate(&ranges->end, 0);
    if (bits == 0) return;

    const size_t whole_bytes = (bits - 1) / CHAR_BIT;
    const unsigned bit = 0x80U >> (bits - 1) % CHAR_BIT;
    const uint8_t last = (uint8_t)((start[whole_bytes] | bit) & ~(bit - 1));
    (void)buffer_append(&ranges->end, start, whole_bytes);
    (void)buffer_append(&ranges->end, &last, 1);
}

void key_ranges_advance(struct key_ranges *ranges, const struct key_page *page)
{
    ranges->range_keys += page->keys;
    if (page->has_more && page->range_keys > RANGE_KEYS_MAX) {
        const size_t page_bits = key_ranges_common_bits(slice_of_buffer(&ranges->start), page->last_key);
        ranges->prefix_bits = MAX(ranges->prefix_bits, key_ranges_widen(page_bits));
    }

    buffer_truncate(&ranges->start, 0);
    if (page->has_more) {
        (void)buffer_append(&ranges->start, page->last_key.data, page->last_key.size);
        (void)buffer_append(&ranges->start, "", 1); /* makes the smallest key after the last key */
    } else {
        (void)buffer_append(&ranges->start, buffer_bytes(&ranges->end), buffer_count(&ranges->end));
        ranges->has_ended = buffer_count(&ranges->end) == 0;
        if (ranges->range_keys < RANGE_KEYS_MIN) ranges->prefix_bits = key_ranges_widen(ranges->prefix_bits);
        ranges->range_keys = 0;
    }

    ranges->prefix_bits = MIN(ranges->prefix_bits, CHAR_BIT * buffer_count(&ranges->start));
    key_ranges_find_end(ranges);
}
