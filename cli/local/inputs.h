/* SPDX-License-Identifier: Apache-2.0 */
/* inputs.h - notices changes to the files that a build has read, for `lockstep local --watch`. Thread: main.
 *
 * The files are polled by name. Unlike inotify, that also works if an editor replaces a file, if a build recreates its
 * directory, and on the shared file systems of containers and virtual machines. */
#ifndef LOCKSTEP_CLI_LOCAL_INPUTS_H
#define LOCKSTEP_CLI_LOCAL_INPUTS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Zero is an empty set. */
struct inputs {
    struct input *files;
    size_t count;
};

void inputs_close(struct inputs *inputs);

/* Add a file, which need not exist. If it is new in the set, and was written after since_wall_ns, the next poll reports
 * a change. */
void inputs_add(struct inputs *inputs, const char *path, uint64_t since_wall_ns);

/* The same for each line of the file `list`, if that exists. */
void inputs_add_listed(struct inputs *inputs, const char *list, uint64_t since_wall_ns);

/* Whether a file has changed, appeared or vanished since the last call. */
bool inputs_poll(struct inputs *inputs);

/* A number that changes with any source file in the inputs' directories and their immediate subdirectories. A build
 * that fails cannot name all of its inputs, such as a module that is still missing. */
uint32_t inputs_stamp_nearby(const struct inputs *inputs);

#endif
