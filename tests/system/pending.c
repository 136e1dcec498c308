/* SPDX-License-Identifier: Apache-2.0 */
/* pending.c - a managed state machine that starts a timer, or a job. With FORGETFUL, it has no handlers for them. */
#include "lockstep/state.h"

static int pending_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *word = lockstep_string(state, command);

    if (strcmp(word, "timer") == 0) lockstep_timer_set(state, command, UINT64_MAX / 2, command);
    if (strcmp(word, "cancel") == 0) lockstep_timer_cancel(state, lockstep_text("timer"));
    if (strcmp(word, "job") == 0) lockstep_job(state, "mails", command);
#ifndef FORGETFUL
    if (strcmp(word, "crash") == 0) __builtin_trap();
#endif
    return 0;
}

#ifdef FORGETFUL
LOCKSTEP_MANAGED("pending", "1", .apply = pending_apply);
#else
static int pending_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes payload)
{
    lockstep_put(state, name, payload);
    return 0;
}

static int pending_on_answer(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes answer)
{
    lockstep_put(state, job->request, answer);
    return 0;
}

LOCKSTEP_MANAGED("pending", "2", .apply = pending_apply, .on_timer = pending_on_timer, .on_answer = pending_on_answer);
#endif
