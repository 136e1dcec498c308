/* SPDX-License-Identifier: Apache-2.0 */
/* admin.c - blocking calls to the Admin service, and the commands that consist of one such call.
 *
 * Admin messages use protobuf-c, while the client library transports them as opaque bytes and handles redirects and
 * retries. Every string in a response is sanitized here once, so that no command has to escape it. */
#include "cli/common/admin.h"

#include <poll.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "cli/common/output.h"
#include "clients/c/call.h"

struct admin_question {
    enum rpc rpc;
    ProtobufCMessage *response;
    struct admin_failure *failure;
};

/* Replace control characters, including U+0080 to U+009F, so that a node cannot inject terminal escape sequences.
 * Newlines are kept. */
static void admin_text_clean(char *text)
{
    for (uint8_t *at = (uint8_t *)text; *at != 0; at++) {
        if (at[0] == 0xc2 && at[1] >= 0x80 && at[1] < 0xa0) at[0] = at[1] = '?';
        if ((*at < ' ' && *at != '\n') || *at == 0x7f) *at = '?';
    }
}

/* Sanitize every string in a response, so that commands can print them directly. The schema bounds the recursion. */
static void admin_message_clean(ProtobufCMessage *message)
{
    for (unsigned f = 0; message != NULL && f < message->descriptor->n_fields; f++) {
        const ProtobufCFieldDescriptor *field = &message->descriptor->fields[f];
        const void *quantifier = (char *)message + field->quantifier_offset;
        void *member = (char *)message + field->offset;

        /* The members of a oneof share their storage, so only the selected member is valid. */
        if ((field->flags & PROTOBUF_C_FIELD_FLAG_ONEOF) && *(const uint32_t *)quantifier != field->id) continue;

        bool is_list = field->label == PROTOBUF_C_LABEL_REPEATED;
        void *values = is_list ? *(void **)member : member;
        size_t count = is_list ? *(const size_t *)quantifier : 1;
        for (size_t i = 0; i < count; i++) {
            if (field->type == PROTOBUF_C_TYPE_STRING) admin_text_clean(((char **)values)[i]);
            if (field->type == PROTOBUF_C_TYPE_MESSAGE) admin_message_clean(((ProtobufCMessage **)values)[i]);
        }
    }
}

void *admin_unpack(enum rpc rpc, const struct lockstep_result *result)
{
    const char *name = strrchr(rpc_path(rpc), '/') + 1;
    const ProtobufCMethodDescriptor *method =
        protobuf_c_service_descriptor_get_method_by_name(&lockstep__v1__admin__descriptor, name);
    ProtobufCMessage *response = protobuf_c_message_unpack(method->output, NULL, result->reply_bytes, result->reply);
    admin_message_clean(response);
    return response;
}

void admin_failure_set(struct admin_failure *failure, int error, const char *text)
{
    failure->error = error;
    text_format(failure->text, sizeof failure->text, "%s", text != NULL ? text : lockstep_error_text(error));
    admin_text_clean(failure->text);
}

static void admin_question_ended(void *context, const struct lockstep_result *result)
{
    struct admin_question *question = context;
    if (result->error != 0) {
        admin_failure_set(question->failure, result->error, result->text);
        return;
    }

    question->response = admin_unpack(question->rpc, result);
    if (question->response == NULL) admin_failure_set(question->failure, LOCKSTEP_EPROTO, NULL);
}

int admin_start(struct lockstep_client *client, enum rpc rpc, const ProtobufCMessage *request,
                lockstep_result_callback *callback, void *context)
{
    if (request == NULL) return client_call(client, rpc, (const uint8_t *)"", 0, callback, context);

    uint8_t *bytes = malloc(protobuf_c_message_get_packed_size(request) + 1); /* a message may be empty */
    if (bytes == NULL) return LOCKSTEP_ENOMEM;

    int rc = client_call(client, rpc, bytes, protobuf_c_message_pack(request, bytes), callback, context);
    free(bytes);
    return rc;
}

void *admin_ask(const struct cli *cli, struct lockstep_client *client, enum rpc rpc, const ProtobufCMessage *request,
                struct admin_failure *ret_failure)
{
    struct admin_question question = {.rpc = rpc, .failure = ret_failure};
    int rc = admin_start(client, rpc, request, admin_question_ended, &question);
    if (rc == 0)
        cli_wait(cli, client);
    else
        admin_failure_set(ret_failure, rc, NULL);
    return question.response;
}

void admin_free(void *response)
{
    if (response != NULL) protobuf_c_message_free_unpacked(response, NULL);
}

int admin_fail(const struct cli *cli, const struct admin_failure *failure)
{
    const struct lockstep_result result = {
        .error = failure->error, .fate = LOCKSTEP_NOT_APPENDED, .text = failure->text};
    return cli_fail_result(cli, cli->command->name, &result);
}

int admin_call(const struct cli *cli, enum rpc rpc, const ProtobufCMessage *request, admin_print *print)
{
    return admin_call_until_done(cli, rpc, request, NULL, print);
}

int admin_call_until_done(const struct cli *cli, enum rpc rpc, const ProtobufCMessage *request,
                          bool (*is_pending)(const void *response), admin_print *print)
{
    enum { PAUSE_MS = 50, REPETITIONS_MAX = 30000 / PAUSE_MS };
    struct lockstep_client *client;
    struct admin_failure failure;

    int code = cli_connect(cli, &client);
    if (code != EXIT_OK) return code;

    void *response = admin_ask(cli, client, rpc, request, &failure);
    for (int i = 0; i < REPETITIONS_MAX && response != NULL && is_pending != NULL && is_pending(response); i++) {
        admin_free(response);
        (void)poll(NULL, 0, PAUSE_MS);
        response = admin_ask(cli, client, rpc, request, &failure);
    }
    lockstep_client_close(client);
    if (response == NULL) return admin_fail(cli, &failure);

    if (cli->json)
        output_print(response);
    else
        print(response);
    admin_free(response);
    return EXIT_OK;
}

/* --- leader transfer --- */

static void transfer_print(const void *message)
{
    const Lockstep__V1__TransferLeaderResponse *response = message;
    printf("%s leads in term %" PRIu64 "\n", response->leader, response->term);
}

static int transfer_run(struct cli *cli)
{
    Lockstep__V1__TransferLeaderRequest request = LOCKSTEP__V1__TRANSFER_LEADER_REQUEST__INIT;
    if (cli->word_count > 0) request.target = (char *)cli->words[0];
    return admin_call(cli, RPC_TRANSFER, &request.base, transfer_print);
}

const struct command command_leader_transfer = {
    .name = "leader transfer",
    .group = HELP_GROUP_MEMBERS,
    .words = "[NAME]",
    .text = "transfer leadership to another member",
    .details = "Hands leadership to the voter NAME, for example before maintenance on the leader's host, and waits "
               "for the result. If you omit NAME, the most up-to-date voter is chosen.\n"
               "  lockstep leader transfer n2\n"
               "Exit status: 5 if there is no such member.\n",
    .talks = true,
    .run = transfer_run,
};

/* --- time rewind --- */

enum { REWIND_CONFIRM };

static void rewind_print(const void *message)
{
    const Lockstep__V1__RewindTimeResponse *response = message;
    puts(response->rewound ? "log time is back at the majority's clocks"
                           : "log time is not ahead of the majority's clocks; nothing was changed");
}

static int rewind_run(struct cli *cli)
{
    Lockstep__V1__RewindTimeRequest request = LOCKSTEP__V1__REWIND_TIME_REQUEST__INIT;
    request.cluster = (char *)cli->values[REWIND_CONFIRM];
    if (request.cluster == NULL)
        return cli_fail(cli, EXIT_REFUSED, cli->command->name,
                        "check that the hosts' clocks are correct, then pass --confirm with the cluster's name",
                        "nothing was changed: the state machine would see time go backwards");

    return admin_call(cli, RPC_REWIND_TIME, &request.base, rewind_print);
}

static const struct cli_flag rewind_flags[] = {
    [REWIND_CONFIRM] = {"confirm", "CLUSTER", "confirm with the cluster name; required"},
    {NULL, NULL, NULL},
};

const struct command command_time_rewind = {
    .name = "time rewind",
    .group = HELP_GROUP_TROUBLESHOOT,
    .text = "reset log time after a majority of clocks ran ahead",
    .details = "Moves log time, the clock that the state machine sees, back to the majority's clocks. Use this "
               "command when 'lockstep status' reports log_time_ahead and you have corrected the hosts' clocks.\n"
               "  lockstep time rewind --confirm demo\n"
               "Session timeouts and job leases restart, and entity timers move back with log time. Timers that "
               "have already fired are not undone, and timestamps that the state machine has stored do not change.\n"
               "Exit status: 5 if you do not confirm.\n",
    .talks = true,
    .flags = rewind_flags,
    .run = rewind_run,
};
