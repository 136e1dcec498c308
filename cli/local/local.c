/* SPDX-License-Identifier: Apache-2.0 */
/* local.c - `lockstep local`: runs a cluster, or several as shards, as real processes on this host.
 *
 * The command creates or reuses a directory for each cluster (local_cluster.h), starts the nodes, and waits for
 * leaders. With --shards, it then joins the clusters into one application. Afterwards it supervises the nodes: one
 * that dies is restarted after 2 s, unless its exit code shows that a restart cannot help. On Ctrl-C or SIGTERM,
 * every node gets SIGTERM and time to shut down cleanly. With --watch, the same loop drives reload.h and
 * machine_output.h. Thread: main. */
#include <inttypes.h>
#include <limits.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/signalfd.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/common/admin.h"
#include "cli/shards/group_client.h"
#include "cli/local/local_cluster.h"
#include "cli/local/machine_output.h"
#include "cli/local/reload.h"
#include "cli/common/output.h"
#include "statemachine/runner/loader/confinement.h"
#include "statemachine/runner/loader/plugin.h"
#include "storage/directory/version_file.h"

enum { LOCAL_WRITABLE_MS = 30000, LOCAL_STOP_MS = 12000, LOCAL_SHARDS_MAX = 16 };

/* The first cluster is in the directory itself, so it can get shards later. Each further one is in a directory
 * shardN there. */
struct local {
    struct cluster_options options;
    uint32_t count;  /* the clusters that are open */
    uint32_t wanted; /* --shards; 0 = as many as the directory has */
    struct local_cluster clusters[LOCAL_SHARDS_MAX];

    /* NULL without --watch. */
    struct reload *reload;
    struct machine_output *outputs[LOCAL_SHARDS_MAX];
};

/* The name of a node for display: n2, or shard3/n2. */
struct node_title {
    char text[32];
};

static struct node_title local_title(const struct local_cluster *cluster, const struct cluster_node *node)
{
    struct node_title title = {""};
    if (cluster->shard > 1) text_append(title.text, sizeof title.text, "shard%" PRIu32 "/", cluster->shard);
    text_append(title.text, sizeof title.text, "%s", node->name);
    return title;
}

enum { NODES, SHARDS, DIR, MACHINE, WATCH, BUILD_FLAGS, NATIVE, SUBSTITUTE_FOR, PORT, DURABILITY, TLS, NO_RESTART };
static const struct cli_flag flags[] = {
    [NODES] = {"nodes", "N", "the number of nodes, 1 to 16; default: 3"},
    [SHARDS] = {"shards", "N", "number of shards for entities, 1 to 16; each is a cluster, on consecutive ports"},
    [DIR] = {"dir", "DIR", "the directory for data and logs; default: ./lockstep-data"},
    [MACHINE] = {"machine", "NAME|FILE.so", "the state machine; default: kv"},
    [WATCH] = {"watch", "SOURCE|FILE.so", "build the state machine and upgrade the cluster on every save"},
    [BUILD_FLAGS] = {"flags", "FLAG...", "with --watch: more flags for the compiler"},
    [NATIVE] = {"native", NULL, "with --watch: build entities without the sandbox"},
    [SUBSTITUTE_FOR] = {"substitute-for", "SHA256",
                        "run the configured plugin in place of this broken version, including for log replay"},
    [PORT] = {"port", "BASE",
              "the first client port; default: 7401. Peer ports are 100 higher; with --tls, monitor ports are "
              "200 higher"},
    [DURABILITY] = {"durability", "LEVEL", "fsync (default), or os, which can lose commands when a host crashes"},
    [TLS] = {"tls", NULL, "require mTLS; creates a CA, and certificates for the nodes and for a client named admin"},
    [NO_RESTART] = {"no-restart", NULL, "do not restart a node that has died"},
    {NULL, NULL, NULL},
};

static void local_print_event(const struct local_cluster *cluster, const char *what, const struct cluster_node *node)
{
    output_print(OUTPUT(LocalNode, .event = what, .node = node->name, .shard = cluster->shard, .pid = node->pid,
                        .client = node->client, .peer = node->peer, .log = node->log,
                        .exit_code = node->pid == 0 ? node->exit_code : 0));
}

static int local_start_node(const struct cli *cli, struct local_cluster *cluster, uint32_t at)
{
    int rc = cluster_start(cluster, at);
    struct cluster_node *node = &cluster->nodes[at];
    if (rc != 0) return cli_fail(cli, EXIT_FAILED, node->name, "", "cannot be started: %s", lockstep_error_text(rc));

    if (cli->json)
        local_print_event(cluster, "started", node);
    else
        printf("  %-*s %-16s pid %-8d log %s\n", cluster->shard != 0 ? 10 : 4, local_title(cluster, node).text,
               node->client, (int)node->pid, node->log);
    return EXIT_OK;
}

/* Return the node's DescribeMachine response if its configured plugin differs from the active version. Returns NULL
 * if they are the same, or if the node does not answer. */
static Lockstep__V1__DescribeMachineResponse *local_describe_upgraded(const struct cli *cli,
                                                                      const struct cluster_node *node)
{
    struct lockstep_client *client;
    struct admin_failure failure;
    if (cli_open_client(node->client, 0, &client, NULL, 0) != 0) return NULL;
    Lockstep__V1__DescribeMachineResponse *d = admin_ask(cli, client, RPC_DESCRIBE_MACHINE, NULL, &failure);
    lockstep_client_close(client);
    if (d != NULL && d->active != NULL && d->configured != NULL &&
        strcmp(d->configured->sha256, d->active->sha256) != 0)
        return d;
    admin_free(d);
    return NULL;
}

/* Tell the user if the configured plugin is not the one that runs. After a rebuild and a restart, they would
 * otherwise wonder why their change has no effect. */
static void print_inactive_file(const struct cli *cli, const struct local_cluster *cluster, uint32_t leader)
{
    Lockstep__V1__DescribeMachineResponse *d = local_describe_upgraded(cli, &cluster->nodes[leader]);
    if (d != NULL)
        printf("%s is not the active version, %s %s is; 'lockstep machine upgrade --configured' %s\n", cluster->machine,
               d->machine, d->active->version,
               d->previous != NULL && strcmp(d->configured->sha256, d->previous->sha256) == 0
                   ? "would roll back to the file"
                   : "switches to the file");
    admin_free(d);
}

/* `example` is a method path, a space, and a JSON request. */
static void print_first_call(const struct local_cluster *cluster, const char *example)
{
    int path_bytes = (int)strcspn(example, " ");
    printf("  curl %s%s%.*s -d '%s'%s\n", cluster->tls ? "https://" : "", cluster->nodes[0].client, path_bytes, example,
           example + path_bytes + (example[path_bytes] != 0),
           cluster->tls ? " \\\n    --cacert \"$LOCKSTEP_CA\" --cert \"$LOCKSTEP_CERTIFICATE\" --key \"$LOCKSTEP_KEY\""
                        : "");
}

/* Suggest commands that fit the state machine. */
static void print_first_commands(const struct cli *cli, const struct local_cluster *cluster)
{
    struct plugin_file plugin;
    char path[PATH_MAX], why[CLUSTER_WHY_BYTES_MAX];
    if (strcmp(cluster->machine, "kv") == 0) {
        printf("  %s propose put colour blue\n  %s query get colour\n  %s help kv\n", cli->program, cli->program,
               cli->program);
        return;
    }

    fflush(stdout); /* plugin_describe() forks, which would duplicate buffered output */
    if (plugin_find(cluster->machine, cluster->directory, path, sizeof path, why, sizeof why) != 0 ||
        plugin_describe(path, confinement_is_wanted(), &plugin, why, sizeof why) != 0)
        return;

    if (plugin.has_service)
        print_first_call(cluster, plugin.example);
    else if (plugin.example[0] != 0)
        printf("  %s ask %s\n  %s list\n", cli->program, plugin.example, cli->program);
    else
        printf("  %s propose COMMAND\n  %s %s\n", cli->program, cli->program,
               plugin.is_managed ? "state list" : "query QUERY");
    free(plugin.file.bytes);
}

static void print_tls_export(void)
{
    printf("  export");
    for (int i = 0; i < CLI_TLS_LOCAL_FILES; i++)
        printf(" %s=%s", cli_tls_flags[i].variable, text_shell_word(getenv(cli_tls_flags[i].variable)).text);
    putchar('\n');
}

static void print_ready(const struct cli *cli, const struct local_cluster *cluster, uint32_t leader, uint64_t took_ns)
{
    /* Link to a follower's dashboard, because the output invites the user to kill the leader. */
    const struct cluster_page page = cluster_page_of(cluster, (leader + 1) % cluster->count);
    if (cli->json) {
        const char *files[CLI_TLS_LOCAL_FILES] = {NULL};
        for (int i = 0; cluster->tls && i < CLI_TLS_LOCAL_FILES; i++) files[i] = getenv(cli_tls_flags[i].variable);
        output_print(OUTPUT(LocalWritable, .event = "writable", .leader = cluster->nodes[leader].name,
                            .endpoints = cluster->endpoints, .page = page.url, .ca = files[0], .certificate = files[1],
                            .key = files[2], .seconds = (double)took_ns / 1e9));
        return;
    }

    printf("writable after %s: %s leads\n\n", show_duration(took_ns), cluster->nodes[leader].name);
    printf("Watch the cluster in a browser:\n  %s\n\nTry, in another terminal:\n", page.url);

    /* Needed with the default ports, too: the default endpoint is only the first node, which the user may kill. */
    printf("  export LOCKSTEP_ENDPOINTS=%s\n", cluster->endpoints);
    if (cluster->tls) print_tls_export();
    printf("  %s %s\n", cli->program, cluster->shard != 0 ? "shard list" : "status");
    print_first_commands(cli, cluster);
    if (cluster->count >= 3)
        printf("  kill -9 %d        # %s leads: another one takes over\n", (int)cluster->nodes[leader].pid,
               cluster->nodes[leader].name);
    printf("Ctrl-C stops all nodes; the data stays in %s\n", cluster->directory);
    fflush(stdout);
}

static void print_end(const struct cli *cli, const struct local_cluster *cluster, uint32_t at, const char *next)
{
    const struct cluster_node *node = &cluster->nodes[at];
    if (cli->json) {
        local_print_event(cluster, "ended", node);
        return;
    }

    char words[512];
    cluster_last_words(cluster, at, words, sizeof words);
    if (node->exit_code < 0)
        printf("%s was terminated by signal %d%s\n", local_title(cluster, node).text, -node->exit_code, next);
    else
        printf("%s exited with code %d%s: %s\n", local_title(cluster, node).text, node->exit_code, next, words);
    fflush(stdout);
}

/* Whether a restart would fail in the same way: the user has to correct the configuration or the data. */
static bool local_exit_is_permanent(const struct cluster_node *node)
{
    return node->exit_code == EXIT_USAGE || node->exit_code == EXIT_DIVERGED;
}

/* Report exited nodes and restart those that are due. Add the number of running or restarting nodes to *alive. */
static int local_restart_nodes(const struct cli *cli, struct local_cluster *cluster, bool is_due[CLUSTER_NODES_MAX],
                               uint32_t *alive)
{
    for (int gone = cluster_reap(cluster); gone >= 0; gone = cluster_reap(cluster)) {
        /* A node that exits with 0 was stopped by the user or removed from the cluster: leave it stopped. */
        bool in_order = cluster->nodes[gone].exit_code == EXIT_OK;
        is_due[gone] = cli->values[NO_RESTART] == NULL && !in_order && !local_exit_is_permanent(&cluster->nodes[gone]);
        print_end(cli, cluster, (uint32_t)gone, is_due[gone] ? ", restarts in 2 s" : ", stays down");
    }

    for (uint32_t i = 0; i < cluster->count; i++) {
        if (is_due[i] && cli_now_ns() >= cluster->nodes[i].ended_ns + CLUSTER_RESTART_MS * 1000000ull) {
            is_due[i] = false;
            int rc = local_start_node(cli, cluster, i);
            if (rc != EXIT_OK) return rc;
            fflush(stdout);
        }
        if (is_due[i] || cluster->nodes[i].pid != 0) ++*alive;
    }
    return EXIT_OK;
}

/* Wait for a moment, or until a child exits. Returns false if a signal asks us to stop. */
static bool local_pause(int signals)
{
    struct pollfd fd = {.fd = signals, .events = POLLIN};
    (void)poll(&fd, 1, RELOAD_POLL_MS);

    struct signalfd_siginfo info;
    while (read(signals, &info, sizeof info) == (ssize_t)sizeof info)
        if (info.ssi_signo != SIGCHLD) return false;
    return true;
}

/* A program that starts a cluster with `-o json` need not keep reading, so it gets this output only with --watch. */
static bool local_shows_output(const struct cli *cli, const struct local *local)
{
    return local->reload != NULL || !cli->json;
}

static void local_watch_step(struct local *local)
{
    if (!reload_step(local->reload, local->clusters)) return;
    for (uint32_t i = 0; i < local->count; i++) machine_output_forget(local->outputs[i]);
}

/* Supervise the nodes until a signal asks us to stop, or until none is left. */
static int local_supervise(const struct cli *cli, struct local *local, int signals)
{
    bool is_due[LOCAL_SHARDS_MAX][CLUSTER_NODES_MAX] = {{false}}; /* to be started again */
    for (;;) {
        if (!local_pause(signals)) return EXIT_OK;
        for (uint32_t i = 0; local_shows_output(cli, local) && i < local->count; i++)
            machine_output_print(local->outputs[i]);
        if (local->reload != NULL) local_watch_step(local);

        uint32_t alive = 0;
        for (uint32_t i = 0; i < local->count; i++) {
            int rc = local_restart_nodes(cli, &local->clusters[i], is_due[i], &alive);
            if (rc != EXIT_OK) return rc;
        }
        if (alive == 0)
            return cli_fail(cli, EXIT_FAILED, "local", "see their logs for the cause", "no node is running any more");
    }
}

/* If a node failed because of its configuration or data, its exit code is that of the command. */
static int local_exit_code(const struct local_cluster *cluster)
{
    for (uint32_t i = 0; i < cluster->count; i++)
        if (cluster->nodes[i].pid == 0 && local_exit_is_permanent(&cluster->nodes[i]))
            return cluster->nodes[i].exit_code;
    return EXIT_FAILED;
}

/* Add the clusters that are not shards yet, and rebalance the buckets. */
static int local_join(const struct cli *cli, const struct local *local)
{
    struct group_client *client;
    const char *first = local->clusters[0].endpoints;
    int rc = group_client_open(cli, first, &client);
    const uint32_t known = rc == EXIT_OK ? client->group.map.last : 0;
    if (rc == EXIT_OK) client->is_quiet = true;

    for (uint32_t i = 1, number; rc == EXIT_OK && i < local->count; i++)
        if (i >= known || client->group.members[i + 1].error == LOCKSTEP_EFOREIGN)
            rc = group_client_add(client, first, local->clusters[i].endpoints, &number);
    if (rc == EXIT_OK && known < local->count) rc = group_client_exit(client, group_rebalance(&client->group));

    group_client_close(client);
    return rc;
}

/* Open the next shard's cluster with the settings of the first. With TLS, all shards share one directory of
 * certificates. `machine` is the plugin for a new cluster; if it is NULL, only an existing cluster is opened.
 * Returns ENOTFOUND when there is no further shard to open. */
static int local_open_shard(struct local *local, const char *machine, char why[CLUSTER_WHY_BYTES_MAX])
{
    struct local_cluster *first = local->clusters, *cluster = &local->clusters[local->count];
    struct cluster_options options = local->options;
    char directory[sizeof first->directory + 16], link[sizeof directory + 16];
    const uint32_t port = (uint32_t)atoi(strrchr(first->nodes[0].client, ':') + 1);
    snprintf(directory, sizeof directory, "%s/shard%" PRIu32, first->directory, local->count + 1);

    /* An empty directory counts as new, and so does one that a failed start has left. rmdir() fails for the latter. */
    const bool is_new = rmdir(directory) == 0 || !cluster_exists(directory);
    const bool is_surplus = local->wanted != 0 && local->count >= local->wanted;
    if (is_new && (machine == NULL || local->count >= local->wanted)) return LOCKSTEP_ENOTFOUND;
    if (is_surplus)
        return text_fail(LOCKSTEP_EINVAL, why, CLUSTER_WHY_BYTES_MAX,
                         "%.800s exists; omit --shards, or run 'lockstep shard remove' and delete that directory",
                         directory);
    if ((local->count + 1) * first->count > CLUSTER_PEER_PORTS)
        return text_fail(LOCKSTEP_EINVAL, why, CLUSTER_WHY_BYTES_MAX,
                         "the shards may have at most 100 nodes in total; use fewer");

    options.directory = directory;
    options.machine = is_new ? machine : NULL;
    options.port = is_new ? port + local->count * first->count : 0;
    if (is_new) {
        options.nodes = first->count;
        options.tls = first->tls;
        if (first->was_there) options.durability = first->durability;
        snprintf(link, sizeof link, "%s/tls", directory);
        if (first->tls && mkdir(directory, 0777) == 0) (void)!symlink("../tls", link);
    }

    int rc = cluster_open(&options, cluster, why);
    first->shard = 1;
    cluster->shard = local->count + 1;
    if (rc == 0) local->count++;
    return rc;
}

static int local_fail_open(const struct cli *cli, int error, const char *why)
{
    return cli_fail(cli, error == LOCKSTEP_EINVAL || error == LOCKSTEP_EEXIST ? EXIT_USAGE : EXIT_FAILED, "local", "",
                    "%s", why);
}

static int local_open_shards(const struct cli *cli, struct local *local, const char *machine)
{
    char why[CLUSTER_WHY_BYTES_MAX];
    int rc = 0;
    while (rc == 0 && local->count < LOCAL_SHARDS_MAX) rc = local_open_shard(local, machine, why);
    return rc == 0 || rc == LOCKSTEP_ENOTFOUND ? EXIT_OK : local_fail_open(cli, rc, why);
}

/* Create the additional shards of an existing application. They must run the active version, which after an upgrade
 * is not the configured plugin. In that case they get a copy of the active plugin, stored outside the data
 * directories so that no node deletes it. */
static int local_open_new_shards(const struct cli *cli, struct local *local, uint32_t leader)
{
    const struct local_cluster *first = local->clusters;
    Lockstep__V1__DescribeMachineResponse *d = local_describe_upgraded(cli, &first->nodes[leader]);
    if (d == NULL) return local_open_shards(cli, local, first->machine);

    char path[sizeof first->directory + 128];
    struct version_id id = {{0}};
    struct version_file file = {.bytes = NULL};
    if (strlen(d->active->sha256) == 2 * sizeof id.sha256)
        (void)text_parse_hex(d->active->sha256, 2 * sizeof id.sha256, id.sha256);
    admin_free(d);

    snprintf(path, sizeof path, "%.*s/%s", PATH_MAX, first->directory, first->nodes[leader].name);
    int rc = version_file_read(disk_posix(), path, &id, &file);
    if (rc == 0) rc = version_file_store(disk_posix(), first->directory, &file);
    free(file.bytes);

    snprintf(path, sizeof path, "%.*s/" VERSION_FOLDER "/%s.so", PATH_MAX, first->directory, version_hex(&id).text);
    return rc == 0 ? local_open_shards(cli, local, path)
                   : cli_fail(cli, EXIT_FAILED, "local", "check the disk", "%s cannot be made: %s", path,
                              lockstep_error_text(rc));
}

/* Start the clusters from `first` on, and wait until all are writable. *ret_leader receives the leader of `first`.
 * An interruption returns EXIT_OK, so the caller must check cli_interrupted(). */
static int local_start_from(const struct cli *cli, struct local *local, struct local_cluster *first,
                            uint32_t *ret_leader)
{
    struct local_cluster *end = local->clusters + local->count;
    char why[CLUSTER_WHY_BYTES_MAX];
    for (uint32_t i = 0; local_shows_output(cli, local) && i < local->count; i++) {
        if (local->outputs[i] == NULL) local->outputs[i] = machine_output_open(cli, &local->clusters[i]);
        if (local->outputs[i] == NULL) return cli_fail(cli, EXIT_FAILED, "local", "free some memory", "out of memory");
    }

    for (struct local_cluster *cluster = first; cluster < end; cluster++)
        for (uint32_t i = 0; i < cluster->count; i++) {
            int rc = local_start_node(cli, cluster, i);
            if (rc != EXIT_OK) return rc;
        }
    fflush(stdout);

    /* Wait in reverse order, so that the first cluster is the last to set *ret_leader. */
    for (struct local_cluster *cluster = end; cluster-- > first;) {
        int rc = cluster_wait_writable(cluster, LOCAL_WRITABLE_MS, ret_leader, why);
        if (rc == LOCKSTEP_ETIMEDOUT && cli_interrupted()) return EXIT_OK;
        if (rc == LOCKSTEP_EIO) return cli_fail(cli, local_exit_code(cluster), "local", "", "%s", why);
        if (rc != 0) return cli_fail(cli, EXIT_NOT_READY, "local", "", "%s", why);
    }
    return EXIT_OK;
}

/* Bring up all clusters, and supervise them. The caller stops the nodes, whatever the result. */
static int local_serve(const struct cli *cli, struct local *local, int signals)
{
    struct local_cluster *first = local->clusters, *end = first + local->count;
    const uint32_t count = MAX(local->count, local->wanted);
    if (!cli->json && count > 1) printf("%" PRIu32 " shards of ", count);
    if (!cli->json)
        printf("%" PRIu32 " %s on this host, machine %s, in %s%s\n", first->count, first->count == 1 ? "node" : "nodes",
               local->reload != NULL ? cli->values[WATCH] : first->machine, first->directory,
               first->was_there ? ", reusing the existing data" : "");

    const uint64_t began_ns = cli_now_ns();
    uint32_t leader = 0;
    int rc = local_start_from(cli, local, first, &leader);
    if (rc == EXIT_OK && !cli_interrupted() && local->count < count) rc = local_open_new_shards(cli, local, leader);
    if (rc == EXIT_OK) rc = local_start_from(cli, local, end, &(uint32_t){0});
    if (rc == EXIT_OK && !cli_interrupted() && count > 1) rc = local_join(cli, local);
    if (rc != EXIT_OK || cli_interrupted()) return rc;

    uint64_t took_ns = cli_now_ns() - began_ns;
    if (first->was_there && first->substitute_for == NULL && local->reload == NULL && !cli->json)
        print_inactive_file(cli, first, leader);
    print_ready(cli, first, leader, took_ns);
    return local_supervise(cli, local, signals);
}

/* Open the clusters, serve until the user stops us, and stop the nodes. */
static int local_run_clusters(const struct cli *cli, struct local *local, int signals)
{
    char why[CLUSTER_WHY_BYTES_MAX];
    int rc = cluster_open(&local->options, local->clusters, why);
    if (rc != 0) return local_fail_open(cli, rc, why);

    /* New shards for an existing cluster are created later, because only a running cluster can report its active
     * version. */
    rc = local_open_shards(cli, local, local->clusters[0].was_there ? NULL : local->clusters[0].machine);
    if (rc != EXIT_OK) return rc;

    rc = local_serve(cli, local, signals);

    if (!cli->json) printf("stopping %s\n", local->count * local->clusters[0].count == 1 ? "the node" : "all nodes");
    fflush(stdout);
    bool is_late = false;
    for (uint32_t i = 0; i < local->count; i++)
        is_late |= cluster_stop(&local->clusters[i], LOCAL_STOP_MS) == LOCKSTEP_ETIMEDOUT;
    for (uint32_t i = 0; rc != EXIT_OK && i < local->count; i++) cluster_discard_unused(&local->clusters[i]);
    if (rc == EXIT_OK && is_late)
        rc = cli_fail(cli, EXIT_FAILED, "local", "check the logs", "a node did not stop in time and was killed");
    return rc;
}

static int local_watch_open(const struct cli *cli, struct local *local)
{
    const struct reload_options options = {.directory = local->options.directory,
                                           .cluster = local->options.name,
                                           .source = cli->values[WATCH],
                                           .flags = cli->values[BUILD_FLAGS],
                                           .is_native = cli->values[NATIVE] != NULL};
    if (options.source == NULL && cli->word_count > 0)
        return cli_fail(cli, EXIT_USAGE, "local", "put --watch before a source, or --machine before a plugin",
                        "'%.60s' is one argument too many", cli->words[0]);
    if (options.source == NULL && (options.flags != NULL || options.is_native))
        return cli_fail(cli, EXIT_USAGE, "local", "add --watch SOURCE", "--flags and --native apply only to builds");
    if (options.source == NULL) return EXIT_OK;

    if (local->options.machine != NULL)
        return cli_fail(cli, EXIT_USAGE, "local", "omit --machine", "--watch already names the state machine");
    return reload_open(cli, &options, &local->reload);
}

/* A new cluster needs a plugin, however many saves that takes. An existing one starts with the version that it has.
 * Returns false if a signal asks us to stop. */
static bool local_await_first_build(struct local *local, int signals)
{
    if (local->reload == NULL || cluster_exists(local->options.directory)) return true;

    local->options.machine = reload_plugin(local->reload);
    while (!reload_step(local->reload, NULL))
        if (!local_pause(signals)) return false;
    return true;
}

static int local_run(struct cli *cli)
{
    uint64_t nodes = 0, shards = 0, port = 0;
    int rc = cli_number(cli, NODES, 1, CLUSTER_NODES_MAX, &nodes);
    if (rc == EXIT_OK) rc = cli_number(cli, SHARDS, 1, LOCAL_SHARDS_MAX, &shards);
    if (rc == EXIT_OK) rc = cli_number(cli, PORT, 1024, 65535 - CLUSTER_MONITOR_PORTS - CLUSTER_NODES_MAX, &port);
    if (rc != EXIT_OK) return rc;

    static struct local local; /* large */
    local.count = 1;
    local.wanted = (uint32_t)shards;
    local.options = (struct cluster_options){
        .directory = cli->values[DIR] != NULL ? cli->values[DIR] : "./lockstep-data",
        .name = "local",
        .nodes = (uint32_t)nodes,
        .machine = cli->values[MACHINE],
        .substitute_for = cli->values[SUBSTITUTE_FOR],
        .durability = cli->values[DURABILITY],
        .port = (uint32_t)port,
        .tls = cli->values[TLS] != NULL,
    };

    int signals = cli_signals_open();
    if (signals < 0) return cli_fail(cli, EXIT_FAILED, "local", "", "signalfd() failed");

    rc = local_watch_open(cli, &local);
    if (rc == EXIT_OK && local_await_first_build(&local, signals)) rc = local_run_clusters(cli, &local, signals);

    reload_close(local.reload);
    for (uint32_t i = 0; i < local.count; i++) free(local.outputs[i]);
    close(signals);
    return rc;
}

const struct command command_local = {
    .name = "local",
    .group = HELP_GROUP_COMMON,
    .words = "[SOURCE...]",
    .words_max = RELOAD_SOURCES_MAX - 1,
    .text = "start a cluster on this host, for development and tests",
    .details = "Runs each node as a separate process until you press Ctrl-C. A node that crashes is restarted after "
               "2 s.\n"
               "  lockstep local\n"
               "  lockstep local --machine ./bank.so --dir ./bank-data\n"
               "  lockstep local --watch bank.c bank.proto --dir ./bank-data\n"
               "With --watch, name the sources as for 'lockstep machine build', or the .so file that your own build "
               "writes. Each save upgrades the cluster and keeps its data. If the build or the upgrade fails, the old "
               "version keeps running. The state machine's log and faults are printed once.\n"
               "If the directory already holds a cluster, its data is reused. The generated lockstep.toml is an "
               "ordinary configuration file. Restart with a higher --shards to add shards and rebalance the "
               "buckets.\n"
               "Without --watch, if you rebuild your plugin and restart, run 'lockstep machine upgrade --configured' "
               "to activate the "
               "new build. Earlier commands keep their effects.\n"
               "Exit status: 2 if a port is in use, or the flags do not match the existing cluster.\n",
    .flags = flags,
    .run = local_run,
};
