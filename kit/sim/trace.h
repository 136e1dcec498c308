/* SPDX-License-Identifier: Apache-2.0 */
/* trace.h - the events of a simulated run: one hash over all events, and the last events as readable lines.
 * An event is a kind and a few numbers, so recording it costs nanoseconds. It becomes text only when printed.
 * Two runs are the same if and only if their hashes agree (except with a chance of 2^-64). */
#ifndef LOCKSTEP_KIT_SIM_TRACE_H
#define LOCKSTEP_KIT_SIM_TRACE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { TRACE_EVENTS_KEPT = 400, TRACE_WORLD = 99 };

enum trace_kind {
    TRACE_NOTHING,
    TRACE_START,
    TRACE_START_FAILED,
    TRACE_POWER_CUT,
    TRACE_KILL,
    TRACE_EXIT,
    TRACE_STOP,
    TRACE_ITERATION,
    TRACE_WORK,
    TRACE_SEND_REQUEST_VOTE,
    TRACE_SEND_VOTE_RESPONSE,
    TRACE_SEND_APPEND_ENTRIES,
    TRACE_SEND_HEARTBEAT,
    TRACE_SEND_ACK,
    TRACE_SEND_OTHER,
    TRACE_ROLE,
    TRACE_TRUNCATE,
    TRACE_COMMIT,
    TRACE_APPLY,
    TRACE_WRITE,
    TRACE_FLUSH,
    TRACE_FLUSH_FAILED,
    TRACE_ASK,
    TRACE_REFUSED,
    TRACE_ANSWER,
    TRACE_OUTCOME,
    TRACE_PARTITION,
    TRACE_LINK_HEALED,
    TRACE_HANG_UP,
    TRACE_PAUSE,
    TRACE_ITERATION_STOPPED,
    TRACE_SLOW,
    TRACE_WALL_JUMP,
    TRACE_ARMED,
    TRACE_TRANSFER,
    TRACE_SNAPSHOT,
    TRACE_MEMBERS,
    TRACE_MEMBERS_DONE,
    TRACE_WIPE,
    TRACE_FULL,
    TRACE_CORRUPTION,
    TRACE_CORRUPTION_UNDONE,
    TRACE_TRUNCATION,
    TRACE_PULL,
    TRACE_BEAT,
    TRACE_PAGE_ACK,
    TRACE_LOCAL_HANG_UP,
    TRACE_AWAY,
    TRACE_OBSERVER_KILL,
    TRACE_OBSERVER_PAUSE,
    TRACE_OBSERVER_GONE,
    TRACE_OBSERVER_AGAIN,
    TRACE_OBSERVED,
    TRACE_MAJORITY_LOST,
    TRACE_INCARNATION,
    TRACE_STALE_COPY,
    TRACE_KEPT,
    TRACE_FAILURE,
    TRACE_CHILDREN,
    TRACE_VERSION_FILE,
    TRACE_DIVERGENCE,
    TRACE_REQUEST,
    TRACE_MACHINE_CHANGE,
    TRACE_PHASE,
    TRACE_WATCHED,
    TRACE_STEP,
    TRACE_KINDS,
};

struct trace_event {
    uint64_t now_ns;
    uint8_t who, kind;
    uint64_t numbers[6];
};

struct trace {
    uint64_t hash, count;
    bool print; /* every event at once, to stdout */
    struct trace_event kept[TRACE_EVENTS_KEPT];
};

/* The hash of some bytes, the same everywhere. */
uint64_t trace_hash(uint64_t before, const void *bytes, size_t count);

void trace_add(struct trace *trace, uint64_t now_ns, unsigned who, enum trace_kind kind, const uint64_t numbers[6]);
#define trace_event(trace, now_ns, who, kind, ...) trace_add(trace, now_ns, who, kind, (const uint64_t[6]){__VA_ARGS__})

/* Write the last events to a file descriptor. Allocates nothing, because the program may be crashing. */
void trace_tail(const struct trace *trace, int fd);

#endif
