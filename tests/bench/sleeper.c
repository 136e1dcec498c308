/* SPDX-License-Identifier: Apache-2.0 */
/* sleeper.c - a state machine without state, whose commands and queries sleep. A request is a number of microseconds.
 * Sleeping takes no CPU time, so one small host can run three nodes and overload them. */
#include <stdint.h>
#include <time.h>

#include "lockstep/machine.h"

static void sleeper_serve(const uint8_t *digits, size_t count, struct lockstep_replies *replies)
{
    long us = 0;
    for (size_t i = 0; i < count && i < 8; i++) us = 10 * us + (digits[i] - '0');

    (void)nanosleep(&(struct timespec){.tv_sec = us / 1000000, .tv_nsec = us % 1000000 * 1000}, NULL);
    replies->answer(replies, LOCKSTEP_OK, 0, "", 0);
}

static int sleeper_open(const struct lockstep_host *host, void **ret_machine)
{
    static char nothing;
    (void)host;
    *ret_machine = &nothing;
    return 0;
}

static void sleeper_close(void *machine)
{
    (void)machine;
}

static int sleeper_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    (void)machine;
    for (const struct lockstep_command *command; (command = batch->next(batch)) != NULL;)
        sleeper_serve(command->payload, command->payload_bytes, replies);
    return 0;
}

static int sleeper_query(void *machine, const uint8_t *query, size_t query_bytes, struct lockstep_replies *replies)
{
    (void)machine;
    sleeper_serve(query, query_bytes, replies);
    return 0;
}

static struct lockstep_hash sleeper_hash(void *machine)
{
    (void)machine;
    return (struct lockstep_hash){0};
}

static int sleeper_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    (void)machine, (void)snapshot, (void)writer;
    return 0;
}

static int sleeper_restore(void *machine, struct lockstep_reader *reader)
{
    (void)machine, (void)reader;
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
};
