/* SPDX-License-Identifier: Apache-2.0 */
/* membership.c - the configuration in force, and how a leader changes it by joint consensus.
 * Thread: the core's. Owns: the configuration in force and its predecessor.
 * - R6: a configuration is in force as soon as its entry is appended, on the leader and on followers. If the entry is
 *   truncated, the predecessor returns (T31, T32).
 * - A leader starts a change only if the previous change is finished and an entry of its own term is committed (T30).
 *   So in every log, all configurations except the newest are committed and cannot be truncated. Therefore remembering
 *   two is enough. A request to truncate an older configuration proves corruption: EPROTO.
 * - Voters change only through a joint configuration. The leader ends this state; if that leader fails, the next leader
 *   does (T36).
 * - A learner becomes a voter only after storing all entries that our log had one to two heartbeats ago. Then its ack
 *   for the next entry comes in time (T36). Thesis 4.2.1 instead requires a last round shorter than an election
 *   timeout.
 * Source: Raft paper, section 6; thesis chapter 4. */
#include <string.h>

#include "raft/internal.h"

/* Puts `next` in force and reorders members[] for it. Remaining members keep their state; new members start empty
 * (T25). */
static void configuration_replace(struct raft *r, const struct raft_configuration *next, raft_index index)
{
    struct member before[RAFT_MEMBERS_MAX]; /* about 70 KiB; changes are rare */
    memcpy(before, r->members, r->configuration.count * sizeof before[0]);

    for (uint32_t i = 0; i < next->count; i++) {
        uint32_t was = raft_configuration_find(&r->configuration, next->members[i].id);
        if (was < r->configuration.count) {
            r->members[i] = before[was];
        } else {
            memset(&r->members[i], 0, sizeof r->members[i]);
            if (r->role == RAFT_LEADER) raft_lead_add_member(r, i, index);
        }
    }

    r->configuration = *next;
    r->configuration_index = index;
    r->configuration_changed = true;
}

void raft_membership_append(struct raft *r, raft_index index, const struct raft_configuration *next)
{
    lk_assert(raft_configuration_is_valid(next) && raft_configuration_may_follow(&r->configuration, next));
    lk_assert(index > r->configuration_index || index == r->log.last_index);

    r->configuration_before = r->configuration;
    r->configuration_before_index = r->configuration_index;
    configuration_replace(r, next, index);
}

/* The entries from `first` on are being removed. If they include the configuration in force, its predecessor
 * returns. */
void raft_membership_truncate(struct raft *r, raft_index first)
{
    if (r->configuration_index < first) return;
    lk_assert(r->configuration_before_index < first);

    struct raft_configuration before = r->configuration_before;
    configuration_replace(r, &before, r->configuration_before_index);

    /* The restored configuration had a successor, which a leader appends only after the commit. So it can never be
     * truncated, and its own predecessor is not needed. */
    r->configuration_before = (struct raft_configuration){0};
    r->configuration_before_index = r->configuration_index;
}

void raft_membership_install(struct raft *r, raft_index index, const struct raft_configuration *installed)
{
    lk_assert(index <= r->log.base_index && r->log.base_index == r->log.last_index);

    configuration_replace(r, installed, index);
    r->configuration_before = (struct raft_configuration){0};
    r->configuration_before_index = 0;
}

/* Whether each configuration among the received entries is a legal successor of the one before. This runs before
 * anything is appended, so that a bad message cannot reach the assertion in raft_membership_append(). */
bool raft_membership_may_accept(const struct raft *r, const struct raft_entry *entries, uint32_t count)
{
    /* If the new entries truncate our newest configuration, they must follow its predecessor. */
    const struct raft_configuration *before =
        entries[0].index <= r->configuration_index ? &r->configuration_before : &r->configuration;

    for (uint32_t i = 0; i < count; i++) {
        if (entries[i].configuration == NULL) continue;
        if (!raft_configuration_may_follow(before, entries[i].configuration)) return false;
        before = entries[i].configuration;
    }

    return true;
}

bool raft_membership_is_committed(const struct raft *r)
{
    return r->configuration_index <= r->commit_index;
}

void raft_configuration_read(const struct raft *r, bool committed, struct raft_configuration *ret)
{
    bool before = committed && !raft_membership_is_committed(r) && r->configuration_before.count > 0;
    *ret = before ? r->configuration_before : r->configuration;
}

/* Whether this leader should now append the configuration that ends the joint one. */
bool raft_membership_leaves_joint(const struct raft *r)
{
    return raft_lead_established(r) && r->transfer.target == 0 && raft_membership_is_committed(r) &&
           raft_configuration_is_joint(&r->configuration);
}

/* Joint consensus (paper 6; thesis 4.3): makes the configuration that the paper calls C_old,new.
 * ret  the joint configuration that leads from `old` to `target`
 * Returns false if there is no space for the leaving members. */
static bool configuration_make_joint(const struct raft_configuration *old, const struct raft_configuration *target,
                                     struct raft_configuration *ret)
{
    *ret = *target;

    /* Mark the members that gain or lose their vote. */
    for (uint32_t i = 0; i < target->count; i++) {
        bool voted = raft_configuration_is_voter(old, target->members[i].id);
        bool votes = target->members[i].role == RAFT_VOTER;
        if (voted != votes) ret->members[i].role = votes ? RAFT_INCOMING : RAFT_OUTGOING;
    }

    /* Removed voters stay in the joint configuration, because the old majority still counts them. Removed learners
     * can go immediately. */
    for (uint32_t i = 0; i < old->count; i++) {
        if (old->members[i].role != RAFT_VOTER) continue;
        if (raft_configuration_find(target, old->members[i].id) < target->count) continue;
        if (ret->count == RAFT_MEMBERS_MAX) return false;

        ret->members[ret->count] = old->members[i];
        ret->members[ret->count++].role = RAFT_LEAVING;
    }

    return true;
}

/* Whether majorities of the old and new voters were heard within an election timeout.
 * ret_silent  if false: a voter that was not heard */
static bool quorum_is_active(const struct raft *r, const struct raft_configuration *next, raft_member *ret_silent)
{
    uint64_t heard[RAFT_MEMBERS_MAX];
    raft_member silent = 0;
    for (uint32_t i = 0; i < next->count; i++) {
        heard[i] = next->members[i].id == r->options.self || raft_lead_hears(r, next->members[i].id);
        if (heard[i] == 0 && next->members[i].role != RAFT_LEARNER) silent = next->members[i].id;
    }

    if (raft_quorum_reached(next, heard) == 1) return true;
    *ret_silent = silent;
    return false;
}

enum raft_change raft_change_plan(const struct raft *r, const struct raft_configuration *target, bool forced,
                                  struct raft_configuration *ret, raft_member *ret_member)
{
    struct raft_configuration next;
    *ret_member = 0;
    if (r->role != RAFT_LEADER) return RAFT_CHANGE_NOT_LEADER;

    /* One change at a time (R6). Until an entry of this term is committed, another node may hold an uncommitted
     * change of an earlier leader, and could still win an election with it (T30). */
    if (!raft_lead_established(r) || r->transfer.target != 0) return RAFT_CHANGE_NOT_YET;
    if (!raft_membership_is_committed(r) || raft_configuration_is_joint(&r->configuration)) return RAFT_CHANGE_RUNS;

    if (!raft_configuration_is_valid(target) || raft_configuration_is_joint(target)) return RAFT_CHANGE_INVALID;
    if (raft_configuration_is_same(target, &r->configuration)) return RAFT_CHANGE_SAME;
    if (!configuration_make_joint(&r->configuration, target, &next)) return RAFT_CHANGE_INVALID;

    /* A new voter that lags would stall commits until it has caught up (T36). */
    for (uint32_t i = 0; i < next.count; i++) {
        if (next.members[i].role != RAFT_INCOMING) continue;

        raft_member id = next.members[i].id;
        uint32_t position = raft_configuration_find(&r->configuration, id);
        if (position == r->configuration.count) {
            *ret_member = id;
            return RAFT_CHANGE_NO_LEARNER;
        }

        bool is_ready = raft_lead_hears(r, id) && raft_lead_is_caught_up(r, position);
        if (!forced && !is_ready) {
            *ret_member = id;
            return RAFT_CHANGE_LAGS;
        }
    }

    /* The configuration takes effect when it is appended. Without a live majority, the cluster could neither commit
     * the change nor undo it. */
    if (!forced && raft_configuration_is_joint(&next) && !quorum_is_active(r, &next, ret_member))
        return RAFT_CHANGE_LOSES_QUORUM;

    lk_assert(raft_configuration_may_follow(&r->configuration, &next));
    *ret = next;
    return RAFT_CHANGE_MAY;
}

void raft_membership_check(const struct raft *r)
{
    const struct raft_configuration *now = &r->configuration, *before = &r->configuration_before;

    lk_assert(now->count == 0 || raft_configuration_is_valid(now));
    lk_assert(r->configuration_index <= r->log.last_index);
    lk_assert(r->configuration_before_index <= r->configuration_index);

    if (before->count > 0) lk_assert(raft_configuration_is_valid(before) && raft_configuration_may_follow(before, now));
    if (raft_lead_established(r))
        lk_assert(r->configuration_before_index <= r->commit_index); /* one change at a time */
}
