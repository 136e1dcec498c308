/* SPDX-License-Identifier: Apache-2.0 */
/* serve.h - the flags that name and override a configuration: the same for `serve`, `config check` and `config check
 * --show`. Thread: main. */
#ifndef LOCKSTEP_CLI_NODE_SERVE_H
#define LOCKSTEP_CLI_NODE_SERVE_H

#include "cli/common/cli.h"
#include "server/server.h"

enum { SERVE_CONFIG, SERVE_NODE, SERVE_CLUSTER, SERVE_MACHINE, SERVE_DURABILITY, SERVE_FLAG_COUNT };

#define SERVE_FLAGS                                                                                                    \
    [SERVE_CONFIG] = {"config", "FILE", "the configuration file, the same on every node; default: lockstep.toml"},     \
    [SERVE_NODE] = {"node", "NAME", "the [node.NAME] section to use; default: LOCKSTEP_NODE"},                         \
    [SERVE_CLUSTER] = {"cluster", "NAME", "the cluster name; overrides the configuration file"},                       \
    [SERVE_MACHINE] = {"machine", "NAME|FILE.so", "the state machine; overrides the configuration file"},              \
    [SERVE_DURABILITY] = {"durability", "LEVEL", "fsync or os; overrides the configuration file"}

/* Read the configuration file and apply the overrides. Returns EXIT_OK, or an exit code after printing the error. */
int serve_options_read(const struct cli *cli, struct server_options *ret);

#endif
