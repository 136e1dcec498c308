/* SPDX-License-Identifier: Apache-2.0 */
/* runner_rig.h - a runner with the real ring, a log that can be made to fail, a machine that is controlled by its
 * commands, and doorbells that are counted.
 * Thread: the functions here are the loop's; runner_work() may run on another thread.
 *
 * The probe machine. A command's first byte selects the action, and the rest is the text:
 *     e OK, the text      r REJECT 7, the text    n no answer             b OK, as many bytes as the text says
 *     F FATAL             P POISON                U an unknown outcome    E apply returns -3
 *     2 answers twice     c OK with a code        0 REJECT without one    L a reply that is too long
 *     N NULL as a reply   q apply returns early   a answers too late      h waits for probe_release()
 * A query: count (commands applied) · echo:TEXT · r REJECT 7 · E returns -1 · 2 answers twice · F FATAL · n no answer
 * · L too long · b the longest reply */
#ifndef LOCKSTEP_TESTS_UNIT_STATEMACHINE_RUNNER_RIG_H
#define LOCKSTEP_TESTS_UNIT_STATEMACHINE_RUNNER_RIG_H

#include <semaphore.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "statemachine/runner.h"
#include "storage/ring.h"

enum { RIG_BLOCKS_MAX = 65536, PROBE_SEEN_MAX = 8192 };

/* A fake storage that keeps malloc'ed copies of blocks at odd addresses. */
struct storage {
    struct ring *ring;
    uint8_t *blocks[RIG_BLOCKS_MAX]; /* by index */
    _Atomic raft_index stored;
    raft_index fail_index; /* reading this block fails with fail_error */
    int fail_error;
    unsigned readers;
};

struct probe_seen {
    raft_index index;
    log_position position;
    uint64_t term, time_ns, session, seq, entity;
    const uint8_t *payload;
    size_t payload_bytes;
};

struct probe {
    uint64_t applied, batches;
    struct lockstep_hash hash;
    struct probe_seen seen[PROBE_SEEN_MAX]; /* the first commands applied */
    const struct lockstep_host *host;
    bool fails_at_once;   /* apply returns an error before it takes a command */
    void (*at_end)(void); /* called when next has returned NULL, if set */
};

struct runner_rig {
    struct storage storage;
    struct plugin plugin;
    struct runner_options options;
    struct runner *runner;
    struct block_base last;
    struct block_header open; /* the block being written */
    uint8_t *claim;
    uint32_t claim_bytes;
    uint64_t session, seq, entity; /* of the next command */
    uint16_t kind;
    _Atomic unsigned loop_wakes, machine_wakes;
    sem_t machine_bell; /* posted with machine_wakes */
    char log[8192];     /* all lines */
};

/* Sets everything up but the runner; change rig->options before rig_start(). */
void rig_open(struct runner_rig *rig, uint64_t ring_bytes);
void rig_start(struct runner_rig *rig);
void rig_close(struct runner_rig *rig);

/* Returns the state of the probe machine. */
struct probe *rig_probe(void);
void probe_release(void);       /* Let one hanging h command continue. */
void probe_await_hanging(void); /* Wait until an h command hangs. */

/* Write a block of up to `bytes`. False: the ring is full. */
bool block_try_begin(struct runner_rig *rig, uint32_t bytes);
void block_begin(struct runner_rig *rig);
void block_add(struct runner_rig *rig, const char *text);
void block_add_bytes(struct runner_rig *rig, const void *payload, uint32_t bytes);
raft_index block_end(struct runner_rig *rig, uint16_t type);
/* One block with these commands. */
#define block(rig, ...) block_of(rig, (const char *const[]){__VA_ARGS__, NULL})
raft_index block_of(struct runner_rig *rig, const char *const *commands);
raft_index block_empty(struct runner_rig *rig, uint16_t type);
/* Write a configuration block. With cluster_id 0 the configuration names no cluster. */
raft_index block_configuration(struct runner_rig *rig, uint64_t cluster_id);

/* Blocks up to index go to the log, and the ring's head may pass them. */
void rig_store(struct runner_rig *rig, raft_index index);
/* Drop the stored blocks from the ring. */
void rig_flush_ring(struct runner_rig *rig);
/* Write and store large blocks for two laps of the ring. This proves that no block is pinned. */
void rig_fill_ring(struct runner_rig *rig);
void rig_commit(struct runner_rig *rig);  /* all blocks */
unsigned rig_run(struct runner_rig *rig); /* Call runner_work() until idle. Returns the number of calls. */
struct runner_status rig_status(struct runner_rig *rig);

#endif
