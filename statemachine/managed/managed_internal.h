/* SPDX-License-Identifier: Apache-2.0 */
/* managed_internal.h - the data that the files of this folder share. Thread: the machine's. */
#ifndef LOCKSTEP_STATEMACHINE_MANAGED_MANAGED_INTERNAL_H
#define LOCKSTEP_STATEMACHINE_MANAGED_MANAGED_INTERNAL_H

#include "base/buffer.h"
#include "lockstep/service.h"
#include "statemachine/managed/managed.h"
#include "statemachine/tree.h"

enum { SCRATCH_INLINE_BYTES = 64 << 10 };

/* One run of one of the author's functions, and all that the run has done so far. */
struct managed_call {
    struct lockstep_state face; /* must be first: the author gets a pointer to this member */
    struct tree *tree;
    bool may_change;
    /* 0; or lockstep's own result, which overrides the author's: a code of enum lockstep_refusal, or LOCKSTEP_ENOMEM. */
    int failure;
    uint64_t progress_left; /* MS11: so many further changes count as progress */
    struct buffer changes, events;
    struct scratch_chunk *scratch_chunks; /* from malloc, the newest first */
    size_t scratch_used_bytes, reply_bytes;
    _Alignas(max_align_t) uint8_t scratch[SCRATCH_INLINE_BYTES];
    char reply[LOCKSTEP_REPLY_BYTES_MAX];
};

struct managed {
    const struct lockstep_managed *definition;
    uint64_t quota_bytes; /* replicated, like the tree. 0 = no operator has set a quota */

    /* These only decide when a tick comes, and what the operator sees. */
    uint64_t time_ns;         /* of the last command or tick; 0 = none has come since the start */
    uint64_t timer_ns;        /* when the timer becomes due, or since when it has been due */
    uint64_t refused_bytes;   /* what the quota has refused to add; 0 = a later command has added something */
    uint64_t peak_bytes;      /* MS12: the highest usage since memory was last given back */
    uint64_t busy_tick_ns;    /* the time of the last tick, if that tick has changed the map; else 0 */
    uint64_t due_ns;          /* for the runner */
    bool has_asked_due;       /* due_ns was set since the runner has read it last */
    bool has_logged_failure;  /* of tick() or due_ns(), since the last good tick */
    struct managed_call call; /* must be last: it is large, so open does not zero all of it */
};

/* --- call.c --- */

/* false = out of memory; close the call anyway. */
bool managed_call_open(struct managed_call *call, const struct lockstep_host *host);
void managed_call_close(struct managed_call *call);

/* Begin a call, and return the argument for the author's function. command: NULL = there is none. */
struct lockstep_state *managed_call_begin(struct managed_call *call, const struct lockstep_command *command,
                                          bool may_change);
/* Let the call fail with this code and reply, unless it has failed already. */
__attribute__((format(printf, 3, 4))) void managed_call_refuse(struct managed_call *call, int code, const char *format,
                                                               ...);
/* MS2: keep or undo the changes. The reply stays in the call.
 * returned  the result of the author's function
 * events    takes the events if the changes are kept; NULL = drop them
 * Returns 0, the code of a refusal, or a negative number for a fault. After a fault the state must not be used any more. */
int managed_call_end(struct managed_call *call, int returned, struct lockstep_replies *events);

/* --- operator.c: MS6, MS8 --- */

uint64_t managed_usage_bytes(const struct managed *managed);
uint64_t managed_quota_bytes(const struct managed *managed);
/* Serve the request of a method, within a call. Returns as a handler does. */
int managed_operate(struct managed *managed, uint32_t kind, struct lockstep_bytes request);
void managed_report(void *machine, struct application *ret);

/* --- snapshot.c: members of struct lockstep_machine --- */

int managed_snapshot_begin(void *machine, void **ret_snapshot);
int managed_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer);
void managed_snapshot_end(void *machine, void *snapshot);
int managed_restore(void *machine, struct lockstep_reader *reader);

#endif
