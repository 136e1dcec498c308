/* SPDX-License-Identifier: Apache-2.0 */
/* state.c - `lockstep state list`, `quota` and `limits`: the state machine's state, its size, and its limits.
 * Thread: main. */
#include <inttypes.h>
#include <sys/param.h>

#include "base/text.h"
#include "cli/common/admin.h"
#include "cli/state/entity_client.h"
#include "lockstep/state.h"
#include "statemachine/records/pb_json.h"
#include "statemachine/runtime.h"
#include "storage/budget.h"

/* A snapshot may double the memory of a state. Entities may also reach twice their quota. */
enum { MANAGED_MEMORY_PER_QUOTA = 2, ENTITIES_MEMORY_PER_QUOTA = 4 };
#define STATE_QUOTA_BYTES_MAX (UINT64_C(64) << 40)

enum { MESSAGES, TURNS };
static const struct cli_flag limits_flags[] = {
    [MESSAGES] = {"messages", "N", "maximum total number of messages that one command may cause; initially 1000000"},
    [TURNS] = {"turns", "N",
               "number of messages handled per command or timer tick before the rest are deferred; initially 10000"},
    {NULL, NULL, NULL},
};

static void state_usage_print(const struct pb_usage *usage)
{
    const struct {
        const char *label;
        uint64_t count;
        bool is_shown;
    } counts[] = {{"keys", usage->keys, usage->managed},
                  {"timers", usage->timers, usage->managed && usage->timers > 0},
                  {"entities", usage->entities, !usage->managed},
                  {"open jobs", usage->jobs, !usage->managed || usage->jobs > 0},
                  {"failed jobs", usage->failed_jobs, !usage->managed || usage->failed_jobs > 0},
                  {"dead letters", usage->dead_letters, !usage->managed || usage->dead_letters > 0},
                  {"waiting messages", usage->waiting_messages, !usage->managed || usage->waiting_messages > 0},
                  {"pending replies", usage->pending_replies, !usage->managed},
                  {"kept replies", usage->kept_replies, !usage->managed},
                  {"limit of turns", usage->turns, !usage->managed},
                  {"limit of messages", usage->messages, !usage->managed}};

    printf("%-18s %s of %s (%.0f %%)\n", "state", show_bytes(usage->bytes), show_bytes(usage->quota),
           100.0 * (double)usage->bytes / (double)usage->quota);
    if (usage->index_bytes > 0) printf("%-18s %s\n", "of that, indexes", show_bytes(usage->index_bytes));
    for (size_t i = 0; i < sizeof counts / sizeof *counts; i++)
        if (counts[i].is_shown) printf("%-18s %s\n", counts[i].label, show_count(counts[i].count));
}

/* Connect, and read the usage into ret->response, which also reveals the kind of state machine. The caller closes
 * the client, even after a failure. */
static int state_open(const struct cli *cli, bool is_local, struct entity_client *ret)
{
    *ret = (struct entity_client){.cli = cli, .is_local = is_local};
    int rc = cli_connect(cli, &ret->client);
    if (rc != EXIT_OK || ENTITY_CALL(ret, KIND_GET_USAGE, NULL, &(struct pb_empty){0}) == EXIT_OK) return rc;

    if (ret->result.error != 0) return cli_fail_result(cli, cli->command->name, &ret->result);
    return cli_fail(cli, EXIT_REFUSED, cli->command->name,
                    "read its state with 'lockstep query', and limit its memory with runner.memory",
                    "this cluster has a plain machine, which keeps its own state and has no quota");
}

static void state_usage_add(struct pb_usage *sum, const struct pb_usage *usage)
{
    for (const struct pb_field *field = pb_usage.fields; field < pb_usage.fields + pb_usage.field_count; field++)
        (void)pb_set_number(field, sum, pb_number(field, sum) + pb_number(field, usage));

    /* These two are limits per command, so their sum would be meaningless. */
    sum->turns = usage->turns;
    sum->messages = usage->messages;
}

/* Apply `change` to the selected shard, or only read its usage if `change` is empty. Add the usage to `sum`, and
 * keep the shard that is closest to its quota in `fullest`. */
static int state_call_shard(struct entity_client *entities, const struct pb_limits *change, struct pb_usage *sum,
                            struct pb_usage *fullest)
{
    const struct pb_usage *usage = &entities->response.usage;
    const char *what = entities->cli->command->name;
    int rc = pb_bytes(change) > 0 ? ENTITY_CALL(entities, KIND_SET_LIMITS, what, change)
                                  : ENTITY_CALL(entities, KIND_GET_USAGE, what, &(struct pb_empty){0});
    if (rc != EXIT_OK) return rc;

    state_usage_add(sum, usage);

    /* Compare bytes / quota by cross-multiplying, because `fullest` starts with a quota of 0. */
    if ((double)usage->bytes * (double)fullest->quota >= (double)fullest->bytes * (double)usage->quota)
        *fullest = *usage;
    return EXIT_OK;
}

/* Name the members whose disks are too small for a quota. */
static void state_disks_check(struct entity_client *entities, uint64_t quota_bytes)
{
    struct admin_failure failure;
    Lockstep__V1__OverviewResponse *overview = admin_ask(entities->cli, entities->client, RPC_OVERVIEW, NULL, &failure);

    for (size_t i = 0; overview != NULL && i < overview->n_nodes; i++) {
        const Lockstep__V1__NodeView *node = overview->nodes[i];
        if (node->disk_total_bytes != 0 && quota_bytes > budget_quota_bytes(node->disk_total_bytes))
            printf("This quota needs %s of disk space, and the disk of %s has %s.\n",
                   show_bytes(BUDGET_SHARES * quota_bytes), node->name, show_bytes(node->disk_total_bytes));
    }
    admin_free(overview);
}

/* Apply the new limits and print the usage. An all-zero `change` only prints. */
static int state_call(struct entity_client *entities, const struct pb_limits *change)
{
    const struct cli *cli = entities->cli;
    const struct pb_usage before = entities->response.usage;
    struct pb_usage sum = {0}, fullest = {0};
    struct json json = json_to(stdout);
    uint32_t shards = 0;
    if (before.managed && cli->command == &command_state_limits)
        return cli_fail(cli, EXIT_REFUSED, cli->command->name,
                        "'lockstep state quota SIZE' sets the only limit of a managed state machine",
                        RUNTIME_NO_ENTITIES);

    const bool is_alone = before.managed || cli->shard != 0;
    int rc = is_alone ? state_call_shard(entities, change, &sum, &fullest) : entity_client_read_shards(entities);
    while (rc == EXIT_OK && !is_alone && entity_client_visit(entities, shards)) {
        rc = state_call_shard(entities, change, &sum, &fullest);
        shards++;
    }
    if (rc != EXIT_OK) return rc;

    if (cli->json) {
        pb_json_write(&json, NULL, &pb_usage, &sum);
        return EXIT_OK;
    }

    state_usage_print(&sum);
    if (shards > 1)
        printf("Each of the %" PRIu32 " shards has a quota of its own. The fullest uses %s of %s.\n", shards,
               show_bytes(fullest.bytes), show_bytes(fullest.quota));
    if (fullest.bytes > fullest.quota) puts("The state is above its quota: commands that make it grow are rejected.");
    if (change->quota > before.quota)
        printf("Each member's state machine may now need %s if it keeps its state in memory: check the hosts and "
               "runner.memory.\n",
               show_bytes((sum.managed ? MANAGED_MEMORY_PER_QUOTA : ENTITIES_MEMORY_PER_QUOTA) * change->quota));
    if (change->quota > before.quota) state_disks_check(entities, change->quota);
    return EXIT_OK;
}

static int state_connect_and_call(const struct cli *cli, struct pb_limits change)
{
    struct entity_client entities;
    int rc = state_open(cli, false, &entities);
    if (rc == EXIT_OK) rc = state_call(&entities, &change);
    lockstep_client_close(entities.client);
    return rc;
}

static int state_quota_run(struct cli *cli)
{
    uint64_t bytes = 0; /* unchanged */
    if (cli->word_count > 0 &&
        (!text_parse_bytes(cli->words[0], &bytes) || bytes == 0 || bytes > STATE_QUOTA_BYTES_MAX))
        return cli_fail(cli, EXIT_USAGE, "state quota", "give " TEXT_BYTES_FORM,
                        "'%.60s' is not a size from 1B to 64TiB", cli->words[0]);
    return state_connect_and_call(cli, (struct pb_limits){.quota = bytes});
}

static int state_limits_run(struct cli *cli)
{
    uint64_t messages = 0, turns = 0; /* 0 = unchanged */
    int rc = cli_number(cli, MESSAGES, 1, UINT32_MAX, &messages);
    if (rc == EXIT_OK) rc = cli_number(cli, TURNS, 1, UINT32_MAX, &turns);
    if (rc != EXIT_OK) return rc;
    return state_connect_and_call(cli, (struct pb_limits){.turns = turns, .messages = messages});
}

/* --- state list --- */

enum { LIMIT, TIMERS, LOCAL };
static const struct cli_flag list_flags[] = {
    [LIMIT] = {"limit", "N", "list at most N keys"},
    [TIMERS] = {"timers", NULL, "list timers by name instead of keys"},
    [LOCAL] = {"local", NULL,
               "read the contacted node's state, which may be stale; works while the members' states differ"},
    {NULL, NULL, NULL},
};

static void state_pair_print(const struct cli *cli, const struct pb_stored_pair *pair)
{
    if (!cli->json) {
        pair_print(stdout, pair, cli_wall_ns());
        putchar('\n');
    } else if (pair->due_ns != 0) {
        output_print_item(OUTPUT(Timer, .timer = output_slice(pair->key), .due_ns = pair->due_ns,
                                 .data = output_slice(pair->value), .data_bytes = pair->size));
    } else {
        output_print_item(OUTPUT(Pair, .key = output_slice(pair->key), .value = output_slice(pair->value),
                                 .value_bytes = pair->size));
    }
}

/* Print up to `limit` keys. Each page starts after the last printed key, so concurrent writes cannot make a key
 * appear twice. */
static int state_list_pages(struct entity_client *entities, struct pb_list_keys_request request, uint64_t limit)
{
    const struct cli *cli = entities->cli;
    struct pb_list_keys_response *page = &entities->response.list_keys_response;
    uint64_t count = 0;

    do {
        request.count = (uint32_t)MIN(limit - count, UINT32_MAX);
        int rc = ENTITY_CALL(entities, KIND_LIST_KEYS, cli->command->name, &request);
        if (rc != EXIT_OK) return rc;

        for (struct pb_stored_pair pair; pb_next(&page->pairs, &pair); count++) {
            state_pair_print(cli, &pair);
            if (!output_is_read(false)) return EXIT_OK;
            request.after = pair.key;
        }

        fflush(stdout);
        if (!output_is_read(false)) return EXIT_OK;
    } while (page->left > 0 && count < limit);

    if (cli->json) return EXIT_OK;
    if (count == 0)
        fprintf(stderr, request.prefix.size > 0 ? "no %s has this prefix\n" : "the state has no %ss\n",
                request.timers ? "timer" : "key");
    if (page->left > 0) fprintf(stderr, "... and %s more\n", show_count(page->left));
    return EXIT_OK;
}

static int state_list_run(struct cli *cli)
{
    struct entity_client entities;
    char prefix[LOCKSTEP_STATE_KEY_BYTES_MAX];
    struct pb_list_keys_request request = {.timers = cli->values[TIMERS] != NULL};
    uint64_t limit = INT64_MAX;
    int rc = cli_number(cli, LIMIT, 1, INT64_MAX, &limit);
    if (rc != EXIT_OK) return rc;
    if (!shown_word_read(cli->word_count > 0 ? cli->words[0] : "", prefix, sizeof prefix, &request.prefix))
        return cli_fail(cli, EXIT_USAGE, "state list", KEY_ADVICE, "'%.60s' is not a valid key prefix", cli->words[0]);

    rc = state_open(cli, cli->values[LOCAL] != NULL, &entities);
    if (rc == EXIT_OK && !entities.response.usage.managed)
        rc = cli_fail(cli, EXIT_REFUSED, "state list", "use 'lockstep list'",
                      "the machine of this cluster has entities, and no keys");
    if (rc == EXIT_OK) rc = state_list_pages(&entities, request, limit);
    lockstep_client_close(entities.client);
    return rc;
}

/* --- the commands --- */

const struct command command_state_list = {
    .name = "state list",
    .group = HELP_GROUP_DATA,
    .words = "[PREFIX]",
    .text = "list the keys and values of a managed state machine",
    .details = "Prints each key that starts with PREFIX, in key order, with the first 256 bytes of its value.\n"
               "  lockstep state list account/ --limit 20\n"
               "  lockstep state list 'bid/\\x00\\x2a' -o json\n"
               "Keys and values that contain spaces or unprintable bytes are quoted, with the escapes \\xHH, \\n, "
               "\\t, \\\" and \\\\. PREFIX accepts the same escapes. In JSON, data that is not UTF-8 appears in "
               "key_base64 or value_base64, and value_bytes is the full size of the value.\n"
               "The list is not a snapshot, but a key that exists for the whole listing appears exactly once.\n"
               "Exit status: 5 if the state machine is not a managed one, or you lack the \"operate\" permission.\n",
    .talks = true,
    .flags = list_flags,
    .run = state_list_run,
};

const struct command command_state_quota = {
    .name = "state quota",
    .group = HELP_GROUP_DATA,
    .words = "[SIZE]",
    .text = "show the size of the state, or set its quota",
    .details = "Shows the current usage, or sets the quota to SIZE. With shards, SIZE applies to each shard, and "
               "the figures shown are totals.\n"
               "  lockstep state quota 8GiB\n"
               "The quota covers keys and values (plus 64 bytes per key), entities, timers, jobs, dead letters and "
               "waiting messages. Once it is reached, commands that grow the state are rejected. Reads and "
               "deletions always work, and lockstep never evicts data.\n"
               "A managed state machine, such as kv, rejects any command that would exceed the quota. Timers and "
               "job results can still add data, up to twice the quota.\n"
               "Entities reject commands once the state exceeds the quota, but still accept job results. Above "
               "twice the quota, timers and waiting messages are paused.\n"
               "A large state moves to disk. On each member, provide disk space for five times the quota.\n"
               "Exit status: 5 if the cluster runs a plain state machine, or you lack the \"operate\" permission.\n",
    .talks = true,
    .takes_shard = true,
    .run = state_quota_run,
};

const struct command command_state_limits = {
    .name = "state limits",
    .group = HELP_GROUP_ENTITY_CLIENT,
    .text = "set how much work a command may cause among entities",
    .details = "Limits the messages that entities send each other as a result of one command. Messages beyond "
               "--turns are stored and handled by later ticks. Messages beyond --messages become dead letters, "
               "which breaks infinite message loops.\n"
               "  lockstep state limits --messages 5000000\n"
               "Exit status: 5 if the state machine has no entities, or you lack the \"operate\" permission.\n",
    .talks = true,
    .takes_shard = true,
    .flags = limits_flags,
    .run = state_limits_run,
};
