/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_peer_header.c - bytes from a peer must give messages that match the input and stay in bounds, or a framing
 * error. The input is fed twice: unchanged, and split into messages with good checksums to reach later checks. */
#include <string.h>

#include "base/assert.h"
#include "base/crc32c.h"
#include "base/little.h"
#include "lockstep/errors.h"
#include "transport/tcp/receive.h"
#include "transport/peer_message.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

static struct receive receive; /* shared by all runs to avoid mapping memory each time */

static void check(const struct transport_message *message)
{
    const uint8_t *at = receive.bytes + receive.head;
    size_t here = receive.tail - receive.head;
    if (message->type == MESSAGE_RAFT) {
        uint8_t again[PEER_RAFT_BYTES_MAX];
        size_t fields = peer_message_write(&message->raft, again);
        lk_assert(fields == receive.header.fields_bytes);
        lk_assert(memcmp(at + PEER_HEADER_BYTES, again, fields) == 0);
    }
    if (message->partial) {
        lk_assert(message->body == NULL);
        lk_assert(here < receive.header.bytes);
    } else {
        lk_assert(message->body >= at + PEER_HEADER_BYTES);
        lk_assert(message->body + message->body_bytes == at + receive.header.bytes);
        lk_assert(here >= receive.header.bytes);
    }
}

/* Feeds the bytes in chunks, as a socket would. Returns false if framing was lost. */
static bool feed(const uint8_t *bytes, size_t count, size_t chunk)
{
    while (count > 0) {
        size_t capacity;
        uint8_t *at = receive_space(&receive, &capacity);
        size_t part = count < chunk ? count : chunk;
        lk_assert(capacity >= part);
        memcpy(at, bytes, part);
        receive_filled(&receive, part);
        bytes += part;
        count -= part;
        struct transport_message message;
        int rc;
        while ((rc = receive_next(&receive, &message)) == 1) {
            check(&message);
            if (!message.partial) receive_consume(&receive);
        }
        if (rc < 0) {
            lk_assert(rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_EVERSION || rc == LOCKSTEP_EPROTO);
            return false;
        }
    }
    return true;
}

/* Builds a message with good checksums. The first three bytes choose the type and the sizes of fields and body. */
static size_t make_message(const uint8_t *bytes, size_t count, uint8_t encoded[1024])
{
    size_t fields = count > 1 ? bytes[1] % 96 : 0, body = count > 2 ? bytes[2] : 0;
    size_t have = count > 3 ? count - 3 : 0;
    memset(encoded, 0, 1024);
    memcpy(encoded + PEER_HEADER_BYTES, bytes + (count - have), have < fields + body ? have : fields + body);
    uint16_t type = bytes[0] % (MESSAGE_TYPES + 1);
    if (type == MESSAGE_RAFT && fields >= 8) { /* a length that fits the type, in one of two cases */
        static const uint8_t lengths[] = {32, 56, 40, 56, 40, 72, 64, 80, 32};
        uint8_t *message = encoded + PEER_HEADER_BYTES;
        message[0] %= sizeof lengths + 1;
        if (bytes[0] & 0x40) memset(message + 2, 0, 6);
        if (bytes[0] & 0x80 && message[0] < sizeof lengths) fields = lengths[message[0]];
    }
    uint32_t crc = type == MESSAGE_RAFT ? 0 : crc32c(encoded + PEER_HEADER_BYTES + fields, body);
    peer_header_seal(encoded, type, 0, fields, body, crc);
    return PEER_HEADER_BYTES + fields + body;
}

static void greet(const uint8_t *bytes, size_t count)
{
    uint8_t raw[PEER_HANDSHAKE_REPLY_BYTES] = {0}, again[PEER_HANDSHAKE_REPLY_BYTES];
    struct transport_handshake handshake;
    struct peer_handshake_reply reply;
    memcpy(raw, bytes, count < sizeof raw ? count : sizeof raw);
    if (raw[0] % 4 != 0) little_put32(raw, raw[0] % 4 == 1 ? FORMAT_LEVEL_MIN : FORMAT_LEVEL);
    const size_t sizes[] = {PEER_HANDSHAKE_BYTES, PEER_HANDSHAKE_BYTES_MAX};
    for (size_t i = 0; i < 2; i++) {
        if (peer_handshake_read(raw, sizes[i], &handshake) != 0) continue;
        lk_assert(peer_handshake_write(&handshake, again) == sizes[i]);
        lk_assert(memcmp(raw, again, sizes[i]) == 0);
    }
    if (peer_handshake_reply_read(raw, PEER_HANDSHAKE_REPLY_BYTES, &reply) == 0) {
        peer_handshake_reply_write(&reply, again);
        lk_assert(memcmp(raw, again, PEER_HANDSHAKE_REPLY_BYTES) == 0);
    }
    lk_assert(peer_handshake_read(raw, count < PEER_HANDSHAKE_BYTES ? count : 0, &handshake) != 0);
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    if (receive.bytes == NULL) lk_assert(receive_open(&receive) == 0);
    receive_reset(&receive);
    size_t chunk = count > 0 ? 1 + bytes[0] : 1;
    (void)feed(bytes, count, chunk);

    receive_reset(&receive);
    while (count > 0) {
        uint8_t message[1024];
        if (!feed(message, make_message(bytes, count, message), chunk)) break;
        size_t used = count < 40 ? count : 40;
        bytes += used;
        count -= used;
        if (count > 0) greet(bytes, count);
    }
    return 0;
}
