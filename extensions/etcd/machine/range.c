/* SPDX-License-Identifier: Apache-2.0 */
/* range.c - the Range method, which reads the keys of a span at a revision.
 *
 * In key order, versions are written as the scan finds them. Any other order keeps the best `limit` versions in a
 * heap, with ties in key order.
 *
 * A large result in key order is written in "parts": several steps that read the same revision and together form one
 * gRPC message, with commands running in between. */
#include "etcd.h"

enum {
    RANGE_KEY = 1,
    RANGE_END,
    RANGE_LIMIT,
    RANGE_REVISION,
    RANGE_ORDER,
    RANGE_TARGET,
    RANGE_SERIALIZABLE,
    RANGE_KEYS_ONLY,
    RANGE_COUNT_ONLY,
    RANGE_MODIFIED_MIN,
    RANGE_MODIFIED_MAX,
    RANGE_CREATED_MIN,
    RANGE_CREATED_MAX,
};
enum { RESPONSE_VERSIONS = 2, RESPONSE_MORE, RESPONSE_COUNT };
enum { ORDER_NONE, ORDER_ASCEND, ORDER_DESCEND };
enum { TARGET_KEY, TARGET_NUMBER, TARGET_CREATED, TARGET_MODIFIED, TARGET_VALUE };
enum { SORT_WORK_MAX = 16 << 20, SORT_WORK_BYTES = 1024, FIRST_PART_BYTES = 4 << 20, PART_BYTES = 1 << 20 };
enum { KEY_ONLY_BYTES_MAX = ETCD_KEY_BYTES_MAX + 5 * (1 + LOCKSTEP_WIRE_VARINT_BYTES_MAX) };
_Static_assert((int)FIRST_PART_BYTES > LOCKSTEP_REPLY_BYTES_MAX, "a Range within a Txn has no parts");

/* --- sorting --- */

struct etcd_sorted {
    struct lockstep_bytes stored;
    struct lockstep_bytes text; /* the target is either this or the number */
    int64_t number, place;      /* `place` is the rank in key order, which breaks ties */
};

/* A bounded heap. The root is the element that sorts last, and so the first to be evicted. */
struct etcd_heap {
    struct etcd_sorted *elements;
    size_t count, capacity;
    bool descends;
};

static bool etcd_heap_is_before(const struct etcd_heap *heap, const struct etcd_sorted *a, const struct etcd_sorted *b)
{
    int order;
    if (a->number != b->number)
        order = a->number > b->number ? 1 : -1;
    else
        order = etcd_compare_bytes(a->text, b->text);

    if (order == 0) return a->place < b->place;
    return heap->descends ? order > 0 : order < 0;
}

static void etcd_heap_replace_root(struct etcd_heap *heap, struct etcd_sorted element)
{
    struct etcd_sorted *elements = heap->elements;
    size_t at = 0;

    while (2 * at + 1 < heap->count) {
        size_t child = 2 * at + 1;
        if (child + 1 < heap->count && etcd_heap_is_before(heap, &elements[child], &elements[child + 1])) child++;
        if (!etcd_heap_is_before(heap, &element, &elements[child])) break;

        elements[at] = elements[child];
        at = child;
    }
    elements[at] = element;
}

/* Add an element to the heap. A full heap keeps the element only if it sorts before the root, which it then evicts. */
static void etcd_heap_offer(struct etcd *etcd, struct etcd_heap *heap, struct etcd_sorted element)
{
    struct etcd_sorted *elements = heap->elements;

    /* Charge the comparisons for this element, including those of the final sort. The limit keeps one huge sort from
     * blocking all commands. */
    const uint64_t levels = 64 - (unsigned)__builtin_clzll(heap->capacity);
    etcd->sort_work += levels * (1 + element.text.count / SORT_WORK_BYTES);
    if (etcd->sort_work > SORT_WORK_MAX) (void)etcd_refuse(etcd, ETCD_TOO_MUCH_SORTING);

    if (heap->count == heap->capacity) {
        if (etcd_heap_is_before(heap, &element, &elements[0])) etcd_heap_replace_root(heap, element);
        return;
    }

    size_t at = heap->count++;
    while (at > 0) {
        const size_t parent = (at - 1) / 2;
        if (!etcd_heap_is_before(heap, &elements[parent], &element)) break;

        elements[at] = elements[parent];
        at = parent;
    }
    elements[at] = element;
}

/* Sort the elements in place, and return their number. This destroys the heap. */
static size_t etcd_heap_sort(struct etcd_heap *heap)
{
    const size_t count = heap->count;
    while (heap->count > 1) {
        heap->count--;
        const struct etcd_sorted root = heap->elements[0];
        const struct etcd_sorted leaf = heap->elements[heap->count];
        etcd_heap_replace_root(heap, leaf);
        heap->elements[heap->count] = root;
    }
    return count;
}

static struct etcd_sorted etcd_sorted_of(const struct etcd_version *version, int64_t target, int64_t place)
{
    struct etcd_sorted element = {.stored = version->stored, .place = place};
    if (target == TARGET_NUMBER) element.number = version->number;
    if (target == TARGET_CREATED) element.number = version->created;
    if (target == TARGET_MODIFIED) element.number = version->modified.revision;
    if (target == TARGET_VALUE) element.text = version->value;
    return element;
}

/* --- the request --- */

bool etcd_range_read(struct etcd *etcd, struct lockstep_bytes bytes, struct etcd_message *ret)
{
    if (!etcd_read(etcd, bytes, "bbvvvvvvvvvvv", ret)) return false;
    if (ret->bytes[RANGE_KEY].count == 0) return etcd_refuse(etcd, ETCD_EMPTY_KEY);
    if ((uint64_t)ret->numbers[RANGE_ORDER] > ORDER_DESCEND || (uint64_t)ret->numbers[RANGE_TARGET] > TARGET_VALUE)
        return etcd_refuse(etcd, ETCD_INVALID_SORT);
    return true;
}

static bool etcd_revision_is_readable(struct etcd *etcd, int64_t revision)
{
    if (revision > etcd->head.revision) return etcd_refuse(etcd, ETCD_FUTURE_REVISION);
    return revision >= etcd->head.compacted || etcd_refuse(etcd, ETCD_COMPACTED);
}

/* Only within a Txn does etcd compare a negative revision with the compaction. */
void etcd_range_check(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_message request;
    if (etcd_range_read(etcd, bytes, &request) && request.numbers[RANGE_REVISION] != 0)
        (void)etcd_revision_is_readable(etcd, request.numbers[RANGE_REVISION]);
}

static bool etcd_is_within(int64_t number, int64_t min, int64_t max)
{
    return (min == 0 || number >= min) && (max == 0 || number <= max);
}

static bool etcd_range_wants(const int64_t *options, const struct etcd_version *version)
{
    return etcd_is_within(version->modified.revision, options[RANGE_MODIFIED_MIN], options[RANGE_MODIFIED_MAX]) &&
           etcd_is_within(version->created, options[RANGE_CREATED_MIN], options[RANGE_CREATED_MAX]);
}

/* The KeyValue of a version in the response. */
static struct lockstep_bytes etcd_range_item(const int64_t *options, const struct etcd_version *version,
                                             uint8_t space[KEY_ONLY_BYTES_MAX])
{
    if (options[RANGE_KEYS_ONLY] == 0) return version->encoded;
    return (struct lockstep_bytes){space, (size_t)(etcd_version_encode(version, lockstep_text(""), space) - space)};
}

static void etcd_range_write(struct etcd *etcd, const int64_t *options, const struct etcd_version *version)
{
    uint8_t space[KEY_ONLY_BYTES_MAX];
    etcd_write_bytes(etcd, RESPONSE_VERSIONS, etcd_range_item(options, version, space));
}

/* --- a list in parts --- */

/* The cursor between two parts. The span of the keys that are left follows: its key, and then its end. */
struct etcd_list {
    int64_t options[RANGE_CREATED_MAX + 1], revision;
    uint64_t rest_bytes, key_bytes;
};

/* Ask for a step that continues with this key of the span. */
static void etcd_list_continue(struct etcd *etcd, struct etcd_list list, struct etcd_span span,
                               struct lockstep_bytes key)
{
    const bool descends = list.options[RANGE_ORDER] == ORDER_DESCEND;
    const struct lockstep_bytes from = descends ? etcd_truncate(span.key) : key;
    const struct lockstep_bytes end = descends ? key : etcd_truncate(span.end);

    uint8_t cursor[sizeof list + 2 * (ETCD_KEY_BYTES_MAX + 1)] = {0};
    list.key_bytes = from.count;
    memcpy(cursor, &list, sizeof list);
    memcpy(cursor + sizeof list, from.at, from.count);
    memcpy(cursor + sizeof list + from.count, end.at, end.count);

    /* The end of a span is exclusive. When descending, append a zero byte to `key` so that the key stays in the
     * span. */
    const size_t end_bytes = descends ? end.count + 1 : end.count;
    (void)lockstep_continue(etcd->state, (struct lockstep_bytes){cursor, sizeof list + from.count + end_bytes});
}

/* The keys of the span that the scan visits before this one. The result may point into `space`. */
static struct etcd_span etcd_list_span_before(const int64_t *options, struct etcd_span span, struct lockstep_bytes key,
                                              uint8_t space[ETCD_KEY_BYTES_MAX + 1])
{
    if (options[RANGE_ORDER] != ORDER_DESCEND) return (struct etcd_span){span.key, key};

    /* A zero byte makes the smallest key after this one. */
    memcpy(space, key.at, key.count);
    space[key.count] = 0;
    return (struct etcd_span){{space, key.count + 1}, span.end};
}

/* End the first part before `version`, and announce the size of the rest. `count` is the number of versions scanned
 * before that one, and `limit` is how many may still be sent, at least 1. */
static void etcd_list_announce(struct etcd *etcd, const int64_t *options, struct etcd_scan *scan,
                               struct etcd_version version, int64_t count, int64_t limit)
{
    const struct lockstep_bytes key = version.key;
    struct etcd_list list = {.revision = scan->revision};
    struct etcd_span span = scan->span;
    uint8_t space[KEY_ONLY_BYTES_MAX];
    memcpy(list.options, options, sizeof list.options);

    /* A gRPC message starts with its length, so measure the whole remainder before sending anything. */
    do {
        count++;
        if (!etcd_range_wants(options, &version)) continue;

        /* End the span at the limit. Otherwise a later key could take the place of a version that is freed. */
        if (limit == 0) {
            etcd_write_number(etcd, RESPONSE_MORE, true);
            count = etcd_count(etcd, span, list.revision);
            span = etcd_list_span_before(options, span, version.key, space);
            break;
        }
        limit--;

        const size_t bytes = etcd_range_item(options, &version, space).count;
        list.rest_bytes += 1 + lockstep_wire_varint_bytes(bytes) + bytes;
    } while (etcd_scan_next(etcd, scan, &version));

    etcd_write_number(etcd, RESPONSE_COUNT, count);
    etcd_write_flush(etcd);
    lockstep_announce(etcd->state, list.rest_bytes);
    etcd_list_continue(etcd, list, span, key);
}

/* Write the next part. A compaction between steps can hide versions from the scan, but never substitutes others. So
 * the list is correct if the announced size is reached. */
static void etcd_list_write_part(struct etcd *etcd, struct lockstep_bytes cursor)
{
    struct etcd_list list;
    struct etcd_scan scan;
    struct etcd_version version;
    memcpy(&list, cursor.at, sizeof list);
    cursor = etcd_after(cursor, sizeof list);
    const struct etcd_span span = {{cursor.at, list.key_bytes}, etcd_after(cursor, list.key_bytes)};

    etcd_scan_begin(etcd, &scan, span, list.revision, list.options[RANGE_ORDER] == ORDER_DESCEND);
    while (etcd->written_bytes < list.rest_bytes && etcd_scan_next(etcd, &scan, &version)) {
        if (etcd->written_bytes >= PART_BYTES) {
            list.rest_bytes -= etcd->written_bytes;
            etcd_list_continue(etcd, list, span, version.key);
            return;
        }
        if (etcd_range_wants(list.options, &version)) etcd_range_write(etcd, list.options, &version);
    }
    if (etcd->written_bytes < list.rest_bytes) (void)etcd_refuse(etcd, ETCD_COMPACTED);
}

/* --- the response --- */

/* Write the versions in key order, and `more`. Returns the value for the response's `count`: the number of keys in
 * the span, regardless of limit and filters. Returns 0 if the response continues in parts, because `count` has then
 * been written already. */
static int64_t etcd_range_by_key(struct etcd *etcd, const int64_t *options, struct etcd_span span, int64_t revision,
                                 int64_t limit)
{
    struct etcd_scan scan;
    struct etcd_version version;
    int64_t count = 0, wanted = 0;

    etcd_scan_begin(etcd, &scan, span, revision, options[RANGE_ORDER] == ORDER_DESCEND);
    for (; etcd_scan_next(etcd, &scan, &version); count++) {
        if (!etcd_range_wants(options, &version)) continue;
        if (wanted == limit) {
            etcd_write_number(etcd, RESPONSE_MORE, true);
            return etcd_count(etcd, span, revision);
        }

        if (etcd->written_bytes >= FIRST_PART_BYTES) {
            etcd_list_announce(etcd, options, &scan, version, count, limit - wanted);
            return 0;
        }

        etcd_range_write(etcd, options, &version);
        wanted++;
    }
    return count;
}

/* Like etcd_range_by_key(), but sorted by another target, and never in parts. */
static int64_t etcd_range_sorted(struct etcd *etcd, const int64_t *options, struct etcd_span span, int64_t revision,
                                 int64_t limit)
{
    struct etcd_scan scan;
    struct etcd_version version;
    const int64_t count = etcd_count(etcd, span, revision);
    struct etcd_heap heap = {.capacity = (size_t)MIN(count, limit), .descends = options[RANGE_ORDER] == ORDER_DESCEND};
    if (count == 0) return 0;

    heap.elements = etcd_allocate(etcd, heap.capacity * sizeof *heap.elements);
    if (heap.elements == NULL) return 0;

    /* With a target, but without an order and filters, etcd sorts only the first limit + 1 keys. */
    bool sorts_all = options[RANGE_ORDER] != ORDER_NONE;
    for (int filter = RANGE_MODIFIED_MIN; filter <= RANGE_CREATED_MAX; filter++) sorts_all |= options[filter] != 0;

    int64_t wanted = 0;
    etcd_scan_begin(etcd, &scan, span, revision, false);
    while ((sorts_all || wanted <= limit) && etcd_scan_next(etcd, &scan, &version))
        if (etcd_range_wants(options, &version))
            etcd_heap_offer(etcd, &heap, etcd_sorted_of(&version, options[RANGE_TARGET], wanted++));
    if (etcd->status != 0) return 0;

    const int64_t sorted = (int64_t)etcd_heap_sort(&heap);
    int64_t written = 0;
    for (; written < sorted && etcd->status == 0; written++) {
        etcd_version_read(etcd, heap.elements[written].stored, &version);
        etcd_range_write(etcd, options, &version);
    }

    etcd_write_number(etcd, RESPONSE_MORE, wanted > written);
    return count;
}

void etcd_serve_range(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_message request;

    /* A step without a request continues a response that is sent in parts. */
    if (etcd->state->call != NULL && !etcd->state->call->has_request) {
        etcd_list_write_part(etcd, etcd->state->call->cursor);
        return;
    }

    if (!etcd_range_read(etcd, bytes, &request)) return;
    const int64_t *options = request.numbers;
    const struct etcd_span span = {request.bytes[RANGE_KEY], request.bytes[RANGE_END]};
    const int64_t revision = options[RANGE_REVISION] > 0 ? options[RANGE_REVISION] : etcd->head.revision;
    const int64_t limit = options[RANGE_LIMIT] > 0 ? options[RANGE_LIMIT] : INT64_MAX;
    if (!etcd_revision_is_readable(etcd, revision)) return;

    etcd_write_header(etcd, etcd->head.revision, 0);
    int64_t count;
    if (options[RANGE_COUNT_ONLY] != 0)
        count = etcd_count(etcd, span, revision);
    else if (options[RANGE_TARGET] == TARGET_KEY)
        count = etcd_range_by_key(etcd, options, span, revision, limit);
    else
        count = etcd_range_sorted(etcd, options, span, revision, limit);
    etcd_write_number(etcd, RESPONSE_COUNT, count);
}
