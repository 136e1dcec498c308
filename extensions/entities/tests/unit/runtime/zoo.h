/* SPDX-License-Identifier: Apache-2.0 */
/* zoo.h - entities for tests, and a rig that runs them without a runner. */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_TESTS_UNIT_RUNTIME_ZOO_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_TESTS_UNIT_RUNTIME_ZOO_H

#include <stdio.h>

#include "extensions/entities/runtime/entities.h"
#ifndef __wasm__ /* zoo.c is also built for the sandbox, without the generated headers */
#include "tests/support/direct.h"
#endif

/* Version 0 is the default version. The others differ in the types `box` and `nest`; see zoo.c. */
enum { ZOO_VERSIONS = 6 };
enum { ZOO_DEFERRED_CODE = 555 }; /* with which an animal refuses a deferred reply */
extern const struct lockstep_entities zoo_versions[ZOO_VERSIONS];

/* Run the steps of a transcript (README.md) on a new machine, and write the transcript with the real results to `out`.
 * At the end a second machine is restored from a snapshot. Aborts unless both have equal hashes and snapshots. */
void zoo_play(const char *text, size_t bytes, FILE *out);
/* The same with this machine as version 0; NULL = the zoo's own. */
void zoo_play_on(const struct lockstep_machine *table, const char *text, size_t bytes, FILE *out);

/* Fail the test unless FOLDER/NAME.txt has the real results. With LOCKSTEP_RECORD set, write the results into that file. */
void transcript_check(const struct lockstep_machine *table, const char *folder, const char *name);

#endif
