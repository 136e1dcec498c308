/* SPDX-License-Identifier: Apache-2.0 */
/* recover.c - decides whether a running node may begin a new incarnation of its cluster alone (`recover --online`).
 * Thread: loop. server.c carries the recovery out. */
#include "base/text.h"
#include "server/node/membership/membership.h"

/* Whether this node is connected to a majority of the voters: of those after the running change if `after`, else of
 * those before. */
static bool hears_majority(const struct membership *membership, const struct configuration *c, bool after)
{
    unsigned voters = 0, heard = 0;
    for (uint32_t i = 0; i < c->member_count; i++) {
        struct transport_peer_status peer = {0};
        uint8_t role = c->members[i].role;
        bool votes =
            role == CONFIGURATION_VOTER ||
            (after ? role == CONFIGURATION_INCOMING : role == CONFIGURATION_OUTGOING || role == CONFIGURATION_LEAVING);
        if (!votes) continue;
        voters++;
        unsigned number = node_peer_of(&membership->replication, c->members[i].id);
        bool self = c->members[i].id == membership->identity.member_id;
        if (!self && number < RAFT_MEMBERS_MAX)
            membership->transport->ops->peer_status(membership->transport, number, &peer);
        heard += self || (peer.connected_in && peer.connected_out && peer.member_id == c->members[i].id);
    }
    return heard > voters / 2;
}

int membership_recover_check(const struct membership *membership, char *why, size_t why_capacity)
{
    const struct node_options *o = &membership->options;
    if (!node_is_operational(membership) || node_removal_is_known(&membership->replication) || membership->failed != 0)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "%s is no member that runs: recover another one",
                         o->members[o->self].name);
    if (node_snapshots_healing(&membership->apply) != NULL)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "%s; recover when that is done",
                         node_snapshots_healing(&membership->apply));
    const struct configuration *c = &node_configuration(&membership->replication)->configuration;
    unsigned leader = replication_leader(&membership->replication);
    if (leader < RAFT_MEMBERS_MAX)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "the cluster has a leader, %s, and needs no recovery",
                         o->members[leader].name);
    if (hears_majority(membership, c, false) && hears_majority(membership, c, true))
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                         "%s is connected to a majority of the voters: they will elect a leader, and need no recovery",
                         o->members[o->self].name);
    return 0;
}
