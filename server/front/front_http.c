/* SPDX-License-Identifier: Apache-2.0 */
/* front_http.c - HTTP/1.1 on the client port. Thread: loop.
 *   /livez    200 while the loop runs, whether there is a quorum or not
 *   /readyz   200 when this node can serve commands and queries, else 503 with the reason
 *   /metrics  Prometheus' text format: base units, _total on counters, labels limited by the number of members
 *             and by METRICS_MAX */
#include <string.h>

#include "server/front/front_internal.h"

static bool path_is(const struct http1_request *request, const char *path)
{
    return request->path_bytes == strlen(path) && memcmp(request->path, path, request->path_bytes) == 0;
}

/* Write the body for a request. ret  the HTTP status */
static int body_of(struct connection *connection, const struct http1_request *request, struct buffer *body)
{
    struct front *front = connection->front;
    if (request->method == HTTP1_POST) {
        buffer_print(body, "GET or HEAD\n");
        return 405;
    }
    if (path_is(request, "/livez")) {
        buffer_print(body, "ok\n");
        return 200;
    }
    if (path_is(request, "/readyz")) {
        node_status_read(front->node, &front->status);
        bool ready = front->status.ready && !front->stopping;
        const char *why = front->status.not_ready != NULL ? front->status.not_ready : "not ready";
        buffer_print(body, "%s\n", ready ? "ok" : front->stopping ? "stopping" : why);
        return ready ? 200 : 503;
    }
    if (path_is(request, "/metrics")) {
        if ((gate_rights(connection) & RIGHT_MONITOR) == 0) {
            buffer_print(body, "%s\n", gate_deny(connection, "/metrics", RIGHT_MONITOR).text);
            return 403;
        }
        front_metrics_write(front, body);
        return 200;
    }
    buffer_print(body, "there is /livez, /readyz and /metrics; the client API is gRPC on this port\n");
    return 404;
}

size_t http_answer(struct connection *connection, const uint8_t *bytes, size_t n, uint8_t *to, size_t *ret_used)
{
    struct front *front = connection->front;
    struct http1_request request = {0};
    struct buffer body;
    *ret_used = 0;
    int status = http1_parse(bytes, n, &request, ret_used);
    if (status == 0) return 0;
    buffer_open(&body, FRONT_OUT_BYTES - HTTP1_RESPONSE_HEAD_BYTES_MAX);
    front->counters.http_requests++;
    if (status == 200) {
        status = body_of(connection, &request, &body);
    } else {
        front->counters.protocol_errors++;
        buffer_print(&body, "%s\n", http1_reason(status));
    }
    bool keep_alive = *ret_used > 0 && request.keep_alive;
    size_t used = http1_response_head((char *)to, status, "text/plain; version=0.0.4; charset=utf-8",
                                      buffer_count(&body), keep_alive);
    if (request.method != HTTP1_HEAD && buffer_count(&body) > 0) {
        memcpy(to + used, buffer_bytes(&body), buffer_count(&body));
        used += buffer_count(&body);
    }
    buffer_close(&body);
    if (!keep_alive) connection->last_answer = true;
    return used;
}
