/* SPDX-License-Identifier: Apache-2.0 */
/* loop.h - the production node_env, and the libuv loop that drives a node.
 *
 * Each round runs the socket callbacks, which queue their input, and then one iteration of the node. The loop then
 * sleeps until the iteration's deadline, an I/O event or a wake-up.
 *
 * On a fast disk, the loop thread writes the journal between two iterations, which saves two context switches. If
 * such a write hangs, the journal thread becomes a stand-in, and runs the loop until the write returns.
 *
 * Thread: "the loop" is either the caller of loop_run() or the stand-in, never both. The env's wake and log may be
 * called from any thread. */
#ifndef LOCKSTEP_SERVER_LOOP_LOOP_H
#define LOCKSTEP_SERVER_LOOP_LOOP_H

#include <uv.h>

#include "server/log/diagnostics.h"
#include "server/node/node_env.h"
#include "server/processes/processes.h"
#include "server/loop/threads.h"

struct loop;

/* Lets the loop and the state machine poll before they sleep; see busy_poll.h. The functions get the owner's context. */
struct loop_polling {
    uint64_t limit_ns; /* 0 = never poll, and call none of the functions */
    /* A number that changes when a command or a query has arrived. */
    uint64_t (*request_count)(void *context);
    /* Whether there is work in shared memory, whose writer rings no doorbell until announce_sleep(). */
    bool (*has_news)(void *context);
    /* The loop is about to sleep. The function may prevent that by waking the loop. */
    void (*announce_sleep)(void *context);
};

struct loop_owner {
    void *context;
    /* Run an iteration. Returns the latest time for the next iteration, on the env's clock (now_ns). */
    uint64_t (*iterate)(void *context);
    /* SIGTERM or SIGINT has arrived. An iteration follows. */
    void (*stop)(void *context, int number);
    /* An iteration has woken NODE_JOURNAL. True: the loop does that thread's work itself. NULL: never. */
    bool (*journal_is_quick)(void *context);

    struct loop_polling polling;
};

/* Allocates. ENOMEM, EIO (no epoll, no eventfd). */
int loop_open(struct diagnostics *log, struct loop **ret);
uv_loop_t *loop_uv(struct loop *loop);
struct processes *loop_processes(struct loop *loop);

/* Valid until loop_close. Wake-ups for other threads are dropped until the threads run: each thread begins by looking
 * for work. */
const struct node_env *loop_env(struct loop *loop);

/* Start and stop the threads that the env wakes; see threads.h. Closing is harmless if they do not run. */
int loop_threads_open(struct loop *loop, threads_work *work, void *context);
void loop_threads_close(struct loop *loop);

/* Run iterations until loop_end(). */
void loop_run(struct loop *loop, const struct loop_owner *owner);

/* End loop_run() after this round. Call from an iteration or a callback. */
void loop_end(struct loop *loop);

/* Run the loop, without iterations, until all its handles are closed, including those of transports and API servers
 * that are closing. Takes NULL. */
void loop_close(struct loop *loop);

#endif
