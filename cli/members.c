/* SPDX-License-Identifier: Apache-2.0 */
/* members.c - derives the cluster's state from its members' answers: the leader, how many nodes may be lost, whether
 * states differ. Pure; see members.h. */
#include "cli/members.h"

#include <inttypes.h>
#include <string.h>

/* The leader of the highest term. A deposed leader may still report leadership, but with a lower term. */
static const struct member_view *find_leader(const struct members *members)
{
    const struct member_view *leader = NULL;
    uint64_t term = 0;
    for (uint32_t i = 0; i < members->count; i++) {
        const struct member_view *m = &members->members[i];
        if (!m->reachable) continue;
        if (m->status.term > term) term = m->status.term;
        if (strcmp(m->status.role, "leader") != 0) continue;
        if (leader == NULL || m->status.term > leader->status.term) leader = m;
    }
    return leader != NULL && leader->status.term == term ? leader : NULL;
}

static const struct member_view *find_followed(const struct members *members, const struct lockstep_status *from)
{
    for (uint32_t i = 0; i < members->count && members->leader == NULL && from->leader[0] != 0; i++) {
        const struct member_view *m = &members->members[i];
        if (!m->reachable && m->listed.connected && strcmp(m->listed.name, from->leader) == 0) return m;
    }
    return NULL;
}

/* The number of reachable voters, as this node sees them and including itself, above the majority that must remain. */
static uint32_t count_may_lose(const struct lockstep_status *s)
{
    uint32_t voters = 0, alive = 0;
    for (uint32_t i = 0; i < s->member_count; i++) {
        const struct lockstep_member *m = &s->members[i];
        if (!m->voter) continue;
        voters++;
        if (m->connected || strcmp(m->name, s->name) == 0) alive++;
    }
    uint32_t majority = voters / 2 + 1;
    return alive > majority ? alive - majority : 0;
}

static bool differ(const uint8_t *a, uint32_t a_bytes, const uint8_t *b, uint32_t b_bytes)
{
    if (a_bytes == 0 || b_bytes == 0) return false; /* the machine has no hash */
    return a_bytes != b_bytes || memcmp(a, b, a_bytes) != 0;
}

/* D1: only hashes of the same index and version can be compared. A machine that does not run has index 0. An older
 * build names no file, so the version's text must suffice there. */
static bool hashes_are_comparable(const struct lockstep_status *a, const struct lockstep_status *b)
{
    static const uint8_t none[sizeof a->machine_sha256];
    if (a->hash_index != b->hash_index || a->hash_index == 0) return false;
    if (memcmp(a->machine_sha256, none, sizeof none) == 0 || memcmp(b->machine_sha256, none, sizeof none) == 0)
        return strcmp(a->machine_version, b->machine_version) == 0;
    return memcmp(a->machine_sha256, b->machine_sha256, sizeof none) == 0;
}

static void set_aside_if_foreign(struct member_view *m, uint64_t cluster_id)
{
    if (!m->reachable || m->status.cluster_id == cluster_id || m->status.cluster_id == 0 || cluster_id == 0) return;
    m->reachable = false;
    snprintf(m->trouble, sizeof m->trouble, "%s answers for another cluster, %s (%016" PRIx64 ")", m->listed.client,
             m->status.cluster, m->status.cluster_id);
}

void members_judge(struct members *members, const struct lockstep_status *from)
{
    for (uint32_t i = 0; i < members->count; i++) set_aside_if_foreign(&members->members[i], from->cluster_id);
    members->leader = find_leader(members);
    members->followed = find_followed(members, from);
    members->may_lose = 0;
    if (members->leader != NULL) members->may_lose = count_may_lose(&members->leader->status);
    if (members->followed != NULL) members->may_lose = count_may_lose(from);
    members->diverged[0] = 0;
    for (uint32_t i = 0; i < members->count; i++) {
        for (uint32_t j = i + 1; j < members->count; j++) {
            const struct lockstep_status *a = &members->members[i].status, *b = &members->members[j].status;
            if (!members->members[i].reachable || !members->members[j].reachable) continue;
            if (!hashes_are_comparable(a, b)) continue;
            const char *what = NULL;
            if (differ(a->reply_hash, a->reply_hash_bytes, b->reply_hash, b->reply_hash_bytes)) what = "replies";
            if (differ(a->state_hash, a->state_hash_bytes, b->state_hash, b->state_hash_bytes)) what = "states";
            if (what == NULL || members->diverged[0] != 0) continue;
            snprintf(members->diverged, sizeof members->diverged, "the %s of %s and %s differ at index %" PRIu64, what,
                     a->name, b->name, a->hash_index);
        }
    }
}
