/* SPDX-License-Identifier: Apache-2.0 */
/* recovery.c - replays the journal at startup, to find the hard state and the entries that data.mdb does not have yet.
 *
 * The replay follows the chain of frames from the checkpoint until a frame is unreadable. Usually that is the end of
 * the journal, or a write that a crash interrupted (a torn tail). But it may also be corruption of acknowledged data,
 * and stopping there would silently lose entries. So the whole file is searched for evidence that the bad frame was
 * flushed. If it was, the replay continues after the frame, and leaves placeholders (holes) for the lost entries.
 * fill_holes() replaces them with patches, which are copies from other members, or reports which entries to fetch.
 *
 * A truncation of the file removes the evidence together with the frames. It shows in the file's size instead.
 *
 * The replay builds a list of consecutive entries. At the end, those above the last entry in data.mdb are the result,
 * the live tail. Until then the list may start lower, because frames after the checkpoint can hold older versions of
 * entries that data.mdb has. Later frames then bring the versions that were committed:
 *
 *   data.mdb     1 2 3 4 5 6
 *   the list             5'6'7'         older versions; a later frame with 5 and 6 truncates 5' to 7' (T50)
 *
 * The base is the last compacted entry. Entries below it cannot be compared with data.mdb, but they cannot be ignored
 * either: such an entry may have truncated entries above the base, which would otherwise reappear (T50).
 *
 * Installing a leader's snapshot discards the whole log, and is marked by an install record in the journal. If the
 * state record in data.mdb names an install, the replay takes only hard states from the frames before that record.
 *
 * An entry that the list already holds, with the same checksum, truncates nothing. A truncation always puts a different
 * entry at its index; only a relocation writes the same entry again. Such a copy must not remove the entries above,
 * because the relocation's next frame may be missing.
 * Source: etcd#22442 (T50); TigerBeetle's journal recovery (torn or corrupt is a decision, not a guess). */
#include "storage/log/recovery.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "storage/advice.h"

enum { SCAN_BYTES = 1 << 20, LIST_CAPACITY_INITIAL = 1024 };

struct replay {
    const struct journal *journal;
    const struct kv *kv;
    struct kv_txn *txn;
    const struct table_state *state; /* the state record of data.mdb */
    const struct entry_base *stored; /* the last entry in data.mdb */
    const struct boot *boot;         /* the known starts; NULL = do not check them */
    const struct storage_patch *patches;
    uint32_t patch_count;
    struct recovery *out;
    char *why;
    size_t why_capacity;

    struct journal_place at;       /* after the last replayed frame */
    struct journal_place hole;     /* before the first frame whose entries are missing */
    bool holed;                    /* the list has missing entries; entries below them may have been overwritten, too */
    bool tail_lost;                /* by a truncation, or a crash of the host while frames were not being flushed */
    bool skipping;                 /* entries are dead until the record of the install that the state record names */
    bool at_crc_known;             /* false after a frame whose header is corrupt */
    uint8_t *buffer;               /* for a frame */
    uint8_t *scan;                 /* SCAN_BYTES, for the scan of the whole file */
    struct recovery_entry *parsed; /* the entries of the current frame */
    size_t parsed_capacity;
    struct recovery_entry *list; /* the log as replayed so far; see the top of the file */
    size_t list_count, list_capacity;
};

/* A frame as read from the journal, good or corrupt. */
struct read_frame {
    struct frame_header header; /* valid if header_good */
    bool header_good;           /* the header is intact, and continues the chain of frames */
    bool good;                  /* the header and all entries are intact */
    uint64_t lap, offset;
    size_t parsed_count; /* number of good entries before the first bad entry */
};

__attribute__((format(printf, 3, 4))) static int replay_refuse(struct replay *r, int rc, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(r->why, r->why_capacity, format, arguments);
    va_end(arguments);
    return rc;
}

static int replay_refuse_newer(struct replay *r, const char *what, uint32_t version, uint64_t offset)
{
    return replay_refuse(r, LOCKSTEP_EVERSION, "journal: %s at byte %" PRIu64 " %s", what, offset,
                         format_refusal(version).text);
}

/* Parse and check an entry at `at`, where `capacity` bytes are readable. ret->offset is 0. */
static int parse_entry(const uint8_t *at, uint32_t capacity, uint32_t group, struct recovery_entry *ret)
{
    struct entry_header header;
    int rc = entry_header_read(at, capacity, &header);
    if (rc != 0) return rc == LOCKSTEP_EVERSION ? rc : LOCKSTEP_ECORRUPT;
    if (header.bytes > capacity || header.group != group || header.index == 0) return LOCKSTEP_ECORRUPT;

    rc = entry_body_check(at, &header);
    if (rc != 0) return rc;

    *ret = (struct recovery_entry){.index = header.index,
                                   .term = header.term,
                                   .bytes = header.bytes,
                                   .crc = header.header_crc,
                                   .previous_crc = header.previous_crc,
                                   .crc_known = true};
    return 0;
}

int recovery_parse_entries(const uint8_t *entries, uint32_t bytes, uint32_t count, uint32_t group,
                           struct recovery_entry *ret, size_t capacity)
{
    uint32_t at = 0;
    for (uint32_t i = 0; i < count; i++) {
        if (i == capacity) return LOCKSTEP_ECORRUPT;
        int rc = parse_entry(entries + at, bytes - at, group, &ret[i]);
        if (rc != 0) return rc;

        ret[i].offset = at;
        at += ret[i].bytes;
    }

    return at == bytes ? 0 : LOCKSTEP_ECORRUPT;
}

/* --- reading frames --------------------------------------------------------------------------------------------- */

static int replay_read_at(struct replay *r, void *to, size_t bytes, uint64_t offset, size_t *ret_bytes)
{
    int rc = r->journal->disk->pread(r->journal->file, to, bytes, offset, ret_bytes);
    if (rc == 0) return 0;
    return replay_refuse(r, rc, "journal: cannot be read at byte %" PRIu64 ": %s; check the disk", offset,
                         lockstep_error_text(rc));
}

/* Whether this frame belongs to this journal and directly follows `at`. */
static bool frame_follows(const struct replay *r, const struct read_frame *frame)
{
    const struct frame_header *h = &frame->header;

    /* Intact frames of earlier laps and of interrupted starts remain in the file. */
    if (h->journal_id != r->state->journal_id || h->boot != r->state->boot || h->lap != frame->lap) return false;

    if (h->seq != r->at.seq + 1) return false;
    if (r->at_crc_known && h->previous_crc != r->at.crc) return false;
    return frame_bytes(h) <= r->state->shape.frame_bytes_max; /* the size of r->buffer */
}

static int parsed_reserve(struct replay *r, size_t count)
{
    if (count <= r->parsed_capacity) return 0;

    struct recovery_entry *more = realloc(r->parsed, count * sizeof *more);
    if (more == NULL)
        return replay_refuse(r, LOCKSTEP_ENOMEM, "journal: out of memory during replay; free some memory");

    r->parsed = more;
    r->parsed_capacity = count;
    return 0;
}

/* Read the frame after `at`. Returns an error if the disk fails or the format is newer, but not if the frame is bad. */
static int read_frame(struct replay *r, struct read_frame *ret)
{
    struct read_frame frame = {0};
    size_t count = 0;

    journal_next(&r->state->shape, &r->at, &frame.lap, &frame.offset);
    int rc = replay_read_at(r, r->buffer, FRAME_PAGE_BYTES, frame.offset, &count);
    if (rc != 0) return rc;

    rc = frame_header_read(r->buffer, count, &frame.header);
    if (rc == LOCKSTEP_EVERSION) return replay_refuse_newer(r, "a frame", frame.header.version, frame.offset);
    frame.header_good = rc == 0 && frame_follows(r, &frame);
    if (!frame.header_good) goto out;

    /* The count comes from the disk, so bound it before allocating. */
    const struct frame_header *h = &frame.header;
    if (h->entry_count > h->entries_bytes / ENTRY_HEADER_BYTES) goto out;
    rc = parsed_reserve(r, h->entry_count);
    if (rc != 0) return rc;

    size_t whole = (size_t)h->header_bytes + h->entries_bytes;
    rc = replay_read_at(r, r->buffer, whole, frame.offset, &count);
    if (rc != 0) return rc;
    if (count != whole) goto out;

    /* The parser stops at the first bad entry. Clearing the sizes beforehand shows how many entries were good. */
    for (uint32_t i = 0; i < h->entry_count; i++) r->parsed[i].bytes = 0;
    rc = recovery_parse_entries(r->buffer + h->header_bytes, h->entries_bytes, h->entry_count, r->state->group,
                                r->parsed, h->entry_count);
    while (frame.parsed_count < h->entry_count && r->parsed[frame.parsed_count].bytes != 0) frame.parsed_count++;

    /* Read the offending header again, to report its version. */
    if (rc == LOCKSTEP_EVERSION) {
        const struct recovery_entry *before = frame.parsed_count != 0 ? &r->parsed[frame.parsed_count - 1] : NULL;
        uint64_t at = h->header_bytes + (before != NULL ? before->offset + before->bytes : 0);
        struct entry_header newer;
        rc = entry_header_read(r->buffer + at, whole - at, &newer);
        lk_assert(rc == LOCKSTEP_EVERSION);
        return replay_refuse_newer(r, "an entry", newer.version, frame.offset + at);
    }

    frame.good = rc == 0;
    for (size_t i = 0; i < frame.parsed_count; i++) r->parsed[i].offset += frame.offset + h->header_bytes;

out:
    *ret = frame;
    return 0;
}

/* --- a bad frame ------------------------------------------------------------------------------------------------ */

/* Evidence from the rest of the journal: whether the bad frame s was flushed, and whether the journal, data.mdb and
 * the file `boot` are from the same time. */
struct evidence {
    bool flushed;             /* data.mdb or a later frame of this boot says that s was flushed */
    bool next;                /* the header of frame s + 1 is good */
    struct frame_header head; /* of s + 1 */
    uint64_t lap, offset;     /* of s + 1 */
    uint64_t newest_seq;      /* highest seq of this boot's frames */
    uint64_t unknown_boot;    /* start of a frame that the file `boot` does not know; 0 = none */
    bool corrupt_header;      /* a corrupt frame was found, which may be the newest frame */
    bool overwritten;         /* frames that data.mdb still needs were overwritten */
};

/* If a frame begins on this page, add the frame's header to the evidence. */
static void evidence_add_page(const struct replay *r, const uint8_t *page, size_t capacity, uint64_t bad_seq,
                              uint64_t offset, struct evidence *evidence)
{
    struct frame_header header;
    const struct journal_shape *shape = &r->state->shape;
    const struct journal_place *checkpoint = &r->state->checkpoint;
    int rc = frame_header_read(page, capacity, &header);
    if (rc != 0) {
        if (rc == LOCKSTEP_ECORRUPT && frame_names_journal(page, capacity, r->state->journal_id))
            evidence->corrupt_header = true;
        return;
    }

    if (header.journal_id != r->state->journal_id) return;
    if (r->boot != NULL && !boot_knows(r->boot, header.boot)) evidence->unknown_boot = header.boot;
    if (header.boot != r->state->boot) return;
    if (header.seq > evidence->newest_seq) evidence->newest_seq = header.seq;

    /* The writer never gets a full lap ahead of the checkpoint. If a frame is that far ahead, the writer knew a newer
     * checkpoint than this data.mdb has. */
    uint64_t limit = journal_lsn(shape, checkpoint->lap, checkpoint->offset) + journal_span(shape);
    if (journal_lsn(shape, header.lap, offset) >= limit) evidence->overwritten = true;

    if (header.seq <= bad_seq || header.flushed_seq < bad_seq) return;
    evidence->flushed = true;

    /* The immediate successor also repeats the bad frame's hard state and last entry (J1). */
    if (header.seq != bad_seq + 1) return;
    evidence->next = true;
    evidence->head = header;
    evidence->lap = header.lap;
    evidence->offset = offset;
}

/* Read every page of the journal, because frames after the bad frame can lie anywhere. So each start reads the whole
 * file once to be certain that a torn tail is not corruption. */
static int evidence_collect(struct replay *r, struct evidence *ret)
{
    uint64_t bad_seq = r->at.seq + 1;
    *ret = (struct evidence){.flushed = bad_seq <= r->state->flushed_seq};

    for (uint64_t from = FRAME_PAGE_BYTES; from < r->state->shape.bytes; from += SCAN_BYTES) {
        size_t count = 0;
        int rc = replay_read_at(r, r->scan, SCAN_BYTES, from, &count);
        if (rc != 0) return rc;

        for (size_t at = 0; at < count; at += FRAME_PAGE_BYTES) {
            size_t capacity = MIN(count - at, (size_t)FRAME_PAGE_BYTES);
            evidence_add_page(r, r->scan + at, capacity, bad_seq, from + at, ret);
        }
        if (count < SCAN_BYTES) break;
    }
    return 0;
}

/* Whether the file is shorter than any crash can leave it. Its size is flushed before a frame is written, and includes
 * a spare page after that frame (J15). A truncation further on removes only zeros, or frames before the checkpoint.
 * Without the spare page, a truncation at the beginning of a frame looks like the end of the journal. */
static bool replay_is_truncated(const struct replay *r, const struct read_frame *bad, const struct evidence *evidence)
{
    uint64_t least_bytes = bad->offset;
    if (bad->header_good)
        least_bytes += frame_bytes(&bad->header);
    else if (evidence->flushed)
        least_bytes += FRAME_PAGE_BYTES;
    if (r->state->keeps_spare_page) least_bytes = journal_bytes_with_spare(&r->state->shape, least_bytes);

    /* If the bad frame begins a lap, the previous frame ends later in the file. */
    return r->journal->filled_bytes < MAX(least_bytes, r->at.offset);
}

/* Reject a directory in which one file was replaced with an older copy, and so has forgotten promises. Each of the
 * three files is checked against what another file knows about it (J14). */
static int times_check(struct replay *r, const struct evidence *evidence)
{
    /* A start is recorded in `boot` before it writes a frame. An unknown start therefore means that `boot` is too
     * old. */
    if (evidence->unknown_boot != 0)
        return replay_refuse(r, LOCKSTEP_ECORRUPT,
                             "journal: contains frames that start %" PRIu64
                             " wrote, but the file 'boot' does not list that start: " ADVICE_TIMES,
                             boot_counter(evidence->unknown_boot));

    /* The newest frame is never overwritten, so a journal that ends before a frame known to data.mdb is too old. The
     * exception is a corrupt header, which may belong to that very frame. */
    if (evidence->newest_seq < r->state->flushed_seq && !evidence->corrupt_header)
        return replay_refuse(r, LOCKSTEP_ECORRUPT,
                             "journal: ends with frame %" PRIu64 " of start %" PRIu64
                             ", but data.mdb refers to frame %" PRIu64 ": " ADVICE_TIMES,
                             evidence->newest_seq, boot_counter(r->state->boot), r->state->flushed_seq);

    /* The journal was reused beyond this checkpoint, so data.mdb is too old. */
    if (evidence->overwritten)
        return replay_refuse(r, LOCKSTEP_ECORRUPT,
                             "journal: has overwritten frames that data.mdb still needs, from frame %" PRIu64
                             " on: " ADVICE_TIMES,
                             r->state->checkpoint.seq + 1);
    return 0;
}

/* The header checksum of an entry in data.mdb, or of the base. */
static int stored_crc(struct replay *r, raft_index index, uint32_t *ret)
{
    if (index == r->state->base.index) {
        *ret = r->state->base.crc;
        return 0;
    }

    const uint8_t *entry = NULL;
    struct entry_header header;
    int rc = table_entry_read(r->kv, r->txn, index, &entry, &header);
    if (rc != 0)
        return replay_refuse(r, rc == LOCKSTEP_ENOTFOUND ? LOCKSTEP_ECORRUPT : rc,
                             "log: entry %" PRIu64 " is corrupt or missing in data.mdb; %s", index, ADVICE_LOST);

    *ret = header.header_crc;
    return 0;
}

/* The index of the list's first entry, or of the entry that would be the first. */
static raft_index list_first(const struct replay *r)
{
    return r->list_count != 0 ? r->list[0].index : r->stored->index + 1;
}

/* The index of the list's last entry, or of the last entry in data.mdb if the list is empty. */
static raft_index list_last(const struct replay *r)
{
    return r->list_count != 0 ? r->list[r->list_count - 1].index : r->stored->index;
}

/* Write the error message for a frame that was flushed and is corrupt, naming the lost entries as precisely as the
 * surviving headers allow. Always returns ECORRUPT. */
static int corruption_describe(struct replay *r, const struct read_frame *bad, const struct evidence *evidence)
{
    uint64_t bad_seq = r->at.seq + 1;
    raft_index first = list_last(r) + 1, last = 0;
    if (bad->parsed_count != 0) first = r->parsed[bad->parsed_count - 1].index + 1;
    if (bad->header_good && bad->header.has_group) last = bad->header.group.last_index;
    if (evidence->next && evidence->head.has_repeat) last = evidence->head.repeat.last_index;

    if (!evidence->next && !bad->header_good)
        return replay_refuse(r, LOCKSTEP_ECORRUPT,
                             "journal: corrupt: frame %" PRIu64 " at byte %" PRIu64
                             " and the one after it cannot be read, "
                             "entries from %" PRIu64 " on and votes may be lost; %s",
                             bad_seq, bad->offset, first, ADVICE_LOST);

    if (last < first) first = last; /* the frame truncated the tail, and its last entry replaced an older entry */
    return replay_refuse(r, LOCKSTEP_ECORRUPT,
                         "journal: corrupt: entry %" PRIu64 " (of those up to %" PRIu64 ") in frame %" PRIu64
                         " at byte %" PRIu64 "; %s",
                         first, last, bad_seq, bad->offset, ADVICE_LOST);
}

/* Merge a frame's hard state into the result. data.mdb may already hold a newer one than this frame, so the term
 * never decreases, and a vote is never withdrawn within a term. */
static void take_hard_state(struct recovery *out, const struct frame_group *group)
{
    struct storage_hard_state *held = &out->hard_state;
    if (group->term > held->term)
        *held = (struct storage_hard_state){.term = group->term, .vote = group->vote};
    else if (group->term == held->term && held->vote == 0)
        held->vote = group->vote;

    if (group->commit > out->commit) out->commit = group->commit;
}

/* Try to repair a frame that has a good header but corrupt entries, using the copies in data.mdb. Such copies exist
 * if the log thread had stored the entries, but the checkpoint had not yet passed the frame. The stored copy also
 * gives the length of a corrupt entry, and so the offset of the next one.
 *
 * Returns true if r->parsed now describes all entries of the frame. Nothing is written to disk. */
static bool frame_heal(struct replay *r, struct read_frame *frame)
{
    const struct frame_header *h = &frame->header;
    const uint8_t *entries = r->buffer + h->header_bytes;

    /* The first index, unless the frame truncated some of its own entries. */
    raft_index index = h->group.last_index + 1 - h->entry_count;
    uint32_t at = 0;

    for (uint32_t i = 0; i < h->entry_count; i++) {
        struct recovery_entry *entry = &r->parsed[i];
        const uint8_t *stored = NULL;
        struct entry_header header;
        if (parse_entry(entries + at, h->entries_bytes - at, r->state->group, entry) != 0) {
            if (index <= r->state->base.index || index > r->stored->index) return false;
            if (table_entry_read(r->kv, r->txn, index, &stored, &header) != 0) return false;
            if (header.bytes > h->entries_bytes - at) return false;
            *entry = (struct recovery_entry){.index = index,
                                             .term = header.term,
                                             .bytes = header.bytes,
                                             .crc = header.header_crc,
                                             .crc_known = true,
                                             .previous_crc = header.previous_crc};
        }

        entry->offset = frame->offset + h->header_bytes + at;
        at += entry->bytes;
        index = entry->index + 1;
    }

    return at == h->entries_bytes;
}

/* --- taking a good frame ---------------------------------------------------------------------------------------- */

static int list_push(struct replay *r, const struct recovery_entry *entry)
{
    if (r->list_count == r->list_capacity) {
        size_t capacity = r->list_capacity == 0 ? LIST_CAPACITY_INITIAL : r->list_capacity * 2;
        struct recovery_entry *more = realloc(r->list, capacity * sizeof *more);
        if (more == NULL)
            return replay_refuse(r, LOCKSTEP_ENOMEM, "journal: out of memory during replay; free some memory");
        r->list = more;
        r->list_capacity = capacity;
    }

    r->list[r->list_count++] = *entry;
    return 0;
}

/* A placeholder for an entry of which only the checksum is known. */
static struct recovery_entry missing_entry(raft_index index, uint32_t crc)
{
    return (struct recovery_entry){.index = index, .crc = crc, .crc_known = true};
}

static int bad_chain(struct replay *r, const struct recovery_entry *entry)
{
    return replay_refuse(r, LOCKSTEP_ECORRUPT,
                         "journal: corrupt: entry %" PRIu64 " at byte %" PRIu64 " does not follow entry %" PRIu64
                         "; " ADVICE_LOST,
                         entry->index, entry->offset, entry->index - 1);
}

/* Replay an entry that has since been compacted, and that precedes the whole list. When the entry was appended, it
 * truncated everything above, so the list starts over. */
static int take_compacted(struct replay *r, const struct recovery_entry *entry, bool relocated)
{
    if (r->list_count != 0 && relocated) return 0; /* a relocation's copy truncates nothing */
    r->list_count = 0;
    return list_push(r, entry);
}

/* Make way for `entry` by truncating the list at its index. If the list or data.mdb already holds this same entry,
 * set *ret_held and truncate nothing. */
static int list_truncate(struct replay *r, const struct recovery_entry *entry, bool relocated, bool *ret_held)
{
    *ret_held = false;
    if (entry->index < list_first(r)) {
        uint32_t crc = 0;
        int rc = stored_crc(r, entry->index, &crc);
        if (rc != 0) return rc;
        *ret_held = crc == entry->crc;
        if (!*ret_held) r->list_count = 0;
    } else if (entry->index <= list_last(r)) {
        size_t place = (size_t)(entry->index - list_first(r));
        struct recovery_entry *there = &r->list[place];

        /* With no checksum to compare, the frame's type decides: only a relocation repeats entries. */
        *ret_held = there->crc_known ? there->crc == entry->crc : relocated;
        if (*ret_held && there->bytes == 0) *there = *entry; /* the copy fills a hole */
        if (!*ret_held) r->list_count = place;
    }
    return 0;
}

/* Check that `entry` carries the checksum of its predecessor, which is the last entry of the list or else an entry
 * in data.mdb. */
static int predecessor_check(struct replay *r, const struct recovery_entry *entry)
{
    if (r->list_count == 0) {
        if (entry->index <= r->state->base.index) return 0; /* its predecessor is compacted */

        uint32_t crc = 0;
        int rc = stored_crc(r, entry->index - 1, &crc);
        if (rc != 0) return rc;
        return crc == entry->previous_crc ? 0 : bad_chain(r, entry);
    }

    /* After a corrupt frame, a mismatch is not an error: the lost frame may have replaced the predecessor. This
     * entry then supplies the checksum of the right version, and the predecessor becomes a hole. */
    struct recovery_entry *before = &r->list[r->list_count - 1];
    bool wrong = before->crc_known && before->crc != entry->previous_crc;
    if (wrong && !r->holed) return bad_chain(r, entry);
    if (wrong || !before->crc_known) *before = missing_entry(before->index, entry->previous_crc);
    return 0;
}

/* Apply one entry to the list, as the append did originally: truncate a conflicting tail, then add the entry. */
static int replay_take_entry(struct replay *r, const struct recovery_entry *entry, bool relocated)
{
    bool held;
    if (entry->index > list_last(r) + 1) return bad_chain(r, entry); /* a frame is missing */
    if (entry->index < list_first(r) && entry->index <= r->state->base.index)
        return take_compacted(r, entry, relocated);

    int rc = list_truncate(r, entry, relocated, &held);
    if (rc != 0 || held) return rc;

    rc = predecessor_check(r, entry);
    return rc == 0 ? list_push(r, entry) : rc;
}

/* Mark the entries that a later entry of the same frame truncates, so that the replay skips them.
 *
 * Suppose a frame holds entry 8, followed by a new leader's entry 7. That makes the old entry 7 in the previous
 * frame dead, and the checkpoint may have passed that frame. Replaying entry 8 would then fail for lack of a
 * predecessor. */
static void mark_dead(struct replay *r, uint32_t count)
{
    raft_index lowest = UINT64_MAX;
    for (uint32_t i = count; i-- > 0;) {
        r->parsed[i].dead = r->parsed[i].index >= lowest;
        if (!r->parsed[i].dead) lowest = r->parsed[i].index;
    }
}

/* Replay a frame with intact entries, which are in r->parsed. */
static int take_frame(struct replay *r, const struct read_frame *frame)
{
    const struct frame_header *h = &frame->header;
    mark_dead(r, h->entry_count);
    for (uint32_t i = 0; i < h->entry_count && !r->skipping; i++) {
        if (r->parsed[i].dead) continue;
        int rc = replay_take_entry(r, &r->parsed[i], h->type == FRAME_RELOCATION);
        if (rc != 0) return rc;
    }

    if (h->has_group) take_hard_state(r->out, &h->group);

    /* An install is committed to data.mdb before the journal records it, so the base cannot be lower. */
    if (h->type == FRAME_INSTALL) {
        if (h->group.last_index > r->state->base.index)
            return replay_refuse(r, LOCKSTEP_ECORRUPT,
                                 "journal: refers to a snapshot of entry %" PRIu64
                                 " that data.mdb does not have: " ADVICE_TIMES,
                                 h->group.last_index);

        r->list_count = 0;
        if (h->group.last_index == r->state->install_index) r->skipping = false;
    }

    /* The header names the last entry of the log after this frame, so the list must end there. Relocations are
     * exempt: one can span several frames, and each of them names the end of the whole log. */
    bool names_last = h->type == FRAME_RECORDS && h->has_group;
    if (r->skipping) {
        lk_assert(r->list_count == 0);
    } else if (names_last && r->list_count != 0) {
        struct recovery_entry *last = &r->list[r->list_count - 1];
        if (!last->crc_known) *last = missing_entry(last->index, h->group.last_crc);
        if (last->index != h->group.last_index || last->crc != h->group.last_crc) return bad_chain(r, last);
    } else if (names_last && h->group.last_index > r->stored->index) {
        return replay_refuse(r, LOCKSTEP_ECORRUPT,
                             "journal: corrupt: entry %" PRIu64 " is missing before byte %" PRIu64 "; " ADVICE_LOST,
                             h->group.last_index, frame->offset);
    }

    r->at = (struct journal_place){.seq = h->seq,
                                   .boot = h->boot,
                                   .lap = frame->lap,
                                   .offset = frame->offset + frame_bytes(h),
                                   .crc = h->header_crc};
    r->at_crc_known = true;
    return 0;
}

/* --- unreadable frames and missing entries ---------------------------------------------------------------------- */

/* Move r->at past a corrupt frame. An intact header gives the frame's length. Otherwise resume where the scan found
 * the next frame; that frame's link to the lost header cannot be verified. */
static void continue_after(struct replay *r, const struct read_frame *bad, const struct evidence *evidence)
{
    const struct frame_header *h = &bad->header;
    if (bad->header_good) {
        r->at = (struct journal_place){.seq = h->seq,
                                       .boot = h->boot,
                                       .lap = bad->lap,
                                       .offset = bad->offset + frame_bytes(h),
                                       .crc = h->header_crc};
    } else {
        r->at = (struct journal_place){
            .seq = evidence->head.seq - 1, .boot = r->state->boot, .lap = evidence->lap, .offset = evidence->offset};
    }
    r->at_crc_known = bad->header_good;
}

/* Return the hard state and the last entry as of the end of the bad frame. They are stored twice, in the frame's own
 * header and in the next one. Returns NULL if neither copy is readable, in which case a vote may be lost. */
static const struct frame_group *group_after(const struct read_frame *bad, const struct evidence *evidence)
{
    if (bad->header_good && bad->header.has_group) return &bad->header.group;
    return evidence->next && evidence->head.has_repeat ? &evidence->head.repeat : NULL;
}

/* Make the group's last entry the end of the list. If the list was shorter, the entries in between are missing. */
static int list_end_at(struct replay *r, const struct frame_group *group)
{
    int rc = 0;
    for (raft_index i = list_last(r) + 1; i <= group->last_index && rc == 0; i++)
        rc = list_push(r, &(struct recovery_entry){.index = i});
    if (rc != 0) return rc;
    if (r->list_count == 0 || group->last_index < r->list[0].index) return LOCKSTEP_ECORRUPT;

    r->list_count = (size_t)(group->last_index - r->list[0].index) + 1;
    struct recovery_entry *last = &r->list[r->list_count - 1];
    if (!last->crc_known || last->crc != group->last_crc) *last = missing_entry(group->last_index, group->last_crc);
    return 0;
}

/* Replay a corrupt frame with entries that data.mdb cannot supply. Take the intact entries at the beginning, and add
 * holes up to the frame's last index (J7).
 *
 * The lost entries may also have replaced entries that are already in the list. fill_holes() detects those when it
 * follows the checksum chain backwards. */
static int leave_hole(struct replay *r, const struct read_frame *bad, const struct evidence *evidence)
{
    if (!r->holed) {
        (void)corruption_describe(r, bad, evidence); /* `why` names the first corrupt frame */
        r->hole = r->at;
    }

    const struct frame_group *group = group_after(bad, evidence);
    if (group == NULL) return LOCKSTEP_ECORRUPT;

    bool relocated = bad->header_good && bad->header.type == FRAME_RELOCATION;
    for (size_t i = 0; i < bad->parsed_count && !r->skipping; i++) {
        /* An entry after a gap is dead: the unreadable part of the frame truncated it. */
        if (r->parsed[i].index > list_last(r) + 1) break;
        int rc = replay_take_entry(r, &r->parsed[i], relocated);
        if (rc != 0) return rc;
    }

    take_hard_state(r->out, group);
    continue_after(r, bad, evidence);

    if (r->skipping) return 0;
    r->holed = true;
    return list_end_at(r, group);
}

/* A flushed frame cannot be read. Continue without the frame if data.mdb holds its entries; else mark the entries as
 * missing. */
static int pass_corruption(struct replay *r, const struct read_frame *bad, const struct evidence *evidence)
{
    if (!evidence->next) return leave_hole(r, bad, evidence);

    /* The successor has nothing to repeat, so the bad frame was a flush marker, and nothing is lost. */
    if (!evidence->head.has_repeat) {
        continue_after(r, bad, evidence);
        return 0;
    }

    /* If data.mdb has the entry with which the bad frame ended, it has all earlier entries too, and the frame is
     * needed only for its hard state. */
    const struct frame_group *group = &evidence->head.repeat; /* after the bad frame */
    if (group->last_index > r->stored->index && !r->skipping) return leave_hole(r, bad, evidence);
    if (group->last_index >= r->state->base.index && !r->skipping) {
        uint32_t crc = 0;
        int rc = stored_crc(r, group->last_index, &crc);
        if (rc != 0) return rc;
        if (crc != group->last_crc) return corruption_describe(r, bad, evidence);
    }

    /* The bad frame may have been the record of the install. */
    if (group->last_index == r->state->install_index) r->skipping = false;

    take_hard_state(r->out, group);
    r->list_count = 0; /* the frame's last entry is in data.mdb, so the frame truncated everything above */
    continue_after(r, bad, evidence);
    return 0;
}

/* Replay from the checkpoint to the end of the journal. Nothing marks the end, so every replay meets a bad frame,
 * and must decide between a torn tail and corruption (J2). */
static int replay_frames(struct replay *r)
{
    for (;;) {
        struct read_frame frame;
        int rc = read_frame(r, &frame);
        if (rc != 0) return rc;

        if (frame.good) {
            rc = take_frame(r, &frame);
            if (rc != 0) return rc;
            continue;
        }

        /* Unflushed frames reach the disk in any order, so after a power loss later frames prove nothing. */
        if (r->tail_lost) return 0;

        struct evidence evidence;
        rc = evidence_collect(r, &evidence);
        if (rc != 0) return rc;

        if (replay_is_truncated(r, &frame, &evidence)) {
            r->out->truncated = true;
            r->tail_lost = true;
            return 0;
        }

        rc = times_check(r, &evidence);
        if (rc != 0) return rc;
        if (!evidence.flushed) return 0; /* a torn tail: the node has not promised any of it yet */

        if (frame.header_good && frame_heal(r, &frame))
            rc = take_frame(r, &frame);
        else
            rc = pass_corruption(r, &frame, &evidence);
        if (rc != 0) return rc;
    }
}

/* Return the caller's patch with this entry's index and checksum, or NULL. */
static const struct storage_patch *patch_find(const struct replay *r, const struct recovery_entry *entry)
{
    for (uint32_t i = 0; i < r->patch_count; i++)
        if (r->patches[i].index == entry->index && r->patches[i].crc == entry->crc) return &r->patches[i];
    return NULL;
}

/* Fill the holes in the list from the caller's patches. This works backwards, because each entry holds the checksum
 * of its predecessor, and so identifies the patch for the next hole. Entries that the snapshot covers are not
 * needed.
 *
 * If a patch is lacking, returns ECORRUPT and describes the entries to fetch in r->out->missing (J7). */
static int fill_holes(struct replay *r)
{
    if (!r->holed) return 0;

    for (size_t i = r->list_count; i-- > 0;) {
        struct recovery_entry *entry = &r->list[i];
        if (entry->bytes == 0) {
            if (entry->index <= r->state->snapshot.base.index) return 0;

            lk_assert(entry->crc_known); /* from the next entry, or from a frame's group record */
            const struct storage_patch *patch = patch_find(r, entry);
            struct recovery_entry given;
            bool parsed = patch != NULL && parse_entry(patch->entry, patch->bytes, r->state->group, &given) == 0;
            if (!parsed || given.index != entry->index || given.crc != entry->crc) {
                /* Report the whole run of missing entries, so that they can be fetched together. */
                size_t low = i;
                while (low > 0 && r->list[low - 1].bytes == 0) low--;
                r->out->missing =
                    (struct storage_missing){.index = entry->index, .first = r->list[low].index, .crc = entry->crc};
                r->at = r->hole;
                return LOCKSTEP_ECORRUPT; /* `why` already names the corrupt frame */
            }

            *entry = given;
            entry->patch = patch->entry;
        }
        if (i == 0) break;

        /* A predecessor with another checksum is an older version that the corrupt frame replaced. The right version
         * is missing too. */
        struct recovery_entry *before = &r->list[i - 1];
        if (!before->crc_known || before->crc != entry->previous_crc)
            *before = missing_entry(before->index, entry->previous_crc);
    }

    /* Finally, the repaired list must connect to the log in data.mdb. */
    if (r->list_count == 0 || r->list[0].index <= r->state->base.index) return 0;
    uint32_t held = 0;
    int rc = stored_crc(r, r->list[0].index - 1, &held);
    if (rc == 0 && held != r->list[0].previous_crc) rc = bad_chain(r, &r->list[0]);
    return rc;
}

/* Another member's snapshot ends after data.mdb (J7). Keep only the entries that follow the snapshot. If the list
 * has a different entry at the snapshot's index, neither that entry nor a later one can ever be committed. */
static int list_follow_snapshot(struct replay *r)
{
    const struct entry_base *snapshot = &r->state->snapshot.base;
    size_t skip = 0;
    while (skip < r->list_count && r->list[skip].index <= snapshot->index) skip++;

    const struct recovery_entry *last = skip != 0 ? &r->list[skip - 1] : NULL;
    bool reaches = last != NULL && last->index == snapshot->index;
    bool matches = reaches && last->crc == snapshot->crc;
    if (reaches && !matches && snapshot->index <= r->out->commit)
        return replay_refuse(r, LOCKSTEP_ECORRUPT,
                             "the snapshot of entry %" PRIu64 " contradicts this node's committed log; " ADVICE_LOST,
                             snapshot->index);

    if (!matches) r->list_count = 0;
    r->stored = snapshot;
    return 0;
}

/* Produce the result: remove the entries that data.mdb already has from the list, and hand the rest to the caller.
 * The two must agree on the last entry that they share. Checksums are chained, so that verifies the earlier ones
 * too. */
static int replay_finish(struct replay *r)
{
    size_t skip = 0;
    while (skip < r->list_count && r->list[skip].index <= r->stored->index) skip++;
    if (skip != 0) {
        const struct recovery_entry *last = &r->list[skip - 1];
        uint32_t held = last->crc;
        if (last->index >= r->state->base.index && last->index <= r->state->last_index) {
            int rc = stored_crc(r, last->index, &held);
            if (rc != 0) return rc;
        }

        /* If the journal's tail is lost, a mismatch means that the frames which replaced these entries were in it.
         * data.mdb holds only committed entries, so it is right, and the whole list is dead. Otherwise the two files
         * cannot belong together. */
        if (held != last->crc && r->tail_lost) skip = r->list_count;
        if (held != last->crc && !r->tail_lost)
            return replay_refuse(r, LOCKSTEP_ECORRUPT,
                                 "journal: its entry %" PRIu64 " does not match data.mdb: " ADVICE_TIMES, last->index);

        memmove(r->list, r->list + skip, (r->list_count - skip) * sizeof *r->list);
        r->list_count -= skip;
    }

    for (size_t i = 0; i < r->list_count; i++) r->out->entries_bytes += r->list[i].bytes;

    /* Everything in data.mdb is committed (J4), and the commit index cannot exceed the log that was recovered. */
    raft_index last = list_last(r);
    if (r->out->commit < r->stored->index) r->out->commit = r->stored->index;
    if (r->out->commit > last) r->out->commit = last;

    r->out->entries = r->list;
    r->out->entry_count = r->list_count;
    r->list = NULL;
    return 0;
}

int recovery_replay(const struct journal *journal, const struct kv *kv, struct kv_txn *txn,
                    const struct table_state *state, const struct entry_base *stored, const struct boot *boot,
                    const struct storage_patch *patches, uint32_t patch_count, bool power_lost, struct recovery *ret,
                    char *why, size_t why_capacity)
{
    *ret = (struct recovery){.hard_state = state->hard_state, .truncated = boot != NULL && boot->truncated};
    struct replay r = {.journal = journal,
                       .kv = kv,
                       .txn = txn,
                       .state = state,
                       .stored = stored,
                       .boot = boot,
                       .patches = patches,
                       .patch_count = patch_count,
                       .out = ret,
                       .why = why,
                       .why_capacity = why_capacity,
                       .at = state->checkpoint,
                       .tail_lost = power_lost || ret->truncated,
                       .skipping = state->install_index != 0,
                       .at_crc_known = true};

    r.buffer = malloc(state->shape.frame_bytes_max);
    r.scan = malloc(SCAN_BYTES);
    int rc = 0;
    if (r.buffer == NULL || r.scan == NULL)
        rc = replay_refuse(&r, LOCKSTEP_ENOMEM, "journal: out of memory; free some memory");
    if (rc == 0) rc = replay_frames(&r);

    /* During a repair, another member's snapshot may end after data.mdb. If the snapshot's last entry has a term
     * that this node has never seen, each local entry is either covered by the snapshot or can never be committed.
     * Discard the list, including its holes, and adopt that term. */
    bool is_ahead = state->snapshot.base.index > state->last_index;
    if (rc == 0 && is_ahead && state->snapshot.base.term > ret->hard_state.term) {
        ret->hard_state = (struct storage_hard_state){.term = state->snapshot.base.term};
        r.list_count = 0;
    }

    if (rc == 0) rc = fill_holes(&r);
    if (rc == 0 && is_ahead) rc = list_follow_snapshot(&r);
    if (rc == 0) rc = replay_finish(&r);

    free(r.buffer);
    free(r.scan);
    free(r.parsed);
    free(r.list);

    ret->end = r.at;
    if (rc != 0) recovery_free(ret);
    return rc;
}

void recovery_free(struct recovery *recovery)
{
    free(recovery->entries);
    recovery->entries = NULL;
    recovery->entry_count = 0;
}
