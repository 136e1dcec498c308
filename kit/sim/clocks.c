/* SPDX-License-Identifier: Apache-2.0 */
/* clocks.c - compares log time with the true wall clocks of the voters (M8, M11).
 *
 * No leader may write a log time that the clocks of a majority have not reached, so no timer fires early (A25). A
 * clock that was set back counts with its highest offset, because log time never goes back.
 * No command may get a log time before the true time, beyond the clock errors and the delay of one message (A31).
 * That bounds how much shorter than requested a timer or a lease can be.
 *
 * *Log time* is the timestamp that the leader writes into each entry, and the only clock that a state machine sees.
 * All comparisons use *offsets* from the true, simulated time; a positive offset is ahead. */
#include "server/node/layers.h"
#include "kit/sim/world.h"

/* The highest offset that the clocks of a majority of the leader's voters have reached; INT64_MIN = no majority runs.
 * ever  use each clock's highest offset, and count members that do not run now */
static int64_t clocks_majority_offset_ns(const struct member *leader, bool after_change, bool ever)
{
    const struct world *world = leader->world;
    const struct configuration *c = &node_configuration_latest(&leader->host.node->replication)->configuration;
    int64_t offsets_ns[RAFT_MEMBERS_MAX], reached_ns = INT64_MIN;
    unsigned voters = 0, count = 0;

    for (const struct configuration_member *v = c->members; v < c->members + c->member_count; v++) {
        if (v->role == CONFIGURATION_LEARNER) continue;
        if (v->role != CONFIGURATION_VOTER && (v->role == CONFIGURATION_INCOMING) != after_change) continue;

        const struct member *m = &world->members[v->name[1] - '1'];
        voters++;
        if (ever)
            offsets_ns[count++] = m->wall_offset_ns_max;
        else if (m->id == v->id && m->host.node != NULL && m->seen.operational && !m->given_up)
            offsets_ns[count++] = m->host.wall_offset_ns;
    }

    /* Take the highest offset that more than half of the voters have reached or passed. */
    for (unsigned i = 0; i < count; i++) {
        unsigned later = 0;
        for (unsigned k = 0; k < count; k++) later += offsets_ns[k] >= offsets_ns[i];
        if (later > voters / 2 && offsets_ns[i] > reached_ns) reached_ns = offsets_ns[i];
    }
    return reached_ns;
}

/* A joint configuration needs a majority of both the old and the new voters. */
static int64_t clocks_offset_ns(const struct member *leader, bool ever)
{
    int64_t old_ns = clocks_majority_offset_ns(leader, false, ever);
    int64_t new_ns = clocks_majority_offset_ns(leader, true, ever);
    return old_ns < new_ns ? old_ns : new_ns;
}

void clocks_move(struct member *m, int64_t by_ns)
{
    m->host.wall_offset_ns += by_ns;
    if (m->host.wall_offset_ns > m->wall_offset_ns_max) m->wall_offset_ns_max = m->host.wall_offset_ns;
    m->world->clock_steps_ns += by_ns < 0 ? -by_ns : by_ns;
}

void clocks_check_leader(struct member *m, bool has_appended)
{
    struct world *world = m->world;
    int64_t ever_ns = clocks_offset_ns(m, true);
    if (ever_ns > world->majority_offset_ns_max) world->majority_offset_ns_max = ever_ns;
    if (!has_appended) return;

    const struct entry_base last = ring_last(m->host.node->ring);
    int64_t log_offset_ns = (int64_t)(last.time_ns - SIM_WALL_NS_AT_ZERO - world->now_ns);
    int64_t now_ns = clocks_offset_ns(m, false);
    m->log_late_ns = now_ns != INT64_MIN ? now_ns - log_offset_ns : 0;

    /* While clocks are missing, only the leader's monotonic clock measures time. */
    int64_t drift_ns = (int64_t)((world->now_ns / 1000000 + 1) * world->plan.drift_ppm_max);
    const int64_t delay_ns = (int64_t)(world->plan.delay_ns_max + world->slow_way_ns + SIM_MS);
    const bool has_new_command = last.next_position > m->seen.next_position;
    if (has_new_command && -log_offset_ns > world->clock_steps_ns + drift_ns + delay_ns)
        world_violated(world, "A31: n%u gives a command a log time that is %lld ms before the true time", m->i + 1,
                       (long long)(-log_offset_ns / (int64_t)SIM_MS));

    if (log_offset_ns > world->majority_offset_ns_max + drift_ns)
        world_violated(world, "A25: n%u writes a log time that is %lld ms ahead of the majority's clocks", m->i + 1,
                       (long long)((log_offset_ns - world->majority_offset_ns_max) / (int64_t)SIM_MS));
}
