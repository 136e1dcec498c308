/* SPDX-License-Identifier: Apache-2.0 */
/* test_client_batches.c - waiting calls of a service share a batch, and end as if each was alone. Uses fake_cluster.py. */
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "clients/c/internal.h"
#include "tests/unit/client/fake.h"

constexpr unsigned CALLS_MAX = 1100;

struct outcome {
    unsigned callbacks;
    struct lockstep_result result; /* without its pointers */
    struct lockstep_unary_details details;
    char reply[160], text[LOCKSTEP_TEXT_BYTES_MAX];
};

static struct lockstep_client *client;
static struct outcome outcomes[CALLS_MAX];
static unsigned started, ended;

static void batches_call_ended(void *context, const struct lockstep_result *result,
                               const struct lockstep_unary_details *details)
{
    struct outcome *outcome = context;
    outcome->callbacks++;
    expect(outcome->callbacks == 1, "callbacks", outcome->callbacks, result->text);

    outcome->result = *result;
    outcome->details = *details;
    text_format(outcome->reply, sizeof outcome->reply, "%.*s", SLICE_WHOLE(result_reply(result)));
    text_format(outcome->text, sizeof outcome->text, "%s", result->text);
    ended++;
}

static const struct outcome *batches_start(struct lockstep_unary_request request)
{
    struct outcome *outcome = &outcomes[started++];
    *outcome = (struct outcome){};

    request.method = "test.v1.Fake/Call";
    if (request.request_bytes == 0) request.request_bytes = strlen(request.request);
    ck_assert_int_eq(lockstep_client_call(client, &request, batches_call_ended, outcome), 0);
    return outcome;
}

static const struct outcome *batches_call(const char *text)
{
    return batches_start((struct lockstep_unary_request){.request = text});
}

static void batches_wait(void)
{
    POLL_UNTIL(client, ended == started);
}

static void batches_check_reply(const struct outcome *outcome, const char *reply)
{
    ck_assert_msg(outcome->result.error == 0, "%d: %s", outcome->result.error, outcome->text);
    ck_assert_int_eq(outcome->result.fate, LOCKSTEP_APPLIED);
    ck_assert_str_eq(outcome->reply, reply);
}

/* Whether two calls that wait together share a batch now. */
static bool batches_are_sent(void)
{
    const struct outcome *first = batches_call("how");
    batches_call("how");
    batches_wait();
    return strcmp(first->reply, "batched") == 0;
}

static void batches_open(void)
{
    tell("forget");
    tell("batches served");
    started = ended = 0;
    client = client_of(fake.all);
}

static void batches_close(void)
{
    client_clock_silence(NULL);
    lockstep_client_close(client);
}

TEST_FIXTURE(batches_open, batches_close);

TEST(waiting_calls_share_a_batch_and_a_lone_call_is_sent_by_the_next_poll)
{
    ck_assert(batches_are_sent());
    ck_assert_int_eq(seen("Batch"), 1);

    batches_call("hang");
    ck_assert_int_eq(lockstep_client_poll(client, 0), 0);
    UNIT_WAIT_UNTIL(seen("alone hang") == 1, (void)0);
}

TEST(each_call_has_its_own_outcome)
{
    const struct outcome *echo = batches_call("echo a"), *empty = batches_call("echo ");
    const struct outcome *refused = batches_call("reject 77"), *denied = batches_call("denied");
    const struct outcome *unknown = batches_call("revoked");
    batches_wait();

    batches_check_reply(echo, "a");
    batches_check_reply(empty, "");
    ck_assert(echo->result.position != 0 && echo->result.position != empty->result.position);
    ck_assert(echo->result.cluster_id == UINT64_C(1) << 63 && echo->result.durability == LOCKSTEP_DURABILITY_FSYNC);

    ck_assert(refused->result.error == 0 && refused->result.code == 77 && refused->details.status == GRPC_NOT_FOUND);
    ck_assert_str_eq(refused->text, "100% ä");
    ck_assert(denied->result.error == LOCKSTEP_EDENIED && denied->result.fate == LOCKSTEP_NOT_APPENDED);
    ck_assert(unknown->result.error == LOCKSTEP_EDENIED && unknown->result.fate == LOCKSTEP_UNKNOWN);
    ck_assert_int_eq(seen("alone"), 0);
}

TEST(each_call_has_its_own_key_and_timeout)
{
    const struct outcome *first = batches_call("key"), *second = batches_call("key");
    const struct outcome *own =
        batches_start((struct lockstep_unary_request){.request = "key", .idempotency_key = "k"});
    const struct outcome *brief =
        batches_start((struct lockstep_unary_request){.request = "timeout", .deadline_ms = 900});
    const struct outcome *endless =
        batches_start((struct lockstep_unary_request){.request = "timeout", .deadline_ms = UINT32_MAX});
    batches_wait();

    batches_check_reply(first, first->details.idempotency_key);
    batches_check_reply(second, second->details.idempotency_key);
    ck_assert(client_key_is_dated(slice_of(first->reply)) && strcmp(first->reply, second->reply) != 0);
    batches_check_reply(own, "k");
    batches_check_reply(brief, "900");
    batches_check_reply(endless, "4294967295");
}

TEST(failed_call_is_retried_alone_with_its_key) /* C2 */
{
    const struct outcome *lost = batches_call("lost1"), *other = batches_call("how");
    const struct outcome *busy = batches_call("full a"), *also_busy = batches_call("full b");
    batches_wait();

    batches_check_reply(lost, "once");
    ck_assert(lost->result.repeated && applied("lost1") == 1);
    batches_check_reply(busy, "alone");
    batches_check_reply(also_busy, "alone");
    batches_check_reply(other, "batched");
    ck_assert(batches_are_sent());
}

TEST(call_that_a_batch_cannot_carry_ends_as_it_does_alone)
{
    const struct outcome *served = batches_call("streaming how"), *denied = batches_call("streaming denied");
    const struct outcome *malformed = batches_call("malformed"), *other = batches_call("how");
    batches_wait();

    batches_check_reply(served, "alone");
    ck_assert(denied->result.error == LOCKSTEP_EDENIED && denied->result.fate == LOCKSTEP_NOT_APPENDED);
    ck_assert(malformed->result.error == LOCKSTEP_EINVAL && malformed->result.fate == LOCKSTEP_NOT_APPENDED);
    ck_assert_int_eq(seen("malformed"), 2);

    batches_check_reply(other, "batched");
    ck_assert(batches_are_sent());
}

TEST(rejected_batch_has_applied_nothing_and_its_calls_are_sent_alone_without_a_pause) /* C1 */
{
    static const char *const modes[] = {"unimplemented", "over-quota"};

    for (size_t i = 0; i < sizeof modes / sizeof *modes; i++) {
        tell("batches %s", modes[i]);
        const struct outcome *denied = batches_call("denied");
        const struct outcome *urgent =
            batches_start((struct lockstep_unary_request){.request = "how", .deadline_ms = 5});
        batches_wait();
        ck_assert(denied->result.error == LOCKSTEP_EDENIED && denied->result.fate == LOCKSTEP_NOT_APPENDED);
        batches_check_reply(urgent, "alone");

        tell("batches served");
        ck_assert(!batches_are_sent());
        clock_advance_ms(30000);
        ck_assert(batches_are_sent());
    }
}

TEST(new_connection_carries_batches_although_the_last_one_has_rejected_them)
{
    lockstep_client_close(client);
    client = client_of_node(0);
    tell("batches unimplemented");
    ck_assert(!batches_are_sent());

    tell("stop 0");
    POLL_UNTIL(client, client->endpoints[0].state == ENDPOINT_IDLE);
    tell("batches served");
    tell("start 0");
    ck_assert(batches_are_sent());
}

TEST_LOOP(calls_of_a_failed_batch_may_be_applied_and_are_retried_with_their_keys, 0, 4) /* C1, C2 */
{
    static const char *const modes[] = {"cut", "unimplemented-late", "malformed", "misnumbered"};
    tell("batches %s", modes[_i]);
    const struct outcome *echo = batches_call("echo a"), *denied = batches_call("denied");
    batches_wait();

    batches_check_reply(echo, "a");
    ck_assert(echo->result.repeated && applied("echo a") == 1);
    ck_assert(denied->result.error == LOCKSTEP_EDENIED && denied->result.fate == LOCKSTEP_UNKNOWN);
}

TEST(calls_move_to_another_node_when_the_connection_is_lost)
{
    const struct outcome *hung = batches_call("hang1"), *quick = batches_call("how");
    POLL_UNTIL(client, quick->callbacks == 1 && applied("hang1") == 1);

    tell("stop 0");
    batches_wait();
    tell("start 0");
    batches_check_reply(hung, "once");
    ck_assert_int_eq(applied("hang1"), 1);
    ck_assert(batches_are_sent());
}

static bool batches_one_has_ended(const struct lockstep_client *)
{
    return ended == 1;
}

TEST(calls_leave_a_silent_node)
{
    const struct outcome *hung = batches_call("hang1");
    batches_call("how");
    POLL_UNTIL(client, ended == 1 && applied("hang1") == 1);

    client_clock_silence(batches_one_has_ended);
    POLL_UNTIL(client, client->endpoints[0].service_calls == 0);
    client_clock_silence(NULL);

    batches_wait();
    batches_check_reply(hung, "once");
    POLL_UNTIL(client, seen("cancelled Batch") > 0);
}

static bool batches_first_node_has_a_call(const struct lockstep_client *polled)
{
    return polled->endpoints[0].service_calls > 0;
}

TEST(rejections_do_not_make_a_call_wait_longer_for_a_silent_node)
{
    const struct outcome *stalled =
        batches_start((struct lockstep_unary_request){.request = "stall", .deadline_ms = 16 * client->quiet_ms});
    POLL_UNTIL(client, seen("stall") == 7);

    client_clock_silence(batches_first_node_has_a_call);
    batches_wait();
    batches_check_reply(stalled, "alone");
}

TEST(call_ends_at_its_own_deadline_and_only_the_last_one_cancels_the_batch)
{
    const struct outcome *first = batches_start((struct lockstep_unary_request){.request = "hang", .deadline_ms = 100});
    const struct outcome *last = batches_start((struct lockstep_unary_request){.request = "hang", .deadline_ms = 300});
    const struct outcome *late = batches_start((struct lockstep_unary_request){.request = "slow", .deadline_ms = 100});
    const struct outcome *slow = batches_call("slow");
    POLL_UNTIL(client, seen("Batch") == 1);

    clock_advance_ms(100);
    POLL_UNTIL(client, ended == 2);
    ck_assert(first->result.error == LOCKSTEP_ETIMEDOUT && first->result.fate == LOCKSTEP_UNKNOWN);
    ck_assert(late->result.error == LOCKSTEP_ETIMEDOUT && last->callbacks == 0);

    tell("reply slow");
    POLL_UNTIL(client, ended == 3);
    batches_check_reply(slow, "batched");

    clock_advance_ms(200);
    POLL_UNTIL(client, seen("cancelled Batch") > 0);
    ck_assert(last->result.error == LOCKSTEP_ETIMEDOUT && last->result.fate == LOCKSTEP_UNKNOWN);
    ck_assert(batches_are_sent());
}

/* Without this limit, a burst would exceed a follower's quota of queries. */
TEST(connection_carries_as_many_calls_as_without_batches_and_the_others_are_not_applied_at_the_close)
{
    while (started < CALLS_MAX) batches_call("hang");
    POLL_UNTIL(client, seen("hang") >= CLIENT_SERVICE_CALLS_MAX);

    lockstep_client_close(client);
    client = NULL;
    callbacks_were_right();
    for (unsigned i = 0; i < CALLS_MAX; i++) {
        ck_assert_int_eq(outcomes[i].result.error, LOCKSTEP_ECLOSED);
        ck_assert_int_eq(outcomes[i].result.fate, i < 1024 ? LOCKSTEP_UNKNOWN : LOCKSTEP_NOT_APPENDED);
    }
}

/* Wait until the node has answered every attempt that was sent. The clock stands still meanwhile. */
static void batches_wait_for_attempts(void)
{
    ck_assert_int_eq(lockstep_client_poll(client, 0), 0);
    UNIT_WAIT_UNTIL(client->endpoints[0].service_calls == 0, (void)lockstep_client_poll(client, 0));
}

TEST_LOOP(rejected_call_reports_its_own_reason_whatever_happens_to_later_calls, 0, 3)
{
    static const char *const later[] = {"how", "busy another quota", "lost it may have been applied"};
    ck_assert(batches_are_sent());

    const struct outcome *busy =
        batches_start((struct lockstep_unary_request){.request = "busy overloaded", .deadline_ms = 500});
    batches_wait_for_attempts();
    batches_call(later[_i]);
    batches_wait_for_attempts();
    ck_assert_uint_eq(busy->callbacks, 0);

    char expected[LOCKSTEP_TEXT_BYTES_MAX];
    text_format(expected, sizeof expected, "%s: overloaded", client->endpoints[0].address);
    POLL_UNTIL(client, busy->callbacks == 1);
    ck_assert(busy->result.error == LOCKSTEP_EFULL && busy->result.fate == LOCKSTEP_NOT_APPENDED);
    ck_assert_str_eq(busy->text, expected);
}

TEST(unsent_call_does_not_report_the_timeout_of_another_call)
{
    const struct outcome *sent = batches_start((struct lockstep_unary_request){.request = "hang", .deadline_ms = 100});
    while (started <= CLIENT_SERVICE_CALLS_MAX) batches_call("hang");
    const struct outcome *unsent = batches_start((struct lockstep_unary_request){.request = "how", .deadline_ms = 200});
    POLL_UNTIL(client, seen("hang") == CLIENT_SERVICE_CALLS_MAX);

    clock_advance_ms(100);
    POLL_UNTIL(client, seen("hang") > CLIENT_SERVICE_CALLS_MAX);
    ck_assert_str_eq(sent->text, "no answer within 100 ms");

    clock_advance_ms(100);
    POLL_UNTIL(client, unsent->callbacks == 1);
    ck_assert_str_eq(unsent->text, "not sent within 200 ms, because too many earlier calls were running");
    ck_assert(unsent->result.error == LOCKSTEP_EFULL && unsent->result.fate == LOCKSTEP_NOT_APPENDED);
}

TEST(batch_keeps_within_the_limits_of_calls_and_bytes)
{
    static char large[20000] = "how ";

    /* With the shortest key, the limit of calls comes first. The fake counts a batch beyond either limit. */
    while (started < 600) batches_start((struct lockstep_unary_request){.request = "how", .idempotency_key = "k"});
    while (started < 1000) batches_call("how");
    const struct outcome *alone = batches_start((struct lockstep_unary_request){.request = large, sizeof large});
    batches_call("how");
    batches_call("how");
    batches_wait();

    batches_check_reply(alone, "alone");
    batches_check_reply(&outcomes[0], "batched");
    batches_check_reply(&outcomes[started - 1], "batched");
    ck_assert_int_eq(seen("oversized Batch"), 0);
}

TEST_LOOP(large_responses_make_calls_travel_alone_for_a_second, 0, 2)
{
    const struct outcome *large = batches_call(_i == 0 ? "large 2000000" : "unbuffered");
    batches_call("how");
    batches_wait();

    ck_assert_int_eq(large->result.error, 0);
    ck_assert_uint_eq(large->result.reply_bytes, _i == 0 ? 2000000 : strlen("alone"));
    ck_assert(!batches_are_sent());
    clock_advance_ms(1000);
    ck_assert(batches_are_sent());
}

TEST(response_over_the_limit_fails_only_its_own_call)
{
    const struct outcome *other = batches_call("echo a"), *large = batches_call("large 5000000");
    batches_wait();

    ck_assert_int_eq(large->result.error, LOCKSTEP_ETOOBIG);
    batches_check_reply(other, "a");
}

int main(int argc, char **argv)
{
    if (argc != 3) {
        fprintf(stderr, "use: test_client_batches fake_cluster.py PROTO_DIR\n");
        return 2;
    }

    fake_start(argv[1], argv[2]);
    const int rc = unit_run();
    fake_stop();
    return rc;
}
