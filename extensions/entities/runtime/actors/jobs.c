/* SPDX-License-Identifier: Apache-2.0 */
/* jobs.c - turns messages into jobs, and the ends of jobs into messages. statemachine/runtime/background/ keeps the
 * jobs. A job's request is the text "ADDRESS NAME {FIELDS}", and its owner is the incarnation of that entity.
 *
 * A handler cannot do I/O, so it posts a job for an external worker. The worker's answer reaches the entity as a
 * message. If all attempts fail, the job's own message is returned to the entity instead. Both are bound to the
 * incarnation (senders.c), so that a new entity at the same address never gets the result of its predecessor's job.
 *
 * Rules: BG2 at-least-once; Y25 address-is-no-identity. */
#include <sys/param.h>

#include "base/text.h"
#include "extensions/entities/runtime/actors/actors.h"

enum { ANSWER_BYTES_KEPT = LOCKSTEP_WORD_BYTES + RECORD_TEXT_BYTES_MAX };

/* Address an envelope of this kind to the job's entity. Returns the job's own message. */
static struct slice job_envelope(struct entities *e, const struct job *job, uint32_t kind, struct envelope *ret)
{
    struct scan scan = scan_of(job->text.data, job_request(job).size, e->why);
    envelope_begin(ret, kind, NULL);
    ret->code = kind == LOCKSTEP_RETURN ? LOCKSTEP_FAULTED : 0;
    ret->incarnation = job->head.owner;
    address_read_kept(e, scan_word(&scan), &ret->to);
    return scan_rest(&scan);
}

void jobs_post(struct entities *e, const struct envelope *envelope, const void *record)
{
    struct job job;
    lk_assert(envelope->kind == ENVELOPE_JOB);

    char *message = format_word(format_address(e->scratch.jobs, &envelope->from), " ");
    const size_t message_bytes = message_format(message, envelope->layout, record).size;
    const struct slice request = slice_between(e->scratch.jobs, message + message_bytes);

    jobs_add(&e->background, envelope->to.text, address_bucket(&envelope->from), envelope->incarnation, request, &job);
}

struct pb_job jobs_on_describe(struct background *b, struct slice request)
{
    struct address *origin = entities_of(b)->scratch.described;
    struct scan scan = scan_of(request.data, request.size, NULL);
    (void)address_decode(origin, scan_word(&scan));
    const struct slice message = scan_word(&scan);
    return (struct pb_job){.origin = address_text(origin), .message = message, .fields = scan_rest(&scan)};
}

/* Return a failed job's message to its entity. Like a timer, the return waits while usage is above twice the
 * quota. */
enum job_return jobs_on_return(struct background *b, const struct job *job)
{
    struct entities *e = entities_of(b);
    struct envelope envelope;
    struct record_capacity record;

    const struct slice message = job_envelope(e, job, LOCKSTEP_RETURN, &envelope);
    if (message_read_kept(e, message, &envelope, &record) != 0) return JOB_RETURN_NOT_HANDLED;
    if (usage_is_above_twice(e)) return JOB_RETURN_LATER;
    if (turn_take(e, &envelope, &record) != 0) return JOB_RETURN_NOT_HANDLED;

    run_queue_settle(e, &envelope, 1);
    return JOB_RETURN_HANDLED;
}

void jobs_on_discard(struct background *b, const struct job *job)
{
    struct envelope envelope;
    (void)job_envelope(entities_of(b), job, ENVELOPE_ANSWER, &envelope);
    run_queue_settle(entities_of(b), &envelope, 1);
}

/* --- moves --- */

bool jobs_pack(struct entities *e, const char *key, struct row *ret_head, char *to)
{
    uint64_t number;
    memcpy(&number, key, sizeof number);

    const struct row *row = system_row_find(e, SYSTEM_ROW_JOB, NUMBER_KEY(number)).row;
    if (row != NULL) *ret_head = *row;
    const char *end = jobs_export(&e->background, number, to);
    if (end == NULL) return false;

    ret_head->record_bytes = (uint32_t)(end - to);
    e->metadata.settled++;
    return true;
}

void jobs_unpack(struct entities *e, const char *key, uint64_t due_ns, struct slice item)
{
    uint64_t number;
    memcpy(&number, key, sizeof number);
    if (jobs_import(&e->background, number, due_ns, item, LINE_BYTES_MAX)) e->metadata.caused++;
}

/* --- answers --- */

/* Add a worker's text as UTF-8 on a single line, up to `end`. */
static char *job_format_text(char *to, const char *end, struct slice text)
{
    for (size_t at = 0, count; at < text.size; at += MAX(count, 1)) {
        const uint8_t *character = (const uint8_t *)text.data + at;

        /* A count of 0 stands for a control character or an invalid byte, which becomes a space. */
        if (*character < ' ')
            count = 0;
        else
            count = *character < 0x80 ? 1 : text_utf8_bytes(character, text.size - at);

        if (to + MAX(count, 1) > end) break;
        to = count > 0 ? mempcpy(to, character, count) : mempcpy(to, " ", 1);
    }
    return to;
}

/* Format an unparsable answer for its dead letter. The "(truncated)" prefix makes sure that a partial answer can
 * never parse when resent. */
static struct slice job_format_answer(struct entities *e, const struct pb_finish_request *answer)
{
    const bool is_truncated = answer->message.size + 1 + answer->fields.size > ANSWER_BYTES_KEPT;
    char *to = format_word(e->scratch.jobs, is_truncated ? "(truncated) " : "");
    const char *end = to + ANSWER_BYTES_KEPT;

    to = job_format_text(to, end, answer->message);
    to = job_format_text(to, end, slice_of(" "));
    to = job_format_text(to, end, answer->fields);

    while (to > e->scratch.jobs && to[-1] == ' ') to--;
    return slice_between(e->scratch.jobs, to);
}

/* End a job, and deliver its answer to the entity. The answer inherits the job's place in the accounting (Y27). */
int32_t jobs_answer(struct entities *e, const struct pb_finish_request *answer)
{
    struct envelope envelope;
    struct record_capacity record;
    struct job job;

    int32_t code = jobs_finish(&e->background, answer, &job);
    if (code != 0) return code;
    (void)job_envelope(e, &job, ENVELOPE_ANSWER, &envelope);

    /* Raw bytes are meant for a managed state machine. The job has ended regardless (BG2), so keep them as a dead
     * letter. */
    const struct pb_finish_request refused = {.message = slice_of(""),
                                              .fields = answer->data,
                                              .dead_letter =
                                                  slice_of("an entity takes a message as an answer, and no bytes")};
    if (answer->data.size > 0) answer = &refused;

    /* An empty answer ends the job without a turn. */
    if (answer->message.size + answer->fields.size + answer->dead_letter.size == 0) {
        run_queue_settle(e, &envelope, 1);
        return 0;
    }

    const struct slice why = answer->dead_letter;
    code = why.size > 0 ? REFUSE(e, LOCKSTEP_MALFORMED, "%.*s", (int)MIN(why.size, WHY_BYTES), why.data)
                        : message_read(e, answer->message, answer->fields, true, &envelope, &record);

    /* The job is already gone, so the answer must be handled or stored. Rejecting the command instead would make
     * another worker repeat work that is done (BG2). */
    if (code != 0) {
        dead_letters_add(e, &envelope, code, job_format_answer(e, answer));
    } else if (e->defers_answer) {
        waiting_add(e, &envelope, message_format(e->scratch.jobs, envelope.layout, &record));
    } else {
        code = turn_take(e, &envelope, &record);
        if (code != 0)
            dead_letters_add(e, &envelope, code, message_format(e->scratch.jobs, envelope.layout, &record));
        else
            run_queue_settle(e, &envelope, 1);
    }
    if (code == 0) return 0;

    /* Tell the worker why the answer became a dead letter. */
    return REPLY(e, &(struct pb_finish_response){slice_of(e->why[0] != 0 ? e->why : "kept")});
}
