/* SPDX-License-Identifier: Apache-2.0 */
/* conditions.h - O1: the part of a report that says how a member is. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_CONDITIONS_H
#define LOCKSTEP_SERVER_NODE_CONDITIONS_H

#include "server/node/health/overview.h"
#include "server/node/apply/reports.h"
#include "server/node/health/settings.h"

/* UNKNOWN: the member has not reported. UNBORN: the member is not alive, so the rest of its report is empty. */
enum condition_role { ROLE_UNKNOWN, ROLE_UNBORN, ROLE_FOLLOWER, ROLE_CANDIDATE, ROLE_LEADER, CONDITION_ROLES };
enum condition_phase { PHASE_RUNS, PHASE_CATCHES_UP, PHASE_STOPS, CONDITION_PHASES };
enum condition_path { PATH_NONE, PATH_TCP, PATH_MEMORY, CONDITION_PATHS };

/* A newer build may add fields at the end. */
struct condition {
    uint32_t bytes; /* of this struct in the sender's build; the problems follow */
    uint32_t problem_count;
    /* A change of these fields is reported at once. */
    struct condition_news {
        uint8_t role, phase, path;
        uint8_t effects; /* enum problem_effect */
        uint8_t refuses; /* not 0: the member leads, but cannot serve commands */
        uint8_t unused[3];
        uint64_t codes;                       /* a bit for each problem */
        raft_member misses[RAFT_MEMBERS_MAX]; /* the members that the sender does not hear; 0 = a free place */
    } news;
    struct overview_figures figures;
    struct setting_digests settings;
};
static_assert(sizeof(struct condition) == 24 + 8 * RAFT_MEMBERS_MAX + 272 + 128, "no padding on the wire");

struct condition_problem {
    uint32_t code, level;
    uint64_t age_ms;
    char line[NODE_WARNING_BYTES]; /* see node_warn() */
};
static_assert(sizeof(struct condition_problem) == 528, "the size on the wire");

/* The body of MESSAGE_REPORT. Only problem_count problems are sent. */
struct report_body {
    struct report report;
    struct condition condition;
    struct condition_problem problems[NODE_WARNINGS_MAX];
};

/* What this node knows about a member. All enums are in range, and all texts are printable. */
struct member_news {
    raft_member id;
    bool has_reported;
    bool is_heard;     /* O2 */
    bool is_silent;    /* a member that has had no time to report yet is neither heard nor silent */
    uint64_t heard_ns; /* when the last report came, or when this node began to wait for the first report */
    struct report_body said;
};

/* By peer number, as of the last node_conditions_look(). This node is always heard. */
const struct member_news *node_news_of(const struct node *node, unsigned peer);
bool node_news_misses(const struct member_news *news, raft_member id);
/* O2: after so long without a report, a member is silent. */
uint64_t node_silence_ns(const struct node *node);
/* Decide which members are heard, make this node's condition, and ask for a report if there is news. */
void node_conditions_look(struct node *node, const struct node_status *status);

/* Read a whole report. Returns false if the report is malformed. */
bool condition_read(const uint8_t *bytes, size_t count, struct report_body *ret);
void node_condition_take(struct node *node, const struct transport_message *message, const struct report_body *body);
/* Send `report` with this node's condition. */
void node_condition_send(struct node *node, unsigned peer, const struct report *report);

#endif
