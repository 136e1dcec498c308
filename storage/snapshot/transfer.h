/* SPDX-License-Identifier: Apache-2.0 */
/* transfer.h - carries the pairs of a snapshot's SSTables to another member, as one stream of bytes (DK10).
 *
 *   stream  a frame with the struct lsm_totals of all pairs, and then a frame for each batch (lsm/batch.h)
 *   frame   0 size of the content u32  4 size of the padding u32  8 the content, and the padding
 *
 * The receiver asks for ranges of offsets instead of keys, so many requests can be in flight. The stream is made on
 * demand, and its size is unknown until the end. This header is for the donor; storage_install_pairs() receives.
 * Thread: one for each export. */
#ifndef LOCKSTEP_STORAGE_SNAPSHOT_TRANSFER_H
#define LOCKSTEP_STORAGE_SNAPSHOT_TRANSFER_H

#include "storage/snapshot/snapshot.h"

/* A receiver may request this many chunks' worth of the stream ahead of the first byte that it still needs. */
enum { TRANSFER_WINDOW_CHUNKS = 128 };
#define TRANSFER_SIZE_UNKNOWN UINT64_MAX

/* Whether the pins of replaced snapshots must end to free disk space. A pin shares most SSTables with the manifest in
 * force, so a lack of space alone is no reason. Any thread. */
bool storage_needs_pinned_space(struct storage *storage);

/* Report that the pairs of this manifest could not be read, so that its files are checked or replaced. Returns rc. */
int storage_export_failed(struct storage *storage, const struct manifest *manifest, int rc);

struct storage_export;

/* Allocates a window, and opens the files of the pinned manifest. ENOMEM; any other error means that an SSTable cannot
 * be read, and the storage then checks its files. */
int storage_export_open(struct storage *storage, const struct manifest *manifest, struct storage_export **ret);
void storage_export_close(struct storage_export *export); /* takes NULL */

/* Whether a read may begin at this offset: it is at most a window away from the furthest read so far. */
bool storage_export_reaches(const struct storage_export *export, uint64_t offset);

/* Read at an offset that the export reaches. Fills `to`, except at the end. Errors as above; they are final.
 * capacity  at most SNAPSHOT_CHUNK_BYTES */
int storage_export_read(struct storage_export *export, uint64_t offset, void *to, size_t capacity, size_t *ret_count);

/* The size of the stream, or TRANSFER_SIZE_UNKNOWN. It is known at the latest when a read has reached the end. */
uint64_t storage_export_bytes(const struct storage_export *export);

#endif
