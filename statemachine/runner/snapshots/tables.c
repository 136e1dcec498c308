/* SPDX-License-Identifier: Apache-2.0 */
/* tables.c - connects the runner's map with the SSTables of its node.
 *
 * The node writes all files, and decides when to flush, compact and stall. It "offers" each new manifest on the
 * board, and keeps the files of the previous one until the runner has taken the offer. An offer also carries the
 * result of a flush: only then is the flushed memtable freed, or merged back. statemachine/README.md describes this
 * handshake.
 *
 * Thread: the state machine thread. Owns: the map.
 * Rule, defined in storage/lsm/README.md: DK20 disk-is-no-command. */
#include <string.h>

#include "base/crc32c.h"
#include "statemachine/runner/internal.h"

/* Asking how much was read from the disk takes a system call, so it is done at most this often. */
enum { DISK_CHECK_NS = 10000000 };

/* --- unreadable SSTables --- */

/* Stop the runner before any result of the current call is published. The fault names no call, so that the node
 * blames neither a command nor a query (DK20). */
void runner_tables_fail(void *context, uint64_t table_id, int error)
{
    struct runner *runner = context;
    if (runner->stopped) return;

    runner_enter(runner, CALL_NONE);
    if (error == LOCKSTEP_ENOMEM) {
        runner->board->out_of_memory = true;
        runner_stop(runner, CAUSE_PROCESS, error, "out of memory for the map");
    } else {
        runner->board->corrupt_table = table_id != 0 ? table_id : UINT64_MAX;
        runner_stop(runner, CAUSE_STATE, error, "an SSTable in " MANIFEST_DIRECTORY "/ cannot be read");
    }

    if (runner->env.exit != NULL) runner->env.exit(runner->env.context);
}

void runner_on_bus_error(struct runner *runner, const void *address)
{
    if (runner->tables.are_changing) {
        runner_tables_fail(runner, 0, LOCKSTEP_EIO);
        return;
    }

    const uint64_t table_id = runner->map != NULL ? map_table_at(runner->map, address) : 0;
    if (table_id != 0) runner_tables_fail(runner, table_id, LOCKSTEP_EIO);
}

/* --- slow SSTables --- */

/* Report progress if the current call has read from the disk since the last check. An endless loop may read forever,
 * so a call gets credit only for as many bytes as all SSTables have, and a query gets none. */
static void runner_tables_note_progress(void *context)
{
    struct runner *runner = context;
    struct runner_tables *tables = &runner->tables;
    if (runner->env.disk_read_bytes == NULL) return;

    const uint64_t now_ns = runner_clock_ns(runner);
    if (runner->env.now_ns != NULL && now_ns - tables->checked_ns < DISK_CHECK_NS) return;
    tables->checked_ns = now_ns;

    const uint64_t call = channel_call_id(runner->board);
    const uint64_t read_bytes = runner->env.disk_read_bytes(runner->env.context);
    if (call != tables->call) tables->read_bytes_max = read_bytes + tables->file_bytes;
    tables->call = call;

    /* A timeout costs a query only its own answer, while commands would wait for as long as the credit lasts. */
    const bool has_credit = runner->board->call != CALL_QUERY && read_bytes <= tables->read_bytes_max;
    if (read_bytes > tables->read_bytes && has_credit) runner->services.progress(runner);
    tables->read_bytes = read_bytes;
}

bool runner_on_timeout(struct runner *runner)
{
    const uint64_t progress = runner->board->call_progress;
    if (runner->tables.file_bytes != 0) runner_tables_note_progress(runner);

    return runner->board->call_progress != progress;
}

/* --- manifests --- */

static bool runner_offer_is_valid(const struct runner *runner, const struct manifest *manifest, uint32_t result)
{
    if (crc32c(manifest, sizeof *manifest) != runner->board->manifest_crc) return false;
    if (manifest->count > MANIFEST_TABLES_MAX) return false;
    return result == FLUSH_NONE || (runner->tables.awaits_flush && result <= FLUSH_DROPPED);
}

static void runner_tables_adopt(struct runner *runner, const struct manifest *manifest, enum flush_result result)
{
    struct runner_tables *tables = &runner->tables;
    const struct lsm_tables files = {runner->env.disk, runner->env.state_directory, manifest->tables, manifest->count};

    tables->are_changing = true;
    map_set_tables(runner->map, &files, &manifest->state, result);
    tables->are_changing = false;
    runner->env.wake(runner->env.context, RUNNER_WRITER); /* for map_collect() */

    if (result != FLUSH_NONE) {
        tables->awaits_flush = false;
        tables->was_dropped = result == FLUSH_DROPPED;
    }

    tables->file_bytes = 0;
    for (size_t i = 0; i < manifest->count; i++) tables->file_bytes += manifest->tables[i].file_bytes;
}

void runner_tables_take_offer(struct runner *runner)
{
    struct channel_board *board = runner->board;
    const uint64_t offered = board->manifest_offered;
    if (offered == board->manifest_taken) return;

    /* The writer thread may still read the flushed memtable. It wakes this thread when it is done. */
    const uint32_t result = board->flush_result;
    if (result != FLUSH_NONE && runner->frozen != FROZEN_NONE) return;

    /* The state machine may have overwritten the offer, which is no reason to doubt the files. */
    const struct manifest manifest = board->manifest;
    if (!runner_offer_is_valid(runner, &manifest, result))
        runner_stop(runner, CAUSE_GARBAGE, 0, "");
    else if (runner->map != NULL)
        runner_tables_adopt(runner, &manifest, (enum flush_result)result);
    if (runner->stopped) return;

    board->manifest_taken = offered;
    runner->unannounced++;
}

/* --- the memtable --- */

bool runner_memtable_is_flushed(const struct runner *runner)
{
    const uint64_t limit_bytes = runner->setup.memtable_bytes;
    if (runner->map == NULL) return false;
    return map_has_tables(runner->map) || (limit_bytes != 0 && map_memtable_bytes(runner->map) >= limit_bytes);
}

void runner_memtable_publish(struct runner *runner)
{
    struct channel_board *board = runner->board;
    if (runner->map == NULL) return;

    /* A dropped memtable also counts while its flush is retried. Otherwise each attempt on a full disk would end the
     * write stall, and the memory would grow without bound. */
    const uint64_t retried_bytes = runner->tables.awaits_flush ? runner->tables.retried_bytes : 0;
    const uint64_t bytes = map_memtable_bytes(runner->map) + retried_bytes;
    const uint64_t limit_bytes = runner->setup.memtable_bytes;
    if (bytes >= limit_bytes && board->memtable_bytes < limit_bytes) runner->unannounced++;
    atomic_store_explicit(&board->memtable_bytes, bytes, memory_order_relaxed);

    /* The node needs this as soon as it has stored the first flush, which is before the runner takes that manifest. */
    if (map_has_tables(runner->map) || runner->tables.awaits_flush) {
        const struct lsm_totals live = map_all_totals(runner->map);
        atomic_store_explicit(&board->live_bytes, lsm_totals_sum(&live).bytes, memory_order_relaxed);
    }

    /* Only a flush ends a stall, so the runner stalls only where it can take a snapshot. */
    const uint64_t stall_bytes = board->stall_bytes;
    runner->tables.must_stall = stall_bytes != 0 && bytes >= stall_bytes;
    runner->stalled = runner->tables.must_stall && runner_is_between_entries(runner);
    if (board->stalled == runner->stalled) return;

    board->stalled = runner->stalled;
    runner->unannounced++;
}

void runner_tune_malloc(const struct runner *runner)
{
    if (runner->map != NULL) map_tune_malloc();
}

int runner_map_open(struct runner *runner)
{
    const struct map_env env = {.host = &runner->services,
                                .memtable_bytes = runner->setup.memtable_bytes,
                                .on_failure = runner_tables_fail,
                                .on_reads = runner_tables_note_progress};
    return map_open(&env, &runner->map);
}
