/* SPDX-License-Identifier: Apache-2.0 */
/* session_packing.c - see session_packing.h.
 *
 * Most members of a key or a reply follow from the previous one, and a reply repeats the id of its key. So a record
 * stores only how its members differ from a prediction. A wrong prediction costs bytes, but loses nothing.
 *
 *   packed       struct packed_header, the state's bytes before the first key, ordinary keys, dated keys, replies
 *   key          session (8 bytes), request hash (4), the lowest KEY_DATE_SHIFT bits of seq (3), differences
 *   reply        differences, the body without its padding
 *   differences  a byte with a bit for each member that differs, then a zigzag varint for each of those members
 *
 * A dated key takes about 16 bytes instead of 40, and the header of its reply 1 instead of 48. */
#include "statemachine/runner/sessions/session_packing.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/formats.h"
#include "lockstep/errors.h"
#include "lockstep/wire.h"
#include "statemachine/runner/sessions/sessions_internal.h"

enum {
    PACKED_MAGIC = 0x50534b4c, /* "LKSP" */
    PACKED_VERSION_FIRST = 600,
    PACKED_SEQ_BYTES = 3,
    PACKED_RECORD_BYTES_MAX = 128, /* without a body */
    PACKED_EXPANSION_MAX = sizeof(struct kept_reply),
};

struct packed_header {
    uint32_t magic, version;
    uint64_t state_bytes;
    struct key_layout layout;
};
static_assert(sizeof(struct packed_header) == 40, "no padding is written");

/* The members that are predicted. Their order is part of the format. */
enum { OF_KEY_DATE, OF_KEY_POSITION, OF_KEY_ADDED_NS, OF_KEY_CODE, OF_KEY_TAG, KEY_MEMBERS };
enum {
    OF_REPLY_POSITION,
    OF_REPLY_OFFSET,
    OF_REPLY_INDEX,
    OF_REPLY_BYTES,
    OF_REPLY_MORE,
    OF_REPLY_CODE,
    OF_REPLY_SESSION,
    OF_REPLY_SEQ,
    REPLY_MEMBERS
};

struct packed_members {
    uint64_t of[REPLY_MEMBERS];
};

/* The remaining keys of one kind in the unpacked state, in the order of their positions. */
struct key_records {
    const uint8_t *at, *end;
    size_t record_bytes;
    /* The session of a reply minus that of its key, as for the last such reply. This is the same for all shared keys
     * of a client, and 0 for other keys. */
    uint64_t session_offset;
};

struct reply_predictor {
    struct key_records ordinary, dated;
    struct packed_members next;
    struct key_records *owner; /* has the key of the next reply; NULL = none has */
};

/* --- predictions, which both directions share --- */

static struct reply_predictor reply_predictor_of(const uint8_t *state, const struct key_layout *layout)
{
    const uint8_t *ordinary = state + layout->first_offset;
    const uint8_t *dated = ordinary + layout->ordinary_count * KEY_RECORD_BYTES_TAGGED;

    return (struct reply_predictor){
        .ordinary = {ordinary, dated, KEY_RECORD_BYTES_TAGGED, 0},
        .dated = {dated, dated + layout->dated_count * KEY_RECORD_BYTES, KEY_RECORD_BYTES, 0}};
}

/* Pass the keys before this position. If one has the position, predict that the reply belongs to it. */
static void reply_predict_key(struct reply_predictor *predictor, struct key_records *keys, log_position position)
{
    struct packed_members *predicted = &predictor->next;

    for (; keys->at < keys->end; keys->at += keys->record_bytes) {
        struct key key;
        memcpy(&key, keys->at, sizeof key);
        if (key.position < position) continue;

        if (key.position == position) {
            predictor->owner = keys;
            predicted->of[OF_REPLY_CODE] = (uint32_t)key.code;
            predicted->of[OF_REPLY_SESSION] = key.id.session + keys->session_offset;
            predicted->of[OF_REPLY_SEQ] = key.id.seq;
        }
        return;
    }
}

/* Improve the prediction of the next reply, now that its position is known. */
static void reply_predict_at(struct reply_predictor *predictor, log_position position)
{
    predictor->owner = NULL;
    reply_predict_key(predictor, &predictor->ordinary, position);
    reply_predict_key(predictor, &predictor->dated, position);
}

static void reply_predict_after(struct reply_predictor *predictor, const struct packed_members *reply)
{
    const uint64_t command_count = reply->of[OF_REPLY_MORE] + 1;
    if (predictor->owner != NULL)
        predictor->owner->session_offset += reply->of[OF_REPLY_SESSION] - predictor->next.of[OF_REPLY_SESSION];

    predictor->next = *reply;
    predictor->next.of[OF_REPLY_POSITION] += command_count;
    predictor->next.of[OF_REPLY_OFFSET] += reply_capacity(reply->of[OF_REPLY_BYTES]);
    predictor->next.of[OF_REPLY_SEQ] += command_count;
}

static struct packed_members key_predict_after(struct packed_members key)
{
    key.of[OF_KEY_POSITION]++;
    return key;
}

/* --- packing --- */

static uint8_t *packed_put_differences(uint8_t *to, const struct packed_members *actual,
                                       const struct packed_members *predicted, unsigned member_count)
{
    uint8_t *mask = to++;
    *mask = 0;

    for (unsigned i = 0; i < member_count; i++) {
        const uint64_t difference = actual->of[i] - predicted->of[i];
        if (difference == 0) continue;

        *mask |= (uint8_t)(1U << i);
        to = lockstep_wire_put_varint(to, difference << 1 ^ -(difference >> 63));
    }
    return to;
}

static uint64_t packed_write(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    const int rc = writer->write(writer, bytes, count);
    lk_assert(rc == 0);
    return count;
}

static uint64_t packed_write_keys(struct lockstep_writer *writer, struct key_records keys)
{
    struct packed_members predicted = {0};
    uint64_t written = 0;

    for (; keys.at < keys.end; keys.at += keys.record_bytes) {
        struct key_slot slot = {0};
        memcpy(&slot, keys.at, keys.record_bytes);

        const struct key *key = &slot.key;
        const uint64_t low_seq = key->id.seq % (UINT64_C(1) << KEY_DATE_SHIFT);
        const struct packed_members members = {{[OF_KEY_DATE] = key_seq_date_ms(key->id.seq),
                                                [OF_KEY_POSITION] = key->position,
                                                [OF_KEY_ADDED_NS] = key->added_ns,
                                                [OF_KEY_CODE] = (uint32_t)key->code,
                                                [OF_KEY_TAG] = slot.tag}};

        uint8_t record[PACKED_RECORD_BYTES_MAX];
        uint8_t *to = mempcpy(record, &key->id.session, sizeof key->id.session);
        to = mempcpy(to, &key->request_hash, sizeof key->request_hash);
        to = mempcpy(to, &low_seq, PACKED_SEQ_BYTES);
        to = packed_put_differences(to, &members, &predicted, KEY_MEMBERS);
        written += packed_write(writer, record, (size_t)(to - record));

        predicted = key_predict_after(members);
    }
    return written;
}

static uint64_t packed_write_replies(struct lockstep_writer *writer, struct reply_predictor *predictor,
                                     const uint8_t *at, const uint8_t *end)
{
    uint64_t written = 0;

    while (at < end) {
        struct kept_reply reply;
        memcpy(&reply, at, sizeof reply);
        const struct packed_members members = {{[OF_REPLY_POSITION] = reply.position,
                                                [OF_REPLY_OFFSET] = reply.older,
                                                [OF_REPLY_INDEX] = reply.index,
                                                [OF_REPLY_BYTES] = reply.bytes,
                                                [OF_REPLY_MORE] = reply.more,
                                                [OF_REPLY_CODE] = (uint32_t)reply.code,
                                                [OF_REPLY_SESSION] = reply.session,
                                                [OF_REPLY_SEQ] = reply.seq}};
        reply_predict_at(predictor, reply.position);

        uint8_t record[PACKED_RECORD_BYTES_MAX];
        const uint8_t *to = packed_put_differences(record, &members, &predictor->next, REPLY_MEMBERS);
        written += packed_write(writer, record, (size_t)(to - record));
        written += packed_write(writer, at + sizeof reply, reply.bytes);

        reply_predict_after(predictor, &members);
        at += reply_capacity(reply.bytes);
    }
    return written;
}

uint64_t sessions_pack(const uint8_t *state, uint64_t state_bytes, struct lockstep_writer *writer)
{
    struct packed_header header = {.magic = PACKED_MAGIC, .state_bytes = state_bytes};
    if (!sessions_key_layout(state, &header.version, &header.layout)) return packed_write(writer, state, state_bytes);

    struct reply_predictor predictor = reply_predictor_of(state, &header.layout);
    uint64_t written = packed_write(writer, &header, sizeof header);
    written += packed_write(writer, state, header.layout.first_offset);
    written += packed_write_keys(writer, predictor.ordinary);
    written += packed_write_keys(writer, predictor.dated);
    return written + packed_write_replies(writer, &predictor, predictor.dated.end, state + state_bytes);
}

/* --- unpacking. A function returns false if the input is corrupt. --- */

static bool packed_take_bytes(struct lockstep_wire *input, void *to, size_t count)
{
    if (count > (size_t)(input->end - input->at)) return false;

    memcpy(to, input->at, count);
    input->at += count;
    return true;
}

static bool packed_take_differences(struct lockstep_wire *input, unsigned member_count, struct packed_members *ret)
{
    uint8_t mask;
    if (!packed_take_bytes(input, &mask, sizeof mask) || mask >> member_count != 0) return false;

    for (unsigned i = 0; i < member_count; i++) {
        uint64_t zigzag = 0;
        if ((mask >> i & 1) != 0 && !lockstep_wire_take_varint(input, &zigzag)) return false;
        ret->of[i] = zigzag >> 1 ^ -(zigzag & 1);
    }
    return true;
}

/* Fill *to with `count` keys, and advance it. */
static bool packed_take_keys(struct lockstep_wire *input, uint64_t count, size_t record_bytes, uint8_t **to)
{
    struct packed_members predicted = {0};

    for (; count > 0; count--) {
        struct key_slot slot = {0};
        struct key *key = &slot.key;
        struct packed_members members = {0};
        if (!packed_take_bytes(input, &key->id.session, sizeof key->id.session) ||
            !packed_take_bytes(input, &key->request_hash, sizeof key->request_hash) ||
            !packed_take_bytes(input, &key->id.seq, PACKED_SEQ_BYTES) ||
            !packed_take_differences(input, KEY_MEMBERS, &members))
            return false;
        for (unsigned i = 0; i < KEY_MEMBERS; i++) members.of[i] += predicted.of[i];

        key->id.seq += members.of[OF_KEY_DATE] << KEY_DATE_SHIFT;
        key->position = members.of[OF_KEY_POSITION];
        key->added_ns = members.of[OF_KEY_ADDED_NS];
        key->code = (int32_t)members.of[OF_KEY_CODE];
        slot.tag = (uint32_t)members.of[OF_KEY_TAG];
        *to = mempcpy(*to, &slot, record_bytes);

        predicted = key_predict_after(members);
    }
    return true;
}

/* Fill the zeroed memory from `to` up to `end` with replies. */
static bool packed_take_replies(struct lockstep_wire *input, struct reply_predictor *predictor, uint8_t *to,
                                const uint8_t *end)
{
    while (to < end) {
        struct packed_members members;
        if (!packed_take_differences(input, REPLY_MEMBERS, &members)) return false;

        reply_predict_at(predictor, predictor->next.of[OF_REPLY_POSITION] + members.of[OF_REPLY_POSITION]);
        for (unsigned i = 0; i < REPLY_MEMBERS; i++) members.of[i] += predictor->next.of[i];

        const struct kept_reply reply = {.older = members.of[OF_REPLY_OFFSET],
                                         .session = members.of[OF_REPLY_SESSION],
                                         .seq = members.of[OF_REPLY_SEQ],
                                         .index = members.of[OF_REPLY_INDEX],
                                         .position = members.of[OF_REPLY_POSITION],
                                         .bytes = members.of[OF_REPLY_BYTES] & 0xffffff,
                                         .more = (uint8_t)members.of[OF_REPLY_MORE],
                                         .code = (int32_t)members.of[OF_REPLY_CODE]};
        if (reply_capacity(reply.bytes) > (size_t)(end - to)) return false;

        memcpy(to, &reply, sizeof reply);
        if (!packed_take_bytes(input, to + sizeof reply, reply.bytes)) return false;

        reply_predict_after(predictor, &members);
        to += reply_capacity(reply.bytes);
    }
    return true;
}

/* Whether the parts fit into the state, and the state is no larger than this many packed bytes can describe (N4). */
static bool packed_header_is_valid(const struct packed_header *header, size_t packed_bytes)
{
    const struct key_layout *layout = &header->layout;
    if (header->state_bytes == 0 || header->state_bytes / PACKED_EXPANSION_MAX > packed_bytes) return false;
    if (layout->first_offset > packed_bytes || layout->ordinary_count > packed_bytes ||
        layout->dated_count > packed_bytes)
        return false;

    const uint64_t keys_bytes =
        layout->ordinary_count * KEY_RECORD_BYTES_TAGGED + layout->dated_count * KEY_RECORD_BYTES;
    return layout->first_offset + keys_bytes <= header->state_bytes;
}

static bool packed_take_state(struct lockstep_wire *input, const struct packed_header *header, uint8_t *state)
{
    const struct key_layout *layout = &header->layout;
    struct reply_predictor predictor = reply_predictor_of(state, layout);
    uint8_t *to = state + layout->first_offset;

    return packed_take_bytes(input, state, layout->first_offset) &&
           packed_take_keys(input, layout->ordinary_count, KEY_RECORD_BYTES_TAGGED, &to) &&
           packed_take_keys(input, layout->dated_count, KEY_RECORD_BYTES, &to) &&
           packed_take_replies(input, &predictor, to, state + header->state_bytes) && input->at == input->end;
}

int sessions_unpack(uint8_t **bytes, size_t *count)
{
    struct lockstep_wire input = lockstep_wire_of(*bytes, *count);
    struct packed_header header;
    if (!packed_take_bytes(&input, &header, sizeof header) || header.magic != PACKED_MAGIC) return 0;
    if (header.version > SESSIONS_VERSION) return LOCKSTEP_EVERSION;
    if (header.version < PACKED_VERSION_FIRST || !packed_header_is_valid(&header, *count)) return LOCKSTEP_ECORRUPT;

    uint8_t *state = calloc(1, header.state_bytes);
    if (state == NULL) return LOCKSTEP_ENOMEM;
    if (!packed_take_state(&input, &header, state)) {
        free(state);
        return LOCKSTEP_ECORRUPT;
    }

    free(*bytes);
    *bytes = state;
    *count = header.state_bytes;
    return 0;
}
