/* SPDX-License-Identifier: Apache-2.0 */
/* NAME.c - a replicated state machine: a total that falls back to 0 ten seconds after the last addition.
 *   add N   a command; the reply is the new total
 *   get     a query; the reply is the total
 * Every replica must compute the same, so use no static variables, clocks or files: see lockstep/machine.h. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <lockstep/machine.h>

#define NEVER   UINT64_MAX
#define IDLE_NS UINT64_C(10000000000)

/* The whole state. While this struct has no pointers, its bytes can be the snapshot. */
struct state {
    uint64_t total, reset_ns;
};

static int state_open(const struct lockstep_host *host, void **ret_machine)
{
    struct state *state = malloc(sizeof *state);
    (void)host;
    if (state == NULL) return -1;
    *state = (struct state){.reset_ns = NEVER};
    *ret_machine = state;
    return 0;
}

static void refuse(struct lockstep_replies *replies, const char *why)
{
    replies->answer(replies, LOCKSTEP_REJECT, 1, why, strlen(why));
}

static void answer_total(const struct state *state, struct lockstep_replies *replies)
{
    char text[24];
    snprintf(text, sizeof text, "%" PRIu64, state->total);
    replies->answer(replies, LOCKSTEP_OK, 0, text, strlen(text));
}

static void on_command(struct state *state, const struct lockstep_command *command, struct lockstep_replies *replies)
{
    char text[32] = "", digits[10], rest;
    if (command->payload_bytes < sizeof text) memcpy(text, command->payload, command->payload_bytes); /* no final 0 */
    if (sscanf(text, "add %9[0-9] %c", digits, &rest) != 1) {
        refuse(replies, "the only command is: add N, with up to 9 digits");
        return;
    }
    state->total += strtoul(digits, NULL, 10);
    state->reset_ns = command->time_ns + IDLE_NS;
    answer_total(state, replies);
}

/* A tick may come although nothing is due. */
static void on_tick(struct state *state, const struct lockstep_command *tick, struct lockstep_replies *replies)
{
    /* Nobody could add during an outage, so the ten seconds start over after it. */
    if (state->reset_ns < tick->resumed_ns + IDLE_NS) state->reset_ns = tick->resumed_ns + IDLE_NS;
    /* An operator may have set log time back. */
    if (state->reset_ns != NEVER && state->reset_ns > tick->time_ns + IDLE_NS)
        state->reset_ns = tick->time_ns + IDLE_NS;
    if (tick->time_ns < state->reset_ns) return;
    *state = (struct state){.reset_ns = NEVER};
    if (LOCKSTEP_HAS(replies, event))
        replies->event(replies, "reset", strlen("reset"), "", 0); /* for `lockstep watch` */
}

static int state_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    for (const struct lockstep_command *command; (command = batch->next(batch)) != NULL;) {
        if (command->kind == LOCKSTEP_FROM_CLIENT)
            on_command(machine, command, replies);
        else
            on_tick(machine, command, replies);
    }
    return 0;
}

static int state_query(void *machine, const uint8_t *query, size_t bytes, struct lockstep_replies *replies)
{
    if (bytes == strlen("get") && memcmp(query, "get", bytes) == 0)
        answer_total(machine, replies);
    else
        refuse(replies, "the only query is: get");
    return 0;
}

static uint64_t state_due_ns(void *machine)
{
    return ((const struct state *)machine)->reset_ns;
}

/* Replicas compare this, so let it depend on every field. */
static struct lockstep_hash state_hash(void *machine)
{
    const struct state *state = machine;
    return (struct lockstep_hash){state->total, state->reset_ns};
}

/* Commands wait while this function writes into lockstep's memory. They do not wait for the disk. */
static int state_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    (void)snapshot;
    return writer->write(writer, machine, sizeof(struct state));
}

/* When you change struct state, raise the version below, and convert here if reader->version is older. */
static int state_restore(void *machine, struct lockstep_reader *reader)
{
    for (size_t done = 0, count; done < sizeof(struct state); done += count)
        if (reader->read(reader, (char *)machine + done, sizeof(struct state) - done, &count) != 0 || count == 0)
            return -1;
    return 0;
}

/* `lockstep machine test` checks this after every command and tick. No node calls it. */
static int state_invariant(void *machine, char *why, size_t why_capacity)
{
    const struct state *state = machine;
    if (state->total == 0 || state->reset_ns != NEVER) return 0;
    snprintf(why, why_capacity, "the total %" PRIu64 " would never fall back", state->total);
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
    .query = state_query,
    .hash = state_hash,
    .snapshot_write = state_snapshot_write,
    .restore = state_restore,
    .due_ns = state_due_ns,
    .invariant = state_invariant,
};
