/* SPDX-License-Identifier: Apache-2.0 */
/* serve.c - `lockstep serve`: runs a node in the foreground until SIGTERM. */
#include <stdio.h>
#include <string.h>

#include "cli/cli.h"
#include "server/server.h"

enum { CONFIG, NODE, BOOTSTRAP, CLUSTER, MACHINE, ACCEPT_MACHINE, DURABILITY };
static const struct cli_flag flags[] = {
    [CONFIG] = {"config", "FILE", "the cluster's file, the same on every node; lockstep.toml if not given"},
    [NODE] = {"node", "NAME", "which [node.NAME] of the file this is; else LOCKSTEP_NODE"},
    [BOOTSTRAP] = {"bootstrap", NULL, "the cluster is new, and this node may found it; for its first start alone"},
    [CLUSTER] = {"cluster", "NAME", "as in the file"},
    [MACHINE] = {"machine", "NAME|FILE.so", "as in the file"},
    [ACCEPT_MACHINE] = {"accept-machine", "SHA256",
                        "this repaired file stands in for the active version, also for old commands"},
    [DURABILITY] = {"durability", "LEVEL", "as in the file"},
    {NULL, NULL, NULL},
};

static int serve_run(struct cli *cli)
{
    struct server_override overrides[CLI_OVERRIDES_MAX + 3];
    size_t count = 0;
    static const int alone[] = {CLUSTER, MACHINE, DURABILITY};
    for (size_t i = 0; i < sizeof alone / sizeof alone[0]; i++)
        if (cli->values[alone[i]] != NULL)
            overrides[count++] = (struct server_override){flags[alone[i]].name, cli->values[alone[i]]};
    for (int i = 0; i < cli->override_count; i++)
        overrides[count++] = (struct server_override){cli->overrides[i].key, cli->overrides[i].value};
    static struct server_options options; /* large */
    const char *config = cli->values[CONFIG] != NULL ? cli->values[CONFIG] : "lockstep.toml";
    char why[SERVER_WHY_BYTES_MAX];
    int rc = server_options_read(config, cli->values[NODE], overrides, count, &options, why);
    if (rc == LOCKSTEP_ENOMEM) return cli_fail(cli, EXIT_FAILED, "serve", "", "%s", why);
    if (rc != 0) return cli_fail(cli, EXIT_USAGE, "serve", "", "%s", why);
    options.node.bootstrap = cli->values[BOOTSTRAP] != NULL;
    if (cli->values[ACCEPT_MACHINE] != NULL)
        snprintf(options.accept_machine, sizeof options.accept_machine, "%s", cli->values[ACCEPT_MACHINE]);
    return server_run(&options);
}

const struct command command_serve = {
    .name = "serve",
    .words = "",
    .text = "run one node in the foreground",
    .details =
        "Log lines go to standard error. SIGTERM hands leadership over, finishes what runs and exits 0.\n"
        "Certificates and [access] are read again when their files change, and on SIGHUP.\n"
        "Settings: flags beat the environment (LOCKSTEP_LIMITS_RING=32MiB), which beats the file.\n"
        "A cluster is founded once, when all nodes of the file run. Where the file lists one node, --bootstrap on its\n"
        "first start says that the cluster is new. Not for service files: an emptied node has to be admitted.\n"
        "A changed machine file is only offered: the upgrade begins when all members offer it. At format level 1 it "
        "is\n"
        "refused. Use --accept-machine only for a file that gives every old command the same effect, reply and hash.\n"
        "Exit: 2 where flags, file or machine are wrong: nothing was created; 7 where data are damaged.\n",
    .overrides = true,
    .flags = flags,
    .run = serve_run,
};
