/* SPDX-License-Identifier: Apache-2.0 */
/* background.c - runs ticks, and dispatches the requests about jobs and dead letters that both runtimes share.
 *
 * A "tick" is a command that the leader appends when the state machine has work that is due, such as a timer. It
 * normally handles many items, oldest first.
 *
 * If a handler crashes the process, the cluster skips the whole tick. All its items are then still due, and the next
 * tick would crash in the same way. So after a skipped tick, a "search" begins: each tick runs only the one item
 * that the previous tick recorded as the suspect. The suspect must be recorded in advance, because a skipped tick
 * leaves no trace in the state. If such a tick is skipped too, its suspect is "blamed", and is disposed of without
 * running its handler (BG1 in README.md). */
#include "statemachine/runtime/background/background.h"

#include <sys/param.h>

enum { TICK_WORK_MAX = 4096 };

int32_t background_read_request(struct background *b, uint32_t kind, bool is_query, struct slice bytes,
                                union pb_any *ret)
{
    const struct pb_method *method = pb_method_of(kind);
    if (method == NULL || method->is_query != is_query) return REFUSE(b, LOCKSTEP_NO_METHOD, RUNTIME_NO_METHOD);

    if (pb_read_as(method->request, bytes, ret)) return 0;
    return REFUSE(b, LOCKSTEP_MALFORMED, "the request is no valid %s, or has a field twice", method->request->name);
}

int32_t background_serve(struct background *b, enum pb_kind kind, const union pb_any *request)
{
    switch (kind) {
    case KIND_TAKE: return jobs_take(b, &request->take_request);
    case KIND_RENEW: return jobs_renew(b, &request->renew_request);
    case KIND_FAIL: return jobs_fail(b, &request->fail_request);
    case KIND_LIST_JOBS: return jobs_list(b, &request->list_jobs_request);
    case KIND_GET_QUEUE: return queues_describe(b, request->queue_name.queue);
    case KIND_LIST_QUEUES: return queues_list(b, request->page_request.page);
    case KIND_RETRY: return jobs_retry_or_discard(b, &request->job_choice, true);
    case KIND_DISCARD: return jobs_retry_or_discard(b, &request->job_choice, false);
    case KIND_CONFIGURE: return queues_configure(b, &request->queue_settings);
    case KIND_LIST_DEAD_LETTERS: return dead_letters_list(b, request->page_request.page);
    default: return REFUSE(b, LOCKSTEP_NO_METHOD, RUNTIME_NO_ENTITIES);
    }
}

/* One tick of the search. The first tick only names a suspect; each later tick runs the suspect and names the next. */
static void background_search(struct background *b, bool follows_skip)
{
    struct search *search = &b->state->search;
    uint64_t mark;

    if (search->ticks_left == 0) {
        search->ticks_left = TICK_WORK_MAX;
    } else if (b->hooks->find_work(b, &mark) && search->suspect == mark) {
        b->hooks->do_work(b, follows_skip);
        search->ticks_left--;
    }

    /* The crashed tick covered at most TICK_WORK_MAX items, so the search ends after that many, or when nothing is
     * due. */
    if (search->ticks_left == 0 || !b->hooks->find_work(b, &search->suspect)) *search = (struct search){0};
}

void background_tick(struct background *b, bool follows_skip)
{
    b->tick_ns = b->time_ns;
    if (b->state->search.ticks_left != 0 || follows_skip) {
        background_search(b, follows_skip);
        return;
    }

    for (unsigned i = 0; i < TICK_WORK_MAX && b->hooks->has_budget(b) && b->hooks->find_work(b, NULL); i++)
        b->hooks->do_work(b, false);
}

/* --- rewinds of log time --- */

void rewinds_add(struct rewinds *rewinds, struct rewind rewind)
{
    /* In a full list, the last two count as one larger rewind. */
    if (rewinds->count == REWINDS_MAX) rewind.from_ns = MAX(rewind.from_ns, rewinds->items[REWINDS_MAX - 1].from_ns);

    rewinds->count = MIN(rewinds->count + 1, REWINDS_MAX);
    rewinds->items[rewinds->count - 1] = rewind;
}

void rewinds_remove_first(struct rewinds *rewinds)
{
    lk_assert(rewinds->count > 0);

    rewinds->count--;
    memmove(rewinds->items, rewinds->items + 1, rewinds->count * sizeof *rewinds->items);
    rewinds->items[rewinds->count] = (struct rewind){0};
}

bool rewind_affects(const struct rewind *rewind, struct slice mark)
{
    uint64_t position;
    if (mark.size != sizeof position) return true;

    memcpy(&position, mark.data, sizeof position);
    return position < rewind->position;
}

/* Suppose that the leader's clock was a year ahead and has been corrected. A timer that was set meanwhile is now a
 * year away, but the state does not say which timers those are. So a timer is moved only if it would otherwise wait
 * longer than its period, and more than twice the time that it had left. */
uint64_t rewind_due_ns(const struct rewind *rewind, uint64_t due_ns, uint64_t period_ns)
{
    uint64_t old_ns = rewind->from_ns;
    uint64_t now_ns = rewind->to_ns;
    uint64_t left_ns = due_ns > old_ns ? due_ns - old_ns : 0;
    if (due_ns == NEVER || due_ns <= now_ns || left_ns >= old_ns - now_ns) return due_ns;

    uint64_t wait_ns = 2 * left_ns > period_ns ? 2 * left_ns : period_ns;
    return wait_ns < due_ns - now_ns ? now_ns + wait_ns : due_ns;
}
