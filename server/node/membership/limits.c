/* SPDX-License-Identifier: Apache-2.0 */
/* limits.c - the members agree on how much a leader may append (R10). A ring is a node's in-memory log buffer.
 * Thread: loop.
 *   - A follower can never take an entry for which its ring has no space. So the newest configuration says how many
 *     bytes may be uncommitted, which is also the size of the largest entry: a quarter of the smallest ring among the
 *     members.
 *   - A node whose ring is too small for this number does not start (storage/open/) and is not admitted
 *     (change.c).
 *   - A rolling restart raises the limits. Each node states its ring size in its handshake. When all members have
 *     space for more, the leader appends a configuration with the larger number.
 *   - The number never falls, because the log holds entries of that size. */
#include <stdio.h>

#include "base/text.h"
#include "server/node/membership/membership.h"

struct node_limits {
    bool due; /* check in the next iteration whether the rings of all members have become larger */
};

/* The size of this member's ring; 0 = the member is not connected, so nobody knows. */
static uint64_t ring_bytes_of(const struct membership *membership, raft_member id)
{
    if (id == membership->identity.member_id) return membership->options.ring_bytes;

    unsigned number = node_peer_of(&membership->replication, id);
    if (number == RAFT_MEMBERS_MAX) return 0;

    const struct transport_peer_status peer = node_peer_link(&membership->replication, number);
    return peer.connected_out && peer.member_id == id ? node_peer_at(&membership->replication, number)->ring_bytes : 0;
}

/* The member with the smallest ring. A member that is not connected counts as 0 bytes. */
static const struct configuration_member *smallest_ring(const struct membership *membership, uint64_t *ret_bytes)
{
    const struct configuration *c = &node_configuration_latest(&membership->replication)->configuration;
    const struct configuration_member *smallest = NULL;
    *ret_bytes = UINT64_MAX;
    for (uint32_t i = 0; i < c->member_count; i++) {
        uint64_t bytes = ring_bytes_of(membership, c->members[i].id);
        if (bytes >= *ret_bytes) continue;
        smallest = &c->members[i];
        *ret_bytes = bytes;
    }

    return smallest;
}

bool membership_limits_why(const struct membership *membership, char ret[TRANSPORT_REASON_BYTES_MAX])
{
    uint64_t bytes, agreed = node_uncommitted_bytes_max(&membership->replication);
    if (node_ring_share(membership->options.ring_bytes) <= agreed) return false;

    const struct configuration_member *smallest = smallest_ring(membership, &bytes);
    if (node_ring_share(bytes) > agreed) return false; /* the leader is about to append the larger number */

    snprintf(ret, TRANSPORT_REASON_BYTES_MAX,
             "log entries have %s at most, a quarter of the smallest limits.ring: ", text_write_bytes(agreed).text);
    if (bytes != 0)
        text_append(ret, TRANSPORT_REASON_BYTES_MAX, "%s has %s, this node %s", smallest->name,
                    text_write_bytes(bytes).text, text_write_bytes(membership->options.ring_bytes).text);
    else
        text_append(ret, TRANSPORT_REASON_BYTES_MAX, "%s is not connected, so its ring is not known", smallest->name);
    return true;
}

/* Raises the agreed limit once every member's ring allows it. */
void node_limits_step(struct membership *membership)
{
    struct configuration next;
    uint64_t bytes;
    if (!membership->limits->due || !raft_is_leader(membership->raft)) return;
    membership->limits->due = false;

    /* Wait for a membership change to finish: the joining node's ring was only checked against the current limit. */
    if (node_change_runs(membership)) return;

    (void)smallest_ring(membership, &bytes);
    if (node_ring_share(bytes) <= node_uncommitted_bytes_max(&membership->replication)) return;
    if (node_configuration_prepare(&membership->requests, &next) != 0) return;

    next.uncommitted_bytes_max = node_ring_share(bytes);
    if (node_propose_configuration(&membership->requests, &next) != 0) return;

    node_log(membership, NODE_LOG_INFO,
             "all members have larger rings now, so larger log entries are accepted: entry<=%s",
             text_write_bytes(next.uncommitted_bytes_max).text);
}

void node_limits_look(struct membership *membership)
{
    membership->limits->due = true;
}

static void limits_status(const struct membership *membership, struct node_status *ret)
{
    char why[TRANSPORT_REASON_BYTES_MAX];
    if (node_is_operational(membership) && membership_limits_why(membership, why))
        node_warn(ret, PROBLEM_SETTINGS_CHANGING, "%s", why);
}

const struct membership_module node_limits_module = {NODE_STATE(limits), .status = limits_status};
