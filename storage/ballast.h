/* SPDX-License-Identifier: Apache-2.0 */
/* ballast.h - keeps other programs from taking the disk space that this process will need (J12).
 *
 * The ballast is an allocated file without a name, so it vanishes with the process. To this process, its space counts
 * as free: the real disk and LMDB draw on it when a write finds the file system full. Nothing above them needs to know.
 *
 * A process has at most one ballast. Until it is opened, the functions do nothing. Any thread; they wait for the disk. */
#ifndef LOCKSTEP_STORAGE_BALLAST_H
#define LOCKSTEP_STORAGE_BALLAST_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/statvfs.h>

/* Create an empty ballast on the file system of this directory, if that is possible. Call it before starting threads. */
void ballast_open(const char *directory);

/* Hold about this much. The ballast grows to at most half of the free space, but takes back what was drawn from it. */
void ballast_resize(uint64_t bytes);

/* The free space of a file system, including the ballast if it lies there. Makes no system call. */
uint64_t ballast_free_bytes(const struct statvfs *disk);

/* Call this when a system call has failed. If errno shows a full disk, some space is released. Returns whether to
 * repeat the call. Preserves errno. */
bool ballast_yields(void);

#endif
