/* SPDX-License-Identifier: Apache-2.0 */
/* ring.c - the log's ring buffer. storage/shared_ring/ring_segment.h describes the memory that other processes map.
 *
 * Entries are appended at the tail and dropped at the head. A table of slots maps each index to the entry's position.
 * A truncation clears slots but leaves the bytes in place, as dead bytes. A pin is a position from which a reader in
 * this process still needs the bytes.
 *
 * Thread: the loop writes; any thread reads under a pin. Owns: the segment and its mappings.
 *
 * Head and pins (S6: the writer never waits). The head moves only when a claim needs space, so old entries stay
 * readable as long as possible. The writer stores the head, then loads the pins; a reader stores its pin, then loads
 * the head; all four are seq_cst. So at least one side sees the other's store: either the reader learns that its pin
 * came too late, or the writer sees the pin and keeps the bytes (hazard pointers, Michael 2004). Bytes that the writer
 * once found free therefore stay free, whichever pins follow, and the writer loads the pins again only when those bytes
 * are used up.
 *
 * Readers in other processes hold no pin. They copy an entry and then check the head again; ring_copy() explains why
 * that is enough.
 *
 * Threads other than the loop read a slot as index, fields, index again. The writer clears the index, writes the
 * fields, then sets the index. So a reader notices a slot that is being overwritten.
 * Source: Aeron's log buffers (positions, never pointers), LMAX (sequence claims), io_uring (mapped rings). */
#include "storage/log/ring.h"

#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <unistd.h>
#include <fcntl.h>

#include "base/assert.h"
#include "lockstep/errors.h"

/* A pin holds all bytes at and above its position. This value holds none. */
static const ring_pos PIN_NONE = UINT64_MAX;

struct ring {
    uint8_t *mapping;
    size_t mapping_bytes;
    struct ring_segment *segment; /* the header that other processes read */
    struct ring_map_slot *slots;  /* the slot of an entry is at index % slot_count */
    uint8_t *bytes_at;            /* the entries; mapped twice in a row, so no entry wraps */
    int fd;
    uint64_t bytes;
    uint32_t slot_count, entry_bytes_max;
    bool sealed; /* other processes may map the ring */

    /* Only the loop uses these. The ring holds entries first..last.index; it may drop those up to `released` to make
     * space. */
    ring_pos head, tail;
    struct entry_base before_first, last;
    raft_index first, released, commit;
    uint64_t held_bytes;        /* of entries first..last */
    uint64_t live_bytes;        /* of entries above released */
    uint64_t uncommitted_bytes; /* of entries above commit */
    uint64_t claimed_bytes;     /* 0 = no open claim */
    ring_pos truncated_end;     /* all bytes of truncated entries lie below this position */
    ring_pos limit;             /* the end of the free bytes after the tail, when the pins were last read */

    _Atomic uint64_t pins[RING_PINS];
};

/* Entries are 8-byte aligned. */
static uint64_t ring_align_up(uint64_t bytes)
{
    return (bytes + 7) & ~(uint64_t)7;
}

static struct ring_map_slot *ring_slot_of(const struct ring *ring, raft_index index)
{
    return &ring->slots[index % ring->slot_count];
}

struct ring_slot ring_held(const struct ring *ring, raft_index index)
{
    struct ring_slot slot;
    bool found = ring_map_read(ring_slot_of(ring, index), index, &slot);
    lk_assert(found);
    return slot;
}

/* Create the shared memory segment, map it, and seal it. */
static int reserve_memory(struct ring *ring, uint64_t bytes_at)
{
    ring->fd = ring_segment_make("lockstep-ring", bytes_at + ring->bytes);
    if (ring->fd < 0) return LOCKSTEP_ENOMEM;

    ring->mapping = ring_segment_map(ring->fd, bytes_at, ring->bytes, true);
    if (ring->mapping == NULL) return LOCKSTEP_ENOMEM;
    ring->mapping_bytes = ring_segment_map_bytes(bytes_at, ring->bytes);

    /* Our own writable mapping keeps working. Other processes with the descriptor can neither write nor shrink the
     * memory while someone reads. Kernels before 5.1 have no FUTURE_WRITE; there, no other process gets the
     * descriptor. */
    const int seals = F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_FUTURE_WRITE | F_SEAL_SEAL;
    ring->sealed = fcntl(ring->fd, F_ADD_SEALS, seals) == 0;
    return 0;
}

int ring_open(const struct ring_options *options, struct ring **ret)
{
    bool power_of_two = options->bytes != 0 && (options->bytes & (options->bytes - 1)) == 0;
    if (!power_of_two || options->bytes < RING_BYTES_MIN || options->bytes > RING_BYTES_MAX) return LOCKSTEP_EINVAL;
    if (options->entry_bytes_max < ENTRY_HEADER_BYTES || options->entry_bytes_max > options->bytes / 2) {
        return LOCKSTEP_EINVAL;
    }

    struct ring *ring = calloc(1, sizeof *ring);
    if (ring == NULL) return LOCKSTEP_ENOMEM;
    ring->fd = -1;
    ring->bytes = options->bytes;
    ring->entry_bytes_max = options->entry_bytes_max;
    ring->slot_count = ring_segment_slots(options->bytes);

    uint64_t bytes_at = ring_segment_bytes_at(ring->slot_count);
    int rc = reserve_memory(ring, bytes_at);
    if (rc != 0) goto fail;
    ring->segment = (struct ring_segment *)(void *)ring->mapping;
    ring->slots = (struct ring_map_slot *)(void *)(ring->mapping + RING_SEGMENT_PAGE_BYTES);
    ring->bytes_at = ring->mapping + bytes_at;

    ring->segment->magic = RING_SEGMENT_MAGIC;
    ring->segment->version = FORMAT_WRITTEN(RING_SEGMENT, FORMAT_LEVEL_MIN);
    ring->segment->group = options->group;
    ring->segment->slot_count = ring->slot_count;
    ring->segment->bytes = ring->bytes;
    ring->segment->bytes_at = bytes_at;
    ring->segment->cluster_id = options->cluster_id;
    ring->segment->member_id = options->member_id;
    ring->segment->boot = options->boot;
    ring_word_store(&ring->segment->epoch, 2); /* readers use 0 for "none" */

    for (unsigned i = 0; i < RING_PINS; i++) atomic_init(&ring->pins[i], PIN_NONE);
    ring_start(ring, &(struct entry_base){.next_position = 1});
    *ret = ring;
    return 0;

fail:
    ring_close(ring);
    return rc;
}

void ring_close(struct ring *ring)
{
    if (ring == NULL) return;

    if (ring->mapping != NULL) munmap(ring->mapping, ring->mapping_bytes);
    if (ring->fd >= 0) close(ring->fd);
    free(ring);
}

/* Recompute how far the tail may advance: one ring size past the head or the lowest pin. The caller must have
 * published the head first, or a reader could pin bytes that this function has just declared free. */
static void ring_limit_update(struct ring *ring)
{
    ring_pos lowest = ring->head;
    for (unsigned i = 0; i < RING_PINS; i++) {
        /* seq_cst: pairs with the store in ring_pin(); see the top of this file. */
        ring_pos pin = atomic_load(&ring->pins[i]);
        if (pin < lowest) lowest = pin;
    }

    ring->limit = lowest + ring->bytes;
}

void ring_start(struct ring *ring, const struct entry_base *base)
{
    lk_assert(ring->tail == 0);
    lk_assert(ring->claimed_bytes == 0);

    ring->before_first = *base;
    ring->last = *base;
    ring->first = base->index + 1;
    ring->released = base->index;
    ring->commit = base->index;
    ring_limit_update(ring);

    ring_word_store(&ring->segment->last_index, base->index);
    ring_word_store(&ring->segment->commit, base->index);
}

/* Return how many bytes new entries must leave free for ring_republish().
 *
 * The head cannot pass an uncommitted entry, so dead bytes after such an entry cannot be reused. Repeated
 * truncations could fill the ring with them, and leave no space for the entry that a new leader needs in order to
 * commit. The way out is to copy the uncommitted entries to the tail, and this reserve keeps that possible.
 *
 * Without such dead bytes, no reserve is needed: uncommitted entries take at most a quarter of the ring (R10). */
static uint64_t reserve_bytes(const struct ring *ring)
{
    if (ring->commit == ring->last.index) return 0;
    return ring_held(ring, ring->commit + 1).pos < ring->truncated_end ? ring->uncommitted_bytes : 0;
}

static ring_pos first_held_pos(const struct ring *ring)
{
    return ring->first <= ring->last.index ? ring_held(ring, ring->first).pos : ring->tail;
}

/* Drop the oldest entry, and the dead bytes after it. */
static void ring_drop_first(struct ring *ring)
{
    lk_assert(ring->first <= ring->released);

    /* Remember the dropped entry: after a truncation of all that remain, the next entry must chain to this one. */
    struct ring_slot slot = ring_held(ring, ring->first);
    struct entry_header header;
    memcpy(&header, ring_at(ring, slot.pos), sizeof header);
    ring->before_first = entry_base_after(&header);

    ring_map_clear(ring_slot_of(ring, ring->first));
    ring->held_bytes -= slot.bytes;
    ring->first++;
    ring->head = first_held_pos(ring);
}

static bool slots_full(const struct ring *ring)
{
    return ring->last.index + 1 - ring->first >= ring->slot_count;
}

/* How many bytes certainly fit after the tail. */
static uint64_t free_bytes(const struct ring *ring)
{
    return ring->limit > ring->tail ? ring->limit - ring->tail : 0;
}

/* Move the head until `bytes` and a slot are free for the next entry, or until the head can go no further. */
static void ring_make_space(struct ring *ring, uint64_t bytes)
{
    if (free_bytes(ring) >= bytes && !slots_full(ring)) return;

    /* Drop no more than necessary, so that lagging readers can stay in the ring. */
    ring->head = first_held_pos(ring);
    while (ring->first <= ring->released) {
        bool bytes_fit = ring->tail + bytes - ring->head <= ring->bytes;
        if (bytes_fit && !slots_full(ring)) break;
        ring_drop_first(ring);
    }

    ring_word_store(&ring->segment->head, ring->head); /* seq_cst, before the pins are loaded */
    ring_limit_update(ring);
}

void ring_cluster_set(struct ring *ring, uint64_t cluster_id)
{
    ring->segment->cluster_id = cluster_id;
}

int ring_claim(struct ring *ring, uint32_t bytes, uint8_t **ret)
{
    lk_assert(ring->claimed_bytes == 0);
    lk_assert(bytes >= ENTRY_HEADER_BYTES);
    lk_assert(bytes <= ring->entry_bytes_max);

    uint64_t claim = ring_align_up(bytes);
    uint64_t reserve = reserve_bytes(ring);
    uint64_t need = reserve == 0 ? claim : reserve + 2 * claim; /* the new entry may have to be published again, too */
    ring_make_space(ring, need);
    if (free_bytes(ring) < need || slots_full(ring)) return LOCKSTEP_EFULL;

    ring->claimed_bytes = claim;
    *ret = ring->bytes_at + ring->tail % ring->bytes;
    return 0;
}

/* Make the entry that has been written at the tail visible to readers. */
static void publish_at_tail(struct ring *ring, const struct entry_header *header)
{
    struct ring_slot slot = {.index = header->index,
                             .term = header->term,
                             .pos = ring->tail,
                             .bytes = header->bytes,
                             .header_crc = header->header_crc};

    ring->tail += header->bytes;
    ring->last = entry_base_after(header);
    ring->held_bytes += header->bytes;
    ring->live_bytes += header->bytes;
    ring->uncommitted_bytes += header->bytes;

    ring_map_write(ring_slot_of(ring, header->index), &slot);
    /* Store in this order: entry, slot, tail, index. A reader that loads the index then finds all of them. */
    ring_word_store(&ring->segment->tail, ring->tail);
    ring_word_store(&ring->segment->last_index, header->index);
}

void ring_publish(struct ring *ring, const struct entry_header *header)
{
    lk_assert(ring->claimed_bytes != 0);
    lk_assert(header->bytes <= ring->claimed_bytes);
    lk_assert(header->bytes % 8 == 0);
    lk_assert(entry_chain_check(&ring->last, header) == 0);
    lk_assert(memcmp(ring->bytes_at + ring->tail % ring->bytes, header, sizeof *header) == 0);

    ring->claimed_bytes = 0;
    publish_at_tail(ring, header);
}

void ring_abandon(struct ring *ring)
{
    lk_assert(ring->claimed_bytes != 0);
    ring->claimed_bytes = 0;
}

uint64_t ring_space_bytes(struct ring *ring, uint64_t bytes)
{
    uint64_t reserve = reserve_bytes(ring);
    bytes = MIN(ring_align_up(bytes), ring->bytes);
    ring_make_space(ring, reserve == 0 ? bytes : reserve + 2 * bytes);

    uint64_t capacity = free_bytes(ring);
    if (reserve != 0) capacity = capacity > reserve ? (capacity - reserve) / 2 : 0; /* as in ring_claim() */
    capacity &= ~(uint64_t)7;
    return MIN(capacity, bytes);
}

uint64_t ring_space(struct ring *ring, uint64_t bytes)
{
    uint64_t capacity = ring_space_bytes(ring, bytes);

    /* Small entries may run out of slots before they run out of bytes. Each claim can take the slots of released
     * entries. */
    uint64_t slots = ring->slot_count - (ring->last.index - ring->released);
    return MIN(capacity, slots * ENTRY_HEADER_BYTES);
}

/* The epoch is a sequence lock for readers in other processes. Published entries may change only while the epoch is
 * odd (S2). */
static void assert_epoch_odd(const struct ring *ring)
{
    lk_assert(ring_word_own(&ring->segment->epoch) % 2 == 1);
}

void ring_truncate(struct ring *ring, raft_index index)
{
    assert_epoch_odd(ring);
    lk_assert(ring->claimed_bytes == 0);
    lk_assert(index > ring->commit);

    /* The tail does not move back: a pinned reader may still be using the truncated bytes. */
    ring->truncated_end = ring->tail;
    for (raft_index i = ring->last.index; i >= index; i--) {
        struct ring_slot slot = ring_held(ring, i);
        ring_map_clear(ring_slot_of(ring, i));
        ring->held_bytes -= slot.bytes;
        ring->live_bytes -= slot.bytes;
        ring->uncommitted_bytes -= slot.bytes;
    }
    if (index > ring->last.index) return;

    /* The next entry must chain to the one before `index`, which the ring may already have dropped. */
    ring_word_store(&ring->segment->last_index, index - 1);
    if (index == ring->first) {
        ring->last = ring->before_first;
        return;
    }

    struct entry_header header;
    memcpy(&header, ring_at(ring, ring_held(ring, index - 1).pos), sizeof header);
    ring->last = entry_base_after(&header);
}

void ring_restart(struct ring *ring, const struct entry_base *base)
{
    assert_epoch_odd(ring);
    lk_assert(ring->claimed_bytes == 0);
    lk_assert(base->index > ring->commit);

    /* As in a truncation, positions keep growing and the old bytes stay in place for readers that have pinned them. */
    for (raft_index i = ring->first; i <= ring->last.index; i++) ring_map_clear(ring_slot_of(ring, i));
    ring->before_first = *base;
    ring->last = *base;
    ring->first = base->index + 1;
    ring->released = base->index;
    ring->commit = base->index;
    ring->held_bytes = 0;
    ring->live_bytes = 0;
    ring->uncommitted_bytes = 0;
    ring->truncated_end = ring->tail;

    ring_word_store(&ring->segment->last_index, base->index);
    ring_word_store(&ring->segment->commit, base->index);
}

int ring_republish(struct ring *ring, raft_index first)
{
    assert_epoch_odd(ring);
    lk_assert(ring->claimed_bytes == 0);
    lk_assert(first > ring->commit);

    /* Obtain the space for all copies first. Moving only some entries would put their positions out of index order. */
    raft_index last = ring->last.index;
    uint64_t bytes = 0;
    for (raft_index i = first; i <= last; i++) bytes += ring_held(ring, i).bytes;
    ring_make_space(ring, bytes);
    if (free_bytes(ring) < bytes) return LOCKSTEP_EFULL;

    for (raft_index i = first; i <= last; i++) {
        struct ring_slot slot = ring_held(ring, i);
        struct entry_header header;
        ring_pos pos = ring->tail;
        ring_write(ring->bytes_at + pos % ring->bytes, ring_at(ring, slot.pos), slot.bytes);
        memcpy(&header, ring_at(ring, pos), sizeof header);

        /* publish_at_tail() counts the entry again. */
        ring->held_bytes -= slot.bytes;
        ring->live_bytes -= slot.bytes;
        ring->uncommitted_bytes -= slot.bytes;
        publish_at_tail(ring, &header);
    }
    return 0;
}

void ring_epoch_begin(struct ring *ring)
{
    uint64_t epoch = ring_epoch(ring);
    lk_assert(epoch % 2 == 0);
    ring_word_store(&ring->segment->epoch, epoch + 1);
}

void ring_epoch_end(struct ring *ring, raft_term term, bool leads)
{
    assert_epoch_odd(ring);
    struct ring_segment *segment = ring->segment;

    /* Another leader counts heartbeat rounds from 0. */
    if (term != ring_word_own(&segment->term) || leads != ring_word_own(&segment->leads)) {
        ring_word_store(&segment->round, 0);
    }

    ring_word_store(&segment->term, term);
    ring_word_store(&segment->leads, leads);
    ring_word_store(&segment->epoch, ring_epoch(ring) + 1);
}

uint64_t ring_epoch(const struct ring *ring)
{
    return ring_word_own(&ring->segment->epoch);
}

void ring_beat(struct ring *ring, uint64_t round)
{
    ring_word_store(&ring->segment->round, round);
    ring_word_store(&ring->segment->beat, ring_word_own(&ring->segment->beat) + 1);
}

void ring_sleeps(struct ring *ring, bool asleep)
{
    ring_sleeps_store(&ring->segment->sleeps, asleep);
}

int ring_fd(const struct ring *ring)
{
    return ring->sealed ? ring->fd : -1;
}

void ring_commit(struct ring *ring, raft_index commit)
{
    lk_assert(commit <= ring->last.index);
    if (commit <= ring->commit) return;

    while (ring->commit < commit) {
        ring->commit++;
        ring->uncommitted_bytes -= ring_held(ring, ring->commit).bytes;
    }
    ring_word_store(&ring->segment->commit, commit);
}

void ring_release(struct ring *ring, raft_index stored)
{
    lk_assert(stored <= ring->commit);

    while (ring->released < stored) {
        ring->released++;
        ring->live_bytes -= ring_held(ring, ring->released).bytes;
    }
}

int ring_find(const struct ring *ring, raft_index index, struct ring_slot *ret)
{
    return ring_map_read(ring_slot_of(ring, index), index, ret) ? 0 : LOCKSTEP_ENOTFOUND;
}

struct entry_base ring_last(const struct ring *ring)
{
    return ring->last;
}

raft_index ring_first_index(const struct ring *ring)
{
    return ring->first;
}

uint64_t ring_batch(const struct ring *ring, raft_index first, raft_index last, uint64_t budget_bytes,
                    raft_index *ret_last)
{
    if (first < ring->first || first > ring->last.index || last < first) return 0;
    if (last > ring->last.index) last = ring->last.index;

    struct ring_slot slot = ring_held(ring, first);
    ring_pos start = slot.pos, end = slot.pos + slot.bytes;
    raft_index index = first;

    while (index < last) {
        slot = ring_held(ring, index + 1);
        if (slot.pos != end) break; /* dead bytes lie in between */
        if (slot.pos + slot.bytes - start > budget_bytes) break;
        end = slot.pos + slot.bytes;
        index++;
    }

    *ret_last = index;
    return end - start;
}

const uint8_t *ring_at(const struct ring *ring, ring_pos pos)
{
    return ring->bytes_at + pos % ring->bytes;
}

int ring_pin(struct ring *ring, unsigned owner, ring_pos pos)
{
    lk_assert(owner < RING_PINS);
    lk_assert(pos != PIN_NONE);

    ring_pos before = atomic_load_explicit(&ring->pins[owner], memory_order_relaxed);
    /* seq_cst: this store comes before the load of the head; see the top of this file. The store is also a release,
     * for bytes that the owner gives up: the owner has read them before the writer loads the pin and overwrites
     * them. */
    atomic_store(&ring->pins[owner], pos);
    if (before <= pos) return 0; /* the old pin already held these bytes */
    if (ring_word_load(&ring->segment->head) <= pos) return 0;

    /* The pin came too late: the writer may already be reusing these bytes. */
    atomic_store(&ring->pins[owner], before);
    return LOCKSTEP_ELAPPED;
}

void ring_unpin(struct ring *ring, unsigned owner)
{
    lk_assert(owner < RING_PINS);
    atomic_store(&ring->pins[owner], PIN_NONE);
}

ring_pos ring_pinned(const struct ring *ring, unsigned owner)
{
    lk_assert(owner < RING_PINS);
    return atomic_load_explicit(&ring->pins[owner], memory_order_relaxed); /* for diagnostics only */
}

void ring_status_read(const struct ring *ring, struct ring_status *ret)
{
    ring_pos head = first_held_pos(ring);
    *ret = (struct ring_status){.head = head,
                                .tail = ring->tail,
                                .bytes = ring->bytes,
                                .live_bytes = ring->live_bytes,
                                .dead_bytes = ring->tail - head - ring->held_bytes};
}
