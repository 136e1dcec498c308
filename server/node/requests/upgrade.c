/* SPDX-License-Identifier: Apache-2.0 */
/* upgrade.c - see upgrade.h.
 *
 *   the operator asks ──> DRY_RUN on every member that is heard (U2, U6)
 *       ──> APPEND the machine-change entry ──> SWITCH: wait until the version runs here, or was rolled back
 *
 * The new version counts from its machine-change entry on. If the machine is halted, it counts from that place (X5). A machine without
 * snapshots cannot hand its state over, so there the version counts from the first entry (U6).
 * The leader skips no command meanwhile, so a version that fails under load is halted at one command and stays there.
 * Until that entry is in the log nothing has changed, so an upgrade may be given up at any step. */
#include "server/node/requests/upgrade.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>

#include "base/text.h"
#include "server/node/apply/machine_changes.h"
#include "server/node/apply/replica.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/versions.h"
#include "server/node/replication/configurations.h"
#include "server/node/requests/proposals.h"
#include "server/node/requests/skip_promises.h"

#define UPGRADE_JOIN_NS (5000 * NODE_MS) /* a member that hears the leader begins the dry run within this time */

enum upgrade_step { UPGRADE_NONE, UPGRADE_WAIT, UPGRADE_DRY_RUN, UPGRADE_APPEND, UPGRADE_SWITCH };

struct node_upgrade {
    enum upgrade_step step;
    struct node_machine_request request;
    struct node_machine_result result;
    raft_term term;
    uint64_t began_ns;
    struct log_point halted_at;    /* where the machine is halted; index 0 = nowhere */
    struct log_point confirmed_at; /* where it was halted when the operator confirmed */
    bool replays;                  /* the active version has no snapshots */
    raft_index index; /* DRY_RUN: compare up to this entry before commands are held; SWITCH: the machine change */
    char tried[NODE_WHY_BYTES_MAX]; /* the result of the dry run, as the beginning of a sentence */
};

static bool upgrade_is_in_dry_run(const struct node_upgrade *u)
{
    return u->step == UPGRADE_DRY_RUN || u->step == UPGRADE_APPEND;
}

bool node_upgrade_has_priority(const struct node *node)
{
    return node->upgrade->step == UPGRADE_WAIT || upgrade_is_in_dry_run(node->upgrade);
}

/* Whether an earlier version is halted at a command, and so never reaches the place where the active version begins. */
static bool upgrade_is_blocked(const struct node *node)
{
    const struct machine_halt *halt = node_machine_halt(node);
    return halt->at.index != 0 && halt->fault.call == CALL_APPLY && !node_machine_change_is_pending(node) &&
           !version_same(&halt->version.id, &node_record(node)->active.id);
}

int node_machine_change_begin(struct node *node, enum machine_change_kind kind, struct log_point at,
                              struct configuration *ret)
{
    int rc = node_machine_change_is_pending(node) ? LOCKSTEP_EUNAVAILABLE : node_configuration_prepare(node, ret);
    if (rc != 0) return rc;
    raft_index index = ring_last(node->ring).index + 1;
    if (at.index == 0) at.index = index;
    ret->machine.newest =
        (struct machine_change){.kind = kind, .index = index, .previous = node_machine_change_index(node), .at = at};
    node_wake(node, NODE_LOOP);
    return 0;
}

int node_append_version_change(struct node *node, enum machine_change_kind kind, struct machine_version version,
                               struct log_point at, log_position from)
{
    struct configuration next;
    struct machine_record *record = &next.machine;
    int rc = node_machine_change_begin(node, kind, at, &next);
    if (rc != 0) return rc;
    /* Nothing may return to a version that has never run: one that was to begin after the command before which
     * the machine is halted, or one that is replaced at its own beginning. */
    const struct machine_halt *halt = node_machine_halt(node);
    if (halt->at.index != 0 && halt->fault.call == CALL_APPLY)
        record->previous = halt->version;
    else if (!node_upgrade_begins_at(node, at))
        record->previous = record->active;
    record->active = version;
    record->active_index = record->newest.index;
    record->active_from = at.index != 0 ? from : ring_last(node->ring).next_position;
    return node_propose_configuration(node, &next);
}

static void upgrade_wait(struct node *node)
{
    struct node_upgrade *u = node->upgrade;
    if (upgrade_is_in_dry_run(u)) node_dry_run_end(node);
    u->step = UPGRADE_WAIT;
    u->term = raft_current_term(node->raft);
    u->result = (struct node_machine_result){.text = "waiting for the leader's machine to start"};
}

__attribute__((format(printf, 3, 4))) static void upgrade_end(struct node *node, int error, const char *format, ...)
{
    struct node_upgrade *u = node->upgrade;
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(u->result.text, sizeof u->result.text, format, arguments);
    va_end(arguments);
    u->result.error = error;
    u->result.done = error == 0;
    if (upgrade_is_in_dry_run(u)) node_dry_run_end(node);
    u->step = UPGRADE_NONE;
    node_log(node, error == 0 ? NODE_LOG_INFO : NODE_LOG_WARN, "upgrade to %.12s: %s", version_hex(&u->request.id).text,
             u->result.text);
}

static void upgrade_begin(struct node *node, const struct node_machine_request *request)
{
    struct node_upgrade *u = node->upgrade;
    const struct machine_record *newest = &node_configuration(node)->configuration.machine;
    *u = (struct node_upgrade){.step = UPGRADE_SWITCH,
                               .request = *request,
                               .began_ns = node->now_ns,
                               .term = raft_current_term(node->raft),
                               .halted_at = node_machine_halt(node)->at,
                               .confirmed_at = u->confirmed_at,
                               .index = newest->active_index};
    if (version_same(&newest->active.id, &request->id) && !upgrade_is_blocked(node)) return;
    u->step = UPGRADE_DRY_RUN;
    u->replays = !node_machine_can_snapshot(node) && node_snapshot_index(node) == 0;
    u->index = node_machine_limit(node);
    node_dry_run_begin(node, &request->id, u->replays, u->halted_at);
}

static bool report_passed_dry_run(const struct node *node, const struct report *report)
{
    return report->dry_run.number == node_dry_run_report(node)->number && report->dry_run.state == DRY_RUN_PASSED;
}

static void upgrade_collect(struct node *node)
{
    struct node_upgrade *u = node->upgrade;
    const struct configuration *c = &node_configuration(node)->configuration;
    const struct dry_run_report *own = node_dry_run_report(node);
    uint64_t start_ns = 0, resident_bytes = 0;
    char names[512] = "";
    for (const struct configuration_member *member = c->members; member < c->members + c->member_count; member++) {
        const struct report *report = node_report_of(node, member->id);
        if (report == NULL) continue;
        /* Over a link that works one way, a member reports but never learns of the dry run. */
        if (report->dry_run.number != own->number && node->now_ns - u->began_ns > UPGRADE_JOIN_NS) continue;
        if (report->dry_run.number == own->number && report->dry_run.state == DRY_RUN_FAILED) {
            upgrade_end(node, LOCKSTEP_EINVAL, "the dry run failed on %s, so nothing has changed: %s", member->name,
                        report->dry_run.why);
            return;
        }
        snprintf(u->result.text, sizeof u->result.text, "trying the new version on %s", member->name);
        if (!report_passed_dry_run(node, report)) return;
        text_append(names, sizeof names, "%s%s", names[0] != 0 ? ", " : "", member->name);
        if (start_ns < report->dry_run.start_ns) start_ns = report->dry_run.start_ns;
        if (resident_bytes < report->dry_run.resident_bytes) resident_bytes = report->dry_run.resident_bytes;
    }
    if (u->replays && node_dry_run_compared(node) < u->index) return;
    snprintf(u->tried, sizeof u->tried,
             "starts on %s in %" PRIu64 " ms with %" PRIu64 " MiB of memory, from %" PRIu64 " KiB of state; ", names,
             start_ns / NODE_MS, (resident_bytes + (1 << 20) - 1) >> 20, (own->state_bytes + 1023) >> 10);
    u->step = UPGRADE_APPEND;
}

/* X5: a version that counts from the place where the machine is halted needs the same care as a skip. */
static bool upgrade_may_pass_halt(struct node *node)
{
    const char *why;
    enum skip_safety safety = node_skip_safety(node, &why);
    /* D3: another member has come further, and this node is about to take its state. */
    if (node_machine_can_snapshot(node) && node_member_past(node, node->upgrade->halted_at, false) != 0) return false;
    bool is_confirmed = node->upgrade->request.confirmed &&
                        log_point_compare(node->upgrade->confirmed_at, node->upgrade->halted_at) == 0;
    if (safety == SKIP_SAFE || (safety == SKIP_IN_DOUBT && is_confirmed)) return true;
    node->upgrade->result.needs_confirmation = safety == SKIP_IN_DOUBT;
    if (safety == SKIP_IN_DOUBT)
        upgrade_end(node, LOCKSTEP_EINVAL,
                    "the new version would apply the log from entry %" PRIu64
                    " on, and a client may have seen results from there: %s",
                    node->upgrade->halted_at.index, why);
    if (safety == SKIP_NOT_NEEDED && !node_machine_change_is_pending(node))
        upgrade_end(node, LOCKSTEP_EINVAL,
                    "the active version cannot hand its state over: %s; if the new file gives the same answers, start "
                    "the nodes with it and --substitute-for %.12s",
                    node_machine_halt(node)->why, version_hex(&node_machine_halt(node)->version.id).text);
    return false;
}

static void upgrade_append_change(struct node *node)
{
    struct node_upgrade *u = node->upgrade;
    struct log_point at = u->halted_at;
    log_position from = at.position != 0 ? at.position : node_record(node)->active_from;
    snprintf(u->result.text, sizeof u->result.text, "waiting for the other members");
    if (!node_reports_majority(node, report_passed_dry_run)) return; /* U2 */
    if (at.index != 0 && !upgrade_may_pass_halt(node)) return;
    /* The version before must have started here, or a fault of that version would be blamed on this one. */
    if (at.index == 0 && node_machine_status(node)->applied_index < node_machine_change_index(node)) return;
    if (u->replays) {
        if (node_proposals_clear(node) != 0 || node_dry_run_compared(node) < raft_last_index(node->raft)) return;
        at = (struct log_point){1, 0};
        from = 1;
    }
    if (node_append_version_change(node, MACHINE_CHANGE_VERSION, node_dry_run_version(node), at, from) != 0) return;
    node_dry_run_end(node);
    u->index = raft_last_index(node->raft);
    u->step = UPGRADE_SWITCH;
}

static void upgrade_switch(struct node *node)
{
    struct node_upgrade *u = node->upgrade;
    const struct machine_record *record = node_record(node);
    const struct machine_halt *halt = node_machine_halt(node);
    snprintf(u->result.text, sizeof u->result.text, "switching to the new version%s%s", halt->at.index != 0 ? ": " : "",
             halt->at.index != 0 ? halt->why : "");
    if (node->effects.commit < u->index) return;
    if (version_same(&record->active.id, &u->request.id)) {
        if (node_machine_status(node)->applied_index >= record->active_index)
            upgrade_end(node, 0, "%s %s (%.12s) %sactive from position %" PRIu64 " on", node->options.plugin->name,
                        record->active.text, version_hex(&record->active.id).text,
                        u->tried[0] != 0 ? u->tried : "is already ", record->active_from);
        else if (raft_is_leader(node->raft) && upgrade_is_blocked(node))
            upgrade_wait(node); /* a second machine change lets the version begin at that command */
        else if (halt->at.index != 0 && !raft_is_leader(node->raft))
            upgrade_end(node, LOCKSTEP_EUNAVAILABLE, "the machine is halted here, so the next leader tells the result");
    } else if (record->active_index <= u->index) {
        upgrade_end(node, LOCKSTEP_EUNAVAILABLE, "leadership changed before the upgrade was committed");
    } else if (record->newest.kind == MACHINE_CHANGE_ROLLBACK) {
        upgrade_end(node, LOCKSTEP_EINVAL,
                    "the new version passed its dry run but then started on no member, so %s %s goes on: %s",
                    node->options.plugin->name, record->active.text, halt->why);
    } else {
        upgrade_end(node, LOCKSTEP_EINVAL,
                    "another version has become active meanwhile; look at `lockstep machine versions`");
    }
}

static bool upgrade_configured_is_active(const struct node *node)
{
    return version_same(&node->options.plugin->file.id, &node_configuration(node)->configuration.machine.active.id);
}

/* The first member that is not known to have this node's configured file; NULL = all have it. A silent member no longer
 * counts when the log names that file, so that a new leader can report the result of an upgrade. */
static const struct configuration_member *upgrade_member_without_file(const struct node *node)
{
    const struct configuration *c = &node_configuration(node)->configuration;
    for (uint32_t i = 0; i < c->member_count; i++) {
        const struct report *report = node_report_of(node, c->members[i].id);
        if (report != NULL ? !version_same(&report->configured, &node->options.plugin->file.id)
                           : !upgrade_configured_is_active(node))
            return &c->members[i];
    }
    return NULL;
}

/* Whether the machine is in a condition that says how an upgrade must be made. */
static bool upgrade_may_begin(const struct node *node)
{
    const struct runner_status *status = node_machine_status(node);
    return raft_is_leader(node->raft) && !node_machine_change_is_pending(node) &&
           raft_term_at(node->raft, node->effects.commit) == raft_current_term(node->raft) &&
           (node_machine_halt(node)->at.index != 0 ||
            (status->started && status->applied_index >= node_machine_change_index(node) && !node_machine_fails(node)));
}

void node_upgrade_step(struct node *node)
{
    struct node_upgrade *u = node->upgrade;
    if (node_upgrade_has_priority(node) && (!raft_is_leader(node->raft) || raft_current_term(node->raft) != u->term))
        upgrade_end(node, LOCKSTEP_EUNAVAILABLE, "the leader has changed during the dry run");
    bool has_moved = log_point_compare(u->halted_at, node_machine_halt(node)->at) != 0;
    u->halted_at = node_machine_halt(node)->at;
    if (upgrade_is_in_dry_run(u)) {
        if (u->replays && (has_moved || !upgrade_may_begin(node)))
            upgrade_wait(node); /* a comparison must end where the machine is halted */
        else if (node_dry_run_report(node)->state == DRY_RUN_FAILED)
            upgrade_end(node, LOCKSTEP_EINVAL, "the dry run failed on %s, so nothing has changed: %s",
                        node->identity.name, node_dry_run_report(node)->why);
    }
    if (u->step == UPGRADE_WAIT && upgrade_may_begin(node)) upgrade_begin(node, &u->request);
    if (u->step == UPGRADE_DRY_RUN && node_dry_run_report(node)->state == DRY_RUN_PASSED) upgrade_collect(node);
    if (u->step == UPGRADE_APPEND) upgrade_append_change(node);
    if (u->step == UPGRADE_SWITCH) upgrade_switch(node);
    node->holds_commands = u->step == UPGRADE_APPEND && u->replays;
}

/* X5: a confirmation is about the place where the machine is halted when it comes, however often it is repeated. */
static void upgrade_take(struct node *node, const struct node_machine_request *request)
{
    struct node_upgrade *u = node->upgrade;
    if (!u->request.confirmed || u->request.ticket != request->ticket) u->confirmed_at = node_machine_halt(node)->at;
    u->request = *request;
}

void node_upgrade_request(struct node *node, struct node_machine_request request, struct node_machine_result *ret)
{
    struct node_upgrade *u = node->upgrade;
    bool is_configured = request.action == NODE_MACHINE_CONFIGURED;
    const struct configuration_member *other = is_configured ? upgrade_member_without_file(node) : NULL;
    if (is_configured) request.id = node->options.plugin->file.id;
    bool is_same = version_same(&u->request.id, &request.id);
    if (is_same && u->step != UPGRADE_NONE) upgrade_take(node, &request);
    if (is_same && u->request.ticket == request.ticket && u->result.error != LOCKSTEP_EUNAVAILABLE) {
        *ret = u->result;
    } else if (!raft_is_leader(node->raft)) {
        ret->error = node->leader != 0 ? LOCKSTEP_ENOTLEADER : LOCKSTEP_EUNAVAILABLE;
    } else if (node_upgrade_has_priority(node)) {
        ret->error = LOCKSTEP_EINVAL;
        snprintf(ret->text, sizeof ret->text, "an upgrade to %.12s is under way; wait for its end",
                 version_hex(&u->request.id).text);
    } else if (other != NULL) {
        ret->error = node_report_is_awaited(node, other->id) ? 0 : LOCKSTEP_EINVAL;
        snprintf(ret->text, sizeof ret->text,
                 "%s does not report the configured file of %s, %.12s; start all members with one file", other->name,
                 node->identity.name, version_hex(&request.id).text);
    } else if (!is_configured && !node_version_is_stored(node, &request.id) &&
               !version_same(&request.id, &node_record(node)->previous.id)) {
        ret->error = LOCKSTEP_ENOTFOUND; /* the dry run can fetch the previous version, which the members keep (U2) */
    } else {
        upgrade_take(node, &request);
        upgrade_wait(node);
    }
}

static void upgrade_status(const struct node *node, struct node_status *ret)
{
    if (!node_is_operational(node)) return;
    if (node_format_level(node) < node->options.format_level_max && raft_is_leader(node->raft))
        node_warn(ret, PROBLEM_UPGRADE_WAITS,
                  "the cluster writes format level %u; when all members run this build for good, run `lockstep cluster "
                  "finalize-upgrade`",
                  node_format_level(node));
    ret->may_upgrade = !upgrade_configured_is_active(node) && upgrade_member_without_file(node) == NULL;
}

const struct node_part node_upgrade_part = {.state = NODE_STATE(upgrade), .status = upgrade_status};
