/* SPDX-License-Identifier: Apache-2.0 */
/* generator.c - keeps a cluster under a steady load of commands, and reports the latency of each.
 *
 * Each connection has its own client and a fixed pool of requests, which bounds the commands in flight. Without a
 * target rate, a request is sent again as soon as it is answered. With a rate, each request has a due time, and its
 * latency counts from that time even if it could only be sent later.
 *
 * One epoll set holds the descriptors of all clients. The callback for an answer starts the next send, so each poll
 * of a client needs only one system call to receive and one to send. */
#include "cli/local/generator.h"

#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <unistd.h>

#include "base/assert.h"
#include "cli/common/cli.h"
#include "cli/local/local_cluster.h"

enum { GENERATOR_EVENTS_MAX = 64, GENERATOR_MS_NS = 1000000 };

/* A unary call, or a message of a stream. */
struct request {
    struct connection *connection;
    struct request *next_idle;
    uint64_t number; /* of the first command */
    uint64_t due_ns;
};

struct connection {
    struct generator *generator;
    uint32_t number;
    uint64_t sent; /* commands */
    struct lockstep_client *client;
    struct lockstep_stream *stream; /* NULL = unary calls */
    struct request *requests, *idle;
    char *commands; /* space for a batch; each request overwrites the previous one */
    struct lockstep_proposal *proposals;
};

struct generator {
    struct generator_options options;
    struct generator_state state;
    bool is_sending;
    uint64_t began_ns;
    int epoll_fd;
    struct connection connections[];
};

static void generator_note_error(void *context, int error, const char *text)
{
    struct generator_state *state = &((struct connection *)context)->generator->state;
    state->error = error;
    snprintf(state->trouble, sizeof state->trouble, "%s", text);
}

/* When the connection's next request is due. The connections take turns. UINT64_MAX = it cannot be sent now. */
static uint64_t generator_due_ns(const struct connection *connection, uint64_t now_ns)
{
    const struct generator *generator = connection->generator;
    const struct generator_options *o = &generator->options;
    if (!generator->is_sending || connection->idle == NULL) return UINT64_MAX;
    if (connection->stream != NULL && lockstep_stream_capacity(connection->stream) == 0) return UINT64_MAX;
    if (o->rate == 0) return now_ns;

    /* The schedule is fixed from the start and ignores slow replies, which avoids coordinated omission. */
    uint64_t earlier = connection->sent * o->connections + (uint64_t)connection->number * o->batch;
    return generator->began_ns + (uint64_t)((double)earlier * 1e9 / (double)o->rate);
}

static void generator_call_ended(void *context, const struct lockstep_result *result);

/* Send every request that is due. */
static void generator_send(struct connection *connection, uint64_t now_ns)
{
    const struct generator_options *o = &connection->generator->options;
    for (;;) {
        uint64_t due_ns = generator_due_ns(connection, now_ns);
        if (due_ns > now_ns) return;

        struct request *request = connection->idle;
        request->number = connection->sent;
        request->due_ns = due_ns;
        for (uint32_t i = 0; i < o->batch; i++) {
            char *to = connection->commands + (size_t)i * o->bytes;
            connection->proposals[i].kind = o->kind;
            connection->proposals[i].command = to;
            connection->proposals[i].command_bytes = o->write(o->context, connection->number, request->number + i, to);
        }

        uint64_t tag = (uint64_t)(request - connection->requests);
        int rc = o->stream ? lockstep_stream_send(connection->stream, connection->proposals, o->batch, tag)
                           : lockstep_propose(connection->client, connection->proposals, generator_call_ended, request);
        if (rc != 0) return;

        connection->idle = request->next_idle;
        connection->sent += o->batch;
        connection->generator->state.in_flight += o->batch;
    }
}

/* Report the results of a request, return the request to the pool, and send whatever is due. */
static void generator_request_ended(struct request *request, const struct lockstep_result *results, uint32_t count)
{
    struct connection *connection = request->connection;
    const struct generator_options *o = &connection->generator->options;
    uint64_t now_ns = cli_now_ns();
    lk_assert(count == o->batch);

    connection->generator->state.in_flight -= count;
    for (uint32_t i = 0; i < count; i++) {
        if (results[i].error != 0) generator_note_error(connection, results[i].error, results[i].text);
        o->answered(o->context, connection->number, request->number + i, &results[i], now_ns - request->due_ns);
    }

    request->next_idle = connection->idle;
    connection->idle = request;

    /* After a failure, leave sending to the next step. Sending here would spin if the cluster rejects requests
     * immediately. */
    if (results[0].error == 0) generator_send(connection, now_ns);
}

static void generator_call_ended(void *context, const struct lockstep_result *result)
{
    generator_request_ended(context, result, 1);
}

static void generator_message_ended(void *context, uint64_t tag, const struct lockstep_result *results, uint32_t count)
{
    generator_request_ended(&((struct connection *)context)->requests[tag], results, count);
}

/* Open one connection with its pool of requests. After a failure, generator_close() frees the parts that exist. */
static int generator_connect(struct connection *connection, char *why, size_t why_capacity)
{
    const struct generator_options *o = &connection->generator->options;
    int rc = lockstep_client_open(&o->client, &connection->client, why, why_capacity);
    if (rc != 0) return rc;

    /* If the division leaves a remainder, the first connections take an additional call each. */
    uint32_t count = o->inflight;
    if (!o->stream) {
        count = o->inflight / o->connections;
        if (connection->number < o->inflight % o->connections) count++;
    }

    connection->requests = calloc(count, sizeof connection->requests[0]);
    connection->commands = calloc(o->batch, o->bytes);
    connection->proposals = calloc(o->batch, sizeof connection->proposals[0]);
    if (connection->requests == NULL || connection->commands == NULL || connection->proposals == NULL)
        return LOCKSTEP_ENOMEM;
    for (struct request *request = connection->requests; request < connection->requests + count; request++) {
        *request = (struct request){.connection = connection, .next_idle = connection->idle};
        connection->idle = request;
    }

    struct epoll_event event = {.events = EPOLLIN, .data.ptr = connection};
    if (epoll_ctl(connection->generator->epoll_fd, EPOLL_CTL_ADD, lockstep_client_fd(connection->client), &event) != 0)
        return LOCKSTEP_EIO;

    /* Connect before the clock starts. Hundreds of simultaneous TLS handshakes would exceed the connect timeout. */
    struct lockstep_status status;
    struct lockstep_result result; /* the load reports a failure that lasts */
    if (!cli_interrupted()) (void)lockstep_status_wait(connection->client, 0, &result, &status);

    struct lockstep_stream_options stream = {.size = sizeof stream,
                                             .messages_max = o->inflight,
                                             .commands_max = o->batch,
                                             .context = connection,
                                             .answered = generator_message_ended,
                                             .lost = generator_note_error};
    return o->stream ? lockstep_stream_open(connection->client, &stream, &connection->stream) : 0;
}

int generator_open(const struct generator_options *options, struct generator **ret, char *why, size_t why_capacity)
{
    snprintf(why, why_capacity, "there is not enough memory, or no free descriptor");
    struct generator *generator = calloc(1, sizeof *generator + options->connections * sizeof(struct connection));
    if (generator == NULL) return LOCKSTEP_ENOMEM;

    generator->options = *options;
    generator->options.client.size = sizeof options->client;
    generator->options.client.operations_max = options->inflight + 16;
    generator->epoll_fd = epoll_create1(EPOLL_CLOEXEC);

    for (uint32_t i = 0; i < options->connections; i++) {
        generator->connections[i] = (struct connection){.generator = generator, .number = i};
        int rc = generator_connect(&generator->connections[i], why, why_capacity);
        if (rc == 0) continue;
        generator_close(generator);
        return rc;
    }

    if (options->rate != 0) (void)prctl(PR_SET_TIMERSLACK, 1); /* a late wake-up would count as latency */
    *ret = generator;
    return 0;
}

void generator_close(struct generator *generator)
{
    if (generator == NULL) return;
    generator->is_sending = false; /* the closing runs callbacks */
    for (uint32_t i = 0; i < generator->options.connections; i++) {
        struct connection *connection = &generator->connections[i];
        lockstep_stream_close(connection->stream);
        lockstep_client_close(connection->client);
        free(connection->requests);
        free(connection->commands);
        free(connection->proposals);
    }

    if (generator->epoll_fd >= 0) close(generator->epoll_fd);
    free(generator);
}

int generator_step(struct generator *generator, bool is_sending, int wait_ms)
{
    const struct generator_options *o = &generator->options;
    uint64_t now_ns = cli_now_ns();
    uint64_t wake_ns = now_ns + (uint64_t)wait_ms * GENERATOR_MS_NS;
    if (generator->began_ns == 0) generator->began_ns = now_ns;
    generator->is_sending = is_sending;

    for (struct connection *c = generator->connections; c < generator->connections + o->connections; c++) {
        generator_send(c, cli_now_ns());
        if (o->connections == 1 && o->rate == 0)
            return lockstep_client_poll(c->client, wait_ms); /* saves a system call */

        int ms = lockstep_client_timeout_ms(c->client);
        if (ms == 0 && lockstep_client_poll(c->client, 0) != 0) return LOCKSTEP_EIO;
        uint64_t due_ns = o->rate != 0 ? generator_due_ns(c, now_ns) : UINT64_MAX;
        if (ms >= 0 && now_ns + (uint64_t)ms * GENERATOR_MS_NS < wake_ns)
            wake_ns = now_ns + (uint64_t)ms * GENERATOR_MS_NS;
        if (due_ns < wake_ns) wake_ns = due_ns;
    }

    /* Sleep in ppoll(), because epoll_wait() has only millisecond resolution. */
    now_ns = cli_now_ns();
    if (wake_ns > now_ns) {
        struct timespec wait = {(time_t)((wake_ns - now_ns) / 1000000000), (long)((wake_ns - now_ns) % 1000000000)};
        (void)ppoll(&(struct pollfd){.fd = generator->epoll_fd, .events = POLLIN}, 1, &wait, NULL);
    }

    struct epoll_event events[GENERATOR_EVENTS_MAX];
    int ready = epoll_wait(generator->epoll_fd, events, GENERATOR_EVENTS_MAX, 0);
    for (int i = 0; i < ready; i++)
        if (lockstep_client_poll(((struct connection *)events[i].data.ptr)->client, 0) != 0) return LOCKSTEP_EIO;
    return 0;
}

const struct generator_state *generator_state(const struct generator *generator)
{
    return &generator->state;
}
