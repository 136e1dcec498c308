/* SPDX-License-Identifier: Apache-2.0 */
/* methods.h - the methods of the state machine runtimes, indexed by enum Kind, and the target of each request.
 * Nodes, clients and state machines share this table. Pure functions; any thread. */
#ifndef LOCKSTEP_PROTO_API_METHODS_H
#define LOCKSTEP_PROTO_API_METHODS_H

#include "proto/api/pb.h"
#include "proto/rpc.h"

/* What the first fields of a request name. */
enum target_kind {
    TARGET_STATE,   /* nothing: the request is about the whole state of a shard */
    TARGET_NOTHING, /* nothing, and the request touches no data */
    TARGET_ADDRESS,
    TARGET_TYPE,
    TARGET_QUEUE,
    TARGET_JOB, /* a queue, and the id of a job */
};

struct pb_method {
    const char *path;
    const struct pb_type *request, *response;
    bool is_query;
    enum target_kind target;
    enum permission permission; /* needed in addition to `read` or `write` (`backup` suffices alone); 0 = none */
    bool is_routed;             /* a node forwards calls to the owning shard */
};

/* NULL = no method has this kind or this path. */
const struct pb_method *pb_method_of(uint32_t kind);
const struct pb_method *pb_method_at(struct slice path);
enum pb_kind pb_method_kind(const struct pb_method *method);

/* The part of the state that a request touches, for routing and permission checks (F18). */
struct target {
    enum target_kind kind; /* TARGET_STATE also for a request that names no type or queue, or cannot be read */
    struct slice name;     /* of the type or the queue, which need not exist */
    uint32_t bucket;       /* BUCKET_NONE = none, or several */
};
struct target target_of_request(uint32_t kind, struct slice request);

/* The same for all events whose names have this prefix. exact  the prefix is the whole name */
struct target target_of_events(struct slice prefix, bool exact);

/* The names of the events that are about no entity. */
#define EVENT_QUEUE       ".queue/" /* and the queue's name: a job waits in a queue in which none was waiting */
#define EVENT_REPLY       ".reply/" /* and the reply's number: its result has come, or it leaves for another shard */
#define EVENT_DEAD_LETTER ".dead-letter"
#define EVENT_RELAY       ".relay" /* a shard has new work for its relay */
#define EVENT_ROW         ".row/"  /* and the table's name: a row was put or deleted */

static inline bool event_is_row_change(struct slice name)
{
    return slice_take(&name, EVENT_ROW);
}

/* Decode the Error in a rejection. An unreadable reply yields an Error that says so. */
struct pb_error pb_error_of(int32_t code, struct slice reply);

/* Whether the response must have `knows_options`. */
static inline bool pb_list_rows_has_options(const struct pb_list_rows_request *request)
{
    const size_t selection_bytes =
        request->prefix.size + request->index.size + request->from.size + request->below.size;
    return selection_bytes > 0 || request->flat || request->reloadable;
}

#define PB_LIST_ROWS_OLD_PLUGIN                                                                                        \
    "a plugin that was built with lockstep 0.6.0 cannot select rows, or export to a directory"
#define PB_LIST_ROWS_OLD_PLUGIN_ADVICE "rebuild it, and run 'lockstep machine upgrade'"

#endif
