/* SPDX-License-Identifier: Apache-2.0 */
/* compaction.c - schedules the compactions of SSTables (DK8), and the other background work on them.
 * Thread: the one that takes snapshots. Each step is short, so a flush never waits for long.
 *
 * The running compactions form a stack. While a large one is under way, newer tables may become due, and are then
 * compacted first. Otherwise a full compaction would let tables pile up for minutes.
 *
 * The log thread puts a finished output into force. The inputs may be gone from the manifest by then, for example
 * after a state transfer, and the output is then dropped. */
#include "base/assert.h"
#include "lockstep/errors.h"
#include "storage/state.h"

#define COMPACTION_RETRY_NS (10 * STORAGE_STALL_RETRY_NS)

/* The position of these adjacent tables in the manifest; manifest->count = it lacks at least one of them. */
static size_t compaction_locate(const struct manifest *inputs, const struct manifest *manifest)
{
    for (size_t at = 0; at + inputs->count <= manifest->count; at++)
        if (memcmp(&manifest->tables[at], inputs->tables, inputs->count * sizeof *inputs->tables) == 0) return at;
    return manifest->count;
}

bool storage_compaction_apply(const struct table_compaction *c, struct manifest *manifest)
{
    const struct manifest before = *manifest;
    const size_t at = compaction_locate(&c->inputs, &before);
    if (at == before.count) return false;

    manifest->count = at;
    manifest->tables[manifest->count++] = c->progress.output;
    for (size_t i = at + c->inputs.count; i < before.count; i++) manifest->tables[manifest->count++] = before.tables[i];

    if (c->is_full) manifest->oldest_ns = c->time_ns;
    return true;
}

bool storage_compacts_fully(const struct storage *s)
{
    pthread_mutex_t *lock = (pthread_mutex_t *)(uintptr_t)&s->newest_lock;

    pthread_mutex_lock(lock);
    const bool limits_flushes = s->tables.flushed_bytes_max != 0;
    pthread_mutex_unlock(lock);

    return limits_flushes;
}

/* End the last compaction of the stack. Its output is deleted unless it has come into force. */
static void compaction_pop(struct storage *s)
{
    struct storage_tables *t = &s->tables;
    struct table_compaction *c = &t->compactions[--t->compaction_count];

    lsm_compaction_close(c->work);
    storage_table_release(s, c->output_id);

    pthread_mutex_lock(&s->newest_lock);
    storage_manifest_replace_locked(s, &c->inputs, NULL);
    if (c->is_full) t->flushed_bytes_max = 0;
    pthread_mutex_unlock(&s->newest_lock);
    s->wake(s->wake_context, STORAGE_LOOP);
}

static void compaction_fail(struct storage *s, const struct table_compaction *c, int rc, uint64_t now_ns)
{
    struct storage_tables *t = &s->tables;

    /* With wrong totals, all checksums are right, so no check could tell which input is to blame. */
    const bool blames_inputs = rc != LOCKSTEP_ENOSPC && rc != LOCKSTEP_ENOMEM && rc != LOCKSTEP_EIO;
    for (size_t i = 0; blames_inputs && i < c->inputs.count; i++)
        storage_table_set_health(s, c->inputs.tables[i].id, rc == LOCKSTEP_EMACHINE ? TABLE_CORRUPT : TABLE_SUSPECT);
    if (!blames_inputs) (void)storage_file_error(s, rc);

    /* Much smaller compactions may still succeed, and keep the number of tables down. */
    t->output_bytes_max = MIN(t->output_bytes_max, c->progress.written_bytes) / 2;
    t->retry_ns = now_ns + COMPACTION_RETRY_NS;
    compaction_pop(s);
}

/* --- choosing --- */

/* The oldest table that a new compaction may take: the one after all that are being compacted, or may be corrupt. */
static size_t compaction_first_free(const struct storage *s)
{
    const struct storage_tables *t = &s->tables;
    size_t first = 0;

    if (t->compaction_count > 0) {
        const struct manifest *inputs = &t->compactions[t->compaction_count - 1].inputs;
        first = MIN(compaction_locate(inputs, &t->newest) + inputs->count, t->newest.count);
    }

    for (size_t i = first; i < t->newest.count; i++)
        if (storage_table_find(s, t->newest.tables[i].id)->health != TABLE_TRUSTED) first = i + 1;
    return first;
}

/* What a full compaction of these tables writes. */
static uint64_t compaction_output_bytes(const struct manifest *m)
{
    return sstable_estimate_bytes(lsm_totals_sum(&m->state));
}

/* The overwritten and deleted data that a full compaction of these tables erases. */
static uint64_t compaction_garbage_bytes(const struct manifest *m)
{
    struct tree_totals stored = {0};
    for (size_t i = 0; i < m->count; i++) lsm_totals_add(&stored, m->tables[i].records);

    const uint64_t stored_bytes = sstable_estimate_bytes(stored);
    return stored_bytes - MIN(compaction_output_bytes(m), stored_bytes);
}

/* Whether a full compaction must begin now (DK35). The caller holds newest_lock. */
static bool compaction_is_urgent(const struct storage_tables *t, uint64_t space_bytes)
{
    const uint64_t output_bytes = compaction_output_bytes(&t->newest);
    const uint64_t garbage_bytes = compaction_garbage_bytes(&t->newest);
    if (output_bytes > space_bytes) return false;
    if (t->flush_lacks_space) return garbage_bytes > 0;

    /* On a tight disk, begin as soon as it is worthwhile, so that flushes rarely have to give way. */
    return space_bytes / 2 < output_bytes && garbage_bytes > output_bytes / 4;
}

bool storage_compaction_goes_first(struct storage *s, const struct manifest *next)
{
    const struct storage_tables *t = &s->tables;
    const uint64_t free_bytes = storage_free_bytes(s);
    if (free_bytes >= compaction_output_bytes(next)) return false;

    /* Files outside the manifest are a compaction's output so far, or are released when it lacks space. */
    struct storage_tables_status status;
    storage_tables_status_read(s, &status);
    const uint64_t after_bytes = free_bytes + status.disk_bytes - status.bytes;
    const uint64_t before_bytes = after_bytes + next->tables[next->count - 1].file_bytes;
    if (after_bytes >= compaction_output_bytes(next) || status.corrupt_id != 0) return false;

    /* If the compaction has failed even with all the space, only deletions can help, and they need flushes. */
    pthread_mutex_lock(&s->newest_lock);
    const bool has_failed = t->flush_lacks_space && t->output_bytes_max != UINT64_MAX;
    const bool fits = compaction_output_bytes(&t->newest) <= before_bytes;
    const bool frees_space = compaction_garbage_bytes(&t->newest) > 0;
    pthread_mutex_unlock(&s->newest_lock);

    return fits && frees_space && !has_failed;
}

/* Whether only the running compactions keep an urgent full one from beginning. They must then be dropped, because
 * flushes do not wait for them, and could fill the disk before they end. The caller holds newest_lock. */
static bool compactions_are_in_the_way(const struct storage *s, uint64_t free_bytes)
{
    const struct storage_tables *t = &s->tables;
    if (t->compaction_count == 0 || t->compactions[0].is_full || free_bytes == UINT64_MAX) return false;

    for (size_t i = 0; i < t->newest.count; i++)
        if (storage_table_find(s, t->newest.tables[i].id)->health != TABLE_TRUSTED) return false;

    for (size_t i = 0; i < t->compaction_count; i++) free_bytes += t->compactions[i].progress.written_bytes;
    return compaction_is_urgent(t, MIN(free_bytes, t->output_bytes_max));
}

/* The oldest table to compact with all newer ones, within this much space; the manifest's count = none. */
static size_t compaction_choose(const struct storage *s, uint64_t space_bytes)
{
    const struct manifest *m = &s->tables.newest;
    const struct tree_totals state = lsm_totals_sum(&m->state);
    const size_t first = compaction_first_free(s);
    if (first == m->count || space_bytes == 0) return m->count;

    /* Only a full compaction erases all deleted data, and reads every record. If log time was rewound, the difference
     * wraps, and the tables count as old. */
    const bool is_old = s->keep_ns != 0 && s->newest.base.time_ns - m->oldest_ns >= s->keep_ns;

    const bool fits = sstable_estimate_bytes(state) <= space_bytes;
    if (first == 0 && ((is_old && fits) || compaction_is_urgent(&s->tables, space_bytes))) return 0;

    return lsm_compaction_choose(m->tables, m->count, first, state, space_bytes);
}

/* Push a compaction on the stack, if one is due. The caller holds newest_lock. */
static void compaction_push_due(struct storage *s, uint64_t space_bytes)
{
    struct storage_tables *t = &s->tables;
    const size_t from = compaction_choose(s, space_bytes);
    if (t->compaction_count == 0) t->counts.compaction_full = from > compaction_choose(s, UINT64_MAX);
    if (from == t->newest.count || t->compaction_count == TABLE_COMPACTIONS_MAX) return;

    struct manifest inputs = {.count = t->newest.count - from, .state = t->newest.state};
    memcpy(inputs.tables, &t->newest.tables[from], inputs.count * sizeof *inputs.tables);

    struct table_compaction *c = &t->compactions[t->compaction_count++];
    *c = (struct table_compaction){.is_full = from == 0, .time_ns = s->newest.base.time_ns};
    storage_manifest_replace_locked(s, &c->inputs, &inputs);
    if (!c->is_full) return;

    t->flushed_before_bytes = t->counts.flushed_bytes;
    c->spare_bytes = space_bytes - MIN(compaction_output_bytes(&inputs), space_bytes);
}

/* --- working --- */

static int compaction_open(struct storage *s, struct table_compaction *c)
{
    const struct lsm_tables inputs = storage_tables_of(s, &c->inputs);
    struct sstable_target output;
    int rc = storage_table_new(s, &output);
    if (rc != 0) return rc;

    c->output_id = output.id;
    return lsm_compaction_open(&inputs, &output, c->is_full ? &c->inputs.state : NULL, &c->work);
}

static void compaction_advance(struct storage *s, struct table_compaction *c, uint64_t now_ns)
{
    struct storage_tables *t = &s->tables;
    const uint64_t written_before = c->progress.written_bytes;

    int rc = c->work == NULL ? compaction_open(s, c) : 0;
    if (rc == 0) rc = lsm_compaction_step(c->work, s->chunk_bytes, &c->progress);
    if (rc != 0) {
        compaction_fail(s, c, rc, now_ns);
        return;
    }

    pthread_mutex_lock(&s->newest_lock);
    t->counts.compacted_bytes += c->progress.written_bytes - written_before;
    storage_table_find(s, c->output_id)->info.file_bytes = c->progress.written_bytes;
    if (c->progress.is_done) t->finished = c;

    /* A full compaction frees its inputs only at its end. Limiting the flushes until then bounds the disk usage
     * (DK9). Compacting those flushes needs as much space again, and the last one may exceed the limit. */
    const bool delayed_flushes = t->counts.flushed_bytes > t->flushed_bytes_max;
    if (c->is_full)
        t->flushed_bytes_max = t->flushed_before_bytes + MIN(c->progress.read_bytes, c->spare_bytes / 2) / 2;
    const bool resumes_flushes = delayed_flushes && t->counts.flushed_bytes <= t->flushed_bytes_max;
    pthread_mutex_unlock(&s->newest_lock);

    if (resumes_flushes) s->wake(s->wake_context, STORAGE_LOOP);
    if (c->progress.is_done) s->wake(s->wake_context, STORAGE_LOG);
}

/* Returns false if there is nothing to do. */
static bool compactions_step(struct storage *s, uint64_t now_ns)
{
    struct storage_tables *t = &s->tables;
    const struct table_compaction *last = t->compaction_count > 0 ? &t->compactions[t->compaction_count - 1] : NULL;
    if (now_ns >= t->retry_ns) t->output_bytes_max = UINT64_MAX;

    const uint64_t free_bytes = storage_free_bytes(s);

    pthread_mutex_lock(&s->newest_lock);
    const bool awaits_log = t->finished != NULL;
    const bool is_over =
        last != NULL && (last->progress.is_done || compaction_locate(&last->inputs, &t->newest) == t->newest.count ||
                         compactions_are_in_the_way(s, free_bytes));
    if (!is_over) compaction_push_due(s, MIN(free_bytes, t->output_bytes_max));
    pthread_mutex_unlock(&s->newest_lock);
    if (awaits_log || t->compaction_count == 0) return false;

    if (is_over)
        compaction_pop(s);
    else
        compaction_advance(s, &t->compactions[t->compaction_count - 1], now_ns);
    return true;
}

uint64_t storage_tables_work(struct storage *s, uint64_t cache_bytes, uint64_t now_ns)
{
    if (!s->tables.is_used || s->failed != 0) return UINT64_MAX;
    if (storage_tables_delete_step(s)) return 0;

    storage_tables_scrub_if_due(s, now_ns);
    bool has_worked = storage_tables_check_step(s, now_ns);
    has_worked |= storage_tables_read_ahead_step(s, cache_bytes);
    has_worked |= compactions_step(s, now_ns);

    /* Nothing wakes this thread when disk space becomes free. */
    return has_worked ? 0 : STORAGE_STALL_RETRY_NS;
}
