/* SPDX-License-Identifier: Apache-2.0 */
/* group.h - administrative operations on a *group*: all shards of one application. This module has no I/O and no
 * clock; the caller provides blocking calls in struct group_env. Thread: one.
 *
 * No operation keeps state outside the shards, so each may be interrupted, repeated, or run concurrently.
 * Functions return 0, a negative error of errors.h, or the positive code with which a shard rejected a request. On
 * failure, group->why has the reason and advice. */
#ifndef LOCKSTEP_SERVER_SHARDS_GROUP_H
#define LOCKSTEP_SERVER_SHARDS_GROUP_H

#include "lockstep/entity.h"
#include "proto/api/methods.h"
#include "proto/api/shard_map.h"

enum { GROUP_WHY_BYTES = 2048 };

/* Valid until the next call. */
struct group_answer {
    struct slice reply;
    const char *why; /* the reason for a failure or a rejection */
    uint64_t cluster_id;
    uint64_t position; /* of a command; 0 for a query */
};

struct group_progress {
    uint32_t moved, planned; /* buckets */
    uint64_t entities;
    bool is_waiting; /* a move is still in progress */
};

/* The active version of a cluster's state machine. */
struct group_version {
    char sha256[65], text[160];
};

struct group_env {
    void *context;

    /* Send a request to the cluster at these endpoints. Returns as the functions of this header do. */
    int (*call)(void *context, const char *endpoints, enum pb_kind kind, struct slice request,
                struct group_answer *ret);

    /* Returns as `call` does, but writes group->why itself. */
    int (*version)(void *context, const char *endpoints, struct group_version *ret);

    /* Show the operator a line of the plan, before any bucket moves. */
    void (*announce)(void *context, const char *line);

    /* Sleep for about a millisecond. Returns false if the operation has timed out. */
    bool (*pause)(void *context);

    void (*progress)(void *context, const struct group_progress *progress);

    /* Show the operator which data a rejoin would lose. Returns whether the operator accepts the loss (SH9). */
    bool (*accepts)(void *context, const char *differences);
};

/* The state of a bucket, combined from the records of all shards. */
struct group_bucket {
    uint32_t holder;      /* the shard with the newest copy; 0 = none */
    bool is_served;       /* by the holder */
    bool is_pinned;       /* at the holder */
    bool is_busy;         /* some shard packs or unpacks the bucket */
    bool is_moving;       /* some shard has the bucket in a state other than away or served */
    uint32_t copies;      /* shards that serve the bucket */
    uint64_t epoch;       /* of the holder's copy */
    uint64_t last_epoch;  /* the highest epoch in any record, including those of shards without a copy */
    uint64_t entities;    /* in the holder's copy */
    uint64_t first_epoch; /* the lowest of the served copies */
};

/* The caller's view of all shards. The struct is too large for the stack. Zero the struct, and set `env`. */
struct group {
    struct group_env env;
    struct shard_map map; /* merged from all shards; self = 0 */
    uint32_t first;       /* the shard that group_read() asked first */
    uint64_t first_id;    /* the cluster id that answered as that shard */
    struct group_member {
        int error; /* of reading its map; 0 also for a removed shard */
        enum pb_shard_mode mode;
        uint64_t cluster_id; /* that the shard has now */

        /* Set by group_read_marks() and group_raise_marks(), as in MarkState. */
        uint64_t mark, mark_position, last_position, time_ns;
        char version[LOCKSTEP_WORD_BYTES];

        /* For rejoin.c. */
        const char *located; /* the endpoints of group_locate(); NULL = those of the map */
        bool is_given_up;    /* the operator has declared the shard lost */
        bool is_held;        /* the shard was serving until this rejoin put it on hold */
    } members[SHARDS_MAX + 1];

    struct group_bucket buckets[BUCKETS]; /* set by group_survey() */
    struct group_answer answer;           /* of the last call */
    union pb_any response;                /* of that call, if it has succeeded */

    struct shard_map scratch; /* the map of the shard that was read last */
    char request[SHARD_MAP_BYTES_MAX + 64], encoded_map[SHARD_MAP_BYTES_MAX];
    char why[GROUP_WHY_BYTES];
};

/* Read the map from the cluster at these endpoints, and then from all its shards. A shard that fails only gets an
 * `error`.
 * map.last = 0: the cluster is no shard. Call this before the other functions. */
int group_read(struct group *group, const char *endpoints);

/* Send the request of a method to one shard. */
#define GROUP_CALL(group, number, kind, ...) group_call(group, number, kind, PB_TYPE_OF((__VA_ARGS__)), __VA_ARGS__)
int group_call(struct group *group, uint32_t number, enum pb_kind kind, const struct pb_type *type,
               const void *request);

/* Ask all shards for their buckets. A leaving shard may fail. */
int group_survey(struct group *group);

/* The next four operations first check that the clusters run the same plugin, that their clocks agree, and that the
 * planned moves leave 10% of each quota free. If a check fails, nothing changes. */

/* Make an empty cluster a shard, or record the present endpoints of a shard.
 * first  the endpoints of the cluster that was read, which becomes shard 1 if it is no shard yet */
int group_add(struct group *group, const char *first, const char *endpoints, uint32_t *ret_number);

/* Move buckets, few at a time, until the active shards have equal numbers of them, and the others none. */
int group_rebalance(struct group *group);

/* Move all buckets off a shard, and mark the shard as removed. */
int group_remove(struct group *group, uint32_t number);

/* Move one bucket to a shard, and say whether group_rebalance() must leave the bucket there. */
int group_place(struct group *group, uint32_t bucket, uint32_t number, bool pins);

/* Make a leaving shard active again. A removed shard cannot return (SH16). */
int group_cancel_removal(struct group *group, uint32_t number);

/* The first half of a backup round (SH10): discard the map, and read the map and the marks, starting from the
 * cluster at these endpoints. Needs no group_read(). After an error, the map is partial.
 * Returns ENOTFOUND if the state machine has no entities. map.last is 0 if the cluster is not a shard. */
int group_read_marks(struct group *group, const char *endpoints);

/* The second half: raise all marks. On success, the members' mark positions form a restore point.
 * Returns EGONE if another backup or a new shard interfered; start a new round. */
int group_raise_marks(struct group *group);

/* --- for the operations themselves, here and in extensions/entities/shards --- */

/* Write group->why, and return `error`. */
int group_fail(struct group *group, int error, const char *format, ...) __attribute__((format(printf, 3, 4)));
void group_clear_map(struct shard_map *map);

/* Send a request to the cluster at these endpoints, and decode the reply into group->response. */
int group_send(struct group *group, const char *endpoints, enum pb_kind kind, const void *request);

/* Read the map of the cluster at these endpoints into group->scratch. */
int group_read_one(struct group *group, const char *endpoints);

/* Read and merge the maps of all shards. A failure is recorded in the member's `error`. */
void group_read_members(struct group *group);

/* Fails if the cluster that was read first is no shard, or a restored copy whose map names the original shards. */
int group_check_first(struct group *group);

/* The same, but also fails unless every shard that is not leaving has answered. */
int group_check_members(struct group *group);

/* Tell all shards the map, in the order of their numbers. A shard that is leaving or removed may fail. */
int group_spread_map(struct group *group);

/* Calls env.pause(). */
int group_wait(struct group *group);

#endif
