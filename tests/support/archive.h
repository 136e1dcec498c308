/* SPDX-License-Identifier: Apache-2.0 */
/* archive.h - replaces the peers in tests of one storage. The archive keeps every entry that was ever appended,
 * and finds an entry by its name (J7). */
#ifndef LOCKSTEP_TESTS_SUPPORT_ARCHIVE_H
#define LOCKSTEP_TESTS_SUPPORT_ARCHIVE_H

#include "tests/support/store.h"

/* Add the ring's entries from index `first` on to the archive. */
void archive_ring(const struct store *store, raft_index first);
void archive_forget(void);

/* Call store_open() and supply missing entries as a peer would: the named entry, and the entries that it leads to.
 * Returns the last attempt's code. ret_asked is the number of entries that were missing. */
int archive_open_store(struct store *store, uint32_t *ret_asked);

#endif
