/* SPDX-License-Identifier: Apache-2.0 */
/* test_requests.c - requests and responses on the client port, over real sockets, with a fake node. */
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <unistd.h>

#include "proto/admin.pb-c.h"
#include "proto/api/pb.h"
#include "tests/support/unit.h"
#include "server/api/http/http.h"
#include "tests/unit/server/api/rig.h"

static struct rig rig;
static struct client *client;

#define LOCKSTEP "/lockstep.v1.Lockstep/"

static void set_up(void)
{
    rig_init(&rig);
    rig_open(&rig);
    client = client_open(&rig, 0);
}

static const struct client_call *seen(unsigned index)
{
    return &client->calls[index];
}

static size_t propose_bytes(uint8_t *to, const char *command)
{
    struct pb_propose_request request = {
        .command = {command, strlen(command)}, .session = 3, .seq = 4, .kind = KIND_ASK};
    return (size_t)(pb_write(to, &request) - (char *)to);
}

static void propose_without_retries(void)
{
    uint8_t bytes[64];
    const struct slice request = slice_of_bytes(bytes, propose_bytes(bytes, "x"));
    rig_request(client, 0, LOCKSTEP "Propose", request, 0, METADATA("lockstep-retry", "no"));
}

static void propose(unsigned index, const char *command)
{
    uint8_t bytes[256];
    rig_call(client, index, LOCKSTEP "Propose", bytes, propose_bytes(bytes, command), false);
}

TEST(a_command_is_proposed_and_its_outcome_answered)
{
    set_up();
    propose(0, "put k v");
    rig_settle(&rig);
    ck_assert_uint_eq(rig.node.asked_count, 1);
    const struct node_command *command = &rig.node.asked[0].command;
    ck_assert_uint_eq(command->payload_bytes, 7);
    ck_assert_mem_eq(rig.node.asked[0].bytes, "put k v", 7);
    ck_assert_uint_eq(command->session, 3);
    ck_assert_uint_eq(command->seq, 4);
    ck_assert_uint_eq(command->kind, KIND_ASK);
    ck_assert(rig.node.asked[0].may_forward);
    ck_assert_uint_eq(seen(0)->ends, 0);
    ck_assert(!api_drained(rig.api));
    fake_answer(&rig.node, 1, 0);
    rig_settle(&rig);
    ck_assert_uint_eq(seen(0)->ends, 1);
    ck_assert_int_eq(seen(0)->status, GRPC_OK);
    struct pb_propose_response response;
    ck_assert(pb_read(slice_of_bytes(seen(0)->last, seen(0)->last_bytes), &response));
    ck_assert_uint_eq(response.position, 1);
    ck_assert_uint_eq(response.index, 101);
    ck_assert_uint_eq(response.durability, 1);
    ck_assert_mem_eq(response.reply.data, "put k v", 7);
    ck_assert(api_drained(rig.api));
    rig_close(&rig);
}

TEST(forwarding_can_be_declined)
{
    set_up();
    uint8_t bytes[64];
    struct grpc_client_call *call =
        client_call_with(client, 0, LOCKSTEP "Propose", bytes, propose_bytes(bytes, "x"), 0, true);
    grpc_client_half_close(call);
    rig_settle(&rig);
    ck_assert(!rig.node.asked[0].may_forward);
    rig_close(&rig);
}

static const struct {
    int error, status;
    const char *leader, *retry_after, *outcome;
} refusals[] = {
    {LOCKSTEP_ENOTLEADER, GRPC_FAILED_PRECONDITION, "127.0.0.1:7402", "", "not-appended"},
    {LOCKSTEP_EFULL, GRPC_RESOURCE_EXHAUSTED, "", "25", "not-appended"},
    {LOCKSTEP_EUNAVAILABLE, GRPC_UNAVAILABLE, "", "", "not-appended"},
    {LOCKSTEP_ETOOBIG, GRPC_INVALID_ARGUMENT, "", "", "not-appended"},
    {LOCKSTEP_EUNKNOWN, GRPC_ABORTED, "", "", ""},
    {LOCKSTEP_ETIMEDOUT, GRPC_DEADLINE_EXCEEDED, "", "", ""},
    {LOCKSTEP_ENOTFOUND, GRPC_NOT_FOUND, "", "", ""}, /* of a session: an earlier copy may have been applied */
    {LOCKSTEP_EWINDOW, GRPC_OUT_OF_RANGE, "", "", ""},
    {LOCKSTEP_EREPLIED, GRPC_ALREADY_EXISTS, "", "", ""},
    {LOCKSTEP_ESKIPPED, GRPC_ABORTED, "", "", "skipped"},
    {LOCKSTEP_EQUARANTINED, GRPC_INVALID_ARGUMENT, "", "", "not-appended"},
    {LOCKSTEP_EMACHINE, GRPC_INTERNAL, "", "", ""},
};

TEST(errors_are_told_by_status_and_trailers)
{
    set_up();
    rig.node.leader = 1;
    for (size_t i = 0; i < sizeof refusals / sizeof refusals[0]; i++) {
        for (int later = 0; later < 2; later++) { /* refused at once, or as the outcome */
            rig.node.refuse = later ? 0 : refusals[i].error;
            propose_without_retries();
            rig_settle(&rig);
            if (later) fake_answer(&rig.node, 1, refusals[i].error);
            rig_settle(&rig);
            ck_assert_int_eq(seen(0)->status, refusals[i].status);
            ck_assert(seen(0)->from_server);
            ck_assert_str_eq(seen(0)->leader, refusals[i].leader);
            ck_assert_str_eq(seen(0)->retry_after, refusals[i].retry_after);
            ck_assert_str_eq(seen(0)->outcome, refusals[i].outcome);
            ck_assert_uint_gt(strlen(seen(0)->message), 10);
            rig.api->suspect_count = 0; /* or else the commands after the skip would be rehearsed */
        }
    }
    rig.node.status.runner.shards = 2; /* SH8: the reply that is gone may have been a redirect */
    propose(0, "x");
    rig_settle(&rig);
    fake_answer(&rig.node, 1, LOCKSTEP_EREPLIED);
    rig_settle(&rig);
    ck_assert_int_eq(seen(0)->status, GRPC_OUT_OF_RANGE);
    rig.node.leader = RAFT_MEMBERS_MAX; /* no leader is known */
    rig.node.refuse = LOCKSTEP_ENOTLEADER;
    propose_without_retries();
    rig_settle(&rig);
    ck_assert_int_eq(seen(0)->status, GRPC_UNAVAILABLE);
    rig_close(&rig);
}

TEST(a_machines_refusal_is_an_answer)
{
    set_up();
    propose(0, "x");
    rig_settle(&rig);
    struct reply outcome = {.code = -3, .index = 9, .position = 8};
    rig.node.answered_count = 1;
    rig.node.owner.proposed(rig.node.owner.context, rig.node.asked[0].tag, &outcome);
    rig_settle(&rig);
    struct pb_propose_response response;
    ck_assert_int_eq(seen(0)->status, GRPC_OK);
    ck_assert(pb_read(slice_of_bytes(seen(0)->last, seen(0)->last_bytes), &response));
    ck_assert_int_eq(response.code, -3);
    rig_close(&rig);
}

static void ask_about(const char *method, uint64_t session)
{
    uint8_t bytes[64];
    char path[64];
    snprintf(path, sizeof path, LOCKSTEP "%s", method);
    rig_call(client, 0, path, bytes, (size_t)(lockstep_wire_put_fixed64(bytes, 1, session) - bytes), false);
    rig_settle(&rig);
}

static void propose_ends(struct reply outcome)
{
    const struct fake_asked *asked = &rig.node.asked[rig.node.answered_count++];
    rig.node.owner.proposed(rig.node.owner.context, asked->tag, &outcome);
    rig_settle(&rig);
}

TEST(sessions_are_commands_of_their_own_kind) /* E10 */
{
    set_up();
    rig_call(client, 0, LOCKSTEP "OpenSession", "", 0, false);
    rig_settle(&rig);
    ck_assert_uint_eq(rig.node.asked[0].command.kind, COMMAND_SESSION_OPEN);
    ck_assert(rig.node.asked[0].may_forward);
    const uint64_t id = 0x4000000000000017;
    propose_ends((struct reply){.index = 3, .position = 17, .body = (const uint8_t *)&id, .body_bytes = sizeof id});
    struct pb_open_session_response response;
    ck_assert_int_eq(seen(0)->status, GRPC_OK);
    ck_assert(pb_read(slice_of_bytes(seen(0)->last, seen(0)->last_bytes), &response));
    ck_assert_uint_eq(response.session, id);
    ck_assert_uint_eq(response.expiry_ms, 30000);
    ck_assert_uint_eq(response.window, 64);
    static const struct {
        const char *method;
        enum command_kind kind;
    } others[] = {{"KeepAlive", COMMAND_SESSION_KEEP}, {"CloseSession", COMMAND_SESSION_CLOSE}};
    for (unsigned i = 0; i < 2; i++) {
        uint32_t at = rig.node.answered_count;
        ask_about(others[i].method, 17);
        ck_assert_uint_eq(rig.node.asked[at].command.kind, others[i].kind);
        ck_assert_uint_eq(rig.node.asked[at].command.session, 17);
        ck_assert_uint_eq(rig.node.asked[at].command.payload_bytes, 0);
        propose_ends((struct reply){.position = 18});
        ck_assert_int_eq(seen(0)->status, GRPC_OK);
        ck_assert_uint_eq(seen(0)->messages, 1);
        ck_assert_uint_eq(seen(0)->last_bytes, 0);
        ask_about(others[i].method, 17);
        propose_ends((struct reply){.error = LOCKSTEP_ENOTFOUND});
        ck_assert_int_eq(seen(0)->status, GRPC_NOT_FOUND);
        ask_about(others[i].method, 0);
        ck_assert_int_eq(seen(0)->status, GRPC_INVALID_ARGUMENT);
    }
    rig_call(client, 0, LOCKSTEP "OpenSession", "", 0, false);
    rig_settle(&rig);
    propose_ends((struct reply){.error = LOCKSTEP_EFULL});
    ck_assert_int_eq(seen(0)->status, GRPC_RESOURCE_EXHAUSTED);
    ck_assert_str_eq(seen(0)->outcome, "not-appended");
    ck_assert_str_eq(seen(0)->retry_after, "1000");
    rig_close(&rig);
}

static void fail_attempt(int error)
{
    RIG_RUN_UNTIL(&rig, fake_open_count(&rig.node) == 1);
    fake_answer(&rig.node, 1, error);
    rig_settle(&rig);
}

TEST_LOOP(unary_calls_wait_for_the_next_leader, 0, 5) /* SV4 */
{
    static const enum rpc rpcs[] = {RPC_PROPOSE, RPC_QUERY, RPC_OPEN_SESSION, RPC_KEEP_ALIVE, RPC_CLOSE_SESSION};
    const struct slice request =
        _i < 2 ? rig_wrap(rpcs[_i], KIND_PLAIN, slice_of("abc")) : ENCODED((struct pb_keep_alive_request){17});
    set_up();

    rig.node.refuse = LOCKSTEP_EUNAVAILABLE;
    rig_request(client, 0, rpc_path(rpcs[_i]), request, 0, NULL);
    rig_wait(&rig, 200);
    rig.node.refuse = 0;
    fail_attempt(LOCKSTEP_ENOTLEADER);
    RIG_RUN_UNTIL(&rig, fake_open_count(&rig.node) == 1);
    if (_i < 2) ck_assert_mem_eq(fake_oldest(&rig.node)->bytes, "abc", 3);
    fake_answer(&rig.node, 1, 0);
    RIG_RUN_UNTIL(&rig, seen(0)->ends > 0);

    ck_assert_int_eq(seen(0)->status, GRPC_OK);
    ck_assert_uint_eq(fake_open_count(&rig.node), 0);
    rig_close(&rig);
}

TEST(a_command_that_finds_no_leader_in_time_is_not_appended) /* SV4 */
{
    set_up();
    rig.node.refuse = LOCKSTEP_EUNAVAILABLE;
    propose(0, "x");
    RIG_RUN_UNTIL(&rig, seen(0)->ends > 0);

    ck_assert_int_eq(seen(0)->status, GRPC_UNAVAILABLE);
    ck_assert_str_eq(seen(0)->outcome, "not-appended");
    rig_close(&rig);
}

TEST(a_command_without_a_session_is_traced_and_not_repeated_after_an_unknown_outcome) /* SV4, M13 */
{
    set_up();
    rig_request(client, 0, LOCKSTEP "Propose", rig_wrap(RPC_PROPOSE, KIND_PLAIN, slice_of("x")), 0, NULL);
    fail_attempt(LOCKSTEP_EUNKNOWN);

    ck_assert(rig.node.asked[0].command.is_traced);
    ck_assert_int_eq(seen(0)->status, GRPC_ABORTED);
    rig_close(&rig);
}

TEST_LOOP(the_rejection_of_a_second_copy_leaves_the_outcome_unknown, 0, 2) /* SV4 */
{
    set_up();
    propose(0, "x");
    fail_attempt(LOCKSTEP_EUNKNOWN);
    fail_attempt(_i == 0 ? LOCKSTEP_ENOTFOUND : LOCKSTEP_EFULL);

    ck_assert_int_eq(seen(0)->status, GRPC_ABORTED);
    ck_assert_str_eq(seen(0)->outcome, "");
    rig_close(&rig);
}

TEST(a_session_that_the_first_copy_has_closed_counts_as_closed)
{
    set_up();
    ask_about("CloseSession", 17);
    fail_attempt(LOCKSTEP_EUNKNOWN);
    fail_attempt(LOCKSTEP_ENOTFOUND);

    ck_assert_uint_eq(seen(0)->messages, 1);
    rig_close(&rig);
}

TEST(a_query_that_may_crash_leaders_is_not_sent_to_a_third)
{
    set_up();
    rig_request(client, 0, LOCKSTEP "Query", rig_wrap(RPC_QUERY, KIND_PLAIN, slice_of("x")), 0, NULL);
    fail_attempt(LOCKSTEP_ECLOSED);
    fail_attempt(LOCKSTEP_ECLOSED);

    ck_assert_int_eq(seen(0)->status, GRPC_ABORTED);
    rig_close(&rig);
}

TEST(malformed_and_missing_and_second_messages_are_refused)
{
    set_up();
    rig_call(client, 0, LOCKSTEP "Propose", "\x0a\x7f", 2, false);
    struct grpc_client_call *call;
    client->calls[1] = (struct client_call){0};
    ck_assert_int_eq(grpc_client_start(client->grpc, LOCKSTEP "Propose", 0, NULL, 0, &client->calls[1], &call), 0);
    client->calls[1].call = call;
    grpc_client_half_close(call);
    call = rig_call(client, 2, LOCKSTEP "Propose", "", 0, true);
    ck_assert_int_eq(grpc_client_message(call, NULL, 0), 0);
    rig_call(client, 3, LOCKSTEP "Nothing", "", 0, false);
    rig_settle(&rig);
    ck_assert_int_eq(seen(0)->status, GRPC_INVALID_ARGUMENT);
    ck_assert_int_eq(seen(1)->status, GRPC_INVALID_ARGUMENT);
    ck_assert_int_eq(seen(2)->status, GRPC_INVALID_ARGUMENT);
    ck_assert_int_eq(seen(3)->status, GRPC_UNIMPLEMENTED);
    ck_assert_str_eq(seen(1)->outcome, "not-appended"); /* no message came */
    ck_assert_str_eq(seen(2)->outcome, "");             /* the first of the two may be applied */
    ck_assert_str_eq(seen(3)->outcome, "not-appended");
    if (rig.node.asked_count > 0) fake_answer(&rig.node, rig.node.asked_count, 0); /* no call waits for this answer */
    rig_settle(&rig);
    rig_close(&rig);
}

TEST(a_message_over_the_limit_was_surely_not_appended)
{
    set_up();
    uint8_t *bytes = calloc(1, (4 << 20) + 1);
    ck_assert_ptr_nonnull(bytes);
    rig_call(client, 0, LOCKSTEP "Propose", bytes, (4 << 20) + 1, false);
    RIG_IDLE_UNTIL(&rig, seen(0)->ends > 0);
    ck_assert_int_eq(seen(0)->status, GRPC_RESOURCE_EXHAUSTED);
    ck_assert_str_eq(seen(0)->outcome, "not-appended");
    ck_assert_uint_eq(rig.node.asked_count, 0);
    free(bytes);
    rig_close(&rig);
}

TEST(queries_are_asked_and_answered)
{
    set_up();
    uint8_t bytes[64];
    struct pb_query_request request = {.query = {"get k", 5},
                                       .kind = KIND_READ,
                                       .consistency = 3,
                                       .min_index = 77,
                                       .max_staleness_ms = 250,
                                       .cluster_id = 0xc1};
    rig.node.status.identity.bootstrap.cluster_id = 0xc1;
    size_t n = (size_t)(pb_write(bytes, &request) - (char *)bytes);
    rig_call(client, 0, LOCKSTEP "Query", bytes, n, false);
    rig_settle(&rig);
    ck_assert(rig.node.asked[0].is_query);
    ck_assert_int_eq((int)rig.node.asked[0].query.consistency, NODE_BOUNDED_STALE);
    ck_assert_uint_eq(rig.node.asked[0].query.max_staleness_ns, 250000000);
    ck_assert_uint_gt(rig.node.asked[0].query.timeout_ns, UINT64_C(1000000000));
    ck_assert_uint_lt(rig.node.asked[0].query.timeout_ns,
                      UINT64_C(10000000000)); /* the node answers before the deadline */
    ck_assert_uint_eq(rig.node.asked[0].query.min_index, 77);
    ck_assert_uint_eq(rig.node.asked[0].query.cluster_id, 0xc1);
    ck_assert_uint_eq(rig.node.asked[0].query.kind, KIND_READ);
    fake_answer(&rig.node, 1, 0);
    rig_settle(&rig);
    struct pb_query_response response;
    ck_assert_int_eq(seen(0)->status, GRPC_OK);
    ck_assert(pb_read(slice_of_bytes(seen(0)->last, seen(0)->last_bytes), &response));
    ck_assert_mem_eq(response.reply.data, "get k", 5);
    ck_assert_uint_eq(response.index, 5);
    ck_assert_uint_eq(response.cluster_id, 0xc1);
    rig_call(client, 0, LOCKSTEP "Query", bytes, n, false);
    rig_call(client, 1, LOCKSTEP "Query", "\x18\x04", 2, false); /* consistency 4 does not exist */
    rig_settle(&rig);
    fake_answer(&rig.node, 1, LOCKSTEP_EINVAL);
    rig_settle(&rig);
    ck_assert_int_eq(seen(0)->status, GRPC_UNIMPLEMENTED);
    ck_assert_int_eq(seen(1)->status, GRPC_INVALID_ARGUMENT);
    rig_close(&rig);
}

TEST(a_query_about_another_clusters_index_is_told_both_ids)
{
    set_up();
    struct pb_query_request request = {.min_index = 77, .cluster_id = 0xc1, .consistency = CONSISTENCY_LOCAL};
    uint8_t bytes[64];
    size_t n = (size_t)(pb_write(bytes, &request) - (char *)bytes);
    rig.node.status.identity.bootstrap.cluster_id = 0xc2;
    rig.node.refuse = LOCKSTEP_ENOTFOUND;
    rig_call(client, 0, LOCKSTEP "Query", bytes, n, false);
    rig_settle(&rig);
    ck_assert_int_eq(seen(0)->status, GRPC_NOT_FOUND);
    ck_assert_ptr_nonnull(
        strstr(seen(0)->message, "to cluster 00000000000000c1, but this is cluster 00000000000000c2"));
    rig_close(&rig);
}

TEST(a_query_of_little_time_has_half_of_it_to_wait)
{
    set_up();
    const uint64_t timeout_ns = 40000000; /* less than the API server's own ticks */
    struct pb_query_request request = {.min_index = 77, .consistency = CONSISTENCY_LOCAL};
    uint8_t bytes[64];
    size_t n = (size_t)(pb_write(bytes, &request) - (char *)bytes);
    grpc_client_half_close(client_call_with(client, 0, LOCKSTEP "Query", bytes, n, timeout_ns, false));
    rig_settle(&rig);
    ck_assert_uint_eq(rig.node.asked_count, 1);
    ck_assert_uint_gt(rig.node.asked[0].query.timeout_ns, 0);
    ck_assert_uint_le(rig.node.asked[0].query.timeout_ns, timeout_ns / 2);
    fake_answer(&rig.node, 1, LOCKSTEP_ETIMEDOUT);
    rig_settle(&rig);
    ck_assert_int_eq(seen(0)->status, GRPC_DEADLINE_EXCEEDED);
    ck_assert(seen(0)->from_server);
    rig_close(&rig);
}

TEST(locate_tells_what_the_node_knows_but_no_peer_address)
{
    set_up();
    rig_call(client, 0, "/lockstep.v1.Lockstep/Locate", "", 0, false);
    rig_settle(&rig);
    Lockstep__V1__LocateResponse *status =
        lockstep__v1__locate_response__unpack(NULL, seen(0)->last_bytes, seen(0)->last);
    ck_assert_ptr_nonnull(status);
    ck_assert_str_eq(status->cluster, "demo");
    ck_assert_str_eq(status->name, "n1");
    ck_assert_str_eq(status->role, "leader");
    ck_assert_str_eq(status->leader, "n1");
    ck_assert_str_eq(status->leader_client, "127.0.0.1:7401");
    ck_assert_uint_eq(status->term, 7);
    ck_assert_uint_eq(status->commit_index, 42);
    ck_assert_uint_eq(status->applied_position, 41);
    ck_assert_uint_eq(status->n_members, 3);
    ck_assert_str_eq(status->members[2]->client, "127.0.0.1:7403");
    ck_assert_str_eq(status->members[2]->peer, "");
    ck_assert_str_eq(status->machine, "kv");
    lockstep__v1__locate_response__free_unpacked(status, NULL);
    rig_close(&rig);
}

TEST(leadership_is_transferred_on_request)
{
    set_up();
    rig_call(client, 0, "/lockstep.v1.Admin/TransferLeader", "\x0a\x02n2", 4, false);
    rig_settle(&rig);
    ck_assert(rig.node.asked[0].is_transfer);
    ck_assert_str_eq(rig.node.asked[0].target, "n2");
    ck_assert_uint_eq(seen(0)->ends, 0);
    rig.node.leader = 1;
    fake_answer(&rig.node, 1, 0);
    rig_settle(&rig);
    ck_assert_int_eq(seen(0)->status, GRPC_OK);
    ck_assert_mem_eq(seen(0)->last, "\x0a\x02n2", 4);
    rig_call(client, 0, "/lockstep.v1.Admin/TransferLeader", "\x0a\x02n2", 4, false);
    rig_settle(&rig);
    fake_answer(&rig.node, 1, LOCKSTEP_ETIMEDOUT);
    rig_settle(&rig);
    ck_assert_int_eq(seen(0)->status, GRPC_ABORTED);
    rig.node.refuse = LOCKSTEP_ENOTFOUND;
    rig_call(client, 0, "/lockstep.v1.Admin/TransferLeader", "\x0a\x02n9", 4, false);
    rig_settle(&rig);
    ck_assert_int_eq(seen(0)->status, GRPC_NOT_FOUND);
    rig_close(&rig);
}

static void change_member(const Lockstep__V1__ChangeMemberRequest *request)
{
    uint8_t bytes[1024];
    size_t n = lockstep__v1__change_member_request__pack(request, bytes);
    rig_call(client, 0, "/lockstep.v1.Admin/ChangeMember", bytes, n, false);
    rig_settle(&rig);
}

TEST(change_of_members_is_answered_when_it_has_ended)
{
    static char name[] = "n4", at[] = "127.0.0.1:7404", peer[] = "127.0.0.1:7504", quote[] = "n\"4",
                any[] = "0.0.0.0:7404";
    Lockstep__V1__ChangeMemberRequest request;
    lockstep__v1__change_member_request__init(&request);
    request.change = LOCKSTEP__V1__MEMBER_CHANGE__MEMBER_CHANGE_ADD;
    request.name = name;
    request.client = at;
    request.peer = peer;
    request.learner = true;
    request.priority = 7;
    set_up();
    change_member(&request);
    ck_assert(rig.node.asked[0].is_change);
    const struct node_change_request *asked = &rig.node.asked[0].change;
    ck_assert_int_eq(asked->kind, NODE_CHANGE_ADD);
    ck_assert_str_eq(asked->name, "n4");
    ck_assert_str_eq(asked->peer, "127.0.0.1:7504");
    ck_assert(asked->learner);
    ck_assert_uint_eq(asked->priority, 7);
    ck_assert_uint_gt(asked->timeout_ns, 0);
    ck_assert_uint_eq(seen(0)->ends, 0);
    fake_answer(&rig.node, 1, 0);
    rig_settle(&rig);
    ck_assert_int_eq(seen(0)->status, GRPC_OK);
    const struct {
        int error;
        enum grpc_status status;
    } ends[] = {{LOCKSTEP_EINVAL, GRPC_FAILED_PRECONDITION},
                {LOCKSTEP_ENOTFOUND, GRPC_NOT_FOUND},
                {LOCKSTEP_EUNAVAILABLE, GRPC_UNAVAILABLE},
                {LOCKSTEP_ETIMEDOUT, GRPC_DEADLINE_EXCEEDED}};
    for (size_t i = 0; i < sizeof ends / sizeof ends[0]; i++) {
        change_member(&request);
        fake_answer(&rig.node, 1, ends[i].error);
        rig_settle(&rig);
        ck_assert_int_eq(seen(0)->status, (int)ends[i].status);
        ck_assert_str_eq(seen(0)->message, "because of this and that");
    }
    unsigned so_far = rig.node.asked_count;
    request.name = quote; /* input is checked before the node gets the request */
    change_member(&request);
    ck_assert_int_eq(seen(0)->status, GRPC_INVALID_ARGUMENT);
    request.name = name;
    request.client = any; /* others would dial themselves */
    change_member(&request);
    ck_assert_int_eq(seen(0)->status, GRPC_INVALID_ARGUMENT);
    request.client = at;
    request.learner = false;
    request.change = LOCKSTEP__V1__MEMBER_CHANGE__MEMBER_CHANGE_MOVE; /* takes no priority */
    change_member(&request);
    ck_assert_int_eq(seen(0)->status, GRPC_INVALID_ARGUMENT);
    request.change = 9;
    change_member(&request);
    ck_assert_int_eq(seen(0)->status, GRPC_INVALID_ARGUMENT);
    ck_assert_uint_eq(rig.node.asked_count, so_far);
    rig_close(&rig);
}

static int health(const char *service)
{
    uint8_t bytes[64];
    size_t n = (size_t)(lockstep_wire_put_bytes(bytes, 1, service, strlen(service)) - bytes);
    rig_call(client, 9, "/grpc.health.v1.Health/Check", bytes, n, false);
    rig_settle(&rig);
    return seen(9)->status == GRPC_OK ? seen(9)->last[1] : -seen(9)->status;
}

TEST(health_tells_ready_and_leading_apart)
{
    enum { SERVING = 1, NOT_SERVING = 2 };
    set_up();
    ck_assert_int_eq(health(""), SERVING);
    ck_assert_int_eq(health("lockstep.v1.Lockstep"), SERVING);
    ck_assert_int_eq(health("lockstep.leader"), SERVING);
    ck_assert_int_eq(health("other"), -GRPC_NOT_FOUND);
    rig.node.status.raft.role = RAFT_FOLLOWER;
    ck_assert_int_eq(health("lockstep.v1.Lockstep"), SERVING);
    ck_assert_int_eq(health("lockstep.leader"), NOT_SERVING);
    rig.node.status.ready = false;
    ck_assert_int_eq(health("lockstep.v1.Lockstep"), NOT_SERVING);
    ck_assert_int_eq(health(""), SERVING);
    rig.node.status.only_queries = true;
    ck_assert_int_eq(health("lockstep.v1.Lockstep"), SERVING);
    rig_close(&rig);
}

TEST(a_health_watcher_is_told_every_change_once)
{
    set_up();
    rig_call(client, 0, "/grpc.health.v1.Health/Watch", "\x0a\x0flockstep.leader", 17, false);
    rig_call(client, 1, "/grpc.health.v1.Health/Watch", "\x0a\x05other", 7, false);
    rig_settle(&rig);
    ck_assert_uint_eq(seen(0)->messages, 1);
    ck_assert_int_eq(seen(0)->last[1], 1);
    ck_assert_uint_eq(seen(1)->messages, 1);
    ck_assert_int_eq(seen(1)->last[1], 3); /* SERVICE_UNKNOWN; the call stays open */
    rig.node.owner.changed(rig.node.owner.context);
    rig_settle(&rig);
    ck_assert_uint_eq(seen(0)->messages, 1);
    rig.node.status.raft.role = RAFT_FOLLOWER;
    rig.node.owner.changed(rig.node.owner.context);
    rig_settle(&rig);
    ck_assert_uint_eq(seen(0)->messages, 2);
    ck_assert_int_eq(seen(0)->last[1], 2);
    ck_assert_uint_eq(seen(0)->ends, 0);
    rig.node.status.raft.role = RAFT_LEADER; /* no callback: the next tick finds the change */
    rig_wait(&rig, 120);
    ck_assert_uint_eq(seen(0)->messages, 3);
    ck_assert_int_eq(seen(0)->last[1], 1);
    grpc_client_cancel(client->calls[0].call);
    client->calls[0].call = NULL;
    rig_settle(&rig);
    rig.node.status.raft.role = RAFT_FOLLOWER;
    rig.node.owner.changed(rig.node.owner.context);
    rig_settle(&rig);
    ck_assert_uint_eq(seen(0)->messages, 3);
    rig_close(&rig);
}

TEST(a_health_watch_ends_while_the_node_is_not_serving_so_that_a_proxy_chooses_again)
{
    set_up();
    rig_call(client, 0, "/grpc.health.v1.Health/Watch", "\x0a\x14lockstep.v1.Lockstep", 22, false);
    rig_call(client, 1, "/grpc.health.v1.Health/Watch", "\x0a\x0flockstep.leader", 17, false);
    rig_wait(&rig, 1100);
    ck_assert_uint_eq(seen(0)->ends, 0);

    rig_call(client, 2, "/grpc.health.v1.Health/Watch", "\x0a\x14lockstep.v1.Lockstep", 22, false);
    api_leaving_set(rig.api, true);
    rig_settle(&rig);
    ck_assert(seen(0)->last[1] == 2 && seen(0)->status == GRPC_UNAVAILABLE);
    ck_assert(seen(2)->last[1] == 2 && seen(2)->ends == 0); /* or the client would ask in a tight loop */

    rig_wait(&rig, 1100);
    ck_assert_uint_eq(seen(2)->ends, 1);
    ck_assert_uint_eq(seen(1)->ends, 0);
    rig_close(&rig);
}

TEST(a_leaving_node_is_unready_but_serves_its_calls)
{
    enum { SERVING = 1, NOT_SERVING = 2 };
    set_up();
    ck_assert(!api_is_probed(rig.api));
    ck_assert_int_eq(health("lockstep.v1.Lockstep"), SERVING);
    ck_assert(api_is_probed(rig.api));

    api_leaving_set(rig.api, true);
    ck_assert_int_eq(health("lockstep.v1.Lockstep"), NOT_SERVING);
    ck_assert_uint_eq(client->drains, 0);

    /* The client sends this call before it has seen the GOAWAY. */
    api_announce_stop(rig.api);
    propose(0, "x");
    rig_settle(&rig);
    ck_assert_uint_eq(client->drains, 1);
    fake_answer(&rig.node, 1, 0);
    rig_settle(&rig);
    ck_assert(seen(0)->ends == 1 && seen(0)->status == GRPC_OK);

    rig_wait(&rig, 3100);
    ck_assert(!api_is_probed(rig.api));
    rig_close(&rig);
}

static bool last_has(unsigned index, const char *text)
{
    return memmem(seen(index)->last, seen(index)->last_bytes, text, strlen(text)) != NULL;
}

TEST(reflection_tells_services_and_files)
{
    static const char *const versions[] = {"/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
                                           "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"};
    for (unsigned i = 0; i < 2; i++) {
        set_up();
        struct grpc_client_call *call = rig_call(client, 0, versions[i], "\x3a\x01*", 3, true); /* list_services */
        rig_settle(&rig);
        ck_assert_uint_eq(seen(0)->messages, 1);
        ck_assert(last_has(0, "lockstep.v1.Lockstep"));
        ck_assert(last_has(0, "lockstep.v1.Admin"));
        ck_assert(last_has(0, "grpc.health.v1.Health"));
        ck_assert(last_has(0, "grpc.reflection.v1alpha.ServerReflection"));
        static const char *const symbols[] = {"lockstep.v1.Lockstep", "lockstep.v1.Lockstep.Propose",
                                              "lockstep.v1.ProposeRequest", "lockstep.v1.Outcome"};
        for (unsigned s = 0; s < 4; s++) {
            uint8_t bytes[64];
            size_t n = (size_t)(lockstep_wire_put_bytes(bytes, 4, symbols[s], strlen(symbols[s])) - bytes);
            ck_assert_int_eq(grpc_client_message(call, bytes, n), 0);
            rig_settle(&rig);
            ck_assert(last_has(0, "lockstep/v1/lockstep.proto"));
            ck_assert(last_has(0, "ProposeStreamResponse"));
        }
        uint8_t bytes[64];
        const char *nested = "grpc.health.v1.HealthCheckResponse.ServingStatus";
        ck_assert_int_eq(grpc_client_message(
                             call, bytes, (size_t)(lockstep_wire_put_bytes(bytes, 4, nested, strlen(nested)) - bytes)),
                         0);
        rig_settle(&rig);
        ck_assert(last_has(0, "grpc/health/v1/health.proto"));
        const char *missing = "lockstep.v1.Lockstep.Proposes";
        ck_assert_int_eq(
            grpc_client_message(call, bytes,
                                (size_t)(lockstep_wire_put_bytes(bytes, 4, missing, strlen(missing)) - bytes)),
            0);
        rig_settle(&rig);
        ck_assert(last_has(0, "no such file or symbol"));
        grpc_client_half_close(call);
        rig_settle(&rig);
        ck_assert_int_eq(seen(0)->status, GRPC_OK);
        ck_assert_uint_eq(seen(0)->messages, 7);
        rig_close(&rig);
    }
}

TEST(a_deadline_ends_the_wait_and_not_the_command)
{
    set_up();
    uint8_t bytes[64];
    struct grpc_client_call *call =
        client_call_with(client, 0, LOCKSTEP "Propose", bytes, propose_bytes(bytes, "x"), 100000000, false);
    grpc_client_half_close(call);
    client->calls[1] = (struct client_call){0}; /* this call's message never comes */
    ck_assert_int_eq(grpc_client_start(client->grpc, LOCKSTEP "Propose", 100000000, NULL, 0, &client->calls[1], &call),
                     0);
    client->calls[1].call = call;
    rig_wait(&rig, 300);
    ck_assert_int_eq(seen(0)->status, GRPC_DEADLINE_EXCEEDED);
    ck_assert_str_eq(seen(0)->outcome, "");
    ck_assert_int_eq(seen(1)->status, GRPC_DEADLINE_EXCEEDED);
    ck_assert_str_eq(seen(1)->outcome, "not-appended");
    fake_answer(&rig.node, 1, 0); /* the node still applies the command */
    rig_settle(&rig);
    rig_close(&rig);
}

TEST(a_unary_call_waits_ten_minutes_at_most)
{
    set_up();
    uint8_t bytes[64];
    struct grpc_client_call *call = client_call_with(client, 0, LOCKSTEP "Propose", bytes, propose_bytes(bytes, "x"),
                                                     UINT64_C(99999999) * 3600 * 1000000000 / 1000, false);
    grpc_client_half_close(call);
    rig_settle(&rig);
    const struct call *found = NULL;
    for (unsigned i = 0; i < API_TICKS_AHEAD_MAX; i++)
        if (LIST_FIRST(&rig.api->calls[i]) != NULL) found = LIST_FIRST(&rig.api->calls[i]);
    ck_assert_ptr_nonnull(found);
    ck_assert_uint_le(found->deadline_ns, api_now_ns(rig.api) + UINT64_C(600000000000));
    rig_close(&rig);
}

/* Each tick checks only the list of calls whose deadlines fall into that tick. */
TEST(a_call_is_looked_at_when_its_deadline_is_due)
{
    set_up();
    uint8_t bytes[64];
    size_t n = propose_bytes(bytes, "x");
    rig_call(client, 0, LOCKSTEP "ProposeStream", "", 0, true);
    client_call_with(client, 1, LOCKSTEP "Propose", bytes, n, UINT64_C(60000000000), false);
    rig_settle(&rig);
    ck_assert_uint_eq(rig.api->call_count, 2);
    unsigned ticks = 0;
    for (unsigned i = 0; i < API_TICKS_AHEAD_MAX; i++) {
        const struct call *call = LIST_FIRST(&rig.api->calls[i]);
        if (call == NULL) continue;
        ck_assert_uint_eq(call->deadline_ns / API_TICK_NS % API_TICKS_AHEAD_MAX, i);
        ck_assert_ptr_null(LIST_NEXT(call, tick_link));
        ticks++;
    }
    ck_assert_uint_eq(ticks, 1); /* the stream has no deadline */
    rig_close(&rig);
}

TEST(a_cancelled_call_and_a_lost_connection_leave_the_command)
{
    set_up();
    propose(0, "x");
    rig_settle(&rig);
    grpc_client_cancel(client->calls[0].call);
    rig_settle(&rig);
    ck_assert(api_drained(rig.api));
    propose(1, "y");
    rig_settle(&rig);
    client_close(client);
    rig_settle(&rig);
    ck_assert(api_drained(rig.api));
    fake_answer(&rig.node, 2, 0);
    rig_close(&rig);
}

TEST(a_query_that_waits_is_cancelled_with_its_call)
{
    set_up(); /* a connection's share: 16 queries */
    uint8_t bytes[16];
    struct pb_query_request request = {.min_index = 77, .consistency = CONSISTENCY_LOCAL};
    size_t n = (size_t)(pb_write(bytes, &request) - (char *)bytes);
    for (unsigned i = 0; i < 40; i++) {
        rig_call(client, 0, LOCKSTEP "Query", bytes, n, false);
        rig_settle(&rig);
        ck_assert_uint_eq(rig.node.asked_count, i + 1);
        if (i < 39) grpc_client_cancel(client->calls[0].call);
        rig_settle(&rig);
        ck_assert(rig.node.asked[i].cancelled == (i < 39));
    }
    client_close(client);
    rig_settle(&rig);
    ck_assert(rig.node.asked[39].cancelled);
    ck_assert(api_drained(rig.api));
    rig_close(&rig);
}

TEST(a_query_that_runs_counts_until_it_is_answered)
{
    set_up();
    rig.node.queries_run = true;
    uint8_t bytes[16];
    struct pb_query_request request = {.consistency = CONSISTENCY_LOCAL};
    size_t n = (size_t)(pb_write(bytes, &request) - (char *)bytes);
    for (unsigned i = 0; i < 17; i++) {
        rig_call(client, i, LOCKSTEP "Query", bytes, n, false);
        rig_settle(&rig);
        if (i < 16) grpc_client_cancel(client->calls[i].call);
    }
    ck_assert_int_eq(seen(16)->status, GRPC_RESOURCE_EXHAUSTED);
    fake_answer(&rig.node, 16, 0);
    rig_call(client, 0, LOCKSTEP "Query", bytes, n, false);
    rig_settle(&rig);
    ck_assert_uint_eq(rig.node.asked_count, 1);
    rig_close(&rig);
}

TEST(a_stopping_api_server_finishes_what_runs_and_says_goaway)
{
    set_up();
    propose(0, "x");
    rig_settle(&rig);
    api_stop(rig.api);
    rig.node.refuse = LOCKSTEP_EUNAVAILABLE;
    rig_settle(&rig);
    ck_assert_uint_eq(client->drains, 1);
    ck_assert(!api_drained(rig.api));
    ck_assert_uint_eq(seen(0)->ends, 0);
    fake_answer(&rig.node, 1, 0);
    rig_settle(&rig);
    ck_assert_int_eq(seen(0)->status, GRPC_OK);
    ck_assert(api_drained(rig.api));
    ck_assert(client->closed);
    rig_close(&rig);
}

TEST(http_paths_are_served)
{
    bool closed;
    set_up();
    const char *text = rig_http(&rig, "GET /livez HTTP/1.1\r\nHost: a\r\n\r\n", &closed);
    ck_assert_ptr_nonnull(strstr(text, "HTTP/1.1 200 OK\r\n"));
    ck_assert_ptr_nonnull(strstr(text, "\r\n\r\nok\n"));
    ck_assert(!closed);
    rig.node.status.ready = false;
    rig.node.status.not_ready = "no leader is known";
    text = rig_http(&rig, "GET /readyz HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n", &closed);
    ck_assert_ptr_nonnull(strstr(text, "HTTP/1.1 503"));
    ck_assert_ptr_nonnull(strstr(text, "no leader is known"));
    ck_assert(closed);
    text = rig_http(&rig, "GET /livez HTTP/1.1\r\nHost: a\r\n\r\nHEAD /livez HTTP/1.1\r\nHost: a\r\n\r\n", &closed);
    ck_assert_uint_gt(strlen(text), 150);
    ck_assert_ptr_nonnull(strstr(text + 20, "HTTP/1.1 200"));
    ck_assert_str_eq(text + strlen(text) - 4, "\r\n\r\n"); /* the HEAD's answer has no body */
    rig.node.status.runner.started = true;
    text = rig_http(&rig, "GET /nothing HTTP/1.1\r\nHost: a\r\n\r\n", NULL);
    ck_assert_ptr_nonnull(strstr(text, "404"));
    text = rig_http(&rig, "POST /livez HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi", NULL);
    ck_assert_ptr_nonnull(strstr(text, "405"));
    text = rig_http(&rig, "POST /livez HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip, chunked\r\n\r\n", &closed);
    ck_assert_ptr_nonnull(strstr(text, "501"));
    ck_assert_ptr_nonnull(strstr(text, "may only be chunked"));
    ck_assert(closed);
    ck_assert_int_eq(rig_metric(&rig, "applied_position"), 41);
    rig.node.status.observers =
        (struct transport_observers){.count = 2, .lag_bytes = 640, .lapped = 3, .doorbells = 4, .doorbells_spared = 5};
    rig.node.status.counters.observer_entries = 6;
    ck_assert_int_eq(rig_metric(&rig, "observers"), 2);
    ck_assert_int_eq(rig_metric(&rig, "observer_lag_bytes"), 640);
    ck_assert_int_eq(rig_metric(&rig, "observer_lapped_total"), 3);
    ck_assert_int_eq(rig_metric(&rig, "observer_doorbells_total"), 4);
    ck_assert_int_eq(rig_metric(&rig, "observer_doorbells_spared_total"), 5);
    ck_assert_int_eq(rig_metric(&rig, "observer_entries_total"), 6);
    ck_assert_int_ge(rig_metric(&rig, "client_http_requests_total"), 8);
    rig_close(&rig);
}

TEST(no_name_ends_the_label_that_contains_it)
{
    set_up();
    snprintf(rig.node.options.members[1].name, sizeof rig.node.options.members[1].name, "%s", "x\"} 1\\");
    const char *text = rig_http(&rig, "GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n", NULL);
    ck_assert_ptr_nonnull(strstr(text, "\nlockstep_peer_connected{peer=\"x\\\"} 1\\\\\"} "));
    ck_assert_ptr_nonnull(strstr(text, "\nlockstep_peer_lag_bytes{peer=\"x\\\"} 1\\\\\"} "));
    rig_close(&rig);
}

TEST(a_client_that_closes_its_side_after_the_request_gets_its_answer)
{
    static const char request[] = "GET /livez HTTP/1.1\r\nHost: a\r\n\r\n";
    char answer[1024];
    set_up();
    int fd = rig_connect(&rig);
    ck_assert_int_eq(send(fd, request, sizeof request - 1, MSG_NOSIGNAL), sizeof request - 1);
    ck_assert_int_eq(shutdown(fd, SHUT_WR), 0);
    rig_settle(&rig);
    ssize_t n = recv(fd, answer, sizeof answer - 1, 0);
    ck_assert_int_gt(n, 0);
    answer[n] = 0;
    ck_assert_ptr_nonnull(strstr(answer, "200 OK"));
    ck_assert_int_eq(recv(fd, answer, sizeof answer, 0), 0);
    close(fd);
    rig_close(&rig);
}

TEST(garbage_is_refused_and_counted_and_nobody_else_notices)
{
    bool closed;
    set_up();
    propose(0, "x");
    const char *text = rig_http(&rig, "\x16\x03\x01\x02 hello", &closed);
    ck_assert_str_eq(text, PLAIN_ANSWER_TO_TLS);
    ck_assert(closed);
    text = rig_http(&rig, "\x17\x03\x01\x02 hello", &closed);
    ck_assert_ptr_nonnull(strstr(text, "400"));
    ck_assert(closed);
    text = rig_http(&rig, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\ngarbage garbage garbage garbage", &closed);
    ck_assert(closed);
    (void)text;
    ck_assert_int_ge(rig_metric(&rig, "client_protocol_errors_total"), 1);
    fake_answer(&rig.node, 1, 0);
    rig_settle(&rig);
    ck_assert_int_eq(seen(0)->status, GRPC_OK);
    rig_close(&rig);
}

TEST(connections_over_the_limit_are_closed_and_counted)
{
    rig_init(&rig);
    rig.options.connections_max = 2;
    rig_open(&rig);
    client = client_open(&rig, 0);
    propose(0, "an idle connection would make space");
    rig_call(client_open(&rig, 1), 0, LOCKSTEP "Propose", "", 0, false);
    rig_settle(&rig);
    client_open(&rig, 2);
    rig_settle(&rig);
    ck_assert(!rig.clients[0].closed);
    ck_assert(!rig.clients[1].closed);
    ck_assert(rig.clients[2].closed);
    client_close(&rig.clients[1]);
    rig_settle(&rig);
    ck_assert_int_eq(rig_metric(&rig, "client_connections_refused_total"), 1);
    rig_close(&rig);
}

TEST(silent_and_idle_connections_are_closed)
{
    rig_init(&rig);
    rig.options.silence_ns_max = 200000000;
    rig.options.idle_ns_max = 200000000;
    rig_open(&rig);
    client = client_open(&rig, 0);
    client_open(&rig, 1);
    rig_call(&rig.clients[1], 0, LOCKSTEP "Propose", "", 0, false); /* an open call is not idle */
    int silent = rig_connect(&rig), slow = rig_connect(&rig);
    char byte;
    static const uint8_t ping[17] = {[2] = 8, [3] = 6};
    for (int i = 0; i < 24; i++) { /* neither a header sent byte by byte nor PINGs keep a connection open */
        send(client->fd, ping, sizeof ping, MSG_NOSIGNAL);
        send(slow, i == 0 ? "G" : "x", 1, MSG_NOSIGNAL);
        rig_wait(&rig, 100);
    }
    ck_assert_int_eq(recv(silent, &byte, 1, 0), 0);
    ck_assert_int_le(recv(slow, &byte, 1, 0), 0);
    ck_assert_int_lt(send(slow, "x", 1, MSG_NOSIGNAL), 1);
    ck_assert(client->closed);
    ck_assert_uint_eq(client->drains, 1); /* the client was notified and may reconnect */
    ck_assert(!rig.clients[1].closed);
    close(silent);
    close(slow);
    rig_close(&rig);
}

TEST(a_deaf_client_is_closed_and_the_others_go_on)
{
    rig_init(&rig);
    rig.options.stall_ns_max = 500000000;
    rig_open(&rig);
    rig.node.auto_answer = true;
    client = client_open(&rig, 0);
    struct client *deaf = client_open(&rig, 1);
    deaf->deaf = true;
    int small = 4096;
    setsockopt(deaf->fd, SOL_SOCKET, SO_RCVBUF, &small, sizeof small);
    /* The client keeps requesting descriptors of several KB and never reads the answers. */
    uint8_t bytes[64];
    size_t n = (size_t)(lockstep_wire_put_bytes(bytes, 4, "lockstep.v1.Lockstep", 20) - bytes);
    for (unsigned i = 0; i < 500; i++) {
        struct grpc_client_call *call;
        ck_assert_int_eq(grpc_client_start(deaf->grpc, "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", 0,
                                           NULL, 0, &deaf->calls[0], &call),
                         0);
        for (int k = 0; k < 10; k++) grpc_client_message(call, bytes, n);
        if (i % 50 == 49) rig_settle(&rig);
    }
    RIG_RUN_UNTIL(&rig, rig.api->counters.closed_deaf > 0);
    ck_assert_int_eq(rig_metric(&rig, "client_deaf_closed_total"), 1);
    propose(0, "x");
    rig_settle(&rig);
    ck_assert_int_eq(seen(0)->status, GRPC_OK);
    rig_close(&rig);
}

/* Both ends of a thousand connections are in this process, and the usual limit is 1024 descriptors. */
static void allow_many_descriptors(void)
{
    struct rlimit files;
    ck_assert_int_eq(getrlimit(RLIMIT_NOFILE, &files), 0);
    if (files.rlim_cur < 4096 && files.rlim_cur < files.rlim_max) {
        files.rlim_cur = files.rlim_max < 4096 ? files.rlim_max : 4096;
        ck_assert_int_eq(setrlimit(RLIMIT_NOFILE, &files), 0);
    }
}

TEST(unfinished_headers_do_not_keep_a_connection_open)
{
    static const char begun[] = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0" /* preface, SETTINGS */
                                "\0\0\1\1\0\0\0\0\1\x83";                            /* HEADERS without END_HEADERS */
    char bytes[256];
    rig_init(&rig);
    rig.options.silence_ns_max = rig.options.idle_ns_max = 200000000;
    rig_open(&rig);
    int fd = rig_connect(&rig);
    ck_assert_int_eq(send(fd, begun, sizeof begun - 1, MSG_NOSIGNAL), sizeof begun - 1);
    for (int i = 0; recv(fd, bytes, sizeof bytes, MSG_DONTWAIT) != 0; i++) {
        ck_assert_int_lt(i, 60);
        rig_wait(&rig, 100);
    }
    close(fd);
    rig_close(&rig);
}

TEST(a_thousand_idle_connections_cost_little)
{
    allow_many_descriptors();
    enum { CONNECTIONS = 1000 };
    static int fds[CONNECTIONS];
    static const char preface[] = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0";
    set_up();
    for (int i = 0; i < CONNECTIONS; i++) {
        fds[i] = rig_connect(&rig);
        ck_assert_int_eq(send(fds[i], preface, sizeof preface, MSG_NOSIGNAL), sizeof preface);
        if (i % 100 == 99) rig_settle(&rig);
    }
    UNIT_WAIT_UNTIL(rig.api->connection_count > CONNECTIONS, rig_settle(&rig)); /* libuv may accept one per iteration */
    ck_assert_int_eq(rig_metric(&rig, "client_connections"), CONNECTIONS + 2);
    ck_assert_int_lt(rig_metric(&rig, "client_memory_bytes"), CONNECTIONS * 65536);
    propose(0, "x");
    rig_settle(&rig);
    fake_answer(&rig.node, 1, 0);
    rig_settle(&rig);
    ck_assert_int_eq(seen(0)->status, GRPC_OK);
    for (int i = 0; i < CONNECTIONS; i++) close(fds[i]);
    rig_close(&rig);
}

TEST(connections_take_turns_when_time_is_short)
{
    enum { MESSAGES = 30, BYTES = 4000 };
    static uint8_t command[BYTES], bytes[BYTES + 64];
    rig_init(&rig);
    rig.options.iteration_ns_max = 1; /* every iteration is over after its first piece of work */
    rig_open(&rig);
    client = client_open(&rig, 0);
    struct client *other = client_open(&rig, 1);
    struct pb_propose_request request = {.command = slice_of_bytes(command, sizeof command)};
    size_t n = pb_bytes(&(struct pb_propose_stream_request){PB_ITEMS(&request, 1)});
    (void)pb_write(bytes, &(struct pb_propose_stream_request){PB_ITEMS(&request, 1)});
    struct grpc_client_call *stream = rig_call(client, 0, LOCKSTEP "ProposeStream", bytes, n, true);
    for (unsigned i = 1; i < MESSAGES; i++) ck_assert_int_eq(grpc_client_message(stream, bytes, n), 0);
    n = propose_bytes(bytes, "x");
    rig_call(other, 0, LOCKSTEP "Propose", bytes, n, false);
    for (unsigned i = 0; i < 20; i++) rig_settle(&rig);
    ck_assert_uint_eq(rig.node.asked_count, MESSAGES + 1); /* every command arrives in the end */
    unsigned place = 0;
    while (rig.node.asked[place].command.payload_bytes != 1) place++;
    ck_assert_uint_lt(place, MESSAGES / 2);
    rig_close(&rig);
}

TEST(a_client_that_never_stops_keeps_nobody_else_from_being_read)
{
    uint8_t bytes[64];
    rig_init(&rig);
    rig_open(&rig);
    client = client_open(&rig, 0);
    struct client *other = client_open(&rig, 1);
    struct pb_propose_request request = {.command = {"ab", 2}};
    size_t n = pb_bytes(&(struct pb_propose_stream_request){PB_ITEMS(&request, 1)});
    (void)pb_write(bytes, &(struct pb_propose_stream_request){PB_ITEMS(&request, 1)});
    struct grpc_client_call *stream = rig_call(client, 0, LOCKSTEP "ProposeStream", bytes, n, true);
    rig_settle(&rig);
    rig.api->options.iteration_ns_max = 1; /* each iteration has time for one read */
    uint8_t one[64];
    size_t one_bytes = propose_bytes(one, "x");
    rig_call(other, 0, LOCKSTEP "Propose", one, one_bytes, false);
    bool is_read = false;
    for (unsigned k = 0; k < 50 && !is_read; k++) {
        ck_assert_int_eq(grpc_client_message(stream, bytes, n), 0); /* this client's socket is never empty */
        client_pump(client);
        client_pump(other);
        rig_step(&rig);
        for (unsigned i = 0; i < rig.node.asked_count; i++) is_read |= rig.node.asked[i].command.payload_bytes == 1;
    }
    ck_assert(is_read);
    rig_close(&rig);
}

TEST(connections_that_come_or_go_at_once_take_several_iterations)
{
    enum { CONNECTIONS = 50 };
    int fds[CONNECTIONS];
    rig_init(&rig);
    rig.options.iteration_ns_max = 1;
    rig_open(&rig);
    rig_settle(&rig);
    for (int i = 0; i < CONNECTIONS; i++) fds[i] = rig_connect(&rig);
    rig_step(&rig);
    ck_assert_uint_lt(rig.api->unidentified.count, CONNECTIONS / 2);
    for (int i = 0; i < 100; i++) rig_settle(&rig);
    ck_assert_uint_eq(rig.api->unidentified.count, CONNECTIONS);
    for (int i = 0; i < CONNECTIONS; i++) close(fds[i]);
    rig_step(&rig);
    ck_assert_uint_gt(rig.api->unidentified.count, CONNECTIONS / 2);
    for (int i = 0; i < 100; i++) rig_settle(&rig);
    ck_assert_uint_eq(rig.api->unidentified.count, 0);
    rig_close(&rig);
}

TEST(an_http_answer_is_made_when_the_one_before_was_taken)
{
    enum { REQUESTS = 2000 };
    static const char request[] = "GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n";
    static char requests[REQUESTS * sizeof request], answers[1 << 20];
    set_up();
    for (unsigned i = 0; i < REQUESTS; i++) strcat(requests + i * (sizeof request - 1), request);
    int fd = rig_connect(&rig);
    ck_assert_int_eq(send(fd, requests, strlen(requests), MSG_NOSIGNAL), (ssize_t)strlen(requests));
    rig_settle(&rig);
    ck_assert_uint_lt(rig.api->counters.http_requests, REQUESTS / 2);
    ck_assert_uint_lt(rig.api->pool.bytes, 1 << 20);
    UNIT_WAIT_UNTIL(rig.api->counters.http_requests >= REQUESTS,
                    if (recv(fd, answers, sizeof answers, 0) <= 0) rig_idle(&rig));
    ck_assert_uint_eq(rig.api->counters.http_requests, REQUESTS);
    close(fd);
    rig_close(&rig);
}

TEST(a_taken_port_is_named)
{
    set_up();
    char why[256];
    struct api *second;
    ck_assert_int_eq(api_open(&rig.options, &second, why, sizeof why), LOCKSTEP_EEXIST);
    ck_assert_ptr_nonnull(strstr(why, rig.address));
    ck_assert_ptr_nonnull(strstr(why, "in use"));
    struct api_options options = rig.options;
    options.listen = "nonsense";
    ck_assert_int_eq(api_open(&options, &second, why, sizeof why), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(why, "HOST:PORT"));
    rig_close(&rig);
}
