/* SPDX-License-Identifier: Apache-2.0 */
/* shards.h - the commands and queries by which clusters become shards, exchange messages and move buckets. */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_SHARDS_SHARDS_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_SHARDS_SHARDS_H

#include "extensions/entities/runtime/actors/actors.h"

/* --- shards.c --- */

/* Rebuild the caches after a restore. false = the rows are corrupt, or memory has run out. */
bool shards_restore(struct entities *e);
void entities_publish_shards(void *machine, _Atomic uint64_t *last, _Atomic uint32_t *served_epochs);
struct application_shard shards_report(const struct entities *e);

/* Call this before each command of a fenced shard, while e->position is that of the command before. */
void shards_note_fence(struct entities *e);

/* The methods of shards.proto. */
int32_t shards_describe_map(struct entities *e);
int32_t shards_describe(struct entities *e);
int32_t shards_list_buckets(struct entities *e, struct pb_bucket_range range);
int32_t shards_tell_secret(struct entities *e);
int32_t shards_join(struct entities *e, const struct pb_join_request *request);
int32_t shards_describe_mark(struct entities *e);
int32_t shards_mark_for_backup(struct entities *e, uint64_t mark);
int32_t shards_describe_history(struct entities *e);
int32_t shards_hold(struct entities *e);
int32_t shards_release(struct entities *e, uint64_t cluster_id);
int32_t shards_fence(struct entities *e, struct pb_fence_request request);
int32_t shards_list_tasks(struct entities *e, uint64_t turn);
int32_t shards_gossip(struct entities *e);
int32_t shards_compare(struct entities *e, const struct pb_shard_map *message);
int32_t shards_learn(struct entities *e, const struct pb_shard_map *message, bool is_from_operator);
int32_t shards_publish(struct entities *e, struct slice endpoints);

/* --- delivery.c --- */

int32_t outbox_deliver(struct entities *e, const struct pb_batch *batch);

/* --- chunks.c. These functions need e->shards, and change a bucket that their caller stores. --- */

enum { ITEM_BYTES_MAX = LINE_BYTES_MAX + 8192, CHUNK_BYTES_MAX = 112 << 10 };

/* One step each. They return true when nothing is left to do. */
bool chunks_pack(struct entities *e, uint32_t number, struct bucket *bucket);
bool chunks_unpack(struct entities *e, uint32_t number, struct bucket *bucket);
bool chunks_drop(struct entities *e, uint32_t number, struct bucket *bucket);

/* Empty = there is no such chunk. Valid until the next search for a system row. */
struct slice chunks_find(const struct entities *e, uint32_t bucket, uint32_t index);

/* Whether another shard's chunk can be unpacked into this bucket. */
bool chunks_are_sound(struct entities *e, uint32_t bucket, struct slice chunk);
void chunks_append(struct entities *e, uint32_t number, struct bucket *bucket, struct slice chunk);

/* --- moves.c --- */

/* Do the next step of a move. Needs e->shards->busy_count > 0. */
void moves_step(struct entities *e);
int32_t moves_give(struct entities *e, struct pb_list moves);
int32_t moves_pin(struct entities *e, struct pb_pin_request request);
int32_t moves_read_chunk(struct entities *e, struct pb_chunk_id id);
int32_t moves_import(struct entities *e, const struct pb_offer *offer);
int32_t moves_settle(struct entities *e, const struct pb_settlement *settlement);
int32_t moves_assign(struct entities *e, struct pb_bucket_owner wanted);

/* --- gather.c --- */

/* A shard's step in gathering a page. */
struct gather {
    const struct pb_list_request *request; /* with the page so far, which is untrusted */
    uint8_t covered[BUCKETS / 8];
    bool own[BUCKETS]; /* the buckets that this step covers */
    uint32_t own_count;
    uint32_t missing; /* a bucket that is left for a later step; BUCKET_NONE = none is */
};

/* false = the request has no valid page. */
bool gather_begin(struct entities *e, struct gather *gather, const struct pb_list_request *request);

/* The reply is a Gathered with the own entities up to *bound. Merge them into the page. Returns 0 if the reply is
 * now the finished page, whose bound is *bound; or the rejection that sends the request on. */
int32_t gather_end(struct entities *e, struct gather *gather, struct slice *bound);

/* Add the request for the next shard to a rejection LOCKSTEP_MOVED. */
void gather_send_on(struct entities *e, const struct pb_list_request *request);

#endif
