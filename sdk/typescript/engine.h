/* SPDX-License-Identifier: Apache-2.0 */
/* engine.h - declarations that the engine's files share. Thread: the state machine's.
 * A process has one engine per plugin. That serves any number of instances, because no call leaves state in the
 * engine. */
#ifndef LOCKSTEP_SDK_TYPESCRIPT_ENGINE_H
#define LOCKSTEP_SDK_TYPESCRIPT_ENGINE_H

#include <quickjs/quickjs.h>

#include "lockstep/state.h"

/* --- engine.c --- */

/* The current call; NULL while the modules' top level runs. */
extern struct lockstep_state *engine_state;

/* Count work that the interpreter does not count itself. May end the call, as engine_stop() does. */
void engine_charge(uint64_t steps);

/* End the call with a fault, from any depth of QuickJS. No script can catch that. */
_Noreturn void engine_stop(const char *why);

/* --- heap.c --- */

/* Discard the whole heap, and create a runtime in it. */
JSRuntime *heap_new_runtime(void);

/* Keep the current heap as the one with which every call begins. Returns false if the process lacks memory. */
bool heap_save(void);

/* Undo all changes to the heap since heap_save(). */
void heap_restore(void);

size_t heap_used_bytes(void);

/* Let a call that has run out of memory describe its fault. */
void heap_open_reserve(void);

/* --- host.c --- */

/* The object through which a script reaches the map; see Host in lockstep-machine/host.ts. */
JSValue host_new_object(JSContext *js);

/* --- random.c --- */

/* Seed the generator for a new call. `subject` distinguishes calls at the same log position, and must outlive the
 * call. */
void random_begin(struct lockstep_bytes subject);

uint32_t random_next(void);

#endif
