/* SPDX-License-Identifier: Apache-2.0 */
/* calls.c - see calls.h.
 *
 * Users write and read JSON, while the state machine sees only protobuf. The *transcoder* converts between the two,
 * using the descriptors in the plugin. A command method has exactly one response. A query method runs in *steps*:
 * each step is one invocation of the handler, and may send several responses. The kit runs the first step, and
 * reports whether the stream would continue. */
#include "kit/testing/calls.h"

#include "proto/grpc/grpc.h"
#include "statemachine/runtime/managed/managed.h"
#include "statemachine/runner/queries/step.h"

enum { CALL_JSON_BYTES_MAX = 64 << 20, CALL_HEX_BYTES_MAX = 256 };

#define TYPE_WHOLE(type) (int)(type).count, (const char *)(type).at /* for "%.*s" */

/* --- methods --- */

const char *method_short_name(const struct service_method *method)
{
    return strrchr(method->path, '/') + 1;
}

/* --- lines --- */

static struct slice call_line_name(const char *text)
{
    return (struct slice){text, strcspn(text, LINE_BLANKS "{")};
}

/* A name is a suffix of the path: Deposit, Bank/Deposit or /bank.v1.Bank/Deposit. */
static bool method_has_name(const struct service_method *method, struct slice name)
{
    if (name.size < strlen(method_short_name(method)) || name.size > method->path_bytes) return false;
    const char *end = method->path + method->path_bytes - name.size;
    return slice_is(name, end) && (end == method->path || end[-1] == '/' || end[-1] == '.');
}

bool call_line_is_meant(const struct machine_under_test *machine, const char *text)
{
    for (size_t i = 0; machine->service != NULL && i < machine->service->method_count; i++)
        if (method_has_name(&machine->service->methods[i], call_line_name(text))) return true;
    return machine->info.has_only_service;
}

const struct service_method *call_line_take_method(const struct machine_under_test *machine, const char **text,
                                                   char why[WHY_BYTES])
{
    const struct service_table *service = machine->service;
    const struct service_method *found = NULL;
    struct slice name = call_line_name(*text);

    for (size_t i = 0; i < service->method_count; i++) {
        if (!method_has_name(&service->methods[i], name)) continue;
        if (found != NULL) {
            (void)reason_format(why, "several methods have this name; write a whole path, such as %s", found->path);
            return NULL;
        }
        found = &service->methods[i];
    }

    if (found == NULL)
        (void)reason_format(
            why,
            "there is no method '%.*s'; write METHOD {JSON}, with a method that 'lockstep machine check' lists, "
            "such as %s",
            SLICE_SHOWN(name), method_short_name(service->methods));

    *text += name.size + strspn(*text + name.size, LINE_BLANKS);
    return found;
}

/* Encode JSON as the protobuf message type with this name, and append the bytes. Returns false after writing `why`. */
static bool call_encode_json(const struct machine_under_test *machine, struct lockstep_bytes type, struct slice json,
                             struct buffer *to, char why[WHY_BYTES])
{
    char cause[TRANSCODE_WHY_BYTES];
    struct slice message;
    if (machine->transcoder == NULL) return reason_format(why, "JSON cannot be used: %s", machine->transcoder_failure);

    if (json_process_module.to_protobuf(machine->transcoder, (struct slice){type.at, type.count}, json, &message,
                                        cause) != 0)
        return reason_format(why, "the JSON is not a %.*s: %s", TYPE_WHOLE(type), cause);

    kit_append(to, message);
    return true;
}

bool call_request_from_json(const struct machine_under_test *machine, const struct service_method *method,
                            const char *json, struct buffer *to, char why[WHY_BYTES])
{
    return call_encode_json(machine, method->request_type, slice_of(json), to, why);
}

struct slice call_request_to_json(const struct machine_under_test *machine, const struct service_method *method,
                                  struct slice request)
{
    char cause[TRANSCODE_WHY_BYTES];
    struct slice json;
    if (machine->transcoder == NULL) return request;

    const struct slice type = {method->request_type.at, method->request_type.count};
    int rc = json_process_module.to_json(machine->transcoder, type, request, CALL_JSON_BYTES_MAX, &json, cause);
    return rc == 0 ? slice_of_bytes(json.data, json.size) : request;
}

void call_payload_write(const struct service_method *method, struct slice request, struct buffer *to)
{
    kit_append(to, NO_BYTES); /* opens the buffer */

    if (method->kind != LOCKSTEP_METHOD_COMMAND) {
        const struct step step = {
            .path = lockstep_text(method->path), .request = {request.data, request.size}, .has_request = true};
        if (!step_write(&step, to)) kit_out_of_memory();
        return;
    }

    /* A command is the path, a NUL, and the request. */
    kit_append(to, (struct slice){method->path, method->path_bytes + 1});
    kit_append(to, request);
}

/* --- results --- */

const struct service_method *interaction_method(const struct machine_under_test *machine,
                                                const struct interaction *interaction)
{
    if (interaction->request != KIND_CALL) return NULL;
    struct call_view view = call_view_of(buffer_bytes(&interaction->payload), buffer_count(&interaction->payload));
    return service_table_find(machine->service, (struct lockstep_bytes){view.path, view.path_bytes}, false);
}

struct slice interaction_request(const struct service_method *method, const struct interaction *interaction)
{
    const uint8_t *bytes = buffer_bytes(&interaction->payload);
    const size_t count = buffer_count(&interaction->payload);
    const struct call_view view = call_view_of(bytes, count);
    struct step step = {.request = {view.request, view.request_bytes}};
    if (method->kind != LOCKSTEP_METHOD_COMMAND) (void)step_read(bytes, count, &step);
    return (struct slice){step.request.at, step.request.count};
}

bool interaction_is_well_formed(const struct service_method *method, const struct interaction *interaction)
{
    return validator_accepts(method->request_validator, interaction_request(method, interaction),
                             &(struct validator_mistake){0});
}

/* Append a response as a line of JSON, or as hexadecimal digits if the conversion fails. Returns false after writing
 * `why` if the response is not a valid message. */
static bool call_response_write(const struct machine_under_test *machine, const struct service_method *method,
                                struct slice response, struct buffer *to, char why[WHY_BYTES])
{
    char cause[TRANSCODE_WHY_BYTES];
    struct slice json;
    int rc = LOCKSTEP_EUNAVAILABLE;
    if (machine->transcoder != NULL)
        rc = json_process_module.to_json(machine->transcoder,
                                         (struct slice){method->response_type.at, method->response_type.count},
                                         response, CALL_JSON_BYTES_MAX, &json, cause);

    if (rc == 0) {
        kit_print(to, "%.*s\n", (int)json.size, json.data);
        return true;
    }

    kit_print(to, "\"%%");
    for (size_t i = 0; i < response.size && i < CALL_HEX_BYTES_MAX; i++)
        kit_print(to, " %02x", (uint8_t)response.data[i]);
    kit_print(to, "%s\"\n", response.size > CALL_HEX_BYTES_MAX ? " ..." : "");

    /* Only a malformed response is the state machine's mistake. A missing transcoder is not. */
    return rc != LOCKSTEP_EINVAL ||
           reason_format(why, "the response of %s is wrong: %s", method_short_name(method), cause);
}

bool call_response_respell(const struct machine_under_test *machine, const struct service_method *method,
                           struct slice json, struct buffer *to, char why[WHY_BYTES])
{
    struct buffer response = {0};
    const bool is_valid = call_encode_json(machine, method->response_type, json, &response, why) &&
                          call_response_write(machine, method, slice_of_buffer(&response), to, why);
    buffer_close(&response);
    return is_valid;
}

struct rejection_body call_rejection_body(struct kit_message result)
{
    return rejection_body_of((struct lockstep_bytes){result.head.data, result.head.size});
}

struct slice call_detail_type(struct rejection_detail detail)
{
    const char *url = detail.type_url.at;
    const char *slash = memrchr(url, '/', detail.type_url.count);
    return slice_between(slash != nullptr ? slash + 1 : url, url + detail.type_url.count);
}

bool call_responses_write(const struct machine_under_test *machine, const struct service_method *method,
                          struct kit_message result, struct buffer *to, char why[WHY_BYTES])
{
    const bool is_command = method->kind == LOCKSTEP_METHOD_COMMAND;
    if (is_command && result.number == 0) return call_response_write(machine, method, result.head, to, why);

    const struct slice type = {method->response_type.at, method->response_type.count};
    struct slice ahead = result.body;
    for (struct kit_message part; !is_command && machine->transcoder != NULL && kit_message_take(&ahead, &part);)
        if (part.number == CHILD_STEP_RESPONSE) json_process_prefetch(machine->transcoder, type, part.body);

    bool is_valid = true;
    for (struct kit_message part; !is_command && kit_message_take(&result.body, &part);)
        if (part.number == CHILD_STEP_RESPONSE) is_valid &= call_response_write(machine, method, part.body, to, why);

    if (result.number == CHILD_UNANSWERED)
        return reason_format(why, "%s fails: %.*s", method_short_name(method), SLICE_WHOLE(result.head));
    if (result.number > LOCKSTEP_GRPC_UNAUTHENTICATED && result.number <= MANAGED_CODE_MAX)
        return reason_format(why, "%s rejects with the code %d, which is not a gRPC status", method_short_name(method),
                             result.number);
    if (result.number > 0 && call_rejection_body(result).lacks_details)
        return reason_format(why, "%s rejects with details that are malformed, or exceed %d bytes",
                             method_short_name(method), LOCKSTEP_DETAILS_BYTES_MAX);
    return is_valid;
}

static void call_rejection_write(struct kit_message result, struct buffer *to)
{
    const struct rejection rejection = rejection_of(result.number);
    const struct rejection_body body = call_rejection_body(result);
    const struct slice text = {body.text.at, body.text.count};

    if (rejection.has_code)
        kit_print(to, "refused (%s, code %d): %.*s\n", grpc_status_name(rejection.status), rejection.code,
                  SLICE_WHOLE(text));
    else if (result.number <= LOCKSTEP_GRPC_UNAUTHENTICATED)
        kit_print(to, "refused (%s): %.*s\n", grpc_status_name(result.number), SLICE_WHOLE(text));
    else
        kit_print(to, "refused (code %d): %.*s\n", result.number, SLICE_WHOLE(text));

    struct lockstep_wire details = lockstep_wire_of(body.details.at, body.details.count);
    for (struct rejection_detail detail; rejection_next_detail(&details, &detail);) {
        kit_print(to, "detail %.*s %%", SLICE_WHOLE(call_detail_type(detail)));
        for (size_t i = 0; i < detail.message.count; i++)
            kit_print(to, " %02x", ((const uint8_t *)detail.message.at)[i]);
        kit_print(to, "\n");
    }
}

void call_result_write(const struct machine_under_test *machine, const struct service_method *method,
                       struct kit_message result, struct buffer *to)
{
    char why[WHY_BYTES];
    (void)call_responses_write(machine, method, result, to, why);
    if (result.number > 0) call_rejection_write(result, to);

    for (struct kit_message part; method->kind != LOCKSTEP_METHOD_COMMAND && kit_message_take(&result.body, &part);) {
        if (part.number == CHILD_STEP_CONTINUES) kit_print(to, "the stream would go on at once\n");
        if (part.number != CHILD_STEP_WAITS) continue;
        kit_print(to, "the stream would wait for an event with the prefix \"");
        kit_append(to, part.head);
        kit_print(to, "\"\n");
    }
}
