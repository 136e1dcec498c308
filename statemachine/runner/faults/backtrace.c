/* SPDX-License-Identifier: Apache-2.0 */
/* backtrace.c - see backtrace.h. For each offset, addr2line prints the offset, and then two lines for each function,
 * inlined ones first: the name, and FILE:LINE. "??" stands for an unknown name or file. */
#include "statemachine/runner/faults/backtrace.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

#include "base/slice.h"
#include "base/text.h"
#include "statemachine/runner/loader/confinement.h"

enum { RESOLVE_SECONDS = 20, RESOLVE_MEMORY_BYTES = 1 << 30, OUTPUT_BYTES_MAX = 64 << 10 };

static size_t backtrace_count(const struct backtrace *backtrace)
{
    size_t count = 0;
    while (count < BACKTRACE_CALLS_MAX && backtrace->offsets[count] != 0) count++;
    return count;
}

void backtrace_resolve(const struct backtrace *backtrace, int file, int output)
{
    enum { FIRST_OFFSET = 3 };
    const char *arguments[FIRST_OFFSET + BACKTRACE_CALLS_MAX + 1] = {"/usr/bin/addr2line", "-afiCe", CONFINEMENT_INPUT};
    char offsets[BACKTRACE_CALLS_MAX][16];

    for (size_t i = 0; i < backtrace_count(backtrace); i++) {
        snprintf(offsets[i], sizeof offsets[i], "%x", backtrace->offsets[i] % BACKTRACE_RECURSIVE);
        arguments[FIRST_OFFSET + i] = offsets[i];
    }

    if (dup2(file, STDIN_FILENO) < 0 || dup2(output, STDOUT_FILENO) < 0) _exit(1);
    (void)dup2(open("/dev/null", O_WRONLY), STDERR_FILENO);
    closefrom(STDERR_FILENO + 1);

    /* The plugin is untrusted input to addr2line, so bound that program's time, output and memory. */
    (void)alarm(RESOLVE_SECONDS);
    (void)setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
    (void)setrlimit(RLIMIT_FSIZE, &(struct rlimit){OUTPUT_BYTES_MAX, OUTPUT_BYTES_MAX});
    confinement_execute(arguments, RESOLVE_MEMORY_BYTES);
}

static struct frame frame_of_offset(uint32_t offset)
{
    return (struct frame){.offset = offset % BACKTRACE_RECURSIVE, .is_recursive = (offset & BACKTRACE_RECURSIVE) != 0};
}

static struct frame frame_parse(uint32_t offset, struct slice function, struct slice place)
{
    struct frame frame = frame_of_offset(offset);
    if (!slice_is(function, "??")) text_printable(frame.function, sizeof frame.function, function.data, function.size);

    while (slice_take(&place, "./")) continue;
    if (place.size >= sizeof frame.file) /* the end of a path is the most informative part */
        place = (struct slice){place.data + place.size - (sizeof frame.file - 1), sizeof frame.file - 1};
    text_printable(frame.file, sizeof frame.file, place.data, place.size);

    char *colon = strrchr(frame.file, ':');
    if (colon != NULL) frame.line = (uint32_t)strtoul(colon + 1, NULL, 10);
    if (frame.line != 0)
        *colon = 0;
    else
        frame.file[0] = 0;

    return frame;
}

/* Whether the frame is in the user's own code. lockstep's runtimes have no line information. The C++ and Rust
 * standard libraries and lockstep's headers and crate do, so they are excluded by name. */
static bool frame_is_authors(const struct frame *frame)
{
    static const char *const foreign_paths[] = {"/include/c++/", "/libstdc++-v3/", "/rustc", "lockstep/state.hpp",
                                                "lockstep/exception.hpp"};
    for (size_t i = 0; i < sizeof foreign_paths / sizeof foreign_paths[0]; i++)
        if (strstr(frame->file, foreign_paths[i]) != NULL) return false;

    return frame->line != 0 && strncmp(frame->function, "lockstep_state::", strlen("lockstep_state::")) != 0;
}

/* Append a frame, collapsing repeats. A compiler may inline a recursive function into itself, which yields
 * consecutive frames for the same line. */
static void frames_add(struct frames *frames, const struct frame *frame)
{
    struct frame *last = frames->count > 0 ? &frames->of[frames->count - 1] : NULL;
    if (last != NULL && last->line == frame->line && strcmp(last->function, frame->function) == 0)
        last->is_recursive = true;
    else if (frames->count < FRAMES_MAX)
        frames->of[frames->count++] = *frame;
}

void backtrace_read(const struct backtrace *backtrace, int output, struct frames *ret)
{
    char text[OUTPUT_BYTES_MAX];
    const ssize_t bytes = pread(output, text, sizeof text, 0);
    struct slice rest = {text, bytes > 0 ? (size_t)bytes : 0};
    struct frame calls[BACKTRACE_CALLS_MAX];
    const size_t count = backtrace_count(backtrace);

    ret->count = 0;
    for (size_t i = 0; i < count; i++) {
        calls[i] = frame_of_offset(backtrace->offsets[i]);

        /* Skip the line that echoes the offset, then read pairs of lines up to the next offset. */
        (void)slice_split(&rest, '\n');
        while (rest.size > 0 && !slice_take(&rest, "0x")) {
            const struct slice function = slice_split(&rest, '\n');
            calls[i] = frame_parse(backtrace->offsets[i], function, slice_split(&rest, '\n'));
            if (frame_is_authors(&calls[i])) frames_add(ret, &calls[i]);
        }
    }
    if (ret->count > 0) return;

    /* No frame of the user's code was found, as in a stripped plugin. Fall back to one frame per offset. */
    for (; ret->count < count; ret->count++) ret->of[ret->count] = calls[ret->count];
}

void frames_append(const struct frames *frames, const char *separator, char *text, size_t capacity)
{
    bool has_lines = false;
    for (const struct frame *frame = frames->of; frame < frames->of + frames->count; frame++) {
        text_append(text, capacity, "%s%s at ", separator, frame->function[0] != 0 ? frame->function : "?");
        if (frame->line != 0)
            text_append(text, capacity, "%s:%u", frame->file, frame->line);
        else
            text_append(text, capacity, "offset 0x%x", frame->offset);
        if (frame->is_recursive) text_append(text, capacity, " (recursive)");
        has_lines |= frame_is_authors(frame);
    }

    if (has_lines || frames->count == 0) return;
    text_append(text, capacity,
                "%slines need binutils, and a file that was built with -g and not stripped: addr2line -fipCe FILE.so",
                separator);
    for (size_t i = 0; i < frames->count; i++) text_append(text, capacity, " 0x%x", frames->of[i].offset);
}
