/* SPDX-License-Identifier: Apache-2.0 */
/* seek.h - moves a replay to any position, or to the first command that violates the invariant. Thread: main.
 * `range` is the part of the backup that may be used. All functions return an error of backup_replay.h. */
#ifndef LOCKSTEP_KIT_REPLAY_SEEK_H
#define LOCKSTEP_KIT_REPLAY_SEEK_H

#include "kit/replay/backup_replay.h"

/* Move to just before the command at `position`. Turns off invariant checks, answers and watches. */
int replay_seek(struct replay *r, const struct archive_range *range, log_position position);

struct invariant_pass {
    log_position held; /* the invariant held after this command; the pass starts with the next */
    log_position until;
    uint64_t distance; /* see struct child_orders */

    /* Results. */
    bool has_invariant, has_left_out;
    struct child_checks checks; /* of the last version */
    struct broken_invariant broken;
};

/* Replay the commands between pass->held and pass->until, and stop at the first check that fails. */
int invariant_run_pass(struct replay *r, const struct archive_range *range, struct invariant_pass *pass);

/* Repeat the interval between the last good check and the failed check, with ever shorter distances between checks,
 * until no command is left out. */
int invariant_narrow_down(struct replay *r, const struct archive_range *range, struct invariant_pass *pass);

#endif
