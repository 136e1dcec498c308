/* SPDX-License-Identifier: Apache-2.0 */
/* http1.h - the part of HTTP/1.1 that the page, probes and calls need: GET, HEAD and POST with Content-Length.
 * Pure functions; any thread. The parser keeps no state: each call gets all received bytes of a request.
 * Requests that two parsers could understand differently (request smuggling) are refused, and the connection is
 * closed: a bare CR or LF, a folded line, white space before the colon, two Content-Length or Host lines,
 * Transfer-Encoding.
 * Source: RFC 9112, especially section 11.2. */
#ifndef LOCKSTEP_PROTO_HTTP_HTTP1_H
#define LOCKSTEP_PROTO_HTTP_HTTP1_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "proto/grpc/grpc.h"

enum { HTTP1_HEAD_BYTES_MAX = 8192, HTTP1_BODY_BYTES_MAX = 65536, HTTP1_RESPONSE_HEAD_BYTES_MAX = 1024 };

/* The size of a response's body that comes in chunks, and of one that ends with the connection. */
#define HTTP1_CHUNKED     SIZE_MAX
#define HTTP1_UNTIL_CLOSE (SIZE_MAX - 1)

#define HTTP1_CONTINUE "HTTP/1.1 100 Continue\r\n\r\n"

enum sniff { SNIFF_MORE, SNIFF_HTTP1, SNIFF_HTTP2 };

/* Detect the protocol from the first bytes of a connection. SNIFF_MORE: the bytes could still become the 24-byte
 * preface of HTTP/2. All other bytes count as HTTP/1.1, whose parser refuses them with a text. */
enum sniff proto_sniff(const uint8_t *bytes, size_t n);

enum http1_method { HTTP1_GET, HTTP1_HEAD, HTTP1_POST };

/* The pointers refer to the parsed bytes. */
struct http1_request {
    enum http1_method method;
    const char *path; /* begins with '/' and ends before a '?'; not terminated */
    size_t path_bytes;
    const char *query; /* the part after the '?' */
    size_t query_bytes;
    const char *host; /* the value of the header Host */
    size_t host_bytes;
    const uint8_t *body;
    size_t body_bytes;
    /* The values of these headers. `at` is NULL without the header. */
    struct grpc_text idempotency_key, grpc_timeout, last_event_id;
    bool has_origin;      /* a web page has caused the request */
    bool refuses_to_wait; /* the header Lockstep-Wait is "no" */
    bool takes_chunks;    /* false: HTTP/1.0 */
    bool keep_alive;
};

/* Parse the first request in `bytes`.
 * ret  0: incomplete; call again with more bytes, at most HTTP1_HEAD_BYTES_MAX + HTTP1_BODY_BYTES_MAX. 100: the
 *      same, and the client waits for HTTP1_CONTINUE before it sends the body. 200: *ret and *used are filled. Any other
 *      value is the HTTP status of a refusal: send it and close the connection, because the beginning of the next
 *      request is not known. */
int http1_parse(const uint8_t *bytes, size_t n, struct http1_request *ret, size_t *used);

/* Read the number of `name=123` in the request's query. Without that name, *ret is unchanged.
 * Returns false if the value is no decimal number. */
bool http1_query_number(const struct http1_request *request, const char *name, uint64_t *ret);

/* Whether the request's host is a name that somebody could own in the public DNS. Addresses, names without a dot, and
 * names under .localhost and .internal are not. */
bool http1_host_is_public(const struct http1_request *request);

/* Write the head of a response. The body follows, except after a HEAD request.
 * to          HTTP1_RESPONSE_HEAD_BYTES_MAX bytes, and as many more as `location` has
 * headers     further lines, each with its CR LF
 * location    of a redirect; "" = there is none
 * body_bytes  may be HTTP1_CHUNKED, or HTTP1_UNTIL_CLOSE without keep_alive
 * Returns the number of bytes written. */
size_t http1_response_head(char *to, int status, const char *content_type, const char *headers, const char *location,
                           size_t body_bytes, bool keep_alive);

/* For example "Not Found" for 404. Static text, never NULL. */
const char *http1_reason(int status);

#endif
