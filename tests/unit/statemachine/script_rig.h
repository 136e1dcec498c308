/* SPDX-License-Identifier: Apache-2.0 */
/* script_rig.h - a managed state machine whose commands, queries and answers are scripts, such as "put a 1, get a, show".
 * Steps are separated by commas, and have a verb and up to two words. script_run() lists the verbs. */
#ifndef LOCKSTEP_TESTS_UNIT_STATEMACHINE_SCRIPT_RIG_H
#define LOCKSTEP_TESTS_UNIT_STATEMACHINE_SCRIPT_RIG_H

#include "statemachine/runtime/managed/managed_internal.h"
#include "tests/support/direct.h"
#include "tests/support/heap.h"
#include "tests/support/unit.h"

extern const struct lockstep_managed scripted;
extern const struct lockstep_managed least; /* has only apply() */
extern const char *tick_script, *init_script, *convert_script;
extern unsigned script_turns; /* of the verbs that loop without end */

extern struct lockstep_machine table;
extern struct direct machine;
extern char events[256], logged[1024];
extern unsigned event_count;

void script_rig_setup(void);
void script_rig_teardown(void);

int script_apply(struct lockstep_state *state, struct lockstep_bytes command);
void open_as(const struct lockstep_managed *definition);
/* Hand the state to a new machine, as if version `written_by` had written it. Returns the result of restore(). */
int restart(const struct lockstep_managed *definition, const char *written_by);
void set_quota(int bytes);
void tick_at(uint64_t time_ns, const char *script);
/* Send a worker's answer to a job. */
const char *finish(const char *id, struct slice answer);

bool has_hash(struct lockstep_hash expected);
struct application_totals figures(void);
uint64_t due_ns(void);
/* The reply to a line of the notation. */
const char *shown(enum notation_use use, const char *line);

#define says(command, expected_code, expected_reply)                                                                   \
    do {                                                                                                               \
        events[0] = 0;                                                                                                 \
        ck_assert_int_eq(direct_say(&machine, command), expected_code);                                                \
        ck_assert_str_eq((const char *)machine.reply, expected_reply);                                                 \
    } while (0)

#define asked(query, expected_code, expected_reply)                                                                    \
    do {                                                                                                               \
        ck_assert_int_eq(direct_ask(&machine, query), expected_code);                                                  \
        ck_assert_str_eq((const char *)machine.reply, expected_reply);                                                 \
    } while (0)

#define shows(query, expected)      ck_assert_str_eq(shown(NOTATION_QUERY, query), expected)
#define operates(command, expected) ck_assert_str_eq(shown(NOTATION_OPERATORS_COMMAND, command), expected)

#endif
