/* SPDX-License-Identifier: Apache-2.0 */
/* runtime.h - the guest's memory and limits.
 *
 *   0      NULL_BYTES    constant_end       low                              end         MEMORY_BYTES
 *   | NULL | static data |          <- stack | stack in use | arguments, heap | ->        |
 *          |<---------------------------- may be read ---------------------->|
 *                        |<-------------- may be written ------------------->|
 *
 * The stack and the heap grow away from each other, so all bytes that a turn has written lie between `low` and `end`.
 * Zeroing that range gives each turn the same memory (Y15).
 * Thread: a single thread at a time. All state machines of a loaded plugin share the sandbox, which has no state
 * between turns. */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_SANDBOX_RUNTIME_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_SANDBOX_RUNTIME_H

#include <setjmp.h>
#include <stdint.h>
#include <string.h>

#include "extensions/entities/sandbox/wasm2c.h"

enum {
    NULL_BYTES = 64 << 10, /* build.sh gives the linker these three sizes, too */
    STACK_BYTES = 1 << 20,
    MEMORY_BYTES = 16 << 20,
    DEPTH_MAX = 256, /* build.sh limits a frame to 4 KiB, so the guest needs at most 1 MiB of the thread's real stack */
    STEPS_MAX = 1000000,
    STEP_BYTES = 32, /* copying or allocating this many bytes counts as a step */
    FAULT_BYTES = 256,
};

struct sandbox {
    uint64_t constant_end, low, end;
    int64_t steps_left;
    uint32_t depth;
    uint32_t errno_at; /* the only static variable that a turn may write */
    GUEST_INSTANCE guest;
    jmp_buf on_fault;
    uint32_t functions[DEPTH_MAX]; /* the numbers of the guest's running functions */
    char why[FAULT_BYTES];
};

#pragma GCC visibility push(hidden)
extern struct sandbox sandbox;
extern uint8_t sandbox_memory[MEMORY_BYTES];

/* Load the static data and run the guest's constructors. From then on their results are constant. May fault. */
void sandbox_start(void);

/* Undo all effects of a turn, however the turn has ended. */
void sandbox_reset(void);

/* Write the reason and the running functions to sandbox.why, and jump to sandbox.on_fault. */
_Noreturn void sandbox_fault(const char *why) __attribute__((cold));
_Noreturn void sandbox_fault_at(uint64_t address) __attribute__((cold));
_Noreturn void sandbox_fault_steps(void) __attribute__((cold));

/* Allow a write below sandbox.low, or fault. */
void sandbox_widen(uint64_t address, uint64_t bytes);
#pragma GCC visibility pop

static inline void sandbox_spend(uint64_t steps)
{
    sandbox.steps_left -= (int64_t)steps;
    if (sandbox.steps_left < 0) sandbox_fault_steps();
}

/* Addresses and sizes are sums of a few 32-bit numbers, so the checks cannot overflow. */
static inline const void *sandbox_readable(uint64_t address, uint64_t bytes)
{
    if (address < NULL_BYTES || address + bytes > sandbox.end) sandbox_fault_at(address);
    return sandbox_memory + address;
}

static inline void *sandbox_writable(uint64_t address, uint64_t bytes)
{
    if (UNLIKELY(address < sandbox.low || address + bytes > sandbox.end)) sandbox_widen(address, bytes);
    return sandbox_memory + address;
}

/* The address of zeroed memory that lasts until the end of the turn, aligned to 16 bytes. */
static inline uint32_t sandbox_allocate(uint64_t bytes)
{
    uint64_t address = sandbox.end;
    if (bytes > MEMORY_BYTES - address) sandbox_fault("more than 16 MiB of memory");

    sandbox_spend(bytes / STEP_BYTES);
    sandbox.end += (bytes + 15) / 16 * 16;
    return (uint32_t)address;
}

#endif
