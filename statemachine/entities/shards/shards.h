/* SPDX-License-Identifier: Apache-2.0 */
/* shards.h - the commands and queries by which clusters become shards, exchange messages and move buckets. */
#ifndef LOCKSTEP_STATEMACHINE_ENTITIES_SHARDS_SHARDS_H
#define LOCKSTEP_STATEMACHINE_ENTITIES_SHARDS_SHARDS_H

#include "statemachine/entities/records/scope.h"
#include "statemachine/entities/actors/actors.h"

/* --- shards.c --- */

/* In a restore: after the metadata, and after the rows. false = the rows are corrupt, or memory has run out. */
void shards_share_order(struct entities *e);
bool shards_restore(struct entities *e);
void entities_publish_shards(void *machine, _Atomic uint64_t *last, _Atomic uint32_t *served_epochs);
struct application_shard shards_report(const struct entities *e);
verb_function shards_join, shards_learn, shards_pause, shards_resume, shards_describe, shards_describe_map,
    shards_list_buckets, shards_tell_secret, shards_list_tasks, shards_gossip, shards_news;

/* --- delivery.c --- */

verb_function outbox_deliver, outbox_deliver_broken;

/* --- chunks.c. These functions need e->shards, and change a bucket that their caller stores. --- */

enum { ITEM_BYTES_MAX = LINE_BYTES_MAX + 8192, CHUNK_BYTES_MAX = 112 << 10 };

/* One step each. They return true when nothing is left to do. */
bool chunks_pack(struct entities *e, uint32_t number, struct bucket *bucket);
bool chunks_unpack(struct entities *e, uint32_t number, struct bucket *bucket);
bool chunks_drop(struct entities *e, uint32_t number, struct bucket *bucket);
/* Empty = there is no such chunk. Valid until the next change of any row. */
struct word chunks_find(const struct entities *e, uint32_t bucket, uint32_t index);
/* Whether another shard's chunk can be unpacked into this bucket. */
bool chunks_are_sound(struct entities *e, uint32_t bucket, struct word chunk);
void chunks_append(struct entities *e, uint32_t number, struct bucket *bucket, struct word chunk);

/* --- moves.c --- */

/* Do the next step of a move. Needs e->shards->busy_count > 0. */
void moves_step(struct entities *e);
verb_function moves_give, moves_read_chunk, moves_import, moves_import_broken, moves_settle, moves_assign;

/* --- gather.c --- */

enum { GATHER_PLACE_BYTES_MAX = 4096 };

/* A shard's step in gathering a page. */
struct gather {
    bool is_reverse; /* the caller sets these two */
    uint64_t count_max;
    struct word bound, lines; /* of the page so far */
    uint8_t covered[BUCKETS / 8];
    bool own[BUCKETS]; /* the buckets that this step covers */
    uint32_t own_count;
    uint32_t missing; /* a bucket that is left for a later step; BUCKET_NONE = none is */
};

/* page  the page so far, which is input; may be empty. false = the text is no page. */
bool gather_begin(struct entities *e, struct gather *gather, struct word page);
/* The reply has a line with its place for each own entity, up to own_bound. Merge those lines into the page. Returns 0 if the
 * reply is now the finished page, without places; or the refusal that sends the query on.
 * query  the text after ".list" */
int32_t gather_end(struct entities *e, struct gather *gather, struct word query, struct word own_bound,
                   char ret_bound[GATHER_PLACE_BYTES_MAX + 1]);

#endif
