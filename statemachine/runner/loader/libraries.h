/* SPDX-License-Identifier: Apache-2.0 */
/* libraries.h - finds the shared libraries of a plugin as the dynamic linker would, without running any of their code.
 * Thread: any, but only one. Source: ld.so(8). */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_LOADER_LIBRARIES_H
#define LOCKSTEP_STATEMACHINE_RUNNER_LOADER_LIBRARIES_H

#include "statemachine/runner/loader/elf_file.h"

/* Call `found` once for each library that the plugin needs, directly or indirectly. If the search path has several
 * libraries of one name, all of them count. The plugin is untrusted, and may name any path: only shared libraries for
 * this CPU are reported. `fd` is an O_PATH descriptor, which is closed after the call. */
void libraries_find(const struct version_file *plugin, void (*found)(int fd, void *context), void *context);

/* The newest symbol version that the library at this path defines in the same series as `version`. For GLIBCXX_3.4.32,
 * that may be GLIBCXX_3.4.30. Returns "" if there is none, or if the file cannot be read. */
struct elf_name libraries_newest_version(const char *path, const char *version);

#endif
