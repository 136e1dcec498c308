/* SPDX-License-Identifier: Apache-2.0 */
/* careless.c - a managed machine with mistakes, for test_managed.py. Each command stores itself as a key.
 *   scribble   writes through the pointer that lockstep_get() has returned
 *   fail, deny return -1 and 1, without a reason
 *   bomb       sets a timer whose call returns -1, and a later timer that stores the key "later"
 *   timer      sets a timer whose call is refused until the key "repaired" exists
 *   unlucky    makes report() crash
 *   never      sets a timer that never fires
 *   job ...    asks the queue `chores` for a job, whose answer becomes the value of the command's key. "boom" returns -1 */
#include <stdlib.h>

#include "lockstep/state.h"

static int careless_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const struct lockstep_range all = {0};
    struct lockstep_bytes value;
    if (strcmp(lockstep_string(state, command), "fail") == 0) return -1;
    if (strcmp(lockstep_string(state, command), "deny") == 0) return 1;
    const char *line = lockstep_string(state, command);
    lockstep_put(state, command, lockstep_text("value"));
    if (strcmp(line, "bomb") == 0 || strcmp(line, "timer") == 0)
        lockstep_timer_set(state, command, 0, lockstep_text("its bytes"));
    if (strcmp(line, "bomb") == 0) lockstep_timer_set(state, lockstep_text("later"), 0, lockstep_text("fired"));
    if (strcmp(line, "never") == 0) lockstep_timer_set(state, command, LOCKSTEP_NEVER, command);
    if (strncmp(line, "job", 3) == 0) (void)lockstep_job(state, "chores", command);
    if (strcmp(lockstep_string(state, command), "scribble") == 0 && lockstep_get(state, command, &value))
        *(char *)(uintptr_t)value.at = 'V';
    state->host->metric(state->host->context, "jobs", "",
                        lockstep_count(state, &all)); /* lockstep has this name, too */
    return 0;
}

static int careless_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    lockstep_put(state, name, bytes);
    if (strcmp(lockstep_string(state, name), "bomb") == 0) return -1;
    if (strcmp(lockstep_string(state, name), "later") == 0) return 0;
    return lockstep_get(state, lockstep_text("repaired"), NULL) ? 0 : lockstep_reject(state, 1, "not repaired");
}

static int careless_on_answer(struct lockstep_state *state, const struct lockstep_job *job,
                              struct lockstep_bytes answer)
{
    lockstep_put(state, job->request, answer);
    return strcmp(lockstep_string(state, answer), "boom") == 0 ? -1 : 0;
}

static void careless_report(struct lockstep_state *state)
{
    if (lockstep_get(state, lockstep_text("unlucky"), NULL)) abort();
}

#ifdef CONVERTS /* the condition under which convert() changes the map */
static int careless_convert(struct lockstep_state *state, const char *from)
{
    (void)from;
    if (CONVERTS) lockstep_put(state, lockstep_text("converted"), lockstep_text(from));
    return 0;
}
#else
#define careless_convert NULL
#endif

#ifndef HAS_TIMERS
#define HAS_TIMERS 1
#endif
#ifndef VERSION
#define VERSION "1"
#endif

LOCKSTEP_MANAGED("careless", VERSION, .apply = careless_apply, .on_timer = HAS_TIMERS ? careless_on_timer : NULL,
                 .on_answer = careless_on_answer, .convert = careless_convert, .report = careless_report);
