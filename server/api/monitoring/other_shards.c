/* SPDX-License-Identifier: Apache-2.0 */
/* other_shards.c - GET /shards.json: the cached overview of each shard, so that the dashboard can show the whole
 * application. Thread: loop. Owns: the cache. */
#include <stdlib.h>

#include "base/json.h"
#include "proto/json.h"
#include "proto/admin.pb-c.h"
#include "server/api/calls/forward.h"
#include "server/api/monitoring/monitoring.h"
#include "statemachine/runtime.h"

enum { ANSWER_FRESH_MS = 900, SHARD_ANSWER_BYTES_MAX = 256 << 10 };

/* There is one for each of the first APPLICATION_SHARDS_MAX shards. */
struct shard_answer {
    uint32_t number;
    bool is_asked;      /* a refresh is in flight */
    uint64_t asked_ns;  /* when the last refresh was started */
    struct buffer json; /* an overview, or a text that says why there is none; empty = nothing is known */
};

/* Store a shard's overview in the cache as JSON, or the error message if the request has failed. */
static void shard_answer_take(void *context, const struct lockstep_result *result)
{
    struct shard_answer *answer = context;
    struct json json = json_to_buffer(&answer->json);
    Lockstep__V1__OverviewResponse *whole =
        result->error == 0 ? lockstep__v1__overview_response__unpack(NULL, result->reply_bytes, result->reply) : NULL;

    answer->is_asked = false;
    buffer_close(&answer->json);
    buffer_open(&answer->json, SHARD_ANSWER_BYTES_MAX);
    if (whole == NULL) {
        json_text(&json, NULL, result->error != 0 ? result->text : "the reply is not a valid message");
        return;
    }

    /* Omit the nodes and events. Use a copy, because freeing the message needs the original counts. */
    Lockstep__V1__OverviewResponse brief = *whole;
    brief.n_nodes = brief.n_events = 0;
    json_message(&json, NULL, &brief.base);
    lockstep__v1__overview_response__free_unpacked(whole, NULL);
}

/* Request a shard's overview, at most once per ANSWER_FRESH_MS regardless of how many dashboards are open. */
static void shard_answer_refresh(struct shard_answer *answer, struct lockstep_client *shard, uint32_t number,
                                 uint64_t now_ns)
{
    if (answer->is_asked || now_ns < answer->asked_ns + (uint64_t)ANSWER_FRESH_MS * API_MS) return;

    /* After a change of the map, this slot may stand for a different shard. */
    if (answer->number != number) buffer_clear(&answer->json);
    answer->number = number;
    answer->asked_ns = now_ns;
    answer->is_asked = client_call(shard, RPC_OVERVIEW, (const uint8_t *)"", 0, shard_answer_take, answer) == 0;
}

int http_shards_json(struct connection *connection, const struct http1_request *request, struct buffer *body)
{
    struct api *api = connection->api;
    char why[API_ERROR_TEXT_BYTES_MAX] = "this cluster is not a shard";
    struct json json = json_to_buffer(body);
    (void)request;
    if (api->shard_answers == NULL) api->shard_answers = calloc(APPLICATION_SHARDS_MAX, sizeof *api->shard_answers);
    if (api->shard_answers == NULL) return 500;

    struct lockstep_client *root = node_shards(api->node) != 0 ? forwarder_of_node(api, why) : NULL;
    if (root == NULL) {
        buffer_print(body, "%s\n", why);
        return node_shards(api->node) != 0 ? 503 : 404;
    }

    /* Respond from the cache, and never wait. The refreshes started here serve the next poll. */
    const bool has_map = client_refresh_map(root) != NULL;
    json_array(&json, NULL);
    for (uint32_t nth = 0, number; nth < APPLICATION_SHARDS_MAX; nth++) {
        struct shard_answer *answer = &api->shard_answers[nth];
        if (has_map) {
            struct lockstep_client *shard = lockstep_client_shard(root, nth, &number);
            if (shard == NULL) break;
            shard_answer_refresh(answer, shard, number, api_now_ns(api));
        }
        if (buffer_count(&answer->json) == 0 || answer->json.incomplete) continue;

        const char *text = (const char *)buffer_bytes(&answer->json);
        json_object(&json, NULL);
        json_number(&json, "number", answer->number);
        json_verbatim(&json, text[0] == '{' ? "overview" : "error", text, buffer_count(&answer->json));
        json_end(&json);
    }
    json_end(&json);
    return 200;
}

void shard_answers_free(struct shard_answer *answers)
{
    for (size_t i = 0; answers != NULL && i < APPLICATION_SHARDS_MAX; i++) buffer_close(&answers[i].json);
    free(answers);
}
