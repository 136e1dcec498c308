/* SPDX-License-Identifier: Apache-2.0 */
/* jobs.c - work for programs outside the cluster.
 *
 *   WAITING ── .take ──> TAKEN ── .done ──> gone; the answer is a message to the entity
 *      ^  ^── lease ends ──┤
 *      └── pause ends ── PAUSED <── .fail       after the last attempt, the job's message comes back instead
 *
 * A job is a cell whose key is the job's id. Its record is a struct job_head and the text "ADDRESS NAME {FIELDS}", and its timer
 * ends a lease or a pause. Each waiting job has a ticket: a note with the job's id, numbered in the order of the queue.
 * Rules, worded in README.md: Y16 a-worker-does; Y17 at-least-once. */
#include <inttypes.h>
#include <stdio.h>

#include "statemachine/entities/entities_internal.h"

enum {
    JOBS_MAX = 10000000,
    ATTEMPTS_MAX = 20,
    TAKE_TICKETS_MAX = 1024,
    LEASE_MS_USUAL = 30000,
    PAUSE_SECONDS_MAX = 300,
};

enum job_state { JOB_WAITING, JOB_TAKEN, JOB_PAUSED };

struct job_head {
    char queue[LOCKSTEP_WORD_BYTES];
    uint64_t ticket;  /* of a waiting job */
    uint32_t attempt; /* how often the job was taken */
    uint32_t state;   /* enum job_state */
};

/* A job that is being changed. Its record is in e->line, until that is used for an event or a letter. */
struct job {
    struct note_key id;
    struct job_head head;
    struct word text;
};

/* A note that exists while its queue has jobs. */
struct job_queue {
    uint64_t first_ticket, next_ticket; /* a late answer leaves a gap between them */
    uint64_t jobs, waiting;
};

/* The arguments of the commands. */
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
LOCKSTEP_LAYOUT(take, count, lease_ms);
LOCKSTEP_LAYOUT(keep, attempt, lease_ms);
LOCKSTEP_LAYOUT(fail, attempt, why);

/* --- cells --- */

static struct job_queue job_queue_read(const struct entities *e, const char *name)
{
    struct job_queue queue;
    (void)note_read(e, TYPE_QUEUE, name, &queue, sizeof queue);
    return queue;
}

static void job_queue_write(struct entities *e, const char *name, struct job_queue queue)
{
    if (queue.waiting == 0) queue.first_ticket = queue.next_ticket;
    if (queue.jobs == 0)
        note_remove(e, TYPE_QUEUE, name);
    else
        note_write(e, TYPE_QUEUE, name, &queue, sizeof queue);
}

bool jobs_cell_is_sound(const struct cell *cell)
{
    return cell->key_bytes < sizeof(struct note_key) && cell->record_bytes >= sizeof(struct job_head) &&
           name_is_valid(cell_record(cell));
}

static int32_t job_load(struct entities *e, struct word id, struct job *ret)
{
    const struct cell *cell =
        id.bytes < sizeof ret->id.text ? cells_find(e->cells, TYPE_JOB, id.text, id.bytes).cell : NULL;
    if (cell == NULL)
        return REFUSE(e, LOCKSTEP_ABSENT, "there is no job %.*s; another worker may have ended it", WORD_SHOWN(id));
    *(char *)mempcpy(ret->id.text, id.text, id.bytes) = 0;
    memcpy(e->line, cell_record(cell), cell->record_bytes);
    memcpy(&ret->head, e->line, sizeof ret->head);
    ret->text = (struct word){e->line + sizeof ret->head, cell->record_bytes - sizeof ret->head};
    return 0;
}

static void job_store(struct entities *e, struct job *job, enum job_state state, uint64_t due_ns)
{
    struct spot spot = note_find(e, TYPE_JOB, job->id.text);
    job->head.state = state;
    memcpy(e->line, &job->head, sizeof job->head);
    cells_put(e->cells, &spot,
              (struct cell){.due_ns = due_ns, .record_bytes = (uint32_t)(sizeof job->head + job->text.bytes)}, e->line);
}

/* Put a job at the end of its queue. An event wakes the workers of a queue that was empty. */
static void job_offer(struct entities *e, struct job *job)
{
    struct job_queue queue = job_queue_read(e, job->head.queue);
    char event[2 * LOCKSTEP_WORD_BYTES];
    job->head.ticket = queue.next_ticket++;
    queue.jobs += job->head.attempt == 0;
    queue.waiting++;
    job_store(e, job, JOB_WAITING, NEVER);
    note_write(e, TYPE_TICKET, note_key(job->head.queue, job->head.ticket).text, job->id.text, strlen(job->id.text));
    job_queue_write(e, job->head.queue, queue);
    if (queue.waiting == 1 && e->events != NULL)
        e->events->event(e->events, event, (size_t)sprintf(event, ".queue/%s", job->head.queue), "", 0);
}

static void job_remove(struct entities *e, const struct job *job)
{
    struct job_queue queue = job_queue_read(e, job->head.queue);
    if (job->head.state == JOB_WAITING) {
        note_remove(e, TYPE_TICKET, note_key(job->head.queue, job->head.ticket).text);
        queue.waiting--;
    }
    queue.jobs--;
    note_remove(e, TYPE_JOB, job->id.text);
    job_queue_write(e, job->head.queue, queue);
}

/* --- for turns and ticks --- */

int32_t jobs_check_room(struct entities *e)
{
    if (cells_count(e->cells, TYPE_JOB) < JOBS_MAX) return 0;
    return REFUSE(e, LOCKSTEP_TOO_MANY, "%d jobs are open; start more workers", JOBS_MAX);
}

/* Y17: POSITION.NUMBER-MILLISECONDS. A cluster that begins again uses positions a second time, but at a later time. */
static struct note_key job_new_id(struct entities *e)
{
    struct note_key id = note_new_id(e);
    *spell_number(spell_word(strchr(id.text, 0), "-"), e->time_ns / LOCKSTEP_MILLISECONDS(1)) = 0;
    return id;
}

void jobs_add(struct entities *e, const struct envelope *envelope)
{
    struct job job = {.id = job_new_id(e)};
    char *text = e->line + sizeof job.head;
    char *end = spell_message(stpcpy(stpcpy(text, envelope->from.text), " "), envelope->layout, &e->message);
    job.text = (struct word){text, (size_t)(end - text)};
    memcpy(job.head.queue, envelope->to.text, strlen(envelope->to.text));
    job_offer(e, &job);
}

/* Y16: give the job's message back to its entity. The job stays until the end, because a letter needs its text. */
static void job_give_up(struct entities *e, const struct job *job, const char *why, bool may_run_handler)
{
    struct envelope envelope = {.kind = LOCKSTEP_RETURN, .code = LOCKSTEP_FAULTED};
    struct scan scan = scan_of(job->text.text, job->text.bytes, e->why);
    scan.is_lenient = true;
    bool has_address = address_read(e, scan_word(&scan), &envelope.to) == 0 && !scan_is_at_end(&scan);
    size_t message_at = (size_t)(scan.at - e->line);
    why_say(e->why, "its return broke the machine");
    if (has_address && (!may_run_handler || message_read(e, &scan, &envelope) != 0 || turn_take(e, &envelope) != 0)) {
        const struct cell *cell = note_find(e, TYPE_JOB, job->id.text).cell;
        why_say(e->why, "job %s failed %d times (%.100s); %s", job->id.text, ATTEMPTS_MAX, why, e->why);
        letters_add_text(e, &envelope, LOCKSTEP_FAULTED,
                         (struct word){cell_record(cell) + message_at, cell->record_bytes - message_at});
    }
    job_remove(e, job);
}

void jobs_timer(struct entities *e, const struct cell *cell, bool is_blamed)
{
    struct job job;
    if (job_load(e, (struct word){cell_key(cell), cell->key_bytes}, &job) != 0) return;
    if (job.head.attempt < ATTEMPTS_MAX)
        job_offer(e, &job);
    else
        job_give_up(e, &job, "the worker did not answer", !is_blamed);
}

/* --- for workers --- */

static int32_t job_queue_scan(struct entities *e, struct scan *scan, char ret[LOCKSTEP_WORD_BYTES])
{
    struct word name = scan_word(scan);
    *(char *)mempcpy(ret, name.text, name.bytes < LOCKSTEP_WORD_BYTES ? name.bytes : 0) = 0;
    return name_is_valid(ret) ? 0 : REFUSE(e, LOCKSTEP_MALFORMED, "the name of a queue must have " NAME_FORM);
}

static void job_lease(struct entities *e, struct job *job, uint32_t lease_ms)
{
    job_store(e, job, JOB_TAKEN, e->time_ns + LOCKSTEP_MILLISECONDS(lease_ms != 0 ? lease_ms : LEASE_MS_USUAL));
}

/* Use a ticket up, and add its job to the reply. false = the ticket is gone. */
static bool job_hand_out(struct entities *e, const char *ticket, uint32_t lease_ms)
{
    struct note_key id = {""};
    struct job job;
    if (!note_read(e, TYPE_TICKET, ticket, id.text, sizeof id.text - 1) || job_load(e, word_of(id.text), &job) != 0)
        return false;
    note_remove(e, TYPE_TICKET, ticket);
    job.head.attempt++;
    job_lease(e, &job, lease_ms);
    e->reply_end +=
        sprintf(e->reply_end, "%s %" PRIu32 " %.*s\n", id.text, job.head.attempt, (int)job.text.bytes, job.text.text);
    return true;
}

int32_t jobs_take(struct entities *e, struct scan *scan)
{
    char name[LOCKSTEP_WORD_BYTES];
    struct take take;
    if (job_queue_scan(e, scan, name) != 0 || !scan_record(scan, &take_layout, &take)) return LOCKSTEP_MALFORMED;
    struct job_queue queue = job_queue_read(e, name);
    uint32_t wanted = take.count != 0 ? take.count : 1;
    for (unsigned i = 0;
         i < TAKE_TICKETS_MAX && wanted > 0 && queue.waiting > 0 && e->reply_end - e->reply < REPLY_BYTES_FULL; i++) {
        if (!job_hand_out(e, note_key(name, queue.first_ticket++).text, take.lease_ms)) continue;
        queue.waiting--;
        wanted--;
    }
    job_queue_write(e, name, queue);
    return 0;
}

/* Only the worker that has the lease may prolong the lease or report a failure. */
static int32_t job_load_leased(struct entities *e, struct word id, uint32_t attempt, struct job *ret)
{
    int32_t code = job_load(e, id, ret);
    if (code != 0 || (ret->head.state == JOB_TAKEN && ret->head.attempt == attempt && attempt > 0)) return code;
    return REFUSE(e, LOCKSTEP_ABSENT, "attempt %" PRIu32 " has no lease on job %s", attempt, ret->id.text);
}

int32_t jobs_keep(struct entities *e, struct scan *scan)
{
    struct word id = scan_word(scan);
    struct keep keep;
    struct job job;
    if (!scan_record(scan, &keep_layout, &keep)) return LOCKSTEP_MALFORMED;
    int32_t code = job_load_leased(e, id, keep.attempt, &job);
    if (code == 0) job_lease(e, &job, keep.lease_ms);
    return code;
}

int32_t jobs_fail(struct entities *e, struct scan *scan)
{
    struct word id = scan_word(scan);
    struct fail fail;
    struct job job;
    if (!scan_record(scan, &fail_layout, &fail)) return LOCKSTEP_MALFORMED;
    int32_t code = job_load_leased(e, id, fail.attempt, &job);
    if (code != 0) return code;
    uint32_t seconds = 0;
    if (fail.attempt < ATTEMPTS_MAX) {
        seconds = 1u << (fail.attempt - 1);
        if (seconds > PAUSE_SECONDS_MAX) seconds = PAUSE_SECONDS_MAX;
        job_store(e, &job, JOB_PAUSED, e->time_ns + LOCKSTEP_SECONDS(seconds));
    } else {
        job_give_up(e, &job, fail.why, true);
    }
    e->reply_end += sprintf(e->reply_end, "{\"again_ms\":%" PRIu32 "}", 1000 * seconds);
    return 0;
}

/* Y17: the first answer counts, also from a worker whose lease has ended. An answer that cannot be read changes nothing. */
int32_t jobs_done(struct entities *e, struct scan *scan)
{
    struct envelope envelope = {.kind = LOCKSTEP_MESSAGE};
    struct job job;
    int32_t code = job_load(e, scan_word(scan), &job);
    if (code != 0) return code;
    struct scan text = scan_of(job.text.text, job.text.bytes, e->why);
    bool has_answer = !scan_is_at_end(scan);
    if (has_answer && (address_read(e, scan_word(&text), &envelope.to) != 0 || message_read(e, scan, &envelope) != 0))
        return LOCKSTEP_MALFORMED;
    job_remove(e, &job);
    code = has_answer ? turn_take(e, &envelope) : 0;
    if (code == 0) return 0;
    letters_add(e, &envelope, code);
    e->reply_end = stpcpy(e->reply_end, e->why);
    return 0;
}

int32_t jobs_describe_queue(struct entities *e, struct scan *scan)
{
    char name[LOCKSTEP_WORD_BYTES];
    if (job_queue_scan(e, scan, name) != 0) return LOCKSTEP_MALFORMED;
    struct job_queue queue = job_queue_read(e, name);
    e->reply_end += sprintf(e->reply_end, "{\"jobs\":%" PRIu64 ",\"waiting\":%" PRIu64 "}", queue.jobs, queue.waiting);
    return 0;
}
