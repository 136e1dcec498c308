/* SPDX-License-Identifier: Apache-2.0 */
/* tail_reader.c - turns a node's committed log entries into a sequence of commands without gaps.
 *
 * An *index* numbers log entries, and a *position* numbers the commands inside them. The application thinks in
 * positions, while the node's shared-memory ring is addressed by index. The node never waits for a tail, so a slow
 * reader is *lapped*: the entry that it needs has been overwritten. The reader then requests entries from the node's
 * log until it has caught up with the ring. tail_reader.h has the contracts. */
#include "clients/c/tail_reader.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "lockstep/errors.h"

/* How much to copy from the ring at once, unless a single entry is larger. This size stays in the processor's cache. */
enum { COPY_BYTES_MAX = 256 << 10 };

int tail_reader_open(struct tail_reader *reader, uint64_t from_position)
{
    *reader = (struct tail_reader){.from_position = from_position, .buffer = malloc(ENTRY_BYTES_MAX)};
    return reader->buffer != NULL ? 0 : LOCKSTEP_ENOMEM;
}

void tail_reader_close(struct tail_reader *reader)
{
    tail_reader_detach(reader);
    free(reader->buffer);
    reader->buffer = NULL;
}

int tail_reader_attach(struct tail_reader *reader, const struct local_reply *reply, int ring_fd, int page_fd)
{
    int rc = ring_reader_open(ring_fd, &reader->ring);
    if (rc == 0) {
        struct ring_identity identity = ring_reader_identity(reader->ring);
        bool fits = identity.cluster_id == reply->cluster_id && identity.member_id == reply->member_id &&
                    identity.boot == reply->boot && identity.group == reply->group;
        rc = fits ? ring_reader_page_map(page_fd, &reader->page) : LOCKSTEP_EPROTO;
    }

    if (rc != 0) tail_reader_detach(reader);
    reader->lapped = false;
    return rc;
}

void tail_reader_detach(struct tail_reader *reader)
{
    ring_reader_close(reader->ring);
    reader->ring = NULL;
    ring_reader_page_unmap(reader->page);
    reader->page = NULL;
    reader->part_bytes = 0;
}

/* Stop the reader permanently with this error and message. Always returns TAIL_STOPPED. */
__attribute__((format(printf, 3, 4))) static enum tail_move reader_stop(struct tail_reader *reader, int error,
                                                                        const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(reader->why, sizeof reader->why, format, arguments);
    va_end(arguments);
    reader->error = error;
    return TAIL_STOPPED;
}

static enum tail_move reader_corrupt(struct tail_reader *reader, const char *what)
{
    return reader_stop(reader, LOCKSTEP_ECORRUPT,
                       "%s; look at the node's log ('lockstep inspect --verify'), and begin a new tail", what);
}

static enum tail_move reader_unexpected_answer(struct tail_reader *reader, int error)
{
    return reader_stop(reader, error, "the node sent an answer that belongs to no question");
}

/* The position of the next record that the application wants. Entries below from_position produce no records. */
static uint64_t wanted_position(const struct tail_reader *reader)
{
    uint64_t next = reader->chained ? reader->base.next_position : 0;
    return next > reader->from_position ? next : reader->from_position;
}

static enum tail_move reader_gone(struct tail_reader *reader, log_position oldest)
{
    uint64_t wanted = wanted_position(reader);
    reader->oldest_position = oldest;
    return reader_stop(reader, LOCKSTEP_EGONE,
                       "position %" PRIu64 " was removed by compaction; the log now begins at position %" PRIu64
                       ": begin there",
                       wanted, oldest);
}

/* --- reading from the log ----------------------------------------------------------------------------------------- */

/* Build the request for the next bytes of the log. It names a position until the first answer has supplied an index. */
static enum tail_move reader_ask(struct tail_reader *reader, struct local_ask *ret_ask)
{
    *ret_ask = (struct local_ask){
        .number = ++reader->ask_number,
        .position = reader->next_index == 0 ? reader->from_position : 0,
        .index = reader->next_index,
        .offset = (uint32_t)reader->part_bytes,
    };
    return TAIL_ASK;
}

/* Take bytes of the log: one or more whole entries, or a part of a large entry. */
static enum tail_move reader_take(struct tail_reader *reader, const struct local_answer *answer, const uint8_t *from,
                                  size_t bytes, struct local_ask *ret_ask)
{
    struct entry_header header;
    bool is_wanted_index = answer->index != 0 && (reader->next_index == 0 || answer->index == reader->next_index);
    bool fits = answer->offset == reader->part_bytes && bytes <= ENTRY_BYTES_MAX - reader->part_bytes;
    if (!is_wanted_index || !fits) return reader_unexpected_answer(reader, LOCKSTEP_EPROTO);

    memcpy(reader->buffer + reader->part_bytes, from, bytes);
    reader->part_bytes += bytes;
    if (entry_header_read(reader->buffer, reader->part_bytes, &header) != 0 || header.index != answer->index)
        return reader_corrupt(reader, "the node sent bytes of its log that are not an entry");

    reader->next_index = answer->index;

    /* An entry that is larger than a packet arrives in several answers. */
    if (reader->part_bytes < header.bytes) return reader_ask(reader, ret_ask);
    reader->buffer_at = 0;
    reader->buffer_bytes = reader->part_bytes;
    reader->part_bytes = 0;
    return TAIL_MOVED;
}

enum tail_move tail_reader_take_answer(struct tail_reader *reader, const uint8_t *packet, size_t bytes,
                                       struct local_ask *ret_ask)
{
    struct local_answer answer;
    int rc = local_answer_read(packet, bytes, &answer);
    if (rc != 0 || answer.number != reader->ask_number)
        return reader_unexpected_answer(reader, rc == LOCKSTEP_EVERSION ? rc : LOCKSTEP_EPROTO);

    switch (answer.error) {
    case 0: return reader_take(reader, &answer, packet + LOCAL_ANSWER_BYTES, bytes - LOCAL_ANSWER_BYTES, ret_ask);
    case LOCKSTEP_EGONE:
        if (reader->next_index == 0 || answer.oldest > wanted_position(reader))
            return reader_gone(reader, answer.oldest);
        /* Compaction has removed the next entry, but no command that the application wants. Start again by position.
         * The chain check must be skipped once, because the preceding entry will be unknown. */
        reader->from_position = wanted_position(reader);
        reader->chained = false;
        reader->next_index = 0;
        reader->part_bytes = 0;
        return TAIL_MOVED;
    case LOCKSTEP_ENOTFOUND: /* the log does not have this entry yet, but the ring does */
        if (reader->next_index == 0) reader->next_index = answer.index + 1;
        return TAIL_MOVED;
    case LOCKSTEP_EINVAL:
        return reader_stop(reader, LOCKSTEP_ECORRUPT, "the node has another log entry %" PRIu64 " than before",
                           reader->next_index);
    default: return TAIL_MOVED; /* ask again */
    }
}

/* --- reading from the ring ---------------------------------------------------------------------------------------- */

/* Publish our position in the page. The node's status shows it. */
static void tell_position(struct tail_reader *reader, ring_pos position)
{
    if (ring_word_load(&reader->page->position) != position) ring_word_store(&reader->page->position, position);
}

enum tail_move tail_reader_pull(struct tail_reader *reader, struct local_ask *ret_ask)
{
    struct ring_view view;
    struct ring_entries entries;
    int rc = ring_reader_look(reader->ring, &view);
    if (rc == 0) {
        reader->commit_index = view.commit;

        /* The ring is addressed by index, so the node must first translate the start position. */
        if (reader->next_index == 0 && reader->from_position != LOCKSTEP_TAIL_NOW) return reader_ask(reader, ret_ask);
        if (reader->next_index == 0) reader->next_index = view.commit + 1;
        if (reader->next_index > view.commit) {
            tell_position(reader, view.tail);
            return TAIL_NOTHING;
        }

        /* Copy a batch of entries, or a single entry if that alone exceeds the batch size. */
        rc = ring_reader_copy(reader->ring, &view, reader->next_index, view.commit, reader->buffer, COPY_BYTES_MAX,
                              &entries);
        if (rc == LOCKSTEP_ETOOBIG)
            rc = ring_reader_copy(reader->ring, &view, reader->next_index, reader->next_index, reader->buffer,
                                  ENTRY_BYTES_MAX, &entries);
    }

    switch (rc) {
    case 0:
        reader->buffer_at = 0;
        reader->buffer_bytes = entries.bytes;
        reader->lapped = false;
        tell_position(reader, entries.end);
        return TAIL_MOVED;
    /* The node is starting a new epoch of the ring, and wakes us afterwards. */
    case LOCKSTEP_EUNAVAILABLE: return TAIL_NOTHING;
    case LOCKSTEP_ELAPPED:
        if (!reader->lapped) {
            reader->lapped_count++; /* counts all attachments; the page counts only this one */
            ring_word_store(&reader->page->lapped, ring_word_load(&reader->page->lapped) + 1);
        }
        reader->lapped = true;
        return reader_ask(reader, ret_ask);
    default: return reader_corrupt(reader, "the node's ring is corrupt");
    }
}

/* --- records ------------------------------------------------------------------------------------------------------ */

/* Check and open the next entry of the buffer. false = there is no entry, or it is corrupt. */
static bool entry_open(struct tail_reader *reader)
{
    struct entry_header header;
    const size_t at = reader->buffer_at;
    const size_t end = reader->buffer_bytes;
    const uint8_t *entry = reader->buffer + at;
    size_t left = end - at;
    if (left == 0) return false;

    reader->buffer_at = reader->buffer_bytes = 0; /* drop the buffer's content unless the entry is good */
    if (entry_header_read(entry, left, &header) != 0 || header.bytes > left || header.index != reader->next_index ||
        entry_body_check(entry, &header) != 0) {
        reader_corrupt(reader, "a log entry does not match its checksum");
        return false;
    }

    if (reader->chained && entry_chain_check(&reader->base, &header) != 0) {
        reader_corrupt(reader, "the node's log does not continue the last entry that was read");
        return false;
    }

    /* A first entry that starts after the wanted position would leave a silent gap. */
    if (!reader->chained && header.first_position > reader->from_position &&
        reader->from_position != LOCKSTEP_TAIL_NOW) {
        reader_gone(reader, header.first_position);
        return false;
    }

    reader->buffer_at = at + header.bytes;
    reader->buffer_bytes = end;
    reader->base = entry_base_after(&header);
    reader->chained = true;
    reader->next_index = header.index + 1;
    reader->cursor = header.type == ENTRY_COMMANDS ? entry_cursor(entry, &header) : (struct entry_cursor){0};
    return true;
}

bool tail_reader_record(struct tail_reader *reader, struct lockstep_tail_record *ret)
{
    struct command_view view;
    do {
        while (reader->cursor.at != NULL && entry_cursor_next(&reader->cursor, &view)) {
            if (view.position < reader->from_position) continue;
            *ret = (struct lockstep_tail_record){
                .index = reader->base.index,
                .position = view.position,
                .term = reader->base.term,
                .time_ns = reader->base.time_ns,
                .session = view.header.session,
                .seq = view.header.seq,
                .kind = view.header.kind,
                .payload_bytes = view.header.bytes,
                .payload = view.payload,
                .client = view.client,
            };
            reader->handed_position = view.position;
            return true;
        }

        reader->cursor.at = NULL;
    } while (entry_open(reader));
    return false;
}

bool tail_reader_has_more(const struct tail_reader *reader)
{
    return reader->cursor.at != NULL || reader->buffer_at < reader->buffer_bytes;
}

/* --- sleep -------------------------------------------------------------------------------------------------------- */

bool tail_reader_sleep(struct tail_reader *reader)
{
    struct ring_view view;

    /* Set the flag before looking. In the other order, a commit in between would ring no doorbell. */
    ring_sleeps_store(&reader->page->sleeps, true);
    int rc = ring_reader_look(reader->ring, &view);
    return rc == LOCKSTEP_EUNAVAILABLE || (rc == 0 && view.commit < reader->next_index);
}

void tail_reader_wake(struct tail_reader *reader)
{
    if (reader->page != NULL) ring_sleeps_store(&reader->page->sleeps, false);
}
