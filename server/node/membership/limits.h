/* SPDX-License-Identifier: Apache-2.0 */
/* limits.h - how much a leader may append (R10). Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_LIMITS_H
#define LOCKSTEP_SERVER_NODE_LIMITS_H

#include "server/node/membership/layer.h"

/* Let the next turn of a leader raise the limit, if all rings allow that. */
void node_limits_look(struct membership *membership);

#endif
