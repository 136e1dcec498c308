/* SPDX-License-Identifier: Apache-2.0 */
/* local.h - lets followers on the same host read the leader's ring through shared memory. Thread: loop.
 * This transport is a filter on top of another transport (`inner`), which carries all messages that shared memory
 * cannot. Raft sees the same messages as over a network, where messages may also be lost, late or repeated. */
#ifndef LOCKSTEP_TRANSPORT_SHM_LOCAL_H
#define LOCKSTEP_TRANSPORT_SHM_LOCAL_H

#include "transport/shm/local_link.h"
#include "transport/transport.h"

/* How often connections to local peers are checked, and how long to wait after a failed attempt. */
enum { LOCAL_LOOK_MS = 50, LOCAL_RETRY_MS = 1000 };
enum { LOCAL_SPARE_NS = 2000000 }; /* a follower that the leader can spare is woken at most this often */

struct local_options {
    struct transport_owner owner;         /* the same as the inner transport's */
    struct transport *inner;              /* closed with this transport */
    struct local_link *link;              /* closed with this transport */
    struct transport_handshake handshake; /* the same as the inner transport's */
    unsigned self;
    bool inner_has_tls; /* P4: memory is shared with a peer only while the inner transport is connected */
    /* Receives messages for the log. */
    void *report_context;
    void (*report)(void *context, const char *text);
};

/* Allocates a buffer for an entry, and later a mapping of the ring of each peer that is followed. ENOMEM: inner and
 * link still belong to the caller. */
int local_open(const struct local_options *options, struct transport **ret);

/* For a loop that polls between its iterations. `t` comes from local_open().
 * local_poll_enable  from now on, flush() no longer tells the peers that this node sleeps, so they ring no doorbell
 * local_poll         whether shared memory has something for next(). Makes no system call
 * local_poll_end     must precede every sleep. Announces the sleep, and wakes the owner if something has arrived (S7) */
void local_poll_enable(struct transport *t);
bool local_poll(struct transport *t);
void local_poll_end(struct transport *t);

#endif
