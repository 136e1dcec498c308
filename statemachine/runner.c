/* SPDX-License-Identifier: Apache-2.0 */
/* runner.c - see runner.h.
 * Thread: see runner.h. Owns: the machine, both queues, the reader of the log, the ring's pin RING_PIN_MACHINE.
 *
 *   loop    runner_commit ---- commit (atomic) -----------> runner_work   machine's thread
 *           runner_query  ---- queries (mailbox) ---------> runner_work -> query -> answers
 *           runner_answer_next <- answers (mailbox) ------- runner_work -> apply -> answers, reply hash
 *
 * A run is the work of one runner_work(): consecutive committed blocks in the ring, protected by a pin, or a single
 * block from the stored log. To the machine, a run is a batch. The machine reads the commands in place; nothing
 * is copied. {next_index, next_offset, next_position} say where the next run begins; offsets are the same in ring
 * and log. A run ends
 *   - at the commit index, after batch_bytes_max, or where the ring has no further block;
 *   - after a checkpoint or an index that is a multiple of HASH_EVERY (H3), or before a block of an unknown type;
 *   - before a command if the longest possible reply would not fit into `answers` (H6). The loop wakes this thread when
 *     there is room again.
 * Rules, worded in README.md: H1 whole-blocks; H2 hash-by-command; H3 same-hash-index; H4 stopped-for-good; H5
 * no-allocation; H6 room-first; M1 applied-once (here: apply_in_runner()). */
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <xxhash.h>

#include "statemachine/runner_internal.h"

/* --- published values --- */

/* Increment a counter that only this thread writes. */
static void count(_Atomic uint64_t *counter)
{
    atomic_store_explicit(counter, atomic_load_explicit(counter, memory_order_relaxed) + 1, memory_order_relaxed);
}

void runner_log(struct runner *runner, const char *format, ...)
{
    char line[512];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(line, sizeof line, format, arguments);
    va_end(arguments);
    runner->options.log(runner->options.context, line);
}

static void machine_log(void *context, const char *line)
{
    struct runner *runner = context;
    runner->options.log(runner->options.context, line);
}

void runner_call_begin(struct runner *runner, const char *function)
{
    count(&runner->call_number);
    atomic_store_explicit(&runner->call_function, function, memory_order_relaxed);
}

void runner_call_end(struct runner *runner)
{
    atomic_store_explicit(&runner->call_function, NULL, memory_order_relaxed);
    atomic_store_explicit(&runner->call_position, 0, memory_order_relaxed);
}

static void hash_board_write(struct hash_board *board, struct runner_hashes hashes)
{
    uint64_t number = atomic_load_explicit(&board->published, memory_order_relaxed) + 1;
    struct hash_slot *slot = &board->slots[number % HASH_SLOTS];
    /* release, for each store: a reader that sees a new value here (acquire) also sees the count before it,
     * and so notices that its slot was overwritten. */
    atomic_store_explicit(&slot->index, hashes.index, memory_order_release);
    atomic_store_explicit(&slot->state_low, hashes.state.low, memory_order_release);
    atomic_store_explicit(&slot->state_high, hashes.state.high, memory_order_release);
    atomic_store_explicit(&slot->reply_low, hashes.replies.low, memory_order_release);
    atomic_store_explicit(&slot->reply_high, hashes.replies.high, memory_order_release);
    atomic_store_explicit(&board->published, number, memory_order_release);
}

static struct runner_hashes hash_board_read(const struct hash_board *board)
{
    struct runner_hashes hashes;
    uint64_t before, after;
    do {
        before = atomic_load_explicit(&board->published, memory_order_acquire);
        const struct hash_slot *slot = &board->slots[before % HASH_SLOTS];
        hashes.index = atomic_load_explicit(&slot->index, memory_order_acquire);
        hashes.state.low = atomic_load_explicit(&slot->state_low, memory_order_acquire);
        hashes.state.high = atomic_load_explicit(&slot->state_high, memory_order_acquire);
        hashes.replies.low = atomic_load_explicit(&slot->reply_low, memory_order_acquire);
        hashes.replies.high = atomic_load_explicit(&slot->reply_high, memory_order_acquire);
        after = atomic_load_explicit(&board->published, memory_order_acquire);
    } while (after - before >= HASH_SLOTS - 1);
    return hashes;
}

void runner_publish_hashes(struct runner *runner, raft_index index)
{
    struct runner_hashes hashes = {.index = index, .replies = runner->reply_hash};
    runner_call_begin(runner, "hash");
    if (runner->table->hash != NULL) hashes.state = runner->table->hash(runner->machine);
    runner_call_end(runner);
    hash_board_write(&runner->hashes, hashes);
}

struct runner_hashes runner_checkpoint(const struct runner *runner)
{
    return hash_board_read(&runner->checkpoint);
}

/* M2: never call the machine again. The first error stays. */
void runner_stop(struct runner *runner, int error, raft_index index, log_position position)
{
    if (runner->stopped) return;
    runner->stopped = true;
    atomic_store_explicit(&runner->error_index, index, memory_order_relaxed);
    atomic_store_explicit(&runner->error_position, position, memory_order_relaxed);
    atomic_store_explicit(&runner->error, error, memory_order_release);
}

/* --- finding blocks --- */

/* Take block `index` from the ring. The pin keeps the run's blocks in place; for each further block it is extended.
 * Errors  ENOTFOUND: the ring does not have the block, or the run would get too long; ECORRUPT */
static int block_from_ring(struct runner *runner, raft_index index)
{
    struct run *run = &runner->run;
    struct ring_slot slot;
    if (ring_find(runner->ring, index, &slot) != 0) return LOCKSTEP_ENOTFOUND;
    if (run->pinned && slot.bytes > run->bytes_left) return LOCKSTEP_ENOTFOUND;
    ring_pos pin = run->pinned ? run->pin : slot.pos;
    if (ring_pin_batch(runner->ring, pin, slot.pos + slot.bytes) != 0) return LOCKSTEP_ENOTFOUND;
    run->pinned = true;
    run->pin = pin;
    const uint8_t *at = ring_at(runner->ring, slot.pos);
    struct block_header header;
    if (block_header_read(at, slot.bytes, &header) != 0) return LOCKSTEP_ECORRUPT;
    /* The slot was read before the pin was set, so the block may have been replaced meanwhile: compare the two. */
    if (header.index != index || header.header_crc != slot.header_crc || header.bytes != slot.bytes)
        return LOCKSTEP_ECORRUPT;
    run->block = at;
    run->header = header;
    return 0;
}

static int block_from_log(struct runner *runner, raft_index index)
{
    struct run *run = &runner->run;
    int rc = storage_read(runner->reader, index, &run->block, &run->header);
    if (rc != 0) return rc;
    run->from_log = true;
    count(&runner->log_reads);
    return 0;
}

/* Find the first block of a run in the ring, or else in the stored log. The ring drops a block only after the log has
 * stored it, so a single look at each is enough. */
static int first_block(struct runner *runner)
{
    int rc = block_from_ring(runner, runner->next_index);
    if (rc == LOCKSTEP_ENOTFOUND) rc = block_from_log(runner, runner->next_index);
    return rc == LOCKSTEP_ENOTFOUND ? LOCKSTEP_ECORRUPT : rc; /* a committed block must be in ring or log */
}

static void release_blocks(struct runner *runner)
{
    struct run *run = &runner->run;
    if (run->pinned) ring_unpin(runner->ring, RING_PIN_MACHINE);
    if (run->from_log) storage_read_end(runner->reader);
    run->pinned = run->from_log = run->in_block = false;
}

/* Begin block next_index. false = the run ends before this block. */
static bool enter_block(struct runner *runner)
{
    struct run *run = &runner->run;
    bool first = !run->pinned && !run->from_log;
    if (run->from_log) return false; /* reading another block would end the view of this one */
    int rc = first ? first_block(runner) : block_from_ring(runner, runner->next_index);
    if (rc == LOCKSTEP_ENOTFOUND) return false;
    const struct block_header *header = &run->header;
    bool in_order = runner->next_position == 0 || runner->next_offset != BLOCK_HEADER_BYTES ||
                    header->first_position == runner->next_position;
    if (rc == 0 && !in_order) rc = LOCKSTEP_ECORRUPT;
    if (rc != 0) {
        runner_log(runner, "block %" PRIu64 " cannot be applied: %s", runner->next_index, lockstep_error_text(rc));
        runner_stop(runner, rc, runner->next_index, 0);
        return false;
    }
    run->bytes_left -= header->bytes < run->bytes_left ? header->bytes : run->bytes_left;

    switch (header->type) {
    case BLOCK_COMMANDS:
        run->cursor = block_cursor(run->block, header);
        if (runner->next_offset != BLOCK_HEADER_BYTES) {
            run->cursor.at = run->block + runner->next_offset;
            run->cursor.position = runner->next_position;
        }
        break;
    case BLOCK_TERM:
    case BLOCK_CONFIGURATION: run->cursor = (struct block_cursor){NULL, NULL, header->first_position}; break;
    default:
        if ((header->type & BLOCK_TYPE_IGNORABLE) == 0) {
            runner_log(runner, "block %" PRIu64 " is of type %u, which this version does not know: nothing is applied",
                       runner->next_index, header->type);
            atomic_store_explicit(&runner->parked, true, memory_order_relaxed);
            return false;
        }
        run->cursor = (struct block_cursor){NULL, NULL, header->first_position};
        break;
    }
    sessions_block(runner->sessions, header->type == BLOCK_TERM, header->time_ns);
    run->in_block = true;
    return true;
}

static void leave_block(struct runner *runner)
{
    struct run *run = &runner->run;
    runner->next_index++;
    runner->next_offset = BLOCK_HEADER_BYTES;
    runner->next_position = run->header.first_position + run->header.count;
    run->in_block = false;
    run->at_checkpoint =
        runner->base.index != 0 && run->header.time_ns / CHECKPOINT_NS != runner->base.time_ns / CHECKPOINT_NS;
    if (runner_snapshot_after(runner, &run->header, run->block) || run->at_checkpoint)
        run->limit = runner->next_index - 1;
}

/* Go to the next command of the run, which may be in a later block. false = the run has no more commands. */
static bool seek_command(struct runner *runner)
{
    struct run *run = &runner->run;
    for (;;) {
        if (run->in_block) {
            if (run->cursor.at < run->cursor.end) return true;
            leave_block(runner);
        }
        if (runner->next_index > run->limit || !enter_block(runner)) return false;
    }
}

/* Go to the next command, and reserve room for the longest answer. false = the run ends here. */
static bool reserve_command(struct runner *runner)
{
    struct run *run = &runner->run;
    run->answer = NULL;
    if (!seek_command(runner)) return false;
    if (run->cursor.position < run->answer_from) return true;
    run->answer = mailbox_claim(&runner->answers, ANSWER_BYTES_MAX);
    run->out_of_room = run->answer == NULL;
    return !run->out_of_room;
}

/* --- apply, and the functions that the machine calls --- */

/* Stop the machine: it broke the contract, or said that it cannot continue. */
static void machine_failed(struct runner *runner, const char *what)
{
    const struct lockstep_command *command = &runner->run.command;
    runner_log(runner, "%s %s stops at index %" PRIu64 ", position %" PRIu64 ": %s", runner->options.plugin->name,
               runner->options.plugin->version, command->index, command->position, what);
    runner_stop(runner, LOCKSTEP_EINVAL, command->index, command->position);
}

/* M6, H2: add a reply to the reply hash. */
static void fold_reply(struct runner *runner, int32_t code, const void *bytes, size_t bytes_count)
{
    struct {
        struct lockstep_hash before;
        raft_index index;
        log_position position;
        int64_t code; /* 0 = OK; above 0: REJECT; below 0: an error of the sessions */
        XXH128_hash_t reply;
        struct lockstep_hash sessions;
    } record = {
        .sessions = sessions_hash(runner->sessions),
        .before = runner->reply_hash,
        .index = runner->run.command.index,
        .position = runner->run.command.position,
        .code = code,
        .reply = XXH3_128bits(bytes, bytes_count),
    };
    static_assert(sizeof record == 72, "no padding is hashed");
    XXH128_hash_t hash = XXH3_128bits(&record, sizeof record);
    runner->reply_hash = (struct lockstep_hash){hash.low64, hash.high64};
}

static void announce(struct runner *runner)
{
    runner->unannounced = 0;
    runner->options.wake_loop(runner->options.context);
}

static void push_answer(struct runner *runner, uint8_t *room, const struct runner_answer *record)
{
    memcpy(room, record, sizeof *record);
    mailbox_publish(&runner->answers, sizeof *record + record->reply.body_bytes);
    if (++runner->unannounced == ANSWERS_A_WAKE) announce(runner);
}

/* Answer the current command. */
static void answer_command(struct runner *runner, const struct reply *answer)
{
    struct run *run = &runner->run;
    fold_reply(runner, answer->error != 0 ? answer->error : answer->code, answer->body, answer->body_bytes);
    if (run->answer == NULL) return;
    if (answer->body_bytes > 0) memcpy(run->answer + sizeof(struct runner_answer), answer->body, answer->body_bytes);
    struct runner_answer record = {.type = RUNNER_ANSWER_APPLIED, .position = run->command.position, .reply = *answer};
    push_answer(runner, run->answer, &record);
}

/* Why the machine must not give this answer; NULL = the answer is allowed. */
static const char *answer_fault(enum lockstep_outcome outcome, int32_t code, const void *bytes, size_t bytes_count)
{
    if (bytes_count > LOCKSTEP_REPLY_BYTES_MAX) return "its reply is longer than LOCKSTEP_REPLY_BYTES_MAX";
    if (bytes == NULL && bytes_count > 0) return "its reply is NULL, but has a length";
    if (outcome == LOCKSTEP_OK && code != 0) return "it answered OK with a code";
    if (outcome == LOCKSTEP_REJECT && code <= 0) return "it answered REJECT without a code above 0";
    return NULL;
}

static void apply_answer(struct lockstep_replies *replies, enum lockstep_outcome outcome, int32_t code,
                         const void *bytes, size_t bytes_count)
{
    struct runner *runner = (struct runner *)(void *)((uint8_t *)replies - offsetof(struct runner, replies));
    struct run *run = &runner->run;
    if (runner->stopped) return;
    const char *fault = answer_fault(outcome, code, bytes, bytes_count);
    if (run->state == COMMAND_ANSWERED)
        fault = "it answered a command twice";
    else if (run->state != COMMAND_TAKEN)
        fault = "it answered no command";
    if (fault != NULL) {
        machine_failed(runner, fault);
        return;
    }
    if (outcome != LOCKSTEP_OK && outcome != LOCKSTEP_REJECT) { /* M2: POISON counts as FATAL */
        char what[256];
        int text_bytes = bytes_count < 128 ? (int)bytes_count : 128;
        snprintf(what, sizeof what, "outcome %d, code %d: %.*s", (int)outcome, code, text_bytes,
                 bytes_count > 0 ? (const char *)bytes : "");
        machine_failed(runner, what);
        return;
    }
    run->state = COMMAND_ANSWERED;
    struct reply answer = {
        .code = code,
        .index = run->command.index,
        .position = run->command.position,
        .body = bytes,
        .body_bytes = (uint32_t)bytes_count,
    };
    if (run->command.session != 0) sessions_answered(runner->sessions, run->command.session, run->command.seq, &answer);
    answer_command(runner, &answer);
}

/* The current command is finished: move on to the next. */
static void pass_command(struct runner *runner)
{
    struct run *run = &runner->run;
    runner->next_offset = (uint32_t)(run->cursor.at - run->block);
    runner->next_position = run->cursor.position;
    count(&runner->commands);
}

/* The machine has finished the command that it took, by asking for the next or by returning. */
static void finish_command(struct runner *runner)
{
    struct run *run = &runner->run;
    if (run->state == COMMAND_TAKEN) apply_answer(&runner->replies, LOCKSTEP_OK, 0, NULL, 0);
    if (run->state != COMMAND_ANSWERED) return;
    run->state = COMMAND_NONE;
    pass_command(runner);
}

/* E1. The reply is the session's id. */
static void open_session(struct runner *runner, struct reply *ret)
{
    struct lockstep_command *command = &runner->run.command;
    /* Older versions did not write an id into the command; the id was the position. Backups may contain such logs. */
    if (command->session == 0) command->session = command->position;
    ret->error = sessions_begin(runner->sessions, command->session);
    if (ret->error != 0) return;
    ret->body = (const uint8_t *)&command->session;
    ret->body_bytes = sizeof command->session;
}

/* M1: handle a command that is not for the machine: a session command, or a copy of an applied command. false = the
 * machine must apply it. */
static bool apply_in_runner(struct runner *runner)
{
    const struct lockstep_command *command = &runner->run.command;
    struct reply answer = {.index = command->index, .position = command->position};
    switch (command->kind) {
    case COMMAND_MACHINE:
        if (command->session == 0) return false;
        if (sessions_judge(runner->sessions, command->session, command->seq, &answer)) return false;
        if (answer.error == 0 || answer.error == LOCKSTEP_EREPLIED) count(&runner->repeated);
        break;
    case COMMAND_SESSION_OPEN: open_session(runner, &answer); break;
    case COMMAND_SESSION_KEEP: answer.error = sessions_keep(runner->sessions, command->session); break;
    case COMMAND_SESSION_CLOSE: answer.error = sessions_end(runner->sessions, command->session); break;
    default: /* T61: never skip an unknown kind */
        runner_log(runner, "position %" PRIu64 " is of kind %" PRIu32 ", which this version does not know",
                   command->position, command->kind);
        runner_stop(runner, LOCKSTEP_EVERSION, command->index, command->position);
        return true;
    }
    answer_command(runner, &answer);
    pass_command(runner);
    return true;
}

/* Find the next command for the machine. Commands that the runner handles itself are finished on the way. false = the run
 * has no more commands for the machine. */
static bool stage_command(struct runner *runner)
{
    struct run *run = &runner->run;
    do {
        if (runner->stopped || !reserve_command(runner)) return false;
        struct command_view view;
        bool found = block_cursor_next(&run->cursor, &view);
        lk_assert(found);
        run->command = (struct lockstep_command){
            .size = sizeof run->command,
            .kind = view.header.kind,
            .index = run->header.index,
            .position = view.position,
            .term = run->header.term,
            .time_ns = run->header.time_ns,
            .session = view.header.session,
            .seq = view.header.seq,
            .entity = view.header.entity,
            .payload = view.payload,
            .payload_bytes = view.header.bytes,
        };
    } while (apply_in_runner(runner));
    run->state = COMMAND_STAGED;
    return true;
}

static const struct lockstep_command *apply_next(struct lockstep_batch *batch)
{
    struct run *run = (struct run *)(void *)batch;
    struct runner *runner = run->runner;
    if (runner->stopped || run->ended) return NULL;
    finish_command(runner);
    if (run->state != COMMAND_STAGED && !stage_command(runner)) {
        run->ended = true;
        return NULL;
    }
    run->state = COMMAND_TAKEN;
    atomic_store_explicit(&runner->call_position, run->command.position, memory_order_relaxed);
    return &run->command;
}

/* --- one step --- */

void runner_publish_applied(struct runner *runner)
{
    if (runner->next_position > 0)
        atomic_store_explicit(&runner->applied_position, runner->next_position - 1, memory_order_relaxed);
    atomic_store_explicit(&runner->session_count, sessions_count(runner->sessions), memory_order_relaxed);
    atomic_store_explicit(&runner->session_due_ns, sessions_due_ns(runner->sessions), memory_order_relaxed);
    /* release: pairs with the acquire in runner_applied_index() */
    atomic_store_explicit(&runner->applied_index, runner->next_index - 1, memory_order_release);
}

/* Apply one run. */
static void apply_run(struct runner *runner, raft_index commit)
{
    struct run *run = &runner->run;
    raft_index hash_due = (runner->next_index + HASH_EVERY - 1) / HASH_EVERY * HASH_EVERY;
    run->limit = commit < hash_due ? commit : hash_due;
    run->bytes_left = runner->options.batch_bytes_max;
    /* relaxed: runner_answer_from() was called before the commit index rose */
    run->answer_from = atomic_load_explicit(&runner->answer_from, memory_order_relaxed);
    run->state = COMMAND_NONE;
    run->ended = run->at_checkpoint = run->out_of_room = false;
    if (stage_command(runner)) {
        runner_call_begin(runner, "apply");
        int rc = runner->table->apply(runner->machine, &run->face, &runner->replies);
        runner_call_end(runner);
        if (rc != 0) machine_failed(runner, "its apply returned an error");
        if (!runner->stopped) finish_command(runner);
        if (!runner->stopped && !run->ended) machine_failed(runner, "its apply returned before the end of the batch");
        count(&runner->batches);
    }
    release_blocks(runner);

    raft_index applied = runner->next_index - 1;
    bool raised = applied != atomic_load_explicit(&runner->applied_index, memory_order_relaxed);
    runner_publish_applied(runner);
    if (runner->stopped || !raised || (applied != commit && applied % HASH_EVERY != 0 && !run->at_checkpoint)) return;
    lk_assert(runner->next_offset == BLOCK_HEADER_BYTES); /* run->limit ended the run at this index */
    runner_publish_hashes(runner, applied);
    if (run->at_checkpoint) hash_board_write(&runner->checkpoint, hash_board_read(&runner->hashes));
}

static void query_answer(struct lockstep_replies *replies, enum lockstep_outcome outcome, int32_t code,
                         const void *bytes, size_t bytes_count)
{
    struct query_run *query = (struct query_run *)(void *)replies;
    if (query->answered || (outcome != LOCKSTEP_OK && outcome != LOCKSTEP_REJECT) ||
        answer_fault(outcome, code, bytes, bytes_count) != NULL) {
        query->failed = true;
        return;
    }
    query->answered = true;
    query->code = code;
    query->reply_bytes = bytes_count;
    if (bytes_count > 0) memcpy(query->answer + sizeof(struct runner_answer), bytes, bytes_count);
}

/* Run a query. The machine's reply is written directly to its place in the queue. */
static void run_query(struct runner *runner, const struct query_record *record, const uint8_t *bytes,
                      uint64_t bytes_count, uint8_t *room)
{
    struct query_run *query = &runner->query;
    query->answer = room;
    query->answered = query->failed = false;
    query->code = 0;
    query->reply_bytes = 0;
    int error = LOCKSTEP_EINVAL;
    if (runner->table->query != NULL) {
        runner_call_begin(runner, "query");
        int rc = runner->table->query(runner->machine, record->entity, bytes, (size_t)bytes_count, &query->face);
        runner_call_end(runner);
        if (rc == 0 && query->answered && !query->failed) error = 0;
        count(&runner->queries_run);
    }
    struct runner_answer answer = {
        .type = RUNNER_ANSWER_QUERY,
        .tag = record->tag,
        .reply = {.error = error,
                  .code = error == 0 ? query->code : 0,
                  .index = runner->next_index - 1,
                  .body_bytes = error == 0 ? query->reply_bytes : 0},
    };
    push_answer(runner, room, &answer);
}

/* Answer a question about a session's command. */
static void run_outcome(struct runner *runner, const struct query_record *record, uint8_t *room)
{
    struct reply found = {0};
    (void)sessions_find(runner->sessions, record->session, record->seq, &found);
    if (found.body_bytes > 0) memcpy(room + sizeof(struct runner_answer), found.body, found.body_bytes);
    struct runner_answer answer = {.type = RUNNER_ANSWER_OUTCOME, .tag = record->tag, .reply = found};
    count(&runner->queries_run);
    push_answer(runner, room, &answer);
}

static bool is_parked(const struct runner *runner)
{
    return atomic_load_explicit(&runner->parked, memory_order_relaxed);
}

enum query_step { QUERY_NONE, QUERY_WAITS, QUERY_NO_ROOM, QUERY_DONE };

/* Answer the oldest query, if min_index has been applied. */
static enum query_step step_query(struct runner *runner)
{
    uint64_t bytes;
    const uint8_t *at = mailbox_peek(&runner->queries, &bytes);
    if (at == NULL) return QUERY_NONE;
    struct query_record record;
    memcpy(&record, at, sizeof record);
    bool reached = record.min_index < runner->next_index;
    bool ended = runner->stopped || (is_parked(runner) && !reached); /* the state will not reach min_index */
    if (!ended && (!reached || runner->next_offset != BLOCK_HEADER_BYTES)) return QUERY_WAITS;
    uint8_t *room = mailbox_claim(&runner->answers, ANSWER_BYTES_MAX);
    if (room == NULL) return QUERY_NO_ROOM;
    if (ended) {
        struct runner_answer answer = {
            .type = record.session != 0 ? RUNNER_ANSWER_OUTCOME : RUNNER_ANSWER_QUERY,
            .reply.error = LOCKSTEP_EUNAVAILABLE,
            .tag = record.tag,
            .reply.index = runner->next_index - 1,
        };
        push_answer(runner, room, &answer);
    } else if (record.session != 0) {
        run_outcome(runner, &record, room);
    } else {
        run_query(runner, &record, at + sizeof record, bytes - sizeof record, room);
    }
    (void)mailbox_pop(&runner->queries); /* the result is not needed: the loop never sleeps for room in `queries` */
    return QUERY_DONE;
}

bool runner_work(struct runner *runner)
{
    bool had_stopped = runner->stopped, was_parked = is_parked(runner), no_room = false;
    /* acquire: pairs with the release in runner_commit(). The committed blocks and answer_from are visible now. */
    raft_index commit = atomic_load_explicit(&runner->commit, memory_order_acquire);
    bool halted = runner_is_halted(runner);
    if (!halted && !runner->stopped && !was_parked && runner->next_index <= commit) {
        apply_run(runner, commit);
        no_room = runner->run.out_of_room;
    }
    bool more = runner_snapshot_step(runner);
    enum query_step query = QUERY_DONE;
    for (unsigned i = 0; i < QUERIES_A_STEP_MAX && query == QUERY_DONE; i++) query = step_query(runner);
    if (query == QUERY_NO_ROOM) no_room = true;

    if (runner->unannounced > 0 || runner->stopped != had_stopped || is_parked(runner) != was_parked) announce(runner);
    if (query == QUERY_DONE || more) return true;
    if (no_room) return mailbox_await_room(&runner->answers, ANSWER_BYTES_MAX);
    commit = atomic_load_explicit(&runner->commit, memory_order_relaxed);
    return !halted && !runner->stopped && !is_parked(runner) && runner->next_index <= commit;
}

/* --- open and close --- */

static bool is_power_of_two(uint64_t number)
{
    return number != 0 && (number & (number - 1)) == 0;
}

int runner_open(const struct runner_options *options, struct runner **ret)
{
    if (!is_power_of_two(options->replies_bytes) || options->replies_bytes < RUNNER_REPLIES_BYTES_MIN ||
        !is_power_of_two(options->queries_bytes) || options->queries_bytes < 4096 || options->start_index == 0)
        return LOCKSTEP_EINVAL;
    struct runner *runner = calloc(1, sizeof *runner);
    if (runner == NULL) return LOCKSTEP_ENOMEM;
    runner->options = *options;
    runner->table = &options->plugin->machine;
    runner->ring = storage_ring(options->storage);
    runner->next_index = options->start_index;
    runner->next_offset = BLOCK_HEADER_BYTES;
    runner->cluster_id = options->cluster_id;
    runner->run.face.size = sizeof runner->run.face;
    runner->run.face.next = apply_next;
    runner->run.runner = runner;
    runner->replies = (struct lockstep_replies){.size = sizeof runner->replies, .answer = apply_answer};
    runner->query.face = (struct lockstep_replies){.size = sizeof runner->query.face, .answer = query_answer};
    atomic_init(&runner->answer_from, UINT64_MAX);
    atomic_init(&runner->commit, options->start_index - 1);
    atomic_init(&runner->applied_index, options->start_index - 1);
    runner->services = (struct lockstep_host){
        .size = sizeof runner->services, .abi = LOCKSTEP_MACHINE_ABI, .context = runner, .log = machine_log};

    atomic_init(&runner->session_due_ns, UINT64_MAX);

    int rc = sessions_open(&options->sessions, &runner->sessions);
    if (rc != 0) goto fail;
    rc = LOCKSTEP_ENOMEM;
    if (!mailbox_open(&runner->queries, options->queries_bytes)) goto fail;
    if (!mailbox_open(&runner->answers, options->replies_bytes)) goto fail;
    rc = storage_reader_open(options->storage, &runner->reader);
    if (rc != 0) goto fail;
    if (runner->table->open(&runner->services, &runner->machine) != 0) {
        runner->machine = NULL; /* the machine's open failed, so there is nothing to close */
        rc = LOCKSTEP_EINVAL;
        goto fail;
    }
    rc = runner_snapshot_open(runner);
    if (rc != 0) goto fail;
    runner_publish_hashes(runner, runner->next_index - 1);
    *ret = runner;
    return 0;
fail:
    runner_close(runner);
    return rc;
}

void runner_close(struct runner *runner)
{
    if (runner == NULL) return;
    runner_snapshot_close(runner);
    if (runner->machine != NULL) runner->table->close(runner->machine);
    storage_reader_close(runner->reader);
    mailbox_close(&runner->answers);
    mailbox_close(&runner->queries);
    sessions_close(runner->sessions);
    free(runner);
}

/* --- for the loop --- */

void runner_commit(struct runner *runner, raft_index commit)
{
    /* relaxed: only this thread writes commit */
    if (commit <= atomic_load_explicit(&runner->commit, memory_order_relaxed)) return;
    /* release: pairs with the acquire in runner_work() */
    atomic_store_explicit(&runner->commit, commit, memory_order_release);
    runner->options.wake_machine(runner->options.context);
}

void runner_answer_from(struct runner *runner, log_position first)
{
    /* relaxed: the store to `commit` that follows is a release */
    atomic_store_explicit(&runner->answer_from, first, memory_order_relaxed);
}

static int push_query(struct runner *runner, const struct query_record *record, const uint8_t *query, uint32_t bytes)
{
    if (sizeof *record + bytes > mailbox_record_bytes_max(runner->options.queries_bytes)) return LOCKSTEP_ETOOBIG;
    uint8_t *room = mailbox_claim(&runner->queries, sizeof *record + bytes);
    if (room == NULL) return LOCKSTEP_EFULL;
    memcpy(room, record, sizeof *record);
    if (bytes > 0) memcpy(room + sizeof *record, query, bytes);
    mailbox_publish(&runner->queries, sizeof *record + bytes);
    runner->options.wake_machine(runner->options.context);
    return 0;
}

int runner_query(struct runner *runner, uint64_t tag, uint64_t entity, raft_index min_index, const uint8_t *query,
                 uint32_t bytes)
{
    struct query_record record = {.tag = tag, .entity = entity, .min_index = min_index};
    return push_query(runner, &record, query, bytes);
}

int runner_outcome(struct runner *runner, uint64_t tag, uint64_t session, uint64_t seq, raft_index min_index)
{
    struct query_record record = {.tag = tag, .min_index = min_index, .session = session, .seq = seq};
    if (session == 0) return LOCKSTEP_EINVAL;
    return push_query(runner, &record, NULL, 0);
}

bool runner_answer_next(struct runner *runner, struct runner_answer *ret)
{
    if (runner->answer_held && mailbox_pop(&runner->answers)) runner->options.wake_machine(runner->options.context);
    uint64_t bytes;
    const uint8_t *at = mailbox_peek(&runner->answers, &bytes);
    runner->answer_held = at != NULL;
    if (at == NULL) return false;
    memcpy(ret, at, sizeof *ret);
    ret->reply.body = at + sizeof *ret;
    return true;
}

/* --- for any thread --- */

void runner_status_read(const struct runner *runner, struct runner_status *ret)
{
    struct runner_hashes hashes = hash_board_read(&runner->hashes);
    ret->hash_index = hashes.index;
    ret->state_hash = hashes.state;
    ret->reply_hash = hashes.replies;
    ret->has_state_hash = runner->table->hash != NULL;
    ret->can_snapshot = runner->table->snapshot_begin != NULL && runner->table->restore != NULL;
    ret->applied_index = runner_applied_index(runner);
    ret->applied_position = atomic_load_explicit(&runner->applied_position, memory_order_relaxed);
    ret->error = atomic_load_explicit(&runner->error, memory_order_acquire);
    ret->error_index = atomic_load_explicit(&runner->error_index, memory_order_relaxed);
    ret->error_position = atomic_load_explicit(&runner->error_position, memory_order_relaxed);
    ret->parked = is_parked(runner);
    ret->call.function = atomic_load_explicit(&runner->call_function, memory_order_relaxed);
    ret->call.number = atomic_load_explicit(&runner->call_number, memory_order_relaxed);
    ret->call.position = atomic_load_explicit(&runner->call_position, memory_order_relaxed);
    ret->queries = atomic_load_explicit(&runner->queries_run, memory_order_relaxed);
    ret->commands = atomic_load_explicit(&runner->commands, memory_order_relaxed);
    ret->batches = atomic_load_explicit(&runner->batches, memory_order_relaxed);
    ret->log_reads = atomic_load_explicit(&runner->log_reads, memory_order_relaxed);
    ret->repeated = atomic_load_explicit(&runner->repeated, memory_order_relaxed);
    ret->sessions = atomic_load_explicit(&runner->session_count, memory_order_relaxed);
    ret->session_due_ns = atomic_load_explicit(&runner->session_due_ns, memory_order_relaxed);
}

raft_index runner_applied_index(const struct runner *runner)
{
    return atomic_load_explicit(&runner->applied_index, memory_order_acquire);
}

uint64_t runner_session_due_ns(const struct runner *runner)
{
    return atomic_load_explicit(&runner->session_due_ns, memory_order_relaxed);
}
