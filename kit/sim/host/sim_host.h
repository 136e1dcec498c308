/* SPDX-License-Identifier: Apache-2.0 */
/* sim_host.h - a complete node on a simulated host: the real node, Raft core, storage and runner over a simulated
 * disk, key-value store, network and clock. The simulator drives hosts with a random plan, and directed tests drive
 * them step by step (tests/support/cluster.h).
 *
 * Each thread of a node is modelled as the time at which it runs next. A wake-up sets that time slightly ahead, as
 * the seed decides. The driver jumps to the earliest such time and runs that thread, so idle time costs nothing.
 * Thread: one. */
#ifndef LOCKSTEP_KIT_SIM_HOST_SIM_HOST_H
#define LOCKSTEP_KIT_SIM_HOST_SIM_HOST_H

#include "server/node/node.h"
#include "kit/sim/host/sim_disk.h"
#include "kit/sim/host/sim_kv.h"
#include "kit/sim/host/sim_net.h"
#include "kit/sim/host/sim_process.h"

#define SIM_NEVER           UINT64_MAX
#define SIM_WALL_NS_AT_ZERO UINT64_C(1700000000000000000) /* the time of day at which simulated time is 0 */

/* The things that all hosts of a run share. The driver owns them. */
struct sim_site {
    const uint64_t *now_ns; /* simulated time; a host's own clock differs */
    struct random *random;
    struct sim_net *net;
    const uint64_t *wake_ns_min, *wake_ns_max; /* by enum node_thread: the delay between a wake-up and the work */
    bool print;                                /* write the nodes' log lines to stdout */
};

/* Hardware that works, but slowly. It stays so across restarts. A zero field costs no time. */
struct sim_slowness {
    /* Of the writes of flushes and compaction alone. With tiny memtables, the whole pages that the journal writes would
     * take nearly all of a shared bandwidth. */
    uint64_t table_bytes_per_second;

    uint64_t flush_ns;              /* of each flush, and of each commit of the map */
    uint64_t read_ns;               /* of each piece of work that reads from the disk */
    uint64_t disk_bytes_per_second; /* of each thread's reads and writes */
    uint64_t cpu_ns;                /* of each piece of work of any thread, including a loop iteration */
    /* All threads and processes are frozen for freeze_ns, run for thaw_ns, and so on, as under a CPU limit. */
    uint64_t freeze_ns, thaw_ns;
};

struct sim_host {
    const struct sim_site *site;
    unsigned end;           /* in the network. The node and its data directory are called n<end + 1>. */
    uint64_t warning_count; /* in the log, over all starts */
    struct sim_disk *disk;
    struct sim_kv *kv;
    struct node *node; /* NULL: the node does not run */
    struct transport *transport;
    struct sim_process *processes;
    /* The state machine of the version with this id, for a process that starts now. The driver sets this function. */
    const struct lockstep_machine *(*load)(struct sim_host *host, const struct version_id *id);
    uint64_t map_faults;   /* processes that have exited because their map failed */
    bool has_cold_cache;   /* the state machines appear to wait for the disk */
    uint64_t major_faults; /* what their processes report */
    bool cannot_map_log;   /* the host's machines get copies of all entries */

    /* H9. The driver may change these at any time. */
    uint32_t interrupts_per_1000;          /* of the polls of queries */
    uint64_t reader_ns_min, reader_ns_max; /* from the start of a reader until its end */

    struct sim_slowness slow;       /* the driver may change it at any time */
    uint64_t busy_ns[NODE_THREADS]; /* until then the thread pays for its work; unlike a paused loop, it takes calls */
    uint64_t feed_busy_ns;          /* until then NODE_MACHINE waits for its reads, while the processes continue */
    uint64_t flush_waited_ns;       /* the part of its next work for which the journal has already waited */

    uint64_t due_ns[NODE_THREADS];     /* when each thread works next; SIM_NEVER = after a wake-up */
    uint64_t blocked_ns[NODE_THREADS]; /* the thread does not work before this time */
    uint64_t deadline_ns;              /* the node's deadline, in simulated time */

    uint64_t clock_at_ns, clock_ns; /* at the simulated time clock_at_ns, the host's clock showed clock_ns */
    int64_t drift_ppm, wall_offset_ns;
    /* The node's next look at the clock sees this earlier time, as if the process had been stopped right after the
     * look. 0 = the node sees the present time. */
    uint64_t iteration_began_ns;
};

/* The host whose node is working. A state machine's open() has no other way to know its node. */
extern struct sim_host *sim_host_working;

/* Give the host an empty disk, in place of the disk that it may have. The node must not run. */
void sim_host_wipe(struct sim_host *host);
/* Close the node if it runs, and free the disk. */
void sim_host_close(struct sim_host *host);

/* The entry of host `end` in a configuration file. */
enum { SIM_PEER_PORT = 2 };
void sim_host_describe(unsigned end, unsigned peer_port, struct node_member_options *ret);
/* Fill in disk, directory and members, for a file that lists the first `listed` hosts and this host. */
void sim_host_configure(const struct sim_host *host, unsigned listed, struct node_options *options);
/* The host's clocks, randomness and wake-ups. The context is the host. */
struct node_env sim_host_env(struct sim_host *host);
/* Open the node on the disk as it is, and connect host->transport to the network. The caller may put a filter on top
 * of the transport, and then calls node_attach(). Returns 0 or the error of node_open(). */
int sim_host_start(struct sim_host *host, const struct node_options *options, const struct node_env *env,
                   const struct node_owner *owner, char why[NODE_WHY_BYTES_MAX]);
/* End the node's process at this instant. With power_cut the seed decides which unflushed writes survive; otherwise
 * all of them do. */
void sim_host_crash(struct sim_host *host, bool power_cut);

/* When this thread of the running node works next; SIM_NEVER = after a wake-up. */
uint64_t sim_host_due_ns(const struct sim_host *host, enum node_thread thread);
/* The first time from due_ns on at which the host is not frozen. */
uint64_t sim_host_thawed_ns(const struct sim_host *host, uint64_t due_ns);
/* Let the thread work once. */
void sim_host_work(struct sim_host *host, enum node_thread thread);
void sim_host_wake(struct sim_host *host, enum node_thread thread);
/* Keep the thread from working for this long. */
void sim_host_block(struct sim_host *host, enum node_thread thread, uint64_t ns);

/* The host's monotonic clock, and its time of day. */
uint64_t sim_host_clock_ns(const struct sim_host *host);
uint64_t sim_host_wall_ns(const struct sim_host *host);
void sim_host_log(const struct sim_host *host, const char *module, const char *text);

#endif
