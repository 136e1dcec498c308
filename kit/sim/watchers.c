/* SPDX-License-Identifier: Apache-2.0 */
/* watchers.c - clients that follow the events or the commands, as the RPC Watch does. A watcher reads a little at a
 * time, and continues at another node whenever it likes, also in the middle of a command's events.
 * Rule, defined in README.md: A21 watchers-see-the-truth. */
#include <inttypes.h>
#include <string.h>

#include "kit/sim/workload.h"
#include "kit/sim/world.h"

/* The first prefix matches all events, and the second only some. */
static const char *watchers_prefix(const struct world *world, unsigned number)
{
    if (number == 0) return "";
    return workload_has_entities(world->workload) ? "account/" : "name/";
}

void watchers_hash_event(const struct world *world, struct event_hashes *hashes, struct lockstep_payload name,
                         struct lockstep_payload content)
{
    for (unsigned i = 0; i < SIM_PREFIXES; i++) {
        const char *prefix = watchers_prefix(world, i);
        if (name.count >= strlen(prefix) && memcmp(name.bytes, prefix, strlen(prefix)) == 0)
            hashes->of[i] = trace_hash(trace_hash(hashes->of[i], name.bytes, name.count), content.bytes, content.count);
    }
}

/* End the subscription. Keep only the position and the event number, as a real client's bookmark would; the rest of
 * the cursor is specific to one node. */
static void watcher_hang_up(struct world *world, struct watcher *w)
{
    const struct member *m = &world->members[w->node];
    if (w->subscriber.topic != NULL && m->host.node != NULL && w->starts == m->starts)
        topics_unsubscribe(node_watch_view(m->host.node).topics, &w->subscriber);

    w->subscriber = (struct subscriber){.cursor = w->subscriber.cursor};
    w->subscriber.cursor.edition = w->subscriber.cursor.offset = 0;
}

static void watcher_begin_at(struct world *world, struct watcher *w, log_position position)
{
    watcher_hang_up(world, w);
    const char *prefix = watchers_prefix(world, w->prefix);
    w->subscriber.cursor = (struct history_cursor){.commands = w->subscriber.cursor.commands,
                                                   .prefix = {(const uint8_t *)prefix, strlen(prefix)},
                                                   .position = position};
    w->checked = position - 1;
    w->seen = (struct event_hashes){{0}};
    w->seen_count = 0;
}

/* Record that a client has seen this command's result, so no later machine change may revoke the result (A15). */
static void watcher_has_seen(struct world *world, log_position position)
{
    if (checks_events_of(world, position) != NULL && world->shown.position < position) world->shown.position = position;
}

/* The node claims that the watcher has received everything before `next`. Compare each position up to there with the
 * truth, including positions for which nothing was received. */
static void watcher_check_up_to(struct world *world, struct watcher *w, log_position next)
{
    if (next <= w->checked)
        world_violated(world, "A21: n%u takes a watcher back to position %" PRIu64, w->node + 1, next);

    while (w->checked + 1 < next) {
        const struct event_hashes *truth = checks_events_of(world, ++w->checked);
        const uint64_t expected_hash = truth != NULL ? truth->of[w->prefix] : 0;
        const bool is_complete = w->subscriber.cursor.commands ? w->seen_count == 1 : w->seen.of[0] == expected_hash;
        if (!is_complete)
            world_violated(world, "A21: a watcher at n%u has %u items of position %" PRIu64 ", and not the true ones",
                           w->node + 1, w->seen_count, w->checked);

        watcher_has_seen(world, w->checked);
        w->seen = (struct event_hashes){{0}};
        w->seen_count = 0;
    }
}

/* Check that a watched command has the outcome and the reply that the replicas produced. */
static void watcher_check_command(struct world *world, const struct history_item *item)
{
    const struct command_record *record = &item->record;
    log_position position = record->head.position;
    bool is_applied = record->error == 0 && (command_is_for_machine(record->kind) || command_is_tick(record->kind));

    /* The runner itself rejects a call of the stubs, which no state machine sees. */
    if (is_applied && record->kind == COMMAND_CALL && stubs_sent(item->name)) {
        if (record->code != LOCKSTEP_GRPC_UNIMPLEMENTED)
            world_violated(world, "A21: a watcher is told the wrong code %d of position %" PRIu64, record->code,
                           position);
        is_applied = false;
    }

    if (is_applied != (checks_events_of(world, position) != NULL) ||
        (machine_changes_skip_position(world, position) && record->error != LOCKSTEP_ESKIPPED))
        world_violated(world, "A21: a watcher is told the wrong outcome %d of position %" PRIu64, record->error,
                       position);

    if (is_applied)
        checks_told(world, position, record->index,
                    checks_command_hash(record->kind, record->session, record->seq, item->name.bytes, item->name.count),
                    record->code, item->content.bytes, item->content.count);
}

static void watcher_take(struct world *world, struct watcher *w, const struct history_item *item)
{
    log_position position = item->record.head.position;
    watcher_check_up_to(world, w, position);
    if (w->subscriber.cursor.commands)
        watcher_check_command(world, item);
    else if (checks_events_of(world, position) == NULL)
        world_violated(world, "A21: n%u shows an event of position %" PRIu64 ", which is skipped or not applied",
                       w->node + 1, position);

    watcher_has_seen(world, position);
    watchers_hash_event(world, &w->seen, item->name, item->content);
    w->seen_count++;
    world->counts[COUNT_WATCHED]++;
}

/* Read and check a random amount from the watcher's node. Returns whether the node believes that it is up to date. */
static bool watcher_read(struct world *world, struct watcher *w)
{
    struct member *m = &world->members[w->node];
    struct history_item item;
    if (m->host.node == NULL || world_paused(m)) return false;

    if (w->starts != m->starts) watcher_hang_up(world, w);
    w->starts = m->starts;
    struct node_watch_view view = node_watch_view(m->host.node);
    if (w->subscriber.topic == NULL && !topics_subscribe(view.topics, &w->subscriber)) return false;

    /* Random budgets make a read stop anywhere, even between the events of one command. */
    topics_work(view.topics, view.last, &(int64_t){INT64_C(64) << random_below(&world->random, 16)});
    int64_t budget = INT64_C(64) << random_below(&world->random, 16);
    int rc;
    while ((rc = topics_next(view.topics, &w->subscriber, view.last, &budget, &item)) == 1)
        watcher_take(world, w, &item);
    topics_wait(view.topics, &w->subscriber, view.last);

    trace_event(&world->trace, world->now_ns, m->i, TRACE_WATCHED, (uint64_t)(w - world->watchers),
                w->subscriber.cursor.position, w->subscriber.cursor.number, view.last, (uint64_t)(int64_t)rc);
    watcher_check_up_to(world, w, w->subscriber.cursor.position);
    if (rc == LOCKSTEP_EGONE)
        watcher_begin_at(world, w, history_oldest(topics_history(view.topics), w->subscriber.cursor.commands));
    return view.is_current;
}

void watchers_work(struct world *world)
{
    struct random *r = &world->random;
    struct watcher *w = &world->watchers[random_below(r, world->watcher_count)];
    world->watchers_due_ns = world->now_ns + random_between(r, SIM_US, 20 * SIM_MS);

    if (w->incarnation != world->incarnations || (!world->clients_rest && random_chance(r, 1, 500)))
        watcher_begin_at(world, w, 1 + random_below(r, checks_applied_last(world) + 1));
    w->incarnation = world->incarnations;

    /* Switch nodes now and then, and sooner if this node is behind. */
    const bool is_current = watcher_read(world, w);
    if (!random_chance(r, 1, is_current ? 20 : 10)) return;
    watcher_hang_up(world, w);
    w->node = (unsigned)random_below(r, world->plan.nodes);
}

bool watchers_are_caught_up(const struct world *world)
{
    for (unsigned i = 0; i < world->watcher_count; i++)
        if (world->watchers[i].checked < checks_applied_last(world)) return false;
    return true;
}

void watchers_open(struct world *world)
{
    const bool wants_watchers = world->hooks != NULL && world->hooks->wants_watchers;
    if (wants_watchers || workload_has_entities(world->workload))
        world->watcher_count = (unsigned)random_below(&world->random, SIM_WATCHERS_MAX + 1);
    world->watchers_due_ns = world->watcher_count != 0 ? world->now_ns : SIM_NEVER;

    for (struct watcher *w = world->watchers; w < world->watchers + world->watcher_count; w++) {
        w->subscriber.cursor.commands = random_chance(&world->random, 1, 3);
        w->prefix = w->subscriber.cursor.commands ? 0 : (unsigned)random_below(&world->random, SIM_PREFIXES);
        watcher_begin_at(world, w, 1);
    }
}
