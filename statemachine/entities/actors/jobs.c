/* SPDX-License-Identifier: Apache-2.0 */
/* jobs.c - work for programs outside the cluster.
 *
 *        .retry ──> WAITING ── .take ──> TAKEN ── .done ──> gone; the answer is a message to the entity
 *          │           ^  ^── lease ends ──┤
 *          │           └── pause ends ── PAUSED <── .fail
 *        FAILED <── after the last attempt, unless a rule of the entity takes the job's message back
 *
 * A job is a system row: a struct job_head and the text "ADDRESS NAME {FIELDS}", then a tab and the reason of its last
 * failure. The row's timer ends a lease or a pause. A second system row has the names of the clients that took the
 * job, if any has a name.
 * Rules, worded in README.md: Y16 a-worker-does; Y17 at-least-once; Y25 address-is-no-identity; Y30 own-jobs. */
#include <inttypes.h>
#include <stdio.h>

#include "statemachine/entities/actors/actors.h"

enum {
    COMMAND_JOBS_MAX = 1024, /* that one command takes, retries or discards */
    LEASE_MS_DEFAULT = 30000,
    LEASE_MS_RESUMED_AGAIN = 300000, /* after further outages, so that a long lease ends although leaders change */
    TAKERS_MAX = 64,                 /* different names that a job remembers */
    TAKERS_BYTES = TAKERS_MAX * CLIENT_NAME_BYTES + 1,
    ANSWER_BYTES_KEPT = LOCKSTEP_WORD_BYTES + RECORD_TEXT_BYTES_MAX,
};

enum job_state { JOB_WAITING, JOB_TAKEN, JOB_PAUSED, JOB_FAILED, JOB_STATES };
static const char *const job_state_names[JOB_STATES] = {"waiting", "taken", "paused", "failed"};

struct job_head {
    struct links listed;  /* in queue.failed if the job has failed, otherwise in queue.open */
    struct links offered; /* in queue.waiting, while the job waits */
    uint64_t queue, incarnation;
    uint64_t made_ms;         /* log time; a part of the id */
    uint64_t since_ns;        /* when the job entered queue.open or queue.failed */
    uint32_t attempt;         /* how often the job was taken */
    uint32_t attempts_before; /* the last .retry */
    uint32_t lease_ms, state;
};

/* A job that is being changed, with its queue. The text is in e->scratch.jobs. */
struct job {
    uint64_t number;
    struct job_head head;
    struct word text;
    struct job_queue queue;
};

/* The arguments of the commands and queries. */
struct take {
    uint32_t count, lease_ms;
};
struct keep {
    uint32_t attempt, lease_ms;
};
struct fail {
    uint32_t attempt;
    char why[200];
};
struct jobs {
    uint64_t from, failed;
};
LOCKSTEP_LAYOUT(take, count, lease_ms);
LOCKSTEP_LAYOUT(keep, attempt, lease_ms);
LOCKSTEP_LAYOUT(fail, attempt, why);
LOCKSTEP_LAYOUT(jobs, from, failed);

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

static int32_t job_find(struct entities *e, struct word id, struct job *ret)
{
    char own[64];
    int32_t code = bucket_check_served(e, job_number_of(id) % BUCKETS);
    if (code != 0) return code;
    bool is_found = job_load(e, job_number_of(id), ret);
    *job_format_id(own, ret) = 0;
    if (!is_found || !word_is(id, own)) return job_refuse_absent(e, id);
    queue_load(e, ret->head.queue, &ret->queue);
    return 0;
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

/* Y30: a job exists only for operators, and for so many of its latest takers.
 * word  ID or QUEUE/ID. The API server checks a limited permission against QUEUE (Y29), so QUEUE must be the job's. */
static int32_t job_find_own(struct entities *e, struct word word, unsigned takers_max, struct job *ret)
{
    char scratch[TAKERS_BYTES];
    struct word queue, id;
    address_split(word, &queue, &id);
    bool names_queue = queue.bytes < word.bytes;
    int32_t code = job_find(e, names_queue ? id : word, ret);
    if (code == 0 && names_queue && !word_is(queue, ret->queue.name)) return job_refuse_absent(e, id);
    if (code != 0 || e->is_for_operator) return code;
    for (struct word takers = job_takers(e, ret, scratch); takers.bytes > 0 && takers_max > 0; takers_max--)
        if (word_is(word_split(&takers, '\n'), e->client)) return 0;
    return job_refuse_absent(e, names_queue ? id : word);
}

static struct list *job_list(struct job *job)
{
    return job->head.state == JOB_FAILED ? &job->queue.failed : &job->queue.open;
}

static void job_enlist(struct entities *e, struct job *job, enum job_state state)
{
    job->head.state = state;
    job->head.since_ns = e->time_ns;
    job->head.listed = list_append(e, job_list(job), SYSTEM_ROW_JOB, offsetof(struct job_head, listed), job->number);
    e->metadata.failed_jobs += state == JOB_FAILED;
}

static void job_leave_waiting(struct entities *e, struct job *job)
{
    if (job->head.state == JOB_WAITING)
        list_remove(e, &job->queue.waiting, SYSTEM_ROW_JOB, offsetof(struct job_head, offered), job->head.offered);
}

static void job_delist(struct entities *e, struct job *job)
{
    job_leave_waiting(e, job);
    list_remove(e, job_list(job), SYSTEM_ROW_JOB, offsetof(struct job_head, listed), job->head.listed);
    e->metadata.failed_jobs -= job->head.state == JOB_FAILED;
}

static void job_store(struct entities *e, struct job *job, enum job_state state, uint64_t due_ns)
{
    lk_assert(state < JOB_STATES);
    lk_assert(due_ns == NEVER || state == JOB_TAKEN || state == JOB_PAUSED);
    job->head.state = state;
    system_row_store(e, SYSTEM_ROW_JOB, NUMBER_KEY(job->number), &job->head, sizeof job->head, job->text, due_ns);
}

/* Put an open job at the end of its queue. An event wakes the workers of a queue that was empty. */
static void job_offer(struct entities *e, struct job *job)
{
    char event[2 * LOCKSTEP_WORD_BYTES];
    job->head.offered =
        list_append(e, &job->queue.waiting, SYSTEM_ROW_JOB, offsetof(struct job_head, offered), job->number);
    job_store(e, job, JOB_WAITING, NEVER);
    if (job->queue.waiting.count == 1 && e->events != NULL)
        e->events->event(e->events, event, (size_t)sprintf(event, ".queue/%s", job->queue.name), "", 0);
}

static void job_remove(struct entities *e, struct job *job)
{
    job_delist(e, job);
    if (rows_count(e->system_rows, SYSTEM_ROW_WORKER) != 0)
        system_row_remove(e, SYSTEM_ROW_WORKER, NUMBER_KEY(job->number));
    system_row_remove(e, SYSTEM_ROW_JOB, NUMBER_KEY(job->number));
}

static void job_explain(struct entities *e, struct job *job, const char *why)
{
    char line[WHY_BYTES];
    why_say(line, "%s", why);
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
    job.text = word_between(e->scratch.jobs, format_message(message, envelope->layout, record));
    queue_find(e, envelope->to.text, &job.queue);
    queue_create(e, &job.queue);
    job.head.queue = job.queue.number;
    job_enlist(e, &job, JOB_WAITING);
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
        job_store(e, job, JOB_PAUSED, e->time_ns + LOCKSTEP_SECONDS(10));
    } else if (has_rule && turn_take(e, &envelope, &record) == 0) {
        run_queue_settle(e, &envelope, 1);
        job_remove(e, job);
    } else {
        job_delist(e, job);
        job_enlist(e, job, JOB_FAILED);
        job_store(e, job, JOB_FAILED, NEVER);
    }
}

void jobs_timer(struct entities *e, const struct row *row, bool is_blamed)
{
    struct job job;
    uint64_t number;
    memcpy(&number, row_key(row), sizeof number);
    (void)job_load(e, number, &job);
    uint64_t resumed_end_ns = bucket_resumed_ns(e, number % BUCKETS) + LOCKSTEP_MILLISECONDS(job.head.lease_ms);
    if (job.head.state == JOB_TAKEN && resumed_end_ns > e->time_ns) { /* Y16: the lease restarted after an outage */
        if (job.head.lease_ms > LEASE_MS_RESUMED_AGAIN) job.head.lease_ms = LEASE_MS_RESUMED_AGAIN;
        job_store(e, &job, JOB_TAKEN, resumed_end_ns);
        return;
    }
    queue_load(e, job.head.queue, &job.queue);
    if (job.head.state == JOB_TAKEN) job_explain(e, &job, "the worker did not answer");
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
    const struct row *row = rows_find(e->system_rows, SYSTEM_ROW_JOB, key, sizeof job.number).row;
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
    if (job.head.state == JOB_WAITING)
        job_offer(e, &job);
    else
        job_store(e, &job, job.head.state, job.head.state != JOB_FAILED ? due_ns : NEVER);
    if (takers.bytes > 1) system_row_write(e, SYSTEM_ROW_WORKER, NUMBER_KEY(job.number), takers.text, takers.bytes);
    queue_store(e, &job.queue);
    e->metadata.caused++;
}

/* --- for workers --- */

static void job_lease(struct entities *e, struct job *job, uint32_t lease_ms)
{
    job->head.lease_ms = lease_ms != 0 ? lease_ms : LEASE_MS_DEFAULT;
    job_store(e, job, JOB_TAKEN, e->time_ns + LOCKSTEP_MILLISECONDS(job->head.lease_ms));
}

int32_t jobs_take(struct entities *e, struct scan *scan)
{
    struct job job;
    struct take take;
    if (queue_scan(e, scan, &job.queue) != 0 || !scan_record(scan, &take_layout, &take)) return LOCKSTEP_MALFORMED;
    if (job.queue.waiting.first == 0 || shards_are_fenced(e)) return shards_check_fence(e);
    for (uint32_t i = 0; i < (take.count != 0 ? take.count : 1) && i < COMMAND_JOBS_MAX; i++) {
        if (e->reply_end - e->reply >= REPLY_BYTES_FULL || !job_load(e, job.queue.waiting.first, &job)) break;
        job_leave_waiting(e, &job);
        job_assign(e, &job);
        job.head.attempt++;
        job_lease(e, &job, take.lease_ms);
        struct word text = word_before(job.text, '\t');
        char *to = format_number(format_word(job_format_id(e->reply_end, &job), " "), job.head.attempt);
        e->reply_end = format_word(mempcpy(format_word(to, " "), text.text, text.bytes), "\n");
    }
    queue_store(e, &job.queue);
    return 0;
}

/* Only the worker that has the lease may prolong the lease or report a failure. */
static int32_t job_find_leased(struct entities *e, struct word id, uint32_t attempt, struct job *ret)
{
    int32_t code = job_find_own(e, id, 1, ret);
    if (code != 0 || (ret->head.state == JOB_TAKEN && ret->head.attempt == attempt)) return code;
    return REFUSE(e, LOCKSTEP_ABSENT, "attempt %" PRIu32 " has no lease on job %.*s", attempt, WORD_SHOWN(id));
}

int32_t jobs_keep(struct entities *e, struct scan *scan)
{
    struct word id = scan_word(scan);
    struct keep keep;
    struct job job;
    if (!scan_record(scan, &keep_layout, &keep)) return LOCKSTEP_MALFORMED;
    int32_t code = job_find_leased(e, id, keep.attempt, &job);
    if (code == 0) job_lease(e, &job, keep.lease_ms);
    return code;
}

static uint64_t job_backoff_ms(const struct job *job)
{
    uint32_t doublings = job->head.attempt - job->head.attempts_before - 1;
    uint64_t ms = (uint64_t)job->queue.retries.backoff_ms << (doublings < 32 ? doublings : 32);
    return ms < job->queue.retries.backoff_max_ms ? ms : job->queue.retries.backoff_max_ms;
}

int32_t jobs_fail(struct entities *e, struct scan *scan)
{
    struct word id = scan_word(scan);
    struct fail fail;
    struct job job;
    if (!scan_record(scan, &fail_layout, &fail)) return LOCKSTEP_MALFORMED;
    int32_t code = job_find_leased(e, id, fail.attempt, &job);
    if (code != 0) return code;
    job_explain(e, &job, fail.why);
    uint64_t backoff_ms = job_has_attempts(&job) ? job_backoff_ms(&job) : 0;
    if (backoff_ms != 0)
        job_store(e, &job, JOB_PAUSED, e->time_ns + LOCKSTEP_MILLISECONDS(backoff_ms));
    else
        job_give_up(e, &job, true);
    queue_store(e, &job.queue);
    e->reply_end += sprintf(e->reply_end, "{\"again_ms\":%" PRIu64 "}", backoff_ms);
    return 0;
}

/* The text of an answer that cannot be read, on a single line. A mark keeps a part of an answer from ever being read. */
static struct word job_format_answer(struct entities *e, struct word answer)
{
    char *to = format_word(e->scratch.jobs, answer.bytes > ANSWER_BYTES_KEPT ? "(truncated) " : "");
    for (size_t i = 0; i < answer.bytes && i < ANSWER_BYTES_KEPT; i++)
        *to++ = (unsigned char)answer.text[i] < ' ' ? ' ' : answer.text[i];
    while (to[-1] == ' ') to--; /* the answer begins with another character */
    return word_between(e->scratch.jobs, to);
}

/* A worker can hand in an answer as "(REASON) TEXT", which is kept without a turn. Leaves the reason in `why`. */
static bool job_answer_is_remarked(struct entities *e, struct word *answer)
{
    const char *at = answer->text, *end = at + answer->bytes;
    int depth = *at++ == '(';
    if (depth == 0) return false;
    for (; at < end && depth > 0; at++) depth += (*at == '(') - (*at == ')');
    if (depth > 0) return false;
    why_say(e->why, "%.*s", (int)(at - answer->text - 2), answer->text + 1);
    struct scan rest = scan_of(at, (size_t)(end - at), e->why);
    if (!scan_is_at_end(&rest)) *answer = scan_rest(&rest);
    return true;
}

/* Y17: the first answer ends the job, also from a worker whose lease has ended. The answer then takes the job's place (Y27). */
int32_t jobs_done(struct entities *e, struct scan *scan)
{
    struct envelope envelope;
    struct record_capacity record;
    struct job job;
    int32_t code = job_find_own(e, scan_word(scan), TAKERS_MAX, &job);
    if (code != 0) return code;
    struct word answer = scan_rest(scan);
    (void)job_envelope(e, &job, ENVELOPE_ANSWER, &envelope);
    job_remove(e, &job);
    queue_store(e, &job.queue);
    if (answer.bytes == 0) {
        run_queue_settle(e, &envelope, 1);
        return 0;
    }
    code = job_answer_is_remarked(e, &answer) ? LOCKSTEP_MALFORMED : message_read_kept(e, answer, &envelope, &record);
    if (code != 0)
        dead_letters_add(e, &envelope, code, job_format_answer(e, answer));
    else if (e->defers_answer)
        waiting_add(e, &envelope, message_format(e->scratch.jobs, envelope.layout, &record));
    else if ((code = turn_take(e, &envelope, &record)) != 0)
        dead_letters_add(e, &envelope, code, message_format(e->scratch.jobs, envelope.layout, &record));
    else
        run_queue_settle(e, &envelope, 1);
    if (code != 0) e->reply_end = stpcpy(e->reply_end, e->why[0] != 0 ? e->why : "kept");
    return 0;
}

/* --- for operators --- */

static void job_retry(struct entities *e, struct job *job)
{
    job_delist(e, job);
    job->head.attempts_before = job->head.attempt;
    job_enlist(e, job, JOB_WAITING);
    job_offer(e, job);
}

static void job_discard(struct entities *e, struct job *job)
{
    struct envelope envelope;
    (void)job_envelope(e, job, ENVELOPE_ANSWER, &envelope);
    run_queue_settle(e, &envelope, 1);
    job_remove(e, job);
}

/* Act on the job that the command names, or on the oldest failed jobs of the queue that it names. */
static int32_t jobs_act(struct entities *e, struct scan *scan, void (*act)(struct entities *e, struct job *job))
{
    struct job job;
    struct scan rest = *scan;
    struct word id = scan_word(&rest);
    bool is_job = word_before(id, '-').bytes != id.bytes;
    uint64_t count = 0, count_max;
    int32_t code = message_read_count(&rest, &count_max);
    if (code == 0) code = shards_check_fence(e);
    if (code == 0) code = is_job ? job_find(e, id, &job) : queue_scan(e, scan, &job.queue);
    if (code != 0) return code;
    if (is_job && act == job_retry && job.head.state != JOB_FAILED)
        return REFUSE(e, LOCKSTEP_NO_RULE, "job %.*s has not failed; it is %s", WORD_SHOWN(id),
                      job_state_names[job.head.state]);
    for (; count < (is_job ? 1 : COMMAND_JOBS_MAX) && count < count_max; count++) {
        if (!is_job && !job_load(e, job.queue.failed.first, &job)) break;
        act(e, &job);
    }
    queue_store(e, &job.queue);
    e->reply_end +=
        sprintf(e->reply_end, "{\"count\":%" PRIu64 ",\"left\":%" PRIu64 "}", count, job.queue.failed.count);
    return 0;
}

int32_t jobs_retry(struct entities *e, struct scan *scan)
{
    return jobs_act(e, scan, job_retry);
}

int32_t jobs_discard(struct entities *e, struct scan *scan)
{
    return jobs_act(e, scan, job_discard);
}

static char *job_format(struct entities *e, char *to, uint64_t number)
{
    struct job job;
    (void)job_load(e, number, &job);
    to = job_format_id(to, &job);
    to += sprintf(to, " %s %" PRIu32 " %" PRIu64 " ", job_state_names[job.head.state], job.head.attempt,
                  job.head.since_ns);
    return mempcpy(to, job.text.text, job.text.bytes);
}

int32_t jobs_list(struct entities *e, struct scan *scan)
{
    struct job job;
    struct jobs wanted;
    if (queue_scan(e, scan, &job.queue) != 0 || !scan_record(scan, &jobs_layout, &wanted)) return LOCKSTEP_MALFORMED;
    const struct list *list = wanted.failed != 0 ? &job.queue.failed : &job.queue.open;
    bool goes_on = job_load(e, wanted.from, &job) && job.head.queue == job.queue.number && job_list(&job) == list;
    return list_reply(e, list, SYSTEM_ROW_JOB, goes_on ? wanted.from : 0, job_format);
}
