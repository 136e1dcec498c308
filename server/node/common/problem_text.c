/* SPDX-License-Identifier: Apache-2.0 */
/* problem_text.c - see problem_text.h. */
#include "server/node/common/problem_text.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "base/text.h"

/* Appends to the line, and extends the span to cover the new text. */
__attribute__((format(printf, 4, 0))) static void problem_append(struct problem_text *text, struct problem_span *span,
                                                                 const char *separator, const char *format,
                                                                 va_list args)
{
    lk_assert(text->parts.command.bytes == 0); /* the command comes last */

    text_append(text->line, sizeof text->line, "%s", separator);
    size_t offset = strlen(text->line);
    if (span->bytes == 0) span->offset = (uint16_t)offset;

    /* If the text does not fit, the span extends past the line's end. That tells readers about the truncation. */
    int wanted = vsnprintf(text->line + offset, sizeof text->line - offset, format, args);
    size_t end = MIN(offset + (size_t)MAX(wanted, 0), sizeof text->line);
    span->bytes = (uint16_t)(end - span->offset);
}

struct problem_text problem_fact(const char *format, ...)
{
    struct problem_text text = {.line = ""};

    va_list args;
    va_start(args, format);
    problem_append(&text, &text.parts.fact, "", format, args);
    va_end(args);

    return text;
}

void problem_advise(struct problem_text *text, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    problem_append(text, &text->parts.advice, "; ", format, args);
    va_end(args);
}

void problem_suggest(struct problem_text *text, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    problem_append(text, &text->parts.command, ": ", format, args);
    va_end(args);
}

/* Copies as much of the span as lies within the line. */
static void problem_span_copy(char to[PROBLEM_LINE_BYTES], const char *line, struct problem_span span)
{
    size_t line_bytes = strlen(line);
    size_t offset = MIN(span.offset, line_bytes);

    text_printable(to, PROBLEM_LINE_BYTES, line + offset, MIN(span.bytes, line_bytes - offset));
}

struct problem_fields problem_fields_of(const char *line, struct problem_parts parts)
{
    /* A truncated command could still run, with the wrong arguments. */
    if ((size_t)parts.command.offset + parts.command.bytes > strlen(line)) parts.command.bytes = 0;

    struct problem_fields fields;
    problem_span_copy(fields.fact, line, parts.fact);
    problem_span_copy(fields.advice, line, parts.advice);
    problem_span_copy(fields.command, line, parts.command);
    return fields;
}

void problem_expand(char *to, size_t capacity, const char *from, const char *placeholder, const char *name)
{
    for (const char *at = strstr(from, placeholder); at != NULL; at = strstr(from, placeholder)) {
        text_append(to, capacity, "%.*s%s", (int)(at - from), from, name);
        from = at + strlen(placeholder);
    }

    text_append(to, capacity, "%s", from);
}

struct problem_text problem_with_name(const char *line, struct problem_parts parts, const char *name)
{
    const struct problem_fields fields = problem_fields_of(line, parts);
    char fact[PROBLEM_LINE_BYTES] = "", advice[PROBLEM_LINE_BYTES] = "";
    problem_expand(fact, sizeof fact, fields.fact, "this node", name);
    problem_expand(advice, sizeof advice, fields.advice, "this node", name);

    struct problem_text text = problem_fact("%s", fact);
    if (advice[0] != 0) problem_advise(&text, "%s", advice);
    if (fields.command[0] != 0) problem_suggest(&text, "%s", fields.command);
    return text;
}
