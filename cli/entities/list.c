/* SPDX-License-Identifier: Apache-2.0 */
/* list.c - `lockstep show` and `lockstep list`: print entities, a line each. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "cli/entities/entity_client.h"
#include "cli/common/prose.h"

enum { VALUE_BYTES_MAX = 1000 }; /* of a flag; more than an indexed text can have */
enum { PHASE, STOPPED, BY, EQUAL, FROM, BELOW, REVERSE, COUNT, TYPES };
static const struct cli_flag flags[] = {
    [PHASE] = {"phase", "NAME", "only entities in this phase"},
    [STOPPED] = {"stopped", NULL, "only entities that were stopped after a fault"},
    [BY] = {"by", "FIELD", "list in the order of this field, or of the key; needs an index"},
    [EQUAL] = {"equal", "VALUE", "only entities with this value of --by"},
    [FROM] = {"from", "VALUE", "only entities with this value, or a higher value"},
    [BELOW] = {"below", "VALUE", "only entities with a lower value"},
    [REVERSE] = {"reverse", NULL, "begin with the highest value"},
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
        output_print(output_entity(&entity));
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
    if (cli->word_count > 1) return entity_ask(cli, ENTITY_QUERY, NULL);
    if (strchr(cli->words[0], '/') == NULL || cli->words[0][0] == '.')
        return cli_fail(cli, EXIT_USAGE, "show", "'lockstep list' prints many entities", "'%.60s' is not TYPE/KEY",
                        cli->words[0]);
    return entity_client_run(cli, show_entity, NULL);
}

const struct command command_show = {
    .name = "show",
    .words = "ADDRESS [QUERY...]",
    .text = "show an entity's phase, record and timer",
    .details = "The read is linearizable: it shows every message that was answered before.\n"
               "  lockstep show order/42\n"
               "With the name of a query rule and its fields, prints the phase and that rule's answer instead.\n"
               "  lockstep show cart/ada total currency=eur\n"
               "Exit: 5 if the entity does not exist, or refuses the query.\n",
    .talks = true,
    .run = show_run,
};

/* --- list --- */

/* The line is: TYPE COUNT PHASE... */
static void list_print_type(const struct cli *cli, struct word line, uint64_t entities)
{
    char digits[20];
    struct scan scan = scan_of(line.text, line.bytes, NULL);
    struct word type = scan_word(&scan), count = word_between(digits, format_number(digits, entities));
    (void)scan_word(&scan);
    if (!cli->json) {
        char left[128], *phases = strndup(scan.at, (size_t)(scan.end - scan.at));
        int bytes = snprintf(left, sizeof left, "%-16.*s %9.*s", WORD_WHOLE(type), WORD_WHOLE(count));
        prose_print_beside(left, bytes + 2, phases != NULL ? phases : "?");
        free(phases);
        return;
    }
    Output__EntityType *output = OUTPUT(EntityType, .type = output_word(type), .entities = entities);
    for (struct word phase; (phase = scan_word(&scan)).bytes > 0;) OUTPUT_ADD(output, phases, output_word(phase));
    output_print(output);
}

/* The types are those of the last shard. */
static int list_types(struct entity_client *entities, void *context)
{
    struct type_count {
        char name[LOCKSTEP_WORD_BYTES];
        uint64_t entities;
    } counts[2 * LOCKSTEP_TYPES_MAX] = {0}, *const end = counts + 2 * LOCKSTEP_TYPES_MAX - 1;
    (void)context;
    for (uint32_t nth = 0; entity_client_visit(entities, nth); nth++) {
        const bool is_last = lockstep_client_shard(entities->client, nth + 1, NULL) == NULL;
        int rc = entity_call(entities, ENTITY_QUERY, "list", ".types");
        if (rc != EXIT_OK) return rc;
        if (is_last && !entities->cli->json) printf("%-16s %9s  %s\n", "TYPE", "ENTITIES", "PHASES");
        for (struct word line; entity_text_next_line(&entities->reply, &line);) {
            struct word rest = line, name = word_split(&rest, ' ');
            struct type_count *count = counts;
            while (count < end && count->name[0] != 0 && !word_is(name, count->name)) count++;
            snprintf(count->name, sizeof count->name, "%.*s", WORD_SHOWN(name));
            count->entities += word_to_number(word_before(rest, ' '));
            if (is_last) list_print_type(entities->cli, line, count->entities);
        }
    }
    return EXIT_OK;
}

/* Write the flags as JSON members, each with a comma after it. The machine takes a value of any kind as a string. */
static void list_format_arguments(const struct cli *cli, char *to)
{
    for (int flag = PHASE; flag <= REVERSE; flag++) {
        if (cli->values[flag] == NULL) continue;
        to += sprintf(to, "\"%s\":", flag == BELOW ? "to" : flags[flag].name);
        to = format_word(format_string(to, flags[flag].value != NULL ? cli->values[flag] : "true"), ",");
    }
    *to = 0;
}

/* Y18: each page ends with the place where the next page begins. */
static int list_entities(struct entity_client *entities, void *context)
{
    const struct cli *cli = entities->cli;
    char arguments[COUNT * (6 * VALUE_BYTES_MAX + 32)], next[NEXT_PAGE_BYTES] = "";
    uint64_t count = 0, count_max = *(const uint64_t *)context;
    list_format_arguments(cli, arguments);
    do {
        int rc = entity_call(entities, ENTITY_QUERY, "list", ".list %s {%s\"count\":%" PRIu64 "%s%s}",
                             entity_text_address(cli->word_count > 0 ? cli->words[0] : "").text, arguments,
                             count_max - count, next[0] != 0 ? "," : "", next);
        if (rc != EXIT_OK) return rc;
        struct word line = word_of("");
        while (entity_text_next_line(&entities->reply, &line) && list_print_entity(cli, line))
            if (++count == count_max) return EXIT_OK;
        if (!entity_text_read_next(line, next)) return entity_fail_reply(entities);
    } while (next[0] != 0 && !ferror(stdout));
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
    bool selects = cli->word_count > 0;
    for (int flag = PHASE; flag < TYPES; flag++) {
        selects |= values[flag] != NULL;
        if (values[flag] != NULL && strlen(values[flag]) > VALUE_BYTES_MAX)
            return cli_fail(cli, EXIT_USAGE, "list", "no index holds so long a value", "--%s has more than %d bytes",
                            flags[flag].name, VALUE_BYTES_MAX);
    }
    if (values[TYPES] == NULL) return entity_client_run(cli, list_entities, &count_max);
    if (selects)
        return cli_fail(cli, EXIT_USAGE, "--types", "omit the other arguments", "it always counts all entities");
    return entity_client_run(cli, list_types, NULL);
}

const struct command command_list = {
    .name = "list",
    .words = "[TYPE[/PREFIX]]",
    .text = "list entities by type, phase, key or the value of a field",
    .details = "  lockstep list order --phase paid\n"
               "  lockstep list line/42/\n"
               "  lockstep list order --by customer --equal 7\n"
               "  lockstep list order --by cents --from 1000 --below 5000 --reverse --count 10\n"
               "An order or a range needs an index, which the type's behaviour declares in .indexes. Without a fitting "
               "index, listing scans all entities, and their order is arbitrary. The list is not a snapshot, but an "
               "entity that matches throughout and keeps its value of --by is listed exactly once.\n",
    .talks = true,
    .flags = flags,
    .run = list_command_run,
};
