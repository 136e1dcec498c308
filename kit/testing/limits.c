/* SPDX-License-Identifier: Apache-2.0 */
/* limits.c - reruns a test script against an entity state machine under tiny limits, and checks that every message
 * and job is accounted for. Thread: main.
 * Each command or tick gets a single turn, that is, one handler call, so messages wait while later lines run. Every
 * few lines the quota changes, a job of each queue loses its only attempt, and the runtime's lists are counted. */
#include <inttypes.h>
#include <stdarg.h>

#include "kit/testing/probes.h"

/* Average intervals: each line's seed decides at random. */
enum { LINES_PER_CHECK = 8, LINES_PER_QUIET_MOMENT = 32 };
#define QUOTA_AMPLE (UINT64_C(1) << 40)

struct limits_run {
    struct script_runner runner;
    struct limits_counts listed; /* by the last check */
    struct violation failure;
};

/* Format and run a line that is not part of the user's script. Returns false if the state machine has failed. */
__attribute__((format(printf, 2, 3))) static bool limits_run_format(struct limits_run *run, const char *format, ...)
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
    snprintf(run->failure.text, sizeof run->failure.text, "%s", text);
    run->failure.backtrace = run->runner.child.backtrace;
    return false;
}

static uint64_t limits_count_waiting(struct child_process *child)
{
    struct pb_list_waiting_response page = {0};
    uint64_t count = 0;
    do {
        (void)child_process_call(child, KIND_LIST_WAITING, &(struct pb_page_request){page.next}, &page);
        count += page.messages.count;
    } while (page.next != 0);
    return count;
}

/* One dead letter can represent several identical messages, so sum the copies. */
static uint64_t limits_count_dead_letters(struct child_process *child)
{
    struct pb_list_dead_letters_response page = {0};
    uint64_t count = 0;
    do {
        (void)child_process_call(child, KIND_LIST_DEAD_LETTERS, &(struct pb_page_request){page.next}, &page);
        for (struct pb_dead_letter dead_letter; pb_next(&page.dead_letters, &dead_letter);) count += dead_letter.copies;
    } while (page.next != 0);
    return count;
}

/* Call a function with the name of each queue. */
static void limits_visit_queues(struct limits_run *run, void (*visit)(struct limits_run *run, struct slice queue))
{
    struct pb_list_queues_response page = {0};
    struct buffer names = {0};
    do {
        (void)child_process_call(&run->runner.child, KIND_LIST_QUEUES, &(struct pb_page_request){page.next}, &page);
        for (struct pb_queue queue; pb_next(&page.queues, &queue);)
            kit_print(&names, "%.*s ", SLICE_WHOLE(queue.settings.queue));
    } while (page.next != 0);

    /* Visit only now, because each call to the child invalidates the previous response. */
    for (struct slice rest = slice_of_buffer(&names); rest.size > 0;) visit(run, slice_split(&rest, ' '));
    buffer_close(&names);
}

static uint64_t limits_count_queue(struct child_process *child, struct slice queue, bool failed)
{
    struct pb_list_jobs_response page = {0};
    uint64_t count = 0;
    do {
        (void)child_process_call(child, KIND_LIST_JOBS, &(struct pb_list_jobs_request){queue, failed, page.next},
                                 &page);
        count += page.jobs.count;
    } while (page.next != 0);
    return count;
}

static void limits_count_jobs(struct limits_run *run, struct slice queue)
{
    run->listed.jobs += limits_count_queue(&run->runner.child, queue, false);
    run->listed.failed_jobs += limits_count_queue(&run->runner.child, queue, true);
}

/* Make one job fail permanently: allow a single attempt, take the job as a worker, and let the lease expire. In a
 * script, "!" marks an operator's command, "." a verb of the runtime, and "+" advances the clock. */
static void limits_lose_job(struct limits_run *run, struct slice queue)
{
    if (!limits_run_format(run, "! .configure %.*s attempts=1", SLICE_WHOLE(queue))) return;
    if (!limits_run_format(run, ".take %.*s lease_ms=1", SLICE_WHOLE(queue))) return;
    (void)limits_run_format(run, "+ 1ms");
}

/* Count the items on the runtime's lists, and check that they account for all work that was ever created. */
static bool limits_check_lists(struct limits_run *run)
{
    struct child_process *child = &run->runner.child;
    struct limits_counts *listed = &run->listed;

    uint64_t waiting = limits_count_waiting(child);
    *listed = (struct limits_counts){.caused = child_process_usage(child).caused,
                                     .settled = child_process_usage(child).settled,
                                     .dead_letters = limits_count_dead_letters(child)};
    limits_visit_queues(run, limits_count_jobs);
    if (child->pid == 0) return false; /* the state machine's process has died, so the counts are incomplete */

    /* Every message or job that was ever created is either settled or on exactly one list. */
    if (listed->caused == listed->settled + waiting + listed->jobs + listed->failed_jobs + listed->dead_letters)
        return true;

    snprintf(run->failure.text, sizeof run->failure.text,
             "lockstep's sums are wrong: of %" PRIu64 " messages and jobs, %" PRIu64 " are handled, %" PRIu64
             " wait, %" PRIu64 " are open jobs, %" PRIu64 " failed jobs, and %" PRIu64 " dead letters",
             listed->caused, listed->settled, waiting, listed->jobs, listed->failed_jobs, listed->dead_letters);
    return false;
}

/* Choose a quota that is ample, barely sufficient, or less than half of the usage, because the runtime behaves
 * differently in each case. */
static bool limits_change_quota(struct limits_run *run, uint64_t draw)
{
    uint64_t bytes = child_process_usage(&run->runner.child).bytes;
    const uint64_t quotas[] = {QUOTA_AMPLE, QUOTA_AMPLE, bytes + 1, bytes / 3 + 1};
    return limits_run_format(run, "! .limits quota=%" PRIu64, quotas[draw % (sizeof quotas / sizeof quotas[0])]);
}

/* Raise the limits and let all waiting messages be delivered. Fails if any message remains. */
static bool limits_lift(struct limits_run *run)
{
    run->runner.leaves_waiting = false;
    if (!limits_run_format(run, "! .limits quota=%" PRIu64 " turns=10000", QUOTA_AMPLE)) return false;
    return child_process_usage(&run->runner.child).waiting_messages == 0 ||
           limits_fail(run, "lockstep leaves messages waiting, though the limits were lifted");
}

/* Allow one turn per command or tick, and stop the script runner from delivering the rest between lines. */
static bool limits_impose(struct limits_run *run)
{
    run->runner.leaves_waiting = true;
    return limits_run_format(run, "! .limits turns=1");
}

/* Run one line of the script. The line's seed decides which disturbance follows, so the choice survives shrinking. */
static bool limits_run_line(struct limits_run *run, const struct script_line *line, struct limits_counts *counts)
{
    struct script_runner *runner = &run->runner;
    size_t at = HISTORY_COUNT(*runner);
    if (!script_runner_run_line(runner, line->text)) return false;

    /* A command that the quota rejects must have no events and no effect on the state. */
    for (const struct interaction *interactions = HISTORY(*runner); at < HISTORY_COUNT(*runner); at++) {
        if (interaction_result(&interactions[at]).number != LOCKSTEP_OVER_QUOTA) continue;
        counts->refusals++;
        if (interaction_result(&interactions[at]).body.size != 0 ||
            !slice_equals(BYTES_OF(interactions[at].state.hash), BYTES_OF(interactions[at - 1].state.hash)))
            return limits_fail(run,
                               "lockstep has rejected the command for the quota, and the command has had an effect");
    }
    if (script_runner_has_waiting(runner)) counts->lines_with_waiting++;

    /* Some invariants hold only when no message is waiting, so create such a moment now and then. A remainder of 1
     * never coincides with the check below. */
    if (runner->machine->info.has_invariant && line->seed % LINES_PER_QUIET_MOMENT == 1)
        return limits_lift(run) && limits_impose(run);

    if (line->seed % LINES_PER_CHECK != 0) return runner->child.pid != 0;
    limits_visit_queues(run, limits_lose_job);
    return limits_check_lists(run) && limits_change_quota(run, line->seed / LINES_PER_CHECK);
}

bool limits_hold(const struct recording *recording, struct violation *ret)
{
    struct limits_run run = {0};
    struct limits_counts ignored = {0};
    struct limits_counts *counts = recording->limits_counts != NULL ? recording->limits_counts : &ignored;

    bool holds = script_runner_open_test(&run.runner, recording->runner.machine, true) && limits_impose(&run);

    /* failure.line_count is the cursor, so a failure records how many lines reproduce it. */
    while (holds && run.runner.broken[0] == 0 && run.failure.line_count < recording->line_count)
        holds = limits_run_line(&run, &SCRIPT_LINES(*recording->script)[run.failure.line_count++], counts);
    holds = holds && limits_lift(&run) && limits_check_lists(&run);

    if (run.runner.broken[0] != 0) holds = limits_fail(&run, run.runner.broken);
    if (run.runner.child.pid == 0) holds = limits_fail(&run, run.runner.child.failure);
    run.failure.is_hang = run.runner.child.has_hung;
    if (!holds) *ret = run.failure;

    counts->caused += run.listed.caused;
    counts->settled += run.listed.settled;
    counts->jobs += run.listed.jobs;
    counts->failed_jobs += run.listed.failed_jobs;
    counts->dead_letters += run.listed.dead_letters;

    script_runner_close(&run.runner);
    return holds;
}
