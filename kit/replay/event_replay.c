/* SPDX-License-Identifier: Apache-2.0 */
/* event_replay.c - see event_replay.h.
 *
 * A *segment* is the log between two bases of the backup, or after the newest one. The log does not record that an
 * operator has kept one member's state (D9), but the backup then gets a new base, which the earlier log does not lead
 * to. A segment is therefore replayed twice: first to compare its final hash with the next base, and then for its
 * events. The newest segment has nothing to be compared with until another base arrives. */
#include "kit/replay/event_replay.h"

#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "lockstep/errors.h"

enum { EVENT_REPLAY_STEP_COMMANDS = 1024 }; /* between two calls of should_continue() */

#define EVENT_REPLAY_FAIL(events, error, ...) text_fail(error, (events)->why, sizeof(events)->why, __VA_ARGS__)
#define EVENT_REPLAY_END                      (UINT64_MAX - 1)

/* Pass on the result of a function of backup_replay.h, with its message. */
static int event_replay_result(struct event_replay *events, int rc)
{
    return rc == 0 ? 0 : EVENT_REPLAY_FAIL(events, rc, "%s", events->replay.why);
}

/* --- segments --- */

/* The oldest usable base from entry `first` to entry `last`; NULL = none. */
static const struct archive_base *segment_find_base(const struct archive *archive, raft_index first, raft_index last)
{
    for (size_t i = 0; i < archive_base_count(archive); i++) {
        const struct archive_base *base = &archive_bases(archive)[i];
        if (base->snapshot.index < first || base->snapshot.index > last) continue;
        if (!base->has_old_runtime && !archive_base_is_outdated(archive, base)) return base;
    }
    return NULL;
}

/* The base that ends the segment of `base`; NULL = the segment is the newest. */
static const struct archive_base *segment_end(const struct event_replay *events, const struct archive_base *base)
{
    return segment_find_base(&events->plan.archive, base->snapshot.index + 1, events->last);
}

/* Restore a base, and limit the replay to its segment. */
static int segment_start(struct event_replay *events, const struct archive_base *base)
{
    const struct archive_base *end = segment_end(events, base);
    events->plan.base = archive_base_path(&events->plan.archive, base->snapshot.index, base->origin);
    events->plan.end = (struct log_point){end != NULL ? end->snapshot.index : events->last, UINT64_MAX};
    events->base = base->snapshot;
    return event_replay_result(events, replay_start(&events->replay));
}

/* Apply the commands before `until` without collecting their events. */
static int segment_skip(struct event_replay *events, log_position until)
{
    struct replay *replay = &events->replay;
    int rc = 0;
    replay->orders.answers = false;
    replay->has_arrived = replay->position >= until;
    while (rc == 0 && !replay->has_arrived && events->should_continue(events->context))
        rc = replay_advance(replay, until);
    return event_replay_result(events, rc);
}

/* Check that the segment of `base` leads to the state in the base `end`. */
static int segment_verify(struct event_replay *events, const struct archive_base *base, const struct archive_base *end)
{
    int rc = segment_start(events, base);
    if (rc == 0) rc = segment_skip(events, EVENT_REPLAY_END);
    if (rc != 0 || !events->should_continue(events->context)) return rc;

    const struct lockstep_hash replayed = events->child.state.hash;
    rc = segment_start(events, end);
    if (rc != 0 || slice_equals(BYTES_OF(replayed), BYTES_OF(events->child.state.hash))) return rc;

    return EVENT_REPLAY_FAIL(events, LOCKSTEP_ECORRUPT,
                             "the events of commands %" PRIu64 " to %" PRIu64
                             " cannot be reproduced: the replay ends in another state than the cluster had, because "
                             "the state machine was not deterministic, or an operator kept one member's state; to "
                             "continue without them, use --from %" PRIu64,
                             base->snapshot.next_position, end->snapshot.next_position - 1,
                             end->snapshot.next_position);
}

/* --- events --- */

/* Deliver the events of some commands immediately. Those of a whole step may not fit into memory, because a short command
 * can change many rows. */
static void segment_deliver_results(void *context, struct slice results)
{
    struct event_replay *events = context;
    const log_position first = events->next.position;

    for (struct kit_message result; kit_message_take(&results, &result);) {
        struct lockstep_bookmark at = {.cluster_id = events->next.cluster_id};

        for (struct kit_message event; kit_message_take(&result.body, &event); at.number++) {
            /* An event carries only the low 32 bits of its position. */
            at.position = first + (uint32_t)((uint32_t)event.number - (uint32_t)first);
            if (at.position == events->next.position && at.number < events->next.number) continue;

            events->event(events->context, &(struct lockstep_event){.at = at,
                                                                    .name = (const uint8_t *)event.head.data,
                                                                    .name_bytes = event.head.size,
                                                                    .data = (const uint8_t *)event.body.data,
                                                                    .data_bytes = event.body.size});
            events->next = (struct lockstep_bookmark){at.cluster_id, at.position, at.number + 1};
        }
    }
}

/* Deliver the events from the bookmark to the end of the running segment. */
static int segment_deliver(struct event_replay *events)
{
    struct replay *replay = &events->replay;
    int rc = segment_skip(events, events->next.position);
    bool has_more = replay->position == events->next.position;

    replay->orders.answers = true;
    replay->on_results = segment_deliver_results;
    replay->on_results_context = events;
    while (rc == 0 && has_more && events->should_continue(events->context)) {
        const log_position first = replay->position;
        const log_position until = first + EVENT_REPLAY_STEP_COMMANDS;
        rc = event_replay_result(events, replay_advance(replay, until));
        if (rc != 0) break;

        if (replay->position > first)
            events->next = (struct lockstep_bookmark){events->next.cluster_id, replay->position, 0};
        has_more = !replay->has_arrived || replay->position == until;
    }

    events->end = replay->position;
    return rc;
}

/* --- the backup --- */

/* Open the backup, and find the oldest base of the gapless range that has the bookmark. */
static int event_replay_open_plan(struct event_replay *events, const struct archive_base **ret)
{
    const struct archive *archive = &events->plan.archive;
    const struct backup_until bookmark = {BACKUP_UNTIL_POSITION, events->next.position};
    struct archive_range range;

    /* EGONE means a gap after the newest base. The events before that gap are still there. */
    int rc = backup_plan_open(&events->plan, disk_posix(), events->directory,
                              (struct backup_until){BACKUP_UNTIL_END, 0}, NULL, events->why, sizeof events->why);
    if (rc != 0 && (rc != LOCKSTEP_EGONE || archive_base_count(archive) == 0)) return rc;

    const uint64_t cluster_id = archive->cluster_id != 0
                                    ? archive->cluster_id
                                    : archive_bases(archive)[archive_base_count(archive) - 1].cluster_id;
    if (events->next.cluster_id != 0 && events->next.cluster_id != cluster_id)
        return EVENT_REPLAY_FAIL(events, LOCKSTEP_EFOREIGN,
                                 "%s: is the backup of cluster %016" PRIx64 ", but the watch is of cluster %016" PRIx64,
                                 events->directory, cluster_id, events->next.cluster_id);
    events->next.cluster_id = cluster_id;

    rc = backup_plan_choose_range(&events->plan, bookmark, &range, events->why, sizeof events->why);
    if (rc != 0) return rc;

    events->last = range.to.index;
    *ret = segment_find_base(archive, range.from.index, range.to.index);
    if (*ret != NULL && range.from.next_position <= bookmark.value) return 0;
    return EVENT_REPLAY_FAIL(events, LOCKSTEP_EGONE,
                             "%s: position %" PRIu64 " is before the backup, which begins at %" PRIu64
                             "; 'lockstep backup follow --keep' keeps more",
                             events->directory, bookmark.value, range.from.next_position);
}

/* Replay all segments from the one that has the command at `first`, which is not after the bookmark. */
static int event_replay_restart(struct event_replay *events, log_position first)
{
    const struct archive_base *base = NULL;
    event_replay_close(events);
    events->replay =
        (struct replay){.plan = &events->plan, .child = &events->child, .call_timeout_ns = REPLAY_CALL_TIMEOUT_NS};

    int rc = event_replay_open_plan(events, &base);
    while (rc == 0 && base != NULL && events->should_continue(events->context)) {
        const struct archive_base *end = segment_end(events, base);
        if (end != NULL && first < end->snapshot.next_position) rc = segment_verify(events, base, end);

        const bool has_events = end == NULL || events->next.position < end->snapshot.next_position;
        if (rc == 0 && has_events) rc = segment_start(events, base);
        if (rc == 0 && has_events) rc = segment_deliver(events);
        base = end;
    }
    return rc;
}

static bool event_replay_has_later_base(const struct event_replay *events)
{
    return segment_find_base(&events->plan.archive, events->base.index + 1, UINT64_MAX) != NULL;
}

/* Apply the entries that the backup has gained since the last call. */
static int event_replay_continue(struct event_replay *events)
{
    struct archive *archive = &events->plan.archive;
    const struct archive_path folder = archive->folder;
    archive_close(archive);
    int rc = archive_load(archive, disk_posix(), folder.text, events->why, sizeof events->why);
    if (rc != 0) return rc;

    /* A new base ends the running segment, which must now be verified. A skip or an upgrade needs a new plan. */
    const raft_index last = archive_reach(archive, events->last);
    const struct archive_change *changes = ARCHIVE_ITEMS(struct archive_change, archive->changes);
    const size_t change_count = ARCHIVE_COUNT(struct archive_change, archive->changes);
    const bool has_change =
        last > events->last && change_count > 0 && changes[change_count - 1].is.index > events->last;
    if (has_change || event_replay_has_later_base(events))
        return event_replay_restart(events, events->base.next_position);
    if (last == events->last) return 0;

    events->last = last;
    events->plan.end.index = last;
    rc = event_replay_result(events, replay_extend(&events->replay));
    return rc == 0 ? segment_deliver(events) : rc;
}

int event_replay_run(struct event_replay *events)
{
    const bool is_running = events->child.pid != 0;
    const int rc = is_running ? event_replay_continue(events) : event_replay_restart(events, events->next.position);
    events->has_later_base = rc == 0 && event_replay_has_later_base(events);
    return rc;
}

void event_replay_close(struct event_replay *events)
{
    replay_close(&events->replay);
    backup_plan_close(&events->plan);
    memset(&events->replay, 0, sizeof events->replay);
    memset(&events->plan, 0, sizeof events->plan);
}
