/* SPDX-License-Identifier: Apache-2.0 */
/* exceptions.c - finds out where a C++ exception was thrown.
 *
 * A `catch` block runs too late for that, because the stack is unwound by then. But the unwinder first searches for
 * that block, and calls the "personality routine" of each frame on the way, while the stack is still intact.
 * runner_run_traced() is a frame with such a routine. So nothing is done until an exception leaves a handler.
 *
 * Thread: the state machine thread. Source: Itanium C++ ABI, Exception Handling, 1.3 and 1.6. */
#include <errno.h>
#include <unwind.h>

#include "statemachine/runner/internal.h"

static _Thread_local struct runner *traced_runner;

/* Only the directive below refers to this function, so link-time optimization must neither drop nor rename it. */
__attribute__((used, visibility("hidden"))) _Unwind_Reason_Code runner_on_exception(int version,
                                                                                    _Unwind_Action actions);

_Unwind_Reason_Code runner_on_exception(int version, _Unwind_Action actions)
{
    (void)version;
    if ((actions & _UA_SEARCH_PHASE) == 0) return _URC_CONTINUE_UNWIND;

    /* Whatever its type, an exception after a failed allocation may not occur on other replicas. Ending the search
     * aborts the process, which the node sees as a lack of memory (X11). */
    if (errno == ENOMEM) return _URC_FATAL_PHASE1_ERROR;

    runner_profile_record_stack(traced_runner);
    return _URC_CONTINUE_UNWIND;
}

int runner_run_traced(void *context, int (*function)(void *argument), void *argument)
{
    /* 0x1b: the routine's address is stored as a signed 32-bit offset. */
    __asm__(".cfi_personality 0x1b, runner_on_exception");

    traced_runner = context;
    errno = 0;
    const int result = function(argument);

    /* A tail call would remove this frame. */
    __asm__ volatile("" : : : "memory");
    return result;
}
