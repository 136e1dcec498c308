/* SPDX-License-Identifier: Apache-2.0 */
/* list.c - `lockstep show` and `lockstep list`: print entities, a line each. If the state machine has no entities,
 * tables.c prints rows instead. */
#include <inttypes.h>
#include <string.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/state/entity_client.h"
#include "cli/state/export_directory.h"
#include "cli/state/tables.h"
#include "cli/common/prose.h"
#include "statemachine/records/key_text.h"

enum { BY, EQUAL, FROM, BELOW, REVERSE, COUNT, EXPORT, OUT, PHASE, STOPPED, TYPES };
static const struct cli_flag flags[] = {
    [BY] = {"by", "FIELD", "sort by this index of a table, or by an entity's indexed field or key"},
    [EQUAL] = {"equal", "VALUE", "only where the --by key or field equals VALUE"},
    [FROM] = {"from", "VALUE", "only where the --by key or field is at least VALUE"},
    [BELOW] = {"below", "VALUE", "only where the --by key or field is less than VALUE"},
    [REVERSE] = {"reverse", NULL, "sort in descending order"},
    [COUNT] = {"count", "N", "list at most N rows or entities"},
    [EXPORT] = {"export", NULL, "print a table as it is at one log position, as JSON Lines"},
    [OUT] = {"out", "DIR", "export all tables to this new directory, as flat files for SQL engines"},
    [PHASE] = {"phase", "NAME", "only entities in this phase"},
    [STOPPED] = {"stopped", NULL, "only entities that were stopped after a fault"},
    [TYPES] = {"types", NULL, "list the entity types instead, with their phases and counts"},
    {NULL, NULL, NULL},
};

static void list_print_entity(const struct cli *cli, const struct pb_entity *entity)
{
    if (cli->json) {
        output_print_item(output_entity(entity));
    } else {
        entity_print(stdout, entity, cli_wall_ns());
        putchar('\n');
    }
}

/* --- show --- */

static int show_entity_or_row(struct entity_client *entities, const char *address)
{
    char bytes[ADDRESS_BYTES];
    const struct pb_show_request request = {.address = shown_address_read(address, bytes, sizeof bytes)};

    const int rc = ENTITY_CALL(entities, KIND_SHOW, NULL, &request);
    if (entities->result.code == LOCKSTEP_NO_METHOD) return tables_show_row(entities, address);
    if (rc != EXIT_OK) return entity_fail_call(entities, "show");

    list_print_entity(entities->cli, &entities->response.show_response.entity);
    return EXIT_OK;
}

static int show_run(struct cli *cli)
{
    if (strchr(cli->words[0], '/') == NULL || cli->words[0][0] == '.')
        return cli_fail(cli, EXIT_USAGE, "show", "'lockstep list' prints many entities or rows",
                        "'%.60s' is not TYPE/KEY or TABLE/ID", cli->words[0]);
    if (cli->word_count > 1) return entity_ask(cli, NOTATION_QUERY, NULL);

    struct entity_client entities = {.cli = cli};
    int rc = cli_connect(cli, &entities.client);
    if (rc == EXIT_OK) rc = show_entity_or_row(&entities, cli->words[0]);
    lockstep_client_close(entities.client);
    return rc;
}

const struct command command_show = {
    .name = "show",
    .group = HELP_GROUP_DATA,
    .words = "ADDRESS [QUERY...]",
    .text = "show a table's row, or an entity's phase, record and timer",
    .details = "Prints the row TABLE/ID, or the entity TYPE/KEY. The read is linearizable: it reflects every command "
               "that has been acknowledged. A row needs the \"operate\" permission.\n"
               "  lockstep show order/42\n"
               "If 'lockstep list' prints an id or an address in double quotes, copy it with them:\n"
               "  lockstep show 'notes/\"two words\"'\n"
               "An id that is a composite key begins with a backslash:\n"
               "  lockstep show 'line/\\(42,\"lamp\")'\n"
               "To run one of the entity's query rules, add its name and fields. The command then prints the phase "
               "and the reply.\n"
               "  lockstep show cart/ada total currency=eur\n"
               "Exit status: 5 if the row or entity does not exist, or the entity rejects the query.\n",
    .talks = true,
    .run = show_run,
};

/* --- list --- */

static void list_print_type(const struct cli *cli, struct pb_type_summary *type)
{
    char left[128], phases[LOCKSTEP_PHASES_MAX * LOCKSTEP_WORD_BYTES] = "";
    Output__EntityType *output =
        cli->json ? OUTPUT(EntityType, .type = output_slice(type->name), .entities = type->entities) : NULL;
    for (struct slice phase; pb_next_as(NULL, &type->phases, &phase);) {
        text_append(phases, sizeof phases, " %.*s", SLICE_SHOWN(phase));
        if (cli->json) OUTPUT_ADD(output, phases, output_slice(phase));
    }

    if (cli->json) {
        output_print(output);
        return;
    }

    int width = snprintf(left, sizeof left, "%-16.*s %9" PRIu64, SLICE_SHOWN(type->name), type->entities);
    prose_print_beside(left, width + 2, phases);
}

/* Sum the entity counts across shards, and print the totals while visiting the last shard's types. */
static int list_types(struct entity_client *entities)
{
    struct type_count {
        char name[LOCKSTEP_WORD_BYTES];
        uint64_t entities;
    } counts[2 * LOCKSTEP_TYPES_MAX] = {0};
    struct type_count *const end = counts + 2 * LOCKSTEP_TYPES_MAX - 1;

    for (uint32_t nth = 0; entity_client_visit(entities, nth); nth++) {
        const bool is_last = lockstep_client_shard(entities->client, nth + 1, NULL) == NULL;
        int rc = ENTITY_CALL(entities, KIND_LIST_TYPES, "list", &(struct pb_type_request){0});
        if (rc != EXIT_OK) return rc;

        if (is_last && !entities->cli->json) printf("%-16s %9s  %s\n", "TYPE", "ENTITIES", "PHASES");
        for (struct pb_type_summary type; pb_next(&entities->response.list_types_response.types, &type);) {
            const struct slice name = type.name;
            struct type_count *count = counts;
            while (count < end && count->name[0] != 0 && !slice_is(name, count->name)) count++;
            snprintf(count->name, sizeof count->name, "%.*s", SLICE_SHOWN(name));

            count->entities += type.entities;
            type.entities = count->entities;
            if (is_last) list_print_type(entities->cli, &type);
        }
    }
    return EXIT_OK;
}

static struct slice list_flag(const struct cli *cli, int flag)
{
    return cli->values[flag] != NULL ? slice_of(cli->values[flag]) : (struct slice){NULL, 0};
}

/* Print the matching entities. Each page carries the cursor for the next page. */
static int list_entities(struct entity_client *entities)
{
    const struct cli *cli = entities->cli;
    struct pb_list_response *page = &entities->response.list_response;
    struct slice prefix = slice_of(cli->word_count > 0 ? cli->words[0] : "");
    struct slice type = slice_split(&prefix, '/');
    struct pb_list_request request = {.type = type,
                                      .prefix = prefix,
                                      .phase = list_flag(cli, PHASE),
                                      .stopped = cli->values[STOPPED] != NULL,
                                      .by = list_flag(cli, BY),
                                      .equal = list_flag(cli, EQUAL),
                                      .from = list_flag(cli, FROM),
                                      .to = list_flag(cli, BELOW),
                                      .reverse = cli->values[REVERSE] != NULL};

    uint64_t count = 0, count_max = *(const uint64_t *)entities->context;
    do {
        request.count = count_max - count;
        int rc = ENTITY_CALL(entities, KIND_LIST, "list", &request);
        if (rc != EXIT_OK) return rc;

        for (struct pb_entity entity; count < count_max && pb_next(&page->entities, &entity); count++)
            list_print_entity(cli, &entity);
        fflush(stdout);
        request.page = page->next;
    } while (request.page.size > 0 && count < count_max && !ferror(stdout));

    if (count == 0 && !cli->json) fputs("no such entities\n", stderr);
    return EXIT_OK;
}

/* The memory to which a struct row_listing points. */
struct row_selection {
    struct lockstep_key equal, from, below;
    char prefix[LOCKSTEP_STATE_KEY_BYTES_MAX];
};

static int list_read_key(const struct cli *cli, int flag, struct lockstep_key *key, struct slice *ret)
{
    if (cli->values[flag] == NULL) return EXIT_OK;
    if (cli->values[BY] == NULL)
        return cli_fail(cli, EXIT_USAGE, "list", "to select by id, write TABLE/PREFIX", "--%s needs --by INDEX",
                        flags[flag].name);
    if (!key_text_read(slice_of(cli->values[flag]), key))
        return cli_fail(cli, EXIT_USAGE, "list", KEY_TEXT_ADVICE, "--%s: '%.60s' is not a key", flags[flag].name,
                        cli->values[flag]);

    *ret = slice_of_bytes(key->bytes, key->count);
    return EXIT_OK;
}

static int list_read_selection(const struct cli *cli, struct row_selection *selection, struct row_listing *listing)
{
    struct slice prefix = slice_of(cli->words[0]);
    listing->table = slice_split(&prefix, '/');
    listing->index = list_flag(cli, BY);

    if (listing->table.size == 0 ||
        !shown_id_read(prefix.data, selection->prefix, sizeof selection->prefix, &listing->prefix))
        return cli_fail(cli, EXIT_USAGE, "list", "write the start of an id as 'lockstep list TABLE' prints it",
                        "'%.60s' is not TABLE/PREFIX", cli->words[0]);
    if (cli->values[BY] != NULL && (listing->index.size == 0 || listing->prefix.size > 0))
        return cli_fail(cli, EXIT_USAGE, "list", "select with --equal, --from or --below",
                        "--by needs the name of an index, and a table without a prefix");

    int rc = list_read_key(cli, EQUAL, &selection->equal, &listing->prefix);
    if (rc == EXIT_OK) rc = list_read_key(cli, FROM, &selection->from, &listing->from);
    if (rc == EXIT_OK) rc = list_read_key(cli, BELOW, &selection->below, &listing->below);
    return rc;
}

static int list_tables_or_rows(struct entity_client *entities)
{
    const struct cli *cli = entities->cli;
    for (int flag = PHASE; flag <= STOPPED; flag++)
        if (cli->values[flag] != NULL)
            return cli_fail(cli, EXIT_USAGE, "list", "to select rows, use TABLE/PREFIX or --by INDEX",
                            "--%s is only for entities", flags[flag].name);

    for (int flag = BY; flag <= COUNT && cli->word_count == 0; flag++)
        if (cli->values[flag] != NULL)
            return cli_fail(cli, EXIT_USAGE, "list", "'lockstep list' prints the tables", "--%s needs a table",
                            flags[flag].name);

    struct row_selection selection;
    struct row_listing listing = {.count_max = *(const uint64_t *)entities->context,
                                  .reverse = cli->values[REVERSE] != NULL,
                                  .exports = cli->values[EXPORT] != NULL,
                                  .is_flat = cli->values[OUT] != NULL};
    const int rc = cli->word_count > 0 ? list_read_selection(cli, &selection, &listing) : EXIT_OK;
    if (rc != EXIT_OK) return rc;

    if (listing.is_flat) return export_directory_write(entities, &listing, cli->values[OUT]);
    if (cli->word_count > 0) return tables_list_rows(entities, &listing);
    if (!listing.exports) return tables_list(entities);
    return cli_fail(cli, EXIT_USAGE, "list", "to export all tables, add --out DIR", "--export needs a table");
}

static int list_connected(struct entity_client *entities)
{
    const struct cli *cli = entities->cli;

    /* The last call has asked for the shard map, which only entities have. */
    if (entities->result.code == LOCKSTEP_NO_METHOD) return list_tables_or_rows(entities);

    if (cli->values[EXPORT] != NULL)
        return cli_fail(
            cli, EXIT_USAGE, "--export",
            "-o json prints entities as JSON Lines; to get one log position, restore a backup and list them there",
            "this is only for tables");
    return cli->values[TYPES] != NULL ? list_types(entities) : list_entities(entities);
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
    for (int flag = 0; flag < TYPES; flag++) selects |= values[flag] != NULL;
    if (values[TYPES] != NULL && selects)
        return cli_fail(cli, EXIT_USAGE, "--types", "omit the other arguments", "it always counts all entities");
    if (values[OUT] != NULL && values[EXPORT] == NULL)
        return cli_fail(cli, EXIT_USAGE, "--out", "add --export", "this is only for an export");

    /* An export to a directory only asks whether a signal is pending. */
    if (values[OUT] != NULL) close(cli_signals_open());
    return entity_client_run(cli, list_connected, &count_max);
}

const struct command command_list = {
    .name = "list",
    .group = HELP_GROUP_DATA,
    .words = "[TABLE[/PREFIX]|TYPE[/PREFIX]]",
    .text = "list a table's rows, or entities by type, phase or field",
    .details = "For a managed state machine, prints its tables, or the rows of TABLE in id order. This needs the "
               "\"operate\" permission. The exit status is 1 if a row cannot be shown.\n"
               "  lockstep list orders --reverse --count 10\n"
               "  lockstep list orders/2030-\n"
               "  lockstep list orders --by customer --equal ada\n"
               "  lockstep list orders --export >orders.jsonl\n"
               "  lockstep list --export --out tables\n"
               "The key of a table's index is a number, a text, or a JSON array of those. --equal may give only its "
               "first parts.\n"
               "An export shows one log position while commands continue, or else fails. Any other list is not a "
               "snapshot. However, a row or entity appears exactly once if it matches for the whole "
               "listing and its --by field does not change.\n"
               "For entities, prints one line per matching entity.\n"
               "  lockstep list order --phase paid\n"
               "  lockstep list line/42/\n"
               "  lockstep list order --by customer --equal 7\n"
               "  lockstep list order --by cents --from 1000 --below 5000 --reverse --count 10\n"
               "Sorting and ranges require an index, which you declare in .indexes of the type's behaviour. Without "
               "a suitable index, the command scans all entities in arbitrary order.\n",
    .talks = true,
    .flags = flags,
    .entity_flags = &flags[PHASE],
    .run = list_command_run,
};
