/* SPDX-License-Identifier: Apache-2.0 */
/* messages.c - receives and sends the messages of the Raft core: AppendEntries, RequestVote and the others.
 * Thread: loop.
 *   - The entries of an AppendEntries are checked one by one (header, body, chain) in the receive buffer. The core then
 *     decides, and only accepted entries are copied into the ring. So no claim in the ring ever waits for a socket.
 *   - A send refers to entries by their ring position. Entries that have left the ring come from loads.c.
 *   - A node with a full ring continues to read messages: without space the core drops the entries and tells the leader
 *     so (R10). */
#include <string.h>

#include "server/node/replication/replication.h"

enum {
    NODE_ENTRIES_MAX = 16384, /* entries in one AppendEntries */
    NODE_ENTRY_CONFIGURATIONS_MAX = TRANSPORT_APPEND_BYTES_MAX / (ENTRY_HEADER_BYTES + CONFIGURATION_BYTES_MIN) + 1,
};

static_assert(NODE_ENTRIES_MAX >= TRANSPORT_APPEND_BYTES_MAX / ENTRY_HEADER_BYTES, "an AppendEntries of empty entries");

/* The entries of the AppendEntries that is being handled, as the core sees them. */
struct node_messages {
    struct raft_entry entries[NODE_ENTRIES_MAX];
    struct raft_configuration configurations[NODE_ENTRY_CONFIGURATIONS_MAX];
};

/* --- receiving ----------------------------------------------------------------------------------------------- */

/* Stops the node, because a message contradicts Raft's guarantees. Continuing could overwrite the only correct copy
 * of a committed entry. */
static void safety_lost(struct replication *replication, const struct transport_message *received)
{
    const struct raft_message *message = &received->raft;
    node_fail(replication, LOCKSTEP_ECORRUPT,
              "a message from %s (type %u, term %llu) proves that the cluster's safety is violated: two leaders in a "
              "term or a committed entry contradicted; keep all data directories as they are and find the corrupt one",
              replication->options.members[received->peer].name, message->type, (unsigned long long)message->term);
}

/* Finds the entry that the first entry of an AppendEntries must chain to. False if the ring does not have it. */
static bool entries_find_previous(const struct replication *replication, const struct raft_append_entries *append,
                                  struct entry_base *ret)
{
    /* The common case: the message continues our log. */
    *ret = ring_last(replication->ring);
    if (ret->index == append->prev_log_index && ret->term == append->prev_log_term) return true;

    struct ring_slot slot;
    struct entry_header header;
    if (ring_find(replication->ring, append->prev_log_index, &slot) != 0 || slot.term != append->prev_log_term)
        return false;
    if (entry_header_read(ring_at(replication->ring, slot.pos), slot.bytes, &header) != 0) return false;

    *ret = entry_base_after(&header);
    return true;
}

/* Check the entries of an AppendEntries and list them in replication->messages->entries. Returns their count, or -1: an
 * entry is invalid, or this node has failed. */
static int entries_read(struct replication *replication, const struct transport_message *message)
{
    const struct raft_append_entries *append = &message->raft.as.append;
    if (append->last_index < append->prev_log_index) return -1;

    /* If the ring lacks the preceding entry, the first link of the checksum chain cannot be checked. That is no
     * error: the core decides by index and term whether the message fits our log. */
    struct entry_base previous;
    bool chained = entries_find_previous(replication, append, &previous);

    const uint8_t *at = message->body;
    size_t left = message->body_bytes;
    int count = 0;
    uint32_t configurations = 0;
    while (left > 0) {
        struct entry_header header;
        if (count == NODE_ENTRIES_MAX || entry_header_read(at, left, &header) != 0 || header.bytes > left) return -1;
        if (header.index != append->prev_log_index + 1 + (uint64_t)count) return -1;
        if (chained && entry_chain_check(&previous, &header) != 0) return -1;
        if (header.term > message->raft.term || entry_body_check(at, &header) != 0) return -1;

        /* The core identifies an entry by index and term, because only one leader can have made it. Two different
         * entries with the same index and term prove that safety is lost. */
        struct ring_slot slot;
        if (ring_find(replication->ring, header.index, &slot) == 0 && slot.term == header.term &&
            slot.header_crc != header.header_crc) {
            safety_lost(replication, message);
            return -1;
        }

        const struct raft_configuration *carried = NULL;
        if (header.type == ENTRY_CONFIGURATION) {
            struct configuration configuration;
            int rc = configuration_read(at + ENTRY_HEADER_BYTES, header.bytes - ENTRY_HEADER_BYTES, &configuration);
            if (rc == LOCKSTEP_EVERSION) /* U9: this node was rolled back while the level was being raised */
                node_format_level_refuse(replication, configuration_unread_version(at + ENTRY_HEADER_BYTES));
            if (rc != 0 || configurations == NODE_ENTRY_CONFIGURATIONS_MAX) return -1;

            node_configuration_to_raft(&configuration, &replication->messages->configurations[configurations]);
            carried = &replication->messages->configurations[configurations++];
        }

        replication->messages->entries[count++] = (struct raft_entry){
            .index = header.index, .term = header.term, .bytes = header.bytes, .configuration = carried};
        previous = entry_base_after(&header);
        chained = true;
        at += header.bytes;
        left -= header.bytes;
    }

    return append->last_index == append->prev_log_index + (uint64_t)count ? count : -1;
}

/* Puts an appended configuration into effect, whether or not it is committed (R6). entries_read() has validated the
 * entry, so parsing cannot fail. */
static void configuration_appended(struct replication *replication, const uint8_t *entry,
                                   const struct entry_header *header)
{
    struct configuration configuration;
    int rc = configuration_read(entry + ENTRY_HEADER_BYTES, header->bytes - ENTRY_HEADER_BYTES, &configuration);
    lk_assert(rc == 0);

    if (node_configuration_push(replication, header->index, &configuration) != 0)
        node_fail(replication, LOCKSTEP_ENOMEM, "not enough memory for the configuration of entry %llu",
                  (unsigned long long)header->index);
}

/* Copy the accepted entries first..last of the message into the ring. The core has checked that the ring has space for
 * them. */
static void entries_copy(struct replication *replication, const struct transport_message *message, raft_index first,
                         raft_index last)
{
    const uint8_t *at = message->body;
    for (raft_index index = message->raft.as.append.prev_log_index + 1; index <= last; index++) {
        struct entry_header header;
        memcpy(&header, at, sizeof header);
        if (index >= first) {
            uint8_t *to;
            int rc = ring_claim(replication->ring, header.bytes, &to);
            lk_assert(rc == 0);
            memcpy(to, at, header.bytes);
            ring_publish(replication->ring, &header);

            if (header.type == ENTRY_CONFIGURATION) configuration_appended(replication, at, &header);

            /* The leader no longer waits for this member's skip promise, so older reads must not see later entries
             * (X5). */
            bool silences_us =
                header.type == ENTRY_SILENCE &&
                memcmp(at + ENTRY_HEADER_BYTES, &replication->identity.member_id, sizeof(raft_member)) == 0;
            if (silences_us) node_era_end(replication);
        }
        at += header.bytes;
    }
}

/* Returns the space for new entries, in bytes, and tries to make `bytes` available.
 *
 * Truncated entries stay in the ring as "dead" bytes. If only those make a follower's ring full, its live entries
 * are published again after them, which frees the dead bytes (R10). */
static uint64_t space_for(struct replication *replication, uint64_t bytes)
{
    if (bytes == 0) return 0;
    if (!storage_persist_fits(replication->storage, bytes)) return 0;

    uint64_t capacity = ring_space(replication->ring, bytes);
    if (capacity >= bytes || raft_is_leader(replication->raft)) return capacity;

    struct ring_status status;
    ring_status_read(replication->ring, &status);
    if (status.dead_bytes > 0) {
        ring_epoch_begin(replication->ring);
        (void)ring_republish(replication->ring, raft_commit_index(replication->raft) + 1);
        ring_epoch_end(replication->ring, replication->ring_term, replication->ring_leads);
        capacity = ring_space(replication->ring, bytes);
    }

    return capacity;
}

/* Space for an AppendEntries, in bytes. Entries that may replace others need more space: the replaced entries stay in
 * the ring as dead bytes, and there must still be space to publish every entry again that is not stored yet. Without
 * that much space nothing is accepted, and the leader sends again. */
static uint64_t space_for_append(struct replication *replication, const struct raft_append_entries *append,
                                 uint64_t bytes)
{
    uint64_t capacity = space_for(replication, bytes);
    if (append->prev_log_index >= raft_last_index(replication->raft)) return capacity;
    if (capacity < bytes) return 0; /* a part of the entries may replace others, too */

    struct ring_status status;
    ring_status_read(replication->ring, &status);

    /* Only bytes matter here: entries that are published again keep their slots in the index map. */
    uint64_t need = 2 * bytes + status.live_bytes;
    return ring_space_bytes(replication->ring, need) >= need ? capacity : 0;
}

bool node_raft_message(struct replication *replication, const struct transport_message *received)
{
    const struct raft_message *message = &received->raft;

    /* A peer may only speak for the member id in its handshake. */
    if (message->from != received->member_id || message->to != replication->identity.member_id) {
        replication->counters.frames_refused++;
        return false;
    }

    /* A large AppendEntries is still arriving. Heartbeats are queued behind it, so its bytes must count as contact. */
    if (received->partial) {
        node_step(replication, (struct raft_event){.type = RAFT_EVENT_CONTACT,
                                                   .as.contact = {.from = message->from, .term = message->term}});
        return false;
    }

    int count = 0;
    if (message->type == RAFT_APPEND_ENTRIES) {
        count = entries_read(replication, received);
        if (replication->failed != 0) return false;
        if (count < 0) {
            replication->counters.frames_refused++;
            node_log(replication, NODE_LOG_WARN, "AppendEntries rejected: corrupt or out of chain: from=%s first=%llu",
                     replication->options.members[received->peer].name,
                     (unsigned long long)message->as.append.prev_log_index + 1);
            return false;
        }
    }

    struct raft_event event = {
        .type = RAFT_EVENT_MESSAGE,
        .as.message = {.message = message, .entries = replication->messages->entries, .entry_count = (uint32_t)count}};
    if (count > 0)
        event.as.message.space_bytes = space_for_append(replication, &message->as.append, received->body_bytes);
    const struct raft_result result = node_step(replication, event);

    /* Only a known member counts here. Messages from a provisional leader must not end the period in which
     * provisional peers are heard, or we would disconnect that leader before our log names it. */
    if (message->from == replication->leader && node_peer_at(replication, received->peer)->kind == NODE_PEER_MEMBER) {
        node_peers_led(replication);
        if (message->type == RAFT_APPEND_ENTRIES || message->type == RAFT_HEARTBEAT)
            node_peer_leads(replication, received->peer);
    }

    if (result.error == LOCKSTEP_EINVAL) replication->counters.frames_refused++;
    if (result.far_term) node_peer_term_refused(replication, received);
    if (result.error == LOCKSTEP_EPROTO) safety_lost(replication, received);

    /* The core has already counted the accepted entries into its log, so the ring must have them before the next
     * take. */
    if (result.accept_first != 0) entries_copy(replication, received, result.accept_first, result.accept_last);
    return result.install;
}

/* --- sending ------------------------------------------------------------------------------------------------- */

void node_messages_send(struct replication *replication, const struct raft_effects *effects)
{
    for (uint32_t i = 0; i < effects->send_count; i++) {
        const struct raft_send *s = &effects->sends[i];
        struct transport_send send = {.type = MESSAGE_RAFT, .raft = &s->message};
        send.peer = node_peer_of(replication, s->message.to);
        if (send.peer == RAFT_MEMBERS_MAX) continue; /* the peer is in no configuration of ours */

        /* A member that was declared silent gives no skip promise, so it must not receive commands either (X5). */
        if (s->first != 0 && node_member_is_silent(replication, send.peer)) continue;

        if (s->first != 0) replication->counters.append_entries_sent++;
        if (s->loaded) {
            node_load_lend(replication, s, &send);
        } else if (s->first != 0) {
            struct ring_slot slot;
            raft_index last;
            int rc = ring_find(replication->ring, s->first, &slot);
            lk_assert(rc == 0); /* the core batched it in this iteration, so the ring has it */

            send.ring_from = slot.pos;
            send.ring_bytes = ring_batch(replication->ring, s->first, s->last, UINT64_MAX, &last);
            lk_assert(last == s->last);
        }

        /* If the peer is not connected or the transport has no space, the message is lost. Raft repeats what
         * matters. */
        (void)replication->transport->ops->send(replication->transport, &send);
    }
}

static uint64_t messages_deadline_ns(const struct replication *replication)
{
    const struct transport *transport = replication->transport;
    if (transport == NULL || transport->ops->flush_within_ns == NULL) return UINT64_MAX;
    uint64_t within_ns = transport->ops->flush_within_ns(transport);
    return within_ns != UINT64_MAX ? replication->now_ns + within_ns : UINT64_MAX;
}

static int messages_open(struct replication *replication)
{
    replication->messages = node_reserve(&replication->common, sizeof *replication->messages);
    return replication->messages != NULL ? 0 : LOCKSTEP_ENOMEM;
}

const struct replication_module node_messages_module = {.open = messages_open, .deadline_ns = messages_deadline_ns};
