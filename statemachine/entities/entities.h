/* SPDX-License-Identifier: Apache-2.0 */
/* entities.h - the built-in machine that runs the behaviours of lockstep/entity.h. To the runner it is a machine like any other.
 * README.md has its commands, its queries and its rules. */
#ifndef LOCKSTEP_STATEMACHINE_ENTITIES_ENTITIES_H
#define LOCKSTEP_STATEMACHINE_ENTITIES_ENTITIES_H

#include "lockstep/entity.h"
#include "lockstep/machine.h"
#include "statemachine/entities/application.h"
#include "statemachine/entities/record.h"

/* Whether the behaviours are sound. Otherwise `why`, of WHY_BYTES, names the first mistake. Any thread. */
bool entities_check(const struct lockstep_entities *definition, char *why);

/* The machine for behaviours that entities_check() has accepted. They must outlive the machine. */
struct lockstep_machine entities_machine(const struct lockstep_entities *definition);
/* The behaviours of such a machine; NULL = the table is of another kind of machine. */
const struct lockstep_entities *entities_definition(const struct lockstep_machine *table);

/* O8: the figures of this open machine, between two commands. Linear in the number of phases and queues. */
void entities_report(const void *machine, struct application *ret);

/* Write words for `lockstep ask` that begin an entity of the first type, such as "order/1 place cents=1". "" = there are none. */
void entities_example(const struct lockstep_entities *definition, char *ret, size_t room);

/* For an author's tests: from now on this open machine delivers messages in any order that Y7 allows. The order depends only
 * on the seed and on the command's position. Seed 0 = the usual order. */
void entities_mix(void *machine, uint64_t seed);

#endif
