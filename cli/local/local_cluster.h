/* SPDX-License-Identifier: Apache-2.0 */
/* local_cluster.h - a cluster of real `lockstep serve` processes on this host: created, started, watched, stopped.
 * Used by local, bench and tests/system/demo. Thread: main. Owns: the child processes. The kernel kills them when
 * this process dies, however that happens. Each child has its own process group, so that Ctrl-C reaches this process
 * alone. */
#ifndef LOCKSTEP_CLI_LOCAL_LOCAL_CLUSTER_H
#define LOCKSTEP_CLI_LOCAL_LOCAL_CLUSTER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

#include "lockstep/client.h"

enum {
    CLUSTER_NODES_MAX = 16,
    CLUSTER_PEER_PORTS = 100,
    CLUSTER_MONITOR_PORTS = 200,
    CLUSTER_RESTART_MS = 2000,
    CLUSTER_WHY_BYTES_MAX = 1024
};

/* `local --watch` names a directory here for the temporary files of `machine build`. sdk/build.sh describes the rest. */
#define BUILD_SCRATCH_VARIABLE "LOCKSTEP_BUILD_SCRATCH"

struct cluster_options {
    const char *directory;      /* created if missing; its parent must exist */
    const char *name;           /* the cluster's name */
    uint32_t nodes;             /* 0 = not given: 3, or as many as the directory has */
    const char *machine;        /* NULL = not given: kv, or the directory's machine */
    const char *substitute_for; /* for `serve --substitute-for`; must outlive the cluster; NULL = not given */
    const char *executable;     /* of the nodes; must outlive the cluster; NULL = this program */
    const char *durability;     /* NULL = fsync */
    const char *snapshot_after; /* as in the configuration; NULL = not given */
    /* The first client port; peer ports are CLUSTER_PEER_PORTS above. 0 = not given: 7401, or the directory's ports. */
    uint32_t port;
    bool any_port; /* for a new directory, choose free ports */
    bool tls;      /* false = not given: plain text, or as the directory has it */
};

struct cluster_node {
    char name[8];
    char client[32], peer[32];
    char monitor[32]; /* "" = no monitor port; a new cluster gets such ports with TLS */
    char log[4096];   /* the file that takes its log lines */
    pid_t pid;        /* 0 = not running */
    int exit_code;    /* of its last run; negative: the signal that ended the process */
    uint64_t ended_ns;
};

struct local_cluster {
    char directory[4096];
    char config[4200];
    char machine[4096];
    const char *substitute_for, *executable;
    bool was_there; /* the directory already had a cluster */
    pid_t init_pid; /* of `lockstep cluster init`; 0 = none runs */
    bool tls;
    char durability[8]; /* as the configuration file has it */
    uint32_t shard;     /* for the caller; 0 = the cluster is alone */
    uint32_t count;
    struct cluster_node nodes[CLUSTER_NODES_MAX];
    char endpoints[CLUSTER_NODES_MAX * 32]; /* of all nodes, comma-separated, for a client */
};

/* Create the directory and its lockstep.toml, or read the existing file; check that the ports are free. Starts no
 * process. Sets or removes the variables of cli_tls_flags, so that this process's clients can connect.
 * why     on error `what: why; what to do`
 * EINVAL: the options are wrong or differ from the existing cluster · EEXIST: a port is in use · EIO, ENOMEM */
int cluster_open(const struct cluster_options *options, struct local_cluster *ret, char why[CLUSTER_WHY_BYTES_MAX]);

/* Whether cluster_open() would find a cluster in this directory. */
bool cluster_exists(const char *directory);

/* Whether no node has a log. Only then is it safe to bootstrap, because a single empty directory may mean lost data. */
bool cluster_has_no_data(const struct local_cluster *cluster);

/* Call after the nodes have stopped. If they never ran with a file that this run has written, remove that file, so that
 * the next run may have other flags. The nodes' log files stay. */
void cluster_discard_unused(const struct local_cluster *cluster);

/* Run a command of this program in a process group of its own, with the descriptor `errors` as its only output. `words`
 * ends with NULL. Returns the pid, for the caller to wait for; 0 = fork() failed. */
pid_t cluster_spawn(const char *const *words, int errors);

/* Start a node that is not running. LOCKSTEP_EIO: fork or exec failed */
int cluster_start(struct local_cluster *cluster, uint32_t node);

/* Collect children that have ended. Returns the number of a node that has ended since the last call, or -1. */
int cluster_reap(struct local_cluster *cluster);

/* Kill a node with SIGKILL and wait for the end of the process. */
void cluster_kill(struct local_cluster *cluster, uint32_t node);

/* Send SIGTERM to all nodes, and wait until they have ended. After timeout_ms, send SIGKILL.
 * Returns 0; LOCKSTEP_ETIMEDOUT: a node had to be killed; LOCKSTEP_EIO: a node ended with an exit code other than 0. */
int cluster_stop(struct local_cluster *cluster, uint32_t timeout_ms);

/* Poll until a leader has committed an entry of its own term: from then on the cluster takes commands.
 * ret_leader  the leader's number
 * ETIMEDOUT · EIO: a node ended meanwhile, and why has its last log line; or this process is rejected as a client */
int cluster_wait_writable(struct local_cluster *cluster, uint32_t timeout_ms, uint32_t *ret_leader,
                          char why[CLUSTER_WHY_BYTES_MAX]);

/* The address of a node's dashboard, for a browser. */
struct cluster_page {
    char url[48];
};
struct cluster_page cluster_page_of(const struct local_cluster *cluster, uint32_t node);

/* The last line in the node's log file. */
void cluster_last_words(const struct local_cluster *cluster, uint32_t node, char *ret, size_t capacity);

/* The CPU time of all running nodes and their machines since each started, and their resident memory now. Shared pages
 * count once for each process. */
struct cluster_use {
    uint64_t cpu_ns, resident_bytes;
};
struct cluster_use cluster_use_read(const struct local_cluster *cluster);

/* Create a directory under `parent`. NULL: $TMPDIR, else /var/tmp, which is rarely in memory.
 * Returns 0, EIO. */
int cluster_temporary(const char *parent, const char *what, char *ret, size_t capacity,
                      char why[CLUSTER_WHY_BYTES_MAX]);
/* Remove a directory with all content. Only for our own directories, whose names begin with "lockstep-". */
void cluster_remove(const char *directory);

#endif
