/* SPDX-License-Identifier: Apache-2.0 */
/* client.c - opens and closes a client, and does the work of lockstep_client_poll().
 * Thread: the owner's. Owns: the epoll set, the memory pool, endpoints, operations, streams.
 * 1  All work happens in lockstep_client_poll() and lockstep_client_close(). A call that starts an operation only
 *    queues it, so a callback never runs inside that call.
 * 2  lockstep_client_fd() is the epoll set itself, which is readable when any socket needs attention. Other work (a new
 *    operation, bytes to send) makes lockstep_client_timeout_ms() return 0. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/text.h"
#include "clients/c/internal.h"

uint64_t client_now_ns(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (uint64_t)t.tv_sec * 1000000000u + (uint64_t)t.tv_nsec;
}

bool client_has_memory(const struct lockstep_client *client)
{
    return client->requests.bytes < client->options.memory_bytes_max / 3;
}

/* Add the endpoints of a list "HOST:PORT,HOST:PORT". Spaces around an address are allowed. */
static int add_listed(struct lockstep_client *client, const char *endpoints, char *why, size_t why_capacity)
{
    const char *at = endpoints;
    for (;;) {
        size_t bytes = strcspn(at, ",");
        const char *next = at[bytes] == ',' ? at + bytes + 1 : NULL;
        while (bytes > 0 && at[0] == ' ') at++, bytes--;
        while (bytes > 0 && at[bytes - 1] == ' ') bytes--;
        char address[LOCKSTEP_ENDPOINT_BYTES_MAX];
        if (bytes >= sizeof address) {
            snprintf(why, why_capacity, "endpoint '%.40s...': longer than %d bytes", at,
                     LOCKSTEP_ENDPOINT_BYTES_MAX - 1);
            return LOCKSTEP_EINVAL;
        }
        memcpy(address, at, bytes);
        address[bytes] = 0;
        struct endpoint *endpoint;
        int rc = endpoint_add(client, address, true, &endpoint, why, why_capacity);
        if (rc != 0) return rc;
        if (next == NULL) return 0;
        at = next;
    }
}

static void say_no_memory(size_t bytes, char *why, size_t why_capacity)
{
    snprintf(why, why_capacity, "no memory for the %zu KiB of a client; free some, or raise the limit (ulimit -v)",
             bytes / 1024);
}

static int client_identify(struct lockstep_client *client, char *why, size_t why_capacity)
{
    struct lockstep_client_options *o = &client->options;
    int rc = client_identity_open(&client->identity, (struct tls_files){o->ca, o->certificate, o->key, o->crl, false},
                                  o->node_uris);
    o->ca = o->certificate = o->key = o->crl = o->node_uris = NULL; /* the strings belong to the caller */
    if (rc == 0) rc = client_identity_read(&client->identity);
    if (rc != 0)
        snprintf(why, why_capacity, "%s", rc == LOCKSTEP_ENOMEM ? lockstep_error_text(rc) : client->identity.why);
    return rc;
}

/* root  NULL = the new client is a root */
static int client_open_one(struct lockstep_client *root, const struct lockstep_client_options *options,
                           struct lockstep_client **ret, char *why, size_t why_capacity)
{
    struct lockstep_client *client = calloc(1, sizeof *client);
    if (client == NULL) {
        say_no_memory(sizeof *client, why, why_capacity);
        return LOCKSTEP_ENOMEM;
    }
    struct lockstep_client_options *o = &client->options;
    if (options != NULL) memcpy(o, options, options->size < sizeof *o ? options->size : sizeof *o);
    if (o->deadline_ms == 0) o->deadline_ms = LOCKSTEP_DEADLINE_MS_DEFAULT;
    if (o->operations_max == 0) o->operations_max = 65536;
    if (o->memory_bytes_max == 0) o->memory_bytes_max = (size_t)256 << 20;
    if (o->endpoints == NULL) o->endpoints = getenv("LOCKSTEP_ENDPOINTS");
    if (o->endpoints == NULL || o->endpoints[0] == 0) o->endpoints = "127.0.0.1:7401";

    pool_open(&client->pool, o->memory_bytes_max);
    client->requests = (struct pool_budget){.pool = &client->pool, .bytes_max = o->memory_bytes_max};
    client->root = root;
    client->epoll_fd = -1;
    client->dial_ms = o->deadline_ms / 12; /* C4 */
    if (client->dial_ms < CLIENT_DIAL_MS) client->dial_ms = CLIENT_DIAL_MS;
    if (client->dial_ms > CLIENT_DIAL_MS_MAX) client->dial_ms = CLIENT_DIAL_MS_MAX;
    client->quiet_ms = CLIENT_QUIET_MS;
    session_init(&client->session, client, NULL);
    int rc = add_listed(client, o->endpoints, why, why_capacity);
    o->endpoints = NULL; /* the string belongs to the caller; its content has been copied */
    if (rc == 0) rc = client_identify(client, why, why_capacity);
    if (rc != 0) goto fail;
    rc = LOCKSTEP_ENOMEM;
    client->in = malloc(CLIENT_IO_BYTES);
    if (client->in == NULL || !arena_open(&client->unpacked, CLIENT_UNPACK_BYTES)) {
        say_no_memory(CLIENT_IO_BYTES + CLIENT_UNPACK_BYTES, why, why_capacity);
        goto fail;
    }
    client->epoll_fd = root != NULL ? root->epoll_fd : epoll_create1(EPOLL_CLOEXEC);
    if (client->epoll_fd < 0) {
        snprintf(why, why_capacity,
                 "epoll_create1: %s; close what is not needed, or raise the limit of open files (ulimit -n)",
                 strerror(errno));
        goto fail;
    }
    *ret = client;
    return 0;
fail:
    client_close_one(client);
    return rc;
}

int lockstep_client_open(const struct lockstep_client_options *options, struct lockstep_client **ret, char *why,
                         size_t why_capacity)
{
    char unused[CLIENT_WHY_BYTES_MAX];
    return client_open_one(NULL, options, ret, why != NULL ? why : unused, why != NULL ? why_capacity : sizeof unused);
}

int client_open_for_shard(struct lockstep_client *root, const char *endpoints, struct lockstep_client **ret)
{
    char why[CLIENT_WHY_BYTES_MAX];
    const struct client_identity *identity = &root->identity;
    struct lockstep_client_options options = root->options;
    options.size = sizeof options;
    options.endpoints = endpoints;
    options.ca = identity->ca;
    options.certificate = identity->certificate;
    options.key = identity->key;
    options.crl = identity->crl;
    options.node_uris = identity->node_uris;
    return client_open_one(root, &options, ret, why, sizeof why);
}

void client_learn_endpoints(struct lockstep_client *client, const char *endpoints)
{
    char why[CLIENT_WHY_BYTES_MAX];
    if (endpoints[0] != 0) (void)add_listed(client, endpoints, why, sizeof why);
}

void lockstep_client_close(struct lockstep_client *client)
{
    if (client == NULL) return;
    lk_assert(!client->polling && client->root == NULL);
    client->polling = true; /* a callback that runs now cannot poll, nor start an operation */
    client_close_one(client);
}

void client_close_one(struct lockstep_client *client)
{
    client->closing = true;
    while (client->streams != NULL) lockstep_stream_close(client->streams);
    while (client->watches != NULL) lockstep_watch_close(client->watches);
    if (client->root == NULL) shards_close(client);
    session_close(&client->session);
    operation_close_all(client);
    for (uint32_t i = 0; i < client->endpoint_count; i++) endpoint_write(&client->endpoints[i]);
    for (uint32_t i = 0; i < client->endpoint_count; i++) {
        endpoint_close(&client->endpoints[i]);
        lookup_drop(client->endpoints[i].lookup);
    }
    lk_assert(client->running == 0);
    operation_free_all(client);
    pool_close(&client->pool);
    if (client->epoll_fd >= 0 && client->root == NULL) close(client->epoll_fd);
    free(client->routes);
    client_identity_close(&client->identity);
    arena_close(&client->unpacked);
    free(client->kept.reply);
    free(client->in);
    free(client);
}

static void client_iterate_one(struct lockstep_client *client, uint64_t now_ns)
{
    for (uint32_t i = 0; i < client->endpoint_count; i++) endpoint_step(&client->endpoints[i], now_ns);
    search_step(client, now_ns);
    /* A callback of stream_step() may close any stream except s. */
    for (struct lockstep_stream *s = client->streams; s != NULL; s = s->next) stream_step(s, now_ns);
    watches_step(client, now_ns);
    operation_step(client, now_ns);
    operation_place(client, now_ns);
    for (uint32_t i = 0; i < client->endpoint_count; i++) endpoint_write(&client->endpoints[i]);
}

/* Returns whether a callback has run since the previous call. */
static bool client_iterate(struct lockstep_client *root)
{
    uint64_t now_ns = client_now_ns();
    bool told = false;
    if (root->routes != NULL) shards_step(root, now_ns);
    for (struct lockstep_client *client = root; client != NULL; client = client->next_shard) {
        client_iterate_one(client, client == root ? now_ns : client_now_ns());
        told |= client->told;
        client->told = false;
    }
    /* The commands of a stream end at other clients. */
    for (struct lockstep_stream *s = root->routes != NULL ? root->streams : NULL; s != NULL; s = s->next)
        if (s->routed != NULL) routed_step(s->routed);
    return told || root->told;
}

/* When the next iteration is due if no socket event arrives. */
static uint64_t deadline_ns(const struct lockstep_client *client)
{
    if (client->fresh) return 0;
    uint64_t deadline = watches_deadline_ns(client);
    if (search_deadline_ns(client) < deadline) deadline = search_deadline_ns(client);
    if (client->heap_count > 0 && client->heap[0]->due_ns < deadline) deadline = client->heap[0]->due_ns;
    if (client->waiting.first != NULL && client->choose_again_ns < deadline) deadline = client->choose_again_ns;
    for (uint32_t i = 0; i < client->endpoint_count; i++) {
        uint64_t due_ns = endpoint_deadline_ns(&client->endpoints[i]);
        if (due_ns < deadline) deadline = due_ns;
    }
    uint64_t session_due_ns = session_deadline_ns(&client->session, client->unnumbered.first != NULL);
    if (session_due_ns < deadline) deadline = session_due_ns;
    for (const struct lockstep_stream *s = client->streams; s != NULL; s = s->next) {
        uint64_t due_ns = stream_deadline_ns(s);
        if (due_ns < deadline) deadline = due_ns;
    }
    return deadline;
}

int lockstep_client_timeout_ms(const struct lockstep_client *client)
{
    if (client->root != NULL) client = client->root;
    uint64_t deadline = client->routes != NULL ? shards_deadline_ns(client) : UINT64_MAX;
    for (; client != NULL; client = client->next_shard) {
        uint64_t due_ns = deadline_ns(client);
        if (due_ns < deadline) deadline = due_ns;
    }
    if (deadline == UINT64_MAX) return -1;
    if (deadline == 0) return 0;
    uint64_t now_ns = client_now_ns();
    if (deadline <= now_ns) return 0;
    uint64_t ms = (deadline - now_ns + CLIENT_MS_NS - 1) / CLIENT_MS_NS;
    return ms > 60000 ? 60000 : (int)ms;
}

int lockstep_client_poll(struct lockstep_client *client, int timeout_ms)
{
    enum { EVENTS = 32 };
    client = client_root(client);
    lk_assert(!client->polling);
    client->polling = true;
    client->told = false;
    bool told = client_iterate(client);
    int wait_ms = lockstep_client_timeout_ms(client);
    if (told)
        wait_ms = 0; /* do not wait: this event may be all that the application was waiting for */
    else if (wait_ms < 0 || (timeout_ms >= 0 && timeout_ms < wait_ms))
        wait_ms = timeout_ms;
    struct epoll_event events[EVENTS];
    int count = epoll_wait(client->epoll_fd, events, EVENTS, wait_ms);
    if (count < 0 && errno != EINTR) {
        client->polling = false;
        return LOCKSTEP_EIO;
    }
    for (int i = 0; i < count; i++) endpoint_ready(events[i].data.ptr, events[i].events);
    (void)client_iterate(client);
    client->polling = false;
    return 0;
}

int lockstep_client_fd(const struct lockstep_client *client)
{
    return client->epoll_fd;
}

uint32_t lockstep_client_running(const struct lockstep_client *client)
{
    uint32_t running = client->running - client->internal;
    for (const struct lockstep_client *shard = client->root == NULL ? client->next_shard : NULL; shard != NULL;
         shard = shard->next_shard)
        running += shard->running - shard->internal;
    return running;
}

const char *lockstep_client_trouble(struct lockstep_client *client)
{
    const char *previous = "";
    client->trouble[0] = 0;
    for (const struct lockstep_client *c = client; c != NULL; c = client->root == NULL ? c->next_shard : NULL)
        for (uint32_t i = 0; i < c->endpoint_count; i++) {
            const struct endpoint *e = &c->endpoints[i];
            if (e->cause[0] == 0) continue;
            bool repeats = e->handshake_failed && strcmp(e->cause, previous) == 0; /* these sentences are long */
            text_append(client->trouble, sizeof client->trouble, "%s%s: %s", previous[0] != 0 ? "; " : "", e->address,
                        repeats ? "the same" : e->cause);
            previous = e->cause;
        }
    return client->trouble;
}
