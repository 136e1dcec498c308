/* SPDX-License-Identifier: Apache-2.0 */
/* endpoint.c - manages a client's connections, and chooses the node that gets the next call.
 *
 * An *endpoint* is the address of a node, with at most one connection, which is dialled when an operation needs it.
 * A *listed* endpoint comes from the application. A *learnt* endpoint comes from the cluster, for example in a
 * redirect, and may be evicted when the array is full.
 *
 * A dial resolves the host name, connects, and waits for the *greeting*, which is the server's first HTTP/2 SETTINGS
 * frame. No call starts before the greeting. A port that belongs to another program, or a node that rejects our
 * certificate, therefore fails while every command is still certainly not appended. If a dial is slow, the next
 * endpoint is dialled as well, and the first one that is ready gets the calls.
 *
 * A server *owes* one answer for each request in flight, and is pinged while it stays silent. After a second
 * without a sign of life, its connection is *quiet*, and new calls prefer any other endpoint. Requests that are safe
 * to retry are sent elsewhere, and the rest wait for their deadlines.
 *
 * Nothing here blocks on the network: a separate thread looks up names (base/resolve.h). Labels such as C15 refer to
 * clients/c/README.md. Thread: the owner's. Owns: sockets, gRPC codecs, send buffers. */
#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/clock.h"
#include "base/dial.h"
#include "base/text.h"
#include "clients/c/call.h"
#include "clients/c/internal.h"
#include "base/users/own_socket.h"

static_assert((int)CLIENT_IO_BYTES >= TLS_SOCKET_SPACE_BYTES, "a read leaves no decrypted bytes behind");

enum { DOUBLINGS_MAX = 8 }; /* bounds the shift in an exponential back-off */

/* --- addresses --- */

/* Choose the endpoint to evict: the unused learnt endpoint that was dialled longest ago. Returns NULL if there is
 * none. The last named leader stays even if it is unreachable, because client_may_be_forwarded() needs its failure
 * count. */
static struct endpoint *endpoint_least_used(struct lockstep_client *client)
{
    struct endpoint *ret = NULL;
    for (uint32_t i = 0; i < client->endpoint_count; i++) {
        struct endpoint *endpoint = &client->endpoints[i];
        bool used = endpoint->state != ENDPOINT_IDLE || endpoint->owed + endpoint->awaiting > 0;
        if (endpoint->listed || used || endpoint == client->leader_hint) continue;
        if (ret == NULL || endpoint->dialled_ns < ret->dialled_ns) ret = endpoint;
    }
    return ret;
}

/* Another address takes over this place in the array. Remove all references to the old address. */
static void endpoint_forget(struct endpoint *endpoint)
{
    struct lockstep_client *client = endpoint->client;
    for (uint32_t i = 0; i < client->heap_count; i++)
        if (client->heap[i]->at == endpoint) client->heap[i]->at = NULL;
    for (struct lockstep_stream *s = LIST_FIRST(&client->streams); s != NULL; s = LIST_NEXT(s, link))
        if (s->at == endpoint) s->at = NULL;

    if (endpoint->lookup == NULL) return;
    (void)epoll_ctl(client->epoll_fd, EPOLL_CTL_DEL, lookup_fd(endpoint->lookup), NULL);
    lookup_drop(endpoint->lookup);
}

int endpoint_add(struct lockstep_client *client, const char *address, bool listed, struct endpoint **ret, char *why,
                 size_t why_capacity)
{
    struct endpoint added = {.client = client, .listed = listed, .socket.fd = -1};
    if (strlen(address) >= sizeof added.address || !dial_address_split(address, added.host, added.port) ||
        strtol(added.port, NULL, 10) == 0)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                         "endpoint '%.64s': not HOST:PORT; write it as 127.0.0.1:7401 or [::1]:7401", address);

    for (uint32_t i = 0; i < client->endpoint_count; i++) {
        if (strcmp(client->endpoints[i].address, address) != 0) continue;
        *ret = &client->endpoints[i];
        return 0;
    }

    struct endpoint *endpoint;
    if (client->endpoint_count < LOCKSTEP_ENDPOINTS_MAX) {
        endpoint = &client->endpoints[client->endpoint_count++];
    } else {
        endpoint = endpoint_least_used(client);
        if (endpoint == NULL)
            return text_fail(listed ? LOCKSTEP_EINVAL : LOCKSTEP_EFULL, why, why_capacity,
                             "endpoint '%s': more than %d endpoints", address, LOCKSTEP_ENDPOINTS_MAX);
        endpoint_forget(endpoint);
    }

    *endpoint = added;
    snprintf(endpoint->address, sizeof endpoint->address, "%s", address);
    *ret = endpoint;
    return 0;
}

struct endpoint *endpoint_learn(struct lockstep_client *client, const char *address, uint64_t cluster_id)
{
    struct endpoint *endpoint = NULL;
    if (endpoint_add(client, address, false, &endpoint, NULL, 0) != 0) return NULL;

    if (!endpoint->listed && cluster_id != 0)
        snprintf(endpoint->referrer, sizeof endpoint->referrer, "%016" PRIx64, cluster_id);
    return endpoint;
}

/* A node has rejected the expected cluster id. A host name or a TCP balancer may also lead to nodes of the right
 * cluster, so give up the connection once its calls have ended. If it has served a call, it leads to a proxy that
 * chooses a node for each call, and is as good as a new one. */
static void endpoint_note_wrong_cluster(struct endpoint *endpoint)
{
    endpoint->is_foreign = true;
    if (endpoint->has_served || endpoint->has_wrong_cluster) return;

    endpoint->has_wrong_cluster = endpoint->draining = true;
    endpoint->wrong_clusters++;
}

/* Whether such a connection can be closed now. */
static bool endpoint_has_left_wrong_cluster(const struct endpoint *endpoint)
{
    return endpoint->state == ENDPOINT_READY && endpoint->has_wrong_cluster && endpoint->owed + endpoint->awaiting == 0;
}

/* Note the cluster that sends a redirect, or that the address has led to another cluster (C15). */
static void endpoint_read_referral(struct endpoint *endpoint, const struct grpc_client_result *result)
{
    char leader[LOCKSTEP_ENDPOINT_BYTES_MAX] = "";
    char referrer[sizeof endpoint->referrer] = "";

    for (size_t i = 0; i < result->pair_count; i++) {
        const struct grpc_pair *pair = &result->pairs[i];
        if (slice_equals(pair->name, slice_of("lockstep-leader")))
            snprintf(leader, sizeof leader, "%.*s", (int)pair->value.size, pair->value.data);
        else if (slice_equals(pair->name, slice_of("lockstep-referrer")))
            snprintf(referrer, sizeof referrer, "%.*s", (int)pair->value.size, pair->value.data);
        else if (slice_equals(pair->name, slice_of("lockstep-cause")) && slice_is(pair->value, "cluster"))
            endpoint_note_wrong_cluster(endpoint);
        else if (slice_equals(pair->name, slice_of("lockstep-cause")))
            endpoint->is_foreign = slice_equals(pair->value, slice_of("referrer"));
    }

    if (referrer[0] != 0) (void)endpoint_learn(endpoint->client, leader, strtoull(referrer, NULL, 16));
}

/* --- pings, which distinguish a slow node from a dead one --- */

/* Record the outcome of a ping. A success restarts the measurement of silence, so a node that is busy with a slow
 * request is not abandoned. */
static void ping_call_end(void *owner, struct endpoint *endpoint, const struct grpc_client_result *result)
{
    (void)owner;
    struct endpoint_ping *ping = &endpoint->ping;
    uint64_t now_ns = client_now_ns();

    ping->is_running = false;
    ping->failed_ns = result->status == GRPC_OK ? 0 : now_ns;
    if (result->status == GRPC_OK) ping->trusted_ns = now_ns;
}

static struct call_owner ping_owner = {.end = ping_call_end};

static uint64_t ping_interval_ns(const struct endpoint *endpoint)
{
    return endpoint->client->quiet_ms * CLIENT_MS_NS / CLIENT_PINGS_PER_QUIET;
}

/* Return when the next ping is due, or UINT64_MAX if none is needed. An idle connection is never pinged. */
static uint64_t ping_due_ns(const struct endpoint *endpoint)
{
    if (endpoint->owed == 0 || endpoint->state != ENDPOINT_READY || endpoint->ping.is_running) return UINT64_MAX;
    return MAX(endpoint->answered_ns, endpoint->ping.sent_ns) + ping_interval_ns(endpoint);
}

/* Return whether the last ping has failed, and the server has answered no request since. */
static bool ping_has_failed(const struct endpoint *endpoint)
{
    return endpoint->ping.failed_ns > endpoint->answered_ns;
}

static void ping_send(struct endpoint *endpoint, uint64_t now_ns)
{
    struct endpoint_ping *ping = &endpoint->ping;
    struct grpc_client_call *call;
    int rc = endpoint_start_unary(endpoint, rpc_path(RPC_PING), 0, NULL, 0, slice_of(""), &ping_owner, &call);
    ping->is_running = rc == 0;
    ping->sent_ns = now_ns;

    /* Count at most one ping interval as past silence. If the application has not polled for a while, the ping is
     * late, and the connection would otherwise be declared quiet before the server could answer. */
    if (ping->is_running && !ping_has_failed(endpoint))
        ping->trusted_ns = MAX(ping->trusted_ns, now_ns - ping_interval_ns(endpoint));
}

/* --- the codec's callbacks --- */

/* Pass a response to the operation, stream or watch that owns the call. */
static void call_message(void *context, struct grpc_client_call *call, const uint8_t *bytes, size_t n)
{
    struct endpoint *endpoint = context;
    struct call_owner *owner = grpc_client_user(call);
    if (owner != &ping_owner) endpoint->answered_ns = endpoint->heard_ns;
    endpoint->is_foreign = false;
    endpoint->has_served = true;
    grpc_client_consumed(call, n); /* first: the owner's callback may close other streams and watches */
    if (owner->answer != NULL) owner->answer(owner, endpoint, bytes, n);
}

static void call_end(void *endpoint, struct grpc_client_call *call, const struct grpc_client_result *result)
{
    struct call_owner *owner = grpc_client_user(call);
    if (result->status != GRPC_OK) endpoint_read_referral(endpoint, result);
    if (owner->end != NULL) owner->end(owner, endpoint, result);
}

void endpoint_note_cause(struct endpoint *endpoint, uint64_t owner, const char *text)
{
    text_format(endpoint->cause, sizeof endpoint->cause, "%s", text);
    endpoint->cause_owner = owner;
}

void endpoint_drain(struct endpoint *endpoint)
{
    endpoint->draining = true;
    endpoint->client->fresh = true; /* streams and watches leave in the next iteration */
    endpoint_note_cause(endpoint, CAUSE_OF_NODE, "connection: the node is going away");
}

static void codec_draining(void *owner)
{
    endpoint_drain(owner);
}

static const struct grpc_client_ops codec_ops = {
    .call_message = call_message,
    .call_end = call_end,
    .draining = codec_draining,
};

/* --- connections --- */

/* Register the socket with epoll. `operation` is EPOLL_CTL_ADD or EPOLL_CTL_MOD. */
static void endpoint_watch(struct endpoint *endpoint, int operation, bool for_writing)
{
    struct epoll_event event = {.events = EPOLLIN | (for_writing ? EPOLLOUT : 0u), .data.ptr = endpoint};
    int rc = epoll_ctl(endpoint->client->epoll_fd, operation, endpoint->socket.fd, &event);
    /* another error would mean that the descriptor is wrong */
    lk_assert(rc == 0 || errno == ENOMEM || errno == ENOSPC);
    endpoint->watched_for_writing = for_writing;
}

void endpoint_close(struct endpoint *endpoint)
{
    struct grpc_client *codec = endpoint->codec;
    endpoint->codec = NULL;
    endpoint->state = ENDPOINT_IDLE;
    endpoint->draining = endpoint->has_served = false;
    endpoint->locate = LOCATE_NONE;

    tls_socket_close(&endpoint->socket);
    if (endpoint->socket.fd >= 0) close(endpoint->socket.fd); /* close() also removes the socket from the epoll set */
    endpoint->socket.fd = -1;
    free(endpoint->out);
    endpoint->out = NULL;
    endpoint->out_at = endpoint->out_end = 0;

    /* Close the codec last. Closing ends all calls, and their callbacks must see an endpoint without a connection. */
    grpc_client_close(codec);
}

void endpoint_fail(struct endpoint *endpoint, const char *phase, const char *cause, uint64_t now_ns)
{
    bool dialled = endpoint->state != ENDPOINT_READY;
    snprintf(endpoint->cause, sizeof endpoint->cause, "%s: %.1000s", phase, cause);
    endpoint->cause_owner = CAUSE_OF_NODE;
    endpoint->handshake_failed = false;

    /* Only failed dials back off. An established connection that breaks may be dialled again immediately. */
    if (dialled) {
        uint64_t pause_ms = (uint64_t)CLIENT_DIAL_BACKOFF_MS_MIN << MIN(endpoint->failures, DOUBLINGS_MAX);
        if (pause_ms > CLIENT_DIAL_BACKOFF_MS_MAX) pause_ms = CLIENT_DIAL_BACKOFF_MS_MAX;
        endpoint->failures++;
        endpoint->failed_ns = now_ns;
        endpoint->retry_ns = now_ns + pause_ms * CLIENT_MS_NS;
    }

    endpoint_close(endpoint);
    struct lockstep_client *client = endpoint->client;
    if (&client->endpoints[client->current] == endpoint) endpoint_redirect(endpoint, (struct slice){NULL, 0});
}

/* Close the connection after a read or a write has failed with the errno `error`. A failed TLS handshake is recorded
 * separately, because the application gets a different error for it. */
static void endpoint_broke(struct endpoint *endpoint, int error, uint64_t now_ns)
{
    const char *cause = tls_socket_error(&endpoint->socket, error);
    const char *files = endpoint->client->identity.why;
    bool greeting = endpoint->state == ENDPOINT_GREETING;
    bool by_tls = error == EPROTO;

    const char *phase = greeting ? "connect" : "connection";
    endpoint_fail(endpoint, by_tls ? "TLS" : phase, cause, now_ns);

    /* If the renewed files are unusable, the handshake used the old certificate, which may explain the failure. */
    endpoint->handshake_failed = greeting && by_tls;
    if (endpoint->handshake_failed && files[0] != 0)
        text_append(endpoint->cause, sizeof endpoint->cause, "; our files have changed, but %s", files);
}

/* DIALLING -> GREETING. The socket is connected: start TLS and HTTP/2. */
static void endpoint_start_handshake(struct endpoint *endpoint, uint64_t now_ns)
{
    static const struct grpc_client_limits limits = {
        .message_bytes_max = LOCKSTEP_MESSAGE_BYTES_MAX + 65536, /* the largest reply, and the fields around it */
        .call_window_bytes = 4 << 20,
        .call_send_bytes_max = 8 << 20,
        .messages_bytes_max = 128 << 20,
    };

    endpoint->out = malloc(CLIENT_IO_BYTES);
    int rc = LOCKSTEP_ENOMEM;
    if (endpoint->out != NULL)
        rc = grpc_client_open(&endpoint->client->pool, &limits, &codec_ops, endpoint, endpoint->address,
                              &endpoint->codec);

    /* Pick up renewed certificates. If the files are only half replaced, the previous context stays in use. */
    struct client_identity *identity = &endpoint->client->identity;
    (void)client_identity_read(identity);

    struct tls_context *context = endpoint->is_own_socket ? NULL : identity->context;
    const char *expected_name = identity->node_uris[0] != 0 ? identity->node_uris : endpoint->host;
    if (rc == 0) rc = tls_socket_dial(&endpoint->socket, endpoint->socket.fd, context, TLS_CLIENT_DIALS, expected_name);

    if (rc != 0) {
        endpoint_fail(endpoint, "connect", lockstep_error_text(rc), now_ns);
        return;
    }

    endpoint->state = ENDPOINT_GREETING;
    endpoint->batches_from_ns = 0; /* the address may lead to another server now */

    /* A relay names the client it acts for in a line before the HTTP/2 preface (F12). */
    const char *works_for = client_root(endpoint->client)->works_for;
    if (works_for != NULL && identity->context != NULL)
        endpoint->out_end = (size_t)sprintf((char *)endpoint->out, RPC_WORKS_FOR "%s\n", works_for);
    endpoint_watch(endpoint, EPOLL_CTL_MOD, false);
}

void client_accept_tls_1_2(struct lockstep_client *client)
{
    client->identity.accepts_1_2 = true; /* each dial makes a new context */
}

void client_prefer_own_sockets(struct lockstep_client *client, uid_t user)
{
    client->prefers_own_sockets = true;
    /* Without TLS, the client trusts the owner of the TCP port anyway. With TLS, the user must be given explicitly. */
    client->own_user = user == 0 && client->identity.context == NULL ? OWN_SOCKET_PORT_OWNER : user;
}

/* Try the Unix socket of a node on this host, if client_prefer_own_sockets() has asked for that. Returns false if
 * the caller should use TCP. */
static bool connect_to_own_socket(struct endpoint *endpoint, const struct addrinfo *list)
{
    const struct lockstep_client *client = endpoint->client;
    for (; client->prefers_own_sockets && list != NULL && endpoint->socket.fd < 0; list = list->ai_next)
        endpoint->socket.fd = own_socket_dial(list->ai_addr, list->ai_addrlen, client->own_user);
    endpoint->is_own_socket = endpoint->socket.fd >= 0;
    if (endpoint->is_own_socket) endpoint_watch(endpoint, EPOLL_CTL_ADD, true);
    return endpoint->is_own_socket;
}

/* Start a non-blocking connect. If the name has several addresses, each failure advances to the next one, so that
 * one dead address, or one in another cluster, cannot make the whole endpoint unusable. */
static void connect_to(struct endpoint *endpoint, const struct addrinfo *list, uint64_t now_ns)
{
    uint32_t count = 0;
    for (const struct addrinfo *a = list; a != NULL; a = a->ai_next) count++;
    const struct addrinfo *to = list;
    for (uint32_t skip = (endpoint->failures + endpoint->wrong_clusters) % count; skip > 0; skip--) to = to->ai_next;

    endpoint->state = ENDPOINT_DIALLING;
    if (connect_to_own_socket(endpoint, list)) return;

    endpoint->socket.fd = socket(to->ai_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    int rc = endpoint->socket.fd < 0 ? -1 : dial_begin(endpoint->socket.fd, to->ai_addr, to->ai_addrlen);
    if (rc != 0) {
        endpoint_fail(endpoint, "connect", strerror(errno), now_ns);
        return;
    }

    int on = 1;
    (void)setsockopt(endpoint->socket.fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    endpoint_watch(endpoint, EPOLL_CTL_ADD, true);
}

/* Continue the dial with the result of a completed name lookup. */
static void endpoint_resolved(struct endpoint *endpoint, uint64_t now_ns)
{
    struct lookup *lookup = endpoint->lookup;
    const struct addrinfo *list;
    int rc = lookup_result(lookup, &list);
    endpoint->lookup = NULL;
    (void)epoll_ctl(endpoint->client->epoll_fd, EPOLL_CTL_DEL, lookup_fd(lookup), NULL);

    if (rc != 0)
        endpoint_fail(endpoint, "resolve", gai_strerror(rc), now_ns);
    else
        connect_to(endpoint, list, now_ns);
    lookup_drop(lookup);
}

void endpoint_dial(struct endpoint *endpoint, uint64_t now_ns)
{
    lk_assert(endpoint->state == ENDPOINT_IDLE);
    endpoint->state = ENDPOINT_RESOLVING;
    endpoint->dialled_ns = endpoint->looked_ns = now_ns;
    endpoint->waited_ns = 0;

    if (endpoint->lookup != NULL) { /* started by an earlier dial that timed out */
        if (lookup_done(endpoint->lookup)) endpoint_resolved(endpoint, now_ns);
        return;
    }

    /* A numeric address needs no resolver thread. */
    struct addrinfo *numeric = resolve_numeric(endpoint->host, endpoint->port);
    if (numeric != NULL) {
        connect_to(endpoint, numeric, now_ns);
        freeaddrinfo(numeric);
        return;
    }

    int rc = lookup_start(endpoint->host, endpoint->port, &endpoint->lookup);
    if (rc != 0) {
        endpoint_fail(endpoint, "resolve", strerror(rc), now_ns);
        return;
    }
    struct epoll_event event = {.events = EPOLLIN | EPOLLONESHOT, .data.ptr = endpoint};
    rc = epoll_ctl(endpoint->client->epoll_fd, EPOLL_CTL_ADD, lookup_fd(endpoint->lookup), &event);
    lk_assert(rc == 0 || errno == ENOMEM || errno == ENOSPC);
}

/* Handle the completion of a non-blocking connect(), which reports its result in SO_ERROR. */
static void endpoint_connected(struct endpoint *endpoint, uint64_t now_ns)
{
    int cause = 0;
    socklen_t bytes = sizeof cause;
    (void)getsockopt(endpoint->socket.fd, SOL_SOCKET, SO_ERROR, &cause, &bytes);
    if (cause != 0)
        endpoint_fail(endpoint, "connect", strerror(cause), now_ns);
    else
        endpoint_start_handshake(endpoint, now_ns);
}

/* The codec has finished with this connection: close it. */
static void endpoint_give_up(struct endpoint *endpoint, uint64_t now_ns)
{
    if (endpoint->state == ENDPOINT_GREETING)
        endpoint_fail(endpoint, "protocol", "this is no lockstep server: it does not speak HTTP/2", now_ns);
    else if (endpoint->draining)
        endpoint_fail(endpoint, "connection", "the node is going away", now_ns);
    else
        endpoint_fail(endpoint, "protocol", lockstep_error_text(LOCKSTEP_EPROTO), now_ns);
}

/* Read once from the socket, and pass the bytes to the codec. This may run the application's callbacks or close the
 * connection, so the caller must check the endpoint's state again afterwards. */
static void read_socket(struct endpoint *endpoint, uint64_t now_ns)
{
    struct lockstep_client *client = endpoint->client;
    bool greeting = endpoint->state == ENDPOINT_GREETING;
    ssize_t n = tls_socket_receive(&endpoint->socket, client->in, CLIENT_IO_BYTES);
    if (n < 0 && (errno == EAGAIN || errno == EINTR)) return;
    if (n < 0) endpoint_broke(endpoint, errno, now_ns);
    if (n == 0) endpoint_fail(endpoint, greeting ? "connect" : "connection", "closed by the other side", now_ns);
    if (n <= 0) return;

    endpoint->heard_ns = now_ns;
    int rc = grpc_client_receive(endpoint->codec, client->in, (size_t)n);
    if (rc != 0) {
        endpoint_give_up(endpoint, now_ns);
    } else if (greeting && grpc_client_greeted(endpoint->codec)) {
        endpoint->state = ENDPOINT_READY;
        client->has_met = true;
        endpoint->failures = endpoint->late_greetings = 0;
        endpoint->handshake_failed = false;

        /* A greeting does not show that the address leads to the right cluster now, so that cause remains. */
        if (!endpoint->has_wrong_cluster) endpoint->cause[0] = 0;
        endpoint->has_wrong_cluster = false;
    }
}

/* Send until the codec is empty or the socket is full. Returns false, with errno, if the connection is broken. */
static bool endpoint_send(struct endpoint *endpoint)
{
    if (tls_socket_flush(&endpoint->socket) != 0) return false;
    while (tls_socket_is_ready(&endpoint->socket)) {
        if (endpoint->out_at == endpoint->out_end) {
            endpoint->out_at = 0;
            endpoint->out_end = grpc_client_send(endpoint->codec, endpoint->out, CLIENT_IO_BYTES);
            if (endpoint->out_end == 0) break;
        }
        const struct iovec rest = {endpoint->out + endpoint->out_at, endpoint->out_end - endpoint->out_at};
        ssize_t n = tls_socket_send(&endpoint->socket, &rest, 1);
        if (n < 0) return errno == EAGAIN || errno == EINTR;
        endpoint->out_at += (size_t)n;
    }
    return true;
}

void endpoint_write(struct endpoint *endpoint)
{
    if (endpoint->codec == NULL) return;
    if (!endpoint_send(endpoint)) {
        endpoint_broke(endpoint, errno, client_now_ns());
        return;
    }

    /* Ask for EPOLLOUT only while output is waiting. A socket is nearly always writable, so the poll would otherwise
     * never sleep. */
    bool blocked = endpoint->out_at < endpoint->out_end || tls_socket_has_output(&endpoint->socket);
    if (blocked != endpoint->watched_for_writing) endpoint_watch(endpoint, EPOLL_CTL_MOD, blocked);
}

void endpoint_ready(struct endpoint *endpoint, uint32_t events)
{
    if (endpoint->state == ENDPOINT_RESOLVING && lookup_done(endpoint->lookup)) {
        endpoint_resolved(endpoint, client_now_ns());
        return;
    }

    if (endpoint->socket.fd < 0) return; /* a callback of an earlier event has closed the connection */
    uint64_t now_ns = client_now_ns();
    if (endpoint->state == ENDPOINT_DIALLING) {
        /* EPOLLIN alone does not mean that connect() has finished. */
        if ((events & ~(uint32_t)EPOLLIN) != 0) endpoint_connected(endpoint, now_ns);
        return;
    }

    if ((events & EPOLLOUT) != 0) endpoint_write(endpoint);
    if (endpoint->socket.fd >= 0 && (events & (EPOLLIN | EPOLLERR | EPOLLHUP)) != 0) read_socket(endpoint, now_ns);
}

/* --- choosing an endpoint --- */

void endpoint_redirect(struct endpoint *endpoint, struct slice leader)
{
    struct lockstep_client *client = endpoint->client;
    uint32_t self = (uint32_t)(endpoint - client->endpoints);
    char address[LOCKSTEP_ENDPOINT_BYTES_MAX];

    if (leader.size > 0 && leader.size < sizeof address) {
        memcpy(address, leader.data, leader.size);
        address[leader.size] = 0;
        struct endpoint *to = NULL;
        /* The address comes from a server: if it is not valid, ignore it. */
        if (endpoint_add(client, address, false, &to, NULL, 0) == 0 && to != endpoint) {
            client->leader_hint = to;
            client->current = (uint32_t)(to - client->endpoints);
            endpoint_presume_leader(to);
            return;
        }
    }

    /* Many calls can fail at the same endpoint. Only the first failure advances to the next endpoint. */
    if (client->current == self) client->current = (self + 1) % client->endpoint_count;
}

void endpoint_expect_answer(struct endpoint *endpoint, uint64_t now_ns)
{
    /* An idle connection is not suspect: silence counts from the first outstanding request. */
    if (endpoint->owed++ == 0) endpoint->heard_ns = endpoint->answered_ns = now_ns;
}

void endpoint_count_answers(struct endpoint *endpoint, uint32_t count)
{
    lk_assert(endpoint->owed >= count);
    endpoint->owed -= count;
}

uint64_t endpoint_alive_ns(const struct endpoint *endpoint)
{
    /* The response to a failed ping also updates heard_ns, so in that case only real answers count. */
    uint64_t heard_ns = ping_has_failed(endpoint) ? endpoint->answered_ns : endpoint->heard_ns;
    return MAX(heard_ns, endpoint->ping.trusted_ns);
}

bool endpoint_is_quiet(const struct endpoint *endpoint, uint64_t now_ns, uint32_t quiet_ms)
{
    return endpoint->owed > 0 && now_ns > endpoint_alive_ns(endpoint) + quiet_ms * CLIENT_MS_NS;
}

/* Endpoints are tried in order from the current one. A dial has a head start of CLIENT_DIAL_NEXT_MS over later
 * endpoints, and a quiet connection is the last resort. */
struct endpoint *endpoint_choose(struct lockstep_client *client, uint64_t now_ns)
{
    struct endpoint *quiet = NULL;
    bool dialling = false;                  /* an endpoint is being dialled, and CLIENT_DIAL_NEXT_MS have not passed */
    uint64_t again_ns = UINT64_MAX;         /* when the choice may change without a socket event */
    const uint32_t first = client->current; /* endpoint_dial() may change client->current */

    for (uint32_t i = 0; i < client->endpoint_count; i++) {
        uint32_t at = (first + i) % client->endpoint_count;
        struct endpoint *endpoint = &client->endpoints[at];
        if (endpoint->state == ENDPOINT_IDLE && !dialling && now_ns >= endpoint->retry_ns)
            endpoint_dial(endpoint, now_ns);

        uint64_t head_start_end_ns = endpoint->dialled_ns + CLIENT_DIAL_NEXT_MS * CLIENT_MS_NS;
        switch (endpoint->state) {
        case ENDPOINT_READY:
            /* Read first: the server may have closed an idle connection or sent GOAWAY, and a command sent
             * now would be lost. */
            if (endpoint->owed == 0) read_socket(endpoint, now_ns);
            if (endpoint->state == ENDPOINT_IDLE) again_ns = now_ns; /* the next choice dials again */
            if (endpoint->state != ENDPOINT_READY || endpoint->draining) break;
            if (endpoint_is_quiet(endpoint, now_ns, client->quiet_ms)) {
                if (quiet == NULL) quiet = endpoint;
                break;
            }

            /* A better endpoint comes earlier in the order and will soon be ready: wait for it. */
            if (dialling) break;
            client->current = at;
            client->choose_again_ns = UINT64_MAX;
            return endpoint;
        case ENDPOINT_IDLE:
            if (endpoint->retry_ns > now_ns && endpoint->retry_ns < again_ns) again_ns = endpoint->retry_ns;
            break;
        case ENDPOINT_RESOLVING:
        case ENDPOINT_DIALLING:
        case ENDPOINT_GREETING:
            if (now_ns >= head_start_end_ns) break;
            dialling = true;
            if (head_start_end_ns < again_ns) again_ns = head_start_end_ns;
            break;
        }
    }

    client->choose_again_ns = again_ns;
    return dialling ? NULL : quiet;
}

static bool is_dialling(const struct endpoint *endpoint)
{
    return endpoint->state != ENDPOINT_IDLE && endpoint->state != ENDPOINT_READY;
}

bool endpoint_any_connected_or_dialling(const struct lockstep_client *client)
{
    for (uint32_t i = 0; i < client->endpoint_count; i++) {
        const struct endpoint *endpoint = &client->endpoints[i];
        if (is_dialling(endpoint)) return true;
        if (endpoint->state == ENDPOINT_READY && !endpoint->draining) return true;
    }
    return false;
}

bool endpoint_any_in_wrong_cluster(const struct lockstep_client *client)
{
    for (uint32_t i = 0; i < client->endpoint_count; i++)
        if (client->endpoints[i].has_wrong_cluster) return true;
    return false;
}

uint64_t endpoint_all_failed_ns(const struct lockstep_client *client)
{
    uint64_t oldest_ns = UINT64_MAX;
    for (uint32_t i = 0; i < client->endpoint_count; i++) {
        const struct endpoint *endpoint = &client->endpoints[i];
        if (endpoint->listed && endpoint->failed_ns < oldest_ns) oldest_ns = endpoint->failed_ns;
    }
    return oldest_ns;
}

int endpoint_all_failed_error(const struct lockstep_client *client)
{
    for (uint32_t i = 0; i < client->endpoint_count; i++)
        if (client->endpoints[i].listed && client->endpoints[i].handshake_failed) return LOCKSTEP_EHANDSHAKE;
    return LOCKSTEP_EUNREACHABLE;
}

/* The timeout of a dial. An overloaded node queues new connections, and each new dial starts at the end of that
 * queue, so the handshake timeout doubles whenever it expires. */
static uint64_t endpoint_dial_ns(const struct endpoint *endpoint)
{
    uint32_t doublings = endpoint->state == ENDPOINT_GREETING ? endpoint->late_greetings : 0;
    uint64_t dial_ms = (uint64_t)endpoint->client->dial_ms << MIN(doublings, DOUBLINGS_MAX);
    return MIN(dial_ms, CLIENT_DIAL_MS_MAX) * CLIENT_MS_NS;
}

/* Return the length of the next step of a dial's timeout. Each iteration counts at most one step, so a process that
 * was suspended for a minute does not time out a dial that has succeeded in the meantime. */
static uint64_t endpoint_dial_step_ns(const struct endpoint *endpoint)
{
    return MIN(endpoint_dial_ns(endpoint) - endpoint->waited_ns, CLIENT_DIAL_NEXT_MS * CLIENT_MS_NS);
}

void endpoint_step(struct endpoint *endpoint, uint64_t now_ns)
{
    if (is_dialling(endpoint) && now_ns >= endpoint->looked_ns + endpoint_dial_step_ns(endpoint)) {
        endpoint->waited_ns += endpoint_dial_step_ns(endpoint);
        endpoint->looked_ns = now_ns;
    }

    if (is_dialling(endpoint) && endpoint->waited_ns >= endpoint_dial_ns(endpoint)) {
        if (endpoint->state == ENDPOINT_GREETING) {
            endpoint->late_greetings++;
            endpoint_fail(endpoint, "protocol",
                          "connected, but no greeting in time: the node hangs, or this is no lockstep server", now_ns);
        } else {
            endpoint_fail(endpoint, endpoint->state == ENDPOINT_RESOLVING ? "resolve" : "connect", "no answer in time",
                          now_ns);
        }
    }

    /* The answer to a ping may have arrived while the application did not poll. */
    if (endpoint->ping.is_running && endpoint_is_quiet(endpoint, now_ns, endpoint->client->quiet_ms))
        read_socket(endpoint, now_ns);
    if (now_ns >= ping_due_ns(endpoint)) ping_send(endpoint, now_ns);

    if (endpoint->codec != NULL && grpc_client_finished(endpoint->codec)) endpoint_give_up(endpoint, now_ns);

    if (endpoint_has_left_wrong_cluster(endpoint)) {
        endpoint->retry_ns = now_ns + CLIENT_WRONG_CLUSTER_MS * CLIENT_MS_NS;
        endpoint_close(endpoint);
    }
}

uint64_t endpoint_deadline_ns(const struct endpoint *endpoint)
{
    if (is_dialling(endpoint)) return endpoint->looked_ns + endpoint_dial_step_ns(endpoint);
    if (endpoint->codec != NULL && grpc_client_finished(endpoint->codec)) return 0;
    if (endpoint_has_left_wrong_cluster(endpoint)) return 0;
    /* Bytes were queued since the last iteration. */
    if (endpoint->codec != NULL && !endpoint->watched_for_writing && grpc_client_wants_write(endpoint->codec)) return 0;
    return ping_due_ns(endpoint);
}

void client_endpoint_learn(struct lockstep_client *client, const char *address)
{
    (void)endpoint_learn(client, address, 0);
}

uint32_t client_endpoint_leave(struct lockstep_client *client)
{
    client_endpoint_select_after(client, client->current);
    return client->endpoint_count;
}

uint32_t client_endpoint_current(const struct lockstep_client *client)
{
    return client->current;
}

void client_endpoint_select_after(struct lockstep_client *client, uint32_t number)
{
    client->current = (number + 1) % client->endpoint_count;
}

/* --- the presumed leader --- */

/* Return the time since which the presumed leader has owed an answer or a greeting without sending anything. Returns
 * UINT64_MAX if it owes nothing. */
uint64_t endpoint_leader_silent_ns(const struct lockstep_client *client)
{
    const struct endpoint *leader = client->search.presumed;
    if (leader == NULL || leader->state == ENDPOINT_IDLE) return UINT64_MAX;
    if (leader->state != ENDPOINT_READY) return leader->dialled_ns;
    if (leader->owed == 0) return UINT64_MAX;

    /* Pings do not end the silence: a leader that has been replaced may still answer them. */
    return leader->ping.sent_ns > leader->answered_ns ? leader->answered_ns : leader->heard_ns;
}

uint64_t endpoint_leader_doubted_ns(const struct lockstep_client *client)
{
    uint64_t since_ns = endpoint_leader_silent_ns(client);
    return since_ns == UINT64_MAX ? UINT64_MAX : since_ns + CLIENT_SEARCH_MS * CLIENT_MS_NS;
}

void endpoint_presume_leader(struct endpoint *leader)
{
    struct lockstep_client *client = leader->client;
    if (client->search.presumed != leader && client_now_ns() < endpoint_leader_doubted_ns(client))
        client->search.presumed = leader;
}

uint64_t client_now_ns(void)
{
    return clock_read_ns(CLOCK_MONOTONIC);
}

bool client_has_memory(const struct lockstep_client *client)
{
    /* New requests may fill only a third of the pool. The rest is needed to send the accepted requests and to
     * receive their answers, without which no memory would ever be released. */
    return client->requests.bytes < client->options.memory_bytes_max / 3;
}

/* List the causes that concern the operation, or all causes if it is NULL. */
static const char *endpoint_list_causes(struct lockstep_client *client, const struct operation *operation)
{
    const char *previous = "";
    client->trouble[0] = 0;

    /* The root also reports the endpoints of its shards. */
    for (const struct lockstep_client *c = client; c != NULL; c = client->root == NULL ? c->next_shard : NULL)
        for (uint32_t i = 0; i < c->endpoint_count; i++) {
            const struct endpoint *e = &c->endpoints[i];
            const char *failure = operation != NULL && operation->at == e ? operation->failure : "";
            if (failure[0] != 0) {
                text_append(client->trouble, sizeof client->trouble, "%s%s: %s", previous[0] != 0 ? "; " : "",
                            e->address, failure);
                previous = failure;
            }

            const bool is_relevant =
                operation == NULL || e->cause_owner == CAUSE_OF_NODE || e->cause_owner == operation->id;
            if (!is_relevant || e->cause[0] == 0 || strcmp(e->cause, failure) == 0) continue;

            bool repeats = e->handshake_failed && strcmp(e->cause, previous) == 0; /* these sentences are long */
            text_append(client->trouble, sizeof client->trouble, "%s%s: %s", previous[0] != 0 ? "; " : "", e->address,
                        repeats ? "the same" : e->cause);
            previous = e->cause;
        }
    return client->trouble;
}

const char *lockstep_client_trouble(struct lockstep_client *client)
{
    return endpoint_list_causes(client, NULL);
}

const char *endpoint_causes_of(const struct operation *operation)
{
    return endpoint_list_causes(operation->client, operation);
}

int endpoint_start_call(struct endpoint *endpoint, const char *path, uint64_t timeout_ns, const struct grpc_pair *pairs,
                        size_t pair_count, void *owner, struct grpc_client_call **ret)
{
    const char *cluster_id = endpoint->client->cluster_id;
    struct grpc_pair all[GRPC_PAIRS_MAX];
    for (size_t i = 0; i < pair_count; i++) all[i] = pairs[i];

    /* Name the expected cluster. If another shard's or cluster's node has this address, it rejects the call instead of
     * serving it. */
    if (cluster_id[0] != 0)
        all[pair_count++] = (struct grpc_pair){slice_of("lockstep-cluster-id"), slice_of(cluster_id)};
    else if (endpoint->referrer[0] != 0)
        all[pair_count++] = (struct grpc_pair){slice_of("lockstep-referrer"), slice_of(endpoint->referrer)};
    return grpc_client_start(endpoint->codec, path, timeout_ns, all, pair_count, owner, ret);
}

int endpoint_start_unary(struct endpoint *endpoint, const char *path, uint64_t timeout_ns,
                         const struct grpc_pair *pairs, size_t pair_count, struct slice request, void *owner,
                         struct grpc_client_call **ret)
{
    struct grpc_client_call *call;
    int rc = endpoint_start_call(endpoint, path, timeout_ns, pairs, pair_count, owner, &call);
    if (rc != 0) return rc;

    rc = grpc_client_message(call, (const uint8_t *)request.data, request.size);
    if (rc != 0) {
        grpc_client_cancel(call);
        return rc;
    }

    grpc_client_half_close(call);
    *ret = call;
    return 0;
}
