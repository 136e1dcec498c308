/* SPDX-License-Identifier: Apache-2.0 */
/* backup_replay.h - `backup verify --restore`: does with a backup what a node would do at its start, and stores nothing.
 * The backup's code runs in child processes, with the user's privileges. Thread: main. */
#ifndef LOCKSTEP_CLI_DATA_BACKUP_REPLAY_H
#define LOCKSTEP_CLI_DATA_BACKUP_REPLAY_H

#include "lockstep/machine.h"
#include "storage/backup/plan.h"

struct backup_replay {
    bool compared_hash;         /* the restored state has the hash() that the snapshot names */
    uint64_t commands, skipped; /* of the log after the snapshot; `commands` includes the skipped commands */
    unsigned versions;          /* that have run, one after the other */
    struct lockstep_hash hash;  /* of the final state; zero = the machine has none */
};

/* Restore the snapshot of a backup, and apply the log with its versions and its skips.
 * call_timeout_ns  a call into the machine that takes longer counts as hanging
 * ECORRUPT: the machine fails; EABI: a version's file cannot be loaded on this computer; the errors of backup_plan_read().
 * `why` has a sentence for the user. */
int backup_replay(struct backup_plan *backup, uint64_t call_timeout_ns, struct backup_replay *ret, char *why,
                  size_t why_capacity);

#endif
