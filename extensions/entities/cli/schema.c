/* SPDX-License-Identifier: Apache-2.0 */
/* schema.c - `machine schema`: prints the OpenAPI document of a file's entities. Thread: main. */
#include "cli/common/cli.h"
#include "cli/kit/plugin_argument.h"

enum { FLAG_TYPE };

static const struct cli_flag schema_flags[] = {
    [FLAG_TYPE] = {"type", "TYPE", "describe only this type"},
    {NULL, NULL, NULL},
};

static int schema_of_machine(const struct cli *cli, const struct machine_under_test *machine, const char *type)
{
    static struct child_process child; /* large */
    if (machine->info.type_count == 0)
        return cli_fail(cli, EXIT_USAGE, machine->path, "only entities have a schema", "this is a %s machine",
                        machine->info.is_managed ? "managed" : "plain");

    struct pb_schema schema;
    const bool has_answered =
        child_process_start(&child, machine, (struct child_setup){0}) &&
        child_process_call(&child, KIND_GET_SCHEMA, &(struct pb_type_request){slice_of(type)}, &schema);
    const struct kit_message answer = kit_message_first(child.answer);

    int rc = EXIT_OK;
    if (!has_answered)
        rc = cli_fail(cli, EXIT_FAILED, machine->path, "", "%s", child.failure);
    else if (answer.number != 0)
        rc = cli_fail(cli, EXIT_REFUSED, machine->path, "", "%.*s",
                      SLICE_WHOLE(pb_error_of(answer.number, answer.head).message));
    else
        printf("%.*s\n", SLICE_WHOLE(schema.openapi));

    child_process_stop(&child);
    return rc;
}

static int schema_run(struct cli *cli)
{
    const char *type = cli->values[FLAG_TYPE];
    if (type != NULL && !name_is_valid(type))
        return cli_fail(cli, EXIT_USAGE, "--type", "", "the name of a type has " NAME_FORM);

    struct machine_under_test machine;
    int rc = machine_under_test_open(&machine, cli, cli->words[0]);
    if (rc == EXIT_OK) rc = schema_of_machine(cli, &machine, type != NULL ? type : "");
    machine_under_test_close(&machine);
    return rc;
}

const struct command command_machine_schema = {
    .name = "machine schema",
    .group = HELP_GROUP_ENTITIES,
    .words = "FILE.so",
    .text = "print the HTTP API of entities as an OpenAPI document",
    .details = "Describes the entities in FILE.so, so that you can generate a typed client with an OpenAPI tool. "
               "The output is always JSON.\n"
               "  lockstep machine schema shop.so > openapi.json\n"
               "A running node serves the document for its active version at /v1/openapi.json.\n",
    .flags = schema_flags,
    .run = schema_run,
};
