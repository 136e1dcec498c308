/* SPDX-License-Identifier: Apache-2.0 */
/* checks.c - the rules that must hold after every step, under any faults. README.md defines them in full.
 *   A1        one leader a term
 *   A2 to A5  logs match, and committed entries stay committed
 *   A6, A7    votes, terms and durable entries survive crashes
 *   A8        replicas are equal
 *   A9        a majority holds each committed entry
 *   A10, A11  shared memory shows only real messages, and observers get only committed commands
 *   A12       a cluster is bootstrapped once
 *   A18       ticks are of the right kind
 * Each check examines only the changes since the previous check, so the cost is proportional to those changes. The
 * checks read the internal state of nodes, but never change that state.
 *
 * The method is the same throughout. The first node to hold, commit or apply something records that fact in struct
 * truth, and every later node is compared with the record. The truth survives crashes, so a violation is found even
 * if the two conflicting nodes never run at the same time. Entries are compared by their header checksums. Each
 * checksum covers the previous one, so equal checksums imply equal logs up to that index.
 *
 * There are three ways in. The scheduler calls checks_after_iteration() after each iteration of a node's loop, the
 * transports report each message, and witness.c reports each command that a state machine applies. */
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/text.h"
#include "lockstep/client.h"
#include "server/node/layers.h"
#include "storage/log/table.h"
#include "kit/sim/workload.h"
#include "kit/sim/world.h"

enum { CORE_CHECK_EVERY = 16 };

/* An entry that was seen somewhere: (index, term) and its checksum. */
struct entry_seen {
    raft_term term;
    uint32_t crc;
    uint32_t next; /* older record of the same index, + 1; 0 = none */
};

struct entry_committed {
    raft_term term;        /* the entry's own term */
    raft_term leader_term; /* the term in which the entry was first seen committed */
    uint32_t crc;
};

struct command_applied {
    uint64_t command_hash; /* of the whole command: index, term, time, payload */
    uint64_t payload_hash;
    uint64_t reply_hash;
    raft_index index;
    struct lockstep_hash state;
    uint64_t time_ns;
    struct event_hashes events;
    bool there, has_state, has_events, is_tick; /* `there` is false if no state machine got this position */
    bool leaves_key;                            /* see command_leaves_key() */
};

/* said: the highest values that a node acked to a peer in a term. asked: the newest round that a leader started. */
struct said {
    raft_member from, to;
    raft_term term;
    raft_index durable, validated;
    uint64_t round;
};
struct asked {
    raft_member from;
    raft_term term;
    uint64_t round;
};

/* A growing array. New items are zero. */
struct array {
    void *items;
    uint64_t capacity;
};

/* A map from number to number, with linear probing. Key 0 marks an empty slot. */
struct number_pair {
    uint64_t key, value;
};
struct number_map {
    struct number_pair *pairs;
    uint64_t capacity, used;
};

/* Everything that any node has ever held, committed, applied or promised. Survives the nodes' crashes. */
struct truth {
    struct array heads; /* uint32_t by index: newest entry_seen of the index, + 1 */
    struct array seen;  /* struct entry_seen */
    uint32_t seen_count;
    struct array committed; /* struct entry_committed by index */
    raft_index committed_last;
    struct array observed; /* uint32_t crc by index: entries observed before their commit was seen; 0 = none */
    raft_index observed_last;
    struct array applied; /* struct command_applied by position */
    log_position applied_last;
    struct array leaders;                           /* raft_member by term: the leader */
    struct array votes[SIM_NODES_MAX];              /* raft_member by term */
    raft_term said[SIM_NODES_MAX];                  /* highest term in any message */
    struct said told[SIM_NODES_MAX][SIM_NODES_MAX]; /* acks: from, to */
    struct asked asked[SIM_NODES_MAX];
    struct array chain[SIM_NODES_MAX]; /* uint32_t crc by index: the entries seen on this node, in this incarnation */
    struct raft_configuration configuration; /* the newest that is committed; empty before the first bootstrap */
    raft_index chain_last[SIM_NODES_MAX];
    struct number_map attempts;     /* payload hash -> allowed copies in the log, minus actual copies */
    struct number_map told_not_yet; /* payload hash -> whether that was the last answer under its idempotency key */
    struct number_map crowded_keys; /* hash of a key's id -> whether the entities had a reason to reject it */
    struct number_map queries;      /* (position, query) -> reply hash */
    uint64_t cluster_id;            /* from the first complete bootstrap record; 0 = none yet */
    uint64_t iterations;
};

/* Return item i, growing the array if necessary. Growth invalidates earlier pointers into the same array. */
static void *array_item(struct array *array, uint64_t i, size_t bytes)
{
    if (i >= array->capacity) {
        uint64_t capacity = i < 512 ? 1024 : 2 * i;
        array->items = realloc(array->items, capacity * bytes);
        lk_assert(array->items != NULL);
        memset((uint8_t *)array->items + array->capacity * bytes, 0, (capacity - array->capacity) * bytes);
        array->capacity = capacity;
    }
    return (uint8_t *)array->items + i * bytes;
}
#define ITEM(array, i, type) ((type *)array_item(&(array), (i), sizeof(type)))

/* The value for a key, inserted as 0 if absent. The pointer is valid until the next call. */
static uint64_t *map_find(struct number_map *map, uint64_t key)
{
    if (key == 0) key = 1;

    if (2 * map->used >= map->capacity) {
        struct number_map old = *map;
        map->capacity = old.capacity == 0 ? 1024 : 2 * old.capacity;
        map->used = 0;
        map->pairs = calloc(map->capacity, sizeof *map->pairs);
        lk_assert(map->pairs != NULL);
        for (uint64_t i = 0; i < old.capacity; i++)
            if (old.pairs[i].key != 0) *map_find(map, old.pairs[i].key) = old.pairs[i].value;
        free(old.pairs);
    }

    uint64_t at = key & (map->capacity - 1);
    while (map->pairs[at].key != 0 && map->pairs[at].key != key) at = (at + 1) & (map->capacity - 1);
    if (map->pairs[at].key == 0) map->used++;
    map->pairs[at].key = key;
    return &map->pairs[at].value;
}

struct truth *truth_open(void)
{
    struct truth *truth = calloc(1, sizeof *truth);
    lk_assert(truth != NULL);
    return truth;
}

void truth_close(struct truth *truth)
{
    free(truth->heads.items);
    free(truth->seen.items);
    free(truth->committed.items);
    free(truth->observed.items);
    free(truth->applied.items);
    free(truth->leaders.items);
    for (unsigned i = 0; i < SIM_NODES_MAX; i++) {
        free(truth->votes[i].items);
        free(truth->chain[i].items);
    }
    free(truth->attempts.pairs);
    free(truth->told_not_yet.pairs);
    free(truth->crowded_keys.pairs);
    free(truth->queries.pairs);
    free(truth);
}

raft_index checks_committed(const struct world *world)
{
    return world->truth->committed_last;
}

/* --- entries -------------------------------------------------------------------------------------------------- */

/* Look up entry `index` in node m's ring or LMDB. Returns false if the node does not hold the entry. */
static bool entry_of(const struct member *m, raft_index index, raft_term *ret_term, uint32_t *ret_crc)
{
    struct ring_slot slot;
    if (ring_find(m->host.node->ring, index, &slot) == 0) {
        *ret_term = slot.term;
        *ret_crc = slot.header_crc;
        return true;
    }

    size_t bytes;
    struct entry_header header;
    const uint8_t *stored = sim_kv_value(m->host.kv, TABLE_ENTRIES, index, &bytes);
    if (stored == NULL || entry_header_read(stored, bytes, &header) != 0) return false;
    *ret_term = header.term;
    *ret_crc = header.header_crc;
    return true;
}

/* Check log matching for one entry (A2). Returns true if earlier entries need no check, because this entry is
 * compacted or was seen on this node before: each checksum covers the previous entry. */
static bool check_log_entry(struct member *m, raft_index index)
{
    struct truth *truth = m->world->truth;
    raft_term term;
    uint32_t crc;
    if (!entry_of(m, index, &term, &crc)) return true;

    uint32_t *chain = ITEM(truth->chain[m->i], index, uint32_t);
    if (*chain == crc) return true;
    *chain = crc;

    /* Compare with every entry that any node has held at this index. Different terms may coexist, but two entries of
     * the same term must be identical. */
    uint32_t *head = ITEM(truth->heads, index, uint32_t);
    for (uint32_t at = *head; at != 0; at = ITEM(truth->seen, at - 1, struct entry_seen)->next) {
        const struct entry_seen *seen = ITEM(truth->seen, at - 1, struct entry_seen);
        if (seen->term != term) continue;
        if (seen->crc != crc)
            world_violated(m->world, "A2: n%u holds entry %llu of term %llu as %08x, another node as %08x", m->i + 1,
                           (unsigned long long)index, (unsigned long long)term, crc, seen->crc);
        return false;
    }

    *ITEM(truth->seen, truth->seen_count, struct entry_seen) =
        (struct entry_seen){.term = term, .crc = crc, .next = *head};
    *head = ++truth->seen_count;
    return false;
}

/* Check the entries that a node has added since the last call, going backwards until a known entry is reached. */
static void check_node_log(struct member *m)
{
    raft_index last = raft_last_index(m->host.node->raft);
    for (raft_index index = last; index > 0; index--)
        if (check_log_entry(m, index)) break;

    /* The entries above `last` are gone. Forget them, so that new entries at those indexes are checked again. */
    raft_index *chain_last = &m->world->truth->chain_last[m->i];
    for (; *chain_last > last; (*chain_last)--) *ITEM(m->world->truth->chain[m->i], *chain_last, uint32_t) = 0;
    *chain_last = last;

    if (last < m->seen.last) trace_event(&m->world->trace, m->world->now_ns, m->i, TRACE_TRUNCATE, last, m->seen.last);
    if (raft_is_leader(m->host.node->raft)) clocks_check_leader(m, last > m->seen.last);
    m->seen.last = last;
    m->seen.next_position = ring_last(m->host.node->ring).next_position;
}

/* Whether node m reports the committed entry `index` as durable (A9). If the node is down, its last report counts. */
static bool holds_durably(const struct member *m, raft_index index, uint32_t crc)
{
    bool is_up = m->host.node != NULL && m->host.node->raft != NULL;
    raft_index durable = is_up ? raft_durable_index(m->host.node->raft) : m->died_durable;
    return durable >= index && *ITEM(m->world->truth->chain[m->i], index, uint32_t) == crc;
}

static raft_index member_compacted_index(const struct member *m)
{
    struct raft_status status;
    raft_status_read(m->host.node->raft, &status);
    return status.base_index;
}

const uint8_t *checks_entry(const struct member *m, raft_index index, struct entry_header *ret)
{
    struct ring_slot slot;
    size_t bytes;
    const uint8_t *entry = ring_find(m->host.node->ring, index, &slot) == 0
                               ? ring_at(m->host.node->ring, slot.pos)
                               : sim_kv_value(m->host.kv, TABLE_ENTRIES, index, &bytes);
    memcpy(ret, entry, sizeof *ret);
    return entry;
}

/* If a newly committed entry skips a command or changes the version, pass the change to machine_changes.c. */
static void note_machine_change(struct member *m, raft_index index)
{
    struct entry_header header;
    struct configuration configuration;
    const uint8_t *entry = checks_entry(m, index, &header);
    if (header.type != ENTRY_CONFIGURATION) return;

    int rc = configuration_read(entry + ENTRY_HEADER_BYTES, header.bytes - ENTRY_HEADER_BYTES, &configuration);
    lk_assert(rc == 0);
    machine_changes_check_level(m->world, &configuration);
    if (configuration.machine.newest.index == index) machine_changes_commit(m, &configuration.machine);
}

/* A node has committed this entry. All nodes must commit the same entry at an index (A3). */
static void check_committed_entry(struct member *m, raft_index index)
{
    struct world *world = m->world;
    struct truth *truth = world->truth;
    raft_term term;
    uint32_t crc;
    struct entry_committed *committed = ITEM(truth->committed, index, struct entry_committed);
    uint32_t *chain = ITEM(truth->chain[m->i], index, uint32_t);
    if (index <= truth->committed_last && *chain == committed->crc) return;

    /* A node may lack an entry that it commits only if a snapshot covers the entry, and then another node must have
     * committed the entry before. */
    if (!entry_of(m, index, &term, &crc)) {
        if (index > truth->committed_last || index > member_compacted_index(m))
            world_violated(world, "A3: n%u commits entry %llu and does not hold it", m->i + 1,
                           (unsigned long long)index);
        *chain = committed->crc; /* the installed snapshot covers the entry */
        return;
    }

    if (index <= truth->committed_last) {
        if (committed->crc != crc || committed->term != term)
            world_violated(world,
                           "A3: n%u commits entry %llu of term %llu, %08x; it was committed with term %llu, %08x",
                           m->i + 1, (unsigned long long)index, (unsigned long long)term, crc,
                           (unsigned long long)committed->term, committed->crc);
        return;
    }

    /* This node is the first to commit the entry, and so defines the truth. */
    lk_assert(index == truth->committed_last + 1);
    truth->committed_last = index;
    uint32_t observed = *ITEM(truth->observed, index, uint32_t);
    if (observed != 0 && observed != crc)
        world_violated(world, "A11: an observer was shown another entry %llu, %08x, than is committed, %08x",
                       (unsigned long long)index, observed, crc);

    *committed =
        (struct entry_committed){.term = term, .leader_term = raft_current_term(m->host.node->raft), .crc = crc};
    trace_event(&world->trace, world->now_ns, m->i, TRACE_COMMIT, index, term, crc);
    note_machine_change(m, index);
}

/* --- configurations ------------------------------------------------------------------------------------------- */

static const struct member *member_of(const struct world *world, raft_member id)
{
    for (unsigned i = 0; i < world->plan.nodes; i++)
        if (world->members[i].id == id) return &world->members[i];
    return NULL; /* the member's directory is gone */
}

/* Whether `has` is true for a majority of the voters: of both the old and the new voters in a joint configuration. */
static bool is_majority(const struct world *world, const struct raft_configuration *c,
                        bool (*has)(const struct member *m, raft_index index, uint32_t crc), raft_index index,
                        uint32_t crc)
{
    unsigned before = 0, after = 0, before_has = 0, after_has = 0;
    for (uint32_t i = 0; i < c->count; i++) {
        const struct member *m = member_of(world, c->members[i].id);
        /* A member that lost its directory counts as holding the entry, because it may have acked before the loss. */
        bool gone = c->members[i].id == world->lost;
        bool lost = has == holds_durably && gone;
        bool yes = lost || (m != NULL && has(m, index, crc));

        uint8_t role = c->members[i].role;
        bool votes_before = role == RAFT_VOTER || role == RAFT_OUTGOING || role == RAFT_LEAVING;
        bool votes_after = role == RAFT_VOTER || role == RAFT_INCOMING;
        before += votes_before;
        before_has += votes_before && yes;
        after += votes_after;
        after_has += votes_after && yes;
    }
    return before_has > before / 2 && after_has > after / 2;
}

/* Check that a newly committed entry is durable on a majority. This catches a premature commit immediately, without
 * waiting for the crashes that would lose the entry (A9). */
static void check_majority(struct member *m, raft_index index)
{
    struct world *world = m->world;
    struct raft_configuration now, committed;
    if (!raft_is_leader(m->host.node->raft)) return; /* only a leader commits by counting acks */

    uint32_t crc = ITEM(world->truth->committed, index, struct entry_committed)->crc;
    raft_configuration_read(m->host.node->raft, false, &now);
    raft_configuration_read(m->host.node->raft, true, &committed); /* `now` may be newer than the commit */
    if (!is_majority(world, &now, holds_durably, index, crc) &&
        !is_majority(world, &committed, holds_durably, index, crc))
        world_violated(world, "A9: entry %llu is committed on n%u, and is not durable on a majority",
                       (unsigned long long)index, m->i + 1);
}

/* Take the committed configuration from a node that knows the newest commit. */
static void note_configuration(struct member *m)
{
    struct truth *truth = m->world->truth;
    raft_configuration_read(m->host.node->raft, true, &truth->configuration);
    for (uint32_t i = 0; i < truth->configuration.count; i++)
        for (unsigned k = 0; k < m->world->plan.nodes; k++)
            if (m->world->members[k].id == truth->configuration.members[i].id) m->world->members[k].was_member = true;
}

uint8_t checks_role(const struct world *world, unsigned i)
{
    const struct raft_configuration *c = &world->truth->configuration;
    for (uint32_t k = 0; k < c->count; k++)
        if (c->members[k].id == world->members[i].id) return c->members[k].role;
    return 0;
}

unsigned checks_voters(const struct world *world)
{
    const struct raft_configuration *c = &world->truth->configuration;
    unsigned voters = 0;
    for (uint32_t k = 0; k < c->count; k++) voters += c->members[k].role != RAFT_LEARNER;
    return voters;
}

bool checks_joint(const struct world *world)
{
    return raft_configuration_is_joint(&world->truth->configuration);
}

/* Iterate over the configurations that are or may again be in use, the committed first. Returns false at the end. */
static bool configuration_next(const struct world *world, unsigned *at, struct raft_configuration *ret)
{
    while (*at <= world->plan.nodes) {
        unsigned i = (*at)++;
        if (i == 0) {
            *ret = world->truth->configuration;
            return true;
        }

        const struct member *m = &world->members[i - 1];
        if (checks_role(world, i - 1) == 0) continue;
        if (m->host.node != NULL && m->host.node->raft != NULL)
            raft_configuration_read(m->host.node->raft, false, ret);
        else if (m->died_configuration.count != 0) /* the node may restart with this configuration */
            *ret = m->died_configuration;
        else
            continue;
        return true;
    }
    return false;
}

bool checks_in_use(const struct world *world, raft_member id)
{
    struct raft_configuration c;
    for (unsigned at = 0; configuration_next(world, &at, &c);)
        for (uint32_t i = 0; i < c.count; i++)
            if (c.members[i].id == id) return true;
    return false;
}

static bool member_is_not_given_up(const struct member *m, raft_index index, uint32_t crc)
{
    (void)index;
    (void)crc;
    return !m->given_up;
}

bool checks_majority_left(const struct world *world)
{
    struct raft_configuration c;
    for (unsigned at = 0; configuration_next(world, &at, &c);)
        if (!is_majority(world, &c, member_is_not_given_up, 0, 0)) return false;
    return true;
}

/* Check that the commit index never falls within one process, and check each newly committed entry. */
static void check_node_commits(struct member *m)
{
    raft_index commit = raft_commit_index(m->host.node->raft);
    if (commit < m->seen.commit)
        world_violated(m->world, "A5: n%u's commit falls from %llu to %llu", m->i + 1,
                       (unsigned long long)m->seen.commit, (unsigned long long)commit);
    if (commit == m->seen.commit) return;

    bool is_new_commit = commit > m->world->truth->committed_last;
    for (raft_index index = m->seen.commit + 1; index <= commit; index++) check_committed_entry(m, index);
    m->seen.commit = commit;
    if (is_new_commit) check_majority(m, commit);
    if (commit == m->world->truth->committed_last) note_configuration(m);
}

/* --- roles ---------------------------------------------------------------------------------------------------- */

/* Whether this entry of the member's log is corrupt now, and cannot be read. */
static bool corruption_hides_entry(const struct member *m, raft_index index)
{
    const struct corruption *corruption = &m->world->corruption;
    return corruption->on && corruption->i == m->i && corruption->where == CORRUPTION_ENTRY &&
           corruption->number == index;
}

/* Check that the node's term never falls. For a new leader, also check election safety and leader completeness. */
static void check_term_and_leader(struct member *m)
{
    struct world *world = m->world;
    struct truth *truth = world->truth;
    raft_term term = raft_current_term(m->host.node->raft);
    if (term < m->seen.term)
        world_violated(world, "A6: n%u's term falls from %llu to %llu", m->i + 1, (unsigned long long)m->seen.term,
                       (unsigned long long)term);
    m->seen.term = term;

    if (!raft_is_leader(m->host.node->raft) || m->seen.role_term == term) return;
    m->seen.role_term = term;
    trace_event(&world->trace, world->now_ns, m->i, TRACE_ROLE, RAFT_LEADER, term);

    raft_member *leader = ITEM(truth->leaders, term, raft_member);
    if (*leader != 0 && *leader != m->id)
        world_violated(world, "A1: n%u leads term %llu, as %016llx does", m->i + 1, (unsigned long long)term,
                       (unsigned long long)*leader);
    *leader = m->id;

    /* A new leader must hold every entry that was committed in an earlier term (A4). By log matching, checking the
     * newest of those entries is enough. */
    raft_index index = truth->committed_last;
    while (index > 0 && ITEM(truth->committed, index, struct entry_committed)->leader_term >= term) index--;
    if (index == 0) return;
    raft_term held_term;
    uint32_t held;

    if (index <= member_compacted_index(m)) return;
    bool holds = raft_last_index(m->host.node->raft) >= index;
    if (holds && !corruption_hides_entry(m, index))
        holds =
            entry_of(m, index, &held_term, &held) && held == ITEM(truth->committed, index, struct entry_committed)->crc;
    if (!holds)
        world_violated(world, "A4: n%u leads term %llu without the committed entry %llu", m->i + 1,
                       (unsigned long long)term, (unsigned long long)index);
}

/* --- death and start ------------------------------------------------------------------------------------------ */

void checks_dies(struct member *m)
{
    if (m->host.node->raft == NULL) return;
    struct raft_status status;
    raft_status_read(m->host.node->raft, &status);
    check_node_log(m); /* record the node's last entries in chain[] */

    m->died_term = status.term;
    m->lost_skip_promise |= m->host.node->skip_promise.at.index != 0;
    m->died_durable = status.durable_index;
    raft_configuration_read(m->host.node->raft, false, &m->died_configuration);

    struct raft_configuration committed;
    raft_configuration_read(m->host.node->raft, true, &committed);
    m->died_alone_on_disk = committed.count < 2 && status.configuration_index > status.durable_index;

    /* A leader has promised all durable entries. A follower has promised only those that the leader validated. */
    m->died_promised = status.durable_index;
    if (status.role != RAFT_LEADER && status.validated_index < m->died_promised)
        m->died_promised = status.validated_index;
}

/* The newest entry that is committed and was durable on this node when it died. */
static raft_index member_last_committed(const struct member *m)
{
    struct truth *truth = m->world->truth;
    raft_index index = m->died_durable < truth->committed_last ? m->died_durable : truth->committed_last;
    while (index > 0 &&
           *ITEM(truth->chain[m->i], index, uint32_t) != ITEM(truth->committed, index, struct entry_committed)->crc)
        index--;
    return index;
}

void checks_wiped(struct member *m)
{
    struct truth *truth = m->world->truth;
    struct array *arrays[] = {&truth->votes[m->i], &truth->chain[m->i]};
    for (unsigned i = 0; i < 2; i++) {
        free(arrays[i]->items);
        *arrays[i] = (struct array){0};
    }

    truth->said[m->i] = 0;
    truth->chain_last[m->i] = 0;
    m->world->lease_promises[m->i] = (struct lease_promise){0};

    m->died_term = 0;
    m->died_durable = m->died_promised = 0;
    m->died_configuration.count = 0;
    m->died_alone_on_disk = false;
    m->id = 0;
    m->was_member = false;
}

void checks_forget_from(struct world *world, log_position position)
{
    struct truth *truth = world->truth;
    for (; truth->applied_last >= position; truth->applied_last--) {
        struct command_applied *applied = ITEM(truth->applied, truth->applied_last, struct command_applied);
        if (applied->there && !applied->is_tick && !applied->leaves_key)
            ++*map_find(&truth->attempts, applied->payload_hash); /* may still be in the log */
        *applied = (struct command_applied){0};
    }

    if (world->hooks != NULL) world->hooks->forget_from(world, position);
    free(truth->queries.pairs);
    truth->queries = (struct number_map){0};
}

/* Forget all entries after those that the survivor keeps. Their terms, indexes and positions will be used again. */
void checks_new_incarnation(struct member *m)
{
    struct truth *truth = m->world->truth;
    raft_index kept = member_last_committed(m);
    raft_index survivor_last = truth->chain_last[m->i];

    /* The new incarnation may reuse terms. Clearing leader_term obliges every future leader to hold the kept
     * entries. */
    for (raft_index i = 1; i <= kept; i++) ITEM(truth->committed, i, struct entry_committed)->leader_term = 0;
    for (raft_index i = kept + 1; i < truth->heads.capacity; i++) *ITEM(truth->heads, i, uint32_t) = 0;
    for (raft_index i = kept + 1; i <= truth->observed_last; i++) *ITEM(truth->observed, i, uint32_t) = 0;
    for (raft_index i = kept + 1; i <= truth->chain_last[m->i]; i++) *ITEM(truth->chain[m->i], i, uint32_t) = 0;
    truth->committed_last = kept;
    if (truth->observed_last > kept) truth->observed_last = kept;
    if (truth->chain_last[m->i] > kept) truth->chain_last[m->i] = kept;

    log_position last = truth->applied_last;
    for (; last > 0; last--) {
        const struct command_applied *applied = ITEM(truth->applied, last, struct command_applied);
        if (applied->there && applied->index <= kept) break;
    }
    checks_forget_from(m->world, last + 1);
    machine_changes_new_incarnation(m->world, kept, survivor_last);

    struct array *forgotten[] = {&truth->leaders, &truth->votes[m->i]};
    for (unsigned i = 0; i < 2; i++) {
        free(forgotten[i]->items);
        *forgotten[i] = (struct array){0};
    }
    memset(truth->told, 0, sizeof truth->told);
    memset(truth->asked, 0, sizeof truth->asked);
    memset(m->world->lease_rounds, 0, sizeof m->world->lease_rounds);
    memset(m->world->lease_promises, 0, sizeof m->world->lease_promises);
    memset(m->world->transfer_terms, 0, sizeof m->world->transfer_terms);

    truth->said[m->i] = 0;
    truth->configuration = (struct raft_configuration){.count = 1, .members = {{.id = m->id, .role = RAFT_VOTER}}};
    m->died_configuration = truth->configuration;
    m->died_term = 0;
    m->died_promised = 0;
    m->died_durable = kept;
}

/* Check A6 and A7 when the node's log opens: at a start, at bootstrap, or after peers have repaired corruption. */
static void check_persistent_state(struct member *m)
{
    struct world *world = m->world;
    struct truth *truth = world->truth;
    struct raft_status status;
    raft_status_read(m->host.node->raft, &status);
    trace_event(&world->trace, world->now_ns, m->i, TRACE_START, boot_counter(m->host.node->boot), status.term,
                status.last_index, status.commit);

    /* A node that forgot a term or a vote that it has sent could vote twice, and so elect two leaders. */
    if (status.term < truth->said[m->i])
        world_violated(world, "A6: n%u starts in term %llu and has spoken in term %llu", m->i + 1,
                       (unsigned long long)status.term, (unsigned long long)truth->said[m->i]);
    raft_member *vote = ITEM(truth->votes[m->i], status.term, raft_member);
    if (*vote != 0 && *vote != status.vote)
        world_violated(world, "A6: n%u has forgotten its vote of term %llu", m->i + 1, (unsigned long long)status.term);

    /* The leader may have counted the node's acknowledgements, so those entries must survive. In a later term, a new
     * leader may legitimately have truncated them. */
    if (status.term == m->died_term && status.last_index < m->died_promised)
        world_violated(world, "A7: n%u starts with entry %llu as its last and had promised %llu", m->i + 1,
                       (unsigned long long)status.last_index, (unsigned long long)m->died_promised);

    raft_index index = member_last_committed(m);
    if (index <= status.base_index) index = 0; /* compacted */
    raft_term term;
    uint32_t crc;
    if (index > 0 && (status.last_index < index || !entry_of(m, index, &term, &crc) ||
                      crc != ITEM(truth->committed, index, struct entry_committed)->crc))
        world_violated(world, "A7: n%u has lost the committed entry %llu, which was durable there", m->i + 1,
                       (unsigned long long)index);
}

/* Check that all nodes have the same bootstrap record. A second id means that emptied nodes have formed a cluster of
 * their own (A12). */
static void check_cluster(struct member *m)
{
    struct truth *truth = m->world->truth;
    uint64_t id = m->host.node->identity.bootstrap.cluster_id;
    if (truth->cluster_id == 0) truth->cluster_id = id;
    if (id != truth->cluster_id)
        world_violated(m->world, "A12: n%u is in cluster %016llx, which was bootstrapped beside %016llx", m->i + 1,
                       (unsigned long long)id, (unsigned long long)truth->cluster_id);
}

/* The member's node is operational. If its files were corrupted before the start, the node has overcome that. */
static void corruption_survived(struct member *m)
{
    struct world *world = m->world;
    if (!world->corruption.on || world->corruption.i != m->i) return;
    if (world->corruption.runs && world->corruption.starts == m->starts) return; /* perhaps still unnoticed */

    /* A start reads only the footers of SSTables, so it does not show that one is repaired. */
    if (world->corruption.where == CORRUPTION_TABLE && corruption_is_unrepaired(world)) return;

    world->corruption.on = false;
    world->repaired += node_repair_count(&m->host.node->membership);
}

/* Only corruption may make an SSTable unreadable (DK4), and that is never the fault of a command or a query (DK30). */
static void check_node_tables(struct member *m)
{
    struct world *world = m->world;
    const struct node *node = m->host.node;
    struct storage_status status;
    storage_status_read(node->storage, &status);

    const bool has_bad_table = m->host.map_faults != 0 || status.tables.corrupt_id != 0;
    if (has_bad_table && !m->had_table_corruption && m->flush_failed_ns == 0)
        world_violated(world, "DK4: an SSTable of n%u is missing or wrong, although none has rotted", m->i + 1);

    const bool calls_may_fail = world->plan.troubles_machine || world->counts[COUNT_FAILURES] != 0;
    if (m->had_table_corruption && !calls_may_fail && node->machine->suspect_index != 0)
        world_violated(world, "DK30: n%u blames a call for a corrupt SSTable", m->i + 1);

    if (node_flush_rejected(&node->apply) != 0)
        world_violated(world, "DK4: the memtable of n%u does not add up", m->i + 1);

    world->counts[COUNT_FLUSHES] += status.tables.flushes - m->seen.flushes;
    world->counts[COUNT_COMPACTIONS] += status.tables.compactions - m->seen.compactions;
    world->counts[COUNT_COMPACTING_SEEDS] = world->counts[COUNT_COMPACTIONS] != 0;
    world->counts[COUNT_WRITE_STALLS] += node->counters.write_stalls - m->seen.write_stalls;
    world->counts[COUNT_TABLE_FAULTS] += m->host.map_faults;
    m->seen.flushes = status.tables.flushes;
    m->seen.compactions = status.tables.compactions;
    m->seen.write_stalls = node->counters.write_stalls;
    m->host.map_faults = 0;
}

void checks_after_iteration(struct member *m)
{
    struct truth *truth = m->world->truth;
    if (m->host.node->raft == NULL) return; /* the node is not bootstrapped, or the log is not open */

    if (!m->seen.operational) {
        check_cluster(m);
        check_persistent_state(m);
    }
    m->seen.operational = true;
    corruption_survived(m);

    check_node_log(m);
    check_term_and_leader(m);
    check_node_commits(m);

    if (m->host.node->counters.state_differs != 0) machine_changes_check_alarm(m);
    machine_changes_check_replay(m);
    machine_changes_check_majority(m);
    if (sim_disk_powered(m->host.disk)) check_node_tables(m);

    m->world->counts[COUNT_STATE_TRANSFERS] += m->host.node->counters.state_transfers - m->seen.state_transfers;
    m->seen.state_transfers = m->host.node->counters.state_transfers;
    if (truth->iterations++ % CORE_CHECK_EVERY == 0) raft_check(m->host.node->raft);
}

void checks_started(struct member *m)
{
    struct world *world = m->world;
    if (m->id == 0) m->id = m->host.node->identity.member_id;
    if (m->id != m->host.node->identity.member_id) world_violated(world, "n%u has lost its member id", m->i + 1);
    if (m->host.node->raft == NULL && m->died_term != 0 && !node_repair_runs(&m->host.node->membership))
        world_violated(world, "A7: n%u has forgotten its bootstrap record", m->i + 1);
    checks_after_iteration(m);
}

/* --- messages ------------------------------------------------------------------------------------------------- */

static void check_single_vote(struct world *world, unsigned voter, raft_term term, raft_member candidate)
{
    raft_member *vote = ITEM(world->truth->votes[voter], term, raft_member);
    if (*vote != 0 && *vote != candidate)
        world_violated(world, "A6: n%u votes twice in term %llu", voter + 1, (unsigned long long)term);
    *vote = candidate;
}

/* Check that a sender's term never falls and that the sender votes once per term, and trace the message. */
static void check_sent_message(struct world *world, unsigned from, unsigned to, const struct raft_message *message,
                               uint64_t bytes)
{
    struct trace *trace = &world->trace;
    raft_term *said = &world->truth->said[from];
    if (message->term < *said)
        world_violated(world, "A6: n%u says term %llu after term %llu", from + 1, (unsigned long long)message->term,
                       (unsigned long long)*said);
    *said = message->term;
    leases_said(world, from, message);

    switch (message->type) {
    case RAFT_REQUEST_VOTE:
    case RAFT_PRE_VOTE:
        if (message->type == RAFT_REQUEST_VOTE) check_single_vote(world, from, message->term, message->from);
        trace_event(trace, world->now_ns, from, TRACE_SEND_REQUEST_VOTE, to, message->type == RAFT_PRE_VOTE,
                    message->as.vote.campaign_term, message->as.vote.last_index, message->as.vote.last_term,
                    message->as.vote.transfer);
        break;
    case RAFT_REQUEST_VOTE_RESPONSE:
    case RAFT_PRE_VOTE_RESPONSE:
        if (message->type == RAFT_REQUEST_VOTE_RESPONSE && message->as.vote_response.granted)
            check_single_vote(world, from, message->as.vote_response.campaign_term, message->to);
        trace_event(trace, world->now_ns, from, TRACE_SEND_VOTE_RESPONSE, to, message->type == RAFT_PRE_VOTE_RESPONSE,
                    message->as.vote_response.campaign_term, message->as.vote_response.granted, message->term);
        break;
    case RAFT_APPEND_ENTRIES:
        trace_event(trace, world->now_ns, from, TRACE_SEND_APPEND_ENTRIES, to, message->term,
                    message->as.append.prev_log_index, message->as.append.last_index, message->as.append.commit, bytes);
        break;
    case RAFT_HEARTBEAT:
        trace_event(trace, world->now_ns, from, TRACE_SEND_HEARTBEAT, to, message->term,
                    message->as.heartbeat.match_index, message->as.heartbeat.commit, message->as.heartbeat.round);
        break;
    case RAFT_APPEND_ENTRIES_RESPONSE:
        trace_event(trace, world->now_ns, from, TRACE_SEND_ACK, to, message->term, message->as.ack.durable_index,
                    message->as.ack.validated_index, message->as.ack.rejected_index * 2 + message->as.ack.rejected,
                    message->as.ack.full);
        break;
    default: trace_event(trace, world->now_ns, from, TRACE_SEND_OTHER, to, 100u + message->type, bytes, 0);
    }
}

void checks_sent(struct world *world, unsigned from, unsigned to, const struct transport_send *send)
{
    /* Hash the whole message into the trace, so that any nondeterminism in the bytes changes the run's hash. */
    uint64_t hash = 0, bytes = send->body_bytes + send->more_bytes + send->ring_bytes + send->entries_bytes;
    if (send->body_bytes > 0) hash = trace_hash(hash, send->body, send->body_bytes);
    if (send->more_bytes > 0) hash = trace_hash(hash, send->more, send->more_bytes);
    if (send->ring_bytes > 0)
        hash = trace_hash(hash, ring_at(world->members[from].host.node->ring, send->ring_from), send->ring_bytes);
    for (size_t done = 0, i = 0; done < send->entries_bytes; done += send->entries[i++].iov_len)
        hash = trace_hash(hash, send->entries[i].iov_base, send->entries[i].iov_len);

    if (send->type == MESSAGE_RAFT)
        check_sent_message(world, from, to, send->raft, hash);
    else
        trace_event(&world->trace, world->now_ns, from, TRACE_SEND_OTHER, to, send->type, bytes, hash);
}

/* --- shared memory -------------------------------------------------------------------------------------------- */

static struct said *said_between(struct world *world, raft_member from, raft_member to)
{
    const struct member *a = member_of(world, from), *b = member_of(world, to);
    return a == NULL || b == NULL ? NULL : &world->truth->told[a->i][b->i]; /* NULL: a member's directory is gone */
}

static void mark_raise(uint64_t *mark, uint64_t to)
{
    if (*mark < to) *mark = to;
}

static void note_round(struct member *m, const struct raft_message *message, uint64_t round)
{
    struct asked *asked = &m->world->truth->asked[m->i];
    if (asked->from != message->from || asked->term != message->term)
        *asked = (struct asked){.from = message->from, .term = message->term};
    mark_raise(&asked->round, round);
}

void checks_said(struct member *m, const struct raft_message *message)
{
    struct said *said = said_between(m->world, message->from, message->to);
    leases_said(m->world, m->i, message);
    if (message->type == RAFT_APPEND_ENTRIES) note_round(m, message, message->as.append.round);
    if (message->type == RAFT_HEARTBEAT) note_round(m, message, message->as.heartbeat.round);

    if (message->type != RAFT_APPEND_ENTRIES_RESPONSE || said == NULL) return;
    if (said->from != message->from || said->to != message->to || said->term != message->term)
        *said = (struct said){.from = message->from, .to = message->to, .term = message->term};
    mark_raise(&said->durable, message->as.ack.durable_index);
    mark_raise(&said->validated, message->as.ack.validated_index);
    mark_raise(&said->round, message->as.ack.round);
}

/* A pulled entry must be whole, and must have been seen in a node's log (A10). */
static void check_pulled_entry(struct member *m, const struct entry_header *header, const uint8_t *entry)
{
    struct truth *truth = m->world->truth;
    if (entry_body_check(entry, header) != 0)
        world_violated(m->world, "A10: n%u pulls entry %llu, and its body is corrupt", m->i + 1,
                       (unsigned long long)header->index);

    for (uint32_t at = *ITEM(truth->heads, header->index, uint32_t); at != 0;) {
        const struct entry_seen *seen = ITEM(truth->seen, at - 1, struct entry_seen);
        if (seen->term == header->term && seen->crc == header->header_crc) return;
        at = seen->next;
    }
    world_violated(m->world, "A10: n%u pulls entry %llu of term %llu, which nobody holds", m->i + 1,
                   (unsigned long long)header->index, (unsigned long long)header->term);
}

/* Check the entries that a follower has read from the leader's ring. The leader may overwrite the ring at any time,
 * so this looks for torn or missing entries. Returns the last entry's checksum, for the trace. */
static uint64_t check_pulled(struct member *m, const struct transport_message *message)
{
    const struct raft_append_entries *append = &message->raft.as.append;
    raft_index index = append->prev_log_index;
    uint64_t hash = 0;
    for (size_t at = 0; at < message->body_bytes;) {
        struct entry_header header;
        int rc = entry_header_read(message->body + at, message->body_bytes - at, &header);
        if (rc != 0 || header.bytes > message->body_bytes - at || header.index != index + 1)
            world_violated(m->world, "A10: n%u pulls invalid data after entry %llu", m->i + 1,
                           (unsigned long long)index);
        check_pulled_entry(m, &header, message->body + at);
        hash = header.header_crc;
        index = header.index;
        at += header.bytes;
    }

    if (index != append->last_index || index == append->prev_log_index)
        world_violated(m->world, "A10: n%u pulls entries up to %llu, and is told %llu", m->i + 1,
                       (unsigned long long)index, (unsigned long long)append->last_index);
    return hash;
}

/* The ack must have been given to this leader in this term (A10). An ack from an older term may still arrive, but the
 * record of that term is gone, so the ack is not checked. */
static void check_shared_ack(struct member *m, const struct raft_message *message)
{
    const struct raft_append_entries_response *ack = &message->as.ack;
    const struct said *newest = said_between(m->world, message->from, message->to);
    struct said said = {0};
    if (newest == NULL || newest->term > message->term) return;
    if (newest->from == message->from && newest->to == message->to && newest->term == message->term) said = *newest;

    if (ack->durable_index > said.durable || ack->validated_index > said.validated || ack->round > said.round)
        world_violated(m->world, "A10: n%u counts an ack of term %llu that was never given", m->i + 1,
                       (unsigned long long)message->term);
}

/* Check that the leader has really started this heartbeat round. An acknowledgement of an invented round could
 * confirm a later read. */
static void check_round(struct member *m, const struct member *from, const struct raft_message *message, uint64_t round)
{
    if (from == NULL) return; /* the sender's directory is gone */
    const struct asked *asked = &m->world->truth->asked[from->i];
    bool same = asked->from == message->from && asked->term == message->term;
    if (round > (same ? asked->round : 0))
        world_violated(m->world, "A10: n%u hears of round %llu, which was never asked for", m->i + 1,
                       (unsigned long long)round);
}

void checks_shared(struct member *m, const struct transport_message *received)
{
    struct world *world = m->world;
    const struct raft_message *message = &received->raft;
    const struct raft_append_entries *append = &message->as.append;
    const struct raft_heartbeat *heartbeat = &message->as.heartbeat;
    const struct raft_append_entries_response *ack = &message->as.ack;
    const struct member *from = member_of(world, message->from);
    unsigned i = from == NULL ? TRACE_WORLD : from->i;

    if (message->to != m->id || message->from != received->member_id)
        world_violated(world, "A10: n%u finds a message in memory that is not for it", m->i + 1);

    bool is_up = from != NULL && from->host.node != NULL && from->host.node->raft != NULL;
    /* A running process's ring shows the current role. A dead process's ring keeps the old role, even after a
     * restart. */
    if (is_up && message->type != RAFT_APPEND_ENTRIES_RESPONSE && from->seen.role_term == message->term &&
        (!raft_is_leader(from->host.node->raft) || raft_current_term(from->host.node->raft) != message->term))
        world_violated(world, "A10: n%u follows the ring of n%u, which does not lead in term %llu", m->i + 1, i + 1,
                       (unsigned long long)message->term);

    if (*ITEM(world->truth->leaders, message->term, raft_member) !=
        (message->type == RAFT_APPEND_ENTRIES_RESPONSE ? message->to : message->from))
        world_violated(world, "A10: n%u follows a ring, or counts acks, in term %llu, which another one leads",
                       m->i + 1, (unsigned long long)message->term);

    /* A client's request can seal a full entry before the leader's iteration, so record the leader's log now. */
    if (is_up) check_node_log(&world->members[i]);

    switch (message->type) {
    case RAFT_APPEND_ENTRIES:
        trace_event(&world->trace, world->now_ns, m->i, TRACE_PULL, i, message->term, append->prev_log_index,
                    append->last_index, append->commit, check_pulled(m, received));
        check_round(m, from, message, append->round);
        break;
    case RAFT_HEARTBEAT:
        trace_event(&world->trace, world->now_ns, m->i, TRACE_BEAT, i, message->term, heartbeat->commit,
                    heartbeat->round);
        check_round(m, from, message, heartbeat->round);
        break;
    case RAFT_APPEND_ENTRIES_RESPONSE:
        trace_event(&world->trace, world->now_ns, m->i, TRACE_PAGE_ACK, i, message->term, ack->durable_index,
                    ack->validated_index, ack->round);
        check_shared_ack(m, message);
        break;
    default: world_violated(world, "A10: a message of type %u comes from memory", message->type);
    }
}

/* --- commands ------------------------------------------------------------------------------------------------- */

static uint64_t reply_hash_of(int outcome, int32_t code, const void *reply, size_t reply_bytes)
{
    uint64_t head[2] = {(uint64_t)outcome, (uint64_t)(int64_t)code};
    return trace_hash(trace_hash(0, head, sizeof head), reply, reply_bytes);
}

uint64_t checks_command_hash(uint32_t kind, uint64_t session, uint64_t seq, const void *payload, size_t payload_bytes)
{
    uint64_t head[3] = {kind, session, session != 0 ? seq : 0};
    return trace_hash(trace_hash(0, head, sizeof head), payload, payload_bytes);
}

/* A state machine is not given session commands or repeats. Every node must skip the same positions. */
void checks_skipped(struct member *m, log_position last, log_position next)
{
    struct truth *truth = m->world->truth;
    if (next <= last)
        world_violated(m->world, "A8: n%u's state machine is given position %llu after %llu", m->i + 1,
                       (unsigned long long)next, (unsigned long long)last);

    for (log_position position = last + 1; position < next && position <= truth->applied_last; position++)
        if (ITEM(truth->applied, position, struct command_applied)->there)
            world_violated(m->world, "A8: n%u's state machine is not given position %llu, which others applied",
                           m->i + 1, (unsigned long long)position);
}

bool checks_was_applied(const struct world *world, uint64_t payload_hash, log_position before)
{
    for (log_position position = 1; position < before && position <= world->truth->applied_last; position++) {
        const struct command_applied *applied = ITEM(world->truth->applied, position, struct command_applied);
        if (applied->there && applied->payload_hash == payload_hash) return true;
    }
    return false;
}

void checks_attempt(struct world *world, uint64_t payload_hash, int change)
{
    int64_t left = (int64_t)*map_find(&world->truth->attempts, payload_hash) + change;
    if (left < 0) world_violated(world, "A8: a command is in the log that was said to be surely not appended");
    *map_find(&world->truth->attempts, payload_hash) = (uint64_t)left;
}

uint64_t checks_time_at_ns(const struct world *world, raft_index index)
{
    for (log_position position = world->truth->applied_last; position > 0; position--) {
        const struct command_applied *applied = ITEM(world->truth->applied, position, struct command_applied);
        if (applied->there && applied->index <= index) return applied->time_ns;
    }
    return 0;
}

/* A tick may report a skip only if the previous tick was skipped (A18). Called for the first replica only. */
static void check_tick(struct world *world, const struct lockstep_command *tick)
{
    world->counts[tick->kind == LOCKSTEP_TICK ? COUNT_TICKS : COUNT_TICKS_AFTER_SKIP]++;
    if (tick->kind == LOCKSTEP_TICK) return;

    for (log_position position = tick->position - 1; !machine_changes_skip_position(world, position); position--)
        if (position == 0 || ITEM(world->truth->applied, position, struct command_applied)->is_tick)
            world_violated(world, "A18: the tick at position %llu tells of a skip, and the tick before was not skipped",
                           (unsigned long long)tick->position);
}

/* Whether this is a very late copy of a message whose idempotency key the entities may have forgotten. */
static bool key_may_be_forgotten(const struct world *world, const struct lockstep_command *command,
                                 uint64_t payload_hash)
{
    if (!workload_has_transfers(world->workload) || !session_is_key(command->session) || command->kind == COMMAND_CALL)
        return false;

    for (log_position position = command->position - 1; position > 0; position--) {
        const struct command_applied *first = ITEM(world->truth->applied, position, struct command_applied);
        if (first->there && first->payload_hash == payload_hash)
            return command->time_ns >= first->time_ns + SIM_KEPT_NS;
    }
    return false;
}

/* Whether the command was told to try again under its idempotency key. That answer has no effect, so the command keeps
 * its one application. */
static bool command_leaves_key(struct world *world, const struct lockstep_command *command, uint64_t payload_hash,
                               int32_t code)
{
    if (!session_is_key(command->session)) return false;

    uint64_t *was_told = map_find(&world->truth->told_not_yet, payload_hash);
    if (*was_told != 0 && code != LOCKSTEP_NOT_YET) world->counts[COUNT_AFTER_NOT_YET]++;
    *was_told = code == LOCKSTEP_NOT_YET;
    return *was_told != 0;
}

/* A reply may be binary, such as a protobuf message. The text is valid until the next call. */
static const char *reply_escape(const uint8_t *reply, size_t bytes)
{
    static char text[400];
    text[0] = 0;

    for (size_t i = 0; i < bytes && i < sizeof text; i++)
        text_append(text, sizeof text, reply[i] >= ' ' && reply[i] <= '~' ? "%c" : "\\x%02x", reply[i]);
    return text;
}

void checks_applied(struct member *m, const struct lockstep_command *command, int outcome, int32_t code,
                    const void *reply, size_t reply_bytes)
{
    struct world *world = m->world;
    struct truth *truth = world->truth;
    if (outcome == LOCKSTEP_FATAL || outcome == LOCKSTEP_POISON)
        world_violated(world, "n%u's state machine says FATAL or POISON at position %llu: %.*s", m->i + 1,
                       (unsigned long long)command->position, reply_bytes < 200 ? (int)reply_bytes : 200,
                       reply != NULL ? (const char *)reply : "");

    uint64_t payload_hash =
        checks_command_hash(command->kind, command->session, command->seq, command->payload, command->payload_bytes);
    uint64_t head[5] = {command->index, command->term, command->time_ns, command->session, command->seq};
    struct command_applied here = {
        .command_hash = trace_hash(payload_hash, head, sizeof head),
        .payload_hash = payload_hash,
        .reply_hash = reply_hash_of(outcome, code, reply, reply_bytes),
        .index = command->index,
        .time_ns = command->time_ns,
        .there = true,
        .is_tick = command_is_tick(command->kind),
    };

    log_position position = command->position;
    struct command_applied *applied = ITEM(truth->applied, position, struct command_applied);

    /* Another replica has been here before, so the command and the reply must match that replica's. */
    if (position <= truth->applied_last) {
        if (!applied->there)
            world_violated(world, "A8: n%u applies position %llu, which others did not", m->i + 1,
                           (unsigned long long)position);
        if (applied->command_hash != here.command_hash)
            world_violated(world, "A8: n%u applies another command at position %llu than others did", m->i + 1,
                           (unsigned long long)position);
        if (applied->reply_hash != here.reply_hash)
            world_violated(
                world,
                "A8: n%u's state machine replies differently at position %llu (entry %llu) than others did: is it "
                "deterministic? Its reply has %zu bytes: %s",
                m->i + 1, (unsigned long long)position, (unsigned long long)command->index, reply_bytes,
                reply_escape(reply, reply_bytes));
        return;
    }

    /* The first replica to apply a position defines the truth for the others. */
    truth->applied_last = position;
    *applied = here;
    if (here.is_tick) check_tick(world, command);

    /* Each applied command uses up one client attempt. No client sends a tick. */
    int64_t left = (int64_t)*map_find(&truth->attempts, payload_hash);
    applied->leaves_key = command_leaves_key(world, command, payload_hash, code);
    if (!here.is_tick && !applied->leaves_key) left--;
    if (left < 0 && key_may_be_forgotten(world, command, payload_hash)) left = 0;
    if (left < 0)
        world_violated(world, "A8: the command at position %llu was never asked for, or is in the log too often",
                       (unsigned long long)position);
    *map_find(&truth->attempts, payload_hash) = (uint64_t)left;

    trace_event(&world->trace, world->now_ns, m->i, TRACE_APPLY, position, command->index, here.reply_hash);
}

/* --- observers ------------------------------------------------------------------------------------------------ */

static void check_observed_command(struct world *world, const struct lockstep_tail_record *record)
{
    const struct command_applied *applied = ITEM(world->truth->applied, record->position, struct command_applied);
    if (!applied->there) return; /* not applied yet, or not a command for the state machine */

    uint64_t hash =
        checks_command_hash(record->kind, record->session, record->seq, record->payload, record->payload_bytes);
    uint64_t head[5] = {record->index, record->term, record->time_ns, record->session, record->seq};
    if (trace_hash(hash, head, sizeof head) != applied->command_hash)
        world_violated(world, "A11: an observer is handed another command at position %llu than was applied",
                       (unsigned long long)record->position);
}

void checks_observed(const struct member *m, struct world *world, const struct lockstep_tail_record *record,
                     uint32_t crc)
{
    struct truth *truth = world->truth;
    raft_index index = record->index;
    check_observed_command(world, record);

    if (index <= truth->committed_last) {
        const struct entry_committed *committed = ITEM(truth->committed, index, struct entry_committed);
        if (committed->crc != crc || committed->term != record->term)
            world_violated(world, "A11: an observer is shown entry %llu of term %llu, %08x; committed is %08x",
                           (unsigned long long)index, (unsigned long long)record->term, crc, committed->crc);
        return;
    }

    /* A node may have died just after committing, before the checks saw the commit. Remember the entry, which must
     * be committed eventually. */
    if (m != NULL)
        world_violated(world, "A11: an observer of n%u is shown entry %llu, which is not committed", m->i + 1,
                       (unsigned long long)index);
    *ITEM(truth->observed, index, uint32_t) = crc;
    if (index > truth->observed_last) truth->observed_last = index;
}

void checks_observer_gone(const struct member *m, struct world *world, log_position wanted, log_position oldest)
{
    const struct command_applied *applied = ITEM(world->truth->applied, wanted, struct command_applied);
    struct storage_status storage = {.base = UINT64_MAX}; /* the core hears of a compaction a little later */
    if (m != NULL && m->host.node->raft != NULL) storage_status_read(m->host.node->storage, &storage);
    bool kept = applied->there && applied->index > storage.base;

    if (oldest <= wanted || kept)
        world_violated(world, "A11: an observer hears that position %llu is gone, and %llu the oldest one",
                       (unsigned long long)wanted, (unsigned long long)oldest);
}

void checks_observed_all(struct world *world)
{
    if (world->truth->observed_last > world->truth->committed_last)
        world_violated(world, "A11: an observer was shown entry %llu, and %llu is the last one committed",
                       (unsigned long long)world->truth->observed_last,
                       (unsigned long long)world->truth->committed_last);
}

log_position checks_applied_last(const struct world *world)
{
    return world->truth->applied_last;
}

uint64_t checks_applied_time_ns(const struct world *world)
{
    return ITEM(world->truth->applied, world->truth->applied_last, struct command_applied)->time_ns;
}

void checks_events(struct member *m, log_position position, struct event_hashes events)
{
    struct command_applied *applied = ITEM(m->world->truth->applied, position, struct command_applied);
    if (applied->has_events && applied->events.of[0] != events.of[0])
        world_violated(
            m->world,
            "A8: n%u's state machine adds other events at position %llu than others did: is it deterministic?",
            m->i + 1, (unsigned long long)position);
    applied->has_events = true;
    applied->events = events;
}

const struct event_hashes *checks_events_of(const struct world *world, log_position position)
{
    const struct command_applied *applied = ITEM(world->truth->applied, position, struct command_applied);
    return applied->has_events ? &applied->events : NULL;
}

void checks_state(struct member *m, log_position position, struct lockstep_hash hash)
{
    struct command_applied *applied = ITEM(m->world->truth->applied, position, struct command_applied);
    if (position == 0) return;
    if (!applied->has_state) {
        applied->has_state = true;
        applied->state = hash;
    } else if (applied->state.low != hash.low || applied->state.high != hash.high) {
        world_violated(m->world,
                       "A8: n%u's state machine has another state after position %llu than others had: is it "
                       "deterministic?",
                       m->i + 1, (unsigned long long)position);
    }
}

void checks_snapshot(struct member *m, log_position position, int error)
{
    trace_event(&m->world->trace, m->world->now_ns, m->i, TRACE_SNAPSHOT, position, (uint64_t)(int64_t)error);
}

void checks_same(struct member *m, log_position position, uint64_t question_hash, uint64_t result_hash,
                 const char *does)
{
    uint64_t *seen = map_find(&m->world->truth->queries, trace_hash(question_hash, &position, sizeof position));
    if (*seen != 0 && *seen != result_hash)
        world_violated(m->world, "A8: n%u's state machine %s after position %llu differently than others did", m->i + 1,
                       does, (unsigned long long)position);
    *seen = result_hash;
}

static uint64_t *checks_find_crowded_key(struct world *world, uint64_t session, uint64_t seq)
{
    return map_find(&world->truth->crowded_keys, trace_hash(session, &seq, sizeof seq));
}

void checks_key_lacked_space(struct world *world, uint64_t session, uint64_t seq)
{
    *checks_find_crowded_key(world, session, seq) = true;
}

bool checks_key_may_lack_space(struct world *world, uint64_t session, uint64_t seq)
{
    return world->plan.evicts_keys || *checks_find_crowded_key(world, session, seq) != 0;
}

void checks_told(struct world *world, log_position position, raft_index index, uint64_t payload_hash, int32_t code,
                 const void *reply, size_t reply_bytes)
{
    struct truth *truth = world->truth;
    if (position == 0 || position > truth->applied_last)
        world_violated(world, "a client is told position %llu, which nobody has applied", (unsigned long long)position);

    const struct command_applied *applied = ITEM(truth->applied, position, struct command_applied);
    if (!applied->there || applied->payload_hash != payload_hash || applied->index != index)
        world_violated(world, "a client is told position %llu, which another command has",
                       (unsigned long long)position);
    if (applied->reply_hash != reply_hash_of(code == 0 ? LOCKSTEP_OK : LOCKSTEP_REJECT, code, reply, reply_bytes))
        world_violated(world, "a client is told another reply than the machine's at position %llu",
                       (unsigned long long)position);
}
