/* SPDX-License-Identifier: Apache-2.0 */
/* offline.h - shared by the commands that read the data directory of a stopped node.
 * Thread: main. Writes nothing to the directory. */
#ifndef LOCKSTEP_CLI_DATA_OFFLINE_H
#define LOCKSTEP_CLI_DATA_OFFLINE_H

#include "cli/common/cli.h"
#include "cli/common/output.h"
#include "server/server.h"
#include "storage/backup/restore.h"
#include "storage/directory/inspect.h"

#define OFFLINE_JOURNAL_FLAG                                                                                           \
    "journal", "DIR", "the directory of the node's journal, if the configuration names a journal_dir"

/* Open a data directory. `journal` is the journal's directory, or NULL if that is the data directory. Returns
 * EXIT_OK, or an exit code after printing the error. */
int offline_open(const struct cli *cli, const char *directory, const char *journal, struct inspection **ret);
/* The entry at which the directory's replica has diverged from the majority; 0 = none. Its snapshot may be wrong. */
raft_index offline_diverged_at(const char *directory, const struct inspect_view *view);
/* Print a warning about that entry, unless diverged_at is 0. The lines are indented to follow `label`. */
void offline_show_divergence(const char *label, raft_index diverged_at);
/* The exit code that belongs to an error of storage/. */
int offline_exit_of(int error);
/* Write an error of storage/ that needs no special text. Returns its exit code. */
int offline_fail(const struct cli *cli, int error, const char *why);

/* Print the corruption that was found: lines on standard error for display, an array for programs.
 * output  NULL = print text. Returns the exit code; EXIT_OK if nothing is corrupt. */
int offline_issues(const struct cli *cli, const struct inspection *inspection, Output__Directory *output);

/* Fill the options for a new incarnation on the node named by --config and --node: sizes and addresses from the
 * configuration, new random ids.
 * ret  points into *ret_server. Returns EXIT_OK, or the exit code after printing the error. */
int offline_restore_options(const struct cli *cli, const char *config, const char *node,
                            struct server_options *ret_server, struct restore_options *ret);

/* Print the commands that start the restored or recovered node and add the other members. With -o json, add them to
 * `output` and print that message instead. */
void offline_print_restored(const struct cli *cli, const struct server_options *server, const char *config,
                            Output__Restored *output);

/* The active version, the count of skipped commands, and the versions whose files are needed. */
void offline_show_machine(const struct configuration *committed, const struct version_needs *needs);
Output__Machine *output_machine(const struct configuration *committed, const struct version_needs *needs);
Output__Version *output_version(const struct machine_version *version);

/* Print the beginning of a command's payload, and end the line. */
void offline_show_payload(struct slice payload);

/* The name of a durability level. */
const char *offline_level_name(uint32_t level);
/* A log entry's time as UTC text, in one of a few static buffers used in turn. */
const char *offline_time(uint64_t time_ns);

#endif
