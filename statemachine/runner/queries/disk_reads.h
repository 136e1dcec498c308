/* SPDX-License-Identifier: Apache-2.0 */
/* disk_reads.h - measures how much a real process reads from the disk. Thread: any. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_QUERIES_DISK_READS_H
#define LOCKSTEP_STATEMACHINE_RUNNER_QUERIES_DISK_READS_H

#include <stdint.h>

/* Implements runner_env.disk_read_bytes. The result rises whenever the calling thread has waited for a page. */
uint64_t disk_reads_bytes(void *context);

#endif
