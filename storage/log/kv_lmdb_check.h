/* SPDX-License-Identifier: Apache-2.0 */
/* kv_lmdb_check.h - check a data.mdb before LMDB maps the file, so that LMDB never follows a bad page number out of the
 * file.
 * Thread: the opener's. Only reads, with pread. */
#ifndef LOCKSTEP_STORAGE_LOG_KV_LMDB_CHECK_H
#define LOCKSTEP_STORAGE_LOG_KV_LMDB_CHECK_H

#include <stddef.h>
#include <stdint.h>

/* Checks the meta pages, the file's size, every page of every tree, and the list of free pages. Keys and values are
 * checked later, by the functions that read them.
 * path  for the error text
 * why   on error, a sentence with the file, the page and the next step
 * ECORRUPT, EVERSION, EIO, ENOMEM. Cost: reads every page except those of large values. Needs a bit of memory for
 * each page. */
int kv_lmdb_check(int fd, const char *path, uint64_t file_bytes, uint64_t *ret_page_bytes, char *why,
                  size_t why_capacity);

#endif
