/* SPDX-License-Identifier: Apache-2.0 */
/* child_process.h - runs a state machine in a child process, under the same runner as a node. The kit plays the
 * node's side of the channel.
 *
 * The two processes take turns, so the kit decides where a batch ends and when a snapshot is written. Plugin code
 * never runs in the kit's process, so a crash or an infinite loop only fails a call. Each child is a freshly
 * executed binary, with its own addresses and static variables.
 * Thread: main. A child process dies with the kit. */
#ifndef LOCKSTEP_KIT_HARNESS_CHILD_PROCESS_H
#define LOCKSTEP_KIT_HARNESS_CHILD_PROCESS_H

#include <limits.h>
#include <sys/types.h>

#include "base/clock.h"
#include "kit/harness/guard.h"
#include "kit/harness/message.h"
#include "lockstep/client.h"
#include "lockstep/entity.h"
#include "server/transcoder/json_process.h"
#include "statemachine/records/address.h"
#include "statemachine/records/notation.h"
#include "statemachine/runner/faults/backtrace.h"
#include "statemachine/runner/loader/plugin.h"
#include "statemachine/runner/runner.h"
#include "statemachine/runner/loader/service_table.h"

/* --- the state machine under test --- */

/* A copy of an entity behaviour. The only pointers lead into machine_under_test.layouts. Unused bytes are zero. */
struct type_info {
    char name[LOCKSTEP_WORD_BYTES], phases[LOCKSTEP_PHASES_MAX][LOCKSTEP_WORD_BYTES];
    uint32_t phase_count;
    struct lockstep_layout record;
};

struct rule_info {
    uint32_t type, kind, phase, access; /* the last three as in struct lockstep_rule */
    struct lockstep_layout message;
};

struct machine_info {
    char name[64], version[64];
    struct linkage linkage;
    bool has_query, has_invariant, queries_see_time, forks_snapshots;
    bool finds_keys; /* CHILD_WATCHES_KEY is possible */
    bool is_managed, has_convert, has_on_timer, has_on_answer;
    bool has_only_service; /* a managed state machine without apply() and query() */
    size_t service_bytes;  /* of the encoded table; 0 = no service */
    size_t layouts_bytes;  /* of the nested layouts, from layout_detach() */
    uint32_t type_count;   /* 0 = a managed or a plain state machine */
    struct type_info types[LOCKSTEP_TYPES_MAX];
};

struct machine_under_test {
    char path[PATH_MAX];
    struct version_file file; /* read once, so a concurrent build has no effect */
    struct machine_info info;
    struct buffer rules;               /* of struct rule_info */
    struct buffer layouts;             /* that are nested in the records and the messages */
    uint64_t call_timeout_ns;          /* a call that takes longer counts as hanging */
    bool shows_output;                 /* the state machine's output and log lines go to standard error */
    bool has_intended_faults;          /* the user has skipped the probe `faults` */
    struct declarations *declarations; /* NULL unless the state machine is managed */
    struct service_table *service;     /* NULL = none; then the members below are zero */
    struct transcoder *transcoder;     /* NULL = see the failure */
    char transcoder_failure[TRANSCODE_WHY_BYTES];
};

/* Read a plugin, and load it in a child process to learn its properties.
 * name  a path, or a built-in state machine such as "kv"
 * Returns false after writing `why`. Close the state machine in either case. */
bool machine_under_test_load(struct machine_under_test *machine, const char *name, char *why, size_t why_capacity);

/* Load the plugin in a child process to learn its properties. The caller has set file, path and call_timeout_ns. The
 * layouts and rules are left unlinked, and must not be used. Returns false after writing `why`. */
bool machine_under_test_describe(struct machine_under_test *machine, char *why, size_t why_capacity);

void machine_under_test_close(struct machine_under_test *machine);

/* Resolve the offsets of a backtrace to function names and lines. Starts a helper process. */
void machine_under_test_resolve(const struct machine_under_test *machine, const struct backtrace *backtrace,
                                struct frames *ret);

/* --- the child process --- */

struct child_setup {
    uint64_t poison_seed;      /* not 0: fill unused memory with other bytes, and scatter the heap */
    uint64_t read_bytes_max;   /* of a single read from a snapshot; 0 = no limit */
    uint64_t interrupted_poll; /* interrupt each query at this poll, from 1; 0 = never. May be changed in the page */
    uint64_t mix_seed;         /* see `shuffle` of the runtime; may be changed in the page between calls */
    bool delays_messages;      /* the same; may be set in the page between calls */
    bool has_wrong_clock;      /* the state machine's clock_gettime() is far ahead, and runs fast */
    bool shifts_positions;     /* see guard_open() */
    bool forks_snapshots;      /* snapshot_in_fork has its effect */
    bool is_unwrapped;      /* for a real log: none of the above, no limit of memory, and commands keep their index */
    bool only_describes;    /* no handler will run, so a debugger has nothing to see there */
    bool checks_invariant;  /* after each command and tick; may be changed in the page between calls */
    bool compares_versions; /* restoring another version's snapshot also fills channel.findings */
    const char *state_directory; /* of SSTables, which the child may read; NULL = none. The page has a copy */
};

/* When the log that the kit generates begins: 2025-01-01 00:00 UTC. */
enum { CHILD_BOOTSTRAP_S = 1735689600 };

/* Where and when a generated command is applied. resumed_ns is the log time at which the last outage ended, or 0. */
struct child_stamp {
    uint64_t position, time_ns, resumed_ns;
};

/* The first command or tick after which the invariant did not hold. Execution continues regardless. */
struct broken_invariant {
    uint64_t position; /* 0 = the invariant has held, or was not checked */
    char why[256];     /* the user's reason */
};

/* The condition of the state machine after a call. */
struct child_state {
    struct lockstep_hash hash;
    uint64_t due_ns;                       /* the log time at which the state machine wants its next tick */
    char faulty_type[LOCKSTEP_WORD_BYTES]; /* a handler of this type has had a fault; "" = none had */
    struct guard_report report;            /* about a managed state machine's calls since the previous state */
    struct broken_invariant broken;        /* since the previous state */
    struct backtrace exception;            /* of the last exception or panic since the previous state */
};

/* If the invariant was broken, add a sentence with the user's reason to the text, and return false. */
bool child_state_keeps_invariant(const struct child_state *state, char *text, size_t capacity);

enum { CHILD_WATCHED_BYTES_MAX = 32 << 10, CHILD_HANDLERS_MAX = 2048 };

/* Instructions for replaying a real log. The kit changes them in the shared page between calls. */
struct child_orders {
    log_position pause_position; /* see runner_pause_at(); 0 = the commands are the kit's own */
    bool answers;                /* send the result of each command to the kit */

    /* With setup.checks_invariant: check at the start, at the pause, and every check_distance commands. With 0, the
     * child derives the distance from the duration of a check. */
    uint64_t check_distance;

    /* After each command, look at a key of the map, or run a query. Each new answer is added to the call's answer,
     * as a message of the code, the reply and a struct child_change. An absent key has the code CHILD_UNANSWERED. */
    enum { CHILD_WATCHES_NOTHING, CHILD_WATCHES_KEY, CHILD_WATCHES_QUERY } watches;
    struct query_record query;
    size_t watched_bytes;
    char watched[CHILD_WATCHED_BYTES_MAX];
};

struct child_change {
    log_position position; /* of the last command */
    uint64_t is_first;     /* the initial value, not a change */
};

/* The checks of the invariant in a real log. */
struct child_checks {
    log_position held;          /* the last command after which the invariant has held */
    log_position left_out;      /* the last command without a check */
    uint64_t last_ns, total_ns; /* that the checks have taken */
};

/* The start of the shared memory. The channel follows at CHILD_PAGE_BYTES, and then the plugin. */
struct child_page {
    struct child_setup setup;
    char path[PATH_MAX];
    char state_directory[PATH_MAX];
    size_t file_at, file_bytes;
    struct guard_report report;
    struct broken_invariant broken;
    struct child_checks checks;
    struct child_orders orders;

    /* For gdb: the offsets of the user's handlers in the plugin, terminated by 0. */
    uint32_t handlers[CHILD_HANDLERS_MAX];
    uintptr_t on_exception; /* for gdb: the address of a function that runs before an exception unwinds the stack */
};
enum { CHILD_PAGE_BYTES = 64 << 10 };
static_assert(sizeof(struct child_page) <= CHILD_PAGE_BYTES, "the channel follows the page");

struct child_process {
    const struct machine_under_test *machine;
    pid_t pid;      /* 0 = no process */
    pid_t debugger; /* see debugger.h; 0 = none */
    int socket;
    bool hides_log; /* suppress log lines even with shows_output */
    struct child_page *page;
    size_t memory_bytes;
    struct channel channel;
    struct runner_status status;

    bool has_more;                   /* the process has stopped in the middle of its work, and waits for the kit */
    struct child_process *successor; /* gets the snapshot being written; NULL = the snapshot becomes the answer */
    void (*on_state)(void *context, struct mailbox_record record); /* during child_process_write_to() */
    void *on_state_context;
    void (*on_results)(void *context, struct slice results); /* takes them as they come, in place of `answer` */
    void *on_results_context;

    struct entry_base base;     /* the end of the log so far */
    struct entry_header header; /* of `entry` */
    struct buffer entry;        /* the open log entry */
    struct buffer events;       /* whose command has not been answered yet */
    struct buffer output;       /* results of the request in progress */
    struct buffer finished;     /* results of the last completed request; `answer` points here */

    bool awaits_step;        /* the next answer to a query is a chunk of a step */
    struct buffer responses; /* of that step */
    uint32_t rest_bytes;     /* still missing from a response that comes in parts */
    struct buffer cursor;    /* for its next part */

    char advice[sizeof((struct guard_report){0}).advice]; /* the first of any report; "" = none */

    struct child_state state;
    struct slice answer;        /* valid until the next call */
    char failure[1024];         /* why a function returned false, such as "apply() returned -1" */
    bool has_hung;              /* that failure is a call beyond the timeout */
    bool has_used_late;         /* that failure is a use of bytes from an earlier call */
    struct backtrace backtrace; /* of the failure */
};

/* After a failure the process is gone, and all further calls return false. */

/* The failure, followed by the indented lines of its backtrace. The text is valid until the next call of this
 * function. */
const char *child_process_explain(const struct child_process *child);

/* Start a child process and load the plugin. The struct must be zeroed or previously used. */
bool child_process_load(struct child_process *child, const struct machine_under_test *machine,
                        struct child_setup setup);

/* Close the previous state machine instance, and prepare the channel for a new one. Ignores the queue sizes in
 * `setup`. */
bool child_process_open(struct child_process *child, struct runner_setup setup);

/* Queue snapshot bytes or a log entry. The child runs only if the inbox is full. */
bool child_process_put_state(struct child_process *child, const void *bytes, size_t count);
bool child_process_put_entry(struct child_process *child, const uint8_t *entry, const struct entry_header *header,
                             const struct skipped_command *skips, size_t skip_count);

/* Let the runner do all its work, and set status, state and answer. The answer has a result for each command or
 * query: a message of code, reply and events. An event is a message of a number, name and content. */
bool child_process_work(struct child_process *child);

/* The snapshot is complete: let the runner restore and check it. */
bool child_process_end_state(struct child_process *child);

/* Begin a snapshot. Commands may follow before it is written. */
bool child_process_freeze(struct child_process *child);

/* Write the snapshot into the inbox of `successor`, or into the answer if `successor` is NULL. */
bool child_process_write(struct child_process *child, struct child_process *successor);

/* Write the snapshot, and pass each record of the snapshot mailbox to a function. */
bool child_process_write_to(struct child_process *child, void (*on_state)(void *context, struct mailbox_record record),
                            void *context);

void child_process_stop(struct child_process *child);

/* --- a log that the kit generates --- */

/* Start a process with an empty state machine. */
bool child_process_start(struct child_process *child, const struct machine_under_test *machine,
                         struct child_setup setup);

/* Replace the state machine of a child process by a state machine that has restored this snapshot of the version
 * `writer`. */
bool child_process_restore(struct child_process *child, const struct machine_under_test *writer, struct slice snapshot);

/* Add a command to the next batch. A process that pauses in a real log leaves that log, and the command follows
 * child->base. */
bool child_process_add_command(struct child_process *child, enum pb_kind kind, const char *client,
                               struct child_stamp stamp, struct slice payload);

/* Apply the batch. Like child_process_work(). */
bool child_process_apply(struct child_process *child);

/* Like child_process_work(). A query that the state machine does not answer has the code CHILD_UNANSWERED. client
 * "" = no name */
bool child_process_query(struct child_process *child, enum pb_kind kind, const char *client, struct slice query);
enum { CHILD_UNANSWERED = -1 };

/* Add a message CHILD_STEP_RESPONSE for each of a step's responses, which have the prefixes of gRPC. */
void child_step_split(struct slice responses, struct buffer *to);

/* A step, which is a query of KIND_CALL, has these messages in place of events. Its reply is the text of its status. */
enum {
    CHILD_STEP_RESPONSE, /* in the body */
    CHILD_STEP_CONTINUES,
    CHILD_STEP_WAITS /* for the prefix in the head */
};

/* Call a query method. *ret is the response, valid until the next call, and empty if the query was rejected. */
bool child_process_call(struct child_process *child, enum pb_kind kind, const void *request, void *ret);

/* All zero after a failure. */
struct pb_usage child_process_usage(struct child_process *child);

/* --- between child_process.c and child_main.c --- */

/* The kit sends each request as one byte. The child answers 0 when done, or 1 when blocked on a mailbox; any request
 * then resumes the work.
 * DESCRIBE sends struct machine_info, the service, the nested layouts and the rules through the snapshot mailbox. */
enum child_request { CHILD_LOAD, CHILD_DESCRIBE, CHILD_WORK, CHILD_WRITE, CHILD_CLOSE };

/* If the arguments are those of a child process, serve the kit's requests and never return. */
void child_main(int argc, char **argv);
#define CHILD_MAIN_FLAG "--kit-child"

#endif
