/* SPDX-License-Identifier: Apache-2.0 */
/* entities.h - the runtime of lockstep/entity.h. README.md has its rules, and ../docs/api.md its methods. */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_ENTITIES_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_ENTITIES_H

#include "lockstep/entity.h"
#include "lockstep/machine.h"
#include "statemachine/runtime.h"
#include "statemachine/records/record.h"

/* Whether the behaviours are valid. Otherwise `why`, of WHY_BYTES, names the first mistake. Any thread. */
bool entities_check(const struct lockstep_entities *definition, char *why);

/* The state machine for behaviours that entities_check() has accepted. They must outlive the state machine. */
struct lockstep_machine entities_machine(const struct lockstep_entities *definition);

extern const struct lockstep_runtime entities_runtime;

#endif
