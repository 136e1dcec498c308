/* SPDX-License-Identifier: Apache-2.0 */
/* test_client.c - tests the client library against fake_cluster.py, which refuses, loses or delays calls on request,
 * and against listeners that are not lockstep servers. The C rules are in clients/c/README.md. */
#include <arpa/inet.h>
#include <netinet/in.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "clients/c/call.h"
#include "clients/c/internal.h"
#include "tests/support/unit.h"
#include "tests/unit/client/fake.h"

TEST_FIXTURE(NULL, callbacks_were_right);

/* --- proposals --- */

TEST(proposal_is_answered_with_reply_index_and_position)
{
    struct lockstep_client *client = client_of(fake.all);
    struct lockstep_result first = propose(client, "echo a", 0);
    check_reply(first, "a");
    ck_assert_int_eq(first.fate, LOCKSTEP_APPLIED);
    ck_assert_int_eq(first.code, 0);
    ck_assert_int_eq(first.durability, LOCKSTEP_DURABILITY_FSYNC);
    uint64_t position = first.position;
    struct lockstep_result second = propose(client, "echo b", 0);
    ck_assert_uint_eq(second.position, position + 1);
    ck_assert_uint_eq(second.index, second.position + 100);
    lockstep_client_close(client);
}

TEST(refusal_of_the_machine_is_an_answer_with_its_code)
{
    struct lockstep_client *client = client_of(fake.all);
    struct lockstep_result result = propose(client, "reject 42", 0);
    check_reply(result, "refused");
    ck_assert_int_eq(result.code, 42);
    ck_assert_int_eq(result.fate, LOCKSTEP_APPLIED);
    lockstep_client_close(client);
}

TEST(proposal_sent_to_a_follower_goes_to_the_leader_it_names) /* C2; the leader was not in the list */
{
    struct lockstep_client *client = client_of_node(1);
    struct lockstep_result result = propose(client, "echo redirected", 0);
    check_reply(result, "redirected"); /* the reply was not forwarded */
    char leader[32];
    snprintf(leader, sizeof leader, "127.0.0.1:%d", fake.ports[0]);
    ck_assert_str_eq(result.endpoint, leader);
    ck_assert_int_eq(seen("echo redirected"), 1);
    lockstep_client_close(client);
}

TEST(refused_as_full_is_repeated_after_the_servers_pause) /* C2 */
{
    struct lockstep_client *client = client_of(fake.all);
    check_reply(propose(client, "full 3", 0), "3");
    ck_assert_int_eq(seen("full 3"), 4);
    lockstep_client_close(client);
}

TEST(refused_as_unavailable_is_repeated_until_there_is_a_leader) /* C2 */
{
    struct lockstep_client *client = client_of(fake.all);
    check_reply(propose(client, "unavailable 4", 0), "4");
    ck_assert_int_eq(seen("unavailable 4"), 5);
    lockstep_client_close(client);
}

TEST(proposal_ends_not_appended_when_the_deadline_comes_first) /* C1 */
{
    struct lockstep_client *client = client_of_node(0); /* any other node would answer "not the leader" */
    uint64_t begin_ms = clock_now_ms();
    struct lockstep_result result = propose(client, "unavailable 100000", 300);
    ck_assert_uint_eq(clock_now_ms() - begin_ms, 300);
    ck_assert_int_eq(result.error, LOCKSTEP_EUNAVAILABLE);
    ck_assert_int_eq(result.fate, LOCKSTEP_NOT_APPENDED);
    ck_assert_ptr_nonnull(strstr(result.text, "no leader is known"));
    lockstep_client_close(client);
}

/* The server asks for a pause that ends 40 ms before the deadline. A new attempt would still be unanswered at the
 * deadline, and would change the proposal's fate from "not appended" to "unknown". */
TEST(no_attempt_begins_just_before_the_deadline) /* C1 */
{
    struct lockstep_client *client = client_of(fake.all);
    uint64_t begin_ms = clock_now_ms();
    struct lockstep_result result = propose(client, "later 1960", 2000);
    ck_assert_int_eq(seen("later 1960"), 1);
    ck_assert_int_eq(result.error, LOCKSTEP_EFULL);
    ck_assert_int_eq(result.fate, LOCKSTEP_NOT_APPENDED);
    ck_assert_uint_eq(clock_now_ms() - begin_ms, 2000);
    lockstep_client_close(client);
}

TEST(aborted_proposal_is_unknown_and_never_sent_again) /* C1, C2 */
{
    struct lockstep_client *client = client_of(fake.all);
    struct lockstep_result result = propose(client, "lost 1", 0);
    ck_assert_int_eq(result.error, LOCKSTEP_EUNKNOWN);
    ck_assert_int_eq(result.fate, LOCKSTEP_UNKNOWN);
    ck_assert_str_eq(result.text, "leadership was lost");
    ck_assert_int_eq(seen("lost 1"), 1);
    lockstep_client_close(client);
}

TEST(unavailable_without_the_trailer_is_unknown_and_never_sent_again) /* C1, C2 */
{
    struct lockstep_client *client = client_of(fake.all);
    struct lockstep_result result = propose(client, "unsaid 1", 0);
    ck_assert_int_eq(result.error, LOCKSTEP_EUNKNOWN);
    ck_assert_int_eq(result.fate, LOCKSTEP_UNKNOWN);
    ck_assert_int_eq(seen("unsaid 1"), 1);
    lockstep_client_close(client);
}

TEST(unanswered_proposal_is_unknown_at_its_deadline) /* C1 */
{
    struct lockstep_client *client = client_of(fake.all);
    propose(client, "echo connect", 0);
    expect_hang("hang 1");
    struct lockstep_result result = propose(client, "hang 1", 200);
    ck_assert_int_eq(result.error, LOCKSTEP_ETIMEDOUT);
    ck_assert_int_eq(result.fate, LOCKSTEP_UNKNOWN);
    lockstep_client_close(client);
}

TEST(invalid_proposal_ends_at_once_with_the_servers_words)
{
    struct lockstep_client *client = client_of(fake.all);
    struct lockstep_result result = propose(client, "invalid", 0);
    ck_assert_int_eq(result.error, LOCKSTEP_EINVAL);
    ck_assert_int_eq(result.fate, LOCKSTEP_NOT_APPENDED);
    ck_assert_str_eq(result.text, "no such thing: 100% \xc3\xa4"); /* percent-encoded on the way */
    ck_assert_int_eq(seen("invalid"), 1);
    lockstep_client_close(client);
}

TEST(proposal_over_the_message_limit_is_refused_before_it_is_queued)
{
    struct lockstep_client *client = client_of(fake.all);
    char *big = calloc(1, LOCKSTEP_MESSAGE_BYTES_MAX);
    struct lockstep_proposal proposal = {.command = big, .command_bytes = LOCKSTEP_MESSAGE_BYTES_MAX};
    struct lockstep_result result;
    ck_assert_int_eq(lockstep_propose_wait(client, &proposal, &result), LOCKSTEP_ETOOBIG);
    ck_assert_int_eq(result.fate, LOCKSTEP_NOT_APPENDED);
    free(big);
    lockstep_client_close(client);
}

struct count {
    int answered, unknown, not_appended, other;
    int expected_order; /* the next position's order, for streams */
    bool in_order;
};

static void count_result(void *context, const struct lockstep_result *result)
{
    struct count *count = context;
    if (result->error == 0)
        count->answered++;
    else if (result->fate == LOCKSTEP_UNKNOWN)
        count->unknown++;
    else if (result->fate == LOCKSTEP_NOT_APPENDED)
        count->not_appended++;
    else
        count->other++;
}

TEST(many_proposals_run_at_once_and_each_ends_once)
{
    struct lockstep_client *client = client_of(fake.all);
    struct count count = {0};
    enum { MANY = 500 };
    for (int i = 0; i < MANY; i++) {
        char command[32];
        snprintf(command, sizeof command, "echo many %d", i);
        struct lockstep_proposal proposal = {.command = command, .command_bytes = strlen(command)};
        ck_assert_int_eq(lockstep_propose(client, &proposal, count_result, &count), 0);
    }
    ck_assert_uint_eq(lockstep_client_running(client), MANY);
    ck_assert_int_eq(count.answered, 0); /* callbacks run only inside a poll */
    POLL_UNTIL(client, lockstep_client_running(client) == 0);
    ck_assert_int_eq(count.answered, MANY);
    lockstep_client_close(client);
}

TEST(client_runs_in_a_foreign_loop_by_descriptor_and_timeout)
{
    struct lockstep_client *client = client_of_node(2); /* this follower will redirect the client */
    struct count count = {0};
    struct lockstep_proposal proposal = {.command = "full 2", .command_bytes = 6};
    ck_assert_int_eq(lockstep_propose(client, &proposal, count_result, &count), 0);
    ck_assert_int_eq(lockstep_client_timeout_ms(client), 0);
    int polls = 0;
    while (lockstep_client_running(client) > 0) {
        client_clock_wait(client, lockstep_client_timeout_ms(client));
        ck_assert_int_eq(lockstep_client_poll(client, 0), 0);
        ck_assert_int_lt(polls++, 1000); /* the client does not busy-wait */
    }
    ck_assert_int_eq(count.answered, 1);
    lockstep_client_close(client);
}

TEST(closing_ends_what_runs_with_its_fate) /* C1: a sent call ends as unknown, a queued call as not appended */
{
    struct lockstep_client *client = client_of(fake.all);
    struct count count = {0};
    propose(client, "echo connect", 0);
    struct lockstep_proposal proposal = {.command = "hang 2", .command_bytes = 6};
    ck_assert_int_eq(lockstep_propose(client, &proposal, count_result, &count), 0);
    ck_assert_int_eq(lockstep_client_poll(client, 0), 0);
    ck_assert_int_eq(lockstep_propose(client, &proposal, count_result, &count), 0);
    lockstep_client_close(client);
    ck_assert_int_eq(count.unknown, 1);
    ck_assert_int_eq(count.not_appended, 1);
}

TEST(operations_over_the_limit_are_refused_at_once)
{
    struct lockstep_client_options options = {
        .size = sizeof options, .no_session = true, .endpoints = fake.all, .operations_max = 2};
    struct lockstep_client *client;
    ck_assert_int_eq(lockstep_client_open(&options, &client, NULL, 0), 0);
    struct count count = {0};
    struct lockstep_proposal proposal = {.command = "echo x", .command_bytes = 6};
    ck_assert_int_eq(lockstep_propose(client, &proposal, count_result, &count), 0);
    ck_assert_int_eq(lockstep_propose(client, &proposal, count_result, &count), 0);
    ck_assert_int_eq(lockstep_propose(client, &proposal, count_result, &count), LOCKSTEP_EFULL);
    lockstep_client_close(client);
    ck_assert_int_eq(count.not_appended, 2);
}

/* --- failures of nodes --- */

/* When `stream` is lost, the callback closes `other`. */
struct pair {
    struct lockstep_stream *stream, *other;
    int losses;
};

static void count_nothing(void *context, uint64_t tag, const struct lockstep_result *results, uint32_t count)
{
    (void)context, (void)tag, (void)results, (void)count;
}

static void close_the_other(void *context, int error, const char *text)
{
    struct pair *pair = context;
    (void)error, (void)text;
    pair->losses++;
    lockstep_stream_close(pair->other);
    pair->other = NULL;
}

static struct lockstep_stream *stream_of(struct lockstep_client *client, struct pair *lost, uint32_t deadline_ms)
{
    struct lockstep_stream_options options = {.size = sizeof options,
                                              .deadline_ms = deadline_ms,
                                              .context = lost,
                                              .answered = count_nothing,
                                              .lost = lost != NULL ? close_the_other : NULL};
    struct lockstep_stream *stream;
    ck_assert_int_eq(lockstep_stream_open(client, &options, &stream), 0);
    return stream;
}

TEST(proposal_finds_the_new_leader_when_the_old_one_died)
{
    struct lockstep_client *client = client_of(fake.all);
    propose(client, "echo before", 0);
    tell("stop 0");
    tell("leader 1");
    struct lockstep_result result = propose(client, "echo after", 0);
    check_reply(result, "after");
    tell("start 0");
    tell("leader 0");
    lockstep_client_close(client);
}

TEST(an_idle_connection_that_the_only_node_has_closed_is_dialled_again)
{
    struct lockstep_client *client = client_of_node(0);
    int connection = unit_next_descriptor();
    check_reply(query(client, "state", LOCKSTEP_LOCAL), "local");
    ck_assert_int_eq(shutdown(connection, SHUT_RD), 0); /* as after kill -9, there is no GOAWAY */
    check_reply(query(client, "state", LOCKSTEP_LOCAL), "local");
    lockstep_client_close(client);
}

TEST(proposal_on_a_connection_that_breaks_is_unknown_and_not_repeated) /* C1, C2 */
{
    struct lockstep_client *client = client_of(fake.all);
    propose(client, "echo before", 0);
    struct count count = {0};
    struct lockstep_proposal proposal = {.command = "hang 3", .command_bytes = 6};
    ck_assert_int_eq(lockstep_propose(client, &proposal, count_result, &count), 0);
    POLL_UNTIL(client, seen("hang 3") == 1);
    tell("stop 0");
    POLL_UNTIL(client, lockstep_client_running(client) == 0);
    ck_assert_int_eq(count.unknown, 1);
    tell("start 0");
    ck_assert_int_eq(seen("hang 3"), 1);
    lockstep_client_close(client);
}

TEST(follower_forwards_when_the_leader_it_names_cannot_be_reached)
{
    tell("hint 127.0.0.1:1"); /* this port refuses connections */
    struct lockstep_client *client = client_of_node(1);
    struct lockstep_result result = propose(client, "echo far", 0);
    check_reply(result, "forwarded far");
    tell("hint ");
    lockstep_client_close(client);
}

TEST(client_leaves_a_forwarding_follower_once_the_leader_can_be_reached)
{
    tell("hint 127.0.0.1:1");
    struct lockstep_client *client = client_of_node(1);
    struct lockstep_result result = propose(client, "echo back", 0);
    check_reply(result, "forwarded back");

    tell("hint ");
    for (unsigned round = 0; round < 1000 && result.reply_bytes != strlen("back"); round++) {
        (void)lockstep_client_poll(client, 100);
        result = propose(client, "echo back", 0);
    }

    check_reply(result, "back");
    lockstep_client_close(client);
}

TEST(leader_hint_that_is_no_address_is_passed_over)
{
    tell("hint nonsense");
    struct lockstep_client *client = client_of_node(1);
    struct lockstep_result result = propose(client, "echo nowhere", 400);
    ck_assert_int_eq(result.error, LOCKSTEP_ENOTLEADER);
    ck_assert_int_eq(result.fate, LOCKSTEP_NOT_APPENDED);
    tell("hint ");
    lockstep_client_close(client);
}

static void keep_endpoint(void *context, const struct lockstep_result *result)
{
    snprintf(context, LOCKSTEP_ENDPOINT_BYTES_MAX, "%s", result->endpoint);
}

TEST(addresses_that_nobody_uses_make_space_for_those_that_are_learnt) /* C2 */
{
    struct lockstep_client *client = client_of_node(1);
    struct count count = {0};
    char asked[LOCKSTEP_ENDPOINT_BYTES_MAX] = "none", hints[16], leader[32];
    const struct lockstep_proposal proposal = {.command = "later 60000", .command_bytes = 11, .deadline_ms = 3000};
    ck_assert_int_eq(lockstep_propose(client, &proposal, keep_endpoint, asked), 0); /* node 0 asks for a pause */
    POLL_UNTIL(client, seen("later 60000") == 1);
    tell("hint new");
    tell("leader 2");
    tell("stop 0");
    const struct lockstep_query many = {.query = "state", .query_bytes = 5, .deadline_ms = 60000};
    for (int i = 0; i < 40; i++) ck_assert_int_eq(lockstep_query(client, &many, count_result, &count), 0);
    POLL_UNTIL(client, (ask("hints", hints, sizeof hints), atoi(hints)) > 3 * LOCKSTEP_ENDPOINTS_MAX);
    POLL_UNTIL(client, strcmp(asked, "none") != 0);
    ck_assert_msg(strncmp(asked, "127.0.1.", 8) != 0, "%s was never asked", asked);
    tell("hint ");
    POLL_UNTIL(client, lockstep_client_running(client) == 0);
    ck_assert_int_eq(count.answered, 40);
    struct lockstep_stream *stream = stream_of(client, NULL, 0); /* the stream looks up the leader */
    POLL_UNTIL(client, lockstep_stream_capacity(stream) > 0);
    snprintf(leader, sizeof leader, "127.0.0.1:%d", fake.ports[2]);
    ck_assert_str_eq(lockstep_stream_endpoint(stream), leader);
    tell("start 0");
    tell("leader 0");
    lockstep_client_close(client);
}

TEST(option_cluster_id_overrides_the_variable_and_must_be_well_formed)
{
    struct lockstep_client_options options = {.size = sizeof options, .endpoints = fake.all, .no_session = true};
    struct lockstep_client *client;
    char why[256];
    ck_assert_int_eq(setenv("LOCKSTEP_CLUSTER_ID", "c0ffee", 1), 0);
    const int by_variable = lockstep_client_open(&options, &client, why, sizeof why);

    options.cluster_id = "00000000C0FFEE01";
    const int by_option = lockstep_client_open(&options, &client, nullptr, 0);
    ck_assert_int_eq(unsetenv("LOCKSTEP_CLUSTER_ID"), 0);
    ck_assert(by_variable == LOCKSTEP_EINVAL && strstr(why, "LOCKSTEP_CLUSTER_ID 'c0ffee'") != nullptr);
    ck_assert_int_eq(by_option, 0);

    UNIT_WAIT_UNTIL(strstr(query(client, "state", LOCKSTEP_LOCAL).text, "another cluster") != nullptr, (void)0);
    lockstep_client_close(client);

    options.cluster_id = "c0ffee";
    ck_assert_int_eq(lockstep_client_open(&options, &client, nullptr, 0), LOCKSTEP_EINVAL);
}

TEST(a_node_that_goes_away_is_named_while_its_last_calls_run)
{
    struct lockstep_client *client = client_of_node(0);
    struct count count = {0};
    struct lockstep_proposal proposal = {.command = "hang away", .command_bytes = 9};
    ck_assert_int_eq(lockstep_propose(client, &proposal, count_result, &count), 0);
    POLL_UNTIL(client, seen("hang away") == 1);
    ck_assert_str_eq(lockstep_client_trouble(client), "");
    tell("drain 0");
    POLL_UNTIL(client, strstr(lockstep_client_trouble(client), "connection: the node is going away") != NULL);
    ck_assert_uint_eq(lockstep_client_running(client), 1);
    lockstep_client_close(client);
    ck_assert_int_eq(count.unknown, 1);
    tell("start 0");
}

/* Opens a listening socket and returns the port. */
static int listen_on(int *ret_fd)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t bytes = sizeof address;
    *ret_fd = socket(AF_INET, SOCK_STREAM, 0);
    ck_assert_int_eq(bind(*ret_fd, (struct sockaddr *)&address, sizeof address), 0);
    ck_assert_int_eq(listen(*ret_fd, 4), 0);
    ck_assert_int_eq(getsockname(*ret_fd, (struct sockaddr *)&address, &bytes), 0);
    return ntohs(address.sin_port);
}

TEST(refused_connections_are_named_one_by_one_in_under_a_second)
{
    struct lockstep_client *client = client_of("127.0.0.1:1,127.0.0.1:2");
    uint64_t begin_ms = clock_now_ms();
    struct lockstep_result result = propose(client, "echo x", 0);
    ck_assert_uint_lt(clock_now_ms() - begin_ms, 1000);
    ck_assert_int_eq(result.error, LOCKSTEP_EUNREACHABLE);
    ck_assert_int_eq(result.fate, LOCKSTEP_NOT_APPENDED);
    ck_assert_ptr_nonnull(strstr(result.text, "127.0.0.1:1: connect: Connection refused"));
    ck_assert_ptr_nonnull(strstr(result.text, "127.0.0.1:2: connect: Connection refused"));
    lockstep_client_close(client);
}

/* connect() to 255.255.255.255 fails at once, so the client never polls a socket. */
TEST(what_fails_at_once_ends_the_poll_that_found_it)
{
    struct lockstep_client *client = client_of("255.255.255.255:7401");
    struct count count = {0};
    const struct lockstep_proposal proposal = {.command = "echo x", .command_bytes = 6};
    uint64_t begin_ms = clock_now_ms();
    ck_assert_int_eq(lockstep_propose(client, &proposal, count_result, &count), 0);
    ck_assert_int_eq(lockstep_client_poll(client, 5000), 0);
    ck_assert_uint_eq(lockstep_client_running(client), 0);
    ck_assert_uint_eq(clock_now_ms(), begin_ms);
    lockstep_client_close(client);
}

static bool only_the_first_endpoint_owes_a_greeting(const struct lockstep_client *client)
{
    return client->endpoints[0].state == ENDPOINT_GREETING &&
           (client->endpoint_count == 1 || client->endpoints[1].state == ENDPOINT_IDLE);
}

TEST(deaf_server_is_named_in_about_a_second_and_got_no_command) /* C1 */
{
    int fd;
    char endpoint[32];
    snprintf(endpoint, sizeof endpoint, "127.0.0.1:%d", listen_on(&fd));
    struct lockstep_client *client = client_of(endpoint);
    uint64_t begin_ms = clock_now_ms();
    client_clock_silence(only_the_first_endpoint_owes_a_greeting);
    struct lockstep_result result = propose(client, "echo x", 0);
    client_clock_silence(NULL);
    ck_assert_uint_lt(clock_now_ms() - begin_ms, 1000);
    ck_assert_int_eq(result.error, LOCKSTEP_EUNREACHABLE);
    ck_assert_int_eq(result.fate, LOCKSTEP_NOT_APPENDED);
    ck_assert_ptr_nonnull(strstr(result.text, "protocol: connected, but no greeting"));
    lockstep_client_close(client);
    close(fd);
}

TEST(a_late_greeting_gives_the_next_greeting_more_time)
{
    int fd;
    char endpoint[32];
    snprintf(endpoint, sizeof endpoint, "127.0.0.1:%d", listen_on(&fd));
    struct lockstep_client *client = client_of(endpoint);
    const struct endpoint *silent = &client->endpoints[0];
    client_clock_silence(only_the_first_endpoint_owes_a_greeting);
    for (unsigned i = 0; i < 3; i++) {
        ck_assert_int_eq(propose(client, "echo x", 0).error, LOCKSTEP_EUNREACHABLE);
        ck_assert_uint_ge(silent->failed_ns - silent->dialled_ns, (CLIENT_DIAL_MS * CLIENT_MS_NS) << i);
        clock_advance_ms(CLIENT_DIAL_BACKOFF_MS_MAX);
    }
    client_clock_silence(NULL);
    lockstep_client_close(client);
    close(fd);
}

TEST(a_stall_of_the_client_is_not_blamed_on_the_node)
{
    int fd;
    char endpoint[32];
    snprintf(endpoint, sizeof endpoint, "127.0.0.1:%d", listen_on(&fd));
    struct lockstep_client *client = client_of(endpoint);
    const struct lockstep_proposal proposal = {.command = "echo x", .command_bytes = 6};
    struct count count = {0};
    ck_assert_int_eq(lockstep_propose(client, &proposal, count_result, &count), 0);
    UNIT_WAIT_UNTIL(client->endpoints[0].state == ENDPOINT_GREETING, lockstep_client_poll(client, 0));
    clock_advance_ms(3 * CLIENT_DIAL_MS);
    ck_assert_int_eq(lockstep_client_poll(client, 0), 0);
    ck_assert_int_eq(client->endpoints[0].state, ENDPOINT_GREETING);
    lockstep_client_close(client);
    close(fd);
}

TEST(a_long_deadline_gives_a_dial_more_time)
{
    static const uint32_t deadline_and_dial_ms[][2] = {{0, 900}, {100, 900}, {60000, 5000}, {3600000, 10000}};
    for (size_t i = 0; i < sizeof deadline_and_dial_ms / sizeof deadline_and_dial_ms[0]; i++) {
        struct lockstep_client_options options = {.size = sizeof options, .deadline_ms = deadline_and_dial_ms[i][0]};
        struct lockstep_client *client;
        ck_assert_int_eq(lockstep_client_open(&options, &client, NULL, 0), 0);
        ck_assert_uint_eq(client->dial_ms, deadline_and_dial_ms[i][1]);
        lockstep_client_close(client);
    }
}

TEST(server_of_another_protocol_is_named_and_got_no_command) /* C1 */
{
    int fd;
    char endpoint[32];
    snprintf(endpoint, sizeof endpoint, "127.0.0.1:%d", listen_on(&fd));
    struct lockstep_client *client = client_of(endpoint);
    struct count count = {0};
    struct lockstep_proposal proposal = {.command = "echo x", .command_bytes = 6};
    ck_assert_int_eq(lockstep_propose(client, &proposal, count_result, &count), 0);
    ck_assert_int_eq(lockstep_client_poll(client, 0), 0);
    int accepted = accept(fd, NULL, NULL);
    ck_assert_int_ge(accepted, 0);
    static const char banner[] = "SSH-2.0-OpenSSH_9.2p1 Debian-2+deb12u3\r\n";
    ck_assert_int_eq(write(accepted, banner, sizeof banner - 1), sizeof banner - 1);
    POLL_UNTIL(client, lockstep_client_trouble(client)[0] != 0);
    ck_assert_msg(strstr(lockstep_client_trouble(client), "protocol: this is no lockstep server") != NULL, "%s",
                  lockstep_client_trouble(client));
    close(accepted);
    close(fd);
    POLL_UNTIL(client, lockstep_client_running(client) == 0);
    ck_assert_int_eq(count.not_appended, 1);
    lockstep_client_close(client);
}

TEST(slow_endpoint_does_not_hold_up_a_good_one)
{
    int fd;
    char endpoints[64];
    snprintf(endpoints, sizeof endpoints, "127.0.0.1:%d,127.0.0.1:%d", listen_on(&fd), fake.ports[0]);
    struct lockstep_client *client = client_of(endpoints);
    uint64_t begin_ms = clock_now_ms();
    client_clock_silence(only_the_first_endpoint_owes_a_greeting);
    check_reply(propose(client, "echo x", 0), "x");
    client_clock_silence(NULL);
    ck_assert_uint_lt(clock_now_ms() - begin_ms, 800);
    lockstep_client_close(client);
    close(fd);
}

TEST(endpoint_that_is_no_address_is_refused_with_the_form_it_should_have)
{
    static const char *const wrong[] = {"localhost",  ":7401",    "host:",    "host:0",   "host:70000",
                                        "host:7401x", "::1:7401", "a:1,,b:2", "[::1:7401"};
    for (size_t i = 0; i < sizeof wrong / sizeof wrong[0]; i++) {
        struct lockstep_client_options options = {.size = sizeof options, .no_session = true, .endpoints = wrong[i]};
        struct lockstep_client *client = NULL;
        char why[256] = "";
        ck_assert_int_eq(lockstep_client_open(&options, &client, why, sizeof why), LOCKSTEP_EINVAL);
        ck_assert_ptr_nonnull(strstr(why, "127.0.0.1:7401"));
        ck_assert_ptr_null(client);
    }
    lockstep_client_close(client_of("[::1]:7401, host.example:1"));
}

TEST(client_without_a_descriptor_says_what_to_raise)
{
    struct rlimit before;
    ck_assert_int_eq(getrlimit(RLIMIT_NOFILE, &before), 0);
    const struct rlimit none = {.rlim_cur = 0, .rlim_max = before.rlim_max};
    ck_assert_int_eq(setrlimit(RLIMIT_NOFILE, &none), 0);
    struct lockstep_client *client = NULL;
    char why[256] = "";
    int rc = lockstep_client_open(NULL, &client, why, sizeof why);
    ck_assert_int_eq(setrlimit(RLIMIT_NOFILE, &before), 0);
    ck_assert_int_eq(rc, LOCKSTEP_ENOMEM);
    ck_assert_ptr_nonnull(strstr(why, "ulimit -n"));
    ck_assert_ptr_null(client);
}

/* --- queries, status, transfer, health --- */

TEST(linearizable_query_goes_to_the_leader_and_local_one_to_any_node)
{
    struct lockstep_client *client = client_of_node(1);
    check_reply(query(client, "state", LOCKSTEP_LOCAL), "local");
    struct lockstep_result result = query(client, "state", LOCKSTEP_LINEARIZABLE);
    check_reply(result, "linearizable");
    ck_assert_uint_eq(result.index, 7);
    lockstep_client_close(client);
}

TEST(query_is_repeated_even_when_the_server_does_not_say_why) /* C2: a query appends nothing */
{
    struct lockstep_client *client = client_of(fake.all);
    check_reply(query(client, "reset 1", LOCKSTEP_LOCAL), "local");
    lockstep_client_close(client);
}

TEST(query_that_ends_its_node_is_sent_to_one_more_alone)
{
    char ports[3][16], endpoints[64];
    for (unsigned i = 0; i < 3; i++) ask("mortal", ports[i], sizeof ports[i]);
    snprintf(endpoints, sizeof endpoints, "127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d", atoi(ports[0]), atoi(ports[1]),
             atoi(ports[2]));
    struct lockstep_client *client = client_of(endpoints);
    struct lockstep_result result = query(client, "state", LOCKSTEP_LOCAL);
    ck_assert_int_eq(result.error, LOCKSTEP_ECLOSED);
    ck_assert_ptr_nonnull(strstr(result.text, "look at the nodes' logs"));
    ck_assert_int_eq(seen("mortal"), 2);
    lockstep_client_close(client);
    client = client_of(fake.all); /* these nodes forward the query and stay up */
    ck_assert_int_eq(query(client, "lost leader", LOCKSTEP_LINEARIZABLE).error, LOCKSTEP_ECLOSED);
    ck_assert_int_eq(seen("lost leader"), 2);
    lockstep_client_close(client);
}

TEST(status_is_read_whole)
{
    struct lockstep_client *client = client_of_node(2);
    struct lockstep_result result;
    static struct lockstep_status status;
    ck_assert_int_eq(lockstep_status_wait(client, 0, &result, &status), 0);
    ck_assert_str_eq(status.cluster, "fake");
    ck_assert_uint_eq(status.cluster_id, 1ull << 63);
    ck_assert_str_eq(status.name, "n2");
    ck_assert_str_eq(status.role, "follower");
    ck_assert_str_eq(status.leader, "n0");
    ck_assert_uint_eq(status.term, 3);
    ck_assert_uint_eq(status.last_index, 12);
    ck_assert_int_eq(status.durability, LOCKSTEP_DURABILITY_FSYNC);
    ck_assert_uint_eq(status.member_count, 3);
    ck_assert_str_eq(status.members[1].name, "n1");
    ck_assert(status.members[1].voter);
    lockstep_client_close(client);
}

/* Runs the tail, which must not give up. Its pauses pass at once, but the deadline of its status request never comes. */
static void tail_run_once(struct lockstep_tail *tail)
{
    struct lockstep_tail_record record;
    ck_assert_int_eq(lockstep_tail_next(tail, &record, 0), LOCKSTEP_EUNAVAILABLE);
    int timeout_ms = lockstep_tail_timeout_ms(tail);
    if (timeout_ms <= 100)
        clock_advance_ms((uint64_t)timeout_ms);
    else
        ck_assert_int_eq(poll(&(struct pollfd){.fd = lockstep_tail_fd(tail), .events = POLLIN}, 1, -1), 1);
}

static void tail_says(struct lockstep_tail *tail, const char *text)
{
    UNIT_WAIT_UNTIL(strstr(lockstep_tail_text(tail), text) != NULL, tail_run_once(tail));
}

TEST(tail_restarts_its_timeout_for_a_node_that_was_not_ready_meanwhile)
{
    static const uint32_t timeout_ms = 2000; /* how long a tail looks for a node that it has never found */
    char endpoint[32], why[256];
    snprintf(endpoint, sizeof endpoint, "127.0.0.1:%d", fake.ports[1]);
    const struct lockstep_tail_options options = {.size = sizeof options, .endpoint = endpoint, .deadline_ms = 60000};
    struct lockstep_tail *tail;
    ck_assert_int_eq(lockstep_tail_open(&options, &tail, why, sizeof why), 0);
    tail_says(tail, "shares no memory");
    tell("cluster 0");
    tail_says(tail, "waits for the other nodes");
    clock_advance_ms(timeout_ms);
    tell("cluster %llu", 1ull << 63);
    tail_says(tail, "shares no memory");
    lockstep_tail_close(tail);
}

static void call_ended(void *context, const struct lockstep_result *result)
{
    *(int *)context = result->error;
}

/* Make an RPC with one short string as the request, and return its error. */
static int call_with_text(struct lockstep_client *client, enum rpc rpc, const char *text)
{
    char request[32];
    int error = 1, bytes = snprintf(request, sizeof request, "\n%c%s", (int)strlen(text), text);
    ck_assert_int_eq(client_call(client, rpc, (const uint8_t *)request, (size_t)bytes, call_ended, &error), 0);
    while (error == 1) ck_assert_int_eq(lockstep_client_poll(client, -1), 0);
    return error;
}

TEST(a_call_for_the_leader_follows_the_leader)
{
    struct lockstep_client *client = client_of_node(2);
    ck_assert_int_eq(call_with_text(client, RPC_TRANSFER, "n2"), 0);
    ck_assert_int_eq(call_with_text(client, RPC_TRANSFER, "n0"), 0);
    ck_assert_int_eq(call_with_text(client, RPC_TRANSFER, "n9"), LOCKSTEP_ENOTFOUND);
    lockstep_client_close(client);
}

TEST(an_answer_whose_call_fails_after_all_is_dropped_and_asked_for_again) /* C2 */
{
    struct lockstep_client *client = client_of_node(0);
    ck_assert_int_eq(call_with_text(client, RPC_HEALTH_CHECK, "halves"), 0);
    lockstep_client_close(client); /* asserts that all memory was returned */
}

/* --- streams --- */

struct stream_test {
    struct lockstep_client *client;
    struct lockstep_stream *stream;
    struct count count;
    uint64_t next_tag; /* answers come in the order sent */
    int losses;
    int last_error;
    uint64_t last_position;
};

static void stream_answered(void *context, uint64_t tag, const struct lockstep_result *results, uint32_t count)
{
    struct stream_test *t = context;
    expect(tag == t->next_tag, "not the next message", (int64_t)tag, "");
    t->next_tag++;
    for (uint32_t i = 0; i < count; i++) {
        count_result(&t->count, &results[i]);
        if (results[i].error != 0) continue;
        expect(results[i].position > t->last_position, "a position not after the last", (int64_t)results[i].position,
               "");
        t->last_position = results[i].position;
    }
}

static void stream_was_lost(void *context, int error, const char *text)
{
    struct stream_test *t = context;
    expect(text[0] != 0, "lost without a word", error, text);
    t->losses++;
    t->last_error = error;
}

static void stream_test_open(struct stream_test *t, int node, uint32_t deadline_ms)
{
    *t = (struct stream_test){.client = client_of_node(node)};
    struct lockstep_stream_options options = {.size = sizeof options,
                                              .messages_max = 4,
                                              .context = t,
                                              .deadline_ms = deadline_ms,
                                              .answered = stream_answered,
                                              .lost = stream_was_lost};
    ck_assert_int_eq(lockstep_stream_open(t->client, &options, &t->stream), 0);
    ck_assert_uint_eq(lockstep_stream_capacity(t->stream), 0);
}

static void until_space(struct stream_test *t, uint32_t capacity)
{
    POLL_UNTIL(t->client, lockstep_stream_capacity(t->stream) >= capacity);
}

static void send_one(struct stream_test *t, uint64_t tag, const char *command)
{
    struct lockstep_proposal proposal = {.command = command, .command_bytes = strlen(command)};
    ck_assert_int_eq(lockstep_stream_send(t->stream, &proposal, 1, tag), 0);
}

static void stream_test_close(struct stream_test *t)
{
    lockstep_stream_close(t->stream);
    lockstep_client_close(t->client);
}

TEST(stream_finds_the_leader_before_it_takes_messages_and_answers_in_order)
{
    struct stream_test t;
    stream_test_open(&t, 1, 0); /* a follower */
    until_space(&t, 4);
    char leader[32];
    snprintf(leader, sizeof leader, "127.0.0.1:%d", fake.ports[0]);
    ck_assert_str_eq(lockstep_stream_endpoint(t.stream), leader);
    enum { MESSAGES = 50, COMMANDS = 20 };
    uint64_t tag = 0;
    while (t.next_tag < MESSAGES) {
        struct lockstep_proposal proposals[COMMANDS];
        for (int i = 0; i < COMMANDS; i++)
            proposals[i] = (struct lockstep_proposal){.command = "echo streamed", .command_bytes = 13};
        while (tag < MESSAGES && lockstep_stream_capacity(t.stream) > 0)
            ck_assert_int_eq(lockstep_stream_send(t.stream, proposals, COMMANDS, tag++), 0);
        lockstep_client_poll(t.client, -1);
    }
    ck_assert_int_eq(t.count.answered, MESSAGES * COMMANDS);
    ck_assert_int_eq(t.losses, 0);
    stream_test_close(&t);
}

TEST(stream_takes_no_more_messages_than_its_window)
{
    struct stream_test t;
    stream_test_open(&t, 0, 0);
    until_space(&t, 4);
    for (uint64_t tag = 0; tag < 4; tag++) send_one(&t, tag, "echo x");
    ck_assert_uint_eq(lockstep_stream_capacity(t.stream), 0);
    struct lockstep_proposal proposal = {.command = "echo x", .command_bytes = 6};
    ck_assert_int_eq(lockstep_stream_send(t.stream, &proposal, 1, 4), LOCKSTEP_EFULL);
    ck_assert_int_eq(lockstep_stream_send(t.stream, &proposal, 0, 4), LOCKSTEP_EINVAL);
    until_space(&t, 4);
    ck_assert_int_eq(t.count.answered, 4);
    stream_test_close(&t);
}

TEST(stream_tells_the_fate_of_each_command_of_a_message)
{
    struct stream_test t;
    stream_test_open(&t, 0, 0);
    until_space(&t, 1);
    struct lockstep_proposal proposals[] = {{.command = "echo a", .command_bytes = 6},
                                            {.command = "unavailable", .command_bytes = 11},
                                            {.command = "lost", .command_bytes = 4},
                                            {.command = "echo b", .command_bytes = 6}};
    ck_assert_int_eq(lockstep_stream_send(t.stream, proposals, 4, 0), 0);
    until_space(&t, 4);
    ck_assert_int_eq(t.count.answered, 2);
    ck_assert_int_eq(t.count.not_appended, 1);
    ck_assert_int_eq(t.count.unknown, 1);
    stream_test_close(&t);
}

TEST(stream_that_ends_leaves_its_messages_unknown_and_goes_to_the_new_leader) /* C3 */
{
    struct stream_test t;
    stream_test_open(&t, 0, 0);
    until_space(&t, 4);
    send_one(&t, 0, "echo before"); /* node 0 must accept the call before becoming a follower */
    until_space(&t, 4);
    tell("leader 2");
    send_one(&t, 1, "end stream");
    send_one(&t, 2, "echo behind");
    POLL_UNTIL(t.client, t.losses > 0);
    ck_assert_int_eq(t.count.unknown, 2); /* the trailer did not say not-appended */
    until_space(&t, 4);
    char leader[32];
    snprintf(leader, sizeof leader, "127.0.0.1:%d", fake.ports[2]);
    ck_assert_str_eq(lockstep_stream_endpoint(t.stream), leader);
    send_one(&t, 3, "echo at the new one");
    until_space(&t, 4);
    ck_assert_int_eq(t.count.answered, 2);
    ck_assert_int_eq(seen("end stream"), 1);
    stream_test_close(&t);
    tell("leader 0");
}

TEST(stream_message_without_an_answer_is_unknown_at_the_deadline)
{
    struct stream_test t;
    stream_test_open(&t, 0, 200);
    until_space(&t, 4);
    expect_hang("hang stream");
    send_one(&t, 0, "hang stream");
    POLL_UNTIL(t.client, t.losses > 0);
    ck_assert_int_eq(t.last_error, LOCKSTEP_ETIMEDOUT);
    ck_assert_int_eq(t.count.unknown, 1);
    until_space(&t, 4); /* the stream opens again */
    stream_test_close(&t);
}

TEST(stream_answer_of_another_count_ends_the_call_as_unknown)
{
    struct stream_test t;
    stream_test_open(&t, 0, 0);
    until_space(&t, 4);
    send_one(&t, 0, "short");
    POLL_UNTIL(t.client, t.losses > 0);
    ck_assert_int_eq(t.last_error, LOCKSTEP_EPROTO);
    ck_assert_int_eq(t.count.unknown, 1);
    stream_test_close(&t);
}

TEST(stream_survives_the_death_of_its_node)
{
    struct stream_test t;
    stream_test_open(&t, 0, 0);
    until_space(&t, 4);
    send_one(&t, 0, "echo before");
    until_space(&t, 4);
    /* The client knows only node 0. A redirect to node 1 first gives the client a second address. */
    tell("leader 1");
    send_one(&t, 1, "end death");
    until_space(&t, 4);
    send_one(&t, 2, "hang death");
    POLL_UNTIL(t.client, seen("hang death") == 1);
    tell("stop 1");
    tell("leader 0");
    POLL_UNTIL(t.client, t.losses >= 2);
    until_space(&t, 4);
    send_one(&t, 3, "echo alive");
    until_space(&t, 4);
    ck_assert_int_eq(t.count.answered, 2);
    ck_assert_int_eq(t.count.unknown, 2);
    tell("start 1");
    stream_test_close(&t);
}

TEST(closing_a_stream_ends_its_messages)
{
    struct stream_test t;
    stream_test_open(&t, 0, 0);
    until_space(&t, 4);
    send_one(&t, 0, "hang close");
    lockstep_stream_close(t.stream);
    ck_assert_int_eq(t.count.unknown, 1);
    struct lockstep_result result = propose(t.client, "echo still here", 0);
    check_reply(result, "still here");
    lockstep_client_close(t.client);
}

/* --- closing streams in a callback --- */

TEST(a_stream_that_looks_for_its_leader_may_be_closed_when_another_one_finds_nobody)
{
    struct lockstep_client *client = client_of("127.0.0.1:1");
    struct pair pair = {0};
    pair.other = stream_of(client, NULL, 0); /* both streams look for the leader and fail together */
    pair.stream = stream_of(client, &pair, 0);
    POLL_UNTIL(client, pair.losses >= 2);
    lockstep_client_close(client);
}

TEST(a_stream_may_be_closed_when_another_one_has_no_answer_in_time)
{
    struct lockstep_client *client = client_of_node(0);
    struct pair pair = {0};
    struct lockstep_stream *other = stream_of(client, NULL, 0);
    pair.stream = stream_of(client, &pair, 300);
    POLL_UNTIL(client, lockstep_stream_capacity(other) > 0 && lockstep_stream_capacity(pair.stream) > 0);
    pair = (struct pair){.stream = pair.stream, .other = other};
    const struct lockstep_proposal proposal = {.command = "hang pair", .command_bytes = 9};
    expect_hang("hang pair");
    ck_assert_int_eq(lockstep_stream_send(pair.stream, &proposal, 1, 0), 0);
    POLL_UNTIL(client, pair.losses > 0);
    POLL_UNTIL(client, lockstep_stream_capacity(pair.stream) > 0);
    lockstep_client_close(client);
}

/* The end of an idle connection is noticed at the next use. Here the callback closes the stream that noticed. */
TEST(a_stream_that_waits_for_a_connection_may_be_closed_when_another_one_loses_its_own)
{
    struct lockstep_client *client = client_of(fake.all);
    struct pair pair = {0};
    tell("leader 1");
    check_reply(propose(client, "echo there", 0), "there");
    tell("leader 0");
    check_reply(propose(client, "echo back", 0), "back"); /* the client now knows nodes 0 and 1, and asks 0 first */
    pair.stream = stream_of(client, &pair, 0);
    POLL_UNTIL(client, lockstep_stream_capacity(pair.stream) > 0);
    tell("leader 1");
    tell("stop 0");
    pair.other = stream_of(client, NULL, 0);
    POLL_UNTIL(client, pair.losses > 0);
    POLL_UNTIL(client, lockstep_stream_capacity(pair.stream) > 0);
    tell("start 0");
    tell("leader 0");
    lockstep_client_close(client);
}

int main(int argc, char **argv)
{
    if (argc != 3) {
        fprintf(stderr, "use: test_client fake_cluster.py PROTO_DIR\n");
        return 2;
    }
    fake_start(argv[1], argv[2]);
    int rc = unit_run();
    fake_stop();
    return rc;
}
