/* SPDX-License-Identifier: Apache-2.0 */
/* replays.c - compares a replay of the log with this node's hashes from the first run (D5). The reply hash is a
 * chain (H11), so the newest hashes cover all answers since the last reset.
 *
 * Comparing members with each other is not enough. If a state machine depends on the date, for example, two members
 * that restart can agree on a new result, and outvote the member that still has the result that clients were given.
 * A substitute whose replay differs ends the node instead, because it would rewrite acknowledged commands (D5).
 *
 * Owns: the file `hashes`, a struct replay_record, which carries three facts across a restart:
 * - The newest hashes, and whether a replay has contradicted them. After a contradiction the replica "abstains": its
 *   hashes count towards no majority when the members compare their states.
 * - The last build of lockstep that agreed with another member, so that a divergence can be traced to a new one (U14).
 * - Whether the replica is "outvoted": a majority has another state, so this replica needs a state transfer (D8).
 *
 * The file is overwritten in place, which works on a full disk. Only a change of the outvoted state or of the
 * abstention is flushed. That write is retried after a lack of space, and an I/O error ends the node (R8). Losing
 * another update leaves the previous record: the next replay is then compared at an earlier entry. The rules D1 to D8
 * are in README.md. */
#include <inttypes.h>
#include <string.h>

#include "base/crc32c.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/versions.h"
#include "storage/directory/record_file.h"

#define REPLAYS_STORE_NS (100 * NODE_MS)
#define OUTVOTED_MAGIC   UINT64_C(0x6465746f7674756f) /* "outvoted" */

/* An outvoted replica needs no hashes, so this struct overlays them in the record (D8). An index of 0
 * means "no hashes". */
struct replay_outvoted {
    raft_index hashes_index; /* 0 */
    uint64_t magic;          /* distinguishes the overlay from hashes that were dropped by zeroing their index */
    raft_index index;
    uint64_t build; /* the new build under which the replica has differed (U14); 0 = none */
};
static_assert(offsetof(struct runner_hashes, index) == 0, "overlaps hashes_index");
static_assert(sizeof(struct replay_outvoted) <= sizeof(struct runner_hashes), "the record keeps its layout");

struct node_replays {
    struct replay_record {
        uint32_t crc, version; /* the checksum covers the rest */
        uint64_t cluster_id;
        uint64_t build; /* the last trusted build of lockstep, as a checksum of release and commit */
        union {
            struct runner_hashes newest;
            struct replay_outvoted outvoted;
        };
        raft_index differs;      /* the entry at which a replay diverged; 0 = none, or resolved */
        raft_index abstains;     /* the entry that made the replica abstain; 0 = its hashes count */
    } record, stored;            /* the current record, and the copy last passed to the control thread */
    _Atomic bool stores;         /* a write is pending, and the control thread owns `stored` */
    _Atomic bool has_io_error;   /* set by the control thread, for the loop */
    uint64_t store_ns;           /* the earliest time of the next write */
    raft_index flushed_outvoted; /* control thread: replay_record_outvoted() of the record on the disk */
    raft_index flushed_abstains; /* likewise */
    raft_index alarm;            /* the last replay that differed in this process */
    uint64_t alarm_until_ns;
    raft_index alarm_version; /* the machine-change entry of the version that was active then */
    uint64_t build;           /* of this process */
    bool build_has_differed;
    bool checks_substitute; /* a substitute has a part in the replay that is compared next */
};

static uint32_t replay_record_crc(const struct replay_record *record)
{
    return crc32c(&record->version, sizeof *record - sizeof record->crc);
}

/* The entry at which the replica was outvoted; 0 = it was not. */
static raft_index replay_record_outvoted(const struct replay_record *record)
{
    const struct replay_outvoted *outvoted = &record->outvoted;
    return outvoted->hashes_index == 0 && outvoted->magic == OUTVOTED_MAGIC ? outvoted->index : 0;
}

raft_index node_replays_recover_outvoted(struct apply *apply)
{
    const struct node_replays *r = apply->replays;
    const raft_index index = replay_record_outvoted(&r->record);
    if (index == 0 || r->record.cluster_id != replication_cluster_id(&apply->replication)) return 0;

    /* If this very build diverged before the restart, keep distrusting it. */
    if (r->record.outvoted.build == r->build) node_build_compared(apply, false);
    return index;
}

/* The entry that the replay must reach to be compared with the first run; 0 = no comparison is pending. */
raft_index node_replay_goal(const struct apply *apply)
{
    raft_index index = apply->replays->record.newest.index;
    return node_machine_status(apply)->hash_index < index ? index : 0;
}

void node_substitute_begin(struct apply *apply)
{
    apply->replays->checks_substitute = true;
}

raft_index node_substitute_goal(const struct apply *apply)
{
    return apply->replays->checks_substitute ? apply->replays->record.newest.index : 0;
}

raft_index node_replay_differs(const struct apply *apply)
{
    return apply->replays->record.differs;
}

raft_index node_replay_abstains(const struct apply *apply)
{
    return apply->replays->record.abstains;
}

void node_replay_abstain(struct apply *apply, raft_index index)
{
    apply->replays->record.abstains = index;
}

/* Agreement with one member resolves the divergence. The abstention lasts until all agree, because a state that was
 * copied from a member is not an independent vote. */
void node_replay_settle(struct apply *apply, bool all_agree)
{
    apply->replays->record.differs = 0;
    if (all_agree) apply->replays->record.abstains = 0;
}

bool node_build_is_new(const struct apply *apply)
{
    return apply->replays->record.build != apply->replays->build;
}

void node_build_advise(const struct apply *apply, struct problem_text *text)
{
    if (node_build_is_new(apply))
        problem_advise(text, "this build of lockstep is new here, so first try the previous build");
}

/* The first divergence is final. After a state transfer the replica agrees again, but that proves nothing about the
 * build. */
void node_build_compared(struct apply *apply, bool agrees)
{
    struct node_replays *r = apply->replays;
    if (!node_build_is_new(apply) || r->build_has_differed) return;

    r->build_has_differed = !agrees;
    if (agrees) {
        r->record.build = r->build;
        node_log(apply, NODE_LOG_INFO, "this build is new here, and its replica has passed the comparison");
    }
    apply->changed = true;
}

/* Compares a replay that has reached the stored hashes, and then keeps those hashes current. Also used for a state
 * machine process that has just failed, because its last hashes cover its last answers. */
static void replays_follow(struct apply *apply, const struct runner_status *status)
{
    struct node_replays *r = apply->replays;
    raft_index index = r->record.newest.index;
    if (!status->started || status->hash_index < index || status->hash_index > status->applied_index) return;

    const bool differs =
        index != 0 && status->replayed.index == index && runner_hashes_differ(&status->replayed, &r->record.newest);

    /* All members run the same substitute, so none could repair this replica. The record stays as it is, and the next
     * start is compared with the first run too (D5). */
    if (differs && r->checks_substitute) {
        node_fail(apply, LOCKSTEP_ECORRUPT,
                  "the substitute computes other replies or another state than the version that it replaces, at or "
                  "before log entry %" PRIu64 "; nothing has changed, so start with a corrected substitute, or delete "
                  "%s/hashes on every node to accept the new results",
                  index, apply->options.data_directory);
        return;
    }

    /* Commands and queries have waited for this comparison. */
    if (r->checks_substitute) node_wake(apply, NODE_LOOP);
    r->checks_substitute = false;

    if (differs) {
        r->record.differs = index;
        r->record.abstains = index;
        r->alarm = index;
        r->alarm_until_ns = apply->now_ns + PROBLEM_INCIDENT_NS;
        r->alarm_version = node_record(apply)->active_index;
        r->record.newest = status->replayed;
        apply->counters.state_differs++;
        node_log(apply, NODE_LOG_ERROR, "the replay differs from the first run: index=%" PRIu64, index);
        node_build_compared(apply, false);
        node_reports_forget(apply); /* the hashes that this node reported earlier no longer describe its state */
    }

    if (status->hash_index >= node_machine_change_index(apply))
        r->record.newest = (struct runner_hashes){status->hash_index, status->state_hash, status->reply_hash};
}

static void replays_note_outvoted(struct apply *apply)
{
    struct node_replays *r = apply->replays;
    if (replay_record_outvoted(&r->record) == apply->diverged_at) return;

    /* This overwrites record.newest, which shares the union. */
    r->record.outvoted = (struct replay_outvoted){
        .magic = OUTVOTED_MAGIC, .index = apply->diverged_at, .build = r->build_has_differed ? r->build : 0};
    r->store_ns = 0;
}

/* After a recovery, the record belongs to another cluster, whose divergences no longer count. A substitute must still
 * reproduce the hashes of an entry that this log has inherited, and those have an earlier term than its configuration. */
static void replays_begin_incarnation(struct apply *apply)
{
    struct node_replays *r = apply->replays;
    const struct runner_hashes newest = r->record.newest;
    r->record = (struct replay_record){.cluster_id = replication_cluster_id(&apply->replication), .build = r->build};
    if (apply->options.substitute_for[0] == 0 || newest.index == 0) return;

    const raft_index first = node_configuration_latest(&apply->replication)->index;
    if (newest.index < first && raft_term_at(apply->raft, newest.index) < raft_term_at(apply->raft, first))
        r->record.newest = newest;
}

void node_replays_step(struct apply *apply)
{
    struct node_replays *r = apply->replays;

    if (r->has_io_error)
        node_fail(apply, LOCKSTEP_EIO,
                  "%s: the file 'hashes' could not be written or flushed; replace the disk, then start again",
                  apply->options.data_directory);

    if (r->record.cluster_id != replication_cluster_id(&apply->replication)) replays_begin_incarnation(apply);
    replays_note_outvoted(apply);

    /* Drop the hashes if the replica has diverged, or a skip or upgrade has changed the history that they cover. A
     * correct replay would not reproduce them (D2, X6). */
    if (node_state_differs(apply) ||
        node_machine_changes_reach_back(apply, r->record.newest.index, r->record.newest.index))
        r->record.newest.index = 0; /* overlays outvoted.hashes_index, so an outvoted mark survives */
    else if (apply->machine->child != NULL)
        replays_follow(apply, &apply->machine->child->status);

    /* Hand a changed record to the control thread, at a limited rate. */
    if (apply->now_ns < r->store_ns || r->stores || memcmp(&r->record, &r->stored, sizeof r->record) == 0) return;

    r->record.version = FORMAT_WRITTEN(HASHES, node_format_level(&apply->replication));
    r->record.crc = replay_record_crc(&r->record);
    r->stored = r->record;
    r->store_ns = apply->now_ns + REPLAYS_STORE_NS;
    r->stores = true;
    node_wake(apply, NODE_CONTROL);
}

/* NULL: the file cannot be opened. */
static struct disk_file *replays_file(const struct disk *disk, const char *directory, int flags)
{
    char path[STORAGE_PATH_BYTES_MAX];
    struct disk_file *file = NULL;
    if (storage_path(path, directory, "hashes") == 0) (void)disk->open(disk->context, path, flags, &file);
    return file;
}

/* Read the file over `record`. Returns false if the record is missing or torn. */
static bool replay_record_read(const struct disk *disk, const char *directory, struct replay_record *record)
{
    struct disk_file *file = replays_file(disk, directory, DISK_READ_ONLY);
    if (file != NULL) (void)disk->pread(file, record, sizeof *record, 0, &(size_t){0});
    disk->close(file);

    return record->crc == replay_record_crc(record) && FORMAT_IS_READ(HASHES, record->version);
}

raft_index node_directory_diverged_at(const struct disk *disk, const char *directory, uint64_t cluster_id)
{
    struct replay_record record = {0};
    if (!replay_record_read(disk, directory, &record) || record.cluster_id != cluster_id) return 0;
    return replay_record_outvoted(&record);
}

static void replays_control_work(struct apply *apply)
{
    struct node_replays *r = apply->replays;
    if (!r->stores) return;

    const struct disk *disk = apply->options.disk;
    struct disk_file *file = replays_file(disk, apply->options.data_directory, DISK_CREATE);
    int rc = file != NULL ? disk->pwritev(file, &(struct iovec){&r->stored, sizeof r->stored}, 1, 0) : LOCKSTEP_EIO;

    /* Flush a change of the outvoted state. If a power failure lost it, the restarted node would serve its wrong
     * state again (D8). A lost abstention would let a copied state outvote the correct one (D7). */
    const raft_index outvoted = replay_record_outvoted(&r->stored);
    if (outvoted != r->flushed_outvoted || r->stored.abstains != r->flushed_abstains) {
        if (rc == 0) rc = disk->flush(file, true);
        if (rc == 0) rc = disk->flush_directory(disk->context, apply->options.data_directory);
        if (rc == 0) {
            r->flushed_outvoted = outvoted;
            r->flushed_abstains = r->stored.abstains;
        } else {
            r->stored = (struct replay_record){0}; /* so the loop stores the record again */
            if (file != NULL && rc == LOCKSTEP_EIO) r->has_io_error = true;
        }
    }

    disk->close(file); /* accepts NULL */
    r->stores = false;
}

static void replays_status(const struct apply *apply, struct node_status *ret)
{
    const struct node_replays *r = apply->replays;
    const bool is_recent = apply->now_ns < r->alarm_until_ns && r->alarm_version == node_record(apply)->active_index;
    const raft_index index = is_recent ? r->alarm : node_replay_differs(apply);
    if (index != 0) {
        struct problem_text text = problem_fact(
            "this node applied the log up to entry %" PRIu64 " again, and got other answers or another state", index);
        node_build_advise(apply, &text);
        node_warn_about(ret, NODE_WARNING_OWN, PROBLEM_REPLAY_DIFFERS, &text);
    }

    if (apply->replays->build_has_differed)
        node_warn(ret, PROBLEM_BUILD_DIFFERS,
                  "this node has run lockstep %s (%s) since its start, and its replica has differed",
                  apply->options.build.version, apply->options.build.commit);
}

static int replays_open(struct apply *apply)
{
    struct node_replays *r = apply->replays;
    const struct node_build *build = &apply->options.build;
    r->build = r->record.build =
        crc32c_extend(crc32c(build->version, strlen(build->version)), build->commit, strlen(build->commit));

    /* Ignore a missing or torn record. */
    if (replay_record_read(apply->options.disk, apply->options.data_directory, &r->stored)) r->record = r->stored;
    r->flushed_outvoted = replay_record_outvoted(&r->record);
    r->flushed_abstains = r->record.abstains;
    return 0;
}

const struct apply_module node_replays_module = {NODE_STATE(replays), .open = replays_open,
                                                 .control_work = replays_control_work, .status = replays_status};
