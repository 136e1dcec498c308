/* SPDX-License-Identifier: Apache-2.0 */
/* host.h - finds out the facts about this process and its disks for struct node_host.
 * Thread: loop. Owns: a thread for the questions that may take long. While a disk hangs, its last values stay. */
#ifndef LOCKSTEP_SERVER_HOST_H
#define LOCKSTEP_SERVER_HOST_H

#include "server/node/common/telemetry.h"

#define HOST_LOOK_NS UINT64_C(1000000000)

struct host;

/* Waits for the first answer of the disks, so call this before the loop runs. ENOMEM. */
int host_open(const struct node_options *options, struct host **ret);
/* A thread that hangs in a disk is left running, and keeps its memory. Takes NULL. */
void host_close(struct host *host);
/* The facts about build, process, disks and backup; the other fields are zero. Never waits for a disk.
 * machine_spent_ns  the processor time of the machine's processes since the previous call */
struct node_host host_read(struct host *host, uint64_t machine_spent_ns);

#endif
