/* SPDX-License-Identifier: Apache-2.0 */
/* engine.h - declarations that the engine's files share. Thread: the state machine's.
 * A process has one engine per plugin. That serves any number of instances, because no call leaves state in the
 * engine. */
#ifndef LOCKSTEP_EXTENSIONS_TYPESCRIPT_RUNTIME_ENGINE_H
#define LOCKSTEP_EXTENSIONS_TYPESCRIPT_RUNTIME_ENGINE_H

#include <quickjs.h>

#include "lockstep/state.h"
#include "extensions/common/shared.h"

enum { STEPS_OF_A_CALL = 100000000 };

/* --- quickjs/stack-frames.patch --- */

/* Report the running JavaScript functions, innermost first. This only reads, so it is safe at any step. A position is
 * that of the function's latest call or slow instruction, or else of its start. A missing name starts with '<'. */
void JS_VisitStackFrames(JSContext *js, void (*visit)(const char *name, uint32_t line, uint32_t column));

/* --- date.c --- */

/* How often the current call has read the clock or a random number. */
extern uint32_t engine_volatile_reads;

/* Set the log time that Date reports. */
void date_set_now(uint64_t time_ns);

/* Date.parse(), called by QuickJS. Returns milliseconds since 1970, NaN, or an exception. */
JSValue date_parse(JSContext *js, JSValueConst text);

/* --- engine.c --- */

/* The current call; NULL while the modules' top level runs. */
extern struct lockstep_state *engine_state;

/* The page that the current call fills; NULL unless the call describes the tables. */
extern struct lockstep_page *engine_page;

/* In a check of the rows: ask for another call, which gets a copy of this cursor. Does nothing in other calls. */
void engine_continue_check(struct lockstep_bytes cursor, uint64_t done, uint64_t total);

/* In a check of the rows: remember a key's hash until the check ends, and return whether it is new. In other calls,
 * which must leave no trace (TS1), every key is new. */
bool engine_note_key(struct lockstep_bytes key);

/* End the call with a fault, from any depth of QuickJS. No script can catch that. */
_Noreturn void engine_stop(const char *why);

/* --- host.c --- */

/* The object through which a script reaches the map; see Host in lockstep-machine/host.ts. */
JSValue host_new_object(JSContext *js);

/* --- random.c --- */

/* Seed the generator for a new call. `subject` distinguishes calls at the same log position, and must outlive the
 * call. */
void random_begin(struct lockstep_bytes subject);

/* Only within a call: the modules' top level runs before the secret is known. */
uint32_t random_next(void);

#endif
