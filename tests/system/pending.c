/* SPDX-License-Identifier: Apache-2.0 */
/* pending.c - a managed state machine that starts a job. With FORGETFUL, it has no handler for the answer. */
#include "lockstep/state.h"

static int pending_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *word = lockstep_string(state, command);

    if (strcmp(word, "job") == 0) lockstep_job(state, "mails", command);
#ifndef FORGETFUL
    if (strcmp(word, "crash") == 0) __builtin_trap();
#endif
    return 0;
}

#ifdef FORGETFUL
LOCKSTEP_MANAGED("pending", "1", .apply = pending_apply);
#else
static int pending_on_answer(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes answer)
{
    lockstep_put(state, job->request, answer);
    return 0;
}

LOCKSTEP_MANAGED("pending", "2", .apply = pending_apply, .on_answer = pending_on_answer);
#endif
