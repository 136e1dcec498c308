/* SPDX-License-Identifier: Apache-2.0 */
/* group.h - what an operator does with a *group*: all shards of one application. No I/O and no clock: the caller provides the
 * calls, which wait for their answers. One thread.
 *
 * No operation keeps anything outside the shards, so each may be interrupted, repeated, or run twice at a time. The functions
 * return 0; or an error of errors.h, or the positive code of a refusal, with the reason and the advice in `why`. */
#ifndef LOCKSTEP_SERVER_SHARDS_GROUP_H
#define LOCKSTEP_SERVER_SHARDS_GROUP_H

#include "lockstep/entity.h"
#include "proto/api/methods.h"
#include "proto/api/shard_map.h"

enum { GROUP_WHY_BYTES = 2048 };

/* Valid until the next call. */
struct group_answer {
    struct word reply;
    const char *why; /* of a failure or a refusal */
    uint64_t cluster_id;
    uint64_t position; /* of a command; 0 for a query */
};

struct group_progress {
    uint32_t moved, planned; /* buckets */
    uint64_t entities;
    bool is_waiting; /* the call comes during a move, and not at its end */
};

/* The active version of a cluster's machine. */
struct group_version {
    char sha256[65], text[160];
};

struct group_env {
    void *context;
    /* Send a request to the cluster at these endpoints. Returns as the functions of this header do. */
    int (*call)(void *context, const char *endpoints, enum pb_kind kind, struct word request, struct group_answer *ret);
    /* Returns as `call` does, but writes group->why itself. */
    int (*version)(void *context, const char *endpoints, struct group_version *ret);
    /* Show the operator a line of the plan, before any bucket moves. */
    void (*announce)(void *context, const char *line);
    /* Wait a millisecond or so. false = the operator has lost the wish to wait. */
    bool (*pause)(void *context);
    void (*progress)(void *context, const struct group_progress *progress);
    /* SH9: show the operator these lines about data that is lost. Returns whether the operator accepts them. */
    bool (*accepts)(void *context, const char *differences);
};

/* What the shards say about a bucket. */
struct group_bucket {
    uint32_t holder; /* the shard with the newest copy; 0 = none */
    bool is_served;  /* by the holder */
    bool is_pinned;  /* at the holder */
    bool is_busy;    /* some shard packs or unpacks the bucket */
    bool is_moving;  /* some shard has the bucket in a state other than away or served */
    uint32_t copies; /* shards that serve the bucket */
    uint64_t epoch;  /* of the holder's copy */
    uint64_t last_epoch, entities;
    uint64_t first_epoch; /* the lowest of the served copies */
};

/* Large; zero it, and set `env`. */
struct group {
    struct group_env env;
    struct shard_map map; /* merged from all shards; self = 0 */
    uint32_t first;       /* the shard that group_read() has asked first, and its cluster id */
    uint64_t first_id;
    struct group_member {
        int error; /* of reading its map; 0 also for a removed shard */
        enum pb_shard_mode mode;
        uint64_t cluster_id; /* that the shard has now */
        /* Set by group_read_marks() and group_raise_marks(), as in MarkState. */
        uint64_t mark, mark_position, last_position, time_ns;
        char version[LOCKSTEP_WORD_BYTES];
        /* For rejoin.c. */
        const char *located; /* the endpoints of group_locate(); NULL = those of the map */
        bool is_given_up, is_held;
    } members[SHARDS_MAX + 1];
    struct group_bucket buckets[BUCKETS]; /* set by group_survey() */
    struct group_answer answer;           /* of the last call */
    union pb_any response;                /* of that call, if it has succeeded */
    struct shard_map scratch;
    char request[SHARD_MAP_BYTES_MAX + 64], encoded_map[SHARD_MAP_BYTES_MAX];
    char why[GROUP_WHY_BYTES];
};

/* Read the map from the cluster at these endpoints, and then from all its shards. A shard that fails only gets an `error`.
 * map.last = 0: the cluster is no shard. Call this before the other functions. */
int group_read(struct group *group, const char *endpoints);
/* Send the request of a method to one shard. */
#define GROUP_CALL(group, number, kind, ...) group_call(group, number, kind, PB_TYPE_OF((__VA_ARGS__)), __VA_ARGS__)
int group_call(struct group *group, uint32_t number, enum pb_kind kind, const struct pb_type *type,
               const void *request);
/* Ask all shards for their buckets. A leaving shard may fail. */
int group_survey(struct group *group);

/* The next four operations change nothing unless the clusters run the same file of the machine, their clocks agree, and the buckets that
 * are to move leave a tenth of each quota free. */

/* Make an empty cluster a shard, or record the present endpoints of a shard.
 * first  the endpoints of the cluster that was read, which becomes shard 1 if it is no shard yet */
int group_add(struct group *group, const char *first, const char *endpoints, uint32_t *ret_number);
/* Move buckets, few at a time, until the active shards have equal numbers of them, and the others none. */
int group_rebalance(struct group *group);
int group_remove(struct group *group, uint32_t number);
/* Move one bucket to a shard, and say whether group_rebalance() must leave the bucket there. */
int group_place(struct group *group, uint32_t bucket, uint32_t number, bool pins);

/* SH16: make a leaving shard active again. */
int group_cancel_removal(struct group *group, uint32_t number);

/* SH10: the two halves of a backup's round, which need no group_read(). The first forgets the map, and reads it anew from the cluster at these
 * endpoints; after an error the map has what was read. ENOTFOUND: the machine has no entities. map.last = 0: the cluster is no shard. */
int group_read_marks(struct group *group, const char *endpoints);
/* After success, the members' positions of the mark are a restore point. EGONE: another backup or a new shard came between; try again. */
int group_raise_marks(struct group *group);

/* SH9: a restored shard is now at these endpoints, which must stay valid. Call this for each such shard, and then group_rejoin(). */
int group_locate(struct group *group, const char *endpoints);
/* Let the restored shards serve again. ECLOSED: the operator has not accepted the differences, and nothing has changed.
 * lost        a shard that does not answer, and is given up; 0 = none
 * ret_differ  the operator has accepted differences */
int group_rejoin(struct group *group, uint32_t lost, bool *ret_differ);

/* --- for the files of this folder --- */

int group_fail(struct group *group, int error, const char *format, ...) __attribute__((format(printf, 3, 4)));
void group_clear_map(struct shard_map *map);
int group_send(struct group *group, const char *endpoints, enum pb_kind kind, const void *request);
/* Read the map of the cluster at these endpoints into group->scratch. */
int group_read_one(struct group *group, const char *endpoints);
void group_read_members(struct group *group);
/* Fails unless every shard that is not leaving has answered. */
int group_check_members(struct group *group);
/* Tell all shards the map, in the order of their numbers. A shard that is leaving or removed may fail. */
int group_spread_map(struct group *group);
/* Calls env.pause(). */
int group_wait(struct group *group);

#endif
