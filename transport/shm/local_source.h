/* SPDX-License-Identifier: Apache-2.0 */
/* local_source.h - a part of local.c: reads the ring of a peer on this host, and acknowledges its entries in our
 * page. Thread: loop.
 *
 *   IDLE -> PULLS   [source_publish_ack] our node acknowledges an entry that the ring of its leader holds
 *   PULLS -> IDLE   [source_stop] entries rejected or dropped, reader too slow, new epoch or term, connection lost
 *
 * S1  Entries are copied, and ring_reader_copy() checks afterwards that they were not overwritten. The node checks
 *     the copy.
 * S2  An acknowledgement counts only under the epoch that is written in the same page.
 * P9  A ring is read only while its node leads, in the term in which our own node acknowledges. */
#ifndef LOCKSTEP_TRANSPORT_SHM_LOCAL_SOURCE_H
#define LOCKSTEP_TRANSPORT_SHM_LOCAL_SOURCE_H

#include "storage/shared_ring/ring_reader.h"
#include "transport/transport.h"

struct source {
    /* local.c uses connection, retry_ns, told and rung. `reader` is set when the peer has granted its ring. */
    unsigned connection;
    uint64_t retry_ns; /* do not dial before this time */
    bool told;         /* the reason for not following was reported */
    uint64_t rung;     /* value of the ring's sleep word when we last rang the peer's doorbell */

    raft_member member; /* the member that owns the ring */
    struct ring_reader *reader;
    struct ring_reader_page *page; /* our page for acknowledgements; the ring's node allocated it */

    uint64_t epoch; /* epoch under which we read the ring; 0 = we do not read */
    raft_term term;
    raft_index last; /* last entry that was handed to our node or that our node had before */
    raft_term last_term;
    ring_pos position;   /* end of entry `last` in the ring */
    raft_index settled;  /* `last` as of the previous iteration; local.c sets it in each flush */
    raft_index commit;   /* newest commit index handed to our node */
    uint64_t beat;       /* newest heartbeat handed to our node */
    struct ring_ack ack; /* copy of the acknowledgement in our page */
    bool ack_changed;    /* our page has changed since the last flush */
};

/* Whether we currently read the peer's ring, rather than receive its entries over TCP. */
static inline bool source_is_active(const struct source *source)
{
    return source->epoch != 0;
}

/* Stop reading the ring, and say so in our page. Does nothing if we do not read. */
void source_stop(struct source *source);

/* Put our node's ack for this peer into our page. False: the ack must be sent through the inner transport. */
bool source_publish_ack(struct source *source, const struct raft_message *ack);

/* Whether source_pull() would return a message. */
bool source_has_news(const struct source *source);

/* Make the next message for our node from the changes in the ring. The source must be reading (epoch is not 0).
 * self    our node's member id
 * buffer  ENTRY_BYTES_MAX bytes for the entries
 * ret     filled except `peer`
 * Errors  EUNAVAILABLE: nothing new. ELAPPED: entries were overwritten before we read them; reading has stopped.
 *         Others: the ring's content is invalid, end the connection. */
int source_pull(struct source *source, raft_member self, uint8_t *buffer, struct transport_message *ret);

#endif
