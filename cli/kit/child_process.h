/* SPDX-License-Identifier: Apache-2.0 */
/* child_process.h - a machine in a process of its own, under the runner that nodes use. child_process.c takes the node's end of the channel.
 * The two processes take turns, so the kit decides where a batch ends and when a snapshot is written.
 * No code of the machine runs in the kit's process, so a crash or an endless loop only fails a call. Each guest is a newly
 * executed program, with addresses and static variables of its own.
 * Thread: main. A guest dies with the kit. */
#ifndef LOCKSTEP_CLI_KIT_CHILD_PROCESS_H
#define LOCKSTEP_CLI_KIT_CHILD_PROCESS_H

#include <limits.h>
#include <sys/types.h>

#include "cli/common/cli.h"
#include "cli/kit/message.h"
#include "lockstep/entity.h"
#include "statemachine/plugin.h"
#include "statemachine/runner.h"

/* --- the subject: the file that a command of the kit works on --- */

/* Behaviours without pointers. Unused bytes are zero. */
struct subject_type {
    char name[LOCKSTEP_WORD_BYTES], phases[LOCKSTEP_PHASES_MAX][LOCKSTEP_WORD_BYTES];
    uint32_t phase_count;
    struct lockstep_layout record;
};

struct subject_rule {
    uint32_t type, kind, phase, next;
    uint64_t after_ns;
    struct lockstep_layout message;
};

struct subject_facts {
    char name[64], version[64], foreign_library[64];
    bool has_query, has_hash, has_snapshots;
    uint32_t type_count; /* 0 = a plain machine */
    struct subject_type types[LOCKSTEP_TYPES_MAX];
};

struct subject {
    char path[PATH_MAX];
    struct version_file file; /* read once, so a build that runs meanwhile changes nothing */
    struct subject_facts facts;
    struct buffer rules;      /* of struct subject_rule */
    uint64_t call_timeout_ns; /* a call that takes longer counts as hanging */
    bool is_heard;            /* the machine's output and log lines go to standard error */
};

#define CALL_TIMEOUT_HELP   "a call that takes longer counts as hanging; default: 5s"
#define CALL_TIMEOUT_NS_MIN LOCKSTEP_MILLISECONDS(1)
#define CALL_TIMEOUT_NS_MAX LOCKSTEP_HOURS(24)

/* name  a file, or a shipped machine such as "kv"
 * ret   EXIT_OK, or EXIT_USAGE after writing the error. Close the subject in both cases. */
int subject_open(struct subject *subject, const struct cli *cli, const char *name);
void subject_close(struct subject *subject);

/* --- the guest --- */

struct guest_setup {
    uint64_t dirt_seed;      /* not 0: fill unused memory with other bytes, and scatter the heap */
    uint64_t read_bytes_max; /* of a single read from a snapshot; 0 = no limit */
    uint64_t mix_seed;       /* see entities_mix(); may be changed in the page between calls */
    bool is_undisturbed;     /* for a real log: none of the above, no limit of memory, and commands keep their index */
};

struct guest_stamp {
    uint64_t position, time_ns, resumed_ns;
};

/* The machine after a call. */
struct guest_state {
    struct lockstep_hash hash;
    uint64_t due_ns;
    char faulty_type[LOCKSTEP_WORD_BYTES]; /* a handler of this type has had a fault; "" = none had */
};

#define GUEST_HANGS " hangs" /* the end of a failure's text */

/* The beginning of the shared memory. The channel follows at GUEST_PAGE_BYTES, and then the machine's file. */
struct guest_page {
    struct guest_setup setup;
    char path[PATH_MAX];
    size_t file_at, file_bytes;
};
enum { GUEST_PAGE_BYTES = 64 << 10 };

struct guest {
    const struct subject *subject;
    pid_t pid; /* 0 = no process */
    int socket;
    struct guest_page *page;
    size_t memory_bytes;
    struct channel channel;
    struct runner_status status;
    bool has_more;           /* the process has stopped in the middle of its work, and waits for the kit */
    struct guest *successor; /* gets the snapshot that is being written; NULL = the snapshot becomes the answer */
    struct entry_base base;
    struct entry_header header; /* of `entry` */
    struct buffer entry;        /* the open log entry */
    struct buffer events, output, finished;
    struct guest_state state;
    struct word answer; /* valid until the next call */
    char failure[1024]; /* why a function returned false, such as "apply() returned -1" */
};

/* After a failure the process is gone, and all further calls return false. */

/* Start a process that has loaded the file. The guest is zeroed, or was used before. */
bool guest_load(struct guest *guest, const struct subject *subject, struct guest_setup setup);
/* Close the previous machine, and prepare the channel for the next. The function chooses the sizes of the queues. */
bool guest_open(struct guest *guest, struct runner_setup setup);
/* Give the runner bytes of a snapshot, or a log entry. The runner works only if its inbox is full. */
bool guest_put_state(struct guest *guest, const void *bytes, size_t count);
bool guest_put_entry(struct guest *guest, const uint8_t *entry, const struct entry_header *header,
                     const struct skipped_command *skips, size_t skip_count);
/* Let the runner do all its work, and set status, state and answer. The answer has a result for each command or query: a
 * parcel of code, reply and events. An event is a parcel of a number, name and content. */
bool guest_work(struct guest *guest);
/* The snapshot is complete: let the runner restore and check it. */
bool guest_end_state(struct guest *guest);
/* Begin a snapshot. Commands may follow before it is written. */
bool guest_freeze(struct guest *guest);
/* Write the snapshot into the inbox of `successor`, or into the answer if `successor` is NULL. */
bool guest_write(struct guest *guest, struct guest *successor);
void guest_stop(struct guest *guest);

/* --- a log that the kit makes up --- */

/* Start a process with an empty machine. */
bool guest_start(struct guest *guest, const struct subject *subject, struct guest_setup setup);
/* Replace the machine of a loaded guest by a machine that has restored this snapshot of the version `writer`. */
bool guest_restore(struct guest *guest, const struct subject *writer, struct word snapshot);
/* Add a command to the next batch. */
bool guest_add_command(struct guest *guest, int32_t kind, uint64_t entity, const char *client, struct guest_stamp stamp,
                       struct word payload);
/* Apply the batch. Like guest_work(). */
bool guest_apply(struct guest *guest);
/* Like guest_work(). A query that the machine does not answer has the code GUEST_UNANSWERED. */
bool guest_query(struct guest *guest, struct word query);
/* The same for a client with a name; "" = no name. */
bool guest_query_as(struct guest *guest, const char *client, struct word query);
enum { GUEST_UNANSWERED = -1 };
/* For entities: add the lines of all pages of a list to the buffer. fields: "" or JSON members, each with a comma after it. */
bool guest_list(struct guest *guest, const char *query, const char *fields, struct buffer *to);
/* For entities: a member of the reply to `.usage`; 0 after a failure. */
uint64_t guest_usage(struct guest *guest, const char *name);

/* --- between child_process.c and child_main.c --- */

/* The kit sends an order as a byte. The process answers with a byte: 0 = done; 1 = it waits for a mailbox, and goes on at any
 * order. DESCRIBE writes struct subject_facts and each struct subject_rule as if they were a snapshot. */
enum guest_order { GUEST_LOAD, GUEST_DESCRIBE, GUEST_WORK, GUEST_WRITE, GUEST_CLOSE };

/* If the arguments are those of a guest's process, follow orders and never return. */
void guest_process_main(int argc, char **argv);
#define GUEST_PROCESS_FLAG "--guest-process"

#endif
