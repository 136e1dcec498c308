/* SPDX-License-Identifier: Apache-2.0 */
/* script.h - a bundle of JavaScript as bundle.mjs writes it, and the engine that makes a managed state machine of the
 * bundle. */
#ifndef LOCKSTEP_EXTENSIONS_TYPESCRIPT_SCRIPT_H
#define LOCKSTEP_EXTENSIONS_TYPESCRIPT_SCRIPT_H

#include "lockstep/machine.h"

/* From this place on, up to the next place, the bundle was made from one line of a source. All numbers count from 1. */
struct script_place {
    uint32_t line, column;
    uint32_t source, source_line;
};

struct script {
    const char *name;                  /* of the state machine */
    const char *text;                  /* the bundle */
    const char *const *sources;        /* the names of the files; NULL = a stack trace leaves this file out */
    const struct script_place *places; /* in the order of the bundle */
    size_t place_count;
};

/* The `load` of struct lockstep_machine, for a struct script. Runs the modules' top level, and fails if that throws. */
int lockstep_typescript_load(const void *script, struct lockstep_machine *ret, char *why, size_t why_capacity);

#endif
