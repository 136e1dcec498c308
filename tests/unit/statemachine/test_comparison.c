/* SPDX-License-Identifier: Apache-2.0 */
/* test_comparison.c - what comparing two versions costs, and that it survives any input. The changes to a .proto file
 * are in tests/system/schema_changes.py. */
#include "statemachine/comparison/comparison.h"

#include "tests/support/unit.h"

#include "base/random.h"

extern const uint8_t shapes_descriptors[];
extern const size_t shapes_descriptors_bytes;

constexpr uint64_t ROW_COUNT = 10000;

/* A Shape with a nested one, a list, a map and a name. Field 99 is in no version. */
static const char shape[] = "\x0a\x03\x98\x06\x01\x3a\x0b\x0a\x09\x42\x07\x0a\x01x\x12\x02\x10\x01\x1a\x03one";

static struct declarations old_version, new_version;
static struct findings findings;
static struct lockstep_bytes row;
static uint64_t row_count, rows_read;

/* --- a map in which all rows are equal --- */

static bool rows_next(struct lockstep_map *, uint32_t, struct lockstep_range *range)
{
    if (rows_read == row_count) return false;

    rows_read++;
    range->key = lockstep_text("shape/a");
    range->value = row;
    return true;
}

static uint64_t rows_count(struct lockstep_map *, uint32_t, const struct lockstep_range *)
{
    return row_count;
}

static const struct map_totals *rows_totals(struct lockstep_map *, uint32_t)
{
    static struct map_totals totals;
    totals.count = row_count;
    return &totals;
}

static int rows_commit(struct lockstep_map *)
{
    return 0;
}

static void versions_open(void)
{
    static const struct lockstep_table_spec table = {.name = "shape", .type = "shapes.Shape"};
    const struct lockstep_schema schema = {
        .size = sizeof schema, .tables = {&table}, .descriptors = {shapes_descriptors, shapes_descriptors_bytes}};
    const struct lockstep_managed definition = {.size = sizeof definition, .schema = &schema};

    declarations_describe(&definition, false, &old_version);
    declarations_describe(&definition, false, &new_version);
    row = (struct lockstep_bytes){shape, sizeof shape - 1};
    row_count = ROW_COUNT;
}

TEST_FIXTURE(versions_open, nullptr);

/* Returns the number of steps. */
static unsigned versions_compare(void)
{
    struct lockstep_map map = {.next = rows_next, .count = rows_count, .totals = rows_totals, .commit = rows_commit};
    struct comparison *comparison =
        comparison_open(&(struct compared_versions){&old_version, &new_version, .map = &map});
    ck_assert_ptr_nonnull(comparison);

    unsigned steps = 0;
    rows_read = 0;
    while (comparison_step(comparison)) steps++;

    findings = (struct findings){0};
    comparison_report(comparison, 1, &findings);
    comparison_close(comparison);
    return steps;
}

TEST(no_row_is_read_without_a_suspect)
{
    (void)versions_compare();
    ck_assert_uint_eq(rows_read, 0);
    for (enum finding_level level = 0; level < FINDING_LEVELS; level++)
        ck_assert_uint_eq(findings.levels[level].count, 0);
}

TEST(a_version_that_would_erase_a_nested_field_is_a_risk_and_the_rows_are_read_in_steps)
{
    new_version.drops_nested_fields = true;
    ck_assert_uint_gt(versions_compare(), 2);

    struct finding risk;
    ck_assert(findings_get(&findings, FINDING_RISK, 0, &risk));
    ck_assert_ptr_nonnull(
        strstr(risk.text, "would lose data of 10,000 rows (such as shape/a): field 99 of shapes.Shape"));
}

TEST(such_a_version_keeps_the_unknown_fields_of_the_row_itself)
{
    new_version.drops_nested_fields = true;
    row = lockstep_text("\x98\x06\x01");
    (void)versions_compare();
    ck_assert_uint_eq(findings.levels[FINDING_RISK].count, 0);
}

TEST(a_table_without_descriptors_is_named_and_not_read_to_its_end)
{
    struct finding note;
    new_version.descriptor_bytes = 0;
    (void)versions_compare();

    ck_assert_uint_lt(rows_read, ROW_COUNT);
    ck_assert(findings_get(&findings, FINDING_NOTE, 0, &note));
    ck_assert_ptr_nonnull(strstr(note.text, "shapes.Shape, as in shape/a, was not compared"));
}

TEST(the_kit_hears_of_a_feed_that_stops_but_not_of_one_that_continues)
{
    old_version.tables[0].emits_changes = true;
    for (uint64_t continues = 0; continues <= 1; continues++) {
        new_version.tables[0].emits_changes = continues;
        findings = (struct findings){0};
        comparison_list_suspects(&old_version, &new_version, &findings);
        ck_assert_uint_eq(findings.levels[FINDING_DRAWBACK].count, 1 - continues);
    }
}

TEST(a_table_of_release_0_6_is_not_read_beyond_its_end)
{
    static const struct lockstep_table_spec table = {.name = "shape", .emits_changes = true};
    const struct lockstep_schema schema = {.size = offsetof(struct lockstep_schema, reserved), .tables = {&table}};
    const struct lockstep_managed definition = {.size = sizeof definition, .schema = &schema};

    declarations_describe(&definition, false, &old_version);
    ck_assert_uint_eq(old_version.tables[0].emits_changes, 0);
}

TEST(the_findings_that_have_no_place_are_counted)
{
    struct finding last;
    findings = (struct findings){0};
    for (size_t i = 0; i < FINDINGS_PER_LEVEL + 3; i++) findings_add(&findings, FINDING_RISK, "line\n%zu", i);

    ck_assert(findings_get(&findings, FINDING_RISK, 0, &last));
    ck_assert_str_eq(last.text, "line?0");
    ck_assert(findings_get(&findings, FINDING_RISK, FINDINGS_PER_LEVEL, &last));
    ck_assert_str_eq(last.text, "and 3 more");
    ck_assert(!findings_get(&findings, FINDING_RISK, FINDINGS_PER_LEVEL + 1, &last));
}

/* Small numbers turn up as other field numbers, kinds and labels. */
static void bytes_corrupt(struct random *random, char *bytes, size_t count)
{
    for (uint64_t left = random_below(random, 4); left > 0; left--)
        bytes[random_below(random, count)] = (char)random_below(random, random_chance(random, 1, 2) ? 20 : 256);
}

TEST(corrupt_descriptors_and_rows_give_findings_or_none_but_no_crash)
{
    struct random random;
    random_seed(&random, unit_seed(1));
    uint64_t risk_count = 0;

    for (uint64_t round = 0; round < unit_rounds(3000); round++) {
        char bytes[sizeof shape];
        memcpy(bytes, shape, sizeof shape);
        versions_open();
        bytes_corrupt(&random, bytes, sizeof bytes);
        bytes_corrupt(&random, old_version.descriptors, old_version.descriptor_bytes);
        bytes_corrupt(&random, new_version.descriptors, new_version.descriptor_bytes);

        row = (struct lockstep_bytes){bytes, sizeof shape - 1};
        row_count = 1;
        (void)versions_compare();
        risk_count += findings.levels[FINDING_RISK].count;
        comparison_list_suspects(&old_version, &new_version, &findings);
    }
    ck_assert_uint_gt(risk_count, 0);
}
