/* SPDX-License-Identifier: Apache-2.0 */
/* prose.c - see prose.h. */
#include "cli/common/prose.h"

#include <stdio.h>
#include <string.h>

bool prose_next(const char **text, struct paragraph *ret)
{
    if (*text == NULL) return false;

    const char *first = *text + strspn(*text, "\n");
    const char *end = strchrnul(first, '\n');
    bool is_example = first[0] == ' ';

    /* Add lines up to the end of the text or a blank line. `end` is the newline after the last line added. */
    while (end[0] != 0 && end[1] != 0 && end[1] != '\n') {
        bool next_is_example = end[1] == ' ';
        if (next_is_example != is_example) break;
        if (!is_example && end[-1] == '.') break;

        end = strchrnul(end + 1, '\n');
    }

    *ret = (struct paragraph){first, (size_t)(end - first), is_example};
    *text = end;
    return end > first;
}

/* Print word-wrapped text. The caller has already moved the cursor to the margin. */
static void prose_wrap(int margin, const char *text, const char *end)
{
    int column = margin;
    while ((text += strspn(text, " \n")) < end) {
        int bytes = (int)strcspn(text, " \n");
        if (column > margin && column + 1 + bytes > PROSE_COLUMNS) {
            printf("\n%*s", margin, "");
            column = margin;
        }
        column += printf("%s%.*s", column > margin ? " " : "", bytes, text);
        text += bytes;
    }
    putchar('\n');
}

void prose_print(const char *text)
{
    for (struct paragraph paragraph; prose_next(&text, &paragraph);) {
        putchar('\n');
        if (paragraph.is_example)
            printf("%.*s\n", (int)paragraph.bytes, paragraph.text);
        else
            prose_wrap(0, paragraph.text, paragraph.text + paragraph.bytes);
    }
}

void prose_print_beside(const char *label, int column, const char *text)
{
    bool fits = label[0] == 0 || (int)strlen(label) < column;
    if (!fits) puts(label);
    printf("%-*s", column, fits ? label : "");
    prose_wrap(column, text, text + strlen(text));
}
