/* SPDX-License-Identifier: Apache-2.0 */
/* runner.c - the runner's main loop: applies committed entries to the state machine.
 *
 * The node puts committed entries into the inbox, a queue in shared memory. The runner reads the commands of each
 * entry in place, filters out duplicates, and hands the rest to the state machine. Replies go back through the queue
 * `answers`. Progress, hashes and faults are published on the board, a set of shared status words (channel.h).
 *
 * The state machine drives the inner loop. runner_apply_run() calls its apply() once, and apply() pulls one command after
 * another through apply_next() and replies through apply_answer(). So most of the code in this file runs in callbacks.
 *
 * Terms:
 *   - To "stage" a command is to decode it and make it the next one that apply() receives.
 *   - A "suspect" is a command from the batch in which a previous runner failed. Each suspect is applied in a batch
 *     of its own, so that a second failure identifies the command that causes it.
 *   - A "mapped entry" is read from a read-only mapping of the log on disk, to avoid a copy into the inbox.
 *   - The "reply hash" is a running hash of all replies. Replicas compare it to detect that they have diverged.
 *
 * Thread: the state machine thread. Owns: the state machine and its sessions.
 *
 * A "run" is the work of one runner_work(): consecutive entries of the inbox, which apply() sees as a batch. A run ends
 *   - where the inbox has no further entry, after RUN_ENTRY_BYTES or RUN_NS, at the end that the node has set, or at
 *     a pause or a write stall;
 *   - after a checkpoint or an index that is a multiple of HASH_EVERY, or before an entry of an unknown type;
 *   - before a command if the longest possible reply would not fit into `answers`. The node wakes this thread when
 *     there is space again;
 *   - before a command if the node has copied the mapped entries;
 *   - before and after a command that is suspected of a fault;
 *   - before a command, permanently, if the state machine has allocated too much in this entry.
 *
 * The rules H and E are defined in statemachine/README.md, and X, D and U in server/node/apply/README.md. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include <xxhash.h>

#include "base/text.h"
#include "statemachine/runner/answers.h"

static_assert((int)LOCKSTEP_TICK == COMMAND_TICK && (int)LOCKSTEP_TICK_AFTER_SKIP == COMMAND_TICK_AFTER_SKIP,
              "the machine sees the kinds of the log");
static_assert(LOCKSTEP_SECRET_BYTES == CONFIGURATION_SECRET_BYTES, "the machine gets the whole secret");

enum { PROVISIONAL_FORMAT_LEVEL = 700 }; /* an older runner stores every rejection under the command's key */

/* --- published values --- */

static uint64_t machine_cluster_id(void *context)
{
    return ((struct runner *)context)->cluster_id;
}

static uint64_t machine_bootstrap_ns(void *context)
{
    return LOCKSTEP_SECONDS(((struct runner *)context)->setup.constants.bootstrap_s);
}

/* Each number comes from the host. A counter would repeat its values in a reader, which is a copy of this process. */
static uint64_t machine_query_nonce(void *context)
{
    const struct runner *runner = context;
    if (runner_in_query != runner || runner->env.random == NULL) return 0;

    return runner->env.random(runner->env.context);
}

static const volatile uint8_t *machine_abandoned(void *context)
{
    struct runner *runner = context;
    if (runner_in_query != runner) return NULL;

    return (const volatile uint8_t *)&runner->board->abandoned[runner->readers.tag];
}

static uint64_t machine_memory_left(void *context)
{
    const struct runner *runner = context;
    return runner->env.memory_left != NULL ? runner->env.memory_left(runner->env.context) : UINT64_MAX;
}

static void machine_record_crash(void *context, const char *cause, const uintptr_t *addresses, size_t address_count)
{
    const struct runner *runner = context;
    if (runner->env.record_crash != NULL) runner->env.record_crash(cause, addresses, address_count);
}

static int machine_shows_faults(void *context)
{
    return ((struct runner *)context)->setup.shows_faults;
}

static int machine_is_substitute(void *context)
{
    return ((struct runner *)context)->setup.is_substitute;
}

static int machine_waives_budget(void *context)
{
    return ((struct runner *)context)->setup.waives_budget;
}

static uint64_t machine_key_retention_ns(void *context)
{
    return sessions_key_retention_ns(((struct runner *)context)->sessions);
}

struct lockstep_hash runner_state_hash(struct runner *runner)
{
    if (runner->table.hash == NULL) return (struct lockstep_hash){0, 0};

    runner_enter(runner, CALL_HASH);
    struct lockstep_hash hash = runner->table.hash(runner->machine);
    runner_enter(runner, CALL_NONE);
    return hash;
}

/* Publish the state hash and the reply hash as of the last applied entry. The runner must be between two entries, or
 * else the hashes would not describe the index that they are published with. */
static void runner_publish_hashes(struct runner *runner)
{
    struct runner_hashes hashes = {runner->base.index, runner_state_hash(runner), runner->reply_hash};

    /* Publish the hashes for the replay check (D5), but not during startup: a restored state was not replayed, and
     * another version may have written it. */
    if (runner->started && hashes.index == runner->setup.replay_goal)
        hash_board_write(&runner->board->replayed, hashes);
    hash_board_write(&runner->board->hashes, hashes);
    if (runner->run.at_checkpoint) hash_board_write(&runner->board->checkpoint, hashes);
}

/* Publish the applied index and the session statistics. The index is stored last, so a reader that sees it also sees
 * the statistics that belong to it. */
static void runner_publish_applied(struct runner *runner)
{
    board_set(&runner->board->session_count, sessions_count(runner->sessions));
    board_set(&runner->board->key_count, sessions_key_count(runner->sessions));
    board_set(&runner->board->skipped, sessions_skipped_count(runner->sessions));
    board_set(&runner->board->session_due_ns, sessions_due_ns(runner->sessions));
    board_set(&runner->board->applied_index, runner->base.index);
}

/* Publish when the state machine wants its next tick. This counts as part of the call that changed the state,
 * so a fault here is blamed on that call. */
static void runner_publish_due(struct runner *runner)
{
    if (runner->table.due_ns == NULL || runner->stopped) return;

    uint64_t due_ns = runner->table.due_ns(runner->machine);
    if (due_ns != runner->board->tick_due_ns && runner->board->answer_from != UINT64_MAX) runner->unannounced++;
    board_set(&runner->board->tick_due_ns, due_ns);

    if (runner->runtime->publish_shards != NULL)
        runner->runtime->publish_shards(runner->machine, &runner->board->shards, runner->board->served_epochs);
}

/* --- entries --- */

/* Point a RECORD_MAPPED_ENTRY at the entry: at the inbox if the node has copied the entry there, and otherwise at
 * the mapped log. */
static void mapped_entry_find(struct runner *runner, struct mailbox_record *record)
{
    uint64_t offset;
    memcpy(&offset, record->bytes, sizeof offset);
    record->count -= (uint32_t)sizeof offset;
    record->bytes += sizeof offset;
    runner->run.inbox_entry = record->bytes;

    if (runner->base.index >= runner->copied_index) record->bytes = runner->env.log_at(runner->env.context, offset);
    runner->run.has_mapped_entry = true;
}

/* Switch from the mapped log to the copies that the node has made. The state machine may use a payload until
 * apply() returns, so this only happens between two runs. */
static void mapped_entries_leave(struct runner *runner)
{
    struct run *run = &runner->run;
    runner->copied_index = runner->board->copied_index;

    /* If the previous run ended in the middle of a copied entry, the cursor still points into the mapping. Move it
     * to the same offset in the copy. */
    if (run->in_entry && run->header.index <= runner->copied_index) {
        run->cursor.at = run->inbox_entry + (run->cursor.at - run->entry);
        run->cursor.end = run->inbox_entry + (run->cursor.end - run->entry);
        run->entry = run->inbox_entry;
    }

    /* Tell the node that no pointer into these mapped entries remains. */
    board_set(&runner->board->unmapped_index, runner->copied_index);
    runner->unannounced++;
}

/* Make the next entry of the inbox the current one, and advance log time to its timestamp.
 *
 * Returns false if the run must end first: the inbox is empty, the entry is corrupt or of an unknown type, or the
 * node has told this runner to stop before the entry. */
static bool enter_entry(struct runner *runner)
{
    struct run *run = &runner->run;
    const struct entry_header *header = &run->header;
    struct mailbox_record record;
    if (!mailbox_peek(&runner->channel.inbox, &record)) return false;

    run->inbox_entry = record.bytes;
    if (record.type == RECORD_MAPPED_ENTRY && runner->env.log_at != NULL) mapped_entry_find(runner, &record);

    /* The node only sends valid entries, in order. Anything else means that the shared memory was overwritten. */
    if (entry_header_read(record.bytes, record.count, &run->header) != 0 || header->index != runner->base.index + 1) {
        runner_stop(runner, CAUSE_GARBAGE, 0, "");
        return false;
    }

    run->entry = record.bytes;
    run->bytes += header->bytes;
    run->answer_from = runner->board->answer_from;

    /* The node may have set an end in this entry. Position 0 means that the runner stops before the entry. */
    run->end_position = runner->board->end_index == header->index ? runner->board->end_position : UINT64_MAX;
    runner->at_end = run->end_position == 0;
    if (runner->at_end) return false;

    run->cursor = (struct entry_cursor){NULL, NULL, header->first_position};
    if (header->type == ENTRY_COMMANDS) {
        struct command_view applied;
        run->cursor = entry_cursor(run->entry, header);

        /* A snapshot from a predecessor may end within this entry. Pass over the commands that the snapshot already
         * contains. */
        while (run->cursor.position < runner->setup.first_position && entry_cursor_next(&run->cursor, &applied))
            continue;
    } else if (channel_entry_is_unknown(header->type)) {
        /* Ignoring the entry could make this replica diverge from members that understand it. Park instead: apply
         * nothing further, but keep answering queries about the state so far. */
        runner_log(runner,
                   "entry %" PRIu64
                   " is of type %u, which this version does not support; no further entries are applied",
                   header->index, header->type);
        runner->parked = true;
        return false;
    }

    /* Expire sessions before the entry's first command. Expiry follows the entry's timestamp and not the local
     * clock, so every replica drops the same sessions at the same point. */
    sessions_entry(runner->sessions, (header->flags & ENTRY_RESUMES) != 0, header->time_ns);
    run->command.size = sizeof run->command;
    run->command.index = header->index;
    run->command.term = header->term;
    run->command.time_ns = header->time_ns;
    run->command.resumed_ns = sessions_resumed_ns(runner->sessions);
    run->command.cluster_id = runner->cluster_id;
    run->in_entry = true;
    return true;
}

/* Whether hashes must be published after this entry even under load. Replicas end their runs at different entries,
 * so without fixed indexes they might never publish hashes that can be compared. */
static bool is_hash_index(const struct runner *runner, raft_index index)
{
    return index % HASH_EVERY == 0 || index == runner->setup.replay_goal;
}

/* Mix the log position and the sessions into the reply hash, so that diverged sessions are detected even if all
 * replies are equal (H11). */
static void fold_entry(struct runner *runner)
{
    const struct lockstep_hash before = runner->reply_hash;
    const struct lockstep_hash sessions = sessions_hash(runner->sessions);
    const uint64_t words[] = {
        before.low, before.high, sessions.low, sessions.high, runner->run.header.index, runner->run.cursor.position};
    const XXH128_hash_t hash = XXH3_128bits(words, sizeof words);
    runner->reply_hash = (struct lockstep_hash){hash.low64, hash.high64};
}

/* Start a new chain, which is equal on all replicas whatever they have replied before. */
static void reset_reply_hash(struct runner *runner, raft_index index)
{
    const XXH128_hash_t seed = XXH3_128bits(&index, sizeof index);
    runner->reply_hash = (struct lockstep_hash){seed.low64, seed.high64};
    board_set(&runner->board->reply_reset_index, index);
}

/* Finish the current entry, and decide whether the run may take another. */
static void leave_entry(struct runner *runner)
{
    struct run *run = &runner->run;
    if (run->header.count > 0)
        fold_entry(runner);
    else if (run->header.type == ENTRY_REPLY_RESET)
        reset_reply_hash(runner, run->header.index);

    mailbox_pass(&runner->channel.inbox);
    run->in_entry = false;

    /* A checkpoint is the first entry in each second of log time. All replicas pick the same entries, so they have
     * hashes to compare even when the log grows slowly. */
    run->at_checkpoint =
        runner->base.index != 0 && run->header.time_ns / CHECKPOINT_NS != runner->base.time_ns / CHECKPOINT_NS;
    run->spent_ns = runner_clock_ns(runner) - run->began_ns;
    runner_profile_end_span(runner, run->began_ns + run->spent_ns);

    /* Snapshots and hashes are only taken between runs, so the run must end wherever one is due. Keep
     * runner_snapshot_after() first: that call also advances runner->base. */
    run->complete = runner_snapshot_after(runner, &run->header, run->entry) || run->at_checkpoint ||
                    is_hash_index(runner, run->header.index) || run->bytes >= RUN_ENTRY_BYTES ||
                    run->spent_ns >= RUN_NS || runner->tables.must_stall;
}

/* Move the cursor to the next command, finishing and entering entries as needed. Returns false if the run has no
 * more commands. */
static bool seek_command(struct runner *runner)
{
    struct run *run = &runner->run;
    for (;;) {
        if (run->in_entry) {
            if (run->cursor.at < run->cursor.end) return true;
            leave_entry(runner);
        }
        if (run->complete || !enter_entry(runner)) return false;
    }
}

/* Move to the next command, and check that it can be applied now. Returns false if the run must end before the
 * command, which then stays unread.
 *
 * On success, run->answer points to space for the largest possible answer, or is NULL if the node wants no answer to
 * this command. */
static bool reserve_command(struct runner *runner)
{
    struct run *run = &runner->run;
    run->answer = NULL;
    if (!seek_command(runner)) return false;

    /* Stop permanently at the end that the node has set. Also stop if memory usage keeps growing in an entry where
     * an earlier process ran out of memory, so that a successor can continue from here. */
    runner->at_end = run->cursor.position == run->end_position ||
                     (run->header.index == runner->setup.leaky_index && runner->env.has_grown != NULL &&
                      runner->env.has_grown(runner->env.context));
    if (runner->at_end || run->cursor.position == runner->pause_position) return false;

    /* A suspect must start a new batch, so that a fault can be attributed to that command alone. */
    if (run->cursor.position == runner->setup.suspects_first && runner->board->call == CALL_APPLY) return false;

    /* The node is waiting for the runner to leave the mapped log, which can only happen between runs. */
    if (runner->copied_index != runner->board->copied_index) return false;

    /* A command cannot be undone, so secure the space for its output before applying it. */
    run->out_of_space = !runner_events_have_space(runner);
    if (run->out_of_space) return false;
    if (run->cursor.position < run->answer_from) return true;
    run->answer = mailbox_claim(&runner->channel.answers, ANSWER_BYTES_MAX);
    run->out_of_space = run->answer == NULL;
    return !run->out_of_space;
}

/* --- apply, and the functions that the machine calls --- */

/* Mix a reply into the reply hash (H11, H2). Each step is a bijection, so two hashes that have diverged stay
 * different. The runner's own answers contain only codes and numbers, so the hash does not depend on a release's
 * wording (U12).
 * code: 0 = OK; above 0 = REJECT; below 0 = an error from the sessions. */
static void fold_reply(struct runner *runner, int32_t code, const void *bytes, size_t bytes_count)
{
    const uint64_t body_hash = bytes_count > 0 ? XXH3_64bits(bytes, bytes_count) : 1;
    const uint64_t sum = runner->reply_hash.low + (uint32_t)code + body_hash;

    runner->reply_hash.low = (sum ^ sum >> 29) * UINT64_C(0xbf58476d1ce4e5b9);
}

/* Answer the current command. The node sees the answer after publish_command(). */
static void answer_command(struct runner *runner, const struct reply *answer)
{
    struct run *run = &runner->run;
    fold_reply(runner, answer->error != 0 ? answer->error : answer->code, answer->body, answer->body_bytes);
    if (run->answer != NULL) run->answer_bytes = answer_write(run->answer, answer, &run->command);
    runner_events_add_command(runner, answer);
}

static void command_report_key(struct runner *runner, enum key_verdict verdict)
{
    const struct lockstep_command *command = &runner->run.command;
    if (verdict != KEY_ADMITTED)
        key_alerts_raise(&runner->board->key_alerts, verdict, command->client, command->time_ns);
}

/* shared_key: as in struct lockstep_command. The log has the date only in the first id. */
static struct key_ids command_key_ids(uint64_t session, uint64_t seq, const uint8_t *shared_key)
{
    struct key_ids ids = {.own = {session, seq}};
    if (shared_key == NULL) return ids;

    memcpy(&ids.shared, shared_key, sizeof ids.shared);
    if (key_seq_is_dated(seq)) ids.shared.seq = key_seq_with_date(ids.shared.seq, key_seq_date_ms(seq));
    return ids;
}

/* The tables of keys are much larger than the CPU cache. Load the next key's buckets while this command is applied. */
static void command_prefetch_next_key(const struct runner *runner)
{
    struct entry_cursor cursor = runner->run.cursor;
    struct command_view next;
    if (!entry_cursor_next(&cursor, &next) || !session_is_key(next.header.session)) return;

    const struct key_ids ids = command_key_ids(next.header.session, next.header.seq, command_shared_key(&next));
    sessions_prefetch_key(runner->sessions, ids, next.client);
}

/* Look the current command's idempotency key up in the session table. Returns true if the key is new and the table
 * has space for it. Otherwise *ret is the original answer or an error (E11). */
static bool command_admit_key(struct runner *runner, struct reply *ret)
{
    const struct lockstep_command *command = &runner->run.command;
    const struct key_ids ids = command_key_ids(command->session, command->seq, command->shared_key);
    command_prefetch_next_key(runner);

    /* Marking a command as skipped overwrites its kind. A skipped call must still be hashed like a call, or a retry
     * would look like a different request under the same key. Recognize a call by its payload, which begins with a
     * zero-terminated path. */
    const bool is_call =
        command->kind == COMMAND_CALL ||
        (command->kind == COMMAND_SKIPPED && command->payload_bytes > 0 && *(const char *)command->payload == '/' &&
         memchr(command->payload, 0, command->payload_bytes) != NULL);

    /* Protobuf encoding is not canonical, so a retry may order its fields differently. Compare calls by a hash that
     * ignores the order. */
    const uint64_t hash = is_call ? key_call_hash(command->payload, command->payload_bytes) : 0;
    const struct slice request =
        is_call ? slice_of_bytes(&hash, sizeof hash) : slice_of_bytes(command->payload, command->payload_bytes);
    const bool is_new = sessions_judge_key(runner->sessions, ids, command->client, request.data, request.size, ret);

    command_report_key(runner, sessions_key_verdict(runner->sessions));
    return is_new;
}

/* Whether the managed runtime only asks for the command to be sent again, because an index is incomplete (E11).
 * A session must keep the order of its commands, so it stores this rejection like any other. */
static bool rejection_is_provisional(const struct runner *runner, int32_t code)
{
    const uint64_t session = runner->run.command.session;
    return code == LOCKSTEP_NOT_YET && runner->runtime->kind == RUNTIME_MANAGED &&
           runner->format_level >= PROVISIONAL_FORMAT_LEVEL && (session == 0 || session_is_key(session));
}

/* Implements lockstep_replies.answer during apply(). The answer is stored for retries and mixed into the reply hash,
 * but the node does not see it until the command is finished. */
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
        runner_stop(runner, bytes_count > LOCKSTEP_REPLY_BYTES_MAX ? CAUSE_LONG_REPLY : CAUSE_BAD_ANSWER, 0, fault);
        return;
    }

    /* Any other outcome is a fault that the state machine reports deliberately, with the reason as the reply. */
    if (outcome != LOCKSTEP_OK && outcome != LOCKSTEP_REJECT) {
        char why[128];
        text_format(why, sizeof why, "%.*s", (int)bytes_count, bytes_count > 0 ? (const char *)bytes : "");
        runner_stop(runner, outcome == LOCKSTEP_POISON ? CAUSE_POISON : CAUSE_FATAL, code, why);
        return;
    }
    run->state = COMMAND_ANSWERED;

    struct reply answer = {
        .code = code,
        .index = run->command.index,
        .position = run->command.position,
        .body = bytes,
        .body_bytes = (uint32_t)bytes_count,
        .is_provisional = rejection_is_provisional(runner, code),
    };
    run->leaves_key |= answer.is_provisional;

    if (code == 0 && run->command.kind == COMMAND_MACHINE && runner->profile.quick_counter != NULL)
        profile_counter_add(runner->profile.quick_counter, 1);
    else
        runner_profile_answer(runner, run->command.kind, code, slice_of_bytes(bytes, bytes_count));

    /* A shard keeps no key for a command that was redirected: the bucket may move here, and a retry must then be
     * applied (SH8). */
    if ((code == LOCKSTEP_MOVED || code == LOCKSTEP_FENCED) && runner->runtime->recall_key != NULL)
        run->leaves_key |= session_is_key(run->command.session);

    /* A runtime that is over its quota has no space to remember the rejection. The sessions do so instead, so that
     * no late copy of the command is applied. */
    if (!run->leaves_key || (code == LOCKSTEP_OVER_QUOTA && command_admit_key(runner, &(struct reply){0})))
        sessions_answered(runner->sessions, run->command.session, run->command.seq, &answer);
    answer_command(runner, &answer);
}

/* Tell admission control how long the current command has taken. */
static void command_measure_cost(struct runner *runner)
{
    struct run *run = &runner->run;
    const uint64_t spent_ms = runner_coarse_ms(runner) - run->measured_ms;
    if (spent_ms == 0) return;

    run->measured_ms += spent_ms;
    if (command_is_tick(run->command.kind)) {
        runner->board->costs.pause_ms += spent_ms;
        return;
    }

    const uint64_t cost_ms = MIN(spent_ms, UINT16_MAX);
    costs_add_command(&runner->board->costs, run->command.position, (uint16_t)cost_ms);
    if (run->answer != NULL) memcpy(run->answer + offsetof(struct answer_record, cost_ms), &cost_ms, sizeof cost_ms);
}

/* Mark the current command as applied, and publish its answer.
 *
 * This is deliberately later than the state machine's call of answer(). If the state machine answers and then
 * crashes in the same command, the cluster may skip that command, so no client must have been told that it succeeded
 * (H7). */
static void publish_command(struct runner *runner)
{
    struct run *run = &runner->run;
    command_measure_cost(runner);
    board_set(&runner->board->applied_position, run->command.position);
    board_count(&runner->board->commands);
    if (run->answer != NULL) push_answer(runner, RECORD_APPLIED, run->answer_bytes);
}

/* The state machine has finished the command that it took, by asking for the next or by returning. */
static void finish_command(struct runner *runner)
{
    struct run *run = &runner->run;

    /* A command without an explicit answer succeeds with an empty reply. */
    if (run->state == COMMAND_TAKEN) apply_answer(&runner->replies, LOCKSTEP_OK, 0, NULL, 0);
    if (run->state != COMMAND_ANSWERED) return;

    run->state = COMMAND_NONE;
    publish_command(runner);
}

/* Apply COMMAND_SESSION_OPEN. The payload is the client's address, and the reply is the session's id (E1). */
static void open_session(struct runner *runner, uint64_t session_limit, struct reply *ret)
{
    struct lockstep_command *command = &runner->run.command;
    char address[COMMAND_CLIENT_BYTES_MAX] = "";
    if (command->payload_bytes < sizeof address) memcpy(address, command->payload, command->payload_bytes);

    /* The limit comes with the command, so all replicas enforce the same one regardless of their settings (E9). */
    if (session_limit != 0 && sessions_count_owned(runner->sessions, command->client, address) >= session_limit) {
        ret->error = LOCKSTEP_EFULL;
        ret->code = SESSIONS_CODE_QUOTA;
        return;
    }

    ret->error = sessions_begin(runner->sessions, command->session, command->client, address);
    if (ret->error != 0) return;
    ret->body = (const uint8_t *)&command->session;
    ret->body_bytes = sizeof command->session;
}

/* Build the answer to a command that the cluster skips because it made the state machine fail. The body describes
 * that fault, which the node has stored in the command's header (X7). */
static void skip_command(struct runner *runner, struct reply *ret)
{
    const struct lockstep_command *command = &runner->run.command;
    *ret = (struct reply){.error = LOCKSTEP_ESKIPPED,
                          .index = command->index,
                          .position = command->position,
                          .body = (const uint8_t *)&runner->run.mark,
                          .body_bytes = sizeof(struct machine_fault)};
}

/* Whether the command's idempotency key is new. If not, *ret is the answer.
 *
 * Keys live in two places. A runtime may keep them in its own state, and the sessions keep the rest. The
 * runtime is asked first, even about a skipped command, which may repeat a message that was already applied. */
static bool command_has_new_key(struct runner *runner, const struct lockstep_command *command, struct reply *ret)
{
    struct runtime_answer first;
    struct lockstep_command original = *command;
    if (command->kind == COMMAND_SKIPPED) original.kind = KIND_ASK; /* the mark has replaced the kind */
    int key = runner->runtime->recall_key != NULL ? runner->runtime->recall_key(runner->machine, &original, &first)
                                                  : RUNTIME_KEY_NOT_KEPT;

    if (key == RUNTIME_KEY_REPEATED) {
        *ret = (struct reply){.code = first.code,
                              .index = first.index,
                              .position = first.position,
                              .body = first.reply.bytes,
                              .body_bytes = (uint32_t)first.reply.count};
        return false;
    }

    if (key == RUNTIME_KEY_OF_OTHER_CLIENT && runner->format_level >= KEY_SHARED_FORMAT_LEVEL) {
        *ret = (struct reply){.error = LOCKSTEP_EREPLIED, .code = first.code, .position = first.position};
        return false;
    }

    /* Let the session table decide if the runtime keeps no key for this command. The table also decides if it
     * already has the key, for example because an earlier copy was skipped and never reached the runtime. */
    if (key == RUNTIME_KEY_NOT_KEPT ||
        sessions_have_key(runner->sessions, command_key_ids(command->session, command->seq, command->shared_key)))
        return command_admit_key(runner, ret);

    if (key == RUNTIME_KEY_SHARE_NEAR) command_report_key(runner, KEY_SHARE_NEAR);
    if (key == RUNTIME_KEY_SHARE_USED || key == RUNTIME_KEY_TOO_OLD) {
        static const uint64_t window_ns = LOCKSTEP_MINUTES(1);
        const enum key_verdict verdict = key == RUNTIME_KEY_TOO_OLD ? KEY_TOO_OLD : KEY_SHARE_USED;
        command_report_key(runner, verdict);
        *ret = sessions_key_rejection(verdict, &window_ns);
        return false;
    }

    /* The runtime will record the key when it applies the command. A skipped command never reaches the runtime, so
     * the sessions keep that key if they have space. */
    runner->run.leaves_key = command->kind != COMMAND_SKIPPED || !command_admit_key(runner, ret);
    return true;
}

/* Deduplicate a command. Returns true if it should be applied now; otherwise *ret is its answer. A command with
 * neither a session nor an idempotency key cannot be recognized again, and always counts as new (E10, E11). */
static bool command_is_new(struct runner *runner, const struct lockstep_command *command, struct reply *ret)
{
    if (command->session == 0) return true;
    if (session_is_key(command->session)) return command_has_new_key(runner, command, ret);
    return sessions_judge(runner->sessions, command->session, command->client, command->seq, ret);
}

/* Handle a command that is not for the state machine: a session command, a copy of an applied command, a skipped
 * command, or a call of an unknown method (E10). false = the state machine must apply it. */
static bool apply_in_runner(struct runner *runner, const struct command_header *header)
{
    const struct lockstep_command *command = &runner->run.command;
    struct reply answer = {.index = command->index, .position = command->position};
    runner->run.leaves_key = false;

    switch (command_is_for_machine(command->kind) ? COMMAND_MACHINE : command->kind) {
    case COMMAND_MACHINE:
    case COMMAND_SKIPPED:
        if (command_is_new(runner, command, &answer)) {
            if (command->kind == COMMAND_SKIPPED) {
                skip_command(runner, &answer);
            } else if (command->kind == COMMAND_CALL) {
                if (runner_call_stage(runner, &answer)) return false;
            } else if (runner_supports_kind(runner, command->kind, &answer)) {
                return false;
            }

            /* The command was skipped or has no method. Record that answer, so that a retry gets the same one. */
            sessions_answered(runner->sessions, runner->run.leaves_key ? 0 : command->session, command->seq, &answer);
        } else if (answer.error == 0 || answer.error == LOCKSTEP_EREPLIED) {
            board_count(&runner->board->repeated);
        }
        break;
    case COMMAND_TICK:
    case COMMAND_TICK_AFTER_SKIP: /* the version that asked for the tick may have been replaced since */
        if (runner->table.due_ns != NULL) return false;
        break;
    case COMMAND_SESSION_OPEN: open_session(runner, header->session_limit, &answer); break;
    case COMMAND_SESSION_KEEP: answer.error = sessions_keep(runner->sessions, command->session, command->client); break;
    case COMMAND_SESSION_CLOSE: answer.error = sessions_end(runner->sessions, command->session, command->client); break;
    default:
        /* Stop instead of ignoring the command. A member that knows this kind applies it, and the replicas would
         * diverge (T61). */
        runner_log(runner, "position %" PRIu64 " is of kind %" PRIu32 ", which this version does not support",
                   command->position, command->kind);
        runner_stop(runner, CAUSE_LOG, LOCKSTEP_EVERSION, "");
        return true;
    }

    answer_command(runner, &answer);
    publish_command(runner);
    return true;
}

static bool is_suspect(const struct runner *runner)
{
    log_position position = runner->run.command.position;
    return position <= runner->setup.suspects_last && position >= runner->setup.suspects_first;
}

/* Describe the suspect on the board before applying it, because the process may not survive the command. */
static void suspect_publish(struct runner *runner)
{
    const struct lockstep_command *command = &runner->run.command;
    if (command->position == runner->setup.suspects_last && runner->env.has_memory != NULL)
        runner->board->had_memory = runner->env.has_memory(runner->env.context);

    runner_publish_mark(runner);
}

/* Find the next command for the state machine. Commands that the runner handles itself are finished on the way.
 * false = the run has no more commands for the state machine. */
static bool stage_command(struct runner *runner)
{
    struct run *run = &runner->run;
    struct command_view view;
    do {
        if (runner->stopped || !reserve_command(runner)) return false;

        bool found = entry_cursor_next(&run->cursor, &view);
        lk_assert(found);

        run->command.kind = view.header.kind;
        run->command.position = view.position;
        run->command.session = view.header.session;
        run->command.seq = view.header.seq;
        run->mark = view.header.mark;
        run->command.payload = view.payload;
        run->command.payload_bytes = view.header.bytes;
        run->command.client = view.client;
        run->command.shared_key = command_shared_key(&view);
    } while (apply_in_runner(runner, &view.header));

    run->state = COMMAND_STAGED;
    run->event_count = 0;

    /* If the process crashes or hangs, the node learns from the board which command was running. */
    if (is_suspect(runner)) suspect_publish(runner);
    struct channel_board *board = runner->board;
    board_set(&board->call_index, run->command.index);
    board_set(&board->call_position, run->command.position);
    board_set(&board->call_is_tick, command_is_tick(run->command.kind));

    board_set(&board->command_time_ns, run->command.time_ns);
    return true;
}

/* Implements lockstep_batch.next. */
static const struct lockstep_command *apply_next(struct lockstep_batch *batch)
{
    struct run *run = (struct run *)(void *)batch;
    struct runner *runner = run->runner;
    if (runner->stopped || run->ended) return NULL;

    /* runner_apply_run() has staged the first command. Each later call finishes one command and stages the next. */
    if (run->state != COMMAND_STAGED) {
        /* End the batch after a suspect, without publishing its answer. apply() may still fail on its way out, and
         * that failure must be attributed to the suspect too. */
        run->ended = is_suspect(runner);
        if (run->ended) return NULL;

        finish_command(runner);
        run->ended = !stage_command(runner);
        if (run->ended) return NULL;
    }

    run->state = COMMAND_TAKEN;
    return run->command.kind == COMMAND_CALL ? &run->call : &run->command;
}

/* Whether peek() must show nothing, because looking at a payload may be what crashed the previous process. That
 * crash would otherwise be blamed on an earlier command. */
static bool peek_is_hidden(const struct run *run)
{
    const struct runner_setup *setup = &run->runner->setup;

    /* A bug in an author's code can affect many entries. If only the latest were hidden, each replay would crash at
     * another one, and none would get past them all. */
    if (run->runner->runtime->kind != RUNTIME_ENTITIES) return setup->suspects_last != 0;

    /* Entities look ahead without the author's code, and need it to replay quickly. */
    const log_position first = run->header.first_position;
    return first <= setup->suspects_last && first + run->header.count > setup->suspects_first;
}

/* Implements lockstep_batch.peek, within the current entry. */
static size_t apply_peek(struct lockstep_batch *batch, struct lockstep_payload *ret, size_t capacity)
{
    const struct run *run = (const struct run *)(void *)batch;
    struct entry_cursor cursor = run->cursor;
    struct command_view view;
    size_t count = 0;
    if (run->ended || peek_is_hidden(run)) return 0;

    while (count < capacity && entry_cursor_next(&cursor, &view))
        if (view.header.kind == COMMAND_MACHINE ||
            (command_is_method(view.header.kind) && run->runner->runtime->answer != NULL))
            ret[count++] = (struct lockstep_payload){view.payload, view.header.bytes};
    return count;
}

/* --- one step --- */

/* Whether the inbox holds an entry that the runner may apply now. */
static bool has_entries(struct runner *runner)
{
    struct mailbox_record record;
    return !runner->stopped && !runner->parked && !runner->at_end && runner->board->paused_index == 0 &&
           !runner->stalled && !is_at_pause(runner) && mailbox_peek(&runner->channel.inbox, &record);
}

void runner_apply_run(struct runner *runner)
{
    struct run *run = &runner->run;
    raft_index before = runner->base.index;

    /* The memory limit depends on whether commands are paused for a snapshot. The node can end the pause while the
     * snapshot is still in progress, so update the limit before applying anything. */
    if (runner->has_pause_limit) runner_snapshot_set_limit(runner);

    run->bytes = 0;
    run->has_mapped_entry &= run->in_entry;
    run->began_ns = runner_clock_ns(runner);
    run->measured_ms = runner_coarse_ms(runner);
    runner_profile_resume(runner, false, run->began_ns);
    run->complete = run->ended = run->at_checkpoint = run->out_of_space = false;

    /* The runner may handle all commands of the run, in which case apply() is not called. */
    if (stage_command(runner)) {
        board_set(&runner->board->batch_position, run->command.position);
        runner_enter(runner, CALL_APPLY);
        int rc = runner->table.apply(runner->machine, &run->interface, &runner->replies);
        if (rc != 0) runner_stop(runner, CAUSE_RETURNED, rc, "");
        if (!run->ended) runner_stop(runner, CAUSE_EARLY_RETURN, 0, "");
        runner_publish_due(runner);
        if (runner->map != NULL) map_release_memory(runner->map);
        runner_enter(runner, CALL_NONE);

        /* A suspect's answer is still unpublished, and is only released now that apply() has succeeded (H7). */
        if (!runner->stopped) finish_command(runner);
        board_count(&runner->board->batches);
    }
    if (runner->stopped) return;

    /* Publish the applied index before releasing the inbox. Otherwise the node could copy a mapped entry into space
     * that is already free. */
    runner_publish_applied(runner);
    if (mailbox_release(&runner->channel.inbox) || runner->setup.is_dry_run || runner->board->watched ||
        run->has_mapped_entry)
        runner->unannounced++;

    /* Replicas can only compare hashes that were taken between two entries. */
    bool hash_due = run->at_checkpoint || is_hash_index(runner, runner->base.index) || !has_entries(runner);
    if (hash_due && runner->base.index != before && !run->in_entry) runner_publish_hashes(runner);

    run->spent_ns = runner_clock_ns(runner) - run->began_ns;
    if (run->in_entry) runner_profile_end_span(runner, run->began_ns + run->spent_ns);
    board_set(&runner->board->apply_ns, runner->board->apply_ns + run->spent_ns);

    if (runner->parked) board_flag(runner, RUNNER_PARKED);
    if (runner->at_end) {
        runner_memtable_publish(runner); /* the node decides on a spill as soon as it sees the flag */
        board_flag(runner, RUNNER_AT_END);
    }
}

/* Open the state machine, and restore the snapshot as soon as the node has sent enough of it. Called repeatedly
 * until the runner has started or stopped. */
static void runner_start(struct runner *runner)
{
    if (runner->setup.abi_max != 0 && runner->table.abi > runner->setup.abi_max) {
        runner_stop(runner, CAUSE_FILE, LOCKSTEP_EVERSION,
                    "the previous release cannot load it, so run `lockstep cluster finalize-upgrade` first");
    } else if (!runner->opened) {
        runner_enter(runner, CALL_OPEN);
        int rc = runner->table.open(&runner->services, &runner->machine);
        if (rc != 0) runner_stop(runner, CAUSE_RETURNED, rc, "");
        runner->opened = rc == 0;
        runner_calls_start(runner);
        runner_enter(runner, CALL_NONE);
    }

    if (runner->stopped || (runner->setup.restores && !runner->board->state_ready)) return;

    const uint64_t began_ns = runner_clock_ns(runner);
    runner_restore(runner);
    board_set(&runner->board->restore_ns, runner_clock_ns(runner) - began_ns);
    if (runner->stopped) return;
    if (runner->env.snapshotting != NULL) runner->env.snapshotting(runner->env.context, false, 0);

    /* A restored state may already have timers, so ask for the first tick now. A fault in due_ns() is reported as a
     * fault of the call that produced the state. */
    runner_enter(runner, runner->setup.restores ? CALL_RESTORE : CALL_OPEN);
    runner_publish_due(runner);
    runner_enter(runner, CALL_NONE);
    if (runner->stopped) return;

    log_position next = is_within_entry(runner) ? runner->setup.first_position : runner->base.next_position;
    if (runner->base.index != 0) board_set(&runner->board->applied_position, next - 1);
    runner_publish_applied(runner);
    runner_memtable_publish(runner);
    if (!is_within_entry(runner)) runner_publish_hashes(runner);

    snprintf(runner->board->version, sizeof runner->board->version, "%s", runner->table.version);
    runner->started = true;
    runner->board->runtime = runner->runtime->version;
    board_set(&runner->board->cpu_limit_ms, runner->table.cpu_limit_ms);

    /* Set the flags last. Once the node sees RUNNER_STARTED, it relies on everything published above. */
    unsigned flags = RUNNER_STARTED;
    if (runner->table.hash != NULL) flags |= RUNNER_HAS_HASH;
    if (runner->table.snapshot_begin == NULL) flags |= snapshot_fork_flags(runner);
    if (runner->env.log_at != NULL) flags |= RUNNER_MAPS_LOG;
    if (runner->runtime->kind == RUNTIME_ENTITIES) flags |= RUNNER_HAS_ENTITIES;
    if (runner->runtime->kind != RUNTIME_NONE) flags |= RUNNER_HAS_RUNTIME;
    if (runner->map != NULL) flags |= RUNNER_USES_MAP;
    if (runtime_queries_see_time(&runner->table)) flags |= RUNNER_QUERIES_SEE_TIME;
    if (runner->table.due_ns != NULL) flags |= RUNNER_TAKES_TICKS;

    const struct lockstep_managed *managed = runtime_definition(&runner->table, RUNTIME_MANAGED);
    if (managed != NULL && managed->convert == NULL) flags |= RUNNER_LACKS_CONVERT;
    board_flag(runner, flags);
    runner_wake_node(runner);
}

/* Collect the runtime's statistics in the channel, at the node's request. */
static void runner_describe_application(struct runner *runner)
{
    struct application *to = runner->channel.application;
    uint64_t began_ns = runner_clock_ns(runner);
    to->size = sizeof *to;
    to->totals = (struct application_totals){0};
    to->backfill_count = 0;

    runner_enter(runner, CALL_REPORT);
    if (runner->runtime->report != NULL && !runner->setup.without_report) runner->runtime->report(runner->machine, to);
    runner_enter(runner, CALL_NONE);
    if (runner->stopped) return;

    to->index = runner->base.index;
    to->totals.time_ns = runner->base.time_ns;
    to->totals.spent_ns = runner_clock_ns(runner) - began_ns;
    runner->board->application_step = APPLICATION_READY;
    runner->unannounced++;
}

bool runner_work(struct runner *runner)
{
    if (!runner->started && !runner->stopped) runner_start(runner);
    if (runner->copied_index != runner->board->copied_index) mapped_entries_leave(runner);
    if (runner->started && has_entries(runner)) runner_apply_run(runner);
    if (runner->channel.inbox.broken || runner->channel.queries.broken) runner_stop(runner, CAUSE_GARBAGE, 0, "");
    if (!runner->started || runner->stopped) return false;

    if (runner->board->application_step == APPLICATION_WANTED) runner_describe_application(runner);
    bool more = runner_snapshot_step(runner);
    if ((runner->setup.checks_work || runner->setup.is_examined) && !runner->stopped)
        more |= runner_examine_state(runner);
    if (runner->stopped) return false;

    /* This comes before the queries, so that commands run between a query's time slice and its fork. */
    if (runner->readers.count > 0) more |= deferred_serve_some(runner);
    if (runner->stopped) return false;

    runner_memtable_publish(runner);
    more |= runner_answer_queries(runner);
    if (runner->large_step.is_pending) more |= large_step_pass_chunk(runner);
    if (runner->unannounced > 0) runner_wake_node(runner);

    more |= runner->channel.queries.broken; /* the next step reports the fault */

    /* Without space for output, retrying would spin. The node wakes this thread after draining the mailbox. */
    return more || (!runner->run.out_of_space && has_entries(runner));
}

/* --- for a debugger --- */

void runner_pause_at(struct runner *runner, log_position position, bool answers)
{
    if (position == 0 && is_at_pause(runner)) runner->run.cursor.at = runner->run.cursor.end;
    runner->pause_position = position;
    runner->setup.keeps_events = answers;
    runner->run.answer_from = answers ? 1 : UINT64_MAX;
    atomic_store_explicit(&runner->board->answer_from, runner->run.answer_from, memory_order_relaxed);
}

void *runner_machine(const struct runner *runner)
{
    return runner->machine;
}

struct channel *runner_channel(struct runner *runner)
{
    return &runner->channel;
}

/* --- open and close --- */

int runner_open(void *memory, const struct lockstep_machine *table, const struct runner_env *env, struct runner **ret)
{
    struct runner *runner = calloc(1, sizeof *runner);
    if (runner == NULL) return LOCKSTEP_ENOMEM;

    runner->board = memory;
    runner->setup = runner->board->setup;
    runner->channel = channel_at(memory, &runner->setup);
    runner->env = *env;
    runner->table = *table;
    runner->runtime = runtime_of(table);
    if (runner->setup.without_hash) runner->table.hash = NULL;
    pthread_mutex_init(&runner->lines_lock, NULL);
    runner->cluster_id = runner->setup.cluster_id;
    runner->format_level = runner->setup.format_level;
    if (runner->setup.waives_budget) runner->table.cpu_limit_ms = 0;

    runner->run.interface =
        (struct lockstep_batch){.size = sizeof runner->run.interface, .next = apply_next, .peek = apply_peek};
    runner->run.runner = runner;
    runner->replies =
        (struct lockstep_replies){.size = sizeof runner->replies, .answer = apply_answer, .event = runner_events_add};

    const struct machine_constants *constants = &runner->setup.constants;
    runner->services = (struct lockstep_host){.size = sizeof runner->services,
                                              .abi = LOCKSTEP_MACHINE_ABI,
                                              .context = runner,
                                              .log = machine_log,
                                              .definition = table->definition,
                                              .metric = machine_metric,
                                              .first_quota_bytes = constants->first_quota_bytes,
                                              .secret = constants->secret,
                                              .progress = machine_progress,
                                              .cluster_id = machine_cluster_id,
                                              .name_call = runner_profile_name_call,
                                              .end_call = runner_profile_end_call,
                                              .record_stack = runner_profile_record_stack,
                                              .run_traced = runner_run_traced,
                                              .should_return = runner_readers_should_return,
                                              .bootstrap_ns = machine_bootstrap_ns,
                                              .query_nonce = machine_query_nonce,
                                              .abandoned = machine_abandoned,
                                              .memory_left = machine_memory_left,
                                              .record_crash = machine_record_crash,
                                              .shows_faults = machine_shows_faults,
                                              .key_retention_ns = machine_key_retention_ns,
                                              .is_substitute = machine_is_substitute,
                                              .waives_budget = machine_waives_budget,
                                              .limit_cpu = machine_limit_cpu,
                                              .report_budget = runner_profile_report_budget};
    runner_profile_open(runner);

    int rc = sessions_open(&runner->setup.sessions, XXH3_64bits(constants->secret, sizeof constants->secret),
                           &runner->sessions);
    if (rc == 0 && runner->runtime->uses_map) rc = runner_map_open(runner);
    if (rc != 0) {
        runner_close(runner);
        return rc;
    }

    sessions_set_format_level(runner->sessions, runner->format_level);
    sessions_set_key_retention(runner->sessions, LOCKSTEP_SECONDS(runner->setup.key_retention_s));
    if (runner->map != NULL) runner->services.map = map_interface(runner->map);
    *ret = runner;
    return 0;
}

void runner_close(struct runner *runner)
{
    if (runner == NULL) return;

    runner_snapshot_close(runner);
    if (runner->opened) runner->table.close(runner->machine);
    runner_comparison_close(runner);
    map_close(runner->map);
    runner_calls_close(runner);
    runner_readers_close(runner);
    query_queue_close(&runner->backlog);
    sessions_close(runner->sessions);
    pthread_mutex_destroy(&runner->lines_lock);
    free(runner);
}
