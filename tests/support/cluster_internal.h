/* SPDX-License-Identifier: Apache-2.0 */
/* cluster_internal.h - the structs that cluster.c shares with its machine, cluster_machine.c. */
#ifndef LOCKSTEP_TESTS_SUPPORT_CLUSTER_INTERNAL_H
#define LOCKSTEP_TESTS_SUPPORT_CLUSTER_INTERNAL_H

#include <pthread.h>
#include <semaphore.h>

#include "statemachine/host_map.h"
#include "tests/support/cluster.h"
#include "kit/sim/host/sim_host.h"

enum { CHANGES_MAX = 256 };
enum { RULES_SHIFT = 28, NUMBER_MASK = (1 << RULES_SHIFT) - 1 };
enum { NOISE_SHIFT = 20 }; /* CLUSTER_RANDOM changes the byte of the number that begins here */

/* A replica's state. For each position: the number of the proposal, and above RULES_SHIFT the rules that applied it. */
struct replica {
    struct member *member;
    struct replica *next; /* of the member's open replicas */
    const struct node_process *process;
    const struct lockstep_host *host;
    struct lockstep_map *map; /* NULL without options.memtable_bytes */
    enum cluster_version rules;
    uint64_t hash_skew, reply_skew;
    uint64_t noise; /* the sum of what CLUSTER_RANDOM has added to `numbers` */
    uint32_t *numbers;
    uint64_t count, capacity;
    uint64_t time_ns;                      /* log time of the newest command */
    char client[COMMAND_CLIENT_BYTES_MAX]; /* of the newest command or query */
    bool closed;                           /* tests may still read a closed replica */
};

struct member {
    struct sim_host host; /* first, so that sim_host_working and the context of the node's env lead to the member */
    struct cluster *cluster;
    struct sim_disk *copied_disk; /* cluster_copy() */
    struct sim_kv *copied_kv;
    bool paused;
    unsigned port;        /* of the peer address, from the next start on */
    unsigned client_port; /* in the node's own file, from the next start on; 0 = the default */
    char confirm_move[16];
    const char *trusted_peers;
    bool port_listed; /* all files name the port; otherwise peers' files have SIM_PEER_PORT */
    const struct node_owner_warning *warning;
    uint64_t machine_delay_ns;
    uint64_t batch_ns;            /* cluster_machine_slow() */
    uint64_t election_timeout_ns; /* from the next start on; 0 = as the options say */
    uint64_t iteration_late_ns;
    uint64_t clock_read_at_ns; /* a late iteration begins no earlier, because a clock never goes back */
    uint32_t iterations;
    enum cluster_version configured;
    bool substitutes;
    struct node_build build;
    struct cluster_fault fault;
    uint64_t flush_ns;
    bool writes, writer_ends; /* writes: a snapshot is being written now */
    uint64_t writer_works_ns, writer_ns, writer_rested_ns;
    struct replica *replica; /* the replica that answers clients, or did so last */
    struct replica *open;    /* a list with one replica for each process */
    /* A hanging machine waits inside apply, in a separate thread. Only one thread runs at any time. */
    bool hang_wanted, hangs;
    pthread_t hung_thread;
    sem_t hung_stopped, hung_goes_on;
};

struct cluster {
    struct cluster_options options;
    struct random random;
    uint64_t now_ns;
    struct sim_net *net;
    struct sim_site site;
    uint64_t wake_ns_min[NODE_THREADS], wake_ns_max[NODE_THREADS];
    unsigned busy_steps; /* steps since all threads last slept */
    struct lockstep_machine tables[CLUSTER_VERSIONS];
    struct plugin_file files[CLUSTER_VERSIONS];
    log_position revoked;
    uint32_t clock_number; /* cluster_clock_set() */
    bool clock_in_replies;
    struct cluster_timer timer;
    struct fault_text reason;
    struct member members[CLUSTER_NODES_MAX];
    struct cluster_proposal *proposals;
    uint32_t proposal_count, proposal_capacity;
    struct cluster_query *queries;
    uint32_t query_count, query_capacity;
    struct cluster_change changes[CHANGES_MAX];
    uint32_t change_count;
    uint64_t backup_tag;
    int backup_error; /* 1 = the request is under way */
    struct backup_answer backup_answer;
    struct buffer backup_bytes;
    int transfer_result;      /* 1 = the transfer is under way */
    uint64_t *leader_of_term; /* by term: member id, 0 = not seen */
    uint64_t terms_capacity, cluster_id, first_cluster_id;
    bool is_read_only;
    bool bootstrap; /* nodes start with the order to bootstrap; by default until there is a cluster */
    char why[NODE_WHY_BYTES_MAX];
};

/* Fill in the cluster's tables and files. */
void cluster_versions_make(struct cluster *cluster);
/* `load` of struct sim_host. */
const struct lockstep_machine *cluster_machine_load(struct sim_host *host, const struct version_id *id);
/* Find the replica that answers the node's clients now. Call this after each step of the member. */
void cluster_replica_follow(struct member *m);
/* Free a closed replica. Takes NULL. */
void cluster_replica_free(struct replica *replica);

#endif
