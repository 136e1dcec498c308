/* SPDX-License-Identifier: Apache-2.0 */
/* bench.c - `lockstep bench`: measures throughput, latency and CPU time.
 * Thread: main, for all connections. Without --to, bench starts its own cluster in a temporary directory, so that
 * the servers' CPU time can be measured too. With durability "fsync" this directory must not be in memory.
 *
 * The latency of a command is the time from its send to its answer; in a stream, the time of its message. Only answers
 * after the warm-up count. */
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/histogram.h"
#include "base/random.h"
#include "cli/local/generator.h"
#include "cli/common/cli.h"
#include "cli/local/local_cluster.h"
#include "cli/common/entity_text.h"
#include "server/config/folders.h"
#include "storage/disk.h"

enum {
    BENCH_CONNECTIONS_MAX = 1024,
    BENCH_INFLIGHT_MAX = 65536,
    BENCH_START_MS = 30000,
    BENCH_ASK_AGAIN_MS = 10,
    BENCH_STOP_MS = 12000,
    BENCH_FLUSHES = 200,
    BENCH_BYTES_MIN = 20, /* `put b1023-09999 x`, and some space */
    BENCH_BATCH_MAX = 4096,
    BENCH_WINDOW = 1024, /* commands that a session may have in flight */
    BENCH_KEY_DIGITS = 5,
    BENCH_KEYS = 10000, /* keys that each connection overwrites in turn */
    BENCH_PROGRESS_NS = 500000000,
    BENCH_DRAIN_NS = 2000000000,
};

enum {
    CONNECTIONS,
    INFLIGHT,
    RATE,
    BYTES,
    STREAM,
    BATCH,
    DURATION,
    WARMUP,
    COMMAND,
    LOCAL,
    DIR,
    MACHINE,
    DURABILITY,
    TLS,
    NO_SESSION
};
static const struct cli_flag flags[] = {
    [CONNECTIONS] = {"connections", "N", "number of connections; with --stream, each carries one stream; default: 1"},
    [INFLIGHT] = {"inflight", "N",
                  "total commands in flight; default: 64. With --stream, messages in flight per stream; default: 16"},
    [RATE] = {"rate", "N", "target throughput in commands per second, subject to --inflight; default: unlimited"},
    [BYTES] = {"bytes", "SIZE", "size of each command; default: 64"},
    [STREAM] = {"stream", NULL, "use the ProposeStream RPC instead of Propose"},
    [BATCH] = {"batch", "N", "commands per stream message; default: 64"},
    [DURATION] = {"duration", "TIME", "how long to measure; default: 10s"},
    [WARMUP] = {"warmup", "TIME", "how long to run before measuring; default: 2s"},
    [COMMAND] = {"command", "TEXT",
                 "the command to send, required except for kv and counter; each # becomes a random digit"},
    [LOCAL] = {"local", "N", "the number of nodes in the temporary cluster; default: 3"},
    [DIR] = {"dir", "DIR", "where to create the temporary cluster; default: $TMPDIR, or /var/tmp"},
    [MACHINE] = {"machine", "NAME|FILE.so", "the temporary cluster's state machine; default: kv"},
    [DURABILITY] = {"durability", "LEVEL", "the temporary cluster's durability: fsync (default) or os"},
    [TLS] = {"tls", NULL, "use mTLS in the temporary cluster"},
    [NO_SESSION] = {"no-session", NULL, "use no session, so a command with an unknown outcome is not retried"},
    {NULL, NULL, NULL},
};

/* The answers that came while the measurement ran. */
struct bench_result {
    uint64_t window_ns;
    uint64_t applied;                        /* including the rejected commands: they also went through the log */
    uint64_t refused, not_appended, unknown; /* not_appended and unknown count the warm-up, too */
    struct histogram latency;
};

/* The results, and the environment in which they were measured. */
struct report {
    struct generator_options options;
    const char *command;    /* NULL = commands for kv */
    struct buffer forms[2]; /* the command as it is sent, with a 0 and with a 1 for each # */
    struct random digits;
    uint64_t warmup_ns, duration_ns;
    enum { BENCH_WARMING, BENCH_MEASURING, BENCH_DRAINING } phase;
    uint64_t ever_applied;
    struct bench_result result;
    bool own; /* the cluster was started by bench */
    bool tls;
    uint32_t nodes;
    char machine[LOCKSTEP_NAME_BYTES_MAX];
    enum lockstep_durability durability;
    char endpoints[LOCKSTEP_ENDPOINTS_MAX * LOCKSTEP_ENDPOINT_BYTES_MAX]; /* first the leader, if it answers */
    char file_system[32];
    uint64_t flush_ns; /* median fdatasync; 0 = unknown */
    uint64_t server_cpu_ns, client_cpu_ns;
    uint64_t resident_bytes;
    uint64_t entries; /* that were committed during the run, with its warm-up */
};

/* --- printing --- */

static uint64_t per_second(uint64_t count, uint64_t ns)
{
    return ns == 0 ? 0 : (uint64_t)((double)count * 1e9 / (double)ns);
}

static double seconds_per_million(uint64_t cpu_ns, uint64_t commands)
{
    return commands == 0 ? 0 : (double)cpu_ns / 1e9 * 1e6 / (double)commands;
}

static const struct {
    const char *name;
    uint64_t numerator, denominator;
} quantiles[] = {{"p50", 50, 100}, {"p90", 90, 100}, {"p99", 99, 100}, {"p99.9", 999, 1000}};
enum { QUANTILES = sizeof quantiles / sizeof quantiles[0] };

static const char *const levels[] = {"unspecified", "fsync", "os"};

static void bench_print_json(const struct report *r)
{
    const struct bench_result *b = &r->result;
    const uint64_t count = histogram_up_to(&b->latency, UINT64_MAX);
    double us[QUANTILES];
    for (int i = 0; i < QUANTILES; i++)
        us[i] = (double)histogram_quantile(&b->latency, quantiles[i].numerator, quantiles[i].denominator) / 1e3;

    Output__Latency *latency =
        OUTPUT(Latency, .p50 = us[0], .p90 = us[1], .p99 = us[2], .p99_9 = us[3],
               .max = (double)b->latency.max_ns / 1e3, .mean = count == 0 ? 0 : b->latency.sum_s * 1e6 / (double)count);
    Output__ProcessorTime *cpu = OUTPUT(ProcessorTime, .client = seconds_per_million(r->client_cpu_ns, b->applied),
                                        .servers = r->own ? seconds_per_million(r->server_cpu_ns, b->applied) : 0);
    Output__BenchErrors *errors =
        OUTPUT(BenchErrors, .refused = b->refused, .not_appended = b->not_appended, .unknown = b->unknown);

    output_print(OUTPUT(Bench, .mode = r->options.stream ? "stream" : "unary", .connections = r->options.connections,
                        .inflight = r->options.inflight, .batch = r->options.stream ? r->options.batch : 0,
                        .rate = r->options.rate, .session = !r->options.client.no_session, .tls = r->tls,
                        .bytes = r->options.bytes, .seconds = (double)b->window_ns / 1e9, .commands = b->applied,
                        .commands_per_second = per_second(b->applied, b->window_ns), .entries = r->entries,
                        .latency_us = latency, .cpu_seconds_per_million = cpu, .resident_bytes = r->resident_bytes,
                        .nodes = r->nodes, .machine = r->machine, .durability = levels[r->durability],
                        .file_system = r->file_system, .fdatasync_us = (double)r->flush_ns / 1e3, .errors = errors));
}

static void bench_print_text(const struct report *r)
{
    const struct bench_result *b = &r->result;
    printf("%" PRIu32 " %s%s, %s", r->nodes, r->nodes == 1 ? "node" : "nodes", r->own ? " on this host" : "",
           levels[r->durability]);
    if (r->file_system[0] != 0) printf(", %s", r->file_system);
    if (r->flush_ns != 0) printf(" (fdatasync %s, median)", show_duration(r->flush_ns));
    printf(", machine %s%s\n", r->machine, r->tls ? ", TLS" : "");

    if (r->options.stream)
        printf("%" PRIu32 " %s, %" PRIu32 " %s of %" PRIu32 " commands in flight on each, %s per command\n",
               r->options.connections, r->options.connections == 1 ? "stream" : "streams", r->options.inflight,
               r->options.inflight == 1 ? "message" : "messages", r->options.batch, show_bytes(r->options.bytes));
    else
        printf("%" PRIu32 " unary in flight on %" PRIu32 " %s, %s per command\n", r->options.inflight,
               r->options.connections, r->options.connections == 1 ? "connection" : "connections",
               show_bytes(r->options.bytes));

    printf("  throughput  %s commands/s (%s in %s)\n", show_count(per_second(b->applied, b->window_ns)),
           show_count(b->applied), show_duration(b->window_ns));
    printf("  latency   ");
    for (int i = 0; i < QUANTILES; i++)
        printf("  %s %s", quantiles[i].name,
               show_duration(histogram_quantile(&b->latency, quantiles[i].numerator, quantiles[i].denominator)));
    printf("  max %s\n", show_duration(b->latency.max_ns));

    printf("  CPU time    ");
    if (r->own) printf("servers %.2f s, ", seconds_per_million(r->server_cpu_ns, b->applied));
    printf("client %.2f s per million commands\n", seconds_per_million(r->client_cpu_ns, b->applied));
    if (r->own) printf("  memory      servers %s resident\n", show_bytes(r->resident_bytes));
    printf("  log         %s entries, warm-up included\n", show_count(r->entries));
    if (b->refused + b->not_appended + b->unknown > 0)
        printf("  errors      %s rejected by the state machine, %s not appended, %s unknown\n", show_count(b->refused),
               show_count(b->not_appended), show_count(b->unknown));
}

/* --- the load --- */

/* Write the next command for the load generator, and return its size. It is either the user's command with a random
 * digit for each #, or `put bN-00000 xxxx...` with a changing key. */
static size_t bench_write(void *context, uint32_t connection, uint64_t number, char *to)
{
    struct report *r = context;
    if (r->command != NULL) {
        /* The two encodings differ exactly at the # placeholders, so a command needs no encoding while measuring. */
        const uint8_t *zeros = buffer_bytes(&r->forms[0]), *ones = buffer_bytes(&r->forms[1]);
        for (uint32_t i = 0; i < r->options.bytes; i++)
            to[i] = (char)(zeros[i] != ones[i] ? '0' + random_below(&r->digits, 10) : zeros[i]);
        return r->options.bytes;
    }

    /* The generator reuses its buffers, so the constant part is written only once. */
    if (to[0] == 0) {
        size_t head_bytes = (size_t)sprintf(to, "put b%" PRIu32 "-00000 ", connection);
        memset(to + head_bytes, 'x', r->options.bytes - head_bytes);
    }

    char *digit = (char *)memchr(to, '-', BENCH_BYTES_MIN) + BENCH_KEY_DIGITS;
    for (uint64_t i = 0, key = number % BENCH_KEYS; i < BENCH_KEY_DIGITS; i++, key /= 10)
        *digit-- = (char)('0' + key % 10);
    return r->options.bytes;
}

/* Count one result. Errors also count during the warm-up, but throughput and latency cover only the measurement. */
static void bench_answered(void *context, uint32_t connection, uint64_t number, const struct lockstep_result *result,
                           uint64_t took_ns)
{
    struct report *r = context;
    (void)connection;
    (void)number;

    if (r->phase == BENCH_DRAINING) return;
    if (result->error != 0) {
        if (result->fate == LOCKSTEP_UNKNOWN)
            r->result.unknown++;
        else
            r->result.not_appended++;
        return;
    }

    r->ever_applied++;
    if (r->phase == BENCH_WARMING) return;

    r->result.applied++;
    if (result->code != 0) r->result.refused++;
    histogram_add(&r->result.latency, took_ns, 1);
}

/* A slow cluster may answer nothing within a short measurement, so the measurement continues until a command has ended.
 * Every command ends by its deadline. */
static bool bench_phase_is_over(const struct report *r, uint64_t in_flight, uint64_t since_ns)
{
    const struct bench_result *b = &r->result;
    if (r->phase == BENCH_WARMING) return since_ns >= r->warmup_ns;
    if (r->phase == BENCH_DRAINING) return since_ns >= BENCH_DRAIN_NS || in_flight == 0;
    return since_ns >= r->duration_ns && (b->applied + b->not_appended + b->unknown > 0 || in_flight == 0);
}

/* Run the load for one phase, and return its duration. Ends early after an error, which is left in *error. */
static uint64_t bench_run_phase(struct report *r, struct generator *generator, int *error)
{
    const struct generator_state *state = generator_state(generator);
    const uint64_t began_ns = cli_now_ns();
    uint64_t now_ns = began_ns;
    uint64_t shown_ns = began_ns;
    uint64_t shown_applied = r->ever_applied;

    while (*error == 0 && !cli_interrupted() && !bench_phase_is_over(r, state->in_flight, now_ns - began_ns)) {
        *error = generator_step(generator, r->phase != BENCH_DRAINING, 20);
        if (r->ever_applied == 0 && cli_error_is_permanent(state->error)) *error = state->error;
        now_ns = cli_now_ns();
        if (r->phase == BENCH_DRAINING || now_ns < shown_ns + BENCH_PROGRESS_NS) continue;

        if (isatty(STDERR_FILENO))
            fprintf(stderr, "\r%s %2" PRIu64 " s  %s commands/s     ",
                    r->phase == BENCH_WARMING ? "warming up" : "measuring ", (now_ns - began_ns) / 1000000000u,
                    show_count(per_second(r->ever_applied - shown_applied, now_ns - shown_ns)));
        shown_ns = now_ns;
        shown_applied = r->ever_applied;
    }

    if (shown_ns != began_ns && isatty(STDERR_FILENO)) fprintf(stderr, "\r%60s\r", "");
    return now_ns - began_ns;
}

/* Warm up, measure and drain. `cluster` is NULL unless bench started it. Returns 0 even if no command was applied;
 * `why` then holds the client library's last error. */
static int bench_measure(struct report *r, struct local_cluster *cluster, char *why, size_t why_capacity)
{
    struct generator *generator;
    random_seed(&r->digits, (uint64_t)getpid()); /* concurrent bench processes send different commands */
    int error = generator_open(&r->options, &generator, why, why_capacity);
    if (error != 0) return error;

    (void)bench_run_phase(r, generator, &error);

    uint64_t servers_ns = cluster != NULL ? cluster_use_read(cluster).cpu_ns : 0;
    uint64_t client_ns = clock_read_ns(CLOCK_PROCESS_CPUTIME_ID);
    r->phase = BENCH_MEASURING;
    r->result.window_ns = bench_run_phase(r, generator, &error);
    r->client_cpu_ns = clock_read_ns(CLOCK_PROCESS_CPUTIME_ID) - client_ns;
    if (cluster != NULL) {
        const struct cluster_use use = cluster_use_read(cluster);
        r->server_cpu_ns = use.cpu_ns - servers_ns;
        r->resident_bytes = use.resident_bytes;
    }

    r->phase = BENCH_DRAINING;
    (void)bench_run_phase(r, generator, &error);

    const struct generator_state *state = generator_state(generator);
    snprintf(why, why_capacity, "%s", state->error != 0 ? state->trouble : "nothing was answered");
    generator_close(generator);
    return error;
}

/* --- the run --- */

/* Read the cluster's state machine, durability, size and commit index, and choose the endpoints for the load.
 * Returns an exit code. */
static int bench_describe_cluster(const struct cli *cli, const char *endpoints, struct report *r, uint64_t *ret_commit)
{
    static struct lockstep_status status; /* large */
    struct lockstep_client *client;
    struct lockstep_result result;
    char why[1024], leader[LOCKSTEP_ENDPOINT_BYTES_MAX];
    int error = cli_open_client(endpoints, cli->timeout_ms, &client, why, sizeof why);
    if (error != 0) return cli_fail_open(cli, error, why);

    /* On a busy host, bench's own cluster may be in an election, or the asked node may not know the leader yet. */
    uint64_t until_ns = r->own ? cli_now_ns() + BENCH_START_MS * UINT64_C(1000000) : 0;
    for (;;) {
        error = lockstep_status_wait(client, 0, &result, &status);
        if (error != 0 || status.leader_client[0] != 0) break;
        if (cli_now_ns() >= until_ns || cli_interrupted()) break;

        (void)poll(NULL, 0, BENCH_ASK_AGAIN_MS);
    }
    int rc = error == 0 ? EXIT_OK : cli_fail_result(cli, "bench", &result);
    lockstep_client_close(client);
    if (rc != EXIT_OK) return rc;

    *ret_commit = status.commit_index;
    r->nodes = status.member_count;
    r->durability = status.durability;
    memcpy(r->machine, status.machine, sizeof r->machine);
    memcpy(leader, status.leader_client, sizeof leader);
    if (leader[0] == 0)
        return cli_fail(cli, EXIT_NOT_READY, "bench", "run 'lockstep status' to find the cause", "there is no leader");
    snprintf(r->endpoints, sizeof r->endpoints, "%s", endpoints);

    /* Put the leader first, but only if its address is reachable from this host. */
    if (cli_open_client(leader, cli->timeout_ms, &client, why, sizeof why) != 0) return EXIT_OK;
    if (lockstep_status_wait(client, 2000, &result, &status) == 0)
        snprintf(r->endpoints, sizeof r->endpoints, "%s,%s", leader, endpoints);
    lockstep_client_close(client);
    return EXIT_OK;
}

/* Encode the user's command twice: with a 0 and with a 1 for each #. Comparing the two tells bench_write() where the
 * digits are, even inside a protobuf request, provided that both have the same length. */
static int bench_prepare_command(const struct cli *cli, struct report *r)
{
    struct lockstep_client *client;
    char why[1024];
    int error = cli_open_client(r->endpoints, cli->timeout_ms, &client, why, sizeof why);
    if (error != 0) return cli_fail_open(cli, error, why);

    const bool is_notation = entity_text_is_for(client, slice_of(r->command));
    lockstep_client_close(client);

    for (int digit = 0; digit < 2; digit++) {
        struct buffer line, *text = is_notation ? &line : &r->forms[digit];
        buffer_open(&line, LOCKSTEP_MESSAGE_BYTES_MAX);
        buffer_open(&r->forms[digit], LOCKSTEP_MESSAGE_BYTES_MAX);
        const char placeholder = (char)('0' + digit);
        for (const char *at = r->command; *at != 0; at++) buffer_append(text, *at == '#' ? &placeholder : at, 1);
        if (is_notation)
            r->options.kind =
                entity_text_translate("bench", slice_of_buffer(&line), NOTATION_COMMAND, &r->forms[digit]);
        buffer_close(&line);
        if (is_notation && r->options.kind == KIND_PLAIN) return EXIT_USAGE;
    }

    r->options.bytes = (uint32_t)buffer_count(&r->forms[0]);
    if (r->options.bytes == buffer_count(&r->forms[1])) return EXIT_OK;
    return cli_fail(cli, EXIT_USAGE, "--command", "",
                    "# is allowed only in an address, a name, or the fields of a message");
}

/* Measure the cluster at these endpoints, and print the report. `cluster` is NULL unless bench has started it. */
static int run_against(const struct cli *cli, const char *endpoints, struct local_cluster *cluster, struct report *r)
{
    uint64_t before = 0, after = 0;
    int rc = bench_describe_cluster(cli, endpoints, r, &before);
    if (rc != EXIT_OK) return rc;

    if (r->command == NULL && strcmp(r->machine, "counter") == 0) r->command = "add 1";
    if (r->command == NULL && strcmp(r->machine, "kv") != 0)
        return cli_fail(cli, EXIT_USAGE, "bench", "give --command TEXT",
                        "there is no default command for the state machine %s", r->machine);

    const char *ca = getenv("LOCKSTEP_CA");
    r->tls = ca != NULL && ca[0] != 0;
    if (r->command != NULL) rc = bench_prepare_command(cli, r);
    if (rc != EXIT_OK) return rc;

    r->options.client.endpoints = r->endpoints;
    char why[1024];
    int error = bench_measure(r, cluster, why, sizeof why);
    if (cli_error_is_permanent(error)) return cli_fail(cli, cli_error_exit(error), "bench", "", "%s", why);
    if (error != 0) return cli_fail(cli, EXIT_FAILED, "bench", "", "%s", why);
    if (cli_interrupted()) return cli_fail(cli, EXIT_FAILED, "bench", "", "interrupted");

    rc = bench_describe_cluster(cli, endpoints, r, &after);
    if (rc != EXIT_OK) return rc;
    r->entries = after > before ? after - before : 0;
    if (r->result.applied == 0) return cli_fail(cli, EXIT_FAILED, "bench", "", "nothing was applied: %s", why);

    if (cli->json)
        bench_print_json(r);
    else
        bench_print_text(r);
    return EXIT_OK;
}

/* Start a temporary cluster, measure it, and delete it again. */
static int bench_run_temporary(const struct cli *cli, uint32_t nodes, struct report *r)
{
    char directory[4096], why[CLUSTER_WHY_BYTES_MAX];
    int rc = cluster_temporary(cli->values[DIR], "bench", directory, sizeof directory, why);
    if (rc != 0) return cli_fail(cli, EXIT_USAGE, "bench", "", "%s", why);

    r->own = true;
    (void)disk_posix()->file_system(NULL, directory, r->file_system, sizeof r->file_system);
    bool fsync_level = cli->values[DURABILITY] == NULL || strcmp(cli->values[DURABILITY], "fsync") == 0;
    if (fsync_level && strcmp(r->file_system, "tmpfs") == 0) {
        rc = cli_fail(cli, EXIT_REFUSED, "bench", "give --dir on a disk",
                      "%s is in memory (tmpfs): a flush there is free, so the result would be meaningless", directory);
        cluster_remove(directory);
        return rc;
    }

    /* Time the disk's flushes before any node competes for it. Results from different disks cannot be compared
     * without this figure. */
    uint64_t took_ns[BENCH_FLUSHES];
    if (folder_time_flushes(directory, took_ns, BENCH_FLUSHES) == 0) r->flush_ns = took_ns[BENCH_FLUSHES / 2];

    struct cluster_options options = {
        .directory = directory,
        .name = "bench",
        .nodes = nodes,
        .machine = cli->values[MACHINE],
        .durability = cli->values[DURABILITY],
        .any_port = true,
        .tls = cli->values[TLS] != NULL,
    };

    static struct local_cluster cluster; /* large */
    uint32_t leader;
    rc = cluster_open(&options, &cluster, why);
    for (uint32_t i = 0; rc == 0 && i < cluster.count; i++) rc = cluster_start(&cluster, i);
    if (rc == 0) rc = cluster_wait_writable(&cluster, BENCH_START_MS, &leader, why);
    if (rc == 0)
        rc = run_against(cli, cluster.endpoints, &cluster, r);
    else
        rc = cli_fail(cli, rc == LOCKSTEP_EINVAL ? EXIT_USAGE : EXIT_FAILED, "bench", "", "%s", why);

    (void)cluster_stop(&cluster, BENCH_STOP_MS); /* the data are deleted next, so the result does not matter */
    cluster_remove(directory);
    return rc;
}

static int read_options(const struct cli *cli, struct report *r, uint64_t *ret_nodes)
{
    struct generator_options *o = &r->options;
    *o = (struct generator_options){.context = r, .write = bench_write, .answered = bench_answered};
    o->stream = cli->values[STREAM] != NULL;
    uint64_t connections = 1, inflight = o->stream ? 16 : 64, bytes = 64, batch = 64;
    r->duration_ns = 10000000000u;
    r->warmup_ns = 2000000000u;
    r->command = cli->values[COMMAND];

    const uint64_t second_ns = 1000000000u;
    int rc = cli_number(cli, CONNECTIONS, 1, BENCH_CONNECTIONS_MAX, &connections);
    if (rc == EXIT_OK) rc = cli_number(cli, INFLIGHT, 1, o->stream ? 4096 : BENCH_INFLIGHT_MAX, &inflight);
    if (rc == EXIT_OK) rc = cli_number(cli, RATE, 1, 1000000000, &o->rate);
    if (rc == EXIT_OK) rc = cli_number(cli, BATCH, 1, BENCH_BATCH_MAX, &batch);
    if (rc == EXIT_OK) rc = cli_bytes(cli, BYTES, BENCH_BYTES_MIN, 1 << 20, &bytes);
    if (rc == EXIT_OK) rc = cli_duration(cli, DURATION, second_ns / 10, 3600 * second_ns, &r->duration_ns);
    if (rc == EXIT_OK) rc = cli_duration(cli, WARMUP, 0, 600 * second_ns, &r->warmup_ns);
    if (rc == EXIT_OK) rc = cli_number(cli, LOCAL, 1, CLUSTER_NODES_MAX, ret_nodes);
    if (rc != EXIT_OK) return rc;

    if (!o->stream && cli->values[BATCH] != NULL)
        return cli_fail(cli, EXIT_USAGE, "--batch", "add --stream", "a unary call carries one command");
    if (!o->stream && inflight < connections)
        return cli_fail(cli, EXIT_USAGE, "--inflight", "",
                        "%" PRIu64 " in flight do not keep %" PRIu64 " connections busy", inflight, connections);
    if (o->stream && batch * (bytes + 48) > LOCKSTEP_MESSAGE_BYTES_MAX)
        return cli_fail(cli, EXIT_USAGE, "--batch", "", "%" PRIu64 " commands of %s do not fit a message of %s", batch,
                        show_bytes(bytes), show_bytes(LOCKSTEP_MESSAGE_BYTES_MAX));
    o->client.no_session = cli->values[NO_SESSION] != NULL;
    if (o->stream && !o->client.no_session && batch > BENCH_WINDOW)
        return cli_fail(cli, EXIT_USAGE, "--batch", "lower it, or add --no-session",
                        "a session has at most %d commands in flight", BENCH_WINDOW);

    o->connections = (uint32_t)connections;
    o->inflight = (uint32_t)inflight;
    o->bytes = (uint32_t)bytes;
    o->batch = o->stream ? (uint32_t)batch : 1;
    return EXIT_OK;
}

static int bench_run(struct cli *cli)
{
    static struct report report; /* large */
    uint64_t nodes = 3;
    int rc = read_options(cli, &report, &nodes);
    if (rc != EXIT_OK) return rc;

    static const int own_only[] = {LOCAL, DIR, MACHINE, DURABILITY, TLS};
    for (size_t i = 0; cli->to != NULL && i < sizeof own_only / sizeof own_only[0]; i++)
        if (cli->values[own_only[i]] != NULL)
            return cli_fail(cli, EXIT_USAGE, "bench", "omit one of them",
                            "--to names a cluster, and --%s is only for a temporary cluster", flags[own_only[i]].name);

    (void)cli_signals_open(); /* for cli_interrupted() */
    if (cli->to != NULL) return run_against(cli, cli->to, NULL, &report);
    return bench_run_temporary(cli, (uint32_t)nodes, &report);
}

const struct command command_bench = {
    .name = "bench",
    .group = HELP_GROUP_TROUBLESHOOT,
    .text = "measure throughput, latency and CPU time",
    .details = "Starts a temporary cluster on this host and sends it write commands. To measure an existing "
               "cluster, use --to. With kv, each connection repeatedly overwrites 10,000 keys, so memory usage is "
               "bounded.\n"
               "  lockstep bench\n"
               "  lockstep bench --stream --connections 4 --duration 30s\n"
               "By default the load is a closed loop: each reply triggers the next command, and latency is measured "
               "from send to reply. With --rate, latency is measured from the time when a command was due, so a "
               "stall counts against every command that it delays.\n"
               "Exit status: 5 if the durability is fsync but the directory is in memory (tmpfs).\n",
    .talks = true,
    .flags = flags,
    .run = bench_run,
};
