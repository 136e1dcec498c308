/* SPDX-License-Identifier: Apache-2.0 */
/* handshake.c - I1: this node's hello, and the checks of a peer's hello that need no memory of that peer. peers.c
 * decides which peer a hello is from.
 * Thread: loop. */
#include "server/node/replication/handshake.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/crc32c.h"
#include "base/formats.h"
#include "base/text.h"
#include "server/node/replication/configurations.h"
#include "server/node/apply/machine_changes.h"
#include "server/node/replication/peers.h"
#include "server/node/replication/promise.h"

enum {
    NODE_REFUSALS_REMEMBERED = 8,
    NODE_REFUSALS_A_MINUTE_MAX = 32, /* lines in the log; a peer can vary the text of its refusal */
};

struct node_hello {
    /* Checksums of the refusals that were logged last, so that the same line is not logged again and again. */
    uint32_t refused_said[NODE_REFUSALS_REMEMBERED];
    unsigned refused_next;
    unsigned lines; /* that were logged in the minute that ends at minute_ends_ns */
    uint64_t minute_ends_ns;
};

void node_transport_hello(const struct node *node, struct transport_hello *ret)
{
    const struct node_options *o = &node->options;
    *ret = (struct transport_hello){
        .protocol = PEER_PROTOCOL_VERSION,
        .format = STORAGE_VERSION,
        .feature_level = node_format_level(node),
        .level = (uint32_t)o->level,
        .cluster_id = node_cluster_id(node),
        .member_id = node->identity.member_id,
        .boot = node->boot,
        .promise_ns = node_promise_ns(node),
        .ring_bytes = o->ring_bytes,
    };
    ret->configuration_index = node_configuration_settled(node)->index;
    snprintf(ret->cluster, sizeof ret->cluster, "%s", o->cluster);
    snprintf(ret->name, sizeof ret->name, "%s", o->members[o->self].name);
    snprintf(ret->machine, sizeof ret->machine, "%s", o->plugin->name);
    snprintf(ret->machine_version, sizeof ret->machine_version, "%s", o->plugin->version);
    snprintf(ret->address, sizeof ret->address, "%s", node_peer_at(node, o->self)->said_peer);
    snprintf(ret->client, sizeof ret->client, "%s", node_peer_at(node, o->self)->said_client);
}

int node_hello_refuse(struct node *node, char *reason, int code, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(reason, TRANSPORT_REASON_BYTES_MAX, format, args);
    va_end(args);
    struct node_hello *m = node->hello;
    uint32_t crc = crc32c(reason, strlen(reason));
    for (unsigned i = 0; i < NODE_REFUSALS_REMEMBERED; i++)
        if (m->refused_said[i] == crc) return code;
    if (node->now_ns >= m->minute_ends_ns) {
        m->minute_ends_ns = node->now_ns + 60000 * NODE_MS;
        m->lines = 0;
    }
    if (m->lines == NODE_REFUSALS_A_MINUTE_MAX) return code;
    m->lines++;
    m->refused_said[m->refused_next++ % NODE_REFUSALS_REMEMBERED] = crc;
    node_log(node, NODE_LOG_WARN, "hello refused: %s", reason);
    return code;
}

int node_hello_compare(struct node *node, const struct transport_hello *hello, char *reason)
{
    const struct node_options *o = &node->options;
    if (!text_is_name(hello->name) || hello->member_id == 0 || hello->ring_bytes < RING_BYTES_MIN)
        return node_hello_refuse(node, reason, LOCKSTEP_EINVAL,
                                 "a node without a valid name, member id or ring said hello");
    if (!FORMAT_IS_READ(PEER_PROTOCOL, hello->protocol) || hello->format != STORAGE_VERSION ||
        hello->feature_level < FORMAT_LEVEL_MIN || hello->feature_level > o->format_level_max)
        return node_hello_refuse(
            node, reason, LOCKSTEP_EVERSION,
            "%s has peer protocol %u, storage format %u and feature level %u, the other node has not; run the "
            "same version on all nodes",
            hello->name, hello->protocol, hello->format, hello->feature_level);
    if (strcmp(hello->cluster, o->cluster) != 0)
        return node_hello_refuse(
            node, reason, LOCKSTEP_EFOREIGN,
            "%s belongs to cluster \"%s\", the other node does not; check addresses and configuration", hello->name,
            hello->cluster);
    if (hello->member_id == node->identity.member_id)
        return node_hello_refuse(
            node, reason, LOCKSTEP_EFOREIGN,
            "%s has the member id of the other node: its directory is a copy; give each node its own", hello->name);
    if (strcmp(hello->machine, o->plugin->name) != 0) /* U1: the versions may differ, because the log names one */
        return node_hello_refuse(node, reason, LOCKSTEP_EFOREIGN,
                                 "%s runs machine %s %s, the other node does not; give all nodes the same plugin",
                                 hello->name, hello->machine, hello->machine_version);
    if (hello->level != (uint32_t)o->level)
        return node_hello_refuse(node, reason, LOCKSTEP_EFOREIGN,
                                 "%s has durability level %u, the other node has not; give all nodes the same",
                                 hello->name, hello->level);
    /* A leader's lease relies on the promises of the other nodes, so all need the same settings. */
    uint64_t promise_ns = node_promise_ns(node);
    if (hello->promise_ns != promise_ns && (hello->promise_ns == 0 || promise_ns == 0))
        return node_hello_refuse(
            node, reason, LOCKSTEP_EFOREIGN,
            "%s has raft.lease_reads %s, the other node has not; give all nodes the same and restart them all",
            hello->name, hello->promise_ns != 0 ? "on" : "off");
    if (hello->promise_ns != promise_ns)
        return node_hello_refuse(
            node, reason, LOCKSTEP_EFOREIGN,
            "%s has an election timeout of %llu ms, the other node has not; with raft.lease_reads give all "
            "nodes the same and restart them all",
            hello->name, (unsigned long long)(hello->promise_ns / NODE_MS));
    /* one side has no cluster yet: birth decides */
    if (node->identity.state != IDENTITY_COMPLETE || hello->cluster_id == 0) return 0;
    if (hello->cluster_id != node_cluster_id(node))
        return node_hello_refuse(
            node, reason, LOCKSTEP_EFOREIGN,
            "%s belongs to cluster %016llx, the other node does not; one of them has a foreign directory, "
            "or one from before a restore or recover: empty it, and member add",
            hello->name, (unsigned long long)hello->cluster_id);
    return 0;
}

int node_self_known(void *context, unsigned peer, const struct transport_known *known,
                    char reason[TRANSPORT_REASON_BYTES_MAX])
{
    struct node *node = context;
    node_peer_names_leader(node, peer, known->leader);
    if (!node_is_alive(node)) return 0; /* this node promises nothing yet */
    bool knows_start = known->boot == 0 || storage_knows_start(node->storage, known->boot);
    raft_term term = raft_term_at(node->raft, known->index); /* 0 on either side: compacted, so committed */
    bool has_entry =
        known->index <= raft_last_index(node->raft) && (term == known->term || term == 0 || known->term == 0);
    if (knows_start && has_entry) return 0;
    bool is_member = node_peer_at(node, peer)->kind == NODE_PEER_MEMBER;
    if (!is_member && !node_peer_may_lead(node, peer)) /* I4 */
        return node_hello_refuse(node, reason, LOCKSTEP_EFOREIGN,
                                 "%s is no member, but claims to know a newer directory of the other node",
                                 node->options.members[peer].name);
    if (!knows_start)
        snprintf(reason, TRANSPORT_REASON_BYTES_MAX,
                 "this directory is an older copy: this member was started with another one since (start %llu)",
                 (unsigned long long)boot_counter(known->boot));
    else
        snprintf(reason, TRANSPORT_REASON_BYTES_MAX,
                 "this directory is an older copy: it lacks log entry %llu of term %llu, which this member held",
                 (unsigned long long)known->index, (unsigned long long)known->term);
    if (node->failed == 0) node_log(node, NODE_LOG_WARN, "%s", reason);
    /* An old copy may not know a newer member. So this process also ends at the report of a guest, but the
     * directory is given up for good only if a known member reports it. */
    storage_disown(node->storage, is_member && known->from == node_peer_at(node, peer)->id);
    return LOCKSTEP_ECORRUPT;
}

const struct node_part node_hello_part = {.state = NODE_STATE(hello)};
