/* SPDX-License-Identifier: Apache-2.0 */
/* prefix_filter.c - a Bloom filter that tells whether an event's name may begin with one of many prefixes.
 *
 * A stream that waits for events is woken only by names that pass the filter. A false positive costs one needless
 * step of the stream, and there are no false negatives.
 *
 * The filter begins with a bitmap of the prefix lengths in use, followed by 64-bit words. Each prefix sets a few
 * bits in a single word, so a lookup reads one word per length.
 * Source: Putze, Sanders and Singler, "Cache-, hash- and space-efficient Bloom filters". */
#include "statemachine/runner/queries/prefix_filter.h"

#include <string.h>
#include <sys/param.h>
#include <xxhash.h>

enum { LENGTHS_BYTES = LOCKSTEP_EVENT_NAME_BYTES_MAX / 8 + 1, WORD_BYTES = 8, PREFIX_BITS = 6 };

struct filter_word {
    size_t offset;
    uint64_t stored, bits;
};

/* Find the word that a prefix maps to, and the bits that the prefix sets there. */
static struct filter_word prefix_filter_word(struct lockstep_bytes filter, const void *prefix, size_t length)
{
    const uint64_t hash = XXH3_64bits(prefix, length);
    const uint64_t words = (filter.count - LENGTHS_BYTES) / WORD_BYTES;

    /* The top 24 bits of the hash select the word, scaled by a multiplication instead of a division. */
    struct filter_word word = {.offset = LENGTHS_BYTES + ((hash >> 40) * words >> 24) * WORD_BYTES};
    memcpy(&word.stored, (const uint8_t *)filter.at + word.offset, WORD_BYTES);

    /* Each of the lowest 6-bit groups of the hash selects one bit. */
    for (unsigned i = 0; i < PREFIX_BITS; i++) word.bits |= UINT64_C(1) << (hash >> 6 * i & 63);
    return word;
}

size_t prefix_filter_bytes(size_t count)
{
    return count < 2 ? 0 : MIN(LENGTHS_BYTES + (count / 2 + 1) * WORD_BYTES, PREFIX_FILTER_BYTES_MAX);
}

struct lockstep_bytes prefix_filter_write(const struct lockstep_bytes *prefixes, size_t count, uint8_t *to)
{
    const struct lockstep_bytes filter = {to, prefix_filter_bytes(count)};
    struct lockstep_bytes common = prefixes[0];
    if (filter.count == 0) return common;

    memset(to, 0, filter.count);
    for (const struct lockstep_bytes *prefix = prefixes; prefix < prefixes + count; prefix++) {
        const size_t length = MIN(prefix->count, LOCKSTEP_EVENT_NAME_BYTES_MAX); /* a shorter prefix misses no event */
        struct filter_word word = prefix_filter_word(filter, prefix->at, length);
        word.stored |= word.bits;
        memcpy(to + word.offset, &word.stored, WORD_BYTES);
        to[length / 8] |= (uint8_t)(1 << length % 8);

        common.count = MIN(common.count, length);
        while (common.count > 0 && memcmp(common.at, prefix->at, common.count) != 0) common.count--;
    }

    return common;
}

bool prefix_filter_passes(struct lockstep_bytes filter, struct lockstep_bytes name)
{
    if (filter.count < LENGTHS_BYTES + WORD_BYTES) return true;

    /* Probe only the lengths that at least one prefix has. */
    for (size_t length = 0; length <= MIN(name.count, LOCKSTEP_EVENT_NAME_BYTES_MAX); length++) {
        if ((((const uint8_t *)filter.at)[length / 8] >> length % 8 & 1) == 0) continue;

        const struct filter_word word = prefix_filter_word(filter, name.at, length);
        if ((word.stored & word.bits) == word.bits) return true;
    }
    return false;
}
