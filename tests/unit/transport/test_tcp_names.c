/* SPDX-License-Identifier: Apache-2.0 */
/* test_tcp_names.c - peers whose host names get no answer. getaddrinfo() is wrapped: the lookup of a name that ends in
 * .silent waits for the test, and then returns 127.0.0.1. A name that ends in .invalid is unknown. */
#include <netdb.h>
#include <semaphore.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>

#include "tests/support/unit.h"
#include "tests/unit/transport/ends.h"
#include "transport/tcp/internal.h"

static struct ends ends;
static _Atomic unsigned waiting; /* lookups */
static sem_t answer;

/* NOLINTNEXTLINE(bugprone-reserved-identifier): the linker chooses this name */
int __real_getaddrinfo(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **ret);
/* NOLINTNEXTLINE(bugprone-reserved-identifier): the linker chooses this name */
int __wrap_getaddrinfo(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **ret);

int __wrap_getaddrinfo(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **ret)
{
    if (strstr(host, ".invalid") != NULL) return EAI_NONAME;
    if (strstr(host, ".silent") == NULL) return __real_getaddrinfo(host, port, hints, ret);

    waiting++;
    sem_wait(&answer);
    int error = __real_getaddrinfo("127.0.0.1", port, hints, ret);
    waiting--;
    return error;
}

static void answer_all(void)
{
    for (unsigned count = waiting; count > 0; count--) sem_post(&answer);
    UNIT_WAIT_UNTIL(waiting == 0, clock_tick());
}

static void set_up(void)
{
    sem_init(&answer, 0, 0);
    ends_open(&ends, 2);
    end_open(&ends.end[0]);
}

/* The loop must end while lookups still wait, as it must when a node stops. */
static void tear_down(void)
{
    ends_close(&ends);
    answer_all();
}

TEST_FIXTURE(set_up, tear_down);

/* Let n1 dial this peer at a host name, with the port of n2. */
static void dial(unsigned peer, const char *host)
{
    struct transport *t = ends.end[0].transport;
    char name[8], address[64];
    snprintf(name, sizeof name, "n%u", peer + 1);
    snprintf(address, sizeof address, "%s:%d", host, ends.end[1].port);
    ck_assert_int_eq(t->ops->peer_set(t, peer, name, address), 0);
}

static void await_reason(const char *text)
{
    UNIT_WAIT_UNTIL(strstr(end_status(&ends.end[0], 1).reason, text) != NULL, ends_run_ms(&ends, 1));
}

static void await_lookups(unsigned count)
{
    UNIT_WAIT_UNTIL(waiting == count, ends_run_ms(&ends, 1));
}

TEST(silent_names_of_all_other_peers_do_not_delay_a_peer)
{
    for (unsigned peer = 2; peer < RAFT_MEMBERS_MAX; peer++) dial(peer, "lost.silent");
    await_lookups(RAFT_MEMBERS_MAX - 2);

    dial(1, "localhost");
    end_open(&ends.end[1]);
    UNIT_WAIT_UNTIL(end_status(&ends.end[0], 1).connected_out, ends_run_ms(&ends, 1));
}

TEST(new_address_does_not_wait_for_the_lookup_of_the_old_one)
{
    dial(1, "old.silent");
    await_lookups(1);

    dial(1, "n2.invalid");
    await_reason(gai_strerror(EAI_NONAME));
}

TEST(slow_lookup_is_reported_and_its_late_answer_is_used)
{
    dial(1, "n2.silent");
    await_lookups(1);
    await_reason("the name server does not answer");

    end_open(&ends.end[1]);
    ends_run_ms(&ends, 1500);
    ck_assert_uint_eq(waiting, 1);

    answer_all();
    ck_assert(ends_run(&ends, ends_connected, NULL));
}

TEST(member_whose_name_is_silent_is_dialled_where_it_listens)
{
    char why[256];
    struct tcp_options options = end_options(&ends.end[1]);
    snprintf(options.handshake.address, sizeof options.handshake.address, "n2.silent:%d", ends.end[1].port);
    dial(1, "n2.silent");
    await_lookups(1);

    ck_assert_int_eq(tcp_open(&options, &ends.end[1].transport, why, sizeof why), 0);
    ck_assert(ends_run(&ends, ends_connected, NULL));
}

TEST(threads_of_a_peer_are_bounded_however_often_its_address_changes)
{
    for (unsigned count = 1; count <= PEER_LOOKUPS_MAX; count++) {
        dial(1, count % 2 == 0 ? "even.silent" : "odd.silent");
        await_lookups(count);
    }

    dial(1, "localhost");
    await_reason("earlier lookups still wait");

    answer_all();
    end_open(&ends.end[1]);
    ck_assert(ends_run(&ends, ends_connected, NULL));
}
