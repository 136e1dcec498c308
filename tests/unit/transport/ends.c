/* SPDX-License-Identifier: Apache-2.0 */
/* ends.c - see ends.h. */
#include "tests/unit/transport/ends.h"

#include <arpa/inet.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/text.h"
#include "lockstep/errors.h"
#include "tests/support/unit.h"

static const char *const names[ENDS_MAX] = {"n1", "n2", "n3"};

raft_member end_member(unsigned peer)
{
    return 0x1000 + peer;
}

struct ends_user_timeout ends_user_timeout;
bool ends_defer_accept;

int __real_setsockopt(int fd, int level, int name, const void *value, socklen_t bytes);
int __wrap_setsockopt(int fd, int level, int name, const void *value, socklen_t bytes);

int __wrap_setsockopt(int fd, int level, int name, const void *value, socklen_t bytes)
{
    if (level == IPPROTO_TCP && name == TCP_DEFER_ACCEPT && !ends_defer_accept) return 0;
    if (level != IPPROTO_TCP || name != TCP_USER_TIMEOUT) return __real_setsockopt(fd, level, name, value, bytes);
    ends_user_timeout = (struct ends_user_timeout){.fd = fd, .ms = *(const int *)value};
    return 0;
}

void ends_user_timeout_expire(void)
{
    const int ms = 1;
    ck_assert_int_eq(__real_setsockopt(ends_user_timeout.fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &ms, sizeof ms), 0);
}

void ends_open(struct ends *ends, unsigned count)
{
    memset(ends, 0, sizeof *ends);
    ends_defer_accept = false;
    ck_assert_int_eq(uv_loop_init(&ends->loop), 0);
    ends->count = count;
    ends->queued_bytes_max = 16 << 20;
    for (unsigned i = 0; i < count; i++) {
        struct end *end = &ends->end[i];
        end->ends = ends;
        end->peer = i;
        end->port = unit_free_port();
        end->next_position = 1;
        const struct ring_options options = {.bytes = 1 << 20, .entry_bytes_max = ENDS_ENTRY_BYTES_MAX};
        ck_assert_int_eq(ring_open(&options, &end->ring), 0);
        ring_start(end->ring, &(struct entry_base){.next_position = 1});
    }
}

void end_forget(struct end *end)
{
    for (unsigned i = 0; i < end->message_count; i++) free(end->messages[i].body);
    end->message_count = 0;
}

void ends_close(struct ends *ends)
{
    for (unsigned i = 0; i < ends->count; i++) {
        end_close(&ends->end[i]);
        end_forget(&ends->end[i]);
        ring_close(ends->end[i].ring);
        tls_context_close(ends->end[i].tls.context);
    }
    ck_assert_int_eq(uv_run(&ends->loop, UV_RUN_DEFAULT), 0);
    ck_assert_int_eq(uv_loop_close(&ends->loop), 0);
}

static void owner_wake(void *context)
{
    struct end *end = context;
    end->wakes++;
}

static struct ring *owner_ring(void *context)
{
    struct end *end = context;
    return end->ring;
}

static int owner_handshake_check(void *context, unsigned *peer, const struct transport_handshake *handshake,
                                 char reason[TRANSPORT_REASON_BYTES_MAX])
{
    struct end *end = context;
    if (handshake->format_level > FORMAT_LEVEL) {
        snprintf(reason, TRANSPORT_REASON_BYTES_MAX, "level %u", handshake->format_level);
        return LOCKSTEP_EVERSION;
    }
    for (unsigned i = 0; i < end->ends->count && *peer == RAFT_MEMBERS_MAX; i++)
        if (strcmp(handshake->name, names[i]) == 0) *peer = i;
    bool known = handshake->cluster_id == 7 || (end->takes_fresh && handshake->cluster_id == 0);
    if (*peer < end->ends->count && *peer != end->peer && end->refuse == NULL && known) return 0;
    snprintf(reason, TRANSPORT_REASON_BYTES_MAX, "%s", end->refuse != NULL ? end->refuse : "not one of us");
    return LOCKSTEP_EFOREIGN;
}

static void owner_connected(void *context, unsigned peer)
{
    ((struct end *)context)->connections[peer]++;
}

static void owner_dialled_end(void *context, unsigned peer, const char *address, int result)
{
    (void)address;
    ((struct end *)context)->dial_results[peer] = result;
}

static const void *owner_secret_of_end(void *context, size_t *ret_bytes)
{
    const char *secret = ((struct end *)context)->secret;
    *ret_bytes = secret != NULL ? strlen(secret) : 0;
    return secret;
}

static void owner_log(void *context, const char *text)
{
    struct end *end = context;
    text_append(end->log, sizeof end->log, "%s\n", text);
}

struct tcp_options end_options(struct end *end)
{
    static char addresses[ENDS_MAX][64];
    struct tcp_options options = {
        .loop = &end->ends->loop,
        .owner = {.context = end,
                  .wake = owner_wake,
                  .ring = owner_ring,
                  .handshake_check = owner_handshake_check,
                  .secret = owner_secret_of_end,
                  .dialled = owner_dialled_end,
                  .connected = owner_connected},
        .handshake = {.format_levels = {FORMAT_LEVEL, FORMAT_LEVEL},
                      .cluster_id = 7,
                      .member_id = end_member(end->peer),
                      .boot = 1},
        .self = end->peer,
        .peer_count = end->ends->count,
        .queued_bytes_max = end->ends->queued_bytes_max,
        .tls = end->tls.context != NULL ? &end->tls : NULL,
        .reporter = {.context = end, .log = owner_log},
    };
    snprintf(options.handshake.name, sizeof options.handshake.name, "%s", names[end->peer]);
    for (unsigned i = 0; i < end->ends->count; i++) {
        snprintf(addresses[i], sizeof addresses[i], "127.0.0.1:%d", end->ends->end[i].port);
        options.peers[i].name = names[i];
        options.peers[i].address = addresses[i];
    }
    options.listen = addresses[end->peer];
    return options;
}

void end_open(struct end *end)
{
    char why[256] = "";
    const struct tcp_options options = end_options(end);
    int rc = tcp_open(&options, &end->transport, why, sizeof why);
    ck_assert_msg(rc == 0, "%s", why);
}

void end_close(struct end *end)
{
    if (end->transport != NULL) end->transport->ops->close(end->transport);
    end->transport = NULL;
}

static void take_messages(struct end *end)
{
    struct transport_message message;
    while (end->transport->ops->next(end->transport, &message)) {
        ck_assert_uint_lt(end->message_count, ENDS_FRAMES_MAX);
        struct ends_message *kept = &end->messages[end->message_count++];
        *kept = (struct ends_message){.peer = message.peer,
                                      .member_id = message.member_id,
                                      .type = message.type,
                                      .partial = message.partial,
                                      .message = message.raft,
                                      .body_bytes = message.body_bytes};
        if (message.body_bytes > 0) {
            kept->body = malloc(message.body_bytes);
            memcpy(kept->body, message.body, message.body_bytes);
        }
        end->transport->ops->consume(end->transport);
    }
}

bool ends_run(struct ends *ends, bool (*condition)(struct ends *ends, const void *context), const void *context)
{
    for (uint64_t end_s = unit_real_seconds() + UNIT_WAIT_SECONDS; unit_real_seconds() <= end_s; clock_tick()) {
        for (unsigned i = 0; i < ends->count; i++) {
            struct end *end = &ends->end[i];
            if (end->transport == NULL) continue;
            if (!end->deaf) take_messages(end);
            end->transport->ops->flush(end->transport);
        }
        if (condition(ends, context)) return true;
        unit_loopback_flush();
        uv_run(&ends->loop, UV_RUN_NOWAIT);
    }
    return false;
}

static bool time_is_past(struct ends *ends, const void *end_ms)
{
    (void)ends;
    return clock_now_ms() > *(const uint64_t *)end_ms;
}

void ends_run_ms(struct ends *ends, unsigned ms)
{
    ends_run(ends, time_is_past, &(uint64_t){clock_now_ms() + ms});
}

struct transport_peer_status end_status(struct end *end, unsigned peer)
{
    struct transport_peer_status status;
    end->transport->ops->peer_status(end->transport, peer, &status);
    return status;
}

bool ends_connected(struct ends *ends, const void *unused)
{
    (void)unused;
    for (unsigned i = 0; i < ends->count; i++)
        for (unsigned j = 0; j < ends->count; j++) {
            if (i == j || ends->end[i].transport == NULL || ends->end[j].transport == NULL) continue;
            struct transport_peer_status status = end_status(&ends->end[i], j);
            if (!status.connected_in || !status.connected_out) return false;
        }
    return true;
}

void ends_connect(struct ends *ends)
{
    for (unsigned i = 0; i < ends->count; i++) end_open(&ends->end[i]);
    ck_assert(ends_run(ends, ends_connected, NULL));
}

unsigned end_whole_messages(const struct end *end)
{
    unsigned count = 0;
    for (unsigned i = 0; i < end->message_count; i++) count += !end->messages[i].partial;
    return count;
}

int end_publish(struct end *end, uint32_t payload_bytes)
{
    uint8_t *at;
    uint32_t bytes = (uint32_t)(ENTRY_HEADER_BYTES + command_bytes(payload_bytes));
    int rc = ring_claim(end->ring, bytes, &at);
    if (rc != 0) return rc;
    uint8_t *payload = malloc(payload_bytes);
    for (uint32_t i = 0; i < payload_bytes; i++) payload[i] = (uint8_t)(end->last_index * 31 + i);
    const struct command_header command = {.bytes = payload_bytes};
    command_write(at + ENTRY_HEADER_BYTES, &command, payload, "");
    free(payload);
    struct entry_header header = {
        .bytes = bytes,
        .type = ENTRY_COMMANDS,
        .count = 1,
        .index = end->last_index + 1,
        .term = 1,
        .time_ns = end->last_index + 1,
        .first_position = end->next_position,
        .previous_crc = end->last_crc,
    };
    entry_seal(at, &header);
    ring_publish(end->ring, &header);
    end->last_index++;
    end->next_position++;
    end->last_crc = header.header_crc;
    return 0;
}

int end_append(struct end *end, unsigned to, raft_index first, raft_index last)
{
    struct ring_slot slot;
    raft_index batch_last;
    ck_assert_int_eq(ring_find(end->ring, first, &slot), 0);
    struct raft_message message = {
        .type = RAFT_APPEND_ENTRIES, .from = end_member(end->peer), .to = end_member(to), .term = 1};
    message.as.append.prev_log_index = first - 1;
    message.as.append.last_index = last;
    struct transport_send send = {.peer = to, .type = MESSAGE_RAFT, .raft = &message, .ring_from = slot.pos};
    send.ring_bytes = ring_batch(end->ring, first, last, UINT64_MAX, &batch_last);
    ck_assert_uint_eq(batch_last, last);
    return end->transport->ops->send(end->transport, &send);
}

int end_send(struct end *end, unsigned to, const struct raft_message *message)
{
    const struct transport_send send = {.peer = to, .type = MESSAGE_RAFT, .raft = message};
    return end->transport->ops->send(end->transport, &send);
}

int end_send_body(struct end *end, unsigned to, uint8_t type, const void *body, size_t bytes)
{
    const struct transport_send send = {.peer = to, .type = type, .body = body, .body_bytes = bytes};
    return end->transport->ops->send(end->transport, &send);
}

int end_dial_raw(const struct end *end)
{
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    struct sockaddr_in at = {
        .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK), .sin_port = htons((uint16_t)end->port)};
    ck_assert_int_eq(setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)), 0);
    ck_assert_int_eq(connect(fd, (struct sockaddr *)&at, sizeof at), 0);
    return fd;
}
