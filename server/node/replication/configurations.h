/* SPDX-License-Identifier: Apache-2.0 */
/* configurations.h - which nodes are members, by the log (R6). Thread: loop.
 * A returned configuration is valid until the list changes. NULL = this node has no cluster yet. */
#ifndef LOCKSTEP_SERVER_NODE_CONFIGURATIONS_H
#define LOCKSTEP_SERVER_NODE_CONFIGURATIONS_H

#include "server/node/replication/layer.h"

/* The newest configuration in the log, and the newest one that this node knows at all. A joining node knows the
 * configuration that admitted it before its log contains it. */
const struct storage_configuration *node_configuration(const struct replication *replication);
const struct storage_configuration *node_configuration_known(const struct replication *replication);
/* The newest committed configuration. The later ones, up to node_configuration(), follow it in an array. */
const struct storage_configuration *node_configuration_committed(const struct replication *replication);
/* The newest configuration that is known to be committed, also if it only admitted this node. Never NULL. */
const struct storage_configuration *node_configuration_settled(const struct replication *replication);
/* Whether the committed configuration or any newer one names this id. A removed member counts until its removal is
 * committed, so that a leader that removes itself is heard until then (T35). */
bool node_configurations_name(const struct replication *replication, raft_member id);
/* Convert a configuration for the core, which knows no names or addresses. */
void node_configuration_core(const struct configuration *from, struct raft_configuration *ret);

/* Take the configurations of the log that was just opened. Returns 0 or ENOMEM. */
int node_configurations_recover(struct replication *replication, const struct storage_recovered *recovered);
/* The node cannot be operational yet. Take the members that it can ask for help from `known`, or from the bootstrap record if
 * known->index is 0. Returns 0 or ENOMEM. */
int node_configurations_assume(struct replication *replication, const struct storage_configuration *known);
/* A configuration was appended as this entry. Returns 0 or ENOMEM. */
int node_configuration_push(struct replication *replication, raft_index index,
                            const struct configuration *configuration);
/* The entries from `truncate_from` on were removed from the log. */
void node_configurations_truncate(struct replication *replication, raft_index truncate_from);
void node_configurations_commit(struct replication *replication, raft_index commit);
/* A snapshot has replaced the log. Its configuration replaces all others. */
void node_configuration_install(struct replication *replication, raft_index index,
                                const struct configuration *configuration);

/* R11: this node has learnt that it was removed from the cluster. node_removed() follows a little later. */
void node_removal_note(struct replication *replication);
bool node_removal_is_known(const struct replication *replication);

/* U9: the format level, by the newest configuration that this node knows. */
uint32_t node_format_level(const struct replication *replication);
/* R10: how many bytes may be uncommitted, by the newest configuration; UINT64_MAX = this node has no cluster yet. */
uint64_t node_agreed_bytes(const struct replication *replication);
/* The size of the largest entry that this node seals as a leader. */
uint32_t node_entry_bytes_max(const struct replication *replication);
/* Find a member by its name, or by its id in sixteen hexadecimal digits. While a node is being replaced, the old and
 * the new member may share a name; the voter is returned then. NULL: no such member. */
const struct configuration_member *configuration_member_named(const struct configuration *c, const char *name);
/* The id of that member in the newest configuration; 0 = there is none. */
raft_member node_member_named(const struct replication *replication, const char *name);

#endif
