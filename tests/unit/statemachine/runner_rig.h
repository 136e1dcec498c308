/* SPDX-License-Identifier: Apache-2.0 */
/* runner_rig.h - a runner and a fake of its node: a log in memory, the node's end of the channel, doorbells, and a
 * machine that is controlled by its commands.
 * Thread: the functions here are the node's; runner_work() and runner_write() may run on other threads.
 *
 * The probe machine. A command's first byte selects the action, and the rest is the text:
 *     e OK, the text      r REJECT 7, the text    n no answer             b OK, as many bytes as the text says
 *     F FATAL             P POISON                U an unknown outcome    E apply returns -3
 *     2 answers twice     c OK with a code        0 REJECT without one    L a reply that is too long
 *     N NULL as a reply   q apply returns early   a answers too late      h waits for probe_release()
 *     l OK, but apply returns -1 after the batch
 * A query: count (commands applied) · echo:TEXT · r REJECT 7 · E returns -1 · 2 answers twice · F FATAL · n no answer
 * · L too long · b the longest reply */
#ifndef LOCKSTEP_TESTS_UNIT_STATEMACHINE_RUNNER_RIG_H
#define LOCKSTEP_TESTS_UNIT_STATEMACHINE_RUNNER_RIG_H

#include <semaphore.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "statemachine/runner/runner.h"

enum { RIG_ENTRIES_MAX = 65536, PROBE_SEEN_MAX = 8192 };

struct probe_seen {
    raft_index index;
    log_position position;
    uint64_t term, time_ns, session, seq;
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
    struct lockstep_machine machine;
    struct runner_setup setup;
    struct runner *runner;
    struct channel channel; /* the node's end */

    uint8_t *entries[RIG_ENTRIES_MAX]; /* by index */
    struct entry_base last;
    raft_index given;             /* the last entry in the inbox */
    struct machine_record record; /* the commands to skip */
    struct entry_header open;     /* the entry being written */
    uint64_t session, seq;        /* of the next command */
    uint16_t kind;
    struct key_id shared_key; /* of the next commands */
    uint32_t format_level;    /* of the next configuration */

    uint64_t look_ns, now_ns; /* look_ns passes at each look at the clock; 0 = the runner has no clock */
    bool rests;               /* for the runner_env */
    const uint8_t *(*log_at)(void *rig, uint64_t offset); /* for the runner_env */
    void (*snapshotting)(void *rig, bool active, uint64_t sessions_bytes);
    uint64_t (*disk_read_bytes)(void *rig);
    void (*exit)(void *rig);
    const char *state_directory;
    const struct reader_ops *readers;
    bool has_threads; /* otherwise the runner must never wait */
    _Atomic unsigned node_wakes, wakes[RUNNER_THREADS], waits[RUNNER_THREADS];
    sem_t node_doorbell, doorbells[RUNNER_THREADS]; /* posted at each wake */
};

/* Set everything up but the runner; change rig->setup and rig->machine before the start. */
void rig_open(struct runner_rig *rig);
/* Make a new channel and a runner that has not worked yet. An earlier runner is closed; the log stays. Returns the result
 * of runner_open(). */
int rig_prepare(struct runner_rig *rig);
/* rig_prepare(), then open the machine. Wakes are counted from here on. */
void rig_start(struct runner_rig *rig);
void rig_close(struct runner_rig *rig);
void rig_wake(void *rig, enum runner_thread thread);

/* Returns the state of the probe machine. */
struct probe *rig_probe(void);
void probe_release(void);       /* Let one hanging h command continue. */
void probe_await_hanging(void); /* Wait until an h command hangs. */

void entry_begin(struct runner_rig *rig);
void entry_add(struct runner_rig *rig, const char *text);
void entry_add_bytes(struct runner_rig *rig, const void *payload, uint32_t bytes);
raft_index entry_end(struct runner_rig *rig, uint8_t type);
/* One entry with these commands. */
#define entry(rig, ...) entry_of(rig, (const char *const[]){__VA_ARGS__, NULL})
raft_index entry_of(struct runner_rig *rig, const char *const *commands);
raft_index entry_empty(struct runner_rig *rig, uint8_t type);
/* Write a configuration entry. With cluster_id 0 the configuration names no cluster. If commands are
 * skipped, the configuration contains rig->record. */
raft_index entry_configuration(struct runner_rig *rig, uint64_t cluster_id);

/* Give the runner the entries up to `index`. false = the inbox is full. */
bool rig_give(struct runner_rig *rig, raft_index index);
void rig_commit(struct runner_rig *rig);  /* Give the runner all entries. */
unsigned rig_run(struct runner_rig *rig); /* Call runner_work() until idle. Returns the number of calls. */
struct runner_status rig_status(struct runner_rig *rig);
/* Skip the command at `position` because of `rig_fault`. Call this before the command's entry is given. */
void rig_skip(struct runner_rig *rig, log_position position, uint64_t session, uint64_t seq);
extern const struct machine_fault rig_fault;
/* Send a query. false = the mailbox is full. */
bool rig_ask(struct runner_rig *rig, struct query_record query, const char *text);
/* Take the next answer, which is valid until the next call. false = there is none. */
bool rig_answer(struct runner_rig *rig, struct runner_answer *ret);
/* Take the next line for the log, which is valid until the next call; "" = there is none. */
const char *rig_line(struct runner_rig *rig);

#define expect_fault(rig, expected_cause, expected_detail)                                                             \
    do {                                                                                                               \
        ck_assert(rig_status(rig).failed);                                                                             \
        ck_assert_int_eq((rig)->channel.board->fault.cause, expected_cause);                                           \
        ck_assert_int_eq((rig)->channel.board->fault.detail, expected_detail);                                         \
    } while (0)

#endif
