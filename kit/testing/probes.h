/* SPDX-License-Identifier: Apache-2.0 */
/* probes.h - the checks that `machine test` runs on a script.
 * The script first runs in the simplest way, with one command per batch and no snapshot. That run is the
 * *recording*. Each probe then repeats the recorded commands in another child process, with exactly one condition
 * changed, so a difference identifies its own cause.
 * Thread: main. */
#ifndef LOCKSTEP_KIT_TESTING_PROBES_H
#define LOCKSTEP_KIT_TESTING_PROBES_H

#include "kit/testing/script.h"

/* These numbers tell the user what the probe `limits` has checked. The lists are counted at the end of each round. */
struct limits_counts {
    uint64_t caused, settled, jobs, failed_jobs, dead_letters;
    uint64_t lines_with_waiting, refusals;
};

struct recording {
    struct script_runner runner;
    const struct buffer *script;
    struct limits_counts *limits_counts; /* the probe `limits` adds to these; NULL = nobody counts */
    struct buffer *delayed_dead_letters; /* the probe `delays` adds examples to these; NULL = nobody collects */
    struct buffer origins;               /* for each interaction of the history: its line and its random choices */
    size_t line_count; /* the lines that were run, including a line at which the state machine failed or had a cycle */
    bool is_stalled;   /* see recording_open_until_stalled() */
};

void recording_open(struct recording *recording, const struct machine_under_test *machine, const struct buffer *script);

/* Like recording_open(), but stop once the state machine has accepted a command, and has then rejected many in a row.
 * In that case, set is_stalled, and remove the remaining lines from the script. */
void recording_open_until_stalled(struct recording *recording, const struct machine_under_test *machine,
                                  struct buffer *script);
void recording_close(struct recording *recording);

struct violation {
    size_t line_count; /* the lines up to the difference */
    char text[1024];
    bool is_hang, is_late_use;
    char expected[256], found[256]; /* both are "" if the state machine failed instead */
    struct backtrace backtrace;
    struct upgrade_note {
        bool has_happened;
        size_t line_count; /* the lines that the old version has run */
        /* Why a managed state machine has kept the old version's map; NULL if that is not the cause. */
        const char *cause;
    } upgrade;
};

enum probe_need {
    NEEDS_QUERY = 1,
    NEEDS_INVARIANT = 2,
    NEEDS_OLD = 4, /* the recording is of the old version */
    /* The programming models to which a probe applies; none = all. No probe tests lockstep's own code. */
    NEEDS_MANAGED = 8,
    NEEDS_ENTITIES = 16,
    NEEDS_PLAIN = 32,
    NEEDS_KINDS = NEEDS_MANAGED | NEEDS_ENTITIES | NEEDS_PLAIN,
    NEEDS_SERVICE = 64,
    NEEDS_FORK = 128 /* the state machine sets snapshot_in_fork */
};

struct rerun;
struct probe {
    const char *name;      /* for --skip; several probes may share a name. NULL ends the list. */
    const char *condition; /* the changed condition, for display */
    const char *advice;    /* the probable mistake */
    unsigned needs;        /* enum probe_need */
    bool (*passes)(struct rerun *rerun);
    struct child_setup setup;   /* of the probe's child processes */
    enum guard_mistake mistake; /* for probe_guard() */

    /* For probe_snapshots(). The frozen interactions are applied between freezing and writing, and again after the
     * restore. */
    unsigned snapshots, frozen_interactions;
    bool changes_process;

    const char *go_advice; /* NULL = `advice` also fits Go */
};

/* A probe's advice holds only if the probes before it have passed. */
extern const struct probe probes[];

/* The probe under whose name and advice a violation is reported. Any probe can run into a late use of bytes, which
 * ends its child process. */
const struct probe *probe_to_report(const struct probe *finder, const struct violation *violation);

/* The probe's advice, for the language of the state machine. */
const char *probe_advice(const struct probe *probe, const struct machine_under_test *machine);

/* Whether the state machine of the recording has the functions that the probe needs. */
bool probe_fits(const struct probe *probe, const struct machine_under_test *recorded);

/* machine  the version under test. *ret is set only if the probe finds a mistake. */
bool probe_finds(const struct probe *probe, const struct recording *recording, const struct machine_under_test *machine,
                 struct violation *ret);

/* --- limits.c and delays.c run the lines of a recording again. Their results may differ, so they are not compared.
 * --- */

/* Both add to the recording's counts or examples, and return false after filling *ret. */
bool limits_hold(const struct recording *recording, struct violation *ret);
bool delays_are_tolerated(const struct recording *recording, struct violation *ret);

/* `examples` has a kit_message for each sort of dead letter, whose body is the first such DeadLetter. Dead letters
 * are of the same sort if their kinds, their messages' names and their receivers' types are equal. Returns whether
 * this dead letter was added. */
bool dead_letter_examples_add(struct buffer *examples, struct slice encoded);

#endif
