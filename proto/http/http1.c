/* SPDX-License-Identifier: Apache-2.0 */
/* http1.c - parses a request: request line, header lines, body. */
#include "proto/http/http1.h"

#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "base/assert.h"
#include "base/text.h"

static const char PREFACE[] = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

enum sniff proto_sniff(const uint8_t *bytes, size_t n)
{
    size_t length = sizeof PREFACE - 1;
    if (n > 0 && memcmp(bytes, PREFACE, n < length ? n : length) != 0) return SNIFF_HTTP1;
    return n < length ? SNIFF_MORE : SNIFF_HTTP2;
}

struct text {
    const char *at;
    size_t bytes;
};

static bool http1_text_equals(struct text text, const char *expected)
{
    return text.bytes == strlen(expected) && memcmp(text.at, expected, text.bytes) == 0;
}

/* Compare without case, for header names and the words of Connection. */
static bool http1_word_equals(struct text text, const char *expected)
{
    return text.bytes == strlen(expected) && strncasecmp(text.at, expected, text.bytes) == 0;
}

static bool is_token_char(char c)
{
    if ((c >= '0' && c <= '9') || (c >= 'A' && c <= 'Z') || (c >= 'a' && c <= 'z')) return true;
    return c != 0 && strchr("!#$%&'*+-.^_`|~", c) != NULL;
}

static bool is_token(struct text text)
{
    for (size_t i = 0; i < text.bytes; i++)
        if (!is_token_char(text.at[i])) return false;
    return text.bytes > 0;
}

/* Whether a header value has no control characters except tab. CR, LF and NUL are the important ones. */
static bool is_value(struct text text)
{
    for (size_t i = 0; i < text.bytes; i++) {
        uint8_t byte = (uint8_t)text.at[i];
        if ((byte < 0x20 && byte != '\t') || byte == 0x7f) return false;
    }
    return true;
}

/* Split the text at the first c. *ret gets the part before c, and *text keeps the part after it. False: there is no
 * c. */
static bool http1_split(struct text *text, char c, struct text *ret)
{
    const char *found = memchr(text->at, c, text->bytes);
    if (found == NULL) return false;
    *ret = (struct text){text->at, (size_t)(found - text->at)};
    text->bytes -= ret->bytes + 1;
    text->at = found + 1;
    return true;
}

static struct text http1_trimmed(struct text text)
{
    while (text.bytes > 0 && (text.at[0] == ' ' || text.at[0] == '\t')) {
        text.at++;
        text.bytes--;
    }
    while (text.bytes > 0 && (text.at[text.bytes - 1] == ' ' || text.at[text.bytes - 1] == '\t')) text.bytes--;
    return text;
}

/* Take the next line of the head, which ends with CR LF. A CR or LF inside the line is refused by the later checks. */
static bool take_line(struct text *head, struct text *ret)
{
    if (!http1_split(head, '\n', ret)) return false;
    if (ret->bytes == 0 || ret->at[ret->bytes - 1] != '\r') return false;
    ret->bytes--;
    return true;
}

/* The relevant content of the header lines. */
struct head {
    int minor; /* x in HTTP/1.x */
    unsigned hosts, lengths;
    bool close, keep_alive, encoded, expects, expects_other, has_origin, refuses_to_wait;
    size_t length;
    struct text host, key, timeout, last_event_id;
};

static int parse_request_line(struct text line, struct head *head, struct http1_request *ret)
{
    struct text method, target;
    if (!http1_split(&line, ' ', &method) || !http1_split(&line, ' ', &target)) return 400;
    if (!is_token(method)) return 400;
    if (line.bytes != 8 || memcmp(line.at, "HTTP/", 5) != 0 || line.at[6] != '.') return 400;
    if (line.at[5] < '0' || line.at[5] > '9' || line.at[7] < '0' || line.at[7] > '9') return 400;
    if (line.at[5] != '1') return 505;
    head->minor = line.at[7] - '0';
    if (target.bytes == 0 || target.at[0] != '/') return 400;
    for (size_t i = 0; i < target.bytes; i++)
        if ((uint8_t)target.at[i] <= 0x20 || (uint8_t)target.at[i] >= 0x7f) return 400;
    if (http1_text_equals(method, "GET"))
        ret->method = HTTP1_GET;
    else if (http1_text_equals(method, "HEAD"))
        ret->method = HTTP1_HEAD;
    else if (http1_text_equals(method, "POST"))
        ret->method = HTTP1_POST;
    else
        return 501;
    struct text path = target;
    bool has_query = http1_split(&target, '?', &path);
    ret->path = path.at;
    ret->path_bytes = path.bytes;
    ret->query = target.at;
    ret->query_bytes = has_query ? target.bytes : 0;
    return 0;
}

static int parse_length(struct text value, struct head *head)
{
    if (value.bytes == 0) return 400;
    size_t length = 0;
    for (size_t i = 0; i < value.bytes; i++) {
        if (value.at[i] < '0' || value.at[i] > '9') return 400;
        if (length <= HTTP1_BODY_BYTES_MAX) length = length * 10 + (size_t)(value.at[i] - '0');
    }
    head->length = length;
    head->lengths++;
    return 0;
}

static void parse_connection(struct text value, struct head *head)
{
    struct text word;
    for (bool more = true; more;) {
        more = http1_split(&value, ',', &word);
        word = http1_trimmed(more ? word : value);
        if (http1_word_equals(word, "close")) head->close = true;
        if (http1_word_equals(word, "keep-alive")) head->keep_alive = true;
    }
}

static int http1_parse_header(struct text line, struct head *head)
{
    struct text name;
    if (!http1_split(&line, ':', &name)) return 400;
    if (!is_token(name)) return 400; /* also refuses folded lines and a space before the colon */
    struct text value = http1_trimmed(line);
    if (!is_value(value)) return 400;
    if (http1_word_equals(name, "content-length")) return parse_length(value, head);
    if (http1_word_equals(name, "host")) {
        head->host = value;
        head->hosts++;
    }
    if (http1_word_equals(name, "idempotency-key")) {
        if (head->key.at != NULL) return 400;
        head->key = value;
    }
    if (http1_word_equals(name, "connection"))
        parse_connection(value, head);
    else if (http1_word_equals(name, "transfer-encoding"))
        head->encoded = true;
    else if (http1_word_equals(name, "expect") && http1_word_equals(value, "100-continue"))
        head->expects = true;
    else if (http1_word_equals(name, "expect"))
        head->expects_other = true;
    else if (http1_word_equals(name, "origin"))
        head->has_origin = true;
    else if (http1_word_equals(name, "grpc-timeout"))
        head->timeout = value;
    else if (http1_word_equals(name, "last-event-id"))
        head->last_event_id = value;
    else if (http1_word_equals(name, "lockstep-wait"))
        head->refuses_to_wait = http1_word_equals(value, "no");
    return 0;
}

static int http1_head_check(const struct head *head)
{
    if (head->hosts > 1 || (head->hosts == 0 && head->minor > 0)) return 400;
    if (head->lengths > 1 || (head->lengths > 0 && head->encoded)) return 400;
    if (head->encoded) return 501;
    if (head->expects_other) return 417;
    if (head->length > HTTP1_BODY_BYTES_MAX) return 413;
    return 0;
}

int http1_parse(const uint8_t *bytes, size_t n, struct http1_request *ret, size_t *used)
{
    struct head head = {.host = {"", 0}};
    struct http1_request request = {0};
    struct text line, rest = {(const char *)bytes, n < HTTP1_HEAD_BYTES_MAX ? n : HTTP1_HEAD_BYTES_MAX};
    const char *end = rest.bytes > 0 ? memmem(rest.at, rest.bytes, "\r\n\r\n", 4) : NULL;
    if (end == NULL) {
        /* Refuse bytes that cannot be HTTP at once, before they fill the buffer. */
        if (n > 0 && !is_token_char(rest.at[0])) return 400;
        return n >= HTTP1_HEAD_BYTES_MAX ? 431 : 0;
    }
    rest.bytes = (size_t)(end - rest.at) + 2;
    size_t head_bytes = rest.bytes + 2;
    if (!take_line(&rest, &line)) return 400;
    int status = parse_request_line(line, &head, &request);
    while (status == 0 && rest.bytes > 0) status = take_line(&rest, &line) ? http1_parse_header(line, &head) : 400;
    if (status == 0) status = http1_head_check(&head);
    if (status != 0) return status;
    if (n - head_bytes < head.length) return head.expects && head.minor > 0 ? 100 : 0;
    request.host = head.host.at;
    request.host_bytes = head.host.bytes;
    request.body = bytes + head_bytes;
    request.body_bytes = head.length;
    request.idempotency_key = (struct grpc_text){head.key.at, head.key.bytes};
    request.grpc_timeout = (struct grpc_text){head.timeout.at, head.timeout.bytes};
    request.last_event_id = (struct grpc_text){head.last_event_id.at, head.last_event_id.bytes};
    request.has_origin = head.has_origin;
    request.refuses_to_wait = head.refuses_to_wait;
    request.takes_chunks = head.minor > 0;
    request.keep_alive = !head.close && (head.minor > 0 || head.keep_alive);
    *ret = request;
    *used = head_bytes + head.length;
    return 200;
}

bool http1_query_number(const struct http1_request *request, const char *name, uint64_t *ret)
{
    struct text rest = {request->query, request->query_bytes}, value, key;
    for (bool more = true; more;) {
        more = http1_split(&rest, '&', &value);
        if (!more) value = rest;
        if (!http1_split(&value, '=', &key) || !http1_text_equals(key, name)) continue;
        char digits[24];
        text_printable(digits, sizeof digits, value.at, value.bytes);
        return value.bytes < sizeof digits && text_parse_u64(digits, ret);
    }
    return true;
}

bool http1_host_is_public(const struct http1_request *request)
{
    struct text rest = {request->host, request->host_bytes}, name = rest, label;
    (void)http1_split(&rest, ':', &name); /* of an IPv6 address, this leaves a part without a dot */
    if (!http1_split(&name, '.', &label)) return false;
    while (http1_split(&name, '.', &label)) continue;
    bool is_address = name.bytes > 0 && name.at[0] >= '0' && name.at[0] <= '9'; /* no top-level domain begins so */
    return !is_address && !http1_word_equals(name, "localhost") && !http1_word_equals(name, "internal");
}

const char *http1_reason(int status)
{
    switch (status) {
    case 200: return "OK";
    case 202: return "Accepted";
    case 307: return "Temporary Redirect";
    case 400: return "Bad Request";
    case 401: return "Unauthorized";
    case 403: return "Forbidden";
    case 404: return "Not Found";
    case 405: return "Method Not Allowed";
    case 409: return "Conflict";
    case 410: return "Gone";
    case 413: return "Content Too Large";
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

size_t http1_response_head(char *to, int status, const char *content_type, const char *headers, const char *location,
                           size_t body_bytes, bool keep_alive)
{
    char length[48] = "";
    if (body_bytes == HTTP1_CHUNKED) strcpy(length, "Transfer-Encoding: chunked\r\n");
    if (body_bytes < HTTP1_UNTIL_CLOSE) snprintf(length, sizeof length, "Content-Length: %zu\r\n", body_bytes);
    const size_t capacity = HTTP1_RESPONSE_HEAD_BYTES_MAX + strlen(location);
    int used = snprintf(to, capacity, "HTTP/1.1 %d %s%s%s\r\nContent-Type: %s\r\n%s%s%s\r\n", status,
                        http1_reason(status), location[0] != 0 ? "\r\nLocation: " : "", location, content_type, length,
                        headers, keep_alive ? "" : "Connection: close\r\n");
    lk_assert(used > 0);
    lk_assert((size_t)used < capacity);
    return (size_t)used;
}
