/* SPDX-License-Identifier: Apache-2.0 */
/* audit.h - checks a machine of machines/accounts.c through its queries. Does nothing for other machines.
 * The witness calls these functions between commands, when the machine's state is complete. */
#ifndef LOCKSTEP_TESTS_SIM_AUDIT_H
#define LOCKSTEP_TESTS_SIM_AUDIT_H

#include "tests/sim/world.h"

#define AUDIT_MACHINE "sim-accounts"
/* The last command of a run. No other command sets this quota. */
#define AUDIT_LAST_LINE "! .limits {\"quota\":999999999,\"turns\":10000}"
enum { AUDIT_QUOTA_LAST = 999999999 };

/* From the reply to `.usage`. */
struct audit_usage {
    int64_t bytes, quota, entities, failed_jobs, waiting, turns;
};

/* For one machine. The witness sets the first three members, and zeroes the others. */
struct audit {
    struct member *m;
    const struct lockstep_machine *table;
    void *machine;
    uint64_t tick_ns; /* of the last tick that had to run all timers; 0 = none */

    /* The command under way. */
    struct audit_command {
        bool is_open, is_first; /* is_first: no other replica has applied the command */
        enum { AUDIT_TICK, AUDIT_MESSAGE, AUDIT_CONFIGURE, AUDIT_ANSWER, AUDIT_AGAIN, AUDIT_OTHER } kind;
        uint64_t time_ns;
        int32_t code;
        unsigned events;
        struct audit_usage usage; /* before the command */
        struct lockstep_hash hash;
    } command;
    struct lockstep_command marked;
};

/* The machine gets this command next. Returns the money that the command deletes at an operator's request.
 * counts  the machine must agree with the truth */
int64_t audit_begin(struct audit *audit, const struct lockstep_command *command, bool counts);
/* The command as the machine must get it, after audit_begin(): resumed_ns is odd if and only if a dead letter is sent again. */
const struct lockstep_command *audit_mark(struct audit *audit, const struct lockstep_command *command);
void audit_event(struct audit *audit, struct lockstep_payload name, struct lockstep_payload content);
/* The command is applied, and the witness has set its code. */
void audit_end(struct audit *audit);
/* Look at the whole state. dropped_cents: the sum of audit_begin() over all commands. is_converted: by an upgrade, just now. */
void audit_accounts(const struct audit *audit, int64_t dropped_cents, bool is_converted);

#endif
