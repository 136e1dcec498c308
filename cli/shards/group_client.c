/* SPDX-License-Identifier: Apache-2.0 */
/* group_client.c - see group_client.h. Owns: a client for each list of endpoints that was used. */
#include "cli/shards/group_client.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/common/admin.h"
#include "cli/common/output.h"
#include "clients/c/call.h"

enum { MOVE_TIMEOUT_MS = 60000, DRAW_MS = 100, LINE_MS = 5000, BAR_COLUMNS = 30, SHARD_COMMAND_BYTES = 255 << 10 };
enum { QUERY_TRIES = 5 };

const char *group_client_endpoints(const struct cli *cli)
{
    const char *endpoints = cli->to != NULL ? cli->to : getenv("LOCKSTEP_ENDPOINTS");
    return endpoints != NULL && endpoints[0] != 0 ? endpoints : "127.0.0.1:7401";
}

struct lockstep_client *group_client_link(struct group_client *client, const char *endpoints)
{
    static char why[1024];
    struct group_link *link = client->links;
    while (link < client->links + client->link_count && strcmp(link->endpoints, endpoints) != 0) link++;
    if (link < client->links + client->link_count) return link->client;
    strcpy(why, "out of memory");
    bool has_space =
        client->link_count < sizeof client->links / sizeof *link && (link->endpoints = strdup(endpoints)) != NULL;
    int rc = has_space ? cli_open_client(endpoints, client->cli->timeout_ms, &link->client, why, sizeof why)
                       : LOCKSTEP_ENOMEM;
    if (rc == 0) return client->links[client->link_count++].client;
    if (has_space) free(link->endpoints);
    client->result = (struct lockstep_result){.error = rc, .text = why};
    return NULL;
}

/* The library gives up a query that two lost nodes were running. These queries run no code of the machine's author. */
static int group_client_call(void *context, const char *endpoints, enum pb_kind kind, struct word bytes,
                             struct group_answer *ret)
{
    struct group_client *client = context;
    struct lockstep_result *result = &client->result;
    struct lockstep_client *link = group_client_link(client, endpoints);
    const struct method_request request = {.kind = kind, .bytes = bytes};
    for (unsigned tries = 1;
         link != NULL && client_request_wait(link, &request, result) == LOCKSTEP_ECLOSED && tries < QUERY_TRIES;
         tries++) {
    }
    *ret = (struct group_answer){result_reply(result), result->text, result->cluster_id, result->position};
    return result->error != 0 ? result->error : result->code;
}

/* --timeout is for one move. */
static bool group_client_pause(void *context)
{
    const struct group_client *client = context;
    uint64_t waited_ms = (cli_now_ns() - client->move_began_ns) / 1000000;
    (void)usleep(waited_ms < 100 ? 500 : 10000);
    return waited_ms < (client->cli->timeout_ms != 0 ? client->cli->timeout_ms : MOVE_TIMEOUT_MS);
}

static bool group_client_draws_bar(const struct group_client *client)
{
    return !client->cli->json && isatty(STDERR_FILENO) == 1;
}

static void group_client_progress(void *context, const struct group_progress *progress)
{
    struct group_client *client = context;
    const uint64_t now_ns = cli_now_ns();
    const bool draws_bar = group_client_draws_bar(client);
    client->progress = *progress;
    client->longest_move_ns = MAX(client->longest_move_ns, now_ns - client->move_began_ns);
    if (!progress->is_waiting) client->move_began_ns = now_ns;
    if (client->cli->json || now_ns - client->drawn_ns < (draws_bar ? DRAW_MS : LINE_MS) * UINT64_C(1000000)) return;
    client->drawn_ns = now_ns;
    for (uint32_t i = 0; draws_bar && i < BAR_COLUMNS; i++)
        fprintf(stderr, "%s%c%s", i == 0 ? "\r[" : "",
                i < progress->moved * BAR_COLUMNS / progress->planned ? '#' : '.', i == BAR_COLUMNS - 1 ? "] " : "");
    fprintf(stderr, "%s of %s buckets, %s entities%s", show_count(progress->moved), show_count(progress->planned),
            show_count(progress->entities), draws_bar ? "\033[K" : "\n");
}

static bool group_client_accepts(void *context, const char *differences)
{
    struct group_client *client = context;
    static struct lockstep_status status; /* large */
    fprintf(client->cli->json ? stderr : stdout, "The shards do not fit together:\n%s", differences);
    fflush(stdout);
    bool accepts = group_client_status(client, group_client_endpoints(client->cli), &status) == 0 &&
                   cli_confirm(client->cli, client->confirm_flag, status.cluster) == EXIT_OK;
    client->move_began_ns = cli_now_ns();
    return accepts;
}

int group_client_exit(struct group_client *client, int error)
{
    if (client->drawn_ns != client->began_ns && group_client_draws_bar(client)) fputs("\r\033[K", stderr);
    client->drawn_ns = client->began_ns;
    if (error == 0) return EXIT_OK;
    int code = error > 0 || error == LOCKSTEP_ECLOSED ? EXIT_REFUSED : cli_error_exit(error);
    return cli_fail(client->cli, code, client->cli->command->name, "", "%s", client->group.why);
}

int group_client_open(const struct cli *cli, const char *endpoints, struct group_client **ret)
{
    struct group_client *client = *ret = calloc(1, sizeof *client);
    if (client == NULL) return cli_fail(cli, EXIT_FAILED, cli->command->name, "", "out of memory");
    client->cli = cli;
    client->group.env =
        (struct group_env){client, group_client_call, group_client_pause, group_client_progress, group_client_accepts};
    int error = group_read(&client->group, endpoints != NULL ? endpoints : group_client_endpoints(cli));
    client->began_ns = client->move_began_ns = client->drawn_ns = cli_now_ns();
    return group_client_exit(client, error);
}

void group_client_close(struct group_client *client)
{
    if (client == NULL) return;
    for (const struct group_link *link = client->links; link < client->links + client->link_count; link++) {
        lockstep_client_close(link->client);
        free(link->endpoints);
    }
    free(client);
}

/* --- adding a shard --- */

int group_client_status(struct group_client *client, const char *endpoints, struct lockstep_status *ret)
{
    struct lockstep_client *link = group_client_link(client, endpoints);
    if (link != NULL && lockstep_status_wait(link, 0, &client->result, ret) == 0) return 0;
    return group_fail(&client->group, client->result.error, "%s", client->result.text);
}

/* A command that changes nothing shows whether the cluster takes the largest commands of a relay. */
static int group_client_check_limit(struct group_client *client, const char *endpoints)
{
    enum { HEAD_BYTES = 4, PADDING = SHARD_COMMAND_BYTES - HEAD_BYTES };
    /* Limits has no field 15, so the machine skips these bytes. */
    static uint8_t command[SHARD_COMMAND_BYTES];
    lockstep_wire_put_head(command, 15, PADDING);
    struct group_answer answer;
    int error = group_client_call(client, endpoints, KIND_SET_LIMITS, word_of_bytes(command, sizeof command), &answer);
    if (error != LOCKSTEP_ETOOBIG && error != LOCKSTEP_EINVAL)
        return error == 0 ? 0 : group_fail(&client->group, error, "%s", answer.why);
    return group_fail(&client->group, LOCKSTEP_EINVAL,
                      "the cluster at %s has a limits.command below 256KiB; raise it on all its nodes", endpoints);
}

/* A node without allow_shards would halt its replica at the first command that makes the cluster a shard. */
static int group_client_check_allowed(struct group_client *client, const char *endpoints)
{
    struct admin_failure failure;
    Lockstep__V1__OverviewResponse *overview =
        admin_ask(client->cli, group_client_link(client, endpoints), RPC_OVERVIEW, NULL, &failure);
    if (overview == NULL) return group_fail(&client->group, failure.error, "%s", failure.text);
    int error = 0;
    for (size_t i = 0; i < overview->n_nodes && error == 0; i++)
        if (overview->nodes[i]->reachable && !overview->nodes[i]->allows_shards)
            error = group_fail(
                &client->group, LOCKSTEP_EINVAL,
                "%s of the cluster at %s does not allow shards; write allow_shards = true into the files of all "
                "nodes, and restart one node after the other",
                overview->nodes[i]->name, endpoints);
    admin_free(overview);
    return error;
}

/* The client addresses of all members. */
static void group_client_list_members(const struct lockstep_status *status, char ret[2 * SHARD_ENDPOINTS_BYTES])
{
    ret[0] = 0;
    for (uint32_t i = 0; i < status->member_count; i++)
        if (status->members[i].role[0] != 0)
            text_append(ret, 2 * SHARD_ENDPOINTS_BYTES, "%s%s", ret[0] != 0 ? "," : "", status->members[i].client);
}

int group_client_add(struct group_client *client, const char *known, const char *endpoints, uint32_t *ret_number)
{
    static struct lockstep_status old, new; /* large */
    char first[2 * SHARD_ENDPOINTS_BYTES], added[2 * SHARD_ENDPOINTS_BYTES];
    int error = group_client_status(client, known, &old);
    if (error == 0) error = group_client_status(client, endpoints, &new);
    if (error == 0 && (strcmp(old.machine, new.machine) != 0 || strcmp(old.machine_version, new.machine_version) != 0))
        error =
            group_fail(&client->group, LOCKSTEP_EINVAL,
                       "the cluster at %s runs %s %s, but the application runs %s %s; start it with the same machine",
                       endpoints, new.machine, new.machine_version, old.machine, old.machine_version);
    if (error == 0) error = group_client_check_allowed(client, endpoints);
    if (error == 0) error = group_client_check_allowed(client, known);
    if (error == 0) error = group_client_check_limit(client, endpoints);
    if (error == 0 && client->group.map.last == 0) error = group_client_check_limit(client, known);
    group_client_list_members(&old, first);
    group_client_list_members(&new, added);
    return group_client_exit(client, error != 0 ? error : group_add(&client->group, first, added, ret_number));
}
