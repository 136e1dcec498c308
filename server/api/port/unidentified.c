/* SPDX-License-Identifier: Apache-2.0 */
/* unidentified.c - protects clients from connections that never authenticate. Thread: loop.
 *
 * Anyone who can reach the port can open connections and leave them silent. Two limits contain this: one on the
 * number of unidentified connections, and one on the slots, which entitle a connection to memory for a handshake or
 * a request. At either limit, the stalest connection is closed rather than the newest rejected, so a real client
 * that completes the handshake promptly still gets in (F2 and F11 in server/api/README.md).
 *
 * A connection moves to the back of the eviction order only twice: on getting a slot, and when this node first reads
 * the TLS handshake. Trickling further bytes therefore buys no time. */
#include "server/api/port/unidentified.h"

#include "server/api/port/port.h"

enum { UNIDENTIFIED_SLOTS_PER_ITERATION = 64 };

void unidentified_open(struct unidentified_set *set)
{
    TAILQ_INIT(&set->all);
    TAILQ_INIT(&set->in_slots);
    TAILQ_INIT(&set->waiting);
    set->slots = UNIDENTIFIED_SLOTS;
}

static void unidentified_link(struct connection *connection)
{
    TAILQ_INSERT_TAIL(&connection->api->unidentified.all, connection, unidentified.link);
    TAILQ_INSERT_TAIL(&connection->quota->unidentified, connection, unidentified.address_link);
}

static void unidentified_unlink(struct connection *connection)
{
    TAILQ_REMOVE(&connection->api->unidentified.all, connection, unidentified.link);
    TAILQ_REMOVE(&connection->quota->unidentified, connection, unidentified.address_link);
}

/* Unidentified connections borrow the descriptors that clients do not use (F11). An address with more than a quarter
 * of them replaces its own, so a flood from one address cannot evict other addresses. */
void unidentified_add(struct connection *connection)
{
    struct api *api = connection->api;
    struct unidentified_set *set = &api->unidentified;
    const uint32_t clients_max = api->options.connections_max;

    pool_open_part(&connection->unidentified.memory, &api->pool, UNIDENTIFIED_BYTES_MAX);
    pool_budget_move(&connection->budget, &connection->unidentified.memory);

    if (set->count > 0 && set->count + api->connection_count >= clients_max + API_SPARE(clients_max)) {
        const struct quota *address = connection->quota;
        bool is_flooding = address->used[QUOTA_CONNECTIONS] - 1 > set->count / 4;
        connection_evict(TAILQ_FIRST(is_flooding ? &address->unidentified : &set->all));
    }

    connection->unidentified.is_listed = true;
    set->count++;
    unidentified_link(connection);
}

/* --- slots --- */

/* Give the connection a slot, start the grace period, and begin the TLS handshake or the protocol detection. */
static void unidentified_take_slot(struct connection *connection)
{
    struct unidentified_set *set = &connection->api->unidentified;
    unidentified_release(connection);

    /* Move to the tail, as the last candidate for eviction. */
    unidentified_unlink(connection);
    unidentified_link(connection);

    TAILQ_INSERT_TAIL(&set->in_slots, connection, unidentified.slot_link);
    set->slots_used++;
    connection->unidentified.has_slot = true;
    connection->unidentified.since_ns = api_now_ns(connection->api);

    if (connection->unidentified.speaks_tls)
        admission_begin(connection);
    else
        connection->kind = CONNECTION_SNIFFING;
}

void unidentified_enqueue(struct connection *connection)
{
    struct unidentified_set *set = &connection->api->unidentified;
    struct quota *address = connection->quota;

    /* A newcomer must not overtake the connections that already wait. */
    if (set->slots_used < set->slots && TAILQ_EMPTY(&set->waiting)) {
        unidentified_take_slot(connection);
        return;
    }

    connection->kind = CONNECTION_WAITING;
    connection->unidentified.waits = true;
    if (TAILQ_EMPTY(&address->waiting)) TAILQ_INSERT_TAIL(&set->waiting, address, waiting_link);
    TAILQ_INSERT_TAIL(&address->waiting, connection, unidentified.slot_link);
}

/* Close the stalest connection that has outlived the grace period (F2). Returns false if there is none. */
static bool unidentified_free_slot(struct api *api)
{
    for (struct connection *c = TAILQ_FIRST(&api->unidentified.in_slots); c != NULL;
         c = TAILQ_NEXT(c, unidentified.slot_link)) {
        if (api_now_ns(api) - c->unidentified.since_ns < (uint64_t)UNIDENTIFIED_GRACE_MS * API_MS) break;

        /* Spare a connection with unread input: the client has answered, and this node is the slow side. */
        if (c->unread && (c->kind == CONNECTION_HANDSHAKE || c->kind == CONNECTION_SNIFFING)) continue;

        if (c->kind == CONNECTION_HANDSHAKE)
            admission_refuse(c, "the other end did not continue the handshake while other callers waited");
        connection_evict(c);
        return true;
    }
    return false;
}

void unidentified_assign_slots(struct api *api)
{
    struct unidentified_set *set = &api->unidentified;
    for (unsigned i = 0; i < UNIDENTIFIED_SLOTS_PER_ITERATION && !TAILQ_EMPTY(&set->waiting); i++) {
        if (set->slots_used >= set->slots && !unidentified_free_slot(api)) return;

        /* Addresses are served round-robin, so that a flood from one address cannot starve the others. */
        struct quota *address = TAILQ_FIRST(&set->waiting);
        struct connection *connection = TAILQ_FIRST(&address->waiting);
        TAILQ_REMOVE(&set->waiting, address, waiting_link);
        TAILQ_INSERT_TAIL(&set->waiting, address, waiting_link);

        unidentified_take_slot(connection);
        connection_touch(connection);
    }
}

void unidentified_note_read(struct connection *connection)
{
    struct connection_list *in_slots = &connection->api->unidentified.in_slots;
    if (!connection->unidentified.has_slot || connection->unidentified.was_read) return;

    connection->unidentified.was_read = true;
    connection->unidentified.since_ns = api_now_ns(connection->api);
    TAILQ_REMOVE(in_slots, connection, unidentified.slot_link);
    TAILQ_INSERT_TAIL(in_slots, connection, unidentified.slot_link);
}

void unidentified_release(struct connection *connection)
{
    struct unidentified_set *set = &connection->api->unidentified;
    struct quota *address = connection->quota;

    if (connection->unidentified.waits) {
        TAILQ_REMOVE(&address->waiting, connection, unidentified.slot_link);
        if (TAILQ_EMPTY(&address->waiting)) TAILQ_REMOVE(&set->waiting, address, waiting_link);
    } else if (connection->unidentified.has_slot) {
        TAILQ_REMOVE(&set->in_slots, connection, unidentified.slot_link);
        set->slots_used--;
    }
    connection->unidentified.waits = connection->unidentified.has_slot = false;
}

void unidentified_remove(struct connection *connection)
{
    if (!connection->unidentified.is_listed) return;
    unidentified_release(connection);
    unidentified_unlink(connection);
    connection->unidentified.is_listed = false;
    connection->api->unidentified.count--;
}
