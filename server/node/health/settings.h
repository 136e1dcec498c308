/* SPDX-License-Identifier: Apache-2.0 */
/* settings.h - O10: the settings that must be equal on all nodes. Each report carries a digest of each. Thread: loop.
 * Not here: the settings that the peer handshake compares (cluster, machine, durability, leases), those that the log
 * decides (sessions, members, the smallest ring), and those that describe a host (paths, memory, disk, timeouts of its
 * machine). */
#ifndef LOCKSTEP_SERVER_NODE_SETTINGS_H
#define LOCKSTEP_SERVER_NODE_SETTINGS_H

#include "server/node/node.h"

/* Reports carry these numbers, so a new setting goes to the end. */
enum equal_setting {
    EQUAL_ACCESS,
    EQUAL_NODE_NAMES,
    EQUAL_CAS,
    EQUAL_REVOCATIONS,
    EQUAL_TLS_PEERS,
    EQUAL_TLS_CLIENTS,
    EQUAL_ELECTION_TIMEOUT,
    EQUAL_HEARTBEAT,
    EQUAL_COMMAND,
    EQUAL_GRPC_MESSAGE,
    EQUAL_CLIENT_SHARE,
    EQUAL_ON_FAULT,
    EQUAL_STUCK_AFTER,
    EQUAL_SETTINGS
};

struct equal_setting_kind {
    const char *keys;  /* a pattern for fnmatch() over the keys of `lockstep config show`; NULL = a file's content */
    const char *title; /* NULL = the key */
    bool is_reloaded;  /* with the credentials; any other setting needs a restart */
};
extern const struct equal_setting_kind equal_setting_kinds[EQUAL_SETTINGS];

/* By enum equal_setting; 0 = not known, and equal to everything. */
struct setting_digests {
    uint64_t of[16];
};
static_assert(EQUAL_SETTINGS <= 16, "each setting has a digest");

/* The settings in which members differ, with the members' names; "" = none. */
struct setting_differences {
    char recent[NODE_WARNING_BYTES]; /* a rollout explains these */
    char lasting[NODE_WARNING_BYTES];
};
/* Compare the digests of the members that are heard. passed_ms  since the previous call */
void node_settings_compare(struct node *node, uint64_t passed_ms, struct setting_differences *ret);

#endif
