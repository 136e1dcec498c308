/* SPDX-License-Identifier: Apache-2.0 */
/* host.h - samples the resource usage of this process and its disks, for struct node_host.
 * Thread: loop. System calls that can block run on a helper thread. While a disk hangs, the last values are
 * reported. */
#ifndef LOCKSTEP_SERVER_HOST_HOST_H
#define LOCKSTEP_SERVER_HOST_HOST_H

#include "server/node/common/telemetry.h"

#define HOST_LOOK_NS UINT64_C(1000000000)

struct host;

/* Takes the first sample synchronously, so call this before the loop runs. Returns 0 or ENOMEM. */
int host_open(const struct node_options *options, struct host **ret);

/* If the helper thread is stuck on a disk, the thread and the struct are leaked. Accepts NULL. */
void host_close(struct host *host);

/* The latest sample of the process, disks and backup; the other fields are zero. Never waits for a disk.
 * machine_spent_ns  the CPU time of the state machine processes since the previous call */
struct node_host host_read(struct host *host, uint64_t machine_spent_ns);

#endif
