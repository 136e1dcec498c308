/* SPDX-License-Identifier: Apache-2.0 */
/* audit.c - see audit.h. The sums come from the items of the state machine's lists, not from the state machine's own
 * counters.
 * Rules, defined in kit/sim/README.md: A19 money-stays; A20 timers-as-set; A26 quota-rejects-only-growth; A27
 * right-receiver.
 *
 * Comparing replicas cannot find a bug that all replicas share, such as a runtime that drops a message. The audit
 * finds those with a conservation law. In the accounts, every message and job carries money, and the total over
 * entities, waiting messages, jobs and dead letters must always be zero. The handlers also record in their entities
 * when they expect a timer, and whether a message arrived out of order. */
#include "tests/model/sim/audit/audit.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "lockstep/entity.h"
#include "statemachine/records/json.h"
#include "statemachine/records/notation.h"
#include "kit/sim/workload.h"
#include "tests/model/sim/audit/locks.h"

enum { AUDIT_LINE_BYTES = 1024 };

static char query_reply[LOCKSTEP_REPLY_BYTES_MAX + 1];

static bool audit_is_of(const struct audit *audit, const char *machine)
{
    return strcmp(audit->table->name, machine) == 0;
}

struct audit *audit_open(const struct inspection *process)
{
    struct audit *audit = malloc(sizeof *audit);
    lk_assert(audit != NULL);
    *audit = (struct audit){.m = process->m, .table = process->table, .machine = process->machine};
    return audit;
}

void audit_close(struct audit *audit)
{
    free(audit);
}

static struct inspection audit_process(const struct audit *audit)
{
    return (struct inspection){.m = audit->m, .table = audit->table, .machine = audit->machine};
}

void audit_call(const struct audit *audit, enum pb_kind kind, const void *request, void *ret)
{
    const struct inspection process = audit_process(audit);
    inspection_call(&process, kind, request, ret);
}

char *audit_query(const struct audit *audit, const char *query, int32_t *ret_code)
{
    struct workload_operation operation = {.query = true};
    workload_translate(&operation, slice_of(query));
    lk_assert(operation.kind != KIND_PLAIN);

    const struct inspection process = audit_process(audit);
    const struct slice response =
        inspection_send(&process, operation.kind, slice_of_bytes(operation.payload, operation.payload_bytes), ret_code);
    free(operation.payload);

    (void)workload_copy_reply(operation.kind, *ret_code, response, query_reply, sizeof query_reply);
    return query_reply;
}

char *audit_ask(const struct audit *audit, const char *query)
{
    int32_t code;
    char *text = audit_query(audit, query, &code);
    if (code != 0) world_violated(audit->m->world, "n%u's state machine refuses %s: %s", audit->m->i + 1, query, text);
    return text;
}

int64_t audit_number_after(const char *line, const char *label)
{
    const char *at = strstr(line, label);
    return at != NULL ? strtoll(at + strlen(label), NULL, 10) : 0;
}

bool audit_has_start(const char *text, const char *start)
{
    return strncmp(text, start, strlen(start)) == 0;
}

/* --- the lists --- */

struct audit_sum {
    int64_t items, cents;
};

/* The money in a record, or in the fields of a message. */
static int64_t audit_cents_in(struct slice json)
{
    char text[AUDIT_LINE_BYTES];
    snprintf(text, sizeof text, "%.*s", SLICE_WHOLE(json));
    return audit_number_after(text, "\"cents\":") + audit_number_after(text, "\"sum\":") +
           audit_number_after(text, "\"amount\":") + audit_number_after(text, "\"tip\":");
}

/* A worker's answer holds the cent of its job, and a timer of the locks holds a cent, too. */
static void audit_add_message(struct audit_sum *sum, const struct pb_kept_message *message, uint64_t copies)
{
    const bool is_of_worker = slice_is(message->kind, "answer") && message->from.size == 0;
    sum->items += (int64_t)copies;
    sum->cents += (int64_t)copies * (is_of_worker || message->timer.size > 0 ? 1 : audit_cents_in(message->fields));
}

/* Check one entity's timer against the time that its handlers expect, and check the counters in which the handlers
 * record a misdelivery. */
static void audit_entity(const struct audit *audit, const struct pb_entity *entity)
{
    const struct member *m = audit->m;
    char line[AUDIT_LINE_BYTES];
    snprintf(line, sizeof line, "%.*s %" PRIu64 " %.*s", SLICE_WHOLE(entity->address), entity->timer_ns,
             SLICE_WHOLE(entity->record));

    /* Skipped ticks excuse some deviations (BG1). After one skip, a tick runs a single timer. After two, a timer may
     * be turned off, and a client may resend its dead letter at any time. */
    uint64_t skipped = m->world->counts[COUNT_TICKS_AFTER_SKIP];
    int64_t due_ns = entity->stopped ? 0 : (int64_t)entity->timer_ns;
    const char *wrong = NULL;
    if (skipped == 0 && due_ns != 0 && (uint64_t)due_ns <= audit->tick_ns) wrong = "was left out by a tick";
    if (skipped < 2 && strstr(line, "\"due\":") != NULL && audit_number_after(line, "\"due\":") != due_ns)
        wrong = "has another time than its handlers expect";
    if (skipped < 2 && audit_number_after(line, "\"early\":") != 0) wrong = "fired early, or twice";
    if (wrong != NULL) world_violated(m->world, "A20: a timer on n%u %s: %s", m->i + 1, wrong, line);

    if (audit_number_after(line, "\"overtaken\":") != 0)
        world_violated(m->world, "A27: a message on n%u came after a later message, or twice: %s", m->i + 1, line);
    if (audit_number_after(line, "\"strays\":") != 0)
        world_violated(m->world, "A27: an entity on n%u got what belongs to an earlier entity: %s", m->i + 1, line);
}

static struct audit_sum audit_add_up_entities(const struct audit *audit)
{
    struct audit_sum sum = {0};
    struct pb_list_response page = {.next = slice_of("")};
    do {
        audit_call(audit, KIND_LIST, &(struct pb_list_request){.page = page.next}, &page);
        for (struct pb_entity entity; pb_next(&page.entities, &entity); sum.items++) {
            audit_entity(audit, &entity);
            sum.cents += audit_cents_in(entity.record);
        }
    } while (page.next.size != 0);
    return sum;
}

static struct audit_sum audit_add_up_waiting(const struct audit *audit)
{
    struct audit_sum sum = {0};
    struct pb_list_waiting_response page = {.next = 0};
    do {
        audit_call(audit, KIND_LIST_WAITING, &(struct pb_page_request){page.next}, &page);
        for (struct pb_waiting_message waiting; pb_next(&page.messages, &waiting);)
            audit_add_message(&sum, &waiting.message, 1);
    } while (page.next != 0);
    return sum;
}

/* Add up the dead letter with this id, or all dead letters if `id` is NULL. */
static struct audit_sum audit_add_up_dead_letters(const struct audit *audit, const uint64_t *id)
{
    struct audit_sum sum = {0};
    struct pb_list_dead_letters_response page = {.next = 0};
    do {
        audit_call(audit, KIND_LIST_DEAD_LETTERS, &(struct pb_page_request){page.next}, &page);
        for (struct pb_dead_letter letter; pb_next(&page.dead_letters, &letter);)
            if (id == NULL || letter.id == *id) audit_add_message(&sum, &letter.message, letter.copies);
    } while (page.next != 0);
    return sum;
}

/* Count the open or the failed jobs with this id, or all of them if `id` is empty. Each job holds one cent. */
static int64_t audit_count_jobs(const struct audit *audit, bool failed, struct slice id)
{
    int64_t count = 0;
    struct pb_list_jobs_response page = {.next = 0};
    do {
        audit_call(audit, KIND_LIST_JOBS, &(struct pb_list_jobs_request){slice_of(AUDIT_QUEUE), failed, page.next},
                   &page);
        for (struct pb_listed_job listed; pb_next(&page.jobs, &listed);)
            count += id.size == 0 || slice_equals(listed.job.id, id);
    } while (page.next != 0);
    return count;
}

struct pb_usage audit_read_usage(const struct audit *audit)
{
    struct pb_usage usage;
    audit_call(audit, KIND_GET_USAGE, &(struct pb_empty){0}, &usage);
    return usage;
}

bool audit_has_backfill(const struct audit *audit, const char *type)
{
    static struct application report;
    report.size = sizeof report;
    report.backfill_count = 0;
    audit->table->runtime->report(audit->machine, &report);

    for (uint64_t i = 0; i < report.backfill_count; i++)
        if (type == NULL || strcmp(report.backfills[i].name, type) == 0) return true;
    return false;
}

void audit_state(const struct audit *audit, log_position position, int64_t dropped_cents, bool is_converted)
{
    const struct member *m = audit->m;
    if (audit_is_of(audit, AUDIT_LOCKS)) notes_check(audit, dropped_cents);
    if (audit_is_of(audit, AUDIT_INDEXES)) {
        (void)table_checks_state(audit);
        if (is_converted && m->world->audit->is_searching) m->world->counts[COUNT_CONVERTED_SEARCHES]++;
    }
    if (!audit_is_of(audit, AUDIT_ACCOUNTS)) return;

    const struct audit_sum entities = audit_add_up_entities(audit);
    const struct audit_sum waiting = audit_add_up_waiting(audit);
    const struct audit_sum letters = audit_add_up_dead_letters(audit, NULL);
    const int64_t open_jobs = audit_count_jobs(audit, false, slice_of(""));
    const int64_t failed_jobs = audit_count_jobs(audit, true, slice_of(""));
    const int64_t cents = dropped_cents + entities.cents + waiting.cents + letters.cents + open_jobs + failed_jobs;
    const int64_t work = waiting.items + letters.items + open_jobs + failed_jobs;

    const struct pb_usage usage = audit_read_usage(audit);
    lists_check(audit, position);
    if (is_converted && waiting.items > 0) m->world->counts[COUNT_CONVERTED_WAITING]++;
    if (is_converted && usage.pending_replies > 0) m->world->counts[COUNT_CONVERTED_PENDING]++;

    /* Money only moves, so a lost or duplicated message shows in the total. */
    if (cents != 0)
        world_violated(m->world, "A19: the money on n%u adds up to %" PRId64 ", not to 0: %s", m->i + 1, cents,
                       audit_ask(audit, ".usage"));

    if (work != (int64_t)(usage.caused - usage.settled) || entities.items != (int64_t)usage.entities ||
        waiting.items != (int64_t)usage.waiting_messages || letters.items != (int64_t)usage.dead_letters ||
        open_jobs != (int64_t)usage.jobs || failed_jobs != (int64_t)usage.failed_jobs)
        world_violated(m->world, "A19: n%u lists %" PRId64 " messages and jobs, and counts otherwise: %s", m->i + 1,
                       work, audit_ask(audit, ".usage"));
}

/* --- a single command --- */

/* The money in the dead letter or in the jobs that the request names for deletion. */
static struct audit_sum audit_find_dropped(const struct audit *audit, uint32_t kind, const union pb_any *request)
{
    const struct pb_job_choice *choice = &request->job_choice;
    if (kind == KIND_DROP_DEAD_LETTER) return audit_add_up_dead_letters(audit, &request->drop_dead_letter_request.id);
    if (kind != KIND_DISCARD || (choice->id.size == 0 && !slice_is(choice->queue, AUDIT_QUEUE)))
        return (struct audit_sum){0};

    const int64_t jobs = audit_count_jobs(audit, true, choice->id) +
                         (choice->id.size != 0 ? audit_count_jobs(audit, false, choice->id) : 0);
    return (struct audit_sum){jobs, jobs};
}

static enum audit_kind audit_kind_of(uint32_t method)
{
    switch (method) {
    case KIND_ASK:
    case KIND_ASK_AS_OPERATOR: return AUDIT_MESSAGE;
    case KIND_CONFIGURE: return AUDIT_CONFIGURE;
    case KIND_FINISH: return AUDIT_ANSWER;
    case KIND_RESEND_DEAD_LETTER: return AUDIT_AGAIN;
    default: return AUDIT_OTHER;
    }
}

/* Returns the money that the command deletes at an operator's request. A timer or a job of the locks counts as a
 * cent. */
static int64_t audit_open_command(struct audit *audit, const struct lockstep_command *command, bool counts)
{
    struct audit_command *c = &audit->command;
    struct world *world = audit->m->world;
    const struct pb_method *method = pb_method_of(command->kind);
    union pb_any request;
    const bool has_indexes = audit_is_of(audit, AUDIT_INDEXES);

    const bool is_read =
        method != NULL &&
        pb_read_as(method->request, slice_of_bytes(command->payload, command->payload_bytes), &request);
    const uint32_t kind = is_read ? command->kind : KIND_PLAIN;
    *c = (struct audit_command){.is_open = true,
                                .is_first = counts && command->position > checks_applied_last(world),
                                .kind = command_is_tick(command->kind) ? AUDIT_TICK : audit_kind_of(kind),
                                .method = kind,
                                .position = command->position,
                                .time_ns = command->time_ns,
                                .usage = audit_read_usage(audit),
                                .hash = audit->table->hash(audit->machine),
                                .has_backfill = audit_is_of(audit, AUDIT_ACCOUNTS) && audit_has_backfill(audit, NULL)};
    if (c->kind == AUDIT_MESSAGE) snprintf(c->text, sizeof c->text, "%.*s", SLICE_WHOLE(request.ask_request.fields));

    if (has_indexes) {
        table_checks_begin(audit);
        return 0;
    }

    /* Count the money now, because the command is about to delete the evidence. */
    struct audit_sum dropped = audit_find_dropped(audit, kind, &request);
    if (c->is_first) world->counts[COUNT_DROPPED] += (uint64_t)dropped.items;
    return dropped.cents;
}

/* The command as the state machine must get it: resumed_ns is odd if and only if a dead letter is sent again.
 * The term is 0 if a timer may crash in this tick. A replay may lack that mark, so no state may depend on its field. */
static const struct lockstep_command *audit_mark(struct audit *audit, const struct lockstep_command *command)
{
    const bool may_crash = !audit_is_of(audit, AUDIT_ACCOUNTS) && audit->command.kind == AUDIT_TICK &&
                           command->position <= audit->m->world->ticks.may_crash_last;

    audit->marked = *command;
    audit->marked.resumed_ns &= ~UINT64_C(1);
    if (audit->command.kind == AUDIT_AGAIN) audit->marked.resumed_ns |= 1;
    if (may_crash) audit->marked.term = 0;
    return &audit->marked;
}

const struct lockstep_command *audit_begin(struct audit *audit, const struct lockstep_command *command, bool counts,
                                           int64_t *dropped_cents)
{
    *dropped_cents += audit_open_command(audit, command, counts);
    return audit_mark(audit, command);
}

void audit_event(struct audit *audit, struct lockstep_payload name, struct lockstep_payload content)
{
    uint64_t *counts = audit->m->world->counts;
    char title[64], line[AUDIT_LINE_BYTES];
    struct buffer text;
    audit->command.events++;
    if (!audit->command.is_first || audit_is_of(audit, AUDIT_INDEXES)) return;

    snprintf(title, sizeof title, "%.*s", (int)name.count, (const char *)name.bytes);
    buffer_open(&text, LOCKSTEP_EVENT_BYTES_MAX);
    notation_write_event(&text, slice_of(title), slice_of_bytes(content.bytes, content.count));
    snprintf(line, sizeof line, "%.*s", SLICE_WHOLE(slice_of_buffer(&text)));
    buffer_close(&text);

    if (audit_is_of(audit, AUDIT_LOCKS)) {
        notes_event(audit, title, line);
        return;
    }

    transfers_event(audit, title, line);
    if (strcmp(title, EVENT_DEAD_LETTER) != 0) return;
    if (strstr(line, "cycle") != NULL) counts[COUNT_BEYOND_TOTAL]++;
    if (strstr(line, "ended or restarted") != NULL) counts[COUNT_LATE]++;
    if (strstr(line, "no field") != NULL) counts[COUNT_UNREADABLE]++;
}

bool audit_answered(struct audit *audit, int32_t code, const void *bytes, size_t count)
{
    struct audit_command *c = &audit->command;
    if (code == LOCKS_CODE_CRASHED && c->is_open) return false;

    c->code = code;
    if (c->is_first)
        (void)workload_copy_reply(c->method, code, slice_of_bytes(bytes, count), c->reply, sizeof c->reply);
    return true;
}

/* Return how many bytes this command may add above the quota by keeping replies. Kept replies have an allowance of
 * an eighth of the quota, so the result is 0 once their number proves that the allowance is used up. */
static int64_t audit_kept_growth(const struct pb_usage *before, const struct pb_usage *after)
{
    enum { KEPT_BYTES_MIN = 48, KEPT_BYTES_MAX = 256 };
    if (before->kept_replies * KEPT_BYTES_MIN > before->quota / 8) return 0;
    return ((int64_t)after->kept_replies - (int64_t)before->kept_replies) * KEPT_BYTES_MAX;
}

/* During a backfill, an entity that changes also gets its new layout and index entries, whatever the quota. */
static int64_t audit_migrated_growth(const struct audit_command *command)
{
    enum { MIGRATED_BYTES_MAX = 256 };
    return command->has_backfill ? (int64_t)command->events * MIGRATED_BYTES_MAX : 0;
}

bool audit_has_effect(const struct audit *audit)
{
    const struct lockstep_hash hash = audit->table->hash(audit->machine);
    return audit->command.events != 0 || memcmp(&hash, &audit->command.hash, sizeof hash) != 0;
}

/* Check that the quota rejects exactly the commands that it should, and that a rejection has no effect (A26). */
static void audit_check_quota(const struct audit *audit, const struct pb_usage *after)
{
    const struct audit_command *c = &audit->command;
    bool is_limited = c->usage.bytes > c->usage.quota &&
                      (c->kind == AUDIT_MESSAGE || c->kind == AUDIT_CONFIGURE || c->kind == AUDIT_AGAIN);

    const int64_t allowed_bytes = audit_kept_growth(&c->usage, after) + audit_migrated_growth(c);

    const char *wrong = NULL;
    if (c->code == LOCKSTEP_OVER_QUOTA && audit_has_effect(audit))
        wrong = "is rejected for the quota, and has had an effect";
    if (c->code == LOCKSTEP_OVER_QUOTA && !is_limited) wrong = "is rejected for the quota, and had to pass";
    if (is_limited && (int64_t)after->bytes > (int64_t)c->usage.bytes + allowed_bytes &&
        after->entities >= c->usage.entities)
        wrong = "grows the state above its quota";
    if (c->kind == AUDIT_ANSWER && c->code != 0 && c->code != LOCKSTEP_ABSENT)
        wrong = "is a worker's answer, and is rejected";

    if (wrong != NULL) world_violated(audit->m->world, "A26: a command on n%u %s", audit->m->i + 1, wrong);
}

/* Count the edge cases that this command has reached. counts.c fails a run in which a case never occurred. */
static void audit_count(const struct audit *audit, const struct pb_usage *after)
{
    const struct audit_command *c = &audit->command;
    struct world *world = audit->m->world;
    uint64_t *counts = world->counts;
    if (after->waiting_messages > c->usage.waiting_messages) counts[COUNT_WAITED]++;
    if (c->kind == AUDIT_ANSWER && c->code == 0 && c->usage.bytes > c->usage.quota) counts[COUNT_PASSED_QUOTA]++;
    if (c->kind == AUDIT_TICK && after->bytes / 2 > after->quota) counts[COUNT_HELD_TICKS]++;
    if (c->kind == AUDIT_MESSAGE && c->has_backfill) counts[COUNT_DURING_BACKFILL]++;
    if (after->failed_jobs > c->usage.failed_jobs) counts[COUNT_FAILED_JOBS]++;
    if (c->kind == AUDIT_AGAIN && c->code == 0) counts[COUNT_SENT_AGAIN]++;

    world->audit->has_accounts = true;
    world->audit->is_drained |=
        after->quota == AUDIT_QUOTA_LAST && after->waiting_messages == 0 && after->pending_replies == 0;
}

static void audit_end_for_accounts(struct audit *audit, const struct pb_usage *after)
{
    /* With more turns and fewer waiting messages than this, a tick has the budget for all its work (BG1). */
    enum { AMPLE = 1000 };
    const struct audit_command *c = &audit->command;

    audit_check_quota(audit, after);
    if (c->is_first) audit_count(audit, after);
    if (c->kind == AUDIT_TICK && after->turns > AMPLE && c->usage.waiting_messages < AMPLE &&
        after->bytes / 2 <= after->quota)
        audit->tick_ns = c->time_ns;

    if (c->is_first)
        transfers_end(audit, (int64_t)after->pending_replies,
                      audit->m->world->counts[COUNT_TICKS_AFTER_SKIP] == 0 ? audit->tick_ns : 0);
}

bool audit_end(struct audit *audit)
{
    if (!audit->command.is_open) return !audit->has_bad_rows;
    const struct pb_usage after = audit_read_usage(audit);
    if (audit_is_of(audit, AUDIT_LOCKS))
        notes_end(audit, &after);
    else if (audit_is_of(audit, AUDIT_INDEXES))
        table_checks_end(audit);
    else
        audit_end_for_accounts(audit, &after);
    audit->command = (struct audit_command){0};
    return !audit->has_bad_rows;
}

bool audit_forces_upgrade(const struct audit *audit)
{
    return audit_is_of(audit, AUDIT_INDEXES) && table_checks_state(audit);
}
