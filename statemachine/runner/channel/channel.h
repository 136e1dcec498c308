/* SPDX-License-Identifier: Apache-2.0 */
/* channel.h - the memory that a node shares with a runner: a setup, a board of single words, and seven mailboxes.
 *
 *   node ── inbox: a snapshot to restore, then committed entries ─> runner
 *        ── queries ──────────────────────────────────────────────>
 *        <───────────────────────────────────────────── answers ──
 *        <─────────────────── events and commands, for watchers ──
 *        <────────────────────────── state: snapshots, as taken ──
 *        <─────────────────────────────────── lines for the log ──
 *        <─────────────────────────────── faults and slow calls ──
 *
 * The state machine may overwrite any of this memory. So the node keeps its own positions and sizes, and checks
 * every length that it reads (X1). Nothing here waits or wakes; the two sides do that.
 * Thread: each mailbox has one thread on each side at a time. Any thread reads the board. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_CHANNEL_CHANNEL_H
#define LOCKSTEP_STATEMACHINE_RUNNER_CHANNEL_CHANNEL_H

#include "base/bucket.h"
#include "base/park.h"
#include "base/reply.h"
#include "proto/log/entry.h"
#include "statemachine/comparison/declarations.h"
#include "statemachine/comparison/findings.h"
#include "statemachine/map/map.h"
#include "statemachine/runtime.h"
#include "statemachine/runner/channel/costs.h"
#include "statemachine/runner/sessions/key_alerts.h"
#include "statemachine/runner/channel/mailbox.h"
#include "statemachine/runner/channel/metrics.h"
#include "statemachine/runner/channel/profile.h"
#include "statemachine/runner/dry_run/row_counts.h"
#include "statemachine/runner/loader/service_table.h"
#include "statemachine/runner/sessions/sessions.h"
#include "storage/configuration.h"
#include "storage/snapshot/manifest.h"

enum {
    /* Space for two of the longest answers, so that one always fits, even if the queue's end must stay unused. */
    RUNNER_REPLIES_BYTES_MIN = 4 * LOCKSTEP_REPLY_BYTES_MAX,
    CHANNEL_STATE_BYTES_MAX = 1 << 16, /* of a RECORD_STATE or a RECORD_MEMTABLE */
    CHANNEL_TAGS_MAX = 16384,          /* maximum number of open queries */
    CHANNEL_TEXT_BYTES_MAX = 512,      /* of a log line or a reason, with the final 0 */
    CHANNEL_HASH_SLOTS = 4,
    /* The kind that a skipped command has in the inbox; never in the log. Its `mark` is the struct machine_fault. */
    COMMAND_SKIPPED = 0xffff,
    CHANNEL_FRAGILE_METHODS_MAX = 256,
    QUERY_CODE_LATE = 16, /* the code beside EFULL if a query has not begun by half of its time */
};

/* The runner's configuration, which the node sets once for the runner's whole lifetime. */
struct runner_setup {
    char machine[64];           /* the name that the state machine must have */
    struct version_id file;     /* the file to load */
    uint64_t memory_bytes;      /* how much the state machine may allocate; 0 = no limit */
    uint64_t map_bytes;         /* how much of data.mdb the process maps; 0 = nothing */
    uint64_t replies_bytes;     /* size of `answers`; a power of two, at least RUNNER_REPLIES_BYTES_MIN */
    uint64_t queries_bytes;     /* size of `queries`; a power of two */
    uint64_t reader_timeout_ns; /* a reader ends after this time; 0 = never */
    struct session_limits sessions;
    struct machine_constants constants;
    uint64_t cluster_id;      /* the cluster id in the bootstrap record */
    uint32_t format_level;    /* likewise */
    uint32_t key_retention_s; /* likewise */
    bool shows_faults;        /* see struct lockstep_host. This changes replies, so a real log never runs with it */

    bool restores;       /* the inbox begins with a snapshot; otherwise the state is empty and entry 1 comes first */
    bool converts;       /* another version wrote the snapshot, so the hash of its state cannot be checked */
    bool is_restart;     /* see struct lockstep_reader */
    bool is_substitute;  /* see struct lockstep_host */
    bool waives_budget;  /* likewise */
    char written_by[64]; /* the text of the version that wrote the snapshot */
    /* The snapshot already contains the first entry's commands before this position; 0 = none of them. */
    log_position first_position;
    /* Entries and commands up to these are replayed, so their calls are not counted again. */
    raft_index counted_index;
    log_position counted_position;

    uint64_t snapshot_after_bytes; /* minimum log bytes between snapshots; 0 = only on request */
    uint64_t log_bytes_max;        /* maximum log bytes between snapshots; 0 = no limit */
    uint64_t snapshot_age_ns;      /* maximum log time between snapshots; 0 = no limit */
    uint64_t memtable_bytes;       /* the first flush needs a memtable of this size; 0 = never */
    /* A suspect follows the entry snapshot_index. If reaching that entry took at least snapshot_worth_ns, the runner
     * pauses there for a snapshot, so that another crash does not repeat the replay. */
    raft_index snapshot_index;
    uint64_t snapshot_worth_ns;
    raft_index leaky_index; /* an earlier process has run out of memory in this entry; 0 = none */

    /* These commands get a batch each, so that a fault points to one of them. */
    log_position suspects_first, suspects_last;
    raft_index replay_goal; /* D5: publish the hashes after this entry as `replayed`; 0 = none */
    uint32_t abi_max;       /* U9: the level in force, if the file is a candidate for an upgrade; 0 = any ABI */
    bool keeps_events;      /* otherwise `events` stays empty */
    bool has_reserve;       /* the state machine may allocate a quarter more than memory_bytes */
    bool without_hash;      /* hash() is never called */
    bool without_report;    /* the runtime's report() is never called */
    bool is_dry_run;        /* every run wakes the node */
    bool verifies;          /* N5: the runner only restores a snapshot, and no client waits for that */
    bool tries_upgrade;     /* this restore is part of the dry run of an upgrade */
    bool is_rollback;       /* or of a rollback */
    bool checks_work;       /* that dry run also checks pending work and all rows (BG5) */
    bool is_examined;       /* restore() may warn the operator, and the node may want row counts */
    bool is_unconfined;     /* X12: the process keeps the permissions of the node */
};

/* The hashes of a replica after the entry `index` (H11). A state hash of zero = hash() is not called. */
struct runner_hashes {
    raft_index index;
    struct lockstep_hash state, replies;
};

/* Compares two hashes of the same index. A missing state hash contradicts nothing. */
bool runner_hashes_differ(const struct runner_hashes *a, const struct runner_hashes *b);

/* The writer fills the next slot and then increments `published`. A reader therefore has time for
 * CHANNEL_HASH_SLOTS - 1 publications before its slot is overwritten. */
struct hash_board {
    struct hash_slot {
        _Atomic uint64_t index, state_low, state_high, reply_low, reply_high;
    } slots[CHANNEL_HASH_SLOTS];
    _Atomic uint64_t published;
};

enum runner_flag {
    RUNNER_STARTED = 1,             /* the state machine is open and restored; `version` is set */
    RUNNER_HAS_HASH = 2,            /* the state machine has a hash(), and the runner calls it */
    RUNNER_QUERIES_SEE_TIME = 4,    /* see runtime_queries_see_time() */
    RUNNER_PARKED = 8,              /* the next entry has a required type that this build does not know */
    RUNNER_AT_END = 16,             /* the runner has reached `end_index` and `end_position` */
    RUNNER_FAILED = 32,             /* the state machine is never called again; `fault` and `why` are set */
    RUNNER_HAS_ENTITIES = 64,       /* the state machine's runtime is that of entities */
    RUNNER_HASH_COMPARED = 128,     /* N4: the snapshot that the runner started from had a hash to compare with */
    RUNNER_HAS_RUNTIME = 256,       /* N5: a runtime compares its hash with the bytes that it writes */
    RUNNER_SPOOLS = 512,            /* the state machine writes its next snapshot into memory, between two commands */
    RUNNER_MAPS_LOG = 1024,         /* the runner can read a RECORD_MAPPED_ENTRY */
    RUNNER_USES_MAP = 2048,         /* the state machine keeps its pairs in the runner's map */
    RUNNER_CHECKED = 4096,          /* BG5: no rows are left to check; `check_warning` is set */
    RUNNER_COUNTED = 1 << 13,       /* channel.row_counts is complete */
    RUNNER_TAKES_TICKS = 1 << 14,   /* the state machine has due_ns() */
    RUNNER_LACKS_CONVERT = 1 << 15, /* the state machine is managed, and takes any map as it is */
    RUNNER_HASH_CHANGED = 1 << 16,  /* in a dry run: a plain state of the same version text has another hash() now */
    RUNNER_FORKS = 1 << 17,         /* snapshots are normally written in a fork */
    RUNNER_FORK_FAILED = 1 << 18,   /* the last such fork has failed; `fork_failure` is set */
    RUNNER_FORK_KILLED = 1 << 19,   /* with RUNNER_FORK_FAILED: by a signal from outside */
    RUNNER_DECLARED = 1 << 20,      /* channel.declarations has those of this version */
    RUNNER_COMPARED = 1 << 21,      /* channel.findings is complete */
    RUNNER_SHARES_MEMORY = 1 << 22, /* with RUNNER_FORKS: snapshots are spooled instead; `shared_mapping` is set */
};

/* The use of a snapshot, from the least urgent to the most urgent. */
enum state_purpose {
    STATE_UNWANTED,
    STATE_FOR_STORAGE,
    STATE_FOR_EVIDENCE,
    STATE_FOR_SPILL, /* a flush within an entry, of which the node keeps only the SSTable */
    STATE_FOR_DRY_RUN,
    STATE_FOR_SUCCESSOR,
};

static inline bool state_purpose_may_flush(uint32_t purpose)
{
    return purpose == STATE_FOR_STORAGE || purpose == STATE_FOR_SPILL;
}

/* The node sets WANTED; the runner fills channel.application and sets READY; the node copies that and sets TAKEN. */
enum application_step { APPLICATION_NEVER_WANTED, APPLICATION_WANTED, APPLICATION_READY, APPLICATION_TAKEN };

/* The board: status and control words that both sides read without locking. */
struct channel_board {
    struct mailbox_counters inbox, queries, answers, events, state, lines, calls;

    /* Written by the node. The first three words are stored before the entry to which they matter is published. */
    _Atomic log_position answer_from; /* earlier commands are applied without an answer; UINT64_MAX = all */
    _Atomic raft_index end_index;     /* the struct log_point at which the runner stops applying */
    _Atomic log_position end_position;
    _Atomic uint32_t state_ready;         /* the inbox holds the whole snapshot or is full, so restore() may begin */
    _Atomic uint32_t snapshot_allowed;    /* the runner may take the snapshots that are due */
    _Atomic uint32_t snapshot_wanted;     /* enum state_purpose: take a snapshot now; the runner clears the word */
    _Atomic uint32_t snapshot_pauses;     /* N5: a snapshot for the disk sets paused_index */
    _Atomic uint64_t snapshot_overdue_ns; /* a snapshot is due after this much time of applying; 0 = never */
    /* The runner applies and answers nothing, because it writes the snapshot of this entry. The runner sets the
     * word, and the node resets it to 0. */
    _Atomic raft_index paused_index;
    _Atomic raft_index copied_index;      /* the mapped entries up to this index are in the inbox now */
    _Atomic uint32_t watched;             /* wake the node for new events */
    _Atomic uint32_t counts_wanted;       /* in a dry run: fill channel.row_counts */
    _Atomic uint32_t declarations_wanted; /* in a dry run: fill channel.declarations */
    _Atomic uint32_t has_predecessor;  /* channel.declarations has those of the active version; fill channel.findings */
    _Atomic uint32_t application_step; /* enum application_step; the runner writes it, too */
    _Atomic uint64_t stall_bytes;      /* begin no entry while the memtable has this size; 0 = no limit */
    /* An offer of SSTables. While manifest_offered equals manifest_taken, the node may fill the next three members,
     * and then increments manifest_offered. The offer for a snapshot to restore comes before state_ready. */
    _Atomic uint64_t manifest_offered;
    struct manifest manifest;
    uint32_t manifest_crc; /* crc32c() of `manifest` */
    uint32_t flush_result; /* enum flush_result. After a flush, no snapshot begins until an offer has its result */
    struct runner_setup setup;

    /* Written by the runner. */
    _Atomic uint32_t flags; /* enum runner_flag; release: a flag follows the fields that it announces */
    char version[64];
    struct runtime_version runtime;
    _Atomic uint64_t service_bytes; /* of channel.service, set before RUNNER_STARTED; 0 = there is no service */
    char linkage_warning[256];      /* in a dry run: from linkage_describe(), set before RUNNER_STARTED */
    _Atomic uint64_t restore_ns;    /* how long the snapshot took to restore; set before RUNNER_STARTED */
    _Atomic uint64_t checked_rows, check_total;         /* the progress of setup.checks_work */
    _Atomic uint64_t unreadable_count, unreadable_hash; /* the fields of struct unreadable_rows */
    char check_warning[384];
    char fork_failure[192];
    char shared_mapping[96];
    char restore_warning[384], restore_risk[384]; /* from lockstep_reader.warn(); set before RUNNER_STARTED */
    struct machine_fault fault;
    char why[CHANNEL_TEXT_BYTES_MAX];
    _Atomic raft_index applied_index;
    /* Acknowledges copied_index: the runner no longer points into the mapped log up to this index. */
    _Atomic raft_index unmapped_index;
    _Atomic uint64_t queries_run, batches, session_count, key_count, session_due_ns, tick_due_ns;
    struct key_alerts key_alerts;
    struct cost_board costs;
    _Atomic uint64_t shards; /* the runtime writes these two */
    _Atomic uint32_t served_epochs[BUCKETS];
    _Atomic uint64_t snapshot_interval, apply_ns;
    _Atomic uint64_t manifest_taken; /* the runner uses no file of an earlier offer any more */
    _Atomic uint64_t memtable_bytes; /* without a memtable that is being flushed; 0 if none can be flushed */
    _Atomic uint64_t live_bytes;     /* of the map's keys and values; 0 before its first flush */
    _Atomic uint32_t stalled;        /* commands wait because of stall_bytes */
    _Atomic uint64_t corrupt_table;  /* with CAUSE_STATE: the unreadable SSTable; UINT64_MAX = unknown; 0 = none */
    struct hash_board hashes, checkpoint, replayed;
    _Atomic raft_index reply_reset_index;
    _Atomic uint64_t writer_steps;  /* odd while the writer thread is in the state machine */
    _Atomic uint32_t writer_failed; /* the writer thread has crashed, or has called exit() */
    _Atomic uint32_t out_of_memory; /* X11: the call that has failed could not allocate memory */
    _Atomic uint32_t had_memory;    /* X11: memory was plentiful just before the command setup.suspects_last */
    _Atomic uint32_t backtrace[BACKTRACE_CALLS_MAX]; /* X1: the offsets of struct backtrace */
    _Atomic uint64_t hung_call; /* 1 + the number of the call that CRASH_SIGNAL_HANG has interrupted */
    /* The fields of struct runner_call. */
    _Atomic uint64_t call, call_number, call_progress, call_index, call_position, call_is_tick, batch_position;
    _Atomic uint64_t suspect_session, suspect_seq, suspect_hash, suspect_method;
    _Atomic log_position suspect_position; /* stored after those four */
    /* The table's cpu_limit_ms, set before RUNNER_STARTED; the limit that replaces it; and the channel_call_id() for
     * which it does. */
    _Atomic uint64_t cpu_limit_ms, own_cpu_limit_ms, own_cpu_limit_call;
    _Atomic uint64_t cpu_restarts;
    /* Only while a query runs, for the case that it crashes. */
    _Atomic uint64_t backlog_tag, backlog_hash; /* 1 + its tag, and its channel_query_hash(); 0 = it is not deferred */
    _Atomic uint64_t interrupted_method;        /* its channel_query_method(); 0 = it was not interrupted */
    _Atomic log_position applied_position;      /* stored before the command's answer is published */
    _Atomic uint64_t commands, repeated, skipped, command_time_ns;

    /* A pinned reader sleeps here until it gets another query, or is told to exit; a snapshot's fork until
     * state_ready. */
    struct park reader_park;
    _Atomic uint32_t is_unpinned;
    _Atomic uint32_t was_long; /* only for a reader: its query of a fragile method has used up a time slice */

    _Atomic uint8_t abandoned[CHANNEL_TAGS_MAX]; /* written by the node; nobody waits for the query with this tag */
};

enum record_type {
    RECORD_ENTRY = 1,   /* a whole entry */
    RECORD_STATE_BEGIN, /* struct state_begin; only in `state` */
    RECORD_STATE,       /* the next bytes of a snapshot */
    RECORD_STATE_END,   /* the snapshot is complete */
    RECORD_STATE_ABORT, /* the state machine could not take the snapshot; the reason as text */
    RECORD_QUERY,       /* struct query_record, then the query */
    RECORD_APPLIED,     /* struct answer_record, the reply, then the beginning of the command */
    RECORD_QUERIED,     /* struct answer_record, the reply to the oldest open query, then query_ns if known */
    RECORD_CHUNK,       /* the same for a partial reply, after which the query is still open (H15) */
    RECORD_LINE,        /* the text, a zero, and a struct line_origin */
    RECORD_EVENT,       /* struct event_record, the name, then the content */
    RECORD_COMMAND,     /* of a skipped command: struct command_record, the payload, the client's name, the reply */
    RECORD_OUTCOME, /* struct outcome_record, the reply. Every position has either this record or a RECORD_COMMAND */
    /* As RECORD_CHUNK, for a deferred query: a large step, or a query that waits for its turn or for a reader (H9).
     * The query's tag is in the type, from bit RECORD_TAG_SHIFT on. The first such record takes the oldest open query
     * out of the FIFO order, so a later RECORD_QUERIED answers the next query. An empty chunk does nothing else. */
    RECORD_DEFERRED_CHUNK,
    RECORD_DEFERRED_END, /* the last chunk, the whole reply, or an error */
    RECORD_MAPPED_ENTRY, /* the offset of an entry in data.mdb as a u64, then space for a copy of the entry */
    RECORD_MEMTABLE,     /* the next bytes of a flush (storage/lsm/record.h); after the last RECORD_STATE */
    RECORD_FAULTED_CALL, /* struct profile_record, then the text */
    RECORD_SLOW_CALL,    /* struct profile_record */
};

enum { RECORD_TAG_SHIFT = 16 };

/* The call that has logged a line. */
struct line_origin {
    uint64_t call;         /* enum machine_call */
    log_position position; /* of the command, in CALL_APPLY */
};

struct state_begin {
    struct entry_base base; /* the last whole entry in the snapshot */
    uint32_t base_crc;      /* channel_base_crc() from the time when that entry was applied */
    uint32_t purpose;       /* enum state_purpose */
    uint64_t spool_ns;      /* how long snapshot_write() has taken before this record */
    uint32_t flushes;       /* the snapshot has no pairs, and the memtable follows as RECORD_MEMTABLE */
    struct lsm_sums sums;   /* of the records of that memtable */
};

struct query_record {
    uint64_t kind;        /* enum command_kind */
    raft_index min_index; /* the query runs when this entry has been applied */
    uint64_t tag;         /* the query's place in channel_board.abandoned */
    uint64_t caller;      /* queries with different callers take turns */
    uint64_t deadline_ns; /* by runner_env.now_ns(); 0 = none */
    /* 0, or the number of a "fragile" method: one that has crashed after an interruption, and gets no further one. */
    uint32_t fragile_method;
    bool is_rehearsal;   /* the bytes are a command's payload, to be tried in a reader (H16) */
    bool is_quarantined; /* that reader only finds out whether the command is a retry */
    struct {
        uint64_t session, seq, time_ns;
        struct key_id shared_key;
    } rehearsal;
    char client[COMMAND_CLIENT_BYTES_MAX]; /* "" = no name */
};

struct answer_record {
    log_position copy_position; /* where this copy of the command is in the log; 0 = a query */
    raft_index index;
    log_position position; /* where the command was first applied */
    int32_t code;
    int16_t error;
    uint8_t duration_bytes; /* the size of the query_ns that follows the reply; 0 = none */
    uint8_t is_provisional; /* as in struct reply */
    uint64_t cost_ms;       /* the same */
};

/* A record in `events` counts only when applied_position has reached the record's position (W2). */
struct event_record {
    log_position position;
    uint32_t number; /* of the event within its command, from 0 */
    uint32_t name_bytes;
};

struct command_record {
    struct event_record head; /* the payload has the place of the name */
    raft_index index;
    raft_term term;
    uint64_t time_ns, session, seq;
    uint8_t kind;
    uint8_t client_bytes; /* without a final zero */
    int16_t error;        /* as in struct runner_answer; EREPLIED for every repetition of an applied command */
    int32_t code;
};

/* The short form of a command_record. The node takes the rest from its log. */
struct outcome_record {
    struct event_record head; /* without a name */
    raft_index index;
    uint32_t offset; /* of the command's header in the entry */
    int32_t result;  /* the error of a command_record if there is one, and otherwise its code */
};

enum { EVENT_RECORD_BYTES_MAX = sizeof(struct command_record) + ENTRY_BYTES_MAX + LOCKSTEP_REPLY_BYTES_MAX };

/* One side's view of the memory. */
struct channel {
    struct channel_board *board;
    struct metric_table *metrics;    /* after the board */
    struct application *application; /* after the metrics */
    struct profile_table *profile;   /* after the application */
    struct mailbox inbox, queries, answers, events, state, lines, calls;
    _Atomic bool has_unknown_entry; /* the node has put such an entry into the inbox; only then may a runner park */
    uint8_t *service;               /* SERVICE_TABLE_BYTES_MAX bytes, from service_table_encode() */
    struct row_counts *row_counts;  /* valid with RUNNER_COUNTED */
    struct findings *findings;      /* valid with RUNNER_COMPARED */
    struct declarations *declarations;
};

/* The size of a channel's memory. Most of it is touched only under load. */
size_t channel_bytes(const struct runner_setup *setup);

/* Prepare new memory, which is aligned to 8 bytes, before either side uses it. */
void channel_prepare(void *memory, const struct runner_setup *setup);
struct channel channel_at(void *memory, const struct runner_setup *setup);

/* A snapshot's base becomes the base of the log, so the node checks that no wild write has changed it. */
uint32_t channel_base_crc(const struct entry_base *base);

/* Whether a runner parks at an entry of this type (M5). */
bool channel_entry_is_unknown(uint16_t type);

/* The hash by which commands or queries with the same bytes are recognised (X7). The client's name counts,
 * because a state machine may fail for one client only, and that client must not be able to block the requests of
 * others. */
uint64_t channel_request_hash(uint64_t kind, const char *client, const uint8_t *bytes, size_t count);

/* That hash for a RECORD_QUERY, and a hash of its method alone, which is never 0. A state machine's query() is one
 * method. */
uint64_t channel_query_hash(struct mailbox_record record);
uint64_t channel_query_method(struct mailbox_record record);

/* A number that rises with each call, and with each command of a batch. */
static inline uint64_t channel_call_id(const struct channel_board *board)
{
    return board->call_number + board->commands;
}

/* --- for the runner --- */

/* Make inbox and queries read-only in this process. A write past the end of a payload would change the next command;
 * this way the write fails, at the command that made it. The board must begin on a page. */
void channel_protect(struct channel_board *board);
void hash_board_write(struct hash_board *board, struct runner_hashes hashes);

/* Report a fault in the call that the board shows. `why` adds details, or is "". Call this only once. */
void channel_fail(struct channel_board *board, enum fault_cause cause, int detail, const char *why);

/* --- for the node --- */

/* Copy a checked entry into the inbox, and mark those of its commands that are among `skips`. false = no space. */
bool channel_put_entry(struct channel *channel, const uint8_t *entry, const struct entry_header *header,
                       const struct skipped_command *skips, size_t skip_count);

/* The same, but the runner reads the entry at this offset of data.mdb, unless a command has to be marked or the
 * offset is UINT64_MAX.
 * ret_space  where the node must put a copy before it raises copied_index; NULL = the entry was copied already */
bool channel_put_mapped_entry(struct channel *channel, const uint8_t *entry, uint64_t offset,
                              const struct skipped_command *skips, size_t skip_count, uint8_t **ret_space);

/* Whether the process has answered CRASH_SIGNAL_HANG during its current call. */
bool channel_shows_hang(const struct channel_board *board);

/* The backtrace of a process that has run this file, and has failed for this cause. Most causes have no offsets. */
struct backtrace channel_backtrace(const struct channel_board *board, const struct version_id *file,
                                   enum fault_cause cause);

/* Copy the statistics, after APPLICATION_READY. X1: in the copy, all counts are in range and all names are valid. */
void channel_application_take(struct channel *channel, struct application *ret);

struct runner_answer {
    log_position position; /* the position of this copy of the command; 0 = the answer is for a query */
    /* The errors:
     * command  those of sessions_judge() and sessions_judge_key(); EFULL: too many sessions;
     *          ESKIPPED: the body is a struct machine_fault
     * query    EINVAL: the state machine has no queries, or this query failed; EUNAVAILABLE: parked before min_index,
     *          or abandoned; EFULL: too late, or no reader can start; EMACHINE: the reader has failed, as the body says
     * outcome  those of a query and of a command. Without an error, position 0 = the command was not applied. */
    struct reply reply;
    bool is_deferred;  /* the answer belongs to the query with `tag`, which need not be the oldest one */
    uint16_t tag;      /* below CHANNEL_TAGS_MAX */
    uint64_t query_ns; /* how long the runner needed for a query; 0 = not known */
};
/* mailbox_peek() for `answers`. A malformed answer breaks the mailbox. */
bool channel_peek_answer(struct channel *channel, struct runner_answer *ret);

/* The call into the state machine that the runner is making. The fields are read one by one, so they belong
 * together only if the runner hangs or has ended. */
struct runner_call {
    enum machine_call kind;
    uint64_t number;             /* rises with each call, and whenever restore() gets more bytes */
    uint64_t progress;           /* rises within a long call that is not hung */
    struct log_point at;         /* the command that apply() was given last */
    bool is_tick;                /* that command is a tick */
    log_position batch_position; /* the first command of that batch */
    bool has_suspect;            /* `suspect` is the command `at` */
    struct command_mark suspect; /* the last command that had a batch of its own, or that has hung */
    uint32_t cpu_limit_ms;       /* of this call; 0 = none */
    uint64_t cpu_restarts;       /* rises whenever the CPU time of a call must be counted anew */
};

struct runner_status {
    bool started, has_state_hash, spools, forks, has_runtime, has_entities, uses_map, parked, at_end,
        failed; /* enum runner_flag */
    raft_index applied_index;
    log_position applied_position;
    raft_index hash_index; /* the index at which both hashes were taken */
    struct lockstep_hash state_hash, reply_hash;
    raft_index reply_reset_index;    /* the last ENTRY_REPLY_RESET that this runner has applied; 0 = none */
    struct runner_hashes checkpoint; /* the newest; index 0 = this runner has reached none yet */
    struct runner_hashes replayed;   /* at setup.replay_goal; index 0 = not reached */
    struct runner_call call;
    uint64_t writer_steps;
    uint64_t queries, commands, batches;
    uint64_t repeated; /* commands that were not applied again, because a copy had been applied before */
    uint64_t skipped;  /* commands that were skipped since the first entry of the log */
    uint32_t sessions; /* open sessions */
    uint32_t keys;     /* remembered idempotency keys */
    uint32_t shards;   /* the highest number of a shard that the state machine knows; 0 = the cluster is not a shard */
    /* the log time at which the next session expires if nothing touches it; UINT64_MAX = there is none */
    uint64_t session_due_ns;
    uint64_t tick_due_ns; /* the result of the state machine's due_ns(); UINT64_MAX = never */
    bool takes_ticks, queries_see_time;
    uint32_t cpu_limit_ms;      /* of a call that does not change it; 0 = none */
    uint64_t command_time_ns;   /* M14: of the newest command or tick that this runner gave to apply(); 0 = none */
    uint64_t snapshot_interval; /* bytes of entries between two snapshots */
    uint64_t apply_ns;          /* how long this runner has spent applying entries */
};
void channel_status_read(const struct channel *channel, struct runner_status *ret);

#endif
