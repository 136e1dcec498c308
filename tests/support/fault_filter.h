/* SPDX-License-Identifier: Apache-2.0 */
/* fault_filter.h - loses, delays or repeats messages between nodes, and simulates partitions, for tests. A filter on
 * top of another transport.
 * Thread: loop. Delayed messages are copied to the heap: no other transport allocates while it runs.
 *
 * Rules are written on lines of their own or are separated by ';'. '#' begins a comment. Later rules replace earlier
 * rules for the same peer and direction:
 *     peer=n2, dir=out, delay=50ms        messages to n2 arrive 50 ms later, in order
 *     loss=1%, duplicate=2%               without peer= and dir=: all peers, both directions
 *     peer=n3, partition                  no message passes to or from n3
 *     peer=n3, dir=in, partition          only messages from n3 are lost
 *     peer=n2, none                       n2 without faults
 * A percentage has up to three decimal places.
 * "@FILE" names a file of rules. The file is checked every 20 ms and read again when it has changed; to change the
 * rules, write a new file and rename it. A missing file means no faults. A file with an error is reported, and the
 * previous rules stay.
 * Each node applies the rules to its own side. A hang-up keeps its place after delayed messages, and only `partition`
 * hides it. The TCP connections stay up; to break TCP itself, use a network namespace. */
#ifndef LOCKSTEP_TESTS_SUPPORT_FAULT_FILTER_H
#define LOCKSTEP_TESTS_SUPPORT_FAULT_FILTER_H

#include "transport/tcp/tcp.h"

enum { FAULT_RULES_BYTES_MAX = 4096, FAULT_HELD_BYTES_MAX = 256 << 20 /* for each direction of each peer */ };

struct fault_options {
    uv_loop_t *loop;
    struct transport_owner owner; /* the same as the inner transport's */
    struct transport *inner;      /* closed with this transport */
    unsigned peer_count;
    const char *peers[RAFT_MEMBERS_MAX]; /* names by peer number; copied */
    const char *rules;                   /* the rules, or "@FILE" */
    uint64_t seed;
    /* Receives a line for people when rules were read or have an error. */
    void *report_context;
    void (*report)(void *context, const char *text);
};

/* EINVAL: `why` names the rule. ENOMEM. On error `inner` still belongs to the caller. */
int fault_open(const struct fault_options *options, struct transport **ret, char *why, size_t why_capacity);

#endif
