/* SPDX-License-Identifier: Apache-2.0 */
/* repair.c - gets corrupt data back from other members before this node is operational: entries of the journal or
 * the log, and the newest snapshot (J7).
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
 *             is checked, and then replaces this node's snapshot and the log before it. The node's votes and the log
 *             after the snapshot stay.
 *
 * Entries are tried first. If the members have compacted them, the node also fetches a snapshot, and uses whichever
 * arrives first. */
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "server/node/apply/snapshots.h"
#include "server/node/membership/membership.h"
#include "storage/advice.h"

enum { FROM_ANY_MEMBER = 0 }; /* for node_fetch(): ask all members in turn */
#define REPAIR_PAUSE_NS (1000 * NODE_MS)

struct node_repair {
    bool is_running;                        /* a repair runs: the storage is corrupt and not open yet */
    bool wants_snapshot;                    /* a snapshot is being fetched, possibly alongside entries */
    struct storage *receiver;               /* stores that snapshot; NULL = not opened yet */
    struct storage_replacement replacement; /* snapshot.base.index 0 = no snapshot is complete and checked */
    raft_index needed;                      /* the new snapshot must contain the log up to this entry at least */
    raft_member donor;                      /* of that snapshot; 0 = it was received before this start */
    uint64_t chunk_ns;                      /* when the donor last sent something */
    uint64_t again_ns;                      /* after a failed transfer of pairs, no snapshot is fetched before then */
    bool lacks_pairs;                       /* the snapshot is complete and checked, but its pairs are not (DK10) */
    struct storage_missing missing[STORAGE_MISSING_MAX]; /* the ranges of corrupt entries, as reported by the storage */
    uint32_t missing_count;
    uint32_t lacking_peers;        /* a bit for each peer that lacks the next entry */
    struct storage_patch *patches; /* the entries that other members supplied, each in its own allocation */
    uint32_t patch_count;
    uint64_t repaired; /* entries and snapshots repaired since the start */
    uint64_t due_ns;   /* of the next iteration */
    struct problem_text why;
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

/* Say in the status what is corrupt, and what the node waits for. */
__attribute__((format(printf, 2, 3))) static void repair_explain(struct membership *membership, const char *format, ...)
{
    struct node_repair *repair = membership->repair;
    char what[48] = "the snapshot", rest[400];
    if (repair->missing_count != 0) snprintf(what, sizeof what, "entry %" PRIu64, repair->missing[0].index);

    va_list arguments;
    va_start(arguments, format);
    vsnprintf(rest, sizeof rest, format, arguments);
    va_end(arguments);
    repair->why = problem_fact("%s in %.512s is corrupt%s", what, membership->options.data_directory, rest);
}

static void repair_want_snapshot(struct membership *membership)
{
    membership->repair->wants_snapshot = true;
    node_log(membership, NODE_LOG_WARN, "repair: requesting a snapshot from peers: of entry %" PRIu64 " or a later one",
             membership->repair->needed);
}

/* Returns the lowest index that a fetched snapshot must reach to be of use. */
static raft_index repair_snapshot_needed(const struct node_repair *repair, const struct storage_recovered *recovered)
{
    raft_index needed = recovered->base.index;

    /* A corrupt entry in the log needs a snapshot that covers it. A corrupt entry in the journal may never have been
     * committed, so no member may ever have a snapshot of its index. Try any snapshot beyond our stored log: if that
     * snapshot contradicts our journal, the later entries were not committed, and need no repair. */
    if (recovered->missing_count != 0) needed = MIN(recovered->missing[0].index, recovered->stored + 1);

    /* If we already hold a replacement, the storage has just failed to open with it. Ask for a newer one. */
    raft_index insufficient = repair->replacement.snapshot.base.index;
    return MAX(needed, insufficient + 1);
}

/* Starts a round of repair after storage_open() has found corruption. Never returns 0: EUNAVAILABLE means that the
 * repair has begun, and ECORRUPT that no repair is possible. */
int node_repair_begin(struct membership *membership, const struct storage_recovered *recovered, const char *why)
{
    struct node_repair *repair = membership->repair;
    bool entries = recovered->missing_count != 0;
    if (!entries && !recovered->snapshot_corrupt) return LOCKSTEP_ECORRUPT;

    /* The log cannot be opened, so take the peers to ask from the last configuration that was readable. */
    int rc = node_configurations_assume(&membership->replication, &recovered->members);
    if (rc != 0) return rc;

    /* A single member has nobody to ask. But a missing entry may be the very configuration that added other members,
     * so try anyway if the configuration file lists other nodes. */
    bool is_alone = node_configuration_latest(&membership->replication)->configuration.member_count < 2;
    if (is_alone && (!entries || membership->listed_count < 2)) return LOCKSTEP_ECORRUPT;

    memcpy(repair->missing, recovered->missing, sizeof repair->missing);
    repair->missing_count = recovered->missing_count;
    repair->needed = repair_snapshot_needed(repair, recovered);
    repair->wants_snapshot = false;
    repair->lacking_peers = 0;
    repair_explain(membership, ": this node neither votes nor leads until another member has sent a good copy");
    if (!entries) problem_advise(&repair->why, "if no other member is left, restore a backup");

    /* Log the corruption without the advice that follows it. That advice is for the case that no repair can begin. */
    const char *advice = strstr(why, "; " ADVICE_LOST);
    if (!repair->is_running)
        node_log(membership, NODE_LOG_WARN, "%.*s", (int)(advice != NULL ? (size_t)(advice - why) : strlen(why)), why);
    if (entries)
        node_log(membership, NODE_LOG_WARN, "repair: requesting entries from peers: entries=%u first=%llu crc=%08x",
                 repair->missing_count, (unsigned long long)repair->missing[0].index, repair->missing[0].crc);
    else
        repair_want_snapshot(membership);

    repair->due_ns = membership->now_ns;
    membership->boot = recovered->boot; /* the previous start's number; this start gets one when the storage opens */
    repair->is_running = true;
    membership->changed = true;
    return LOCKSTEP_EUNAVAILABLE;
}

/* Finds the next entry to request; false if none is missing. A range is repaired backwards, because only an entry's
 * successor knows its checksum. */
static bool repair_next_request(const struct node_repair *repair, struct fetch_request *ret)
{
    for (uint32_t i = 0; i < repair->missing_count; i++) {
        const struct storage_missing *missing = &repair->missing[i];
        *ret = (struct fetch_request){
            .kind = FETCH_ENTRY, .index = missing->index, .crc = missing->crc, .needed = missing->first};

        /* Walk down the checksum chain through the entries that have arrived, and stop at the first gap. */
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

/* Tries to open the storage with the fetched data. That either completes the repair, or reveals more corruption and
 * starts another round. */
static void repair_reopen_storage(struct membership *membership)
{
    struct node_repair *repair = membership->repair;
    char why[NODE_WHY_BYTES_MAX] = "";
    uint32_t count = repair->patch_count;
    raft_index snapshot = repair->replacement.snapshot.base.index;
    storage_close(repair->receiver);
    repair->receiver = NULL;
    repair->lacks_pairs = false;

    int rc = node_become_operational(membership, why, sizeof why);
    if (rc == LOCKSTEP_EUNAVAILABLE) return; /* node_repair_begin() has started another round */
    if (rc != 0) {
        node_fail(membership, rc, "%s", why);
        return;
    }

    node_log(membership, NODE_LOG_INFO, "repair: done: entries=%u snapshot=%" PRIu64, count, snapshot);
    repair->is_running = false;
    repair->repaired += count;
    if (snapshot != 0) repair->repaired++;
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
    bool idle = storage_incoming(membership->repair->receiver, &ret);
    lk_assert(idle); /* the receiver has completed each command */
    return ret;
}

/* Checks that the received snapshot decompresses, belongs to our state machine, and ends at the entry that its
 * sender announced. Stores the snapshot's configuration in *ret. The state itself is not restored here. If that
 * fails later, the replica halts and asks for a state transfer. */
static int repair_snapshot_read(struct membership *membership, struct storage_install_configuration *ret,
                                bool *ret_has_pairs)
{
    struct storage_reader *reader = NULL;
    struct storage_content *content = NULL;
    struct entry_base announced = repair_incoming(membership).snapshot.base, base;
    struct runner_configuration configuration;
    uint8_t bytes[RUNNER_PEEK_BYTES];
    size_t count = 0;

    int rc = storage_reader_open(membership->repair->receiver, &reader);
    if (rc == 0) rc = storage_content_open(reader, STORAGE_SNAPSHOT_INCOMING, &content);
    if (rc == 0) rc = storage_content_read(content, bytes, sizeof bytes, &count);
    if (rc == 0) rc = runner_snapshot_peek(bytes, count, membership->options.plugin->name, &base, &configuration);
    if (rc == 0) rc = runner_snapshot_peek_map(bytes, count, ret_has_pairs, &(struct lsm_totals){0});
    if (rc == 0 && !node_base_same(&base, &announced)) rc = LOCKSTEP_ECORRUPT;

    if (rc == 0) {
        *ret = (struct storage_install_configuration){.index = configuration.index, .count = configuration.count};
        memcpy(ret->bytes, configuration.bytes, configuration.count);
    }

    /* Read to the end, so that corruption anywhere is found before the snapshot replaces ours. */
    while (rc == 0 && count > 0) rc = storage_content_read(content, bytes, sizeof bytes, &count);

    storage_content_close(content);
    storage_reader_close(reader);
    return rc;
}

static void repair_disk_failed(struct membership *membership, int error)
{
    node_fail(membership, error, "%s: the snapshot for its repair cannot be stored: %s; " ADVICE_DISK,
              membership->options.data_directory, lockstep_error_text(error));
}

static void repair_snapshot_drop(struct membership *membership)
{
    membership->repair->lacks_pairs = false;
    int rc = storage_receive_drop(membership->repair->receiver);
    if (rc != 0) repair_disk_failed(membership, rc);
}

/* The whole snapshot is here: check the content, then open the storage unless pairs are missing. */
static void snapshot_place(struct membership *membership, const struct storage_snapshot *snapshot)
{
    struct node_repair *repair = membership->repair;
    bool has_pairs = false;
    int rc = repair_snapshot_read(membership, &repair->replacement.configuration, &has_pairs);
    if (rc != 0) {
        node_log(membership, NODE_LOG_WARN,
                 "repair: the snapshot of entry %" PRIu64 " cannot be used: %s; requesting it again",
                 snapshot->base.index, lockstep_error_text(rc));
        repair_snapshot_drop(membership);
        return;
    }

    bool has_table = storage_incoming_manifest(repair->receiver, &repair->replacement.manifest);
    repair->lacks_pairs = has_pairs && !has_table;
    if (repair->lacks_pairs) return;

    repair->replacement.snapshot = *snapshot;
    repair_reopen_storage(membership);
}

/* Stores the next pairs. Only the donor of the snapshot has them, so after any failure both are fetched again. */
static void repair_pairs_step(struct membership *membership, const struct storage_incoming *held)
{
    struct node_repair *repair = membership->repair;
    struct fetch_chunk chunk = {0};
    bool has_reply = repair->donor != 0 && node_fetch_pairs(&membership->replication, held, repair->donor, &chunk);
    if (!has_reply && repair->donor != 0 && membership->now_ns - repair->chunk_ns < FETCH_PAIRS_SILENCE_NS) return;

    int rc = chunk.count > 0 ? storage_receive_pairs(repair->receiver, chunk.bytes, chunk.count) : LOCKSTEP_EGONE;
    const struct storage_incoming_pairs pairs = repair_incoming(membership).pairs;
    repair->chunk_ns = node_clock_ns(membership);
    repair->lacks_pairs = !pairs.complete;

    if (rc == 0) {
        repair_explain(membership,
                       ": this node neither votes nor leads until %s has sent the state, %" PRIu64 " of %" PRIu64
                       " bytes have arrived",
                       membership->options.members[chunk.peer].name, pairs.bytes, pairs.total_bytes);
        return;
    }

    if (rc == LOCKSTEP_ENOSPC) {
        repair_explain(membership, ", and there is no space left for a state of %" PRIu64 " bytes", pairs.total_bytes);
        problem_advise(&repair->why, "free some space");
    }
    repair->again_ns = membership->now_ns + REPAIR_PAUSE_NS;
    repair_snapshot_drop(membership);
}

/* Stores a fetched chunk of the snapshot. An empty chunk means that the donor has no suitable snapshot. */
static void repair_chunk_take(struct membership *membership, const struct fetch_chunk *chunk)
{
    struct node_repair *repair = membership->repair;
    const char *donor = membership->options.members[chunk->peer].name;
    if (chunk->count == 0) {
        repair_explain(membership, ", and %s has no snapshot yet that reaches entry %" PRIu64, donor, repair->needed);
        problem_advise(
            &repair->why,
            "if no member gets one, give the node an empty directory and run member replace, or restore a backup");
        return;
    }

    /* These chunks overwrite a snapshot that did not reach far enough. */
    repair->replacement.snapshot.base.index = 0;

    repair->donor = node_peer_at(&membership->replication, chunk->peer)->id;
    repair->chunk_ns = membership->now_ns;

    struct storage_snapshot offered = snapshot_from_bytes(&chunk->head.snapshot);
    int rc = storage_receive(repair->receiver, &offered, chunk->head.offset, chunk->bytes, chunk->count);
    if (rc == 0) {
        repair_explain(membership,
                       ": this node neither votes nor leads until %s has sent a snapshot, %" PRIu64 " of %" PRIu64
                       " bytes have arrived",
                       donor, chunk->head.offset + chunk->count, offered.bytes);
    } else if (rc == LOCKSTEP_ENOSPC) {
        repair_explain(membership, ", and there is no space left for a snapshot of %" PRIu64 " bytes", offered.bytes);
        problem_advise(&repair->why, "free some space");
    } else if (rc == LOCKSTEP_ECORRUPT) {
        node_log(membership, NODE_LOG_WARN, "repair: the snapshot from %s is corrupt; requesting it again", donor);
    } else {
        repair_disk_failed(membership, rc);
    }
}

static void snapshot_step(struct membership *membership)
{
    struct node_repair *repair = membership->repair;
    if (repair->receiver == NULL) {
        struct storage_options options;
        node_storage_options(membership, &options);
        int rc = storage_receiver_open(&options, &repair->receiver);
        if (rc != 0) {
            repair_disk_failed(membership, rc);
            return;
        }
    }

    struct storage_incoming held = repair_incoming(membership);
    struct fetch_chunk chunk;

    /* The replacement describes the received file, and is void if that file was dropped or is being overwritten. */
    if (!held.complete) repair->replacement.snapshot.base.index = 0;
    if (membership->now_ns < repair->again_ns) return;

    if (repair->lacks_pairs)
        repair_pairs_step(membership, &held);
    else if (held.complete && held.snapshot.base.index >= repair->needed)
        snapshot_place(membership, &held.snapshot);
    else if (node_fetch_snapshot(&membership->replication, &held, repair->needed, FROM_ANY_MEMBER, &chunk))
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

/* Verifies the entries of a reply, and keeps them as patches. An empty reply means that the donor lacks the entry. */
static void repair_entries_take(struct membership *membership, const struct fetch_chunk *chunk)
{
    struct node_repair *repair = membership->repair;
    const struct fetch_request *request = &chunk->head.request;
    if (chunk->count == 0) {
        /* The members are asked in turn, so at the second empty reply from one of them, all have been asked. */
        uint32_t peer_bit = 1u << chunk->peer;
        if ((repair->lacking_peers & peer_bit) != 0 && !repair->wants_snapshot) repair_want_snapshot(membership);
        repair->lacking_peers |= peer_bit;
        return;
    }
    repair->lacking_peers = 0;

    /* The reply holds the requested entry and then its predecessors, in descending order. Each verified header
     * supplies the checksum that the next entry of the reply must have. */
    raft_index index = request->index;
    uint32_t crc = request->crc;
    struct entry_header header;
    for (size_t at = 0; at < chunk->count; at += header.bytes) {
        const uint8_t *entry = chunk->bytes + at;
        size_t left = chunk->count - at;
        bool is_complete = entry_header_read(entry, left, &header) == 0 && header.bytes <= left;
        bool is_expected = is_complete && header.index == index && header.header_crc == crc;
        if (!is_expected || entry_body_check(entry, &header) != 0) {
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
    struct fetch_request request;
    struct fetch_chunk chunk;
    lk_assert(repair->is_running);
    lk_assert(!node_is_operational(membership));

    repair->due_ns = membership->now_ns + FETCH_RETRY_NS_MIN;
    if (membership->failed == 0 && repair->wants_snapshot) snapshot_step(membership);
    if (membership->failed != 0 || repair->missing_count == 0) return;

    if (!repair_next_request(repair, &request))
        repair_reopen_storage(membership);
    else if (node_fetch(&membership->replication, &request, FROM_ANY_MEMBER, &chunk))
        repair_entries_take(membership, &chunk);
}

bool node_repair_runs(const struct membership *membership)
{
    return membership->repair->is_running;
}

uint64_t node_repair_count(const struct membership *membership)
{
    return membership->repair->repaired;
}

void node_repair_options(const struct membership *membership, struct storage_options *options)
{
    const struct node_repair *repair = membership->repair;
    options->patches = repair->patches;
    options->patch_count = repair->patch_count;
    if (repair->replacement.snapshot.base.index != 0) options->replacement = &repair->replacement;
}

static uint64_t repair_deadline_ns(const struct membership *membership)
{
    return membership->repair->is_running ? membership->repair->due_ns : UINT64_MAX;
}

static void repair_status(const struct membership *membership, struct node_status *ret)
{
    if (membership->repair->is_running)
        node_warn_about(ret, NODE_WARNING_OWN, PROBLEM_REPAIRING, &membership->repair->why);
}

static void repair_close(struct membership *membership)
{
    storage_close(membership->repair->receiver);
    repair_forget(membership->repair);
}

const struct membership_module node_repair_module = {NODE_STATE(repair), .close = repair_close,
                                                     .deadline_ns = repair_deadline_ns, .status = repair_status};
