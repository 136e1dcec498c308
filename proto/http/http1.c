/* SPDX-License-Identifier: Apache-2.0 */
/* http1.c - a strict reader of HTTP/1.1 requests, built on llhttp, and the writer of response heads.
 *
 * The head of a request is the request line with the headers. The reader waits for the complete head and parses a
 * copy, so that no header is split across callbacks. The body is then parsed as it arrives.
 *
 * If a proxy and this server disagreed about where a request ends, an attacker could smuggle a second request past
 * the proxy. llhttp 8.1 accepts some bare CRs and LFs, and folded lines (CVE-2023-30589, CVE-2024-27982). This file
 * therefore checks all line endings, so that the result does not depend on the library's version. */
#include "proto/http/http1.h"

#include <stdio.h>
#include <string.h>
#include <strings.h>
#include <sys/param.h>

#include <llhttp.h>

#include "base/assert.h"
#include "base/slice.h"

static const char PREFACE[] = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

enum sniff proto_sniff(const uint8_t *bytes, size_t n)
{
    size_t length = sizeof PREFACE - 1;
    if (n > 0 && memcmp(bytes, PREFACE, n < length ? n : length) != 0) return SNIFF_HTTP1;
    return n < length ? SNIFF_MORE : SNIFF_HTTP2;
}

enum header {
    HEADER_HOST,
    HEADER_CONTENT_LENGTH,
    HEADER_TRANSFER_ENCODING,
    HEADER_CONTENT_ENCODING,
    HEADER_EXPECT,
    HEADER_IF_MATCH,
    HEADER_ORIGIN,
    HEADER_KEY,
    HEADER_KEY_MINUTES,
    HEADER_WAIT,
    HEADER_CLUSTER_ID,
    HEADER_CALLER,
    HEADER_TIMEOUT,
    HEADER_LAST_EVENT_ID,
    HEADERS
};

/* The known headers. Each may come once, and not after the body. */
static const struct {
    const char *name;
    const char *values[2]; /* the accepted values; none = any value */
    int status;            /* for another value */
    const char *why;
} http1_headers[HEADERS] = {
    [HEADER_HOST] = {.name = "host"},
    [HEADER_CONTENT_LENGTH] = {.name = "content-length"},
    [HEADER_TRANSFER_ENCODING] = {"transfer-encoding", {"chunked"}, 501, "Transfer-Encoding may only be chunked"},
    [HEADER_CONTENT_ENCODING] = {"content-encoding", {"identity", ""}, 415, "send the body without Content-Encoding"},
    [HEADER_EXPECT] = {"expect", {"100-continue", ""}, 417, "Expect may only be 100-continue"},
    [HEADER_IF_MATCH] = {"if-match", {""}, 412, "nothing here has an ETag; send the request without If-Match"},
    [HEADER_ORIGIN] = {.name = "origin"},
    [HEADER_KEY] = {.name = "idempotency-key"},
    [HEADER_KEY_MINUTES] = {"lockstep-key-minutes", {"1", "60"}, 400, "Lockstep-Key-Minutes may be 1 or 60"},
    [HEADER_WAIT] = {"lockstep-wait", {"yes", "no"}, 400, "Lockstep-Wait may be yes or no"},
    [HEADER_CLUSTER_ID] = {.name = "lockstep-cluster-id"},
    [HEADER_CALLER] = {.name = "lockstep-caller"},
    [HEADER_TIMEOUT] = {.name = "grpc-timeout"},
    [HEADER_LAST_EVENT_ID] = {.name = "last-event-id"},
};

/* A request, from the end of its head on. */
struct http1_message {
    llhttp_t parser;
    struct http1_reader *reader;
    int status; /* as http1_read() returns it */
    struct http1_request request;
    struct slice target, value, values[HEADERS], traceparent;
    char name[24]; /* of the current header; longer than any known name */
    size_t name_bytes;
    bool has_head;

    const char *unchecked; /* the input that http1_check_lines() has not seen, and that is no data of the body */
    char previous;         /* the byte before that input; 0: a byte of data */
    size_t line_bytes;     /* since the end of the head, or the last data */

    uint8_t *body;
    size_t body_capacity, body_bytes_max;
    char head[];
};

/* Reject the request, unless an earlier error is recorded. Returns an error for llhttp. */
static int http1_refuse(struct http1_message *message, int status, const char *why)
{
    if (message->status > 200) return -1;
    message->status = status;
    message->reader->why = why;
    return -1;
}

/* Compare without case. */
static bool http1_word_equals(struct slice word, const char *expected)
{
    return word.data != NULL && expected != NULL && word.size == strlen(expected) &&
           strncasecmp(word.data, expected, word.size) == 0;
}

/* Check the line endings up to `end`, and limit the bytes between two chunks of data. */
static int http1_check_lines(struct http1_message *message, const char *end)
{
    for (; message->unchecked < end; message->previous = *message->unchecked++) {
        const char c = *message->unchecked;
        const bool is_bare_cr_or_lf = (c == '\n') != (message->previous == '\r');
        const bool is_folded = message->previous == '\n' && (c == ' ' || c == '\t');

        if (is_bare_cr_or_lf || is_folded)
            return http1_refuse(message, 400, "a line is folded, or does not end with CR LF");
        if (++message->line_bytes > HTTP1_HEAD_BYTES_MAX)
            return http1_refuse(message, 431, "the extensions of a chunk, and the trailers, may have 8 KiB");
    }
    return 0;
}

/* --- the head --- */

static int http1_on_target(llhttp_t *parser, const char *at, size_t bytes)
{
    struct http1_message *message = parser->data;
    message->target = (struct slice){at, bytes};
    return 0;
}

/* Collect a header's name. A trailer follows the body, and so may arrive in several parts. */
static int http1_on_name(llhttp_t *parser, const char *at, size_t bytes)
{
    struct http1_message *message = parser->data;
    bytes = MIN(bytes, sizeof message->name - message->name_bytes);
    memcpy(message->name + message->name_bytes, at, bytes);
    message->name_bytes += bytes;
    message->value = slice_of("");
    return 0;
}

static int http1_on_value(llhttp_t *parser, const char *at, size_t bytes)
{
    struct http1_message *message = parser->data;
    while (bytes > 0 && (at[bytes - 1] == ' ' || at[bytes - 1] == '\t')) bytes--;
    message->value = (struct slice){at, bytes};
    return 0;
}

/* Store the value of a known header, and ignore any other. A duplicate is rejected, because a proxy may have acted
 * on the other copy. */
static int http1_on_header(llhttp_t *parser)
{
    struct http1_message *message = parser->data;
    const struct slice name = {message->name, message->name_bytes};
    if (name.size == 0) return http1_refuse(message, 400, "a header has no name");
    message->name_bytes = 0;

    /* This header is only logged, so a duplicate does no harm. */
    if (!message->has_head && http1_word_equals(name, "traceparent")) message->traceparent = message->value;

    for (unsigned i = 0; i < HEADERS; i++) {
        if (!http1_word_equals(name, http1_headers[i].name)) continue;
        if (message->has_head || message->values[i].data != NULL)
            return http1_refuse(message, 400,
                                "a header such as Host or Idempotency-Key comes twice, or after the body");
        message->values[i] = message->value;
    }
    return 0;
}

/* Whether the text has only characters that RFC 3986 allows in a host and a port. */
static bool http1_host_is_valid(struct slice host)
{
    for (const char *c = host.data; c < host.data + host.size; c++) {
        const bool is_digit = *c >= '0' && *c <= '9';
        const bool is_letter = (*c | 0x20) >= 'a' && (*c | 0x20) <= 'z';
        if (!is_digit && !is_letter && strchr("-._~%!$&'()*+,;=:[]", *c) == NULL) return false;
    }
    return true;
}

/* Parse the target in origin form, or in absolute form, which overrides the Host header (RFC 9112, section 3.2). */
static int http1_read_target(struct http1_message *message)
{
    struct slice query = message->target;
    struct slice path = slice_split(&query, '?');

    /* Only HTTP/1.0 may omit the Host header. */
    struct slice host = message->values[HEADER_HOST];
    if (host.data == NULL && !message->request.takes_chunks) host = slice_of("");
    if (host.data == NULL || !http1_host_is_valid(host))
        return http1_refuse(message, 400, "the header Host is missing or malformed");

    bool is_valid = memchr(message->target.data, '#', message->target.size) == NULL;
    if (path.data[0] != '/') {
        const struct slice scheme = slice_split(&path, ':');
        is_valid &=
            (http1_word_equals(scheme, "http") || http1_word_equals(scheme, "https")) && slice_take(&path, "//");
        const char *end = path.data + path.size;
        host = slice_split(&path, '/');
        path = host.data + host.size < end ? slice_between(host.data + host.size, end) : slice_of("/");
        is_valid &= host.size > 0 && http1_host_is_valid(host);
    }
    if (!is_valid) return http1_refuse(message, 400, "write the target as /PATH?QUERY, and a # in it as %23");

    message->request.path = path.data;
    message->request.path_bytes = path.size;
    message->request.query = query.data;
    message->request.query_bytes = query.size;
    message->request.host = host.data;
    message->request.host_bytes = host.size;
    return 0;
}

/* Reject extra spaces and other protocols, which llhttp would accept. */
static int http1_check_request_line(struct http1_message *message)
{
    const llhttp_t *parser = &message->parser;
    const struct slice target = message->target;
    if (target.size == 0 || target.data != message->head + strlen(llhttp_method_name(parser->method)) + 1 ||
        strncmp(target.data + target.size, " HTTP/", 6) != 0)
        return http1_refuse(message, 400, "write the first line as METHOD /PATH HTTP/1.1");
    if (parser->http_major != 1) return http1_refuse(message, 505, "use HTTP/1.1");
    if (parser->method == HTTP_CONNECT || slice_is(target, "*"))
        return http1_refuse(message, 501, "use GET, HEAD or POST, with a path");
    return 0;
}

static int http1_check_headers(struct http1_message *message)
{
    /* An ambiguous body length would allow request smuggling (RFC 9112, sections 6.1 and 6.3). */
    if (message->values[HEADER_TRANSFER_ENCODING].data != NULL &&
        ((message->parser.flags & F_CHUNKED) == 0 || !message->request.takes_chunks ||
         message->values[HEADER_CONTENT_LENGTH].data != NULL))
        return http1_refuse(message, 400, "send the body with Content-Length, or in the chunks of HTTP/1.1");

    /* Reject a value that this server does not implement, instead of ignoring the header. */
    for (unsigned i = 0; i < HEADERS; i++) {
        const char *const *served = http1_headers[i].values;
        const struct slice value = message->values[i];
        if (value.data != NULL && served[0] != NULL && !http1_word_equals(value, served[0]) &&
            !http1_word_equals(value, served[1]))
            return http1_refuse(message, http1_headers[i].status, http1_headers[i].why);
    }
    return 0;
}

static struct slice http1_value(const struct http1_message *message, enum header header)
{
    return message->values[header];
}

static enum http1_method http1_method_of(const llhttp_t *parser)
{
    switch (parser->method) {
    case HTTP_GET: return HTTP1_GET;
    case HTTP_HEAD: return HTTP1_HEAD;
    case HTTP_POST: return HTTP1_POST;
    default: return HTTP1_OTHER;
    }
}

/* All headers are parsed. Fill in the request, and validate the head before any of the body is read. */
static int http1_on_head(llhttp_t *parser)
{
    struct http1_message *message = parser->data;
    message->has_head = true;
    message->request = (struct http1_request){
        .method = http1_method_of(parser),
        .body = (const uint8_t *)"",
        .idempotency_key = http1_value(message, HEADER_KEY),
        .grpc_timeout = http1_value(message, HEADER_TIMEOUT),
        .last_event_id = http1_value(message, HEADER_LAST_EVENT_ID),
        .cluster_id = http1_value(message, HEADER_CLUSTER_ID),
        .caller = http1_value(message, HEADER_CALLER),
        .traceparent = message->traceparent,
        .has_origin = message->values[HEADER_ORIGIN].data != NULL,
        .refuses_to_wait = http1_word_equals(message->values[HEADER_WAIT], "no"),
        .key_is_brief = http1_word_equals(message->values[HEADER_KEY_MINUTES], "1"),
        .takes_chunks = parser->http_minor > 0,
        .keep_alive = (parser->flags & F_CONNECTION_CLOSE) == 0 && llhttp_should_keep_alive(parser) != 0};

    if (http1_check_request_line(message) != 0 || http1_read_target(message) != 0 || http1_check_headers(message) != 0)
        return -1;

    /* Reject an oversized body before inviting the client to send it. */
    if (parser->content_length > message->body_bytes_max) return http1_refuse(message, 413, "the body is too long");
    if ((parser->flags & F_CHUNKED) == 0) message->body_bytes_max = parser->content_length;
    if (message->request.takes_chunks && message->values[HEADER_EXPECT].size > 0) message->status = 100;
    return 0;
}

/* --- the body --- */

/* Append data to the body. The buffer grows with the bytes received, so that a client cannot reserve memory just by
 * announcing a large body. */
static int http1_on_data(llhttp_t *parser, const char *at, size_t bytes)
{
    struct http1_message *message = parser->data;
    const size_t before = message->request.body_bytes;
    if (http1_check_lines(message, at) != 0) return -1;
    if (bytes == 0) return 0;
    if (message->previous != 0 && message->previous != '\n')
        return http1_refuse(message, 400, "the size of a chunk does not end with CR LF");
    if (bytes > message->body_bytes_max - before) return http1_refuse(message, 413, "the body is too long");

    if (before + bytes > message->body_capacity) {
        const size_t capacity = MIN(2 * (before + bytes), message->body_bytes_max);
        uint8_t *body = pool_resize(message->reader->budget, message->body, capacity);
        if (body == NULL) return http1_refuse(message, 429, "this client has used up its memory; send less at a time");
        message->request.body = message->body = body;
        message->body_capacity = capacity;
    }
    memcpy(message->body + before, at, bytes);
    message->request.body_bytes += bytes;

    /* Body data may contain any bytes, so the line check resumes after it. */
    message->unchecked = at + bytes;
    message->previous = 0;
    message->line_bytes = 0;
    return 0;
}

static int http1_on_end(llhttp_t *parser)
{
    struct http1_message *message = parser->data;
    message->status = 200;
    return HPE_PAUSED; /* keeps llhttp from parsing a pipelined request */
}

/* --- the reader --- */

static const llhttp_settings_t http1_settings = {.on_url = http1_on_target,
                                                 .on_header_field = http1_on_name,
                                                 .on_header_value = http1_on_value,
                                                 .on_header_value_complete = http1_on_header,
                                                 .on_headers_complete = http1_on_head,
                                                 .on_body = http1_on_data,
                                                 .on_message_complete = http1_on_end};

/* Give llhttp these bytes. Returns how many belong to the request. */
static size_t http1_feed(struct http1_message *message, const char *bytes, size_t n)
{
    message->unchecked = bytes;
    const llhttp_errno_t error = llhttp_execute(&message->parser, bytes, n);
    if (error == HPE_PAUSED) n = (size_t)(llhttp_get_error_pos(&message->parser) - bytes);

    if (message->parser.method == HTTP_PRI) /* the preface of HTTP/2 */
        (void)http1_refuse(message, 505, "use HTTP/1.1");
    else if (error == HPE_OK || error == HPE_PAUSED)
        (void)http1_check_lines(message, bytes + n);
    else if (error == HPE_INVALID_METHOD && message->head[strspn(message->head, "ABCDEFGHIJKLMNOPQRSTUVWXYZ-")] == ' ')
        (void)http1_refuse(message, 501, "use GET, HEAD or POST");
    else
        (void)http1_refuse(message, 400, llhttp_get_error_reason(&message->parser));
    return n;
}

/* Create the reader's message once the head is complete. Returns an HTTP error status, or 0. If the head is still
 * incomplete, no message is created and nothing is consumed. */
static int http1_read_head(struct http1_reader *reader, const char *bytes, size_t n, size_t *used)
{
    struct slice rest = {bytes, MIN(n, HTTP1_HEAD_BYTES_MAX)};
    while (slice_take(&rest, "\r\n")) continue; /* section 2.2: some clients send an empty line after a body */

    /* Reject input that cannot be HTTP immediately, instead of waiting for the buffer to fill. */
    reader->why = "this is not an HTTP/1.1 request with lines that end in CR LF";
    if (rest.size > 0 && (rest.data[0] < 'A' || rest.data[0] > 'Z') && !slice_is(rest, "\r")) return 400;
    const char *end = memmem(rest.data, rest.size, "\r\n\r\n", 4);
    if (end == NULL && memmem(rest.data, rest.size, "\n\n", 2) != NULL) return 400;

    reader->why = "the first line and the headers may have 8 KiB together";
    if (end == NULL) {
        if (n < HTTP1_HEAD_BYTES_MAX) return 0;
        const bool has_request_line = memchr(rest.data, '\n', rest.size) != NULL;
        return has_request_line ? 431 : 414;
    }

    /* Parse a copy, because the request points into the head and outlives the caller's buffer. */
    const size_t head_bytes = (size_t)(end + 4 - rest.data);
    struct http1_message *message = pool_take(reader->budget, sizeof *message + head_bytes + 1);
    reader->message = message;
    reader->why = "there is no memory for the request now; try again";
    if (message == NULL) return 503;
    *message = (struct http1_message){.reader = reader, .body_bytes_max = reader->body_bytes_max};
    memcpy(message->head, rest.data, head_bytes);
    message->head[head_bytes] = 0;

    llhttp_init(&message->parser, HTTP_REQUEST, &http1_settings);
    message->parser.data = message;
    message->parser.lenient_flags = LENIENT_VERSION; /* RFC 9110, section 2.5: HTTP/1.2 counts as HTTP/1.1 */
    if (http1_feed(message, message->head, head_bytes) < head_bytes || !message->has_head)
        (void)http1_refuse(message, 400, "the head is malformed");

    message->line_bytes = 0;
    message->previous = 0;
    *used = (size_t)(end + 4 - bytes);
    return 0;
}

int http1_read(struct http1_reader *reader, const uint8_t *bytes, size_t n, struct http1_request *ret, size_t *used)
{
    *used = 0;
    *ret = (struct http1_request){0};

    int status = reader->message == NULL && n > 0 ? http1_read_head(reader, (const char *)bytes, n, used) : 0;
    struct http1_message *message = reader->message;
    if (message == NULL) return status;

    if (message->status < 200 && *used < n) *used += http1_feed(message, (const char *)bytes + *used, n - *used);
    *ret = message->request;
    status = message->status;
    if (status == 100) message->status = 0; /* 100 Continue is reported only once */
    return status;
}

void http1_reader_reset(struct http1_reader *reader)
{
    if (reader->message == NULL) return;
    pool_give(reader->budget, reader->message->body);
    pool_give(reader->budget, reader->message);
    reader->message = NULL;
}

bool http1_host_is_public(const struct http1_request *request)
{
    struct slice rest = {request->host, request->host_bytes};
    const struct slice name = slice_split(&rest, ':'); /* of an IPv6 address, this leaves a part without a dot */
    const char *dot = memrchr(name.data, '.', name.size);
    if (dot == NULL) return false;

    const struct slice last = slice_between(dot + 1, name.data + name.size);
    bool is_address = last.size > 0 && last.data[0] >= '0' && last.data[0] <= '9'; /* no TLD starts with a digit */
    return !is_address && !http1_word_equals(last, "localhost") && !http1_word_equals(last, "internal");
}

/* --- responses --- */

const char *http1_reason(int status)
{
    switch (status) {
    case 200: return "OK";
    case 202: return "Accepted";
    case 400: return "Bad Request";
    case 401: return "Unauthorized";
    case 403: return "Forbidden";
    case 404: return "Not Found";
    case 405: return "Method Not Allowed";
    case 409: return "Conflict";
    case 410: return "Gone";
    case 412: return "Precondition Failed";
    case 413: return "Content Too Large";
    case 414: return "URI Too Long";
    case 415: return "Unsupported Media Type";
    case 417: return "Expectation Failed";
    case 422: return "Unprocessable Content";
    case 429: return "Too Many Requests";
    case 431: return "Request Header Fields Too Large";
    case 499: return "Client Closed Request";
    case 500: return "Internal Server Error";
    case 501: return "Not Implemented";
    case 503: return "Service Unavailable";
    case 504: return "Gateway Timeout";
    case 505: return "HTTP Version Not Supported";
    case 507: return "Insufficient Storage";
    default: return "Unknown";
    }
}

size_t http1_response_head(char *to, int status, const char *content_type, const char *headers, size_t body_bytes,
                           bool keep_alive, time_t now)
{
    char length[48] = "", date[32] = "";
    struct tm utc;
    if (gmtime_r(&now, &utc) != NULL) (void)strftime(date, sizeof date, "%a, %d %b %Y %H:%M:%S GMT", &utc);
    if (body_bytes == HTTP1_CHUNKED) strcpy(length, "Transfer-Encoding: chunked\r\n");
    if (body_bytes < HTTP1_UNTIL_CLOSE) snprintf(length, sizeof length, "Content-Length: %zu\r\n", body_bytes);

    /* Without X-Accel-Buffering, nginx holds a stream back until its buffer is full. A client of HTTP/1.0 needs
     * "keep-alive". */
    int used = snprintf(to, HTTP1_RESPONSE_HEAD_BYTES_MAX,
                        "HTTP/1.1 %d %s\r\nDate: %s\r\n%sContent-Type: %s\r\n%s%sConnection: %s\r\n\r\n", status,
                        http1_reason(status), date, body_bytes >= HTTP1_UNTIL_CLOSE ? "X-Accel-Buffering: no\r\n" : "",
                        content_type, length, headers, keep_alive ? "keep-alive" : "close");
    lk_assert(used > 0);
    lk_assert(used < HTTP1_RESPONSE_HEAD_BYTES_MAX);
    return (size_t)used;
}
