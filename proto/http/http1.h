/* SPDX-License-Identifier: Apache-2.0 */
/* http1.h - reads requests of HTTP/1.1 with llhttp, and writes the heads of responses. No I/O. Thread: that of the
 * pool.
 * Requests that two parsers could understand differently (request smuggling) are rejected, and the connection is
 * closed: a bare CR or LF, a folded line, white space before the colon, two Content-Length or Host lines, both
 * Content-Length and Transfer-Encoding. A known header is honoured or rejected; unknown headers are ignored.
 * Source: RFC 9112, especially section 11.2. */
#ifndef LOCKSTEP_PROTO_HTTP_HTTP1_H
#define LOCKSTEP_PROTO_HTTP_HTTP1_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <time.h>

#include "proto/grpc/grpc.h"
#include "base/pool.h"

enum { HTTP1_HEAD_BYTES_MAX = 8192, HTTP1_RESPONSE_HEAD_BYTES_MAX = 1024 };

/* The size of a response's body that comes in chunks, and of one that ends with the connection. */
#define HTTP1_CHUNKED     SIZE_MAX
#define HTTP1_UNTIL_CLOSE (SIZE_MAX - 1)

#define HTTP1_CONTINUE "HTTP/1.1 100 Continue\r\n\r\n"

enum sniff { SNIFF_MORE, SNIFF_HTTP1, SNIFF_HTTP2 };

/* Detect the protocol from the first bytes of a connection. SNIFF_MORE: the bytes could still become the 24-byte
 * preface of HTTP/2. All other bytes count as HTTP/1.1, so that garbage gets a readable error. */
enum sniff proto_sniff(const uint8_t *bytes, size_t n);

enum http1_method { HTTP1_GET, HTTP1_HEAD, HTTP1_POST, HTTP1_OTHER };

/* The pointers are valid until http1_reader_reset(). */
struct http1_request {
    enum http1_method method;
    const char *path; /* begins with '/' and ends before a '?'; not terminated */
    size_t path_bytes;
    const char *query; /* the part after the '?' */
    size_t query_bytes;
    const char *host; /* of a target in absolute form, or else the value of the header Host */
    size_t host_bytes;
    const uint8_t *body; /* without the framing of chunks; never NULL */
    size_t body_bytes;
    /* The values of these headers. `at` is NULL without the header. */
    struct slice idempotency_key, grpc_timeout, last_event_id, cluster_id, caller, traceparent;
    bool has_origin;      /* a web page has caused the request */
    bool refuses_to_wait; /* the header Lockstep-Wait is "no" */
    bool key_is_brief;    /* the header Lockstep-Key-Minutes is "1" */
    bool takes_chunks;    /* false: HTTP/1.0 */
    bool keep_alive;
};

/* Reads the requests of a connection, one at a time. The owner sets the first two members, and zeroes the others. */
struct http1_reader {
    struct pool_budget *budget; /* for a copy of the request */
    size_t body_bytes_max;
    struct http1_message *message; /* NULL: no head has been read */
    const char *why;               /* static message for an error status */
};

/* Continue parsing the current request. Takes time linear in n, and no bytes of the next request.
 * ret   the request as far as it is known
 * used  the caller passes the other bytes again. Only a head that is incomplete is left.
 * Returns 0: call again with more bytes. 100: the same, and the client waits for HTTP1_CONTINUE before it sends the
 * body; this comes once. 200: the request is complete, and further calls return the same. Any other value is the HTTP
 * status of a rejection: send it and close the connection, because the beginning of the next request is not known. */
int http1_read(struct http1_reader *reader, const uint8_t *bytes, size_t n, struct http1_request *ret, size_t *used);

/* Free the current request, if there is one. */
void http1_reader_reset(struct http1_reader *reader);

/* Whether the request's host is a name that somebody could own in the public DNS. Addresses, names without a dot, and
 * names under .localhost and .internal are not. */
bool http1_host_is_public(const struct http1_request *request);

/* Write the head of a response. The body follows, except after a HEAD request.
 * to          HTTP1_RESPONSE_HEAD_BYTES_MAX bytes
 * headers     further lines, each with its CR LF
 * body_bytes  may be HTTP1_CHUNKED, or HTTP1_UNTIL_CLOSE without keep_alive
 * now         for the header Date
 * Returns the number of bytes written. */
size_t http1_response_head(char *to, int status, const char *content_type, const char *headers, size_t body_bytes,
                           bool keep_alive, time_t now);

/* For example "Not Found" for 404. Static text, never NULL. */
const char *http1_reason(int status);

#endif
