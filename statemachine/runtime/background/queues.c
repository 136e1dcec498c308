/* SPDX-License-Identifier: Apache-2.0 */
/* queues.c - stores job queues and their retry settings, and reports their statistics.
 *
 * Nobody creates or deletes a queue explicitly. Every valid name reads as an empty queue with the default settings,
 * and a queue is stored only while it has jobs or other settings. Callers load a copy, change it, and call
 * queue_store(), which creates or deletes the stored queue as needed.
 *
 * A stored queue is two system rows (system_rows.c): the queue under its number, and the number under its name. It
 * has three lists of jobs. `open` has all jobs that have neither finished nor failed, `waiting` has those open jobs
 * that a worker can take now, and `failed` has the jobs that have used up their attempts. */
#include <inttypes.h>
#include <stdlib.h>

#include "statemachine/runtime/background/background.h"

enum { QUEUES_CONFIGURED_MAX = 2048 }; /* queues with settings of their own, which stay while they are empty */
/* queues_report() examines only this many queues, oldest first, to bound its work. An empty queue exists only if it
 * has settings, so empty queues can use up at most half of this limit. */
enum { QUEUES_SEEN_MAX = 2 * QUEUES_CONFIGURED_MAX };

static const struct retries default_retries = {.attempts = 20, .backoff_ms = 1000, .backoff_max_ms = 300000};

void queue_load(const struct background *b, uint64_t number, struct job_queue *ret)
{
    /* A missing row reads as zeros. The name is terminated here because the row may come from a corrupt snapshot. */
    (void)system_row_read(b, SYSTEM_ROW_QUEUE, NUMBER_KEY(number), ret, sizeof *ret);
    ret->name[sizeof ret->name - 1] = 0;
}

void queue_find(const struct background *b, const char *name, struct job_queue *ret)
{
    uint64_t number;
    if (system_row_read(b, SYSTEM_ROW_QUEUE_NAME, slice_of(name), &number, sizeof number)) {
        queue_load(b, number, ret);
        return;
    }

    *ret = (struct job_queue){.retries = default_retries};
    strcpy(ret->name, name);
}

int32_t queue_read(struct background *b, struct slice word, struct job_queue *ret)
{
    char name[LOCKSTEP_WORD_BYTES];

    /* A name that is too long becomes empty, and so invalid. */
    const size_t bytes = word.size < sizeof name ? word.size : 0;
    memcpy(name, word.data, bytes);
    name[bytes] = 0;
    if (!name_is_valid(name) || strlen(name) != word.size)
        return REFUSE(b, LOCKSTEP_MALFORMED, "the name of a queue must have " NAME_FORM);

    queue_find(b, name, ret);
    return 0;
}

void queue_create(struct background *b, struct job_queue *queue)
{
    if (queue->number != 0) return;

    queue->number = ++b->state->last_queue;
    queue->links = list_append(b, &b->state->queues, SYSTEM_ROW_QUEUE, 0, queue->number);
    system_row_write(b, SYSTEM_ROW_QUEUE_NAME, slice_of(queue->name), &queue->number, sizeof queue->number);
}

static bool queue_is_configured(const struct job_queue *queue)
{
    return memcmp(&queue->retries, &default_retries, sizeof default_retries) != 0;
}

void queue_store(struct background *b, struct job_queue *queue)
{
    if (queue->open.count != 0 || queue->failed.count != 0 || queue_is_configured(queue)) {
        queue_create(b, queue);
        system_row_write(b, SYSTEM_ROW_QUEUE, NUMBER_KEY(queue->number), queue, offsetof(struct job_queue, padding));
    } else if (queue->number != 0) {
        list_remove(b, &b->state->queues, SYSTEM_ROW_QUEUE, 0, queue->links);
        system_row_remove(b, SYSTEM_ROW_QUEUE, NUMBER_KEY(queue->number));
        system_row_remove(b, SYSTEM_ROW_QUEUE_NAME, slice_of(queue->name));
    }
}

static struct pb_queue queue_to_message(const struct background *b, const struct job_queue *queue)
{
    const struct retries *retries = &queue->retries;
    return (struct pb_queue){{slice_of(queue->name), retries->attempts, retries->backoff_ms, retries->backoff_max_ms},
                             queue->open.count,
                             queue->waiting.count,
                             queue->failed.count,
                             jobs_oldest_ns(b, queue)};
}

int32_t queues_configure(struct background *b, const struct pb_queue_settings *wanted)
{
    struct job_queue queue;
    if (queue_read(b, wanted->queue, &queue) != 0) return LOCKSTEP_MALFORMED;

    uint64_t others = b->state->configured_queues;
    if (queue_is_configured(&queue)) others--;

    /* A setting of 0 stays unchanged. */
    if (wanted->attempts != 0) queue.retries.attempts = wanted->attempts;
    if (wanted->backoff_ms != 0) queue.retries.backoff_ms = wanted->backoff_ms;
    if (wanted->backoff_max_ms != 0) queue.retries.backoff_max_ms = wanted->backoff_max_ms;

    if (queue.retries.backoff_ms > queue.retries.backoff_max_ms)
        return REFUSE(b, LOCKSTEP_MALFORMED,
                      "the first back-off, %" PRIu32 " ms, is above the longest, %" PRIu32 " ms; set both",
                      queue.retries.backoff_ms, queue.retries.backoff_max_ms);
    if (others >= QUEUES_CONFIGURED_MAX)
        return REFUSE(b, LOCKSTEP_TOO_MANY, "%d queues have settings of their own; give one of them the defaults again",
                      QUEUES_CONFIGURED_MAX);

    b->state->configured_queues = queue_is_configured(&queue) ? others + 1 : others;
    queue_store(b, &queue);
    return queues_describe(b, wanted->queue);
}

int32_t queues_describe(struct background *b, struct slice name)
{
    struct job_queue queue;
    if (queue_read(b, name, &queue) != 0) return LOCKSTEP_MALFORMED;

    const struct pb_queue response = queue_to_message(b, &queue);
    return REPLY(b, &response);
}

/* Append one queue to the reply. Concatenated protobuf messages merge, so each REPLY adds to the same list. */
static void queue_reply(struct background *b, uint64_t number)
{
    struct job_queue queue;
    queue_load(b, number, &queue);
    const struct pb_queue item = queue_to_message(b, &queue);
    (void)REPLY(b, &(struct pb_list_queues_response){.queues = PB_ITEMS(&item, 1)});
}

int32_t queues_list(struct background *b, uint64_t page)
{
    const uint64_t next = list_reply(b, &b->state->queues, SYSTEM_ROW_QUEUE, page, queue_reply);
    return REPLY(b, &(struct pb_list_queues_response){.next = next});
}

/* --- statistics for status and metrics --- */

static uint64_t report_open_since_ns(const struct application_queue *queue)
{
    return queue->jobs > 0 ? queue->oldest_ns : NEVER;
}

static int report_compare_names(const void *left, const void *right)
{
    return strcmp(((const struct application_queue *)left)->name, ((const struct application_queue *)right)->name);
}

/* The most failed jobs come first, and then the oldest jobs. */
static int report_compare_urgency(const void *left, const void *right)
{
    const struct application_queue *a = left, *b = right;
    if (a->failed != b->failed) return a->failed > b->failed ? -1 : 1;
    if (report_open_since_ns(a) != report_open_since_ns(b))
        return report_open_since_ns(a) < report_open_since_ns(b) ? -1 : 1;
    return report_compare_names(a, b);
}

/* Keep the APPLICATION_QUEUES_MAX most urgent queues, and return the new count. The queue with the oldest open job
 * is always kept, so that many queues with failed jobs cannot hide a queue that no worker serves. */
static size_t report_keep_urgent(struct application_queue *queues, size_t count)
{
    if (count <= APPLICATION_QUEUES_MAX) return count;

    qsort(queues, count, sizeof *queues, report_compare_urgency);

    size_t oldest = 0;
    for (size_t i = 1; i < count; i++)
        if (report_open_since_ns(&queues[i]) < report_open_since_ns(&queues[oldest])) oldest = i;
    if (oldest >= APPLICATION_QUEUES_MAX) queues[APPLICATION_QUEUES_MAX - 1] = queues[oldest];
    return APPLICATION_QUEUES_MAX;
}

void queues_report(const struct background *b, struct application *ret)
{
    struct application_queue queues[2 * APPLICATION_QUEUES_MAX];
    struct job_queue queue;
    size_t count = 0;

    /* Select with bounded memory: whenever the array is full, drop its less urgent half. */
    for (uint64_t number = b->state->queues.first, seen = 0; number != 0 && seen < QUEUES_SEEN_MAX;
         number = queue.links.next, seen++) {
        if (count == sizeof queues / sizeof *queues) count = report_keep_urgent(queues, count);

        queue_load(b, number, &queue);
        queues[count] = (struct application_queue){.jobs = queue.open.count,
                                                   .waiting = queue.waiting.count,
                                                   .failed = queue.failed.count,
                                                   .oldest_ns = jobs_oldest_ns(b, &queue)};
        strcpy(queues[count++].name, queue.name);
    }

    count = report_keep_urgent(queues, count);
    qsort(queues, count, sizeof *queues, report_compare_names);
    memcpy(ret->queues, queues, count * sizeof *queues);

    ret->totals.queue_count = count;
    ret->totals.queues_left_out = b->state->queues.count - count;
    ret->totals.jobs = b->state->jobs - b->state->failed_jobs;
    ret->totals.failed_jobs = b->state->failed_jobs;
    ret->totals.dead_letters = b->state->dead_letter_copies;
}
