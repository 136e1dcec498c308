/* SPDX-License-Identifier: Apache-2.0 */
/* shard.c - `lockstep shard add`, `rebalance`, `move`, `remove` and `rejoin`. server/shards/group.h does the work.
 *
 * Every subcommand starts in shard_run(), which reads the maps of all shards. The functions above then parse their
 * arguments, call one operation, and print the outcome. */
#include <inttypes.h>
#include <time.h>

#include "base/text.h"
#include "cli/shards/group_client.h"
#include "extensions/entities/shards/rejoin.h"
#include "extensions/entities/shards/relay.h"
#include "cli/common/output.h"

#define MOVE_TIMEOUT "10s for a request, 60s for a move"

enum { SHARD_ADD, SHARD_REBALANCE, SHARD_MOVE, SHARD_REMOVE, SHARD_REJOIN };
static int shard_run(struct cli *cli);

static void shard_print_outcome(const struct cli *cli, const char *outcome, const char *sentence)
{
    if (!cli->json) {
        puts(sentence);
        return;
    }
    output_print(OUTPUT(ShardChanged, .outcome = outcome));
}

/* --- add --- */

static int shard_add(struct group_client *client)
{
    const struct cli *cli = client->cli;
    const uint32_t last = client->group.map.last;
    uint32_t number;
    int rc = group_client_add(client, group_client_endpoints(cli), cli->words[0], &number);
    if (rc != EXIT_OK) return rc;

    const char *endpoints = client->group.map.shards[number].endpoints;
    if (cli->json) {
        output_print(OUTPUT(ShardChanged, .outcome = "added", .shard = number, .endpoints = endpoints));
        return EXIT_OK;
    }

    printf("shard %" PRIu32 " is at %s\n", number, endpoints);
    if (number > last) printf("it has no buckets until you run '%s shard rebalance'\n", cli->program);
    return EXIT_OK;
}

const struct command command_shard_add = {
    .name = "shard add",
    .group = HELP_GROUP_ENTITIES,
    .words = "HOST:PORT",
    .text = "add an empty cluster as a new shard",
    .details =
        "  lockstep shard add 10.0.0.7:7401\n"
        "HOST:PORT is a member of an empty cluster that runs the same state machine. The cluster of --to becomes shard "
        "1 "
        "if it is not a shard yet. The new shard inherits the queue settings and the limits, but keeps its own quota.\n"
        "Exit status: 5 if the cluster has entities, runs a different plugin, has a skewed clock, or is a shard of "
        "another application.\n",
    .talks = true,
    .variant = SHARD_ADD,
    .run = shard_run,
};

/* --- rebalance and remove --- */

/* Report the result of an operation that moves buckets, and return the exit code. */
static int shard_print_moves(struct group_client *client, int error)
{
    const struct group_progress *progress = &client->progress;
    const uint64_t took_ns = cli_now_ns() - client->began_ns;
    int rc = group_client_exit(client, error);
    if (rc != EXIT_OK) return rc;

    if (client->cli->json) {
        output_print(OUTPUT(ShardsMoved, .buckets = progress->moved, .entities = progress->entities,
                            .seconds = (double)took_ns / 1e9,
                            .longest_move_ms = (double)client->longest_move_ns / 1e6));
    } else if (progress->moved == 0) {
        puts("no bucket had to move");
    } else {
        printf("moved %s of 1,024 buckets with %s entities in %s", show_count(progress->moved),
               show_count(progress->entities), show_duration(took_ns));
        printf("; the longest took %s\n", show_duration(client->longest_move_ns));
    }
    return EXIT_OK;
}

static int shard_rebalance(struct group_client *client)
{
    return shard_print_moves(client, group_rebalance(&client->group));
}

const struct command command_shard_rebalance = {
    .name = "shard rebalance",
    .group = HELP_GROUP_ENTITIES,
    .text = "distribute the buckets evenly across the shards",
    .details =
        "Checks that all shards run the same plugin, agree on the time and have enough quota, and prints the plan. "
        "Buckets move a few at a time while the application runs. Commands for a moving bucket wait. If you "
        "interrupt the rebalance, the current move still completes; run the command again for the rest.\n"
        "Exit status: 5 if a check fails or a shard declines a bucket, 3 if a move does not finish within --timeout.\n",
    .talks = true,
    .timeout = MOVE_TIMEOUT,
    .variant = SHARD_REBALANCE,
    .run = shard_run,
};

enum { UNPIN = 0, CANCEL = 0 }; /* indexes in the flag tables of `move` and `remove` */

static int shard_read_number(const struct cli *cli, int word, const char *noun, uint64_t max, uint64_t *ret)
{
    if (text_parse_u64(cli->words[word], ret) && *ret <= max) return EXIT_OK;
    return cli_fail(cli, EXIT_USAGE, cli->command->name, "'lockstep shard list' shows the numbers",
                    "'%.60s' is not the number of a %s", cli->words[word], noun);
}

static int shard_move(struct group_client *client)
{
    const struct cli *cli = client->cli;
    uint64_t bucket, number;
    if (shard_read_number(cli, 0, "bucket", BUCKETS - 1, &bucket) != EXIT_OK ||
        shard_read_number(cli, 1, "shard", SHARDS_MAX, &number) != EXIT_OK)
        return EXIT_USAGE;

    return shard_print_moves(
        client, group_place(&client->group, (uint32_t)bucket, (uint32_t)number, cli->values[UNPIN] == NULL));
}

const struct command command_shard_move = {
    .name = "shard move",
    .group = HELP_GROUP_ENTITIES,
    .words = "BUCKET SHARD",
    .text = "move one bucket to a shard and pin it there",
    .details =
        "  lockstep shard move 784 2\n"
        "'lockstep shard list' shows the buckets of the busiest keys. The bucket is then pinned: 'lockstep shard "
        "rebalance' moves other buckets in its place. Only the removal of its shard moves a pinned bucket.\n"
        "Exit status: as for 'lockstep shard rebalance'.\n",
    .talks = true,
    .timeout = MOVE_TIMEOUT,
    .flags = (const struct cli_flag[]){[UNPIN] = {"unpin", NULL, "let a rebalance move the bucket again"},
                                       {NULL, NULL, NULL}},
    .variant = SHARD_MOVE,
    .run = shard_run,
};

static int shard_remove(struct group_client *client)
{
    const struct cli *cli = client->cli;
    uint64_t number;
    if (shard_read_number(cli, 0, "shard", SHARDS_MAX, &number) != EXIT_OK) return EXIT_USAGE;

    if (cli->values[CANCEL] != NULL) {
        int rc = group_client_exit(client, group_cancel_removal(&client->group, (uint32_t)number));
        if (rc == EXIT_OK)
            shard_print_outcome(cli, "active", "the shard stays; 'lockstep shard rebalance' gives it its share again");
        return rc;
    }

    int rc = shard_print_moves(client, group_remove(&client->group, (uint32_t)number));
    if (rc != EXIT_OK) return rc;

    /* Wait before telling the operator to stop the nodes. Within this time, every running watch receives a bookmark
     * past the shard's last position, and can then continue without the shard (SH15). */
    (void)nanosleep(&(struct timespec){.tv_sec = 1, .tv_nsec = 200000000}, NULL);
    if (!cli->json)
        printf("shard %" PRIu64 " is removed; stop its nodes once no client names them as its endpoints\n", number);
    return rc;
}

const struct command command_shard_remove = {
    .name = "shard remove",
    .group = HELP_GROUP_ENTITIES,
    .words = "NUMBER",
    .text = "move all buckets off a shard, and remove the shard",
    .details = "The buckets are distributed across the other shards. If this command is interrupted, the shard is "
               "'leaving'; run the command again, or undo it with --cancel. A removed shard only redirects clients.\n"
               "Exit status: as for 'lockstep shard rebalance'.\n",
    .talks = true,
    .timeout = MOVE_TIMEOUT,
    .flags = (const struct cli_flag[]){[CANCEL] = {"cancel", NULL, "cancel an unfinished removal"}, {NULL, NULL, NULL}},
    .variant = SHARD_REMOVE,
    .run = shard_run,
};

/* --- rejoin --- */

enum { CONFIRM, GIVE_UP };
static const struct cli_flag rejoin_flags[] = {
    [CONFIRM] = {"confirm", "CLUSTER",
                 "accept all differences without prompting; give the name of the cluster of --to"},
    [GIVE_UP] = {"give-up", "N",
                 "continue without this shard, which is lost and has no backup; its buckets start empty"},
    {NULL, NULL, NULL},
};

/* Rejoin the shards. Each argument gives the endpoints of a shard that was restored at a new address. */
static int shard_rejoin(struct group_client *client)
{
    struct group *group = &client->group;
    int error = 0;
    uint64_t lost = 0;
    if (cli_number(client->cli, GIVE_UP, 1, SHARDS_MAX, &lost) != EXIT_OK) return EXIT_USAGE;

    client->confirm_flag = CONFIRM;
    for (int i = 0; error == 0 && i < client->cli->word_count; i++) error = group_locate(group, client->cli->words[i]);

    bool are_all_fenced = error == 0, is_needed = false, differ = false;
    for (uint32_t number = 1; number <= group->map.last; number++) {
        are_all_fenced &= !shard_map_has(&group->map, number) || group->members[number].mode == SHARD_MODE_FENCED;
        is_needed |= group->members[number].mode == SHARD_MODE_FENCED || client->cli->word_count > 0;
    }

    /* If every shard was restored, none remembers the shards that were added after the backup. Give the relays of
     * such shards time to make contact, so that the rejoin detects them (SH17). */
    if (are_all_fenced) {
        fprintf(stderr, "waiting %d s for calls of shards that the backup lacks\n", RELAY_CALLS_WITHIN_MS / 1000);
        (void)nanosleep(&(struct timespec){.tv_sec = RELAY_CALLS_WITHIN_MS / 1000}, NULL);
        client->move_began_ns = cli_now_ns();
    }

    int rc = group_client_exit(client, error != 0 ? error : group_rejoin(group, (uint32_t)lost, &differ));
    if (rc == EXIT_OK && differ)
        shard_print_outcome(client->cli, "rejoined", "all shards serve, with these differences");
    else if (rc == EXIT_OK && is_needed && shard_map_has(&group->map, group->first))
        shard_print_outcome(client->cli, "consistent", "the shards are consistent, and all of them serve");
    else if (rc == EXIT_OK) /* an earlier run may have accepted differences */
        shard_print_outcome(client->cli, "serving", "all shards serve");
    return rc;
}

const struct command command_shard_rejoin = {
    .name = "shard rejoin",
    .group = HELP_GROUP_ENTITIES,
    .words = "[ENDPOINTS...]",
    .words_max = SHARDS_MAX,
    .text = "let restored or recovered shards serve again",
    .details =
        "A restored shard serves nothing until this command has compared all shards. Shards from one restore point are "
        "consistent. Otherwise the command names the time and the buckets that are affected, and asks whether you "
        "accept that. "
        "Stop all shards that were added after the backup; such a shard fences itself when it meets the rejoined "
        "shards.\n"
        "For each shard that is at new addresses, give its ENDPOINTS as HOST:PORT,HOST:PORT,...\n"
        "Exit status: 5 if a difference was not accepted. Nothing has changed then.\n",
    .talks = true,
    .flags = rejoin_flags,
    .variant = SHARD_REJOIN,
    .run = shard_run,
};

static int shard_run(struct cli *cli)
{
    static int (*const runs[])(struct group_client *) = {[SHARD_ADD] = shard_add,
                                                         [SHARD_REBALANCE] = shard_rebalance,
                                                         [SHARD_MOVE] = shard_move,
                                                         [SHARD_REMOVE] = shard_remove,
                                                         [SHARD_REJOIN] = shard_rejoin};

    struct group_client *client;
    int rc = group_client_open(cli, NULL, &client);
    if (rc == EXIT_OK) rc = runs[cli->command->variant](client);
    group_client_close(client);
    return rc;
}
