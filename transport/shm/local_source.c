/* SPDX-License-Identifier: Apache-2.0 */
/* local_source.c - the follower's side of replication through shared memory.
 *
 * A leader on the same host need not send its entries: the follower reads them from the leader's memory. This file
 * turns changes in that memory into ordinary AppendEntries and heartbeat messages for the local Raft core, and writes
 * the core's responses back to shared memory.
 *
 *   source  our state for reading one peer's ring, which is the in-memory tail of that peer's log.
 *   page    a shared page in which we publish our acknowledgement. Only we write it, and the leader reads it.
 *   epoch   a counter in the ring that changes with the peer's term or role, and at each truncation. While our page
 *           holds the current epoch, the leader does not send us heartbeats or the ring's entries over TCP.
 *   beat    a counter in the ring that the leader increments instead of sending a heartbeat.
 *   round   Raft's own number for a heartbeat, which acknowledgements echo.
 *
 * Replication always begins over TCP, and moves to the ring once the two logs are known to match. On any problem we
 * simply stop reading. To Raft that looks like lost messages, which the leader resends over TCP.
 *
 * The rules S1 to S7 are in proto/README.md. */
#include "transport/shm/local_source.h"

#include "lockstep/errors.h"
#include "proto/log/entry.h"

void source_stop(struct source *source)
{
    if (!source_is_active(source)) return;

    /* Clearing the epoch in the page makes the leader send over TCP again. */
    source->epoch = 0;
    source->ack = (struct ring_ack){0};
    ring_ack_store(source->page, &source->ack);
}

/* Set the read position to just after the entry `validated`, which our node already has. Returns false, and changes
 * nothing, if the ring does not hold that entry. */
static bool source_continue_after(struct source *source, const struct ring_view *view, raft_index validated)
{
    struct ring_slot at;
    if (validated > view->last_index || ring_reader_find(source->reader, view, validated, &at) != 0) return false;

    source->last = source->settled = validated;
    source->last_term = at.term;
    source->position = at.pos + at.bytes;
    ring_word_store(&source->page->position, source->position);
    return true;
}

/* Try to switch from TCP to the ring, given our node's successful response `m`. Such a response shows that our log
 * matches the log of that term's leader up to validated_index. Returns false if the ring's owner is not leading in
 * that term, or if we are so far behind that the ring no longer holds that entry. */
static bool source_begin(struct source *source, const struct raft_message *m)
{
    struct ring_view view;
    if (ring_reader_look(source->reader, &view) != 0 || !view.leads || view.term != m->term) return false;
    if (!source_continue_after(source, &view, m->as.ack.validated_index)) return false;

    source->epoch = view.epoch;
    source->term = m->term;
    source->commit = 0;
    source->beat = view.beat; /* earlier heartbeats were sent over TCP */
    return true;
}

/* Skip entries that our node has received over TCP. Messages that were in flight when we switched to the ring still
 * arrive, and can take the node past our read position. */
static void source_skip_to(struct source *source, raft_index validated)
{
    struct ring_view view;
    if (ring_reader_look(source->reader, &view) != 0 || view.epoch != source->epoch) return;
    (void)source_continue_after(source, &view, validated);
}

bool source_publish_ack(struct source *source, const struct raft_message *m)
{
    const struct raft_append_entries_response *ack = &m->as.ack;
    if (source->reader == NULL || source->member != m->to) return false;

    /* Our node has had a whole loop iteration to validate the entries up to `settled`. If it has not, it has dropped
     * some, and we never deliver an entry twice. Fall back to TCP, where Raft resends them. A rejection or a full log
     * needs TCP too, because the page can only express success. */
    bool is_negative = ack->rejected || ack->full;
    bool needs_tcp = is_negative || m->term != source->term || ack->validated_index < source->settled;
    if (source_is_active(source) && needs_tcp) {
        source_stop(source);
        return false;
    }

    if (!source_is_active(source) && (is_negative || !source_begin(source, m))) return false;
    if (ack->validated_index > source->last) source_skip_to(source, ack->validated_index);

    /* Write the page only if the acknowledgement has changed, so that the leader is not woken for nothing. */
    const struct ring_ack news = {
        .epoch = source->epoch, .durable = ack->durable_index, .validated = ack->validated_index, .round = ack->round};
    if (ring_acks_equal(&news, &source->ack)) return true;
    source->ack = news;
    ring_ack_store(source->page, &news);
    source->ack_changed = true;
    return true;
}

bool source_has_news(const struct source *source)
{
    struct ring_view view;
    if (!source_is_active(source)) return false;

    int rc = ring_reader_look(source->reader, &view);

    /* EUNAVAILABLE means that the leader is in the middle of changing the ring, and will wake us afterwards. Any
     * other error counts as news, so that source_pull() runs and reports it. */
    if (rc != 0) return rc != LOCKSTEP_EUNAVAILABLE;

    /* A new commit index alone is not worth waking up for. We pick it up with the next entries or heartbeat. */
    return view.epoch != source->epoch || view.last_index > source->last || view.beat != source->beat;
}

static struct raft_message source_message(const struct source *source, raft_member self, uint8_t type)
{
    return (struct raft_message){.type = type, .from = source->member, .to = self, .term = source->term};
}

/* Copy the next entries, at most TRANSPORT_APPEND_BYTES_MAX or a single larger entry. Errors as ring_reader_copy(). */
static int source_copy_entries(const struct source *source, const struct ring_view *view, uint8_t *buffer,
                               struct ring_entries *entries)
{
    raft_index first = source->last + 1;

    /* Limit a batch to half of the ring's size. The journal may be as small as four rings, and reserves space for
     * two more copies of every entry. It could reject a batch as large as the ring on every attempt. */
    uint64_t capacity = ring_reader_identity(source->reader).bytes / 2;
    if (capacity > TRANSPORT_APPEND_BYTES_MAX) capacity = TRANSPORT_APPEND_BYTES_MAX;

    int rc = ring_reader_copy(source->reader, view, first, view->last_index, buffer, capacity, entries);

    /* ETOOBIG means that the first entry alone exceeds the limit. Deliver that entry by itself. */
    if (rc != LOCKSTEP_ETOOBIG) return rc;
    return ring_reader_copy(source->reader, view, first, first, buffer, ENTRY_BYTES_MAX, entries);
}

int source_pull(struct source *source, raft_member self, uint8_t *buffer, struct transport_message *ret)
{
    struct ring_view view;
    struct ring_entries entries;
    int rc = ring_reader_look(source->reader, &view);
    if (rc != 0) return rc;

    /* A new epoch means a new term or role, or a truncation, so our position in the ring may be invalid (S2). */
    if (view.epoch != source->epoch) {
        source_stop(source);
        return LOCKSTEP_EUNAVAILABLE;
    }

    *ret = (struct transport_message){.member_id = source->member, .type = MESSAGE_RAFT};
    bool entries_came = view.last_index > source->last;

    /* Deliver a heartbeat separately from the entries, because its ack must not wait for the disk (R5). */
    if (view.beat != source->beat || (!entries_came && view.commit != source->commit)) {
        ret->raft = source_message(source, self, RAFT_HEARTBEAT);
        ret->raft.as.heartbeat = (struct raft_heartbeat){.commit = view.commit, .round = view.round};
        source->beat = view.beat;
        source->commit = view.commit;
        return 0;
    }
    if (!entries_came) return LOCKSTEP_EUNAVAILABLE;

    /* The leader never waits for us, and may have overwritten the entries (we were "lapped"). It can still send them
     * from its disk over TCP. */
    rc = source_copy_entries(source, &view, buffer, &entries);
    if (rc == LOCKSTEP_ELAPPED || rc == LOCKSTEP_ENOTFOUND) {
        source_stop(source);
        return LOCKSTEP_ELAPPED;
    }
    if (rc != 0) return rc;

    ret->raft = source_message(source, self, RAFT_APPEND_ENTRIES);
    ret->raft.as.append = (struct raft_append_entries){.prev_log_index = source->last,
                                                       .prev_log_term = source->last_term,
                                                       .last_index = entries.last,
                                                       .commit = view.commit,
                                                       .round = view.round};
    ret->body = buffer;
    ret->body_bytes = entries.bytes;

    source->last = entries.last;
    source->last_term = entries.last_term;
    source->position = entries.end;
    source->commit = view.commit;
    ring_word_store(&source->page->position, entries.end);
    return 0;
}
