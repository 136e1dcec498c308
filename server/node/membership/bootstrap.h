/* SPDX-License-Identifier: Apache-2.0 */
/* bootstrap.h - a node without a cluster founds one, or waits to be admitted (I2). Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_BOOTSTRAP_H
#define LOCKSTEP_SERVER_NODE_BOOTSTRAP_H

#include "server/node/core.h"

/* Begin to ask for a cluster: the directory has no complete birth record. */
void node_birth_begin(struct node *node);
/* Begin to ask under a new identity, which is stored only after the old cluster has admitted it (restarts.c).
 * node_birth_is_again() is true until then. */
void node_birth_again(struct node *node, const struct identity *identity);
bool node_birth_is_again(const struct node *node);
/* The CONFIGURATION_SECRET_BYTES of this node's cluster, also while the node waits to be admitted again; NULL = none. */
const uint8_t *node_birth_secret(const struct node *node);
/* The turn of a node that is neither alive nor in repair. */
void node_birth_turn(struct node *node);
/* Ask a peer for the birth record and its committed configuration. */
void node_birth_ask(struct node *node, unsigned peer);
void node_birth_message(struct node *node, const struct transport_message *message);
/* Called for every hello, accepted or refused: a hello may show that the cluster exists already.
 * is_asked  this node asks the peer next, and logs the answer */
void node_birth_hello(struct node *node, const struct transport_hello *hello, bool is_asked);
/* The cluster exists and has not admitted this node. wiped: the cluster has a member with this node's name but
 * another id. */
void node_birth_refused(struct node *node, bool wiped);

#endif
