/* SPDX-License-Identifier: Apache-2.0 */
/* init.c - `lockstep cluster init`: the only way to bootstrap a cluster (I2). The nodes may still be starting, so
 * the request is retried until the timeout, even if no node is reachable. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "cli/common/admin.h"
#include "cli/common/output.h"
#include "clients/c/call.h"

enum { INIT_AT_ONCE };
enum { INIT_TIMEOUT_MS = 60000, INIT_QUIET_MS = 3000, INIT_PAUSE_US_MIN = 10000, INIT_PAUSE_US_MAX = 200000 };

/* Use a new client for each request, which avoids the reconnect backoff and resolves host names again. */
static int init_ask(const struct cli *cli, Lockstep__V1__InitClusterResponse **ret, struct admin_failure *failure)
{
    Lockstep__V1__InitClusterRequest request = LOCKSTEP__V1__INIT_CLUSTER_REQUEST__INIT;
    struct lockstep_client *client;
    int code = cli_connect(cli, &client);
    if (code != EXIT_OK) return code;

    client_prefer_own_sockets(client, geteuid());
    request.at_once = cli->values[INIT_AT_ONCE] != NULL;
    *ret = admin_ask(cli, client, RPC_INIT_CLUSTER, &request.base, failure);
    lockstep_client_close(client);
    return EXIT_OK;
}

static void init_tell(const struct cli *cli, const Lockstep__V1__InitClusterResponse *response, bool is_new)
{
    if (cli->json)
        output_print(&response->base);
    else
        printf("cluster %s %s the id %016" PRIx64 "%s\n", response->cluster,
               is_new ? "was bootstrapped with" : "already exists with", response->cluster_id,
               is_new ? "" : "; nothing was changed");
}

/* Wait for the first election, so that the user's next command finds a leader. The cluster exists in any case, so a
 * failure only ends the wait. For example, this user may lack the permission to read the status. */
static void init_await_leader(const struct cli *cli, uint64_t deadline_ns)
{
    static struct lockstep_status status;
    struct lockstep_result result;
    struct lockstep_client *client;
    if (cli_connect(cli, &client) != EXIT_OK) return;

    client_prefer_own_sockets(client, geteuid());
    for (uint64_t now_ns = cli_now_ns(); now_ns < deadline_ns; now_ns = cli_now_ns()) {
        const uint32_t left_ms = (uint32_t)((deadline_ns - now_ns) / 1000000) + 1;
        if (lockstep_status_wait(client, left_ms, &result, &status) != 0 || status.leader[0] != 0) break;
        usleep(INIT_PAUSE_US_MAX);
    }

    lockstep_client_close(client);
}

/* Repeat InitCluster with a growing pause until the cluster has an id. If even the first response has an id, the
 * cluster existed before. */
static int init_run(struct cli *cli)
{
    const uint64_t began_ns = cli_now_ns(), timeout_ms = cli->timeout_ms != 0 ? cli->timeout_ms : INIT_TIMEOUT_MS;
    struct admin_failure failure;
    char shown[sizeof failure.text] = "";
    bool is_new = false, was_refused = false;

    for (useconds_t pause_us = INIT_PAUSE_US_MIN;;
         usleep(pause_us += pause_us < INIT_PAUSE_US_MAX ? pause_us / 8 : 0)) {
        Lockstep__V1__InitClusterResponse *response;
        int code = init_ask(cli, &response, &failure);
        if (code != EXIT_OK) return code;

        const bool is_done = response != NULL && response->cluster_id != 0;
        if (is_done && is_new && cli->values[INIT_AT_ONCE] == NULL)
            init_await_leader(cli, began_ns + timeout_ms * 1000000);
        if (is_done) init_tell(cli, response, is_new);

        /* A response without a cluster id means that the bootstrap is still in progress. */
        if (response != NULL) admin_failure_set(&failure, LOCKSTEP_EUNAVAILABLE, response->text);
        is_new |= response != NULL;
        admin_free(response);
        if (is_done) return EXIT_OK;

        const uint64_t waited_ms = (cli_now_ns() - began_ns) / 1000000;

        /* Retry a rejection once. A starting node may open its ports just after the client has looked for its Unix
         * socket, so the first request may have used TCP, where this user may lack the permission. */
        if (failure.error != LOCKSTEP_EUNAVAILABLE && failure.error != LOCKSTEP_EUNREACHABLE) {
            if (was_refused) return admin_fail(cli, &failure);
            was_refused = true;
            continue;
        }

        if (waited_ms >= timeout_ms && !is_new) return admin_fail(cli, &failure);
        if (waited_ms >= timeout_ms)
            return cli_fail(cli, EXIT_NOT_READY, cli->command->name,
                            "start all nodes of the configuration file, and run this again; their logs show why they "
                            "cannot connect",
                            "%s", failure.text);

        if (waited_ms >= INIT_QUIET_MS && !cli->json && strcmp(shown, failure.text) != 0)
            fprintf(stderr, "lockstep: %s: still trying: %s\n", cli->command->name, strcpy(shown, failure.text));
    }
}

static const struct cli_flag init_flags[] = {
    [INIT_AT_ONCE] =
        {"at-once", NULL,
         "do not wait to hear from an existing cluster, or for the first leader; only for throwaway clusters"},
    {NULL, NULL, NULL},
};

const struct command command_cluster_init = {
    .name = "cluster init",
    .group = HELP_GROUP_SETUP,
    .text = "bootstrap a new, empty cluster",
    .details = "Start every node in the configuration file, then run this command once against any of them. On a "
               "node's host, the node's own user needs no certificate.\n"
               "  lockstep cluster init --to 10.0.0.1:7401\n"
               "Do not put this command in a service file. Nodes never bootstrap automatically, because an empty "
               "data directory can also mean that a disk was lost or is not mounted.\n"
               "The command changes nothing if a listed node already belongs to a cluster, or was contacted by a "
               "member of an existing cluster within 2 s of starting.\n"
               "Exit status:\n"
               "  0  the cluster was created, or the contacted node already belongs to one\n"
               "  3  the nodes have not all connected to each other\n"
               "  5  the cluster already exists without the contacted node\n",
    .talks = true,
    .timeout = "60s",
    .flags = init_flags,
    .run = init_run,
};
