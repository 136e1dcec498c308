/* SPDX-License-Identifier: Apache-2.0 */
/* sim_link.c - see sim_link.h.
 *
 * This stands in for the Unix sockets over which the processes of one host set up shared memory. An *end* is one
 * process, a *wire* is a connection, and a *side* is one process's half of a wire. *News* is an event in flight to a
 * side. A dial sends a handshake, and the listener answers with a *grant*, which has the descriptors of the shared
 * memory. The two sides learn of a hang-up at different times, so a wire lives until both have let go. */
#include "kit/sim/host/sim_link.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/assert.h"
#include "lockstep/errors.h"

enum { PACKETS_WAITING_MAX = 8, MS = 1000000, LATE_MS_MAX = 3000 };

enum news_kind { NEWS_HANDSHAKE, NEWS_GRANTED, NEWS_REFUSED, NEWS_NO_ANSWER, NEWS_DOORBELL, NEWS_PACKET, NEWS_ENDED };

/* One side of a connection: DIALLED, LISTENED. */
struct side {
    struct end *end;
    unsigned number;
    bool there;         /* the owner holds this side, or will be told that the connection ended */
    bool granted;       /* the handshake was accepted, and this side knows that */
    bool doorbell;      /* a doorbell is in flight */
    bool end_announced; /* NEWS_ENDED is in flight */
    uint64_t last_ns;   /* the next event is due no earlier than this */
    uint32_t packets;   /* the number of packets in flight */
};
enum { DIALLED, LISTENED };

struct sim_wire {
    struct sim_wire *next;
    struct local_handshake handshake;
    struct side sides[2];
    uint32_t news; /* the number of events that wait for either side */
};

/* An event for one side of a connection. */
struct news {
    struct news *next; /* by due time, then by sending */
    uint64_t due_ns;
    struct sim_wire *wire;
    uint8_t to, kind;
    struct local_reply reply;
    struct local_grant grant;
    const char *why;
    size_t bytes;
    uint8_t packet[];
};

struct end {
    struct local_link link; /* first, so that the ops can cast to the end */
    struct sim_links *links;
    bool open, mute, away, working;
    unsigned host;
    uint64_t (*clock)(const void *context);
    const void *clock_context;
    struct local_link_owner owner;
    uint64_t cluster_id; /* 0 = the process does not listen */
    raft_member member_id;
    struct side *numbers[LOCAL_CONNECTIONS_MAX];
    struct news *inbox;
    uint64_t refused;
};

struct sim_links {
    struct random *random;
    const uint64_t *now_ns;
    struct sim_link_faults faults;
    struct end ends[RAFT_MEMBERS_MAX];
    struct sim_wire *wires;
};

struct sim_links *sim_links_open(struct random *random, const uint64_t *now_ns)
{
    struct sim_links *links = calloc(1, sizeof *links);
    lk_assert(links != NULL);
    links->random = random;
    links->now_ns = now_ns;
    return links;
}

void sim_links_faults_set(struct sim_links *links, const struct sim_link_faults *faults)
{
    links->faults = *faults;
}

/* --- news --------------------------------------------------------------------------------------------------------- */

static void news_free(struct news *news)
{
    news->wire->news--;
    if (news->kind == NEWS_GRANTED) {
        if (news->grant.ring_fd >= 0) close(news->grant.ring_fd);
        if (news->grant.page_fd >= 0) close(news->grant.page_fd);
    }
    free(news);
}

static struct news *news_new(struct sim_wire *wire, unsigned to, enum news_kind kind, const void *bytes, size_t count)
{
    struct news *news = calloc(1, sizeof *news + count);
    lk_assert(news != NULL);
    wire->news++;
    news->wire = wire;
    news->to = (uint8_t)to;
    news->kind = (uint8_t)kind;
    news->bytes = count;
    if (count > 0) memcpy(news->packet, bytes, count);
    return news;
}

static void news_queue(struct news *news)
{
    struct news **at = &news->wire->sides[news->to].end->inbox;
    while (*at != NULL && (*at)->due_ns <= news->due_ns) at = &(*at)->next;
    news->next = *at;
    *at = news;
}

/* The events of a connection arrive in the order of sending. */
static void news_send(struct news *news)
{
    struct side *side = &news->wire->sides[news->to];
    struct sim_links *links = side->end->links;
    const struct sim_link_faults *faults = &links->faults;
    bool is_handshake = news->kind == NEWS_HANDSHAKE || news->kind == NEWS_GRANTED || news->kind == NEWS_REFUSED;

    uint64_t delay = random_between(links->random, faults->delay_ns_min, faults->delay_ns_max);
    if (is_handshake && random_chance(links->random, faults->late_per_1000, 1000))
        delay = random_below(links->random, (uint64_t)LATE_MS_MAX * MS);

    news->due_ns = *links->now_ns + delay;
    if (news->due_ns < side->last_ns) news->due_ns = side->last_ns;
    side->last_ns = news->due_ns;
    news_queue(news);
}

/* --- connections -------------------------------------------------------------------------------------------------- */

/* Free the connections that neither side holds and no event refers to. */
static void wires_sweep(struct sim_links *links)
{
    for (struct sim_wire **at = &links->wires; *at != NULL;) {
        struct sim_wire *wire = *at;
        if (wire->news > 0 || wire->sides[DIALLED].there || wire->sides[LISTENED].there) {
            at = &wire->next;
            continue;
        }
        *at = wire->next;
        free(wire);
    }
}

/* Drop all events that are in flight to this side. */
static void side_drop_events(struct side *side, struct sim_wire *wire)
{
    for (struct news **at = &side->end->inbox; *at != NULL;) {
        struct news *news = *at;
        if (news->wire != wire || &wire->sides[news->to] != side) {
            at = &news->next;
            continue;
        }
        *at = news->next;
        news_free(news);
    }
}

static void side_release(struct side *side)
{
    lk_assert(side->there);
    side->there = false;
    side->end->numbers[side->number] = NULL;
}

/* Tell the side that the connection has ended, after the events that are already in flight. */
static void side_end(struct sim_wire *wire, unsigned which, const char *why)
{
    struct side *side = &wire->sides[which];
    if (!side->there || side->end_announced) return;

    side->end_announced = true;
    struct news *news = news_new(wire, which, NEWS_ENDED, NULL, 0);
    news->why = why;
    news_send(news);
}

/* Give the side its process's lowest free connection number. Returns false if all are in use. */
static bool side_open(struct side *side)
{
    unsigned number = 0;
    while (number < LOCAL_CONNECTIONS_MAX && side->end->numbers[number] != NULL) number++;
    if (number == LOCAL_CONNECTIONS_MAX) return false;

    side->number = number;
    side->there = true;
    side->end->numbers[number] = side;
    return true;
}

/* Drop the unread handshakes of a listener that is gone, and tell each dialler. */
static void end_drop_handshakes(struct end *end)
{
    for (struct news **at = &end->inbox; *at != NULL;) {
        struct news *news = *at;
        if (news->kind != NEWS_HANDSHAKE) {
            at = &news->next;
            continue;
        }
        *at = news->next;
        side_end(news->wire, DIALLED, "it closed the connection without an answer");
        news_free(news);
    }
}

static struct sim_wire *wire_of_side(struct side *side, unsigned *ret_which)
{
    for (struct sim_wire *wire = side->end->links->wires; wire != NULL; wire = wire->next)
        for (unsigned which = DIALLED; which <= LISTENED; which++)
            if (&wire->sides[which] == side) {
                *ret_which = which;
                return wire;
            }
    lk_unreachable();
}

/* --- callbacks ---------------------------------------------------------------------------------------------------- */

/* A handshake has reached the listener, which accepts or rejects the connection. */
static void link_handle_handshake(struct news *news)
{
    struct sim_wire *wire = news->wire;
    struct side *side = &wire->sides[LISTENED];
    struct end *end = side->end;
    struct local_reply reply = {0};
    struct local_grant grant = {.ring_fd = -1, .page_fd = -1};

    if (!side_open(side)) {
        end->refused++;
        side_end(wire, DIALLED, "it closed the connection without an answer");
        return;
    }

    int rc = end->owner.judge(end->owner.context, side->number, &wire->handshake, &reply, &grant);
    reply.error = rc;
    const struct side *dialler = &wire->sides[DIALLED];
    if (rc != 0) {
        side_release(side);
        if (!dialler->there || dialler->end_announced) return;
        struct news *refusal = news_new(wire, DIALLED, NEWS_REFUSED, NULL, 0);
        refusal->reply = reply;
        news_send(refusal);
        return;
    }

    side->granted = true;

    /* Duplicate the descriptors, as passing them over a Unix socket would. */
    struct news *answer = news_new(wire, DIALLED, NEWS_GRANTED, NULL, 0);
    answer->reply = reply;
    answer->grant.ring_fd = fcntl(grant.ring_fd, F_DUPFD_CLOEXEC, 0);
    answer->grant.page_fd = fcntl(grant.page_fd, F_DUPFD_CLOEXEC, 0);
    lk_assert(answer->grant.ring_fd >= 0 && answer->grant.page_fd >= 0);

    struct sim_links *links = end->links;
    if (random_chance(links->random, links->faults.hang_up_per_1000, 1000))
        side_end(wire, DIALLED, "it closed the connection without an answer");
    if (dialler->there && !dialler->end_announced) {
        news_send(answer);
    } else {
        news_free(answer);
        side_end(wire, LISTENED, "it did not read the answer");
    }

    end->owner.wake(end->owner.context);
}

/* The listener's acceptance has reached the dialler, which may still reject the shared memory. */
static void link_handle_grant(struct news *news)
{
    struct sim_wire *wire = news->wire;
    struct side *side = &wire->sides[DIALLED];
    struct end *end = side->end;
    struct sim_links *links = end->links;
    const struct local_grant grant = news->grant;
    news->grant = (struct local_grant){.ring_fd = -1, .page_fd = -1}; /* the owner takes the descriptors */

    side->granted = true;
    if (end->owner.granted(end->owner.context, side->number, &news->reply, &grant) != 0) {
        end->refused++;
        side_release(side);
        side_end(wire, LISTENED, "it closed the connection");
    } else if (random_chance(links->random, links->faults.hang_up_per_1000, 1000)) {
        side_end(wire, DIALLED, "its connection failed");
        side_end(wire, LISTENED, "its connection failed");
    }

    end->owner.wake(end->owner.context);
}

static void side_notify_ended(struct side *side, const char *why)
{
    struct end *end = side->end;
    side_release(side);
    end->owner.ended(end->owner.context, side->number, why);
    end->owner.wake(end->owner.context);
}

static void link_handle_news(struct news *news)
{
    struct sim_wire *wire = news->wire;
    struct side *side = &wire->sides[news->to];
    struct end *end = side->end;

    if (news->kind == NEWS_HANDSHAKE) {
        link_handle_handshake(news);
        return;
    }
    if (!side->there) return;

    switch (news->kind) {
    case NEWS_GRANTED: link_handle_grant(news); break;
    case NEWS_REFUSED: side_notify_ended(side, news->reply.why); break;
    case NEWS_NO_ANSWER:
        if (side->granted) break;
        side_end(wire, LISTENED, "it closed the connection");
        side_notify_ended(side, "it does not answer");
        break;
    case NEWS_DOORBELL:
        side->doorbell = false;
        end->owner.wake(end->owner.context);
        break;
    case NEWS_PACKET:
        side->packets--;
        if (end->owner.packet(end->owner.context, side->number, news->packet, news->bytes) != 0) {
            end->refused++;
            side_end(wire, 1u - news->to, "it closed the connection");
            side_notify_ended(side, "it sent an unknown packet");
        } else {
            end->owner.wake(end->owner.context);
        }
        break;
    case NEWS_ENDED: side_notify_ended(side, news->why); break;
    default: lk_unreachable();
    }
}

void sim_link_work(struct sim_links *links, unsigned number)
{
    struct end *end = &links->ends[number];
    end->working = true;

    while (end->inbox != NULL && end->inbox->due_ns <= *links->now_ns) {
        struct news *news = end->inbox;
        end->inbox = news->next;
        link_handle_news(news);
        if (!news->wire->sides[news->to].there) side_drop_events(&news->wire->sides[news->to], news->wire);
        news_free(news);
    }

    end->working = false;
    wires_sweep(links);
}

uint64_t sim_link_first_ns(const struct sim_links *links, unsigned end)
{
    return links->ends[end].inbox == NULL ? UINT64_MAX : links->ends[end].inbox->due_ns;
}

/* --- local_link_ops ----------------------------------------------------------------------------------------------- */

static struct end *end_of(struct local_link *link)
{
    struct end *end = (struct end *)link;
    lk_assert(end->open);
    lk_assert(!end->working); /* no callback calls the link */
    return end;
}

static struct side *side_of(struct end *end, unsigned connection)
{
    lk_assert(connection < LOCAL_CONNECTIONS_MAX);
    lk_assert(end->numbers[connection] != NULL);
    return end->numbers[connection];
}

static void op_attach(struct local_link *link, const struct local_link_owner *owner)
{
    end_of(link)->owner = *owner;
}

static struct end *end_find_listener(struct end *from, uint64_t cluster_id, raft_member member_id)
{
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) {
        struct end *end = &from->links->ends[i];
        if (!end->open || end->host != from->host || end->cluster_id == 0) continue;
        if (end->cluster_id == cluster_id && end->member_id == member_id) return end;
    }
    return NULL;
}

static int op_listen(struct local_link *link, uint64_t cluster_id, raft_member member_id)
{
    struct end *end = end_of(link);
    struct sim_links *links = end->links;
    end_drop_handshakes(end);
    end->cluster_id = 0;
    if (cluster_id == 0) return 0;

    if (end_find_listener(end, cluster_id, member_id) != NULL) return LOCKSTEP_EEXIST;
    if (random_chance(links->random, links->faults.refused_per_1000, 1000))
        return random_chance(links->random, 1, 2) ? LOCKSTEP_EEXIST : LOCKSTEP_EIO;

    end->cluster_id = cluster_id;
    end->member_id = member_id;
    return 0;
}

static int op_dial(struct local_link *link, const struct local_handshake *handshake, unsigned *ret_connection)
{
    struct end *end = end_of(link), *to = end_find_listener(end, handshake->cluster_id, handshake->wanted_id);
    struct sim_links *links = end->links;
    if (to == NULL || to->away || end->away || end->mute) return LOCKSTEP_EUNREACHABLE;
    if (random_chance(links->random, links->faults.refused_per_1000, 1000))
        return random_chance(links->random, 1, 2) ? LOCKSTEP_EUNREACHABLE : LOCKSTEP_EFULL;

    struct sim_wire *wire = calloc(1, sizeof *wire);
    lk_assert(wire != NULL);
    wire->handshake = *handshake;
    wire->sides[DIALLED].end = end;
    wire->sides[LISTENED].end = to;
    if (!side_open(&wire->sides[DIALLED])) {
        free(wire);
        return LOCKSTEP_EFULL;
    }

    wire->next = links->wires;
    links->wires = wire;
    news_send(news_new(wire, LISTENED, NEWS_HANDSHAKE, NULL, 0));
    struct news *timeout = news_new(wire, DIALLED, NEWS_NO_ANSWER, NULL, 0);
    timeout->due_ns = *links->now_ns + (uint64_t)SIM_LINK_HANDSHAKE_MS * MS;
    news_queue(timeout); /* a local timeout, so not ordered with the connection's events */
    *ret_connection = wire->sides[DIALLED].number;
    return 0;
}

static bool op_doorbell(struct local_link *link, unsigned connection)
{
    unsigned which;
    struct side *side = side_of(end_of(link), connection);
    struct sim_wire *wire = wire_of_side(side, &which);
    struct side *to = &wire->sides[1 - which];
    if (side->end->mute || !to->there || to->end_announced || to->doorbell)
        return true; /* one doorbell in flight is enough */

    to->doorbell = true;
    news_send(news_new(wire, 1 - which, NEWS_DOORBELL, NULL, 0));
    return true;
}

static int op_send(struct local_link *link, unsigned connection, const void *bytes, size_t count)
{
    unsigned which;
    struct side *side = side_of(end_of(link), connection);
    struct sim_wire *wire = wire_of_side(side, &which);
    struct side *to = &wire->sides[1 - which];
    lk_assert(count > 1 && count <= LOCAL_ANSWER_BYTES_MAX);

    if (side->end->mute || !to->there || to->end_announced) return LOCKSTEP_ECLOSED;
    if (to->packets == PACKETS_WAITING_MAX) return LOCKSTEP_EFULL;
    to->packets++;
    news_send(news_new(wire, 1 - which, NEWS_PACKET, bytes, count));
    return 0;
}

static void side_close(struct side *side)
{
    unsigned which;
    struct sim_wire *wire = wire_of_side(side, &which);
    side_release(side);
    side_drop_events(side, wire);
    side_end(wire, 1 - which, "it closed the connection");
}

static void op_end(struct local_link *link, unsigned connection)
{
    struct end *end = end_of(link);
    side_close(side_of(end, connection));
    wires_sweep(end->links);
}

static uint64_t op_now_ns(struct local_link *link)
{
    const struct end *end = (struct end *)link; /* not end_of(): callbacks may read the clock too */
    return end->clock(end->clock_context);
}

static uint64_t op_refused(const struct local_link *link)
{
    return ((const struct end *)link)->refused;
}

static void op_close(struct local_link *link)
{
    struct end *end = end_of(link);
    end_drop_handshakes(end);
    for (unsigned i = 0; i < LOCAL_CONNECTIONS_MAX; i++)
        if (end->numbers[i] != NULL) side_close(end->numbers[i]);

    end->open = false;
    end->cluster_id = 0;
    lk_assert(end->inbox == NULL);
    wires_sweep(end->links);
}

static const struct local_link_ops ops = {
    .attach = op_attach,
    .listen = op_listen,
    .dial = op_dial,
    .doorbell = op_doorbell,
    .send = op_send,
    .end = op_end,
    .now_ns = op_now_ns,
    .refused = op_refused,
    .close = op_close,
};

struct local_link *sim_link_open(struct sim_links *links, unsigned number, unsigned host,
                                 uint64_t (*clock)(const void *context), const void *context)
{
    struct end *end = &links->ends[number];
    lk_assert(!end->open);
    lk_assert(end->inbox == NULL);
    *end = (struct end){.link.ops = &ops,
                        .links = links,
                        .open = true,
                        .away = end->away,
                        .host = host,
                        .clock = clock,
                        .clock_context = context};
    return &end->link;
}

/* --- the world ---------------------------------------------------------------------------------------------------- */

static void wire_fails(struct sim_wire *wire)
{
    side_end(wire, DIALLED, "its connection failed");
    side_end(wire, LISTENED, "its connection failed");
}

void sim_link_hang_up(struct sim_links *links, unsigned a, unsigned b)
{
    for (struct sim_wire *wire = links->wires; wire != NULL; wire = wire->next) {
        const struct end *dialled = wire->sides[DIALLED].end, *listened = wire->sides[LISTENED].end;
        if ((dialled == &links->ends[a] && listened == &links->ends[b]) ||
            (dialled == &links->ends[b] && listened == &links->ends[a]))
            wire_fails(wire);
    }
}

void sim_link_away(struct sim_links *links, unsigned end, bool away)
{
    links->ends[end].away = away;
    for (struct sim_wire *wire = links->wires; wire != NULL && away; wire = wire->next)
        if (wire->sides[DIALLED].end == &links->ends[end] || wire->sides[LISTENED].end == &links->ends[end])
            wire_fails(wire);
}

void sim_link_mute(struct sim_links *links, unsigned end)
{
    links->ends[end].mute = true;
}

void sim_links_close(struct sim_links *links)
{
    if (links == NULL) return;
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) lk_assert(!links->ends[i].open);
    wires_sweep(links);
    lk_assert(links->wires == NULL);
    free(links);
}
