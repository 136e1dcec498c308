/* SPDX-License-Identifier: Apache-2.0 */
/* call.c - `lockstep call`: calls a method of the state machine's own gRPC service, with JSON for its messages.
 *
 * The types of the messages come from a node (methods.c), and a transcoder converts them in this program. The call
 * itself is the client library's, so it has an idempotency key and is retried like any other. Thread: main. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/text.h"
#include "base/text_reader.h"
#include "cli/client/methods.h"
#include "cli/common/output.h"
#include "clients/c/call.h"
#include "proto/grpc/grpc.h"
#include "server/transcoder/json_process.h"

enum { CALL_FLAG_KEY };
static const struct cli_flag call_flags[] = {
    [CALL_FLAG_KEY] = {"idempotency-key", "KEY", CLI_KEY_HELP},
    {NULL, NULL, NULL},
};

struct caller {
    const struct cli *cli;
    struct lockstep_client *client;
    struct transcoder *transcoder;
    const struct served_method *method;
    const char *key; /* NULL = generate one for each call */
    uint64_t line;   /* of standard input; 0 = the request is an argument */
    char what[32];   /* names the call in errors */

    /* Of the current call. */
    bool has_ended;
    bool may_continue; /* the handler has answered, so later lines may be sent */
    int exit_code;
    struct buffer streamed; /* the responses that have not been printed, each after its size_t size */
};

/* --- the list of methods --- */

static void caller_list(const struct cli *cli, const struct served_methods *methods)
{
    int width = 0;
    for (size_t i = 0; i < methods->count; i++) width = MAX(width, (int)strlen(methods->items[i].name));

    for (const struct served_method *method = methods->items; method < methods->items + methods->count; method++) {
        char request[LOCKSTEP_TEXT_BYTES_MAX], response[LOCKSTEP_TEXT_BYTES_MAX];
        text_printable(request, sizeof request, method->request.data, method->request.size);
        text_printable(response, sizeof response, method->response.data, method->response.size);

        if (cli->json)
            output_print(OUTPUT(ServedMethod, .name = method->name, .request = request, .response = response,
                                .streams_requests = method->streams_requests,
                                .streams_responses = method->streams_responses));
        else
            printf("%-*s  %s%s -> %s%s\n", width, method->name, method->streams_requests ? "stream " : "", request,
                   method->streams_responses ? "stream " : "", response);
    }
}

/* --- printing the outcome --- */

/* Convert a response to JSON. If that fails, print the error and end the call. */
static bool caller_transcode_response(struct caller *caller, struct slice response, struct slice *ret)
{
    char why[TRANSCODE_WHY_BYTES];
    if (json_process_module.to_json(caller->transcoder, caller->method->response, response, JSON_BYTES_MAX, ret, why) ==
        0)
        return true;

    (void)fflush(stdout); /* the error comes after the earlier responses */
    caller->has_ended = true;
    caller->exit_code = cli_fail(caller->cli, EXIT_FAILED, caller->what, "the call has succeeded; do not send it again",
                                 "the response cannot be shown as JSON: %s", why);
    return false;
}

static Output__Json *caller_output_json(struct slice json)
{
    return OUTPUT(Json, .text = output_bytes(json.data, json.size));
}

static void caller_print_line(const struct caller *caller, struct slice text)
{
    show_reply(stdout, caller->cli->terminal, (const uint8_t *)text.data, text.size);
    putchar('\n');
}

/* Print one response of a stream. */
static void caller_print_streamed(struct caller *caller, struct slice response)
{
    struct slice json;
    if (caller->has_ended || !caller_transcode_response(caller, response, &json)) return;

    if (caller->cli->json)
        output_print_item(
            OUTPUT(Called, .line = caller->line, .outcome = "applied", .response = caller_output_json(json)));
    else
        caller_print_line(caller, json);

    if (!output_is_read(false)) caller->has_ended = true;
}

static void caller_print_collected(struct caller *caller)
{
    for (size_t bytes = 0; buffer_count(&caller->streamed) > 0;) {
        const uint8_t *next = buffer_bytes(&caller->streamed);
        memcpy(&bytes, next, sizeof bytes);
        caller_print_streamed(caller, slice_of_bytes(next + sizeof bytes, bytes));
        buffer_consume(&caller->streamed, sizeof bytes + bytes);
    }

    if (fflush(stdout) != 0 && !output_is_read(false)) caller->has_ended = true;
}

/* Collect the responses that arrive together, so that they share an exchange with the transcoder, and a write. */
static void caller_collect(void *context, struct slice response)
{
    struct caller *caller = context;
    if (buffer_claim(&caller->streamed, sizeof response.size + response.size) == NULL) caller_print_collected(caller);
    if (buffer_claim(&caller->streamed, sizeof response.size + response.size) == NULL) {
        caller_print_streamed(caller, response);
        return;
    }

    (void)buffer_append(&caller->streamed, &response.size, sizeof response.size);
    (void)buffer_append(&caller->streamed, response.data, response.size);
    json_process_prefetch(caller->transcoder, caller->method->response, response);
}

/* json  the response; empty if there is none */
static void caller_print_outcome(const struct caller *caller, const struct lockstep_result *result,
                                 const struct lockstep_unary_details *details, struct slice json)
{
    static const char *const fates[] = {"", "applied", "not-appended", "unknown", "skipped"};

    output_print(OUTPUT(Called, .line = caller->line, .outcome = details->status != 0 ? "refused" : fates[result->fate],
                        .response = json.size > 0 ? caller_output_json(json) : NULL, .status = details->status,
                        .code = result->code, .position = result->position, .cluster_id = result->cluster_id,
                        .repeated = result->repeated, .idempotency_key = details->idempotency_key,
                        .error = result->error != 0 ? cli_error_name(result->error) : "", .text = result->text,
                        .endpoint = result->endpoint, .exit = caller->exit_code));
}

static void caller_print_refusal(const struct caller *caller, const struct lockstep_result *result, int32_t status)
{
    /* For a line of standard input, the rejection takes the place of the response. */
    FILE *to = caller->line != 0 ? stdout : stderr;
    fprintf(to, "%s %s", caller->line != 0 ? "refused" : "lockstep: call: the state machine rejected the request with",
            grpc_status_name(status));
    if (result->code != status) fprintf(to, " (code %" PRId32 ")", result->code);

    fputs(": ", to);
    show_reply(to, true, (const uint8_t *)result->text, strlen(result->text));
    fputc('\n', to);
}

static void caller_print_failure(const struct caller *caller, const struct lockstep_result *result, const char *key)
{
    char advice[LOCKSTEP_TEXT_BYTES_MAX + sizeof(struct text_shell_word)];

    if (result->fate != LOCKSTEP_UNKNOWN || caller->exit_code != EXIT_UNKNOWN) {
        (void)cli_fail_result(caller->cli, caller->what, result);
    } else if (caller->method->streams_responses) {
        cli_complain(caller->what, result->text, "the stream was interrupted; a command may have been applied");
    } else {
        text_format(advice, sizeof advice, "it may have been applied: retry only with --idempotency-key %s",
                    text_shell_word(key).text);
        cli_complain(caller->what, result->text, advice);
    }
}

static void caller_ended(void *context, const struct lockstep_result *result,
                         const struct lockstep_unary_details *details)
{
    struct caller *caller = context;
    caller_print_collected(caller);
    if (caller->has_ended) return;
    caller->has_ended = true;

    const bool is_success = result->error == 0 && details->status == 0;
    struct slice json = slice_of("");
    if (is_success && caller->method->streams_responses) {
        caller->may_continue = true;
        return;
    }
    if (is_success && !caller_transcode_response(caller, result_reply(result), &json)) return;

    /* cli_exit_of() would take some codes of a handler for lockstep's own. */
    caller->exit_code = details->status != 0 ? EXIT_REFUSED : cli_exit_of_command(caller->cli, result);
    caller->may_continue = result->error == 0;

    if (caller->cli->json) {
        caller_print_outcome(caller, result, details, json);
        if (result->error != 0) cli_complain(caller->what, result->text, "");
    } else if (result->error != 0) {
        caller_print_failure(caller, result, details->idempotency_key);
    } else if (details->status != 0) {
        caller_print_refusal(caller, result, details->status);
    } else {
        caller_print_line(caller, json);
    }
}

/* --- calling --- */

/* Make one call, and print its outcome. Returns the exit code. */
static int caller_send(struct caller *caller, struct slice json)
{
    const struct served_method *method = caller->method;
    char why[TRANSCODE_WHY_BYTES];
    struct slice message;

    caller->has_ended = caller->may_continue = false;
    caller->exit_code = EXIT_OK;

    /* The exit code 2 promises that nothing was tried, which is not true after earlier lines. */
    int rc = json_process_module.to_protobuf(caller->transcoder, method->request, json, &message, why);
    if (rc != 0)
        return cli_fail(caller->cli, caller->line == 0 ? EXIT_USAGE : EXIT_REFUSED, caller->what, "it was not sent",
                        "the request is not a valid %.*s: %s", SLICE_WHOLE(method->request), why);

    const struct lockstep_unary_request request = {
        .method = method->name, .request = message.data, .request_bytes = message.size, .idempotency_key = caller->key};
    if (method->streams_responses)
        rc = client_call_streaming(caller->client, &request, caller_collect, caller_ended, caller);
    else
        rc = lockstep_client_call(caller->client, &request, caller_ended, caller);
    if (rc != 0) return cli_fail(caller->cli, cli_error_exit(rc), caller->what, "", "%s", lockstep_error_text(rc));

    /* A stream may be silent for long, which is no reason for a message. */
    if (!method->streams_responses) cli_wait(caller->cli, caller->client);
    while (!caller->has_ended) {
        if (lockstep_client_poll(caller->client, -1) != 0)
            return cli_fail(caller->cli, EXIT_FAILED, "poll", "", "epoll is not available");
        caller_print_collected(caller);
    }
    return caller->exit_code;
}

/* Make a call for each line of standard input, one after the other. Returns the exit code. */
static int caller_send_lines(struct caller *caller)
{
    struct text_reader reader;
    text_reader_open(&reader, STDIN_FILENO, false);
    int exit_code = EXIT_OK;
    caller->may_continue = true;

    for (const char *line; caller->may_continue && (line = text_reader_next(&reader)) != NULL;) {
        /* The transcoder would take an empty line for an empty request. */
        if (text_reader_is_blank(slice_of(line))) continue;

        caller->line = reader.line_count;
        text_format(caller->what, sizeof caller->what, "call: line %" PRIu64, caller->line);
        const int rc = caller_send(caller, slice_of(line));
        if (rc != EXIT_OK) exit_code = rc;
        (void)fflush(stdout);
    }

    if (caller->may_continue && reader.status != TEXT_READER_ENDED)
        exit_code = cli_fail(caller->cli, EXIT_FAILED, "call", "", "%s", reader.why);
    text_reader_close(&reader);
    return exit_code;
}

static int caller_call_method(struct caller *caller, const struct served_methods *methods, const char *request)
{
    const struct cli *cli = caller->cli;
    char why[TRANSCODE_WHY_BYTES];

    const int rc = methods_find(cli, methods, cli->words[0], &caller->method);
    if (rc != EXIT_OK) return rc;

    if (caller->method->streams_requests)
        return cli_fail(cli, EXIT_USAGE, "call", "use a generated stub", "%s takes a stream of requests",
                        caller->method->name);
    if (caller->method->streams_responses && caller->key != NULL)
        return cli_fail(cli, EXIT_USAGE, "--idempotency-key", "omit the key", "a stream is never retried");
    if (json_process_module.open(slice_of_buffer(&methods->descriptors), &caller->transcoder, why) != 0)
        return cli_fail(cli, EXIT_FAILED, "call", "", "cannot convert JSON: %s", why);

    return strcmp(request, "-") == 0 ? caller_send_lines(caller) : caller_send(caller, slice_of(request));
}

static int caller_run(struct cli *cli)
{
    struct caller caller = {.cli = cli, .what = "call"};
    const char *request = cli->word_count > 1 ? cli->words[1] : "{}";

    int rc = cli_key(cli, CALL_FLAG_KEY, &caller.key);
    if (rc != EXIT_OK) return rc;
    if (caller.key != NULL && (cli->word_count == 0 || strcmp(request, "-") == 0))
        return cli_fail(cli, EXIT_USAGE, "--idempotency-key", "give the method and the request as arguments",
                        "a key belongs to one call");

    if (cli->word_count == 1)
        rc = cli_reject_ignored_file(cli, "pass - after the method to send its lines, or '{}' for an empty request");
    if (rc == EXIT_OK) rc = cli_connect(cli, &caller.client);
    if (rc != EXIT_OK) return rc;

    struct served_methods methods;
    buffer_open(&caller.streamed, JSON_PREFETCH_BYTES);
    rc = methods_fetch(cli, caller.client, &methods);
    if (rc == EXIT_OK && cli->word_count == 0)
        caller_list(cli, &methods);
    else if (rc == EXIT_OK)
        rc = caller_call_method(&caller, &methods, request);

    lockstep_client_close(caller.client);
    json_process_module.close(caller.transcoder);
    methods_close(&methods);
    buffer_close(&caller.streamed);
    return rc;
}

const struct command command_call = {
    .name = "call",
    .group = HELP_GROUP_COMMON,
    .words = "[METHOD [JSON]]",
    .words_max = 2,
    .text = "call a method of the state machine's gRPC service",
    .details = "Calls a method of your own .proto file, and prints the response as JSON. Without a method, lists the "
               "methods. The last part of a name is enough, if it is unambiguous. The request defaults to {}.\n"
               "  lockstep call Deposit '{\"name\":\"ann\",\"cents\":500}'\n"
               "A command is retried with an idempotency key until --timeout, and is applied only once. If its outcome "
               "is still unknown then, the error shows the key for a further retry.\n"
               "A stream of responses is printed as it arrives, one per line, and is not retried. A method with a "
               "stream of requests needs a generated stub.\n"
               "Pass - to read requests from standard input, one per line:\n"
               "  lockstep call Deposit - <deposits.jsonl\n"
               "Each is sent after the answer to the previous one. Sending continues after a request that the state "
               "machine rejects, and stops after any other error.\n"
               "Exit status: 5 if a call is rejected or skipped; 6 if its outcome is unknown. With the key from such "
               "an error, the status stays 6 until the state machine has answered, or is 1 if another retry "
               "cannot help.\n",
    .talks = true,
    .flags = call_flags,
    .run = caller_run,
};
