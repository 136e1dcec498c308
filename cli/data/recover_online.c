/* SPDX-License-Identifier: Apache-2.0 */
/* recover_online.c - `lockstep recover --online`: a surviving node goes on alone with its own data, while it runs.
 *   status of the node ─> plan ─> the cluster's name ─> Recover ─> status until the node leads its new cluster
 * The call names the member and the cluster for which the plan was made; any other node refuses. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "cli/common/output.h"
#include "cli/common/admin.h"
#include "cli/data/offline.h"
#include "cli/data/recover.h"
#include "lockstep/errors.h"

enum { DEADLINE_MS = 60000, LOOK_MS = 100, ANSWER_MS = 5000 };

static const char *const WHAT = "recover";

static Output__RecoveryPlan *online_plan(const struct lockstep_status *s, const char *endpoint)
{
    Output__RecoveryPlan *plan = OUTPUT(RecoveryPlan, .step = "plan", .endpoint = endpoint, .node = s->name,
                                        .cluster = s->cluster, .cluster_id = s->cluster_id, .last = s->last_index,
                                        .last_term = s->last_term, .commit = s->commit_index);
    for (const struct lockstep_member *m = s->members; m < s->members + s->member_count; m++)
        if (m->role[0] != 0 && m->id != s->member_id) OUTPUT_ADD(plan, left_behind, m->name);
    return plan;
}

/* The commands that admit the other members again. Only the overview has their peer addresses. */
static int online_next(const struct cli *cli, struct lockstep_client *client, const char *endpoint,
                       struct offline_next *ret)
{
    const Lockstep__V1__OverviewRequest request = LOCKSTEP__V1__OVERVIEW_REQUEST__INIT;
    struct admin_failure failure;
    Lockstep__V1__OverviewResponse *overview =
        admin_ask(cli, client, RPC_OVERVIEW, &request.base, &lockstep__v1__overview_response__descriptor, &failure);
    if (overview == NULL) return admin_fail(cli, &failure);
    for (size_t i = 0; i < overview->n_nodes; i++) {
        const Lockstep__V1__NodeView *m = overview->nodes[i];
        bool is_new = m->member[0] != 0 && strcmp(m->name, overview->node) != 0;
        for (size_t k = 0; k < i; k++) /* a node and its replacement may have the same name */
            is_new = is_new && (overview->nodes[k]->member[0] == 0 || strcmp(overview->nodes[k]->name, m->name) != 0);
        if (is_new) offline_next_add(ret, OFFLINE_MEMBER_ADD, m->name, m->client, m->peer, endpoint);
    }
    admin_free(overview);
    return EXIT_OK;
}

/* Wait until the node leads its new cluster. ret  false: not in time */
static bool wait_done(struct lockstep_client *client, uint64_t cluster_id, uint64_t end_ns,
                      struct lockstep_status *status)
{
    struct lockstep_result result;
    while (cli_now_ns() < end_ns) {
        const struct timespec pause = {.tv_nsec = LOOK_MS * 1000000};
        int rc = lockstep_status_wait(client, ANSWER_MS, &result, status);
        if (rc == 0 && status->cluster_id == cluster_id && strcmp(status->role, "leader") == 0) return true;
        (void)nanosleep(&pause, NULL);
    }
    return false;
}

static int online_recover(const struct cli *cli, struct lockstep_client *client)
{
    static struct lockstep_status before, after;
    struct lockstep_result result;
    char endpoint[sizeof before.leader_client];
    if (lockstep_status_wait(client, cli->timeout_ms, &result, &before) != 0)
        return cli_fail_result(cli, WHAT, &result);
    snprintf(endpoint, sizeof endpoint, "%s", result.endpoint);
    if (before.cluster_id == 0)
        return cli_fail(cli, EXIT_REFUSED, WHAT,
                        "stop it and look at its directory with 'lockstep inspect'; 'lockstep recover --config FILE "
                        "--node NAME' can recover it",
                        "%s at %s is not a running member", before.name, endpoint);
    struct offline_next next = {0};
    int code = recover_confirm(cli, online_plan(&before, endpoint));
    if (code == EXIT_OK) code = online_next(cli, client, endpoint, &next);
    if (code != EXIT_OK) return code;
    /* The time limit begins here: the user needed time to read the plan. */
    uint64_t end_ns = cli_now_ns() + (cli->timeout_ms != 0 ? cli->timeout_ms : DEADLINE_MS) * UINT64_C(1000000);
    Lockstep__V1__RecoverRequest request = LOCKSTEP__V1__RECOVER_REQUEST__INIT;
    struct admin_failure failure;
    request.cluster = before.cluster;
    request.cluster_id = before.cluster_id;
    request.member_id = before.member_id;
    Lockstep__V1__RecoverResponse *response =
        admin_ask(cli, client, RPC_RECOVER, &request.base, &lockstep__v1__recover_response__descriptor, &failure);
    if (response == NULL && failure.error == LOCKSTEP_EINVAL)
        return cli_fail(cli, EXIT_REFUSED, WHAT, "", "nothing was changed: %s", failure.text);
    if (response == NULL && (failure.error == LOCKSTEP_EUNKNOWN || failure.error == LOCKSTEP_ETIMEDOUT))
        return cli_fail(cli, EXIT_UNKNOWN, WHAT, "'lockstep status' shows whether the cluster has a new id", "%s",
                        failure.text);
    if (response == NULL) return admin_fail(cli, &failure);
    const uint64_t cluster_id = response->cluster_id;
    admin_free(response);
    if (!wait_done(client, cluster_id, end_ns, &after))
        return cli_fail(cli, EXIT_UNKNOWN, WHAT, "look at its log and at 'lockstep status'",
                        "%s accepted the recovery, but does not lead cluster %016" PRIx64 " yet", before.name,
                        cluster_id);
    if (cli->json) {
        output_print(OUTPUT(Recovered, .step = "done", .cluster_id = cluster_id, .last = after.last_index,
                            .term = after.term, .n_next = next.n_lines, .next = next.lines));
        return EXIT_OK;
    }
    printf("done: cluster %s has the new id %016" PRIx64 ", and %s is its only member\n", after.cluster, cluster_id,
           after.name);
    printf("next, start each node that should rejoin with an empty directory, and run:\n");
    for (size_t i = 0; i < next.n_lines; i++) printf("  %s\n", next.lines[i]);
    return EXIT_OK;
}

int recover_online(const struct cli *cli)
{
    struct lockstep_client *client;
    const char *to = cli->to != NULL ? cli->to : getenv("LOCKSTEP_ENDPOINTS");
    if (to == NULL || strchr(to, ',') != NULL)
        return cli_fail(cli, EXIT_USAGE, WHAT, "give --to HOST:PORT of the survivor", "--online asks one node");
    int code = cli_connect(cli, &client);
    if (code != EXIT_OK) return code;
    code = online_recover(cli, client);
    lockstep_client_close(client);
    return code;
}
