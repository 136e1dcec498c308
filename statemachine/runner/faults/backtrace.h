/* SPDX-License-Identifier: Apache-2.0 */
/* backtrace.h - turns the offsets of a struct backtrace into functions, files and lines. The plugin is untrusted, so
 * a confined addr2line parses that file, and the caller reads only a bounded text (X1). Any thread. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_FAULTS_BACKTRACE_H
#define LOCKSTEP_STATEMACHINE_RUNNER_FAULTS_BACKTRACE_H

#include <stddef.h>

#include "storage/configuration.h"

enum { FRAMES_MAX = 24, FRAMES_TEXT_BYTES = FRAMES_MAX * 400 };

/* The author's running functions, the innermost first. An inlined function has the offset of its caller. If the file
 * has no lines of the author, there is a frame for each offset instead. */
struct frames {
    size_t count;
    struct frame {
        char function[160], file[160]; /* printable; "" = not known */
        uint32_t line, offset;         /* line 0 = not known */
        bool is_recursive;
    } of[FRAMES_MAX];
};

/* Call this in a new process. The process resolves the backtrace, and ends within 20 seconds.
 * file, output  descriptors above 2: the plugin, and an empty memfd for the result */
_Noreturn void backtrace_resolve(const struct backtrace *backtrace, int file, int output);

/* Read the result after that process has ended. If the process has failed, or `output` is -1, the frames have only
 * offsets. */
void backtrace_read(const struct backtrace *backtrace, int output, struct frames *ret);

/* Add a line for each frame to a text, and advice if the frames have no lines. `separator` precedes each line. */
void frames_append(const struct frames *frames, const char *separator, char *text, size_t capacity);
#define FRAMES_INDENTED "\n    "

#endif
