/* SPDX-License-Identifier: Apache-2.0 */
/* table_checks.c - the audit of tests/model/sim/machines/indexes.c. That state machine checks its own calls, and this
 * file collects the results, checks the state between calls, and watches the builds.
 * Rules, defined in kit/sim/README.md: A43 unique-stays-unique; A44 indexes-equal-the-table; A45
 * scans-miss-own-writes; A46 ids-rise; L21 builds-advance. */
#include <string.h>

#include "base/assert.h"
#include "tests/model/sim/audit/audit.h"
#include "tests/model/sim/audit/indexes.h"
#include "statemachine/runtime.h"

/* In a search, steps alternate with timers, and a step that ends a phase may leave the figures as they are. */
enum { IDLE_TICKS_MAX = 8 };

struct table_answer {
    struct lockstep_replies replies; /* must be first */
    const struct audit *audit;
    struct indexes_state state;
};

static void table_checks_answer(struct lockstep_replies *replies, enum lockstep_outcome outcome, int32_t code,
                                const void *bytes, size_t count)
{
    struct table_answer *answer = (struct table_answer *)replies;
    const struct member *m = answer->audit->m;
    (void)outcome;
    if (code != 0) world_violated(m->world, "%.*s (n%u)", (int)count, (const char *)bytes, m->i + 1);

    lk_assert(count == sizeof answer->state);
    memcpy(&answer->state, bytes, count);
}

static struct indexes_state table_checks_ask(const struct audit *audit)
{
    struct table_answer answer = {
        .replies = {.size = sizeof answer.replies, .answer = table_checks_answer, .client = ""}, .audit = audit};
    const int rc =
        audit->table->query(audit->machine, (const uint8_t *)INDEXES_CHECK, strlen(INDEXES_CHECK), &answer.replies);
    lk_assert(rc == 0);
    return answer.state;
}

bool table_checks_state(const struct audit *audit)
{
    const struct indexes_state state = table_checks_ask(audit);
    return state.has_unreadable_row || state.has_old_duplicate;
}

/* A hash of the progress that the operator sees. 0 = no index is being built or removed, or all of those are
 * stopped. */
static uint64_t table_checks_progress(const struct audit *audit)
{
    static struct application report;
    report.backfill_count = 0;
    audit->table->runtime->report(audit->machine, &report);

    uint64_t hash = 0;
    for (size_t i = 0; i < report.backfill_count; i++) {
        const struct application_backfill *backfill = &report.backfills[i];
        const uint64_t figures[] = {backfill->done, backfill->total};
        if (backfill->is_stopped == 0) hash = trace_hash(hash, figures, sizeof figures) | 1;
    }
    return hash;
}

void table_checks_begin(struct audit *audit)
{
    audit->command.progress = table_checks_progress(audit);
}

static void table_checks_count(const struct audit *audit, struct indexes_state state)
{
    const struct audit_command *c = &audit->command;
    uint64_t *counts = audit->m->world->counts;
    counts[COUNT_BESIDE_BUILDS] += c->progress != 0;
    counts[COUNT_BESIDE_UNREADABLE] += state.has_unreadable_row;
    counts[COUNT_BESIDE_DUPLICATES] += state.has_old_duplicate;
    counts[COUNT_DUPLICATES_REJECTED] += c->code == LOCKSTEP_GRPC_ALREADY_EXISTS;
    counts[COUNT_NOT_YET] += c->code == LOCKSTEP_NOT_YET;
    if (c->kind != AUDIT_TICK) return;

    bool *is_searching = &audit->m->world->audit->is_searching;
    *is_searching |= audit->marked.kind == LOCKSTEP_TICK_AFTER_SKIP;
    *is_searching &= audit->table->due_ns(audit->machine) <= c->time_ns + 1;
}

void table_checks_end(struct audit *audit)
{
    const struct audit_command *c = &audit->command;
    const struct indexes_state state = table_checks_ask(audit);
    audit->has_bad_rows = state.has_unreadable_row || state.has_old_duplicate;
    if (c->is_first) table_checks_count(audit, state);
    if (c->kind != AUDIT_TICK) return;

    const bool is_idle = c->progress != 0 && table_checks_progress(audit) == c->progress;
    audit->idle_ticks = is_idle ? audit->idle_ticks + 1 : 0;
    if (audit->idle_ticks > IDLE_TICKS_MAX)
        world_violated(audit->m->world, "L21: on n%u, %u ticks in a row have not advanced the build of an index",
                       audit->m->i + 1, audit->idle_ticks);
}
