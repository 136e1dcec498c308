/* SPDX-License-Identifier: Apache-2.0 */
/* rows.c - the system rows of a managed state machine, in a second keyspace. So they are undone, hashed and stored
 * like the author's pairs.
 *
 * A system row holds the runtime's own data: a timer, a job or a dead letter. A row with a due time has a second
 * pair, whose key begins with that time. The first of those pairs is therefore the next work for a tick.
 *
 * Thread: the state machine thread.
 *
 *   a row        key: type, the row's key                        value: due_ns, the record
 *   its timer    key: MANAGED_ROW_DUE, due_ns big-endian, and the key above    value: rewinds_mark()
 *
 * A row from a snapshot is untrusted. Rule, defined in statemachine/runtime/background/README.md: BG3 rewind. */
#include <endian.h>

#include "base/copy.h"
#include "statemachine/runtime/managed/managed_internal.h"

enum { DUE_BYTES = 1 + sizeof(uint64_t) };

/* A buffer for both keys of a row. The row's own key is written at DUE_BYTES, and row_keys_due() puts the time
 * before it to form the key of the timer. */
struct row_keys {
    size_t row_bytes;
    uint8_t bytes[MANAGED_ROW_KEY_BYTES_MAX];
};

static struct lockstep_bytes row_keys_make(struct row_keys *keys, uint8_t type, struct slice key)
{
    lk_assert(DUE_BYTES + 1 + key.size <= sizeof keys->bytes);

    keys->bytes[DUE_BYTES] = type;
    memcpy(keys->bytes + DUE_BYTES + 1, key.data, key.size);
    keys->row_bytes = 1 + key.size;
    return (struct lockstep_bytes){keys->bytes + DUE_BYTES, keys->row_bytes};
}

static struct lockstep_bytes row_keys_due(struct row_keys *keys, uint64_t due_ns)
{
    keys->bytes[0] = MANAGED_ROW_DUE;
    memcpy(keys->bytes + 1, &(uint64_t){htobe64(due_ns)}, sizeof due_ns);
    return (struct lockstep_bytes){keys->bytes, DUE_BYTES + keys->row_bytes};
}

/* Whether a row has an entry in the index by due time. The author's timers always do, even when never due, so that
 * rescheduling a timer cannot increase the usage. */
static bool row_has_timer(uint8_t type, uint64_t due_ns)
{
    return due_ns != NEVER || type == MANAGED_ROW_TIMER;
}

bool managed_row_read(struct lockstep_bytes value, struct system_row *ret)
{
    if (value.count < sizeof ret->due_ns || value.count > sizeof ret->due_ns + SYSTEM_ROW_BYTES_MAX) return false;

    const char *bytes = value.at;
    memcpy(&ret->due_ns, bytes, sizeof ret->due_ns);
    ret->record = slice_between(bytes + sizeof ret->due_ns, bytes + value.count);
    return true;
}

static bool managed_row_get(const struct managed_call *call, struct lockstep_bytes row_key, struct system_row *ret)
{
    return managed_row_read(call->map->get(call->map, MANAGED_ROWS, row_key), ret);
}

bool managed_rows_find(const struct background *b, uint8_t type, struct slice key, struct system_row *ret)
{
    struct row_keys keys;
    return managed_row_get(&managed_of(b)->call, row_keys_make(&keys, type, key), ret);
}

void managed_rows_write(struct background *b, uint8_t type, struct slice key, struct slice head, struct slice text,
                        uint64_t due_ns)
{
    struct managed_call *call = &managed_of(b)->call;
    struct row_keys keys;
    struct system_row old = {.due_ns = NEVER};
    const struct lockstep_bytes row_key = row_keys_make(&keys, type, key);
    const bool had_timer = managed_row_get(call, row_key, &old) && row_has_timer(type, old.due_ns);

    uint8_t *value = managed_of(b)->row_value;
    lk_assert(head.size + text.size <= SYSTEM_ROW_BYTES_MAX);
    uint8_t *end = copy_bytes(value, &due_ns, sizeof due_ns);
    end = copy_bytes(end, head.data, head.size);
    end = copy_bytes(end, text.data, text.size);
    managed_call_put(call, MANAGED_ROWS, row_key, (struct lockstep_bytes){value, (size_t)(end - value)});

    if (had_timer && old.due_ns == due_ns) return;
    if (had_timer) (void)managed_call_remove(call, MANAGED_ROWS, row_keys_due(&keys, old.due_ns));
    if (!row_has_timer(type, due_ns)) return;

    /* A timer that one rewind moves is still older than the next rewind, so it gets no mark. */
    const struct slice mark = managed_of(b)->is_in_rewind_step ? slice_of("") : rewinds_mark(&managed_of(b)->rewinds);
    managed_call_put(call, MANAGED_ROWS, row_keys_due(&keys, due_ns), bytes_of_slice(mark));
}

void managed_rows_remove(struct background *b, uint8_t type, struct slice key)
{
    struct managed_call *call = &managed_of(b)->call;
    struct row_keys keys;
    struct system_row old;
    const struct lockstep_bytes row_key = row_keys_make(&keys, type, key);
    if (!managed_row_get(call, row_key, &old)) return;

    (void)managed_call_remove(call, MANAGED_ROWS, row_key);
    if (row_has_timer(type, old.due_ns)) (void)managed_call_remove(call, MANAGED_ROWS, row_keys_due(&keys, old.due_ns));
}

uint64_t managed_rows_count(const struct managed *managed, uint8_t type)
{
    struct lockstep_map *map = managed->call.map;
    return map->count(map, MANAGED_ROWS, &(struct lockstep_range){.prefix = {&type, 1}});
}

/* A row's key must leave space for the prefix of its index entry. */
static bool managed_row_key_fits(struct lockstep_bytes key)
{
    const uint8_t type = *(const uint8_t *)key.at;
    return key.count <= MANAGED_ROW_KEY_BYTES_MAX - (type != MANAGED_ROW_DUE ? DUE_BYTES : 0u);
}

bool managed_rows_next(const struct managed *managed, uint8_t type, char buffer[MANAGED_ROW_KEY_BYTES_MAX],
                       struct slice *key)
{
    struct row_keys keys;
    struct lockstep_range rest = {.prefix = {&type, 1}, .key = row_keys_make(&keys, type, *key)};
    if (!managed->call.map->next(managed->call.map, MANAGED_ROWS, &rest) || !managed_row_key_fits(rest.key))
        return false;

    key->size = rest.key.count - 1;
    key->data = memcpy(buffer, (const char *)rest.key.at + 1, key->size);
    return true;
}

struct due_row managed_rows_earliest(const struct managed *managed)
{
    static const uint8_t due = MANAGED_ROW_DUE;
    const struct due_row none = {.due_ns = NEVER};
    if (managed->call.totals[MANAGED_ROWS]->count == 0) return none;

    struct lockstep_map *map = managed->call.map;
    struct lockstep_range first = {.prefix = {&due, 1}};
    if (!map->next(map, MANAGED_ROWS, &first)) return none;
    if (first.key.count <= DUE_BYTES || first.key.count > MANAGED_ROW_KEY_BYTES_MAX) return none;

    const uint8_t *key = first.key.at;
    uint64_t big_endian;
    memcpy(&big_endian, key + 1, sizeof big_endian);
    return (struct due_row){be64toh(big_endian), key[DUE_BYTES],
                            slice_of_bytes(key + DUE_BYTES + 1, first.key.count - DUE_BYTES - 1)};
}

/* --- rewinds of log time --- */

#define REWINDS_KEY slice_of("pass")

static void managed_rewind_row(struct managed *managed, struct row_keys *keys, struct lockstep_bytes value)
{
    const struct rewind *rewind = &managed->rewinds.items[0];
    struct lockstep_map *map = managed->call.map;
    const uint8_t type = keys->bytes[DUE_BYTES];

    struct system_row row;
    if (!managed_row_read(value, &row)) return;

    uint64_t due_ns = rewind_due_ns(rewind, row.due_ns, 0);
    if (due_ns != row.due_ns) {
        const struct lockstep_bytes mark = map->get(map, MANAGED_ROWS, row_keys_due(keys, row.due_ns));
        if (!rewind_affects(rewind, slice_of_bytes(mark.at, mark.count))) due_ns = row.due_ns;
    }
    if (due_ns == row.due_ns && type != SYSTEM_ROW_JOB) return;

    row.record.data = memcpy(managed->loaded, row.record.data, row.record.size);
    if (type == SYSTEM_ROW_JOB) jobs_rewind(&managed->background, managed->loaded, row.record.size);

    const struct slice key = slice_of_bytes(keys->bytes + DUE_BYTES + 1, keys->row_bytes - 1);
    managed_rows_write(&managed->background, type, key, row.record, slice_of(""), due_ns);
}

/* Visit the rows after the key `cursor`. Returns the next cursor, which lies in `keys`; empty = the pass has ended. */
static struct slice managed_rewind_rows(struct managed *managed, struct slice cursor, struct row_keys *keys)
{
    struct lockstep_range rest = {.from = {&(uint8_t){MANAGED_ROW_DUE + 1}, 1}, .key = bytes_of_slice(cursor)};

    for (size_t bytes = 0; bytes < REWIND_STEP_BYTES;) {
        if (!managed->call.map->next(managed->call.map, MANAGED_ROWS, &rest)) return slice_of("");
        if (!managed_row_key_fits(rest.key)) continue;

        /* Rewriting the row frees the pair, so the iteration key must be a copy. */
        const uint8_t *key = rest.key.at;
        rest.key = row_keys_make(keys, key[0], slice_of_bytes(key + 1, rest.key.count - 1));
        bytes += REWIND_ROW_BYTES + rest.key.count + rest.value.count;

        managed_rewind_row(managed, keys, rest.value);
        managed_call_progresses(&managed->call);
    }
    return slice_of_bytes(rest.key.at, rest.key.count);
}

void managed_rewind_step(struct managed *managed)
{
    struct background *b = &managed->background;
    struct rewinds *rewinds = &managed->rewinds;
    struct rewinds stored;
    struct slice cursor;
    (void)system_row_load(b, MANAGED_ROW_REWINDS, REWINDS_KEY, &stored, sizeof stored, managed->written, &cursor);

    struct row_keys keys;
    managed->is_in_rewind_step = true;
    cursor = managed_rewind_rows(managed, cursor, &keys);
    managed->is_in_rewind_step = false;
    if (cursor.size == 0) rewinds_remove_first(rewinds);

    if (rewinds->count > 0)
        system_row_store(b, MANAGED_ROW_REWINDS, REWINDS_KEY, rewinds, sizeof *rewinds, cursor, NEVER);
    else
        system_row_remove(b, MANAGED_ROW_REWINDS, REWINDS_KEY);
}

void managed_rewind_restore(struct managed *managed)
{
    struct rewinds *rewinds = &managed->rewinds;
    (void)system_row_read(&managed->background, MANAGED_ROW_REWINDS, REWINDS_KEY, rewinds, sizeof *rewinds);
    if (rewinds->count > REWINDS_MAX) *rewinds = (struct rewinds){0};
}
