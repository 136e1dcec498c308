/* SPDX-License-Identifier: Apache-2.0 */
/* entity_client.h - a connection to a cluster of entities, for commands that send a request and wait for its response.
 * Thread: main. Functions return EXIT_OK, or the exit code after printing the error. */
#ifndef LOCKSTEP_CLI_STATE_ENTITY_CLIENT_H
#define LOCKSTEP_CLI_STATE_ENTITY_CLIENT_H

#include "cli/common/cli.h"
#include "cli/common/entity_text.h"
#include "clients/c/call.h"

struct entity_client {
    const struct cli *cli;
    struct lockstep_client *client;
    struct lockstep_client *shard; /* gets the calls in place of `client`; NULL = each call finds its shard */
    const char *key;               /* the idempotency key of the next command; NULL = none */
    bool is_local;                 /* as in struct method_request */
    void *context;                 /* of entity_client_run() */
    /* The end of the last call; valid until the next call. */
    struct lockstep_result result;
    union pb_any response; /* if the call has succeeded */
};

/* Write the error of the last call; `what` begins its line. */
int entity_fail_call(const struct entity_client *entities, const char *what);
/* Report that --shard cannot be combined with a job or dead letter id. Returns the exit code. */
int entity_refuse_shard_flag(const struct cli *cli);
/* Connect, read the shards, call `run`, and disconnect. */
int entity_client_run(const struct cli *cli, int (*run)(struct entity_client *entities), void *context);

/* Needed before entity_client_visit(); entity_client_run() makes this call. */
int entity_client_read_shards(struct entity_client *entities);
/* Direct subsequent calls to the nth shard, counted from 0. Past the last shard, returns false and restores
 * automatic routing. An unsharded cluster counts as one shard, as does the shard selected by --shard. */
bool entity_client_visit(struct entity_client *entities, uint32_t nth);

/* Send the request of a method, and wait. A rejection is an error, too; `what` begins its line. what: NULL = write
 * no error. */
#define ENTITY_CALL(entities, kind, what, ...) entity_call(entities, kind, what, PB_TYPE_OF((__VA_ARGS__)), __VA_ARGS__)
int entity_call(struct entity_client *entities, enum pb_kind kind, const char *what, const struct pb_type *type,
                const void *request);

/* Start the same call without waiting, so that several commands can share a log entry. The callback runs exactly once,
 * perhaps before this function returns, and should pass its result to entity_take_result(). */
#define ENTITY_CALL_START(entities, kind, callback, context, ...)                                                      \
    entity_call_start(entities, kind, callback, context, PB_TYPE_OF((__VA_ARGS__)), __VA_ARGS__)
void entity_call_start(struct entity_client *entities, enum pb_kind kind, lockstep_result_callback *callback,
                       void *context, const struct pb_type *type, const void *request);

/* Make this the end of the last call, and decode its response. Both are valid as long as `result`. Writes no error. */
int entity_take_result(struct entity_client *entities, enum pb_kind kind, const struct lockstep_result *result);

/* Run `ask` or `show`: send the words ADDRESS NAME FIELD=VALUE..., and print the phase and the answer. key: may be
 * NULL. */
int entity_ask(const struct cli *cli, enum notation_use use, const char *key);

/* A list in pages, from all shards: of dead letters, of queues, or of a queue's jobs. The state machine begins such
 * a list again if the next item has gone. */
struct entity_list {
    struct entity_client *entities;
    enum pb_kind kind;
    struct pb_list_jobs_request jobs; /* only for KIND_LIST_JOBS */
    /* Called once for each item of a shard. It must make no call. Returns false if memory has run out. */
    bool (*visit)(struct entity_list *list, const union pb_any *item);
    void *context;
    uint64_t count; /* of the items that were visited */
};
int entity_list_read(struct entity_list *list);

/* Let the user confirm with the cluster's name that so many `things` are deleted. flag: as for cli_confirm(). */
int entity_confirm_drop(struct entity_client *entities, int flag, uint64_t count, const char *things);

#endif
