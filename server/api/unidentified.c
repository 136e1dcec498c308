/* SPDX-License-Identifier: Apache-2.0 */
/* unidentified.c - see unidentified.h. A stranger can make itself fresher only twice: by its first record or request, and when
 * this node first reads its handshake. Further bytes buy no time. */
#include "server/api/unidentified.h"

#include "server/api/internal.h"

enum { STRANGER_SLOTS_PER_TURN = 64 };

void strangers_open(struct strangers *strangers)
{
    TAILQ_INIT(&strangers->all);
    TAILQ_INIT(&strangers->in_slots);
    TAILQ_INIT(&strangers->waiting);
    strangers->slots = STRANGER_SLOTS;
}

static void stranger_link(struct connection *connection)
{
    TAILQ_INSERT_TAIL(&connection->api->strangers.all, connection, stranger.link);
    TAILQ_INSERT_TAIL(&connection->quota->strangers, connection, stranger.address_link);
}

static void stranger_unlink(struct connection *connection)
{
    TAILQ_REMOVE(&connection->api->strangers.all, connection, stranger.link);
    TAILQ_REMOVE(&connection->quota->strangers, connection, stranger.address_link);
}

/* F11: strangers borrow the descriptors that clients do not use. An address with more than a quarter of the strangers
 * replaces its own, so a flood from one address closes no connection of another address. */
void strangers_add(struct connection *connection)
{
    struct api *api = connection->api;
    struct strangers *strangers = &api->strangers;
    const uint32_t clients_max = api->options.connections_max;
    pool_open_part(&connection->stranger.memory, &api->pool, STRANGER_BYTES_MAX);
    pool_budget_move(&connection->budget, &connection->stranger.memory);
    if (strangers->count > 0 && strangers->count + api->connection_count >= clients_max + API_SPARE(clients_max)) {
        const struct quota *address = connection->quota;
        bool is_crowd = address->used[QUOTA_CONNECTIONS] - 1 > strangers->count / 4;
        connection_evict(TAILQ_FIRST(is_crowd ? &address->strangers : &strangers->all));
    }
    connection->stranger.is_listed = true;
    strangers->count++;
    stranger_link(connection);
}

/* --- slots --- */

static void stranger_seat(struct connection *connection)
{
    struct strangers *strangers = &connection->api->strangers;
    strangers_release(connection);
    stranger_unlink(connection);
    stranger_link(connection);
    TAILQ_INSERT_TAIL(&strangers->in_slots, connection, stranger.slot_link);
    strangers->slots_used++;
    connection->stranger.has_slot = true;
    connection->stranger.since_ns = api_now_ns(connection->api);
    if (connection->stranger.speaks_tls)
        admission_begin(connection);
    else
        connection->kind = CONNECTION_SNIFFING;
}

void strangers_enqueue(struct connection *connection)
{
    struct strangers *strangers = &connection->api->strangers;
    struct quota *address = connection->quota;
    if (strangers->slots_used < strangers->slots && TAILQ_EMPTY(&strangers->waiting)) {
        stranger_seat(connection);
        return;
    }
    connection->kind = CONNECTION_WAITING;
    connection->stranger.waits = true;
    if (TAILQ_EMPTY(&address->waiting)) TAILQ_INSERT_TAIL(&strangers->waiting, address, waiting_link);
    TAILQ_INSERT_TAIL(&address->waiting, connection, stranger.slot_link);
}

/* F2: close the stalest stranger whose grace is over. A handshake or a preface that is unread waits for this node,
 * and stays. */
static bool strangers_free_slot(struct api *api)
{
    for (struct connection *c = TAILQ_FIRST(&api->strangers.in_slots); c != NULL;
         c = TAILQ_NEXT(c, stranger.slot_link)) {
        if (api_now_ns(api) - c->stranger.since_ns < (uint64_t)STRANGER_GRACE_MS * API_MS) break;
        if (c->unread && (c->kind == CONNECTION_HANDSHAKE || c->kind == CONNECTION_SNIFFING)) continue;
        if (c->kind == CONNECTION_HANDSHAKE)
            admission_refuse(c, "the other end did not go on with the handshake while other callers waited");
        connection_evict(c);
        return true;
    }
    return false;
}

void strangers_seat(struct api *api)
{
    struct strangers *strangers = &api->strangers;
    for (unsigned i = 0; i < STRANGER_SLOTS_PER_TURN && !TAILQ_EMPTY(&strangers->waiting); i++) {
        if (strangers->slots_used >= strangers->slots && !strangers_free_slot(api)) return;
        struct quota *address = TAILQ_FIRST(&strangers->waiting);
        struct connection *connection = TAILQ_FIRST(&address->waiting);
        TAILQ_REMOVE(&strangers->waiting, address, waiting_link);
        TAILQ_INSERT_TAIL(&strangers->waiting, address, waiting_link);
        stranger_seat(connection);
        connection_touch(connection);
    }
}

void strangers_note_read(struct connection *connection)
{
    struct connection_list *in_slots = &connection->api->strangers.in_slots;
    if (!connection->stranger.has_slot || connection->stranger.was_read) return;
    connection->stranger.was_read = true;
    connection->stranger.since_ns = api_now_ns(connection->api);
    TAILQ_REMOVE(in_slots, connection, stranger.slot_link);
    TAILQ_INSERT_TAIL(in_slots, connection, stranger.slot_link);
}

void strangers_release(struct connection *connection)
{
    struct strangers *strangers = &connection->api->strangers;
    struct quota *address = connection->quota;
    if (connection->stranger.waits) {
        TAILQ_REMOVE(&address->waiting, connection, stranger.slot_link);
        if (TAILQ_EMPTY(&address->waiting)) TAILQ_REMOVE(&strangers->waiting, address, waiting_link);
    } else if (connection->stranger.has_slot) {
        TAILQ_REMOVE(&strangers->in_slots, connection, stranger.slot_link);
        strangers->slots_used--;
    }
    connection->stranger.waits = connection->stranger.has_slot = false;
}

void strangers_remove(struct connection *connection)
{
    if (!connection->stranger.is_listed) return;
    strangers_release(connection);
    stranger_unlink(connection);
    connection->stranger.is_listed = false;
    connection->api->strangers.count--;
}
