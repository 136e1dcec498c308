/* SPDX-License-Identifier: Apache-2.0 */
/* local_unix.c - the Unix sockets between processes that share a ring. Thread: loop.
 *
 * The dialler sends a handshake, and the reply carries the file descriptors of the shared memory. The socket then stays
 * open for doorbells, the one-byte packets that wake the other process, and so that each side notices when the other
 * exits. Each connection occupies a place in a fixed table, and goes through these states:
 *
 *   dialled                                              accepted
 *   FREE -> GREETING [unix_dial: connected, handshake]   FREE -> UNIDENTIFIED [unix_listener_event: same user]
 *   GREETING -> OPEN [place_read_reply: granted]         UNIDENTIFIED -> OPEN [place_handshake: judged, answered]
 *   any -> CLOSING -> FREE  [rejected, slow, invalid, hung up, ended by the owner]
 *
 * A place in the table is free again only after its handle is closed. The owner may reuse a connection's number
 * earlier, so `numbers` maps the numbers to places.
 *
 * Why a doorbell is a packet and not an eventfd: both processes would share the eventfd's open file. The other process
 * could clear O_NONBLOCK and fill or empty the counter, and then our write or read would block forever.
 * MSG_DONTWAIT belongs to our call alone, so no process can make us wait (S6). A process that does not read its
 * doorbells gets no more of them: a single unread doorbell is enough.
 * Bounded: LOCAL_UNIDENTIFIED_MAX unidentified connections for LOCAL_HANDSHAKE_MS each, DOORBELLS_MAX doorbells at a
 * time, a single other packet in an iteration.
 * Source: unix(7): abstract names, SO_PEERCRED, SCM_RIGHTS. */
#include "transport/shm/local_unix.h"

#include <errno.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/fds.h"
#include "lockstep/errors.h"
#include "proto/peer/local_dial.h"

enum {
    LOCAL_HANDSHAKE_MS = 2000,   /* for the handshake on an accepted connection, and for the answer to ours */
    LATE_MS = 100,               /* a timer that is later than this means that this process was stopped */
    LOCAL_LISTEN_PAUSE_MS = 100, /* after accept() failed for lack of descriptors */
    LOCAL_ACCEPTS_PER_ITERATION_MAX = 16,
    DOORBELLS_MAX = 64,   /* most unread doorbells; an honest process needs only one */
    DOORBELLS_QUICK = 16, /* doorbells in a millisecond, after which all unread doorbells are counted */
    LOCAL_BACKLOG = 4096, /* any user can connect, and is rejected only after accept() */
    PLACES_MAX = 2 * LOCAL_CONNECTIONS_MAX, /* as many again for connections that close in this iteration */
};

enum place_state { PLACE_FREE, PLACE_GREETING, PLACE_UNIDENTIFIED, PLACE_OPEN, PLACE_CLOSING };

struct unix_link;

struct place {
    uv_poll_t poll;
    struct unix_link *link;
    enum place_state state;
    int fd;
    unsigned number;      /* the connection's number in local_link.h */
    uint64_t deadline_ms; /* for GREETING, UNIDENTIFIED */
    uint64_t doorbell_ms; /* time of the newest doorbell, and the number of doorbells in that millisecond */
    unsigned doorbells;
};

struct unix_link {
    struct local_link base;
    uv_loop_t *loop;
    struct local_link_owner owner;
    /* Allocated apart, because the old listener may still be closing while a new one is open. NULL = not listening. */
    uv_poll_t *listener;
    int listen_fd;
    uint64_t listen_paused_until_ms; /* 0 = listening */
    uv_timer_t timer;
    struct place places[PLACES_MAX];
    struct place *numbers[LOCAL_CONNECTIONS_MAX];
    unsigned unidentified_count;
    uint64_t refused;
    bool closing;
    unsigned handles; /* open handles; closing the last frees this struct */
    uint8_t packet[LOCAL_ANSWER_BYTES_MAX];
};

static void unix_timer_arm(struct unix_link *link);
static void place_event(uv_poll_t *poll, int status, int events);

/* --- places --- */

/* Account for a libuv handle that has finished closing. The handles point into the link, so the last one frees it. */
static void unix_handle_gone(struct unix_link *link)
{
    lk_assert(link->handles > 0);
    link->handles--;
    if (link->handles == 0 && link->closing) free(link);
}

static void place_closed(uv_handle_t *handle)
{
    struct place *place = handle->data;
    lk_assert(place->state == PLACE_CLOSING);
    place->state = PLACE_FREE;
    unix_handle_gone(place->link);
}

/* Start polling a new connection, and give it the lowest free number. Takes ownership of the descriptor: on failure,
 * closes it and returns NULL. */
static struct place *place_open(struct unix_link *link, int fd, enum place_state state)
{
    unsigned number = 0;
    while (number < LOCAL_CONNECTIONS_MAX && link->numbers[number] != NULL) number++;

    for (unsigned i = 0; i < PLACES_MAX && number < LOCAL_CONNECTIONS_MAX; i++) {
        struct place *place = &link->places[i];
        if (place->state != PLACE_FREE) continue;
        if (uv_poll_init(link->loop, &place->poll, fd) != 0) break;

        place->poll.data = place;
        place->link = link;
        place->state = state;
        place->fd = fd;
        place->number = number;
        place->doorbells = 0;
        place->deadline_ms = uv_now(link->loop) + LOCAL_HANDSHAKE_MS;

        link->numbers[number] = place;
        link->handles++;
        if (state == PLACE_UNIDENTIFIED) link->unidentified_count++;
        (void)uv_poll_start(&place->poll, UV_READABLE, place_event);
        unix_timer_arm(link);
        return place;
    }

    close(fd);
    return NULL;
}

static void place_close(struct place *place)
{
    lk_assert(place->state != PLACE_FREE && place->state != PLACE_CLOSING);
    struct unix_link *link = place->link;

    if (place->state == PLACE_UNIDENTIFIED) link->unidentified_count--;
    place->state = PLACE_CLOSING;
    link->numbers[place->number] = NULL;

    uv_close((uv_handle_t *)&place->poll, place_closed); /* stops polling immediately */
    close(place->fd);
    place->fd = -1;
}

/* Close a connection because of the other side, and tell the owner. */
static void place_lost(struct place *place, const char *why)
{
    struct unix_link *link = place->link;
    unsigned number = place->number;
    bool known = place->state != PLACE_UNIDENTIFIED; /* the owner does not know about unidentified connections */
    place_close(place);
    if (!known) {
        link->refused++;
        return;
    }

    link->owner.ended(link->owner.context, number, why);
    link->owner.wake(link->owner.context);
}

/* --- dialled --- */

static struct unix_link *link_of(struct local_link *link)
{
    return (struct unix_link *)link; /* base is the first member */
}

static int unix_dial(struct local_link *base, const struct local_handshake *handshake, unsigned *ret_connection)
{
    struct unix_link *link = link_of(base);
    int fd;
    int rc = local_dial(handshake, &fd);
    if (rc == LOCKSTEP_EFOREIGN) link->refused++;
    if (rc != 0) return rc == LOCKSTEP_ENOMEM ? LOCKSTEP_EFULL : LOCKSTEP_EUNREACHABLE;

    struct place *place = place_open(link, fd, PLACE_GREETING);
    if (place == NULL) return LOCKSTEP_EFULL;
    *ret_connection = place->number;
    return 0;
}

/* The reason for a missing grant, for the log. */
static const char *greeting_text(int rc, const struct local_reply *reply)
{
    switch (rc) {
    case 0: return reply->why;
    case LOCKSTEP_ECLOSED: return "it closed the connection without an answer";
    case LOCKSTEP_EVERSION: return "it speaks another version of the local protocol";
    case LOCKSTEP_ENOMEM:
        return "this node has no free file descriptor for the shared memory; raise the limit of open files (ulimit -n)";
    default: return "it does not speak the local protocol";
    }
}

/* Read the reply to our handshake, if it has arrived, and pass the granted descriptors to the owner. */
static void place_read_reply(struct place *place)
{
    struct unix_link *link = place->link;
    struct local_reply reply;
    int fds[LOCAL_FDS];
    int rc = local_greeted(place->fd, &reply, fds);
    if (rc == LOCKSTEP_EUNAVAILABLE) return;

    if (rc != 0 || reply.error != 0) {
        if (rc == LOCKSTEP_EVERSION || rc == LOCKSTEP_EPROTO) link->refused++;
        place_lost(place, greeting_text(rc, &reply));
        return;
    }

    const struct local_grant grant = {.ring_fd = fds[0], .page_fd = fds[1]};
    place->state = PLACE_OPEN;
    if (link->owner.granted(link->owner.context, place->number, &reply, &grant) != 0) {
        link->refused++;
        place_close(place);
    }
    link->owner.wake(link->owner.context);
}

/* --- accepted --- */

static void place_handshake(struct place *place);

/* Evict the oldest unidentified connection. If its handshake has arrived in the meantime, serve the handshake
 * instead: a burst of connections in one iteration must not displace a legitimate process. */
static void unix_unidentified_crowd_out(struct unix_link *link)
{
    struct place *oldest = NULL;
    for (unsigned i = 0; i < PLACES_MAX; i++) {
        struct place *place = &link->places[i];
        if (place->state != PLACE_UNIDENTIFIED) continue;
        if (oldest == NULL || place->deadline_ms < oldest->deadline_ms) oldest = place;
    }

    lk_assert(oldest != NULL);
    place_handshake(oldest);
    if (oldest->state == PLACE_UNIDENTIFIED) place_lost(oldest, "");
}

static void unix_listener_event(uv_poll_t *poll, int status, int events)
{
    (void)status;
    (void)events;
    struct unix_link *link = poll->data;

    for (unsigned i = 0; i < LOCAL_ACCEPTS_PER_ITERATION_MAX; i++) {
        int fd = accept4(link->listen_fd, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);
        if (fd < 0) {
            if (errno == ECONNABORTED || errno == EINTR) continue;
            if (errno != EAGAIN) { /* no descriptors or memory: polling would report the same again immediately */
                (void)uv_poll_stop(link->listener);
                link->listen_paused_until_ms = uv_now(link->loop) + LOCAL_LISTEN_PAUSE_MS;
                unix_timer_arm(link);
            }
            return;
        }

        /* Abstract socket names have no permissions, so this check is the access control. */
        if (!fds_is_same_user(fd)) {
            link->refused++;
            close(fd);
            continue;
        }

        if (link->unidentified_count == LOCAL_UNIDENTIFIED_MAX) unix_unidentified_crowd_out(link);
        if (place_open(link, fd, PLACE_UNIDENTIFIED) == NULL) link->refused++;
    }
}

/* Read the handshake of an accepted connection, if it has arrived. The owner decides, and the reply is sent here. */
static void place_handshake(struct place *place)
{
    struct unix_link *link = place->link;
    uint8_t packet[LOCAL_REPLY_BYTES];
    struct local_handshake handshake;
    struct local_reply reply = {0};
    struct local_grant grant = {.ring_fd = -1, .page_fd = -1};

    ssize_t got = fds_receive(place->fd, packet, sizeof packet, NULL, 0);
    if (got == LOCKSTEP_EUNAVAILABLE) return;
    if (got < 0) {
        place_lost(place, "");
        return;
    }

    int rc = local_handshake_read(packet, (size_t)got, &handshake);
    if (rc == LOCKSTEP_EVERSION)
        (void)snprintf(reply.why, sizeof reply.why, "this node speaks version %d of the local protocol",
                       LOCAL_PACKET_VERSION);
    if (rc == 0) {
        rc = link->owner.judge(link->owner.context, place->number, &handshake, &reply, &grant);
        if (rc == 0) { /* the connection belongs to the owner from here on */
            place->state = PLACE_OPEN;
            link->unidentified_count--;
        }
    }

    /* A rejection is answered too, with the reason but without the descriptors. */
    reply.error = rc;
    local_reply_write(&reply, packet);
    const int fds[LOCAL_FDS] = {grant.ring_fd, grant.page_fd};
    int sent = fds_send(place->fd, packet, sizeof packet, fds, rc == 0 ? LOCAL_FDS : 0);

    if (rc != 0 || sent != 0)
        place_lost(place, "it did not read the answer");
    else
        link->owner.wake(link->owner.context);
}

/* --- open --- */

enum packet_result {
    PACKET_NONE,
    PACKET_DOORBELL,
    PACKET_OTHER, /* a packet for the owner, or the connection has ended */
};

/* Read one packet from an open connection. The connection may be closed when this returns PACKET_OTHER. */
static enum packet_result place_packet(struct place *place)
{
    struct unix_link *link = place->link;
    ssize_t got = fds_receive(place->fd, link->packet, sizeof link->packet, NULL, 0);
    if (got == LOCKSTEP_EUNAVAILABLE) return PACKET_NONE;
    if (got == 1 && link->packet[0] == LOCAL_DOORBELL) return PACKET_DOORBELL;

    if (got == LOCKSTEP_ECLOSED) {
        place_lost(place, "it closed the connection");
    } else if (got < 0) {
        link->refused++;
        place_lost(place, "it violated the local protocol");
    } else if (link->owner.packet(link->owner.context, place->number, link->packet, (size_t)got) != 0) {
        link->refused++;
        place_lost(place, "it sent an unknown packet");
    }
    return PACKET_OTHER;
}

/* Handle input on an open connection, and wake the node. */
static void place_packets(struct place *place)
{
    struct unix_link *link = place->link;
    enum packet_result got = place_packet(place);
    if (got == PACKET_NONE) return;

    link->owner.wake(link->owner.context);
    if (got != PACKET_DOORBELL) return;

    /* Normally one read per event is enough. If doorbells arrive quickly, drain the socket to see how many are
     * queued: a well-behaved process rings once per sleep, so a long queue is a flood. */
    uint64_t now = uv_now(link->loop);
    if (place->doorbell_ms != now) {
        place->doorbell_ms = now;
        place->doorbells = 0;
    }
    place->doorbells++;
    if (place->doorbells < DOORBELLS_QUICK) return;

    for (unsigned doorbells = 0; doorbells < DOORBELLS_MAX; doorbells++)
        if (place_packet(place) != PACKET_DOORBELL) return;
    link->refused++;
    place_lost(place, "it sent too many doorbells");
}

static void place_event(uv_poll_t *poll, int status, int events)
{
    struct place *place = poll->data;
    (void)events;
    switch (place->state) {
    case PLACE_GREETING: place_read_reply(place); break;
    case PLACE_UNIDENTIFIED: place_handshake(place); break;
    case PLACE_OPEN: place_packets(place); break;
    default: lk_unreachable();
    }

    /* libuv has stopped polling after an error. Even if the reads above succeeded, the connection is useless now. */
    if (status != 0 && place->state != PLACE_CLOSING) place_lost(place, "its connection failed");
}

/* Close the connections that have not completed their handshake in time, and resume listening after a pause. */
static void unix_tick(uv_timer_t *timer)
{
    struct unix_link *link = timer->data;
    uint64_t now = uv_now(link->loop);
    for (unsigned i = 0; i < PLACES_MAX; i++) {
        struct place *place = &link->places[i];
        bool waits = place->state == PLACE_GREETING || place->state == PLACE_UNIDENTIFIED;
        if (!waits || now < place->deadline_ms) continue;

        /* If the timer fires much too late, this process was itself suspended, and the answer may be waiting unread.
         * Restart the timeout instead of blaming the other side. */
        if (now < place->deadline_ms + LATE_MS)
            place_lost(place, "it does not answer");
        else
            place->deadline_ms = now + LOCAL_HANDSHAKE_MS;
    }

    if (link->listen_paused_until_ms != 0 && now >= link->listen_paused_until_ms) {
        link->listen_paused_until_ms = 0;
        if (link->listener != NULL) (void)uv_poll_start(link->listener, UV_READABLE, unix_listener_event);
    }

    unix_timer_arm(link);
}

/* Start the timer for the earliest deadline. */
static void unix_timer_arm(struct unix_link *link)
{
    uint64_t due = UINT64_MAX, now = uv_now(link->loop);
    for (unsigned i = 0; i < PLACES_MAX; i++) {
        const struct place *place = &link->places[i];
        bool waits = place->state == PLACE_GREETING || place->state == PLACE_UNIDENTIFIED;
        if (waits && place->deadline_ms < due) due = place->deadline_ms;
    }
    if (link->listen_paused_until_ms != 0 && link->listen_paused_until_ms < due) due = link->listen_paused_until_ms;

    if (due == UINT64_MAX)
        (void)uv_timer_stop(&link->timer);
    else
        (void)uv_timer_start(&link->timer, unix_tick, due > now ? due - now : 0, 0);
}

/* --- local_link_ops --- */

static void unix_attach(struct local_link *base, const struct local_link_owner *owner)
{
    link_of(base)->owner = *owner;
}

static void listener_closed(uv_handle_t *handle)
{
    struct unix_link *link = handle->data;
    free(handle);
    unix_handle_gone(link);
}

static void listener_close(struct unix_link *link)
{
    if (link->listener == NULL) return;
    uv_close((uv_handle_t *)link->listener, listener_closed);
    close(link->listen_fd);
    link->listener = NULL;
    link->listen_paused_until_ms = 0;
}

static int unix_listen(struct local_link *base, uint64_t cluster_id, raft_member member_id)
{
    struct unix_link *link = link_of(base);
    struct sockaddr_un address;
    listener_close(link);
    if (cluster_id == 0) return 0;

    socklen_t bytes = local_address(cluster_id, member_id, &address);
    int rc = LOCKSTEP_EIO;
    uv_poll_t *listener = malloc(sizeof *listener);
    int fd = socket(AF_UNIX, SOCK_SEQPACKET | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0 || listener == NULL) goto fail;

    if (bind(fd, (const struct sockaddr *)&address, bytes) != 0) {
        rc = errno == EADDRINUSE ? LOCKSTEP_EEXIST : LOCKSTEP_EIO;
        goto fail;
    }
    if (listen(fd, LOCAL_BACKLOG) != 0 || uv_poll_init(link->loop, listener, fd) != 0) goto fail;

    listener->data = link;
    link->handles++;
    link->listener = listener;
    link->listen_fd = fd;
    (void)uv_poll_start(listener, UV_READABLE, unix_listener_event);
    return 0;

fail:
    if (fd >= 0) close(fd);
    free(listener);
    return rc;
}

static struct place *unix_place(struct local_link *base, unsigned connection)
{
    lk_assert(connection < LOCAL_CONNECTIONS_MAX);
    struct place *place = link_of(base)->numbers[connection];
    lk_assert(place != NULL);
    return place;
}

static bool unix_doorbell(struct local_link *base, unsigned connection)
{
    static const uint8_t doorbell = LOCAL_DOORBELL;
    /* A full socket holds an unread doorbell, which is enough. A lost connection is reported by the poll. */
    return fds_send(unix_place(base, connection)->fd, &doorbell, 1, NULL, 0) != LOCKSTEP_EIO;
}

static int unix_send(struct local_link *base, unsigned connection, const void *bytes, size_t count)
{
    lk_assert(count > 1 && count <= LOCAL_ANSWER_BYTES_MAX);
    return fds_send(unix_place(base, connection)->fd, bytes, count, NULL, 0);
}

static void unix_end(struct local_link *base, unsigned connection)
{
    place_close(unix_place(base, connection));
}

static uint64_t unix_now_ns(struct local_link *base)
{
    (void)base;
    return uv_hrtime();
}

static uint64_t unix_refused(const struct local_link *base)
{
    return ((const struct unix_link *)base)->refused;
}

static void timer_closed(uv_handle_t *handle)
{
    unix_handle_gone(handle->data);
}

static void unix_close(struct local_link *base)
{
    struct unix_link *link = link_of(base);
    lk_assert(!link->closing);
    link->closing = true;

    listener_close(link);
    for (unsigned i = 0; i < PLACES_MAX; i++) {
        struct place *place = &link->places[i];
        if (place->state != PLACE_FREE && place->state != PLACE_CLOSING) place_close(place);
    }
    uv_close((uv_handle_t *)&link->timer, timer_closed);
}

static const struct local_link_ops unix_ops = {
    .attach = unix_attach,
    .listen = unix_listen,
    .dial = unix_dial,
    .doorbell = unix_doorbell,
    .send = unix_send,
    .end = unix_end,
    .now_ns = unix_now_ns,
    .refused = unix_refused,
    .close = unix_close,
};

int local_unix_open(uv_loop_t *loop, struct local_link **ret)
{
    struct unix_link *link = calloc(1, sizeof *link);
    if (link == NULL) return LOCKSTEP_ENOMEM;

    link->base.ops = &unix_ops;
    link->loop = loop;

    int rc = uv_timer_init(loop, &link->timer);
    lk_assert(rc == 0);
    link->timer.data = link;
    link->handles = 1;

    *ret = &link->base;
    return 0;
}
