/* SPDX-License-Identifier: Apache-2.0 */
/* configurations.c - the configurations of the log, which say which nodes are members.
 * Thread: loop. Owns: the list of configurations.
 * R6: the newest configuration counts from the moment it is appended. So the list keeps every configuration that a
 * truncation of the log can return to: the newest committed one, and all above it (T31, T32).
 *
 * Any member can tell a removed node about its removal. Ids are never reused, so an id is permanently gone if a
 * committed configuration lacks the id and is newer than every configuration that had it.
 *
 * A restored or recovered cluster has a new cluster id. Nodes with the same cluster id therefore share one history, and
 * compare configurations by index. Only identity.joined, which a node stored before it had a log, may come from an
 * older history. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "server/node/replication/replication.h"

#define NODE_REMOVED_LINGER_NS (1000 * NODE_MS)

struct node_configurations {
    /* Ascending by index, the committed configuration first. Changes are rare, so the list grows by realloc(). */
    struct storage_configuration *list;
    uint32_t count, capacity;
    bool removed; /* this node was removed. That is final, because a member id is never used again. */
    uint64_t removed_ns;
};

const struct storage_configuration *node_configuration_latest(const struct replication *replication)
{
    const struct node_configurations *c = replication->configurations;
    return c->count > 0 ? &c->list[c->count - 1] : NULL;
}

const struct storage_configuration *node_configuration_committed(const struct replication *replication)
{
    return replication->configurations->count > 0 ? &replication->configurations->list[0] : NULL;
}

const struct storage_configuration *node_configuration_latest_or_joined(const struct replication *replication)
{
    const struct storage_configuration *newest = node_configuration_latest(replication);
    const struct storage_configuration *joined = &replication->identity.joined;

    if (joined->index == 0) return newest;
    return newest == NULL || configuration_is_newer(joined, newest) ? joined : newest;
}

const struct storage_configuration *node_configuration_committed_or_joined(const struct replication *replication)
{
    const struct storage_configuration *committed = node_configuration_committed(replication);
    const struct storage_configuration *joined = &replication->identity.joined;

    return committed == NULL || configuration_is_newer(joined, committed) ? joined : committed;
}

uint64_t replication_cluster_id(const struct replication *replication)
{
    const struct storage_configuration *known = node_configuration_latest_or_joined(replication);
    return replication->identity.state == IDENTITY_COMPLETE && known != NULL ? known->configuration.cluster_id : 0;
}

const struct configuration_member *node_configurations_find(const struct replication *replication, raft_member id)
{
    const struct node_configurations *c = replication->configurations;
    const struct configuration_member *member =
        configuration_find(&node_configuration_latest_or_joined(replication)->configuration, id);
    for (uint32_t i = c->count; member == NULL && i-- > 0;) member = configuration_find(&c->list[i].configuration, id);
    return member;
}

bool node_configurations_contain(const struct replication *replication, raft_member id)
{
    return node_configurations_find(replication, id) != NULL;
}

uint32_t node_format_level(const struct replication *replication)
{
    return node_configuration_committed_or_joined(replication)->configuration.format_level;
}

/* The leader's commands follow the latest configuration in the log. A follower can rely only on a committed one. */
static const struct configuration *configuration_for_commands(const struct replication *replication)
{
    const struct storage_configuration *known = raft_is_leader(replication->raft)
                                                    ? node_configuration_latest(replication)
                                                    : node_configuration_committed_or_joined(replication);
    return &known->configuration;
}

bool node_keys_are_dated(const struct replication *replication)
{
    return node_is_operational(replication) && configuration_for_commands(replication)->key_retention_s != 0;
}

enum key_sharing node_keys_sharing(const struct replication *replication)
{
    if (!node_is_operational(replication)) return KEY_SHARING_NONE;
    return key_sharing_at(configuration_for_commands(replication)->format_level);
}

static void configurations_store_level(struct replication *replication)
{
    if (replication->storage != NULL) storage_format_level_raise(replication->storage, node_format_level(replication));
}

void node_format_level_refuse(struct replication *replication, uint32_t level)
{
    node_fail(replication, LOCKSTEP_EVERSION, "the cluster %s",
              format_refusal_by(replication->options.build.levels, level).text);
}

uint64_t node_uncommitted_bytes_max(const struct replication *replication)
{
    const struct storage_configuration *newest = node_configuration_latest(replication);
    return newest != NULL ? newest->configuration.uncommitted_bytes_max : UINT64_MAX;
}

uint32_t node_entry_bytes_max(const struct replication *replication)
{
    uint64_t agreed = node_uncommitted_bytes_max(replication);
    return agreed < replication->options.entry_bytes_max ? (uint32_t)agreed : replication->options.entry_bytes_max;
}

uint32_t replication_command_bytes_max(const struct replication *replication)
{
    /* Commands are padded to a multiple of 8 bytes, and must fit into an entry of their own. */
    uint32_t fits = (node_entry_bytes_max(replication) & ~7u) - ENTRY_HEADER_BYTES - (uint32_t)command_bytes(0);
    return fits < replication->options.command_bytes_max ? fits : replication->options.command_bytes_max;
}

const struct configuration_member *configuration_member_named(const struct configuration *c, const char *name)
{
    const struct configuration_member *found = NULL;
    for (uint32_t i = 0; i < c->member_count; i++) {
        const struct configuration_member *m = &c->members[i];
        bool voter = m->role != CONFIGURATION_LEARNER && m->role != CONFIGURATION_INCOMING;
        if (strcmp(m->name, name) == 0 && (found == NULL || voter)) found = m;
    }

    char *rest;
    uint64_t id = strtoull(name, &rest, 16);
    if (found == NULL && strlen(name) == 16 && *rest == 0) found = configuration_find(c, id);
    return found;
}

raft_member node_member_named(const struct replication *replication, const char *name)
{
    const struct storage_configuration *newest = node_configuration_latest(replication);
    const struct configuration_member *m =
        newest != NULL ? configuration_member_named(&newest->configuration, name) : NULL;
    return m != NULL ? m->id : 0;
}

/* R10: the newest configuration sets how many uncommitted bytes the log may have. The leader asked every member for
 * its ring size before the change, but this node may have been restarted with a smaller ring just then. Such a ring
 * could never take the next large entry, so the node exits. */
static void limits_follow(struct replication *replication)
{
    uint64_t agreed = node_configuration_latest(replication)->configuration.uncommitted_bytes_max;
    if (replication->raft == NULL) return; /* storage_open() checks the ring */

    raft_uncommitted_max_set(replication->raft, agreed);
    if (replication->options.ring_bytes / RING_PER_UNCOMMITTED < agreed)
        node_fail(replication, LOCKSTEP_EINVAL,
                  "the members have agreed on rings of at least %s, and limits.ring is %s here; set limits.ring to the "
                  "former",
                  text_write_bytes(RING_PER_UNCOMMITTED * agreed).text,
                  text_write_bytes(replication->options.ring_bytes).text);
}

int node_configuration_push(struct replication *replication, raft_index index,
                            const struct configuration *configuration)
{
    struct node_configurations *c = replication->configurations;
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

    node_peers_update(replication);
    replication->changed = true;
    limits_follow(replication);

    /* Exit before this node acknowledges a format level that it cannot write (U9). */
    if (configuration->format_level > replication->options.build.levels.max)
        node_format_level_refuse(replication, configuration->format_level);
    return 0;
}

void node_configurations_truncate(struct replication *replication, raft_index truncate_from)
{
    struct node_configurations *c = replication->configurations;
    while (c->count > 0 && c->list[c->count - 1].index >= truncate_from) {
        c->count--;
        node_peers_update(replication);
        replication->changed = true;
    }

    lk_assert(c->count > 0); /* a committed configuration is never truncated */
    limits_follow(replication);
}

/* This node was removed if a committed configuration does not name it and is newer than the one that admitted it. */
static void look_for_removal(struct replication *replication)
{
    const struct storage_configuration *committed = node_configuration_committed(replication);
    if (replication->configurations->removed || !configuration_is_newer(committed, &replication->identity.joined))
        return;

    if (configuration_find(&committed->configuration, replication->identity.member_id) != NULL) return;
    node_removal_note(replication);
}

/* Note the members that a committed configuration adds, promotes, moves or removes. */
static void configurations_log_events(struct replication *replication, const struct configuration *before,
                                      const struct configuration *after)
{
    for (const struct configuration_member *m = before->members; m < before->members + before->member_count; m++)
        if (configuration_find(after, m->id) == NULL)
            node_event_log_add(&replication->common, LEVEL_INFO, m->name, "%s (member %016" PRIx64 ") is removed.",
                               m->name, m->id);

    for (const struct configuration_member *m = after->members; m < after->members + after->member_count; m++) {
        const struct configuration_member *old = configuration_find(before, m->id);
        if (old == NULL)
            node_event_log_add(&replication->common, LEVEL_INFO, m->name, "%s is admitted.", m->name);
        else if (old->role != m->role && m->role == CONFIGURATION_VOTER)
            node_event_log_add(&replication->common, LEVEL_INFO, m->name, "%s is a voter now.", m->name);
        else if (strcmp(old->client, m->client) != 0 || strcmp(old->peer, m->peer) != 0)
            node_event_log_add(&replication->common, LEVEL_INFO, m->name, "%s has moved to %s and %s.", m->name,
                               m->client, m->peer);
    }
}

void node_configurations_commit(struct replication *replication, raft_index commit)
{
    struct node_configurations *c = replication->configurations;

    /* Announce each newly committed configuration in order, since each may carry a state machine change. */
    uint32_t committed = 0;
    while (committed + 1 < c->count && c->list[committed + 1].index <= commit) {
        committed++;
        replication->on_configuration_committed(replication->listener, &c->list[committed]);
    }
    if (committed == 0) return;

    if (node_is_operational(replication))
        configurations_log_events(replication, &c->list[0].configuration, &c->list[committed].configuration);

    /* No truncation can return to the earlier configurations any more. */
    memmove(c->list, c->list + committed, (c->count - committed) * sizeof *c->list);
    c->count -= committed;

    replication->changed = true;
    node_peers_update(replication);
    node_peers_handshake_update(replication);
    configurations_store_level(replication);
    look_for_removal(replication);
}

void node_configuration_install(struct replication *replication, raft_index index,
                                const struct configuration *configuration)
{
    replication->configurations->count = 0;
    int rc = node_configuration_push(replication, index, configuration);
    lk_assert(rc == 0); /* the list always has space for one */

    node_peers_handshake_update(replication);
    configurations_store_level(replication);
    look_for_removal(replication);
}

int node_configurations_assume(struct replication *replication, const struct storage_configuration *known)
{
    const struct configuration *bootstrap = &replication->identity.bootstrap.configuration;
    replication->configurations->count = 0;
    int rc = node_configuration_push(replication, known->index, known->index != 0 ? &known->configuration : bootstrap);
    if (rc == 0) node_peers_fill(replication);
    return rc;
}

int node_configurations_recover(struct replication *replication, const struct storage_recovered *recovered)
{
    replication->configurations->count = 0; /* forget the configurations used while the log could not be read */
    int rc = node_configuration_push(replication, 0, &replication->identity.bootstrap.configuration);
    for (uint32_t i = 0; rc == 0 && i < recovered->configuration_count; i++)
        rc = node_configuration_push(replication, recovered->configurations[i].index,
                                     &recovered->configurations[i].configuration);
    if (rc != 0) return rc;

    node_configurations_commit(replication, recovered->commit);
    node_peers_fill(replication);
    return 0;
}

void node_configuration_to_raft(const struct configuration *from, struct raft_configuration *ret)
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

void node_removal_note(struct replication *replication)
{
    struct node_configurations *c = replication->configurations;
    if (c->removed) return;

    c->removed = true;
    c->removed_ns = replication->now_ns;
    replication->changed = true;

    node_log(replication, NODE_LOG_WARN, "removed: %s is no longer a member of cluster %s: member=%016llx",
             replication->options.members[replication->options.self].name, replication->options.cluster,
             (unsigned long long)replication->identity.member_id);
}

bool node_removal_is_known(const struct replication *replication)
{
    return replication->configurations->removed;
}

bool replication_removed(const struct replication *replication)
{
    /* A leader that removed itself keeps running for NODE_REMOVED_LINGER_NS, to tell the others that the removal is
     * committed (T35). */
    return replication->configurations->removed &&
           replication->now_ns >= replication->configurations->removed_ns + NODE_REMOVED_LINGER_NS;
}

static void configurations_status(const struct replication *replication, struct node_status *ret)
{
    const struct storage_configuration *newest = node_configuration_latest(replication);
    if (newest == NULL) return;
    ret->configuration_index = newest->index;
    ret->joint = configuration_is_joint(&newest->configuration);
}

static void configurations_close(struct replication *replication)
{
    free(replication->configurations->list);
}

const struct replication_module node_configurations_module = {NODE_STATE(configurations), .close = configurations_close,
                                                              .status = configurations_status};
