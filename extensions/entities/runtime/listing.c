/* SPDX-License-Identifier: Apache-2.0 */
/* listing.c - the List method, which returns entities one page at a time.
 *
 * A list uses an index if the type has a suitable one, and is then sorted. Otherwise it is a "scan", which visits
 * the rows by bucket, type name and key, and filters them. A page examines a bounded number of rows, so it can be
 * empty although more pages follow.
 *
 * The server keeps nothing between pages. The client gets a "cursor", which any member can resume from: in hex, an
 * enum cursor_kind, the place at which the page stopped, and a checksum. A "place" is a bucket and an address in a
 * scan, and an entry without its phase in an index. It has no ids, because those differ between shards.
 *
 * The checksum also covers the request's arguments, to catch a cursor that is used with a different list. It need
 * not resist forgery, because a forged place only moves the client within its own list (Y18 in README.md). */
#include <sys/param.h>
#include <xxhash.h>

#include "base/text.h"
#include "extensions/entities/runtime/internal.h"
#include "extensions/entities/runtime/store/index_entry.h"

enum {
    LIST_ROWS_MAX = 4096,
    LIST_REQUEST_BYTES_MAX = 2 * REPLY_BYTES_FULL, /* with the page so far; so the request fits into a rejection */
    CURSOR_CHECK_BYTES = 4,
    CURSOR_BYTES_MAX = INDEX_ENTRY_BYTES_MAX + CURSOR_CHECK_BYTES, /* the kind takes the place of the phase */
};

/* The first byte of a cursor. Clients keep cursors across upgrades, so the values never change. */
enum cursor_kind { CURSOR_NONE, CURSOR_OF_INDEX = 2, CURSOR_OF_SCAN = 3 };

enum bound { EQUAL, FROM, TO, BOUNDS };
static const char *const bound_names[BOUNDS] = {"equal", "from", "to"};

struct listing {
    struct entities *e;
    const struct pb_list_request *request;
    uint8_t type; /* TYPE_UNKNOWN = all */
    struct slice prefix;
    struct slice bounds[BOUNDS]; /* only `equal` can be given as an empty text */
    bool has_equal;
    char phase[LOCKSTEP_WORD_BYTES + 1]; /* a longer name is no phase */
    const struct index *index;           /* NULL = a scan */
    size_t head_bytes;                   /* of each entry of that index, before its place */
    struct cursor {
        enum cursor_kind kind;
        size_t bytes;
        uint8_t place[INDEX_ENTRY_BYTES_MAX - 1];
    } cursor; /* where this page begins, and in the end where the next page begins */
    uint32_t visited, listed;
    struct gather *gather; /* NULL = this shard has all entities of the list */
};

static bool listing_check_phase(const struct listing *listing)
{
    const char *phase = listing->phase;
    if (phase[0] == 0 || listing->type == TYPE_UNKNOWN) return true;

    const struct type *type = &listing->e->types[listing->type];
    if (type_phase(type, phase) < type->phase_count) return true;

    reason_format(listing->e->why, "%s has no phase %.60s; it has", type->behaviour->type, phase);
    for (uint32_t i = 0; i < type->phase_count; i++)
        text_append(listing->e->why, WHY_BYTES, "%s %s", i > 0 ? "," : "", type->behaviour->phases[i]);
    return false;
}

/* --- the choice of an index --- */

static bool listing_needs_order(const struct listing *listing)
{
    return listing->request->by.size > 0 || listing->has_equal || listing->bounds[FROM].size > 0 ||
           listing->bounds[TO].size > 0 || listing->request->reverse;
}

/* Set listing->index, or leave it NULL for a scan. Returns false if the request needs an order that no index
 * provides.
 *
 * Without `by`, only an index by key is considered. In an index by a field, an entity that changes between two pages
 * could move across the cursor, and be listed twice or not at all (Y18). */
static bool listing_choose_index(struct listing *listing)
{
    char *why = listing->e->why;
    const struct slice by = listing->request->by.size > 0 ? listing->request->by : slice_of("key");
    if (listing->type == TYPE_UNKNOWN)
        return !listing_needs_order(listing) ||
               reason_format(why, "only the list of one type has an order; name a type");

    const struct type *type = &listing->e->types[listing->type];
    bool has_phase = listing->phase[0] != 0, lacks_phase = false, is_building = false;
    for (const struct index *index = type->indexes; index < type->indexes + type->index_count; index++) {
        if (!slice_is(by, index->by)) continue;
        lacks_phase |= index->has_phase && !has_phase;

        /* An incomplete index would omit entities (BG6). */
        if (!type->state.indexes[index - type->indexes].is_complete) {
            is_building |= has_phase || !index->has_phase;
            continue;
        }

        /* With a phase, prefer the index that includes the phase. A plain index also works, by filtering. */
        if (index->has_phase ? has_phase : listing->index == NULL) listing->index = index;
    }
    if (listing->index != NULL || !listing_needs_order(listing)) return true;

    if (is_building)
        return reason_format(why, "the index of %s by %.*s is still being built; `lockstep status` shows the progress",
                             type->behaviour->type, SLICE_WHOLE(by));
    if (lacks_phase)
        return reason_format(why,
                             "%s has an index by %.*s only within a phase; give a phase, or add %.*s to its .indexes",
                             type->behaviour->type, SLICE_WHOLE(by), SLICE_WHOLE(by));
    reason_format(why, "%s has no index by %.*s; add one to its .indexes, and upgrade", type->behaviour->type,
                  SLICE_SHOWN(by));
    if (type->index_count > 0) text_append(why, WHY_BYTES, "; it has %s", type->behaviour->indexes);
    return false;
}

/* --- cursors --- */

static uint32_t cursor_checksum(const struct listing *listing, const uint8_t *cursor, size_t bytes)
{
    /* Signedness is left out, so that a cursor survives an upgrade that widens the field. */
    uint32_t kind = listing->index != NULL ? listing->index->field.kind : 0;
    const uint8_t flags[] = {listing->has_equal, listing->request->reverse, listing->request->stopped,
                             (uint8_t)(kind == LOCKSTEP_SIGNED ? LOCKSTEP_UNSIGNED : kind)};
    const char *type = listing->type != TYPE_UNKNOWN ? listing->e->types[listing->type].behaviour->type : "";

    uint64_t sum = XXH3_64bits_withSeed(cursor, bytes, cursor[0] == CURSOR_OF_SCAN);
    sum = XXH3_64bits_withSeed(flags, sizeof flags, sum);
    sum = XXH3_64bits_withSeed(type, strlen(type), sum);
    const struct slice arguments[] = {listing->prefix,        listing->request->by,  listing->request->phase,
                                      listing->bounds[EQUAL], listing->bounds[FROM], listing->bounds[TO]};
    for (size_t i = 0; i < sizeof arguments / sizeof *arguments; i++)
        sum = XXH3_64bits_withSeed(arguments[i].data, arguments[i].size, sum);
    return (uint32_t)sum;
}

static char *cursor_format(char *to, const struct listing *listing)
{
    uint8_t bytes[CURSOR_BYTES_MAX];
    if (listing->cursor.kind == CURSOR_NONE) return to;

    bytes[0] = (uint8_t)listing->cursor.kind;
    memcpy(bytes + 1, listing->cursor.place, listing->cursor.bytes);
    uint32_t sum = cursor_checksum(listing, bytes, 1 + listing->cursor.bytes);
    return text_write_hex(text_write_hex(to, bytes, 1 + listing->cursor.bytes), &sum, sizeof sum);
}

/* Decode and verify the request's cursor. An empty cursor starts the list. */
static bool cursor_read(struct listing *listing)
{
    const char *text = listing->request->page.data;
    uint8_t bytes[CURSOR_BYTES_MAX];
    size_t digits = listing->request->page.size;
    size_t summed = digits / 2 - CURSOR_CHECK_BYTES;
    if (digits == 0) return true;

    bool is_valid =
        digits / 2 > 1 + CURSOR_CHECK_BYTES && digits <= 2 * sizeof bytes && text_parse_hex(text, digits, bytes);
    if (is_valid) {
        const uint32_t checksum = cursor_checksum(listing, bytes, summed);
        is_valid = memcmp(bytes + summed, &checksum, CURSOR_CHECK_BYTES) == 0;
    }
    if (!is_valid)
        return reason_format(listing->e->why,
                             "`page` is no cursor of this list; pass the `next` of the page before, and "
                             "change no argument but `count`");

    listing->cursor.kind = bytes[0] == CURSOR_OF_SCAN ? CURSOR_OF_SCAN : CURSOR_OF_INDEX;
    listing->cursor.bytes = summed - 1;
    memcpy(listing->cursor.place, bytes + 1, summed - 1);

    /* A list that began as a scan stays a scan, even if an upgrade has added an index since. A place in a scan
     * means nothing in an index. */
    if (listing->cursor.kind == CURSOR_OF_SCAN && !listing_needs_order(listing)) listing->index = NULL;
    return (listing->cursor.kind == CURSOR_OF_INDEX) == (listing->index != NULL) ||
           reason_format(listing->e->why, "an upgrade has removed the index of this cursor; begin the list again");
}

/* --- a page --- */

static bool listing_matches_prefix(const struct listing *listing, const struct row *row)
{
    const struct slice prefix = listing->prefix;
    return row->key_bytes >= prefix.size && memcmp(row_key(row), prefix.data, prefix.size) == 0;
}

static bool listing_wants(const struct listing *listing, const struct row *row)
{
    const char *phase = listing->phase;
    if (!listing_matches_prefix(listing, row)) return false;
    if (listing->request->stopped && row->condition == CONDITION_RUNNING) return false;
    return phase[0] == 0 || strcmp(phase, listing->e->types[row->type].behaviour->phases[row->phase]) == 0;
}

/* Add the row if it matches, and return whether the page can take more. A page ends when the reply is half full. */
static bool listing_add(struct listing *listing, const struct row *row, struct slice place)
{
    struct entities *e = listing->e;
    if (listing_wants(listing, row)) {
        struct address address;
        const struct pb_placed_entity item = {place, queries_describe(e, row, &address)};
        if (listing->gather != NULL)
            (void)REPLY(e, &(struct pb_gathered){.entities = PB_ITEMS(&item, 1)});
        else
            (void)REPLY(e, &(struct pb_list_response){.entities = PB_ITEMS(&item.entity, 1)});
        listing->listed++;
    }

    /* Rows that are filtered out count too, which bounds the time of a page. */
    listing->visited++;
    if (listing->visited >= LIST_ROWS_MAX) return false;
    if (listing->request->count != 0 && listing->listed >= listing->request->count) return false;
    return e->reply_end - e->reply < REPLY_BYTES_FULL / 2;
}

/* The bucket of all keys with the list's prefix; BUCKET_NONE = the prefix has no whole partition key. */
static uint32_t listing_bucket(const struct listing *listing)
{
    const struct slice prefix = listing->prefix;
    return slice_before(prefix, '/').size < prefix.size ? bucket_of_key(prefix.data, prefix.size) : BUCKET_NONE;
}

/* Set the cursor to the start of a bucket, or to the place after `row` in that bucket. */
static void listing_set_scan_place(struct listing *listing, uint32_t bucket, const struct row *row)
{
    struct cursor *cursor = &listing->cursor;
    uint8_t *end = mempcpy(cursor->place, &(uint16_t){(uint16_t)bucket}, sizeof(uint16_t));

    if (row != NULL) {
        struct address address;
        address_of_row(listing->e, row, &address);
        end = mempcpy(end, address.text, address.bytes);
    }

    cursor->kind = CURSOR_OF_SCAN;
    cursor->bytes = (size_t)(end - cursor->place);
}

struct scan_place {
    char type[LOCKSTEP_WORD_BYTES];
    struct row_cursor after;
};

/* A forged place is truncated, and is then a place like any other. */
static struct scan_place cursor_scan_place(const struct cursor *cursor)
{
    uint16_t bucket;
    memcpy(&bucket, cursor->place, sizeof bucket);
    struct slice key = slice_of_bytes(cursor->place + sizeof bucket, cursor->bytes - MIN(cursor->bytes, sizeof bucket));
    const struct slice type = slice_split(&key, '/');

    struct scan_place place = {.after = {.bucket = bucket, .key_bytes = (uint8_t)key.size}};
    memcpy(place.type, type.data, MIN(type.size, sizeof place.type - 1));
    memcpy(place.after.key, key.data, place.after.key_bytes);
    return place;
}

/* The last place of a bucket before the keys with the list's prefix: "ab" is preceded by "aa" and many bytes 0xff. */
static struct row_cursor listing_before_prefix(const struct listing *listing, uint32_t bucket)
{
    const struct slice prefix = listing->prefix;
    struct row_cursor cursor = {.bucket = bucket};
    if (prefix.size == 0) return cursor;

    cursor.key_bytes = sizeof cursor.key;
    memset(cursor.key, 0xff, sizeof cursor.key);
    memcpy(cursor.key, prefix.data, prefix.size);
    cursor.key[prefix.size - 1]--;
    return cursor;
}

/* Visit the entities of a bucket that come after `start`. Returns false if the page is full, and a further entity
 * waits. */
static bool listing_scan_bucket(struct listing *listing, uint32_t bucket, const struct scan_place *start,
                                bool *has_space)
{
    const struct entities *e = listing->e;

    for (uint8_t i = 0; i < e->type_count; i++) {
        const uint8_t type = e->types_by_name[i];
        const int order = bucket == start->after.bucket ? strcmp(e->types[type].behaviour->type, start->type) : 1;
        if (order < 0 || (listing->type != TYPE_UNKNOWN && type != listing->type)) continue;

        struct row_cursor cursor = order == 0 ? start->after : listing_before_prefix(listing, bucket);
        for (struct slot slot; entity_next(e, type, &cursor, bucket + 1, &slot);) {
            if (!listing_matches_prefix(listing, slot.row)) break;
            if (!*has_space) return false;

            *has_space = listing_add(listing, slot.row, slice_of(""));
            if (!*has_space) listing_set_scan_place(listing, bucket, slot.row);
        }
    }
    return true;
}

/* Write one page of a scan. The page ends before the first bucket that this shard does not serve, and the request
 * for the next page is redirected to that bucket's owner. */
static int32_t listing_scan(struct listing *listing)
{
    struct entities *e = listing->e;
    uint32_t only = listing_bucket(listing);
    uint32_t end = only != BUCKET_NONE ? only + 1 : BUCKETS;

    if (listing->cursor.kind == CURSOR_NONE) listing_set_scan_place(listing, only != BUCKET_NONE ? only : 0, NULL);
    const struct scan_place start = cursor_scan_place(&listing->cursor);

    uint32_t first = start.after.bucket, served = first;
    while (served < end && bucket_is_served(e, served)) served++;
    if (served == first && first < end) return shards_refuse_bucket(e, first);

    bool has_space = true;
    for (uint32_t bucket = first; bucket < served; bucket = rows_next_bucket(e->rows, bucket + 1))
        if (!listing_scan_bucket(listing, bucket, &start, &has_space)) return 0;

    listing->cursor.kind = CURSOR_NONE;
    if (served < end) listing_set_scan_place(listing, served, NULL);
    return 0;
}

/* --- a page of an index --- */

/* Encode a bound from the request like a value in the index, and return its end. `kind` is the indexed field's kind,
 * or 0 for the key. Returns NULL if the text is not of that kind. A number may exceed the field's range. */
static uint8_t *bound_write_value(uint8_t *to, uint32_t kind, struct slice word)
{
    const char *text = word.data;
    struct decimal decimal;
    uint64_t whole;
    const bool is_true = slice_is(word, "true") || slice_is(word, "1");

    if (slice_before(word, 0).size < word.size) return NULL;
    if (kind == 0) return word.size <= LOCKSTEP_KEY_BYTES_MAX ? index_entry_write_key(to, word) : NULL;
    if (kind == LOCKSTEP_TEXT) return word.size < INDEX_TEXT_BYTES_MAX ? index_entry_write_text(to, word) : NULL;
    if (kind == LOCKSTEP_BOOL)
        return is_true || slice_is(word, "false") || slice_is(word, "0") ? index_entry_write_number(to, is_true, false)
                                                                         : NULL;

    if (decimal_read(text, text + word.size, &decimal) != text + word.size) return NULL;
    if (kind == LOCKSTEP_DOUBLE) return index_entry_write_double(to, decimal_to_double(&decimal));
    if (!decimal_to_whole(&decimal, &whole) || (decimal.is_negative && whole > UINT64_C(1) << 63)) return NULL;
    return index_entry_write_number(to, decimal.is_negative ? -whole : whole, decimal.is_negative && whole != 0);
}

/* The entries of a list have the prefix `equal`, and lie in from <= entry < to. Each begins with the bytes of
 * index_write_head(). */
struct bounds {
    uint8_t bytes[BOUNDS][INDEX_ID_BYTES + INDEX_ENTRY_BYTES_MAX];
    size_t counts[BOUNDS];
};

static bool listing_write_bounds(const struct listing *listing, const uint8_t *head, struct bounds *ret)
{
    static const char *const forms[] = {[0] = "a key",
                                        [LOCKSTEP_UNSIGNED] = "a whole number",
                                        [LOCKSTEP_SIGNED] = "a whole number",
                                        [LOCKSTEP_TEXT] = "a text of up to 511 bytes",
                                        [LOCKSTEP_BOOL] = "true or false",
                                        [LOCKSTEP_DOUBLE] = "a number"};
    const struct index *index = listing->index;

    for (enum bound i = EQUAL; i <= TO; i++) {
        bool is_given = i == EQUAL ? listing->has_equal : listing->bounds[i].size > 0;
        uint8_t *end = mempcpy(ret->bytes[i], head, listing->head_bytes);
        if (is_given) end = bound_write_value(end, index->field.kind, listing->bounds[i]);
        if (end == NULL)
            return reason_format(listing->e->why, "in a list by %s, `%s` takes %s", index->by, bound_names[i],
                                 forms[index->field.kind]);
        ret->counts[i] = is_given || i == EQUAL ? (size_t)(end - ret->bytes[i]) : 0;
    }

    /* `equal` is matched as a prefix, so the key "ab" would also match "abc". End the range immediately after the
     * key itself. */
    if (listing->has_equal && index->field.kind == 0) {
        memcpy(ret->bytes[TO], ret->bytes[EQUAL], ret->counts[EQUAL]);
        ret->bytes[TO][ret->counts[EQUAL]] = 0;
        ret->counts[TO] = ret->counts[EQUAL] + 1;
    }
    return true;
}

static const struct row *listing_find_row(const struct listing *listing, struct slice place)
{
    const struct index *index = listing->index;
    const uint8_t *at = (const uint8_t *)place.data, *end = at + place.size;
    if (index->field.kind != 0) at += index_entry_value_bytes(at, index->field.kind == LOCKSTEP_TEXT);

    char text[LOCKSTEP_KEY_BYTES_MAX];
    struct slice key = index_entry_read_key(at, end, text);
    const struct row *row = entity_find_key(listing->e, listing->type, key).row;
    lk_assert(row != NULL);
    return row;
}

static bool listing_visit_entry(struct listing *listing, struct lockstep_bytes entry)
{
    const struct slice place = {(const char *)entry.at + listing->head_bytes, entry.count - listing->head_bytes};
    const struct row *row = listing_find_row(listing, place);

    /* While a page is gathered across shards, skip the buckets that this shard does not contribute. Otherwise a
     * bucket that has just moved here would be listed twice. */
    if (listing->gather != NULL && !listing->gather->own[bucket_of_key(row_key(row), row->key_bytes)])
        return ++listing->visited < LIST_ROWS_MAX;
    return listing_add(listing, row, place);
}

/* Visit the entries after range->key. Returns false if the page is full, and a further entry waits. */
static bool listing_walk_range(struct listing *listing, struct lockstep_range *range, bool *has_space)
{
    struct lockstep_map *map = listing->e->map;

    for (struct lockstep_range ahead = *range; map->next(map, KEYSPACE_INDEXES, &ahead);) {
        if (!*has_space) return false;
        *has_space = listing_visit_entry(listing, ahead.key);
        range->key = ahead.key;
    }
    return true;
}

/* Write one page from the index, and set the cursor for the next. Returns false if a bound is invalid. */
static bool listing_walk_index(struct listing *listing)
{
    const struct index *index = listing->index;
    struct cursor *cursor = &listing->cursor;
    const struct type *type = &listing->e->types[listing->type];
    uint8_t last[INDEX_ID_BYTES + INDEX_ENTRY_BYTES_MAX];
    const size_t head_bytes = (size_t)(index_write_head(last, type, index, type_phase(type, listing->phase)) - last);
    listing->head_bytes = head_bytes;

    struct bounds bounds;
    if (!listing_write_bounds(listing, last, &bounds)) return false;

    memcpy(last + head_bytes, cursor->place, cursor->bytes);
    struct lockstep_range range = {.from = {bounds.bytes[FROM], bounds.counts[FROM]},
                                   .to = {bounds.bytes[TO], bounds.counts[TO]},
                                   .reverse = listing->request->reverse,
                                   .key = {last, cursor->kind != CURSOR_NONE ? head_bytes + cursor->bytes : 0}};

    /* The prefix of keys narrows the range if the key comes next in the entries. Otherwise it only filters. */
    const bool key_comes_next = index->field.kind == 0 ? !listing->has_equal : listing->has_equal;
    struct slice prefix = key_comes_next ? listing->prefix : slice_of("");
    bool has_space = true, has_ended = true;
    for (unsigned i = 0, count = index_entry_count_ranges(prefix); i < count && has_ended; i++) {
        uint8_t *begin = bounds.bytes[EQUAL];
        uint8_t *end =
            index_entry_write_prefix(begin + bounds.counts[EQUAL], prefix, range.reverse ? count - 1 - i : i);
        range.prefix = (struct lockstep_bytes){begin, (size_t)(end - begin)};
        has_ended = listing_walk_range(listing, &range, &has_space);
    }

    *cursor = (struct cursor){CURSOR_NONE, 0, {0}};
    if (has_ended) return true;
    cursor->kind = CURSOR_OF_INDEX;
    cursor->bytes = range.key.count - head_bytes;
    memcpy(cursor->place, (const uint8_t *)range.key.at + head_bytes, cursor->bytes);
    return true;
}

/* Read a page from the local index, and merge it with the entities that other shards have contributed. Returns a
 * redirect if some buckets are still missing. */
static int32_t listing_gather(struct listing *listing)
{
    struct cursor *cursor = &listing->cursor;
    struct gather gather;
    listing->gather = &gather;
    bool is_walked = gather_begin(listing->e, &gather, listing->request) && listing_walk_index(listing);
    listing->gather = NULL;
    if (!is_walked) return LOCKSTEP_MALFORMED;

    struct slice bound = slice_of_bytes(cursor->place, cursor->bytes);
    int32_t code = gather_end(listing->e, &gather, &bound);
    cursor->bytes = code == 0 && bound.size <= sizeof cursor->place ? bound.size : 0;
    cursor->kind = cursor->bytes > 0 ? CURSOR_OF_INDEX : CURSOR_NONE;
    memmove(cursor->place, bound.data, cursor->bytes);
    return code;
}

static int32_t listing_read_page(struct listing *listing)
{
    struct entities *e = listing->e;
    const struct pb_gathered *gathered = &listing->request->gathered;
    const uint32_t only = listing_bucket(listing);
    if (gathered->must_scan && !listing_needs_order(listing) && listing->cursor.kind != CURSOR_OF_INDEX)
        listing->index = NULL;

    if (listing->index != NULL && only == BUCKET_NONE && e->shards != NULL) return listing_gather(listing);
    if (listing->index != NULL && only != BUCKET_NONE && !bucket_is_served(e, only))
        return shards_refuse_bucket(e, only);
    if (listing->index != NULL) return listing_walk_index(listing) ? 0 : LOCKSTEP_MALFORMED;

    int32_t code = listing_scan(listing);

    /* During an upgrade, the previous shard may have an index that this shard lacks. All shards must then scan. */
    struct pb_list_request next = *listing->request;
    next.gathered = (struct pb_gathered){.must_scan = true};
    if (code == LOCKSTEP_MOVED && gathered->covered.size > 0) gather_send_on(e, &next);
    return code;
}

int32_t listing_reply(struct entities *e, const struct pb_list_request *request)
{
    char next[2 * CURSOR_BYTES_MAX];
    struct listing listing = {
        .e = e,
        .request = request,
        .type = types_find(e, request->type),
        .prefix = request->prefix,
        .bounds = {slice_of_bytes(request->equal.data, request->equal.size), request->from, request->to},
        .has_equal = request->equal.data != NULL};
    text_printable(listing.phase, sizeof listing.phase, request->phase.data, request->phase.size);

    if (request->type.size > 0 && listing.type == TYPE_UNKNOWN) return types_refuse_unknown(e, request->type);
    if (request->prefix.size > LOCKSTEP_KEY_BYTES_MAX)
        return REFUSE(e, LOCKSTEP_MALFORMED, "the prefix is longer than any key");
    if (pb_bytes(request) > LIST_REQUEST_BYTES_MAX)
        return REFUSE(e, LOCKSTEP_MALFORMED, "the request is too long for a list");
    if (listing.has_equal && request->from.size + request->to.size > 0)
        return REFUSE(e, LOCKSTEP_MALFORMED, "give `equal`, or `from` and `to`, but not both");
    if (!listing_check_phase(&listing) || !listing_choose_index(&listing) || !cursor_read(&listing))
        return LOCKSTEP_MALFORMED;

    int32_t code = listing_read_page(&listing);
    if (code != 0) return code;

    return REPLY(e, &(struct pb_list_response){.next = slice_between(next, cursor_format(next, &listing))});
}
