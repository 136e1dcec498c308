/* SPDX-License-Identifier: Apache-2.0 */
/* oom_guard.h - kills one of the node's children shortly before the kernel would kill the whole container.
 * Thread: loop, except where noted. Watching, forgetting and closing accept a guard of NULL. */
#ifndef LOCKSTEP_SERVER_PROCESSES_OOM_GUARD_H
#define LOCKSTEP_SERVER_PROCESSES_OOM_GUARD_H

#include <sys/types.h>

#include "server/log/diagnostics.h"
#include "statemachine/runner/channel/channel.h"

struct oom_guard;

/* cgroup  the directory with the memory limit, from system_cgroup_kills_group(); copied
 * Returns 0 or ENOMEM. */
int oom_guard_open(const char *cgroup, struct diagnostics *log, struct oom_guard **ret);

/* Start a thread that calls oom_guard_step(). The loop cannot do that, because it may wait for the disk.
 * Returns 0 or ENOMEM. */
int oom_guard_start(struct oom_guard *guard);
void oom_guard_close(struct oom_guard *guard);

/* Watch a state machine process and its forks.
 * board  of the active state machine, valid until oom_guard_forget(); NULL = a dry run or a verifier */
void oom_guard_watch(struct oom_guard *guard, pid_t pid, const struct channel_board *board);
void oom_guard_forget(struct oom_guard *guard, pid_t pid);

/* Check the memory once, and kill at most one process. Returns the ns until the next check. Thread: any one. */
uint64_t oom_guard_step(struct oom_guard *guard, uint64_t now_ns);

#endif
