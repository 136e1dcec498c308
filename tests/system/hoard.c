/* SPDX-License-Identifier: Apache-2.0 */
/* hoard.c - a plain state machine, which has no quota. It appends each command to its state, except for "halve",
 * which deletes the newer half. Each command replies with the size of the state before it. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "lockstep/machine.h"

struct hoard {
    size_t count;
    char bytes[128 << 20];
};

static int hoard_open(const struct lockstep_host *host, void **ret_machine)
{
    (void)host;
    *ret_machine = calloc(1, sizeof(struct hoard));
    return *ret_machine != NULL ? 0 : -1;
}

static int hoard_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    struct hoard *hoard = machine;

    for (const struct lockstep_command *command; (command = batch->next(batch)) != NULL;) {
        char text[24];
        snprintf(text, sizeof text, "%zu", hoard->count);
        replies->answer(replies, LOCKSTEP_OK, 0, text, strlen(text));

        const size_t bytes = command->payload_bytes;
        if (bytes > sizeof hoard->bytes - hoard->count) return -1;

        if (bytes == strlen("halve") && memcmp(command->payload, "halve", bytes) == 0) {
            hoard->count /= 2;
        } else {
            memcpy(hoard->bytes + hoard->count, command->payload, bytes);
            hoard->count += bytes;
        }
    }
    return 0;
}

static struct lockstep_hash hoard_hash(void *machine)
{
    const struct hoard *hoard = machine;
    return (struct lockstep_hash){hoard->count, 0};
}

static int hoard_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    const struct hoard *hoard = machine;
    (void)snapshot;
    return writer->write(writer, hoard->bytes, hoard->count);
}

static int hoard_restore(void *machine, struct lockstep_reader *reader)
{
    struct hoard *hoard = machine;

    for (size_t count;; hoard->count += count) {
        const int rc = reader->read(reader, hoard->bytes + hoard->count, sizeof hoard->bytes - hoard->count, &count);
        if (rc != 0 || count == 0) return rc;
    }
}

const struct lockstep_machine lockstep_machine = {
    .size = sizeof(struct lockstep_machine),
    .abi = LOCKSTEP_MACHINE_ABI,
    .name = "hoard",
    .version = "1",
    .open = hoard_open,
    .close = free,
    .apply = hoard_apply,
    .hash = hoard_hash,
    .snapshot_write = hoard_snapshot_write,
    .restore = hoard_restore,
};
