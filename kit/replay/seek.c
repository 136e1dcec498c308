/* SPDX-License-Identifier: Apache-2.0 */
/* seek.c - see seek.h.
 *
 * An invariant may scan the whole state, so checking after every command of a long log is too slow. A *pass* replays
 * an interval and checks once every `distance` commands. When a check fails, the offending command lies between the
 * last good check and the failed one, and further passes repeat only that interval with shorter distances. */
#include "kit/replay/seek.h"

#include <sys/param.h>

enum { SEEK_FAR_COMMANDS = 1000000 };

/* A pass that narrows a range down spends about NARROWING_NS on checks. */
enum { NARROWING_NS = 1000000000, NARROWING_CHECKS_MIN = 8 };

int replay_seek(struct replay *r, const struct archive_range *range, log_position position)
{
    /* Choose the latest usable snapshot. A snapshot contains the effects of the build that ran and of all earlier
     * skips, so a substitute build or an unskipped command needs an earlier one. */
    log_position latest = position;
    if (r->substitute != NULL)
        latest = 0;
    else if (r->unskipped != 0)
        latest = MIN(position, r->unskipped);
    backup_plan_begin_before(r->plan, range, (struct backup_until){BACKUP_UNTIL_POSITION, latest});

    /* A state machine cannot run backwards. For a distant target, restoring a later snapshot saves time. */
    const bool is_far = position > r->position + SEEK_FAR_COMMANDS && strcmp(r->planned.text, r->plan->base.text) != 0;
    const bool restarts = r->child->pid == 0 || position < r->position || is_far;
    int rc = restarts ? replay_start(r) : 0;

    r->checks_invariant = false;
    r->orders.answers = false;
    r->orders.watches = CHILD_WATCHES_NOTHING;
    for (r->has_arrived = false; rc == 0 && !r->has_arrived;) rc = replay_advance(r, position);
    return rc;
}

int invariant_run_pass(struct replay *r, const struct archive_range *range, struct invariant_pass *pass)
{
    int rc = replay_seek(r, range, pass->held + 1);
    r->checks_invariant = true;
    r->orders.check_distance = pass->distance;
    pass->broken.position = 0;

    for (r->has_arrived = false; rc == 0 && !r->has_arrived && pass->broken.position == 0;) {
        rc = replay_advance(r, pass->until);
        if (rc != 0) break;

        const bool has_invariant = r->child->machine->info.has_invariant;
        pass->checks = r->child->page->checks;
        pass->broken = r->child->state.broken;

        /* Clamp the child's claims to the commands that were applied. A version without an invariant always passes. */
        const log_position last = r->position - 1;
        pass->broken.position = MIN(pass->broken.position, last);
        pass->held = has_invariant ? MIN(MAX(pass->held, pass->checks.held), last) : last;
        pass->has_invariant |= has_invariant;
        pass->has_left_out |= pass->checks.left_out != 0;
    }
    return rc;
}

int invariant_narrow_down(struct replay *r, const struct archive_range *range, struct invariant_pass *pass)
{
    int rc = 0;
    while (rc == 0 && pass->broken.position > pass->held && pass->checks.left_out > pass->held && pass->distance != 1) {
        /* Spend a bounded time on checks, but at least halve the distance, so that the search terminates. */
        const uint64_t checks = MAX(NARROWING_CHECKS_MIN, NARROWING_NS / MAX(pass->checks.last_ns, 1));
        const uint64_t distance = 1 + (pass->broken.position - pass->held) / checks;
        pass->distance = pass->distance != 0 ? MIN(distance, pass->distance / 2) : distance;

        pass->until = pass->broken.position + 1;
        rc = invariant_run_pass(r, range, pass);
    }
    return rc;
}
