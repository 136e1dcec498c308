/* SPDX-License-Identifier: Apache-2.0 */
/* purses.h - the entities of the tests for shards: purse/0 to purse/15, their escrows, and pads that only take space. */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_TESTS_MODEL_SHARDS_PURSES_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_TESTS_MODEL_SHARDS_PURSES_H

#include "lockstep/entity.h"

/* Version 1 differs from version 0 only in its name, and version 2 also in the numbers of its types, and has no index.
 * Version 3 has another record for pads, and a further index. In version 4, a pad sets a timer. */
enum { PURSES = 16, PURSES_VERSIONS = 5 };
extern const struct lockstep_entities purses_versions[PURSES_VERSIONS];

/* How the money of the message `pay {to, cents, way, id}` arrives. */
enum way {
    WAY_PLAIN,
    WAY_RETURN,      /* never: the receiver refuses, and the money comes back */
    WAY_JOB,         /* by a worker's answer to a job of the queue `books` */
    WAY_TIMER,       /* after 40 ms in an escrow */
    WAY_DEFERRED,    /* the client's reply waits for the receiver's thanks */
    WAY_BURST,       /* ten times */
    WAY_DEAD_LETTER, /* after a message without a rule */
    WAY_POISON,      /* after a message that breaks the machine of another shard */
    WAYS
};

#endif
