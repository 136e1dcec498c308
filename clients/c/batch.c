/* SPDX-License-Identifier: Apache-2.0 */
/* batch.c - sends the waiting calls of a service in one call of the RPC Batch, because HTTP/2 costs a node far more than
 * a small request does.
 *
 * A batch only carries first attempts. The node serves each as if it had come alone, and this file hands each result to
 * the operation's struct call_owner as the codec would. So deadlines, keys and outcomes need no rules of their own here.
 *
 * A batch exists until its gRPC call ends, which is usually just after its last result. It is cancelled only if its last
 * operation leaves without a result, because a node closes a connection with too many resets.
 *
 * Thread: the owner's. Owns: the batches, operation->batch, and each endpoint's batches_from_ns. */
#include "base/assert.h"
#include "base/units.h"
#include "clients/c/internal.h"

constexpr uint32_t CLIENT_BATCH_CALLS_MAX = 256; /* the most that a node accepts */

/* A batch fits into one HTTP/2 frame. The frames of larger ones would alternate, so that the node could begin none of
 * them before it had nearly all. */
constexpr size_t CLIENT_BATCH_REQUEST_BYTES_MAX = (16 << 10) - GRPC_PREFIX_BYTES;
constexpr size_t CLIENT_BATCH_CALL_OVERHEAD_BYTES = 18; /* the tags, the lengths and the timeout of a BatchCall */

/* Beyond this, the calls are better off with a flow-control window each. */
constexpr size_t CLIENT_BATCH_RESPONSE_BYTES_MAX = 1 << 20;

/* How long a connection carries no batch: after large responses, and after a batch has failed. */
constexpr uint32_t CLIENT_BATCH_LARGE_PAUSE_MS = 1000;
constexpr uint32_t CLIENT_BATCH_FAILED_PAUSE_MS = 30000;

static const struct grpc_pair client_batch_not_appended = {{"lockstep-outcome", 16}, {"not-appended", 12}};

struct client_batch {
    struct call_owner owner;
    struct endpoint *at;
    struct grpc_client_call *call;
    size_t response_bytes;
    uint32_t count;
    uint32_t waiting_count;         /* of the operations that are not NULL */
    struct operation *operations[]; /* by their number in the request; NULL = it has its result, or has left */
};

/* --- the end of an attempt --- */

static void client_batch_pause(const struct client_batch *batch, uint32_t pause_ms)
{
    const uint64_t from_ns = client_now_ns() + pause_ms * NS_PER_MS;
    batch->at->batches_from_ns = MAX(batch->at->batches_from_ns, from_ns);
}

static void client_batch_remove(struct client_batch *batch, struct operation *operation)
{
    lk_assert(operation->batch == batch);
    batch->operations[operation->batch_number] = nullptr;
    batch->waiting_count--;
    operation->batch = nullptr;
}

/* End the attempt of an operation that the batch could not carry, so that it is sent again, alone. */
static void client_batch_dismiss(struct client_batch *batch, struct operation *operation, bool may_be_applied)
{
    const struct grpc_client_result end = {.status = GRPC_UNAVAILABLE,
                                           .message = slice_of("the call's batch has failed"),
                                           .pairs = &client_batch_not_appended,
                                           .pair_count = may_be_applied ? 0 : 1};

    client_batch_remove(batch, operation);
    operation->is_unbatched = true;
    operation->owner.end(operation, batch->at, &end);
}

/* Free a batch whose call has ended or was cancelled. A node, a proxy or a quota may reject only batches, so the status
 * of the batch is not passed on to the remaining operations. */
static void client_batch_close(struct client_batch *batch, bool may_be_applied)
{
    if (batch->waiting_count > 0) client_batch_pause(batch, CLIENT_BATCH_FAILED_PAUSE_MS);

    for (uint32_t i = 0; i < batch->count; i++)
        if (batch->operations[i] != nullptr) client_batch_dismiss(batch, batch->operations[i], may_be_applied);
    pool_give(&batch->at->client->requests, batch);
}

static void client_batch_cancel(struct client_batch *batch)
{
    grpc_client_cancel(batch->call);
    client_batch_close(batch, true);
}

void client_batch_leave(struct operation *operation)
{
    struct client_batch *batch = operation->batch;

    client_batch_remove(batch, operation);
    if (batch->waiting_count == 0) client_batch_cancel(batch);
}

/* --- results --- */

/* Whether the node had no memory for the response. It must buffer a batched response, whereas it can send a large one
 * in parts to a call that is alone. */
static bool client_batch_result_is_too_large(const struct grpc_client_result *end)
{
    return end->status == GRPC_RESOURCE_EXHAUSTED && attempt_trailer(end, "lockstep-outcome").size == 0 &&
           attempt_trailer(end, "lockstep-retry-after-ms").size == 0;
}

/* Whether the node may have rejected the call only because it came in a batch, as it does with a streaming method. A
 * malformed request gets the same status, and is then rejected once more. */
static bool client_batch_result_is_unsupported(const struct grpc_client_result *end)
{
    return end->status == GRPC_INVALID_ARGUMENT && attempt_trailer(end, "lockstep-cause").size == 0 &&
           slice_equals(attempt_trailer(end, "lockstep-outcome"), client_batch_not_appended.value);
}

/* End the operation's attempt as the codec would end a call of its own. This may run the application's callback. */
static void client_batch_deliver(struct client_batch *batch, struct operation *operation, struct pb_batch_result result)
{
    struct grpc_pair pairs[GRPC_TRAILERS_MAX + 1]; /* and the cluster id */
    struct grpc_client_result end = {
        .status = result.status, .message = result.message, .from_server = true, .pairs = pairs};

    for (struct pb_trailer trailer; end.pair_count < GRPC_TRAILERS_MAX + 1 && pb_next(&result.trailers, &trailer);)
        pairs[end.pair_count++] = (struct grpc_pair){trailer.name, trailer.value};

    if (client_batch_result_is_too_large(&end)) {
        client_batch_pause(batch, CLIENT_BATCH_LARGE_PAUSE_MS);
        client_batch_dismiss(batch, operation, true);
        return;
    }

    if (client_batch_result_is_unsupported(&end)) {
        client_batch_dismiss(batch, operation, false);
        return;
    }

    client_batch_remove(batch, operation);
    if (end.status == GRPC_OK)
        operation->owner.answer(operation, batch->at, (const uint8_t *)result.response.data, result.response.size);
    operation->owner.end(operation, batch->at, &end);
}

static void client_batch_answered(void *owner, struct endpoint *, const uint8_t *bytes, size_t n)
{
    struct client_batch *batch = owner;
    struct pb_batch_response response;
    if (!pb_read(slice_of_bytes(bytes, n), &response)) {
        client_batch_cancel(batch);
        return;
    }

    batch->response_bytes += n;
    if (batch->response_bytes > CLIENT_BATCH_RESPONSE_BYTES_MAX) client_batch_pause(batch, CLIENT_BATCH_LARGE_PAUSE_MS);

    /* A callback cannot end another operation, so the batch outlives this loop. */
    for (struct pb_batch_result result; pb_next(&response.results, &result);) {
        struct operation *operation = result.number < batch->count ? batch->operations[result.number] : nullptr;
        if (operation != nullptr) client_batch_deliver(batch, operation, result);
    }
}

static void client_batch_ended(void *owner, struct endpoint *, const struct grpc_client_result *end)
{
    struct client_batch *batch = owner;

    /* A proxy without a route for Batch sends none of lockstep's trailers. */
    const bool is_rejected = end->status == GRPC_UNIMPLEMENTED ||
                             slice_equals(attempt_trailer(end, "lockstep-outcome"), client_batch_not_appended.value);
    client_batch_close(batch, !is_rejected || batch->response_bytes > 0);
}

/* --- sending --- */

static size_t client_batch_call_bytes_max(const struct operation *operation)
{
    return strlen(operation->path) + operation->request_bytes + operation->key_bytes + CLIENT_BATCH_CALL_OVERHEAD_BYTES;
}

uint32_t client_batch_count_waiting(const struct endpoint *endpoint, uint64_t now_ns)
{
    if (now_ns < endpoint->batches_from_ns) return 0;

    const uint32_t count_max = MIN(CLIENT_BATCH_CALLS_MAX, CLIENT_SERVICE_CALLS_MAX - endpoint->service_calls);
    const struct operation *operation = TAILQ_FIRST(&endpoint->client->waiting);
    uint32_t count = 0;
    size_t bytes = 0;

    for (; operation != nullptr && count < count_max; operation = TAILQ_NEXT(operation, link)) {
        if (!operation->service.is_unary || operation->attempts > 0) break;

        bytes += client_batch_call_bytes_max(operation);
        if (bytes > CLIENT_BATCH_REQUEST_BYTES_MAX) break;
        count++;
    }
    return count;
}

/* Append the operation to an encoded BatchRequest, and return the new end. */
static uint8_t *client_batch_write_call(uint8_t *to, const struct operation *operation, uint64_t now_ns)
{
    /* Round up, so that the node does not give up before the client. */
    const uint64_t timeout_ms = (operation->deadline_ns - now_ns + NS_PER_MS - 1) / NS_PER_MS;
    const struct pb_batch_call call = {.method = slice_of(operation->path),
                                       .request = slice_of_bytes(operation->request, operation->request_bytes),
                                       .timeout_ms = (uint32_t)MIN(timeout_ms, UINT32_MAX),
                                       .idempotency_key = slice_of_bytes(operation->key, operation->key_bytes)};

    return (uint8_t *)pb_write(to, &(struct pb_batch_request){PB_ITEMS(&call, 1)});
}

/* Start the batch's call, and claim the space for its request. */
static int client_batch_open_call(struct client_batch *batch, size_t request_bytes_max, uint8_t **ret_request)
{
    /* This library retries on its own. The batch needs no timeout, because it ends with the last of its calls. */
    const struct grpc_pair no_retry = {slice_of("lockstep-retry"), slice_of("no")};
    int rc = endpoint_start_call(batch->at, rpc_path(RPC_BATCH), 0, &no_retry, 1, batch, &batch->call);
    if (rc != 0) return rc;

    rc = grpc_client_claim(batch->call, request_bytes_max, ret_request);
    if (rc != 0) grpc_client_cancel(batch->call);
    return rc;
}

int client_batch_start(struct endpoint *endpoint, uint32_t count, uint64_t now_ns)
{
    struct lockstep_client *client = endpoint->client;
    struct client_batch *batch = pool_take(&client->requests, sizeof *batch + count * sizeof(struct operation *));
    if (batch == nullptr) return LOCKSTEP_ENOMEM;

    *batch = (struct client_batch){
        .owner = {client_batch_answered, client_batch_ended}, .at = endpoint, .count = count, .waiting_count = count};

    struct operation *operation = TAILQ_FIRST(&client->waiting);
    size_t request_bytes_max = 0;
    for (uint32_t i = 0; i < count; i++, operation = TAILQ_NEXT(operation, link)) {
        batch->operations[i] = operation;
        request_bytes_max += client_batch_call_bytes_max(operation);
    }

    uint8_t *request;
    const int rc = client_batch_open_call(batch, request_bytes_max, &request);
    if (rc != 0) {
        pool_give(&client->requests, batch);
        return rc;
    }

    uint8_t *end = request;
    for (uint32_t i = 0; i < count; i++) {
        batch->operations[i]->batch = batch;
        batch->operations[i]->batch_number = i;
        end = client_batch_write_call(end, batch->operations[i], now_ns);
    }

    grpc_client_commit(batch->call, (size_t)(end - request));
    grpc_client_half_close(batch->call);
    return 0;
}
