/* SPDX-License-Identifier: Apache-2.0 */
/* diagnostics.h - log lines for people on stderr: `time level node module: text key=value`.
 * Thread: any thread writes a line, and never waits. A separate thread takes the lines from a bounded queue and
 * writes them, because a write to stderr may block. Owns: the queue and that thread.
 * If the queue is full, a line is dropped and counted. The count gets its own line as soon as there is space.
 * The lines of a thread stay in order. Each line is written whole, with control characters replaced. */
#ifndef LOCKSTEP_SERVER_DIAGNOSTICS_H
#define LOCKSTEP_SERVER_DIAGNOSTICS_H

#include <stdbool.h>
#include <stdint.h>

#include "base/buffer.h"
#include "server/node/node_env.h"

enum { DIAGNOSTICS_LINE_BYTES_MAX = 1000, DIAGNOSTICS_LINES_MAX = 1024, DIAGNOSTICS_LINES_KEPT = 2000 };

struct diagnostics;

/* Allocates, starts a thread. ENOMEM.
 * node   the name shown in each line; copied
 * fd     where lines are written; stays open
 * debug  also write lines of NODE_LOG_DEBUG */
int diagnostics_open(const char *node, int fd, bool debug, struct diagnostics **ret);
/* Write the queued lines for at most 500 ms, then end. If a write still blocks, the thread is left running and keeps
 * its memory. Takes NULL. */
void diagnostics_close(struct diagnostics *log);

/* How many lines were dropped so far. */
uint64_t diagnostics_dropped(const struct diagnostics *log);

/* Write a line. text  without newline, truncated at DIAGNOSTICS_LINE_BYTES_MAX. Thread: any. */
void diagnostics_line(struct diagnostics *log, enum node_log_level level, const char *module, const char *text);
void diagnostics_format(struct diagnostics *log, enum node_log_level level, const char *module, const char *format, ...)
    __attribute__((format(printf, 4, 5)));

/* Copy the last DIAGNOSTICS_LINES_KEPT lines, the oldest first. Lines of the machine and dropped lines are not kept.
 * Never waits. ret  false: a line is being added; try again. Thread: any. */
bool diagnostics_copy_kept(struct diagnostics *log, struct buffer *to);

#endif
