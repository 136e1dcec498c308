/* SPDX-License-Identifier: Apache-2.0 */
/* backups.c - gives the parts of a backup to clients (node_backup()), and keeps the log for them.
 * cli/README.md words the rules.
 * Thread: loop, except the functions that use the disk.
 * Owns: the waiting requests, and the buffer of the one that is read.
 *
 *   NEWEST   the leader's read index ──> committed here ──> answer
 *            or the client's index ──> applied here ──> answer
 *   others   queue ──> ring [loop], or disk [control] ──> answer
 *
 * Each request says where to begin, so the only state per backup is a pin on its snapshot. An answer has about
 * 1 MiB. The control thread reads one answer at a time, alternating with its work for peers. */
#include <string.h>
#include <sys/param.h>

#include "server/node/apply/machine.h"
#include "server/node/apply/versions.h"
#include "server/node/requests/requests.h"
#include "storage/snapshot/transfer.h"

enum {
    BACKUP_JOBS_MAX = 32,
    BACKUP_BUFFER_BYTES = MAX(BACKUP_ANSWER_BYTES + SNAPSHOT_CHUNK_BYTES_MAX, (int)LSM_BATCH_BYTES_MAX),
    KEEP_INTERVALS = 3,     /* extra log for a continuous backup, in units of snapshot_after_bytes */
    KEEP_PARTS_OF_MAP = 32, /* but the map must never become full */
};
#define BACKUP_INDEX_WAIT_NS (1000 * NODE_MS)  /* then the client should ask another member */
#define BACKUP_KEEP_NS       (30000 * NODE_MS) /* how long the snapshot and its log stay after a request */

struct backup_job {
    struct backup_request request;
    uint64_t tag, number, due_ns;
    int error;
    bool waits;           /* for the leader's index */
    log_position reached; /* by the state machine, when the request arrived */
    struct backup_answer answer;
};

struct node_backups {
    struct backup_job jobs[BACKUP_JOBS_MAX]; /* the oldest first */
    unsigned job_count;
    uint64_t numbered;
    _Atomic int state; /* enum node_load_state. In state READING, job and buffer belong to the control thread. */
    struct backup_job job;
    struct backup_head head;
    uint8_t *buffer;               /* allocated at the first request */
    struct lsm_export_tally tally; /* of the backup that began to read pairs last; thread: control */
    uint64_t keep_until_ns;
};

/* --- what the node keeps --- */

uint64_t node_backups_keep_bytes_max(const struct node_options *options)
{
    return MIN(KEEP_INTERVALS * options->snapshot_after_bytes, options->map_bytes / KEEP_PARTS_OF_MAP);
}

uint64_t node_backups_keep_bytes(const struct requests *requests)
{
    bool is_wanted = requests->now_ns < requests->backups->keep_until_ns || node_backups_expect_continuous(requests);
    return is_wanted ? node_backups_keep_bytes_max(&requests->options) : 0;
}

/* --- reading the parts. Thread: control --- */

/* Add an entry, or as much of it as fits. Returns whether the answer has space for more. */
static bool backup_put_entry(struct backup_job *job, uint8_t *buffer, const uint8_t *entry, uint32_t bytes)
{
    uint64_t from = job->answer.count == 0 ? job->request.offset : 0;
    if (from >= bytes) job->error = LOCKSTEP_EINVAL;
    if (job->error != 0) return false;

    size_t count = MIN(bytes - from, BACKUP_ANSWER_BYTES - job->answer.count);
    memcpy(buffer + job->answer.count, entry + from, count);
    job->answer.count += count;
    return job->answer.count < BACKUP_ANSWER_BYTES;
}

static int backup_read_entries(struct requests *requests, struct backup_job *job, uint8_t *buffer)
{
    const uint8_t *entry;
    struct entry_header header;
    if (!job->request.is_continuous) node_pin_renew(&requests->replication, job->request.index);

    int rc = 0;
    for (raft_index index = job->request.index; rc == 0 && index <= job->request.last; index++) {
        rc = storage_read(requests->control_reader, index, &entry, &header);
        if (rc == 0 && !backup_put_entry(job, buffer, entry, header.bytes)) break;
    }
    storage_read_end(requests->control_reader);

    /* If some entries were read, return them. The client's next request will meet the error. */
    return job->answer.count > 0 || job->error != 0 ? job->error : rc;
}

static int backup_read_snapshot_head(struct requests *requests, struct backup_job *job, uint8_t *buffer)
{
    struct backup_head *head = &requests->backups->head;
    const struct storage_pin *pin;
    int rc = node_pin_newest(&requests->replication, PIN_READER_BACKUP, &pin);
    if (rc == 0) {
        head->snapshot = pin->is;
        head->has_pairs = pin->manifest.count > 0;
        head->pairs = pin->manifest.state;
    }

    head->last = head->snapshot.base.index;
    if (rc == 0) rc = storage_configuration_at(requests->control_reader, head->last, &head->configuration);
    if (rc != 0 && rc != LOCKSTEP_ENOTFOUND) return rc; /* a young cluster has no snapshot yet */

    job->answer.count = backup_head_write(head, buffer);
    return 0;
}

/* The pin on the snapshot that a request names, or NULL. */
static const struct storage_pin *backup_find_pin(struct requests *requests, const struct backup_request *request)
{
    /* After a long pause or a restart the pin is gone, but the snapshot may still be the newest. */
    const struct storage_pin *pin =
        node_pin_find(&requests->replication, PIN_READER_BACKUP, request->index, request->checksum, true);
    if (pin == NULL && node_pin_newest(&requests->replication, PIN_READER_BACKUP, &pin) != 0) return NULL;

    return pin->is.base.index == request->index && pin->is.checksum == request->checksum ? pin : NULL;
}

static int backup_read_pairs(struct requests *requests, struct backup_job *job, uint8_t *buffer)
{
    const struct storage_pin *pin = backup_find_pin(requests, &job->request);
    if (pin == NULL || pin->manifest.count == 0) return LOCKSTEP_EGONE;

    const struct lockstep_bytes cursor = {job->request.cursor, job->request.cursor_bytes};
    const struct lsm_tables tables = storage_tables_of(requests->storage, &pin->manifest);
    struct lsm_export *export = NULL;
    struct lockstep_bytes batch = {0};

    /* Opening the files takes much less time than making a batch, so none stays open between requests. */
    int rc = lsm_export_open(&tables, &export);
    if (rc == 0) rc = lsm_export_batch(export, cursor, BACKUP_ANSWER_BYTES, &batch);
    if (rc == 0) rc = lsm_export_verify(export, &pin->manifest.state, &requests->backups->tally);
    if (rc == 0) memcpy(buffer, batch.at, batch.count);
    job->answer.count = batch.count;
    lsm_export_close(export);
    if (rc == 0 || rc == LOCKSTEP_EINVAL || rc == LOCKSTEP_ENOMEM) return rc;

    (void)storage_export_failed(requests->storage, &pin->manifest, rc);
    return LOCKSTEP_EGONE;
}

static int backup_read_chunks(struct requests *requests, struct backup_job *job, uint8_t *buffer)
{
    struct backup_answer *a = &job->answer;
    const struct backup_request *request = &job->request;
    const struct storage_pin *pin = backup_find_pin(requests, request);
    if (pin == NULL || request->offset >= pin->is.bytes) return LOCKSTEP_EGONE;

    while (a->count < BACKUP_ANSWER_BYTES && request->offset + a->count < pin->is.bytes) {
        size_t count = 0;
        if (node_pin_read(&requests->replication, pin, request->offset + a->count, buffer + a->count, &count) != 0)
            return LOCKSTEP_EGONE;
        if (a->count == 0) a->chunk_bytes = (uint32_t)count;
        a->count += count;
    }
    return 0;
}

static int backup_read_version(struct requests *requests, struct backup_job *job, uint8_t *buffer)
{
    int rc = version_file_chunk(requests->options.disk, requests->options.data_directory, &job->request.sha256,
                                job->request.offset, buffer, BACKUP_ANSWER_BYTES, &job->answer.count,
                                &job->answer.total_bytes);

    /* A lack of memory or descriptors passes, and must not make a continuous backup give up this part of the log. */
    return rc == 0 || rc == LOCKSTEP_ENOMEM ? rc : LOCKSTEP_EGONE;
}

static void backups_control_work(struct requests *requests)
{
    static int (*const readers[])(struct requests *, struct backup_job *, uint8_t *) = {
        [BACKUP_HEAD] = backup_read_snapshot_head, [BACKUP_SNAPSHOT] = backup_read_chunks,
        [BACKUP_ENTRIES] = backup_read_entries,    [BACKUP_FILE] = backup_read_version,
        [BACKUP_PAIRS] = backup_read_pairs,
    };
    struct node_backups *b = requests->backups;

    /* acquire and release: pair with those in node_backups_step() */
    if (atomic_load_explicit(&b->state, memory_order_acquire) != NODE_LOAD_READING) return;

    int rc = 0;
    if (b->job.request.part == BACKUP_DONE)
        node_backups_write_files(requests, b->job.request.is_continuous);
    else
        rc = readers[b->job.request.part](requests, &b->job, b->buffer);

    /* To the client, every other error means that it should ask another member. */
    b->job.error = rc == 0 || rc == LOCKSTEP_EGONE || rc == LOCKSTEP_EINVAL ? rc : LOCKSTEP_EUNAVAILABLE;

    atomic_store_explicit(&b->state, NODE_LOAD_DONE, memory_order_release);
    node_wake(requests, NODE_LOOP);
}

/* --- the loop --- */

int requests_backup(struct requests *requests, const struct backup_request *request, uint64_t tag)
{
    struct node_backups *b = requests->backups;
    if (request->part < BACKUP_NEWEST || request->part > BACKUP_PAIRS) return LOCKSTEP_EINVAL;
    if (request->cursor_bytes > sizeof request->cursor) return LOCKSTEP_EINVAL;
    if (request->part == BACKUP_ENTRIES && (request->index == 0 || request->last < request->index))
        return LOCKSTEP_EINVAL;
    if (!node_is_operational(requests) || requests->stopping) return LOCKSTEP_EUNAVAILABLE;

    if (b->buffer == NULL) b->buffer = node_reserve(&requests->common, BACKUP_BUFFER_BYTES);
    if (b->buffer == NULL || b->job_count == BACKUP_JOBS_MAX) return LOCKSTEP_EFULL;

    const struct backup_job job = {.request = *request,
                                   .tag = tag,
                                   .number = ++b->numbered,
                                   .due_ns = node_clock_ns(requests) + BACKUP_INDEX_WAIT_NS,
                                   .waits = backup_is_first_request(request) && !request->is_stale,
                                   .reached = requests->machine->reached.position,
                                   .answer.index = raft_commit_index(requests->raft)};
    int rc = job.waits ? node_index_from(requests, NODE_ORIGIN_BACKUPS, job.number, false) : 0;
    if (rc != 0) return rc;

    b->jobs[b->job_count++] = job;
    node_wake(requests, NODE_LOOP);
    return 0;
}

void node_backups_index(struct requests *requests, uint64_t tag, const struct reply *answer)
{
    for (unsigned i = 0; i < requests->backups->job_count; i++) {
        struct backup_job *job = &requests->backups->jobs[i];
        if (job->number != tag) continue;

        job->waits = false;
        job->answer.index = answer->index;
        job->error = answer->error != 0 ? LOCKSTEP_EUNAVAILABLE : 0;
        node_wake(requests, NODE_LOOP);
    }
}

/* Serves entries from the ring, because the newest committed entries are not in data.mdb yet. */
static void backup_copy_from_ring(struct requests *requests, struct backup_job *job)
{
    struct ring_slot at;
    for (raft_index index = job->request.index; index <= job->request.last; index++) {
        if (ring_find(requests->ring, index, &at) != 0) break;
        if (!backup_put_entry(job, requests->backups->buffer, ring_at(requests->ring, at.pos), at.bytes)) break;
    }

    if (job->answer.count == 0 && job->error == 0) job->error = LOCKSTEP_EUNAVAILABLE;
}

/* Answer as far as that needs no disk. Returns whether the control thread must do the rest. */
static bool backup_begin(struct requests *requests, struct backup_job *job)
{
    struct node_backups *b = requests->backups;
    struct backup_request *request = &job->request;
    if (request->part == BACKUP_DONE)
        return request->cluster_id == replication_cluster_id(&requests->replication) &&
               node_backups_note(requests, request->age_ms, request->is_continuous);
    if (request->part == BACKUP_NEWEST) {
        struct storage_status status;
        storage_status_read(requests->storage, &status);
        job->answer.total_bytes = status.snapshot_bytes + status.tables.state_bytes;
        job->answer.base_min = requests->backup_base_min;
        return false;
    }

    /* A diverged replica has a good log, but its snapshot may be wrong (D2). */
    const bool reads_state =
        request->part == BACKUP_HEAD || request->part == BACKUP_SNAPSHOT || request->part == BACKUP_PAIRS;
    if (reads_state && node_state_differs(&requests->apply)) {
        job->error = LOCKSTEP_EUNAVAILABLE;
        return false;
    }

    if (request->part == BACKUP_HEAD && node_snapshot_index(&requests->apply) < request->index) {
        if (request->wants_snapshot) requests->on_snapshot_wanted(requests->listener, request->index);
        job->error = LOCKSTEP_EGONE;
        return false;
    }

    b->keep_until_ns = requests->now_ns + BACKUP_KEEP_NS;
    if (request->part == BACKUP_HEAD) {
        b->head =
            (struct backup_head){.member_id = requests->identity.member_id, .bootstrap = requests->identity.bootstrap};
        memcpy(b->head.node, requests->identity.name, sizeof b->head.node);
    }
    if (request->part != BACKUP_ENTRIES) return true;

    /* A backup contains only committed entries. */
    request->last = MIN(request->last, raft_commit_index(requests->raft));
    if (request->index <= MIN(request->last, storage_stored(requests->storage))) return true;
    backup_copy_from_ring(requests, job);
    return false;
}

static void backup_answer_send(struct requests *requests, struct backup_job *job)
{
    job->answer.cluster_id = replication_cluster_id(&requests->replication);
    job->answer.time_ns = node_majority_time(&requests->replication).reached_ns;
    job->answer.bytes = requests->backups->buffer;
    requests->owner.backup_answered(requests->owner.context, job->tag, job->error, &job->answer);
}

/* Whether a backup that includes the requested index has a safe end now (BK9), or the wait for one has failed. A skip
 * comes after its command, so the end includes the newest machine change, and the commands before that must succeed
 * too. */
static bool backup_end_is_decided(const struct requests *requests, struct backup_job *job)
{
    const struct log_point reached = requests->machine->reached;
    job->answer.index = MAX(job->request.index, node_machine_change_index(&requests->apply));
    if (reached.index >= job->answer.index) return true;
    if (requests->now_ns < job->due_ns) return false;

    /* A replica that only lags will get there, so its client keeps asking, without a timeout. */
    const bool is_catching_up = reached.index < job->request.index && reached.position > job->reached;
    job->error = is_catching_up ? LOCKSTEP_EFULL : LOCKSTEP_EUNAVAILABLE;
    return true;
}

/* Whether the job can leave the queue. BACKUP_NEWEST waits until its read index is committed here, and gets an error
 * after a timeout. Every other job waits for the buffer. */
static bool backup_is_ready(const struct requests *requests, struct backup_job *job, bool has_buffer)
{
    if (job->request.part != BACKUP_NEWEST) return has_buffer;
    if (!backup_is_first_request(&job->request)) return backup_end_is_decided(requests, job);
    if (job->error != 0 || (!job->waits && job->answer.index <= raft_commit_index(requests->raft))) return true;
    if (requests->now_ns >= job->due_ns) job->error = LOCKSTEP_EUNAVAILABLE;
    return job->error != 0;
}

void node_backups_step(struct requests *requests)
{
    struct node_backups *b = requests->backups;

    /* acquire and release: pair with those in backups_control_work() */
    int state = atomic_load_explicit(&b->state, memory_order_acquire);
    if (state == NODE_LOAD_DONE) {
        backup_answer_send(requests, &b->job);
        atomic_store_explicit(&b->state, NODE_LOAD_IDLE, memory_order_relaxed);
    }

    /* There is a single buffer. Requests that do not need it may overtake those that wait for it. */
    bool has_buffer = state != NODE_LOAD_READING;
    for (unsigned i = 0; i < b->job_count;) {
        struct backup_job job = b->jobs[i];
        if (!backup_is_ready(requests, &job, has_buffer)) {
            i++;
            continue;
        }

        b->job_count--;
        memmove(&b->jobs[i], &b->jobs[i + 1], (b->job_count - i) * sizeof job);
        if (backup_begin(requests, &job)) {
            lk_assert(has_buffer);
            b->job = job;
            atomic_store_explicit(&b->state, NODE_LOAD_READING, memory_order_release);
            node_wake(requests, NODE_CONTROL);
            has_buffer = false;
            continue;
        }

        backup_answer_send(requests, &job);
        if (job.answer.count == 0) continue;
        has_buffer = false; /* an iteration copies a single answer */
        node_wake(requests, NODE_LOOP);
    }
}

const struct requests_module node_backups_module = {NODE_STATE(backups), .control_work = backups_control_work};
