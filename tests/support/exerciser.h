/* SPDX-License-Identifier: Apache-2.0 */
/* exerciser.h - uses a storage as a node would, driven by a seed, and checks the storage after any crash. A run is
 * the time from one opening of the storage to its crash or close.
 *
 * The promise lists the submitted steps in order; a step is a hard state or an entry. After a crash, the log and the
 * hard state must match a prefix of that list. The prefix must include every step that was reported durable. So no
 * acknowledged entry is lost (R7), no truncated entry returns (T50), no vote goes back (T1), and no half frame is seen
 * (T53). LMDB keeps everything that it held before the crash.
 *
 * A run also takes snapshots and compacts the log. The log is then compared from its base on, and the snapshot's bytes
 * must be those of its entry (T43). At most once in a run, a leader's snapshot replaces the whole log. Once the install
 * is requested, the log after the snapshot may be empty. Once the install is reported, that log must be empty. Nothing
 * of the old log comes back, however much of the journal was not flushed (J4, T38, T40, T50).
 *
 * Most snapshots also have SSTables, which are flushed, received and compacted (exerciser_tables.h).
 *
 * Only notes change a promise, so the notes up to some moment give the promise at that moment. The disk may be
 * simulated (tests/unit/storage/test_crash.c) or real (tests/model/powercut). A violation is printed on stderr and aborts.
 * One thread. */
#ifndef LOCKSTEP_TESTS_SUPPORT_EXERCISER_H
#define LOCKSTEP_TESTS_SUPPORT_EXERCISER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/random.h"
#include "tests/support/store.h"

enum { EXERCISER_LOG_MAX = 4096, EXERCISER_STEPS_MAX = 16384, EXERCISER_CONTENT_BYTES_MAX = 4096 };

/* One submitted step. */
struct exerciser_step {
    raft_index index; /* 0 = a hard state */
    uint32_t crc;
    struct storage_hard_state hard_state;
    uint64_t seq; /* of the step's persist */
    bool install; /* the log is empty after index */
};

/* The state that an opened storage shows. */
struct exerciser_view {
    raft_index base, last, stored, commit;
    struct storage_hard_state hard_state;
    uint32_t crcs[EXERCISER_LOG_MAX];
};

enum exerciser_note_type {
    EXERCISER_OPENED = 1, /* view: durable from now on */
    EXERCISER_STEP,
    EXERCISER_ACKED,         /* acked_count: so many steps of this run are durable */
    EXERCISER_COMMIT,        /* commit: entries up to this index may be in LMDB */
    EXERCISER_INSTALL_ASKED, /* install: this snapshot may replace the log */
    EXERCISER_INSTALL_DONE,  /* the snapshot has replaced the log, durably */
};

struct exerciser_note {
    enum exerciser_note_type type;
    union {
        struct exerciser_step step;
        uint32_t acked_count;
        raft_index commit;
        struct entry_base install;
        struct exerciser_view view;
    };
};

struct exerciser_promise {
    struct exerciser_view opened; /* the durable state when the run began */
    struct exerciser_step steps[EXERCISER_STEPS_MAX];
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
bool exerciser_promise_take(struct exerciser_promise *promise, const struct exerciser_note *note, char *why,
                            size_t why_capacity);
/* How many bytes of the note are in use. */
size_t exerciser_note_bytes(const struct exerciser_note *note);

/* Counts of the cases that the exerciser reached, so that a test that reaches none does not pass. */
struct exerciser_counts {
    uint64_t snapshots, installs, resumed, frames, relocations, refusals, flushes, compactions;
};

struct exerciser {
    struct store *store;
    struct random *dice;
    struct exerciser_promise *promise;
    /* Called with each note after the promise has taken it. May be NULL. */
    void (*noted)(void *context, const struct exerciser_note *note);
    void *context;
    struct exerciser_counts counts;

    /* private */
    struct {
        uint32_t term, truncate, commit, republish, log, journal, idle, append, snapshot, install, entry_bytes_max;
    } mood;                                          /* weights of this run's actions; they make rare states likely */
    struct entry_base known[EXERCISER_LOG_MAX + 64]; /* by index: the base of the entry that was submitted last */
    struct storage_snapshot offered;                 /* the leader's snapshot in this run; index 0 = none */
    raft_term durable_term;
};

/* Set small limits that little data reaches: chunks of 512 bytes, and only a few entries kept. */
void exerciser_options(struct store *store);
/* Read a newly opened storage into `view`. Checks the entries, their chain, the term runs and the snapshot's bytes. */
void exerciser_read(struct exerciser *exerciser, struct exerciser_view *view);
/* Note the state of a newly opened storage, and begin a run in a random mood. Aborts if the promise is broken. */
void exerciser_begin(struct exerciser *exerciser);
/* Perform one random action of a node. */
void exerciser_turn(struct exerciser *exerciser);
/* Submit entries first..the last one (0: none), and the store's hard state if with_hard_state. */
void exerciser_persist(struct exerciser *exerciser, raft_index first, bool with_hard_state);
/* Note the steps that have become durable. */
void exerciser_note_acked(struct exerciser *exerciser);
/* Whether there is space for another iteration. */
bool exerciser_goes_on(const struct exerciser *exerciser);
/* Add the cases that this run reached to `counts`. Call before closing the storage. */
void exerciser_end(struct exerciser *exerciser);

#endif
