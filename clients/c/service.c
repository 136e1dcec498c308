/* SPDX-License-Identifier: Apache-2.0 */
/* service.c - calls to the methods of a state machine's own gRPC service. Thread: the owner's.
 *
 * Such a call is a proposal with an idempotency key and its own path, so answer.c retries it by the same rules (C1
 * and C2). Only the end of an attempt is read differently: a handler may return any status, so the trailers must say
 * whether an error is the node's. The client does not know which methods are queries, and treats all as commands. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "base/clock.h"
#include "base/text.h"
#include "base/units.h"
#include "clients/c/internal.h"
#include "lockstep/service.h"

enum { SERVICE_KEY_RANDOM_BYTES = 16 };

/* --- dated keys --- */

/* Give the operation a new key. Its date lets the cluster reject a copy that is too old to be recognized. Returns false
 * if the kernel has no random bytes. */
static bool service_generate_key(struct operation *operation)
{
    uint8_t random[SERVICE_KEY_RANDOM_BYTES];
    if (getrandom(random, sizeof random, 0) != sizeof random) return false;

    const uint64_t now_ns = clock_read_ns(CLOCK_REALTIME);
    const int64_t date_ms = (int64_t)(now_ns / NS_PER_MS) + operation->client->clock_offset_ms;
    const int prefix_bytes = snprintf(operation->key, sizeof operation->key, "lockstep-%013" PRId64 "-", date_ms);
    const char *end = text_write_hex(operation->key + prefix_bytes, random, sizeof random);

    operation->key_bytes = (uint32_t)(end - operation->key);
    operation->service.key_generated_ns = now_ns;
    return true;
}

/* Whether a generated key was too old from the start, because this host's clock is slow. If the cluster still has all
 * keys that it has applied since this one was generated, no copy was applied (C2). */
static bool service_may_replace_key(const struct operation *operation, uint64_t window_ms)
{
    const uint64_t generated_ns = operation->service.key_generated_ns;
    const uint64_t now_ns = clock_read_ns(CLOCK_REALTIME);
    if (generated_ns == 0 || operation->may_be_applied || now_ns < generated_ns) return false;
    return (now_ns - generated_ns) / NS_PER_MS < window_ms / 2;
}

/* --- the end of an attempt --- */

static uint64_t service_trailer_number(const struct grpc_client_result *end, const char *name)
{
    return attempt_trailer_number(attempt_trailer(end, name), INT64_MAX / 100);
}

/* End the call with the handler's response or rejection. */
static void service_end_with_answer(struct operation *operation, const struct grpc_client_result *end)
{
    char cluster_id[sizeof operation->client->cluster_id], reason[GRPC_STATUS_MESSAGE_BYTES_MAX + 1];
    text_format(cluster_id, sizeof cluster_id, "%.*s", SLICE_WHOLE(attempt_trailer(end, "lockstep-cluster-id")));

    struct lockstep_result result = {.fate = LOCKSTEP_APPLIED,
                                     .position = service_trailer_number(end, "lockstep-position"),
                                     .cluster_id = strtoull(cluster_id, NULL, 16),
                                     .endpoint = operation->at->address,
                                     .text = "",
                                     .repeated = attempt_trailer(end, "lockstep-repeated").size > 0};

    const struct slice durability = attempt_trailer(end, "lockstep-durability");
    if (slice_is(durability, "fsync")) result.durability = LOCKSTEP_DURABILITY_FSYNC;
    if (slice_is(durability, "os")) result.durability = LOCKSTEP_DURABILITY_OS;

    if (end->status != GRPC_OK) {
        /* The code of a rejection must not be 0, although a handler may choose that as its own code. */
        const uint16_t own_code = (uint16_t)service_trailer_number(end, "lockstep-code");
        text_format(reason, sizeof reason, "%.*s", SLICE_WHOLE(end->message));
        operation->service.status = end->status;
        result.code = own_code != 0 ? own_code : end->status;
        result.text = reason;
    } else if (operation->answered) {
        result.reply = operation->answer;
        result.reply_bytes = operation->answer_bytes;
    }

    if (!operation->at->draining) operation->at->cause[0] = 0;
    operation_end(operation, &result, NULL);
}

/* Translate an error of the node or of the connection into the terms of answer.c. */
static void service_read_failure(struct operation *operation, const struct grpc_client_result *end, struct attempt *ret)
{
    attempt_read(end, ret);

    if (ret->error == 0) {
        ret->error = LOCKSTEP_EPROTO;
        text_format(ret->text, sizeof ret->text, "the call has ended without exactly one response; is it unary?");
    }

    /* A proxy or the node has a shorter limit than the operation's deadline. */
    if (ret->error == LOCKSTEP_ETIMEDOUT) ret->error = LOCKSTEP_EUNAVAILABLE;

    /* Only a query fails in this way. */
    if (ret->error == LOCKSTEP_EMACHINE) ret->not_appended = true;

    /* A new attempt would repeat the responses. */
    if (operation->service.has_responded) ret->not_appended = false;

    const uint64_t window_ms = service_trailer_number(end, "lockstep-key-window-ms");
    if (service_may_replace_key(operation, window_ms) && service_generate_key(operation)) {
        ret->error = LOCKSTEP_EUNAVAILABLE;
        ret->not_appended = true;
    }
}

static void service_attempt_ended(void *owner, struct endpoint *from, const struct grpc_client_result *end)
{
    struct operation *operation = owner;
    operation->call = NULL; /* the codec frees the call when this function returns */

    /* A node sends its time if the date of a key is wrong. */
    const uint64_t time_ms = service_trailer_number(end, "lockstep-time");
    if (time_ms != 0)
        from->client->clock_offset_ms = (int64_t)time_ms - (int64_t)(clock_read_ns(CLOCK_REALTIME) / NS_PER_MS);

    const bool is_complete = operation->service.respond != NULL || (operation->answered && !operation->broken);
    const bool is_refused = slice_is(attempt_trailer(end, "lockstep-outcome"), "refused");
    if (end->status == GRPC_OK ? is_complete : is_refused) {
        service_end_with_answer(operation, end);
        return;
    }

    struct attempt failed;
    service_read_failure(operation, end, &failed);
    attempt_failed(operation, &failed, end->from_server);
}

static void service_pass_response(void *owner, struct endpoint *from, const uint8_t *bytes, size_t n)
{
    struct operation *operation = owner;
    (void)from;
    operation->service.has_responded = true;
    operation->service.respond(operation->service.context, slice_of_bytes(bytes, n));
}

/* The operation's own callback, which adds the details. The operation is released only after it returns. */
static void service_report(void *context, const struct lockstep_result *result)
{
    const struct operation *operation = context;
    struct lockstep_unary_details details = {.status = operation->service.status};

    memcpy(details.idempotency_key, operation->key, operation->key_bytes);
    operation->service.callback(operation->service.context, result, &details);
}

/* --- starting a call --- */

/* Whether the text has the form SERVICE/METHOD. lockstep's own services have other rules for their errors. */
static bool service_method_is_valid(const char *method)
{
    static const char letters[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_.";
    const size_t service_bytes = strspn(method, letters);
    if (service_bytes == 0 || method[service_bytes] != '/') return false;

    const char *name = method + service_bytes + 1;
    return name[0] != 0 && name[strspn(name, letters)] == 0 && strlen(method) < LOCKSTEP_METHOD_PATH_BYTES_MAX &&
           strncmp(method, "lockstep.v1.", strlen("lockstep.v1.")) != 0;
}

/* Return the client's copy of the method's path, or NULL if out of memory. */
static const char *service_keep_path(struct lockstep_client *client, const char *method)
{
    for (const struct service_path *path = client->service_paths; path != NULL; path = path->next)
        if (strcmp(path->text + 1, method) == 0) return path->text;

    const size_t text_bytes = strlen(method) + sizeof "/";
    struct service_path *path = malloc(sizeof *path + text_bytes);
    if (path == NULL) return NULL;

    snprintf(path->text, text_bytes, "/%s", method);
    path->next = client->service_paths;
    client->service_paths = path;
    return path->text;
}

static int service_start_call(struct lockstep_client *client, const struct lockstep_unary_request *request,
                              lockstep_unary_callback *callback, void *context, struct operation **ret)
{
    if (request->method == NULL) return LOCKSTEP_EINVAL;
    const char *method = request->method[0] == '/' ? request->method + 1 : request->method;
    if (!service_method_is_valid(method)) return LOCKSTEP_EINVAL;

    const char *path = service_keep_path(client, method);
    if (path == NULL) return LOCKSTEP_ENOMEM;

    struct operation *operation;
    const int rc =
        operation_start(client, RPC_PROPOSE, request->request_bytes, request->deadline_ms, false, &operation);
    if (rc != 0) return rc;

    if (request->request_bytes > 0) memcpy(operation->request, request->request, request->request_bytes);
    operation->path = path;
    operation->is_for_leader = false; /* any node serves the call */
    operation->owner.end = service_attempt_ended;
    operation->callback.result = service_report;
    operation->context = operation;
    operation->service.callback = callback;
    operation->service.context = context;

    *ret = operation;
    return 0;
}

int lockstep_client_call(struct lockstep_client *client, const struct lockstep_unary_request *request,
                         lockstep_unary_callback *callback, void *context)
{
    const char *key = request->idempotency_key;
    if (key != NULL && !client_key_is_valid(key)) return LOCKSTEP_EINVAL;

    struct operation *operation;
    const int rc = service_start_call(client, request, callback, context, &operation);
    if (rc != 0) return rc;

    operation->service.is_unary = true;
    if (key != NULL) {
        operation->key_is_given = true;
        operation->key_bytes = (uint32_t)strlen(key);
        memcpy(operation->key, key, operation->key_bytes);
    } else if (!service_generate_key(operation)) {
        operation_drop(operation);
        return LOCKSTEP_EIO;
    }
    return 0;
}

int client_call_streaming(struct lockstep_client *client, const struct lockstep_unary_request *request,
                          client_response_handler *respond, lockstep_unary_callback *callback, void *context)
{
    struct operation *operation;
    const int rc = service_start_call(client, request, callback, context, &operation);
    if (rc != 0) return rc;

    operation->owner.answer = service_pass_response;
    operation->service.respond = respond;
    operation->deadline_ns_max = INT64_MAX;
    return 0;
}
