/* SPDX-License-Identifier: Apache-2.0 */
/* reports.h - the members tell each other about their machines, at least once a second. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_REPORTS_H
#define LOCKSTEP_SERVER_NODE_REPORTS_H

#include "server/node/replication/clocks.h"
#include "server/node/apply/dry_run.h"
#include "server/node/apply/verification.h"

enum { REPORT_HASHES = 9 };

enum report_flag {
    REPORT_HEALTHY = 1,        /* the machine runs, is not halted, and does not differ */
    REPORT_HAS_ACTIVE = 2,     /* the active version's file is stored */
    REPORT_REPLAY_DIFFERS = 4, /* D5 */
    REPORT_ALARM = 8,          /* the hashes differ from those of another member */
    REPORT_ABSTAINS = 16,      /* D5: the hashes count for no majority */
    REPORT_LACKS_MEMORY = 32,  /* X11: node_machine_lacks_memory() */
};
enum { REPORT_CONFINEMENT_SHIFT = 30 }; /* X12: the two highest bits of the flags are an enum confinement */
static_assert(CONFINEMENTS == 4, "all values of the two bits are valid");

/* The beginning of a MESSAGE_REPORT. health.h has the rest. */
struct report {
    log_position applied_position;
    struct runner_hashes hashes[REPORT_HASHES]; /* the newest hashes, then checkpoints, newest first; index 0 = none */
    uint32_t format_level;                      /* the highest level that the member's build reads */
    uint32_t flags;                             /* enum report_flag */
    uint64_t boot, number;                      /* the member's process, and the count of its reports */
    raft_index applied_index, change_index;
    uint64_t lag_ns; /* node_lag_as_leader_ns() */
    struct clock_report clock;
    struct log_point reached, halted_at;
    struct skip_promise skip_promise;
    struct version_id configured;
    struct snapshot_report snapshot;
    struct dry_run_report dry_run;
};
static_assert(sizeof(struct report) ==
                  8 + REPORT_HASHES * 40 + 168 + sizeof(struct snapshot_report) + sizeof(struct dry_run_report),
              "no padding on the wire");

enum { DIVERGENCE_TEXT_BYTES = 4096 };

/* D2: the members `names` have other hashes at this entry. */
struct difference {
    raft_index index;
    char names[RAFT_MEMBERS_MAX * (IDENTITY_NAME_BYTES_MAX + 2)];
    char hashes[DIVERGENCE_TEXT_BYTES]; /* a line for each member */
};

/* Returns false, and ignores the report, if a newer report of the same process has come before. */
bool node_report_take(struct apply *apply, const struct transport_message *message, const struct report *received);
/* Make this node's report, if one is due. Returns whether it was. */
bool node_report_make(struct apply *apply, const struct snapshot_report *snapshot,
                      const struct dry_run_report *dry_run);
/* Compare the members' hashes with those of this node's newest report. Returns true, and fills *ret, if this has
 * shown that the node is in the minority. */
bool node_reports_judge(struct apply *apply, struct difference *ret);
/* Send a report in this turn or the next, because other members wait for the news. */
void node_reports_soon(struct apply *apply);
bool node_report_is_due(const struct apply *apply);
/* The machine's process has ended. A report holds the hashes of one process only, because a majority that agrees with a
 * later hash is taken to agree with the earlier hashes, too. */
void node_reports_drop_hashes(struct apply *apply);
/* This node's state was replaced, so its earlier hashes say nothing any more. */
void node_reports_forget(struct apply *apply);

/* The newest report of a member or of this node; NULL = none has come for three seconds. */
const struct report *node_report_of(const struct apply *apply, raft_member id);
/* Whether a member answers this leader, but the member's present process has not reported yet. */
bool node_report_is_awaited(const struct apply *apply, raft_member id);
/* The last entry of this node's log when the first report of this peer's present process came. */
raft_index node_report_known_since(const struct apply *apply, unsigned peer);
/* Whether `holds` is true for the reports of most voters. In a joint configuration, old and new voters count alike. */
bool node_reports_majority(const struct apply *apply, bool (*holds)(const void *context, const struct report *report),
                           const void *context);
/* Another member whose healthy machine has passed this place; 0 = none. Repeated calls name such members in turn.
 * to_lead  only a voter counts, and only if this node's lag is worse than the voter's lag (X10) */
raft_member node_member_past(struct apply *apply, struct log_point point, bool to_lead);

#endif
