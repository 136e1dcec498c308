/* SPDX-License-Identifier: Apache-2.0 */
/* crashes.h - diagnostics for a crashed state machine: symbolized backtraces, and the location of the core dump.
 * Backtraces are resolved one at a time in child processes, so the loop never waits for them (X1). Thread: loop. */
#ifndef LOCKSTEP_SERVER_PROCESSES_CRASHES_H
#define LOCKSTEP_SERVER_PROCESSES_CRASHES_H

#include <uv.h>

#include "server/log/diagnostics.h"

struct crashes;

/* Returns 0 or ENOMEM. */
int crashes_open(uv_loop_t *loop, struct diagnostics *log, struct crashes **ret);

/* The loop must keep running until a resolver that is still active has exited. Accepts NULL. */
void crashes_close(struct crashes *all);

/* `backtrace_log` and `backtrace_find` of struct node_env. `directory` must stay valid until crashes_close(). */
void crashes_log_backtrace(struct crashes *all, const char *directory, const struct backtrace *backtrace);
const struct frames *crashes_find_backtrace(struct crashes *all, const char *directory,
                                            const struct backtrace *backtrace);

/* Log where the kernel puts the core dump of this child process, and the command that opens the dump. */
void crashes_log_dump(struct diagnostics *log, int pid);

/* If the arguments select the resolver process, run the resolver and never return. See machine_process_main(). */
void crashes_main(int argc, char **argv);

#endif
