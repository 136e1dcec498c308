/* SPDX-License-Identifier: Apache-2.0 */
/* layers_cursor.c - finds the next pair of a range, by merging the runs. See layers.h.
 *
 * The map's interface has no handle for a scan, so the map keeps its last scan as a "cursor". That serves every request
 * that begins at its position: the next step of a loop, or the first key of a queue or of the timers, again and again.
 *
 * An open cursor knows two things:
 * - No key is live between its start and its front.
 * - Between its front and its end, no run has changed since its head was found, and the active hash table has no key.
 * To keep them true, a change shortens the cursor, and a rollback, a seal or new tables close it.
 *
 * Thread: the state machine thread. */
#include "statemachine/map/layers_internal.h"

constexpr unsigned TOMBSTONES_REMEMBERED = 4; /* so many in a row become a gap */
constexpr unsigned TOMBSTONES_STEPPED = 32;   /* after so many, a search by rank is cheaper than more steps */

static_assert(LAYERS_RUNS_MAX <= UINT8_MAX, "the number of a run fits in a byte");

/* Below 0 = a scan in this direction meets a first. */
static int layers_span_compare(const struct layers_span *span, struct lsm_key a, struct lsm_key b)
{
    return span->reverse ? lsm_key_compare(b, a) : lsm_key_compare(a, b);
}

/* Whether a scan in this direction meets the key before the bound. */
static bool layers_span_meets(const struct layers_span *span, struct lsm_key key, const struct lsm_bound *bound)
{
    return layers_is_before(key, bound) != span->reverse;
}

static struct lsm_key layers_cursor_front(struct layers_cursor *cursor)
{
    return lsm_bound_key(layers_span_front(&cursor->scan.span));
}

/* --- heads --- */

/* The newest record of the first key, or NULL. No head may be passed. */
static const struct layers_head *layers_cursor_top(const struct layers_cursor *cursor)
{
    return cursor->order_count > 0 ? &cursor->heads[cursor->order[0]] : nullptr;
}

/* Read the record of a run that is at the front. */
static int layers_cursor_read_head(struct layers_cursor *cursor, size_t number)
{
    const struct layers_scan *scan = &cursor->scan;
    const struct layers_span *span = &scan->span;
    const struct layers_run *run = &scan->runs[number];
    struct layers_head *head = &cursor->heads[number];

    if (run->tree != nullptr) {
        const struct lockstep_range rest = {
            .from = {span->low.at, span->low.bytes}, .to = {span->high.at, span->high.bytes}, .reverse = span->reverse};
        head->record = (struct layers_record){.pair = tree_next(run->tree, &rest), .weight = run->weight};
    } else {
        const int rc = layers_run_at(scan, run, head->count_before, 0, &head->record);
        if (rc != 0) return rc;
    }

    if (head->record.pair != nullptr) head->key = layers_record_key(scan, &head->record);
    return 0;
}

/* Among the heads with the same key, the newest comes first. But a vacant entry hides nothing. */
static bool layers_cursor_precedes(const struct layers_cursor *cursor, size_t number, size_t other_number)
{
    const struct layers_head *head = &cursor->heads[number];
    const struct layers_head *other = &cursor->heads[other_number];

    const int order = layers_span_compare(&cursor->scan.span, head->key, other->key);
    if (order != 0) return order < 0;
    if (head->record.is_vacant != other->record.is_vacant) return other->record.is_vacant;
    return number > other_number;
}

/* Replace the passed heads, and sort them in. One run usually stays in front, so that takes few comparisons. */
static int layers_cursor_load(struct layers_cursor *cursor)
{
    while (cursor->passed_count > 0) {
        size_t slot = --cursor->passed_count;
        const uint8_t number = cursor->order[slot];
        const int rc = layers_cursor_read_head(cursor, number);
        if (rc != 0) return rc;

        const struct layers_head *head = &cursor->heads[number];
        const bool has_ended = head->record.pair == nullptr || !layers_span_contains(&cursor->scan.span, head->key);
        for (; slot + 1 < cursor->order_count; slot++) {
            if (!has_ended && layers_cursor_precedes(cursor, number, cursor->order[slot + 1])) break;
            cursor->order[slot] = cursor->order[slot + 1];
        }

        cursor->order[slot] = number;
        if (has_ended) cursor->order_count--;
    }
    return 0;
}

/* A table's head lies in its loaded leaf, which a count or the other cursor may have replaced. */
static int layers_cursor_claim_leaves(struct layers_cursor *cursor)
{
    struct layers *layers = cursor->scan.layers;
    if (layers->leaf_reader == cursor) return 0;

    layers->leaf_reader = cursor;
    int rc = 0;
    for (size_t slot = cursor->passed_count; rc == 0 && slot < cursor->order_count; slot++) {
        const size_t number = cursor->order[slot];
        if (cursor->scan.runs[number].table != nullptr) rc = layers_cursor_read_head(cursor, number);
    }
    return rc;
}

/* Bring a table from an earlier position to the front. That is usually the same record, or the next one. */
static int layers_cursor_catch_up(struct layers_cursor *cursor, size_t number)
{
    struct layers_span *span = &cursor->scan.span;
    struct layers_head *head = &cursor->heads[number];

    for (unsigned tried = 0; tried < 2; tried++) {
        const int rc = layers_cursor_read_head(cursor, number);
        if (rc != 0) return rc;
        if (head->record.pair == nullptr || !layers_span_meets(span, head->key, layers_span_front(span))) return 0;

        head->count_before = span->reverse ? head->count_before - 1 : head->count_before + 1;
    }
    return layers_run_seek(&cursor->scan, &cursor->scan.runs[number], &head->count_before);
}

/* Find the head of every run anew.
 * resumes  the position of each table is at or before the front, and probably near it */
static int layers_cursor_seek(struct layers_cursor *cursor, bool resumes)
{
    struct layers_scan *scan = &cursor->scan;
    scan->layers->leaf_reader = cursor;
    cursor->order_count = layers_span_is_empty(&scan->span) ? 0 : scan->run_count;
    cursor->passed_count = cursor->order_count;
    cursor->has_positions = cursor->order_count > 0;

    for (size_t number = 0; number < cursor->order_count; number++) {
        cursor->order[number] = (uint8_t)number;
        const struct layers_run *run = &scan->runs[number];
        if (run->tree != nullptr) continue;

        const int rc = resumes && run->table != nullptr
                           ? layers_cursor_catch_up(cursor, number)
                           : layers_run_seek(scan, run, &cursor->heads[number].count_before);
        if (rc != 0) return rc;
    }
    return layers_cursor_load(cursor);
}

/* Move the front past the first key. Its records may be freed afterwards. */
static void layers_cursor_pass(struct layers_cursor *cursor)
{
    struct layers_span *span = &cursor->scan.span;
    const struct lsm_key key = layers_cursor_top(cursor)->key;
    layers_bound_beside(layers_span_front(span), key, !span->reverse);

    do {
        struct layers_head *head = &cursor->heads[cursor->order[cursor->passed_count++]];
        head->count_before = span->reverse ? head->count_before - 1 : head->count_before + 1;
    } while (cursor->passed_count < cursor->order_count &&
             lsm_key_compare(cursor->heads[cursor->order[cursor->passed_count]].key, key) == 0);
}

/* Forget what lies behind the front. */
static void layers_cursor_restart(struct layers_cursor *cursor)
{
    lsm_bound_set(&cursor->start, layers_cursor_front(cursor));
    cursor->dead_count = 0;
}

/* --- changes --- */

int layers_cursor_exclude(struct layers_cursor *cursor, struct lsm_key key, bool is_put,
                          struct layers_record *ret_newest)
{
    struct layers_span *span = &cursor->scan.span;
    *ret_newest = (struct layers_record){};
    if (key.space != span->space || !layers_span_meets(span, key, layers_span_end(span))) return 0;

    if (layers_span_meets(span, key, layers_span_front(span))) {
        if (is_put && !layers_span_meets(span, key, &cursor->start)) layers_cursor_restart(cursor);
        return 0;
    }

    const int rc = layers_cursor_claim_leaves(cursor);
    if (rc != 0) return rc;

    /* A loop usually changes the key that it has just got. */
    const struct layers_head *top = cursor->passed_count == 0 ? layers_cursor_top(cursor) : nullptr;
    if (top != nullptr && lsm_key_compare(top->key, key) == 0) {
        if (top->record.table != nullptr) *ret_newest = top->record;

        /* A key that only the active memtable has leaves no tombstone, so it is no reason for a gap. */
        const bool is_active = cursor->order[0] >= cursor->scan.lower_run_count;
        if (!is_active || top->record.weight != LSM_ADDED) cursor->dead_count++;

        layers_cursor_pass(cursor);
        if (is_put) layers_cursor_restart(cursor);
        return 0;
    }

    /* Any other key becomes the cursor's end. */
    layers_bound_beside(layers_span_end(span), key, span->reverse);
    for (; cursor->order_count > cursor->passed_count; cursor->order_count--) {
        const struct layers_head *last = &cursor->heads[cursor->order[cursor->order_count - 1]];
        if (layers_span_compare(span, last->key, key) < 0) break;
    }
    return 0;
}

/* --- gaps --- */

/* Move the front to the far end of its gap. Returns false if it is in none. */
static bool layers_cursor_jump(struct layers_cursor *cursor)
{
    struct layers_span *span = &cursor->scan.span;
    struct gap gap;
    if (!gaps_find(&cursor->scan.layers->gaps, layers_cursor_front(cursor), &gap)) return false;

    /* The cursor must not pass its end, because it learns of no change beyond that. */
    const struct lsm_key far = span->reverse ? gap.low : gap.high;
    const struct lsm_key end = lsm_bound_key(layers_span_end(span));
    lsm_bound_set(layers_span_front(span), layers_span_compare(span, far, end) < 0 ? far : end);
    return true;
}

static void layers_cursor_remember_gap(struct layers_cursor *cursor)
{
    const struct lsm_key start = lsm_bound_key(&cursor->start);
    const struct lsm_key front = layers_cursor_front(cursor);
    const struct gap gap = cursor->scan.span.reverse ? (struct gap){front, start} : (struct gap){start, front};

    gaps_add(&cursor->scan.layers->gaps, gap);
    cursor->dead_count = 0;
}

/* --- the next pair --- */

/* Pass the tombstones at the front, up to a live key or the cursor's end.
 * follows_key  the scan comes from a live key. Keys are often added right after that, which should not touch a gap */
static int layers_cursor_skip(struct layers_cursor *cursor, bool follows_key)
{
    for (unsigned stepped = 1;; stepped++) {
        const struct layers_head *top = layers_cursor_top(cursor);
        if (top == nullptr || layers_record_is_live(&top->record)) break;

        if (follows_key && stepped == 1) {
            layers_bound_beside(&cursor->start, top->key, cursor->scan.span.reverse);
            cursor->dead_count = 0;
        }
        layers_cursor_pass(cursor);
        cursor->dead_count++;

        int rc = 0;
        bool has_jumped = stepped % TOMBSTONES_REMEMBERED == 0 && layers_cursor_jump(cursor);
        if (stepped == TOMBSTONES_STEPPED && !layers_span_is_empty(&cursor->scan.span)) {
            rc = layers_scan_skip_tombstones(&cursor->scan);
            has_jumped = true;
        }
        if (rc == 0) rc = has_jumped ? layers_cursor_seek(cursor, false) : layers_cursor_load(cursor);
        if (rc != 0) return rc;
    }

    if (cursor->dead_count >= TOMBSTONES_REMEMBERED) layers_cursor_remember_gap(cursor);
    return 0;
}

/* Bring an open cursor to the first live key from the front of `wanted` on.
 * ret_knows  false = the cursor is elsewhere, or ends before it has an answer */
static int layers_cursor_continue(struct layers_cursor *cursor, struct layers_span *wanted, bool follows_key,
                                  bool *ret_knows)
{
    struct layers_span *span = &cursor->scan.span;
    const struct lsm_bound *front = layers_span_front(wanted);
    const struct lsm_key end = lsm_bound_key(layers_span_end(span));
    *ret_knows = false;
    if (span->space != wanted->space || span->reverse != wanted->reverse) return 0;
    if (layers_span_compare(span, lsm_bound_key(front), lsm_bound_key(&cursor->start)) < 0) return 0;
    if (layers_span_compare(span, lsm_bound_key(front), end) > 0) return 0;

    int rc = layers_cursor_claim_leaves(cursor);
    if (rc == 0) rc = layers_cursor_load(cursor);

    /* A loop has moved past one key at most. */
    for (bool has_passed = false; rc == 0; has_passed = true) {
        const struct layers_head *top = layers_cursor_top(cursor);
        if (top == nullptr || !layers_span_meets(span, top->key, front)) break;
        if (has_passed) return 0;

        layers_cursor_pass(cursor);
        layers_cursor_restart(cursor);
        rc = layers_cursor_load(cursor);
    }
    if (rc == 0) rc = layers_cursor_skip(cursor, follows_key);

    *ret_knows = cursor->order_count > 0 || layers_span_compare(span, lsm_bound_key(layers_span_end(wanted)),
                                                                lsm_bound_key(layers_span_end(span))) <= 0;
    return rc;
}

/* Whether `wanted` begins at or after the cursor's front. Tables never change, so they can then keep their positions,
 * even if a change has shortened or closed the cursor. */
static bool layers_cursor_can_resume(struct layers_cursor *cursor, struct layers_span *wanted)
{
    const struct layers_span *span = &cursor->scan.span;
    if (!cursor->has_positions || span->space != wanted->space || span->reverse != wanted->reverse) return false;

    return layers_span_compare(span, layers_cursor_front(cursor), lsm_bound_key(layers_span_front(wanted))) <= 0;
}

int layers_next(struct layers *layers, unsigned space, const struct lockstep_range *range, const struct pair **ret)
{
    struct layers_span wanted;
    layers_span_set(&wanted, space, range);
    *ret = nullptr;
    if (layers_span_is_empty(&wanted)) return 0;

    /* While the hash table has keys of the family, each step moves some into the trees, and no cursor survives that.
     * Without those moves, every later scan would have to search the runs of the hash table. */
    const struct lockstep_bytes prefix = scanned_prefix_of(range);
    const bool is_hashed = memtable_order(layers->active, space, prefix);
    const bool follows_key = range->key.count > 0;

    struct layers_cursor *cursor = &layers->cursors[space % LAYERS_MEMORIES];
    bool knows = false;
    int rc = cursor->is_open ? layers_cursor_continue(cursor, &wanted, follows_key, &knows) : 0;

    if (rc == 0 && !knows) {
        const bool resumes = follows_key && layers_cursor_can_resume(cursor, &wanted);

        struct layers_span *span = &cursor->scan.span;
        span->space = space;
        span->reverse = wanted.reverse;
        lsm_bound_set(&span->low, lsm_bound_key(&wanted.low));
        lsm_bound_set(&span->high, lsm_bound_key(&wanted.high));
        layers_scan_list_runs(&cursor->scan, layers, prefix, is_hashed);
        layers_cursor_restart(cursor);
        (void)layers_cursor_jump(cursor);

        cursor->is_open = !is_hashed;
        rc = layers_cursor_seek(cursor, resumes);
        if (rc == 0) rc = layers_cursor_skip(cursor, follows_key);
    }
    if (rc != 0) return rc;

    const struct layers_head *top = layers_cursor_top(cursor);
    if (top == nullptr || !layers_span_meets(&wanted, top->key, layers_span_end(&wanted))) return 0;
    return layers_record_read(layers, &top->record, ret);
}
