/* SPDX-License-Identifier: Apache-2.0 */
/* index_plan.c - see index_plan.h. */
#include "statemachine/comparison/index_plan.h"

#include "base/text.h"

/* A smaller table is normally indexed within the upgrade, so nobody notices the build. */
constexpr uint64_t SMALL_TABLE_ROWS_MAX = 500;

/* An entry has both names, the key, the id, and 70 bytes. Without a forecast, the key is taken to be a short string. */
constexpr uint64_t ENTRY_OVERHEAD_BYTES = 70;
constexpr uint64_t GUESSED_KEY_BYTES = 20;

/* NULL if the old version lacks the index. */
static const struct declared_index *index_find_predecessor(const struct compared_versions *versions,
                                                           const struct declared_table *table, size_t number)
{
    return declared_table_find_index(declarations_find_table(versions->old, table->name), table->indexes[number].name);
}

static bool index_is_new(const struct compared_versions *versions, const struct declared_table *table, size_t number)
{
    const struct declared_index *old = index_find_predecessor(versions, table, number);
    return old == nullptr || (old->is_unique == 0 && table->indexes[number].is_unique != 0);
}

/* Without a forecast: the size of a new index if each row has one key. 0 if the upgrade itself has built it. */
static uint64_t index_guess_bytes(const struct compared_versions *versions, const struct declared_table *table,
                                  size_t number)
{
    const uint64_t row_count = declared_table_count_rows(table, versions->map);
    if (row_count <= SMALL_TABLE_ROWS_MAX || index_find_predecessor(versions, table, number) != nullptr) return 0;

    /* The key of a row has the table's name and the id. */
    char prefix[DECLARED_NAME_BYTES + 1];
    struct lockstep_range last = declared_table_rows(table, prefix);
    last.reverse = true;
    (void)versions->map->next(versions->map, MAP_AUTHOR_KEYSPACE, &last);

    return row_count *
           (last.key.count + strlen(table->indexes[number].name) + GUESSED_KEY_BYTES + ENTRY_OVERHEAD_BYTES);
}

static uint64_t index_plan_peak_bytes(const struct compared_versions *versions, const struct index_outlook *outlook)
{
    if (outlook->forecast != nullptr) return outlook->forecast->peak_bytes;

    uint64_t bytes = outlook->usage_bytes;
    for (size_t i = 0; i < versions->new->table_count; i++)
        for (size_t k = 0; k < versions->new->tables[i].index_count; k++)
            bytes += index_guess_bytes(versions, &versions->new->tables[i], k);
    return bytes;
}

bool index_plan_adds_index(const struct compared_versions *versions)
{
    for (size_t i = 0; i < versions->new->table_count; i++)
        for (size_t k = 0; k < versions->new->tables[i].index_count; k++)
            if (index_is_new(versions, &versions->new->tables[i], k)) return true;
    return false;
}

static void index_plan_report_build(const struct compared_versions *versions, const struct index_outlook *outlook,
                                    size_t table_number, size_t number, struct findings *findings)
{
    const struct declared_table *table = &versions->new->tables[table_number];
    const struct declared_index *index = &table->indexes[number];
    const uint64_t row_count = declared_table_count_rows(table, versions->map);
    if (row_count == 0) return;

    const uint64_t guessed_bytes = index_guess_bytes(versions, table, number);
    bool is_unfinished = guessed_bytes > 0;
    char size[96];
    text_format(size, sizeof size, "takes roughly %s if each row has one key", text_about_bytes(guessed_bytes).text);

    if (outlook->forecast != nullptr) {
        const struct index_size *forecast = &outlook->forecast->indexes[table_number][number];
        is_unfinished = forecast->is_unfinished != 0;
        text_format(size, sizeof size, "takes %s", text_about_bytes(forecast->bytes).text);
    }

    if (!is_unfinished) {
        if (outlook->forecast != nullptr && index_find_predecessor(versions, table, number) == nullptr)
            findings_add(findings, FINDING_NOTE, "the new index %s.%s %s", table->name, index->name, size);
        return;
    }

    enum finding_level level = FINDING_NOTE;
    const char *meanwhile = "calls that read it wait or fail";
    const char *advice = "";
    if (index->is_unique != 0 && outlook->is_old_runtime) {
        level = versions->is_rollback ? FINDING_DRAWBACK : FINDING_RISK;
        meanwhile = "calls that read it fail, and this plugin of lockstep 0.6 accepts duplicates";
    } else if (index->is_unique != 0) {
        level = FINDING_DRAWBACK;
        meanwhile = "calls that read it or add a key to it wait or fail";
        if (!versions->is_rollback) advice = "; to avoid that, first deploy it as an ordinary index";
    }

    findings_add(findings, level, "the new %sindex %s.%s %s, and must be built from %s; until then, %s%s",
                 index->is_unique != 0 ? "unique " : "", table->name, index->name, size,
                 finding_count(row_count, "row").text, meanwhile, advice);
}

static void index_plan_report_deletions(const struct compared_versions *versions, const struct declared_table *old,
                                        struct findings *findings)
{
    const struct declared_table *new = declarations_find_table(versions->new, old->name);

    for (const struct declared_index *index = old->indexes; index < old->indexes + old->index_count; index++) {
        if (declared_table_find_index(new, index->name) != nullptr) continue;

        const uint64_t row_count = declared_table_count_rows(old, versions->map);
        if (row_count <= SMALL_TABLE_ROWS_MAX) return;

        findings_add(
            findings, versions->is_rollback ? FINDING_NOTE : FINDING_DRAWBACK,
            "the %sindex %s.%s is deleted; to %s, it must be built again from %s, while calls that %s wait or fail",
            index->is_unique != 0 ? "unique " : "", old->name, index->name,
            versions->is_rollback ? "upgrade again" : "roll back", finding_count(row_count, "row").text,
            index->is_unique != 0 ? "read it or add a key to it" : "read it");
    }
}

/* A state that is above its quota already may still get a fix, unless that adds an index. */
static void index_plan_report_quota(const struct compared_versions *versions, const struct index_outlook *outlook,
                                    struct findings *findings)
{
    const uint64_t quota_bytes = outlook->quota_bytes;
    const uint64_t before_bytes = versions->old->usage_bytes;
    const uint64_t after_bytes = index_plan_peak_bytes(versions, outlook);
    if (quota_bytes == 0 || after_bytes <= quota_bytes || after_bytes <= before_bytes) return;
    if (before_bytes > quota_bytes && !index_plan_adds_index(versions)) return;

    findings_add(
        findings, versions->is_rollback ? FINDING_DRAWBACK : FINDING_RISK,
        "the state grows from %s to about %s, which exceeds its quota of %s, so all commands that add data will be "
        "rejected; raise the quota with `lockstep state quota SIZE`",
        text_about_bytes(before_bytes).text, text_about_bytes(after_bytes).text, text_about_bytes(quota_bytes).text);
}

void index_plan_report(const struct compared_versions *versions, const struct index_outlook *outlook,
                       struct findings *findings)
{
    index_plan_report_quota(versions, outlook, findings);

    for (size_t i = 0; i < versions->new->table_count; i++)
        for (size_t k = 0; k < versions->new->tables[i].index_count; k++)
            if (index_is_new(versions, &versions->new->tables[i], k))
                index_plan_report_build(versions, outlook, i, k, findings);

    for (size_t i = 0; i < versions->old->table_count; i++)
        index_plan_report_deletions(versions, &versions->old->tables[i], findings);
}
