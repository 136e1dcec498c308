/* SPDX-License-Identifier: Apache-2.0 */
/* client.c - the event loop of the client library: lockstep_client_poll() and lockstep_client_close().
 *
 * The library runs on the application's thread. A call such as lockstep_propose() only queues an operation, so a
 * callback never runs inside the call that started its operation. Each poll then runs one iteration over all
 * modules, waits for the sockets, and runs a second iteration.
 *
 * An application with its own event loop needs two things. lockstep_client_fd() is the epoll set itself, which is
 * readable when any socket needs attention. lockstep_client_timeout_ms() covers the timers, and returns 0 if work is
 * ready, such as a new operation or bytes to send.
 *
 * The application's client is the *root*. In a sharded cluster, the root has one further client per shard, which is
 * polled and closed with the root (see shards.c). Thread: the owner's. */
#include <errno.h>
#include <sys/epoll.h>

#include "base/assert.h"
#include "clients/c/internal.h"

enum { POLL_TIMEOUT_MS_MAX = 60000 };

/* Fail the client's remaining work, and free the client. For a root, this also closes the clients of its shards. */
static void client_close_one(struct lockstep_client *client)
{
    client->closing = true;
    while (!LIST_EMPTY(&client->streams)) lockstep_stream_close(LIST_FIRST(&client->streams));
    while (client->watches != NULL) lockstep_watch_close(client->watches);

    /* Mark every shard first, so that a callback cannot start an operation on a shard that is closed later. */
    for (struct lockstep_client *shard = client->next_shard; client->root == NULL && shard != NULL;
         shard = shard->next_shard)
        shard->closing = true;
    while (client->root == NULL && client->next_shard != NULL) {
        struct lockstep_client *shard = client->next_shard;
        client->next_shard = shard->next_shard;
        client->routes->clients[shard->shard] = NULL;
        client_close_one(shard);
    }

    session_close(&client->session);
    operation_close_all(client);

    /* One non-blocking attempt to send CloseSession. If that fails, the session expires on its own. */
    for (uint32_t i = 0; i < client->endpoint_count; i++) endpoint_write(&client->endpoints[i]);
    client_free(client);
}

void lockstep_client_close(struct lockstep_client *client)
{
    if (client == NULL) return;

    lk_assert(!client->polling && client->root == NULL);
    client->polling = true; /* a callback that runs now cannot poll, nor start an operation */
    client_close_one(client);
}

/* Run the timers of one client, and send its queued requests. Streams, watches and sessions start operations of
 * their own, so they run before operation_place(). */
static void client_iterate_one(struct lockstep_client *client, uint64_t now_ns)
{
    for (uint32_t i = 0; i < client->endpoint_count; i++) endpoint_step(&client->endpoints[i], now_ns);
    search_step(client, now_ns);
    client_members_step(client, now_ns);

    /* A callback of stream_step() may close any stream except s. */
    for (struct lockstep_stream *s = LIST_FIRST(&client->streams); s != NULL; s = LIST_NEXT(s, link))
        stream_step(s, now_ns);

    watches_step(client, now_ns);
    operation_step(client, now_ns);
    operation_place(client, now_ns);

    /* Write last, so that the requests of this iteration share system calls. */
    for (uint32_t i = 0; i < client->endpoint_count; i++) endpoint_write(&client->endpoints[i]);
}

/* Run one iteration for the root and for each shard. Returns whether a callback has run since the previous call. */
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

    /* The commands of a routed stream complete on the shards' clients, which have only just run. */
    for (struct lockstep_stream *s = LIST_FIRST(&root->streams); s != NULL && root->routes != NULL;
         s = LIST_NEXT(s, link))
        if (s->routed != NULL) routed_step(s->routed);
    return told || root->told;
}

/* When the next iteration is due if no socket event arrives. */
static uint64_t client_next_due_ns(const struct lockstep_client *client)
{
    if (client->fresh) return 0;

    uint64_t deadline = watches_deadline_ns(client);
    uint64_t search_due_ns = search_deadline_ns(client);
    uint64_t session_due_ns = session_deadline_ns(&client->session, !TAILQ_EMPTY(&client->unnumbered));
    deadline = MIN(deadline, search_due_ns);
    deadline = MIN(deadline, session_due_ns);

    if (client->heap_count > 0) deadline = MIN(deadline, client->heap[0]->due_ns);
    if (client->heap_count > 0 && client->give_up_check_ns != 0) deadline = MIN(deadline, client->give_up_check_ns);
    if (!TAILQ_EMPTY(&client->waiting)) deadline = MIN(deadline, client->choose_again_ns);

    for (uint32_t i = 0; i < client->endpoint_count; i++) {
        uint64_t due_ns = endpoint_deadline_ns(&client->endpoints[i]);
        deadline = MIN(deadline, due_ns);
    }
    for (const struct lockstep_stream *s = LIST_FIRST(&client->streams); s != NULL; s = LIST_NEXT(s, link)) {
        uint64_t due_ns = stream_deadline_ns(s);
        deadline = MIN(deadline, due_ns);
    }
    return deadline;
}

int lockstep_client_timeout_ms(const struct lockstep_client *client)
{
    if (client->root != NULL) client = client->root;
    uint64_t deadline = client->routes != NULL ? shards_deadline_ns(client) : UINT64_MAX;
    for (; client != NULL; client = client->next_shard) {
        uint64_t due_ns = client_next_due_ns(client);
        if (due_ns < deadline) deadline = due_ns;
    }

    if (deadline == UINT64_MAX) return -1;
    if (deadline == 0) return 0;
    uint64_t now_ns = client_now_ns();
    if (deadline <= now_ns) return 0;

    /* Round up: waking before the deadline would make the caller spin. */
    uint64_t ms = (deadline - now_ns + CLIENT_MS_NS - 1) / CLIENT_MS_NS;
    return (int)MIN(ms, POLL_TIMEOUT_MS_MAX);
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

    /* Iterate again, so that requests that the callbacks have started are sent before this function returns. */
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
    if (client->root != NULL) return running;

    for (const struct lockstep_client *shard = client->next_shard; shard != NULL; shard = shard->next_shard)
        running += shard->running - shard->internal;
    return running;
}
