/* SPDX-License-Identifier: Apache-2.0 */
/* shard.c - `lockstep shard add`, `rebalance`, `remove`, `pause`, `resume` and `rejoin`. cli/shards/group.h does the work. */
#include <inttypes.h>
#include <time.h>

#include "base/text.h"
#include "cli/shards/group_client.h"
#include "cli/common/output.h"

#define MOVE_TIMEOUT "10s for a request, 60s for a move"

enum { SHARD_ADD, SHARD_REBALANCE, SHARD_REMOVE, SHARD_PAUSE, SHARD_RESUME, SHARD_REJOIN };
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
    .words = "HOST:PORT",
    .text = "make an empty cluster a further shard of the entities",
    .details =
        "  lockstep shard add 10.0.0.7:7401\n"
        "HOST:PORT is a member of an empty cluster that runs the same machine. The cluster of --to becomes shard 1 "
        "if it is no shard yet. The new shard gets the settings of the queues and the limits, but keeps its quota.\n"
        "Run the command again after you have changed a shard's members, so that all learn their addresses.\n"
        "Exit: 5 if the cluster has entities, runs another machine, or is a shard of another application.\n",
    .talks = true,
    .variant = SHARD_ADD,
    .run = shard_run,
};

/* --- rebalance and remove --- */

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
    .text = "move buckets until all shards have equal shares",
    .details = "Buckets move a few at a time, while the application runs. A command for a moving bucket waits. If this "
               "command is interrupted, the current move ends by itself; run the command again for the rest.\n"
               "Exit: 5 if a shard declines a bucket, 3 if a move has not ended within --timeout.\n",
    .talks = true,
    .timeout = MOVE_TIMEOUT,
    .variant = SHARD_REBALANCE,
    .run = shard_run,
};

static int shard_remove(struct group_client *client)
{
    const struct cli *cli = client->cli;
    uint64_t number;
    if (!text_parse_u64(cli->words[0], &number) || number > SHARDS_MAX)
        return cli_fail(cli, EXIT_USAGE, "shard remove", "'lockstep shard list' shows the numbers",
                        "'%.60s' is not the number of a shard", cli->words[0]);
    int rc = shard_print_moves(client, group_remove(&client->group, (uint32_t)number));
    /* SH15: within this time each running watch gets a bookmark after the shard's last position. */
    if (rc == EXIT_OK) (void)nanosleep(&(struct timespec){1, 200000000}, NULL);
    if (rc == EXIT_OK && !cli->json)
        printf("shard %" PRIu64 " is removed; stop its nodes once no client names them as its endpoints\n", number);
    return rc;
}

const struct command command_shard_remove = {
    .name = "shard remove",
    .words = "NUMBER",
    .text = "move all buckets off a shard, and remove the shard",
    .details = "The other shards get equal shares of its buckets. If this command is interrupted, the shard is "
               "'leaving'; run the command again. A removed shard only redirects clients.\n"
               "Exit: as for 'lockstep shard rebalance'.\n",
    .talks = true,
    .timeout = MOVE_TIMEOUT,
    .variant = SHARD_REMOVE,
    .run = shard_run,
};

/* --- pause, resume and rejoin --- */

static int shard_pause(struct group_client *client)
{
    const struct group *group = &client->group;
    int rc = group_client_exit(client, group_pause(&client->group));
    if (rc == EXIT_OK && !client->cli->json) printf("%5s  %12s  %s\n", "SHARD", "POSITION", "ENDPOINTS");
    for (uint32_t number = 1; rc == EXIT_OK && number <= group->map.last; number++) {
        if (!shard_map_has(&group->map, number)) continue;
        if (!client->cli->json) {
            printf("%5" PRIu32 "  %12" PRIu64 "  %s\n", number, group->members[number].position,
                   group->map.shards[number].endpoints);
            continue;
        }
        output_print(OUTPUT(ShardChanged, .outcome = "paused", .shard = number,
                            .position = group->members[number].position,
                            .endpoints = group->map.shards[number].endpoints));
    }
    if (rc == EXIT_OK && !client->cli->json)
        printf("back up each shard, and then run '%s shard resume'\n", client->cli->program);
    return rc;
}

const struct command command_shard_pause = {
    .name = "shard pause",
    .text = "hold the messages between shards, for a consistent backup",
    .details =
        "Clients go on, but messages to other shards wait, and no bucket moves. Backups of all shards that end "
        "between the printed positions and 'lockstep shard resume' fit together. With continuous backups, resume "
        "at once, and restore each shard to its position. A pause never ends by itself.\n",
    .talks = true,
    .variant = SHARD_PAUSE,
    .run = shard_run,
};

static int shard_resume(struct group_client *client)
{
    int rc = group_client_exit(client, group_resume(&client->group));
    if (rc == EXIT_OK) shard_print_outcome(client->cli, "resumed", "messages between shards flow again");
    return rc;
}

const struct command command_shard_resume = {
    .name = "shard resume",
    .text = "end the pause of the shards",
    .details = "Exit: 5 if a shard was restored; 'lockstep shard rejoin' ends the pause then.\n",
    .talks = true,
    .variant = SHARD_RESUME,
    .run = shard_run,
};

enum { CONFIRM };
static const struct cli_flag rejoin_flags[] = {
    [CONFIRM] = {"confirm", "CLUSTER", "accept all differences, without a question; the name of the cluster of --to"},
    {NULL, NULL, NULL},
};

static int shard_rejoin(struct group_client *client)
{
    int error = 0;
    client->confirm_flag = CONFIRM;
    for (int i = 0; error == 0 && i < client->cli->word_count; i++)
        error = group_locate(&client->group, client->cli->words[i]);
    int rc = group_client_exit(client, error != 0 ? error : group_rejoin(&client->group));
    if (rc == EXIT_OK) shard_print_outcome(client->cli, "rejoined", "the shards fit together, and all of them serve");
    return rc;
}

const struct command command_shard_rejoin = {
    .name = "shard rejoin",
    .words = "[ENDPOINTS...]",
    .words_max = SHARDS_MAX,
    .text = "let restored or recovered shards serve again",
    .details =
        "A restored shard serves nothing until this command has compared all shards. It pauses them, shows each "
        "bucket and the messages that are lost, asks whether you accept that, and resumes them. Backups from one "
        "'lockstep shard pause' have no differences.\n"
        "A lost shard for which 'lockstep shard remove' has failed is given up, with all its entities.\n"
        "For each shard that is at new addresses, give its ENDPOINTS as HOST:PORT,HOST:PORT,...\n"
        "Exit: 5 if a difference was not accepted. The shards then stay paused.\n",
    .talks = true,
    .flags = rejoin_flags,
    .variant = SHARD_REJOIN,
    .run = shard_run,
};

static int shard_run(struct cli *cli)
{
    static int (*const runs[])(struct group_client *) = {
        [SHARD_ADD] = shard_add,     [SHARD_REBALANCE] = shard_rebalance, [SHARD_REMOVE] = shard_remove,
        [SHARD_PAUSE] = shard_pause, [SHARD_RESUME] = shard_resume,       [SHARD_REJOIN] = shard_rejoin};
    struct group_client *client;
    int rc = group_client_open(cli, NULL, &client);
    if (rc == EXIT_OK) rc = runs[cli->command->variant](client);
    group_client_close(client);
    return rc;
}
