/* SPDX-License-Identifier: Apache-2.0 */
/* clocks.c - the time of day according to the wall clocks of a majority of the voters (M11).
 * Thread: loop. Owns: the bounds on each member's clock.
 *
 * Log time does not go back on its own. If it followed the leader's clock alone, one host with a wrong date could fire
 * every timer early. So the leader uses the latest time that a majority of the clocks has reached. With clocks at
 * 12:00, 12:01 and 18:00, that is 12:01.
 *
 * A member's report echoes one of ours, so it was written between the sending of ours and its own arrival. That gives
 * an earliest and a latest value for the member's clock. Only the earliest is used, so no clock is overestimated.
 *
 * - Earlier reports narrow the bounds, so one slow report does not make log time late.
 * - The bounds do not widen with age. Drift or a clock step can therefore cause an error of up to one round trip.
 * - A report may wait in a socket for as long as this process is paused. So a clock is known only while its echo is
 *   recent, not counting the link's own round trip.
 * - The first report has no earlier one to narrow it. So after a start or a clock step, two nodes exchange a burst of
 *   reports, and until then only tight bounds count.
 *
 * Source: Marzullo and Owicki, "Maintaining the time in a distributed system", 1983; NTP's initial burst, RFC 5905. */
#include <sys/param.h>

#include "base/text.h"
#include "server/node/replication/replication.h"

#define CLOCKS_SILENT_NS   (1500 * NODE_MS)              /* members report once a second */
#define CLOCKS_ECHO_NS     (3000 * NODE_MS)              /* the age of an echo, without the time on the way */
#define CLOCKS_WALL_NS_MAX UINT64_C(4000000000000000000) /* in 2096; a snapshot holds no log time after 2116 */
#define CLOCKS_TIGHT_NS    NODE_MS

enum { CLOCKS_BURST_ROUNDS = 4 };

struct node_clocks {
    struct member_clock {
        raft_member id;
        struct clock_report report;
        uint64_t heard_ns;
        uint64_t earliest_ns, latest_ns; /* what the member's wall clock can have shown at heard_ns */
        uint64_t rounds;                 /* the round trips with the member's present process */
        uint64_t round_trip_ns;          /* of the newest report and the report that it echoes */
    } of[RAFT_MEMBERS_MAX];              /* by peer number */
};

static uint64_t clocks_own_ns(const struct replication *replication)
{
    uint64_t wall_ns = replication->env.wall_ns(replication->env.context);
    return MIN(wall_ns, CLOCKS_WALL_NS_MAX);
}

struct clock_report node_clock_report(const struct replication *replication, unsigned peer)
{
    const struct member_clock *clock = &replication->clocks->of[peer];
    const uint64_t now_ns = node_clock_ns(replication);
    return (struct clock_report){
        .wall_ns = clocks_own_ns(replication),
        .sent_ns = now_ns,
        .echo_ns = clock->report.sent_ns,
        .held_ns = now_ns - clock->heard_ns,
    };
}

/* How far the bounds are apart. After a burst, this is about the shortest round trip of the link. */
static uint64_t clocks_width_ns(const struct member_clock *clock)
{
    return clock->latest_ns - clock->earliest_ns;
}

/* Intersects the new bounds with the previous ones. If drift or a clock step has made them disjoint, the new report
 * wins. But the earliest value falls only as far as that report demands, because the report may have been slow. */
static void clocks_narrow(struct member_clock *clock, const struct member_clock *before)
{
    const uint64_t age_ns = clock->heard_ns - before->heard_ns;
    const uint64_t earliest_ns = before->earliest_ns + age_ns;
    const uint64_t latest_ns = before->latest_ns + age_ns;

    clock->earliest_ns = MIN(MAX(clock->earliest_ns, earliest_ns), clock->latest_ns);
    if (latest_ns >= clock->earliest_ns) clock->latest_ns = MIN(clock->latest_ns, latest_ns);
}

bool node_clock_take(struct replication *replication, const struct transport_message *message,
                     const struct clock_report *report, bool is_new_process)
{
    struct member_clock *clock = &replication->clocks->of[message->peer];
    const struct member_clock before = *clock;
    const uint64_t now_ns = node_clock_ns(replication);
    const uint64_t wall_ns = MIN(report->wall_ns, CLOCKS_WALL_NS_MAX);

    /* The time in transit, in both directions together. The fields are untrusted, so the subtractions saturate. */
    const uint64_t echo_age_ns = now_ns - MIN(now_ns, report->echo_ns);
    const uint64_t transit_ns = echo_age_ns - MIN(echo_age_ns, report->held_ns);

    uint64_t rounds = is_new_process ? 0 : before.rounds;
    if (report->echo_ns != before.report.echo_ns) rounds++;

    *clock = (struct member_clock){
        .id = message->member_id,
        .report = *report,
        .heard_ns = now_ns,
        .earliest_ns = wall_ns,
        .latest_ns = wall_ns + transit_ns,
        .rounds = rounds,
    };
    if (report->echo_ns != 0 && !is_new_process) clock->round_trip_ns = transit_ns;
    if (before.id == clock->id) clocks_narrow(clock, &before);

    /* After a step, the bounds are those of a single report. If that one was slow, measure again. */
    if (clocks_width_ns(clock) > clocks_width_ns(&before) + replication->options.election_timeout_ns)
        clock->rounds = MIN(clock->rounds, 1);

    /* Ask for a prompt reply during a burst, or if the peer has sent nothing for a while and needs a fresh echo. */
    if (clock->rounds != before.rounds && clock->rounds <= CLOCKS_BURST_ROUNDS) return true;
    return report->sent_ns - before.report.sent_ns > CLOCKS_SILENT_NS;
}

bool node_clock_is_echoed(const struct replication *replication, unsigned peer)
{
    const struct member_clock *clock = &replication->clocks->of[peer];
    uint64_t round_trip_ns = clock->rounds >= CLOCKS_BURST_ROUNDS ? clocks_width_ns(clock) : 0;
    uint64_t age_ns_max = CLOCKS_ECHO_NS + MAX(round_trip_ns, replication->options.election_timeout_ns);

    return clock->report.echo_ns != 0 && node_clock_ns(replication) - clock->report.echo_ns <= age_ns_max;
}

uint64_t node_round_trip_ns(const struct replication *replication, unsigned peer)
{
    const struct member_clock *clock = &replication->clocks->of[peer];
    if (clock->id != node_peer_at(replication, peer)->id) return CLOCKS_ECHO_NS;

    /* A report that is overdue has been on its way for at least that long. */
    uint64_t due_ns = clock->heard_ns + CLOCKS_SILENT_NS;
    uint64_t overdue_ns = replication->now_ns - MIN(replication->now_ns, due_ns);

    return MAX(clock->round_trip_ns, overdue_ns);
}

uint64_t node_majority_round_trip_ns(const struct replication *replication)
{
    const struct configuration *c = &node_configuration_latest(replication)->configuration;
    uint64_t sorted_ns[RAFT_MEMBERS_MAX] = {0};
    unsigned voters = 0;

    for (const struct configuration_member *m = c->members; m < c->members + c->member_count; m++) {
        unsigned peer = node_peer_of(replication, m->id);
        if (m->role == CONFIGURATION_LEARNER || peer == RAFT_MEMBERS_MAX) continue;

        uint64_t trip_ns = peer != replication->options.self ? node_round_trip_ns(replication, peer) : 0;
        unsigned at = voters++;
        for (; at > 0 && sorted_ns[at - 1] > trip_ns; at--) sorted_ns[at] = sorted_ns[at - 1];
        sorted_ns[at] = trip_ns;
    }

    return sorted_ns[voters / 2];
}

/* The earliest that a member's wall clock can show at now_ns. false = the clock is not known. */
static bool clocks_read_member(const struct replication *replication, raft_member id, uint64_t now_ns, uint64_t *ret_ns)
{
    if (id == replication->identity.member_id) {
        *ret_ns = clocks_own_ns(replication);
        return true;
    }

    unsigned peer = node_peer_of(replication, id);
    if (peer == RAFT_MEMBERS_MAX) return false;

    const struct member_clock *clock = &replication->clocks->of[peer];
    if (clock->id != id || !node_clock_is_echoed(replication, peer)) return false;

    *ret_ns = clock->earliest_ns + (now_ns - clock->heard_ns);
    return clock->rounds >= CLOCKS_BURST_ROUNDS || clocks_width_ns(clock) <= CLOCKS_TIGHT_NS;
}

/* The time by the voters before a change of members, or by the voters after it. */
static struct majority_time clocks_of_voters(const struct replication *replication, bool after_change)
{
    const struct configuration *c = &node_configuration_latest(replication)->configuration;
    uint64_t sorted_ns[RAFT_MEMBERS_MAX], now_ns = node_clock_ns(replication), wall_ns;
    unsigned voters = 0, count = 0;

    for (const struct configuration_member *m = c->members; m < c->members + c->member_count; m++) {
        if (m->role == CONFIGURATION_LEARNER) continue;
        bool is_incoming = m->role == CONFIGURATION_INCOMING;
        if (m->role != CONFIGURATION_VOTER && is_incoming != after_change) continue;
        voters++;

        if (!clocks_read_member(replication, m->id, now_ns, &wall_ns)) continue;
        unsigned at = count++;
        for (; at > 0 && sorted_ns[at - 1] > wall_ns; at--) sorted_ns[at] = sorted_ns[at - 1];
        sorted_ns[at] = wall_ns;
    }

    unsigned majority = voters / 2 + 1;
    if (count < majority) return (struct majority_time){.limit_ns = UINT64_MAX};

    /* Unknown clocks could show anything, so each bound needs a majority among the known clocks. */
    return (struct majority_time){
        .is_known = true, .reached_ns = sorted_ns[count - majority], .limit_ns = sorted_ns[majority - 1]};
}

struct majority_time node_majority_time(const struct replication *replication)
{
    struct majority_time old = clocks_of_voters(replication, false);
    if (!configuration_is_joint(&node_configuration_latest(replication)->configuration)) return old;

    struct majority_time new = clocks_of_voters(replication, true);
    return (struct majority_time){.is_known = old.is_known && new.is_known,
                                  .reached_ns = MIN(old.reached_ns, new.reached_ns),
                                  .limit_ns = MAX(old.limit_ns, new.limit_ns)};
}

static void clocks_status(const struct replication *replication, struct node_status *ret)
{
    if (!node_is_operational(replication)) return;

    struct majority_time time = node_majority_time(replication);
    uint64_t own_ns = clocks_own_ns(replication);
    if (!time.is_known) return;

    uint64_t ahead_ns = own_ns - MIN(own_ns, time.reached_ns);
    uint64_t behind_ns = time.limit_ns - MIN(own_ns, time.limit_ns);
    if (MAX(ahead_ns, behind_ns) <= CLOCKS_APART_NS) return;

    bool is_disputed = time.limit_ns - time.reached_ns > CLOCKS_APART_NS;
    node_warn(ret, PROBLEM_CLOCK_SKEW, "this node's clock is %s %s %s",
              text_about_duration(MAX(ahead_ns, behind_ns) / NODE_MS).text,
              ahead_ns > behind_ns ? "ahead of" : "behind",
              is_disputed ? "another voter's clock, and no majority agrees on the time" : "the majority's clocks");
}

const struct replication_module node_clocks_module = {NODE_STATE(clocks), .status = clocks_status};
