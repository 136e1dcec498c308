/* SPDX-License-Identifier: Apache-2.0 */
/* common.c - the helpers that all layers use: log lines, failures, warnings and memory. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "server/node/common/common.h"

void common_log(struct common *common, enum node_log_level level, const char *format, ...)
{
    char text[1024];
    va_list args;
    va_start(args, format);
    text_vformat(text, sizeof text, format, args);
    va_end(args);

    common->env.log(common->env.context, level, "node", text);
}

void common_fail(struct common *common, int error, const char *format, ...)
{
    if (common->failed != 0) return; /* only the first error is reported */

    va_list args;
    va_start(args, format);
    text_vformat(common->failed_why, sizeof common->failed_why, format, args);
    va_end(args);
    common->failed = error;
}

bool node_redact_machine_text(char *text, size_t capacity)
{
    char *words = strstr(text, NODE_MACHINE_SAYS);
    if (words == NULL) return false;

    *words = 0;
    text_append(text, capacity, " (the log lines have the details)");
    return true;
}

void node_warn_about(struct node_status *ret, unsigned peer, enum problem_code code, const struct problem_text *text)
{
    if (ret->warning_count == NODE_WARNINGS_MAX) return;

    char *line = ret->warnings[ret->warning_count];
    snprintf(line, NODE_WARNING_BYTES, "%.*s", NODE_WARNING_BYTES - 1, text->line);

    /* The state machine's text is cut off together with everything after it, so only a fact remains. */
    struct problem_parts parts = text->parts;
    if (node_redact_machine_text(line, NODE_WARNING_BYTES))
        parts = (struct problem_parts){.fact.bytes = (uint16_t)strlen(line)};

    ret->warned[ret->warning_count] = (struct node_warned){.code = code, .peer = peer, .parts = parts};
    ret->warning_count++;
}

void node_warn_advising(struct node_status *ret, enum problem_code code, const char *advice, const char *format, ...)
{
    char fact[NODE_WARNING_BYTES];
    va_list args;
    va_start(args, format);
    text_vformat(fact, sizeof fact, format, args);
    va_end(args);

    struct problem_text text = problem_fact("%s", fact);
    if (advice != NULL) problem_advise(&text, "%s", advice);
    node_warn_about(ret, NODE_WARNING_OWN, code, &text);
}

/* Records an allocation, for node_close() to free. */
static void *common_own(struct common *common, void *memory)
{
    lk_assert(common->allocation_count < NODE_ALLOCATIONS_MAX);
    if (memory != NULL) common->allocations[common->allocation_count++] = memory;
    return memory;
}

void *node_alloc(struct common *common, size_t bytes)
{
    return common_own(common, calloc(1, bytes));
}

void *node_reserve(struct common *common, size_t bytes)
{
    return common_own(common, malloc(bytes));
}
