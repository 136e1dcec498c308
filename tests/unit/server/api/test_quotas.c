/* SPDX-License-Identifier: Apache-2.0 */
/* test_quotas.c - a client gets its quota of the client port, and leaves the rest to other clients.
 * Each test starts with two connections from the greedy client's address, and one from the honest client's. */
#include <malloc.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "server/api/http/http.h"
#include "tests/support/unit.h"
#include "tests/unit/server/api/rig.h"

#define LOCKSTEP "/lockstep.v1.Lockstep/"

enum { GREEDY = 1, HONEST = 2, THIRD = 3 };

static struct rig rig;
static struct client *const greedy = &rig.clients[0], *const twin = &rig.clients[1], *const honest = &rig.clients[2];
static const uint8_t request[] = {0x0a, 2, 'a', 'b'};          /* a command, or a query */
static const uint8_t message[] = {0x0a, 4, 0x0a, 2, 'a', 'b'}; /* of a stream */

static struct client *open_from(unsigned host, unsigned index)
{
    rig.host = host;
    return client_open(&rig, index);
}

static void set_up(void)
{
    rig_init(&rig);
    rig.options.quota_percent = 25;
    rig.node.options.ring_bytes = 64 << 20;
    rig_open(&rig);
    open_from(GREEDY, 0);
    open_from(GREEDY, 1);
    open_from(HONEST, 2);
}

static const struct client_call *ask(struct client *client, unsigned index, const char *path)
{
    bool streams = strstr(path, "Stream") != NULL;
    rig_call(client, index, path, streams ? message : request, streams ? sizeof message : sizeof request, false);
    rig_settle(&rig);
    return &client->calls[index];
}

static void answer_all(void)
{
    fake_answer(&rig.node, rig.node.asked_count - rig.node.answered_count, 0);
    rig_settle(&rig);
}

static const struct {
    enum quota_kind kind;
    uint64_t limit;
    const char *path, *refusal;
} kinds[] = {
    {QUOTA_COMMAND_BYTES, 2, LOCKSTEP "OpenSession", "client 127.0.0.2 has reached its quota of 2 bytes of waiting"},
    {QUOTA_QUERIES, 1, LOCKSTEP "Query", "1 waiting queries"},
    {QUOTA_QUERY_BYTES, 2, LOCKSTEP "Query", "2 bytes of waiting queries"},
    {QUOTA_FORWARDS, 1, LOCKSTEP "Query", "1 waiting queries at a follower"},
    {QUOTA_STREAMS, 1, LOCKSTEP "ProposeStream", "1 streams and watchers"},
};

TEST_LOOP(a_limit_counts_all_connections_of_a_client_and_no_others, 0, sizeof kinds / sizeof *kinds)
{
    set_up();
    rig.api->quotas.limits[kinds[_i].kind] = kinds[_i].limit;
    if (kinds[_i].kind == QUOTA_FORWARDS) rig.node.leader = rig.node.options.self + 1;
    ck_assert_uint_eq(ask(greedy, 0, kinds[_i].path)->ends, 0);
    const struct client_call *refused = ask(twin, 0, kinds[_i].path);
    ck_assert_int_eq(refused->status, GRPC_RESOURCE_EXHAUSTED);
    ck_assert_str_eq(refused->outcome, "not-appended");
    ck_assert_msg(strstr(refused->message, kinds[_i].refusal) != NULL, "%s", refused->message);
    ck_assert_uint_eq(ask(honest, 0, kinds[_i].path)->ends, 0);
    answer_all();
    ck_assert_uint_eq(ask(twin, 0, kinds[_i].path)->ends, 0);
    ck_assert_int_eq(rig_metric(&rig, "client_over_quota_total"), 1);
    rig_close(&rig);
}

TEST(a_stream_waits_for_its_quota_which_a_closed_connection_still_uses)
{
    set_up();
    TAILQ_FIRST(&rig.api->quotas.idle)->quota->commands.bytes_max = 2; /* of `greedy` */
    ask(greedy, 0, LOCKSTEP "ProposeStream");
    client_close(greedy);
    client_close(twin);
    rig_settle(&rig);
    ask(open_from(GREEDY, 3), 0, LOCKSTEP "ProposeStream");
    ck_assert_uint_eq(rig.node.asked_count, 1);
    ask(honest, 0, LOCKSTEP "ProposeStream");
    ck_assert_uint_eq(rig.node.asked_count, 2);
    answer_all();
    ck_assert_uint_eq(rig.node.asked_count - rig.node.answered_count, 1);
    rig_close(&rig);
}

TEST(the_session_of_a_client_without_a_name_counts_for_its_address) /* E9 */
{
    set_up();
    ask(honest, 0, LOCKSTEP "OpenSession");
    RIG_RUN_UNTIL(&rig, rig.node.asked_count == 1);
    const struct fake_asked *asked = &rig.node.asked[0];
    ck_assert_uint_eq(asked->command.seq, 100);
    ck_assert_uint_eq(asked->command.payload_bytes, strlen("127.0.0.3"));
    ck_assert_mem_eq(asked->bytes, "127.0.0.3", asked->command.payload_bytes);
    answer_all();
    rig_close(&rig);
}

TEST(the_memory_of_a_clients_connections_has_a_common_limit)
{
    set_up();
    struct pool_budget *budget = &TAILQ_FIRST(&rig.api->quotas.idle)->budget; /* of `greedy` */
    ck_assert_ptr_null(pool_take(budget, API_POOL_BYTES_MAX / 4));
    budget->pool->bytes_max = 8 << 20;
    void *most = pool_take(budget, 7 << 20);
    ck_assert_ptr_nonnull(strstr(ask(twin, 0, LOCKSTEP "Propose")->message, "bytes of memory"));
    ck_assert_uint_eq(ask(honest, 0, LOCKSTEP "Propose")->ends, 0);
    pool_give(budget, most);
    ck_assert_uint_eq(ask(twin, 0, LOCKSTEP "Propose")->ends, 0);
    rig_close(&rig);
}

TEST_LOOP(a_connection_over_the_quota_replaces_only_an_idle_one_of_the_same_client, 0, 2)
{
    bool is_twin_busy = _i == 1;
    set_up();
    rig.api->quotas.limits[QUOTA_CONNECTIONS] = 2;
    ask(greedy, 0, LOCKSTEP "Propose");
    ask(twin, 0, is_twin_busy ? LOCKSTEP "Propose" : LOCKSTEP "Nothing");
    ck_assert_int_eq(open_from(GREEDY, 3)->closed, is_twin_busy);
    ck_assert_int_eq(twin->closed, !is_twin_busy);
    ck_assert(!greedy->closed && !honest->closed);
    rig_close(&rig);
}

TEST(a_full_table_closes_the_longest_idle_connection)
{
    set_up();
    rig.api->options.connections_max = 3;
    ask(greedy, 0, LOCKSTEP "Propose");
    answer_all();
    ck_assert(!open_from(THIRD, 3)->closed);
    ck_assert(twin->closed && !greedy->closed && !honest->closed);
    ck_assert_uint_eq(twin->drains, 1);
    rig_close(&rig);
}

TEST(a_named_connection_leaves_the_quota_of_its_address)
{
    set_up();
    rig.api->quotas.limits[QUOTA_CONNECTIONS] = 2;
    int fds[3];
    for (int i = 0; i < 3; i++) {
        fds[i] = rig_connect(&rig);
        rig_settle(&rig);
        ck_assert(connection_admit(LIST_FIRST(&rig.api->connections), "127.0.0.2")); /* a name is never an address */
    }
    rig_settle(&rig);
    ck_assert(!greedy->closed && !twin->closed && !honest->closed);
    ck_assert_int_eq(recv(fds[0], &(char){0}, 1, 0), 0);
    for (int i = 0; i < 3; i++) close(fds[i]);
    rig_close(&rig);
}

TEST(unidentified_connections_get_half_of_the_time_however_many_addresses_they_have)
{
    int fds[30];
    int64_t spent_ns[2] = {0, 0};
    set_up();
    for (rig.host = 0; rig.host < 30; rig.host++) fds[rig.host] = rig_connect(&rig);
    RIG_IDLE_UNTIL(&rig, rig.api->unidentified.count == 30);
    for (struct connection *c = LIST_FIRST(&rig.api->connections); c != NULL; c = LIST_NEXT(c, link))
        connection_touch(c);
    while (spent_ns[0] + spent_ns[1] < 1000 * API_MS) {
        struct connection *next = quotas_next(&rig.api->quotas);
        int64_t cost_ns = next->unidentified.is_listed ? API_MS : 10000;
        quota_enqueue(next, QUEUE_NONE);
        connection_touch(next);
        quota_charge(&rig.api->quotas, next->quota, cost_ns);
        spent_ns[next->unidentified.is_listed] += cost_ns;
    }
    ck_assert_int_gt(spent_ns[0], 480 * API_MS);
    ck_assert_int_gt(spent_ns[1], 480 * API_MS);
    for (int i = 0; i < 30; i++) close(fds[i]);
    rig_close(&rig);
}

/* Replaces the C library's function, whose effect a sanitizer's heap would hide. */
static unsigned trims;

int malloc_trim(size_t pad)
{
    (void)pad;
    trims++;
    return 1;
}

TEST(memory_of_a_burst_goes_back_to_the_system_while_the_streams_stay_open)
{
    static void *blocks[2000];
    set_up();
    rig_call(greedy, 0, LOCKSTEP "ProposeStream", message, sizeof message, true);
    rig_settle(&rig);
    answer_all();
    struct pool_budget *budget = &LIST_FIRST(&rig.api->connections)->budget;
    size_t before = rig.api->pool.bytes;
    for (size_t i = 0; i < 2000; i++) ck_assert_ptr_nonnull(blocks[i] = pool_take(budget, 100 + 16 * i));
    for (size_t i = 0; i < 2000; i++) pool_give(budget, blocks[i]);
    RIG_RUN_UNTIL(&rig, rig.api->pool.bytes <= before);
    rig_wait(&rig, 1100);
    ck_assert_uint_gt(trims, 0);
    trims = 0;
    rig_wait(&rig, 2000);
    ck_assert_uint_eq(trims, 0);
    ck_assert_uint_eq(greedy->calls[0].ends, 0);
    rig_close(&rig);
}

TEST(memory_that_is_used_every_second_stays_in_the_pool)
{
    struct pool pool;
    struct pool_budget budget = {.pool = &pool, .bytes_max = 1 << 20};
    size_t kept = 0;
    pool_open(&pool, 1 << 20);
    for (int second = 0; second < 5; second++) {
        pool_give(&budget, pool_take(&budget, 1000));
        if (second == 0) kept = pool.bytes;
        pool_age(&pool);
        pool_release(&pool, SIZE_MAX);
        ck_assert_uint_eq(pool.bytes, kept);
    }
    pool_close(&pool);
}

TEST(clients_get_equal_time_however_many_connections_they_have)
{
    set_up();
    const struct quota *modest = LIST_FIRST(&rig.api->connections)->quota;
    int64_t spent_ns[2] = {0, 0};
    for (struct connection *c = LIST_FIRST(&rig.api->connections); c != NULL; c = LIST_NEXT(c, link))
        connection_touch(c);
    while (spent_ns[0] + spent_ns[1] < 1000 * API_MS) {
        struct connection *next = quotas_next(&rig.api->quotas);
        int64_t cost_ns = next->quota == modest ? 10000 : 2 * API_MS;
        quota_enqueue(next, QUEUE_NONE);
        connection_touch(next);
        quota_charge(&rig.api->quotas, next->quota, cost_ns);
        spent_ns[next->quota == modest] += cost_ns;
    }
    ck_assert_int_gt(spent_ns[0], 480 * API_MS);
    ck_assert_int_gt(spent_ns[1], 480 * API_MS);
    rig_close(&rig);
}
