/* SPDX-License-Identifier: Apache-2.0 */
/* plan.h - the choices that a seed makes before its run begins: sizes, delays, rates of faults, clients.
 * Each kind of fault occurs only in some seeds, because faults hide each other when all happen at once. */
#ifndef LOCKSTEP_KIT_SIM_PLAN_H
#define LOCKSTEP_KIT_SIM_PLAN_H

#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>

#include "base/random.h"
#include "server/node/node_env.h"
#include "statemachine/runner/sessions/sessions.h"
#include "storage/configuration.h"
#include "kit/sim/host/sim_host.h"

#define SIM_US UINT64_C(1000)
#define SIM_MS UINT64_C(1000000)
#define SIM_S  UINT64_C(1000000000)

enum { SIM_NODES_MAX = 7, SIM_OBSERVERS_MAX = 3 };

/* The kinds of recurring faults. sim_plan.fault_ns holds the mean time between two faults of a kind; 0 = never. */
enum plan_fault {
    FAULT_POWER_CUT,    /* in the middle of a disk's n-th changing operation from now */
    FAULT_KILL,         /* a process dies between two steps; its writes stay, unflushed */
    FAULT_ALL_DOWN,     /* all hosts lose power */
    FAULT_STOP,         /* a node stops as on SIGTERM */
    FAULT_FLUSH,        /* a flush fails, and all later ones of this process */
    FAULT_FULL,         /* the disk becomes full, for all files or for the log alone */
    FAULT_ISOLATE,      /* a node cannot receive, or cannot send, or both */
    FAULT_SPLIT,        /* the network splits in two */
    FAULT_LINK,         /* a one-way partition of one link */
    FAULT_HANG_UP,      /* a connection ends */
    FAULT_PAUSE,        /* a whole process is paused */
    FAULT_SLOW_DISK,    /* the journal's flush takes long */
    FAULT_SLOW_THREAD,  /* machine, log or control thread stalls */
    FAULT_WALL_CLOCK,   /* a wall clock jumps */
    FAULT_TRANSFER,     /* an operator transfers leadership */
    FAULT_MEMBERS,      /* an operator changes the members, or replaces a member whose disk is taken away */
    FAULT_CORRUPTION,   /* bytes of a member's files change; one member at a time */
    FAULT_LOCAL,        /* the connections between two processes of a host end */
    FAULT_AWAY,         /* a node is isolated from its host's shared memory for a while */
    FAULT_MAJORITY,     /* only one node keeps its directory, and continues alone by `recover` */
    FAULT_ITERATION,    /* a process pauses between reading the clock and using that time */
    FAULT_ASLEEP,       /* all processes are paused, for longer than a session lives */
    FAULT_STALE_COPY,   /* a member's directory, or a file of it, is put back as it was earlier */
    FAULT_ALL_FULL,     /* the disks of all nodes are full, for longer than a session lives */
    FAULT_MOVE,         /* an operator changes a member's addresses */
    FAULT_CALL,         /* one kind of call into the state machine fails, once or for a while */
    FAULT_COMMAND,      /* the state machine fails at the next new command */
    FAULT_CHILDREN,     /* the state machine's processes are killed, on one host or on all */
    FAULT_VERSION_FILE, /* a version's file is corrupt or lost */
    FAULT_DIVERGENCE,   /* the state of one replica gets another hash; once in a run */
    FAULT_UPGRADE,      /* an operator raises the format level, or installs a version */
    FAULTS,
};

/* The hardware of the slow phase. */
struct plan_slowness {
    bool happens;
    bool is_everywhere; /* false: only one voter and its links are slow */
    struct sim_slowness host;
    struct sim_net_shape link;
};

/* The load and the disks of the sustained phase. */
struct plan_sustained {
    uint32_t keys; /* 0 = there is no such phase */
    uint32_t value_bytes;
    uint64_t bytes_per_second;
};

/* The load of the overload phase. */
struct plan_overload {
    uint64_t command_ns;   /* 0 = there is no such phase */
    uint64_t link_ns;      /* the longest delay of a message */
    uint32_t percent;      /* the greedy client offers this much of the capacity */
    uint32_t nodes, flows; /* to which that client sends; per node */
    uint64_t pause_ns;     /* beside light loads: how long a timer or a query takes */
    uint64_t flush_ns;     /* the same for a flush of a disk */
};

struct sim_plan {
    uint64_t seed;
    uint32_t format_level, next_format_level; /* at bootstrap, and the highest level of a new build */
    unsigned nodes;                           /* the total */
    unsigned listed;                          /* the nodes that bootstrap the cluster; the others may be added */

    uint64_t ring_bytes, journal_bytes;
    uint64_t grow_ns; /* nodes that start from then on have twice the ring, journal and entries (R10); 0 = none has */
    uint64_t snapshot_after_bytes;          /* 0 = no snapshot is taken */
    uint64_t memtable_bytes[SIM_NODES_MAX]; /* by node */
    uint64_t snapshot_work_ns;              /* 0 = the time of applying causes no snapshot */
    uint64_t command_ns;                    /* how long the state machine needs for a command */
    bool writes_wrong_snapshots;            /* which verification must reject (N5) */
    unsigned spools;                        /* bit v: version v has no snapshot_begin() */
    uint64_t snapshot_age_ns;               /* 0 = by bytes alone */
    uint64_t snapshot_look_ns;              /* between two checks of the newest snapshot */
    uint32_t chunk_bytes;
    uint32_t command_bytes_max, entry_bytes_max;

    uint64_t election_timeout_ns, heartbeat_ns;
    uint64_t delay_ns_min, delay_ns_max;
    uint32_t loss_per_1000, duplicate_per_1000;
    uint64_t work_ns_min[NODE_THREADS], work_ns_max[NODE_THREADS]; /* from a wake-up to the work's end */

    uint64_t fault_ns[FAULTS];    /* by enum plan_fault: mean time between faults */
    uint64_t fault_length_ns_max; /* of pauses, partitions, slowness; and until a restart */
    uint32_t drift_ppm_max;       /* of a node's clock; leases allow 5 % */
    bool seeks_stale_read;        /* the clocks drift too much for leases on purpose, so A13 cannot hold */
    int64_t clock_error_ns;       /* a minority of the listed nodes starts with wall clocks that are wrong by so much */
    bool lease_reads;
    bool keeps_flag;             /* `cluster init` runs at every start, by mistake; false: only before the bootstrap */
    unsigned hears;              /* the listed node that hears of the existing cluster as soon as it starts empty */
    enum durability_level level; /* with durability "os", a node whose host goes down is lost */
    bool faults_from_bootstrap;  /* false: faults begin only after the bootstrap */
    uint64_t safety_ns;          /* how long faults continue */

    uint64_t clone_ns; /* when the members' disks are cloned; 0 = never */

    unsigned clients;
    uint64_t think_ns_max;
    uint32_t large_per_1000; /* commands of up to command_bytes_max */
    bool has_large_state;    /* with kv, these commands have many keys, and values that do not compress */
    bool loads_in_bulk;      /* with kv, all commands are the puts of the sustained phase */
    uint32_t query_per_1000;
    uint32_t interrupts_per_1000; /* of the polls of queries, which then run again in a reader (H9) */
    uint64_t reader_ns_max;
    uint32_t forward_per_1000; /* of the requests that reach a follower */
    uint32_t sessions_per_100; /* of the clients, those that have sessions */
    struct session_limits sessions;
    bool has_service;   /* the witness has a service: half of the clients call it, and there are streams */
    bool shows_runtime; /* the witness lets the runner see the real kind of state machine */
    bool evicts_keys;   /* sessions.keys_max is small, so clients do not rely on their idempotency keys */
    bool omits_keys;    /* that table was full in the slow phase, so commands get no keys until its end */
    bool has_transfers; /* clients send the hooks' transfers, whose replies are deferred */
    bool has_stubs;     /* stubs.c. Only if no client relies on its idempotency keys */
    bool has_keeper;    /* a client that only keeps its session alive */
    uint64_t client_timeout_ns;

    /* Nodes of one host share memory. */
    bool shares_memory; /* false: no node shares memory */
    bool laps;          /* followers pause until the ring laps them */
    uint8_t host[SIM_NODES_MAX];
    unsigned observers;                                        /* processes that follow committed commands */
    uint64_t observer_ns_max;                                  /* between two looks of an observer */
    uint64_t doorbell_ns_min, doorbell_ns_max;                 /* until a doorbell wakes a sleeping process */
    uint32_t refused_per_1000, late_per_1000, broken_per_1000; /* of dials and handshakes on a host */

    /* The state machine's lifecycle. */
    bool troubles_machine; /* false: the faults from FAULT_CALL on, and the fields below, are zero */
    bool gets_new_build;   /* the operator installs a build with the next format level */
    bool stops_on_fault;
    uint64_t call_timeout_ns;

    struct plan_slowness slow;
    struct plan_sustained sustained;
    struct plan_overload overload;

    bool lying_disk; /* the canary */
};

void plan_of_seed(struct sim_plan *plan, uint64_t seed);

/* Take the faults of the state machine and its operator out of a plan. */
void plan_spare_machine(struct sim_plan *plan);

/* Take all faults out of a plan, and make sure that it has the slow phase. */
void plan_only_slow(struct sim_plan *plan);

/* Take all faults out of a plan, and give it the sustained phase. */
void plan_only_sustained(struct sim_plan *plan);
/* The same for the overload phase, which has faults of its own. */
void plan_only_overload(struct sim_plan *plan);

/* Let the clients call the state machine's own service, in place of the witness's. */
void plan_use_own_service(struct sim_plan *plan);
/* A roughly log-uniform number: each power of two is as likely as the next. */
struct random;
uint64_t plan_log_uniform(struct random *r, uint64_t min, uint64_t max);

/* Print the plan on one line. */
void plan_print(const struct sim_plan *plan, FILE *to);

#endif
