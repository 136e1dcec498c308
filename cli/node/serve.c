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
                     "on SIGTERM, keep serving until the cluster has a quorum without this node; SIGINT does not wait"},
    [READ_ONLY] = {"read-only", NULL, "enable read_only: no timers fire, so you can inspect a restored state"},
    [SUBSTITUTE_FOR] = {"substitute-for", "SHA256",
                        "run the configured plugin in place of this broken version, including for log replay"},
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

    /* A service manager restarts the node after EXIT_FAILED, and the file may be available by then. */
    bool is_transient = rc == LOCKSTEP_ENOMEM || (rc == LOCKSTEP_EIO && cli->command == &command_serve);
    return cli_fail(cli, is_transient ? EXIT_FAILED : EXIT_USAGE, cli->command->name, "", "%s", why);
}

static int serve_run(struct cli *cli)
{
    static struct server_options options; /* large */
    int code = serve_options_read(cli, &options);
    if (code != EXIT_OK) return code;

    options.logs_json = cli->json;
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

/* A log collector reads both standard output and standard error, so an error must be a log line like any other. */
static void serve_fail_json(const char *what, const char *why, const char *advice)
{
    char message[2 * SERVER_WHY_BYTES_MAX];
    const bool has_advice = advice != NULL && advice[0] != 0;

    snprintf(message, sizeof message, "%s: %s%s%s", what, why, has_advice ? "; " : "", has_advice ? advice : "");
    server_log_error_json("", message);
}

const struct command command_serve = {
    .name = "serve",
    .group = HELP_GROUP_SETUP,
    .text = "run one node in the foreground",
    .details = "Runs a node and logs to standard error. A node with an empty data directory waits until you run "
               "'lockstep cluster init' or add it to an existing cluster.\n"
               "  lockstep serve --config /etc/lockstep/lockstep.toml --node n1\n"
               "Flags override environment variables such as LOCKSTEP_LIMITS_RING=32MiB, which override the "
               "configuration file. See 'lockstep help settings'. Certificates and [access] are reloaded when their "
               "files change, and on SIGHUP.\n"
               "With -o json, each log line is a JSON object with time, level, node, module and message.\n"
               "On SIGTERM, the node lets load balancers and clients move away, transfers leadership, finishes the "
               "requests in progress, and exits.\n"
               "A changed plugin does not take effect until you run 'lockstep machine upgrade --configured'. Use "
               "--substitute-for only with a plugin that produces the same effect, reply and hash for every earlier "
               "command.\n"
               "Exit status:\n"
               "  0  the node shut down cleanly\n"
               "  1  a file, disk, address or valid certificate is missing; a restart may help\n"
               "  2  invalid flags, configuration or plugin, or the data needs another release;\n"
               "     nothing was written\n"
               "  7  the data is corrupt\n",
    .overrides = true,
    .flags = flags,
    .run = serve_run,
    .fail_json = serve_fail_json,
};
