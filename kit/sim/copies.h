/* SPDX-License-Identifier: Apache-2.0 */
/* copies.h - a copy of the state machine's shared object for each simulated process.
 * A process loads a shared object only once, so replicas would share a state machine's static variables. Here each
 * replica maps its own copy of the file. A start resets the copy's writable memory to its contents at load
 * time, as a new process would find it.
 *
 * libprotobuf aborts if a process registers the same message twice. A file that needs that library is therefore
 * loaded once, and the copies take turns: each has its own contents of the writable memory, which are swapped in.
 *
 * Go's runtime has threads, which use its variables at any time. A plugin in Go is therefore loaded once and never
 * reset, and the replicas share its variables. */
#ifndef LOCKSTEP_KIT_SIM_COPIES_H
#define LOCKSTEP_KIT_SIM_COPIES_H

#include <stdbool.h>
#include <stddef.h>

#include "statemachine/runner/loader/plugin.h"

struct copies;

/* Load `count` copies of the file. Errors and `why` as plugin_load. Allocates; for the lifetime of the process. */
int copies_open(const char *path, unsigned count, struct copies **ret, char *why, size_t why_capacity);
/* Load as many copies of a second version of the same machine. Errors as above. */
int copies_open_second(struct copies *copies, const char *path, char *why, size_t why_capacity);
/* The copies of the second version; NULL = there is none. */
struct copies *copies_second(const struct copies *copies);
const char *copies_version(const struct copies *copies);
/* Whether a forked process can use the copies and those of the second version. If not, it must load its own. */
bool copies_survive_fork(const struct copies *copies);
/* Reset copy i to its state at load time, and return it. No state machine of that copy may be open. */
const struct lockstep_machine *copies_fresh(struct copies *copies, unsigned i);
/* Call this before running code of copy i. */
void copies_enter(struct copies *copies, unsigned i);

#endif
