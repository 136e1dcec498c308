/* SPDX-License-Identifier: Apache-2.0 */
/* threads.c - the operating system threads behind the node's background work.
 *
 * The node creates no threads, so that the simulator can run the same code deterministically. The node only provides
 * a work function, which each thread here calls in a loop. */
#include "server/loop/threads.h"

#include <stdatomic.h>
#include <stdlib.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "base/park.h"

struct thread {
    struct threads *threads;
    enum node_thread which;
    struct park park;
    pthread_t id;
};

struct threads {
    threads_work *work;
    void *context;
    _Atomic bool ending;
    unsigned started; /* all threads below this number run, except NODE_LOOP */
    struct thread thread[NODE_THREADS];
};

bool threads_end(const struct threads *threads)
{
    /* acquire: pairs with the release in threads_close(). */
    return atomic_load_explicit(&threads->ending, memory_order_acquire);
}

static void *threads_run(void *context)
{
    struct thread *thread = context;
    struct threads *threads = thread->threads;

    while (!threads_end(threads)) {
        uint64_t ns = threads->work(threads->context, thread->which);
        if (ns > 0) park_sleep(&thread->park, ns);
    }
    return NULL;
}

int threads_open(threads_work *work, void *context, struct threads **ret)
{
    static const char *const names[NODE_THREADS] = {[NODE_JOURNAL] = "ls-journal",
                                                    [NODE_LOG] = "ls-log-lmdb",
                                                    [NODE_MACHINE] = "ls-feed",
                                                    [NODE_CONTROL] = "ls-control",
                                                    [NODE_SNAPSHOTS] = "ls-snapshots"};

    struct threads *threads = calloc(1, sizeof *threads);
    if (threads == NULL) return LOCKSTEP_ENOMEM;
    threads->work = work;
    threads->context = context;
    *ret = threads; /* set before the threads run, because they may wake each other */

    threads->started = NODE_LOOP + 1;
    for (enum node_thread which = NODE_LOOP + 1; which < NODE_THREADS; which++) {
        struct thread *thread = &threads->thread[which];
        thread->threads = threads;
        thread->which = which;
        if (park_thread_start(&thread->id, names[which], threads_run, thread) != 0) {
            threads_close(threads);
            *ret = NULL;
            return LOCKSTEP_ENOMEM;
        }
        threads->started++;
    }
    return 0;
}

void threads_close(struct threads *threads)
{
    if (threads == NULL) return;

    /* release: pairs with the acquire load in threads_end(). */
    atomic_store_explicit(&threads->ending, true, memory_order_release);
    for (unsigned which = NODE_LOOP + 1; which < threads->started; which++) park_wake(&threads->thread[which].park);

    for (unsigned which = NODE_LOOP + 1; which < threads->started; which++) {
        int rc = pthread_join(threads->thread[which].id, NULL);
        lk_assert(rc == 0);
    }
    free(threads);
}

void threads_wake(struct threads *threads, enum node_thread which)
{
    lk_assert(which > NODE_LOOP);
    lk_assert(which < NODE_THREADS);
    park_wake(&threads->thread[which].park);
}
