/* SPDX-License-Identifier: Apache-2.0 */
#include "tests/support/exerciser.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/crc32c.h"
#include "lockstep/errors.h"
#include "storage/snapshot/file.h"
#include "tests/support/exerciser_tables.h"

/* Like an assertion, but prints a sentence, because tests run this code in separate processes. */
#define require(condition, ...)                                                                                        \
    do {                                                                                                               \
        if (condition) break;                                                                                          \
        fprintf(stderr, "%s:%d: ", __FILE__, __LINE__);                                                                \
        fprintf(stderr, __VA_ARGS__);                                                                                  \
        fprintf(stderr, "\n");                                                                                         \
        abort();                                                                                                       \
    } while (0)

/* --- the promise -------------------------------------------------------------------------------------------------- */

static void view_take(struct exerciser_view *view, const struct exerciser_step *step)
{
    if (step->index == 0) {
        view->hard_state = step->hard_state;
        return;
    }
    if (step->install) view->base = step->index;
    lk_assert(step->install || (step->index <= view->last + 1 && step->index < EXERCISER_LOG_MAX));
    view->crcs[step->index] = step->crc;
    view->last = step->index;
}

static bool same_hard_state(const struct exerciser_view *a, const struct exerciser_view *b)
{
    return a->hard_state.term == b->hard_state.term && a->hard_state.vote == b->hard_state.vote;
}

/* Compare the views from the found base on, because compacted entries are no longer visible. */
static bool shows(const struct exerciser_view *found, const struct exerciser_view *expected)
{
    if (found->last != expected->last || found->base > found->last || found->base < expected->base) return false;
    if (!same_hard_state(found, expected)) return false;
    return memcmp(found->crcs + found->base, expected->crcs + found->base,
                  (found->last - found->base + 1) * sizeof found->crcs[0]) == 0;
}

/* Whether `found` may be the state after `count` steps. */
static bool prefix_matches(const struct exerciser_promise *p, const struct exerciser_view *found,
                           const struct exerciser_view *expected, uint32_t count)
{
    bool with_old_log = !p->install.done || count > p->install.steps_before;
    if (with_old_log && shows(found, expected)) return true;
    if (!p->install.asked || (p->install.done && with_old_log)) return false;
    raft_index index = p->install.base.index; /* the install is in LMDB, and overrides the journal's old log */
    return found->base == index && found->last == index && found->crcs[index] == p->install.base.crc &&
           same_hard_state(found, expected);
}

static bool opened_matches(const struct exerciser_promise *p, const struct exerciser_view *found, char *why,
                           size_t capacity)
{
    static struct exerciser_view expected;
    expected = p->opened;
    bool matches = p->acked_count == 0 && prefix_matches(p, found, &expected, 0);
    for (uint32_t i = 0; i < p->step_count && !matches; i++) {
        view_take(&expected, &p->steps[i]);
        matches = i + 1 >= p->acked_count && prefix_matches(p, found, &expected, i + 1);
    }
    if (!matches) {
        snprintf(why, capacity,
                 "base %lu, last %lu, term %lu, vote %lu, stored %lu is no prefix of the %u steps after base %lu, last "
                 "%lu, term %lu, vote %lu, of which %u are acknowledged",
                 (unsigned long)found->base, (unsigned long)found->last, (unsigned long)found->hard_state.term,
                 (unsigned long)found->hard_state.vote, (unsigned long)found->stored, p->step_count,
                 (unsigned long)p->opened.base, (unsigned long)p->opened.last, (unsigned long)p->opened.hard_state.term,
                 (unsigned long)p->opened.hard_state.vote, p->acked_count);
        return false;
    }
    raft_index commit = p->commit;
    if (p->install.asked && found->base == p->install.base.index && commit < found->base) commit = found->base;
    bool fits = found->base >= p->opened.base && found->stored >= p->opened.stored && found->commit >= found->stored &&
                found->commit <= found->last && found->commit <= commit;
    if (!fits)
        snprintf(why, capacity, "base %lu, stored %lu, commit %lu, last %lu, after base %lu, stored %lu, commit %lu",
                 (unsigned long)found->base, (unsigned long)found->stored, (unsigned long)found->commit,
                 (unsigned long)found->last, (unsigned long)p->opened.base, (unsigned long)p->opened.stored,
                 (unsigned long)commit);
    return fits;
}

bool exerciser_promise_take(struct exerciser_promise *p, const struct exerciser_note *note, char *why,
                            size_t why_capacity)
{
    switch (note->type) {
    case EXERCISER_OPENED:
        if (!opened_matches(p, &note->view, why, why_capacity)) return false;
        p->opened = note->view;
        p->step_count = p->acked_count = 0;
        p->commit = note->view.commit;
        memset(&p->install, 0, sizeof p->install);
        return true;
    case EXERCISER_STEP:
        lk_assert(p->step_count < EXERCISER_STEPS_MAX);
        p->steps[p->step_count++] = note->step;
        return true;
    case EXERCISER_ACKED: p->acked_count = note->acked_count; return true;
    case EXERCISER_COMMIT: p->commit = note->commit; return true;
    case EXERCISER_INSTALL_ASKED:
        p->install.base = note->install;
        p->install.asked = true;
        return true;
    case EXERCISER_INSTALL_DONE:
        p->install.done = true;
        p->install.steps_before = p->step_count;
        p->commit = note->install.index;
        return true;
    }
    lk_unreachable();
}

size_t exerciser_note_bytes(const struct exerciser_note *note)
{
    if (note->type != EXERCISER_OPENED) return offsetof(struct exerciser_note, view) + sizeof note->step;
    return offsetof(struct exerciser_note, view) + offsetof(struct exerciser_view, crcs) +
           (note->view.last + 1) * sizeof note->view.crcs[0];
}

static void take(struct exerciser *l, const struct exerciser_note *note)
{
    char why[512];
    require(exerciser_promise_take(l->promise, note, why, sizeof why), "opened: %s", why);
    if (l->noted != NULL) l->noted(l->context, note);
}

/* --- snapshots: their bytes follow from their entry
 * ---------------------------------------------------------------- */

static uint64_t content_bytes(uint32_t crc)
{
    return 1 + crc % 3000;
}

static void content(uint32_t crc, uint8_t *to)
{
    struct random bytes;
    random_seed(&bytes, crc);
    for (uint64_t i = 0; i < content_bytes(crc); i++) to[i] = (uint8_t)random_u64(&bytes);
}

static void check_taken(const struct store *store, struct storage_reader *reader, const uint8_t *expected)
{
    const struct storage_snapshot *is = &store->recovered.snapshot;
    uint8_t bytes[EXERCISER_CONTENT_BYTES_MAX];
    struct storage_content *from;
    size_t at = 0, count = 0;
    int rc = storage_content_open(reader, STORAGE_SNAPSHOT_NEWEST, &from);
    do {
        if (rc == 0) rc = storage_content_read(from, bytes + at, sizeof bytes - at, &count);
        require(rc == 0, "snapshot of entry %lu, after byte %zu: %s", (unsigned long)is->base.index, at,
                lockstep_error_text(rc));
        at += count;
    } while (count > 0);
    storage_content_close(from);
    require(at == content_bytes(is->base.crc) && memcmp(bytes, expected, at) == 0,
            "snapshot of entry %lu has other bytes", (unsigned long)is->base.index);
}

static void check_snapshot(const struct store *store, struct storage_reader *reader)
{
    uint8_t expected[EXERCISER_CONTENT_BYTES_MAX];
    const struct storage_snapshot *is = &store->recovered.snapshot;
    require(store->recovered.base.index <= is->base.index, "compacted beyond the snapshot");
    if (is->base.index == 0) return;
    require(is->base.index <= store->recovered.stored, "a snapshot of an entry that is not stored");
    content(is->base.crc, expected);
    if (is->checksum !=
        crc32c(expected, content_bytes(is->base.crc))) { /* own snapshots are compressed; the leader's are not */
        check_taken(store, reader, expected);
        return;
    }
    require(is->bytes == content_bytes(is->base.crc), "a snapshot of another length");
    for (uint64_t offset = 0; offset < is->bytes;) {
        struct storage_snapshot seen;
        static uint8_t bytes[SNAPSHOT_CHUNK_BYTES_MAX];
        size_t count;
        int rc = storage_chunk_read(reader, STORAGE_SNAPSHOT_NEWEST, offset, &seen, bytes, &count);
        require(rc == 0, "snapshot of entry %lu, byte %lu: %s", (unsigned long)is->base.index, (unsigned long)offset,
                lockstep_error_text(rc));
        require(seen.base.crc == is->base.crc, "the chunk of another snapshot");
        require(memcmp(bytes, expected + offset, count) == 0, "snapshot of entry %lu has other bytes at %lu",
                (unsigned long)is->base.index, (unsigned long)offset);
        offset += count;
    }
}

/* J4: the only snapshot files are the current snapshot and a leader's incoming snapshot. */
static void check_file(void *context, const char *name)
{
    const struct store *store = context;
    char counts[SNAPSHOT_NAME_BYTES];
    if (strncmp(name, "snapshot", 8) != 0 || strcmp(name, SNAPSHOT_NAME_INCOMING) == 0) return;
    snapshot_file_name(counts, store->recovered.snapshot.base.index);
    require(strcmp(name, counts) == 0, "%s was left, %s counts", name, counts);
}

static void check_files(struct store *store)
{
    const struct disk *disk = store->options.disk;
    int rc = disk->list(disk->context, store->options.directory, check_file, store);
    require(rc == 0, "the directory cannot be listed: %s", lockstep_error_text(rc));
}

static void check_runs(const struct storage_recovered *r)
{
    if (r->last.index == r->base.index) {
        require(r->run_count == 0, "terms of no entries");
        return;
    }
    require(r->run_count > 0 && r->runs[0].first_index == r->base.index + 1, "terms begin elsewhere than the log");
    require(r->runs[r->run_count - 1].term == r->last.term, "the last term is not the last entry's");
    for (uint32_t i = 1; i < r->run_count; i++)
        require(r->runs[i].term > r->runs[i - 1].term && r->runs[i].first_index > r->runs[i - 1].first_index,
                "terms do not ascend");
}

/* Entries in LMDB are read through the reader, and the other entries from the ring. */
void exerciser_read(struct exerciser *l, struct exerciser_view *view)
{
    struct store *store = l->store;
    const struct storage_recovered *recovered = &store->recovered;
    struct storage_reader *reader = NULL;
    int rc = storage_reader_open(store->storage, &reader);
    require(rc == 0, "no reader: %s", lockstep_error_text(rc));
    memset(view, 0, sizeof *view);
    view->hard_state = recovered->hard_state;
    view->base = recovered->base.index;
    view->last = recovered->last.index;
    view->stored = recovered->stored;
    view->commit = recovered->commit;
    require(view->last < EXERCISER_LOG_MAX, "entry %lu was never written", (unsigned long)view->last);
    view->crcs[view->base] = recovered->base.crc;
    l->known[view->base] = recovered->base;
    check_snapshot(store, reader);
    check_files(store);
    const char *wrong = exerciser_tables_check(store);
    require(wrong == NULL, "%s", wrong);
    struct entry_base chain = recovered->base;
    for (raft_index i = view->base + 1; i <= view->last; i++) {
        struct entry_header header;
        const uint8_t *entry;
        if (i <= recovered->stored) {
            rc = storage_read(reader, i, &entry, &header);
        } else {
            struct ring_slot slot;
            rc = ring_find(store->ring, i, &slot);
            if (rc == 0) rc = entry_header_read(entry = ring_at(store->ring, slot.pos), slot.bytes, &header);
            if (rc == 0)
                rc = header.header_crc == slot.header_crc ? entry_body_check(entry, &header) : LOCKSTEP_ECORRUPT;
        }
        if (rc == 0) rc = entry_chain_check(&chain, &header);
        require(rc == 0, "entry %lu: %s", (unsigned long)i, lockstep_error_text(rc));
        chain = l->known[i] = entry_base_after(&header);
        view->crcs[i] = header.header_crc;
    }
    storage_reader_close(reader);
    require(recovered->last.crc == view->crcs[view->last], "the last entry is another one");
    check_runs(recovered);
}

/* --- the actions of a node --------------------------------------------------------------------------------------- */

void exerciser_note_acked(struct exerciser *l)
{
    const struct exerciser_promise *p = l->promise;
    uint64_t seq = storage_persisted(l->store->storage);
    uint32_t count = p->acked_count;
    while (count < p->step_count && p->steps[count].seq <= seq) {
        if (p->steps[count].index == 0) l->durable_term = p->steps[count].hard_state.term;
        count++;
    }
    if (count != p->acked_count) take(l, &(struct exerciser_note){.type = EXERCISER_ACKED, .acked_count = count});
}

void exerciser_persist(struct exerciser *l, raft_index first, bool with_hard_state)
{
    struct store *store = l->store;
    uint64_t seq = store_persist(store, first, with_hard_state); /* queued: nothing is written yet */
    struct exerciser_note note = {.type = EXERCISER_STEP, .step = {.hard_state = store->hard_state, .seq = seq}};
    if (with_hard_state) take(l, &note);
    for (raft_index i = first; first != 0 && i <= ring_last(store->ring).index; i++) {
        struct ring_slot slot;
        struct entry_header header;
        int rc = ring_find(store->ring, i, &slot);
        lk_assert(rc == 0);
        memcpy(&header, ring_at(store->ring, slot.pos), sizeof header);
        l->known[i] = entry_base_after(&header);
        note.step = (struct exerciser_step){.index = i, .crc = slot.header_crc, .seq = seq};
        take(l, &note);
    }
}

static bool append_some(struct exerciser *l)
{
    uint64_t count = random_between(l->dice, 1, 4);
    bool any = false;
    for (uint64_t i = 0; i < count; i++) {
        uint32_t bytes =
            (uint32_t)random_below(l->dice, random_chance(l->dice, 1, 8) ? 12000 : l->mood.entry_bytes_max);
        if (!store_append(l->store, l->store->hard_state.term, bytes, random_u64(l->dice))) break;
        any = true;
    }
    return any;
}

static void do_append(struct exerciser *l)
{
    raft_index first = ring_last(l->store->ring).index + 1;
    if (append_some(l)) exerciser_persist(l, first, false);
}

static void do_term(struct exerciser *l)
{
    l->store->hard_state.term += random_between(l->dice, 1, 3);
    l->store->hard_state.vote = random_below(l->dice, 3);
    exerciser_persist(l, 0, true);
}

static void do_vote(struct exerciser *l)
{
    if (l->store->hard_state.vote != 0) return;
    l->store->hard_state.vote = random_between(l->dice, 1, 3);
    exerciser_persist(l, 0, true);
}

/* A new leader overwrites uncommitted entries. */
static void do_truncate(struct exerciser *l)
{
    struct store *store = l->store;
    raft_index last = ring_last(store->ring).index, commit = l->promise->commit;
    if (last <= commit || !storage_persist_fits(store->storage, 4 * 12100)) return;
    if (ring_space(store->ring, 4 * 12100) < 4 * 12100) return;
    raft_index first = random_between(l->dice, commit + 1, last);
    store->hard_state.term++;
    store->hard_state.vote = 0;
    store_truncate(store, first);
    bool any = append_some(l);
    lk_assert(any);
    exerciser_persist(l, first, true);
}

static void do_commit(struct exerciser *l)
{
    raft_index last = ring_last(l->store->ring).index;
    if (last <= l->promise->commit) return;
    raft_index commit =
        random_between(l->dice, l->promise->commit, last); /* need not be durable here: two peers hold the entry */
    take(l, &(struct exerciser_note){.type = EXERCISER_COMMIT, .commit = commit});
    storage_commit(l->store->storage, commit);
}

static void do_republish(struct exerciser *l)
{
    struct ring *ring = l->store->ring;
    if (ring_last(ring).index <= l->promise->commit) return;
    ring_epoch_begin(ring);
    (void)ring_republish(ring, l->promise->commit + 1);
    ring_epoch_end(ring, l->store->hard_state.term, false);
}

/* This node takes a snapshot at some committed entry, and may break it off. */
static void do_snapshot(struct exerciser *l)
{
    uint8_t bytes[EXERCISER_CONTENT_BYTES_MAX];
    struct storage *storage = l->store->storage;
    struct storage_status status;
    struct ring_slot slot;
    storage_status_read(storage, &status);
    if (l->promise->commit <= status.snapshot || storage_installing(storage) || status.tables.delays_flushes) return;
    raft_index index = random_between(l->dice, status.snapshot + 1, l->promise->commit);
    if (ring_find(l->store->ring, index, &slot) != 0 || l->known[index].crc != slot.header_crc) return;
    if (storage_snapshot_begin(storage, &l->known[index]) != 0) return;
    uint64_t count = content_bytes(l->known[index].crc);
    content(l->known[index].crc, bytes);
    exerciser_tables_flush(l->store, l->known[index].crc);
    for (uint64_t at = 0; at < count;) {
        uint64_t now = random_between(l->dice, 1, count - at);
        if (storage_snapshot_write(storage, bytes + at, now) != 0) break;
        at += now;
        if (random_chance(l->dice, 1, 4)) store_run_log(l->store, 0);
    }
    (void)storage_snapshot_end(storage, random_chance(l->dice, 9, 10));
    l->counts.snapshots++;
}

/* Choose the leader's snapshot for this run. Either the local log conflicts with the snapshot or ends before it, or
 * the snapshot's transfer began in an earlier run and resumes. */
static void choose_offer(struct exerciser *l)
{
    uint8_t bytes[EXERCISER_CONTENT_BYTES_MAX];
    struct storage_incoming held;
    struct entry_base last = ring_last(l->store->ring);
    raft_index commit = l->promise->commit;
    struct storage_snapshot *offered = &l->offered;
    *offered = (struct storage_snapshot){.base = last};
    offered->base.index = last.index > commit && random_chance(l->dice, 1, 2)
                              ? random_between(l->dice, commit + 1, last.index)
                              : last.index + random_between(l->dice, 1, 20);
    offered->base.term = l->store->hard_state.term;
    offered->base.crc = (uint32_t)random_u64(l->dice);
    offered->bytes = content_bytes(offered->base.crc);
    content(offered->base.crc, bytes);
    offered->checksum = crc32c(bytes, offered->bytes);
    if (storage_incoming(l->store->storage, &held) && held.offset > 0 && !held.complete &&
        held.snapshot.base.index > commit && held.snapshot.base.term <= l->store->hard_state.term) {
        *offered = held.snapshot;
        l->counts.resumed++;
    }
}

/* Receive the next chunk of the leader's snapshot, or take the next step of the install. */
static void do_install(struct exerciser *l)
{
    static const struct storage_install_configuration none;
    uint8_t bytes[EXERCISER_CONTENT_BYTES_MAX];
    struct storage *storage = l->store->storage;
    struct storage_incoming held;
    if (l->promise->install.asked) return;
    if (l->offered.base.index == 0) choose_offer(l);
    if (l->offered.base.index <= l->promise->commit) {
        if (storage_incoming(storage, &held)) storage_install_drop(storage);
        l->offered.base.index = 0;
        return;
    }
    if (!storage_incoming(storage, &held)) return;
    bool ours = held.snapshot.base.crc == l->offered.base.crc;
    if (!ours || !held.complete) {
        uint64_t offset = ours ? held.offset : 0, left = l->offered.bytes - offset;
        content(l->offered.base.crc, bytes);
        int rc = storage_install_chunk(storage, &l->offered, offset, bytes + offset, left < 512 ? left : 512);
        require(rc == 0, "a chunk was refused: %s", lockstep_error_text(rc));
        return;
    }
    /* The core makes the term durable before an install. Entries and votes need not be durable. */
    if (l->store->hard_state.term != l->durable_term) return;
    if (exerciser_tables_receive(l->store, l->offered.base.crc) != 0) return;
    take(l, &(struct exerciser_note){.type = EXERCISER_INSTALL_ASKED, .install = l->offered.base});
    storage_install(storage, &none);
}

static void look_for_install(struct exerciser *l)
{
    struct entry_base base;
    struct ring *ring = l->store->ring;
    ring_epoch_begin(ring);
    bool done = storage_install_done(l->store->storage, &base);
    ring_epoch_end(ring, l->store->hard_state.term, false);
    if (!done) return;
    require(base.index == l->offered.base.index && ring_last(ring).crc == base.crc, "another snapshot was installed");
    l->known[base.index] = base;
    take(l, &(struct exerciser_note){.type = EXERCISER_INSTALL_DONE, .install = base});
    take(l, &(struct exerciser_note){
                .type = EXERCISER_STEP,
                .step = {.index = base.index, .crc = base.crc, .seq = l->store->seq, .install = true}});
    l->counts.installs++;
}

/* --- a run ------------------------------------------------------------------------------------------------------- */

void exerciser_options(struct store *store)
{
    store->options.chunk_bytes = 512;
    store->options.keep_bytes = 4000;
}

static void choose_mood(struct exerciser *l)
{
    static const struct {
        uint32_t term, truncate, commit, republish, log, journal, idle, append, snapshot, install, entry_bytes_max;
    } moods[] = {
        {2, 2, 2, 1, 2, 2, 1, 4, 1, 0, 900},   /* a bit of everything */
        {1, 1, 0, 1, 1, 4, 1, 12, 0, 0, 6000}, /* nothing is committed: the ring fills */
        {8, 1, 0, 1, 2, 8, 1, 2, 0, 1,
         6000}, /* terms and votes, no commits: the checkpoint cannot move, so the journal relocates entries */
        {1, 4, 4, 0, 4, 1, 0, 8, 2, 0,
         300}, /* large frames: a truncation shares a frame with the entries that it removes */
        {1, 1, 6, 0, 6, 6, 1, 12, 2, 0, 9000}, /* heavy load, which causes laps */
        {2, 2, 1, 0, 4, 3, 1, 3, 1, 8, 900},   /* a leader brings a snapshot */
    };
    uint64_t interface = random_below(l->dice, sizeof moods / sizeof moods[0]);
    memcpy(&l->mood, &moods[interface], sizeof l->mood);
}

void exerciser_begin(struct exerciser *l)
{
    static struct exerciser_note note;
    note.type = EXERCISER_OPENED;
    exerciser_read(l, &note.view);
    take(l, &note);
    l->durable_term = note.view.hard_state.term;
    l->offered.base.index = 0;
    choose_mood(l);
}

bool exerciser_goes_on(const struct exerciser *l)
{
    return ring_last(l->store->ring).index < EXERCISER_LOG_MAX - 64 &&
           l->promise->step_count < EXERCISER_STEPS_MAX - 64;
}

void exerciser_turn(struct exerciser *l)
{
    if (l->store->hard_state.term == 0) do_term(l); /* no entry before the first term */
    uint64_t interface =
        random_below(l->dice, l->mood.term + l->mood.truncate + l->mood.commit + l->mood.republish + l->mood.log +
                                  l->mood.journal + l->mood.idle + l->mood.append + l->mood.snapshot + l->mood.install);
    bool installing = storage_installing(l->store->storage); /* then no entry is published */
    if (interface < l->mood.term) {
        if (random_chance(l->dice, 1, 2))
            do_term(l);
        else
            do_vote(l);
    } else if ((interface -= l->mood.term) < l->mood.truncate) {
        if (!installing) do_truncate(l);
    } else if ((interface -= l->mood.truncate) < l->mood.commit) {
        if (!installing) do_commit(l);
    } else if ((interface -= l->mood.commit) < l->mood.republish) {
        if (!installing) do_republish(l);
    } else if ((interface -= l->mood.republish) < l->mood.log) {
        store_run_log(l->store, random_chance(l->dice, 1, 2) ? 1000000000 : 0);
    } else if ((interface -= l->mood.log) < l->mood.journal) {
        store_run_journal(l->store, 0);
    } else if ((interface -= l->mood.journal) < l->mood.idle) {
        store_run_journal(l->store, 5000000);
    } else if ((interface -= l->mood.idle) < l->mood.append) {
        if (!installing) do_append(l);
    } else if ((interface -= l->mood.append) < l->mood.snapshot) {
        do_snapshot(l);
    } else {
        do_install(l);
    }
    exerciser_tables_work(l->store, 8);
    look_for_install(l);
    exerciser_note_acked(l);
}

void exerciser_end(struct exerciser *l)
{
    struct storage_status status;
    storage_status_read(l->store->storage, &status);
    l->counts.frames += status.flushes; /* each frame takes at least a page */
    l->counts.relocations += status.relocations;
    l->counts.flushes += status.tables.flushes;
    l->counts.compactions += status.tables.compactions;
    l->counts.refusals += !storage_persist_fits(l->store->storage, 16384);
}
