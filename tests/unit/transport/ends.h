/* SPDX-License-Identifier: Apache-2.0 */
/* ends.h - several nodes' ends of the peer transport, for the tests of tcp and the fault filter. They use one loop,
 * loopback, a real ring each, and the test's clock, which each iteration advances by 1 ms. Received messages are copied
 * and kept in order. Thread: the test's main thread. */
#ifndef LOCKSTEP_TESTS_UNIT_TRANSPORT_ENDS_H
#define LOCKSTEP_TESTS_UNIT_TRANSPORT_ENDS_H

#include "tests/support/clock.h"
#include "transport/tcp/tcp.h"

enum { ENDS_MAX = 3, ENDS_FRAMES_MAX = 4096, ENDS_ENTRY_BYTES_MAX = 256 << 10 };

struct ends_message {
    unsigned peer;
    raft_member member_id;
    uint8_t type;
    bool partial;
    struct raft_message message;
    uint8_t *body;
    size_t body_bytes;
};

struct ends;

struct end {
    struct ends *ends;
    unsigned peer;
    int port;
    struct transport *transport; /* NULL: closed */
    struct ring *ring;
    raft_index last_index;
    uint32_t last_crc;
    log_position next_position;
    const char *refuse;    /* if set, refuse every handshake with this reason */
    const char *secret;    /* of the cluster; NULL = not known */
    bool takes_fresh;      /* also accept a handshake that names no cluster */
    bool deaf;             /* take no messages from the transport */
    struct tls_policy tls; /* used if it has a context, which ends_close() closes */
    char log[8192];
    unsigned wakes, connections[ENDS_MAX];
    int dial_results[ENDS_MAX]; /* of the last dial of each peer */
    struct ends_message messages[ENDS_FRAMES_MAX];
    unsigned message_count;
};

struct ends {
    uv_loop_t loop;
    unsigned count;
    uint64_t queued_bytes_max;
    struct end end[ENDS_MAX];
};

/* TCP_USER_TIMEOUT runs on the kernel's clock, so the transport's requests for it have no effect. The last request: */
extern struct ends_user_timeout {
    int fd, ms;
} ends_user_timeout;
/* Let the last request take effect, with a timeout of 1 ms. */
void ends_user_timeout_expire(void);

/* TCP_DEFER_ACCEPT runs on the kernel's clock too, and has no effect unless this is set before end_open(). */
extern bool ends_defer_accept;

/* Pick the ports. No transport is opened yet. */
void ends_open(struct ends *ends, unsigned count);
void ends_close(struct ends *ends);
/* Open or close the transport of one end. */
void end_open(struct end *end);
void end_close(struct end *end);
struct tcp_options end_options(struct end *end);

/* Run the loop, taking and flushing messages, until the condition holds. Returns false after UNIT_WAIT_SECONDS. */
bool ends_run(struct ends *ends, bool (*condition)(struct ends *ends, const void *context), const void *context);
/* Run for `ms` of the test's clock, and for at least one iteration. To wait for an event, use ends_run(). */
void ends_run_ms(struct ends *ends, unsigned ms);
bool ends_connected(struct ends *ends, const void *unused); /* all ends, in both directions */
void ends_connect(struct ends *ends);                       /* open all, run until connected */

struct transport_peer_status end_status(struct end *end, unsigned peer);
unsigned end_whole_messages(const struct end *end); /* not partial */
void end_forget(struct end *end);                   /* drop the messages received so far */

/* Publish one entry in the end's ring. Returns EFULL like ring_claim(). */
int end_publish(struct end *end, uint32_t payload_bytes);
/* Send entries first..last of the end's ring as one AppendEntries. */
int end_append(struct end *end, unsigned to, raft_index first, raft_index last);
int end_send(struct end *end, unsigned to, const struct raft_message *message);
int end_send_body(struct end *end, unsigned to, uint8_t type, const void *body, size_t bytes);

/* Connect a plain blocking socket to an end's listener. */
int end_dial_raw(const struct end *end);

raft_member end_member(unsigned peer);

#endif
