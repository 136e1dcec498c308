/* SPDX-License-Identifier: Apache-2.0 */
/* test_watch.c - Watch on the client port, with a fake node and a real history. */
#include "proto/lockstep.pb-c.h"
#include "server/api/http/http.h"
#include "tests/support/clock.h"
#include "tests/support/unit.h"
#include "tests/unit/server/api/rig.h"

enum { CLUSTER_ID = 77, EVENT_BYTES = 4096, CAPACITY = 16 << 20 };

static struct rig rig;
static struct topics *topics;

static void begin(void)
{
    rig_init(&rig);
    rig_open(&rig);
    topics = topics_open(CAPACITY, NULL);
    ck_assert(topics_expect_subscribers(topics));
    rig.node.status.identity.bootstrap.cluster_id = CLUSTER_ID;
    rig.node.view = (struct node_watch_view){.topics = topics, .is_current = true};
}

static void finish(void)
{
    rig_close(&rig);
    topics_close(topics);
}

TEST_FIXTURE(begin, finish);

/* Add commands with one event each. This byte is the event's name. */
static void add_named_events(unsigned count, uint8_t name)
{
    static uint8_t bytes[EVENT_BYTES];
    for (; count > 0; count--) {
        const struct event_record head = {++rig.node.view.last, 0, 1};
        memcpy(bytes, &head, sizeof head);
        bytes[sizeof head] = name;
        (void)topics_add(topics, &(struct mailbox_record){RECORD_EVENT, sizeof bytes, bytes}, &(size_t){0});
    }
}

static void add_events(unsigned count)
{
    add_named_events(count, 0);
}

/* The prefix consists of zero bytes. */
static struct client_call *watch(struct client *client, unsigned index, size_t prefix_bytes, uint64_t cluster_id,
                                 log_position position)
{
    static uint8_t prefix[2000], bytes[2100];
    Lockstep__V1__Bookmark start = LOCKSTEP__V1__BOOKMARK__INIT;
    Lockstep__V1__WatchRequest request = LOCKSTEP__V1__WATCH_REQUEST__INIT;
    start.cluster_id = cluster_id;
    start.position = position;
    request.start = &start;
    request.prefix = (ProtobufCBinaryData){prefix_bytes, prefix};
    rig_call(client, index, rpc_path(RPC_WATCH), bytes, protobuf_c_message_pack(&request.base, bytes), false);
    rig_settle(&rig);
    return &client->calls[index];
}

TEST(wrong_request_is_refused)
{
    struct client *client = client_open(&rig, 0);
    ck_assert_int_eq(watch(client, 0, 1025, 0, 0)->status, GRPC_INVALID_ARGUMENT);
    ck_assert_int_eq(watch(client, 1, 0, 0, 2)->status, GRPC_INVALID_ARGUMENT);
    ck_assert_int_eq(watch(client, 2, 0, CLUSTER_ID + 1, 2)->status, GRPC_NOT_FOUND);
    ck_assert_uint_eq(watch(client, 3, 1024, CLUSTER_ID, 2)->messages, 1);
}

TEST(watcher_without_events_hears_of_progress_until_the_node_is_isolated)
{
    struct client_call *call = watch(client_open(&rig, 0), 0, 2, 0, 0);
    unsigned before = call->messages;
    add_events(10);
    RIG_RUN_UNTIL(&rig, call->messages > before);
    Lockstep__V1__WatchResponse *response = lockstep__v1__watch_response__unpack(NULL, call->last_bytes, call->last);
    ck_assert_uint_eq(response->n_events, 0);
    ck_assert_uint_eq(response->next->position, 11);
    lockstep__v1__watch_response__free_unpacked(response, NULL);

    rig.node.view.is_current = false;
    RIG_RUN_UNTIL(&rig, call->ends == 1);
    ck_assert_int_eq(call->status, GRPC_UNAVAILABLE);
}

TEST(stall_of_the_node_ends_no_watch)
{
    struct client_call *call = watch(client_open(&rig, 0), 0, 1, 0, 0);
    rig.node.view.is_current = false;
    clock_advance_ms(60000);
    rig_wait(&rig, 500);
    rig.node.view.is_current = true;
    unsigned before = call->messages;
    RIG_RUN_UNTIL(&rig, call->messages > before || call->ends > 0);
    ck_assert_uint_eq(call->ends, 0);
}

TEST(client_that_does_not_read_holds_little_memory_and_is_told_of_its_gap)
{
    struct client *slow = client_open(&rig, 0);
    struct client_call *slow_call = watch(slow, 0, 1, 0, 0), *call = watch(client_open(&rig, 1), 0, 1, 0, 0);
    slow->deaf = true;
    while (rig.node.view.last < 2 * CAPACITY / EVENT_BYTES) {
        add_events(1000);
        RIG_IDLE_UNTIL(&rig, call->bytes >= rig.node.view.last * EVENT_BYTES);
    }
    for (struct connection *c = LIST_FIRST(&rig.api->connections); c != NULL; c = LIST_NEXT(c, link))
        ck_assert_uint_le(grpc_conn_queued_bytes(c->grpc), API_CALL_SEND_BYTES_MAX);
    RIG_IDLE_UNTIL(&rig, !watchers_are_due(rig.api)); /* the loop may sleep */
    slow->deaf = false;
    RIG_IDLE_UNTIL(&rig, slow_call->ends == 1);
    ck_assert_int_eq(slow_call->status, GRPC_OUT_OF_RANGE);
    ck_assert_uint_eq(call->ends, 0);
}

TEST(watchers_share_the_budget_of_an_iteration)
{
    struct client *client = client_open(&rig, 0);
    for (unsigned i = 0; i < CLIENT_CALLS_MAX; i++) watch(client, i, 1, 0, 0);
    add_events(50);
    watchers_serve(rig.api);
    ck_assert_uint_lt(grpc_conn_queued_bytes(LIST_FIRST(&rig.api->connections)->grpc), 2 << 20);
    for (unsigned i = 0; i < CLIENT_CALLS_MAX; i++) RIG_IDLE_UNTIL(&rig, client->calls[i].bytes >= 50 * EVENT_BYTES);
    api_stop(rig.api);
    RIG_IDLE_UNTIL(&rig, client->calls[0].ends == 1);
    ck_assert_int_eq(client->calls[0].status, GRPC_UNAVAILABLE);
}

TEST(watcher_that_does_not_read_for_a_while_is_not_disconnected_by_other_events)
{
    struct client *slow = client_open(&rig, 0);
    struct client_call *call = watch(slow, 0, 1, 0, 0);
    slow->deaf = true;
    add_events(800);
    rig_settle(&rig);
    add_named_events(2 * CAPACITY / EVENT_BYTES, 1);
    rig_wait(&rig, 1500);
    slow->deaf = false;
    RIG_IDLE_UNTIL(&rig, call->bytes >= 800 * (EVENT_BYTES - sizeof(struct event_record)) || call->ends > 0);
    ck_assert_uint_eq(call->ends, 0);
}

TEST(old_bookmark_is_answered_only_if_no_event_was_lost) /* W1 */
{
    add_events(1);
    add_named_events(2 * CAPACITY / EVENT_BYTES, 1);
    struct client *client = client_open(&rig, 0);
    struct client_call *lost = watch(client, 0, 1, CLUSTER_ID, 1), *whole = watch(client, 1, 1, CLUSTER_ID, 2);
    RIG_IDLE_UNTIL(&rig, lost->ends == 1 && whole->messages + whole->ends > 0);
    ck_assert_int_eq(lost->status, GRPC_OUT_OF_RANGE);
    ck_assert_uint_eq(lost->messages, 0);
    ck_assert_uint_eq(whole->ends, 0);
}
