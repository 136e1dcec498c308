/* SPDX-License-Identifier: Apache-2.0 */
/* sim_net.c - see sim_net.h.
 *
 * An *end* is one host's attachment to the network, with an inbox sorted by arrival time. Ends have fixed numbers. A
 * *peer number* is private to one node, and may be reassigned when the membership changes; end_of[] translates.
 * Handshakes are not messages here: both nodes' callbacks are called directly, and take no simulated time. */
#include "kit/sim/host/sim_net.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "lockstep/errors.h"

#define SECOND_NS           UINT64_C(1000000000)
#define PARTIAL_INTERVAL_NS UINT64_C(20000000) /* how often a receiver sees more of a large message */

enum { MESSAGE_OVERHEAD_BYTES = 112 }; /* header and fields */

struct shaped_link {
    struct sim_net_shape shape;
    uint64_t busy_until_ns; /* when the last byte that was sent so far enters the link */
};

struct packet {
    struct packet *next; /* by due time, then by sending */
    uint64_t due_ns;
    unsigned from;
    unsigned peer;       /* the sender's peer number at the receiver */
    uint32_t generation; /* of that number; the message is lost if the number has gone to another peer */
    raft_member from_id;
    uint8_t type;
    bool partial;
    struct raft_message message;
    size_t bytes;
    uint8_t body[];
};

struct net_end {
    struct transport transport; /* first, so that the ops can cast to the end */
    struct sim_net *net;
    unsigned peer;
    bool attached, mute;
    struct transport_owner owner;
    struct transport_handshake handshake;
    struct packet *inbox;              /* ordered */
    struct packet *handed;             /* returned by next(), and not consumed yet */
    unsigned end_of[RAFT_MEMBERS_MAX]; /* by peer number; RAFT_MEMBERS_MAX = nobody, or not dialled */
    uint32_t generation[RAFT_MEMBERS_MAX];
    char peers[RAFT_MEMBERS_MAX][TRANSPORT_NAME_BYTES_MAX + TRANSPORT_ADDRESS_BYTES_MAX];

    /* By peer. */
    int refused[RAFT_MEMBERS_MAX];          /* the peer's error for our handshake */
    int refuses[RAFT_MEMBERS_MAX];          /* our error for the peer's handshake */
    raft_member accepted[RAFT_MEMBERS_MAX]; /* the member that answered the last handshake; 0 = none, or gone */
    char reason[RAFT_MEMBERS_MAX][TRANSPORT_REASON_BYTES_MAX];
};

struct sim_net {
    struct random *random;
    const uint64_t *now_ns;
    struct sim_net_faults faults;
    struct sim_net_watch watch;
    void (*edit_report[RAFT_MEMBERS_MAX])(uint8_t *body, size_t *bytes);
    struct net_end ends[RAFT_MEMBERS_MAX];
    bool is_in_handshake; /* a handshake is being checked; the callback may ask for a peer's status */
    bool partitioned[RAFT_MEMBERS_MAX][RAFT_MEMBERS_MAX];
    struct shaped_link links[RAFT_MEMBERS_MAX][RAFT_MEMBERS_MAX];
};

struct sim_net *sim_net_open(struct random *random, const uint64_t *now_ns)
{
    struct sim_net *net = calloc(1, sizeof *net);
    lk_assert(net != NULL);
    net->random = random;
    net->now_ns = now_ns;
    return net;
}

static void inbox_clear(struct net_end *end)
{
    free(end->handed);
    end->handed = NULL;
    while (end->inbox != NULL) {
        struct packet *packet = end->inbox;
        end->inbox = packet->next;
        free(packet);
    }
}

void sim_net_close(struct sim_net *net)
{
    if (net == NULL) return;
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) inbox_clear(&net->ends[i]);
    free(net);
}

void sim_net_faults_set(struct sim_net *net, const struct sim_net_faults *faults)
{
    net->faults = *faults;
}

void sim_net_partition(struct sim_net *net, unsigned from, unsigned to, bool partitioned)
{
    net->partitioned[from][to] = partitioned;
    if (!partitioned) return;

    for (struct packet **at = &net->ends[to].inbox; *at != NULL;) {
        struct packet *packet = *at;
        if (packet->from != from) {
            at = &packet->next;
            continue;
        }
        *at = packet->next;
        free(packet);
    }
}

void sim_net_shape(struct sim_net *net, unsigned from, unsigned to, struct sim_net_shape shape)
{
    net->links[from][to].shape = shape;
}

static void inbox_insert(struct net_end *to, struct packet *packet, uint64_t due_ns)
{
    packet->due_ns = due_ns;
    struct packet **at = &to->inbox;
    while (*at != NULL && (*at)->due_ns <= packet->due_ns) at = &(*at)->next;
    packet->next = *at;
    *at = packet;
}

/* Let the receiver see the packet's header at intervals, while the body arrives. */
static void deliver_partials(struct net_end *to, const struct packet *packet, uint64_t first_byte_ns,
                             uint64_t last_byte_ns)
{
    for (uint64_t at_ns = first_byte_ns + PARTIAL_INTERVAL_NS; at_ns < last_byte_ns; at_ns += PARTIAL_INTERVAL_NS) {
        struct packet *header = malloc(sizeof *header);
        lk_assert(header != NULL);
        *header = *packet;
        header->partial = true;
        header->bytes = 0;
        inbox_insert(to, header, at_ns);
    }
}

/* Queue the packet for the time at which it arrives. The network owns the packet from now on. */
static void deliver(struct sim_net *net, struct net_end *to, struct packet *packet)
{
    struct shaped_link *link = &net->links[packet->from][to->peer];
    const struct sim_net_shape shape = link->shape;
    if (shape.delay_ns == 0 && shape.bytes_per_second == 0) {
        uint64_t delay_ns = random_between(net->random, net->faults.delay_ns_min, net->faults.delay_ns_max);
        inbox_insert(to, packet, *net->now_ns + delay_ns);
        return;
    }

    /* A link with a limited bandwidth sends one message at a time, so this message waits for the earlier ones. */
    uint64_t wire_bytes = MESSAGE_OVERHEAD_BYTES + packet->bytes;
    uint64_t sending_ns = shape.bytes_per_second != 0 ? wire_bytes * SECOND_NS / shape.bytes_per_second : 0;
    uint64_t begin_ns = MAX(*net->now_ns, link->busy_until_ns);
    link->busy_until_ns = begin_ns + sending_ns;

    uint64_t first_byte_ns = begin_ns + shape.delay_ns;
    deliver_partials(to, packet, first_byte_ns, first_byte_ns + sending_ns);
    inbox_insert(to, packet, first_byte_ns + sending_ns);
}

static struct packet *packet_copy(const struct packet *packet)
{
    struct packet *copy = malloc(sizeof *copy + packet->bytes);
    lk_assert(copy != NULL);
    memcpy(copy, packet, sizeof *copy + packet->bytes);
    return copy;
}

void sim_net_mute(struct sim_net *net, unsigned peer)
{
    net->ends[peer].mute = true;
}

void sim_net_edit_reports(struct sim_net *net, unsigned from, void (*edit)(uint8_t *body, size_t *bytes))
{
    net->edit_report[from] = edit;
}

void sim_net_watch_set(struct sim_net *net, const struct sim_net_watch *watch)
{
    net->watch = *watch;
}

/* Make a message without a body from `from` to `to`. Returns NULL if `to` is not attached or has no such peer. */
static struct packet *packet_between(const struct sim_net *net, unsigned from, unsigned to, uint8_t type)
{
    const struct net_end *end = &net->ends[to];
    unsigned peer = 0;
    while (peer < RAFT_MEMBERS_MAX && end->end_of[peer] != from) peer++;
    if (!end->attached || peer == RAFT_MEMBERS_MAX) return NULL;

    struct packet *packet = calloc(1, sizeof *packet);
    lk_assert(packet != NULL);
    packet->from = from;
    packet->peer = peer;
    packet->generation = end->generation[peer];
    packet->from_id = net->ends[from].handshake.member_id;
    packet->type = type;
    return packet;
}

void sim_net_forge(struct sim_net *net, unsigned from, unsigned to, const struct raft_message *message)
{
    struct packet *packet = packet_between(net, from, to, MESSAGE_RAFT);
    if (packet == NULL) return;
    packet->message = *message;
    deliver(net, &net->ends[to], packet);
}

void sim_net_disconnect(struct sim_net *net, unsigned from, unsigned to)
{
    sim_net_partition(net, from, to, true);
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (net->ends[from].end_of[peer] == to) net->ends[from].accepted[peer] = 0;
}

void sim_net_hang_up(struct sim_net *net, unsigned from, unsigned to)
{
    struct packet *packet = net->partitioned[from][to] ? NULL : packet_between(net, from, to, MESSAGE_HANGUP);
    if (packet == NULL) return;

    /* As on TCP, the hang-up arrives after every message that the sender has in flight. */
    packet->due_ns = *net->now_ns + random_between(net->random, net->faults.delay_ns_min, net->faults.delay_ns_max);
    struct packet **at = &net->ends[to].inbox, **after = at;
    for (; *at != NULL; at = &(*at)->next) {
        if ((*at)->from == from && packet->due_ns < (*at)->due_ns) packet->due_ns = (*at)->due_ns;
        if ((*at)->from == from || (*at)->due_ns <= packet->due_ns) after = &(*at)->next;
    }
    packet->next = *after;
    *after = packet;
}

/* Whether a node listens at this peer's address. The port must also match the port in that node's handshake. */
static bool listens(const struct net_end *end, unsigned peer)
{
    const struct net_end *to = &end->net->ends[end->end_of[peer]];
    const char *dialled = strchr(end->peers[peer], ' '); /* NULL: no address was set */
    return to->attached && to != end && (dialled == NULL || strcmp(dialled + 1, to->handshake.address) == 0);
}

static void net_report_dial(const struct net_end *end, unsigned peer, int result)
{
    const char *set = strchr(end->peers[peer], ' '); /* as in listens() */
    const char *address = set != NULL ? set + 1 : end->net->ends[end->end_of[peer]].handshake.address;
    if (end->owner.dialled != NULL) end->owner.dialled(end->owner.context, peer, address, result);
}

/* Exchange handshakes, and return whether both ends accept. *ret_peer is the dialler's number at the dialled end. Ends
 * that exchanged handshakes before their link was partitioned stay connected. */
static bool net_exchange_handshakes(struct net_end *end, unsigned peer, unsigned *ret_peer)
{
    if (end->end_of[peer] == RAFT_MEMBERS_MAX) return false;

    struct net_end *to = &end->net->ends[end->end_of[peer]];
    char *reason = end->reason[peer];
    unsigned dialled = peer;
    *ret_peer = RAFT_MEMBERS_MAX;
    if (!listens(end, peer)) {
        snprintf(reason, TRANSPORT_REASON_BYTES_MAX, "connection refused");
        net_report_dial(end, peer, LOCKSTEP_EUNREACHABLE);
        return false;
    }

    bool is_partitioned = end->net->partitioned[end->peer][to->peer] || end->net->partitioned[to->peer][end->peer];
    if (is_partitioned && end->accepted[peer] != to->handshake.member_id) {
        snprintf(reason, TRANSPORT_REASON_BYTES_MAX, "no answer");
        net_report_dial(end, peer, LOCKSTEP_EUNREACHABLE);
        return false;
    }

    struct transport_known known = {0};
    lk_assert(!end->net->is_in_handshake);
    end->net->is_in_handshake = true;
    end->handshake.lineage.dialled_crc = transport_address_crc(to->handshake.address); /* see listens() */
    struct transport_handshake answer = to->handshake;
    if (end->handshake.cluster_id == 0) answer.cluster_id = 0; /* as transport/tcp/accept.c answers */
    end->refused[peer] = to->owner.handshake_check(to->owner.context, ret_peer, &end->handshake, reason);
    if (to->owner.peer_known != NULL) to->owner.peer_known(to->owner.context, &end->handshake, &known);
    if (end->refused[peer] == 0) known.leader[0] = 0; /* only a rejection has space for the name */
    if (end->owner.self_known != NULL)
        end->refuses[peer] = end->owner.self_known(end->owner.context, peer, &known, reason);
    if (end->refused[peer] == 0 && end->refuses[peer] == 0)
        end->refuses[peer] = end->owner.handshake_check(end->owner.context, &dialled, &answer, reason);
    end->net->is_in_handshake = false;
    net_report_dial(end, peer, end->refused[peer]);

    bool accepted = end->refused[peer] == 0 && end->refuses[peer] == 0;
    if (accepted && end->accepted[peer] == 0) {
        if (end->owner.connected != NULL) end->owner.connected(end->owner.context, peer);
        if (to->owner.connected != NULL) to->owner.connected(to->owner.context, *ret_peer);
    }
    end->accepted[peer] = accepted ? to->handshake.member_id : 0;
    if (accepted) reason[0] = 0;
    return accepted;
}

static struct packet *packet_of(const struct net_end *end, const struct transport_send *send, unsigned peer,
                                uint32_t generation)
{
    size_t bytes = send->body_bytes + send->more_bytes + send->ring_bytes + send->entries_bytes;
    struct packet *packet = malloc(sizeof *packet + bytes);
    lk_assert(packet != NULL);
    *packet = (struct packet){.from = end->peer,
                              .peer = peer,
                              .generation = generation,
                              .from_id = end->handshake.member_id,
                              .type = send->type,
                              .bytes = bytes};
    if (send->raft != NULL) packet->message = *send->raft;

    uint8_t *to = packet->body;
    if (send->body_bytes > 0) memcpy(to, send->body, send->body_bytes);
    to += send->body_bytes;
    if (send->more_bytes > 0) memcpy(to, send->more, send->more_bytes);
    to += send->more_bytes;
    if (send->ring_bytes > 0)
        memcpy(to, ring_at(end->owner.ring(end->owner.context), send->ring_from), send->ring_bytes);
    for (size_t done = 0, i = 0; done < send->entries_bytes; done += send->entries[i++].iov_len)
        memcpy(to + done, send->entries[i].iov_base, send->entries[i].iov_len);

    if (send->type == MESSAGE_REPORT && end->net->edit_report[end->peer] != NULL)
        end->net->edit_report[end->peer](packet->body, &packet->bytes);
    return packet;
}

static int net_send(struct transport *t, const struct transport_send *send)
{
    struct net_end *end = (struct net_end *)t;
    struct sim_net *net = end->net;
    unsigned peer, to = end->end_of[send->peer];
    if (end->mute) return LOCKSTEP_EUNREACHABLE;

    if (net->watch.sent != NULL && to != RAFT_MEMBERS_MAX) net->watch.sent(net->watch.context, end->peer, to, send);

    /* There are no lasting connections, so every send repeats the handshake. */
    if (!net_exchange_handshakes(end, send->peer, &peer)) return LOCKSTEP_EUNREACHABLE;

    /* A lost message still counts as sent. Only Raft messages are duplicated, because a node relies on a forwarded
     * command arriving at most once. */
    struct net_end *other = &net->ends[to];
    bool lost = net->partitioned[end->peer][to] || random_chance(net->random, net->faults.loss_per_1000, 1000);
    struct packet *packet = lost ? NULL : packet_of(end, send, peer, other->generation[peer]);
    if (!lost) deliver(net, other, packet);
    bool twice = send->type == MESSAGE_RAFT && random_chance(net->random, net->faults.duplicate_per_1000, 1000);
    if (!lost && twice) deliver(net, other, packet_copy(packet));
    return 0;
}

static uint64_t net_queued_bytes(struct transport *t, unsigned peer)
{
    (void)t;
    (void)peer;
    return 0;
}

static bool net_entries_idle(struct transport *t, unsigned peer)
{
    (void)t;
    (void)peer;
    return true; /* copied at send */
}

static bool net_next(struct transport *t, struct transport_message *ret)
{
    struct net_end *end = (struct net_end *)t;
    lk_assert(end->handed == NULL);

    struct packet *packet;
    for (;;) {
        packet = end->inbox;
        if (packet == NULL || packet->due_ns > *end->net->now_ns) return false;
        end->inbox = packet->next;
        if (packet->generation == end->generation[packet->peer]) break;
        free(packet);
    }

    end->handed = packet;
    *ret = (struct transport_message){.peer = packet->peer,
                                      .member_id = packet->from_id,
                                      .type = packet->type,
                                      .partial = packet->partial,
                                      .raft = packet->message,
                                      .body = packet->body,
                                      .body_bytes = packet->bytes};
    return true;
}

static void net_consume(struct transport *t)
{
    struct net_end *end = (struct net_end *)t;
    lk_assert(end->handed != NULL);
    free(end->handed);
    end->handed = NULL;
}

static void net_flush(struct transport *t)
{
    (void)t;
}

static int net_peer_set(struct transport *t, unsigned number, const char *name, const char *address)
{
    struct net_end *end = (struct net_end *)t;
    char peer[sizeof end->peers[0]];
    snprintf(peer, sizeof peer, "%s %s", name, address);
    if (strcmp(peer, end->peers[number]) == 0) return 0;

    /* The number now means another peer. A new generation drops the messages that are in flight from the old one. */
    memcpy(end->peers[number], peer, sizeof peer);
    end->generation[number]++;
    end->refused[number] = end->refuses[number] = 0;
    end->accepted[number] = 0;
    end->reason[number][0] = 0;
    end->end_of[number] = name[0] != 0 && address[0] != 0 ? (unsigned)atoi(address) : RAFT_MEMBERS_MAX;
    return 0;
}

static void net_handshake_set(struct transport *t, const struct transport_handshake *handshake)
{
    ((struct net_end *)t)->handshake = *handshake;
}

static void net_peer_status(struct transport *t, unsigned peer, struct transport_peer_status *ret)
{
    struct net_end *end = (struct net_end *)t;
    unsigned there;
    *ret = (struct transport_peer_status){0};

    /* While a handshake is being checked, report the earlier state and start no further handshake. */
    ret->connected_out =
        end->net->is_in_handshake ? end->accepted[peer] != 0 : net_exchange_handshakes(end, peer, &there);
    ret->connected_in = ret->connected_out;
    if (ret->connected_out) ret->member_id = end->accepted[peer];
    if (ret->connected_out) ret->boot = end->net->ends[end->end_of[peer]].handshake.boot;
    ret->refused = end->refused[peer];
    ret->refuses = end->refuses[peer];
    snprintf(ret->reason, sizeof ret->reason, "%s", end->reason[peer]);
}

static uint64_t net_frames_refused(struct transport *t)
{
    (void)t;
    return 0;
}

static void net_close(struct transport *t)
{
    struct net_end *end = (struct net_end *)t;
    sim_net_detach(end->net, end->peer);
}

static const struct transport_ops net_ops = {
    .send = net_send,
    .queued_bytes = net_queued_bytes,
    .entries_idle = net_entries_idle,
    .next = net_next,
    .consume = net_consume,
    .flush = net_flush,
    .peer_set = net_peer_set,
    .handshake_set = net_handshake_set,
    .peer_status = net_peer_status,
    .frames_refused = net_frames_refused,
    .close = net_close,
};

struct transport *sim_net_attach(struct sim_net *net, unsigned peer, const struct transport_owner *owner,
                                 const struct transport_handshake *handshake)
{
    struct net_end *end = &net->ends[peer];
    lk_assert(!end->attached);
    *end = (struct net_end){.transport.ops = &net_ops, .net = net, .peer = peer, .attached = true};
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) end->end_of[i] = i;
    end->owner = *owner;
    end->handshake = *handshake;
    return &end->transport;
}

void sim_net_detach(struct sim_net *net, unsigned number)
{
    inbox_clear(&net->ends[number]);
    net->ends[number].attached = false;

    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) net->links[i][number].busy_until_ns = 0;
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++)
        for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
            if (net->ends[i].end_of[peer] == number) net->ends[i].accepted[peer] = 0;

    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) sim_net_hang_up(net, number, i);
}

uint64_t sim_net_first_ns(const struct sim_net *net, unsigned peer)
{
    return net->ends[peer].inbox == NULL ? UINT64_MAX : net->ends[peer].inbox->due_ns;
}

bool sim_net_hands(const struct sim_net *net, unsigned peer)
{
    return net->ends[peer].handed != NULL;
}
