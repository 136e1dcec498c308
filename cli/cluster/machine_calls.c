/* SPDX-License-Identifier: Apache-2.0 */
/* machine_calls.c - `lockstep machine calls`: a node's calls by method, its slow calls, and the latest faults.
 * Thread: main. */
#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "cli/common/admin.h"
#include "cli/common/output.h"

#define ADDRESS_CHARACTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_.:[]-"

/* Where calls of a method may count in another row, because they were rejected or expired without its name. */
struct unknown_counts {
    bool rejected, expired;
};

static struct unknown_counts machine_calls_find_unknown(const Lockstep__V1__Calls *calls,
                                                        const Lockstep__V1__MethodCalls *method)
{
    struct unknown_counts unknown = {};

    /* lockstep knows a call by these names. Any other one is given only when the call runs. */
    if (method->name[0] == '/' || strcmp(method->name, "apply") == 0 || strcmp(method->name, "query") == 0)
        return unknown;

    for (size_t i = 0; i < calls->n_methods; i++) {
        const Lockstep__V1__MethodCalls *other = calls->methods[i];
        if (strcmp(other->kind, method->kind) != 0) continue;

        unknown.rejected |= other->rejected_by_node > 0;
        unknown.expired |= other->expired > 0;
    }
    return unknown;
}

static void machine_calls_count_cell(struct table *table, uint64_t count, bool has_unknown_part)
{
    if (has_unknown_part && count == 0)
        table_cell(table, "?");
    else
        table_cell(table, "%s%s", show_count(count), has_unknown_part ? "+?" : "");
}

static void machine_calls_print_methods(const Lockstep__V1__Calls *calls)
{
    static struct table table;
    const size_t shown = MIN(calls->n_methods, TABLE_ROWS_MAX - 1);
    bool has_unknown = false;

    table_begin(&table, "METHOD|KIND|OK|REJECTED|EXPIRED|FAULTED|MEAN|TOTAL");
    for (size_t i = 0; i < shown; i++) {
        const Lockstep__V1__MethodCalls *method = calls->methods[i];
        const uint64_t count = method->ok + method->rejected - method->rejected_by_node + method->faulted;
        const uint64_t spent_ns = method->spent_us * 1000;
        const struct unknown_counts unknown = machine_calls_find_unknown(calls, method);
        has_unknown |= unknown.rejected || unknown.expired;

        table_row(&table);
        table_cell(&table, "%s", method->name);
        table_cell(&table, "%s", method->kind);
        table_cell(&table, "%s", show_count(method->ok));
        machine_calls_count_cell(&table, method->rejected, unknown.rejected);
        machine_calls_count_cell(&table, method->expired, unknown.expired);
        table_cell(&table, "%s", show_count(method->faulted));
        table_cell(&table, "%s", show_duration(spent_ns / MAX(count, 1)));
        table_cell(&table, "%s", show_duration(spent_ns));
    }

    table_print(&table, stdout);
    if (shown < calls->n_methods) printf("and %zu more; -o json lists all\n", calls->n_methods - shown);
    if (has_unknown)
        printf("?: A call gets its name when it runs. If lockstep rejects it, or if it expires,\n"
               "   it counts under apply, query or its gRPC path.\n");
}

/* Another member may have a later snapshot, so the command names this node. */
static void machine_calls_print_replay(const Lockstep__V1__OverviewResponse *overview, uint64_t position)
{
    printf("  To run it again: lockstep machine replay");
    for (size_t i = 0; i < overview->n_nodes; i++) {
        /* The command is pasted into a shell, so leave out an address with any unusual character. */
        const char *client = overview->nodes[i]->client;
        const bool is_plain = client[strspn(client, ADDRESS_CHARACTERS)] == 0;
        if (is_plain && strcmp(overview->nodes[i]->name, overview->node) == 0) printf(" %s", client);
    }

    if (overview->application != NULL && overview->application->shard != NULL)
        printf(" --shard %" PRIu64, (uint64_t)overview->application->shard->number);
    printf(" --before %" PRIu64 "\n", position);
}

static void machine_calls_print_call(const Lockstep__V1__OverviewResponse *overview,
                                     const Lockstep__V1__ListedCall *call)
{
    const bool is_in_log = call->node[0] == 0;
    printf("%s  %s %s, %s position %" PRIu64, text_write_time(call->time_ms * 1000000, 3).text, call->kind,
           call->method, is_in_log ? "at" : "after", call->position);
    if (call->last_position > call->position) printf(" to %" PRIu64, call->last_position);
    if (!is_in_log) printf(", on %s", call->node);
    if (call->count > 1) printf(", %s times", show_count(call->count));
    if (call->spent_us > 0) printf(", took %s", show_duration(call->spent_us * 1000));
    printf("\n");

    for (struct slice rest = slice_of(call->text); rest.size > 0;) {
        const struct slice line = slice_split(&rest, '\n');
        printf("  %.*s\n", (int)line.size, line.data);
    }

    if (call->replayable)
        machine_calls_print_replay(overview, call->position);
    else if (is_in_log)
        printf("  Only the directory of a running 'lockstep backup follow' can replay it.\n");
}

static void machine_calls_print(const void *response)
{
    const Lockstep__V1__OverviewResponse *overview = response;
    const Lockstep__V1__Calls *calls = overview->calls;
    if (calls == NULL || calls->n_methods + calls->n_faults == 0) {
        printf("%s has run no calls since it started\n", overview->node);
        return;
    }

    printf("Calls on %s since it started:\n", overview->node);
    machine_calls_print_methods(calls);

    if (calls->n_faults > 0)
        printf("\nLatest faults%s:\n", calls->has_texts ? "" : " (their texts need the permissions read and operate)");
    for (size_t i = 0; i < calls->n_faults; i++) machine_calls_print_call(overview, calls->faults[i]);

    if (calls->n_slow > 0) printf("\nLatest slow calls:\n");
    for (size_t i = 0; i < calls->n_slow; i++) machine_calls_print_call(overview, calls->slow[i]);
}

/* Source lines take a moment to resolve. A steady flow of new faults must not delay the output for long. */
static bool machine_calls_is_resolving(const void *response)
{
    enum { WAITS_MAX = 40 };
    static unsigned waits;
    const Lockstep__V1__Calls *calls = ((const Lockstep__V1__OverviewResponse *)response)->calls;

    return calls != NULL && calls->resolving && calls->has_texts && waits++ < WAITS_MAX;
}

static int machine_calls_run(struct cli *cli)
{
    Lockstep__V1__OverviewRequest request = LOCKSTEP__V1__OVERVIEW_REQUEST__INIT;
    request.calls = true;
    return admin_call_until_done(cli, RPC_OVERVIEW, &request.base, machine_calls_is_resolving, machine_calls_print);
}

const struct command command_machine_calls = {
    .name = "machine calls",
    .group = HELP_GROUP_TROUBLESHOOT,
    .text = "show calls by method, the latest faults, and slow calls",
    .details = "Shows what one node's state machine has run since the node started. Every node runs all commands and "
               "timers, but only its own queries; select a node with --to. The faults are those of all nodes.\n"
               "REJECTED includes the calls that this node has rejected, for example during an overload. A call has "
               "EXPIRED if its deadline has passed; if it has run anyway, it also counts by its outcome.\n"
               "A fault is an exception, a crash or a hang, and is listed with its stack trace. A call is slow if it "
               "takes 50 ms or more. The 'lockstep machine replay' line below a call shows the command and the "
               "state before it.\n",
    .talks = true,
    .takes_shard = true,
    .run = machine_calls_run,
};
