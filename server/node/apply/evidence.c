/* SPDX-License-Identifier: Apache-2.0 */
/* evidence.c - writes the directory divergence-INDEX/, in which an operator can examine a diverged state.
 * Thread: snapshots.
 *
 *   hashes.txt  the hashes of the members
 *   state       an uncompressed snapshot, which includes the memtable
 *   pairs       the live pairs of the SSTables below that memtable, as records (storage/lsm/record.h)
 *
 * The repair comes first: it does not wait for the pairs, and they give way if disk space is short. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/buffer.h"
#include "server/node/apply/reports.h"

enum {
    EVIDENCE_FOLDERS_MAX = 3,
    EVIDENCE_PATH_BYTES = 4096 + 128,
    EVIDENCE_STEP_BYTES = 256 << 10,
    SPARE_STATES = 4, /* the free space that the pairs must leave, for the state transfer and for compaction */
};

#define PARTIAL_PAIRS "pairs.partial"

/* A copy of the pairs that is in progress. */
struct evidence_copy {
    raft_index index;         /* in the directory's name */
    struct manifest manifest; /* pinned */
    struct lsm_merge *merge;
    struct disk_file *file;
    uint64_t offset;
    struct buffer records;
};

struct evidence_path {
    char text[EVIDENCE_PATH_BYTES];
};

/* An empty name gives the directory itself. */
static struct evidence_path evidence_path_of(const struct apply *apply, raft_index index, const char *name)
{
    struct evidence_path path;
    snprintf(path.text, sizeof path.text, "%s/divergence-%" PRIu64 "%s%s", apply->options.data_directory, index,
             name[0] != 0 ? "/" : "", name);
    return path;
}

static void evidence_remove(const struct apply *apply, raft_index index, const char *name)
{
    const struct disk *disk = apply->options.disk;
    (void)disk->unlink(disk->context, evidence_path_of(apply, index, name).text);
}

static int evidence_create(const struct apply *apply, raft_index index, const char *name, struct disk_file **ret)
{
    const struct disk *disk = apply->options.disk;

    evidence_remove(apply, index, name);
    return disk->open(disk->context, evidence_path_of(apply, index, name).text, DISK_CREATE, ret);
}

/* --- the directory --- */

struct evidence_search {
    raft_index after, oldest; /* only directories after this index count; the oldest of them */
    unsigned count;
};

static void evidence_found(void *context, const char *name)
{
    struct evidence_search *search = context;
    static const char prefix[] = "divergence-";
    if (strncmp(name, prefix, strlen(prefix)) != 0) return;

    raft_index index = strtoull(name + strlen(prefix), NULL, 10);
    if (index <= search->after) return;

    if (search->count == 0 || index < search->oldest) search->oldest = index;
    search->count++;
}

/* Deletes the oldest evidence, to make space for more. Files that the operator has added are kept. */
static void evidence_delete_old(const struct apply *apply)
{
    static const char *const names[] = {"hashes.txt", "state", "pairs", PARTIAL_PAIRS, ""};
    const struct disk *disk = apply->options.disk;
    const char *directory = apply->options.data_directory;
    struct evidence_search search = {0};

    while (disk->list(disk->context, directory, evidence_found, &search) == 0 && search.count >= EVIDENCE_FOLDERS_MAX) {
        for (size_t i = 0; i < sizeof names / sizeof names[0]; i++) evidence_remove(apply, search.oldest, names[i]);

        /* Continue after this directory, even if it could not be removed. */
        search = (struct evidence_search){.after = search.oldest};
    }
}

int node_evidence_create(struct apply *apply, raft_index index, const char *text, struct disk_file **ret)
{
    const struct disk *disk = apply->options.disk;
    const struct iovec part = {(void *)(uintptr_t)text, strlen(text)};
    struct disk_file *file = NULL;

    evidence_delete_old(apply);
    evidence_remove(apply, index, "pairs");

    int rc = disk->make_directory(disk->context, evidence_path_of(apply, index, "").text);
    if (rc == 0) rc = evidence_create(apply, index, "hashes.txt", &file);
    if (rc == 0) rc = disk->pwritev(file, &part, 1, 0);
    disk->close(file);
    return rc == 0 ? evidence_create(apply, index, "state", ret) : rc;
}

/* --- the pairs --- */

void node_evidence_copy_close(struct apply *apply, struct evidence_copy **place)
{
    struct evidence_copy *copy = *place;
    if (copy == NULL) return;

    apply->options.disk->close(copy->file);
    evidence_remove(apply, copy->index, PARTIAL_PAIRS);
    lsm_merge_close(copy->merge);
    storage_manifest_replace(apply->storage, &copy->manifest, NULL);
    buffer_close(&copy->records);
    free(copy);
    *place = NULL;
}

struct evidence_copy *node_evidence_copy_open(struct apply *apply, raft_index index, const struct manifest *manifest)
{
    struct evidence_copy *copy = calloc(1, sizeof *copy);
    if (copy == NULL) return NULL;

    copy->index = index;
    storage_manifest_replace(apply->storage, &copy->manifest, manifest);
    buffer_open(&copy->records, EVIDENCE_STEP_BYTES + LSM_RECORD_BYTES_MAX);
    return copy;
}

static bool evidence_copy_has_space(const struct apply *apply, const struct evidence_copy *copy)
{
    const struct disk *disk = apply->options.disk;
    uint64_t free_bytes, size_bytes;
    if (disk->space(disk->context, apply->options.data_directory, &free_bytes, &size_bytes) != 0) return true;

    const uint64_t state_bytes = sstable_estimate_bytes(lsm_totals_sum(&copy->manifest.state));
    return free_bytes + copy->offset >= (1 + SPARE_STATES) * state_bytes;
}

static int evidence_copy_open_files(struct apply *apply, struct evidence_copy *copy)
{
    const struct lsm_tables tables = storage_tables_of(apply->storage, &copy->manifest);
    int rc = lsm_merge_open(&tables, &copy->merge);

    return rc == 0 ? evidence_create(apply, copy->index, PARTIAL_PAIRS, &copy->file) : rc;
}

static int evidence_copy_add(struct evidence_copy *copy, const struct lsm_merged *merged)
{
    const struct lsm_record record = {.space = (uint8_t)merged->key.space, .weight = merged->weight};
    const size_t bytes = lsm_record_bytes(merged->pair);
    uint8_t *to = buffer_claim(&copy->records, bytes);
    if (to == NULL) return LOCKSTEP_ENOMEM;

    memset(to, 0, bytes);
    memcpy(to, &record, sizeof record);
    memcpy(to + sizeof record, merged->pair, pair_bytes(merged->pair));
    buffer_commit(&copy->records, bytes);
    return 0;
}

static int evidence_copy_advance(const struct disk *disk, struct evidence_copy *copy, bool *ret_is_done)
{
    const uint64_t end_bytes = lsm_merge_read_bytes(copy->merge) + EVIDENCE_STEP_BYTES;
    buffer_clear(&copy->records);
    do {
        struct lsm_merged merged;
        int rc = lsm_merge_next(copy->merge, &merged);
        if (rc == 0 && merged.pair != NULL) rc = evidence_copy_add(copy, &merged);
        if (rc != 0) return rc;
        *ret_is_done = merged.key.bytes == 0;
    } while (!*ret_is_done && lsm_merge_read_bytes(copy->merge) < end_bytes);
    if (buffer_count(&copy->records) == 0) return 0;

    /* Flush each step, because a commit's flush has to wait for all unflushed data on the same disk. */
    const struct iovec part = {(void *)(uintptr_t)buffer_bytes(&copy->records), buffer_count(&copy->records)};
    int rc = disk->pwritev(copy->file, &part, 1, copy->offset);
    copy->offset += part.iov_len;
    return rc == 0 ? disk->flush(copy->file, false) : rc;
}

void node_evidence_copy_step(struct apply *apply, struct evidence_copy **place)
{
    const struct disk *disk = apply->options.disk;
    struct evidence_copy *copy = *place;
    bool is_done = false;

    int rc = evidence_copy_has_space(apply, copy) ? 0 : LOCKSTEP_ENOSPC;
    if (rc == 0 && copy->merge == NULL) rc = evidence_copy_open_files(apply, copy);
    if (rc == 0) rc = evidence_copy_advance(disk, copy, &is_done);
    if (rc == 0 && !is_done) return;

    const struct evidence_path path = evidence_path_of(apply, copy->index, "pairs");
    if (rc == 0) rc = disk->rename(disk->context, evidence_path_of(apply, copy->index, PARTIAL_PAIRS).text, path.text);
    if (rc != 0)
        node_log(apply, NODE_LOG_WARN, "divergence-%" PRIu64 "/ lacks the pairs of the SSTables: %s", copy->index,
                 rc == LOCKSTEP_ENOSPC ? "they would leave too little disk space" : lockstep_error_text(rc));
    node_evidence_copy_close(apply, place);
}
