/* SPDX-License-Identifier: Apache-2.0 */
/* machine_change.h - the log's record of the state machine: which version applies commands, and which commands are
 * skipped.
 * Each configuration contains this record. A machine-change entry is a configuration entry that changes the record,
 * so upgrades and skips reach snapshots, backups and new members in the same way as the member list does.
 * The structs have no padding and are stored as they are. Pure functions; any thread. */
#ifndef LOCKSTEP_STORAGE_MACHINE_CHANGE_H
#define LOCKSTEP_STORAGE_MACHINE_CHANGE_H

#include <assert.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/formats.h"
#include "base/ids.h"

/* A place in the log: before the command `position` of entry `index`. Position 0 = before the whole entry.
 * Index 0 = no place. */
struct log_point {
    raft_index index;
    log_position position;
};

/* Below 0: a comes first; 0: the same place; above 0: b comes first. */
int log_point_compare(struct log_point a, struct log_point b);
/* Whether a replica has passed `point` after it has applied these entries and commands. */
bool log_point_is_passed(struct log_point point, raft_index applied_index, log_position applied_position);

/* A version is one build of a state machine, identified by the SHA-256 of the plugin; all zero = none. */
struct version_id {
    uint8_t sha256[32];
};

struct machine_version {
    struct version_id id;
    char text[64]; /* the version string that the plugin declares */
    struct runtime_version runtime;
};

/* Sanitize a version string that was copied from a plugin's memory. */
void runtime_version_clean(struct runtime_version *version);

bool version_same(const struct version_id *a, const struct version_id *b);

/* False for the id of all zeros, which is the previous version of a cluster that has never been upgraded. */
static inline bool version_is_named(const struct version_id *id)
{
    return !version_same(id, &(struct version_id){{0}});
}
/* The id in hexadecimal digits. The first 12 digits identify a version in messages. */
struct version_hex {
    char text[65];
};
struct version_hex version_hex(const struct version_id *id);

/* The numbers of the next two enums are in the log: add new values at the end. */
enum machine_call {
    CALL_NONE,
    CALL_LOAD,
    CALL_OPEN,
    CALL_RESTORE,
    CALL_APPLY,
    CALL_QUERY,
    CALL_HASH,
    CALL_SNAPSHOT,
    CALL_TICK, /* CALL_APPLY for a tick; only in texts and in the record of a skip */
    CALL_REPORT,
    CALL_KINDS,
};

enum fault_cause {
    CAUSE_NONE,
    CAUSE_SIGNAL,       /* detail: the signal that ended the process */
    CAUSE_EXIT,         /* detail: the exit status */
    CAUSE_CALL_TIMEOUT, /* detail: the CPU limit in ms that the call has reached; 0 = runner.call_timeout */
    CAUSE_RETURNED,     /* detail: the error that the call returned */
    CAUSE_FATAL,        /* detail: the code of the answer */
    CAUSE_POISON,       /* detail: the code of the answer */
    CAUSE_LONG_REPLY,
    CAUSE_BAD_ANSWER,
    CAUSE_EARLY_RETURN,
    CAUSE_GARBAGE, /* the memory that the node shares with the process is inconsistent */
    /* The detail of the following causes is an error of lockstep/errors.h. */
    CAUSE_PROCESS,  /* the system lacks the resources to start the process */
    CAUSE_FILE,     /* the plugin is missing, corrupt, or not a state machine */
    CAUSE_STATE,    /* the snapshot cannot be read */
    CAUSE_LOG,      /* an entry cannot be read or understood */
    CAUSE_OUTDATED, /* a machine change or a newer snapshot has superseded this start (X6) */
    CAUSE_KINDS,
};

/* Why a state machine cannot continue. */
struct machine_fault {
    uint16_t call;  /* enum machine_call */
    uint16_t cause; /* enum fault_cause */
    int32_t detail;
};

/* The name of a call, such as "apply()"; a static string. Takes any number. */
const char *machine_call_text(unsigned call);
/* The fault as half a sentence, such as "apply() ended with signal 11 (Segmentation fault)". Takes any fault. */
struct fault_text {
    char text[128];
};
struct fault_text fault_text(struct machine_fault fault);
static inline bool fault_is_cpu_limit(struct machine_fault fault)
{
    return fault.cause == CAUSE_CALL_TIMEOUT && fault.detail > 0;
}
/* Whether the state machine could read a snapshot but rejected the state, for example in convert(). */
bool fault_is_refusal(struct machine_fault fault);

/* Where a state machine failed: the call stack as offsets into the plugin, innermost first. 0 ends a shorter list.
 * The offsets are untrusted, and are only displayed. */
enum { BACKTRACE_CALLS_MAX = 16, BACKTRACE_RECURSIVE = 1 << 30 /* added to an offset that stands for several calls */ };
struct backtrace {
    struct version_id file;
    uint32_t offsets[BACKTRACE_CALLS_MAX];
};

/* Identifies a command, its repetitions, and other commands with the same bytes (X7). */
struct command_mark {
    uint64_t session, seq;
    uint64_t hash;   /* of kind, client and payload */
    uint64_t method; /* of a call: the hash of its path, only for display; otherwise 0 */
};

struct skipped_command {
    log_position position;
    struct command_mark mark;
    struct machine_fault fault;
    log_position last;          /* X7: later commands with the same bytes are skipped, too, up to this position */
    struct backtrace backtrace; /* of the leader that has skipped the command */
};

/* A sentence without its full stop, such as "command 7 is skipped: apply() returned -1". */
struct skipped_text {
    char text[256];
};
struct skipped_text skipped_text(const struct skipped_command *command);

enum machine_change_kind {
    MACHINE_CHANGE_NONE,
    MACHINE_CHANGE_VERSION,  /* another version applies the log from `at` on */
    MACHINE_CHANGE_ROLLBACK, /* as VERSION, back to the previous version: the active one cannot start anywhere */
    MACHINE_CHANGE_SKIP,     /* the command at `at` is not applied */
};

struct machine_change {
    uint32_t kind;          /* enum machine_change_kind */
    uint32_t has_gone_back; /* 1 = the active version is there by an operator's rollback. 0 below level 700 */
    raft_index index;       /* the machine change's own entry */
    raft_index previous;    /* the entry of the machine change before; 0 = none */
    struct log_point at;    /* not after the machine change's own entry */
};

enum { SKIPPED_KEPT = 64 };

struct machine_record {
    struct machine_version previous, active;
    raft_index active_index;  /* the machine change that named the active version; 0 = the bootstrap record */
    log_position active_from; /* the first command of the active version */
    struct machine_change newest;
    uint64_t skipped_count; /* machine changes that are skips, since the cluster's bootstrap */
    /* Newest first. Only the elements in use are stored. */
    struct skipped_command skipped[SKIPPED_KEPT];
};
static_assert(sizeof(struct machine_record) == 320 + SKIPPED_KEPT * 152, "no padding is stored");

/* The number of elements of `skipped` that are in use. */
unsigned machine_record_skipped(const struct machine_record *record);
/* The stored size of the record. */
uint32_t machine_record_bytes(const struct machine_record *record);
/* Whether the record's texts are printable and its machine change is possible. */
bool machine_record_valid(const struct machine_record *record);

#endif
