/* SPDX-License-Identifier: Apache-2.0 */
/* server.h - the configuration and entry point of `lockstep serve`. */
#ifndef LOCKSTEP_SERVER_SERVER_H
#define LOCKSTEP_SERVER_SERVER_H

#include <stddef.h>
#include <stdint.h>

#include "base/users/local_users.h"
#include "proto/tls/tls.h"
#include "server/node/node.h"
#include "storage/backup/restore.h"

enum {
    SERVER_EXIT_OK = 0,      /* stopped by SIGTERM or SIGINT, after draining */
    SERVER_EXIT_FAILED = 1,  /* a later start may succeed */
    SERVER_EXIT_USAGE = 2,   /* invalid arguments or configuration; nothing was created */
    SERVER_EXIT_CORRUPT = 7, /* the data directory is corrupt, or replicas have diverged */
};

struct server_tls_options {
    bool on; /* the file has [tls], or a flag or the environment sets a key of [tls] */
    char ca[4096], certificate[4096], key[4096], crl[4096];
    char relay_certificate[4096], relay_key[4096];
    bool needs_crl; /* tls.crl is set, so its file must exist */
    enum tls_mode peers, clients;
};

enum { SERVER_SETTINGS_MAX = 64 };

/* Where a value comes from: "default", "line 7", the name of a variable, or "flag". */
struct server_origin {
    char text[64];
};

struct server_origins {
    struct server_origin settings[SERVER_SETTINGS_MAX], client[RAFT_MEMBERS_MAX], peer[RAFT_MEMBERS_MAX];
};

struct server_options {
    struct node_options node; /* without plugin, disk and kv: server_run() fills them in */
    char machine[4096];       /* a name, or a path relative to base_directory */
    char base_directory[4096];
    char config_path[4096]; /* credentials.c reads [access] from this file */
    struct server_tls_options tls;

    bool keeps_quorum;      /* SIGTERM waits until the cluster can spare this node */
    bool logs_json;         /* every line on stderr is a JSON object */
    bool confines;          /* sandbox the state machine (X12); server_run() derives node.confinement */
    bool checks_file_modes; /* reject files and directories that other users can write (F15) */
    bool insecure;          /* any address may be bound without TLS (TL5) */

    char allow_hosts[4096], allow_users[4096]; /* separated by commas */
    struct local_users users;                  /* from allow_users; admits all with [tls] or `insecure` */

    char listen_client[NODE_ADDRESS_BYTES_MAX];
    char listen_peer[NODE_ADDRESS_BYTES_MAX];
    char listen_monitor[NODE_ADDRESS_BYTES_MAX]; /* "" = no monitor port */

    uint64_t memory_limit_bytes; /* of the cgroup, or of the host */
    uint32_t grpc_message_bytes_max;
    uint32_t connections_max;
    uint32_t client_quota_percent;
    uint32_t window_min;   /* as in api_options */
    uint64_t busy_poll_ns; /* see busy_poll.h; 0 = off */
    bool shared_memory;    /* peers on this host may read this node's ring */
    struct server_origins origins;
};

/* A setting that overrides the environment and the file: `--limits.ring 32MiB` is {"limits.ring", "32MiB"}. Keys are
 * TABLE.KEY as in the file; `cluster`, `machine` and `durability` have no table. */
struct server_override {
    const char *key, *value;
};

enum { SERVER_WHY_BYTES_MAX = 1024 };

/* Read a node's configuration. Order of precedence: overrides, environment (LOCKSTEP_LIMITS_RING, ...), file,
 * defaults.
 * path       the file
 * node_name  the [node.NAME] that this process runs; NULL: LOCKSTEP_NODE, or the file's only node
 * ret        filled on success; contains no pointers to other memory
 * why        on error the message, `file:line:column: problem; advice`
 * EINVAL: exit 2 · EIO: the file cannot be read, exit 1 · ENOMEM. Allocates temporarily. Call before any thread
 * starts. */
int server_options_read(const char *path, const char *node_name, const struct server_override *overrides,
                        size_t override_count, struct server_options *ret, char why[SERVER_WHY_BYTES_MAX]);

struct server_members {
    struct node_member_options list[RAFT_MEMBERS_MAX];
    uint32_t count;
};

/* Check each key and value of a file alone, as a start would. Errors: EINVAL, ENOMEM.
 * ret_members  gets the nodes that the file lists; may be NULL */
struct config;
int server_file_check(const struct config *config, struct server_members *ret_members, char why[SERVER_WHY_BYTES_MAX]);

/* Visit every effective value, with paths resolved; "" = not set. If `access` is NULL, [access] is omitted. */
struct access;
typedef void server_value_visitor(void *context, const char *key, const char *value, const char *origin);
void server_values_visit(const struct server_options *options, const struct access *access, server_value_visitor *visit,
                         void *context);

/* A visitor that adds a line of a table to a struct buffer. */
server_value_visitor server_value_print;

/* A setting as the manual describes it. */
struct server_setting {
    const char *key, *text;
    bool is_of_node;        /* the key is written in [node.NAME] */
    char default_value[32]; /* as written in the file; "" = none */
    char range[80];         /* "" = any text */
};

/* Describe a setting, counting from 0. Returns false after the last one. */
bool server_setting_describe(unsigned number, struct server_setting *ret);

/* Run the node until shutdown or failure, and return the exit code. Errors and advice go to stderr. */
int server_run(const struct server_options *options);

/* Write the reason for a failed start to stderr, as a line of the JSON log. node  "" = not known yet */
void server_log_error_json(const char *node, const char *why);

#endif
