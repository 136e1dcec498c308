/* SPDX-License-Identifier: Apache-2.0 */
/* prefix_tree.c - a radix tree that finds all watched prefixes of an event's name in one walk from the root.
 *
 * Keys are read as sequences of 4-bit digits, two per byte, so a node has 16 children. Chains of single children are
 * collapsed: every node has a value or at least two children. Each node stores the whole prefix from the root, so
 * splitting or merging an edge never changes another node's key. */
#include "server/watch/prefix_tree.h"

#include <stdlib.h>
#include <string.h>

#include "base/assert.h"

enum { PREFIX_CHILDREN = 16 };

struct prefix_node {
    size_t digits; /* length of the prefix of `key` that all keys in this subtree share */
    struct prefix_node *children[PREFIX_CHILDREN];
    void *value; /* NULL unless a key ends at this node */
    uint8_t key[];
};

static unsigned prefix_digit(const uint8_t *key, size_t index)
{
    return index % 2 == 0 ? key[index / 2] >> 4 : key[index / 2] & 15;
}

static struct prefix_node *prefix_node_make(const uint8_t *key, size_t digits)
{
    struct prefix_node *node = calloc(1, sizeof *node + (digits + 1) / 2);
    if (node == NULL) return NULL;
    node->digits = digits;
    if (digits > 0) memcpy(node->key, key, (digits + 1) / 2);
    return node;
}

/* Remove a node that has no value and at most one child. */
static void prefix_node_prune(struct prefix_node **link)
{
    struct prefix_node *node = *link, *only = NULL;
    if (node->value != NULL) return;

    for (unsigned i = 0; i < PREFIX_CHILDREN; i++) {
        if (node->children[i] == NULL) continue;
        if (only != NULL) return;
        only = node->children[i];
    }

    *link = only;
    free(node);
}

bool prefix_tree_insert(struct prefix_node **tree, struct lockstep_payload key, void *value)
{
    /* `link` is the pointer to the current node, and `above` the pointer to the parent. */
    struct prefix_node **link = tree, **above = NULL;

    for (size_t digits = 2 * key.count, equal = 0; *link != NULL;) {
        struct prefix_node *node = *link;
        while (equal < digits && equal < node->digits &&
               prefix_digit(key.bytes, equal) == prefix_digit(node->key, equal))
            equal++;

        /* The key diverges or ends inside this node's prefix, so split the edge there. */
        if (equal < node->digits) {
            struct prefix_node *fork = prefix_node_make(key.bytes, equal);
            if (fork == NULL) return false;
            fork->children[prefix_digit(node->key, equal)] = node;
            *link = fork;
        }

        if (equal == digits) break;
        above = link;
        link = &(*link)->children[prefix_digit(key.bytes, equal)];
    }

    if (*link == NULL) *link = prefix_node_make(key.bytes, 2 * key.count);
    if (*link == NULL) {
        /* Undo the split, if there was one. */
        if (above != NULL) prefix_node_prune(above);
        return false;
    }

    lk_assert((*link)->value == NULL);
    (*link)->value = value;
    return true;
}

void prefix_tree_remove(struct prefix_node **tree, struct lockstep_payload key)
{
    struct prefix_node **link = tree, **above = NULL;
    while ((*link)->digits < 2 * key.count) {
        above = link;
        link = &(*link)->children[prefix_digit(key.bytes, (*link)->digits)];
    }

    /* Removing a leaf can leave the parent with a single child. */
    (*link)->value = NULL;
    prefix_node_prune(link);
    if (above != NULL) prefix_node_prune(above);
}

void *prefix_tree_find(const struct prefix_node *tree, struct lockstep_payload key)
{
    /* Walk through the prefixes of the key until one has the full length. The walk stops at the first byte that
     * differs, which for most names is near the root, where the nodes are in the CPU cache. */
    struct prefix_search search = {tree, 0};
    void *value = prefix_tree_next(&search, key);
    while (value != NULL && search.equal_bytes < key.count) value = prefix_tree_next(&search, key);
    return value;
}

void *prefix_tree_next(struct prefix_search *search, struct lockstep_payload text)
{
    while (search->node != NULL && search->node->digits <= 2 * text.count) {
        const struct prefix_node *node = search->node;

        /* Compare whole bytes only. A node with an odd length has no value, and a descendant checks the last digit. */
        for (; search->equal_bytes < node->digits / 2; search->equal_bytes++)
            if (node->key[search->equal_bytes] != text.bytes[search->equal_bytes]) return NULL;

        search->node = node->digits < 2 * text.count ? node->children[prefix_digit(text.bytes, node->digits)] : NULL;
        if (node->value != NULL) return node->value;
    }
    return NULL;
}
