/* SPDX-License-Identifier: Apache-2.0 */
/* tree.c - a copy-on-write B+tree of pairs, each a key with its value. See tree.h for the interface.
 *
 * Leaves and inner nodes have the same layout. A slot of a leaf points to a pair. A slot of an inner node points to
 * a child, and to the first pair below that child as its separator.
 *
 * Reading a pair usually misses the CPU cache. So each node stores the "prefix" that all its keys share, and for
 * each key a "head": the next 8 bytes as a number. A search compares heads, and reads a pair only when they are
 * equal.
 *
 * A change splits full nodes or refills small ones on its way down, so no split or merge propagates upwards.
 *
 * For a snapshot, the tree is "frozen": the root is saved and the epoch is incremented. A node from an earlier epoch
 * is then copied before it changes, so another thread can read the frozen tree without locks. Nodes and pairs that
 * only the frozen tree uses are "retired", and are freed gradually after it is "thawed".
 *
 * Owns: the nodes, their pairs and the retired memory.
 * Source: Rodeh, "B-trees, shadowing, and clones" (2008); Bayer and Unterauer, "Prefix B-trees" (1977). */
#include "statemachine/runtime/tree.h"

#include <endian.h>
#include <stdlib.h>
#include <sys/param.h>
#define XXH_INLINE_ALL
#include <xxhash.h>
#ifdef __x86_64__
#include <sys/platform/x86.h>
#endif

#include "base/assert.h"
#include "base/buffer.h"
#include "base/prefetch.h"

enum {
    SLOTS_MAX = 32,
    SLOTS_MIN = SLOTS_MAX / 4, /* of every node but the root */
    HEIGHT_MAX = 24,           /* 2^64 pairs need fewer levels */
    PREFIX_BYTES_MAX = 64,
    SPARE_BYTES_MAX = 4096,
    FREES_PER_CHANGE = 16,                      /* more than a change can retire */
    ALLOCATION_BYTES_MIN = 32,                  /* of malloc */
    PAIR_PREFETCH_BYTES = 3 * CACHE_LINE_BYTES, /* a pair of 88 bytes can lie on three lines */
    HEAP_REGIONS = 1024,
    HEAP_REGION_BYTES = 128 << 10,
    FREE_PREFETCH_DISTANCE = 8,
};

struct tree_node {
    uint64_t epoch; /* of the tree when this node was made */
    uint64_t total; /* pairs below this node */
    uint8_t count, prefix_bytes;
    bool is_leaf;
    uint8_t prefix[PREFIX_BYTES_MAX];
    /* The 8 bytes after the prefix as a big-endian number, filled up with zeros. UINT64_MAX in an unused slot. */
    uint64_t heads[SLOTS_MAX];
    struct pair *pairs[SLOTS_MAX];
    struct tree_node *children[]; /* a leaf has none */
};

struct tree {
    struct tree_totals totals; /* must be first, for tree_totals() */
    struct tree_node *root;
    const struct tree_node *frozen; /* the root of the frozen state; NULL = nothing is frozen */
    uint64_t epoch;                 /* the number of freezes */
    struct pair *spare;             /* the small pair that was released last, or NULL */
    struct pair **found;   /* the slot of the last tree_find(), if a put may simply replace its pair; or NULL */
    struct buffer retired; /* pointers to nodes and pairs that have left the tree, the oldest first */
    size_t thawed_count;   /* how many of the oldest retired pointers can be freed */
};

/* --- pairs and keys --- */

/* Round a size up to one of 16 size classes per power of two. With exact sizes, a value that grows by a few bytes
 * would never fit into the hole left by its predecessor. Small pairs between such holes would then let the heap grow
 * without bound, despite the quota. */
size_t pair_capacity(size_t bytes)
{
    const size_t step_mask = UINT64_MAX >> __builtin_clzll(bytes) >> 5;
    return (bytes + step_mask) & ~step_mask;
}

struct pair *pair_allocate(size_t key_bytes, size_t value_bytes)
{
    struct pair *pair = malloc(pair_capacity(sizeof *pair + key_bytes + value_bytes));
    if (pair != NULL) *pair = (struct pair){(uint32_t)key_bytes, (uint32_t)value_bytes};
    return pair;
}

struct pair *tree_allocate_pair(struct tree *tree, size_t key_bytes, size_t value_bytes)
{
    struct pair *pair = tree->spare;
    if (pair == NULL || pair_capacity(pair_bytes(pair)) != pair_capacity(sizeof *pair + key_bytes + value_bytes))
        return pair_allocate(key_bytes, value_bytes);

    tree->spare = NULL;
    *pair = (struct pair){(uint32_t)key_bytes, (uint32_t)value_bytes};
    return pair;
}

int tree_compare_keys(struct lockstep_bytes a, struct lockstep_bytes b)
{
    int order = a.count > 0 && b.count > 0 ? memcmp(a.at, b.at, MIN(a.count, b.count)) : 0;
    return order != 0 ? order : (a.count > b.count) - (a.count < b.count);
}

__attribute__((noinline)) static uint64_t pair_hash_long(const struct pair *pair, size_t bytes)
{
#ifdef __x86_64__
    if (CPU_FEATURE_ACTIVE(AVX2)) return tree_hash_avx2(pair, bytes);
#endif
    return XXH3_64bits(pair, bytes);
}

/* Flattening lets the compiler treat XXH3's secret as constants. */
__attribute__((flatten)) static uint64_t pair_hash(const struct pair *pair)
{
    const size_t bytes = pair_bytes(pair);
    return bytes > XXH3_MIDSIZE_MAX ? pair_hash_long(pair, bytes) : XXH3_64bits(pair, bytes);
}

void tree_totals_add(struct tree_totals *totals, const struct pair *pair)
{
    totals->count++;
    totals->bytes += pair->key_bytes + pair->value_bytes;
    totals->hash += pair_hash(pair);
}

/* Hash the pair again instead of storing its hash. A stored hash would conceal a stray write into the pair (MS5). */
void tree_totals_subtract(struct tree_totals *totals, const struct pair *pair)
{
    totals->count--;
    totals->bytes -= pair->key_bytes + pair->value_bytes;
    totals->hash -= pair_hash(pair);
}

/* The 8 bytes from `offset` on as a big-endian number, filled up with zeros. offset <= key.count */
static inline uint64_t key_head(struct lockstep_bytes key, size_t offset)
{
    const uint8_t *bytes = key.at;
    uint64_t head = 0;

    if (key.count >= sizeof head && offset < key.count) { /* near the key's end, read its last 8 bytes and shift */
        size_t start = MIN(offset, key.count - sizeof head);
        memcpy(&head, bytes + start, sizeof head);
        return be64toh(head) << 8 * (offset - start);
    }

    for (size_t i = offset; i < key.count; i++) head |= (uint64_t)bytes[i] << (56 - 8 * (i - offset));
    return head;
}

uint64_t tree_key_head(struct lockstep_bytes key, size_t offset)
{
    return key_head(key, offset);
}

/* --- searching --- */

/* The bits in which the 8 bytes from `offset` on differ. */
static inline uint64_t word_difference(const uint8_t *a, const uint8_t *b, size_t offset)
{
    uint64_t of_a, of_b;
    memcpy(&of_a, a + offset, sizeof of_a);
    memcpy(&of_b, b + offset, sizeof of_b);
    return of_a ^ of_b;
}

/* Compare a key with the node's prefix. Returns 0 if the key begins with the prefix. Otherwise the sign says whether
 * the key sorts before or after every key of the node. */
static inline int tree_node_compare_prefix(const struct tree_node *node, struct lockstep_bytes key)
{
    const size_t bytes = node->prefix_bytes;

    /* Fast path: one word, or two overlapping words, confirm a match with a short prefix without calling memcmp(). */
    if (bytes <= 16 && key.count >= MAX(bytes, 8)) {
        const uint64_t first = word_difference(key.at, node->prefix, 0);
        if (bytes < 8 ? be64toh(first) <= UINT64_MAX >> 8 * bytes
                      : (first | word_difference(key.at, node->prefix, bytes - 8)) == 0)
            return 0;
    }

    return tree_compare_keys((struct lockstep_bytes){key.at, MIN(key.count, node->prefix_bytes)},
                             (struct lockstep_bytes){node->prefix, node->prefix_bytes});
}

/* The number of heads below `head`. Two rounds without a branch: first the group of four, then the slot. */
static inline unsigned tree_node_rank_head(const struct tree_node *node, uint64_t head)
{
    const uint64_t *heads = node->heads;
    unsigned groups = 0;
#pragma GCC unroll 8
    for (unsigned last = 3; last < SLOTS_MAX - 4; last += 4) groups += heads[last] < head;
    heads += 4 * groups;
    return 4 * groups + (heads[0] < head) + (heads[1] < head) + (heads[2] < head) + (heads[3] < head);
}

/* Return the number of the node's keys that sort before `key`. *ret_is_equal tells whether the slot with that index
 * holds `key`. */
__attribute__((always_inline)) static inline unsigned tree_node_search(const struct tree_node *node,
                                                                       struct lockstep_bytes key, bool *ret_is_equal)
{
#pragma GCC unroll 16
    for (size_t at = CACHE_LINE_BYTES; at < sizeof *node; at += CACHE_LINE_BYTES)
        __builtin_prefetch((const char *)node + at);

    *ret_is_equal = false;
    int order = tree_node_compare_prefix(node, key);
    if (order != 0) return order < 0 ? 0 : node->count;

    /* Narrow the search to the slots with the same head, without touching any pair. */
    uint64_t head = key_head(key, node->prefix_bytes);
    unsigned low = tree_node_rank_head(node, head);
    unsigned high = low;
    while (high < node->count && node->heads[high] == head) high++;

    /* Among equal heads, compare whole keys. If one key ends within its head, the lengths alone decide. */
    while (low < high) {
        unsigned middle = (low + high) / 2;
        const struct lockstep_bytes other = pair_key(node->pairs[middle]);
        const bool ends_in_head = MIN(other.count, key.count) <= node->prefix_bytes + sizeof head;
        order = ends_in_head ? (other.count > key.count) - (other.count < key.count) : tree_compare_keys(other, key);

        *ret_is_equal = order == 0;
        if (order == 0) return middle;
        if (order < 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

/* The number of the node's keys that come before `key`, or with `or_equal` also are `key`. */
static unsigned tree_node_count_before(const struct tree_node *node, struct lockstep_bytes key, bool or_equal)
{
    bool is_equal;
    unsigned before = tree_node_search(node, key, &is_equal);
    return before + (or_equal && is_equal);
}

/* The slot of the child in which the key is, or would be. */
static unsigned tree_node_route(const struct tree_node *node, struct lockstep_bytes key)
{
    unsigned before = tree_node_count_before(node, key, true);
    return before > 0 ? before - 1 : 0;
}

static const struct pair *tree_node_find(const struct tree_node *node, struct lockstep_bytes key)
{
    bool is_equal;
    while (!node->is_leaf) node = node->children[tree_node_route(node, key)];
    unsigned slot = tree_node_search(node, key, &is_equal);
    return is_equal ? node->pairs[slot] : NULL;
}

const struct pair *tree_find(struct tree *tree, struct lockstep_bytes key)
{
    struct tree_node *node = tree->root;
    while (!node->is_leaf) node = node->children[tree_node_route(node, key)];

    bool is_equal;
    const unsigned slot = tree_node_search(node, key, &is_equal);
    if (!is_equal) return NULL;

    /* A put of this key often follows. The first pair of a leaf needs the whole path, because it is a separator. */
    tree->found = slot > 0 ? &node->pairs[slot] : NULL;
    return node->pairs[slot];
}

static inline void tree_prefetch_bytes(const void *memory, size_t bytes)
{
#pragma GCC unroll 16
    for (size_t at = 0; at < bytes; at += CACHE_LINE_BYTES) __builtin_prefetch((const char *)memory + at);
}

/* One search must wait for each node before it knows the next. So all searches descend together, level by level.
 * Source: Chen et al., "Improving hash join performance through prefetching" (2004), group prefetching. */
void tree_prefetch(const struct tree *tree, const struct lockstep_bytes *keys, size_t count, bool *is_likely)
{
    lk_assert(count <= TREE_PREFETCH_KEYS_MAX);
    if (count == 0 || tree->totals.count == 0) return;

    const struct tree_node *nodes[TREE_PREFETCH_KEYS_MAX];
    for (size_t i = 0; i < count; i++) nodes[i] = tree->root;

    while (!nodes[0]->is_leaf) {
        struct tree_node *const *links[TREE_PREFETCH_KEYS_MAX];
        for (size_t i = 0; i < count; i++) {
            links[i] = &nodes[i]->children[tree_node_route(nodes[i], keys[i])];
            __builtin_prefetch(links[i]);
        }

        /* Page table walks overlap only if they follow each other closely, so touch each node once before the rest. */
        for (size_t i = 0; i < count; i++) {
            nodes[i] = *links[i];
            __builtin_prefetch(nodes[i]);
        }
        for (size_t i = 0; i < count; i++) tree_prefetch_bytes(nodes[i], sizeof *nodes[i]);
    }

    /* Compare only heads, because reading a pair would wait for it. */
    for (size_t i = 0; i < count; i++) {
        const struct tree_node *leaf = nodes[i];
        if (tree_node_compare_prefix(leaf, keys[i]) != 0) continue;

        const uint64_t head = key_head(keys[i], leaf->prefix_bytes);
        const unsigned slot = tree_node_rank_head(leaf, head);
        if (slot >= leaf->count || leaf->heads[slot] != head) continue;

        tree_prefetch_bytes(leaf->pairs[slot], PAIR_PREFETCH_BYTES);
        is_likely[i] = true;
    }
}

/* --- ranges --- */

/* A place between two keys: just before `key`, or just after it. */
struct tree_bound {
    struct lockstep_bytes key;
    bool is_after;
};

/* The pairs on both sides of a bound, and how many pairs come before the bound. */
struct tree_place {
    const struct pair *before, *after;
    uint64_t rank;
};

/* Find the neighbours of a bound. The rank is only valid if `counts` is set, because computing it reads the siblings
 * of each node on the path. */
static struct tree_place tree_locate(const struct tree *tree, struct tree_bound bound, bool counts)
{
    struct tree_place place = {0};
    for (const struct tree_node *node = tree->root;;) {
        unsigned before = tree_node_count_before(node, bound.key, bound.is_after);
        if (before < node->count) place.after = node->pairs[before];
        if (before == 0) return place;

        if (node->is_leaf) return (struct tree_place){node->pairs[before - 1], place.after, place.rank + before};
        for (unsigned i = 0; counts && i < before - 1; i++) place.rank += node->children[i]->total;
        node = node->children[before - 1];
    }
}

/* The rest of a range lies between `low` and the key `high`, which is not included. */
struct tree_span {
    struct tree_bound low;
    struct lockstep_bytes high;
    uint8_t prefix_end[LOCKSTEP_STATE_KEY_BYTES_MAX + 1];
};

/* Lower the span's end to `high`, if that is earlier. An empty key means no end. */
static void tree_span_limit(struct tree_span *span, struct lockstep_bytes high)
{
    if (high.count > 0 && (span->high.count == 0 || tree_compare_keys(high, span->high) < 0)) span->high = high;
}

/* Combine a range's prefix, bounds and iteration key into one lower and one upper bound. ret->high is empty if the
 * range has no end. */
static void tree_span_of(const struct lockstep_range *range, struct tree_span *ret)
{
    /* The keys with a prefix end before the next prefix: that of "ab\xff" is "ac". No key fills the whole buffer. */
    size_t count = MIN(range->prefix.count, sizeof ret->prefix_end);
    if (count > 0) memcpy(ret->prefix_end, range->prefix.at, count);
    while (count > 0 && ++ret->prefix_end[count - 1] == 0) count--;
    ret->high = (struct lockstep_bytes){ret->prefix_end, count};
    tree_span_limit(ret, range->to);

    ret->low.key = tree_compare_keys(range->prefix, range->from) > 0 ? range->prefix : range->from;
    ret->low.is_after = false;

    /* Resume after the key that the iteration returned last. */
    if (range->reverse)
        tree_span_limit(ret, range->key);
    else if (tree_compare_keys(range->key, ret->low.key) >= 0)
        ret->low = (struct tree_bound){range->key, true};
}

static const struct pair *tree_last(const struct tree *tree)
{
    const struct tree_node *node = tree->root;
    while (!node->is_leaf) node = node->children[node->count - 1];
    return node->count > 0 ? node->pairs[node->count - 1] : NULL;
}

const struct pair *tree_next(const struct tree *tree, const struct lockstep_range *range)
{
    struct tree_span span;
    tree_span_of(range, &span);
    if (range->reverse) {
        const struct pair *pair = span.high.count > 0
                                      ? tree_locate(tree, (struct tree_bound){span.high, false}, false).before
                                      : tree_last(tree);
        return pair != NULL && tree_compare_keys(pair_key(pair), span.low.key) >= 0 ? pair : NULL;
    }

    const struct pair *pair = tree_locate(tree, span.low, false).after;
    return pair != NULL && (span.high.count == 0 || tree_compare_keys(pair_key(pair), span.high) < 0) ? pair : NULL;
}

const struct pair *tree_at(const struct tree *tree, uint64_t index)
{
    const struct tree_node *node = tree->root;
    if (index >= node->total) return NULL;

    while (!node->is_leaf) {
        struct tree_node *const *child = node->children;
        for (; index >= (*child)->total; child++) index -= (*child)->total;
        node = *child;
    }
    return node->pairs[index];
}

uint64_t tree_count(const struct tree *tree, const struct lockstep_range *range)
{
    struct tree_span span;
    tree_span_of(range, &span);

    uint64_t low = tree_locate(tree, span.low, true).rank;
    uint64_t high =
        span.high.count > 0 ? tree_locate(tree, (struct tree_bound){span.high, false}, true).rank : tree->root->total;
    return high > low ? high - low : 0;
}

/* --- memory --- */

static size_t tree_node_bytes(bool is_leaf)
{
    return sizeof(struct tree_node) + (is_leaf ? 0 : SLOTS_MAX * sizeof(struct tree_node *));
}

static struct tree_node *tree_node_allocate(const struct tree *tree, bool is_leaf)
{
    struct tree_node *node = malloc(tree_node_bytes(is_leaf));
    if (node == NULL) return NULL;
    *node = (struct tree_node){.epoch = tree->epoch, .is_leaf = is_leaf};
    memset(node->heads, 0xff, sizeof node->heads);
    return node;
}

/* Queue memory that the frozen tree still uses, to be freed after the thaw. Returns false if the queue cannot grow. */
static bool tree_retire(struct tree *tree, void *memory)
{
    return buffer_append(&tree->retired, &memory, sizeof memory);
}

/* Free the `count` oldest retired allocations. */
static void tree_free_retired(struct tree *tree, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        void *memory;
        memcpy(&memory, buffer_bytes(&tree->retired) + i * sizeof memory, sizeof memory);
        free(memory);
    }

    buffer_consume(&tree->retired, count * sizeof(void *));
    tree->thawed_count -= count;

    if (buffer_count(&tree->retired) > 0) return;
    buffer_close(&tree->retired);
    buffer_open(&tree->retired, SIZE_MAX / 4);
}

/* Replace a frozen node by a writable copy. The node that holds `link` must already be writable. Returns NULL, and
 * changes nothing, if memory runs out. */
static struct tree_node *tree_node_copy(struct tree *tree, struct tree_node **link)
{
    struct tree_node *node = *link;
    struct tree_node *copy = malloc(tree_node_bytes(node->is_leaf));
    if (copy == NULL || !tree_retire(tree, node)) {
        free(copy);
        return NULL;
    }

    memcpy(copy, node, tree_node_bytes(node->is_leaf));
    copy->epoch = tree->epoch;
    *link = copy;
    return copy;
}

/* Make *link point to a node that may be written, and return that node. NULL = out of memory. */
static inline struct tree_node *tree_node_make_writable(struct tree *tree, struct tree_node **link)
{
    return tree->frozen == NULL || (*link)->epoch == tree->epoch ? *link : tree_node_copy(tree, link);
}

bool tree_release(struct tree *tree, struct pair *pair)
{
    if (pair == NULL) return true;

    /* The snapshot writer may still read a pair that belongs to the frozen state. */
    if (tree->frozen != NULL && tree_node_find(tree->frozen, pair_key(pair)) == pair) return tree_retire(tree, pair);

    /* Keep the latest small pair for tree_allocate_pair() to reuse. */
    struct pair *unwanted = pair;
    if (pair_bytes(pair) <= SPARE_BYTES_MAX) {
        unwanted = tree->spare;
        tree->spare = pair;
    }
    if (unwanted != NULL) free(unwanted);
    return true;
}

/* --- changing a node --- */

/* Compute the prefix and all heads from the pairs. */
static void tree_node_index(struct tree_node *node)
{
    const struct pair *first = node->pairs[0];
    const struct pair *last = node->pairs[node->count - 1];

    /* The keys are sorted, so a prefix shared by the first and the last key is shared by all. */
    size_t shared = 0;
    size_t most = MIN(MIN(first->key_bytes, last->key_bytes), PREFIX_BYTES_MAX);
    while (shared < most && first->bytes[shared] == last->bytes[shared]) shared++;
    memcpy(node->prefix, first->bytes, shared);
    node->prefix_bytes = (uint8_t)shared;

    for (unsigned i = 0; i < SLOTS_MAX; i++)
        node->heads[i] = i < node->count ? key_head(pair_key(node->pairs[i]), shared) : UINT64_MAX;
}

static void tree_node_set(struct tree_node *node, unsigned slot, struct pair *pair)
{
    node->pairs[slot] = pair;

    /* Only a new first or last key can shorten the shared prefix. */
    bool is_outermost = slot == 0 || slot == node->count - 1u;
    if (is_outermost && tree_node_compare_prefix(node, pair_key(pair)) != 0)
        tree_node_index(node);
    else
        node->heads[slot] = key_head(pair_key(pair), node->prefix_bytes);
}

/* Copy slots, also within a node. */
static void tree_slots_copy(struct tree_node *to, unsigned to_slot, const struct tree_node *from, unsigned from_slot,
                            unsigned count)
{
    memmove(to->heads + to_slot, from->heads + from_slot, count * sizeof *to->heads);
    memmove(to->pairs + to_slot, from->pairs + from_slot, count * sizeof *to->pairs);
    if (!to->is_leaf) memmove(to->children + to_slot, from->children + from_slot, count * sizeof *to->children);
}

static void tree_slot_insert(struct tree_node *node, unsigned slot, struct pair *pair)
{
    const unsigned moved_count = node->count - slot;
    node->count++;
    tree_slots_copy(node, slot + 1, node, slot, moved_count);
    tree_node_set(node, slot, pair);
}

static void tree_slot_remove(struct tree_node *node, unsigned slot)
{
    node->count--;
    tree_slots_copy(node, slot, node, slot + 1, node->count - slot);
    node->heads[node->count] = UINT64_MAX;
}

static uint64_t tree_node_sum(const struct tree_node *node)
{
    uint64_t total = 0;
    for (unsigned i = 0; i < node->count; i++) total += node->is_leaf ? 1 : node->children[i]->total;
    return total;
}

/* Move slots between two neighbours until the left node has left_count of them. */
static void tree_nodes_rebalance(struct tree_node *left, struct tree_node *right, unsigned left_count)
{
    unsigned right_count = left->count + right->count - left_count;
    uint64_t total = left->total + right->total;

    if (left_count < left->count) {
        tree_slots_copy(right, left->count - left_count, right, 0, right->count);
        tree_slots_copy(right, 0, left, left_count, left->count - left_count);
    } else {
        tree_slots_copy(left, left->count, right, 0, left_count - left->count);
        tree_slots_copy(right, 0, right, left_count - left->count, right_count);
    }

    left->count = (uint8_t)left_count;
    right->count = (uint8_t)right_count;
    right->total = tree_node_sum(right);
    left->total = total - right->total;
    tree_node_index(left);
    if (right_count > 0) tree_node_index(right);
}

/* Split a full child, moving its upper slots into the empty node `right`. If the new key comes after all others, the
 * left node stays three quarters full, so that ascending inserts waste less memory. */
static void tree_child_split(struct tree_node *node, unsigned slot, struct tree_node *right, struct lockstep_bytes key)
{
    struct tree_node *left = node->children[slot];
    bool is_rising = tree_node_count_before(left, key, true) == SLOTS_MAX;
    tree_nodes_rebalance(left, right, is_rising ? SLOTS_MAX - SLOTS_MIN : SLOTS_MAX / 2);
    tree_slot_insert(node, slot + 1, right->pairs[0]);
    node->children[slot + 1] = right;
}

/* Merge a small child with a neighbour, or let both have the same number of slots. */
static bool tree_child_refill(struct tree *tree, struct tree_node *node, unsigned slot)
{
    if (slot == node->count - 1u) slot--;
    struct tree_node *left = tree_node_make_writable(tree, &node->children[slot]);
    struct tree_node *right = tree_node_make_writable(tree, &node->children[slot + 1]);
    if (left == NULL || right == NULL) return false;

    /* Merge only if the result is at most three quarters full. A fuller node could be split again by the next
     * insert. */
    unsigned count = left->count + right->count;
    tree_nodes_rebalance(left, right, count <= SLOTS_MAX - SLOTS_MIN ? count : count / 2);

    if (right->count > 0) {
        tree_node_set(node, slot + 1, right->pairs[0]);
    } else {
        tree_slot_remove(node, slot + 1);
        free(right);
    }
    return true;
}

/* --- changing the tree --- */

/* Insert or replace a pair. The root must be writable and not full. */
static bool tree_insert(struct tree *tree, struct pair *pair, struct pair **ret_old)
{
    const struct lockstep_bytes key = pair_key(pair);
    struct {
        struct tree_node *node;
        unsigned slot;
    } path[HEIGHT_MAX], *step = path;
    struct tree_node *node = tree->root;
    unsigned slot;
    bool is_equal;

    /* Descend to the leaf. Splitting each full child on the way guarantees that a parent always has a free slot. */
    for (;;) {
        slot = tree_node_search(node, key, &is_equal);
        if (node->is_leaf) break;

        if (!is_equal && slot > 0) slot--;
        struct tree_node *child = tree_node_make_writable(tree, &node->children[slot]);
        if (child == NULL) return false;
        if (child->count == SLOTS_MAX) {
            struct tree_node *right = tree_node_allocate(tree, child->is_leaf);
            if (right == NULL) return false;
            tree_child_split(node, slot, right, key);
            continue; /* the key may now belong to the new sibling */
        }

        step->node = node;
        step->slot = slot;
        step++;
        node = child;
    }

    *ret_old = is_equal ? node->pairs[slot] : NULL;
    if (is_equal)
        node->pairs[slot] = pair;
    else
        tree_slot_insert(node, slot, pair);

    /* Walk back up. A new key counts in every ancestor. An inner slot also points to the first pair of its subtree,
     * so that pointer changes for as long as the pair is the first one. */
    const unsigned added = is_equal ? 0 : 1;
    bool is_first = slot == 0;
    node->total += added;
    while (step > path && (is_first || !is_equal)) {
        step--;
        if (is_first) tree_node_set(step->node, step->slot, pair);
        step->node->total += added;
        is_first &= step->slot == 0;
    }

    return true;
}

/* Split a full root under a new root. */
static bool tree_grow(struct tree *tree, struct lockstep_bytes key)
{
    struct tree_node *root = tree_node_allocate(tree, false);
    struct tree_node *right = tree_node_allocate(tree, tree->root->is_leaf);
    if (root == NULL || right == NULL) {
        free(root);
        free(right);
        return false;
    }

    tree_slot_insert(root, 0, tree->root->pairs[0]);
    root->children[0] = tree->root;
    root->total = tree->root->total;
    tree_child_split(root, 0, right, key);
    tree_node_index(root);
    tree->root = root;
    return true;
}

bool tree_put(struct tree *tree, struct pair *pair, struct pair **ret_old)
{
    /* Free at least as many bytes as the pair takes, so that the remains of several frozen states cannot pile up. */
    if (tree->thawed_count > 0)
        tree_free_retired(tree, MIN(tree->thawed_count, FREES_PER_CHANGE + pair_bytes(pair) / ALLOCATION_BYTES_MIN));

    struct pair **found = tree->found;
    tree->found = NULL;

    if (found != NULL && tree->frozen == NULL && tree_compare_keys(pair_key(*found), pair_key(pair)) == 0) {
        *ret_old = *found;
        *found = pair;
    } else {
        if (tree_node_make_writable(tree, &tree->root) == NULL) return false;
        if (tree->root->count == SLOTS_MAX && !tree_grow(tree, pair_key(pair))) return false;
        if (!tree_insert(tree, pair, ret_old)) return false;
    }

    tree_totals_add(&tree->totals, pair);
    if (*ret_old != NULL) tree_totals_subtract(&tree->totals, *ret_old);
    return true;
}

bool tree_append(struct tree *tree, struct pair *pair)
{
    struct tree_node *leaf = tree->root;
    struct pair *none;
    lk_assert(tree->frozen == NULL);

    while (!leaf->is_leaf) leaf = leaf->children[leaf->count - 1];
    if (leaf->count == SLOTS_MAX) return tree_put(tree, pair, &none);

    for (struct tree_node *node = tree->root; node != leaf; node = node->children[node->count - 1]) node->total++;
    tree_slot_insert(leaf, leaf->count, pair);
    leaf->total++;
    tree_totals_add(&tree->totals, pair);
    return true;
}

/* Remove a key from a subtree. The node must be writable, and able to lose a slot without becoming too small. */
static bool tree_node_remove(struct tree *tree, struct tree_node *node, struct lockstep_bytes key,
                             struct pair **ret_old)
{
    if (node->is_leaf) {
        bool is_equal;
        unsigned slot = tree_node_search(node, key, &is_equal);
        *ret_old = is_equal ? node->pairs[slot] : NULL;
        if (is_equal) tree_slot_remove(node, slot);
    } else {
        unsigned slot = tree_node_route(node, key);

        /* Refill a minimal child before descending, so that the removal never propagates upwards. */
        if (node->children[slot]->count == SLOTS_MIN) {
            if (!tree_child_refill(tree, node, slot)) return false;
            slot = tree_node_route(node, key);
        }

        struct tree_node *child = tree_node_make_writable(tree, &node->children[slot]);
        if (child == NULL || !tree_node_remove(tree, child, key, ret_old)) return false;

        /* If the removed pair was the child's first, this node's separator still points to it. The caller may free
         * that pair, so update the separator. */
        if (node->pairs[slot] != child->pairs[0]) tree_node_set(node, slot, child->pairs[0]);
    }

    if (*ret_old != NULL) node->total--;
    return true;
}

bool tree_remove(struct tree *tree, struct lockstep_bytes key, struct pair **ret_old)
{
    if (tree->thawed_count > 0) tree_free_retired(tree, MIN(tree->thawed_count, FREES_PER_CHANGE));

    tree->found = NULL;
    struct tree_node *root = tree_node_make_writable(tree, &tree->root);
    if (root == NULL) return false;

    bool is_done = tree_node_remove(tree, root, key, ret_old);

    /* A merge may have left the root with a single child, even if the removal then ran out of memory. */
    if (!root->is_leaf && root->count == 1) {
        tree->root = root->children[0];
        free(root);
    }

    if (is_done && *ret_old != NULL) tree_totals_subtract(&tree->totals, *ret_old);
    return is_done;
}

/* --- the frozen state --- */

bool tree_freeze(struct tree *tree)
{
    if (tree->frozen != NULL) return false;

    /* The new epoch makes every existing node copy-on-write. */
    tree->frozen = tree->root;
    tree->epoch++;
    return true;
}

void tree_thaw(struct tree *tree)
{
    tree->frozen = NULL;

    /* Freeing everything here would stall commands, so later changes free the retired memory bit by bit. */
    tree->thawed_count = buffer_count(&tree->retired) / sizeof(void *);
}

/* Visit the pairs of a subtree in order. Nearly every pair and leaf is a cache miss, so each node first prefetches
 * all of its children. */
static int tree_node_each(const struct tree_node *node, int (*visit)(void *context, const struct pair *pair),
                          void *context)
{
    int rc = 0;
    for (unsigned i = 0; i < node->count; i++) {
        const char *below = node->is_leaf ? (const void *)node->pairs[i] : (const void *)node->children[i]->pairs;
        size_t bytes = node->is_leaf ? PAIR_PREFETCH_BYTES : sizeof node->pairs;
        if (!node->is_leaf) __builtin_prefetch(node->children[i]);
        for (size_t at = 0; at < bytes; at += CACHE_LINE_BYTES) __builtin_prefetch(below + at);
    }

    for (unsigned i = 0; rc == 0 && i < node->count; i++)
        rc = node->is_leaf ? visit(context, node->pairs[i]) : tree_node_each(node->children[i], visit, context);
    return rc;
}

int tree_frozen_each(const struct tree *tree, int (*visit)(void *context, const struct pair *pair), void *context)
{
    return tree_node_each(tree->frozen, visit, context);
}

/* --- open, close and check --- */

struct tree *tree_open(void)
{
    struct tree *tree = calloc(1, sizeof *tree);
    if (tree == NULL) return NULL;

    buffer_open(&tree->retired, SIZE_MAX / 4);
    tree->root = tree_node_allocate(tree, true);
    if (tree->root != NULL) return tree;
    free(tree);
    return NULL;
}

/* Visit the pairs and the nodes of a subtree, each after its last use. */
static void tree_node_each_allocation(struct tree_node *node, void (*visit)(void *context, void *memory), void *context)
{
    for (unsigned i = 0; !node->is_leaf && i < node->count; i++) tree_prefetch_bytes(node->children[i], sizeof *node);

    for (unsigned i = 0; i < node->count; i++) {
        if (node->is_leaf)
            visit(context, node->pairs[i]);
        else
            tree_node_each_allocation(node->children[i], visit, context);
    }
    visit(context, node);
}

/* A counting sort of allocations by their region of the heap. Regions that are far apart share a number. */
struct heap_order {
    size_t next[HEAP_REGIONS]; /* first the number of allocations in each region, then its next index in `sorted` */
    void *sorted[];
};

static size_t *heap_order_next(struct heap_order *order, const void *memory)
{
    return &order->next[(uintptr_t)memory / HEAP_REGION_BYTES % HEAP_REGIONS];
}

static void heap_order_count(void *order, void *memory)
{
    ++*heap_order_next(order, memory);
}

static void heap_order_add(void *context, void *memory)
{
    struct heap_order *order = context;
    size_t *next = heap_order_next(order, memory);
    order->sorted[*next] = memory;
    ++*next;
}

static void tree_free_allocation(void *context, void *memory)
{
    (void)context;
    free(memory);
}

/* free() merges a chunk with its neighbours. In the order of the keys, that takes several cache misses for each pair,
 * and leaves scattered holes that slow malloc() down meanwhile. So a large tree is freed region by region. */
static void tree_free_all(struct tree_node *root)
{
    const size_t allocations_max = root->total + root->total / (SLOTS_MIN - 1) + 1;
    const size_t order_bytes = sizeof(struct heap_order) + allocations_max * sizeof(void *);
    struct heap_order *order = root->total > HEAP_REGIONS ? calloc(1, order_bytes) : NULL;
    if (order == NULL) {
        tree_node_each_allocation(root, tree_free_allocation, NULL);
        return;
    }

    size_t count = 0;
    tree_node_each_allocation(root, heap_order_count, order);
    for (size_t region = 0; region < HEAP_REGIONS; region++) {
        const size_t in_region = order->next[region];
        order->next[region] = count;
        count += in_region;
    }

    lk_assert(count <= allocations_max);
    tree_node_each_allocation(root, heap_order_add, order);

    for (size_t i = 0; i < count; i++) {
        if (i + FREE_PREFETCH_DISTANCE < count)
            tree_prefetch_bytes(order->sorted[i + FREE_PREFETCH_DISTANCE], PAIR_PREFETCH_BYTES);
        free(order->sorted[i]);
    }
    free(order);
}

void tree_close(struct tree *tree)
{
    if (tree == NULL) return;

    tree_thaw(tree);
    tree_free_retired(tree, tree->thawed_count);
    buffer_close(&tree->retired);
    tree_free_all(tree->root);
    free(tree->spare);
    free(tree);
}

static void tree_free_nodes(struct tree_node *node)
{
    for (unsigned i = 0; !node->is_leaf && i < node->count; i++) tree_free_nodes(node->children[i]);
    free(node);
}

void tree_close_without_pairs(struct tree *tree)
{
    if (tree == NULL) return;
    lk_assert(buffer_count(&tree->retired) == 0);
    lk_assert(tree->spare == NULL);

    tree_free_nodes(tree->root);
    free(tree);
}

struct tree_audit {
    struct tree_totals totals;
    struct lockstep_bytes last_key;
};

/* Assert the invariants of a subtree, add its pairs to the audit, and return its height. */
static unsigned tree_node_check(const struct tree_node *node, unsigned count_min, struct tree_audit *audit)
{
    unsigned height = 0;
    lk_assert(node->count >= count_min);
    lk_assert(node->count <= SLOTS_MAX);
    lk_assert(node->total == tree_node_sum(node));
    for (unsigned i = node->count; i < SLOTS_MAX; i++) lk_assert(node->heads[i] == UINT64_MAX);

    for (unsigned i = 0; i < node->count; i++) {
        struct lockstep_bytes key = pair_key(node->pairs[i]);
        lk_assert(tree_node_compare_prefix(node, key) == 0);
        lk_assert(node->heads[i] == key_head(key, node->prefix_bytes));
        if (node->is_leaf) {
            lk_assert(tree_compare_keys(audit->last_key, key) < 0);
            audit->last_key = key;
            tree_totals_add(&audit->totals, node->pairs[i]);
        } else {
            unsigned below = tree_node_check(node->children[i], SLOTS_MIN, audit);
            lk_assert(node->pairs[i] == node->children[i]->pairs[0]);
            lk_assert(i == 0 || height == below + 1);
            height = below + 1;
        }
    }
    return height;
}

void tree_check(const struct tree *tree)
{
    struct tree_audit audit = {0};
    (void)tree_node_check(tree->root, tree->root->is_leaf ? 0 : 2, &audit);
    lk_assert(memcmp(&audit.totals, &tree->totals, sizeof audit.totals) == 0);
}
