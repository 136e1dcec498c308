/* SPDX-License-Identifier: Apache-2.0 */
/* common.h - the lowest layer: what every module of a node needs, and how a layer is built on the one below.
 * Thread: loop, unless a comment names another thread. */
#ifndef LOCKSTEP_SERVER_NODE_COMMON_COMMON_H
#define LOCKSTEP_SERVER_NODE_COMMON_COMMON_H

#include <assert.h>
#include <stdatomic.h>

#include "base/assert.h"
#include "server/node/common/telemetry.h"

/* The first member of a layer's struct: the layer below, once with a name and once without (-fms-extensions). So
 * &apply->replication is the argument for a function of that layer, and apply->raft is short for
 * apply->replication.raft. Nothing leads from a layer to the layers above. */
/* clang-format off */
#define NODE_LAYER_BELOW(layer) union { struct layer layer; struct layer; }
/* clang-format on */

/* The hooks of a module, which modules.c calls. All are optional.
 * state_bytes   of the module's private struct, which is allocated and zeroed before `open`
 * open          prepares that struct. The data directory is not open yet. Returns 0 or ENOMEM.
 * close         frees all that node_alloc() and node_reserve() did not give. Called only if open succeeded, and before
 *               the storage closes. Other modules may be closed already.
 * deadline_ns   when the module needs a loop iteration even if nothing happens; UINT64_MAX = never
 * control_work  does the work that may wait for the disk. Thread: control, after a node_wake() for NODE_CONTROL.
 * status        adds fields and warnings. If the node is operational, ret->raft, ret->storage and ret->runner are
 *               filled. */
#define NODE_MODULE_TYPE(layer)                                                                                        \
    struct layer##_module {                                                                                            \
        size_t state_bytes;                                                                                            \
        int (*open)(struct layer *);                                                                                   \
        void (*close)(struct layer *);                                                                                 \
        uint64_t (*deadline_ns)(const struct layer *);                                                                 \
        void (*control_work)(struct layer *);                                                                          \
        void (*status)(const struct layer *, struct node_status *ret);                                                 \
    }

/* In a module's definition: have modules.c allocate the module's private struct node_NAME. */
#define NODE_STATE(name) .state_bytes = sizeof(struct node_##name)

#define NODE_MS UINT64_C(1000000)
enum { NODE_ALLOCATIONS_MAX = 64 + RAFT_MEMBERS_MAX }; /* for the modules, and a buffer for each peer */

/* The state of a disk read that the loop delegates to the control thread. */
enum node_load_state { NODE_LOAD_IDLE, NODE_LOAD_WANTED, NODE_LOAD_READING, NODE_LOAD_DONE };

/* Every module may read these fields. The comments say which file changes them. */
struct common {
    /* node.c. peers.c keeps options.members up to date, by peer number; a free number has an empty name. */
    struct node_options options;
    uint32_t listed_count; /* number of members in the configuration file at the start */
    struct node_env env;
    struct node_owner owner;
    void *listener;  /* the first argument of every event */
    uint64_t now_ns; /* read at the beginning of an iteration, and by receive.c after each message */
    /* When this iteration began, and the time since the iteration before. peers.c asks for an iteration every 250 ms.
     * passed_ns is at most twice that, so that a host that was paused does not blame its state machine. */
    uint64_t iteration_ns, passed_ns;
    uint64_t iteration_due_ns; /* modules.c: the deadline that the loop was given for this iteration */
    bool in_iteration;         /* node_drain() runs: its callbacks may not propose or query */

    _Atomic bool operational; /* start.c; storage and core are open */
    bool stopping;            /* stop.c */
    struct node_host host;    /* node_host_set() */

    /* common.c */
    int failed; /* the fatal error; 0 = none */
    char failed_why[NODE_WHY_BYTES_MAX];
    void *allocations[NODE_ALLOCATIONS_MAX];
    unsigned allocation_count;

    /* For NODE_MACHINE and NODE_CONTROL: how often the thread was woken, and that count as of its last finished work. */
    _Atomic uint64_t wakes[NODE_THREADS], wakes_served[NODE_THREADS];

    /* Any module */
    bool changed; /* call the owner's `changed` at the end of this iteration */
    struct node_counters counters;
    struct node_durations durations;

    struct node_telemetry *telemetry; /* private to telemetry.c */
};

NODE_MODULE_TYPE(common);
extern const struct common_module node_telemetry_module;

/* These macros take a pointer to any layer. Only the loop stores `operational`. */
#define node_is_operational(layer) atomic_load_explicit(&(layer)->operational, memory_order_relaxed)
/* The monotonic clock, for callers to which now_ns is too old. Thread: any. */
#define node_clock_ns(layer) (layer)->env.now_ns((layer)->env.context)
/* Tell an enum node_thread that it has work. Thread: any. */
#define node_wake(layer, thread) common_wake(&(layer)->common, thread)
static inline void common_wake(struct common *common, enum node_thread thread)
{
    /* The thread sees the new count, because the wake-up synchronizes with it. It does no work before the node is
     * operational. */
    if ((thread == NODE_MACHINE || thread == NODE_CONTROL) && node_is_operational(common))
        atomic_fetch_add_explicit(&common->wakes[thread], 1, memory_order_relaxed);
    common->env.wake(common->env.context, thread);
}

/* Write a log line. Thread: any. */
#define node_log(layer, ...) common_log(&(layer)->common, __VA_ARGS__)
void common_log(struct common *common, enum node_log_level level, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

/* Record a fatal error. The process exits after this iteration; only the first error is kept. */
#define node_fail(layer, ...) common_fail(&(layer)->common, __VA_ARGS__)
void common_fail(struct common *common, int error, const char *format, ...) __attribute__((format(printf, 3, 4)));

/* Zeroed memory for a module's `open`; node_close() frees it. NULL: not enough memory. */
void *node_alloc(struct common *common, size_t bytes);
/* The same for a large buffer, which is not zeroed. A module may also reserve a buffer when it first needs one. */
void *node_reserve(struct common *common, size_t bytes);

/* Cut off any text written by the state machine, because users without read permission can see problems and events.
 * Returns whether anything was cut. */
bool node_redact_machine_text(char *text, size_t capacity);

/* Add a problem of the member with this peer number, or NODE_WARNING_OWN, to the status. Problems beyond
 * NODE_WARNINGS_MAX are dropped. */
void node_warn_about(struct node_status *ret, unsigned peer, enum problem_code code, const struct problem_text *text);
/* A shorthand for a problem of this node. `format` gives the fact. advice: NULL = use the table of problems. */
void node_warn_advising(struct node_status *ret, enum problem_code code, const char *advice, const char *format, ...)
    __attribute__((format(printf, 4, 5)));
#define node_warn(ret, code, ...) node_warn_advising(ret, code, NULL, __VA_ARGS__)

#endif
