/* SPDX-License-Identifier: Apache-2.0 */
/* delivery.c - hands timers and the ends of jobs to the author's functions, each as a call of its own.
 *
 * A "delivery" is one call of on_timer(), on_answer() or on_failure(). No client is waiting to retry it, so a
 * rejected delivery must not be lost. If the quota rejects it, or it returns LOCKSTEP_PENDING, it is tried again
 * later. After any other rejection, a timer or an answer becomes a dead letter, and a job that has used up its
 * attempts stays as a failed job.
 *
 * Thread: the state machine thread.
 *
 * A delivery that cannot be made now stays in the state as text: the name of its client, a zero, and a DeadLetter.
 * That is the form of a dead letter, and of an answer that waits for space.
 * Rules, defined in README.md: MS13 each-timer-once; MS14 each-answer-once. */
#include <stdio.h>
#include <sys/param.h>
#include <xxhash.h>

#include "statemachine/runtime/managed/managed_internal.h"

/* A tick begins no further work after this many changes, or accesses. */
enum { TICK_CHANGES_MAX = 4096, TICK_ACCESSES_MAX = LOCKSTEP_BUDGET_DEFAULT / 4 };

/* A timer with this prefix makes a step of a backfill, for example in TypeScript, and then sets itself again. Behind a
 * backlog of timers that wait for its index, it would hardly ever fire. So it gets a turn after every few of them. */
static constexpr char BACKFILL_TIMER_PREFIX[] = ".backfill/";
static constexpr uint32_t WORK_PER_BACKFILL_STEP = 64;

struct delivery {
    struct pb_kept_message message; /* of the kind "timer", "answer" or "failure" */
    struct slice client;
    bool is_optional; /* an answer for which the job's creator had no handler */
};

static struct pb_dead_letter managed_describe_dead_letter(struct background *b, struct slice text)
{
    struct pb_dead_letter kept;
    (void)b;
    (void)slice_split(&text, 0);
    if (!pb_read(text, &kept)) (void)pb_read(slice_of(""), &kept);
    return kept;
}

static struct delivery delivery_decode(struct slice text)
{
    return (struct delivery){.message = managed_describe_dead_letter(NULL, text).message,
                             .client = slice_before(text, 0)};
}

/* Encode a delivery for storage. The result is in managed->written, and is valid until the next delivery is encoded. */
static struct slice delivery_encode(struct managed *managed, const struct delivery *delivery, const char *why)
{
    char *end = mempcpy(managed->written, delivery->client.data, delivery->client.size);
    *end++ = 0;
    end = pb_write(end, &(struct pb_dead_letter){.message = delivery->message, .why = slice_of(why)});
    return slice_between(managed->written, end);
}

static struct delivery delivery_of_job(const struct job *job, const char *kind, struct slice data,
                                       char id[JOB_ID_BYTES])
{
    struct slice request = job_request(job);
    request.size = MIN(request.size, LOCKSTEP_WORK_BYTES_MAX); /* the job may come from a corrupt snapshot */
    return (struct delivery){{.kind = slice_of(kind),
                              .queue = slice_of(job->queue.name),
                              .job = job_id(job, id),
                              .request = request,
                              .data = data},
                             slice_of(""),
                             .is_optional = job->head.owner != JOB_AWAITED};
}

bool managed_handles(const struct managed *managed, enum lockstep_work work, struct slice name)
{
    const struct lockstep_managed *author = managed->definition;
    if (work == LOCKSTEP_WORK_TIMER && author->on_timer == NULL) return false;
    if (work == LOCKSTEP_WORK_ANSWER && author->on_answer == NULL) return false;

    return !LOCKSTEP_HAS(author, handles) || author->handles(work, bytes_of_slice(name));
}

/* Whether this version can take a delivery without losing anything. */
static bool delivery_has_handler(const struct managed *managed, const struct delivery *delivery)
{
    const struct pb_kept_message *message = &delivery->message;
    if (slice_is(message->kind, "timer")) return managed_handles(managed, LOCKSTEP_WORK_TIMER, message->timer);
    if (!managed_handles(managed, LOCKSTEP_WORK_JOB, message->queue)) return false;
    if (!slice_is(message->kind, "answer")) return managed->definition->on_failure != NULL;

    /* Even an empty answer says that the job is done, so it is dropped only if nobody has ever waited for it. */
    if (!delivery->is_optional) return managed_handles(managed, LOCKSTEP_WORK_ANSWER, message->queue);
    return managed->definition->on_answer != NULL || message->data.size == 0;
}

struct delivery_run {
    struct managed *managed;
    const struct delivery *delivery;
};

static int delivery_call_handler(void *argument)
{
    const struct delivery_run *run = argument;
    struct managed *managed = run->managed;
    const struct delivery *delivery = run->delivery;
    const struct pb_kept_message *message = &delivery->message;
    const struct lockstep_managed *author = managed->definition;
    struct lockstep_state *state = &managed->call.interface;
    const struct lockstep_bytes data = bytes_of_slice(message->data);

    if (!delivery_has_handler(managed, delivery)) {
        managed_call_refuse(&managed->call, LOCKSTEP_NO_RULE,
                            "this version of the machine has no handler for this %.*s", SLICE_SHOWN(message->kind));
        return 0;
    }
    if (slice_is(message->kind, "timer")) return author->on_timer(state, bytes_of_slice(message->timer), data);

    const struct lockstep_job job = {.size = sizeof job,
                                     .id = lockstep_string(state, bytes_of_slice(message->job)),
                                     .queue = lockstep_string(state, bytes_of_slice(message->queue)),
                                     .request = bytes_of_slice(message->request)};
    if (!slice_is(message->kind, "answer")) return author->on_failure(state, &job, data);
    return author->on_answer != NULL ? author->on_answer(state, &job, data) : 0;
}

static const char *delivery_handler_name(const struct delivery *delivery)
{
    if (slice_is(delivery->message.kind, "timer")) return "on_timer";
    return slice_is(delivery->message.kind, "answer") ? "on_answer" : "on_failure";
}

/* Run a delivery as a call of its own. Returns 0, a rejection code with the reason in `why`, or a negative fault.
 *
 * `before_bytes` is the usage against which growth is measured. A caller includes the work's own row in it to let
 * the handler reuse that space. */
static int delivery_call(struct managed *managed, const struct delivery *delivery, uint64_t before_bytes,
                         enum managed_growth growth)
{
    struct managed_call *call = &managed->call;
    struct lockstep_command command = *managed->command;
    char client[CLIENT_NAME_BYTES];
    if (call->failure < 0) return call->failure;

    snprintf(client, sizeof client, "%.*s", SLICE_WHOLE(delivery->client));
    command.client = client;

    (void)managed_call_begin(call, &command, true);
    managed_limit_cpu(call, call->cpu_limit_ms); /* an earlier part of this command may have lifted it */
    lockstep_name_call(&call->interface, delivery_handler_name(delivery));
    call->is_counted = false;
    const int returned = managed_run_author(managed, delivery_call_handler, &(struct delivery_run){managed, delivery});

    /* Only a delivery may return this code. As the call's failure, it is not taken for an invalid result. */
    if (returned == LOCKSTEP_PENDING && call->failure == 0) call->failure = returned;
    if (returned == 0) managed_check_quota(managed, before_bytes, growth);
    if (call->default_budget != BUDGET_UNLIMITED) managed->tick_accesses += managed_budget_used(call);
    const int result = managed_call_end(call, returned, managed->events);

    /* A negative result ends the process, and the node counts that. */
    const struct lockstep_host *host = call->interface.host;
    if (result >= 0 && !call->is_counted && LOCKSTEP_HAS(host, end_call))
        host->end_call(host->context, result, call->reply, call->reply_bytes);

    /* A rejection concerns only this delivery, so clear it. A fault stays, and ends the whole command. */
    call->failure = MIN(result, 0);
    if (result <= 0) return result;
    if (call->reply_bytes == 0) return REFUSE(managed, result, "refused with code %d", result);
    return REFUSE(managed, result, "%.*s", (int)MIN(call->reply_bytes, WHY_BYTES), call->reply);
}

/* Store a failed delivery as a dead letter. The command's position serves as the owner, so that separate firings of
 * an identical timer are not merged into one dead letter. */
static void delivery_store_dead_letter(struct managed *managed, struct delivery *delivery, int code)
{
    delivery->message.code = (uint32_t)code;
    dead_letters_keep(&managed->background, delivery_encode(managed, delivery, managed->why),
                      managed->command->position);
}

static bool delivery_is_postponed(int result)
{
    return result == LOCKSTEP_OVER_QUOTA || result == LOCKSTEP_PENDING;
}

/* Deliver work after its row has been removed. If the call is postponed, restore the row from `record` and
 * retry later. Returns whether the delivery became a dead letter. */
static bool delivery_settle(struct managed *managed, struct delivery *delivery, uint64_t before_bytes,
                            struct due_row row, struct slice record)
{
    const int result = delivery_call(managed, delivery, before_bytes, GROWTH_OF_PROMISED_WORK);
    if (delivery_is_postponed(result))
        system_row_store(&managed->background, row.type, row.key, "", 0, record,
                         managed->time_ns + BACKGROUND_RETRY_NS);

    if (result <= 0 || delivery_is_postponed(result)) return false;

    /* In a dead letter, LOCKSTEP_MALFORMED marks a partial answer. This work is whole, whatever the handler says. */
    delivery_store_dead_letter(managed, delivery, result == LOCKSTEP_MALFORMED ? LOCKSTEP_NO_RULE : result);
    return true;
}

/* --- ticks --- */

static bool managed_tick_has_budget(struct background *b)
{
    const struct managed *managed = managed_of(b);
    return managed->call.change_count - managed->tick_first_change < TICK_CHANGES_MAX &&
           managed->tick_accesses < TICK_ACCESSES_MAX;
}

static bool managed_tick_find_work(struct background *b, uint64_t *ret_mark)
{
    const struct due_row row = managed_rows_earliest(managed_of(b));
    if (row.due_ns > b->time_ns || managed_of(b)->call.failure < 0) return false;

    if (ret_mark != NULL) *ret_mark = XXH3_64bits_withSeed(row.key.data, row.key.size, row.type) ^ row.due_ns;
    return true;
}

/* Deliver a due timer or a waiting answer. For the quota, the space freed by a timer's row is credited to the
 * call, so that a timer can always set itself again. An answer's row gets no credit, because the quota never
 * admitted that row. */
static void managed_tick_deliver(struct managed *managed, struct due_row row, bool is_blamed)
{
    const uint64_t with_row_bytes = managed_usage_bytes(managed);
    const bool is_timer = row.type == MANAGED_ROW_TIMER;

    struct slice record;
    (void)system_row_load(&managed->background, row.type, row.key, managed->loaded, 0, managed->loaded, &record);
    system_row_remove(&managed->background, row.type, row.key);
    struct delivery delivery =
        is_timer
            ? (struct delivery){{.kind = slice_of("timer"), .timer = row.key, .data = record}, .client = slice_of("")}
            : delivery_decode(record);

    if (is_blamed)
        delivery_store_dead_letter(managed, &delivery,
                                   REFUSE(managed, LOCKSTEP_FAULTED,
                                          "this %s broke the machine; see `lockstep machine skip --list`",
                                          is_timer ? "timer" : "answer"));
    else
        (void)delivery_settle(managed, &delivery, is_timer ? with_row_bytes : managed_usage_bytes(managed), row,
                              record);
}

/* Find the timer of a backfill that can make a step. One that was set in this tick is due in the next nanosecond. */
static bool managed_tick_find_backfill(const struct managed *managed, struct due_row *ret)
{
    struct lockstep_map *map = managed->call.map;
    uint8_t prefix[sizeof BACKFILL_TIMER_PREFIX] = {MANAGED_ROW_TIMER};
    memcpy(prefix + 1, BACKFILL_TIMER_PREFIX, sizeof prefix - 1);

    for (struct lockstep_range rest = {.prefix = {prefix, sizeof prefix}}; map->next(map, MANAGED_ROWS, &rest);) {
        const struct slice name = slice_of_bytes((const char *)rest.key.at + 1, rest.key.count - 1);
        struct system_row row;
        if (name.size > LOCKSTEP_TIMER_NAME_BYTES_MAX || !managed_row_read(rest.value, &row)) continue;
        if (row.due_ns > managed->time_ns + 1) continue;

        *ret = (struct due_row){row.due_ns, MANAGED_ROW_TIMER, name};
        return true;
    }
    return false;
}

/* A search for a crashing timer has named the earliest row as its suspect, so nothing may overtake that. */
static struct due_row managed_tick_choose(struct managed *managed)
{
    struct due_row backfill;
    if (managed->work_before_backfill > 0) {
        managed->work_before_backfill--;
    } else if (managed->counts.search.ticks_left == 0) {
        managed->work_before_backfill = WORK_PER_BACKFILL_STEP;
        if (managed_tick_find_backfill(managed, &backfill)) return backfill;
    }
    return managed_rows_earliest(managed);
}

static void managed_tick_do_work(struct background *b, bool is_blamed)
{
    struct managed *managed = managed_of(b);
    struct due_row row = managed_tick_choose(managed);
    char key[MANAGED_ROW_KEY_BYTES_MAX];
    uint64_t number = 0;

    /* The key points into the map, which the work is about to change. */
    row.key.data = memcpy(key, row.key.data, row.key.size);
    memcpy(&number, key, MIN(row.key.size, sizeof number));

    if (row.type == SYSTEM_ROW_JOB)
        jobs_timer(b, number, managed->command->resumed_ns, is_blamed);
    else
        managed_tick_deliver(managed, row, is_blamed);
}

void managed_tick(struct managed *managed, bool follows_skip)
{
    managed->work_before_backfill = 0;
    if (managed->rewinds.count > 0) managed_rewind_step(managed);

    const struct search before = managed->counts.search;
    managed->tick_first_change = managed->call.change_count;
    managed->tick_accesses = 0;
    background_tick(&managed->background, follows_skip);

    const struct search *search = &managed->counts.search;
    if (search->ticks_left != 0)
        system_row_write(&managed->background, MANAGED_ROW_SEARCH, slice_of(""), search, sizeof *search);
    else if (before.ticks_left != 0)
        system_row_remove(&managed->background, MANAGED_ROW_SEARCH, slice_of(""));
}

void managed_search_restore(struct managed *managed)
{
    struct search *search = &managed->counts.search;
    (void)system_row_read(&managed->background, MANAGED_ROW_SEARCH, slice_of(""), search, sizeof *search);
}

/* --- jobs --- */

static struct pb_job managed_describe_job(struct background *b, struct slice request)
{
    (void)b;
    return (struct pb_job){.data = request};
}

static enum job_return managed_return_job(struct background *b, const struct job *job)
{
    struct managed *managed = managed_of(b);
    char id[JOB_ID_BYTES];
    const struct delivery delivery = delivery_of_job(job, "failure", job_why(job), id);
    const int result = delivery_call(managed, &delivery, managed_usage_bytes(managed), GROWTH_OF_PROMISED_WORK);

    if (result == 0) return JOB_RETURN_HANDLED;
    return delivery_is_postponed(result) ? JOB_RETURN_LATER : JOB_RETURN_NOT_HANDLED;
}

/* Check a worker's answer. Returns 0 if it can be delivered, and otherwise the code for its dead letter, with *data
 * set to the bytes to keep.
 *
 * LOCKSTEP_MALFORMED means that those bytes may be only a part of the answer. Such a dead letter cannot be resent,
 * so on_answer() never mistakes a part for the whole. */
static int32_t answer_check(struct managed *managed, const struct pb_finish_request *answer, struct slice *data)
{
    int32_t code = 0;
    if (answer->message.size + answer->fields.size > 0) {
        *data = answer->fields.size > 0 ? answer->fields : answer->message;
        code = REFUSE(managed, LOCKSTEP_MALFORMED, "a managed machine takes bytes as an answer, and no message");
    } else if (data->size > LOCKSTEP_WORK_BYTES_MAX) {
        code = REFUSE(managed, LOCKSTEP_MALFORMED, "an answer may have %d bytes, but this one has %zu",
                      LOCKSTEP_WORK_BYTES_MAX, data->size);
    }

    data->size = MIN(data->size, LOCKSTEP_WORK_BYTES_MAX);

    /* A worker can ask for its answer to become a dead letter, for example after the answer crashed the state
     * machine. */
    const struct slice why = answer->dead_letter;
    if (why.size == 0) return code;
    return REFUSE(managed, code != 0 ? code : LOCKSTEP_FAULTED, "%.*s", (int)MIN(why.size, WHY_BYTES), why.data);
}

int32_t managed_finish_job(struct managed *managed, const struct pb_finish_request *answer)
{
    const uint64_t before_bytes = managed_usage_bytes(managed);
    struct job job;
    char id[JOB_ID_BYTES];
    int32_t code = jobs_finish(&managed->background, answer, &job);
    if (code != 0) return code;

    struct delivery delivery = delivery_of_job(&job, "answer", answer->data, id);
    delivery.client = slice_of(managed->client);
    code = answer_check(managed, answer, &delivery.message.data);

    /* No version wants this answer, so its dead letter could never be retried. */
    if (code == 0 && job.head.owner == JOB_IGNORED && !delivery_has_handler(managed, &delivery)) return 0;

    const struct due_row row = {.type = MANAGED_ROW_ANSWER, .key = NUMBER_KEY(job.number)};
    if (code != 0)
        delivery_store_dead_letter(managed, &delivery, code);
    else if (!delivery_settle(managed, &delivery, before_bytes, row, delivery_encode(managed, &delivery, "")))
        return 0;

    /* Tell the worker why the answer became a dead letter. Only the dead letter has the text of a handler's fault. */
    const char *why = managed->why[0] != 0 ? managed->why : "kept";
    if (code == 0 && delivery.message.code == LOCKSTEP_FAULTED)
        why = lockstep_fault_text(managed->call.interface.host, why);
    return REPLY(managed, &(struct pb_finish_response){slice_of(why)});
}

/* --- the dry run of an upgrade --- */

static int32_t pending_work_refuse(struct managed *managed, const char *what, struct slice name)
{
    return REFUSE(managed, LOCKSTEP_NO_RULE,
                  "the new file has no handler for %s %.*s. Let that work finish, or add --force to turn it into dead "
                  "letters",
                  what, SLICE_SHOWN(name));
}

/* A failed job needs no handler, because it waits for an operator. */
static int32_t pending_work_check_job(struct managed *managed, struct slice key)
{
    struct job_head job;
    struct job_queue queue;
    (void)system_row_read(&managed->background, SYSTEM_ROW_JOB, key, &job, sizeof job);
    if (job.state == JOB_STATE_FAILED) return 0;

    queue_load(&managed->background, job.queue, &queue);
    const struct slice name = slice_of(queue.name);
    if (!managed_handles(managed, LOCKSTEP_WORK_JOB, name))
        return pending_work_refuse(managed, "the open jobs of the queue", name);
    if (job.owner == JOB_AWAITED && !managed_handles(managed, LOCKSTEP_WORK_ANSWER, name))
        return pending_work_refuse(managed, "the answers of the queue", name);
    return 0;
}

static int32_t pending_work_check_answer(struct managed *managed, struct slice key)
{
    struct slice record;
    (void)system_row_load(&managed->background, MANAGED_ROW_ANSWER, key, managed->loaded, 0, managed->loaded, &record);

    const struct delivery delivery = delivery_decode(record);
    if (delivery_has_handler(managed, &delivery)) return 0;
    return pending_work_refuse(managed, "the answers of the queue", delivery.message.queue);
}

static int32_t pending_work_check_timer(struct managed *managed, struct slice name)
{
    if (managed_handles(managed, LOCKSTEP_WORK_TIMER, name)) return 0;

    /* The rest of a name is usually a key of the application, and the reason goes into the node's log. */
    return pending_work_refuse(managed, "the pending timer", slice_before(name, '/'));
}

static int32_t pending_work_check_rows(struct managed *managed, uint8_t type,
                                       int32_t (*check)(struct managed *managed, struct slice key))
{
    char buffer[MANAGED_ROW_KEY_BYTES_MAX];
    struct slice key = slice_of("");
    int32_t code = 0;

    while (code == 0 && managed_rows_next(managed, type, buffer, &key)) {
        managed_call_progresses(&managed->call);
        code = check(managed, key);
    }
    return code;
}

int32_t managed_check_pending_work(struct managed *managed)
{
    int32_t code = pending_work_check_rows(managed, MANAGED_ROW_TIMER, pending_work_check_timer);
    if (code == 0) code = pending_work_check_rows(managed, SYSTEM_ROW_JOB, pending_work_check_job);
    if (code == 0) code = pending_work_check_rows(managed, MANAGED_ROW_ANSWER, pending_work_check_answer);
    return code;
}

/* --- dead letters --- */

/* Whether a dead letter may hold only a part of an answer; see answer_check(). */
static bool delivery_is_partial(struct slice text)
{
    struct pb_dead_letter kept = managed_describe_dead_letter(NULL, text);
    return kept.message.code == LOCKSTEP_MALFORMED && slice_is(kept.message.kind, "answer");
}

/* Deliver a dead letter again, and remove it if that succeeds. The handler sees the name of the worker that sent the
 * answer, so that a resend does not lend it the operator's identity. */
int32_t managed_resend_dead_letter(struct managed *managed, uint64_t id)
{
    struct dead_letter dead_letter;
    int32_t code = dead_letter_find(&managed->background, id, &dead_letter);
    if (code != 0) return code;

    const struct delivery delivery = delivery_decode(dead_letter.text);
    if (delivery_is_partial(dead_letter.text))
        return REFUSE(managed, LOCKSTEP_MALFORMED, "the machine cannot take this answer; drop the dead letter");

    /* Success frees the dead letter's text, so the handler may add that many bytes even to a full state. */
    code = delivery_call(managed, &delivery, managed_usage_bytes(managed) + dead_letter.text.size, GROWTH_OF_COMMAND);
    if (code == 0) dead_letter_remove_copies(&managed->background, &dead_letter, 1);

    /* A client would take LOCKSTEP_PENDING for a deferred reply. */
    return code == LOCKSTEP_PENDING ? LOCKSTEP_FAULTED : code;
}

const struct background_hooks managed_hooks = {
    .find = managed_rows_find,
    .write = managed_rows_write,
    .remove = managed_rows_remove,
    .describe_job = managed_describe_job,
    .describe_dead_letter = managed_describe_dead_letter,
    .return_job = managed_return_job,
    .has_budget = managed_tick_has_budget,
    .find_work = managed_tick_find_work,
    .do_work = managed_tick_do_work,
};
