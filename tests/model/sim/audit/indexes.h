/* SPDX-License-Identifier: Apache-2.0 */
/* indexes.h - the facts that tests/model/sim/machines/indexes.c and table_checks.c share. */
#ifndef LOCKSTEP_TESTS_MODEL_SIM_AUDIT_INDEXES_H
#define LOCKSTEP_TESTS_MODEL_SIM_AUDIT_INDEXES_H

/* This query checks the promises of tables. It replies with a struct indexes_state, or is rejected with the promise
 * that the state or an earlier call has broken. */
#define INDEXES_CHECK "check"

struct indexes_state {
    bool has_unreadable_row;
    bool has_old_duplicate; /* from a version in which the index was not unique */
};

#endif
