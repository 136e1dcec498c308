/* SPDX-License-Identifier: Apache-2.0 */
/* plugin.h - finds, reads, loads and checks a plugin, the shared object that contains a state machine.
 * The plugin is loaded from a copy in memory, so its file may be rebuilt while the node runs. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_LOADER_PLUGIN_H
#define LOCKSTEP_STATEMACHINE_RUNNER_LOADER_PLUGIN_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "statemachine/runner/loader/linkage.h"
#include "statemachine/runtime.h"
#include "storage/directory/version_file.h"

struct plugin {
    struct lockstep_machine machine; /* members beyond the plugin's `size` are NULL */
    void *handle;                    /* from dlopen() */
    struct link_map *map;            /* the loader's record of the file */
    uintptr_t start, end;            /* the address range of the loaded segments */
};

/* A plugin, and the facts that a process may know without loading the file. */
struct plugin_file {
    struct version_file file;
    char name[64], version[64];
    struct runtime_version runtime;
    struct linkage linkage;
    bool is_managed, has_convert, has_service, queries_see_time;
    char example[256];  /* of a first command or call; "" = none is known */
    char unserved[256]; /* service_table_list_unserved() */
};

struct machine_version plugin_version(const struct plugin_file *plugin);

/* When one of these functions fails, `why` holds a message with the problem and the suggested fix. */

/* Read a whole file and compute its id. The caller frees ret->bytes.
 * Errors  ENOTFOUND; EINVAL: not a regular file, empty or too large; EIO, ENOMEM */
int plugin_read(const char *path, struct version_file *ret, char *why, size_t why_capacity);

/* Load a state machine into this process, permanently, and check it. Each load has static variables of its own.
 * path            names the file in messages
 * expected_name   the name that the state machine must have; NULL = any
 * Errors  EABI: another ABI, or the symbol is missing; EFOREIGN: the state machine has another name; EINVAL: not a
 *         shared object for this host, or its table is not valid; EIO, ENOMEM */
int plugin_load(const struct version_file *file, const char *path, const char *expected_name, struct plugin *ret,
                char *why, size_t why_capacity);

/* Find the symbols that the server's libraries replace or supply, or could replace. Call this before
 * plugin_redirect(). */
struct linkage plugin_linkage(const struct plugin *plugin);

/* Let the plugin's own calls of the library function `name` go to `function`. The calls of other files stay as they
 * are. */
void plugin_redirect(const struct plugin *plugin, const char *name, void (*function)(void));

/* The offset of an address in the plugin's file; 0 = the address lies elsewhere. Async-signal-safe. */
uintptr_t plugin_offset_of(const struct plugin *plugin, uintptr_t address);

/* Map the plugin's code from this file, which has the same bytes, in place of the private copy. A profiler finds
 * function names only through a mapping's path. The copy stays if the file system forbids execution. */
void plugin_map_code(const struct plugin *plugin, const char *path);

/* Tell debuggers that the file is at this path. The copy that was loaded ends with the process, so a core dump must
 * not name the copy. A confined state machine cannot read the path, so call this only when the process dies.
 * Async-signal-safe. */
void plugin_rename(const struct plugin *plugin, char *path);

/* Read a file, and check it in a short-lived copy of this process, so that none of its code runs here (X1). The
 * caller frees ret->file.bytes. Errors as above. Call this before the process starts threads.
 * confines  X12: the copy confines itself first */
int plugin_describe(const char *path, bool confines, struct plugin_file *ret, char *why, size_t why_capacity);

/* Find the file of the state machine that the configuration names. A name with a '/' or the extension .so is a path
 * relative to base_directory. Any other NAME is searched as NAME.so in $LOCKSTEP_MACHINES, in the directory of the
 * running binary, and in the directory of installed plugins.
 * Errors  ENOTFOUND: why names all directories that were searched. */
int plugin_find(const char *machine, const char *base_directory, char *ret_path, size_t capacity, char *why,
                size_t why_capacity);

#endif
