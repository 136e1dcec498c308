/* SPDX-License-Identifier: Apache-2.0 */
/* test_busy_poll.c - when the loop polls, and that polling delays nothing. The tests count, and measure no time. */
#include <fcntl.h>
#include <sched.h>
#include <signal.h>
#include <unistd.h>

#include "base/park.h"
#include "server/loop/busy_poll.h"
#include "server/loop/loop.h"
#include "tests/support/unit.h"

/* --- the decision --- */

enum { LIMIT_NS = 600 };

struct arrivals {
    struct busy_poll poll;
    uint64_t count, now_ns;
};

static uint64_t request_after(struct arrivals *arrivals, uint64_t wait_ns)
{
    arrivals->now_ns += wait_ns;
    arrivals->count++;
    return busy_poll_until_ns(&arrivals->poll, arrivals->count, arrivals->now_ns);
}

TEST(polling_begins_after_several_short_waits_and_ends_with_a_long_one)
{
    struct arrivals arrivals = {.poll.limit_ns = LIMIT_NS};

    for (unsigned round = 0; round < 2; round++) {
        ck_assert_uint_eq(request_after(&arrivals, LIMIT_NS + 1), 0);
        for (unsigned i = 1; i < BUSY_POLL_SHORT_WAITS; i++) ck_assert_uint_eq(request_after(&arrivals, LIMIT_NS), 0);

        for (unsigned i = 0; i < 10; i++) {
            const uint64_t until_ns = request_after(&arrivals, LIMIT_NS);
            ck_assert_uint_eq(until_ns, arrivals.now_ns + LIMIT_NS);
        }
    }
}

TEST(iterations_without_a_request_do_not_prolong_polling)
{
    struct arrivals arrivals = {.poll.limit_ns = LIMIT_NS};
    for (unsigned i = 0; i <= BUSY_POLL_SHORT_WAITS; i++) (void)request_after(&arrivals, 1);

    const uint64_t until_ns = arrivals.now_ns + LIMIT_NS;
    for (uint64_t now_ns = arrivals.now_ns; now_ns < until_ns + LIMIT_NS; now_ns++)
        ck_assert_uint_eq(busy_poll_until_ns(&arrivals.poll, arrivals.count, now_ns), now_ns < until_ns ? until_ns : 0);
}

TEST(a_single_cpu_is_an_obstacle)
{
    cpu_set_t all, one;
    CPU_ZERO(&one);
    CPU_SET((size_t)sched_getcpu(), &one);
    ck_assert_int_eq(sched_getaffinity(0, sizeof all, &all), 0);

    ck_assert_int_eq(sched_setaffinity(0, sizeof one, &one), 0);
    const char *obstacle = busy_poll_obstacle();
    ck_assert_int_eq(sched_setaffinity(0, sizeof all, &all), 0);

    ck_assert_pstr_eq(obstacle, "this process may use only one CPU");
}

/* --- the loop --- */

/* With this limit, every wait is short and polling never runs out. */
static const uint64_t ENDLESS_NS = UINT64_C(1) << 60;

enum event {
    EVENT_NEWS,
    EVENT_WAKE_UP,
    EVENT_SOCKET,
    EVENT_NEW_SOCKET,
    EVENT_TIMER,
    EVENT_SIGNAL,
    EVENT_DEADLINE,
    EVENTS,
};

struct poller {
    struct diagnostics *log;
    struct loop *loop;
    uint64_t iterations, requests, polls, sleeps;

    enum event event;
    bool has_endless_news; /* shared memory has work at every poll */
    bool has_news, is_done;
    uint64_t deadline_ns;
    uint64_t overdue_ns, overdue_polls;
    int pipe[2]; /* stands for a socket */
    uv_poll_t reader;
    uv_timer_t timer;
    pthread_t waker;
};

static uint64_t poller_now_ns(struct poller *poller)
{
    return loop_env(poller->loop)->now_ns(poller->loop);
}

static void *poller_wake(void *context)
{
    struct poller *poller = context;
    loop_env(poller->loop)->wake(poller->loop, NODE_LOOP);
    return NULL;
}

static void poller_readable(uv_poll_t *reader, int status, int events)
{
    (void)status;
    (void)events;
    ((struct poller *)reader->data)->is_done = true;
}

static void poller_timer_fired(uv_timer_t *timer)
{
    ((struct poller *)timer->data)->is_done = true;
}

static void poller_signalled(void *context, int number)
{
    ((struct poller *)context)->is_done = number == SIGTERM;
}

static void poller_cause_event(struct poller *poller)
{
    switch (poller->event) {
    case EVENT_NEWS: poller->has_news = poller->is_done = true; break;
    case EVENT_WAKE_UP:
        ck_assert_int_eq(park_thread_start(&poller->waker, "test", poller_wake, poller), 0);
        pthread_join(poller->waker, NULL);
        poller->is_done = true;
        break;
    case EVENT_SOCKET: ck_assert_int_eq(write(poller->pipe[1], "x", 1), 1); break;
    case EVENT_NEW_SOCKET:
        ck_assert_int_eq(write(poller->pipe[1], "x", 1), 1);
        ck_assert_int_eq(uv_poll_start(&poller->reader, UV_READABLE, poller_readable), 0);
        break;
    case EVENT_TIMER: ck_assert_int_eq(uv_timer_start(&poller->timer, poller_timer_fired, 2, 0), 0); break;
    case EVENT_SIGNAL: ck_assert_int_eq(raise(SIGTERM), 0); break;
    case EVENT_DEADLINE:
    case EVENTS: break;
    }
}

static uint64_t poller_request_count(void *context)
{
    return ((struct poller *)context)->requests;
}

/* The event happens while the loop polls. */
static bool poller_has_news(void *context)
{
    struct poller *poller = context;
    const bool has_news = poller->has_news || poller->has_endless_news;

    if (++poller->polls == 3) {
        poller_cause_event(poller);
        poller->overdue_ns = poller_now_ns(poller) + 5000000;
    }

    /* Every event is due by then. A slow host makes the polls late, but adds none. */
    if (poller->polls >= 3 && poller_now_ns(poller) > poller->overdue_ns) poller->overdue_polls++;
    ck_assert_uint_lt(poller->overdue_polls, 10);

    return has_news;
}

static void poller_announce_sleep(void *context)
{
    ((struct poller *)context)->sleeps++;
}

/* Receive just enough requests for polling to begin, and then wait for the event. */
static uint64_t poller_iterate_until_event(void *context)
{
    struct poller *poller = context;
    poller->iterations++;

    if (poller->requests < BUSY_POLL_SHORT_WAITS) {
        poller->requests++;
        return 0;
    }

    if (poller->event == EVENT_DEADLINE && poller->deadline_ns == UINT64_MAX)
        poller->deadline_ns = poller_now_ns(poller) + 2000000;
    if (poller->is_done || poller_now_ns(poller) >= poller->deadline_ns) loop_end(poller->loop);
    return poller->deadline_ns;
}

static void poller_run(struct poller *poller, uint64_t limit_ns, uint64_t (*iterate)(void *context))
{
    ck_assert_int_eq(diagnostics_open("n1", open("/dev/null", O_WRONLY | O_CLOEXEC), 0, &poller->log), 0);
    ck_assert_int_eq(loop_open(poller->log, &poller->loop), 0);
    ck_assert_int_eq(pipe(poller->pipe), 0);
    ck_assert_int_eq(uv_poll_init(loop_uv(poller->loop), &poller->reader, poller->pipe[0]), 0);
    ck_assert_int_eq(uv_timer_init(loop_uv(poller->loop), &poller->timer), 0);
    poller->reader.data = poller->timer.data = poller;
    poller->deadline_ns = UINT64_MAX;
    if (poller->event == EVENT_SOCKET)
        ck_assert_int_eq(uv_poll_start(&poller->reader, UV_READABLE, poller_readable), 0);

    const struct loop_owner owner = {.context = poller,
                                     .iterate = iterate,
                                     .stop = poller_signalled,
                                     .polling = {.limit_ns = limit_ns,
                                                 .request_count = poller_request_count,
                                                 .has_news = poller_has_news,
                                                 .announce_sleep = poller_announce_sleep}};
    loop_run(poller->loop, &owner);

    uv_close((uv_handle_t *)&poller->reader, NULL);
    uv_close((uv_handle_t *)&poller->timer, NULL);
    loop_close(poller->loop);
    diagnostics_close(poller->log);
    close(poller->pipe[0]);
    close(poller->pipe[1]);
}

TEST_LOOP(whatever_ends_a_sleep_also_ends_polling, 0, EVENTS)
{
    struct poller poller = {.event = (enum event)_i};

    poller_run(&poller, ENDLESS_NS, poller_iterate_until_event);

    ck_assert_uint_eq(poller.sleeps, BUSY_POLL_SHORT_WAITS - 1);     /* only before polling began */
    ck_assert_uint_le(poller.iterations, BUSY_POLL_SHORT_WAITS + 4); /* a poll runs no iteration */
}

TEST_LOOP(endless_work_in_shared_memory_starves_nothing, EVENT_SOCKET, EVENTS)
{
    struct poller poller = {.event = (enum event)_i, .has_endless_news = true};

    poller_run(&poller, ENDLESS_NS, poller_iterate_until_event);

    ck_assert(poller.is_done || poller.event == EVENT_DEADLINE);
}

enum { ITERATIONS = 100 };

/* Iterations in quick succession but without requests, as when many followers answer a heartbeat. */
static uint64_t poller_iterate_idle(void *context)
{
    struct poller *poller = context;
    if (++poller->iterations == ITERATIONS) loop_end(poller->loop);

    (void)poller_wake(poller);
    return UINT64_MAX;
}

TEST(an_idle_loop_never_polls_however_short_its_sleeps_are)
{
    struct poller poller = {0};

    poller_run(&poller, ENDLESS_NS, poller_iterate_idle);

    ck_assert_uint_eq(poller.polls, 0);
    ck_assert_uint_eq(poller.sleeps, ITERATIONS);
}

static uint64_t poller_iterate_busy(void *context)
{
    struct poller *poller = context;
    if (++poller->requests == ITERATIONS) loop_end(poller->loop);
    return 0;
}

TEST(without_the_setting_a_busy_loop_calls_no_function_of_polling)
{
    struct poller poller = {0};

    poller_run(&poller, 0, poller_iterate_busy);

    ck_assert_uint_eq(poller.polls + poller.sleeps, 0);
}
