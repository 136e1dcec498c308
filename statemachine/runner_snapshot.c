/* SPDX-License-Identifier: Apache-2.0 */
/* runner_snapshot.c - takes snapshots of the replicated state, reads them, and installs them.
 * Thread: see runner.h. Owns: the frozen state, and the new state until it is installed.
 *
 *   a snapshot   head (168 bytes), then sections: {kind u32, zero u32}, then runs {bytes u32, bytes}; a run of 0
 *   bytes ends the section
 *                sections: configuration {index u64, body} · sessions · machine · end
 *   head         0 magic u32  4 crc u32 (bytes 8..)  8 version u32  12 flags u32 (1: the machine has a hash)
 *               16 index  24 term  32 next_position  40 time_ns  48 block crc u32  52 crc u32 of
 *               configuration and sessions
 *               56 state hash  72 sessions' hash  88 reply hash: two u64 each   104 machine's name, ended with zeros
 *
 * Sections consist of runs, because the size of the machine's state is not known in advance.
 * Rules, worded in README.md: N1 when-due; N2 content; N3 replaced-at-once; N4 checked-input. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/crc32c.h"
#include "base/formats.h"
#include "statemachine/runner_internal.h"

enum {
    MAGIC = 0x4e53534c, /* "LSSN" */
    FLAG_HASH = 1,
    CRC_FROM = 8,
    RUN_BYTES_MAX = 1 << 16,
    FREEZE_STEP_BYTES = 256 << 10, /* takes about 50 us of the machine's time */
};

/* The next snapshot is due after blocks of so many times the size of the last. So at most a fifth of all bytes written
 * to disk are snapshots (thesis 5.1.2). */
enum { LOG_PER_SNAPSHOT = 4 };

enum section { SECTION_END, SECTION_CONFIGURATION, SECTION_SESSIONS, SECTION_MACHINE };

struct head {
    uint32_t magic, crc, version, flags;
    uint64_t index, term, next_position, time_ns;
    uint32_t block_crc, parts_crc;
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

static bool can_snapshot(const struct runner *runner)
{
    return runner->table->snapshot_begin != NULL && runner->table->snapshot_write != NULL &&
           runner->table->snapshot_end != NULL && runner->table->restore != NULL;
}

/* Choose when the next snapshot is due, given the size of the newest. */
static void snapshot_bytes_set(struct runner *runner, uint64_t bytes)
{
    uint64_t interval = LOG_PER_SNAPSHOT * bytes;
    uint64_t most = runner->options.log_bytes_max;
    if (interval < runner->options.snapshot_after_bytes) interval = runner->options.snapshot_after_bytes;
    if (most != 0 && interval > most) interval = most;
    /* relaxed: this value only decides when, not what */
    atomic_store_explicit(&runner->snapshot_interval, interval, memory_order_relaxed);
}

/* --- taking a snapshot: the machine's thread --------------------------------------------------------------------- */

/* E7: if the configuration has a new cluster id, another life begins, and all sessions end. */
static int apply_configuration(struct runner *runner, const struct block_header *header, const uint8_t *body)
{
    struct configuration configuration;
    uint32_t count = header->bytes - BLOCK_HEADER_BYTES;
    int rc = configuration_read(body, count, &configuration);
    if (rc != 0) return rc;
    if (configuration.cluster_id != runner->cluster_id) sessions_end_all(runner->sessions);
    runner->cluster_id = configuration.cluster_id;
    runner->configuration.index = header->index;
    runner->configuration.count = count;
    memcpy(runner->configuration.bytes, body, count);
    return 0;
}

bool runner_snapshot_after(struct runner *runner, const struct block_header *header, const uint8_t *block)
{
    runner->base = block_base_after(header);
    int rc = 0;
    if (header->type == BLOCK_CONFIGURATION) rc = apply_configuration(runner, header, block + BLOCK_HEADER_BYTES);
    if (rc != 0) {
        runner_log(runner, "the configuration in block %" PRIu64 " cannot be read: %s", header->index,
                   lockstep_error_text(rc));
        runner_stop(runner, rc, header->index, 0);
        return true;
    }
    runner->bytes_since += header->bytes;
    if (runner->snapshot_ns == 0) runner->snapshot_ns = header->time_ns;
    bool is_old = runner->options.snapshot_age_ns != 0 &&
                  header->time_ns - runner->snapshot_ns >= runner->options.snapshot_age_ns;
    /* relaxed: these values only decide when, not what */
    runner->snapshot_due = runner->options.snapshot_after_bytes != 0 &&
                           (is_old || runner->bytes_since >= runner_snapshot_interval(runner)) &&
                           can_snapshot(runner) &&
                           atomic_load_explicit(&runner->snapshot_allowed, memory_order_relaxed) &&
                           atomic_load_explicit(&runner->frozen, memory_order_relaxed) == FROZEN_NONE;
    return runner->snapshot_due;
}

/* Whether runner_snapshot_want() was called and the machine is at the end of a block. */
static bool is_wanted(const struct runner *runner)
{
    return atomic_load_explicit(&runner->snapshot_wanted, memory_order_relaxed) && runner->base.index != 0 &&
           runner->next_offset == BLOCK_HEADER_BYTES &&
           atomic_load_explicit(&runner->frozen, memory_order_relaxed) == FROZEN_NONE;
}

static void freeze(struct runner *runner)
{
    atomic_store_explicit(&runner->snapshot_wanted, false, memory_order_relaxed);
    runner->snapshot_due = false;
    runner->bytes_since = 0; /* if this fails, the next try is a whole interval later */
    runner->snapshot_ns = runner->base.time_ns;
    runner_call_begin(runner, "snapshot_begin");
    int rc = runner->table->snapshot_begin(runner->machine, &runner->frozen_machine);
    runner_call_end(runner);
    if (rc != 0) {
        runner_log(runner, "no snapshot at index %" PRIu64 ": %s cannot begin one", runner->base.index,
                   runner->options.plugin->name);
        return;
    }
    if (sessions_freeze(runner->sessions) != 0) {
        runner_log(runner, "no snapshot at index %" PRIu64 ": out of memory", runner->base.index);
        runner_call_begin(runner, "snapshot_end");
        runner->table->snapshot_end(runner->machine, runner->frozen_machine);
        runner_call_end(runner);
        return;
    }
    runner->frozen_is.base = runner->base;
    runner->frozen_is.bytes = 0;
    runner->frozen_is.configuration = runner->configuration;
    runner->frozen_is.reply_hash = runner->reply_hash;
    runner->frozen_is.sessions_hash = sessions_hash(runner->sessions);
    runner->frozen_is.state_hash = (struct lockstep_hash){0, 0};
    runner_call_begin(runner, "hash");
    if (runner->table->hash != NULL) runner->frozen_is.state_hash = runner->table->hash(runner->machine);
    runner_call_end(runner);
    atomic_store_explicit(&runner->frozen, FROZEN_FREEZING, memory_order_relaxed);
}

/* Copy a part of the sessions, between two runs. */
static void freeze_step(struct runner *runner)
{
    if (!sessions_freeze_step(runner->sessions, FREEZE_STEP_BYTES)) return;
    runner->frozen_sessions = sessions_thaw(runner->sessions, &runner->frozen_sessions_bytes);
    /* release: pairs with the acquire in runner_snapshot_ready() */
    atomic_store_explicit(&runner->frozen, FROZEN_READY, memory_order_release);
    runner->options.wake_snapshots(runner->options.context);
}

static void let_go(struct runner *runner)
{
    runner_call_begin(runner, "snapshot_end");
    runner->table->snapshot_end(runner->machine, runner->frozen_machine);
    runner_call_end(runner);
    runner->frozen_machine = NULL;
    if (runner->frozen_is.bytes != 0) snapshot_bytes_set(runner, runner->frozen_is.bytes);
    atomic_store_explicit(&runner->frozen, FROZEN_NONE, memory_order_relaxed);
}

static void take_place(struct runner *runner, struct runner_state *state)
{
    runner_call_begin(runner, "close");
    runner->table->close(runner->machine);
    runner_call_end(runner);
    sessions_close(runner->sessions);
    runner->machine = state->machine;
    runner->sessions = state->sessions;
    runner->base = state->base;
    runner->configuration = state->configuration;
    runner->cluster_id = state->cluster_id;
    runner->reply_hash = state->reply_hash;
    runner->next_index = state->base.index + 1;
    runner->next_offset = BLOCK_HEADER_BYTES;
    runner->next_position = state->base.next_position;
    runner->bytes_since = 0;
    runner->snapshot_ns = runner->base.time_ns;
    snapshot_bytes_set(runner, state->bytes);
    free(state);
}

bool runner_snapshot_step(struct runner *runner)
{
    if ((runner->snapshot_due || is_wanted(runner)) && !runner->stopped) freeze(runner);
    if (atomic_load_explicit(&runner->frozen, memory_order_relaxed) == FROZEN_FREEZING) {
        freeze_step(runner);
        return true;
    }
    /* acquire: pairs with the release in runner_snapshot_done(). The writer no longer uses the frozen state. */
    if (atomic_load_explicit(&runner->frozen, memory_order_acquire) == FROZEN_WRITTEN) let_go(runner);
    if (atomic_load_explicit(&runner->frozen, memory_order_relaxed) != FROZEN_NONE) return false;
    /* acquire: pairs with the release in runner_replace(). A frozen state belongs to the old machine, so it was
     * released before (T41). */
    struct runner_state *state = atomic_exchange_explicit(&runner->replacement, NULL, memory_order_acquire);
    if (state == NULL) return false;
    take_place(runner, state);
    atomic_store_explicit(&runner->parked, false, memory_order_relaxed); /* the new state includes the unknown block */
    runner_publish_applied(runner);
    runner_publish_hashes(runner, runner->base.index);
    atomic_store_explicit(&runner->halted, false, memory_order_relaxed);
    atomic_store_explicit(&runner->halt, false, memory_order_release);
    runner->options.wake_loop(runner->options.context);
    return true;
}

bool runner_is_halted(struct runner *runner)
{
    if (!atomic_load_explicit(&runner->halt, memory_order_acquire)) return false;
    if (atomic_load_explicit(&runner->halted, memory_order_relaxed)) return true;
    /* release: pairs with the acquire in runner_halted(). This thread holds no block and looks for none. */
    atomic_store_explicit(&runner->halted, true, memory_order_release);
    runner->options.wake_loop(runner->options.context);
    return true;
}

/* --- writing a snapshot: the snapshot writer ---------------------------------------------------------------------- */

/* Collects small writes of the machine into runs. */
struct sink {
    struct lockstep_writer face; /* must be first: the machine gets a pointer to this member */
    struct lockstep_writer *to;
    int error;
    uint64_t written;
    uint32_t held;
    uint8_t bytes[RUN_BYTES_MAX];
};

static void sink_out(struct sink *sink, const void *bytes, size_t count)
{
    sink->written += count;
    if (sink->error == 0) sink->error = sink->to->write(sink->to, bytes, count);
}

static void sink_run(struct sink *sink)
{
    if (sink->held == 0) return;
    sink_out(sink, &sink->held, sizeof sink->held);
    sink_out(sink, sink->bytes, sink->held);
    sink->held = 0;
}

static int sink_write(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    struct sink *sink = (struct sink *)(void *)writer;
    const uint8_t *from = bytes;
    while (count > 0 && sink->error == 0) {
        size_t room = sizeof sink->bytes - sink->held, now = count < room ? count : room;
        memcpy(sink->bytes + sink->held, from, now);
        sink->held += (uint32_t)now;
        from += now;
        count -= now;
        if (sink->held == sizeof sink->bytes) sink_run(sink);
    }
    return sink->error;
}

static void section_begin(struct sink *sink, enum section kind)
{
    const uint32_t words[2] = {kind, 0};
    sink_out(sink, words, sizeof words);
}

static void section_end(struct sink *sink)
{
    const uint32_t none = 0;
    sink_run(sink);
    sink_out(sink, &none, sizeof none);
}

bool runner_snapshot_ready(struct runner *runner, struct block_base *ret)
{
    if (atomic_load_explicit(&runner->frozen, memory_order_acquire) != FROZEN_READY) return false;
    *ret = runner->frozen_is.base;
    return true;
}

int runner_snapshot_write(struct runner *runner, struct lockstep_writer *writer)
{
    const struct block_base *base = &runner->frozen_is.base;
    const struct runner_configuration *configuration = &runner->frozen_is.configuration;
    struct head head = {
        .magic = MAGIC,
        .version = SNAPSHOT_STATE_VERSION,
        .flags = runner->table->hash != NULL ? FLAG_HASH : 0,
        .index = base->index,
        .term = base->term,
        .next_position = base->next_position,
        .time_ns = base->time_ns,
        .block_crc = base->crc,
        .parts_crc =
            crc32c_extend(configuration_crc(configuration), runner->frozen_sessions, runner->frozen_sessions_bytes),
        .state_hash = runner->frozen_is.state_hash,
        .sessions_hash = runner->frozen_is.sessions_hash,
        .reply_hash = runner->frozen_is.reply_hash,
    };
    snprintf(head.machine, sizeof head.machine, "%s", runner->options.plugin->name);
    head.crc = state_head_crc(&head);
    struct sink *sink = malloc(sizeof *sink);
    if (sink == NULL) return LOCKSTEP_ENOMEM;
    sink->face = (struct lockstep_writer){.size = sizeof sink->face, .write = sink_write};
    sink->to = writer;
    sink->error = 0;
    sink->written = 0;
    sink->held = 0;
    sink_out(sink, &head, sizeof head);
    section_begin(sink, SECTION_CONFIGURATION);
    sink_write(&sink->face, &configuration->index, sizeof configuration->index);
    sink_write(&sink->face, configuration->bytes, configuration->count);
    section_end(sink);
    section_begin(sink, SECTION_SESSIONS);
    sink_write(&sink->face, runner->frozen_sessions, runner->frozen_sessions_bytes);
    section_end(sink);
    section_begin(sink, SECTION_MACHINE);
    int rc = sink->error;
    if (rc == 0) rc = runner->table->snapshot_write(runner->machine, runner->frozen_machine, &sink->face);
    section_end(sink);
    section_begin(sink, SECTION_END);
    if (rc == 0) rc = sink->error;
    if (rc == 0) runner->frozen_is.bytes = sink->written;
    free(sink);
    return rc;
}

void runner_snapshot_done(struct runner *runner)
{
    free(runner->frozen_sessions);
    runner->frozen_sessions = NULL;
    atomic_store_explicit(&runner->frozen, FROZEN_WRITTEN, memory_order_release);
    runner->options.wake_machine(runner->options.context);
}

/* --- reading a snapshot: any thread ------------------------------------------------------------------------------- */

struct source {
    struct lockstep_reader face; /* must be first: the machine gets a pointer to this member */
    struct lockstep_reader *from;
    int error;
    uint64_t taken;
    uint32_t run_left;
    bool ended; /* the run of 0 bytes was read */
};

/* Read exactly `count` bytes. false = source->error has the reason. */
static bool source_take(struct source *source, void *to, size_t count)
{
    uint8_t *at = to;
    while (count > 0 && source->error == 0) {
        size_t got = 0;
        source->error = source->from->read(source->from, at, count, &got);
        if (source->error == 0 && (got == 0 || got > count)) source->error = LOCKSTEP_ECORRUPT;
        at += got;
        count -= got;
        source->taken += got;
    }
    return source->error == 0;
}

static int source_read(struct lockstep_reader *reader, void *to, size_t room, size_t *ret_count)
{
    struct source *source = (struct source *)(void *)reader;
    *ret_count = 0;
    if (source->run_left == 0 && !source->ended && room > 0) {
        if (!source_take(source, &source->run_left, sizeof source->run_left)) return source->error;
        if (source->run_left > RUN_BYTES_MAX) source->error = LOCKSTEP_ECORRUPT;
        source->ended = source->run_left == 0;
    }
    if (source->error != 0 || source->ended) return source->error;
    size_t count = room < source->run_left ? room : source->run_left;
    if (!source_take(source, to, count)) return source->error;
    source->run_left -= (uint32_t)count;
    *ret_count = count;
    return 0;
}

static bool section_open(struct source *source, enum section kind)
{
    uint32_t words[2];
    if (!source_take(source, words, sizeof words)) return false;
    if (words[0] > SECTION_MACHINE)
        source->error = LOCKSTEP_EVERSION;
    else if (words[0] != kind || words[1] != 0)
        source->error = LOCKSTEP_ECORRUPT;
    source->run_left = 0;
    source->ended = false;
    return source->error == 0;
}

/* Check that the section has no more bytes (T42). */
static bool section_close(struct source *source)
{
    uint8_t more;
    size_t count = 0;
    if (source->error == 0 && !source->ended) (void)source_read(&source->face, &more, 1, &count);
    if (source->error == 0 && count != 0) source->error = LOCKSTEP_ECORRUPT;
    return source->error == 0;
}

/* Read a whole section of at most `room` bytes. */
static bool section_bytes(struct source *source, void *to, size_t room, size_t *ret_count)
{
    size_t count = 0;
    *ret_count = 0;
    do {
        if (source_read(&source->face, (uint8_t *)to + *ret_count, room - *ret_count, &count) != 0) return false;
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

/* Allocate as bytes arrive, and do not trust a length that the snapshot claims. */
static bool read_sessions(struct source *source, struct sessions *sessions, uint32_t crc, uint32_t parts_crc)
{
    uint8_t *bytes = NULL;
    size_t held = 0, room = 0, count = 0;
    if (!section_open(source, SECTION_SESSIONS)) return false;
    do {
        if (held == room) {
            room = room == 0 ? RUN_BYTES_MAX : 2 * room;
            uint8_t *more = realloc(bytes, room);
            if (more == NULL) source->error = LOCKSTEP_ENOMEM;
            if (more != NULL) bytes = more;
        }
        if (source->error == 0) (void)source_read(&source->face, bytes + held, room - held, &count);
        held += count;
    } while (source->error == 0 && count > 0);
    if (section_close(source) && crc32c_extend(crc, bytes, held) != parts_crc) source->error = LOCKSTEP_ECORRUPT;
    if (source->error == 0) source->error = sessions_read(sessions, bytes, held);
    free(bytes);
    return source->error == 0;
}

static bool read_machine(struct runner *runner, struct source *source, void *machine)
{
    if (!section_open(source, SECTION_MACHINE)) return false;
    int rc = runner->table->restore(machine, &source->face);
    if (source->error == 0 && rc != 0) source->error = LOCKSTEP_ECORRUPT;
    return section_close(source);
}

static bool hashes_equal(struct lockstep_hash a, struct lockstep_hash b)
{
    return a.low == b.low && a.high == b.high;
}

/* Read and check the head. */
static int read_state_head(struct runner *runner, struct source *source, struct head *head)
{
    if (!source_take(source, head, sizeof *head)) return source->error;
    if (head->magic != MAGIC || head->crc != state_head_crc(head)) return LOCKSTEP_ECORRUPT;
    if (!FORMAT_IS_READ(SNAPSHOT_STATE, head->version) || (head->flags & ~(uint32_t)FLAG_HASH) != 0)
        return LOCKSTEP_EVERSION;
    if (head->machine[sizeof head->machine - 1] != 0 || head->index == 0) return LOCKSTEP_ECORRUPT;
    return strcmp(head->machine, runner->options.plugin->name) == 0 ? 0 : LOCKSTEP_EFOREIGN;
}

static int read_state(struct runner *runner, struct source *source, struct runner_state *state, const char **ret_what)
{
    struct head head;
    *ret_what = "its head";
    int rc = read_state_head(runner, source, &head);
    if (rc != 0) return rc;
    state->base = (struct block_base){.index = head.index,
                                      .term = head.term,
                                      .crc = head.block_crc,
                                      .next_position = head.next_position,
                                      .time_ns = head.time_ns};
    state->reply_hash = head.reply_hash;
    *ret_what = "its configuration";
    if (!read_configuration(source, &state->configuration)) return source->error;
    state->cluster_id = runner->options.cluster_id;
    if (state->configuration.index != 0) {
        struct configuration configuration;
        rc = configuration_read(state->configuration.bytes, state->configuration.count, &configuration);
        if (rc != 0) return rc;
        state->cluster_id = configuration.cluster_id;
    }
    uint32_t crc = configuration_crc(&state->configuration);
    *ret_what = "its sessions";
    rc = sessions_open(&runner->options.sessions, &state->sessions);
    if (rc != 0) return rc;
    if (!read_sessions(source, state->sessions, crc, head.parts_crc)) return source->error;
    if (!hashes_equal(sessions_hash(state->sessions), head.sessions_hash)) return LOCKSTEP_ECORRUPT;
    *ret_what = "the machine's state";
    if (runner->table->open(&runner->services, &state->machine) != 0) {
        state->machine = NULL;
        return LOCKSTEP_ENOMEM;
    }
    if (!read_machine(runner, source, state->machine)) return source->error;
    if (runner->table->hash != NULL && (head.flags & FLAG_HASH) != 0 &&
        !hashes_equal(runner->table->hash(state->machine), head.state_hash))
        return LOCKSTEP_ECORRUPT;
    *ret_what = "its end";
    if (!section_open(source, SECTION_END)) return source->error;
    state->bytes = source->taken;
    return 0;
}

int runner_state_read(struct runner *runner, struct lockstep_reader *reader, struct runner_state **ret, char *why,
                      size_t why_room)
{
    struct source source = {.face = {.size = sizeof source.face, .read = source_read}, .from = reader};
    const char *what = "it";
    if (runner->table->restore == NULL) {
        snprintf(why, why_room, "machine %s has no restore", runner->options.plugin->name);
        return LOCKSTEP_EINVAL;
    }
    struct runner_state *state = calloc(1, sizeof *state);
    int rc = state != NULL ? read_state(runner, &source, state, &what) : LOCKSTEP_ENOMEM;
    if (rc == 0) {
        *ret = state;
        return 0;
    }
    snprintf(why, why_room, "a snapshot for machine %s %s cannot be read: %s: %s", runner->options.plugin->name,
             runner->options.plugin->version, what, lockstep_error_text(rc));
    runner_state_free(runner, state);
    return rc;
}

void runner_state_free(struct runner *runner, struct runner_state *state)
{
    if (state == NULL) return;
    if (state->machine != NULL) runner->table->close(state->machine);
    sessions_close(state->sessions);
    free(state);
}

struct block_base runner_state_base(const struct runner_state *state)
{
    return state->base;
}

const struct runner_configuration *runner_state_configuration(const struct runner_state *state)
{
    return &state->configuration;
}

uint64_t runner_snapshot_interval(const struct runner *runner)
{
    return atomic_load_explicit(&runner->snapshot_interval, memory_order_relaxed);
}

/* --- for the loop ------------------------------------------------------------------------------------------------- */

void runner_snapshot_allow(struct runner *runner, bool allow)
{
    atomic_store_explicit(&runner->snapshot_allowed, allow, memory_order_relaxed);
}

bool runner_snapshot_want(struct runner *runner)
{
    if (runner->options.snapshot_after_bytes == 0 || !can_snapshot(runner)) return false;
    /* a snapshot is being taken already */
    if (atomic_load_explicit(&runner->frozen, memory_order_relaxed) != FROZEN_NONE) return true;
    if (!atomic_exchange_explicit(&runner->snapshot_wanted, true, memory_order_relaxed))
        runner->options.wake_machine(runner->options.context);
    return true;
}

void runner_halt(struct runner *runner)
{
    atomic_store_explicit(&runner->halt, true, memory_order_release);
    runner->options.wake_machine(runner->options.context);
}

bool runner_halted(const struct runner *runner)
{
    return atomic_load_explicit(&runner->halted, memory_order_acquire);
}

bool runner_goes_on(const struct runner *runner)
{
    return !atomic_load_explicit(&runner->halt, memory_order_acquire);
}

void runner_replace(struct runner *runner, struct runner_state *state)
{
    lk_assert(runner_halted(runner));
    struct runner_state *before = atomic_exchange_explicit(&runner->replacement, state, memory_order_release);
    lk_assert(before == NULL);
    runner->options.wake_machine(runner->options.context);
}

/* --- open and close ----------------------------------------------------------------------------------------------- */

int runner_snapshot_open(struct runner *runner)
{
    snapshot_bytes_set(runner, 0);
    if (runner->options.restore == NULL) return 0;
    struct runner_state *state = NULL;
    char why[256];
    int rc = runner_state_read(runner, runner->options.restore, &state, why, sizeof why);
    if (rc != 0) {
        runner_log(runner, "%s", why);
        return rc;
    }
    take_place(runner, state);
    atomic_store_explicit(&runner->commit, runner->base.index, memory_order_relaxed);
    runner_publish_applied(runner);
    return 0;
}

void runner_snapshot_close(struct runner *runner)
{
    runner_state_free(runner, atomic_load_explicit(&runner->replacement, memory_order_relaxed));
    if (atomic_load_explicit(&runner->frozen, memory_order_relaxed) != FROZEN_NONE) let_go(runner);
    free(runner->frozen_sessions); /* not NULL if the snapshot was never written */
}
