/* SPDX-License-Identifier: Apache-2.0 */
/* counts.c - prints how often the seeds have reached each edge case of the tests' state machines, and fails a run that
 * has missed one. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "tests/model/sim/audit/audit.h"

/* Whether a counter applies to this state machine. enum audit_count lists the counters of the accounts first, then
 * those of the locks (from COUNT_FIRED), and then those of the indexes. */
static bool machine_has_count(const char *machine, unsigned count)
{
    if (count == COUNT_OVER_QUOTA) return true;
    if (count >= COUNT_BESIDE_BUILDS || count == COUNT_AFTER_NOT_YET) return strcmp(machine, AUDIT_INDEXES) == 0;
    return strcmp(machine, count < COUNT_FIRED ? AUDIT_ACCOUNTS : AUDIT_LOCKS) == 0;
}

/* The text before a count: the heading of a new line, or a comma. */
static const char *summary_separator(unsigned count)
{
    switch (count) {
    case COUNT_WAITED: return "\naccounts:";
    case COUNT_REPLIES_AT_ONCE: return "\ntransfers:";
    case COUNT_FIRED: return "\nlocks:";
    case COUNT_BESIDE_BUILDS: return "\nindexes:";
    default: return ",";
    }
}

void audit_print_counts(const char *machine, const _Atomic uint64_t *counts)
{
    static const char *const names[] = {
        [COUNT_WAITED] = "commands and ticks left messages waiting",
        [COUNT_CONVERTED_WAITING] = "converted states with waiting messages",
        [COUNT_PASSED_QUOTA] = "answers above the quota",
        [COUNT_HELD_TICKS] = "ticks above twice the quota",
        [COUNT_FAILED_JOBS] = "times jobs failed",
        [COUNT_BEYOND_TOTAL] = "messages beyond the total",
        [COUNT_LATE] = "for an earlier incarnation",
        [COUNT_UNREADABLE] = "unreadable",
        [COUNT_SENT_AGAIN] = "sent again",
        [COUNT_DROPPED] = "dropped",
        [COUNT_INDEXED_ROWS] = "entities listed by an index",
        [COUNT_DURING_BACKFILL] = "messages during a backfill",
        [COUNT_REPLIES_AT_ONCE] = "results within their command",
        [COUNT_REPLIES_LATER] = "in a later command or tick",
        [COUNT_REPLIES_BY_JOBS] = "after a job",
        [COUNT_REPLIES_TIMED_OUT] = "by the deadline",
        [COUNT_REPLIES_ENDED] = "by an end or a restart",
        [COUNT_REPLIES_LATE] = "late replies",
        [COUNT_RESULTS_FETCHED] = "results fetched",
        [COUNT_CONVERTED_PENDING] = "converted states with pending replies",
        [COUNT_FIRED] = "timers fired",
        [COUNT_ANSWERED] = "answers handled",
        [COUNT_ANSWERED_AGAIN] = "answers for a job that was gone",
        [COUNT_RENEWED] = "leases renewed",
        [COUNT_GIVEN_UP] = "failures handled",
        [COUNT_JOBS_LEFT_FAILED] = "times jobs stayed as failed",
        [COUNT_ANSWERS_WAITED] = "answers waited for the quota",
        [COUNT_REFUSED] = "dead letters by a refusal",
        [COUNT_BLAMED] = "by a crash",
        [COUNT_RESENT] = "sent again",
        [COUNT_BESIDE_BUILDS] = "commands and ticks during a build",
        [COUNT_BESIDE_UNREADABLE] = "with an unreadable row",
        [COUNT_BESIDE_DUPLICATES] = "with an old duplicate",
        [COUNT_DUPLICATES_REJECTED] = "duplicates rejected",
        [COUNT_NOT_YET] = "commands told to try again",
        [COUNT_CONVERTED_SEARCHES] = "converted states during a search for a crashing timer",
    };
    static_assert(sizeof names / sizeof names[0] == AUDIT_COUNTS_END, "every count needs a name");

    for (unsigned i = COUNTS; i < AUDIT_COUNTS_END; i++)
        if (machine_has_count(machine, i))
            printf("%s %" PRIu64 " %s", summary_separator(i), (uint64_t)counts[i], names[i]);
}

/* The number of seeds that must reach a case. Rarer cases are required only after more seeds. */
static unsigned count_seeds_min(unsigned count)
{
    enum { SEEDS_MIN = 16, LOCKS_SEEDS_MIN = 200, RARE_SEEDS_MIN = 400 };
    if (count >= COUNT_FIRED || count == COUNT_AFTER_NOT_YET) return LOCKS_SEEDS_MIN;

    const bool is_of_transfers = count >= COUNT_REPLIES_AT_ONCE || count == COUNT_RECALLED_KEYS;
    const bool is_rare = is_of_transfers || count == COUNT_CONVERTED_WAITING || count == COUNT_DURING_BACKFILL;
    return is_rare ? RARE_SEEDS_MIN : SEEDS_MIN;
}

/* Whether a run has missed an edge case. The last three counters of enum count are edge cases, too. */
static bool edge_cases_are_untested(const char *machine, const _Atomic uint64_t *counts, uint64_t seeds)
{
    static_assert(COUNT_OVER_QUOTA + 3 == COUNTS, "machine_has_count() must know each of them");

    bool is_untested = false;
    for (unsigned i = COUNT_OVER_QUOTA; i < AUDIT_COUNTS_END; i++)
        is_untested |= machine_has_count(machine, i) && counts[i] == 0 && seeds >= count_seeds_min(i);

    if (is_untested) printf("a count of the machine is 0: that case is untested\n");
    return is_untested;
}

/* Whether no watcher has seen an event or a command of the locks. */
static bool watches_are_untested(const char *machine, const _Atomic uint64_t *counts, uint64_t seeds)
{
    enum { SEEDS_MIN = 8 };
    const bool is_untested = strcmp(machine, AUDIT_LOCKS) == 0 && seeds >= SEEDS_MIN && counts[COUNT_WATCHED] == 0;
    if (is_untested) printf("no item was watched, so watches are untested\n");
    return is_untested;
}

bool audit_is_untested(const char *machine, const _Atomic uint64_t *counts, uint64_t seeds, bool has_second)
{
    /* Some edge cases need an upgrade. */
    if (has_second && edge_cases_are_untested(machine, counts, seeds)) return true;
    return watches_are_untested(machine, counts, seeds);
}
