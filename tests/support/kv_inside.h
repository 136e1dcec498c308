/* SPDX-License-Identifier: Apache-2.0 */
/* kv_inside.h - the machine kv, for a test that links dep_kv_inside and loads no plugin. */
#ifndef LOCKSTEP_TESTS_SUPPORT_KV_INSIDE_H
#define LOCKSTEP_TESTS_SUPPORT_KV_INSIDE_H

#include "statemachine/runtime/managed/managed.h"

extern const struct lockstep_machine kv_exported;

static inline struct lockstep_machine kv_machine(void)
{
    return managed_machine(kv_exported.definition);
}

#endif
