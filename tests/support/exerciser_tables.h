/* SPDX-License-Identifier: Apache-2.0 */
/* exerciser_tables.h - the SSTables of the exerciser's snapshots. Like a snapshot's bytes, its pairs follow from the
 * checksum of its entry, so they can be checked after any crash. Some snapshots have no SSTables. */
#ifndef LOCKSTEP_TESTS_SUPPORT_EXERCISER_TABLES_H
#define LOCKSTEP_TESTS_SUPPORT_EXERCISER_TABLES_H

#include "tests/support/store.h"

/* Within a snapshot: flush the differences from the newest snapshot. An error fails the snapshot. */
void exerciser_tables_flush(struct store *store, uint32_t crc);

/* Give the complete incoming snapshot its SSTable. Returns an error of the disk. */
int exerciser_tables_receive(struct store *store, uint32_t crc);

/* Do at most this many steps of the background work. */
void exerciser_tables_work(struct store *store, unsigned steps);

/* Check that state/ has exactly the files in force, and that they hold the newest snapshot's pairs. Returns NULL, or
 * what is wrong. */
const char *exerciser_tables_check(struct store *store);

#endif
