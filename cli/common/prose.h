/* SPDX-License-Identifier: Apache-2.0 */
/* prose.h - prints paragraphs in 80 columns. Thread: main.
 * In a text with paragraphs, a line that ends with a full stop also ends its paragraph; other line breaks count as
 * blanks. Indented lines are examples, and stay as they are. */
#ifndef LOCKSTEP_CLI_COMMON_PROSE_H
#define LOCKSTEP_CLI_COMMON_PROSE_H

#include <stdbool.h>
#include <stddef.h>

enum { PROSE_COLUMNS = 80 };

struct paragraph {
    const char *text;
    size_t bytes; /* without the last newline */
    bool is_example;
};

/* Take the first paragraph off *text, which may be NULL. Returns false if no paragraph is left. */
bool prose_next(const char **text, struct paragraph *ret);
/* Print each paragraph below an empty line. Takes NULL. */
void prose_print(const char *text);
/* Print the label, and the text from this column on, in as many lines as the text needs. A word is never broken. */
void prose_print_beside(const char *label, int column, const char *text);

#endif
