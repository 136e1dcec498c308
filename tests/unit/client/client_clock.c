/* SPDX-License-Identifier: Apache-2.0 */
/* client_clock.c - see client_clock.h. */
#include "tests/unit/client/client_clock.h"

#include <poll.h>
#include <sys/epoll.h>

#include "clients/c/internal.h"

static struct lockstep_client *polled; /* the client whose lockstep_client_poll() runs */
static bool (*silence)(const struct lockstep_client *client);

void client_clock_silence(bool (*is_silent)(const struct lockstep_client *client))
{
    silence = is_silent;
}

static bool waits_for_a_server(const struct lockstep_client *client)
{
    for (const struct endpoint *e = client->endpoints; e < client->endpoints + client->endpoint_count; e++)
        if (e->state == ENDPOINT_DIALLING || e->state == ENDPOINT_GREETING || e->owed + e->awaiting > 0) return true;
    return client->next_shard != NULL && waits_for_a_server(client->next_shard);
}

void client_clock_wait(struct lockstep_client *client, int timeout_ms)
{
    struct pollfd events = {.fd = lockstep_client_fd(client), .events = POLLIN};
    if (timeout_ms <= 0 || (waits_for_a_server(client) && (silence == NULL || !silence(client))))
        (void)poll(&events, 1, silence != NULL && timeout_ms != 0 ? 1 : timeout_ms);
    else if (poll(&events, 1, 1) == 0)
        clock_advance_ms((uint64_t)timeout_ms);
}

__typeof__(lockstep_client_poll) __real_lockstep_client_poll, __wrap_lockstep_client_poll;
__typeof__(epoll_wait) __real_epoll_wait, __wrap_epoll_wait;

int __wrap_lockstep_client_poll(struct lockstep_client *client, int timeout_ms)
{
    polled = client;
    int rc = __real_lockstep_client_poll(client, timeout_ms);
    polled = NULL;
    return rc;
}

int __wrap_epoll_wait(int fd, struct epoll_event *events, int capacity, int timeout_ms)
{
    if (polled != NULL) client_clock_wait(polled, timeout_ms);
    bool is_tail = polled == NULL;
    int count = __real_epoll_wait(fd, events, capacity, is_tail && timeout_ms < 0 ? -1 : 0);
    if (is_tail && count == 0) clock_advance_ms((uint64_t)timeout_ms);
    return count;
}
