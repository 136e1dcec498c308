/* SPDX-License-Identifier: Apache-2.0 */
/* system.h - describes versions, kernel, limits and mounts, for a support bundle. Reading the mounts can block, so a
 * node does this once, at its start. Thread: the starting thread. */
#ifndef LOCKSTEP_SERVER_HOST_SYSTEM_H
#define LOCKSTEP_SERVER_HOST_SYSTEM_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { SYSTEM_TEXT_BYTES_MAX = 65536 };

/* The mounts come last, and are truncated if they do not fit. */
void system_describe(char ret[SYSTEM_TEXT_BYTES_MAX]);

/* The memory of the host, or the lowest limit of this process's control groups if that is less. 0 = not known. */
uint64_t system_memory_bytes(void);

/* The lowest memory limit of a process's cgroups, of version 1 or 2, and of their ancestors. UINT64_MAX = none.
 * membership  the path of its /proc/PID/cgroup
 * mounts      the path of /sys/fs/cgroup */
uint64_t system_cgroup_bytes(const char *membership, const char *mounts);

/* Whether any of those cgroups limits the CPU time. The arguments are the same. */
bool system_cgroup_has_cpu_quota(const char *membership, const char *mounts);

/* Whether the process has a memory limit at which the kernel kills its whole cgroup (memory.oom.group).
 * ret_directory  the cgroup that sets this limit */
bool system_cgroup_kills_group(const char *membership, const char *mounts, char *ret_directory, size_t capacity);

#endif
