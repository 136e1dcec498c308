/* SPDX-License-Identifier: Apache-2.0 */
/* upgrade.c - decides what happens to each index when another build of the plugin takes over the state.
 *
 * restore() runs at a restart as well as at an upgrade, and a restart must change nothing. The version text cannot tell
 * the two apart, because an author may leave it unchanged. So the catalog names the build that has last adopted it.
 *
 * A runtime from before 0.6 changes rows without their indexes, and keeps the catalog as it is. So a snapshot has a
 * *seal*, which is derived from the hash of the pairs. Such a runtime copies the seal without updating it. The format
 * has no free member that old runtimes accept, so the seal borrows search.suspect, which is unused outside a search.
 *
 * Thread: the state machine thread. Rule: TB3 verified-or-rebuilt. */
#include <xxhash.h>

#include "statemachine/runtime/managed/tables/internal.h"

enum { UPGRADE_STEPS = 4 }; /* commands wait meanwhile */

static uint64_t writer_hash_text(const char *text, uint64_t seed)
{
    return XXH3_64bits_withSeed(text, strlen(text), seed);
}

/* One file may define several versions, so the declarations count too. */
static uint64_t writer_of(const struct managed *managed)
{
    const struct table_engine *engine = &managed->tables;
    uint64_t writer = writer_hash_text(managed->definition->version, plugin_build_id());

    for (size_t i = 0; i < engine->table_count; i++) {
        const struct lockstep_table_spec *table = engine->schema->tables[i];
        for (size_t k = 0; k < table_index_count(table); k++) {
            const struct index index = index_of(table, table->indexes[k]);
            writer = writer_hash_text(index_name(&index), writer + (index.spec->is_unique ? 1 : 0));
        }
    }
    return writer;
}

static uint64_t seal_of(const struct managed *managed)
{
    return ~managed->call.totals[MANAGED_PAIRS]->hash;
}

void indexes_seal(const struct managed *managed, struct background_state *counts)
{
    if (counts->search.ticks_left == 0 && managed_rows_count(managed, MANAGED_ROW_INDEX) > 0)
        counts->search.suspect = seal_of(managed);
}

/* Remove the seal from the restored counts, and return whether the indexes have followed every write. A snapshot from
 * the time of a search has no seal, and is trusted only at a restart. */
static bool indexes_unseal(struct managed *managed, bool is_same_build)
{
    struct search *search = &managed->counts.search;
    if (search->ticks_left != 0) return is_same_build;

    const bool is_intact = search->suspect == seal_of(managed);
    search->suspect = 0;
    return is_intact;
}

/* An unfinished build starts again, because its function may have changed. */
static void index_adopt(struct managed *managed, const struct index *index, bool is_maintained)
{
    const struct index_state state = catalog_load(managed, index).state;

    struct dead_letter letter;
    if (index_is_stopped(managed, &state) && dead_letter_find(&managed->background, state.dead_letter, &letter) == 0)
        dead_letter_remove_copies(&managed->background, &letter, letter.head.copies);

    const bool is_kept = is_maintained && index->spec != NULL && index_is_readable(&state);
    catalog_begin_phase(managed, index, is_kept ? INDEX_VERIFYING : INDEX_CLEARING);
}

bool indexes_adopt(struct managed *managed)
{
    struct table_engine *engine = &managed->tables;
    engine->finding[0] = 0;
    indexes_schedule(managed);
    if (!engine->has_indexes && managed_rows_count(managed, MANAGED_ROW_INDEX) == 0) return false;

    const uint64_t writer = writer_of(managed);
    const bool is_same_build = catalog_load_writer(managed) == writer;
    const bool is_maintained = indexes_unseal(managed, is_same_build);
    if (is_maintained && is_same_build) return false;

    for (struct index index = {0}; catalog_next(managed, &index);) index_adopt(managed, &index, is_maintained);

    for (size_t i = 0; i < engine->table_count; i++) {
        const struct lockstep_table_spec *table = engine->schema->tables[i];
        for (size_t k = 0; k < table_index_count(table); k++) {
            const struct index index = index_of(table, table->indexes[k]);
            if (catalog_load(managed, &index).state.phase == INDEX_CLEARING)
                catalog_begin_phase(managed, &index, INDEX_CLEARING);
        }
    }

    catalog_store_writer(managed, writer);
    return true;
}

/* Give each unfinished index one step, and return whether any has advanced. A tick repeats a step that has failed, and
 * then stores the dead letter. */
static bool indexes_settle_round(struct managed *managed, uint64_t *cost)
{
    struct table_engine *engine = &managed->tables;
    bool has_advanced = false;

    for (struct index index = {0}; catalog_next(managed, &index);) {
        if (catalog_load(managed, &index).state.phase == INDEX_READY) continue;

        char why[WHY_BYTES];
        const int result = index_step(managed, &index, cost, why);
        if (result != LOCKSTEP_OVER_QUOTA && engine->finding[0] == 0) memcpy(engine->finding, why, strlen(why) + 1);

        has_advanced |= result == 0;
    }

    return has_advanced;
}

int indexes_settle(struct managed *managed)
{
    uint64_t cost = 0;
    while (cost < UPGRADE_STEPS * managed->tables.step_cost && indexes_settle_round(managed, &cost)) continue;

    indexes_schedule(managed);
    return managed->call.failure < 0 ? managed->call.failure : 0;
}
