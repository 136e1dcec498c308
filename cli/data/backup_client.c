/* SPDX-License-Identifier: Apache-2.0 */
/* backup_client.c - connects the backup code in storage/backup to a running cluster.
 *
 * That code knows nothing about gRPC, and requests its data through callbacks. A *link* implements the callbacks
 * with the Backup RPC. It waits for a member that is busy, and moves to another member when one no longer has the
 * data. */
#include "cli/data/backup_client.h"

#include <poll.h>

#include "base/text.h"
#include "base/units.h"
#include "cli/data/offline.h"
#include "clients/c/call.h"

enum { BUSY_PAUSE_MS = 100, ABSENT_MEMBER_WAIT_MS = 10000 /* the default of --timeout */ };

/* The endpoints that have answered one request without the data. */
struct link_refusals {
    uint64_t endpoints; /* a bit for each */
    uint64_t first_ns;
    bool is_gone; /* one of them belongs to the backup's cluster */
    bool has_warned;
};
static_assert(LOCKSTEP_ENDPOINTS_MAX < 64, "a bit for each endpoint");

static void link_progress(void *context, const struct backup_summary *summary, uint64_t snapshot_bytes)
{
    struct backup_link *link = context;
    char amount[48] = "";
    const struct storage_snapshot *snapshot = &summary->head.snapshot;
    uint64_t total = summary->head.last - snapshot->base.index;

    if (summary->entries == 0) {
        const uint64_t total_bytes = backup_head_pairs_bytes(&summary->head) + snapshot->bytes;
        text_append(amount, sizeof amount, "of %s", show_bytes(total_bytes));
        show_progress(&link->shown_ns, "snapshot", snapshot_bytes, total_bytes, amount);
    } else {
        text_append(amount, sizeof amount, "of %s entries", show_count(total));
        show_progress(&link->shown_ns, "log", summary->entries, total, amount);
    }
}

/* Make one Backup call, and store its response in link->response. The `should_continue` callback runs first, and may
 * cancel the backup. */
static int link_call(struct backup_link *link, const Lockstep__V1__BackupRequest *request, char *why,
                     size_t why_capacity)
{
    struct admin_failure failure;
    if (link->should_continue != NULL && !link->should_continue(link->context))
        return text_fail(LOCKSTEP_ECLOSED, why, why_capacity, "stopped");

    admin_free(link->response);
    link->response = admin_ask(link->is_quiet || link->shown_ns != 0 ? NULL : link->cli, link->client, RPC_BACKUP,
                               &request->base, &failure);
    link->has_failed = link->response == NULL;
    if (link->has_failed) return text_fail(failure.error, why, why_capacity, "%s", failure.text);

    backup_link_tell_members(link, link->client);
    return 0;
}

void backup_link_tell_members(const struct backup_link *link, struct lockstep_client *client)
{
    for (size_t i = 0; link->response != NULL && i < link->response->n_members && i < LOCKSTEP_MEMBERS_MAX; i++)
        client_endpoint_learn(client, link->response->members[i]);
}

/* Record that the current endpoint lacks the data, and move to the next one. Returns whether to ask again.
 *
 * Members compact their logs independently, so data is gone only if none of them has it. The client library passes over
 * an endpoint that is down or slow to connect, so the same ones may answer again. A log entry or a plugin cannot be
 * replaced, so a request for one then waits for the others. A snapshot can, by a newer one. */
static bool link_try_next_member(struct backup_link *link, enum backup_part part, struct link_refusals *refusals)
{
    const uint64_t endpoint = UINT64_C(1) << client_endpoint_current(link->client);
    const uint64_t all_endpoints = (UINT64_C(1) << client_endpoint_leave(link->client)) - 1;
    const bool is_repeated = (refusals->endpoints & endpoint) != 0;
    if (refusals->endpoints == 0) refusals->first_ns = cli_now_ns();
    refusals->endpoints |= endpoint;

    if (refusals->endpoints == all_endpoints) return false;
    if (!is_repeated) return true;
    if (!refusals->is_gone || (part != BACKUP_ENTRIES && part != BACKUP_FILE)) return false;

    const uint64_t wait_ms = link->cli->timeout_ms != 0 ? link->cli->timeout_ms : ABSENT_MEMBER_WAIT_MS;
    if (cli_now_ns() - refusals->first_ns >= wait_ms * NS_PER_MS) return false;

    if (!refusals->has_warned && link->waits_for_member != NULL) link->waits_for_member(link->context, wait_ms);
    refusals->has_warned = true;
    (void)poll(NULL, 0, BUSY_PAUSE_MS);
    return true;
}

/* Fetch one chunk of the backup from any member that has it. The answer is valid until the next call. Returns EGONE
 * if the members have compacted the data. If only other clusters answer, the result is 0, and the caller sees their
 * id in the answer. */
static int link_ask(void *context, const struct backup_request *request, struct backup_answer *ret, char *why,
                    size_t why_capacity)
{
    struct backup_link *link = context;
    struct version_id id = request->sha256;

    Lockstep__V1__BackupRequest message = LOCKSTEP__V1__BACKUP_REQUEST__INIT;
    message.part = (Lockstep__V1__BackupPart)request->part;
    message.continuous = request->is_continuous;
    message.stale = request->is_stale;
    message.wants_snapshot = request->wants_snapshot;
    message.cluster_id = request->cluster_id;
    message.index = request->index;
    message.last = request->last;
    message.offset = request->offset;
    message.checksum = request->checksum;
    message.age_ms = request->age_ms;
    message.cursor = (ProtobufCBinaryData){request->cursor_bytes, (uint8_t *)(uintptr_t)request->cursor};
    if (request->part == BACKUP_FILE) message.sha256 = (ProtobufCBinaryData){sizeof id.sha256, id.sha256};

    struct link_refusals refusals = {0};
    const uint32_t first_endpoint = client_endpoint_current(link->client);
    for (;;) {
        int rc = link_call(link, &message, why, why_capacity);
        if (rc != 0) return rc;

        const Lockstep__V1__BackupResponse *r = link->response;
        *ret = (struct backup_answer){r->cluster_id, r->index,    r->total_bytes, r->chunk_bytes,
                                      r->data.data,  r->data.len, r->time_ns,     r->base_min};

        /* A member of an earlier incarnation may still run. */
        bool is_foreign = !backup_is_first_request(request) && r->cluster_id != request->cluster_id;
        refusals.is_gone |= r->gone && !is_foreign;
        if (r->busy && !is_foreign) {
            if (link->ops.progress != NULL)
                show_progress(&link->shown_ns, "waiting", 0, 1, "for the member's state machine");
            (void)poll(NULL, 0, BUSY_PAUSE_MS);
        } else if (!r->gone && !is_foreign) {
            return 0;
        } else if (refusals.has_warned && cli_interrupted()) {
            return text_fail(LOCKSTEP_ECLOSED, why, why_capacity, "stopped while waiting for an absent member");
        } else if (!link_try_next_member(link, request->part, &refusals)) {
            /* The first member has lost its snapshot, perhaps to corruption. It could offer the same one again, so the
             * next attempt must begin at another member. */
            if (request->part == BACKUP_SNAPSHOT || request->part == BACKUP_PAIRS)
                client_endpoint_select_after(link->client, first_endpoint);

            return refusals.is_gone ? LOCKSTEP_EGONE : 0;
        }
    }
}

void backup_link_prepare(struct backup_link *link, const struct cli *cli, bool shows_progress)
{
    *link = (struct backup_link){
        .ops = {link, link_ask, cli_now_ns, cli_wall_ns, shows_progress ? link_progress : NULL}, .cli = cli};
}

int backup_link_redirect(struct backup_link *link, const char *endpoints, uint64_t cluster_id, char *why,
                         size_t why_capacity)
{
    struct lockstep_client *client;
    int rc = cli_open_client(endpoints, link->cli->timeout_ms, &client, why, why_capacity);
    if (rc != 0) return rc;

    lockstep_client_close(link->client);
    link->client = client;
    if (cluster_id != 0) client_expect_shard(client, cluster_id);
    return 0;
}

void backup_link_close(struct backup_link *link)
{
    show_progress_end(&link->shown_ns);
    admin_free(link->response);
    lockstep_client_close(link->client);
}

int backup_link_fail(const struct backup_link *link, int error, const char *why)
{
    struct admin_failure failure;
    /* The cluster has a newer format. EXIT_FAILED makes a service manager restart the continuous backup, with the
     * binary that is installed by then (U9). */
    if (error == LOCKSTEP_EVERSION && link->cli->command == &command_backup_follow)
        return cli_fail(link->cli, EXIT_FAILED, link->cli->command->name, "", "%s", why);

    if (!link->has_failed) return offline_fail(link->cli, error, why);
    admin_failure_set(&failure, error, why);
    return admin_fail(link->cli, &failure);
}
