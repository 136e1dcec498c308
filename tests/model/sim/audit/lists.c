/* SPDX-License-Identifier: Apache-2.0 */
/* lists.c - compares each index of the accounts (audit.h) with a full scan. The position chooses the direction, the
 * bounds and the size of the pages. Rule, defined in kit/sim/README.md: A30 indexes-equal-a-scan. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/text.h"
#include "tests/model/sim/audit/audit.h"

enum { ROWS_MAX = 256, PAGE_ROWS_MAX = 12, ARGUMENTS_BYTES = 256 };

struct row {
    const char *line;
    int64_t value, key;
};

struct comparison {
    const struct audit *audit;
    struct random random;
    const char *scan[ROWS_MAX]; /* the lines of all entities */
    size_t scan_count;
    struct row rows[ROWS_MAX]; /* that the list must have */
    size_t count;
    char arguments[ARGUMENTS_BYTES];
};

static int row_compare(const void *left, const void *right)
{
    const struct row *a = left, *b = right;
    if (a->value != b->value) return a->value < b->value ? -1 : 1;
    if (a->key != b->key) return a->key < b->key ? -1 : 1;
    return 0;
}

/* Take the entities of a type from the scan, in the order of `by`. phase: NULL = any. */
static void comparison_sort(struct comparison *c, const char *type, const char *phase, const char *by)
{
    char start[64], label[64];
    snprintf(start, sizeof start, "%s/", type);
    snprintf(label, sizeof label, "\"%s\":", by);

    c->count = 0;
    for (size_t i = 0; i < c->scan_count; i++) {
        const char *line = c->scan[i];
        if (!audit_has_start(line, start) || (phase != NULL && !audit_has_start(strchr(line, ' ') + 1, phase)))
            continue;
        int64_t key = audit_number_after(line, "/");
        c->rows[c->count++] = (struct row){line, strcmp(by, "key") == 0 ? key : audit_number_after(line, label), key};
    }
    qsort(c->rows, c->count, sizeof *c->rows, row_compare);
}

/* In half of the lists, keep only the rows with one value, or those between two values. */
static void comparison_bound(struct comparison *c)
{
    if (c->count == 0 || random_chance(&c->random, 1, 2)) return;

    size_t first = random_below(&c->random, c->count), kept = 0;
    int64_t from = c->rows[first].value, to = c->rows[random_between(&c->random, first, c->count - 1)].value;
    if (from == to)
        text_append(c->arguments, ARGUMENTS_BYTES, ",\"equal\":%" PRId64, to);
    else
        text_append(c->arguments, ARGUMENTS_BYTES, ",\"from\":%" PRId64 ",\"to\":%" PRId64, from, to);

    if (from == to) to++; /* the upper bound is exclusive */
    for (size_t i = 0; i < c->count; i++)
        if (c->rows[i].value >= from && c->rows[i].value < to) c->rows[kept++] = c->rows[i];
    c->count = kept;
}

static _Noreturn void comparison_violated(const struct comparison *c, const char *query, const char *listed,
                                          const char *scanned)
{
    world_violated(c->audit->m->world, "A30: on n%u, %s has `%s`, where a scan has `%s`", c->audit->m->i + 1, query,
                   listed, scanned);
}

/* List one type through an index, page by page, and compare each row with the sorted scan. */
static void comparison_run(struct comparison *c, const char *type, const char *phase, const char *by)
{
    const bool is_reverse = random_chance(&c->random, 1, 2);
    char query[2 * ARGUMENTS_BYTES], page[128] = "";
    size_t seen = 0;

    snprintf(c->arguments, ARGUMENTS_BYTES, "\"by\":\"%s\",\"reverse\":%s", by, is_reverse ? "true" : "false");
    if (phase != NULL) text_append(c->arguments, ARGUMENTS_BYTES, ",\"phase\":\"%s\"", phase);
    comparison_sort(c, type, phase, by);
    comparison_bound(c);

    /* A new index may be rejected until the backfill ends, but may never give a partial answer (BG6). */
    int32_t code = 0;
    snprintf(query, sizeof query, ".list %s {%s}", type, c->arguments);
    if (audit_has_backfill(c->audit, type)) (void)audit_query(c->audit, query, &code);
    if (code != 0) return;

    do {
        snprintf(query, sizeof query, ".list %s {%s,\"count\":%" PRIu64 ",\"page\":\"%s\"}", type, c->arguments,
                 random_between(&c->random, 1, PAGE_ROWS_MAX), page);
        char *rest = audit_ask(c->audit, query);
        for (; *rest != '{'; seen++) {
            const char *line = strsep(&rest, "\n");
            const char *wanted = seen < c->count ? c->rows[is_reverse ? c->count - 1 - seen : seen].line : "";
            if (strcmp(line, wanted) != 0) comparison_violated(c, query, line, wanted);
        }
        if (sscanf(rest, "{\"next\":\"%127[^\"]", page) != 1) page[0] = 0;
    } while (page[0] != 0);

    if (seen < c->count) comparison_violated(c, query, "", c->rows[is_reverse ? c->count - 1 - seen : seen].line);
    c->audit->m->world->counts[COUNT_INDEXED_ROWS] += seen;
}

/* Check one index, named as in the behaviour: FIELD, phase, or phase+FIELD. An index by phase is listed once for
 * each phase. */
static void comparison_of_index(struct comparison *c, const struct lockstep_behaviour *behaviour, const char *index)
{
    if (!audit_has_start(index, "phase")) {
        comparison_run(c, behaviour->type, NULL, index);
        return;
    }
    const char *by = strchr(index, '+') != NULL ? strchr(index, '+') + 1 : "key";
    for (const char *const *phase = behaviour->phases; *phase != NULL; phase++)
        comparison_run(c, behaviour->type, *phase, by);
}

void lists_check(const struct audit *audit, log_position position)
{
    struct comparison c = {.audit = audit};

    /* Seed with the position, so that every replica asks the same queries. */
    random_seed(&c.random, position);

    char *scan = strdup(audit_ask(audit, ".list")), *rest = scan;
    lk_assert(scan != NULL);
    while (*rest != '{' && c.scan_count < ROWS_MAX) c.scan[c.scan_count++] = strsep(&rest, "\n");
    lk_assert(strcmp(rest, "{\"next\":\"\"}") == 0); /* the accounts are few */

    const struct lockstep_entities *entities = audit->table->definition;
    for (const struct lockstep_behaviour *const *b = entities->behaviours; *b != NULL; b++) {
        char indexes[128];
        snprintf(indexes, sizeof indexes, "%s", (*b)->indexes != NULL ? (*b)->indexes : "");
        for (char *index = strtok_r(indexes, ", ", &rest); index != NULL; index = strtok_r(NULL, ", ", &rest))
            comparison_of_index(&c, *b, index);
    }
    free(scan);
}
