/* SPDX-License-Identifier: Apache-2.0 */
/* sleeper.c - a state machine whose commands, queries and timers sleep. A request is a number of microseconds. The
 * command "t" with such a number starts an endless chain of timers of that length.
 * Sleeping takes no CPU time, so one small host can run three nodes and overload them. */
#include <stdint.h>
#include <time.h>

#include "lockstep/errors.h"
#include "lockstep/machine.h"

static struct {
    uint64_t timer_us; /* 0 = there are no timers */
    uint64_t time_ns;  /* of the last timer */
} state;

static uint64_t sleeper_read_us(const uint8_t *digits, size_t count)
{
    uint64_t us = 0;
    for (size_t i = 0; i < count && i < 8; i++) us = 10 * us + (uint64_t)(digits[i] - '0');
    return us;
}

static void sleeper_serve(uint64_t us, struct lockstep_replies *replies)
{
    (void)nanosleep(&(struct timespec){.tv_sec = (time_t)(us / 1000000), .tv_nsec = (long)(us % 1000000 * 1000)}, NULL);
    replies->answer(replies, LOCKSTEP_OK, 0, "", 0);
}

static int sleeper_open(const struct lockstep_host *host, void **ret_machine)
{
    (void)host;
    *ret_machine = &state;
    return 0;
}

static void sleeper_close(void *machine)
{
    (void)machine;
}

static int sleeper_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    (void)machine;
    for (const struct lockstep_command *command; (command = batch->next(batch)) != NULL;) {
        if (command->kind != LOCKSTEP_FROM_CLIENT) {
            state.time_ns = command->time_ns;
            if (state.timer_us != 0) sleeper_serve(state.timer_us, replies);
        } else if (command->payload_bytes > 0 && command->payload[0] == 't') {
            state.time_ns = command->time_ns;
            state.timer_us = sleeper_read_us(command->payload + 1, command->payload_bytes - 1);
        } else {
            sleeper_serve(sleeper_read_us(command->payload, command->payload_bytes), replies);
        }
    }
    return 0;
}

static uint64_t sleeper_due_ns(void *machine)
{
    (void)machine;
    return state.timer_us != 0 ? state.time_ns + 1 : UINT64_MAX;
}

static int sleeper_query(void *machine, const uint8_t *query, size_t query_bytes, struct lockstep_replies *replies)
{
    (void)machine;
    sleeper_serve(sleeper_read_us(query, query_bytes), replies);
    return 0;
}

static struct lockstep_hash sleeper_hash(void *machine)
{
    (void)machine;
    return (struct lockstep_hash){state.timer_us, state.time_ns};
}

static int sleeper_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    (void)machine, (void)snapshot;
    return writer->write(writer, &state, sizeof state);
}

static int sleeper_restore(void *machine, struct lockstep_reader *reader)
{
    (void)machine;
    for (size_t at = 0, count; at < sizeof state; at += count) {
        const int rc = reader->read(reader, (char *)&state + at, sizeof state - at, &count);
        if (rc != 0) return rc;
        if (count == 0) return LOCKSTEP_EINVAL;
    }
    return 0;
}

const struct lockstep_machine lockstep_machine = {
    .size = sizeof(struct lockstep_machine),
    .abi = LOCKSTEP_MACHINE_ABI,
    .name = "sleeper",
    .version = "1",
    .open = sleeper_open,
    .close = sleeper_close,
    .apply = sleeper_apply,
    .query = sleeper_query,
    .hash = sleeper_hash,
    .snapshot_write = sleeper_snapshot_write,
    .restore = sleeper_restore,
    .due_ns = sleeper_due_ns,
};
