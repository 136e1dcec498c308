/* SPDX-License-Identifier: Apache-2.0 */
/* compaction.c - schedules the compactions of SSTables (DK8), and the other background work on them.
 * Thread: the one that takes snapshots. Each step is short, so a flush never waits for long.
 *
 * Several compactions run at a time, each on its own range of adjacent tables. The smallest advances first, because it
 * frees slots of the manifest soonest. But every flush obliges each of them to a share of its work, and the next flush
 * waits for that "backlog". So a large compaction neither starves, nor makes anybody wait for all of it.
 * Source: Sears and Ramakrishnan, "bLSM: a general purpose log structured merge tree" (2012), section 4.
 *
 * The log thread puts a finished output into force. The inputs may be gone from the manifest by then, for example
 * after a state transfer, and the output is then dropped. */
#include "base/assert.h"
#include "lockstep/errors.h"
#include "storage/state.h"

#define COMPACTION_RETRY_NS (10 * STORAGE_STALL_RETRY_NS)

enum {
    /* The pace is what a compaction reads for each byte that is flushed. It rises when slots become scarce, from this
     * minimum while half of them are free to the maximum for the last one. */
    PACE_MIN = 4,
    PACE_MAX = PACE_MIN * MANIFEST_TABLES_MAX / 2,

    /* Flushes may take this fraction of the space that a compaction leaves. Compacting them needs as much again, and
     * the log grows too. */
    SPARE_PER_FLUSHED = 4,

    /* A large compaction holds the slots of its inputs for long, and the flushes of that time need the others. */
    INPUTS_MAX = MANIFEST_TABLES_MAX / 2,
};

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

    if (c->is_full) manifest->garbage_ns = c->began_ns;
    return true;
}

bool storage_compacts_fully(const struct storage *s)
{
    pthread_mutex_t *lock = (pthread_mutex_t *)(uintptr_t)&s->shared.newest_lock;

    pthread_mutex_lock(lock);
    const bool compacts_fully = s->tables.compacts_fully;
    pthread_mutex_unlock(lock);

    return compacts_fully;
}

/* --- sizes --- */

static struct tree_totals compaction_input_totals(const struct manifest *m)
{
    struct tree_totals stored = {0};
    for (size_t i = 0; i < m->count; i++) lsm_totals_add(&stored, m->tables[i].records);
    return stored;
}

/* What a full compaction of these tables writes. */
static uint64_t compaction_output_bytes(const struct manifest *m)
{
    return sstable_estimate_bytes(lsm_totals_sum(&m->state));
}

/* The overwritten and deleted data that a full compaction of these tables erases. */
static uint64_t compaction_garbage_bytes(const struct manifest *m)
{
    const uint64_t stored_bytes = sstable_estimate_bytes(compaction_input_totals(m));
    return stored_bytes - MIN(compaction_output_bytes(m), stored_bytes);
}

bool storage_manifest_has_garbage(const struct manifest *manifest)
{
    return compaction_garbage_bytes(manifest) > 0;
}

/* --- back-pressure --- */

/* What the compaction must read before the next flush. */
static uint64_t compaction_backlog_bytes(const struct table_compaction *c)
{
    return c->progress.is_done ? 0 : c->due_bytes - MIN(c->progress.read_bytes, c->due_bytes);
}

static uint64_t compactions_backlog_bytes(const struct storage_snapshot_thread *snapshots)
{
    uint64_t bytes = 0;
    for (size_t i = 0; i < snapshots->compaction_count; i++)
        bytes += compaction_backlog_bytes(&snapshots->compactions[i]);
    return bytes;
}

/* Tell the loop how much of the last flush's backlog is left. */
static void compactions_show_backlog(struct storage *s)
{
    struct storage_tables *t = &s->tables;
    const uint64_t backlog_bytes = compactions_backlog_bytes(&s->snapshots);
    const uint64_t steps = howmany(backlog_bytes * TABLES_BACKLOG_STEPS, MAX(s->snapshots.backlog_bytes_max, 1));

    pthread_mutex_lock(&s->shared.newest_lock);
    const bool has_changed = t->counts.backlog_steps != steps;
    t->counts.backlog_steps = (uint32_t)steps;
    t->counts.is_compacting = s->snapshots.compaction_count > 0;
    pthread_mutex_unlock(&s->shared.newest_lock);

    if (has_changed) s->wake(s->wake_context, STORAGE_LOOP);
}

/* The share of its work that a compaction must do for one flush. It then ends before such flushes have used up the
 * slots or the disk space, which its inputs release only at the end. */
static double compaction_share(const struct table_compaction *c, const struct manifest *next, uint64_t free_bytes)
{
    const uint64_t flushed_bytes = next->tables[next->count - 1].file_bytes;
    const uint64_t input_bytes = storage_manifest_bytes(&c->inputs);
    const uint64_t free_slots = MAX(MANIFEST_TABLES_MAX - next->count, 1);
    const uint64_t pace = MAX(PACE_MAX / free_slots, PACE_MIN);
    const double for_slots = (double)(pace * flushed_bytes) / (double)input_bytes;

    const uint64_t output_bytes = c->is_full ? compaction_output_bytes(&c->inputs) : input_bytes;
    const uint64_t unwritten_bytes = output_bytes - MIN(c->progress.written_bytes, output_bytes);
    const uint64_t spare_bytes = free_bytes - MIN(unwritten_bytes, free_bytes);
    const double for_space = (double)(SPARE_PER_FLUSHED * flushed_bytes) / (double)MAX(spare_bytes, 1);

    return MIN(MAX(for_slots, for_space), 1);
}

void storage_compactions_charge(struct storage *s, const struct manifest *next)
{
    const uint64_t free_bytes = storage_free_bytes(s);

    for (struct table_compaction *c = s->snapshots.compactions;
         c < s->snapshots.compactions + s->snapshots.compaction_count; c++) {
        const double share = compaction_share(c, next, free_bytes);
        const uint64_t share_bytes = (uint64_t)(share * (double)c->total_bytes);
        c->due_bytes = MIN(c->due_bytes + share_bytes, c->total_bytes);
    }

    s->snapshots.backlog_bytes_max = compactions_backlog_bytes(&s->snapshots);
    compactions_show_backlog(s);
}

/* The compaction to advance: the one with the least work left, preferably among those that delay a flush. */
static struct table_compaction *compactions_most_pressing(struct storage_snapshot_thread *snapshots)
{
    const bool has_backlog = compactions_backlog_bytes(snapshots) > 0;
    struct table_compaction *chosen = NULL;
    uint64_t least_bytes = UINT64_MAX;

    for (struct table_compaction *c = snapshots->compactions; c < snapshots->compactions + snapshots->compaction_count;
         c++) {
        const uint64_t left_bytes = c->total_bytes - c->progress.read_bytes;
        if (has_backlog && compaction_backlog_bytes(c) == 0) continue;
        if (chosen != NULL && left_bytes >= least_bytes) continue;

        chosen = c;
        least_bytes = left_bytes;
    }
    return chosen;
}

/* --- ending --- */

/* The output is deleted unless it has come into force. Another compaction takes this one's place in the array. */
static void compaction_end(struct storage *s, struct table_compaction *c)
{
    struct storage_tables *t = &s->tables;
    lsm_compaction_close(c->work);
    storage_table_release(s, c->output_id);

    pthread_mutex_lock(&s->shared.newest_lock);
    storage_manifest_replace_locked(s, &c->inputs, NULL);
    if (c->is_full) t->compacts_fully = false;
    pthread_mutex_unlock(&s->shared.newest_lock);

    *c = s->snapshots.compactions[--s->snapshots.compaction_count];
    s->wake(s->wake_context, STORAGE_LOOP);
}

static void compaction_fail(struct storage *s, struct table_compaction *c, int rc, uint64_t now_ns)
{
    /* With wrong totals, all checksums are right, so no check could tell which input is to blame. */
    const bool blames_inputs = rc != LOCKSTEP_ENOSPC && rc != LOCKSTEP_ENOMEM && rc != LOCKSTEP_EIO;
    for (size_t i = 0; blames_inputs && i < c->inputs.count; i++)
        storage_table_set_health(s, c->inputs.tables[i].id, rc == LOCKSTEP_EMACHINE ? TABLE_CORRUPT : TABLE_SUSPECT);
    if (!blames_inputs) (void)storage_file_error(s, rc);

    /* Much smaller compactions may still succeed, and keep the number of tables down. */
    s->snapshots.output_bytes_max = MIN(s->snapshots.output_bytes_max, c->progress.written_bytes) / 2;
    s->snapshots.retry_ns = now_ns + COMPACTION_RETRY_NS;
    compaction_end(s, c);
}

/* --- choosing --- */

/* Adjacent tables of the manifest in force. Both fields are its count if there are none. */
struct table_range {
    size_t first, end;
};

/* The oldest table that a compaction may take: the one after all that may be corrupt. */
static size_t compaction_first_trusted(const struct storage *s)
{
    const struct manifest *m = &s->tables.newest;
    size_t first = 0;

    for (size_t i = 0; i < m->count; i++)
        if (storage_table_find(s, m->tables[i].id)->health != TABLE_TRUSTED) first = i + 1;
    return first;
}

static bool compactions_have_input(const struct storage_snapshot_thread *snapshots, uint64_t id)
{
    for (const struct table_compaction *c = snapshots->compactions;
         c < snapshots->compactions + snapshots->compaction_count; c++)
        for (size_t i = 0; i < c->inputs.count; i++)
            if (c->inputs.tables[i].id == id) return true;
    return false;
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
    pthread_mutex_lock(&s->shared.newest_lock);
    const bool has_failed = t->flush_lacks_space && s->snapshots.output_bytes_max != UINT64_MAX;
    const bool fits = compaction_output_bytes(&t->newest) <= before_bytes;
    const bool frees_space = compaction_garbage_bytes(&t->newest) > 0;
    pthread_mutex_unlock(&s->shared.newest_lock);

    return fits && frees_space && !has_failed;
}

/* Whether the garbage is due for a full compaction: for its amount, or because this member's time to erase deleted data
 * has come. That time follows from the manifest and the wall clock, so no restart postpones it. */
static bool compaction_is_worthwhile(const struct storage *s, uint64_t wall_ns)
{
    const struct manifest *m = &s->tables.newest;
    if (lsm_is_half_garbage(m->tables, m->count, lsm_totals_sum(&m->state))) return true;

    return storage_manifest_has_garbage(m) && storage_period_has_changed(s, s->keep_ns, m->garbage_ns, wall_ns);
}

/* The oldest range that is due among the tables that no compaction has taken. */
static struct table_range compaction_choose_partial(const struct storage *s, size_t slots, uint64_t space_bytes)
{
    const struct storage_tables *t = &s->tables;
    const struct manifest *m = &t->newest;

    for (size_t first = compaction_first_trusted(s), end; first < m->count; first = end + 1) {
        end = first;
        while (end < m->count && !compactions_have_input(&s->snapshots, m->tables[end].id)) end++;

        const size_t oldest = end - MIN(end - first, INPUTS_MAX);
        const size_t chosen = lsm_compaction_choose(m->tables, oldest, end, slots, space_bytes);
        if (chosen < end) return (struct table_range){chosen, end};
    }
    return (struct table_range){m->count, m->count};
}

/* The tables to compact next. All tables mean a full compaction, for which the running ones must be dropped.
 * The caller holds newest_lock. */
static struct table_range compaction_choose(const struct storage *s, uint64_t free_bytes, uint64_t limit_bytes,
                                            uint64_t wall_ns)
{
    const struct storage_tables *t = &s->tables;
    const struct manifest *m = &t->newest;
    const uint64_t output_bytes = compaction_output_bytes(m);
    const uint64_t space_bytes = MIN(free_bytes, limit_bytes);

    /* Dropping the running compactions returns their space. */
    uint64_t written_bytes = 0;
    for (size_t i = 0; i < s->snapshots.compaction_count; i++)
        written_bytes += s->snapshots.compactions[i].progress.written_bytes;
    const uint64_t all_space_bytes = space_bytes + MIN(written_bytes, limit_bytes - space_bytes);

    const bool is_possible = m->count > 0 && !t->compacts_fully && compaction_first_trusted(s) == 0;
    const bool is_due = compaction_is_urgent(t, all_space_bytes) ||
                        (output_bytes <= space_bytes && compaction_is_worthwhile(s, wall_ns));
    if (!is_possible || !is_due) return compaction_choose_partial(s, MANIFEST_TABLES_MAX, space_bytes);

    /* On a nearly full disk, there is no time to free slots first. Few flushes will need one anyway. */
    const struct table_range all = {0, m->count};
    const bool is_nearly_full = t->flush_lacks_space || all_space_bytes - output_bytes < output_bytes / 4;
    if (m->count <= INPUTS_MAX || is_nearly_full) return all;

    const struct table_range partial = compaction_choose_partial(s, INPUTS_MAX, space_bytes);
    return partial.first < partial.end || s->snapshots.compaction_count > 0 ? partial : all;
}

/* The caller holds newest_lock. */
static void compaction_begin(struct storage *s, struct table_range range, uint64_t wall_ns)
{
    struct storage_tables *t = &s->tables;
    lk_assert(s->snapshots.compaction_count < TABLE_COMPACTIONS_MAX);

    struct manifest inputs = {.count = range.end - range.first, .state = t->newest.state};
    memcpy(inputs.tables, &t->newest.tables[range.first], inputs.count * sizeof *inputs.tables);

    struct table_compaction *c = &s->snapshots.compactions[s->snapshots.compaction_count++];
    *c = (struct table_compaction){.is_full = inputs.count == t->newest.count,
                                   .began_ns = wall_ns,
                                   .total_bytes = lsm_stream_bytes_max(compaction_input_totals(&inputs))};
    storage_manifest_replace_locked(s, &c->inputs, &inputs);
    if (c->is_full) t->compacts_fully = true;
}

/* Begin a compaction if one is due. Returns a running one that must end instead, or NULL.
 * The caller holds newest_lock. */
static struct table_compaction *compactions_plan(struct storage *s, uint64_t free_bytes, uint64_t wall_ns)
{
    struct storage_tables *t = &s->tables;
    for (struct table_compaction *c = s->snapshots.compactions;
         c < s->snapshots.compactions + s->snapshots.compaction_count; c++)
        if (c->progress.is_done || compaction_locate(&c->inputs, &t->newest) == t->newest.count) return c;

    const struct table_range range = compaction_choose(s, free_bytes, s->snapshots.output_bytes_max, wall_ns);
    if (s->snapshots.compaction_count == 0)
        t->counts.compaction_full = range.first > compaction_choose(s, UINT64_MAX, UINT64_MAX, wall_ns).first;
    if (range.first == range.end) return NULL;

    const bool is_full = range.end - range.first == t->newest.count;
    if (is_full && s->snapshots.compaction_count > 0) return &s->snapshots.compactions[0];

    compaction_begin(s, range, wall_ns);
    return NULL;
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

    pthread_mutex_lock(&s->shared.newest_lock);
    t->counts.compacted_bytes += c->progress.written_bytes - written_before;
    storage_table_find(s, c->output_id)->info.file_bytes = c->progress.written_bytes;
    if (c->progress.is_done) t->finished = c;
    pthread_mutex_unlock(&s->shared.newest_lock);

    if (c->progress.is_done) s->wake(s->wake_context, STORAGE_LOG);
}

/* Returns false if there is nothing to do. */
static bool compactions_step(struct storage *s, uint64_t now_ns, uint64_t wall_ns)
{
    struct storage_tables *t = &s->tables;
    if (now_ns >= s->snapshots.retry_ns) s->snapshots.output_bytes_max = UINT64_MAX;

    const uint64_t free_bytes = storage_free_bytes(s);

    pthread_mutex_lock(&s->shared.newest_lock);
    const bool awaits_log = t->finished != NULL;
    struct table_compaction *over = awaits_log ? NULL : compactions_plan(s, free_bytes, wall_ns);
    pthread_mutex_unlock(&s->shared.newest_lock);
    if (awaits_log || s->snapshots.compaction_count == 0) return false;

    if (over != NULL)
        compaction_end(s, over);
    else
        compaction_advance(s, compactions_most_pressing(&s->snapshots), now_ns);

    compactions_show_backlog(s);
    return true;
}

uint64_t storage_tables_work(struct storage *s, uint64_t cache_bytes, uint64_t now_ns)
{
    if (!s->tables.is_used || s->shared.failed != 0) return UINT64_MAX;
    if (storage_tables_delete_step(s)) return 0;

    const uint64_t wall_ns = storage_wall_ns(s);
    storage_tables_scrub_if_due(s, wall_ns);

    bool has_worked = storage_tables_check_step(s, now_ns);
    has_worked |= storage_tables_read_ahead_step(s, cache_bytes);
    has_worked |= compactions_step(s, now_ns, wall_ns);

    /* Nothing wakes this thread when disk space becomes free, or a period ends. */
    return has_worked ? 0 : STORAGE_STALL_RETRY_NS;
}
