/* SPDX-License-Identifier: Apache-2.0 */
/* upgrade.c - decides what happens to each index when another build of the plugin takes over the state.
 *
 * restore() runs at a restart as well as at an upgrade, and a restart must change nothing. The version text cannot tell
 * the two apart, because an author may leave it unchanged, and a node of 0.6 does not say which it is. So the catalog
 * names the build that has last adopted it.
 *
 * A runtime from before 0.6 changes rows without their indexes, and keeps the catalog as it is. So a snapshot has a
 * *seal*, which is derived from the hash of the pairs. Such a runtime copies the seal without updating it.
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

    /* Other replicas may have the writer that a substitute replaces. All must adopt the indexes when the substitute
     * becomes a version of its own. */
    const struct lockstep_host *host = managed->call.interface.host;
    return LOCKSTEP_HAS(host, is_substitute) && host->is_substitute(host->context) ? ~writer : writer;
}

uint64_t indexes_seal(const struct managed *managed)
{
    return managed_rows_count(managed, MANAGED_ROW_INDEX) > 0 ? ~managed->call.totals[MANAGED_PAIRS]->hash : 0;
}

/* An unfinished build starts again, because its function may have changed. */
static void index_adopt(struct managed *managed, const struct index *index, bool is_maintained)
{
    const struct index_state state = catalog_load(managed, index).state;

    struct dead_letter letter;
    if (index_is_stopped(managed, &state) && dead_letter_find(&managed->background, state.dead_letter, &letter) == 0)
        dead_letter_remove_copies(&managed->background, &letter, letter.head.copies);

    /* This build may be able to read the rows that the previous one could not, and so could not index or sweep. */
    if (!is_maintained || index->spec == NULL || !index_is_readable(&state) || (state.flaws & INDEX_HAS_GAPS) != 0) {
        catalog_begin_phase(managed, index, INDEX_CLEARING, 0);
        return;
    }

    const enum index_flaws flaws = state.flaws & (index->spec->is_unique ? ~0U : ~(uint32_t)INDEX_HAS_DUPLICATES);
    catalog_begin_phase(managed, index, (flaws & INDEX_HAS_STALE_ENTRIES) != 0 ? INDEX_SWEEPING : INDEX_VERIFYING,
                        flaws);
}

bool indexes_adopt(struct managed *managed, enum index_origin origin)
{
    lk_assert(!managed->call.is_open);

    struct table_engine *engine = &managed->tables;
    engine->finding[0] = 0;
    engine->newly_indexed = 0;
    if (origin == ORIGIN_RESTART) return false;
    if (!engine->has_indexes && managed_rows_count(managed, MANAGED_ROW_INDEX) == 0) return false;

    const uint64_t writer = writer_of(managed);
    if (origin == ORIGIN_SEALED && catalog_load_writer(managed) == writer) return false;

    /* Without a seal, the indexes stay in service. The dry run and the verification compare them with the rows. */
    for (struct index index = {0}; catalog_next(managed, &index);)
        index_adopt(managed, &index, origin != ORIGIN_BROKEN_SEAL);

    for (size_t i = 0; i < engine->table_count; i++) {
        const struct lockstep_table_spec *table = engine->schema->tables[i];
        for (size_t k = 0; k < table_index_count(table); k++) {
            const struct index index = index_of(table, table->indexes[k]);
            if (catalog_has(managed, &index)) continue;

            catalog_begin_phase(managed, &index, INDEX_CLEARING, 0);
            engine->newly_indexed |= schema_table_bit(engine->schema, table);
        }
    }

    catalog_store_writer(managed, writer);
    return true;
}

/* Give each unfinished index one step, and return whether any has advanced. A tick repeats a step that has failed, and
 * then stores the dead letter. The dry run meets the cause of such a failure itself. */
static bool indexes_settle_round(struct managed *managed, uint64_t *cost)
{
    struct table_engine *engine = &managed->tables;
    bool has_advanced = false;

    for (struct index index = {0}; catalog_next(managed, &index);) {
        if (catalog_load(managed, &index).state.phase == INDEX_READY) continue;

        char why[WHY_BYTES];
        const int result = index_step(managed, &index, cost, why);
        if (result == 0 && engine->finding[0] == 0) memcpy(engine->finding, why, strlen(why) + 1);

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
