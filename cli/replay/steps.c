/* SPDX-License-Identifier: Apache-2.0 */
/* steps.c - the prompt of `machine replay`, and a single step under gdb. Thread: main.
 * The prompt extends that of `machine run`. Once the user types a command, the state no longer matches the log, so
 * the next move restores a snapshot. */
#include <inttypes.h>
#include <stdlib.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/text.h"
#include "kit/harness/debugger.h"
#include "cli/replay/past.h"

enum { STEPS_LISTED_DEFAULT = 10 };

/* The struct past that contains this member, for callbacks that receive only the member. */
static struct past *steps_past_of(void *member, size_t offset)
{
    return (struct past *)(void *)((char *)member - offset);
}

/* Session commands are handled by the runner, and never reach the state machine. */
static bool steps_reaches_machine(const struct replay_command *command)
{
    const uint32_t kind = command->view.header.kind;
    return command_is_for_machine(kind) || command_is_tick(kind);
}

/* Whether the user has applied a command that is not in the log. A replay always sets a pause position, and the
 * first typed command clears that position. */
static bool steps_have_left_log(const struct past *past)
{
    return past->replay.child->pid != 0 && past->replay.child->page->orders.pause_position == 0;
}

/* Prepare the script runner for the position at which the state machine has arrived. */
static void steps_sync_runner(struct past *past)
{
    struct script_runner *runner = &past->prompt.runner;
    script_runner_forget(runner);
    runner->machine = runner->child.machine;
    runner->now = (struct child_stamp){.position = past->replay.position - 1, .time_ns = runner->child.base.time_ns};
}

/* The script runner calls this to rebuild the state after one of the user's commands has crashed. */
static bool steps_restart(struct script_runner *runner)
{
    struct past *past = steps_past_of(runner, offsetof(struct past, prompt.runner));
    return past_seek(past, past->replay.position) == 0;
}

/* Report a failure, and return to the command in which the state machine has failed. */
static int steps_fail(struct past *past, int error)
{
    past->culprit = 0;
    const int code = past_fail(past, error);

    past->replay.unskipped = 0;
    if (past->culprit != 0 && past_seek(past, past->culprit) == 0) steps_sync_runner(past);
    return code;
}

/* Go to a position in the log. Typed commands cannot be undone, so if there were any, stop the process, which makes
 * the seek start again from a snapshot. */
static int steps_go(struct past *past, log_position position)
{
    if (steps_have_left_log(past)) child_process_stop(past->replay.child);

    const int rc = past_seek(past, position);
    if (rc != 0) return steps_fail(past, rc);
    steps_sync_runner(past);
    return EXIT_OK;
}

static int steps_go_and_print(struct past *past, log_position position)
{
    const int code = steps_go(past, position);
    const struct skipped_command *skip = replay_skip_at(&past->replay, position);
    if (code != EXIT_OK) return code;

    Output__Replayed *record = OUTPUT(Replayed, .position = position);
    if (position == past->end)
        past_print(past, "position", 0, record, "stopped at the end of the log");
    else if (skip != NULL && position != past->replay.unskipped)
        past_print(past, "position", position, record,
                   "stopped before this command, which was skipped because %s; .unskip applies it:",
                   fault_text(skip->fault).text);
    else
        past_print(past, "position", position, record, "stopped before this command:");
    return EXIT_OK;
}

/* Apply the next command, and print its result. Returns an error of backup_replay.h. */
static int steps_apply_next(struct past *past, unsigned line_number)
{
    struct replay *r = &past->replay;
    const log_position position = r->position;
    const uint64_t repeated = r->child->status.repeated;
    struct replay_command command;
    char why[WHY_BYTES];
    fflush(stdout); /* the state machine's own output comes after its command */

    const bool was_broken = r->child->state.broken.position != 0;
    r->orders.answers = true;
    r->shows_log = true;
    r->checks_invariant = true;
    r->orders.check_distance = 1;
    int rc = replay_advance(r, position + 1);
    r->shows_log = false;

    if (rc == 0 && replay_find(r, position, &command) && steps_reaches_machine(&command)) {
        struct interaction interaction = past_interaction(&command, kit_message_first(r->answer));
        if (r->child->status.repeated > repeated)
            past_print(past, "note", 0, NULL, "not applied: the client has sent this command before");
        else if (interaction_result(&interaction).number == CHILD_UNANSWERED)
            past_print(past, "note", 0, NULL, "not applied: the command was skipped, or its session had ended");
        else
            (void)prompt_print(past->prompt.cli->json ? NULL : stdout, past->prompt.cli, &past->prompt.runner,
                               &interaction, line_number, why);
        interaction_close(&interaction);
    }

    if (rc == 0 && !was_broken && r->child->state.broken.position != 0)
        past_print(past, "broken", 0, NULL, "the invariant does not hold now: %s", r->child->state.broken.why);
    return rc == 0 ? past_seek(past, position + 1) : rc; /* an upgrade may follow */
}

/* Implements .step: discard any typed commands, and then apply and print `count` commands of the log. */
static int steps_step(struct past *past, uint64_t count, unsigned line_number)
{
    struct replay *r = &past->replay;
    int code = steps_go(past, r->position);
    for (; code == EXIT_OK && count > 0 && !ferror(stdout); count--) {
        if (r->position == past->end) return steps_go_and_print(past, past->end);

        past_print(past, "command", r->position, NULL, "%s", "");
        const int rc = steps_apply_next(past, line_number);
        if (rc != 0) return steps_fail(past, rc);
        steps_sync_runner(past);
    }
    return code;
}

/* Implements .unskip: apply the next command although the cluster skipped that command. */
static int steps_unskip(struct past *past, const char *where, unsigned line_number)
{
    struct replay *r = &past->replay;
    if (replay_skip_at(r, r->position) == NULL)
        return cli_fail(past->prompt.cli, EXIT_USAGE, where, "use .step", "command %" PRIu64 " was not skipped",
                        r->position);

    /* The skips are fixed when a replay starts, so force a restart. */
    r->unskipped = r->position;
    child_process_stop(r->child);
    return steps_step(past, 1, line_number);
}

static int steps_list(struct past *past, uint64_t count)
{
    for (log_position position = past->replay.position; position < past->end && count > 0; position++, count--)
        past_print(past, "command", position, NULL, "%s", "");
    if (count > 0) past_print(past, "note", 0, NULL, "the log ends here");
    return EXIT_OK;
}

/* Run a command or query that the user typed. */
static int steps_run_own_line(struct past *past, const char *line, unsigned number)
{
    const bool had_left = steps_have_left_log(past);
    past->replay.child->hides_log = false;
    const int code = prompt_run_line(&past->prompt, line, number);

    if (!had_left && steps_have_left_log(past))
        past_print(past, "note", 0, NULL,
                   "the state machine has left the log before command %" PRIu64
                   "; .step, .back and .goto undo your commands",
                   past->replay.position);
    return code;
}

/* Run one line of the prompt. Lines other than the navigation commands are handled as in `machine run`. */
static int steps_run_line(struct prompt *prompt, const char *line, unsigned number)
{
    struct past *past = steps_past_of(prompt, offsetof(struct past, prompt));
    const log_position position = past->replay.position;
    const char *argument = line;
    const struct slice verb = line_take_word(&argument);
    char where[32];
    snprintf(where, sizeof where, "line %u", number);
    fflush(stdout); /* errors come after their line */

    if (slice_is(verb, ".unskip") && argument[0] == 0) return steps_unskip(past, where, number);
    if (slice_is(verb, ".goto")) {
        struct backup_until point;
        log_position target = 0;
        int code = backup_point_read(prompt->cli, where, argument, &point);
        if (code == EXIT_OK) code = past_position_of(past, where, point, &target);
        return code == EXIT_OK ? steps_go_and_print(past, target) : code;
    }

    if (!slice_is(verb, ".log") && !slice_is(verb, ".step") && !slice_is(verb, ".back"))
        return steps_run_own_line(past, line, number);
    uint64_t count = slice_is(verb, ".log") ? STEPS_LISTED_DEFAULT : 1;
    if (argument[0] != 0 && !text_parse_u64(argument, &count))
        return cli_fail(prompt->cli, EXIT_USAGE, where, "", "after %.*s, write a number of commands, or nothing",
                        SLICE_WHOLE(verb));

    if (slice_is(verb, ".log")) return steps_list(past, count);
    if (slice_is(verb, ".step")) return steps_step(past, count, number);
    return steps_go_and_print(past, position - MIN(count, position - past->first));
}

void steps_init(struct past *past)
{
    past->prompt.help = STEPS_HELP;
    past->prompt.run_line = steps_run_line;
    past->prompt.runner.restart = steps_restart;
}

int steps_prompt(struct past *past, log_position position)
{
    const int code = steps_go_and_print(past, position);

    /* If a command crashed on the way, the replay now stands before that command, and the prompt is still useful.
     * Give up only if no state is left to inspect. */
    if (past->replay.child->pid == 0 || !past->replay.has_arrived) return code;
    const int lines_code = prompt_loop(&past->prompt, STDIN_FILENO);
    return code != EXIT_OK ? code : lines_code;
}

/* --- gdb --- */

int steps_debug(struct past *past, log_position position)
{
    struct replay *r = &past->replay;
    struct replay_command command;

    /* Restart with this command unskipped: a command that crashed the cluster is often the one to debug. */
    r->unskipped = position;
    child_process_stop(r->child);
    const int code = steps_go(past, position);
    if (code != EXIT_OK) return code;

    if (!replay_find(r, position, &command) || !steps_reaches_machine(&command))
        return cli_fail(past->prompt.cli, EXIT_USAGE, "--gdb", "without --gdb, the line .log shows the commands",
                        "position %" PRIu64 " has no command for the state machine", position);

    past_print(past, "position", position, OUTPUT(Replayed, .position = position),
               "gdb stops in each handler that this command calls:");
    if (!debugger_attach_to_handlers(r->child))
        return cli_fail(past->prompt.cli, EXIT_USAGE, "--gdb",
                        "build the same source with 'machine build --native', and give that file to --machine",
                        "the handlers have no lines: the state machine runs in the sandbox, or is stripped, or "
                        "binutils is missing");

    const int rc = steps_apply_next(past, 0);
    return rc != 0 ? past_fail(past, rc) : EXIT_OK;
}
