/* SPDX-License-Identifier: Apache-2.0 */
/* problem_text.h - the description of a problem: a fact, optional advice, and an optional command to run.
 * Thread: any. Pure functions.
 *
 * Logs and /readyz show a description as one line, "FACT; ADVICE: COMMAND". `lockstep status` and the dashboard show
 * the parts separately. So the position of each part is recorded next to the line. No reader searches the line for
 * separators, so a part may contain any punctuation. */
#ifndef LOCKSTEP_SERVER_NODE_COMMON_PROBLEM_TEXT_H
#define LOCKSTEP_SERVER_NODE_COMMON_PROBLEM_TEXT_H

#include <stddef.h>
#include <stdint.h>

enum { PROBLEM_LINE_BYTES = 1024 };

/* The positions of the parts in a line. This struct is part of a report's wire format. */
struct problem_parts {
    struct problem_span {
        uint16_t offset, bytes; /* bytes 0 = there is no such part */
    } fact, advice, command;
};

struct problem_text {
    char line[PROBLEM_LINE_BYTES]; /* "" = no problem */
    struct problem_parts parts;
};

/* Start a description. In the fact and the advice, "this node" is a placeholder for the node's name. */
struct problem_text problem_fact(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* Add advice, without a capital or a final period. May be called repeatedly, but not after problem_suggest().
 * A description with its own advice gets neither the advice nor the command from the table of problems. */
void problem_advise(struct problem_text *text, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Add the command that fixes or investigates the problem. */
void problem_suggest(struct problem_text *text, const char *format, ...) __attribute__((format(printf, 2, 3)));

struct problem_fields {
    char fact[PROBLEM_LINE_BYTES], advice[PROBLEM_LINE_BYTES], command[PROBLEM_LINE_BYTES];
};

/* Extract the parts, as printable ASCII. `parts` may come from a peer, and the line may have been truncated. An
 * incomplete command is omitted. */
struct problem_fields problem_fields_of(const char *line, struct problem_parts parts);

/* Prepare one of this node's descriptions for display anywhere, by replacing "this node" with `name`. */
struct problem_text problem_with_name(const char *line, struct problem_parts parts, const char *name);

/* Append `from` to `to`, with `name` in place of each `placeholder`. */
void problem_expand(char *to, size_t capacity, const char *from, const char *placeholder, const char *name);

#endif
