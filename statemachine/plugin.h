/* SPDX-License-Identifier: Apache-2.0 */
/* plugin.h - finds, copies, loads and checks a plugin, the shared object that contains a machine.
 * Rule, worded in README.md: M7 private-copy. */
#ifndef LOCKSTEP_STATEMACHINE_PLUGIN_H
#define LOCKSTEP_STATEMACHINE_PLUGIN_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "lockstep/machine.h"

struct plugin {
    struct lockstep_machine machine; /* members beyond the plugin's `size` are NULL */
    char name[64], version[64];
    char path[4096];          /* as given to plugin_load() */
    uint8_t content_hash[32]; /* SHA-256 of the file */
    char copy_made[4096];     /* path of the private copy if this load made it; "" = the copy existed */
    bool folder_made;         /* this load also made the copy's folder */
};

/* Load a machine and check it.
 * path            the plugin's file
 * copy_directory  the folder for the private copy
 * expected_name   the name that the machine must have; NULL = any
 * why             on failure: the problem and what to do, for people
 * Errors  ENOTFOUND: no such file; EABI: another ABI, or the symbol is missing; EFOREIGN: the machine has another
 *         name; EINVAL: not a shared object, or its table is not valid; EIO, ENOSPC: the copy failed. After an error
 *         no new file is left.
 * Not thread-safe. Allocates. Call this before the loop starts. */
int plugin_load(const char *path, const char *copy_directory, const char *expected_name, struct plugin *ret, char *why,
                size_t why_room);

/* U7: as plugin_load(), for a node that has a log. If copy_directory has copies, the file must be one of them.
 * accepted  at least the first 12 digits of the SHA-256 of another file that the operator allows; "" = none
 * Errors    EVERSION: the file is neither known nor accepted, and none of its code has run */
int plugin_load_known(const char *path, const char *copy_directory, const char *accepted, struct plugin *ret, char *why,
                      size_t why_room);

/* U7: the node has started with this plugin. Rename the copies of all other files to SHA256.so.old, so that those files
 * are no longer known, and flush the folder. Returns 0, or the error of the disk. */
int plugin_copy_keep(const struct plugin *plugin, const char *copy_directory);

/* Remove the files that this load wrote. The machine stays loaded. For a start that fails later. */
void plugin_copy_undo(const struct plugin *plugin);

/* Find the file of the machine that the configuration names. A name with a '/' is a path relative to base_directory.
 * Any other NAME is searched as NAME.so in $LOCKSTEP_MACHINES, in the folder of the running program, and in the folder
 * of installed plugins.
 * Errors  ENOTFOUND: why names all folders that were searched. */
int plugin_find(const char *machine, const char *base_directory, char *ret_path, size_t room, char *why,
                size_t why_room);

#endif
