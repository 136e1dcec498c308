/* SPDX-License-Identifier: Apache-2.0 */
/* prefix_tree.h - a map that finds all keys that are prefixes of a given text.
 * Clients choose the keys, so no hashing is used. For any keys, an operation visits at most two nodes per byte of
 * text, and the tree has fewer than two nodes per key. An empty tree is a NULL pointer. Thread: the owner's. */
#ifndef LOCKSTEP_SERVER_WATCH_PREFIX_TREE_H
#define LOCKSTEP_SERVER_WATCH_PREFIX_TREE_H

#include <stdbool.h>

#include "lockstep/machine.h"

struct prefix_node;

/* Zero this struct, and set `node` to the tree. */
struct prefix_search {
    const struct prefix_node *node;
    size_t equal_bytes;
};

/* The key is copied, and must be new. The value is not NULL. false = out of memory. */
bool prefix_tree_insert(struct prefix_node **tree, struct lockstep_payload key, void *value);

/* The key must be in the tree. */
void prefix_tree_remove(struct prefix_node **tree, struct lockstep_payload key);

/* The value of exactly this key, or NULL. */
void *prefix_tree_find(const struct prefix_node *tree, struct lockstep_payload key);

/* The value of the next longer key with which the text begins; NULL = there is none. */
void *prefix_tree_next(struct prefix_search *search, struct lockstep_payload text);

#endif
