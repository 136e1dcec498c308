/* SPDX-License-Identifier: Apache-2.0 */
/* lint.h - finds the symbols of a plugin that endanger determinism, without running a command. Thread: main.
 * The plugin is untrusted. The dynamic loader ignores sections, so they may be corrupt even in a plugin that loads. */
#ifndef LOCKSTEP_KIT_TESTING_LINT_H
#define LOCKSTEP_KIT_TESTING_LINT_H

#include "kit/harness/child_process.h"

enum { LINT_SYMBOLS_BYTES = 256, LINT_DIAGNOSTICS_MAX = 24 };

struct lint_diagnostic {
    const char *name;  /* stable, for scripts */
    const char *level; /* "error", "warning" or "note" */
    const char *text;  /* a predicate, such as "uses a clock" */
    const char *advice;
    char symbols[LINT_SYMBOLS_BYTES]; /* separated by commas; empty in a note */
};

struct lint_result {
    unsigned count, errors;
    struct lint_diagnostic diagnostics[LINT_DIAGNOSTICS_MAX];
};

/* allowed  glob patterns of the symbols to ignore, separated by commas; may be NULL */
void lint_machine(const struct machine_under_test *machine, const char *allowed, struct lint_result *ret);

/* The same for a plugin that is about to be deployed. The result has no notes. */
void lint_plugin(const struct plugin_file *plugin, struct lint_result *ret);

/* Whether the plugin contains this language's runtime, such as "go". */
bool lint_has_runtime(const struct machine_under_test *machine, const char *name);

/* Whether the plugin's code runs in the WebAssembly sandbox. */
bool lint_is_sandboxed(const struct machine_under_test *machine);

#endif
