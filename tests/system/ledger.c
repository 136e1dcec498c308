/* SPDX-License-Identifier: Apache-2.0 */
/* ledger.c - a managed state machine in which every lost, repeated or partial effect leaves a trace.
 *
 *   enter N    counts, replaces the key head/COUNT, stores entry/N, emits the count, and starts a timer and a job
 *   reject N   does all of that, and then rejects the command
 *   diverge    stores the environment variable MACHINE_HOST
 *
 * `enter` and the query `now` reply with the count, the time and VERSION. The query `all` lists the map. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "lockstep/state.h"

#define SOON_NS  UINT64_C(50000000)
#define LATER_NS UINT64_C(3600000000000)

enum { ENTRY_BYTES = 1024 }; /* so that a few commands fill the memtable */

static const char *ledger_get(struct lockstep_state *state, struct lockstep_bytes key)
{
    struct lockstep_bytes value;
    return lockstep_get(state, key, &value) ? lockstep_string(state, value) : "";
}

static int ledger_count(struct lockstep_state *state)
{
    return atoi(ledger_get(state, lockstep_text("count")));
}

static struct lockstep_bytes ledger_now(struct lockstep_state *state)
{
    return lockstep_format(state, "%d %" PRIu64 " " VERSION, ledger_count(state), state->command->time_ns);
}

static int ledger_append(struct lockstep_state *state, struct lockstep_bytes key, const char *text)
{
    lockstep_put(state, key, lockstep_format(state, "%s%s", ledger_get(state, key), text));
    return 0;
}

static int ledger_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    char verb[8];
    int number;
    if (sscanf(lockstep_string(state, command), "%7s %d", verb, &number) != 2) {
        lockstep_put(state, lockstep_text("host"), lockstep_text(getenv("MACHINE_HOST")));
        return 0;
    }

    const int count = ledger_count(state) + 1;
    lockstep_put(state, lockstep_text("count"), lockstep_format(state, "%d", count));
    lockstep_delete(state, lockstep_format(state, "head/%d", count - 1));
    lockstep_put(state, lockstep_format(state, "head/%d", count), lockstep_text("here"));
    lockstep_put(state, lockstep_format(state, "entry/%d", number),
                 lockstep_format(state, "%-*s", ENTRY_BYTES, lockstep_string(state, ledger_now(state))));
    lockstep_emit(state, lockstep_text("count"), lockstep_format(state, "%d", count));

    const uint64_t due_ns = state->command->time_ns + (number % 3 == 0 ? SOON_NS : LATER_NS);
    lockstep_timer_set(state, lockstep_format(state, "timer/%d", number), due_ns,
                       lockstep_format(state, "%" PRIu64, due_ns));
    lockstep_job(state, "work", lockstep_format(state, "job/%d", number));

    if (strcmp(verb, "reject") == 0) return lockstep_reject(state, 1, "as requested");
    lockstep_reply(state, ledger_now(state));
    return 0;
}

static int ledger_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes due)
{
    const bool is_early = state->command->time_ns < strtoull(lockstep_string(state, due), NULL, 10);
    return ledger_append(state, name, is_early ? "early" : "fired");
}

static int ledger_on_answer(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes answer)
{
    return ledger_append(state, job->request, lockstep_string(state, answer));
}

static int ledger_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    if (strcmp(lockstep_string(state, query), "now") == 0) {
        lockstep_reply(state, ledger_now(state));
        return 0;
    }

    for (struct lockstep_range all = {0}; lockstep_next(state, &all);)
        lockstep_printf(state, "%s %.40s\n", lockstep_string(state, all.key), lockstep_string(state, all.value));
    return 0;
}

LOCKSTEP_MANAGED("ledger", VERSION, .apply = ledger_apply, .query = ledger_query, .on_timer = ledger_on_timer,
                 .on_answer = ledger_on_answer);
