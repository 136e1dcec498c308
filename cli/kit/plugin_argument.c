/* SPDX-License-Identifier: Apache-2.0 */
/* plugin_argument.c - see plugin_argument.h. */
#include "cli/kit/plugin_argument.h"

#include <unistd.h>

#include "kit/harness/debugger.h"

int machine_under_test_open(struct machine_under_test *machine, const struct cli *cli, const char *name)
{
    memset(machine, 0, sizeof *machine);

    const char *extension = strrchr(name, '.');
    if (extension != NULL && strcmp(extension, ".c") == 0)
        return cli_fail(cli, EXIT_USAGE, name, "'lockstep machine build' makes the .so file", "this is source text");
    if (debugger_holds(getpid()))
        fputs("warning: the state machine runs in a child process; to debug the state machine, use --gdb\n", stderr);

    char why[1024];
    if (!machine_under_test_load(machine, name, why, sizeof why))
        return cli_fail(cli, EXIT_USAGE, cli->command->name, "", "%s", why);
    return EXIT_OK;
}
