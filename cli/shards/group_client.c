/* SPDX-License-Identifier: Apache-2.0 */
/* group_client.c - see group_client.h. Owns: a client for each list of endpoints that was used.
 *
 * The operations in server/shards/ do no I/O. The first part of this file implements their struct group_env with
 * blocking client calls, a progress bar and a confirmation prompt. The second part resolves --shard for other
 * commands. The third checks node settings that the state machine cannot see, before a shard is added. */
#include "cli/shards/group_client.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/common/admin.h"
#include "cli/common/output.h"
#include "clients/c/call.h"

enum { MOVE_TIMEOUT_MS = 60000, DRAW_MS = 100, LINE_MS = 5000, BAR_COLUMNS = 30, SHARD_COMMAND_BYTES = 255 << 10 };
enum { QUERY_TRIES = 5, MAP_TIMEOUT_MS = 3000 };

const char *group_client_endpoints(const struct cli *cli)
{
    const char *endpoints = cli->to != NULL ? cli->to : getenv("LOCKSTEP_ENDPOINTS");
    return endpoints != NULL && endpoints[0] != 0 ? endpoints : "127.0.0.1:7401";
}

struct lockstep_client *group_client_link(struct group_client *client, const char *endpoints)
{
    static char why[1024];

    for (uint32_t i = 0; i < client->link_count; i++)
        if (strcmp(client->links[i].endpoints, endpoints) == 0) return client->links[i].client;

    const bool has_space = client->link_count < sizeof client->links / sizeof client->links[0];
    char *copy = has_space ? strdup(endpoints) : NULL;
    if (copy == NULL) {
        client->result = (struct lockstep_result){.error = LOCKSTEP_ENOMEM, .text = "out of memory"};
        return NULL;
    }

    /* Any endpoints but the user's may be those of another shard, whose id the caller finds in the answers. */
    struct cli at_endpoints = *client->cli;
    if (strcmp(endpoints, group_client_endpoints(client->cli)) != 0) cli_redirect(&at_endpoints, endpoints, 0);

    struct lockstep_client *opened;
    int rc = cli_open_members(&at_endpoints, endpoints, client->cli->timeout_ms, &opened, why, sizeof why);
    if (rc != 0) {
        free(copy);
        client->result = (struct lockstep_result){.error = rc, .text = why};
        return NULL;
    }

    client->links[client->link_count++] = (struct group_link){copy, opened};
    return opened;
}

/* The result is valid only during the callback, so copy the text and the reply. */
static void group_client_store_result(void *context, const struct lockstep_result *result)
{
    struct group_client *client = context;
    buffer_clear(&client->reply);
    snprintf(client->text, sizeof client->text, "%s", result->text);
    client->result = (struct lockstep_result){.error = result->error, .text = client->text};
    if (result->error == 0 && !buffer_append(&client->reply, result->reply, result->reply_bytes))
        client->result = (struct lockstep_result){.error = LOCKSTEP_ENOMEM, .text = "out of memory"};
    client->result.reply = buffer_bytes(&client->reply);
    client->result.reply_bytes = buffer_count(&client->reply);
}

/* A client with only the backup permission cannot use Propose, Query or sessions, so call the method by its path. */
static void group_client_call_path(struct group_client *client, struct lockstep_client *link, const char *path,
                                   struct slice bytes)
{
    int rc = client_call_path(link, path, (const uint8_t *)bytes.data, bytes.size, group_client_store_result, client);
    if (rc == 0)
        cli_wait(NULL, link);
    else
        client->result = (struct lockstep_result){.error = rc, .text = lockstep_error_text(rc)};
}

/* Implements group_env.call. The answer points into the client's buffers, and is valid until the next call. */
static int group_client_call(void *context, const char *endpoints, enum pb_kind kind, struct slice bytes,
                             struct group_answer *ret)
{
    struct group_client *client = context;
    struct lockstep_result *result = &client->result;
    struct lockstep_client *link = group_client_link(client, endpoints);
    const struct method_request request = {.kind = kind, .bytes = bytes};
    const bool is_for_backup = pb_method_of(kind)->permission == PERMISSION_BACKUP;

    if (link != NULL && is_for_backup) {
        group_client_call_path(client, link, pb_method_of(kind)->path, bytes);
    } else if (link != NULL) {
        /* The library abandons a query after losing two nodes that were running it, in case the query crashed
         * them. These queries run no user code, so retrying is safe. */
        for (unsigned attempt = 0; attempt < QUERY_TRIES; attempt++)
            if (client_request_wait(link, &request, result) != LOCKSTEP_ECLOSED) break;
    }

    *ret = (struct group_answer){result_reply(result), result->text, result->cluster_id, result->position};
    return result->error != 0 ? result->error : result->code;
}

static int group_client_version(void *context, const char *endpoints, struct group_version *ret)
{
    struct group_client *client = context;
    struct admin_failure failure = {LOCKSTEP_EPROTO, "the reply is not a valid message"};
    struct lockstep_client *link = group_client_link(client, endpoints);
    if (link == NULL) return group_fail(&client->group, client->result.error, "%s", client->result.text);

    Lockstep__V1__DescribeMachineResponse *d = admin_ask(client->cli, link, RPC_DESCRIBE_MACHINE, NULL, &failure);
    const bool is_read = d != NULL && d->active != NULL;
    if (is_read) {
        snprintf(ret->sha256, sizeof ret->sha256, "%s", d->active->sha256);
        snprintf(ret->text, sizeof ret->text, "%s %s", d->machine, d->active->version);
    }

    admin_free(d);
    return is_read ? 0 : group_fail(&client->group, failure.error, "%s", failure.text);
}

static void group_client_announce(void *context, const char *line)
{
    const struct group_client *client = context;
    if (!client->is_quiet && !client->cli->json) puts(line);
    fflush(stdout);
}

/* Sleep between two polls of a move. Returns false once the move has timed out. --timeout applies to each move,
 * because the duration of a whole rebalance depends on the amount of data. */
static bool group_client_pause(void *context)
{
    const struct group_client *client = context;
    uint64_t waited_ms = (cli_now_ns() - client->move_began_ns) / 1000000;

    /* Poll frequently at first, because small buckets move within milliseconds. */
    (void)usleep(waited_ms < 100 ? 500 : 10000);
    return waited_ms < (client->cli->timeout_ms != 0 ? client->cli->timeout_ms : MOVE_TIMEOUT_MS);
}

static bool group_client_draws_bar(const struct group_client *client)
{
    return !client->cli->json && isatty(STDERR_FILENO) == 1;
}

/* Record the progress, and show a bar on a terminal or an occasional line otherwise. Each completed move restarts
 * the timeout. */
static void group_client_progress(void *context, const struct group_progress *progress)
{
    struct group_client *client = context;
    const uint64_t now_ns = cli_now_ns();
    const bool draws_bar = group_client_draws_bar(client);

    client->progress = *progress;
    client->longest_move_ns = MAX(client->longest_move_ns, now_ns - client->move_began_ns);
    if (!progress->is_waiting) client->move_began_ns = now_ns;

    const uint64_t interval_ms = draws_bar ? DRAW_MS : LINE_MS;
    if (client->cli->json || now_ns - client->drawn_ns < interval_ms * 1000000) return;
    client->drawn_ns = now_ns;

    if (draws_bar) {
        const uint32_t filled = progress->moved * BAR_COLUMNS / progress->planned;
        fputs("\r[", stderr);
        for (uint32_t i = 0; i < BAR_COLUMNS; i++) fputc(i < filled ? '#' : '.', stderr);
        fputs("] ", stderr);
    }
    fprintf(stderr, "%s of %s buckets, %s entities%s", show_count(progress->moved), show_count(progress->planned),
            show_count(progress->entities), draws_bar ? "\033[K" : "\n");
}

/* Print the differences that a rejoin found, and ask the operator to confirm with the cluster's name. */
static bool group_client_accepts(void *context, const char *differences)
{
    struct group_client *client = context;
    static struct lockstep_status status; /* large */
    fprintf(client->cli->json ? stderr : stdout, "The shards are not consistent:\n%s", differences);
    fflush(stdout);

    bool accepts = group_client_status(client, group_client_endpoints(client->cli), &status) == 0 &&
                   cli_confirm(client->cli, client->confirm_flag, status.cluster) == EXIT_OK;

    /* The time that the operator took to answer does not count towards the timeout. */
    client->move_began_ns = cli_now_ns();
    return accepts;
}

int group_client_exit(struct group_client *client, int error)
{
    /* Erase the progress bar, if one was drawn. */
    if (client->drawn_ns != client->began_ns && group_client_draws_bar(client)) fputs("\r\033[K", stderr);
    client->drawn_ns = client->began_ns;

    if (error == 0) return EXIT_OK;
    int code = error > 0 || error == LOCKSTEP_ECLOSED ? EXIT_REFUSED : cli_error_exit(error);
    return cli_fail(client->cli, code, client->cli->command->name, "", "%s", client->group.why);
}

int group_client_make(const struct cli *cli, struct group_client **ret)
{
    struct group_client *client = *ret = calloc(1, sizeof *client);
    if (client == NULL) return cli_fail(cli, EXIT_FAILED, cli->command->name, "", "out of memory");

    client->cli = cli;
    client->group.env = (struct group_env){client,
                                           group_client_call,
                                           group_client_version,
                                           group_client_announce,
                                           group_client_pause,
                                           group_client_progress,
                                           group_client_accepts};
    buffer_open(&client->reply, LOCKSTEP_MESSAGE_BYTES_MAX);
    return EXIT_OK;
}

int group_client_open(const struct cli *cli, const char *endpoints, struct group_client **ret)
{
    if (group_client_make(cli, ret) != EXIT_OK) return EXIT_FAILED;
    struct group_client *client = *ret;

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
    buffer_close(&client->reply);
    free(client);
}

/* --- finding the shards --- */

/* The fallback for a state machine that answers no queries: the node's overview has the last reported map. */
static int group_client_read_overview(const struct cli *cli, struct lockstep_client *link, struct shard_map *map)
{
    struct admin_failure failure;
    Lockstep__V1__OverviewResponse *overview = admin_ask(cli, link, RPC_OVERVIEW, NULL, &failure);
    if (overview == NULL) return admin_fail(cli, &failure);

    const Lockstep__V1__Shard *own = overview->application != NULL ? overview->application->shard : NULL;
    const bool is_whole = own != NULL && own->n_map == own->shards;
    group_clear_map(map);
    if (own != NULL) map->self = own->number;
    if (own != NULL && strcmp(own->mode, pb_shard_mode.names[SHARD_MODE_FENCED]) == 0) map->mode = SHARD_MODE_FENCED;

    for (size_t i = 0; is_whole && i < own->n_map && own->map[i]->number <= SHARDS_MAX; i++) {
        struct shard *shard = &map->shards[own->map[i]->number];
        map->last = MAX(map->last, own->map[i]->number);
        shard->status = SHARD_STATUS_ACTIVE;
        snprintf(shard->endpoints, sizeof shard->endpoints, "%s", own->map[i]->endpoints);
    }
    admin_free(overview);

    /* An incomplete list is good enough if the user wants the shard that has just answered. */
    if (is_whole || cli->shard == map->self) return EXIT_OK;
    return cli_fail(cli, EXIT_NOT_READY, cli->command->name,
                    map->self != 0 ? "see 'lockstep status'; ask another shard, or give --shard with the number of the "
                                     "shard of --to"
                                   : "ask another shard, or omit --shard",
                    "this shard cannot list the other shards at the moment");
}

/* Read the map of the cluster behind `link`. For an unsharded cluster, this succeeds and leaves the map empty. */
static int group_client_read_map(const struct cli *cli, struct lockstep_client *link, struct shard_map *map)
{
    static struct lockstep_status status; /* large */
    struct lockstep_result result;
    if (lockstep_status_wait(link, 0, &result, &status) != 0) return cli_fail_result(cli, cli->command->name, &result);

    /* A lagging node may not know yet that its cluster is a shard. */
    const bool lags = status.applied_index == 0 || status.applied_index < status.commit_index;
    if (status.shards == 0 && !lags) return EXIT_OK;

    const struct method_request request = {.kind = KIND_GET_MAP, .bytes = slice_of(""), .deadline_ms = MAP_TIMEOUT_MS};
    struct pb_shard_map message;
    const bool is_answered = client_request_wait(link, &request, &result) == 0 && result.code == 0;
    if (is_answered && pb_read(result_reply(&result), &message) && shard_map_read(map, &message)) return EXIT_OK;

    /* A state machine without entities replies, but not with a map. */
    if (status.shards == 0 && result.error == 0) return EXIT_OK;
    return group_client_read_overview(cli, link, map);
}

int group_client_find_shards(const struct cli *cli, struct lockstep_client *link, const struct shard_map **ret)
{
    static struct shard_map map; /* large */
    group_clear_map(&map);
    int code = group_client_read_map(cli, link, &map);

    /* The map of a restored copy leads to the original shards, so never route by a fenced shard's map (SH14). */
    if (map.mode == SHARD_MODE_FENCED) map.last = 0;
    *ret = &map;
    return code;
}

int group_client_select_shard(struct cli *cli)
{
    const struct shard_map *map;
    struct lockstep_client *link;
    int code = cli_connect(cli, &link);
    if (code != EXIT_OK) return code;

    code = group_client_find_shards(cli, link, &map);
    lockstep_client_close(link);

    /* An unsharded cluster has self == 0, and answers to --shard 1. */
    if (code != EXIT_OK || cli->shard == MAX(map->self, 1)) return code;

    if (!shard_map_has(map, cli->shard))
        return cli_fail(cli, EXIT_REFUSED, "--shard", "see 'lockstep shard list'", "this cluster %s shard %" PRIu32,
                        map->mode == SHARD_MODE_FENCED ? "is fenced, and so does not lead to" : "knows no", cli->shard);
    cli_redirect(cli, map->shards[cli->shard].endpoints, map->shards[cli->shard].cluster_id);
    return EXIT_OK;
}

/* --- adding a shard --- */

int group_client_status(struct group_client *client, const char *endpoints, struct lockstep_status *ret)
{
    struct lockstep_client *link = group_client_link(client, endpoints);

    /* A node with an empty data directory answers, but knows nothing about the cluster. Later calls on this link
     * also go to the member that is found here. */
    for (uint32_t asked = 1; link != NULL && lockstep_status_wait(link, 0, &client->result, ret) == 0; asked++) {
        if (ret->cluster_id != 0) return 0;
        if (asked >= client_endpoint_leave(link))
            return group_fail(&client->group, LOCKSTEP_EUNAVAILABLE,
                              "no node that answers at %s is a member of a cluster; check it with 'lockstep status'",
                              endpoints);
    }

    return group_fail(&client->group, client->result.error, "%s", client->result.text);
}

/* Send a padded no-op command, to check that the cluster accepts the largest commands of a relay. */
static int group_client_check_limit(struct group_client *client, const char *endpoints)
{
    enum { HEAD_BYTES = 4, PADDING = SHARD_COMMAND_BYTES - HEAD_BYTES };
    /* Limits has no field 15, so the runtime skips the padding. */
    static uint8_t command[SHARD_COMMAND_BYTES];
    lockstep_wire_put_head(command, 15, PADDING);

    struct group_answer answer;
    int error = group_client_call(client, endpoints, KIND_SET_LIMITS, slice_of_bytes(command, sizeof command), &answer);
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
            error = group_fail(&client->group, LOCKSTEP_EINVAL,
                               "%s of the cluster at %s does not allow shards; set allow_shards = true on all "
                               "nodes, and restart them one at a time",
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
    if (error == 0 && strcmp(old.machine, new.machine) != 0)
        error =
            group_fail(&client->group, LOCKSTEP_EINVAL,
                       "the cluster at %s runs %s, but the application runs %s; start it with the same state machine",
                       endpoints, new.machine, old.machine);

    if (error == 0) error = group_client_check_allowed(client, endpoints);
    if (error == 0) error = group_client_check_allowed(client, known);
    if (error == 0) error = group_client_check_limit(client, endpoints);
    if (error == 0 && client->group.map.last == 0) error = group_client_check_limit(client, known);

    /* The map records all members of a shard, not only the endpoint that the operator typed. */
    group_client_list_members(&old, first);
    group_client_list_members(&new, added);
    return group_client_exit(client, error != 0 ? error : group_add(&client->group, first, added, ret_number));
}
