/* SPDX-License-Identifier: Apache-2.0 */
/* routes.c - HTTP/1.1 on the client port and the monitor port: a table of routes, and their answers. Thread: loop.
 *   - No route changes anything. On the client port, other paths may be calls: see http_calls.c.
 *   - A handler writes its whole body at once and need not check the buffer: a body that did not fit becomes an error.
 *   - An answer waits in its connection's memory and leaves in several writes. The next request is parsed only after
 *     that, so a client that does not read holds a single answer. */
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "server/api/http/http.h"
#include "server/api/page_policy.h"

enum { HTTP_WRITE_BYTES_MAX = 16384, HTTP_SHORT_BODY_BYTES = 16384, HTTP_MACHINE_WAIT_MS = 3000 };

#define HTTP_TEXT "text/plain; charset=utf-8"

/* The dashboard may run only its own script, cannot turn text into markup, and may connect only to this node. No
 * other site may frame a response (F17). */
static const char http_headers[] =
    "Content-Security-Policy: default-src 'none'; connect-src 'self'; img-src data:; "
    "style-src " PAGE_STYLE_HASH "; script-src " PAGE_SCRIPT_HASH "; require-trusted-types-for 'script'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'\r\n" HTTP_PRIVATE_HEADERS "Allow: GET, HEAD\r\n";
static_assert(sizeof http_headers + 256 <= HTTP1_RESPONSE_HEAD_BYTES_MAX, "space for the other lines of the head");

/* page.html with its style and script, embedded by the build */
extern const uint8_t api_page[];
extern const size_t api_page_bytes;

/* --- routes --- */

static int http_page(struct connection *connection, const struct http1_request *request, struct buffer *body)
{
    (void)connection, (void)request;
    buffer_append(body, api_page, api_page_bytes);
    return 200;
}

/* Succeeds while the loop runs, whether there is a quorum or not. */
static int http_livez(struct connection *connection, const struct http1_request *request, struct buffer *body)
{
    (void)connection, (void)request;
    buffer_print(body, "ok\n");
    return 200;
}

static int http_readyz(struct connection *connection, const struct http1_request *request, struct buffer *body)
{
    struct api *api = connection->api;
    (void)request;
    node_status_read(api->node, &api->status);
    bool ready = api->status.ready && !api->is_leaving;
    const char *why = api->status.not_ready != NULL ? api->status.not_ready : "not ready";
    if (api->is_leaving) why = "stopping";
    if (ready) api->probed_ns = api_now_ns(api);

    buffer_print(body, "%s\n", ready ? "ok" : why);
    return ready ? 200 : 503;
}

static int http_metrics(struct connection *connection, const struct http1_request *request, struct buffer *body)
{
    (void)request;
    api_metrics_write(connection->api, body);
    return 200;
}

static const struct http_route {
    const char *path;
    enum permission permission; /* 0: public */
    bool has_parameters;        /* the handler checks them; a link to the dashboard may have any */
    const char *content_type;   /* with the status 200; any other answer is plain text */
    /* Write the body, and return the status. */
    int (*handler)(struct connection *connection, const struct http1_request *request, struct buffer *body);
} http_routes[] = {
    {"/", PERMISSION_MONITOR, true, "text/html; charset=utf-8", http_page},
    {"/status.json", PERMISSION_MONITOR, true, "application/json", http_status_json},
    {"/shards.json", PERMISSION_MONITOR, false, "application/json", http_shards_json},
    {"/metrics", PERMISSION_MONITOR, false, "text/plain; version=0.0.4; charset=utf-8", http_metrics},
    {"/livez", 0, false, HTTP_TEXT, http_livez},
    {"/readyz", 0, false, HTTP_TEXT, http_readyz},
};

enum { HTTP_ROUTES = sizeof http_routes / sizeof *http_routes };

static const struct http_route *http_route_find(const struct http1_request *request)
{
    for (const struct http_route *route = http_routes; route < http_routes + HTTP_ROUTES; route++)
        if (request->path_bytes == strlen(route->path) && memcmp(request->path, route->path, request->path_bytes) == 0)
            return route;
    return NULL;
}

/* --- answers --- */

struct http_response {
    int status;
    const char *content_type;
    struct buffer body;
};

static void http_refuse(struct http_response *response, int status, const char *why)
{
    response->status = status;
    response->content_type = HTTP_TEXT;
    buffer_clear(&response->body);
    buffer_print(&response->body, "%s\n", why);
}

/* Whether the route must not be served under the request's host name (F17). The probes reveal nothing. Prometheus finds
 * its targets by names that nobody lists, so the metrics are protected only where no other host can scrape them. */
static bool http_route_is_rebound(const struct http_route *route, const struct connection *connection,
                                  const struct http1_request *request)
{
    if (route->permission == 0) return false;
    if (route->handler == http_metrics && !connection->api->ports[connection->port].is_loopback) return false;
    return http_is_rebound(connection, request);
}

/* Check the request, and run the route's handler. Probes need no permission, and stay unidentified, so they work at
 * the connection limit. */
static void http_serve(struct connection *connection, struct http1_request *request, struct http_response *ret)
{
    const struct http_route *route = http_route_find(request);
    const enum id_match cluster =
        request->cluster_id.data != nullptr ? api_cluster_match(connection->api, request->cluster_id) : ID_ABSENT;

    if (route == NULL) {
        http_refuse(ret, 404, "this path is unknown; GET has these paths:");
        for (size_t i = 0; i < HTTP_ROUTES; i++) buffer_print(&ret->body, "  %s\n", http_routes[i].path);
        buffer_print(&ret->body,
                     "the client port takes POST for /v1/propose, /v1/query and the state machine's methods\n");
        buffer_print(
            &ret->body,
            "for entities, it has /v1/entities/TYPE, /v1/events/TYPE, /v1/jobs/QUEUE/take and /v1/openapi.json\n");
        buffer_print(&ret->body, "for a managed state, it has /v1/state/tables, /v1/state/rows and /v1/state/keys\n");
    } else if (request->method != HTTP1_GET && request->method != HTTP1_HEAD) {
        http_refuse(ret, 405, "use GET or HEAD");
    } else if (request->body_bytes > 0 || (request->query_bytes > 0 && !route->has_parameters)) {
        http_refuse(ret, 400, request->body_bytes > 0 ? "this path takes no body" : "this path has no parameters");
    } else if (route->permission != 0 && (admission_permissions(connection) & route->permission) == 0) {
        http_refuse(ret, 403, admission_deny(connection, connection->quota, route->path, route->permission).text);
        buffer_print(&ret->body,
                     "a browser or Prometheus needs no certificate on the port that listen_monitor opens\n");
    } else if (http_route_is_rebound(route, connection, request)) {
        http_refuse(ret, 403, HTTP_REBOUND_TEXT);
    } else if (cluster == ID_MALFORMED) {
        http_refuse(ret, 400, API_MALFORMED_CLUSTER_TEXT);
    } else if (cluster == ID_OTHER) {
        /* A load balancer that sends the id with its probes thereby avoids a replaced cluster (SV27). */
        http_refuse(ret, 503, API_OTHER_CLUSTER_TEXT);
    } else if (route->permission != 0 && connection->unidentified.is_listed && !connection_admit(connection, NULL)) {
        http_refuse(ret, 503, "all connections are in use; try again, or ask the port that listen_monitor opens");
        request->keep_alive = false;
    } else {
        ret->status = route->handler(connection, request, &ret->body);
        ret->content_type = ret->status == 200 ? route->content_type : HTTP_TEXT;
        if (ret->body.incomplete) http_refuse(ret, 500, "the answer is too large for this node's memory");
    }
}

/* Put head and body into the connection's memory. Returns false if there is no space. */
static bool http_queue_response(struct connection *connection, const struct http1_request *request,
                                const struct http_response *response)
{
    /* A response to HEAD announces the length of the body, but omits the body. */
    size_t body_bytes = request->method == HTTP1_HEAD ? 0 : buffer_count(&response->body);
    uint8_t *bytes = pool_take(&connection->budget, HTTP1_RESPONSE_HEAD_BYTES_MAX + body_bytes);
    if (bytes == NULL) return false;

    size_t head_bytes = http1_response_head((char *)bytes, response->status, response->content_type, http_headers,
                                            buffer_count(&response->body), request->keep_alive, time(NULL));
    memcpy(bytes + head_bytes, buffer_bytes(&response->body), body_bytes);
    connection->http = (struct http_output){.bytes = bytes, .end = head_bytes + body_bytes};
    return true;
}

/* Send 100 Continue. Failure is harmless: the client sends the body anyway after a timeout. */
static void http_continue(struct connection *connection)
{
    uint8_t *bytes = pool_take(&connection->budget, sizeof HTTP1_CONTINUE);
    if (bytes == NULL) return;
    memcpy(bytes, HTTP1_CONTINUE, sizeof HTTP1_CONTINUE);
    connection->http = (struct http_output){.bytes = bytes, .end = strlen(HTTP1_CONTINUE)};
}

/* Hold a request back while the state machine is starting, because the valid paths are not known yet (SV4). Returns
 * true while the request must wait, for at most HTTP_MACHINE_WAIT_MS from the first attempt. */
static bool http_hold_for_machine(struct connection *connection, const struct http_call_target *target)
{
    uint64_t now_ns = api_now_ns(connection->api);
    if (connection->awaited_ns == 0) connection->awaited_ns = now_ns;
    if (target->kind != HTTP_CALL_TOO_EARLY ||
        now_ns - connection->awaited_ns >= (uint64_t)HTTP_MACHINE_WAIT_MS * API_MS)
        connection->awaited_ns = 0;
    return connection->awaited_ns != 0;
}

/* Parse input within the client's limits. Returns 0 if more input is needed, 100 if the client expects 100 Continue,
 * 200 for a complete request, or an HTTP error status. */
static int http_read(struct connection *connection, const uint8_t *bytes, size_t n, struct http1_request *ret,
                     size_t *ret_used)
{
    struct http1_reader *reader = &connection->http_reader;
    const bool may_call = connection->port != PORT_MONITOR && admission_permissions(connection) != 0;
    int status;
    size_t used;
    reader->body_bytes_max = may_call ? connection->api->options.grpc_message_bytes_max : HTTP_SHORT_BODY_BYTES;

    /* Parse in slices, so that the memory checks run while a large body is still arriving. */
    *ret_used = 0;
    do {
        status = http1_read(reader, bytes + *ret_used, MIN(n - *ret_used, HTTP1_HEAD_BYTES_MAX), ret, &used);
        *ret_used += used;
        if (status > 200 || ret->body_bytes <= HTTP_SHORT_BODY_BYTES) continue;

        /* An unidentified connection has too little memory for a long body, so assign the connection to its client
         * now (F11). */
        reader->why = "all connections are in use; try again";
        if (connection->unidentified.is_listed && !connection_admit(connection, NULL)) return 503;
        reader->why = "this client has used up its memory; send less at a time";
        if (!connection_has_memory(connection, 0)) return 429;
    } while (status == 0 && used > 0);
    return status;
}

/* Parse input. Once the request is complete, start a call or queue a response. Returns the bytes consumed. */
static size_t http_answer(struct connection *connection, const uint8_t *bytes, size_t n)
{
    struct api *api = connection->api;
    struct http1_reader *reader = &connection->http_reader;
    struct http1_request request;
    struct http_response response;
    size_t used;
    lk_assert(connection->http.bytes == NULL);

    int status = http_read(connection, bytes, n, &request, &used);
    if (status == 100) http_continue(connection);
    if (status < 200) return used;

    bool is_call = status == 200 && connection->port != PORT_MONITOR && http_route_find(&request) == NULL;
    const struct http_call_target target = is_call ? http_call_target_of(api, &request) : (struct http_call_target){0};
    if (http_hold_for_machine(connection, &target)) return used;

    /* A GET for an unknown path is answered below, with the list of routes. */
    is_call &= target.kind != HTTP_CALL_UNKNOWN || request.method == HTTP1_POST;
    api->counters.http_requests++;
    if (is_call && http_call_open(connection, &request, &target)) {
        http1_reader_reset(reader);
        return used;
    }

    buffer_open(&response.body, api->options.http_body_bytes_max);
    if (status != 200) {
        /* The start of the next request is unknown, so discard the input and close after the response. */
        api->counters.protocol_errors++;
        connection->lingers = true;
        request.keep_alive = false;
        used = n;
        http_refuse(&response, status, reader->why);
        if (status == 413)
            buffer_print(&response.body, "the limit is %s\n", text_about_bytes(reader->body_bytes_max).text);
    } else if (!is_call) {
        http_serve(connection, &request, &response);
    }

    /* Out of memory, either for the call or for the response. */
    if (is_call || !http_queue_response(connection, &request, &response)) {
        request.keep_alive = false;
        http_refuse(&response, 503, "there is no memory for the answer now; try again");
        (void)http_queue_response(connection, &request, &response);
    }

    buffer_close(&response.body);
    http1_reader_reset(reader);
    connection->last_answer = !request.keep_alive;
    return used;
}

size_t http_advance(struct connection *connection, const uint8_t *bytes, size_t n, bool has_request)
{
    if (connection->http.bytes == NULL && connection->http_call != NULL) http_call_advance(connection);

    /* Responses must be sent in request order, so parse a pipelined request only after the previous response is out. */
    const bool is_free = connection->http.bytes == NULL && connection->http_call == NULL && !connection->last_answer;
    return is_free && has_request ? http_answer(connection, bytes, n) : 0;
}

size_t http_send(struct connection *connection, uint8_t *to, size_t capacity)
{
    struct http_output *output = &connection->http;
    capacity = MIN(capacity, HTTP_WRITE_BYTES_MAX);
    if (output->bytes == NULL) return 0;

    const size_t own = MIN(output->end - output->first, capacity);
    const size_t rest = MIN(buffer_count(&output->rest), capacity - own);
    memcpy(to, output->bytes + output->first, own);
    output->first += own;
    if (rest > 0) {
        memcpy(to + own, buffer_bytes(&output->rest), rest);
        buffer_consume(&output->rest, rest);
    }

    if (output->first == output->end && buffer_count(&output->rest) == 0) {
        buffer_close(&output->rest);
        pool_give(&connection->budget, output->bytes);
        *output = (struct http_output){0};
    }
    return own + rest;
}
