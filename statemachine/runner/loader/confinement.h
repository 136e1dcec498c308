/* SPDX-License-Identifier: Apache-2.0 */
/* confinement.h - sandboxes a process with seccomp and Landlock before the process loads a plugin.
 * Rule X12 (confined) is defined in server/node/apply/README.md. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_LOADER_CONFINEMENT_H
#define LOCKSTEP_STATEMACHINE_RUNNER_LOADER_CONFINEMENT_H

#include <stdbool.h>
#include <stddef.h>

#include "storage/directory/version_file.h"

/* The values are a part of a member's report. */
enum confinement { CONFINEMENT_FULL, CONFINEMENT_OFF, CONFINEMENT_NO_LANDLOCK, CONFINEMENT_NO_SECCOMP, CONFINEMENTS };

/* The level of confinement that this host supports. Never CONFINEMENT_OFF. */
enum confinement confinement_available(void);

/* Describe the missing protection and its cause, without a final full stop. A static string, or NULL for
 * CONFINEMENT_FULL. */
const char *confinement_gap(enum confinement confinement);

/* For commands that read no configuration: false if the environment has LOCKSTEP_RUNNER_CONFINEMENT=off. */
bool confinement_is_wanted(void);

/* Confine this process permanently, with the means that the host has. The caller has closed the descriptors that the
 * state machine must not use, and has started no thread. Afterwards exit() runs no handler that was registered
 * before.
 * Returns 0; EIO: the host has rejected, `why` says so, and the caller must not load the file. */
int confinement_enter(char *why, size_t why_capacity);

/* The same, but the process may also read the shared libraries that a plugin needs, and the present and future files of
 * a directory, which must exist by now. Each may be NULL. */
int confinement_enter_reading(const struct version_file *plugin, const char *directory, char *why, size_t why_capacity);

/* The same for a node's runner, which may also fork readers. So can its plugin, and therefore the caller must be in a
 * process group of its own, which its parent kills. */
int confinement_enter_forking(const struct version_file *plugin, const char *directory, char *why, size_t why_capacity);

/* Execute a program that parses untrusted input, under the same confinement; exit on failure. arguments[0] is the
 * program's path. The program may reopen its standard input as CONFINEMENT_INPUT, and may allocate memory_bytes. */
_Noreturn void confinement_execute(const char *const *arguments, size_t memory_bytes);
#define CONFINEMENT_INPUT "/proc/self/fd/0"

/* Landlock ignores pipes, so a state machine could open /proc/self/fd/2 and read the node's log. If standard output
 * or error is a pipe, forbid everybody to open that pipe again for reading. Only a node does so: the reader of a
 * short command may not have opened the pipe yet, as in `diff <(lockstep ...)`. Call this before
 * confinement_enter(). */
void confinement_guard_pipes(void);

#endif
