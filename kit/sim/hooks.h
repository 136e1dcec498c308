/* SPDX-License-Identifier: Apache-2.0 */
/* hooks.h - lets a program that knows one state machine add its own clients and checks to a simulation.
 *
 * lockstep-sim has no hooks. The tests' program has them for three state machines (tests/model/sim/audit/).
 * Every function is required unless its comment says otherwise, and reports a failed check with world_violated().
 * Thread: one. */
#ifndef LOCKSTEP_KIT_SIM_HOOKS_H
#define LOCKSTEP_KIT_SIM_HOOKS_H

#include <stddef.h>
#include <stdint.h>

#include "kit/sim/plan.h"
#include "server/node/node.h"

struct inspection;
struct member;
struct workload_operation;
struct world;

/* The hooks' own state: for a whole run, and for one process of the state machine. */
struct audit_run;
struct audit;

/* The hooks may count their cases in so many elements of world.counts, from COUNTS on. */
enum { SIM_HOOK_COUNTS_MAX = 48 };

struct sim_hooks {
    const char *program; /* replays a failed seed */

    /* The clients' lines (workload.h), unless --commands or --queries is given. Each list ends with NULL. */
    const char *const *commands;
    const char *const *queries;
    const char *const *transfers; /* commands whose replies are deferred; NULL = there are none */

    bool wants_watchers; /* entities always have them */

    /* The size of the largest row in which entities keep a reply; 0 = not known. */
    uint64_t kept_reply_bytes_max;

    /* --- A run --- */

    /* Change the plan of an ordinary seed. May be NULL. */
    void (*adjust_plan)(struct sim_plan *plan);
    /* Returns the value of world.audit. */
    struct audit_run *(*run_open)();
    void (*run_close)(struct world *world);
    /* As checks_forget_from(). */
    void (*forget_from)(struct world *world, log_position position);
    /* The least value of the plan's think_ns_max in the lag phase. */
    uint64_t (*lag_think_ns)(const struct world *world);
    /* Run further phases, before the histories are judged. They begin and end with a healthy cluster. */
    void (*run_phases)(struct world *world);

    /* --- The clients --- */

    /* A client of a transfer was told to send this query for its result. */
    void (*await_result)(struct world *world, const char *query);
    /* Now and then, make the operation such a query, and return true. Allocates its payload. */
    bool (*make_query)(struct world *world, struct workload_operation *ret);
    /* That query was answered. `number` is the operation's reply_number. */
    void (*result_answered)(struct world *world, uint64_t number, int32_t code, const char *text);
    /* A query with the tag SIM_PROBE was answered, and has seen this log time. */
    void (*probe_answered)(struct member *m, uint64_t seen_ns);

    /* --- A process of the state machine --- */

    struct audit *(*process_open)(const struct inspection *process);
    void (*process_close)(struct audit *audit);
    /* The process gets this command next. Returns the command as it must get it, valid until the next call.
     * counts         the state machine must agree with the truth
     * dropped_cents  a sum that the hooks keep, and that the witness carries in its snapshots */
    const struct lockstep_command *(*command_begin)(struct audit *audit, const struct lockstep_command *command,
                                                    bool counts, int64_t *dropped_cents);
    void (*command_event)(struct audit *audit, struct lockstep_payload name, struct lockstep_payload content);
    /* Returns false if this is no answer, but the state machine's request to be crashed. */
    bool (*command_answer)(struct audit *audit, int32_t code, const void *bytes, size_t count);
    /* The command is applied, if one has begun. Returns false if the state breaks its invariant() on purpose. */
    bool (*command_end)(struct audit *audit);
    /* Check the whole state, between two commands. is_converted: by an upgrade, just now. */
    void (*check_state)(const struct audit *audit, log_position position, int64_t dropped_cents, bool is_converted);
    /* Whether a dry run must reject the state, although the simulation needs the upgrade. */
    bool (*forces_upgrade)(const struct audit *audit);

    /* --- The summary. `counts` has the sums of world.counts over all seeds that have passed. --- */

    /* Print the hooks' own counts, after a line that has not ended yet. */
    void (*print_counts)(const char *machine, const _Atomic uint64_t *counts);
    /* Whether so many seeds have missed a case that they should have reached. If so, prints why. */
    bool (*is_untested)(const char *machine, const _Atomic uint64_t *counts, uint64_t seeds, bool has_second);
};

#endif
