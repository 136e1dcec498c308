/* SPDX-License-Identifier: Apache-2.0 */
/* repair.c - J7: gets corrupt data back from other members before this node is operational: entries of the journal or
 * the log, and the newest snapshot.
 * Thread: loop. The other members read the data in their control threads. Owns: the received data, until the storage
 * is open.
 *
 * The storage says which data is missing, and opens only when all of this data is here. Until then the node is not
 * operational: it neither votes, leads nor acknowledges entries, and its status says why. The node fetches the data
 * from any member; no leader is needed. When all data is here, the node opens the storage again.
 *
 *   entries   An entry is requested by {index, header_crc}, kept in memory and given to the storage as a patch.
 *             Checksums alone prove that the entry is right: header_crc covers the header, and the header covers the
 *             body and the previous entry.
 *   snapshot  The chunks of a member's newest snapshot are stored like those of a leader's snapshot. The whole snapshot
 *             is checked, and then replaces the corrupt snapshot (builder_heal()). The node's votes and
 *             the log after the snapshot stay.
 *
 * Entries come first: a snapshot is requested when nothing else is missing. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "server/node/membership/membership.h"
#include "storage/advice.h"
#include "storage/directory/builder.h"

struct node_repair {
    bool opening; /* a repair runs: the storage is corrupt and not open yet */
    /* Not NULL: only the newest snapshot is corrupt, and the builder stores the snapshot that another member sends.
     * NULL: entries are missing. */
    struct builder *builder;
    raft_index needed; /* the new snapshot must contain the log up to this entry at least */
    struct storage_missing missing[STORAGE_MISSING_MAX];
    uint32_t missing_count;
    struct storage_patch *patches; /* the entries that other members gave; each is allocated by itself */
    uint32_t patch_count;
    uint64_t repaired; /* entries and snapshots repaired since the start */
    uint64_t due_ns;   /* of the next iteration */
    char why[NODE_WHY_BYTES_MAX];
};

static const struct storage_patch *repair_patch_find(const struct node_repair *repair, raft_index index, uint32_t crc)
{
    for (uint32_t i = 0; i < repair->patch_count; i++)
        if (repair->patches[i].index == index && repair->patches[i].crc == crc) return &repair->patches[i];
    return NULL;
}

static void repair_forget(struct node_repair *repair)
{
    for (uint32_t i = 0; i < repair->patch_count; i++) free((void *)(uintptr_t)repair->patches[i].entry);
    free(repair->patches);
    repair->patches = NULL;
    repair->patch_count = 0;
}

/* Returns 0, or ECORRUPT if there is no other member to ask. */
static int entries_begin(struct membership *membership, const struct storage_recovered *recovered)
{
    struct node_repair *repair = membership->repair;
    if (node_configuration(&membership->replication)->configuration.member_count < 2 && membership->listed_count < 2)
        return LOCKSTEP_ECORRUPT;
    memcpy(repair->missing, recovered->missing, sizeof repair->missing);
    repair->missing_count = recovered->missing_count;
    snprintf(repair->why, sizeof repair->why,
             "entry %" PRIu64
             " in %.512s is corrupt: this node neither votes nor leads until another member has sent a good copy",
             repair->missing[0].index, membership->options.data_directory);
    return 0;
}

/* Returns 0, ENOMEM, ECORRUPT if there is no other member to ask, or an error of storage_open() with its sentence in
 * `why`. */
static int snapshot_begin(struct membership *membership, const struct storage_recovered *recovered, char *why,
                          size_t why_capacity)
{
    struct node_repair *repair = membership->repair;
    struct storage_options options;
    if (node_configuration(&membership->replication)->configuration.member_count < 2) return LOCKSTEP_ECORRUPT;
    node_storage_options(membership, &options);
    options.without_snapshot = true;
    int rc = builder_open(&options, &repair->builder, why, why_capacity);
    if (rc != 0) return rc;
    repair->missing_count = 0;
    repair->needed = recovered->base.index != 0 ? recovered->base.index : 1;
    snprintf(repair->why, sizeof repair->why,
             "the snapshot in %.512s is corrupt: this node neither votes nor leads until another one has given it the "
             "state; if no other member is left, restore a backup",
             membership->options.data_directory);
    return 0;
}

int node_repair_begin(struct membership *membership, const struct storage_recovered *recovered, char *why,
                      size_t why_capacity)
{
    struct node_repair *repair = membership->repair;
    bool entries = recovered->missing_count != 0;
    if (!entries && !recovered->snapshot_corrupt) return LOCKSTEP_ECORRUPT;
    int rc = node_configurations_assume(&membership->replication, &recovered->members);
    if (rc != 0) return rc;
    rc = entries ? entries_begin(membership, recovered) : snapshot_begin(membership, recovered, why, why_capacity);
    if (rc != 0) return rc;
    /* Log the corruption without the advice that follows it. That advice is for the case that no repair can begin. */
    const char *advice = strstr(why, "; " ADVICE_LOST);
    if (!repair->opening)
        node_log(membership, NODE_LOG_WARN, "%.*s", (int)(advice != NULL ? (size_t)(advice - why) : strlen(why)), why);
    if (entries)
        node_log(membership, NODE_LOG_WARN, "repair: requesting entries from peers: entries=%u first=%llu crc=%08x",
                 repair->missing_count, (unsigned long long)repair->missing[0].index, repair->missing[0].crc);
    else
        node_log(membership, NODE_LOG_WARN, "repair: requesting a snapshot from peers: of entry %llu or a later one",
                 (unsigned long long)repair->needed);
    repair->due_ns = membership->now_ns;
    membership->boot = recovered->boot; /* the previous start's number; this start gets one when the storage opens */
    repair->opening = true;
    membership->changed = true;
    return LOCKSTEP_EUNAVAILABLE;
}

/* Find the next entry to ask for. Each received entry names the entry before it. Returns false if none is missing. */
static bool next_name(const struct node_repair *repair, struct fetch_request *ret)
{
    for (uint32_t i = 0; i < repair->missing_count; i++) {
        const struct storage_missing *missing = &repair->missing[i];
        *ret = (struct fetch_request){
            .kind = FETCH_ENTRY, .index = missing->index, .crc = missing->crc, .needed = missing->first};
        while (ret->index >= missing->first) {
            const struct storage_patch *patch = repair_patch_find(repair, ret->index, ret->crc);
            struct entry_header header;
            if (patch == NULL) return true;
            memcpy(&header, patch->entry, sizeof header);
            ret->crc = header.previous_crc;
            ret->index--;
        }
    }
    return false;
}

/* All requested data is here. The storage may find now that more is missing. */
static void open_again(struct membership *membership)
{
    struct node_repair *repair = membership->repair;
    char why[NODE_WHY_BYTES_MAX] = "";
    uint32_t count = repair->patch_count;
    int rc = node_become_operational(membership, why, sizeof why);
    if (rc == LOCKSTEP_EUNAVAILABLE) return;
    if (rc != 0) {
        node_fail(membership, rc, "%s", why);
        return;
    }
    node_log(membership, NODE_LOG_INFO, "repair: done: entries=%u", count);
    repair->opening = false;
    repair->repaired += count;
    repair->missing_count = 0;
    repair_forget(repair);
    node_peers_handshake_update(&membership->replication); /* the handshake contains the number of this start */
    membership->changed = true;
}

/* --- a snapshot ------------------------------------------------------------------------------------------------ */

/* The part of another member's snapshot that is stored here, perhaps since an earlier start. */
static struct storage_incoming repair_incoming(const struct membership *membership)
{
    struct storage_incoming ret;
    bool idle = storage_incoming(builder_storage(membership->repair->builder), &ret);
    lk_assert(idle); /* the builder has completed each command */
    return ret;
}

/* Check that the received snapshot can be expanded, and is of this machine and the entry that its sender names. If the
 * machine then fails to start from the snapshot, the node halts and asks for a state transfer (D3). */
static int repair_snapshot_read(struct membership *membership, struct storage_install_configuration *ret)
{
    struct storage_reader *reader = NULL;
    struct storage_content *content = NULL;
    struct entry_base said = repair_incoming(membership).snapshot.base, base;
    struct runner_configuration configuration;
    uint8_t bytes[RUNNER_PEEK_BYTES];
    size_t count = 0;
    int rc = storage_reader_open(builder_storage(membership->repair->builder), &reader);
    if (rc == 0) rc = storage_content_open(reader, STORAGE_SNAPSHOT_INCOMING, &content);
    if (rc == 0) rc = storage_content_read(content, bytes, sizeof bytes, &count);
    if (rc == 0) rc = runner_snapshot_peek(bytes, count, membership->options.plugin->name, &base, &configuration);
    if (rc == 0 && !node_base_same(&base, &said)) rc = LOCKSTEP_ECORRUPT;
    if (rc == 0) {
        *ret = (struct storage_install_configuration){.index = configuration.index, .count = configuration.count};
        memcpy(ret->bytes, configuration.bytes, configuration.count);
    }
    while (rc == 0 && count > 0) rc = storage_content_read(content, bytes, sizeof bytes, &count);
    storage_content_close(content);
    storage_reader_close(reader);
    return rc;
}

/* The whole snapshot is here: check it, then replace the corrupt one. */
static void snapshot_place(struct membership *membership)
{
    struct node_repair *repair = membership->repair;
    struct storage_install_configuration configuration;
    raft_index index = repair_incoming(membership).snapshot.base.index;
    int rc = repair_snapshot_read(membership, &configuration);
    if (rc != 0) {
        node_log(membership, NODE_LOG_WARN,
                 "repair: the snapshot of entry %llu cannot be used: %s; it is asked for again",
                 (unsigned long long)index, lockstep_error_text(rc));
        rc = builder_snapshot_drop(repair->builder);
        if (rc == 0) return;
    }
    if (rc == 0) rc = builder_heal(repair->builder, &configuration);
    if (rc != 0) {
        node_fail(membership, rc, "%s: %s", membership->options.data_directory, builder_why(repair->builder));
        return;
    }
    builder_close(repair->builder);
    repair->builder = NULL;
    repair->repaired++;
    node_log(membership, NODE_LOG_INFO, "repair: the snapshot of entry %llu has taken the corrupt one's place",
             (unsigned long long)index);
    open_again(membership);
}

static void repair_chunk_take(struct membership *membership, const struct fetch_chunk *chunk)
{
    struct node_repair *repair = membership->repair;
    struct storage_snapshot is = snapshot_from_bytes(&chunk->head.snapshot);
    if (chunk->count == 0) {
        snprintf(
            repair->why, sizeof repair->why,
            "the snapshot in %.512s is corrupt, and %s has none yet that reaches entry %" PRIu64
            "; if no member gets one, give the node an empty directory and run member replace, or restore a backup",
            membership->options.data_directory, membership->options.members[chunk->peer].name, repair->needed);
        return;
    }
    int rc = builder_snapshot(repair->builder, &is, chunk->bytes, chunk->count);
    if (rc == LOCKSTEP_EIO)
        node_fail(membership, rc, "%s: %s", membership->options.data_directory, builder_why(repair->builder));
    /* There is no space, or the chunks do not belong to this snapshot. In the second case the node asks for the
     * snapshot again, from its first chunk. */
    if (rc != 0) {
        node_log(membership, NODE_LOG_WARN, "repair: %s", builder_why(repair->builder));
        if (rc == LOCKSTEP_ECORRUPT) (void)builder_snapshot_drop(repair->builder);
        return;
    }
    snprintf(repair->why, sizeof repair->why,
             "the snapshot in %.512s is corrupt: this node neither votes nor leads until %s has given it another one, "
             "%" PRIu64 " of %" PRIu64 " bytes have come",
             membership->options.data_directory, membership->options.members[chunk->peer].name,
             chunk->head.offset + chunk->count, is.bytes);
}

static void snapshot_step(struct membership *membership)
{
    struct storage_incoming held = repair_incoming(membership);
    struct fetch_chunk chunk;
    if (held.complete && held.snapshot.base.index >= membership->repair->needed)
        snapshot_place(membership);
    else if (node_fetch_snapshot(&membership->replication, &held, membership->repair->needed, 0, &chunk))
        repair_chunk_take(membership, &chunk);
}

/* --- the step, and entries ------------------------------------------------------------------------------------- */

static int add_patch(struct node_repair *repair, const uint8_t *entry, const struct entry_header *header)
{
    struct storage_patch *more = realloc(repair->patches, (repair->patch_count + 1) * sizeof *more);
    if (more == NULL) return LOCKSTEP_ENOMEM;
    repair->patches = more;
    uint8_t *copy = malloc(header->bytes);
    if (copy == NULL) return LOCKSTEP_ENOMEM;
    memcpy(copy, entry, header->bytes);
    repair->patches[repair->patch_count++] = (struct storage_patch){
        .index = header->index, .crc = header->header_crc, .bytes = header->bytes, .entry = copy};
    return 0;
}

static void repair_entries_take(struct membership *membership, const struct fetch_chunk *chunk)
{
    struct node_repair *repair = membership->repair;
    const struct fetch_request *name = &chunk->head.request;
    if (chunk->count == 0) {
        snprintf(repair->why, sizeof repair->why,
                 "entry %" PRIu64 " in %.512s is corrupt and %s does not have it any more; if none has, give the node "
                 "an empty directory and run member replace",
                 name->index, membership->options.data_directory, membership->options.members[chunk->peer].name);
        return;
    }

    /* Each entry names the one before it, which may follow. */
    raft_index index = name->index;
    uint32_t crc = name->crc;
    struct entry_header header;
    for (size_t at = 0; at < chunk->count; at += header.bytes) {
        const uint8_t *entry = chunk->bytes + at;
        if (entry_header_read(entry, chunk->count - at, &header) != 0 || header.bytes > chunk->count - at ||
            header.index != index || header.header_crc != crc || entry_body_check(entry, &header) != 0) {
            membership->counters.frames_refused++;
            return;
        }

        if (add_patch(repair, entry, &header) != 0) {
            node_fail(membership, LOCKSTEP_ENOMEM, "not enough memory for the entries that repair %.512s",
                      membership->options.data_directory);
            return;
        }
        index--;
        crc = header.previous_crc;
    }
}

void node_repair_step(struct membership *membership)
{
    struct node_repair *repair = membership->repair;
    struct fetch_request name;
    struct fetch_chunk chunk;
    repair->due_ns = membership->now_ns + FETCH_RETRY_NS_MIN;
    if (membership->failed != 0) return; /* after a disk error the builder cannot go on */
    if (repair->builder != NULL)
        snapshot_step(membership);
    else if (!next_name(repair, &name))
        open_again(membership);
    else if (node_fetch(&membership->replication, &name, 0, &chunk))
        repair_entries_take(membership, &chunk);
}

bool node_repair_runs(const struct membership *membership)
{
    return membership->repair->opening;
}

uint64_t node_repair_count(const struct membership *membership)
{
    return membership->repair->repaired;
}

const struct storage_patch *node_repair_patches(const struct membership *membership, uint32_t *ret_count)
{
    *ret_count = membership->repair->patch_count;
    return membership->repair->patches;
}

static uint64_t repair_deadline_ns(const struct membership *membership)
{
    return membership->repair->opening ? membership->repair->due_ns : UINT64_MAX;
}

static void repair_status(const struct membership *membership, struct node_status *ret)
{
    if (membership->repair->opening) node_warn(ret, PROBLEM_REPAIRING, "%s", membership->repair->why);
}

static void repair_close(struct membership *membership)
{
    builder_close(membership->repair->builder);
    repair_forget(membership->repair);
}

const struct membership_module node_repair_module = {NODE_STATE(repair), .close = repair_close,
                                                     .deadline_ns = repair_deadline_ns, .status = repair_status};
