/* SPDX-License-Identifier: Apache-2.0 */
/* observers.c - processes that follow a node's committed commands, with clients/c/tail_reader.h over simulated links.
 * Observers dial any node of their host, pause, are lapped and are killed. The next process continues after the last
 * saved command, or elsewhere. A11: observers get the committed commands in order, each once. They save the cluster's
 * id with the position, and start over when the cluster begins a new incarnation.
 *
 *   DISCONNECTED -> CONNECTING [dial] -> FOLLOWING [granted] -> DISCONNECTED [ended]
 *   A killed observer returns to DISCONNECTED, as another process.
 *
 * An observer reads entries directly from the node's *ring*, a circular buffer in shared memory. The node never
 * waits for an observer, so a slow one is *lapped*: the entries that it needs are overwritten, and it has to ask the
 * node to read them from the log. */
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/assert.h"
#include "clients/c/tail_reader.h"
#include "server/node/layers.h"
#include "kit/sim/world.h"

enum { RETRY_MS = 100, FAULT_ONE_IN = 300 };

enum observer_state { DISCONNECTED, CONNECTING, FOLLOWING };

struct observer {
    struct world *world;
    unsigned k, host;
    enum observer_state state;
    uint64_t due_ns, paused_until_ns;
    uint64_t slow_ns_max; /* between two looks */
    struct local_link *link;
    unsigned connection;
    unsigned node;   /* the dialled node */
    uint64_t starts; /* that node's member.starts at the dial */
    uint64_t cluster_id;
    unsigned cluster_incarnation; /* world.incarnations at the dial */
    raft_member member;
    struct tail_reader reader;
    uint64_t lapped;        /* the reader's laps that are already counted */
    bool asking;            /* a request for entries from the log is outstanding */
    size_t packet_bytes;    /* size of the answer; 0 = no answer yet */
    log_position next;      /* the position that must come next; 0 = any */
    uint64_t next_id;       /* the id of the cluster to which `next` belongs; 0 = any */
    log_position handed[2]; /* the first and last position handed out in this step; 0 = none */
    uint8_t packet[LOCAL_ANSWER_BYTES_MAX];
};

struct observers {
    struct observer all[SIM_OBSERVERS_MAX];
};

static unsigned observer_end_of(const struct observer *o)
{
    return SIM_NODES_MAX + o->k;
}

static struct member *observer_member(const struct observer *o)
{
    return &o->world->members[o->node];
}

/* Whether the dialled process still runs. */
static bool is_alive(const struct observer *o)
{
    return observer_member(o)->host.node != NULL && observer_member(o)->starts == o->starts;
}

static void observer_note(struct observer *o, enum trace_kind what, uint64_t number)
{
    trace_event(&o->world->trace, o->world->now_ns, o->node, what, o->k, number);
}

/* --- callbacks of the local link ---------------------------------------------------------------------------------- */

static void woken(void *context)
{
    (void)context; /* the observer's step follows anyway */
}

static int judge(void *context, unsigned connection, const struct local_handshake *handshake,
                 struct local_reply *ret_reply, struct local_grant *ret_grant)
{
    (void)context, (void)connection, (void)handshake, (void)ret_reply, (void)ret_grant;
    lk_unreachable(); /* an observer does not listen */
}

static int granted(void *context, unsigned connection, const struct local_reply *reply, const struct local_grant *grant)
{
    struct observer *o = context;
    lk_assert(o->state == CONNECTING && connection == o->connection);
    int rc = tail_reader_attach(&o->reader, reply, grant->ring_fd, grant->page_fd);
    close(grant->ring_fd);
    close(grant->page_fd);
    if (rc != 0 || reply->member_id != o->member || reply->cluster_id != o->cluster_id)
        world_violated(o->world, "A11: an observer is granted what is not n%u's ring: error %d", o->node + 1, rc);

    o->state = FOLLOWING;
    o->next_id = o->cluster_id;
    return 0;
}

static int packet(void *context, unsigned connection, const uint8_t *bytes, size_t count)
{
    struct observer *o = context;
    if (!o->asking || o->packet_bytes != 0)
        world_violated(o->world, "A11: n%u tells an observer what it did not ask for", o->node + 1);

    lk_assert(connection == o->connection && count <= sizeof o->packet);
    memcpy(o->packet, bytes, count);
    o->packet_bytes = count;
    return 0;
}

static void observer_disconnect(struct observer *o)
{
    tail_reader_detach(&o->reader);
    o->state = DISCONNECTED;
    o->asking = false;
    o->packet_bytes = 0;
    o->due_ns = o->world->now_ns + RETRY_MS * SIM_MS;
}

static void observer_ended(void *context, unsigned connection, const char *why)
{
    struct observer *o = context;
    (void)why;
    lk_assert(connection == o->connection);
    observer_disconnect(o);
}

static uint64_t clock_of(const void *context)
{
    return ((const struct observer *)context)->world->now_ns;
}

/* --- an observer's process --- */

/* Start a new process. from = 0: begin with the next committed command. cluster_id = 0: follow any cluster. */
static void observer_start(struct observer *o, log_position from, uint64_t cluster_id)
{
    struct world *world = o->world;
    int rc = tail_reader_open(&o->reader, from);
    lk_assert(rc == 0);

    o->link = sim_link_open(world->links, observer_end_of(o), o->host, clock_of, o);
    const struct local_link_owner owner = {
        .context = o, .wake = woken, .judge = judge, .granted = granted, .packet = packet, .ended = observer_ended};
    o->link->ops->attach(o->link, &owner);

    o->lapped = 0;
    o->next = from;
    o->next_id = cluster_id;
    observer_disconnect(o);
}

static void observer_exit(struct observer *o)
{
    o->link->ops->close(o->link);
    tail_reader_close(&o->reader);
}

/* Kill the observer. The next process continues from the saved position, which may lag, or begins elsewhere. */
static void observer_kill(struct observer *o)
{
    struct random *random = &o->world->random;
    log_position applied = checks_applied_last(o->world), from = o->next;
    uint64_t cluster_id = o->next_id;
    observer_note(o, TRACE_OBSERVER_KILL, from);
    observer_exit(o);

    switch (random_below(random, 8)) {
    case 0:
        from = LOCKSTEP_TAIL_NOW;
        cluster_id = 0;
        break;
    case 1:
        from = 1;
        cluster_id = 0;
        break;
    case 2:
        from = 1 + random_below(random, applied + 4); /* may be a future position */
        cluster_id = 0;
        break;
    case 3: from -= random_below(random, from < 16 ? from + 1 : 16); break; /* the saved position lags */
    default: break;
    }

    observer_start(o, from, cluster_id);
    o->due_ns = o->world->now_ns + random_below(random, SIM_S);
}

static void observer_pause(struct observer *o)
{
    uint64_t ns = random_between(&o->world->random, SIM_MS, o->world->plan.fault_length_ns_max);
    observer_note(o, TRACE_OBSERVER_PAUSE, ns / SIM_MS);
    o->paused_until_ns = o->due_ns = o->world->now_ns + ns;
}

/* Sometimes inject a fault. Returns true if the observer was killed or paused. */
static bool observer_inject_fault(struct observer *o)
{
    struct world *world = o->world;
    if (!world->faults_on || !random_chance(&world->random, 1, FAULT_ONE_IN)) return false;
    switch (random_below(&world->random, 4)) {
    case 0: observer_kill(o); return true;
    case 1: sim_link_hang_up(world->links, observer_end_of(o), o->node); return false;
    default: observer_pause(o); return true;
    }
}

static bool observer_can_dial(const struct observer *o, const struct member *m)
{
    if (m->i >= o->world->plan.nodes || o->world->plan.host[m->i] != o->host) return false;
    if (m->host.node == NULL || !m->host.node->operational) return false;
    /* After the faults end, an observer dials only members that are not given up. */
    return o->world->faults_on || (!m->given_up && checks_role(o->world, m->i) != 0);
}

/* Connect to a random node of the observer's host, or schedule another attempt. */
static void observer_dial(struct observer *o)
{
    struct world *world = o->world;
    unsigned first = (unsigned)random_below(&world->random, world->plan.nodes);
    o->due_ns = world->now_ns + RETRY_MS * SIM_MS;

    for (unsigned n = 0; n < world->plan.nodes; n++) {
        struct member *m = &world->members[(first + n) % world->plan.nodes];
        if (!observer_can_dial(o, m)) continue;

        o->node = m->i;
        o->starts = m->starts;
        o->cluster_id = node_cluster_id(m->host.node);
        o->cluster_incarnation = world->incarnations;
        if (o->next_id != 0 && o->next_id != o->cluster_id) { /* a real tail ends here and is restarted */
            observer_note(o, TRACE_OBSERVER_AGAIN, o->next);
            observer_exit(o);
            observer_start(o, 1, 0);
            return;
        }

        o->member = m->host.node->identity.member_id;
        const struct local_handshake handshake = {
            .kind = LOCAL_OBSERVER, .cluster_id = o->cluster_id, .wanted_id = o->member};
        if (o->link->ops->dial(o->link, &handshake, &o->connection) != 0) return;
        o->state = CONNECTING;
        o->due_ns = SIM_NEVER;
        return;
    }
}

/* --- reading --- */

/* The reader has failed. The only acceptable reason is that the wanted position was compacted. */
static void observer_stopped(struct observer *o)
{
    struct world *world = o->world;
    log_position oldest = o->reader.oldest_position;
    if (o->reader.error != LOCKSTEP_EGONE)
        world_violated(world, "A11: an observer of n%u cannot continue: error %d: %s", o->node + 1, o->reader.error,
                       o->reader.why);

    checks_observer_gone(is_alive(o) ? observer_member(o) : NULL, world, o->next, oldest);
    observer_note(o, TRACE_OBSERVER_GONE, oldest);
    observer_exit(o);
    observer_start(o, oldest, o->next_id); /* like an observer that has loaded a snapshot */
}

/* Take the commands that the reader has ready, and check that they are consecutive and committed. */
static void observer_check_records(struct observer *o)
{
    struct lockstep_tail_record record;
    struct world *world = o->world;
    o->handed[0] = 0;
    while (tail_reader_record(&o->reader, &record)) {
        if (o->next != 0 && record.position != o->next)
            world_violated(world, "A11: an observer of n%u is handed position %llu instead of %llu", o->node + 1,
                           (unsigned long long)record.position, (unsigned long long)o->next);

        /* A dead process's ring may still show an older incarnation, which the checks have forgotten. */
        if (o->cluster_incarnation == world->incarnations)
            checks_observed(is_alive(o) ? observer_member(o) : NULL, world, &record, o->reader.base.crc);

        if (o->handed[0] == 0) o->handed[0] = record.position;
        o->handed[1] = record.position;
        o->next = record.position + 1;
        world->memory.observed++;
    }

    if (o->handed[0] != 0)
        trace_event(&world->trace, world->now_ns, o->node, TRACE_OBSERVED, o->k, o->handed[0], o->handed[1],
                    o->reader.base.index, o->reader.base.crc);
    world->memory.observers_lapped += o->reader.lapped_count - o->lapped;
    o->lapped = o->reader.lapped_count;
}

/* Poll the reader once, and hand out the new commands. */
static void observer_follow(struct observer *o)
{
    struct world *world = o->world;
    struct local_ask question;
    enum tail_move move;

    tail_reader_wake(&o->reader);
    if (!o->asking) {
        move = tail_reader_pull(&o->reader, &question);
    } else if (o->packet_bytes != 0) {
        o->asking = false;
        move = tail_reader_take_answer(&o->reader, o->packet, o->packet_bytes, &question);
        o->packet_bytes = 0;
        world->memory.observers_told++;
    } else { /* a doorbell came before the answer */
        o->due_ns = SIM_NEVER;
        return;
    }

    if (move == TAIL_MOVED) observer_check_records(o);
    if (o->reader.error != 0) {
        observer_stopped(o);
        return;
    }

    o->due_ns = world->now_ns + random_between(&world->random, SIM_US, o->slow_ns_max);
    if (move == TAIL_ASK) {
        uint8_t bytes[LOCAL_ASK_BYTES];
        local_ask_write(&question, bytes);
        o->asking = true;
        (void)o->link->ops->send(o->link, o->connection, bytes, sizeof bytes); /* on failure, a hang-up follows */
        o->due_ns = SIM_NEVER;
    }
    if (move == TAIL_NOTHING && tail_reader_sleep(&o->reader)) o->due_ns = SIM_NEVER; /* sleep until a doorbell (S7) */
}

static void observer_step(struct observer *o)
{
    struct world *world = o->world;
    o->due_ns = SIM_NEVER;
    sim_link_work(world->links, observer_end_of(o));
    if (observer_inject_fault(o)) return;

    switch (o->state) {
    case DISCONNECTED:
        if (o->due_ns == SIM_NEVER) observer_dial(o); /* otherwise the connection has just ended */
        break;
    case CONNECTING: o->due_ns = SIM_NEVER; break;
    case FOLLOWING: observer_follow(o); break;
    }
}

/* --- calls from the world ----------------------------------------------------------------------------------------- */

void observers_open(struct world *world)
{
    world->observers = calloc(1, sizeof *world->observers);
    lk_assert(world->observers != NULL);
    for (unsigned k = 0; k < world->plan.observers; k++) {
        struct observer *o = &world->observers->all[k];
        o->world = world;
        o->k = k;
        o->host = world->plan.host[random_below(&world->random, world->plan.nodes)];
        o->slow_ns_max = random_between(&world->random, 2 * SIM_US, world->plan.observer_ns_max);
        observer_start(o, random_below(&world->random, 2), 0);
    }
}

void observers_close(struct world *world)
{
    for (unsigned k = 0; k < world->plan.observers; k++) observer_exit(&world->observers->all[k]);
    free(world->observers);
}

static uint64_t observer_next_ns(const struct observer *o)
{
    uint64_t news_ns = sim_link_first_ns(o->world->links, observer_end_of(o));
    uint64_t due_ns = news_ns < o->due_ns ? news_ns : o->due_ns;
    return due_ns < o->paused_until_ns ? o->paused_until_ns : due_ns;
}

uint64_t observers_next_ns(const struct world *world)
{
    uint64_t first_ns = SIM_NEVER;
    for (unsigned k = 0; k < world->plan.observers; k++) {
        uint64_t ns = observer_next_ns(&world->observers->all[k]);
        if (ns < first_ns) first_ns = ns;
    }
    return first_ns;
}

void observers_work(struct world *world)
{
    for (unsigned k = 0; k < world->plan.observers; k++)
        if (observer_next_ns(&world->observers->all[k]) <= world->now_ns) observer_step(&world->observers->all[k]);
}

static bool observer_is_caught_up(const struct observer *o)
{
    const struct member *m = observer_member(o);
    if (o->state == FOLLOWING && is_alive(o)) {
        bool excused = m->given_up || checks_role(o->world, m->i) == 0;
        return excused || o->reader.next_index > checks_committed(o->world);
    }
    for (unsigned i = 0; i < o->world->plan.nodes; i++)
        if (observer_can_dial(o, &o->world->members[i])) return false;
    return true; /* the observer has no node to follow */
}

bool observers_are_caught_up(const struct world *world)
{
    for (unsigned k = 0; k < world->plan.observers; k++)
        if (!observer_is_caught_up(&world->observers->all[k])) return false;
    return true;
}
