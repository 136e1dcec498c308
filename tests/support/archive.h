/* SPDX-License-Identifier: Apache-2.0 */
/* archive.h - stands in for the peers in tests of one storage. The archive keeps every block that was ever appended,
 * and finds a block by its name (J7). */
#ifndef LOCKSTEP_TESTS_SUPPORT_ARCHIVE_H
#define LOCKSTEP_TESTS_SUPPORT_ARCHIVE_H

#include "tests/support/store.h"

/* Add the ring's blocks from index `first` on to the archive. */
void archive_ring(const struct store *store, raft_index first);
void archive_forget(void);

/* Call store_open() and supply missing blocks as a peer would: the named block, and the blocks that it leads to.
 * Returns the last attempt's code. ret_asked is the number of blocks that were missing. */
int archive_open_store(struct store *store, uint32_t *ret_asked);

#endif
