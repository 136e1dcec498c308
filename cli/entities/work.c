/* SPDX-License-Identifier: Apache-2.0 */
/* work.c - `lockstep work`: takes the jobs of a queue, runs a program for each, and sends the program's answer.
 * Thread: main. The worker outlives every outage of the cluster. It keeps an answer until the cluster has taken the answer,
 * which is safe because only the first answer counts (Y17). An idle worker only reads, so the log does not grow.
 * A job whose program has succeeded is never reported as failed, because it would run again. If the output is no answer, or
 * the cluster cannot take it, the output is sent as a dead letter. */
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/param.h>
#include <sys/signalfd.h>
#include <unistd.h>

#include "proto/api/shard_map.h"
#include "base/text.h"
#include "cli/entities/entity_client.h"
#include "cli/entities/work_program.h"
#include "lockstep/entity.h"
#include "lockstep/state.h"

enum { WORK_PARALLEL_MAX = 256, WORK_ROUND_MS = 100, WORK_LOOK_MS = 1000, WORK_AVOID_MS = 10000, FAIL_WHY_BYTES = 200 };

/* How much of an output is kept as a dead letter. The second size fits into the lowest limits.command. */
enum { DEAD_LETTER_BYTES_MAX = 90000, DEAD_LETTER_BYTES_SHORT = 640 };

static_assert((int)LINE_BYTES_MAX > LOCKSTEP_WORK_BYTES_MAX, "a managed machine gets no truncated output as an answer");

enum { EXEC, PARALLEL, LEASE, LIMIT, COUNT, DRAIN };
static const struct cli_flag flags[] = {
    [EXEC] = {"exec", "COMMAND", "the shell command that does a job"},
    [PARALLEL] = {"parallel", "N", "how many jobs run at the same time; default: 1"},
    [LEASE] = {"lease", "TIME", "how long a job stays with this worker if the worker dies; default: 30s"},
    [LIMIT] = {"limit", "TIME", "kill a program that runs longer, and let its job fail"},
    [COUNT] = {"count", "N", "exit after N jobs, done or failed"},
    [DRAIN] = {"drain", NULL, "exit when the queue has no open job"},
    {NULL, NULL, NULL},
};

/* A job that this worker has taken. */
struct task {
    struct pb_job job;
    uint64_t keep_ns; /* when the lease is prolonged next */
    uint64_t started_ns;
    unsigned refusals;           /* how often the cluster has not taken the answer */
    char remark[FAIL_WHY_BYTES]; /* why the output is sent as a dead letter; "" = it is sent as an answer */
    struct work_program program;
    char bytes[]; /* `job` points here */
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
    uint64_t look_ns;                      /* when the queue is looked at next */
    uint64_t unanswered;                   /* calls since the last answer of the cluster */
    uint32_t turn;                         /* selects the shard that is looked at first */
    uint64_t avoided_until_ns[SHARDS_MAX]; /* a shard that does not answer must not hold up the jobs of others */
    bool has_met_fence;
    int signals_fd, interruptions, exit_code;
    uint32_t task_count;
    struct task *tasks[WORK_PARALLEL_MAX];
};

static void work_give_up(struct work *work, int exit_code)
{
    work->jobs_left = 0;
    work->exit_code = exit_code;
}

/* Whether the last call has ended for good. */
static bool work_was_answered(struct work *work)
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
    if (result->error == LOCKSTEP_EDENIED) { /* K2 */
        if (!work->is_denied) work_give_up(work, cli_fail_result(work->cli, "work", result));
        work->is_denied = true;
        return false;
    }
    if (is_unreachable && work->unanswered == 0) fprintf(stderr, "lockstep: work: still trying: %s\n", result->text);
    if (!is_unreachable && work->unanswered > 0) fputs("lockstep: work: the cluster answers again\n", stderr);
    work->unanswered = is_unreachable ? work->unanswered + 1 : 0;
    return !is_unreachable;
}

/* --- the end of a job --- */

struct task_end {
    const char *outcome;        /* done, dead_letter, late, failed or unreported */
    struct word answer, fields; /* answer.bytes 0 = none */
    char why[2 * WHY_BYTES];
};

static void task_print(const struct cli *cli, const struct pb_job *job, const struct task_end *end)
{
    if (cli->json) {
        Output__Job *output = output_job(job);
        output->outcome = end->outcome;
        output->answer = output_word(end->answer);
        output->why = output_bytes(end->why, strlen(end->why));
        output_print(output);
        return;
    }
    job_print(stdout, job);
    struct word result = end->answer.bytes > 0 ? end->answer : word_of(end->outcome);
    fputs(" -> ", stdout);
    show_word(stdout, (const uint8_t *)result.text, result.bytes);
    entity_text_print_fields(stdout, end->fields);
    printf("%s%s\n", end->why[0] != 0 ? ": " : "", end->why);
    fflush(stdout);
}

/* Returns false if the cluster has to be told again. */
static bool task_report_failure(struct work *work, const struct task *task)
{
    char why[FAIL_WHY_BYTES];
    struct task_end end = {.outcome = "failed", .answer = word_of(""), .fields = word_of("")};
    snprintf(why, sizeof why, "%.*s", FAIL_WHY_BYTES - 1, task->program.failure);
    int rc = ENTITY_CALL(
        work->entities, KIND_FAIL, NULL,
        &(struct pb_fail_request){word_of(work->cli->words[0]), task->job.id, task->job.attempt, word_of(why)});
    const uint64_t again_ms = work->entities->response.fail_response.again_ms;
    if (!work_was_answered(work)) return false;
    if (rc != EXIT_OK)
        snprintf(end.why, sizeof end.why, "%s; %.255s", why, work->entities->result.text);
    else if (again_ms == 0)
        snprintf(end.why, sizeof end.why, "%s; that was the last attempt", why);
    else
        snprintf(end.why, sizeof end.why, "%s; the next attempt is in %g s", why, (double)again_ms / 1000);
    task_print(work->cli, &task->job, &end);
    if (task->program.advice != NULL && work->exit_code == EXIT_OK)
        work_give_up(work, cli_fail(work->cli, EXIT_FAILED, "--exec", task->program.advice, "'%.200s' cannot be run",
                                    work->cli->values[EXEC]));
    return true;
}

/* For a managed machine the output is the answer. If the cluster cannot take the output, a part is sent as a text, which no
 * operator can hand to the machine. */
static void task_answer_bytes(struct task *task, struct pb_finish_request *ret)
{
    const struct work_program *program = &task->program;
    if (task->refusals < 2)
        ret->data = (struct word){program->output, program->output_bytes};
    else
        ret->fields = (struct word){program->output, MIN(program->output_bytes, DEAD_LETTER_BYTES_SHORT)};
    ret->dead_letter = word_of(task->remark);
}

/* Fill in the answer for an entity. Returns the memory to which the answer points, for free(); may be NULL. */
static char *task_answer(struct task *task, struct pb_finish_request *ret)
{
    const struct work_program *program = &task->program;
    const char *flaw = program->is_truncated                              ? "too long"
                       : strlen(program->output) != program->output_bytes ? "with a zero byte"
                                                                          : NULL;
    char why[WHY_BYTES],
        *text = flaw == NULL && task->refusals < 2 ? entity_text_from_line(program->output, why) : NULL;
    if (text == NULL && task->remark[0] == 0) strcpy(task->remark, flaw != NULL ? flaw : "not NAME=VALUE");
    const size_t bytes_max = task->refusals < 2 ? DEAD_LETTER_BYTES_MAX : DEAD_LETTER_BYTES_SHORT;
    /* A dead letter that is a message can be sent again to a fixed machine. */
    struct scan scan = text != NULL ? scan_of(text, strlen(text), why)
                                    : scan_of(program->output, MIN(program->output_bytes, bytes_max), why);
    ret->message = text != NULL ? scan_word(&scan) : word_of(program->output_bytes > bytes_max ? "(truncated)" : "");
    ret->fields = scan_rest(&scan);
    ret->dead_letter = word_of(task->remark);
    return text;
}

/* The work is done, but the cluster will not learn that. The user needs the answer to end the job by hand. */
static void task_print_unreported(const struct work *work, const struct task *task, const char *why)
{
    struct task_end end = {.outcome = "unreported", .answer = word_of(""), .fields = word_of("")};
    char output[FAIL_WHY_BYTES];
    if (task->program.pid != 0 || task->program.failure[0] != 0) return;
    text_printable(output, sizeof output, task->program.output, strcspn(task->program.output, "\n"));
    snprintf(end.why, sizeof end.why, "%.200s; the program has succeeded, and printed '%s'", why, output);
    task_print(work->cli, &task->job, &end);
}

/* Returns false if the cluster has to be told again. */
static bool task_report_answer(struct work *work, struct task *task, const struct pb_finish_request *answer)
{
    struct entity_client *entities = work->entities;
    struct task_end end = {.outcome = "done"};
    int rc = ENTITY_CALL(entities, KIND_FINISH, NULL, answer);
    const struct word why = entities->response.finish_response.dead_letter;
    if (!work_was_answered(work)) return false;
    if (entities->result.code == LOCKSTEP_ABSENT) {
        end = (struct task_end){.outcome = "late", .why = "the job had ended already"};
    } else if (rc != EXIT_OK) {
        if (task->remark[0] == 0)
            text_printable(task->remark, sizeof task->remark, entities->result.text, strlen(entities->result.text));
        if (++task->refusals <= 2) return false;
        task_print_unreported(work, task, "the cluster refuses the answer for this job");
        return true;
    } else if (why.bytes > 0) {
        end.outcome = "dead_letter";
        snprintf(end.why, sizeof end.why, "a dead letter: %.*s", WORD_WHOLE(why));
    }
    end.answer = task->remark[0] != 0 ? word_of("") : answer->data.bytes > 0 ? answer->data : answer->message;
    end.fields = task->remark[0] == 0 ? answer->fields : word_of("");
    task_print(work->cli, &task->job, &end);
    return true;
}

static bool task_report(struct work *work, struct task *task)
{
    if (task->program.failure[0] != 0) return task_report_failure(work, task);
    struct pb_finish_request answer = {.queue = word_of(work->cli->words[0]), .id = task->job.id};
    char *text = task->job.origin.bytes > 0 ? task_answer(task, &answer) : NULL;
    if (task->job.origin.bytes == 0) task_answer_bytes(task, &answer);
    bool is_reported = task_report_answer(work, task, &answer);
    free(text);
    return is_reported;
}

/* --- running jobs --- */

static uint32_t work_lease_ms(const struct work *work)
{
    return (uint32_t)(work->lease_ns / LOCKSTEP_MILLISECONDS(1));
}

/* A program that has lost its lease goes on, because its answer may still be the first. */
static void task_keep(struct work *work, struct task *task)
{
    int rc = ENTITY_CALL(
        work->entities, KIND_RENEW, NULL,
        &(struct pb_renew_request){word_of(work->cli->words[0]), task->job.id, task->job.attempt, work_lease_ms(work)});
    if (work_was_answered(work)) task->keep_ns = rc == EXIT_OK ? cli_now_ns() + work->lease_ns / 3 : UINT64_MAX;
}

/* Returns whether the task is over. */
static bool task_advance(struct work *work, struct task *task, bool may_call)
{
    work_program_advance(&task->program);
    if (work->is_denied) task_print_unreported(work, task, "the worker lacks a permission");
    if (task->program.pid == 0) return work->is_denied || (may_call && task_report(work, task));
    if (cli_now_ns() - task->started_ns > work->limit_ns)
        work_program_kill(&task->program, "the program ran longer than --limit");
    if (may_call && !work->is_denied && cli_now_ns() >= task->keep_ns) task_keep(work, task);
    return false;
}

/* After a call without an answer the other tasks make no call in this round, so that signals and limits are still noticed. */
static void work_advance_tasks(struct work *work)
{
    uint64_t unanswered = work->unanswered;
    for (uint32_t i = work->task_count; i-- > 0;) {
        if (!task_advance(work, work->tasks[i], work->unanswered <= unanswered)) continue;
        free(work->tasks[i]);
        work->tasks[i] = work->tasks[--work->task_count];
        work->look_ns = 0;
    }
}

/* A job whose lease has ended may come to the worker that still has it. The program must not run a second time. */
static bool work_renew_task(struct work *work, const struct pb_job *job)
{
    for (uint32_t i = 0; i < work->task_count; i++) {
        struct task *task = work->tasks[i];
        if (!word_equals(task->job.id, job->id)) continue;
        task->job.attempt = job->attempt;
        task->keep_ns = cli_now_ns() + work->lease_ns / 3;
        return true;
    }
    return false;
}

static int task_start(struct work *work, const struct pb_job *job)
{
    if (work_renew_task(work, job)) return EXIT_OK;
    struct task *task = calloc(1, sizeof *task + pb_bytes(job));
    if (task == NULL) return cli_fail(work->cli, EXIT_FAILED, "work", "", "out of memory");
    (void)pb_read(word_between(task->bytes, pb_write(task->bytes, job)), &task->job);
    task->started_ns = cli_now_ns();
    task->keep_ns = task->started_ns + work->lease_ns / 3;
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

static int work_take_jobs(struct work *work)
{
    struct entity_client *entities = work->entities;
    int rc = ENTITY_CALL(
        entities, KIND_TAKE, NULL,
        &(struct pb_take_request){word_of(work->cli->words[0]), (uint32_t)work_capacity(work), work_lease_ms(work)});
    if (!work_was_answered(work)) return EXIT_OK; /* jobs in a lost reply return when their lease ends */
    if (rc != EXIT_OK)
        return cli_fail(work->cli, rc, "work", "see 'lockstep status'", "no job could be taken: %s",
                        entities->result.text);
    work->look_ns = 0;
    for (struct pb_job job;
         rc == EXIT_OK && work_capacity(work) > 0 && pb_next(&entities->response.take_response.jobs, &job);)
        rc = task_start(work, &job);
    return rc;
}

static void work_woken(void *context, const struct lockstep_event *event)
{
    (void)event;
    ((struct work *)context)->look_ns = 0;
}

static void work_watch_ended(void *context, const struct lockstep_result *result)
{
    (void)result;
    ((struct work *)context)->is_watching = false;
}

/* The queue's event only brings the next look forward, so a missed event loses no job. */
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

/* A worker whose queue has never had a job may have a mistyped name. */
static void work_name_other_queues(struct work *work)
{
    struct entity_client *entities = work->entities;
    char names[256] = "";
    if (work->may_not_list_queues) return;
    int rc = ENTITY_CALL(entities, KIND_LIST_QUEUES, NULL, &(struct pb_page_request){0});
    work->may_not_list_queues = entities->result.error == LOCKSTEP_EDENIED;
    if (rc != EXIT_OK) return;
    for (struct pb_queue queue; pb_next(&entities->response.list_queues_response.queues, &queue);) {
        const struct word name = queue.settings.queue;
        if (queue.jobs == 0) continue;
        if (word_is(name, work->cli->words[0])) return; /* the first job has just come */
        text_append(names, sizeof names, "%s%.*s", names[0] != 0 ? ", " : "", WORD_SHOWN(name));
    }
    work->has_named_queues = names[0] != 0;
    if (work->has_named_queues)
        fprintf(stderr, "lockstep: work: the queue %s has no jobs, but these queues have: %s\n", work->cli->words[0],
                names);
}

/* Take jobs from the shard that entity_client_visit() has chosen. *jobs rises by its open jobs, or by 1 if it does not answer. */
static int work_look_at_shard(struct work *work, uint64_t *jobs)
{
    struct entity_client *entities = work->entities;
    const struct pb_queue *queue = &entities->response.queue;
    bool is_read =
        ENTITY_CALL(entities, KIND_GET_QUEUE, NULL, &(struct pb_queue_name){word_of(work->cli->words[0])}) == EXIT_OK;
    if (work_was_answered(work) && !is_read)
        return cli_fail(work->cli, EXIT_FAILED, "work", "", "%s", entities->result.text);
    *jobs += is_read ? queue->jobs : 1;
    work->has_seen_jobs |= is_read && queue->jobs > 0;
    return is_read && queue->waiting > 0 ? work_take_jobs(work) : EXIT_OK;
}

/* Each look begins at another shard, so that no shard's jobs wait for ever. */
static int work_look(struct work *work)
{
    struct entity_client *entities = work->entities;
    uint64_t jobs = 0;
    uint32_t shards = 0;
    int rc = EXIT_OK;
    if (!work->is_watching) work_watch_queue(work);
    work->look_ns = cli_now_ns() + LOCKSTEP_MILLISECONDS(WORK_LOOK_MS);
    while (entity_client_visit(entities, shards)) shards++; /* the watch keeps the map up to date */
    work->turn++;
    for (uint32_t i = 0; rc == EXIT_OK && i < shards && work_capacity(work) > 0; i++) {
        uint32_t nth = (work->turn + i) % shards;
        if (shards > 1 && cli_now_ns() < work->avoided_until_ns[nth]) {
            jobs++;
            continue;
        }
        (void)entity_client_visit(entities, nth);
        rc = work_look_at_shard(work, &jobs);
        if (work->unanswered > 0) work->avoided_until_ns[nth] = cli_now_ns() + LOCKSTEP_MILLISECONDS(WORK_AVOID_MS);
    }
    entities->shard = NULL;
    if (rc != EXIT_OK || jobs > 0) return rc;
    if (!work->has_seen_jobs && !work->has_named_queues) work_name_other_queues(work);
    if (work->cli->values[DRAIN] != NULL) {
        work->jobs_left = 0;
        if (!work->has_seen_jobs && !work->has_named_queues && !work->cli->json)
            fprintf(stderr, "the queue %s has no jobs\n", work->cli->words[0]);
    }
    return EXIT_OK;
}

/* --- the loop --- */

static bool work_wants_look(const struct work *work)
{
    return work_capacity(work) > 0 && cli_now_ns() >= work->look_ns;
}

static void work_read_signals(struct work *work)
{
    for (struct signalfd_siginfo info; read(work->signals_fd, &info, sizeof info) == (ssize_t)sizeof info;) {
        if (info.ssi_signo == SIGCHLD) continue;
        work->jobs_left = 0;
        if (work->interruptions++ == 0 && work->task_count > 0)
            fputs("lockstep: work: finishing the running jobs; a second signal kills them\n", stderr);
    }
}

static void work_wait(struct work *work)
{
    struct lockstep_client *client = work->entities->client;
    struct pollfd fds[2 + WORK_PARALLEL_MAX] = {{.fd = work->signals_fd, .events = POLLIN},
                                                {.fd = lockstep_client_fd(client), .events = POLLIN}};
    for (uint32_t i = 0; i < work->task_count; i++)
        fds[2 + i] = (struct pollfd){.fd = work->tasks[i]->program.output_fd, .events = POLLIN};
    int wait_ms = work_wants_look(work) ? 0 : lockstep_client_timeout_ms(client);
    (void)poll(fds, 2 + work->task_count, wait_ms < 0 || wait_ms > WORK_ROUND_MS ? WORK_ROUND_MS : wait_ms);
    (void)lockstep_client_poll(client, 0);
    work_read_signals(work);
}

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
        int rc = work_wants_look(work) ? work_look(work) : EXIT_OK;
        if (rc != EXIT_OK) work_give_up(work, rc);
    }
    return work->task_count > 0 ? work_abandon_tasks(work) : work->exit_code;
}

static int work_read_flags(const struct cli *cli, struct work *work)
{
    if (!name_is_valid(cli->words[0]))
        return cli_fail(cli, EXIT_USAGE, "work", "a name has " NAME_FORM, "'%.60s' is not a queue name", cli->words[0]);
    if (cli->values[EXEC] == NULL || cli->values[EXEC][0] == 0)
        return cli_fail(cli, EXIT_USAGE, "work", "'lockstep help work' shows how", "--exec COMMAND is missing");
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
    .words = "QUEUE",
    .text = "run a worker that passes each job to your program",
    .details =
        "  lockstep work payments --exec ./charge.sh\n"
        "For a managed machine, the program reads the job's bytes, and all that it prints is the answer, byte for "
        "byte. Its environment has JOB_ID and JOB_ATTEMPT.\n"
        "For entities, the program reads a line such as `charge cents=1999`. Its environment has JOB_ID, JOB_ATTEMPT, "
        "JOB_ENTITY, JOB_MESSAGE, JOB_FIELDS (JSON), and a variable such as FIELD_cents for each field.\n"
        "The program prints a message for the entity, such as `charged payment=5150` or `charged "
        "{\"payment\": 5150}`, or nothing. All other output belongs on standard error; output that is not a "
        "valid message becomes a dead letter.\n"
        "After an exit code other than 0 the job is tried again, in 1 s, 2 s and so on up to 5 min, 20 times "
        "in all.\n"
        "'lockstep jobs' changes these numbers, and retries the jobs that have failed.\n"
        "A job may run twice, so pass JOB_ID on as idempotency key. The lease is renewed while the program "
        "runs.\n"
        "Ctrl-C or SIGTERM lets the running jobs finish.\n"
        "Exit: 1 if the shell cannot run the program (126, 127). Jobs that fail do not change the exit "
        "code.\n",
    .talks = true,
    .flags = flags,
    .run = work_run,
};
