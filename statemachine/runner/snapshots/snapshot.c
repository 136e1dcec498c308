/* SPDX-License-Identifier: Apache-2.0 */
/* snapshot.c - takes snapshots of the replicated state, and restores them.
 *
 * A snapshot must show the state at one point in the log, but writing it can take far longer than commands can wait.
 * So the work is split between two threads:
 *   - Between two batches, the state machine thread "freezes" the state. It calls snapshot_begin(), which preserves
 *     the current state while commands continue, and then serializes the sessions a little at a time. A state
 *     machine without snapshot_begin() instead writes its whole state into the "spool", a buffer in memory,
 *     unless it lets a fork hold the state (snapshot_fork.c).
 *   - The writer thread streams the frozen state to the node through a "sink".
 *   - The state machine thread releases the frozen state.
 *
 * Restoring happens once, when a runner starts. A "source" reads the snapshot from the inbox while the node is still
 * sending it. In the format below, a "run" is a length-prefixed piece of a section, unrelated to a run of commands.
 *
 * Thread: see runner.h. Owns: the frozen state.
 *
 *   a snapshot   head (168 bytes), then sections: {kind u32, zero u32}, then runs {bytes u32, bytes}; a run of 0
 *   bytes ends the section
 *                sections: configuration {index u64, body} · [totals] · sessions · [memtable] · machine · end
 *   head         0 magic u32  4 crc u32 (bytes 8..)  8 version u32  12 flags u32 (enum head_flag)
 *               16 index  24 term  32 next_position  40 time_ns  48 entry crc u32
 *               52 crc u32 of configuration and unpacked sessions
 *               56 state hash  72 sessions' hash  88 reply hash: two u64 each   104 machine's name, ended with zeros
 *   totals       struct lsm_totals of the whole map
 *   sessions     as in session_state.c; from level 600 on, packed by session_packing.c
 *   memtable     records as in storage/lsm/record.h; none if the snapshot flushes them
 *
 * Sections consist of runs, because the size of the state machine's state is not known in advance.
 * Rule, defined in ../README.md: N4 checked-input. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/copy.h"
#include "base/crc32c.h"
#include "base/formats.h"
#include "base/tsan.h"
#include "statemachine/runner/internal.h"
#include "statemachine/runner/sessions/session_packing.h"

enum {
    MAGIC = 0x4e53534c, /* "LSSN" */
    CRC_FROM = 8,
    RUN_BYTES_MAX = 1 << 16,
    FREEZE_STEP_BYTES = 256 << 10, /* takes 50 to 500 us of the state machine's time, mostly for page faults */
    FREEZE_RUN_NS_PER_BYTE = 4,    /* after a long run, a step takes about a twentieth of the run's time */
    FREEZE_REST_PER_STEP = 3,      /* commands keep three quarters of the thread's time */
    FREEZE_REST_NS_MAX = 3000000,  /* for the case that the step was preempted */
};

/* The next snapshot is due when the entries since the last snapshot have this many times its size. So at most a
 * fifth of all bytes written to disk are snapshots (thesis 5.1.2). */
enum { LOG_PER_SNAPSHOT = 4 };

enum section {
    SECTION_END,
    SECTION_CONFIGURATION,
    SECTION_SESSIONS,
    SECTION_MACHINE,
    SECTION_TOTALS,
    SECTION_MEMTABLE
};

enum head_flag {
    FLAG_HASH = 1,    /* the state machine has a hash */
    FLAG_MAP = 2,     /* the snapshot has the sections `totals` and `memtable` */
    FLAG_FLUSHED = 4, /* SSTables lie below that memtable */
};

struct head {
    uint32_t magic, crc, version, flags;
    uint64_t index, term, next_position, time_ns;
    uint32_t entry_crc, parts_crc;
    struct lockstep_hash state_hash, sessions_hash, reply_hash;
    char machine[64];
};
static_assert(sizeof(struct head) == 168, "no padding is written");

static uint32_t state_head_crc(const struct head *head)
{
    return crc32c((const uint8_t *)head + CRC_FROM, sizeof *head - CRC_FROM);
}

static uint32_t configuration_crc(const struct runner_configuration *configuration)
{
    return crc32c_extend(crc32c(&configuration->index, sizeof configuration->index), configuration->bytes,
                         configuration->count);
}

/* Choose when the next snapshot is due, given the size of the newest. Its sessions count with their unpacked size,
 * because the time for freezing and restoring them depends on that. */
static void snapshot_interval_update(struct runner *runner, uint64_t bytes)
{
    uint64_t interval = LOG_PER_SNAPSHOT * bytes;
    uint64_t most = runner->setup.log_bytes_max;

    if (interval < runner->setup.snapshot_after_bytes) interval = runner->setup.snapshot_after_bytes;
    if (most != 0 && interval > most) interval = most;
    runner->board->snapshot_interval = interval;
}

/* Record the last applied entry, together with a checksum. The state machine shares this address space, and the node
 * uses the checksum to detect a stray write before it bases its log on a snapshot. */
static void base_set(struct runner *runner, struct entry_base base)
{
    runner->base = base;
    runner->base_crc = channel_base_crc(&base);
}

/* --- taking a snapshot: the machine's thread --------------------------------------------------------------------- */

/* Adopt a cluster configuration, and keep its bytes for the next snapshot. */
static int apply_configuration(struct runner *runner, raft_index index, const uint8_t *body, uint32_t count)
{
    struct configuration configuration;
    int rc = configuration_read(body, count, &configuration);
    if (rc != 0) return rc;

    /* A new cluster id means that the cluster was restored or recovered, and may have lost acknowledged commands.
     * End all sessions, so that their clients notice instead of continuing on an older state (E7). */
    if (configuration.cluster_id != runner->cluster_id) sessions_end_all(runner->sessions);
    runner->cluster_id = configuration.cluster_id;
    runner->format_level = configuration.format_level;
    sessions_set_format_level(runner->sessions, runner->format_level);

    const uint64_t retention_ns = sessions_key_retention_ns(runner->sessions);
    sessions_set_key_retention(runner->sessions, LOCKSTEP_SECONDS(configuration.key_retention_s));
    if (sessions_key_retention_ns(runner->sessions) != retention_ns) key_alerts_clear(&runner->board->key_alerts);

    runner->configuration.index = index;
    runner->configuration.count = count;
    memcpy(runner->configuration.bytes, body, count);
    return 0;
}

/* The map has only one frozen memtable, so a flush lasts until the node has answered it. */
static bool snapshot_is_in_progress(const struct runner *runner)
{
    return runner->frozen != FROZEN_NONE || runner->tables.awaits_flush;
}

bool runner_is_between_entries(const struct runner *runner)
{
    return !runner->run.in_entry && runner->base.index != 0 &&
           runner->setup.first_position <= runner->base.next_position;
}

bool runner_snapshot_after(struct runner *runner, const struct entry_header *header, const uint8_t *entry)
{
    base_set(runner, entry_base_after(header));

    int rc = 0;
    if (header->type == ENTRY_CONFIGURATION)
        rc = apply_configuration(runner, header->index, entry + ENTRY_HEADER_BYTES, header->bytes - ENTRY_HEADER_BYTES);
    if (rc != 0) {
        runner_stop(runner, CAUSE_LOG, rc, "its configuration cannot be read");
        return true;
    }

    runner->bytes_since += header->bytes;
    if (runner->snapshot_ns == 0) runner->snapshot_ns = header->time_ns;

    /* If log time was set back, the last snapshot can be later than this entry. The unsigned difference then wraps
     * around, and the snapshot counts as old. */
    bool is_old =
        runner->setup.snapshot_age_ns != 0 && header->time_ns - runner->snapshot_ns >= runner->setup.snapshot_age_ns;

    /* Also bound the time that a replay would take, because a few small commands can be expensive to apply. */
    const struct channel_board *board = runner->board;
    uint64_t unsaved_ns = board->apply_ns - runner->saved_ns + runner->run.spent_ns;
    bool is_overdue = board->snapshot_overdue_ns != 0 && unsaved_ns >= board->snapshot_overdue_ns;

    bool is_due =
        header->type == ENTRY_SNAPSHOT || is_old || is_overdue || runner->bytes_since >= board->snapshot_interval;

    /* The next entry crashed an earlier runner and may do so again. If the replay up to here was slow, save the
     * state now, so that the next runner does not have to repeat that replay. */
    bool precedes_suspect =
        header->index == runner->setup.snapshot_index && unsaved_ns >= runner->setup.snapshot_worth_ns;
    runner->snapshot_due = runner->setup.snapshot_after_bytes != 0 && !snapshot_is_in_progress(runner) &&
                           ((is_due && board->snapshot_allowed) || precedes_suspect);
    return runner->snapshot_due;
}

/* Decide whether to start a snapshot now, and return its purpose or STATE_UNWANTED. A request from the node takes
 * priority over a periodic snapshot, and is consumed here.
 *
 * A request normally waits until the current entry is complete. The exception is a snapshot for the runner that
 * replaces this one, because that runner is told at which command to continue. A spill precedes that one. */
static enum state_purpose purpose_take(struct runner *runner)
{
    uint32_t wanted = runner->board->snapshot_wanted;
    bool possible = wanted == STATE_FOR_SUCCESSOR || wanted == STATE_FOR_SPILL || runner_is_between_entries(runner);

    /* The node may replace its request concurrently. Clear only the request that was read. */
    if (wanted != STATE_UNWANTED && possible &&
        atomic_compare_exchange_strong(&runner->board->snapshot_wanted, &wanted, STATE_UNWANTED))
        return (enum state_purpose)wanted;

    return runner->snapshot_due ? STATE_FOR_STORAGE : STATE_UNWANTED;
}

/* Pass the frozen state to the writer thread. */
static void frozen_hand_over(struct runner *runner)
{
    tsan_release(&runner->frozen);
    /* release: pairs with the acquire in runner_write() */
    atomic_store_explicit(&runner->frozen, FROZEN_READY, memory_order_release);
    runner->env.wake(runner->env.context, RUNNER_WRITER);
}

#define MAP_WRITE_FAILED "out of memory while writing the map"

/* The writer that snapshot_write() gets if the state machine has no snapshot_begin(). It buffers the output in
 * memory, so that commands do not wait for the disk or the network. */
struct spooler {
    struct lockstep_writer interface; /* must be first: the state machine gets a pointer to this member */
    struct runner *runner;
    uint64_t bytes;
    const char *failure; /* why a write has failed; NULL = none has */
};

static int spooler_write(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    struct spooler *spooler = (struct spooler *)(void *)writer;
    struct runner *runner = spooler->runner;
    if (spooler->failure != NULL) return LOCKSTEP_ENOMEM;

    if (runner->setup.memory_bytes != 0 && count > runner->setup.memory_bytes - spooler->bytes)
        spooler->failure = "snapshot_write() writes more than runner.memory; raise that setting, and restart the node";
    else if (!spool_add(&runner->spool, bytes, count))
        spooler->failure =
            "out of memory while buffering the output of snapshot_write(); give the node's host more memory";
    if (spooler->failure != NULL) return LOCKSTEP_ENOMEM;

    /* Restart the node's call timeout every 64 KiB, so that only a stalled snapshot_write() times out. */
    if (spooler->bytes % RUN_BYTES_MAX + count >= RUN_BYTES_MAX) runner_enter(runner, CALL_SNAPSHOT);
    spooler->bytes += count;
    return 0;
}

/* Write the state machine's whole state into the spool. No command is applied meanwhile. Returns NULL on success, or
 * the reason for the failure. */
static const char *spool_machine(struct runner *runner)
{
    struct spooler spooler = {.interface = {.size = sizeof spooler.interface, .write = spooler_write},
                              .runner = runner};
    uint64_t began_ns = runner_clock_ns(runner);

    runner->env.wake_node(runner->env.context); /* the answers of the last run need not wait */
    int rc = runner->table.snapshot_write(runner->machine, NULL, &spooler.interface);
    runner->frozen_info.begin.spool_ns = runner_clock_ns(runner) - began_ns;
    return spooler.failure == NULL && rc != 0 ? SNAPSHOT_WRITE_FAILED : spooler.failure;
}

/* Preserve the state machine's current state for the writer thread. Returns NULL on success, or the reason for the
 * failure. */
static const char *freeze_machine(struct runner *runner)
{
    if (runner->table.snapshot_begin == NULL) return snapshot_fork_start(runner) ? NULL : spool_machine(runner);
    runner->machine_is_frozen = runner->table.snapshot_begin(runner->machine, &runner->frozen_machine) == 0;
    return runner->machine_is_frozen ? NULL : "snapshot_begin() returned an error";
}

/* Preserve the map for the writer thread. Only a snapshot for the disk flushes. Any other carries the memtable, and
 * its reader opens the same SSTables. Returns NULL on success, or the reason for the failure. */
static const char *freeze_map(struct runner *runner)
{
    struct state_begin *begin = &runner->frozen_info.begin;
    const bool flushes = state_purpose_may_flush(begin->purpose) && runner_memtable_is_flushed(runner);
    runner->tables.retried_bytes = runner->tables.was_dropped ? map_memtable_bytes(runner->map) : 0;
    if (map_freeze(runner->map, flushes) != 0) return "out of memory while freezing the map";

    runner->frozen_info.map_totals = map_all_totals(runner->map);
    runner->frozen_info.flags |= FLAG_MAP;
    if (flushes || map_has_tables(runner->map)) runner->frozen_info.flags |= FLAG_FLUSHED;

    runner->tables.awaits_flush = flushes;
    begin->flushes = flushes;
    begin->sums = *map_frozen_sums(runner->map);
    return NULL;
}

void runner_snapshot_set_limit(struct runner *runner)
{
    runner->has_pause_limit = runner->board->paused_index != 0;
    if (runner->env.snapshotting != NULL)
        runner->env.snapshotting(runner->env.context, true, runner->frozen_info.sessions_bytes);
}

/* Start a snapshot at the current position. */
static void freeze(struct runner *runner, enum state_purpose purpose)
{
    runner->snapshot_due = false;

    /* Restart the interval now and not on success. Otherwise a snapshot that keeps failing would be retried after
     * every entry. */
    if (purpose == STATE_FOR_STORAGE) {
        runner->bytes_since = 0;
        runner->snapshot_ns = runner->base.time_ns;
        runner->saved_ns = runner->board->apply_ns;
        if (runner->board->snapshot_pauses || runner->base.index == runner->setup.snapshot_index)
            runner->board->paused_index = runner->base.index;
    }

    /* The writer thread runs while commands continue, so give it a copy of everything that goes into the header. */
    runner->frozen_info.begin =
        (struct state_begin){.base = runner->base, .base_crc = runner->base_crc, .purpose = purpose};
    runner->frozen_info.bytes = 0;
    runner->frozen_info.flags = runner->table.hash != NULL ? FLAG_HASH : 0;
    runner->frozen_info.configuration = runner->configuration;
    runner->frozen_info.format_level = runner->format_level;
    runner->frozen_info.reply_hash = runner->reply_hash;
    runner->frozen_info.sessions_hash = sessions_hash(runner->sessions);
    runner->frozen_info.state_hash = runner_state_hash(runner);
    runner->frozen_info.sessions_bytes = sessions_freeze_bytes(runner->sessions);

    runner_snapshot_set_limit(runner);
    runner_enter(runner, CALL_SNAPSHOT);
    const char *failure = freeze_machine(runner);
    runner_enter(runner, CALL_NONE);
    if (failure == NULL && runner->map != NULL) failure = freeze_map(runner);
    if (failure == NULL && sessions_freeze(runner->sessions) != 0) failure = "out of memory while copying the sessions";
    runner->frozen_info.failure = failure;
    if (failure == NULL) {
        runner->frozen = FROZEN_FREEZING;
        return;
    }

    runner_log(runner, "no snapshot at index %" PRIu64 ": %s", runner->base.index, failure);
    frozen_hand_over(runner); /* the writer tells the node */
}

/* Copy part of the sessions between two runs. The amount grows with the length of the last run, so that slow
 * commands do not starve the snapshot. */
static void freeze_step(struct runner *runner)
{
    uint64_t bytes = runner->run.spent_ns / FREEZE_RUN_NS_PER_BYTE;
    if (!sessions_freeze_step(runner->sessions, bytes > FREEZE_STEP_BYTES ? bytes : FREEZE_STEP_BYTES)) return;

    runner->frozen_sessions = sessions_thaw(runner->sessions, &runner->frozen_sessions_bytes);
    frozen_hand_over(runner);
}

/* Copying a million keys with their replies takes over 100 ms, and all members begin it at the same entry. Without
 * rests, that would halve their throughput meanwhile, and occupy a CPU that the node's other threads may need. */
static bool freeze_may_rest(const struct runner *runner)
{
    const bool commands_wait = runner->stalled || runner->board->paused_index != 0;
    return runner->env.rests && runner->frozen_info.begin.purpose == STATE_FOR_STORAGE && !commands_wait;
}

static void freeze_step_if_due(struct runner *runner)
{
    const uint64_t began_ns = runner_clock_ns(runner);
    if (began_ns < runner->freeze_due_ns) return;

    freeze_step(runner);
    const uint64_t ended_ns = runner_clock_ns(runner);
    runner->freeze_due_ns = ended_ns + MIN(FREEZE_REST_PER_STEP * (ended_ns - began_ns), FREEZE_REST_NS_MAX);
}

uint64_t runner_rest_ns(const struct runner *runner)
{
    if (runner->frozen != FROZEN_FREEZING) return UINT64_MAX;

    const uint64_t now_ns = runner_clock_ns(runner);
    return runner->freeze_due_ns - MIN(now_ns, runner->freeze_due_ns);
}

/* Release the frozen state, once the writer thread is finished with it or the runner closes. */
static void frozen_release(struct runner *runner)
{
    bool was_frozen = runner->machine_is_frozen;
    runner->machine_is_frozen = false;

    runner_enter(runner, CALL_SNAPSHOT);
    if (was_frozen) runner->table.snapshot_end(runner->machine, runner->frozen_machine);
    runner_enter(runner, CALL_NONE);

    if (runner->map != NULL) map_thaw(runner->map);
    snapshot_fork_release(runner);
    spool_drain(&runner->spool, NULL); /* not empty if the snapshot was never written */
    runner->has_pause_limit = false;
    if (runner->env.snapshotting != NULL) runner->env.snapshotting(runner->env.context, false, 0);
    if (runner->frozen_info.bytes != 0) snapshot_interval_update(runner, runner->frozen_info.bytes);
    runner->frozen = FROZEN_NONE;
}

bool runner_snapshot_step(struct runner *runner)
{
    /* acquire: pairs with the release in runner_write(). The writer no longer uses the frozen state. */
    if (atomic_load_explicit(&runner->frozen, memory_order_acquire) == FROZEN_WRITTEN) {
        tsan_acquire(&runner->frozen);
        frozen_release(runner);
    }

    if (!runner->stopped) runner_tables_take_offer(runner);
    if (runner->stopped) return false;

    enum state_purpose purpose = snapshot_is_in_progress(runner) ? STATE_UNWANTED : purpose_take(runner);
    if (purpose != STATE_UNWANTED) freeze(runner, purpose);

    if (runner->frozen != FROZEN_FREEZING) return false;
    if (freeze_may_rest(runner)) {
        freeze_step_if_due(runner);
        return false;
    }

    freeze_step(runner);
    return true;
}

void runner_snapshot_close(struct runner *runner)
{
    frozen_release(runner);
    free(runner->frozen_sessions); /* not NULL if the snapshot was never written */
}

/* --- writing a snapshot: the writer's thread ---------------------------------------------------------------------- */

/* Collects small writes of the state machine into runs. */
struct sink {
    struct lockstep_writer interface; /* must be first: the state machine gets a pointer to this member */
    struct runner *runner;
    uint64_t written; /* total bytes sent to the node */
    uint32_t held;    /* bytes buffered for the current run */
    bool flushes;     /* the snapshot is complete, and the bytes are those of the flushed memtable */
    uint8_t bytes[RUN_BYTES_MAX];
};
static_assert((int)RUN_BYTES_MAX <= (int)CHANNEL_STATE_BYTES_MAX, "a run fits into a record");

/* Send a record to the node, waiting for space. writer_steps is even during the wait, so that the node does not
 * count the wait against the state machine. */
static void state_put(struct runner *runner, enum record_type type, const void *bytes, size_t count)
{
    runner->board->writer_steps++;
    while (!mailbox_put(&runner->channel.state, type, bytes, count))
        runner->env.wait(runner->env.context, RUNNER_WRITER);
    runner->board->writer_steps++;
    runner->env.wake_node(runner->env.context);
}

/* Send bytes to the node as they are, without the framing of a run. */
static void sink_send(struct sink *sink, const void *bytes, size_t count)
{
    sink->written += count;
    state_put(sink->runner, RECORD_STATE, bytes, count);
}

/* Send the buffered bytes as one run. An empty buffer sends nothing, because a run of length 0 would end the
 * section. */
static void sink_flush_run(struct sink *sink)
{
    if (sink->held == 0) return;

    if (sink->flushes) {
        state_put(sink->runner, RECORD_MEMTABLE, sink->bytes, sink->held);
    } else {
        sink_send(sink, &sink->held, sizeof sink->held);
        sink_send(sink, sink->bytes, sink->held);
    }
    sink->held = 0;
}

/* Implements lockstep_writer.write. A run is sent only when it is full, so the snapshot's bytes do not depend on how
 * the state machine divides its writes. Never fails, but may wait for the node. */
static int sink_write(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    struct sink *sink = (struct sink *)(void *)writer;
    const uint8_t *from = bytes;

    /* Fast path: most writes are short, and do not fill the run. */
    if (count < sizeof sink->bytes - sink->held) {
        sink->held += (uint32_t)count;
        copy_bytes(sink->bytes + sink->held - count, bytes, count);
        return 0;
    }

    while (count > 0) {
        size_t capacity = sizeof sink->bytes - sink->held;
        size_t copied = count < capacity ? count : capacity;
        memcpy(sink->bytes + sink->held, from, copied);
        sink->held += (uint32_t)copied;
        from += copied;
        count -= copied;

        if (sink->held == sizeof sink->bytes) sink_flush_run(sink);
    }
    return 0;
}

static void section_begin(struct sink *sink, enum section kind)
{
    const uint32_t words[2] = {kind, 0};
    sink_send(sink, words, sizeof words);
}

static void section_end(struct sink *sink)
{
    const uint32_t none = 0;
    sink_flush_run(sink);
    sink_send(sink, &none, sizeof none);
}

/* Write the header and all sections of the frozen state. Returns NULL on success, or the reason for the failure. */
static const char *state_write(struct runner *runner, struct sink *sink)
{
    const struct entry_base *base = &runner->frozen_info.begin.base;
    const struct runner_configuration *configuration = &runner->frozen_info.configuration;
    struct head head = {
        .magic = MAGIC,
        .version = FORMAT_WRITTEN(SNAPSHOT_STATE, runner->frozen_info.format_level),
        .flags = runner->frozen_info.flags,
        .index = base->index,
        .term = base->term,
        .next_position = base->next_position,
        .time_ns = base->time_ns,
        .entry_crc = base->crc,
        .parts_crc =
            crc32c_extend(configuration_crc(configuration), runner->frozen_sessions, runner->frozen_sessions_bytes),
        .state_hash = runner->frozen_info.state_hash,
        .sessions_hash = runner->frozen_info.sessions_hash,
        .reply_hash = runner->frozen_info.reply_hash,
    };
    snprintf(head.machine, sizeof head.machine, "%s", runner->table.name);
    head.crc = state_head_crc(&head);
    sink_send(sink, &head, sizeof head);

    section_begin(sink, SECTION_CONFIGURATION);
    sink_write(&sink->interface, &configuration->index, sizeof configuration->index);
    sink_write(&sink->interface, configuration->bytes, configuration->count);
    section_end(sink);

    /* The totals come early, for runner_snapshot_peek_map(). */
    const bool has_map = (head.flags & FLAG_MAP) != 0;
    if (has_map) {
        section_begin(sink, SECTION_TOTALS);
        sink_write(&sink->interface, &runner->frozen_info.map_totals, sizeof runner->frozen_info.map_totals);
        section_end(sink);
    }

    section_begin(sink, SECTION_SESSIONS);
    const uint64_t packed_bytes =
        sessions_pack(runner->frozen_sessions, runner->frozen_sessions_bytes, &sink->interface);
    section_end(sink);

    if (has_map) {
        section_begin(sink, SECTION_MEMTABLE);
        if (!runner->frozen_info.begin.flushes && map_write(runner->map, &sink->interface) != 0)
            return MAP_WRITE_FAILED;
        section_end(sink);
    }

    section_begin(sink, SECTION_MACHINE);
    spool_drain(&runner->spool, &sink->interface); /* empty if the state machine has frozen its state */
    if (runner->machine_is_frozen) {
        int rc = runner->table.snapshot_write(runner->machine, runner->frozen_machine, &sink->interface);
        if (rc != 0) return SNAPSHOT_WRITE_FAILED;
    } else if (runner->fork.channel.board != NULL) {
        const char *failure = snapshot_fork_drain(runner, &sink->interface);
        if (failure != NULL) return failure;
    }
    section_end(sink);

    section_begin(sink, SECTION_END);
    runner->frozen_info.bytes = sink->written - packed_bytes + runner->frozen_sessions_bytes;
    return NULL;
}

/* Send the memtable after the snapshot. Returns like state_write(). */
static const char *state_write_flush(struct runner *runner, struct sink *sink)
{
    sink->flushes = true;
    if (map_write(runner->map, &sink->interface) != 0) return MAP_WRITE_FAILED;

    sink_flush_run(sink);
    return NULL;
}

void runner_write(struct runner *runner)
{
    if (runner->map != NULL) map_collect(runner->map);

    /* acquire: pairs with the release in frozen_hand_over() */
    if (atomic_load_explicit(&runner->frozen, memory_order_acquire) != FROZEN_READY) return;
    tsan_acquire(&runner->frozen);

    struct sink sink = {.interface = {.size = sizeof sink.interface, .write = sink_write}, .runner = runner};
    runner->board->writer_steps++;
    state_put(runner, RECORD_STATE_BEGIN, &runner->frozen_info.begin, sizeof runner->frozen_info.begin);

    const char *failure = runner->frozen_info.failure;
    if (failure == NULL) failure = state_write(runner, &sink);
    if (failure == NULL && runner->frozen_info.begin.flushes) failure = state_write_flush(runner, &sink);
    if (failure == NULL)
        state_put(runner, RECORD_STATE_END, NULL, 0);
    else
        state_put(runner, RECORD_STATE_ABORT, failure, strlen(failure));
    runner->board->writer_steps++;

    free(runner->frozen_sessions);
    runner->frozen_sessions = NULL;
    tsan_release(&runner->frozen);
    atomic_store_explicit(&runner->frozen, FROZEN_WRITTEN, memory_order_release);
    runner->env.wake(runner->env.context, RUNNER_MACHINE);
}

/* --- reading a snapshot ------------------------------------------------------------------------------------------- */

/* Reads a snapshot through two layers of framing: the records of the inbox, and the runs of a section. */
struct source {
    struct lockstep_reader interface; /* must be first: the state machine gets a pointer to this member */
    struct runner *runner;            /* more bytes come from this runner's inbox; NULL = no more bytes come */
    const uint8_t *at;
    size_t left;                      /* unread bytes of the current record */
    int error;                        /* sticky: after an error, all reads fail */
    uint64_t taken;                   /* total bytes consumed, with the sessions as unpacked */
    uint32_t run_left;                /* unread bytes of the current run */
    bool ended;                       /* the run of 0 bytes was read */
    char why[CHANNEL_TEXT_BYTES_MAX]; /* the state machine's reason for an error */
};

/* Take the next record of the inbox, and wait for it if necessary. false = the snapshot has no more bytes. */
static bool source_refill(struct source *source)
{
    struct runner *runner = source->runner;
    struct mailbox_record record = {.type = RECORD_STATE_END};
    if (runner == NULL) return false;

    /* Free the consumed records before waiting. A snapshot can be larger than the inbox, and the node needs the
     * space to send the rest. */
    struct mailbox *inbox = &runner->channel.inbox;
    if (mailbox_release(inbox)) runner->env.wake_node(runner->env.context);

    /* Waiting for the node must not count against the state machine's call timeout. */
    runner_enter(runner, CALL_NONE);
    while (!mailbox_peek(inbox, &record) && !inbox->broken) runner->env.wait(runner->env.context, RUNNER_MACHINE);
    runner_enter(runner, CALL_RESTORE);
    if (inbox->broken) return false;

    mailbox_pass(inbox);
    source->at = record.bytes;
    source->left = record.count;
    return record.type == RECORD_STATE;
}

static inline void source_copy(struct source *source, void *to, size_t count)
{
    source->at += count;
    source->left -= count;
    source->taken += count;
    copy_bytes(to, source->at - count, count);
}

/* Read exactly `count` bytes. false = source->error has the reason. */
static bool source_take(struct source *source, void *to, size_t count)
{
    for (uint8_t *at = to; count > 0 && source->error == 0;) {
        if (source->left == 0 && !source_refill(source)) {
            source->error = LOCKSTEP_ECORRUPT;
            break;
        }

        size_t step = count < source->left ? count : source->left;
        source_copy(source, at, step);
        at += step;
        count -= step;
    }
    return source->error == 0;
}

/* Implements lockstep_reader.read. Reads at most to the end of the current run; 0 bytes means the end of the
 * section. */
static int source_read(struct lockstep_reader *reader, void *to, size_t capacity, size_t *ret_count)
{
    struct source *source = (struct source *)(void *)reader;

    /* Fast path: most reads are short, and cross the end of neither a record nor a run. */
    if (capacity < source->left && capacity < source->run_left && source->error == 0) {
        *ret_count = capacity;
        source->run_left -= (uint32_t)capacity;
        source_copy(source, to, capacity);
        return 0;
    }

    *ret_count = 0;
    if (source->run_left == 0 && !source->ended && capacity > 0) {
        if (!source_take(source, &source->run_left, sizeof source->run_left)) return source->error;
        if (source->run_left > RUN_BYTES_MAX) source->error = LOCKSTEP_ECORRUPT;
        source->ended = source->run_left == 0;
    }
    if (source->error != 0 || source->ended) return source->error;

    size_t count = capacity < source->run_left ? capacity : source->run_left;
    if (!source_take(source, to, count)) return source->error;
    source->run_left -= (uint32_t)count;
    *ret_count = count;
    return 0;
}

static void source_explain(struct lockstep_reader *reader, const char *why)
{
    struct source *source = (struct source *)(void *)reader;
    snprintf(source->why, sizeof source->why, "%s", why);
}

static void source_warn(struct lockstep_reader *reader, const char *text, int needs_confirmation)
{
    struct channel_board *board = ((struct source *)(void *)reader)->runner->board;
    if (needs_confirmation)
        snprintf(board->restore_risk, sizeof board->restore_risk, "%s", text);
    else
        snprintf(board->restore_warning, sizeof board->restore_warning, "%s", text);
}

/* Read a section header, and check that it has the expected kind. An unknown kind is reported as a newer format, and
 * a known kind in the wrong place as corruption. */
static bool section_open(struct source *source, enum section kind)
{
    uint32_t words[2];
    if (!source_take(source, words, sizeof words)) return false;

    if (words[0] > SECTION_MEMTABLE)
        source->error = LOCKSTEP_EVERSION;
    else if (words[0] != kind || words[1] != 0)
        source->error = LOCKSTEP_ECORRUPT;

    source->run_left = 0;
    source->ended = false;
    return source->error == 0;
}

/* Check that the section was read to its end. Leftover bytes mean that the reader and the writer disagree about the
 * format, so the restored state may be incomplete (T42). */
static bool section_close(struct source *source)
{
    uint8_t more;
    size_t count = 0;
    if (source->error == 0) (void)source_read(&source->interface, &more, 1, &count);
    if (source->error == 0 && count != 0) source->error = LOCKSTEP_ECORRUPT;
    return source->error == 0;
}

/* Read a whole section of at most `capacity` bytes. */
static bool section_bytes(struct source *source, void *to, size_t capacity, size_t *ret_count)
{
    size_t count = 0;
    *ret_count = 0;

    do {
        if (source_read(&source->interface, (uint8_t *)to + *ret_count, capacity - *ret_count, &count) != 0)
            return false;
        *ret_count += count;
    } while (count > 0);
    return section_close(source);
}

static bool read_configuration(struct source *source, struct runner_configuration *ret)
{
    uint8_t bytes[sizeof ret->index + sizeof ret->bytes];
    size_t count = 0;
    if (!section_open(source, SECTION_CONFIGURATION) || !section_bytes(source, bytes, sizeof bytes, &count))
        return false;
    if (count < sizeof ret->index) {
        source->error = LOCKSTEP_ECORRUPT;
        return false;
    }

    memcpy(&ret->index, bytes, sizeof ret->index);
    ret->count = (uint32_t)(count - sizeof ret->index);
    memcpy(ret->bytes, bytes + sizeof ret->index, ret->count);
    return true;
}

static bool read_totals(struct source *source, const struct head *head, struct lsm_totals *ret)
{
    size_t count = 0;
    memset(ret, 0, sizeof *ret);
    if ((head->flags & FLAG_MAP) == 0) return true;

    if (section_open(source, SECTION_TOTALS) && section_bytes(source, ret, sizeof *ret, &count) && count != sizeof *ret)
        source->error = LOCKSTEP_ECORRUPT;
    return source->error == 0;
}

/* Read and restore the sessions. `crc` is the checksum of the configuration, and extending it over the sessions must
 * give `parts_crc`.
 *
 * The buffer grows only as bytes arrive, so a corrupt length cannot cause a huge allocation. */
static bool read_sessions(struct source *source, struct sessions *sessions, uint32_t crc, uint32_t parts_crc)
{
    uint8_t *bytes = NULL;
    size_t held = 0, capacity = 0, count = 0;
    if (!section_open(source, SECTION_SESSIONS)) return false;

    do {
        if (held == capacity) {
            capacity = capacity == 0 ? RUN_BYTES_MAX : 2 * capacity;
            uint8_t *more = realloc(bytes, capacity);
            if (more == NULL)
                source->error = LOCKSTEP_ENOMEM;
            else
                bytes = more;
        }
        if (source->error == 0) (void)source_read(&source->interface, bytes + held, capacity - held, &count);
        held += count;
    } while (source->error == 0 && count > 0);

    const size_t packed_bytes = held;
    if (section_close(source)) source->error = sessions_unpack(&bytes, &held);
    source->taken += held - packed_bytes;

    if (source->error == 0 && crc32c_extend(crc, bytes, held) != parts_crc) source->error = LOCKSTEP_ECORRUPT;
    if (source->error == 0) source->error = sessions_read(sessions, bytes, held);
    free(bytes);
    return source->error == 0;
}

/* Replace the pairs that open() has put by those of the snapshot (DK2). */
static int read_map(struct runner *runner, struct source *source, const struct head *head,
                    const struct lsm_totals *totals)
{
    int rc = runner->map != NULL ? map_clear(runner->map) : 0;
    if (rc != 0 || (head->flags & FLAG_MAP) == 0) return rc;

    /* The snapshot is not at fault, so blame the version that was to take it over. */
    if (runner->map == NULL) {
        runner_stop(runner, CAUSE_RETURNED, LOCKSTEP_EINVAL, "a plain state machine cannot read a runtime's state");
        return LOCKSTEP_EINVAL;
    }

    runner_tables_take_offer(runner);
    const bool is_flushed = (head->flags & FLAG_FLUSHED) != 0;
    if (runner->stopped || map_has_tables(runner->map) != is_flushed) return LOCKSTEP_ECORRUPT;

    if (!section_open(source, SECTION_MEMTABLE)) return source->error;
    return map_read(runner->map, &source->interface, totals);
}

/* Let the state machine restore itself from its section. An error from restore() is blamed on the state machine only
 * if all reads succeeded; otherwise the snapshot is at fault. */
static bool read_machine(struct runner *runner, struct source *source)
{
    if (!section_open(source, SECTION_MACHINE)) return false;

    const int rc = runner_restore_observed(runner, &source->interface);
    if (source->error == 0 && rc != 0) {
        runner_stop(runner, CAUSE_RETURNED, rc, source->why);
        source->error = LOCKSTEP_ECORRUPT;
    }
    return section_close(source);
}

static bool hashes_equal(struct lockstep_hash a, struct lockstep_hash b)
{
    return a.low == b.low && a.high == b.high;
}

/* Read and check the head. A `machine` of NULL accepts any name. */
static int read_state_head(struct source *source, const char *machine, struct head *head)
{
    if (!source_take(source, head, sizeof *head)) return source->error;
    if (head->magic != MAGIC || head->crc != state_head_crc(head)) return LOCKSTEP_ECORRUPT;

    const uint32_t known_flags = FLAG_HASH | FLAG_MAP | FLAG_FLUSHED;
    if (!FORMAT_IS_READ(SNAPSHOT_STATE, head->version) || (head->flags & ~known_flags) != 0) return LOCKSTEP_EVERSION;
    if (head->machine[sizeof head->machine - 1] != 0 || head->index == 0) return LOCKSTEP_ECORRUPT;
    if ((head->flags & (FLAG_MAP | FLAG_FLUSHED)) == FLAG_FLUSHED) return LOCKSTEP_ECORRUPT;
    return machine == NULL || strcmp(head->machine, machine) == 0 ? 0 : LOCKSTEP_EFOREIGN;
}

static struct entry_base state_head_base(const struct head *head)
{
    return (struct entry_base){head->index, head->term, head->entry_crc, head->next_position, head->time_ns};
}

int runner_snapshot_peek(const uint8_t *bytes, size_t count, const char *machine, struct entry_base *ret_base,
                         struct runner_configuration *ret_configuration)
{
    struct source source = {.interface.read = source_read, .at = bytes, .left = count};
    struct configuration checked;
    struct head head;
    int rc = read_state_head(&source, machine, &head);
    if (rc != 0) return rc;

    *ret_base = state_head_base(&head);
    if (!read_configuration(&source, ret_configuration)) return source.error;
    if (ret_configuration->index > head.index) return LOCKSTEP_ECORRUPT;
    if (ret_configuration->index == 0) return 0;

    return configuration_read(ret_configuration->bytes, ret_configuration->count, &checked);
}

int runner_snapshot_peek_map(const uint8_t *bytes, size_t count, bool *ret_flushed, struct lsm_totals *ret_totals)
{
    struct source source = {.interface.read = source_read, .at = bytes, .left = count};
    struct runner_configuration configuration;
    struct head head;
    const int rc = read_state_head(&source, NULL, &head);
    if (rc != 0) return rc;
    if (!read_configuration(&source, &configuration) || !read_totals(&source, &head, ret_totals)) return source.error;

    *ret_flushed = (head.flags & FLAG_FLUSHED) != 0;
    return 0;
}

/* Whether the operator must hear of a different hash. A plain state machine that keeps its version text claims to keep
 * the format of its snapshots, and only the hash can refute that. */
static bool runner_examines_hash(const struct runner *runner)
{
    return runner->setup.is_examined && runner->runtime->kind == RUNTIME_NONE &&
           strcmp(runner->setup.written_by, runner->table.version) == 0;
}

/* Restore all sections. *ret_why always describes the stage in progress, and so explains any error.
 *
 * The configuration must come before the sessions, because applying a configuration with a new cluster id ends all
 * sessions. */
static int read_state(struct runner *runner, struct source *source, const char **ret_why)
{
    struct runner_configuration configuration;
    struct head head;

    *ret_why = "its header is invalid";
    int rc = read_state_head(source, runner->table.name, &head);
    if (rc != 0) return rc;
    base_set(runner, state_head_base(&head));
    runner->snapshot_ns = head.time_ns;
    runner->reply_hash = head.reply_hash;

    *ret_why = "its configuration is invalid";
    if (!read_configuration(source, &configuration)) return source->error;
    if (configuration.index != 0)
        rc = apply_configuration(runner, configuration.index, configuration.bytes, configuration.count);
    if (rc != 0) return rc;

    *ret_why = "the totals of its map are invalid";
    struct lsm_totals totals;
    if (!read_totals(source, &head, &totals)) return source->error;

    *ret_why = "its sessions are invalid";
    if (!read_sessions(source, runner->sessions, configuration_crc(&configuration), head.parts_crc))
        return source->error;
    if (!hashes_equal(sessions_hash(runner->sessions), head.sessions_hash)) return LOCKSTEP_ECORRUPT;

    *ret_why = "its map cannot be loaded";
    rc = read_map(runner, source, &head, &totals);
    if (rc == LOCKSTEP_ENOMEM) runner_stop(runner, CAUSE_RETURNED, rc, ""); /* the snapshot is not at fault (X11) */
    if (rc != 0) return rc;

    *ret_why = "restore() must read exactly the bytes that snapshot_write() wrote";
    if (!read_machine(runner, source)) return source->error;

    *ret_why = "its end marker is invalid";
    if (!section_open(source, SECTION_END)) return source->error;
    if (source->left != 0 || source_refill(source)) return LOCKSTEP_ECORRUPT;

    *ret_why = "the restored state has a different hash() than the state that was written";
    if (runner->table.hash == NULL || (head.flags & FLAG_HASH) == 0) return 0;

    /* Another version may hash the same state differently, so a different hash is no fault after a conversion (N4). */
    if (runner->setup.converts) {
        if (runner_examines_hash(runner) && !hashes_equal(runner_state_hash(runner), head.state_hash))
            runner->board->flags |= RUNNER_HASH_CHANGED;
        return 0;
    }

    runner->board->flags |= RUNNER_HASH_COMPARED;
    return hashes_equal(runner_state_hash(runner), head.state_hash) ? 0 : LOCKSTEP_ECORRUPT;
}

void runner_restore(struct runner *runner)
{
    struct source source = {.interface = {.size = sizeof source.interface,
                                          .read = source_read,
                                          .version = runner->setup.written_by,
                                          .explain = source_explain,
                                          .tries_upgrade = runner->setup.tries_upgrade && runner->setup.converts,
                                          .checks_pending_work = runner->setup.checks_work,
                                          .warn = runner->setup.is_examined ? source_warn : NULL,
                                          .is_restart = runner->setup.is_restart},
                            .runner = runner};

    const char *why = "";
    int rc = runner->setup.restores ? read_state(runner, &source, &why) : 0;
    if (rc != 0) runner_stop(runner, CAUSE_STATE, rc, why);

    runner_enter(runner, CALL_NONE);
    (void)mailbox_release(&runner->channel.inbox); /* the end of the start wakes the node anyway */
    snapshot_interval_update(runner, source.taken);
}
