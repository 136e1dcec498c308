/* SPDX-License-Identifier: Apache-2.0 */
/* ballast.h - keeps other programs from taking the disk space that this process will need.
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

/* Hold about wanted_bytes. The ballast claims at most half of the free space, but does not give a claim up because other
 * programs need the space.
 * files_bytes  of this process's lasting files. Their growth comes out of the claim, and what they free returns to it. */
void ballast_resize(uint64_t wanted_bytes, uint64_t files_bytes);

/* Take back what was drawn, as far as it is free. Call this immediately after freeing space, because whatever another
 * program takes meanwhile is lost for good. Returns false if some is still missing. Cheap if nothing is drawn. */
bool ballast_refill(void);

/* The free space of a file system, including the ballast if it lies there. Makes no system call. */
uint64_t ballast_free_bytes(const struct statvfs *disk);

/* Call this when a system call has failed. If errno shows a full disk, some space is released. Returns whether to
 * repeat the call. Preserves errno. */
bool ballast_release_on_enospc(void);

#endif
