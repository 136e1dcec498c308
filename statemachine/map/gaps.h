/* SPDX-License-Identifier: Apache-2.0 */
/* gaps.h - a set of "gaps": ranges that are known to have no live key. Timers and queues ask again and again for the
 * first key after the same deleted keys, and a gap lets that scan begin after them.
 *
 * The set may forget any gap, and does so when memory is short. So no function fails, or changes errno.
 * Thread: one at a time. */
#ifndef LOCKSTEP_STATEMACHINE_MAP_GAPS_H
#define LOCKSTEP_STATEMACHINE_MAP_GAPS_H

#include "storage/lsm/record.h"

/* From `low` up to, but not including, `high`. A gap may extend into later keyspaces. */
struct gap {
    struct lsm_key low, high;
};

/* Empty when zeroed. */
struct gaps {
    struct tree *tree;
    uint32_t spaces;    /* a bit for each keyspace that has had a gap */
    uint64_t bytes_max; /* beyond that, each new gap replaces a random one. One between short keys takes 110 bytes */
};

void gaps_close(struct gaps *gaps);

/* Find the gap that contains this bound, or ends at it. The result is valid until the set changes. Logarithmic time. */
bool gaps_find(const struct gaps *gaps, struct lsm_key bound, struct gap *ret);

/* Add a gap, and merge it with those that it touches. Its keys must be in the keyspace of `low`, and its bounds
 * must not come from gaps_find(). */
void gaps_add(struct gaps *gaps, struct gap gap);

/* Take a key out of its gap, because it has come into existence. */
void gaps_exclude(struct gaps *gaps, struct lsm_key key);

/* About how much memory the set takes. */
uint64_t gaps_bytes(const struct gaps *gaps);

#endif
