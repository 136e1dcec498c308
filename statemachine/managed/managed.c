/* SPDX-License-Identifier: Apache-2.0 */
/* managed.c - the machine's table: hands each command, tick and query to the author's function, as a call.
 * Thread: the machine's. Owns: struct managed. */
#include <inttypes.h>
#include <malloc.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>
#include <xxhash.h>

#include "base/text.h"
#include "statemachine/managed/managed_internal.h"

enum { TRIM_BYTES_MIN = 16 << 20 };

#define MANAGED_ONLY_SERVICE "this machine is a gRPC service; call its methods with a stub, grpcurl or curl"

static void managed_answer(const struct managed_call *call, int result, struct lockstep_replies *replies)
{
    enum lockstep_outcome outcome = result == 0 ? LOCKSTEP_OK : result > 0 ? LOCKSTEP_REJECT : LOCKSTEP_FATAL;
    replies->answer(replies, outcome, result, call->reply, call->reply_bytes);
}

/* No client sees the failure of a timer, and the timer is tried again each second. So the log tells of the first failure. */
static void managed_log_failure(struct managed *managed, const char *function, int result)
{
    const struct managed_call *call = &managed->call;
    char line[300];
    if (managed->has_logged_failure) return;
    managed->has_logged_failure = true;
    snprintf(line, sizeof line, "%s() was refused with code %d, and is tried again: %.*s", function, result,
             (int)call->reply_bytes, call->reply);
    call->face.host->log(call->face.host->context, line);
}

static int managed_run_handler(struct managed *managed, struct lockstep_bytes payload)
{
    const struct lockstep_managed *definition = managed->definition;
    struct lockstep_state *state = &managed->call.face;
    if (state->command->kind == LOCKSTEP_CALL)
        return definition->service->methods[state->command->method].handler(state, payload);
    if (definition->apply != NULL) return definition->apply(state, payload);
    managed_call_refuse(&managed->call, LOCKSTEP_MALFORMED, MANAGED_ONLY_SERVICE);
    return 0;
}

/* MS6: only the end of the command counts, and a command that does not add to the state always passes. */
static int managed_run_command(struct managed *managed, struct lockstep_bytes payload)
{
    uint64_t before_bytes = managed_usage_bytes(managed);
    int returned = managed_run_handler(managed, payload);
    uint64_t bytes = managed_usage_bytes(managed), quota_bytes = managed_quota_bytes(managed);
    if (returned != 0 || managed->call.failure != 0 || bytes <= before_bytes) return returned;
    managed->refused_bytes = bytes > quota_bytes ? bytes - before_bytes : 0;
    if (bytes > quota_bytes)
        managed_call_refuse(&managed->call, LOCKSTEP_OVER_QUOTA,
                            "the state has %" PRIu64 " bytes, its quota is %" PRIu64
                            ", and this command would add %" PRIu64
                            "; see `lockstep state quota`, and delete data or run `lockstep state quota SIZE`",
                            before_bytes, quota_bytes, bytes - before_bytes);
    return 0;
}

/* MS6: a timer is promised work, so it may exceed the quota. Above twice the quota it waits, rather than use up the memory. */
static int managed_run_tick(struct managed *managed, struct lockstep_replies *events)
{
    struct managed_call *call = &managed->call;
    const struct lockstep_hash before = tree_totals(call->tree)->hash;
    uint64_t before_bytes = managed_usage_bytes(managed);
    int returned = managed->definition->tick(&call->face);
    uint64_t bytes = managed_usage_bytes(managed);
    if (returned == 0 && bytes > before_bytes && bytes / 2 > managed_quota_bytes(managed))
        managed_call_refuse(
            call, LOCKSTEP_OVER_QUOTA,
            "the state would grow above twice its quota; delete data or run `lockstep state quota SIZE`");
    int result = managed_call_end(call, returned, events);
    bool has_changed = memcmp(&before, &tree_totals(call->tree)->hash, sizeof before) != 0;
    managed->busy_tick_ns = has_changed ? call->face.command->time_ns : 0;
    if (result > 0) managed_log_failure(managed, "tick", result);
    if (result == 0 && has_changed) managed->has_logged_failure = false;
    return result;
}

/* A time that is not after the last tick gets only a tick a second. That is right only if the tick has achieved nothing. */
static void managed_ask_due(struct managed *managed)
{
    uint64_t due_ns = managed->definition->due_ns(managed_call_begin(&managed->call, NULL, false));
    int result = managed_call_end(&managed->call, 0, NULL);
    if (result != 0) managed_log_failure(managed, "due_ns", result);
    if (result != 0) due_ns = 0;
    /* A machine may name any past time, such as 0, to get a tick now. Such a timer is due since the command that has set it. */
    uint64_t since_ns = managed->timer_ns != 0 ? MIN(managed->timer_ns, managed->time_ns) : managed->time_ns;
    managed->timer_ns = MAX(due_ns, since_ns);
    managed->has_asked_due = true;
    managed->due_ns = managed->busy_tick_ns != 0 ? MAX(due_ns, managed->busy_tick_ns + 1) : due_ns;
}

/* MS12. glibc keeps freed chunks in an unsorted list, and malloc_trim() visits each. A request that no cache can
 * serve moves up to 10,000 chunks to the bins for their sizes, and malloc_trim() skips the bins of small chunks. */
static void managed_sort_free_chunks(void)
{
    void *volatile page = malloc(4096);
    free(page);
}

/* MS12. free() alone returns only the end of the heap. */
static void managed_return_memory(struct managed *managed)
{
    uint64_t bytes = managed_usage_bytes(managed), peak_bytes = MAX(managed->peak_bytes, bytes);
    bool has_shrunk = peak_bytes - bytes > MAX(peak_bytes / 8, TRIM_BYTES_MIN);
    managed->peak_bytes = has_shrunk ? bytes : peak_bytes;
    if (has_shrunk) (void)malloc_trim(0);
}

static int managed_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    struct managed *managed = machine;
    struct managed_call *call = &managed->call;
    struct lockstep_replies *events = replies->event != NULL ? replies : NULL;
    if (managed_usage_bytes(managed) < managed->peak_bytes) managed_sort_free_chunks();
    for (const struct lockstep_command *command; (command = batch->next(batch)) != NULL;) {
        const struct lockstep_bytes payload = {command->payload, command->payload_bytes};
        int result;
        managed->time_ns = command->time_ns;
        (void)managed_call_begin(call, command, true);
        if (command->kind == LOCKSTEP_TICK || command->kind == LOCKSTEP_TICK_AFTER_SKIP)
            result = managed_run_tick(managed, events);
        else if (command->kind > LOCKSTEP_CALL)
            result = managed_call_end(call, managed_operate(managed, command->kind, payload), events);
        else
            result = managed_call_end(call, managed_run_command(managed, payload), events);
        managed_answer(call, result, replies);
        /* H7: no client has seen the answer yet. So a command that makes due_ns() crash can still be skipped. */
        if (result >= 0 && managed->definition->due_ns != NULL) managed_ask_due(managed);
    }
    managed_return_memory(managed);
    return 0;
}

static int managed_query_as(void *machine, uint32_t kind, const uint8_t *query, size_t query_bytes,
                            struct lockstep_replies *replies)
{
    struct managed *managed = machine;
    const struct lockstep_bytes payload = {query, query_bytes};
    const struct lockstep_command asker = {.size = sizeof asker, .client = replies->client};
    struct lockstep_state *state = managed_call_begin(&managed->call, &asker, false);
    int returned = 0;
    if (kind != 0)
        returned = managed_operate(managed, kind, payload);
    else if (managed->definition->query != NULL)
        returned = managed->definition->query(state, payload);
    else if (managed->definition->service != NULL)
        managed_call_refuse(&managed->call, LOCKSTEP_MALFORMED, MANAGED_ONLY_SERVICE);
    else
        managed_call_refuse(&managed->call, LOCKSTEP_MALFORMED, "this machine has no queries; use `lockstep propose`");
    /* A query has changed nothing, so its fault is only a refusal, with the reason. */
    int result = managed_call_end(&managed->call, returned, NULL);
    managed_answer(&managed->call, result < 0 ? LOCKSTEP_FAULTED : result, replies);
    return 0;
}

static int managed_query(void *machine, const uint8_t *query, size_t query_bytes, struct lockstep_replies *replies)
{
    return managed_query_as(machine, 0, query, query_bytes, replies);
}

static int managed_serve(void *machine, struct lockstep_call *step)
{
    struct managed *managed = machine;
    struct managed_call *call = &managed->call;
    const struct lockstep_command asker = {.size = sizeof asker,
                                           .kind = LOCKSTEP_CALL,
                                           .client = step->client,
                                           .cluster_id = step->cluster_id,
                                           .method = step->method};
    managed_call_begin(call, &asker, false)->call = step;
    int result = managed_call_end(call, managed_run_handler(managed, step->request), NULL);
    if (result == 0) return 0;
    call->reply[MIN(call->reply_bytes, sizeof call->reply - 1)] = 0;
    step->fail(step, result < 0 ? LOCKSTEP_FAULTED : result, call->reply);
    return 0;
}

static int managed_invariant(void *machine, char *why, size_t why_capacity)
{
    struct managed *managed = machine;
    struct managed_call *call = &managed->call;
    int result = managed_call_end(call, managed->definition->invariant(managed_call_begin(call, NULL, false)), NULL);
    if (result != 0) snprintf(why, why_capacity, "%.*s", (int)call->reply_bytes, call->reply);
    return result;
}

static uint64_t managed_due_ns(void *machine)
{
    struct managed *managed = machine;
    if (!managed->has_asked_due) managed_ask_due(managed);
    managed->has_asked_due = false;
    return managed->due_ns;
}

/* MS4 */
static struct lockstep_hash managed_hash(void *machine)
{
    const struct managed *managed = machine;
    struct lockstep_hash pairs = tree_totals(managed->call.tree)->hash;
    XXH128_hash_t quota = XXH3_128bits(&managed->quota_bytes, sizeof managed->quota_bytes);
    return (struct lockstep_hash){pairs.low + quota.low64, pairs.high + quota.high64};
}

static void managed_close(void *machine)
{
    struct managed *managed = machine;
    managed_call_close(&managed->call);
    free(managed);
}

static int managed_open(const struct lockstep_host *host, void **ret_machine)
{
    struct managed *managed = malloc(sizeof *managed);
    if (managed == NULL) return LOCKSTEP_ENOMEM;
    memset(managed, 0, offsetof(struct managed, call));
    managed->definition = host->definition;
    managed->timer_ns = LOCKSTEP_NEVER;
    if (!managed_call_open(&managed->call, host)) {
        managed_close(managed);
        return LOCKSTEP_ENOMEM;
    }
    *ret_machine = managed;
    return 0;
}

const struct lockstep_runtime managed_runtime = {
    .size = sizeof managed_runtime,
    .kind = RUNTIME_MANAGED,
    .version = {"managed " LOCKSTEP_VERSION, .format = 1, .format_min = 1},
    .answer = managed_query_as,
    .report = managed_report,
};

struct lockstep_machine managed_machine(const struct lockstep_managed *definition)
{
    return (struct lockstep_machine){
        .size = sizeof(struct lockstep_machine),
        .abi = LOCKSTEP_MACHINE_ABI,
        .name = definition->name,
        .version = definition->version,
        .open = managed_open,
        .close = managed_close,
        .apply = managed_apply,
        .query = managed_query,
        .hash = managed_hash,
        .snapshot_begin = managed_snapshot_begin,
        .snapshot_write = managed_snapshot_write,
        .snapshot_end = managed_snapshot_end,
        .restore = managed_restore,
        .due_ns = definition->due_ns != NULL ? managed_due_ns : NULL,
        .definition = definition,
        .service = definition->service,
        .serve = managed_serve,
        .invariant = definition->invariant != NULL ? managed_invariant : NULL,
        .runtime = &managed_runtime,
    };
}

/* Short pauses, and no system call for a large value. */
static void managed_tune_malloc(void)
{
    (void)mallopt(M_MXFAST, 0); /* or millions of deleted pairs would be merged in a single pause */
    (void)mallopt(M_MMAP_THRESHOLD, 2 * LOCKSTEP_STATE_VALUE_BYTES_MAX);
    (void)mallopt(M_TRIM_THRESHOLD, 4 * LOCKSTEP_STATE_VALUE_BYTES_MAX);
}

int lockstep_managed_load(const void *definition, struct lockstep_machine *ret, char *why, size_t why_capacity)
{
    const struct lockstep_managed *managed = definition;
    const struct lockstep_service *service = managed->service;
    if (managed->apply == NULL && service == NULL)
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "it has no apply; see lockstep/state.h");
    if ((managed->due_ns == NULL) != (managed->tick == NULL))
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "due_ns and tick come together or not at all");
    for (uint32_t i = 0; service != NULL && service->methods != NULL && i < service->method_count; i++)
        if (service->methods[i].handler == NULL && service->methods[i].path != NULL)
            return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "its method %s needs a handler",
                             service->methods[i].path);
    managed_tune_malloc();
    const struct lockstep_machine table = managed_machine(managed);
    memcpy(ret, &table, MIN(ret->size, sizeof table));
    return 0;
}
