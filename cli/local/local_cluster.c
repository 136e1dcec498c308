/* SPDX-License-Identifier: Apache-2.0 */
/* local_cluster.c - runs a cluster of `lockstep serve` processes on this host, for commands such as `local` and
 * `bench`.
 *
 * A cluster lives in one directory, which holds lockstep.toml and each node's data directory and log file. The
 * configuration file is an ordinary one, so `lockstep serve --config` runs the same node by hand. If the file
 * exists, the cluster is reused. Otherwise the file is generated, and the cluster is bootstrapped when its first
 * node starts. */
#include "cli/local/local_cluster.h"

#include <arpa/inet.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <inttypes.h>
#include <limits.h>
#include <netinet/in.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/config.h"
#include "base/path.h"
#include "base/text.h"
#include "cli/common/cli.h"
#include "cli/authority/certificate_make.h"
#include "statemachine/runner/loader/plugin.h"

enum { PORT_DEFAULT = 7401, PORT_ANY_FIRST = 10000, PORT_ANY_LAST = 14500, NODES_DEFAULT = 3 };
enum { EXIT_CANNOT_EXEC = 127 }; /* as in the shell */

#define CLUSTER_FAIL(error, ...) text_fail(error, why, CLUSTER_WHY_BYTES_MAX, __VA_ARGS__)

/* --- ports --- */

static bool port_is_free(uint32_t port)
{
    struct sockaddr_in address = {
        .sin_family = AF_INET, .sin_port = htons((uint16_t)port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    return cli_try_bind((struct sockaddr *)&address, sizeof address) == 0;
}

/* Find a base port at which the client, peer and monitor ports of all nodes are free. Returns 0 if there is none. */
static uint32_t any_ports(uint32_t nodes)
{
    uint32_t span = PORT_ANY_LAST - PORT_ANY_FIRST;
    uint32_t begin = (uint32_t)getpid() * 211 % span; /* commands that run at the same time begin at different ports */
    for (uint32_t tried = 0; tried < span; tried += 7) {
        uint32_t port = PORT_ANY_FIRST + (begin + tried) % span;
        uint32_t i = 0;
        while (i < nodes && port_is_free(port + i) && port_is_free(port + CLUSTER_PEER_PORTS + i) &&
               port_is_free(port + CLUSTER_MONITOR_PORTS + i))
            i++;
        if (i == nodes) return port;
    }
    return 0;
}

/* Check all ports before any node starts, so that the user gets one clear error instead of a partly started cluster. */
static int check_ports(const struct local_cluster *cluster, char why[CLUSTER_WHY_BYTES_MAX])
{
    for (uint32_t i = 0; i < cluster->count; i++) {
        const char *const addresses[] = {cluster->nodes[i].client, cluster->nodes[i].peer, cluster->nodes[i].monitor};
        for (int k = 0; k < 3; k++) {
            const char *colon = strrchr(addresses[k], ':');
            if (colon == NULL || port_is_free((uint32_t)strtoul(colon + 1, NULL, 10))) continue;
            return CLUSTER_FAIL(LOCKSTEP_EEXIST, "%s of %s: the port is in use by another process; %s", addresses[k],
                                cluster->nodes[i].name,
                                cluster->was_there ? "stop that process first: it may be this same cluster"
                                                   : "choose others with --port");
        }
    }
    return 0;
}

/* --- TLS --- */

/* Make the CA unless it exists, and make or renew the certificates of the nodes and of the clients admin and relay. */
static int cluster_certify(const struct local_cluster *cluster, const char *name, char why[CLUSTER_WHY_BYTES_MAX])
{
    char folder[sizeof cluster->directory + 8];
    snprintf(folder, sizeof folder, "%s/tls", cluster->directory);
    int rc = certificate_make(&(struct certificate_request){.folder = folder, .kind = HOLDER_CA, .cluster = name}, why);
    if (rc != 0 && rc != LOCKSTEP_EEXIST) return rc;

    struct certificate_request request = {.folder = folder, .kind = HOLDER_CLIENT, .name = "admin"};
    rc = certificate_make(&request, why);
    request.name = "relay";
    if (rc == 0) rc = certificate_make(&request, why);

    request.kind = HOLDER_NODE;
    for (uint32_t i = 0; rc == 0 && i < cluster->count; i++) {
        request.name = cluster->nodes[i].name;
        rc = certificate_make(&request, why);
    }
    return rc;
}

/* Point the clients' environment variables at this cluster, or clear them: inherited values may be for another one. */
static int cluster_set_variables(const struct local_cluster *cluster, char why[CLUSTER_WHY_BYTES_MAX])
{
    char directory[PATH_MAX], path[PATH_MAX + 32];
    bool good = realpath(cluster->directory, directory) != NULL && unsetenv("LOCKSTEP_CLUSTER_ID") == 0;
    for (const struct cli_tls_flag *flag = cli_tls_flags; good && flag < cli_tls_flags + CLI_TLS_FLAGS; flag++) {
        bool is_set = cluster->tls && flag->local_file != NULL;
        if (is_set) snprintf(path, sizeof path, "%s/tls/%s", directory, flag->local_file);
        good = (is_set ? setenv(flag->variable, path, 1) : unsetenv(flag->variable)) == 0;
    }
    return good ? 0 : CLUSTER_FAIL(LOCKSTEP_EIO, "directory %s: %s", cluster->directory, strerror(errno));
}

/* --- the file --- */

static int write_config(const struct local_cluster *cluster, const struct cluster_options *options,
                        char why[CLUSTER_WHY_BYTES_MAX])
{
    if (!text_is_utf8((const uint8_t *)cluster->machine, strlen(cluster->machine)))
        return CLUSTER_FAIL(LOCKSTEP_EINVAL,
                            "machine %s: TOML cannot hold a path that is not UTF-8; rename or copy the file",
                            cluster->machine);

    /* Write to a temporary name, because the next run treats an existing file as a complete configuration. */
    char path[sizeof cluster->config + 8];
    snprintf(path, sizeof path, "%s.new", cluster->config);
    FILE *file = fopen(path, "we");
    if (file == NULL) goto fail;

    fputs("# The same file for every node: lockstep serve --config THIS --node NAME\ncluster = ", file);
    config_write_string(file, options->name);
    fputs("\nmachine = ", file);
    config_write_string(file, cluster->machine);
    fprintf(file, "\ndurability = \"%s\"\n", options->durability != NULL ? options->durability : "fsync");
    fputs("allow_shards = true\n", file);
    if (options->snapshot_after != NULL)
        fprintf(file, "\n[storage]\nsnapshot_after = \"%s\"\n", options->snapshot_after);

    for (uint32_t i = 0; i < cluster->count; i++) {
        const struct cluster_node *node = &cluster->nodes[i];
        fprintf(file, "\n[node.%s]\nclient = \"%s\"\npeer = \"%s\"\ndata = \"%s\"\n", node->name, node->client,
                node->peer, node->name);
        if (node->monitor[0] != 0) fprintf(file, "listen_monitor = \"%s\"\n", node->monitor);
    }
    if (cluster->tls)
        fputs("\n[tls]\n\n[access]\nadmin = [\"monitor\", \"read\", \"write\", \"tail\", \"operate\", "
              "\"backup\", \"deploy\"]\nrelay = [\"monitor\", \"read\", \"write\", \"shard\"]\n",
              file);

    bool written = ferror(file) == 0;
    if (fclose(file) == 0 && written && rename(path, cluster->config) == 0) return 0;
fail:
    return CLUSTER_FAIL(LOCKSTEP_EIO, "%s: cannot be written: %s", path, strerror(errno));
}

/* Write the state machine's name or absolute path: the configuration file is in another directory. */
static int resolve_machine(const char *machine, char ret[PATH_MAX], char why[CLUSTER_WHY_BYTES_MAX])
{
    size_t bytes = strlen(machine);
    bool is_path = strchr(machine, '/') != NULL || (bytes > 3 && strcmp(machine + bytes - 3, ".so") == 0);
    /* Look for the plugin here as the nodes will, to get a single error and not an error from each node. */
    if (!is_path) {
        char found[4096];
        snprintf(ret, PATH_MAX, "%s", machine);
        return plugin_find(machine, ".", found, sizeof found, why, CLUSTER_WHY_BYTES_MAX) == 0 ? 0 : LOCKSTEP_EINVAL;
    }

    if (realpath(machine, ret) != NULL) return 0;
    return CLUSTER_FAIL(LOCKSTEP_EINVAL, "machine %s: %s; build it first, or give the name of a built-in state machine",
                        machine, strerror(errno));
}

static void set_node(struct local_cluster *cluster, uint32_t at, const char *name, const char *client, const char *peer,
                     const char *monitor)
{
    struct cluster_node *node = &cluster->nodes[at];
    snprintf(node->name, sizeof node->name, "%s", name);
    snprintf(node->client, sizeof node->client, "%s", client);
    snprintf(node->peer, sizeof node->peer, "%s", peer);
    snprintf(node->monitor, sizeof node->monitor, "%s", monitor != NULL ? monitor : "");
    text_append(node->log, sizeof node->log, "%s/%s.log", cluster->directory, node->name);
}

/* Set up a new cluster: validate the options, assign ports, and create certificates. The configuration file comes
 * last, because its presence marks the directory as an existing cluster. */
static int make_config(struct local_cluster *cluster, const struct cluster_options *options,
                       char why[CLUSTER_WHY_BYTES_MAX])
{
    cluster->count = options->nodes != 0 ? options->nodes : NODES_DEFAULT;
    cluster->tls = options->tls;
    if (options->durability != NULL && strcmp(options->durability, "fsync") != 0 &&
        strcmp(options->durability, "os") != 0)
        return CLUSTER_FAIL(LOCKSTEP_EINVAL, "durability is \"%s\"; write \"fsync\" or \"os\"", options->durability);
    int rc = resolve_machine(options->machine != NULL ? options->machine : "kv", cluster->machine, why);
    if (rc != 0) return rc;

    uint32_t port = options->port != 0 ? options->port : PORT_DEFAULT;
    if (options->any_port) port = any_ports(cluster->count);
    if (port == 0)
        return CLUSTER_FAIL(LOCKSTEP_EEXIST, "ports: none are free from %d to %d", PORT_ANY_FIRST, PORT_ANY_LAST);

    for (uint32_t i = 0; i < cluster->count; i++) {
        char name[8], client[32], peer[32], monitor[32];
        snprintf(name, sizeof name, "n%" PRIu32, (i + 1) % 100);
        snprintf(client, sizeof client, "127.0.0.1:%" PRIu32, port + i);
        snprintf(peer, sizeof peer, "127.0.0.1:%" PRIu32, port + CLUSTER_PEER_PORTS + i);
        snprintf(monitor, sizeof monitor, "127.0.0.1:%" PRIu32, port + CLUSTER_MONITOR_PORTS + i);
        set_node(cluster, i, name, client, peer, cluster->tls ? monitor : NULL);
    }

    rc = check_ports(cluster, why);
    if (rc == 0 && cluster->tls) rc = cluster_certify(cluster, options->name, why);
    return rc != 0 ? rc : write_config(cluster, options, why);
}

static const char *text_of(const struct config_value *table, const char *key)
{
    const struct config_value *value = table != NULL ? config_find(table, key) : NULL;
    return value != NULL && value->type == CONFIG_STRING ? value->as.string.data : NULL;
}

/* Read the nodes from the existing file. `serve` checks the other settings. */
static int read_nodes(struct local_cluster *cluster, const struct config *config, char why[CLUSTER_WHY_BYTES_MAX])
{
    const struct config_value *nodes = config_find(config_root(config), "node");
    const char *machine = text_of(config_root(config), "machine");
    snprintf(cluster->machine, sizeof cluster->machine, "%s", machine != NULL ? machine : "");
    cluster->tls = config_find(config_root(config), "tls") != NULL;
    const char *durability = text_of(config_root(config), "durability");
    snprintf(cluster->durability, sizeof cluster->durability, "%s", durability != NULL ? durability : "fsync");

    const struct config_value *node = nodes != NULL && nodes->type == CONFIG_TABLE ? nodes->as.children.first : NULL;
    for (; node != NULL && cluster->count < CLUSTER_NODES_MAX; node = node->next) {
        const char *client = node->type == CONFIG_TABLE ? text_of(node, "client") : NULL;
        const char *peer = node->type == CONFIG_TABLE ? text_of(node, "peer") : NULL;
        if (client == NULL || peer == NULL || strlen(node->key) >= sizeof cluster->nodes[0].name ||
            strchr(client, ':') == NULL || strchr(peer, ':') == NULL)
            return CLUSTER_FAIL(LOCKSTEP_EINVAL, "%s: node '%.60s' is not one that 'local' made; start it with 'serve'",
                                cluster->config, node->key);
        set_node(cluster, cluster->count++, node->key, client, peer, text_of(node, "listen_monitor"));
    }

    if (cluster->count > 0) return 0;
    return CLUSTER_FAIL(LOCKSTEP_EINVAL, "%s: names no nodes; give another directory", cluster->config);
}

/* Reject flags that contradict the existing cluster, instead of silently ignoring them. */
static int check_agrees(const struct local_cluster *cluster, const struct cluster_options *options,
                        char why[CLUSTER_WHY_BYTES_MAX])
{
    if (options->nodes != 0 && options->nodes != cluster->count)
        return CLUSTER_FAIL(LOCKSTEP_EINVAL,
                            "%s has %" PRIu32 " nodes, --nodes says %" PRIu32
                            "; omit the flag, or give another directory",
                            cluster->directory, cluster->count, options->nodes);
    if (options->tls && !cluster->tls)
        return CLUSTER_FAIL(LOCKSTEP_EINVAL, "%s was made without --tls; omit the flag, or give another directory",
                            cluster->directory);
    if (options->durability != NULL && strcmp(options->durability, cluster->durability) != 0)
        return CLUSTER_FAIL(
            LOCKSTEP_EINVAL,
            "%s has the durability %s, --durability says %.20s; omit the flag, or give another directory",
            cluster->directory, cluster->durability, options->durability);

    char first[32];
    snprintf(first, sizeof first, "127.0.0.1:%" PRIu32, options->port);
    if (options->port != 0 && strcmp(first, cluster->nodes[0].client) != 0)
        return CLUSTER_FAIL(LOCKSTEP_EINVAL,
                            "%s begins at %s, --port says %" PRIu32 "; omit the flag, or give another directory",
                            cluster->directory, cluster->nodes[0].client, options->port);

    if (options->machine == NULL) return 0;
    char asked[PATH_MAX];
    int rc = resolve_machine(options->machine, asked, why);
    if (rc != 0 || strcmp(asked, cluster->machine) == 0) return rc;
    return CLUSTER_FAIL(LOCKSTEP_EINVAL,
                        "%s runs the machine %.200s, --machine says %.200s; omit the flag and change the version with "
                        "'lockstep machine upgrade', or give another directory",
                        cluster->directory, cluster->machine, asked);
}

bool cluster_exists(const char *directory)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%.4000s/lockstep.toml", directory);
    return path_may_exist(path);
}

int cluster_open(const struct cluster_options *options, struct local_cluster *ret, char why[CLUSTER_WHY_BYTES_MAX])
{
    memset(ret, 0, sizeof *ret);
    ret->substitute_for = options->substitute_for;
    ret->executable = options->executable;

    bool made = mkdir(options->directory, 0777) == 0;
    if (!made && errno != EEXIST)
        return CLUSTER_FAIL(LOCKSTEP_EINVAL, "directory %s: %s; name another one with --dir", options->directory,
                            strerror(errno));

    snprintf(ret->directory, sizeof ret->directory, "%.4000s", options->directory);
    text_append(ret->config, sizeof ret->config, "%s/lockstep.toml", ret->directory);
    ret->was_there = cluster_exists(ret->directory);

    int rc;
    if (ret->was_there) {
        struct config *config;
        struct config_error error;
        if (config_read(ret->config, &config, &error) != 0) return CLUSTER_FAIL(LOCKSTEP_EINVAL, "%s", error.text);
        rc = read_nodes(ret, config, why);
        config_close(config);
        if (rc == 0) rc = check_agrees(ret, options, why);
        if (rc == 0) rc = check_ports(ret, why);
    } else {
        rc = make_config(ret, options, why);
    }

    if (rc == 0) rc = cluster_set_variables(ret, why);
    for (uint32_t i = 0; rc == 0 && i < ret->count; i++)
        text_append(ret->endpoints, sizeof ret->endpoints, "%s%s", i > 0 ? "," : "", ret->nodes[i].client);
    if (rc != 0 && made) rmdir(options->directory); /* after an error, no new directory is left */
    return rc;
}

struct cluster_page cluster_page_of(const struct local_cluster *cluster, uint32_t node)
{
    struct cluster_page page = {""};
    if (cluster->nodes[node].monitor[0] != 0)
        text_append(page.url, sizeof page.url, "http://%s/", cluster->nodes[node].monitor);
    else
        text_append(page.url, sizeof page.url, "%s://%s/", cluster->tls ? "https" : "http",
                    cluster->nodes[node].client);
    return page;
}

/* --- processes --- */

bool cluster_has_no_data(const struct local_cluster *cluster)
{
    char path[sizeof cluster->directory + 32];
    for (uint32_t i = 0; i < cluster->count; i++) {
        snprintf(path, sizeof path, "%s/%s/data.mdb", cluster->directory, cluster->nodes[i].name);
        if (path_may_exist(path)) return false;
    }
    return true;
}

void cluster_discard_unused(const struct local_cluster *cluster)
{
    if (!cluster->was_there && cluster_has_no_data(cluster)) (void)unlink(cluster->config);
}

/* In a forked child, execute lockstep with these arguments, and append its output to `log`. Never returns.
 * executable  NULL = this program
 * errors      a descriptor for standard error; -1 = `log` */
static void become_program(const char *executable, const char *const *words, const char *log, int errors, pid_t parent)
{
    char own[4096] = "";
    if (readlink("/proc/self/exe", own, sizeof own - 1) <= 0) _exit(EXIT_CANNOT_EXEC);
    const char *program = executable != NULL ? executable : own;

    /* A separate process group keeps the terminal's Ctrl-C away from the child, so that only the parent decides when
     * it stops. */
    setpgid(0, 0);
    prctl(PR_SET_PDEATHSIG, SIGKILL); /* works however the parent dies; a node survives SIGKILL without loss */
    if (getppid() != parent) _exit(EXIT_CANNOT_EXEC); /* the parent died before prctl() */
    sigset_t none;
    sigemptyset(&none);
    sigprocmask(SIG_SETMASK, &none, NULL);

    int in = open("/dev/null", O_RDONLY);
    int out = open(log, O_WRONLY | O_CREAT | O_APPEND, 0666);
    if (in < 0 || out < 0) _exit(EXIT_CANNOT_EXEC);
    dup2(in, STDIN_FILENO);
    dup2(out, STDOUT_FILENO);
    dup2(errors >= 0 ? errors : out, STDERR_FILENO);
    if (in > STDERR_FILENO) close(in);
    if (out > STDERR_FILENO) close(out);

    execv(program, (char *const *)words);
    dprintf(2, "lockstep: %s: cannot be run: %s" TEXT_ADVICE_BREAK "was it replaced since 'local' began?\n", program,
            strerror(errno));
    _exit(EXIT_CANNOT_EXEC);
}

pid_t cluster_spawn(const char *const *words, int errors)
{
    const pid_t parent = getpid();
    const pid_t pid = fork();
    if (pid < 0) return 0;
    if (pid == 0) become_program(NULL, words, "/dev/null", errors, parent);

    (void)setpgid(pid, pid); /* the caller may signal the group before the child has run */
    return pid;
}

/* Stop the background `cluster init`, if it is still running. */
static void cluster_init_end(struct local_cluster *cluster)
{
    if (cluster->init_pid <= 0) return;
    kill(cluster->init_pid, SIGKILL);
    (void)waitpid(cluster->init_pid, NULL, 0);
    cluster->init_pid = 0;
}

/* Run `cluster init` in the background. --at-once is safe if this process has just written the configuration file,
 * because no earlier cluster can belong to that file. */
static void cluster_init_begin(struct local_cluster *cluster)
{
    const char *words[] = {"lockstep",
                           "cluster",
                           "init",
                           "--to",
                           cluster->nodes[0].client,
                           "--timeout",
                           "24h",
                           cluster->was_there ? NULL : "--at-once",
                           NULL};

    pid_t parent = getpid();
    cluster_init_end(cluster);
    cluster->init_pid = fork();
    if (cluster->init_pid == 0) become_program(cluster->executable, words, "/dev/null", -1, parent);
}

int cluster_start(struct local_cluster *cluster, uint32_t at)
{
    struct cluster_node *node = &cluster->nodes[at];
    lk_assert(node->pid == 0);

    const bool is_first_start = cluster_has_no_data(cluster);
    pid_t parent = getpid();
    pid_t pid = fork();
    if (pid < 0) return LOCKSTEP_EIO;

    const char *words[] = {"lockstep",
                           "serve",
                           "--config",
                           cluster->config,
                           "--node",
                           node->name,
                           cluster->substitute_for != NULL ? "--substitute-for" : NULL,
                           cluster->substitute_for,
                           NULL};
    if (pid == 0) become_program(cluster->executable, words, node->log, -1, parent);

    if (at == 0 && is_first_start) cluster_init_begin(cluster);
    node->pid = pid;
    return 0;
}

static void node_process_ended(struct cluster_node *node, int status)
{
    node->pid = 0;
    node->ended_ns = cli_now_ns();
    node->exit_code = WIFSIGNALED(status) ? -WTERMSIG(status) : WEXITSTATUS(status);
}

int cluster_reap(struct local_cluster *cluster)
{
    if (cluster->init_pid > 0 && waitpid(cluster->init_pid, NULL, WNOHANG) != 0) cluster->init_pid = 0;
    for (uint32_t i = 0; i < cluster->count; i++) {
        struct cluster_node *node = &cluster->nodes[i];
        int status;
        if (node->pid == 0 || waitpid(node->pid, &status, WNOHANG) != node->pid) continue;
        node_process_ended(node, status);
        return (int)i;
    }
    return -1;
}

void cluster_kill(struct local_cluster *cluster, uint32_t at)
{
    struct cluster_node *node = &cluster->nodes[at];
    int status;
    if (node->pid == 0) return;
    kill(node->pid, SIGKILL);
    while (waitpid(node->pid, &status, 0) < 0 && errno == EINTR) continue;
    node_process_ended(node, status);
}

int cluster_stop(struct local_cluster *cluster, uint32_t timeout_ms)
{
    uint64_t until_ns = cli_now_ns() + timeout_ms * 1000000ull;
    int rc = 0;
    cluster_init_end(cluster);

    /* Signal all nodes before waiting for any, so that they shut down in parallel. */
    for (uint32_t i = 0; i < cluster->count; i++)
        if (cluster->nodes[i].pid != 0) kill(cluster->nodes[i].pid, SIGTERM);

    for (uint32_t i = 0; i < cluster->count; i++) {
        struct cluster_node *node = &cluster->nodes[i];
        int status;
        while (node->pid != 0) {
            if (waitpid(node->pid, &status, WNOHANG) == node->pid) {
                node_process_ended(node, status);
                if (node->exit_code != 0 && rc == 0) rc = LOCKSTEP_EIO;
            } else if (cli_now_ns() > until_ns) {
                cluster_kill(cluster, i);
                rc = LOCKSTEP_ETIMEDOUT;
            } else {
                (void)poll(NULL, 0, 5);
            }
        }
    }
    return rc;
}

void cluster_last_words(const struct local_cluster *cluster, uint32_t node, char *ret, size_t capacity)
{
    char tail[2048];
    ssize_t bytes = 0;
    int fd = open(cluster->nodes[node].log, O_RDONLY | O_CLOEXEC);
    if (fd >= 0) {
        off_t size = lseek(fd, 0, SEEK_END);
        bytes = pread(fd, tail, sizeof tail - 1, size > (off_t)sizeof tail ? size - (off_t)sizeof tail + 1 : 0);
        close(fd);
    }

    if (bytes < 0) bytes = 0;
    while (bytes > 0 && tail[bytes - 1] == '\n') bytes--;
    tail[bytes] = 0;

    /* An error takes two lines. If the last line is the advice, include the line before it. */
    char *newline = strrchr(tail, '\n');
    const char *advice = "";
    if (newline != NULL && strncmp(newline, TEXT_ADVICE_BREAK, strlen(TEXT_ADVICE_BREAK)) == 0) {
        advice = newline + strlen(TEXT_ADVICE_BREAK);
        *newline = 0;
        newline = strrchr(tail, '\n');
    }

    snprintf(ret, capacity, "%s", newline != NULL ? newline + 1 : tail);
    if (advice[0] != 0) text_append(ret, capacity, "; %s", advice);
}

/* --- waiting until the cluster takes commands --- */

/* Return 0 if the node leads and accepts commands, ETIMEDOUT if it does not yet, and EIO if waiting is useless
 * because this process cannot talk to it. Each node needs its own client, because a client with all endpoints would
 * ask only one of them. */
static int cluster_ask_node(const struct cluster_node *node, struct lockstep_client **client,
                            char why[CLUSTER_WHY_BYTES_MAX])
{
    static struct lockstep_status status; /* large */
    struct lockstep_result result;
    if (*client == NULL && cli_open_client(node->client, 0, client, why, CLUSTER_WHY_BYTES_MAX) != 0)
        return LOCKSTEP_EIO;

    int error = lockstep_status_wait(*client, 300, &result, &status);
    if (error == LOCKSTEP_EHANDSHAKE || error == LOCKSTEP_EDENIED) return CLUSTER_FAIL(LOCKSTEP_EIO, "%s", result.text);

    bool leads = error == 0 && strcmp(status.role, "leader") == 0 && strcmp(status.name, node->name) == 0;
    /* The last entry of a leader is of its own term, so the leader has committed an entry of its term. */
    return leads && status.last_index != 0 && status.commit_index >= status.last_index ? 0 : LOCKSTEP_ETIMEDOUT;
}

int cluster_wait_writable(struct local_cluster *cluster, uint32_t timeout_ms, uint32_t *ret_leader,
                          char why[CLUSTER_WHY_BYTES_MAX])
{
    struct lockstep_client *clients[CLUSTER_NODES_MAX] = {NULL};
    uint64_t until_ns = cli_now_ns() + timeout_ms * 1000000ull;
    int rc = CLUSTER_FAIL(LOCKSTEP_ETIMEDOUT, "no leader within %" PRIu32 " s; the nodes' logs are in %s",
                          timeout_ms / 1000, cluster->directory);

    while (rc == LOCKSTEP_ETIMEDOUT && cli_now_ns() < until_ns && !cli_interrupted()) {
        int gone = cluster_reap(cluster);
        if (gone >= 0) {
            char words[600];
            cluster_last_words(cluster, (uint32_t)gone, words, sizeof words);
            rc = CLUSTER_FAIL(LOCKSTEP_EIO, "%s exited with code %d: %s", cluster->nodes[gone].name,
                              cluster->nodes[gone].exit_code, words);
        }

        for (uint32_t i = 0; rc == LOCKSTEP_ETIMEDOUT && i < cluster->count; i++) {
            rc = cluster_ask_node(&cluster->nodes[i], &clients[i], why);
            if (rc == 0) *ret_leader = i;
        }
        if (rc == LOCKSTEP_ETIMEDOUT) (void)poll(NULL, 0, 10);
    }

    for (uint32_t i = 0; i < cluster->count; i++) lockstep_client_close(clients[i]);
    return rc;
}

/* --- CPU time and memory --- */

struct process_use {
    pid_t pid, parent;
    uint64_t ticks, pages; /* user and system time; resident memory */
};

/* Read /proc/NAME/stat. false = there is no such process. */
static bool process_use_read(const char *name, struct process_use *ret)
{
    char path[300], text[1024];
    snprintf(path, sizeof path, "/proc/%s/stat", name);
    FILE *file = fopen(path, "re");
    if (file == NULL) return false;

    size_t bytes = fread(text, 1, sizeof text - 1, file);
    fclose(file);
    text[bytes] = 0;

    const char *at = strrchr(text, ')'); /* the process name may contain any character */
    uint64_t system = 0;
    if (at == NULL || sscanf(at + 1,
                             " %*c %d %*d %*d %*d %*d %*u %*u %*u %*u %*u %" SCNu64 " %" SCNu64
                             " %*d %*d %*d %*d %*d %*d %*u %*u %" SCNu64,
                             &ret->parent, &ret->ticks, &system, &ret->pages) != 4)
        return false;

    ret->pid = (pid_t)strtol(text, NULL, 10);
    ret->ticks += system;
    return true;
}

struct cluster_use cluster_use_read(const struct local_cluster *cluster)
{
    struct cluster_use sum = {0};
    struct process_use use;
    DIR *all = opendir("/proc");
    if (all == NULL) return sum;

    /* Include each node's children, because the state machine runs in a process of its own. */
    for (const struct dirent *entry; (entry = readdir(all)) != NULL;) {
        if (!process_use_read(entry->d_name, &use)) continue;
        for (const struct cluster_node *node = cluster->nodes; node < cluster->nodes + cluster->count; node++) {
            if (node->pid == 0 || (node->pid != use.pid && node->pid != use.parent)) continue;
            sum.cpu_ns += use.ticks * (1000000000u / (uint64_t)sysconf(_SC_CLK_TCK));
            sum.resident_bytes += use.pages * (uint64_t)sysconf(_SC_PAGESIZE);
        }
    }
    closedir(all);
    return sum;
}

/* --- temporary directories --- */

int cluster_temporary(const char *parent, const char *what, char *ret, size_t capacity, char why[CLUSTER_WHY_BYTES_MAX])
{
    if (parent == NULL) parent = getenv("TMPDIR");
    if (parent == NULL || parent[0] == 0) parent = "/var/tmp";
    snprintf(ret, capacity, "%.3900s/lockstep-%s-XXXXXX", parent, what);
    if (mkdtemp(ret) != NULL) return 0;
    return CLUSTER_FAIL(LOCKSTEP_EIO, "directory %s: %s; name another one with --dir", ret, strerror(errno));
}

static int remove_one(const char *path, const struct stat *info, int type, struct FTW *walk)
{
    (void)info;
    (void)type;
    (void)walk;
    (void)remove(path);
    return 0;
}

void cluster_remove(const char *directory)
{
    lk_assert(strstr(directory, "/lockstep-") != NULL);
    (void)nftw(directory, remove_one, 16, FTW_DEPTH | FTW_PHYS | FTW_MOUNT);
}
