/* SPDX-License-Identifier: Apache-2.0 */
/* history.c - a ring buffer of the most recent events and commands, from which watchers read. Thread: loop.
 *
 * Records have variable sizes, and are addressed by an offset that only grows and is taken modulo the capacity. A
 * record is never split: one that begins near the end of the ring continues into spare memory after the ring.
 *
 * A mark is an entry of a sparse index, and gives the offset of the first record of one command. About a thousand
 * marks are spread evenly over the ring. A reader seeks by finding the nearest mark and scanning from there. The
 * oldest mark is also the start of the history, so dropping that mark frees old records without reading them.
 *
 * A command is stored either in full, as a RECORD_COMMAND, or as a RECORD_OUTCOME, which has only the result and a
 * reference to the Raft log. The second form saves copying the payload. Readers see no difference. */
#include "server/watch/history.h"

#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>

#include "base/assert.h"
#include "base/copy.h"
#include "base/prefetch.h"
#include "lockstep/errors.h"

enum {
    HISTORY_MARKS = 1024,
    HISTORY_SCAN_COST_BYTES = 64, /* the cost of looking at a record, besides the bytes that are compared or returned */
};

struct history_record {
    uint32_t type, count;
    struct event_record head; /* the first of `count` bytes */
};

struct history_mark {
    log_position position;
    uint64_t offset;
};

struct history {
    uint8_t *bytes;
    uint64_t capacity; /* a power of two */
    uint64_t tail;     /* offset of the next record */
    const struct history_record *last_added;
    uint64_t edition;                           /* incremented by a rewind, to invalidate the cursors' offsets */
    log_position newest;                        /* position of the last record's command */
    log_position outcomes_first, outcomes_last; /* only commands in this range need the log; 0, 0 = none */
    log_position overflow;                      /* see history_last_overflow() */
    struct history_log log;
    uint64_t marks_first, marks_end; /* the valid marks are [marks_first, marks_end), modulo HISTORY_MARKS */
    uint64_t marks_due;              /* a record that ends before this offset changes no mark */
    struct history_mark marks[HISTORY_MARKS];
};

/* The space that a record of `count` bytes takes in the ring, including the framing and 8-byte alignment. */
static uint64_t history_record_bytes(uint32_t count)
{
    return offsetof(struct history_record, head) + ((count + UINT64_C(7)) & ~UINT64_C(7));
}

/* The size of the fixed part of a record. An unsupported type gives SIZE_MAX, which fails the size check in
 * history_add(). */
static size_t history_head_bytes(const struct history *history, uint32_t type)
{
    switch (type) {
    case RECORD_EVENT: return sizeof(struct event_record);
    case RECORD_COMMAND: return sizeof(struct command_record);
    case RECORD_OUTCOME: return history->log.entry != NULL ? sizeof(struct outcome_record) : SIZE_MAX;
    default: return SIZE_MAX;
    }
}

static struct history_record *history_at(const struct history *history, uint64_t offset)
{
    return (struct history_record *)(void *)(history->bytes + (offset & (history->capacity - 1)));
}

/* Return a mark by number. The number marks_end gives a virtual mark for the next command, so that an empty history
 * needs no special case. */
static struct history_mark history_mark(const struct history *history, uint64_t mark)
{
    if (mark == history->marks_end) return (struct history_mark){history->newest + 1, history->tail};
    return history->marks[mark % HISTORY_MARKS];
}

/* The last mark that is not after the position. */
static uint64_t history_find_mark(const struct history *history, log_position position)
{
    uint64_t low = history->marks_first, high = history->marks_end;
    while (low < high) {
        uint64_t middle = high - (high - low) / 2;
        if (history_mark(history, middle).position <= position)
            low = middle;
        else
            high = middle - 1;
    }
    return low;
}

log_position history_oldest(const struct history *history, bool commands)
{
    log_position oldest = history_mark(history, history->marks_first).position;
    if (!commands || history->outcomes_last < oldest) return oldest;

    /* Commands that are stored only as outcomes are also lost when the log is compacted. */
    log_position in_log = history->log.first_position(history->log.context);
    if (in_log <= history->outcomes_first) return oldest;
    return MAX(oldest, MIN(in_log, history->outcomes_last + 1));
}

log_position history_newest(const struct history *history)
{
    return history->newest;
}

log_position history_last_overflow(const struct history *history)
{
    return history->overflow;
}

void history_rewind(struct history *history, log_position position)
{
    lk_assert(position > 0);
    if (position < history_oldest(history, false) || position > history->newest + 1) {
        /* The position is outside the stored range. The history must have no gaps, so discard everything. */
        history->marks_end = history->marks_first;
    } else if (position <= history->newest) {
        /* Scan from the nearest mark to the first record to discard. */
        uint64_t mark = history_find_mark(history, position);
        const struct history_mark found = history_mark(history, mark);
        history->marks_end = found.position < position ? mark + 1 : mark;
        history->tail = found.offset;
        while (history_at(history, history->tail)->head.position < position)
            history->tail += history_record_bytes(history_at(history, history->tail)->count);
    }

    history->newest = position - 1;
    history->outcomes_last = MIN(history->outcomes_last, history->newest);
    if (history->outcomes_first >= position) history->outcomes_first = history->outcomes_last = 0;
    history->edition++;
    history->marks_due = 0;
}

/* Drop the marks of the records that the next `bytes` overwrite, and mark the beginning of a command if a mark is
 * due. */
static void history_move_marks(struct history *history, log_position position, uint64_t bytes)
{
    while (history->marks_first < history->marks_end &&
           history->tail + bytes - history_mark(history, history->marks_first).offset > history->capacity)
        history->marks_first++;

    /* Marks point only to a command's first record, so that commands are dropped as a whole. */
    if (position == history->newest || bytes > history->capacity) {
        if (history->marks_first == history->marks_end) history->overflow = position;
        return;
    }
    if (history->marks_first == history->marks_end ||
        history->tail - history_mark(history, history->marks_end - 1).offset >= history->capacity / HISTORY_MARKS)
        history->marks[history->marks_end++ % HISTORY_MARKS] = (struct history_mark){position, history->tail};
    lk_assert(history->marks_end - history->marks_first <= HISTORY_MARKS);

    /* Compute when the oldest mark will be overwritten or a new mark is needed, so that history_add() can skip this
     * function until then. */
    history->marks_due = MIN(history_mark(history, history->marks_first).offset + history->capacity,
                             history_mark(history, history->marks_end - 1).offset + history->capacity / HISTORY_MARKS);
}

bool history_add(struct history *history, const struct mailbox_record *record)
{
    struct event_record head;
    size_t head_bytes = history_head_bytes(history, record->type);
    if (record->count < head_bytes || record->count > EVENT_RECORD_BYTES_MAX) return false;

    /* Copy the head before validating, because the state machine can still modify the shared memory. */
    memcpy(&head, record->bytes, sizeof head);
    if (head.name_bytes > record->count - head_bytes) return false;
    if (head.position - history->newest > 1) return false; /* must be the same or the next command */

    const uint64_t bytes = history_record_bytes(record->count);
    if (history->tail + bytes >= history->marks_due) history_move_marks(history, head.position, bytes);
    struct history_record *copy = history_at(history, history->tail);
    prefetch_to_write(copy);
    *copy = (struct history_record){record->type, record->count, head};

    history->tail += bytes;
    history->newest = head.position;
    if (record->type == RECORD_OUTCOME) history->outcomes_last = head.position;
    if (history->outcomes_first == 0) history->outcomes_first = history->outcomes_last;
    history->last_added = copy;
    copy_bytes((uint8_t *)(copy + 1), record->bytes + sizeof head, record->count - sizeof head);
    return true;
}

/* Read a command from the log, and fill in everything except the reply. Returns false if the entry has been
 * compacted away, or if the reference is invalid. */
static bool history_decode_outcome(const struct history *history, const uint8_t *bytes, int64_t *budget,
                                   struct history_item *ret)
{
    struct outcome_record outcome;
    struct entry_header header;
    struct command_header command;
    memcpy(&outcome, bytes, sizeof outcome);
    const uint8_t *entry = history->log.entry(history->log.context, outcome.index, budget);
    if (entry == NULL) return false;

    /* The index and offset come from the state machine process, and are not trusted (X1). */
    memcpy(&header, entry, sizeof header);
    if (outcome.head.position - header.first_position >= header.count) return false;
    if (outcome.offset > header.bytes - sizeof command) return false;
    memcpy(&command, entry + outcome.offset, sizeof command);
    if ((size_t)command.bytes + command.client_bytes > header.bytes - sizeof command - outcome.offset) return false;

    /* outcome.result holds either a negative error of the node, or the state machine's non-negative code. */
    ret->record = (struct command_record){
        .head = {.position = outcome.head.position, .name_bytes = command.bytes},
        .index = header.index,
        .term = header.term,
        .time_ns = header.time_ns,
        .session = command.session,
        .seq = command.seq,
        .kind = (uint8_t)command.kind,
        .client_bytes = (uint8_t)(command.client_bytes > 0 ? command.client_bytes - 1 : 0),
        .error = (int16_t)MIN(outcome.result, 0),
        .code = MAX(outcome.result, 0),
    };
    ret->name = (struct lockstep_payload){entry + outcome.offset + sizeof command, command.bytes};
    ret->client = (struct lockstep_payload){ret->name.bytes + command.bytes, ret->record.client_bytes};
    return true;
}

/* Decode a stored record into an item. Returns false if the record refers to a command that has left the log. */
static bool history_decode(const struct history *history, const struct history_record *record, int64_t *budget,
                           struct history_item *ret)
{
    const size_t head_bytes = history_head_bytes(history, record->type);
    const size_t name_bytes = record->head.name_bytes;
    const uint8_t *bytes = (const uint8_t *)record + offsetof(struct history_record, head);
    const uint8_t *name = bytes + head_bytes;

    ret->record.head = record->head;
    if (record->type == RECORD_OUTCOME) {
        ret->content = (struct lockstep_payload){bytes + head_bytes, record->count - head_bytes};
        return history_decode_outcome(history, bytes, budget, ret);
    }

    /* The head is followed by the name, the client (only for commands), and the content. */
    if (record->type == RECORD_COMMAND) memcpy(&ret->record, bytes, sizeof ret->record);
    ret->name = (struct lockstep_payload){name, name_bytes};
    size_t rest = record->count - head_bytes - name_bytes;
    bool has_client = record->type == RECORD_COMMAND && ret->record.client_bytes <= rest;
    ret->client = (struct lockstep_payload){name + name_bytes, has_client ? ret->record.client_bytes : 0};
    ret->content = (struct lockstep_payload){ret->client.bytes + ret->client.count, rest - ret->client.count};
    return true;
}

bool history_last_added(const struct history *history, int64_t *budget, struct history_item *ret)
{
    return history_decode(history, history->last_added, budget, ret);
}

/* Returns 1 and *ret if the cursor wants this record; 0 if not; EGONE. */
static int history_select(const struct history *history, const struct history_cursor *cursor,
                          const struct history_record *record, int64_t *budget, struct history_item *ret)
{
    const struct event_record *head = &record->head;
    if (cursor->commands != (record->type != RECORD_EVENT)) return 0;
    if (head->position < cursor->position || head->number < cursor->number) return 0;
    if (!history_decode(history, record, budget, ret)) return LOCKSTEP_EGONE;

    if (cursor->exact ? ret->name.count != cursor->prefix.count : ret->name.count < cursor->prefix.count) return 0;
    return cursor->prefix.count == 0 || memcmp(ret->name.bytes, cursor->prefix.bytes, cursor->prefix.count) == 0;
}

int history_next(const struct history *history, struct history_cursor *cursor, log_position last, int64_t *budget,
                 struct history_item *ret)
{
    lk_assert(last <= history->newest);
    if (cursor->position > last) return 0;
    if (cursor->position < history_oldest(history, cursor->commands)) return LOCKSTEP_EGONE;

    /* Seek if the cached offset is from before a rewind, or has been overwritten. */
    if (cursor->edition != history->edition || cursor->offset < history_mark(history, history->marks_first).offset) {
        cursor->edition = history->edition;
        cursor->offset = history_mark(history, history_find_mark(history, cursor->position)).offset;
    }
    for (;;) {
        /* Advance the position past records that do not match, too, so that the bookmark stays fresh. */
        const struct history_record *record = history_at(history, cursor->offset);
        log_position position = cursor->offset < history->tail ? record->head.position : last + 1;
        if (position > cursor->position) {
            cursor->position = position;
            cursor->number = 0;
        }
        if (position > last || *budget <= 0) return 0;

        int rc = history_select(history, cursor, record, budget, ret);
        if (rc < 0) return rc;
        cursor->offset += history_record_bytes(record->count);
        *budget -= HISTORY_SCAN_COST_BYTES + (int64_t)cursor->prefix.count;
        if (rc == 0) continue;

        *budget -= record->count + (record->type == RECORD_OUTCOME ? (int64_t)ret->name.count : 0);
        cursor->number = record->head.number + 1;
        return 1;
    }
}

static size_t history_memory_bytes(uint64_t capacity)
{
    return capacity + history_record_bytes(EVENT_RECORD_BYTES_MAX);
}

static uint8_t *history_memory_map(uint64_t capacity)
{
    void *bytes =
        mmap(NULL, history_memory_bytes(capacity), PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    return bytes != MAP_FAILED ? bytes : NULL;
}

bool history_grow(struct history *history, uint64_t capacity)
{
    lk_assert(capacity >= history->capacity);
    uint8_t *bytes = history_memory_map(capacity);
    if (bytes == NULL) return false;

    /* Offsets stay the same, which keeps the cursors valid, but each record wraps to a new location. */
    uint64_t offset = history_mark(history, history->marks_first).offset;
    while (offset < history->tail) {
        const uint64_t count = history_record_bytes(history_at(history, offset)->count);
        memcpy(bytes + (offset & (capacity - 1)), history_at(history, offset), count);
        offset += count;
    }

    munmap(history->bytes, history_memory_bytes(history->capacity));
    history->bytes = bytes;
    history->capacity = capacity;
    history->overflow = 0;

    /* Thin out the marks, so that HISTORY_MARKS of them cover the larger buffer. */
    uint64_t end = MIN(history->marks_first + 1, history->marks_end);
    for (uint64_t mark = end; mark < history->marks_end; mark++)
        if (history_mark(history, mark).offset - history_mark(history, end - 1).offset >= capacity / HISTORY_MARKS)
            history->marks[end++ % HISTORY_MARKS] = history_mark(history, mark);
    history->marks_end = end;
    return true;
}

struct history *history_open(uint64_t capacity, const struct history_log *log)
{
    struct history *history = malloc(sizeof *history);
    if (history == NULL) return NULL;

    *history = (struct history){.bytes = history_memory_map(capacity), .capacity = capacity, .edition = 1};
    if (log != NULL) history->log = *log;
    if (history->bytes != NULL) return history;
    free(history);
    return NULL;
}

void history_close(struct history *history)
{
    if (history == NULL) return;
    munmap(history->bytes, history_memory_bytes(history->capacity));
    free(history);
}
