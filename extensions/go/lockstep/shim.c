/* SPDX-License-Identifier: Apache-2.0 */
/* shim.c - exports the plugin's table, and forwards the calls of the managed runtime to Go.
 *
 * Go's runtime does not survive fork(), so no Go code may run in a reader. The managed runtime therefore gets a host
 * without should_return(), and never has a query interrupted. An export does run in a reader, but it enters Go nowhere,
 * as long as the definition has neither `tables` nor `catch_exceptions`.
 *
 * Thread: the state machine thread, except for go_running_call(). */
#include "shim.h"

#include <errno.h>
#include <stdatomic.h>
#include <stdio.h>
#include <sys/param.h>

struct go_call go_current;

static const struct lockstep_bytes none;

/* --- calls --- */

static _Atomic uint64_t running_call;

uint64_t go_running_call(void)
{
    return atomic_load_explicit(&running_call, memory_order_relaxed);
}

uint64_t go_memory_left(void)
{
    const struct lockstep_host *host = go_current.host;
    return LOCKSTEP_HAS(host, memory_left) ? host->memory_left(host->context) : UINT64_MAX;
}

static const volatile uint8_t *go_find_abandoned(const struct lockstep_host *host)
{
    static const uint8_t never;
    const volatile uint8_t *abandoned = LOCKSTEP_HAS(host, abandoned) ? host->abandoned(host->context) : NULL;
    return abandoned != NULL ? abandoned : &never;
}

static int go_enter(struct lockstep_state *state, enum go_callback callback, struct lockstep_bytes first,
                    struct lockstep_bytes second)
{
    static uint64_t call_count;

    go_current.state = state;
    go_current.host = state->host;
    go_current.abandoned = go_find_abandoned(state->host);
    atomic_store_explicit(&running_call, ++call_count, memory_order_relaxed);
    const int code = lockstep_go_call((int)callback, first, second);
    atomic_store_explicit(&running_call, 0, memory_order_relaxed);
    return code;
}

static int go_method(struct lockstep_state *state, struct lockstep_bytes request)
{
    return go_enter(state, GO_METHOD, request, none);
}

static int go_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    return go_enter(state, GO_APPLY, command, none);
}

static int go_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    return go_enter(state, GO_QUERY, query, none);
}

static int go_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes data)
{
    return go_enter(state, GO_ON_TIMER, name, data);
}

static int go_on_answer(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes answer)
{
    go_current.job = job;
    return go_enter(state, GO_ON_ANSWER, answer, none);
}

static int go_on_failure(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes why)
{
    go_current.job = job;
    return go_enter(state, GO_ON_FAILURE, why, none);
}

static int go_init(struct lockstep_state *state)
{
    return go_enter(state, GO_INIT, none, none);
}

static int go_convert(struct lockstep_state *state, const char *from_version)
{
    return go_enter(state, GO_CONVERT, lockstep_text(from_version), none);
}

static int go_invariant(struct lockstep_state *state)
{
    return go_enter(state, GO_INVARIANT, none, none);
}

static void go_report(struct lockstep_state *state)
{
    (void)go_enter(state, GO_REPORT, none, none);
}

static int go_check(struct lockstep_state *state, struct lockstep_check *check)
{
    go_current.check = check;
    return go_enter(state, GO_CHECK, check->cursor, none);
}

static bool go_handles(enum lockstep_work work, struct lockstep_bytes name)
{
    return lockstep_go_handles((int)work, name);
}

/* --- tables --- */

static void *go_decode(const struct lockstep_table_spec *table, struct lockstep_bytes row)
{
    const uintptr_t handle = lockstep_go_decode(((const struct go_table *)table)->number, row);

    /* A stale ENOMEM would turn an invalid row into a lack of memory. */
    errno = 0;
    return (void *)handle;
}

static void go_release(const struct lockstep_table_spec *table, void *row)
{
    (void)table;
    lockstep_go_release((uintptr_t)row);
}

/* With `type` instead, the runtime would check each row again, and accept fewer levels than Go reads. */
static struct lockstep_bytes go_find_type(const struct lockstep_table_spec *table)
{
    return lockstep_text(((const struct go_table *)table)->row_type);
}

static bool go_keys(struct lockstep_index_keys *keys, const void *row)
{
    go_current.keys = keys;
    return lockstep_go_keys(((const struct go_index *)keys->index)->number, (uintptr_t)row);
}

/* --- the definition --- */

struct lockstep_managed go_definition = {
    .size = sizeof go_definition,
    .apply = go_apply,
    .query = go_query,
    .on_timer = go_on_timer,
    .on_answer = go_on_answer,
    .on_failure = go_on_failure,
    .init = go_init,
    .convert = go_convert,
    .invariant = go_invariant,
    .report = go_report,
    .handles = go_handles,
    .check = go_check,
};

struct lockstep_method go_method_new(const char *path, uint32_t kind, const char *http_paths)
{
    return (struct lockstep_method){.path = path, .kind = kind, .handler = go_method, .http_paths = http_paths};
}

struct go_table go_table_new(const char *name, const char *type, size_t number)
{
    const struct lockstep_table_spec spec = {
        .name = name, .decode = go_decode, .release = go_release, .find_type = go_find_type};
    return (struct go_table){spec, number, type};
}

struct go_index go_index_new(const char *name, bool is_unique, size_t number)
{
    return (struct go_index){{.name = name, .keys = go_keys, .is_unique = is_unique}, number};
}

/* --- a host without readers --- */

/* close() gets only the state machine, so a list remembers whose copy to free. */
struct host_copy {
    struct lockstep_host host;
    void *machine;
    struct host_copy *next;
};

static struct host_copy *host_copies;
static struct lockstep_machine managed;

static int go_open(const struct lockstep_host *host, void **ret_machine)
{
    struct host_copy *copy = calloc(1, sizeof *copy);
    if (copy == NULL) return LOCKSTEP_ENOMEM;

    const uint32_t size = MIN(host->size, (uint32_t)sizeof *host);
    memcpy(&copy->host, host, size);
    copy->host.size = size;
    copy->host.should_return = NULL;

    const int rc = managed.open(&copy->host, &copy->machine);
    if (rc != 0) {
        free(copy);
        return rc;
    }

    copy->next = host_copies;
    host_copies = copy;
    *ret_machine = copy->machine;
    return 0;
}

static void go_close(void *machine)
{
    struct host_copy **link = &host_copies;
    while ((*link)->machine != machine) link = &(*link)->next;

    struct host_copy *copy = *link;
    *link = copy->next;
    managed.close(machine);
    if (go_current.host == &copy->host) go_current.host = NULL;
    free(copy);
}

static int go_load(const void *definition, struct lockstep_machine *ret, char *why, size_t why_capacity)
{
    /* Like every call into Go, this waits until the init() functions of all packages have run. */
    char *mistake = lockstep_go_load();
    if (mistake != NULL) {
        snprintf(why, why_capacity, "%s", mistake);
        free(mistake);
        return LOCKSTEP_EINVAL;
    }

    const int rc = lockstep_managed_load(definition, ret, why, why_capacity);
    if (rc != 0) return rc;

    managed.open = ret->open;
    managed.close = ret->close;
    ret->open = go_open;
    ret->close = go_close;
    return 0;
}

LOCKSTEP_WITH_RUNTIME(go_load, go_definition);
