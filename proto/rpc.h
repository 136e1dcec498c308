/* SPDX-License-Identifier: Apache-2.0 */
/* rpc.h - the table of RPCs, for the server and the client library. Their messages are in lockstep/v1/.
 * Any thread. */
#ifndef LOCKSTEP_PROTO_RPC_H
#define LOCKSTEP_PROTO_RPC_H

#include <stdbool.h>

/* A request that is neither IDEMPOTENT nor AT_MOST_ONCE is sent again when a node rejected it or became unavailable. A
 * proposal has rules of its own: C1 and C2 in clients/c/README.md. */
enum rpc_flag {
    RPC_STREAMING = 1, /* a call may have many messages; otherwise one request and one response */
    RPC_FORWARDED = 2, /* a follower can forward the request to the leader */
    /* A second copy does no harm, so the client also repeats the request when a node stays silent. */
    RPC_IDEMPOTENT = 4,
    /* A second copy would act again, so the client repeats the request only after a node has rejected it. */
    RPC_AT_MOST_ONCE = 8,
};

/* The permissions that [access] gives to a client's name, as bits of a set. No permission includes another
 * permission. */
enum permission {
    PERMISSION_MONITOR = 1,
    PERMISSION_READ = 2,
    PERMISSION_WRITE = 4,
    PERMISSION_OPERATE = 8,
    PERMISSION_TAIL = 16,
    PERMISSION_DEPLOY = 32,
    PERMISSION_BACKUP = 64,
    PERMISSION_SHARD = 128,
};
enum { PERMISSIONS_ALL = 2 * PERMISSION_SHARD - 1 };

/* Clients fail over by Ping or by health checks, so any permission to send requests allows both. */
#define PERMISSIONS_PING                                                                                               \
    (PERMISSION_MONITOR | PERMISSION_READ | PERMISSION_WRITE | PERMISSION_OPERATE | PERMISSION_DEPLOY |                \
     PERMISSION_BACKUP)

/* Starts the first line of a TLS connection on which a node forwards for a client (F12). The client's name and a
 * newline follow. */
#define RPC_WORKS_FOR "lockstep-for "

/* The metadata in which a proxy names the caller of a call (F19). */
#define RPC_CALLER "lockstep-caller"

/* X(name, handler, path, permission, flags). A file of server/api defines the handler: `const struct method
 * method_...`. If a row has several permissions, any of them opens the call. */
#define RPCS(X)                                                                                                        \
    X(RPC_PROPOSE, method_propose, "/lockstep.v1.Lockstep/Propose", PERMISSION_WRITE, RPC_FORWARDED)                   \
    X(RPC_PROPOSE_STREAM, method_propose_stream, "/lockstep.v1.Lockstep/ProposeStream", PERMISSION_WRITE,              \
      RPC_STREAMING | RPC_FORWARDED)                                                                                   \
    X(RPC_QUERY, method_query, "/lockstep.v1.Lockstep/Query", PERMISSION_READ | PERMISSION_WRITE,                      \
      RPC_FORWARDED | RPC_IDEMPOTENT)                                                                                  \
    X(RPC_BATCH, method_batch, "/lockstep.v1.Lockstep/Batch", PERMISSION_READ | PERMISSION_WRITE, RPC_STREAMING)       \
    X(RPC_WATCH, method_watch, "/lockstep.v1.Lockstep/Watch", PERMISSION_READ | PERMISSION_TAIL, RPC_STREAMING)        \
    X(RPC_ENTITY_WATCH, method_entity_watch, "/lockstep.v1.Entities/Watch", PERMISSION_READ, RPC_STREAMING)            \
    X(RPC_LOCATE, method_locate, "/lockstep.v1.Lockstep/Locate",                                                       \
      PERMISSION_READ | PERMISSION_WRITE | PERMISSION_TAIL | PERMISSION_MONITOR, RPC_IDEMPOTENT)                       \
    X(RPC_PING, method_ping, "/lockstep.v1.Lockstep/Ping", PERMISSIONS_PING, RPC_IDEMPOTENT)                           \
    X(RPC_OPEN_SESSION, method_open_session, "/lockstep.v1.Lockstep/OpenSession", PERMISSION_WRITE,                    \
      RPC_FORWARDED | RPC_IDEMPOTENT)                                                                                  \
    X(RPC_KEEP_ALIVE, method_keep_alive, "/lockstep.v1.Lockstep/KeepAlive", PERMISSION_WRITE,                          \
      RPC_FORWARDED | RPC_IDEMPOTENT)                                                                                  \
    X(RPC_CLOSE_SESSION, method_close_session, "/lockstep.v1.Lockstep/CloseSession", PERMISSION_WRITE,                 \
      RPC_FORWARDED | RPC_IDEMPOTENT)                                                                                  \
    X(RPC_OVERVIEW, method_overview, "/lockstep.v1.Admin/Overview", PERMISSION_MONITOR, RPC_IDEMPOTENT)                \
    X(RPC_INIT_CLUSTER, method_init_cluster, "/lockstep.v1.Admin/InitCluster", PERMISSION_OPERATE, RPC_IDEMPOTENT)     \
    X(RPC_TRANSFER, method_transfer, "/lockstep.v1.Admin/TransferLeader", PERMISSION_OPERATE, RPC_AT_MOST_ONCE)        \
    X(RPC_REWIND_TIME, method_rewind_time, "/lockstep.v1.Admin/RewindTime", PERMISSION_OPERATE, RPC_IDEMPOTENT)        \
    X(RPC_CHANGE_MEMBER, method_change_member, "/lockstep.v1.Admin/ChangeMember", PERMISSION_OPERATE, 0)               \
    X(RPC_CHANGE_MACHINE, method_change_machine, "/lockstep.v1.Admin/ChangeMachine",                                   \
      PERMISSION_OPERATE | PERMISSION_DEPLOY, RPC_IDEMPOTENT)                                                          \
    X(RPC_DESCRIBE_MACHINE, method_describe_machine, "/lockstep.v1.Admin/DescribeMachine", PERMISSION_MONITOR,         \
      RPC_IDEMPOTENT)                                                                                                  \
    X(RPC_SUPPORT, method_support, "/lockstep.v1.Admin/Support", PERMISSION_OPERATE, RPC_IDEMPOTENT)                   \
    X(RPC_BACKUP, method_backup, "/lockstep.v1.Admin/Backup", PERMISSION_BACKUP, RPC_IDEMPOTENT)                       \
    X(RPC_HEALTH_CHECK, method_health_check, "/grpc.health.v1.Health/Check", PERMISSIONS_PING, RPC_IDEMPOTENT)         \
    X(RPC_HEALTH_WATCH, method_health_watch, "/grpc.health.v1.Health/Watch", PERMISSIONS_PING, RPC_STREAMING)          \
    X(RPC_REFLECTION, method_reflection, "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",                  \
      PERMISSION_MONITOR | PERMISSION_READ | PERMISSION_WRITE, RPC_STREAMING)                                          \
    X(RPC_REFLECTION_ALPHA, method_reflection, "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",       \
      PERMISSION_MONITOR | PERMISSION_READ | PERMISSION_WRITE, RPC_STREAMING)

enum rpc {
#define RPC_NAME(name, handler, path, permission, flags) name,
    RPCS(RPC_NAME)
#undef RPC_NAME
};

static inline const char *rpc_path(enum rpc rpc)
{
#define RPC_PATH(name, handler, path, permission, flags) path,
    static const char *const paths[] = {RPCS(RPC_PATH)};
#undef RPC_PATH
    return paths[rpc];
}

static inline enum permission rpc_permission(enum rpc rpc)
{
#define RPC_PERMISSION(name, handler, path, permission, flags) permission,
    static const enum permission permissions[] = {RPCS(RPC_PERMISSION)};
#undef RPC_PERMISSION
    return permissions[rpc];
}

static inline bool rpc_is(enum rpc rpc, enum rpc_flag flag)
{
#define RPC_FLAGS(name, handler, path, permission, flags) flags,
    static const unsigned flags[] = {RPCS(RPC_FLAGS)};
#undef RPC_FLAGS
    return (flags[rpc] & flag) != 0;
}

#endif
