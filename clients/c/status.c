/* SPDX-License-Identifier: Apache-2.0 */
/* status.c - lockstep_status(), which makes the RPC Locate. Thread: the owner's.
 * The server's data is input: texts and lists are truncated to the size of their fields. */
#include <stdio.h>

#include "base/assert.h"
#include "clients/c/internal.h"
#include "proto/lockstep.pb-c.h"
#include "proto/unpack.h"

#define COPY_TEXT(to, text) (void)snprintf(to, sizeof(to), "%s", text)

static void status_copy(const Lockstep__V1__LocateResponse *from, struct lockstep_status *ret)
{
    *ret = (struct lockstep_status){.cluster_id = from->cluster_id,
                                    .member_id = from->member_id,
                                    .term = from->term,
                                    .last_index = from->last_index,
                                    .commit_index = from->commit_index,
                                    .applied_index = from->applied_index,
                                    .applied_position = from->applied_position,
                                    .shards = from->shards};
    COPY_TEXT(ret->cluster, from->cluster);
    COPY_TEXT(ret->name, from->name);
    COPY_TEXT(ret->role, from->role);
    COPY_TEXT(ret->leader, from->leader);
    COPY_TEXT(ret->leader_client, from->leader_client);
    COPY_TEXT(ret->machine, from->machine);
    COPY_TEXT(ret->machine_version, from->machine_version);
    if ((unsigned)from->durability <= LOCKSTEP_DURABILITY_OS)
        ret->durability = (enum lockstep_durability)from->durability;
    for (size_t i = 0; i < from->n_members && i < LOCKSTEP_MEMBERS_MAX; i++) {
        struct lockstep_member *member = &ret->members[ret->member_count++];
        member->id = from->members[i]->id;
        member->voter = from->members[i]->voter;
        COPY_TEXT(member->name, from->members[i]->name);
        COPY_TEXT(member->client, from->members[i]->client);
        COPY_TEXT(member->role, from->members[i]->role);
    }
}

int status_read(const struct operation *operation, struct lockstep_status *ret)
{
    struct arena *unpacked = &operation->client->unpacked;
    lk_assert(operation->rpc == RPC_LOCATE); /* the other rare RPCs are raw operations */
    arena_reset(unpacked);
    const void *response =
        unpack(unpacked, &lockstep__v1__locate_response__descriptor, operation->answer, operation->answer_bytes);
    if (response == NULL) return LOCKSTEP_EPROTO;
    status_copy(response, ret);
    return 0;
}

int lockstep_status(struct lockstep_client *client, uint32_t deadline_ms, lockstep_status_callback *callback,
                    void *context)
{
    struct operation *operation;
    int rc = operation_start(client, RPC_LOCATE, 0, deadline_ms, &operation);
    if (rc != 0) return rc;
    operation->callback.status = callback;
    operation->context = context;
    return 0;
}
