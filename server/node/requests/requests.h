/* SPDX-License-Identifier: Apache-2.0 */
/* requests.h - the layer that handles the requests of clients and operators. Only this layer appends new entries.
 * Thread: loop, unless a comment names another thread. */
#ifndef LOCKSTEP_SERVER_NODE_REQUESTS_REQUESTS_H
#define LOCKSTEP_SERVER_NODE_REQUESTS_REQUESTS_H

#include "server/node/apply/apply.h"
#include "server/node/common/telemetry.h"

/* The origin of a request says where its answer goes: a peer number, or one of these values. */
enum {
    NODE_ORIGIN_HERE = 0xff,    /* the request came from a client of this node, not from a peer */
    NODE_ORIGIN_TICKS = 0xfe,   /* the command is this leader's own tick */
    NODE_ORIGIN_EVENTS = 0xfd,  /* the read index is for this node's watchers */
    NODE_ORIGIN_BACKUPS = 0xfc, /* the read index is for a backup */
    NODE_ORIGIN_TRACED = 0xfb,  /* as NODE_ORIGIN_HERE, for a traced command */
    NODE_ORIGIN_NOBODY = 0xfa,  /* nobody waits for the outcome */
};

struct requests {
    NODE_LAYER_BELOW(apply);

    /* Each of these structs is defined in the file of its name. */
    struct node_backup_ages *backup_ages;
    struct node_backups *backups;
    struct node_unknown_outcomes *unknown_outcomes;
    struct node_events *events;
    struct node_forwards *forwards;
    struct node_keys *keys; /* has no state */
    struct node_observers *observers;
    struct node_proposals *proposals;
    struct node_reads *reads;
    struct node_skip_promises *skip_promises;
    struct node_ticks *ticks;
    struct node_upgrade *upgrade;
};

NODE_MODULE_TYPE(requests);
extern const struct requests_module node_backups_module, node_unknown_outcomes_module, node_events_module,
    node_forwards_module, node_keys_module, node_observers_module, node_proposals_module, node_reads_module,
    node_skip_promises_module, node_ticks_module, node_upgrade_module;

/* The work of these modules in each loop iteration; node.c has the order. */
typedef void requests_step(struct requests *requests);
requests_step node_observers_step, node_upgrade_step, node_read_round_step, node_proposals_step,
    node_proposals_drain_step, node_events_step, node_skip_promises_step, node_reads_step, node_backups_step,
    node_forwards_step, node_unknown_outcomes_step, node_ticks_step;

/* interface.c calls these for the public functions, which have node_ in place of the layer in their names. */
struct node_watch_view requests_watch_view(struct requests *requests);
int requests_backup(struct requests *requests, const struct backup_request *request, uint64_t tag);
void requests_machine_request(struct requests *requests, const struct node_machine_request *request,
                              bool members_change, struct node_machine_result *ret);

/* --- backups.c: gives the parts of a backup to clients (node_backup()), and keeps the log for them. */
/* The answer to a question for the leader's index. */
void node_backups_index(struct requests *requests, uint64_t tag, const struct reply *answer);
/* How many more bytes of the log this node keeps for backups now, and at most. */
uint64_t node_backups_keep_bytes(const struct requests *requests);
uint64_t node_backups_keep_bytes_max(const struct node_options *options);

/* --- backup_ages.c: knows how old the cluster's newest backups are. */
extern const struct requests_module node_backup_ages_module;
requests_step node_backup_ages_step;
/* A client has completed a backup. Returns whether node_backups_write_files() must run before the client's answer. */
bool node_backups_note(struct requests *requests, uint64_t age_ms, bool is_continuous);
/* Thread: control. */
void node_backups_write_files(struct requests *requests, bool is_continuous);
/* The backups that clients have reported to any member. */
struct backup_ages node_backups_known(const struct requests *requests);
/* The ages for this node's report to the other members, and those from another member's report. */
struct backup_ages node_backups_to_report(const struct requests *requests);
void node_backups_hear(struct requests *requests, struct backup_ages ages);
/* Whether a continuous backup may have reported within storage.snapshot_age. */
bool node_backups_expect_continuous(const struct requests *requests);

/* --- unknown_outcomes.c: determines the outcome of a traced command after its leader was lost. */
/* How to recognise a command in the log (M13). */
struct command_trace {
    uint64_t tag;           /* for the owner */
    raft_term term;         /* no entry of another term can have the command */
    raft_index first_index; /* nor can an earlier entry */
    bool is_position;       /* this node has appended the command itself */
    uint64_t number;        /* the command's position then; otherwise its seq, which is the id of the forward */
};

/* Take over a command with an unknown outcome. The owner gets exactly one outcome, possibly from within this call. */
void node_unknown_outcomes_add(struct requests *requests, const struct command_trace *trace);

/* --- events.c: keeps the state machine's newest events, and decides how far watchers may read them. */
/* The next machine replaces the whole history, because the state that produced the history is given up. */
void node_events_invalidate(struct requests *requests);
/* The answer to node_index_from() with NODE_ORIGIN_EVENTS. */
void node_events_index(struct requests *requests, const struct reply *answer);

/* --- forwards.c: requests that a follower sends to the leader, and their answers. */
/* Send a request to the leader. Returns 0: exactly one answer will be reported with this tag or ticket. Otherwise
 * EUNAVAILABLE (no leader is known), ENOTLEADER (the leader is not connected) or EFULL. */
int node_forward_command(struct requests *requests, const struct node_command *command, uint64_t tag);
int node_forward_query(struct requests *requests, const struct node_query *query, uint64_t tag);
int node_forward_index(struct requests *requests, uint64_t ticket, bool needs_time);

/* Cancel a query of this node that was forwarded. place: its slot in the table. Returns false if the leader cannot
 * be told now. */
bool node_forward_cancel(struct requests *requests, uint32_t place);
/* Whether no request waits for the leader, and no answer for the transport. */
bool node_forwards_idle(const struct requests *requests);

/* End all requests that wait for the previous leader. */
void node_forwards_leader_changed(struct requests *requests);
/* The connection has ended, so no answer will come from this peer. */
void node_forwards_hangup(struct requests *requests, unsigned number);
/* A connection with this peer has opened, so requests or answers may have been lost with its predecessor. */
void node_forwards_reconnected(struct requests *requests, unsigned peer);

void node_forward_request_message(struct requests *requests, const struct transport_message *message);
void node_forward_reply_message(struct requests *requests, const struct transport_message *message);

/* At the leader: answer the request `id` of the peer `origin`. The answer is copied, and waits while the transport is
 * full. If that backlog is full, too, a command gets EREPLIED instead of its reply, and a query EFULL. */
void node_forward_answer(struct requests *requests, uint8_t origin, uint64_t id, bool is_command,
                         const struct reply *answer);

/* --- keys.c: the node's part of idempotency keys. */
/* As node_key_retention_ns() and node_key_time_ms(). */
uint64_t node_keys_retention_ns(const struct requests *requests);
uint64_t node_keys_time_ms(const struct requests *requests, uint64_t date_ms, bool always);

/* --- proposals.c: appends entries on the leader. */
/* As node_propose(), but never forwards. origin: the peer that gets the outcome, or a NODE_ORIGIN_. */
int node_propose_from(struct requests *requests, const struct node_command *command, uint8_t origin, uint64_t tag);

/* Seal the open entry, so that a configuration can be planned and appended. Returns EFULL or EUNAVAILABLE if that is
 * not possible in this iteration. */
int node_proposals_clear(struct requests *requests);
/* As node_proposals_clear(), and copy the newest configuration for a change that keeps the members. */
int node_configuration_prepare(struct requests *requests, struct configuration *ret);

/* Append a configuration as an entry of its own. No entry may be open. After an error nothing has changed: EFULL,
 * ENOMEM, or EUNAVAILABLE while leadership is handed over. */
int node_propose_configuration(struct requests *requests, const struct configuration *configuration);

/* A leader's newest command that sets the state's quota. Until there is one, the term's first entry stands for the
 * commands of earlier leaders. */
struct quota_command {
    raft_index index;        /* of its entry; UINT64_MAX = the term has no entry yet */
    uint64_t operator_bytes; /* the quota, if an operator has sent the command; otherwise 0 */
};
struct quota_command node_proposals_quota_command(const struct requests *requests);

/* As the leader, append an ENTRY_SNAPSHOT or an ENTRY_REPLY_RESET as soon as there is space. */
void node_propose_marker(struct requests *requests, enum entry_type type);
/* Append the log entry that names a silent member (X5). Returns false if that is not possible in this iteration. */
bool node_propose_silence(struct requests *requests, raft_member id);

/* The log was opened, or replaced by a snapshot. The next command has this position. */
void node_proposals_begin_at(struct requests *requests, log_position next);
void node_proposals_lead(struct requests *requests); /* leadership has begun */
/* Leadership has ended: report an outcome for every waiting proposal. */
void node_proposals_lose(struct requests *requests);

/* The state machine has applied a command: report the outcome. */
void node_proposals_answer(struct requests *requests, log_position position, const struct reply *reply);
/* The position of the oldest proposal that waits for its outcome, or of the next proposal. */
log_position node_proposals_unanswered(const struct requests *requests);
/* The state machine will not answer the committed proposals before this position: their outcome is unknown. */
void node_proposals_give_up(struct requests *requests, log_position position);

/* A leader's log time (M8). No later entry has an earlier time, unless it rewinds (M12). */
uint64_t node_proposals_log_ns(const struct requests *requests);
/* When log time last advanced, by the monotonic clock. It does not advance while no command can enter the log. */
uint64_t node_proposals_log_at_ns(const struct requests *requests);
/* How long ago a log time was, on the leader. UINT64_MAX = unknown, because log time has yet to leap over a gap. */
uint64_t node_proposals_age_ns(const struct requests *requests, uint64_t time_ns);
/* How many accepted proposals wait for their outcome. */
uint64_t node_proposals_waiting(const struct requests *requests);

/* --- reads.c: queries that wait until the state is fresh enough. */
/* As node_query(), but never forwards. origin: the peer that gets the answer, or NODE_ORIGIN_HERE. */
int node_query_from(struct requests *requests, const struct node_query *query, uint8_t origin, uint64_t tag);
/* Whether this peer has asked for an index within the last second, so it has readers or watchers of its own. */
bool node_peer_serves_reads(const struct requests *requests, unsigned peer);

/* Request a read index, for a follower, events.c or backups.c. The result is the answer's index.
 * needs_time  the state at that index should have a recent time (M14) */
int node_index_from(struct requests *requests, uint8_t origin, uint64_t tag, bool needs_time);
/* The leader's answer to the request with this ticket, or an error. term: the leader's term when it answered. */
void node_reads_index(struct requests *requests, uint64_t ticket, int error, raft_index index, raft_term term);
/* The core has confirmed the rounds up to ready_ticket with this index, and given up those up to failed_ticket. */
void node_reads_release(struct requests *requests, uint64_t ready_ticket, uint64_t failed_ticket, raft_index index);

/* Cancel a query that still waits. Returns false if it no longer waits, or if another query has its slot by now. */
bool node_reads_cancel(struct requests *requests, uint32_t place, uint8_t origin, uint64_t tag);
/* How many of the queries_max slots are taken. */
uint32_t node_reads_waiting(const struct requests *requests);
/* The state machine has answered a query. */
void node_reads_answer(struct requests *requests, uint32_t tag, const struct reply *answer);

/* --- skip_promises.c: finds out whether anybody can have seen a result of the command at which the leader is
 * halted (X5). */
enum skip_safety {
    SKIP_NOT_NEEDED, /* this node does not lead, or is not halted at a command or a new version */
    SKIP_PENDING,    /* some members have yet to fail, or to give their skip promise */
    SKIP_IN_DOUBT,   /* an answer may exist, so only the operator can decide */
    SKIP_SAFE,       /* nobody has seen a result, and nobody will before a machine change is committed */
};

/* Whether a skip is safe now. With SKIP_IN_DOUBT, *ret_why names the members that may have answered. */
enum skip_safety node_skip_safety(const struct requests *requests, const char **ret_why);
/* A message of this peer has arrived. */
void node_member_heard(struct requests *requests, unsigned peer);
/* Append the entry that skips the command at which this leader is halted. Errors as node_append_version_change(). */
int node_skip_halting_command(struct requests *requests);

/* --- ticks.c: the leader appends a tick when the state machine's timers are due, or queries need the time. */
/* Whether the state machine learns the time from ticks. */
bool node_ticks_give_time(const struct requests *requests);
/* Whether the next read round must wait for a tick (M14). Call this in every iteration.
 * needs_time  a read of that round can see the time */
bool node_ticks_hold_reads(struct requests *requests, bool needs_time);
/* Whether the state machine's time is old. If so, this leader appends a tick, unless ticks are failing (U17). */
bool node_ticks_renew_time(struct requests *requests);
/* The outcome of the tick that this node has proposed. */
void node_ticks_answer(struct requests *requests, const struct reply *outcome);
/* Another version is active. That version may be repaired, so its timers get a fresh try, without a pause. */
void node_ticks_forget_skips(struct requests *requests);

/* --- upgrade.c: the leader makes another version the active version. */
void node_upgrade_request(struct requests *requests, struct node_machine_request request,
                          struct node_machine_result *ret);
/* Whether an upgrade is on its way to a machine change (U6). No other machine change may come first. */
bool node_upgrade_has_priority(const struct requests *requests);

/* Make the next configuration: the same members, and a new machine change. */
int node_machine_change_begin(struct requests *requests, enum machine_change_kind kind, struct log_point at,
                              struct configuration *ret);

/* Append a machine-change entry, as the leader.
 * at    index 0 = the machine change counts from its own entry on
 * from  the first command of the version; ignored if at.index is 0
 * Returns 0, or EUNAVAILABLE, EFULL or ENOMEM: not now. */
int node_append_version_change(struct requests *requests, enum machine_change_kind kind, struct machine_version version,
                               struct log_point at, log_position from);

#endif
