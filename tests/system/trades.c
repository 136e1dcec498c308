/* SPDX-License-Identifier: Apache-2.0 */
/* trades.c - a plain state machine for test_catch_up.py. The command N emits N events "trade", which are numbered from 1
 * without gaps, and then an event "trades" with the version. "crash" crashes, and "diverge" is not deterministic. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "lockstep/machine.h"

#ifndef VERSION_TEXT
#define VERSION_TEXT "1"
#endif

enum { TRADE_BYTES = 64 };

struct trades {
    uint64_t count, noise;
};

static int trades_open(const struct lockstep_host *host, void **ret)
{
    (void)host;
    *ret = calloc(1, sizeof(struct trades));
    return *ret != NULL ? 0 : -1;
}

static int trades_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    struct trades *trades = machine;
    for (const struct lockstep_command *command; (command = batch->next(batch)) != NULL;) {
        char text[TRADE_BYTES + 1];
        snprintf(text, sizeof text, "%.*s", (int)command->payload_bytes, (const char *)command->payload);
        if (strcmp(text, "crash") == 0) abort();
        if (strcmp(text, "diverge") == 0) trades->noise = (uintptr_t)trades;

        for (long left = strtol(text, NULL, 10); left > 0; left--) {
            snprintf(text, sizeof text, "%0*" PRIu64, TRADE_BYTES, ++trades->count);
            replies->event(replies, "trade", strlen("trade"), text, TRADE_BYTES);
        }
        replies->answer(replies, LOCKSTEP_OK, 0, "", 0);
        replies->event(replies, "trades", strlen("trades"), VERSION_TEXT, strlen(VERSION_TEXT));
    }
    return 0;
}

static struct lockstep_hash trades_hash(void *machine)
{
    const struct trades *trades = machine;
    return (struct lockstep_hash){trades->count, trades->noise};
}

static int trades_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    (void)snapshot;
    return writer->write(writer, machine, sizeof(struct trades));
}

static int trades_restore(void *machine, struct lockstep_reader *reader)
{
    size_t count = 0;
    for (size_t at = 0; at < sizeof(struct trades); at += count)
        if (reader->read(reader, (char *)machine + at, sizeof(struct trades) - at, &count) != 0 || count == 0)
            return -1;
    return 0;
}

const struct lockstep_machine lockstep_machine = {
    .size = sizeof(struct lockstep_machine),
    .abi = LOCKSTEP_MACHINE_ABI,
    .name = "trades",
    .version = VERSION_TEXT,
    .open = trades_open,
    .close = free,
    .apply = trades_apply,
    .hash = trades_hash,
    .snapshot_write = trades_snapshot_write,
    .restore = trades_restore,
};
