/* SPDX-License-Identifier: Apache-2.0 */
/* script_runner.c - see script_runner.h.
 *
 * A line is parsed into a struct line, and then sent as one or more interactions. For example, `.work` takes a job
 * and then answers that job. After each line, the runner does what an idle cluster would: send *ticks*, the commands
 * that let a state machine act on time, until no timer is due and no message is waiting. The clock moves only when a
 * line says so, which makes every run repeatable.
 *
 * The *notation* is the text form of requests to the runtime, such as `order/42 place {"items":1}`
 * (statemachine/records/notation.h). */
#include "kit/testing/script_runner.h"

#include <ctype.h>
#include <stdlib.h>

#include "base/text.h"
#include "kit/testing/calls.h"
#include "kit/testing/short_form.h"
#include "statemachine/records/key_text.h"

enum { TICKS_DEFAULT = 1000 };

/* --- lines --- */

enum line_kind { LINE_QUERY, LINE_JUMP, LINE_WAIT, LINE_WORK, LINE_OPERATOR, LINE_COMMAND, LINE_FAIL };

/* The first matching prefix wins, so "++" comes before "+", and the empty prefix comes last. */
static const char *const line_marks[] = {[LINE_QUERY] = "?",     [LINE_JUMP] = "++",     [LINE_WAIT] = "+",
                                         [LINE_WORK] = ".work ", [LINE_OPERATOR] = "! ", [LINE_COMMAND] = ""};

struct line {
    enum line_kind kind;
    char client[COMMAND_CLIENT_BYTES_MAX];
    uint64_t duration_ns;
    enum pb_kind request;
    const struct service_method *method; /* not NULL: the line is a call, and the payload is its request */
    struct buffer notation;              /* the request as text; empty if the line does not use the notation */
    struct buffer payload;               /* the bytes for the state machine */
};

static void line_close(struct line *line)
{
    buffer_close(&line->notation);
    buffer_close(&line->payload);
}

const char *line_read(struct text_reader *reader)
{
    char *line = text_reader_next(reader);
    if (line == NULL) return NULL;

    line += strspn(line, LINE_BLANKS);
    for (size_t bytes = strlen(line); bytes > 0 && isspace((unsigned char)line[bytes - 1]);) line[--bytes] = 0;
    return line[0] == '#' ? "" : line;
}

bool line_is_expectation(const char *line)
{
    return line[0] == '=';
}

struct slice line_take_word(const char **text)
{
    const struct slice word = {*text, strcspn(*text, LINE_BLANKS)};
    *text += word.size + strspn(*text + word.size, LINE_BLANKS);
    return word;
}

/* If the text begins with this mark, skip the mark and the blanks after it. A space in the mark also matches a tab. */
static bool line_take_mark(const char **text, const char *mark)
{
    const char *at = *text;
    for (; *mark != 0; mark++, at++)
        if (*at != *mark && !(*mark == ' ' && *at == '\t')) return false;

    *text = at + strspn(at, LINE_BLANKS);
    return true;
}

static bool line_parse_hex(const char *text, struct buffer *payload, char *why)
{
    for (;; text += 2) {
        text += strspn(text, LINE_BLANKS);
        if (*text == 0) break;

        uint8_t byte;
        if (!text_parse_hex(text, 2, &byte))
            return reason_format(why, "after %%, write two hexadecimal digits for each byte");
        kit_append(payload, BYTES_OF(byte));
    }
    return true;
}

/* Parse `.list`, `.rows` or `.timers`, which the managed runtime answers (MS8). Returns false for any other text. */
static bool line_parse_listing(const char *text, struct line *ret)
{
    const struct slice verb = line_take_word(&text);
    const struct slice prefix = slice_of(text);
    if (slice_is(verb, ".rows")) {
        struct pb_list_rows_request request = {.id = prefix};
        struct lockstep_key tuple;
        request.table = slice_split(&request.id, '/');
        if (key_text_read_tuple(request.id, &tuple)) request.id = slice_of_bytes(tuple.bytes, tuple.count);

        ret->request = KIND_LIST_ROWS;
        KIT_ENCODE(&ret->payload, &request);
        return true;
    }

    if (!slice_is(verb, ".list") && !slice_is(verb, ".timers")) return false;

    ret->request = KIND_LIST_KEYS;
    KIT_ENCODE(&ret->payload, &(struct pb_list_keys_request){.prefix = prefix, .timers = slice_is(verb, ".timers")});
    return true;
}

/* Whether the line of a managed state machine is in the notation, like every line of entities. */
static bool line_is_for_runtime(const struct line *line, const char *text)
{
    const struct slice verb = line_take_word(&text);
    return line->kind == LINE_OPERATOR ||
           (line->kind == LINE_QUERY && (slice_is(verb, ".usage") || slice_is(verb, ".jobs") ||
                                         slice_is(verb, ".queues") || slice_is(verb, ".dead-letters")));
}

/* The notation becomes the queue's name, and the payload becomes the worker's answer or the reason of the failure. */
static bool line_parse_worker(const char *text, struct line *ret, char *why)
{
    kit_append(&ret->notation, line_take_word(&text));

    if (text[0] == '%') return line_parse_hex(text + 1, &ret->payload, why);
    kit_append(&ret->payload, slice_of(text));
    return true;
}

/* A method's kind says whether its call is a query, so the line needs no question mark. */
static bool line_parse_call(const struct machine_under_test *machine, const char *text, struct line *ret, char *why)
{
    ret->method = call_line_take_method(machine, &text, why);
    if (ret->method == NULL) return false;
    if (ret->kind == LINE_QUERY && ret->method->kind == LOCKSTEP_METHOD_COMMAND)
        return reason_format(why, "%s is a command; leave out the ?", method_short_name(ret->method));

    ret->kind = ret->method->kind == LOCKSTEP_METHOD_COMMAND ? LINE_COMMAND : LINE_QUERY;
    ret->request = KIND_CALL;
    if (text[0] == '%') return line_parse_hex(text + 1, &ret->payload, why);
    return call_request_from_json(machine, ret->method, text, &ret->payload, why);
}

/* Encode ret->notation into ret->payload. Returns false after writing `why` if the text is invalid, or if an
 * ordinary client sends an operator's command. */
static bool line_translate(struct line *ret, char *why)
{
    enum notation_use use = NOTATION_COMMAND;
    if (ret->kind == LINE_QUERY) use = NOTATION_QUERY;
    if (ret->kind == LINE_OPERATOR) use = NOTATION_OPERATORS_COMMAND;

    kit_append(&ret->payload, NO_BYTES);
    ret->request = notation_read(slice_of_buffer(&ret->notation), use, &ret->payload, why);

    /* notation_read() reports an error as KIND_PLAIN. */
    if (ret->request == KIND_PLAIN) return false;
    return use != NOTATION_COMMAND || pb_method_of(ret->request)->permission == 0 ||
           reason_format(why, "only an operator may send this command; begin the line with !");
}

/* Whether a node could give this name to a command. */
static bool line_client_is_valid(const char *client)
{
    if (!command_client_is_caller(client)) return text_is_name(client);

    char proxy[COMMAND_CLIENT_BYTES_MAX] = {};
    memcpy(proxy, client, strcspn(client, "/"));
    return text_is_name(proxy) && command_client_is_valid(client, strlen(client) + 1);
}

/* Parse a line: an optional @CLIENT, a prefix that selects the kind, and a request in the syntax of the state
 * machine's programming model. Returns false after writing `why`. The caller closes the line in either case. */
static bool line_parse(const struct machine_under_test *machine, const char *text, struct line *ret, char *why)
{
    *ret = (struct line){0};

    if (text[0] == '@') {
        const struct slice word = line_take_word(&text);
        if (word.size <= sizeof ret->client) memcpy(ret->client, word.data + 1, word.size - 1);
        if (!line_client_is_valid(ret->client))
            return reason_format(why, "after @, write the name of a client, or PROXY/CALLER; " TEXT_NAME_FORM);
    }

    while (!line_take_mark(&text, line_marks[ret->kind])) ret->kind++;
    if (ret->kind == LINE_JUMP || ret->kind == LINE_WAIT)
        return text_parse_duration(text, &ret->duration_ns) || reason_format(why, "after +, write " TEXT_DURATION_FORM);

    /* The lines that the managed runtime handles take precedence over the user's commands. */
    const bool is_managed = machine->info.is_managed;
    const bool is_for_runtime = is_managed && line_is_for_runtime(ret, text);
    if (is_managed && ret->kind == LINE_QUERY && line_parse_listing(text, ret)) return true;
    if (is_managed && ret->kind == LINE_COMMAND && line_take_mark(&text, ".fail ")) ret->kind = LINE_FAIL;
    if (is_managed && (ret->kind == LINE_WORK || ret->kind == LINE_FAIL)) return line_parse_worker(text, ret, why);

    if ((ret->kind == LINE_QUERY || ret->kind == LINE_COMMAND) && !is_for_runtime && call_line_is_meant(machine, text))
        return line_parse_call(machine, text, ret, why);

    if (ret->kind == LINE_QUERY && !machine->info.has_query)
        return reason_format(why, "the state machine has no query()");
    if (text[0] == '%') return line_parse_hex(text + 1, &ret->payload, why);
    if (machine->info.type_count == 0 && !is_for_runtime) {
        kit_append(&ret->payload, slice_of(text));
        return ret->kind != LINE_WORK || reason_format(why, "a plain state machine has no jobs");
    }

    char *command = entity_text_from_line(text, why);
    if (command == NULL) return false;
    kit_append(&ret->notation, slice_of(command));
    free(command);
    return ret->kind == LINE_WORK || line_translate(ret, why);
}

bool line_check(const struct machine_under_test *machine, const char *text, char why[WHY_BYTES])
{
    struct line line;
    bool is_valid = line_parse(machine, text, &line, why);
    line_close(&line);
    return is_valid;
}

static struct interaction line_interaction(const struct line *line, int32_t kind)
{
    struct interaction interaction = {.kind = kind, .request = line->request};
    kit_append(&interaction.line, slice_of_buffer(&line->notation));
    if (line->method != NULL)
        call_payload_write(line->method, slice_of_buffer(&line->payload), &interaction.payload);
    else
        kit_append(&interaction.payload, slice_of_buffer(&line->payload));
    return interaction;
}

bool line_read_query(const struct machine_under_test *machine, const char *text, struct interaction *ret,
                     char why[WHY_BYTES])
{
    const int client_bytes = text[0] == '@' ? (int)strcspn(text, LINE_BLANKS) : 0;
    struct buffer marked = {0};
    struct line line;

    /* Insert the question mark after the optional @NAME, so that the ordinary parser applies. */
    kit_print(&marked, "%.*s%s? %s", client_bytes, text, client_bytes > 0 ? " " : "",
              text + client_bytes + strspn(text + client_bytes, LINE_BLANKS "?"));
    kit_append(&marked, (struct slice){"", 1});

    const bool is_valid = line_parse(machine, slice_of_buffer(&marked).data, &line, why);
    *ret = line_interaction(&line, INTERACTION_QUERY);
    strcpy(ret->client, line.client);

    line_close(&line);
    buffer_close(&marked);
    return is_valid;
}

bool line_truncate_call(const struct machine_under_test *machine, struct buffer *text, uint64_t kept)
{
    char why[WHY_BYTES];
    struct line line;
    if (machine->service == NULL) return false;

    kit_append(text, (struct slice){"", 1});
    bool is_call = line_parse(machine, slice_of_buffer(text).data, &line, why) && line.method != NULL &&
                   buffer_count(&line.payload) > 0;

    if (is_call) {
        /* Truncated JSON would never reach the state machine, so truncate the encoded request instead. */
        buffer_truncate(text, 0);
        if (line.client[0] != 0) kit_print(text, "@%s ", line.client);
        kit_print(text, "%s %%", line.method->path);
        for (size_t i = 0; i < kept % buffer_count(&line.payload); i++)
            kit_print(text, " %02x", buffer_bytes(&line.payload)[i]);
    } else {
        buffer_truncate(text, buffer_count(text) - 1); /* remove the NUL again */
    }

    line_close(&line);
    return is_call;
}

/* --- interactions --- */

bool interactions_send(struct child_process *child, const struct interaction *first, size_t count)
{
    if (first->kind == INTERACTION_QUERY)
        return child_process_query(child, first->request, first->client, slice_of_buffer(&first->payload));

    for (const struct interaction *interaction = first; interaction < first + count; interaction++) {
        if (interaction->kind == INTERACTION_QUERY) continue;

        const bool is_tick = interaction->kind != LOCKSTEP_FROM_CLIENT;
        const enum pb_kind kind = is_tick ? (enum pb_kind)interaction->kind : interaction->request;
        const struct slice payload = slice_of_buffer(&interaction->payload);
        if (!child_process_add_command(child, kind, interaction->client, interaction->stamp, payload)) return false;
    }
    return child_process_apply(child);
}

void interaction_close(struct interaction *interaction)
{
    buffer_close(&interaction->line);
    buffer_close(&interaction->payload);
    buffer_close(&interaction->result);
}

struct kit_message interaction_result(const struct interaction *interaction)
{
    return kit_message_first(slice_of_buffer(&interaction->result));
}

struct kit_message interaction_show(const struct machine_under_test *machine, const struct interaction *interaction,
                                    struct kit_message result, struct buffer *to)
{
    struct buffer text = {0};
    const bool has_entities = machine->info.type_count > 0;
    kit_append(to, NO_BYTES);
    kit_append(&text, NO_BYTES);

    if (pb_method_of(interaction->request) != NULL && result.number != CHILD_UNANSWERED)
        notation_write_reply(to, interaction->request, result.number, result.head);
    else
        kit_append(to,
                   has_entities && result.number > 0 ? pb_error_of(result.number, result.head).message : result.head);

    const size_t head_bytes = buffer_count(to);
    for (struct kit_message event; kit_message_take(&result.body, &event); buffer_clear(&text)) {
        if (has_entities || event_read_dead_letter(event, &(struct pb_dead_letter){0}))
            notation_write_event(&text, event.head, event.body);
        else
            kit_append(&text, event.body);
        kit_message_put(to, event.number, event.head, slice_of_buffer(&text));
    }
    buffer_close(&text);

    /* Take pointers only now, because appending may have moved the buffer. */
    const struct slice all = slice_of_buffer(to);
    return (struct kit_message){result.number, {all.data, head_bytes}, {all.data + head_bytes, all.size - head_bytes}};
}

bool interaction_is_pending(const struct interaction *interaction)
{
    return pb_method_of(interaction->request) != NULL && interaction_result(interaction).number == LOCKSTEP_PENDING;
}

uint64_t event_reply_number(struct kit_message event)
{
    return slice_take(&event.head, EVENT_REPLY) ? slice_to_number(event.head) : 0;
}

bool event_read_dead_letter(struct kit_message event, struct pb_dead_letter *ret)
{
    return slice_is(event.head, EVENT_DEAD_LETTER) && pb_read(event.body, ret);
}

void interaction_explain_fault(const struct interaction *interaction, const char *type, char *text, size_t capacity)
{
    struct kit_message result = interaction_result(interaction);
    struct slice why = result.number == LOCKSTEP_FAULTED ? pb_error_of(result.number, result.head).message
                                                         : slice_of("its message went back to the sender");

    struct pb_dead_letter dead_letter;
    for (struct kit_message event; result.number == 0 && kit_message_take(&result.body, &event);)
        if (event_read_dead_letter(event, &dead_letter) && dead_letter.message.code == LOCKSTEP_FAULTED)
            why = dead_letter.why;
    text_append(text, capacity, "a handler of %s has a fault: %.*s", type, SLICE_WHOLE(why));
}

bool interaction_find_cycle(const struct interaction *interaction, struct pb_dead_letter *ret)
{
    struct slice events = interaction_result(interaction).body;
    for (struct kit_message event; kit_message_take(&events, &event);)
        if (event_read_dead_letter(event, ret) && ret->message.code == LOCKSTEP_CYCLE) return true;
    return false;
}

/* No client sees that a managed timer's handler was rejected, so report the dead letter as a mistake. */
static void interaction_check_tick(struct interaction *interaction)
{
    struct slice events = interaction_result(interaction).body;
    struct guard_report *report = &interaction->state.report;
    struct pb_dead_letter dead_letter;
    for (struct kit_message event; report->mistake == MISTAKE_NONE && kit_message_take(&events, &event);) {
        if (!event_read_dead_letter(event, &dead_letter) || dead_letter.message.code == LOCKSTEP_FAULTED) continue;

        report->mistake = MISTAKE_TICK;
        reason_format(report->text, "on_%.*s() is rejected with code %u: %.*s", SLICE_SHOWN(dead_letter.message.kind),
                      dead_letter.message.code, SLICE_WHOLE(dead_letter.why));
    }
}

/* --- running lines --- */

/* Give the state machine an interaction, and add the interaction to the history, which then owns its buffers. */
static bool script_runner_record(struct script_runner *runner, struct interaction *interaction)
{
    if (!interactions_send(&runner->child, interaction, 1)) {
        interaction_close(interaction);
        return false;
    }

    kit_append(&interaction->result, runner->child.answer);
    interaction->state = runner->child.state;
    if (runner->broken[0] == 0)
        (void)child_state_keeps_invariant(&interaction->state, runner->broken, sizeof runner->broken);
    const enum guard_mistake mistake = interaction->state.report.mistake;
    if (mistake == MISTAKE_TICK || mistake == MISTAKE_ENDLESS_TIMER) runner->ticks_left = 0; /* they may never end */
    if (runner->machine->info.is_managed && interaction->kind >= LOCKSTEP_TICK) interaction_check_tick(interaction);

    kit_append(&runner->history, BYTES_OF(*interaction));
    if (interaction->kind != INTERACTION_QUERY) runner->changes_end = HISTORY_COUNT(*runner);
    return true;
}

static struct pb_pending_reply interaction_pending_reply(const struct interaction *interaction)
{
    return pb_error_of(LOCKSTEP_PENDING, interaction_result(interaction).head).pending;
}

/* The place in the history of the command whose deferred reply has this number, plus 1; 0 = there is none. */
static size_t script_runner_find_deferring(const struct script_runner *runner, uint64_t number)
{
    for (size_t at = HISTORY_COUNT(*runner); at > 0; at--) {
        const struct interaction *interaction = &HISTORY(*runner)[at - 1];
        if (interaction->kind == LOCKSTEP_FROM_CLIENT && interaction_is_pending(interaction) &&
            interaction_pending_reply(interaction).number == number)
            return at;
    }
    return 0;
}

/* Ask for each deferred reply that these events announce, as its waiting client would. */
static bool script_runner_fetch_replies(struct script_runner *runner, struct slice events)
{
    for (struct kit_message event; kit_message_take(&events, &event);) {
        uint64_t number = event_reply_number(event);
        size_t deferred_by = number != 0 ? script_runner_find_deferring(runner, number) : 0;
        if (deferred_by == 0) continue;

        const struct interaction *command = &HISTORY(*runner)[deferred_by - 1];
        struct interaction query = {
            .kind = INTERACTION_QUERY, .request = KIND_AWAIT_REPLY, .stamp = runner->now, .deferred_by = deferred_by};
        const struct pb_pending_reply pending = interaction_pending_reply(command);
        strcpy(query.client, command->client);
        KIT_ENCODE(&query.payload, &pending);
        if (!script_runner_record(runner, &query)) return false;
    }
    return true;
}

/* Send a command, tick or query at the current time, and fetch any deferred replies that the call has completed. */
static bool script_runner_submit(struct script_runner *runner, int32_t kind, const struct line *line)
{
    if (kind != INTERACTION_QUERY) runner->now.position++;
    struct interaction interaction = line_interaction(line, kind);
    interaction.stamp = runner->now;
    if (kind == LOCKSTEP_FROM_CLIENT || kind == INTERACTION_QUERY) strcpy(interaction.client, runner->client);
    if (!script_runner_record(runner, &interaction)) return false;

    if (runner->machine->info.type_count == 0) return true;
    if (interaction_find_cycle(&interaction, &(struct pb_dead_letter){0})) {
        runner->has_cycle = true;
        runner->ticks_left = 0; /* a timer may begin the cycle again and again */
    }
    return script_runner_fetch_replies(runner, interaction_result(&interaction).body);
}

/* Send a tick. If the previous tick crashed, mark this one, as a cluster does after skipping a tick. */
static bool script_runner_tick(struct script_runner *runner)
{
    runner->tick_ns = runner->now.time_ns;
    const int32_t kind = runner->has_tick_failed ? LOCKSTEP_TICK_AFTER_SKIP : LOCKSTEP_TICK;
    runner->has_tick_failed = !script_runner_submit(runner, kind, &(struct line){0});
    return !runner->has_tick_failed;
}

/* After a tick, the state machine asks for the next tick a nanosecond later at the earliest. */
bool script_runner_has_waiting(struct script_runner *runner)
{
    return runner->machine->info.type_count > 0 && runner->child.state.due_ns <= runner->now.time_ns + 1 &&
           child_process_usage(&runner->child).waiting_messages > 0;
}

/* Tick until the waiting messages are delivered. The clock does not move, so no new timer becomes due. */
static bool script_runner_deliver(struct script_runner *runner)
{
    /* Stop when a tick changes nothing. Messages that an exhausted quota holds back would otherwise loop forever. */
    for (bool has_changed = true; has_changed && !runner->leaves_waiting && script_runner_has_waiting(runner);) {
        struct lockstep_hash before = runner->child.state.hash;
        if (!script_runner_tick(runner)) return false;
        has_changed = !slice_equals(BYTES_OF(before), BYTES_OF(runner->child.state.hash));
    }
    return runner->child.pid != 0;
}

/* When the next tick is due. As in a cluster, a due time that is not after the last tick gets one tick per second. */
static uint64_t script_runner_due_ns(const struct script_runner *runner)
{
    uint64_t due_ns = runner->child.state.due_ns;
    return due_ns > runner->tick_ns ? due_ns : runner->tick_ns + LOCKSTEP_SECONDS(1);
}

/* Advance the clock, and tick whenever a timer is due. A jump models an outage, after which timers fire late. */
static bool script_runner_wait(struct script_runner *runner, uint64_t duration_ns, bool jumps)
{
    uint64_t *time_ns = &runner->now.time_ns;
    uint64_t end_ns = duration_ns < INT64_MAX - *time_ns ? *time_ns + duration_ns : INT64_MAX;
    if (jumps && end_ns > *time_ns) runner->now.resumed_ns = end_ns;

    while (script_runner_due_ns(runner) <= end_ns) {
        if (jumps || runner->ticks_left == 0) *time_ns = end_ns;
        if (*time_ns < script_runner_due_ns(runner)) *time_ns = script_runner_due_ns(runner);
        if (runner->ticks_left > 0) runner->ticks_left--;
        if (!script_runner_tick(runner) || !script_runner_deliver(runner)) return false;
    }

    *time_ns = end_ns;
    return true;
}

/* Send a command of the notation: the verb, and then both words. A command that is wrong does nothing. */
static bool script_runner_submit_verb(struct script_runner *runner, const char *verb, struct slice first,
                                      struct slice rest)
{
    char why[WHY_BYTES];
    struct line line = {.kind = LINE_COMMAND};
    kit_print(&line.notation, "%s %.*s %.*s", verb, SLICE_WHOLE(first), SLICE_WHOLE(rest));
    bool is_alive = !line_translate(&line, why) || script_runner_submit(runner, LOCKSTEP_FROM_CLIENT, &line);
    line_close(&line);
    return is_alive;
}

/* Act as a worker: take the next job of a queue, and answer or fail that job. An empty queue is not an error. The
 * line names no job id, because ids depend on earlier jobs, and would change when shrinking removes lines. */
static bool script_runner_work(struct script_runner *runner, const struct line *line)
{
    const size_t at = HISTORY_COUNT(*runner);
    struct slice reply = slice_of_buffer(&line->notation);
    struct pb_take_response taken;
    struct pb_job job;

    if (!script_runner_submit_verb(runner, ".take", slice_split(&reply, ' '), NO_BYTES)) return false;
    if (at == HISTORY_COUNT(*runner)) return true;

    const struct kit_message result = interaction_result(&HISTORY(*runner)[at]);
    if (result.number != 0 || !pb_read(result.head, &taken) || !pb_next(&taken.jobs, &job)) return true;
    if (!runner->machine->info.is_managed) return script_runner_submit_verb(runner, ".done", job.id, reply);

    struct line end = {.request = line->kind == LINE_FAIL ? KIND_FAIL : KIND_FINISH};
    if (line->kind == LINE_FAIL)
        KIT_ENCODE(&end.payload, &(struct pb_fail_request){
                                     .id = job.id, .attempt = job.attempt, .why = slice_of_buffer(&line->payload)});
    else
        KIT_ENCODE(&end.payload, &(struct pb_finish_request){.id = job.id, .data = slice_of_buffer(&line->payload)});

    const bool is_alive = script_runner_submit(runner, LOCKSTEP_FROM_CLIENT, &end);
    line_close(&end);
    return is_alive;
}

/* Whether the script's clock has moved since the last command or tick. */
static bool script_runner_has_idled(const struct script_runner *runner)
{
    const size_t at = runner->changes_end;
    return runner->now.time_ns > (at > 0 ? HISTORY(*runner)[at - 1].stamp.time_ns : SCRIPT_START_NS);
}

/* As in a cluster, a tick first brings the time up to date (M14). In a replay, that tick would leave the real log. */
static bool script_runner_query(struct script_runner *runner, const struct line *line)
{
    const bool sees_time = pb_method_of(line->request) == NULL || line->request == KIND_READ;
    const bool may_tick = runner->machine->info.queries_see_time && runner->restart == NULL && !runner->has_tick_failed;

    if (sees_time && may_tick && script_runner_has_idled(runner)) {
        const size_t at = HISTORY_COUNT(*runner);
        const bool has_work = runner->child.state.due_ns <= runner->now.time_ns;
        if (!script_runner_tick(runner)) return false;
        HISTORY(*runner)[at].is_hidden = !has_work;
    }

    return script_runner_submit(runner, INTERACTION_QUERY, line);
}

bool script_runner_run_line(struct script_runner *runner, const char *text)
{
    char why[WHY_BYTES];
    struct line line;
    bool is_alive = true;

    if (line_parse(runner->machine, text, &line, why)) {
        strcpy(runner->client, line.client);
        switch (line.kind) {
        case LINE_QUERY: is_alive = script_runner_query(runner, &line); break;
        case LINE_COMMAND:
        case LINE_OPERATOR: is_alive = script_runner_submit(runner, LOCKSTEP_FROM_CLIENT, &line); break;
        case LINE_WORK:
        case LINE_FAIL: is_alive = script_runner_work(runner, &line); break;
        case LINE_JUMP:
        case LINE_WAIT: break;
        }
    }
    line_close(&line);

    if (line.kind == LINE_QUERY && runner->restart != NULL) return is_alive; /* a tick would leave the real log */

    /* Every line is followed by a wait, usually of zero length, which fires the timers that are already due. */
    return is_alive && script_runner_deliver(runner) &&
           script_runner_wait(runner, line.duration_ns, line.kind == LINE_JUMP);
}

bool script_runner_operate(struct script_runner *runner, enum pb_kind kind, struct slice request)
{
    struct line line = {.request = kind};
    kit_append(&line.payload, request);
    bool is_alive = script_runner_submit(runner, LOCKSTEP_FROM_CLIENT, &line) && script_runner_deliver(runner);
    line_close(&line);
    return is_alive;
}

bool script_runner_restart(struct script_runner *runner)
{
    const struct interaction *history = HISTORY(*runner);
    bool is_alive = runner->restart != NULL ? runner->restart(runner)
                                            : child_process_start(&runner->child, runner->machine,
                                                                  (struct child_setup){.checks_invariant = true});

    for (size_t i = 0; is_alive && i < HISTORY_COUNT(*runner); i++)
        is_alive = history[i].kind == INTERACTION_QUERY || interactions_send(&runner->child, &history[i], 1);
    return is_alive;
}

bool script_runner_open(struct script_runner *runner, const struct machine_under_test *machine)
{
    *runner = (struct script_runner){.machine = machine, .now.time_ns = SCRIPT_START_NS, .ticks_left = TICKS_DEFAULT};
    return script_runner_restart(runner);
}

bool script_runner_open_test(struct script_runner *runner, const struct machine_under_test *machine,
                             bool checks_invariant)
{
    if (!script_runner_open(runner, machine)) return false;
    runner->child.page->setup.checks_invariant &= checks_invariant;
    return machine->info.type_count == 0 || script_runner_run_line(runner, "! .limits messages=100000");
}

void script_runner_forget(struct script_runner *runner)
{
    for (size_t i = 0; i < HISTORY_COUNT(*runner); i++) interaction_close(&HISTORY(*runner)[i]);
    buffer_close(&runner->history);
    runner->changes_end = 0;
    runner->tick_ns = 0;
    runner->has_tick_failed = false;
}

void script_runner_close(struct script_runner *runner)
{
    script_runner_forget(runner);
    child_process_stop(&runner->child);
}
