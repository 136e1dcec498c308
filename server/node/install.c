/* SPDX-License-Identifier: Apache-2.0 */
/* install.c - a follower that lags behind the leader's log takes the leader's snapshot in place of its own log.
 * Thread: loop. Owns: the running install.
 *
 *   each piece  the log thread stores the piece ──> acked to the leader
 *   all pieces  a second machine starts from them, while the first still answers ──> the core agrees
 *               ──> one transaction replaces the log ──> ring, core and machine continue after the snapshot
 *
 * - Until the core agrees, the node works as if no snapshot had come. A restart keeps the pieces that are stored (T40).
 * - A snapshot replaces the log only after a machine has read it completely and its hash was right. */
#include "server/node/install.h"

#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "server/node/configurations.h"
#include "server/node/disk.h"
#include "server/node/machine.h"
#include "server/node/proposals.h"
#include "server/node/snapshots.h"
#include "server/node/takeover.h"

#define INSTALL_AGAIN_NS (500 * NODE_MS)

/* How far the installation of the leader's snapshot has come. */
enum node_install_step {
    /* Pieces of the snapshot may arrive. They are stored beside the log, and the node works as usual. */
    NODE_INSTALL_NONE,
    /* All pieces are stored. A child starts from them. */
    NODE_INSTALL_READING,
    /* The core has agreed and takes no more blocks. The log thread replaces the log by the snapshot. */
    NODE_INSTALL_STORING,
};

struct node_install {
    enum node_install_step step;
    bool storing;                  /* a piece is being written to the disk; the leader gets the ack afterwards */
    struct raft_snapshot snapshot; /* the snapshot that the newest piece belongs to */
    uint64_t piece_ns;             /* when the newest piece arrived */
    struct child *child;
    uint64_t again_ns;                /* after a failure, no piece is taken before then */
    char why[CHANNEL_TEXT_BYTES_MAX]; /* why the last machine did not start from a snapshot; "" = it started */
};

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
    node->install->child = node_child_open(node, &(struct child_plan){.source = CHILD_FROM_INCOMING});
    if (node->install->child != NULL) node->install->step = NODE_INSTALL_READING;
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
    if (node->now_ns < install->again_ns) return;
    node_takeover_cancel(node);
    if (!storage_incoming(node->storage, &held)) return; /* another piece is being stored; its ack comes first */
    if (node->install->step != NODE_INSTALL_NONE && !install_holds(&held, &m->snapshot))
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
    if (held.complete && install_holds(&held, &install->snapshot) && node->install->step == NODE_INSTALL_NONE)
        install_read_begin(node);
}

static void install_give_up(struct node *node)
{
    node_child_close(node, &node->install->child);
    storage_install_drop(node->storage);
    node->install->step = NODE_INSTALL_NONE;
}

static void install_store(struct node *node)
{
    const struct runner_configuration *from = &node->install->child->configuration;
    struct storage_install_configuration configuration = {.index = from->index, .count = from->count};
    memcpy(configuration.bytes, from->bytes, from->count);
    storage_install(node->storage, &configuration);
    node->install->step = NODE_INSTALL_STORING;
}

/* The machine has read the snapshot: check it, and ask the core whether to install it. */
static void install_ask(struct node *node)
{
    struct node_install *install = node->install;
    struct storage_incoming held;
    struct raft_event event = {.type = RAFT_EVENT_INSTALL, .now_ns = node->now_ns};
    struct raft_result result;
    if (!storage_incoming(node->storage, &held)) return;
    if (!child_runs(install->child) && !child_has_ended(install->child)) return;
    memcpy(install->why, install->child->why, sizeof install->why);
    if (install->child->fault.cause == CAUSE_FILE || install->child->fault.cause == CAUSE_PROCESS) {
        /* The snapshot is not to blame, so its pieces stay. The leader's next message begins another try. */
        node_child_close(node, &install->child);
        install->again_ns = node->now_ns + INSTALL_AGAIN_NS;
        install->step = NODE_INSTALL_NONE;
        return;
    }
    struct block_base base = held.snapshot.base;
    bool whole = child_runs(install->child) && held.complete && install_holds(&held, &install->snapshot);
    if (!whole || !node_base_same(&install->child->base, &base)) {
        install->again_ns = node->now_ns + INSTALL_AGAIN_NS;
        node_log(node, NODE_LOG_WARN, "install given up: index=%llu: %s; it is asked for again",
                 (unsigned long long)base.index,
                 child_has_ended(install->child) ? install->child->why
                                                 : "the snapshot is not what its sender says that it is");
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
    install_store(node);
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
    node_snapshot_configuration(node, &install->child->configuration, &configuration);
    raft_index configuration_index = install->child->configuration.index;
    node_configuration_install(node, configuration_index, &configuration);
    node_configuration_core(&configuration, &core);
    event.as.install.index = base.index;
    event.as.install.term = base.term;
    event.as.install.configuration = &core;
    event.as.install.configuration_index = configuration_index;
    raft_step(node->raft, &event, &result);
    node_snapshots_installed(node, base.index);
    node_proposals_begin_at(node, base.next_position);
    node_machine_adopt(node, &install->child);
    node->install->step = NODE_INSTALL_NONE;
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
    if (node->install->step == NODE_INSTALL_READING) install_ask(node);
    if (node->install->step == NODE_INSTALL_STORING) install_finish(node);
}

bool node_install_runs(const struct node *node)
{
    return node->install->step != NODE_INSTALL_NONE;
}

bool node_install_replaces_log(const struct node *node)
{
    return node->install->step == NODE_INSTALL_STORING;
}

uint64_t node_install_piece_ns(const struct node *node)
{
    return node->install->piece_ns;
}

uint64_t node_install_bytes(const struct node *node)
{
    return node->install->snapshot.bytes;
}

static void install_status(const struct node *node, struct node_status *ret)
{
    const struct node_install *install = node->install;
    if (ret->raft.commit >= install->snapshot.index) return;
    if (install->why[0] != 0)
        node_warn(ret, PROBLEM_SNAPSHOT_REFUSED, "this node cannot take the leader's snapshot: %s", install->why);
    else if (node_disk_trouble(node) == NULL) /* otherwise the disk is the problem to name */
        node_warn(ret, PROBLEM_NEEDS_SNAPSHOT, "this node stores no commands until it has the leader's snapshot of %s",
                  text_about_bytes(install->snapshot.bytes).text);
}

static int install_open(struct node *node)
{
    node->install = node_alloc(node, sizeof *node->install);
    return node->install != NULL ? 0 : LOCKSTEP_ENOMEM;
}

const struct node_part node_install_part = {
    .open = install_open,
    .turn = install_turn,
    .status = install_status,
};
