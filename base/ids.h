/* SPDX-License-Identifier: Apache-2.0 */
/* ids.h - number types that all modules of lockstep use.
 * An index counts log entries, a position counts commands, and a ring position counts bytes. */
#ifndef LOCKSTEP_BASE_IDS_H
#define LOCKSTEP_BASE_IDS_H

#include <stdint.h>

typedef uint64_t raft_index;   /* the number of an entry in the log, from 1; 0 = before the first entry */
typedef uint64_t raft_term;    /* 0 = before the first election */
typedef uint64_t raft_member;  /* 64 random bits, made with a new data directory and never reused; 0 = nobody */
typedef uint64_t log_position; /* the number of a command in the log, from 1 */
/* how many bytes were claimed in a ring before this place; only grows while the process runs */
typedef uint64_t ring_pos;

enum { RAFT_MEMBERS_MAX = 16 }; /* including learners */

/* The number of a start (`boot`) identifies a start of a node on its data directory. The upper half counts the starts;
 * the lower half is 32 random bits. The random bits distinguish a start on a copied directory from a start on the
 * original. Compare all 64 bits to see whether two starts are the same; compare the counters to see which start is
 * later. Messages show only the counter. 0 = none. */
static inline uint64_t boot_counter(uint64_t boot)
{
    return boot >> 32;
}

#endif
