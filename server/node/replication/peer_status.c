/* SPDX-License-Identifier: Apache-2.0 */
/* peer_status.c - tells the operator about the peers, in the node's log and in its status.
 * Thread: loop. It reads the table of peers.c, and notes there what it has logged. */
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "server/node/replication/peers.h"

#define NODE_LOST_NS (1000 * NODE_MS) /* the leader logs a member as lost after this much silence */

struct node_peer_status {
    /* The advice to run `member move`, if the cluster knows another address of this node; "" = the address is right. */
    char moved[PROBLEM_LINE_BYTES];
};

/* The leader logs the loss of a member, and its return. */
static void peers_log_presence(struct replication *replication)
{
    struct raft_status status;
    if (!node_is_operational(replication)) return;
    raft_status_read(replication->raft, &status);

    /* Only a leader expects answers from the members, so a former leader forgets their silence. */
    if (status.role != RAFT_LEADER) {
        for (unsigned at = 0; at < RAFT_MEMBERS_MAX; at++) {
            replication->peers->table[at].silent_since_ns = 0;
            replication->peers->table[at].lost = false;
        }
    }

    for (uint32_t i = 0; i < status.peer_count; i++) {
        unsigned at = node_peer_of(replication, status.peers[i].id);
        if (at == PEER_NONE || at == replication->options.self) continue;

        struct node_peer *member = &replication->peers->table[at];
        const char *name = replication->options.members[at].name;
        if (status.peers[i].recently_active) {
            if (member->lost)
                node_log(replication, NODE_LOG_INFO, "member %s is back: after_ms=%llu", name,
                         (unsigned long long)((replication->now_ns - member->silent_since_ns) / NODE_MS));
            member->silent_since_ns = 0;
            member->lost = false;
        } else if (member->silent_since_ns == 0) {
            member->silent_since_ns = replication->now_ns;
        } else if (!member->lost && replication->now_ns - member->silent_since_ns >= NODE_LOST_NS) {
            const struct transport_peer_status link = node_peer_link(replication, at);
            node_log(replication, NODE_LOG_WARN, "member %s is unreachable: %s", name,
                     link.reason[0] != 0 ? link.reason : "it is connected, but does not answer");
            member->lost = true;
        }
    }
}

bool node_peer_advise_move(const struct replication *replication, unsigned peer, struct problem_text *ret)
{
    const struct node_peer *row = &replication->peers->table[peer];
    const struct storage_configuration *known = node_configuration_latest_or_joined(replication);
    const struct configuration_member *m = known != NULL ? configuration_find(&known->configuration, row->id) : NULL;
    if (m == NULL || row->said_peer[0] == 0) return false;

    bool same_peer = strcmp(m->peer, row->said_peer) == 0;
    if (same_peer && strcmp(m->client, row->said_client) == 0) return false;

    /* A member that has disconnected may have moved since its last handshake, perhaps to where the log has it. */
    if (peer != replication->options.self) {
        const struct transport_peer_status link = node_peer_link(replication, peer);
        if (!link.connected_in && !link.connected_out) return false;
    }

    *ret = problem_fact("%s is at %s, the cluster knows %s", m->name, same_peer ? row->said_client : row->said_peer,
                        same_peer ? m->client : m->peer);
    if (peer == replication->options.self && replication_may_be_copy(replication))
        problem_advise(ret,
                       "it may be a copy, so it contacts nobody. To use a copy, run `lockstep recover`. If a majority "
                       "has moved, restart with --raft.confirm_move %s. Otherwise tell the cluster",
                       node_peers_move_token(replication).text);
    problem_suggest(ret, "lockstep member move %s --client %s --peer %s", m->name, row->said_client, row->said_peer);
    return true;
}

/* Log a warning when a member runs at another address than the configuration says. The member itself and the leader
 * both log it. */
static void peers_log_moves(struct replication *replication)
{
    struct problem_text text;
    bool leads = node_is_operational(replication) && raft_is_leader(replication->raft);
    replication->peer_status->moved[0] = 0;

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        struct node_peer *row = &replication->peers->table[peer];
        bool is_self = peer == replication->options.self;
        bool advised = (is_self || leads) && node_peer_advise_move(replication, peer, &text);
        if (advised && !row->move_advised) node_log(replication, NODE_LOG_WARN, "%s", text.line);
        if (advised && is_self) memcpy(replication->peer_status->moved, text.line, sizeof text.line);
        row->move_advised = advised;
    }
}

void node_peers_look(struct replication *replication)
{
    peers_log_presence(replication);
    peers_log_moves(replication);
}

/* --- status -------------------------------------------------------------------------------------------------- */

/* Tells the operator which rejected nodes may be keeping this node from finding its leader. */
static void warn_of_claims(const struct replication *replication, struct node_status *ret)
{
    if (!node_claims_are_open(replication)) return;

    /* The rejections do no harm if a provisional peer is already leading this node. */
    unsigned leader = node_peer_of(replication, replication->leader);
    if (leader != PEER_NONE && node_peer_may_lead(replication, leader)) return;

    char unknown[NODE_WARNING_BYTES / 4] = "", removed[sizeof unknown] = "";
    const struct storage_configuration *known = node_configuration_latest_or_joined(replication);
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) {
        const struct peer_claim *claim = &replication->peers->claims[i];
        if (replication->now_ns >= claim->ends_ns) continue;
        if (known != NULL && configuration_has_name(&known->configuration, claim->name)) continue;

        char *names = claim->was_removed ? removed : unknown;
        text_append(names, sizeof unknown, "%s%s", names[0] != 0 ? "," : "", claim->name);
    }

    if (unknown[0] != 0) {
        struct problem_text text = problem_fact("this node rejects %s, which its log and file lack", unknown);
        problem_advise(&text, "add each one that is a member to the file, and restart the node");
        problem_suggest(&text, "lockstep member list");
        node_warn_about(ret, NODE_WARNING_OWN, PROBLEM_PEER_UNKNOWN, &text);
    }

    if (removed[0] != 0) {
        struct problem_text text = problem_fact("this node rejects %s, which its log shows as removed", removed);
        problem_advise(&text, "restart the node with --raft.trusted_peers and each one that is a member again");
        problem_suggest(&text, "lockstep member list");
        node_warn_about(ret, NODE_WARNING_OWN, PROBLEM_PEER_UNKNOWN, &text);
    }
}

/* Warn where the configuration file, or a member itself, contradicts the log. The log takes precedence. */
static void warn_of_differences(const struct replication *replication, struct node_status *ret)
{
    const struct configuration *known = &node_configuration_latest_or_joined(replication)->configuration;
    for (uint32_t i = 0; i < known->member_count; i++) {
        const struct configuration_member *m = &known->members[i];
        unsigned peer = node_peer_of(replication, m->id);
        struct problem_text move;
        if (peer != PEER_NONE && node_peer_advise_move(replication, peer, &move)) {
            const bool is_self = peer == replication->options.self;
            const bool waits = is_self && replication_may_be_copy(replication);
            node_warn_about(ret, is_self ? NODE_WARNING_OWN : peer,
                            waits ? PROBLEM_MAY_BE_COPY : PROBLEM_ADDRESS_DIFFERS, &move);
            continue;
        }

        const struct node_member_options *listed = node_listed_find(replication, m->name);
        if (listed == NULL)
            node_warn(ret, PROBLEM_SETTINGS_CHANGING, "member %.63s is not in the configuration file", m->name);
        else if (strcmp(listed->peer, m->peer) != 0)
            node_warn(ret, PROBLEM_SETTINGS_CHANGING,
                      "the file says that %.63s has peer address %.80s, the cluster says %.80s", m->name, listed->peer,
                      m->peer);
        else if (strcmp(listed->client, m->client) != 0)
            node_warn(ret, PROBLEM_SETTINGS_CHANGING,
                      "the file says that %.63s has client address %.80s, the cluster says %.80s", m->name,
                      listed->client, m->client);
    }

    for (uint32_t k = 0; k < replication->peers->listed_count; k++) {
        const char *name = replication->peers->listed[k].name;
        if (configuration_has_name(known, name)) continue;

        /* After a restore, the file is right and the cluster is incomplete. After a removal, it is the reverse. */
        node_warn_advising(ret, PROBLEM_SETTINGS_CHANGING,
                           "add it with `lockstep member add`, or remove it from the file",
                           "%.63s is in the configuration file, but is not a member of the cluster", name);
    }
}

/* Adds the replication progress, which only the leader knows. `at` is the peer's index in ret->raft.peers. */
static void peer_progress_status(const struct replication *replication, struct node_status *ret, unsigned number,
                                 uint32_t at)
{
    const struct fetch_progress *given = node_fetch_progress(replication, number);
    ret->members[number].match = ret->raft.peers[at].match;
    if (ret->raft.peers[at].state != RAFT_PROGRESS_SNAPSHOT || ret->members[number].note[0] != 0) return;

    if (given->pairs_offset != 0) {
        snprintf(ret->members[number].note, sizeof ret->members[number].note,
                 "is behind the log: it is receiving the state as of entry %llu, %llu bytes so far",
                 (unsigned long long)given->index, (unsigned long long)given->pairs_offset);
        return;
    }

    snprintf(
        ret->members[number].note, sizeof ret->members[number].note,
        "is behind the log, which begins at entry %llu: it is receiving the snapshot of entry %llu, %llu of %llu bytes",
        (unsigned long long)ret->raft.base_index + 1, (unsigned long long)given->index,
        (unsigned long long)given->offset, (unsigned long long)given->bytes);
}

static void peers_status(const struct replication *replication, struct node_status *ret)
{
    const struct node_options *o = &replication->options;
    const struct storage_configuration *newest = node_configuration_latest(replication);
    for (unsigned number = 0; number < RAFT_MEMBERS_MAX; number++) {
        if (o->members[number].name[0] == 0) continue;
        ret->members[number].id = replication->peers->table[number].id;
        ret->members[number].joining = replication->peers->table[number].kind == NODE_PEER_JOINING;

        const struct configuration_member *member =
            newest != NULL ? configuration_find(&newest->configuration, ret->members[number].id) : NULL;
        if (member != NULL) {
            ret->members[number].role = member->role;
            ret->members[number].priority = member->priority;
            ret->members[number].voter = member->role != CONFIGURATION_LEARNER;
        }

        if (number == o->self) {
            ret->members[number].connected = true;
            ret->members[number].match = ret->raft.durable_index;
            continue;
        }

        const struct transport_peer_status link = node_peer_link(replication, number);
        ret->members[number].connected = link.connected_in && link.connected_out;
        ret->members[number].shared_memory = link.shared_memory;
        ret->members[number].lag_bytes = link.lag_bytes;
        ret->members[number].lapped = link.lapped;
        ret->members[number].doorbells = link.doorbells;
        ret->members[number].doorbells_spared = link.doorbells_spared;

        /* Show a rejected term until our own term has reached it (R12). */
        if (replication->peers->table[number].far_term > ret->raft.term)
            snprintf(ret->members[number].note, sizeof ret->members[number].note,
                     "a message in its name was rejected: its term %llu is too far above this node's",
                     (unsigned long long)replication->peers->table[number].far_term);
        else
            snprintf(ret->members[number].note, sizeof ret->members[number].note, "%s", link.reason);

        for (uint32_t i = 0; i < ret->raft.peer_count; i++)
            if (ret->raft.peers[i].id == replication->peers->table[number].id)
                peer_progress_status(replication, ret, number, i);
    }

    if (replication->transport->ops->observers != NULL)
        replication->transport->ops->observers(replication->transport, &ret->observers);
    warn_of_claims(replication, ret);
    if (newest != NULL) warn_of_differences(replication, ret);
}

const char *node_peers_move_advice(const struct replication *replication)
{
    return replication->peer_status->moved[0] != 0 ? replication->peer_status->moved : NULL;
}

const struct replication_module node_peer_status_module = {NODE_STATE(peer_status), .status = peers_status};
