/* SPDX-License-Identifier: Apache-2.0 */
/* exceptions.c - turns an exception or a panic in the author's code into the rejection of one call.
 *
 * The SDK of each language catches it, and calls lockstep_fault(). The text never becomes part of a reply or a dead
 * letter on a node: replicas compare those, and their system libraries word exceptions differently. It may also quote
 * the data of other clients.
 *
 * Thread: the state machine thread. */
#include <stdio.h>
#include <sys/param.h>

#include "statemachine/runtime/managed/managed_internal.h"

enum { FAULT_TEXT_BYTES = 1200 }; /* leaves room for the frames in the node's list of faults */

int managed_fault(struct lockstep_state *state, struct lockstep_bytes why)
{
    struct managed_call *call = (struct managed_call *)(void *)state;
    const struct lockstep_host *host = state->host;

    /* Rust unwinds an abandoned query with a panic, which is no bug of the author. */
    if (state->must_return && call->budget == BUDGET_OF_QUERY) {
        managed_call_refuse(call, LOCKSTEP_GRPC_ABORTED, "nobody waits for this query");
        return LOCKSTEP_GRPC_ABORTED;
    }

    char text[FAULT_TEXT_BYTES];
    snprintf(text, sizeof text, "%.*s", (int)MIN(why.count, sizeof text), why.count > 0 ? (const char *)why.at : "");

    /* init(), convert() and the checks have no client, and their failure goes to the operator. */
    const bool has_client = state->command != &call->no_command;
    managed_call_refuse(call, LOCKSTEP_FAULTED, "%s", has_client ? lockstep_fault_text(host, text) : text);

    /* An interrupted query (H9), or a call beyond its budget, may only have failed because its loop has ended early. */
    if (call->failure < 0 || managed_budget_is_exceeded(call) || lockstep_should_return(state)) return LOCKSTEP_FAULTED;

    if (has_client && LOCKSTEP_HAS(host, end_call)) host->end_call(host->context, LOCKSTEP_FAULTED, text, strlen(text));
    call->is_counted = true;

    /* The log takes one line at a time. */
    for (char *rest = text; rest != NULL && *rest != 0;) host->log(host->context, strsep(&rest, "\n"));
    return LOCKSTEP_FAULTED;
}
