/* SPDX-License-Identifier: Apache-2.0 */
/* store.c - etcd's multi-version key-value store, on top of lockstep's ordered map.
 *
 * An etcd client can read at a past revision, and can watch from one. So the store has three main tables:
 *   - ETCD_KEYS holds the newest "version" of each key, which is its KeyValue.
 *   - ETCD_CHANGES lists every put and deletion by "position": its revision and its index within that revision.
 *   - ETCD_OLD holds each replaced version, under its key and the position of the change that replaced it.
 *
 * A "span" is etcd's key and range_end. A "scan" returns the versions of a span at one revision in key order, for
 * Range. A "walk" returns changes in the order in which they happened, for Watch.
 *
 * History is freed from its oldest end, which never touches a newest version. "Thinning" frees a change's old
 * version but keeps the change, so that watches of other keys can still pass it. This file also maintains
 * ETCD_ATTACHED, the keys of each lease. README.md has the layout and the ET rules. */
#include "etcd.h"

enum {
    POSITION_BYTES = 12,
    WALK_MISSES_MIN = 8,          /* before a walk tries to jump; a power of two */
    COMMAND_VISITS_MAX = 2 << 20, /* about a second */
    VISIT_BYTES = 1024,           /* reading this many bytes counts as another visit */
};

enum { KEY_VALUE_KEY = 1, KEY_VALUE_CREATED, KEY_VALUE_MODIFIED, KEY_VALUE_NUMBER, KEY_VALUE_VALUE, KEY_VALUE_LEASE };

/* --- keys of the map --- */

static bool etcd_is_before(struct etcd_position a, struct etcd_position b)
{
    return a.revision != b.revision ? a.revision < b.revision : a.index < b.index;
}

static struct lockstep_bytes etcd_key_add_position(struct etcd_key *key, struct etcd_position position)
{
    (void)etcd_key_add_number(key, (uint64_t)position.revision, 8);
    return etcd_key_add_number(key, position.index, 4);
}

/* The position at the end of a key of ETCD_CHANGES or ETCD_OLD. */
static struct etcd_position etcd_key_position(struct lockstep_bytes key)
{
    return (struct etcd_position){(int64_t)etcd_key_number(key, key.count - POSITION_BYTES, 8),
                                  (uint32_t)etcd_key_number(key, key.count - 4, 4)};
}

static struct lockstep_bytes etcd_key_live(struct etcd_key *key, struct lockstep_bytes name)
{
    (void)etcd_key_begin(key, ETCD_KEYS);
    return etcd_key_add(key, name);
}

static struct lockstep_bytes etcd_key_change(struct etcd_key *key, struct etcd_position position)
{
    (void)etcd_key_begin(key, ETCD_CHANGES);
    return etcd_key_add_position(key, position);
}

static struct lockstep_bytes etcd_key_attached(struct etcd_key *key, int64_t lease, struct lockstep_bytes name)
{
    (void)etcd_key_begin(key, ETCD_ATTACHED);
    (void)etcd_key_add_number(key, (uint64_t)lease, 8);
    return etcd_key_add(key, name);
}

/* Build the prefix of a key's old versions or, with `is_after`, a bound just after them.
 *
 * A position follows the name, so plain concatenation could mix the versions of "a" with those of longer names. The
 * name therefore ends with 00 00, and a zero byte within it becomes 00 ff, which preserves the order of names. */
static struct lockstep_bytes etcd_key_old(struct etcd_key *key, struct lockstep_bytes name, bool is_after)
{
    const uint8_t *bytes = name.at;
    size_t count = etcd_key_begin(key, ETCD_OLD).count;
    for (size_t i = 0; i < name.count && count <= 1 + ETCD_KEY_BYTES_MAX; i++) {
        key->bytes[count++] = bytes[i];
        if (bytes[i] == 0) key->bytes[count++] = 0xff;
    }

    key->count = count;
    return etcd_key_add_number(key, is_after, 2);
}

static struct lockstep_bytes etcd_key_old_until(struct etcd_key *key, struct lockstep_bytes name,
                                                struct etcd_position until)
{
    (void)etcd_key_old(key, name, false);
    return etcd_key_add_position(key, until);
}

bool etcd_key_is_allowed(struct etcd *etcd, struct lockstep_bytes key)
{
    size_t count = key.count;

    /* Zero bytes are escaped in ETCD_OLD and count twice. A short key fits in any case, and needs no scan. */
    for (size_t i = 0; key.count > ETCD_KEY_BYTES_MAX / 2 && i < key.count; i++)
        if (((const uint8_t *)key.at)[i] == 0) count++;

    return count <= ETCD_KEY_BYTES_MAX || etcd_refuse(etcd, ETCD_KEY_TOO_LONG);
}

/* Translate a span into a range of ETCD_KEYS. The result points into `bounds`. A single key becomes the range up to
 * that key plus a zero byte, and an endless span ends where the next table begins. */
static struct lockstep_range etcd_range_live(struct etcd_span span, struct etcd_key bounds[2])
{
    struct lockstep_range range = {.from = etcd_key_live(&bounds[0], span.key)};
    range.to = etcd_key_live(&bounds[1], span.end.count > 0 ? span.end : span.key);
    if (span.end.count == 0) range.to = etcd_key_add_number(&bounds[1], 0, 1);
    if (etcd_span_is_endless(span)) range.to = etcd_key_begin(&bounds[1], ETCD_KEYS + 1);
    return range;
}

static struct lockstep_range etcd_range_old(struct etcd_span span, struct etcd_key bounds[2])
{
    struct lockstep_range range = {.from = etcd_key_old(&bounds[0], span.key, false)};
    range.to = etcd_key_old(&bounds[1], span.end.count > 0 ? span.end : span.key, span.end.count == 0);
    if (etcd_span_is_endless(span)) range.to = etcd_key_begin(&bounds[1], ETCD_OLD + 1);
    return range;
}

static struct lockstep_range etcd_range_changes(struct etcd_key *from, struct etcd_position position)
{
    static const uint8_t end = ETCD_CHANGES + 1;
    return (struct lockstep_range){.from = etcd_key_change(from, position), .to = {&end, 1}};
}

/* --- reading --- */

/* Count a read, and return false if the call has been rejected. Only commands have a limit: a query reads each pair
 * a few times at most, but a short Txn can scan the same range thousands of times and stall every replica. */
static bool etcd_visit(struct etcd *etcd, size_t bytes)
{
    enum { VISITS_PER_POLL = 256 };
    const uint64_t visits_before = etcd->visits;
    etcd->visits += 1 + bytes / VISIT_BYTES;

    /* A walk seeks each change anew, so lockstep_next() does not end it. No client sees an interrupted query's error. */
    if (etcd->state->call == NULL) {
        if (etcd->visits > COMMAND_VISITS_MAX) (void)etcd_refuse(etcd, ETCD_TOO_MUCH_WORK);
    } else if (etcd->visits / VISITS_PER_POLL != visits_before / VISITS_PER_POLL) {
        if (lockstep_should_return(etcd->state)) (void)etcd_refuse(etcd, ETCD_TOO_MUCH_WORK);
    }
    return etcd->status == 0;
}

bool etcd_version_decode(struct etcd *etcd, struct lockstep_bytes encoded, struct etcd_version *ret)
{
    struct etcd_message fields;
    bool is_valid = etcd_read(etcd, encoded, "bvvvbv", &fields);

    ret->encoded = encoded;
    ret->modified.revision = fields.numbers[KEY_VALUE_MODIFIED];
    ret->key = fields.bytes[KEY_VALUE_KEY];
    ret->value = fields.bytes[KEY_VALUE_VALUE];
    ret->created = fields.numbers[KEY_VALUE_CREATED];
    ret->number = fields.numbers[KEY_VALUE_NUMBER];
    ret->lease = fields.numbers[KEY_VALUE_LEASE];
    return is_valid;
}

uint8_t *etcd_version_encode(const struct etcd_version *version, struct lockstep_bytes value, uint8_t *to)
{
    to = lockstep_wire_put_bytes(to, KEY_VALUE_KEY, version->key.at, version->key.count);
    to = lockstep_wire_put_uint(to, KEY_VALUE_CREATED, (uint64_t)version->created);
    to = lockstep_wire_put_uint(to, KEY_VALUE_MODIFIED, (uint64_t)version->modified.revision);
    to = lockstep_wire_put_uint(to, KEY_VALUE_NUMBER, (uint64_t)version->number);
    to = lockstep_wire_put_bytes(to, KEY_VALUE_VALUE, value.at, value.count);
    return lockstep_wire_put_uint(to, KEY_VALUE_LEASE, (uint64_t)version->lease);
}

/* A stored version is the index of its change, followed by the encoded KeyValue. */
void etcd_version_read(struct etcd *etcd, struct lockstep_bytes stored, struct etcd_version *ret)
{
    ret->stored = stored;
    memcpy(&ret->modified.index, stored.at, sizeof ret->modified.index);
    (void)etcd_version_decode(etcd, etcd_after(stored, sizeof ret->modified.index), ret);
}

bool etcd_find(struct etcd *etcd, struct lockstep_bytes key, struct etcd_version *ret)
{
    struct etcd_key live;
    struct lockstep_bytes stored;
    if (!lockstep_get(etcd->state, etcd_key_live(&live, key), &stored)) return false;

    etcd_version_read(etcd, stored, ret);
    return true;
}

bool etcd_find_before(struct etcd *etcd, struct lockstep_bytes key, struct etcd_position position,
                      struct etcd_version *ret)
{
    if (etcd_find(etcd, key, ret) && etcd_is_before(ret->modified, position)) return true;
    if (position.revision > etcd->head.revision) return false;

    /* Old versions are keyed by the position at which they were replaced. The first one replaced at or after
     * `position` is the answer, provided that it already existed. */
    struct etcd_key from;
    struct lockstep_range old = {.from = etcd_key_old_until(&from, key, position)};
    old.prefix = (struct lockstep_bytes){from.bytes, from.count - POSITION_BYTES};
    if (!lockstep_next(etcd->state, &old)) return false;

    etcd_version_read(etcd, old.value, ret);
    return etcd_is_before(ret->modified, position);
}

void etcd_scan_begin(struct etcd *etcd, struct etcd_scan *scan, struct etcd_span span, int64_t revision, bool reverse)
{
    scan->span = span;
    scan->revision = revision;
    scan->has_live = true;
    scan->has_old = false;
    if (span.end.count == 0) return; /* a single key is looked up directly */

    scan->live = etcd_range_live(span, &scan->bounds[0]);
    scan->live.reverse = reverse;
    scan->has_live = lockstep_next(etcd->state, &scan->live);

    /* The newest revision needs no old versions. */
    if (revision == etcd->head.revision) return;
    scan->old = etcd_range_old(span, &scan->bounds[2]);
    scan->old.reverse = reverse;
    scan->has_old = lockstep_next(etcd->state, &scan->old);
}

/* A key that existed at the revision may have been deleted since, so the scan merges the keys of ETCD_KEYS and
 * ETCD_OLD. */
bool etcd_scan_next(struct etcd *etcd, struct etcd_scan *scan, struct etcd_version *ret)
{
    const struct etcd_position end = {scan->revision + 1, 0};

    if (scan->span.end.count == 0 && scan->has_live) {
        scan->has_live = false;
        return etcd_find_before(etcd, scan->span.key, end, ret);
    }

    while (scan->has_live || scan->has_old) {
        struct etcd_version old = {0};
        if (scan->has_live) etcd_version_read(etcd, scan->live.value, ret);
        if (scan->has_old) etcd_version_read(etcd, scan->old.value, &old);

        int order = scan->has_live ? -1 : 1; /* below 0 = only the live key comes next */
        if (scan->has_live && scan->has_old)
            order = scan->live.reverse ? etcd_compare_bytes(old.key, ret->key) : etcd_compare_bytes(ret->key, old.key);

        /* Advance whichever table supplied the key. In ETCD_OLD, skip all of that key's versions. */
        if (order <= 0) scan->has_live = lockstep_next(etcd->state, &scan->live);
        if (order >= 0) {
            scan->old.key = etcd_key_old(&scan->seek, old.key, !scan->old.reverse);
            scan->has_old = lockstep_next(etcd->state, &scan->old);
        }

        bool is_found = order < 0 ? etcd_is_before(ret->modified, end) : etcd_find_before(etcd, old.key, end, ret);
        if (!etcd_visit(etcd, is_found ? ret->stored.count : old.key.count)) return false;
        if (is_found) return true;
    }
    return false;
}

/* For a past revision, take the cheaper way: undo the later creations and deletions, or visit the keys. */
int64_t etcd_count(struct etcd *etcd, struct etcd_span span, int64_t revision)
{
    struct etcd_scan scan;
    const struct lockstep_range live = etcd_range_live(span, scan.bounds);
    int64_t count = (int64_t)lockstep_count(etcd->state, &live);
    if (revision == etcd->head.revision) return count;

    struct etcd_walk walk = {.span = span, .next = {revision + 1, 0}};
    const struct lockstep_range later = etcd_range_changes(&scan.seek, walk.next);
    if ((int64_t)lockstep_count(etcd->state, &later) < count) {
        while (etcd_walk_next(etcd, &walk)) {
            if (!walk.is_in_span) continue;
            if (walk.kind == ETCD_DELETION) count++;
            if (walk.kind == ETCD_CREATION) count--;
        }
        return count;
    }

    struct etcd_version version;
    etcd_scan_begin(etcd, &scan, span, revision, false);
    count = 0;
    while (etcd_scan_next(etcd, &scan, &version)) count++;
    return count;
}

/* Move the walk directly to the next change in its span, by examining the span's versions instead of the change
 * history. Give up after `visits_max` versions. */
static void etcd_walk_jump(struct etcd *etcd, struct etcd_walk *walk, uint64_t visits_max)
{
    struct etcd_key bounds[2], seek;
    struct etcd_version version;
    struct etcd_position first = {etcd->head.revision + 1, 0};
    const uint64_t visits_end = etcd->visits + visits_max;

    struct lockstep_range range = etcd_range_live(walk->span, bounds);
    if (lockstep_count(etcd->state, &range) > visits_max) return;
    for (; lockstep_next(etcd->state, &range); etcd->visits++) {
        etcd_version_read(etcd, range.value, &version);
        if (!etcd_is_before(version.modified, walk->next) && etcd_is_before(version.modified, first))
            first = version.modified;
    }

    /* An old version records two changes: the one that created the version, and the one that replaced it. For each
     * key, seek to the first version that was replaced at or after walk->next. */
    for (range = etcd_range_old(walk->span, bounds); lockstep_next(etcd->state, &range);) {
        if (++etcd->visits > visits_end) return;
        etcd_version_read(etcd, range.value, &version);
        struct etcd_position change = etcd_key_position(range.key);
        if (etcd_is_before(change, walk->next)) {
            range.key = (struct lockstep_bytes){0};
            range.from = etcd_key_old_until(&bounds[0], version.key, walk->next);
            continue;
        }

        if (!etcd_is_before(version.modified, walk->next)) change = version.modified;
        if (etcd_is_before(change, first)) first = change;
        range.key = etcd_key_old(&seek, version.key, true);
    }

    walk->next = first;
}

/* Thousands of narrow watches cannot each read every change. Whenever the number of misses doubles, the walk
 * therefore spends the same effort on trying to jump. The total cost is at most a small multiple of the cheaper
 * method. */
bool etcd_walk_next(struct etcd *etcd, struct etcd_walk *walk)
{
    struct etcd_key from;
    const uint64_t misses = walk->misses;
    const bool has_doubled = misses >= WALK_MISSES_MIN && (misses & (misses - 1)) == 0;

    /* A jump relies on old versions, so it could overlook a change that has been thinned. */
    if (has_doubled && walk->next.revision > etcd->head.thinned) etcd_walk_jump(etcd, walk, misses);

    struct lockstep_range changes = etcd_range_changes(&from, walk->next);
    if (!lockstep_next(etcd->state, &changes)) return false;

    walk->position = etcd_key_position(changes.key);
    walk->next = (struct etcd_position){walk->position.revision, walk->position.index + 1};
    walk->kind = *(const uint8_t *)changes.value.at;
    walk->key = etcd_after(changes.value, 1);
    walk->is_in_span = etcd_span_has(walk->span, walk->key);
    walk->misses = walk->is_in_span ? 0 : walk->misses + 1;
    return etcd_visit(etcd, walk->key.count);
}

/* --- changing --- */

static uint64_t etcd_pair_bytes(struct lockstep_bytes key, struct lockstep_bytes value)
{
    return key.count + value.count + LOCKSTEP_STATE_OVERHEAD_BYTES;
}

static void etcd_history_add(struct etcd *etcd, struct lockstep_bytes key, struct lockstep_bytes value)
{
    lockstep_put(etcd->state, key, value);
    etcd->head.history_bytes += etcd_pair_bytes(key, value);
    etcd->revision_bytes += etcd_pair_bytes(key, value);
    etcd->changed_bytes += etcd_pair_bytes(key, value);
}

/* Add a change to the history, and return its position. The first change of a command starts a new revision, and the
 * others share it. */
static struct etcd_position etcd_record(struct etcd *etcd, enum etcd_change_kind kind, struct lockstep_bytes name,
                                        const struct etcd_version *old)
{
    struct etcd_head *head = &etcd->head;
    if (etcd->change_count == 0) {
        head->revision++;
        etcd->revision_bytes = 0;
    }

    const struct etcd_position position = {head->revision, etcd->change_count++};
    struct etcd_key key, change;
    change.bytes[0] = (uint8_t)kind;
    change.count = 1;
    etcd_history_add(etcd, etcd_key_change(&key, position), etcd_key_add(&change, name));

    /* Each copy of an old version holds memory until the call ends. In a huge revision, compact instead of copying. */
    if (old != NULL && etcd_revision_is_huge(etcd))
        head->compacted = head->thinned = head->revision;
    else if (old != NULL)
        etcd_history_add(etcd, etcd_key_old_until(&key, name, position), old->stored);

    /* The event only wakes the streams that watch this key. It needs no content, because they read the change from
     * the history. */
    name.count = MIN(name.count, LOCKSTEP_EVENT_NAME_BYTES_MAX);
    lockstep_emit(etcd->state, name, (struct lockstep_bytes){0});
    return position;
}

void etcd_version_store(struct etcd *etcd, const struct etcd_version *version, int64_t old_lease)
{
    const struct lockstep_bytes key = version->key, value = version->value;
    const int64_t lease = version->lease;
    const uint32_t index = version->modified.index;
    struct etcd_key pair_key;

    enum { FIELD_COUNT = KEY_VALUE_LEASE, FIELD_OVERHEAD_BYTES = 1 + LOCKSTEP_WIRE_VARINT_BYTES_MAX };
    uint8_t *stored = etcd_allocate(etcd, sizeof index + key.count + value.count + FIELD_COUNT * FIELD_OVERHEAD_BYTES);
    if (stored == NULL) return;

    memcpy(stored, &index, sizeof index);
    const uint8_t *end = etcd_version_encode(version, value, stored + sizeof index);
    lockstep_put(etcd->state, etcd_key_live(&pair_key, key), (struct lockstep_bytes){stored, (size_t)(end - stored)});

    if (old_lease == lease) return;
    if (old_lease != 0) (void)lockstep_delete(etcd->state, etcd_key_attached(&pair_key, old_lease, key));
    if (lease != 0) lockstep_put(etcd->state, etcd_key_attached(&pair_key, lease, key), (struct lockstep_bytes){0});
}

void etcd_put(struct etcd *etcd, struct lockstep_bytes key, struct lockstep_bytes value, int64_t lease,
              const struct etcd_version *old)
{
    struct etcd_version version = {.key = key, .value = value, .lease = lease};
    version.modified = etcd_record(etcd, old != NULL ? ETCD_UPDATE : ETCD_CREATION, key, old);
    version.created = old != NULL ? old->created : version.modified.revision;
    version.number = old != NULL ? old->number + 1 : 1;
    etcd_version_store(etcd, &version, old != NULL ? old->lease : 0);
}

void etcd_delete(struct etcd *etcd, const struct etcd_version *old)
{
    /* The key is in an event and in two tombstones, where escaping can double it. */
    enum { KEY_COPIES_MAX = 5, OVERHEAD_BYTES_MAX = 8 * LOCKSTEP_STATE_OVERHEAD_BYTES };
    etcd->changed_bytes += KEY_COPIES_MAX * old->key.count + OVERHEAD_BYTES_MAX;

    /* Refuse before the runtime does, with a status that etcd's clients know. A tick stops earlier. */
    if (etcd->changed_bytes > lockstep_write_bytes_max(etcd->state) / 4 * 3)
        (void)etcd_refuse(etcd, ETCD_TOO_MANY_DELETIONS);

    struct etcd_key key;
    (void)etcd_record(etcd, ETCD_DELETION, old->key, old);
    (void)lockstep_delete(etcd->state, etcd_key_live(&key, old->key));
    if (old->lease != 0) (void)lockstep_delete(etcd->state, etcd_key_attached(&key, old->lease, old->key));
}

int64_t etcd_delete_span(struct etcd *etcd, struct etcd_span span, uint32_t field)
{
    struct etcd_key bounds[2];
    struct lockstep_range live = etcd_range_live(span, bounds);
    int64_t count = 0;
    for (; etcd->status == 0 && lockstep_next(etcd->state, &live); count++) {
        struct etcd_version old;
        etcd_version_read(etcd, live.value, &old);
        if (field != 0) etcd_write_bytes(etcd, field, old.encoded);
        etcd_delete(etcd, &old);
    }
    return count;
}

/* --- freeing --- */

/* The first change from this position on. false = there is none. */
static bool etcd_change_find(struct etcd *etcd, struct etcd_position from, struct lockstep_range *ret)
{
    struct etcd_key key;
    struct lockstep_range changes = etcd_range_changes(&key, from);
    if (!lockstep_next(etcd->state, &changes)) return false;

    *ret = (struct lockstep_range){.key = changes.key, .value = changes.value};
    return true;
}

static void etcd_history_remove(struct etcd *etcd, struct lockstep_bytes key)
{
    struct lockstep_bytes value;
    if (lockstep_get(etcd->state, key, &value) && lockstep_delete(etcd->state, key))
        etcd->head.history_bytes -= etcd_pair_bytes(key, value);
}

/* Free a change's old version, and so compact the revisions before that change. Returns the change's position. */
static struct etcd_position etcd_free_old_version(struct etcd *etcd, const struct lockstep_range *change)
{
    struct etcd_head *head = &etcd->head;
    struct etcd_key key;
    const struct etcd_position position = etcd_key_position(change->key);
    etcd_history_remove(etcd, etcd_key_old_until(&key, etcd_after(change->value, 1), position));

    head->thinned = MAX(head->thinned, position.revision);
    head->compacted = MAX(head->compacted, MIN(position.revision + 1, head->revision));
    return position;
}

int64_t etcd_oldest_revision(struct etcd *etcd)
{
    struct lockstep_range change;
    if (!etcd_change_find(etcd, (struct etcd_position){0, 0}, &change)) return INT64_MAX;
    return etcd_key_position(change.key).revision;
}

bool etcd_free_oldest(struct etcd *etcd, int64_t revision_max)
{
    struct lockstep_range change;
    if (!etcd_change_find(etcd, (struct etcd_position){0, 0}, &change) ||
        etcd_key_position(change.key).revision > revision_max)
        return false;

    const int64_t revision = etcd_free_old_version(etcd, &change).revision;
    etcd->head.freed = MAX(etcd->head.freed, revision);
    etcd_history_remove(etcd, change.key);
    return true;
}

bool etcd_thin_oldest(struct etcd *etcd)
{
    struct etcd_head *head = &etcd->head;
    struct lockstep_range change;
    if (!etcd_change_find(etcd, (struct etcd_position){head->thinning_revision, (uint32_t)head->thinning_index},
                          &change))
        return false;

    const struct etcd_position position = etcd_free_old_version(etcd, &change);
    head->thinning_revision = position.revision;
    head->thinning_index = position.index + 1;
    return true;
}
