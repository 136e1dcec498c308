/* SPDX-License-Identifier: Apache-2.0 */
/* diagnostics.h - the server log on stderr, in the format `time level node module: text key=value`, or as JSON.
 *
 * Any thread may log, and logging never blocks. Because a write to stderr can block, a dedicated thread takes lines
 * from a bounded queue and writes them. When the queue is full, lines are dropped, and their number is logged later.
 * Each thread's lines stay in order. A line is written whole, with control characters replaced by spaces. */
#ifndef LOCKSTEP_SERVER_LOG_DIAGNOSTICS_H
#define LOCKSTEP_SERVER_LOG_DIAGNOSTICS_H

#include <stdbool.h>
#include <stdint.h>

#include "base/buffer.h"
#include "server/node/node_env.h"

enum { DIAGNOSTICS_LINE_BYTES_MAX = 1000, DIAGNOSTICS_LINES_MAX = 1024, DIAGNOSTICS_LINES_KEPT = 2000 };

enum {
    DIAGNOSTICS_DEBUG = 1, /* also write lines of NODE_LOG_DEBUG */
    DIAGNOSTICS_JSON = 2,  /* write as diagnostics_write_json() does; the kept lines remain text */
};

struct diagnostics;

/* Allocates, starts a thread. ENOMEM.
 * node   the name shown in each line; copied
 * fd     where lines are written; stays open
 * flags  DIAGNOSTICS_DEBUG and DIAGNOSTICS_JSON, or 0 */
int diagnostics_open(const char *node, int fd, unsigned flags, struct diagnostics **ret);

/* Flush the queue for at most 500 ms. If a write is still blocked then, the thread is detached and frees the memory
 * later. Accepts NULL. */
void diagnostics_close(struct diagnostics *log);

/* How many lines were dropped so far. */
uint64_t diagnostics_dropped(const struct diagnostics *log);

/* Log a line. `text` has no newline, and is truncated at DIAGNOSTICS_LINE_BYTES_MAX. Thread: any. */
void diagnostics_line(struct diagnostics *log, enum node_log_level level, const char *module, const char *text);
void diagnostics_format(struct diagnostics *log, enum node_log_level level, const char *module, const char *format, ...)
    __attribute__((format(printf, 4, 5)));

/* Copy the last DIAGNOSTICS_LINES_KEPT lines, oldest first, excluding the state machine's output and dropped lines.
 * Never blocks: returns false if a line is being added, and the caller should retry. Thread: any. */
bool diagnostics_copy_kept(struct diagnostics *log, struct buffer *to);

struct diagnostics_record {
    uint64_t time_ns; /* since 1970 */
    enum node_log_level level;
    const char *node, *module; /* names of at most 63 bytes; the node is "" if it is not known */
    const char *message;       /* any bytes */
    size_t message_bytes;
};

/* Write a line of the JSON log now, without the queue. A long message takes several lines, of which all but the last
 * have "partial":true. For journald, a line begins with a syslog priority, which journald removes.
 * Thread: any but the loop of a running node, because the write may block. Allocates nothing. */
void diagnostics_write_json(int fd, struct diagnostics_record record);

/* Write only the first of those lines. Returns how many bytes of the message it has: fewer than PIPE_BUF. */
size_t diagnostics_write_json_part(int fd, struct diagnostics_record record);

#endif
