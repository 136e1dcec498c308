/* SPDX-License-Identifier: Apache-2.0 */
/* machine_changes.c - the committed machine changes, as read from the entries, and the checks that depend on them
 * (A14 to A17, A24, A36, L7). A machine change may be about a command that a replica has applied already, as long as no
 * client has seen a result. The truth then forgets the commands from there on. A state machine is outdated until its
 * node knows that machine change: the checks ignore what such a state machine applies, but not what its node tells
 * clients.
 *
 * A *machine change* is a log entry that skips a command or switches the state machine's version. The change
 * *reaches back* if it takes effect before its own entry. For example, the leader crashes on command 100 and later
 * commits a skip, while one follower has applied 100 successfully. That follower must discard its state. This is
 * safe only if no client saw the result, so world->shown tracks the furthest result that any client has seen. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "server/node/layers.h"
#include "kit/sim/world.h"

struct known_change {
    struct machine_change is; /* as the log records the change */
    log_position position;    /* the skipped command, or the version's first command */
    bool reaches_back;        /* takes effect before its own log entry */
    unsigned version;
    struct command_mark mark; /* SKIP */
    uint64_t copy_hash;       /* not 0: the checks_command_hash() of a later command with the same bytes (X7) */
};

/* No running member may be unable to read the committed format level (U10). */
void machine_changes_check_level(struct world *world, const struct configuration *committed)
{
    bool is_raised = committed->format_level > world->plan.format_level;
    if (is_raised && !world->admin.is_raised) world->counts[COUNT_FORMAT_RAISES]++;
    world->admin.is_raised = is_raised;

    for (const struct member *m = world->members; m < world->members + world->plan.nodes; m++)
        if (m->host.node != NULL && configuration_find(committed, m->id) != NULL &&
            m->host.node->options.build.levels.max < committed->format_level)
            world_violated(world, "U10: the log has a format level that n%u cannot read", m->i + 1);
}

unsigned machine_changes_version(const struct world *world, log_position position)
{
    for (unsigned i = world->machine_change_count; i-- > 0;)
        if (world->machine_changes[i].is.kind != MACHINE_CHANGE_SKIP && world->machine_changes[i].position <= position)
            return world->machine_changes[i].version;
    return 0;
}

/* The machine change that skips this position, or this command of a session; NULL = none. A command that only repeats
 * an applied command keeps that command's answer. */
static const struct known_change *machine_changes_find_skip(const struct world *world, log_position position,
                                                            uint64_t session, uint64_t seq)
{
    for (unsigned i = 0; i < world->machine_change_count; i++) {
        const struct known_change *d = &world->machine_changes[i];
        bool is_copy = session != 0 && d->mark.session == session && d->mark.seq == seq;
        if (d->is.kind != MACHINE_CHANGE_SKIP || (d->position != position && !is_copy)) continue;
        if (d->copy_hash == 0 || d->mark.session == 0 || !checks_was_applied(world, d->copy_hash, d->position))
            return d;
    }
    return NULL;
}

bool machine_changes_skip_position(const struct world *world, log_position position)
{
    const struct known_change *d = machine_changes_find_skip(world, position, 0, 0);
    return d != NULL && (d->copy_hash == 0 || d->mark.session == 0); /* the session of a copy may have ended */
}

/* A majority must have stored a version before the log names that version (U2). Checked only in seeds that take away
 * neither files nor members. */
static void machine_changes_check_stored(struct world *world, unsigned version)
{
    unsigned stored = 0;
    if (world->plan.fault_ns[FAULT_VERSION_FILE] != 0 || world->plan.fault_ns[FAULT_MEMBERS] != 0) return;

    for (unsigned i = 0; i < world->plan.listed; i++) stored += defects_file_is_intact(&world->members[i], version);
    if (stored <= world->plan.listed / 2)
        world_violated(world, "U2: the log names version %u, which no majority has stored", version + 1);
}

static void machine_changes_add(struct world *world, struct known_change d)
{
    world->machine_changes = realloc(world->machine_changes, (world->machine_change_count + 1) * sizeof d);
    lk_assert(world->machine_changes != NULL);
    world->machine_changes[world->machine_change_count++] = d;
}

/* A skip also covers identical commands that the same client sent again before the skip was decided. Find those
 * copies in the log, up to the change's entry or the next version, and record a skip for each (X7). */
static void machine_changes_add_copies(struct member *m, const struct machine_record *record, struct known_change d)
{
    struct command_view skipped = {.position = 0}, view;
    d.reaches_back = false;

    for (raft_index index = d.is.at.index; index < d.is.index; index++) {
        struct entry_header header;
        const uint8_t *entry = checks_entry(m, index, &header);
        if (header.type != ENTRY_COMMANDS) continue;

        for (struct entry_cursor cursor = entry_cursor(entry, &header); entry_cursor_next(&cursor, &view);) {
            if (view.position == d.is.at.position) skipped = view;
            if (view.position <= d.is.at.position) continue;
            if (view.position == record->active_from || !command_is_for_machine(skipped.header.kind)) return;
            if (view.header.kind != skipped.header.kind || view.header.bytes != skipped.header.bytes ||
                strcmp(view.client, skipped.client) != 0 ||
                memcmp(view.payload, skipped.payload, view.header.bytes) != 0)
                continue;

            d.position = view.position;
            d.mark = (struct command_mark){.session = view.header.session, .seq = view.header.seq};
            d.copy_hash =
                checks_command_hash(view.header.kind, d.mark.session, d.mark.seq, view.payload, view.header.bytes);
            machine_changes_add(m->world, d);
        }
    }
}

/* Whether the change alters a result that a client has seen. */
static bool change_revokes(const struct known_change *change, struct log_point shown)
{
    return shown.position >= change->position || shown.index >= change->is.at.index;
}

void machine_changes_commit(struct member *m, const struct machine_record *record)
{
    struct world *world = m->world;
    bool skips = record->newest.kind == MACHINE_CHANGE_SKIP;
    struct known_change d = {.is = record->newest,
                             .position = skips ? record->newest.at.position : record->active_from,
                             .version = world_version_number(world, &record->active.id),
                             .mark = record->skipped[0].mark};

    /* The versions of a state machine without snapshots give the same answers, so they change no result (U6). */
    d.reaches_back = d.is.at.index < d.is.index;
    trace_event(&world->trace, world->now_ns, m->i, TRACE_MACHINE_CHANGE, d.is.kind, d.is.index, d.is.at.index,
                d.position, d.version + 1);
    if (skips && !world->plan.troubles_machine)
        world_violated(world, "the machine fails at position %" PRIu64 ": %s", d.position,
                       fault_text(record->skipped[0].fault).text);

    /* A survivor cannot know whether its last entries were committed, so `recover` commits them all. If the lost
     * majority had replaced a skip among them, its answers are lost with that majority. */
    bool is_adopted = d.is.index <= world->recovered_last;
    bool was_shown =
        change_revokes(&d, world->shown) || (!is_adopted && change_revokes(&d, world->shown_before_recovery));
    if (d.reaches_back && was_shown)
        world_violated(world,
                       "A15: entry %" PRIu64 " changes the log from position %" PRIu64
                       " on, and a client has seen a result",
                       d.is.index, d.position);

    if (d.reaches_back) {
        struct log_point *earlier = &world->shown_before_recovery;
        earlier->index = MIN(earlier->index, d.is.at.index - 1);
        earlier->position = MIN(earlier->position, d.position - 1);
        checks_forget_from(world, d.position);
    }

    if (d.is.kind == MACHINE_CHANGE_VERSION) machine_changes_check_stored(world, d.version);

    enum count count = d.reaches_back ? COUNT_REPAIRS : COUNT_UPGRADES;
    if (d.is.kind == MACHINE_CHANGE_ROLLBACK) count = COUNT_VERSION_ROLLBACKS;
    if (skips) count = COUNT_SKIPS;
    world->counts[count]++;

    machine_changes_add(world, d);
    if (skips) machine_changes_add_copies(m, record, d);
}

void machine_changes_new_incarnation(struct world *world, raft_index kept, raft_index survivor_last)
{
    world->shown.index = MAX(world->shown.index, world->shown_before_recovery.index);
    world->shown.position = MAX(world->shown.position, world->shown_before_recovery.position);

    /* Changes after the last kept entry are lost with the majority, and so are the results that depended on them. */
    if (world->shown.index > kept) world->shown.index = kept;
    while (world->machine_change_count > 0 && world->machine_changes[world->machine_change_count - 1].is.index > kept) {
        const struct known_change *d = &world->machine_changes[--world->machine_change_count];
        if (d->reaches_back) checks_forget_from(world, d->position);
        if (world->shown.index >= d->is.at.index) world->shown.index = d->is.at.index - 1;
    }
    if (world->shown.position > checks_applied_last(world)) world->shown.position = checks_applied_last(world);

    world->shown_before_recovery = world->shown;
    world->shown = (struct log_point){0, 0};
    world->recovered_last = survivor_last;
}

bool machine_changes_outdate(const struct member *m, log_position position)
{
    for (unsigned i = m->world->machine_change_count; i-- > 0;) {
        const struct known_change *d = &m->world->machine_changes[i];
        if (!d->reaches_back || d->position > position) continue;

        const struct child *child = m->host.node->machine->child;
        return node_machine_change_index(&m->host.node->apply) < d->is.index || child == NULL ||
               child_has_ended(child) || child->process != sim_process_self();
    }
    return false;
}

void machine_changes_check_given(const struct member *m, unsigned version, const struct lockstep_command *command)
{
    struct world *world = m->world;
    unsigned named = machine_changes_version(world, command->position);
    if (version != named)
        world_violated(world, "A14: n%u gives position %" PRIu64 " to version %u, and the log names version %u",
                       m->i + 1, command->position, version + 1, named + 1);
    if (machine_changes_find_skip(world, command->position, command->session, command->seq) != NULL)
        world_violated(world, "A16: n%u gives its machine a skipped command at position %" PRIu64, m->i + 1,
                       command->position);
}

void machine_changes_check_answer(struct world *world, uint64_t session, uint64_t seq, const struct reply *answer)
{
    const struct known_change *d = machine_changes_find_skip(world, answer->position, session, seq);
    const bool has_position = d != NULL && (answer->position == 0 || d->position == answer->position);
    const bool is_skipped = has_position && d->mark.session == session && (session == 0 || d->mark.seq == seq);
    if (answer->error == LOCKSTEP_ESKIPPED && !is_skipped)
        world_violated(world,
                       "L7: a client is told that its command was skipped at position %" PRIu64
                       ", and no machine change says so",
                       answer->position);

    if (d != NULL && (answer->error == LOCKSTEP_EREPLIED || (answer->error == 0 && answer->position != 0)))
        world_violated(world, "L7: a client is told that the skipped command %" PRIu64 " was applied", d->position);

    if (answer->error == 0 && world->shown.position < answer->position) world->shown.position = answer->position;
}

void machine_changes_check_alarm(struct member *m)
{
    struct world *world = m->world;
    if (world->diverged == 0 && world->changed_reply == 0)
        world_violated(world, "A8: n%u reports that replicas differ (D1)", m->i + 1);

    /* A snapshot can carry the divergence to other members, and so to a majority. */
    bool is_minority = (world->diverged & (world->diverged - 1)) == 0 && world->plan.fault_ns[FAULT_MEMBERS] == 0;
    bool only_replays =
        world->has_diverged_replay && !world->divergence_has_spread && world->plan.fault_ns[FAULT_MEMBERS] == 0;
    if ((is_minority || only_replays) && (world->diverged >> m->i & 1) == 0 && node_state_differs(&m->host.node->apply))
        world_violated(world, "A17: n%u is stopped, though another replica differs", m->i + 1);
}

void machine_changes_check_replay(struct member *m)
{
    const struct node *node = m->host.node;
    const struct diverged_replay *replay = &m->replay;
    if (replay->goal == 0) return;

    /* The expectation applies only to the very process and replay that diverged. */
    if (replay->starts != m->starts || replay->machine_starts != node->counters.machine_starts) return;
    if (replay->change_index != node_machine_change_index(&node->apply)) return;

    const bool has_reached_goal = node_machine_status(&node->apply)->hash_index >= replay->goal;
    if (has_reached_goal && node->machine->child->base.index == replay->base && node->counters.state_differs == 0)
        world_violated(m->world, "A24: n%u's replay differs, and the node raises no alarm", m->i + 1);
}

void machine_changes_check_majority(struct member *m)
{
    struct world *world = m->world;
    const struct node *node = m->host.node;

    world->has_lost_vote |= node_state_differs(&node->apply) && node->apply.stays_stopped;

    /* Without that vote, only the voters that have never diverged are sure to agree. */
    const bool have_most_diverged = (unsigned)__builtin_popcount(world->diverged) > world->plan.listed / 2;
    if (node_lacks_majority(node) && !(world->has_lost_vote && have_most_diverged))
        world_violated(world, "A36: n%u rejects calls, although a majority can agree on a state", m->i + 1);
}
