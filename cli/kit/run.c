/* SPDX-License-Identifier: Apache-2.0 */
/* run.c - `lockstep machine run`: an interactive prompt for a state machine, without a cluster.
 * Users match this output with `= TEXT` lines in their scripts, so changing the wording of a result breaks their
 * tests.
 * Thread: main.
 *
 * kit/testing/script_runner.h executes each line, and appends the resulting commands, ticks and queries to its
 * history as *interactions*. Most of this file formats those interactions. prompt_run_line() ties the two together,
 * and restarts the state machine after a crash. */
#include "cli/kit/run.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdlib.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/kit/check.h"
#include "kit/harness/debugger.h"
#include "statemachine/rejection.h"

enum { FLAG_CALL_TIMEOUT, FLAG_GDB, FLAG_END_MARKS };
enum { TICKS_PER_LINE = 100000 };

static void prompt_print_bytes(FILE *to, struct slice bytes)
{
    show_reply(to, true, (const uint8_t *)bytes.data, bytes.size);
}

static void prompt_print_waiting(FILE *to, const struct pb_kept_message *kept)
{
    fprintf(to, "waiting: %s%.*s", slice_is(kept->kind, "returned") ? "returned " : "", SLICE_WHOLE(kept->message));
    entity_text_print_fields(to, kept->fields);
    fputs(" from ", to);
    prompt_print_bytes(to, kept->from);
    fputs(" to ", to);
    prompt_print_bytes(to, kept->to);
}

/* Print a message as the commands of the command line do. */
static void prompt_print_item(FILE *to, const struct pb_type *type, const union pb_any *item, uint64_t now_ns)
{
    if (type == &pb_entity) entity_print(to, &item->entity, now_ns);
    if (type == &pb_job) job_print(to, &item->job);
    if (type == &pb_dead_letter) dead_letter_print(to, &item->dead_letter);
    if (type == &pb_stored_pair) pair_print(to, &item->stored_pair, now_ns);
    if (type == &pb_table_row) row_print(to, &item->table_row);
    if (type == &pb_waiting_message) prompt_print_waiting(to, &item->waiting_message.message);
    if (type == &pb_listed_job) {
        job_print(to, &item->listed_job.job);
        fprintf(to, "  %s%s", pb_enum_name(&pb_job_state, item->listed_job.state),
                item->listed_job.why.size > 0 ? "; " : "");
        prompt_print_bytes(to, item->listed_job.why);
    }
    if (type == &pb_queue) {
        const struct pb_queue *queue = &item->queue;
        fprintf(to, "%.*s jobs=%" PRIu64 " waiting=%" PRIu64 " failed=%" PRIu64 " attempts=%" PRIu32,
                SLICE_WHOLE(queue->settings.queue), queue->jobs, queue->waiting, queue->failed,
                queue->settings.attempts);
    }
    fputc('\n', to);
}

/* Print the first page of a list, which is the first field of its response. */
static void prompt_print_list(FILE *to, enum pb_kind kind, union pb_any *response, uint64_t now_ns)
{
    const struct pb_type *type = pb_method_of(kind)->response->fields->message;
    struct pb_list *list = (void *)response;
    if (list->count == 0) fputs(kind == KIND_TAKE ? "no job waits\n" : "none\n", to);
    for (union pb_any item; pb_next_as(type, list, &item);) prompt_print_item(to, type, &item, now_ns);

    if (kind == KIND_LIST_KEYS && response->list_keys_response.left > 0)
        fprintf(to, "... and %s more\n", show_count(response->list_keys_response.left));
    if (kind == KIND_LIST_ROWS && response->list_rows_response.more) fputs("... and more\n", to);
    if (kind == KIND_LIST && response->list_response.next.size > 0)
        fprintf(to, "... and more with page=%.*s\n", SLICE_WHOLE(response->list_response.next));
}

/* Returns false if this response has no special format. The caller then prints the notation. */
static bool prompt_print_response(FILE *to, enum pb_kind kind, struct slice reply, uint64_t now_ns)
{
    const struct pb_type *type = pb_method_of(kind)->response;
    union pb_any response;
    if (!pb_read_as(type, reply, &response) || type->field_count == 0 || kind == KIND_LIST_TYPES ||
        kind >= KIND_GET_MAP)
        return false;

    if (type->fields->is_repeated) {
        prompt_print_list(to, kind, &response, now_ns);
    } else if (type == &pb_ask_response) {
        prompt_print_bytes(to, response.ask_response.phase.size > 0 ? response.ask_response.phase : slice_of("ok"));
        entity_text_print_fields(to, response.ask_response.answer);
        fputc('\n', to);
    } else if (kind == KIND_SHOW && response.show_response.entity.address.size > 0) {
        prompt_print_item(to, &pb_entity, &(union pb_any){.entity = response.show_response.entity}, now_ns);
    } else if (type == &pb_usage && response.usage.managed) {
        fprintf(to, "{\"bytes\":%" PRIu64 ",\"quota\":%" PRIu64 ",\"keys\":%" PRIu64 "}\n", response.usage.bytes,
                response.usage.quota, response.usage.keys);
    } else if (kind == KIND_FAIL && response.fail_response.again_ms != 0) {
        fprintf(to, "the next attempt is in %s\n",
                text_write_duration(LOCKSTEP_MILLISECONDS(response.fail_response.again_ms)).text);
    } else if (kind == KIND_FAIL) {
        fputs("that was the last attempt\n", to);
    } else if (type == &pb_queue) {
        prompt_print_item(to, type, &response, now_ns);
    } else {
        return false;
    }
    return true;
}

static void prompt_print_event(FILE *to, struct kit_message event, bool has_entities, uint64_t now_ns)
{
    struct pb_entity entity;
    struct pb_dead_letter dead_letter;
    struct slice queue = event.head;
    if (has_entities && event_reply_number(event) != 0) return; /* the reply itself follows */

    fputs("  * ", to);
    if (has_entities && entity_event_read(event.head, event.body, &entity)) {
        entity_print(to, &entity, now_ns);
    } else if (event_read_dead_letter(event, &dead_letter)) {
        dead_letter_print(to, &dead_letter);
    } else if (slice_take(&queue, EVENT_QUEUE)) {
        fprintf(to, "a job waits in the queue %.*s", SLICE_WHOLE(queue));
    } else {
        prompt_print_bytes(to, event.head);
        fputs(event.body.size > 0 ? "  " : "", to);
        prompt_print_bytes(to, event.body);
    }
    fputc('\n', to);
}

/* Print the reply and the events of an interaction that is not a service call. `shown` is the result as
 * interaction_show() formats it, and is used for replies without a format of their own. */
static void prompt_print_interaction(FILE *to, const struct script_runner *runner,
                                     const struct interaction *interaction, struct kit_message shown)
{
    const bool has_entities = runner->machine->info.type_count > 0;
    const uint64_t time_ns = interaction->stamp.time_ns;
    struct kit_message result = interaction_result(interaction);
    const bool has_response = result.number == 0 && pb_method_of(interaction->request) != NULL;

    if (interaction->kind >= LOCKSTEP_TICK) {
        /* A replay shows the real log time, and a script shows the time since its start. */
        const bool is_replay = runner->restart != NULL;
        const struct text_bytes when =
            is_replay ? text_write_time(time_ns, 3) : text_write_duration(time_ns - SCRIPT_START_NS);
        fprintf(to, "tick at %s\n", when.text);
    } else if (result.number == CHILD_UNANSWERED) {
        fputs("the machine does not answer this query\n", to);
    } else if (interaction_is_pending(interaction)) {
        fputs("pending: the reply comes later\n", to);
    } else if (has_response && prompt_print_response(to, interaction->request, result.head, time_ns)) {
        /* The response has been printed in its own format. */
    } else if (result.number == 0 && shown.head.size == 0) {
        fputs("ok\n", to);
    } else {
        bool is_unknown = has_entities && (result.number == LOCKSTEP_NO_REPLY || result.number == LOCKSTEP_ENDED);
        if (result.number != 0) fprintf(to, "%s (code %d): ", is_unknown ? "unknown" : "refused", result.number);
        prompt_print_bytes(to, shown.head);
        fputc('\n', to);
    }

    for (struct kit_message event; kit_message_take(&result.body, &event);)
        prompt_print_event(to, event, has_entities, time_ns);
}

/* Begin the line of a deferred reply with the address and the message of its command. */
static void prompt_print_deferring(FILE *to, const struct interaction *command)
{
    struct slice line = slice_of_buffer(&command->line);
    fputs("reply to ", to);
    prompt_print_bytes(to, slice_split(&line, ' '));
    fputc(' ', to);
    prompt_print_bytes(to, slice_split(&line, ' '));
    fputs(": ", to);
}

/* Print the responses of a service call as JSON, followed by the events of a command. */
static void prompt_print_call(FILE *to, const struct machine_under_test *machine, const struct service_method *method,
                              const struct interaction *interaction)
{
    struct kit_message result = interaction_result(interaction);
    struct buffer text = {0};
    call_result_write(machine, method, result, &text);
    prompt_print_bytes(to, slice_of_buffer(&text));
    buffer_close(&text);

    for (struct kit_message event; interaction->kind != INTERACTION_QUERY && kit_message_take(&result.body, &event);)
        prompt_print_event(to, event, false, 0);
}

static Output__EncodedResponse *prompt_output_response(struct slice response)
{
    return OUTPUT(EncodedResponse, .data = output_bytes(response.data, response.size));
}

/* Add the responses of a call as protobuf, so that a test in another language can decode them. */
static void prompt_output_encoded(Output__Interaction *output, const struct interaction *interaction)
{
    struct kit_message result = interaction_result(interaction);
    if (interaction->kind != INTERACTION_QUERY) {
        if (result.number == 0) OUTPUT_ADD(output, encoded_responses, prompt_output_response(result.head));
        return;
    }

    for (struct kit_message part; kit_message_take(&result.body, &part);) {
        if (part.number == CHILD_STEP_RESPONSE)
            OUTPUT_ADD(output, encoded_responses, prompt_output_response(part.body));
        else
            output->stream_continues = true;
    }
}

static void prompt_output_rejection(Output__Interaction *output, struct rejection_body body)
{
    output->reply = output_bytes(body.text.at, body.text.count);

    struct lockstep_wire details = lockstep_wire_of(body.details.at, body.details.count);
    for (struct rejection_detail detail; rejection_next_detail(&details, &detail);)
        OUTPUT_ADD(output, details,
                   OUTPUT(RejectionDetail, .type = output_slice(call_detail_type(detail)),
                          .data = output_bytes(detail.message.at, detail.message.count)));
}

/* Add the jobs that the interaction has taken or listed. */
static void prompt_output_jobs(Output__Interaction *output, const struct interaction *interaction)
{
    const struct kit_message result = interaction_result(interaction);
    if (result.number != 0) return;

    struct pb_take_response taken;
    if (interaction->request == KIND_TAKE && pb_read(result.head, &taken))
        for (struct pb_job job; pb_next(&taken.jobs, &job);) OUTPUT_ADD(output, jobs, output_job(&job));

    struct pb_list_jobs_response listed;
    if (interaction->request == KIND_LIST_JOBS && pb_read(result.head, &listed))
        for (struct pb_listed_job job; pb_next(&listed.jobs, &job);) OUTPUT_ADD(output, jobs, output_listed_job(&job));
}

/* responses  a line of JSON for each response of a call; NULL = the interaction is not a call
 * deferring  the command whose deferred reply the interaction has, or NULL */
static void prompt_print_json(const struct interaction *interaction, struct kit_message result,
                              const struct interaction *deferring, uint64_t line_number, const struct buffer *responses)
{
    const char *kind = "command";
    if (deferring != NULL)
        kind = "reply";
    else if (interaction->kind == INTERACTION_QUERY)
        kind = "query";
    else if (interaction->kind >= LOCKSTEP_TICK)
        kind = "tick";

    const struct rejection rejection = rejection_of(result.number);
    Output__Interaction *output =
        OUTPUT(Interaction, .line = line_number, .kind = kind, .position = interaction->stamp.position,
               .command_position = deferring != NULL ? deferring->stamp.position : 0,
               .time_ns = interaction->stamp.time_ns, .code = rejection.status, .own_code = rejection.code);

    if (responses != NULL && result.number > 0)
        prompt_output_rejection(output, call_rejection_body(result));
    else if (responses == NULL || result.number != 0)
        output->reply = output_slice(result.head);

    if (responses != NULL) {
        for (struct slice rest = slice_of_buffer(responses); rest.size > 0;)
            OUTPUT_ADD(output, responses, output_json(slice_split(&rest, '\n')));
        prompt_output_encoded(output, interaction);
    }
    prompt_output_jobs(output, interaction);

    for (struct kit_message event; interaction->kind != INTERACTION_QUERY && kit_message_take(&result.body, &event);)
        OUTPUT_ADD(output, events,
                   OUTPUT(Emitted, .name = output_slice(event.head), .content = output_slice(event.body)));
    output_print_item(output);
}

const char *prompt_print(FILE *to, const struct cli *cli, const struct script_runner *runner,
                         const struct interaction *interaction, unsigned line_number, char why[WHY_BYTES])
{
    const struct machine_under_test *machine = runner->machine;
    const struct interaction *deferring =
        interaction->deferred_by != 0 ? &HISTORY(*runner)[interaction->deferred_by - 1] : NULL;
    const struct service_method *method = interaction_method(machine, interaction);

    struct buffer responses = {0}, text = {0};
    const struct kit_message shown = interaction_show(machine, interaction, interaction_result(interaction), &text);
    bool is_valid =
        method == NULL || call_responses_write(machine, method, interaction_result(interaction), &responses, why);

    if (cli->json) prompt_print_json(interaction, shown, deferring, line_number, method != NULL ? &responses : NULL);
    if (to != NULL && deferring != NULL) prompt_print_deferring(to, deferring);
    if (to != NULL && method != NULL) prompt_print_call(to, machine, method, interaction);
    if (to != NULL && method == NULL) prompt_print_interaction(to, runner, interaction, shown);

    buffer_close(&responses);
    buffer_close(&text);
    if (interaction->state.report.mistake != MISTAKE_NONE) return interaction->state.report.text;
    return is_valid ? NULL : why;
}

bool prompt_events_are_too_large(const struct interaction *interaction, char why[WHY_BYTES])
{
    /* As in server/watch/history.c, with the default of limits.ring. */
    enum { HISTORY_BYTES = 32 << 20, EVENT_OVERHEAD_BYTES = 24 };
    if (interaction->kind == INTERACTION_QUERY) return false;

    uint64_t bytes = 0;
    struct slice events = interaction_result(interaction).body;
    for (struct kit_message event; kit_message_take(&events, &event);)
        bytes += EVENT_OVERHEAD_BYTES + roundup(event.head.size + event.body.size, sizeof(uint64_t));
    if (bytes < HISTORY_BYTES) return false;

    (void)reason_format(why,
                        "the events of one command take %s, but watchers get only half of limits.ring, which is "
                        "32 MiB by default",
                        text_about_bytes(bytes).text);
    return true;
}

/* Whether an interaction from `first` on has broken an invariant that held before; `why` then has the reason. Only
 * the transition counts, or every later line would fail, too.
 * changes_end  the runner's, before those interactions */
static bool prompt_breaks_invariant(const struct script_runner *runner, size_t changes_end, size_t first,
                                    char why[WHY_BYTES])
{
    const struct interaction *history = HISTORY(*runner);

    /* The invariant is not checked after a query, so the last command or tick says whether the invariant held
     * before. */
    bool has_held = changes_end == 0 || history[changes_end - 1].state.broken.position == 0;

    for (size_t at = first; at < HISTORY_COUNT(*runner); at++) {
        if (history[at].kind == INTERACTION_QUERY) continue;
        why[0] = 0;
        const bool holds = child_state_keeps_invariant(&history[at].state, why, WHY_BYTES);
        if (has_held && !holds) return true;
        has_held = holds;
    }
    return false;
}

int prompt_run_line(struct prompt *prompt, const char *line, unsigned number)
{
    const struct cli *cli = prompt->cli;
    struct script_runner *runner = &prompt->runner;
    struct expectations *expectations = &prompt->expectations;
    char where[32], why[WHY_BYTES];
    const size_t first = HISTORY_COUNT(*runner);
    const size_t changes_end = runner->changes_end;

    snprintf(where, sizeof where, "line %u", number);
    fflush(stdout); /* errors and the state machine's own output come after their line */
    if (line_is_expectation(line)) return expectations_check(expectations, cli, runner->machine, line, number);

    runner->ticks_left = TICKS_PER_LINE;
    const char *mistake = NULL;
    const bool is_valid = line_check(runner->machine, line, why);
    const bool is_alive = !is_valid || script_runner_run_line(runner, line);

    /* Capture the text even with -o json, because the following expectations match against the text. */
    FILE *output = expectations_begin_output(expectations);
    const size_t first_shown = first < HISTORY_COUNT(*runner) && HISTORY(*runner)[first].is_hidden ? first + 1 : first;
    for (size_t at = first_shown; at < HISTORY_COUNT(*runner); at++) {
        const char *found = prompt_print(output, cli, runner, &HISTORY(*runner)[at], number, why);
        if (mistake == NULL) mistake = found;
        if (at == first_shown) expectations->method = interaction_method(runner->machine, &HISTORY(*runner)[at]);
    }
    if (fclose(output) != 0) kit_out_of_memory();

    if (!is_valid) return cli_fail(cli, EXIT_USAGE, where, "", "%s", why);
    if (!cli->json) fputs(expectations->output, stdout);
    fflush(stdout);

    char warning[WHY_BYTES];
    for (size_t at = first; at < HISTORY_COUNT(*runner); at++)
        if (prompt_events_are_too_large(&HISTORY(*runner)[at], warning))
            cli_complain(where, warning, "spread the work over several commands, or raise limits.ring");

    if (is_alive && mistake != NULL)
        return cli_fail(cli, EXIT_FAILED, where, "'lockstep machine test' explains this mistake", "%s", mistake);
    if (is_alive && prompt_breaks_invariant(runner, changes_end, first, why))
        return cli_fail(cli, EXIT_FAILED, where, "the line has had its effect, so queries show the wrong state", "%s",
                        why);
    if (is_alive) return EXIT_OK;

    /* The state machine has crashed. Rebuild its state without the failed call, as a cluster would. */
    (void)cli_fail(cli, EXIT_FAILED, where, "the state machine restarts without that call", "%s%s",
                   runner->has_tick_failed && !runner->machine->info.is_managed ? "in a tick, " : "",
                   child_process_explain(&runner->child));
    (void)script_runner_restart(runner);
    return EXIT_FAILED;
}

int prompt_loop(struct prompt *prompt, int input_fd)
{
    const struct cli *cli = prompt->cli;
    const struct machine_under_test *machine = prompt->runner.machine;
    const struct child_process *child = &prompt->runner.child;
    bool is_typed = isatty(input_fd) == 1;
    int rc = EXIT_OK;

    struct text_reader reader;
    text_reader_open(&reader, input_fd, false);

    if (child->pid != 0 && is_typed) {
        const char *model_help = machine->info.type_count > 0 ? LINES_HELP_ENTITIES : "";
        if (machine->info.is_managed) model_help = LINES_HELP_MANAGED;
        fprintf(stderr, "%s, version %s. Ctrl-D exits. A line is one of these:\n%s%s%s", machine->info.name,
                machine->info.version, prompt->help, LINES_HELP_COMMON, model_help);
        if (machine->service != NULL) fputs(LINES_HELP_SERVICE, stderr);
        methods_print(machine, stderr, NULL);
    }

    for (unsigned number = 1; child->pid != 0 && !ferror(stdout); number++) {
        (void)fflush(stdout); /* a program that writes the lines may wait for the last answer */
        if (is_typed) fputs("> ", stderr);
        const char *line = line_read(&reader);
        if (line == NULL) break;

        if (line[0] != 0) {
            if (!is_typed && !cli->json) printf("%s%s\n", line_is_expectation(line) ? "" : "> ", line);
            int line_rc = prompt->run_line(prompt, line, number);
            if (rc == EXIT_OK && !is_typed) rc = line_rc; /* interactive mistakes do not set the exit code */
        }

        if (prompt->marks_ends)
            output_print(OUTPUT(EndOfLine, .line = number, .kind = "end", .time_ns = prompt->runner.now.time_ns));
    }

    if (reader.why[0] != 0) rc = cli_fail(cli, EXIT_USAGE, "the script", "", "%s", reader.why);
    if (is_typed) fputc('\n', stderr);
    if (child->pid == 0)
        rc = cli_fail(cli, EXIT_FAILED, machine->path, "", "does not start: %s", child_process_explain(child));

    expectations_close(&prompt->expectations, cli);
    text_reader_close(&reader);
    return rc;
}

static int prompt_run(struct cli *cli)
{
    const bool marks_ends = cli->values[FLAG_END_MARKS] != NULL;
    if (marks_ends && !cli->json) return cli_fail(cli, EXIT_USAGE, "--end-marks", "add -o json", "the marks are JSON");

    struct machine_under_test machine;
    const bool has_file = cli->word_count > 1 && strcmp(cli->words[1], "-") != 0;
    const int input_fd = has_file ? open(cli->words[1], O_RDONLY | O_CLOEXEC) : STDIN_FILENO;
    if (input_fd < 0) return cli_fail(cli, EXIT_USAGE, cli->words[1], "", "cannot be read: %s", strerror(errno));
    if (cli->values[FLAG_GDB] != NULL && !has_file)
        return cli_fail(cli, EXIT_USAGE, "--gdb", "put the lines into a file, and name that file",
                        "gdb needs the terminal");

    int rc = machine_under_test_open(&machine, cli, cli->words[0]);
    if (cli->values[FLAG_GDB] != NULL) debugger_await_child(debugger_child_count() + 1);
    machine.shows_output = true;
    if (rc == EXIT_OK)
        rc = cli_duration(cli, FLAG_CALL_TIMEOUT, CALL_TIMEOUT_NS_MIN, CALL_TIMEOUT_NS_MAX, &machine.call_timeout_ns);

    if (rc == EXIT_OK) {
        struct prompt prompt = {.cli = cli, .help = "", .marks_ends = marks_ends, .run_line = prompt_run_line};
        (void)script_runner_open(&prompt.runner, &machine);
        rc = prompt_loop(&prompt, input_fd);
        script_runner_close(&prompt.runner);
    }

    machine_under_test_close(&machine);
    if (has_file) close(input_fd);
    return rc;
}

const struct command command_machine_run = {
    .name = "machine run",
    .group = HELP_GROUP_DEVELOP,
    .words = "FILE.so [LINES]",
    .text = "run a state machine at a prompt, without a cluster",
    .details = "Reads the file LINES, or standard input. A line is one of these:\n" LINES_HELP
               "Prints each reply, and each event after a *. The clock begins at 2025-01-01 00:00 UTC and moves only\n"
               "with +, so the same lines always give the same output. Nothing is stored.\n"
               "An expectation that does not hold, a broken invariant and a crash give the exit code 1.\n",
    .flags = (const struct cli_flag[]){[FLAG_CALL_TIMEOUT] = {"call-timeout", "TIME", CALL_TIMEOUT_HELP},
                                       [FLAG_GDB] = {"gdb", NULL, "run the state machine under gdb"},
                                       [FLAG_END_MARKS] = {"end-marks", NULL,
                                                           "with -o json, mark the end of each line's output"},
                                       {0}},
    .run = prompt_run,
};
