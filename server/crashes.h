/* SPDX-License-Identifier: Apache-2.0 */
/* crashes.h - what a node can tell about a crash of its machine: the frames of the backtrace, and the core dump.
 * X1: child processes resolve the backtraces, one after the other, and the loop waits for none. Thread: loop. */
#ifndef LOCKSTEP_SERVER_CRASHES_H
#define LOCKSTEP_SERVER_CRASHES_H

#include <uv.h>

#include "server/diagnostics.h"

struct crashes;

/* ENOMEM. */
int crashes_open(uv_loop_t *loop, struct diagnostics *log, struct crashes **ret);
/* The loop must run afterwards, until a child process has ended. Takes NULL. */
void crashes_close(struct crashes *all);
/* `backtrace_log` and `backtrace_find` of struct node_env. `directory` must stay valid until crashes_close(). */
void crashes_log_backtrace(struct crashes *all, const char *directory, const struct backtrace *backtrace);
const struct frames *crashes_find_backtrace(struct crashes *all, const char *directory,
                                            const struct backtrace *backtrace);

/* Log where the kernel puts the core dump of this child process, and the command that opens the dump. */
void crashes_log_dump(struct diagnostics *log, int pid);

/* If the arguments are those of the child process, be that process and never return. Like machine_process_main(). */
void crashes_main(int argc, char **argv);

#endif
