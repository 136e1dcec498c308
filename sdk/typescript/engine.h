/* SPDX-License-Identifier: Apache-2.0 */
/* engine.h - what the files of the engine share. Thread: the machine's.
 * A process has one engine for each machine's file. That suffices for any number of machines, because no call leaves a trace. */
#ifndef LOCKSTEP_SDK_TYPESCRIPT_ENGINE_H
#define LOCKSTEP_SDK_TYPESCRIPT_ENGINE_H

#include <quickjs/quickjs.h>

#include "lockstep/state.h"

/* --- engine.c --- */

/* The present call; NULL while the modules' top level runs. */
extern struct lockstep_state *engine_state;

/* Count work that the interpreter does not count itself. May end the call, as engine_stop() does. */
void engine_charge(uint64_t steps);

/* End the call with a fault, from any depth of QuickJS. No script can catch that. */
_Noreturn void engine_stop(const char *why);

/* --- heap.c --- */

/* Forget the whole heap, and make a runtime in it. */
JSRuntime *heap_new_runtime(void);

/* Keep the present heap as the one with which every call begins. Returns false if the process lacks memory. */
bool heap_save(void);

void heap_restore(void);

size_t heap_used_bytes(void);

/* Let a call that has run out of memory describe its fault. */
void heap_open_reserve(void);

/* --- host.c --- */

/* The object through which a script reaches the map; see Host in lockstep-machine/host.ts. */
JSValue host_new_object(JSContext *js);

/* --- random.c --- */

/* Choose the numbers of a new call. subject: tells this call from the others at its position; must outlive the call. */
void random_begin(struct lockstep_bytes subject);

uint32_t random_next(void);

#endif
