/* SPDX-License-Identifier: Apache-2.0 */
/* install.c - a follower that lags behind the leader's log takes the leader's snapshot in place of its own log.
 * Thread: loop, except node_install_read(). Owns: the running install.
 *
 *   each piece  the log thread stores the piece ──> acked to the leader
 *   all pieces  the thread "snapshots" reads them into a new machine ──> the core agrees ──> the old machine halts
 *               ──> one transaction replaces the log ──> ring, core and machine continue after the snapshot
 *
 * - Until the core agrees, the node works as if no snapshot had come. A restart keeps the pieces that are stored (T40).
 * - A snapshot replaces the log only after a machine has read it completely and its hash was right. */
#include "server/node/install.h"

#include <stdio.h>
#include <string.h>

#include "server/node/configurations.h"
#include "server/node/proposals.h"
#include "server/node/snapshots.h"

/* How far the installation of the leader's snapshot has come. */
enum node_install_step {
    /* Pieces of the snapshot may arrive. They are stored beside the log, and the node works as usual. */
    NODE_INSTALL_NONE,
    /* All pieces are stored. The thread "snapshots" reads them into a new machine state. */
    NODE_INSTALL_READING,
    NODE_INSTALL_READ, /* The reading has ended, successfully or not. */
    /* The core has agreed to the snapshot. The node takes no more blocks, and the machine stops applying. */
    NODE_INSTALL_HALTING,
    NODE_INSTALL_STORING, /* The log thread replaces the log by the snapshot. */
};

struct node_install {
    /* enum node_install_step. The loop changes it, except READING -> READ: that is a release store of the thread
     * "snapshots". */
    _Atomic int step;
    bool storing;                  /* a piece is being written to the disk; the leader gets the ack afterwards */
    struct raft_snapshot snapshot; /* the snapshot that the newest piece belongs to */
    uint64_t piece_ns;             /* when the newest piece arrived */
    struct runner_state *state;
    int error;
    char why[NODE_WHY_BYTES_MAX];
};

static int install_step(const struct node *node)
{
    return atomic_load_explicit(&node->install->step, memory_order_acquire); /* pairs with snapshots' release */
}

static void install_step_set(struct node *node, enum node_install_step step)
{
    atomic_store_explicit(&node->install->step, step, memory_order_release); /* pairs with snapshots' acquire */
}

static struct storage_snapshot for_storage(const struct raft_snapshot *from)
{
    return (struct storage_snapshot){.base = {.index = from->index,
                                              .term = from->term,
                                              .crc = from->block_crc,
                                              .next_position = from->next_position,
                                              .time_ns = from->time_ns},
                                     .bytes = from->bytes,
                                     .checksum = from->checksum};
}

static bool install_holds(const struct storage_incoming *held, const struct raft_snapshot *snapshot)
{
    return held->snapshot.base.index == snapshot->index && held->snapshot.base.term == snapshot->term &&
           held->snapshot.base.crc == snapshot->block_crc && held->snapshot.checksum == snapshot->checksum &&
           held->snapshot.bytes == snapshot->bytes;
}

/* Tell the leader how much of its snapshot is durable here. */
static void install_answer(struct node *node, const struct storage_incoming *held)
{
    struct raft_event event = {.type = RAFT_EVENT_INSTALL_STORED, .now_ns = node->now_ns};
    struct raft_result result;
    event.as.install_stored.index = node->install->snapshot.index;
    event.as.install_stored.checksum = node->install->snapshot.checksum;
    event.as.install_stored.offset = install_holds(held, &node->install->snapshot) ? held->offset : 0;
    node_step(node, &event, &result);
}

static void install_read_begin(struct node *node)
{
    node->install->error = 0;
    install_step_set(node, NODE_INSTALL_READING);
    node_wake(node, NODE_SNAPSHOTS);
}

void node_install_piece(struct node *node, const struct raft_message *message, const uint8_t *bytes, size_t count)
{
    struct node_install *install = node->install;
    const struct raft_install *m = &message->as.install;
    struct storage_incoming held;
    if (count > m->snapshot.bytes - m->offset) {
        node->counters.frames_refused++;
        return;
    }
    if (!storage_incoming(node->storage, &held)) return; /* another piece is being stored; its ack comes first */
    if (install_step(node) != NODE_INSTALL_NONE && !install_holds(&held, &m->snapshot))
        return; /* one install at a time */
    if (install->snapshot.index != m->snapshot.index || install->snapshot.checksum != m->snapshot.checksum)
        node_log(node, NODE_LOG_INFO, "install: index=%llu bytes=%llu held=%llu", (unsigned long long)m->snapshot.index,
                 (unsigned long long)m->snapshot.bytes,
                 (unsigned long long)(install_holds(&held, &m->snapshot) ? held.offset : 0));
    install->snapshot = m->snapshot;
    install->piece_ns = node->now_ns;
    struct storage_snapshot snapshot = for_storage(&m->snapshot);
    int rc = storage_install_piece(node->storage, &snapshot, m->offset, bytes, count);
    if (rc == 0) {
        install->storing = true;
        return;
    }
    if (rc == LOCKSTEP_EINVAL) { /* the piece does not fit the pieces that are stored */
        node->counters.frames_refused++;
        storage_install_drop(node->storage);
        return;
    }
    install_answer(node, &held);
    if (held.complete && install_holds(&held, &install->snapshot) && install_step(node) == NODE_INSTALL_NONE)
        install_read_begin(node);
}

void node_install_read(struct node *node)
{
    struct node_install *install = node->install;
    if (install_step(node) != NODE_INSTALL_READING) return;
    struct lockstep_reader *reader = node_snapshot_reader(node->snapshot_reader, STORAGE_SNAPSHOT_INCOMING);
    install->state = NULL;
    install->error = LOCKSTEP_ENOMEM;
    snprintf(install->why, sizeof install->why, "%s", lockstep_error_text(LOCKSTEP_ENOMEM));
    if (reader != NULL)
        install->error = runner_state_read(node->runner, reader, &install->state, install->why, sizeof install->why);
    node_snapshot_reader_close(reader);
    install_step_set(node, NODE_INSTALL_READ);
    node_wake(node, NODE_LOOP);
}

static void install_give_up(struct node *node)
{
    runner_state_free(node->runner, node->install->state);
    node->install->state = NULL;
    storage_install_drop(node->storage);
    install_step_set(node, NODE_INSTALL_NONE);
}

/* The snapshot's configuration, or the birth record's if the snapshot has none. False: the configuration is invalid. */
static bool configuration_of(struct node *node, struct configuration *ret)
{
    const struct runner_configuration *from = runner_state_configuration(node->install->state);
    if (from->index == 0) {
        *ret = node->identity.birth.configuration;
        return true;
    }
    return from->index <= runner_state_base(node->install->state).index &&
           configuration_read(from->bytes, from->count, ret) == 0;
}

/* The machine has read the snapshot: check it, and ask the core whether to install it. */
static void install_ask(struct node *node)
{
    struct node_install *install = node->install;
    struct storage_incoming held;
    struct configuration configuration;
    struct raft_event event = {.type = RAFT_EVENT_INSTALL, .now_ns = node->now_ns};
    struct raft_result result;
    if (!storage_incoming(node->storage, &held)) return;
    if (!runner_goes_on(node->runner)) return; /* a slow machine has not yet taken over the previous install's state */
    struct block_base base = held.snapshot.base;
    bool whole = install->error == 0 && held.complete && install_holds(&held, &install->snapshot);
    if (whole) whole = node_state_is_of(install->state, &base) && configuration_of(node, &configuration);
    if (!whole) {
        node_log(node, NODE_LOG_WARN, "install given up: index=%llu: %s; it is asked for again",
                 (unsigned long long)base.index,
                 install->error != 0 ? install->why : "the snapshot is not what its sender says that it is");
        install_give_up(node);
        return;
    }
    event.as.install.index = base.index;
    event.as.install.term = base.term;
    node_step(node, &event, &result);
    if (result.error == LOCKSTEP_EUNAVAILABLE) return; /* the next turns ask again, until the term is durable */
    if (result.error == LOCKSTEP_EPROTO)
        node_fail(
            node, LOCKSTEP_ECORRUPT,
            "a snapshot of block %llu contradicts what is committed here: the group's safety is lost; keep all data "
            "directories as they are and find the damaged one",
            (unsigned long long)base.index);
    if (result.error != 0) {
        install_give_up(node);
        return;
    }
    runner_halt(node->runner);
    install_step_set(node, NODE_INSTALL_HALTING);
}

static void install_store(struct node *node)
{
    struct storage_incoming held;
    if (!runner_halted(node->runner) || !storage_incoming(node->storage, &held)) return;
    const struct runner_configuration *from = runner_state_configuration(node->install->state);
    struct storage_install_configuration configuration = {.index = from->index, .count = from->count};
    memcpy(configuration.bytes, from->bytes, from->count); /* configuration_read() accepted the size */
    storage_install(node->storage, &configuration);
    install_step_set(node, NODE_INSTALL_STORING);
}

/* The snapshot has replaced the log on disk: ring, core and machine continue after it. */
static void install_finish(struct node *node)
{
    struct node_install *install = node->install;
    struct configuration configuration;
    struct raft_configuration core;
    struct block_base base;
    struct raft_result result;
    struct raft_event event = {.type = RAFT_EVENT_INSTALLED, .now_ns = node->now_ns};
    struct storage_incoming held;
    if (!storage_incoming(node->storage, &held)) return; /* still being stored */
    node_take_and_perform(node); /* perform what refers to the old log while the log still exists */
    ring_epoch_begin(node->ring);
    bool done = storage_install_done(node->storage, &base);
    ring_epoch_end(node->ring, node->ring_term, node->ring_leads);
    if (!done) return;
    bool known = configuration_of(node, &configuration);
    lk_assert(known);
    raft_index configuration_index = runner_state_configuration(install->state)->index;
    node_configuration_install(node, configuration_index, &configuration);
    node_configuration_core(&configuration, &core);
    event.as.install.index = base.index;
    event.as.install.term = base.term;
    event.as.install.configuration = &core;
    event.as.install.configuration_index = configuration_index;
    raft_step(node->raft, &event, &result);
    node_snapshots_installed(node, base.index);
    node_proposals_begin_at(node, base.next_position);
    runner_replace(node->runner, install->state);
    install->state = NULL;
    runner_commit(node->runner, base.index);
    install_step_set(node, NODE_INSTALL_NONE);
    node_log(node, NODE_LOG_INFO, "installed: index=%llu term=%llu bytes=%llu", (unsigned long long)base.index,
             (unsigned long long)base.term, (unsigned long long)install->snapshot.bytes);
}

static void install_turn(struct node *node)
{
    struct node_install *install = node->install;
    struct storage_incoming held;
    if (install->storing && storage_incoming(node->storage, &held)) {
        install->storing = false;
        install_answer(node, &held);
        if (held.complete && install_holds(&held, &install->snapshot)) install_read_begin(node);
    }
    if (install_step(node) == NODE_INSTALL_READ) install_ask(node);
    if (install_step(node) == NODE_INSTALL_HALTING) install_store(node);
    if (install_step(node) == NODE_INSTALL_STORING) install_finish(node);
}

bool node_install_runs(const struct node *node)
{
    return install_step(node) != NODE_INSTALL_NONE;
}

bool node_install_replaces_log(const struct node *node)
{
    return install_step(node) == NODE_INSTALL_STORING;
}

uint64_t node_install_piece_ns(const struct node *node)
{
    return node->install->piece_ns;
}

uint64_t node_install_bytes(const struct node *node)
{
    return node->install->snapshot.bytes;
}

static void install_close(struct node *node)
{
    if (node->install->state != NULL) runner_state_free(node->runner, node->install->state);
}

static int install_open(struct node *node)
{
    node->install = node_alloc(node, sizeof *node->install);
    return node->install != NULL ? 0 : LOCKSTEP_ENOMEM;
}

const struct node_part node_install_part = {
    .open = install_open,
    .close = install_close,
    .turn = install_turn,
};
