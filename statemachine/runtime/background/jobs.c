/* SPDX-License-Identifier: Apache-2.0 */
/* jobs.c - work for programs outside the cluster.
 *
 * A state machine cannot have side effects, so it puts a job into a queue, and an external "worker" takes it. Taking
 * a job starts an "attempt" and gives the worker a "lease": a time during which no other worker gets the job. If the
 * worker disappears, the lease expires and the job is offered again, so a job may be done more than once. A job is
 * "open" while it is WAITING, TAKEN or PAUSED.
 *
 *         Retry ──> WAITING ── Take ───> TAKEN ── Finish ─> gone; the answer goes to the machine
 *          │           ^  ^── lease ends ──┤
 *          │           └── pause ends ── PAUSED <── Fail
 *        FAILED <── after the last attempt, unless the machine handles the failure
 *
 * A job is a system row: a struct job_head, the request, which only the runtime reads, and the reason of the last
 * failure. The row's timer ends a lease or a pause. A second system row has the names of the clients that took the
 * job, if any has a name.
 * Rules, defined in README.md: BG2 at-least-once; BG4 own-jobs. */
#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

#include "statemachine/runtime/background/background.h"

enum {
    COMMAND_JOBS_MAX = 1024, /* that one command takes, retries or discards */
    LEASE_MS_DEFAULT = 30000,
    LEASE_MS_RESUMED_AGAIN = 300000, /* after further outages, so that a long lease ends although leaders change */
    JOB_STATES = JOB_STATE_FAILED + 1,
    TAKERS_MAX = 64, /* different names that a job remembers */
    TAKERS_BYTES = TAKERS_MAX * CLIENT_NAME_BYTES + 1,
};

/* --- system rows and lists. These functions change job->queue, which their caller stores. --- */

/* Force the fields of a head into range. A head from a snapshot or from another shard is untrusted. */
static void job_sanitize_head(struct job *job)
{
    job->head.state %= JOB_STATES;
    if (job->head.why_bytes > job->text.size) job->head.why_bytes = 0;
}

/* Load a job, but not its queue. Returns false, with a zeroed head, if there is no such job. The text is in a shared
 * buffer, which the next call overwrites. */
static bool job_load(struct background *b, uint64_t number, struct job *ret)
{
    ret->number = number;
    bool is_found =
        system_row_load(b, SYSTEM_ROW_JOB, NUMBER_KEY(number), &ret->head, sizeof ret->head, b->loaded_job, &ret->text);
    job_sanitize_head(ret);
    return is_found;
}

/* Format the id as COUNT-MILLISECONDS-BUCKET. A restored cluster reuses counts, but at a later time, so ids stay
 * unique (BG2). */
struct slice job_id(const struct job *job, char to[JOB_ID_BYTES])
{
    char *end = format_number(to, job->number / BUCKETS);
    *end++ = '-';
    end = format_number(end, job->head.made_ms);
    *end++ = '-';
    end = format_number(end, job->number % BUCKETS);
    return slice_between(to, end);
}

uint64_t job_number_of(struct slice id)
{
    uint64_t count = slice_to_number(slice_split(&id, '-'));
    (void)slice_split(&id, '-');
    return count * BUCKETS + slice_to_number(id);
}

static int32_t job_refuse_absent(struct background *b, struct slice id)
{
    return REFUSE(b, LOCKSTEP_ABSENT, "there is no job %.*s; another worker may have ended it", SLICE_SHOWN(id));
}

/* Load a job and its queue by id. Unless empty, `queue` must match, because the API server has checked the client's
 * permission against that name (F18). */
static int32_t job_find(struct background *b, struct slice queue, struct slice id, struct job *ret)
{
    char own[JOB_ID_BYTES];
    if (!job_load(b, job_number_of(id), ret) || !slice_equals(id, job_id(ret, own))) return job_refuse_absent(b, id);

    queue_load(b, ret->head.queue, &ret->queue);
    return queue.size == 0 || slice_is(queue, ret->queue.name) ? 0 : job_refuse_absent(b, id);
}

/* Return the names of the clients that have taken a job, the latest first, each followed by a newline. A job without
 * such a row has a single empty name, so a cluster with anonymous workers stores nothing extra. */
static struct slice job_takers(const struct background *b, const struct job *job, char scratch[TAKERS_BYTES])
{
    bool has_row = system_row_read(b, SYSTEM_ROW_WORKER, NUMBER_KEY(job->number), scratch, TAKERS_BYTES - 1);
    scratch[TAKERS_BYTES - 1] = 0;
    return slice_of(has_row ? scratch : "\n");
}

/* Put the current client first among the job's takers. Call this before the attempt is counted. */
static void job_assign(struct background *b, const struct job *job)
{
    char scratch[TAKERS_BYTES], takers[2 * TAKERS_BYTES];
    struct slice earlier = job->head.attempt != 0 ? job_takers(b, job, scratch) : slice_of("");

    char *end = stpcpy(stpcpy(takers, b->client), "\n");
    for (unsigned count = 1; earlier.size > 0 && count < TAKERS_MAX;) {
        struct slice name = slice_split(&earlier, '\n');
        if (slice_is(name, b->client)) continue;
        end = stpcpy(mempcpy(end, name.data, name.size), "\n");
        count++;
    }

    /* If the only taker has no name, the row is not needed. */
    if (end - takers > 1)
        system_row_write(b, SYSTEM_ROW_WORKER, NUMBER_KEY(job->number), takers, (size_t)(end - takers));
}

/* Like job_find(), but the job is only visible to the `takers_max` clients that took it most recently (BG4). */
static int32_t job_find_own(struct background *b, struct slice queue, struct slice id, unsigned takers_max,
                            struct job *ret)
{
    char scratch[TAKERS_BYTES];
    int32_t code = job_find(b, queue, id, ret);
    if (code != 0) return code;

    for (struct slice takers = job_takers(b, ret, scratch); takers.size > 0 && takers_max > 0; takers_max--)
        if (slice_is(slice_split(&takers, '\n'), b->client)) return 0;
    return job_refuse_absent(b, id);
}

static struct list *job_list(struct job *job)
{
    return job->head.state == JOB_STATE_FAILED ? &job->queue.failed : &job->queue.open;
}

/* Append a job to its queue's list of open or failed jobs, according to `state`. Workers cannot take it until
 * job_offer(). */
static void job_enlist(struct background *b, struct job *job, enum pb_job_state state)
{
    job->head.state = (uint16_t)state;
    job->head.since_ns = b->time_ns;
    job->head.listed = list_append(b, job_list(job), SYSTEM_ROW_JOB, offsetof(struct job_head, listed), job->number);

    b->state->jobs++;
    if (state == JOB_STATE_FAILED) b->state->failed_jobs++;
}

static void job_leave_waiting(struct background *b, struct job *job)
{
    if (job->head.state == JOB_STATE_WAITING)
        list_remove(b, &job->queue.waiting, SYSTEM_ROW_JOB, offsetof(struct job_head, offered), job->head.offered);
}

/* Unlink a job from all lists of its queue. The job's row stays. */
static void job_delist(struct background *b, struct job *job)
{
    job_leave_waiting(b, job);
    list_remove(b, job_list(job), SYSTEM_ROW_JOB, offsetof(struct job_head, listed), job->head.listed);
    b->state->jobs--;
    if (job->head.state == JOB_STATE_FAILED) b->state->failed_jobs--;
}

/* Write the job's row with a new state. `due_ns` is the end of the lease or of the back-off, and otherwise NEVER. */
static void job_store(struct background *b, struct job *job, enum pb_job_state state, uint64_t due_ns)
{
    lk_assert(state <= JOB_STATE_FAILED);
    lk_assert(due_ns == NEVER || state == JOB_STATE_TAKEN || state == JOB_STATE_PAUSED);

    job->head.state = (uint16_t)state;
    system_row_store(b, SYSTEM_ROW_JOB, NUMBER_KEY(job->number), &job->head, sizeof job->head, job->text, due_ns);
}

/* Put an open job at the end of its queue. An event wakes the workers of a queue that was empty. */
static void job_offer(struct background *b, struct job *job)
{
    char event[2 * LOCKSTEP_WORD_BYTES];
    job->head.offered =
        list_append(b, &job->queue.waiting, SYSTEM_ROW_JOB, offsetof(struct job_head, offered), job->number);
    job_store(b, job, JOB_STATE_WAITING, NEVER);

    if (job->queue.waiting.count == 1 && b->events != NULL)
        b->events->event(b->events, event, (size_t)sprintf(event, EVENT_QUEUE "%s", job->queue.name), "", 0);
}

static void job_remove(struct background *b, struct job *job)
{
    job_delist(b, job);
    system_row_remove(b, SYSTEM_ROW_WORKER, NUMBER_KEY(job->number));
    system_row_remove(b, SYSTEM_ROW_JOB, NUMBER_KEY(job->number));
}

/* Replace the failure reason of the job that was loaded last. */
static void job_set_failure_reason(struct background *b, struct job *job, struct slice why)
{
    const size_t request_bytes = MIN(job_request(job).size, sizeof b->loaded_job - sizeof job->head - WHY_BYTES);
    reason_format(b->loaded_job + request_bytes, "%.*s", (int)MIN(why.size, WHY_BYTES), why.data);
    job->head.why_bytes = (uint16_t)strlen(b->loaded_job + request_bytes);
    job->text.size = request_bytes + job->head.why_bytes;
}

/* --- for the runtime --- */

uint64_t jobs_oldest_ns(const struct background *b, const struct job_queue *queue)
{
    struct job_head head;
    (void)system_row_read(b, SYSTEM_ROW_JOB, NUMBER_KEY(queue->open.first), &head, sizeof head);
    return head.since_ns;
}

void jobs_rewind(const struct background *b, char *record, size_t bytes)
{
    struct job_head head;
    if (bytes < sizeof head) return;

    memcpy(&head, record, sizeof head);
    if (head.since_ns > b->time_ns) head.since_ns = b->time_ns;
    memcpy(record, &head, sizeof head);
}

void jobs_add(struct background *b, const char *queue, uint32_t bucket, uint64_t owner, struct slice request,
              struct job *ret)
{
    lk_assert(bucket < BUCKETS);
    *ret = (struct job){.number = ++b->state->last_job * BUCKETS + bucket,
                        .head = {.owner = owner, .made_ms = b->time_ns / LOCKSTEP_MILLISECONDS(1)},
                        .text = request};

    queue_find(b, queue, &ret->queue);
    queue_create(b, &ret->queue);
    ret->head.queue = ret->queue.number;

    job_enlist(b, ret, JOB_STATE_WAITING);
    job_offer(b, ret);
    queue_store(b, &ret->queue);
}

/* Whether the job may be tried again. Only the attempts since an operator's last Retry count. */
static bool job_has_attempts(const struct job *job)
{
    return job->head.attempt - job->head.attempts_before < job->queue.retries.attempts;
}

/* The job has used up its attempts. The job stays as a failed job, unless the state machine handles the failure. */
static void job_give_up(struct background *b, struct job *job, bool may_run_handler)
{
    /* If the handler has to wait for space, this timer brings the job back here. */
    job_store(b, job, JOB_STATE_PAUSED, b->time_ns + BACKGROUND_RETRY_NS);
    const enum job_return result = may_run_handler ? b->hooks->return_job(b, job) : JOB_RETURN_NOT_HANDLED;

    /* The handler may have added jobs, which changes the queue and this job's links. */
    (void)job_load(b, job->number, job);
    queue_load(b, job->head.queue, &job->queue);

    if (result == JOB_RETURN_HANDLED) {
        job_remove(b, job);
    } else if (result == JOB_RETURN_NOT_HANDLED) {
        job_delist(b, job);
        job_enlist(b, job, JOB_STATE_FAILED);
        job_store(b, job, JOB_STATE_FAILED, NEVER);
    }
}

void jobs_timer(struct background *b, uint64_t number, uint64_t resumed_ns, bool is_blamed)
{
    struct job job;
    (void)job_load(b, number, &job);

    /* A worker cannot renew its lease during an outage, so the lease restarts when the cluster resumes. */
    uint64_t resumed_end_ns = resumed_ns + LOCKSTEP_MILLISECONDS(job.head.lease_ms);
    if (job.head.state == JOB_STATE_TAKEN && resumed_end_ns > b->time_ns) {
        if (job.head.lease_ms > LEASE_MS_RESUMED_AGAIN) job.head.lease_ms = LEASE_MS_RESUMED_AGAIN;
        job_store(b, &job, JOB_STATE_TAKEN, resumed_end_ns);
        return;
    }

    queue_load(b, job.head.queue, &job.queue);
    if (job.head.state == JOB_STATE_TAKEN) job_set_failure_reason(b, &job, slice_of("the worker did not answer"));
    if (job_has_attempts(&job))
        job_offer(b, &job);
    else
        job_give_up(b, &job, !is_blamed);
    queue_store(b, &job.queue);
}

/* --- for moves ---
 * An item is a struct job_head, the queue's name, the takers with a final zero, and the job's text. */

char *jobs_export(struct background *b, uint64_t number, char *to)
{
    char scratch[TAKERS_BYTES];
    struct job job;
    if (!job_load(b, number, &job)) {
        system_row_remove(b, SYSTEM_ROW_WORKER, NUMBER_KEY(number));
        return NULL;
    }

    queue_load(b, job.head.queue, &job.queue);
    char *end = mempcpy(to, &job.head, sizeof job.head);
    end = mempcpy(end, job.queue.name, sizeof job.queue.name);
    end = stpcpy(end, job_takers(b, &job, scratch).data) + 1;
    end = mempcpy(end, job.text.data, job.text.size);

    job_remove(b, &job);
    queue_store(b, &job.queue);
    return end;
}

bool jobs_import(struct background *b, uint64_t number, uint64_t due_ns, struct slice item, size_t record_bytes_max)
{
    struct job job;
    const char *name = item.data + sizeof job.head;
    if (item.size < sizeof job.head + LOCKSTEP_WORD_BYTES || !name_is_valid(name) || job_load(b, number, &job))
        return false;

    job.text = slice_between(name + LOCKSTEP_WORD_BYTES, item.data + item.size);
    struct slice takers = slice_split(&job.text, 0);
    if (takers.size >= TAKERS_BYTES || job.text.size > record_bytes_max - sizeof job.head) return false;

    memcpy(&job.head, item.data, sizeof job.head);
    job_sanitize_head(&job);

    /* Queue numbers and links are local to a shard, and are rebuilt here. The job keeps its age. */
    const uint64_t since_ns = job.head.since_ns;
    queue_find(b, name, &job.queue);
    queue_create(b, &job.queue);
    job.head.queue = job.queue.number;
    job_enlist(b, &job, job.head.state);
    if (since_ns < job.head.since_ns) job.head.since_ns = since_ns;

    if (job.head.state == JOB_STATE_WAITING)
        job_offer(b, &job);
    else
        job_store(b, &job, job.head.state, job.head.state != JOB_STATE_FAILED ? due_ns : NEVER);

    if (takers.size > 1) system_row_write(b, SYSTEM_ROW_WORKER, NUMBER_KEY(job.number), takers.data, takers.size);
    queue_store(b, &job.queue);
    return true;
}

/* --- for workers --- */

static void job_lease(struct background *b, struct job *job, uint32_t lease_ms)
{
    job->head.lease_ms = lease_ms != 0 ? lease_ms : LEASE_MS_DEFAULT;
    job_store(b, job, JOB_STATE_TAKEN, b->time_ns + LOCKSTEP_MILLISECONDS(job->head.lease_ms));
}

static struct pb_job job_describe(struct background *b, const struct job *job, char id[JOB_ID_BYTES])
{
    struct pb_job description = b->hooks->describe_job(b, job_request(job));
    description.id = job_id(job, id);
    description.attempt = job->head.attempt;
    return description;
}

int32_t jobs_take(struct background *b, const struct pb_take_request *request)
{
    struct job job;
    char id[JOB_ID_BYTES];
    if (queue_read(b, request->queue, &job.queue) != 0) return LOCKSTEP_MALFORMED;
    if (job.queue.waiting.first == 0) return 0;

    for (uint32_t i = 0; i < MAX(request->count, 1) && i < COMMAND_JOBS_MAX; i++) {
        if (background_reply_is_full(b) || !job_load(b, job.queue.waiting.first, &job)) break;

        job_leave_waiting(b, &job);
        job_assign(b, &job);
        job.head.attempt++;
        job_lease(b, &job, request->lease_ms);

        const struct pb_job item = job_describe(b, &job, id);
        (void)REPLY(b, &(struct pb_take_response){.jobs = PB_ITEMS(&item, 1)});
    }

    queue_store(b, &job.queue);
    return 0;
}

/* Find a job on which the client holds the lease. The attempt must match as well as the name, because workers may
 * share a name: a slow worker whose lease has expired must not renew or fail its successor's attempt. */
static int32_t job_find_leased(struct background *b, struct slice queue, struct slice id, uint32_t attempt,
                               struct job *ret)
{
    int32_t code = job_find_own(b, queue, id, 1, ret);
    if (code != 0 || (ret->head.state == JOB_STATE_TAKEN && ret->head.attempt == attempt)) return code;
    return REFUSE(b, LOCKSTEP_ABSENT, "attempt %" PRIu32 " has no lease on job %.*s", attempt, SLICE_SHOWN(id));
}

int32_t jobs_renew(struct background *b, const struct pb_renew_request *request)
{
    struct job job;
    int32_t code = job_find_leased(b, request->queue, request->id, request->attempt, &job);
    if (code == 0) job_lease(b, &job, request->lease_ms);
    return code;
}

/* Exponential back-off. Limiting the shift to 32 keeps the result within 64 bits. */
static uint64_t job_backoff_ms(const struct job *job)
{
    uint32_t doublings = job->head.attempt - job->head.attempts_before - 1;
    uint64_t ms = (uint64_t)job->queue.retries.backoff_ms << (doublings < 32 ? doublings : 32);
    return ms < job->queue.retries.backoff_max_ms ? ms : job->queue.retries.backoff_max_ms;
}

int32_t jobs_fail(struct background *b, const struct pb_fail_request *request)
{
    struct job job;
    int32_t code = job_find_leased(b, request->queue, request->id, request->attempt, &job);
    if (code != 0) return code;

    job_set_failure_reason(b, &job, request->why);
    uint64_t backoff_ms = job_has_attempts(&job) ? job_backoff_ms(&job) : 0;
    if (backoff_ms != 0)
        job_store(b, &job, JOB_STATE_PAUSED, b->time_ns + LOCKSTEP_MILLISECONDS(backoff_ms));
    else
        job_give_up(b, &job, true);
    queue_store(b, &job.queue);
    return REPLY(b, &(struct pb_fail_response){backoff_ms});
}

/* An answer is accepted even from a worker whose lease has expired. The work is done by then, and rejecting the
 * answer would only cause it to be repeated (BG2). */
int32_t jobs_finish(struct background *b, const struct pb_finish_request *answer, struct job *ret)
{
    int32_t code = job_find_own(b, answer->queue, answer->id, TAKERS_MAX, ret);
    if (code != 0) return code;

    job_remove(b, ret);
    queue_store(b, &ret->queue);
    return 0;
}

/* --- for operators --- */

/* Give a failed job a fresh set of attempts. The attempt number keeps counting up, so that a request from an old
 * attempt never matches a new lease. */
static void job_retry(struct background *b, struct job *job)
{
    job_delist(b, job);
    job->head.attempts_before = job->head.attempt;
    job_enlist(b, job, JOB_STATE_WAITING);
    job_offer(b, job);
}

static void job_discard(struct background *b, struct job *job)
{
    if (b->hooks->discard_job != NULL) b->hooks->discard_job(b, job);
    job_remove(b, job);
}

int32_t jobs_retry_or_discard(struct background *b, const struct pb_job_choice *choice, bool retries)
{
    struct job job;
    const bool is_job = choice->id.size > 0;
    uint64_t count_max = COMMAND_JOBS_MAX;
    if (is_job)
        count_max = 1;
    else if (choice->count != 0)
        count_max = MIN(choice->count, COMMAND_JOBS_MAX);
    uint64_t count = 0;

    int32_t code = is_job ? job_find(b, choice->queue, choice->id, &job) : queue_read(b, choice->queue, &job.queue);
    if (code != 0) return code;
    if (is_job && retries && job.head.state != JOB_STATE_FAILED)
        return REFUSE(b, LOCKSTEP_NO_RULE, "job %.*s has not failed; it is %s", SLICE_SHOWN(choice->id),
                      pb_job_state.names[job.head.state]);

    /* Without an id, work through the queue's failed jobs, oldest first. */
    for (; count < count_max; count++) {
        if (!is_job && !job_load(b, job.queue.failed.first, &job)) break;

        if (retries)
            job_retry(b, &job);
        else
            job_discard(b, &job);
    }

    queue_store(b, &job.queue);
    return REPLY(b, &(struct pb_job_count){count, job.queue.failed.count});
}

static void job_reply(struct background *b, uint64_t number)
{
    struct job job;
    char id[JOB_ID_BYTES];
    (void)job_load(b, number, &job);
    const struct pb_listed_job item = {job_describe(b, &job, id), job.head.state, job.head.since_ns, job_why(&job)};
    (void)REPLY(b, &(struct pb_list_jobs_response){.jobs = PB_ITEMS(&item, 1)});
}

int32_t jobs_list(struct background *b, const struct pb_list_jobs_request *request)
{
    struct job job;
    if (queue_read(b, request->queue, &job.queue) != 0) return LOCKSTEP_MALFORMED;

    /* The page token is a job's number. If that job has left the list in the meantime, start over. */
    const struct list *list = request->failed ? &job.queue.failed : &job.queue.open;
    bool continues = job_load(b, request->page, &job) && job.head.queue == job.queue.number && job_list(&job) == list;
    const uint64_t next = list_reply(b, list, SYSTEM_ROW_JOB, continues ? request->page : 0, job_reply);
    return REPLY(b, &(struct pb_list_jobs_response){.next = next});
}
