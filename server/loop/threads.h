/* SPDX-License-Identifier: Apache-2.0 */
/* threads.h - runs the node's worker threads, which are all threads except the loop.
 * Each thread calls work(which), and then sleeps for the returned duration or until woken.
 * Thread: the loop opens and closes; any thread wakes. */
#ifndef LOCKSTEP_SERVER_LOOP_THREADS_H
#define LOCKSTEP_SERVER_LOOP_THREADS_H

#include <stdbool.h>

#include "server/node/node_env.h"

struct threads;

/* The work of a thread; contract as node_work(). */
typedef uint64_t threads_work(void *context, enum node_thread which);

/* Start all threads. Each calls work once before its first sleep. Allocates. ENOMEM. */
int threads_open(threads_work *work, void *context, struct threads **ret);

/* Let each thread finish its current call, and join the threads. Takes NULL. */
void threads_close(struct threads *threads);

/* Whether threads_close() has begun and waits for the current calls. Thread: these threads. */
bool threads_end(const struct threads *threads);

/* Wake a thread. which  any but NODE_LOOP. Thread: any. */
void threads_wake(struct threads *threads, enum node_thread which);

#endif
