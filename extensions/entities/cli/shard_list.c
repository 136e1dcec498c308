/* SPDX-License-Identifier: Apache-2.0 */
/* shard_list.c - `lockstep shard list`: a line for each shard, or for each of the largest buckets.
 *
 * The list is most needed when something is wrong, so a shard that fails gets a row with the reason, and does not
 * end the command. */
#include <inttypes.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/common/admin.h"
#include "cli/common/output.h"
#include "cli/shards/group_client.h"

enum { RATE_MS = 300, BUCKETS_SHOWN = 20, KEYS_SHOWN = 3 };

enum { BUCKETS_FLAG };
static const struct cli_flag flags[] = {
    [BUCKETS_FLAG] = {"buckets", NULL, "list the 20 largest buckets instead; with -o json, all buckets"},
    {NULL, NULL, NULL},
};

struct shard_row {
    int error;
    uint64_t position, read_ns; /* at the previous sample */
    uint64_t buckets, moves, entities, bytes, outbox, rate;
    char leader[LOCKSTEP_NAME_BYTES_MAX], health[LOCKSTEP_TEXT_BYTES_MAX];
    struct group_version version;
    uint32_t key_count;
    struct shard_key {
        char text[128];
        uint32_t bucket, percent;
    } keys[KEYS_SHOWN];
};

static int shard_row_read_numbers(struct group *group, uint32_t number, struct shard_row *row)
{
    int error = GROUP_CALL(group, number, KIND_GET_SHARD_STATE, &(struct pb_empty){0});
    struct pb_shard_state state = error == 0 ? group->response.shard_state : (struct pb_shard_state){0};

    row->buckets = state.buckets;
    row->moves = state.moves;
    row->outbox = state.outbox_messages;

    row->key_count = 0;
    for (struct pb_busy_key busy; error == 0 && row->key_count < KEYS_SHOWN && pb_next(&state.busiest, &busy);) {
        struct shard_key *key = &row->keys[row->key_count++];
        *key = (struct shard_key){"", busy.bucket, busy.percent};
        text_printable(key->text, sizeof key->text, busy.key.data, busy.key.size);
    }

    if (error == 0) error = GROUP_CALL(group, number, KIND_GET_USAGE, &(struct pb_empty){0});
    if (error != 0) return error;

    row->entities = group->response.usage.entities;
    row->bytes = group->response.usage.bytes;
    return 0;
}

/* Fill the HEALTH column with the distinct problem codes, which `lockstep explain` describes. */
static void shard_row_read_problems(struct group_client *client, const char *endpoints, struct shard_row *row)
{
    struct admin_failure failure;
    Lockstep__V1__OverviewResponse *overview =
        admin_ask(client->cli, group_client_link(client, endpoints), RPC_OVERVIEW, NULL, &failure);

    row->health[0] = 0;
    for (size_t i = 0; overview != NULL && i < overview->n_problems; i++) {
        const Lockstep__V1__Problem *problem = overview->problems[i];
        if (strcmp(problem->level, "info") != 0 && strstr(row->health, problem->code) == NULL)
            text_append(row->health, sizeof row->health, "%s%s", row->health[0] != 0 ? ", " : "", problem->code);
    }

    if (row->health[0] == 0) strcpy(row->health, overview != NULL ? "ok" : "unknown");
    admin_free(overview);
}

/* Sample one shard. A second call for the same row also computes the throughput. */
static void shard_row_read(struct group_client *client, uint32_t number, struct shard_row *row)
{
    static struct lockstep_status status; /* large */
    struct group *group = &client->group;
    const struct shard *shard = &group->map.shards[number];
    const enum pb_shard_mode mode = group->members[number].mode;

    /* An error is kept across samples, so that an unavailable shard does not cost a second timeout. */
    if (row->error == 0) row->error = group->members[number].error;
    if (row->error == 0) row->error = shard_row_read_numbers(group, number, row);
    if (row->error == 0) row->error = group_client_status(client, shard->endpoints, &status);
    if (row->error == 0) row->error = group->env.version(client, shard->endpoints, &row->version);
    if (row->error != 0) {
        const char *health = "unavailable";
        if (row->error == LOCKSTEP_EFOREIGN) health = "another cluster answers";
        if (row->error == LOCKSTEP_EDENIED) health = "permission denied";
        snprintf(row->health, sizeof row->health, "%s", health);
        return;
    }

    if (row->read_ns != 0 && status.applied_position >= row->position) {
        const uint64_t commands = status.applied_position - row->position;
        const uint64_t elapsed_us = (cli_now_ns() - row->read_ns) / 1000;
        row->rate = commands * 1000000 / elapsed_us;
    }
    row->position = status.applied_position;
    row->read_ns = cli_now_ns();
    snprintf(row->leader, sizeof row->leader, "%s", status.leader);

    if (mode == SHARD_MODE_SERVING && shard->status == SHARD_STATUS_ACTIVE)
        shard_row_read_problems(client, shard->endpoints, row);
    else
        snprintf(row->health, sizeof row->health, "%s",
                 mode != SHARD_MODE_SERVING ? pb_shard_mode.names[mode] : pb_shard_status.names[shard->status]);
}

static void shard_row_print(const struct cli *cli, const struct shard *shard, uint32_t number,
                            const struct shard_row *row)
{
    if (!cli->json && row->error != 0) {
        printf("%5" PRIu32 "  %7s  %13s  %10s  %9s  %-6s  %-12s  %s\n", number, "-", "-", "-", "-", "-", "-",
               row->health);
    } else if (!cli->json) {
        printf("%5" PRIu32 "  %7s  %13s", number, show_count(row->buckets), show_count(row->entities));
        printf("  %10s  %9s  %-6s  %.12s  %s\n", show_count(row->rate), show_count(row->outbox), row->leader,
               row->version.sha256, row->health);
    } else {
        Output__Shard *output =
            OUTPUT(Shard, .shard = number, .endpoints = shard->endpoints, .cluster_id = shard->cluster_id,
                   .health = row->health, .leader = row->leader, .buckets = row->buckets, .moves = row->moves,
                   .entities = row->entities, .bytes = row->bytes, .commands_per_second = row->rate,
                   .outbox = row->outbox, .version = row->version.text, .sha256 = row->version.sha256);
        for (const struct shard_key *key = row->keys; key < row->keys + row->key_count; key++)
            OUTPUT_ADD(output, busiest,
                       OUTPUT(BusyKey, .key = key->text, .bucket = key->bucket, .percent = key->percent));
        output_print(output);
    }
}

static void shard_rows_read(struct group_client *client, struct shard_row *rows)
{
    const struct shard_map *map = &client->group.map;
    for (uint32_t number = 1; number <= map->last; number++)
        if (shard_map_has(map, number)) shard_row_read(client, number, &rows[number]);
}

/* Prints nothing, not even the heading, if no shard has a busy key. */
static void shard_rows_print_keys(const struct shard_row *rows, uint32_t last)
{
    const char *heading = "\nSHARD  BUCKET  TURNS  BUSIEST PARTITION KEYS\n";

    for (uint32_t number = 1; number <= last; number++) {
        for (uint32_t i = 0; i < rows[number].key_count; i++) {
            const struct shard_key *key = &rows[number].keys[i];
            printf("%s%5" PRIu32 "  %6" PRIu32 "  %3" PRIu32 " %%  %s\n", heading, number, key->bucket, key->percent,
                   key->text);
            heading = "";
        }
    }
}

static int shard_list_shards(struct group_client *client)
{
    static struct shard_row rows[SHARDS_MAX + 1];
    const struct group *group = &client->group;
    int rc = EXIT_OK;

    /* The throughput is the difference between two samples. */
    shard_rows_read(client, rows);
    (void)usleep(RATE_MS * 1000);
    shard_rows_read(client, rows);

    if (!client->cli->json) puts("SHARD  BUCKETS       ENTITIES  COMMANDS/S     OUTBOX  LEADER  VERSION       HEALTH");
    for (uint32_t number = 1; number <= group->map.last; number++) {
        if (!shard_map_has(&group->map, number)) continue;
        shard_row_print(client->cli, &group->map.shards[number], number, &rows[number]);
        if (rows[number].error != 0 || group->members[number].mode == SHARD_MODE_FENCED) rc = EXIT_NOT_READY;
    }

    if (!client->cli->json) shard_rows_print_keys(rows, group->map.last);
    return rc;
}

/* Largest first, then by bucket number. */
static int shard_compare_buckets(const void *left, const void *right, void *context)
{
    const struct group_bucket *buckets = context;
    const uint32_t a = *(const uint32_t *)left, b = *(const uint32_t *)right;

    if (buckets[a].entities == buckets[b].entities) return (int)a - (int)b;
    return buckets[a].entities < buckets[b].entities ? 1 : -1;
}

static int shard_list_buckets(struct group_client *client)
{
    uint32_t order[BUCKETS];
    int rc = group_client_exit(client, group_survey(&client->group));
    if (rc != EXIT_OK) return rc;

    for (uint32_t number = 0; number < BUCKETS; number++) order[number] = number;
    qsort_r(order, BUCKETS, sizeof *order, shard_compare_buckets, client->group.buckets);

    if (!client->cli->json) puts("BUCKET  SHARD  EPOCH       ENTITIES");
    for (uint32_t i = 0; i < (client->cli->json ? BUCKETS : BUCKETS_SHOWN); i++) {
        const struct group_bucket *bucket = &client->group.buckets[order[i]];
        if (!client->cli->json) {
            const char *note = bucket->is_pinned ? "  pinned" : "";
            if (bucket->is_moving) note = "  moving";
            printf("%6" PRIu32 "  %5" PRIu32 "  %5" PRIu64 "  %13s%s\n", order[i], bucket->holder, bucket->epoch,
                   show_count(bucket->entities), note);
            continue;
        }

        output_print_item(OUTPUT(Bucket, .bucket = order[i], .shard = bucket->holder, .epoch = bucket->epoch,
                                 .entities = bucket->entities, .moving = bucket->is_moving,
                                 .pinned = bucket->is_pinned));
    }
    return EXIT_OK;
}

static int shard_list_run(struct cli *cli)
{
    struct group_client *client;
    int rc = group_client_open(cli, NULL, &client);

    /* A copy would list the original shards as its own. */
    if (rc == EXIT_OK) rc = group_client_exit(client, group_check_first(&client->group));
    if (rc == EXIT_OK) rc = cli->values[BUCKETS_FLAG] != NULL ? shard_list_buckets(client) : shard_list_shards(client);
    group_client_close(client);
    return rc;
}

const struct command command_shard_list = {
    .name = "shard list",
    .group = HELP_GROUP_ENTITIES,
    .text = "list the shards with their buckets, load and health",
    .details = "OUTBOX counts the messages that other shards have not confirmed yet, and VERSION is the start of the "
               "SHA-256 of the "
               "plugin. A second table has the partition keys with the most turns in about the last 20 s of each "
               "shard's work, if any stand out. 'lockstep shard move' moves their buckets.\n"
               "Exit status: 3 if a shard does not serve, 5 if the cluster is not a shard, or a copy of one.\n",
    .talks = true,
    .flags = flags,
    .run = shard_list_run,
};
