/* SPDX-License-Identifier: Apache-2.0 */
/* handshake.c - I1: this node's handshake, and the checks of a peer's handshake that need no memory of that peer.
 * peer_handshakes.c decides which peer a handshake is from.
 * Thread: loop. */
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/crc32c.h"
#include "base/formats.h"
#include "base/text.h"
#include "server/node/replication/replication.h"

enum {
    NODE_REFUSALS_REMEMBERED = 8,
    NODE_REFUSALS_A_MINUTE_MAX = 32, /* lines in the log; a peer can vary the text of its refusal */
};

struct node_handshake {
    /* Checksums of the refusals that were logged last, so that the same line is not logged repeatedly. */
    uint32_t refused_said[NODE_REFUSALS_REMEMBERED];
    unsigned refused_next;
    unsigned lines; /* that were logged in the minute that ends at minute_ends_ns */
    uint64_t minute_ends_ns;
};

void replication_transport_handshake(const struct replication *replication, struct transport_handshake *ret)
{
    const struct node_options *o = &replication->options;
    *ret = (struct transport_handshake){
        .format_level = node_format_level(replication),
        .format_levels = o->build.levels,
        .level = (uint32_t)o->level,
        .cluster_id = replication_cluster_id(replication),
        .member_id = replication->identity.member_id,
        .boot = replication->boot,
        .promise_ns = node_promise_ns(replication),
        .ring_bytes = o->ring_bytes,
        .lineage = node_incarnations_lineage(replication),
    };
    ret->configuration_index = node_configuration_committed_or_joined(replication)->index;

    snprintf(ret->commit, sizeof ret->commit, "%s", o->build.commit);
    snprintf(ret->cluster, sizeof ret->cluster, "%s", o->cluster);
    snprintf(ret->name, sizeof ret->name, "%s", o->members[o->self].name);
    snprintf(ret->machine, sizeof ret->machine, "%s", o->plugin->name);
    snprintf(ret->machine_version, sizeof ret->machine_version, "%s", o->plugin->version);
    snprintf(ret->address, sizeof ret->address, "%s", node_peer_at(replication, o->self)->said_peer);
    snprintf(ret->client, sizeof ret->client, "%s", node_peer_at(replication, o->self)->said_client);
}

int node_handshake_refuse(struct replication *replication, char *reason, int code, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(reason, TRANSPORT_REASON_BYTES_MAX, format, args);
    va_end(args);

    struct node_handshake *m = replication->handshake;
    uint32_t crc = crc32c(reason, strlen(reason));
    for (unsigned i = 0; i < NODE_REFUSALS_REMEMBERED; i++)
        if (m->refused_said[i] == crc) return code;

    /* Rate-limit the log too: any host can send handshakes with ever new names. */
    if (replication->now_ns >= m->minute_ends_ns) {
        m->minute_ends_ns = replication->now_ns + 60000 * NODE_MS;
        m->lines = 0;
    }
    if (m->lines == NODE_REFUSALS_A_MINUTE_MAX) return code;

    m->lines++;
    m->refused_said[m->refused_next++ % NODE_REFUSALS_REMEMBERED] = crc;
    node_log(replication, NODE_LOG_WARN, "handshake rejected: %s", reason);
    return code;
}

/* Checks that each build can run at the other node's format level, and that the builds are at most one release apart
 * (U9). A handshake from an incompatible build may have no valid field except its levels. */
static int handshake_compare_levels(struct replication *replication, const struct transport_handshake *theirs,
                                    char *reason)
{
    const struct format_levels *their = &theirs->format_levels, *our = &replication->options.build.levels;
    const uint32_t own_level = node_format_level(replication), level = MAX(theirs->format_level, own_level);

    bool we_support_theirs = theirs->format_level == 0 || format_levels_have(*our, theirs->format_level);
    bool they_support_ours = own_level == 0 || format_levels_have(*their, own_level);
    /* Level 0 means no cluster yet. Each node would bootstrap at its newest level, so those must be equal. */
    bool agree_on_bootstrap = level != 0 || their->max == our->max;
    /* A stopped cluster may skip a release, but running nodes understand only the previous one. */
    bool is_recent = their->max >= MIN(FORMAT_LEVEL_MIN, our->max);
    if (we_support_theirs && they_support_ours && agree_on_bootstrap && is_recent) return 0;

    return node_handshake_refuse(
        replication, reason, LOCKSTEP_EVERSION,
        "%s runs at format levels %u to %u, the other node at %u to %u; use lockstep %s on both",
        text_is_name(theirs->name) ? theirs->name : "one node", their->min, their->max, our->min, our->max,
        format_release(level != 0 ? MAX(level, FORMAT_LEVEL_MIN) : MAX(their->max, our->max)).text);
}

int node_handshake_compare(struct replication *replication, const struct transport_handshake *handshake, char *reason)
{
    const struct node_options *o = &replication->options;
    int rc = handshake_compare_levels(replication, handshake, reason);
    if (rc != 0) return rc;

    if (!text_is_name(handshake->name) || handshake->member_id == 0 || handshake->ring_bytes < RING_BYTES_MIN)
        return node_handshake_refuse(replication, reason, LOCKSTEP_EINVAL,
                                     "a node without a valid name, member id or ring sent a handshake");

    if (o->build.needs_own_commit && strcmp(handshake->commit, o->build.commit) != 0)
        return node_handshake_refuse(
            replication, reason, LOCKSTEP_EVERSION,
            "%s runs commit %s, and the other node a development build of another commit, which "
            "mixes with no other build; run the same commit on all nodes, or releases",
            handshake->name, handshake->commit);

    if (strcmp(handshake->cluster, o->cluster) != 0)
        return node_handshake_refuse(
            replication, reason, LOCKSTEP_EFOREIGN,
            "%s belongs to cluster \"%s\", the other node does not; check addresses and configuration", handshake->name,
            handshake->cluster);

    if (handshake->member_id == replication->identity.member_id)
        return node_handshake_refuse(
            replication, reason, LOCKSTEP_EFOREIGN,
            "%s has the member id of the other node: its directory is a copy; give each node its own", handshake->name);

    if (strcmp(handshake->machine, o->plugin->name) != 0) /* U1: the versions may differ, because the log names one */
        return node_handshake_refuse(replication, reason, LOCKSTEP_EFOREIGN,
                                     "%s runs machine %s %s, the other node does not; give all nodes the same plugin",
                                     handshake->name, handshake->machine, handshake->machine_version);

    if (handshake->level != (uint32_t)o->level)
        return node_handshake_refuse(replication, reason, LOCKSTEP_EFOREIGN,
                                     "%s has durability level %u, the other node does not; give all nodes the same",
                                     handshake->name, handshake->level);

    /* A leader's lease relies on the promises of the other nodes, so all need the same settings. */
    uint64_t promise_ns = node_promise_ns(replication);
    if (handshake->promise_ns != promise_ns && (handshake->promise_ns == 0 || promise_ns == 0))
        return node_handshake_refuse(
            replication, reason, LOCKSTEP_EFOREIGN,
            "%s has raft.lease_reads %s, the other node does not; give all nodes the same and restart them all",
            handshake->name, handshake->promise_ns != 0 ? "on" : "off");
    if (handshake->promise_ns != promise_ns)
        return node_handshake_refuse(replication, reason, LOCKSTEP_EFOREIGN,
                                     "%s has an election timeout of %llu ms, the other node does not; with "
                                     "raft.lease_reads give all nodes the same and restart them all",
                                     handshake->name, (unsigned long long)(handshake->promise_ns / NODE_MS));

    /* If either side has no cluster yet, bootstrap.c decides. */
    if (replication->identity.state != IDENTITY_COMPLETE || handshake->cluster_id == 0) return 0;

    /* Neither side knows which has the wanted data, so the advice must not point to the named node. */
    if (handshake->cluster_id != replication_cluster_id(replication))
        return node_handshake_refuse(
            replication, reason, LOCKSTEP_EFOREIGN,
            "%s belongs to cluster %016llx, the other node does not; if you restored or recovered one node, "
            "start the rest with empty directories and add them; otherwise check the addresses",
            handshake->name, (unsigned long long)handshake->cluster_id);

    return 0;
}

int node_self_known(struct replication *replication, unsigned peer, const struct transport_known *known,
                    char reason[TRANSPORT_REASON_BYTES_MAX])
{
    node_peer_names_leader(replication, peer, known->leader);
    if (!node_is_operational(replication)) return 0; /* this node promises nothing yet */

    /* The peer tells us our newest start, and the last entry that we acknowledged. If this directory lacks either,
     * it was restored from a copy, and has forgotten votes and acks that the cluster relies on (I1). */
    bool knows_start = known->boot == 0 || storage_knows_start(replication->storage, known->boot);
    raft_term term = raft_term_at(replication->raft, known->index); /* 0 on either side: compacted, so committed */
    bool has_entry =
        known->index <= raft_last_index(replication->raft) && (term == known->term || term == 0 || known->term == 0);
    if (knows_start && has_entry) return 0;

    /* An outsider must not be able to shut this node down with such a claim (I4). */
    bool is_member = node_peer_at(replication, peer)->kind == NODE_PEER_MEMBER;
    if (!is_member && !node_peer_may_lead(replication, peer))
        return node_handshake_refuse(replication, reason, LOCKSTEP_EFOREIGN,
                                     "%s is not a member, but claims to know a newer directory of the other node",
                                     replication->options.members[peer].name);

    if (!knows_start)
        snprintf(reason, TRANSPORT_REASON_BYTES_MAX,
                 "this directory is an older copy: this member was started with another one since (start %llu)",
                 (unsigned long long)boot_counter(known->boot));
    else
        snprintf(reason, TRANSPORT_REASON_BYTES_MAX,
                 "this directory is an older copy: it lacks log entry %llu of term %llu, which this member held",
                 (unsigned long long)known->index, (unsigned long long)known->term);
    if (replication->failed == 0) node_log(replication, NODE_LOG_WARN, "%s", reason);

    /* An old copy may not know a newer member, so the word of a provisional peer is enough to stop this process. But
     * only a known member can make the directory permanently unusable. */
    storage_fail_as_stale_copy(replication->storage, is_member && known->from == node_peer_at(replication, peer)->id);
    return LOCKSTEP_ECORRUPT;
}

const struct replication_module node_handshake_module = {NODE_STATE(handshake)};
