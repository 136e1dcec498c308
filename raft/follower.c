/* SPDX-License-Identifier: Apache-2.0 */
/* follower.c - compares a leader's AppendEntries and heartbeats with our log, and acknowledges them.
 * Thread: the core's. Owns: the validated index, the next ack.
 * - R2: an ack covers neither entries from an earlier leader that this leader has not validated, nor entries that are
 *   not durable (T19, T21).
 * - R3: our commit index never passes the validated index.
 * - R6: a configuration is in force from the moment its entry is accepted until the entry is truncated.
 * - R10: entries that do not fit into the ring are dropped, and the ack says so. The log is truncated only if the
 *   replacement fits.
 * - The log is truncated only at an entry that contradicts ours. Late and repeated AppendEntries do not remove matching
 *   entries (T20).
 * - A leader that contradicts a committed entry, or an entry that was validated in this term, proves corruption. So
 *   does a second leader in one term. Both return EPROTO and leave the log unchanged (T14).
 * - Each take sends at most one ack, for all messages and persists before it. Entries that are not durable are
 *   acknowledged when their persist is done; heartbeats immediately, if the term is durable. */
#include "raft/internal.h"

int raft_follow(struct raft *r, const struct raft_message *m)
{
    /* Election safety allows only one leader per term. */
    if (m->term == r->hard_state.term && r->leader != 0 && r->leader != m->from) return LOCKSTEP_EPROTO;

    raft_become_follower(r, m->term, m->from);
    raft_election_hear_leader(r);
    return 0;
}

void raft_follow_validate(struct raft *r, raft_index index)
{
    lk_assert(index <= r->log.last_index);
    if (r->validated < index) r->validated = index;
}

/* A follower's commit rule (paper figure 2): commitIndex = min(leaderCommit, the last entry that is known to match). */
void raft_follow_commit(struct raft *r, raft_index leader_commit)
{
    raft_index commit = leader_commit < r->validated ? leader_commit : r->validated;
    if (r->commit_index < commit) r->commit_index = commit;
}

void raft_follow_round(struct raft *r, uint64_t round)
{
    if (r->ack.round < round) r->ack.round = round;
}

/* On a slow link, heartbeats wait behind the entries, and the entries are acknowledged only when they are complete and
 * durable. So a follower that has been receiving for a heartbeat interval answers anyway. Otherwise CheckQuorum would
 * depose the leader in the middle of every large entry. */
static void follow_keep_answering(struct raft *r)
{
    if (r->ack.receiving_since_ns == 0) r->ack.receiving_since_ns = r->now_ns;
    if (r->now_ns - r->ack.receiving_since_ns >= r->options.heartbeat_ns) r->ack.due = true;
}

void raft_follow_contact(struct raft *r, raft_member from, raft_term term)
{
    if (r->role != RAFT_FOLLOWER || r->leader == 0 || from != r->leader || term != r->hard_state.term) return;

    raft_election_hear_leader(r);
    follow_keep_answering(r);
}

/* Whether the entries are consecutive, and their terms never decrease or exceed the sender's term. */
static bool is_well_formed(const struct raft_message *m, const struct raft_entry *entries, uint32_t count)
{
    const struct raft_append_entries *a = &m->as.append;
    if (a->prev_log_term > m->term || a->last_index < a->prev_log_index) return false;
    if (count > a->last_index - a->prev_log_index) return false;

    raft_term term = a->prev_log_term;
    for (uint32_t i = 0; i < count; i++) {
        if (entries[i].index != a->prev_log_index + 1 + i) return false;
        if (entries[i].term < term || entries[i].term > m->term || entries[i].term == 0) return false;
        if (entries[i].configuration != NULL && !raft_configuration_is_valid(entries[i].configuration)) return false;
        term = entries[i].term;
    }

    return true;
}

/* The hint lets the leader skip whole terms. The leader's entries up to prev_log_index have terms of at most
 * prev_log_term, so none of our entries with a higher term can match. */
static void reject_append_entries(struct raft *r, const struct raft_append_entries *a)
{
    r->ack.rejected = true;
    r->ack.rejected_index = a->prev_log_index;
    r->ack.hint_index = raft_log_last_at_or_below(&r->log, a->prev_log_index, a->prev_log_term);
    r->ack.hint_term = raft_log_term_at(&r->log, r->ack.hint_index);
}

raft_index raft_follow_settled(const struct raft *r)
{
    raft_index settled = r->commit_index > r->validated ? r->commit_index : r->validated;
    return settled > r->configuration_before_index ? settled : r->configuration_before_index;
}

/* Accepts as many of these entries as there is space for. They are new, or entries[0] contradicts our entry. */
static void accept_entries(struct raft *r, const struct raft_entry *entries, uint32_t count, uint64_t space_bytes,
                           struct raft_result *ret)
{
    raft_index first = entries[0].index;
    uint32_t taken = 0;
    lk_assert(first > raft_follow_settled(r)); /* so a truncation never lowers the validated index */

    while (taken < count && entries[taken].bytes <= space_bytes && raft_log_has_space(&r->log, entries[taken].term)) {
        /* Truncate only now that the first replacement is known to fit (R10). The disk has no separate truncation:
         * writing the replacement removes the old entries. */
        if (taken == 0 && first <= r->log.last_index) {
            raft_log_truncate(&r->log, first);
            raft_persists_truncate(&r->persists, first);
            raft_membership_truncate(r, first);
            ret->truncated_from = first;
            r->must_take = true;
        }

        raft_log_append(&r->log, entries[taken].term);
        if (entries[taken].configuration != NULL)
            raft_membership_append(r, entries[taken].index, entries[taken].configuration);

        space_bytes -= entries[taken].bytes;
        taken++;
    }

    if (taken < count) r->ack.full = true;
    if (taken == 0) return;

    ret->accept_first = first;
    ret->accept_last = r->log.last_index;
    raft_follow_validate(r, r->log.last_index);
}

/* Counts the leading entries of a message that are already in our log. */
static uint32_t count_matching_entries(const struct raft_log *log, const struct raft_entry *entries, uint32_t count)
{
    uint32_t same = 0;
    for (; same < count && entries[same].index <= log->last_index; same++) {
        if (entries[same].index < log->base_index) continue; /* compacted entries are committed, so they match */
        if (raft_log_term_at(log, entries[same].index) != entries[same].term) break;
    }

    return same;
}

/* Handles AppendEntries (paper 5.3 and figure 2; thesis 3.5): checks that our log matches at prev_log_index, replaces
 * conflicting entries, appends the new ones and follows the leader's commit index. step_message() has already answered
 * a message of an older term. */
int raft_handle_append_entries(struct raft *r, const struct raft_event *event, struct raft_result *ret)
{
    const struct raft_message *m = event->as.message.message;
    const struct raft_append_entries *a = &m->as.append;
    const struct raft_entry *entries = event->as.message.entries;
    uint32_t count = event->as.message.entry_count;
    const struct raft_log *log = &r->log;

    if (!is_well_formed(m, entries, count)) return LOCKSTEP_EINVAL;

    int rc = raft_follow(r, m);
    if (rc != 0) return rc;
    raft_follow_round(r, a->round);

    /* A snapshot is replacing the log. Reporting `full` makes the leader send the entries again later. */
    if (r->installing != 0) {
        r->ack.full = r->ack.due = true;
        return 0;
    }

    if (a->prev_log_index > log->last_index) {
        reject_append_entries(r, a);
    } else if (a->prev_log_index >= log->base_index && raft_log_term_at(log, a->prev_log_index) != a->prev_log_term) {
        if (a->prev_log_index <= raft_follow_settled(r)) return LOCKSTEP_EPROTO;
        reject_append_entries(r, a);
    } else {
        /* The logs match at prev_log_index. Skip the entries that we have, instead of truncating here: this may be a
         * delayed message, and later entries may already be acknowledged (T20). */
        uint32_t same = count_matching_entries(log, entries, count);
        bool contradicts = same < count && entries[same].index <= log->last_index;
        if (contradicts && entries[same].index <= raft_follow_settled(r)) return LOCKSTEP_EPROTO;
        if (same < count && !raft_membership_may_accept(r, entries + same, count - same)) return LOCKSTEP_EPROTO;

        raft_follow_validate(r, a->prev_log_index + same);
        if (same < count) accept_entries(r, entries + same, count - same, event->as.message.space_bytes, ret);
    }

    raft_follow_commit(r, a->commit);

    /* Accepted entries are acknowledged after their flush. In all other cases, the leader needs an answer now. */
    if (ret->accept_first == 0 || r->ack.full) r->ack.due = true;
    follow_keep_answering(r);
    return 0;
}

/* Handles a heartbeat, the paper's AppendEntries without entries (paper 5.2; thesis 3.4). */
int raft_handle_heartbeat(struct raft *r, const struct raft_message *m)
{
    const struct raft_heartbeat *h = &m->as.heartbeat;
    if (h->match_term > m->term) return LOCKSTEP_EINVAL;

    int rc = raft_follow(r, m);
    if (rc != 0) return rc;
    raft_follow_round(r, h->round);

    /* We have acknowledged match_index to this leader. If the entry is missing now, the disk has lost it. */
    if (h->match_index >= r->log.base_index) {
        if (h->match_index > r->log.last_index) return LOCKSTEP_EPROTO;
        if (raft_log_term_at(&r->log, h->match_index) != h->match_term) return LOCKSTEP_EPROTO;
    }
    if (raft_follow_contradicts_install(r, h->match_index)) return LOCKSTEP_EPROTO;

    raft_follow_validate(r, h->match_index);
    raft_follow_commit(r, h->commit);
    r->ack.due = true;
    return 0;
}

/* The index that an ack may promise. A durable entry that is not validated may differ from the leader's, and a
 * validated entry that is not durable may be lost in a crash (R2). */
static raft_index durable_validated(const struct raft *r, raft_index durable)
{
    return r->validated < durable ? r->validated : durable;
}

void raft_follow_persisted(struct raft *r, raft_index durable_before)
{
    if (durable_validated(r, r->persists.durable_index) > durable_validated(r, durable_before)) r->ack.due = true;
}

/* Sends the AppendEntriesResponse that is due. */
void raft_follow_take(struct raft *r, struct raft_effects *fx)
{
    if (!r->ack.due || r->role != RAFT_FOLLOWER || r->leader == 0) return;
    if (r->persists.durable.term != r->hard_state.term) return; /* the ack waits for its term to be durable (R1) */

    struct raft_message m = raft_message_to(r, r->leader, RAFT_APPEND_ENTRIES_RESPONSE);
    m.as.ack = (struct raft_append_entries_response){
        .durable_index = durable_validated(r, r->persists.durable_index),
        .validated_index = r->validated,
        .rejected = r->ack.rejected,
        .rejected_index = r->ack.rejected_index,
        .hint_index = r->ack.hint_index,
        .hint_term = r->ack.hint_term,
        .full = r->ack.full,
        .round = r->ack.round,
    };
    raft_emit(fx, &m);

    r->ack = (struct ack_due){.round = r->ack.round};
}
