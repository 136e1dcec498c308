/* SPDX-License-Identifier: Apache-2.0 */
/* wait.c - the functions that end in _wait: start an operation, poll until it has ended, and keep the result.
 * Thread: the owner's. Owns: the copies in client->kept, until the next call on the client. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/text.h"
#include "clients/c/internal.h"

struct waiter {
    struct lockstep_client *client;
    struct lockstep_result *result;
    struct lockstep_status *status;
    struct lockstep_unary_details *details; /* may be NULL */
    const char *key;                        /* the application's idempotency key; may be NULL */
    bool ended;
};

static void wait_result_came(void *context, const struct lockstep_result *result)
{
    struct waiter *waiter = context;
    struct lockstep_client *client = waiter->client;
    *waiter->result = *result;
    waiter->ended = true;

    /* The result's pointers expire with this callback, so copy their data. */
    snprintf(client->kept.endpoint, sizeof client->kept.endpoint, "%s", result->endpoint);
    text_format(client->kept.text, sizeof client->kept.text, "%s", result->text);
    waiter->result->endpoint = client->kept.endpoint;
    waiter->result->text = client->kept.text;
    waiter->result->reply = client->kept.reply;
    waiter->result->reply_bytes = 0;
    if (result->reply_bytes == 0) return;

    if (result->reply_bytes > client->kept.reply_capacity) {
        uint8_t *reply = realloc(client->kept.reply, result->reply_bytes);
        if (reply == NULL) {
            /* The command was applied, so the fate stays APPLIED; only the reply is lost. */
            waiter->result->error = LOCKSTEP_ENOMEM;
            return;
        }
        client->kept.reply = reply;
        client->kept.reply_capacity = result->reply_bytes;
    }

    memcpy(client->kept.reply, result->reply, result->reply_bytes);
    waiter->result->reply = client->kept.reply;
    waiter->result->reply_bytes = result->reply_bytes;
}

static void wait_status_came(void *context, const struct lockstep_result *result, const struct lockstep_status *status)
{
    struct waiter *waiter = context;
    wait_result_came(waiter, result);
    if (status != NULL) *waiter->status = *status;
}

static void wait_details_came(void *context, const struct lockstep_result *result,
                              const struct lockstep_unary_details *details)
{
    struct waiter *waiter = context;
    wait_result_came(waiter, result);
    if (waiter->details != NULL) *waiter->details = *details;
}

/* Poll until the operation has ended. `started` is the return value of the call that started the operation. */
static int wait_for(struct waiter *waiter, int started)
{
    if (started != 0) {
        *waiter->result = (struct lockstep_result){
            .error = started, .fate = LOCKSTEP_NOT_APPENDED, .endpoint = "", .text = lockstep_error_text(started)};
        if (waiter->key != NULL)
            client_key_qualify_rejection(slice_of(waiter->key), waiter->result, waiter->client->kept.text);
        return waiter->result->error;
    }

    while (!waiter->ended) {
        int rc = lockstep_client_poll(waiter->client, -1);
        /* epoll_wait() on our own set fails only with EINTR, which lockstep_client_poll() handles */
        lk_assert(rc == 0);
    }
    return waiter->result->error;
}

int lockstep_propose_wait(struct lockstep_client *client, const struct lockstep_proposal *proposal,
                          struct lockstep_result *ret)
{
    struct waiter waiter = {.client = client, .result = ret, .key = proposal->idempotency_key};
    return wait_for(&waiter, lockstep_propose(client, proposal, wait_result_came, &waiter));
}

int lockstep_query_wait(struct lockstep_client *client, const struct lockstep_query *query, struct lockstep_result *ret)
{
    struct waiter waiter = {.client = client, .result = ret};
    return wait_for(&waiter, lockstep_query(client, query, wait_result_came, &waiter));
}

int lockstep_client_call_wait(struct lockstep_client *client, const struct lockstep_unary_request *request,
                              struct lockstep_result *ret, struct lockstep_unary_details *ret_details)
{
    struct waiter waiter = {.client = client, .result = ret, .details = ret_details, .key = request->idempotency_key};
    if (ret_details != NULL) *ret_details = (struct lockstep_unary_details){0};
    if (ret_details != NULL && waiter.key != NULL)
        text_format(ret_details->idempotency_key, sizeof ret_details->idempotency_key, "%s", waiter.key);

    return wait_for(&waiter, lockstep_client_call(client, request, wait_details_came, &waiter));
}

int client_call_path_wait(struct lockstep_client *client, const char *path, struct slice request,
                          struct lockstep_result *ret)
{
    struct waiter waiter = {.client = client, .result = ret};
    const uint8_t *bytes = (const uint8_t *)request.data;
    return wait_for(&waiter, client_call_path(client, path, bytes, request.size, wait_result_came, &waiter));
}

int lockstep_status_wait(struct lockstep_client *client, uint32_t deadline_ms, struct lockstep_result *ret,
                         struct lockstep_status *ret_status)
{
    struct waiter waiter = {.client = client, .result = ret, .status = ret_status};
    return wait_for(&waiter, lockstep_status(client, deadline_ms, wait_status_came, &waiter));
}

int lockstep_client_shards_wait(struct lockstep_client *client, struct lockstep_result *ret)
{
    struct lockstep_client *root = client_root(client);
    struct lockstep_query query = {.kind = KIND_GET_MAP, .consistency = LOCKSTEP_LOCAL};
    const bool had_map = root->routes != NULL && root->routes->map.last > 0;

    /* Read the node's own map first, which works even if its shard has no leader. */
    if (lockstep_query_wait(root, &query, ret) != 0 && !had_map) return ret->error;
    const bool has_map = shards_take_map(root, ret) || had_map;

    /* Then try for an up-to-date map. With a fallback at hand, do not wait long, and ignore a failure. */
    query.consistency = LOCKSTEP_FOLLOWER;
    query.deadline_ms = has_map ? 2 * CLIENT_QUIET_MS : 0;
    if (lockstep_query_wait(root, &query, ret) == 0) (void)shards_take_map(root, ret);
    if (has_map) *ret = (struct lockstep_result){.fate = LOCKSTEP_APPLIED, .endpoint = "", .text = ""};
    return ret->error;
}

int client_request_wait(struct lockstep_client *client, const struct method_request *request,
                        struct lockstep_result *ret)
{
    struct waiter waiter = {.client = client, .result = ret};
    return wait_for(&waiter, client_request(client, request, wait_result_came, &waiter));
}
