/* SPDX-License-Identifier: Apache-2.0 */
/* managed.h - the built-in machine that runs the functions of lockstep/state.h. To the runner it is a machine like any other.
 * README.md has its rules. */
#ifndef LOCKSTEP_STATEMACHINE_MANAGED_MANAGED_H
#define LOCKSTEP_STATEMACHINE_MANAGED_MANAGED_H

#include "lockstep/state.h"
#include "statemachine/application.h"

enum {
    MANAGED_CODE_MAX = 999,         /* the highest code with which an author may refuse */
    MANAGED_LISTED_BYTES_MAX = 256, /* the operator's query .pairs shows so much of a value */
};

/* The first mistake in an author's table; NULL = there is none. Any thread. */
const char *managed_find_mistake(const struct lockstep_managed *definition);

/* The machine for a table without a mistake. The table must outlive the machine. */
struct lockstep_machine managed_machine(const struct lockstep_managed *definition);
/* The author's table of such a machine; NULL = the machine is of another kind. */
const struct lockstep_managed *managed_definition(const struct lockstep_machine *table);

/* MS7: look for a forgotten version text, after the machine has restored the map of another file from `reader`.
 * Changes nothing. Returns 0, or LOCKSTEP_EINVAL after reader->explain(). */
int managed_check_version_text(void *machine, struct lockstep_reader *reader);

/* Set this process's malloc up for a map: short pauses, and no system call for a large value. Call this before threads start. */
void managed_tune_malloc(void);

/* MS11: from now on, this open machine raises the counter while a call makes progress. */
void managed_show_progress(void *machine, _Atomic uint64_t *counter);

/* O8: the figures of this open machine, between two commands. Constant time. */
void managed_report(const void *machine, struct application *ret);

#endif
