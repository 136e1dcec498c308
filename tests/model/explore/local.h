/* SPDX-License-Identifier: Apache-2.0 */
/* local.h - one member of the explored cluster: the real core, its log in memory and its disk.
 * Each state of a member has a number (intern.h), and so has each packet on the network. An event turns a state into
 * the next state and sends packets. This is a pure function, so the core computes each step once and the result is
 * remembered.
 *
 * - Time is a choice, not a number. After each event, every time in the core is set to "fresh" or "past", so that equal
 *   situations are equal states. Every deadline may pass at any moment, because safety needs no clock (R9).
 * - All fields of the core are part of the state, except those that no later step reads (normalise() lists them). A new
 *   field is part of the state without further work.
 * - Checks after each event: the core's own raft_check(); no message leaves before its promise is durable (R1, R2, R7);
 *   one vote per term; the commit index never falls between two restarts and never passes the validated index (R3);
 *   counting commits only entries of the leader's own term (R4); the core never reports a proof of lost safety (T14).
 * Allocates memory as needed. The state is global, so only one run is possible at a time. */
#ifndef LOCKSTEP_TESTS_MODEL_EXPLORE_LOCAL_H
#define LOCKSTEP_TESTS_MODEL_EXPLORE_LOCAL_H

#include <stdio.h>

#include "raft/raft.h"

enum {
    LOCAL_MEMBERS_MAX = 4,
    LOCAL_ENTRIES_MAX = 8,
    LOCAL_PERSISTS_MAX = 8,
    LOCAL_SENT_MAX = 16,
    LOCAL_TERMS_MAX = 6,
};

/* Bugs planted around the core, to show that the exploration finds them. */
enum local_plant {
    PLANT_NOTHING,
    PLANT_VOTE,  /* a crash loses the vote */
    PLANT_FLUSH, /* a crash loses the newest flushed entry, unless it is known to be committed */
};

struct local_options {
    uint32_t members;
    /* One letter for each member, in order: V voter, L learner, - no member. `target` is the configuration after a
     * change; NULL = no change. */
    const char *configuration, *target;
    /* The logs on the disks at the start, as the terms of their entries: "111/12/12". All members know the newest term.
     * Empty: no entries. */
    const char *logs;
    uint32_t terms_max, entries_max; /* no campaigns and no proposals above these */
    uint32_t rounds_max;             /* heartbeats of later rounds are lost */
    bool quiet;                      /* a new leader's first heartbeats are lost, too */
    bool lease;     /* pre-votes are messages, and members that heard a leader refuse until time passes. Otherwise
                     * pre-votes always succeed and nobody refuses, which allows more elections */
    bool symmetric; /* check at each computed step that members can be renamed */
    enum local_plant plant;
};

/* A term has one leader, which proposes each index once. So index and term identify an entry's contents. */
struct local_entry {
    uint8_t term;
    uint8_t configuration; /* the number of the configuration in this entry; 0 = none */
};

enum local_event_type {
    LOCAL_DELIVER = 1, /* argument: packet */
    LOCAL_DISK,        /* the oldest persist is done */
    LOCAL_CRASH,   /* argument: the number of persists that reach the disk before the crash. Then the member restarts */
    LOCAL_TIMEOUT, /* a follower or candidate campaigns */
    LOCAL_STALE,   /* the leader has not been heard for a while */
    LOCAL_HEARTBEAT, /* the leader sends heartbeats. All peers count as silent before, so lost AppendEntries are noticed */
    LOCAL_QUORUM_LOST, /* a leader hears no majority */
    LOCAL_PROPOSE,
    LOCAL_READ,
    LOCAL_TRANSFER, /* argument: target */
    LOCAL_CHANGE,   /* the leader begins the change to the run's target configuration, if allowed */
};

struct local_event {
    uint8_t type;
    uint32_t argument;
};

/* The visible parts of a member's state. */
struct local_view {
    uint8_t id, role;
    uint8_t term, durable_term;
    uint8_t last, commit, disk_last;
    uint8_t pending; /* the number of unfinished persists */
    uint8_t round;
    bool may_campaign, may_propose, may_transfer, is_fresh;
    struct local_entry log[LOCAL_ENTRIES_MAX + 1], disk[LOCAL_ENTRIES_MAX + 1];
};

struct local_outcome {
    uint32_t after;
    const char *broken; /* the broken rule; NULL = none */
    bool became_leader;
    uint8_t reads_ready; /* so many of the oldest waiting reads */
    bool read_refused;   /* all other waiting reads */
    uint8_t read_index;
    uint8_t sent_count;
    uint32_t sent[LOCAL_SENT_MAX];
};

struct local_packet {
    struct raft_message message;
    uint32_t entry_count;
    struct local_entry entries[LOCAL_ENTRIES_MAX];
};

/* Starts a run and frees the run before. */
void local_begin(const struct local_options *options);
/* Returns the state of a member that has started for the first time. */
uint32_t local_first(raft_member id);
const struct local_view *local_view_of(uint32_t state); /* valid until the next step is computed */
const struct local_packet *local_packet_of(uint32_t packet);
/* Returns the configuration with this number; 0 = the cluster's first configuration. */
const struct raft_configuration *local_configuration(uint8_t number);
const struct local_outcome *local_step(uint32_t state, struct local_event event);
/* Whether the packet cannot change its receiver any more: an answer to a term that is durably over there. The
 * exploration leaves such dead packets out. */
bool local_is_dead(uint32_t packet, const struct local_view *to);
/* Checks local_is_dead() by delivering each dead packet to each visited state. Returns false if a packet changed a state.
 * ret_state, ret_packet  set if false: this state and packet */
bool local_check_dead(uint32_t *ret_state, uint32_t *ret_packet);
/* Computes a step again and prints everything visible to `out`. */
void local_replay(uint32_t state, struct local_event event, FILE *out);

/* Renaming: member i + 1 becomes local_renamings[renaming][i] + 1. Renaming 0 changes nothing. The core treats all
 * members alike, so of all states that differ only in the members' names, only one is explored. For clusters of
 * three. */
enum { LOCAL_RENAMINGS = 6 };
extern const uint8_t local_renamings[LOCAL_RENAMINGS][3];
uint32_t local_rename(uint32_t state, uint32_t renaming);
uint32_t local_rename_packet(uint32_t packet, uint32_t renaming);
struct local_event local_rename_event(struct local_event event, uint32_t renaming);

/* The numbers of different member states, packets and computed steps. */
void local_counts(uint32_t *ret_states, uint32_t *ret_packets, uint32_t *ret_steps);

#endif
