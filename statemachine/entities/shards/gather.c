/* SPDX-License-Identifier: Apache-2.0 */
/* gather.c - a page of an ordered list whose entities are on several shards.
 *
 * The query visits the shards in turn. Each shard merges the entities of its own buckets into the page so far, and redirects
 * the query with that page added, until all buckets are covered. So a bucket counts once, also if it moves meanwhile.
 *
 *   the page so far   a bit for each covered bucket, in hex · a space · the bound · for each entity: a newline, its place, a
 *                     space and its line
 *
 * A place is an entry of the index, in hex. No entity after the bound was looked at; "-" = there is no bound.
 * Rule, worded in README.md: SH11 lists-across-shards. */
#include "base/text.h"
#include "statemachine/entities/shards/shards.h"

bool gather_begin(struct entities *e, struct gather *gather, struct word page)
{
    struct word head = word_split(&page, '\n'), covered = word_split(&head, ' ');
    gather->bound = head.bytes > 0 ? head : word_of("-");
    gather->lines = page;
    memset(gather->covered, 0, sizeof gather->covered);
    memset(gather->own, 0, sizeof gather->own);
    if (page.bytes > REPLY_BYTES_FULL || gather->bound.bytes > GATHER_PLACE_BYTES_MAX ||
        (covered.bytes > 0 && (covered.bytes != 2 * sizeof gather->covered ||
                               !text_parse_hex(covered.text, covered.bytes, gather->covered))))
        return why_say(e->why, "the text after the query is no page of another shard");
    gather->own_count = 0;
    gather->missing = BUCKET_NONE;
    for (uint32_t bucket = BUCKETS; bucket-- > 0;) {
        if (gather->covered[bucket / 8] >> bucket % 8 & 1) continue;
        gather->own[bucket] = bucket_is_served(e, bucket);
        gather->own_count += gather->own[bucket];
        gather->covered[bucket / 8] |= (uint8_t)(gather->own[bucket] << bucket % 8);
        if (!gather->own[bucket]) gather->missing = bucket;
    }
    return true;
}

/* Whether the first place comes before the second in the list. The bound "-" comes after all places. */
static bool gather_is_before(const struct gather *gather, struct word a, struct word b)
{
    if (word_is(a, "-") || word_is(b, "-")) return !word_is(a, "-");
    int order = memcmp(a.text, b.text, a.bytes < b.bytes ? a.bytes : b.bytes);
    if (order == 0) order = (a.bytes > b.bytes) - (a.bytes < b.bytes);
    return gather->is_reverse ? order > 0 : order < 0;
}

/* The place of the first of these lines; "-" = there is no line. */
static struct word gather_first_place(struct word lines)
{
    return lines.bytes > 0 ? word_before(word_before(lines, '\n'), ' ') : word_of("-");
}

/* Merge both pages into `to`, and return the new bound. */
static struct word gather_merge(struct gather *gather, struct word own, struct word own_bound, struct buffer *to)
{
    struct word bound = gather_is_before(gather, own_bound, gather->bound) ? own_bound : gather->bound, last = bound;
    for (uint64_t count = 0; own.bytes > 0 || gather->lines.bytes > 0; count++) {
        bool is_own = gather->lines.bytes == 0 ||
                      gather_is_before(gather, gather_first_place(own), gather_first_place(gather->lines));
        struct word line = word_split(is_own ? &own : &gather->lines, '\n'), rest = line,
                    place = word_split(&rest, ' ');
        if (gather_is_before(gather, bound, place)) break;
        if ((count > 0 && count == gather->count_max) || buffer_count(to) >= REPLY_BYTES_FULL / 2) return last;
        if (gather->missing == BUCKET_NONE) line = rest;
        buffer_append(to, line.text, line.bytes);
        buffer_append(to, "\n", 1);
        last = place;
    }
    return bound;
}

int32_t gather_end(struct entities *e, struct gather *gather, struct word query, struct word own_bound,
                   char ret_bound[GATHER_PLACE_BYTES_MAX + 1])
{
    struct buffer lines;
    char covered[2 * sizeof gather->covered + 1];
    int32_t code = 0;
    buffer_open(&lines, REPLY_BYTES_FULL); /* so the cursor fits after the lines */
    struct word bound = gather_merge(gather, word_between(e->reply, e->reply_end), own_bound, &lines);
    *(char *)mempcpy(ret_bound, bound.text, bound.bytes <= GATHER_PLACE_BYTES_MAX ? bound.bytes : 0) = 0;
    e->reply_end = e->reply;
    if (gather->missing != BUCKET_NONE) code = shards_refuse_bucket(e, gather->missing);
    if (code == LOCKSTEP_MOVED && gather->own_count > 0) {
        *text_write_hex(covered, gather->covered, sizeof gather->covered) = 0;
        buffer_open(&e->long_reply, LOCKSTEP_REPLY_BYTES_MAX);
        buffer_print(&e->long_reply, "%.*s\n.list %.*s%c%s %s\n", (int)(e->reply_end - e->reply), e->reply,
                     (int)query.bytes, query.text, GATHER_MARK, covered, ret_bound);
        if (buffer_count(&lines) > 0) buffer_append(&e->long_reply, buffer_bytes(&lines), buffer_count(&lines));
    } else if (code == 0 && buffer_count(&lines) > 0) {
        e->reply_end = mempcpy(e->reply, buffer_bytes(&lines), buffer_count(&lines));
    }
    bool is_complete = !lines.incomplete && !e->long_reply.incomplete;
    buffer_close(&lines);
    if (is_complete) return code;
    buffer_close(&e->long_reply);
    e->has_refusal_text = false;
    return REFUSE(e, LOCKSTEP_BAD_SIZE, "the page is too large; ask for fewer entities");
}
