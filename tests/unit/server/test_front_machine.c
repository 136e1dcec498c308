/* SPDX-License-Identifier: Apache-2.0 */
/* test_front_machine.c - the operator's requests about the machine on the client port, with a fake node. */
#include "proto/lockstep.pb-c.h"
#include "server/front/front_internal.h"
#include "tests/support/unit.h"
#include "tests/unit/server/front_rig.h"

static struct rig rig;

START_TEST(only_a_whole_request_about_the_machine_reaches_the_node)
{
    static const struct {
        int action;
        size_t sha256_bytes;
        int error, status;
    } cases[] = {
        {0, 32, 0, GRPC_INVALID_ARGUMENT},
        {7, 32, 0, GRPC_INVALID_ARGUMENT},
        {-1, 32, 0, GRPC_INVALID_ARGUMENT},
        {NODE_MACHINE_STORE, 31, 0, GRPC_INVALID_ARGUMENT},
        {NODE_MACHINE_TRY, 32, LOCKSTEP_ENOTFOUND, GRPC_OK},
        {NODE_MACHINE_UPGRADE, 32, LOCKSTEP_ENOTLEADER, GRPC_FAILED_PRECONDITION},
        {NODE_MACHINE_RAISE, 0, LOCKSTEP_EUNAVAILABLE, GRPC_UNAVAILABLE},
        {NODE_MACHINE_CONFIGURED, 0, LOCKSTEP_ENOTLEADER, GRPC_FAILED_PRECONDITION},
    };
    rig_init(&rig);
    rig_open(&rig);
    struct client *client = client_open(&rig, 0);
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        uint8_t sha256[32] = {0}, bytes[64];
        Lockstep__V1__ChangeMachineRequest request = LOCKSTEP__V1__CHANGE_MACHINE_REQUEST__INIT;
        request.action = (Lockstep__V1__MachineAction)cases[i].action;
        request.sha256 = (ProtobufCBinaryData){cases[i].sha256_bytes, sha256};
        rig.node.machine_result.error = cases[i].error;
        client_call(client, 0, rpc_path(RPC_CHANGE_MACHINE), bytes, protobuf_c_message_pack(&request.base, bytes),
                    false);
        rig_settle(&rig);
        ck_assert_int_eq(client->calls[0].status, cases[i].status);
        ck_assert_int_eq(rig.node.machine_request.action, cases[i].error != 0 ? cases[i].action : 0);
    }
    rig_close(&rig);
}
END_TEST

static bool is_on_this_computer(const char *from, const char *to)
{
    struct sockaddr_storage ends[2];
    for (int i = 0; i < 2; i++)
        if (uv_ip4_addr(i == 0 ? from : to, 7401 + i, (struct sockaddr_in *)&ends[i]) != 0)
            ck_assert_int_eq(uv_ip6_addr(i == 0 ? from : to, 7401 + i, (struct sockaddr_in6 *)&ends[i]), 0);
    return client_is_on_this_computer(&ends[0], &ends[1]);
}

START_TEST(a_client_is_on_this_computer_if_it_uses_loopback_or_the_nodes_address) /* U8 */
{
    ck_assert(is_on_this_computer("127.0.0.1", "127.0.0.2"));
    ck_assert(is_on_this_computer("::ffff:127.0.0.1", "::ffff:127.0.0.2"));
    ck_assert(is_on_this_computer("::1", "fd00::1"));
    ck_assert(is_on_this_computer("10.0.0.1", "10.0.0.1"));
    ck_assert(is_on_this_computer("fd00::1", "fd00::1"));
    ck_assert(!is_on_this_computer("10.0.0.2", "10.0.0.1"));
    ck_assert(!is_on_this_computer("10.0.0.2", "127.0.0.1"));
    ck_assert(!is_on_this_computer("fd00::7f00:1", "fd00::1"));
}
END_TEST

static void add(TCase *tests)
{
    tcase_add_test(tests, only_a_whole_request_about_the_machine_reaches_the_node);
    tcase_add_test(tests, a_client_is_on_this_computer_if_it_uses_loopback_or_the_nodes_address);
}

int main(void)
{
    return unit_main("front machine", add);
}
