/* SPDX-License-Identifier: Apache-2.0 */
/* runtime.c - the memory and the checks of the sandbox.
 *
 * From low to high addresses, the guest's memory holds a guard for NULL pointers, the constant data, the stack and
 * the heap. The stack grows down and the heap grows up, so everything that a turn has written lies in the single
 * range from sandbox.low to sandbox.end, apart from errno. Clearing that range before the next turn means that no
 * state can survive outside the entities' records.
 *
 * This file replaces wabt's runtime, which detects faults with a signal handler. The guest's code is compiled as a
 * part of this file, so that the compiler inlines the checks. */
#include "extensions/entities/sandbox/runtime.h"

#include <stdlib.h>

#include "extensions/entities/sandbox/module.c" /* made by wasm2c */

enum { FUNCTIONS_SHOWN = 3, NAME_BYTES_SHOWN = 40, WIDEN_BYTES = 128 };

struct sandbox sandbox;
_Alignas(64) uint8_t sandbox_memory[MEMORY_BYTES];

/* --- faults --- */

static const char *const function_names[] = {
#include "extensions/entities/sandbox/names.inc" /* made by checks.awk */
};

static void fault_append(const char *text, size_t bytes_max)
{
    size_t capacity = FAULT_BYTES - 1 - strlen(sandbox.why);
    strncat(sandbox.why, text, bytes_max < capacity ? bytes_max : capacity);
}

void sandbox_fault(const char *why)
{
    sandbox.why[0] = 0;
    fault_append(why, FAULT_BYTES);

    /* Append a short backtrace, innermost first. Frame 0 is lockstep's own, and names that begin with _ or std::
     * belong to the compiler and the libraries. */
    for (uint32_t i = sandbox.depth, shown = 0; i > 1 && shown < FUNCTIONS_SHOWN; i--) {
        const char *name = function_names[sandbox.functions[i - 1]];
        if (strcmp(name, "rust_begin_unwind") == 0) break; /* a panic names its own place */
        if (name[0] == '_' || strncmp(name, "std__", 5) == 0) continue;

        fault_append(shown == 0 ? ", in " : " < ", FAULT_BYTES);
        shown++;
        const char *parameters = strstr(name, "_lockstep_turn_"); /* C++ has them in a handler's name */
        if (parameters == NULL) parameters = strstr(name, "_lockstep_view_");
        fault_append(name, parameters != NULL ? (size_t)(parameters - name) : NAME_BYTES_SHOWN);
    }

    longjmp(sandbox.on_fault, 1);
}

void sandbox_fault_at(uint64_t address)
{
    /* A stack overflow also shows up as a bad address, so check for that first. */
    uint32_t stack = *EXPORTED(stack_pointer);
    if (stack < sandbox.constant_end || stack > sandbox.end) sandbox_fault("more than 1 MiB of stack");
    sandbox_fault(address < NULL_BYTES ? "a NULL pointer" : "a wild pointer");
}

void sandbox_fault_steps(void)
{
    sandbox_fault("more than 1,000,000 steps");
}

void sandbox_widen(uint64_t address, uint64_t bytes)
{
    /* errno is the only static variable that a turn may write. sandbox_rewind() clears it. */
    if (address == sandbox.errno_at && bytes <= sizeof(int32_t)) return;

    if (address < NULL_BYTES || address + bytes > sandbox.end || *EXPORTED(stack_pointer) < sandbox.constant_end)
        sandbox_fault_at(address);
    if (address < sandbox.constant_end) sandbox_fault("a write to static data");

    /* The stack has grown. Rounding down lets neighbouring writes take the fast path. */
    sandbox.low = address / WIDEN_BYTES * WIDEN_BYTES;
}

/* --- turns --- */

/* Empty the stack and the heap, and renew the budget of steps. */
static void sandbox_rewind(void)
{
    sandbox.low = sandbox.end = sandbox.constant_end + STACK_BYTES;
    *EXPORTED(stack_pointer) = (uint32_t)sandbox.low;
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
    GUEST_INSTANTIATE(&sandbox.guest);
#define DATA(address, bytes) memcpy(sandbox_memory + address, bytes, sizeof bytes - 1)
#include "extensions/entities/sandbox/data.inc" /* made by checks.awk */
    sandbox.errno_at = *EXPORTED(errno);

    /* Constructors may write static data, so nothing is constant yet. */
    sandbox.constant_end = sandbox.low = NULL_BYTES;
    sandbox.end = *EXPORTED(heap_base);
    sandbox.steps_left = STEPS_MAX;
    EXPORTED(wasm_call_ctors);

    /* Everything allocated so far becomes constant, and the turns' stack goes above it. */
    sandbox_allocate(WIDEN_BYTES - sandbox.end % WIDEN_BYTES); /* `low` must never be rounded into the constants */
    sandbox.constant_end = sandbox_allocate(STACK_BYTES);
    sandbox_rewind();
}

/* --- the checks that checks.awk puts into the guest --- */

#define CHECK extern inline __attribute__((always_inline))

CHECK void IMPORTED(enter, uint32_t function)
{
    if (sandbox.depth == DEPTH_MAX) sandbox_fault("more than 256 nested calls");
    sandbox.functions[sandbox.depth++] = function;
    sandbox_spend(1);
}

CHECK void IMPORTED(leave)
{
    sandbox.depth--;
}

CHECK void IMPORTED(step)
{
    sandbox_spend(1);
}

CHECK void IMPORTED(memory_fill, uint32_t to, uint32_t value, uint32_t bytes)
{
    if (bytes != 0) memset(sandbox_writable(to, bytes), (int)value, bytes);
    sandbox_spend(bytes / STEP_BYTES);
}

CHECK void IMPORTED(memory_copy, uint32_t to, uint32_t from, uint32_t bytes)
{
    if (bytes != 0) memmove(sandbox_writable(to, bytes), sandbox_readable(from, bytes), bytes);
    sandbox_spend(bytes / STEP_BYTES);
}

CHECK uint32_t IMPORTED(memory_size)
{
    return MEMORY_BYTES >> 16; /* in pages of 64 KiB */
}

CHECK uint32_t IMPORTED(memory_grow, uint32_t pages)
{
    sandbox_fault("a request for memory that does not go through malloc()");
}

#define LOAD(name, type, stored)                                                                                       \
    CHECK type IMPORTED(name, uint32_t address, uint32_t offset)                                                       \
    {                                                                                                                  \
        stored value;                                                                                                  \
        memcpy(&value, sandbox_readable((uint64_t)address + offset, sizeof value), sizeof value);                      \
        return (type)value;                                                                                            \
    }

#define STORE(name, type, stored)                                                                                      \
    CHECK void IMPORTED(name, uint32_t address, type value, uint32_t offset)                                           \
    {                                                                                                                  \
        memcpy(sandbox_writable((uint64_t)address + offset, sizeof(stored)), &(stored){value}, sizeof(stored));        \
    }

/* clang-format off */
LOAD(i32_load8_s,  uint32_t, int8_t)   LOAD(i32_load8_u,  uint32_t, uint8_t)   STORE(i32_store8,  uint32_t, uint8_t)
LOAD(i32_load16_s, uint32_t, int16_t)  LOAD(i32_load16_u, uint32_t, uint16_t)  STORE(i32_store16, uint32_t, uint16_t)
                                       LOAD(i32_load,     uint32_t, uint32_t)  STORE(i32_store,   uint32_t, uint32_t)
LOAD(i64_load8_s,  uint64_t, int8_t)   LOAD(i64_load8_u,  uint64_t, uint8_t)   STORE(i64_store8,  uint64_t, uint8_t)
LOAD(i64_load16_s, uint64_t, int16_t)  LOAD(i64_load16_u, uint64_t, uint16_t)  STORE(i64_store16, uint64_t, uint16_t)
LOAD(i64_load32_s, uint64_t, int32_t)  LOAD(i64_load32_u, uint64_t, uint32_t)  STORE(i64_store32, uint64_t, uint32_t)
                                       LOAD(i64_load,     uint64_t, uint64_t)  STORE(i64_store,   uint64_t, uint64_t)
                                       LOAD(f32_load,     float,    float)     STORE(f32_store,   float,    float)
                                       LOAD(f64_load,     double,   double)    STORE(f64_store,   double,   double)

/* --- the functions of wasm-rt.h that wasm2c's code calls --- */

void wasm_rt_trap(wasm_rt_trap_t trap)
/* clang-format on */
{
    switch (trap) {
    case WASM_RT_TRAP_DIV_BY_ZERO: sandbox_fault("a division by zero");
    case WASM_RT_TRAP_INT_OVERFLOW:
    case WASM_RT_TRAP_INVALID_CONVERSION: sandbox_fault("a result that does not fit into an integer");
    case WASM_RT_TRAP_CALL_INDIRECT: sandbox_fault("a wrong function pointer");
    default: sandbox_fault("an abort");
    }
}

/* Only an older wasm2c calls this function. The linker has merged equal types, so each type gets a new number. */
uint32_t wasm_rt_register_func_type(uint32_t params, uint32_t results, ...)
{
    static uint32_t count;
    return ++count;
}

/* A plugin is never unloaded, so the table is never freed. */
void wasm_rt_allocate_funcref_table(wasm_rt_funcref_table_t *table, uint32_t count, uint32_t count_max)
{
    *table = (wasm_rt_funcref_table_t){calloc(count, sizeof *table->data), count_max, count};
    if (table->data == NULL) sandbox_fault("no memory on this computer");
}
