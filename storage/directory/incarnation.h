/* SPDX-License-Identifier: Apache-2.0 */
/* incarnation.h - the next incarnation of a cluster, which begins with a single member.
 *   - A new incarnation has a new cluster id and the next incarnation number; both are in its configurations. Because
 *     of the new id, no node listens to members of the old incarnation (I1).
 *   - The new incarnation begins with up to three configurations after the log's last entry. They lead in legal steps
 *     (R6) from the old members to the single member, so every node that receives this log later can follow them.
 *   - storage_open() appends these configurations (storage_options.new_incarnation). They take effect in the same
 *     transaction that makes the start count. A crash before that transaction leaves the old incarnation unchanged.
 * Pure functions; any thread. */
#ifndef LOCKSTEP_STORAGE_DIRECTORY_INCARNATION_H
#define LOCKSTEP_STORAGE_DIRECTORY_INCARNATION_H

#include <stdint.h>

#include "storage/configuration.h"

enum { INCARNATION_STEPS_MAX = 3 };

struct incarnation {
    uint64_t cluster_id;                /* a new random number */
    struct configuration_member member; /* the only member; its id is the directory's */
    uint32_t number_before;             /* the highest incarnation number that this node knows from outside its log */
    uint64_t time_ns;                   /* the wall clock; also later than any incarnation known from outside the log */
    struct configuration bootstrap;     /* used if the log holds no configuration */
};

/* Write the configurations that lead from `newest` to the new incarnation. The last of them has the single member.
 * Returns their number; 0: `newest` has so many voters that the steps have no space for another member. */
uint32_t incarnation_steps(const struct incarnation *incarnation, const struct configuration *newest,
                           struct configuration ret[INCARNATION_STEPS_MAX]);

#endif
