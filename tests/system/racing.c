/* SPDX-License-Identifier: Apache-2.0 */
/* racing.c - a plain state machine for test_toolchain.py that counts commands, and writes snapshots on a second thread.
 * With -DRACES, both threads use a variable without synchronisation. */
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "lockstep/machine.h"

static uint64_t count;
static atomic_uint batches; /* relaxed, so that waiting for a batch does not synchronise the threads */

static int racing_open(const struct lockstep_host *host, void **ret_machine)
{
    (void)host;
    *ret_machine = malloc(1);
    return 0;
}

static int racing_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    (void)machine;
    while (batch->next(batch) != NULL) {
        count++;
        replies->answer(replies, LOCKSTEP_OK, 0, "", 0);
    }
    atomic_fetch_add_explicit(&batches, 1, memory_order_relaxed);
    return 0;
}

static struct lockstep_hash racing_hash(void *machine)
{
    (void)machine;
    return (struct lockstep_hash){count, 0};
}

static int racing_snapshot_begin(void *machine, void **ret_snapshot)
{
    (void)machine;
    *ret_snapshot = memcpy(malloc(sizeof count), &count, sizeof count);
    return 0;
}

static int racing_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    (void)machine;
#ifdef RACES
    const unsigned before = atomic_load_explicit(&batches, memory_order_relaxed);
    while (atomic_load_explicit(&batches, memory_order_relaxed) == before) usleep(1000);
    snapshot = &count;
#endif
    const uint64_t written = *(const uint64_t *)snapshot;
    return writer->write(writer, &written, sizeof written);
}

static void racing_snapshot_end(void *machine, void *snapshot)
{
    (void)machine;
    free(snapshot);
}

static int racing_restore(void *machine, struct lockstep_reader *reader)
{
    (void)machine;
    for (size_t at = 0, bytes; at < sizeof count; at++)
        if (reader->read(reader, (char *)&count + at, 1, &bytes) != 0) return -1;
    return 0;
}

const struct lockstep_machine lockstep_machine = {
    .size = sizeof(struct lockstep_machine),
    .abi = LOCKSTEP_MACHINE_ABI,
    .name = "racing",
    .version = "1",
    .open = racing_open,
    .close = free,
    .apply = racing_apply,
    .hash = racing_hash,
    .snapshot_begin = racing_snapshot_begin,
    .snapshot_write = racing_snapshot_write,
    .snapshot_end = racing_snapshot_end,
    .restore = racing_restore,
};
