/* SPDX-License-Identifier: Apache-2.0 */
/* errands.c - a managed state machine for test_work.py. The command `QUEUE REQUEST` asks for a job. Every answer is
 * accepted, except "wrong". */
#include "lockstep/state.h"

enum { SYNTAX = 1, WRONG_ANSWER = 2 };

static int errands_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *line = lockstep_string(state, command);
    const char *blank = strchr(line, ' ');
    if (blank == NULL) return lockstep_reject(state, SYNTAX, "write QUEUE REQUEST");

    const char *queue = lockstep_string(state, (struct lockstep_bytes){line, (size_t)(blank - line)});
    (void)lockstep_job(state, queue, lockstep_text(blank + 1));
    return 0;
}

static int errands_on_answer(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes answer)
{
    (void)job;
    if (strcmp(lockstep_string(state, answer), "wrong") == 0)
        return lockstep_reject(state, WRONG_ANSWER, "that is wrong");
    return 0;
}

LOCKSTEP_MANAGED("errands", "1", .apply = errands_apply, .on_answer = errands_on_answer);
