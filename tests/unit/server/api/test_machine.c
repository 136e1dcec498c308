/* SPDX-License-Identifier: Apache-2.0 */
/* test_machine.c - the operator's requests about the machine on the client port, with a fake node. */
#include <errno.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "proto/admin.pb-c.h"
#include "base/users/own_socket.h"
#include "server/api/http/http.h"
#include "tests/support/unit.h"
#include "tests/unit/server/api/rig.h"

static struct rig rig;
static uid_t node_user_offset;
static unsigned attempts_logged;

/* Lets the node take itself for another user, so that the test needs no second account. */
uid_t geteuid(void)
{
    return (uid_t)syscall(SYS_geteuid) + node_user_offset;
}

TEST(only_a_whole_request_about_the_machine_reaches_the_node)
{
    static const struct {
        int action;
        size_t sha256_bytes;
        int error, status;
    } cases[] = {
        {0, 32, 0, GRPC_INVALID_ARGUMENT},
        {2, 32, 0, GRPC_INVALID_ARGUMENT}, /* reserved */
        {9, 32, 0, GRPC_INVALID_ARGUMENT},
        {-1, 32, 0, GRPC_INVALID_ARGUMENT},
        {NODE_MACHINE_STORE, 31, 0, GRPC_INVALID_ARGUMENT},
        {NODE_MACHINE_UPGRADE, 32, LOCKSTEP_ENOTFOUND, GRPC_OK},
        {NODE_MACHINE_UPGRADE, 32, LOCKSTEP_ENOTLEADER, GRPC_FAILED_PRECONDITION},
        {NODE_MACHINE_FINALIZE_UPGRADE, 0, LOCKSTEP_EUNAVAILABLE, GRPC_UNAVAILABLE},
        {NODE_MACHINE_CONFIGURED, 0, LOCKSTEP_ENOTLEADER, GRPC_FAILED_PRECONDITION},
    };
    rig_init(&rig);
    rig_open(&rig);
    rig.by_own_socket = true;
    struct client *client = client_open(&rig, 0);
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        uint8_t sha256[32] = {0}, bytes[64];
        Lockstep__V1__ChangeMachineRequest request = LOCKSTEP__V1__CHANGE_MACHINE_REQUEST__INIT;
        request.action = (Lockstep__V1__MachineAction)cases[i].action;
        request.sha256 = (ProtobufCBinaryData){cases[i].sha256_bytes, sha256};
        rig.node.machine_result.error = cases[i].error;
        rig_call(client, 0, rpc_path(RPC_CHANGE_MACHINE), bytes, protobuf_c_message_pack(&request.base, bytes), false);
        rig_settle(&rig);
        ck_assert_int_eq(client->calls[0].status, cases[i].status);
        ck_assert_int_eq(rig.node.machine_request.action, cases[i].error != 0 ? cases[i].action : 0);
    }
    rig_close(&rig);
}

static int action_status(struct client *client, int action, uint64_t ticket)
{
    uint8_t sha256[32] = {0xab}, bytes[64];
    Lockstep__V1__ChangeMachineRequest request = LOCKSTEP__V1__CHANGE_MACHINE_REQUEST__INIT;
    request.action = (Lockstep__V1__MachineAction)action;
    request.sha256 = (ProtobufCBinaryData){sizeof sha256, sha256};
    request.ticket = ticket;
    rig.node.machine_request.action = 0;
    rig_call(client, 0, rpc_path(RPC_CHANGE_MACHINE), bytes, protobuf_c_message_pack(&request.base, bytes), false);
    RIG_IDLE_UNTIL(&rig, client->calls[0].ends > 0);
    ck_assert_int_eq(rig.node.machine_request.action, client->calls[0].status == GRPC_OK ? action : 0);
    return client->calls[0].status;
}

TEST(plain_text_from_loopback_may_operate_but_brings_no_code) /* U8 */
{
    rig_init(&rig);
    rig_open(&rig);
    struct client *client = client_open(&rig, 0);
    ck_assert_int_eq(action_status(client, NODE_MACHINE_STORE, 1), GRPC_PERMISSION_DENIED);
    ck_assert_int_eq(action_status(client, NODE_MACHINE_UPGRADE, 1), GRPC_PERMISSION_DENIED);
    for (int action = NODE_MACHINE_SKIP; action <= NODE_MACHINE_CONFIGURED; action++)
        ck_assert_int_eq(action_status(client, action, 1), GRPC_OK);
    rig_close(&rig);
}

static void attempts_count(void *context, enum node_log_level level, const char *module, const char *text)
{
    (void)context, (void)level, (void)module;
    char start[96];
    snprintf(start, sizeof start, "user %u, process %d asks to upgrade to the file ab00", getuid(), getpid());
    attempts_logged += strncmp(text, start, strlen(start)) == 0;
}

TEST(each_attempt_to_run_a_file_is_logged_once_with_its_user) /* U8 */
{
    rig_init(&rig);
    rig.options.log = attempts_count;
    rig_open(&rig);
    rig.by_own_socket = true;
    struct client *client = client_open(&rig, 0);
    for (unsigned i = 0; i < 6; i++) ck_assert_int_eq(action_status(client, NODE_MACHINE_UPGRADE, 1 + i / 3), GRPC_OK);
    ck_assert_uint_eq(attempts_logged, 2);
    rig_close(&rig);
}

TEST(the_unix_socket_closes_for_another_user) /* U8 */
{
    bool is_root = getuid() == 0;
    rig_init(&rig);
    rig_open(&rig);
    rig.by_own_socket = true;
    if (is_root) ck_assert_int_eq(seteuid(65534), 0);
    int fd = rig_connect(&rig);
    if (is_root) ck_assert_int_eq(seteuid(0), 0);
    node_user_offset = 1;
    static const char request[] = "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n";
    char byte;
    ssize_t got;
    ck_assert_int_gt(send(fd, request, sizeof request - 1, 0), 0);
    RIG_IDLE_UNTIL(&rig, (got = recv(fd, &byte, 1, 0)) >= 0 || errno != EAGAIN);
    ck_assert_msg(got <= 0, "another user got an answer");
    if (is_root) ck_assert_int_eq(action_status(client_open(&rig, 0), NODE_MACHINE_STORE, 1), GRPC_OK);
    node_user_offset = 0;
    close(fd);
    rig_close(&rig);
}

static bool is_dialled(const char *host, uid_t user)
{
    struct sockaddr_in address;
    ck_assert_int_eq(uv_ip4_addr(host, rig.port, &address), 0);
    int fd = own_socket_dial((struct sockaddr *)&address, sizeof address, user);
    return fd >= 0 && close(fd) == 0;
}

TEST_LOOP(a_client_finds_the_socket_of_its_address_and_of_the_expected_user_only, 0, 2) /* U8 */
{
    rig_init(&rig);
    if (_i == 1) snprintf(rig.address, sizeof rig.address, "0.0.0.0:%d", rig.port);
    rig_open(&rig);
    ck_assert(is_dialled("127.0.0.1", getuid()));
    ck_assert(!is_dialled("127.0.0.1", getuid() + 1));
    ck_assert(is_dialled("127.0.0.2", getuid()) == (_i == 1));
    ck_assert(!is_dialled("203.0.113.9", getuid())); /* another computer; nothing is sent */
    rig_close(&rig);
}
