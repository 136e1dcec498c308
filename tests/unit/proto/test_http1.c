/* SPDX-License-Identifier: Apache-2.0 */
/* test_http1.c - tests which requests the HTTP/1.1 parser accepts, and each refusal's status. Source: RFC 9112. */
#include <string.h>

#include "proto/http/http1.h"
#include "tests/support/unit.h"

static struct pool pool;
static struct pool_budget budget;
static struct http1_reader reader;
static struct http1_request request;
static size_t used;

static void set_up(void)
{
    pool_open(&pool, 1 << 20);
    budget = (struct pool_budget){.pool = &pool, .bytes_max = 1 << 20};
    reader = (struct http1_reader){.budget = &budget, .body_bytes_max = 65536};
}

static void tear_down(void)
{
    http1_reader_reset(&reader);
    ck_assert_uint_eq(budget.bytes, 0);
    pool_close(&pool);
}

TEST_FIXTURE(set_up, tear_down);

static int parse_more(const char *text, size_t n)
{
    return http1_read(&reader, (const uint8_t *)text, n, &request, &used);
}

static int parse(const char *text)
{
    http1_reader_reset(&reader);
    return parse_more(text, strlen(text));
}

/* Each call gets one new byte. `used` is then the sum. */
static int parse_slowly(const char *text)
{
    size_t first = 0;
    int status = 0;
    http1_reader_reset(&reader);
    for (size_t end = 1; status < 200 && end <= strlen(text); end++, first += used)
        status = parse_more(text + first, end - first);
    used = first;
    return status;
}

#define CHUNKED "POST / HTTP/1.1\r\n" HOST "Transfer-Encoding: chunked\r\n\r\n"
#define HOST    "Host: a\r\n"

TEST(a_request_is_parsed)
{
    const char *text =
        "GET /metrics?x=1 HTTP/1.1\r\nhost: 127.0.0.1:7401\r\nUser-Agent: curl/7.88.1\r\nAccept: */*\r\n\r\n";
    ck_assert_int_eq(parse(text), 200);
    ck_assert_int_eq((int)request.method, HTTP1_GET);
    ck_assert_uint_eq(request.path_bytes, 8);
    ck_assert_mem_eq(request.path, "/metrics", 8);
    ck_assert(request.keep_alive);
    ck_assert_uint_eq(request.body_bytes, 0);
    ck_assert_uint_eq(used, strlen(text));
    ck_assert_int_eq(parse("HEAD / HTTP/1.1\r\n" HOST "\r\n"), 200);
    ck_assert_int_eq((int)request.method, HTTP1_HEAD);
}

TEST(every_beginning_of_a_request_is_incomplete)
{
    const char *text = "POST /x HTTP/1.1\r\n" HOST "Content-Length: 5\r\n\r\nhello";
    ck_assert_int_eq(parse_slowly(text), 200);
    ck_assert_uint_eq(used, strlen(text));
    ck_assert_int_eq((int)request.method, HTTP1_POST);
    ck_assert_uint_eq(request.body_bytes, 5);
    ck_assert_mem_eq(request.body, "hello", 5);
}

TEST(a_client_that_expects_100_is_asked_for_its_body)
{
#define EXPECTING "Content-Length: 1\r\nExpect: 100-Continue\r\n\r\n"
    ck_assert_int_eq(parse("POST / HTTP/1.1\r\n" HOST EXPECTING), 100);
    ck_assert_int_eq(parse_more("", 0), 0);
    ck_assert_int_eq(parse("POST / HTTP/1.1\r\n" HOST EXPECTING "a"), 200);
    ck_assert_int_eq(parse("POST / HTTP/1.0\r\n" EXPECTING), 0);
}

TEST_LOOP(chunks_are_joined_and_their_extensions_and_trailers_are_dropped, 0, 2)
{
    const char *text =
        CHUNKED "2\r\n \n\r\n00A;a;c=\"d\";e=f\r\n\r\n0\r\n\r\nxyz\r\n0\r\nHosts: 1\r\nEmpty:\r\n\r\nGET";
    ck_assert_msg((_i == 0 ? parse : parse_slowly)(text) == 200, "%s", reader.why);
    ck_assert_str_eq(text + used, "GET");
    ck_assert_uint_eq(request.body_bytes, 12);
    ck_assert_mem_eq(request.body, " \n\r\n0\r\n\r\nxyz", 12);
    ck_assert(request.keep_alive);
    ck_assert_int_eq(parse_more("GET", 3), 200);
    ck_assert_uint_eq(used, 0);
}

TEST(a_body_takes_memory_as_it_comes_and_has_limits)
{
    static char text[HTTP1_HEAD_BYTES_MAX];
    memset(text, 'a', sizeof text);
    ck_assert_int_eq(parse("POST / HTTP/1.1\r\n" HOST "Content-Length: 65536\r\n\r\na"), 0);
    ck_assert_uint_lt(budget.bytes, 4096);
    budget.bytes_max = 4096;
    ck_assert_int_eq(parse_more(text, sizeof text), 429);
    ck_assert_int_eq(parse(CHUNKED "1;"), 0);
    ck_assert_int_eq(parse_more(text, sizeof text), 431);
    reader.body_bytes_max = 3;
    ck_assert_int_eq(parse(CHUNKED "2\r\nab\r\n1\r\nc\r\n0\r\n\r\n"), 200);
    ck_assert_int_eq(parse(CHUNKED "2\r\nab\r\n2\r\ncd"), 413);
}

TEST(every_form_that_a_server_must_take_is_read)
{
    static const char *const rows[][4] = {
        {"GET http://b:1/c?d HTTP/1.1\r\n" HOST "\r\n", "b:1", "/c", "d"},
        {"GET HTTPS://[::1]?d/e HTTP/1.1\r\n" HOST "\r\n", "[::1]", "/", "d/e"},
        {"\r\n\r\nGET //c HTTP/1.1\r\nHost:\t a \t\r\nX: \xff\r\n\r\n", "a", "//c", ""},
        {"GET /?a?b HTTP/1.2\r\nHost:\r\n\r\n", "", "/", "a?b"},
        {"GET / HTTP/1.1\r\n" HOST "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\n\r\n", "a", "/", ""},
        {"POST / HTTP/1.1\r\n" HOST
         "Connection: Upgrade\r\nUpgrade: h2c\r\nContent-Length: 01\r\nContent-Encoding: identity\r\n\r\na",
         "a", "/", ""},
        {"DELETE / HTTP/1.1\r\n" HOST "\r\n", "a", "/", ""},
    };
    for (size_t i = 0; i < 2 * sizeof rows / sizeof *rows; i++) {
        const char *const *row = rows[i / 2];
        ck_assert_msg((i % 2 == 0 ? parse : parse_slowly)(row[0]) == 200, "%s: %s", row[0], reader.why);
        ck_assert_uint_eq(used, strlen(row[0]));
        ck_assert(request.keep_alive && request.takes_chunks);
        ck_assert(slice_is((struct slice){request.host, request.host_bytes}, row[1]));
        ck_assert(slice_is((struct slice){request.path, request.path_bytes}, row[2]));
        ck_assert(slice_is((struct slice){request.query, request.query_bytes}, row[3]));
    }
    ck_assert_int_eq((int)request.method, HTTP1_OTHER);
}

TEST(a_post_without_a_length_has_no_body)
{
    ck_assert_int_eq(parse("POST / HTTP/1.1\r\n" HOST "\r\nGET"), 200);
    ck_assert_uint_eq(request.body_bytes, 0);
}

TEST(pipelined_requests_are_taken_one_by_one)
{
    const char *text = "GET /a HTTP/1.1\r\n" HOST "\r\nGET /b HTTP/1.1\r\n" HOST "\r\n";
    ck_assert_int_eq(parse(text), 200);
    ck_assert_mem_eq(request.path, "/a", 2);
    ck_assert_uint_eq(used, strlen(text) / 2);
    ck_assert_int_eq(parse(text + used), 200);
    ck_assert_mem_eq(request.path, "/b", 2);
}

TEST(keep_alive_is_as_the_version_and_the_connection_header_say)
{
    ck_assert_int_eq(parse("GET / HTTP/1.1\r\n" HOST "Connection: close\r\n\r\n"), 200);
    ck_assert(!request.keep_alive);
    ck_assert_int_eq(parse("GET / HTTP/1.1\r\n" HOST "Connection: TE, Close\r\n\r\n"), 200);
    ck_assert(!request.keep_alive);
    ck_assert_int_eq(parse("GET / HTTP/1.0\r\n\r\n"), 200);
    ck_assert(!request.keep_alive);
    ck_assert_int_eq(parse("GET / HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n"), 200);
    ck_assert(request.keep_alive);
}

static const struct {
    const char *text;
    int status;
} refused[] = {
    {"\x16\x03\x01\x02\x01", 400}, /* a TLS client */
    {" GET / HTTP/1.1\r\n" HOST "\r\n", 400},
    {"GET / HTTP/1.1\n" HOST "\n\r\n\r\n", 400}, /* bare LF */
    {"GET / HTTP/1.1\r\nHost: a\nX: b\r\n\r\n", 400},
    {"GET / HTTP/1.1\r\nHost: a\rX: b\r\n\r\n", 400},      /* bare CR */
    {"GET / HTTP/1.1\r\n" HOST "X: a\r\n b\r\n\r\n", 400}, /* a folded line */
    {"GET / HTTP/1.1\r\n" HOST "X : a\r\n\r\n", 400},      /* space before the colon */
    {"GET / HTTP/1.1\r\n" HOST ": a\r\n\r\n", 400},
    {"GET / HTTP/1.1\r\n" HOST "X\r\n\r\n", 400},
    {"GET / HTTP/1.1\r\n" HOST "X: \x01\r\n\r\n", 400},
    {"GET / HTTP/1.1\r\n\r\n", 400},              /* no Host */
    {"GET / HTTP/1.1\r\n" HOST HOST "\r\n", 400}, /* two Host headers */
    {"GET  / HTTP/1.1\r\n" HOST "\r\n", 400},
    {"GET / HTTP/1.1 \r\n" HOST "\r\n", 400},
    {"GET /\r\n" HOST "\r\n", 400},
    {"GET / HTTP/1.x\r\n" HOST "\r\n", 400},
    {"GET / HTTP/2.0\r\n" HOST "\r\n", 505},
    {"GET http://user@a/ HTTP/1.1\r\n" HOST "\r\n", 400},
    {"GET http:///a HTTP/1.1\r\n" HOST "\r\n", 400},
    {"GET ftp://a/ HTTP/1.1\r\n" HOST "\r\n", 400},
    {"GET /a#b HTTP/1.1\r\n" HOST "\r\n", 400},
    {"GET / RTSP/1.0\r\n" HOST "\r\n", 400},
    {"GET / HTTP/1.1\r\nHost: a b\r\n\r\n", 400},
    {"GET / HTTP/1.1\r\n " HOST "\r\n", 400},
    {"GET / HTTP/1.0\n\n", 400},
    {"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 505},
    {"GET /\x80 HTTP/1.1\r\n" HOST "\r\n", 400},
    {"BREW / HTTP/1.1\r\n" HOST "\r\n", 501},
    {"OPTIONS * HTTP/1.1\r\n" HOST "\r\n", 501},
    {"CONNECT a:1 HTTP/1.1\r\n" HOST "\r\n", 501},
    {"G@T / HTTP/1.1\r\n" HOST "\r\n", 400},
    {"POST / HTTP/1.1\r\n" HOST "Idempotency-Key: a\r\nIdempotency-Key: b\r\n\r\n", 400},
    {"POST / HTTP/1.1\r\n" HOST "Content-Length: 1\r\nContent-Length: 1\r\n\r\na", 400},
    {"POST / HTTP/1.1\r\n" HOST "Content-Length: 1, 1\r\n\r\na", 400},
    {"POST / HTTP/1.1\r\n" HOST "Content-Length: +1\r\n\r\na", 400},
    {"POST / HTTP/1.1\r\n" HOST "Content-Length: -1\r\n\r\na", 400},
    {"POST / HTTP/1.1\r\n" HOST "Content-Length:\r\n\r\na", 400},
    {"POST / HTTP/1.1\r\n" HOST "Content-Length: 0x1\r\n\r\na", 400},
    {"POST / HTTP/1.1\r\n" HOST "Content-Length: 65537\r\n\r\n", 413},
    {"POST / HTTP/1.1\r\n" HOST "Content-Length: 18446744073709551617\r\n\r\na", 400}, /* 2^64 + 1 */
    {"POST / HTTP/1.1\r\n" HOST "Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", 501},
    {"POST / HTTP/1.1\r\n" HOST "Transfer-Encoding: chunked, gzip\r\n\r\n0\r\n\r\n", 400},
    {"POST / HTTP/1.1\r\n" HOST "Transfer-Encoding: xchunked\r\n\r\n0\r\n\r\n", 400},
    {"POST / HTTP/1.1\r\n" HOST "Transfer-Encoding:\r\n\r\n0\r\n\r\n", 400},
    {"POST / HTTP/1.1\r\n" HOST "X:\rxTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400},
    {"POST / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400},
    {CHUNKED "1\na\r\n0\r\n\r\n", 400},
    {CHUNKED "1\rxa\r\n0\r\n\r\n", 400},
    {CHUNKED "1;a=\"\n\"\r\na\r\n0\r\n\r\n", 400},
    {CHUNKED "1\r\naxx0\r\n\r\n", 400},
    {CHUNKED "1\r\na\n0\r\n\r\n", 400},
    {CHUNKED "0x1\r\na\r\n0\r\n\r\n", 400},
    {CHUNKED "10000000000000001\r\na\r\n0\r\n\r\n", 400},
    {CHUNKED "0\r\n\n", 400},
    {CHUNKED "0\r\nX: a\r\n b\r\n\r\n", 400},
    {CHUNKED "0\r\nIdempotency-Key: a\r\n\r\n", 400},
    {"POST / HTTP/1.1\r\n" HOST "Content-Encoding: gzip\r\n\r\n", 415},
    {"POST / HTTP/1.1\r\n" HOST "If-Match: \"7\"\r\n\r\n", 412},
    {"POST / HTTP/1.1\r\n" HOST "Lockstep-Wait: false\r\n\r\n", 400},
    {"POST / HTTP/1.1\r\n" HOST "Lockstep-Key-Minutes: 5\r\n\r\n", 400},
    {"POST / HTTP/1.1\r\n" HOST "Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400},
    {"POST / HTTP/1.1\r\n" HOST "Content-Length: 1\r\nExpect: more\r\n\r\n", 417},
};

TEST(what_two_parsers_could_see_differently_is_refused)
{
    for (size_t i = 0; i < sizeof refused / sizeof refused[0]; i++) {
        const int status = parse(refused[i].text);
        ck_assert_msg(status == refused[i].status, "%d for %s: %s", status, refused[i].text, reader.why);
        ck_assert_msg(parse_slowly(refused[i].text) == status, "%s", refused[i].text);
    }
    http1_reader_reset(&reader);
    ck_assert_int_eq(parse_more("GET /\0 HTTP/1.1\r\n" HOST "\r\n", 28), 400);
}

TEST(a_head_over_8_KiB_is_refused_without_waiting_for_its_end)
{
    static char text[HTTP1_HEAD_BYTES_MAX];
    memset(text, 'A', sizeof text);
    ck_assert_int_eq(parse_more(text, sizeof text - 1), 0);
    ck_assert_int_eq(parse_more(text, sizeof text), 414);
    text[20] = '\n';
    ck_assert_int_eq(parse_more(text, sizeof text), 431);
}

TEST(a_connection_is_told_by_its_first_bytes)
{
    const char *preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    for (size_t n = 0; n < 24; n++) ck_assert_int_eq((int)proto_sniff((const uint8_t *)preface, n), SNIFF_MORE);
    ck_assert_int_eq((int)proto_sniff((const uint8_t *)preface, 24), SNIFF_HTTP2);
    ck_assert_int_eq((int)proto_sniff((const uint8_t *)"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\nmore", 28), SNIFF_HTTP2);
    ck_assert_int_eq((int)proto_sniff((const uint8_t *)"P", 1), SNIFF_MORE);
    ck_assert_int_eq((int)proto_sniff((const uint8_t *)"PO", 2), SNIFF_HTTP1);
    ck_assert_int_eq((int)proto_sniff((const uint8_t *)"\x16", 1), SNIFF_HTTP1);
}

TEST(a_response_head_is_written)
{
    char head[HTTP1_RESPONSE_HEAD_BYTES_MAX];
    size_t n = http1_response_head(head, 404, "text/plain", "Allow: GET\r\n", 3, false, 784111777);
    const char *expected = "HTTP/1.1 404 Not Found\r\nDate: Sun, 06 Nov 1994 08:49:37 GMT\r\n"
                           "Content-Type: text/plain\r\nContent-Length: 3\r\n"
                           "Allow: GET\r\nConnection: close\r\n\r\n";
    ck_assert_uint_eq(n, strlen(expected));
    ck_assert_mem_eq(head, expected, n);
    (void)http1_response_head(head, 200, "text/plain", "", HTTP1_CHUNKED, true, 0);
    ck_assert(strstr(head, "\r\nX-Accel-Buffering: no\r\n") != NULL &&
              strstr(head, "\r\nConnection: keep-alive\r\n") != NULL);
}

TEST(public_host_names_are_told_from_addresses_and_local_names)
{
    static const char *const local[] = {"",           "n1",     "localhost:1", "a.LOCALHOST", "host.docker.internal:1",
                                        "10.0.0.1:1", "[::1]:1"};
    static const char *const public[] = {"a.example", "a.example.:1", "localhost.example", "127.0.0.1.example:1",
                                         "a.notlocalhost"};
    for (size_t i = 0; i < sizeof local / sizeof *local; i++)
        ck_assert(!http1_host_is_public(&(struct http1_request){.host = local[i], .host_bytes = strlen(local[i])}));
    for (size_t i = 0; i < sizeof public / sizeof *public; i++)
        ck_assert(http1_host_is_public(&(struct http1_request){.host = public[i], .host_bytes = strlen(public[i])}));
}
