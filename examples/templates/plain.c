/* SPDX-License-Identifier: Apache-2.0 */
/* A replicated state machine with a total that resets to 0 ten seconds after the last addition.
 *   add N   a command that replies with the new total
 *   get     a query that replies with the total
 *
 * A plain state machine owns its memory, and provides its own hash and snapshots. Your code must
 * be deterministic, so use no static variables, clocks or files. See lockstep/machine.h. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <lockstep/errors.h>
#include <lockstep/machine.h>

#define NEVER UINT64_MAX
#define IDLE_NS UINT64_C(10000000000)

enum { BAD_REQUEST = 1 }; /* your own error codes, from 1 */

/* The whole state. It has no pointers or padding, so its bytes can serve as the snapshot. */
struct state {
    uint64_t total;
    uint64_t reset_ns;
};

static int state_open(const struct lockstep_host *host, void **ret_machine)
{
    (void)host;

    struct state *state = malloc(sizeof *state);
    if (state == NULL)
        return LOCKSTEP_ENOMEM;

    state->total = 0;
    state->reset_ns = NEVER;
    *ret_machine = state;
    return 0;
}

static void reject(struct lockstep_replies *replies, const char *why)
{
    replies->answer(replies, LOCKSTEP_REJECT, BAD_REQUEST, why, strlen(why));
}

static void answer_total(const struct state *state, struct lockstep_replies *replies)
{
    char text[24];

    snprintf(text, sizeof text, "%" PRIu64, state->total);
    replies->answer(replies, LOCKSTEP_OK, 0, text, strlen(text));
}

/* lockstep does not roll back a rejected command, so validate before you change the state. */
static void on_command(struct state *state, const struct lockstep_command *command,
                       struct lockstep_replies *replies)
{
    /* The payload is not NUL-terminated, so parse a copy. */
    char text[32] = "";
    if (command->payload_bytes < sizeof text)
        memcpy(text, command->payload, command->payload_bytes);

    char digits[10], extra;
    if (sscanf(text, "add %9[0-9] %c", digits, &extra) != 1) {
        reject(replies, "usage: add N, with up to 9 digits");
        return;
    }

    state->total += strtoul(digits, NULL, 10);
    state->reset_ns = command->time_ns + IDLE_NS;
    answer_total(state, replies);
}

/* lockstep sends a tick at the time that state_due_ns() returns, and sometimes earlier. */
static void on_tick(struct state *state, const struct lockstep_command *tick,
                    struct lockstep_replies *replies)
{
    if (state->reset_ns == NEVER)
        return;

    /* Clients cannot add during an outage, so the idle period restarts after one. */
    uint64_t earliest_ns = tick->resumed_ns + IDLE_NS;
    if (state->reset_ns < earliest_ns)
        state->reset_ns = earliest_ns;

    /* If an operator has rewound log time, still wait for at most one idle period. */
    uint64_t latest_ns = tick->time_ns + IDLE_NS;
    if (state->reset_ns > latest_ns)
        state->reset_ns = latest_ns;

    if (tick->time_ns < state->reset_ns)
        return;

    state->total = 0;
    state->reset_ns = NEVER;
    replies->event(replies, "reset", strlen("reset"), "", 0); /* for `lockstep watch` */
}

static int state_apply(void *machine, struct lockstep_batch *batch,
                       struct lockstep_replies *replies)
{
    const struct lockstep_command *command;

    while ((command = batch->next(batch)) != NULL) {
        if (command->kind == LOCKSTEP_FROM_CLIENT)
            on_command(machine, command, replies);
        else
            on_tick(machine, command, replies);
    }
    return 0;
}

static int state_query(void *machine, const uint8_t *query, size_t bytes,
                       struct lockstep_replies *replies)
{
    if (bytes == strlen("get") && memcmp(query, "get", bytes) == 0)
        answer_total(machine, replies);
    else
        reject(replies, "usage: get");
    return 0;
}

static uint64_t state_due_ns(void *machine)
{
    const struct state *state = machine;

    return state->reset_ns;
}

/* Replicas compare this hash to detect divergence, so it must cover every field. */
static struct lockstep_hash state_hash(void *machine)
{
    const struct state *state = machine;

    return (struct lockstep_hash){state->total, state->reset_ns};
}

/* This runs in a fork of the process, so it must not use other threads or shared memory. */
static int state_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    (void)snapshot;

    return writer->write(writer, machine, sizeof(struct state));
}

/* If you change struct state, change .version too, and migrate here based on reader->version. */
static int state_restore(void *machine, struct lockstep_reader *reader)
{
    char *next = machine;
    size_t remaining = sizeof(struct state);

    /* A read can return fewer bytes than requested. A count of 0 means that the snapshot ended. */
    while (remaining > 0) {
        size_t count;
        if (reader->read(reader, next, remaining, &count) != 0 || count == 0)
            return -1;

        next += count;
        remaining -= count;
    }
    return 0;
}

/* `lockstep machine test` calls this after every command and tick. Nodes never call it. */
static int state_invariant(void *machine, char *why, size_t why_capacity)
{
    const struct state *state = machine;
    if (state->total == 0 || state->reset_ns != NEVER)
        return 0;

    snprintf(why, why_capacity, "the total %" PRIu64 " would never reset", state->total);
    return 1;
}

const struct lockstep_machine lockstep_machine = {
    .size = sizeof(struct lockstep_machine),
    .abi = LOCKSTEP_MACHINE_ABI,
    .name = "NAME",
    .version = "1",
    .open = state_open,
    .close = free,
    .apply = state_apply,
    .hash = state_hash,
    .snapshot_write = state_snapshot_write,
    .restore = state_restore,
    .query = state_query,
    .due_ns = state_due_ns,
    .invariant = state_invariant,
    .snapshot_in_fork = 1, /* commands continue during a snapshot */
    .cpu_limit_ms = 2000,  /* an endless loop ends after this much CPU time */
};
