/* SPDX-License-Identifier: Apache-2.0 */
/* application.h - the figures of a built-in machine that `status`, the page and /metrics show. They are no state.
 * A machine fills the struct when its node asks (O8), so a command pays nothing for them. Times are log time. */
#ifndef LOCKSTEP_STATEMACHINE_APPLICATION_H
#define LOCKSTEP_STATEMACHINE_APPLICATION_H

#include <stdint.h>

#include "lockstep/entity.h"

enum { APPLICATION_QUEUES_MAX = 256 };

struct application_queue {
    char name[LOCKSTEP_WORD_BYTES];
    uint64_t jobs;      /* that are open */
    uint64_t waiting;   /* open jobs that a worker could take now */
    uint64_t failed;    /* these jobs are not open */
    uint64_t oldest_ns; /* since when the oldest open job is open; 0 = none is */
};

struct application_type {
    char name[LOCKSTEP_WORD_BYTES];
    uint64_t entities, stopped;
    uint64_t faults; /* since the machine's process started */
    uint64_t phase_count;
    struct application_phase {
        char name[LOCKSTEP_WORD_BYTES];
        uint64_t entities;
    } phases[LOCKSTEP_PHASES_MAX];
};

struct application {
    struct application_totals {
        uint64_t time_ns;            /* of the last log entry that was applied; set by the runner */
        uint64_t spent_ns;           /* on filling this struct; set by the runner */
        uint64_t bytes, quota_bytes; /* quota 0 = the machine has no figures */
        uint64_t timer_ns;   /* of the next timer that the quota does not hold back; UINT64_MAX = there is none */
        uint64_t is_managed; /* 0 = entities. No bool, because the machine may write any bits here (X1) */
        /* Only for a managed machine: */
        uint64_t keys;
        uint64_t margin_bytes; /* with less free space than this, the quota counts as reached */
        /* Only for entities: */
        uint64_t jobs, failed_jobs; /* also of the queues that are left out */
        uint64_t dead_letters, waiting_messages, pending_replies;
        uint64_t oldest_message_ns; /* since when the first of those messages waits; 0 = none does */
        uint64_t type_count, queue_count, queues_left_out;
    } totals;
    /* By name. If queues are left out, the list has the most urgent of the 4,096 oldest queues. */
    struct application_queue queues[APPLICATION_QUEUES_MAX];
    struct application_type types[LOCKSTEP_TYPES_MAX];
};

#endif
