/* SPDX-License-Identifier: Apache-2.0 */
/* relay_process.c - supervises the relay, the child process that carries messages from this shard to other shards.
 * Thread: loop. Owns: the child process.
 *
 * Only a shard's leader runs a relay. The relay keeps no state of its own, so the node simply kills it on losing
 * leadership, and restarts it after a crash. To show that it is not hung, the relay writes heartbeats to a pipe. */
#include "server/processes/relay_process.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/path.h"

#define RELAY_POLL_NS    UINT64_C(100000000)
#define RELAY_RESTART_NS (100 * RELAY_POLL_NS) /* a relay that exits on its own is misconfigured, so back off */

/* A relay writes one byte per second. Count checks instead of time, so that a stalled host does not get the relay
 * killed. */
enum { RELAY_SILENT_POLLS_MAX = 100 };

void relay_process_stop(struct relay_process *relay)
{
    if (relay->pid != 0) {
        (void)kill(relay->pid, SIGKILL);
        (void)waitpid(relay->pid, NULL, 0);
        close(relay->heartbeats);
    }
    *relay = (struct relay_process){0};
}

/* Whether the relay connects with TLS. Where plaintext is still allowed, a relay without a certificate uses
 * plaintext. */
static bool relay_process_has_tls(const struct server_tls_options *tls)
{
    return tls->on && (tls->clients == TLS_REQUIRE || path_may_exist(tls->relay_certificate));
}

/* Return whether the relay's certificate and key are readable or not needed, and log a problem once. This is not
 * checked at startup, because the cluster may never become a shard. */
static bool relay_process_check_files(struct relay_process *relay, const struct server_tls_options *tls,
                                      struct diagnostics *log)
{
    const char *path = access(tls->relay_certificate, R_OK) != 0 ? tls->relay_certificate : tls->relay_key;
    int error = relay_process_has_tls(tls) && access(path, R_OK) != 0 ? errno : 0;

    if (error != 0 && !relay->lacks_file)
        diagnostics_format(
            log, NODE_LOG_WARN, "relay",
            "other shards are unreachable, because the relay cannot read %.300s: %s; create the files with "
            "'lockstep cert client relay', or set tls.relay_certificate and tls.relay_key",
            path, strerror(error));
    relay->lacks_file = error != 0;
    return error == 0;
}

/* Unused paths are "" rather than NULL, because the client library would replace NULL by a path from the
 * environment. */
void relay_process_files(const struct server_tls_options *tls, struct lockstep_client_options *ret)
{
    bool has_tls = relay_process_has_tls(tls);
    ret->ca = has_tls ? tls->ca : "";
    ret->certificate = has_tls ? tls->relay_certificate : "";
    ret->key = has_tls ? tls->relay_key : "";
    ret->crl = has_tls && path_may_exist(tls->crl) ? tls->crl : "";
}

/* Spawn the relay from /proc/self/exe, which is this build even if the binary was replaced. Returns 0 or an errno. */
static int relay_process_start(struct relay_process *relay, const struct server_options *options,
                               const struct node *node)
{
    const struct node_options *members = node_options_of(node);
    struct lockstep_client_options files;
    char pid[16];

    relay_process_files(&options->tls, &files);
    snprintf(pid, sizeof pid, "%d", (int)getpid());
    /* clang-format off */
    const char *arguments[] = {"lockstep", "shard", "relay", "--parent", pid,
                               "--to", members->members[members->self].client,
                               "--ca", files.ca, "--certificate", files.certificate, "--key", files.key,
                               "--crl", files.crl, NULL};
    /* clang-format on */
    posix_spawn_file_actions_t actions;
    int ends[2] = {-1, -1};
    int error = posix_spawn_file_actions_init(&actions);
    if (error != 0) return error;

    /* The relay's stdout carries the heartbeats. The node's files and sockets are not inherited. */
    error = pipe2(ends, O_CLOEXEC | O_NONBLOCK) == 0
                ? posix_spawn_file_actions_adddup2(&actions, ends[1], STDOUT_FILENO)
                : errno;
    if (error == 0) error = posix_spawn_file_actions_addclosefrom_np(&actions, STDERR_FILENO + 1);
    if (error == 0)
        error =
            posix_spawn(&relay->pid, "/proc/self/exe", &actions, NULL, (char *const *)(uintptr_t)arguments, environ);
    (void)posix_spawn_file_actions_destroy(&actions);

    close(ends[1]);
    if (error != 0) close(ends[0]);
    relay->heartbeats = ends[0];
    relay->silent_looks = 0;
    return error;
}

static void relay_process_kill_if_hung(struct relay_process *relay, struct diagnostics *log)
{
    char bytes[64];
    if (read(relay->heartbeats, bytes, sizeof bytes) > 0) relay->silent_looks = 0;

    if (++relay->silent_looks != RELAY_SILENT_POLLS_MAX) return;
    diagnostics_line(log, NODE_LOG_WARN, "relay", "the relay has hung for 10 s, and is killed");
    (void)kill(relay->pid, SIGKILL);
}

/* If the relay has terminated, collect the status and schedule a restart. */
static void relay_process_reap(struct relay_process *relay, struct diagnostics *log, uint64_t now_ns)
{
    int status;
    if (waitpid(relay->pid, &status, WNOHANG) != relay->pid) return;

    const bool has_exited = WIFEXITED(status);
    diagnostics_format(log, NODE_LOG_WARN, "relay", "the relay terminated with %s %d, and will be restarted",
                       has_exited ? "exit code" : "signal", has_exited ? WEXITSTATUS(status) : WTERMSIG(status));

    relay->pid = 0;
    close(relay->heartbeats);
    if (has_exited) relay->look_ns = now_ns + RELAY_RESTART_NS;
}

uint64_t relay_process_poll(struct relay_process *relay, const struct server_options *options, const struct node *node,
                            struct diagnostics *log, uint64_t now_ns)
{
    if (node_shards(node) == 0 || !node_is_leading(node)) {
        relay_process_stop(relay);
        return UINT64_MAX;
    }

    if (now_ns < relay->look_ns) return relay->look_ns;
    relay->look_ns = now_ns + RELAY_POLL_NS;

    if (relay->pid != 0) {
        relay_process_kill_if_hung(relay, log);
        relay_process_reap(relay, log, now_ns);
    } else if (relay_process_check_files(relay, &options->tls, log)) {
        int error = relay_process_start(relay, options, node);
        if (error != 0) {
            diagnostics_format(log, NODE_LOG_WARN, "relay", "the relay cannot be started: %s", strerror(error));
            *relay = (struct relay_process){.look_ns = now_ns + RELAY_RESTART_NS};
        }
    }
    return relay->look_ns;
}
