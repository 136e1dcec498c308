/* SPDX-License-Identifier: Apache-2.0 */
/* handshake.h - checks of the peer handshake with which every connection between nodes begins (I1). Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_HANDSHAKE_H
#define LOCKSTEP_SERVER_NODE_HANDSHAKE_H

#include "server/node/replication/layer.h"

/* Refuse a handshake, and log why. The peer receives the reason and may be an outsider, so the text reveals nothing about
 * this node or its cluster that the handshake did not contain. A reason that was logged lately is not logged again: a node
 * that waits to be admitted repeats its handshake all the time. Returns `code`. */
int node_handshake_refuse(struct replication *replication, char *reason, int code, const char *format, ...)
    __attribute__((format(printf, 4, 5)));
/* Check the settings that must be the same on all nodes of a cluster. Returns 0, or an error with its reason. */
int node_handshake_compare(struct replication *replication, const struct transport_handshake *handshake, char *reason);
/* self_known of struct transport_owner: ends this node if a peer shows that the directory is an older copy. */
int node_self_known(struct replication *replication, unsigned peer, const struct transport_known *known,
                    char reason[TRANSPORT_REASON_BYTES_MAX]);

#endif
