/* SPDX-License-Identifier: Apache-2.0 */
/* kv_lmdb_check.h - check a data.mdb before LMDB maps the file, so that LMDB never follows a bad page number out of the
 * file.
 * Thread: the opener's, or the writer's. Only reads. */
#ifndef LOCKSTEP_STORAGE_LOG_KV_LMDB_CHECK_H
#define LOCKSTEP_STORAGE_LOG_KV_LMDB_CHECK_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Checks the meta pages, the file's size, every page of every tree, and the list of free pages. Keys and values are
 * checked later, by the functions that read them.
 * path  for the error text
 * why   on error, a sentence with the file, the page and the next step
 * ECORRUPT, EVERSION, EIO, ENOMEM. Cost: reads every page except those of large values. Needs one bit of memory for
 * each page. */
int kv_lmdb_check(int fd, const char *path, uint64_t file_bytes, uint64_t *ret_page_bytes, char *why,
                  size_t why_capacity);

/* The committed state of an open map, whose meta pages are known to be good. */
struct lmdb_view {
    const uint8_t *mapping;
    uint64_t page_bytes;
    unsigned meta_page; /* the newer one */
};

struct lmdb_keys {
    uint64_t first, last;
};

/* LMDB copies a page to the heap before a change, so a corrupt offset would overwrite other memory. These two
 * functions check the pages that a write transaction is about to copy. ECORRUPT. They allocate nothing. */

/* The pages of the free list. */
int kv_lmdb_check_free_list(const struct lmdb_view *view);

/* The pages from the root to a key.
 * erases  also their neighbours, which LMDB may merge with them
 * ret     the range of keys that lead through the same pages */
int kv_lmdb_check_path(const struct lmdb_view *view, const char *table, uint64_t key, bool erases,
                       struct lmdb_keys *ret);

#endif
