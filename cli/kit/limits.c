/* SPDX-License-Identifier: Apache-2.0 */
/* limits.c - see limits.h. A command or a tick has a single turn, so messages wait while later lines are run. After
 * some lines the quota changes, a job of each queue loses its only attempt, and the lists are counted. */
#include "cli/kit/limits.h"

#include <inttypes.h>
#include <stdarg.h>

enum { LINES_PER_CHECK = 8 };
#define QUOTA_AMPLE (UINT64_C(1) << 40)

struct limits_run {
    struct script_runner runner;
    struct limits_counts listed; /* by the last check */
    struct limits_failure *failure;
};

/* Run a line of the kit's own. */
__attribute__((format(printf, 2, 3))) static bool limits_send(struct limits_run *run, const char *format, ...)
{
    char line[256];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(line, sizeof line, format, arguments);
    va_end(arguments);
    return script_runner_run_line(&run->runner, line);
}

static bool limits_fail(struct limits_run *run, const char *text)
{
    snprintf(run->failure->text, sizeof run->failure->text, "%s", text);
    return false;
}

/* The items of a list; a dead letter counts once for each copy. */
static uint64_t limits_count(struct limits_run *run, const char *query, const char *fields)
{
    struct buffer lines = {0};
    struct dead_letter_line dead_letter;
    uint64_t count = 0;
    (void)child_process_list(&run->runner.child, query, fields, &lines);
    for (struct word rest = word_of_buffer(&lines), line; entity_text_next_line(&rest, &line);)
        count +=
            strcmp(query, ".dead-letters") == 0 && dead_letter_line_read(line, &dead_letter) ? dead_letter.count : 1;
    buffer_close(&lines);
    return count;
}

/* Call a function with the name of each queue. */
static void limits_visit_queues(struct limits_run *run, void (*visit)(struct limits_run *run, struct word queue))
{
    struct buffer lines = {0};
    (void)child_process_list(&run->runner.child, ".queues", "", &lines);
    for (struct word rest = word_of_buffer(&lines), line; entity_text_next_line(&rest, &line);)
        visit(run, word_split(&line, ' '));
    buffer_close(&lines);
}

static void limits_count_jobs(struct limits_run *run, struct word queue)
{
    char query[2 * LOCKSTEP_WORD_BYTES];
    snprintf(query, sizeof query, ".jobs %.*s", WORD_WHOLE(queue));
    run->listed.jobs += limits_count(run, query, "");
    run->listed.failed_jobs += limits_count(run, query, "\"failed\":1");
}

/* A worker takes a job and dies. */
static void limits_lose_job(struct limits_run *run, struct word queue)
{
    (void)(limits_send(run, "! .configure %.*s attempts=1", WORD_WHOLE(queue)) &&
           limits_send(run, ".take %.*s lease_ms=1", WORD_WHOLE(queue)) && limits_send(run, "+ 1ms"));
}

static bool limits_check_lists(struct limits_run *run)
{
    struct child_process *child = &run->runner.child;
    struct limits_counts *listed = &run->listed;
    uint64_t waiting = limits_count(run, ".waiting", "");
    *listed = (struct limits_counts){.caused = child_process_usage(child, "caused"),
                                     .settled = child_process_usage(child, "settled"),
                                     .dead_letters = limits_count(run, ".dead-letters", "")};
    limits_visit_queues(run, limits_count_jobs);
    if (child->pid == 0) return false;
    if (listed->caused == listed->settled + waiting + listed->jobs + listed->failed_jobs + listed->dead_letters)
        return true;
    snprintf(run->failure->text, sizeof run->failure->text,
             "lockstep's sums are wrong: of %" PRIu64 " messages and jobs, %" PRIu64 " are handled, %" PRIu64
             " wait, %" PRIu64 " are open jobs, %" PRIu64 " failed jobs, and %" PRIu64 " dead letters",
             listed->caused, listed->settled, waiting, listed->jobs, listed->failed_jobs, listed->dead_letters);
    return false;
}

/* Y26: the state comes below its quota, just above, or above twice the quota. */
static bool limits_change_quota(struct limits_run *run, uint64_t draw)
{
    uint64_t bytes = child_process_usage(&run->runner.child, "bytes");
    const uint64_t quotas[] = {QUOTA_AMPLE, QUOTA_AMPLE, bytes + 1, bytes / 3 + 1};
    return limits_send(run, "! .limits quota=%" PRIu64, quotas[draw % (sizeof quotas / sizeof quotas[0])]);
}

static bool limits_run_line(struct limits_run *run, const struct script_line *line, struct limits_counts *counts)
{
    struct script_runner *runner = &run->runner;
    size_t at = ITEM_COUNT(struct interaction, runner->history);
    if (!script_runner_run_line(runner, line->text)) return false;
    for (const struct interaction *interactions = ITEMS(struct interaction, runner->history);
         at < ITEM_COUNT(struct interaction, runner->history); at++) {
        if (interaction_result(&interactions[at]).number != LOCKSTEP_OVER_QUOTA) continue;
        counts->refusals++;
        if (interaction_result(&interactions[at]).body.bytes != 0 ||
            !word_equal(BYTES_OF(interactions[at].state.hash), BYTES_OF(interactions[at - 1].state.hash)))
            return limits_fail(run,
                               "lockstep has refused the command for the quota, and the command has had an effect");
    }
    counts->lines_with_waiting += script_runner_has_waiting(runner);
    if (line->seed % LINES_PER_CHECK != 0) return runner->child.pid != 0;
    limits_visit_queues(run, limits_lose_job);
    return limits_check_lists(run) && limits_change_quota(run, line->seed / LINES_PER_CHECK);
}

static bool limits_lift(struct limits_run *run)
{
    run->runner.leaves_waiting = false;
    if (!limits_send(run, "! .limits quota=%" PRIu64 " turns=10000", QUOTA_AMPLE)) return false;
    return child_process_usage(&run->runner.child, "waiting_messages") == 0 ||
           limits_fail(run, "lockstep leaves messages waiting, though the limits were lifted");
}

bool limits_hold(const struct machine_under_test *machine, const struct buffer *script, size_t line_count,
                 struct limits_counts *counts, struct limits_failure *ret)
{
    struct limits_run run = {.failure = ret};
    *ret = (struct limits_failure){0};
    bool holds = script_runner_open_test(&run.runner, machine) && limits_send(&run, "! .limits turns=1");
    run.runner.leaves_waiting = true;
    while (holds && ret->line_count < line_count)
        holds = limits_run_line(&run, &SCRIPT_LINES(*script)[ret->line_count++], counts);
    holds = holds && limits_lift(&run) && limits_check_lists(&run);
    if (run.runner.child.pid == 0) holds = limits_fail(&run, run.runner.child.failure);
    counts->caused += run.listed.caused;
    counts->settled += run.listed.settled;
    counts->jobs += run.listed.jobs;
    counts->failed_jobs += run.listed.failed_jobs;
    counts->dead_letters += run.listed.dead_letters;
    script_runner_close(&run.runner);
    return holds;
}
