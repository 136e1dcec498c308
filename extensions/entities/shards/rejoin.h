/* SPDX-License-Identifier: Apache-2.0 */
/* rejoin.h - returns restored shards to service. Threads and errors are as in server/shards/group.h. */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_SHARDS_REJOIN_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_SHARDS_REJOIN_H

#include "server/shards/group.h"

/* Record the new endpoints of a restored shard. The string must stay valid. Call this for each shard that has moved,
 * and then call group_rejoin(). */
int group_locate(struct group *group, const char *endpoints);

/* Let the restored shards serve again. ECLOSED: the operator has not accepted the differences, and nothing has changed.
 * lost        a shard that does not answer, and is given up; 0 = none
 * ret_differ  the operator has accepted differences */
int group_rejoin(struct group *group, uint32_t lost, bool *ret_differ);

#endif
