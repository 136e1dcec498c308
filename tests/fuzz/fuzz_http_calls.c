/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_http_calls.c - sends the input to an API server with a service and entities. The fake node answers with the input's end, so that
 * the responses are hostile, too. Every call must end, and the server checks that a closed connection holds no memory. */
#include <sched.h>
#include <string.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <unistd.h>

#include "server/api/http/http.h"
#include "server/api/http/resource.h"
#include "statemachine/runner/queries/step.h"
#include "tests/unit/server/api/rig.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);
void __wrap__mark_point(const char *file, int line);
void json_process_prefetch(struct transcoder *transcoder, struct slice type, struct slice message);

static struct rig rig;

/* The rig's checks run outside of a test case here. */
void __wrap__mark_point(const char *file, int line)
{
    (void)file, (void)line;
}

/* The transcoder is linked in, and runs in this process. */
struct transcode_module json_process_module;

__attribute__((constructor)) static void transcoder_link(void)
{
    json_process_module = transcode_module_1;
}

void json_process_prefetch(struct transcoder *transcoder, struct slice type, struct slice message)
{
    (void)transcoder, (void)type, (void)message;
}

static void server_open(void)
{
    struct service_table *table;
    char why[256];
    rig_init(&rig);
    lk_assert(service_table_make(lockstep_machine.service, &table, why, sizeof why) == 0);
    rig.node.service = table;
    rig.node.status.runner.started = rig.node.status.runner.has_entities = true;
    rig.node.status.identity.bootstrap.cluster_id = 1;
    rig.node.view = (struct node_watch_view){.topics = topics_open(1 << 16, NULL), .is_current = true};
    rig_open(&rig);
}

/* A step's responses are these bytes; as a single message if their count is even. */
static void node_answer(const uint8_t *bytes, size_t count)
{
    const struct fake_asked *asked = &rig.node.asked[rig.node.answered_count];
    uint8_t framed[GRPC_PREFIX_BYTES + 256] = {[4] = (uint8_t)count}, body[1024];
    rig.node.reply = bytes;
    rig.node.reply_bytes = (uint32_t)count;
    if (!asked->is_query || asked->cancelled || asked->query.kind != COMMAND_CALL) {
        fake_answer(&rig.node, 1, 0);
        return;
    }
    memcpy(framed + GRPC_PREFIX_BYTES, bytes, count);
    struct step_chunk chunk = {.responses = {bytes, count}, .origin = 1};
    if (count % 2 == 0) chunk.responses = (struct lockstep_bytes){framed, GRPC_PREFIX_BYTES + count};
    chunk.total_bytes = (uint32_t)chunk.responses.count;
    rig.node.answered_count++;
    rig.node.owner.queried(rig.node.owner.context, asked->tag,
                           &(struct reply){.body = body, .body_bytes = step_chunk_write(&chunk, body)});
}

static bool server_is_busy(void)
{
    const struct connection *connection = LIST_FIRST(&rig.api->connections);
    if (connection == NULL || connection->http_call == NULL) return false;
    const struct call *call = connection->running_call;
    /* Events have no end, and the fake node sends no job and no deferred reply. */
    return call == NULL || (call->method != &method_watch && call->entity_watch == NULL && !method_call_waits(call));
}

/* F16: the machine's own reader finds the type or the queue that the path names. The fake node has neither refusals nor events. */
static void resource_check(const uint8_t *bytes, size_t count, struct slice reply)
{
    struct http1_request request;
    struct resource resource;
    struct buffer text;
    char why[WHY_BYTES];
    struct pool_budget budget = {.pool = &rig.api->pool, .bytes_max = 1 << 20};
    struct http1_reader reader = {.budget = &budget, .body_bytes_max = 65536};
    buffer_open(&text, 1 << 20);
    if (http1_read(&reader, bytes, count, &request, &(size_t){0}) == 200 && resource_has_path(&request) &&
        resource_read(&request, &resource, &text, why) == 0) {
        const struct pb_method *method = pb_method_of(resource.kind);
        const struct slice named = slice_before(address_text(&resource.address), '/');
        if (method != NULL && resource.kind != KIND_GET_SCHEMA) {
            const struct target target = target_of_request(resource.kind, slice_of_buffer(&text));
            lk_assert(target.kind == method->target && slice_equals(target.name, named));
        }
        (void)resource_write(&resource, reply, &text);
    }
    http1_reader_reset(&reader);
    buffer_close(&text);
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    static uint8_t answer[65536];
    if (count == 0 || proto_sniff(bytes, count) != SNIFF_HTTP1) return 0;
    if (rig.api == NULL) server_open();
    /* The last byte says how many bytes before it are the machine's answer. */
    size_t reply_bytes = MIN(bytes[count - 1], count - 1), request_bytes = count - 1 - reply_bytes;
    resource_check(bytes, request_bytes, (struct slice){(const char *)bytes + request_bytes, reply_bytes});
    int fd = rig_connect(&rig);
    (void)send(fd, bytes, request_bytes, MSG_NOSIGNAL);
    for (int quiet = 0; quiet < 4; quiet++) {
        rig_step(&rig);
        while (rig.node.answered_count < rig.node.asked_count) node_answer(bytes + request_bytes, reply_bytes);
        if (recv(fd, answer, sizeof answer, 0) > 0 || (server_is_busy() && sched_yield() == 0)) quiet = 0;
    }
    /* A reset leaves no port in TIME_WAIT. */
    setsockopt(fd, SOL_SOCKET, SO_LINGER, &(struct linger){1, 0}, sizeof(struct linger));
    close(fd);
    while (!LIST_EMPTY(&rig.api->connections)) rig_step(&rig);
    lk_assert(rig.api->call_count == 0);
    return 0;
}
