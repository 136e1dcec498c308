/* SPDX-License-Identifier: Apache-2.0 */
/* past.c - see past.h.
 *
 * These are the helpers that the searches and the prompt share. A *position* is the number of a command in the log,
 * counted from 1. A *point* is the user's way to name one: a position, a time, or "end". Being at a position means
 * that all earlier commands are applied, and that command is not. */
#include "cli/replay/past.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/text.h"
#include "cli/data/offline.h"
#include "lockstep/errors.h"

/* A positive result of a callback stops backup_plan_read() without an error. */
enum { PAST_IS_FOUND = 1 };

/* --- positions and times --- */

/* Stop at the first command at or after the time in *context, and store that command's position and time there. */
static int past_find_time_on_entry(void *context, const uint8_t *entry, const struct entry_header *header)
{
    struct child_stamp *stamp = context;
    (void)entry;
    if (header->count == 0 || header->time_ns < stamp->time_ns) return 0;

    *stamp = (struct child_stamp){.position = header->first_position, .time_ns = header->time_ns};
    return PAST_IS_FOUND;
}

/* Find the first command at or after a time. If there is none, the position is past->end. */
static int past_find_time(struct past *past, uint64_t time_ns, struct child_stamp *ret)
{
    char why[BACKUP_WHY_BYTES];
    *ret = (struct child_stamp){.position = past->end, .time_ns = time_ns};

    backup_plan_begin_before(&past->plan, &past->range, (struct backup_until){BACKUP_UNTIL_TIME, time_ns});
    const struct backup_sink sink = {.context = ret, .entry = past_find_time_on_entry, .skips_pairs = true};
    const int rc = backup_plan_read(&past->plan, &sink, why, sizeof why);
    return rc < 0 ? offline_fail(past->prompt.cli, rc, why) : EXIT_OK;
}

int past_position_of(struct past *past, const char *what, struct backup_until point, log_position *ret)
{
    const struct cli *cli = past->prompt.cli;
    struct child_stamp found = {.position = point.kind == BACKUP_UNTIL_END ? past->end : point.value};
    const bool is_time = point.kind == BACKUP_UNTIL_TIME;

    if (!is_time && found.position == 0) return cli_fail(cli, EXIT_USAGE, what, "", "positions are counted from 1");

    const bool is_too_early = is_time ? point.value < past->range.from.time_ns : found.position < past->first;
    if (is_too_early)
        return cli_fail(cli, EXIT_REFUSED, what,
                        past->plan.is_folder
                            ? "'backup verify --list' shows what the directory has; 'backup follow --keep' keeps more"
                            : "a cluster drops the log before its snapshot; to keep the past, run 'lockstep backup "
                              "follow', and replay its directory",
                        "that is before the snapshot; the first command that can be reached is %" PRIu64, past->first);

    if (!is_time && found.position > past->end)
        return cli_fail(cli, EXIT_REFUSED, what, "the word end means the state after that command",
                        "the last command is %" PRIu64, past->end - 1);

    const int code = is_time ? past_find_time(past, point.value, &found) : EXIT_OK;
    *ret = found.position;
    return code;
}

int past_print_range(struct past *past)
{
    const struct archive_range *range = &past->range;

    /* A log without a snapshot has no start time, so use the time of the first command. */
    struct child_stamp first = {.time_ns = range->from.time_ns};
    const int code = first.time_ns == 0 ? past_find_time(past, 0, &first) : EXIT_OK;
    if (code != EXIT_OK) return code;

    if (past->prompt.cli->json)
        output_print(OUTPUT(ReplayedRange, .kind = "range", .first_position = past->first,
                            .last_position = past->end - 1, .first_time_ns = first.time_ns,
                            .last_time_ns = range->to.time_ns));
    else if (past->first == past->end)
        printf("the log has no command after position %" PRIu64 ", %s\n", past->end - 1,
               offline_time(range->to.time_ns));
    else
        printf("commands %" PRIu64 " to %" PRIu64 ", from %s to %s\n", past->first, past->end - 1,
               offline_time(first.time_ns), offline_time(range->to.time_ns));
    return EXIT_OK;
}

/* --- moving --- */

int past_seek(struct past *past, log_position position)
{
    struct replay *r = &past->replay;
    const int rc = replay_seek(r, &past->range, position);

    /* The seek may have crossed an upgrade, and the prompt must parse lines for the version that runs now. */
    past->prompt.runner.machine = r->child->machine;
    return rc;
}

int past_fail(struct past *past, int error)
{
    const struct child_process *child = past->replay.child;

    /* ECORRUPT can mean a bad backup or a failed state machine. A version that cannot even restore its own snapshot
     * counts as a bad backup. */
    const bool has_failed = error == LOCKSTEP_ECORRUPT && child->pid == 0 && child->machine != NULL &&
                            (child->status.started || child->machine == past->replay.substitute);
    if (!has_failed) return offline_fail(past->prompt.cli, error, past->replay.why);
    if (child->status.call.kind != CALL_APPLY)
        return cli_fail(past->prompt.cli, EXIT_FAILED, past->prompt.cli->command->name, "", "%s", past->replay.why);

    past->culprit = past->replay.position;
    past_print(past, "fails", past->culprit, NULL, "the state machine fails in this command: %s",
               child_process_explain(child));
    return EXIT_FAILED;
}

/* --- showing --- */

struct interaction past_interaction(const struct replay_command *command, struct kit_message result)
{
    const uint32_t kind = command->view.header.kind;
    struct interaction interaction = {.kind = command_is_tick(kind) ? (int32_t)kind : LOCKSTEP_FROM_CLIENT,
                                      .request = command_is_for_machine(kind) ? (enum pb_kind)kind : KIND_PLAIN,
                                      .stamp = {.position = command->view.position, .time_ns = command->entry.time_ns}};
    kit_append(&interaction.payload, slice_of_bytes(command->view.payload, command->view.header.bytes));
    kit_message_put(&interaction.result, result.number, result.head, result.body);
    return interaction;
}

void past_write_result(struct past *past, const struct interaction *interaction, struct buffer *to)
{
    char *text, why[WHY_BYTES];
    size_t bytes;
    FILE *file = open_memstream(&text, &bytes);
    if (file == NULL) kit_out_of_memory();

    (void)prompt_print(file, &(struct cli){.json = false}, &past->prompt.runner, interaction, 0, why);
    if (fclose(file) != 0) kit_out_of_memory();
    kit_append(to, (struct slice){text, bytes > 0 ? bytes - 1 : 0});
    free(text);
}

/* Prepare a command for display. A request for the state machine's own service becomes JSON. */
static struct shown_command past_show_command(const struct machine_under_test *machine, const struct command_view *view)
{
    struct shown_command shown = show_command(view->header.kind, slice_of_bytes(view->payload, view->header.bytes));
    if (view->header.kind != COMMAND_CALL) return shown;

    const struct service_method *method = service_table_find(machine->service, lockstep_text(shown.method), false);
    if (method != NULL) shown.payload = call_request_to_json(machine, method, shown.payload);
    return shown;
}

/* Print a command in the syntax of the prompt where possible, so that the user can copy the line. */
static void past_print_command(const struct replay_command *command, struct shown_command shown)
{
    const struct command_view *view = &command->view;
    const uint32_t kind = view->header.kind;
    struct pb_ask_request ask;

    printf("%" PRIu64 "  %s  ", view->position, offline_time(command->entry.time_ns));
    if (view->client[0] != 0) printf("@%s ", view->client);

    if (!command_is_for_machine(kind)) {
        printf("(%s)", show_command_kind(kind));
    } else if ((kind == KIND_ASK || kind == KIND_ASK_AS_OPERATOR) &&
               pb_read(slice_of_bytes(view->payload, view->header.bytes), &ask)) {
        if (kind == KIND_ASK_AS_OPERATOR) fputs("! ", stdout);
        show_word(stdout, (const uint8_t *)ask.address.data, ask.address.size);
        putchar(' ');
        show_word(stdout, (const uint8_t *)ask.message.data, ask.message.size);
        entity_text_print_fields(stdout, ask.fields);
    } else {
        if (strrchr(shown.method, '/') != NULL) printf("%s ", strrchr(shown.method, '/') + 1);
        show_reply(stdout, true, (const uint8_t *)shown.payload.data, shown.payload.size);
    }
    putchar('\n');
}

void past_print(struct past *past, const char *kind, log_position position, Output__Replayed *finding,
                const char *format, ...)
{
    char text[sizeof past->replay.child->failure + FRAMES_TEXT_BYTES];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);

    struct replay_command command;
    const bool has_command = position != 0 && replay_find(&past->replay, position, &command);
    const struct shown_command shown =
        has_command ? past_show_command(past->replay.child->machine, &command.view) : (struct shown_command){0};

    /* Erase the progress line, so that the output starts on a clean line. */
    show_replay_progress(NULL, 0, 0);
    if (past->prompt.cli->json) {
        if (finding == NULL) finding = OUTPUT(Replayed, .kind = NULL);
        finding->kind = kind;
        if (text[0] != 0) finding->text = text;
        if (has_command)
            finding->command = output_command(
                OUTPUT(Command, .position = position, .index = command.entry.index, .term = command.entry.term,
                       .time_ns = command.entry.time_ns, .kind = show_command_kind(command.view.header.kind),
                       .client = command.view.client, .session = command.view.header.session,
                       .seq = command.view.header.seq),
                shown);
        output_print(finding);
    } else {
        if (text[0] != 0) puts(text);
        if (has_command) past_print_command(&command, shown);
    }
}
