/* SPDX-License-Identifier: Apache-2.0 */
/* list.c - `lockstep show` and `lockstep list`: print entities, a line each. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "cli/entities/entity_client.h"
#include "cli/common/prose.h"

enum { PHASE, STOPPED, COUNT, TYPES };
static const struct cli_flag flags[] = {
    [PHASE] = {"phase", "NAME", "only entities in this phase"},
    [STOPPED] = {"stopped", NULL, "only entities that were stopped after a fault"},
    [COUNT] = {"count", "N", "list at most N entities"},
    [TYPES] = {"types", NULL, "list the types instead, with their phases and numbers of entities"},
    {NULL, NULL, NULL},
};

/* Returns false if the line is not that of an entity. */
static bool list_print_entity(const struct cli *cli, struct word line)
{
    struct entity_line entity;
    if (!entity_line_read(line, &entity)) return false;
    if (cli->json) {
        struct json json = json_to(stdout);
        json_object(&json, NULL);
        entity_line_json(&json, &entity);
        json_end(&json);
    } else {
        entity_line_print(stdout, &entity, cli_wall_ns());
        putchar('\n');
    }
    return true;
}

/* --- show --- */

static int show_entity(struct entity_client *entities, void *context)
{
    (void)context;
    int rc = entity_call(entities, ENTITY_QUERY, "show", "%s", entity_text_address(entities->cli->words[0]).text);
    if (rc != EXIT_OK) return rc;
    return list_print_entity(entities->cli, entities->reply) ? EXIT_OK : entity_fail_reply(entities);
}

static int show_run(struct cli *cli)
{
    if (strchr(cli->words[0], '/') == NULL || cli->words[0][0] == '.')
        return cli_fail(cli, EXIT_USAGE, "show", "'lockstep list' prints many entities", "'%.60s' is not TYPE/KEY",
                        cli->words[0]);
    return entity_client_run(cli, show_entity, NULL);
}

const struct command command_show = {
    .name = "show",
    .words = "ADDRESS",
    .words_min = 1,
    .words_max = 1,
    .text = "show an entity's phase, record and timer",
    .details = "The read is linearizable: it shows every message that was answered before.\n"
               "  lockstep show order/42\n"
               "Exit: 5 if the entity does not exist.\n",
    .talks = true,
    .run = show_run,
};

/* --- list --- */

/* The line is: TYPE COUNT PHASE... */
static void list_print_type(const struct cli *cli, struct word line)
{
    struct scan scan = scan_of(line.text, line.bytes, NULL);
    struct word type = scan_word(&scan), count = scan_word(&scan);
    if (!cli->json) {
        char left[128], *phases = strndup(scan.at, (size_t)(scan.end - scan.at));
        int bytes = snprintf(left, sizeof left, "%-16.*s %9.*s", WORD_WHOLE(type), WORD_WHOLE(count));
        prose_print_beside(left, bytes + 2, phases != NULL ? phases : "?");
        free(phases);
        return;
    }
    struct json json = json_to(stdout);
    json_object(&json, NULL);
    json_word(&json, "type", type);
    json_verbatim(&json, "entities", count.text, count.bytes);
    json_array(&json, "phases");
    for (struct word phase; (phase = scan_word(&scan)).bytes > 0;) json_word(&json, NULL, phase);
    json_end(&json);
    json_end(&json);
}

static int list_types(struct entity_client *entities, void *context)
{
    (void)context;
    int rc = entity_call(entities, ENTITY_QUERY, "list", ".types");
    if (rc != EXIT_OK) return rc;
    if (!entities->cli->json) printf("%-16s %9s  %s\n", "TYPE", "ENTITIES", "PHASES");
    for (struct word line; entity_text_next_line(&entities->reply, &line);) list_print_type(entities->cli, line);
    return EXIT_OK;
}

/* Y18: each page ends with the place where the next page begins. */
static int list_entities(struct entity_client *entities, void *count_max)
{
    const struct cli *cli = entities->cli;
    uint64_t from = 0, count = 0;
    do {
        int rc = entity_call(entities, ENTITY_QUERY, "list",
                             ".list %s {\"from\":%" PRIu64 ",\"stopped\":%d,\"phase\":\"%s\"}",
                             entity_text_address(cli->word_count > 0 ? cli->words[0] : "").text, from,
                             cli->values[STOPPED] != NULL, cli->values[PHASE] != NULL ? cli->values[PHASE] : "");
        if (rc != EXIT_OK) return rc;
        struct word line = word_of("");
        while (entity_text_next_line(&entities->reply, &line) && list_print_entity(cli, line))
            if (++count == *(const uint64_t *)count_max) return EXIT_OK;
        if (!entity_text_read_number(line, "next", &from)) return entity_fail_reply(entities);
    } while (from != 0 && !ferror(stdout));
    if (count == 0 && !cli->json) fputs("no such entities\n", stderr);
    return EXIT_OK;
}

static int list_command_run(struct cli *cli)
{
    const char *const *values = cli->values;
    uint64_t count_max = UINT64_MAX;
    int rc = cli_number(cli, COUNT, 1, UINT64_MAX, &count_max);
    if (rc != EXIT_OK) return rc;
    if (values[PHASE] != NULL && !name_is_valid(values[PHASE]))
        return cli_fail(cli, EXIT_USAGE, "--phase", "'lockstep list --types' names the phases",
                        "'%.60s' is not a valid name", values[PHASE]);
    if (values[TYPES] == NULL) return entity_client_run(cli, list_entities, &count_max);
    if (cli->word_count > 0 || values[PHASE] != NULL || values[STOPPED] != NULL || values[COUNT] != NULL)
        return cli_fail(cli, EXIT_USAGE, "--types", "omit the other arguments", "it always counts all entities");
    return entity_client_run(cli, list_types, NULL);
}

const struct command command_list = {
    .name = "list",
    .words = "[TYPE[/PREFIX]]",
    .words_max = 1,
    .text = "list all entities, or those of a type or a phase",
    .details = "  lockstep list order --phase paid\n"
               "  lockstep list line/42/\n"
               "The entities are listed in no particular order. The list is not a snapshot, but an entity that "
               "exists throughout is listed exactly once. Listing scans all entities, even if few match.\n",
    .talks = true,
    .flags = flags,
    .run = list_command_run,
};
