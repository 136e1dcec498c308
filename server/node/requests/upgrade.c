/* SPDX-License-Identifier: Apache-2.0 */
/* upgrade.c - the leader makes another version the active version.
 *
 *   the operator asks ──> DRY_RUN on every member that is heard (U2, U6)
 *       ──> append the machine-change entry ──> SWITCH: wait until the version runs here, or was rolled back
 *
 * The new version counts from its machine-change entry on. If the machine is halted, it counts from that place (X5).
 * The leader skips no command meanwhile, so a version that fails under load is halted at one command and stays there.
 * Until that entry is in the log nothing has changed, so an upgrade may be given up at any step. */
#include <ctype.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/crc32c.h"
#include "base/text.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/versions.h"
#include "server/node/requests/requests.h"

#define UPGRADE_JOIN_NS           (5000 * NODE_MS) /* a member that hears the leader begins the dry run within this time */
#define UPGRADE_CHECK_PRIORITY_NS (2000 * NODE_MS) /* a longer check of the rows does not delay skips */
#define UPGRADE_TICK_NS           (5000 * NODE_MS) /* the longest wait for a tick that renews the time */
#define UPGRADE_NOTABLE_PAUSE_NS  (1000 * NODE_MS)

enum upgrade_step { UPGRADE_NONE, UPGRADE_WAIT, UPGRADE_DRY_RUN, UPGRADE_SWITCH };

struct node_upgrade {
    enum upgrade_step step;
    struct node_machine_request request;
    struct node_machine_result result;
    raft_term term;
    uint64_t began_ns;
    struct log_point confirmed_at;  /* where the machine was halted when the operator confirmed */
    raft_index index;               /* of the machine change, in step SWITCH */
    struct dry_run_scope scope;     /* a request that joins this dry run starts it again if it wants a smaller scope */
    uint64_t tick_wanted_ns;        /* since when this step has waited for a recent time; 0 = it has not */
    bool has_used_configured;       /* the configured file has been the active version since this node started */
    char tried[NODE_WHY_BYTES_MAX]; /* the result of the dry run, as the beginning of a sentence */
    char warning[5120]; /* further lines, about the findings and the first member with a warning; valid with `tried` */
    uint64_t pause_ns, switch_pause_ns; /* as in struct dry_run_details */
};

static bool upgrade_is_preparing(const struct requests *requests)
{
    return requests->upgrade->step == UPGRADE_WAIT || requests->upgrade->step == UPGRADE_DRY_RUN;
}

/* Checking the rows can take minutes, and a faulty command must not halt the cluster for that long. */
bool node_upgrade_has_priority(const struct requests *requests)
{
    return upgrade_is_preparing(requests) &&
           node_dry_run_details(&requests->apply)->checking_ns < UPGRADE_CHECK_PRIORITY_NS;
}

/* Whether an earlier version is halted at a command, and so never reaches the place where the active version begins. */
static bool upgrade_is_blocked(const struct requests *requests)
{
    const struct machine_halt *halt = &requests->machine->halt;
    return halt->at.index != 0 && halt->fault.call == CALL_APPLY && !node_machine_change_is_pending(&requests->apply) &&
           !version_same(&halt->version.id, &node_record(&requests->apply)->active.id);
}

int node_machine_change_begin(struct requests *requests, enum machine_change_kind kind, struct log_point at,
                              struct configuration *ret)
{
    if (node_machine_change_is_pending(&requests->apply)) return LOCKSTEP_EUNAVAILABLE;

    int rc = node_configuration_prepare(requests, ret);
    if (rc != 0) return rc;

    /* No entry is open now, so the caller's configuration will be the next entry. */
    raft_index index = ring_last(requests->ring).index + 1;
    if (at.index == 0) at.index = index;
    ret->machine.newest = (struct machine_change){.kind = kind,
                                                  .has_gone_back = ret->machine.newest.has_gone_back,
                                                  .index = index,
                                                  .previous = node_machine_change_index(&requests->apply),
                                                  .at = at};
    node_wake(requests, NODE_LOOP);
    return 0;
}

int node_append_version_change(struct requests *requests, enum machine_change_kind kind, struct machine_version version,
                               struct log_point at, log_position from)
{
    struct configuration next;
    struct machine_record *record = &next.machine;
    int rc = node_machine_change_begin(requests, kind, at, &next);
    if (rc != 0) return rc;

    const bool goes_back = kind == MACHINE_CHANGE_VERSION && node_version_is_rollback(&requests->apply, &version.id);
    record->newest.has_gone_back = goes_back && configuration_can_record_direction(&next);

    /* `previous` is the target of a rollback, so it must be a version that has actually run. The active version has
     * not if it begins after the halting command, or is being replaced at its very first command. */
    const struct machine_halt *halt = &requests->machine->halt;
    if (halt->at.index != 0 && halt->fault.call == CALL_APPLY)
        record->previous = halt->version;
    else if (!node_upgrade_begins_at(&requests->apply, at))
        record->previous = record->active;

    record->active = version;
    record->active_index = record->newest.index;
    record->active_from = at.index != 0 ? from : ring_last(requests->ring).next_position;
    return node_propose_configuration(requests, &next);
}

/* Puts the upgrade into its first step, in which it waits for upgrade_may_begin(). */
static void upgrade_wait(struct requests *requests)
{
    struct node_upgrade *u = requests->upgrade;
    if (u->step == UPGRADE_DRY_RUN) node_dry_run_end(&requests->apply);
    u->step = UPGRADE_WAIT;
    u->term = raft_current_term(requests->raft);
    u->tick_wanted_ns = 0;
    u->result = (struct node_machine_result){.text = "waiting for the leader's machine to start"};
}

/* Ends the upgrade, and keeps the result for the operator's next poll. */
__attribute__((format(printf, 3, 4))) static void upgrade_end(struct requests *requests, int error, const char *format,
                                                              ...)
{
    struct node_upgrade *u = requests->upgrade;
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(u->result.text, sizeof u->result.text, format, arguments);
    va_end(arguments);

    u->result.error = error;
    u->result.done = error == 0;

    if (u->step == UPGRADE_DRY_RUN) node_dry_run_end(&requests->apply);
    u->step = UPGRADE_NONE;
    node_log(requests, error == 0 ? NODE_LOG_INFO : NODE_LOG_WARN, "upgrade to %.12s: %s",
             version_hex(&u->request.id).text, u->result.text);
}

/* A conversion sees the time of the newest command, which is old in an idle cluster. So a tick precedes both the dry run
 * and the switch (U17). A halted state machine would not reach that tick, and a slow one must not block its own fix. */
static bool upgrade_awaits_time(struct requests *requests)
{
    struct node_upgrade *u = requests->upgrade;
    if (node_machine_fails(&requests->apply) || requests->machine->halt.at.index != 0) return false;
    if (u->tick_wanted_ns != 0 && requests->now_ns - u->tick_wanted_ns > UPGRADE_TICK_NS) return false;

    const bool is_old = node_ticks_renew_time(requests);
    if (!is_old)
        u->tick_wanted_ns = 0;
    else if (u->tick_wanted_ns == 0)
        u->tick_wanted_ns = requests->now_ns;
    return is_old;
}

/* An urgent upgrade skips the examination only if no finding could stop it. */
static struct dry_run_scope upgrade_scope(const struct node_machine_request *request)
{
    const bool may_stop = request->stops_for_risks || request->stops_for_drawbacks;
    return (struct dry_run_scope){.checks_work = !request->is_forced, .examines = !request->is_forced || may_stop};
}

/* Whether the log names this version already, for example because an earlier leader began the upgrade. */
static bool upgrade_is_logged(const struct requests *requests, const struct version_id *id)
{
    const struct machine_record *newest = &node_configuration_latest(&requests->replication)->configuration.machine;
    return version_same(&newest->active.id, id) && !upgrade_is_blocked(requests);
}

/* A rollback may be urgent, so it stops only if data would be misread or lost. */
static bool upgrade_is_rollback(const struct requests *requests)
{
    return node_version_is_rollback(&requests->apply, &requests->upgrade->request.id);
}

/* Ends the upgrade if its dry run alone would pause commands for too long, and returns whether it has. */
static bool upgrade_stop_before_dry_run(struct requests *requests)
{
    struct node_upgrade *u = requests->upgrade;
    const uint64_t pause_ms = node_dry_run_expected_pause_ns(&requests->apply) / NODE_MS;
    if (u->request.pause_ms_max == 0 || pause_ms <= u->request.pause_ms_max || upgrade_is_rollback(requests))
        return false;

    u->result.pause_ms = 2 * pause_ms;
    u->result.needs_confirmation = true;
    upgrade_end(requests, LOCKSTEP_EINVAL,
                "this upgrade pauses all commands twice: for about %.1f s for the snapshot of its dry run, and at "
                "least as long while the new version takes over",
                (double)pause_ms / 1000);
    return true;
}

static void upgrade_begin(struct requests *requests, const struct node_machine_request *request)
{
    struct node_upgrade *u = requests->upgrade;
    lk_assert(u->step == UPGRADE_WAIT);

    const bool is_logged = upgrade_is_logged(requests, &request->id);
    if (!is_logged && upgrade_awaits_time(requests)) return;

    const struct machine_record *newest = &node_configuration_latest(&requests->replication)->configuration.machine;
    *u = (struct node_upgrade){.step = UPGRADE_SWITCH,
                               .request = *request,
                               .began_ns = requests->now_ns,
                               .term = raft_current_term(requests->raft),
                               .confirmed_at = u->confirmed_at,
                               .has_used_configured = u->has_used_configured,
                               .index = newest->active_index};

    if (is_logged) return; /* just await the result */
    if (upgrade_stop_before_dry_run(requests)) return;

    u->step = UPGRADE_DRY_RUN;
    u->scope = upgrade_scope(request);
    node_dry_run_begin(&requests->apply, &request->id, u->scope);
}

static double upgrade_pause_seconds(const struct node_upgrade *u)
{
    return (double)u->pause_ns / (1000 * NODE_MS);
}

/* A Bloom filter of the lines. The dry run is repeated after a confirmation, and the state has changed by then. So numbers
 * and the examples in parentheses do not count. */
static uint64_t upgrade_summarize_risks(const char *lines)
{
    uint64_t bits = 0;
    for (const char *at = lines; *at == '\n';) {
        uint32_t hash = 0;
        bool is_example = false;
        for (at++; *at != 0 && *at != '\n'; at++) {
            if (*at == '(' || *at == ')') is_example = *at == '(';
            const bool is_in_name =
                isalpha((unsigned char)*at) || (isdigit((unsigned char)*at) && isalpha((unsigned char)at[-1]));
            if (!is_example && is_in_name) hash = 31 * hash + (unsigned char)*at;
        }

        hash = crc32c(&hash, sizeof hash);
        for (int i = 0; i < 3; i++) bits |= UINT64_C(1) << (hash >> 6 * i & 63);
    }
    return bits;
}

/* Ends the upgrade if the pause or a finding needs confirmation, and returns whether it has. One plan has all of them,
 * so the operator is asked only once. */
static bool upgrade_stop_for_confirmation(struct requests *requests)
{
    struct node_upgrade *u = requests->upgrade;
    const struct dry_run_details *details = node_dry_run_details(&requests->apply);
    char plan[sizeof u->warning] = "";

    /* While the state machine is halted, commands wait anyway. */
    const bool is_rollback = upgrade_is_rollback(requests);
    const bool is_limited = u->request.pause_ms_max != 0 && !is_rollback && requests->machine->halt.at.index == 0;
    if (is_limited && u->pause_ns / NODE_MS > u->request.pause_ms_max) {
        u->result.pause_ms = u->pause_ns / NODE_MS;
        text_append(
            plan, sizeof plan,
            "\nthis upgrade pauses all commands for about %.1f s, while the new version loads and converts the state",
            upgrade_pause_seconds(u));
    }

    u->result.risks = upgrade_summarize_risks(details->risks);
    u->result.has_risks = u->request.stops_for_risks && (u->result.risks & ~u->request.accepted_risks) != 0;
    u->result.has_drawbacks =
        u->request.stops_for_drawbacks && details->drawbacks[0] != 0 && (!is_rollback || u->result.has_risks);
    text_append(plan, sizeof plan, "%s%s", u->result.has_risks ? details->risks : "",
                u->result.has_drawbacks ? details->drawbacks : "");
    if (plan[0] == 0) return false;

    u->result.needs_confirmation = true;
    upgrade_end(requests, LOCKSTEP_EINVAL, "%s%s", plan + strlen("\n"), details->notes);
    return true;
}

/* Describes the progress of the leader's own dry run. Asks for a confirmation as early as possible, so that the operator
 * does not wait twice for the check of the rows. */
static void upgrade_follow_dry_run(struct requests *requests)
{
    struct node_upgrade *u = requests->upgrade;
    const struct dry_run_details *details = node_dry_run_details(&requests->apply);
    u->pause_ns = details->pause_ns;
    u->switch_pause_ns = details->switch_pause_ns;
    if (details->is_examined && upgrade_stop_for_confirmation(requests)) return;

    if (details->is_counting) {
        snprintf(u->result.text, sizeof u->result.text, "dry run on %s: counting the rows before and after the upgrade",
                 requests->identity.name);
    } else if (details->is_going_back) {
        snprintf(u->result.text, sizeof u->result.text, "dry run on %s: trying the way back to the active version",
                 requests->identity.name);
    } else if (details->is_comparing && details->checked_rows == details->check_total) {
        snprintf(u->result.text, sizeof u->result.text,
                 "dry run on %s: looking for rows that the new version would misread", requests->identity.name);
    } else if (details->check_total > 0) {
        snprintf(u->result.text, sizeof u->result.text, "dry run on %s: checked %s of %s rows", requests->identity.name,
                 text_write_count(details->checked_rows).text, text_write_count(details->check_total).text);
    } else {
        snprintf(u->result.text, sizeof u->result.text,
                 "dry run on %s: the new version loads and converts a copy of the state", requests->identity.name);
    }
}

static bool report_passed_dry_run(const void *context, const struct report *report)
{
    const struct requests *requests = context;
    return report->dry_run.number == node_dry_run_report(&requests->apply)->number &&
           report->dry_run.state == DRY_RUN_PASSED;
}

/* Whether the member is halted before the place at which this replica is. Its fault is then its own, such as a corrupt
 * SSTable. It needs a healthy donor, so it must not prevent the upgrade that would produce one. */
static bool report_is_halted_earlier(const struct requests *requests, const struct report *report)
{
    return report->halted_at.index != 0 && report->halted_at.index < requests->machine->halt.at.index;
}

/* Returns whether the dry run has passed on every member that takes part, and summarizes the results in u->tried.
 * Ends the upgrade if the dry run has failed on any member. Members that do not report are not waited for. */
static bool upgrade_collect(struct requests *requests)
{
    struct node_upgrade *u = requests->upgrade;
    const struct configuration *c = &node_configuration_latest(&requests->replication)->configuration;
    const struct dry_run_report *own = node_dry_run_report(&requests->apply);
    uint64_t start_ns = 0, resident_bytes = 0;
    char names[512] = "";
    u->warning[0] = 0;

    for (const struct configuration_member *member = c->members; member < c->members + c->member_count; member++) {
        const struct report *report = node_report_of(&requests->apply, member->id);
        if (report == NULL || report_is_halted_earlier(requests, report)) continue;

        /* Over a link that works one way, a member reports but never learns of the dry run. */
        if (report->dry_run.number != own->number && requests->now_ns - u->began_ns > UPGRADE_JOIN_NS) continue;

        if (report->dry_run.number == own->number && report->dry_run.state == DRY_RUN_FAILED) {
            upgrade_end(requests, LOCKSTEP_EINVAL, "the dry run failed on %s, so nothing has changed: %s", member->name,
                        report->dry_run.why);
            return false;
        }

        snprintf(u->result.text, sizeof u->result.text, "trying the new version on %s", member->name);
        if (!report_passed_dry_run(requests, report)) return false;

        text_append(names, sizeof names, "%s%s", names[0] != 0 ? ", " : "", member->name);
        if (u->warning[0] == 0 && report->dry_run.why[0] != 0)
            text_append(u->warning, sizeof u->warning, "\nwarning: on %s, %s", member->name, report->dry_run.why);
        if (start_ns < report->dry_run.start_ns) start_ns = report->dry_run.start_ns;
        if (resident_bytes < report->dry_run.resident_bytes) resident_bytes = report->dry_run.resident_bytes;
    }

    const struct dry_run_details *details = node_dry_run_details(&requests->apply);
    text_append(u->warning, sizeof u->warning, "%s%s%s", details->risks, details->drawbacks, details->notes);
    if (!u->scope.examines)
        text_append(u->warning, sizeof u->warning,
                    "\nwarning: this forced upgrade has neither compared the rows nor tried the way back");
    if (details->warning[0] != 0) text_append(u->warning, sizeof u->warning, "\nwarning: %s", details->warning);
    if (details->misses_recent_work)
        text_append(u->warning, sizeof u->warning,
                    "\nwarning: the dry run could not check the timers, jobs and rows that are newer than the last "
                    "snapshot; make sure that the new version reads them correctly, and watch `lockstep status` for "
                    "dead letters");

    snprintf(u->tried, sizeof u->tried,
             "starts on %s in %" PRIu64 " ms with %" PRIu64 " MiB of memory, from %" PRIu64 " KiB of state; ", names,
             start_ns / NODE_MS, (resident_bytes + (1 << 20) - 1) >> 20, (own->state_bytes + 1023) >> 10);
    if (u->pause_ns >= UPGRADE_NOTABLE_PAUSE_NS)
        text_append(u->tried, sizeof u->tried, "pauses commands for about %.1f s; ", upgrade_pause_seconds(u));
    return true;
}

/* Whether the new version may take over at `at`, where the state machine is halted. That reinterprets committed
 * commands, so like a skip it needs either the members' promises or the operator's confirmation (X5). If waiting
 * cannot help, this also ends the upgrade with an error. */
static bool upgrade_may_pass_halt(struct requests *requests, struct log_point at)
{
    const char *why;
    enum skip_safety safety = node_skip_safety(requests, &why);

    /* Another member has got past the halt, and this node is about to copy its state. */
    if (node_member_past(&requests->apply, at) != 0) return false;

    bool is_confirmed =
        requests->upgrade->request.confirmed && log_point_compare(requests->upgrade->confirmed_at, at) == 0;
    if (safety == SKIP_SAFE || (safety == SKIP_IN_DOUBT && is_confirmed)) return true;

    requests->upgrade->result.needs_confirmation = safety == SKIP_IN_DOUBT;
    if (safety == SKIP_IN_DOUBT)
        upgrade_end(requests, LOCKSTEP_EINVAL,
                    "the new version would apply the log from entry %" PRIu64
                    " on, and a client may have seen results from there: %s",
                    at.index, why);
    if (safety == SKIP_NOT_NEEDED && !node_machine_change_is_pending(&requests->apply))
        upgrade_end(requests, LOCKSTEP_EINVAL,
                    "the active version cannot hand its state over: %s; if the new file gives the same answers, start "
                    "the nodes with it and --substitute-for %.12s",
                    requests->machine->halt.why, version_hex(&requests->machine->halt.version.id).text);
    return false;
}

/* The caller may have asked a fenced shard, or a node whose state machine is halted or had not started yet. */
static bool upgrade_leaves_shards_out(const struct requests *requests)
{
    return requests->machine->is_shard && !requests->upgrade->request.is_of_shard;
}

/* The dry run has passed. Appends the change when that is safe; otherwise the next iteration tries again. */
static void upgrade_append_change(struct requests *requests)
{
    struct node_upgrade *u = requests->upgrade;
    lk_assert(u->step == UPGRADE_DRY_RUN);

    struct log_point at = requests->machine->halt.at;
    log_position from = at.position != 0 ? at.position : node_record(&requests->apply)->active_from;
    snprintf(u->result.text, sizeof u->result.text, "waiting for the other members");

    /* A majority must have stored the plugin before the log names it, or the plugin could be lost (U2). */
    if (!node_reports_majority(&requests->apply, report_passed_dry_run, requests)) return;

    /* A halted shard can name the other shards only after its repair. */
    if (at.index == 0 && upgrade_leaves_shards_out(requests)) {
        upgrade_end(requests, LOCKSTEP_EINVAL,
                    "this cluster is a shard, but has not named the other shards, so nothing has changed; repeat the "
                    "command when it serves, or give --shard N to upgrade it alone");
        return;
    }

    if (u->request.is_dry_run) {
        upgrade_end(requests, 0, "%s %s (%.12s) %snothing has changed yet%s", requests->options.plugin->name,
                    node_dry_run_version(&requests->apply).text, version_hex(&u->request.id).text, u->tried,
                    u->warning);
        return;
    }

    if (at.index != 0 && !upgrade_may_pass_halt(requests, at)) return;

    /* The version before must have started here, or a fault of that version would be blamed on this one. */
    if (at.index == 0 &&
        node_machine_status(&requests->apply)->applied_index < node_machine_change_index(&requests->apply))
        return;

    if (upgrade_awaits_time(requests)) return;

    if (node_append_version_change(requests, MACHINE_CHANGE_VERSION, node_dry_run_version(&requests->apply), at,
                                   from) != 0)
        return;

    node_dry_run_end(&requests->apply);
    u->index = raft_last_index(requests->raft);
    u->step = UPGRADE_SWITCH;
}

static bool report_shares_halt(const void *context, const struct report *report)
{
    const struct requests *requests = context;
    return report->change_index == node_machine_change_index(&requests->apply) &&
           log_point_compare(report->halted_at, requests->machine->halt.at) == 0;
}

/* Whether the active version is halted on a majority, and no skip, rollback or state transfer will follow
 * automatically. */
static bool upgrade_needs_operator(struct requests *requests)
{
    const struct machine_halt *halt = &requests->machine->halt;
    if (halt->at.index == 0 || !version_same(&halt->version.id, &node_record(&requests->apply)->active.id))
        return false;

    const char *why;
    const enum skip_safety safety = node_skip_safety(requests, &why);
    const bool is_undecided = safety == SKIP_IN_DOUBT || (safety == SKIP_SAFE && requests->options.stops_on_fault);
    return is_undecided && node_reports_majority(&requests->apply, report_shares_halt, requests) &&
           node_member_past(&requests->apply, halt->at) == 0;
}

/* Waits for the outcome of the appended change. This continues after a loss of leadership. */
static void upgrade_switch(struct requests *requests)
{
    struct node_upgrade *u = requests->upgrade;
    const struct machine_record *record = node_record(&requests->apply);
    const struct machine_halt *halt = &requests->machine->halt;
    const bool is_partial = upgrade_leaves_shards_out(requests);
    snprintf(u->result.text, sizeof u->result.text, "switching to the new version%s%s", halt->at.index != 0 ? ": " : "",
             halt->at.index != 0 ? halt->why : "");
    if (halt->at.index == 0 && u->switch_pause_ns >= UPGRADE_NOTABLE_PAUSE_NS)
        text_append(u->result.text, sizeof u->result.text, ", which pauses commands for about %.1f s",
                    (double)u->switch_pause_ns / (1000 * NODE_MS));
    if (requests->effects.commit < u->index) return;

    u->result.index = record->active_index;
    if (version_same(&record->active.id, &u->request.id)) {
        if (node_machine_status(&requests->apply)->applied_index >= record->active_index)
            upgrade_end(requests, is_partial ? LOCKSTEP_EINVAL : 0,
                        "%s %s (%.12s) %sactive from position %" PRIu64 " on%s%s", requests->options.plugin->name,
                        record->active.text, version_hex(&record->active.id).text,
                        u->tried[0] != 0 ? u->tried : "is already ", record->active_from,
                        is_partial ? ", in this shard only; repeat the command for the other shards" : "",
                        u->tried[0] != 0 ? u->warning : "");
        else if (raft_is_leader(requests->raft) && upgrade_is_blocked(requests))
            upgrade_wait(requests); /* a second machine change lets the version begin at that command */
        else if (upgrade_needs_operator(requests))
            upgrade_end(requests, LOCKSTEP_EINVAL,
                        "the new version is now active, but is halted: %s; upgrade again, or see `lockstep status`",
                        halt->why);
        else if (halt->at.index != 0 && !raft_is_leader(requests->raft))
            upgrade_end(requests, LOCKSTEP_EUNAVAILABLE,
                        "the state machine is halted here, so the next leader reports the result");
    } else if (record->active_index <= u->index) {
        upgrade_end(requests, LOCKSTEP_EUNAVAILABLE, "leadership changed before the upgrade was committed");
    } else if (record->newest.kind == MACHINE_CHANGE_ROLLBACK) {
        upgrade_end(requests, LOCKSTEP_EINVAL,
                    "the new version passed its dry run but then started on no member, so %s %s remains active: %s",
                    requests->options.plugin->name, record->active.text, halt->why);
    } else {
        upgrade_end(requests, LOCKSTEP_EINVAL,
                    "another version has become active meanwhile; look at `lockstep machine versions`");
    }
}

static bool upgrade_configured_is_active(const struct requests *requests)
{
    return version_same(&requests->options.plugin->file.id,
                        &node_configuration_latest(&requests->replication)->configuration.machine.active.id);
}

/* The first member that is not known to have this node's configured file; NULL = all have it. A silent member no longer
 * counts when the log names that file, so that a new leader can report the result of an upgrade. */
static const struct configuration_member *upgrade_member_without_file(const struct requests *requests)
{
    const struct configuration *c = &node_configuration_latest(&requests->replication)->configuration;
    for (uint32_t i = 0; i < c->member_count; i++) {
        const struct report *report = node_report_of(&requests->apply, c->members[i].id);
        bool has_file = report != NULL ? version_same(&report->configured, &requests->options.plugin->file.id)
                                       : upgrade_configured_is_active(requests);
        if (!has_file) return &c->members[i];
    }
    return NULL;
}

/* Whether the state machine is clearly either halted or healthy. That decides where the new version begins. */
static bool upgrade_may_begin(const struct requests *requests)
{
    if (!raft_is_leader(requests->raft) || node_machine_change_is_pending(&requests->apply)) return false;
    if (raft_term_at(requests->raft, requests->effects.commit) != raft_current_term(requests->raft)) return false;
    if (requests->machine->halt.at.index != 0) return true;

    const struct runner_status *status = node_machine_status(&requests->apply);
    return status->started && status->applied_index >= node_machine_change_index(&requests->apply) &&
           !node_machine_fails(&requests->apply);
}

/* The leader's own dry run has failed. If the plugin is missing or corrupt here and no member has supplied it, the
 * caller may still have it, and is asked to upload it. */
static void upgrade_fail_dry_run(struct requests *requests)
{
    const struct node_machine_request *request = &requests->upgrade->request;
    const bool needs_file =
        request->action == NODE_MACHINE_UPGRADE && !node_version_is_stored(&requests->apply, &request->id);
    upgrade_end(requests, needs_file ? LOCKSTEP_ENOTFOUND : LOCKSTEP_EINVAL,
                "the dry run failed on %s, so nothing has changed: %s", requests->identity.name,
                node_dry_run_details(&requests->apply)->why);
}

void node_upgrade_step(struct requests *requests)
{
    struct node_upgrade *u = requests->upgrade;
    if (upgrade_is_preparing(requests) &&
        (!raft_is_leader(requests->raft) || raft_current_term(requests->raft) != u->term))
        upgrade_end(requests, LOCKSTEP_EUNAVAILABLE, "the leader has changed during the dry run");
    if (u->step == UPGRADE_DRY_RUN && node_dry_run_report(&requests->apply)->state == DRY_RUN_FAILED)
        upgrade_fail_dry_run(requests);

    if (u->step == UPGRADE_WAIT && upgrade_may_begin(requests)) upgrade_begin(requests, &u->request);
    if (u->step == UPGRADE_DRY_RUN) upgrade_follow_dry_run(requests);
    if (u->step == UPGRADE_DRY_RUN && node_dry_run_report(&requests->apply)->state == DRY_RUN_PASSED &&
        upgrade_collect(requests))
        upgrade_append_change(requests);
    if (u->step == UPGRADE_SWITCH) upgrade_switch(requests);

    if (node_is_operational(requests)) u->has_used_configured |= upgrade_configured_is_active(requests);
}

/* Adopts a request. A confirmation covers only the place where the state machine was halted when it first arrived,
 * even if the request is repeated after a halt elsewhere (X5). */
static void upgrade_take(struct requests *requests, const struct node_machine_request *request)
{
    struct node_upgrade *u = requests->upgrade;
    if (!u->request.confirmed || u->request.ticket != request->ticket) u->confirmed_at = requests->machine->halt.at;
    u->request = *request;
}

/* Whether a request that joins the dry run is too urgent to wait for its work. */
static bool upgrade_wants_smaller_scope(const struct node_upgrade *u, const struct node_machine_request *request)
{
    const struct dry_run_scope wanted = upgrade_scope(request);
    return (u->scope.checks_work && !wanted.checks_work) || (u->scope.examines && !wanted.examines);
}

/* Whether the same request gets a new attempt instead of the last result. */
static bool upgrade_may_retry(const struct requests *requests)
{
    const struct node_upgrade *u = requests->upgrade;
    if (u->result.error == LOCKSTEP_ENOTFOUND) return node_version_is_stored(&requests->apply, &u->request.id);
    return u->result.error == LOCKSTEP_EUNAVAILABLE;
}

void node_upgrade_request(struct requests *requests, struct node_machine_request request,
                          struct node_machine_result *ret)
{
    struct node_upgrade *u = requests->upgrade;
    bool is_configured = request.action == NODE_MACHINE_CONFIGURED;
    const struct configuration_member *other = is_configured ? upgrade_member_without_file(requests) : NULL;
    if (is_configured) request.id = requests->options.plugin->file.id;

    /* A request for the version that is being installed joins that upgrade. A known ticket polls for the result. */
    bool is_same = version_same(&u->request.id, &request.id);
    if (is_same && u->step == UPGRADE_DRY_RUN && upgrade_wants_smaller_scope(u, &request)) upgrade_wait(requests);
    if (is_same && u->step != UPGRADE_NONE) upgrade_take(requests, &request);
    if (is_same && u->request.ticket == request.ticket && !upgrade_may_retry(requests)) {
        *ret = u->result;
    } else if (!raft_is_leader(requests->raft)) {
        ret->error = requests->leader != 0 ? LOCKSTEP_ENOTLEADER : LOCKSTEP_EUNAVAILABLE;
    } else if (upgrade_is_preparing(requests)) {
        ret->error =
            text_fail(LOCKSTEP_EINVAL, ret->text, sizeof ret->text,
                      "an upgrade to %.12s is in progress; wait for it to finish", version_hex(&u->request.id).text);
    } else if (other != NULL) {
        ret->error = node_report_is_awaited(&requests->apply, other->id) ? 0 : LOCKSTEP_EINVAL;
        snprintf(ret->text, sizeof ret->text,
                 "%s does not report the configured file of %s, %.12s; start all members with one file", other->name,
                 requests->identity.name, version_hex(&request.id).text);
    } else if (!is_configured && !node_version_is_stored(&requests->apply, &request.id) &&
               !version_same(&request.id, &node_record(&requests->apply)->previous.id)) {
        ret->error = LOCKSTEP_ENOTFOUND; /* the dry run can fetch the previous version, which the members keep (U2) */
    } else {
        upgrade_take(requests, &request);
        upgrade_wait(requests);
    }
}

static void upgrade_status(const struct requests *requests, struct node_status *ret)
{
    if (!node_is_operational(requests)) return;

    if (node_format_level(&requests->replication) < requests->options.build.levels.max &&
        raft_is_leader(requests->raft))
        node_warn_advising(ret, PROBLEM_UPGRADE_OPEN,
                           "when all members will stay on this build, run `lockstep cluster finalize-upgrade`",
                           "the cluster writes format level %u", node_format_level(&requests->replication));

    /* Do not suggest an upgrade to the configured plugin if the cluster has deliberately moved on from it. */
    bool is_rollback = requests->upgrade->has_used_configured ||
                       version_same(&requests->options.plugin->file.id, &node_record(&requests->apply)->previous.id);
    ret->may_upgrade =
        !is_rollback && !upgrade_configured_is_active(requests) && upgrade_member_without_file(requests) == NULL;
}

const struct requests_module node_upgrade_module = {NODE_STATE(upgrade), .status = upgrade_status};
