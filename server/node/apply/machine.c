/* SPDX-License-Identifier: Apache-2.0 */
/* machine.c - keeps the user's machine running: starts it, starts it again after a fault, and replaces it where the log
 * names another version.
 * Thread: loop. Owns: the child that answers clients, and its successor.
 *
 * One fault may be an accident, so the node starts a new child, which replays the log from the newest snapshot. The
 * commands that were running at the fault are the "suspects". A second fault at the same place "halts" the replica:
 * the node rejects commands and queries, but still replicates and votes, and retries with growing pauses.
 *
 *   a fault ──> start again ──> the same fault at the same place ──> halted (X4)
 *   a new command reaches its CPU limit ──> halted
 *   halted  ──> a machine change, a state transfer, or a later try that passes the place ──> runs
 *   the child reaches the end of its version ──> a successor starts from its snapshot ──> replaces the child
 *   the child has leaked too much within one entry ──> the same, with the same version
 *
 * Nothing here is stored. After a restart the node meets the same faults again. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/snapshots.h"
#include "server/node/apply/versions.h"

#define MACHINE_RETRY_NS_MIN (500 * NODE_MS)
#define MACHINE_RETRY_NS_MAX (60000 * NODE_MS)
enum { MACHINE_QUICK_TRIES = 4 }; /* faults at different places before the node starts to back off */

void node_machine_answer_from(struct apply *apply, const log_position *unanswered)
{
    struct node_machine *m = apply->machine;
    m->unanswered = unanswered;
    if (m->child != NULL) child_answer_from(m->child, unanswered != NULL ? *unanswered : UINT64_MAX);
}

/* --- replacing the child ---------------------------------------------------------------------------------------- */

/* Raises m->reached, the furthest place that any child has applied. It outlives the child, because clients may have
 * seen results up to there. */
static void machine_note_progress(struct node_machine *m, const struct runner_status *status)
{
    if (m->reached.index < status->applied_index) m->reached.index = status->applied_index;
    if (m->reached.position < status->applied_position) m->reached.position = status->applied_position;
    m->is_shard |= status->shards != 0;
}

void node_machine_end(struct apply *apply)
{
    struct node_machine *m = apply->machine;
    struct runner_status status;

    if (m->child != NULL && m->child->process != NULL && !child_has_broken_channel(m->child)) {
        /* Read the board once more: clients may have received answers since the last read, and a skip must never
         * take back a command that was answered (X5). */
        channel_status_read(&m->child->channel, &status);
        if (status.applied_index <= m->child->granted) machine_note_progress(m, &status);
    }

    if (m->child != NULL) apply->on_machine_ending(apply->listener, child_is_blamed(m->child));
    node_child_close(apply, &m->successor);
    node_child_close(apply, &m->child);
    node_queries_rewind(apply);
    if (!node_state_differs(apply)) node_reports_drop_hashes(apply);
    apply->changed = true;
}

/* Makes *by the child that answers clients, in place of the current one. */
static void machine_replace(struct apply *apply, struct child **by)
{
    lk_assert(*by != NULL);
    lk_assert(*by != apply->machine->child);

    /* `by` may point to the successor, which node_machine_end() would close. */
    struct child *child = *by;
    *by = NULL;
    node_machine_end(apply);

    apply->machine->child = child;
    child->plan.applies = true;
    node_machine_answer_from(apply, apply->machine->unanswered);
    node_wake(apply, NODE_LOOP);
}

static void machine_forget_faults(struct apply *apply)
{
    struct node_machine *m = apply->machine;
    if (m->halt.at.index != 0) node_log(apply, NODE_LOG_INFO, "the state machine is no longer halted");
    if (m->faults > 0) m->retry_ns = 0;

    m->halt.at = m->fault_at = (struct log_point){0, 0};
    m->faults = 0;
    m->pause_ns = m->suspects_first = m->suspects_last = m->suspect_index = 0;
    node_reports_soon(apply);
    apply->changed = true;
}

void node_machine_adopt(struct apply *apply, struct child **child)
{
    node_machine_changes_forget(apply, (*child)->base.index);
    machine_replace(apply, child);
    machine_forget_faults(apply);
    if (node_state_differs(apply)) node_replay_settle(apply, false);
    node_divergence_end(apply);

    /* The snapshot may cover an entry that has declared this node silent; see node_era(). */
    node_era_end(&apply->replication);
}

/* --- faults ----------------------------------------------------------------------------------------------------- */

/* Where in the log the child has failed. Position 0 means before the entry, rather than at one of its commands. */
static struct log_point machine_fault_point(const struct child *child)
{
    if (!child->status.started) return child->start;
    if (child->fault.call == CALL_APPLY) return child->status.call.at;
    return child->status.at_end ? child->end : (struct log_point){child->status.applied_index + 1, 0};
}

/* Describes a halt for lack of memory. The advice is never to skip the command, because a member with enough memory
 * may have acknowledged it (X11). */
static void machine_advise_memory(struct apply *apply)
{
    static const char *const facts[] = {
        [MEMORY_FAULT_FULL] = "has run out of memory",
        [MEMORY_FAULT_KILLED] = "was killed twice, probably for a lack of memory,",
        [MEMORY_FAULT_COMMAND] = "needs far more memory than its state explains",
    };
    struct node_machine *m = apply->machine;
    const struct machine_halt *halt = &m->halt;
    bool has_command = halt->fault.call == CALL_APPLY;

    m->problem = problem_fact("%s's machine %s at %s %" PRIu64 ", and tries again", apply->identity.name,
                              facts[halt->memory_fault], has_command ? "command" : "log entry",
                              has_command ? halt->at.position : halt->at.index);

    if (halt->memory_fault != MEMORY_FAULT_KILLED && apply->options.memory_bytes < apply->host.memory_bytes_max)
        problem_advise(&m->problem,
                       "raise runner.memory, which is %s, and restart the node. No command is lost by waiting",
                       text_about_bytes(apply->options.memory_bytes).text);
    else
        problem_advise(&m->problem, "give the node's host or container more memory. No command is lost by waiting");
    problem_advise(&m->problem, "if the state machine leaks, upgrade it");
}

/* An upgrade cannot replace a version that no longer starts, because that version has to hand its state over. */
static void machine_advise_start(struct apply *apply)
{
    struct node_machine *m = apply->machine;
    if (m->halt.fault.call != CALL_OPEN && m->halt.fault.call != CALL_RESTORE) return;

    if (node_upgrade_begins_at(apply, m->halt.at))
        problem_advise(&m->problem,
                       "fix that cause; if all members are halted, roll back with `lockstep machine upgrade`");
    else
        problem_advise(&m->problem, "fix that cause; if all members are halted, " NODE_SUBSTITUTE_ADVICE,
                       version_hex(&m->halt.version.id).text);
}

/* Halts the replica at `at`. The details of the fault are copied, because the child is about to be closed. */
static void machine_halt_at(struct apply *apply, const struct child *child, struct log_point at)
{
    struct node_machine *m = apply->machine;
    bool is_new = log_point_compare(m->halt.at, at) != 0;
    m->halt = (struct machine_halt){.at = at,
                                    .fault = child->fault,
                                    .shown_fault = child_shown_fault(child),
                                    .memory_fault = child->memory_fault,
                                    .backtrace = child->backtrace,
                                    .version = child->version,
                                    .mark = child->status.call.suspect};
    memcpy(m->halt.why, child->why, sizeof m->halt.why);

    if (child->memory_fault != MEMORY_FAULT_NONE) {
        machine_advise_memory(apply);
    } else if (child->fault.call != CALL_APPLY) {
        m->problem = problem_fact("%s is halted at entry %" PRIu64 ", and tries again: %s", apply->identity.name,
                                  at.index, child->why);
        machine_advise_start(apply);
    } else {
        m->problem = problem_fact("%s is halted at command %" PRIu64 ": %s", apply->identity.name, at.position,
                                  fault_text(m->halt.shown_fault).text);
        problem_advise(&m->problem,
                       "if that persists, run `lockstep machine skip %" PRIu64 "`, or upgrade to a fixed state machine",
                       at.position);
    }

    if (is_new) node_log(apply, NODE_LOG_ERROR, "%s", m->problem.line);
    node_reports_soon(apply);
}

/* Counts a child's fault. A second fault at the same place halts the replica. */
static void machine_count_fault(struct apply *apply, const struct child *child)
{
    struct node_machine *m = apply->machine;
    struct log_point at = machine_fault_point(child);

    /* The next start can do without hashes, figures or snapshots, unless a successor needs the snapshot. */
    bool is_optional = child->fault.call == CALL_HASH || child->fault.call == CALL_REPORT ||
                       (child->fault.call == CALL_SNAPSHOT && !child->status.at_end);

    /* A new version may have failed to start at this very command. That fault does not count against the command. */
    bool is_first = child->fault.call == CALL_APPLY && at.position != child->plan.suspects_last;
    bool is_repeated = !is_optional && !is_first && log_point_compare(at, m->fault_at) == 0;

    /* Spent CPU time is no accident of the host, and a second attempt would take all of runner.call_timeout. */
    bool has_spun = fault_is_cpu_limit(child->fault) && is_first && child->status.call.has_suspect;

    /* An unreadable SSTable is met at no particular place in the log, and a restart does not repair it (DK30). */
    if (is_repeated || has_spun || child->has_unreadable_table) machine_halt_at(apply, child, at);

    m->fault_at = at;
    if (child->fault.call == CALL_APPLY) {
        m->suspects_first = child->status.call.batch_position;
        m->suspects_last = at.position;
    }

    /* Restart immediately at first, and with exponential back-off once the fault looks permanent. */
    m->faults++;
    if (m->faults < MACHINE_QUICK_TRIES && m->halt.at.index == 0) return;

    m->pause_ns = m->pause_ns == 0 ? MACHINE_RETRY_NS_MIN : 2 * m->pause_ns;
    if (m->pause_ns > MACHINE_RETRY_NS_MAX) m->pause_ns = MACHINE_RETRY_NS_MAX;
    m->retry_ns = apply->now_ns + m->pause_ns;
}

/* Logs why a child has ended, and records what the next start needs to know. The caller closes the child. */
static void machine_child_ended(struct apply *apply, const struct child *child)
{
    lk_assert(child_has_ended(child));
    if (child->fault.cause == CAUSE_OUTDATED) return; /* not a fault: the child is simply restarted */
    if (child->has_unreadable_log) {
        node_fail(apply, child->fault.detail,
                  "%s: %s; start the node again, which asks the others for the entry, and check its disk",
                  apply->options.data_directory, child->why);
        return;
    }

    char command[48] = "";
    if (child->fault.call == CALL_APPLY)
        snprintf(command, sizeof command, " at command %" PRIu64, child->status.call.at.position);

    char line[1024] = "";
    text_append(line, sizeof line, "machine %s %s failed%s: %s", apply->options.plugin->name, child->version.text,
                command, child->why);
    apply->env.log(apply->env.context, NODE_LOG_WARN, NODE_MODULE_FAULT, line);
    node_event_log_add(&apply->common, LEVEL_WARN, apply->identity.name, "The state machine of %s failed%s: %s.",
                       apply->identity.name, command, child->why);
    apply->counters.machine_faults++;

    if (child->fault.call == CALL_APPLY || child->fault.call == CALL_QUERY) {
        apply->machine->suspect_index = machine_fault_point(child).index;
        apply->machine->lacked_memory = child->memory_fault != MEMORY_FAULT_NONE;
    }
    if (child->fault.call == CALL_APPLY && child->memory_fault != MEMORY_FAULT_NONE)
        apply->machine->leaky_index = child->status.call.at.index;

    /* A query that crashes the state machine fails on its own, and does not count towards a halt. */
    bool is_query_fault = child->fault.call == CALL_QUERY && node_queries_blame(apply, child->fault);
    if (!is_query_fault) machine_count_fault(apply, child);
}

/* Whether the running state machine has got past `point`, or has applied everything that is committed. */
static bool machine_has_passed(const struct apply *apply, struct log_point point)
{
    const struct runner_status *status = node_machine_status(apply);
    return status->started && (status->applied_index >= apply->effects.commit ||
                               log_point_is_passed(point, status->applied_index, status->applied_position));
}

/* --- the step --------------------------------------------------------------------------------------------------- */

/* Starts a child from the parent's state, or from the newest snapshot if parent is NULL. Returns NULL if the start
 * has to wait. */
static struct child *machine_open_child(struct apply *apply, struct child *parent)
{
    const struct node_machine *m = apply->machine;
    if (apply->now_ns < m->retry_ns || node_state_differs(apply) || node_install_replaces_log(apply)) return NULL;
    if (parent == NULL && node_verification_is_awaited(apply)) return NULL;

    /* A halted state machine does not try again while a machine change is pending, or another state needs the
     * memory. */
    if (m->halt.at.index != 0 && (node_machine_limit(apply) < apply->effects.commit || node_install_restores(apply)))
        return NULL;

    /* Another try might miss the corrupt place, and so cancel the state transfer. */
    if (m->halt.at.index != 0 && apply->awaits_tables) return NULL;

    const raft_index leaky_index = m->leaky_index > node_snapshot_index(apply) ? m->leaky_index : 0;
    /* After a leak, wait for a snapshot that is being written, however slow. A replay from the previous snapshot
     * could repeat an earlier leak. */
    if (parent == NULL && leaky_index != 0 && node_snapshots_busy(apply)) return NULL;

    /* The next entry may leak, too. So have the successor take a snapshot before that entry begins. */
    const bool is_in_leak = parent != NULL && parent->end.index == leaky_index;

    return node_child_open(apply, &(struct child_plan){.source = parent != NULL ? CHILD_FROM_PARENT : CHILD_FROM_NEWEST,
                                                       .parent = parent,
                                                       .suspects_first = m->suspects_first,
                                                       .suspects_last = m->suspects_last,
                                                       .suspect_index = is_in_leak ? leaky_index + 1 : m->suspect_index,
                                                       .lacked_memory = is_in_leak || m->lacked_memory,
                                                       .leaky_index = leaky_index,
                                                       .follows_fault = m->faults > 0});
}

/* Whether the running state machine has published events that the node has not taken yet. */
static bool machine_has_events(struct apply *apply)
{
    struct child *child = apply->machine->child;
    struct mailbox_record record;
    return child_runs(child) && mailbox_peek(&child->channel.events, &record);
}

/* Has a child that has stopped within an entry spill its memtable, if that is large. Returns whether its
 * successor must still wait for that. */
static bool machine_spill_if_due(struct apply *apply, struct child *child)
{
    const struct child_tables *t = &child->tables;

    /* A memtable that is being flushed is not counted below, and the successor would inherit it. */
    if (t->flush_generation != 0) return true;
    if (t->has_spilled) return false;

    /* A smaller memtable fits into memory twice, as the successor needs it. */
    uint64_t memory_bytes = apply->options.memory_bytes;
    if (apply->host.memory_bytes_max != 0) memory_bytes = MIN(memory_bytes, apply->host.memory_bytes_max);
    const uint64_t full_bytes = node_memtable_bytes(apply);
    if (full_bytes == 0 || child->channel.board->memtable_bytes < MAX(full_bytes, memory_bytes / 4)) return false;

    if (!node_snapshots_busy(apply)) child_want_state(child, STATE_FOR_SPILL);
    return true;
}

/* Advances the switch to a successor, after the child has reached the end of its part of the log. The old child
 * stays until the successor has restored its state. It never continues past its end, even if the successor fails:
 * other members may have switched, and the replicas would diverge (U4). */
static void machine_switch_to_successor(struct apply *apply)
{
    struct node_machine *m = apply->machine;
    if (child_has_ended(m->successor)) {
        machine_child_ended(apply, m->successor);
        node_child_close(apply, &m->successor);
        if (m->halt.at.index != 0) node_machine_end(apply);
    } else if (m->successor == NULL) {
        const bool spills = m->child->end.index == m->leaky_index && machine_spill_if_due(apply, m->child);
        if (!spills) m->successor = machine_open_child(apply, m->child);
    } else if (child_runs(m->successor) && !node_answers_wait(apply) && !machine_has_events(apply)) {
        /* The old child's answers and events are all delivered, so closing it loses nothing. */
        node_log(apply, NODE_LOG_INFO, "machine %s %s has taken over: state_bytes=%" PRIu64 " after_ms=%" PRIu64,
                 apply->options.plugin->name, m->successor->version.text, m->successor->state_bytes,
                 apply->lag_ns / NODE_MS);
        machine_replace(apply, &m->successor);
        m->snapshot_owed = true;
    }
}

static void machine_follow_child(struct apply *apply)
{
    struct node_machine *m = apply->machine;
    const struct runner_status *status = &m->child->status;
    machine_note_progress(m, status);
    if (!node_machine_is_starting(apply)) m->skipped = status->skipped;

    /* The fault was transient. Take a snapshot, so that no later start has to pass that place again. */
    if (m->faults > 0 && machine_has_passed(apply, m->fault_at) && machine_has_passed(apply, m->halt.at)) {
        machine_forget_faults(apply);
        m->snapshot_owed = true;
    }

    if (m->snapshot_owed && node_snapshot_want(apply)) m->snapshot_owed = false;
    if (status->at_end) machine_switch_to_successor(apply);
}

/* Reads the method table of a child that has started. The previous table stays until then, so that calls wait
 * during a restart instead of failing. */
static void machine_learn_service(struct apply *apply)
{
    struct node_machine *m = apply->machine;
    struct service_table *service = NULL;
    char why[CHANNEL_TEXT_BYTES_MAX];
    uint64_t count = m->child->channel.board->service_bytes;
    int rc = count > 0 ? service_table_read(m->child->channel.service, count, &service, why, sizeof why) : 0;
    if (rc == LOCKSTEP_ENOMEM) return; /* the next iteration tries again */
    if (rc != 0) node_log(apply, NODE_LOG_ERROR, "the state machine's methods are not served: %s", why);

    free(m->service);
    m->service = service;

    if (m->child->status.has_entities)
        m->kind = NODE_MACHINE_ENTITIES;
    else if (m->child->status.has_runtime)
        m->kind = NODE_MACHINE_MANAGED;
    else
        m->kind = NODE_MACHINE_PLAIN;
    m->child->has_shown_service = true;
}

void node_machine_step(struct apply *apply)
{
    struct node_machine *m = apply->machine;
    if (m->change_index != node_machine_change_index(apply)) {
        /* A skip, or an upgrade at an earlier command, may have removed the cause of the faults. */
        if (node_machine_changes_reach_back(apply, m->change_index, UINT64_MAX)) machine_forget_faults(apply);

        /* A skip voids everything that was applied from the skipped command on, so that no longer counts as reached
         * (X5). */
        const struct machine_change *newest = &node_record(apply)->newest;
        if (newest->kind == MACHINE_CHANGE_SKIP && m->reached.position >= newest->at.position)
            m->reached = (struct log_point){newest->at.index - 1, newest->at.position - 1};

        m->change_index = node_machine_change_index(apply);
        m->snapshot_owed = true;
        node_reports_soon(apply);
    }

    if (m->child != NULL && m->child->status.started && !m->child->has_shown_service) machine_learn_service(apply);

    /* Deliver the answers that a failed child has published, before closing its channel. */
    if (child_has_ended(m->child) && !node_answers_wait(apply)) {
        machine_child_ended(apply, m->child);
        node_machine_end(apply);
    }

    struct child *first = m->child == NULL ? machine_open_child(apply, NULL) : NULL;
    if (first != NULL) machine_replace(apply, &first);
    if (child_runs(m->child)) machine_follow_child(apply);
}

void node_machine_start(struct apply *apply, raft_index commit)
{
    struct node_machine *m = apply->machine;
    const struct configuration *first = &apply->identity.bootstrap.configuration;
    m->sessions = (struct session_limits){.window = first->session_window,
                                          .sessions_max = first->sessions_max,
                                          .replies_bytes = first->session_replies_bytes,
                                          .expiry_ns = first->session_expiry_ms * NODE_MS,
                                          .keys_max = first->keys_max};

    m->replay_index = commit;
    m->change_index = node_machine_change_index(apply);
    m->snapshot_owed = m->change_index > node_snapshot_index(apply);
    m->retry_ns = apply->now_ns + apply->options.machine_delay_ns;
}

static void machine_status(const struct apply *apply, struct node_status *ret)
{
    const struct node_machine *m = apply->machine;
    ret->version = plugin_version(apply->options.plugin);
    if (ret->operational) ret->version = child_runs(m->child) ? m->child->version : node_record(apply)->active;

    ret->machine_halted = m->halt.at.index != 0;
    enum problem_code halt_code =
        m->halt.memory_fault != MEMORY_FAULT_NONE ? PROBLEM_OUT_OF_MEMORY : PROBLEM_MACHINE_HALTED;
    if (ret->machine_halted)
        node_warn_about(ret, NODE_WARNING_OWN, halt_code, &m->problem);
    else if (m->faults == 0 && m->child == NULL && apply->now_ns < m->retry_ns)
        node_warn_advising(
            ret, PROBLEM_OUT_OF_MEMORY, "give it more memory, or set runner.memory",
            "this node was killed three times while its state machine started, so it only votes for a minute");
    else if (ret->runner.parked)
        node_warn_advising(ret, PROBLEM_BUILD_TOO_OLD, "upgrade this node",
                           "the state machine cannot apply a log entry that this build does not know");
}

static void machine_close(struct apply *apply)
{
    free(apply->machine->service);
}

const struct apply_module node_machine_module = {NODE_STATE(machine), .close = machine_close, .status = machine_status};
