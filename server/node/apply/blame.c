/* SPDX-License-Identifier: Apache-2.0 */
/* blame.c - detects that a child has failed, and decides whether its state machine is to blame.
 * Thread: loop. Owns: the fault of each child, and the counts of faults in optional callbacks.
 *
 * The command of a blamed call may be skipped, so other causes are ruled out first: a corrupt entry or SSTable, a slow
 * disk, and a lack of memory. The child's own account comes from the board, and is checked before it is used (X1).
 * A child that has failed is only marked here. Its owner decides what follows. */
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "server/node/apply/children_internal.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/versions.h"

enum { FAULTS_TO_GIVE_UP = 2 }; /* after this many faults, an optional callback is no longer called */

/* An interrupted query that has not returned after this time probably waits for the rest of its rows. */
#define INTERRUPTED_NS_MAX (1000 * NODE_MS)

/* Reading a child's CPU clock takes system calls, so a quick call never pays for it. */
#define CPU_READ_NS (100 * NODE_MS)

/* --- the end of a child ---------------------------------------------------------------------------------------- */

/* Marks the child as failed; only the first fault counts. The process lives on until the owner closes the child. */
static void child_end(struct apply *apply, struct child *child, struct machine_fault fault, const char *details)
{
    lk_assert(fault.cause != CAUSE_NONE);
    if (child_has_ended(child)) return;
    child->fault = fault;

    bool is_quote = fault.cause == CAUSE_FATAL || fault.cause == CAUSE_POISON || fault.cause == CAUSE_RETURNED;
    is_quote |= details[0] != 0 && (fault.cause == CAUSE_SIGNAL || fault.cause == CAUSE_EXIT);
    snprintf(child->why, sizeof child->why, "%s", fault_text(child_shown_fault(child)).text);
    if (fault.cause == CAUSE_STATE && fault.detail == LOCKSTEP_ENOTFOUND && details[0] != 0)
        snprintf(child->why, sizeof child->why, "%s", details); /* there was no snapshot to restore */
    else if (details[0] != 0)
        text_append(child->why, sizeof child->why, "%s%.380s", is_quote ? NODE_MACHINE_SAYS : ": ", details);

    /* An error is split at a semicolon, and the state machine's words must not pass for our advice. */
    if (is_quote) {
        for (char *at = child->why; *at != 0; at++)
            if (*at == ';') *at = ',';
    }

    node_wake(apply, NODE_LOOP);
}

void child_give_up(struct apply *apply, struct child *child, enum fault_cause cause, int error, const char *details)
{
    child_end(apply, child, (struct machine_fault){.cause = (uint16_t)cause, .detail = error}, details);
}

static void child_entry_unreadable(struct apply *apply, struct child *child, raft_index index, int error)
{
    char entry[48];
    snprintf(entry, sizeof entry, "entry %" PRIu64 " in data.mdb", index);
    child->has_unreadable_log |= !child_has_ended(child) && (error == LOCKSTEP_ECORRUPT || error == LOCKSTEP_EIO);
    child_give_up(apply, child, CAUSE_LOG, error, entry);
}

void node_child_lose_tables(struct apply *apply, struct child *child)
{
    child_give_up(apply, child, CAUSE_STATE, LOCKSTEP_EIO, "");
    child->has_unreadable_table = true;
    snprintf(child->why, sizeof child->why, "an SSTable in " MANIFEST_DIRECTORY "/ cannot be read");
}

bool child_range_check(struct apply *apply, struct child_private *c)
{
    for (uint32_t i = 0; c->mapped_index != 0 && i < c->range.count; i++) {
        const struct iovec *entry = &c->range.entries[i];
        raft_index index = c->mapped_index - c->range.count + 1 + i;
        struct entry_header header;
        bool has_header = entry_header_read(entry->iov_base, entry->iov_len, &header) == 0;
        bool is_expected = has_header && header.index == index && header.bytes == entry->iov_len;
        if (is_expected && entry_body_check(entry->iov_base, &header) == 0) continue;

        child_entry_unreadable(apply, &c->child, index, LOCKSTEP_ECORRUPT);
        return false;
    }
    return true;
}

void child_job_failed(struct apply *apply, struct child_private *c)
{
    /* Missing data was replaced by a newer snapshot. That is no fault: the next child starts from there. */
    if (c->error == LOCKSTEP_EGONE || c->error == LOCKSTEP_ENOTFOUND)
        child_give_up(apply, &c->child, CAUSE_OUTDATED, 0, "");
    else if (c->step == STEP_ENTRIES)
        child_entry_unreadable(apply, &c->child, c->given + 1, c->error);
    else
        child_give_up(apply, &c->child, CAUSE_STATE, c->error,
                      c->error == LOCKSTEP_ECORRUPT ? "its file is corrupt" : "");
}

/* Classifies a fault by its relation to memory. A SIGKILL is assumed to come from the kernel's OOM killer. */
static enum memory_fault child_memory_fault(const struct child *child, struct machine_fault fault)
{
    const struct channel_board *board = child->channel.board;
    bool is_killed = fault.cause == CAUSE_SIGNAL && fault.detail == SIGKILL;
    if (!is_killed && (!board->out_of_memory || fault.cause == CAUSE_GARBAGE)) return MEMORY_FAULT_NONE;

    /* A command is to blame only if it has failed before, and memory was plentiful when it began (X11). */
    bool is_suspect = fault.call == CALL_APPLY && child->status.call.at.position == child->plan.suspects_last;
    if (is_suspect && board->had_memory) return MEMORY_FAULT_COMMAND;
    return is_killed ? MEMORY_FAULT_KILLED : MEMORY_FAULT_FULL;
}

/* Counts the faults of one version in the callbacks that the node can do without. */
static void child_count_optional_fault(struct apply *apply, struct child *child, struct machine_fault fault)
{
    struct node_children *all = apply->children;
    if (!version_same(&all->faulty, &child->version.id))
        all->hash_faults = all->snapshot_faults = all->report_faults = 0;
    all->faulty = child->version.id;

    /* A successful snapshot forgives earlier faults, unless snapshot_end() then fails. The board does not distinguish
     * that call from snapshot_begin(), but only the latter needs memory. */
    bool failed_to_release = child->status.call.kind == CALL_SNAPSHOT && fault.call == CALL_SNAPSHOT &&
                             !child->status.spools && !child->status.forks && child->memory_fault != MEMORY_FAULT_FULL;
    if (child_private(child)->has_written && !failed_to_release) all->snapshot_faults = 0;

    if (fault.call == CALL_HASH) all->hash_faults++;
    if (fault.call == CALL_REPORT) all->report_faults++;
    if (fault.call == CALL_SNAPSHOT) all->snapshot_faults++;
    if (fault.call == CALL_SNAPSHOT && child->memory_fault != MEMORY_FAULT_NONE) all->snapshot_lacked_memory = true;
}

void child_blame(struct apply *apply, struct child *child, struct machine_fault fault, const char *details)
{
    /* The writer thread is to blame if the child says so, or if no other thread was in the state machine. */
    bool has_died = fault.cause == CAUSE_SIGNAL || fault.cause == CAUSE_EXIT;
    bool writes_alone = child_writer_is_in_call(&child->status) && fault.call == CALL_NONE;
    if (has_died && (child->channel.board->writer_failed || writes_alone)) fault.call = CALL_SNAPSHOT;

    /* Validate the claim (X1). Only the node can know that a child is outdated, and a skip would write the command's
     * place into the log. */
    const struct log_point at = child->status.call.at;
    bool has_bad_cause = fault.cause == CAUSE_NONE || fault.cause >= CAUSE_OUTDATED;
    bool has_bad_place = at.index == 0 || at.position == 0 || at.position >= ring_last(apply->ring).next_position;
    if (has_bad_cause || (fault.call == CALL_APPLY && has_bad_place))
        fault = (struct machine_fault){CALL_NONE, CAUSE_GARBAGE, 0};

    if (fault.cause == CAUSE_FILE && (fault.detail == LOCKSTEP_ECORRUPT || fault.detail == LOCKSTEP_ENOTFOUND))
        node_version_lost(apply, &child->version);

    child->memory_fault = child_memory_fault(child, fault);
    child->backtrace = channel_backtrace(child->channel.board, &child->version.id, fault.cause);
    if (child->backtrace.offsets[0] != 0 && apply->env.backtrace_log != NULL)
        apply->env.backtrace_log(apply->env.context, apply->options.data_directory, &child->backtrace);

    child_end(apply, child, fault, details);
    if (!child->plan.is_dry_run) child_count_optional_fault(apply, child, fault);
}

bool node_snapshot_lacked_memory(const struct apply *apply)
{
    return apply->children->snapshot_lacked_memory;
}

bool child_is_blamed(const struct child *child)
{
    enum fault_cause cause = child->fault.cause;
    if (child->has_unreadable_table) return false;
    if (cause == CAUSE_SIGNAL) return child->fault.detail != SIGKILL;
    return cause != CAUSE_NONE && cause != CAUSE_PROCESS && cause != CAUSE_FILE && cause != CAUSE_OUTDATED;
}

bool child_does_without(const struct apply *apply, const struct child *child, unsigned faults)
{
    return faults >= FAULTS_TO_GIVE_UP && version_same(&apply->children->faulty, &child->version.id);
}

bool node_child_fails_snapshots(const struct apply *apply, const struct child *child)
{
    return child_does_without(apply, child, apply->children->snapshot_faults);
}

bool node_child_writes_slowly(const struct apply *apply, const struct child *child)
{
    return child->writer_stuck_ns >= apply->options.call_timeout_ns;
}

/* --- detecting faults -------------------------------------------------------------------------------------------- */

/* Whether the board's fields that only the node writes are unchanged. If a wild write raised answer_from, for
 * example, the runner would stop answering commands, and their clients would wait forever (X1). */
static bool child_orders_are_intact(const struct child_private *c)
{
    const struct child *child = &c->child;
    const struct channel_board *board = child->channel.board;
    const struct child_tables *tables = &child->tables;
    if (board->stall_bytes != tables->stall_bytes || board->manifest_offered != tables->offers) return false;

    return board->answer_from == child->plan.answer_from && board->end_index == child->end.index &&
           board->end_position == child->end.position && board->copied_index == c->copied_index;
}

/* Whether the board shows something that no runner would write. */
static bool child_shows_garbage(const struct apply *apply, const struct child *child, bool had_started)
{
    const struct runner_status *status = &child->status;
    if (status->applied_index > child->granted || status->call.at.index > child->granted) return true;
    if (child->plan.applies && status->applied_position >= ring_last(apply->ring).next_position) return true;
    if (status->parked && !child->channel.has_unknown_entry) return true;
    return (had_started && !status->started) || (status->at_end && child->end.index == 0);
}

/* Whether the CPU limit applies to the current call. Among commands, it applies only to the first attempt at one that no
 * member is known to have applied, in the term that has appended it. So a slower replica can follow a faster one, and a
 * replay can repeat it. */
static bool child_call_has_cpu_limit(struct apply *apply, const struct child *child)
{
    const struct runner_call *call = &child->status.call;
    if (call->cpu_limit_ms == 0 || child != apply->machine->child) return false;
    if (call->kind != CALL_APPLY) return call->kind == CALL_QUERY;

    /* An earlier leader may have acknowledged the command without a trace, and no leader skips it automatically (X5). */
    if (raft_term_at(apply->raft, call->at.index) != raft_current_term(apply->raft)) return false;

    const bool is_replay =
        call->at.position <= apply->machine->reached.position || call->at.index <= apply->machine->replay_index;
    return !is_replay && call->at.position > child->plan.suspects_last && node_member_past(apply, call->at) == 0;
}

void child_watch_cpu(struct apply *apply, struct child_private *c, bool restarts)
{
    struct cpu_watch *watch = &c->cpu;
    if (restarts) {
        *watch = (struct cpu_watch){0};
        return;
    }

    watch->elapsed_ns += apply->passed_ns;
    if (watch->elapsed_ns < watch->read_ns + CPU_READ_NS || watch->is_over_limit) return;

    const uint64_t cpu_ns = c->child.process->cpu_ns(c->child.process);
    if (watch->read_ns == 0) watch->first_cpu_ns = cpu_ns;
    watch->read_ns = watch->elapsed_ns;

    /* A guest's kernel may count a pause of its host as CPU time, which elapsed_ns leaves out. */
    const uint64_t limit_ns = c->child.status.call.cpu_limit_ms * NODE_MS;
    watch->is_over_limit = cpu_ns >= watch->first_cpu_ns + limit_ns && watch->elapsed_ns >= limit_ns &&
                           child_call_has_cpu_limit(apply, &c->child);
}

static bool child_is_overdue(const struct apply *apply, const struct child_private *c)
{
    return c->hung_ns >= apply->options.call_timeout_ns || c->cpu.is_over_limit;
}

/* Whether the call is overdue, and has had time to record a backtrace, and the mark of its command. */
static bool child_has_timed_out(const struct apply *apply, struct child_private *c)
{
    struct node_process *process = c->child.process;
    const struct runner_call *call = &c->child.status.call;
    if (!child_is_overdue(apply, c)) {
        c->overdue_ns = 0;
        return false;
    }

    const bool awaits_mark = c->cpu.is_over_limit && call->kind == CALL_APPLY && !call->has_suspect;
    if (process->ask_backtrace == NULL || (channel_shows_hang(c->child.channel.board) && !awaits_mark)) return true;

    if (c->overdue_ns == 0) process->ask_backtrace(process);
    c->overdue_ns += MAX(apply->passed_ns, 1);
    return c->overdue_ns >= CHILD_BACKTRACE_NS;
}

/* Ends a child whose call has timed out. A disk can retry a bad sector for minutes before it reports an error, and the
 * call is not to blame for that (DK30). An endless loop may wait for the disk too, but it records a backtrace between
 * two reads. */
static void child_time_out(struct apply *apply, struct child *child, uint16_t call)
{
    const bool is_stuck_in_read = child->tables.manifest.count != 0 && !channel_shows_hang(child->channel.board) &&
                                  child->process->waits_for_disk(child->process);
    if (child_private(child)->cpu.is_over_limit) {
        const int32_t limit_ms = (int32_t)child->status.call.cpu_limit_ms;
        child_blame(apply, child, (struct machine_fault){call, CAUSE_CALL_TIMEOUT, limit_ms}, "");
    } else if (is_stuck_in_read) {
        storage_tables_suspect(apply->storage, 0);
        node_child_lose_tables(apply, child);
    } else {
        child_blame(apply, child, (struct machine_fault){call, CAUSE_CALL_TIMEOUT, 0}, "");
    }
}

/* Whether a fault may be due to a corrupt mapped entry rather than the state machine. That cannot be checked while a
 * job is running, so the decision then waits. */
static bool child_fault_is_excused(struct apply *apply, struct child_private *c, bool is_idle)
{
    const struct child *child = &c->child;
    bool has_fault = child->status.failed || child->process->ended != CAUSE_NONE || child_is_overdue(apply, c);
    return has_fault && c->step == STEP_ENTRIES && (!is_idle || !child_range_check(apply, c));
}

void child_detect_fault(struct apply *apply, struct child_private *c, bool had_started, bool is_idle)
{
    struct child *child = &c->child;
    const struct channel *channel = &child->channel;
    uint16_t call = (uint16_t)child->status.call.kind;

    if (child_shows_garbage(apply, child, had_started)) {
        child->status = (struct runner_status){.started = false};
        child_blame(apply, child, (struct machine_fault){CALL_NONE, CAUSE_GARBAGE, 0}, "");
    } else if (child->status.shards != 0 && !apply->options.allows_shards) {
        child->status.shards = 0;
        child_give_up(
            apply, child, CAUSE_PROCESS, LOCKSTEP_EDENIED,
            "the state machine is a shard; write allow_shards = true into this node's file, and restart this node");
    } else if (child_fault_is_excused(apply, c, is_idle)) {
        return;
    } else if (child->status.failed && channel->board->corrupt_table != 0 && child->tables.manifest.count != 0) {
        /* The claim clears the command, but only the node's own check condemns the file (DK30). */
        storage_tables_suspect(apply->storage, channel->board->corrupt_table);
        node_child_lose_tables(apply, child);
    } else if (child->status.failed || child->process->ended != CAUSE_NONE) {
        const struct machine_fault end = {call, (uint16_t)child->process->ended, child->process->detail};
        char why[CHANNEL_TEXT_BYTES_MAX];
        text_printable(why, sizeof why, channel->board->why, strnlen(channel->board->why, sizeof why));
        child_blame(apply, child, child->status.failed ? channel->board->fault : end, why);
    } else if (channel->answers.broken || channel->events.broken || channel->state.broken || channel->lines.broken ||
               !child_orders_are_intact(c)) {
        child_blame(apply, child, (struct machine_fault){CALL_NONE, CAUSE_GARBAGE, 0}, "");
    } else if (child_has_timed_out(apply, c)) {
        child_time_out(apply, child, call);
    } else if (c->interrupted_ns >= INTERRUPTED_NS_MAX && !child->process->waits_for_disk(child->process)) {
        child_blame(apply, child, (struct machine_fault){CALL_QUERY, CAUSE_CALL_TIMEOUT, 0},
                    "the limit after an interruption is 1 s");
    } else if (node_child_writes_slowly(apply, child) && (child->status.at_end || child->plan.is_dry_run)) {
        /* A slow snapshot is a fault only while a successor or a dry run is waiting for it. Otherwise commands
         * continue, and a warning is enough. */
        child_blame(apply, child, (struct machine_fault){CALL_SNAPSHOT, CAUSE_CALL_TIMEOUT, 0}, "");
    }
}
