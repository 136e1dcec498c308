/* SPDX-License-Identifier: Apache-2.0 */
/* operator.c - the operator's requests about the state machine and the format level. Thread: loop.
 * The caller repeats a request until it is done. So skipping and finalizing keep no state: each call checks the log. */
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>

#include "base/text.h"
#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/snapshots.h"
#include "server/node/apply/versions.h"
#include "server/node/requests/requests.h"

/* End a request. Error 0 = done. */
__attribute__((format(printf, 3, 4))) static void request_end(struct node_machine_result *ret, int error,
                                                              const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(ret->text, sizeof ret->text, format, arguments);
    va_end(arguments);

    ret->error = error;
    ret->done = error == 0;
}

/* Whether this node leads and has no pending machine change. Otherwise the caller must ask the leader, or ask again. */
static bool request_may_change_machine(const struct requests *requests, struct node_machine_result *ret)
{
    if (!raft_is_leader(requests->raft))
        ret->error = requests->leader != 0 ? LOCKSTEP_ENOTLEADER : LOCKSTEP_EUNAVAILABLE;

    snprintf(ret->text, sizeof ret->text, "waiting for the other members");
    return ret->error == 0 && !node_machine_change_is_pending(&requests->apply);
}

/* Handles `machine skip`. A skip that could erase an acknowledged command needs the operator's confirmation (X5). */
static void request_skip(struct requests *requests, const struct node_machine_request *request,
                         struct node_machine_result *ret)
{
    const struct machine_record *record = node_record(&requests->apply);
    const struct machine_halt *halt = &requests->machine->halt;

    /* The request is done once the committed record lists the command. */
    for (unsigned i = 0; i < machine_record_skipped(record); i++)
        if (record->skipped[i].position == request->position)
            request_end(ret, 0, "%s", skipped_text(&record->skipped[i]).text);
    if (ret->done || !request_may_change_machine(requests, ret)) return;

    const char *why;
    enum skip_safety safety = node_skip_safety(requests, &why);
    if (halt->at.index == 0 || halt->at.position != request->position || halt->fault.call != CALL_APPLY) {
        request_end(ret, LOCKSTEP_EINVAL,
                    "the leader is not halted at command %" PRIu64
                    "; `lockstep status` says where a state machine is halted",
                    request->position);
    } else if (node_member_past(&requests->apply, halt->at) != 0) {
        request_end(ret, LOCKSTEP_EINVAL,
                    "another member has applied command %" PRIu64 "; wait until the others have taken its state",
                    request->position);
    } else if (halt->memory_fault != MEMORY_FAULT_NONE && !request->confirmed) {
        ret->needs_confirmation = true;
        request_end(ret, LOCKSTEP_EINVAL,
                    "the state machine has run out of memory, and more memory lets it continue without data loss; a "
                    "skip erases command %" PRIu64
                    " even if it was acknowledged, and helps only if that command allocates without bound",
                    request->position);
    } else if (safety == SKIP_IN_DOUBT && !request->confirmed) {
        ret->needs_confirmation = true;
        request_end(ret, LOCKSTEP_EINVAL,
                    "a client may have seen the result of command %" PRIu64
                    " and of later commands: %s; your confirmation "
                    "also covers the other commands up to position %" PRIu64 " that fail",
                    request->position, why, ring_last(requests->ring).next_position - 1);
    } else if (safety == SKIP_IN_DOUBT || safety == SKIP_SAFE) {
        (void)node_skip_halting_command(requests);
    }
}

/* The highest format level that any member supports. The leader may be the only member on the old build, and must
 * not report then that nothing is left to do. */
static uint32_t request_newest_level(const struct requests *requests, const struct configuration *c)
{
    uint32_t level = requests->options.build.levels.max;
    for (uint32_t i = 0; i < c->member_count; i++) {
        const struct report *report = node_report_of(&requests->apply, c->members[i].id);
        if (report != NULL && report->format_level > level) level = report->format_level;
    }
    return level;
}

/* Raises the format level, once every member is known to support the new level (U10). */
static void request_finalize_upgrade(struct requests *requests, const struct node_machine_request *request,
                                     bool members_change, struct node_machine_result *ret)
{
    const struct configuration *c = &node_configuration_latest(&requests->replication)->configuration;
    const uint32_t level = request_newest_level(requests, c);
    struct configuration next;

    if (requests->machine->is_shard && !request->is_of_shard)
        request_end(
            ret, LOCKSTEP_EINVAL,
            "this cluster is a shard, but has not named the other shards; repeat the command when it serves, or "
            "give --shard N to finalize it alone");
    else if (node_configuration_committed(&requests->replication)->configuration.format_level >= level)
        request_end(ret, 0, "the cluster writes format level %u", level);
    if (ret->error != 0 || ret->done || !request_may_change_machine(requests, ret)) return;
    if (c->format_level >= level) return; /* appended, but not committed yet */

    /* A node that is just joining has not been checked. */
    if (members_change) request_end(ret, LOCKSTEP_EINVAL, "a change of members is in progress; wait for it to finish");
    for (uint32_t i = 0; i < c->member_count && ret->error == 0; i++) {
        const struct report *report = node_report_of(&requests->apply, c->members[i].id);
        const char *name = c->members[i].name;
        const unsigned peer = node_peer_of(&requests->replication, c->members[i].id);
        struct problem_text move;
        if (node_report_is_awaited(&requests->apply, c->members[i].id)) return;

        /* A report outlives its process, which may have stopped in order to go back to the old release. */
        if (report == NULL ||
            (peer != requests->options.self && !node_peer_link(&requests->replication, peer).connected_in))
            request_end(ret, LOCKSTEP_EINVAL,
                        "%s does not answer; start it, or remove it with `lockstep member remove`", name);
        else if (report->format_level < level)
            request_end(ret, LOCKSTEP_EINVAL,
                        "%s runs a build that cannot read format level %u; restart it with lockstep %s", name, level,
                        format_release(level).text);
        else if (node_peer_advise_move(&requests->replication, peer, &move)) /* it would wait after a restart (I6) */
            request_end(ret, LOCKSTEP_EINVAL, "%s", move.line);
    }

    if (ret->error == 0 && request->is_dry_run) request_end(ret, 0, "all members read format level %u", level);
    if (ret->error != 0 || ret->done || node_configuration_prepare(requests, &next) != 0) return;

    next.format_level = level;
    if (next.key_retention_s == 0 && configuration_can_record_key_retention(&next))
        next.key_retention_s = KEY_RETENTION_S_INHERITED;

    /* A cluster that was restored from a backup of a lower level must still replace a predecessor at this one (I7). */
    if (next.incarnation > 1 && next.incarnation_ns == 0 && configuration_can_record_incarnation_time(&next))
        next.incarnation_ns = requests->env.wall_ns(requests->env.context);
    (void)node_propose_configuration(requests, &next);
}

/* Shows or changes for how long the cluster guarantees an ordinary idempotency key. */
static void request_key_retention(struct requests *requests, const struct node_machine_request *request,
                                  struct node_machine_result *ret)
{
    const struct configuration *committed = &node_configuration_committed(&requests->replication)->configuration;
    const struct configuration *latest = &node_configuration_latest(&requests->replication)->configuration;
    const uint64_t ns_min = LOCKSTEP_MILLISECONDS(latest->session_expiry_ms);
    const uint32_t wanted_s = request->key_retention_s;
    struct configuration next;
    if (!request_may_change_machine(requests, ret)) return;

    const bool is_settled = committed->key_retention_s == latest->key_retention_s;
    if (is_settled && (wanted_s == 0 || wanted_s == committed->key_retention_s))
        request_end(ret, 0, "idempotency keys are kept for at least %s",
                    text_write_duration(node_keys_retention_ns(requests)).text);
    else if (wanted_s != 0 && (LOCKSTEP_SECONDS(wanted_s) < ns_min || wanted_s > KEY_RETENTION_S_MAX))
        request_end(ret, LOCKSTEP_EINVAL, "the retention must be from %s to 1h; for longer, keep the id in your state",
                    text_write_duration(ns_min).text);
    else if (!configuration_can_record_key_retention(latest))
        request_end(ret, LOCKSTEP_EINVAL,
                    "the cluster's format level has no key retention; run `lockstep cluster finalize-upgrade` first");
    if (ret->done) ret->key_retention_s = (uint32_t)(node_keys_retention_ns(requests) / LOCKSTEP_SECONDS(1));
    if (ret->error != 0 || ret->done || !is_settled || node_configuration_prepare(requests, &next) != 0) return;

    next.key_retention_s = wanted_s;
    if (node_propose_configuration(requests, &next) == 0)
        node_log(requests, NODE_LOG_INFO, "%s sets the retention of idempotency keys to %s", request->client,
                 text_write_duration(LOCKSTEP_SECONDS(wanted_s)).text);
}

/* Advance a request as far as possible without blocking. If *ret is neither done nor an error, the caller asks
 * again. */
void requests_machine_request(struct requests *requests, const struct node_machine_request *request,
                              bool members_change, struct node_machine_result *ret)
{
    lk_assert(!requests->in_iteration);
    *ret = (struct node_machine_result){.error = 0};
    node_wake(requests, NODE_LOOP);

    if (!node_is_operational(requests) || requests->stopping)
        ret->error = LOCKSTEP_EUNAVAILABLE;
    else if (request->action == NODE_MACHINE_FINALIZE_UPGRADE)
        request_finalize_upgrade(requests, request, members_change, ret);
    else if (request->action == NODE_MACHINE_KEY_RETENTION)
        request_key_retention(requests, request, ret);
    else if (request->action == NODE_MACHINE_STORE)
        node_version_store_request(&requests->apply, request, ret);
    else if (request->action == NODE_MACHINE_SKIP)
        request_skip(requests, request, ret);
    else if (request->ticket == 0)
        request_end(ret, LOCKSTEP_EINVAL, "the ticket is 0; choose a random number");
    else if (request->action == NODE_MACHINE_SNAPSHOT)
        node_manual_snapshot_request(&requests->apply, request, ret);
    else
        node_upgrade_request(requests, *request, ret);
}
