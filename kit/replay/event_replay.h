/* SPDX-License-Identifier: Apache-2.0 */
/* event_replay.h - recomputes the events after a bookmark from a continuous backup, and follows that backup as it
 * grows. Thread: main. */
#ifndef LOCKSTEP_KIT_REPLAY_EVENT_REPLAY_H
#define LOCKSTEP_KIT_REPLAY_EVENT_REPLAY_H

#include "kit/replay/backup_replay.h"

/* Large. Zero the struct, and set the first group of members. */
struct event_replay {
    const char *directory;
    struct lockstep_bookmark next; /* of the next event to deliver; a cluster_id of 0 accepts any cluster */
    void *context;
    void (*event)(void *context, const struct lockstep_event *event); /* the event is valid only during the call */
    bool (*should_continue)(void *context);

    /* Results. */
    log_position end;    /* after the last command that was replayed */
    bool has_later_base; /* the backup continues after `end`, but the log in between is missing, at least for now */
    char why[REPLAY_WHY_BYTES];

    struct backup_plan plan;
    struct replay replay;
    struct child_process child;
    struct entry_base base; /* from which the running state machine was restored */
    raft_index last;        /* the end of the gapless log after `base` */
};

/* Deliver the events that the backup has now, and move events->next past them. The state machine keeps running, so the
 * next call applies only the entries that are new by then.
 * Returns 0, also if should_continue() has ended the work. After an error, events->why has a message for the user:
 * EGONE     the bookmark is before the backup
 * EFOREIGN  the backup is of another cluster
 * ECORRUPT  the replay does not lead to the state that the cluster had; or as in backup_replay.h
 * and the other errors of backup_plan_open() and backup_replay.h. */
int event_replay_run(struct event_replay *events);

/* Stop the state machine, and free its memory. event_replay_run() may be called again, with any bookmark. */
void event_replay_close(struct event_replay *events);

#endif
