/* SPDX-License-Identifier: Apache-2.0 */
/* reads.c - queries: what each query has to wait for, and how fresh the state is that answers it.
 * Thread: loop. Owns: the table of queries, and three queues of waiting queries.
 *
 * Queries do not enter the log. Instead, a query obtains a "read index", a commit index that includes every command
 * acknowledged before the query arrived, and runs once that index is applied (Raft thesis 6.4). A leader may have been
 * deposed without knowing it, so the leader first confirms its leadership by a "round" of heartbeats, or by its lease.
 * A follower asks the leader for the index. A "ticket" is the number of such a request, shared by a batch of queries.
 *
 *   LINEARIZABLE ─(leader)──> ROUNDS ── a round or the lease confirms: index ─┐
 *   FOLLOWER ─┬──(leader)──>                                                  ├─> index committed here?
 *             └─(follower)─> INDEXES ── the leader was asked for an index ────┤    yes: answered once applied
 *   BOUNDED_STALE ── an index known recently enough, else as FOLLOWER ────────┤    no:  PARKED until then
 *   LOCAL ── min_index, or none ──────────────────────────────────────────────┘
 *
 * A query may only use a round, or a request for an index, that was sent after the query arrived. An earlier one could
 * miss a command that was acknowledged in between. So all queries of an iteration share one ticket, which is requested
 * after the iteration's messages were handled (R5).
 *
 * A read index covers everything that was acknowledged before the index was requested. So BOUNDED_STALE needs only this
 * node's clock: an index's age counts from the request, never from the answer.
 *
 * If a query can see the time, the leader may first commit a tick, which the read index then includes (M14, ticks.c).
 *
 * A query is "parked" if its index is not committed here yet. Such queries have their own queue, because they may wait
 * for a long time and must not delay the others. */
#include <string.h>
#include <sys/param.h>

#include "proto/api/methods.h"
#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/requests/requests.h"

#define NODE_READ_WAIT_NS (10000 * NODE_MS) /* for min_index, unless the query has its own timeout */
#define NODE_SERVES_NS    (1000 * NODE_MS)  /* a member with watchers asks for an index twice in this time */

enum node_query_state { NODE_QUERY_FREE, NODE_QUERY_WAITING, NODE_QUERY_CANCELLED, NODE_QUERY_RUNNING };

/* The state of one query, from its acceptance to its answer. An "era" ends whenever this node may have missed a
 * request for a skip promise; see node_reads_answer(). */
struct node_query_slot {
    uint64_t tag;
    uint64_t era;         /* node_era() when the query arrived */
    raft_index shows_max; /* the last entry that an answer may show in a later era */
    uint8_t origin;       /* the number of the peer that forwarded the query, or a NODE_ORIGIN_ */
    uint8_t state;        /* enum node_query_state */
    uint32_t next_free;
};

/* A query that waits in a queue. The bytes of the query follow this struct. */
struct node_read {
    uint64_t ticket;      /* the read round, or the request for an index, that this query joined; 0 = none yet */
    uint64_t asked_ns;    /* when that round or request began */
    uint64_t deadline_ns; /* the query fails if min_index is not committed here by then */
    struct query_record record;
    uint32_t query; /* slot in the table of queries; UINT32_MAX = this record is empty, skip it */
    uint32_t bytes;
    bool index_only; /* a follower asked for the committed index alone, there is no query to run */
    bool needs_time;
};

enum { NODE_READS_ROUNDS, NODE_READS_INDEXES, NODE_READS_PARKED, NODE_READ_QUEUES };

struct node_read_queue {
    uint8_t *bytes;                /* a ring of records: a struct node_read and its query. No record wraps around. */
    uint64_t head, tail, ticketed; /* positions in the ring; ticketed = the first record without a ticket */
    bool needs_time;               /* some record without a ticket does */
};

struct node_reads {
    struct node_query_slot *table; /* queries_max slots */
    uint32_t free;                 /* first free slot, UINT32_MAX = none */
    uint32_t taken;                /* slots that are not free */
    struct node_read_queue queues[NODE_READ_QUEUES];
    uint64_t index_ticket; /* ticket of the newest request for the leader's index */
    bool index_needs_time;
    /* When to repeat that request, because a message may be lost; UINT64_MAX = no request is open. */
    uint64_t index_due_ns;
    /* A state with this index applied shows all that was acknowledged before known_ns; 0 = no index is known. */
    raft_index known_index;
    uint64_t known_ns;
    uint64_t known_time_ns;   /* as known_ns, but only of reads that needed the time */
    raft_index parked_commit; /* the commit index when the parked queries were last checked */
    uint64_t parked_due_ns;   /* the earliest deadline of a parked query */
    /* Total size of the queries that are still parked. The queue also holds records of queries that have left it. */
    uint64_t parked_bytes;
    uint64_t serves_until_ns[RAFT_MEMBERS_MAX]; /* by peer: until when its last request for an index counts */
};

enum { INDEX_HEARTBEATS = 2 }; /* heartbeats without an answer before the leader is asked again */

static uint64_t reads_capacity(const struct requests *requests)
{
    return node_read_queue_bytes(requests->options.command_bytes_max);
}

uint32_t node_reads_waiting(const struct requests *requests)
{
    return requests->reads->taken;
}

/* Takes a slot from the free list, and returns its index. The caller has checked that one is free. */
static uint32_t read_slot_take(struct requests *requests, uint8_t origin, uint64_t tag)
{
    struct node_reads *r = requests->reads;
    uint32_t query = r->free;
    lk_assert(query < requests->options.queries_max);

    r->free = r->table[query].next_free;
    r->taken++;
    r->table[query] = (struct node_query_slot){.tag = tag,
                                               .era = node_era(&requests->replication),
                                               .shows_max = UINT64_MAX,
                                               .origin = origin,
                                               .state = NODE_QUERY_WAITING};
    return query;
}

static void read_slot_free(struct requests *requests, uint32_t query)
{
    lk_assert(requests->reads->table[query].state != NODE_QUERY_FREE); /* each query is answered only once */

    requests->reads->table[query].state = NODE_QUERY_FREE;
    requests->reads->table[query].next_free = requests->reads->free;
    requests->reads->free = query;
    requests->reads->taken--;
}

/* Frees the query's slot, and delivers the answer to its origin. */
static void read_settle(struct requests *requests, uint32_t query, const struct reply *answer)
{
    struct node_query_slot slot = requests->reads->table[query];
    read_slot_free(requests, query);

    if (slot.origin == NODE_ORIGIN_HERE)
        requests->owner.queried(requests->owner.context, slot.tag, answer);
    else if (slot.origin == NODE_ORIGIN_EVENTS)
        node_events_index(requests, answer);
    else if (slot.origin == NODE_ORIGIN_BACKUPS)
        node_backups_index(requests, slot.tag, answer);
    else
        node_forward_answer(requests, slot.origin, slot.tag, false, answer);
}

/* --- the queues --- */

/* The size of a record in a queue, padded so that the next record is aligned. */
static uint64_t read_record_bytes(uint32_t bytes)
{
    return (sizeof(struct node_read) + bytes + 7) & ~UINT64_C(7);
}

/* Append a record. A record never wraps: the unused bytes at the end of the memory are skipped by a record with query
 * UINT32_MAX, or by nothing if not even a record's head fits there. False: no space. */
static bool read_put(struct requests *requests, struct node_read_queue *q, const struct node_read *read,
                     const uint8_t *query)
{
    uint64_t capacity = reads_capacity(requests);
    uint64_t needed = read_record_bytes(read->bytes);
    uint64_t to_end = capacity - (q->tail & (capacity - 1));
    uint64_t skip = to_end < needed ? to_end : 0;
    if (needed > capacity || q->tail + skip + needed - q->head > capacity) return false;

    if (skip >= sizeof(struct node_read)) {
        struct node_read filler = {.query = UINT32_MAX, .bytes = (uint32_t)(skip - sizeof(struct node_read))};
        memcpy(q->bytes + (q->tail & (capacity - 1)), &filler, sizeof filler);
    }

    uint8_t *at = q->bytes + ((q->tail + skip) & (capacity - 1));
    memcpy(at, read, sizeof *read);

    /* memmove: parked_compact() moves records within the queue */
    if (read->bytes > 0) memmove(at + sizeof *read, query, read->bytes);
    q->tail += skip + needed;
    return true;
}

/* The first record at or after *position, without skipped ones; *position becomes the record's own. NULL: the tail is
 * reached. */
static struct node_read *read_queue_at(struct requests *requests, struct node_read_queue *q, uint64_t *position)
{
    uint64_t capacity = reads_capacity(requests);
    while (*position != q->tail) {
        uint64_t to_end = capacity - (*position & (capacity - 1));
        struct node_read *read = (struct node_read *)(void *)(q->bytes + (*position & (capacity - 1)));
        if (to_end < sizeof *read)
            *position += to_end;
        else if (read->query == UINT32_MAX)
            *position += read_record_bytes(read->bytes);
        else
            return read;
    }

    return NULL;
}

/* --- one query --- */

/* The last entry that the running state machine will apply without waiting for anybody. During an upgrade, that is
 * the last entry of the old version. Queries for later entries are parked, so the old version still answers the
 * others while its successor starts. */
static raft_index reads_limit(const struct requests *requests)
{
    const struct child *child = requests->machine->child;
    return child != NULL && child->end.index != 0 ? child->end.index - 1 : raft_commit_index(requests->raft);
}

/* Run a read whose index is known. If the index is not committed here yet, the read is parked: the state machine's
 * mailbox keeps its order, so the read would hold up all others there. Error: the mailbox or the queue is full. */
static int read_run(struct requests *requests, const struct node_read *read, const uint8_t *query)
{
    struct node_reads *r = requests->reads;

    if (read->record.min_index <= reads_limit(requests)) {
        int rc = node_queries_add(&requests->apply, read->query, &read->record, query, read->bytes);
        if (rc == 0) r->table[read->query].state = NODE_QUERY_RUNNING;
        return rc;
    }

    if (!read_put(requests, &r->queues[NODE_READS_PARKED], read, query)) return LOCKSTEP_EFULL;
    r->parked_bytes += read_record_bytes(read->bytes);
    if (read->deadline_ns < r->parked_due_ns) r->parked_due_ns = read->deadline_ns;
    return 0;
}

/* Continue a read with the index that the leader gave for the time read->asked_ns, or end it with an error. */
static void read_release(struct requests *requests, struct node_read *read, int error, raft_index index)
{
    struct node_reads *r = requests->reads;

    /* Remember the freshest index for BOUNDED_STALE queries, even if this query was cancelled. */
    if (error == 0 && read->asked_ns > r->known_ns) {
        r->known_ns = read->asked_ns;
        r->known_index = index;
    }
    if (error == 0 && read->needs_time && read->asked_ns > r->known_time_ns) r->known_time_ns = read->asked_ns;

    if (r->table[read->query].state == NODE_QUERY_CANCELLED) {
        read_slot_free(requests, read->query);
        return;
    }

    if (error == 0 && read->index_only) {
        read_settle(requests, read->query,
                    &(struct reply){.index = index, .leader_term = raft_current_term(requests->raft)});
        return;
    }

    /* If the era ends before the answer, only entries up to the read index are safe from a skip; see node_era(). */
    r->table[read->query].shows_max = r->table[read->query].era == node_era(&requests->replication) ? index : 0;
    if (read->record.min_index < index) read->record.min_index = index;
    if (error == 0) error = read_run(requests, read, (const uint8_t *)(read + 1));
    if (error == LOCKSTEP_EFULL) requests->counters.rejected_full++;
    if (error != 0) read_settle(requests, read->query, &(struct reply){.error = error});
}

/* Continues the queued reads up to ready_ticket with this index, and fails the others up to failed_ticket. */
static void queue_release(struct requests *requests, struct node_read_queue *q, uint64_t ready_ticket,
                          uint64_t failed_ticket, raft_index index)
{
    while (q->head != q->ticketed) {
        struct node_read *read = read_queue_at(requests, q, &q->head);
        if (read == NULL || q->head >= q->ticketed) break;

        bool ready = read->ticket != 0 && read->ticket <= ready_ticket;
        if (!ready && read->ticket > failed_ticket) break;

        int error = 0;
        if (!ready) {
            /* Redirect a linearizable query to the new leader. A follower read can be retried on this node. */
            bool other_leads = requests->leader != 0 && requests->leader != requests->identity.member_id;
            bool redirects = other_leads && q == &requests->reads->queues[NODE_READS_ROUNDS];
            error = redirects ? LOCKSTEP_ENOTLEADER : LOCKSTEP_EUNAVAILABLE;
        }

        q->head += read_record_bytes(read->bytes);
        read_release(requests, read, error, index);
    }

    if (q->head == q->tail) q->head = q->tail = q->ticketed = 0; /* so that few pages of the queue are used */
    node_queries_give(&requests->apply);
}

/* Whether a query runs the author's code, which can read the time. Workers' polls and the later steps of a service's
 * stream do not count: they recur for as long as a client waits, and would keep an idle cluster writing. */
static bool query_needs_time(const struct requests *requests, const struct node_query *query)
{
    if (!node_ticks_give_time(requests) || query->is_rehearsal) return false;
    if (query->kind == COMMAND_CALL) return query->consistency != NODE_BOUNDED_STALE;

    /* The rows of a managed state machine come from its author's tables(), which may leave out expired ones. */
    if (query->kind == KIND_LIST_ROWS) return !node_machine_status(&requests->apply)->has_entities;
    return query->kind == COMMAND_MACHINE || query->kind == KIND_READ;
}

/* Choose the queue that a query joins first. NODE_READ_QUEUES: none, the query only waits for its min_index and
 * *ret_index. */
static int queue_choose(const struct requests *requests, const struct node_query *query, uint64_t now_ns,
                        unsigned *ret_queue, raft_index *ret_index)
{
    const struct node_reads *r = requests->reads;
    bool leads = raft_is_leader(requests->raft);
    uint64_t known_ns = query_needs_time(requests, query) ? r->known_time_ns : r->known_ns;
    *ret_queue = leads ? NODE_READS_ROUNDS : NODE_READS_INDEXES;
    *ret_index = 0;

    switch (query->consistency) {
    case NODE_LINEARIZABLE:
        if (leads) return 0;
        return requests->leader != 0 ? LOCKSTEP_ENOTLEADER : LOCKSTEP_EUNAVAILABLE;
    case NODE_LOCAL: *ret_queue = NODE_READ_QUEUES; return 0;
    case NODE_BOUNDED_STALE:
        if (known_ns != 0 && now_ns - known_ns <= query->max_staleness_ns) {
            *ret_queue = NODE_READ_QUEUES;
            *ret_index = r->known_index;
            return 0;
        }
        break;
    case NODE_FOLLOWER: break;
    }
    return leads || requests->leader != 0 ? 0 : LOCKSTEP_EUNAVAILABLE;
}

/* Accepts a query, or with index_only a request for a read index. After an error, no answer will follow. */
static int query_take(struct requests *requests, const struct node_query *query, bool index_only, bool needs_time,
                      uint8_t origin, uint64_t tag)
{
    struct node_reads *r = requests->reads;
    if (!node_is_operational(requests)) return LOCKSTEP_EUNAVAILABLE;
    if (query->query_bytes > replication_command_bytes_max(&requests->replication)) return LOCKSTEP_ETOOBIG;

    /* I6: even a local read can send a client to the original, because the shard map has addresses. */
    if (replication_may_be_copy(&requests->replication)) return LOCKSTEP_EUNAVAILABLE;
    if (node_incarnations_wait(&requests->replication)) return LOCKSTEP_EUNAVAILABLE;

    /* An index from another cluster, or from before a restore, means nothing in this log. */
    bool checks_cluster = query->min_index != 0 && query->cluster_id != 0;
    if (checks_cluster && query->cluster_id != replication_cluster_id(&requests->replication))
        return LOCKSTEP_ENOTFOUND;

    /* D9: only a local query makes no promise that another replica would give the same answer. */
    if (requests->rejects_calls && query->consistency != NODE_LOCAL) return LOCKSTEP_EUNAVAILABLE;

    uint64_t now_ns = node_clock_ns(requests);
    unsigned queue;
    raft_index index;
    int rc = queue_choose(requests, query, now_ns, &queue, &index);
    if (rc != 0) return rc;
    if (apply_machine_refuses(&requests->apply)) return LOCKSTEP_EUNAVAILABLE; /* X4: a follower gets no index either */

    if (r->free == UINT32_MAX) {
        requests->counters.rejected_full++;
        return LOCKSTEP_EFULL;
    }

    /* Until a replica has applied the recovery, it is not fenced, and its map may lead to the original of a copy
     * (SH14). */
    const struct storage_configuration *known = node_configuration_latest_or_joined(&requests->replication);
    if (query->kind == KIND_GET_MAP && known->configuration.incarnation > 1) index = MAX(index, known->index);

    struct node_read read = {
        .record = {.kind = query->kind,
                   .min_index = query->min_index > index ? query->min_index : index,
                   .caller = query->caller,
                   .deadline_ns = query->timeout_ns != 0 ? now_ns + query->timeout_ns : 0},
        .deadline_ns = now_ns + (query->timeout_ns != 0 ? query->timeout_ns : NODE_READ_WAIT_NS),
        .query = read_slot_take(requests, origin, tag),
        .bytes = query->query_bytes,
        .index_only = index_only,
        .needs_time = needs_time,
    };
    if (query->client != NULL)
        memcpy(read.record.client, query->client, strnlen(query->client, sizeof read.record.client - 1));

    if (query->is_rehearsal) {
        read.record.is_rehearsal = true;
        read.record.is_quarantined = query->is_quarantined;
        read.record.rehearsal.session = query->session;
        read.record.rehearsal.seq = query->seq;
        if (key_sharing_includes(node_keys_sharing(&requests->replication), query->client))
            read.record.rehearsal.shared_key = query->shared_key;
        read.record.rehearsal.time_ns = node_majority_time(&requests->replication).reached_ns;
    }

    if (queue == NODE_READ_QUEUES) {
        rc = read_run(requests, &read, query->query);
    } else if (read_put(requests, &r->queues[queue], &read, query->query)) {
        r->queues[queue].needs_time |= needs_time;
    } else {
        rc = LOCKSTEP_EFULL;
    }

    if (rc == LOCKSTEP_EFULL) requests->counters.rejected_full++;
    if (rc != 0)
        read_slot_free(requests, read.query);
    else if (query->ret_place != NULL)
        *query->ret_place = read.query;
    return rc;
}

int node_query_from(struct requests *requests, const struct node_query *query, uint8_t origin, uint64_t tag)
{
    return query_take(requests, query, false, query_needs_time(requests, query), origin, tag);
}

int node_index_from(struct requests *requests, uint8_t origin, uint64_t tag, bool needs_time)
{
    /* A peer's request must be served by the leader itself, and is never passed on. */
    const struct node_query query = {.consistency = origin < RAFT_MEMBERS_MAX ? NODE_LINEARIZABLE : NODE_FOLLOWER};
    if (origin < RAFT_MEMBERS_MAX) requests->reads->serves_until_ns[origin] = requests->now_ns + NODE_SERVES_NS;
    return query_take(requests, &query, true, needs_time, origin, tag);
}

bool node_peer_serves_reads(const struct requests *requests, unsigned peer)
{
    return requests->now_ns < requests->reads->serves_until_ns[peer];
}

/* --- the step --- */

/* Requests one ticket from the core for all linearizable reads that have arrived since the last iteration. */
void node_read_round_step(struct requests *requests)
{
    struct node_read_queue *q = &requests->reads->queues[NODE_READS_ROUNDS];
    if (node_ticks_hold_reads(requests, q->needs_time)) return;

    struct node_read *read = read_queue_at(requests, q, &q->ticketed);
    if (read == NULL) return;

    /* Read the clock after the reads arrived: a lease that is valid now was valid when they arrived. */
    struct raft_event event = {.type = RAFT_EVENT_READ, .now_ns = node_clock_ns(requests)};
    const struct raft_result result = node_step(&requests->replication, event);
    if (result.error == LOCKSTEP_EFULL) return; /* the next iteration asks again */

    q->needs_time = false;
    for (; read != NULL; read = read_queue_at(requests, q, &q->ticketed)) {
        /* Without leadership there is no ticket. Ticket 0 is released below as failed, with all reads before it. */
        read->ticket = result.error == 0 ? result.read_ticket : 0;
        read->asked_ns = event.now_ns;
        q->ticketed += read_record_bytes(read->bytes);
    }

    if (result.error != 0) queue_release(requests, q, 0, UINT64_MAX, 0);
}

void node_reads_release(struct requests *requests, uint64_t ready_ticket, uint64_t failed_ticket, raft_index index)
{
    queue_release(requests, &requests->reads->queues[NODE_READS_ROUNDS], ready_ticket, failed_ticket, index);
}

/* Ask the leader for an index. Only one question is open at a time; reads that arrive meanwhile share the next one. */
static void ask_index(struct requests *requests)
{
    struct node_reads *r = requests->reads;
    struct node_read_queue *q = &r->queues[NODE_READS_INDEXES];
    if (requests->now_ns >= r->index_due_ns) { /* the question or the answer may be lost */
        r->index_due_ns = requests->now_ns + INDEX_HEARTBEATS * requests->options.heartbeat_ns;
        (void)node_forward_index(requests, r->index_ticket, r->index_needs_time);
    }

    struct node_read *read = read_queue_at(requests, q, &q->ticketed);
    if (read == NULL || r->index_due_ns != UINT64_MAX) return;

    /* New reads cannot use an open request, which was sent before they arrived (R5). */
    uint64_t ticket = r->index_ticket + 1;
    uint64_t now_ns = node_clock_ns(requests);
    bool may_ask = !raft_is_leader(requests->raft) && !requests->stopping;
    int rc = may_ask ? node_forward_index(requests, ticket, q->needs_time) : LOCKSTEP_EUNAVAILABLE;
    if (rc == LOCKSTEP_EFULL) return; /* the next iteration tries again */

    r->index_ticket = ticket;
    r->index_needs_time = q->needs_time;
    q->needs_time = false;
    if (rc == 0) r->index_due_ns = now_ns + INDEX_HEARTBEATS * requests->options.heartbeat_ns;
    for (; read != NULL; read = read_queue_at(requests, q, &q->ticketed)) {
        read->ticket = ticket;
        read->asked_ns = now_ns;
        q->ticketed += read_record_bytes(read->bytes);
    }

    if (rc != 0) queue_release(requests, q, 0, ticket, 0);
}

void node_reads_index(struct requests *requests, uint64_t ticket, int error, raft_index index, raft_term term)
{
    struct node_reads *r = requests->reads;
    if (ticket != r->index_ticket || r->index_due_ns == UINT64_MAX) return; /* answered before */
    r->index_due_ns = UINT64_MAX;

    /* The answer also tells us the commit index, so the reads need not wait for the next heartbeat. */
    const struct raft_event event = {.type = RAFT_EVENT_COMMITTED, .as.committed = {.index = index, .term = term}};
    if (error == 0) node_step(&requests->replication, event);
    queue_release(requests, &r->queues[NODE_READS_INDEXES], error == 0 ? ticket : 0, ticket, index);
}

/* Close the gaps of reads that ended before older ones, so that a read that waits long occupies only its own bytes. */
static void parked_compact(struct requests *requests)
{
    struct node_read_queue *q = &requests->reads->queues[NODE_READS_PARKED];
    struct node_read_queue old = *q;
    q->tail = q->head;

    for (;;) {
        struct node_read *read = read_queue_at(requests, &old, &old.head);
        if (read == NULL) return;

        const struct node_read kept = *read;
        bool put = read_put(requests, q, &kept, (const uint8_t *)(read + 1)); /* a record only moves towards the head */
        lk_assert(put);
        old.head += read_record_bytes(kept.bytes);
    }
}

/* Go through the parked reads: run those whose index is committed, end those whose deadline has passed, and free
 * cancelled ones. If the state machine's mailbox is full, that read and all after it stay. */
static void reads_unpark(struct requests *requests)
{
    struct node_reads *r = requests->reads;
    struct node_read_queue *q = &r->queues[NODE_READS_PARKED];
    raft_index commit = reads_limit(requests);
    bool too_late = requests->now_ns >= r->parked_due_ns;

    /* Scan the queue only if something may have changed for a parked query. */
    if (commit == r->parked_commit && !too_late && !requests->stopping) return;

    r->parked_commit = commit;
    r->parked_due_ns = UINT64_MAX;

    uint64_t at = q->head;
    for (;;) {
        struct node_read *read = read_queue_at(requests, q, &at);
        if (read == NULL) break;
        at += read_record_bytes(read->bytes);

        int error = 0;
        if (requests->stopping)
            error = LOCKSTEP_EUNAVAILABLE;
        else if (requests->now_ns >= read->deadline_ns)
            error = LOCKSTEP_ETIMEDOUT;

        bool cancelled = r->table[read->query].state == NODE_QUERY_CANCELLED;
        if (!cancelled && error == 0 && read->record.min_index > commit) {
            if (read->deadline_ns < r->parked_due_ns) r->parked_due_ns = read->deadline_ns;
            continue;
        }

        if (!cancelled && error == 0) error = read_run(requests, read, (const uint8_t *)(read + 1));
        if (error == LOCKSTEP_EFULL) { /* the mailbox is full: the machine's next answers start an iteration */
            r->parked_commit = 0;      /* forces another pass */
            r->parked_due_ns = read->deadline_ns < r->parked_due_ns ? read->deadline_ns : r->parked_due_ns;
            break;
        }

        if (cancelled)
            read_slot_free(requests, read->query);
        else if (error != 0)
            read_settle(requests, read->query, &(struct reply){.error = error});

        read->query = UINT32_MAX; /* read_queue_at() skips the record from now on */
        lk_assert(r->parked_bytes >= read_record_bytes(read->bytes));
        r->parked_bytes -= read_record_bytes(read->bytes);
    }

    /* Drop finished records at the head, and compact once the gaps take up half of the queue. */
    (void)read_queue_at(requests, q, &q->head);
    if (q->tail - q->head > r->parked_bytes + reads_capacity(requests) / 2) parked_compact(requests);
    node_queries_give(&requests->apply);
}

void node_reads_step(struct requests *requests)
{
    reads_unpark(requests);
    ask_index(requests);
}

static uint64_t reads_deadline_ns(const struct requests *requests)
{
    const struct node_reads *r = requests->reads;
    return r->index_due_ns < r->parked_due_ns ? r->index_due_ns : r->parked_due_ns;
}

void node_reads_answer(struct requests *requests, uint32_t tag, const struct reply *answer)
{
    lk_assert(tag < requests->options.queries_max);
    const struct node_query_slot *slot = &requests->reads->table[tag];
    lk_assert(slot->state == NODE_QUERY_RUNNING);

    if (answer->is_partial) {
        if (slot->origin == NODE_ORIGIN_HERE && requests->owner.query_chunk != NULL)
            requests->owner.query_chunk(requests->owner.context, slot->tag, answer);
        return;
    }

    /* In a new era, this replica may have applied a command that the leader has skipped without our promise (X5).
     * The answer must not reveal that command. */
    bool shows_too_much = slot->era != node_era(&requests->replication) && answer->index > slot->shows_max;
    read_settle(requests, tag, shows_too_much ? &(struct reply){.error = LOCKSTEP_EUNAVAILABLE} : answer);
}

/* Cancels the query in slot `place`. Returns true if no answer will follow. A query that the state machine already
 * has is only marked as abandoned, and is still answered. */
bool node_reads_cancel(struct requests *requests, uint32_t place, uint8_t origin, uint64_t tag)
{
    struct node_reads *r = requests->reads;
    struct node_query_slot *slot = &r->table[place];

    /* The query may have been answered, and its slot reused, before the cancellation arrived. */
    if (slot->origin != origin || slot->tag != tag) return false;

    if (slot->state == NODE_QUERY_RUNNING) node_queries_abandon(&requests->apply, place);
    if (slot->state != NODE_QUERY_WAITING) return false;

    slot->state = NODE_QUERY_CANCELLED; /* freed when its queue reaches it; for a parked query, in the next iteration */
    r->parked_due_ns = 0;
    return true;
}

static int reads_open(struct requests *requests)
{
    struct node_reads *r = requests->reads;
    r->table = node_alloc(&requests->common, requests->options.queries_max * sizeof *r->table);
    if (r->table == NULL) return LOCKSTEP_ENOMEM;

    for (uint32_t i = 0; i < requests->options.queries_max; i++)
        r->table[i].next_free = i + 1 < requests->options.queries_max ? i + 1 : UINT32_MAX;
    r->parked_due_ns = r->index_due_ns = UINT64_MAX;

    uint8_t *bytes = node_reserve(&requests->common, NODE_READ_QUEUES * reads_capacity(requests));
    if (bytes == NULL) return LOCKSTEP_ENOMEM;
    for (unsigned i = 0; i < NODE_READ_QUEUES; i++) r->queues[i].bytes = bytes + i * reads_capacity(requests);
    return 0;
}

const struct requests_module node_reads_module = {NODE_STATE(reads), .open = reads_open,
                                                  .deadline_ns = reads_deadline_ns};
