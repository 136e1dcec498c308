/* SPDX-License-Identifier: Apache-2.0 */
/* test_turns.c - admission control applies to every kind of call, and the status reports the calls that fail.
 * test_pacer.c and the simulator test the rule itself. Each test starts with a node that has no budget left. */
#include <stdlib.h>
#include <string.h>

#include "base/units.h"
#include "server/api/http/http.h"
#include "tests/unit/server/api/rig.h"

#define COUNTER "/test.v1.Counter/"
#define XX      slice_of("xx") /* a valid message of any type: a number in the unknown field 15 */

enum { UNKNOWN_MAX = 4 }; /* so many commands of unknown cost fill the budget */
enum way { PROPOSE, PROPOSE_WITHOUT_RETRIES, STREAM, SERVICE, SERVICE_STREAM, ENTITY, WAYS };

static struct rig rig;
static struct client *const greedy = &rig.clients[0], *const polite = &rig.clients[1];
static struct service_table *service;

static struct client_call *start(struct client *client, unsigned index, const char *path, struct slice request,
                                 uint64_t timeout_ns, const char *const *metadata)
{
    struct client_call *call = rig_request(client, index, path, request, timeout_ns, metadata);
    rig_settle(&rig);
    return call;
}

/* Start a call with one command. */
static struct client_call *send_by(enum way way, struct client *client, unsigned index, uint64_t timeout_ns)
{
    const struct pb_ask_request ask = {.address = slice_of("order/1"), .message = slice_of("place")};
    const char *const *no_retries = METADATA("lockstep-retry", "no");

    switch (way) {
    case STREAM:
        return start(client, index, rpc_path(RPC_PROPOSE_STREAM), rig_wrap(RPC_PROPOSE_STREAM, 0, XX), timeout_ns,
                     NULL);
    case SERVICE: return start(client, index, COUNTER "Add", XX, timeout_ns, NULL);
    case SERVICE_STREAM: return start(client, index, COUNTER "AddEach", XX, timeout_ns, NULL);
    case ENTITY: return start(client, index, pb_method_of(KIND_ASK)->path, ENCODED(ask), timeout_ns, NULL);
    default:
        return start(client, index, rpc_path(RPC_PROPOSE), rig_wrap(RPC_PROPOSE, 0, XX), timeout_ns,
                     way == PROPOSE ? NULL : no_retries);
    }
}

static void answer(uint32_t count, int error)
{
    fake_answer(&rig.node, count, error);
    rig_settle(&rig);
}

static void begin(void)
{
    char why[256];
    rig_init(&rig);
    rig.options.window_min = 0;
    rig_open(&rig);
    ck_assert_int_eq(service_table_make(lockstep_machine.service, &service, why, sizeof why), 0);
    rig.node.service = service;
    rig.node.status.runner.started = rig.node.status.runner.has_entities = true;

    client_open(&rig, 0);
    rig.host = 1;
    client_open(&rig, 1);
    for (unsigned i = 0; i < UNKNOWN_MAX; i++) send_by(PROPOSE, greedy, CLIENT_CALLS_MAX - 1 - i, 0);
    ck_assert_uint_eq(rig.node.asked_count, UNKNOWN_MAX);
}

static void finish(void)
{
    rig_close(&rig);
    free(service);
}

TEST_FIXTURE(begin, finish);

TEST_LOOP(command_waits_outside_the_log_until_its_turn, 0, WAYS)
{
    const struct client_call *call = send_by((enum way)_i, greedy, 0, 0);
    rig_wait(&rig, 2000);
    ck_assert_uint_eq(rig.node.asked_count, UNKNOWN_MAX);

    answer(UNKNOWN_MAX, 0);
    answer(1, 0);
    ck_assert(call->ends == 1 && call->status == GRPC_OK);
}

TEST_LOOP(command_that_cannot_be_served_in_time_is_rejected_and_never_proposed, 0, WAYS)
{
    const struct client_call *call = send_by((enum way)_i, greedy, 0, NS_PER_SECOND);
    rig_wait(&rig, 450);
    ck_assert_uint_eq(call->ends, 0);
    rig_wait(&rig, 150);

    ck_assert(call->ends == 1 && call->status == GRPC_RESOURCE_EXHAUSTED);
    ck_assert_str_eq(call->outcome, "not-appended");
    ck_assert_str_eq(call->retry_after, "250");
    ck_assert_str_eq(call->message, CALL_OVERLOADED);

    answer(UNKNOWN_MAX, 0);
    ck_assert_uint_eq(fake_open_count(&rig.node), 0);
}

TEST(end_of_a_burst_is_served_after_half_of_its_time)
{
    rig.node.cost_ms = 50;
    const struct client_call *last = NULL;
    for (unsigned i = 0; i < 11; i++) last = send_by(PROPOSE, greedy, i, NS_PER_SECOND);

    while (fake_open_count(&rig.node) > 0) {
        rig_wait(&rig, 50);
        answer(1, 0);
    }
    ck_assert(last->ends == 1 && last->status == GRPC_OK);
}

TEST_LOOP(rejected_command_counts_once_for_its_method, 0, WAYS)
{
    static const char *const names[WAYS] = {
        [PROPOSE] = "apply",       [PROPOSE_WITHOUT_RETRIES] = "apply",  [STREAM] = "apply",
        [SERVICE] = COUNTER "Add", [SERVICE_STREAM] = COUNTER "AddEach", [ENTITY] = "/lockstep.v1.Entities/Ask",
    };
    send_by((enum way)_i, greedy, 0, NS_PER_SECOND);
    rig_wait(&rig, 600);

    ck_assert_uint_eq(rig.node.unserved.unserved[UNSERVED_REJECTED], 1);
    ck_assert_uint_eq(rig.node.unserved.key.kind, PROFILE_COMMAND);
    ck_assert_str_eq(rig.node.unserved.key.name, names[_i]);
}

TEST_LOOP(rejection_names_the_obstacle_at_which_the_call_has_waited, 0, WAYS)
{
    rig.node.obstacle = "the state machine is being upgraded; try again";
    const struct client_call *call = send_by((enum way)_i, greedy, 0, NS_PER_SECOND);
    rig_wait(&rig, 400);
    rig.node.obstacle = NULL;
    rig_wait(&rig, 200);

    ck_assert_str_eq(call->outcome, "not-appended");
    ck_assert_str_eq(call->message, "the state machine is being upgraded; try again");
}

TEST_LOOP(cancelled_call_gives_up_its_turn, 0, WAYS)
{
    send_by((enum way)_i, polite, 0, 0);
    client_close(polite);
    rig_settle(&rig);

    answer(UNKNOWN_MAX, 0);
    ck_assert_uint_eq(fake_open_count(&rig.node), 0);
}

TEST_LOOP(stopping_node_rejects_the_waiting_commands, 0, WAYS)
{
    const struct client_call *call = send_by((enum way)_i, greedy, 0, 0);
    api_stop(rig.api);
    rig_settle(&rig);

    ck_assert(call->ends == 1 && call->status == GRPC_UNAVAILABLE);
    ck_assert_str_eq(call->outcome, "not-appended");
    ck_assert_uint_eq(rig.node.unserved.unserved[UNSERVED_REJECTED], 1);
}

TEST_LOOP(rejection_does_not_hide_an_earlier_attempt_with_an_unknown_outcome, 0, 2)
{
    rig.node.cost_ms = 100;
    answer(UNKNOWN_MAX, 0);
    const char *path = _i == 0 ? rpc_path(RPC_PROPOSE) : COUNTER "Add";
    const struct client_call *call = start(polite, 0, path, XX, 2 * NS_PER_SECOND, METADATA("idempotency-key", "k"));
    for (unsigned i = 0; i < 2 * UNKNOWN_MAX; i++) send_by(PROPOSE, greedy, i, 0);
    answer(1, LOCKSTEP_EUNKNOWN);

    RIG_RUN_UNTIL(&rig, call->ends == 1);
    ck_assert_int_eq(call->status, (_i == 0 ? GRPC_ABORTED : GRPC_UNAVAILABLE));
    ck_assert_str_eq(call->outcome, "");
}

TEST(batch_that_does_not_wait_is_cut_off_without_a_gap)
{
    const struct pb_propose_request commands[3] = {{.command = XX}, {.command = XX}, {.command = XX}};
    const struct client_call *call =
        start(greedy, 0, rpc_path(RPC_PROPOSE_STREAM),
              ENCODED((struct pb_propose_stream_request){PB_ITEMS(commands, 3)}), 0, METADATA("lockstep-wait", "no"));

    /* An error tells no cost, so it leaves space for only one command. */
    rig_wait(&rig, 200);
    answer(1, LOCKSTEP_EINVAL);
    rig_wait(&rig, 600);
    answer(UNKNOWN_MAX, 0);

    ck_assert_uint_eq(fake_open_count(&rig.node), 0);
    ck_assert_int_eq(call->status, GRPC_RESOURCE_EXHAUSTED);
    struct pb_list results = PB_ITEMS_IN(call->last, call->last_bytes);
    for (unsigned i = 0; i < 3; i++) {
        struct pb_propose_result result;
        ck_assert(pb_next(&results, &result));
        ck_assert_uint_eq(result.outcome, i == 0 ? OUTCOME_APPLIED : OUTCOME_NOT_APPENDED);
    }
    ck_assert_uint_eq(rig.node.unserved.unserved[UNSERVED_REJECTED], 2);
}

TEST_LOOP(other_client_or_method_does_not_wait_behind_a_flood, 0, 2)
{
    rig.node.cost_ms = 50;
    for (unsigned i = 1; i < 40; i++) send_by(PROPOSE, greedy, i, 0);
    const struct client_call *call = _i == 0 ? send_by(PROPOSE, polite, 0, 0) : send_by(SERVICE, greedy, 0, 0);

    for (unsigned answers = 0; call->ends == 0; answers++) {
        ck_assert_uint_lt(answers, UNKNOWN_MAX + 2);
        rig_wait(&rig, 50);
        answer(1, 0);
    }
    ck_assert_int_eq(call->status, GRPC_OK);
}

TEST(sessions_workers_and_operators_need_no_turn)
{
    const struct slice renewal = ENCODED((struct pb_keep_alive_request){7});
    const enum pb_kind kinds[] = {KIND_RENEW, KIND_FINISH, KIND_FAIL, KIND_SET_LIMITS};

    start(greedy, 0, rpc_path(RPC_KEEP_ALIVE), renewal, 0, NULL);
    for (unsigned i = 0; i < 4; i++) start(greedy, 1 + i, pb_method_of(kinds[i])->path, XX, 0, NULL);
    service->methods[0].needs_operate = true;
    send_by(SERVICE, greedy, 5, 0);

    ck_assert_uint_eq(rig.node.asked_count, UNKNOWN_MAX + 6);
}

/* --- the problem in the status --- */

static const char *problem(void)
{
    static struct node_owner_warning warnings[NODE_OWNER_WARNINGS_MAX];
    const size_t count = rig.node.owner.warnings(rig.node.owner.context, warnings);
    return count == 1 && warnings[0].code == PROBLEM_CALLS_REJECTED ? warnings[0].fact : "";
}

enum failure { OVERLOAD, OTHER_LIMIT, EXPIRY, CANCELLATION, FAILURES, MACHINES_REJECTION = FAILURES };

/* Let a call of the polite client fail. Takes about half a second. */
static void fail_once(enum failure failure)
{
    const char *path = failure == OVERLOAD ? COUNTER "Add" : rpc_path(RPC_QUERY);
    if (failure == MACHINES_REJECTION) path = pb_method_of(KIND_FINISH)->path;
    rig.node.refuse = failure == OTHER_LIMIT ? LOCKSTEP_EFULL : 0;
    struct client_call *call = start(polite, 0, path, XX, 500 * NS_PER_MS, NULL);

    if (failure == MACHINES_REJECTION) {
        rig.node.owner.proposed(rig.api, rig.node.asked[--rig.node.asked_count].tag,
                                &(struct reply){.code = LOCKSTEP_TOO_MANY});
        rig_settle(&rig);
        ck_assert_int_eq(call->status, GRPC_RESOURCE_EXHAUSTED);
    }

    rig_wait(&rig, 480);
    if (failure == CANCELLATION) grpc_client_cancel(call->call);
    rig_wait(&rig, 80);
}

TEST_LOOP(lasting_failures_are_a_problem_that_names_the_limit_the_method_and_the_busiest_client, 0, FAILURES)
{
    static const char *const causes[FAILURES] = {
        [OVERLOAD] = "Add: the cluster is overloaded, and cannot apply the command in time",
        [OTHER_LIMIT] = "Query: the node is full",
        [EXPIRY] = "Query: its deadline passed",
        [CANCELLATION] = "Query: its deadline passed",
    };

    for (unsigned i = 0; i < 4; i++) fail_once((enum failure)_i);
    ck_assert_str_eq(problem(), "");
    for (unsigned i = 0; i < 5; i++) fail_once((enum failure)_i);

    ck_assert_ptr_nonnull(strstr(problem(), "100 % of the calls of client 127.0.0.2, most recently /"));
    ck_assert_ptr_nonnull(strstr(problem(), causes[_i]));
    ck_assert_ptr_nonnull(strstr(problem(), "; the busiest client is 127.0.0.1"));
    ck_assert_int_eq(rig_metric(&rig, _i < EXPIRY ? "client_calls_rejected_total" : "client_calls_expired_total"), 9);
    ck_assert_uint_eq(rig.node.unserved.unserved[_i < EXPIRY ? UNSERVED_REJECTED : UNSERVED_EXPIRED], 9);

    answer(fake_open_count(&rig.node), 0);
    rig_wait(&rig, 6100);
    ck_assert_str_eq(problem(), "");
}

TEST_LOOP(failures_at_an_obstacle_blame_no_load_and_end_with_it, 0, FAILURES)
{
    rig.node.obstacle = "the state machine is being upgraded; try again";
    for (unsigned i = 0; i < 9; i++) fail_once((enum failure)_i);
    ck_assert_pstr_eq(strchr(problem(), ':'), ": the state machine is being upgraded");
    ck_assert_ptr_nonnull(rig.api->failures.advice);

    rig.node.obstacle = NULL;
    fail_once((enum failure)_i);
    rig_wait(&rig, 1500);
    ck_assert_str_eq(problem(), "");
}

TEST_LOOP(state_machines_rejections_and_rare_failures_are_no_problem, 0, 2)
{
    for (unsigned i = 0; i < 9; i++) {
        fail_once(_i == 0 ? MACHINES_REJECTION : OVERLOAD);
        for (unsigned k = 0; _i == 1 && k < 30; k++) start(polite, 0, rpc_path(RPC_LOCATE), slice_of(""), 0, NULL);
    }
    ck_assert_str_eq(problem(), "");
}
