/* SPDX-License-Identifier: Apache-2.0 */
/* membership.h - the layer in which a node starts, joins, is repaired and stops, and the leader changes the members
 * or hands leadership over.
 * Thread: loop, unless a comment names another thread. */
#ifndef LOCKSTEP_SERVER_NODE_MEMBERSHIP_MEMBERSHIP_H
#define LOCKSTEP_SERVER_NODE_MEMBERSHIP_MEMBERSHIP_H

#include "server/node/requests/requests.h"

struct membership {
    NODE_LAYER_BELOW(requests);

    /* Each of these structs is defined in the file of its name. */
    struct node_bootstrap *bootstrap;
    struct node_change *change;
    struct node_handover *handover;
    struct node_limits *limits;
    struct node_repair *repair;
    struct node_stop *stop;
    /* receive.c: when each member last sent replication traffic. On a slow link, reports queue behind it. */
    uint64_t traffic_ns[RAFT_MEMBERS_MAX];
};

NODE_MODULE_TYPE(membership);
extern const struct membership_module node_bootstrap_module, node_change_module, node_handover_module,
    node_limits_module, node_repair_module, node_stop_module;

/* The work of these modules in each loop iteration; node.c has the order. */
typedef void membership_step(struct membership *membership);
membership_step node_change_begin_step, node_stop_step, node_joint_step, node_limits_step, node_change_step;
void node_handover_step(struct membership *membership, bool commands_wait);

/* interface.c calls these for the public functions, which have node_ in place of the layer in their names. */
int membership_change_members(struct membership *membership, const struct node_change_request *request, uint64_t tag);
bool membership_limits_why(const struct membership *membership, char ret[TRANSPORT_REASON_BYTES_MAX]);
int membership_cluster_init(struct membership *membership, enum node_init init);
void membership_stop(struct membership *membership);
bool membership_drained(const struct membership *membership);

/* --- bootstrap.c: a node without a cluster bootstraps one, or waits to be admitted (I2). */
/* Begin to ask for a cluster: the directory has no complete bootstrap record. */
void node_bootstrap_begin(struct membership *membership);
/* The operator's current `cluster init` order, whether it was sent to this node or to another listed node. */
enum node_init node_bootstrap_order(const struct membership *membership);
/* The step of a node that is neither operational nor in repair. */
void node_bootstrap_step(struct membership *membership);
void node_bootstrap_message(struct membership *membership, const struct transport_message *message);
/* Called for every handshake, accepted or rejected: a handshake may show that the cluster exists already.
 * is_asked  this node asks the peer next, and logs the answer */
void node_bootstrap_handshake(struct membership *membership, const struct transport_handshake *handshake,
                              bool is_asked);
/* Check each peer's connections. A rejected handshake tells this node that it is not admitted, or was removed. */
void node_bootstrap_look(struct membership *membership);

/* --- change.c: the change of members that this leader carries out. */
/* Whether a change runs, or begins in the next iteration. */
bool node_change_runs(const struct membership *membership);

/* --- limits.c: how much a leader may append (R10). */
/* Let the next iteration of a leader raise the limit, if all rings allow that. */
void node_limits_look(struct membership *membership);

/* --- repair.c: a node gets corrupt data back from other members before it is operational (J7). */
/* Begin a repair after storage_open() returned ECORRUPT and the sentence `why`: ask other members for the missing
 * data.
 * Always returns an error:
 * EUNAVAILABLE  the repair has begun
 * ECORRUPT      there is no other member to ask
 * ENOMEM */
int node_repair_begin(struct membership *membership, const struct storage_recovered *recovered, const char *why);
bool node_repair_runs(const struct membership *membership);
void node_repair_step(struct membership *membership); /* during a repair */
/* Add the data that other members have supplied. The repair owns that data until the node is operational. */
void node_repair_options(const struct membership *membership, struct storage_options *options);
/* The number of entries and snapshots that were repaired since the start. */
uint64_t node_repair_count(const struct membership *membership);

/* --- start.c: from the data directory to a node that is operational. */
/* Lock the directory, read the identity, and become operational if that needs no other node. Errors as node_open(). */
int node_start(struct membership *membership, char *why, size_t why_capacity);
/* Open storage and core. The bootstrap record must be complete.
 * Returns EUNAVAILABLE if this node needs help from other members first: repair.c. */
int node_become_operational(struct membership *membership, char *why, size_t why_capacity);
/* The options with which the storage is opened, also for a repair. */
void node_storage_options(struct membership *membership, struct storage_options *ret);

#endif
