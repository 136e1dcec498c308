/* SPDX-License-Identifier: Apache-2.0 */
/* jobs.c - `lockstep jobs`: prints queues and their jobs, retries or drops failed jobs, and configures a queue.
 *
 * Each shard holds its own part of every queue. Listings therefore add up the parts by name, and changes go to every
 * shard. To *settle* a failed job means to retry it or to drop it. */
#include <inttypes.h>
#include <search.h>
#include <stdlib.h>

#include "proto/api/shard_map.h"
#include "cli/state/entity_client.h"
#include "lockstep/entity.h"

enum { FAILED, RETRY, DROP, CONFIRM, ATTEMPTS, BACKOFF, BACKOFF_MAX };
static const struct cli_flag flags[] = {
    [FAILED] = {"failed", NULL, "list the queue's failed jobs instead of its open jobs"},
    [RETRY] = {"retry", "ID|QUEUE", "offer this failed job, or all failed jobs of this queue, to the workers again"},
    [DROP] = {"drop", "ID|QUEUE", "delete this job, or all failed jobs of this queue"},
    [CONFIRM] = {"confirm", "CLUSTER", "the cluster's name, to drop many jobs without a prompt"},
    [ATTEMPTS] = {"attempts", "N", "set the queue's maximum number of attempts per job; initially 20"},
    [BACKOFF] = {"backoff", "TIME", "set the first retry delay, which doubles with each failure; initially 1s"},
    [BACKOFF_MAX] = {"backoff-max", "TIME", "set the maximum retry delay; initially 5m"},
    {NULL, NULL, NULL},
};

#define QUEUE_ROW "%-16.*s %9s %9s %9s %7s %8s  %s\n"

/* --- queues --- */

static struct span_text jobs_show_pause(uint64_t ms)
{
    struct span_text shown = entity_text_span(LOCKSTEP_MILLISECONDS(ms));
    if (ms % 1000 != 0) snprintf(shown.text, sizeof shown.text, "%" PRIu64 "ms", ms);
    return shown;
}

static struct span_text jobs_show_age(uint64_t since_ns)
{
    uint64_t now_ns = cli_wall_ns();
    return entity_text_span(now_ns > since_ns ? now_ns - since_ns : 0);
}

static void queue_print(const struct cli *cli, const struct pb_queue *queue, bool is_first)
{
    char backoff[2 * sizeof(struct span_text) + 4];
    if (cli->json) {
        output_print(OUTPUT(Queue, .queue = output_slice(queue->settings.queue), .jobs = queue->jobs,
                            .waiting = queue->waiting, .failed = queue->failed, .oldest_ns = queue->oldest_ns,
                            .attempts = queue->settings.attempts, .backoff_ms = queue->settings.backoff_ms,
                            .backoff_max_ms = queue->settings.backoff_max_ms));
        return;
    }

    if (is_first)
        printf(QUEUE_ROW, SLICE_WHOLE(slice_of("QUEUE")), "OPEN", "WAITING", "FAILED", "OLDEST", "ATTEMPTS", "BACKOFF");
    snprintf(backoff, sizeof backoff, "%s to %s", jobs_show_pause(queue->settings.backoff_ms).text,
             jobs_show_pause(queue->settings.backoff_max_ms).text);
    printf(QUEUE_ROW, SLICE_WHOLE(queue->settings.queue), show_count(queue->jobs), show_count(queue->waiting),
           show_count(queue->failed), queue->jobs > 0 ? jobs_show_age(queue->oldest_ns).text : "-",
           show_count(queue->settings.attempts), backoff);
}

/* Add a shard's part of a queue. */
static void queue_add_part(struct pb_queue *sum, const struct pb_queue *part)
{
    if (part->jobs > 0 && (sum->jobs == 0 || part->oldest_ns < sum->oldest_ns)) sum->oldest_ns = part->oldest_ns;
    sum->jobs += part->jobs;
    sum->waiting += part->waiting;
    sum->failed += part->failed;
}

struct named_queue {
    char name[LOCKSTEP_WORD_BYTES]; /* must be first, for the comparison */
    struct pb_queue sum;            /* over the shards */
    struct named_queue *next;
};

/* The queues of all shards, by name and in their order. */
struct named_queues {
    void *tree;
    struct named_queue *first, **end;
};

static int named_queue_compare(const void *one, const void *other)
{
    return strcmp(one, other);
}

/* Merge one shard's part of a queue into the totals. The name is copied, because the next call overwrites the
 * response. Returns false if memory is short. */
static bool jobs_visit_queue(struct entity_list *list, const union pb_any *item)
{
    struct named_queues *all = list->context;
    struct named_queue *queue = calloc(1, sizeof *queue);
    if (queue == NULL) return false;

    snprintf(queue->name, sizeof queue->name, "%.*s", SLICE_SHOWN(item->queue.settings.queue));
    queue->sum = item->queue;
    queue->sum.settings.queue = slice_of(queue->name);

    struct named_queue **found = tsearch(queue, &all->tree, named_queue_compare);
    if (found != NULL && *found == queue) {
        *all->end = queue;
        all->end = &queue->next;
        return true;
    }

    if (found != NULL) queue_add_part(&(*found)->sum, &queue->sum);
    free(queue);
    return found != NULL;
}

static int jobs_list_queues(struct entity_client *entities)
{
    struct named_queues all = {.end = &all.first};
    struct entity_list list = {
        .entities = entities, .kind = KIND_LIST_QUEUES, .visit = jobs_visit_queue, .context = &all};

    int rc = entity_list_read(&list);
    for (const struct named_queue *queue = all.first; rc == EXIT_OK && queue != NULL; queue = queue->next)
        queue_print(entities->cli, &queue->sum, queue == all.first);
    if (rc == EXIT_OK && list.count == 0 && !entities->cli->json) fputs("no queue has jobs\n", stderr);
    tdestroy(all.tree, free);
    return rc;
}

/* Apply the settings to each shard in turn, and print the totals. After an error, the earlier shards keep the new
 * settings. */
static int jobs_configure_queue(struct entity_client *entities)
{
    const struct pb_queue_settings *settings = entities->context;
    struct pb_queue sum = {0};
    for (uint32_t nth = 0; entity_client_visit(entities, nth); nth++) {
        int rc = ENTITY_CALL(entities, KIND_CONFIGURE, "jobs", settings);
        if (rc != EXIT_OK) return rc;
        queue_add_part(&entities->response.queue, &sum);
        sum = entities->response.queue;
    }
    queue_print(entities->cli, &sum, true);
    return EXIT_OK;
}

/* --- the jobs of a queue --- */

static bool jobs_visit_job(struct entity_list *list, const union pb_any *item)
{
    const struct pb_listed_job job = item->listed_job;
    const char *state = pb_enum_name(&pb_job_state, job.state);
    if (list->entities->cli->json) {
        output_print_item(output_listed_job(&job));
        return true;
    }

    job_print(stdout, &job.job);
    if (job.state == JOB_STATE_FAILED)
        printf("  failed %s ago", jobs_show_age(job.since_ns).text);
    else
        printf("  open for %s, %s", jobs_show_age(job.since_ns).text, state);
    if (job.job.attempt > 0) printf(", attempt %" PRIu32, job.job.attempt);
    if (job.why.size > 0) fputs(": ", stdout);
    show_reply(stdout, true, (const uint8_t *)job.why.data, job.why.size);
    putchar('\n');
    return true;
}

/* Count the queue's failed jobs, per shard in `ret_each` and in total in *ret. Returns an exit code. */
static int jobs_count_failed(struct entity_client *entities, const char *queue, uint64_t ret_each[SHARDS_MAX],
                             uint64_t *ret)
{
    *ret = 0;
    for (uint32_t nth = 0; entity_client_visit(entities, nth); nth++) {
        int rc = ENTITY_CALL(entities, KIND_GET_QUEUE, "jobs", &(struct pb_queue_name){slice_of(queue)});
        if (rc != EXIT_OK) return rc;

        ret_each[nth] = entities->response.queue.failed;
        *ret += ret_each[nth];
    }
    return EXIT_OK;
}

static int jobs_list_queue(struct entity_client *entities)
{
    const struct cli *cli = entities->cli;
    const char *queue = cli->words[0];
    bool lists_failed = cli->values[FAILED] != NULL;
    uint64_t failed = 0;
    struct entity_list list = {.entities = entities,
                               .kind = KIND_LIST_JOBS,
                               .jobs = {slice_of(queue), lists_failed, 0},
                               .visit = jobs_visit_job};

    int rc = entity_list_read(&list);
    if (rc != EXIT_OK || cli->json) return rc;

    fflush(stdout);
    if (list.count == 0) fprintf(stderr, "the queue %s has no %s jobs\n", queue, lists_failed ? "failed" : "open");
    if (!lists_failed) rc = jobs_count_failed(entities, queue, (uint64_t[SHARDS_MAX]){0}, &failed);
    if (failed > 0) fprintf(stderr, "failed jobs: %s; see 'lockstep jobs %s --failed'\n", show_count(failed), queue);
    return rc;
}

/* --- retrying and dropping --- */

/* Distinguish a job id from a queue name. An id consists of digits and hyphens, and a name cannot contain a hyphen. */
static bool jobs_is_id(const char *text)
{
    return text[strspn(text, "0123456789-")] == 0 && strchr(text, '-') != NULL;
}

static void jobs_print_settled(const struct cli *cli, int flag, uint64_t count, uint64_t left)
{
    const char *target = cli->values[flag], *outcome = flag == RETRY ? "offered again" : "dropped";
    if (cli->json) {
        output_print(OUTPUT(Settled, .target = target, .outcome = flag == RETRY ? "retried" : "dropped", .count = count,
                            .left = left));
    } else if (jobs_is_id(target)) {
        printf("job %s was %s\n", target, outcome);
    } else if (count == 0) {
        printf("the queue %s has no failed jobs\n", target);
    } else {
        printf("%s failed %s of %s %s %s\n", show_count(count), count == 1 ? "job" : "jobs", target,
               count == 1 ? "was" : "were", outcome);
    }
}

/* Retry or drop up to `wanted` jobs. Each command handles only the oldest few, so this loops. The initial count
 * bounds the loop, because retried jobs may fail again immediately, and the user has not confirmed dropping later
 * failures. */
static int jobs_settle_some(struct entity_client *entities, int flag, uint64_t wanted, uint64_t *total,
                            uint64_t *total_left)
{
    uint64_t count = 0, left = wanted;
    for (uint64_t settled = 1; settled > 0 && left > 0 && count < wanted; count += settled) {
        struct pb_job_choice choice = {.count = wanted - count};
        const char *target = entities->cli->values[flag];
        if (jobs_is_id(target))
            choice.id = slice_of(target);
        else
            choice.queue = slice_of(target);

        int rc = ENTITY_CALL(entities, flag == RETRY ? KIND_RETRY : KIND_DISCARD, "jobs", &choice);
        if (rc != EXIT_OK) return rc;

        settled = entities->response.job_count.count;
        left = entities->response.job_count.left;
    }

    *total += count;
    *total_left += left;
    return EXIT_OK;
}

/* Retry or drop one job, or all failed jobs of a queue. A queue's failed jobs are counted first, so that the user
 * confirms a definite number. */
static int jobs_settle(struct entity_client *entities)
{
    const struct cli *cli = entities->cli;
    int flag = *(const int *)entities->context;
    const bool is_id = jobs_is_id(cli->values[flag]);
    uint64_t each[SHARDS_MAX] = {0}, wanted = 0, count = 0, left = 0;

    int rc = is_id ? jobs_settle_some(entities, flag, 1, &count, &left)
                   : jobs_count_failed(entities, cli->values[flag], each, &wanted);
    if (rc == EXIT_OK && flag == DROP && wanted > 0) rc = entity_confirm_drop(entities, CONFIRM, wanted, "failed jobs");

    for (uint32_t nth = 0; rc == EXIT_OK && !is_id && entity_client_visit(entities, nth); nth++)
        rc = jobs_settle_some(entities, flag, each[nth], &count, &left);
    if (rc == EXIT_OK) jobs_print_settled(cli, flag, count, left);
    return rc;
}

/* --- arguments --- */

static int jobs_run_settle(const struct cli *cli, int flag)
{
    const char *target = cli->values[flag];
    if (cli->word_count > 0)
        return cli_fail(cli, EXIT_USAGE, "jobs", "give the queue as the flag's value", "--%s takes no further argument",
                        flags[flag].name);
    if (!jobs_is_id(target) && !name_is_valid(target))
        return cli_fail(cli, EXIT_USAGE, "jobs", "'lockstep jobs' lists the queues",
                        "'%.60s' is neither a job nor a queue", target);
    if (jobs_is_id(target) && cli->shard != 0) return entity_refuse_shard_flag(cli);

    return entity_client_run(cli, jobs_settle, &flag);
}

static int jobs_run_configure(const struct cli *cli)
{
    const uint64_t min_ns = LOCKSTEP_MILLISECONDS(1), max_ns = LOCKSTEP_HOURS(24);
    uint64_t attempts = 0, backoff_ns = 0, backoff_max_ns = 0; /* 0 = unchanged */
    int rc = cli_number(cli, ATTEMPTS, 1, UINT32_MAX, &attempts);
    if (rc == EXIT_OK) rc = cli_duration(cli, BACKOFF, min_ns, max_ns, &backoff_ns);
    if (rc == EXIT_OK) rc = cli_duration(cli, BACKOFF_MAX, min_ns, max_ns, &backoff_max_ns);

    struct pb_queue_settings settings = {slice_of(cli->words[0]), (uint32_t)attempts, (uint32_t)(backoff_ns / min_ns),
                                         (uint32_t)(backoff_max_ns / min_ns)};
    return rc == EXIT_OK ? entity_client_run(cli, jobs_configure_queue, &settings) : rc;
}

static int jobs_command_run(struct cli *cli)
{
    const char *const *values = cli->values;
    bool configures = values[ATTEMPTS] != NULL || values[BACKOFF] != NULL || values[BACKOFF_MAX] != NULL;
    if (configures + (values[FAILED] != NULL) + (values[RETRY] != NULL) + (values[DROP] != NULL) > 1)
        return cli_fail(cli, EXIT_USAGE, "jobs", "specify only one",
                        "--failed, --retry, --drop and the settings are mutually exclusive");

    if (values[RETRY] != NULL || values[DROP] != NULL)
        return jobs_run_settle(cli, values[RETRY] != NULL ? RETRY : DROP);
    if (cli->word_count == 0 && (configures || values[FAILED] != NULL))
        return cli_fail(cli, EXIT_USAGE, "jobs", "'lockstep jobs' lists the queues", "QUEUE is missing");
    if (cli->word_count == 0) return entity_client_run(cli, jobs_list_queues, NULL);
    if (!name_is_valid(cli->words[0]))
        return cli_fail(cli, EXIT_USAGE, "jobs", "a name has " NAME_FORM, "'%.60s' is not a queue name", cli->words[0]);
    return configures ? jobs_run_configure(cli) : entity_client_run(cli, jobs_list_queue, NULL);
}

const struct command command_jobs = {
    .name = "jobs",
    .group = HELP_GROUP_DATA,
    .words = "[QUEUE]",
    .text = "list queues and their jobs; retry or drop failed jobs",
    .details = "Lists all queues, or the open jobs in QUEUE, oldest first.\n"
               "  lockstep jobs\n"
               "  lockstep jobs payments --failed\n"
               "  lockstep jobs --retry payments\n"
               "  lockstep jobs payments --attempts 100 --backoff-max 1h\n"
               "If a job runs out of attempts and no rule handles the failure, it is kept as a failed job until you "
               "retry or drop it. A retried job keeps its id and gets a full set of attempts.\n"
               "Exit status: 5 if there is no such job, or you do not confirm --drop QUEUE.\n",
    .talks = true,
    .takes_shard = true,
    .flags = flags,
    .run = jobs_command_run,
};
