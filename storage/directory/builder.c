/* SPDX-License-Identifier: Apache-2.0 */
/* builder.c - fills a data directory by running the storage code of a node on a single thread.
 *
 * The builder plays the event loop: it publishes entries in the ring, persists them and commits them. After each
 * step, it calls the work functions of the journal thread and the log thread until they are idle.
 *
 * Those functions sometimes wait in order to batch more entries. Nothing can arrive meanwhile, so the builder gives
 * them a simulated clock, and advances that clock instead of sleeping. */
#include "storage/directory/builder.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "storage/snapshot/file.h"

enum { PERSIST_BYTES = 1 << 20 /* approximate size of a frame */ };

static const uint64_t LATER_NS = 1000000000ull; /* longer than any work function waits for more entries */

struct builder {
    struct storage *storage;
    struct storage_recovered recovered;
    struct ring *ring;
    uint32_t entry_bytes_max;
    struct storage_hard_state hard_state;
    uint64_t seq;         /* of the newest persist */
    uint64_t now_ns;      /* the simulated clock */
    raft_index persisted; /* newest submitted entry */
    uint64_t unsubmitted_bytes;
    char why[512];
};

static void no_wake(void *context, enum storage_thread thread)
{
    (void)context;
    (void)thread; /* builder_work() does all pending work anyway */
}

__attribute__((format(printf, 3, 4))) static int builder_refuse(struct builder *b, int rc, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(b->why, sizeof b->why, format, arguments);
    va_end(arguments);
    return rc;
}

int builder_open(const struct storage_options *options, struct builder **ret, char *why, size_t why_capacity)
{
    struct storage_options own = *options;
    struct builder *b = calloc(1, sizeof *b);
    if (b == NULL) return text_fail(LOCKSTEP_ENOMEM, why, why_capacity, "out of memory; free some memory");

    own.wake = no_wake;
    int rc = storage_open(&own, &b->storage, &b->recovered, why, why_capacity);
    if (rc != 0) {
        free(b);
        return rc;
    }

    b->ring = storage_ring(b->storage);
    uint64_t largest = own.ring_bytes / RING_PER_UNCOMMITTED;
    b->entry_bytes_max = largest < own.entry_bytes_max ? (uint32_t)largest : own.entry_bytes_max;
    b->hard_state = b->recovered.hard_state;
    b->persisted = b->recovered.last.index;
    storage_commit(b->storage, b->recovered.commit);

    *ret = b;
    return 0;
}

void builder_close(struct builder *b)
{
    if (b == NULL) return;
    storage_close(b->storage);
    free(b);
}

const char *builder_why(const struct builder *b)
{
    return b->why;
}

const struct storage_recovered *builder_recovered(const struct builder *b)
{
    return &b->recovered;
}

struct storage *builder_storage(struct builder *b)
{
    return b->storage;
}

/* Do the work of the journal thread and the log thread until both are idle. */
static int builder_work(struct builder *b)
{
    const char *why = "";

    b->now_ns += LATER_NS;
    while (storage_journal_work(b->storage, b->now_ns) == 0) continue;
    storage_reclaim(b->storage);

    /* Stop only after two idle calls in a row: a transaction that moves the checkpoint can make space for another. */
    int idle_calls = 0;
    while (idle_calls < 2) {
        bool has_worked = storage_log_work(b->storage, b->now_ns) == 0;
        idle_calls = has_worked ? 0 : idle_calls + 1;
        b->now_ns += LATER_NS;
    }
    storage_reclaim(b->storage);

    int rc = storage_failed(b->storage, &why);
    if (rc != 0) return builder_refuse(b, rc, "%s", why);

    struct storage_status status;
    storage_status_read(b->storage, &status);
    if (status.journal_full)
        return builder_refuse(b, LOCKSTEP_ENOSPC, "no space for the journal; free some disk space");
    if (status.log_stalled)
        return builder_refuse(b, LOCKSTEP_ENOSPC, "no space for data.mdb to grow; free some disk space");
    return 0;
}

/* Make the published entries durable, and commit them: no other member takes part. */
static int builder_persist(struct builder *b)
{
    raft_index last = ring_last(b->ring).index;
    if (last == b->persisted) return builder_work(b);

    const struct storage_persist persist = {
        .seq = ++b->seq, .first = b->persisted + 1, .last = last, .has_hard_state = true, .hard_state = b->hard_state};
    storage_persist(b->storage, &persist);
    b->persisted = last;
    b->unsubmitted_bytes = 0;

    /* The first round of work writes the entries to the journal. The second, after the commit, moves them to
     * data.mdb. */
    int rc = builder_work(b);
    if (rc != 0) return rc;

    storage_commit(b->storage, last);
    return builder_work(b);
}

int builder_snapshot(struct builder *b, const struct storage_snapshot *snapshot, const uint8_t *bytes, size_t count)
{
    struct storage_incoming held;
    bool is_idle = storage_incoming(b->storage, &held);
    lk_assert(is_idle); /* builder_work() has finished every command */
    uint64_t before = snapshot_same(&held.snapshot, snapshot) ? held.offset : 0;
    uint32_t discarded = held.discarded;

    int rc = storage_install_chunk(b->storage, snapshot, before, bytes, count);
    if (rc != 0)
        return builder_refuse(b, LOCKSTEP_ECORRUPT, "byte %" PRIu64 " of the snapshot cannot have a chunk of %zu bytes",
                              before, count);

    rc = builder_work(b);
    if (rc != 0) return rc;

    /* The write has no return code. The offset and the count of discarded snapshots show the outcome. */
    is_idle = storage_incoming(b->storage, &held);
    lk_assert(is_idle);
    if (held.offset == before + count) return 0;
    if (held.discarded != discarded)
        return builder_refuse(b, LOCKSTEP_ECORRUPT, "the snapshot does not match its checksum");
    return builder_refuse(b, LOCKSTEP_ENOSPC, "no space for the snapshot of %" PRIu64 " bytes; free some disk space",
                          snapshot->bytes);
}

int builder_install(struct builder *b, const struct storage_snapshot *snapshot,
                    const struct storage_install_configuration *configuration)
{
    struct storage_incoming held;
    struct entry_base base;
    if (!storage_incoming(b->storage, &held) || !held.complete || held.snapshot.base.index != snapshot->base.index)
        return builder_refuse(b, LOCKSTEP_ECORRUPT, "the snapshot is incomplete or corrupt");

    int rc = 0;
    if (snapshot->base.term > b->hard_state.term) { /* a member's term is at least the term of its log */
        b->hard_state = (struct storage_hard_state){.term = snapshot->base.term};
        const struct storage_persist persist = {.seq = ++b->seq, .has_hard_state = true, .hard_state = b->hard_state};
        storage_persist(b->storage, &persist);
        rc = builder_work(b);
    }
    if (rc != 0) return rc;

    storage_install(b->storage, configuration);
    rc = builder_work(b);
    if (rc != 0) return rc;

    ring_epoch_begin(b->ring);
    bool done = storage_install_done(b->storage, &base);
    ring_epoch_end(b->ring, b->hard_state.term, false);
    if (!done) return builder_refuse(b, LOCKSTEP_ENOSPC, "no space to install the snapshot; free some disk space");

    b->persisted = base.index;
    return builder_work(b);
}

/* Claim ring space for an entry. Earlier entries are persisted first if they fill a frame, or if space is short. */
static int builder_claim(struct builder *b, uint32_t bytes, uint8_t **ret)
{
    if (b->unsubmitted_bytes + bytes > PERSIST_BYTES || !storage_persist_fits(b->storage, bytes)) {
        int rc = builder_persist(b);
        if (rc != 0) return rc;
    }

    if (bytes > b->entry_bytes_max || !storage_persist_fits(b->storage, bytes) || ring_claim(b->ring, bytes, ret) != 0)
        return builder_refuse(
            b, LOCKSTEP_EFULL,
            "an entry of %" PRIu32 " bytes does not fit; increase [limits] ring and [storage] journal", bytes);

    b->unsubmitted_bytes += bytes;
    return 0;
}

int builder_entry(struct builder *b, const uint8_t *entry, const struct entry_header *header)
{
    uint8_t *to;
    struct entry_base last = ring_last(b->ring);
    int rc = entry_chain_check(&last, header);
    if (rc != 0)
        return builder_refuse(b, rc, "entry %" PRIu64 " does not follow entry %" PRIu64, header->index, last.index);

    rc = builder_claim(b, header->bytes, &to);
    if (rc != 0) return rc;
    memcpy(to, entry, header->bytes);
    ring_publish(b->ring, header);

    /* A backup has no hard state. Derive the term from the log, since Raft requires it to be at least the last
     * entry's. */
    if (header->term > b->hard_state.term) b->hard_state = (struct storage_hard_state){.term = header->term};
    return 0;
}

int builder_finish(struct builder *b)
{
    const raft_index last = ring_last(b->ring).index;
    int rc = builder_persist(b);

    /* With nothing new to persist, builder_persist() commits nothing, but recovery may have left entries in the
     * ring. */
    if (rc == 0 && storage_stored(b->storage) != last) {
        storage_commit(b->storage, last);
        rc = builder_work(b);
    }

    if (rc != 0 || storage_stored(b->storage) == last) return rc;
    return builder_refuse(b, LOCKSTEP_EIO, "entry %" PRIu64 " did not reach data.mdb", last);
}
