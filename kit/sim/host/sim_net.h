/* SPDX-License-Identifier: Apache-2.0 */
/* sim_net.h - an in-memory network behind transport/transport.h, with seeded loss, delay, duplication and partitions.
 * A send copies the message, ring bytes included. Messages are delivered in the order of their due times, and for equal
 * times in the order of sending. No pointer or hash order decides anything. One thread. */
#ifndef LOCKSTEP_KIT_SIM_HOST_SIM_NET_H
#define LOCKSTEP_KIT_SIM_HOST_SIM_NET_H

#include <stdbool.h>
#include <stdint.h>

#include "base/random.h"
#include "transport/transport.h"

struct sim_net;

struct sim_net_faults {
    uint64_t delay_ns_min, delay_ns_max; /* of every message, each drawn anew: messages overtake each other */
    uint32_t loss_per_1000;
    uint32_t duplicate_per_1000; /* of Raft's messages: a forwarded command arrives at most once on any connection */
};

struct sim_net *sim_net_open(struct random *random, const uint64_t *now_ns);
void sim_net_close(struct sim_net *net);
void sim_net_faults_set(struct sim_net *net, const struct sim_net_faults *faults);
/* Partition or heal one direction of a link. A partition loses the messages in flight. */
void sim_net_partition(struct sim_net *net, unsigned from, unsigned to, bool partitioned);
/* Partition one direction of a link so that `from` notices: `from` has no connection until the partition is healed. */
void sim_net_disconnect(struct sim_net *net, unsigned from, unsigned to);

/* The lasting speed of one direction of a link. All zero = only the delay of sim_net_faults applies. */
struct sim_net_shape {
    uint64_t delay_ns;         /* one way */
    uint64_t bytes_per_second; /* 0 = unlimited */
};
/* A shaped link behaves like a TCP connection: messages arrive in order, a small message waits behind a large one, and
 * a large message is handed out as partial while it arrives. Messages in flight keep their times. */
void sim_net_shape(struct sim_net *net, unsigned from, unsigned to, struct sim_net_shape shape);

/* End the connection on which `to` receives from `from`. Unless the link is partitioned, `to` sees a hang-up after the
 * messages in flight. The next message connects again. */
void sim_net_hang_up(struct sim_net *net, unsigned from, unsigned to);

/* Send `to` a forged message, as if it came on the connection of `from`. */
void sim_net_forge(struct sim_net *net, unsigned from, unsigned to, const struct raft_message *message);

/* Attach a node as end number `end`, which makes the node visible to its peers. Peer number n means end n, until the
 * owner assigns n to the address "END:..." with peer_set. Detaching is a crash: the messages on their way to the node
 * are lost, and all peers see a hang-up. */
struct transport *sim_net_attach(struct sim_net *net, unsigned end, const struct transport_owner *owner,
                                 const struct transport_handshake *handshake);
void sim_net_detach(struct sim_net *net, unsigned end);
/* Drop all that the node sends until it is attached again, as if its power had failed in the middle of an iteration. */
void sim_net_mute(struct sim_net *net, unsigned end);

/* A callback for every message that a node sends to an end. It runs before the network applies any fault. */
struct sim_net_watch {
    void *context;
    void (*sent)(void *context, unsigned from, unsigned to, const struct transport_send *send);
};
void sim_net_watch_set(struct sim_net *net, const struct sim_net_watch *watch);

/* Let a function change or shorten each report that `from` sends, as another build would; NULL = no more. */
void sim_net_edit_reports(struct sim_net *net, unsigned from, void (*edit)(uint8_t *body, size_t *bytes));

/* When the next message of this node becomes due; UINT64_MAX = none is on its way. */
uint64_t sim_net_first_ns(const struct sim_net *net, unsigned end);
/* Whether the message that waits to be consumed came from this network. Another transport may deliver messages too. */
bool sim_net_hands(const struct sim_net *net, unsigned end);

#endif
