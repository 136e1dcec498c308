/* SPDX-License-Identifier: Apache-2.0 */
/* test_shutdown.c - the stages of a shutdown, with a fake node and a fake API server. */
#include <signal.h>

#include "base/units.h"
#include "server/shutdown.h"
#include "tests/support/unit.h"

static struct fake {
    bool is_spare, is_probed, has_connections;
    bool is_leaving, has_announced, node_stops, api_stops;
} fake;

bool node_may_stop(struct node *node)
{
    (void)node;
    return fake.is_spare;
}

bool node_removed(const struct node *node)
{
    (void)node;
    return false;
}

void node_stop(struct node *node)
{
    (void)node;
    fake.node_stops = true;
}

bool node_drained(const struct node *node)
{
    (void)node;
    return false;
}

bool api_is_probed(const struct api *api)
{
    (void)api;
    return fake.is_probed;
}

void api_leaving_set(struct api *api, bool is_leaving)
{
    (void)api;
    fake.is_leaving = is_leaving;
}

void api_announce_stop(struct api *api)
{
    (void)api;
    fake.has_announced = true;
}

bool api_has_connections(const struct api *api)
{
    (void)api;
    return fake.has_connections;
}

void api_stop(struct api *api)
{
    (void)api;
    fake.api_stops = true;
}

bool api_drained(const struct api *api)
{
    (void)api;
    return true;
}

void diagnostics_line(struct diagnostics *log, enum node_log_level level, const char *module, const char *text)
{
    (void)log, (void)level, (void)module, (void)text;
}

TEST(a_node_behind_a_load_balancer_goes_through_every_stage)
{
    struct shutdown shutdown = {.keeps_quorum = false};
    fake = (struct fake){.is_probed = true, .has_connections = true};

    shutdown_signal(&shutdown, SIGTERM, 0);
    shutdown_poll(&shutdown, 0);
    ck_assert_uint_eq(shutdown_poll(&shutdown, 2499 * NS_PER_MS), 2500 * NS_PER_MS);
    ck_assert(fake.is_leaving && !fake.has_announced);

    shutdown_poll(&shutdown, 2500 * NS_PER_MS);
    ck_assert_uint_eq(shutdown_poll(&shutdown, 2749 * NS_PER_MS), 2750 * NS_PER_MS);
    ck_assert(fake.has_announced && !fake.node_stops && !fake.api_stops);

    shutdown_poll(&shutdown, 2750 * NS_PER_MS);
    ck_assert_uint_eq(shutdown_poll(&shutdown, 10749 * NS_PER_MS), 10750 * NS_PER_MS);
    ck_assert(fake.node_stops && fake.api_stops);

    shutdown_poll(&shutdown, 10750 * NS_PER_MS);
    ck_assert_int_eq(shutdown.stage, SHUTDOWN_DONE);
}

TEST(a_node_without_clients_drains_immediately)
{
    struct shutdown shutdown = {.keeps_quorum = false};
    fake = (struct fake){0};

    shutdown_signal(&shutdown, SIGTERM, 0);
    shutdown_poll(&shutdown, 0);
    ck_assert_int_eq(shutdown.stage, SHUTDOWN_DRAINING);
}

TEST(sigint_waits_for_nobody_and_a_second_signal_ends_the_draining)
{
    struct shutdown shutdown = {.keeps_quorum = true};
    fake = (struct fake){.is_probed = true, .has_connections = true};

    shutdown_signal(&shutdown, SIGINT, 0);
    shutdown_poll(&shutdown, 0);
    ck_assert_int_eq(shutdown.stage, SHUTDOWN_DRAINING);

    shutdown_signal(&shutdown, SIGTERM, NS_PER_MS);
    shutdown_poll(&shutdown, NS_PER_MS);
    ck_assert_int_eq(shutdown.stage, SHUTDOWN_DONE);
}

TEST(a_node_stays_if_the_quorum_needs_it_at_any_stage)
{
    struct shutdown shutdown = {.keeps_quorum = true};
    fake = (struct fake){.is_probed = true, .has_connections = true};

    shutdown_signal(&shutdown, SIGTERM, 0);
    shutdown_signal(&shutdown, SIGTERM, 0);
    ck_assert_uint_eq(shutdown_poll(&shutdown, 0), UINT64_MAX);
    ck_assert(!fake.is_leaving);

    fake.is_spare = true;
    shutdown_poll(&shutdown, 1000 * NS_PER_MS);
    ck_assert(fake.is_leaving);

    fake.is_spare = false;
    shutdown_poll(&shutdown, 5000 * NS_PER_MS);
    ck_assert(!fake.is_leaving && !fake.has_announced);

    fake.is_spare = true;
    shutdown_poll(&shutdown, 6000 * NS_PER_MS);
    shutdown_poll(&shutdown, 8500 * NS_PER_MS);
    ck_assert(fake.has_announced);

    fake.is_spare = false;
    shutdown_poll(&shutdown, 20000 * NS_PER_MS);
    ck_assert(!fake.node_stops);

    fake.is_spare = true;
    shutdown_poll(&shutdown, 21000 * NS_PER_MS);
    ck_assert(fake.node_stops);
}
