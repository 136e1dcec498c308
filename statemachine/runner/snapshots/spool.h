/* SPDX-License-Identifier: Apache-2.0 */
/* spool.h - holds a snapshot in memory, from snapshot_write() until the writer thread has passed the bytes on.
 * A spool grows without copying, and gives its memory back to the system as it is emptied. It is not thread-safe. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_SNAPSHOTS_SPOOL_H
#define LOCKSTEP_STATEMACHINE_RUNNER_SNAPSHOTS_SPOOL_H

#include <stdbool.h>

#include "lockstep/machine.h"

enum { SPOOL_CHUNK_BYTES = 4 << 20 };

/* All zero = empty. */
struct spool {
    struct spool_chunk *first, *last;
};

/* Add bytes at the end. false = the system has no memory, and only a part was added. */
bool spool_add(struct spool *spool, const void *bytes, size_t count);

/* Give all bytes to a writer that cannot fail, and leave the spool empty. to = NULL drops the bytes. */
void spool_drain(struct spool *spool, struct lockstep_writer *to);

/* The number of shared mappings that this process has for spools. It stays true until spools_release(), for which
 * other threads wait. */
unsigned spools_hold(void);
void spools_release(void);

#endif
