/* SPDX-License-Identifier: Apache-2.0 */
/* bootstrap.h - a node without a cluster bootstraps one, or waits to be admitted (I2). Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_BOOTSTRAP_H
#define LOCKSTEP_SERVER_NODE_BOOTSTRAP_H

#include "server/node/membership/layer.h"

/* Begin to ask for a cluster: the directory has no complete bootstrap record. */
void node_bootstrap_begin(struct membership *membership);
/* Begin to ask under a new identity, which is stored only after the old cluster has admitted it (restarts.c).
 * node_bootstrap_is_again() is true until then. */
void node_bootstrap_again(struct membership *membership, const struct identity *identity);
bool node_bootstrap_is_again(const struct membership *membership);
/* The CONFIGURATION_SECRET_BYTES of this node's cluster, also while the node waits to be admitted again; NULL = none. */
const uint8_t *node_bootstrap_secret(const struct membership *membership);
/* The turn of a node that is neither operational nor in repair. */
void node_bootstrap_step(struct membership *membership);
void node_bootstrap_message(struct membership *membership, const struct transport_message *message);
/* Called for every handshake, accepted or refused: a handshake may show that the cluster exists already.
 * is_asked  this node asks the peer next, and logs the answer */
void node_bootstrap_handshake(struct membership *membership, const struct transport_handshake *handshake,
                              bool is_asked);
/* Look at each peer's connections, and learn from a refusal that this node is not admitted, or was removed. */
void node_bootstrap_look(struct membership *membership);

#endif
