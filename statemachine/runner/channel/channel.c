/* SPDX-License-Identifier: Apache-2.0 */
/* channel.c - lays out the memory that a node shares with its runner, and encodes and decodes the records in it.
 *
 * The memory begins with the board (status and control words), the metrics and the statistics. The seven
 * mailboxes follow, and then the encoded service table. The two processes map the memory at different addresses, so
 * each computes its own pointers with channel_at().
 *
 * The plugin runs in the runner's process, and a bug in it can overwrite this memory at any moment. Functions that
 * run in the node therefore copy a value first, validate the copy, and never read the original again. See channel.h
 * for the interface. */
#include "statemachine/runner/channel/channel.h"

#include <stdio.h>
#include <string.h>
#include <sys/mman.h>

#include <xxhash.h>

#include "base/crc32c.h"
#include "proto/api/shard_map.h"
#include "statemachine/records/record.h"
#include "statemachine/runner/queries/step.h"

enum {
    BOARD_BYTES = 384 << 10, /* a multiple of the largest page, so that the mailboxes begin on pages of their own */
    INBOX_BYTES = 4 * ENTRY_BYTES_MAX,
    EVENTS_BYTES = 16 << 20,
    STATE_BYTES = 1 << 20,
    LINES_BYTES = 64 << 10,
    CALLS_BYTES = 128 << 10,
    WARM_BYTES = 512 << 10,
    HASH_READS_MAX = 100, /* a state machine that keeps overwriting the board must not hold the node */
};
static_assert(sizeof(struct channel_board) + sizeof(struct metric_table) + sizeof(struct application) +
                      sizeof(struct profile_table) <=
                  BOARD_BYTES,
              "the mailboxes begin after all four");
static_assert(EVENT_RECORD_BYTES_MAX + MAILBOX_RECORD_HEADER_BYTES <= EVENTS_BYTES / 2, "every record fits");

size_t channel_bytes(const struct runner_setup *setup)
{
    return BOARD_BYTES + INBOX_BYTES + setup->queries_bytes + setup->replies_bytes + EVENTS_BYTES + STATE_BYTES +
           LINES_BYTES + CALLS_BYTES + sizeof(struct row_counts) + sizeof(struct findings) +
           sizeof(struct declarations) + SERVICE_TABLE_BYTES_MAX;
}

void channel_prepare(void *memory, const struct runner_setup *setup)
{
    *(struct channel_board *)memory = (struct channel_board){.setup = *setup,
                                                             .answer_from = UINT64_MAX,
                                                             .session_due_ns = UINT64_MAX,
                                                             .tick_due_ns = UINT64_MAX,
                                                             .call = CALL_LOAD};

    const struct channel channel = channel_at(memory, setup);
    channel.metrics->count = 0;
    channel.profile->count = 0;
    channel.profile->running = 0;
}

/* Describe the mailbox that begins at *next, and advance *next past it. */
static struct mailbox channel_mailbox(struct mailbox_counters *counters, uint8_t **next, uint64_t capacity)
{
    struct mailbox box = {.counters = counters, .bytes = *next, .capacity = capacity};
    *next += capacity;
    return box;
}

struct channel channel_at(void *memory, const struct runner_setup *setup)
{
    struct channel channel = {.board = memory, .metrics = (void *)((struct channel_board *)memory + 1)};
    channel.application = (void *)(channel.metrics + 1);
    channel.profile = (void *)(channel.application + 1);

    uint8_t *next = (uint8_t *)memory + BOARD_BYTES;
    channel.inbox = channel_mailbox(&channel.board->inbox, &next, INBOX_BYTES);
    channel.queries = channel_mailbox(&channel.board->queries, &next, setup->queries_bytes);
    channel.answers = channel_mailbox(&channel.board->answers, &next, setup->replies_bytes);
    channel.events = channel_mailbox(&channel.board->events, &next, EVENTS_BYTES);
    channel.state = channel_mailbox(&channel.board->state, &next, STATE_BYTES);
    channel.lines = channel_mailbox(&channel.board->lines, &next, LINES_BYTES);
    channel.calls = channel_mailbox(&channel.board->calls, &next, CALLS_BYTES);
    channel.row_counts = (void *)next;
    channel.findings = (void *)(channel.row_counts + 1);
    channel.declarations = (void *)(channel.findings + 1);
    channel.service = (void *)(channel.declarations + 1);

    channel.inbox.warm_bytes = channel.answers.warm_bytes = channel.events.warm_bytes = WARM_BYTES;
    channel.queries.warm_bytes = WARM_BYTES;
    return channel;
}

void channel_protect(struct channel_board *board)
{
    struct channel channel = channel_at(board, &board->setup);
    (void)mprotect(channel.inbox.bytes, channel.inbox.capacity, PROT_READ);
    (void)mprotect(channel.queries.bytes, channel.queries.capacity, PROT_READ);
}

uint32_t channel_base_crc(const struct entry_base *base)
{
    const uint64_t words[] = {base->index, base->term, base->crc, base->next_position, base->time_ns};
    return crc32c(words, sizeof words);
}

uint64_t channel_request_hash(uint64_t kind, const char *client, const uint8_t *bytes, size_t count)
{
    return XXH3_64bits_withSeed(bytes, count, XXH3_64bits_withSeed(client, strlen(client), kind));
}

uint64_t channel_query_hash(struct mailbox_record record)
{
    struct query_record query;
    struct step step;
    const uint8_t *bytes = record.bytes + sizeof query;
    const size_t count = record.count - sizeof query;
    memcpy(&query, record.bytes, sizeof query);
    if (query.kind != COMMAND_CALL || !step_read(bytes, count, &step))
        return channel_request_hash(query.kind, query.client, bytes, count);

    /* A stream's age and the node's status differ in each repetition of a step, so they are not hashed. */
    uint64_t hash = channel_request_hash(step.has_request, query.client, step.path.at, step.path.count);
    hash = channel_request_hash(hash, "", step.cursor.at, step.cursor.count);
    return channel_request_hash(hash, "", step.request.at, step.request.count);
}

uint64_t channel_query_method(struct mailbox_record record)
{
    struct query_record query;
    struct step step;
    memcpy(&query, record.bytes, sizeof query);

    const bool has_path =
        query.kind == COMMAND_CALL && step_read(record.bytes + sizeof query, record.count - sizeof query, &step);
    const struct lockstep_bytes path = has_path ? step.path : lockstep_text("");
    return channel_request_hash(query.kind, "", path.at, path.count) | 1;
}

bool runner_hashes_differ(const struct runner_hashes *a, const struct runner_hashes *b)
{
    bool have_states = (a->state.low | a->state.high) != 0 && (b->state.low | b->state.high) != 0;

    return memcmp(&a->replies, &b->replies, sizeof a->replies) != 0 ||
           (have_states && memcmp(&a->state, &b->state, sizeof a->state) != 0);
}

void hash_board_write(struct hash_board *board, struct runner_hashes hashes)
{
    uint64_t number = atomic_load_explicit(&board->published, memory_order_relaxed) + 1;
    struct hash_slot *slot = &board->slots[number % CHANNEL_HASH_SLOTS];

    /* release, for each store: a reader that sees a new value here (acquire) also sees the count before it,
     * and so notices that its slot was overwritten. */
    atomic_store_explicit(&slot->index, hashes.index, memory_order_release);
    atomic_store_explicit(&slot->state_low, hashes.state.low, memory_order_release);
    atomic_store_explicit(&slot->state_high, hashes.state.high, memory_order_release);
    atomic_store_explicit(&slot->reply_low, hashes.replies.low, memory_order_release);
    atomic_store_explicit(&slot->reply_high, hashes.replies.high, memory_order_release);

    atomic_store_explicit(&board->published, number, memory_order_release);
}

/* Read the newest published hashes without a lock, retrying if the writer overwrites the slot meanwhile. Returns
 * index 0 if nothing was published yet, or if no consistent copy could be made. */
static inline struct runner_hashes hash_board_read(const struct hash_board *board)
{
    struct runner_hashes hashes;
    for (unsigned reads = 0; reads < HASH_READS_MAX; reads++) {
        uint64_t before = atomic_load_explicit(&board->published, memory_order_acquire);
        const struct hash_slot *slot = &board->slots[before % CHANNEL_HASH_SLOTS];
        hashes.index = atomic_load_explicit(&slot->index, memory_order_acquire);
        hashes.state.low = atomic_load_explicit(&slot->state_low, memory_order_acquire);
        hashes.state.high = atomic_load_explicit(&slot->state_high, memory_order_acquire);
        hashes.replies.low = atomic_load_explicit(&slot->reply_low, memory_order_acquire);
        hashes.replies.high = atomic_load_explicit(&slot->reply_high, memory_order_acquire);
        uint64_t after = atomic_load_explicit(&board->published, memory_order_acquire);

        /* The writer starts to reuse this slot after CHANNEL_HASH_SLOTS - 1 further publications. With fewer, the
         * copy is consistent. */
        if (after - before < CHANNEL_HASH_SLOTS - 1) return hashes;
    }
    return (struct runner_hashes){.index = 0};
}

void channel_fail(struct channel_board *board, enum fault_cause cause, int detail, const char *why)
{
    board->fault = (struct machine_fault){.call = (uint16_t)board->call, .cause = (uint16_t)cause, .detail = detail};
    snprintf(board->why, sizeof board->why, "%s", why);

    /* Set the flag last: the node reads the fault as soon as the flag is visible. */
    board->flags |= RUNNER_FAILED;
}

/* Replace an invalid name from the runner with a placeholder that is safe to print. */
static void channel_clean_name(char name[LOCKSTEP_WORD_BYTES])
{
    if (!name_is_valid(name)) strcpy(name, "_");
}

void channel_application_take(struct channel *channel, struct application *ret)
{
    const struct application *from = channel->application;
    struct application_totals *totals = &ret->totals;

    /* The runner can overwrite the shared memory at any time, so copy first and validate the private copy (X1). */
    *totals = from->totals;
    if (totals->queue_count > APPLICATION_QUEUES_MAX) totals->queue_count = 0;
    if (totals->type_count > LOCKSTEP_TYPES_MAX) totals->type_count = 0;
    if (totals->map_row_count > APPLICATION_SHARDS_MAX) totals->map_row_count = 0;

    ret->index = from->index;
    ret->backfill_count = from->backfill_count;
    if (ret->backfill_count > APPLICATION_BACKFILLS_MAX) ret->backfill_count = 0;

    memcpy(ret->backfills, from->backfills, ret->backfill_count * sizeof *ret->backfills);
    memcpy(ret->map_rows, from->map_rows, totals->map_row_count * sizeof *ret->map_rows);
    memcpy(ret->queues, from->queues, totals->queue_count * sizeof *ret->queues);
    memcpy(ret->types, from->types, totals->type_count * sizeof *ret->types);
    channel->board->application_step = APPLICATION_TAKEN;

    for (size_t i = 0; i < ret->backfill_count; i++) channel_clean_name(ret->backfills[i].name);
    for (size_t i = 0; i < totals->queue_count; i++) channel_clean_name(ret->queues[i].name);
    for (struct application_map_row *row = ret->map_rows; row < ret->map_rows + totals->map_row_count; row++) {
        row->endpoints[sizeof row->endpoints - 1] = 0;
        if (!shard_endpoints_are_valid(row->endpoints, strlen(row->endpoints))) row->endpoints[0] = 0;
    }
    for (struct application_type *type = ret->types; type < ret->types + totals->type_count; type++) {
        channel_clean_name(type->name);
        if (type->phase_count > LOCKSTEP_PHASES_MAX) type->phase_count = 0;
        for (size_t i = 0; i < type->phase_count; i++) channel_clean_name(type->phases[i].name);
    }
}

bool channel_shows_hang(const struct channel_board *board)
{
    return board->hung_call == board->call_number + 1;
}

struct backtrace channel_backtrace(const struct channel_board *board, const struct version_id *file,
                                   enum fault_cause cause)
{
    struct backtrace backtrace = {.file = *file};

    /* The offsets are only meaningful if one of the handlers in crash.c has run for this failure. */
    bool was_interrupted = cause == CAUSE_CALL_TIMEOUT && channel_shows_hang(board);
    if (cause == CAUSE_SIGNAL || cause == CAUSE_EXIT || was_interrupted)
        for (size_t i = 0; i < BACKTRACE_CALLS_MAX; i++) backtrace.offsets[i] = board->backtrace[i];

    return backtrace;
}

/* Whether this is the command that failed, or a later command of its client with the same bytes (X7). */
static bool channel_skip_covers(const struct skipped_command *skip, const struct command_view *view)
{
    if (view->position == skip->position)
        return command_is_for_machine(view->header.kind) || command_is_tick(view->header.kind);
    return view->position > skip->position && view->position <= skip->last &&
           command_is_for_machine(view->header.kind) &&
           channel_request_hash(view->header.kind, view->client, view->payload, view->header.bytes) == skip->mark.hash;
}

/* Mark the skipped commands in the inbox copy. Parse the original entry, because the copy is in shared memory and
 * cannot be trusted. */
static void channel_mark_skipped(uint8_t *copy, const uint8_t *entry, const struct entry_header *header,
                                 const struct skipped_command *skip)
{
    struct entry_cursor cursor = entry_cursor(entry, header);
    struct command_view view;

    while (entry_cursor_next(&cursor, &view)) {
        if (!channel_skip_covers(skip, &view)) continue;

        view.header.kind = COMMAND_SKIPPED;
        memcpy(&view.header.mark, &skip->fault, sizeof view.header.mark);
        memcpy(copy + (view.payload - entry) - COMMAND_HEADER_BYTES, &view.header, COMMAND_HEADER_BYTES);
    }
}

bool channel_entry_is_unknown(uint16_t type)
{
    return type != ENTRY_COMMANDS && type != ENTRY_TERM && type != ENTRY_CONFIGURATION && type != ENTRY_SNAPSHOT &&
           type != ENTRY_REPLY_RESET && (type & ENTRY_TYPE_IGNORABLE) == 0;
}

/* Whether the entry overlaps the range of positions in which `skip` may cover commands. */
static bool channel_skip_reaches(const struct skipped_command *skip, const struct entry_header *header)
{
    return header->type == ENTRY_COMMANDS && skip->position < header->first_position + header->count &&
           skip->last >= header->first_position;
}

bool channel_put_entry(struct channel *channel, const uint8_t *entry, const struct entry_header *header,
                       const struct skipped_command *skips, size_t skip_count)
{
    uint8_t *copy = mailbox_claim(&channel->inbox, header->bytes);
    if (copy == NULL) return false;

    memcpy(copy, entry, header->bytes);
    if (channel_entry_is_unknown(header->type)) channel->has_unknown_entry = true;

    for (size_t i = 0; i < skip_count; i++)
        if (channel_skip_reaches(&skips[i], header)) channel_mark_skipped(copy, entry, header, &skips[i]);

    mailbox_publish(&channel->inbox, RECORD_ENTRY, header->bytes);
    return true;
}

bool channel_put_mapped_entry(struct channel *channel, const uint8_t *entry, uint64_t offset,
                              const struct skipped_command *skips, size_t skip_count, uint8_t **ret_space)
{
    struct entry_header header;
    memcpy(&header, entry, sizeof header);

    /* The mapping is read-only, so an entry with a skipped command must be copied in order to be marked. */
    bool needs_copy =
        offset == UINT64_MAX || (channel->board->flags & RUNNER_MAPS_LOG) == 0 || channel_entry_is_unknown(header.type);
    for (size_t i = 0; i < skip_count; i++) needs_copy |= channel_skip_reaches(&skips[i], &header);

    *ret_space = NULL;
    if (needs_copy) return channel_put_entry(channel, entry, &header, skips, skip_count);

    /* Reserve space for the whole entry, so that the node can later copy the entry here and release the mapped
     * original. */
    uint8_t *place = mailbox_claim(&channel->inbox, sizeof offset + header.bytes);
    if (place == NULL) return false;

    *ret_space = mempcpy(place, &offset, sizeof offset);
    mailbox_publish(&channel->inbox, RECORD_MAPPED_ENTRY, sizeof offset + header.bytes);
    return true;
}

/* Complete an answer that is a chunk, or belongs to a deferred query. Returns false if it is neither. */
static bool channel_decode_part(uint32_t tagged_type, struct runner_answer *answer)
{
    const uint32_t type = tagged_type % (1 << RECORD_TAG_SHIFT), tag = tagged_type >> RECORD_TAG_SHIFT;
    if (answer->position != 0 || tag >= CHANNEL_TAGS_MAX) return false;

    answer->tag = (uint16_t)tag;
    answer->is_deferred = type == RECORD_DEFERRED_CHUNK || type == RECORD_DEFERRED_END;
    answer->reply.is_partial = type == RECORD_DEFERRED_CHUNK || tagged_type == RECORD_CHUNK;
    return answer->reply.is_partial ? answer->reply.error == 0 : answer->is_deferred;
}

bool channel_peek_answer(struct channel *channel, struct runner_answer *ret)
{
    struct mailbox_record record;
    struct answer_record head = {0};
    if (!mailbox_peek(&channel->answers, &record)) return false;
    if (record.count >= sizeof head) memcpy(&head, record.bytes, sizeof head);

    size_t body_bytes = record.count - sizeof head - head.duration_bytes; /* huge if the record is too short */
    bool is_whole = record.type == (head.copy_position != 0 ? RECORD_APPLIED : RECORD_QUERIED);

    /* The record is untrusted input: its type must agree with its header, and all lengths must be within bounds. */
    channel->answers.broken =
        body_bytes > LOCKSTEP_REPLY_BYTES_MAX || head.duration_bytes > sizeof ret->query_ns || head.error > 0;
    if (channel->answers.broken) return false;

    const uint8_t *body = record.bytes + sizeof head;
    *ret = (struct runner_answer){
        .position = head.copy_position,
        .reply = {.error = head.error,
                  .code = head.code,
                  .index = head.index,
                  .position = head.position,
                  .body = body,
                  .body_bytes = body_bytes,
                  .is_repeated = head.copy_position != 0 && head.position != head.copy_position,
                  .is_provisional = head.is_provisional != 0,
                  .has_cost = head.copy_position != 0,
                  .cost_ms = (uint16_t)head.cost_ms},
    };

    if (head.duration_bytes == sizeof ret->query_ns) memcpy(&ret->query_ns, body + body_bytes, sizeof ret->query_ns);
    if (is_whole) return true;

    channel->answers.broken = !channel_decode_part(record.type, ret);
    return !channel->answers.broken;
}

/* The limit must fit into the detail of a fault. */
static uint32_t channel_cpu_limit_ms(uint64_t ms)
{
    return ms <= INT32_MAX ? (uint32_t)ms : 0;
}

void channel_status_read(const struct channel *channel, struct runner_status *ret)
{
    const struct channel_board *board = channel->board;
    /* Read the flags and hashes first, so that all other fields are at least as recent. */
    uint32_t flags = board->flags;
    struct runner_hashes checkpoint = hash_board_read(&board->checkpoint);
    struct runner_hashes hashes = hash_board_read(&board->hashes);
    raft_index applied_index = board->applied_index;

    const bool has_suspect = board->suspect_position == board->call_position; /* read before the suspect itself */
    const bool has_own_cpu_limit = board->own_cpu_limit_call == channel_call_id(board);

    *ret = (struct runner_status){
        .started = (flags & RUNNER_STARTED) != 0,
        .has_state_hash = (flags & RUNNER_HAS_HASH) != 0,
        .spools = (flags & RUNNER_SPOOLS) != 0,
        .forks = (flags & RUNNER_FORKS) != 0,
        .has_runtime = (flags & RUNNER_HAS_RUNTIME) != 0,
        .has_entities = (flags & RUNNER_HAS_ENTITIES) != 0,
        .uses_map = (flags & RUNNER_USES_MAP) != 0,
        .takes_ticks = (flags & RUNNER_TAKES_TICKS) != 0,
        .parked = (flags & RUNNER_PARKED) != 0,
        .at_end = (flags & RUNNER_AT_END) != 0,
        .failed = (flags & RUNNER_FAILED) != 0,
        .applied_index = applied_index,
        .applied_position = board->applied_position,
        .hash_index = hashes.index,
        .state_hash = hashes.state,
        .reply_hash = hashes.replies,
        .reply_reset_index = board->reply_reset_index,
        .checkpoint = checkpoint,
        .replayed = hash_board_read(&board->replayed),
        .call = {.kind = (enum machine_call)(board->call % CALL_KINDS),
                 .number = board->call_number,
                 .progress = board->call_progress,
                 .at = {board->call_index, board->call_position},
                 .is_tick = board->call_is_tick != 0,
                 .batch_position = board->batch_position,
                 .has_suspect = has_suspect,
                 .cpu_limit_ms =
                     channel_cpu_limit_ms(has_own_cpu_limit ? board->own_cpu_limit_ms : board->cpu_limit_ms),
                 .cpu_restarts = board->cpu_restarts,
                 .suspect = {board->suspect_session, board->suspect_seq, board->suspect_hash, board->suspect_method}},
        .writer_steps = board->writer_steps,
        .apply_ns = board->apply_ns,
        .queries = board->queries_run,
        .commands = board->commands,
        .batches = board->batches,
        .repeated = board->repeated,
        .skipped = board->skipped,
        .sessions = (uint32_t)board->session_count,
        .keys = (uint32_t)board->key_count,
        .shards = (uint32_t)board->shards,
        .session_due_ns = board->session_due_ns,
        .tick_due_ns = board->tick_due_ns,
        .queries_see_time = (flags & RUNNER_QUERIES_SEE_TIME) != 0,
        .cpu_limit_ms = channel_cpu_limit_ms(board->cpu_limit_ms),
        .command_time_ns = board->command_time_ns,
        .snapshot_interval = board->snapshot_interval,
    };
}
