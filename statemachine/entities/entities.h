/* SPDX-License-Identifier: Apache-2.0 */
/* entities.h - the built-in machine that runs the behaviours of lockstep/entity.h. To the runner it is a machine like any other.
 * README.md has its commands, its queries and its rules. */
#ifndef LOCKSTEP_STATEMACHINE_ENTITIES_ENTITIES_H
#define LOCKSTEP_STATEMACHINE_ENTITIES_ENTITIES_H

#include "lockstep/entity.h"
#include "lockstep/machine.h"
#include "statemachine/application.h"
#include "statemachine/entities/records/record.h"

/* Whether the behaviours are sound. Otherwise `why`, of WHY_BYTES, names the first mistake. Any thread. */
bool entities_check(const struct lockstep_entities *definition, char *why);

/* The machine for behaviours that entities_check() has accepted. They must outlive the machine. */
struct lockstep_machine entities_machine(const struct lockstep_entities *definition);
/* The behaviours of such a machine; NULL = the table is of another kind of machine. */
const struct lockstep_entities *entities_definition(const struct lockstep_machine *table);

/* Y29: the part of the state that a request touches, for permissions that are limited to a type or a queue. */
struct entities_scope {
    enum entities_reach {
        REACH_ALL, /* more than one type or queue; also a text that cannot be read */
        REACH_NOTHING,
        REACH_TYPE,
        REACH_QUEUE,
        REACH_OWN_JOB, /* a job of the queue that the client has taken (Y30) */
    } reach;
    char name[LOCKSTEP_WORD_BYTES]; /* of the type or the queue, which need not exist */
};
/* These functions read at most two words, and need no machine. Any thread. */
struct entities_scope entities_command_scope(const uint8_t *text, size_t bytes);
struct entities_scope entities_query_scope(const uint8_t *text, size_t bytes);
/* The scope of all events whose names have this prefix. exact  the prefix is the whole name */
struct entities_scope entities_events_scope(const uint8_t *prefix, size_t bytes, bool exact);

/* SH11: after .list and this mark, which no JSON has, comes the page that other shards have gathered. A client that cannot carry
 * such a page sends GATHER_NOTHING. */
#define GATHER_MARK    '\x1e'
#define GATHER_NOTHING "none"

/* The first answer to a message. The reply is valid until the next command. */
struct entities_answer {
    uint64_t index, position;
    int32_t code;
    struct lockstep_payload reply;
};

enum entities_key {
    ENTITIES_KEY_NOT_KEPT, /* the command is no message to an entity */
    ENTITIES_KEY_NEW,      /* the machine keeps the key if it gets the command, unless the quota refuses the command */
    ENTITIES_KEY_REPEATED, /* the machine must not get the command; *ret is the answer */
};

/* Y34: look up the idempotency key of a command in this open machine, between two commands. Returns an enum entities_key.
 * Runs no handler. O(1). */
int entities_recall_key(void *machine, const struct lockstep_command *command, struct entities_answer *ret);

/* O8: the figures of this open machine, between two commands. Linear in the number of phases and queues. */
void entities_report(const void *machine, struct application *ret);

/* Write words for `lockstep ask` that begin an entity of the first type, such as "order/1 place cents=1". "" = there are none. */
void entities_example(const struct lockstep_entities *definition, char *ret, size_t capacity);

/* X9: from now on, this open machine raises the counter while a restore builds indexes. */
void entities_show_progress(void *machine, _Atomic uint64_t *counter);

/* SH9: the cluster has this id now. A command tells the id itself, so call this before a query or a report. */
void entities_tell_cluster(void *machine, uint64_t cluster_id);

/* If this open machine is a shard, write what has changed since the last call, for other threads to read.
 * last     the highest number of a shard that the machine knows
 * served_epochs  for each bucket: 1 + its epoch if the bucket is served, and otherwise 0 */
void entities_publish_shards(void *machine, _Atomic uint64_t *last, _Atomic uint32_t *served_epochs);

/* For an author's tests: from now on this open machine delivers messages in any order that Y7 allows. The order depends only
 * on the seed and on the command's position. Seed 0 = the default order. */
void entities_mix(void *machine, uint64_t seed);
/* For an author's tests: if this open machine is a shard, then from now on each message between buckets goes through the outbox. */
void entities_delay(void *machine);

#endif
