/* SPDX-License-Identifier: Apache-2.0 */
/* inspection.h - queries the runtime of a state machine directly, without going through the node. Call these functions
 * only between commands, when the state is complete. Thread: one. */
#ifndef LOCKSTEP_KIT_SIM_INSPECTION_H
#define LOCKSTEP_KIT_SIM_INSPECTION_H

#include "kit/sim/world.h"
#include "proto/api/methods.h"

/* One process of a state machine that has a runtime. */
struct inspection {
    struct member *m;
    const struct lockstep_machine *table;
    void *machine;
};

/* Ask under the clients' name. The reply is valid until the next query. */
struct slice inspection_send(const struct inspection *process, enum pb_kind kind, struct slice request,
                             int32_t *ret_code);

/* The same with the structs of the method's messages. A rejection fails the seed. */
void inspection_call(const struct inspection *process, enum pb_kind kind, const void *request, void *ret);

#endif
