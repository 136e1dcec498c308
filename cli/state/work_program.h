/* SPDX-License-Identifier: Apache-2.0 */
/* work_program.h - runs the user's program for a single job, and collects its answer.
 * Thread: main. Owns: the child, which leads a process group, so that Ctrl-C does not reach a job that is half done. */
#ifndef LOCKSTEP_CLI_STATE_WORK_PROGRAM_H
#define LOCKSTEP_CLI_STATE_WORK_PROGRAM_H

#include <sys/types.h>

#include "cli/common/entity_text.h"

struct work_program {
    pid_t pid;               /* 0 = the program has ended */
    int output_fd;           /* readable when work_program_advance() has work; -1 = closed */
    char failure[WHY_BYTES]; /* "" = none */
    const char *advice;      /* for the user, if the program could not be run at all; otherwise NULL */
    bool is_truncated;       /* the program has printed more than `output` can hold */
    size_t output_bytes;
    char output[LINE_BYTES_MAX + 1]; /* ends with a 0, and may contain further zeros */
};

/* Run `sh -c command`, with the job on standard input and in the environment. After an error the program has ended,
 * with a failure. */
void work_program_start(struct work_program *program, const char *command, const struct pb_job *job);

/* Read the output, and notice the program's end. Never waits. */
void work_program_advance(struct work_program *program);

/* Kill a running program and its children, for this reason. */
void work_program_kill(struct work_program *program, const char *why);

#endif
