/* SPDX-License-Identifier: Apache-2.0 */
/* past.h - the history that `machine replay` works on: moves the state machine to any position, and shows commands.
 * Thread: main. Functions that return int give an exit code, after writing the error. */
#ifndef LOCKSTEP_CLI_REPLAY_PAST_H
#define LOCKSTEP_CLI_REPLAY_PAST_H

#include "cli/data/backup_client.h"
#include "cli/kit/run.h"
#include "kit/replay/seek.h"

/* Large. */
struct past {
    struct prompt prompt; /* its script runner has the child process */
    struct backup_plan plan;
    struct archive_range range;
    log_position first, end; /* of the first command that can be reached or is wanted, and after the last */
    log_position until;      /* a search ends before this position */
    log_position culprit; /* the command that a search has found, or in which the state machine has failed; 0 = none */
    struct replay replay;
};

/* --- past.c --- */

/* The position of the command at a point; for a time, of the first command that is not earlier. */
int past_position_of(struct past *past, const char *what, struct backup_until point, log_position *ret);
/* Print the positions and the times that can be reached. */
int past_print_range(struct past *past);

/* Bring the state machine to just before a command, without checks and answers. Returns an error of backup_replay.h. */
int past_seek(struct past *past, log_position position);
/* Write an error of past->replay. If the state machine has failed in a command, that command becomes past->culprit. */
int past_fail(struct past *past, int error);

/* Print a record, or for display its sentence and its command. `finding` may be NULL.
 * position  of the command, which past->replay can find; 0 = the record has no command */
void past_print(struct past *past, const char *kind, log_position position, Output__Replayed *finding,
                const char *format, ...) __attribute__((format(printf, 5, 6)));
/* A command of the log as an interaction with this result. Close the interaction's buffers. */
struct interaction past_interaction(const struct replay_command *command, struct kit_message result);
/* Add what the prompt would print for an interaction to the text, without the last newline. */
void past_write_result(struct past *past, const struct interaction *interaction, struct buffer *to);

/* --- search.c; a search that finds a command sets past->culprit, and returns EXIT_FAILED --- */

/* Find the first command after which the invariant is broken. */
int search_invariant(struct past *past, bool checks_every_command);
/* Find the commands that past->replay.substitute answers differently from the build that ran. The first of them is the
 * culprit. */
int search_difference(struct past *past);
/* Print each command that changes a key or an entity. */
int search_key(struct past *past, const char *key);
/* Print each command that changes the answer to a query; or, with `expected`, find the first that makes the right
 * answer wrong. */
int search_query(struct past *past, const char *query, const char *expected);

/* --- replay.c --- */

/* Initialise a zeroed `past`. Afterwards the caller must close its script runner, its replay and its plan. */
void replay_prepare(struct past *past, struct cli *cli);
/* Open the backup or cluster that the command's argument, --from and cli->shard name. Set past->first, past->end and
 * past->until, and tell the user which commands can be reached.
 * before  the value of --before; NULL = the end */
int replay_open_source(struct past *past, struct cli *cli, const char *before);

/* --- steps.c --- */

#define STEPS_HELP                                                                                                     \
    "  .log [N]           show the next commands of the log\n"                                                         \
    "  .step [N]          apply the next command, and show its result\n"                                               \
    "  .back [N]          go back by a command\n"                                                                      \
    "  .goto POSITION     go to just before that command; also a time, or end\n"                                       \
    "  .unskip            apply the next command, which the cluster has skipped\n"

/* Tie the prompt to the log. Results are printed by the prompt, so every use of `past` needs this. */
void steps_init(struct past *past);
/* Run the prompt from this position on, with the lines of standard input. */
int steps_prompt(struct past *past, log_position position);
/* Apply this command under gdb, even if the cluster has skipped it. */
int steps_debug(struct past *past, log_position position);

#endif
