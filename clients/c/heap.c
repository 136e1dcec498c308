/* SPDX-License-Identifier: Apache-2.0 */
/* heap.c - a binary min-heap of a client's operations, ordered by due time. Thread: the owner's. */
#include <stdlib.h>

#include "base/assert.h"
#include "clients/c/internal.h"

static void due_heap_set(struct lockstep_client *client, uint32_t at, struct operation *operation)
{
    client->heap[at] = operation;
    operation->heap_at = at;
}

void due_heap_move(struct lockstep_client *client, uint32_t at, struct operation *operation)
{
    /* The due time may have changed in either direction: sift up, then down. At most one loop moves anything. */
    while (at > 0) {
        uint32_t parent = (at - 1) / 2;
        if (operation->due_ns >= client->heap[parent]->due_ns) break;
        due_heap_set(client, at, client->heap[parent]);
        at = parent;
    }

    for (;;) {
        uint32_t child = 2 * at + 1;
        if (child >= client->heap_count) break;
        if (child + 1 < client->heap_count && client->heap[child + 1]->due_ns < client->heap[child]->due_ns) child++;
        if (operation->due_ns <= client->heap[child]->due_ns) break;
        due_heap_set(client, at, client->heap[child]);
        at = child;
    }

    due_heap_set(client, at, operation);
}

void due_heap_remove(struct lockstep_client *client, struct operation *operation)
{
    uint32_t at = operation->heap_at;
    lk_assert(at < client->heap_count);
    lk_assert(client->heap[at] == operation);

    struct operation *last = client->heap[--client->heap_count];
    if (last != operation) due_heap_move(client, at, last);
}

int due_heap_grow(struct lockstep_client *client)
{
    uint32_t capacity = client->heap_capacity == 0 ? 64 : client->heap_capacity * 2;
    struct operation **heap = realloc(client->heap, capacity * sizeof heap[0]);
    if (heap == NULL) return LOCKSTEP_ENOMEM;

    client->heap = heap;
    client->heap_capacity = capacity;
    return 0;
}
