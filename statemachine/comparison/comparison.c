/* SPDX-License-Identifier: Apache-2.0 */
/* comparison.c - pairs the tables of two versions, passes over the rows of those with suspects, and words the result.
 * Thread: the state machine thread. */
#include "statemachine/comparison/comparison.h"

#include <inttypes.h>
#include <stdlib.h>
#include <xxhash.h>

#include "base/hash_set.h"
#include "base/text.h"
#include "statemachine/comparison/feed_plan.h"
#include "statemachine/comparison/misreadings.h"

/* A row costs 1, and 1 for each KiB. */
constexpr uint64_t COMPARISON_STEP_COST = 4000;

struct comparison {
    struct compared_versions versions;
    struct type_pairs pairs;
    struct misreadings misreadings;
    struct type_pair *row_types[LOCKSTEP_TABLES_MAX]; /* of the new version's tables; NULL = it has no suspect */
    struct hash_set converted;                        /* the keys in those tables that convert() has written */
    bool has_new_rows;                                /* among those */

    size_t table; /* among those of the new version */
    size_t cursor_bytes;
    char cursor[LOCKSTEP_STATE_KEY_BYTES_MAX];
};

/* The types of a table's rows in both versions; NULL if the new version does not say what they are. */
static struct type_pair *table_type_pair(struct type_pairs *pairs, const struct declared_table *table)
{
    const struct declared_table *old = declarations_find_table(pairs->old, table->name);
    if (table->type[0] == 0) return nullptr;
    if (old != nullptr && old->type[0] != 0) return type_pairs_get(pairs, slice_of(old->type), slice_of(table->type));

    /* The old version may have stored the same message under these keys, without declaring a table. */
    struct message_type type;
    const bool was_known = message_type_find(declarations_descriptors(pairs->old), slice_of(table->type), &type);
    return type_pairs_get(pairs, slice_of(was_known ? table->type : ""), slice_of(table->type));
}

/* --- the pass over the rows --- */

struct comparison *comparison_open(const struct compared_versions *versions)
{
    struct comparison *comparison = calloc(1, sizeof *comparison);
    if (comparison == nullptr) return nullptr;

    comparison->versions = *versions;
    comparison->pairs = (struct type_pairs){versions->old, versions->new, .is_rollback = versions->is_rollback};
    comparison->misreadings.pairs = &comparison->pairs;

    for (size_t i = 0; i < versions->new->table_count; i++) {
        struct type_pair *pair = table_type_pair(&comparison->pairs, &versions->new->tables[i]);
        if (pair != nullptr && pair->has_suspects) comparison->row_types[i] = pair;
    }
    return comparison;
}

void comparison_close(struct comparison *comparison)
{
    if (comparison == nullptr) return;

    hash_set_close(&comparison->converted);
    type_pairs_close(&comparison->pairs);
    free(comparison);
}

static struct examined_row examined_row_of(struct lockstep_bytes key, struct lockstep_bytes value, enum row_stage stage)
{
    return (struct examined_row){slice_of_bytes(key.at, key.count),
                                 value.count > 0 ? slice_of_bytes(value.at, value.count) : slice_of(""), stage};
}

void comparison_note_write(struct comparison *comparison, struct lockstep_bytes key, struct lockstep_bytes old_value)
{
    const struct declarations *new = comparison->versions.new;
    const struct slice table_name = slice_before(slice_of_bytes(key.at, key.count), '/');
    if (table_name.size + 1 >= key.count) return;

    for (size_t i = 0; i < new->table_count; i++) {
        if (comparison->row_types[i] == nullptr || !slice_is(table_name, new->tables[i].name)) continue;

        const bool is_first_write = hash_set_add(&comparison->converted, XXH3_64bits(key.at, key.count));
        const struct examined_row row = examined_row_of(key, old_value, ROW_BEFORE_CONVERT);
        comparison->has_new_rows |= is_first_write && old_value.at == nullptr;
        if (is_first_write && old_value.at != nullptr)
            misreadings_examine(&comparison->misreadings, comparison->row_types[i], &row);
    }
}

/* Examine the next rows of the current table. Returns whether any may remain. */
static bool comparison_read_rows(struct comparison *comparison, struct type_pair *pair)
{
    struct lockstep_map *map = comparison->versions.map;
    const struct hash_set *converted = &comparison->converted;

    char prefix[DECLARED_NAME_BYTES + 1];
    struct lockstep_range rows = declared_table_rows(&comparison->versions.new->tables[comparison->table], prefix);
    rows.key = (struct lockstep_bytes){comparison->cursor, comparison->cursor_bytes};

    for (uint64_t cost = 0; cost < COMPARISON_STEP_COST; cost += 1 + rows.value.count / 1024) {
        if (!map->next(map, MAP_AUTHOR_KEYSPACE, &rows)) return false;

        const bool is_converted =
            converted->count > 0 && hash_set_contains(converted, XXH3_64bits(rows.key.at, rows.key.count));
        const struct examined_row row =
            examined_row_of(rows.key, rows.value, is_converted ? ROW_AFTER_CONVERT : ROW_UNTOUCHED);
        misreadings_examine(&comparison->misreadings, pair, &row);
    }

    memcpy(comparison->cursor, rows.key.at, rows.key.count);
    comparison->cursor_bytes = rows.key.count;
    return true;
}

bool comparison_step(struct comparison *comparison)
{
    const struct declarations *new = comparison->versions.new;
    if (comparison->table == new->table_count) return false;

    /* If the rows' own type is not described, the first step has noted all there is to say. */
    struct type_pair *pair = comparison->row_types[comparison->table];
    if (pair == nullptr || !comparison_read_rows(comparison, pair) || pair->is_undescribed) {
        comparison->table++;
        comparison->cursor_bytes = 0;
    }

    /* This releases the rows that were read from disk. */
    (void)comparison->versions.map->commit(comparison->versions.map);
    return true;
}

/* --- data without a declared type --- */

static void pair_with_namesake(void *context, struct slice name)
{
    struct type_pairs *pairs = context;
    struct message_type type;
    struct slice rest = name;
    if (slice_take(&rest, "google.protobuf.")) return;

    if (message_type_find(declarations_descriptors(pairs->new), name, &type)) (void)type_pairs_get(pairs, name, name);
}

/* Compare every message that keeps its name, since any of them may be stored outside the tables. */
static void type_pairs_add_namesakes(struct type_pairs *pairs)
{
    const struct slice old = declarations_descriptors(pairs->old);
    if (!slice_equals(old, declarations_descriptors(pairs->new))) message_types_visit(old, pair_with_namesake, pairs);
}

/* Find a notable suspect in `pair` or a later one. */
static bool type_pairs_find_suspect(const struct type_pair *pair, struct suspect *ret)
{
    for (; pair != nullptr; pair = pair->next)
        for (size_t i = 0; i < pair->field_count && pair->old_name.size > 0; i++)
            if (suspect_of_field(pair, &pair->fields[i], ret)) return true;
    return false;
}

static uint64_t comparison_count_untyped_keys(const struct comparison *comparison)
{
    const struct compared_versions *versions = &comparison->versions;
    uint64_t count = versions->map->totals(versions->map, MAP_AUTHOR_KEYSPACE)->count;

    for (size_t i = 0; i < versions->new->table_count; i++)
        if (versions->new->tables[i].type[0] != 0)
            count -= declared_table_count_rows(&versions->new->tables[i], versions->map);
    return count;
}

static void comparison_report_untyped(struct comparison *comparison, uint64_t work_count, struct findings *findings)
{
    const uint64_t key_count = comparison_count_untyped_keys(comparison);
    if (key_count == 0 && work_count == 0) return;

    struct suspect suspect;
    type_pairs_add_namesakes(&comparison->pairs);
    if (!type_pairs_find_suspect(comparison->pairs.first, &suspect)) return;

    findings_add(findings, FINDING_NOTE,
                 "%s%s%s were not compared, because they have no declared type; if they hold messages, note that %s",
                 work_count > 0 ? "the payloads of timers and jobs" : "",
                 work_count > 0 && key_count > 0 ? " and " : "",
                 key_count > 0 ? "the values outside of typed tables" : "", suspect_describe(&suspect).text);
}

/* --- the result --- */

static void comparison_report_misreading(const struct comparison *comparison, const struct misreading *item,
                                         struct findings *findings)
{
    const struct finding rows = finding_count(item->row_count, "row");
    const char *such_as = item->row_count > 1 ? "such as " : "";

    /* Values that have only moved to other keys are misread, too. */
    const bool is_unchanged = item->row_difference == 0 || (comparison->has_new_rows && item->value_difference == 0);

    if (item->is_converted && !is_unchanged)
        findings_add(findings, FINDING_DRAWBACK, "make sure that convert() has handled this in %s (%s%s): %s",
                     rows.text, such_as, item->first_key, item->change.text);
    else
        findings_add(findings, FINDING_RISK, "the new version would %s %s (%s%s): %s",
                     item->kind == SUSPECT_DROPPED ? "lose data of" : "misread", rows.text, such_as, item->first_key,
                     item->change.text);
}

/* A rollback leaves the tables of the newer version in the map, where that version finds them again. */
static void comparison_report_tables(const struct compared_versions *versions, struct findings *findings)
{
    for (const struct declared_table *old = versions->old->tables;
         old < versions->old->tables + versions->old->table_count; old++) {
        const struct declared_table *new = declarations_find_table(versions->new, old->name);
        const bool loses_type = new != nullptr &&new->type[0] == 0 && old->type[0] != 0;
        const uint64_t row_count = new == nullptr || loses_type ? declared_table_count_rows(old, versions->map) : 0;
        if (row_count == 0) continue;

        if (loses_type)
            findings_add(findings, FINDING_NOTE, "the table %s was not compared, because it no longer has a type",
                         old->name);
        else
            findings_add(findings, versions->is_rollback ? FINDING_NOTE : FINDING_RISK,
                         "the table %s is gone or renamed, so the new version does not see its %s", old->name,
                         finding_count(row_count, "row").text);
    }
}

/* Such rows are usually left from a version that was rolled back. */
static void comparison_report_adopted_tables(const struct comparison *comparison, struct findings *findings)
{
    const struct compared_versions *versions = &comparison->versions;
    for (size_t i = 0; i < versions->new->table_count; i++) {
        const struct declared_table *table = &versions->new->tables[i];
        if (comparison->row_types[i] == nullptr || comparison->row_types[i]->old_name.size > 0) continue;

        const uint64_t row_count = declared_table_count_rows(table, versions->map);
        if (row_count > comparison->converted.count)
            findings_add(
                findings, FINDING_NOTE,
                "the table %s has %s already, whose meaning was not compared, because the active version lacks %s",
                table->name, finding_count(row_count, "row").text, table->type);
    }
}

/* In a rollback, a field returns to its own values. Otherwise its number may be reused, or the field may return after
 * it was reverted. Only the author can tell, so a script continues. */
static void comparison_report_inheritance(const struct comparison *comparison, struct findings *findings)
{
    if (comparison->versions.is_rollback) return;

    for (const struct type_pair *pair = comparison->pairs.first; pair != nullptr; pair = pair->next)
        for (size_t i = 0; i < pair->field_count; i++) {
            const struct field_pair *field = &pair->fields[i];
            if (field->first_inheriting_key[0] == 0) continue;

            findings_add(findings, FINDING_DRAWBACK,
                         "the new field %.*s.%.*s already has values, as in %s; if they belong to a deleted field, "
                         "give the new one another number than %" PRIu32,
                         SLICE_WHOLE(pair->new_name), SLICE_WHOLE(field->new.name), field->first_inheriting_key,
                         field->number);
        }
}

/* Nothing can tell a new name from a new meaning, so the operator hears of that assumption. */
static void comparison_report_renames(const struct comparison *comparison, struct findings *findings)
{
    char list[FINDING_BYTES / 2] = "";
    for (const struct type_pair *pair = comparison->pairs.first; pair != nullptr; pair = pair->next)
        for (const struct field_pair *field = pair->fields;
             field != nullptr && field < pair->fields + pair->field_count; field++)
            if (field->renamed_from.size > 0)
                text_append(list, sizeof list, "%s%.*s to %.*s in %.*s", list[0] != 0 ? ", " : "",
                            SLICE_WHOLE(field->renamed_from), SLICE_WHOLE(field->renamed_to),
                            SLICE_WHOLE(pair->new_name));

    if (list[0] != 0) findings_add(findings, FINDING_NOTE, "stored values stay under their new names: %s", list);
}

void comparison_report(struct comparison *comparison, uint64_t work_count, struct findings *findings)
{
    const struct misreadings *misreadings = &comparison->misreadings;
    comparison_report_tables(&comparison->versions, findings);
    for (size_t i = 0; i < misreadings->count; i++)
        comparison_report_misreading(comparison, &misreadings->items[i], findings);

    comparison_report_inheritance(comparison, findings);
    comparison_report_renames(comparison, findings);
    comparison_report_adopted_tables(comparison, findings);
    if (misreadings->omission.text[0] != 0) findings_add(findings, FINDING_NOTE, "%s", misreadings->omission.text);
    comparison_report_untyped(comparison, work_count, findings);

    if (comparison->pairs.lacks_memory)
        findings_add(findings, FINDING_RISK, "some rows were not compared, because memory has run out");
}

/* --- without a state --- */

void comparison_list_suspects(const struct declarations *old, const struct declarations *new, struct findings *findings)
{
    for (size_t i = 0; i < old->table_count; i++)
        if (declarations_find_table(new, old->tables[i].name) == nullptr)
            findings_add(findings, FINDING_DRAWBACK, "the table %s is gone or renamed", old->tables[i].name);

    feed_plan_report_stops(old, new, FINDING_DRAWBACK, findings);

    struct type_pairs pairs = {.old = old, .new = new};
    for (size_t i = 0; i < new->table_count; i++)
        if (declarations_find_table(old, new->tables[i].name) != nullptr)
            (void)table_type_pair(&pairs, &new->tables[i]);

    struct suspect suspect;
    for (const struct type_pair *pair = pairs.first; pair != nullptr; pair = pair->next)
        for (size_t i = 0; i < pair->field_count && pair->old_name.size > 0; i++)
            if (suspect_of_field(pair, &pair->fields[i], &suspect))
                findings_add(findings, FINDING_DRAWBACK, "%s", suspect_describe(&suspect).text);

    const struct type_pair *last_of_tables = pairs.last;
    type_pairs_add_namesakes(&pairs);
    if (type_pairs_find_suspect(last_of_tables != nullptr ? last_of_tables->next : pairs.first, &suspect))
        findings_add(findings, FINDING_NOTE, "%s; make sure that no timer, job or value of the map holds that message",
                     suspect_describe(&suspect).text);

    type_pairs_close(&pairs);
}
