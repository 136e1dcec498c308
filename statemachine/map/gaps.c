/* SPDX-License-Identifier: Apache-2.0 */
/* gaps.c - see gaps.h. Each gap is a pair of a tree, and no two gaps touch.
 *
 *   key: the keyspace and the bytes of `low`      value: enum gap_anchor, the keyspace and the bytes of `high`
 *
 * Owns: the tree and its pairs. */
#include "statemachine/map/gaps.h"

#include <errno.h>

#include "base/assert.h"
#include "base/copy.h"
#include "statemachine/runtime/tree.h"

constexpr uint64_t GAP_OVERHEAD_BYTES = 56; /* of the pair, of malloc(), and in the tree */
constexpr unsigned GAPS_MERGED_MAX = 64;    /* by one call. The next scan continues the work */

/* The end of a gap that remains when a key appears in it. A new gap keeps both, because it may span several queues.
 * Its parts do not split again, or refilling a range would leave a gap between every two keys. */
enum gap_anchor : uint8_t { GAP_KEEPS_BOTH, GAP_KEEPS_LOW, GAP_KEEPS_HIGH };

static struct gap gap_decode(const struct pair *pair)
{
    const uint8_t *value = pair_value(pair).at;
    return (struct gap){.low = {pair->bytes + 1, pair->key_bytes - 1, pair->bytes[0]},
                        .high = {value + 2, pair->value_bytes - 2, value[1]}};
}

static uint8_t *gap_encode_bound(uint8_t *to, struct lsm_key bound)
{
    *to = (uint8_t)bound.space;
    return copy_bytes(to + 1, bound.at, bound.bytes);
}

/* The last gap that begins at or before a bound, or NULL. */
static const struct pair *gaps_floor(const struct gaps *gaps, struct lsm_key bound)
{
    if (gaps->tree == nullptr) return nullptr;

    uint8_t after[sizeof(struct lsm_bound)];
    uint8_t *end = gap_encode_bound(after, bound);
    *end++ = 0;
    return tree_next(gaps->tree, &(struct lockstep_range){.to = {after, (size_t)(end - after)}, .reverse = true});
}

/* Take a gap out of the tree. The caller releases the result. */
static struct pair *gaps_take(struct gaps *gaps, const struct pair *pair)
{
    struct pair *taken = nullptr;
    const bool is_removed = tree_remove(gaps->tree, pair_key(pair), &taken);
    lk_assert(is_removed); /* only a frozen tree needs memory for that */
    return taken;
}

static void gaps_release(struct gaps *gaps, struct pair *pair)
{
    (void)tree_release(gaps->tree, pair);
}

/* Add a gap unless it is empty. It replaces one that begins at the same bound. */
static void gaps_store(struct gaps *gaps, struct gap gap, enum gap_anchor anchor)
{
    if (lsm_key_compare(gap.low, gap.high) >= 0) return;

    const volatile int saved_errno = errno; /* Clang assumes that malloc() leaves errno alone */
    struct pair *pair = tree_allocate_pair(gaps->tree, 1 + (size_t)gap.low.bytes, 2 + (size_t)gap.high.bytes);
    errno = saved_errno;
    if (pair == nullptr) return;

    uint8_t *value = gap_encode_bound(pair->bytes, gap.low);
    *value = anchor;
    (void)gap_encode_bound(value + 1, gap.high);

    struct pair *unused = nullptr;
    if (!tree_put(gaps->tree, pair, &unused)) unused = pair;
    gaps_release(gaps, unused);
    errno = saved_errno;
}

uint64_t gaps_bytes(const struct gaps *gaps)
{
    if (gaps->tree == nullptr) return 0;

    const struct tree_totals *totals = tree_totals(gaps->tree);
    return totals->bytes + totals->count * GAP_OVERHEAD_BYTES;
}

/* Queues often take turns, and then the oldest gap is the next to be needed. With random victims, the share of misses
 * grows gradually. The tree's hash serves as the random number. */
static void gaps_evict(struct gaps *gaps)
{
    while (gaps_bytes(gaps) > gaps->bytes_max) {
        const struct tree_totals *totals = tree_totals(gaps->tree);
        gaps_release(gaps, gaps_take(gaps, tree_at(gaps->tree, totals->hash % totals->count)));
    }
}

bool gaps_find(const struct gaps *gaps, struct lsm_key bound, struct gap *ret)
{
    const struct pair *pair = gaps_floor(gaps, bound);
    if (pair == nullptr) return false;

    *ret = gap_decode(pair);
    return lsm_key_compare(bound, ret->high) <= 0;
}

void gaps_add(struct gaps *gaps, struct gap gap)
{
    const volatile int saved_errno = errno; /* Clang assumes that malloc() leaves errno alone */
    if (gaps->tree == nullptr) gaps->tree = tree_open();
    errno = saved_errno;
    if (gaps->tree == nullptr) return;
    gaps->spaces |= 1U << gap.low.space;

    /* Absorb the gaps that touch the new one, from the last to the first. */
    struct lsm_bound high;
    lsm_bound_set(&high, gap.high);
    struct lsm_bound low;
    lsm_bound_set(&low, gap.low);

    for (unsigned merged = 1;; merged++) {
        const struct pair *pair = gaps_floor(gaps, gap.high);
        if (pair == nullptr) break;

        const struct gap other = gap_decode(pair);
        if (lsm_key_compare(other.high, gap.low) < 0) break;
        if (lsm_key_compare(other.high, lsm_bound_key(&high)) > 0) lsm_bound_set(&high, other.high);

        if (merged == GAPS_MERGED_MAX || lsm_key_compare(other.low, gap.low) <= 0) {
            lsm_bound_set(&low, other.low);
            break;
        }
        gaps_release(gaps, gaps_take(gaps, pair));
    }

    gaps_store(gaps, (struct gap){lsm_bound_key(&low), lsm_bound_key(&high)}, GAP_KEEPS_BOTH);
    gaps_evict(gaps);
}

void gaps_exclude(struct gaps *gaps, struct lsm_key key)
{
    const struct pair *found = (gaps->spaces & 1U << key.space) != 0 ? gaps_floor(gaps, key) : nullptr;
    if (found == nullptr || lsm_key_compare(key, gap_decode(found).high) >= 0) return;

    /* The gap leaves first, so that a lack of memory can only lose its parts. */
    struct pair *pair = gaps_take(gaps, found);
    const struct gap gap = gap_decode(pair);
    const enum gap_anchor anchor = pair->bytes[pair->key_bytes];

    struct lsm_bound after;
    lsm_bound_set_after(&after, key);
    if (anchor != GAP_KEEPS_HIGH) gaps_store(gaps, (struct gap){gap.low, key}, GAP_KEEPS_LOW);
    if (anchor != GAP_KEEPS_LOW) gaps_store(gaps, (struct gap){lsm_bound_key(&after), gap.high}, GAP_KEEPS_HIGH);

    gaps_release(gaps, pair);
    gaps_evict(gaps);
}

void gaps_close(struct gaps *gaps)
{
    tree_close(gaps->tree);
    *gaps = (struct gaps){};
}
