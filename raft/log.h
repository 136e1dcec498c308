/* SPDX-License-Identifier: Apache-2.0 */
/* log.h - the term of every entry in the log. The entries themselves are in the ring and on the disk; persist.h knows
 * which of them are durable.
 * Thread: the core's. Owns: an array of term runs.
 * Invariants: first_index and term grow strictly from run to run. If the log is not empty, the first run begins at
 * base_index + 1. base_index <= last_index.
 * Why runs: a log of millions of entries has few terms, and a look-up must not read the entries.
 * Source: CCF's view history. (etcd raft stores the term of every entry.) */
#ifndef LOCKSTEP_RAFT_LOG_H
#define LOCKSTEP_RAFT_LOG_H

#include "raft/raft.h"

struct raft_log {
    raft_index base_index; /* the last compacted entry */
    raft_term base_term;
    raft_index last_index;
    uint32_t run_count;
    struct raft_term_run runs[RAFT_TERM_RUNS_MAX];
};

void raft_log_open(struct raft_log *log, const struct raft_start *start);

/* Returns 0 below base_index, above last_index and for index 0. O(1) in the newest run, otherwise O(log runs). */
raft_term raft_log_term_at(const struct raft_log *log, raft_index index);
raft_term raft_log_last_term(const struct raft_log *log);

/* Whether the array has space for another entry of this term. */
bool raft_log_has_space(const struct raft_log *log, raft_term term);
/* Appends an entry. `term` is not below the last entry's term, and raft_log_has_space() returned true. */
void raft_log_append(struct raft_log *log, raft_term term);
/* Makes `index` the new base_index, so the log begins after this entry. base_index <= index <= last_index. */
void raft_log_compact(struct raft_log *log, raft_index index);
/* Makes the log empty, after a base entry that came in a snapshot. */
void raft_log_reset(struct raft_log *log, raft_index base_index, raft_term base_term);
/* Removes the entries from `index` on. index > base_index. */
void raft_log_truncate(struct raft_log *log, raft_index index);

/* Returns the largest index <= `from` with a term <= `term`. Two logs cannot match after this index. If `from` is at or
 * below base_index, returns `from`, because the terms there are not known.
 * Skips whole runs: a leader finds the matching entry with a message per term, not per entry (thesis 3.5; T27). */
raft_index raft_log_last_at_or_below(const struct raft_log *log, raft_index from, raft_term term);

void raft_log_check(const struct raft_log *log);

#endif
