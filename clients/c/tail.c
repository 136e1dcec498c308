/* SPDX-License-Identifier: Apache-2.0 */
/* tail.c - follows the commands that a node on this host commits: from the node's ring or, for older entries,
 * from the node's log.
 * Thread: the owner's. Owns: a client for status requests, a connection to the node's local socket, the reader.
 *
 * The *ring* is the shared memory in which a node keeps its recent log entries. A tail asks the node's client port for
 * its ids, which name a Unix socket. Over that socket, the node passes descriptors for the ring and for a *page*, in
 * which the tail publishes its position and whether it sleeps. When the node restarts, the tail attaches again and
 * continues where it was.
 *
 *   LOOKING -> GREETING [tail_dial: the local socket accepted our handshake]
 *   LOOKING -> PAUSING [the node is not ready]
 *   PAUSING -> LOOKING [after RETRY_MS]
 *   GREETING -> FOLLOWING [tail_read_handshake: ring and page are mapped]
 *   FOLLOWING <-> ASKING [tail_ask: only the log has the entry; tail_read_answer]
 *   GREETING, FOLLOWING, ASKING -> PAUSING [tail_lost: the node closed the connection, or rejected for now]
 *   any -> FAILED [tail_stop: trying again would not help]
 *
 * The node does only two things for a tail: it wakes a sleeping tail with a packet (the doorbell), and it answers
 * one request at a time. To limit the doorbells to one per millisecond, a tail that was woken does not ask for the
 * next doorbell before a millisecond has passed (S6).
 * tail_reader.h describes how entries are read and checked. */
#include "clients/c/tail.h"

#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/dial.h"
#include "base/fds.h"
#include "base/ids.h"
#include "base/text.h"
#include "clients/c/internal.h"
#include "clients/c/tail_reader.h"
#include "proto/log/entry.h"
#include "proto/peer/local_dial.h"

static_assert((int)LOCKSTEP_COMMAND_MACHINE == COMMAND_MACHINE &&
                  (int)LOCKSTEP_COMMAND_SESSION_OPEN == COMMAND_SESSION_OPEN &&
                  (int)LOCKSTEP_COMMAND_SESSION_KEEP == COMMAND_SESSION_KEEP &&
                  (int)LOCKSTEP_COMMAND_SESSION_CLOSE == COMMAND_SESSION_CLOSE &&
                  (int)LOCKSTEP_COMMAND_CALL == COMMAND_CALL && (int)LOCKSTEP_COMMAND_ASK == COMMAND_METHOD_FIRST,
              "the values must be those in the log");

enum {
    RETRY_MS = 100,
    STATUS_MS = 2000, /* deadline of a status request */
    /* how long the local socket may be missing while the client port answers: the node may have just started */
    ATTACH_TIMEOUT_FIRST_MS = 2000,
    ATTACH_TIMEOUT_AGAIN_MS = 30000, /* the same after a restart, which takes longer than a first start */
    DOORBELL_MS = 1,
    DOORBELLS_AT_ONCE_MAX = 64, /* more doorbells in a row are an error of the node */
    /* Limits the work of a call whose timeout has passed: a node may have any number of entries without commands. */
    MOVES_MAX = 256,
};

enum tail_state { TAIL_LOOKING, TAIL_PAUSING, TAIL_GREETING, TAIL_FOLLOWING, TAIL_ASKING, TAIL_FAILED };

struct lockstep_tail {
    enum tail_state state;
    int epoll_fd;
    char endpoint[LOCKSTEP_ENDPOINT_BYTES_MAX];
    uint64_t find_deadline_ns; /* applies until the node was found the first time */
    bool found;                /* the tail has attached to the node at least once */

    struct client_identity identity; /* only the paths, for each new client */
    struct lockstep_client *client;
    bool asked_status; /* a Locate call is in flight */
    bool knows_member; /* tail_open_member() has supplied the ids, so no Locate call is needed */
    uint64_t retry_ns; /* when state PAUSING ends */
    /* Since when the node has answered on its client port, but not on its local socket; otherwise 0. */
    uint64_t refused_since_ns;

    uint64_t cluster_id;  /* 0 = any */
    uint64_t required_id; /* from $LOCKSTEP_CLUSTER_ID; 0 = none */
    raft_member member_id;
    uint64_t boot;
    int socket;
    uint64_t rung_ns; /* when the last doorbell arrived */

    struct tail_reader reader;
    uint8_t *packet; /* LOCAL_ANSWER_BYTES_MAX bytes */
    struct lockstep_tail_status status;
    int error;
    char text[CLIENT_WHY_BYTES_MAX];
};

/* --- errors ------------------------------------------------------------------------------------------------------- */

__attribute__((format(printf, 2, 3))) static void tail_set_text(struct lockstep_tail *tail, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(tail->text, sizeof tail->text, format, arguments);
    va_end(arguments);
}

static void tail_detach(struct lockstep_tail *tail)
{
    tail_reader_detach(&tail->reader);
    if (tail->socket >= 0) close(tail->socket); /* close() also removes the socket from the epoll set */
    tail->socket = -1;
    tail->status.attached = false;
}

/* Stop permanently. Call tail_set_text() first. */
static void tail_stop(struct lockstep_tail *tail, int error)
{
    tail_detach(tail);
    tail->error = error;
    tail->state = TAIL_FAILED;
}

/* Stop permanently, with this text. */
__attribute__((format(printf, 3, 4))) static void tail_fail(struct lockstep_tail *tail, int error, const char *format,
                                                            ...)
{
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(tail->text, sizeof tail->text, format, arguments);
    va_end(arguments);
    tail_stop(tail, error);
}

static void tail_retry_later(struct lockstep_tail *tail)
{
    tail_detach(tail);
    tail->state = TAIL_PAUSING;
    tail->retry_ns = client_now_ns() + RETRY_MS * CLIENT_MS_NS;
}

/* The node closed the connection; look for the node again. */
static void tail_lost(struct lockstep_tail *tail, const char *why)
{
    tail_set_text(tail, "%s: %s; looking for the node again", tail->endpoint, why);
    tail_retry_later(tail);
}

/* The node runs, but does not accept this tail now. Try again until the timeout has passed. */
static void tail_retry_attach(struct lockstep_tail *tail, int error, const char *why, const char *advice)
{
    uint64_t now_ns = client_now_ns();
    uint64_t timeout_ns = (tail->found ? ATTACH_TIMEOUT_AGAIN_MS : ATTACH_TIMEOUT_FIRST_MS) * CLIENT_MS_NS;
    if (tail->refused_since_ns == 0) tail->refused_since_ns = now_ns;

    tail_set_text(tail, "%s: %s; %s", tail->endpoint, why, advice);
    if (now_ns - tail->refused_since_ns >= timeout_ns)
        tail_stop(tail, error == LOCKSTEP_EFULL ? error : LOCKSTEP_EUNREACHABLE);
    else
        tail_retry_later(tail);
}

/* This process has no descriptors left. Another try would need more of them, so stop. */
static void tail_fail_no_descriptor(struct lockstep_tail *tail, int number)
{
    tail_fail(tail, LOCKSTEP_ENOMEM,
              "no descriptor for the node's local socket or memory: %s; raise the limit of open files (ulimit -n)",
              strerror(number));
}

/* --- finding the node --------------------------------------------------------------------------------------------- */

#define ADVICE_HOST                                                                                                    \
    "run this on the node's host, as its user and in its network namespace; its file must not say shared_memory = "    \
    "\"off\""

/* Connect to the node's local socket, and send the handshake. tail_read_handshake() handles the reply. */
static void tail_dial(struct lockstep_tail *tail)
{
    const struct local_handshake handshake = {
        .kind = LOCAL_OBSERVER, .cluster_id = tail->cluster_id, .wanted_id = tail->member_id};
    struct epoll_event event = {.events = EPOLLIN};

    int rc = local_dial(&handshake, &tail->socket);
    if (rc == LOCKSTEP_ENOMEM || (rc == 0 && epoll_ctl(tail->epoll_fd, EPOLL_CTL_ADD, tail->socket, &event) != 0)) {
        tail_fail_no_descriptor(tail, errno);
    } else if (rc == LOCKSTEP_EUNREACHABLE) {
        tail_retry_attach(tail, rc, "the node shares no memory with this process", ADVICE_HOST);
    } else if (rc == LOCKSTEP_EFOREIGN) {
        tail_fail(tail, LOCKSTEP_EUNREACHABLE, "%s: the node runs as another user; run this program as that user",
                  tail->endpoint);
    } else if (rc != 0) {
        tail_lost(tail, "the node hung up");
    } else {
        tail->state = TAIL_GREETING;
    }
}

/* The Locate call has completed. Its ids identify the node's local socket. */
static void tail_located(void *context, const struct lockstep_result *result, const struct lockstep_status *status)
{
    struct lockstep_tail *tail = context;
    tail->asked_status = false;
    if (result->error == LOCKSTEP_ECLOSED) return; /* the tail is being closed */

    /* The attach timeout runs only while the node is up and belongs to a cluster. */
    if (result->error != 0 || status->cluster_id == 0) tail->refused_since_ns = 0;

    if (result->error == LOCKSTEP_EHANDSHAKE || result->error == LOCKSTEP_EDENIED) {
        tail_fail(tail, result->error, "%s", result->text);
    } else if (result->error != 0) {
        tail_set_text(tail, "%s; is the node running, and is this its client address?", result->text);

        /* A node that was found before is probably restarting. Otherwise an unreachable address is probably a
         * mistake. */
        if (tail->found || result->error == LOCKSTEP_ETIMEDOUT || result->error == LOCKSTEP_EUNAVAILABLE)
            tail_retry_later(tail);
        else
            tail_stop(tail, result->error);
    } else if (status->cluster_id == 0) {
        tail_set_text(tail, "%s: the node waits for the other nodes of its cluster; start them", tail->endpoint);
        tail_retry_later(tail);
    } else if (tail->required_id != 0 && status->cluster_id != tail->required_id) {
        tail_fail(tail, LOCKSTEP_EFOREIGN,
                  "%s: cluster %016" PRIx64 " answers there, but LOCKSTEP_CLUSTER_ID requires %016" PRIx64
                  "; check the address and that variable",
                  tail->endpoint, status->cluster_id, tail->required_id);
    } else if (tail->cluster_id != 0 && status->cluster_id != tail->cluster_id) {
        tail_fail(tail, LOCKSTEP_EFOREIGN,
                  "%s: cluster %016" PRIx64 " answers there, not %016" PRIx64
                  ": the cluster was restored or recovered, and old positions may now have other commands; begin a new "
                  "tail at position 1",
                  tail->endpoint, status->cluster_id, tail->cluster_id);
    } else {
        tail->cluster_id = status->cluster_id;
        tail->member_id = status->member_id;
        tail_dial(tail);
    }
}

/* Create the client for status requests. It stays open until the node is found. Closing it removes its descriptor
 * from the epoll set. */
static int client_open(struct lockstep_tail *tail, char *why, size_t why_capacity)
{
    const struct lockstep_client_options options = {.size = sizeof options,
                                                    .endpoints = tail->endpoint,
                                                    .no_session = true,
                                                    .ca = tail->identity.ca,
                                                    .certificate = tail->identity.certificate,
                                                    .key = tail->identity.key,
                                                    .crl = tail->identity.crl,
                                                    .node_uris = tail->identity.node_uris,
                                                    .cluster_id = ""}; /* tail_located() compares the ids */
    struct epoll_event event = {.events = EPOLLIN};

    int rc = lockstep_client_open(&options, &tail->client, why, why_capacity);
    if (rc != 0) return rc;
    if (epoll_ctl(tail->epoll_fd, EPOLL_CTL_ADD, lockstep_client_fd(tail->client), &event) == 0) return 0;
    return text_fail(LOCKSTEP_ENOMEM, why, why_capacity, "%s", strerror(errno));
}

/* Advance state LOOKING without blocking: start a Locate call if none is in flight, and poll for its result. */
static void tail_locate(struct lockstep_tail *tail)
{
    char why[CLIENT_WHY_BYTES_MAX] = "";
    struct operation *asking;
    if (tail->knows_member) {
        tail_dial(tail);
        return;
    }

    if (!tail->asked_status) {
        int rc = tail->client != NULL ? 0 : client_open(tail, why, sizeof why);
        if (rc == 0) rc = operation_locate(tail->client, STATUS_MS, tail_located, tail, &asking);
        if (rc != 0) {
            tail_fail(tail, rc, "%s: %s", tail->endpoint, why[0] != 0 ? why : lockstep_error_text(rc));
            return;
        }
        tail->asked_status = true;
    }

    if (lockstep_client_poll(tail->client, 0) != 0) tail_fail(tail, LOCKSTEP_EIO, "could not wait for sockets (epoll)");
}

/* Map the node's ring and our page, and start to follow. Both descriptors are closed in every case, because a
 * mapping does not need them. */
static void tail_attach(struct lockstep_tail *tail, const struct local_reply *reply, int ring_fd, int page_fd)
{
    bool wanted = reply->cluster_id == tail->cluster_id && reply->member_id == tail->member_id;
    int rc = wanted ? tail_reader_attach(&tail->reader, reply, ring_fd, page_fd) : LOCKSTEP_EPROTO;
    close(ring_fd);
    close(page_fd);

    if (rc == LOCKSTEP_EVERSION) {
        tail_fail(tail, rc, "%s: the node's memory has the layout of another version; use its version of lockstep",
                  tail->endpoint);
    } else if (rc == LOCKSTEP_ENOMEM) {
        tail_fail(tail, rc, "no memory to map the node's ring; free some, or raise the limit (ulimit -v)");
    } else if (rc != 0) {
        tail_fail(tail, LOCKSTEP_EPROTO, "%s: the memory that the node handed over is not its ring", tail->endpoint);
    } else {
        tail->state = TAIL_FOLLOWING;
        if (tail->found) tail->status.restarts++;
        tail->found = true;
        lockstep_client_close(tail->client); /* no more status requests are needed */
        tail->client = NULL;
        tail->refused_since_ns = 0;
        tail->boot = reply->boot;
        tail->status.attached = true;
        tail->text[0] = 0;
    }
}

/* Handle the node's reply to our handshake. Returns false if the reply has not arrived yet. */
static bool tail_read_handshake(struct lockstep_tail *tail)
{
    struct local_reply reply;
    int fds[LOCAL_FDS];
    int rc = local_greeted(tail->socket, &reply, fds);
    if (rc == LOCKSTEP_EUNAVAILABLE) return false;

    if (rc == LOCKSTEP_ECLOSED) {
        tail_retry_attach(tail, LOCKSTEP_EUNREACHABLE, "the node hung up without an answer", ADVICE_HOST);
    } else if (rc == LOCKSTEP_ENOMEM) {
        tail_fail_no_descriptor(tail, EMFILE);
    } else if (rc == LOCKSTEP_EVERSION || (rc == 0 && reply.error == LOCKSTEP_EVERSION)) {
        tail_fail(tail, LOCKSTEP_EVERSION,
                  "%s: the node speaks another version of the local protocol; use its version of lockstep",
                  tail->endpoint);
    } else if (rc != 0) {
        tail_fail(tail, LOCKSTEP_EPROTO, "%s: the program on the node's local socket does not speak the local protocol",
                  tail->endpoint);
    } else if (reply.error == LOCKSTEP_EFULL && !tail->found) {
        tail_fail(tail, reply.error, "%s: %s; end one of them", tail->endpoint, reply.why);
    } else if (reply.error != 0) {
        tail_retry_attach(tail, reply.error, reply.why, "look at the node's status");
    } else {
        tail_attach(tail, &reply, fds[0], fds[1]);
    }
    return true;
}

/* --- the reader's requests for log entries, and their answers --- */

/* Receive a packet and skip doorbells. Returns the packet's size; 0 = there is none, or the connection is lost. */
static size_t tail_receive(struct lockstep_tail *tail)
{
    for (int doorbells = 0; doorbells < DOORBELLS_AT_ONCE_MAX; doorbells++) {
        ssize_t got = fds_receive(tail->socket, tail->packet, LOCAL_ANSWER_BYTES_MAX, NULL, 0);
        if (got == LOCKSTEP_EUNAVAILABLE) return 0;
        if (got < 0) {
            tail_lost(tail, got == LOCKSTEP_EPROTO ? "the node broke the local protocol" : "the node hung up");
            return 0;
        }

        if (got > 1 || tail->packet[0] != LOCAL_DOORBELL) return (size_t)got;
        tail->rung_ns = client_now_ns();
    }
    tail_lost(tail, "the node sends wake-ups without end");
    return 0;
}

/* Request entries from the node's log, when the ring cannot supply them. */
static void tail_ask(struct lockstep_tail *tail, const struct local_ask *question)
{
    uint8_t packet[LOCAL_ASK_BYTES];
    local_ask_write(question, packet);
    tail->state = TAIL_ASKING;
    if (fds_send(tail->socket, packet, sizeof packet, NULL, 0) != 0) tail_lost(tail, "the node hung up");
}

static void tail_fail_from_reader(struct lockstep_tail *tail)
{
    tail_fail(tail, tail->reader.error, "%s: cluster %016" PRIx64 ": %s", tail->endpoint, tail->cluster_id,
              tail->reader.why);
}

/* Carry out the reader's decision. Returns whether the tail has made progress. */
static bool tail_handle_move(struct lockstep_tail *tail, enum tail_move move, const struct local_ask *question)
{
    if (move == TAIL_ASK) tail_ask(tail, question);
    if (move == TAIL_STOPPED) tail_fail_from_reader(tail);
    return move != TAIL_NOTHING;
}

/* Pass the node's answer to the reader. Returns false if the answer has not arrived yet. */
static bool tail_read_answer(struct lockstep_tail *tail)
{
    struct local_ask question;
    size_t bytes = tail_receive(tail);
    if (bytes == 0) return tail->state != TAIL_ASKING;

    tail->state = TAIL_FOLLOWING;
    return tail_handle_move(tail, tail_reader_take_answer(&tail->reader, tail->packet, bytes, &question), &question);
}

/* Fetch newly committed entries from the ring. Returns false if the tail has caught up and should wait. */
static bool tail_follow(struct lockstep_tail *tail)
{
    struct local_ask question;
    if (tail_handle_move(tail, tail_reader_pull(&tail->reader, &question), &question)) return true;

    /* The ring has nothing new. Reading the socket drains the doorbells, and detects a node that has exited. */
    if (tail_receive(tail) == 0) return tail->state != TAIL_FOLLOWING;
    tail_fail(tail, LOCKSTEP_EPROTO, "%s: the node sent an unexpected packet", tail->endpoint);
    return true;
}

static bool record_next(struct lockstep_tail *tail, struct lockstep_tail_record *ret)
{
    if (tail_reader_record(&tail->reader, ret)) return true;
    if (tail->reader.error != 0 && tail->state != TAIL_FAILED) tail_fail_from_reader(tail);
    return false;
}

/* --- the owner's calls -------------------------------------------------------------------------------------------- */

static bool tail_step(struct lockstep_tail *tail)
{
    switch (tail->state) {
    case TAIL_LOOKING: tail_locate(tail); return tail->state != TAIL_LOOKING;
    case TAIL_PAUSING:
        if (client_now_ns() < tail->retry_ns) return false;
        tail->state = TAIL_LOOKING;
        return true;
    case TAIL_GREETING: return tail_read_handshake(tail);
    case TAIL_FOLLOWING: return tail_follow(tail);
    case TAIL_ASKING: return tail_read_answer(tail);
    default: return true;
    }
}

/* Do the next piece of work. false = wait until the descriptor is readable or the timeout has passed. */
static bool tail_advance(struct lockstep_tail *tail)
{
    if (tail_step(tail)) return true;
    if (tail->found || client_now_ns() < tail->find_deadline_ns) return false;

    char why[sizeof tail->text];
    memcpy(why, tail->text, sizeof why);
    tail_fail(tail, LOCKSTEP_ETIMEDOUT, "the node was not found in time%s%.400s", why[0] != 0 ? ": " : "", why);
    return true;
}

static int until_ms(uint64_t due_ns)
{
    uint64_t now_ns = client_now_ns();
    return now_ns >= due_ns ? 0 : (int)((due_ns - now_ns + CLIENT_MS_NS - 1) / CLIENT_MS_NS);
}

/* The shorter of two timeouts, where a negative value means no limit. */
static int min_timeout(int a, int b)
{
    if (a < 0) return b;
    if (b < 0) return a;
    return a < b ? a : b;
}

int lockstep_tail_timeout_ms(struct lockstep_tail *tail)
{
    int found_ms = tail->found ? -1 : until_ms(tail->find_deadline_ns);
    if (tail_reader_has_more(&tail->reader)) return 0;

    switch (tail->state) {
    case TAIL_LOOKING:
        return tail->client == NULL ? 0 : min_timeout(found_ms, lockstep_client_timeout_ms(tail->client));
    case TAIL_PAUSING: return min_timeout(found_ms, until_ms(tail->retry_ns));
    case TAIL_GREETING:
    case TAIL_ASKING: return found_ms;
    case TAIL_FOLLOWING:
        /* Right after a doorbell, use a timer instead of requesting another wake-up (S6). */
        if (client_now_ns() - tail->rung_ns < DOORBELL_MS * CLIENT_MS_NS) return DOORBELL_MS;
        return tail_reader_sleep(&tail->reader) ? -1 : 0;
    default: return 0;
    }
}

int lockstep_tail_next(struct lockstep_tail *tail, struct lockstep_tail_record *ret, int timeout_ms)
{
    /* Fast path: a buffered record needs neither the clock nor a system call. */
    if (record_next(tail, ret)) return 0;

    uint64_t deadline_ns = timeout_ms < 0 ? UINT64_MAX : client_now_ns() + CLIENT_MS_NS * (unsigned)timeout_ms;
    tail_reader_wake(&tail->reader);
    for (int moves = 0;; moves++) {
        if (tail->state == TAIL_FAILED) return tail->error;
        bool has_advanced = tail_advance(tail);
        if (record_next(tail, ret)) return 0;
        if (has_advanced && moves < MOVES_MAX) continue;

        int left_ms = deadline_ns == UINT64_MAX ? -1 : until_ms(deadline_ns);
        if (left_ms == 0) return LOCKSTEP_EUNAVAILABLE;
        struct epoll_event event;
        int count = epoll_wait(tail->epoll_fd, &event, 1, min_timeout(left_ms, lockstep_tail_timeout_ms(tail)));
        /* Let the application handle the signal. */
        if (count < 0 && errno == EINTR) return LOCKSTEP_EUNAVAILABLE;
        if (count < 0) tail_fail(tail, LOCKSTEP_EIO, "could not wait for sockets: %s", strerror(errno));
        tail_reader_wake(&tail->reader);
    }
}

int lockstep_tail_fd(const struct lockstep_tail *tail)
{
    return tail->epoll_fd;
}

void lockstep_tail_status(const struct lockstep_tail *tail, struct lockstep_tail_status *ret)
{
    const struct tail_reader *r = &tail->reader;
    *ret = tail->status;
    ret->cluster_id = tail->cluster_id;
    ret->member_id = tail->member_id;
    ret->boot = boot_counter(tail->boot);
    ret->next_index = r->next_index;
    ret->next_position = r->handed_position != 0 ? r->handed_position + 1 : r->from_position;
    ret->commit_index = r->commit_index;
    ret->lapped = r->lapped_count;
    ret->oldest_position = r->oldest_position;
}

const char *lockstep_tail_text(const struct lockstep_tail *tail)
{
    return tail->text;
}

/* --- open, close -------------------------------------------------------------------------------------------------- */

static int endpoint_read(struct lockstep_tail *tail, const char *endpoint, char *why, size_t why_capacity)
{
    const char *rest = endpoint != NULL ? endpoint : getenv("LOCKSTEP_ENDPOINTS");
    if (rest == NULL || rest[0] == 0) rest = "127.0.0.1:7401";

    const struct slice first = dial_list_take(&rest);
    if (endpoint != NULL && rest != NULL)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "a tail follows one node: name one of '%.200s'", endpoint);
    snprintf(tail->endpoint, sizeof tail->endpoint, "%.*s", SLICE_WHOLE(first));
    return 0;
}

int lockstep_tail_open(const struct lockstep_tail_options *given, struct lockstep_tail **ret, char *why,
                       size_t why_capacity)
{
    struct lockstep_tail_options options = {0};
    if (why == NULL) why_capacity = 0;
    if (given != NULL) memcpy(&options, given, given->size < sizeof options ? given->size : sizeof options);
    if (options.deadline_ms == 0) options.deadline_ms = LOCKSTEP_DEADLINE_MS_DEFAULT;

    /* A restored cluster reuses positions, so a position alone is ambiguous (C6). */
    if (options.from_position > 1 && options.cluster_id == 0)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                         "position %" PRIu64 " needs the cluster_id that it belongs to; give both",
                         options.from_position);

    struct lockstep_tail *tail = calloc(1, sizeof *tail);
    int rc = text_fail(LOCKSTEP_ENOMEM, why, why_capacity, "no memory or descriptor for a tail; free some");
    if (tail == NULL) return rc;

    tail->socket = -1;
    tail->find_deadline_ns = client_now_ns() + options.deadline_ms * CLIENT_MS_NS;
    tail->cluster_id = options.cluster_id;
    tail->packet = malloc(LOCAL_ANSWER_BYTES_MAX);
    tail->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    if (tail_reader_open(&tail->reader, options.from_position) != 0 || tail->packet == NULL || tail->epoll_fd < 0)
        goto fail;

    rc = client_identity_open(&tail->identity,
                              (struct tls_files){options.ca, options.certificate, options.key, options.crl, false},
                              options.node_uris);
    if (rc == 0) rc = client_required_cluster(nullptr, &tail->required_id, why, why_capacity);
    if (rc == 0) rc = endpoint_read(tail, options.endpoint, why, why_capacity);
    if (rc == 0) rc = client_open(tail, why, why_capacity); /* already here, because the client checks the address */
    if (rc != 0) goto fail;

    *ret = tail;
    return 0;
fail:
    lockstep_tail_close(tail);
    return rc;
}

int tail_open_member(const struct lockstep_tail_options *options, uint64_t cluster_id, raft_member member_id,
                     struct lockstep_tail **ret, char *why, size_t why_capacity)
{
    struct lockstep_tail_options whole = *options;
    whole.cluster_id = cluster_id;
    int rc = lockstep_tail_open(&whole, ret, why, why_capacity);
    if (rc != 0) return rc;
    (*ret)->knows_member = true;
    (*ret)->member_id = member_id;
    return 0;
}

void lockstep_tail_close(struct lockstep_tail *tail)
{
    if (tail == NULL) return;
    tail_detach(tail);
    lockstep_client_close(tail->client);
    if (tail->epoll_fd >= 0) close(tail->epoll_fd);
    tail_reader_close(&tail->reader);
    client_identity_close(&tail->identity);
    free(tail->packet);
    free(tail);
}
