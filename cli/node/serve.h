/* SPDX-License-Identifier: Apache-2.0 */
/* serve.h - the flags that name and override a configuration: the same for `serve`, `config check` and `config show`.
 * Thread: main. */
#ifndef LOCKSTEP_CLI_NODE_SERVE_H
#define LOCKSTEP_CLI_NODE_SERVE_H

#include "cli/common/cli.h"
#include "server/server.h"

enum { SERVE_CONFIG, SERVE_NODE, SERVE_CLUSTER, SERVE_MACHINE, SERVE_DURABILITY, SERVE_FLAG_COUNT };

#define SERVE_FLAGS                                                                                                    \
    [SERVE_CONFIG] = {"config", "FILE", "the cluster's file, the same on every node; lockstep.toml if not given"},     \
    [SERVE_NODE] = {"node", "NAME", "which [node.NAME] of the file this is; default: LOCKSTEP_NODE"},                  \
    [SERVE_CLUSTER] = {"cluster", "NAME", "as in the file"},                                                           \
    [SERVE_MACHINE] = {"machine", "NAME|FILE.so", "as in the file"},                                                   \
    [SERVE_DURABILITY] = {"durability", "LEVEL", "as in the file"}

/* ret  EXIT_OK, or the exit code after writing the error */
int serve_options_read(const struct cli *cli, struct server_options *ret);

#endif
