/* SPDX-License-Identifier: Apache-2.0 */
/* state.c - `lockstep state usage`, `state quota` and `state limits`: the size of the machine's state, and its limits.
 * These commands talk to the operator's entity. Any machine that answers `.usage` with bytes and a quota can serve them. */
#include <inttypes.h>

#include "base/text.h"
#include "cli/entities/entity_client.h"
#include "lockstep/machine.h"

/* A state may reach twice its quota, and a snapshot may double its memory. */
enum { STATE_MEMORY_PER_QUOTA = 4 };
#define STATE_QUOTA_BYTES_MAX (UINT64_C(64) << 40)

enum { MESSAGES, TURNS };
static const struct cli_flag limits_flags[] = {
    [MESSAGES] = {"messages", "N", "how many messages one command may cause in all; initially 1000000"},
    [TURNS] = {"turns", "N",
               "how many messages a command or a timer tick handles before the rest wait; initially 10000"},
    {NULL, NULL, NULL},
};

/* The counts that are printed, if the machine has them. */
static const struct {
    const char *field, *label;
} state_counts[] = {
    {"entities", "entities"},
    {"jobs", "open jobs"},
    {"failed_jobs", "failed jobs"},
    {"dead_letters", "dead letters"},
    {"waiting_messages", "waiting messages"},
    {"turns", "limit of turns"},
    {"messages", "limit of messages"},
};

struct state_usage {
    uint64_t bytes, quota_bytes;
};

static bool state_usage_read(struct word reply, struct state_usage *ret)
{
    return entity_text_read_number(reply, "bytes", &ret->bytes) &&
           entity_text_read_number(reply, "quota", &ret->quota_bytes) && ret->quota_bytes > 0;
}

static void state_usage_json(struct word reply)
{
    char why[WHY_BYTES], key[LOCKSTEP_WORD_BYTES];
    struct scan scan = scan_of(reply.text, reply.bytes, why);
    struct json json = json_to(stdout);
    json_object(&json, NULL);
    for (struct word name, value; scan_any_field(&scan, &name, &value);) {
        snprintf(key, sizeof key, "%.*s", WORD_WHOLE(name));
        json_verbatim(&json, key, value.text, value.bytes);
    }
    json_end(&json);
}

static void state_usage_print(struct word reply, const struct state_usage *usage)
{
    printf("%-18s %s of %s (%.0f %%)\n", "state", show_bytes(usage->bytes), show_bytes(usage->quota_bytes),
           100.0 * (double)usage->bytes / (double)usage->quota_bytes);
    for (size_t i = 0; i < sizeof state_counts / sizeof *state_counts; i++) {
        uint64_t count;
        if (entity_text_read_number(reply, state_counts[i].field, &count))
            printf("%-18s %s\n", state_counts[i].label, show_count(count));
    }
    if (usage->bytes > usage->quota_bytes)
        puts("The state is above its quota: commands that make it grow are refused.");
}

/* change  the fields of `.limits`; NULL = only show the usage */
static int state_call(struct entity_client *entities, const char *change)
{
    const struct cli *cli = entities->cli;
    const char *what = cli->command->name;
    struct state_usage before, usage;
    /* The query comes first, so that a machine without a quota never gets the command. */
    int rc = entity_call(entities, ENTITY_QUERY, NULL, ".usage");
    if (entities->result.error != 0 && entities->result.error != LOCKSTEP_EINVAL)
        return cli_fail_result(cli, what, &entities->result);
    if (rc != EXIT_OK || !state_usage_read(entities->reply, &before))
        return cli_fail(cli, EXIT_REFUSED, what, "a plain machine limits its own state; see also runner.memory",
                        "the machine of this cluster has no quota");
    if (change != NULL) rc = entity_call(entities, ENTITY_COMMAND, what, ".limits {%s}", change);
    if (rc != EXIT_OK) return rc;
    if (!state_usage_read(entities->reply, &usage)) return entity_fail_reply(entities);
    if (cli->json) {
        state_usage_json(entities->reply);
        return EXIT_OK;
    }
    state_usage_print(entities->reply, &usage);
    if (usage.quota_bytes > before.quota_bytes)
        printf("Each member's machine may now need %s: check the hosts and runner.memory.\n",
               show_bytes(STATE_MEMORY_PER_QUOTA * usage.quota_bytes));
    return EXIT_OK;
}

static int state_connect_and_call(const struct cli *cli, const char *change)
{
    struct entity_client entities = {.cli = cli, .entity = LOCKSTEP_ENTITY_OPERATOR};
    int rc = cli_connect(cli, &entities.client);
    if (rc == EXIT_OK) rc = state_call(&entities, change);
    lockstep_client_close(entities.client);
    return rc;
}

static int state_usage_run(struct cli *cli)
{
    return state_connect_and_call(cli, NULL);
}

static int state_quota_run(struct cli *cli)
{
    char change[64];
    uint64_t bytes;
    if (!text_parse_bytes(cli->words[0], &bytes) || bytes == 0 || bytes > STATE_QUOTA_BYTES_MAX)
        return cli_fail(cli, EXIT_USAGE, "state quota", "give " TEXT_BYTES_FORM,
                        "'%.60s' is not a size from 1B to 64TiB", cli->words[0]);
    snprintf(change, sizeof change, "\"quota\":%" PRIu64, bytes);
    return state_connect_and_call(cli, change);
}

static int state_limits_run(struct cli *cli)
{
    char change[96];
    uint64_t messages = 0, turns = 0; /* 0 = unchanged */
    int rc = cli_number(cli, MESSAGES, 1, UINT32_MAX, &messages);
    if (rc == EXIT_OK) rc = cli_number(cli, TURNS, 1, UINT32_MAX, &turns);
    if (rc != EXIT_OK) return rc;
    snprintf(change, sizeof change, "\"messages\":%" PRIu64 ",\"turns\":%" PRIu64, messages, turns);
    return state_connect_and_call(cli, messages != 0 || turns != 0 ? change : NULL);
}

#define STATE_EXIT "Exit: 5 if the machine has no quota, or the client lacks the permission `operate`.\n"

const struct command command_state_usage = {
    .name = "state usage",
    .words = "",
    .text = "show the size of the state, and its quota",
    .details = "Entities, jobs, dead letters and waiting messages all count towards the quota.\n" STATE_EXIT,
    .talks = true,
    .run = state_usage_run,
};

const struct command command_state_quota = {
    .name = "state quota",
    .words = "SIZE",
    .words_min = 1,
    .words_max = 1,
    .text = "set how large the state may grow",
    .details = "  lockstep state quota 8GiB\n"
               "Above the quota, commands that make the state grow are refused. Reads, deletions and the answers of "
               "workers are always accepted. Above twice the quota, timers and waiting messages are paused. Nothing "
               "is ever deleted.\n"
               "Allow each member's machine four times the quota in memory.\n" STATE_EXIT,
    .talks = true,
    .run = state_quota_run,
};

const struct command command_state_limits = {
    .name = "state limits",
    .words = "",
    .text = "set how much work one command may cause",
    .details = "  lockstep state limits --messages 5000000\n"
               "Messages beyond --turns wait in the state, and the next ticks handle them. Messages beyond --messages\n"
               "become dead letters, which ends a cycle of messages.\n" STATE_EXIT,
    .talks = true,
    .flags = limits_flags,
    .run = state_limits_run,
};
