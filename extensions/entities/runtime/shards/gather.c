/* SPDX-License-Identifier: Apache-2.0 */
/* gather.c - a page of an ordered list whose entities are on several shards.
 *
 * An entity's "place" is its position in the list's order. A page's "bound" is the place up to which the page is
 * known to be complete. A bucket is "covered" once a shard has contributed its entities.
 *
 * The query visits the shards in turn. Each shard merges the entities of its own buckets into the page so far, and
 * redirects the query with that page added, until all buckets are covered. So a bucket counts once, even if it moves
 * meanwhile. */
#include <sys/param.h>

#include "extensions/entities/runtime/shards/shards.h"

bool gather_begin(struct entities *e, struct gather *gather, const struct pb_list_request *request)
{
    const struct slice covered = request->gathered.covered;
    *gather = (struct gather){.request = request, .missing = BUCKET_NONE};
    if (covered.size != 0 && covered.size != sizeof gather->covered)
        return reason_format(e->why, "`gathered` is no page of another shard");
    memcpy(gather->covered, covered.data, covered.size);

    /* Counting down leaves the lowest uncovered bucket in `missing`. */
    for (uint32_t bucket = BUCKETS; bucket-- > 0;) {
        if (gather->covered[bucket / 8] >> bucket % 8 & 1) continue;

        gather->own[bucket] = bucket_is_served(e, bucket);
        if (gather->own[bucket]) {
            gather->own_count++;
            gather->covered[bucket / 8] |= (uint8_t)(1 << bucket % 8);
        } else {
            gather->missing = bucket;
        }
    }
    return true;
}

/* Whether the first place comes before the second in the list. An empty bound comes after all places. */
static bool gather_is_before(const struct gather *gather, struct slice a, struct slice b)
{
    if (a.size == 0 || b.size == 0) return a.size != 0;

    int order = memcmp(a.data, b.data, MIN(a.size, b.size));
    if (order == 0) order = (a.size > b.size) - (a.size < b.size);
    return gather->request->reverse ? order > 0 : order < 0;
}

/* Merge both pages into the reply, as a ListResponse if the page is finished, and otherwise as a Gathered. Returns
 * the new bound. */
static struct slice gather_merge(struct entities *e, const struct gather *gather, struct pb_list own,
                                 struct slice own_bound)
{
    const struct pb_gathered *earlier = &gather->request->gathered;

    /* Stop at the earlier of the two bounds. If one shard stopped reading at "f" and the other at "m", the first may
     * still have a "g". Listing the other's "h" would move the cursor past that entity for good. */
    struct slice bound = gather_is_before(gather, own_bound, earlier->bound) ? own_bound : earlier->bound;
    struct slice last = bound;

    struct pb_list lists[2] = {earlier->entities, own};
    struct pb_placed_entity heads[2];
    bool has[2] = {pb_next(&lists[0], &heads[0]), pb_next(&lists[1], &heads[1])};
    for (uint64_t count = 0; has[0] || has[1]; count++) {
        const bool is_own = !has[0] || (has[1] && gather_is_before(gather, heads[1].place, heads[0].place));
        const struct pb_placed_entity *first = &heads[is_own];
        if (gather_is_before(gather, bound, first->place)) break;
        if ((count > 0 && count == gather->request->count) || e->reply_end - e->reply >= REPLY_BYTES_FULL / 2)
            return last;

        if (gather->missing == BUCKET_NONE)
            (void)REPLY(e, &(struct pb_list_response){.entities = PB_ITEMS(&first->entity, 1)});
        else
            (void)REPLY(e, &(struct pb_gathered){.entities = PB_ITEMS(first, 1)});
        last = first->place;
        has[is_own] = pb_next(&lists[is_own], &heads[is_own]);
    }
    return bound;
}

void gather_send_on(struct entities *e, const struct pb_list_request *request)
{
    struct pb_error error;
    char *begin = e->reply_end;
    (void)pb_read(slice_between(e->reply, begin), &error);

    /* Encode the request first: its fields may point into the scratch memory that entities_take_reply() overwrites. */
    e->reply_end = pb_write(begin, request);
    const struct slice both = entities_take_reply(e);
    error.moved.request = slice_between(both.data + (begin - e->reply), both.data + both.size);
    (void)entities_reply_error(e, error);
}

int32_t gather_end(struct entities *e, struct gather *gather, struct slice *bound)
{
    struct pb_gathered own;
    struct pb_list_request next = *gather->request;
    (void)pb_read(entities_take_reply(e), &own);
    *bound = gather_merge(e, gather, own.entities, *bound);
    if (gather->missing == BUCKET_NONE) return 0;

    /* Redirect the client to the owner of an uncovered bucket, with the page so far in the request. */
    (void)REPLY(
        e, &(struct pb_gathered){.covered = {(const char *)gather->covered, sizeof gather->covered}, .bound = *bound});
    (void)pb_read(entities_take_reply(e), &next.gathered);
    int32_t code = shards_refuse_bucket(e, gather->missing);
    if (code == LOCKSTEP_MOVED && gather->own_count > 0) gather_send_on(e, &next);
    return code;
}
