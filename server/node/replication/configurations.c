/* SPDX-License-Identifier: Apache-2.0 */
/* configurations.c - the configurations of the log, which say which nodes are members.
 * Thread: loop. Owns: the list of configurations.
 * R6: the newest configuration counts from the moment it is appended. So the list keeps every configuration that a
 * truncation of the log can return to: the newest committed one, and all above it (T31, T32).
 *
 * Any member can tell a removed node that it was removed. Ids are never used again, so an id is gone for good if a committed
 * configuration does not name it and is newer than every configuration that did.
 * A restored or recovered cluster has a new cluster id. Nodes with the same cluster id therefore share one history, and compare
 * configurations by index. Only identity.joined, which a node stored before it had a log, may come from an older history. */
#include "server/node/replication/configurations.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "server/node/replication/peers.h"

#define NODE_REMOVED_LINGER_NS (1000 * NODE_MS)

struct node_configurations {
    /* Ascending by index, the committed configuration first. Changes are rare, so the list grows by realloc(). */
    struct storage_configuration *list;
    uint32_t count, capacity;
    bool removed; /* this node was removed. That is final, because a member id is never used again. */
    uint64_t removed_ns;
};

const struct storage_configuration *node_configuration(const struct node *node)
{
    const struct node_configurations *c = node->configurations;
    return c->count > 0 ? &c->list[c->count - 1] : NULL;
}

const struct storage_configuration *node_configuration_committed(const struct node *node)
{
    return node->configurations->count > 0 ? &node->configurations->list[0] : NULL;
}

const struct storage_configuration *node_configuration_known(const struct node *node)
{
    const struct storage_configuration *newest = node_configuration(node), *joined = &node->identity.joined;
    if (joined->index == 0) return newest;
    return newest == NULL || configuration_is_newer(joined, newest) ? joined : newest;
}

const struct storage_configuration *node_configuration_settled(const struct node *node)
{
    const struct storage_configuration *committed = node_configuration_committed(node),
                                       *joined = &node->identity.joined;
    return committed == NULL || configuration_is_newer(joined, committed) ? joined : committed;
}

uint64_t node_cluster_id(const struct node *node)
{
    const struct storage_configuration *known = node_configuration_known(node);
    return node->identity.state == IDENTITY_COMPLETE && known != NULL ? known->configuration.cluster_id : 0;
}

bool node_configurations_name(const struct node *node, raft_member id)
{
    const struct node_configurations *c = node->configurations;
    if (configuration_find(&node_configuration_known(node)->configuration, id) != NULL) return true;
    for (uint32_t i = 0; i < c->count; i++)
        if (configuration_find(&c->list[i].configuration, id) != NULL) return true;
    return false;
}

uint32_t node_format_level(const struct node *node)
{
    const struct storage_configuration *known = node_configuration_known(node);
    return known != NULL ? known->configuration.format_level : FORMAT_LEVEL_MIN;
}

uint64_t node_agreed_bytes(const struct node *node)
{
    const struct storage_configuration *newest = node_configuration(node);
    return newest != NULL ? newest->configuration.uncommitted_bytes_max : UINT64_MAX;
}

uint32_t node_entry_bytes_max(const struct node *node)
{
    uint64_t agreed = node_agreed_bytes(node);
    return agreed < node->options.entry_bytes_max ? (uint32_t)agreed : node->options.entry_bytes_max;
}

uint32_t node_command_bytes_max(const struct node *node)
{
    uint32_t fits = (node_entry_bytes_max(node) & ~7u) - ENTRY_HEADER_BYTES - (uint32_t)command_bytes(0);
    return fits < node->options.command_bytes_max ? fits : node->options.command_bytes_max;
}

const struct configuration_member *configuration_member_named(const struct configuration *c, const char *name)
{
    const struct configuration_member *found = NULL;
    char *rest;
    uint64_t id = strtoull(name, &rest, 16);
    for (uint32_t i = 0; i < c->member_count; i++) {
        const struct configuration_member *m = &c->members[i];
        bool voter = m->role != CONFIGURATION_LEARNER && m->role != CONFIGURATION_INCOMING;
        if (strcmp(m->name, name) == 0 && (found == NULL || voter)) found = m;
    }
    if (found == NULL && strlen(name) == 16 && *rest == 0) found = configuration_find(c, id);
    return found;
}

raft_member node_member_named(const struct node *node, const char *name)
{
    const struct storage_configuration *newest = node_configuration(node);
    const struct configuration_member *m =
        newest != NULL ? configuration_member_named(&newest->configuration, name) : NULL;
    return m != NULL ? m->id : 0;
}

/* R10: the newest configuration sets how many uncommitted bytes the log may have. The leader asked every member for
 * its ring size before the change, but this node may have been restarted with a smaller ring just then. Such a ring
 * could never take the next large entry, so the node ends. */
static void limits_follow(struct node *node)
{
    uint64_t agreed = node_configuration(node)->configuration.uncommitted_bytes_max;
    if (node->raft == NULL) return; /* storage_open() checks the ring */
    raft_uncommitted_max_set(node->raft, agreed);
    if (node->options.ring_bytes / RING_PER_UNCOMMITTED < agreed)
        node_fail(node, LOCKSTEP_EINVAL,
                  "the members have agreed on rings of at least %s, and limits.ring is %s here; set limits.ring to the "
                  "former",
                  text_write_bytes(RING_PER_UNCOMMITTED * agreed).text,
                  text_write_bytes(node->options.ring_bytes).text);
}

int node_configuration_push(struct node *node, raft_index index, const struct configuration *configuration)
{
    struct node_configurations *c = node->configurations;
    lk_assert(c->count == 0 || c->list[c->count - 1].index < index);
    if (c->count == c->capacity) {
        uint32_t capacity = c->capacity == 0 ? 4 : 2 * c->capacity;
        struct storage_configuration *more = realloc(c->list, capacity * sizeof *more);
        if (more == NULL) return LOCKSTEP_ENOMEM;
        c->list = more;
        c->capacity = capacity;
    }
    c->list[c->count].index = index;
    c->list[c->count++].configuration = *configuration;
    node_peers_update(node);
    node->changed = true;
    limits_follow(node);
    return 0;
}

void node_configurations_truncate(struct node *node, raft_index truncate_from)
{
    struct node_configurations *c = node->configurations;
    while (c->count > 0 && c->list[c->count - 1].index >= truncate_from) {
        c->count--;
        node_peers_update(node);
        node->changed = true;
    }
    lk_assert(c->count > 0); /* a committed configuration is never truncated */
    limits_follow(node);
}

/* This node was removed if a committed configuration does not name it and is newer than the one that admitted it. */
static void look_for_removal(struct node *node)
{
    const struct storage_configuration *committed = node_configuration_committed(node);
    if (node->configurations->removed || !configuration_is_newer(committed, &node->identity.joined)) return;
    if (configuration_find(&committed->configuration, node->identity.member_id) != NULL) return;
    node_removal_note(node);
}

/* Note the members that a committed configuration adds, promotes, moves or removes. */
static void configurations_log_events(struct node *node, const struct configuration *before,
                                      const struct configuration *after)
{
    for (const struct configuration_member *m = before->members; m < before->members + before->member_count; m++)
        if (configuration_find(after, m->id) == NULL)
            node_event_log_add(node, LEVEL_INFO, m->name, "%s (member %016" PRIx64 ") is removed.", m->name, m->id);
    for (const struct configuration_member *m = after->members; m < after->members + after->member_count; m++) {
        const struct configuration_member *old = configuration_find(before, m->id);
        if (old == NULL)
            node_event_log_add(node, LEVEL_INFO, m->name, "%s is admitted.", m->name);
        else if (old->role != m->role && m->role == CONFIGURATION_VOTER)
            node_event_log_add(node, LEVEL_INFO, m->name, "%s is a voter now.", m->name);
        else if (strcmp(old->client, m->client) != 0 || strcmp(old->peer, m->peer) != 0)
            node_event_log_add(node, LEVEL_INFO, m->name, "%s has moved to %s and %s.", m->name, m->client, m->peer);
    }
}

void node_configurations_commit(struct node *node, raft_index commit)
{
    struct node_configurations *c = node->configurations;
    uint32_t old = 0;
    while (old + 1 < c->count && c->list[old + 1].index <= commit)
        node->on_configuration_committed(node->listener, &c->list[++old]);
    if (old == 0) return;
    if (node_is_operational(node))
        configurations_log_events(node, &c->list[0].configuration, &c->list[old].configuration);
    memmove(c->list, c->list + old, (c->count - old) * sizeof *c->list);
    c->count -= old;
    node->changed = true;
    node_peers_update(node);
    node_peers_handshake_update(node);
    look_for_removal(node);
}

void node_configuration_install(struct node *node, raft_index index, const struct configuration *configuration)
{
    node->configurations->count = 0;
    int rc = node_configuration_push(node, index, configuration);
    lk_assert(rc == 0); /* the list always has space for one */
    node_peers_handshake_update(node);
    look_for_removal(node);
}

int node_configurations_assume(struct node *node, const struct storage_configuration *known)
{
    const struct configuration *bootstrap = &node->identity.bootstrap.configuration;
    node->configurations->count = 0;
    int rc = node_configuration_push(node, known->index, known->index != 0 ? &known->configuration : bootstrap);
    if (rc == 0) node_peers_fill(node);
    return rc;
}

int node_configurations_recover(struct node *node, const struct storage_recovered *recovered)
{
    node->configurations->count = 0; /* forget the configurations used while the log could not be read */
    int rc = node_configuration_push(node, 0, &node->identity.bootstrap.configuration);
    for (uint32_t i = 0; rc == 0 && i < recovered->configuration_count; i++)
        rc = node_configuration_push(node, recovered->configurations[i].index,
                                     &recovered->configurations[i].configuration);
    if (rc != 0) return rc;
    node_configurations_commit(node, recovered->commit);
    node_peers_fill(node);
    return 0;
}

void node_configuration_core(const struct configuration *from, struct raft_configuration *ret)
{
    static_assert((int)CONFIGURATION_VOTER == (int)RAFT_VOTER && (int)CONFIGURATION_LEARNER == (int)RAFT_LEARNER &&
                      (int)CONFIGURATION_INCOMING == (int)RAFT_INCOMING &&
                      (int)CONFIGURATION_OUTGOING == (int)RAFT_OUTGOING &&
                      (int)CONFIGURATION_LEAVING == (int)RAFT_LEAVING,
                  "roles are the core's");
    *ret = (struct raft_configuration){.count = from->member_count};
    for (uint32_t i = 0; i < from->member_count; i++) {
        ret->members[i].id = from->members[i].id;
        ret->members[i].role = from->members[i].role;
        ret->members[i].priority = from->members[i].priority;
    }
}

void node_removal_note(struct node *node)
{
    struct node_configurations *c = node->configurations;
    if (c->removed) return;
    c->removed = true;
    c->removed_ns = node->now_ns;
    node->changed = true;
    node_log(node, NODE_LOG_WARN, "removed: %s is no member of cluster %s any more: member=%016llx",
             node->options.members[node->options.self].name, node->options.cluster,
             (unsigned long long)node->identity.member_id);
}

bool node_removal_is_known(const struct node *node)
{
    return node->configurations->removed;
}

bool node_removed(const struct node *node)
{
    /* A leader that removed itself keeps running for NODE_REMOVED_LINGER_NS, to tell the others that the removal is
     * committed (T35). */
    return node->configurations->removed && node->now_ns >= node->configurations->removed_ns + NODE_REMOVED_LINGER_NS;
}

static void configurations_status(const struct node *node, struct node_status *ret)
{
    const struct storage_configuration *newest = node_configuration(node);
    if (newest == NULL) return;
    ret->configuration_index = newest->index;
    ret->joint = configuration_is_joint(&newest->configuration);
}

static void configurations_close(struct node *node)
{
    free(node->configurations->list);
}

const struct node_part node_configurations_part = {
    .state = NODE_STATE(configurations), .close = configurations_close, .status = configurations_status};
