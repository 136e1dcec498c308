/* SPDX-License-Identifier: Apache-2.0 */
/* entity_client.h - a connection to a cluster of entities, for commands that send a text and wait for its reply.
 * Thread: main. Functions return EXIT_OK, or the exit code after writing the error. */
#ifndef LOCKSTEP_CLI_ENTITIES_ENTITY_CLIENT_H
#define LOCKSTEP_CLI_ENTITIES_ENTITY_CLIENT_H

#include "cli/common/cli.h"
#include "cli/common/entity_text.h"

struct entity_client {
    const struct cli *cli;
    struct lockstep_client *client;
    struct lockstep_client *shard; /* gets the calls in place of `client`; NULL = each call finds its shard */
    uint64_t entity;               /* of all calls; 0 = the machine itself */
    const char *key;               /* the idempotency key of the next command; NULL = none */
    /* The end of the last call; valid until the next call. */
    struct lockstep_result result;
    struct word reply;
};

/* ENTITY_OPERATION is a command for LOCKSTEP_ENTITY_OPERATOR. */
enum entity_call_kind { ENTITY_COMMAND, ENTITY_OPERATION, ENTITY_QUERY };

/* Connect, make sure that the cluster's machine has entities, call `run`, and disconnect. */
int entity_client_run(const struct cli *cli, int (*run)(struct entity_client *entities, void *context), void *context);

/* Let the next calls go to the nth shard, counted from 0. After the last one, returns false, and calls find their shard again.
 * A cluster that is no shard counts as one. */
bool entity_client_visit(struct entity_client *entities, uint32_t nth);

/* Send a text and wait. A refusal is an error, too; `what` begins its line. what: NULL = write no error. */
int entity_call(struct entity_client *entities, enum entity_call_kind kind, const char *what, const char *format, ...)
    __attribute__((format(printf, 4, 5)));

/* Run `ask` or `show`: send the words ADDRESS NAME FIELD=VALUE..., and print the phase and the answer. key: may be NULL. */
int entity_ask(const struct cli *cli, enum entity_call_kind kind, const char *key);

/* A list in pages, from all shards, whose lines begin with an id. The machine begins such a list again if the next item has gone. */
struct entity_list {
    struct entity_client *entities;
    const char *query;  /* the words before the fields */
    const char *fields; /* NULL, or further fields, each after a comma */
    /* Called once for each id of a shard. It must make no call. Returns false if the line has an unknown form. */
    bool (*visit)(struct entity_list *list, struct word line);
    void *context;
    uint64_t count; /* of the lines that were visited */
};
int entity_list_read(struct entity_list *list);

/* Let the user confirm with the cluster's name that so many `things` are deleted. flag: as for cli_confirm(). */
int entity_confirm_drop(struct entity_client *entities, int flag, uint64_t count, const char *things);

/* Write the error for a reply that has not the expected form. */
int entity_fail_reply(const struct entity_client *entities);

#endif
