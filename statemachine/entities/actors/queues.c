/* SPDX-License-Identifier: Apache-2.0 */
/* queues.c - the queues of jobs: their lists and their settings. A queue exists while it has jobs or settings of its own.
 * A queue is a numbered system row, and a second system row finds the number by the name.
 * Rule, worded in README.md: Y16 a-worker-does. */
#include <inttypes.h>
#include <stdio.h>

#include "statemachine/entities/actors/actors.h"

LOCKSTEP_LAYOUT(retries, attempts, backoff_ms, backoff_max_ms);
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

int32_t queue_scan(struct entities *e, struct scan *scan, struct job_queue *ret)
{
    char name[LOCKSTEP_WORD_BYTES];
    struct word word = scan_word(scan);
    *(char *)mempcpy(name, word.text, word.bytes < sizeof name ? word.bytes : 0) = 0;
    if (!name_is_valid(name)) return REFUSE(e, LOCKSTEP_MALFORMED, "the name of a queue must have " NAME_FORM);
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

static char *queue_format(const struct entities *e, char *to, const struct job_queue *queue)
{
    return to + sprintf(to,
                        "{\"jobs\":%" PRIu64 ",\"waiting\":%" PRIu64 ",\"failed\":%" PRIu64 ",\"oldest_ns\":%" PRIu64
                        ",\"attempts\":%" PRIu32 ",\"backoff_ms\":%" PRIu32 ",\"backoff_max_ms\":%" PRIu32 "}",
                        queue->open.count, queue->waiting.count, queue->failed.count, jobs_oldest_ns(e, queue),
                        queue->retries.attempts, queue->retries.backoff_ms, queue->retries.backoff_max_ms);
}

int32_t queues_configure(struct entities *e, struct scan *scan)
{
    struct job_queue queue;
    struct retries wanted;
    if (queue_scan(e, scan, &queue) != 0 || !scan_record(scan, &retries_layout, &wanted)) return LOCKSTEP_MALFORMED;
    uint64_t others = e->metadata.configured_queues - queue_is_configured(&queue);
    if (wanted.attempts != 0) queue.retries.attempts = wanted.attempts;
    if (wanted.backoff_ms != 0) queue.retries.backoff_ms = wanted.backoff_ms;
    if (wanted.backoff_max_ms != 0) queue.retries.backoff_max_ms = wanted.backoff_max_ms;
    if (queue.retries.backoff_ms > queue.retries.backoff_max_ms)
        return REFUSE(e, LOCKSTEP_MALFORMED,
                      "the first back-off, %" PRIu32 " ms, is above the longest, %" PRIu32 " ms; set both",
                      queue.retries.backoff_ms, queue.retries.backoff_max_ms);
    if (others >= QUEUES_CONFIGURED_MAX)
        return REFUSE(e, LOCKSTEP_TOO_MANY, "%d queues have settings of their own; give one of them the defaults again",
                      QUEUES_CONFIGURED_MAX);
    e->metadata.configured_queues = others + queue_is_configured(&queue);
    queue_store(e, &queue);
    e->reply_end = queue_format(e, e->reply_end, &queue);
    return 0;
}

int32_t queues_describe(struct entities *e, struct scan *scan)
{
    struct job_queue queue;
    if (queue_scan(e, scan, &queue) != 0) return LOCKSTEP_MALFORMED;
    e->reply_end = queue_format(e, e->reply_end, &queue);
    return 0;
}

static char *queue_format_line(struct entities *e, char *to, uint64_t number)
{
    struct job_queue queue;
    queue_load(e, number, &queue);
    return queue_format(e, format_word(format_word(to, queue.name), " "), &queue);
}

int32_t queues_list(struct entities *e, struct scan *scan)
{
    return list_query(e, scan, &e->metadata.queues, SYSTEM_ROW_QUEUE, queue_format_line);
}
