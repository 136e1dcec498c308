/* SPDX-License-Identifier: Apache-2.0 */
/* jobs.c - work for programs outside the cluster.
 *
 *         Retry ──> WAITING ── Take ───> TAKEN ── Finish ─> gone; the answer is a message to the entity
 *          │           ^  ^── lease ends ──┤
 *          │           └── pause ends ── PAUSED <── Fail
 *        FAILED <── after the last attempt, unless a rule of the entity takes the job's message back
 *
 * A job is a system row: a struct job_head and the text "ADDRESS NAME {FIELDS}", then a tab and the reason of its last
 * failure. The row's timer ends a lease or a pause. A second system row has the names of the clients that took the
 * job, if any has a name.
 * Rules, worded in README.md: Y16 a-worker-does; Y17 at-least-once; Y25 address-is-no-identity; Y30 own-jobs. */
#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

#include "base/text.h"
#include "statemachine/entities/actors/actors.h"

enum {
    COMMAND_JOBS_MAX = 1024, /* that one command takes, retries or discards */
    LEASE_MS_DEFAULT = 30000,
    LEASE_MS_RESUMED_AGAIN = 300000, /* after further outages, so that a long lease ends although leaders change */
    JOB_STATES = JOB_STATE_FAILED + 1,
    JOB_ID_BYTES = 64,
    TAKERS_MAX = 64, /* different names that a job remembers */
    TAKERS_BYTES = TAKERS_MAX * CLIENT_NAME_BYTES + 1,
    ANSWER_BYTES_KEPT = LOCKSTEP_WORD_BYTES + RECORD_TEXT_BYTES_MAX,
};

struct job_head {
    struct links listed;  /* in queue.failed if the job has failed, otherwise in queue.open */
    struct links offered; /* in queue.waiting, while the job waits */
    uint64_t queue, incarnation;
    uint64_t made_ms;         /* log time; a part of the id */
    uint64_t since_ns;        /* when the job entered queue.open or queue.failed */
    uint32_t attempt;         /* how often the job was taken */
    uint32_t attempts_before; /* the last Retry */
    uint32_t lease_ms, state;
};

/* A job that is being changed, with its queue. The text is in e->scratch.jobs. */
struct job {
    uint64_t number;
    struct job_head head;
    struct word text;
    struct job_queue queue;
};

/* --- system rows and lists. These functions change job->queue, which their caller stores. --- */

static bool job_load(struct entities *e, uint64_t number, struct job *ret)
{
    ret->number = number;
    bool is_found =
        system_row_load(e, SYSTEM_ROW_JOB, number, &ret->head, sizeof ret->head, e->scratch.jobs, &ret->text);
    ret->head.state %= JOB_STATES;
    return is_found;
}

/* Y17: COUNT-MILLISECONDS-BUCKET. A cluster that is restored uses counts a second time, but at a later time. */
static char *job_format_id(char *to, const struct job *job)
{
    to = format_number(format_word(format_number(to, job->number / BUCKETS), "-"), job->head.made_ms);
    return format_number(format_word(to, "-"), job->number % BUCKETS);
}

/* The number that an id names, if the id has the right form. */
static uint64_t job_number_of(struct word id)
{
    uint64_t count = word_to_number(word_split(&id, '-'));
    (void)word_split(&id, '-');
    return count * BUCKETS + word_to_number(id);
}

static int32_t job_refuse_absent(struct entities *e, struct word id)
{
    return REFUSE(e, LOCKSTEP_ABSENT, "there is no job %.*s; another worker may have ended it", WORD_SHOWN(id));
}

/* queue  may be empty. The API server checks a limited permission against this name (Y29), so the name must be the job's. */
static int32_t job_find(struct entities *e, struct word queue, struct word id, struct job *ret)
{
    char own[JOB_ID_BYTES];
    int32_t code = bucket_check_served(e, job_number_of(id) % BUCKETS);
    if (code != 0) return code;
    bool is_found = job_load(e, job_number_of(id), ret);
    *job_format_id(own, ret) = 0;
    if (!is_found || !word_is(id, own)) return job_refuse_absent(e, id);
    queue_load(e, ret->head.queue, &ret->queue);
    return queue.bytes == 0 || word_is(queue, ret->queue.name) ? 0 : job_refuse_absent(e, id);
}

/* The clients that took a job, the latest first, with a newline after each name. Without a system row that is the
 * empty name. */
static struct word job_takers(const struct entities *e, const struct job *job, char scratch[TAKERS_BYTES])
{
    bool has_row = rows_count(e->system_rows, SYSTEM_ROW_WORKER) != 0 &&
                   system_row_read(e, SYSTEM_ROW_WORKER, NUMBER_KEY(job->number), scratch, TAKERS_BYTES - 1);
    scratch[TAKERS_BYTES - 1] = 0;
    return word_of(has_row ? scratch : "\n");
}

/* Put the present client first among the job's takers. Call this before the attempt is counted. */
static void job_assign(struct entities *e, const struct job *job)
{
    char scratch[TAKERS_BYTES], takers[2 * TAKERS_BYTES];
    struct word earlier = job->head.attempt != 0 ? job_takers(e, job, scratch) : word_of("");
    char *end = stpcpy(stpcpy(takers, e->client), "\n");
    for (unsigned count = 1; earlier.bytes > 0 && count < TAKERS_MAX;) {
        struct word name = word_split(&earlier, '\n');
        if (word_is(name, e->client)) continue;
        end = stpcpy(mempcpy(end, name.text, name.bytes), "\n");
        count++;
    }
    if (end - takers > 1)
        system_row_write(e, SYSTEM_ROW_WORKER, NUMBER_KEY(job->number), takers, (size_t)(end - takers));
}

/* Y30: a job exists only for so many of its latest takers. */
static int32_t job_find_own(struct entities *e, struct word queue, struct word id, unsigned takers_max, struct job *ret)
{
    char scratch[TAKERS_BYTES];
    int32_t code = job_find(e, queue, id, ret);
    if (code != 0) return code;
    for (struct word takers = job_takers(e, ret, scratch); takers.bytes > 0 && takers_max > 0; takers_max--)
        if (word_is(word_split(&takers, '\n'), e->client)) return 0;
    return job_refuse_absent(e, id);
}

static struct list *job_list(struct job *job)
{
    return job->head.state == JOB_STATE_FAILED ? &job->queue.failed : &job->queue.open;
}

static void job_enlist(struct entities *e, struct job *job, enum pb_job_state state)
{
    job->head.state = state;
    job->head.since_ns = e->time_ns;
    job->head.listed = list_append(e, job_list(job), SYSTEM_ROW_JOB, offsetof(struct job_head, listed), job->number);
    e->metadata.failed_jobs += state == JOB_STATE_FAILED;
}

static void job_leave_waiting(struct entities *e, struct job *job)
{
    if (job->head.state == JOB_STATE_WAITING)
        list_remove(e, &job->queue.waiting, SYSTEM_ROW_JOB, offsetof(struct job_head, offered), job->head.offered);
}

static void job_delist(struct entities *e, struct job *job)
{
    job_leave_waiting(e, job);
    list_remove(e, job_list(job), SYSTEM_ROW_JOB, offsetof(struct job_head, listed), job->head.listed);
    e->metadata.failed_jobs -= job->head.state == JOB_STATE_FAILED;
}

static void job_store(struct entities *e, struct job *job, enum pb_job_state state, uint64_t due_ns)
{
    lk_assert(state <= JOB_STATE_FAILED);
    lk_assert(due_ns == NEVER || state == JOB_STATE_TAKEN || state == JOB_STATE_PAUSED);
    job->head.state = state;
    system_row_store(e, SYSTEM_ROW_JOB, NUMBER_KEY(job->number), &job->head, sizeof job->head, job->text, due_ns);
}

/* Put an open job at the end of its queue. An event wakes the workers of a queue that was empty. */
static void job_offer(struct entities *e, struct job *job)
{
    char event[2 * LOCKSTEP_WORD_BYTES];
    job->head.offered =
        list_append(e, &job->queue.waiting, SYSTEM_ROW_JOB, offsetof(struct job_head, offered), job->number);
    job_store(e, job, JOB_STATE_WAITING, NEVER);
    if (job->queue.waiting.count == 1 && e->events != NULL)
        e->events->event(e->events, event, (size_t)sprintf(event, EVENT_QUEUE "%s", job->queue.name), "", 0);
}

static void job_remove(struct entities *e, struct job *job)
{
    job_delist(e, job);
    if (rows_count(e->system_rows, SYSTEM_ROW_WORKER) != 0)
        system_row_remove(e, SYSTEM_ROW_WORKER, NUMBER_KEY(job->number));
    system_row_remove(e, SYSTEM_ROW_JOB, NUMBER_KEY(job->number));
}

static void job_explain(struct entities *e, struct job *job, struct word why)
{
    char line[WHY_BYTES];
    why_say(line, "%.*s", (int)MIN(why.bytes, WHY_BYTES), why.text);
    job->text =
        word_between(e->scratch.jobs, stpcpy(stpcpy(e->scratch.jobs + word_before(job->text, '\t').bytes, "\t"), line));
}

/* Address an envelope of this kind to the job's entity. Returns the job's own message. */
static struct word job_envelope(struct entities *e, const struct job *job, uint32_t kind, struct envelope *ret)
{
    struct word text = word_before(job->text, '\t');
    struct scan scan = scan_of(text.text, text.bytes, e->why);
    envelope_begin(ret, kind, NULL);
    ret->code = kind == LOCKSTEP_RETURN ? LOCKSTEP_FAULTED : 0;
    ret->incarnation = job->head.incarnation;
    address_read_kept(e, scan_word(&scan), &ret->to);
    return scan_rest(&scan);
}

/* --- for turns and ticks --- */

uint64_t jobs_oldest_ns(const struct entities *e, const struct job_queue *queue)
{
    struct job_head head;
    (void)system_row_read(e, SYSTEM_ROW_JOB, NUMBER_KEY(queue->open.first), &head, sizeof head);
    return head.since_ns;
}

void jobs_rewind(const struct entities *e, char *record, size_t bytes)
{
    struct job_head head;
    if (bytes < sizeof head) return;
    memcpy(&head, record, sizeof head);
    if (head.since_ns > e->time_ns) head.since_ns = e->time_ns;
    memcpy(record, &head, sizeof head);
}

void jobs_add(struct entities *e, const struct envelope *envelope, const void *record)
{
    lk_assert(envelope->kind == ENVELOPE_JOB);
    struct job job = {.number = system_row_new_number_in(e, SYSTEM_ROW_JOB, address_bucket(&envelope->from)),
                      .head = {.incarnation = envelope->incarnation, .made_ms = e->time_ns / LOCKSTEP_MILLISECONDS(1)}};
    char *message = format_word(format_address(e->scratch.jobs, &envelope->from), " ");
    job.text = word_between(e->scratch.jobs, message + message_format(message, envelope->layout, record).bytes);
    queue_find(e, envelope->to.text, &job.queue);
    queue_create(e, &job.queue);
    job.head.queue = job.queue.number;
    job_enlist(e, &job, JOB_STATE_WAITING);
    job_offer(e, &job);
    queue_store(e, &job.queue);
}

static bool job_has_attempts(const struct job *job)
{
    return job->head.attempt - job->head.attempts_before < job->queue.retries.attempts;
}

/* Y16: give the job's message back to its entity. The job stays if no rule takes the message. */
static void job_give_up(struct entities *e, struct job *job, bool may_run_handler)
{
    struct envelope envelope;
    struct record_capacity record;
    struct word message = job_envelope(e, job, LOCKSTEP_RETURN, &envelope);
    bool has_rule = may_run_handler && message_read_kept(e, message, &envelope, &record) == 0;
    if (has_rule && usage_is_above_twice(e)) { /* Y40: the return waits like a timer */
        job_store(e, job, JOB_STATE_PAUSED, e->time_ns + LOCKSTEP_SECONDS(10));
    } else if (has_rule && turn_take(e, &envelope, &record) == 0) {
        run_queue_settle(e, &envelope, 1);
        job_remove(e, job);
    } else {
        job_delist(e, job);
        job_enlist(e, job, JOB_STATE_FAILED);
        job_store(e, job, JOB_STATE_FAILED, NEVER);
    }
}

void jobs_timer(struct entities *e, const struct row *row, bool is_blamed)
{
    struct job job;
    uint64_t number;
    memcpy(&number, row_key(row), sizeof number);
    (void)job_load(e, number, &job);
    uint64_t resumed_end_ns = bucket_resumed_ns(e, number % BUCKETS) + LOCKSTEP_MILLISECONDS(job.head.lease_ms);
    if (job.head.state == JOB_STATE_TAKEN &&
        resumed_end_ns > e->time_ns) { /* Y16: the lease restarted after an outage */
        if (job.head.lease_ms > LEASE_MS_RESUMED_AGAIN) job.head.lease_ms = LEASE_MS_RESUMED_AGAIN;
        job_store(e, &job, JOB_STATE_TAKEN, resumed_end_ns);
        return;
    }
    queue_load(e, job.head.queue, &job.queue);
    if (job.head.state == JOB_STATE_TAKEN) job_explain(e, &job, word_of("the worker did not answer"));
    if (job_has_attempts(&job))
        job_offer(e, &job);
    else
        job_give_up(e, &job, !is_blamed);
    queue_store(e, &job.queue);
}

/* --- for moves: an item is a struct job_head, the queue's name, the takers with a final zero, and the job's text --- */

bool jobs_pack(struct entities *e, const char *key, struct row *ret_head, char *to)
{
    char scratch[TAKERS_BYTES];
    struct job job;
    memcpy(&job.number, key, sizeof job.number);
    const struct row *row = system_row_find(e, SYSTEM_ROW_JOB, NUMBER_KEY(job.number)).row;
    if (row == NULL) {
        system_row_remove(e, SYSTEM_ROW_WORKER, NUMBER_KEY(job.number));
        return false;
    }
    *ret_head = *row;
    (void)job_load(e, job.number, &job);
    queue_load(e, job.head.queue, &job.queue);
    char *end = mempcpy(mempcpy(to, &job.head, sizeof job.head), job.queue.name, sizeof job.queue.name);
    end = mempcpy(stpcpy(end, job_takers(e, &job, scratch).text) + 1, job.text.text, job.text.bytes);
    ret_head->record_bytes = (uint32_t)(end - to);
    job_remove(e, &job);
    queue_store(e, &job.queue);
    e->metadata.settled++;
    return true;
}

void jobs_unpack(struct entities *e, const char *key, uint64_t due_ns, struct word item)
{
    struct job job;
    const char *name = item.text + sizeof job.head;
    memcpy(&job.number, key, sizeof job.number);
    if (item.bytes < sizeof job.head + LOCKSTEP_WORD_BYTES || !name_is_valid(name) || job_load(e, job.number, &job))
        return;
    job.text = word_between(name + LOCKSTEP_WORD_BYTES, item.text + item.bytes);
    struct word takers = word_split(&job.text, 0);
    if (takers.bytes >= TAKERS_BYTES || job.text.bytes > LINE_BYTES_MAX - sizeof job.head) return;
    memcpy(&job.head, item.text, sizeof job.head);
    const uint64_t since_ns = job.head.since_ns;
    queue_find(e, name, &job.queue);
    queue_create(e, &job.queue);
    job.head.queue = job.queue.number;
    job_enlist(e, &job, job.head.state % JOB_STATES);
    if (since_ns < job.head.since_ns) job.head.since_ns = since_ns;
    if (job.head.state == JOB_STATE_WAITING)
        job_offer(e, &job);
    else
        job_store(e, &job, job.head.state, job.head.state != JOB_STATE_FAILED ? due_ns : NEVER);
    if (takers.bytes > 1) system_row_write(e, SYSTEM_ROW_WORKER, NUMBER_KEY(job.number), takers.text, takers.bytes);
    queue_store(e, &job.queue);
    e->metadata.caused++;
}

/* --- for workers --- */

static void job_lease(struct entities *e, struct job *job, uint32_t lease_ms)
{
    job->head.lease_ms = lease_ms != 0 ? lease_ms : LEASE_MS_DEFAULT;
    job_store(e, job, JOB_STATE_TAKEN, e->time_ns + LOCKSTEP_MILLISECONDS(job->head.lease_ms));
}

/* The texts of a struct pb_job that are not in the job's row. */
struct job_texts {
    char id[JOB_ID_BYTES];
    struct address origin;
};

static struct pb_job job_describe(const struct job *job, struct job_texts *texts)
{
    const struct word text = word_before(job->text, '\t');
    struct scan scan = scan_of(text.text, text.bytes, NULL);
    (void)address_decode(&texts->origin, scan_word(&scan));
    const struct word message = scan_word(&scan);
    return (struct pb_job){word_between(texts->id, job_format_id(texts->id, job)), job->head.attempt,
                           address_text(&texts->origin), message, scan_rest(&scan)};
}

int32_t jobs_take(struct entities *e, const struct pb_take_request *request)
{
    struct job job;
    struct job_texts texts;
    if (queue_read(e, request->queue, &job.queue) != 0) return LOCKSTEP_MALFORMED;
    if (job.queue.waiting.first == 0 || shards_are_fenced(e)) return shards_check_fence(e);
    for (uint32_t i = 0; i < MAX(request->count, 1) && i < COMMAND_JOBS_MAX; i++) {
        if (entities_reply_is_full(e) || !job_load(e, job.queue.waiting.first, &job)) break;
        job_leave_waiting(e, &job);
        job_assign(e, &job);
        job.head.attempt++;
        job_lease(e, &job, request->lease_ms);
        const struct pb_job item = job_describe(&job, &texts);
        (void)REPLY(e, &(struct pb_take_response){.jobs = PB_ITEMS(&item, 1)});
    }
    queue_store(e, &job.queue);
    return 0;
}

/* Only the worker that has the lease may prolong the lease or report a failure. */
static int32_t job_find_leased(struct entities *e, struct word queue, struct word id, uint32_t attempt, struct job *ret)
{
    int32_t code = job_find_own(e, queue, id, 1, ret);
    if (code != 0 || (ret->head.state == JOB_STATE_TAKEN && ret->head.attempt == attempt)) return code;
    return REFUSE(e, LOCKSTEP_ABSENT, "attempt %" PRIu32 " has no lease on job %.*s", attempt, WORD_SHOWN(id));
}

int32_t jobs_renew(struct entities *e, const struct pb_renew_request *request)
{
    struct job job;
    int32_t code = job_find_leased(e, request->queue, request->id, request->attempt, &job);
    if (code == 0) job_lease(e, &job, request->lease_ms);
    return code;
}

static uint64_t job_backoff_ms(const struct job *job)
{
    uint32_t doublings = job->head.attempt - job->head.attempts_before - 1;
    uint64_t ms = (uint64_t)job->queue.retries.backoff_ms << (doublings < 32 ? doublings : 32);
    return ms < job->queue.retries.backoff_max_ms ? ms : job->queue.retries.backoff_max_ms;
}

int32_t jobs_fail(struct entities *e, const struct pb_fail_request *request)
{
    struct job job;
    int32_t code = job_find_leased(e, request->queue, request->id, request->attempt, &job);
    if (code != 0) return code;
    job_explain(e, &job, request->why);
    uint64_t backoff_ms = job_has_attempts(&job) ? job_backoff_ms(&job) : 0;
    if (backoff_ms != 0)
        job_store(e, &job, JOB_STATE_PAUSED, e->time_ns + LOCKSTEP_MILLISECONDS(backoff_ms));
    else
        job_give_up(e, &job, true);
    queue_store(e, &job.queue);
    return REPLY(e, &(struct pb_fail_response){backoff_ms});
}

/* Add a worker's text as UTF-8 on a single line, up to `end`. */
static char *job_format_text(char *to, const char *end, struct word text)
{
    for (size_t at = 0, count; at < text.bytes; at += MAX(count, 1)) {
        const uint8_t *character = (const uint8_t *)text.text + at;
        count = *character < ' ' ? 0 : *character < 0x80 ? 1 : text_utf8_bytes(character, text.bytes - at);
        if (to + MAX(count, 1) > end) break;
        to = count > 0 ? mempcpy(to, character, count) : mempcpy(to, " ", 1);
    }
    return to;
}

/* The text of an answer that cannot be read. A mark keeps a part of an answer from ever being read. */
static struct word job_format_answer(struct entities *e, const struct pb_finish_request *answer)
{
    char *to = format_word(e->scratch.jobs,
                           answer->message.bytes + 1 + answer->fields.bytes > ANSWER_BYTES_KEPT ? "(truncated) " : "");
    const char *end = to + ANSWER_BYTES_KEPT;
    to = job_format_text(job_format_text(job_format_text(to, end, answer->message), end, word_of(" ")), end,
                         answer->fields);
    while (to > e->scratch.jobs && to[-1] == ' ') to--;
    return word_between(e->scratch.jobs, to);
}

/* Y17: the first answer ends the job, also from a worker whose lease has ended. The answer then takes the job's place (Y27). */
int32_t jobs_finish(struct entities *e, const struct pb_finish_request *answer)
{
    struct envelope envelope;
    struct record_capacity record;
    struct job job;
    int32_t code = job_find_own(e, answer->queue, answer->id, TAKERS_MAX, &job);
    if (code != 0) return code;
    (void)job_envelope(e, &job, ENVELOPE_ANSWER, &envelope);
    job_remove(e, &job);
    queue_store(e, &job.queue);
    if (answer->message.bytes + answer->fields.bytes + answer->dead_letter.bytes == 0) {
        run_queue_settle(e, &envelope, 1);
        return 0;
    }
    const struct word why = answer->dead_letter;
    code = why.bytes > 0 ? REFUSE(e, LOCKSTEP_MALFORMED, "%.*s", (int)MIN(why.bytes, WHY_BYTES), why.text)
                         : message_read(e, answer->message, answer->fields, true, &envelope, &record);
    if (code != 0)
        dead_letters_add(e, &envelope, code, job_format_answer(e, answer));
    else if (e->defers_answer)
        waiting_add(e, &envelope, message_format(e->scratch.jobs, envelope.layout, &record));
    else if ((code = turn_take(e, &envelope, &record)) != 0)
        dead_letters_add(e, &envelope, code, message_format(e->scratch.jobs, envelope.layout, &record));
    else
        run_queue_settle(e, &envelope, 1);
    return code != 0 ? REPLY(e, &(struct pb_finish_response){word_of(e->why[0] != 0 ? e->why : "kept")}) : 0;
}

/* --- for operators --- */

static void job_retry(struct entities *e, struct job *job)
{
    job_delist(e, job);
    job->head.attempts_before = job->head.attempt;
    job_enlist(e, job, JOB_STATE_WAITING);
    job_offer(e, job);
}

static void job_discard(struct entities *e, struct job *job)
{
    struct envelope envelope;
    (void)job_envelope(e, job, ENVELOPE_ANSWER, &envelope);
    run_queue_settle(e, &envelope, 1);
    job_remove(e, job);
}

int32_t jobs_retry_or_discard(struct entities *e, const struct pb_job_choice *choice, bool retries)
{
    struct job job;
    const bool is_job = choice->id.bytes > 0;
    const uint64_t count_max = is_job               ? 1
                               : choice->count != 0 ? MIN(choice->count, COMMAND_JOBS_MAX)
                                                    : COMMAND_JOBS_MAX;
    uint64_t count = 0;
    int32_t code = shards_check_fence(e);
    if (code == 0)
        code = is_job ? job_find(e, choice->queue, choice->id, &job) : queue_read(e, choice->queue, &job.queue);
    if (code != 0) return code;
    if (is_job && retries && job.head.state != JOB_STATE_FAILED)
        return REFUSE(e, LOCKSTEP_NO_RULE, "job %.*s has not failed; it is %s", WORD_SHOWN(choice->id),
                      pb_job_state.names[job.head.state]);
    for (; count < count_max && (is_job || job_load(e, job.queue.failed.first, &job)); count++)
        (retries ? job_retry : job_discard)(e, &job);
    queue_store(e, &job.queue);
    return REPLY(e, &(struct pb_job_count){count, job.queue.failed.count});
}

static void job_reply(struct entities *e, uint64_t number)
{
    struct job job;
    struct job_texts texts;
    (void)job_load(e, number, &job);
    struct pb_listed_job item = {job_describe(&job, &texts), job.head.state, job.head.since_ns, job.text};
    (void)word_split(&item.why, '\t');
    (void)REPLY(e, &(struct pb_list_jobs_response){.jobs = PB_ITEMS(&item, 1)});
}

int32_t jobs_list(struct entities *e, const struct pb_list_jobs_request *request)
{
    struct job job;
    if (queue_read(e, request->queue, &job.queue) != 0) return LOCKSTEP_MALFORMED;
    const struct list *list = request->failed ? &job.queue.failed : &job.queue.open;
    bool goes_on = job_load(e, request->page, &job) && job.head.queue == job.queue.number && job_list(&job) == list;
    const uint64_t next = list_reply(e, list, SYSTEM_ROW_JOB, goes_on ? request->page : 0, job_reply);
    return REPLY(e, &(struct pb_list_jobs_response){.next = next});
}
