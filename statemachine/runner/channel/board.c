/* SPDX-License-Identifier: Apache-2.0 */
/* board.c - tells the node what the state machine is doing: its current call, its progress, its log lines and metrics,
 * and a fault. The other files of the runner call this one, which calls none of them.
 *
 * Thread: the state machine thread. The snapshot writer may also log and report progress. */
#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "statemachine/runner/internal.h"

_Thread_local const struct runner *runner_in_query;

void machine_log(void *context, const char *line)
{
    struct runner *runner = context;
    const struct line_origin origin = {runner->board->call, runner->board->call_position};

    /* An interrupted query works on partial data, so its complaints would mislead. */
    if (runner_in_query == runner && runner->readers.is_interrupted) return;

    char record[CHANNEL_TEXT_BYTES_MAX + sizeof origin];
    const size_t text_bytes = strnlen(line, CHANNEL_TEXT_BYTES_MAX - 1);
    memcpy(record, line, text_bytes);
    record[text_bytes] = 0;
    memcpy(record + text_bytes + 1, &origin, sizeof origin);

    pthread_mutex_lock(&runner->lines_lock);
    (void)mailbox_put(&runner->channel.lines, RECORD_LINE, record, text_bytes + 1 + sizeof origin);
    pthread_mutex_unlock(&runner->lines_lock);
    runner->env.wake_node(runner->env.context);
}

bool runner_pass_lines(struct runner *runner, struct mailbox *lines)
{
    struct mailbox_record line;
    if (!mailbox_peek(lines, &line)) return false;

    /* The node checks the content of a line, so only its size matters here. */
    pthread_mutex_lock(&runner->lines_lock);
    for (; mailbox_peek(lines, &line); mailbox_pass(lines))
        if (line.count <= CHANNEL_TEXT_BYTES_MAX + sizeof(struct line_origin))
            (void)mailbox_put(&runner->channel.lines, RECORD_LINE, line.bytes, line.count);
    pthread_mutex_unlock(&runner->lines_lock);

    (void)mailbox_release(lines);
    return true;
}

void runner_log(struct runner *runner, const char *format, ...)
{
    char line[CHANNEL_TEXT_BYTES_MAX];
    va_list arguments;

    va_start(arguments, format);
    text_vformat(line, sizeof line, format, arguments);
    va_end(arguments);

    machine_log(runner, line);
}

void machine_metric(void *context, const char *name, const char *type, uint64_t value)
{
    struct runner *runner = context;
    if (metrics_set(runner->channel.metrics, name, type, value) || runner->has_refused_metric) return;

    runner->has_refused_metric = true;
    runner_log(runner,
               "the metric \"%.64s\" of type \"%.64s\" is not shown: use a name of up to 31 of a-z A-Z 0-9 _, a "
               "type of up to 255 bytes of UTF-8, and at most %d pairs of name and type",
               name != NULL ? name : "NULL", type != NULL ? type : "NULL", METRICS_MAX);
}

void machine_progress(void *context)
{
    board_count(&((struct runner *)context)->board->call_progress);
}

void machine_limit_cpu(void *context, uint32_t ms)
{
    struct channel_board *board = ((struct runner *)context)->board;
    board_count(&board->cpu_restarts);
    board_set(&board->own_cpu_limit_ms, ms);
    board_set(&board->own_cpu_limit_call, channel_call_id(board));
}

void runner_publish_mark(struct runner *runner)
{
    const struct lockstep_command *command = &runner->run.command;
    struct channel_board *board = runner->board;

    board_set(&board->suspect_session, command->session);
    board_set(&board->suspect_seq, command->seq);
    board_set(&board->suspect_hash,
              channel_request_hash(command->kind, command->client, command->payload, command->payload_bytes));
    board_set(&board->suspect_method,
              command->kind == COMMAND_CALL ? runner->service->methods[runner->run.call.method].path_hash : 0);
    board_set(&board->suspect_position, command->position);
}

void runner_on_hang(struct runner *runner)
{
    /* Between two commands, run.command may be half written. */
    const bool is_in_command = runner->run.state == COMMAND_TAKEN || runner->run.state == COMMAND_ANSWERED;
    if (runner->board->call == CALL_APPLY && is_in_command) runner_publish_mark(runner);
}

void runner_enter(struct runner *runner, enum machine_call call)
{
    board_count(&runner->board->call_number);
    board_set(&runner->board->call, call);

    /* After a fault, errno == ENOMEM is taken as a sign that the state machine ran out of memory. Clear errno, so
     * that an allocation that failed in an earlier call is not blamed (X11). */
    errno = 0;
}

void runner_stop(struct runner *runner, enum fault_cause cause, int detail, const char *why)
{
    /* Keep the first fault. Later ones are usually consequences, such as apply() returning early after an invalid
     * answer. */
    if (runner->stopped) return;
    runner->stopped = true;

    if (cause == CAUSE_FATAL || cause == CAUSE_RETURNED)
        runner->board->out_of_memory = detail == LOCKSTEP_ENOMEM || errno == ENOMEM;
    channel_fail(runner->board, cause, detail, why);
    runner->env.wake_node(runner->env.context);
}
