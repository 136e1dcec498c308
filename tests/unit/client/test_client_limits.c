/* SPDX-License-Identifier: Apache-2.0 */
/* test_client_limits.c - the client's limits refuse new work, and accepted work goes on. Uses fake_cluster.py. */
#include <string.h>

#include "clients/c/internal.h"
#include "tests/unit/client/fake.h"

static struct lockstep_client *client;
static struct {
    unsigned answers, applied, events, ends;
    int error;
} got;

static void limits_answer_came(void *context, const struct lockstep_result *result)
{
    (void)context;
    got.answers++;
    got.applied += result->error == 0;
}

static void limits_event_came(void *context, const struct lockstep_event *event)
{
    (void)context;
    (void)event;
    got.events++;
}

static void limits_watch_ended(void *context, const struct lockstep_result *result)
{
    (void)context;
    got.ends++;
    got.error = result->error;
}

static void limits_open(struct lockstep_client_options options)
{
    options.size = sizeof options;
    options.endpoints = fake.all;
    memset(&got, 0, sizeof got);
    ck_assert_int_eq(lockstep_client_open(&options, &client, NULL, 0), 0);
}

static void limits_close(void)
{
    lockstep_client_close(client);
}

TEST_FIXTURE(NULL, limits_close);

static int limits_watch(const char *prefix, struct lockstep_watch **ret)
{
    const struct lockstep_watch_options options = {.size = sizeof options,
                                                   .prefix = prefix,
                                                   .prefix_bytes = strlen(prefix),
                                                   .deadline_ms = 3600000,
                                                   .event = limits_event_came,
                                                   .ended = limits_watch_ended};
    return lockstep_watch_open(client, &options, ret);
}

/* Time passes only between calls, so a slow server is never taken for a silent one. A pause is shorter than a second. */
static void limits_poll(void)
{
    int due_ms = lockstep_client_timeout_ms(client);
    ck_assert_int_eq(lockstep_client_poll(client, due_ms > 0 && due_ms <= CLIENT_RETRY_MS_MAX ? due_ms : 0), 0);
}

TEST(commands_that_fill_the_memory_are_all_applied)
{
    static char command[100000] = "echo ";
    const struct lockstep_proposal proposal = {.command = command, .command_bytes = sizeof command};
    unsigned accepted = 0;
    limits_open((struct lockstep_client_options){.memory_bytes_max = 4 << 20});
    while (lockstep_propose(client, &proposal, limits_answer_came, NULL) == 0) accepted++;
    POLL_UNTIL(client, got.answers == accepted);
    ck_assert_uint_gt(accepted, 0);
    ck_assert_uint_eq(got.applied, accepted);
}

TEST(watch_over_the_limit_is_refused)
{
    struct lockstep_watch *watch;
    limits_open((struct lockstep_client_options){0});
    for (unsigned i = 0; i < LOCKSTEP_WATCHES_MAX; i++) ck_assert_int_eq(limits_watch("0", &watch), 0);
    ck_assert_int_eq(limits_watch("0", &watch), LOCKSTEP_EFULL);
    lockstep_watch_close(watch);
    ck_assert_int_eq(limits_watch("0", &watch), 0);
}

TEST(search_for_a_member_takes_no_space_from_commands)
{
    struct lockstep_watch *watch;
    const struct lockstep_proposal proposal = {.command = "echo x", .command_bytes = 6};
    limits_open((struct lockstep_client_options){.operations_max = 1});
    ck_assert_int_eq(limits_watch("0", &watch), 0);
    ck_assert_int_eq(lockstep_client_poll(client, 0), 0);
    ck_assert_int_eq(lockstep_propose(client, &proposal, limits_answer_came, NULL), 0);
}

TEST(watch_waits_for_the_member_that_keeps_its_events) /* W1 */
{
    struct lockstep_watch *watch;
    limits_open((struct lockstep_client_options){0});
    ck_assert_int_eq(limits_watch("3", &watch), 0);
    UNIT_WAIT_UNTIL(got.events + got.ends > 0, limits_poll());
    ck_assert_uint_eq(got.ends, 0);
}

TEST(watch_does_not_wait_for_such_a_member_for_ever) /* W1 */
{
    struct lockstep_watch *watch;
    limits_open((struct lockstep_client_options){0});
    ck_assert_int_eq(limits_watch("1000000", &watch), 0);
    UNIT_WAIT_UNTIL(got.ends > 0, limits_poll());
    ck_assert_int_eq(got.error, LOCKSTEP_EGONE);
}

TEST(pause_of_the_application_is_not_blamed_on_the_member)
{
    struct lockstep_watch *watch;
    limits_open((struct lockstep_client_options){0});
    ck_assert_int_eq(limits_watch("0", &watch), 0);
    UNIT_WAIT_UNTIL(got.events > 0, limits_poll());
    for (unsigned pauses = 0; pauses < 3; pauses++) {
        ck_assert_str_eq(lockstep_client_trouble(client), "");
        clock_advance_ms(20000);
        ck_assert_int_eq(lockstep_client_poll(client, 0), 0);
    }
    ck_assert_ptr_nonnull(strstr(lockstep_client_trouble(client), "no response to the watch"));
}

int main(int argc, char **argv)
{
    if (argc != 3) {
        fprintf(stderr, "use: test_client_limits fake_cluster.py PROTO_DIR\n");
        return 2;
    }
    fake_start(argv[1], argv[2]);
    int rc = unit_run();
    fake_stop();
    return rc;
}
