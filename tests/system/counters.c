/* SPDX-License-Identifier: Apache-2.0 */
/* counters.c - a managed state machine whose counters grow by commands, timers and the answers of workers.
 *
 *   add NAME           adds 1. The reply, and the data of an event with this name, are the new count
 *   alarm MS NAME      sets a timer that adds 1 after MS milliseconds
 *   order QUEUE NAME   adds a job with the request NAME. An answer is kept and adds 1, unless it is empty or "reject"
 *   count NAME         a query for the count, which begins at 0
 *   answer NAME        a query for the last answer
 *
 * NAME is the rest of the line. */
#include <stdio.h>
#include <stdlib.h>

#include "lockstep/state.h"

enum { BAD_REQUEST = 1, BAD_ANSWER };

/* Return the text after the prefix, or NULL if the line does not begin with it. */
static const char *after_prefix(const char *line, const char *prefix)
{
    return strncmp(line, prefix, strlen(prefix)) == 0 ? line + strlen(prefix) : NULL;
}

static struct lockstep_bytes count_of(struct lockstep_state *state, const char *name)
{
    struct lockstep_bytes count = lockstep_text("0");
    lockstep_get(state, lockstep_format(state, "count/%s", name), &count);
    return count;
}

static void add(struct lockstep_state *state, const char *name)
{
    long previous = atol(lockstep_string(state, count_of(state, name)));
    struct lockstep_bytes count = lockstep_format(state, "%ld", previous + 1);

    lockstep_put(state, lockstep_format(state, "count/%s", name), count);
    lockstep_emit(state, lockstep_text(name), count);
}

static int counters_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *line = lockstep_string(state, command);
    const char *name = after_prefix(line, "add ");
    if (name != NULL) {
        add(state, name);
        return lockstep_reply(state, count_of(state, name));
    }

    unsigned long long delay_ms;
    int name_offset;
    if (sscanf(line, "alarm %llu %n", &delay_ms, &name_offset) == 1) {
        uint64_t due_ns = state->command->time_ns + delay_ms * 1000000;
        lockstep_timer_set(state, lockstep_text(line + name_offset), due_ns, lockstep_text(""));
        return 0;
    }

    char queue[32];
    if (sscanf(line, "order %31s %n", queue, &name_offset) == 1) {
        lockstep_job(state, queue, lockstep_text(line + name_offset));
        return 0;
    }

    return lockstep_reject(state, BAD_REQUEST, "no such command");
}

static int counters_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    const char *line = lockstep_string(state, query);
    const char *name = after_prefix(line, "count ");
    if (name != NULL) return lockstep_reply(state, count_of(state, name));

    name = after_prefix(line, "answer ");
    if (name == NULL) return lockstep_reject(state, BAD_REQUEST, "no such query");

    struct lockstep_bytes answer = lockstep_text("");
    lockstep_get(state, lockstep_format(state, "answer/%s", name), &answer);
    return lockstep_reply(state, answer);
}

static int counters_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    (void)bytes;
    add(state, lockstep_string(state, name));
    return 0;
}

static int counters_on_answer(struct lockstep_state *state, const struct lockstep_job *job,
                              struct lockstep_bytes answer)
{
    if (answer.count == 0) return 0;
    if (strcmp(lockstep_string(state, answer), "reject") == 0) return lockstep_reject(state, BAD_ANSWER, "as asked");

    const char *name = lockstep_string(state, job->request);
    lockstep_put(state, lockstep_format(state, "answer/%s", name), answer);
    add(state, name);
    return 0;
}

/* Queries cause no ticks, so a test that polls for a timer does not make it fire. */
LOCKSTEP_MANAGED("counters", "1", .apply = counters_apply, .query = counters_query, .on_timer = counters_on_timer,
                 .on_answer = counters_on_answer, .queries_ignore_time = true);
