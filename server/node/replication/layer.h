/* SPDX-License-Identifier: Apache-2.0 */
/* layer.h - replication: the Raft core, the log and the peers. This layer knows nothing of the machine or of clients.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_REPLICATION_LAYER_H
#define LOCKSTEP_SERVER_NODE_REPLICATION_LAYER_H

#include "server/node/common/layer.h"

enum {
    /* Peers' messages are handled only while the core has space for this many persists. Otherwise the messages wait in
     * the transport. */
    NODE_PERSIST_CAPACITY_TO_READ = 8,
    /* A leader needs more space to seal an entry than to read messages. So it still reads them when its disk hangs. */
    NODE_PERSIST_CAPACITY_TO_SEAL = 2 * NODE_PERSIST_CAPACITY_TO_READ,
};

struct replication {
    NODE_LAYER_BELOW(common);
    struct transport *transport;

    /* membership/ sets these fields before the node is operational. */
    struct identity_directory *directory;
    struct identity identity;
    uint64_t boot; /* number of this start, with a random part */
    struct storage *storage;
    struct storage_reader *control_reader;  /* used by the control thread alone */
    struct storage_reader *snapshot_reader; /* used by the thread "snapshots" alone */
    struct storage_reader *machine_reader;  /* used by the thread NODE_MACHINE alone */
    struct ring *ring;
    struct raft *raft;
    void *raft_memory;

    /* core.c */
    struct raft_effects effects; /* the effects that were performed last */
    raft_term ring_term;         /* the term and the role in the ring's header */
    bool ring_leads;
    raft_member leader; /* leadership.c; 0 = no leader is known */

    /* The layers above set these fields. */
    bool declines_leadership; /* watchdog.c: the core was told not to lead, because of the machine (M5, X4, X10) */
    /* skip_promises.c: the term in which each peer counts as disconnected; 0 = none */
    raft_term silent_terms[RAFT_MEMBERS_MAX];

    /* Events for the layers above. node.c sets these functions. */
    void (*on_role_changed)(void *listener, bool leads); /* this node's leadership begins or ends */
    void (*on_leader_changed)(void *listener);           /* `leader` has changed */
    void (*on_configuration_committed)(void *listener, const struct storage_configuration *configuration);
    /* The read rounds up to ready_ticket are confirmed with this index, and those up to failed_ticket are given up. */
    void (*on_reads_confirmed)(void *listener, uint64_t ready_ticket, uint64_t failed_ticket, raft_index index);
    void (*on_snapshot_wanted)(void *listener, raft_index needed); /* a member needs a newer snapshot */
    bool (*member_lags)(void *listener, raft_member id);           /* X10: such a member is not offered leadership */

    /* Each of these structs is defined in the file of its name. */
    struct node_clocks *clocks;
    struct node_configurations *configurations;
    struct node_disk *disk;
    struct node_fetch *fetch;
    struct node_handshake *handshake;
    struct node_holds *holds;
    struct node_leadership *leadership;
    struct node_loads *loads;
    struct node_messages *messages;
    struct node_peers *peers;
    struct node_promise *promise;
};

NODE_MODULE_TYPE(replication);
extern const struct replication_module node_clocks_module, node_configurations_module, node_disk_module,
    node_fetch_module, node_handshake_module, node_holds_module, node_leadership_module, node_loads_module,
    node_messages_module, node_peers_module, node_promise_module;

/* The work of these modules in each loop iteration; node.c has the order. */
typedef void replication_step(struct replication *replication);
replication_step node_loads_step, node_clock_step, node_promise_step, node_holds_step;

/* interface.c calls these for the public functions, which have node_ in place of the layer in their names. */
void replication_transport_handshake(const struct replication *replication, struct transport_handshake *ret);
int replication_transfer(struct replication *replication, const char *target, uint64_t tag);
unsigned replication_leader(const struct replication *replication);
uint64_t replication_cluster_id(const struct replication *replication);
uint32_t replication_command_bytes_max(const struct replication *replication);
bool replication_removed(const struct replication *replication);

/* --- core.c --- */

/* Give an event to the core, and tell the parts if leadership began or ended or the log was truncated. An event without a
 * time happens at replication->now_ns. */
struct raft_result node_step(struct replication *replication, struct raft_event event);
/* Take the core's effects and perform them: send, persist, apply, answer. None of this can fail. */
void node_take_and_perform(struct replication *replication);
/* S2: publish a new term or role in the ring's header, and remove the entries from `truncate_from` on (0 = none). */
void node_ring_follow_raft(struct replication *replication, raft_index truncate_from);

#endif
