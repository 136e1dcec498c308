/* SPDX-License-Identifier: Apache-2.0 */
/* builder.h - writes a data directory from one thread while no node runs. `recover` and `backup restore` use this.
 * Entries pass through ring, journal and log as in a running node, so the files are in the same formats.
 * Thread: the caller's, which does the work of the loop, the journal thread and the log thread in turn.
 * Allocates; waits for the disk. */
#ifndef LOCKSTEP_STORAGE_DIRECTORY_BUILDER_H
#define LOCKSTEP_STORAGE_DIRECTORY_BUILDER_H

#include <stddef.h>
#include <stdint.h>

#include "storage/storage.h"

struct builder;

/* Calls storage_open() and returns its errors. The caller holds the directory's lock. options->wake is ignored. */
int builder_open(const struct storage_options *options, struct builder **ret, char *why, size_t why_capacity);
/* The result of storage_open(). Valid until builder_close(). */
const struct storage_recovered *builder_recovered(const struct builder *builder);
void builder_close(struct builder *builder); /* takes NULL */

/* Add the next chunk of a snapshot. Every chunk but the last has chunk_bytes bytes. */
int builder_snapshot(struct builder *builder, const struct storage_snapshot *snapshot, const uint8_t *bytes,
                     size_t count);
/* Call after the last chunk: the log now begins after the snapshot. ECORRUPT: the chunks do not match the snapshot's
 * record. */
int builder_install(struct builder *builder, const struct storage_snapshot *snapshot,
                    const struct storage_install_configuration *configuration);

/* The open storage, for readers. */
struct storage *builder_storage(struct builder *builder);

/* Append a whole, checked entry. ECORRUPT: the entry does not follow the last entry. EFULL: too large for the ring. */
int builder_entry(struct builder *builder, const uint8_t *entry, const struct entry_header *header);
/* Commit all entries and store them durably in data.mdb. */
int builder_finish(struct builder *builder);

/* A sentence about the last error. Every function above may also return EIO, ENOSPC and ENOMEM. */
const char *builder_why(const struct builder *builder);

#endif
