/* SPDX-License-Identifier: Apache-2.0 */
/* snapshot.c - writes snapshots of the entities, and restores them into the same or another version.
 *
 * A snapshot describes its own types. A restore compares each with the plugin's type of the same name, plans a
 * "migration", and applies that plan to every row. If a row would lose data, the restore fails with advice for the
 * author, which is how the dry run of an upgrade rejects an incompatible plugin.
 *
 * Thread: the state machine thread, except entities_snapshot_write().
 *
 *   a snapshot   struct state_head · for each type, a struct stored_type and its nested layouts · the entities, the
 *                system rows and the kept replies, each of row_bytes()
 *
 * Every upgrade passes through a restore (U3), so records are converted here, and a running state machine knows a
 * single version.
 * Rules, defined in README.md: Y23 equal-snapshots; Y24 by-field-names. */
#include <stdlib.h>

#include "lockstep/errors.h"
#include "statemachine/records/conversion.h"
#include "statemachine/runtime/entities/internal.h"

enum { STATE_MAGIC = 0x4e45534c /* "LSEN" */ };
#define STATE_CORRUPT "the state is corrupt"

struct state_head {
    uint32_t magic;
    uint16_t version, type_count;
    uint64_t row_count, position, time_ns, resumed_ns, kept_lag_ns;
    struct metadata metadata;
};

static_assert(sizeof(struct state_head) == 440 && sizeof(struct stored_type) == 3672, "no padding is written");

/* --- writing --- */

int entities_snapshot_begin(void *machine, void **ret_snapshot)
{
    struct entities *e = machine;
    struct state_head *head = malloc(sizeof *head);
    if (head == NULL) return LOCKSTEP_ENOMEM;

    uint64_t row_count = rows_freeze(e->rows) + rows_freeze(e->system_rows) + rows_freeze(e->kept_rows);
    *head = (struct state_head){
        .magic = STATE_MAGIC,
        .version = (uint16_t)entities_runtime.version.format,
        .type_count = e->type_count,
        .row_count = row_count,
        .position = e->position,
        .time_ns = e->time_ns,
        .resumed_ns = e->resumed_ns,
        .kept_lag_ns = e->kept_lag_ns,
        .metadata = e->metadata,
    };
    *ret_snapshot = head;
    return 0;
}

int entities_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    struct entities *e = machine;
    int rc = writer->write(writer, snapshot, sizeof(struct state_head));
    if (rc == 0) rc = types_write(e, writer);
    if (rc == 0) rc = rows_write(e->rows, writer);
    if (rc == 0) rc = rows_write(e->system_rows, writer);
    if (rc == 0) rc = rows_write(e->kept_rows, writer);

    /* Corrupt memory must never replace the log. Abort, so that the node restarts from the previous snapshot (N5). */
    lk_assert(rc != LOCKSTEP_ECORRUPT);
    return rc;
}

void entities_snapshot_end(void *machine, void *snapshot)
{
    struct entities *e = machine;
    rows_thaw(e->rows);
    rows_thaw(e->system_rows);
    rows_thaw(e->kept_rows);
    free(snapshot);
}

/* --- restoring: the functions return false with the reason in e->why --- */

/* How the entities of a type in the snapshot become entities of this version. */
struct migration {
    struct stored_type old;
    struct lockstep_layout nested[LOCKSTEP_NESTED_MAX];
    char obstacle[WHY_BYTES]; /* "" = none. An obstacle counts only if the type has entities. */
    uint8_t type, phases[LOCKSTEP_PHASES_MAX];
    bool keeps_fields;
    struct conversion conversion;
};

struct restoring {
    struct lockstep_reader *reader;
    struct state_head head;
    struct migration migrations[LOCKSTEP_TYPES_MAX];
    struct record_capacity stored, converted;
    struct row row[ROW_BYTES_MAX / sizeof(struct row)]; /* a head, and space for the rest */
};

static bool restore_bytes(struct entities *e, struct restoring *r, void *to, size_t bytes)
{
    for (size_t done = 0, count; done < bytes; done += count)
        if (r->reader->read(r->reader, (char *)to + done, bytes - done, &count) != 0 || count == 0)
            return why_say(e->why, "the snapshot is truncated");
    return true;
}

static bool restore_type(struct entities *e, struct restoring *r, struct migration *m)
{
    if (!restore_bytes(e, r, &m->old, sizeof m->old)) return false;
    if (m->old.nested_count > LOCKSTEP_NESTED_MAX) return why_say(e->why, STATE_CORRUPT);
    if (!restore_bytes(e, r, m->nested, m->old.nested_count * sizeof m->nested[0])) return false;

    (void)layout_attach(&m->old.record, m->nested, m->nested + m->old.nested_count);
    return (name_is_valid(m->old.type) && layout_check(&m->old.record, e->why)) || why_say(e->why, STATE_CORRUPT);
}

/* Work out how a stored type maps to this version. A problem is only noted in m->obstacle, and is reported at the
 * type's first entity. So a type without entities may be removed or changed freely. */
static void migration_plan(struct entities *e, struct migration *m)
{
    m->obstacle[0] = 0;
    m->type = types_find(e, word_of(m->old.type));
    if (m->type == TYPE_UNKNOWN) {
        why_say(m->obstacle, "the type %s is missing, but has entities; keep the type until they have ended",
                m->old.type);
        return;
    }

    /* Match phases by name. A missing phase maps to phase_count, which is only an error if an entity is in that
     * phase (Y24). */
    const struct type *type = &e->types[m->type];
    for (unsigned i = 0; i < LOCKSTEP_PHASES_MAX; i++)
        m->phases[i] =
            (uint8_t)(name_is_valid(m->old.phases[i]) ? type_phase(type, m->old.phases[i]) : type->phase_count);

    m->keeps_fields = layout_equal(&m->old.record, type->behaviour->record);
    (void)conversion_plan(&m->old.record, type->behaviour->record, type->behaviour->renamed, type->behaviour->dropped,
                          &m->conversion, m->obstacle);
}

static bool migration_convert(struct entities *e, const struct migration *m, const void *record, void *ret)
{
    struct path_text lost;
    if (conversion_run(&m->conversion, record, ret, &lost)) return true;

    const char *dot = strrchr(lost.text, '.');
    return why_say(e->why,
                   "the field %s.%s is missing, but holds data; add .renamed = \"%s->%.*sNEW\" or .dropped = \"%s\" to "
                   "the behaviour",
                   m->old.type, lost.text, lost.text, dot != NULL ? (int)(dot + 1 - lost.text) : 0, lost.text,
                   lost.text);
}

/* Convert an entity's phase and timer. A running timer keeps its time, unless this version has no timer in that
 * phase. A timer that this version has added starts at the last command before the upgrade. */
static struct row migration_head(const struct entities *e, const struct migration *m, const struct row *old)
{
    struct row head = {.due_ns = old->due_ns, .phase = m->phases[old->phase], .condition = old->condition};
    if (e->types[m->type].timers[head.phase] == NULL) {
        head.due_ns = NEVER;
        if (head.condition == CONDITION_OVERDUE) head.condition = CONDITION_STOPPED;
    } else if (head.due_ns == NEVER && (m->old.timed_phases >> old->phase & 1) == 0) {
        head.due_ns = entity_timer_ns(e, m->type, head.phase);
    }
    return head;
}

static bool restore_refuse_rows(struct entities *e, const struct rows *rows)
{
    return why_say(e->why, rows_have_failed(rows) ? "out of memory" : STATE_CORRUPT);
}

static bool restore_put(struct entities *e, const struct row *old, uint8_t type, struct row head, const void *record)
{
    struct rows *rows = entities_store_of(e, type);
    head.type = type;
    head.key_bytes = old->key_bytes;
    return rows_restore(rows, head, row_key(old), record) || restore_refuse_rows(e, rows);
}

/* Validate an entity from the snapshot, convert it to this version's layout, and store it. */
static bool restore_entity(struct entities *e, struct restoring *r, const struct migration *m, const struct row *old)
{
    if (m->obstacle[0] != 0) return why_say(e->why, "%s", m->obstacle);

    const struct word key = {row_key(old), old->key_bytes};
    if (key_flaw(key) != NULL || old->phase >= LOCKSTEP_PHASES_MAX || old->condition > CONDITION_OVERDUE ||
        old->record_bytes > m->old.record.bytes)
        return why_say(e->why, STATE_CORRUPT);

    const struct type *type = &e->types[m->type];
    if (m->phases[old->phase] == type->phase_count)
        return why_say(
            e->why, "the phase %.32s is missing, but %s/%.*s is in it; keep the phase until all entities have left it",
            m->old.phases[old->phase], m->old.type, WORD_SHOWN(key));

    /* With an unchanged layout, load the record directly into the result buffer. */
    struct record_capacity *stored = m->keeps_fields ? &r->converted : &r->stored;
    memset(stored, 0, m->old.record.bytes);
    memcpy(stored, row_record(old), old->record_bytes);
    if (!record_clean(&m->old.record, stored, e->why)) return false;
    if (!m->keeps_fields && !migration_convert(e, m, stored, &r->converted)) return false;

    struct row head = migration_head(e, m, old);
    head.record_bytes = record_stored_bytes(type->behaviour->record, &r->converted);
    return restore_put(e, old, m->type, head, &r->converted);
}

static bool restore_row(struct entities *e, struct restoring *r)
{
    struct row *row = r->row;
    if (!restore_bytes(e, r, row, sizeof *row)) return false;
    if (row->record_bytes > (row->type == SYSTEM_ROW_CHUNK ? CHUNK_BYTES_MAX : LINE_BYTES_MAX))
        return why_say(e->why, STATE_CORRUPT);
    if (!restore_bytes(e, r, row + 1, row_bytes(row) - sizeof *row)) return false;

    if (row->type < r->head.type_count) return restore_entity(e, r, &r->migrations[row->type], row);
    return system_row_is_sound(row) ? restore_put(e, row, row->type, *row, row_record(row))
                                    : why_say(e->why, STATE_CORRUPT);
}

/* Rebuild the shard's caches, and reject a change of layouts while this shard may still have to unpack a bucket.
 * Entities that are packed into chunks are not converted, so they would be misread. A bucket that is still being
 * received is no obstacle, because the shard can decline it (SH7). */
static bool restore_shard(struct entities *e)
{
    if (!shards_restore(e)) return why_say(e->why, e->has_failed ? "out of memory" : STATE_CORRUPT);

    const uint64_t layouts = types_hash(e);
    for (uint32_t number = 0; e->shards != NULL && number < BUCKETS; number++) {
        const struct bucket *bucket = &e->shards->buckets[number];
        bool is_owned = bucket->state != BUCKET_STATE_AWAY && bucket->state != BUCKET_STATE_RECEIVING;
        if (is_owned && bucket->state != BUCKET_STATE_SERVED && bucket->layouts != layouts)
            return why_say(e->why, "bucket %u is moving, and this version has other records; upgrade after the move",
                           number);
    }
    return true;
}

static bool restore_all(struct entities *e, struct restoring *r)
{
    if (!restore_bytes(e, r, &r->head, sizeof r->head) || r->head.magic != STATE_MAGIC ||
        r->head.type_count > LOCKSTEP_TYPES_MAX)
        return why_say(e->why, "the snapshot was not written by the entity runtime");
    if (!runtime_reads_format(&entities_runtime.version, r->head.version)) return why_say(e->why, RUNTIME_OTHER_FORMAT);
    if (r->head.metadata.limits.turns == 0) return why_say(e->why, STATE_CORRUPT);

    e->metadata = r->head.metadata;
    e->position = r->head.position;
    e->time_ns = r->head.time_ns;
    e->resumed_ns = r->head.resumed_ns;
    e->kept_lag_ns = r->head.kept_lag_ns;

    /* The secret must be in place before the first row is hashed. */
    shards_share_order(e);

    for (struct migration *m = r->migrations; m < r->migrations + r->head.type_count; m++) {
        if (!restore_type(e, r, m)) return false;
        migration_plan(e, m);
    }

    for (uint64_t i = 0; i < r->head.row_count; i++)
        if (!restore_row(e, r)) return false;

    struct rows *const stores[] = {e->rows, e->system_rows, e->kept_rows};
    for (size_t i = 0; i < sizeof stores / sizeof *stores; i++)
        if (!rows_link_restored(stores[i])) return restore_refuse_rows(e, stores[i]);

    if (!restore_shard(e)) return false;
    return indexes_build(e) || why_say(e->why, "out of memory");
}

int entities_restore(void *machine, struct lockstep_reader *reader)
{
    struct entities *e = machine;
    struct restoring *r = malloc(sizeof *r);
    if (r == NULL) return LOCKSTEP_ENOMEM;

    lk_assert(rows_total(e->rows) == 0 && e->shards == NULL); /* the state machine is new */
    r->reader = reader;
    bool is_restored = restore_all(e, r);
    free(r);

    if (!is_restored) reader->explain(reader, e->why);
    return is_restored ? 0 : LOCKSTEP_EINVAL;
}
