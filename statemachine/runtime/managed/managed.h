/* SPDX-License-Identifier: Apache-2.0 */
/* managed.h - the runtime of lockstep/state.h. README.md has its rules. */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_MANAGED_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_MANAGED_H

#include "lockstep/state.h"
#include "statemachine/host_map.h"
#include "statemachine/rejection.h"
#include "statemachine/runtime.h"

enum {
    MANAGED_CODE_MAX = 999,         /* the highest code with which an author may reject */
    MANAGED_LISTED_BYTES_MAX = 256, /* ListKeys shows this much of a value */
};

/* Whether an author's function may return this number. */
static inline bool managed_is_result(int returned)
{
    return (returned >= 0 && returned <= MANAGED_CODE_MAX) || returned == LOCKSTEP_MALFORMED ||
           returned == LOCKSTEP_FAULTED || returned == LOCKSTEP_NOT_YET || rejection_of(returned).has_code;
}

extern const struct lockstep_runtime managed_runtime;

/* The state machine for a definition without a mistake, which must outlive the state machine. */
struct lockstep_machine managed_machine(const struct lockstep_managed *definition);

#endif
