/* SPDX-License-Identifier: Apache-2.0 */
/* watch.c - the Watch method, which streams the changes of keys to a client.
 *
 * One gRPC stream carries many watches. The state machine keeps nothing about them. Instead the server calls it
 * repeatedly, and each call, a "step", gets the "cursor" that the previous step returned. The cursor lists the
 * stream's watches, each with the first revision that it has not been sent.
 *
 * A step decodes the cursor, handles the client's request if there is one, sends each watch its missing changes from
 * the history, and encodes the next cursor. Past and new events thus take the same path, and no event can fall
 * between catching up and following. A watch whose changes have been freed is cancelled as compacted. */
#include <stdlib.h>

#include "etcd.h"

enum {
    PROGRESS_S = 5,
    STEP_BYTES = 512 << 10,
    STEP_VISITS = 65536,
    REVISION_BYTES_MAX = LOCKSTEP_STEP_BYTES_MAX / 2, /* of the events of one watch */
    SMALL_REVISION_CHANGES = 32,                      /* this many of the largest events are below that limit */
    EVENT_OVERHEAD_BYTES = 32,
    SHARED_CHANGES_PER_WATCH = 32, /* with more changes, each watch is faster on its own */
    NO_WATCH = -1,
};
_Static_assert(SMALL_REVISION_CHANGES * 2 * (ETCD_REQUEST_BYTES_MAX + 2 * ETCD_KEY_BYTES_MAX) < REVISION_BYTES_MAX,
               "a small revision must fit into a step");

enum { REQUEST_CREATE = 1, REQUEST_CANCEL, REQUEST_PROGRESS };
enum {
    CREATE_KEY = 1,
    CREATE_END,
    CREATE_START,
    CREATE_PROGRESS,
    CREATE_FILTERS,
    CREATE_PREVIOUS,
    CREATE_ID,
    CREATE_FRAGMENT
};
enum { FILTER_NO_PUT, FILTER_NO_DELETE };
enum {
    RESPONSE_ID = 2,
    RESPONSE_CREATED,
    RESPONSE_CANCELED,
    RESPONSE_COMPACTED,
    RESPONSE_REASON,
    RESPONSE_FRAGMENT,
    RESPONSE_EVENTS = 11
};
enum { EVENT_IS_DELETION = 1, EVENT_VERSION, EVENT_PREVIOUS };
enum { KEY_VALUE_KEY = 1, KEY_VALUE_MODIFIED = 3 };

enum etcd_watch_option {
    WATCH_NO_PUT = 1 << FILTER_NO_PUT,
    WATCH_NO_DELETE = 1 << FILTER_NO_DELETE,
    WATCH_PROGRESS = 1 << 2,
    WATCH_PREVIOUS = 1 << 3,
    WATCH_FRAGMENT = 1 << 4,
    WATCH_AT_COMPACTION = 1 << 5, /* `next` was compacted when the watch began, so its events have no prev_kv */
    WATCH_PREFIX = 1 << 6,        /* the end is the key with its last byte raised, and is not in the cursor */
    WATCH_ENDED = 1 << 7,
};

/* A cursor is this struct, and then for each watch the members of struct etcd_watch before `span`, the key and the
 * end. */
struct etcd_cursor {
    int64_t next_id;
    int64_t next; /* the `next` of all watches that were up to date after the previous step */
    uint32_t count;
    uint16_t first;          /* the watch that the next step serves first, so that none starves */
    uint16_t wants_progress; /* a progress request waits for its response */
};

struct etcd_watch {
    int64_t id;
    int64_t next;         /* the first revision whose events are not sent */
    uint16_t responded_s; /* the stream's age at the watch's last response; wraps around */
    uint16_t options;
    uint16_t key_bytes, end_bytes; /* in the cursor */
    struct etcd_span span;
};

enum { WATCH_BYTES = offsetof(struct etcd_watch, span) };

_Static_assert(LOCKSTEP_CURSOR_BYTES_MAX / WATCH_BYTES <= UINT16_MAX, "`first` can name every watch");

struct etcd_stream {
    struct etcd *etcd;
    struct etcd_cursor cursor;
    struct etcd_watch *watches; /* with space for one more */
    size_t cursor_bytes;        /* at most */
};

/* --- the cursor --- */

/* Decode the stream's watches from the cursor, which is empty in the first step. Returns false if memory runs out. */
static bool etcd_stream_read(struct etcd *etcd, struct etcd_stream *ret)
{
    const struct lockstep_bytes bytes = etcd->state->call->cursor;
    *ret = (struct etcd_stream){.etcd = etcd, .cursor_bytes = MAX(bytes.count, sizeof ret->cursor)};
    if (bytes.count > 0) memcpy(&ret->cursor, bytes.at, sizeof ret->cursor);

    uint8_t *ends = etcd_allocate(etcd, ret->cursor_bytes);
    ret->watches = etcd_allocate(etcd, (ret->cursor.count + 1) * sizeof *ret->watches);

    for (size_t i = 0, offset = sizeof ret->cursor; etcd->status == 0 && i < ret->cursor.count; i++) {
        struct etcd_watch *watch = &ret->watches[i];
        const uint8_t *at = (const uint8_t *)bytes.at + offset;
        memcpy(watch, at, WATCH_BYTES);
        watch->span.key = (struct lockstep_bytes){at + WATCH_BYTES, watch->key_bytes};
        watch->span.end = (struct lockstep_bytes){at + WATCH_BYTES + watch->key_bytes, watch->end_bytes};
        offset += (size_t)WATCH_BYTES + watch->key_bytes + watch->end_bytes;
        if (!(watch->options & WATCH_PREFIX)) continue;

        /* Rebuild the end of a prefix watch, which is left out of the cursor to save space. */
        watch->span.end = (struct lockstep_bytes){memcpy(ends, watch->span.key.at, watch->key_bytes), watch->key_bytes};
        ends += watch->key_bytes;
        ends[-1]++;
    }

    return etcd->status == 0;
}

static size_t etcd_common_bytes(struct lockstep_bytes a, struct lockstep_bytes b)
{
    size_t count = 0;
    while (count < MIN(a.count, b.count) && ((const uint8_t *)a.at)[count] == ((const uint8_t *)b.at)[count]) count++;
    return count;
}

/* A prefix that all keys of the span have. The span from "a/" to "a0" has the prefix "a/". */
static struct lockstep_bytes etcd_span_prefix(struct etcd_span span)
{
    const uint8_t *key = span.key.at, *end = span.end.at;
    if (span.end.count == 0) return span.key;

    size_t count = etcd_span_is_endless(span) ? 0 : etcd_common_bytes(span.key, span.end);
    if (count + 1 == span.end.count && count < span.key.count && key[count] + 1 == end[count]) count++;
    return (struct lockstep_bytes){key, count};
}

/* Write the cursor, and request the next step: immediately if a watch is behind, and otherwise after a change under
 * one of the watched prefixes. */
static void etcd_stream_resume(struct etcd_stream *stream, bool has_work)
{
    struct etcd *etcd = stream->etcd;
    struct etcd_cursor cursor = stream->cursor;
    uint8_t *bytes = etcd_allocate(etcd, stream->cursor_bytes);
    struct lockstep_bytes *prefixes = etcd_allocate(etcd, (cursor.count + 1) * sizeof *prefixes);
    if (etcd->status != 0) return;

    uint8_t *to = bytes + sizeof cursor;
    prefixes[0] = (struct lockstep_bytes){"", 1}; /* without a watch, any rare prefix will do */
    cursor.count = 0;
    cursor.next = etcd->head.revision + 1;
    for (size_t i = 0; i < stream->cursor.count; i++) {
        const struct etcd_watch *watch = &stream->watches[i];
        if (watch->options & WATCH_ENDED) continue;

        memcpy(to, watch, WATCH_BYTES);
        to += WATCH_BYTES;
        memcpy(to, watch->span.key.at, watch->key_bytes);
        if (watch->end_bytes > 0) memcpy(to + watch->key_bytes, watch->span.end.at, watch->end_bytes);
        to += watch->key_bytes + watch->end_bytes;
        prefixes[cursor.count++] = watch->options & WATCH_PREFIX ? watch->span.key : etcd_span_prefix(watch->span);
    }

    memcpy(bytes, &cursor, sizeof cursor);
    const struct lockstep_bytes written = {bytes, (size_t)(to - bytes)};
    if (has_work)
        (void)lockstep_continue(etcd->state, written);
    else
        (void)lockstep_wait_any(etcd->state, written, prefixes, MAX(cursor.count, 1));
}

static uint16_t etcd_stream_age_s(const struct etcd *etcd)
{
    return (uint16_t)(etcd->state->call->age_ns / ETCD_SECOND_NS);
}

/* --- responses --- */

/* Complete the response that has been written so far. */
static void etcd_watch_send(struct etcd *etcd, int64_t id, int64_t revision)
{
    etcd_write_number(etcd, RESPONSE_ID, id);
    etcd_write_header(etcd, revision, 0);
    etcd_write_flush(etcd);
    if (etcd->status == 0) lockstep_send(etcd->state);
}

/* The first revision at which a new watch may start. */
static int64_t etcd_watch_start_min(const struct etcd_head *head)
{
    return head->freed == 0 ? head->compacted : MAX(head->compacted, head->freed + 1);
}

/* Cancel a watch with etcd's "compacted" response, on which clients list the keys again. `revision` is the first at
 * which they can watch. As in etcd, the header has no revision. */
static void etcd_watch_end_compacted(struct etcd *etcd, struct etcd_watch *watch, int64_t revision)
{
    watch->options |= WATCH_ENDED;
    etcd_write_number(etcd, RESPONSE_CANCELED, true);
    etcd_write_number(etcd, RESPONSE_COMPACTED, revision);
    etcd_watch_send(etcd, watch->id, 0);
}

/* --- requests --- */

static struct etcd_watch *etcd_watch_find(struct etcd_stream *stream, int64_t id)
{
    for (size_t i = 0; i < stream->cursor.count; i++)
        if (stream->watches[i].id == id) return &stream->watches[i];
    return NULL;
}

static uint32_t etcd_watch_filter(uint64_t filter)
{
    return filter <= FILTER_NO_DELETE ? 1u << filter : 0;
}

/* Collect a create request's options as enum etcd_watch_option. Protobuf allows the repeated `filters` to be packed
 * or not, so both encodings are accepted. */
static uint32_t etcd_watch_options(struct etcd *etcd, struct lockstep_bytes bytes, const struct etcd_message *request)
{
    uint32_t options = (request->numbers[CREATE_PROGRESS] != 0 ? WATCH_PROGRESS : 0) |
                       (request->numbers[CREATE_PREVIOUS] != 0 ? WATCH_PREVIOUS : 0) |
                       (request->numbers[CREATE_FRAGMENT] != 0 ? WATCH_FRAGMENT : 0);

    struct lockstep_wire wire = lockstep_wire_of(bytes.at, bytes.count);
    for (struct lockstep_wire_field field; etcd_read_next(&wire, CREATE_FILTERS, &field);) {
        if (field.type != LOCKSTEP_WIRE_BYTES) options |= etcd_watch_filter(field.value);
        for (struct lockstep_wire packed = lockstep_wire_of(field.bytes, field.count); packed.at != packed.end;) {
            if (!lockstep_wire_take_varint(&packed, &field.value)) return etcd_refuse(etcd, ETCD_MALFORMED);
            options |= etcd_watch_filter(field.value);
        }
    }
    return options;
}

/* Add a watch to the stream, and acknowledge it. A start revision of 0 means the next change. */
static void etcd_watch_create(struct etcd_stream *stream, struct lockstep_bytes bytes)
{
    struct etcd *etcd = stream->etcd;
    struct etcd_message request;
    if (!etcd_read(etcd, bytes, "bbvv-vvv", &request)) return;

    struct etcd_span span = {request.bytes[CREATE_KEY], request.bytes[CREATE_END]};
    if (span.key.count == 0) span.key = (struct lockstep_bytes){"", 1};
    const int64_t start = request.numbers[CREATE_START] != 0 ? request.numbers[CREATE_START] : etcd->head.revision + 1;
    struct etcd_watch watch = {
        .id = request.numbers[CREATE_ID],
        .next = MAX(start, 1),
        .responded_s = etcd_stream_age_s(etcd),
        .options = (uint16_t)etcd_watch_options(etcd, bytes, &request),
        .span = {etcd_truncate(span.key), etcd_truncate(span.end)},
    };
    watch.key_bytes = (uint16_t)watch.span.key.count;
    watch.end_bytes = (uint16_t)watch.span.end.count;
    if (start == etcd->head.compacted) watch.options |= WATCH_AT_COMPACTION;
    if (watch.end_bytes == watch.key_bytes && etcd_span_prefix(watch.span).count == watch.key_bytes) {
        watch.options |= WATCH_PREFIX;
        watch.end_bytes = 0;
    }

    const size_t cursor_bytes = stream->cursor_bytes + WATCH_BYTES + watch.key_bytes + watch.end_bytes;
    const char *refusal = NULL;
    if (!etcd_span_has(span, span.key))
        refusal = "mvcc: watcher range is empty";
    else if (watch.id != 0 && etcd_watch_find(stream, watch.id) != NULL)
        refusal = "mvcc: duplicate watch ID provided on the WatchStream";
    else if (cursor_bytes > LOCKSTEP_CURSOR_BYTES_MAX)
        refusal = "etcd-api: this stream has too many watches; cancel some, or open another stream";

    /* A rejected watch does not fail the stream. As in etcd, the response is marked both created and canceled. */
    etcd_write_number(etcd, RESPONSE_CREATED, true);
    if (refusal != NULL) {
        etcd_write_number(etcd, RESPONSE_CANCELED, true);
        etcd_write_bytes(etcd, RESPONSE_REASON, lockstep_text(refusal));
        etcd_watch_send(etcd, NO_WATCH, etcd->head.revision);
        return;
    }

    if (watch.id == 0) {
        while (etcd_watch_find(stream, stream->cursor.next_id) != NULL) stream->cursor.next_id++;
        watch.id = stream->cursor.next_id++;
    }
    etcd_watch_send(etcd, watch.id, etcd->head.revision);

    /* Right after a restore, a future start revision may be one that was lost. Make the client list again (ET9). */
    const bool is_lost = etcd->is_new_incarnation && start > etcd->head.revision + 1;
    if (start < etcd_watch_start_min(&etcd->head) || is_lost)
        etcd_watch_end_compacted(etcd, &watch, etcd_watch_start_min(&etcd->head));

    stream->watches[stream->cursor.count++] = watch;
    stream->cursor_bytes = cursor_bytes;
}

static void etcd_watch_cancel(struct etcd_stream *stream, struct lockstep_bytes bytes)
{
    struct etcd_message request;
    if (!etcd_read(stream->etcd, bytes, "v", &request)) return;

    struct etcd_watch *watch = etcd_watch_find(stream, request.numbers[1]);
    if (watch == NULL) return;

    watch->options |= WATCH_ENDED;
    etcd_write_number(stream->etcd, RESPONSE_CANCELED, true);
    etcd_watch_send(stream->etcd, watch->id, stream->etcd->head.revision);
}

/* --- events --- */

struct etcd_event {
    struct lockstep_bytes version, previous; /* each a KeyValue, or empty */
    size_t bytes; /* in a response, at most; above REVISION_BYTES_MAX if a version was freed */
};

/* Build the event for the walk's current change. Returns false if the change is outside the watch's span, or is
 * filtered out. */
static bool etcd_event_find(struct etcd *etcd, const struct etcd_watch *watch, const struct etcd_walk *walk,
                            struct etcd_event *ret)
{
    const bool is_deletion = walk->kind == ETCD_DELETION;
    const int64_t revision = walk->position.revision;
    struct etcd_version version;
    if (!walk->is_in_span || (watch->options & (is_deletion ? WATCH_NO_DELETE : WATCH_NO_PUT))) return false;

    *ret = (struct etcd_event){0};
    if (!is_deletion && etcd_find_before(etcd, walk->key, walk->next, &version)) ret->version = version.encoded;

    const bool is_compacted = (watch->options & WATCH_AT_COMPACTION) && revision == watch->next;
    const bool has_previous = (watch->options & WATCH_PREVIOUS) && walk->kind != ETCD_CREATION && !is_compacted;
    if (has_previous && etcd_find_before(etcd, walk->key, (struct etcd_position){revision, 0}, &version))
        ret->previous = version.encoded;

    ret->bytes = EVENT_OVERHEAD_BYTES + (is_deletion ? walk->key.count : ret->version.count) + ret->previous.count;

    /* If a needed version was freed, report an impossible size. The watch is then cancelled as compacted before any
     * event of this revision is sent. */
    const bool lacks_version = (!is_deletion && ret->version.count == 0) || (has_previous && ret->previous.count == 0);
    if (lacks_version && revision <= etcd->head.thinned) ret->bytes = REVISION_BYTES_MAX + 1;
    return true;
}

static void etcd_event_write(struct etcd *etcd, const struct etcd_walk *walk, const struct etcd_event *event)
{
    size_t opened = etcd_write_open(etcd, RESPONSE_EVENTS);
    if (walk->kind == ETCD_DELETION) {
        etcd_write_number(etcd, EVENT_IS_DELETION, true);
        size_t key_value = etcd_write_open(etcd, EVENT_VERSION);
        etcd_write_bytes(etcd, KEY_VALUE_KEY, walk->key);
        etcd_write_number(etcd, KEY_VALUE_MODIFIED, walk->position.revision);
        etcd_write_close(etcd, key_value);
    } else {
        etcd_write_bytes(etcd, EVENT_VERSION, event->version);
    }

    if (event->previous.count > 0) etcd_write_bytes(etcd, EVENT_PREVIOUS, event->previous);
    etcd_write_close(etcd, opened);
}

/* Whether a step can send the watch's events of the revision in which the walk is, from that change on. */
static bool etcd_revision_fits(struct etcd *etcd, const struct etcd_watch *watch, const struct etcd_walk *from)
{
    const int64_t revision = from->position.revision;

    /* Fast path: a revision with few changes always fits, unless its versions were freed. */
    struct etcd_walk walk = {.span = watch->span, .next = {revision, from->position.index + SMALL_REVISION_CHANGES}};
    if (revision > etcd->head.thinned && (!etcd_walk_next(etcd, &walk) || walk.position.revision != revision))
        return true;

    struct etcd_event event;
    size_t bytes = 0;
    walk.next = from->position;
    while (bytes <= REVISION_BYTES_MAX && etcd_walk_next(etcd, &walk) && walk.position.revision == revision)
        if (etcd_event_find(etcd, watch, &walk, &event)) bytes += event.bytes;
    return bytes <= REVISION_BYTES_MAX;
}

static bool etcd_step_is_full(const struct etcd *etcd)
{
    return etcd->written_bytes >= STEP_BYTES || etcd->visits >= STEP_VISITS;
}

/* Send the watch's events of one revision or more, until the step is full. */
static void etcd_watch_send_events(struct etcd *etcd, struct etcd_watch *watch)
{
    struct etcd_walk walk = {.span = watch->span, .next = {watch->next, 0}};
    struct etcd_event event;
    int64_t entered = 0;  /* the revision that the walk is in */
    int64_t measured = 0; /* the last revision known to fit */
    int64_t next = etcd->head.revision + 1;
    size_t response_bytes = 0;
    bool fits = true;

    while (etcd_walk_next(etcd, &walk)) {
        const int64_t revision = walk.position.revision;

        /* Stop only between two revisions, so that the client receives each revision whole. */
        if (entered != 0 && entered != revision && etcd_step_is_full(etcd)) {
            next = revision;
            break;
        }
        entered = revision;
        if (!etcd_event_find(etcd, watch, &walk, &event)) continue;

        /* Measure a revision before writing its first event. If it is too large or incomplete, cancel the watch,
         * rather than show the client half of a transaction. */
        if (measured != revision) fits = etcd_revision_fits(etcd, watch, &walk);
        if (!fits) break;
        measured = revision;

        if ((watch->options & WATCH_FRAGMENT) && response_bytes > 0 &&
            response_bytes + event.bytes > ETCD_REQUEST_BYTES_MAX) {
            etcd_write_number(etcd, RESPONSE_FRAGMENT, true);
            etcd_watch_send(etcd, watch->id, etcd->head.revision);
            response_bytes = 0;
        }

        etcd_event_write(etcd, &walk, &event);
        response_bytes += event.bytes;
    }

    if (response_bytes > 0) {
        etcd_watch_send(etcd, watch->id, etcd->head.revision);
        watch->responded_s = etcd_stream_age_s(etcd);
    }
    if (!fits) etcd_watch_end_compacted(etcd, watch, MAX(entered + 1, etcd_watch_start_min(&etcd->head)));
    watch->next = next;
    watch->options &= (uint16_t)~WATCH_AT_COMPACTION;
}

/* Send the watch's pending events or progress notification. Returns whether the watch is still behind. */
static bool etcd_watch_serve(struct etcd *etcd, struct etcd_watch *watch)
{
    const struct etcd_head *head = &etcd->head;
    const uint16_t age_s = etcd_stream_age_s(etcd);
    if (watch->options & WATCH_ENDED) return false;

    if (watch->next <= head->freed) {
        etcd_watch_end_compacted(etcd, watch, etcd_watch_start_min(head));
        return false;
    }

    if (watch->next <= head->revision && !etcd_step_is_full(etcd)) etcd_watch_send_events(etcd, watch);
    if (watch->options & WATCH_ENDED) return false;

    /* A progress notification promises that all earlier events were sent, so only a watch that is up to date gets
     * one (ET4). */
    if ((watch->options & WATCH_PROGRESS) && watch->next == head->revision + 1 &&
        (uint16_t)(age_s - watch->responded_s) >= PROGRESS_S) {
        etcd_watch_send(etcd, watch->id, head->revision);
        watch->responded_s = age_s;
    }
    return watch->next <= head->revision;
}

static int etcd_compare_keys(const void *a, const void *b)
{
    return etcd_compare_bytes(*(const struct lockstep_bytes *)a, *(const struct lockstep_bytes *)b);
}

static bool etcd_span_has_any(struct etcd_span span, const struct lockstep_bytes *sorted_keys, size_t count)
{
    size_t low = 0;
    for (size_t high = count; low < high;) {
        const size_t middle = low + (high - low) / 2;
        if (etcd_compare_bytes(sorted_keys[middle], span.key) < 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low < count && etcd_span_has(span, sorted_keys[low]);
}

/* Advance the watches that none of the new changes concern. The changed keys are read and sorted once, and each
 * watch then costs a binary search. Otherwise a stream with thousands of idle watches would walk the history once
 * for each. */
static void etcd_stream_skip_changes(struct etcd_stream *stream)
{
    struct etcd *etcd = stream->etcd;
    const int64_t from = stream->cursor.next;
    const size_t count_max = MIN(stream->cursor.count * SHARED_CHANGES_PER_WATCH, STEP_VISITS / 2);
    if (stream->cursor.count < 2 || from <= etcd->head.freed || from > etcd->head.revision) return;

    struct lockstep_bytes *keys = etcd_allocate(etcd, count_max * sizeof *keys);
    struct etcd_walk walk = {.span = {{"", 1}, {"", 1}}, .next = {from, 0}};
    size_t count = 0;
    while (keys != NULL && count < count_max && etcd_walk_next(etcd, &walk)) keys[count++] = walk.key;
    if (etcd->status != 0) return;

    qsort(keys, count, sizeof *keys, etcd_compare_keys);

    /* If the array filled up, the last revision was only partly read and cannot be skipped. */
    const int64_t next = count < count_max ? etcd->head.revision + 1 : walk.position.revision;
    for (struct etcd_watch *watch = stream->watches; watch < stream->watches + stream->cursor.count; watch++)
        if (watch->next == from && !(watch->options & WATCH_AT_COMPACTION) &&
            !etcd_span_has_any(watch->span, keys, count))
            watch->next = next;
}

/* Answer a progress request, once no watch is behind (ET4). A stream with a watch that starts in the future gets no
 * response, and as in etcd, neither does a stream without watches. */
static void etcd_stream_answer_progress(struct etcd_stream *stream)
{
    const int64_t revision = stream->etcd->head.revision;
    int64_t latest = 0;
    for (size_t i = 0; i < stream->cursor.count; i++)
        if (!(stream->watches[i].options & WATCH_ENDED)) latest = MAX(latest, stream->watches[i].next);
    if (latest == revision + 1) etcd_watch_send(stream->etcd, NO_WATCH, revision);
    stream->cursor.wants_progress = false;
}

void etcd_serve_watch(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_stream stream;
    struct etcd_message request;
    if (!etcd_read(etcd, bytes, "BBB", &request) || !etcd_stream_read(etcd, &stream)) return;

    if (request.chosen == REQUEST_CREATE) etcd_watch_create(&stream, request.bytes[REQUEST_CREATE]);
    if (request.chosen == REQUEST_CANCEL) etcd_watch_cancel(&stream, request.bytes[REQUEST_CANCEL]);
    if (request.chosen == REQUEST_PROGRESS) stream.cursor.wants_progress = true;

    etcd_stream_skip_changes(&stream);

    /* Serve the watches round-robin. The next step starts after the watch that filled this one, so that a busy watch
     * cannot starve the others. */
    const size_t count = stream.cursor.count, first = stream.cursor.first;
    bool has_work = false;
    stream.cursor.first = 0;
    for (size_t i = first; i < first + count; i++) {
        bool was_full = etcd_step_is_full(etcd);
        has_work |= etcd_watch_serve(etcd, &stream.watches[i % count]);
        if (!was_full && etcd_step_is_full(etcd)) stream.cursor.first = (uint16_t)((i + 1) % count);
    }

    if (stream.cursor.wants_progress && !has_work) etcd_stream_answer_progress(&stream);
    etcd_stream_resume(&stream, has_work);
}
