/* SPDX-License-Identifier: Apache-2.0 */
/* elf_file.h - reads the facts about a plugin that are needed before it is loaded: its CPU architecture and its
 * shared libraries. The file is untrusted, and may be truncated or corrupt.
 * Thread: any. Nothing here allocates. Source: elf(5). */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_LOADER_ELF_FILE_H
#define LOCKSTEP_STATEMACHINE_RUNNER_LOADER_ELF_FILE_H

#include <elf.h>
#include <stdbool.h>
#include <stdint.h>

#include "storage/directory/version_file.h"

/* A printable name, truncated if necessary. */
struct elf_name {
    char text[96];
};

/* Copy bytes from an offset in the file. Bytes beyond the end of the file read as zero. */
void elf_copy(const struct version_file *file, uint64_t at, void *to, size_t bytes);

/* The string at an offset in the file. */
struct elf_name elf_string(const struct version_file *file, uint64_t at);

/* The same without a copy, at any length and unchecked for display. NULL if the string does not end within the file. */
const char *elf_whole_string(const struct version_file *file, uint64_t at);

/* The CPU architecture, such as "aarch64"; "" if this is not an ELF file. */
struct elf_name elf_architecture(const struct version_file *file);
struct elf_name elf_host_architecture(void);

/* Whether this is an ELF file for another architecture than that of the running binary. */
bool elf_is_foreign(const struct version_file *file);

/* Whether the file ends before its section headers do. It may load all the same. */
bool elf_is_truncated(const struct version_file *file);

/* Whether this is a shared library for the architecture of the running binary, as opposed to a program or data. */
bool elf_is_library(const struct version_file *file);

/* The string of the nth entry with this tag in the dynamic segment, such as DT_RUNPATH; NULL if there is none. */
const char *elf_dynamic_string(const struct version_file *file, int tag, unsigned nth);

/* The name of a symbol version that the file defines, counted from 0. Returns false after the last version. */
bool elf_defined_version(const struct version_file *file, unsigned index, struct elf_name *ret);

/* The name of a shared library that the file needs, counted from 0. Returns false after the last library. */
bool elf_needed_library(const struct version_file *file, unsigned index, struct elf_name *ret);

/* Whether the file needs a sanitizer runtime that works only if the process starts with it. If so, *ret is the name
 * of that library. The name has no directory and no separator, so it is safe as the value of LD_PRELOAD. */
bool elf_needs_preload(const struct version_file *file, struct elf_name *ret);

#endif
