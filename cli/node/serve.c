/* SPDX-License-Identifier: Apache-2.0 */
/* serve.c - `lockstep serve`: runs a node in the foreground until SIGTERM. */
#include "cli/node/serve.h"

#include <stdio.h>
#include <string.h>

enum { SUBSTITUTE_DIGITS_MIN = 12 };
enum { KEEP_QUORUM = SERVE_FLAG_COUNT, READ_ONLY, SUBSTITUTE_FOR };
static const struct cli_flag flags[] = {
    SERVE_FLAGS,
    [KEEP_QUORUM] = {"keep-quorum", NULL,
                     "on SIGTERM, serve on until the cluster can spare this node; SIGINT does not wait"},
    [READ_ONLY] = {"read-only", NULL, "as the setting read_only: fire no timer, so that a restored state can be read"},
    [SUBSTITUTE_FOR] = {"substitute-for", "SHA256",
                        "run the configured machine file in place of this broken version, also to replay the log"},
    {NULL, NULL, NULL},
};

int serve_options_read(const struct cli *cli, struct server_options *ret)
{
    struct server_override overrides[CLI_OVERRIDES_MAX + 3];
    size_t count = 0;
    for (int i = SERVE_CLUSTER; i <= SERVE_DURABILITY; i++)
        if (cli->values[i] != NULL) overrides[count++] = (struct server_override){flags[i].name, cli->values[i]};
    for (int i = 0; i < cli->override_count; i++)
        overrides[count++] = (struct server_override){cli->overrides[i].key, cli->overrides[i].value};
    const char *config = cli->values[SERVE_CONFIG] != NULL ? cli->values[SERVE_CONFIG] : "lockstep.toml";
    char why[SERVER_WHY_BYTES_MAX];
    int rc = server_options_read(config, cli->values[SERVE_NODE], overrides, count, ret, why);
    if (rc == 0) return EXIT_OK;
    /* A service manager tries again after EXIT_FAILED, and by then the file may have come. */
    bool may_pass = rc == LOCKSTEP_ENOMEM || (rc == LOCKSTEP_EIO && cli->command == &command_serve);
    return cli_fail(cli, may_pass ? EXIT_FAILED : EXIT_USAGE, cli->command->name, "", "%s", why);
}

static int serve_run(struct cli *cli)
{
    static struct server_options options; /* large */
    int code = serve_options_read(cli, &options);
    if (code != EXIT_OK) return code;
    options.keeps_quorum = cli->values[KEEP_QUORUM] != NULL;
    options.node.is_read_only |= cli->values[READ_ONLY] != NULL;
    const char *broken = cli->values[SUBSTITUTE_FOR];
    if (broken != NULL &&
        (strlen(broken) < SUBSTITUTE_DIGITS_MIN || strspn(broken, "0123456789abcdef") != strlen(broken)))
        return cli_fail(cli, EXIT_USAGE, cli->command->name, "'lockstep machine versions' shows the active version",
                        "--substitute-for needs at least %d digits of a SHA-256", SUBSTITUTE_DIGITS_MIN);
    if (broken != NULL) snprintf(options.node.substitute_for, sizeof options.node.substitute_for, "%s", broken);
    return server_run(&options);
}

const struct command command_serve = {
    .name = "serve",
    .text = "run one node in the foreground",
    .details =
        "Log lines go to standard error. On SIGTERM the node transfers leadership, finishes the requests in "
        "progress, and exits with 0.\n"
        "Certificates and [access] are read again when their files change, and on SIGHUP.\n"
        "Settings: flags override the environment (LOCKSTEP_LIMITS_RING=32MiB), which overrides the file.\n"
        "A node with an empty data directory waits for 'lockstep cluster init', or until it is admitted to a cluster.\n"
        "A changed machine file does not run before 'lockstep machine upgrade --configured'.\n"
        "Use --substitute-for only for a file that gives every old command the same effect, reply and hash.\n"
        "Exit: 2 if flags, file or machine are wrong, or the data needs another release: nothing was written; 7 if "
        "data is corrupt; 1 if a later "
        "start may succeed: a file, a disk, an address or a valid certificate is missing.\n",
    .overrides = true,
    .flags = flags,
    .run = serve_run,
};
