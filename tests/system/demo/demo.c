/* SPDX-License-Identifier: Apache-2.0 */
/* demo.c - `./dev demo`: kills a cluster's leader under load, and shows that no acknowledged command is lost.
 * Thread: main. Every line is checked before printing. If a check fails, the demo ends with exit code 1, says
 * what is wrong, and keeps the directory for inspection.
 *
 * The proof is on the disks. After the nodes have stopped, each node's log is read entry by entry. Every
 * acknowledged command must be in the log at the position that its answer named, byte for byte. Running nodes could
 * only show their states, which are compared by their hashes.
 * LOCKSTEP_DEMO_BREAK=record corrupts the record of an acknowledged command, so that a test can see the check fail. */
#include <getopt.h>
#include <inttypes.h>
#include <libgen.h>
#include <poll.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/json.h"
#include "cli/common/cli.h"
#include "cli/local/local_cluster.h"
#include "tests/system/demo/demo_record.h"
#include "cli/common/output.h"
#include "cli/cluster/status.h"
#include "storage/directory/inspect.h"

enum {
    DEMO_WAIT_MS = 120000, /* for each step; detects a hang, and is much longer than a slow host needs */
    DEMO_ASK_AGAIN_MS = 5,
    DEMO_IN_FLIGHT_MIN = 64,
};

enum { NODES, COMMANDS, DIR, KEEP, FLAGS };
static const struct cli_flag flags[] = {
    [NODES] = {"nodes", "N", "3 (default) or 5"},
    [COMMANDS] = {"commands", "N", "the commands to be acknowledged (default 300000)"},
    [DIR] = {"dir", "DIR", "parent of the data directory (default $TMPDIR or /var/tmp)"},
    [KEEP] = {"keep", NULL, "keep the data directory"},
    {NULL, NULL, NULL},
};

struct demo {
    const struct cli *cli;
    struct local_cluster cluster;
    struct demo_record *record;
    struct generator *generator;
    Lockstep__V1__OverviewResponse *overview; /* the last that came */
    uint64_t total;
    uint64_t began_ns;
    int line;
    uint32_t leader, first_leader;
    uint64_t first_term;
    uint64_t writable_again_ns;
    uint64_t repeated; /* commands that are in the logs twice */
    uint64_t acknowledged_before;
};

/* Print a line that was checked. */
static void demo_say(struct demo *demo, const char *format, ...) __attribute__((format(printf, 2, 3)));
static void demo_say(struct demo *demo, const char *format, ...)
{
    char text[1024];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    demo->line++;
    if (!demo->cli->json) {
        printf("%2d  %s\n", demo->line, text);
        fflush(stdout);
        return;
    }
    struct json json = json_to(stdout);
    json_object(&json, NULL);
    json_number(&json, "line", (uint64_t)demo->line);
    json_text(&json, "text", text);
    json_decimal(&json, "seconds", (double)(cli_now_ns() - demo->began_ns) / 1e9, 3);
    json_end(&json);
    fflush(stdout);
}

/* End the demo: the check for the next line failed. */
static int untrue(struct demo *demo, const char *format, ...) __attribute__((format(printf, 2, 3)));
static int untrue(struct demo *demo, const char *format, ...)
{
    char text[1024], what[64];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    snprintf(what, sizeof what, "demo: line %d does not hold", demo->line + 1);
    return cli_fail(demo->cli, EXIT_FAILED, what, "", "%s", cli_interrupted() ? "interrupted" : text);
}

static const char *name_of(const struct demo *demo, uint32_t node)
{
    return demo->cluster.nodes[node].name;
}

/* Fetch an overview. Returns the asked node's own row, which alone is up to the moment; NULL: no answer. */
static const Lockstep__V1__NodeView *demo_ask(struct demo *demo, uint32_t node)
{
    struct lockstep_client_options options = {
        .size = sizeof options, .endpoints = demo->cluster.nodes[node].client, .deadline_ms = STATUS_TIMEOUT_MS};
    struct lockstep_client *client;
    struct admin_failure failure;
    if (lockstep_client_open(&options, &client, NULL, 0) != 0) return NULL;
    Lockstep__V1__OverviewResponse *overview = status_ask(demo->cli, client, &failure);
    lockstep_client_close(client);
    if (overview == NULL) return NULL;
    admin_free(demo->overview);
    demo->overview = overview;
    for (size_t i = 0; i < overview->n_nodes; i++)
        if (strcmp(overview->nodes[i]->name, overview->node) == 0) return overview->nodes[i];
    return NULL;
}

/* Wait until a node says itself that it leads in a term after `term`, and set demo->leader. On a busy host an election
 * may be running at any moment. Returns the leader's row, or NULL. */
static const Lockstep__V1__NodeView *demo_wait_leader(struct demo *demo, uint64_t term)
{
    uint64_t until_ns = cli_now_ns() + DEMO_WAIT_MS * 1000000ull;
    while (cli_now_ns() < until_ns && !cli_interrupted()) {
        for (demo->leader = 0; demo->leader < demo->cluster.count; demo->leader++) {
            if (demo->cluster.nodes[demo->leader].pid == 0) continue;
            const Lockstep__V1__NodeView *own = demo_ask(demo, demo->leader);
            if (own != NULL && strcmp(own->role, "leader") == 0 && own->term > term) return own;
        }
        (void)poll(NULL, 0, DEMO_ASK_AGAIN_MS);
    }
    return NULL;
}

/* --- the steps: each returns an exit code --- */

static int demo_start(struct demo *demo)
{
    struct local_cluster *cluster = &demo->cluster;
    char why[CLUSTER_WHY_BYTES_MAX];
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && i < cluster->count; i++) rc = cluster_start(cluster, i);
    if (rc != 0) return untrue(demo, "a node cannot be started: %s", lockstep_error_text(rc));
    rc = cluster_wait_writable(cluster, DEMO_WAIT_MS, &demo->first_leader, why);
    if (rc != 0) return untrue(demo, "%s", why);
    demo_say(demo, "%" PRIu32 " nodes run as processes of their own on this host, %s to %s, data in %s", cluster->count,
             cluster->nodes[0].client, cluster->nodes[cluster->count - 1].client, cluster->directory);
    if (demo_wait_leader(demo, 0) == NULL) return untrue(demo, "no node says that it leads");
    demo_say(demo, "%s was elected and leads in term %" PRIu64, name_of(demo, demo->leader),
             demo->overview->cluster->term);
    if (!demo->cli->json) /* the page of a follower, because the leader will be killed */
        printf("\n    Watch in a browser while the demo runs: %s\n\n",
               cluster_page_of(cluster, (demo->leader + 1) % cluster->count).url);
    fflush(stdout);
    return EXIT_OK;
}

/* Send until this many commands are acknowledged. The time limit begins anew with each acknowledgement. */
static int load_until(struct demo *demo, uint64_t acknowledged)
{
    uint64_t progress_ns = cli_now_ns();
    for (uint64_t before; (before = demo_record_counts(demo->record).acknowledged) < acknowledged;) {
        if (generator_step(demo->generator, true, 20) != 0 || cli_interrupted()) return LOCKSTEP_EIO;
        if (demo_record_counts(demo->record).acknowledged > before) progress_ns = cli_now_ns();
        if (cli_now_ns() > progress_ns + DEMO_WAIT_MS * 1000000ull) return LOCKSTEP_ETIMEDOUT;
    }
    return 0;
}

static int load_before(struct demo *demo)
{
    char why[1024] = "out of memory";
    struct generator_options options;
    demo->record = demo_record_open(demo->cluster.endpoints, &options);
    if (demo->record == NULL || generator_open(&options, &demo->generator, why, sizeof why) != 0)
        return untrue(demo, "%s", why);
    uint64_t begin_ns = cli_now_ns();
    if (load_until(demo, demo->total / 2) != 0)
        return untrue(demo, "only %s commands were acknowledged in time: %s",
                      show_count(demo_record_counts(demo->record).acknowledged),
                      generator_state(demo->generator)->trouble);
    uint64_t took_ns = cli_now_ns() - begin_ns;
    struct demo_counts counts = demo_record_counts(demo->record);
    if (counts.unknown + counts.not_appended + counts.refused > 0)
        return untrue(demo, "a command failed while nothing was broken: %s", generator_state(demo->generator)->trouble);
    demo->acknowledged_before = counts.acknowledged;
    demo_say(demo, "%s commands were acknowledged in %s, each durable on a majority first (%s a second)",
             show_count(counts.acknowledged), show_duration(took_ns),
             show_count((uint64_t)((double)counts.acknowledged * 1e9 / (double)took_ns)));
    return EXIT_OK;
}

static int kill_leader(struct demo *demo)
{
    uint64_t until_ns = cli_now_ns() + DEMO_WAIT_MS * 1000000ull;
    /* Leadership may have moved since the beginning, so ask again which node leads. */
    if (demo_wait_leader(demo, 0) == NULL) return untrue(demo, "nobody leads before the kill");
    demo->first_leader = demo->leader;
    demo->first_term = demo->overview->cluster->term;
    /* All commands in flight may have been answered meanwhile. A step takes the answers, and fills and
     * flushes the streams: the new commands are on their way to the leader or in work there. */
    uint64_t in_flight;
    do {
        if (generator_step(demo->generator, true, 0) != 0 || cli_interrupted() || cli_now_ns() > until_ns)
            return untrue(demo, "there are never %d commands in flight", DEMO_IN_FLIGHT_MIN);
        in_flight = generator_state(demo->generator)->in_flight;
    } while (in_flight < DEMO_IN_FLIGHT_MIN);
    demo_record_mark(demo->record);
    uint64_t killed_ns = cli_now_ns();
    cluster_kill(&demo->cluster, demo->first_leader);
    demo_say(demo, "kill -9 of %s, the leader, with %s commands in flight", name_of(demo, demo->first_leader),
             show_count(in_flight));

    while (demo_record_marked_ns(demo->record) == 0) {
        if (generator_step(demo->generator, true, 5) != 0 || cli_interrupted() || cli_now_ns() > until_ns)
            return untrue(demo, "no command was acknowledged after the kill: %s",
                          generator_state(demo->generator)->trouble);
    }
    demo->writable_again_ns = demo_record_marked_ns(demo->record) - killed_ns;
    if (demo_wait_leader(demo, demo->first_term) == NULL) return untrue(demo, "nobody leads after the kill");
    uint64_t term = demo->overview->cluster->term;
    demo_say(demo, "%s was elected and leads in term %" PRIu64 ": %s after the kill a new command was acknowledged",
             name_of(demo, demo->leader), term, show_duration(demo->writable_again_ns));
    return EXIT_OK;
}

static int load_after(struct demo *demo)
{
    if (load_until(demo, demo->total) != 0)
        return untrue(demo, "only %s commands were acknowledged in time: %s",
                      show_count(demo_record_counts(demo->record).acknowledged),
                      generator_state(demo->generator)->trouble);
    uint64_t until_ns = cli_now_ns() + DEMO_WAIT_MS * 1000000ull;
    while (generator_state(demo->generator)->in_flight > 0)
        if (generator_step(demo->generator, false, 20) != 0 || cli_interrupted() || cli_now_ns() > until_ns)
            return untrue(demo, "%" PRIu64 " commands were never answered",
                          generator_state(demo->generator)->in_flight);
    struct demo_counts counts = demo_record_counts(demo->record);
    if (counts.refused > 0) return untrue(demo, "the machine refused %" PRIu64 " commands", counts.refused);
    if (counts.unknown + counts.not_appended > 0)
        return untrue(demo, "%" PRIu64 " commands ended unknown, %" PRIu64 " were not appended: %s", counts.unknown,
                      counts.not_appended, generator_state(demo->generator)->trouble);
    demo_say(
        demo,
        "%s commands are acknowledged now, and none has an unknown outcome: what the dead leader left unanswered was "
        "sent "
        "again",
        show_count(counts.acknowledged));
    return EXIT_OK;
}

/* Whether all nodes have applied the same entries, and show hashes of the last entry. */
static bool are_level(const Lockstep__V1__OverviewResponse *overview)
{
    for (size_t i = 0; i < overview->n_nodes; i++) {
        const Lockstep__V1__NodeView *node = overview->nodes[i];
        if (!node->reachable || node->applied != overview->nodes[0]->applied || node->hash_index != node->applied)
            return false;
    }
    return true;
}

static int take_back(struct demo *demo)
{
    const Lockstep__V1__NodeView *own = demo_wait_leader(demo, 0);
    if (own == NULL) return untrue(demo, "nobody leads before the restart");
    uint64_t applied = own->applied, caught_up_ns = 0;
    uint64_t begin_ns = cli_now_ns(), until_ns = begin_ns + DEMO_WAIT_MS * 1000000ull;
    int rc = cluster_start(&demo->cluster, demo->first_leader);
    if (rc != 0) return untrue(demo, "%s cannot be started again", name_of(demo, demo->first_leader));
    do {
        int gone = cluster_reap(&demo->cluster);
        if (gone >= 0) {
            char words[512];
            cluster_last_words(&demo->cluster, (uint32_t)gone, words, sizeof words);
            return untrue(demo, "%s ended: %s", name_of(demo, (uint32_t)gone), words);
        }
        if (cli_now_ns() > until_ns || cli_interrupted()) {
            if (!demo->cli->json) status_print_positions(demo->overview, stderr);
            return untrue(demo, "%s does not catch up", name_of(demo, demo->first_leader));
        }
        (void)poll(NULL, 0, DEMO_ASK_AGAIN_MS);
        own = demo_ask(demo, demo->first_leader);
        if (caught_up_ns == 0 && own != NULL && own->applied >= applied) caught_up_ns = cli_now_ns();
    } while (caught_up_ns == 0 || !are_level(demo->overview));
    demo_say(demo, "%s is back as a follower, and has caught up after %s", name_of(demo, demo->first_leader),
             show_duration(caught_up_ns - begin_ns));
    return EXIT_OK;
}

/* The demo compares the hashes itself, because it must not trust the comparison that it demonstrates. */
static int compare_states(struct demo *demo)
{
    const Lockstep__V1__NodeView *first = demo->overview->nodes[0];
    for (size_t i = 1; i < demo->overview->n_nodes; i++) {
        const Lockstep__V1__NodeView *node = demo->overview->nodes[i];
        if (strcmp(node->state_hash, first->state_hash) != 0 || strcmp(node->reply_hash, first->reply_hash) != 0)
            return untrue(demo, "%s and %s differ at index %" PRIu64, first->name, node->name, first->hash_index);
    }
    if (first->state_hash[0] == 0 || first->reply_hash[0] == 0) return untrue(demo, "a node shows no hash");
    demo_say(demo, "at index %" PRIu64 " all %zu nodes have the state hash %s and the reply hash %s", first->hash_index,
             demo->overview->n_nodes, first->state_hash, first->reply_hash);
    if (!demo->cli->json) {
        printf("\n");
        status_print_positions(demo->overview, stdout);
        printf("\n");
        fflush(stdout);
    }
    return EXIT_OK;
}

/* Ask each node by itself for the newest value of each stream. */
static int read_back(struct demo *demo)
{
    uint32_t read = 0;
    for (uint32_t node = 0; node < demo->cluster.count; node++) {
        struct lockstep_client_options options = {
            .size = sizeof options, .endpoints = demo->cluster.nodes[node].client, .deadline_ms = DEMO_WAIT_MS};
        struct lockstep_client *client;
        if (lockstep_client_open(&options, &client, NULL, 0) != 0) return untrue(demo, "out of memory");
        for (uint32_t stream = 0; stream < DEMO_STREAMS; stream++) {
            char query[DEMO_COMMAND_BYTES_MAX], value[DEMO_COMMAND_BYTES_MAX];
            if (!demo_record_newest(demo->record, stream, query, value)) continue;
            struct lockstep_query q = {.query = query, .query_bytes = strlen(query), .consistency = LOCKSTEP_LOCAL};
            struct lockstep_result result;
            lockstep_query_wait(client, &q, &result);
            bool equal = result.error == 0 && result.code == 0 && result.reply_bytes == strlen(value) &&
                         memcmp(result.reply, value, result.reply_bytes) == 0;
            if (!equal) {
                int rc = untrue(demo, "'%s' on %s gives '%.*s' %s, not '%s'", query, name_of(demo, node),
                                (int)result.reply_bytes, (const char *)result.reply, result.text, value);
                lockstep_client_close(client);
                return rc;
            }
            read++;
        }
        lockstep_client_close(client);
    }
    demo_say(demo,
             "the last acknowledged keys read back on each node by itself: %" PRIu32 " of %" PRIu32 " queries right",
             read, demo->cluster.count * DEMO_STREAMS);
    return EXIT_OK;
}

struct log_extent {
    uint64_t entries, commands;
};

/* Check every command of an entry. ret  false: a check failed */
static bool read_commands(struct demo *demo, const uint8_t *entry, const struct entry_header *header,
                          struct log_extent *extent)
{
    struct entry_cursor cursor = entry_cursor(entry, header);
    struct command_view view;
    while (entry_cursor_next(&cursor, &view)) {
        extent->commands++;
        if (!demo_check_command(demo->record, &view)) return false;
    }
    return true;
}

/* Check every entry of a stopped node's log, read as the node's next start would. Writes nothing. */
static int read_log(struct demo *demo, uint32_t node, struct log_extent *ret)
{
    char directory[sizeof demo->cluster.directory + sizeof demo->cluster.nodes[0].name + 1], why[1024];
    struct inspection *inspection;
    const struct inspect_options options = {.directory = directory, .disk = disk_posix(), .kv = kv_lmdb()};
    snprintf(directory, sizeof directory, "%s/%s", demo->cluster.directory, name_of(demo, node));
    *ret = (struct log_extent){0};
    if (inspect_open(&options, &inspection, why, sizeof why) != 0)
        return untrue(demo, "the log of %s: %s", name_of(demo, node), why);
    const struct inspect_view *v = inspect_view(inspection);
    size_t count;
    const struct inspect_issue *issues = inspect_issues(inspection, &count);
    int code = EXIT_OK;
    if (count != 0)
        code = untrue(demo, "the log of %s: %s: %s", name_of(demo, node), issues[0].file, issues[0].text);
    else if (v->first != 1)
        code = untrue(demo, "the log of %s begins at entry %" PRIu64, name_of(demo, node), v->first);
    struct entry_base base = bootstrap_record_base(&v->identity.bootstrap);
    for (raft_index index = 1; code == EXIT_OK && index <= v->last; index++) {
        const uint8_t *entry;
        struct entry_header header;
        int rc = inspect_entry(inspection, index, &entry, &header, NULL, NULL);
        if (rc == 0) rc = entry_chain_check(&base, &header); /* each entry must follow its predecessor */
        if (rc != 0) {
            code = untrue(demo, "the log of %s: entry %" PRIu64 ": %s", name_of(demo, node), index,
                          lockstep_error_text(rc));
            break;
        }
        base = entry_base_after(&header);
        ret->entries++;
        if (header.type == ENTRY_COMMANDS && !read_commands(demo, entry, &header, ret)) break;
    }
    inspect_close(inspection);
    return code;
}

static int read_logs(struct demo *demo)
{
    struct local_cluster *cluster = &demo->cluster;
    int rc = cluster_stop(cluster, DEMO_WAIT_MS);
    if (rc != 0) return untrue(demo, "a node did not end in order on SIGTERM: %s", lockstep_error_text(rc));
    demo_say(demo, "all nodes have ended in order");
    const char *broken = getenv("LOCKSTEP_DEMO_BREAK");
    if (broken != NULL && strcmp(broken, "record") == 0) demo_record_falsify(demo->record);
    struct demo_counts counts = demo_record_counts(demo->record);
    struct demo_found found = {0};
    for (uint32_t node = 0; node < cluster->count; node++) {
        struct log_extent extent;
        demo_check_begin(demo->record, node);
        rc = read_log(demo, node, &extent);
        if (rc != EXIT_OK) return rc;
        demo_check_end(demo->record, &found);
        if (found.false_because[0] != 0)
            return untrue(demo, "the log of %s: %s", name_of(demo, node), found.false_because);
        demo_say(demo,
                 "the log of %s, read from its disk: %s entries, %s commands; all %s acknowledged ones are there, at "
                 "their positions, byte for byte",
                 name_of(demo, node), show_count(extent.entries), show_count(extent.commands),
                 show_count(found.acknowledged));
        if (found.acknowledged != counts.acknowledged || cli_interrupted())
            return untrue(demo, "%s were acknowledged", show_count(counts.acknowledged));
    }
    demo->repeated = found.repeated;
    demo_say(demo,
             "%s of them are there a second time, sent again under the same session and seq: each was applied once",
             show_count(found.repeated));
    return EXIT_OK;
}

static int demo_steps(struct demo *demo)
{
    int (*const steps[])(struct demo *) = {demo_start, load_before,    kill_leader, load_after,
                                           take_back,  compare_states, read_back,   read_logs};
    for (size_t i = 0; i < sizeof steps / sizeof steps[0]; i++) {
        int rc = steps[i](demo);
        if (rc != EXIT_OK) return rc;
    }
    struct demo_counts counts = demo_record_counts(demo->record);
    uint64_t took_ns = cli_now_ns() - demo->began_ns;
    if (!demo->cli->json) {
        printf("\nEvery line above was checked. %s in all.\n", show_duration(took_ns));
        return EXIT_OK;
    }
    struct json json = json_to(stdout);
    json_object(&json, NULL);
    json_bool(&json, "ok", true);
    json_number(&json, "acknowledged", counts.acknowledged);
    json_number(&json, "unknown", counts.unknown);
    json_number(&json, "repeated", demo->repeated);
    json_number(&json, "not_appended", counts.not_appended);
    json_decimal(&json, "writable_again_ms", (double)demo->writable_again_ns / 1e6, 1);
    json_decimal(&json, "seconds", (double)took_ns / 1e9, 3);
    json_end(&json);
    return EXIT_OK;
}

static int demo_run(struct cli *cli)
{
    static struct demo demo; /* large */
    uint64_t nodes = 3;
    demo.cli = cli;
    demo.total = 300000;
    int rc = cli_number(cli, NODES, 3, 5, &nodes);
    if (rc == EXIT_OK) rc = cli_number(cli, COMMANDS, 2000, 10000000, &demo.total);
    if (rc != EXIT_OK) return rc;
    char own[4096] = "", server[4200], directory[4096], why[CLUSTER_WHY_BYTES_MAX];
    (void)!readlink("/proc/self/exe", own, sizeof own - 1);
    snprintf(server, sizeof server, "%s/lockstep", dirname(own));
    if (cluster_temporary(cli->values[DIR], "demo", directory, sizeof directory, why) != 0)
        return cli_fail(cli, EXIT_USAGE, "demo", "", "%s", why);
    (void)cli_signals_open(); /* for cli_interrupted() */
    demo.began_ns = cli_now_ns();
    struct cluster_options options = {
        .directory = directory,
        .name = "demo",
        .executable = server,
        .nodes = (uint32_t)nodes,
        .machine = "kv",
        .snapshot_after = "1TiB", /* far more than COMMANDS can need: the log is never compacted, and can be read */
        .any_port = true};
    rc = cluster_open(&options, &demo.cluster, why);
    if (rc != 0) {
        rc = cli_fail(cli, EXIT_FAILED, "demo", "", "%s", why);
    } else {
        rc = demo_steps(&demo);
        admin_free(demo.overview);
        generator_close(demo.generator);
        demo_record_close(demo.record);
        (void)cluster_stop(&demo.cluster, DEMO_WAIT_MS); /* after a failed check, nodes may still run */
    }
    if (rc == EXIT_OK && cli->values[KEEP] == NULL)
        cluster_remove(directory);
    else
        fprintf(stderr, "lockstep: demo: data and logs are in %s\n", directory);
    return rc;
}

static int demo_usage(FILE *to, int code)
{
    fputs("usage: lockstep-demo [-o json] [FLAG...]\n"
          "Starts real nodes, kills the leader under load, and looks for every acknowledged\n"
          "command in every node's log. Exits with 1 as soon as a check fails.\n",
          to);
    for (const struct cli_flag *flag = flags; flag->name != NULL; flag++)
        fprintf(to, "  --%-8s %-4s %s\n", flag->name, flag->value != NULL ? flag->value : "", flag->text);
    return code;
}

int main(int argc, char **argv)
{
    struct cli cli = {.command = &(struct command){.name = "demo", .flags = flags}};
    struct option options[FLAGS + 2] = {[FLAGS] = {"help", no_argument, NULL, 'h'}};
    for (int i = 0; i < FLAGS; i++) options[i] = (struct option){flags[i].name, flags[i].value != NULL, NULL, i};
    for (int flag; (flag = getopt_long(argc, argv, "ho:", options, NULL)) >= 0;) {
        if (flag < FLAGS)
            cli.values[flag] = optarg != NULL ? optarg : "";
        else if (flag == 'o' && strcmp(optarg, "json") == 0)
            cli.json = true;
        else
            return flag == 'h' ? demo_usage(stdout, EXIT_OK) : demo_usage(stderr, EXIT_USAGE);
    }
    signal(SIGPIPE, SIG_IGN); /* the nodes are stopped and their data is removed, even if nobody reads the output */
    return optind == argc ? demo_run(&cli) : demo_usage(stderr, EXIT_USAGE);
}
