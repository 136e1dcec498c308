/* SPDX-License-Identifier: Apache-2.0 */
/* run.h - the prompt of `machine run`, which `machine replay` opens, too. Thread: main. */
#ifndef LOCKSTEP_CLI_KIT_RUN_H
#define LOCKSTEP_CLI_KIT_RUN_H

#include "cli/kit/expectations.h"

struct prompt {
    const struct cli *cli;
    struct script_runner runner;
    struct expectations expectations;
    const char *help; /* about further lines; "" = there are none */
    bool marks_ends;  /* print an EndOfLine after the output of each line */
    int (*run_line)(struct prompt *prompt, const char *line,
                    unsigned number); /* takes those lines, or is prompt_run_line() */
};

/* Run the lines of the input with an open script runner. Returns the exit code. */
int prompt_loop(struct prompt *prompt, int input_fd);
/* Returns the exit code for the line. */
int prompt_run_line(struct prompt *prompt, const char *line, unsigned number);
/* Write an interaction for display to `to`, unless that is NULL, and print its JSON if that is wanted. Returns the
 * mistake that the machine has made in the interaction, or NULL. */
const char *prompt_print(FILE *to, const struct cli *cli, const struct script_runner *runner,
                         const struct interaction *interaction, unsigned line_number, char why[WHY_BYTES]);
/* Whether a node with the default settings could not show the events of an interaction to watchers. Only then is `why`
 * written. */
bool prompt_events_are_too_large(const struct interaction *interaction, char why[WHY_BYTES]);

#endif
