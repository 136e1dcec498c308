/* SPDX-License-Identifier: Apache-2.0 */
/* failure.c - records why lockstep fails a call. The first reason counts, and overrides the author's result.
 * Thread: the state machine thread. */
#include <stdio.h>

#include "statemachine/runtime/managed/managed_internal.h"

void managed_call_refuse(struct managed_call *call, int code, const char *format, ...)
{
    if (call->failure != 0) return;

    va_list arguments;
    va_start(arguments, format);
    call->reply_bytes = (size_t)vsnprintf(call->reply, sizeof call->reply, format, arguments);
    va_end(arguments);
    call->failure = code;
}

/* Running out of memory overrides an earlier rejection, and becomes a fault. A replica with more memory could reach
 * a different result, so answering would make the replicas diverge. */
void managed_call_fail_no_memory(struct managed_call *call)
{
    call->failure = 0;
    managed_call_refuse(call, LOCKSTEP_ENOMEM, "out of memory");
}
