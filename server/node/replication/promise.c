/* SPDX-License-Identifier: Apache-2.0 */
/* promise.c - carries a lease promise across a restart. Thread: loop, except promise_control_work().
 * A leader can serve reads under a lease because each voter promises to elect nobody else for an election timeout
 * (R5). If a voter restarted with a shorter timeout or without leases, it could help elect a new leader while the
 * old one still serves reads. A starting node therefore honours the longest promise of any earlier process. */
#include "server/node/replication/replication.h"

struct node_promise {
    uint64_t over_ns;     /* when the previous process's promise expires; 0 = none is pending */
    _Atomic bool is_over; /* the loop sets the flag, the control thread clears it */
};

uint64_t node_promise_ns(const struct replication *replication)
{
    return replication->options.lease_reads ? replication->options.election_timeout_ns : 0;
}

/* Returns how long to withhold votes for the previous process's promise; 0 = the current settings cover it. */
uint64_t node_promise_inherit(struct replication *replication, uint64_t previous_ns)
{
    if (previous_ns <= node_promise_ns(replication)) return 0;

    /* Twice the promise, as the core does for the current setting at startup. */
    replication->promise->over_ns = replication->now_ns + 2 * previous_ns;
    return 2 * previous_ns;
}

/* When the previous process's lease promise has expired, the control thread stores that for the next start. */
void node_promise_step(struct replication *replication)
{
    if (replication->promise->over_ns == 0 || replication->now_ns < replication->promise->over_ns) return;

    replication->promise->over_ns = 0;
    /* release: pairs with the exchange in promise_control_work() */
    atomic_store_explicit(&replication->promise->is_over, true, memory_order_release);
    node_wake(replication, NODE_CONTROL);
}

static void promise_control_work(struct replication *replication)
{
    /* acquire: pairs with the release store in node_promise_step() */
    if (atomic_exchange_explicit(&replication->promise->is_over, false, memory_order_acquire))
        (void)storage_promise_over(replication->storage);
}

const struct replication_module node_promise_module = {NODE_STATE(promise), .control_work = promise_control_work};
