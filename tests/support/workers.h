/* SPDX-License-Identifier: Apache-2.0 */
/* workers.h - the real threads of a storage, and a wake-up for the test thread that acts as the loop. Each thread
 * sleeps until it is woken, or until the time that its work asked for. One storage at a time. */
#ifndef LOCKSTEP_TESTS_SUPPORT_WORKERS_H
#define LOCKSTEP_TESTS_SUPPORT_WORKERS_H

#include <stdint.h>

#include "storage/storage.h"

/* Call before opening the storage. */
void workers_prepare(void);
/* The `wake` callback for the storage's options. Thread: any. */
void workers_wake(void *context, enum storage_thread thread);
/* Start the journal thread and the log thread. They run until workers_stop(). */
void workers_start(struct storage *storage);
void workers_stop(void);
/* Sleep as the loop does: until a wake-up, and at most for `ns`. */
void workers_sleep(uint64_t ns);
/* CLOCK_MONOTONIC. */
uint64_t workers_now_ns(void);

#endif
