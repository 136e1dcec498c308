/* SPDX-License-Identifier: Apache-2.0 */
/* reports.h - the reports that members exchange, and the comparison of the replicas' hashes in them.
 * Thread: loop, unless a comment names another thread. */
#ifndef LOCKSTEP_SERVER_NODE_APPLY_REPORTS_H
#define LOCKSTEP_SERVER_NODE_APPLY_REPORTS_H

#include "server/node/apply/snapshots.h"
#include "server/node/apply/versions.h"

/* --- reports.c: the members tell each other about their machines, at least once a second. */
enum { REPORT_HASHES = 9 };

enum report_flag {
    REPORT_HEALTHY = 1,        /* the machine runs, is not halted, and does not differ */
    REPORT_HAS_ACTIVE = 2,     /* the active version's file is stored */
    REPORT_REPLAY_DIFFERS = 4, /* a replay has contradicted the member's first run (D5) */
    REPORT_ALARM = 8,          /* the hashes differ from those of another member */
    REPORT_ABSTAINS = 16,      /* the hashes count for no majority (D5) */
    REPORT_LACKS_MEMORY = 32,  /* node_machine_lacks_memory() (X11) */
    REPORT_ALLOWS_SHARDS = 64,
    REPORT_WAS_WATCHED = 128,    /* some member has had a watcher */
    REPORT_NEW_BUILD = 256,      /* node_build_is_new() (U14) */
    REPORT_LED_SLOWLY = 512,     /* the member has recently handed leadership to a faster voter */
    REPORT_HAS_STALLED = 1024,   /* commands have waited in a write stall within the last minutes */
    REPORT_STAYS_STOPPED = 2048, /* apply.stays_stopped (D9) */

    REPORT_NO_MAJORITY = 1 << 18,       /* the member is in a dispute that no majority can decide (D9) */
    REPORT_DIVERGED = 1 << 19,          /* node_state_differs() (D8) */
    REPORT_REPLIES_COPIED = 1 << 20,    /* the reply hash came with a snapshot, so it counts for no majority (D7) */
    REPORT_SNAPSHOT_DISPUTED = 1 << 21, /* the newest snapshot may hold a state that another member contradicts (D7) */
};

/* Two fields of the flags, one for the state and one for state and replies (D2). A value n says that a majority of the
 * voters has hashes[n - 1], too. 0 = the member knows of no majority. */
enum { REPORT_CONFIRMED_SHIFT = 22, REPORT_CONFIRMED_BITS = 4 };
static_assert(REPORT_HASHES < 1 << REPORT_CONFIRMED_BITS, "a field can name each of the hashes");

enum { REPORT_CONFINEMENT_SHIFT = 30 }; /* the two highest bits of the flags are an enum confinement (X12) */
static_assert(CONFINEMENTS == 4, "all values of the two bits are valid");

/* The beginning of a MESSAGE_REPORT. health.h has the rest. */
struct report {
    log_position applied_position;
    struct runner_hashes hashes[REPORT_HASHES]; /* the newest hashes, then checkpoints, newest first; index 0 = none */
    uint32_t format_level;                      /* the highest level that the member's build reads */
    uint32_t flags;                             /* enum report_flag */
    uint64_t boot, number;                      /* the member's process, and the count of its reports */
    raft_index applied_index, change_index;
    uint64_t delay_ns; /* node_delay_ns(), or the remembered delay */
    struct clock_report clock;
    struct log_point reached, halted_at;
    struct skip_promise skip_promise;
    struct version_id configured;
    struct snapshot_report snapshot;
    struct dry_run_report dry_run;
};
static_assert(sizeof(struct report) ==
                  8 + REPORT_HASHES * 40 + 176 + sizeof(struct snapshot_report) + sizeof(struct dry_run_report),
              "no padding on the wire");

enum { DIVERGENCE_TEXT_BYTES = 4096 };

/* The members `names` have other hashes at this entry (D2). */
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
/* Whether this node leads and should append an ENTRY_REPLY_RESET. Returns true only once for each such entry. */
bool node_reports_plan_reply_reset(struct apply *apply);
/* Whether two reports have different state hashes at the newest entry that both cover. */
bool node_reports_states_differ(const struct report *a, const struct report *b);
/* Whether a majority of the voters shares a state hash of this node's newest report. */
bool node_reports_confirm_state(const struct apply *apply);
/* Whether another member's replica contradicts a majority (D2). That member may not know it yet. */
bool node_member_is_outvoted(const struct apply *apply, raft_member id);
/* Whether this node's build is new, and it has heard of a member with which it can be compared (U14). */
bool node_reports_await_agreement(const struct apply *apply);

/* Send a report in this iteration or the next, because other members wait for the news. */
void node_reports_soon(struct apply *apply);
bool node_report_is_due(const struct apply *apply);
/* The state machine's process has ended. A report holds the hashes of one process only, because a majority that agrees
 * with a later hash is taken to agree with the earlier hashes, too. */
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
/* Whether this other member hears this node, and its healthy machine has passed this place. */
bool node_member_has_passed(const struct apply *apply, raft_member id, struct log_point point);
/* Such a member; 0 = none. Repeated calls name such members in turn. */
raft_member node_member_past(struct apply *apply, struct log_point point);

/* --- dispute.c: rejects calls while no majority can agree on a managed state (D9). */
/* Call after each report of this node has been judged. */
void node_dispute_check(struct apply *apply);
/* Whether this node's log begins at a disputed snapshot, as it does once an operator has chosen this node's state. */
bool node_dispute_is_decided_here(const struct apply *apply);
/* Whether calls are rejected, and a new member could replay an earlier version from this node's log. */
bool node_dispute_would_be_replayed(const struct apply *apply);

/* --- divergence.c: stops a replica whose hashes differ from those of a majority, and keeps the evidence (D2).
 * Thread: loop, except the functions for the evidence. */
/* Compare the members' hashes, and stop this replica if it is in the minority. */
void node_divergence_check(struct apply *apply);
/* Keep the replica stopped if it was outvoted before the restart (D8). Call it before the node serves anything. */
void node_divergence_start(struct apply *apply);
/* Another state has replaced this node's state. */
void node_divergence_end(struct apply *apply);
/* Whether the evidence is kept, and a member's state may replace the differing state. */
bool node_divergence_wants_state(const struct apply *apply);

/* Create the evidence directory, and the file for the state at entry `index`. The caller closes *ret, and calls
 * node_evidence_done() in any case. Returns an error of the disk. Thread: snapshots.
 * tables  the SSTables below that state's memtable; pinned during this call */
int node_evidence_open(struct apply *apply, raft_index index, const struct manifest *tables, struct disk_file **ret);
void node_evidence_done(struct apply *apply);
/* Copy some pairs of those SSTables. false = there is nothing to do. Thread: snapshots. */
bool node_evidence_work(struct apply *apply);

/* --- evidence.c: the files in divergence-INDEX/. Thread: snapshots. */
/* Create the directory with this text in hashes.txt, and open the file for the state. Returns an error of the disk. */
int node_evidence_create(struct apply *apply, raft_index index, const char *text, struct disk_file **ret);

/* Pin the manifest, to copy its pairs into that directory. NULL = out of memory. */
struct evidence_copy *node_evidence_copy_open(struct apply *apply, raft_index index, const struct manifest *manifest);
/* Copy the next pairs. After the last ones, or after an error, this closes the copy. */
void node_evidence_copy_step(struct apply *apply, struct evidence_copy **place);
/* Remove an unfinished file, and set *place to NULL, which it may be already. */
void node_evidence_copy_close(struct apply *apply, struct evidence_copy **place);

/* --- replays.c: compares a state machine that applies the log again with the hashes that this node had before (D5). */
/* The entry at which a replay is still to be compared with the first run; 0 = none. */
raft_index node_replay_goal(const struct apply *apply);
/* A substitute is about to replay the log, so the node exits unless the next comparison passes (D5). */
void node_substitute_begin(struct apply *apply);
/* The entry at which that comparison is still to be made; 0 = none. Meanwhile the state may be wrong, and must be neither
 * served nor stored. */
raft_index node_substitute_goal(const struct apply *apply);
/* The entry at which a replay has differed; 0 = none has, or no member has another state any more. */
raft_index node_replay_differs(const struct apply *apply);

/* The entry since which this replica's hashes count towards no majority; 0 = they count. The abstention lasts until
 * all members agree, because a state that was copied from a member is not an independent vote. */
raft_index node_replay_abstains(const struct apply *apply);
/* This replica has copied a disputed state at this entry, so it abstains in the same way (D7). */
void node_replay_abstain(struct apply *apply, raft_index index);
/* This replica has the state of another member, or of all members. The alert stays for PROBLEM_INCIDENT_NS. */
void node_replay_settle(struct apply *apply, bool all_agree);

/* The entry at which an earlier process was outvoted (D8); 0 = none in this incarnation of the cluster. Call once,
 * at startup. */
raft_index node_replays_recover_outvoted(struct apply *apply);
/* Whether another build last ran in this directory, and this build's replica has not agreed with a member yet (U14). */
bool node_build_is_new(const struct apply *apply);
/* If the build is new, add the advice that the build, rather than the state machine, may have caused a divergence. */
void node_build_advise(const struct apply *apply, struct problem_text *text);
/* The result of a comparison of this replica. Ignored unless the build is new, and after a first difference. */
void node_build_compared(struct apply *apply, bool agrees);

#endif
