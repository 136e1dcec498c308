/* SPDX-License-Identifier: Apache-2.0 */
/* json_thread.h - the queue of JSON to transcode, and the thread that waits for the transcoder's process.
 * Thread: loop, which never waits for a job. Owns: the copies of descriptors, and the transcoder.
 * See SV14 in ../README.md. */
#ifndef LOCKSTEP_SERVER_API_HTTP_JSON_THREAD_H
#define LOCKSTEP_SERVER_API_HTTP_JSON_THREAD_H

#include <sys/queue.h>

#include "base/buffer.h"
#include "proto/transcode/transcode.h"
#include "statemachine/runner/loader/service_table.h"

struct api;
struct json_client;
struct json_thread;
struct json_descriptors;

enum { JSON_SMALL_JOB_BYTES = 64 << 10 };

/* The types of a method. They outlive an upgrade, which frees the service's table. All zero = none. */
struct json_method {
    struct json_descriptors *descriptors;
    struct slice request_type, response_type;
};

/* The output of a job. Except for a request, the input is a sequence of messages with gRPC's prefix. */
enum json_form {
    JSON_REQUEST,  /* the message for the JSON of the input */
    JSON_RESPONSE, /* a line of JSON */
    JSON_LINES,    /* a line {"result":JSON} for each message */
    JSON_CHUNKS,   /* each such line as a chunk of HTTP/1.1 */
};

/* The owner fills the first members, and then leaves the job alone until `done` is called. */
struct json_job {
    struct json_client *client;
    struct json_method method;
    enum json_form form;
    uint8_t *input;
    size_t input_bytes, json_bytes_max;

    /* `done` may take the output, and leave a zeroed buffer. After an error, the output has the lines of the earlier
     * messages. */
    void (*done)(struct json_job *job, struct buffer *output);

    /* The result, valid during `done`. */
    int error; /* EINVAL, ETOOBIG, ENOMEM: see transcode.h; EVERSION: the module or the descriptors are unusable */
    char why[TRANSCODE_WHY_BYTES];

    struct buffer output;
    uint64_t spent_ns;
    TAILQ_ENTRY(json_job) link;
    struct json_jobs *queue; /* NULL: the thread has the job */
};

/* Start the thread, which counts as a handle of the API server. NULL: no memory. */
struct json_thread *json_thread_open(struct api *api);

/* Wait for the running job, and call `done` for the jobs that could not be cancelled. No job may wait. Takes NULL. */
void json_thread_close(struct json_thread *thread);

/* Get the method's types. The descriptors are copied once per state machine version. Returns false if out of memory. */
bool json_method_take(struct json_thread *thread, const struct service_table *table,
                      const struct service_method *method, struct json_method *ret);
void json_descriptors_release(struct json_descriptors *descriptors); /* of such a method; takes NULL */

void json_job_submit(struct json_thread *thread, struct json_job *job);

/* For how long the thread has had its present jobs, while all other jobs wait; 0 = it has none. Takes NULL. */
uint64_t json_thread_wait_ns(const struct json_thread *thread);

/* Returns false if the thread has the job already; `done` is then still called. */
bool json_job_cancel(struct json_job *job);

#endif
