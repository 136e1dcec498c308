/* SPDX-License-Identifier: Apache-2.0 */
/* load.c - one client for the machine kv and for etcd's API, so that both get the same keys and values at the same price.
 *
 *   bench_load kv|sql|shop|bank|tpcc|etcd put|batch|get PORT,... [NAME=VALUE...]
 *
 * `width` requests are in flight, and take turns among the keys and, in another order, the connections to 127.0.0.1.
 *   put, get  a unary call. The commands of kv have sessions, and reads are linearizable by default.
 *   batch     many puts: a message of ProposeStream for kv, and a transaction for etcd
 * For sql, put and get are those of kv, with the INSERT and the SELECT of sql_workload.h.
 * For shop, a put is a PlaceOrder of examples/shop, and `keys` is the number of items. It has no session.
 * For bank and tpcc, a put is a request of services/requests.h, and `first` is the seed. They have no session either.
 * With `script=FILE`, shop makes the calls in that file instead, which may be those of any service.
 * With `transfers`, a put of kv is a command of ledger.c instead, and `keys` is the number of accounts.
 * With LOCKSTEP_CA, LOCKSTEP_CERTIFICATE and LOCKSTEP_KEY in the environment, all connections use mutual TLS.
 * The program prints a line when it begins, and its figures as JSON when it has ended. SIGTERM ends it early.
 * A failed call ends the program with an error, unless the calls have a `deadline` or `may_fail`. */
#include <arpa/inet.h>
#include <endian.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <time.h>

#include "base/histogram.h"
#include "lockstep/wire.h"
#include "proto/grpc/client.h"
#include "proto/tls/socket.h"
#include "tests/bench/host_pauses.h"
#include "tests/bench/ledger.h"
#include "tests/bench/services/requests.h"
#include "tests/bench/sql_workload.h"

enum { PORTS_MAX = 8, STREAMS_PER_CONNECTION = 100, EVENTS_MAX = 256, SECOND_NS = 1000000000, SILENCE_MS_MAX = 60000 };
enum { PREFIX_BYTES_MAX = 32, KEY_DIGITS = 8, VALUE_BYTES_MAX = 1 << 20, IO_BYTES = 256 << 10 };
enum { RANGE_KVS = 2, KV_CODE = 2, KV_APPLIED = 1, KV_EVENTS = 1 };
enum mode { MODE_PUT, MODE_BATCH, MODE_GET, MODES };
enum { IDEMPOTENCY_NONE, IDEMPOTENCY_DATED, IDEMPOTENCY_RANDOM };
enum { SHOP_CUSTOMERS = 1000000, SHOP_RESTOCK_QUANTITY = 1000000000 };

static const struct {
    const char *name, *kv_path, *etcd_path;
} modes[MODES] = {
    [MODE_PUT] = {"put", "/lockstep.v1.Lockstep/Propose", "/etcdserverpb.KV/Put"},
    [MODE_BATCH] = {"batch", "/lockstep.v1.Lockstep/ProposeStream", "/etcdserverpb.KV/Txn"},
    [MODE_GET] = {"get", "/lockstep.v1.Lockstep/Query", "/etcdserverpb.KV/Range"},
};

static const char *prefix = "small";
/* What is left of the script. Each call is a path, a zero byte, a byte with the size of the request, and the request. */
static const char *script;
static uint64_t key_count = 10000, value_bytes = 64, width = 1, batch = 1, connections_per_port = 1, stride = 1;
static uint64_t requests_max = UINT64_MAX, duration_ms = 3600000, rate, victim, victim_signal;
static uint64_t first_key, watchers, event_count, consistency, transfers, deadline_ms, work_us;
static uint64_t idempotency, restocks, may_fail, watches_host, slow_ms, contends, caller_count;

static const struct {
    const char *name;
    uint64_t *value;
} settings[] = {
    {"keys", &key_count},
    {"first", &first_key},
    {"stride", &stride}, /* from one key to the next; a large prime scatters the keys */
    {"bytes", &value_bytes},
    {"width", &width},
    {"batch", &batch},         /* puts in a request of the mode `batch` */
    {"transfers", &transfers}, /* in a command of ledger.c; their ids begin at `first` */
    {"connections", &connections_per_port},
    {"watchers", &watchers},       /* kv only: so many streams get all events, and the run ends with the last event */
    {"consistency", &consistency}, /* of the reads of sql, as a number of the enum Consistency */
    {"requests", &requests_max},
    {"ms", &duration_ms},
    /* Requests a second: an open loop. A latency begins when its request was due, so a stall counts for every request
     * that it delays. */
    {"rate", &rate},
    /* For overload. Calls have this deadline in ms and no session, and may fail. A latency begins when its request is
     * sent, and requests that are overdue at the end are not sent. */
    {"deadline", &deadline_ms},
    {"work", &work_us},            /* a put or get of kv is a request of sleeper.c instead */
    {"idempotency", &idempotency}, /* 1 = dated keys, and 2 = random keys, instead of sessions */
    {"restock", &restocks},        /* a put of shop is a Restock instead */
    {"contended", &contends},      /* the transfers of bank favour a few accounts */
    {"callers", &caller_count},    /* act as a proxy, and name so many callers in turn */
    {"may_fail", &may_fail},       /* count failed calls, and continue */
    {"host", &watches_host},       /* also report the latency of the calls that met no pause of the host */
    {"slow", &slow_ms},            /* print the times of calls that take so many ms, to find them in a trace */
    /* A failover: send this process the signal, ignore failed calls, and end at the first success. */
    {"victim", &victim},
    {"signal", &victim_signal},
};

struct flight {
    uint64_t began_ns;
    bool is_awaited, adds_record, rolls_back; /* the last two as in struct bench_request */
    struct flight *next;                      /* among the idle flights, or in the order of a stream */
};

struct connection {
    struct tls_socket socket;
    bool is_blocked, is_listed;
    struct connection *next_listed;
    struct grpc_client *codec;
    uint64_t session, seq;
    struct grpc_client_call *stream;
    struct flight *oldest, *newest; /* on the stream */
    size_t out_at, out_end;
    uint8_t out[IO_BYTES];
};

static bool is_kv, is_sql, is_shop, is_bank, is_tpcc, is_service, has_begun;
static const char *mode_path;
static enum mode mode;
static struct connection *connections, *listed; /* listed: the connections that may have bytes to write */
static struct flight *flights, *idle;
static uint64_t connection_count, calling_count; /* the watchers have the connections after calling_count */
static uint64_t began_ns, started, finished, failed, prepared, key_number;
static uint64_t good;            /* calls that succeeded in time, after the first deadline and before the end */
static uint64_t records;         /* the orders and payments that were acknowledged */
static uint64_t last_failure_ns; /* when the latest call that failed was sent, since began_ns */
static uint8_t *values;          /* random characters, twice as many as a value can have */
static size_t key_bytes;
static struct histogram latency, undisturbed_latency;
static struct tls_context *tls_context; /* NULL = plain text */
static int epoll_fd;
static volatile sig_atomic_t is_stopped;

static uint64_t now_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * SECOND_NS + (uint64_t)now.tv_nsec;
}

static void need(bool holds, const char *what)
{
    if (holds) return;
    fprintf(stderr, "bench_load: %s\n", what);
    exit(1);
}

static void need_success(int rc)
{
    if (rc != 0) need(false, lockstep_error_text(rc));
}

/* --- requests --- */

static uint8_t *key_put(uint8_t *to)
{
    uint64_t number = (first_key + key_number++ * stride) % key_count;
    to = mempcpy(to, prefix, key_bytes - 1 - KEY_DIGITS);
    *to++ = '/';
    for (int i = KEY_DIGITS - 1; i >= 0; i--, number /= 10) to[i] = (uint8_t)('0' + number % 10);
    return to + KEY_DIGITS;
}

static const uint8_t *value_next(void)
{
    return values + key_number * 7919 % VALUE_BYTES_MAX;
}

static uint8_t *session_put(uint8_t *to, struct connection *connection)
{
    if (connection->session == 0) return to;
    return lockstep_wire_put_fixed64(lockstep_wire_put_fixed64(to, 2, connection->session), 3, ++connection->seq);
}

static uint8_t *sql_request_put(uint8_t *to, struct connection *connection)
{
    char sql[WORKLOAD_BYTES_MAX];
    const size_t bytes = workload_write(sql, mode == MODE_GET ? WORKLOAD_SELECT : WORKLOAD_INSERT, key_number++);
    to = lockstep_wire_put_bytes(to, 1, sql, bytes);
    return mode == MODE_GET ? lockstep_wire_put_uint(to, 3, consistency) : session_put(to, connection);
}

static uint8_t *ledger_request_put(uint8_t *to, struct connection *connection)
{
    to = lockstep_wire_put_head(to, 1, transfers * sizeof(struct ledger_transfer));

    for (uint64_t i = 0; i < transfers; i++) {
        struct ledger_transfer transfer = {.id = htobe64(first_key + key_number++), .amount = 1 + i};
        transfer.accounts[LEDGER_DEBIT] = (uint64_t)random() % key_count;
        transfer.accounts[LEDGER_CREDIT] = (uint64_t)random() % key_count;
        memcpy(transfer.details, value_next(), sizeof(uint64_t));
        to = mempcpy(to, &transfer, sizeof transfer);
    }
    return session_put(to, connection);
}

/* A permutation of the numbers, so that the results look random and never repeat. Source: SplitMix64. */
static uint64_t scattered(uint64_t number)
{
    number = (number ^ number >> 30) * UINT64_C(0xbf58476d1ce4e5b9);
    number = (number ^ number >> 27) * UINT64_C(0x94d049bb133111eb);
    return number ^ number >> 31;
}

static char *digits_put(char *to, uint64_t number, unsigned base, int count)
{
    for (int i = count - 1; i >= 0; i--, number /= base) to[i] = "0123456789abcdef"[number % base];
    return to + count;
}

static uint8_t *shop_request_put(uint8_t *to)
{
    const uint64_t number = first_key + key_number++;
    char id[16], customer[6], sku[4];
    digits_put(id, scattered(number), 16, sizeof id);
    digits_put(customer, scattered(~number) % SHOP_CUSTOMERS, 10, sizeof customer);
    digits_put(sku, number % key_count, 10, sizeof sku);

    if (restocks)
        return lockstep_wire_put_uint(lockstep_wire_put_bytes(to, 1, sku, sizeof sku), 2, SHOP_RESTOCK_QUANTITY);

    to = lockstep_wire_put_bytes(to, 1, id, sizeof id);
    to = lockstep_wire_put_bytes(to, 2, customer, sizeof customer);
    to = lockstep_wire_put_bytes(to, 3, sku, sizeof sku);
    return lockstep_wire_put_uint(to, 4, 1);
}

static uint8_t *script_request_put(uint8_t *to)
{
    const char *size = script + strlen(script) + 1;
    const uint8_t bytes = (uint8_t)*size;
    need(script[0] != 0 && bytes <= value_bytes, "the script has too few calls, or one that exceeds `bytes`");

    script = size + 1 + bytes;
    key_number++;
    return mempcpy(to, size + 1, bytes);
}

/* The key of the next request, as the channel files generate it. It is valid until the next call. */
static struct slice idempotency_key_next(void)
{
    static char key[64];
    char *end = key;

    if (idempotency == IDEMPOTENCY_DATED) {
        struct timespec now;
        clock_gettime(CLOCK_REALTIME, &now);
        const uint64_t date_ms = (uint64_t)now.tv_sec * 1000 + (uint64_t)now.tv_nsec / 1000000;
        end = digits_put(stpcpy(end, "lockstep-"), date_ms, 10, 13);
        *end++ = '-';
    }

    end = digits_put(end, scattered(began_ns + key_number), 16, 16);
    end = digits_put(end, scattered(key_number), 16, 16);
    return (struct slice){key, (size_t)(end - key)};
}

static uint8_t *kv_request_put(uint8_t *to, struct connection *connection)
{
    if (work_us > 0) {
        char digits[24];
        return lockstep_wire_put_bytes(to, 1, digits, (size_t)snprintf(digits, sizeof digits, "%" PRIu64, work_us));
    }

    if (script != NULL) return script_request_put(to);
    if (is_shop) return shop_request_put(to);
    if (is_sql) return sql_request_put(to, connection);
    if (transfers > 0) return ledger_request_put(to, connection);
    if (mode == MODE_GET) return key_put(mempcpy(lockstep_wire_put_head(to, 1, 4 + key_bytes), "get ", 4));
    size_t command_bytes = 4 + key_bytes + 1 + value_bytes;
    if (mode == MODE_BATCH)
        to = lockstep_wire_put_head(to, 1,
                                    lockstep_wire_bytes_bytes(command_bytes) + 2 * lockstep_wire_fixed64_bytes(1));
    to = key_put(mempcpy(lockstep_wire_put_head(to, 1, command_bytes), "put ", 4));
    *to++ = ' ';
    to = mempcpy(to, value_next(), value_bytes);
    return session_put(to, connection);
}

static uint8_t *etcd_request_put(uint8_t *to)
{
    size_t put_bytes = lockstep_wire_bytes_bytes(key_bytes) + lockstep_wire_bytes_bytes(value_bytes);
    if (mode == MODE_BATCH) /* TxnRequest.success, and in it RequestOp.request_put */
        to = lockstep_wire_put_head(lockstep_wire_put_head(to, 2, lockstep_wire_bytes_bytes(put_bytes)), 2, put_bytes);
    to = key_put(lockstep_wire_put_head(to, 1, key_bytes));
    if (mode == MODE_GET) return to;
    return lockstep_wire_put_bytes(to, 2, value_next(), value_bytes);
}

static void connection_list(struct connection *connection)
{
    if (connection->is_listed) return;
    connection->is_listed = true;
    connection->next_listed = listed;
    listed = connection;
}

static struct grpc_client_call *call_start(struct connection *connection, const char *path, struct flight *flight)
{
    /* On a busy host, a queue of large commands can take longer than the server's default deadline. */
    const uint64_t timeout_ns = (transfers > 0 ? SILENCE_MS_MAX : deadline_ms) * 1000000;

    struct grpc_pair headers[2] = {};
    size_t count = 0;
    if (idempotency != IDEMPOTENCY_NONE && flight != NULL)
        headers[count++] = (struct grpc_pair){{"idempotency-key", strlen("idempotency-key")}, idempotency_key_next()};

    char caller[16];
    if (caller_count > 0) {
        digits_put(caller, scattered(started % caller_count), 16, sizeof caller);
        headers[count++] = (struct grpc_pair){{"lockstep-caller", strlen("lockstep-caller")}, {caller, sizeof caller}};
    }

    struct grpc_client_call *call;
    need_success(grpc_client_start(connection->codec, path, timeout_ns, headers, count, flight, &call));
    connection_list(connection);
    return call;
}

static void transaction_start(struct connection *connection, struct flight *flight)
{
    struct bench_request request;
    if (is_bank)
        bench_request_transfer(&request, contends);
    else
        bench_request_tpcc(&request);

    key_number++;
    flight->adds_record = request.adds_record;
    flight->rolls_back = request.rolls_back;

    struct grpc_client_call *call = call_start(connection, request.path, flight);
    need_success(grpc_client_message(call, request.bytes, request.size));
    grpc_client_half_close(call);
}

static void flight_start(struct flight *flight, uint64_t due_ns)
{
    /* A flight stays with its stream, so that no session exceeds its window. Under overload, it stays with its
     * connection, so that none exceeds its limit of calls. */
    uint64_t number = started++;
    uint64_t turn =
        mode == MODE_BATCH || deadline_ms > 0 ? (uint64_t)(flight - flights) : number + number / calling_count;
    struct connection *connection = &connections[turn % calling_count];
    *flight = (struct flight){.began_ns = deadline_ms > 0 ? now_ns() : due_ns, .is_awaited = true};
    if (is_bank || is_tpcc) {
        transaction_start(connection, flight);
        return;
    }

    flight->adds_record = is_shop && !restocks;
    struct grpc_client_call *call = connection->stream;
    if (call == NULL) {
        call = call_start(connection, script != NULL ? script : mode_path, flight);
    } else {
        *(connection->oldest == NULL ? &connection->oldest : &connection->newest->next) = flight;
        connection->newest = flight;
        connection_list(connection);
    }
    uint8_t *request;
    need_success(grpc_client_claim(call, batch * (value_bytes + 4 * PREFIX_BYTES_MAX), &request));
    uint8_t *end = request;
    for (uint64_t i = 0; i < batch; i++) end = is_kv ? kv_request_put(end, connection) : etcd_request_put(end);
    grpc_client_commit(call, (size_t)(end - request));
    if (connection->stream == NULL) grpc_client_half_close(call);
}

static uint64_t next_due_ns(void)
{
    return rate == 0 ? now_ns() : began_ns + started * SECOND_NS / rate;
}

static bool has_more(void)
{
    if (deadline_ms > 0 && now_ns() >= began_ns + duration_ms * 1000000) return false;
    return started == 0 || (started < requests_max && !is_stopped && next_due_ns() < began_ns + duration_ms * 1000000);
}

static void flights_start(void)
{
    for (uint64_t due_ns; idle != NULL && has_more() && (due_ns = next_due_ns(), due_ns <= now_ns());) {
        struct flight *flight = idle;
        idle = flight->next;
        flight_start(flight, due_ns);
    }
}

static void flight_rest(struct flight *flight)
{
    flight->next = idle;
    idle = flight;
}

/* --- answers --- */

static void flight_judge(const struct flight *flight, bool has_succeeded)
{
    const uint64_t ended_ms = (now_ns() - began_ns) / 1000000, sent_ns = flight->began_ns - began_ns;

    if (!has_succeeded || ended_ms > sent_ns / 1000000 + deadline_ms) {
        failed++;
        last_failure_ns = sent_ns > last_failure_ns ? sent_ns : last_failure_ns;
    } else if (ended_ms >= deadline_ms && ended_ms < duration_ms) {
        good++;
    }
}

/* Print one line for each stall: its first slow call, in the seconds of `perf record -k monotonic`. */
static void flight_report_slow(const struct flight *flight, uint64_t took_ns)
{
    static uint64_t reported_until_ns;
    if (flight->began_ns < reported_until_ns) return;

    reported_until_ns = flight->began_ns + took_ns;
    fprintf(stderr, "slow call: began at %.4f, took %.1f ms%s\n", (double)flight->began_ns / 1e9, (double)took_ns / 1e6,
            host_pauses_affect(flight->began_ns) ? ", and the host paused" : "");
}

static void flight_finish(struct flight *flight)
{
    need(flight != NULL && flight->is_awaited, "an answer has come that no request has caused");
    flight->is_awaited = false;

    const uint64_t took_ns = now_ns() - flight->began_ns;
    histogram_add(&latency, took_ns, 1);
    if (watches_host && !host_pauses_affect(flight->began_ns)) histogram_add(&undisturbed_latency, took_ns, 1);
    if (slow_ms > 0 && took_ns >= slow_ms * 1000000) flight_report_slow(flight, took_ns);

    finished++;
    flight_rest(flight);
}

/* The last field with this number; all zero if the message has no such field. */
static struct lockstep_wire_field field_find(const uint8_t *bytes, size_t count, uint32_t number)
{
    struct lockstep_wire_field found = {0}, field;
    for (struct lockstep_wire wire = lockstep_wire_of(bytes, count); lockstep_wire_next(&wire, &field) == 1;)
        if (field.number == number) found = field;
    return found;
}

static void kv_message_came(struct connection *connection, const uint8_t *bytes, size_t count)
{
    if (is_service) return; /* a service rejects a call with a status */

    if (!has_begun) {
        connection->session = field_find(bytes, count, 1).value;
    } else if (mode != MODE_BATCH) {
        need(field_find(bytes, count, KV_CODE).value == 0, "kv has refused a request");
    } else {
        struct lockstep_wire_field result;
        for (struct lockstep_wire wire = lockstep_wire_of(bytes, count); lockstep_wire_next(&wire, &result) == 1;)
            need(field_find(result.bytes, result.count, 1).value == KV_APPLIED, "a command was not applied");
        struct flight *flight = connection->oldest;
        if (flight != NULL) connection->oldest = flight->next;
        flight_finish(flight);
    }
}

static void etcd_message_came(const uint8_t *bytes, size_t count)
{
    uint64_t kvs = 0;
    struct lockstep_wire wire = lockstep_wire_of(bytes, count);
    for (struct lockstep_wire_field field; lockstep_wire_next(&wire, &field) == 1;) kvs += field.number == RANGE_KVS;
    if (mode == MODE_GET) need(kvs == 1, "a key is missing");
}

static void kv_events_came(const uint8_t *bytes, size_t count)
{
    struct lockstep_wire wire = lockstep_wire_of(bytes, count);
    for (struct lockstep_wire_field field; lockstep_wire_next(&wire, &field) == 1;)
        event_count += field.number == KV_EVENTS;
    prepared++;
}

static void message_came(void *owner, struct grpc_client_call *call, const uint8_t *bytes, size_t count)
{
    if (is_kv && (struct connection *)owner >= connections + calling_count)
        kv_events_came(bytes, count);
    else if (is_kv)
        kv_message_came(owner, bytes, count);
    else
        etcd_message_came(bytes, count);
    grpc_client_consumed(call, count);
}

static void call_ended(void *owner, struct grpc_client_call *call, const struct grpc_client_result *result)
{
    (void)owner;
    struct flight *flight = grpc_client_user(call);
    const bool rolls_back = flight != NULL && flight->rolls_back;
    const bool has_succeeded = result->status == (rolls_back ? GRPC_NOT_FOUND : GRPC_OK);
    records += has_succeeded && flight != NULL && flight->adds_record;

    if (deadline_ms > 0 && has_begun) {
        flight_judge(flight, has_succeeded);
        flight_finish(flight);
        return;
    }

    if (has_succeeded) {
        if (has_begun)
            flight_finish(flight);
        else
            prepared++;
        return;
    }
    if (victim == 0 && failed++ == 0)
        fprintf(stderr, "%s: %.*s\n", grpc_status_name(result->status), (int)result->message.size,
                result->message.data);
    need(victim != 0 || may_fail, "a call has failed");
    if (may_fail)
        flight_finish(flight);
    else
        flight_rest(flight);
}

/* --- connections --- */

static void connection_poll_for(struct connection *connection, int operation, bool is_blocked)
{
    struct epoll_event event = {.events = EPOLLIN | (is_blocked ? EPOLLOUT : 0u), .data.ptr = connection};
    need(epoll_ctl(epoll_fd, operation, connection->socket.fd, &event) == 0, "epoll_ctl has failed");
    connection->is_blocked = is_blocked;
}

static void connection_write(struct connection *connection)
{
    need(tls_socket_flush(&connection->socket) == 0, "a connection is broken");

    while (connection->out_at < connection->out_end || grpc_client_wants_write(connection->codec)) {
        if (connection->out_at == connection->out_end) {
            connection->out_at = 0;
            connection->out_end = grpc_client_send(connection->codec, connection->out, IO_BYTES);
            if (connection->out_end == 0) break;
        }
        const struct iovec unsent = {connection->out + connection->out_at, connection->out_end - connection->out_at};
        ssize_t sent = tls_socket_send(&connection->socket, &unsent, 1);
        need(sent > 0 || errno == EAGAIN, "a connection is broken");
        if (sent < 0) break;
        connection->out_at += (size_t)sent;
    }

    /* During the TLS handshake, unsent requests wait for input, not for space in the socket. */
    bool has_unsent = connection->out_at < connection->out_end && tls_socket_is_ready(&connection->socket);
    bool is_blocked = has_unsent || tls_socket_has_output(&connection->socket);
    if (is_blocked != connection->is_blocked) connection_poll_for(connection, EPOLL_CTL_MOD, is_blocked);
}

/* Write, wait for an answer or for the next request of an open loop, and read. */
static void connections_step(void)
{
    static uint8_t in[IO_BYTES];
    struct epoll_event events[EVENTS_MAX];
    for (; listed != NULL; listed = listed->next_listed) {
        listed->is_listed = false;
        connection_write(listed);
    }
    bool is_paced = rate != 0 && has_begun && idle != NULL && has_more();
    if (is_paced) { /* epoll_wait() counts whole milliseconds */
        int64_t wait_ns = (int64_t)(next_due_ns() - now_ns());
        if (wait_ns > 0) (void)ppoll(&(struct pollfd){epoll_fd, POLLIN, 0}, 1, &(struct timespec){0, wait_ns}, NULL);
    }
    int count = epoll_wait(epoll_fd, events, EVENTS_MAX, is_paced ? 0 : SILENCE_MS_MAX);
    need(count != 0 || is_paced, "the servers are silent");
    for (int i = 0; i < count; i++) {
        struct connection *connection = events[i].data.ptr;
        connection_list(connection);
        ssize_t received = tls_socket_receive(&connection->socket, in, sizeof in);
        if (received < 0 && errno == EAGAIN) continue;
        need(received > 0 && grpc_client_receive(connection->codec, in, (size_t)received) == 0,
             "a connection is broken");
    }
}

static void connection_open(struct connection *connection, struct pool *pool, uint16_t port)
{
    static const struct grpc_client_ops ops = {.call_message = message_came, .call_end = call_ended};
    static const struct grpc_client_limits limits = {.message_bytes_max = 500 << 20,
                                                     .call_window_bytes = 16 << 20,
                                                     .call_send_bytes_max = 64 << 20,
                                                     .messages_bytes_max = 1 << 30};
    const struct sockaddr_in address = {AF_INET, htons(port), {htonl(INADDR_LOOPBACK)}, {0}};
    const int on = 1;

    int fd = socket(AF_INET, SOCK_STREAM, 0);
    need(connect(fd, (const struct sockaddr *)&address, sizeof address) == 0, "a port cannot be reached");
    (void)setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    need(fcntl(fd, F_SETFL, O_NONBLOCK) == 0, "fcntl has failed");
    need_success(tls_socket_dial(&connection->socket, fd, tls_context, TLS_CLIENT_DIALS, "127.0.0.1"));

    need_success(grpc_client_open(pool, &limits, &ops, connection, "127.0.0.1", &connection->codec));
    connection_poll_for(connection, EPOLL_CTL_ADD, false);
    connection_list(connection);
    while (!grpc_client_greeted(connection->codec)) connections_step();
}

static void empty_call_start(struct connection *connection, const char *path)
{
    struct grpc_client_call *call = call_start(connection, path, NULL);
    need_success(grpc_client_message(call, (const uint8_t *)"", 0));
    grpc_client_half_close(call);
}

static void connections_open(char *port_list)
{
    static struct pool pool;
    uint16_t ports[PORTS_MAX];
    uint64_t port_count = 0;
    for (char *port; port_count < PORTS_MAX && (port = strsep(&port_list, ",")) != NULL;)
        ports[port_count++] = (uint16_t)atoi(port);
    connection_count = calling_count = port_count * connections_per_port;
    while ((connection_count - calling_count) * STREAMS_PER_CONNECTION < watchers) connection_count += port_count;
    connections = calloc(connection_count, sizeof *connections);
    need(connections != NULL, "out of memory");
    pool_open(&pool, (size_t)4 << 30);
    epoll_fd = epoll_create1(0);
    const bool has_sessions =
        is_kv && !is_service && mode != MODE_GET && victim + deadline_ms + work_us + idempotency == 0;
    uint64_t session_count = has_sessions ? calling_count : 0;
    for (uint64_t i = 0; i < connection_count; i++) {
        connection_open(&connections[i], &pool, ports[i % port_count]);
        if (i < session_count) empty_call_start(&connections[i], "/lockstep.v1.Lockstep/OpenSession");
    }
    for (uint64_t i = 0; i < watchers; i++)
        empty_call_start(&connections[calling_count + i % (connection_count - calling_count)],
                         "/lockstep.v1.Lockstep/Watch");
    while (prepared < session_count + watchers) connections_step();
    for (uint64_t i = 0; is_kv && mode == MODE_BATCH && i < calling_count; i++)
        connections[i].stream = call_start(&connections[i], modes[mode].kv_path, NULL);
}

/* --- the program --- */

static void script_read(const char *path)
{
    static char bytes[1 << 20];
    FILE *file = fopen(path, "rbe");

    /* Zeros follow the script, even if its last request is truncated. */
    need(file != NULL && fread(bytes, 1, sizeof bytes / 2, file) > 0 && feof(file),
         "the script is missing or too large");
    (void)fclose(file);
    script = bytes;
}

static void setting_read(char *text)
{
    const char *name = strsep(&text, "=");
    size_t i = 0, count = sizeof settings / sizeof *settings;
    while (i < count && strcmp(name, settings[i].name) != 0) i++;
    need(text != NULL, "a setting has no value");
    if (i < count) {
        *settings[i].value = strtoull(text, NULL, 10);
    } else if (strcmp(name, "script") == 0) {
        script_read(text);
    } else {
        need(strcmp(name, "prefix") == 0, "a setting is unknown");
        prefix = text;
    }
}

static void certificates_read(void)
{
    const struct tls_files files = {
        .ca = getenv("LOCKSTEP_CA"),
        .certificate = getenv("LOCKSTEP_CERTIFICATE"),
        .key = getenv("LOCKSTEP_KEY"),
    };
    char why[TLS_WHY_BYTES_MAX] = "";
    if (files.ca != NULL) need(tls_context_open(&files, &tls_context, why) == 0, why);
}

static void stop(int signal_number)
{
    (void)signal_number;
    is_stopped = true;
}

static void figures_print(void)
{
    const struct host_pauses pauses = host_pauses_so_far();
    const struct {
        const char *name;
        uint64_t value;
    } figures[] = {
        {"count", finished * batch},
        {"ns", now_ns() - began_ns},
        {"p50_ns", histogram_quantile(&latency, 1, 2)},
        {"p99_ns", histogram_quantile(&latency, 99, 100)},
        {"p999_ns", histogram_quantile(&latency, 999, 1000)},
        {"max_ns", latency.max_ns},
        {"offered", started},
        {"good", good},
        {"failed", failed},
        {"records", records},
        {"last_failure_ns", last_failure_ns},
        {"host_pauses", pauses.count},
        {"host_pause_max_ns", pauses.longest_ns},
        {"host_evictions", pauses.evictions},
        {"undisturbed", histogram_up_to(&undisturbed_latency, HISTOGRAM_NS_MAX) * batch},
        {"undisturbed_p99_ns", histogram_quantile(&undisturbed_latency, 99, 100)},
        {"undisturbed_p999_ns", histogram_quantile(&undisturbed_latency, 999, 1000)},
        {"undisturbed_max_ns", undisturbed_latency.max_ns},
    };

    for (size_t i = 0; i < sizeof figures / sizeof *figures; i++)
        printf("%s\"%s\": %" PRIu64, i == 0 ? "{" : ", ", figures[i].name, figures[i].value);
    puts("}");
}

int main(int argc, char **argv)
{
    need(argc >= 4, "usage: kv|sql|shop|bank|tpcc|etcd put|batch|get PORT,... [NAME=VALUE...]");
    is_sql = strcmp(argv[1], "sql") == 0;
    is_shop = strcmp(argv[1], "shop") == 0;
    is_bank = strcmp(argv[1], "bank") == 0;
    is_tpcc = strcmp(argv[1], "tpcc") == 0;
    is_service = is_shop || is_bank || is_tpcc;
    is_kv = is_sql || is_service || strcmp(argv[1], "kv") == 0;
    while (mode < MODES && strcmp(argv[2], modes[mode].name) != 0) mode++;
    need(mode < MODES, "the mode is unknown");
    mode_path = is_kv ? modes[mode].kv_path : modes[mode].etcd_path;
    for (int i = 4; i < argc; i++) setting_read(argv[i]);
    need(!is_service || mode == MODE_PUT, "a service has only the mode put");
    if (is_shop) mode_path = restocks ? "/shop.v1.Shop/Restock" : "/shop.v1.Shop/PlaceOrder";
    need(key_count > 0 && width > 0 && connections_per_port > 0 && value_bytes <= VALUE_BYTES_MAX &&
             strlen(prefix) <= PREFIX_BYTES_MAX && (batch == 1 || mode == MODE_BATCH) && (watchers == 0 || is_kv),
         "a setting is out of range");
    need(transfers == 0 || (is_kv && mode == MODE_PUT && transfers <= VALUE_BYTES_MAX / sizeof(struct ledger_transfer)),
         "transfers need `kv put`, and must fit into 1 MiB");
    if (transfers > 0) value_bytes = transfers * sizeof(struct ledger_transfer);
    key_bytes = strlen(prefix) + 1 + KEY_DIGITS;
    values = malloc(2 * VALUE_BYTES_MAX);
    flights = calloc(width, sizeof *flights);
    need(values != NULL && flights != NULL, "out of memory");
    for (size_t i = 0; i < 2 * VALUE_BYTES_MAX; i++) values[i] = (uint8_t)('0' + random() % 64);
    for (uint64_t i = width; i-- > 0;) flight_rest(&flights[i]);
    if (is_bank || is_tpcc) srandom((unsigned)first_key + 1);
    signal(SIGTERM, stop);
    (void)prctl(PR_SET_TIMERSLACK, 1);
    setlinebuf(stdout);
    certificates_read();
    connections_open(argv[3]);
    if (watches_host) need(host_pauses_watch(), "the host cannot be watched");

    puts("begun");
    has_begun = true;
    began_ns = now_ns();
    if (victim != 0) need(kill((pid_t)victim, (int)victim_signal) == 0, "the victim cannot be signalled");
    for (flights_start(); victim != 0 ? finished == 0 : finished < started || has_more(); flights_start())
        connections_step();
    while (event_count < watchers * finished * batch) connections_step();
    figures_print();
    return 0;
}
