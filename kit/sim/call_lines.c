/* SPDX-License-Identifier: Apache-2.0 */
/* call_lines.c - see call_lines.h. */
#include "kit/sim/call_lines.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/assert.h"
#include "base/slice.h"
#include "base/text.h"
#include "statemachine/runner/queries/step.h"

/* A method's last name counts too, so that a line of a test script is rejected instead of being sent as plain bytes. */
static const struct lockstep_method *call_line_find_method(const struct lockstep_service *service, struct slice name)
{
    for (uint32_t i = 0; service != NULL && i < service->method_count; i++) {
        const char *path = service->methods[i].path;
        if (slice_is(name, path) || slice_is(name, strrchr(path, '/') + 1)) return &service->methods[i];
    }
    return NULL;
}

/* Read the request and the label, which follow the path. */
static bool call_line_read_request(struct call_line *call, const char *text)
{
    text += strspn(text, " \t");
    if (*text != '%') return false;

    for (text++;; text += 2) {
        text += strspn(text, " \t");
        if (*text == 0 || *text == '#') break;
        if (!text_parse_hex(text, 2, &call->request[call->request_bytes++])) return false;
    }

    call->label = *text == '#' ? text + strspn(text, "# ") : call->line;
    return true;
}

bool call_lines_add(struct call_line **list, const struct lockstep_service *service, const char *line, bool is_query,
                    char *why, size_t why_capacity)
{
    const size_t client_bytes = line[0] == '@' ? strcspn(line + 1, " \t") : 0;
    const char *text = client_bytes > 0 ? line + 1 + client_bytes : line;
    text += strspn(text, " \t");

    const struct slice name = {text, strcspn(text, " \t{")};
    const struct lockstep_method *method = call_line_find_method(service, name);
    if (method == NULL) return true;

    struct call_line *call = calloc(1, sizeof *call + strlen(line));
    lk_assert(call != NULL);
    call->next = *list;
    *list = call;

    call->line = line;
    call->method = (uint32_t)(method - service->methods);
    snprintf(call->client, sizeof call->client, "%.*s", (int)client_bytes, line + 1);
    snprintf(call->path, sizeof call->path, "%s", method->path);

    const bool has_query_kind = method->kind == LOCKSTEP_METHOD_QUERY || method->kind == LOCKSTEP_METHOD_NODE_QUERY;
    const char *mistake = NULL;
    if (!slice_is(name, method->path) || !call_line_read_request(call, text + name.size))
        mistake = "write a call as PATH % HEXADECIMAL, or give your script to `lockstep machine test --simulate`";
    else if (has_query_kind != is_query)
        mistake = has_query_kind ? "this method belongs in --queries" : "this method belongs in --commands";

    if (mistake != NULL) snprintf(why, why_capacity, "%.200s: %s", line, mistake);
    return mistake == NULL;
}

void call_lines_close(struct call_line *list)
{
    while (list != NULL) {
        struct call_line *next = list->next;
        free(list);
        list = next;
    }
}

const struct call_line *call_lines_find(const struct call_line *list, const char *line)
{
    while (list != NULL && list->line != line) list = list->next;
    return list;
}

const char *call_lines_label(const struct call_line *list, const char *client, const char *path,
                             struct lockstep_bytes request)
{
    const char *label = path;

    for (const struct call_line *call = list; call != NULL; call = call->next) {
        const struct slice bytes = slice_of_bytes(call->request, call->request_bytes);
        if (!slice_equals(bytes, slice_of_bytes(request.at, request.count)) || strcmp(call->path, path) != 0) continue;

        /* A line without a client runs under the name that the seed has chosen. */
        if (strcmp(call->client, client) == 0) return call->label;
        if (call->client[0] == 0) label = call->label;
    }
    return label;
}

void call_line_write(const struct call_line *call, bool is_query, struct buffer *to)
{
    const struct step step = {
        .path = lockstep_text(call->path), .request = {call->request, call->request_bytes}, .has_request = true};
    if (is_query) {
        lk_assert(step_write(&step, to));
        return;
    }

    /* A command is the path, a NUL, and the request. */
    lk_assert(buffer_append(to, call->path, step.path.count + 1));
    if (call->request_bytes > 0) lk_assert(buffer_append(to, call->request, call->request_bytes));
}
