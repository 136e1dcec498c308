/* SPDX-License-Identifier: Apache-2.0 */
/* reload.h - the loop of `lockstep local --watch`: wait for a save, build, and upgrade the cluster.
 * Thread: main. Owns: one child process at a time, and the directory `watch` in the cluster's directory. */
#ifndef LOCKSTEP_CLI_LOCAL_RELOAD_H
#define LOCKSTEP_CLI_LOCAL_RELOAD_H

#include "cli/common/cli.h"
#include "cli/local/local_cluster.h"

enum { RELOAD_POLL_MS = 40, RELOAD_SOURCES_MAX = 256 };

struct reload_options {
    const char *directory; /* of the cluster; created if missing */
    const char *cluster;   /* its name */
    const char *source;    /* the first source, or a plugin. The command's words are further sources */
    const char *flags;     /* for the compiler; NULL = none */
    bool is_native;
};

struct reload;

/* Returns an exit code, and has printed the error. The arguments' strings must stay valid. */
int reload_open(const struct cli *cli, const struct reload_options *options, struct reload **ret);
/* Also terminates a build. Takes NULL. */
void reload_close(struct reload *reload);

/* Do what is due. Call this every RELOAD_POLL_MS, and when a child has exited.
 * cluster  NULL = there is none yet, so a build only becomes reload_plugin()
 * Returns true if a build has just succeeded. */
bool reload_step(struct reload *reload, const struct local_cluster *cluster);

/* The path of the newest plugin that was accepted, for a new cluster's configuration. */
const char *reload_plugin(const struct reload *reload);

#endif
