/* SPDX-License-Identifier: Apache-2.0 */
/* key_retention.c - `lockstep cluster key-retention`, which shows or sets the retention in every shard. */
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>

#include "base/text.h"
#include "base/units.h"
#include "cli/common/admin.h"
#include "cli/common/output.h"
#include "cli/shards/group_client.h"
#include "storage/configuration.h"

/* Send the request until the leader has an outcome. Returns NULL after a failure. */
static Lockstep__V1__ChangeMachineResponse *key_retention_ask(const struct cli *cli, struct lockstep_client *client,
                                                              uint32_t retention_s, struct admin_failure *ret_failure)
{
    enum { PAUSE_MS = 20, ATTEMPTS_MAX = 30000 / PAUSE_MS };
    Lockstep__V1__ChangeMachineRequest request = LOCKSTEP__V1__CHANGE_MACHINE_REQUEST__INIT;
    request.action = LOCKSTEP__V1__MACHINE_ACTION__MACHINE_ACTION_KEY_RETENTION;
    request.key_retention_s = retention_s;

    for (int attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
        Lockstep__V1__ChangeMachineResponse *response =
            admin_ask(cli, client, RPC_CHANGE_MACHINE, &request.base, ret_failure);
        if (response == NULL || response->done || response->failed) return response;

        admin_free(response);
        (void)poll(NULL, 0, PAUSE_MS);
    }

    admin_failure_set(ret_failure, LOCKSTEP_ETIMEDOUT, "the change is not committed yet; check `lockstep status`");
    return NULL;
}

/* shard  0 = the cluster is alone, or was chosen with --shard */
static int key_retention_apply(const struct cli *cli, uint32_t shard, uint32_t retention_s)
{
    struct lockstep_client *client = NULL;
    struct admin_failure failure;
    int code = cli_connect(cli, &client);
    if (code != EXIT_OK) return code;

    Lockstep__V1__ChangeMachineResponse *response = key_retention_ask(cli, client, retention_s, &failure);
    lockstep_client_close(client);
    if (response == NULL) return admin_fail(cli, &failure);

    if (response->failed)
        code = cli_fail(cli, EXIT_REFUSED, cli->command->name, NULL, "%s", response->text);
    else if (cli->json)
        output_print(OUTPUT(KeyRetention, .shard = shard, .seconds = response->key_retention_s));
    else if (shard != 0)
        printf("shard %" PRIu32 ": %s\n", shard, response->text);
    else
        puts(response->text);

    admin_free(response);
    return code;
}

static int key_retention_apply_to_shards(const struct cli *given, const struct shard_map *map, uint32_t retention_s)
{
    struct cli cli = *given;
    for (uint32_t shard = 1; shard <= map->last; shard++) {
        if (!shard_map_has(map, shard)) continue;

        cli_redirect(&cli, map->shards[shard].endpoints, map->shards[shard].cluster_id);
        const int code = key_retention_apply(&cli, shard, retention_s);
        if (code == EXIT_OK) continue;

        (void)fprintf(stderr, "  this concerns shard %" PRIu32 "; later shards were not asked\n", shard);
        return code;
    }
    return EXIT_OK;
}

static int key_retention_run(struct cli *cli)
{
    uint64_t retention_ns = 0;
    if (cli->word_count > 0 &&
        (!text_parse_duration(cli->words[0], &retention_ns) || retention_ns == 0 || retention_ns % NS_PER_SECOND != 0 ||
         retention_ns > KEY_RETENTION_S_MAX * NS_PER_SECOND))
        return cli_fail(cli, EXIT_USAGE, cli->command->name,
                        "give whole seconds from 1m to 1h, such as 10m; for longer, keep the id in your state",
                        "'%.60s' is not a key retention", cli->words[0]);

    const uint32_t retention_s = (uint32_t)(retention_ns / NS_PER_SECOND);
    if (cli->shard != 0) return key_retention_apply(cli, 0, retention_s);

    struct lockstep_client *client = NULL;
    const struct shard_map *map = NULL;
    int code = cli_connect(cli, &client);
    if (code != EXIT_OK) return code;

    code = group_client_find_shards(cli, client, &map);
    lockstep_client_close(client);
    if (code != EXIT_OK) return code;

    return map->last != 0 ? key_retention_apply_to_shards(cli, map, retention_s)
                          : key_retention_apply(cli, 0, retention_s);
}

const struct command command_cluster_key_retention = {
    .name = "cluster key-retention",
    .group = HELP_GROUP_SETUP,
    .words = "[DURATION]",
    .text = "show or set how long idempotency keys are guaranteed",
    .details = "A command that is repeated with its idempotency key within this time is never applied twice. "
               "DURATION is from 1m to 1h, and a new cluster has 10m. The change applies to all shards.\n"
               "  lockstep cluster key-retention 30m\n"
               "A longer retention lowers the rate at which a client may send keys of its own: 1,747 per second for "
               "10m, and 291 for 1h. Lowering the retention immediately frees the shares of all clients. Dated keys, "
               "which the channel files generate, have no such limit.\n",
    .talks = true,
    .takes_shard = true,
    .run = key_retention_run,
};
