/* SPDX-License-Identifier: Apache-2.0 */
/* linkage.h - finds the symbols through which the server's libraries leak into a loaded plugin.
 *
 * The dynamic linker searches the server and its libraries before the plugin. An OS upgrade can therefore change the
 * behaviour of a plugin that does not bind its symbols locally. The server only reports such a plugin. Changing the
 * search order with RTLD_DEEPBIND would change how existing plugins replay their logs, and sanitizers reject that
 * flag.
 * Thread: the one that loaded the plugin. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_LOADER_LINKAGE_H
#define LOCKSTEP_STATEMACHINE_RUNNER_LOADER_LINKAGE_H

#include <stdbool.h>
#include <stddef.h>

/* The most serious kind comes first. */
enum linkage_kind {
    LINKAGE_REPLACED, /* the plugin has a definition, but the server's definition is used */
    LINKAGE_BORROWED, /* neither the plugin nor its libraries have a definition, and the server's is used */
    LINKAGE_UNBOUND,  /* the plugin's definition is used, but only because the server has none on this host */
    LINKAGE_KINDS
};

/* For each kind: what follows "the state machine" in a sentence, and the fix. */
#define LINKAGE_REPLACED_TEXT   "has symbols that the server's libraries replace"
#define LINKAGE_BORROWED_TEXT   "borrows symbols from the server's libraries"
#define LINKAGE_UNBOUND_TEXT    "has symbols that a library of the host could replace"
#define LINKAGE_BIND_ADVICE     "link libraries statically, with -Wl,-Bsymbolic,--exclude-libs,ALL"
#define LINKAGE_BORROWED_ADVICE "link the library that defines them"

struct linkage {
    char symbols[LINKAGE_KINDS][256]; /* separated by ", "; the last item of a full list is "..." */
};

/* A relocation of the plugin that names a symbol. */
struct linkage_reference {
    const char *name;
    const void *target;  /* the address that the dynamic linker has chosen */
    bool is_preemptible; /* the plugin defines the symbol, and lets other definitions take precedence */
};

/* Add the reference's symbol to the right list, if any. `handle` is the plugin's, from dlopen(). */
void linkage_add(struct linkage *linkage, void *handle, const struct linkage_reference *reference);

/* Terminate the lists after copying them from a process in which the plugin's code has run. */
void linkage_terminate(struct linkage *linkage);

/* Describe the most serious finding in one line. Returns false, and writes nothing, if there is no finding. */
bool linkage_describe(const struct linkage *linkage, char *text, size_t capacity);

/* Whether this is the file name of a runtime library of C or C++. */
bool linkage_is_runtime_library(const char *name);

#endif
