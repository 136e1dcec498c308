/* SPDX-License-Identifier: Apache-2.0 */
/* snapshots.c - snapshots: take them, send them to peers, and install a leader's snapshot in place of the log.
 * Thread: loop, except functions marked control or snapshots. Owns: the running install, and the log's base as the core knows it.
 *
 *   take     the machine freezes ──> thread snapshots writes a file ──> log thread moves the log's base ──> core gets COMPACTED
 *   send     the core asks for a piece ──> control reads the piece ──> core gets PIECE ──> sent from the load buffer
 *   install  each piece: log thread stores it ──> acked to the leader
 *            all pieces: thread snapshots reads them into a new machine ──> the core agrees ──> the old machine halts
 *                        ──> one transaction replaces the log ──> ring, core and machine continue after the snapshot
 *
 * - Until the core agrees, the node works as if no snapshot had come. A restart keeps the pieces that are stored (T40).
 * - A snapshot replaces the log only after a machine has read it completely and its hash was right.
 * - While a peer receives a snapshot from this node, no new one is taken: the peer still needs the present snapshot and the log
 *   after it. If the log has meanwhile grown to HOLD_MAX snapshot intervals, it is not kept for the peer any longer (T63). */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "server/node/core.h"
#include "server/node/pace.h"

enum { HOLD_MAX = 4 };
/* How often the newest snapshot is read to find damage. Damage that is not found before the process ends costs a
 * cluster of one node its state; any other node has to wait until the others have sent the state again. */
#define LOOK_NS (3600 * 1000 * NODE_MS)
static_assert((int)SNAPSHOT_PIECE_BYTES_MAX <= (int)BLOCK_BYTES_MAX, "a load buffer holds a piece");

/* --- a snapshot's content ----------------------------------------------------------------------------------------- */

struct content_reader {
    struct lockstep_reader face; /* first */
    struct storage_content *content;
};

static int read_content(struct lockstep_reader *reader, void *to, size_t room, size_t *ret_count)
{
    const struct content_reader *from = (const struct content_reader *)(const void *)reader;
    return storage_content_read(from->content, to, room, ret_count);
}

struct lockstep_reader *node_snapshot_reader(struct storage_reader *reader, enum storage_which which)
{
    struct content_reader *from = calloc(1, sizeof *from);
    if (from == NULL || storage_content_open(reader, which, &from->content) != 0) {
        free(from);
        return NULL;
    }
    from->face = (struct lockstep_reader){.size = sizeof from->face, .read = read_content};
    return &from->face;
}

void node_snapshot_reader_close(struct lockstep_reader *reader)
{
    struct content_reader *from = (struct content_reader *)(void *)reader;
    if (from != NULL) storage_content_close(from->content);
    free(from);
}

/* --- taking: thread snapshots --------------------------------------------------------------------------------------- */

struct piece_writer {
    struct lockstep_writer face; /* first */
    struct node *node;
    uint64_t since_ns; /* start of the present stretch of work without a pause */
    bool stopped;
};

static int write_pieces(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    struct piece_writer *pieces = (struct piece_writer *)(void *)writer;
    const struct node_env *env = &pieces->node->env;
    for (size_t at = 0, step; at < count; at += step) {
        step = count - at < SNAPSHOT_STEP_BYTES ? count - at : SNAPSHOT_STEP_BYTES;
        int rc = storage_snapshot_write(pieces->node->storage, (const uint8_t *)bytes + at, step);
        if (rc != 0) return rc;
        uint64_t rest_ns = pace_rest_ns(env->now_ns(env->context) - pieces->since_ns);
        if (rest_ns == 0) continue;
        pieces->stopped = !env->pause(env->context, rest_ns);
        pieces->since_ns = env->now_ns(env->context);
        if (pieces->stopped) return LOCKSTEP_EUNAVAILABLE;
    }
    return 0;
}

static void install_take(struct node *node)
{
    struct block_base base;
    if (!runner_snapshot_ready(node->runner, &base)) return;
    struct piece_writer writer = {.face = {.size = sizeof writer.face, .write = write_pieces},
                                  .node = node,
                                  .since_ns = node->env.now_ns(node->env.context)};
    int rc = storage_snapshot_begin(node->storage, &base);
    if (rc == 0) {
        rc = runner_snapshot_write(node->runner, &writer.face);
        int error = storage_snapshot_end(node->storage, rc == 0);
        if (rc == 0) rc = error;
    }
    runner_snapshot_done(node->runner);
    if (rc != 0 && !writer.stopped)
        node_log(node, NODE_LOG_WARN, "snapshot given up: index=%llu: %s; the log is kept and the next one is tried",
                 (unsigned long long)base.index, lockstep_error_text(rc));
}

/* --- sending to peers ----------------------------------------------------------------------------------------------- */

/* Thread: control. */
size_t node_snapshot_piece(struct node *node, const struct raft_piece *held, void *to, struct storage_snapshot *ret,
                           uint64_t *ret_offset)
{
    struct storage_snapshot is = {0};
    size_t count = 0;
    uint64_t offset = held->offset;
    int rc = storage_piece_read(node->load_reader, STORAGE_SNAPSHOT_NEWEST, offset, &is, to, &count);
    bool other = rc == 0 && (is.base.index != held->index || is.checksum != held->checksum);
    if (offset != 0 && (other || rc == LOCKSTEP_ENOTFOUND)) {
        offset = 0;
        rc = storage_piece_read(node->load_reader, STORAGE_SNAPSHOT_NEWEST, offset, &is, to, &count);
    }
    *ret_offset = offset;
    *ret = is;
    return rc == 0 ? count : 0; /* 0 also if the snapshot is damaged: heal_turn() has a new one taken */
}

void node_snapshots_loaded(struct node *node, unsigned peer)
{
    const struct node_load *load = &node->loads[peer];
    const struct storage_snapshot *is = &load->ret_snapshot;
    struct raft_event event = {.type = RAFT_EVENT_PIECE, .now_ns = node->now_ns};
    struct raft_result result;
    event.as.piece.peer = node->slot_id[peer];
    event.as.piece.offset = load->ret_offset;
    event.as.piece.bytes = load->ret_bytes;
    event.as.piece.snapshot = (struct raft_snapshot){.index = is->base.index,
                                                     .term = is->base.term,
                                                     .block_crc = is->base.crc,
                                                     .checksum = is->checksum,
                                                     .next_position = is->base.next_position,
                                                     .time_ns = is->base.time_ns,
                                                     .bytes = is->bytes};
    node_step(node, &event, &result);
}

/* --- installing ----------------------------------------------------------------------------------------------------- */

static int install_step(const struct node *node)
{
    return atomic_load_explicit(&node->install.step, memory_order_acquire); /* pairs with snapshots' release */
}

static void install_step_set(struct node *node, enum node_install_step step)
{
    atomic_store_explicit(&node->install.step, step, memory_order_release); /* pairs with snapshots' acquire */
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
    event.as.install_stored.index = node->install.snapshot.index;
    event.as.install_stored.checksum = node->install.snapshot.checksum;
    event.as.install_stored.offset = install_holds(held, &node->install.snapshot) ? held->offset : 0;
    node_step(node, &event, &result);
}

static void read_begin(struct node *node)
{
    node->install.error = 0;
    install_step_set(node, NODE_INSTALL_READING);
    node->env.wake(node->env.context, NODE_SNAPSHOTS);
}

void node_snapshots_piece(struct node *node, const struct raft_message *message, const uint8_t *bytes, size_t count)
{
    struct node_install *install = &node->install;
    const struct raft_install *m = &message->as.install;
    struct storage_incoming held;
    if (count > m->snapshot.bytes - m->offset) {
        node->frames_refused++;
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
        node->frames_refused++;
        storage_install_drop(node->storage);
        return;
    }
    install_answer(node, &held);
    if (held.complete && install_holds(&held, &install->snapshot) && install_step(node) == NODE_INSTALL_NONE)
        read_begin(node);
}

/* Thread: snapshots. Read the whole snapshot into a new machine. */
static void install_read(struct node *node)
{
    struct node_install *install = &node->install;
    if (install_step(node) != NODE_INSTALL_READING) return;
    struct lockstep_reader *reader = node_snapshot_reader(node->snapshot_reader, STORAGE_SNAPSHOT_INCOMING);
    install->state = NULL;
    install->error = LOCKSTEP_ENOMEM;
    snprintf(install->why, sizeof install->why, "%s", lockstep_error_text(LOCKSTEP_ENOMEM));
    if (reader != NULL)
        install->error = runner_state_read(node->runner, reader, &install->state, install->why, sizeof install->why);
    node_snapshot_reader_close(reader);
    install_step_set(node, NODE_INSTALL_READ);
    node->env.wake(node->env.context, NODE_LOOP);
}

static void install_give_up(struct node *node)
{
    runner_state_free(node->runner, node->install.state);
    node->install.state = NULL;
    storage_install_drop(node->storage);
    install_step_set(node, NODE_INSTALL_NONE);
}

/* The snapshot's configuration, or the birth record's if the snapshot has none. False: the configuration is invalid. */
static bool configuration_of(struct node *node, struct configuration *ret)
{
    const struct runner_configuration *from = runner_state_configuration(node->install.state);
    if (from->index == 0) {
        *ret = node->identity.birth.configuration;
        return true;
    }
    return from->index <= runner_state_base(node->install.state).index &&
           configuration_read(from->bytes, from->count, ret) == 0;
}

bool node_state_is_of(const struct runner_state *state, const struct block_base *base)
{
    struct block_base read = runner_state_base(state);
    return read.index == base->index && read.term == base->term && read.crc == base->crc &&
           read.next_position == base->next_position && read.time_ns == base->time_ns;
}

/* The machine has read the snapshot: check it, and ask the core whether to install it. */
static void install_ask(struct node *node)
{
    struct node_install *install = &node->install;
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
    const struct runner_configuration *from = runner_state_configuration(node->install.state);
    struct storage_install_configuration configuration = {.index = from->index, .count = from->count};
    memcpy(configuration.bytes, from->bytes, from->count); /* configuration_read() accepted the size */
    storage_install(node->storage, &configuration);
    install_step_set(node, NODE_INSTALL_STORING);
}

/* The snapshot has replaced the log on disk: ring, core and machine continue after it. */
static void install_finish(struct node *node)
{
    struct node_install *install = &node->install;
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
    node->base_told = base.index;
    node->proposals.answered = node->proposals.next = base.next_position;
    runner_replace(node->runner, install->state);
    install->state = NULL;
    runner_commit(node->runner, base.index);
    install_step_set(node, NODE_INSTALL_NONE);
    node_log(node, NODE_LOG_INFO, "installed: index=%llu term=%llu bytes=%llu", (unsigned long long)base.index,
             (unsigned long long)base.term, (unsigned long long)install->snapshot.bytes);
}

static void install_turn(struct node *node)
{
    struct node_install *install = &node->install;
    struct storage_incoming held;
    if (install->storing && storage_incoming(node->storage, &held)) {
        install->storing = false;
        install_answer(node, &held);
        if (held.complete && install_holds(&held, &install->snapshot)) read_begin(node);
    }
    if (install_step(node) == NODE_INSTALL_READ) install_ask(node);
    if (install_step(node) == NODE_INSTALL_HALTING) install_store(node);
    if (install_step(node) == NODE_INSTALL_STORING) install_finish(node);
}

/* --- the turn ------------------------------------------------------------------------------------------------------ */

static void tell_base(struct node *node, const struct storage_status *status)
{
    if (install_step(node) == NODE_INSTALL_STORING || status->base <= node->base_told) return;
    struct raft_event event = {.type = RAFT_EVENT_COMPACTED, .now_ns = node->now_ns};
    struct raft_result result;
    event.as.compacted.index = node->base_told = status->base;
    node_step(node, &event, &result);
}

/* Log when a new snapshot is complete, and when a peer begins or ends to receive one. */
static void tell_people(struct node *node, const struct storage_status *status)
{
    if (status->snapshot > node->snapshot_told && install_step(node) != NODE_INSTALL_STORING) {
        node->snapshot_told = status->snapshot;
        node_log(node, NODE_LOG_INFO, "snapshot: index=%llu log_bytes=%llu", (unsigned long long)status->snapshot,
                 (unsigned long long)status->log_bytes);
    }
    if (!raft_is_leader(node->raft)) {
        memset(node->install_told, 0, sizeof node->install_told);
        return;
    }
    struct raft_status raft;
    raft_status_read(node->raft, &raft);
    for (uint32_t i = 0; i < raft.peer_count; i++) {
        unsigned peer = node_slot_of(node, raft.peers[i].id);
        if (peer == RAFT_MEMBERS_MAX) continue;
        raft_index now = raft.peers[i].state == RAFT_PROGRESS_SNAPSHOT ? raft.peers[i].install_index : 0;
        if (now == node->install_told[peer]) continue;
        const char *name = node->options.members[peer].name;
        if (now != 0)
            node_log(node, NODE_LOG_INFO, "snapshot for %s: index=%llu bytes=%llu: it needs blocks up from %llu", name,
                     (unsigned long long)now, (unsigned long long)raft.peers[i].install_bytes,
                     (unsigned long long)raft.peers[i].next);
        else
            node_log(node, NODE_LOG_INFO, "snapshot for %s: done: it holds block %llu", name,
                     (unsigned long long)raft.peers[i].match);
        node->install_told[peer] = now;
    }
}

/* --- damage that a new snapshot repairs ----------------------------------------------------------------------------- */

/* Report damage in the log, and in the status from now on. index 0: the damage reported before has been repaired. */
static void heal_say(struct node *node, bool is_snapshot, raft_index index)
{
    struct node_heal *heal = &node->heal;
    bool healed = index == 0;
    if (healed) {
        is_snapshot = heal->is_snapshot;
        index = heal->index;
    }
    snprintf(heal->why, sizeof heal->why, "%s %llu%s cannot be read from the disk of %.90s: %s; look at that disk",
             is_snapshot ? "the snapshot of block" : "block", (unsigned long long)index,
             is_snapshot ? "" : " of the log", node->options.data_directory,
             healed ? "a snapshot has taken its place" : "a snapshot of the machine's state will take its place");
    node_log(node, NODE_LOG_WARN, "%s", heal->why);
    heal->is_snapshot = is_snapshot;
    heal->index = healed ? 0 : index;
    node->changed = true;
}

/* J7: if the disk cannot return a block or the newest snapshot, take a new snapshot: the machine still has the state. */
static void heal_turn(struct node *node, const struct storage_status *status)
{
    struct node_heal *heal = &node->heal;
    bool is_snapshot = status->damaged_snapshot != 0;
    raft_index index = is_snapshot ? status->damaged_snapshot : status->damaged_block;
    if (index != heal->index || (index != 0 && is_snapshot != heal->is_snapshot)) heal_say(node, is_snapshot, index);
    if (!is_snapshot && index <= status->snapshot)
        return; /* no damage, or a snapshot covers the block and the log thread erases it */
    if (node->now_ns < heal->again_ns || storage_snapshot_busy(node->storage)) return;
    if (install_step(node) != NODE_INSTALL_NONE || runner_applied_index(node->runner) < index) return;
    heal->again_ns = node->now_ns + NODE_HEAL_RETRY_NS;
    if (!runner_snapshot_want(node->runner))
        node_fail(
            node, LOCKSTEP_ECORRUPT,
            "%s: block %llu of the log cannot be read, and machine %s takes no snapshot that could stand for it; start "
            "the node again: it gets the block back from the others; and look at its disk",
            node->options.data_directory, (unsigned long long)index, node->options.plugin->name);
}

/* J8: if the log finds no space, take a snapshot early, provided that the log is large enough to free space that way. */
static void space_turn(struct node *node, const struct storage_status *status)
{
    if (!status->log_stalled || status->log_bytes <= node->options.snapshot_after_bytes / 4) return;
    if (storage_snapshot_busy(node->storage) || install_step(node) != NODE_INSTALL_NONE) return;
    if (status->snapshot_failed && node->now_ns < node->space_again_ns) return;
    node->space_again_ns = node->now_ns + NODE_SPACE_RETRY_NS;
    (void)runner_snapshot_want(node->runner);
}

void node_snapshots_turn(struct node *node)
{
    struct storage_status status;
    install_turn(node);
    storage_status_read(node->storage, &status);
    heal_turn(node, &status);
    space_turn(node, &status);
    tell_base(node, &status);
    tell_people(node, &status);
    bool is_given = raft_installs_run(node->raft) || node->now_ns < node->blocks.pieces_until_ns;
    bool needed = is_given && status.log_bytes < HOLD_MAX * runner_snapshot_interval(node->runner);
    runner_snapshot_allow(node->runner,
                          !needed && !storage_snapshot_busy(node->storage) && install_step(node) == NODE_INSTALL_NONE);
}

/* --- checking the newest snapshot: thread snapshots ----------------------------------------------------------------- */

/* Read the next piece of the newest snapshot from the disk, not from the page cache. The storage notes damage, and
 * heal_turn() acts on it. A snapshot that replaces this one meanwhile is checked after the next interval. Returns the
 * ns until the next piece is due. */
static uint64_t look_through(struct node *node)
{
    struct node_look *look = &node->look;
    uint64_t interval_ns = node->options.snapshot_look_ns != 0 ? node->options.snapshot_look_ns : LOOK_NS;
    uint64_t began_ns = node->env.now_ns(node->env.context);
    if (look->due_ns == 0) look->due_ns = began_ns + interval_ns; /* the machine read the snapshot at the start */
    if (began_ns < look->due_ns) return look->due_ns - began_ns;
    if (look->piece == NULL) look->piece = malloc(SNAPSHOT_PIECE_BYTES_MAX);
    if (look->offset == 0) storage_snapshot_uncache(node->snapshot_reader);
    struct storage_snapshot is = {0};
    size_t count = 0;
    int rc = look->piece == NULL ? LOCKSTEP_ENOMEM
                                 : storage_piece_read(node->snapshot_reader, STORAGE_SNAPSHOT_NEWEST, look->offset, &is,
                                                      look->piece, &count);
    look->offset += count;
    uint64_t now_ns = node->env.now_ns(node->env.context);
    if (rc == 0 && look->offset < is.bytes) return pace_rest_ns(now_ns - began_ns);
    storage_snapshot_uncache(node->snapshot_reader); /* free the page cache for others */
    free(look->piece);
    *look = (struct node_look){.due_ns = now_ns + interval_ns};
    return interval_ns;
}

/* Thread: snapshots. This work takes long, so it has a thread of its own: loads for peers never wait for it. */
uint64_t node_snapshots_work(struct node *node)
{
    install_read(node);
    install_take(node);
    return look_through(node);
}
