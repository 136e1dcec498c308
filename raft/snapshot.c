/* SPDX-License-Identifier: Apache-2.0 */
/* snapshot.c - tells peers that need compacted entries to fetch a snapshot, and replaces our log with such a snapshot.
 * Thread: the core's. Owns: the snapshot being installed here.
 *
 * 1. A peer needs an entry at or before the leader's base, the last compacted entry. The leader sends InstallSnapshot
 *    once per heartbeat, until an ack shows that the peer's log reaches the base.
 * 2. The follower's core sets result.install. The node fetches a snapshot and verifies it.
 * 3. The node reports the event INSTALL. From then on, the follower accepts no entries and does not campaign.
 * 4. Once the snapshot is durable, the node reports INSTALLED, and the follower continues with an empty log.
 *
 * - A snapshot never replaces committed or matching entries; the follower then acknowledges these entries instead
 *   (T38). So a snapshot is installed only if our log ends earlier or contradicts the snapshot, and the log is empty
 *   afterwards.
 * - A snapshot is installed only if a leader of our term or an earlier term has said that its last entry is committed.
 *   Every later leader has that entry, so it counts as validated. The member that sent the bytes may be in any term.
 * - The snapshot's configuration takes effect with INSTALLED (R6).
 * Source: thesis 5, figure 5.3; etcd raft. The thesis also sends the last configuration and discards the log. */
#include "raft/internal.h"

/* --- leading ------------------------------------------------------------------------------------------------------ */

bool raft_install_needed(const struct raft *r, const struct progress *p)
{
    return p->next_index <= r->log.base_index;
}

/* Sends InstallSnapshot, at most once a heartbeat. */
void raft_send_install_snapshot(struct raft *r, uint32_t i, struct raft_effects *fx)
{
    struct progress *p = &r->members[i].progress;
    if (p->load == PROGRESS_LOAD_READY) p->load = PROGRESS_LOAD_NONE; /* the peer needs earlier entries */
    if (r->now_ns < p->install_due_ns || raft_lead_is_silent(r, p)) return;

    struct raft_message m = raft_message_to(r, r->configuration.members[i].id, RAFT_INSTALL_SNAPSHOT);
    m.as.install = (struct raft_install_snapshot){.index = r->log.base_index,
                                                  .term = raft_log_term_at(&r->log, r->log.base_index),
                                                  .commit = r->commit_index,
                                                  .round = r->round};
    raft_emit(fx, &m);

    p->install_due_ns = r->now_ns + r->options.heartbeat_ns;
}

/* --- following ---------------------------------------------------------------------------------------------------- */

/* Checks whether a snapshot that ends at (index, term) is unnecessary, because that entry is committed here or
 * matches our log. Returns EPROTO if the entry contradicts a committed or validated entry. */
static int log_holds_entry(const struct raft *r, raft_index index, raft_term term, bool *ret)
{
    const struct raft_log *log = &r->log;
    raft_term ours = raft_log_term_at(log, index);
    bool known = index >= log->base_index && index <= log->last_index;
    if (known && ours != term && index <= raft_follow_settled(r)) return LOCKSTEP_EPROTO;

    *ret = index <= r->commit_index || (known && ours == term);
    return 0;
}

/* Handles InstallSnapshot (paper 7 and figure 13; thesis 5.1). The message carries no bytes of the snapshot: unless our
 * log has its last entry already, result.install tells the caller to fetch the snapshot. */
int raft_handle_install_snapshot(struct raft *r, const struct raft_message *m, struct raft_result *ret)
{
    const struct raft_install_snapshot *s = &m->as.install;
    bool held = false;
    int rc = raft_follow(r, m);
    if (rc == 0) rc = log_holds_entry(r, s->index, s->term, &held);
    if (rc != 0) return rc;
    if (held && raft_follow_contradicts_install(r, s->index)) return LOCKSTEP_EPROTO;

    raft_follow_round(r, s->round);
    if (r->install_commit < s->commit) r->install_commit = s->commit;

    if (held) {
        /* Our log already reaches the leader's base. The ack tells the leader to continue with entries (T38). */
        raft_follow_validate(r, s->index);
        raft_follow_commit(r, s->index);
        r->ack.due = true;
    } else if (r->installing == 0) {
        ret->install = true;
    }

    return 0;
}

/* Handles INSTALL. Returns EEXIST if the snapshot is unnecessary, and EUNAVAILABLE if it cannot be installed yet. */
int raft_install_begin(struct raft *r, const struct raft_event *event)
{
    bool held = false;
    int rc = log_holds_entry(r, event->as.install.index, event->as.install.term, &held);
    if (rc != 0) return rc;
    if (held || r->role == RAFT_LEADER) return LOCKSTEP_EEXIST;

    /* The snapshot may come from any member, and be newer than the leader asked for. Wait until a leader has
     * confirmed that its last entry is committed. */
    if (event->as.install.index > r->install_commit) return LOCKSTEP_EUNAVAILABLE;

    /* The snapshot's term must be durable before a log that begins with this term. */
    if (event->as.install.term > r->persists.durable.term) return LOCKSTEP_EUNAVAILABLE;

    if (r->role != RAFT_FOLLOWER) raft_become_follower(r, r->hard_state.term, 0);
    r->installing = event->as.install.index;
    return 0;
}

/* Handles INSTALLED: the snapshot is durable, and replaces the whole log. */
void raft_install_end(struct raft *r, const struct raft_event *event)
{
    raft_index index = event->as.install.index;
    lk_assert(r->installing == index && r->role == RAFT_FOLLOWER);
    lk_assert(index > r->commit_index);

    raft_log_reset(&r->log, index, event->as.install.term);
    raft_persists_reset(&r->persists, index);
    raft_membership_install(r, event->as.install.configuration_index, event->as.install.configuration);

    /* The snapshot's last entry is committed, so it matches the log of every current and future leader. */
    r->commit_index = r->validated = index;
    r->installing = 0;
    r->ack = (struct ack_due){.due = true, .round = r->ack.round};
    r->must_take = true;
}
