/* SPDX-License-Identifier: Apache-2.0 */
/* local_source.c - see local_source.h. */
#include "transport/shm/local_source.h"

#include "lockstep/errors.h"
#include "proto/log/entry.h"

void source_stop(struct source *source)
{
    if (source->epoch == 0) return;

    /* Clearing the epoch in the page makes the leader send over TCP again. */
    source->epoch = 0;
    source->ack = (struct ring_ack){0};
    ring_ack_store(source->page, &source->ack);
}

/* Continue reading after entry `validated`. False: the ring does not hold that entry, and nothing has changed. */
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

/* Begin to read the ring. An ack without a rejection means that the logs match up to validated_index in its term, so
 * reading continues from there if the ring still holds that entry. */
static bool source_begin(struct source *source, const struct raft_message *m)
{
    struct ring_view view;
    if (ring_reader_look(source->reader, &view) != 0 || !view.leads || view.term != m->term) return false;
    if (!source_continue_after(source, &view, m->as.ack.validated_index)) return false;

    source->epoch = view.epoch;
    source->term = m->term;
    source->commit = 0;
    source->beat = view.beat; /* the node has this heartbeat already */
    return true;
}

/* Skip the entries that have arrived over TCP meanwhile. */
static void source_skip_to(struct source *source, raft_index validated)
{
    struct ring_view view;
    if (ring_reader_look(source->reader, &view) != 0 || view.epoch != source->epoch) return;
    (void)source_continue_after(source, &view, validated);
}

bool source_speak(struct source *source, const struct raft_message *m)
{
    const struct raft_append_entries_response *ack = &m->as.ack;
    if (source->reader == NULL || source->member != m->to) return false;

    /* An entry that was handed out in an earlier iteration and is not validated now was rejected or corrupt. Raft
     * repeats it. */
    bool bad = ack->rejected || ack->full || m->term != source->term || ack->validated_index < source->settled;
    if (source->epoch != 0 && bad) {
        source_stop(source);
        return false;
    }

    if (source->epoch == 0 && (ack->rejected || ack->full || !source_begin(source, m))) return false;
    if (ack->validated_index > source->last) source_skip_to(source, ack->validated_index);

    /* An unchanged ack needs no store and no doorbell. */
    const struct ring_ack news = {
        .epoch = source->epoch, .durable = ack->durable_index, .validated = ack->validated_index, .round = ack->round};
    if (ring_acks_equal(&news, &source->ack)) return true;
    source->ack = news;
    ring_ack_store(source->page, &news);
    source->spoke = true;
    return true;
}

bool source_has_news(const struct source *source)
{
    struct ring_view view;
    if (source->epoch == 0) return false;

    int rc = ring_reader_look(source->reader, &view);

    /* EUNAVAILABLE: the ring is being changed. Its node rings our doorbell after the change. */
    if (rc != 0) return rc != LOCKSTEP_EUNAVAILABLE;

    /* A new commit index alone needs no iteration. It is read in the next iteration. */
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

    /* The smallest journal cannot take a whole ring at once, and would reject such a batch again and again. */
    uint64_t capacity = ring_reader_identity(source->reader).bytes / 2;
    if (capacity > TRANSPORT_APPEND_BYTES_MAX) capacity = TRANSPORT_APPEND_BYTES_MAX;

    int rc = ring_reader_copy(source->reader, view, first, view->last_index, buffer, capacity, entries);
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
