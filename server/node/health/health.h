/* SPDX-License-Identifier: Apache-2.0 */
/* health.h - the layer that assesses this node and the cluster for operators. The safety of consensus and of state
 * machine changes must never depend on this layer. Thread: loop.
 *
 *   the modules' warnings ─> member_health.c ─┐                      ┌─> alerts.c ─┐
 *                                             ├─> cluster_health.c ──┤             ├─> overview.c
 *   the other members' reports ───────────────┘                      └─────────────┘ */
#ifndef LOCKSTEP_SERVER_NODE_HEALTH_HEALTH_H
#define LOCKSTEP_SERVER_NODE_HEALTH_HEALTH_H

#include "server/node/apply/progress.h"
#include "server/node/apply/reports.h"
#include "server/node/health/overview.h"
#include "server/node/membership/membership.h"

struct health {
    NODE_LAYER_BELOW(membership);

    /* Each of these structs is defined in the file of its name. */
    struct node_alerts *alerts;
    struct node_cluster_health *cluster_health;
    struct node_member_health *member_health;
    struct node_overview *overview;
    struct node_profile *profile;
    struct node_quota *quota;
};

NODE_MODULE_TYPE(health);
extern const struct health_module node_alerts_module, node_cluster_health_module, node_member_health_module,
    node_overview_module, node_profile_module, node_quota_module;

/* The work of these modules in each loop iteration; node.c has the order. */
typedef void health_step(struct health *health);
health_step node_progress_step, node_health_step, node_application_step;

/* interface.c calls these for the public functions, which have node_ in place of the layer in their names. */
bool health_machine_has_caught_up(const struct health *health);
struct node_gauges health_gauges_read(const struct health *health);
void health_count_unserved(struct health *health, const struct profile_key *method, enum unserved_cause cause,
                           uint64_t calls);

/* UNKNOWN: the member has not reported. STARTING: the member is not operational, so the rest of its report is empty. */
enum health_role { ROLE_UNKNOWN, ROLE_STARTING, ROLE_FOLLOWER, ROLE_CANDIDATE, ROLE_LEADER, HEALTH_ROLES };
enum health_phase { PHASE_RUNS, PHASE_CATCHES_UP, PHASE_STOPS, HEALTH_PHASES };
enum health_path { PATH_NONE, PATH_TCP, PATH_MEMORY, HEALTH_PATHS };

/* A quota that a leader has lowered for lack of disk space (J11). All zero = there is none. */
struct quota_lowering {
    uint64_t from_bytes, to_bytes;
};

/* A member's health, in the wire format of a report. A newer build may add fields at the end. */
struct member_health {
    uint32_t bytes; /* of this struct in the sender's build; the problems follow */
    uint32_t problem_count;
    /* A change of these fields is reported immediately. */
    struct member_state {
        uint8_t role, phase, path;
        uint8_t effects;              /* enum problem_effect */
        uint8_t refuses;              /* not 0: the member leads, but cannot serve commands */
        uint8_t wishes_to_stop, lags; /* not 0: the member has PROBLEM_STOP_WAITS; PROBLEM_APPLY_LAG_HIGH */
        uint8_t unused;
        uint64_t problems_digest;             /* changes when a problem begins or ends */
        raft_member misses[RAFT_MEMBERS_MAX]; /* the members that the sender does not hear; 0 = unused */
    } state;
    struct overview_figures figures;
    struct setting_digests settings;
};
static_assert(sizeof(struct member_health) == 24 + 8 * RAFT_MEMBERS_MAX + 248 + 128, "no padding on the wire");

struct reported_problem {
    char name[PROBLEM_NAME_BYTES_MAX]; /* the code's text */
    uint64_t level, age_ms;
    char line[NODE_WARNING_BYTES]; /* see problem_text.h */
};
static_assert(sizeof(struct reported_problem) == 560, "the size on the wire");

/* A struct problem_parts for each problem follows the last problem. */
static_assert(sizeof(struct problem_parts) == 12, "the size on the wire");

/* The body of MESSAGE_REPORT. Only problem_count elements of each array are sent. */
struct report_body {
    struct report report;
    struct member_health health;
    struct reported_problem problems[NODE_WARNINGS_MAX];
    struct problem_parts parts[NODE_WARNINGS_MAX]; /* of each problem's line */
    struct quota_lowering quota;                   /* follows the parts, unless it is zero */
};

/* This node's view of a member. All enums are in range, and all texts are printable. */
struct member_view {
    raft_member id;
    bool has_reported;
    bool is_heard;        /* the member's report is fresh */
    bool is_silent;       /* a member that has had no time to report yet is neither heard nor silent */
    uint64_t heard_ns;    /* when the last report came, or when this node began to wait for the first report */
    uint64_t listened_ns; /* how long this node has run since heard_ns */
    struct member_progress progress; /* how far the member has caught up */
    struct report_body latest;
};

/* The voters that are known to work. */
struct presence {
    uint32_t present; /* a bit for each peer number */
    /* In a joint configuration, these two counts are of the side with fewer voters to spare. */
    unsigned voters, here;
    unsigned may_fail;
};

/* --- cluster_health.c --- */

/* By peer number, as of the last node_views_update(). This node is always heard. */
const struct member_view *node_view_of(const struct health *health, unsigned peer);
bool node_view_misses(const struct member_view *view, raft_member id);
/* After this long without a report, a member is silent. */
uint64_t node_silence_ns(const struct health *health);
/* As the leader of a disputed state, hand over to a voter that can bring the log to more voters (D7). */
void node_dispute_hand_over(struct health *health);
/* Decide which members are heard. Returns this node's own report, for the caller to fill. */
struct report_body *node_views_update(struct health *health);
/* Read a whole report. Returns false if the report is malformed. */
bool report_body_read(const uint8_t *bytes, size_t count, struct report_body *ret);
void node_report_message(struct health *health, const struct transport_message *message);
/* Send the report that node_report_make() has made to each other member, with this node's health. */
void node_reports_send(struct health *health);
struct presence node_cluster_presence(const struct health *health, const struct node_status *status);
/* The leader's peer number; RAFT_MEMBERS_MAX = none. A node in repair knows the leader from the reports. */
unsigned node_cluster_leader(const struct health *health);
/* Whether this leader cannot serve commands, because of its own trouble or because too few voters can store them. */
bool node_cluster_leader_refuses(const struct health *health, const struct node_status *status);
/* Find out whether a node that wants to stop may do so. The overview must have its problems. */
void node_stop_judge(struct health *health, const struct node_status *status, const struct overview *overview);
bool health_may_stop(struct health *health); /* as node_may_stop() */
/* Set level, headline and sentence of an overview that is otherwise complete. */
void node_cluster_health_describe(const struct health *health, const struct presence *presence,
                                  struct overview *overview);

/* --- member_health.c --- */

/* Write this node's health into its report, and ask for the report to be sent if the node's state has changed. */
void node_health_describe(struct health *health, const struct node_status *status, struct report_body *own);
/* Why /readyz fails, by a status that all modules have filled; NULL = the node is ready. The node owns the text. */
const char *node_health_not_ready(struct health *health, const struct node_status *status);
/* The same, without the leader's trouble, which a client would meet at every node. */
const char *node_health_own_trouble(struct health *health, const struct node_status *status);
/* Whether the leader rejects all commands, as with full disks, while this node's replica is current and answers
 * queries. */
bool node_health_serves_only_queries(const struct health *health, const struct node_status *status);

/* --- alerts.c --- */

/* Set the overview's problems and own_problems. A problem's `node` is a peer number; OVERVIEW_NOBODY = the cluster. */
void node_alerts_collect(struct health *health, const struct node_status *status, const struct presence *presence,
                         struct overview *ret);

/* --- overview.c --- */

/* The state machine's latest figures; all zero if it has none. */
const struct application_totals *node_application_totals(const struct health *health);
/* Whether the overview needs node_overview_refresh(), which also adds a row to the history each second. */
bool node_overview_is_due(const struct health *health);
void node_overview_refresh(struct health *health, const struct node_status *status);
/* As node_overview(). */
const struct overview *node_overview_read(struct health *health, const struct node_status *status);

/* --- profile.c: the state machine's calls by method. */
/* Take over what the state machine has counted so far. The node owns the result (profile.h). O(methods). */
const struct call_profile *node_profile_collect(struct health *health);
/* The result of the last such collection. */
const struct call_profile *node_profile_view(const struct health *health);
/* Call this before the child that answers clients is closed. is_blamed: as child_is_blamed(). */
void node_profile_end_child(struct health *health, bool is_blamed);
/* List the fault of a query or a rehearsal that another member has run. */
void node_profile_fault_message(struct health *health, const struct transport_message *message);
/* Whether faults of commands and timers are a problem of the cluster. If so, *ret has the fact. */
bool node_commands_keep_faulting(const struct health *health, struct problem_text *ret);

/* --- costs.c --- */

/* Whether a method has recently used over half of its budget. If so, *ret has the fact. */
bool node_budget_is_near(const struct health *health, struct problem_text *ret);
/* As list_long_calls() of struct apply. */
void node_list_long_calls(struct health *health, struct call_limits limits, char *text, size_t capacity);

/* --- quota.c --- */

/* As the leader, lower the quota for as long as the state would outgrow the disks (J11). */
void node_quota_check(struct health *health, const struct node_status *status, const struct application *figures);
/* For this node's report: the lowering, unless the log records it. */
struct quota_lowering node_quota_lowering(const struct health *health);
/* Add a warning if this node's disk is too small for the quota or the state. */
void node_quota_warn(const struct health *health, const struct application_totals *totals, struct node_status *ret);

#endif
