/* SPDX-License-Identifier: Apache-2.0 */
/* name_log.c - a compact log of the names of recent events, without their contents. Thread: loop.
 *
 * A watcher may resume with a bookmark that is older than the history. If no name since that bookmark matches the
 * watcher's prefix, nothing was missed, and the watch can continue. This log keeps the names for that check.
 *
 * The log is a ring of pages, each of which can be decoded independently. A record is four varints and a suffix: the
 * position delta, the event number, the length of the prefix shared with the previous name, and the length of the
 * suffix. */
#include "server/watch/name_log.h"

#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "lockstep/errors.h"
#include "lockstep/wire.h"

enum { NAME_PAGE_BYTES = 4096, NAME_HEAD_BYTES_MAX = 10 + 5 + 2 + 2 };

struct name_page {
    struct event_place start; /* just after the last name of the previous page */
    uint64_t used_bytes;
    uint8_t bytes[NAME_PAGE_BYTES - sizeof(struct event_place) - sizeof(uint64_t)];
};

struct name_log {
    struct name_page *pages;
    uint64_t page_count, first_page; /* pages are numbered without wrapping; first_page is the oldest */
    struct name_page *last_page;
    struct name_cursor end; /* the newest name */
};

static struct name_page *name_page_at(const struct name_log *log, uint64_t page)
{
    return &log->pages[page % log->page_count];
}

/* Put a cursor at the start of a page, where decoding needs no previous name. */
static void name_cursor_enter(const struct name_log *log, uint64_t page, struct name_cursor *ret)
{
    ret->page = page;
    ret->offset = ret->name_bytes = 0;
    ret->place = name_page_at(log, page)->start;
}

/* Start an empty page as the end of the log. If the ring is full, the oldest page is overwritten. */
static void name_page_begin(struct name_log *log, uint64_t page, struct event_place start)
{
    if (page - log->first_page == log->page_count) log->first_page++;
    log->last_page = name_page_at(log, page);
    log->last_page->start = start;
    log->last_page->used_bytes = 0;
    name_cursor_enter(log, page, &log->end);
}

/* Decode a varint. No bounds check is needed, because only this file writes the pages. */
static uint64_t name_number_read(const uint8_t **at)
{
    uint64_t number = 0;
    for (unsigned shift = 0;; shift += 7) {
        uint8_t byte = *(*at)++;
        number |= (uint64_t)(byte & 127) << shift;
        if (byte < 128) return number;
    }
}

void name_log_add(struct name_log *log, struct event_place place, struct lockstep_payload name)
{
    struct name_cursor *end = &log->end;

    /* If the log was started in the middle of a command, only later commands are covered. */
    if (place.position < end->place.position) return;

    const size_t bytes = name.count < sizeof end->name ? name.count : sizeof end->name;
    if (end->offset + NAME_HEAD_BYTES_MAX + bytes > sizeof log->last_page->bytes)
        name_page_begin(log, end->page + 1, (struct event_place){end->place.position, end->place.number + 1});

    /* A new page resets the previous name, so compare only after choosing the page. */
    size_t shared = 0;
    while (shared < bytes && shared < end->name_bytes && name.bytes[shared] == end->name[shared]) shared++;

    uint8_t *to = log->last_page->bytes + end->offset;
    to = lockstep_wire_put_varint(to, place.position - end->place.position);
    to = lockstep_wire_put_varint(to, place.number);
    to = lockstep_wire_put_varint(to, shared);
    to = lockstep_wire_put_varint(to, bytes - shared);
    for (size_t i = shared; i < bytes; i++) *to++ = end->name[i] = name.bytes[i];

    end->place = place;
    end->name_bytes = (uint32_t)bytes;
    log->last_page->used_bytes = end->offset = (uint32_t)(to - log->last_page->bytes);
}

void name_log_rewind(struct name_log *log, log_position position, bool after_gap)
{
    const struct event_place place = {position, 0};
    if (after_gap || !event_place_is_before(name_log_oldest(log), place)) {
        name_page_begin(log, log->first_page, place);
        return;
    }

    /* Records are delta-encoded, so find the new end by decoding forward from the start of a page. */
    struct name_cursor kept, cursor;
    name_log_seek(log, place, &cursor);
    do {
        kept = cursor;
    } while (name_log_next(log, &cursor) == 1 && cursor.place.position < position);

    log->end = kept;
    log->last_page = name_page_at(log, kept.page);
    log->last_page->used_bytes = kept.offset;
}

struct event_place name_log_oldest(const struct name_log *log)
{
    return name_page_at(log, log->first_page)->start;
}

void name_log_seek(const struct name_log *log, struct event_place place, struct name_cursor *ret)
{
    /* Find the last page that starts before the place, by binary search. */
    uint64_t low = log->first_page, high = log->end.page;
    while (low < high) {
        uint64_t middle = high - (high - low) / 2;
        if (event_place_is_before(name_page_at(log, middle)->start, place))
            low = middle;
        else
            high = middle - 1;
    }
    name_cursor_enter(log, low, ret);
}

int name_log_next(const struct name_log *log, struct name_cursor *cursor)
{
    if (cursor->page < log->first_page) return LOCKSTEP_EGONE;

    const struct name_page *page = name_page_at(log, cursor->page);
    while (cursor->offset == page->used_bytes) {
        if (cursor->page == log->end.page) return 0;
        name_cursor_enter(log, cursor->page + 1, cursor);
        page = name_page_at(log, cursor->page);
    }

    const uint8_t *at = page->bytes + cursor->offset;
    cursor->place.position += name_number_read(&at);
    cursor->place.number = (uint32_t)name_number_read(&at);
    const uint64_t shared = name_number_read(&at);
    const uint64_t rest = name_number_read(&at);

    memcpy(cursor->name + shared, at, rest);
    cursor->name_bytes = (uint32_t)(shared + rest);
    cursor->offset = (uint32_t)(at + rest - page->bytes);
    return 1;
}

struct name_log *name_log_open(uint64_t capacity)
{
    struct name_log *log = calloc(1, sizeof *log);
    if (log == NULL) return NULL;

    log->page_count = capacity / sizeof *log->pages;
    log->pages =
        mmap(NULL, log->page_count * sizeof *log->pages, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (log->pages == MAP_FAILED) {
        free(log);
        return NULL;
    }

    name_page_begin(log, 0, (struct event_place){1, 0});
    return log;
}

void name_log_close(struct name_log *log)
{
    if (log == NULL) return;
    munmap(log->pages, log->page_count * sizeof *log->pages);
    free(log);
}
