/* SPDX-License-Identifier: Apache-2.0 */
/* profile.h - the calls that this node's state machine has run since the node started. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_HEALTH_PROFILE_H
#define LOCKSTEP_SERVER_NODE_HEALTH_PROFILE_H

#include "statemachine/runner/channel/profile.h"
#include "storage/configuration.h"
#include "storage/directory/identity.h"

enum {
    LISTED_CALLS_MAX = 20,
    LISTED_CALLS_PER_METHOD_MAX = 3, /* so that a busy method does not hide the others */
};

struct method_totals {
    uint64_t calls[PROFILE_OUTCOMES], spent_ns;
};

/* How a call has ended for its client without an answer of the state machine. */
enum unserved_cause {
    UNSERVED_REJECTED, /* by the node, so the call has not run */
    UNSERVED_EXPIRED,  /* it may also have run, and then has an outcome as well */
    UNSERVED_CAUSES
};

struct profiled_method {
    struct profile_key key; /* valid */
    struct method_totals totals;
    uint64_t unserved[UNSERVED_CAUSES]; /* of this node's clients */
    uint64_t longest_ns;                /* of the active version's calls; 0 = all were quick */
    struct costly_call {
        uint64_t used, budget;  /* budget 0 = the active version has had no such call */
        uint64_t seen_ns;       /* on the node's clock */
    } near_budget, over_budget; /* the latest of each */
};

/* A fault or a slow call. */
struct listed_call {
    const struct profiled_method *method;
    struct profile_record record;
    uint64_t seen_ns;      /* on the node's clock */
    uint64_t count;        /* of faults with this method and text; the other fields describe the latest */
    uint64_t shared_count; /* of those faults, about which the other members have been told */
    /* UTF-8 without control characters other than newlines. It may quote the state, so it needs a permission (F13). */
    char text[PROFILE_TEXT_BYTES_MAX];
    size_t reason_bytes;                /* of the text without the frames */
    struct backtrace backtrace;         /* of a crash or an exception */
    char node[IDENTITY_NAME_BYTES_MAX]; /* the member that has run this query or rehearsal; "" = this node */
    bool has_frames;                    /* the text ends with the backtrace */
};

struct latest_calls {
    size_t count;
    struct listed_call of[LISTED_CALLS_MAX]; /* the newest first */
};

struct call_profile {
    uint64_t collected_ns;                /* on the node's clock */
    uint64_t queries, rejections, faults; /* of all methods */
    uint64_t unserved[UNSERVED_CAUSES];   /* likewise */
    raft_index snapshot_index;            /* a replay of this node reaches only later entries */
    bool is_resolving;                    /* a listed fault is about to get its frames */
    size_t method_count;
    struct profiled_method methods[PROFILE_METHODS_MAX]; /* some may have no calls */
    struct latest_calls faulted, slow;
};

static inline bool method_was_called(const struct profiled_method *method)
{
    const uint64_t *calls = method->totals.calls;
    return (calls[PROFILE_OK] | calls[PROFILE_REJECTED] | calls[PROFILE_FAULTED]) != 0;
}

/* Whether only one member has run the call, which therefore is not in the log. */
static inline bool listed_call_is_local(const struct listed_call *call)
{
    return call->method->key.kind == PROFILE_QUERY || call->record.is_rehearsal != 0;
}

#endif
