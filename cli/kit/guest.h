/* SPDX-License-Identifier: Apache-2.0 */
/* guest.h - an author's machine in a process of its own. guest.c is the kit's end, and guest_process.c calls the machine.
 * No code of the machine runs in the kit's process, so a crash or an endless loop only fails a call. Each guest is a newly
 * executed program, with addresses and static variables of its own.
 * Thread: main. A guest dies with the kit. */
#ifndef LOCKSTEP_CLI_KIT_GUEST_H
#define LOCKSTEP_CLI_KIT_GUEST_H

#include <limits.h>
#include <sys/types.h>

#include "cli/cli.h"
#include "cli/kit/parcel.h"
#include "lockstep/entity.h"
#include "statemachine/plugin.h"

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
    struct buffer rules;  /* of struct subject_rule */
    uint64_t patience_ns; /* a call that takes longer counts as hanging */
    bool is_heard;        /* the machine's output and log lines go to standard error */
};

#define PATIENCE_HELP   "a call that takes longer counts as hanging; else 5s"
#define PATIENCE_NS_MIN LOCKSTEP_MILLISECONDS(1)
#define PATIENCE_NS_MAX LOCKSTEP_HOURS(24)

/* name  a file, or a shipped machine such as "kv"
 * ret   EXIT_OK, or EXIT_USAGE after writing the error. Close the subject in both cases. */
int subject_open(struct subject *subject, const struct cli *cli, const char *name);
void subject_close(struct subject *subject);

/* --- calls --- */

/* A command is a parcel of its kind, struct guest_stamp and payload. A result is a parcel of code, reply and events. An event
 * is a parcel of 0, name and content. */
enum guest_call {
    /*                 head                body        answer */
    GUEST_LOAD,     /* path                file */
    GUEST_DESCRIBE, /*                                 struct subject_facts, then each struct subject_rule */
    GUEST_OPEN,     /* struct guest_setup              (closes the previous machine first) */
    GUEST_APPLY,    /*                     commands    a result for each command */
    GUEST_QUERY,    /*                     query       a result */
    GUEST_MIX,      /* seed                            (see entities_mix) */
    GUEST_FREEZE,
    GUEST_WRITE,   /*                                  the frozen state */
    GUEST_RESTORE, /*  writer's version    state */
    GUEST_CALLS
};

struct guest_setup {
    uint64_t dirt_seed;      /* not 0: fill unused memory with other bytes, and scatter the heap */
    uint64_t read_bytes_max; /* of a single read from a snapshot; 0 = no limit */
};

struct guest_stamp {
    uint64_t position, time_ns;
};

/* The machine after a call. */
struct guest_state {
    struct lockstep_hash hash;
    uint64_t due_ns;
    char faulty_type[LOCKSTEP_WORD_BYTES]; /* a handler of this type had a fault in the call; "" = none had */
};

#define GUEST_HANGS " hangs" /* the end of a failure's text */

struct guest {
    const struct subject *subject;
    pid_t pid; /* 0 = no process */
    int socket;
    struct buffer room;
    struct guest_state state;
    struct word answer; /* valid until the next call */
    char failure[1024]; /* why the last function returned false, such as "apply() crashed: Segmentation fault" */
};

/* Start a process with an empty machine. The guest is zeroed, or was used before. */
bool guest_start(struct guest *guest, const struct subject *subject, struct guest_setup setup);
/* After a failure the process is gone, and further calls fail in the same way. */
bool guest_call(struct guest *guest, enum guest_call call, struct word head, struct word body);
void guest_stop(struct guest *guest);

/* If the arguments are those of a guest's process, serve calls and never return. */
void guest_process_main(int argc, char **argv);
#define GUEST_PROCESS_FLAG "--guest-process"

#endif
