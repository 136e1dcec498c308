/* SPDX-License-Identifier: Apache-2.0 */
/* peer_message.c - encodes and decodes Raft messages and handshakes; peer_message.h has the layouts. Any thread.
 *
 * One table, layouts[], lists the fields of each Raft message, so the encoder and the decoder cannot disagree. The
 * caller has verified the checksum, but the sender may still be faulty or hostile. The decoders therefore reject
 * wrong lengths, unknown flags and unprintable strings. */
#include "transport/peer_message.h"

#include <string.h>

#include "base/assert.h"
#include "base/little.h"
#include "lockstep/errors.h"

enum {
    MESSAGE_FROM_AT = 8,
    MESSAGE_TO_AT = 16,
    MESSAGE_TERM_AT = 24,
    MESSAGE_HEAD_BYTES = 32,

    HANDSHAKE_TEXTS_AT = 64,
    HANDSHAKE_ADDRESS_AT = HANDSHAKE_TEXTS_AT + 4 * TRANSPORT_NAME_BYTES_MAX,
    HANDSHAKE_CLIENT_AT = HANDSHAKE_ADDRESS_AT + TRANSPORT_ADDRESS_BYTES_MAX,

    /* Relative to the end of the reply's handshake. */
    REPLY_CODE_AT = 4,
    REPLY_BOOT_AT = 8,
    REPLY_INDEX_AT = 16,
    REPLY_TERM_AT = 24,
    REPLY_FROM_AT = 32,
    REPLY_REASON_AT = 40,
};
_Static_assert(offsetof(struct transport_handshake, cluster) == HANDSHAKE_TEXTS_AT, "the format in peer_message.h");
_Static_assert(sizeof(struct transport_handshake) == PEER_HANDSHAKE_BYTES_MAX, "a handshake must have no padding");

/* The offset and size of a member of struct raft_message. */
struct field {
    uint8_t offset, bytes;
};
/* clang-format off */
#define FIELD(member) {offsetof(struct raft_message, as.member), sizeof((struct raft_message *)0)->as.member}
/* clang-format on */

enum { NUMBERS_MAX = 6, FLAGS_MAX = 2 };

/* The fields of each type of message, in their order on the wire. Both lists end with an empty field. */
static const struct layout {
    struct field numbers[NUMBERS_MAX + 1];
    struct field flags[FLAGS_MAX + 1]; /* bools; the first is bit 0 */
} layouts[] = {
    [RAFT_PRE_VOTE] = {.numbers = {FIELD(vote.campaign_term), FIELD(vote.last_index), FIELD(vote.last_term)},
                       .flags = {FIELD(vote.transfer)}},
    [RAFT_PRE_VOTE_RESPONSE] = {.numbers = {FIELD(vote_response.campaign_term)},
                                .flags = {FIELD(vote_response.granted)}},
    [RAFT_REQUEST_VOTE] = {.numbers = {FIELD(vote.campaign_term), FIELD(vote.last_index), FIELD(vote.last_term)},
                           .flags = {FIELD(vote.transfer)}},
    [RAFT_REQUEST_VOTE_RESPONSE] = {.numbers = {FIELD(vote_response.campaign_term)},
                                    .flags = {FIELD(vote_response.granted)}},
    [RAFT_APPEND_ENTRIES] = {.numbers = {FIELD(append.prev_log_index), FIELD(append.prev_log_term),
                                         FIELD(append.last_index), FIELD(append.commit), FIELD(append.round)}},
    [RAFT_HEARTBEAT] = {.numbers = {FIELD(heartbeat.match_index), FIELD(heartbeat.match_term), FIELD(heartbeat.commit),
                                    FIELD(heartbeat.round)}},
    [RAFT_APPEND_ENTRIES_RESPONSE] = {.numbers = {FIELD(ack.durable_index), FIELD(ack.validated_index),
                                                  FIELD(ack.rejected_index), FIELD(ack.hint_index),
                                                  FIELD(ack.hint_term), FIELD(ack.round)},
                                      .flags = {FIELD(ack.rejected), FIELD(ack.full)}},
    [RAFT_TIMEOUT_NOW] = {.numbers = {{0}}},
    [RAFT_INSTALL_SNAPSHOT] = {.numbers = {FIELD(install.index), FIELD(install.term), FIELD(install.commit),
                                           FIELD(install.round)}},
};
_Static_assert(sizeof layouts / sizeof layouts[0] == RAFT_MESSAGE_TYPES, "every type of message needs its fields");

size_t peer_message_write(const struct raft_message *message, uint8_t to[PEER_RAFT_BYTES_MAX])
{
    lk_assert(message->type != 0 && message->type < RAFT_MESSAGE_TYPES);
    const struct layout *layout = &layouts[message->type];
    const uint8_t *from = (const uint8_t *)message;
    size_t bytes = MESSAGE_HEAD_BYTES;

    memset(to, 0, PEER_RAFT_BYTES_MAX);
    to[0] = message->type;
    for (unsigned bit = 0; layout->flags[bit].bytes != 0; bit++)
        to[1] |= (uint8_t)(from[layout->flags[bit].offset] << bit);
    little_put64(to + MESSAGE_FROM_AT, message->from);
    little_put64(to + MESSAGE_TO_AT, message->to);
    little_put64(to + MESSAGE_TERM_AT, message->term);

    for (const struct field *field = layout->numbers; field->bytes != 0; field++) {
        lk_assert(bytes + field->bytes <= PEER_RAFT_BYTES_MAX);
        memcpy(to + bytes, from + field->offset, field->bytes); /* hosts are little-endian: proto/log/entry.c */
        bytes += field->bytes;
    }
    return bytes;
}

int peer_message_read(const uint8_t *at, size_t bytes, struct raft_message *ret)
{
    static const uint8_t zeros[8];
    if (bytes < MESSAGE_HEAD_BYTES || at[0] == 0 || at[0] >= RAFT_MESSAGE_TYPES) return LOCKSTEP_EPROTO;

    const struct layout *layout = &layouts[at[0]];
    struct raft_message message;
    memset(&message, 0, sizeof message);
    uint8_t *to = (uint8_t *)&message;
    message.type = at[0];
    message.from = little_get64(at + MESSAGE_FROM_AT);
    message.to = little_get64(at + MESSAGE_TO_AT);
    message.term = little_get64(at + MESSAGE_TERM_AT);

    /* Any bit that remains is a flag that this type does not have. */
    unsigned flags = at[1];
    for (const struct field *flag = layout->flags; flag->bytes != 0; flag++) {
        to[flag->offset] = flags & 1;
        flags >>= 1;
    }
    if (flags != 0 || memcmp(at + 2, zeros, 6) != 0) return LOCKSTEP_EPROTO;

    size_t used = MESSAGE_HEAD_BYTES;
    for (const struct field *field = layout->numbers; field->bytes != 0; field++) {
        if (bytes - used < field->bytes) return LOCKSTEP_EPROTO;
        memcpy(to + field->offset, at + used, field->bytes);
        used += field->bytes;
    }
    if (used != bytes) return LOCKSTEP_EPROTO;

    *ret = message;
    return 0;
}

/* Check a text from another process: terminated, only zeros after the end, and only printable ASCII, because the
 * text goes into logs and terminals. */
static bool text_ok(const char *text, size_t capacity)
{
    size_t length = strnlen(text, capacity);
    if (length == capacity) return false;

    for (size_t i = 0; i < length; i++) {
        unsigned char c = (unsigned char)text[i];
        if (c < ' ' || c > '~') return false;
    }

    for (size_t i = length; i < capacity; i++)
        if (text[i] != 0) return false;
    return true;
}

/* Pad with zeros, so that no old memory content leaves this process. */
static void put_text(uint8_t *at, const char *text, size_t capacity)
{
    size_t length = strnlen(text, capacity - 1);
    memcpy(at, text, length);
    memset(at + length, 0, capacity - length);
}

/* Write the part that a handshake and a reply have in common. */
static void handshake_write_first(const struct transport_handshake *handshake, uint8_t to[PEER_HANDSHAKE_BYTES])
{
    memcpy(to, handshake, PEER_HANDSHAKE_BYTES);

    /* The struct is the wire format, except that the strings may have stale bytes after their terminators. */
    const char *texts[] = {handshake->cluster, handshake->name, handshake->machine, handshake->machine_version};
    for (size_t i = 0; i < 4; i++)
        put_text(to + HANDSHAKE_TEXTS_AT + i * TRANSPORT_NAME_BYTES_MAX, texts[i], TRANSPORT_NAME_BYTES_MAX);
    put_text(to + HANDSHAKE_ADDRESS_AT, handshake->address, TRANSPORT_ADDRESS_BYTES_MAX);
    put_text(to + HANDSHAKE_CLIENT_AT, handshake->client, TRANSPORT_ADDRESS_BYTES_MAX);
    put_text(to + offsetof(struct transport_handshake, commit), handshake->commit, sizeof handshake->commit);
}

static uint32_t handshake_bytes_of(const struct transport_handshake *handshake)
{
    const bool has_lineage = transport_handshake_level(handshake) >= TRANSPORT_LINEAGE_FORMAT_LEVEL;
    return has_lineage ? PEER_HANDSHAKE_BYTES_MAX : PEER_HANDSHAKE_BYTES;
}

uint32_t peer_handshake_write(const struct transport_handshake *handshake, uint8_t to[PEER_HANDSHAKE_BYTES_MAX])
{
    handshake_write_first(handshake, to);
    memcpy(to + PEER_HANDSHAKE_BYTES, &handshake->lineage, sizeof handshake->lineage);
    return handshake_bytes_of(handshake);
}

/* Read a handshake, or the one at the beginning of a reply. */
static int handshake_read_first(const uint8_t *at, size_t bytes, bool is_reply, struct transport_handshake *ret)
{
    /* The first 16 bytes are the same in every release, and hold the format levels. Check those before the length,
     * so that an incompatible release is reported as such and not as a protocol error (U9). */
    struct transport_handshake h = {0};
    if (bytes < PEER_HANDSHAKE_FIXED_BYTES) return LOCKSTEP_EPROTO;
    memcpy(&h, at, PEER_HANDSHAKE_FIXED_BYTES);
    if (!format_levels_have((struct format_levels){FORMAT_LEVEL_FIRST, FORMAT_LEVEL}, transport_handshake_level(&h))) {
        *ret = h;
        return LOCKSTEP_EVERSION;
    }

    if (bytes != (is_reply ? PEER_HANDSHAKE_REPLY_BYTES : handshake_bytes_of(&h))) return LOCKSTEP_EPROTO;
    memcpy(&h, at, is_reply ? PEER_HANDSHAKE_BYTES : bytes);
    const char *texts[] = {h.cluster, h.name, h.machine, h.machine_version};
    for (size_t i = 0; i < 4; i++)
        if (!text_ok(texts[i], TRANSPORT_NAME_BYTES_MAX)) return LOCKSTEP_EPROTO;
    if (!text_ok(h.address, sizeof h.address) || !text_ok(h.client, sizeof h.client) ||
        !text_ok(h.commit, sizeof h.commit))
        return LOCKSTEP_EPROTO;

    *ret = h;
    return 0;
}

int peer_handshake_read(const uint8_t *at, size_t bytes, struct transport_handshake *ret)
{
    return handshake_read_first(at, bytes, false, ret);
}

void peer_handshake_reply_write(const struct peer_handshake_reply *reply, uint8_t to[PEER_HANDSHAKE_REPLY_BYTES])
{
    struct transport_handshake handshake = reply->handshake;
    if (!reply->accepted) memcpy(handshake.leader_name, reply->known.leader, sizeof handshake.leader_name);
    handshake_write_first(&handshake, to);

    to += PEER_HANDSHAKE_BYTES;
    little_put32(to, reply->accepted ? 1 : 0);
    little_put32(to + REPLY_CODE_AT, (uint32_t)reply->code);
    little_put64(to + REPLY_BOOT_AT, reply->known.boot);
    little_put64(to + REPLY_INDEX_AT, reply->known.index);
    little_put64(to + REPLY_TERM_AT, reply->known.term);
    little_put64(to + REPLY_FROM_AT, reply->known.from);
    put_text(to + REPLY_REASON_AT, reply->reason, TRANSPORT_REASON_BYTES_MAX);
}

int peer_handshake_reply_read(const uint8_t *at, size_t bytes, struct peer_handshake_reply *ret)
{
    struct peer_handshake_reply r = {0};
    int rc = handshake_read_first(at, bytes, true, &r.handshake);
    if (rc == LOCKSTEP_EVERSION) *ret = r;
    if (rc != 0) return rc;

    at += PEER_HANDSHAKE_BYTES;
    r.accepted = little_get32(at) == 1;
    r.code = (int32_t)little_get32(at + REPLY_CODE_AT);
    r.known = (struct transport_known){.boot = little_get64(at + REPLY_BOOT_AT),
                                       .index = little_get64(at + REPLY_INDEX_AT),
                                       .term = little_get64(at + REPLY_TERM_AT),
                                       .from = little_get64(at + REPLY_FROM_AT)};

    if (little_get32(at) > 1) return LOCKSTEP_EPROTO;
    if (r.code > 0 || r.accepted != (r.code == 0)) return LOCKSTEP_EPROTO;

    if (!r.accepted) {
        memcpy(r.known.leader, r.handshake.leader_name, sizeof r.known.leader);
        memset(r.handshake.leader_name, 0, sizeof r.handshake.leader_name);
    }

    memcpy(r.reason, at + REPLY_REASON_AT, sizeof r.reason);
    if (!text_ok(r.reason, sizeof r.reason)) return LOCKSTEP_EPROTO;
    *ret = r;
    return 0;
}
