/* SPDX-License-Identifier: Apache-2.0 */
/* exerciser.h - uses a storage as a node would, driven by a seed, and checks the storage after any crash. A life here is
 * the time from one opening of the storage to its crash or close.
 *
 * The promise lists the submitted steps in order; a step is a hard state or an entry. After a crash, the log and the
 * hard state must match a prefix of that list. The prefix must include every step that was reported durable. So no
 * acknowledged entry is lost (R7), no truncated entry returns (T50), no vote goes back (T1), and no half frame is seen
 * (T53). LMDB keeps everything that it held before the crash.
 *
 * A life also takes snapshots and compacts the log. The log is then compared from its base on, and the snapshot's bytes
 * must be those of its entry (T43). At most once a life, a leader's snapshot replaces the whole log. Once the install
 * is requested, the log after the snapshot may be empty. Once the install is reported, that log must be empty. Nothing
 * of the old log comes back, however much of the journal was not flushed (J4, T38, T40, T50).
 *
 * Only notes change a promise, so the notes up to some moment give the promise at that moment. The disk may be
 * simulated (tests/unit/storage/test_crash.c) or real (tests/powercut). A violation is printed on stderr and aborts.
 * One thread. */
#ifndef LOCKSTEP_TESTS_SUPPORT_EXERCISER_H
#define LOCKSTEP_TESTS_SUPPORT_EXERCISER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/random.h"
#include "tests/support/store.h"

enum { LIVES_LOG_MAX = 4096, LIVES_STEPS_MAX = 16384, LIVES_CONTENT_BYTES_MAX = 4096 };

/* One submitted step. */
struct lives_step {
    raft_index index; /* 0 = a hard state */
    uint32_t crc;
    struct storage_hard_state hard_state;
    uint64_t seq; /* of the step's persist */
    bool install; /* the log is empty after index */
};

/* The state that an opened storage shows. */
struct lives_view {
    raft_index base, last, stored, commit;
    struct storage_hard_state hard_state;
    uint32_t crcs[LIVES_LOG_MAX];
};

enum lives_note_type {
    LIVES_OPENED = 1, /* view: durable from now on */
    LIVES_STEP,
    LIVES_ACKED,         /* acked_count: so many steps of this life are durable */
    LIVES_COMMIT,        /* commit: entries up to this index may be in LMDB */
    LIVES_INSTALL_ASKED, /* install: this snapshot may replace the log */
    LIVES_INSTALL_DONE,  /* the snapshot has replaced the log, durably */
};

struct lives_note {
    enum lives_note_type type;
    union {
        struct lives_step step;
        uint32_t acked_count;
        raft_index commit;
        struct entry_base install;
        struct lives_view view;
    };
};

struct lives_promise {
    struct lives_view opened; /* the durable state when the life began */
    struct lives_step steps[LIVES_STEPS_MAX];
    uint32_t step_count, acked_count;
    raft_index commit;
    struct {
        struct entry_base base;
        bool asked, done;
        uint32_t steps_before; /* step_count when the install was done */
    } install;
};

/* Add a note to the promise. Returns false if the note shows an opened storage that breaks the promise. Then `why`
 * gives the reason, and the promise is unchanged. */
bool lives_promise_take(struct lives_promise *promise, const struct lives_note *note, char *why, size_t why_capacity);
/* How many bytes of the note are in use. */
size_t lives_note_bytes(const struct lives_note *note);

/* Counts of the cases that the lives reached, so that a test that reaches none does not pass. */
struct lives_counts {
    uint64_t snapshots, installs, resumed, frames, packs, refusals;
};

struct lives {
    struct store *store;
    struct random *dice;
    struct lives_promise *promise;
    /* Called with each note after the promise has taken it. May be NULL. */
    void (*noted)(void *context, const struct lives_note *note);
    void *context;
    struct lives_counts counts;

    /* private */
    struct {
        uint32_t term, truncate, commit, republish, log, journal, idle, append, snapshot, install, entry_bytes_max;
    } mood;                                      /* weights of this life's actions; they make rare states likely */
    struct entry_base known[LIVES_LOG_MAX + 64]; /* by index: the base of the entry that was submitted last */
    struct storage_snapshot offered;             /* the leader's snapshot in this life; index 0 = none */
    raft_term durable_term;
};

/* Set small limits that little data reaches: chunks of 512 bytes, and only a few entries kept. */
void lives_options(struct store *store);
/* Read a newly opened storage into `view`. Checks the entries, their chain, the term runs and the snapshot's bytes. */
void lives_read(struct lives *lives, struct lives_view *view);
/* Note the state of a newly opened storage, and begin a life in a random mood. Aborts if the promise is broken. */
void lives_begin(struct lives *lives);
/* Perform one random action of a node. */
void lives_turn(struct lives *lives);
/* Submit entries first..the last one (0: none), and the store's hard state if with_hard_state. */
void lives_persist(struct lives *lives, raft_index first, bool with_hard_state);
/* Note the steps that have become durable. */
void lives_note_acked(struct lives *lives);
/* Whether there is space for another turn. */
bool lives_goes_on(const struct lives *lives);
/* Add the cases that this life reached to `counts`. Call before closing the storage. */
void lives_end(struct lives *lives);

#endif
