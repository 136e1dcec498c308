/* SPDX-License-Identifier: Apache-2.0 */
/* comparison.h - finds the stored rows that another version would read differently. README.md has the overview.
 * Thread: the state machine thread, while no call of the state machine is open. */
#ifndef LOCKSTEP_STATEMACHINE_COMPARISON_COMPARISON_H
#define LOCKSTEP_STATEMACHINE_COMPARISON_COMPARISON_H

#include "statemachine/comparison/declarations.h"
#include "statemachine/comparison/findings.h"
#include "statemachine/host_map.h"

/* All of this must outlive the comparison, and only convert() may change the map meanwhile. */
struct compared_versions {
    const struct declarations *old, *new;
    bool is_rollback;
    struct lockstep_map *map;
};

struct comparison;

/* Reads no row. NULL = out of memory. */
struct comparison *comparison_open(const struct compared_versions *versions);
void comparison_close(struct comparison *comparison);

/* convert() is about to put or delete this key. All such calls come before the first step.
 * old_value  its `at` is NULL if the key is absent */
void comparison_note_write(struct comparison *comparison, struct lockstep_bytes key, struct lockstep_bytes old_value);

/* Examine some further rows, and return whether any remain. Tables without suspects are not read. */
bool comparison_step(struct comparison *comparison);

/* Add the result, after the last step.
 * work_count  of timers, jobs and dead letters */
void comparison_report(struct comparison *comparison, uint64_t work_count, struct findings *findings);

/* Add a drawback for each change that would be a risk if rows were affected. This needs no state. */
void comparison_list_suspects(const struct declarations *old, const struct declarations *new,
                              struct findings *findings);

#endif
