/* SPDX-License-Identifier: Apache-2.0 */
/* promise.c - R5: with leases, a voter promises its leader to elect nobody else for a while. That promise outlives
 * the process, so a start honours the longest promise that an earlier process may have made.
 * Thread: loop, except promise_control_work(). */
#include "server/node/replication/promise.h"

struct node_promise {
    uint64_t over_ns;     /* when the previous process's promise expires; 0 = none is pending */
    _Atomic bool is_over; /* the loop sets the flag, the control thread clears it */
};

uint64_t node_promise_ns(const struct node *node)
{
    return node->options.lease_reads ? node->options.election_timeout_ns : 0;
}

uint64_t node_promise_inherit(struct node *node, uint64_t previous_ns)
{
    if (previous_ns <= node_promise_ns(node)) return 0;
    node->promise->over_ns = node->now_ns + 2 * previous_ns;
    return 2 * previous_ns;
}

/* When the previous process's lease promise has expired, the control thread stores that for the next start. */
void node_promise_step(struct node *node)
{
    if (node->promise->over_ns == 0 || node->now_ns < node->promise->over_ns) return;
    node->promise->over_ns = 0;
    /* release: pairs with the exchange in promise_control_work() */
    atomic_store_explicit(&node->promise->is_over, true, memory_order_release);
    node_wake(node, NODE_CONTROL);
}

static void promise_control_work(struct node *node)
{
    /* acquire: pairs with the release store in node_promise_step() */
    if (atomic_exchange_explicit(&node->promise->is_over, false, memory_order_acquire))
        (void)storage_promise_over(node->storage);
}

const struct node_part node_promise_part = {.state = NODE_STATE(promise), .control_work = promise_control_work};
