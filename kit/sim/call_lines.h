/* SPDX-License-Identifier: Apache-2.0 */
/* call_lines.h - the lines of --commands and --queries that call a method of the state machine's own service:
 *     [@CLIENT ]/bank.v1.Bank/Deposit % 0a 03 61 6e 6e 10 05[ # LABEL]
 * The request is in hexadecimal, because the simulator has no JSON transcoder. `lockstep machine test --simulate`
 * writes such lines, with the call as the user would write it as the label. Thread: one. */
#ifndef LOCKSTEP_KIT_SIM_CALL_LINES_H
#define LOCKSTEP_KIT_SIM_CALL_LINES_H

#include "base/buffer.h"
#include "lockstep/service.h"
#include "proto/log/entry.h"

struct call_line {
    struct call_line *next;
    const char *line;
    const char *label;                     /* names the call in a failure report; the whole line if it has no label */
    char client[COMMAND_CLIENT_BYTES_MAX]; /* "" = the line names no client */
    char path[LOCKSTEP_METHOD_PATH_BYTES_MAX + 1];
    uint32_t method; /* the row in the service's table */
    size_t request_bytes;
    uint8_t request[];
};

/* Add the line to a list if it is a call. The line is not copied. Allocates.
 * service  NULL = the state machine has none, so no line is a call
 * Returns false after writing `why` if the line names a method, but is not a valid call. */
bool call_lines_add(struct call_line **list, const struct lockstep_service *service, const char *line, bool is_query,
                    char *why, size_t why_capacity);
void call_lines_close(struct call_line *list);

/* The call that was added for this very pointer; NULL = the line is not a call. */
const struct call_line *call_lines_find(const struct call_line *list, const char *line);

/* The label of a call with this client, path and request, or else the path. */
const char *call_lines_label(const struct call_line *list, const char *client, const char *path,
                             struct lockstep_bytes request);

/* Append the payload of the call's command, or of the first step of its query. */
void call_line_write(const struct call_line *call, bool is_query, struct buffer *to);

#endif
