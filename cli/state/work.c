/* SPDX-License-Identifier: Apache-2.0 */
/* work.c - `lockstep work`: takes jobs from a queue, runs a program for each, and reports the program's answer.
 * Thread: main.
 *
 * A *task* is a job that this worker has taken, together with the process that runs it. The job is reserved by a
 * *lease*: if the worker stops renewing it, the cluster offers the job to another worker. Each iteration of the loop
 * waits for output or signals, advances all tasks, and takes new jobs for the free slots. The answers and
 * renewals of an iteration are sent together, so that they share a log entry. The loop waits for all its calls.
 *
 * The worker survives cluster outages. It resends an answer until the cluster accepts it, which is safe because only
 * the first answer counts (BG2). An idle worker only sends queries, so the log does not grow.
 *
 * A successful program is never reported as failed, because the job would run again. Output that is invalid, or that
 * the cluster rejects, is reported as a dead letter instead. */
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/param.h>
#include <sys/signalfd.h>
#include <unistd.h>

#include "proto/api/shard_map.h"
#include "base/text.h"
#include "cli/state/entity_client.h"
#include "cli/state/work_program.h"
#include "lockstep/entity.h"
#include "lockstep/state.h"

enum { WORK_PARALLEL_MAX = 256, WORK_ROUND_MS = 100, WORK_POLL_MS = 1000, WORK_AVOID_MS = 10000, FAIL_WHY_BYTES = 200 };

/* How much of an output is kept as a dead letter. The second size fits into the lowest limits.command. */
enum { DEAD_LETTER_BYTES_MAX = 90000, DEAD_LETTER_BYTES_SHORT = 640 };

/* A rejected answer is resent as a dead letter, and after this many rejections as a short one. If that is rejected too,
 * the worker gives up. */
enum { REFUSALS_BEFORE_SHORT = 2 };

/* Renew a lease well before it expires, which leaves time to retry. */
enum { RENEWALS_PER_LEASE = 3 };

/* Messages are often in transit for a moment, so --drain explains only a longer wait. */
enum { BUSY_POLLS_BEFORE_NOTE = 10 };

static_assert((int)LINE_BYTES_MAX > LOCKSTEP_WORK_BYTES_MAX, "a managed machine gets no truncated output as an answer");

enum { EXEC, PARALLEL, LEASE, LIMIT, COUNT, DRAIN };
static const struct cli_flag flags[] = {
    [EXEC] = {"exec", "COMMAND", "the shell command to run for each job; required"},
    [PARALLEL] = {"parallel", "N", "number of jobs to run concurrently; default: 1"},
    [LEASE] = {"lease", "TIME", "how long a job stays reserved if this worker dies; default: 30s"},
    [LIMIT] = {"limit", "TIME", "kill a program that runs longer than this, and fail the attempt"},
    [COUNT] = {"count", "N", "exit after N jobs, done or failed"},
    [DRAIN] = {"drain", NULL, "exit when the queue has no open job, and no message is in transit"},
    {NULL, NULL, NULL},
};

/* A job that this worker has taken. */
struct task {
    struct work *work;
    struct pb_job job;
    uint64_t renew_at_ns; /* when to renew the lease */
    uint64_t started_ns;
    unsigned refusals;               /* how often the cluster has rejected the answer */
    char remark[FAIL_WHY_BYTES];     /* why the output is sent as a dead letter; "" = it is sent as an answer */
    struct pb_finish_request answer; /* while it is being sent */
    char *answer_text;               /* NULL, or the memory to which `answer` points */
    bool is_over;                    /* nothing is left to report, so the task can be freed */
    struct work_program program;
    char bytes[]; /* `job` points here */
};

/* What --drain knows about work that is not a job yet. */
struct activity {
    bool is_idle;       /* no message is undelivered, and no bucket is moving */
    uint64_t changes;   /* grows whenever a message or a job reaches or leaves a shard */
    uint64_t placement; /* a hash of how many buckets each shard serves */
};

struct work {
    const struct cli *cli;
    struct entity_client *entities;
    struct lockstep_watch *watch; /* closed with the client */
    bool is_watching, has_seen_jobs, has_named_queues;
    bool may_not_list_queues; /* the permission of the worker is limited to its queue */
    bool is_denied;           /* running programs may finish, but their results cannot be reported */
    uint64_t parallel, lease_ns, limit_ns;
    uint64_t jobs_left;                    /* that may still be taken; 0 = the worker ends with its last task */
    uint64_t poll_ns;                      /* when to poll the queue next */
    struct activity activity;              /* --drain: before the current poll */
    uint64_t busy_polls;                   /* --drain: polls that found no job, but other activity */
    uint64_t unanswered;                   /* calls since the last answer of the cluster */
    uint32_t turn;                         /* selects the shard that is looked at first */
    uint64_t avoided_until_ns[SHARDS_MAX]; /* a shard that does not answer must not hold up the jobs of others */
    bool has_met_fence;                    /* a fenced shard has been logged already */
    int signals_fd, interruptions, exit_code;
    uint32_t calls_running; /* of the tasks */
    uint32_t task_count;
    struct task *tasks[WORK_PARALLEL_MAX];
};

/* Take no more jobs. The worker exits with this code once its running tasks have ended. */
static void work_give_up(struct work *work, int exit_code)
{
    work->jobs_left = 0;
    work->exit_code = exit_code;
}

/* Return whether the last call has a final result. If not, the caller must retry. Logs the start and end of an
 * outage. */
static bool work_check_result(struct work *work)
{
    const struct lockstep_result *result = &work->entities->result;
    bool is_final = result->error == LOCKSTEP_ESKIPPED || result->error == LOCKSTEP_EQUARANTINED ||
                    result->error == LOCKSTEP_EINVAL; /* such as an answer over limits.command */
    bool is_unreachable = result->error != 0 && !is_final;

    if (result->code == LOCKSTEP_FENCED) {
        if (!work->has_met_fence) fprintf(stderr, "lockstep: work: still trying: %s\n", result->text);
        work->has_met_fence = true;
        return false;
    }

    /* Retrying cannot fix a missing permission, so stop taking jobs. */
    if (result->error == LOCKSTEP_EDENIED) {
        if (!work->is_denied) work_give_up(work, cli_fail_result(work->cli, "work", result));
        work->is_denied = true;
        return false;
    }

    if (is_unreachable && work->unanswered == 0) fprintf(stderr, "lockstep: work: still trying: %s\n", result->text);
    if (!is_unreachable && work->unanswered > 0) fputs("lockstep: work: the cluster answers again\n", stderr);
    work->unanswered = is_unreachable ? work->unanswered + 1 : 0;
    return !is_unreachable;
}

/* Take the result of a task's call. Returns whether it is final; *ret_is_accepted says whether it is a success. */
static bool work_take_result(struct work *work, enum pb_kind kind, const struct lockstep_result *result,
                             bool *ret_is_accepted)
{
    work->calls_running--;
    *ret_is_accepted = entity_take_result(work->entities, kind, result) == EXIT_OK;
    return work_check_result(work);
}

/* --- the end of a job --- */

struct task_end {
    const char *outcome;         /* done, dead_letter, late, failed or unreported */
    struct slice answer, fields; /* answer.bytes 0 = none */
    char why[2 * WHY_BYTES];
};

static void task_print(const struct cli *cli, const struct pb_job *job, const struct task_end *end)
{
    if (cli->json) {
        Output__Job *output = output_job(job);
        output->outcome = end->outcome;
        output->answer = output_slice(end->answer);
        output->why = output_bytes(end->why, strlen(end->why));
        output_print(output);
        return;
    }
    job_print(stdout, job);
    struct slice result = end->answer.size > 0 ? end->answer : slice_of(end->outcome);
    fputs(" -> ", stdout);
    show_word(stdout, (const uint8_t *)result.data, result.size);
    entity_text_print_fields(stdout, end->fields);
    printf("%s%s\n", end->why[0] != 0 ? ": " : "", end->why);
    fflush(stdout);
}

/* The cluster was told that the program has failed. Print when the job will be retried. */
static void task_failure_reported(void *context, const struct lockstep_result *result)
{
    struct task *task = context;
    struct work *work = task->work;
    struct task_end end = {.outcome = "failed", .answer = slice_of(""), .fields = slice_of("")};
    char why[FAIL_WHY_BYTES];
    bool is_accepted;
    if (!work_take_result(work, KIND_FAIL, result, &is_accepted)) return;

    const uint64_t again_ms = work->entities->response.fail_response.again_ms;
    snprintf(why, sizeof why, "%.*s", FAIL_WHY_BYTES - 1, task->program.failure);
    task->is_over = true;

    if (!is_accepted)
        snprintf(end.why, sizeof end.why, "%s; %.255s", why, work->entities->result.text);
    else if (again_ms == 0)
        snprintf(end.why, sizeof end.why, "%s; that was the last attempt", why);
    else
        snprintf(end.why, sizeof end.why, "%s; the next attempt is in %g s", why, (double)again_ms / 1000);
    task_print(work->cli, &task->job, &end);

    /* Stop if the program cannot be started at all. Otherwise a mistyped --exec would use up the attempts of every
     * job in the queue. */
    if (task->program.advice != NULL && work->exit_code == EXIT_OK)
        work_give_up(work, cli_fail(work->cli, EXIT_FAILED, "--exec", task->program.advice, "'%.200s' cannot be run",
                                    work->cli->values[EXEC]));
}

/* For a managed state machine, the output is the answer. A truncated output is sent as text and not as data, so that
 * an operator cannot resend it as if it were the real answer. */
static void task_answer_bytes(struct task *task, struct pb_finish_request *ret)
{
    const struct work_program *program = &task->program;
    if (task->refusals < REFUSALS_BEFORE_SHORT)
        ret->data = (struct slice){program->output, program->output_bytes};
    else
        ret->fields = (struct slice){program->output, MIN(program->output_bytes, DEAD_LETTER_BYTES_SHORT)};
    ret->dead_letter = slice_of(task->remark);
}

/* Fill in the answer for an entity. Returns the memory to which the answer points, for free(); may be NULL. */
static char *task_answer(struct task *task, struct pb_finish_request *ret)
{
    const struct work_program *program = &task->program;
    const bool is_short = task->refusals >= REFUSALS_BEFORE_SHORT;
    const size_t bytes_max = is_short ? DEAD_LETTER_BYTES_SHORT : DEAD_LETTER_BYTES_MAX;

    const char *flaw = NULL;
    if (program->is_truncated)
        flaw = "too long";
    else if (strlen(program->output) != program->output_bytes)
        flaw = "with a zero byte";

    char why[WHY_BYTES];
    const char *line = program->output + text_mark_bytes(program->output, program->output_bytes);
    char *text = flaw == NULL && !is_short ? entity_text_from_line(line, why) : NULL;
    if (text == NULL && task->remark[0] == 0) strcpy(task->remark, flaw != NULL ? flaw : "not NAME=VALUE");

    /* Keep the message form if possible, so that a dead letter can be resent once the state machine is fixed. */
    struct scan scan = text != NULL ? scan_of(text, strlen(text), why)
                                    : scan_of(program->output, MIN(program->output_bytes, bytes_max), why);
    ret->message = text != NULL ? scan_word(&scan) : slice_of(program->output_bytes > bytes_max ? "(truncated)" : "");
    ret->fields = scan_rest(&scan);
    ret->dead_letter = slice_of(task->remark);
    return text;
}

/* The work is done, but the cluster will not learn that. The user needs the answer to end the job by hand. */
static void task_print_unreported(const struct work *work, const struct task *task, const char *why)
{
    struct task_end end = {.outcome = "unreported", .answer = slice_of(""), .fields = slice_of("")};
    char output[FAIL_WHY_BYTES];
    if (task->program.pid != 0 || task->program.failure[0] != 0) return;

    text_printable(output, sizeof output, task->program.output, strcspn(task->program.output, "\n"));
    snprintf(end.why, sizeof end.why, "%.200s; the program has succeeded, and printed '%s'", why, output);
    task_print(work->cli, &task->job, &end);
}

/* Print the outcome of the program's answer. Unless the task is over, the answer is sent again: unchanged after an
 * outage, or as a dead letter after a rejection. */
static void task_answer_reported(void *context, const struct lockstep_result *result)
{
    struct task *task = context;
    struct work *work = task->work;
    const struct entity_client *entities = work->entities;
    const struct pb_finish_request *answer = &task->answer;
    struct task_end end = {.outcome = "done"};
    bool is_accepted;
    if (!work_take_result(work, KIND_FINISH, result, &is_accepted)) return;

    const struct slice why = entities->response.finish_response.dead_letter;
    if (entities->result.code == LOCKSTEP_ABSENT) {
        end = (struct task_end){.outcome = "late", .why = "the job had ended already"};
    } else if (!is_accepted) {
        if (task->remark[0] == 0)
            text_printable(task->remark, sizeof task->remark, entities->result.text, strlen(entities->result.text));
        task->refusals++;
        if (task->refusals <= REFUSALS_BEFORE_SHORT) return;

        task_print_unreported(work, task, "the cluster rejects the answer for this job");
        task->is_over = true;
        return;
    } else if (why.size > 0) {
        end.outcome = "dead_letter";
        snprintf(end.why, sizeof end.why, "a dead letter: %.*s", SLICE_WHOLE(why));
    }

    if (task->remark[0] == 0) {
        end.answer = answer->data.size > 0 ? answer->data : answer->message;
        end.fields = answer->fields;
    } else {
        end.answer = slice_of("");
        end.fields = slice_of("");
    }
    task_print(work->cli, &task->job, &end);
    task->is_over = true;
}

/* Start to report a program that has exited. A job with an origin belongs to an entity and is answered with a message;
 * any other job is answered with raw bytes. */
static void task_report(struct work *work, struct task *task)
{
    const struct slice queue = slice_of(work->cli->words[0]);
    const struct slice why = {task->program.failure, strnlen(task->program.failure, FAIL_WHY_BYTES - 1)};
    work->calls_running++;
    if (why.size > 0) {
        ENTITY_CALL_START(work->entities, KIND_FAIL, task_failure_reported, task,
                          &(struct pb_fail_request){queue, task->job.id, task->job.attempt, why});
        return;
    }

    task->answer = (struct pb_finish_request){.queue = queue, .id = task->job.id};
    if (task->job.origin.size > 0)
        task->answer_text = task_answer(task, &task->answer);
    else
        task_answer_bytes(task, &task->answer);
    ENTITY_CALL_START(work->entities, KIND_FINISH, task_answer_reported, task, &task->answer);
}

/* --- running jobs --- */

static uint32_t work_lease_ms(const struct work *work)
{
    return (uint32_t)(work->lease_ns / LOCKSTEP_MILLISECONDS(1));
}

/* If the lease is lost, the program keeps running, because its answer may still arrive first. */
static void task_lease_renewed(void *context, const struct lockstep_result *result)
{
    struct task *task = context;
    bool is_accepted;
    if (work_take_result(task->work, KIND_RENEW, result, &is_accepted))
        task->renew_at_ns = is_accepted ? cli_now_ns() + task->work->lease_ns / RENEWALS_PER_LEASE : UINT64_MAX;
}

static void task_renew_lease(struct work *work, struct task *task)
{
    const struct pb_renew_request renewal = {slice_of(work->cli->words[0]), task->job.id, task->job.attempt,
                                             work_lease_ms(work)};
    work->calls_running++;
    ENTITY_CALL_START(work->entities, KIND_RENEW, task_lease_renewed, task, &renewal);
}

/* Collect the program's output, enforce --limit, and start to renew the lease or to report the result. */
static void task_advance(struct work *work, struct task *task)
{
    work_program_advance(&task->program);
    if (task->program.pid == 0 && work->is_denied) {
        task_print_unreported(work, task, "the worker lacks a permission");
        task->is_over = true;
    } else if (task->program.pid == 0) {
        task_report(work, task);
    } else {
        if (cli_now_ns() - task->started_ns > work->limit_ns)
            work_program_kill(&task->program, "the program ran longer than --limit");
        if (!work->is_denied && cli_now_ns() >= task->renew_at_ns) task_renew_lease(work, task);
    }
}

/* The calls run concurrently, so an outage delays the handling of signals and time limits by only one timeout. */
static void work_advance_tasks(struct work *work)
{
    for (uint32_t i = 0; i < work->task_count; i++) task_advance(work, work->tasks[i]);
    while (work->calls_running > 0) (void)lockstep_client_poll(work->entities->client, -1);

    /* Iterate backwards, because a finished task is replaced by the last one. */
    for (uint32_t i = work->task_count; i-- > 0;) {
        struct task *task = work->tasks[i];
        free(task->answer_text);
        task->answer_text = NULL;
        if (!task->is_over) continue;

        free(task);
        work->tasks[i] = work->tasks[--work->task_count];
        work->poll_ns = 0;
    }
}

/* After its lease expires, a job may be delivered again to the worker that is still running it. Adopt the new
 * attempt instead of starting a second program. */
static bool work_renew_task(struct work *work, const struct pb_job *job)
{
    for (uint32_t i = 0; i < work->task_count; i++) {
        struct task *task = work->tasks[i];
        if (!slice_equals(task->job.id, job->id)) continue;
        task->job.attempt = job->attempt;
        task->renew_at_ns = cli_now_ns() + work->lease_ns / RENEWALS_PER_LEASE;
        return true;
    }
    return false;
}

static int task_start(struct work *work, const struct pb_job *job)
{
    if (work_renew_task(work, job)) return EXIT_OK;

    struct task *task = calloc(1, sizeof *task + pb_bytes(job));
    if (task == NULL) return cli_fail(work->cli, EXIT_FAILED, "work", "", "out of memory");

    /* The job points into a reply that the next call overwrites. Encoding and decoding it makes a deep copy. */
    (void)pb_read(slice_between(task->bytes, pb_write(task->bytes, job)), &task->job);
    task->work = work;
    task->started_ns = cli_now_ns();
    task->renew_at_ns = task->started_ns + work->lease_ns / RENEWALS_PER_LEASE;

    work_program_start(&task->program, work->cli->values[EXEC], &task->job);
    work->tasks[work->task_count++] = task;
    work->jobs_left--;
    return EXIT_OK;
}

/* --- taking jobs --- */

static uint64_t work_capacity(const struct work *work)
{
    return MIN(work->parallel - work->task_count, work->jobs_left);
}

/* Lease as many jobs as there are free slots, and start their programs. */
static int work_take_jobs(struct work *work)
{
    struct entity_client *entities = work->entities;
    int rc = ENTITY_CALL(
        entities, KIND_TAKE, NULL,
        &(struct pb_take_request){slice_of(work->cli->words[0]), (uint32_t)work_capacity(work), work_lease_ms(work)});
    if (!work_check_result(work)) return EXIT_OK; /* jobs in a lost reply return when their lease ends */
    if (rc != EXIT_OK)
        return cli_fail(work->cli, rc, "work", "see 'lockstep status'", "no job could be taken: %s",
                        entities->result.text);

    work->poll_ns = 0;
    for (struct pb_job job;
         rc == EXIT_OK && work_capacity(work) > 0 && pb_next(&entities->response.take_response.jobs, &job);)
        rc = task_start(work, &job);
    return rc;
}

static void work_woken(void *context, const struct lockstep_event *event)
{
    (void)event;
    ((struct work *)context)->poll_ns = 0;
}

static void work_watch_ended(void *context, const struct lockstep_result *result)
{
    (void)result;
    ((struct work *)context)->is_watching = false;
}

/* A queue event only triggers an early poll, so a missed event cannot lose a job. */
static void work_watch_queue(struct work *work)
{
    char name[2 * LOCKSTEP_WORD_BYTES];
    snprintf(name, sizeof name, EVENT_QUEUE "%s", work->cli->words[0]);
    struct lockstep_watch_options options = {.size = sizeof options,
                                             .prefix = name,
                                             .prefix_bytes = strlen(name),
                                             .exact = true,
                                             .context = work,
                                             .event = work_woken,
                                             .ended = work_watch_ended};

    lockstep_watch_close(work->watch);
    work->watch = NULL;
    work->is_watching = lockstep_watch_open(work->entities->client, &options, &work->watch) == 0;
}

/* If the queue has never had a job, its name may be mistyped. Suggest the queues that do have jobs. */
static void work_name_other_queues(struct work *work)
{
    struct entity_client *entities = work->entities;
    char names[256] = "";
    if (work->may_not_list_queues) return;

    int rc = ENTITY_CALL(entities, KIND_LIST_QUEUES, NULL, &(struct pb_page_request){0});
    work->may_not_list_queues = entities->result.error == LOCKSTEP_EDENIED;
    if (rc != EXIT_OK) return;

    for (struct pb_queue queue; pb_next(&entities->response.list_queues_response.queues, &queue);) {
        const struct slice name = queue.settings.queue;
        if (queue.jobs == 0) continue;
        if (slice_is(name, work->cli->words[0])) return; /* the first job has just come */
        text_append(names, sizeof names, "%s%.*s", names[0] != 0 ? ", " : "", SLICE_SHOWN(name));
    }

    work->has_named_queues = names[0] != 0;
    if (work->has_named_queues)
        fprintf(stderr, "lockstep: work: the queue %s has no jobs, but these queues have: %s\n", work->cli->words[0],
                names);
}

/* Take jobs from the shard selected by entity_client_visit(), and add its open jobs to *jobs. A shard that does not
 * respond counts as one job, so that --drain does not mistake it for empty. */
static int work_poll_shard(struct work *work, uint64_t *jobs)
{
    struct entity_client *entities = work->entities;
    const struct pb_queue *queue = &entities->response.queue;
    bool is_read =
        ENTITY_CALL(entities, KIND_GET_QUEUE, NULL, &(struct pb_queue_name){slice_of(work->cli->words[0])}) == EXIT_OK;
    if (work_check_result(work) && !is_read)
        return cli_fail(work->cli, EXIT_FAILED, "work", "", "%s", entities->result.text);

    *jobs += is_read ? queue->jobs : 1;
    work->has_seen_jobs |= is_read && queue->jobs > 0;
    return is_read && queue->waiting > 0 ? work_take_jobs(work) : EXIT_OK;
}

/* Ask all shards for work that could still create a job. After a failed call, the result is not idle. */
static struct activity work_read_activity(struct work *work, bool has_shards)
{
    struct entity_client *entities = work->entities;
    const struct pb_usage *usage = &entities->response.usage;
    const struct pb_shard_state *shard = &entities->response.shard_state;
    const struct activity busy = {.is_idle = false};
    struct activity activity = {0};
    uint32_t served = 0;

    for (uint32_t nth = 0; entity_client_visit(entities, nth); nth++) {
        if (ENTITY_CALL(entities, KIND_GET_USAGE, NULL, &(struct pb_empty){0}) != EXIT_OK) return busy;
        if (usage->waiting_messages > 0) return busy;
        if (!has_shards) continue;
        activity.changes += usage->caused + usage->settled;

        if (ENTITY_CALL(entities, KIND_GET_SHARD_STATE, NULL, &(struct pb_empty){0}) != EXIT_OK) return busy;
        if (shard->outbox_messages > 0) return busy;
        served += shard->buckets;
        activity.placement = activity.placement * (BUCKETS + 1) + shard->buckets;
    }

    /* No shard counts the jobs and messages of a moving bucket. */
    activity.is_idle = !has_shards || served == BUCKETS;
    return activity;
}

/* Whether --drain may exit after a poll that has found no job. The shards are asked in turn, so a message or a bucket
 * can slip past a single round. They must therefore be idle before and after the poll, with no change in between.
 * Source: Mattern, "Algorithms for distributed termination detection" (1987). */
static bool work_is_drained(struct work *work, bool has_shards)
{
    const struct activity before = work->activity;
    const struct activity after = work_read_activity(work, has_shards);
    work->entities->shard = NULL;
    work->activity.is_idle = false;

    if (work->entities->result.error == LOCKSTEP_EDENIED) {
        if (has_shards)
            work_give_up(work,
                         cli_fail(work->cli, EXIT_REFUSED, "work", "with shards, --drain needs the permission \"read\"",
                                  "the queue is empty, but more jobs may be on their way between shards"));
        return !has_shards;
    }

    if (after.is_idle && !before.is_idle) {
        work->activity = after;
        work->poll_ns = 0;
        return false;
    }
    if (after.is_idle && after.changes == before.changes && after.placement == before.placement) return true;

    if (++work->busy_polls == BUSY_POLLS_BEFORE_NOTE)
        fputs("lockstep: work: waiting for messages or buckets in transit, which may bring more jobs\n", stderr);
    return false;
}

/* Poll the queue. Each poll starts at a different shard, so that no shard starves. */
static int work_poll(struct work *work)
{
    struct entity_client *entities = work->entities;
    uint64_t jobs = 0;
    uint32_t shards = 0;
    int rc = EXIT_OK;

    if (!work->is_watching) work_watch_queue(work);
    work->poll_ns = cli_now_ns() + LOCKSTEP_MILLISECONDS(WORK_POLL_MS);

    while (entity_client_visit(entities, shards)) shards++; /* the watch keeps the map up to date */
    work->turn++;
    for (uint32_t i = 0; rc == EXIT_OK && i < shards && work_capacity(work) > 0; i++) {
        uint32_t nth = (work->turn + i) % shards;
        if (shards > 1 && cli_now_ns() < work->avoided_until_ns[nth]) {
            jobs++;
            continue;
        }

        (void)entity_client_visit(entities, nth);
        rc = work_poll_shard(work, &jobs);
        if (work->unanswered > 0) work->avoided_until_ns[nth] = cli_now_ns() + LOCKSTEP_MILLISECONDS(WORK_AVOID_MS);
    }
    entities->shard = NULL;
    if (jobs > 0) work->activity.is_idle = false;
    if (rc != EXIT_OK || jobs > 0) return rc;

    if (!work->has_seen_jobs && !work->has_named_queues) work_name_other_queues(work);
    if (work->cli->values[DRAIN] != NULL && work_is_drained(work, shards > 1)) {
        work->jobs_left = 0;
        if (!work->has_seen_jobs && !work->has_named_queues && !work->cli->json)
            fprintf(stderr, "the queue %s has no jobs\n", work->cli->words[0]);
    }
    return EXIT_OK;
}

/* --- the loop --- */

static bool work_poll_is_due(const struct work *work)
{
    return work_capacity(work) > 0 && cli_now_ns() >= work->poll_ns;
}

/* Handle pending signals. The first interruption stops the taking of jobs, and the second ends work_loop(). SIGCHLD
 * only serves to wake the poll. */
static void work_read_signals(struct work *work)
{
    for (struct signalfd_siginfo info; read(work->signals_fd, &info, sizeof info) == (ssize_t)sizeof info;) {
        if (info.ssi_signo == SIGCHLD) continue;
        work->jobs_left = 0;
        if (work->interruptions++ == 0 && work->task_count > 0)
            fputs("lockstep: work: finishing the running jobs; a second signal kills them\n", stderr);
    }
}

/* Sleep until there is a signal, program output or client activity. The sleep lasts at most WORK_ROUND_MS, because
 * leases and time limits have no timers of their own. */
static void work_wait(struct work *work)
{
    struct lockstep_client *client = work->entities->client;
    struct pollfd fds[2 + WORK_PARALLEL_MAX] = {{.fd = work->signals_fd, .events = POLLIN},
                                                {.fd = lockstep_client_fd(client), .events = POLLIN}};
    for (uint32_t i = 0; i < work->task_count; i++)
        fds[2 + i] = (struct pollfd){.fd = work->tasks[i]->program.output_fd, .events = POLLIN};

    int wait_ms = work_poll_is_due(work) ? 0 : lockstep_client_timeout_ms(client);
    (void)poll(fds, 2 + work->task_count, wait_ms < 0 || wait_ms > WORK_ROUND_MS ? WORK_ROUND_MS : wait_ms);
    (void)lockstep_client_poll(client, 0);
    work_read_signals(work);
}

/* Kill the remaining programs after a second signal, and print the answers that the cluster has not received. */
static int work_abandon_tasks(struct work *work)
{
    for (uint32_t i = 0; i < work->task_count; i++) {
        task_print_unreported(work, work->tasks[i], "the worker was interrupted");
        work_program_kill(&work->tasks[i]->program, "interrupted");
        free(work->tasks[i]);
    }
    return cli_fail(work->cli, EXIT_FAILED, "work", "they are offered again when their leases end",
                    "jobs were left unfinished");
}

static int work_loop(struct entity_client *entities)
{
    struct work *work = entities->context;
    work->entities = entities;
    if (work->cli->terminal && !work->cli->json)
        printf("taking the jobs of %s; press Ctrl-C to stop\n", work->cli->words[0]);

    while ((work->jobs_left > 0 || work->task_count > 0) && work->interruptions < 2) {
        work_wait(work);
        work_advance_tasks(work);
        if (ferror(stdout)) work->jobs_left = 0;
        int rc = work_poll_is_due(work) ? work_poll(work) : EXIT_OK;
        if (rc != EXIT_OK) work_give_up(work, rc);
    }

    return work->task_count > 0 ? work_abandon_tasks(work) : work->exit_code;
}

static int work_read_flags(const struct cli *cli, struct work *work)
{
    if (!name_is_valid(cli->words[0]))
        return cli_fail(cli, EXIT_USAGE, "work", "a name has " NAME_FORM, "'%.60s' is not a queue name", cli->words[0]);
    if (cli->values[EXEC] == NULL || cli->values[EXEC][0] == 0)
        return cli_fail(cli, EXIT_USAGE, "work", "see 'lockstep help work' for usage", "--exec COMMAND is missing");

    int rc = cli_number(cli, PARALLEL, 1, WORK_PARALLEL_MAX, &work->parallel);
    if (rc == EXIT_OK) rc = cli_number(cli, COUNT, 1, UINT64_MAX, &work->jobs_left);
    if (rc == EXIT_OK) rc = cli_duration(cli, LEASE, LOCKSTEP_SECONDS(1), LOCKSTEP_HOURS(24), &work->lease_ns);
    if (rc == EXIT_OK) rc = cli_duration(cli, LIMIT, LOCKSTEP_MILLISECONDS(1), LOCKSTEP_HOURS(240), &work->limit_ns);
    return rc;
}

static int work_run(struct cli *cli)
{
    struct work work = {
        .cli = cli, .parallel = 1, .lease_ns = LOCKSTEP_SECONDS(30), .limit_ns = UINT64_MAX, .jobs_left = UINT64_MAX};
    int rc = work_read_flags(cli, &work);
    if (rc != EXIT_OK) return rc;

    work.signals_fd = cli_signals_open();
    if (work.signals_fd < 0) return cli_fail(cli, EXIT_FAILED, "work", "", "signalfd() failed");
    rc = entity_client_run(cli, work_loop, &work);
    close(work.signals_fd);
    return rc;
}

const struct command command_work = {
    .name = "work",
    .group = HELP_GROUP_DATA,
    .words = "QUEUE",
    .text = "run a worker that passes each job to your program",
    .details = "Takes jobs from QUEUE and runs your program once per job, renewing the job's lease while the "
               "program runs. On Ctrl-C or SIGTERM, running jobs finish before the worker exits.\n"
               "  lockstep work payments --exec ./charge.sh\n"
               "The program's environment contains JOB_ID and JOB_ATTEMPT. A job can run more than once, so pass "
               "JOB_ID to external services as an idempotency key.\n"
               "With a managed state machine, the program reads the job's bytes from standard input. Its standard "
               "output is the result, byte for byte.\n"
               "With entities, the program reads a line such as `charge cents=1999`. Its environment also contains "
               "JOB_ENTITY, JOB_MESSAGE, JOB_FIELDS (JSON), and one variable per field, such as FIELD_cents. The "
               "program prints either nothing or a message for the entity, such as `charged payment=5150` or "
               "`charged {\"payment\": 5150}`. Any other output becomes a dead letter, so write logs to standard "
               "error.\n"
               "If the program exits with a nonzero status, the job is retried with exponential backoff from 1 s to "
               "5 min, for a total of 20 attempts. Use 'lockstep jobs' to change these limits or to retry failed "
               "jobs.\n"
               "Exit status: 1 if the shell cannot run the program (status 126 or 127). Failed jobs do not affect "
               "the exit status.\n",
    .talks = true,
    .flags = flags,
    .run = work_run,
};
