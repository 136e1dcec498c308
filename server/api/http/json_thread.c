/* SPDX-License-Identifier: Apache-2.0 */
/* json_thread.c - schedules JSON conversions, and waits for them off the loop thread.
 *
 * A conversion blocks until the transcoder process answers, so a helper thread does the waiting. The loop hands the
 * thread a batch of jobs, and later gets the whole batch back. The flag is_working says which side owns the batch,
 * so no list needs a lock.
 *
 * Each client is charged for the time of its jobs, and a batch takes only the jobs of the clients that have had the
 * least time. A batch ends after JSON_TURN_NS, and jobs that have not run return to the queue. A client with many
 * expensive requests therefore cannot starve the others.
 * Source: start-time fair queueing (Goyal, Vin and Cheng, SIGCOMM 1996). */
#include "server/api/http/json_thread.h"

#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "proto/grpc/message.h"
#include "server/transcoder/json_process.h"
#include "server/api/port/port.h"
#include "base/park.h"

enum { JSON_BATCH_JOBS_MAX = 64, JSON_TURN_NS = 2000000 };

TAILQ_HEAD(json_jobs, json_job);

/* A reference-counted copy of a service's descriptors, so that a call can finish after an upgrade has freed the
 * originals. */
struct json_descriptors {
    size_t references;
    uint64_t hash;
    size_t count;
    uint8_t bytes[];
};

struct json_thread {
    uv_async_t finished;
    struct api *api;
    size_t batch_bytes_max; /* ends a batch early, because its output is not yet charged to any client */
    pthread_t id;
    struct park park;
    struct json_jobs waiting;
    uint64_t least_ns; /* the least time that a waiting client had received when the last batch began */
    uint64_t began_ns; /* of the last batch */
    struct json_descriptors *newest;
    _Atomic bool is_working, is_ending;

    /* These belong to the thread while is_working is set. */
    struct json_jobs batch;
    struct json_job *unstarted;    /* the first job of the batch that has not run */
    struct transcoder *transcoder; /* NULL: see `why` */
    uint64_t hash;                 /* of the transcoder's descriptors; 0: try again */
    char why[TRANSCODE_WHY_BYTES];
};

/* --- on the thread --- */

/* Stop the transcoder process, and free the last result. The next job starts a new process. */
static void json_transcoder_end(struct json_thread *thread)
{
    json_process_module.close(thread->transcoder);
    thread->transcoder = NULL;
    thread->hash = 0;
}

static void json_transcoder_replace(struct json_thread *thread, const struct json_descriptors *descriptors)
{
    json_transcoder_end(thread);
    int rc = json_process_module.open((struct slice){(const char *)descriptors->bytes, descriptors->count},
                                      &thread->transcoder, thread->why);

    /* Remember that bad descriptors have failed, but try again after a lack of memory. */
    thread->hash = rc == LOCKSTEP_ENOMEM ? 0 : descriptors->hash;
}

/* Append one converted response to the job's output, with the framing of the job's form. */
static int json_line_add(struct json_job *job, struct slice json)
{
    const bool is_stream = job->form != JSON_RESPONSE;
    const char *before = is_stream ? "{\"result\":" : "";
    const char *after = is_stream ? "}\n" : "\n";
    size_t earlier_bytes = buffer_count(&job->output);

    if (job->form == JSON_CHUNKS) buffer_print(&job->output, "%zx\r\n", strlen(before) + json.size + strlen(after));
    buffer_print(&job->output, "%s", before);
    buffer_append(&job->output, json.data, json.size);
    buffer_print(&job->output, "%s%s", after, job->form == JSON_CHUNKS ? "\r\n" : "");
    if (!job->output.incomplete) return 0;

    /* Remove the partial line, so that the earlier lines can still be sent. */
    buffer_truncate(&job->output, earlier_bytes);
    return text_fail(LOCKSTEP_ETOOBIG, job->why, sizeof job->why, "the messages are too large");
}

/* Take the next of a sequence of length-prefixed responses. The loop has already checked the lengths. */
static struct slice json_response_take(struct slice *input)
{
    const struct slice message = {input->data + GRPC_PREFIX_BYTES, grpc_prefix_length((const uint8_t *)input->data)};
    *input = slice_between(message.data + message.size, input->data + input->size);
    return message;
}

/* Convert a job's input. Returns the value for job->error. */
static int json_job_run(struct json_thread *thread, struct json_job *job)
{
    struct slice input = {(const char *)job->input, job->input_bytes}, output;

    /* A transcoder knows only one version's descriptors, so a job for another version needs a new process. */
    if (thread->hash != job->method.descriptors->hash) json_transcoder_replace(thread, job->method.descriptors);
    if (thread->transcoder == NULL)
        return text_fail(thread->hash != 0 ? LOCKSTEP_EVERSION : LOCKSTEP_ENOMEM, job->why, sizeof job->why, "%s",
                         thread->why);

    if (job->form == JSON_REQUEST) {
        int rc =
            json_process_module.to_protobuf(thread->transcoder, job->method.request_type, input, &output, job->why);
        if (rc != 0 || buffer_append(&job->output, output.data, output.size)) return rc;
        return text_fail(LOCKSTEP_ENOMEM, job->why, sizeof job->why, "out of memory");
    }

    for (struct slice rest = input; job->form != JSON_RESPONSE && rest.size > 0;)
        json_process_prefetch(thread->transcoder, job->method.response_type, json_response_take(&rest));

    int rc = 0;
    while (rc == 0 && input.size > 0) {
        const struct slice message = json_response_take(&input);
        rc = json_process_module.to_json(thread->transcoder, job->method.response_type, message, job->json_bytes_max,
                                         &output, job->why);
        if (rc == 0) rc = json_line_add(job, output);
    }
    return rc;
}

/* Run the jobs of the batch until the time slice or the output limit is reached. */
static void json_batch_run(struct json_thread *thread)
{
    struct json_job *job = TAILQ_FIRST(&thread->batch);
    uint64_t now_ns = uv_hrtime();
    const uint64_t end_ns = now_ns + JSON_TURN_NS;
    size_t bytes = 0;

    while (job != NULL && bytes < thread->batch_bytes_max && now_ns < end_ns) {
        job->error = json_job_run(thread, job);

        /* After a large job, stop the process to return its memory. */
        if (job->input_bytes > JSON_LARGE_INPUT_BYTES || buffer_count(&job->output) > 4 * JSON_LARGE_INPUT_BYTES)
            json_transcoder_end(thread);

        job->spent_ns = uv_hrtime() - now_ns;
        now_ns += job->spent_ns;
        bytes += buffer_count(&job->output);
        job = TAILQ_NEXT(job, link);
    }
    thread->unstarted = job;
}

static void *json_thread_run(void *context)
{
    struct json_thread *thread = context;

    for (; !atomic_load(&thread->is_ending); park_sleep(&thread->park, UINT64_MAX)) {
        /* acquire: pairs with the release in json_batch_start(). */
        if (!atomic_load_explicit(&thread->is_working, memory_order_acquire)) continue;
        json_batch_run(thread);

        /* release: pairs with the acquire in json_batch_finished(). */
        atomic_store_explicit(&thread->is_working, false, memory_order_release);
        (void)uv_async_send(&thread->finished);
    }

    json_process_module.close(thread->transcoder);
    return NULL;
}

/* --- on the loop --- */

bool json_job_cancel(struct json_job *job)
{
    if (job->queue == NULL) return false;
    TAILQ_REMOVE(job->queue, job, link);
    job->queue = NULL;
    return true;
}

/* The time that the job's client has received on this job's thread. */
static uint64_t *json_job_account(const struct json_job *job)
{
    return &job->client->served_ns[job->input_bytes > JSON_SMALL_JOB_BYTES];
}

/* Hand the next batch to the thread, unless the previous batch has not been returned yet. */
static void json_batch_start(struct json_thread *thread)
{
    struct json_job *job, *next;
    if (!TAILQ_EMPTY(&thread->batch) || TAILQ_EMPTY(&thread->waiting)) return;

    thread->least_ns = UINT64_MAX;
    TAILQ_FOREACH(job, &thread->waiting, link) thread->least_ns = MIN(thread->least_ns, *json_job_account(job));

    /* Take only the jobs of clients that are within one time slice of the least served client. */
    job = TAILQ_FIRST(&thread->waiting);
    for (unsigned count = 0; job != NULL && count < JSON_BATCH_JOBS_MAX; job = next) {
        next = TAILQ_NEXT(job, link);
        if (*json_job_account(job) > thread->least_ns + JSON_TURN_NS) continue;
        (void)json_job_cancel(job);
        TAILQ_INSERT_TAIL(&thread->batch, job, link);
        count++;
    }

    thread->began_ns = api_now_ns(thread->api);

    /* release: pairs with the acquire in json_thread_run(). */
    atomic_store_explicit(&thread->is_working, true, memory_order_release);
    park_wake(&thread->park);
}

uint64_t json_thread_wait_ns(const struct json_thread *thread)
{
    if (thread == NULL || TAILQ_EMPTY(&thread->batch)) return 0;
    return api_now_ns(thread->api) - thread->began_ns;
}

void json_job_submit(struct json_thread *thread, struct json_job *job)
{
    buffer_open(&job->output, 2 * job->json_bytes_max);
    *json_job_account(job) = MAX(*json_job_account(job), thread->least_ns); /* an idle client saves up no time */
    job->queue = &thread->waiting;
    TAILQ_INSERT_TAIL(job->queue, job, link);
    json_batch_start(thread);
}

/* Charge the finished jobs to their clients, and run their callbacks. The thread starts the next batch meanwhile. */
static void json_batch_return(struct json_thread *thread)
{
    struct json_jobs finished = TAILQ_HEAD_INITIALIZER(finished);
    struct json_job *job;
    TAILQ_CONCAT(&finished, &thread->batch, link);
    for (job = TAILQ_FIRST(&finished); job != NULL; job = TAILQ_NEXT(job, link))
        *json_job_account(job) += job->spent_ns;
    json_batch_start(thread);

    while (!TAILQ_EMPTY(&finished)) {
        job = TAILQ_FIRST(&finished);
        struct buffer output = job->output; /* `done` may free the job, or submit it again */
        TAILQ_REMOVE(&finished, job, link);
        job->done(job, &output);
        buffer_close(&output);
    }
}

static void json_batch_finished(uv_async_t *finished)
{
    struct json_thread *thread = finished->data;
    /* acquire: pairs with the release in json_thread_run(). */
    if (atomic_load_explicit(&thread->is_working, memory_order_acquire)) return;

    /* Put the jobs that did not run back at the head of the queue. Working backwards preserves their order. */
    for (struct json_job *job = NULL; thread->unstarted != NULL && job != thread->unstarted;) {
        job = TAILQ_LAST(&thread->batch, json_jobs);
        TAILQ_REMOVE(&thread->batch, job, link);
        job->queue = &thread->waiting;
        TAILQ_INSERT_HEAD(job->queue, job, link);
    }
    thread->unstarted = NULL;

    json_batch_return(thread);
}

void json_descriptors_release(struct json_descriptors *descriptors)
{
    if (descriptors != NULL && --descriptors->references == 0) free(descriptors);
}

/* Translate a type name that points into the table's descriptors into a pointer into the copy. */
static struct slice json_type_moved(const struct json_descriptors *copy, const struct service_table *table,
                                    struct lockstep_bytes type)
{
    const ptrdiff_t offset = (const char *)type.at - (const char *)table->descriptors.at;
    return (struct slice){(const char *)copy->bytes + offset, type.count};
}

bool json_method_take(struct json_thread *thread, const struct service_table *table,
                      const struct service_method *method, struct json_method *ret)
{
    if (thread->newest == NULL || thread->newest->hash != table->hash) {
        struct json_descriptors *copy = malloc(sizeof *copy + table->descriptors.count);
        if (copy == NULL) return false;
        *copy = (struct json_descriptors){.references = 1, .hash = table->hash, .count = table->descriptors.count};
        memcpy(copy->bytes, table->descriptors.at, copy->count);
        json_descriptors_release(thread->newest);
        thread->newest = copy;
    }

    thread->newest->references++;
    *ret = (struct json_method){thread->newest, json_type_moved(thread->newest, table, method->request_type),
                                json_type_moved(thread->newest, table, method->response_type)};
    return true;
}

struct json_thread *json_thread_open(struct api *api)
{
    struct json_thread *thread = calloc(1, sizeof *thread);
    if (thread == NULL) return NULL;

    thread->api = api;
    thread->batch_bytes_max = api->options.http_body_bytes_max;
    TAILQ_INIT(&thread->waiting);
    TAILQ_INIT(&thread->batch);
    if (park_thread_start(&thread->id, "ls-json", json_thread_run, thread) != 0) {
        free(thread);
        return NULL;
    }

    int rc = uv_async_init(api->options.loop, &thread->finished, json_batch_finished);
    lk_assert(rc == 0); /* all such handles share the descriptor that the loop has opened for itself */
    thread->finished.data = thread;
    api->handles++;
    return thread;
}

static void json_thread_closed(uv_handle_t *handle)
{
    struct json_thread *thread = handle->data;
    api_handle_closed(thread->api);
    free(thread);
}

void json_thread_close(struct json_thread *thread)
{
    if (thread == NULL) return;

    atomic_store(&thread->is_ending, true);
    park_wake(&thread->park);
    int rc = pthread_join(thread->id, NULL);
    lk_assert(rc == 0);

    json_batch_return(thread);
    json_descriptors_release(thread->newest);
    uv_close((uv_handle_t *)&thread->finished, json_thread_closed);
}
