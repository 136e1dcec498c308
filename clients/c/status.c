/* SPDX-License-Identifier: Apache-2.0 */
/* status.c - decodes the response of the RPC Locate. Thread: the owner's.
 * The server's data is input: texts and lists are truncated to the size of their fields. */
#include <stdio.h>

#include "clients/c/internal.h"

#define COPY_TEXT(to, word) (void)snprintf(to, sizeof(to), "%.*s", SLICE_WHOLE(word))

bool status_read(struct slice bytes, struct lockstep_status *ret)
{
    struct pb_locate_response from;
    if (!pb_read(bytes, &from)) return false;

    *ret = (struct lockstep_status){.cluster_id = from.cluster_id,
                                    .member_id = from.member_id,
                                    .term = from.term,
                                    .last_index = from.last_index,
                                    .commit_index = from.commit_index,
                                    .applied_index = from.applied_index,
                                    .applied_position = from.applied_position,
                                    .shards = from.shards};

    COPY_TEXT(ret->cluster, from.cluster);
    COPY_TEXT(ret->name, from.name);
    COPY_TEXT(ret->role, from.role);
    COPY_TEXT(ret->leader, from.leader);
    COPY_TEXT(ret->leader_client, from.leader_client);
    COPY_TEXT(ret->machine, from.machine);
    COPY_TEXT(ret->machine_version, from.machine_version);
    if ((unsigned)from.durability <= LOCKSTEP_DURABILITY_OS)
        ret->durability = (enum lockstep_durability)from.durability;

    struct pb_member listed;
    while (ret->member_count < LOCKSTEP_MEMBERS_MAX && pb_next(&from.members, &listed)) {
        struct lockstep_member *member = &ret->members[ret->member_count++];
        member->id = listed.id;
        member->voter = listed.voter;
        COPY_TEXT(member->name, listed.name);
        COPY_TEXT(member->client, listed.client);
        COPY_TEXT(member->role, listed.role);
    }
    return true;
}
