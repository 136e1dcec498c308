/* SPDX-License-Identifier: Apache-2.0 */
/* admin.c - commands that make a single RPC and print its response. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "cli/cli.h"
#include "cli/output.h"
#include "client/call.h"
#include "proto/lockstep.pb-c.h"

/* Print a decoded response, as JSON if cli->json is set. */
typedef void admin_print(const struct cli *cli, const void *response);

struct admin_call {
    const struct cli *cli;
    const ProtobufCMessageDescriptor *response_type;
    admin_print *print;
    int exit_code;
};

static int admin_fail(const struct cli *cli, int error)
{
    return cli_fail(cli, EXIT_FAILED, cli->command->name, "", "%s", lockstep_error_text(error));
}

static void admin_call_ended(void *context, const struct lockstep_result *result)
{
    struct admin_call *call = context;
    if (result->error != 0) {
        call->exit_code = cli_fail_result(call->cli, call->cli->command->name, result);
        return;
    }
    ProtobufCMessage *response =
        protobuf_c_message_unpack(call->response_type, NULL, result->reply_bytes, result->reply);
    if (response == NULL) {
        call->exit_code = admin_fail(call->cli, LOCKSTEP_EPROTO);
        return;
    }
    call->print(call->cli, response);
    protobuf_c_message_free_unpacked(response, NULL);
}

/* Send the request to the cluster of --to, wait, and print the response or the error. Returns the exit code. */
static int admin_call(const struct cli *cli, enum rpc rpc, const ProtobufCMessage *request,
                      const ProtobufCMessageDescriptor *response_type, admin_print *print)
{
    struct admin_call call = {.cli = cli, .response_type = response_type, .print = print};
    struct lockstep_client *client;
    call.exit_code = cli_connect(cli, &client);
    if (call.exit_code != EXIT_OK) return call.exit_code;
    uint8_t *bytes = malloc(protobuf_c_message_get_packed_size(request) + 1); /* a message may be empty */
    int rc = LOCKSTEP_ENOMEM;
    if (bytes != NULL)
        rc = client_call(client, rpc, bytes, protobuf_c_message_pack(request, bytes), admin_call_ended, &call);
    free(bytes);
    if (rc == 0)
        cli_wait(cli, client);
    else
        call.exit_code = admin_fail(cli, rc);
    lockstep_client_close(client);
    return call.exit_code;
}

/* --- leader transfer --- */

static void transfer_print(const struct cli *cli, const void *message)
{
    const Lockstep__V1__TransferLeaderResponse *response = message;
    if (!cli->json) {
        printf("%s leads in term %" PRIu64 "\n", response->leader, response->term);
        return;
    }
    struct json json = json_to(stdout);
    json_object(&json, NULL);
    json_text(&json, "leader", response->leader);
    json_number(&json, "term", response->term);
    json_signed(&json, "exit", EXIT_OK);
    json_end(&json);
}

static int transfer_run(struct cli *cli)
{
    Lockstep__V1__TransferLeaderRequest request = LOCKSTEP__V1__TRANSFER_LEADER_REQUEST__INIT;
    if (cli->word_count > 0) request.target = (char *)cli->words[0];
    return admin_call(cli, RPC_TRANSFER, &request.base, &lockstep__v1__transfer_leader_response__descriptor,
                      transfer_print);
}

const struct command command_leader_transfer = {
    .name = "leader transfer",
    .words = "[NAME]",
    .words_max = 1,
    .text = "move leadership to a member, or to the most caught-up one",
    .details =
        "Ends when the new leader leads, or with the reason why it does not. Exit: 5 where there is no such member.\n",
    .talks = true,
    .run = transfer_run,
};
