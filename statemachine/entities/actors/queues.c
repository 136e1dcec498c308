/* SPDX-License-Identifier: Apache-2.0 */
/* queues.c - the queues of jobs: their lists and their settings. A queue exists while it has jobs or settings of its own.
 * A queue is a numbered system row, and a second system row finds the number by the name.
 * Rule, worded in README.md: Y16 a-worker-does. */
#include <inttypes.h>

#include "statemachine/entities/actors/actors.h"

static const struct retries default_retries = {.attempts = 20, .backoff_ms = 1000, .backoff_max_ms = 300000};

void queue_load(const struct entities *e, uint64_t number, struct job_queue *ret)
{
    (void)system_row_read(e, SYSTEM_ROW_QUEUE, NUMBER_KEY(number), ret, sizeof *ret);
    ret->name[sizeof ret->name - 1] = 0;
}

void queue_find(const struct entities *e, const char *name, struct job_queue *ret)
{
    uint64_t number;
    if (system_row_read(e, SYSTEM_ROW_QUEUE_NAME, word_of(name), &number, sizeof number)) {
        queue_load(e, number, ret);
        return;
    }
    *ret = (struct job_queue){.retries = default_retries};
    strcpy(ret->name, name);
}

int32_t queue_read(struct entities *e, struct word word, struct job_queue *ret)
{
    char name[LOCKSTEP_WORD_BYTES];
    *(char *)mempcpy(name, word.text, word.bytes < sizeof name ? word.bytes : 0) = 0;
    if (!name_is_valid(name) || strlen(name) != word.bytes)
        return REFUSE(e, LOCKSTEP_MALFORMED, "the name of a queue must have " NAME_FORM);
    queue_find(e, name, ret);
    return 0;
}

void queue_create(struct entities *e, struct job_queue *queue)
{
    if (queue->number != 0) return;
    queue->number = system_row_new_number(e, SYSTEM_ROW_QUEUE);
    queue->links = list_append(e, &e->metadata.queues, SYSTEM_ROW_QUEUE, 0, queue->number);
    system_row_write(e, SYSTEM_ROW_QUEUE_NAME, word_of(queue->name), &queue->number, sizeof queue->number);
}

static bool queue_is_configured(const struct job_queue *queue)
{
    return memcmp(&queue->retries, &default_retries, sizeof default_retries) != 0;
}

void queue_store(struct entities *e, struct job_queue *queue)
{
    if (queue->open.count != 0 || queue->failed.count != 0 || queue_is_configured(queue)) {
        queue_create(e, queue);
        system_row_write(e, SYSTEM_ROW_QUEUE, NUMBER_KEY(queue->number), queue, offsetof(struct job_queue, padding));
    } else if (queue->number != 0) {
        list_remove(e, &e->metadata.queues, SYSTEM_ROW_QUEUE, 0, queue->links);
        system_row_remove(e, SYSTEM_ROW_QUEUE, NUMBER_KEY(queue->number));
        system_row_remove(e, SYSTEM_ROW_QUEUE_NAME, word_of(queue->name));
    }
}

static struct pb_queue queue_describe(const struct entities *e, const struct job_queue *queue)
{
    const struct retries *retries = &queue->retries;
    return (struct pb_queue){{word_of(queue->name), retries->attempts, retries->backoff_ms, retries->backoff_max_ms},
                             queue->open.count,
                             queue->waiting.count,
                             queue->failed.count,
                             jobs_oldest_ns(e, queue)};
}

int32_t queues_configure(struct entities *e, const struct pb_queue_settings *wanted)
{
    struct job_queue queue;
    if (queue_read(e, wanted->queue, &queue) != 0) return LOCKSTEP_MALFORMED;
    uint64_t others = e->metadata.configured_queues - queue_is_configured(&queue);
    if (wanted->attempts != 0) queue.retries.attempts = wanted->attempts;
    if (wanted->backoff_ms != 0) queue.retries.backoff_ms = wanted->backoff_ms;
    if (wanted->backoff_max_ms != 0) queue.retries.backoff_max_ms = wanted->backoff_max_ms;
    if (queue.retries.backoff_ms > queue.retries.backoff_max_ms)
        return REFUSE(e, LOCKSTEP_MALFORMED,
                      "the first back-off, %" PRIu32 " ms, is above the longest, %" PRIu32 " ms; set both",
                      queue.retries.backoff_ms, queue.retries.backoff_max_ms);
    if (others >= QUEUES_CONFIGURED_MAX)
        return REFUSE(e, LOCKSTEP_TOO_MANY, "%d queues have settings of their own; give one of them the defaults again",
                      QUEUES_CONFIGURED_MAX);
    e->metadata.configured_queues = others + queue_is_configured(&queue);
    queue_store(e, &queue);
    return queues_describe(e, wanted->queue);
}

int32_t queues_describe(struct entities *e, struct word name)
{
    struct job_queue queue;
    if (queue_read(e, name, &queue) != 0) return LOCKSTEP_MALFORMED;
    const struct pb_queue response = queue_describe(e, &queue);
    return REPLY(e, &response);
}

static void queue_reply(struct entities *e, uint64_t number)
{
    struct job_queue queue;
    queue_load(e, number, &queue);
    const struct pb_queue item = queue_describe(e, &queue);
    (void)REPLY(e, &(struct pb_list_queues_response){.queues = PB_ITEMS(&item, 1)});
}

int32_t queues_list(struct entities *e, uint64_t page)
{
    const uint64_t next = list_reply(e, &e->metadata.queues, SYSTEM_ROW_QUEUE, page, queue_reply);
    return REPLY(e, &(struct pb_list_queues_response){.next = next});
}
