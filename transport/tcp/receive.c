/* SPDX-License-Identifier: Apache-2.0 */
/* receive.c - splits the received bytes of a peer into messages. Thread: loop.
 * Header and fields are checked as soon as they arrive, before the body. Entries carry their own checksums, which the
 * node checks. All other bodies are checked here. */
#include "transport/tcp/receive.h"

#include <string.h>
#include <sys/mman.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "transport/peer_message.h"

static_assert(RECEIVE_BYTES >= PEER_MESSAGE_BYTES_MAX + RECEIVE_READ_BYTES_MIN,
              "reading must continue while a message of maximal size waits");

int receive_open(struct receive *receive)
{
    memset(receive, 0, sizeof *receive);
    void *at = mmap(NULL, RECEIVE_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (at == MAP_FAILED) return LOCKSTEP_ENOMEM;
    receive->bytes = at;
    return 0;
}

void receive_close(struct receive *receive)
{
    if (receive->bytes != NULL) munmap(receive->bytes, RECEIVE_BYTES);
    memset(receive, 0, sizeof *receive);
}

void receive_reset(struct receive *receive)
{
    receive->head = receive->tail = 0;
    receive->checked = receive->partial_given = false;
}

uint8_t *receive_space(struct receive *receive, size_t *ret_capacity)
{
    /* Messages are handed out in place and must be contiguous, so the buffer cannot wrap. Moving the unread bytes to
     * the front is put off until space is short, because usually the buffer empties first. */
    if (receive->head == receive->tail) {
        receive->head = receive->tail = 0;
    } else if (receive->head > 0 && RECEIVE_BYTES - receive->tail < RECEIVE_READ_BYTES_MIN) {
        memmove(receive->bytes, receive->bytes + receive->head, receive->tail - receive->head);
        receive->tail -= receive->head;
        receive->head = 0;
    }

    *ret_capacity = RECEIVE_BYTES - receive->tail;
    return receive->bytes + receive->tail;
}

void receive_filled(struct receive *receive, size_t bytes)
{
    lk_assert(bytes <= RECEIVE_BYTES - receive->tail);
    receive->tail += bytes;
    if (bytes > 0) receive->partial_given = false; /* the sender is alive, however long its message takes */
}

bool receive_has_space(const struct receive *receive)
{
    return receive->tail - receive->head < RECEIVE_BYTES / 2;
}

/* Verify and decode the header and the fields of the first message. Returns EINVAL if they have not fully arrived.
 * Any other error means that the connection must be closed. */
static int receive_check_fields(struct receive *receive)
{
    const uint8_t *at = receive->bytes + receive->head;
    int rc = peer_header_read(at, receive->tail - receive->head, &receive->header);
    if (rc != 0) return rc;

    const struct peer_header *h = &receive->header;
    if (h->group != 0) return LOCKSTEP_EPROTO;

    /* The types before MESSAGE_RAFT are the handshake and its reply, which are valid only as the first message. */
    if (h->type < MESSAGE_RAFT || h->type == MESSAGE_HANGUP) return LOCKSTEP_EPROTO;
    if (h->type != MESSAGE_RAFT) return h->fields_bytes == 0 ? 0 : LOCKSTEP_EPROTO;

    rc = peer_message_read(at + PEER_HEADER_BYTES, h->fields_bytes, &receive->message);
    if (rc != 0) return rc;

    bool may_have_body = receive->message.type == RAFT_APPEND_ENTRIES;
    return may_have_body || peer_body_bytes(h) == 0 ? 0 : LOCKSTEP_EPROTO;
}

int receive_next(struct receive *receive, struct transport_message *ret)
{
    if (!receive->checked) {
        if (receive->head == receive->tail) return 0;
        int rc = receive_check_fields(receive);
        if (rc == LOCKSTEP_EINVAL) return 0;
        if (rc != 0) return rc;
        receive->checked = true;
        receive->partial_given = false;
    }

    /* An incomplete message is handed out too, once after each read, as a sign that the peer is alive. A large
     * message on a slow network holds up the heartbeats after it, and could otherwise cause an election timeout. */
    const struct peer_header *h = &receive->header;
    bool whole = receive->tail - receive->head >= h->bytes;
    if (!whole && receive->partial_given) return 0;

    const uint8_t *at = receive->bytes + receive->head;
    if (whole && h->type != MESSAGE_RAFT) {
        int rc = peer_body_check(at, h);
        if (rc != 0) return rc;
    }

    /* A newer release may send types that this one does not know. They are passed on as MESSAGE_UNKNOWN, for the
     * node to ignore, so that the connection survives a rolling upgrade. */
    *ret = (struct transport_message){.type = h->type < MESSAGE_TYPES ? (uint8_t)h->type : MESSAGE_UNKNOWN,
                                      .partial = !whole};
    if (h->type == MESSAGE_RAFT) ret->raft = receive->message;
    if (whole) {
        ret->body = at + PEER_HEADER_BYTES + h->fields_bytes;
        ret->body_bytes = peer_body_bytes(h);
    } else {
        receive->partial_given = true;
    }
    return 1;
}

void receive_consume(struct receive *receive)
{
    lk_assert(receive->checked);
    lk_assert(receive->tail - receive->head >= receive->header.bytes);

    receive->head += receive->header.bytes;
    receive->checked = receive->partial_given = false;
}
