/* SPDX-License-Identifier: Apache-2.0 */
/* runtime.c - see runtime.h. This file takes the place of wabt's runtime, which finds faults with a signal handler. */
#include "statemachine/sandbox/runtime.h"

#include <stdlib.h>

enum { FUNCTIONS_SHOWN = 3, NAME_BYTES_SHOWN = 40, WIDEN_BYTES = 128 };

struct sandbox sandbox;
_Alignas(64) uint8_t sandbox_memory[MEMORY_BYTES];

/* --- faults --- */

static void fault_append(const char *text, size_t bytes_max)
{
    size_t room = FAULT_BYTES - 1 - strlen(sandbox.why);
    strncat(sandbox.why, text, bytes_max < room ? bytes_max : room);
}

void sandbox_fault(const char *why)
{
    sandbox.why[0] = 0;
    fault_append(why, FAULT_BYTES);
    /* Function 0 is lockstep's own, and names that begin with _ belong to the compiler and the libraries. */
    for (uint32_t i = sandbox.depth, shown = 0; i > 1 && shown < FUNCTIONS_SHOWN; i--) {
        const char *name = sandbox.functions[i - 1] + strlen("w2c_");
        if (strcmp(name, "rust_begin_unwind") == 0) break; /* a panic names its own place */
        if (name[0] == '_') continue;
        fault_append(shown++ == 0 ? ", in " : " < ", FAULT_BYTES);
        const char *parameters = strstr(name, "_lockstep_turn_"); /* C++ has them in a handler's name */
        fault_append(name, parameters != NULL ? (size_t)(parameters - name) : NAME_BYTES_SHOWN);
    }
    longjmp(sandbox.on_fault, 1);
}

void sandbox_fault_at(uint64_t address)
{
    uint32_t stack = sandbox.guest.w2c___stack_pointer;
    if (stack < sandbox.constant_end || stack > sandbox.end) sandbox_fault("more than 1 MiB of stack");
    sandbox_fault(address < NULL_BYTES ? "a NULL pointer" : "a wild pointer");
}

void sandbox_fault_steps(void)
{
    sandbox_fault(sandbox.is_short ? "more than 10,000 steps after the command's first 250 million"
                                   : "more than 1,000,000 steps");
}

void sandbox_widen(uint64_t address, uint64_t bytes)
{
    if (address == sandbox.errno_at && bytes <= sizeof(int32_t)) return;
    if (address < NULL_BYTES || address + bytes > sandbox.end ||
        sandbox.guest.w2c___stack_pointer < sandbox.constant_end)
        sandbox_fault_at(address);
    if (address < sandbox.constant_end) sandbox_fault("a write to static data");
    sandbox.low = address / WIDEN_BYTES * WIDEN_BYTES;
}

/* --- turns --- */

static void sandbox_rewind(void)
{
    sandbox.low = sandbox.end = sandbox.constant_end + STACK_BYTES;
    sandbox.guest.w2c___stack_pointer = (uint32_t)sandbox.low;
    sandbox.steps_left = STEPS_MAX;
    sandbox.depth = 0;
    memset(sandbox_memory + sandbox.errno_at, 0, sizeof(int32_t));
}

void sandbox_reset(void)
{
    memset(sandbox_memory + sandbox.low, 0, sandbox.end - sandbox.low);
    sandbox_rewind();
}

void sandbox_start(void)
{
    Z_guest_init_module();
    Z_guest_instantiate(&sandbox.guest, NULL);
    sandbox.errno_at = *Z_guestZ_errno(&sandbox.guest);
    sandbox.constant_end = sandbox.low = NULL_BYTES;
    sandbox.end = *Z_guestZ___heap_base(&sandbox.guest);
    sandbox.steps_left = STEPS_MAX;
    Z_guestZ___wasm_call_ctors(&sandbox.guest);
    sandbox_allocate(WIDEN_BYTES - sandbox.end % WIDEN_BYTES); /* `low` must never be rounded into the constants */
    sandbox.constant_end = sandbox_allocate(STACK_BYTES);
    sandbox_rewind();
}

/* --- the functions of wasm-rt.h that wasm2c's code calls --- */

void wasm_rt_trap(wasm_rt_trap_t trap)
{
    switch (trap) {
    case WASM_RT_TRAP_DIV_BY_ZERO: sandbox_fault("a division by zero");
    case WASM_RT_TRAP_INT_OVERFLOW:
    case WASM_RT_TRAP_INVALID_CONVERSION: sandbox_fault("a result that does not fit into an integer");
    case WASM_RT_TRAP_CALL_INDIRECT: sandbox_fault("a wrong function pointer");
    default: sandbox_fault("an abort");
    }
}

/* The linker has merged equal types, so each type gets a new number. */
uint32_t wasm_rt_register_func_type(uint32_t params, uint32_t results, ...)
{
    static uint32_t count;
    return ++count;
}

void wasm_rt_allocate_memory(wasm_rt_memory_t *memory, uint32_t pages, uint32_t pages_max)
{
    *memory = (wasm_rt_memory_t){sandbox_memory, pages, pages_max, MEMORY_BYTES};
}

uint32_t wasm_rt_grow_memory(wasm_rt_memory_t *memory, uint32_t pages)
{
    sandbox_fault("a request for memory that does not go through malloc()");
}

/* A plugin is never unloaded, so the table is never freed. */
void wasm_rt_allocate_funcref_table(wasm_rt_funcref_table_t *table, uint32_t count, uint32_t count_max)
{
    *table = (wasm_rt_funcref_table_t){calloc(count, sizeof *table->data), count_max, count};
    if (table->data == NULL) sandbox_fault("no memory on this computer");
}
