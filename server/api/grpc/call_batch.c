/* SPDX-License-Identifier: Apache-2.0 */
/* call_batch.c - the RPC Batch, which carries many unary calls. Thread: loop. Owns: the results that are not sent yet.
 *
 * Each item of the request becomes an ordinary call, with its own deadline, permission check, quota and turn. This file
 * is only the carrier of those calls. The results of one loop iteration share a response, so a slow call delays no
 * other. Responses wait in the client's memory, like those of calls that are alone. A response that does not fit there
 * fails only its own call.
 *
 * A call can end inside the node's callback, or while the timing wheel is being walked. It therefore only queues its
 * batch, and call_batches_serve() sends the results and ends the batch. */
#include <sys/param.h>

#include "base/text.h"
#include "base/units.h"
#include "server/api/grpc/handlers.h"

enum {
    CALL_BATCH_CALLS_MAX = 256,
    /* A single result may be larger. Shared responses are small blocks, for which the pool has a reserve. */
    CALL_BATCH_RESPONSE_BYTES_MAX = 30 << 10,
    CALL_BATCH_SHORT_BYTES_MAX = 256, /* leaving out such a response would save no memory */
};

struct call_batch {
    struct grpc_request headers; /* the metadata apply to each call */
    struct batched_call *items;  /* NULL until the request has arrived */
    uint32_t item_count;
    uint32_t results_left;
    struct grpc_outbox response; /* of the call that is just ending */
    uint8_t *results;            /* the next BatchResponse so far */
    size_t results_bytes, results_capacity;
    bool has_lost_result; /* memory has run out, so the batch must end */
};

/* --- results --- */

static void call_batch_send_results(struct call *carrier)
{
    struct call_batch *batch = carrier->call_batch;
    if (batch->results_bytes == 0) return;

    struct grpc_outbox outbox = {};
    uint8_t *to;
    if (grpc_outbox_claim(&outbox, &carrier->connection->budget, batch->results_bytes, &to) == 0) {
        memcpy(to, batch->results, batch->results_bytes);
        grpc_outbox_commit(&outbox, batch->results_bytes);
        call_send(carrier, &outbox);
    } else {
        batch->has_lost_result = true;
    }
    batch->results_bytes = 0;
}

/* Send a large result in a response of its own, so that a lack of memory for it affects no other result. Returns false
 * if out of memory. */
static bool call_batch_send_alone(struct call *carrier, const struct pb_batch_response *item, size_t item_bytes)
{
    struct grpc_outbox outbox = {};
    uint8_t *to;
    if (grpc_outbox_claim(&outbox, &carrier->connection->budget, item_bytes, &to) != 0) return false;

    (void)pb_write(to, item);
    grpc_outbox_commit(&outbox, item_bytes);
    call_send(carrier, &outbox);
    return true;
}

/* Append a result to the next response. Returns false if out of memory. */
static bool call_batch_add_result(struct call *carrier, const struct pb_batch_result *result)
{
    struct call_batch *batch = carrier->call_batch;
    const struct pb_batch_response item = {PB_ITEMS(result, 1)};
    const size_t item_bytes = pb_bytes(&item);
    if (batch->results_bytes + item_bytes > CALL_BATCH_RESPONSE_BYTES_MAX) call_batch_send_results(carrier);
    if (item_bytes > CALL_BATCH_RESPONSE_BYTES_MAX) return call_batch_send_alone(carrier, &item, item_bytes);

    const size_t needed = batch->results_bytes + item_bytes;
    if (needed > batch->results_capacity) {
        const size_t capacity = needed + batch->results_bytes;
        uint8_t *results = pool_resize(&carrier->connection->budget, batch->results, capacity);
        if (results == NULL) return false;
        batch->results = results;
        batch->results_capacity = capacity;
    }

    (void)pb_write(batch->results + batch->results_bytes, &item);
    batch->results_bytes = needed;
    return true;
}

/* The same, with the response that the ending call has sent. */
static bool call_batch_add_response(struct call *carrier, struct pb_batch_result result)
{
    struct grpc_outbox *response = &carrier->call_batch->response;
    const size_t bytes = response->bytes;
    lk_assert(bytes >= GRPC_PREFIX_BYTES);

    /* Leave the last part of the client's memory to the statuses of the other calls. */
    if (bytes > CALL_BATCH_SHORT_BYTES_MAX && !connection_has_memory(carrier->connection, bytes)) return false;

    /* Only a response that was made in several chunks needs a copy. */
    struct slice message = grpc_outbox_peek(response);
    uint8_t *copy = NULL;
    if (message.size < bytes) {
        copy = pool_take(&carrier->connection->budget, bytes);
        if (copy == NULL) return false;
        message = slice_of_bytes(copy, grpc_outbox_read(response, copy, bytes));
    }

    result.response = slice_of_bytes(message.data + GRPC_PREFIX_BYTES, bytes - GRPC_PREFIX_BYTES);
    const bool is_added = call_batch_add_result(carrier, &result);
    pool_give(&carrier->connection->budget, copy);
    return is_added;
}

/* --- the carrier of the calls --- */

static void batched_call_send(const struct call *call, struct grpc_outbox *responses)
{
    grpc_outbox_move(&call->batched->carrier->call_batch->response, responses);
}

static bool batched_call_is_full(const struct call *call)
{
    return grpc_conn_queued_bytes(call->connection->grpc) >= API_CONN_SEND_BYTES_MAX;
}

static void batched_call_finish(const struct call *call, enum grpc_status status, const char *message,
                                const struct grpc_pair *pairs, size_t pair_count)
{
    struct call *carrier = call->batched->carrier;
    struct call_batch *batch = carrier->call_batch;
    struct pb_trailer trailers[GRPC_TRAILERS_MAX + 2]; /* and the cluster id, and the time to retry */
    size_t count = 0;

    for (; count < pair_count; count++) trailers[count] = (struct pb_trailer){pairs[count].name, pairs[count].value};
    if (call->names_cluster) {
        const struct grpc_pair *label = api_cluster_label(call_api(call));
        if (label->value.size > 0) trailers[count++] = (struct pb_trailer){label->name, label->value};
    }

    const struct pb_batch_result result = {.number = (uint32_t)(call->batched - batch->items),
                                           .status = (int32_t)status,
                                           .message = slice_of(message),
                                           .trailers = PB_ITEMS(trailers, count)};
    const bool has_response = status == GRPC_OK && batch->response.bytes > 0;
    bool is_added = has_response ? call_batch_add_response(carrier, result) : call_batch_add_result(carrier, &result);
    grpc_outbox_close(&batch->response);

    /* Only this call goes without its response. With an idempotency key, a retry gets it. */
    if (has_response && !is_added) {
        if (call->key.seq != 0)
            trailers[count++] = (struct pb_trailer){call_retry_unread.name, call_retry_unread.value};
        const struct pb_batch_result bare = {
            .number = result.number,
            .status = GRPC_RESOURCE_EXHAUSTED,
            .message = slice_of("the call has run, but too many responses wait for this client; read them"),
            .trailers = PB_ITEMS(trailers, count)};
        is_added = call_batch_add_result(carrier, &bare);
    }

    batch->has_lost_result |= !is_added;
    batch->results_left--;
    call->batched->call = NULL;
    if (carrier->queue == NULL) call_enqueue(carrier, &call_api(carrier)->call_batches);
}

const struct call_carrier call_batch_carrier = {
    .send = batched_call_send, .is_full = batched_call_is_full, .finish = batched_call_finish};

/* --- the batch --- */

void call_batch_open(struct call *call, const struct grpc_request *request)
{
    call->call_batch->headers = *request;
}

/* The headers with which this item would have arrived alone. No call outlasts its batch. */
static struct grpc_request call_batch_headers_of(const struct call *carrier, const struct pb_batch_call *item)
{
    struct grpc_request headers = carrier->call_batch->headers;
    headers.path = item->method;
    headers.idempotency_key = item->idempotency_key.size > 0 ? item->idempotency_key : (struct slice){0};
    headers.timeout_ns = (uint64_t)item->timeout_ms * NS_PER_MS;

    if (carrier->deadline_ns != UINT64_MAX) {
        const uint64_t left_ns = call_left_ns(carrier, 0);
        headers.timeout_ns = item->timeout_ms != 0 ? MIN(headers.timeout_ns, left_ns) : left_ns;
    }
    return headers;
}

static void call_batch_message(struct call *carrier, const uint8_t *bytes, size_t n)
{
    struct call_batch *batch = carrier->call_batch;
    struct pb_batch_request request;
    if (batch->items != NULL) {
        call_finish(carrier, GRPC_INVALID_ARGUMENT, "this method takes one message; a first one may have been applied");
        return;
    }
    if (!pb_read(slice_of_bytes(bytes, n), &request) || request.calls.count == 0 ||
        request.calls.count > CALL_BATCH_CALLS_MAX) {
        call_finish_with(carrier, GRPC_INVALID_ARGUMENT, "the request must be a BatchRequest with 1 to 256 calls",
                         &call_not_appended, 1);
        return;
    }

    batch->items = pool_take(&carrier->connection->budget, request.calls.count * sizeof *batch->items);
    if (batch->items == NULL) {
        call_fail_quota(carrier, QUOTA_MEMORY);
        return;
    }

    /* Each call can be rejected or expire, so each counts. The batch has been counted, and stands for the first. */
    call_api(carrier)->counters.calls += request.calls.count - 1;

    for (struct pb_batch_call item; pb_next(&request.calls, &item);) {
        struct batched_call *batched = &batch->items[batch->item_count++];
        *batched = (struct batched_call){.carrier = carrier};
        batch->results_left++;

        const struct grpc_request headers = call_batch_headers_of(carrier, &item);
        call_open_batched(batched, &headers);
        if (batched->call != NULL)
            call_take_request(batched->call, (const uint8_t *)item.request.data, item.request.size);
    }
}

void call_batches_serve(struct api *api)
{
    while (!TAILQ_EMPTY(&api->call_batches)) {
        struct call *carrier = TAILQ_FIRST(&api->call_batches);
        call_enqueue(carrier, NULL);
        call_batch_send_results(carrier);

        if (carrier->call_batch->has_lost_result)
            call_finish(carrier, GRPC_RESOURCE_EXHAUSTED, "too many answers wait on this connection; read them");
        else if (carrier->call_batch->results_left == 0)
            call_finish(carrier, GRPC_OK, "");
    }
}

static void call_batch_visit(const struct call *carrier, void (*visit)(struct call *call, void *unused))
{
    const struct call_batch *batch = carrier->call_batch;
    for (uint32_t i = 0; i < batch->item_count; i++)
        if (batch->items[i].call != NULL) visit(batch->items[i].call, NULL);
}

/* The calls expire by themselves, and the batch ends with the last of them. */
static bool call_batch_expire(struct call *carrier)
{
    call_set_timer(carrier, UINT64_MAX);
    return carrier->asked;
}

static void call_batch_review(struct call *carrier)
{
    call_batch_visit(carrier, admission_call_review);
}

static void call_batch_stop(struct call *carrier)
{
    call_batch_visit(carrier, call_stop);
}

static void call_batch_end(struct call *carrier)
{
    const struct call_batch *batch = carrier->call_batch;
    for (uint32_t i = 0; i < batch->item_count; i++)
        if (batch->items[i].call != NULL) call_cancel(batch->items[i].call);

    pool_give(&carrier->connection->budget, batch->results);
    pool_give(&carrier->connection->budget, batch->items);
}

const struct method method_batch = {.message = call_batch_message,
                                    .expire = call_batch_expire,
                                    .review = call_batch_review,
                                    .stop = call_batch_stop,
                                    .end = call_batch_end,
                                    .state_bytes = sizeof(struct call_batch)};
