/* SPDX-License-Identifier: Apache-2.0 */
/* schema.c - `machine schema`: prints the OpenAPI document of a file's entities. Thread: main. */
#include "cli/common/cli.h"
#include "cli/kit/child_process.h"

enum { FLAG_TYPE };

static const struct cli_flag schema_flags[] = {
    [FLAG_TYPE] = {"type", "TYPE", "describe only this type"},
    {NULL, NULL, NULL},
};

static int schema_of_machine(const struct cli *cli, const struct machine_under_test *machine, const char *query)
{
    static struct child_process child; /* large */
    if (machine->info.type_count == 0)
        return cli_fail(cli, EXIT_USAGE, machine->path, "only entities have a schema", "this is a %s machine",
                        machine->info.is_managed ? "managed" : "plain");
    bool has_answered =
        child_process_start(&child, machine, (struct child_setup){0}) && child_process_query(&child, word_of(query));
    struct kit_message answer = kit_message_first(child.answer);
    int rc = !has_answered ? cli_fail(cli, EXIT_FAILED, machine->path, "", "%s", child.failure)
             : answer.number != 0
                 ? cli_fail(cli, EXIT_REFUSED, machine->path, "", "%.*s", (int)answer.head.bytes, answer.head.text)
                 : EXIT_OK;
    if (rc == EXIT_OK) printf("%.*s\n", (int)answer.head.bytes, answer.head.text);
    child_process_stop(&child);
    return rc;
}

static int schema_run(struct cli *cli)
{
    const char *type = cli->values[FLAG_TYPE];
    char query[sizeof ".schema " + LOCKSTEP_WORD_BYTES];
    if (type != NULL && !name_is_valid(type))
        return cli_fail(cli, EXIT_USAGE, "--type", "", "the name of a type has " NAME_FORM);
    snprintf(query, sizeof query, ".schema %s", type != NULL ? type : "");
    struct machine_under_test machine;
    int rc = machine_under_test_open(&machine, cli, cli->words[0]);
    if (rc == EXIT_OK) rc = schema_of_machine(cli, &machine, query);
    machine_under_test_close(&machine);
    return rc;
}

const struct command command_machine_schema = {
    .name = "machine schema",
    .words = "FILE.so",
    .text = "print the HTTP API of entities as an OpenAPI document",
    .details = "  lockstep machine schema shop.so > openapi.json\n"
               "A node serves the document of its active version at /v1/openapi.json. "
               "A generator makes a typed client of it. The output is JSON also without -o json.\n",
    .flags = schema_flags,
    .run = schema_run,
};
