/* SPDX-License-Identifier: Apache-2.0 */
/* catch_up.c - see catch_up.h.
 *
 * The live watch and the replay take turns, and each starts at the bookmark at which the other has stopped. Events
 * have the same bookmarks in both, so each is printed once. The backup lags behind the cluster, so the members may
 * reject the bookmark several times before the replay has come close enough. */
#include "cli/client/catch_up.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/text.h"
#include "base/units.h"
#include "kit/replay/event_replay.h"
#include "lockstep/errors.h"

enum { CATCH_UP_POLL_MS = 200 };

/* A base can arrive before the log that leads to it, so missing entries count as a gap only after this time. */
#define CATCH_UP_STALL_NS (5 * NS_PER_SECOND)

/* Large. There is one watch in a process. */
static struct catch_up {
    struct follow *follow;
    struct lockstep_watch_options options;
    bool is_behind;
    uint64_t grown_ns; /* when the replay last found new commands */
    struct event_replay events;
} catch_up;

static bool catch_up_should_continue(void *context)
{
    const struct catch_up *state = context;
    return follow_should_continue(state->follow) && cli_now_ns() < state->follow->end_ns;
}

/* Pass on a replayed event, if a member would have sent it. */
static void catch_up_on_event(void *context, const struct lockstep_event *event)
{
    const struct catch_up *state = context;
    const struct lockstep_watch_options *options = &state->options;
    struct slice rest = slice_of_bytes(event->name, event->name_bytes);
    if (slice_take(&rest, options->prefix) && (!options->exact || rest.size == 0)) options->event(state->follow, event);
}

/* A member has accepted the bookmark, so the replayed state is no longer needed. */
static void catch_up_on_live(struct follow *follow)
{
    if (!catch_up.is_behind) return;

    catch_up.is_behind = false;
    event_replay_close(&catch_up.events);
    fprintf(stderr, "lockstep: watch: caught up; live from position %" PRIu64 " on\n", follow->start.position);
}

/* Report a wrong directory now, and not on the day on which the backup is needed. */
static int catch_up_check(const struct cli *cli, const char *directory)
{
    struct buffer folders;
    char why[REPLAY_WHY_BYTES];
    const int rc = archive_folders(disk_posix(), directory, &folders, why, sizeof why);
    const bool has_backup = rc == 0 && buffer_count(&folders) > 0;
    buffer_close(&folders);
    if (has_backup) return EXIT_OK;
    return cli_fail(cli, EXIT_USAGE, "--backup", "give the directory that 'lockstep backup follow' writes to",
                    "%s is not a readable continuous backup", directory);
}

/* Wait for the backup to grow. Returns an exit code. */
static int catch_up_wait(struct catch_up *state)
{
    const struct event_replay *events = &state->events;
    const bool has_stalled = cli_now_ns() - state->grown_ns >= CATCH_UP_STALL_NS;
    if (has_stalled && events->has_later_base)
        return cli_fail(state->follow->cli, EXIT_REFUSED, "watch",
                        "'lockstep backup verify --list' shows where the backup continues",
                        "%s: the log has a gap after position %" PRIu64 ", so the events there are lost",
                        events->directory, events->end - 1);

    char trouble[sizeof state->follow->said] = "";
    if (has_stalled)
        text_format(trouble, sizeof trouble,
                    "the backup ends at position %" PRIu64 ", and the members have the events from %" PRIu64
                    " on; check that 'lockstep backup follow' is running",
                    events->end - 1, state->follow->failure.position);
    follow_wait(state->follow, trouble, -1, CATCH_UP_POLL_MS);
    return EXIT_OK;
}

/* Print the events that the backup has after the live watch's bookmark, and move follow->start past them. Returns an
 * exit code. */
static int catch_up_replay(struct catch_up *state)
{
    struct follow *follow = state->follow;
    struct event_replay *events = &state->events;
    if (!state->is_behind) {
        fprintf(stderr, "lockstep: watch: position %" PRIu64 " is no longer kept; catching up from %s\n",
                follow->next.position, events->directory);
        state->is_behind = true;
        events->next = follow->next;
        events->end = 0;
    }

    const log_position end_before = events->end;
    const int rc = event_replay_run(events);
    follow->start = events->next;
    if (!catch_up_should_continue(state)) return EXIT_OK; /* Ctrl-C also ends the state machine's process */

    if (rc == LOCKSTEP_ECORRUPT) return cli_fail(follow->cli, EXIT_DIVERGED, "watch", "", "%s", events->why);
    if (rc != 0) return cli_fail(follow->cli, EXIT_REFUSED, "watch", "", "%s", events->why);

    follow->next = events->next;
    if (follow->polled != NULL) follow->polled(follow);
    if (events->end == end_before) return catch_up_wait(state);

    state->grown_ns = cli_now_ns();
    return EXIT_OK;
}

int catch_up_watch(struct follow *follow, struct lockstep_client *client, struct lockstep_watch_options options,
                   const char *directory)
{
    struct catch_up *state = &catch_up;
    state->follow = follow;
    state->options = options;
    state->events.directory = directory;
    state->events.context = state;
    state->events.event = catch_up_on_event;
    state->events.should_continue = catch_up_should_continue;
    follow->begun = catch_up_on_live;

    int code = catch_up_check(follow->cli, directory);
    while (code == EXIT_OK) {
        follow_watch(follow, client, options);
        if (follow->failure.error != LOCKSTEP_EGONE || !follow_should_continue(follow)) break;

        code = catch_up_replay(state);
        follow->failure.error = 0;
        if (!catch_up_should_continue(state)) break;
    }

    event_replay_close(&state->events);
    return code == EXIT_OK ? follow_watch_exit(follow) : code;
}
