/* SPDX-License-Identifier: Apache-2.0 */
/* application.h - the figures of a built-in machine that `status`, the page and /metrics show. They are no state.
 * A machine fills the struct when its node asks (O8), so a command pays nothing for them. Times are log time. */
#ifndef LOCKSTEP_STATEMACHINE_APPLICATION_H
#define LOCKSTEP_STATEMACHINE_APPLICATION_H

#include <stdint.h>

#include "lockstep/entity.h"

enum { APPLICATION_QUEUES_MAX = 256, APPLICATION_SHARDS_MAX = 64 };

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

/* A cluster as one of several shards. */
struct application_shard {
    uint64_t number;  /* 0 = the cluster is no shard */
    uint64_t shards;  /* that this shard knows, without removed ones */
    uint64_t mode;    /* enum shard_mode */
    uint64_t buckets; /* that this shard serves */
    uint64_t moves;   /* buckets that are leaving or arriving */
    uint64_t move_ns; /* since when the oldest of them is in its present state; 0 = none moves */
    uint64_t outbox_messages, outbox_bytes;
    uint64_t outbox_ns; /* since when some bucket has confirmed none of its messages; 0 = the outbox is empty */
};

/* A shard as the map of this shard has it. */
struct application_map_row {
    uint32_t number, buckets;
    char endpoints[248]; /* the first members, as many as fit */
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
        struct application_shard shard;
        uint64_t group, shard_status, map_row_count; /* as in base/shard_map.h; the status is this shard's */
    } totals;
    /* By name. If queues are left out, the list has the most urgent of the 4,096 oldest queues. */
    struct application_queue queues[APPLICATION_QUEUES_MAX];
    struct application_type types[LOCKSTEP_TYPES_MAX];
    struct application_map_row map_rows[APPLICATION_SHARDS_MAX]; /* the lowest numbers, without removed shards */
};

#endif
