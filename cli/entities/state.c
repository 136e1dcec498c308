/* SPDX-License-Identifier: Apache-2.0 */
/* state.c - `lockstep state list`, `quota` and `limits`: the machine's state, its size, and its limits.
 * These commands talk to the operator's entity. Any machine that answers `.usage` with bytes and a quota can serve them.
 * If that answer also counts keys, the machine is a managed machine. */
#include <inttypes.h>

#include "base/text.h"
#include "cli/entities/entity_client.h"

/* A snapshot may double the memory of a state. Entities may also reach twice their quota. */
enum { MANAGED_MEMORY_PER_QUOTA = 2, ENTITIES_MEMORY_PER_QUOTA = 4 };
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
    {"keys", "keys"},
    {"entities", "entities"},
    {"jobs", "open jobs"},
    {"failed_jobs", "failed jobs"},
    {"dead_letters", "dead letters"},
    {"waiting_messages", "waiting messages"},
    {"pending_replies", "pending replies"},
    {"kept_replies", "kept replies"},
    {"turns", "limit of turns"},
    {"messages", "limit of messages"},
};

struct state_usage {
    uint64_t bytes, quota_bytes;
    bool is_managed;
};

static bool state_usage_read(struct word reply, struct state_usage *ret)
{
    uint64_t keys;
    ret->is_managed = entity_text_read_number(reply, "keys", &keys);
    return entity_text_read_number(reply, "bytes", &ret->bytes) &&
           entity_text_read_number(reply, "quota", &ret->quota_bytes) && ret->quota_bytes > 0;
}

static void state_usage_print(struct word reply, const struct state_usage *usage)
{
    printf("%-18s %s of %s (%.0f %%)\n", "state", show_bytes(usage->bytes), show_bytes(usage->quota_bytes),
           100.0 * (double)usage->bytes / (double)usage->quota_bytes);
    uint64_t index_bytes;
    if (entity_text_read_number(reply, "index_bytes", &index_bytes) && index_bytes > 0)
        printf("%-18s %s\n", "of that, indexes", show_bytes(index_bytes));
    for (size_t i = 0; i < sizeof state_counts / sizeof *state_counts; i++) {
        uint64_t count;
        if (entity_text_read_number(reply, state_counts[i].field, &count))
            printf("%-18s %s\n", state_counts[i].label, show_count(count));
    }
    if (usage->bytes > usage->quota_bytes)
        puts("The state is above its quota: commands that make it grow are refused.");
}

/* Connect, and read the usage. This query comes first, so that a machine of the wrong kind never gets a command. */
static int state_open(const struct cli *cli, struct entity_client *ret, struct state_usage *ret_usage)
{
    *ret = (struct entity_client){.cli = cli, .entity = LOCKSTEP_ENTITY_OPERATOR};
    int rc = cli_connect(cli, &ret->client);
    if (rc != EXIT_OK) return rc;
    rc = entity_call(ret, ENTITY_QUERY, NULL, ".usage");
    if (ret->result.error != 0 && ret->result.error != LOCKSTEP_EINVAL)
        return cli_fail_result(cli, cli->command->name, &ret->result);
    if (rc == EXIT_OK && state_usage_read(ret->reply, ret_usage)) return EXIT_OK;
    return cli_fail(cli, EXIT_REFUSED, cli->command->name,
                    "read its state with 'lockstep query', and limit its memory with runner.memory",
                    "this cluster has a plain machine, which keeps its own state and has no quota");
}

/* change  the fields of `.limits`; NULL = only show the usage */
static int state_call(struct entity_client *entities, const struct state_usage *before, const char *change)
{
    const struct cli *cli = entities->cli;
    struct state_usage usage;
    if (before->is_managed && cli->command == &command_state_limits)
        return cli_fail(cli, EXIT_REFUSED, cli->command->name,
                        "'lockstep state quota SIZE' sets the only limit of a managed machine",
                        "the machine of this cluster has no entities");
    int rc =
        change != NULL ? entity_call(entities, ENTITY_COMMAND, cli->command->name, ".limits {%s}", change) : EXIT_OK;
    if (rc != EXIT_OK) return rc;
    if (!state_usage_read(entities->reply, &usage)) return entity_fail_reply(entities);
    if (cli->json) {
        printf("%.*s\n", WORD_WHOLE(entities->reply)); /* the machine's own JSON */
        return EXIT_OK;
    }
    state_usage_print(entities->reply, &usage);
    uint64_t factor = usage.is_managed ? MANAGED_MEMORY_PER_QUOTA : ENTITIES_MEMORY_PER_QUOTA;
    if (usage.quota_bytes > before->quota_bytes)
        printf("Each member's machine may now need %s: check the hosts and runner.memory.\n",
               show_bytes(factor * usage.quota_bytes));
    return EXIT_OK;
}

static int state_connect_and_call(const struct cli *cli, const char *change)
{
    struct entity_client entities;
    struct state_usage before = {0};
    int rc = state_open(cli, &entities, &before);
    if (rc == EXIT_OK) rc = state_call(&entities, &before, change);
    lockstep_client_close(entities.client);
    return rc;
}

static int state_quota_run(struct cli *cli)
{
    char change[64];
    uint64_t bytes;
    if (cli->word_count == 0) return state_connect_and_call(cli, NULL);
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

/* --- state list --- */

enum { LIMIT };
static const struct cli_flag list_flags[] = {
    [LIMIT] = {"limit", "N", "list at most N keys"},
    {NULL, NULL, NULL},
};

/* Undo the escapes of show_word(), and write the bytes in hex. false = an escape is wrong, or the prefix is too long. */
static bool state_prefix_read(const char *text, char ret_hex[2 * LOCKSTEP_STATE_KEY_BYTES_MAX + 1])
{
    for (size_t count = 0; *text != 0; count++) {
        uint8_t byte = (uint8_t)*text++;
        if (count == LOCKSTEP_STATE_KEY_BYTES_MAX) return false;
        if (byte == '\\' && *text == 'x') {
            if (!text_parse_hex(text + 1, 2, &byte)) return false;
            text += 3;
        } else if (byte == '\\') {
            if (*text == 0 || strchr("\"\\nt", *text) == NULL) return false;
            byte = (uint8_t)(*text == 'n' ? '\n' : *text == 't' ? '\t' : *text);
            text++;
        }
        ret_hex = text_write_hex(ret_hex, &byte, 1);
    }
    *ret_hex = 0;
    return true;
}

static void state_pair_print(const struct cli *cli, const struct pair_line *pair)
{
    if (cli->json) {
        output_print(OUTPUT(Pair, .key = output_bytes(pair->key, pair->key_bytes),
                            .value = output_bytes(pair->value, pair->listed_bytes), .value_bytes = pair->value_bytes));
        return;
    }
    pair_line_print(stdout, pair);
    putchar('\n');
}

static int state_list_pages(struct entity_client *entities, const char *prefix_hex, uint64_t limit)
{
    const struct cli *cli = entities->cli;
    struct pair_line pair = {0};
    char after_hex[2 * LOCKSTEP_STATE_KEY_BYTES_MAX + 1];
    uint64_t count = 0, left;
    do {
        struct word line = word_of("");
        *text_write_hex(after_hex, pair.key, pair.key_bytes) = 0;
        int rc = entity_call(entities, ENTITY_QUERY, cli->command->name, ".pairs prefix=%s after=%s limit=%" PRIu64,
                             prefix_hex, after_hex, limit - count);
        if (rc != EXIT_OK) return rc;
        for (; entity_text_next_line(&entities->reply, &line) && entities->reply.bytes > 0; count++) {
            if (!pair_line_read(line, &pair)) return entity_fail_reply(entities);
            state_pair_print(cli, &pair);
            if (!output_is_read(false)) return EXIT_OK;
        }
        if (!entity_text_read_number(line, "left", &left)) return entity_fail_reply(entities);
    } while (left > 0 && count < limit);
    fflush(stdout);
    if (!output_is_read(false) || cli->json) return EXIT_OK;
    if (count == 0) fputs(prefix_hex[0] != 0 ? "no key has this prefix\n" : "the state has no keys\n", stderr);
    if (left > 0) fprintf(stderr, "... and %s more\n", show_count(left));
    return EXIT_OK;
}

static int state_list_run(struct cli *cli)
{
    struct entity_client entities;
    struct state_usage usage = {0};
    char prefix_hex[2 * LOCKSTEP_STATE_KEY_BYTES_MAX + 1];
    uint64_t limit = INT64_MAX;
    int rc = cli_number(cli, LIMIT, 1, INT64_MAX, &limit);
    if (rc != EXIT_OK) return rc;
    if (!state_prefix_read(cli->word_count > 0 ? cli->words[0] : "", prefix_hex))
        return cli_fail(cli, EXIT_USAGE, "state list",
                        "give up to 4096 bytes; the escapes are \\xHH, \\n, \\t, \\\" and \\\\",
                        "'%.60s' is not the beginning of a key", cli->words[0]);
    rc = state_open(cli, &entities, &usage);
    if (rc == EXIT_OK && !usage.is_managed)
        rc = cli_fail(cli, EXIT_REFUSED, "state list", "use 'lockstep list'",
                      "the machine of this cluster has entities, and no keys");
    if (rc == EXIT_OK) rc = state_list_pages(&entities, prefix_hex, limit);
    lockstep_client_close(entities.client);
    return rc;
}

/* --- the commands --- */

#define STATE_EXIT(machine) "Exit: 5 for " machine ", or if the client lacks the permission `operate`.\n"

const struct command command_state_list = {
    .name = "state list",
    .words = "[PREFIX]",
    .text = "list the keys and values of a managed machine",
    .details =
        "  lockstep state list account/ --limit 20\n"
        "  lockstep state list 'bid/\\x00\\x2a' -o json\n"
        "Prints a line for each key that begins with PREFIX, in the order of the keys, with the first 256 bytes of its "
        "value. "
        "A key or a value with spaces or unprintable bytes is quoted, with the escapes \\xHH, \\n, \\t, \\\" and \\\\. "
        "PREFIX takes the same escapes. In JSON, bytes that are not UTF-8 are in key_base64 or value_base64, and "
        "value_bytes is the size of the whole value.\n"
        "The list is not a snapshot, but a key that exists throughout is listed exactly once.\n" STATE_EXIT(
            "entities or a plain machine"),
    .talks = true,
    .flags = list_flags,
    .run = state_list_run,
};

const struct command command_state_quota = {
    .name = "state quota",
    .words = "[SIZE]",
    .text = "show the size of the state, or set how large it may grow",
    .details = "  lockstep state quota 8GiB\n"
               "Keys and values count towards the quota, with 64 bytes more for each key. So do entities, jobs, dead "
               "letters and waiting messages.\n"
               "When the quota is reached, commands that make the state grow are refused. Reads and deletions are "
               "always accepted, and lockstep deletes nothing.\n"
               "A managed machine, such as kv, refuses each command that would take the state above the quota. Its "
               "timer may add data up to twice the quota. Allow each member's machine twice its state in memory.\n"
               "Entities refuse commands once the state is above the quota, but accept the answers of workers. Above "
               "twice the quota, timers and waiting messages are paused. Allow each member's machine four times the "
               "quota in memory.\n" STATE_EXIT("a plain machine"),
    .talks = true,
    .run = state_quota_run,
};

const struct command command_state_limits = {
    .name = "state limits",
    .text = "set how much work a command may cause among entities",
    .details = "  lockstep state limits --messages 5000000\n"
               "Messages beyond --turns wait in the state, and the next ticks handle them. Messages beyond --messages\n"
               "become dead letters, which ends a cycle of messages.\n" STATE_EXIT("a machine without entities"),
    .talks = true,
    .flags = limits_flags,
    .run = state_limits_run,
};
