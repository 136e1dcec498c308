/* SPDX-License-Identifier: Apache-2.0 */
/* output_queue.h - keeps output in a temporary file until the consumer of standard output takes it. An export holds a
 * reader on a node, and must not hold it for as long as a pager or a slow script needs.
 * Thread: main. A failure of standard output is left for output_is_read(). */
#ifndef LOCKSTEP_CLI_STATE_OUTPUT_QUEUE_H
#define LOCKSTEP_CLI_STATE_OUTPUT_QUEUE_H

#include <stdbool.h>
#include <stdio.h>
#include <sys/types.h>

struct output_queue {
    FILE *file; /* the caller prints here; stdout = nothing is queued */
    off_t sent_bytes;
};

/* Nothing is queued if standard output is a regular file, or if the host has no writable temporary directory. */
struct output_queue output_queue_open(void);

/* Copy to standard output what it takes immediately, or everything if `waits`. Returns false with errno if the
 * temporary file has failed. */
bool output_queue_send(struct output_queue *queue, bool waits);

/* Drop whatever has not been sent. */
void output_queue_close(struct output_queue *queue);

#endif
