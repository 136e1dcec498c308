/* SPDX-License-Identifier: Apache-2.0 */
/* builder.h - builds entities with `lockstep machine build`, and loads them into the test's process. */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_TESTS_UNIT_SANDBOX_BUILDER_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_TESTS_UNIT_SANDBOX_BUILDER_H

#include "lockstep/machine.h"

/* Each call loads a new copy of the plugin, at another address. A failed build fails the test. */
struct lockstep_machine build_and_load(const char *arguments);

/* As unit_run(). If a tool is missing that these sources need, no test runs, and the result is 77, meson's "skipped". */
int builder_run(const char *sources);

#endif
