/* SPDX-License-Identifier: Apache-2.0 */
/* rig.h - shards without Raft: real machines of entities, real relays and a network that loses, delays and repeats.
 * Each shard has two replicas, which must agree; the second one is restored from a snapshot now and then. The endpoints of
 * the cluster with the index I are "cI" at first. All randomness comes from rig.random. */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_TESTS_MODEL_SHARDS_RIG_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_TESTS_MODEL_SHARDS_RIG_H

#include "base/random.h"
#include "server/shards/group.h"
#include "extensions/entities/shards/rejoin.h"
#include "extensions/entities/shards/relay.h"
#include "extensions/entities/runtime/entities.h"
#include "extensions/entities/tests/model/shards/purses.h"
#include "tests/support/direct.h"

enum { RIG_CLUSTERS = 4, RIG_RELAYS = 2, RIG_PACKETS = 64, RIG_OLD_PACKETS = 32 };
#define RIG_MS UINT64_C(1000000)

struct rig_cluster {
    struct direct machine, twin;
    uint64_t cluster_id;
    int64_t skew_ns;
    char endpoints[8];
    bool is_down; /* takes no request, and has no tick and no relay */
    struct relay *relays[RIG_RELAYS];
    struct rig_cut { /* SH10: the state just before the mark last rose */
        uint8_t *bytes;
        size_t count;
        uint64_t position;
    } cut;
};

/* A request of a relay, on its way. */
struct rig_packet {
    struct relay *relay;    /* NULL = nobody waits for the answer */
    uint32_t slot, cluster; /* RIG_CLUSTERS = no cluster has the endpoints */
    uint64_t cluster_id;    /* that the request names; 0 = none */
    enum pb_kind kind;
    char *bytes;
    size_t count;
};

extern struct rig {
    struct random random;
    uint64_t now_ns;
    bool has_faults; /* the network misbehaves, and relays restart */
    bool has_poison; /* a batch with the message `poison` is skipped */
    bool holds_relays;
    bool steps_at_each_call;                                   /* much happens between the requests of the group */
    void (*on_step)(void);                                     /* may be NULL */
    void (*on_event)(struct slice name, struct slice content); /* may be NULL */
    unsigned waits_left;                                       /* for the group's pauses */
    char differences[4096], plan[4096];                        /* that the operator was shown */
    bool accepts_differences;
    struct rig_cluster clusters[RIG_CLUSTERS];
    struct rig_packet packets[RIG_PACKETS], old_packets[RIG_OLD_PACKETS];
    unsigned packet_count;
    struct group group;
    struct direct *last;    /* has the last answer */
    enum pb_kind last_kind; /* of the last request */
} rig;

void rig_open(uint64_t seed);
void rig_close(void);

/* A millisecond passes, with its ticks and some requests of relays. */
void rig_step(void);
/* Step until no cluster that is up has a message in its outbox, or a move. Fails if that takes too long. */
void rig_settle(void);

/* Send any bytes to one cluster, as the request of a method. key  an idempotency key, 0 = none. Returns the code. */
int32_t rig_request(uint32_t cluster, enum pb_kind kind, uint64_t key, struct slice request);
/* The same for the struct of the method's request. */
int32_t rig_call(uint32_t cluster, enum pb_kind kind, const void *request);
/* The same for a line in the notation, after '>' for a command, '!' for an operator's command, or '?' for a query. */
int32_t rig_send(uint32_t cluster, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* The same, but follow redirects for as long as they lead on. Returns LOCKSTEP_MOVED if the bucket is on its way, and
 * LOCKSTEP_EUNREACHABLE if a cluster is down. key  an idempotency key; 0 = none */
int32_t rig_route(uint32_t cluster, uint64_t key, const char *format, ...) __attribute__((format(printf, 3, 4)));
/* The last reply: its message, or the Error of a refusal; and its lines in the notation. */
union pb_any *rig_response(void);
const char *rig_reply(void);
/* The number with this name in the last reply. */
int64_t rig_number(const char *name);

/* A newly read group, by the first cluster that is up and is a shard, or else by cluster 0. */
struct group *rig_group(void);
/* Rejoin the group of rig_group(). */
int rig_rejoin(void);
/* One round of a backup. After success, rig_take_cut() hands over each shard's snapshot for free(). */
int rig_mark(void);
struct rig_cut rig_take_cut(uint32_t cluster);
void rig_add(uint32_t cluster);
/* The cluster that serves this entity; and a move of the entity's bucket, which only begins. */
uint32_t rig_owner(const char *address);
int32_t rig_give(const char *address, uint32_t shard);

/* Put the state of a snapshot into a cluster, as this version. Returns false, with a reply, if the version refuses. */
bool rig_load(uint32_t cluster, const uint8_t *snapshot, size_t bytes, unsigned version);
/* The same with the cluster's own state. */
bool rig_upgrade(uint32_t cluster, unsigned version);
/* The same for a backup: the cluster gets a new id. */
void rig_restore(uint32_t cluster, const uint8_t *snapshot, size_t bytes);
void rig_restore_twin(uint32_t cluster);

#endif
