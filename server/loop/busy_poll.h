/* SPDX-License-Identifier: Apache-2.0 */
/* busy_poll.h - decides when the loop and the state machine poll for work instead of sleeping (transport.busy_poll).
 * Waking a thread that sleeps can take longer than its share of a command. Thread: loop. */
#ifndef LOCKSTEP_SERVER_LOOP_BUSY_POLL_H
#define LOCKSTEP_SERVER_LOOP_BUSY_POLL_H

#include <stdint.h>

/* Polling begins after this many short waits in a row. */
enum { BUSY_POLL_SHORT_WAITS = 4 };

/* Set limit_ns, and zero the rest. */
struct busy_poll {
    uint64_t limit_ns; /* the longest wait for a request that counts as short */
    uint64_t request_count;
    uint64_t request_ns; /* when request_count last changed */
    unsigned short_waits;
};

/* Call after each iteration. `request_count` is any number that changes when a command or a query has arrived.
 * Returns the time until which to poll, which is at most limit_ns after the last request; 0 = do not poll. */
uint64_t busy_poll_until_ns(struct busy_poll *poll, uint64_t request_count, uint64_t now_ns);

/* Why this process must not poll, as a static phrase for the log; NULL = nothing speaks against it. Reads files. */
const char *busy_poll_obstacle(void);

#endif
