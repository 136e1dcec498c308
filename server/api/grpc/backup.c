/* SPDX-License-Identifier: Apache-2.0 */
/* backup.c - the Backup RPC. Each call returns one chunk of a backup. Thread: loop. */
#include <string.h>

#include "proto/admin.pb-c.h"
#include "server/api/grpc/handlers.h"

static_assert(LOCKSTEP__V1__BACKUP_PART__BACKUP_PART_PAIRS == (int)BACKUP_PAIRS, "the same numbers");

static void backup_message(struct call *call, const uint8_t *bytes, size_t n)
{
    const Lockstep__V1__BackupRequest *asked = call_request(call, &lockstep__v1__backup_request__descriptor, bytes, n);
    if (asked == NULL) return;

    struct backup_request request = {.part = (enum backup_part)asked->part,
                                     .is_continuous = asked->continuous,
                                     .is_stale = asked->stale,
                                     .wants_snapshot = asked->wants_snapshot,
                                     .checksum = asked->checksum,
                                     .cluster_id = asked->cluster_id,
                                     .index = asked->index,
                                     .last = asked->last,
                                     .offset = asked->offset,
                                     .age_ms = asked->age_ms};
    if (asked->sha256.len == sizeof request.sha256) memcpy(&request.sha256, asked->sha256.data, asked->sha256.len);

    request.cursor_bytes = asked->cursor.len; /* the node rejects a cursor that is too long */
    if (asked->cursor.len > 0 && asked->cursor.len <= sizeof request.cursor)
        memcpy(request.cursor, asked->cursor.data, asked->cursor.len);

    /* Audit only the first call on a connection, because a backup's many calls would fill the log (F7). */
    if (call->audit.fields != NULL) call->connection->has_read_backup = true;

    uint32_t work = work_admit(call, WORK_COMMAND, 0);
    if (work == WORK_NONE) return;
    int rc = node_backup(call->connection->api->node, &request, work);
    if (!work_await(call, work, rc)) call_fail(call, rc, "the request");
}

void backup_call_answered(struct call *call, int error, const struct backup_answer *answer)
{
    const struct node_options *options = node_options_of(call->connection->api->node);
    char *members[RAFT_MEMBERS_MAX];
    Lockstep__V1__BackupResponse response = LOCKSTEP__V1__BACKUP_RESPONSE__INIT;

    /* These two conditions are part of the backup protocol, and so are fields rather than error statuses. */
    response.gone = error == LOCKSTEP_EGONE;
    response.busy = error == LOCKSTEP_EFULL;
    if (error != 0 && !response.gone && !response.busy) {
        call_fail(call, error, "the request");
        return;
    }

    response.cluster_id = answer->cluster_id;
    response.index = answer->index;
    response.base_min = answer->base_min;
    response.time_ns = answer->time_ns;
    response.total_bytes = answer->total_bytes;
    response.chunk_bytes = answer->chunk_bytes;
    if (error == 0) response.data = (ProtobufCBinaryData){answer->count, (uint8_t *)(uintptr_t)answer->bytes};

    response.members = members;
    for (unsigned i = 0; i < options->member_count; i++)
        if (options->members[i].name[0] != 0) members[response.n_members++] = response_text(options->members[i].client);

    call_respond(call, &response.base);
}

const struct method method_backup = {.message = backup_message};
