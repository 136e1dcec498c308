/* SPDX-License-Identifier: Apache-2.0 */
/* rows.c - the system rows of a managed state machine, in a second tree. So they are undone, hashed and written like
 * the map's pairs.
 *
 * A system row holds the runtime's own data: a timer, a job or a dead letter. A row with a due time has a second
 * pair, whose key begins with that time. The first of those pairs is therefore the next work for a tick.
 *
 * Thread: the state machine thread.
 *
 *   a row        key: type, the row's key                        value: due_ns, the record
 *   its timer    key: MANAGED_ROW_DUE, due_ns big-endian, and the key above
 *
 * A row from a snapshot is untrusted. Rule, defined in statemachine/runtime/background/README.md: Y28 rewind. */
#include <endian.h>

#include "statemachine/runtime/managed/managed_internal.h"

enum { DUE_BYTES = 1 + sizeof(uint64_t) };

/* A buffer for both keys of a row. The row's own key is written at DUE_BYTES, and row_keys_due() puts the time
 * before it to form the key of the timer. */
struct row_keys {
    size_t row_bytes;
    uint8_t bytes[MANAGED_ROW_KEY_BYTES_MAX];
};

static struct lockstep_bytes row_keys_make(struct row_keys *keys, uint8_t type, struct word key)
{
    lk_assert(DUE_BYTES + 1 + key.bytes <= sizeof keys->bytes);

    keys->bytes[DUE_BYTES] = type;
    memcpy(keys->bytes + DUE_BYTES + 1, key.text, key.bytes);
    keys->row_bytes = 1 + key.bytes;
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

bool managed_row_read(const struct pair *pair, struct system_row *ret)
{
    if (pair == NULL || pair->value_bytes < sizeof ret->due_ns) return false;

    const char *value = pair_value(pair).at;
    memcpy(&ret->due_ns, value, sizeof ret->due_ns);
    ret->record = word_between(value + sizeof ret->due_ns, value + pair->value_bytes);
    return true;
}

bool managed_rows_find(const struct background *b, uint8_t type, struct word key, struct system_row *ret)
{
    struct row_keys keys;
    return managed_row_read(tree_find(managed_of(b)->call.rows, row_keys_make(&keys, type, key)), ret);
}

void managed_rows_write(struct background *b, uint8_t type, struct word key, struct word head, struct word text,
                        uint64_t due_ns)
{
    struct managed_call *call = &managed_of(b)->call;
    struct row_keys keys;
    struct system_row old = {.due_ns = NEVER};
    const struct lockstep_bytes row_key = row_keys_make(&keys, type, key);
    const bool had_timer = managed_row_read(tree_find(call->rows, row_key), &old) && row_has_timer(type, old.due_ns);

    const struct lockstep_bytes value[] = {{&due_ns, sizeof due_ns}, bytes_of_word(head), bytes_of_word(text)};
    managed_call_put(call, call->rows, row_key, value, sizeof value / sizeof *value);

    if (had_timer && old.due_ns == due_ns) return;
    if (had_timer) (void)managed_call_remove(call, call->rows, row_keys_due(&keys, old.due_ns));
    if (row_has_timer(type, due_ns)) managed_call_put(call, call->rows, row_keys_due(&keys, due_ns), NULL, 0);
}

void managed_rows_remove(struct background *b, uint8_t type, struct word key)
{
    struct managed_call *call = &managed_of(b)->call;
    struct row_keys keys;
    struct system_row old;
    const struct lockstep_bytes row_key = row_keys_make(&keys, type, key);
    if (!managed_row_read(tree_find(call->rows, row_key), &old)) return;

    (void)managed_call_remove(call, call->rows, row_key);
    if (row_has_timer(type, old.due_ns)) (void)managed_call_remove(call, call->rows, row_keys_due(&keys, old.due_ns));
}

uint64_t managed_rows_count(const struct managed *managed, uint8_t type)
{
    return tree_count(managed->call.rows, &(struct lockstep_range){.prefix = {&type, 1}});
}

bool managed_rows_next(const struct managed *managed, uint8_t type, char buffer[MANAGED_ROW_KEY_BYTES_MAX],
                       struct word *key)
{
    struct row_keys keys;
    struct lockstep_range rest = {.prefix = {&type, 1}, .key = row_keys_make(&keys, type, *key)};
    const struct pair *pair = tree_next(managed->call.rows, &rest);
    if (pair == NULL) return false;

    key->bytes = pair->key_bytes - 1;
    key->text = memcpy(buffer, pair->bytes + 1, key->bytes);
    return true;
}

struct due_row managed_rows_earliest(const struct managed *managed)
{
    static const uint8_t due = MANAGED_ROW_DUE;
    const struct tree *rows = managed->call.rows;
    const struct pair *pair =
        tree_totals(rows)->count != 0 ? tree_next(rows, &(struct lockstep_range){.prefix = {&due, 1}}) : NULL;
    uint64_t big_endian;
    if (pair == NULL || pair->key_bytes <= DUE_BYTES) return (struct due_row){.due_ns = NEVER};

    memcpy(&big_endian, pair->bytes + 1, sizeof big_endian);
    return (struct due_row){be64toh(big_endian), pair->bytes[DUE_BYTES],
                            word_of_bytes(pair->bytes + DUE_BYTES + 1, pair->key_bytes - DUE_BYTES - 1)};
}

/* A row's key must leave space for the prefix of its index entry. */
bool managed_row_fits(const struct pair *pair)
{
    return pair->key_bytes <= MANAGED_ROW_KEY_BYTES_MAX - (pair->bytes[0] != MANAGED_ROW_DUE ? DUE_BYTES : 0u) &&
           pair->value_bytes <= MANAGED_ROW_BYTES_MAX;
}

void managed_rows_rewind(struct managed *managed, uint64_t old_ns)
{
    struct background *b = &managed->background;
    struct row_keys keys;
    struct lockstep_range rest = {.from = {&(uint8_t){MANAGED_ROW_DUE + 1}, 1}};

    for (const struct pair *pair; (pair = tree_next(managed->call.rows, &rest)) != NULL;) {
        const uint8_t type = pair->bytes[0];
        struct system_row row;

        /* Rewriting the row frees the pair, so the iteration key and the record must be copies. */
        rest.key = row_keys_make(&keys, type, word_of_bytes(pair->bytes + 1, pair->key_bytes - 1));
        managed_call_progresses(&managed->call);
        if (!managed_row_read(pair, &row) || (row.due_ns == NEVER && type != SYSTEM_ROW_JOB)) continue;

        row.record.text = memcpy(managed->loaded, row.record.text, row.record.bytes);
        if (type == SYSTEM_ROW_JOB) jobs_rewind(b, managed->loaded, row.record.bytes);
        managed_rows_write(b, type, word_of_bytes(keys.bytes + DUE_BYTES + 1, keys.row_bytes - 1), row.record,
                           word_of(""), background_rewind_ns(b, old_ns, row.due_ns, 0));
    }

    b->tick_ns = 0;
}
