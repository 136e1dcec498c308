/* SPDX-License-Identifier: Apache-2.0 */
/* locks.h - the facts that tests/model/sim/machines/locks.c and its audit share. */
#ifndef LOCKSTEP_TESTS_MODEL_SIM_AUDIT_LOCKS_H
#define LOCKSTEP_TESTS_MODEL_SIM_AUDIT_LOCKS_H

/* The beginnings of the keys under which the state machine notes the timers and the jobs that are still to come. */
#define LOCKS_TIMER_NOTE "timer/" /* and the timer's bytes; the value is the timer's time, in decimal */
#define LOCKS_JOB_NOTE   "job/"   /* and the job's id; the value is the request */

/* The first byte of a timer, of a job's request, or of a worker's answer says how the handler behaves. */
enum {
    LOCKS_PLAIN = 'p',
    LOCKS_GROWS = 'g',   /* adds much to the state, so that the call may have to wait for the quota */
    LOCKS_AGAIN = 'a',   /* sets a timer and asks for a job, which are plain */
    LOCKS_REFUSES = 'r', /* the same, and then rejects, unless an operator has sent the dead letter again */
    LOCKS_CRASHES = 'c', /* has a fault in a tick that the audit has marked */
};

enum { LOCKS_CODE_REFUSED = 4, LOCKS_CODE_CRASHED = -77 };

#endif
