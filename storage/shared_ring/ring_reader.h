/* SPDX-License-Identifier: Apache-2.0 */
/* ring_reader.h - reads the ring of another process on this host, without trusting its content.
 * Thread: any, but a reader serves a single thread at a time. Owns: read-only mappings of the segment, and the
 * mapping of a page.
 * The rules S1 to S6 are in proto/README.md. Most important for a change: every number is checked before it is used
 * (S5), and after entries were copied, head and epoch are loaded again (S1, S3). The content of copied entries is not
 * checked here. Check it like bytes from a socket. */
#ifndef LOCKSTEP_STORAGE_SHARED_RING_RING_READER_H
#define LOCKSTEP_STORAGE_SHARED_RING_RING_READER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/ids.h"
#include "storage/shared_ring/ring_segment.h"

struct ring_reader;

/* The node that owns the ring. Read once, when the ring is opened. */
struct ring_identity {
    uint32_t group;
    uint64_t cluster_id;
    raft_member member_id;
    uint64_t boot;
    uint64_t bytes;
};

/* Map the segment of fd. fd still belongs to the caller and may be closed immediately. Allocates.
 * EINVAL: fd is not a memfd with the seals SHRINK, GROW and FUTURE_WRITE, has holes, or its header contradicts its
 * size; EVERSION: a segment with another layout; ENOMEM. */
int ring_reader_open(int fd, struct ring_reader **ret);
void ring_reader_close(struct ring_reader *reader); /* accepts NULL */
struct ring_identity ring_reader_identity(const struct ring_reader *reader);

/* The ring's header at a moment, all under the same epoch (S3). commit <= last_index, head <= tail, and entry
 * last_index ends at or below tail. */
struct ring_view {
    uint64_t epoch; /* even and not 0 */
    raft_term term;
    bool leads;
    ring_pos head, tail;
    raft_index commit, last_index;
    uint64_t beat, round;
};

/* Load the ring's header. O(1), with a limited number of attempts.
 * EUNAVAILABLE: the writer is changing the header or stopped while it did; try again later. ECORRUPT: invalid
 * content; end the connection. */
int ring_reader_look(const struct ring_reader *reader, struct ring_view *ret);

/* Find the place of entry `index`. O(1).
 * ENOTFOUND: the entry is above view->last_index; ELAPPED: the entry has left the ring, read the log; EUNAVAILABLE:
 * the epoch has changed, take a new view; ECORRUPT: invalid content. */
int ring_reader_find(const struct ring_reader *reader, const struct ring_view *view, raft_index index,
                     struct ring_slot *ret);

struct ring_entries {
    raft_index last;
    raft_term last_term;
    size_t bytes; /* size of all copied entries */
    ring_pos end; /* position after the last copied entry */
};

/* Copy entries from `first` up to `last` into `to`. The copy ends early at a gap between two entries, or when
 * `capacity` is used up. O(bytes).
 * last     at most view->last_index; for an observer at most view->commit
 * Errors   as ring_reader_find(); ETOOBIG: the first entry does not fit, and ret->bytes is its size (<=
 *          ENTRY_BYTES_MAX). After an error the content of `to` is undefined. */
int ring_reader_copy(const struct ring_reader *reader, const struct ring_view *view, raft_index first, raft_index last,
                     uint8_t *to, size_t capacity, struct ring_entries *ret);

/* Whether the ring has changed since the view was taken. For a reader that is about to sleep. */
bool ring_reader_moved(const struct ring_reader *reader, const struct ring_view *view);

/* The sleep word of the ring's node, for ring_sleeps_look(). */
const ring_word *ring_reader_writer_sleeps(const struct ring_reader *reader);

/* Make the page in which a reader acknowledges entries. The ring's node calls this, keeps the read-only mapping and
 * sends the descriptor to the reader. The caller owns both. */
int ring_reader_page_make(int *ret_fd, const struct ring_reader_page **ret); /* ENOMEM */

/* Map the page, in the reader's process. EINVAL: fd is not a single page with the seals SHRINK and GROW; ENOMEM. fd
 * still belongs to the caller. */
int ring_reader_page_map(int fd, struct ring_reader_page **ret);
void ring_reader_page_unmap(const struct ring_reader_page *page); /* accepts NULL */

#endif
